//! Tests the container's start script by running it as a Kubernetes StatefulSet would.
#![cfg(target_os = "linux")]

use super::{free_address, joining, run, said, spawn, wait_for_members};
use crate::common::processes::{Cluster, Process, chinwag, program, text, toml_of, wait_until};
use chinwag_node::config::Config;
use chinwag_service::store::Store;
use std::{env, fs, path::Path, process::Command};

fn pod(cluster: &Cluster, number: u16, address: &str) -> Process {
    spawn(&mut script(cluster, number, address))
}

/// Returns the command that runs the start script as the pod with this number. A directory stands in for the
/// pod's volume.
fn script(cluster: &Cluster, number: u16, address: &str) -> Command {
    let volume = cluster.file(&format!("volume{number}"));
    fs::create_dir_all(&volume).unwrap();
    let path = format!("{}:{}", cluster.file("bin").display(), env::var("PATH").unwrap());

    let mut start =
        Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../packaging/start.sh"));
    start.env("PATH", path).env("CHINWAG_DATA", volume);
    start
        .env("CHINWAG_CLUSTER", cluster.file("cluster.toml"))
        .env("CHINWAG_RING", cluster.file(&format!("key{number}")));
    start
        .env("CHINWAG_ADDRESS", address)
        .env("CHINWAG_LISTEN", address)
        .env("CHINWAG_HTTP", address);
    start
}

/// Gives the pod with this number a member's key.
fn issue_key(cluster: &Cluster, number: u16, name: &str) {
    let words = ["keys", "issue", "ring", name, &format!("key{number}"), "--role", "member"];
    text(&chinwag().args(words).current_dir(cluster.directory.path()).output().unwrap());
}

/// Restores `source` in the last pod of `replicas`, with the operator's ring on standard input.
fn restore(cluster: &Cluster, source: &Path) {
    let mut start = script(cluster, 2, &cluster.config.replicas[2]);
    start.env("CHINWAG_RING", "-").stdin(fs::File::open(cluster.file("ring")).unwrap());
    text(&start.arg("restore").arg(source).output().unwrap());
}

#[test]
fn stateful_set_grows_shrinks_and_survives_lost_volumes() {
    let cluster = Cluster::on_free_ports::<Store>(3).with_keys();
    cluster.configure(|_| {});
    fs::write(
        cluster.file("cluster.toml"),
        toml_of(&Config { key_file: None, ..cluster.config.clone() }),
    )
    .unwrap();
    fs::create_dir(cluster.file("bin")).unwrap();
    std::os::unix::fs::symlink(fs::canonicalize(program()).unwrap(), cluster.file("bin/chinwag"))
        .unwrap();
    for number in 0..4 {
        issue_key(&cluster, number, &format!("pod{number}"));
    }

    let listed = &cluster.config.replicas;
    text(&script(&cluster, 0, &listed[0]).arg("init").output().unwrap());
    let mut pods = Vec::new();
    for (number, at) in (0..).zip(listed) {
        pods.push(pod(&cluster, number, at));
        wait_for_members(&cluster, at, &["rm0", "rm1", "rm2"][..pods.len()]);
    }
    text(&run(&cluster, &["update", "--session", "ann", "put", "door", "open"]));
    let get =
        |at| text(&run(&cluster, &["query", "--session", "ann", "--replica", at, "get", "door"]));

    let fourth = free_address();
    pods.push(pod(&cluster, 3, &fourth));
    wait_for_members(&cluster, &fourth, &["rm0", "rm1", "rm2", "rm3"]);
    assert_eq!(get("3"), "open");

    drop(pods.remove(0));
    fs::remove_dir_all(cluster.file("volume0")).unwrap();
    issue_key(&cluster, 0, "successor");
    pods.insert(0, pod(&cluster, 0, &listed[0]));
    text(&run(&cluster, &["remove", "rm0", "--yes"]));
    wait_for_members(&cluster, &listed[0], &["rm0.1", "rm1", "rm2", "rm3"]);
    assert_eq!(get("0"), "open");

    text(&run(&cluster, &["remove", &fourth]));
    assert!(pods.pop().unwrap().wait().success());
    // The container restarts until the StatefulSet is scaled down, and must not join again.
    assert!(pod(&cluster, 3, &fourth).wait().success());
    let lose_volumes = |pods: &mut Vec<Process>, count: u16| {
        pods.drain(..usize::from(count));
        for number in 0..count {
            fs::remove_dir_all(cluster.file(&format!("volume{number}"))).unwrap();
        }
        for number in 0..count {
            pods.insert(number.into(), pod(&cluster, number, &listed[usize::from(number)]));
        }
    };
    lose_volumes(&mut pods, 2);
    pods.clear();
    let volumes = [0, 1, 2].map(|number| cluster.file(&format!("volume{number}")));
    for ((number, at), volume) in (0..).zip(listed).zip(&volumes) {
        fs::write(volume.join("paused"), "").unwrap();
        pods.push(pod(&cluster, number, at));
        // An empty pod may not have made its directory yet.
        let _ = fs::rename(volume.join("data"), volume.join("old"));
    }
    restore(&cluster, &volumes[2].join("old"));
    volumes.iter().for_each(|volume| fs::remove_file(volume.join("paused")).unwrap());
    wait_for_members(&cluster, &listed[2], &["rm0.2", "rm1.1", "rm2"]);
    assert_eq!(get("0"), "open");

    text(&run(&cluster, &["backup", "night"]));
    lose_volumes(&mut pods, 3);
    restore(&cluster, &cluster.file("night"));
    drop(pods.pop());
    pods.push(pod(&cluster, 2, &listed[2]));
    wait_for_members(&cluster, &listed[2], &["rm0.3", "rm1.2", "rm2"]);
    assert_eq!(get("0"), "open");
}

