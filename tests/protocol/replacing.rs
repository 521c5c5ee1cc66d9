//! A replica that is replaced by a new one: the members of the group, the initial state, the accepted
//! senders, and copies of a foreign replica.
//!
//! The models `replace*` check all orders of these steps.

use crate::common::*;
use chinwag::{
    RequestId, Timestamp,
    protocol::{
        Change, ClientId, Destination, Effects, Gossip, Input, LogRecord, ManagerState, Membership,
        Message, REPLACEABLE_MAX, Replica, ReplicaManager, Rules, Sender, Serial, Timer, Update,
        rules::STANDARD,
    },
};
use chinwag_models::mutants;
use std::sync::Arc;

// ---- members of the group ----

/// A group of three in which rm3 has replaced rm1.
fn of_three() -> Membership {
    Membership::of(3).replacing(rm(1)).unwrap()
}

fn members(membership: Membership) -> Vec<u16> {
    membership.members().map(|id| id.0).collect()
}

#[test]
fn new_replica_gets_the_next_number() {
    let once = of_three();
    assert_eq!(once, Membership { writable: 4, replicas: 4, absent: 0b10, epoch: 1 });
    assert_eq!(members(once), [0, 2, 3]);
    assert_eq!(once.places().count(), 4, "its row and its entry stay");
    assert_eq!(once.zero(), ts([0, 0, 0, 0]));

    let twice = once.replacing(rm(3)).unwrap();
    assert_eq!(twice, Membership { writable: 5, replicas: 5, absent: 0b1010, epoch: 2 });
    assert_eq!(members(twice), [0, 2, 4]);
    let newcomers = |membership: Membership| {
        membership.places().map(|p| membership.is_newcomer(p)).collect::<Vec<_>>()
    };
    assert_eq!(newcomers(Membership::of(3)), [false; 3]);
    assert_eq!(newcomers(once), [false, false, false, true]);
    assert_eq!(newcomers(twice), [false, false, false, true, true]);
    assert!(!once.is_newcomer(rm(4)) && !once.is_member(rm(4)), "there is no such place");
}

#[test]
fn configured_replacements_give_the_same_group() {
    let said = Membership::replaced(&[1, 3]);
    assert_eq!(said, Membership { writable: 0, replicas: 0, absent: 0b1010, epoch: 2 });
    let membership = Membership { writable: 5, replicas: 5, ..said };
    assert_eq!(Some(membership), of_three().replacing(rm(3)));
    let last = REPLACEABLE_MAX - 1;
    assert_eq!(
        Membership::replaced(&[last, last + 1]).absent,
        1 << last,
        "a replica without a bit is left out"
    );
    assert_eq!(
        Membership::replaced(&[0, 0]).absent,
        1,
        "a replica that is named twice stays absent"
    );
}

#[test]
fn impossible_replacements_are_rejected() {
    let membership = of_three();
    assert_eq!(membership.replacing(rm(1)), None, "it is replaced already");
    assert_eq!(membership.replacing(rm(4)), None, "there is no such one");
    assert_eq!(Membership::of(2).and_read_only(1).replacing(rm(0)), None);
    assert_eq!(Membership::of(REPLACEABLE_MAX).replacing(rm(0)), None);
    let full = Membership::of(REPLACEABLE_MAX - 1).replacing(rm(0)).unwrap();
    assert_eq!(full.members().count(), usize::from(REPLACEABLE_MAX) - 1);
    assert!(full.is_member(rm(REPLACEABLE_MAX - 1)));
    // Groups with more members than the bit set has bits cannot have absent members.
    let large = Membership::of(REPLACEABLE_MAX + 4);
    assert_eq!(large.members().count(), 20);
}

#[test]
fn next_replica_is_always_a_member() {
    let membership = of_three();
    let after = |place, steps| membership.after(rm(place), steps).0;
    assert_eq!([after(0, 1), after(2, 1), after(3, 1)], [2, 3, 0]);
    assert_eq!([after(0, 2), after(0, 3), after(2, 2)], [3, 0, 0]);
    assert_eq!(after(1, 1), 2, "also after a place that is empty");
    assert_eq!(after(2, 0), 2);
    let alone = Membership::of(1).replacing(rm(0)).unwrap();
    assert_eq!(alone.after(rm(1), 1), rm(1), "there is no other replica");
}

// ---- state and actions of a member ----

fn key(front_end: u64) -> RequestId {
    RequestId { front_end: ClientId(front_end), serial: Serial { incarnation: 0, number: 1 } }
}

/// Returns the only update of this client.
fn update(front_end: u64, prev: Timestamp) -> Update<Transcript> {
    let id = key(front_end);
    Update { id, acknowledged: id.serial, prev, op: format!("of {front_end}") }
}

