//! A store whose rows are in the storage engine: copies of it, damage, and a full disk.
#![cfg(target_os = "linux")]

use super::{replace_first, run, said};
use crate::{
    common::processes::{Cluster, Process, TIMEOUT, program, text, wait_until},
    failures::cluster::{in_own_namespaces, may, move_to_small_disk},
};
use chinwag_node::session::{ClientError, Route};
use chinwag_proto::{Refusal, ReplicaId};
use chinwag_runtime::client::Client;
use chinwag_services::{Store, StoreAnswer, StoreOp, StoreQuery, StoreValue};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use std::{
    fs,
    path::PathBuf,
    process::{Command, Stdio},
    time::Duration,
};

/// The values of this many keys cause a checkpoint, and leave some changes in the journal.
const KEYS: u64 = 24;

/// Returns 400 kB that compression cannot shorten.
fn value(key: u64) -> String {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(key);
    (0..25_000).map(|_| format!("{:016x}", random.random::<u64>())).collect()
}

fn put(client: &mut Client<Store>, key: u64) -> Result<(), ClientError> {
    client.update(StoreOp::Put { key: key.to_string(), value: value(key) }).map(drop)
}

fn get(client: &mut Client<Store>, key: u64) -> Result<bool, ClientError> {
    let expected = StoreAnswer::Values(vec![StoreValue::Text(value(key))]);
    Ok(client.query(StoreQuery::Get(key.to_string()))? == expected)
}

fn client_of(cluster: &Cluster, id: u16, timeout: Duration) -> Client<Store> {
    let mut client = cluster.client(timeout);
    client.set_route(Route::Only(ReplicaId(id)));
    client
}

/// Returns a cluster in which each replica has finished a checkpoint.
fn filled(replicas: u16) -> Cluster {
    let cluster = Cluster::start::<Store>(replicas, 0);
    let mut client = client_of(&cluster, 0, TIMEOUT);
    for key in 0..KEYS {
        put(&mut client, key).unwrap();
    }
    cluster.wait_until_all_agree::<Store>();
    for id in cluster.ids() {
        wait_until("a checkpoint ends", || !cluster.file(&format!("rm{id}/journal.1")).exists());
    }
    cluster
}

fn assert_complete(cluster: &Cluster, id: u16) {
    cluster.wait_until_ready::<Store>(id);
    let mut client = client_of(cluster, id, TIMEOUT);
    assert_eq!((0..KEYS).find(|key| !get(&mut client, *key).unwrap()), None);
}

#[test]
fn backup_has_the_rows_on_disk_and_the_recent_changes() {
    let mut cluster = filled(1);
    text(&run(&cluster, &["backup", "monday", "--config", "rm0.toml"]));
    cluster.kill(0);
    fs::remove_dir_all(cluster.file("rm0")).unwrap();

    text(&run(&cluster, &["restore", "monday", "--config", "rm0.toml"]));

    fs::remove_file(cluster.file("monday")).unwrap();
    cluster.run(0);
    assert_complete(&cluster, 0);
}

#[test]
fn new_replica_keeps_the_rows_of_its_copy() {
    let mut cluster = filled(3);
    cluster.kill(0);

    let first = replace_first(&cluster);

    assert_complete(&cluster, 0);
    drop(first);
    let _second = super::spawn(&mut super::joining(&cluster, 1, &cluster.config.replicas[0]));
    assert_complete(&cluster, 0);
    let doctor = text(&run(&cluster, &["doctor", "--config", "rm1.toml"]));
    assert!(doctor.contains("equal on rm0"), "{doctor}");
}