#[test]
fn directory_in_place_of_a_file_is_called_missing() {
    let directory = tempfile::tempdir().unwrap();
    let run_with = |config: &str, command: &str| {
        let mut program = chinwag();
        program.current_dir(&directory).args([command, "--config", config]).output().unwrap()
    };
    let configure = |shared: &str, own: &str, address: &str| {
        let config = format!(
            "cluster = 'shop'\nservice = 'kv'\nreplicas = ['{address}']\n{shared}\n\
             [replica]\ndata_dir = 'data'\napi = '{address}'\n{own}"
        );
        fs::write(directory.path().join("file"), config).unwrap();
    };
    let address = free_address();
    configure("", "", &address);
    text(&run_with("file", "init"));
    fs::create_dir(directory.path().join("mount")).unwrap();
    let certificate = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    fs::write(directory.path().join("pem"), certificate).unwrap();

    for (config, shared, own) in [
        ("mount", "", ""),
        ("file", "key_file = 'mount'", ""),
        ("file", "", "api_tokens = 'mount'"),
        ("file", "", "api_certificate = 'mount'\napi_private_key = 'file'"),
        ("file", "", "api_certificate = 'pem'\napi_private_key = 'mount'"),
    ] {
        configure(shared, own, &address);
        let (_, error) = said(&run_with(config, "serve"));

        assert!(error.contains("mount: ") && error.contains("the file is missing"), "{error}");
    }
}

#[test]
fn new_replica_waits_for_its_own_name() {
    let cluster = Cluster::start_with_keys::<Store>(1);
    let log = cluster.file("log");
    let mut command = joining(&cluster, 0, &free_address());
    // This label is too long for DNS, so the lookup fails without contacting a name server.
    let name = format!("{}.invalid:4001", "x".repeat(64));
    command.args(["--advertise", &name]).stderr(fs::File::create(&log).unwrap());

    let replica = Process::spawn(&mut command);

    wait_until("it warns", || fs::read_to_string(&log).unwrap().contains("its own name"));
    assert!(replica.terminate().success());
}

#[test]
fn empty_member_is_not_called_a_read_replica() {
    let cluster = Cluster::start_with_keys::<Store>(2);
    let address = free_address();
    issue_key(&cluster, 2, "pod2");
    let serve = |directory| {
        let mut command = chinwag();
        command.current_dir(cluster.directory.path());
        command.args(["serve", "--join", &cluster.config.replicas[0], "--listen", &address]);
        command.args(["--keys", "key2", "--data-dir", directory]);
        command
    };
    let member = spawn(&mut serve("lost"));
    wait_for_members(&cluster, &address, &["rm0", "rm1", "rm2"]);
    drop(member);

    let (_, log) = said(&serve("empty").output().unwrap());
    let (code, removal) = said(&run(&cluster, &["remove", "rm2", "--yes"]));

    assert!(log.contains("new replica: serving"), "{log}");
    assert!(!log.contains("read replica") && !log.contains("from itself"), "{log}");
    assert!(code == Some(0) && !removal.contains("read replica"), "{removal}");
}
