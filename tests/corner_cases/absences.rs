//! Long absences of a member, in situations that the models are too small for.
//!
//! The other members *trim* their logs: they remove records that the absent member lacks, so it needs a
//! snapshot when it returns. They also forget old identifiers by *period*, but must keep the *window* of
//! periods in which the absent member may still accept updates: see `src/causal/executed.rs`. To *renew*
//! the configuration is to agree on a new epoch with the same members.

use crate::common::{rm, ts};
use chinwag_models::seeded_bugs::Variant;
use chinwag_proto::{
    Destination, Effects, Message, Refusal, Sender, Timer,
    causal::{
        ClientId, FrontEnd, LogRecord, ReplicaId, RequestId, Routing, Serial, Timestamp, Update,
    },
    membership::{
        ClusterSecret, Configuration, ConfigurationAction, ConfigurationCommand, GAP_NUMBERS, Gap,
        MemberName, Membership, Period, SnapshotRefusal, Timeline,
    },
    node::{Change, DurableState, Input, ReplicaNode, ReplicaState},
    ordered::{ConsensusMessage, View},
    rules::STANDARD,
    service::{Request, Service},
};
use chinwag_service::demos::{BankAccount, BankOp};
use std::{collections::VecDeque, sync::Arc};

type Sent = (Destination, Message<BankAccount>);

const ALL: &[u16] = &[0, 1, 2];

/// The members that reach each other while rm2 is absent.
const QUORUM: &[u16] = &[0, 1];

/// Enough rounds of gossip to spread and confirm a new configuration, and one more that follows from it.
const GOSSIP_ROUNDS: usize = 4;

/// Members whose messages arrive at once, or never. The first one leads every consensus round.
struct Members(Vec<(ReplicaNode, ReplicaState<BankAccount>)>);

impl Members {
    fn start(count: u16, variant: Variant, saved: &DurableState<BankAccount>) -> Self {
        let start = |id| {
            let node = ReplicaNode::new(rm(id), Membership::new(count)).with_rules(variant.rules);
            let state = node.start(saved.clone(), &mut Effects::default());
            (node, state)
        };
        Self((0..count).map(start).collect())
    }

    fn three(variant: Variant) -> Self {
        Self::start(3, variant, &DurableState::empty(3))
    }

    fn replica(&self, id: u16) -> &DurableState<BankAccount> {
        &self.0[usize::from(id)].1.durable
    }

    fn handle(&mut self, at: u16, input: Input<BankAccount>) -> Vec<Sent> {
        let (node, state) = &mut self.0[usize::from(at)];
        let mut fx = Effects::default();
        node.handle(state, input, &mut fx);
        fx.sends
    }

    /// Handles an input and all resulting messages among some members. Returns the messages to others.
    fn run(&mut self, among: &[u16], at: u16, input: Input<BankAccount>) -> Vec<Sent> {
        let mut inputs = VecDeque::from([(at, input)]);
        let mut others = Vec::new();
        while let Some((at, input)) = inputs.pop_front() {
            for sent in self.handle(at, input) {
                match sent {
                    (Destination::Replica(to), message) if among.contains(&to.0) => {
                        inputs.push_back((to.0, from_member(at, message)));
                    }
                    _ => others.push(sent),
                }
            }
        }
        others
    }

    fn gossip(&mut self, among: &[u16]) {
        for from in among.repeat(GOSSIP_ROUNDS) {
            for to in among.iter().filter(|to| **to != from) {
                self.run(among, from, Input::Timer(Timer::Gossip { to: rm(*to) }));
            }
        }
    }

    fn submit(&mut self, among: &[u16], action: ConfigurationAction) -> Vec<Sent> {
        let changes =
            self.replica(0).configuration().map_or(0, |configuration| configuration.changes);
        let command = ConsensusMessage::Command(ConfigurationCommand { changes, action });
        self.run(among, 0, from_member(0, Message::Consensus(command)))
    }

    fn renew(&mut self, among: &[u16]) -> Vec<Sent> {
        self.submit(
            among,
            ConfigurationAction::Renew { epoch: self.replica(0).epoch(), ends_period: false },
        )
    }

