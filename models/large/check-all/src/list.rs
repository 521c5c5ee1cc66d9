//! Lists the models, properties and seeded bugs.
//!
//! A model's *family* is its subject, and its *tier* is its size class, which `--deep` and `--all` select.

use crate::{
    CommandResult, Exit,
    cli::{Cli, custom_model},
    counterexample,
    output::console::{Console, Style, count},
};
use chinwag_model_catalogue::{
    catalogue::CATALOGUE,
    model::{ExpectedVerdict, Model, Tier},
    pairs::PAIRS,
    properties::{Kind, PROPERTIES, invariants},
    reachability::required_witnesses,
};
use chinwag_models::seeded_bugs::{BUGS, Bug, Expected, SeededBug};

/// Lists the names of the models and the features. `--verbose` adds all details.
pub fn list(cli: &Cli, console: &Console) -> CommandResult {
    if cli.verbose {
        print_models(console);
        print_features(console);
        print_properties(console);
        print_seeded_bugs(console);
    } else {
        print_model_names(console);
        print_features(console);
        console.print_line("");
        console.paragraph(
            "Add --verbose to see the bounds of each model, the properties and the seeded bugs.",
        );
    }
    Ok(Exit::Passed)
}

fn print_model_names(console: &Console) {
    let mut models: Vec<_> = CATALOGUE.iter().collect();
    models.sort_by_key(|model| model.family());

    console.print_line(&console.style(Style::Bold, "Models"));
    for family in models.chunk_by(|a, b| a.family() == b.family()) {
        let names: Vec<_> = family.iter().map(|model| name_and_tier(model)).collect();
        console.print_line("");
        console.paragraph(&format!("{}: {}", family[0].family().name(), names.join(", ")));
    }
}

fn name_and_tier(model: &Model) -> String {
    match model.tier() {
        Tier::Default => model.name.to_owned(),
        tier @ (Tier::Deep | Tier::All) => format!("{} (--{})", model.name, tier.name()),
    }
}

fn print_models(console: &Console) {
    console.print_line(&console.style(Style::Bold, "Models"));
    for model in CATALOGUE {
        console.print_line(&format!("  {}: {}", name_and_tier(model), model.purpose));
        console.print_line(&format!("      {}", counterexample::describe_bounds(model, None)));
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
}

fn print_features(console: &Console) {
    console.print_line("");
    console.print_line(&console.style(Style::Bold, "Features"));
    console.paragraph(&format!(
        "{} further models combine two features, such as query+crash. To define your own model, pass any of \
         these to --with: {}.",
        PAIRS.len(),
        custom_model::feature_names().join(", ")
    ));
}

fn print_properties(console: &Console) {
    let witnesses = PROPERTIES.iter().filter(|p| p.kind == Kind::Sometimes);
    let witnesses = witnesses.map(|p| p.name).collect();
    let invariant_names: Vec<_> = invariants().map(|p| p.name).collect();

    for (heading, property_names) in
        [("Properties", invariant_names), ("Reachability checks", witnesses)]
    {
        console.print_line("");
        console.print_line(&console.style(Style::Bold, heading));
        for property_name in property_names {
            console.print_line(&format!("  {property_name}"));
        }
    }
}

fn print_seeded_bugs(console: &Console) {
    console.print_line("");
    console.print_line(&console.style(Style::Bold, "Seeded bugs"));
    for bug in BUGS {
        let (title, expected) = match *bug {
            Bug::Model(SeededBug { name, assumption, expected, .. }) => {
                let expected = match expected {
                    Expected::Killed { model, by } => format!("found in {model} by: {by}"),
                    Expected::Equivalent(argument) => format!("harmless: {argument}"),
                };
                (format!("{name}: {assumption}"), expected)
            }
            Bug::Test(name, _) => (name.into(), "found by tests".into()),
            Bug::Simulator(name, _) => (name.into(), "found by `simulate`".into()),
        };
        console.print_line(&format!("  {title}"));
        console.print_line(&console.style(Style::Dim, &format!("      {expected}")));
    }
}
