//! Checks runs of thousands of updates by incremental sums, whose cost depends only on the changes.

use crate::{
    checker::{Checker, HostStep, Phase, Recovery},
    driver::Driver,
    ledger::{First, Ledger, Tags, entry, fingerprint},
    node::ClusterConfig,
    plan::{Action, Plan},
};
use chinwag_catalogue::properties::acknowledged_identifiers;
use chinwag_node::protocol::{ErasedOp, ErasedService, ManagerState, Message, ServiceTable};
use chinwag_proto::{Order, ReplicaId, Sender, Service, Timestamp};
use std::{collections::VecDeque, rc::Rc};

mod client;
use client::Causes;
pub use client::IncrementalClient;

#[derive(Clone)]
struct Known {
    ran: Tags,
    /// The number of applied updates that were already checked.
    checked_updates: usize,
    replica_ts: Timestamp,
    value_ts: Timestamp,
    discarded: Timestamp,
    table: Vec<Timestamp>,
    told: Timestamp,
    /// The final state: the visible value, the remaining log, the blocked requests, and the acknowledged
    /// identifiers that remain in the deduplication table.
    shown: String,
    left: usize,
}

/// Checks a run by sums.
pub struct IncrementalChecker {
    plan: Plan,
    config: ClusterConfig,
    causes: Causes,
    known: Vec<Known>,
    broken: Option<&'static str>,
    checks: u64,
}

impl Checker for IncrementalChecker {
    const SERVICE: &'static ServiceTable = ServiceTable::of::<First>();
    type Workload = IncrementalClient;

    fn new(plan: &Plan, config: &ClusterConfig) -> Self {
        let zero = config.membership.zero();
        let known = |_| Known {
            ran: Tags::default(),
            checked_updates: 0,
            replica_ts: zero.clone(),
            value_ts: zero.clone(),
            discarded: zero.clone(),
            table: config.membership.members().map(|_| zero.clone()).collect(),
            told: zero.clone(),
            shown: String::new(),
            left: 0,
        };
        Self {
            plan: plan.clone(),
            config: *config,
            causes: Causes::default(),
            known: config.membership.members().map(known).collect(),
            broken: None,
            checks: 0,
        }
    }

    fn any_op(&self) -> Option<ErasedOp> {
        Some(entry(self.plan.serves, 0).erased())
    }

    fn workload(&self, client: u16, driver: Driver) -> IncrementalClient {
        let Plan { operations, serves, .. } = &self.plan;
        let updates =
            operations.iter().filter(|e| matches!(e.action, Action::Update | Action::Independent));
        let tags = (0..).zip(updates).filter(|(_, e)| e.client == client).map(|(tag, _)| tag);
        IncrementalClient {
            state: driver.state().clone(),
            driver,
            serves: *serves,
            tags: tags.collect(),
            causes: Rc::clone(&self.causes),
            own: Tags::default(),
            stamped: Tags::default(),
            seen: Tags::default(),
            queries: VecDeque::new(),
            last_answer: Tags::default(),
            broken: None,
            abandoned: Vec::new(),
        }
    }

    fn on_step(&mut self, step: HostStep<'_>) {
        if step.stopped {
            return;
        }
        let me = step.me.index();
        let replica = &step.state.replica;
        let grows = replica.replica_ts().covers(&self.known[me].replica_ts)
            && replica.value_ts().covers(&self.known[me].value_ts)
            && step
                .state
                .causal
                .timestamp_table
                .iter()
                .zip(&self.known[me].table)
                .all(|(is, was)| is.covers(was));
        self.must(grows, "timestamps never decrease");
        if step.synced {
            self.known[me].told = replica.replica_ts().clone();
        }
        self.check_sends(&step);
        self.take(step.me, step.state);
        self.check_pairs(me);
        self.checks += 1;
    }

    fn check_recovery(&mut self, me: ReplicaId, state: &ManagerState) -> Recovery {
        let known = &mut self.known[me.index()];
        let is_complete = state.replica.replica_ts().covers(&known.told);
        known.ran = Tags::default();
        known.checked_updates = 0;
        known.told = state.replica.replica_ts().clone();
        self.take(me, state);
        if is_complete { Recovery::Complete } else { Recovery::Incomplete }
    }

