//! Compares random steps of clusters that order updates with the proved functions.

use crate::support::{
    cases::{self, CLIENT, serial, ts},
    changes::{self, changed},
    comparison::NETWORK_MAX,
};
use chinwag_conformance::{Mismatch, Oracle};
use chinwag_models::{
    seeded_bugs::Variant,
    test_cluster::{Hook, Packet, TestCluster, TestReplica},
};
use chinwag_proto::{
    Message, Sender, Timer,
    causal::{ClientId, LogRecord, ReplicaId, RequestId, Serial, Timestamp, Update},
    membership::Membership,
    node::{DurableState, Input, ReplicaNode, ReplicaState},
    ordered::{Ballot, ConsensusMessage, Phase, Proposal, View},
    service::{AppliedUpdate, Order, Service},
};
use proptest::{
    prelude::*,
    test_runner::{Config, RngAlgorithm, TestError, TestRng, TestRunner},
};
use serde::{Deserialize, Serialize};
use std::{assert_matches, cell::RefCell, collections::BTreeSet, sync::Arc};

/// Steps of one run.
const STEPS_MAX: usize = 150;

const CLIENTS: usize = 3;

/// The operations that were applied, in order. Every third one is causal.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Applied(Vec<u64>);

impl Service for Applied {
    type Op = u64;
    type Query = ();
    type Answer = Self;

    fn apply(&mut self, update: AppliedUpdate<'_, u64>) {
        self.0.push(*update.op);
    }

    fn order(op: &u64) -> Order {
        if op.is_multiple_of(3) { Order::Causal } else { Order::Forced }
    }

    fn answer(&self, (): &()) -> Self {
        self.clone()
    }
}

/// Each client sends one update after another, and retries the last one. Unlike a `FrontEnd`, it does not
/// wait for replies.
#[derive(Clone)]
struct Client {
    update: Update<Applied>,
    seen: Timestamp,
}

type Cluster<'a> = TestCluster<Applied, Observer<'a>>;

/// Compares the steps, counts events, and receives the replies for the clients.
struct Observer<'a> {
    oracle: &'a Oracle,
    clients: Vec<Client>,
    next_op: u64,
    /// All proposals: position, update, and view of the leader.
    proposed: BTreeSet<(u64, RequestId, View)>,
    counts: Counts,
}

/// Numbers of events in random runs. Without these events, the comparison would miss most rules of consensus.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    compared: usize,
    /// The most forced updates that one replica applied.
    longest: usize,
    /// A replica became the leader of others.
    elections: usize,
    /// Two different updates were proposed for one position.
    conflicts: usize,
    /// A new leader proposed the update of an earlier one again.
    completions: usize,
    crashes: usize,
    /// A client sent a forced update again.
    retries: usize,
    /// The leader of an old view proposed something, and heard of the new view.
    deposed: usize,
}

impl Counts {
    fn add(&mut self, other: Self) {
        self.compared += other.compared;
        self.longest = self.longest.max(other.longest);
        self.elections += other.elections;
        self.conflicts += other.conflicts;
        self.completions += other.completions;
        self.crashes += other.crashes;
        self.retries += other.retries;
        self.deposed += other.deposed;
    }
}