fn record(
    origin: u16,
    ts: Timestamp,
    prev: Timestamp,
    front_end: u64,
) -> Arc<LogRecord<Transcript>> {
    LogRecord::new(rm(origin), ts, update(front_end, prev)).into()
}

/// Returns a record whose timestamp equals its dependencies, with one new update.
fn made(origin: u16, seq: u64, prev: Timestamp, front_end: u64) -> Arc<LogRecord<Transcript>> {
    record(origin, prev.with(rm(origin), seq), prev, front_end)
}

fn logged(
    replica_ts: Timestamp,
    records: impl IntoIterator<Item = Arc<LogRecord<Transcript>>>,
) -> Change<Transcript> {
    Change::Log { replica_ts, records: records.into_iter().collect() }
}

fn after(changes: impl IntoIterator<Item = Change<Transcript>>) -> Replica<Transcript> {
    by(&STANDARD, changes)
}

fn by(rules: &Rules, changes: impl IntoIterator<Item = Change<Transcript>>) -> Replica<Transcript> {
    let mut replica = Replica::empty(2);
    for change in changes {
        replica.commit(rules, &change);
    }
    replica
}

/// Returns a replica of a cluster of three, with two updates of rm0. The log no longer contains one of them.
fn saved() -> Replica<Transcript> {
    let mut replica = Replica::empty(3);
    let own = [made(0, 1, ts([0, 0, 0]), 1), made(0, 2, ts([1, 0, 0]), 2)];
    replica.commit(&STANDARD, &logged(ts([2, 0, 0]), own));
    replica.commit(&STANDARD, &Change::Discard { upto: ts([1, 0, 0]) });
    replica.widened(4)
}

fn started(id: u16) -> (ReplicaManager, ManagerState<Transcript>, Vec<Timer>) {
    let node = ReplicaManager::new(rm(id), of_three());
    let mut fx = Effects::default();
    let state = node.start(saved(), &mut fx);
    (node, state, fx.start_timers)
}

#[test]
fn timestamp_table_begins_without_the_new_replica() {
    let (_, state, timers) = started(0);
    let nothing = ts([0, 0, 0, 0]);
    let discarded = ts([1, 0, 0, 0]);
    assert_eq!(state.known_by_peer, [discarded.clone(), nothing.clone(), discarded, nothing]);
    assert_eq!(timers, [2, 3].map(|to| Timer::Gossip { to: rm(to) }), "it gossips to members");
}

fn gossip(epoch: u16, replica_ts: Timestamp) -> Gossip<Transcript> {
    let log = vec![made(2, 1, ts([0, 0, 0, 0]), 3)];
    Gossip { log, ts: replica_ts, complete: true, asks: false, table: Vec::new(), epoch }
}

fn hear(
    (node, mut state): (ReplicaManager, ManagerState<Transcript>),
    message: Gossip<Transcript>,
) -> (ReplicaManager, ManagerState<Transcript>, Effects<Transcript>) {
    let mut fx = Effects::default();
    let input = Input::Message(Sender::Replica(rm(2)), Message::Gossip(message));
    node.handle(&mut state, input, &mut fx);
    (node, state, fx)
}

#[test]
fn gossip_of_another_epoch_is_ignored() {
    for epoch in [0, 2] {
        let (node, state, _) = started(0);
        let (_, heard, fx) = hear((node, state.clone()), gossip(epoch, ts([1, 0, 1, 0])));
        assert_eq!((heard, fx), (state, Effects::default()), "of {epoch} replacements");
    }
    let (node, state, _) = started(0);
    let (node, mut state, _) = hear((node, state), gossip(1, ts([1, 0, 1, 0])));
    assert_eq!(state.replica.replica_ts(), &ts([2, 0, 1, 0]));
    let mut fx = Effects::default();
    node.handle(&mut state, Input::Timer(Timer::Gossip { to: rm(3) }), &mut fx);
    let Some((to, Message::Gossip(said))) = fx.sends.first() else { panic!("{fx:?}") };
    assert_eq!((*to, said.epoch), (Destination::Replica(rm(3)), 1));
}

#[test]
fn log_keeps_records_for_the_new_replica() {
    let (node, state, _) = started(0);
    // rm2 has acknowledged all records, and the new replica none.
    let all = ts([2, 0, 1, 0]);
    let (node, state, _) = hear((node, state), gossip(1, all.clone()));
    assert_eq!(state.replica.discarded(), &ts([1, 0, 0, 0]));
    let mut state = state;
    let said = Gossip { log: Vec::new(), ..gossip(1, all.clone()) };
    let input = Input::Message(Sender::Replica(rm(3)), Message::Gossip(said));
    node.handle(&mut state, input, &mut Effects::default());
    assert_eq!(state.replica.discarded(), &all, "rm1 never says that it has them");
}

