//! Ordered updates: random schedules in which replicas crash, and messages are lost, repeated and delayed.

use chinwag_models::{
    mutants::{self, Variant},
    test_cluster::{Hook, TestCluster, TestReplica},
};
use chinwag_proto::{
    AppliedUpdate, Ballot, ClientId, Destination, Effects, Event, FrontEndState, Input, LogRecord,
    Membership, Message, Order, Proposal, Replica, ReplicaId, ReplicaManager, RequestId, Routing,
    Rules, Sender, Sequencing, Service, Timer, Timestamp, Update, View, rules::STANDARD,
};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// A cinema. Any client may add a seat at any time. Each seat is sold once.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Cinema {
    seats: BTreeSet<u8>,
    /// Each sale and refusal, in the order in which it was applied.
    sales: Vec<(RequestId, Ticket)>,
    /// Whether a seat was sold twice, or before it was added.
    is_wrong: bool,
    /// The seats at each count.
    counts: Vec<(RequestId, BTreeSet<u8>)>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
enum Ticket {
    Add(u8),
    Buy(u8),
    SoldOut(u8),
    /// Counts the seats. The result must be the same everywhere, although anybody may add seats.
    Count,
}

impl Service for Cinema {
    type Op = Ticket;
    type Query = ();
    type Answer = usize;

    fn apply(&mut self, update: AppliedUpdate<'_, Ticket>) {
        match *update.op {
            Ticket::Add(process) => {
                self.seats.insert(process);
                return;
            }
            Ticket::Buy(process) => {
                let is_sold = self.sales.iter().any(|(_, sold)| *sold == Ticket::Buy(process));
                self.is_wrong |= is_sold || !self.seats.contains(&process);
            }
            Ticket::SoldOut(_) => {}
            Ticket::Count => {
                self.counts.push((update.id, self.seats.clone()));
                return;
            }
        }
        self.sales.push((update.id, update.op.clone()));
    }

    fn answer(&self, (): &()) -> usize {
        self.sales.len()
    }

    fn order(op: &Ticket) -> Order {
        match op {
            Ticket::Add(_) => Order::Causal,
            Ticket::Buy(_) | Ticket::SoldOut(_) => Order::Forced,
            Ticket::Count => Order::Immediate,
        }
    }

    fn fence() -> Option<Ticket> {
        Some(Ticket::SoldOut(u8::MAX))
    }

    fn decide(&self, so_far: &[Ticket], op: &Ticket) -> Ticket {
        let Ticket::Buy(process) = *op else { return op.clone() };
        let is_sold = so_far.contains(op) || self.sales.iter().any(|(_, sold)| sold == op);
        if is_sold || !self.seats.contains(&process) {
            Ticket::SoldOut(process)
        } else {
            op.clone()
        }
    }
}

type Cluster = TestCluster<Cinema, Outcomes>;

/// The outcomes that the clients received.
#[derive(Default)]
struct Outcomes(BTreeMap<RequestId, Ticket>);

impl Hook<Cinema> for Outcomes {
    type Failure = &'static str;

    fn before_crash(
        &mut self,
        replica: &TestReplica<Cinema>,
        recovered: &Replica<Cinema>,
    ) -> Result<(), &'static str> {
        if recovered == replica.durable() {
            Ok(())
        } else {
            Err("the journal restores the replica")
        }
    }

    fn after_client_step(
        &mut self,
        _: usize,
        _: &Timestamp,
        _: &FrontEndState<Cinema>,
        fx: &Effects<Cinema>,
    ) {
        for event in &fx.events {
            if let Event::Acknowledged { id, decided: Some(decided), .. } = event {
                self.0.insert(*id, decided.clone());
            }
        }
    }
}

