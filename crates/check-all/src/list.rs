//! Lists the models, properties and seeded bugs.

use crate::{
    CommandResult, Exit,
    cli::Common,
    console::{Console, Style, count},
    names,
};
use chinwag_catalogue::{
    model::{ExpectedVerdict, Family, Tier},
    pairs::{FEATURES, PAIRS},
    properties::{Kind, PROPERTIES, invariants},
    reachability::required_witnesses,
};
use chinwag_models::mutants::{BUGS, Bug, Expected, Mutant};
use chinwag_runs::explain;

/// Models with their bounds, properties with their sources, mutants with their expected results.
pub fn list(console: &Console, _: &Common) -> CommandResult {
    console.print_line(&console.style(Style::Bold, "Models"));
    for model in names::models().filter(|model| model.family() != Family::Pairs) {
        let option = match model.tier() {
            Tier::Default => "",
            Tier::Deep => " (--deep)",
            Tier::All => " (--all)",
        };
        console.print_line(&format!("  {}{option}: {}", model.name, model.purpose));
        console.print_line(&format!("      {}", explain::describe_bounds(model, None)));
        if let ExpectedVerdict::Violated(property_name) = model.expected {
            console.print_line(&format!("      refutes: {property_name}"));
        }
        let reaches = required_witnesses(model.name);
        if !reaches.is_empty() {
            console.print_line(&format!("      reaches: {}", reaches.join("; ")));
        }
        if model.expected_size != (0, 0) {
            let (unique, depth) = model.expected_size;
            console.print_line(&format!("      expected: {} states, depth {depth}", count(unique)));
        }
    }
    let names: Vec<_> = FEATURES.iter().map(|feature| feature.name).collect();
    console.print_line("");
    console.print_line(&console.style(Style::Bold, "Features"));
    console.paragraph(&format!(
        "{} further models, with names such as forced+crash, combine two of these: {}.",
        PAIRS.len(),
        names.join(", ")
    ));
    let witnesses = PROPERTIES.iter().filter(|p| p.kind == Kind::Sometimes);
    let witnesses = witnesses.map(|p| p.name).collect();
    let promised: Vec<_> = invariants().map(|p| p.name).collect();
    for (heading, property_names) in [("Properties", promised), ("Reachability checks", witnesses)]
    {
        console.print_line("");
        console.print_line(&console.style(Style::Bold, heading));
        for property_name in property_names {
            console.print_line(&format!("  {property_name}"));
        }
    }
    console.print_line("");
    console.print_line(&console.style(Style::Bold, "Seeded bugs"));
    for bug in BUGS {
        let (title, expected) = match *bug {
            Bug::Model(Mutant { name, assumption, expected, .. }) => {
                let expected = match expected {
                    Expected::Killed { model, by } => format!("found in {model} by: {by}"),
                    Expected::Equivalent(argument) => format!("harmless: {argument}"),
                };
                (format!("{name}: {assumption}"), expected)
            }
            Bug::Test(name, _) => (name.into(), "found by `cargo test`, not by `check`".into()),
            Bug::Simulator(name, _) => (name.into(), "found by `simulate`, not by `check`".into()),
        };
        console.print_line(&format!("  {title}"));
        console.print_line(&console.style(Style::Dim, &format!("      {expected}")));
    }
    Ok(Exit::AsExpected)
}
