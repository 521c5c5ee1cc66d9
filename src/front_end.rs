//! The client side of the protocol: it stores the timestamp of a session, and sends it with each request.
//!
//! The paper calls this part the front end.

use super::{
    ClientId, Destination, Effects, Event, Limits, Membership, Message, Period, Refusal, ReplicaId,
    Request, RequestId, Rules, Serial, Service, Timer, Timestamp, Update, rules,
};
use crate::Hashable;
use derive_where::derive_where;
use std::collections::{BTreeMap, VecDeque};

/// How a client selects the replica for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Routing {
    /// This replica, and then the following ones if it does not answer.
    Home(ReplicaId),
    /// Any replica. The runtime selects one for each transmission.
    Any,
}

/// A request that its program has given up.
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

/// The identity and the settings of a client. They never change while it runs.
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
    /// Number of replicas to which each update is sent at once, with the same identifier.
    pub copies: u16,
    /// Limits for requests in progress.
    pub limits: Limits,
    rules: &'static Rules,
}

/// The variables of a client.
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
    /// The period of the next update, as a replica has named it.
    pub period: Period,
    /// The time of the next update, in milliseconds since 1970. The runtime sets it.
    pub time_ms: u64,
}

/// A request that is sent and not yet answered. A repetition is equal in every respect.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub struct InFlight<S: Service> {
    /// The request of the program.
    pub request: Request<S>,
    /// The dependencies: everything that the client had seen.
    pub prev: Timestamp,
    /// All requests before this one were finished.
    pub acknowledged: Serial,
    /// The period of the client when it made the request.
    pub period: Period,
    /// The time of the client when it made the request.
    pub time_ms: u64,
}

impl FrontEnd {
    /// Creates a client that sends each request to one replica.
    pub fn new(id: ClientId, incarnation: u128, membership: Membership, routing: Routing) -> Self {
        let copies = 1;
        let limits = Limits::STANDARD;
        let rules = &rules::STANDARD;
        Self { id, incarnation, membership, routing, copies, limits, rules }
    }

    /// Returns the same client with other rules, to seed a bug.
    pub fn with_rules(self, rules: &'static Rules) -> Self {
        Self { rules, ..self }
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
        FrontEndState { ts, next, outbox, in_flight, contact, period: 0, time_ms: 0 }
    }

