//! Reconfiguration, in situations that the models are too small for.
//!
//! A *founder* is a member of the first configuration, and each later configuration has a higher *epoch*.
//! When a member is lost, the cluster skips a range of its sequence numbers, a *gap*, so that a new member
//! can reuse its timestamp entry. Some tests run twice: with the correct rules, and with a seeded bug.

use crate::common::{rm, ts};
use chinwag_models::seeded_bugs::rules_with_bug;
use chinwag_proto::{
    Effects, Gossip, Message, Refusal, Rules, Sender,
    causal::{
        ClientId, GAPS_MAX, LogRecord, ReplicaId, RequestId, Serial, Timestamp, Update, UpdateLabel,
    },
    membership::{
        ChangeRefusal, Configuration, ConfigurationAction, ConfigurationCommand, GAP_NUMBERS, Gap,
        MEMBERS_MAX, Member, MemberName, MemberState, Membership, Setting, Timeline,
    },
    node::{Change, DurableState, Input, ReplicaNode, ReplicaState},
    ordered::ConsensusMessage,
    rules::STANDARD,
    service::{Interruption, ServicePanic},
};
use chinwag_service::demos::{BankAccount, BankOp};
use std::{assert_matches, sync::Arc};

/// A replica with its state.
struct TestNode {
    node: ReplicaNode,
    state: ReplicaState<BankAccount>,
}

impl TestNode {
    fn start(
        id: ReplicaId,
        founders: u16,
        rules: &'static Rules,
        saved: DurableState<BankAccount>,
    ) -> Self {
        let node = ReplicaNode::new(id, Membership::new(founders)).with_rules(rules);
        let state = node.start(saved, &mut Effects::default());
        Self { node, state }
    }

    fn handle(&mut self, from: Sender, message: Message<BankAccount>) -> Effects<BankAccount> {
        let mut fx = Effects::default();
        self.node.handle(&mut self.state, Input::Message(from, message), &mut fx);
        fx
    }

    fn update(&mut self, client: u64, op: BankOp) {
        let id = RequestId { client: ClientId(client), serial: Serial::default() };
        let update =
            Update { id, period: 0, acknowledged: id.serial, prev: ts([0]), op, time_ms: 0 };
        self.handle(Sender::FrontEnd(id.client), Message::Update(update));
    }

    fn submit(&mut self, action: ConfigurationAction) {
        let command = ConfigurationCommand {
            changes: self.node.configuration(&self.state.durable).changes,
            action,
        };
        self.handle(
            Sender::Replica(self.node.id),
            Message::Consensus(ConsensusMessage::Command(command)),
        );
    }
}

fn join(directory: u32) -> ConfigurationAction {
    ConfigurationAction::Join { key: None, address: format!("new:{directory}"), directory }
}

fn founding(members: u16) -> Configuration {
    Configuration::founding(Membership::new(members), &[])
}

#[test]
fn new_member_records_behind_earlier_immediate_updates() {
    let position_awaited = |rules| {
        let mut founder = TestNode::start(rm(0), 1, rules, DurableState::empty(1));
        founder.update(1, BankOp::Interest(10));
        founder.submit(join(7));

        let mut snapshot = founder.state.durable.clone();
        founder.node.adopt_snapshot(&mut snapshot);
        founder.node.promote(&mut snapshot, MemberName { id: rm(1), generation: 0 });
        let mut new = TestNode::start(rm(1), 1, rules, snapshot);

        new.update(2, BankOp::Deposit(5));
        new.state.durable.records_after(rm(1), 0).next().unwrap().ts.ordered()
    };

    assert_eq!(
        [&STANDARD, rules_with_bug("joins without a barrier")].map(position_awaited),
        [1, 0]
    );
}

#[test]
fn new_member_takes_neither_name_nor_promises_from_its_snapshot() {
    let mut sender = TestNode::first_founder(3);
    sender.submit(ConfigurationAction::Leave { id: rm(0), replica_ts: ts([0]) });
    let mut snapshot = sender.state.durable;
    sender.node.promote(&mut snapshot, MemberName { id: rm(0), generation: 1 });
    snapshot.commit(&STANDARD, &Change::RaiseBarrier { position: 1 });

    sender.node.adopt_snapshot(&mut snapshot);
    let as_read_replica = snapshot.clone();
    sender.node.promote(&mut snapshot, MemberName { id: rm(1), generation: 2 });

    assert_eq!(as_read_replica, DurableState::empty(3));
    assert_eq!(snapshot.member_epoch().generation, 2);
}