#[test]
fn updates_of_the_lost_replica_are_not_pulled() {
    let asked = |prev: Timestamp| {
        let (node, mut state, _) = started(0);
        let mut fx = Effects::default();
        let id = key(9);
        let query = Message::Query { id, prev, query: () };
        node.handle(&mut state, Input::Message(Sender::FrontEnd(id.front_end), query), &mut fx);
        fx.sends.iter().map(|(to, message)| (*to, message.kind())).collect::<Vec<_>>()
    };
    assert_eq!(asked(ts([2, 1, 0, 0])), []);
    assert_eq!(asked(ts([2, 0, 1, 0])), [(Destination::Replica(rm(2)), "pull")]);
    assert_eq!(asked(ts([3, 0, 0, 0])), [], "nor of itself");
}

#[test]
fn copy_waits_until_all_have_recorded_the_replacement() {
    assert_eq!([0, 1, 2].map(|confirmed| (STANDARD.may_copy)(confirmed, 2)), [false, false, true]);
}

// ---- replicas from copies ----

#[test]
fn widened_replica_has_further_zero_entries() {
    let waits = made(1, 1, ts([2, 0]), 2);
    let replica = after([logged(ts([1, 1]), [made(0, 1, ts([0, 0]), 1), waits])]);
    let wide = replica.widened(3);
    assert_eq!(wide.replica_ts(), &ts([1, 1, 0]));
    assert_eq!(wide.value_ts(), &ts([1, 0, 0]));
    assert_eq!(wide.discarded(), &ts([0, 0, 0]));
    assert_eq!(
        wide.executed().keys().map(|id| wide.timestamp_of(*id).unwrap().len()).collect::<Vec<_>>(),
        [3]
    );
    let log: Vec<_> = wide.log().map(|r| (r.ts.clone(), r.update.prev.clone())).collect();
    assert_eq!(log, [(ts([1, 0, 0]), ts([0, 0, 0])), (ts([2, 1, 0]), ts([2, 0, 0]))]);
    assert_eq!(wide.pending_count(), 1);
    assert!(replica.is_sound(2) && wide.is_sound(3) && !wide.is_sound(2) && !replica.is_sound(3));
    assert_eq!(ts([1, 2]).widened(4), ts([1, 2, 0, 0]));
    // The index of blocked requests still works.
    let mut both = wide;
    both.commit(&STANDARD, &logged(ts([2, 1, 0]), [made(0, 2, ts([1, 0, 0]), 3)]));
    assert_eq!(both.value().0, ["of 1", "of 3", "of 2"]);
    assert!(both.is_sound(3));
}

/// Each of these replicas has exactly one error.
#[test]
fn impossible_replica_is_rejected() {
    let first = || made(0, 1, ts([0, 0]), 1);
    let own = || logged(ts([1, 0]), [first()]);
    let collected = || Change::Discard { upto: ts([1, 0]) };
    let early = mutants::find("ignores missing dependencies").unwrap().rules;
    let astray = mutants::rules_of("awaits the wrong record");
    let unsound: [(&str, Replica<Transcript>); 9] = [
        ("a record is missing", after([logged(ts([2, 0]), [first()])])),
        ("a record depends on itself", after([logged(ts([1, 0]), [made(0, 1, ts([1, 0]), 1)])])),
        (
            "a timestamp is not its dependencies plus itself",
            after([logged(
                ts([1, 1]),
                [record(0, ts([1, 1]), ts([0, 0]), 1), made(1, 1, ts([0, 0]), 2)],
            )]),
        ),
        (
            "a record is beyond the replica timestamp",
            after([logged(ts([1, 0]), [made(0, 2, ts([1, 0]), 1)])]),
        ),
        (
            "a record was discarded",
            after([own(), collected(), logged(ts([2, 0]), [made(0, 1, ts([0, 0]), 2)])]),
        ),
        ("more was discarded than received", after([collected()])),
        ("the value is ahead", by(early, [logged(ts([1, 0]), [made(0, 1, ts([0, 1]), 1)])])),
        ("a record is blocked without a reason", by(astray, [own()])),
        (
            "it waits for something else",
            by(astray, [logged(ts([0, 1]), [made(1, 1, ts([2, 0]), 1)])]),
        ),
    ];
    for (why, replica) in unsound {
        assert!(!replica.is_sound(2), "{why}");
    }
    for replica in [after([]), after([own()]), after([own(), collected()])] {
        assert!(replica.is_sound(2), "{replica:?}");
    }
    // Identifiers, blocked records and clients of removed records change nothing.
    let full = after([own(), collected(), logged(ts([2, 0]), [made(0, 2, ts([1, 0]), 2)])]);
    assert!(full.is_sound(2));
}

// ---- reasons to ignore gossip from before a replacement ----