impl Hook<Applied> for Observer<'_> {
    type Failure = Mismatch;

    fn replica_started(&mut self, replica: &TestReplica<Applied>) -> Result<(), Mismatch> {
        self.counts.compared += 1;
        self.oracle.start(&replica.node, replica.checkpoint.clone()).map(drop)
    }

    fn before_crash(
        &mut self,
        replica: &TestReplica<Applied>,
        recovered: &DurableState<Applied>,
    ) -> Result<(), Mismatch> {
        assert!(recovered == replica.durable(), "the journal restores the replica");
        self.counts.crashes += 1;
        Ok(())
    }

    fn before_replica_step(
        &mut self,
        node: &ReplicaNode,
        before: &ReplicaState<Applied>,
        input: &Input<Applied>,
    ) -> Result<(), Mismatch> {
        let (after, fx) = self.oracle.step(node, before, input)?;

        let leads = |state: &ReplicaState<_>| matches!(state.consensus.phase, Phase::Leader { .. });
        if leads(before) {
            // Also compare the step with a batch size of 0, with which a host delays proposals to collect
            // more updates.
            let mut lingering = node.clone();
            lingering.limits.ordered_batch = 0;
            let (waiting, _) = self.oracle.step(&lingering, before, input)?;
            if waiting != after
                && let Some(chosen) = &waiting.durable.acceptor().accepted
            {
                let end = Message::Consensus(ConsensusMessage::Chosen { ballot: chosen.ballot });
                self.oracle.step(node, &waiting, &Input::Message(Sender::Replica(node.id), end))?;
            }
        }

        let is_elected = node.membership.replicas > 1 && !leads(before) && leads(&after);
        self.counts.elections += usize::from(is_elected);
        self.counts.compared += 1;

        let is_proposal =
            matches!(input, Input::Message(_, Message::Consensus(ConsensusMessage::Propose(_))));
        let is_new_view = |(_, message): &(_, Message<_>)| {
            matches!(message, Message::Consensus(ConsensusMessage::NewView { .. }))
        };
        self.counts.deposed += usize::from(is_proposal && fx.sends.iter().any(is_new_view));
        Ok(())
    }

    fn sent(&mut self, packet: &Packet<Applied>) {
        if let Message::Consensus(ConsensusMessage::Propose(proposal)) = &packet.message {
            let view = proposal.ballot.view;
            self.proposed.extend(proposal.records.iter().map(|r| (r.key().seq, r.update.id, view)));
        }
    }

    fn arrives(&mut self, packet: &Packet<Applied>) {
        if let (Sender::FrontEnd(to), Message::UpdateReply { id, ts, .. }) =
            (packet.to, &packet.message)
        {
            let client = &mut self.clients[to.0 as usize];
            client.seen.merge(ts);
            if *id == client.update.id {
                client.update.acknowledged = id.serial;
            }
        }
    }
}

impl Observer<'_> {
    /// A client sends its next update, or the last one again.
    fn update(&mut self, client: usize, new: bool) -> Input<Applied> {
        let Client { update, seen } = &mut self.clients[client];
        if new {
            self.next_op += 1;
            update.id.serial.number += 1;
            update.prev = seen.clone();
            update.op = self.next_op;
        } else if Applied::order(&update.op) == Order::Forced {
            self.counts.retries += 1;
        }
        Input::Message(Sender::FrontEnd(update.id.client), Message::Update(update.clone()))
    }

    /// A client sends a query that depends on all its replies.
    fn query(&mut self, client: usize) -> Input<Applied> {
        self.next_op += 1;
        let serial = Serial { number: self.next_op, ..Serial::default() };
        // Queries have identifiers of their own, so that the last update can still be retried.
        let front_end = ClientId((CLIENTS + client) as u64);
        let id = RequestId { client: front_end, serial };
        let prev = self.clients[client].seen.clone();
        Input::Message(Sender::FrontEnd(front_end), Message::Query { id, prev, query: () })
    }

    fn counts(&self) -> Counts {
        let updates: BTreeSet<_> =
            self.proposed.iter().map(|(position, id, _)| (position, id)).collect();
        let positions: BTreeSet<_> = updates.iter().map(|(position, _)| position).collect();
        Counts {
            conflicts: updates.len() - positions.len(),
            completions: self.proposed.len() - updates.len(),
            ..self.counts
        }
    }
}

fn start<'a>(oracle: &'a Oracle, replicas: u16, variant: Variant) -> Cluster<'a> {
    let membership = Membership::new(replicas);
    let client = |number: usize| {
        let id = RequestId { client: ClientId(number as u64), serial: Serial::default() };
        let update = Update::new(0, membership.zero(), id, id.serial, Default::default());
        Client { update, seen: membership.zero() }
    };

    let clients = (0..CLIENTS).map(client).collect();
    let observer = Observer {
        oracle,
        clients,
        next_op: 0,
        proposed: BTreeSet::new(),
        counts: Counts::default(),
    };

    let mut cluster = Cluster::new(membership, variant, observer, |_| ());
    cluster.network_max = NETWORK_MAX;
    cluster
}

