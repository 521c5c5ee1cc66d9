//! A client in a model, which runs a fixed script of requests through the protocol's front end.
//!
//! Each update has a *tag*, a small number that identifies it in the model. The client tracks the tags that
//! it has written, read or heard about as *ghost state*, which the protocol never sees. The properties can
//! thus check causality without trusting the protocol's timestamps.
//!
//! `client_step.rs` checks each single step of the front end.

use super::{CheckedCall, Outgoing, client_step::ClientStep, panics, violation};
use crate::{
    application::{Answer, Application, Operations, Tag, Tags},
    dead_messages::is_answered,
    system::UNANSWERED_RETRIES_MAX,
};
use chinwag_models::seeded_bugs::DriverBug;
use chinwag_proto::{
    Destination, Effects, Event, Message, Refusal, Sender,
    causal::{Cancel, ClientId, FrontEnd, FrontEndState, ReplicaId, RequestId, Timestamp},
    node::{Input, Steps},
    service::Request,
};
use std::collections::BTreeMap;

/// The next action of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAction {
    /// Sends an update.
    Update(Tag),
    /// Sends an update that does not depend on requests in progress.
    Independent(Tag),
    /// Sends a query, and waits for the answer.
    Query,
    /// Sends a query, and continues without the answer.
    AsyncQuery,
    /// Sends the timestamp of this client to another client.
    Tell(u64),
    /// Waits for a message from another client.
    Wait,
}

/// A client with its front end.
#[derive(Clone, Debug)]
pub struct ModelClient {
    /// The protocol's node.
    pub node: FrontEnd,
    /// The actions of the client, in order.
    pub script: Vec<ClientAction>,
    /// The replica that gets each request, indexed by request number. With `None`, any replica may get it.
    pub route: Option<&'static [u16]>,
    /// How often the client may time out. Once these retries are used up, it abandons an update that is
    /// refused with [`Refusal::OutsideWindow`].
    pub retries: u8,
    /// How often the client may lose its state and start again, under the next incarnation.
    pub restarts: u8,
    /// The updates that the client claims to have seen at the start. This is only non-zero for a malicious
    /// client.
    pub seen: Timestamp,
    /// The operation for each tag.
    pub op: Operations,
    /// Whether the client keeps its whole history for the history checkers.
    pub keeps_history: bool,
    /// Whether the client stops after a few unanswered retries, because it may depend on lost updates.
    pub gives_up: bool,
    /// Whether the client sends checked updates, which `checked.rs` explains.
    pub checks_updates: bool,
    /// The seeded bug, if any, in the code that calls the protocol's handlers and carries out their effects.
    pub driver: DriverBug,
    /// Whether each step is checked against the properties in `client_step.rs`.
    pub step_properties: bool,
}

/// The dependencies of an update from the client's point of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Dependencies {
    /// The update.
    pub tag: Tag,
    /// The client's own earlier updates that it builds on.
    pub own: Tags,
    /// The updates that the client had read.
    pub read: Tags,
    /// The updates that other clients had mentioned.
    pub told: Tags,
}

/// An answer as its client saw it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ObservedAnswer {
    /// The timestamp of the answer.
    pub ts: Timestamp,
    /// The answer.
    pub answer: Answer,
}

/// One thing that a client did or saw.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ClientEvent {
    /// The client sent an update.
    Updated(Tag),
    /// The client sent a query, and waits for the answer.
    Queried,
    /// The client read these updates, in this order.
    Read(Vec<Tag>),
    /// The client passed its timestamp to another client.
    Told(u64),
    /// The client received its first message from the client with this id.
    Heard(u64),
}

/// The state of a client in a model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ModelClientState {
    /// The state of the protocol.
    pub state: FrontEndState<Application>,
    /// The checked updates that the client has sent.
    pub checked_calls: BTreeMap<Tag, CheckedCall>,
    /// The index of the next action in the script.
    pub script_position: usize,
    /// Retries left.
    pub retries: u8,
    /// Restarts so far.
    pub restarts: u8,
    /// Ghost: the updates that were in flight at a restart, or were given up after a refusal. They may be
    /// lost, because nobody retries them.
    pub abandoned: Tags,
    /// The number of retries since the last reply. It is counted only if `gives_up` is set.
    pub unanswered_retries: u8,
    /// Ghost: the updates that this client has submitted.
    pub own: Tags,
    /// Ghost: the updates in `own` that a replica has acknowledged.
    pub acknowledged: Tags,
    /// Ghost: updates seen in answers.
    pub read: Tags,
    /// Ghost: the updates that other clients have mentioned in their messages.
    pub told: Tags,
    /// Ghost: bit `i` is set once a message from client `i` has arrived.
    pub heard: u32,
    /// Ghost: the dependencies of each update.
    pub dependencies: Vec<Dependencies>,
    /// Ghost: the updates that the answer to the outstanding query must contain.
    pub required: Option<Dependencies>,
    /// Ghost: the last answer.
    pub last_answer: Option<ObservedAnswer>,
    /// Ghost: all that the client did and saw, if `keeps_history` is set.
    pub history: Vec<ClientEvent>,
    /// Ghost: the step properties that this client has violated, as bits of [`violation`].
    pub violations: u64,
    /// Ghost: the message of a handler that has panicked.
    pub panic: Option<Box<str>>,
}

