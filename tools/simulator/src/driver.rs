//! The application program of a simulated client, called [`Driver`] because it drives a production session.
//! It submits requests, cancels some of them, and trusts what each error says about the request's effect.
//!
//! If an error says that the request had no effect, the program submits it again. Should the error be wrong,
//! the checker sees the update applied twice. If the outcome is unknown, the program does not resubmit,
//! because the session retries the update itself and holds later requests back. So the checker can demand all
//! session guarantees, whatever fails in between.

use crate::random::Random;
use chinwag_node::{
    client::{
        ClientError, ClientSetup, Completion, Operation, OperationId, Output, Route, Session,
    },
    protocol::{Event, FrontEndState, Message, Request},
    transport::Link,
    wire::{Codec, Packet},
};
use chinwag_proto::{
    causal::{ClientId, Timestamp},
    node::Limits,
};
use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    time::Duration,
};

/// The largest number of unfinished requests in the session. It exceeds the protocol's limit on requests in
/// flight, so that runs exercise that limit.
const OPEN_MAX: usize = Limits::STANDARD.in_flight + 16;

/// The share of requests that the program cancels if they take too long, in thousandths.
const CANCELLED_PERMILLE: u64 = 100;

/// The program cancels such a request after a random time below one of these, in microseconds.
const CANCEL_AFTER_MICROS: [u64; 3] = [2_000, 30_000, 500_000];

/// How long the program waits after an error, so that refused requests do not circulate without a pause.
const BACKOFF: Duration = Duration::from_millis(50);

/// How often the timeout doubles at most. It doubles with each consecutive error, so that requests eventually
/// succeed on a slow network.
const DOUBLINGS_MAX: u32 = 6;

/// The simulated application program, together with the production session that it uses.
///
/// The program can also send its timestamp to another client, once all its requests have been answered. The
/// driver builds that message itself, because a production session does not talk to other clients.
pub struct Driver {
    session: Session,
    /// Decodes incoming messages. `with_types` gives it the fingerprint of the service's schema.
    codec: Codec,
    /// The requests that are not submitted yet, or must be submitted again, in the order of the program.
    waiting: VecDeque<Request>,
    /// The submitted requests without a result, and when to cancel each.
    open: BTreeMap<OperationId, (Request, Option<Duration>)>,
    /// The end of the pause after an error.
    resume_at: Option<Duration>,
    /// The timeout of the session after a success.
    timeout: Duration,
    /// The number of errors since the last success.
    errors: u32,
    /// The results that the checker has not collected yet.
    events: Vec<Event>,
    to_clients: Vec<(ClientId, Message)>,
    /// Whether another client has sent its timestamp to this one. A session token holds only timestamps that
    /// a replica has signed, and this one is unsigned. So a restart must pass on the session's timestamp
    /// directly, and not as a token.
    was_told: bool,
    random: Random,
}

impl Driver {
    /// Creates a session that has seen nothing.
    pub fn new(setup: ClientSetup) -> Self {
        let zero = setup.codec.membership.zero();
        Self {
            codec: setup.codec.with_types(),
            random: Random::from_seeds(&[setup.client.0, 0xca9ce1]),
            timeout: setup.give_up_after,
            errors: 0,
            session: open_session(setup, zero),
            waiting: VecDeque::new(),
            open: BTreeMap::new(),
            resume_at: None,
            events: Vec::new(),
            to_clients: Vec::new(),
            was_told: false,
        }
    }

    /// Continues the session as another process. Returns the requests without a result, oldest first.
    pub fn restart(&mut self, setup: ClientSetup) -> Vec<Request> {
        let FrontEndState { in_flight, outbox, .. } = self.session.state();
        let sent = in_flight.values().map(|sent| &sent.request).chain(outbox).cloned();
        let abandoned = sent.chain(std::mem::take(&mut self.waiting)).collect();
        self.open.clear();
        self.resume_at = None;
        self.codec = setup.codec.with_types();

        let token = self.session.token();
        let seen = self.session.seen().clone();
        if self.was_told {
            self.session = open_session(setup, seen);
        } else {
            self.session = open_session(setup, Timestamp::zero(seen.len()));
            self.session.merge_token(&token).expect("the token is of this cluster");
        }
        abandoned
    }

    /// Starts a request.
    pub fn request(&mut self, now: Duration, request: Request) {
        self.waiting.push_back(request);
        self.submit_waiting(now);
    }

    /// Handles an arriving message.
    pub fn handle_message(&mut self, now: Duration, bytes: &[u8]) {
        let mut awaited_reply = None;
        match self.codec.decode(bytes) {
            Ok((_, Packet::Message(Message::Tell { body, .. }))) => {
                self.was_told = true;
                self.events.push(Event::Told { body });
            }
            Ok((_, Packet::Message(Message::UpdateReply { id, ts, decided }))) => {
                let is_awaited = self.state().in_flight.contains_key(&id.serial.number);
                awaited_reply = is_awaited.then_some((id, ts, decided));
            }
            _ => {}
        }

        let earlier_events = self.events.len();
        self.step(now, |session| session.handle_message(now, None, bytes));

        // The checker needs an event for every reply to an update. The session reports no acknowledgement if
        // the service has declined the update (it was processed, but without effect), or if the operation has
        // already ended with an unknown outcome. Add the event in these two cases.
        if let Some((id, ts, decided)) = awaited_reply
            && !self.state().in_flight.contains_key(&id.serial.number)
            && self.events.len() == earlier_events
        {
            self.events.push(Event::Acknowledged { id, ts, decided });
        }

        self.submit_waiting(now);
    }

    /// Passes the measurements of the connections to the session.
    pub fn measure_links(&mut self, link: impl Fn(SocketAddr) -> Option<Link>) {
        self.session.measure_links(link);
    }

