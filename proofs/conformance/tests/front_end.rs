//! Compares every step of the clients in random runs with the proved front end. The replicas are real, and
//! this file plays the programs, the runtime of the clients and the network.

use chinwag_conformance::{ClientInput, Mismatch, Oracle};
use chinwag_models::{
    seeded_bugs::{DriverBug, EffectKind, SEEDED_BUGS, Variant},
    test_cluster::{Hook, Packet, TestClient, TestCluster},
};
use chinwag_proto::{
    Destination, Effects, Event, Message, Refusal, Sender, Timer,
    causal::{
        Cancel, ClientId, FrontEnd, FrontEndState, ReplicaId, RequestId, Routing, Serial, Timestamp,
    },
    membership::Membership,
    node::Input,
    service::{AppliedUpdate, Order, Request, Service},
};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const RUNS: u64 = 200;

/// The number of random actions in one run.
const ACTIONS: usize = 600;

const CLIENTS: usize = 3;

/// The numbers of compared steps, and of notable events in them.
type Counts = BTreeMap<&'static str, usize>;

/// A service that adds numbers. Multiples of four are forced updates, whose timestamps have a position.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Sum(u64);

impl Service for Sum {
    type Op = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, update: AppliedUpdate<'_, u64>) {
        self.0 += update.op;
    }

    fn answer(&self, (): &()) -> u64 {
        self.0
    }

    fn order(op: &u64) -> Order {
        if op.is_multiple_of(4) { Order::Forced } else { Order::Causal }
    }
}

/// A hook that ignores the replicas, because the other tests compare them.
struct Unobserved;

impl Hook<Sum> for Unobserved {
    type Failure = ();
}

struct Run<'a> {
    oracle: &'a Oracle,
    counts: &'a mut Counts,
    random: Xoshiro256PlusPlus,
    cluster: TestCluster<Sum, Unobserved>,
    /// The packets that have reached a client. Each can arrive again, however late.
    old_packets: Vec<Packet<Sum>>,
}

/// Plays the run with this seed, up to its first difference.
fn play(oracle: &Oracle, seed: u64, counts: &mut Counts) -> Result<(), Mismatch> {
    let membership = Membership::new(1 + (seed % 4) as u16);
    let cluster = TestCluster::new(membership, Variant::CORRECT, Unobserved, |_| ());
    let random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut run = Run { oracle, counts, random, cluster, old_packets: Vec::new() };

    for client in 0..CLIENTS {
        run.cluster.client(ReplicaId(0));
        run.start(client)?;
    }
    (0..ACTIONS).try_for_each(|_| run.act())
}