fn step(cluster: &mut Cluster, rng: &mut Xoshiro256PlusPlus, faults: bool) {
    let replicas = cluster.replicas.len();
    let id = ReplicaId(rng.random_range(0..replicas as u16));
    let replica = &cluster.replicas[id.index()];
    let client = rng.random_range(0..cluster.clients.len());
    match rng.random_range(0..100) {
        0..6 if faults => {
            let seat = rng.random_range(0..4);
            let op = match rng.random_range(0..8) {
                0..3 => Ticket::Add(seat),
                3 => Ticket::Count,
                _ => Ticket::Buy(seat),
            };
            cluster.update(client, op);
        }
        6..13 => cluster.retry(client),
        13..25 => {
            let due = replica.timers.iter().copied().nth(rng.random_range(0..replicas));
            if let Some(timer) =
                due.filter(|timer| *timer != Timer::Order || rng.random_ratio(1, 3))
            {
                cluster.step_replica(id, Input::Timer(timer));
            }
        }
        25 if faults => cluster.crash(id),
        26..29 if replica.state.is_none() => {
            if cluster.membership.is_member(id) {
                cluster.recover(id);
            }
        }
        _ if cluster.network.is_empty() => {}
        _ => {
            let index = rng.random_range(0..cluster.network.len());
            let repeats = faults && rng.random_ratio(1, 12) || cluster.network.len() > 1_000;
            let mut packet = if repeats {
                cluster.network[index].clone()
            } else {
                cluster.network.swap_remove(index)
            };
            if let Sender::FrontEnd(_) = packet.from {
                packet.to = Sender::Replica(id);
            }
            if !(faults && rng.random_ratio(1, 8)) {
                cluster.arrive(packet);
            }
        }
    }
}

/// Returns the first violated property.
fn check(cluster: &Cluster) -> Result<(), &'static str> {
    cluster.check()?;
    let outcomes = &cluster.hook.0;
    let disks = || cluster.replicas.iter().map(TestReplica::durable);
    let sales = || disks().map(|disk| &disk.value().sales);
    let counts = || disks().map(|disk| &disk.value().counts);
    let require = |holds: bool, property| if holds { Ok(()) } else { Err(property) };
    require(sales().all(|a| sales().all(|b| a.iter().zip(b).all(|(a, b)| a == b))), "one order")?;
    require(disks().all(|disk| !disk.value().is_wrong), "sold once")?;
    require(counts().all(|a| counts().all(|b| a.iter().zip(b).all(|(a, b)| a == b))), "one place")?;
    for (id, _) in outcomes.iter().filter(|(_, outcome)| **outcome == Ticket::Count) {
        for member in cluster.membership.members() {
            let counts = &cluster.replicas[member.index()].durable().value().counts;
            require(counts.iter().any(|(at, _)| at == id), "everywhere before the reply")?;
        }
    }
    let was_told = |(id, ticket): &(RequestId, Ticket)| {
        outcomes.get(id).is_none_or(|outcome| outcome == ticket)
    };
    require(sales().flatten().all(was_told), "one outcome")?;
    require(disks().all(|disk| disk.is_sound()), "sound")
}

fn is_idle(cluster: &Cluster) -> bool {
    let mut disks = cluster.replicas.iter().map(TestReplica::durable);
    let first = cluster.replicas[0].durable().value_ts();
    cluster.clients.iter().all(|client| client.is_idle())
        && disks.all(|disk| disk.value_ts() == first && disk.log_len() == 0)
}

