//! Tests a replica that runs out of memory or file descriptors, or cannot write to its directory.

use super::memory_kib;
use crate::common::{
    namespaces::{in_own_namespaces, may},
    processes::{Cluster, TIMEOUT, open_log, program},
};
use chinwag_service::demos::{OrSet, OrSetOp};
use std::{collections::BTreeSet, fs, os::unix::fs::symlink, process::Command, time::Duration};

/// Restricts a replica with the `prlimit` option that `limit` returns. The replica must exit with code 4 and
/// an error that contains `words`, and then restart with all acknowledged updates.
fn assert_exits_and_recovers(limit: impl FnOnce(&Cluster) -> String, words: &[&str]) {
    let mut cluster = Cluster::on_free_ports::<OrSet>(1);
    cluster.configure(|_| {});
    cluster.create::<OrSet>();
    let log = open_log(cluster.directory.path(), "rm0");
    cluster.run_with(0, |serve| {
        serve.stderr(log);
    });
    let client = cluster.client::<OrSet>(TIMEOUT);
    client.update(OrSetOp::Add("first".into())).unwrap();
    let mut acknowledged = BTreeSet::from(["first".to_owned()]);

    let pid = cluster.process(0).id().to_string();
    assert!(
        Command::new("prlimit").args(["--pid", &pid, &limit(&cluster)]).status().unwrap().success()
    );
    client.set_timeout(Duration::from_secs(1));
    for element in (0..20_000).map(|number| number.to_string()) {
        // This fills the journal until a checkpoint is due, but leaves the value small.
        let _ = client.update(OrSetOp::Remove("x".repeat(8_000)));
        if client.update(OrSetOp::Add(element.clone())).is_ok() {
            acknowledged.insert(element);
        } else if cluster.has_ended(0) {
            break;
        }
    }

    let code = cluster.exit(0).code();
    let said = fs::read_to_string(cluster.file("rm0.log")).unwrap();
    assert!(code == Some(4) && words.iter().all(|word| said.contains(word)), "{code:?}: {said}");
    cluster.run(0);
    assert!(cluster.answers::<OrSet>(&())[0].is_superset(&acknowledged));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn replica_out_of_memory_exits_without_data_loss() {
    let limits = |cluster: &Cluster| format!("--as={}", memory_kib(cluster, "VmSize:") << 10);
    // The allocator has reserved its address space in advance, so the first allocation to fail is a new
    // thread's stack.
    assert_exits_and_recovers(limits, &["checkpoint: start a thread"]);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn replica_out_of_descriptors_exits_without_data_loss() {
    assert_exits_and_recovers(|_| "--nofile=3".into(), &["Too many open files", "rm0"]);
}

#[test]
fn unusable_directory_is_reported_at_the_start() {
    let cluster = Cluster::on_free_ports::<OrSet>(1);
    cluster.configure(|_| {});
    let directory = cluster.file("rm0");
    let elsewhere = cluster.file("elsewhere");
    let refused = |through: &[&str], reason: &str| {
        let words = [through, &[program(), "init", "--config"]].concat();
        let output =
            Command::new(words[0]).args(&words[1..]).arg(cluster.path(0)).output().unwrap();
        let code = output.status.code();
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(
            code == Some(4) && said.contains("rm0") && said.contains(reason),
            "{code:?}: {said}"
        );
    };
    fs::write(&directory, "a file").unwrap();
    refused(&[], "Not a directory");
    assert_eq!(fs::read(&directory).unwrap(), b"a file");
    fs::remove_file(&directory).unwrap();
    symlink(&elsewhere, &directory).unwrap();
    refused(&[], "File exists");
    assert!(!elsewhere.exists(), "a link to nothing is not followed");
}

#[test]
fn read_only_directory_is_reported_with_a_remedy() {
    let cluster = Cluster::on_free_ports::<OrSet>(1);
    cluster.configure(|_| {});
    cluster.create::<OrSet>();
    let directory = cluster.file("rm0");
    let new = directory.join("new");
    let backup = cluster.file("backup");
    assert!(Command::new("cp").arg("-a").args([&directory, &backup]).status().unwrap().success());
    let [new, backup] = [&new, &backup].map(|path| path.to_str().unwrap());
    let mount = format!("mount --bind -o ro {directory:?} {directory:?} && exec \"$@\"");
    let through = in_own_namespaces("-rm", &mount);
    if !may(&through, "a read-only directory") {
        return;
    }

    for command in [
        &["serve"][..],
        &["init", "--data-dir", new],
        &["init", "--data-dir", new, "--join", "192.0.2.1:9"],
        &["restore", backup, "--data-dir", new],
    ] {
        let words = [&through[1..], &[program()], command, &["--config"]].concat();
        let output = Command::new(through[0]).args(words).arg(cluster.path(0)).output().unwrap();

        let said = String::from_utf8(output.stderr).unwrap();
        let expected = ["rm0", "Read-only file system", "ReadWritePaths="];
        assert!(expected.iter().all(|words| said.contains(words)), "{command:?}: {said}");
    }
}
