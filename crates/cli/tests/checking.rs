//! Tests the command `check`, which model-checks a user's service, with the programs in `examples/`.

use crate::{
    common::processes::{chinwag, text},
    upgrade::program,
};
use std::process::{Command, Output};

fn run(name: &str, words: &[&str]) -> Output {
    program(name).args(words).output().unwrap()
}

#[test]
fn check_searches_scripts_models_and_the_upgrade() {
    let output = text(&run(
        "todo",
        &["check", "--updates", "3", "--histories", "50", "--seed", "7", "--json", "-"],
    ));

    let report: serde_json::Value = serde_json::from_str(&output).unwrap();
    let searches = report["searches"].as_array().unwrap();
    let names: Vec<_> = searches.iter().map(|search| search["name"].as_str().unwrap()).collect();
    assert_eq!(
        names,
        [
            "all scripts",
            "random histories",
            "model two-editors",
            "upgrade from version 1",
            "upgrade from version 1, random"
        ]
    );
    assert_eq!(searches[1]["histories"], 50);
    assert!(report["result"]["untried"][0].as_str().unwrap().ends_with("(seed 7)"), "{report}");
}

#[test]
fn mail_service_passes() {
    let output = text(&run("mail", &["check", "--updates", "3", "--histories", "200"]));

    assert!(output.contains("PASSED"), "{output}");
}

#[test]
fn check_names_the_remedy_for_a_wrong_option() {
    let cases: [(&[&str], _, _); 3] = [
        (&["check", "--model", "nine"], 2, "only the models [\"two-editors\"]"),
        (&["check", "--json", "none/report.json"], 2, "--json none/report.json"),
        (&["check", "--updates", "9", "--timeout", "0.1"], 3, "CUT OFF"),
    ];

    for (words, code, expected) in cases {
        let output = run("todo", words);

        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(code) && said.contains(expected), "{words:?}: {said}");
    }
}

#[test]
fn help_groups_the_commands_that_work() {
    let texts = ["Read and write:\n  update ", "\n  check ", "\n  lock ", "\n  export "];
    let listed = |mut program: Command| {
        let help = text(&program.arg("--help").output().unwrap());
        texts.map(|text| help.contains(text))
    };

    assert_eq!(listed(program("todo")), [true, true, false, false]);
    assert_eq!(listed(chinwag()), [true, false, true, true]);
}

#[test]
fn help_lists_the_operations_of_the_service() {
    let help = text(&run("todo", &["update", "--help"]));

    assert!(help.contains("Rename") && help.contains(r#"'{"Add":"milk"}'"#), "{help}");
}
