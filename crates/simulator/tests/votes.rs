//! Ordered updates: random schedules in which replicas crash, and messages are lost, repeated and delayed.

use chinwag::{
    AppliedUpdate, Order, ReplicaId, RequestId, Service, Timestamp,
    protocol::{
        Ballot, ClientId, Destination, Effects, Event, FrontEnd, FrontEndState, Input, LogRecord,
        ManagerState, Membership, Message, Proposal, Replica, ReplicaManager, Request, Routing,
        Rules, Sender, Sequencing, Timer, Update, View, rules::STANDARD,
    },
};
use chinwag_models::mutants;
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

/// A random number generator with repeatable choices.
struct Choices(u64);

impl Choices {
    fn below(&mut self, n: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 33) as usize % n
    }

    fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }
}

/// Whether a replica is replaced during a run, and whose promises the new one takes over.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Replaces {
    NoWorkload,
    WithVotesOfAll,
    WithVotesOfOne,
}

struct Cluster {
    nodes: Vec<ReplicaManager>,
    /// `None` while a replica is down.
    states: Vec<Option<ManagerState<Cinema>>>,
    disks: Vec<Replica<Cinema>>,
    timers: Vec<BTreeSet<Timer>>,
    clients: Vec<(FrontEnd, FrontEndState<Cinema>)>,
    network: Vec<(Sender, Destination, Message<Cinema>)>,
    /// The outcomes that the clients received.
    outcomes: BTreeMap<RequestId, Ticket>,
    /// A client was told of a count that a replica did not have.
    is_early: bool,
}

impl Cluster {
    fn new(replicas: u16, clients: u64, rules: &'static Rules) -> Self {
        let membership = Membership::of(replicas);
        let node = |id| ReplicaManager::new(id, membership).with_rules(rules);
        let client = |id| {
            let front_end = FrontEnd::new(ClientId(id), 0, membership, Routing::Any);
            let state = front_end.start(membership.zero());
            (front_end, state)
        };
        let mut cluster = Self {
            nodes: membership.members().map(node).collect(),
            states: membership.members().map(|_| None).collect(),
            disks: membership.members().map(|_| Replica::empty(replicas.into())).collect(),
            timers: membership.members().map(|_| BTreeSet::new()).collect(),
            clients: (0..clients).map(client).collect(),
            network: Vec::new(),
            outcomes: BTreeMap::new(),
            is_early: false,
        };
        for id in 0..cluster.nodes.len() {
            cluster.start(id);
        }
        cluster
    }

    fn start(&mut self, id: usize) {
        let mut fx = Effects::default();
        self.states[id] = Some(self.nodes[id].start(self.disks[id].clone(), &mut fx));
        self.timers[id].clear();
        self.carry_out(id, fx);
    }

    /// Replaces a replica. All others record this at once, and its clients begin new sessions.
    fn replace(&mut self, old: usize, source: usize, replaces: Replaces) {
        let membership = self.nodes[old].membership.replacing(ReplicaId(old as u16)).unwrap();
        let rules = self.nodes[old].rules();
        let wide = |disk: &Replica<Cinema>| disk.widened(membership.writable.into());
        self.disks = self.disks.iter().map(wide).collect();
        let mut copy = self.disks[source].clone();
        if replaces == Replaces::WithVotesOfAll {
            let others = self.disks.iter().enumerate().filter(|(id, _)| *id != old);
            copy.add_votes(others.map(|(_, disk)| disk.votes()));
        }
        self.disks.push(copy);
        let node = |id| ReplicaManager::new(id, membership).with_rules(rules);
        self.nodes = membership.places().map(node).collect();
        self.states = membership.places().map(|_| None).collect();
        self.timers = membership.places().map(|_| BTreeSet::new()).collect();
        self.network.clear();
        for (id, (front_end, state)) in (0..).zip(&mut self.clients) {
            *front_end = FrontEnd::new(ClientId(id), 1, membership, Routing::Any);
            *state = front_end.start(membership.zero());
        }
        for id in membership.members() {
            self.start(id.index());
        }
    }

