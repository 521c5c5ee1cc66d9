//! The front end, through which a client makes its requests. It keeps the timestamp of everything that the
//! client has seen, sends it with each request as `prev`, and merges the timestamp of each response.
//!
//! A request is *open*, or *in flight*, from its first transmission until its reply. `label.rs` handles
//! refusals, and the runtime chooses the retry timeout.

use crate::{
    Destination, Effects, Event, Message, Timer,
    causal::{ClientId, ReplicaId, RequestId, Serial, Timestamp, Update, UpdateLabel},
    membership::Membership,
    node::Limits,
    service::{Hashable, Request, Service},
};
use derive_where::derive_where;
use std::collections::{BTreeMap, VecDeque};

/// How a front end selects the replica manager for a request. Any one will do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Routing {
    /// Uses this replica manager, and fails over to the next one whenever a request times out.
    Home(ReplicaId),
    /// Leaves the choice to the code that runs the front end. A real client picks the fastest replica
    /// manager, and the model checker tries all of them.
    Any,
}

/// Identifies a request that the application wants to cancel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Cancel {
    /// A request that was not sent, and so has no effect.
    Queued {
        /// The place of the request in [`FrontEndState::outbox`].
        index: usize,
    },
    /// A request that was sent.
    InFlight {
        /// The number of the request.
        number: u64,
    },
}

/// The constants of a front end.
#[derive(Clone, Debug)]
pub struct FrontEnd {
    /// The identifier of the client.
    pub id: ClientId,
    /// Increased each time the client starts without its old state.
    pub incarnation: u128,
    /// The members of the cluster.
    pub membership: Membership,
    /// How the client selects replicas.
    pub routing: Routing,
    /// Number of replicas to which each update is sent concurrently, with the same identifier.
    pub copies: u16,
    /// Whether several threads share this front end. Each thread waits for its own replies, so requests that
    /// are in flight together never depend on each other.
    pub is_shared: bool,
    /// Limits for requests in progress.
    pub limits: Limits,
}

/// The variables of a front end.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub struct FrontEndState<S: Service> {
    /// Everything that the client has seen.
    pub ts: Timestamp,
    /// The number of the next request.
    pub next: u64,
    /// Queued requests, in the order in which the program made them.
    pub outbox: VecDeque<Request<S>>,
    /// Requests that are sent and not yet answered, by number.
    pub in_flight: BTreeMap<u64, InFlight<S>>,
    /// The replica for the next request.
    pub contact: ReplicaId,
    /// The deduplication period and the wall-clock time for the next update. The causal protocol only passes
    /// them on.
    pub label: UpdateLabel,
}

/// A request that is sent and not yet answered. A retry sends exactly the same fields.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub struct InFlight<S: Service> {
    /// The request of the program.
    pub request: Request<S>,
    /// The dependencies: everything that the client had seen.
    pub prev: Timestamp,
    /// When the request was first sent, all requests with a serial below this value were finished.
    pub acknowledged: Serial,
    /// The label at the time of the request.
    pub label: UpdateLabel,
}

impl FrontEnd {
    /// Creates a client that sends each request to one replica.
    pub fn new(id: ClientId, incarnation: u128, membership: Membership, routing: Routing) -> Self {
        let limits = Limits::STANDARD;
        Self { id, incarnation, membership, routing, copies: 1, is_shared: false, limits }
    }

    /// Starts a session that has seen `ts`: the zero timestamp, or the timestamp of another session.
    pub fn start<S: Service>(&self, ts: Timestamp) -> FrontEndState<S> {
        self.resume(ts, 0)
    }

    /// Starts a session that has seen `ts`, and whose next request has the number `next`.
    pub fn resume<S: Service>(&self, ts: Timestamp, next: u64) -> FrontEndState<S> {
        let contact = match self.routing {
            Routing::Home(replica) => replica,
            Routing::Any => ReplicaId(0),
        };

        let outbox = VecDeque::new();
        let in_flight = BTreeMap::new();
        FrontEndState { ts, next, outbox, in_flight, contact, label: UpdateLabel::default() }
    }