    fn violation(
        &mut self,
        workloads: &[IncrementalClient],
        vanished: &[bool],
        _judged: &[bool],
        moment: Phase,
    ) -> Option<String> {
        let broken = self.broken.or(workloads.iter().find_map(|workload| workload.broken));
        if broken.is_some() || moment == Phase::Any {
            return broken.map(str::to_owned);
        }
        let mut asked = Tags::default();
        for (workload, gone) in workloads.iter().zip(vanished) {
            let ran = |own: &Tags| self.known.iter().map(|k| k.ran.meet(own)).collect::<Vec<_>>();
            let mut abandoned = Tags::default();
            for tag in &workload.abandoned {
                abandoned.add(*tag);
            }
            for ran in ran(&abandoned).iter() {
                asked.merge(ran);
            }
            if *gone {
                for ran in ran(&workload.own).iter() {
                    asked.merge(ran);
                }
            } else {
                asked.merge(&workload.own)
            }
        }
        let first = &self.known[0];
        let all = |holds: &dyn Fn(&Known) -> bool| self.known.iter().all(holds);
        let unfinished = [
            (all(&|k| asked.within(&k.ran)), "every update is eventually applied everywhere"),
            (all(&|k| k.value_ts == first.value_ts), "idle replicas are equal"),
            (all(&|k| k.shown == first.shown), "replicas with equal updates give equal answers"),
            (all(&|k| k.left == 0), "the logs and the deduplication table end up empty"),
        ];
        // A replica that cannot hear a peer keeps its log for it. The answer is compared only if the replica
        // is idle.
        let checked = if moment == Phase::Converged { 2 } else { unfinished.len() };
        let broken = unfinished[..checked].iter().find(|(holds, _)| !holds);
        broken.map(|(_, what)| (*what).to_owned())
    }

    fn checks(&self) -> u64 {
        self.checks
    }
}

impl IncrementalChecker {
    fn must(&mut self, holds: bool, what: &'static str) {
        if !holds {
            self.broken.get_or_insert(what);
        }
    }

    /// Reads the state of a replica, and checks the updates that it has applied since the last call.
    fn take(&mut self, me: ReplicaId, state: &ManagerState) {
        let replica = &state.replica;
        let ledger = Ledger::of(replica.value());
        let causes = Rc::clone(&self.causes);
        let known = &mut self.known[me.index()];
        let mut once = true;
        let mut causal = true;
        for tag in &ledger.ran[known.checked_updates..] {
            causal &= causes.borrow().get(tag).is_some_and(|past| past.within(&known.ran));
            once &= known.ran.add(*tag);
        }
        known.checked_updates = ledger.ran.len();
        known.replica_ts = replica.replica_ts().clone();
        known.value_ts = replica.value_ts().clone();
        known.discarded = replica.discarded().clone();
        known.table = state.causal.timestamp_table.clone();
        known.left = replica.log_len() + replica.pending_count();
        if known.left == 0 {
            known.left = acknowledged_identifiers(replica);
            known.shown = format!("{:x}", fingerprint(&ledger.value.value.show()));
        }
        let within = known.replica_ts.covers(&known.value_ts);
        if let Some(property) = ledger.value.value.violated() {
            self.must(false, property);
        }
        self.must(once, "an update is applied at most once");
        self.must(causal, "updates are applied after everything their clients had seen");
        self.must(within, "the value contains only received updates");
    }

    fn check_sends(&mut self, step: &HostStep<'_>) {
        let durable = self.known[step.me.index()].told.clone();
        let holds = step.messages.sent.iter().all(|(_, message)| match message {
            Message::Gossip(gossip) => durable.covers(&gossip.ts),
            Message::UpdateReply { ts, .. } if step.me.index() < ts.len() => {
                ts.get(step.me) <= durable.get(step.me)
            }
            _ => true,
        });
        self.must(holds, "nothing is sent before it is durable");
        let answers =
            step.messages.received.iter().all(|(sender, message)| match (sender, message) {
                (Sender::FrontEnd(_), Message::Update(update)) if self.config.ack_replicas == 1 => {
                    let finished = step.state.replica.known(update.id).finished;
                    // An ordered update needs the votes of a majority.
                    finished
                        || ErasedService::order(&update.op) != Order::Causal
                        || step.messages.sent.iter().any(|(_, m)| match m {
                            Message::UpdateReply { id, .. } | Message::Refused { id, .. } => {
                                *id == update.id
                            }
                            _ => false,
                        })
                }
                _ => true,
            });
        self.must(answers, "an isolated replica still serves clients");
    }

    fn check_pairs(&mut self, me: usize) {
        let mine = &self.known[me];
        let mut true_of = true;
        let mut everywhere = true;
        for (j, theirs) in self.known.iter().enumerate().filter(|(j, _)| *j != me) {
            true_of &= theirs.replica_ts.covers(&mine.table[j]);
            everywhere &= theirs.replica_ts.covers(&mine.discarded);
        }
        self.must(true_of, "a replica never overestimates the data of a peer");
        self.must(everywhere, "a log record is discarded only after every replica has it");
    }
}