fn step(cluster: &mut Cluster<'_>, (kind, choice): (u8, usize)) {
    let replicas = cluster.replicas.len();
    let rm = |n: usize| ReplicaId((n % replicas) as u16);
    let in_flight = cluster.network.len();

    match kind {
        0..=3 => {
            let update = cluster.hook.update(choice % CLIENTS, kind < 3);
            cluster.step_replica(rm(choice / CLIENTS), update);
        }
        4 => cluster.step_replica(rm(choice), Input::Timer(Timer::Order)),
        5..=6 => cluster.tick(rm(choice), rm(choice / replicas)),
        7 => cluster.recover(rm(choice)),
        8 => {
            let query = cluster.hook.query(choice % CLIENTS);
            cluster.step_replica(rm(choice / CLIENTS), query);
        }
        // A replica hears of a view that it has led, but forgotten in a power loss. No replica forgets a view
        // here, so the test invents one. This is safe, because no replica leads it.
        9 => {
            let leader = rm(choice);
            let view = View { round: cluster.replica(leader).acceptor().view.round + 1, leader };
            let message = Message::Consensus(ConsensusMessage::NewView { view });
            let from = Sender::Replica(rm(choice / replicas));
            cluster.step_replica(leader, Input::Message(from, message));
        }
        _ if in_flight == 0 => {}
        10 => drop(cluster.network.remove(choice % in_flight)),
        11 => cluster.arrive(cluster.network[choice % in_flight].clone()),
        12..=15 => cluster.deliver(choice % in_flight),
        // Mostly, messages arrive in order.
        _ => cluster.deliver(0),
    }
}

/// Returns the forced operations that each replica has applied, the longest first.
fn forced(cluster: &Cluster<'_>) -> Vec<Vec<u64>> {
    let is_forced = |op: &u64| Applied::order(op) == Order::Forced;
    let values = cluster.replicas.iter().map(|replica| &replica.durable().value().0);
    let mut all: Vec<Vec<u64>> =
        values.map(|ops| ops.iter().copied().filter(is_forced).collect()).collect();
    all.sort_by_key(|ops| std::cmp::Reverse(ops.len()));
    all
}

/// Plays random runs. Returns the numbers of their events, and the first difference.
fn play(oracle: &Oracle, variant: Variant, cases: u32) -> (Counts, Option<String>) {
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let counts = RefCell::new(Counts::default());
    let steps = proptest::collection::vec((0..32_u8, any::<usize>()), 0..STEPS_MAX);
    let config =
        Config { cases, failure_persistence: None, max_shrink_iters: 0, ..Config::default() };

    let end =
        TestRunner::new_with_rng(config, rng).run(&(1..=5_u16, steps), |(replicas, steps)| {
            let mut cluster = start(oracle, replicas, variant);
            let check = |cluster: &Cluster<'_>| {
                cluster.check().map_err(|reason| TestCaseError::fail(reason.to_string()))
            };

            check(&cluster)?;
            for choice in steps {
                step(&mut cluster, choice);
                check(&cluster)?;
            }

            let forced = forced(&cluster);
            counts.borrow_mut().add(Counts { longest: forced[0].len(), ..cluster.hook.counts() });
            for ops in &forced {
                prop_assert!(forced[0].starts_with(ops), "two orders: {forced:?}");
            }
            Ok(())
        });

    let difference = match end {
        Ok(()) => None,
        Err(TestError::Fail(reason, run)) => Some(format!("{reason}\n{run:?}")),
        Err(TestError::Abort(reason)) => panic!("{reason}"),
    };
    (counts.into_inner(), difference)
}

/// Returns whether random runs fail because the two sides differ, and not for another reason.
fn finds_a_difference(oracle: &Oracle, variant: Variant) -> bool {
    play(oracle, variant, 2_000).1.is_some_and(|reason| reason.contains("proved: "))
}

