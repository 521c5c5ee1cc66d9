//! The initial state of a cluster that is restored from a backup.
//!
//! A restore begins a new *timeline*: all sequence numbers jump ahead, so that new updates cannot reuse the
//! numbers of updates that were made after the backup and are lost.

use crate::common::*;
use chinwag_proto::{
    Message, Sender,
    causal::{ClientId, LogRecord, ReplicaId, RequestId, Serial, Timestamp, Update},
    membership::{
        ConfigurationAction, ConfigurationCommand, Membership, REVOKED_KEYS_MAX, Timeline,
    },
    node::{Change, DurableState, Input, ReplicaNode, ReplicaState},
    ordered::ConsensusMessage,
    rules::STANDARD,
    service::Service,
};
use chinwag_service::{
    demos::OrSet,
    store::{Store, StoreOp, StoreQuery},
};

/// The sequence number to which every timestamp entry jumps in these tests.
const START: u64 = 1 << 50;

fn node(id: u16, membership: Membership) -> ReplicaNode {
    ReplicaNode::new(rm(id), membership)
}

fn fresh<S: Service>(membership: Membership) -> ReplicaState<S> {
    node(0, membership)
        .start(DurableState::empty(membership.replicas.into()), &mut Default::default())
}

/// Restores a backup as rm0, with a config file that lists this number of addresses.
pub fn restored<S: Service>(saved: &DurableState<S>, founders: u16) -> ReplicaState<S> {
    let node = node(0, Membership::new(founders));
    let new = node.restore(saved.clone(), Timeline { start: START, random: 7 }, "restored:1", 1);
    assert!(new.is_sound());
    node.start(new, &mut Default::default())
}

fn update<S: Service>(client: u64, prev: Timestamp, op: S::Op) -> Update<S> {
    let client = ClientId(client);
    let serial = Serial { incarnation: 0, number: 0 };
    let id = RequestId { client, serial };
    Update::new(op, prev, id, serial, Default::default())
}

/// Sends an update to rm0, and returns the timestamp of the reply.
fn send<S: Service>(
    membership: Membership,
    state: &mut ReplicaState<S>,
    update: &Update<S>,
) -> Timestamp {
    let mut fx = Default::default();
    let from = Sender::FrontEnd(update.id.client);
    node(0, membership).handle(
        state,
        Input::Message(from, Message::Update(update.clone())),
        &mut fx,
    );

    let answer = fx.sends.into_iter().find_map(|(_, message)| match message {
        Message::UpdateReply { ts, .. } => Some(ts),
        _ => None,
    });
    answer.expect("an update is answered")
}

fn put(value: &str) -> StoreOp {
    StoreOp::Put { key: "door".into(), value: value.into() }
}

fn read_door(state: &ReplicaState<Store>) -> Vec<String> {
    let answer = state.durable.value().answer(&StoreQuery::Lookup("door".into()));
    answer.texts().into_iter().map(str::to_owned).collect()
}

/// The timestamp with which a restored cluster starts.
fn start_ts(entries: usize) -> Timestamp {
    let counts: Timestamp = std::iter::repeat_n(START, entries).collect();
    counts.with(ReplicaId::SEQUENCER, START)
}

#[test]
fn restored_cluster_continues_without_reapplying_updates() {
    let membership = Membership::new(3);
    let mut old = fresh::<Store>(membership);
    let open = update(1, membership.zero(), put("open"));
    let seen = send(membership, &mut old, &open);

    let mut new = restored(&old.durable, membership.replicas);

    assert_eq!(new.durable.replica_ts(), &start_ts(3));
    assert!(send(membership, &mut new, &open).entries().all(|(_, count)| count <= START));
    assert_eq!((new.durable.replica_ts(), read_door(&new)), (&start_ts(3), vec!["open".into()]));

    let later = send(membership, &mut new, &update(2, seen, put("shut")));
    assert_eq!((later.get(rm(0)), read_door(&new)), (START + 1, vec!["shut".into()]));
}

#[test]
fn update_with_dependencies_beyond_the_backup_takes_effect() {
    let membership = Membership::new(2);
    let mut old = fresh::<Store>(membership);
    let second = update(2, ts([0, 5]), put("second"));
    let seen = send(membership, &mut old, &second);
    send(membership, &mut old, &update(3, seen, put("third")));
    assert_eq!((old.durable.pending_count(), read_door(&old)), (2, vec![]));

    let mut new = restored(&old.durable, membership.replicas);

    assert_eq!((new.durable.pending_count(), new.durable.log_len()), (0, 0));
    assert_eq!(read_door(&new), ["third"], "the third had seen the second");

    send(membership, &mut new, &second);
    assert_eq!(read_door(&new), ["third"], "the retry is recognized as a duplicate");
}