    fn carry_out(&mut self, id: usize, fx: Effects<Cinema>) {
        let rules = self.nodes[id].rules();
        for change in &fx.journal {
            self.disks[id].commit(rules, change);
        }
        self.timers[id].extend(fx.start_timers);
        let me = Sender::Replica(ReplicaId(id as u16));
        self.network.extend(fx.sends.into_iter().map(|(to, message)| (me, to, message)));
    }

    fn replica(&mut self, id: usize, input: Input<Cinema>) {
        let Some(state) = &mut self.states[id] else { return };
        let mut fx = Effects::default();
        self.nodes[id].handle(state, input, &mut fx);
        self.carry_out(id, fx);
    }

    fn client(&mut self, id: usize, input: Input<Cinema>) {
        let mut fx = Effects::default();
        let (front_end, state) = &mut self.clients[id];
        front_end.handle(state, input, &mut fx);
        for event in fx.events {
            if let Event::Acknowledged { id, decided: Some(decided), .. } = event {
                let membership = self.nodes[0].membership;
                let has =
                    |disk: &Replica<Cinema>| disk.value().counts.iter().any(|(at, _)| *at == id);
                let has_count = |member: ReplicaId| has(&self.disks[member.index()]);
                self.is_early |= decided == Ticket::Count && !membership.members().all(has_count);
                self.outcomes.insert(id, decided);
            }
        }
        let me = Sender::FrontEnd(ClientId(id as u64));
        self.network.extend(fx.sends.into_iter().map(|(to, message)| (me, to, message)));
    }

    fn step(&mut self, choices: &mut Choices, faults: bool) {
        let replica = choices.below(self.nodes.len());
        let client = choices.below(self.clients.len());
        match choices.below(100) {
            0..6 if faults => {
                let process = choices.below(4) as u8;
                let op = match choices.below(8) {
                    0..3 => Ticket::Add(process),
                    3 => Ticket::Count,
                    _ => Ticket::Buy(process),
                };
                self.client(client, Input::Request(Request::Update(op)));
            }
            6..13 => {
                let open = self.clients[client].1.in_flight.keys().next().copied();
                let retry = |number| Input::Timer(Timer::Retry { number });
                if let Some(number) = open {
                    self.client(client, retry(number));
                }
            }
            13..25 => {
                let due = self.timers[replica].iter().copied().nth(choices.below(self.nodes.len()));
                if let Some(timer) = due.filter(|timer| *timer != Timer::Order || choices.one_in(3))
                {
                    self.timers[replica].remove(&timer);
                    self.replica(replica, Input::Timer(timer));
                }
            }
            25 if faults => self.states[replica] = None,
            26..29 if self.states[replica].is_none() => {
                if self.nodes[replica].membership.is_member(ReplicaId(replica as u16)) {
                    self.start(replica);
                }
            }
            _ if self.network.is_empty() => {}
            _ => {
                let place = choices.below(self.network.len());
                let repeats = faults && choices.one_in(12) || self.network.len() > 1_000;
                let (from, to, message) = if repeats {
                    self.network[place].clone()
                } else {
                    self.network.swap_remove(place)
                };
                match to {
                    _ if faults && choices.one_in(8) => {}
                    Destination::FrontEnd(to) => {
                        self.client(to.0 as usize, Input::Message(from, message));
                    }
                    Destination::Replica(to) => {
                        self.replica(to.index(), Input::Message(from, message));
                    }
                    _ => self.replica(replica, Input::Message(from, message)),
                }
            }
        }
    }

    fn violation(&self) -> Option<&'static str> {
        let sales = || self.disks.iter().map(|disk| &disk.value().sales);
        let counts = || self.disks.iter().map(|disk| &disk.value().counts);
        let same = |a: &Vec<_>, b: &Vec<_>| a.iter().zip(b).all(|(a, b)| a == b);
        let agree = |a: &Vec<_>, b: &Vec<_>| a.iter().zip(b).all(|(a, b)| a == b);
        let told = |(id, ticket): &(RequestId, Ticket)| {
            self.outcomes.get(id).is_none_or(|outcome| outcome == ticket)
        };
        match () {
            () if !sales().all(|a| sales().all(|b| agree(a, b))) => Some("one order"),
            () if self.disks.iter().any(|disk| disk.value().is_wrong) => Some("sold once"),
            () if !counts().all(|a| counts().all(|b| same(a, b))) => Some("one place"),
            () if self.is_early => Some("everywhere before the reply"),
            () if !sales().flatten().all(told) => Some("one outcome"),
            () if !self.disks.iter().all(|disk| disk.is_sound(self.nodes.len())) => Some("passed"),
            () => None,
        }
    }

    fn is_idle(&self) -> bool {
        let first = self.disks[0].value_ts();
        self.clients
            .iter()
            .all(|(_, client)| client.in_flight.is_empty() && client.outbox.is_empty())
            && self.disks.iter().all(|disk| disk.value_ts() == first && disk.log().len() == 0)
    }
}