impl Run<'_> {
    fn act(&mut self) -> Result<(), Mismatch> {
        let client = self.below(CLIENTS);
        let number = self.recent_number(client);
        let op = self.below(1_000) as u64;
        let to = ClientId(self.below(CLIENTS) as u64);

        let input = match self.below(100) {
            0..5 => Input::Request(Request::Update(op)),
            5..11 => Input::Request(Request::Independent(op)),
            11..15 => Input::Request(Request::Query(())),
            15..17 => Input::Request(Request::Tell { to, body: vec![op as u8] }),
            17..23 => Input::Timer(Timer::Retry { number }),
            23..25 => Input::Cancel(Cancel::InFlight { number }),
            25..27 => Input::Cancel(Cancel::Queued { index: self.below(3) }),
            27..30 => self.refusal(client, number),
            // The replicas stay in period 0, so they refuse the updates of a client that is far ahead.
            30..32 => return self.step(client, ClientInput::LearnPeriod(op as u32 % 4)),
            32..35 => return self.step(client, ClientInput::Relabel(number)),
            35 if self.one_in(2) => return self.step(client, ClientInput::Resume),
            35 => return self.start(client),
            36..38 => {
                self.cluster.clients[client].state.label.time_ms += 1;
                return Ok(());
            }
            38..44 => {
                self.fire_replica_timer();
                return Ok(());
            }
            44..48 => return self.repeat_packet(),
            _ => return (0..3).try_for_each(|_| self.deliver()),
        };
        self.step(client, ClientInput::Handle(input))
    }

    /// Starts the next incarnation of a client with new settings, and often with the timestamp of a session.
    fn start(&mut self, client: usize) -> Result<(), Mismatch> {
        let mut membership = self.cluster.membership;
        if self.one_in(3) {
            membership.absent = self.below(1 << membership.replicas) as u16;
        }
        let routing = if self.one_in(4) { Routing::Any } else { Routing::Home(self.replica()) };
        let old = &self.cluster.clients[client].node;
        let mut node = FrontEnd::new(old.id, old.incarnation + 1, membership, routing);
        node.copies = 1 + self.below(3) as u16;
        node.is_shared = self.one_in(4);
        node.limits.in_flight = 1 + self.below(5);

        let source = self.below(2 * CLIENTS);
        let seen = self.cluster.clients.get(source).map(|other| other.state.ts.clone());
        let state = self.oracle.start_client(&node, &seen.unwrap_or(membership.zero()))?;

        self.count("step", true);
        self.count("a new incarnation starts", node.incarnation > 1);
        self.cluster.clients[client].node = node;
        self.cluster.clients[client].state = state;
        Ok(())
    }

    /// Returns a refusal that the replicas of this run never send, sometimes of another client's request.
    fn refusal(&mut self, client: usize, number: u64) -> Input<Sum> {
        let reasons = [
            Refusal::ReadOnly,
            Refusal::ReadOnly,
            Refusal::OutsideWindow { period: 1 },
            Refusal::MissingDependency,
            Refusal::Restored,
            Refusal::Overloaded,
            Refusal::DiskFull,
        ];
        let reason = reasons[self.below(reasons.len())];
        let owner = if self.one_in(4) { self.below(CLIENTS) } else { client };
        let serial = Serial { incarnation: self.cluster.clients[client].node.incarnation, number };
        let id = RequestId { client: ClientId(owner as u64), serial };
        Input::Message(Sender::Replica(self.replica()), Message::Refused { id, reason })
    }

    fn fire_replica_timer(&mut self) {
        let (from, to) = (self.replica(), self.replica());
        if self.one_in(4) {
            self.cluster.step_replica(from, Input::Timer(Timer::Order));
        } else {
            self.cluster.tick(from, to);
        }
    }

    /// Delivers any packet, or sometimes loses it.
    fn deliver(&mut self) -> Result<(), Mismatch> {
        if self.cluster.network.is_empty() {
            return Ok(());
        }
        let index = self.below(self.cluster.network.len());
        let packet = self.cluster.network.remove(index);
        if self.one_in(12) { Ok(()) } else { self.arrive(packet) }
    }

    fn repeat_packet(&mut self) -> Result<(), Mismatch> {
        let index = self.below(self.old_packets.len() + 1);
        self.old_packets.get(index).cloned().map_or(Ok(()), |packet| self.arrive(packet))
    }

    fn arrive(&mut self, packet: Packet<Sum>) -> Result<(), Mismatch> {
        let Sender::FrontEnd(to) = packet.to else {
            self.cluster.arrive(packet);
            return Ok(());
        };
        self.old_packets.push(packet.clone());
        self.step(to.0 as usize, ClientInput::Handle(Input::Message(packet.from, packet.message)))
    }

    /// Compares one step of a client, and sends its messages.
    fn step(&mut self, client: usize, input: ClientInput<Sum>) -> Result<(), Mismatch> {
        let TestClient { node, state: before, .. } = self.cluster.clients[client].clone();
        let (after, fx) = self.oracle.client_step(&node, &before, &input)?;

        for (event, has_happened) in events(&node, (&before, &after), &input, &fx) {
            self.count(event, has_happened);
        }
        self.cluster.clients[client].state = after;

        for (to, message) in fx.sends {
            let to = match to {
                Destination::Replica(to) => Sender::Replica(to),
                Destination::AnyReplica | Destination::AnyMember => Sender::Replica(self.replica()),
                Destination::FrontEnd(to) => Sender::FrontEnd(to),
            };
            let from = Sender::FrontEnd(node.id);
            self.cluster.network.push(Packet { number: 0, from, to, message });
        }
        Ok(())
    }

    fn count(&mut self, event: &'static str, has_happened: bool) {
        *self.counts.entry(event).or_default() += usize::from(has_happened);
    }

    /// Returns the number of a request that is mostly in flight, and otherwise the last one that was sent.
    fn recent_number(&mut self, client: usize) -> u64 {
        let index = self.below(self.cluster.clients[client].state.in_flight.len() + 1);
        let state = &self.cluster.clients[client].state;
        state.in_flight.keys().nth(index).copied().unwrap_or(state.next.saturating_sub(1))
    }

    fn replica(&mut self) -> ReplicaId {
        ReplicaId(self.below(self.cluster.replicas.len()) as u16)
    }

    fn below(&mut self, end: usize) -> usize {
        self.random.random_range(0..end)
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }
}

