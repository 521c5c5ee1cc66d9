//! The commands that check a service, in the programs of `examples/`.

use crate::{common::processes::text, upgrade::program};
use std::process::Output;

fn run(name: &str, words: &[&str]) -> Output {
    program(name).args(words).output().unwrap()
}

#[test]
fn check_searches_scripts_models_and_the_upgrade() {
    let output = text(&run("todo", &["check", "--updates", "3", "--json", "-"]));

    let report: serde_json::Value = serde_json::from_str(&output).unwrap();
    let searches = report["searches"].as_array().unwrap();
    let names: Vec<_> = searches.iter().map(|search| search["name"].as_str().unwrap()).collect();
    assert_eq!(
        names,
        ["all scripts", "random histories", "model two-editors", "upgrade from version 1"]
    );
}

#[test]
fn check_names_the_remedy_for_a_wrong_option() {
    let cases: [(&[&str], _, _); 4] = [
        (&["check", "--model", "nine"], 2, "only the models [\"two-editors\"]"),
        (&["check", "--deep"], 2, "add --protocol"),
        (&["check", "mutants"], 2, "todo check --mutant NAME"),
        (&["check", "--updates", "9", "--timeout", "0.1"], 3, "CUT OFF"),
    ];

    for (words, code, expected) in cases {
        let output = run("todo", words);

        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(code) && said.contains(expected), "{words:?}: {said}");
    }
}

#[test]
fn samples_without_a_model_run_on_the_protocol() {
    let output = text(&run("todo_v1", &["check", "--protocol", "--no-color"]));

    assert!(output.contains("samples-1") && output.contains("exhaustive"), "{output}");
}

#[test]
fn help_lists_the_operations_of_the_service() {
    let help = text(&run("todo", &["update", "--help"]));

    assert!(help.contains("Rename") && help.contains(r#"'{"Add":"milk"}'"#), "{help}");
}
