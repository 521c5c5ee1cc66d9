//! End-to-end runs, which test all features together. Users of the HTTP API, subscribers, lock holders and an
//! operator act on a simulated cluster while it is reconfigured.
//!
//! The checker of ordinary runs mirrors the state of every replica, and so cannot cope with restores,
//! upgrades or a replica that starts from an old copy of its directory. End-to-end runs use `oracle/mod.rs`
//! instead, which judges only responses, notifications and durable data.
//!
//! - `user.rs` sends HTTP requests to the servers in `gateway.rs`.
//! - `subscriber.rs`, `writer.rs`, `holder.rs` and `worker.rs` watch, write, take a lock, and write under
//!   that lock. Like the gateways, they reach the cluster through `connection.rs`.
//! - `tasks.rs` keeps several requests of one session open.
//! - `operator.rs` reconfigures and repairs the cluster, with commands that run in `console.rs`.
//! - `ledger.rs` is the replicated service, and `availability.rs` is the last check of a run.

mod availability;
mod connection;
mod console;
mod gateway;
mod holder;
pub mod ledger;
mod operator;
mod oracle;
mod subscriber;
mod tasks;
mod user;
mod worker;
mod writer;

use crate::{
    checker::Unchecked,
    cluster::Cluster,
    end_to_end::ledger::{First, Ledger},
    machine::Node,
    outcome::Feature,
    plan::{
        Action, Operation, Plan, STORE, Settings,
        fault::{Fault, PlannedFault},
    },
    run::{self, Simulation},
    seeded_bugs::SimulatedBug,
};
use chinwag_node::client::{self, ClientError, ClientSetup, Route};
use chinwag_proto::causal::ReplicaId;
use chinwag_service::store::StoreOp;
use connection::{Completed, Connection};
use gateway::Gateway;
use holder::Holder;
use operator::Operator;
use oracle::Oracle;
use std::collections::VecDeque;
use subscriber::Subscriber;
use tasks::Tasks;
use user::User;
use writer::Writer;

/// The replicas, their disks and the network.
pub type Replicas = Cluster<Unchecked<First>>;

/// How long a converged cluster may still exchange acknowledgements, in milliseconds. It must then stay quiet
/// for the same time.
const QUIESCENCE_MS: u64 = 2_500;

/// The state of an end-to-end run.
pub struct EndToEnd {
    /// The machines and the network.
    pub cluster: Replicas,
    oracle: Oracle,
    gateways: Vec<Gateway>,
    users: Vec<User>,
    subscribers: Vec<Subscriber>,
    holders: Vec<Holder>,
    writers: Vec<Writer>,
    shared_clients: Vec<Tasks>,
    operator: Operator,
    /// Whether the users have begun their last requests, which must succeed.
    has_probed: bool,
    /// The operations that have not begun, by time.
    operations: VecDeque<Operation>,
    /// The end-to-end faults that have not begun, by time. `cluster` schedules the faults of machines and
    /// links.
    faults: VecDeque<PlannedFault>,
    /// The next time at which a process outside the cluster acts without an input, in microseconds.
    due: u64,
}

impl EndToEnd {
    /// Starts all processes of a plan.
    pub fn new(plan: &Plan, bug: Option<SimulatedBug>, logs_events: bool) -> Self {
        let Settings { clients, gateways, subscribers, holders, .. } = plan.settings;
        let writers = if plan.service == STORE { plan.settings.writers } else { 0 };
        let (mut faults, cluster_faults): (Vec<_>, _) =
            plan.faults.iter().partition(|fault| fault.kind().is_end_to_end());
        faults.sort_by_key(|fault: &PlannedFault| fault.at_ms);
        let mut operations = plan.operations.clone();
        operations.sort_by_key(|operation| operation.at_ms);

        let without_clients = Plan {
            settings: Settings { clients: 0, ..plan.settings },
            operations: Vec::new(),
            faults: cluster_faults,
            ..plan.clone()
        };
        let mut cluster = Cluster::new(&without_clients, bug, logs_events);

        Self {
            oracle: Oracle::new(plan, bug),
            gateways: (0..gateways as u16).map(|number| Gateway::new(number, &cluster)).collect(),
            users: (0..clients as u16).map(|number| User::new(number, plan)).collect(),
            subscribers: (0..subscribers as u16)
                .map(|n| Subscriber::new(n, &mut cluster))
                .collect(),
            holders: (0..holders as u16).map(|number| Holder::new(number, plan)).collect(),
            writers: (0..writers as u16).map(|number| Writer::new(number, &mut cluster)).collect(),
            shared_clients: (0..plan.settings.shared_clients as u16)
                .map(|number| Tasks::new(number, &mut cluster))
                .collect(),
            operator: Operator::new(plan),
            has_probed: false,
            operations: operations.into(),
            faults: faults.into(),
            due: 0,
            cluster,
        }
    }

    /// Lets this number of milliseconds pass.
    pub fn pass(&mut self, ms: u64) {
        self.pass_until(ms, |_| false);
    }

