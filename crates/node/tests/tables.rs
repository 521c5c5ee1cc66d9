//! Tests which rows a checkpoint writes and deletes, and what triggers one. `engine.rs` tests the storage
//! engine underneath.
//!
//! A checkpoint consists of the rows of the tables and a *root*, which holds the rest of the replica's state.

use chinwag_harness::hosts;
use chinwag_node::{
    protocol::{ErasedOp, Message, ServiceVTable, Update, empty_replica},
    replica::{Counters, Host, Input},
    storage::{Checkpoint, MemoryStorage, Storage},
    wire::Packet,
};
use chinwag_proto::{
    Sender,
    membership::Membership,
    service::{AppliedUpdate, Service},
    storage::{Table, Tables},
};
use chinwag_service::demos::Counter;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The second replica is absent, so all records stay in the log.
const MEMBERSHIP: Membership = Membership::new(2);

/// A service whose operations are much shorter than its rows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Blanks(Table<u64, String>);

impl Service for Blanks {
    /// A key, and the length of its new row.
    type Op = (u64, u32);
    type Query = ();
    type Answer = ();

    fn apply(&mut self, update: AppliedUpdate<'_, (u64, u32)>) {
        let (key, length) = *update.op;
        self.0.insert(key, " ".repeat(length as usize));
    }

    fn answer(&self, (): &()) {}

    fn tables(&mut self, tables: &mut Tables<'_>) {
        tables.add("blanks", &mut self.0);
    }
}

/// Sends the first update of the client with this number.
fn send(host: &mut Host, client: u64, op: (u64, u32)) {
    let id = hosts::request(client);
    let op = ErasedOp::new::<Blanks>(op);
    let update = Update::new(op, MEMBERSHIP.zero(), id, id.serial, Default::default());

    let packet = Packet::Message(Message::Update(update));
    let bytes = hosts::codec_for::<Blanks>(MEMBERSHIP)
        .encode(Sender::FrontEnd(id.client), &packet)
        .unwrap();
    let input = Input::Message { from: hosts::address(9).into(), bytes: &bytes };
    host.handle(hosts::MS, input).unwrap();
}

/// Returns a host that has checkpointed `rows` rows of `length` bytes each.
fn filled(rows: u64, length: u32) -> Host {
    let mut host = hosts::open(
        hosts::config_for::<Blanks>(0, MEMBERSHIP),
        MemoryStorage::default(),
        Duration::ZERO,
    );
    for key in 0..rows {
        send(&mut host, key, (key, length));
    }
    host.checkpoint().unwrap();
    assert_eq!(host.state().durable.log_len() as u64, rows);
    host
}

#[test]
fn short_root_replaces_all_parts_of_a_long_one() {
    let mut storage = MemoryStorage::default();
    storage.checkpoint(vec![1u8; 3 << 20].into()).unwrap();

    storage.checkpoint(b"short".into()).unwrap();

    assert_eq!(storage.load().unwrap().root.map(|root| root.len()), Some(5));
}

/// A migration can drop a table. If its rows stayed, they would reappear in a later table of the same name.
#[test]
fn checkpoint_deletes_the_rows_of_a_dropped_table() {
    let storages = [filled(3, 1).into_storage::<MemoryStorage>(), MemoryStorage::default()];

    let [used, fresh] = storages.map(|mut storage| {
        let checkpoint =
            Checkpoint::new(&mut empty_replica(ServiceVTable::for_service::<Counter>(), 2))
                .unwrap();
        storage.checkpoint(checkpoint).unwrap().range(vec![0]..vec![u8::MAX]).collect::<Vec<_>>()
    });

    assert_eq!(used, fresh);
}

/// A replica loads the whole root into memory when it starts, so the log must be stored outside of it.
#[test]
fn root_does_not_grow_with_the_backlog() {
    let storages = [50, 60].map(|rows| filled(rows, 1).into_storage::<MemoryStorage>());

    let [shorter, longer] = storages.map(|mut storage| storage.load().unwrap().root.unwrap().len());

    // The digest and the counts are integers of variable length.
    assert!(longer < shorter + 10, "{shorter} and {longer} bytes");
}

/// Changed rows stay in memory until the next checkpoint, so their size must trigger one even if the journal
/// has hardly grown.
#[test]
fn short_updates_of_large_rows_begin_a_checkpoint() {
    let mut host = filled(3, 12 << 20);
    let before = host.observer::<Counters>().checkpoints;

    let checkpoints = [0, 1, 2].map(|key| {
        send(&mut host, 10 + key, (key, 0));
        host.observer::<Counters>().checkpoints - before
    });

    assert_eq!(checkpoints, [0, 0, 1]);
}
