//! Simulates a Rust program whose tasks share one client. They begin requests in bursts, without waiting for
//! each other, and drop some of their futures.
//!
//! This exercises *held* requests: a shared session holds a request back while too many are in flight, or
//! while an earlier update has an unknown outcome.

use super::{
    Replicas,
    connection::Connection,
    oracle::{Before, LastRead, OWN_RESULT, Oracle},
};
use crate::{
    end_to_end::ledger::{Entry, First, Tags},
    outcome::Feature,
    random::Random,
};
use chinwag_node::{
    client::{ClientError, Completion, Operation, OperationId, Output},
    protocol::ErasedQuery,
};
use chinwag_proto::{causal::RequestId, node::Limits};
use std::collections::BTreeMap;

/// The possible pauses between two bursts, in milliseconds.
const PAUSES_MS: [u64; 5] = [1, 20, 200, 1_000, 3_000];

/// The largest number of requests in an ordinary burst. Half of them are updates.
const BURST_MAX: u64 = 4;

/// The number of queries in a large burst. It exceeds the limit on requests in flight.
const LARGE_BURST: usize = Limits::STANDARD.in_flight + 8;

/// The share of large bursts, in thousandths.
const LARGE_PERMILLE: u64 = 30;

/// The share of bursts that end with a flush, in thousandths. A real program also flushes before each post.
const FLUSH_PERMILLE: u64 = 200;

/// The share of requests whose task drops them if they take too long, in thousandths.
const DROPPED_PERMILLE: u64 = 300;

/// A program with one session, and the open requests of its tasks.
pub(super) struct Tasks {
    number: u16,
    connection: Connection,
    random: Random,
    /// The time of the next burst, in microseconds.
    burst_at: u64,
    calls: BTreeMap<OperationId, Call>,
    history: History,
    /// The number of held requests when we last looked.
    held_count: usize,
}

/// What the program has learnt from the results of its present session.
#[derive(Clone, Default)]
struct History {
    /// How often the session was lost before.
    loss_count: u64,
    /// The updates that were acknowledged, or that an answer has shown.
    known: Tags,
    /// The tags of the causal updates that have ended with an unknown outcome.
    undecided: BTreeMap<RequestId, u32>,
}

/// An open request.
struct Call {
    body: Body,
    /// The history when the request began. The request may be concurrent with all later results.
    before: History,
    /// The time at which the task drops the request, in microseconds.
    dropped_at: Option<u64>,
}

#[derive(Debug)]
enum Body {
    Update(Entry),
    Query(u32),
    Flush,
}

impl Tasks {
    pub fn new(number: u16, cluster: &mut Replicas) -> Self {
        Self {
            number,
            connection: Connection::open(cluster, number),
            random: Random::from_seeds(&[cluster.plan.seed, number.into(), 0x7a5c]),
            burst_at: 1_000_000,
            calls: BTreeMap::new(),
            history: History::default(),
            held_count: 0,
        }
    }

    pub fn next_deadline(&self) -> Option<u64> {
        let drops = self.calls.values().filter_map(|call| call.dropped_at);
        drops.chain(self.connection.next_deadline()).chain([self.burst_at]).min()
    }

    /// Reports the results so far, drops the requests that take too long, and begins a burst if one is due.
    pub fn poll(&mut self, cluster: &mut Replicas, oracle: &mut Oracle) {
        self.collect_results(cluster, oracle);

        let is_due = |call: &Call| call.dropped_at.is_some_and(|at| at <= cluster.now);
        let due = self.calls.iter().filter(|(_, call)| is_due(call));
        for id in due.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.connection.cancel_operation(cluster, id);
        }
        self.collect_results(cluster, oracle);