/// A replica with its state.
#[derive(Clone)]
struct Played(ReplicaManager, ManagerState<Transcript>);

impl Played {
    fn start(
        id: u16,
        membership: Membership,
        rules: &'static Rules,
        saved: Replica<Transcript>,
    ) -> Self {
        let node = ReplicaManager::new(rm(id), membership).with_rules(rules);
        let state = node.start(saved, &mut Effects::default());
        Self(node, state)
    }

    fn takes(&mut self, from: Sender, message: Message<Transcript>) {
        self.0.handle(&mut self.1, Input::Message(from, message), &mut Effects::default());
    }

    fn asked(&mut self, number: u64, acknowledged: u64) {
        let serial = |number| Serial { incarnation: 0, number };
        let id = RequestId { front_end: ClientId(0), serial: serial(number) };
        let prev = self.0.membership.zero();
        let op = format!("{number}");
        let acknowledged = serial(acknowledged);
        let update = Update { id, acknowledged, prev, op };
        self.takes(Sender::FrontEnd(id.front_end), Message::Update(update));
    }

    fn says(&mut self, to: u16) -> Gossip<Transcript> {
        let mut fx = Effects::default();
        self.0.handle(&mut self.1, Input::Timer(Timer::Gossip { to: rm(to) }), &mut fx);
        match fx.sends.pop() {
            Some((_, Message::Gossip(gossip))) => gossip,
            other => panic!("{other:?}"),
        }
    }

    fn hears(&mut self, from: u16, gossip: Gossip<Transcript>) {
        self.takes(Sender::Replica(rm(from)), Message::Gossip(gossip));
    }

    /// Records the replacement, and restarts.
    fn records(self, membership: Membership) -> Self {
        let Self(node, state) = self;
        let saved = state.replica.widened(membership.writable.into());
        Self::start(node.id.0, membership, node.rules(), saved)
    }
}

/// Extends the timestamps of the message to four entries.
fn wide(mut gossip: Gossip<Transcript>) -> Gossip<Transcript> {
    gossip.ts = gossip.ts.widened(4);
    for record in &mut gossip.log {
        let record = Arc::make_mut(record);
        record.ts = record.ts.widened(4);
        record.update.prev = record.update.prev.widened(4);
    }
    gossip
}

/// Returns gossip of two replicas, each with the number of its sender.
type Foreign = fn(&mut Played, &mut Played) -> [(u16, Gossip<Transcript>); 2];

/// Repeats the runs of the negative controls `early_teaches` and `lost_one_heard`
/// (proofs/coq/ControlsReplacement.v). Both rm0 and rm1 have recorded update 1, and update 2 at rm1
/// acknowledges it. Then rm0 is replaced. Returns the updates that rm1 has applied in the end, if it accepts
/// the gossip `foreign`: earlier gossip of rm2, or gossip of the lost replica.
fn runs_at_rm1(rules: &'static Rules, foreign: Foreign) -> Vec<String> {
    let before = Membership::of(3);
    let after = Membership::of(3).replacing(rm(0)).unwrap();
    let start = |id| Played::start(id, before, rules, Replica::empty(3));
    let [mut lost, mut one, mut two] = [0, 1, 2].map(start);
    lost.asked(1, 1);
    one.asked(1, 1);
    one.asked(2, 2);
    two.hears(1, one.says(2));
    let said = foreign(&mut lost, &mut two);

    let mut one = one.records(after);
    let mut newcomer = Played::start(3, after, rules, one.1.replica.clone());
    one.hears(3, newcomer.says(1));
    for (from, gossip) in said {
        one.hears(from, wide(gossip));
    }
    let mut two = two.records(after);
    one.hears(2, two.says(1));
    one.1.replica.value().0.clone()
}

/// rm2 gossips before it receives rm0's record, and the lost replica sends nothing.
fn said_early(lost: &mut Played, two: &mut Played) -> [(u16, Gossip<Transcript>); 2] {
    let early = two.says(1);
    two.hears(0, lost.says(2));
    [(2, early.clone()), (2, early)]
}

/// rm2 never receives rm0's record. All remaining replicas have removed the identifier of update 1 when the
/// lost replica gossips it.
fn lost_runs_on(lost: &mut Played, two: &mut Played) -> [(u16, Gossip<Transcript>); 2] {
    [(2, Gossip { epoch: 1, ..two.says(1) }), (0, lost.says(1))]
}

#[test]
fn gossip_of_an_earlier_epoch_would_repeat_an_update() {
    for foreign in [said_early as Foreign, lost_runs_on] {
        assert_eq!(runs_at_rm1(&STANDARD, foreign), ["1", "2"]);
        assert_eq!(runs_at_rm1(mutants::rules_of("accepts every epoch"), foreign), ["1", "2", "1"]);
    }
}
