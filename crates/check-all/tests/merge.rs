//! Work that is split over machines.

use crate::check_cli::{assert_exit, check, stdout};

#[test]
fn merged_verdict_needs_every_shard() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let models =
        ["--model", "monotonic-reads", "--model", "single-replica", "--model", "forged-timestamp"];
    for shard in ["1/2", "2/2"] {
        let file = path(&format!("{}.json", &shard[..1]));
        let args = [&models[..], &["--quiet", "--shard", shard, "--json", &file]].concat();
        assert_exit(&check(&args), 0);
    }
    let merged = check(&["merge", &path("1.json"), &path("2.json"), "--no-color"]);
    assert_exit(&merged, 0);
    let said = stdout(&merged);
    assert!(said.contains("2 of 2 shards, 3 models") && said.contains("AS EXPECTED."), "{said}");

    let part = check(&["merge", &path("2.json"), "--no-color"]);
    assert_exit(&part, 3);
    assert!(stdout(&part).contains("1 shard missing: 1/2"), "{}", stdout(&part));
    assert_exit(&check(&["merge", &path("2.json"), &path("2.json")]), 2);

    let bug = ["--model", "two-clients", "--mutant", "answers too early", "--quiet", "--json"];
    assert_exit(&check(&[&bug[..], &[&path("bug.json")]].concat()), 1);
    assert_exit(&check(&["merge", &path("bug.json")]), 1);
}