fn oracle() -> Oracle {
    Oracle::new().expect("the checked-in functions can be read")
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn steps_with_forced_updates_equal_the_proved_ones() {
    let (counts, difference) = play(&oracle(), Variant::CORRECT, Config::default().cases.max(256));
    println!("{counts:?}");
    assert_eq!(difference, None);

    let Counts { compared, longest, elections, conflicts, completions, crashes, retries, deposed } =
        counts;
    assert!(compared > 10_000 && longest > 5, "{counts:?}");
    assert!(elections > 200 && conflicts > 20 && completions > 40 && deposed > 20, "{counts:?}");
    assert!(crashes > 300 && retries > 200, "{counts:?}");
}

#[test]
fn consensus_bugs_in_rust_are_found() {
    let oracle = oracle();
    for bug in [
        "completes the oldest proposal",
        "counts one vote as a quorum",
        "ignores accepted proposals",
        "accepts proposals of old views",
        "votes without the dependencies",
    ] {
        let variant = Variant::with_bug(bug);
        assert!(finds_a_difference(&oracle, variant), "{bug}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn consensus_bugs_in_coq_are_found() {
    for (bug, change) in [
        (
            "asks no peer for ordered updates",
            changes::Change::Call("pull_missing", "has_leader", "False"),
        ),
        (
            "orders requests by identifier",
            changes::Change::Call("next_requests", "last_accepted_id", "None"),
        ),
        ("joins a lost view without a new one", changes::Change::Skip("on_new_view", "start_view")),
    ] {
        assert!(finds_a_difference(&changed(&[change]), Variant::CORRECT), "{bug}");
    }
}

/// Random runs do not reach a candidate that has a quorum, but lacks the dependencies of a proposal.
#[test]
fn candidate_drops_the_same_answers_as_the_proved_one() {
    let membership = Membership::new(5);
    let node = ReplicaNode::new(ReplicaId(0), membership);
    let old = View { round: 1, leader: ReplicaId(4) };
    let view = View { round: 2, leader: node.id };
    let forced = |client, prev| {
        let id = RequestId { client: ClientId(client), serial: Serial::default() };
        Update::<Applied> { id, period: 0, acknowledged: id.serial, prev, op: 1, time_ms: 0 }
    };

    let update = forced(0, membership.zero().with(old.leader, 1));
    let ts = update.prev.with(ReplicaId::SEQUENCER, 1);
    let records = vec![Arc::new(LogRecord::new(ReplicaId::SEQUENCER, ts, update))];
    let accepted =
        Arc::new(Proposal { configuration: None, ballot: Ballot { view: old, count: 1 }, records });

    let says =
        |from, vote| Input::Message(Sender::Replica(ReplicaId(from)), Message::Consensus(vote));
    let joins = |from, accepted| says(from, ConsensusMessage::Joined { view, accepted });
    let inputs = [
        says(4, ConsensusMessage::NewView { view: old }),
        Input::Message(
            Sender::FrontEnd(ClientId(1)),
            Message::Update(forced(1, membership.zero())),
        ),
        Input::Timer(Timer::Order),
        joins(1, Some(accepted)),
        Input::Timer(Timer::Order),
        joins(2, None),
        Input::Timer(Timer::Order),
        joins(3, None),
    ];

    let compare = |oracle: Oracle| {
        let start = oracle.start(&node, DurableState::empty(5))?;
        inputs.iter().try_fold(start, |state, input| {
            oracle.step(&node, &state, input).map(|(after, _)| after)
        })
    };

    assert_matches!(compare(oracle()).unwrap().consensus.phase, Phase::Leader { .. });
    let keeps_all = changed(&[changes::Change::Skip("on_order_timer", "usable_answers")]);
    assert_matches!(compare(keeps_all), Err(Mismatch::Differs { .. }));
}

/// rm1 forwards an update that depends on a lost one, before it has passed the gap itself. Random runs do not
/// reach this.
#[test]
fn leader_orders_no_forwarded_update_with_a_lost_dependency() {
    let oracle = Oracle::new().unwrap();
    let proposes = |prev| {
        let node = ReplicaNode::new(ReplicaId(2), Membership::new(3));
        let mut state = oracle.start::<Applied>(&node, DurableState::empty(3)).unwrap();
        let id = RequestId { client: CLIENT, serial: serial(1) };
        let update = Update::new(1, ts(prev), id, serial(0), Default::default());
        let view = View { round: 1, leader: node.id };
        let from_rm1 =
            |message| Input::Message(Sender::Replica(ReplicaId(1)), Message::Consensus(message));

        for input in [
            cases::closing_of_rm0([0, 1, 0]),
            from_rm1(ConsensusMessage::Forward(update)),
            from_rm1(ConsensusMessage::Joined { view, accepted: None }),
        ] {
            (state, _) = oracle.step(&node, &state, &input).unwrap();
        }
        matches!(state.consensus.phase, Phase::Leader { proposal: Some(_), .. })
    };

    assert_eq!([[0, 0, 0], [1, 0, 0]].map(proposes), [true, false]);
}
