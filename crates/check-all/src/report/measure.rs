//! Measures the cost of the protocol and the delay of updates, on a few small simulated clusters. The
//! results are the same in every run.
//!
//! There is no clock. Time is counted in updates and in gossip intervals; messages take none.

use chinwag_proto::{
    ClientId, Destination, Effects, FrontEnd, FrontEndState, Input, ManagerState, Membership,
    Message, Replica, ReplicaId, ReplicaManager, Request, Routing, Sender, Service as _, Timer,
};
use chinwag_services::Counter;
use std::collections::VecDeque;

/// Updates within one gossip interval, where latency is measured.
pub const UPDATES_PER_INTERVAL: usize = 10;

/// Gossip intervals of a measured run.
const INTERVALS: usize = 40;

/// A cluster whose network delivers everything at once, in order, and one client at each of some replicas.
struct Cluster {
    replicas: Vec<(ReplicaManager, ManagerState<Counter>)>,
    clients: Vec<(FrontEnd, FrontEndState<Counter>)>,
    network: VecDeque<(Sender, Sender, Message<Counter>)>,
    messages: usize,
}

impl Cluster {
    fn new(replicas: u16, loaded: u16, configure: impl Fn(&mut ReplicaManager)) -> Self {
        let membership = Membership::of(replicas);
        let manager = |id| {
            let mut node = ReplicaManager::new(id, membership);
            configure(&mut node);
            let state = node.start(Replica::empty(replicas.into()), &mut Effects::default());
            (node, state)
        };
        let client = |home: u16| {
            let id = ClientId(home.into());
            let node = FrontEnd::new(id, 0, membership, Routing::Home(ReplicaId(home)));
            let state = node.start(membership.zero());
            (node, state)
        };
        let replicas = membership.members().map(manager).collect();
        let clients = (0..loaded).map(client).collect();
        Cluster { replicas, clients, network: VecDeque::new(), messages: 0 }
    }

    /// Sends one update from each client, and delivers all resulting messages.
    fn update(&mut self) {
        for client in 0..self.clients.len() {
            self.step_client(client, Input::Request(Request::Update(1)));
            self.deliver();
        }
    }

    /// Every gossip timer fires, and then everything arrives.
    fn gossip(&mut self) {
        for from in 0..self.replicas.len() {
            for to in self.replicas[from].0.partners.clone() {
                self.step_manager(from, Input::Timer(Timer::Gossip { to }));
            }
        }
        self.deliver();
    }

    /// How many updates a replica's value reflects.
    fn applied(&self, manager: usize) -> usize {
        self.replicas[manager].1.replica.value().answer(&()) as usize
    }

    fn deliver(&mut self) {
        while let Some((from, to, message)) = self.network.pop_front() {
            let input = Input::Message(from, message);
            match to {
                Sender::Replica(to) => self.step_manager(to.index(), input),
                Sender::FrontEnd(to) => self.step_client(to.0 as usize, input),
            }
        }
    }

    fn step_manager(&mut self, manager: usize, input: Input<Counter>) {
        let (node, state) = &mut self.replicas[manager];
        let mut fx = Effects::default();
        node.handle(state, input, &mut fx);
        let from = Sender::Replica(node.id);
        self.send(from, fx);
    }

    fn step_client(&mut self, client: usize, input: Input<Counter>) {
        let (node, state) = &mut self.clients[client];
        let mut fx = Effects::default();
        node.handle(state, input, &mut fx);
        let from = Sender::FrontEnd(node.id);
        self.send(from, fx);
    }

    fn send(&mut self, from: Sender, fx: Effects<Counter>) {
        for (to, message) in fx.sends {
            let to = match to {
                Destination::Replica(to) => Sender::Replica(to),
                Destination::AnyReplica | Destination::AnyMember => Sender::Replica(ReplicaId(0)),
                Destination::FrontEnd(to) => Sender::FrontEnd(to),
            };
            self.messages += 1;
            self.network.push_back((from, to, message));
        }
    }
}

/// Messages for each update, while every replica of `replicas` takes full batches of `batch`.
pub fn messages_per_update(replicas: u16, batch: u32) -> f64 {
    let mut cluster = Cluster::new(replicas, replicas, |manager| manager.batch = batch);
    let rounds = 2 * batch as usize;
    for _ in 0..rounds {
        cluster.update();
    }
    cluster.messages as f64 / (rounds * usize::from(replicas)) as f64
}

/// The number of messages according to the paper: request, reply, and a share of the gossip.
pub fn messages_by_formula(replicas: u16, batch: u32) -> f64 {
    2.0 + f64::from(replicas - 1) / f64::from(batch)
}

/// How long updates of one of three replicas take to another, on average, in gossip intervals.
pub fn latency(batch: u32) -> f64 {
    let mut cluster = Cluster::new(3, 1, |manager| manager.batch = batch);
    let mut waited = 0;
    let mut arrived = 0;
    let updates = INTERVALS * UPDATES_PER_INTERVAL;
    for sent in 1..=updates {
        cluster.update();
        if sent % UPDATES_PER_INTERVAL == 0 {
            cluster.gossip();
        }
        let now = cluster.applied(1);
        waited += (arrived + 1..=now).map(|update| sent - update).sum::<usize>();
        arrived = now;
    }
    waited as f64 / arrived as f64 / UPDATES_PER_INTERVAL as f64
}

/// The gossip partners in the measurement of delays.
#[derive(Clone, Copy, Debug)]
pub enum Topology {
    /// Each replica sends gossip to all others.
    Mesh,
    /// Each replica sends gossip to the next one.
    Ring,
}

/// By how many updates the last of four replicas is behind the first, on average, if the first takes one
/// update at a time and gossip goes out after every `interval` of them.
pub fn staleness(shape: Topology, interval: usize) -> f64 {
    let mut cluster = Cluster::new(4, 1, |manager| {
        if let Topology::Ring = shape {
            manager.partners = vec![ReplicaId((manager.id.0 + 1) % 4)];
            manager.relays = true;
        }
    });
    let warm = 10 * interval;
    let updates = INTERVALS * interval;
    let mut behind = 0;
    for sent in 1..=updates {
        cluster.update();
        if sent % interval == 0 {
            cluster.gossip();
        }
        behind += if sent > warm { sent - cluster.applied(3) } else { 0 };
    }
    behind as f64 / (updates - warm) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_cost_matches_the_formula() {
        for replicas in [2, 3, 5, 10] {
            for batch in [1, 4, 10] {
                let is = messages_per_update(replicas, batch);
                let says = messages_by_formula(replicas, batch);
                assert!((is - says).abs() < 1e-9, "R={replicas}, G={batch}: {is}, not {says}");
            }
        }
    }

    #[test]
    fn gossip_delay_is_half_a_batch_or_interval() {
        assert_eq!([1, 5, 10].map(latency), [0.0, 0.2, 0.45]);
        assert_eq!(latency(1000), 0.45, "the timer does not wait for a batch");
        assert_eq!(staleness(Topology::Mesh, 10), 4.5);
        assert_eq!(staleness(Topology::Ring, 10), 24.5, "two intervals more, for two hops more");
    }
}