/// Handles a request of a client, and updates its state.
type RequestHandler<'a> = &'a mut dyn FnMut(&mut ModelClientState, Request<Application>);

impl ModelClient {
    /// Returns the initial state of the client and its first requests.
    pub fn start(&self) -> (ModelClientState, Vec<Outgoing>) {
        let mut local = ModelClientState {
            state: self.node.start(self.seen.clone()),
            checked_calls: BTreeMap::new(),
            script_position: 0,
            retries: self.retries,
            restarts: 0,
            abandoned: Tags::default(),
            unanswered_retries: 0,
            own: Tags::default(),
            acknowledged: Tags::default(),
            read: Tags::default(),
            told: Tags::default(),
            heard: 0,
            dependencies: Vec::new(),
            required: None,
            last_answer: None,
            history: Vec::new(),
            violations: 0,
            panic: None,
        };

        if self.step_properties && local.state.ts != self.seen {
            local.violations |= violation::SESSION_TS;
        }
        self.advance(local)
    }

    /// Runs one handler and the reaction of the client.
    pub fn step(
        &self,
        local: &ModelClientState,
        input: Input<Application>,
    ) -> (ModelClientState, Vec<Outgoing>) {
        let mut next = local.clone();
        let mut fx = Effects::default();
        if let Input::Timer(_) = input {
            next.retries = next.retries.saturating_sub(1);
            next.unanswered_retries += u8::from(self.gives_up);
        }

        // The session has seen a lost update, so no retry can succeed.
        if let Input::Message(_, Message::Refused { reason: Refusal::Restored, .. }) = input {
            next.unanswered_retries = UNANSWERED_RETRIES_MAX;
            return (next, Vec::new());
        }

        if let Input::Message(Sender::FrontEnd(from), Message::Tell { body, .. }) = &input {
            self.receive_client_message(&mut next, from.0, body);
        }

        if let Input::Message(_, Message::Refused { id, reason: Refusal::OutsideWindow { .. } }) =
            input
        {
            // A session ignores the refusal of a request that it no longer waits for.
            if is_answered(local, &id) {
                return (next, Vec::new());
            }
            self.handle(&mut next, input, &mut fx);
            if next.retries == 0 {
                self.give_up(&mut next, id.serial.number, &mut fx);
            }
        } else {
            self.handle(&mut next, input, &mut fx);
        }

        let events = std::mem::take(&mut fx.events);
        self.react(local, &mut next, events, &mut |next, request| {
            self.handle(next, Input::Request(request), &mut fx);
        });
        (next, self.routed(fx.sends))
    }

    /// Processes the events of a step, and then continues the script until the client has to wait.
    ///
    /// `next` is the state after the step. `submit` passes a request to the protocol's front end, or to a
    /// real session of the runtime.
    pub fn react(
        &self,
        before: &ModelClientState,
        next: &mut ModelClientState,
        events: Vec<Event<Application>>,
        submit: RequestHandler<'_>,
    ) {
        for event in events {
            self.observe(before, next, event);
        }
        if !next.state.ts.covers(&before.state.ts) {
            next.violations |= violation::MONOTONE;
        }

        self.run_script(next, submit);
    }

    /// Runs one handler of the front end, and checks the step properties if they are enabled.
    fn handle(
        &self,
        local: &mut ModelClientState,
        input: Input<Application>,
        fx: &mut Effects<Application>,
    ) {
        let before = local.state.clone();
        let mut own = Effects::default();
        let node = self.protocol_node(local);

        let checked = panics::catch(self.step_properties, || {
            own = self.driver.client(&node, &mut local.state, input.clone());
            let after = &local.state;
            let step = ClientStep { node: &node, before: &before, input: &input, after, fx: &own };
            if self.step_properties { step.check() } else { 0 }
        });
        match checked {
            Ok(violations) => local.violations |= violations,
            Err(message) => {
                local.state = before;
                local.violations |= violation::PANIC;
                local.panic = Some(message);
                return;
            }
        }

        fx.sends.append(&mut own.sends);
        fx.events.append(&mut own.events);
    }

