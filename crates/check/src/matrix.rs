//! The kill matrix: the property that finds each mutant, the model, and the depth of the violation.

use crate::{
    Exit,
    console::{Console, Ink, count, plural, seconds},
    lab::Lab,
    mutants::Studied,
    summary::Conclusion,
};
use chinwag_models::properties;

/// Prints the names of the columns.
pub fn heading(console: &Console) {
    console.say("Each seeded bug must be found by the property that its row names.");
    console.say("");
    let names = row("mutant", "model", "depth", "states", "time", "found by");
    console.say(&console.ink(Ink::Bold, &names));
}

/// Prints the line of one seeded bug, and differences from the expected result.
pub fn line(console: &Console, one: &Studied) {
    let killer = one.killers.iter().find(|(sentence, _)| Some(*sentence) == one.named);
    let depth = killer.map_or_else(String::new, |(_, depth)| depth.to_string());
    let by = match (killer, one.named) {
        _ if one.cut => console.ink(Ink::Warn, "CUT OFF"),
        (Some((sentence, _)), _) => console.ink(Ink::Good, sentence),
        (None, None) if one.problem.is_none() => console.ink(Ink::Good, "nothing: equivalent"),
        (None, _) => console.ink(Ink::Bad, "NOT AS EXPECTED"),
    };
    let states = count(one.states);
    let time = seconds(one.seconds);
    console.say(&row(one.mutant.name, one.model, &depth, &states, &time, &by));
    if let Some(problem) = &one.problem {
        console.say(&format!("    {}", console.ink(Ink::Bad, problem)));
    }
    let others = one.killers.iter().filter(|(sentence, _)| Some(*sentence) != one.named);
    let others: Vec<_> = others.map(|(sentence, depth)| format!("{sentence} ({depth})")).collect();
    if !others.is_empty() {
        console.say(&console.ink(Ink::Dim, &format!("    also by: {}", others.join(", "))));
    }
}

fn row(name: &str, model: &str, depth: &str, states: &str, time: &str, by: &str) -> String {
    format!("{name:<45} {model:<14} {depth:>5} {states:>9} {time:>7}  {by}")
}

/// Returns the seeded bugs that each property finds.
pub fn kills(all: &[Studied]) -> Vec<(&'static str, Vec<&'static str>)> {
    let of = |sentence: &'static str| {
        let killed = all.iter().filter(|one| one.killers.iter().any(|(by, _)| *by == sentence));
        (sentence, killed.map(|one| one.mutant.name).collect())
    };
    // One property judges only the properties that users write. A service of `models/src/tests/user.rs` violates
    // it.
    let is_of_a_bug = |promise: &properties::Invariant| promise.name != properties::OF_THE_SERVICE;
    properties::promises().filter(is_of_a_bug).map(|promise| of(promise.name)).collect()
}

/// Prints the seeded bugs that each property finds.
pub fn promises(console: &Console, all: &[Studied], kills: &[(&'static str, Vec<&'static str>)]) {
    console.say("");
    console.say(&console.ink(Ink::Bold, "Properties, and the seeded bugs that each one finds"));
    let cut = all.iter().any(|one| one.cut);
    for (sentence, killed) in kills {
        let number = killed.len();
        let names = match (number, cut) {
            (0, true) => console.ink(Ink::Dim, CUT),
            (0, false) => console.ink(Ink::Bad, NONE),
            _ => console.ink(Ink::Dim, &some(killed)),
        };
        console.say(&format!("  {number:>3}  {sentence:<66} {names}"));
    }
    console.say("");
}

/// The text for a property that finds no bug.
pub const NONE: &str = "NONE: no seeded bug violates it";
/// The text for a property that found no bug in an incomplete search.
pub const CUT: &str = "none before the limit";

/// Returns the exit code and the verdict, for the terminal and for the page.
pub fn verdict(
    lab: &Lab,
    all: &[Studied],
    kills: &[(&'static str, Vec<&'static str>)],
) -> (Exit, Conclusion) {
    let bad = all.iter().filter(|one| one.problem.is_some()).count();
    let cut = all.iter().filter(|one| one.cut).count();
    let idle = kills.iter().filter(|(_, killed)| killed.is_empty()).count();
    let spent = seconds(lab.seconds());
    let (exit, ink, head, words) = if bad == 0 && cut > 0 {
        let words = format!("{} not searched completely.", plural(cut, "seeded bug"));
        (Exit::CutOff, Ink::Warn, "CUT OFF.", words)
    } else if bad > 0 || idle > 0 {
        let bad = plural(bad, "seeded bug");
        let words = format!(
            "{bad} not found as expected; properties without a seeded bug: {idle} ({spent})."
        );
        (Exit::Violation, Ink::Bad, "NOT AS EXPECTED.", words)
    } else {
        let dead = all.iter().filter(|one| one.named.is_some()).count();
        let words = format!(
            "{} found by the expected property, and {} that are harmless. Every property finds at least one \
             bug ({spent}). `check mutants NAME` shows the counterexample.",
            plural(dead, "seeded bug"),
            all.len() - dead
        );
        (Exit::AsExpected, Ink::Good, "AS EXPECTED.", words)
    };
    (exit, Conclusion { ink, head, paragraphs: vec![words] })
}

fn some(names: &[&str]) -> String {
    let shown: Vec<_> = names.iter().take(2).copied().collect();
    let more = names.len() - shown.len();
    let more = if more > 0 { format!(", and {more} more") } else { String::new() };
    format!("{}{more}", shown.join(", "))
}
