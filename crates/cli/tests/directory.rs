//! Tests `chinwag verify` and `chinwag dump` on intact and damaged data directories, and a replica on a real
//! disk that fills up.

use crate::common::processes;
use chinwag_harness::hosts;
use chinwag_node::{
    protocol::{ErasedOp, Message, ServiceVTable, Update},
    replica::{Host, HostConfig, Input, SPACE_RETRY_INTERVAL},
    storage::Identity,
    wire::{ClusterId, Codec, Packet},
};
use chinwag_proto::{
    Refusal, Sender,
    causal::{ClientId, RequestId, Serial},
    membership::Membership,
};
use chinwag_runtime::disk::{self, DirectoryDisk};
use chinwag_service::demos::Counter;
use std::{
    assert_matches, fs,
    net::SocketAddr,
    path::Path,
    process::{Command, Output},
    time::Duration,
};

const MEMBERSHIP: Membership = Membership::new(1);
const HEADER: usize = 36;

fn codec() -> Codec {
    Codec::new(
        ClusterId::new("test", "counter"),
        MEMBERSHIP,
        ServiceVTable::for_service::<Counter>(),
    )
}

fn open(directory: &Path, init: bool) -> Host {
    let identity = Identity { cluster_id: codec().cluster, ..hosts::identity(0) };
    let config = HostConfig { codec: codec(), ..hosts::config(0, MEMBERSHIP) };

    let storage = disk::open_storage(directory, &identity, init).unwrap();
    Host::open(config, storage, (), Duration::ZERO).unwrap()
}

fn add(host: &mut Host, now: Duration, number: u64) -> Message {
    let client = ClientId(5);
    let serial = Serial { incarnation: 0, number };
    let id = RequestId { client, serial };
    let op = ErasedOp::new::<Counter>(7);
    let update = Update::new(op, MEMBERSHIP.zero(), id, serial, Default::default());

    let packet = Packet::Message(Message::Update(update));
    let bytes = codec().encode(Sender::FrontEnd(client), &packet).unwrap();
    let from: SocketAddr = ([127, 0, 0, 1], 9).into();
    let output = host.handle(now, Input::Message { from: from.into(), bytes: &bytes }).unwrap();

    match codec().decode(&output.messages[0].1).unwrap().1 {
        Packet::Message(message) => message,
        other => panic!("{other:?}"),
    }
}

/// Creates a data directory with a checkpoint of two batches, and three later batches.
fn directory() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let mut host = open(directory.path(), true);
    for number in 1..=2 {
        add(&mut host, Duration::ZERO, number);
    }
    host.checkpoint().unwrap();
    for number in 3..=5 {
        add(&mut host, Duration::ZERO, number);
    }
    directory
}

fn chinwag(words: &[&str], directory: &Path) -> (i32, String, String) {
    let mut command = processes::chinwag();
    let Output { status, stdout, stderr } = command.args(words).arg(directory).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (status.code().unwrap(), text(stdout), text(stderr))
}

#[test]
fn verify_and_dump_do_not_change_a_directory() {
    let directory = directory();
    let before = fs::read(directory.path().join("journal.2")).unwrap();

    let (code, out, _) = chinwag(&["verify"], directory.path());
    assert_eq!(code, 0);
    assert!(out.contains("rm0 of cluster \"test\"") && out.contains("checkpoint 3 of"), "{out}");
    assert!(out.contains("batches 4 to 6 in the journal, 0 bytes of a torn write"), "{out}");
    assert!(out.contains("intact: received [5], applied [5]"), "{out}");

    let (code, out, _) = chinwag(&["dump"], directory.path());
    assert_eq!(code, 0);
    assert!(
        out.contains("batch 5 at byte") && out.contains("rm0:4 [4] fe5#4 7 after [0]"),
        "{out}"
    );

    let (code, out, _) = chinwag(&["dump", "--json"], directory.path());
    assert_eq!(code, 0);
    let lines: Vec<serde_json::Value> =
        out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines[0]["directory"]["checkpoint"]["number"], 3);
    assert_eq!(lines[1]["batch"]["number"], 4);
    assert_eq!(lines.last().unwrap()["replica"]["value"], 35);

    assert_eq!(fs::read(directory.path().join("journal.2")).unwrap(), before);
    drop(open(directory.path(), false));
}

#[test]
fn incomplete_last_batch_is_no_damage() {
    let directory = directory();
    let journal = directory.path().join("journal.2");
    let mut bytes = fs::read(&journal).unwrap();
    let last = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    bytes[last] ^= 1;
    fs::write(&journal, bytes).unwrap();

    let (code, out, _) = chinwag(&["verify"], directory.path());
    assert_eq!(code, 0);
    assert!(out.contains("batches 4 to 5 in the journal") && !out.contains(" 0 bytes of"), "{out}");
    assert!(out.contains("intact: received [4]"), "{out}");
}