    /// Queues a request, and returns without waiting for a reply.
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
    /// Later requests do not depend on a cancelled update. If a replica may have recorded it, they can
    /// overtake it, so the runtime cancels such an update only if its repetitions would fail forever.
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
                self.settle(state, RequestId { client: self.id, serial: self.serial(number) }, fx);
            }
        }
        self.send_next(state, fx);
    }

    /// Sends all queued requests that need not wait.
    ///
    /// A request that depends on an update must carry its timestamp, so it waits for the reply. Otherwise the
    /// client could miss its own update, and replicas could apply its updates in the wrong order.
    fn send_next<S: Service>(&self, state: &mut FrontEndState<S>, fx: &mut Effects<S>) {
        while let Some(request) = state.outbox.front() {
            let independent = matches!(request, Request::Independent(_));
            let full = !self.rules.has_room(state.in_flight.len(), self.limits.in_flight);
            let waits = !state.in_flight.is_empty() && self.rules.waits_for_timestamps();
            if full || waits && !independent {
                return;
            }
            let request = state.outbox.pop_front().expect("its front was just looked at");
            match request {
                Request::Tell { to, body } => {
                    let ts = state.ts.clone();
                    fx.sends.push((Destination::FrontEnd(to), Message::Tell { ts, body }));
                }
                request => self.send_first(state, request, fx),
            }
        }
    }

    fn send_first<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        request: Request<S>,
        fx: &mut Effects<S>,
    ) {
        let number = state.next;
        state.next += 1;
        let oldest = state.in_flight.keys().next().copied().unwrap_or(number);
        let oldest = self.serial(oldest).first_unfinished();
        let acknowledged = self.rules.acknowledge(oldest, self.serial(state.next));
        let FrontEndState { period, time_ms, .. } = *state;
        let in_flight = InFlight { request, prev: state.ts.clone(), acknowledged, period, time_ms };
        state.in_flight.insert(number, in_flight);
        self.transmit(state, number, number, self.copies, fx);
    }

    /// Sends a request. `under` is its number, and differs from `number` only for a seeded bug.
    fn transmit<S: Service>(
        &self,
        state: &FrontEndState<S>,
        number: u64,
        under: u64,
        copies: u16,
        fx: &mut Effects<S>,
    ) {
        let message = self.message(state, number, under);
        let copies = if matches!(message, Message::Update(_)) { copies } else { 1 };
        for copy in 0..copies {
            let to = self.destination(&message, state.contact, copy);
            fx.sends.push((to, message.clone()));
        }
        fx.start_timers.push(Timer::Retry { number });
    }

    fn message<S: Service>(&self, state: &FrontEndState<S>, number: u64, under: u64) -> Message<S> {
        let InFlight { request, prev, acknowledged, period, time_ms } =
            state.in_flight[&number].clone();
        let id = RequestId { client: self.id, serial: self.serial(under) };
        match request {
            Request::Update(op) | Request::Independent(op) => {
                let period = self.rules.repeat_in(period, state.period);
                Message::Update(Update { id, period, time_ms, acknowledged, prev, op })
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
        self.repeat(state, number, self.copies, fx);
    }

    fn repeat<S: Service>(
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
        let under = self.rules.repeat_as(number, state.next);
        state.next = state.next.max(under + 1);
        self.transmit(state, number, under, copies, fx);
    }

    /// Handles the reply to an update. Late replies count as well, because a second replica can have recorded
    /// the update with another timestamp.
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
        self.rules.observe(&mut state.ts, &ts);
        if self.settle(state, id, fx).is_some() {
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
        if self.is_mine(id) && self.settle(state, id, fx).is_some() {
            self.rules.observe_answer(&mut state.ts, &ts);
            fx.events.push(Event::Answered { id, answer, ts });
            self.send_next(state, fx);
        }
    }

    /// Handles a refusal. If the replica accepts no updates, the request goes to the next one at once, as a
    /// single copy, because otherwise copies would multiply.
    ///
    /// After any other refusal, the timer decides. If all replicas refused at once, the request would
    /// otherwise circulate at the speed of the network.
    pub fn on_refused<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        id: RequestId,
        reason: Refusal,
        fx: &mut Effects<S>,
    ) {
        if !self.is_mine(id) {
            return;
        }
        if let Refusal::OutsideWindow { period } = reason {
            state.period = period;
        }
        if reason == Refusal::ReadOnly {
            self.repeat(state, id.serial.number, 1, fx);
        }
    }

    /// Makes later updates belong to the period that a replica has named, unless the client knows a later
    /// one. Only a refusal takes a client back, to the period of a member that was absent.
    pub fn on_period<S: Service>(&self, state: &mut FrontEndState<S>, period: Period) {
        state.period = state.period.max(period);
    }

    /// Moves a request in flight to the present period of the client. Returns its new message.
    ///
    /// Every earlier copy must have been refused, or the update can take effect once in each period.
    pub fn renew<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        number: u64,
    ) -> Option<Message<S>> {
        state.in_flight.get_mut(&number)?.period = state.period;
        Some(self.message(state, number, number))
    }

    /// Handles a message from another client.
    pub fn on_tell<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        ts: Timestamp,
        body: Vec<u8>,
        fx: &mut Effects<S>,
    ) {
        self.on_seen(state, &ts);
        fx.events.push(Event::Told { body });
    }

    /// Makes all later requests depend on updates that the program has learnt of, for example by a token.
    pub fn on_seen<S: Service>(&self, state: &mut FrontEndState<S>, ts: &Timestamp) {
        self.rules.hear(&mut state.ts, ts);
    }

    fn settle<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        id: RequestId,
        fx: &mut Effects<S>,
    ) -> Option<InFlight<S>> {
        let number = id.serial.number;
        let settled = state.in_flight.remove(&number)?;
        fx.cancel_timers.push(Timer::Retry { number });
        Some(settled)
    }

    fn is_mine(&self, id: RequestId) -> bool {
        id.client == self.id && id.serial.incarnation == self.incarnation
    }

    fn serial(&self, number: u64) -> Serial {
        Serial { incarnation: self.incarnation, number }
    }
}
