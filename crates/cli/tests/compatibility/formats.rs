//! Finds a format that has changed without a new number.
//!
//! A *listing* is a text file whose name has the numbers of the formats that it describes. Listings of types
//! have every field and variant that serde encodes. Listings of bytes cover the handwritten encodings.

use super::RELEASES;
use chinwag_harness::messages::{self, MEMBERSHIP, codec, gossip, proposal};
use chinwag_node::{
    client::pool::parse_idempotency_key,
    protocol::{Change, ErasedOp, LogRecord, ServiceVTable, empty_replica},
    storage::{
        BACKUP_VERSION, BackupHeader, Disk, FORMAT_VERSION, FaultyDisk, FileStorage, Identity,
        SavedState, SnapshotWriter, Storage, encode_changes,
    },
    wire::{
        Claim, Description, Header, Notification, Packet, PollResult, ReadReplicaAnswer, Schema,
        SessionToken, TokenTime, WIRE_VERSION, WatchCursor,
    },
};
use chinwag_proto::{
    Message,
    causal::{ReplicaId, Timestamp},
    membership::{
        ClusterSecret, Configuration, ConfigurationAction, ConfigurationCommand, Digests, Gap,
        ReadReplicaReply, Timeline,
    },
    node::{self, DurableState},
    rules::STANDARD,
    service::{AppliedUpdate, Service},
    storage::Table,
};
use chinwag_service::{
    crdt::{DataTable, Expiring, Expiry, List, Set, Sum},
    demos::{BankAccount, BulletinBoard, Counter, OrSet},
    dynamic::ValueDigest,
    schema::describe_type,
    store::{ReadContext, Store},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

const REMEDY: &str = "see docs/contributing.md#changes-to-a-format";

#[test]
fn no_format_changes_without_its_number() {
    for (name, current) in listings() {
        let stored: Vec<_> = stored_listings(&name, &RELEASES).collect();
        let Some((path, newest)) = stored.first() else { panic!("{name} is missing: {REMEDY}") };

        // The empty text after the last line reveals a listing that is only longer.
        let known = without_new_packets(&name, newest, &current);
        for (newest, current) in newest.split('\n').zip(known.split('\n')) {
            let words: BTreeSet<_> = newest.split([' ', ',']).collect();
            let new: Vec<_> =
                current.split([' ', ',']).filter(|word| !words.contains(word)).collect();
            assert_eq!(
                newest,
                current,
                "{} has changed, and gains {new:?}: {REMEDY}",
                path.display()
            );
        }
        for (path, earlier) in &stored {
            if let Some(lost) =
                lost_line(&name, earlier, &without_new_packets(&name, earlier, &current))
            {
                panic!(
                    "{} needs a new number, or this line unchanged: {lost}\n\
                     Delete the added folder, and {REMEDY}",
                    path.display()
                );
            }
        }
    }
}

#[test]
fn further_listing_may_change_only_toml_files() {
    let earlier = "header: struct format\nidentity: format = 18\npacket: struct id\n";
    let lost = |name, from, to| lost_line(name, earlier, &earlier.replace(from, to)).is_some();

    assert!(!lost("backup-1.types", "struct format", "struct format, note"));
    assert!(!lost("disk-1.bytes", "18", "18\\nnote = 1"));
    assert!(!lost("wire-1.bytes", "id\n", "id\nanother message: \\x01\n"));
    assert!(lost("wire-1.types", "struct format", "struct format, note"));
    assert!(lost("backup-1.types", "struct id", "struct id, note"));
}

#[test]
fn wire_may_only_append_packets_and_causes() {
    let earlier = "packet: enum A, Explanation\npacket.A: u8\n\
                   packet.Explanation.1.cause: enum x\nmessage: enum M\n";
    let passes = |from, to| {
        without_new_packets("wire-1.types", earlier, &earlier.replace(from, to)) == earlier
    };

    assert!(passes("Explanation\n", "Explanation, B\npacket.B: struct id\npacket.B.id: u8\n"));
    assert!(passes("enum x\n", "enum x, y\npacket.Explanation.1.cause.y: unit\n"));
    assert!(!passes("enum A", "enum B, A"));
    assert!(!passes("A: u8", "A: u16"));
    assert!(!passes("enum M", "enum M, N"));
}

/// Writes into a new folder each listing that differs from its newest one in the `earlier` folders.
pub fn write(folder: &Path, earlier: &[PathBuf]) {
    for (name, text) in listings() {
        if stored_listings(&name, earlier).next().is_none_or(|(_, newest)| newest != text) {
            fs::write(folder.join(name), text).unwrap();
        }
    }
}

/// Returns the path and the text of the listing with this name in each folder that has one.
fn stored_listings(name: &str, folders: &[PathBuf]) -> impl Iterator<Item = (PathBuf, String)> {
    let paths = folders.iter().map(move |folder| folder.join(name)).filter(|path| path.exists());
    paths.map(|path| (path.clone(), fs::read_to_string(path).unwrap()))
}

/// Removes from a listing the packets and causes that were appended since the `earlier` one. They need no new
/// number, because programs drop a packet that they cannot read.
fn without_new_packets(name: &str, earlier: &str, current: &str) -> String {
    if !name.starts_with("wire-") {
        return current.into();
    }

    let mut lines: Vec<_> = current.lines().collect();
    for path in ["packet", "packet.Explanation.1.cause"] {
        let head = format!("{path}: enum ");
        let Some(known) = earlier.lines().find(|line| line.starts_with(&head)) else { continue };
        let Some(at) = lines.iter().position(|line| line.starts_with(&head)) else { continue };
        let Some(appended) = lines[at].strip_prefix(&format!("{known}, ")) else { continue };

        lines[at] = known;
        for variant in appended.split(", ") {
            let own = format!("{path}.{variant}");
            lines.retain(|line| {
                !line.strip_prefix(&own).is_some_and(|rest| rest.starts_with(['.', ':']))
            });
        }
    }
    lines.join("\n") + "\n"
}

/// Returns a line of an earlier listing that no longer holds.
///
/// The header of a backup and the identity of a directory do not count. They are TOML, where a field can be
/// optional, and `scripts/upgrade.py` tests that the released program still reads them.
fn lost_line<'a>(name: &str, earlier: &'a str, current: &str) -> Option<&'a str> {
    let is_toml = |line: &str| {
        (name.starts_with("backup-") && line.starts_with("header: "))
            || (name.starts_with("disk-") && line.starts_with("identity: "))
    };
    let current: BTreeSet<_> = current.lines().collect();
    earlier.lines().find(|line| !is_toml(line) && !current.contains(line))
}

