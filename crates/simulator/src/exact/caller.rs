//! A client in a run of few updates: the client of the models, with all its notes for the judge.

use crate::{
    driver::Driver,
    judge::Caller,
    node::Common,
    plan::{Plan, Task},
};
use chinwag::{
    protocol::{ClientId, FrontEnd, Request, Routing},
    services::{OrSetOp, Post, StoreOp},
    session::ClientSetup,
};
use chinwag_models::{
    application::{Act, Application, Op, Operations, REGISTER, TAGS_MAX, Tag, Tags, name},
    model::Serves,
    party::{Client, ClientLocal, Disk, Happening, Line},
};
use std::{cell::Cell, collections::VecDeque, time::Duration};

/// A client with few requests. It contains the client of the models.
pub struct ExactCaller {
    client: Client,
    driver: Driver<Application>,
    pub(super) local: ClientLocal,
    /// The tags of the client's next updates. They are assigned in advance, because the actions of one client
    /// must not depend on those of others.
    tags: Vec<Tag>,
    pub(super) is_new: Cell<bool>,
    /// Messages of other clients that arrived while it waited for an answer: sender, content and datagram. It
    /// takes them after the answer, because it did not know of them when it asked.
    held: VecDeque<(ClientId, Vec<u8>, Vec<u8>)>,
    /// Updates without a reply when the client's process ended. Each may or may not take effect.
    pub(super) abandoned: Tags,
    /// In a run with a replacement: the length of timestamps after it, and the client's state with such
    /// timestamps.
    wide: Option<(usize, ClientLocal)>,
}

impl Caller<Application> for ExactCaller {
    fn driver(&mut self) -> &mut Driver<Application> {
        &mut self.driver
    }

    fn look(&mut self, now: Duration) {
        self.takes(now, None);
        while self.local.must.is_none()
            && let Some((from, body, datagram)) = self.held.pop_front()
        {
            self.driver.handle_datagram(now, &datagram);
            self.takes(now, Some((from, &body)));
        }
    }

    fn ask(&mut self, now: Duration, task: Task) {
        let line = match task {
            Task::Update => Line::Update(self.tags.remove(0)),
            Task::Independent => Line::Independent(self.tags.remove(0)),
            Task::Query => Line::Query,
            Task::Tell(to) => Line::Tell(to.into()),
        };
        self.client.script.push(line);
        self.look(now);
    }

    fn hear(&mut self, now: Duration, from: ClientId, body: &[u8], datagram: &[u8]) {
        self.held.push_back((from, body.into(), datagram.into()));
        self.look(now);
    }

    fn renew(&mut self, now: Duration, setup: ClientSetup, common: &Common) {
        let entries = setup.codec.membership.writable.into();
        let left = self.driver.renew(setup, common);
        for request in left.iter().rev() {
            self.abandon(request);
        }
        self.local.state = self.driver.state().clone();
        if let Some(seen) = &mut self.local.last {
            seen.ts = seen.ts.widened(entries);
        }
        self.local.must = None;
        self.held.clear();
        self.becomes(self.local.clone());
        self.look(now);
    }

    fn left(&self) -> usize {
        self.client.script.len() - self.local.at + self.driver.left()
    }
}

impl ExactCaller {
    /// Creates a client that has done nothing.
    pub fn new(plan: &Plan, common: &Common, client: u16, driver: Driver<Application>) -> Self {
        let Plan { errands, serves, .. } = plan;
        let updates = errands.iter().filter(|e| matches!(e.what, Task::Update | Task::Independent));
        let tags = (0..).zip(updates).filter(|(_, e)| e.client == client).map(|(tag, _)| tag);
        let client = Client {
            // This value only describes the session, which runs a client of its own.
            node: FrontEnd::new(ClientId(client.into()), 0, common.membership, Routing::Any),
            script: Vec::new(),
            route: None,
            retries: 0,
            restarts: 0,
            seen: common.membership.zero(),
            op: operation(*serves),
            // The history checker assumes that all updates of a session are ordered, but independent updates
            // are not.
            keeps_history: !errands.iter().any(|e| e.what == Task::Independent),
            gives_up: false,
            driver: Disk::Honest,
            duties: false,
        };
        let (local, _) = client.start();
        let tags = tags.collect();
        let held = VecDeque::new();
        let entries = common.replaced.map(|_| usize::from(common.membership(true).writable));
        let wide = entries.map(|entries| (entries, local.clone()));
        let is_new = Cell::new(true);
        let abandoned = Tags::default();
        let mut caller = Self { client, driver, local, tags, is_new, held, abandoned, wide };
        caller.becomes(caller.local.clone());
        caller
    }

