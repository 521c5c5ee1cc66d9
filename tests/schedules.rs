//! Random schedules: every step keeps the invariants of `common::ghost`, and all replicas converge after the
//! faults end.
//!
//! A failing schedule is reduced, and printed as the list of its events. To run more schedules:
//! `PROPTEST_CASES=20000 cargo test --release --test library schedules`.

use crate::common;
use chinwag::{
    ReplicaId,
    protocol::{Membership, Message, ReplicaManager, Request, Routing, Sender},
};
use common::*;
use proptest::prelude::*;

/// The members of the cluster.
#[derive(Clone, Debug)]
struct Setting {
    writable: u16,
    read_only: u16,
    clients: usize,
    copies: u16,
    batch: u32,
    pulls: bool,
    ring: bool,
    relays: bool,
}

/// The next event. Numbers are taken modulo the number of candidates.
#[derive(Clone, Debug)]
enum Happening {
    Update(usize),
    Independent(usize),
    Query(usize),
    Tell(usize, usize),
    Turn(usize, u16),
    Retry(usize),
    Restart(usize),
    Deliver(usize),
    DeliverRecent(usize),
    Drop(usize),
    Duplicate(usize),
    Fragment(usize, usize),
    Tick(u16, u16),
    Gossip(u16, u16),
    Crash(u16),
    Recover(u16),
}

fn setting() -> impl Strategy<Value = Setting> {
    let membership = (2..=4u16, 0..=2u16, 1..=3usize, 1..=2u16);
    let ways = (0..=3u32, any::<bool>(), any::<bool>(), any::<bool>());
    (membership, ways).prop_map(|((writable, read_only, clients, copies), ways)| {
        let (batch, pulls, ring, relays) = ways;
        let relays = relays || ring;
        Setting { writable, read_only, clients, copies, batch, pulls, ring, relays }
    })
}

fn happening() -> impl Strategy<Value = Happening> {
    use Happening::*;
    let n = 0..64usize;
    let m = 0..8u16;
    prop_oneof![
        5 => n.clone().prop_map(Update),
        1 => n.clone().prop_map(Independent),
        2 => n.clone().prop_map(Query),
        1 => (n.clone(), n.clone()).prop_map(|(a, b)| Tell(a, b)),
        2 => (n.clone(), m.clone()).prop_map(|(a, b)| Turn(a, b)),
        2 => n.clone().prop_map(Retry),
        1 => n.clone().prop_map(Restart),
        12 => n.clone().prop_map(Deliver),
        8 => n.clone().prop_map(DeliverRecent),
        2 => n.clone().prop_map(Drop),
        2 => n.clone().prop_map(Duplicate),
        2 => (n.clone(), 1..3usize).prop_map(|(a, b)| Fragment(a, b)),
        6 => (m.clone(), m.clone()).prop_map(|(a, b)| Tick(a, b)),
        6 => (m.clone(), m.clone()).prop_map(|(a, b)| Gossip(a, b)),
        1 => m.clone().prop_map(Crash),
        1 => m.prop_map(Recover),
    ]
}

fn build(setting: &Setting) -> Cluster {
    let Setting { writable, read_only, .. } = *setting;
    let membership = Membership::of(writable).and_read_only(read_only);
    let mut cluster = Cluster::build(membership, |manager: &mut ReplicaManager| {
        manager.batch = setting.batch;
        manager.pulls = setting.pulls;
        manager.relays = setting.relays;
        let me = manager.id.0;
        if setting.ring {
            let read_only = membership.members().filter(|peer| !membership.is_writable(*peer));
            manager.partners = if membership.is_writable(manager.id) {
                std::iter::once(ReplicaId((me + 1) % writable)).chain(read_only).collect()
            } else {
                // This replica must ask for the tables that the ring relays.
                vec![ReplicaId(0)]
            };
        }
        if setting.relays && !setting.ring && !membership.is_writable(manager.id) {
            manager.partners = vec![ReplicaId(0)];
        }
    });
    for client in 0..setting.clients {
        let home = ReplicaId(client as u16 % membership.replicas);
        cluster.client_with(Routing::Home(home), |party| party.copies = setting.copies);
    }
    cluster
}

struct Run {
    cluster: Cluster,
    texts: usize,
}

impl Run {
    fn text(&mut self) -> String {
        self.texts += 1;
        format!("u{}", self.texts)
    }

    fn packet(&self, n: usize) -> Option<usize> {
        let flying = self.cluster.network.len();
        (flying > 0).then(|| n % flying)
    }