    /// Waits while the leader raises the floor of the folds, which the ledger allows only so often.
    fn await_last_floor(&mut self) {
        for _ in 0..ledger::FLOORS_MAX {
            let ticks = self.cluster.counts.uses(Feature::Tick);
            self.pass(QUIESCENCE_MS + 8 * self.cluster.plan.settings.delay_ms);
            if self.cluster.counts.uses(Feature::Tick) == ticks {
                return;
            }
        }
    }

    /// Processes events until a condition holds, for at most this number of milliseconds. Returns whether it
    /// holds.
    pub fn pass_until(&mut self, ms: u64, mut holds: impl FnMut(&mut Self) -> bool) -> bool {
        let until = self.cluster.now + ms * 1_000;
        while !holds(self) {
            if !run::advance(self, until) {
                // A command must reach its timeout even if the run has ended.
                self.cluster.now = self.cluster.now.max(until);
                return false;
            }
        }
        true
    }

    /// Sends an update of the store to this replica. Returns whether it took effect, if that is known.
    pub fn update(&mut self, replica: ReplicaId, op: StoreOp) -> Option<bool> {
        self.oracle.now = self.cluster.now;
        let is_lock = matches!(op, StoreOp::Lock { .. });
        let adapt = |setup: ClientSetup| if is_lock { setup.for_lease() } else { setup };
        let service = self.cluster.config.service;
        let mut connection = Connection::open_with(&mut self.cluster, 0, service, adapt);
        connection.session.set_route(Route::Only(replica));

        let entry = self.oracle.new_lock_update(op);
        let result = self.call(&mut connection, client::Operation::Update(entry.clone().erased()));
        connection.close(&mut self.cluster);

        match result {
            Ok(_) => self.oracle.on_acknowledged(&mut self.cluster.counts, &entry),
            Err(ClientError::Declined(_)) => return Some(false),
            Err(_) => return None,
        }
        Some(true)
    }

    /// Lets time pass until an operation has ended.
    fn call(&mut self, connection: &mut Connection, operation: client::Operation) -> Completed {
        connection.submit(&mut self.cluster, operation);
        loop {
            match connection.poll(&mut self.cluster) {
                Some(result) => return result,
                None => self.pass(1),
            }
        }
    }

    /// Drops the rest of the plan, ends the faults, and makes the final checks.
    pub fn finish(&mut self) {
        self.operations.clear();
        self.faults.clear();
        run::finish(self);
    }

    /// Lets every process outside the cluster handle its messages and timers.
    fn poll(&mut self) {
        // This function is re-entrant: a fault can run an operator's command, which lets time pass.
        while self.next_fault_at().is_some_and(|at| at <= self.cluster.now)
            && let Some(fault) = self.faults.pop_front()
        {
            self.begin_fault(fault);
        }

        let now = self.cluster.now;
        self.oracle.now = now;
        while let Some(operation) = self.operations.pop_front_if(|next| next.at_ms * 1_000 <= now) {
            self.begin_operation(operation);
        }

        let Self { cluster, oracle, gateways, users, .. } = self;
        for gateway in gateways.iter_mut() {
            gateway.follow_member(cluster);
        }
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
        for holder in &mut self.holders {
            holder.poll(cluster, oracle);
        }
        for writer in &mut self.writers {
            writer.poll(cluster, oracle);
        }
        for tasks in &mut self.shared_clients {
            tasks.poll(cluster, oracle);
        }

        if let Some(violation) = oracle.take_violation() {
            cluster.fail(violation);
        }
        self.due = self.next_deadline().unwrap_or(u64::MAX).max(now + 1);
    }

    /// Returns the time of the next fault, unless it has to wait for a running command.
    fn next_fault_at(&self) -> Option<u64> {
        let next = self.faults.front()?;
        self.operator.is_free_for(next.kind()).then_some(next.at_ms * 1_000)
    }

    fn next_deadline(&self) -> Option<u64> {
        let own = [
            self.next_fault_at(),
            self.operations.front().map(|operation| operation.at_ms * 1_000),
        ];
        let holders = self.holders.iter().map(Holder::next_deadline);
        let users = self.users.iter().map(User::next_deadline);
        let gateways = self.gateways.iter().map(Gateway::next_deadline);
        let subscribers = self.subscribers.iter().map(Subscriber::next_deadline);

        own.into_iter()
            .chain(users)
            .chain(gateways)
            .chain(subscribers)
            .chain(holders)
            .chain(self.writers.iter().map(Writer::next_deadline))
            .chain(self.shared_clients.iter().map(Tasks::next_deadline))
            .flatten()
            .min()
    }

    fn begin_operation(&mut self, operation: Operation) {
        let client = usize::from(operation.client);
        self.cluster.counts.operations += 1;
        if let Action::Tell(to) = operation.action {
            let session = self.users[client].session().clone();
            self.users[usize::from(to)].merge_session(&session);
        } else {
            self.users[client].enqueue(operation.action);
        }
    }

