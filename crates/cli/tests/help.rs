//! Tests that the program of a user's service offers no command, option or help text of the ready-made
//! services.

use crate::{common::processes::text, upgrade::program};

/// Words of the ready-made services, and of their commands and options.
const FOREIGN: &str = "store kv counter board bank lock locks lease export import `chinwag --ttl \
                       --if-version --context --prefix --after --limit --raw --service --fresh";

/// Returns the help of a command of `todo`, and of all commands below it.
fn pages(command: &[&str]) -> Vec<String> {
    let page = text(&program("todo").args(command).arg("--help").output().unwrap());
    let lists = page.split("\n\n").filter(|part| match command {
        [] => !part.starts_with("Options:") && !part.starts_with("Exit codes:"),
        _ => part.starts_with("Commands:"),
    });
    let lines = lists.flat_map(|list| list.lines().skip(1)).filter(|line| !line.starts_with("   "));
    let names =
        lines.filter_map(|line| line.split_whitespace().next()).filter(|name| *name != "help");
    let below: Vec<_> = names.flat_map(|name| pages(&[command, &[name]].concat())).collect();
    [vec![page], below].concat()
}

#[test]
fn no_help_page_names_another_service() {
    let pages = pages(&[]);

    assert!(pages.iter().any(|page| page.contains("Usage: todo keys revoke")));
    for page in pages {
        let words = page.split(|c: char| !c.is_alphanumeric() && !"-`".contains(c));
        let is_foreign = |word: &&str| {
            FOREIGN.split(' ').any(|foreign| [*word, word.trim_matches('`')].contains(&foreign))
        };
        assert_eq!(words.filter(is_foreign).collect::<Vec<_>>(), [""; 0], "{page}");
    }
}

#[test]
fn options_and_commands_of_other_services_are_refused() {
    let lines = [
        "update --ttl 1s",
        "watch --prefix a",
        "cluster --service kv",
        "lock --help",
        "bench gossip",
    ];

    for line in lines {
        let output = program("todo").args(line.split(' ')).output().unwrap();

        let error = String::from_utf8_lossy(&output.stderr);
        let is_unknown =
            error.contains("unexpected argument") || error.contains("unrecognized subcommand");
        assert!(output.status.code() == Some(2) && is_unknown, "{line}: {error}");
    }
}

#[test]
fn advice_names_the_program_of_a_service() {
    let directory = tempfile::tempdir().unwrap();
    let mut keygen = crate::upgrade::program("todo");

    let output = keygen.arg("keygen").arg(directory.path().join("ring")).output().unwrap();

    let said = String::from_utf8(output.stdout).unwrap();
    assert!(said.contains("`todo keys issue`"), "{said}");
}
