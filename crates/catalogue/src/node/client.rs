//! A client of a model: the protocol's front end, its script and its ghost state.

use super::{CheckedCall, Outgoing, client_step::ClientStep, panics, violation};
use crate::{
    application::{Answer, Application, Operations, Tag, Tags},
    dead_messages::is_answered,
    system::UNANSWERED_RETRIES_MAX,
};
use chinwag_models::mutants::DriverMutation;
use chinwag_proto::{
    Cancel, ClientId, Destination, Effects, Event, FrontEnd, FrontEndState, Input, Message,
    Refusal, ReplicaId, Request, RequestId, Sender, Steps, Timestamp,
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
pub struct ClientNode {
    /// The protocol's node.
    pub node: FrontEnd,
    /// The actions of the client, in order.
    pub script: Vec<ClientAction>,
    /// The replica for each request, by its number. Without a route, any replica.
    pub route: Option<&'static [u16]>,
    /// How often the client may time out. Afterwards, it gives up an update that is outside a window.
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
    /// Whether the client gives up after some repetitions, because the updates that it has seen may be
    /// lost.
    pub gives_up: bool,
    /// Whether each update asks for a check.
    pub checks_updates: bool,
    /// Which requests of the protocol the driver ignores.
    pub driver: DriverMutation,
    /// Is each step checked by itself?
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
    /// The client heard from another client, which had told this many times before.
    Heard(u64),
}

/// The state of a client in a model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ClientNodeState {
    /// The state of the protocol.
    pub state: FrontEndState<Application>,
    /// The checked updates that the client has sent.
    pub checked_calls: BTreeMap<Tag, CheckedCall>,
    /// The next line of the script.
    pub script_position: usize,
    /// Retries left.
    pub retries: u8,
    /// Restarts so far.
    pub restarts: u8,
    /// Ghost: updates that were in progress at a restart, or were given up after a refusal. They may be lost,
    /// because nobody repeats them.
    pub abandoned: Tags,
    /// How often it asked again since the last answer, if it gives up.
    pub unanswered_retries: u8,
    /// Ghost: updates asked for.
    pub own: Tags,
    /// Ghost: of these, the ones that have a timestamp.
    pub acknowledged: Tags,
    /// Ghost: updates seen in answers.
    pub read: Tags,
    /// Ghost: updates that others told of.
    pub told: Tags,
    /// Ghost state: the clients that have sent a message.
    pub heard: u32,
    /// Ghost state: the dependencies of each update.
    pub dependencies: Vec<Dependencies>,
    /// Ghost state: the updates that the answer in progress must contain.
    pub required: Option<Dependencies>,
    /// Ghost: the last answer.
    pub last_answer: Option<ObservedAnswer>,
    /// Ghost: everything, if the model asks for it.
    pub history: Vec<ClientEvent>,
    /// Ghost: properties broken in a step.
    pub violations: u64,
    /// Ghost: the message of a handler that has panicked.
    pub panic: Option<Box<str>>,
}

/// Handles a request of a client, and updates its state.
type RequestHandler<'a> = &'a mut dyn FnMut(&mut ClientNodeState, Request<Application>);

