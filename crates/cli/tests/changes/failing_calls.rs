//! Tests that the storage engine loses no data when a system call fails. A preloaded library
//! (`failing_calls.c`) fails each file operation in turn, and kills the process there or soon afterwards.
//! The same library also makes the disk of a replica slow, or lets it hang.
#![cfg(all(target_os = "linux", target_env = "gnu"))]

use super::{begin, said};
use crate::{
    common::processes::{Cluster, copy_directory, open_log, text, wait_until},
    wrong_value::page,
};
use chinwag_node::{
    storage::{Disk, Ingestion},
    wire::LinkError,
};
use chinwag_runtime::{disk::DirectoryDisk, net::free_addresses};
use chinwag_service::demos::Counter;
use rustix::io::Errno;
use std::{
    env, fs,
    io::{self, Write},
    path::Path,
    process::Command,
};

/// The number of rounds of writes before faults are injected. The following round begins a compaction, and
/// round [`LAST`] replaces all files.
const PREPARED: u8 = 8;
const LAST: u8 = PREPARED + 3;

/// Each round overwrites a small and a large row.
fn rows_of(round: u8) -> [(Vec<u8>, Vec<u8>); 2] {
    [(vec![1], vec![round; 2_500]), (vec![2], vec![round; 4_500])]
}

fn ingestion(round: u8) -> Ingestion {
    Box::new(move |_, out| {
        rows_of(round).into_iter().try_for_each(|(key, row)| out(key, Some(row)))
    })
}

/// Reports a step with a single write, so that the line does not mix with the preloaded library's output.
fn report(step: &str, round: u8) {
    io::stderr().write_all(format!("{step} {round}\n").as_bytes()).unwrap();
}

/// Writes to the storage engine under injected faults. The other tests run this one as a child process.
#[test]
fn writer() {
    let Some(directory) = env::var_os("FAIL_IN") else { return };
    let Ok(mut disk) = DirectoryDisk::open(directory.as_ref(), false) else { return };
    let Ok(mut engine) = disk.engine(false) else { return };

    for round in PREPARED + 1..=LAST {
        report("begins", round);
        if round == LAST {
            engine.begin_replacement(ingestion(round))
        } else {
            engine.begin(ingestion(round))
        }

        match engine.finish(&mut disk, true).unwrap() {
            Ok(()) => report("stored", round),
            Err(error) if error.is_rolled_back() => report("undone", round),
            Err(_) if round < LAST => assert!(engine.check().is_err()),
            Err(_) => {}
        }

        if let Err(error) = engine.check() {
            assert!(round == LAST || !error.is_rolled_back(), "no damage: {error}");
            return;
        }
    }
}

/// Returns what the writer has reported.
fn run(place: &Path, fail_at: usize, errno: Errno, kill_at: usize) -> String {
    let copy = tempfile::tempdir().unwrap();
    let directory = copy.path().join("data");
    copy_directory(&place.join("data"), &directory);
    let output = Command::new(env::current_exe().unwrap())
        .args(["failing_calls::writer", "--nocapture", "--test-threads=1"])
        .envs([("LD_PRELOAD", &place.join("library")), ("FAIL_IN", &directory)])
        .envs([("FAIL_AT", fail_at.to_string()), ("KILL_AT", kill_at.to_string())])
        .env("FAIL_ERRNO", errno.raw_os_error().to_string())
        .output()
        .unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    let case = format!("{errno} at call {fail_at}, and a kill at {kill_at}:\n{said}");
    assert!(output.status.success(), "{case}");

    let engine = DirectoryDisk::open(&directory, false).unwrap().engine(false).expect(&case);
    engine.check().expect(&case);
    let rows: Vec<_> = engine.rows().range(vec![0]..vec![9]).collect();
    let round = rows[0].1[0];
    let has = |step, round| said.contains(&format!("{step} {round}\n"));
    assert!(rows == rows_of(round) && round >= PREPARED, "{case}");
    assert!(
        !has("undone", round) && !(round + 1..=LAST).any(|later| has("stored", later)),
        "{round}, {case}"
    );
    said
}

/// Compiles the preloaded library into the file `library` in this directory.
pub fn compile_library(place: &Path) {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/changes/failing_calls.c");
    let compiled = Command::new("cc")
        .args(["-shared", "-fPIC", source, "-ldl", "-o", "library"])
        .current_dir(place)
        .status();
    assert!(compiled.unwrap().success());
}

fn fail_calls(step: usize) {
    let place = tempfile::tempdir().unwrap();
    compile_library(place.path());
    let mut disk = DirectoryDisk::open(&place.path().join("data"), true).unwrap();
    for round in 1..=PREPARED {
        let mut engine = disk.engine(true).unwrap();
        engine.begin(ingestion(round));
        engine.finish(&mut disk, true).unwrap().unwrap();
    }

    let mut call = 1;
    while run(place.path(), 0, Errno::IO, call).contains("killed") {
        for errno in [Errno::IO, Errno::NOSPC] {
            run(place.path(), call, errno, 0);
            run(place.path(), call, errno, call + 1 + call % 37);
        }
        call += step;
    }
    assert!(call > 150, "only {call} calls were made");
}

#[test]
fn some_failed_calls_lose_nothing() {
    fail_calls(41);
}

#[test]
#[ignore = "slow: it restarts real processes after each of many faults"]
fn no_failed_call_loses_anything() {
    fail_calls(1);
}

#[test]
fn hanging_disk_is_not_called_a_network_fault() {
    let mut cluster = Cluster::start::<Counter>(2, 0);
    compile_library(cluster.directory.path());
    let files = [("LD_PRELOAD", cluster.file("library")), ("HANG_WHILE", cluster.file("hang"))];
    let log = open_log(cluster.directory.path(), "rm1");
    let pages = free_addresses(1).unwrap()[0];
    cluster.kill(1);
    cluster.run_with(1, |serve| {
        serve.envs(files).args(["--http", &pages.to_string()]).stderr(log);
    });
    cluster.wait_until_ready::<Counter>(1);

    fs::write(cluster.file("hang"), "").unwrap();
    text(&cluster.call(&["update", "--replica", "0", "add", "1"]));

    wait_until("the peer names the disk", || {
        let lost = cluster.status::<Counter>(0).and_then(|status| status.lost.first().copied());
        lost.is_some_and(|lost| lost.link_error == LinkError::SlowDisk)
    });
    let commands = [&["doctor"][..], &["status"], &["remove", "rm1", "--yes"]];
    for command in commands.map(|words| begin(&cluster, words)) {
        let (code, found) = said(&command.wait_with_output().unwrap());
        let misleads = ["firewall", "chinwag re"].iter().any(|advice| found.contains(advice));
        assert!(code == Some(1) && found.contains("disk is slow") && !misleads, "{found}");
    }
    assert!(fs::read_to_string(cluster.file("rm1.log")).unwrap().contains("disk is slow or hangs"));
    let metrics = page(pages, "/metrics");
    assert!(metrics.contains("chinwag_members 2") && !metrics.contains("disk_wait_seconds 0"));
}