/// Returns the name and the text of each listing.
fn listings() -> Vec<(String, String)> {
    // A replica's state is part of three formats, because peers also send it to each other as a snapshot.
    let state = describe_type::<DurableState<Counter>>("state")
        + &Schema::for_service::<Custom>().to_string();
    let snapshots = snapshot::<Store>(gossip(1, false).log[0].update.op.clone())
        + &snapshot::<Custom>(custom_op());
    let formats = [
        (format!("wire-{WIRE_VERSION}"), wire_types(), wire_bytes()),
        (
            format!("disk-{FORMAT_VERSION}"),
            describe_type::<node::Change<Counter>>("change"),
            disk_bytes(),
        ),
        (
            format!("backup-{BACKUP_VERSION}"),
            describe_type::<BackupHeader>("header"),
            String::new(),
        ),
    ];

    let mut all = vec![
        service::<Store>(),
        service::<Counter>(),
        service::<OrSet>(),
        service::<BulletinBoard>(),
        service::<BankAccount>(),
    ];
    for (name, types, bytes) in formats {
        all.push((format!("{name}.types"), types + &state));
        all.push((format!("{name}-kv-{}.bytes", Store::VERSION), bytes + &snapshots));
    }
    all
}

fn service<S: Service>() -> (String, String) {
    (format!("{}-{}.types", S::name(), S::VERSION), Schema::for_service::<S>().to_string())
}

fn wire_types() -> String {
    let types = [
        describe_type::<Header>("header"),
        describe_type::<Packet>("packet"),
        describe_type::<Message<Counter>>("message"),
        describe_type::<ReadReplicaAnswer>("read_replica_answer"),
        describe_type::<ReadReplicaReply<Counter>>("read_replica_reply"),
        describe_type::<Description>("description"),
        describe_type::<PollResult>("poll_result"),
        describe_type::<Notification<Counter>>("notification"),
    ];
    types.concat()
}

/// Lists messages, the texts that clients keep, and the identifier by which a retry is recognised.
fn wire_bytes() -> String {
    let mut text = String::new();
    for (name, bytes) in messages::seeds() {
        assert_eq!(codec().decode(&bytes).err(), None, "{name}");
        text += &line(&name, &bytes);
    }

    let claim = Claim::new(&proposal().records[0].ts)
        .in_timeline(Timeline { start: 2, random: 3 })
        .in_period(4)
        .with_time(TokenTime { ms: 5, is_for_update: true })
        .signed(Some(ClusterSecret::new([1; 24])));
    let token = SessionToken::from_claims(codec().cluster, &[claim]);
    text += &format!("token: {token}\n");

    let cursor: WatchCursor = format!("{token}-{:016x}{:032x}-6b", 6, 7).parse().unwrap();
    text += &format!("watch cursor: {cursor}\n");
    let context: ReadContext = "4.17.0.2".parse().unwrap();
    text += &format!("context {context}: {context:?}\n");

    let key = parse_idempotency_key("order", "ann", &custom_op(), None).unwrap();
    let id = key.identifier(&proposal().records[0].ts, 4, 5, 6);
    text + &format!("idempotency: {id}\n")
}

