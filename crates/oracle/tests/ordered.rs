//! Compares random steps of clusters that order updates with the proved functions.

use super::changes::{self, changed};
use chinwag::{
    AppliedUpdate, Order, ReplicaId, RequestId, Service, Timestamp,
    protocol::{
        Ballot, Change, ClientId, Destination, Input, LogRecord, ManagerState, Membership, Message,
        Phase, Proposal, Replica, ReplicaManager, Rules, Sender, Sequencing, Serial, Timer, Update,
        View, rules::STANDARD,
    },
};
use chinwag_models::mutants;
use chinwag_oracle::{Mismatch, Oracle};
use proptest::{
    prelude::*,
    test_runner::{Config, RngAlgorithm, TestError, TestRng, TestRunner},
};
use serde::{Deserialize, Serialize};
use std::{cell::RefCell, collections::BTreeSet, sync::Arc};

/// Steps of one run.
const STEPS_MAX: usize = 150;

/// Maximum number of messages in flight. Beyond it, the oldest are lost.
const NETWORK_MAX: usize = 60;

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

struct Node {
    manager: ReplicaManager,
    state: ManagerState<Applied>,
    checkpoint: Replica<Applied>,
    journal: Vec<Change<Applied>>,
}

/// Each client sends one update after another, and repeats the last one.
#[derive(Clone)]
struct Client {
    update: Update<Applied>,
    seen: Timestamp,
}

struct Cluster<'a> {
    oracle: &'a Oracle,
    nodes: Vec<Node>,
    clients: Vec<Client>,
    network: Vec<(Sender, Destination, Message<Applied>)>,
    next_op: u64,
    /// All proposals: position, update, and view of the leader.
    proposed: BTreeSet<(u64, RequestId, View)>,
    counts: Counts,
}

/// Numbers of events in random runs. Without these events, the comparison would miss most rules of the vote.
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
    repeats: usize,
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
        self.repeats += other.repeats;
        self.deposed += other.deposed;
    }
}

impl<'a> Cluster<'a> {
    fn new(oracle: &'a Oracle, replicas: u16, rules: &'static Rules) -> Result<Self, Mismatch> {
        let membership = Membership::of(replicas);
        let node = |id| {
            let manager = ReplicaManager::new(id, membership).with_rules(rules);
            let checkpoint = Replica::empty(replicas.into());
            let state = oracle.start_ordered(&manager, checkpoint.clone())?;
            Ok(Node { manager, state, checkpoint, journal: Vec::new() })
        };
        let client = |number: usize| {
            let id = RequestId { front_end: ClientId(number as u64), serial: Serial::default() };
            let acknowledged = Serial::default();
            let prev = membership.zero();
            Client { update: Update { id, acknowledged, prev, op: 0 }, seen: membership.zero() }
        };
        Ok(Self {
            oracle,
            nodes: membership.members().map(node).collect::<Result<_, Mismatch>>()?,
            clients: (0..CLIENTS).map(client).collect(),
            network: Vec::new(),
            next_op: 0,
            proposed: BTreeSet::new(),
            counts: Counts::default(),
        })
    }

    fn play(&mut self, (kind, choice): (u8, usize)) -> Result<(), Mismatch> {
        let nodes = self.nodes.len();
        let flying = self.network.len();
        match kind {
            0..=2 => self.update(choice % CLIENTS, choice / CLIENTS % nodes, true),
            3 => self.update(choice % CLIENTS, choice / CLIENTS % nodes, false),
            4 => self.step(choice % nodes, Input::Timer(Timer::Order)),
            5..=6 => {
                let from = choice % nodes;
                let to = choice / nodes % nodes;
                let to = ReplicaId(to as u16);
                if from == to.index() {
                    return Ok(());
                }
                self.step(from, Input::Timer(Timer::Gossip { to }))
            }
            7 => self.crash(choice % nodes),
            8 => self.query(choice % CLIENTS, choice / CLIENTS % nodes),
            9 => self.remind(choice % nodes, choice / nodes % nodes),
            _ if flying == 0 => Ok(()),
            10 => {
                self.network.remove(choice % flying);
                Ok(())
            }
            11 => {
                let packet = self.network[choice % flying].clone();
                self.deliver(packet)
            }
            // Mostly, messages arrive in order.
            12..=15 => {
                let packet = self.network.remove(choice % flying);
                self.deliver(packet)
            }
            _ => {
                let packet = self.network.remove(0);
                self.deliver(packet)
            }
        }
    }

    /// A client sends its next update, or the last one again.
    fn update(&mut self, client: usize, to: usize, new: bool) -> Result<(), Mismatch> {
        let Client { update, seen } = &mut self.clients[client];
        if new {
            self.next_op += 1;
            update.id.serial.number += 1;
            update.prev = seen.clone();
            update.op = self.next_op;
        } else if Applied::order(&update.op) == Order::Forced {
            self.counts.repeats += 1;
        }
        let id = update.id.front_end;
        let message = Message::Update(update.clone());
        self.step(to, Input::Message(Sender::FrontEnd(id), message))
    }

