//! An operating system without memory, file descriptors or a writable directory for a replica (faults 21,
//! 34).

use super::{
    ALL,
    cluster::{Cluster, in_own_namespaces, may},
    seed, survives,
};
use chinwag_node::session::{ClientError, Route};
use chinwag_proto::ReplicaId;
use chinwag_services::OrSetOp;
use std::{fs, os::unix::fs::symlink, process::Command, time::Duration};

/// Sets a limit of a running process, by the name that `prlimit` uses.
fn limit(cluster: &Cluster, id: u16, what: &str) {
    let pid = cluster.pid(id).to_string();
    assert!(Command::new("prlimit").args(["--pid", &pid, what]).status().unwrap().success());
}

/// Sends updates to the first replica until it ends. Returns its exit code and its last message.
fn wear_out(cluster: &mut Cluster) -> (Option<i32>, String) {
    let mut client = cluster.client();
    client.set_route(Route::Only(ReplicaId(0)));
    client.set_timeout(Duration::from_secs(1));
    // These operations remove an element that does not exist, so the value does not depend on their number.
    let long = || OrSetOp::Remove("x".repeat(8_000));
    // On a busy machine, an update can also time out while the replica runs.
    let failed = (0..20_000).find_map(|_| match client.update(long()) {
        Err(error) if cluster.has_ended(0) => Some(error),
        _ => None,
    });
    assert!(matches!(failed, Some(ClientError::OutcomeUnknown { .. })), "{failed:?}");
    let status = cluster.wait_for_end(0);
    (status.code(), fs::read_to_string(cluster.path("rm0.log")).unwrap())
}

/// The first replica reaches its limit and ends with exit code 4 and this message. Then it restarts with all
/// its data.
fn ends_and_comes_back(limits: impl FnOnce(&Cluster) -> String, words: &[&str]) {
    let (_, cluster) = survives(false, |cluster, progress| {
        progress.wait(&ALL, 5);
        let what = limits(cluster);
        limit(cluster, 0, &what);
        let (found, said) = wear_out(cluster);
        assert!(
            found == Some(4) && words.iter().all(|word| said.contains(word)),
            "{found:?}: {said}"
        );
        progress.wait(&ALL, 5);
        cluster.run(0);
        progress.wait(&ALL, 5);
    });
    cluster.stop();
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn replica_out_of_memory_exits_without_data_loss() {
    let limits = |cluster: &Cluster| format!("--as={}", cluster.memory(0, "VmSize:") << 10);
    // The allocator has reserved its addresses in advance, so a stack is the first thing that finds no room.
    ends_and_comes_back(limits, &["checkpoint: start a thread"]);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn replica_out_of_descriptors_exits_without_data_loss() {
    ends_and_comes_back(|_| "--nofile=3".into(), &["Too many open files", "rm0"]);
}

#[test]
fn unusable_directory_is_reported_at_the_start() {
    let mut cluster = Cluster::new(seed(), false);
    let directory = cluster.path("rm0");
    fs::remove_dir_all(&directory).unwrap();
    let elsewhere = cluster.path("elsewhere");
    let mut refused = |through: &[&str], reason: &str| {
        let log = cluster.path("rm0.log");
        let _ = fs::remove_file(&log);
        let command = cluster.subcommand("init", 0, through);
        cluster.spawn(0, command);
        let code = cluster.wait_for_end(0).code();
        let said = fs::read_to_string(log).unwrap();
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
    fs::remove_file(&directory).unwrap();

    fs::create_dir(&directory).unwrap();
    let mount = format!("mount -t tmpfs -o ro tmpfs '{}' && exec \"$@\"", directory.display());
    let through = in_own_namespaces("-rm", &mount);
    if may(&through, "a read-only directory") {
        refused(&through, "Read-only file system");
    }
}