/// The member whose barrier a record waits behind may have been removed. Another one must then fill that
/// position, or the record stays blocked forever.
#[test]
fn member_inherits_the_barrier_of_a_blocked_record() {
    let barrier = |awaited, is_member| {
        let mut replica = DurableState::empty(3);
        let blocked = |seq, ordered| {
            record(rm(1), seq, deposit(ts([0, 0, 1]).with(ReplicaId::SEQUENCER, ordered)))
        };
        let records = vec![blocked(1, 0), blocked(2, awaited)];
        replica.commit(&STANDARD, &Change::Log { replica_ts: ts([0, 2, 0]), records });

        let configuration = Configuration { epoch: 1, ..founding(3) }.into();
        replica.commit(&STANDARD, &Change::EnterEpoch { configuration, is_member });
        replica.acceptor().barrier
    };

    assert_eq!([barrier(1, true), barrier(0, true), barrier(1, false)], [1, 0, 0]);
}

/// A timestamp table relayed from an earlier epoch describes the previous owner of the new member's entry.
#[test]
fn table_of_an_earlier_epoch_says_nothing_about_a_new_member() {
    let row_of_new_member = |rules| {
        let mut configuration = Configuration { epoch: 2, changes: 2, ..founding(3) };
        configuration.entries[2].generation = 1;
        let mut saved = DurableState::empty(3);
        saved.commit(
            rules,
            &Change::EnterEpoch { configuration: configuration.into(), is_member: true },
        );
        let mut member = TestNode::start(rm(0), 3, rules, saved);
        member.update(1, BankOp::Deposit(5));

        let replica_ts = ts([1, 0, 0]);
        let table = vec![replica_ts.clone(); 3];
        let late = Gossip { table, ..Gossip::new(Vec::new(), replica_ts) };

        member.handle(Sender::Replica(rm(1)), Message::Gossip(late));
        member.state.causal.timestamp_table[2].weight()
    };

    assert_eq!(
        [&STANDARD, rules_with_bug("takes the table of another epoch")].map(row_of_new_member),
        [0, 1]
    );
}

/// The successor may still record a copy of an update, so the former member must not forget its identifier.
#[test]
fn former_member_keeps_records_for_its_successor() {
    let mut former = TestNode::first_founder(2);
    former.update(1, BankOp::Deposit(5));
    let mut configuration = Configuration { epoch: 2, changes: 2, ..founding(2) };
    configuration.entries[0].generation = 1;
    let mut gossip = Gossip::new(Vec::new(), ts([1, 0]));
    gossip.configuration.sender.epoch = 2;
    gossip.configuration.record = Some(configuration.into());

    former.handle(Sender::Replica(rm(1)), Message::Gossip(gossip));

    assert_eq!((former.state.durable.epoch(), former.state.durable.log_len()), (2, 1));
}

/// A cluster of one has no gossip timer that would resume garbage collection, so one step must finish it.
#[test]
fn gap_does_not_use_up_the_limit_of_a_discard() {
    let mut saved = DurableState::empty(2);
    let id = RequestId { client: ClientId(1), serial: Serial::default() };
    let op = BankOp::Deposit(5);
    let update =
        Update { id, period: 0, acknowledged: id.serial, prev: ts([0, 0]), op, time_ms: 0 };
    let records = vec![LogRecord::new(rm(0), ts([1, 0]), update).into()];
    saved.commit(&STANDARD, &Change::Log { replica_ts: ts([1, 0]), records });

    let mut survivor = TestNode::start(rm(1), 2, &STANDARD, saved);
    survivor.update(2, BankOp::Deposit(5));

    let timeline = Timeline { start: 1 << 50, random: 0 };
    let restored = survivor.node.restore(survivor.state.durable, timeline, "restored", 1);

    assert_eq!(restored.log_len(), 0);
}

