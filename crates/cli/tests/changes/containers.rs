//! The start script of the container, as a StatefulSet runs it.
#![cfg(target_os = "linux")]

use super::{free_address, run, spawn, wait_for_members};
use crate::common::processes::{Cluster, Process, program, text, toml_of};
use chinwag_node::config::Config;
use chinwag_services::Store;
use std::{env, fs, path::Path, process::Command};

/// Starts the pod with this number. Its volume is a directory.
fn pod(cluster: &Cluster, number: u16, address: &str) -> Process {
    let volume = cluster.file(&format!("volume{number}"));
    fs::create_dir_all(&volume).unwrap();
    let path = format!("{}:{}", cluster.file("bin").display(), env::var("PATH").unwrap());
    let mut start =
        Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../packaging/start.sh"));
    start
        .env("PATH", path)
        .env("HOSTNAME", format!("chinwag-{number}"))
        .env("CHINWAG_DATA", volume);
    start
        .env("CHINWAG_CLUSTER", cluster.file("cluster.toml"))
        .env("CHINWAG_RING", cluster.file("ring"));
    start
        .env("CHINWAG_ADDRESS", address)
        .env("CHINWAG_LISTEN", address)
        .env("CHINWAG_HTTP", address);
    spawn(&mut start)
}

#[test]
fn stateful_set_grows_replaces_a_volume_and_shrinks() {
    let cluster = Cluster::of::<Store>(3).with_keys();
    cluster.configure(|_| {});
    fs::write(
        cluster.file("cluster.toml"),
        toml_of(&Config { key_file: None, ..cluster.config.clone() }),
    )
    .unwrap();
    fs::create_dir(cluster.file("bin")).unwrap();
    std::os::unix::fs::symlink(fs::canonicalize(program()).unwrap(), cluster.file("bin/chinwag"))
        .unwrap();
    let founders = &cluster.config.replicas;
    let mut pods: Vec<_> =
        (0..).zip(founders).map(|(number, at)| pod(&cluster, number, at)).collect();
    text(&run(&cluster, &["update", "--session", "ann", "put", "door", "open"]));
    let get =
        |at| text(&run(&cluster, &["query", "--session", "ann", "--replica", at, "get", "door"]));

    let fourth = free_address();
    pods.push(pod(&cluster, 3, &fourth));
    wait_for_members(&cluster, &fourth, &["rm0", "rm1", "rm2", "rm3"]);
    assert_eq!(get("3"), "open");

    drop(pods.remove(0));
    fs::remove_dir_all(cluster.file("volume0")).unwrap();
    pods.insert(0, pod(&cluster, 0, &founders[0]));
    wait_for_members(&cluster, &founders[0], &["rm0.1", "rm1", "rm2", "rm3"]);
    assert_eq!(get("0"), "open");

    text(&run(&cluster, &["remove", &fourth]));
    assert!(pods.pop().unwrap().wait().success());
    // The container restarts until the StatefulSet is scaled down, and must not join again.
    assert!(pod(&cluster, 3, &fourth).wait().success());
    drop(pods.remove(0));
    let _restarted = pod(&cluster, 0, &founders[0]);
    wait_for_members(&cluster, &founders[0], &["rm0.1", "rm1", "rm2"]);
}
