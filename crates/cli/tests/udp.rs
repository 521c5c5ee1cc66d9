//! Tests session files, starts that must fail, and exit codes, with real processes on loopback.

use crate::common::processes::{Cluster, TIMEOUT, chinwag, copy_directory, text, wait_until};
use chinwag_node::{
    client::Route,
    protocol::ServiceVTable,
    wire::{ClusterId, Codec, Conflict, SessionError},
};
use chinwag_proto::{causal::ReplicaId, membership::Membership};
use chinwag_runtime::{
    client::{SessionFile, SessionFileError},
    net,
};
use chinwag_service::{demos::Counter, store::Store};
use std::{assert_matches, fs, path::Path, process::Command};

#[test]
fn session_file_is_exclusive() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("session");
    let membership = Membership::new(2);
    let codec =
        Codec::new(ClusterId::new("test", "kv"), membership, ServiceVTable::for_service::<Store>());
    let open = || SessionFile::open(&path, codec);
    // A process that another test has just started holds a copy of our file lock for a moment.
    let open_again = || {
        let mut opened = None;
        wait_until("the session is free", || {
            opened = open().ok();
            opened.is_some()
        });
        opened.unwrap()
    };

    let (first, _) = open().unwrap();
    assert_matches!(open(), Err(SessionFileError::InUse));
    drop(first);
    open_again();

    let (_one, _) = SessionFile::open(&directory.path().join("s.1"), codec).unwrap();
    let (_two, _) = SessionFile::open(&directory.path().join("s.2"), codec).unwrap();

    let other = Codec::new(
        ClusterId::new("other", "kv"),
        membership,
        ServiceVTable::for_service::<Store>(),
    );
    let foreign = || SessionFile::open(&path, other);
    wait_until("a foreign session is refused", || {
        matches!(foreign(), Err(SessionFileError::Token(SessionError::Foreign)))
    });
}

#[test]
fn posted_update_with_an_edited_token_is_refused() {
    let cluster = Cluster::start::<Counter>(2, 0);
    let writer = cluster.client::<Counter>(TIMEOUT);
    writer.update(1).unwrap();
    let token = writer.token().to_string();
    let edited = format!("{}7f", &token[..token.len() - 2]);

    let forger = cluster.client::<Counter>(TIMEOUT);
    forger.merge_token(&edited.parse().unwrap()).unwrap();

    assert!(forger.post(1).is_err_and(|error| error.had_no_effect()));
}

#[test]
fn query_with_unavailable_dependencies_has_its_own_exit_code() {
    let mut cluster = Cluster::start::<Counter>(2, 0);
    let session = format!("--session={}", cluster.file("ann").display());
    cluster.kill(1);
    text(&cluster.call(&["update", &session, "--replica", "0", "add", "1"]));

    cluster.kill(0);
    cluster.run(1);

    wait_until("the query names the update", || {
        let output = cluster.call(&["query", &session, "--timeout-ms", "2000"]);
        let said = String::from_utf8(output.stderr).unwrap();
        output.status.code() == Some(6) && said.contains("rm0's update 1")
    });
}