#[test]
fn gap_releases_no_update_before_the_failed_second_record_of_its_dependency() {
    let record = |origin, client, prev, record_ts| {
        let id = RequestId { client: ClientId(client), serial: Serial::default() };
        let op = BankOp::Deposit(5);
        let update = Update { id, period: 0, acknowledged: id.serial, prev, op, time_ms: 0 };
        Arc::new(LogRecord::<BankAccount>::new(rm(origin), record_ts, update))
    };

    // The first record of the cause is lost with rm2.
    let cause = record(0, 1, ts([0, 0, 0]), ts([1, 0, 0]));
    let effect = record(1, 2, ts([0, 0, 1]), ts([0, 1, 1]));

    let panic = ServicePanic::catch("apply", &(), || panic!("a bug")).unwrap_err();
    let mut replica = DurableState::empty(3);
    replica.resume(vec![Interruption { record: Some((cause.key(), cause.update.id)), panic }]);
    let records = vec![cause, effect];
    replica.commit(&STANDARD, &Change::Log { replica_ts: ts([1, 1, 0]), records });

    let gap = Gap { origin: rm(2), last: 0, end: GAP_NUMBERS };
    replica.commit(&STANDARD, &Change::PassGap { gap });
    let before_correction = replica.pending_count();
    replica.resume(Vec::new());

    assert_eq!([before_correction, replica.pending_count()], [2, 0]);
}

#[test]
fn old_gaps_are_merged_and_stay_lost() {
    let mut replica = DurableState::<BankAccount>::empty(2);
    let count = 2 * GAPS_MAX as u64;

    for end in (1..=count).map(|number| number * GAP_NUMBERS) {
        let gap = Gap { origin: rm(1), last: end - GAP_NUMBERS, end };
        replica.commit(&STANDARD, &Change::PassGap { gap });
        replica.commit(&STANDARD, &Change::Discard { upto: ts([0, end]) });
    }

    assert!(replica.gaps().len() == GAPS_MAX && replica.is_sound());
    assert!((0..count).all(|number| replica.has_lost(&ts([0, number * GAP_NUMBERS + 1]))));
    assert!(!replica.has_lost(&ts([0, (count - 1) * GAP_NUMBERS])));
}

#[test]
fn impossible_commands_are_refused() {
    let objection = |configuration: &Configuration, changes, action| {
        configuration.validation_error(&STANDARD, &ConfigurationCommand { changes, action })
    };
    let remove = |id| ConfigurationAction::RemoveLost { id: rm(id) };
    let mut joined = founding(2);
    joined.entries[1].directory = 7;

    assert_eq!(objection(&joined, 0, remove(1)), None);
    assert_eq!(objection(&joined, 1, remove(1)), Some(ChangeRefusal::Changed));
    assert_eq!(objection(&joined, 0, remove(2)), Some(ChangeRefusal::NoMember));
    assert_eq!(objection(&joined, 0, join(7)), Some(ChangeRefusal::InUse(rm(1).into())));
    assert_eq!(objection(&founding(1), 0, remove(0)), Some(ChangeRefusal::LastMember));
    assert_eq!(objection(&founding(MEMBERS_MAX - 1), 0, join(7)), None);
    assert_eq!(objection(&founding(MEMBERS_MAX), 0, join(7)), Some(ChangeRefusal::NoFreeEntry));
}

#[test]
fn unwise_commands_are_refused() {
    let leave = ConfigurationAction::Leave { id: rm(0), replica_ts: ts([0]) };
    let lost = ConfigurationAction::RemoveLost { id: rm(2) };

    for (members, answering, ack_replicas, action, expected) in [
        (3, 3, 2, &leave, None),
        (3, 3, 3, &leave, Some(ChangeRefusal::TooFew(3))),
        (5, 4, 4, &leave, Some(ChangeRefusal::TooFew(4))),
        (3, 2, 1, &leave, Some(ChangeRefusal::NoQuorum)),
        (3, 2, 3, &lost, None),
        (3, 3, 1, &lost, Some(ChangeRefusal::NotLost)),
        (4, 2, 1, &lost, Some(ChangeRefusal::NoQuorum)),
        (2, 1, 1, &join(7), Some(ChangeRefusal::NoQuorum)),
    ] {
        let mut configuration = founding(members);
        configuration
            .settings
            .values
            .insert(Setting::AckReplicas, ack_replicas.try_into().unwrap());

        let risk = configuration.availability_risk(action, |id| id.0 < answering);
        assert_eq!(risk, expected, "{action:?} with {answering} of {members}");
    }
}