#[test]
fn damage_is_located_and_earlier_data_stay_readable() {
    let directory = directory();
    let path = |name| directory.path().join(name);
    let journal = fs::read(path("journal.2")).unwrap();
    let length = |at: usize| u32::from_le_bytes(*journal[at..].first_chunk().unwrap()) as usize;
    let second = HEADER + 24 + length(HEADER);
    let mut damaged = journal.clone();
    damaged[second + 30] ^= 0x40;
    fs::write(path("journal.2"), damaged).unwrap();

    for words in [vec!["verify"], vec!["dump"], vec!["dump", "--json"]] {
        let (code, out, reason) = chinwag(&words, directory.path());
        assert_eq!(code, 1);
        assert!(reason.contains(&format!("journal.2: corrupt at byte {second}")), "{reason}");
        assert!(words == ["verify"] || out.contains("batch 4") || out.contains("\"number\":4"));
    }

    fs::write(path("journal.2"), &journal).unwrap();
    let table = fs::read_dir(path("tables/tables")).unwrap().next().unwrap().unwrap().path();
    let intact = fs::read(&table).unwrap();
    for at in [40, intact.len() / 2, intact.len() - 1] {
        fs::write(&table, [&intact[..at], &[!intact[at]], &intact[at + 1..]].concat()).unwrap();
        let (code, _, reason) = chinwag(&["verify"], directory.path());
        assert!(
            code == 1 && reason.contains(&format!("{}: damaged", table.display())),
            "{at}: {reason}"
        );
    }
    fs::write(&table, intact).unwrap();
    fs::remove_file(path("journal.2")).unwrap();
    let (code, _, reason) = chinwag(&["verify"], directory.path());
    assert!(
        code == 1 && reason.contains("journal.2: corrupt at byte 0: the file is missing"),
        "{reason}"
    );
}

#[test]
fn foreign_and_used_directories_are_rejected() {
    let empty = tempfile::tempdir().unwrap();
    let (code, _, reason) = chinwag(&["verify"], empty.path());
    assert!(
        code == 2 && reason.contains("is neither a backup nor the data directory of a replica"),
        "{reason}"
    );
    let directory = directory();
    let serving = open(directory.path(), false);
    let (code, _, reason) = chinwag(&["dump"], directory.path());
    assert!(code == 2 && reason.contains("another process uses this directory"), "{reason}");
    drop(serving);
}

/// A separate file system, if the test may mount one.
struct Mounted(tempfile::TempDir);

impl Mounted {
    fn new(options: &str) -> Option<Self> {
        let directory = tempfile::tempdir().unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(directory.path());
        let mounted = mount.output().is_ok_and(|output| output.status.success());
        mounted.then_some(Self(directory))
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(self.0.path()).status();
    }
}

#[test]
fn real_full_disk_refuses_updates_until_space_returns() {
    let Some(mounted) = Mounted::new("size=3m") else {
        return eprintln!("not tried: only root may mount");
    };
    let directory = mounted.0.path().join("rm0");
    let mut host = open(&directory, true);
    let filler = mounted.0.path().join("filler");
    fs::write(&filler, vec![1; 2_500_000]).unwrap();

    let refused = add(&mut host, Duration::ZERO, 1);
    assert_matches!(refused, Message::Refused { reason: Refusal::DiskFull, .. });
    assert!(host.status().was_full);
    // Deleting the file would free nothing while the forked child of another test still has it open.
    fs::write(&filler, []).unwrap();
    let taken = add(&mut host, SPACE_RETRY_INTERVAL, 1);
    assert_matches!(taken, Message::UpdateReply { .. });
    drop(host);
    assert_eq!(open(&directory, false).state().durable.replica_ts().weight(), 1);
}

#[test]
fn space_that_is_left_reaches_zero_when_updates_are_refused() {
    let Some(mounted) = Mounted::new("size=32m") else {
        return eprintln!("not tried: only root may mount");
    };
    let mut host = open(&mounted.0.path().join("rm0"), true);
    let mut measure = |seconds| {
        host.handle(Duration::from_secs(seconds), Input::Tick).unwrap();
        host.status().free_space.unwrap()
    };
    let fill = |bytes| fs::write(mounted.0.path().join("filler"), vec![1; bytes as usize]).unwrap();

    let empty = measure(1);
    fill(empty.left_bytes() - empty.needed_bytes / 8);
    let low = measure(2);
    fill(empty.left_bytes());
    let full = measure(3);

    assert!(!empty.is_low() && low.is_low() && low.left_bytes() > 0 && full.left_bytes() == 0);
    let refused = add(&mut host, Duration::from_secs(3), 1);
    assert_matches!(refused, Message::Refused { reason: Refusal::DiskFull, .. });
}

#[test]
fn directory_can_be_reopened_while_child_processes_start() {
    let directory = tempfile::tempdir().unwrap();
    let start = || Command::new("true").status().unwrap();
    let starter = std::thread::spawn(move || (0..200).all(|_| start().success()));

    while !starter.is_finished() {
        DirectoryDisk::open(directory.path(), true).unwrap();
    }

    assert!(starter.join().unwrap());
}