#[test]
fn replica_stops_cleanly_and_explains_failed_starts() {
    let mut cluster = Cluster::start::<Counter>(1, 0);
    let replica = |config: &Path| {
        let mut command = chinwag();
        command.arg("serve").arg("--config").arg(config);
        let output = command.output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    let path = cluster.path(0);

    // The lock of another process is visible only if the address is free.
    let text = fs::read_to_string(&path).unwrap();
    let busy = cluster.directory.path().join("busy.toml");
    let free = net::free_addresses(1).unwrap()[0].to_string();
    fs::write(&busy, text.replace(&cluster.config.replicas[0], &free)).unwrap();
    let (code, reason) = replica(&busy);
    assert!(code == Some(1) && reason.contains("another process"), "{reason}");

    // Further signals must not kill a replica that is already shutting down.
    let pid = cluster.process(0).id().to_string();
    let signals = "kill -TERM $0; kill -TERM $0; kill -INT $0; kill -TERM $0; true";
    assert!(Command::new("sh").args(["-c", signals, &pid]).status().unwrap().success());
    assert_eq!(cluster.exit(0).code(), Some(0));

    assert_eq!(cluster.call(&["init"]).status.code(), Some(2));
    fs::rename(cluster.directory.path().join("rm0"), cluster.directory.path().join("moved"))
        .unwrap();
    let (code, reason) = replica(&path);
    assert!(code == Some(1) && reason.contains("--join"), "{reason}");
    fs::write(&busy, text.replace("id = 0", "id = 5")).unwrap();
    let (code, reason) = replica(&busy);
    assert!(code == Some(2) && reason.contains("busy.toml: replica.id: use 0 to 0"), "{reason}");
}

#[test]
fn outdated_directory_does_not_serve() {
    let mut cluster = Cluster::start::<Counter>(3, 0);
    let client = cluster.client::<Counter>(TIMEOUT);
    client.set_route(Route::Only(ReplicaId(0)));
    client.update(1).unwrap();
    cluster.wait_until_all_agree::<Counter>();
    cluster.kill(0);
    let data = cluster.directory.path().join("rm0");
    let copy = cluster.directory.path().join("copy");
    copy_directory(&data, &copy);

    cluster.run(0);
    client.update(1).unwrap();
    cluster.wait_until_all_agree::<Counter>();
    cluster.kill(0);
    fs::remove_dir_all(&data).unwrap();
    copy_directory(&copy, &data);
    cluster.run(0);

    assert_eq!(cluster.exit(0).code(), Some(5));
}

/// A machine is cloned, and the clone is started at another address beside the original.
#[test]
fn copied_directory_does_not_serve_beside_the_original() {
    let cluster = Cluster::start::<Counter>(3, 0);
    let client = cluster.client::<Counter>(TIMEOUT);
    client.set_route(Route::Only(ReplicaId(1)));
    client.update(1).unwrap();
    cluster.wait_until_all_agree::<Counter>();
    let at = |name: &str| cluster.directory.path().join(name);
    cluster.snapshot(1, &at("copy"));
    let listen = net::free_addresses(1).unwrap()[0];
    let config = fs::read_to_string(cluster.path(1)).unwrap();
    let moved = format!("data_dir = \"copy\"\nlisten = \"{listen}\"");
    fs::write(at("copy.toml"), config.replace("data_dir = \"rm1\"", &moved)).unwrap();

    let ended = chinwag().args(["serve", "--config"]).arg(at("copy.toml")).output().unwrap();

    let reason = String::from_utf8(ended.stderr).unwrap();
    assert_eq!(ended.status.code(), Some(1), "{reason}");
    assert!(reason.contains(&format!("reaches it at {}", cluster.config.replicas[1])), "{reason}");
    client.update(1).unwrap();
    cluster.wait_until_all_agree::<Counter>();
    let noticed = [0, 2].map(|id| cluster.wait_for::<Counter>(id).conflicts);
    assert!(noticed.concat().contains(&(ReplicaId(1), Conflict::SecondProcess)), "{noticed:?}");
}

/// A staging cluster has the same name, service and size as production, and one of its config files lists a
/// production address by mistake.
#[test]
fn address_of_another_cluster_harms_neither() {
    let production = Cluster::start::<Counter>(2, 0);
    production.client::<Counter>(TIMEOUT).update(1).unwrap();
    production.wait_until_all_agree::<Counter>();
    let mut staging = Cluster::start::<Counter>(2, 0);
    let client = staging.client::<Counter>(TIMEOUT);
    client.set_route(Route::Only(ReplicaId(0)));
    for _ in 0..5 {
        client.update(100).unwrap();
    }
    staging.wait_until_all_agree::<Counter>();
    staging.kill(0);
    staging.kill(1);
    let wrong = fs::read_to_string(staging.path(1)).unwrap();
    let wrong = wrong.replace(&staging.config.replicas[0], &production.config.replicas[0]);
    fs::write(staging.path(1), wrong).unwrap();

    staging.run(1);

    for (cluster, id, peer) in [(&production, 0, 1), (&staging, 1, 0)] {
        wait_until("both sides report it", || {
            let conflict = (ReplicaId(peer), Conflict::OtherCluster);
            cluster.status::<Counter>(id).is_some_and(|status| status.conflicts == [conflict])
        });
    }
    let doctor = production.call(&["doctor"]);
    let said = String::from_utf8(doctor.stdout).unwrap();
    assert!(said.contains("rm1, which belongs to another cluster"), "{said}");
    client.set_route(Route::Only(ReplicaId(1)));
    client.update(100).unwrap();
    production.client::<Counter>(TIMEOUT).update(1).unwrap();
    production.wait_until_all_agree::<Counter>();
    assert_eq!(production.answers::<Counter>(&()), [2, 2]);
}
