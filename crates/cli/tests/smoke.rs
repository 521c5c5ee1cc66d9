//! A quick test of the product for `cargo test --workspace`, with one cluster of real processes. The slower
//! tests are in the test program `deployed`.

#[expect(dead_code, reason = "the test program `deployed` uses the rest")]
#[path = "common/processes.rs"]
mod processes;

use chinwag_service::store::Store;
use processes::{Cluster, text};
use std::process::Command;

#[test]
fn session_continues_in_another_process_at_another_replica() {
    let cluster = Cluster::start::<Store>(2, 1);
    let session = cluster.directory.path().join("session");
    let session = session.to_str().unwrap();

    for round in ["1", "2", "3"] {
        for (at, other) in [("0", "1"), ("1", "2"), ("0", "2")] {
            let value = format!("{round}{at}{other}");
            let words = ["update", "--session", session, "--replica", at, "put", "k", &value];
            text(&cluster.call(&words));
            let words = ["query", "--session", session, "--replica", other, "get", "k"];
            assert_eq!(text(&cluster.call(&words)), value);
        }
    }
    let words = ["update", "--replica", "2", "put", "k", "v"];
    let refused = cluster.call(&words);
    assert_eq!(refused.status.code(), Some(1), "a read replica takes no updates: {refused:?}");
}

#[test]
fn program_has_no_models_or_seeded_bugs() {
    // Cargo unifies features, so any package of the workspace could switch on the seeded bugs of the node.
    let workspace = cargo_tree(&["--workspace"]);
    assert!(
        workspace.contains("chinwag-node") && !workspace.contains("seeded-bugs]"),
        "{workspace}"
    );

    let program = cargo_tree(&["--package", "chinwag-cli", "--edges", "normal"]);
    assert!(!program.contains("chinwag-models") && !program.contains("stateright"), "{program}");
}

/// Returns the packages of a build, each with its features in brackets.
fn cargo_tree(selection: &[&str]) -> String {
    let mut cargo = Command::new(env!("CARGO"));
    text(
        &cargo
            .args(["tree", "--locked", "--quiet", "--format", "{p} [{f}]"])
            .args(selection)
            .output()
            .unwrap(),
    )
}