impl ClientNode {
    /// The first state, and the first requests.
    pub fn start(&self) -> (ClientNodeState, Vec<Outgoing>) {
        let mut local = ClientNodeState {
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
        self.begin(local)
    }

    /// Runs one handler and the reaction of the client.
    pub fn step(
        &self,
        local: &ClientNodeState,
        input: Input<Application>,
    ) -> (ClientNodeState, Vec<Outgoing>) {
        let mut next = local.clone();
        let mut fx = Effects::default();
        if let Input::Timer(_) = input {
            next.retries = next.retries.saturating_sub(1);
            next.unanswered_retries += u8::from(self.gives_up);
        }
        // The session has seen a lost update, so no repetition can succeed.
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
            // A session ignores the refusal of a request that has ended.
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

    /// The client takes in the events of a step, and does all that it can do without waiting. `next` has the
    /// state after the step. `ask` handles a request, with the protocol's front end or a deployed session.
    pub fn react(
        &self,
        before: &ClientNodeState,
        next: &mut ClientNodeState,
        events: Vec<Event<Application>>,
        ask: RequestHandler<'_>,
    ) {
        for event in events {
            self.observe(before, next, event);
        }
        if !next.state.ts.covers(&before.state.ts) {
            next.violations |= violation::MONOTONE;
        }
        self.run_script(next, ask);
    }

    /// One handler of the front end, checked by itself.
    fn handle(
        &self,
        local: &mut ClientNodeState,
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
    fn give_up(&self, local: &mut ClientNodeState, number: u64, fx: &mut Effects<Application>) {
        let Some(tag) = tag(&local.state.in_flight[&number].request) else { return };
        local.abandoned = local.abandoned.with(tag);
        local.own = local.own.without(tag);
        for cause in local.dependencies.iter_mut().chain(&mut local.required) {
            cause.own = cause.own.without(tag);
        }
        for request in &mut local.state.outbox {
            if let Request::Tell { body, .. } = request {
                *body = told_in(body).without(tag).0.to_le_bytes().to_vec();
            }
        }
        self.handle(local, Input::Cancel(Cancel::InFlight { number }), fx);
    }

    /// The front end in its present incarnation.
    fn protocol_node(&self, local: &ClientNodeState) -> FrontEnd {
        let mut node = self.node.clone();
        node.incarnation += u128::from(local.restarts);
        node
    }

    /// The client loses its state and continues its script in a new session. It sends unsent requests
    /// again.
    pub fn restart(&self, local: &ClientNodeState) -> (ClientNodeState, Vec<Outgoing>) {
        let unsent: Tags = local.state.outbox.iter().filter_map(tag).collect();
        let open = local.state.in_flight.values().filter_map(|sent| tag(&sent.request));
        let mut next = ClientNodeState {
            state: self.node.start(Timestamp::zero(self.seen.len())),
            script_position: local.script_position - local.state.outbox.len(),
            restarts: local.restarts + 1,
            abandoned: open.fold(local.abandoned, Tags::with),
            own: Tags::default(),
            acknowledged: Tags::default(),
            read: Tags::default(),
            told: Tags::default(),
            required: None,
            last_answer: None,
            ..local.clone()
        };
        next.dependencies.retain(|cause| !unsent.contains(cause.tag));
        self.begin(next)
    }

    /// The script has grown: the client continues with it.
    pub fn resume(&self, local: &ClientNodeState) -> (ClientNodeState, Vec<Outgoing>) {
        self.begin(local.clone())
    }

    /// Sends the first requests.
    fn begin(&self, mut local: ClientNodeState) -> (ClientNodeState, Vec<Outgoing>) {
        let mut fx = Effects::default();
        self.run_script(&mut local, &mut |local, request| {
            self.handle(local, Input::Request(request), &mut fx);
        });
        (local, self.routed(fx.sends))
    }

    /// Replaces "any" by the replica that the client's route names.
    fn routed(&self, sends: Vec<Outgoing>) -> Vec<Outgoing> {
        let Some(route) = self.route else { return sends };
        let to = |id: RequestId| Destination::Replica(ReplicaId(route[id.serial.number as usize]));
        let along = |(destination, message)| match &message {
            Message::Update(update) => (to(update.id), message),
            Message::Query { id, .. } => (to(*id), message),
            _ => (destination, message),
        };
        sends.into_iter().map(along).collect()
    }

    /// Handles a message from another client.
    pub fn receive_client_message(&self, next: &mut ClientNodeState, from: u64, body: &[u8]) {
        next.told = next.told.union(told_in(body));
        if next.heard >> from & 1 == 0 {
            next.heard |= 1 << from;
            self.record(next, ClientEvent::Heard(from));
        }
    }

    fn observe(
        &self,
        before: &ClientNodeState,
        next: &mut ClientNodeState,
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
                let must = next.required.take().unwrap_or(NO_DEPENDENCIES);
                let order: Tags = answer.order.iter().copied().collect();
                let asked = &before.state.in_flight[&id.serial.number].prev;
                for (holds, invariant) in [
                    (must.own.is_subset(order), violation::OWN_WRITES),
                    (must.read.is_subset(order), violation::MONOTONIC_READS),
                    (must.told.is_subset(order), violation::CLIENT_MESSAGE),
                    (ts.covers(asked), violation::FRESH),
                ] {
                    next.violations |= if holds { 0 } else { invariant };
                }
                next.read = next.read.union(order);
                // The answer must contain only the updates that the client knew when it sent the query.
                if let Some(asked) = next.history.iter_mut().rfind(|h| **h == ClientEvent::Queried)
                {
                    *asked = ClientEvent::Read(answer.order.clone());
                }
                next.last_answer = Some(ObservedAnswer { ts, answer });
            }
            Event::Told { .. } | Event::StateLost { .. } | Event::Panicked(_) => {}
        }
    }

    /// The client does all that it can do without waiting.
    fn run_script(&self, local: &mut ClientNodeState, ask: RequestHandler<'_>) {
        while let Some(line) = self.script.get(local.script_position) {
            let unheard = local.heard.count_ones() < self.waits_until(local.script_position + 1);
            let asks = |line: &ClientAction| {
                matches!(line, ClientAction::Query | ClientAction::AsyncQuery)
            };
            let waits = || {
                self.script[..local.script_position].iter().rfind(|line| asks(line))
                    != Some(&ClientAction::AsyncQuery)
            };
            let unanswered = local.required.is_some() && (asks(line) || waits());
            if unanswered || *line == ClientAction::Wait && unheard {
                return;
            }
            local.script_position += 1;
            if let Some(request) = self.request(local, *line) {
                ask(local, request);
            }
        }
    }

    fn waits_until(&self, at: usize) -> u32 {
        self.script[..at].iter().filter(|line| **line == ClientAction::Wait).count() as u32
    }

    fn request(
        &self,
        local: &mut ClientNodeState,
        line: ClientAction,
    ) -> Option<Request<Application>> {
        let cause = |tag, own| Dependencies { tag, own, read: local.read, told: local.told };
        match line {
            ClientAction::Update(tag) => {
                local.dependencies.push(cause(tag, local.own));
                local.own = local.own.with(tag);
                self.record(local, ClientEvent::Updated(tag));
                Some(Request::Update(self.op.get(tag)))
            }
            ClientAction::Independent(tag) => {
                local.dependencies.push(cause(tag, local.acknowledged));
                local.own = local.own.with(tag);
                self.record(local, ClientEvent::Updated(tag));
                Some(Request::Independent(self.op.get(tag)))
            }
            ClientAction::Query | ClientAction::AsyncQuery => {
                local.required = Some(cause(0, local.own));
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

    fn record(&self, local: &mut ClientNodeState, event: ClientEvent) {
        if self.keeps_history {
            local.history.push(event);
        }
    }
}

/// Returns the updates that a message between clients mentions.
fn told_in(body: &[u8]) -> Tags {
    Tags(u32::from_le_bytes(body.try_into().expect("clients of a model tell four bytes")))
}

/// The update that a request asks for.
pub(super) fn tag(request: &Request<Application>) -> Option<Tag> {
    match request {
        Request::Update(op) | Request::Independent(op) => Some(op.tag),
        Request::Query(()) | Request::Tell { .. } => None,
    }
}

const NO_DEPENDENCIES: Dependencies =
    Dependencies { tag: 0, own: Tags(0), read: Tags(0), told: Tags(0) };
