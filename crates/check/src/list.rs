//! Lists the models, properties and seeded bugs.

use crate::{
    Ended, Exit,
    cli::Common,
    console::{Console, Ink, count},
    subject::subject,
};
use chinwag_models::{
    model::Expected,
    mutants::{BUGS, Bug, Fate, Mutant},
    properties::{Kind, PROPERTIES, promises},
    reachability::shown_by,
    story,
};

/// Models with their bounds, properties with their sources, mutants with their expected results.
pub fn list(console: &Console, _: &Common) -> Ended {
    console.say(&console.ink(Ink::Bold, "Models"));
    for model in subject().models {
        let deep = if model.deep { " (deep)" } else { "" };
        console.say(&format!("  {}{deep}: {}", model.name, model.purpose));
        console.say(&format!("      {}", story::describe_bounds(model, None)));
        if let Expected::Refuted(sentence) = model.expected {
            console.say(&format!("      refutes: {sentence}"));
        }
        let reaches = shown_by(model.name);
        if !reaches.is_empty() {
            console.say(&format!("      reaches: {}", reaches.join("; ")));
        }
        if model.pinned != (0, 0) {
            let (unique, depth) = model.pinned;
            console.say(&format!("      expected: {} states, depth {depth}", count(unique)));
        }
    }
    let witnesses = PROPERTIES.iter().filter(|p| p.kind == Kind::Sometimes);
    let witnesses = witnesses.map(|p| p.sentence).collect();
    let promised: Vec<_> = promises().map(|p| p.sentence).collect();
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
        let (title, fate) = match *bug {
            Bug::Model(Mutant { name, slip, fate, .. }) => {
                let fate = match fate {
                    Fate::Dies { model, by } => format!("found in {model} by: {by}"),
                    Fate::Equivalent(argument) => format!("harmless: {argument}"),
                };
                (format!("{name}: {slip}"), fate)
            }
            Bug::Test(name, _) => (name.into(), "found by `cargo test`, not by `check`".into()),
            Bug::Simulator(name, _) => (name.into(), "found by `simulate`, not by `check`".into()),
        };
        console.say(&format!("  {title}"));
        console.say(&console.ink(Ink::Dim, &format!("      {fate}")));
    }
    Ok(Exit::AsExpected)
}