        if self.burst_at <= cluster.now {
            self.begin_burst(cluster, oracle);
            self.burst_at = cluster.now + self.random.pick(&PAUSES_MS) * 1_000;
            self.collect_results(cluster, oracle);
        }
    }

    pub fn close(self, cluster: &mut Replicas) {
        self.connection.close(cluster);
    }

    fn begin_burst(&mut self, cluster: &mut Replicas, oracle: &mut Oracle) {
        if self.random.chance(LARGE_PERMILLE) {
            for _ in 0..LARGE_BURST {
                self.begin(cluster, Body::Query(oracle.new_query()));
            }
        }

        for _ in 0..self.random.between(1, BURST_MAX) {
            let body = if self.random.chance(500) {
                let known = &self.history.known;
                let before = Before { known, latest: Tags::default(), read: &LastRead::default() };
                Body::Update(oracle.new_update(self.number, &before))
            } else {
                Body::Query(oracle.new_query())
            };
            self.begin(cluster, body);
        }

        if self.random.chance(FLUSH_PERMILLE) {
            self.begin(cluster, Body::Flush);
        }
    }

    fn begin(&mut self, cluster: &mut Replicas, body: Body) {
        let operation = match &body {
            Body::Update(entry) => Operation::Update(entry.clone().erased()),
            Body::Query(query) => Operation::Query(ErasedQuery::new::<First>(*query)),
            Body::Flush => Operation::Flush,
        };
        let id = self.connection.begin(cluster, operation).expect("a task's request is valid");
        cluster.log(|| format!("program {} begins {id:?}: {body:?}", self.number));
        if !self.calls.is_empty() {
            cluster.counts.add(Feature::ConcurrentRequest);
        }

        // Within about two round trips, the request is often on its way, and its outcome is then unknown.
        let mut dropped_at = None;
        if self.random.chance(DROPPED_PERMILLE) {
            let wait = self.random.below(4 * cluster.plan.settings.delay_ms * 1_000);
            dropped_at = Some(cluster.now + 1 + wait);
        }
        self.calls.insert(id, Call { body, before: self.history.clone(), dropped_at });
        self.notice_loss();
    }

    fn collect_results(&mut self, cluster: &mut Replicas, oracle: &mut Oracle) {
        while let Some(Completion { id, result, .. }) = self.connection.poll_completion(cluster) {
            let call = self.calls.remove(&id).expect("an operation ends once");
            cluster.log(|| format!("program {} gets {result:?} for {id:?}", self.number));
            self.on_result(cluster, oracle, call, result);
        }

        let held_count = self.connection.session.held_count();
        for _ in self.held_count..held_count {
            cluster.counts.add(Feature::HeldRequest);
        }
        self.held_count = held_count;
    }

    fn on_result(
        &mut self,
        cluster: &mut Replicas,
        oracle: &mut Oracle,
        Call { body, before, .. }: Call,
        result: Result<Output, ClientError>,
    ) {
        let mut learnt = History::default();
        match (body, result) {
            (Body::Update(entry), Ok(Output::Acknowledged(_))) => {
                oracle.on_acknowledged(&mut cluster.counts, &entry);
                learnt.known.add(entry.tag);
            }
            (Body::Query(query), Ok(Output::Answer { answer, .. })) => {
                let answer = answer.into_typed::<First>();
                oracle.check_answer(query, &answer, &before.known);
                oracle.on_overtaken(&self.awaited(&before).without(&answer.applied));
                learnt.known = answer.applied;
            }
            (Body::Flush, Ok(Output::Done)) => {}
            (_, Ok(_)) => oracle.expect(false, OWN_RESULT),
            // A declined update is recorded, although it changes nothing.
            (_, Err(ClientError::Declined(_))) => {}
            (Body::Update(entry), Err(error)) if error.had_no_effect() => {
                oracle.on_refused(entry.tag);
            }
            (
                Body::Update(entry),
                Err(ClientError::OutcomeUnknown { id, is_ordered: false, .. }),
            ) => {
                learnt.undecided.insert(id, entry.tag);
            }
            (_, Err(_)) => {}
        }

        self.notice_loss();
        if before.loss_count == self.history.loss_count {
            self.history.known.merge(&learnt.known);
            self.history.undecided.extend(learnt.undecided);
        }
    }

    /// Returns the updates with an unknown outcome for which a request with this history has to wait.
    fn awaited(&self, before: &History) -> Tags {
        let mut awaited = Tags::default();
        for (&id, &tag) in &before.undecided {
            if !self.connection.may_overtake(id) {
                awaited.add(tag);
            }
        }
        awaited
    }

    /// Forgets the history if the session has started over, because it keeps none of its earlier promises.
    fn notice_loss(&mut self) {
        let loss_count = self.connection.session.loss_count();
        if loss_count != self.history.loss_count {
            self.history = History { loss_count, ..History::default() };
        }
    }
}