    fn play(&mut self, happening: &Happening) {
        let clients = self.cluster.clients.len();
        let managers = self.cluster.membership.replicas;
        let manager = |n: u16| ReplicaId(n % managers);
        match *happening {
            Happening::Update(n) => {
                let op = self.text();
                {
                    self.cluster.request(n % clients, Request::Update(op));
                }
            }
            Happening::Independent(n) => {
                let op = self.text();
                {
                    self.cluster.request(n % clients, Request::Independent(op));
                }
            }
            Happening::Query(n) => {
                self.cluster.request(n % clients, Request::Query(()));
            }
            Happening::Tell(a, b) => self.cluster.tell(a % clients, b % clients, "look"),
            Happening::Turn(n, to) => self.cluster.turn_to(n % clients, manager(to)),
            Happening::Retry(n) => self.cluster.retry(n % clients),
            Happening::Restart(n) => self.cluster.restart_client(n % clients),
            Happening::Deliver(n) => {
                if let Some(i) = self.packet(n) {
                    self.cluster.deliver(i);
                }
            }
            Happening::DeliverRecent(n) => {
                let flying = self.cluster.network.len();
                let recent = self.packet(n % 4).map(|i| flying - 1 - i);
                if let Some(i) = recent {
                    self.cluster.deliver(i);
                }
            }
            Happening::Drop(n) => {
                if let Some(i) = self.packet(n) {
                    self.cluster.network.remove(i);
                }
            }
            Happening::Duplicate(n) => {
                if let Some(i) = self.packet(n) {
                    let copy = self.cluster.network[i].clone();
                    self.cluster.network.push(copy);
                }
            }
            Happening::Fragment(n, size) => {
                if let Some(i) = self.packet(n) {
                    self.fragment(i, size);
                }
            }
            Happening::Tick(a, b) if manager(a) != manager(b) => {
                self.cluster.tick(manager(a), manager(b));
            }
            Happening::Gossip(a, b) if manager(a) != manager(b) => {
                self.cluster.gossip(manager(a), manager(b));
            }
            Happening::Tick(..) | Happening::Gossip(..) => {}
            Happening::Crash(n) => self.cluster.crash(manager(n)),
            Happening::Recover(n) => {
                if self.cluster.managers[manager(n).index()].state.is_none() {
                    self.cluster.recover(manager(n));
                }
            }
        }
    }

    fn fragment(&mut self, index: usize, size: usize) {
        let packet = self.cluster.network[index].clone();
        let Message::Gossip(gossip) = packet.message else { return };
        self.cluster.network.remove(index);
        for fragment in gossip.fragments(size, |_| 1) {
            let message = Message::Gossip(fragment);
            self.cluster.network.push(Packet { message, seen: Texts::new(), ..packet });
        }
    }

    /// Restarts all replicas, ends all faults, and fires timers.
    fn heal(&mut self) {
        for manager in self.cluster.membership.members() {
            if self.cluster.managers[manager.index()].state.is_none() {
                self.cluster.recover(manager);
            }
        }
        for _ in 0..20 {
            self.cluster.settle();
            let busy = |c: &Client| !c.state.in_flight.is_empty() || !c.state.outbox.is_empty();
            let busy: Vec<_> = (0..self.cluster.clients.len())
                .filter(|i| busy(&self.cluster.clients[*i]))
                .collect();
            if busy.is_empty() {
                return;
            }
            for client in busy {
                self.cluster.retry(client);
            }
        }
        panic!("a client is never answered");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    #[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
    fn every_schedule_keeps_the_invariants_and_ends_in_agreement(
        setting in setting(),
        happenings in proptest::collection::vec(happening(), 0..160),
    ) {
        let mut run = Run { cluster: build(&setting), texts: 0 };

        for happening in &happenings {
            run.play(happening);
        }
        run.heal();

        let may_overlap =
            |h: &Happening| matches!(h, Happening::Restart(_) | Happening::Independent(_));
        let overlaps = happenings.iter().any(may_overlap);
        if overlaps {
            // The last update of a client acknowledges only requests that were finished when it was sent.
            for client in 0..setting.clients {
                run.cluster.update(client, &format!("last {client}"));
            }
            run.heal();
        }
        run.cluster.assert_converged();
        let lost = |s: &Sender| matches!(s, Sender::Replica(_));
        prop_assert!(!run.cluster.events.iter().any(|(s, _)| lost(s)), "no replica lost state");
    }
}