    /// Returns the client's state for the judge.
    pub(super) fn shown(&self) -> &ClientLocal {
        self.wide.as_ref().map_or(&self.local, |(_, wide)| wide)
    }

    fn becomes(&mut self, next: ClientLocal) {
        self.is_new.set(true);
        if let Some((entries, wide)) = &mut self.wide {
            *wide = next.clone();
            wide.state.ts = next.state.ts.widened(*entries);
            if let Some(seen) = &mut wide.last {
                seen.ts = seen.ts.widened(*entries);
            }
        }
        self.local = next;
    }

    /// Removes an abandoned request from the session. An abandoned update may or may not take effect.
    fn abandon(&mut self, request: &Request<Application>) {
        let happened = match request {
            Request::Update(op) | Request::Independent(op) => {
                self.abandoned = self.abandoned.with(op.tag);
                self.local.own.0 &= !(1 << op.tag);
                Happening::Updated(op.tag)
            }
            Request::Query(()) => Happening::Asked,
            Request::Tell { to, .. } => Happening::Told(to.0),
        };
        let history = &mut self.local.history;
        if let Some(at) = history.iter().rposition(|known| *known == happened) {
            history.remove(at);
        }
    }

    /// Returns a separate session for each abandoned update, because the history checker must know of it.
    pub(super) fn sessions_of_abandoned(&self) -> Vec<ClientLocal> {
        let tags = (0..TAGS_MAX as Tag).filter(|tag| self.abandoned.has(*tag));
        let session =
            |tag| ClientLocal { history: vec![Happening::Updated(tag)], ..self.client.start().0 };
        tags.filter(|_| self.client.keeps_history).map(session).collect()
    }

    /// Processes the results of the session, and a message of another client.
    fn takes(&mut self, now: Duration, told: Option<(ClientId, &[u8])>) {
        let mut next = self.local.clone();
        let driver = &mut self.driver;
        if let Some((ClientId(from), body)) = told {
            self.client.hear(&mut next, from, body);
        }
        next.state = driver.state().clone();
        let events = driver.take_events();
        self.client.react(&self.local, &mut next, events, &mut |next, request| {
            driver.request(now, request);
            next.state = driver.state().clone();
        });
        if next != self.local {
            self.becomes(next);
        }
    }
}

/// Returns the operation of each update.
pub(super) fn operation(serves: Serves) -> Operations {
    Operations::Of(match serves {
        Serves::User(all) => return Operations::User(all),
        Serves::Transcript | Serves::NaiveBank => |tag| Op { tag, act: Act::Note },
        Serves::Bank(letters) => return Operations::Bank(letters),
        Serves::Counter => |tag| Op { tag, act: Act::Count(1 << tag) },
        Serves::Set => |tag| {
            let element = name(tag % 3);
            let adds = tag % 5 < 3;
            let op = if adds { OrSetOp::Add(element) } else { OrSetOp::Remove(element) };
            Op { tag, act: Act::Set(op) }
        },
        Serves::Registers => |tag| {
            let key = REGISTER.to_owned();
            let op = match tag % 7 {
                6 => StoreOp::Delete(key),
                _ => StoreOp::Put { key, value: name(tag) },
            };
            Op { tag, act: Act::Register(op) }
        },
        Serves::Board => |tag| {
            let first = chinwag::RequestId { front_end: ClientId(0), serial: Default::default() };
            let post = Post::new(name(tag));
            let reply = Post::reply(first, name(tag));
            Op { tag, act: Act::Post(if tag % 2 == 0 { post } else { reply }) }
        },
    })
}