#[test]
fn member_that_joins_after_a_restore_skips_the_lost_numbers() {
    let membership = Membership::new(1);
    let mut state = restored(&fresh::<OrSet>(membership).durable, membership.replicas);
    let action = ConfigurationAction::Join { key: None, address: "new:1".into(), directory: 7 };
    let join =
        Message::Consensus(ConsensusMessage::Command(ConfigurationCommand { changes: 1, action }));

    node(0, membership).handle(
        &mut state,
        Input::Message(Sender::Replica(ReplicaId(0)), join),
        &mut Default::default(),
    );

    assert_eq!(state.durable.value_ts().counts().collect::<Vec<_>>(), [START, START]);
    assert!(
        state.durable.has_lost(&ts([START, 1])) && !state.durable.has_lost(&ts([START, START + 1]))
    );
}

#[test]
fn backup_starts_a_smaller_and_a_larger_cluster() {
    let membership = Membership::new(3);
    let mut old = fresh::<Store>(membership);
    send(membership, &mut old, &update(1, ts([0, 3, 4]), put("open")));
    send(membership, &mut old, &update(2, ts([0, 4, 3]), put("ajar")));

    for size in [1, 2, 5] {
        let membership = Membership::new(size);
        let mut new = restored(&old.durable, membership.replicas);
        assert_eq!(read_door(&new), ["open", "ajar"], "{size}");

        send(membership, &mut new, &update(3, membership.zero(), put("blind")));
        assert_eq!(read_door(&new).len(), 3, "a session that has seen nothing replaces nothing");

        let seen = new.durable.value_ts().clone();
        send(membership, &mut new, &update(4, seen, put("shut")));
        assert_eq!(read_door(&new), ["shut"], "{size}");
    }
}

/// Returns a cluster of two, restored from a cluster of three in which rm2 has written the key.
fn shrunk() -> ReplicaState<Store> {
    let written = ts([0, 0, 1]);
    let record = LogRecord::new(rm(2), written.clone(), update(1, ts([0, 0, 0]), put("open")));
    let mut old = DurableState::empty(3);
    old.commit(&STANDARD, &Change::Log { replica_ts: written, records: vec![record.into()] });
    restored(&old, 2)
}

/// Sends an update from a new session that has read the value.
fn send_after_reading(state: &mut ReplicaState<Store>, client: u64, op: StoreOp) {
    let seen = state.durable.value_ts().clone();
    send(Membership::new(seen.len().try_into().unwrap()), state, &update(client, seen, op));
}

#[test]
fn smaller_cluster_changes_keys_of_dropped_replicas() {
    let after_restore = |size| restored(&shrunk().durable, size);

    for state in [shrunk(), after_restore(1), after_restore(2), after_restore(4)] {
        let mut overwritten = state.clone();
        let mut deleted = state.clone();
        send_after_reading(&mut overwritten, 2, put("shut"));
        send_after_reading(&mut deleted, 2, StoreOp::Delete("door".into()));

        assert_eq!(read_door(&state), ["open"]);
        assert_eq!((read_door(&overwritten), read_door(&deleted)), (vec!["shut".into()], vec![]));
    }
}

#[test]
fn write_between_two_shrinking_restores_can_be_replaced() {
    let mut first = shrunk();
    send_after_reading(&mut first, 2, put("ajar"));
    let mut second = restored(&first.durable, 1);

    send_after_reading(&mut second, 3, put("shut"));

    assert_eq!(read_door(&second), ["shut"]);
}

/// Other replicas would reject a configuration with more revoked keys.
#[test]
fn restore_revokes_keys_only_up_to_the_limit() {
    let mut node = node(0, Membership::new(1));
    node.settings.revoked = (0..).take(REVOKED_KEYS_MAX + 1).collect();
    let backup = restored(&DurableState::<Transcript>::empty(1), 1).durable;

    let new = node.restore(backup, Timeline { start: 2 * START, random: 8 }, "restored:1", 1);

    assert_eq!(node.configuration(&new).settings.revoked.len(), REVOKED_KEYS_MAX);
}