    /// Gives up an update, which may or may not take effect. The later requests do not depend on it.
    fn give_up(&self, local: &mut ModelClientState, number: u64, fx: &mut Effects<Application>) {
        let Some(tag) = tag(&local.state.in_flight[&number].request) else { return };
        local.abandoned = local.abandoned.with(tag);
        local.own = local.own.without(tag);

        for past in local.dependencies.iter_mut().chain(&mut local.required) {
            past.own = past.own.without(tag);
        }
        for request in &mut local.state.outbox {
            if let Request::Tell { body, .. } = request {
                *body = decode_tags(body).without(tag).0.to_le_bytes().to_vec();
            }
        }

        self.handle(local, Input::Cancel(Cancel::InFlight { number }), fx);
    }

    /// Returns the front end with its current incarnation, which rises with each restart.
    fn protocol_node(&self, local: &ModelClientState) -> FrontEnd {
        let mut node = self.node.clone();
        node.incarnation += u128::from(local.restarts);
        node
    }

    /// Restarts the client, which loses its state and continues its script in a new session. It abandons the
    /// requests in flight, and submits again those that were only queued.
    pub fn restart(&self, local: &ModelClientState) -> (ModelClientState, Vec<Outgoing>) {
        let unsent: Tags = local.state.outbox.iter().filter_map(tag).collect();
        let in_flight = local.state.in_flight.values().filter_map(|sent| tag(&sent.request));

        let mut next = ModelClientState {
            state: self.node.start(Timestamp::zero(self.seen.len())),
            script_position: local.script_position - local.state.outbox.len(),
            restarts: local.restarts + 1,
            abandoned: in_flight.fold(local.abandoned, Tags::with),
            own: Tags::default(),
            acknowledged: Tags::default(),
            read: Tags::default(),
            told: Tags::default(),
            required: None,
            last_answer: None,
            ..local.clone()
        };
        next.dependencies.retain(|past| !unsent.contains(past.tag));

        self.advance(next)
    }

    /// Continues the script after the caller has appended further actions to it.
    pub fn resume(&self, local: &ModelClientState) -> (ModelClientState, Vec<Outgoing>) {
        self.advance(local.clone())
    }

    /// Runs the script until the client has to wait, and returns the new state and the messages to send.
    fn advance(&self, mut local: ModelClientState) -> (ModelClientState, Vec<Outgoing>) {
        let mut fx = Effects::default();
        self.run_script(&mut local, &mut |local, request| {
            self.handle(local, Input::Request(request), &mut fx);
        });
        (local, self.routed(fx.sends))
    }

    /// Directs each request to the replica that the client's route names. A client without a route keeps the
    /// destinations.
    fn routed(&self, sends: Vec<Outgoing>) -> Vec<Outgoing> {
        let Some(route) = self.route else { return sends };
        let to = |id: RequestId| Destination::Replica(ReplicaId(route[id.serial.number as usize]));
        let redirect = |(destination, message)| match &message {
            Message::Update(update) => (to(update.id), message),
            Message::Query { id, .. } => (to(*id), message),
            _ => (destination, message),
        };
        sends.into_iter().map(redirect).collect()
    }

    /// Handles a message from another client.
    pub fn receive_client_message(&self, next: &mut ModelClientState, from: u64, body: &[u8]) {
        next.told = next.told.union(decode_tags(body));
        if next.heard >> from & 1 == 0 {
            next.heard |= 1 << from;
            self.record(next, ClientEvent::Heard(from));
        }
    }