#[test]
fn member_that_has_left_ends_after_a_later_change() {
    let mut leaving = TestNode::start(rm(0), 3, &STANDARD, DurableState::empty(3));

    leaving.submit(ConfigurationAction::Leave { id: rm(0), replica_ts: ts([0]) });

    assert_eq!(
        [1, 2].map(|changes| leaving.node.is_superseded(&leaving.state.durable, changes)),
        [false, true]
    );
}

#[test]
fn gaps_with_a_record_between_them_are_not_merged() {
    let mut replica = DurableState::<BankAccount>::empty(2);
    let mut last = 0;

    for _ in 0..=GAPS_MAX {
        let gap = Gap { origin: rm(1), last, end: last + GAP_NUMBERS };
        last = gap.end + 1;
        replica.commit(&STANDARD, &Change::PassGap { gap });
        let records = vec![record(rm(1), last, deposit(ts([0, 0])))];
        replica.commit(&STANDARD, &Change::Log { replica_ts: ts([0, last]), records });
    }

    assert!(replica.is_sound());
}

const REQUEST: RequestId =
    RequestId { client: ClientId(1), serial: Serial { incarnation: 0, number: 0 } };
const CLIENT: Sender = Sender::FrontEnd(REQUEST.client);

fn deposit(prev: Timestamp) -> Update<BankAccount> {
    Update::new(BankOp::Deposit(1), prev, REQUEST, REQUEST.serial, UpdateLabel::default())
}

fn record(origin: ReplicaId, seq: u64, update: Update<BankAccount>) -> Arc<LogRecord<BankAccount>> {
    Arc::new(LogRecord::new(origin, update.prev.with(origin, seq), update))
}

impl TestNode {
    fn first_founder(founders: u16) -> Self {
        Self::start(rm(0), founders, &STANDARD, DurableState::empty(founders.into()))
    }

    /// Handles gossip from the founder with the highest number, which reports this configuration.
    fn receive_gossip(
        &mut self,
        mut gossip: Gossip<BankAccount>,
        configuration: Option<&Configuration>,
    ) -> Effects<BankAccount> {
        gossip.configuration.sender.epoch =
            configuration.map_or(0, |configuration| configuration.epoch);
        gossip.configuration.record = configuration.cloned().map(Arc::new);
        self.handle(Sender::Replica(rm(self.node.membership.replicas - 1)), Message::Gossip(gossip))
    }
}

/// rm0 was absent while rm1 was replaced and rm4 joined. Both new members have recorded the same update. rm0
/// logs the record of rm4 first, and that of rm1 only once it has skipped the gap.
#[test]
fn second_record_keeps_the_entry_of_a_new_member() {
    let mut absent = TestNode::first_founder(4);
    let mut configuration =
        Configuration { epoch: 1, changes: 1, ..Configuration::founding(Membership::new(4), &[]) };
    configuration.entries[1].state = MemberState::Lost;
    absent.receive_gossip(Gossip::new(Vec::new(), ts([0; 4])), Some(&configuration));

    let gap = Gap { origin: rm(1), last: 0, end: GAP_NUMBERS };
    configuration = Configuration {
        epoch: 4,
        changes: 3,
        gaps: vec![gap],
        cut: ts([0, gap.end, 0, 0]),
        ..configuration
    };
    configuration.entries[1] =
        Member { generation: 1, directory: 7, ..configuration.entries[0].clone() };
    configuration.entries.push(Member { directory: 8, ..configuration.entries[0].clone() });

    let update = deposit(ts([0; 4]));
    let log = vec![record(rm(1), gap.end + 1, update.clone()), record(rm(4), 1, update)];
    let both = ts([0, gap.end + 1, 0, 0, 1]);

    absent.receive_gossip(Gossip::new(log, both.clone()), Some(&configuration));

    assert_eq!(absent.state.durable.timestamp_of(REQUEST), Some(both));
}