    /// Ends a period. No member confirms the new configuration until the next gossip.
    fn end_period(&mut self, among: &[u16]) {
        self.submit(
            among,
            ConfigurationAction::Renew { epoch: self.replica(0).epoch(), ends_period: true },
        );
    }

    fn end_periods(&mut self, among: &[u16], count: usize) {
        for _ in 0..count {
            self.end_period(among);
            self.gossip(among);
        }
    }

    /// Sends the same deposit to each of these members.
    fn deposit(&mut self, members: &[u16], period: Period) {
        for at in members {
            self.handle(*at, from_client(deposit(period)));
        }
    }

    /// Returns the result of installing a snapshot at rm2, and checks that a refused snapshot is unchanged.
    fn install(&self, snapshot: &DurableState<BankAccount>) -> Result<(), SnapshotRefusal> {
        let mut next = snapshot.clone();
        let result = self.0[2].0.install_snapshot(&mut next, self.replica(2));
        assert!(result.is_ok() || next == *snapshot);
        result.map(drop)
    }
}

fn from_member(id: u16, message: Message<BankAccount>) -> Input<BankAccount> {
    Input::Message(Sender::Replica(rm(id)), message)
}

fn from_client(update: Update<BankAccount>) -> Input<BankAccount> {
    Input::Message(Sender::FrontEnd(update.id.client), Message::Update(update))
}

/// Returns a deposit of 1, the only update of a client that exists in this period only.
fn deposit(period: Period) -> Update<BankAccount> {
    let id = RequestId { client: ClientId(period.into()), serial: Serial::default() };
    Update {
        id,
        period,
        acknowledged: id.serial,
        prev: ts([0, 0, 0]),
        op: BankOp::Deposit(1),
        time_ms: 0,
    }
}

/// Asserts that the protocol applies a deposit once, and that the seeded bug applies it twice.
fn assert_only_bug_applies_twice(bug: &str, scenario: fn(Variant) -> DurableState<BankAccount>) {
    let balance = |variant| scenario(variant).value().answer(&());

    assert_eq!([Variant::CORRECT, Variant::with_bug(bug)].map(balance), [1, 2]);
}

/// Returns the change that enters a configuration whose members have all been in `period` for two epochs.
fn entering(period: Period) -> Change<BankAccount> {
    let mut configuration =
        Configuration { epoch: 9, period, ..Configuration::founding(Membership::new(3), &[]) };
    for member in &mut configuration.entries {
        member.period = period;
        member.previous_period = period;
    }
    Change::EnterEpoch { configuration: configuration.into(), is_member: true }
}

/// Adds a record to the log of a replica.
fn log(
    replica: &mut DurableState<BankAccount>,
    variant: Variant,
    origin: ReplicaId,
    ts: Timestamp,
    update: Update<BankAccount>,
) {
    let replica_ts = replica.replica_ts().with(origin, ts.get(origin));
    let records = vec![Arc::new(LogRecord::new(origin, ts, update))];
    variant.driver.commit(replica, variant.rules, &Change::Log { replica_ts, records });
}

// ---- snapshots ----

/// Installing a stale snapshot must not make the receiver lose a record (compare camunda/camunda#6092).
#[test]
fn snapshot_without_a_discarded_record_is_refused() {
    let mut members = Members::three(Variant::CORRECT);
    let old = members.replica(0).clone();
    members.deposit(&[0], 0);

    members.gossip(ALL);

    assert_eq!(members.install(&old), Err(SnapshotRefusal::Older));
    assert_eq!(members.install(members.replica(0)), Ok(()));
}

#[test]
fn snapshot_of_an_earlier_epoch_is_refused() {
    let mut members = Members::three(Variant::CORRECT);
    let old = members.replica(0).clone();

    members.renew(ALL);

    assert_eq!(members.install(&old), Err(SnapshotRefusal::Older));
}

/// A member skips the sequence numbers of a lost peer (a gap) before it enters the configuration that
/// declares the gap. So a snapshot can be too old even though it has the same epoch.
#[test]
fn snapshot_without_a_passed_gap_is_refused() {
    let mut members = Members::three(Variant::CORRECT);
    let gap = Gap { origin: rm(1), last: 0, end: GAP_NUMBERS };

    members.0[2].1.durable.commit(&STANDARD, &Change::PassGap { gap });

    assert_eq!(members.install(members.replica(0)), Err(SnapshotRefusal::Older));
    assert_eq!(members.install(members.replica(2)), Ok(()));
}

