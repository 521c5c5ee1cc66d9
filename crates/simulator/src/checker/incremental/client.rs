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
    /// The updates that the answer to each outstanding query must contain, in order, with the query's place
    /// in the history.
    pub(super) must: VecDeque<(Tags, usize)>,
    pub(super) history: Vec<Happening>,
    pub(super) broken: Option<&'static str>,
    /// Updates without a reply when the client's process ended. Each may or may not take effect.
    pub(super) abandoned: Vec<u32>,
}

pub(super) enum Happening {
    Wrote(u32),
    /// The result, or `None` while there is no answer. The entry is at the place of the query, because later
    /// requests wait for it.
    Read(Option<Tags>),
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
            Event::Answered { answer, .. } => {
                let answer = answer.into_typed::<First>().applied;
                let Some((must, place)) = self.must.pop_front() else { return };
                if !must.within(&answer) {
                    self.broken = Some("a client sees all dependencies of its session");
                }
                self.seen.merge(&answer);
                self.history[place] = Happening::Read(Some(answer));
            }
            Event::Told { body } => self.seen.merge(&Tags::of(&body)),
            Event::StateLost { .. } | Event::Panicked(_) => {}
        }
    }

    fn update(&mut self, builds_on: Tags) -> ErasedOp {
        let tag = self.tags.pop_front().expect("a tag was put away for each update");
        self.causes.borrow_mut().insert(tag, builds_on);
        self.own.add(tag);
        self.history.push(Happening::Wrote(tag));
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
                Request::Update(self.update(builds_on))
            }
            Action::Independent => {
                let builds_on = self.dependencies(&self.stamped);
                Request::Independent(self.update(builds_on))
            }
            Action::Query => {
                self.must.push_back((self.dependencies(&self.own), self.history.len()));
                self.history.push(Happening::Read(None));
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
        for happening in &mut self.history {
            if matches!(happening, Happening::Wrote(tag) if in_transit.contains(tag)) {
                *happening = Happening::Read(None);
            }
        }
        for tag in in_transit.iter() {
            self.own.remove(*tag);
        }
        self.abandoned.extend(in_transit);
        self.must.clear();
        self.state = self.driver.state().clone();
    }

    fn left(&self) -> usize {
        self.driver.left()
    }
}