/// rm1 does not know that it was removed as lost. A fragment of gossip brings the configuration that closes
/// its entry, but not the record in the cut, so rm1 passes its own gap and stays in epoch 0.
#[test]
fn lost_member_never_uses_a_number_of_its_successor() {
    let last_number = |rules| {
        let mut lost = TestNode::start(rm(1), 3, rules, DurableState::empty(3));
        let gaps = vec![Gap { origin: rm(1), last: 0, end: GAP_NUMBERS }];
        let mut closing =
            Configuration { epoch: 2, changes: 1, gaps, cut: ts([1, 0, 0]), ..founding(3) };
        closing.entries[1].state = MemberState::Free;
        let fragment = Gossip { complete: false, ..Gossip::new(Vec::new(), ts([0; 3])) };
        lost.receive_gossip(fragment, Some(&closing));

        lost.handle(CLIENT, Message::Update(deposit(ts([0; 3]))));
        lost.state.durable.replica_ts().get(rm(1))
    };

    assert_eq!(
        [&STANDARD, rules_with_bug("records updates after its own gap")].map(last_number),
        [GAP_NUMBERS, GAP_NUMBERS + 1]
    );
}

/// The replica timestamp stands in for a log with billions of records that no peer has confirmed.
#[test]
fn member_uses_fewer_numbers_than_a_gap_skips() {
    let member = |unconfirmed| {
        let mut saved = DurableState::empty(2);
        let replica_ts = ts([unconfirmed, 0]);
        saved.commit(&STANDARD, &Change::Log { replica_ts, records: Vec::new() });
        TestNode::start(rm(0), 2, &STANDARD, saved)
    };
    let refuses_update = |mut member: TestNode| {
        let fx = member.handle(CLIENT, Message::Update(deposit(ts([0, 0]))));
        matches!(fx.sends[..], [(_, Message::Refused { reason: Refusal::Overloaded, .. })])
    };
    let skips_expiry = |TestNode { node, mut state }| {
        let before = state.durable.replica_ts().clone();
        node.handle(&mut state, Input::Expiry(deposit(ts([0, 0])).op), &mut Effects::default());
        *state.durable.replica_ts() == before
    };

    let lengths = [GAP_NUMBERS - 2, GAP_NUMBERS - 1];
    assert_eq!(lengths.map(member).map(refuses_update), [false, true]);
    assert_eq!(lengths.map(member).map(skips_expiry), [false, true]);
}

#[test]
fn blocked_record_of_a_new_member_widens_all_timestamps() {
    let mut member = TestNode::first_founder(2);

    member.receive_gossip(
        Gossip::new(vec![record(rm(2), 1, deposit(ts([0, 1])))], ts([0, 0, 1])),
        None,
    );

    assert_eq!(member.state.durable.value_ts().len(), 3);
}

#[test]
fn identifier_of_an_ordered_update_keeps_its_decision() {
    let mut member = TestNode::first_founder(2);
    let ordered =
        record(ReplicaId::SEQUENCER, 1, Update { op: BankOp::Withdraw(0), ..deposit(ts([0, 0])) });
    member.receive_gossip(Gossip::new(vec![Arc::clone(&ordered)], ordered.ts.clone()), None);

    let fx = member.handle(CLIENT, Message::Update(deposit(ts([0, 0]))));

    assert_matches!(
        fx.sends[..],
        [(_, Message::UpdateReply { decided: Some(BankOp::Withdraw(0)), .. })]
    );
}

/// After a restore, the value timestamp can count an ordered update that is still blocked. The outcome of the
/// next one would then be decided from the wrong balance.
#[test]
fn leader_waits_for_a_blocked_ordered_update_before_a_gap() {
    let positions = [ReplicaId::SEQUENCER, rm(1)].map(|origin| {
        let mut saved = DurableState::empty(1);
        let records = vec![record(origin, 1, deposit(ts([0, 0, 1])))];
        saved.commit(&STANDARD, &Change::Log { replica_ts: ts([0]).with(origin, 1), records });
        let gap = Gap { origin: ReplicaId::SEQUENCER, last: saved.replica_ts().ordered(), end: 10 };
        saved.commit(&STANDARD, &Change::PassGap { gap });
        let mut leader = TestNode::start(rm(0), 1, &STANDARD, saved);

        leader.update(2, BankOp::Withdraw(1));
        leader.state.durable.replica_ts().ordered()
    });

    assert_eq!(positions, [10, 11]);
}
