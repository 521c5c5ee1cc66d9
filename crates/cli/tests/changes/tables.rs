//! Tests a store whose rows are in the storage engine: backups, snapshots, damaged files and a full disk.
#![cfg(target_os = "linux")]

use super::{replace_first, run, said};
use crate::{
    common::namespaces::{in_own_namespaces, may, move_to_small_disk},
    common::processes::{Cluster, Process, TIMEOUT, program, text, wait_until},
};
use chinwag_node::client::{ClientError, Route};
use chinwag_proto::{Refusal, causal::ReplicaId};
use chinwag_runtime::client::blocking::Client;
use chinwag_service::store::{Page, Store, StoreAnswer, StoreOp, StoreQuery, StoreValue};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use std::{
    assert_matches, fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::LazyLock,
    time::Duration,
};

/// The values of this many keys cause a checkpoint, and leave some changes in the journal.
const KEYS: u64 = 24;

/// Returns 400 kB that compression cannot shorten.
fn value(key: u64) -> String {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(0);
        (0..26_000).map(|_| format!("{:016x}", random.random::<u64>())).collect()
    });
    TEXT[key as usize..][..400_000].into()
}

fn put(client: &Client<Store>, key: u64) -> Result<(), ClientError> {
    client.update(StoreOp::Put { key: key.to_string(), value: value(key) }).map(drop)
}

fn get(client: &Client<Store>, key: u64) -> Result<bool, ClientError> {
    let expected = StoreAnswer::Values(vec![StoreValue::Text(value(key))]);
    Ok(client.query(StoreQuery::Lookup(key.to_string()))? == expected)
}

fn client_of(cluster: &Cluster, id: u16, timeout: Duration) -> Client<Store> {
    let client = cluster.client(timeout);
    client.set_route(Route::Only(ReplicaId(id)));
    client
}

/// Returns a cluster in which each replica has finished a checkpoint.
fn filled(replicas: u16) -> Cluster {
    let cluster = Cluster::start::<Store>(replicas, 0);
    let client = client_of(&cluster, 0, TIMEOUT);
    for key in 0..KEYS {
        put(&client, key).unwrap();
    }
    cluster.wait_until_all_agree::<Store>();
    for id in cluster.ids() {
        wait_until("a checkpoint ends", || !cluster.file(&format!("rm{id}/journal.1")).exists());
    }
    cluster
}