#[test]
fn snapshot_of_another_cluster_or_timeline_is_refused() {
    let members = Members::three(Variant::CORRECT);
    let mut foreign = members.replica(0).clone();
    foreign.history.secret = Some(ClusterSecret::new([1; 24]));
    let timeline = Timeline { start: 1 << 50, random: 0 };
    let restored = members.0[0].0.restore(members.replica(0).clone(), timeline, "restored", 1);

    let results = [foreign, restored].map(|snapshot| members.install(&snapshot));

    assert_eq!(results, [Err(SnapshotRefusal::OtherHistory); 2]);
}

/// The promises and the identity in a snapshot are those of its sender.
#[test]
fn member_keeps_its_records_and_promises_with_a_snapshot() {
    let mut members = Members::three(Variant::CORRECT);
    members.renew(ALL);
    members.deposit(&[0, 2], 0);
    let mut own = members.replica(2).clone();
    let view = View { leader: rm(1), ..own.acceptor().view };
    own.commit(&STANDARD, &Change::JoinView { view });
    let mut snapshot = members.replica(0).clone();
    members.0[0].0.promote(&mut snapshot, MemberName { id: rm(0), generation: 5 });

    members.0[2].0.install_snapshot(&mut snapshot, &own).unwrap();

    assert_eq!([snapshot.replica_ts(), snapshot.value_ts()], [&ts([1, 0, 1]); 2]);
    assert_eq!(
        (snapshot.acceptor(), snapshot.member_epoch()),
        (own.acceptor(), own.member_epoch())
    );
}

#[test]
fn snapshot_of_a_later_epoch_starts_consensus_afresh() {
    let mut members = Members::three(Variant::CORRECT);
    members.renew(QUORUM);
    let mut snapshot = members.replica(0).clone();

    members.0[2].0.install_snapshot(&mut snapshot, members.replica(2)).unwrap();

    assert_eq!(snapshot.acceptor().view, View::first_in_epoch(1));
}

#[test]
fn removed_member_cannot_return_by_a_snapshot() {
    let mut members = Members::three(Variant::CORRECT);

    members.submit(QUORUM, ConfigurationAction::RemoveLost { id: rm(2) });

    assert_eq!(members.install(members.replica(0)), Err(SnapshotRefusal::Removed));
}

/// A pull cannot bring trimmed records. If each answer triggered another pull, the acceptor would loop until
/// it has installed a snapshot.
#[test]
fn acceptor_stops_pulling_trimmed_records() {
    let mut members = Members::three(Variant::CORRECT);
    members.deposit(&[0], 0);
    let mut late = members.renew(QUORUM).into_iter().map(|(_, message)| message);
    let proposal =
        late.find(|sent| matches!(sent, Message::Consensus(ConsensusMessage::Propose(_))));

    members.handle(0, Input::Trim(ts([1, 0, 0])));
    let (_, pull) = members.handle(2, from_member(0, proposal.unwrap())).remove(0);
    let (_, answer) = members.handle(0, from_member(2, pull)).remove(0);

    let sent = members.handle(2, from_member(0, answer));

    assert_eq!(sent, []);
}

// ---- periods ----

#[test]
fn only_the_windows_of_members_keep_identifiers() {
    let mut members = Members::three(Variant::CORRECT);
    let kept = |members: &Members| members.replica(0).kept_periods().collect::<Vec<_>>();
    for period in 0..8 {
        members.deposit(&[0], period);
        members.end_periods(QUORUM, 1);
    }
    let during_absence = kept(&members);

    members.gossip(ALL);
    members.renew(ALL);

    assert_eq!((during_absence, kept(&members)), (vec![0, 1, 2, 6, 7], vec![7]));
}

#[test]
fn absent_member_refuses_later_periods() {
    assert_only_bug_applies_twice("records updates of later periods", |variant| {
        let mut members = Members::three(variant);
        members.end_periods(QUORUM, 3);

        members.deposit(&[0, 2], 3);
        members.end_periods(QUORUM, 3);
        members.gossip(ALL);
        members.replica(0).clone()
    });
}

