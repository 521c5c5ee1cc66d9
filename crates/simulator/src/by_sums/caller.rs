//! A client of a run of thousands of updates: the protocol's client, and sets of its own and of seen updates.

use crate::{
    driver::Driver,
    judge::Caller,
    ledger::{Entry, Ledger, Tags, entry},
    node::Common,
    plan::Task,
};
use chinwag::{
    protocol::{ClientId, Event, FrontEndState, Request},
    session::ClientSetup,
};
use chinwag_models::model::Serves;
use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    rc::Rc,
    time::Duration,
};

/// The dependencies of each update: the updates that its client had sent, read or been told about.
pub(super) type Causes = Rc<RefCell<BTreeMap<u32, Tags>>>;

/// A client with many requests.
pub struct BySumsCaller {
    pub(super) driver: Driver<Ledger>,
    /// The state of the protocol's client at the last check.
    pub(super) state: FrontEndState<Ledger>,
    pub(super) serves: Serves,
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

impl BySumsCaller {
    fn observe(&mut self, event: Event<Ledger>, before: &FrontEndState<Ledger>) {
        match event {
            Event::Acknowledged { id, .. } => {
                let request = before.in_flight.get(&id.serial.number).map(|r| &r.request);
                if let Some(Request::Update(op) | Request::Independent(op)) = request {
                    self.stamped.add(op.tag);
                }
            }
            Event::Answered { answer, .. } => {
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

    fn update(&mut self, builds_on: Tags) -> Entry {
        let tag = self.tags.pop_front().expect("a tag was put away for each update");
        self.causes.borrow_mut().insert(tag, builds_on);
        self.own.add(tag);
        self.history.push(Happening::Wrote(tag));
        entry(self.serves, tag)
    }

    fn knows(&self, own: &Tags) -> Tags {
        let mut knows = own.clone();
        knows.merge(&self.seen);
        knows
    }
}

impl Caller<Ledger> for BySumsCaller {
    fn driver(&mut self) -> &mut Driver<Ledger> {
        &mut self.driver
    }

    fn look(&mut self, _now: Duration) {
        let before = std::mem::replace(&mut self.state, self.driver.state().clone());
        for event in self.driver.take_events() {
            self.observe(event, &before);
        }
        if !self.state.ts.covers(&before.ts) {
            self.broken = Some("timestamps never decrease");
        }
    }

    fn ask(&mut self, now: Duration, task: Task) {
        let request = match task {
            Task::Update => {
                let builds_on = self.knows(&self.own);
                Request::Update(self.update(builds_on))
            }
            Task::Independent => {
                let builds_on = self.knows(&self.stamped);
                Request::Independent(self.update(builds_on))
            }
            Task::Query => {
                self.must.push_back((self.knows(&self.own), self.history.len()));
                self.history.push(Happening::Read(None));
                Request::Query(())
            }
            Task::Tell(to) => {
                // Outstanding requests are included later.
                let body = self.knows(&self.own).bytes().to_vec();
                Request::Tell { to: ClientId(to.into()), body }
            }
        };
        self.driver.request(now, request);
        self.look(now);
    }

    fn renew(&mut self, _now: Duration, setup: ClientSetup, common: &Common) {
        let left = self.driver.renew(setup, common);
        let under_way = left.iter().filter_map(|request| match request {
            Request::Update(op) | Request::Independent(op) => Some(op.tag),
            Request::Query(()) | Request::Tell { .. } => None,
        });
        let under_way: Vec<_> = under_way.collect();
        for happening in &mut self.history {
            if matches!(happening, Happening::Wrote(tag) if under_way.contains(tag)) {
                *happening = Happening::Read(None);
            }
        }
        for tag in under_way.iter() {
            self.own.remove(*tag);
        }
        self.abandoned.extend(under_way);
        self.must.clear();
        self.state = self.driver.state().clone();
    }

    fn left(&self) -> usize {
        self.driver.left()
    }
}
