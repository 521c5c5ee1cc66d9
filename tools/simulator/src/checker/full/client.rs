//! The client of a run that `FullChecker` checks. A production session (see `driver.rs`) sends the requests.
//! A `ModelClient`, which is the model checker's client, mirrors them, so that the properties of the models
//! can be checked. A *tag* is the number of an update within the run.

use crate::{
    checker::Workload,
    driver::Driver,
    machine::ClusterConfig,
    plan::{Action, Plan},
    typed::{erased, typed},
};
use chinwag_model_catalogue::{
    application::{Application, Op, Operations, Payload, REGISTER, TAGS_MAX, Tag, Tags, name},
    model::ServiceKind,
    node::{ClientAction, ClientEvent, ModelClient, ModelClientState},
};
use chinwag_models::seeded_bugs::DriverBug;
use chinwag_node::client::ClientSetup;
use chinwag_proto::{
    causal::{ClientId, FrontEnd, RequestId, Routing},
    service::Request,
};
use chinwag_service::{
    demos::{OrSetOp, Post},
    store::StoreOp,
};
use std::{cell::Cell, collections::VecDeque, time::Duration};

/// A production session, and the model client that mirrors it.
pub struct FullClient {
    client: ModelClient,
    driver: Driver,
    /// The state of the model client, which the properties inspect.
    pub(super) local: ModelClientState,
    /// The tags of the client's next updates. They are assigned in advance, because the actions of one client
    /// must not depend on those of others.
    tags: Vec<Tag>,
    /// Whether the state has changed since the last check.
    pub(super) has_changed: Cell<bool>,
    /// Messages from other clients that arrived during a query: sender, content and encoded message. They are
    /// handled after the answer, because the answer need not reflect what the client learned after asking.
    deferred: VecDeque<(ClientId, Vec<u8>, Vec<u8>)>,
    /// Updates without a reply when the client's process ended. Each may or may not take effect.
    pub(super) abandoned: Tags,
}

impl Workload for FullClient {
    fn driver(&mut self) -> &mut Driver {
        &mut self.driver
    }

    fn poll(&mut self, now: Duration) {
        self.process_results(now, None);
        // `required` is set while a query awaits its answer.
        while self.local.required.is_none()
            && let Some((from, body, bytes)) = self.deferred.pop_front()
        {
            self.driver.handle_message(now, &bytes);
            self.process_results(now, Some((from, &body)));
        }
    }

    fn start_action(&mut self, now: Duration, action: Action) {
        let scripted = match action {
            Action::Update => ClientAction::Update(self.tags.remove(0)),
            Action::Independent => ClientAction::Independent(self.tags.remove(0)),
            Action::Query => ClientAction::Query,
            Action::Tell(to) => ClientAction::Tell(to.into()),
            _ => unreachable!("only an end-to-end run has this action"),
        };
        self.client.script.push(scripted);
        self.poll(now);
    }

    fn on_client_message(&mut self, now: Duration, from: ClientId, body: &[u8], bytes: &[u8]) {
        self.deferred.push_back((from, body.into(), bytes.into()));
        self.poll(now);
    }

    fn restart(&mut self, now: Duration, setup: ClientSetup) {
        let unanswered = self.driver.restart(setup);
        for request in unanswered.iter().rev() {
            self.abandon(&typed().request(request));
        }

        self.local.state = typed().front_end(self.driver.state());
        self.local.required = None;
        self.deferred.clear();
        self.set_local(self.local.clone());
        self.poll(now);
    }

    fn pending_count(&self) -> usize {
        self.client.script.len() - self.local.script_position + self.driver.pending_count()
    }
}