/// Runs one schedule with faults, and then without faults until all updates are complete. Returns the
/// violated property, if any.
fn run(seed: u64, replicas: u16, rules: &'static Rules) -> Result<usize, &'static str> {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut cluster = Cluster::new(
        Membership::of(replicas),
        Variant { rules, ..Variant::CORRECT },
        Outcomes::default(),
        |_| (),
    );
    for _ in 0..3 {
        cluster.client_with(Routing::Any, |_| ());
    }
    for _ in 0..500 {
        step(&mut cluster, &mut rng, true);
        check(&cluster)?;
    }
    for _ in 0..50_000 {
        step(&mut cluster, &mut rng, false);
        if is_idle(&cluster) {
            return check(&cluster).map(|()| cluster.hook.0.len());
        }
    }
    Err("every request gets its reply, and the replicas become idle")
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn ordered_updates_have_one_order_and_one_outcome() {
    for replicas in [1, 2, 3, 5] {
        let told = (0..150).map(|seed| run(seed, replicas, &STANDARD));
        let told = told.sum::<Result<usize, _>>().unwrap_or_else(|broken| {
            panic!("{replicas} replicas: {broken}");
        });
        assert!(told > 1_000, "only {told} requests were answered");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn without_any_of_its_rules_the_vote_fails() {
    for bug in [
        "orders a request twice",
        "omits the leader's dependencies",
        "counts one vote as a majority",
        "completes the oldest proposal",
        "ignores accepted proposals",
        "accepts proposals of old views",
        "ignores its barrier",
        "waits for a majority of barriers",
        "proposes before it has caught up",
        "replies before all have applied",
    ] {
        let rules = mutants::rules_of(bug);
        let found =
            (0..20_000).find_map(|seed| run(seed, 3, rules).err().map(|broken| (seed, broken)));
        let (seed, broken) = found.unwrap_or_else(|| panic!("{bug}: not found"));
        println!("{bug}: seed {seed} violates {broken:?}");
    }
}

/// An ordered update whose dependencies never arrive does not delay others. A replica also votes for no
/// proposal whose dependencies it lacks, because they could be lost forever with the leader.
#[test]
fn missing_dependencies_delay_nothing_else() {
    let membership = Membership::of(3);
    let [leader, voter] = [0, 1].map(|id| ReplicaManager::new(ReplicaId(id), membership));
    let [mut leads, mut votes] = [&leader, &voter]
        .map(|node| node.start(Replica::<Cinema>::empty(3), &mut Effects::default()));
    let lost = membership.zero().with(ReplicaId(2), 1);
    let sell = |client, prev: &Timestamp| {
        let id = RequestId { client: ClientId(client), serial: Default::default() };
        let update = Update {
            id,
            period: 0,
            acknowledged: id.serial,
            prev: prev.clone(),
            op: Ticket::Buy(1),
            time_ms: 0,
        };
        Input::Message(Sender::FrontEnd(id.client), Message::Update(update))
    };
    let mut fx = Effects::default();
    leader.handle(&mut leads, sell(1, &lost), &mut fx);
    leader.handle(&mut leads, sell(2, &membership.zero()), &mut fx);
    let from = |id: &ReplicaManager| Sender::Replica(id.id);
    // Delivers the messages between the two replicas until there are none.
    let mut sender = 0;
    let mut sends = fx.sends;
    while !sends.is_empty() {
        let (from, node, state) = match sender {
            0 => (from(&leader), &voter, &mut votes),
            _ => (from(&voter), &leader, &mut leads),
        };
        let mut fx = Effects::default();
        for (to, message) in sends {
            if to == Destination::Replica(node.id) {
                node.handle(state, Input::Message(from, message), &mut fx);
            }
        }
        sender = 1 - sender;
        sends = fx.sends;
    }
    assert_eq!(votes.replica.value().sales.len(), 1, "the other update is applied");
    assert_eq!(leads.sequencer.requests.len(), 1, "this one waits");

    let ballot = Ballot { view: View { round: 9, leader: leader.id }, count: 1 };
    let prev = lost.with(ReplicaId::SEQUENCER, 1);
    let id = RequestId { client: ClientId(3), serial: Default::default() };
    let update =
        Update { id, period: 0, acknowledged: id.serial, prev, op: Ticket::Buy(2), time_ms: 0 };
    let ts = update.prev.with(ReplicaId::SEQUENCER, 2);
    let record = Arc::new(LogRecord::new(ReplicaId::SEQUENCER, ts, update));
    let proposal = Arc::new(Proposal { group: None, ballot, records: vec![record] });
    let mut fx = Effects::default();
    let propose = Message::Sequencing(Sequencing::Propose(proposal));
    voter.handle(&mut votes, Input::Message(from(&leader), propose), &mut fx);
    let kinds: Vec<_> = fx.sends.iter().map(|(_, message)| message.kind()).collect();
    assert_eq!(kinds, ["pull"]);
}

#[test]
fn a_single_replica_orders_alone() {
    let node = ReplicaManager::new(ReplicaId(0), Membership::of(1));
    let mut fx = Effects::default();
    let mut state = node.start(Replica::<Cinema>::empty(1), &mut fx);
    let id = RequestId { client: ClientId(7), serial: Default::default() };
    let prev = Membership::of(1).zero();
    let update =
        Update { id, period: 0, acknowledged: id.serial, prev, op: Ticket::Buy(1), time_ms: 0 };
    let input = Input::Message(Sender::FrontEnd(id.client), Message::Update(update));

    node.handle(&mut state, input, &mut fx);

    assert_eq!(state.replica.value().sales, [(id, Ticket::SoldOut(1))]);
    let reply = fx.sends.iter().find_map(|(_, message)| match message {
        Message::UpdateReply { decided, .. } => decided.clone(),
        _ => None,
    });
    assert_eq!(reply, Some(Ticket::SoldOut(1)));
}
