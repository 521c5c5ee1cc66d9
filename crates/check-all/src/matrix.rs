//! The kill matrix: the property that finds each mutant, the model, and the depth of the violation.

use crate::{
    Exit,
    console::{Console, Style, count, plural, seconds},
    mutants::MutantResult,
    runner::SearchRunner,
    summary::Conclusion,
};
use chinwag_catalogue::properties;

/// Prints the names of the columns.
pub fn heading(console: &Console) {
    console.print_line("Each seeded bug must be found by the property that its row names.");
    console.print_line("");
    let names = row("mutant", "model", "depth", "states", "time", "found by");
    console.print_line(&console.style(Style::Bold, &names));
}

/// Prints the line of one seeded bug, and differences from the expected result.
pub fn line(console: &Console, one: &MutantResult) {
    let killer =
        one.killers.iter().find(|(property_name, _)| Some(*property_name) == one.expected_property);
    let depth = killer.map_or_else(String::new, |(_, depth)| depth.to_string());
    let by = match (killer, one.expected_property) {
        _ if one.is_cut_off => console.style(Style::Warn, "CUT OFF"),
        (Some((property_name, _)), _) => console.style(Style::Good, property_name),
        (None, None) if one.problem.is_none() => console.style(Style::Good, "nothing: equivalent"),
        (None, _) => console.style(Style::Bad, "NOT AS EXPECTED"),
    };
    let states = count(one.states);
    let time = seconds(one.seconds);
    console.print_line(&row(one.mutant.name, one.model, &depth, &states, &time, &by));
    if let Some(problem) = &one.problem {
        console.print_line(&format!("    {}", console.style(Style::Bad, problem)));
    }
    let others = one
        .killers
        .iter()
        .filter(|(property_name, _)| Some(*property_name) != one.expected_property);
    let others: Vec<_> =
        others.map(|(property_name, depth)| format!("{property_name} ({depth})")).collect();
    if !others.is_empty() {
        console
            .print_line(&console.style(Style::Dim, &format!("    also by: {}", others.join(", "))));
    }
}

fn row(name: &str, model: &str, depth: &str, states: &str, time: &str, by: &str) -> String {
    format!("{name:<45} {model:<20} {depth:>5} {states:>9} {time:>7}  {by}")
}

/// Returns the seeded bugs that each property finds.
pub fn kills(all: &[MutantResult]) -> Vec<(&'static str, Vec<&'static str>)> {
    let of = |property_name: &'static str| {
        let killed =
            all.iter().filter(|one| one.killers.iter().any(|(by, _)| *by == property_name));
        (property_name, killed.map(|one| one.mutant.name).collect())
    };
    properties::invariants().map(|invariant| of(invariant.name)).collect()
}

/// Prints the seeded bugs that each property finds.
pub fn invariants(
    console: &Console,
    all: &[MutantResult],
    kills: &[(&'static str, Vec<&'static str>)],
) {
    console.print_line("");
    console.print_line(
        &console.style(Style::Bold, "Properties, and the seeded bugs that each one finds"),
    );
    let cut = all.iter().any(|one| one.is_cut_off);
    for (property_name, killed) in kills {
        let number = killed.len();
        let names = match (number, cut) {
            (0, true) => console.style(Style::Dim, CUT),
            (0, false) => console.style(Style::Bad, NONE),
            _ => console.style(Style::Dim, &some(killed)),
        };
        console.print_line(&format!("  {number:>3}  {property_name:<66} {names}"));
    }
    console.print_line("");
}

/// The text for a property that finds no bug.
pub const NONE: &str = "NONE: no seeded bug violates it";
/// The text for a property that found no bug in an incomplete search.
pub const CUT: &str = "none before the limit";

/// Returns the exit code and the verdict, for the terminal and for the page.
pub fn verdict(
    runner: &SearchRunner,
    all: &[MutantResult],
    kills: &[(&'static str, Vec<&'static str>)],
) -> (Exit, Conclusion) {
    let bad = all.iter().filter(|one| one.problem.is_some()).count();
    let cut = all.iter().filter(|one| one.is_cut_off).count();
    let idle = kills.iter().filter(|(_, killed)| killed.is_empty()).count();
    let spent = seconds(runner.seconds());
    let (exit, style, head, words) = if bad == 0 && cut > 0 {
        let words = format!("{} not searched completely.", plural(cut, "seeded bug"));
        (Exit::CutOff, Style::Warn, "CUT OFF.", words)
    } else if bad > 0 || idle > 0 {
        let bad = plural(bad, "seeded bug");
        let words = format!(
            "{bad} not found as expected; properties without a seeded bug: {idle} ({spent})."
        );
        (Exit::Violation, Style::Bad, "NOT AS EXPECTED.", words)
    } else {
        let dead = all.iter().filter(|one| one.expected_property.is_some()).count();
        let words = format!(
            "{} found by the expected property, and {} that are harmless. Every property finds at least one \
             bug ({spent}). `check mutants NAME` shows the counterexample.",
            plural(dead, "seeded bug"),
            all.len() - dead
        );
        (Exit::AsExpected, Style::Good, "AS EXPECTED.", words)
    };
    (exit, Conclusion { style, head, paragraphs: vec![words] })
}

fn some(names: &[&str]) -> String {
    let shown: Vec<_> = names.iter().take(2).copied().collect();
    let more = names.len() - shown.len();
    let more = if more > 0 { format!(", and {more} more") } else { String::new() };
    format!("{}{more}", shown.join(", "))
}