impl FullClient {
    /// Creates a client that has done nothing.
    pub fn new(plan: &Plan, config: &ClusterConfig, client: u16, driver: Driver) -> Self {
        let Plan { operations, service, .. } = plan;
        let updates =
            operations.iter().filter(|e| matches!(e.action, Action::Update | Action::Independent));
        let tags = (0..).zip(updates).filter(|(_, e)| e.client == client).map(|(tag, _)| tag);

        let client = ModelClient {
            // This front end only supplies the constants. The session in `driver` runs the real one.
            node: FrontEnd::new(ClientId(client.into()), 0, config.membership, Routing::Any),
            script: Vec::new(),
            route: None,
            retries: 0,
            restarts: 0,
            seen: config.membership.zero(),
            op: operation(*service),
            // The history checker assumes that all updates of a session are ordered, but independent updates
            // are not.
            keeps_history: !operations.iter().any(|e| e.action == Action::Independent),
            gives_up: false,
            checks_updates: false,
            driver: DriverBug::None,
            step_properties: false,
        };

        let (local, _) = client.start();
        let tags = tags.collect();
        let deferred = VecDeque::new();
        let has_changed = Cell::new(true);
        let abandoned = Tags::default();
        Self { client, driver, local, tags, has_changed, deferred, abandoned }
    }

    fn set_local(&mut self, next: ModelClientState) {
        self.has_changed.set(true);
        self.local = next;
    }

    /// Removes an abandoned request from the model client's history. An abandoned update may or may not take
    /// effect.
    fn abandon(&mut self, request: &Request<Application>) {
        let event = match request {
            Request::Update(op) | Request::Independent(op) => {
                self.abandoned = self.abandoned.with(op.tag);
                self.local.own.0 &= !(1 << op.tag);
                ClientEvent::Updated(op.tag)
            }
            Request::Query(()) => ClientEvent::Queried,
            Request::Tell { to, .. } => ClientEvent::Told(to.0),
        };

        let history = &mut self.local.history;
        if let Some(at) = history.iter().rposition(|known| *known == event) {
            history.remove(at);
        }
    }

    /// Returns a separate session for each abandoned update, because the history checker must know of it.
    pub(super) fn sessions_of_abandoned(&self) -> Vec<ModelClientState> {
        if !self.client.keeps_history {
            return Vec::new();
        }

        let tags = (0..TAGS_MAX as Tag).filter(|tag| self.abandoned.contains(*tag));
        let session = |tag| ModelClientState {
            history: vec![ClientEvent::Updated(tag)],
            ..self.client.start().0
        };
        tags.map(session).collect()
    }

    /// Passes the session's results to the model client, and submits the requests that the model client makes
    /// next. `told` is the sender and content of a message that has just arrived from another client.
    fn process_results(&mut self, now: Duration, told: Option<(ClientId, &[u8])>) {
        let mut next = self.local.clone();
        let driver = &mut self.driver;
        if let Some((ClientId(from), body)) = told {
            self.client.receive_client_message(&mut next, from, body);
        }
        next.state = typed().front_end(driver.state());

        let events = driver.take_events().into_iter().map(|event| typed().event(event)).collect();
        self.client.react(&self.local, &mut next, events, &mut |next, request| {
            driver.request(now, erased().request(&request));
            next.state = typed().front_end(driver.state());
        });

        if next != self.local {
            self.set_local(next);
        }
    }
}

/// Returns the mapping from the tag of an update to its operation, for this service.
pub(super) fn operation(service: ServiceKind) -> Operations {
    Operations::Function(match service {
        ServiceKind::Transcript
        | ServiceKind::NaiveBank
        | ServiceKind::Settling(_)
        | ServiceKind::Store(_) => |tag| Op { tag, payload: Payload::Noop },
        ServiceKind::Bank(actions) => return Operations::Bank(actions),
        ServiceKind::Counter => |tag| Op { tag, payload: Payload::Count(1 << tag) },
        ServiceKind::Set => |tag| {
            let element = name(tag % 3);
            let adds = tag % 5 < 3;
            let op = if adds { OrSetOp::Add(element) } else { OrSetOp::Remove(element) };
            Op { tag, payload: Payload::Set(op) }
        },
        ServiceKind::Registers => |tag| {
            let key = REGISTER.to_owned();
            let op = match tag % 7 {
                6 => StoreOp::Delete(key),
                _ => StoreOp::Put { key, value: name(tag) },
            };
            Op { tag, payload: Payload::Register(op) }
        },
        ServiceKind::Board => |tag| {
            let first = RequestId { client: ClientId(0), serial: Default::default() };
            let post = Post::new(name(tag));
            let reply = Post::reply(first, name(tag));
            Op { tag, payload: Payload::Post(if tag % 2 == 0 { post } else { reply }) }
        },
    })
}