    /// A client sends a query that depends on all its replies.
    fn query(&mut self, client: usize, to: usize) -> Result<(), Mismatch> {
        self.next_op += 1;
        let serial = Serial { number: self.next_op, ..Serial::default() };
        // Queries have identifiers of their own, so that the last update can still be repeated.
        let front_end = ClientId((CLIENTS + client) as u64);
        let id = RequestId { front_end, serial };
        let prev = self.clients[client].seen.clone();
        let message = Message::Query { id, prev, query: () };
        self.step(to, Input::Message(Sender::FrontEnd(front_end), message))
    }

    /// A replica hears of a view that it has led, but forgotten in a power loss. No replica forgets a view
    /// here, so the test invents one. This is safe, because no replica leads it.
    fn remind(&mut self, at: usize, from: usize) -> Result<(), Mismatch> {
        let node = &self.nodes[at];
        let view =
            View { round: node.state.replica.votes().view.round + 1, leader: node.manager.id };
        let message = Message::Sequencing(Sequencing::NewView { view });
        self.step(at, Input::Message(Sender::Replica(ReplicaId(from as u16)), message))
    }

    fn deliver(
        &mut self,
        (from, to, message): (Sender, Destination, Message<Applied>),
    ) -> Result<(), Mismatch> {
        match (to, message) {
            (Destination::Replica(to), message) => {
                self.step(to.index(), Input::Message(from, message))
            }
            (Destination::FrontEnd(to), Message::UpdateReply { id, ts, .. }) => {
                let client = &mut self.clients[to.0 as usize];
                client.seen.merge(&ts);
                if id == client.update.id {
                    client.update.acknowledged = id.serial;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn step(&mut self, at: usize, input: Input<Applied>) -> Result<(), Mismatch> {
        let is_group = self.nodes.len() > 1;
        let node = &mut self.nodes[at];
        let (after, fx) = self.oracle.step_ordered(&node.manager, &node.state, &input)?;
        let leads = |state: &ManagerState<_>| matches!(state.sequencer.phase, Phase::Leader { .. });
        let is_elected = is_group && !leads(&node.state) && leads(&after);
        self.counts.elections += usize::from(is_elected);
        self.counts.compared += 1;
        let is_proposal =
            matches!(input, Input::Message(_, Message::Sequencing(Sequencing::Propose(_))));
        let is_new_view = |(_, message): &(_, Message<_>)| {
            matches!(message, Message::Sequencing(Sequencing::NewView { .. }))
        };
        self.counts.deposed += usize::from(is_proposal && fx.sends.iter().any(is_new_view));
        node.state = after;
        node.journal.extend(fx.journal.iter().cloned());
        for (_, message) in &fx.sends {
            if let Message::Sequencing(Sequencing::Propose(proposal)) = message {
                let positions = proposal.records.iter().map(|r| (r.key().seq, r.update.id));
                let view = proposal.ballot.view;
                self.proposed.extend(positions.map(|(position, id)| (position, id, view)));
            }
        }
        let from = Sender::Replica(node.manager.id);
        self.network.extend(fx.sends.into_iter().map(|(to, message)| (from, to, message)));
        let surplus = self.network.len().saturating_sub(NETWORK_MAX);
        self.network.drain(..surplus);
        Ok(())
    }

    fn crash(&mut self, at: usize) -> Result<(), Mismatch> {
        let node = &mut self.nodes[at];
        for change in node.journal.drain(..) {
            node.checkpoint.commit(node.manager.rules(), &change);
        }
        assert!(node.checkpoint == node.state.replica, "the journal restores the replica");
        node.state = self.oracle.start_ordered(&node.manager, node.checkpoint.clone())?;
        self.counts.compared += 1;
        self.counts.crashes += 1;
        Ok(())
    }

    fn counts(&self) -> Counts {
        let updates: BTreeSet<_> =
            self.proposed.iter().map(|(position, id, _)| (position, id)).collect();
        let positions: BTreeSet<_> = updates.iter().map(|(position, _)| position).collect();
        Counts {
            longest: self.forced()[0].len(),
            conflicts: updates.len() - positions.len(),
            completions: self.proposed.len() - updates.len(),
            ..self.counts
        }
    }

    /// The forced operations that each replica has applied, the longest first.
    fn forced(&self) -> Vec<Vec<u64>> {
        let forced = |op: &u64| Applied::order(op) == Order::Forced;
        let of =
            |node: &Node| node.state.replica.value().0.iter().copied().filter(forced).collect();
        let mut all: Vec<Vec<u64>> = self.nodes.iter().map(of).collect();
        all.sort_by_key(|ops| std::cmp::Reverse(ops.len()));
        all
    }
}

/// Plays random runs. Returns the numbers of their events, and the first difference.
fn play(oracle: &Oracle, rules: &'static Rules, cases: u32) -> (Counts, Option<String>) {
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let counts = RefCell::new(Counts::default());
    let steps = proptest::collection::vec((0..32_u8, any::<usize>()), 0..STEPS_MAX);
    let config =
        Config { cases, failure_persistence: None, max_shrink_iters: 0, ..Config::default() };
    let end =
        TestRunner::new_with_rng(config, rng).run(&(1..=5_u16, steps), |(replicas, steps)| {
            let run = Cluster::new(oracle, replicas, rules).and_then(|mut cluster| {
                steps.iter().try_for_each(|step| cluster.play(*step))?;
                Ok(cluster)
            });
            let cluster = run.map_err(|mismatch| TestCaseError::fail(mismatch.to_string()))?;
            counts.borrow_mut().add(cluster.counts());
            let forced = cluster.forced();
            for ops in &forced {
                prop_assert!(forced[0].starts_with(ops), "two orders: {forced:?}");
            }
            Ok(())
        });
    let difference = match end {
        Ok(()) => None,
        Err(TestError::Fail(why, run)) => Some(format!("{why}\n{run:?}")),
        Err(TestError::Abort(why)) => panic!("{why}"),
    };
    (counts.into_inner(), difference)
}

fn oracle() -> Oracle {
    Oracle::new().expect("the checked-in functions can be read")
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn steps_with_forced_updates_equal_the_proved_ones() {
    let (counts, difference) = play(&oracle(), &STANDARD, Config::default().cases.max(256));
    println!("{counts:?}");
    assert_eq!(difference, None);

    let Counts { compared, longest, elections, conflicts, completions, crashes, repeats, deposed } =
        counts;
    assert!(compared > 10_000 && longest > 5, "{counts:?}");
    assert!(elections > 200 && conflicts > 20 && completions > 40 && deposed > 20, "{counts:?}");
    assert!(crashes > 300 && repeats > 200, "{counts:?}");
}

#[test]
fn broken_votes_differ_from_the_proved_steps() {
    let oracle = oracle();
    for bug in [
        "completes the oldest proposal",
        "counts one vote as a majority",
        "ignores accepted proposals",
        "accepts proposals of old views",
        "votes without the dependencies",
    ] {
        let rules = mutants::rules_of(bug);
        assert!(play(&oracle, rules, 2_000).1.is_some(), "{bug}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn broken_proved_votes_differ_from_the_steps() {
    for (bug, change) in [
        ("asks no peer for ordered updates", changes::Change::Body("source", "o")),
        ("orders requests by identifier", changes::Change::Body("in_turn", "l")),
        ("joins a lost view without a new one", changes::Change::Skip("on_new_view", "start_view")),
    ] {
        assert!(play(&changed(&[change]), &STANDARD, 2_000).1.is_some(), "{bug}");
    }
}

/// Random runs do not reach a candidate that has a majority, but lacks the dependencies of a proposal.
#[test]
fn candidate_drops_the_same_answers_as_the_proved_one() {
    let membership = Membership::of(5);
    let manager = ReplicaManager::new(ReplicaId(0), membership);
    let old = View { round: 1, leader: ReplicaId(4) };
    let view = View { round: 2, leader: manager.id };
    let forced = |client, prev| {
        let id = RequestId { front_end: ClientId(client), serial: Serial::default() };
        Update::<Applied> { id, acknowledged: id.serial, prev, op: 1 }
    };
    let update = forced(0, membership.zero().with(old.leader, 1));
    let ts = update.prev.with(ReplicaId::SEQUENCER, 1);
    let records = vec![Arc::new(LogRecord::new(ReplicaId::SEQUENCER, ts, update))];
    let accepted = Arc::new(Proposal { ballot: Ballot { view: old, count: 1 }, records });
    let says =
        |from, vote| Input::Message(Sender::Replica(ReplicaId(from)), Message::Sequencing(vote));
    let joins = |from, accepted| says(from, Sequencing::Joined { view, accepted, barrier: 0 });
    let inputs = [
        says(4, Sequencing::NewView { view: old }),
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
        let start = oracle.start_ordered(&manager, Replica::empty(5))?;
        inputs.iter().try_fold(start, |state, input| {
            oracle.step_ordered(&manager, &state, input).map(|(after, _)| after)
        })
    };

    assert!(matches!(compare(oracle()).unwrap().sequencer.phase, Phase::Leader { .. }));
    let keeps_all = changed(&[changes::Change::Skip("on_order_timer", "usable")]);
    assert!(matches!(compare(keeps_all), Err(Mismatch::Differs { .. })));
}