    /// Begins a fault now. If the fault is an operator's command, this returns only after the command has
    /// ended.
    pub fn begin_fault(&mut self, planned: PlannedFault) {
        let fault = planned.fault;
        let cluster = &mut self.cluster;
        if !fault.kind().is_end_to_end() {
            return cluster.begin_fault(fault);
        }
        if cluster.network.is_healed {
            return;
        }

        cluster.log(|| format!("{fault:?}"));
        let has_begun = match fault {
            Fault::KillGateway { gateway } => {
                let count = self.gateways.len();
                self.gateways[usize::from(gateway) % count].restart(cluster);
                true
            }
            Fault::Resubscribe { .. } if self.subscribers.is_empty() => false,
            Fault::Resubscribe { subscriber, after_ms } => {
                let count = self.subscribers.len();
                self.subscribers[usize::from(subscriber) % count].restart(cluster, after_ms);
                true
            }
            _ => operator::run_task(self, planned),
        };

        if has_begun {
            *self.cluster.counts.faults.entry(fault.kind()).or_default() += 1;
        } else {
            self.cluster.counts.skipped += 1;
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

        if let Some(id) = self.cluster.changed.take() {
            let checked = if self.cluster.nodes[id.index()].is_on {
                self.oracle.check_step(&mut self.cluster, id)
            } else {
                operator::on_exit(self, id)
            };
            if let Err(property) = checked {
                self.cluster.fail(format!("{property} (machine {})", id.0));
            }
        }

        self.cluster.counts.events += u64::from(!has_event);
        if !has_event || std::mem::take(&mut self.cluster.has_external_event) {
            self.poll();
        }
        true
    }

    fn end_faults(&mut self) {
        // Slow commands of the operator may have delayed the last faults of the plan.
        while !self.faults.is_empty() && run::advance(self, u64::MAX) {}
        for writer in self.writers.drain(..) {
            writer.close(&mut self.cluster);
        }
        for tasks in self.shared_clients.drain(..) {
            tasks.close(&mut self.cluster);
        }
        self.cluster.end_faults();
        operator::end_faults(self);
        self.poll();
    }

    fn pending_count(&self) -> usize {
        // Until the operator has repaired the cluster, only the removal of a missing member counts as
        // progress, and a request that times out does not. The offset keeps this count above all later ones.
        if !self.has_probed {
            return usize::MAX / 2 + operator::missing_members(&self.cluster).len();
        }
        self.operations.len() + self.users.iter().map(User::pending_count).sum::<usize>()
    }

    fn unfinished(&mut self) -> Option<String> {
        if let Err(task) = operator::repair_next(self) {
            return Some(task);
        }

        if !std::mem::replace(&mut self.has_probed, true) {
            self.users.iter_mut().for_each(User::enqueue_probe);
            self.holders.iter_mut().for_each(Holder::stop);
        }
        self.poll();

        if let Some(property) = oracle::unfinished_reconfiguration(&self.cluster) {
            return Some(property);
        }
        if self.pending_count() > 0 {
            return Some("the cluster accepts updates again".into());
        }
        if self.gateways.iter().any(Gateway::is_busy) || self.holders.iter().any(Holder::is_busy) {
            return Some("every request is eventually answered".into());
        }

        let replicas: Vec<_> = self.cluster.nodes.iter().filter_map(Node::replica).collect();
        if let Some(violation) = self.oracle.check_final_data(&self.cluster, &replicas) {
            return Some(violation.into());
        }
        if let Some(property) = oracle::unfinished_work(&self.cluster) {
            return Some(property);
        }

        // Subscribers are not checked after a start from an old copy of a directory, which can invalidate
        // their cursors.
        let is_served = self.oracle.is_causal();
        let applied = Ledger::from_erased(replicas[0].value()).applied();
        if is_served && self.subscribers.iter().any(|subscriber| !subscriber.has_seen(&applied)) {
            return Some("every subscriber eventually sees every update".into());
        }

        // Close the subscribers, because they would keep polling and the cluster would never be quiet.
        for subscriber in self.subscribers.drain(..) {
            subscriber.close(&mut self.cluster);
        }
        None
    }

    fn check_availability(&mut self) {
        if let Err(property) = self.crash_under_client() {
            self.cluster.fail(property);
        }
    }

    fn check_quiescence(&mut self) {
        if self.cluster.plan.settings.counters == 1 {
            self.await_last_floor();
        }
        self.pass(QUIESCENCE_MS);
        let ticks = self.cluster.counts.uses(Feature::Tick);
        let gossip = self.cluster.counts.gossip;
        self.pass(QUIESCENCE_MS);

        let counts = &self.cluster.counts;
        if counts.uses(Feature::Tick) > ticks {
            self.cluster.fail("a store without deadlines makes no ticks");
        } else if counts.gossip > gossip {
            self.cluster.fail("gossip ends");
        }

        if let Some(replica) = self.cluster.nodes.iter().find_map(Node::replica) {
            self.cluster
                .counts
                .features
                .insert(Feature::LostUpdate, self.oracle.lost_count(replica));
        }
    }
}