    /// Updates the ghost state for an event, and checks an answer against the session guarantees.
    fn observe(
        &self,
        before: &ModelClientState,
        next: &mut ModelClientState,
        event: Event<Application>,
    ) {
        next.unanswered_retries = 0;

        match event {
            Event::Acknowledged { id, .. } => {
                let request = before.state.in_flight.get(&id.serial.number).map(|r| &r.request);
                if let Some(Request::Update(op) | Request::Independent(op)) = request {
                    next.acknowledged = next.acknowledged.with(op.tag);
                }
            }
            Event::Answered { id, answer, ts } => {
                let required = next.required.take().unwrap_or(NO_DEPENDENCIES);
                let order: Tags = answer.order.iter().copied().collect();
                let asked = &before.state.in_flight[&id.serial.number].prev;
                for (holds, invariant) in [
                    (required.own.is_subset(order), violation::OWN_WRITES),
                    (required.read.is_subset(order), violation::MONOTONIC_READS),
                    (required.told.is_subset(order), violation::CLIENT_MESSAGE),
                    (ts.covers(asked), violation::FRESH),
                ] {
                    next.violations |= if holds { 0 } else { invariant };
                }

                next.read = next.read.union(order);
                // Record the read at the point where the query was sent, because the answer need not reflect
                // anything that the client learned later.
                if let Some(asked) = next.history.iter_mut().rfind(|h| **h == ClientEvent::Queried)
                {
                    *asked = ClientEvent::Read(answer.order.clone());
                }
                next.last_answer = Some(ObservedAnswer { ts, answer });
            }
            Event::Told { .. }
            | Event::StateLost { .. }
            | Event::Panicked(_)
            | Event::QueryRefused { .. } => {}
        }
    }

    /// Runs the script until it ends, or until the client must wait for an answer or for another client.
    fn run_script(&self, local: &mut ModelClientState, submit: RequestHandler<'_>) {
        while let Some(action) = self.script.get(local.script_position) {
            let lacks_message =
                local.heard.count_ones() < self.count_waits(local.script_position + 1);
            let last_query = self.script[..local.script_position].iter().rfind(|a| is_query(a));
            let is_async = last_query == Some(&ClientAction::AsyncQuery);
            let awaits_answer = local.required.is_some() && (is_query(action) || !is_async);
            if awaits_answer || *action == ClientAction::Wait && lacks_message {
                return;
            }

            local.script_position += 1;
            if let Some(request) = self.request(local, *action) {
                submit(local, request);
            }
        }
    }

    /// Counts the `Wait` actions among the first `at` actions of the script.
    fn count_waits(&self, at: usize) -> u32 {
        self.script[..at].iter().filter(|action| **action == ClientAction::Wait).count() as u32
    }

    /// Turns an action of the script into a request, and records its dependencies in the ghost state.
    fn request(
        &self,
        local: &mut ModelClientState,
        action: ClientAction,
    ) -> Option<Request<Application>> {
        let past = |tag, own| Dependencies { tag, own, read: local.read, told: local.told };

        match action {
            ClientAction::Update(tag) => {
                local.dependencies.push(past(tag, local.own));
                local.own = local.own.with(tag);
                self.record(local, ClientEvent::Updated(tag));
                Some(Request::Update(self.op.get(tag)))
            }
            ClientAction::Independent(tag) => {
                local.dependencies.push(past(tag, local.acknowledged));
                local.own = local.own.with(tag);
                self.record(local, ClientEvent::Updated(tag));
                Some(Request::Independent(self.op.get(tag)))
            }
            ClientAction::Query | ClientAction::AsyncQuery => {
                local.required = Some(past(0, local.own));
                self.record(local, ClientEvent::Queried);
                Some(Request::Query(()))
            }
            ClientAction::Tell(to) => {
                let knows = local.own.union(local.read).union(local.told);
                self.record(local, ClientEvent::Told(to));
                let body = knows.0.to_le_bytes().to_vec();
                Some(Request::Tell { to: ClientId(to), body })
            }
            ClientAction::Wait => None,
        }
    }

    fn record(&self, local: &mut ModelClientState, event: ClientEvent) {
        if self.keeps_history {
            local.history.push(event);
        }
    }
}

fn is_query(action: &ClientAction) -> bool {
    matches!(action, ClientAction::Query | ClientAction::AsyncQuery)
}

/// Returns the updates that a message between clients mentions.
fn decode_tags(body: &[u8]) -> Tags {
    Tags(u32::from_le_bytes(body.try_into().expect("a message between clients has four bytes")))
}

/// Returns the tag of the update in a request, or `None` if the request is not an update.
pub(crate) fn tag(request: &Request<Application>) -> Option<Tag> {
    match request {
        Request::Update(op) | Request::Independent(op) => Some(op.tag),
        Request::Query(()) | Request::Tell { .. } => None,
    }
}

const NO_DEPENDENCIES: Dependencies =
    Dependencies { tag: 0, own: Tags(0), read: Tags(0), told: Tags(0) };