/// Returns the events that the runs must contain, each with whether it has happened in this step.
#[rustfmt::skip]
fn events(
    node: &FrontEnd,
    (before, after): (&FrontEndState<Sum>, &FrontEndState<Sum>),
    input: &ClientInput<Sum>,
    fx: &Effects<Sum>,
) -> Vec<(&'static str, bool)> {
    use ClientInput::{Handle, LearnPeriod, Relabel, Resume};

    let has_moved = after.contact != before.contact;
    let has_new_period = after.label != before.label;
    let has_copies = fx.sends.windows(2).any(|two| two[0].0 != two[1].0 && two[0].1 == two[1].1);
    let has_result = |is_wanted: fn(&Event<Sum>) -> bool| fx.events.iter().any(is_wanted);

    let of_input = match input {
        Handle(Input::Request(_)) => ("a request waits", after.outbox.len() > before.outbox.len()),
        Handle(Input::Timer(_)) => ("a retry goes to another replica", has_moved),
        Handle(Input::Cancel(Cancel::Queued { .. })) => ("a queued request is cancelled", after != before),
        Handle(Input::Cancel(Cancel::InFlight { .. })) => ("a sent request is cancelled", after != before),
        Handle(Input::Message(_, message)) => match message {
            Message::UpdateReply { id, .. } | Message::QueryReply { id, .. } | Message::Refused { id, .. }
                if id.serial.incarnation < node.incarnation =>
                ("an earlier incarnation gets a response", true),
            Message::UpdateReply { .. } if after.ts == before.ts =>
                ("a duplicate reply", fx.events.is_empty()),
            Message::UpdateReply { .. } => ("a late reply raises the timestamp", fx.events.is_empty()),
            Message::QueryReply { .. } => ("a late or duplicate answer", fx.events.is_empty()),
            Message::Refused { reason: Refusal::ReadOnly, .. } => ("a refusal causes a retry", has_moved),
            Message::Refused { reason: Refusal::OutsideWindow { .. }, .. } => {
                ("a refusal changes the period", has_new_period)
            }
            Message::Refused { .. } => ("another refusal", true),
            _ => ("a client's message raises the timestamp", after.ts != before.ts),
        },
        Handle(_) => unreachable!("this input is for a replica"),
        LearnPeriod(_) => ("a client learns a later period", has_new_period),
        Relabel(_) => ("a request moves to another period", after != before),
        Resume => ("a session resumes", true),
    };
    vec![
        of_input,
        ("step", true),
        ("an update goes to several replicas", has_copies),
        ("a step sends several requests", after.next > before.next + 1),
        ("an update is acknowledged", has_result(|event| matches!(event, Event::Acknowledged { .. }))),
        ("a query is answered", has_result(|event| matches!(event, Event::Answered { .. }))),
        ("a client sees a later forced update", after.ts.ordered() > before.ts.ordered()),
    ]
}

fn oracle() -> Oracle {
    Oracle::new().expect("the checked-in functions can be read")
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn steps_of_clients_equal_the_proved_ones() {
    let oracle = oracle();
    let mut counts = Counts::new();

    for seed in 0..RUNS {
        play(&oracle, seed, &mut counts)
            .unwrap_or_else(|mismatch| panic!("seed {seed}: {mismatch}"));
    }

    println!("{counts:#?}");
    assert_eq!(counts.len(), 22, "an event is missing");
    for (event, count) in counts {
        assert!(count >= 50, "too rare: {event}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn every_seeded_bug_of_a_front_end_is_found() {
    let oracle = oracle();
    let mut drivers = Vec::new();
    for bug in SEEDED_BUGS.iter() {
        let driver = bug.variant.driver;
        let is_in_front_end = matches!(
            driver,
            DriverBug::Client(_)
                | DriverBug::Drops(EffectKind::Timers | EffectKind::Reports | EffectKind::Retries)
        );
        if is_in_front_end && !drivers.contains(&driver) {
            drivers.push(driver);
        }
    }

    for driver in &drivers {
        oracle.set_seeded_bug(*driver);
        match (0..RUNS).find_map(|seed| play(&oracle, seed, &mut Counts::new()).err()) {
            Some(Mismatch::Differs { part, .. }) => println!("{driver:?}: {part}"),
            other => panic!("{driver:?}: {other:?}"),
        }
    }

    assert_eq!(drivers.len(), 18);
}

/// In Coq, an incarnation has a first serial number but no last one. This does not matter as long as a client
/// stops before its next incarnation starts.
#[test]
fn only_the_proved_client_hears_later_incarnations() {
    let node = FrontEnd::new(ClientId(0), 0, Membership::new(1), Routing::Any);
    let state = node.start::<Sum>(Timestamp::zero(1));
    let id = RequestId { client: node.id, serial: Serial { incarnation: 1, number: 0 } };
    let reply = Message::UpdateReply { id, ts: [1].into_iter().collect(), decided: None };

    let input = ClientInput::Handle(Input::Message(Sender::Replica(ReplicaId(0)), reply));
    let mismatch = oracle().client_step(&node, &state, &input).err();

    let expected = Mismatch::Differs { part: "timestamp", rust: "[]".into(), proved: "[1]".into() };
    assert_eq!(mismatch, Some(expected));
}