#[test]
fn damaged_row_stops_the_replica_and_names_its_file() {
    let mut cluster = filled(1);
    cluster.kill(0);
    let files = fs::read_dir(cluster.file("rm0/tables/blobs")).unwrap();
    let files = files.map(|entry| entry.unwrap().path());
    let file: PathBuf = files.max_by_key(|file| file.metadata().unwrap().len()).unwrap();
    let mut bytes = fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&file, bytes).unwrap();
    let log = fs::File::create(cluster.file("log")).unwrap();
    cluster.run_with(0, |command| {
        command.stderr(log);
    });
    cluster.wait_until_ready::<Store>(0);

    let mut client = client_of(&cluster, 0, Duration::from_secs(2));
    let mut answers = (0..KEYS).map(|key| get(&mut client, key));

    assert!(answers.find(|answer| !matches!(answer, Ok(true))).unwrap().is_err());
    assert_eq!(cluster.exit(0).code(), Some(2));
    let (code, verified) = said(&run(&cluster, &["verify", "rm0"]));
    assert_eq!(code, Some(1), "{verified}");
    let name = format!("tables/blobs/{}", file.file_name().unwrap().display());
    for text in [fs::read_to_string(cluster.file("log")).unwrap(), verified] {
        assert!(text.contains(&name) && text.contains("backup"), "{text}");
    }
}

/// Starts the only replica of a cluster on a disk of 32 MiB, if the system permits it.
fn serve_on_small_disk(cluster: &Cluster) -> Option<Process> {
    cluster.configure(|_| {});
    let directory = cluster.file("rm0");
    cluster.create::<Store>();
    let mount = move_to_small_disk(&directory, 32);
    let through = in_own_namespaces("-rm", &mount);
    if !may(&through, "a full disk") {
        return None;
    }
    let mut serve = Command::new(through[0]);
    serve.args(&through[1..]).args([program(), "serve", "--config"]).arg(cluster.path(0));
    let replica = Process::spawn(serve.stderr(Stdio::null()));
    cluster.wait_until_ready::<Store>(0);
    Some(replica)
}

/// Small rows free their space only in a compaction, which needs room for the remaining ones.
#[test]
fn deleting_keys_frees_a_disk_that_another_program_filled() {
    let cluster = Cluster::of::<Store>(1);
    let Some(replica) = serve_on_small_disk(&cluster) else { return };
    let text = value(0);
    let put = |key: usize| StoreOp::Put {
        key: key.to_string(),
        value: text[key * 100..][..3_000].into(),
    };
    let mut client = client_of(&cluster, 0, TIMEOUT);
    let stored = 3_000;
    for key in 0..stored {
        client.update(put(key)).unwrap();
    }
    let tables = format!("/proc/{}/root{}", replica.id(), cluster.file("rm0").display());
    wait_until("a checkpoint has enlarged the reserve", || {
        fs::metadata(format!("{tables}/reserve")).is_ok_and(|file| file.len() > 2 << 20)
    });
    let try_put = || client_of(&cluster, 0, Duration::from_secs(2)).update(put(0)).is_ok();

    fs::write(format!("{tables}/filler"), vec![1; 32 << 20]).unwrap_err();
    wait_until("the disk counts as full", || !try_put());
    for key in 100..stored {
        client.update(StoreOp::Delete(key.to_string())).unwrap();
    }

    wait_until("the space returns", try_put);
}

#[test]
fn deleting_keys_frees_a_full_disk() {
    let cluster = Cluster::of::<Store>(1);
    let Some(_replica) = serve_on_small_disk(&cluster) else { return };
    let try_put = |key| match put(&mut client_of(&cluster, 0, Duration::from_secs(2)), key) {
        Ok(()) => true,
        Err(ClientError::Refused(Refusal::DiskFull) | ClientError::OutcomeUnknown { .. }) => false,
        Err(other) => panic!("{other}"),
    };

    let is_full = || cluster.status::<Store>(0).is_some_and(|status| status.full);
    let stored = (0..).find(|key| !try_put(*key) && is_full()).unwrap();
    assert!(stored > KEYS, "{stored}");

    let mut client = client_of(&cluster, 0, TIMEOUT);
    for key in 0..stored {
        assert!(get(&mut client, key).unwrap(), "{key}");
        client.update(StoreOp::Delete(key.to_string())).unwrap();
    }

    for key in stored..stored + KEYS {
        wait_until("the space returns", || try_put(key));
    }
}