/// rm2 learns of its move to period 1, and is absent before it has confirmed that.
#[test]
fn unconfirmed_member_keeps_its_new_window() {
    assert_only_bug_applies_twice("drops a member's present window", |variant| {
        let mut members = Members::three(variant);
        members.end_period(ALL);

        members.deposit(&[0, 2], 2);
        members.end_periods(QUORUM, 5);
        members.gossip(ALL);
        members.replica(0).clone()
    });
}

/// The record of rm2 reaches only rm1 before the removal.
#[test]
fn lost_member_keeps_its_window_until_closing() {
    assert_only_bug_applies_twice("drops the window of a lost member", |variant| {
        let mut members = Members::three(variant);
        members.deposit(&[0, 2], 0);
        members.end_periods(QUORUM, 4);

        members.gossip(&[1, 2]);
        members.submit(QUORUM, ConfigurationAction::RemoveLost { id: rm(2) });
        members.gossip(QUORUM);
        members.replica(0).clone()
    });
}

/// A fragment of gossip brings a record of period 5 before the replica can enter that period's configuration.
/// Then older gossip makes it enter period 1, which must not drop the record's identifier.
#[test]
fn identifier_survives_an_older_configuration() {
    assert_only_bug_applies_twice("drops identifiers of later periods", |variant| {
        let mut replica = DurableState::empty(3);
        log(&mut replica, variant, rm(0), ts([1, 0, 0]), deposit(5));
        variant.driver.commit(&mut replica, variant.rules, &entering(1));
        log(&mut replica, variant, rm(1), ts([0, 1, 0]), deposit(5));
        replica
    });
}

/// The duplicate record must wait for the first ordered update, and its period expires in the meantime.
#[test]
fn blocked_second_record_outlasts_its_period() {
    assert_only_bug_applies_twice("expires identifiers of blocked records", |variant| {
        let mut replica = DurableState::empty(3);
        let position = ts([0, 0, 0]).with(ReplicaId::SEQUENCER, 1);
        log(&mut replica, variant, rm(0), ts([1, 0, 0]), deposit(0));
        log(&mut replica, variant, rm(1), position.with(rm(1), 1), deposit(0));

        variant.driver.commit(&mut replica, variant.rules, &entering(5));
        let interest = Update { op: BankOp::Interest(0), ..deposit(5) };
        log(&mut replica, variant, ReplicaId::SEQUENCER, position, interest);
        replica
    });
}

#[test]
fn late_forwarded_update_gets_no_second_position() {
    let positions = |variant| {
        let mut members = Members::three(variant);
        let withdrawal = Update { op: BankOp::Withdraw(1), ..deposit(0) };
        members.run(ALL, 0, from_client(withdrawal.clone()));
        members.end_periods(ALL, 3);

        members.run(
            ALL,
            0,
            from_member(1, Message::Consensus(ConsensusMessage::Forward(withdrawal))),
        );
        members.replica(0).replica_ts().ordered()
    };

    assert_eq!(
        [Variant::CORRECT, Variant::with_bug("orders expired updates")].map(positions),
        [1, 2]
    );
}

#[test]
fn only_a_refusal_takes_a_client_back() {
    let client = FrontEnd::new(ClientId(0), 0, Membership::new(3), Routing::Any);
    let mut state = client.start::<BankAccount>(ts([0, 0, 0]));
    client.handle(
        &mut state,
        Input::Request(Request::Update(BankOp::Deposit(1))),
        &mut Effects::default(),
    );
    let refusal =
        Message::Refused { id: deposit(0).id, reason: Refusal::OutsideWindow { period: 3 } };

    client.on_period(&mut state, 7);
    client.on_period(&mut state, 5);
    let after_replies = client.renew(&mut state, 0);
    client.handle(&mut state, from_member(2, refusal), &mut Effects::default());
    let after_refusal = client.renew(&mut state, 0);

    let in_period = |period| Some(Message::Update(Update { period, ..deposit(0) }));
    assert_eq!([after_replies, after_refusal], [7, 3].map(in_period));
}
