//! A client of a run of thousands of updates: the protocol's client, and sets of its own and of seen updates.

use crate::{
    checker::Workload,
    driver::Driver,
    ledger::{Entry, First, Tags, entry},
    plan::Action,
};
use chinwag_catalogue::model::ServiceKind;
use chinwag_node::{
    protocol::{ErasedOp, ErasedQuery, Event, FrontEndState, Request},
    session::ClientSetup,
};
use chinwag_proto::ClientId;
use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    rc::Rc,
    time::Duration,
};

/// The dependencies of each update: the updates that its client had sent, read or been told about.
pub(super) type Causes = Rc<RefCell<BTreeMap<u32, Tags>>>;

/// A client with many requests.
pub struct IncrementalClient {
    pub(super) driver: Driver,
    /// The state of the protocol's client at the last check.
    pub(super) state: FrontEndState,
    pub(super) serves: ServiceKind,
    pub(super) tags: VecDeque<u32>,
    pub(super) causes: Causes,
    pub(super) own: Tags,
    pub(super) stamped: Tags,
    pub(super) seen: Tags,
    /// The queries without an answer, oldest first.
    pub(super) queries: VecDeque<OpenQuery>,
    pub(super) last_answer: Tags,
    pub(super) broken: Option<&'static str>,
    /// Updates without a reply when the client's process ended. Each may or may not take effect.
    pub(super) abandoned: Vec<u32>,
}

pub(super) struct OpenQuery {
    /// The updates that the client knew when it asked.
    required: Tags,
    /// The later updates of the client. They wait for the answer, and so depend on it.
    followers: Vec<u32>,
}

impl IncrementalClient {
    fn observe(&mut self, event: Event, before: &FrontEndState) {
        match event {
            Event::Acknowledged { id, .. } => {
                let request = before.in_flight.get(&id.serial.number).map(|r| &r.request);
                if let Some(Request::Update(op) | Request::Independent(op)) = request {
                    self.stamped.add(Entry::of(op).tag);
                }
            }
            Event::Answered { answer, .. } => self.on_answer(answer.into_typed::<First>().applied),
            Event::Told { body } => self.seen.merge(&Tags::of(&body)),
            Event::StateLost { .. } | Event::Panicked(_) => {}
        }
    }

    fn on_answer(&mut self, answer: Tags) {
        let Some(query) = self.queries.pop_front() else { return };
        let mut causes = self.causes.borrow_mut();
        for follower in query.followers {
            causes.entry(follower).or_default().merge(&answer);
        }

        let has_causes = |tag| causes.get(&tag).is_some_and(|past| past.within(&answer));
        if !query.required.within(&answer) || !self.last_answer.within(&answer) {
            self.broken = Some("a client sees all dependencies of its session");
        } else if !answer.without(&self.last_answer).iter().all(has_causes) {
            self.broken = Some("an answer contains the dependencies of its updates");
        }

        self.seen.merge(&answer);
        self.last_answer = answer;
    }

    fn update(&mut self, builds_on: Tags) -> ErasedOp {
        let tag = self.tags.pop_front().expect("a tag was put away for each update");
        self.causes.borrow_mut().insert(tag, builds_on);
        self.own.add(tag);
        entry(self.serves, tag).erased()
    }

    fn dependencies(&self, own: &Tags) -> Tags {
        let mut dependencies = own.clone();
        dependencies.merge(&self.seen);
        dependencies
    }
}

impl Workload for IncrementalClient {
    fn driver(&mut self) -> &mut Driver {
        &mut self.driver
    }

    fn poll(&mut self, _now: Duration) {
        let before = std::mem::replace(&mut self.state, self.driver.state().clone());
        for event in self.driver.take_events() {
            self.observe(event, &before);
        }
        if !self.state.ts.covers(&before.ts) {
            self.broken = Some("timestamps never decrease");
        }
    }

    fn ask(&mut self, now: Duration, action: Action) {
        let request = match action {
            Action::Update => {
                let builds_on = self.dependencies(&self.own);
                let op = self.update(builds_on);
                if let Some(query) = self.queries.back_mut() {
                    query.followers.push(Entry::of(&op).tag);
                }
                Request::Update(op)
            }
            Action::Independent => {
                let builds_on = self.dependencies(&self.stamped);
                Request::Independent(self.update(builds_on))
            }
            Action::Query => {
                let required = self.dependencies(&self.own);
                self.queries.push_back(OpenQuery { required, followers: Vec::new() });
                Request::Query(ErasedQuery::new::<First>(0))
            }
            Action::Tell(to) => {
                // Outstanding requests are included later.
                let body = self.dependencies(&self.own).bytes().to_vec();
                Request::Tell { to: ClientId(to.into()), body }
            }
            _ => unreachable!("only an end-to-end run has this action"),
        };
        self.driver.request(now, request);
        self.poll(now);
    }

    fn renew(&mut self, _now: Duration, setup: ClientSetup) {
        let left = self.driver.renew(setup);
        let in_transit = left.iter().filter_map(|request| match request {
            Request::Update(op) | Request::Independent(op) => Some(Entry::of(op).tag),
            Request::Query(_) | Request::Tell { .. } => None,
        });
        let in_transit: Vec<_> = in_transit.collect();
        for tag in in_transit.iter() {
            self.own.remove(*tag);
        }
        self.abandoned.extend(in_transit);
        self.queries.clear();
        self.state = self.driver.state().clone();
    }

    fn left(&self) -> usize {
        self.driver.left()
    }
}