    /// Phase 1, request: queues an update or a query, and returns immediately. A client can continue after an
    /// update. After a query, it usually waits for [`Event::Answered`].
    pub fn on_request<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        request: Request<S>,
        fx: &mut Effects<S>,
    ) {
        state.outbox.push_back(request);
        self.send_next(state, fx);
    }

    /// Forgets a request, and sends the requests that have waited for it.
    ///
    /// Later requests do not depend on a cancelled update, so they can overtake it if a replica manager has
    /// already recorded it. The runtime therefore cancels an update that may be recorded only if no retry
    /// could ever succeed.
    pub fn on_cancel<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        cancel: Cancel,
        fx: &mut Effects<S>,
    ) {
        match cancel {
            Cancel::Queued { index } => {
                state.outbox.remove(index);
            }
            Cancel::InFlight { number } => {
                let id = RequestId { client: self.id, serial: self.serial(number) };
                self.complete(state, id, fx);
            }
        }

        self.send_next(state, fx);
    }

    /// Sends all queued requests that need not wait.
    ///
    /// A request that depends on an update must carry its timestamp, so it waits for the reply. Otherwise the
    /// client could miss its own update, and replicas could apply its updates in the wrong order
    /// (`docs/learn/corner-cases.md#c20-what-a-client-has-seen`).
    fn send_next<S: Service>(&self, state: &mut FrontEndState<S>, fx: &mut Effects<S>) {
        while let Some(request) = state.outbox.pop_front() {
            // The client can say that an update does not depend on its open requests.
            let is_independent = self.is_shared || matches!(request, Request::Independent(_));
            let in_flight = state.in_flight.len();
            let awaits_reply = in_flight > 0 && !is_independent;
            if in_flight >= self.limits.in_flight || awaits_reply {
                state.outbox.push_front(request);
                return;
            }

            match request {
                Request::Tell { to, body } => {
                    let ts = state.ts.clone();
                    fx.sends.push((Destination::FrontEnd(to), Message::Tell { ts, body }));
                }
                request => self.send_first(state, request, fx),
            }
        }
    }

    /// Numbers a request, fixes its dependencies, and sends it for the first time.
    fn send_first<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        request: Request<S>,
        fx: &mut Effects<S>,
    ) {
        let number = state.next;
        state.next += 1;

        // All requests before the oldest open one are finished, so replicas may forget their identifiers.
        let oldest = state.in_flight.keys().next().copied().unwrap_or(number);
        let acknowledged = self.serial(oldest).first_unfinished();
        let prev = state.ts.clone();
        let in_flight = InFlight { request, prev, acknowledged, label: state.label };
        state.in_flight.insert(number, in_flight);

        self.transmit(state, number, self.copies, fx);
    }

    /// Sends an open request. An update can go to several replica managers, with the same identifier.
    fn transmit<S: Service>(
        &self,
        state: &FrontEndState<S>,
        number: u64,
        copies: u16,
        fx: &mut Effects<S>,
    ) {
        let message = self.message(state, number);
        let copies = if matches!(message, Message::Update(_)) { copies } else { 1 };
        for copy in 0..copies {
            let to = self.destination(&message, state.contact, copy);
            fx.sends.push((to, message.clone()));
        }

        fx.start_timers.push(Timer::Retry { number });
    }

    /// Returns the message of an open request. A retry sends the same message, because replicas recognise
    /// it by its identifier (`docs/learn/corner-cases.md#c21-retrying-a-request`).
    pub(crate) fn message<S: Service>(&self, state: &FrontEndState<S>, number: u64) -> Message<S> {
        let InFlight { request, prev, acknowledged, label } = state.in_flight[&number].clone();
        let id = RequestId { client: self.id, serial: self.serial(number) };
        match request {
            Request::Update(op) | Request::Independent(op) => {
                Message::Update(Update::new(op, prev, id, acknowledged, label))
            }
            Request::Query(query) => Message::Query { id, prev, query },
            Request::Tell { .. } => unreachable!("`Tell` has no reply"),
        }
    }

    fn destination<S: Service>(
        &self,
        message: &Message<S>,
        contact: ReplicaId,
        copy: u16,
    ) -> Destination {
        match (self.routing, message) {
            (Routing::Home(_), _) => Destination::Replica(self.membership.after(contact, copy)),
            (Routing::Any, Message::Update(_)) => Destination::AnyMember,
            (Routing::Any, _) => Destination::AnyReplica,
        }
    }

    /// Sends the same request to the next replica, because the reply is overdue.
    pub fn on_retry_timer<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        number: u64,
        fx: &mut Effects<S>,
    ) {
        self.retry(state, number, self.copies, fx);
    }

    fn retry<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        number: u64,
        copies: u16,
        fx: &mut Effects<S>,
    ) {
        if !state.in_flight.contains_key(&number) {
            return;
        }

        state.contact = self.membership.after(state.contact, 1);
        self.transmit(state, number, copies, fx);
    }

    /// Handles the response to an update, and passes it to the client. `decided` is the operation that
    /// consensus has chosen for a totally ordered update, and `None` for a causal one.
    ///
    /// The timestamp is merged even if the request is already complete, because a second replica manager may
    /// have recorded the update under another timestamp.
    pub fn on_update_reply<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        id: RequestId,
        ts: Timestamp,
        decided: Option<S::Op>,
        fx: &mut Effects<S>,
    ) {
        if !self.is_mine(id) {
            return;
        }

        state.ts.merge(&ts);
        if self.complete(state, id, fx).is_some() {
            fx.events.push(Event::Acknowledged { id, ts, decided });
            self.send_next(state, fx);
        }
    }

    /// Handles the answer to a query. A late answer is ignored, because the program never sees it.
    pub fn on_query_reply<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        id: RequestId,
        ts: Timestamp,
        answer: S::Answer,
        fx: &mut Effects<S>,
    ) {
        if self.is_mine(id) && self.complete(state, id, fx).is_some() {
            state.ts.merge(&ts);
            fx.events.push(Event::Answered { id, answer, ts });
            self.send_next(state, fx);
        }
    }

    /// Handles the refusal of an update by a read-only replica, and retries at the next replica immediately.
    /// The retry is a single copy, because the copies would otherwise multiply with each refusal.
    pub fn on_read_only<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        id: RequestId,
        fx: &mut Effects<S>,
    ) {
        if self.is_mine(id) {
            self.retry(state, id.serial.number, 1, fx);
        }
    }

    /// Handles a message from another client. It carries the sender's timestamp, because its content may
    /// reveal updates that the sender has seen, and later answers must reflect those.
    pub fn on_tell<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        ts: Timestamp,
        body: Vec<u8>,
        fx: &mut Effects<S>,
    ) {
        state.ts.merge(&ts);
        fx.events.push(Event::Told { body });
    }

    /// Removes a request from those in flight, and stops its timer. Returns `None` if it was not in flight.
    fn complete<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        id: RequestId,
        fx: &mut Effects<S>,
    ) -> Option<InFlight<S>> {
        let number = id.serial.number;
        let request = state.in_flight.remove(&number)?;
        fx.cancel_timers.push(Timer::Retry { number });
        Some(request)
    }

    /// Returns whether a request was made by this client in its current incarnation.
    pub(crate) fn is_mine(&self, id: RequestId) -> bool {
        id.client == self.id && id.serial.incarnation == self.incarnation
    }

    fn serial(&self, number: u64) -> Serial {
        Serial { incarnation: self.incarnation, number }
    }
}