/// Runs one schedule with faults, and then without faults until all updates are complete. Returns the
/// violated property, if any.
fn run(seed: u64, replicas: u16, rules: &'static Rules) -> Result<usize, &'static str> {
    run_replacing(seed, replicas, rules, Replaces::NoWorkload)
}

fn run_replacing(
    seed: u64,
    replicas: u16,
    rules: &'static Rules,
    replaces: Replaces,
) -> Result<usize, &'static str> {
    let mut choices = Choices(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1);
    let mut cluster = Cluster::new(replicas, 3, rules);
    for step in 0..500 {
        if step == 250 && replaces != Replaces::NoWorkload {
            let old = choices.below(replicas.into());
            let next = choices.below(usize::from(replicas) - 1);
            cluster.replace(old, (old + 1 + next) % usize::from(replicas), replaces);
        }
        cluster.step(&mut choices, true);
        cluster.violation().map_or(Ok(()), Err)?;
    }
    if replaces != Replaces::NoWorkload {
        // Updates that depend on lost ones of the old replica wait forever, so the cluster never becomes
        // idle.
        return Ok(cluster.outcomes.len());
    }
    for _ in 0..50_000 {
        cluster.step(&mut choices, false);
        if cluster.is_idle() {
            return cluster.violation().map_or(Ok(cluster.outcomes.len()), Err);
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

/// The replaced replica can have accepted a chosen proposal that only one other replica has accepted.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn replacement_inherits_the_votes_of_all_members() {
    for replicas in [2, 3, 5] {
        let run = |seed| run_replacing(seed, replicas, &STANDARD, Replaces::WithVotesOfAll);
        let told = (0..2_000).map(run).sum::<Result<usize, _>>();
        assert!(told.unwrap_or_else(|broken| panic!("{replicas} replicas: {broken}")) > 1_000);
    }
    let found = (0..20_000)
        .find_map(|seed| run_replacing(seed, 3, &STANDARD, Replaces::WithVotesOfOne).err());
    assert!(found.is_some(), "the votes of one member are enough");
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
        let id = RequestId { front_end: ClientId(client), serial: Default::default() };
        let update = Update { id, acknowledged: id.serial, prev: prev.clone(), op: Ticket::Buy(1) };
        Input::Message(Sender::FrontEnd(id.front_end), Message::Update(update))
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
    let id = RequestId { front_end: ClientId(3), serial: Default::default() };
    let update = Update { id, acknowledged: id.serial, prev, op: Ticket::Buy(2) };
    let ts = update.prev.with(ReplicaId::SEQUENCER, 2);
    let record = Arc::new(LogRecord::new(ReplicaId::SEQUENCER, ts, update));
    let proposal = Arc::new(Proposal { ballot, records: vec![record] });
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
    let id = RequestId { front_end: ClientId(7), serial: Default::default() };
    let prev = Membership::of(1).zero();
    let update = Update { id, acknowledged: id.serial, prev, op: Ticket::Buy(1) };
    let input = Input::Message(Sender::FrontEnd(id.front_end), Message::Update(update));

    node.handle(&mut state, input, &mut fx);

    assert_eq!(state.replica.value().sales, [(id, Ticket::SoldOut(1))]);
    let reply = fx.sends.iter().find_map(|(_, message)| match message {
        Message::UpdateReply { decided, .. } => decided.clone(),
        _ => None,
    });
    assert_eq!(reply, Some(Ticket::SoldOut(1)));
}
