//! End-to-end runs: users of the HTTP API, subscribers and an operator act on a simulated cluster.
//!
//! The checkers of other runs follow the state of every replica, which restores, old copies and upgrades
//! would confuse. Here, `oracle.rs` knows only the responses, the notifications and the final data.

mod connection;
mod gateway;
mod operator;
mod oracle;
mod subscriber;
mod user;

use crate::{
    checker::Unchecked,
    cluster::Cluster,
    fault::{Fault, Kind},
    ledger::{First, Ledger},
    mutations::Mutation,
    plan::{Action, Operation, Plan, Settings},
    run::Simulation,
};
use gateway::Gateway;
use operator::Operator;
use oracle::Oracle;
use std::collections::VecDeque;
use subscriber::Subscriber;
use user::User;

/// The replicas, their disks and the network.
type Replicas = Cluster<Unchecked<First>>;

/// The state of an end-to-end run.
pub(crate) struct EndToEnd {
    cluster: Replicas,
    oracle: Oracle,
    gateways: Vec<Gateway>,
    users: Vec<User>,
    subscribers: Vec<Subscriber>,
    operator: Operator,
    /// The operations that have not begun, by time.
    operations: VecDeque<Operation>,
    /// The faults that have not begun, by time. The cluster has those of machines and links.
    faults: VecDeque<Fault>,
    /// The next time at which a process outside the cluster acts without an input, in microseconds.
    due: u64,
}

impl EndToEnd {
    pub fn new(plan: &Plan, mutation: Option<Mutation>, logs_events: bool) -> Self {
        let Settings { clients, gateways, subscribers, .. } = plan.settings;
        let (mut faults, of_cluster): (Vec<_>, _) =
            plan.faults.iter().partition(|fault| fault.kind.is_end_to_end());
        faults.sort_by_key(|fault: &Fault| fault.at_ms);
        let mut operations = plan.operations.clone();
        operations.sort_by_key(|operation| operation.at_ms);
        let without_clients = Plan {
            settings: Settings { clients: 0, ..plan.settings },
            operations: Vec::new(),
            faults: of_cluster,
            ..plan.clone()
        };
        let mut cluster = Cluster::new(&without_clients, mutation, logs_events);
        Self {
            oracle: Oracle::new(plan),
            gateways: (0..gateways as u16).map(|number| Gateway::new(number, &cluster)).collect(),
            users: (0..clients as u16).map(|number| User::new(number, plan)).collect(),
            subscribers: (0..subscribers as u16)
                .map(|n| Subscriber::new(n, &mut cluster))
                .collect(),
            operator: Operator::new(plan),
            operations: operations.into(),
            faults: faults.into(),
            due: 0,
            cluster,
        }
    }

    /// Lets every process outside the cluster handle its messages and timers.
    fn poll(&mut self) {
        let now = self.cluster.now;
        while let Some(fault) = self.faults.pop_front_if(|fault| fault.at_ms * 1_000 <= now) {
            self.begin_fault(fault);
        }
        while let Some(operation) = self.operations.pop_front_if(|next| next.at_ms * 1_000 <= now) {
            self.begin_operation(operation);
        }
        let Self { cluster, oracle, gateways, users, .. } = self;
        loop {
            for user in users.iter_mut() {
                user.poll(cluster, gateways, oracle);
            }
            let mut responses = Vec::new();
            for gateway in gateways.iter_mut() {
                responses.extend(gateway.poll(cluster));
            }
            if responses.is_empty() {
                break;
            }
            for (user, response) in responses {
                users[usize::from(user)].on_response(cluster, oracle, response);
            }
        }
        for subscriber in &mut self.subscribers {
            subscriber.poll(cluster, oracle);
        }
        self.operator.poll(cluster, oracle);
        if let Some(violation) = oracle.take_violation() {
            cluster.fail(violation);
        }
        self.due = self.next_deadline().unwrap_or(u64::MAX).max(now + 1);
    }