    /// Checks the timers of the session and of the program.
    pub fn handle_time(&mut self, now: Duration) {
        let due = self.open.iter().filter(|(_, (_, at))| at.is_some_and(|at| at <= now));
        for id in due.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.step(now, |session| session.cancel(now, id));
        }
        self.step(now, |session| session.handle_timeout(now));
        self.resume_at.take_if(|at| *at <= now);
        self.submit_waiting(now);
    }

    /// Returns the time of the next timer.
    pub fn wake_at(&self) -> Option<Duration> {
        let cancellations = self.open.values().filter_map(|(_, at)| *at);
        cancellations.chain(self.resume_at).chain(self.session.next_deadline()).min()
    }

    /// Selects the replicas for further requests.
    pub fn set_route(&mut self, route: Route) {
        self.session.set_route(route);
    }

    /// Returns the protocol's state of the session.
    pub fn state(&self) -> &FrontEndState {
        self.session.state()
    }

    /// Returns the number of requests without a result.
    pub fn pending_count(&self) -> usize {
        let state = self.session.state();
        state.in_flight.len() + state.outbox.len() + self.waiting.len()
    }

    /// Returns the results since the last call.
    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    /// Returns the messages to replicas.
    pub fn take_transmits(&mut self) -> Vec<(SocketAddr, Vec<u8>)> {
        let transmits = std::iter::from_fn(|| self.session.poll_transmit());
        transmits.map(|transmit| (transmit.to, transmit.bytes)).collect()
    }

    /// Returns the messages to other clients.
    pub fn take_client_messages(&mut self) -> Vec<(ClientId, Message)> {
        std::mem::take(&mut self.to_clients)
    }

    /// Submits the waiting requests in order, as far as the backoff and [`OPEN_MAX`] allow.
    fn submit_waiting(&mut self, now: Duration) {
        while self.resume_at.is_none()
            && self.open.len() < OPEN_MAX
            && let Some(request) = self.waiting.pop_front()
        {
            let operation = match request.clone() {
                Request::Update(op) => Operation::Update(op),
                Request::Independent(op) => Operation::Independent(op),
                Request::Query(query) => Operation::Query(query),
                Request::Tell { to, body } if self.state().in_flight.is_empty() => {
                    self.to_clients
                        .push((to, Message::Tell { ts: self.session.seen().clone(), body }));
                    continue;
                }
                Request::Tell { .. } => return self.waiting.push_front(request),
            };

            let cancel_at = self.random.chance(CANCELLED_PERMILLE).then(|| {
                let limit = self.random.pick(&CANCEL_AFTER_MICROS);
                now + Duration::from_micros(self.random.below(limit))
            });
            self.session.set_timeout(self.timeout * (1 << self.errors.min(DOUBLINGS_MAX)));

            let first_new = self.state().next;
            let id =
                self.session.submit(now, operation).expect("every request of a run can be sent");
            self.open.insert(id, (request, cancel_at));
            self.handle_completions(now, first_new);
        }
    }

    /// Gives one input to the session, and handles the operations that complete as a result.
    fn step(&mut self, now: Duration, input: impl FnOnce(&mut Session)) {
        let first_new = self.state().next;
        input(&mut self.session);
        self.handle_completions(now, first_new);
    }

    /// Handles the operations that an input has completed, and queues the failed ones for a retry.
    /// `first_new` is the number of the first request that the session has sent while handling this input.
    fn handle_completions(&mut self, now: Duration, first_new: u64) {
        let mut failed = BTreeMap::new();
        while let Some(Completion { id, result, .. }) = self.session.poll_completion() {
            let (request, _) = self.open.remove(&id).expect("an operation ends once");
            if result.is_ok() {
                self.errors = 0;
            }
            match result {
                Ok(Output::Acknowledged(done)) => {
                    self.events.push(Event::Acknowledged {
                        id: done.id,
                        ts: done.ts,
                        decided: None,
                    });
                }
                Ok(Output::Answer { id, answer, ts }) => {
                    self.events.push(Event::Answered { id, answer, ts })
                }
                Ok(output) => unreachable!("a request ends with {output:?}"),
                Err(ClientError::Declined(_) | ClientError::OutcomeUnknown { .. }) => {}
                Err(_) => {
                    failed.insert(id, request);
                }
            }
        }

        if failed.is_empty() {
            return;
        }
        failed.append(&mut self.withdraw_unsent(now, first_new));
        for request in failed.into_values().rev() {
            self.waiting.push_front(request);
        }
        self.errors += 1;
        self.resume_at = Some(now + BACKOFF);
    }

    /// Cancels and returns the requests that have not left the process, because they would overtake a failed
    /// one.
    fn withdraw_unsent(&mut self, now: Duration, first_new: u64) -> BTreeMap<OperationId, Request> {
        let has_unsent = |state: &FrontEndState| {
            !state.outbox.is_empty() || state.in_flight.range(first_new..).next().is_some()
        };

        let mut unsent = BTreeMap::new();
        while has_unsent(self.state())
            && let Some((id, (request, _))) = self.open.pop_last()
        {
            self.session.cancel(now, id);
            let completion = self.session.poll_completion().expect("a cancelled operation ends");
            if let Err(ClientError::OutcomeUnknown { id, .. }) = completion.result {
                self.take_transmits();
                self.session.retract(now, id);
            }
            unsent.insert(id, request);
        }
        unsent
    }
}

/// Opens a session whose updates depend only on what it has seen, because the checkers follow these
/// dependencies.
fn open_session(setup: ClientSetup, seen: Timestamp) -> Session {
    Session::new(ClientSetup { replaces_latest: false, ..setup }, seen)
}