fn assert_complete(cluster: &Cluster, id: u16) {
    cluster.wait_until_ready::<Store>(id);
    let client = client_of(cluster, id, TIMEOUT);
    assert_eq!((0..KEYS).find(|key| !get(&client, *key).unwrap()), None);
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
fn new_replica_keeps_the_rows_of_its_snapshot() {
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
fn single_replica_refuses_only_the_queries_for_lost_rows() {
    let mut cluster = filled(1);
    cluster.kill(0);
    let files = fs::read_dir(cluster.file("rm0/tables/blobs")).unwrap();
    let files = files.map(|entry| entry.unwrap().path());
    let file: PathBuf = files.max_by_key(|file| file.metadata().unwrap().len()).unwrap();
    let mut bytes = fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&file, &bytes).unwrap();
    let (code, verified) = said(&run(&cluster, &["verify", "rm0"]));
    assert!(code == Some(1) && verified.contains("nothing is lost"), "{verified}");
    assert!(fs::read(&file).unwrap() == bytes, "the command changes nothing");
    bytes[middle..][..500_000].fill(0);
    fs::write(&file, bytes).unwrap();
    let log = fs::File::create(cluster.file("log")).unwrap();
    cluster.run_with(0, |command| {
        command.stderr(log);
    });
    cluster.wait_for::<Store>(0);

    let client = client_of(&cluster, 0, TIMEOUT);
    let answers = (0..KEYS).map(|key| get(&client, key));

    let others: Vec<_> = answers.filter(|answer| !matches!(answer, Ok(true))).collect();
    let is_refused = |answer| matches!(answer, &Err(ClientError::Refused(Refusal::Damaged)));
    assert!((1..=3).contains(&others.len()) && others.iter().all(is_refused), "{others:?}");
    for command in [&["backup", "monday"][..], &["doctor"]] {
        let (code, text) = said(&run(&cluster, &[command, &["--config", "rm0.toml"]].concat()));
        assert!(code == Some(1) && text.contains("damaged data"), "{text}");
    }
    assert!(cluster.terminate(0).success());
    let (code, verified) = said(&run(&cluster, &["verify", "rm0"]));
    assert_eq!(code, Some(1), "{verified}");
    let name = format!("tables/blobs/{}", file.file_name().unwrap().display());
    for text in [fs::read_to_string(cluster.file("log")).unwrap(), verified] {
        assert!(text.contains(&name) && text.contains("backup"), "{text}");
    }
}

/// The kinds of files in a data directory, as path prefixes. The journal must have an odd index: it has no
/// parity data for repairs, and [`survive_damages`] damages the even kinds at rm2, which must stay
/// repairable.
const KINDS: [&str; 10] = [
    "tables/tables/",
    "tables/blobs/",
    "tables/current",
    "journal.",
    "tables/v",
    "tables/parity/",
    "summary",
    "identity",
    "starts.toml",
    "stopped",
];

/// Damages one of the files whose paths begin with `start`, and returns a description.
fn damage(start: &Path, is_large: bool, random: &mut Xoshiro256PlusPlus) -> String {
    let start = start.to_str().unwrap();
    let files =
        fs::read_dir(start.rsplit_once('/').unwrap().0).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> =
        files.filter(|file| file.to_str().unwrap().starts_with(start)).collect();
    files.sort_by_key(|file| file.metadata().unwrap().len());
    // Most of the small files have no rows that are still needed.
    let file = &files[random.random_range(0..2 * files.len()).min(files.len() - 1)];

    let mut bytes = fs::read(file).unwrap();
    let length = bytes.iter().rposition(|byte| *byte != 0).map_or(bytes.len(), |last| last + 1);
    let at = random.random_range(0..length.max(1));
    let way = random.random_range(if is_large { 2..5 } else { 0..2 });
    match way {
        0 if length > 0 => bytes[at] ^= 1 << random.random_range(0..8),
        1 => bytes[at..length.min(at + 4_096)].fill(0),
        2 => bytes[length / 4..length / 2].fill(0xff),
        _ => bytes.truncate(at),
    }

    if way == 4 { fs::remove_file(file) } else { fs::write(file, bytes) }.unwrap();
    format!("{}: {}", file.display(), ["a bit", "a block", "a quarter", "the end", "all"][way])
}

/// Damages one, two or three replicas in each round. The damage at rm2 is always small enough for its parity
/// data to repair, so one intact replica remains.
fn survive_damages(count: usize) {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(46);
    let mut cluster = Cluster::start::<Store>(3, 0);
    let client = cluster.client::<Store>(TIMEOUT);
    let text = value(0);
    let value_of = |key: usize| &text[key..][..if key < 4 { 60_000 } else { 2_000 }];
    let name = |key| format!("k{key:04}");
    let mut keys = 100;
    for key in 0..keys {
        client.update(StoreOp::Put { key: name(key), value: value_of(key).into() }).unwrap();
    }
    wait_until("each replica has a checkpoint", || {
        put(&client, 0).unwrap();
        (0..3).all(|id| !cluster.file(&format!("rm{id}/journal.1")).exists())
    });
    let mut damages = 0;
    while damages < count {
        // Let all updates spread first, because those in a damaged journal can only be recovered from a peer.
        cluster.wait_until_all_agree::<Store>();
        let victims = [&[0, 1, 2][..], &[0, 1], &[1]][(keys - 100) % 3];
        for &id in victims {
            let kind = KINDS[damages % KINDS.len()];
            assert!(cluster.terminate(id).success());
            if !["journal.", "stopped"].contains(&kind) && random.random() {
                // Remove the marker file, so that the directory looks as it does after a crash under load.
                let _ = fs::remove_file(cluster.file(&format!("rm{id}/stopped")));
            }
            let is_large = id != 2 && (damages < 2 || random.random());
            println!("{}", damage(&cluster.file(&format!("rm{id}/{kind}")), is_large, &mut random));
            damages += 1;
        }
        victims.iter().for_each(|id| cluster.run(*id));

        // An ordered update succeeds only if a quorum takes part in consensus.
        client.set_route(Route::Only(ReplicaId(2)));
        let value = Some(value_of(keys).into());
        client.update(StoreOp::CompareAndSet { key: name(keys), expected: None, value }).unwrap();
        keys += 1;
        let all = StoreQuery::Read((0..keys).map(name).chain(["0".into()]).collect());
        for id in 0..3 {
            client.set_route(Route::Only(ReplicaId(id)));
            wait_until("the replica has all rows again", || {
                let Ok(StoreAnswer::Items(items)) = client.query(all.clone()) else { return false };
                let expected = [text.as_str()].into_iter().chain((0..keys).map(value_of));
                assert!(
                    items
                        .into_iter()
                        .map(|item| item.values)
                        .eq(expected.map(|text| [text.into()])),
                    "rm{id}"
                );
                cluster.status::<Store>(id).is_some_and(|status| !status.needs_snapshot)
            });
        }
    }
}

#[test]
fn cluster_survives_damage_at_each_replica() {
    survive_damages(5);
}

#[test]
#[ignore = "slow: it restarts real processes after each of many faults"]
fn cluster_survives_many_damages() {
    survive_damages(std::env::var("CHINWAG_DAMAGES").map_or(42, |count| count.parse().unwrap()));
}

/// Returns three members whose tables have this number of keys, and all keys with their values.
fn with_small_rows(keys: usize) -> (Cluster, Vec<(String, Vec<StoreValue>)>) {
    let cluster = Cluster::start::<Store>(3, 0);
    let text = value(0);
    let rows: Vec<_> = (0..keys).map(|key| (format!("k{key:04}"), &text[key..][..1_000])).collect();
    let client = cluster.client::<Store>(TIMEOUT);
    for part in rows.chunks(300) {
        let puts = part
            .iter()
            .map(|(key, value)| StoreOp::Put { key: key.clone(), value: (*value).into() });
        client.update(StoreOp::Batch { conditions: Vec::new(), changes: puts.collect() }).unwrap();
    }
    wait_until("each replica has a checkpoint", || {
        put(&client, 0).unwrap();
        (0..3).all(|id| !cluster.file(&format!("rm{id}/journal.1")).exists())
    });
    cluster.wait_until_all_agree::<Store>();
    (cluster, rows.into_iter().map(|(key, value)| (key, vec![value.into()])).collect())
}

/// Destroys far more than the parity can repair, from the row with this value on.
fn destroy_rows(cluster: &Cluster, id: u16, value: &StoreValue) {
    let StoreValue::Text(value) = value else { panic!("{value:?}") };
    for entry in fs::read_dir(cluster.file(&format!("rm{id}/tables/tables"))).unwrap() {
        let file = entry.unwrap().path();
        let mut bytes = fs::read(&file).unwrap();
        if let Some(at) = bytes.windows(value.len()).position(|part| part == value.as_bytes()) {
            bytes[at..][..100_000].fill(0);
            return fs::write(file, bytes).unwrap();
        }
    }
    panic!("rm{id} has no file with this row");
}

/// Returns the keys of [`with_small_rows`], if the replica can read all of them.
fn read_small_rows(cluster: &Cluster, id: u16) -> Option<Vec<(String, Vec<StoreValue>)>> {
    let client = client_of(cluster, id, TIMEOUT);
    let mut all = Vec::new();
    let mut next = Some(StoreQuery::Entries(Page { prefix: "k".into(), ..Page::default() }));
    while let Some(query) = next {
        let answer = client.query(query.clone()).ok()?;
        next = query.next_page(&answer);
        let StoreAnswer::Entries(entries) = answer else { panic!("{answer:?}") };
        all.extend(entries);
    }
    Some(all)
}

#[test]
fn salvage_names_the_lost_rows_or_takes_them_from_another_directory() {
    let (mut cluster, rows) = with_small_rows(900);
    for id in 0..3 {
        assert!(cluster.terminate(id).success());
    }
    destroy_rows(&cluster, 0, &rows[100].1[0]);
    destroy_rows(&cluster, 1, &rows[500].1[0]);
    fs::remove_dir_all(cluster.file("rm2/tables")).unwrap();

    // Every member is damaged, so none can repair itself from a peer.
    (0..3).for_each(|id| cluster.run(id));
    wait_until("`doctor` names the remedy for each member", || {
        assert!([0, 1].iter().all(|id| read_small_rows(&cluster, *id).is_none()));
        let (_, advice) = said(&run(&cluster, &["doctor", "--compare-ms", "0"]));
        advice.matches("chinwag salvage").count() >= 3
    });
    for id in 0..3 {
        assert!(cluster.terminate(id).success());
    }

    let part = said(&run(&cluster, &["salvage", "rm0", "--to", "part"]));
    let whole = said(&run(&cluster, &["salvage", "rm0", "rm1", "rm2", "--to", "whole"]));

    assert_eq!((part.0, whole.0), (Some(3), Some(0)), "{part:?} {whole:?}");
    let bounds: Vec<_> = part.1.split('"').skip(1).step_by(2).collect();
    let is_kept = |(key, _): &&(String, _)| **key <= *bounds[0] || **key >= *bounds[1];
    let kept: Vec<_> = rows.iter().filter(is_kept).cloned().collect();
    assert!(kept.len() > 780, "{part:?}");
    for (backup, expected) in [("part", kept), ("whole", rows)] {
        assert!(restored(&mut cluster, backup) == expected, "{backup}: {part:?}");
    }
}

#[test]
fn salvage_takes_each_update_from_a_journal_that_has_it() {
    let mut cluster = Cluster::start::<Store>(2, 0);
    let client = client_of(&cluster, 0, TIMEOUT);
    let values = ["first", "second", "third", "fourth"];
    for (key, value) in values.iter().enumerate() {
        client.update(StoreOp::Put { key: format!("k{key}"), value: (*value).into() }).unwrap();
        cluster.wait_until_all_agree::<Store>();
    }
    for id in [0, 1] {
        cluster.kill(id);
        // As after a crash under load, the end of the journal is not marked.
        let _ = fs::remove_file(cluster.file(&format!("rm{id}/stopped")));
        let journal = cluster.file(&format!("rm{id}/journal.1"));
        let mut bytes = fs::read(&journal).unwrap();
        let value = values[usize::from(id) + 1].as_bytes();
        let at = bytes.windows(value.len()).position(|part| part == value).unwrap();
        bytes[at] ^= 1;
        fs::write(journal, bytes).unwrap();
    }

    let part = said(&run(&cluster, &["salvage", "rm0", "--to", "part"]));
    let whole = said(&run(&cluster, &["salvage", "rm0", "rm1", "--to", "whole"]));

    assert_eq!((part.0, whole.0), (Some(3), Some(0)), "{part:?} {whole:?}");
    assert!(part.1.contains("the updates 2 to 2 of rm0"), "{part:?}");
    for (backup, keys) in [("part", &[0, 2, 3][..]), ("whole", &[0, 1, 2, 3])] {
        let kept = keys.iter().map(|key| (format!("k{key}"), vec![values[*key].into()]));
        assert_eq!(restored(&mut cluster, backup), kept.collect::<Vec<_>>());
    }
}

/// Returns the keys of [`with_small_rows`] in a backup.
fn restored(cluster: &mut Cluster, backup: &str) -> Vec<(String, Vec<StoreValue>)> {
    fs::remove_dir_all(cluster.file("rm0")).unwrap();
    text(&run(cluster, &["restore", backup, "--config", "rm0.toml"]));
    cluster.run(0);
    cluster.wait_until_ready::<Store>(0);
    let found = read_small_rows(cluster, 0).unwrap();
    cluster.kill(0);
    found
}

#[test]
fn member_that_was_killed_under_load_survives_damage_in_its_journal() {
    let mut cluster = Cluster::start::<Store>(2, 0);
    let client = client_of(&cluster, 1, TIMEOUT);
    for key in 0..4 {
        put(&client, key).unwrap();
        cluster.wait_until_all_agree::<Store>();
    }
    cluster.kill(0);
    let _ = fs::remove_file(cluster.file("rm0/stopped"));
    let mut bytes = fs::read(cluster.file("rm0/journal.1")).unwrap();
    bytes[100_000] ^= 1;
    fs::write(cluster.file("rm0/journal.1"), bytes).unwrap();

    cluster.run(0);

    cluster.wait_until_ready::<Store>(0);
    assert!(get(&client_of(&cluster, 0, TIMEOUT), 0).unwrap());
}

#[test]
fn member_that_was_killed_in_a_pause_survives_the_loss_of_its_journal() {
    let mut cluster = filled(2);
    wait_until("the log is empty, and the end of the journal is marked", || {
        cluster.status::<Store>(0).is_some_and(|status| status.log == 0)
            && cluster.file("rm0/stopped").exists()
    });
    cluster.kill(0);
    fs::remove_file(cluster.file("rm0/journal.2")).unwrap();

    cluster.run(0);

    assert_complete(&cluster, 0);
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

/// Sends an update until the replica takes it. While a checkpoint or a compaction runs, its rows are on the
/// disk twice, so a small disk can be full for a moment.
fn update_when_there_is_space(client: &Client<Store>, op: &StoreOp) {
    wait_until("the disk has space for an update", || match client.update(op.clone()) {
        Ok(_) => true,
        Err(ClientError::Refused(Refusal::DiskFull)) => false,
        Err(other) => panic!("{other}"),
    });
}

/// Small rows free their space only in a compaction, which needs room for the remaining ones.
#[test]
fn deleting_keys_frees_a_disk_that_another_program_filled() {
    let cluster = Cluster::on_free_ports::<Store>(1);
    let Some(replica) = serve_on_small_disk(&cluster) else { return };
    let text = value(0);
    let put = |key: usize| StoreOp::Put {
        key: key.to_string(),
        value: text[key * 100..][..3_000].into(),
    };
    let client = client_of(&cluster, 0, TIMEOUT);
    let update_in_batches = |changes: Vec<StoreOp>| {
        for part in changes.chunks(20) {
            let batch = StoreOp::Batch { conditions: Vec::new(), changes: part.to_vec() };
            update_when_there_is_space(&client, &batch);
        }
    };
    let stored = 3_000;
    update_in_batches((0..stored).map(put).collect());
    let tables = format!("/proc/{}/root{}", replica.id(), cluster.file("rm0").display());
    wait_until("a checkpoint has enlarged the reserve", || {
        fs::metadata(format!("{tables}/reserve")).is_ok_and(|file| file.len() > 2 << 20)
    });

    // Hundreds of puts can still fit into the preallocated part of the journal.
    fs::write(format!("{tables}/filler"), vec![1; 32 << 20]).unwrap_err();
    let refusal = (0..10_000).find_map(|_| client.update(put(0)).err());
    assert_matches!(refusal, Some(ClientError::Refused(Refusal::DiskFull)));
    update_in_batches((100..stored).map(|key| StoreOp::Delete(key.to_string())).collect());

    update_when_there_is_space(&client, &put(0));
}

#[test]
fn deleting_keys_frees_a_full_disk() {
    let cluster = Cluster::on_free_ports::<Store>(1);
    let Some(_replica) = serve_on_small_disk(&cluster) else { return };
    let client = client_of(&cluster, 0, TIMEOUT);
    let try_put = |key| match put(&client, key) {
        Ok(()) => true,
        Err(ClientError::Refused(Refusal::DiskFull)) => false,
        Err(other) => panic!("{other}"),
    };

    // During a checkpoint, the disk can be full for only a moment, also in the status. So a refusal counts
    // only after the keys that must fit.
    for key in 0..=KEYS {
        wait_until("the disk has space for a key", || try_put(key));
    }
    let mut stored = KEYS + 1;
    loop {
        if try_put(stored) {
            stored += 1;
        } else if cluster.status::<Store>(0).is_some_and(|status| status.full) {
            break;
        }
    }

    for key in 0..stored {
        assert!(get(&client, key).unwrap(), "{key}");
        update_when_there_is_space(&client, &StoreOp::Delete(key.to_string()));
    }

    for key in stored..stored + KEYS {
        wait_until("the space returns", || try_put(key));
    }
}