    fn next_deadline(&self) -> Option<u64> {
        let own = [
            self.faults.front().map(|fault| fault.at_ms * 1_000),
            self.operations.front().map(|operation| operation.at_ms * 1_000),
            self.operator.next_deadline(),
        ];
        let users = self.users.iter().map(User::next_deadline);
        let gateways = self.gateways.iter().map(Gateway::next_deadline);
        let subscribers = self.subscribers.iter().map(Subscriber::next_deadline);
        own.into_iter().chain(users).chain(gateways).chain(subscribers).flatten().min()
    }

    fn begin_operation(&mut self, operation: Operation) {
        let client = usize::from(operation.client);
        self.cluster.counts.operations += 1;
        if let Action::Tell(to) = operation.action {
            let session = self.users[client].session().clone();
            self.users[usize::from(to)].join(&session);
        } else {
            self.users[client].enqueue(operation.action);
        }
    }

    fn begin_fault(&mut self, fault: Fault) {
        let Self { cluster, oracle, .. } = self;
        let target = usize::from(fault.target);
        if cluster.network.is_healed {
            return;
        }
        cluster.log(|| format!("{}: {target}", fault.kind.name()));
        let has_begun = match fault.kind {
            Kind::KillGateway => {
                let count = self.gateways.len();
                self.gateways[target % count].restart(cluster);
                true
            }
            Kind::Resubscribe if self.subscribers.is_empty() => false,
            Kind::Resubscribe => {
                let count = self.subscribers.len();
                self.subscribers[target % count].restart(cluster, fault.duration_ms);
                true
            }
            _ => self.operator.begin_fault(cluster, oracle, fault),
        };
        if has_begun {
            *cluster.counts.faults.entry(fault.kind).or_default() += 1;
        } else {
            cluster.counts.skipped += 1;
        }
    }
}

impl Simulation for EndToEnd {
    type Checker = Unchecked<First>;

    fn cluster(&mut self) -> &mut Replicas {
        &mut self.cluster
    }

    fn next(&mut self, before: u64) -> bool {
        let has_event = self.cluster.next(self.due.min(before));
        if self.cluster.end.is_some() || !has_event && self.due >= before {
            return false;
        }
        self.cluster.counts.events += u64::from(!has_event);
        if !has_event || std::mem::take(&mut self.cluster.has_external_event) {
            self.poll();
        }
        true
    }

    /// Also begins one last update for each user, which must succeed.
    fn end_faults(&mut self) {
        self.cluster.end_faults();
        self.operator.finish_upgrade(&mut self.cluster);
        self.faults.clear();
        for user in &mut self.users {
            user.enqueue_probe();
        }
        self.poll();
    }

    fn left(&self) -> usize {
        self.operations.len() + self.users.iter().map(User::left).sum::<usize>()
    }

    fn unfinished(&mut self) -> Option<String> {
        self.operator.resolve_conflicts(&mut self.cluster, &mut self.oracle);
        self.poll();
        let hosts: Option<Vec<_>> =
            self.cluster.nodes.iter().map(|node| node.host.as_ref()).collect();
        let hosts = match hosts {
            Some(hosts) if self.operator.is_idle() => hosts,
            _ => return Some("every replica restarts".into()),
        };
        if self.left() > 0 {
            return Some("the cluster accepts updates again".into());
        }
        if self.gateways.iter().any(Gateway::is_busy) {
            return Some("every request is eventually answered".into());
        }
        let replicas: Vec<_> = hosts.iter().map(|host| &host.state().replica).collect();
        if let Some(violation) = self.oracle.check_final_data(&replicas) {
            return Some(violation.into());
        }
        // A subscriber needs a replica of its own version, and an old copy can invalidate its position.
        let is_served = self.oracle.is_causal()
            && self.cluster.nodes.iter().all(|node| node.service.version == 1);
        let applied = Ledger::of(replicas[0].value()).applied();
        if is_served && self.subscribers.iter().any(|subscriber| !subscriber.has_seen(&applied)) {
            return Some("every subscriber eventually sees every update".into());
        }
        // Their polls would never end.
        for subscriber in self.subscribers.drain(..) {
            subscriber.close(&mut self.cluster);
        }
        None
    }
}