/// Lists the files of a directory whose journal has every kind of change.
fn disk_bytes() -> String {
    let ts = Timestamp::from_iter([1, 2, 3]);
    let action = ConfigurationAction::Leave { id: ReplicaId(1), replica_ts: ts.clone() };
    let changes = [
        Change::Log { replica_ts: ts.clone(), records: gossip(2, false).log },
        Change::Log { replica_ts: ts.clone(), records: proposal().records.to_vec() },
        Change::Discard { upto: ts.clone() },
        Change::JoinView { view: proposal().ballot.view },
        Change::Accept { proposal: proposal() },
        Change::RaiseBarrier { position: 4 },
        Change::PassGap { gap: Gap { origin: ReplicaId(1), last: 5, end: 6 } },
        Change::EnterEpoch {
            configuration: Configuration::founding(MEMBERSHIP, &[]).into(),
            is_member: true,
        },
        Change::Leave { command: ConfigurationCommand { changes: 7, action }.into() },
        Change::Trim { upto: ts },
    ];
    let identity = Identity {
        cluster: "test".into(),
        service: "kv".into(),
        cluster_id: codec().cluster,
        replica: ReplicaId(1),
        types: Schema::default(),
    };

    let mut storage =
        FileStorage::open_on(FaultyDisk::default(), &identity, Some(9)).unwrap().with_extent(64);
    storage.load().unwrap();
    storage.append(&encode_changes(&changes).unwrap()).unwrap();
    storage.append_summary(b"summary").unwrap();
    storage.close(b"last summary").unwrap();

    let file = |name| line(name, &storage.disk().read(name).unwrap().unwrap());
    ["identity", "journal.1", "stopped"].map(file).concat()
}

/// Lists the snapshot of a replica with one update. It includes the digests of the records and of the value,
/// because an upgraded replica that computed others would seem to have wrong data.
fn snapshot<S: Service>(op: ErasedOp) -> String {
    let mut update = gossip(1, false).log[0].update.clone();
    update.prev = MEMBERSHIP.zero();
    update.op = op;
    let ts = update.prev.with(ReplicaId(0), 1);
    let records = vec![Arc::new(LogRecord::new(ReplicaId(0), ts.clone(), update))];
    let change = Change::Log { replica_ts: ts.clone(), records };

    let service = ServiceVTable::for_service::<S>();
    let mut replica = empty_replica(service, MEMBERSHIP.replicas.into());
    service.scope(|| replica.commit(&STANDARD, &change));
    Digests::add(&mut replica, &[change]);

    let digest = ValueDigest::compute(replica.value().get::<S>(), &ts).unwrap();
    let mut writer = SnapshotWriter::new(&mut replica, &SavedState::default().rows).unwrap();
    line("snapshot", &writer.read(usize::MAX).unwrap())
        + &format!("digest: {}\n", serde_json::to_string(&digest).unwrap())
}

fn line(name: &str, bytes: &[u8]) -> String {
    format!("{name}: {}\n", bytes.escape_ascii())
}

/// Stands for the services of users. Unlike the ready-made ones, it has the self-describing encoding.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Custom {
    rows: Table<(i16, Vec<u8>, bool, String), CustomOp>,
    list: List<String>,
    set: Set<String>,
    sums: DataTable<String, Sum>,
    expiring: Expiring<String>,
    expiry: Option<Expiry>,
}

type CustomOp = (i128, f64, char, Option<u8>, Vec<Result<(), String>>, BTreeMap<String, bool>);

impl Service for Custom {
    type Op = CustomOp;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, update: AppliedUpdate<'_, CustomOp>) {
        self.rows.insert((-1, vec![0, 255], true, "a\0".into()), update.op.clone());
    }

    fn answer(&self, (): &()) {}
}

fn custom_op() -> ErasedOp {
    let results = vec![Ok(()), Err("no".into())];
    ErasedOp::new::<Custom>((i128::MIN, 0.5, 'ü', None, results, [("yes".into(), true)].into()))
}
