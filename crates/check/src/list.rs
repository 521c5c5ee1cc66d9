//! Lists the models, properties and seeded bugs.

use crate::{
    Ended, Exit,
    cli::Common,
    console::{Console, Ink, count},
    subject::subject,
};
use chinwag_models::{
    explain,
    model::ExpectedVerdict,
    mutants::{BUGS, Bug, Expected, Mutant},
    properties::{Kind, PROPERTIES, promises},
    reachability::shown_by,
};

/// Models with their bounds, properties with their sources, mutants with their expected results.
pub fn list(console: &Console, _: &Common) -> Ended {
    console.say(&console.ink(Ink::Bold, "Models"));
    for model in subject().models {
        let deep = if model.deep { " (deep)" } else { "" };
        console.say(&format!("  {}{deep}: {}", model.name, model.purpose));
        console.say(&format!("      {}", explain::describe_bounds(model, None)));
        if let ExpectedVerdict::Violated(sentence) = model.expected {
            console.say(&format!("      refutes: {sentence}"));
        }
        let reaches = shown_by(model.name);
        if !reaches.is_empty() {
            console.say(&format!("      reaches: {}", reaches.join("; ")));
        }
        if model.expected_size != (0, 0) {
            let (unique, depth) = model.expected_size;
            console.say(&format!("      expected: {} states, depth {depth}", count(unique)));
        }
    }
    let witnesses = PROPERTIES.iter().filter(|p| p.kind == Kind::Sometimes);
    let witnesses = witnesses.map(|p| p.name).collect();
    let promised: Vec<_> = promises().map(|p| p.name).collect();
    for (heading, sentences) in [("Properties", promised), ("Reachability checks", witnesses)] {
        console.say("");
        console.say(&console.ink(Ink::Bold, heading));
        for sentence in sentences {
            console.say(&format!("  {sentence}"));
        }
    }
    console.say("");
    console.say(&console.ink(Ink::Bold, "Seeded bugs"));
    for bug in BUGS {
        let (title, expected) = match *bug {
            Bug::Model(Mutant { name, assumption: slip, expected, .. }) => {
                let expected = match expected {
                    Expected::Killed { model, by } => format!("found in {model} by: {by}"),
                    Expected::Equivalent(argument) => format!("harmless: {argument}"),
                };
                (format!("{name}: {slip}"), expected)
            }
            Bug::Test(name, _) => (name.into(), "found by `cargo test`, not by `check`".into()),
            Bug::Simulator(name, _) => (name.into(), "found by `simulate`, not by `check`".into()),
        };
        console.say(&format!("  {title}"));
        console.say(&console.ink(Ink::Dim, &format!("      {expected}")));
    }
    Ok(Exit::AsExpected)
}
