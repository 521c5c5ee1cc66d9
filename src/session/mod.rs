//! A session of a client without a socket and a clock. Blocking, asynchronous and simulated clients drive it.

mod addresses;
mod arrivals;
mod attempts;
mod error;
mod latest;
mod lost_dependencies;
mod nearest;
mod polling;
mod probes;
mod refusals;
#[cfg(feature = "tokio")]
mod restart;
mod sending;
mod setup;
mod transfers;
mod trust;
mod waiting;

pub(crate) use attempts::Attempts;
pub use attempts::{HEDGE_ONE_IN, HEDGES_AT_ONCE};
pub use error::{ClientError, MissingUpdates, UnavailableDependencies};
pub(crate) use latest::CatchUp;
pub(crate) use nearest::Nearest;
pub(crate) use polling::Subscriber;
pub(crate) use probes::Probes;
#[cfg(feature = "tokio")]
pub use restart::IdempotencyKey;
pub use sending::PROBE_INTERVAL;
pub use setup::{COPIES_MAX, ClientSetup, Hedge, RequestPolicy, Route};
pub(crate) use trust::Trust;
pub(crate) use waiting::Ticket;

use crate::{
    encoding::check_request,
    protocol::{
        Effects, Event, FrontEnd, FrontEndState, Input, Message, Order, ReplicaId, Request,
        RequestId, Routing, Serial, Service, Timer, Timestamp, Update, validate,
    },
    wire::{
        COUNT_MAX, Claim, Codec, Packet, SessionError, SessionToken, Status, Transfers,
        long::check_length,
    },
};
use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

/// Maximum back-off: intervals between repetitions double up to this multiple of the first one.
pub const BACK_OFF_MAX: u32 = 16;

/// A session of a client, without sockets and clocks: for your own event loop, or for a simulation.
///
/// A session selects replicas, repeats requests, and sends late requests to a second replica, as
/// [`Client`](crate::client::Client) does. The caller passes the time since a fixed moment to each method,
/// sends the datagrams of [`Session::take_datagrams`] after each call, and calls [`Session::handle_time`] at
/// [`Session::wake_at`].
///
/// ```
/// use chinwag::{Event, ClientId, Membership, services::Counter};
/// use chinwag::{session::{ClientSetup, RequestPolicy, Session}, wire::{ClusterId, Codec}};
/// use std::time::Duration;
///
/// let membership = Membership::of(3);
/// let setup = ClientSetup {
///     front_end: ClientId(1),
///     incarnation: 0,
///     codec: Codec::new(ClusterId(7), membership),
///     earlier: Vec::new(),
///     replicas: (0..3).map(|id| Some(([127, 0, 0, 1], 7400 + id).into())).collect(),
///     retry_after: Duration::from_millis(200),
///     give_up_after: Duration::from_secs(10),
///     sending: RequestPolicy::default(),
/// };
/// let mut session = Session::<Counter>::new(setup, membership.zero());
/// let id = session.update(Duration::ZERO, 5).unwrap();
/// assert_eq!(session.take_datagrams().len(), 1);
///
/// // No reply arrives in time, so another replica gets the same update.
/// let now = session.wake_at().unwrap();
/// session.handle_time(now);
/// assert_eq!(session.take_datagrams().len(), 1);
///
/// let is_result = |event: &Event<_>| matches!(event, Event::Acknowledged { id: of, .. } if *of == id);
/// assert!(!session.take_events().iter().any(is_result));
/// ```
pub struct Session<S: Service> {
    pub(crate) setup: ClientSetup,
    pub(crate) route: Route,
    pub(crate) trust: Trust,
    pub(crate) front_end: FrontEnd,
    pub(crate) state: FrontEndState<S>,
    pub(crate) timers: BTreeMap<u64, Duration>,
    pub(crate) attempts: BTreeMap<u64, Attempts>,
    pub(crate) nearest: Nearest,
    /// Does the first update of a session that has seen nothing replace the values that are there?
    pub(crate) builds_on_latest: bool,
    /// Whether a replica is silent, so that its name may have another address now.
    pub(crate) must_look_up: bool,
    /// Names whose last lookup found no address.
    pub(crate) nameless: BTreeMap<ReplicaId, String>,
    /// The replica that gets the next request, because it has applied all that the request builds on.
    pub(crate) first_choice: Option<ReplicaId>,
    pub(crate) probes: Probes,
    /// Budget for additional copies of late requests. Each request adds one.
    pub(crate) hedges: u32,
    pub(crate) transfers: Transfers,
    pub(crate) too_large: Option<u64>,
    /// The last update that a replica with a later version of the service has declined, and the reason.
    pub(crate) declined: Option<(RequestId, String)>,
    /// The status of each replica since [`Session::forget_statuses`].
    pub(crate) statuses: Vec<Option<Status>>,
    /// The number in the status requests since [`Session::forget_statuses`].
    pub(crate) status_round: u32,
    /// Whether all replicas were asked for their status. A probe asks only some.
    pub(crate) asks_all: bool,
    pub(crate) outgoing: Vec<(SocketAddr, Vec<u8>)>,
    /// The results that the caller has not taken yet.
    pub(crate) events: Vec<Event<S>>,
    /// Nobody waits for datagrams, so it is unknown how long they were in the socket.
    pub(crate) is_idle: bool,
    pub(crate) subscriber: Option<Subscriber>,
    /// The number of the last poll, in all subscriptions of this session.
    pub(crate) polls: u64,
}

impl<S: Service> Session<S> {
    /// Creates a session that has seen `seen`: the zero timestamp, or the timestamp of an earlier session.
    ///
    /// Nothing verifies `seen`, and the token of the session is valid only after its first reply. Prefer
    /// [`Session::merge_token`].
    pub fn new(mut setup: ClientSetup, seen: Timestamp) -> Self {
        setup.codec = setup.codec.of_service::<S>();
        let membership = setup.codec.membership;
        let mut front_end =
            FrontEnd::new(setup.front_end, setup.incarnation.into(), membership, Routing::Any);
        front_end.copies = setup.sending.update_copies.clamp(1, COPIES_MAX);
        Self {
            state: front_end.start(seen),
            front_end,
            route: Route::Fastest,
            trust: Trust::default(),
            timers: BTreeMap::new(),
            attempts: BTreeMap::new(),
            nearest: Nearest::new(membership.replicas, setup.front_end),
            builds_on_latest: false,
            must_look_up: false,
            nameless: BTreeMap::new(),
            first_choice: None,
            probes: Probes::new(setup.replicas.len()),
            hedges: HEDGES_AT_ONCE * HEDGE_ONE_IN,
            transfers: Transfers::default(),
            too_large: None,
            declined: None,
            statuses: vec![None; setup.replicas.len()],
            // An earlier client can have used the same port.
            status_round: (setup.front_end.0 >> 32) as u32,
            asks_all: false,
            outgoing: Vec::new(),
            events: Vec::new(),
            is_idle: false,
            subscriber: None,
            polls: 0,
            setup,
        }
    }

    /// Begins an update. [`Event::Acknowledged`] has the same identifier, and says that a replica has stored it.
    ///
    /// An update waits for the result of all earlier requests before it is sent. Errors: the update is too
    /// large, and has no effect.
    pub fn update(&mut self, now: Duration, op: S::Op) -> Result<RequestId, ClientError> {
        self.check_op(&op)?;
        Ok(self.request(now, Request::Update(op)))
    }

    /// Begins an update as [`Session::update`] does, without waiting for the results of earlier updates.
    /// Replicas may apply these updates in any order.
    pub fn update_independently(
        &mut self,
        now: Duration,
        op: S::Op,
    ) -> Result<RequestId, ClientError> {
        self.check_op(&op)?;
        Ok(self.request(now, Request::Independent(op)))
    }

    /// Begins a query. [`Event::Answered`] has the same identifier, and the answer. It reflects all that the
    /// session has seen. Errors: the query is too large.
    pub fn query(&mut self, now: Duration, query: S::Query) -> Result<RequestId, ClientError> {
        check_request::<S, _>(&query).map_err(ClientError::UnencodableRequest)?;
        let id = self.id(COUNT_MAX);
        let prev = self.state.ts.clone();
        let packet = Packet::<S>::Message(Message::Query { id, prev, query: query.clone() });
        let codec = self.request_codec();
        let bytes = codec.encode_long(self.me(), &packet).map_err(ClientError::TooLarge)?;
        check_length(bytes.len(), codec.request_bytes_max()).map_err(ClientError::TooLarge)?;
        Ok(self.request(now, Request::Query(query)))
    }

    pub(crate) fn request(&mut self, now: Duration, request: Request<S>) -> RequestId {
        self.probes.requests += 1;
        let id = self.id(self.state.next + self.state.outbox.len() as u64);
        self.step(now, Input::Request(request));
        id
    }

    /// Selects the replicas for all further requests, and for repetitions.
    pub fn set_route(&mut self, route: Route) {
        self.route = route;
    }

    /// Returns the results since the last call, in the order in which they arrived.
    pub fn take_events(&mut self) -> Vec<Event<S>> {
        std::mem::take(&mut self.events)
    }

    /// The protocol's state of the session: all that it has seen, and the requests without a result.
    pub fn state(&self) -> &FrontEndState<S> {
        &self.state
    }

    /// Returns the same session with other rules, to seed a bug.
    #[cfg(feature = "mutants")]
    pub fn with_rules(mut self, rules: &'static crate::protocol::Rules) -> Self {
        self.front_end = self.front_end.with_rules(rules);
        self
    }

    /// Returns a token of all that the session has seen. Another session continues from it.
    pub fn token(&self) -> SessionToken {
        self.trust.token(self.setup.codec.cluster, &self.state.ts)
    }

    /// Continues after another session: from now on, this session sees all that the other one has seen.
    ///
    /// If the token cannot be verified at once, requests wait for the reply of a replica. They are never sent
    /// if [`Session::check_tokens`] then returns [`SessionError::NotIssued`].
    pub fn merge_token(&mut self, token: &SessionToken) -> Result<(), SessionError> {
        let claims = token.claims(self.setup.codec, &self.setup.earlier)?;
        self.trust.admit(&claims, &self.state.ts)?;
        let seen = Claim::merged(&claims, self.state.ts.len());
        self.front_end.on_tell(&mut self.state, seen, Vec::new(), &mut Effects::default());
        Ok(())
    }

    /// Checks that the replies so far have confirmed all tokens of this session.
    pub fn check_tokens(&self) -> Result<(), SessionError> {
        if self.trust.is_refuted() {
            return Err(SessionError::NotIssued);
        }
        if self.trust.is_verified() { Ok(()) } else { Err(SessionError::Unverified) }
    }

    /// Returns the encoding of requests, which name the cluster of their dependencies.
    pub(crate) fn request_codec(&self) -> Codec {
        Codec { identity: self.trust.identity(&self.state.ts), ..self.setup.codec }
    }

    /// Checks that the replicas can process an operation.
    pub(crate) fn check_op(&self, op: &S::Op) -> Result<(), ClientError> {
        validate::<S>(op).map_err(ClientError::Invalid)?;
        // Without a fence, one absent replica would block all later updates.
        if S::order(op) == Order::Immediate && ordered_fence::<S>().is_none() {
            return Err(ClientError::NoFence);
        }
        check_request::<S, _>(op).map_err(ClientError::UnencodableRequest)?;
        // The largest possible numbers give a size limit that never changes.
        let membership = self.setup.codec.membership;
        let prev = std::iter::repeat_n(COUNT_MAX, membership.writable.into()).collect();
        let id = self.id(COUNT_MAX);
        let acknowledged = self.serial(COUNT_MAX);
        let update = Update::<S> { id, acknowledged, prev, op: op.clone() };
        self.setup.codec.admit(&update).map_err(ClientError::TooLarge)
    }

    /// Repeats late requests, and measures response times when it is time for it.
    pub fn handle_time(&mut self, now: Duration) {
        self.continue_transfers(now);
        for number in due(self.timers.iter().map(|(number, at)| (*number, *at)), now) {
            self.timers.remove(&number);
            self.penalise(number);
            self.step(now, Input::Timer(Timer::Retry { number }));
        }
        for attempts in self.attempts.values_mut().filter(|attempts| attempts.is_room_late(now)) {
            attempts.room_by = None;
            attempts.no_room = true;
        }
        let hedges = self.attempts.iter().filter_map(|(n, a)| Some((*n, a.hedge_at?)));
        for number in due(hedges, now) {
            self.hedge(now, number);
        }
        let looks = self.attempts.iter().map(|(number, a)| (*number, a.look_at));
        for number in due(looks, now) {
            self.look(now, number);
        }
        if self.probe_at().is_some_and(|at| at <= now) {
            self.probe(now);
        }
    }

    /// When to call [`Session::handle_time`] at the latest. `None` while the session waits for nothing.
    pub fn wake_at(&self) -> Option<Duration> {
        let attempts = self.attempts.values();
        let of_attempts =
            attempts.flat_map(|a| a.hedge_at.into_iter().chain(a.room_by).chain([a.look_at]));
        let others = self.probe_at().into_iter().chain(self.transfers.wake_at());
        self.timers.values().copied().chain(of_attempts).chain(others).min()
    }

    pub(crate) fn step(&mut self, now: Duration, input: Input<S>) {
        let mut fx = Effects::default();
        self.front_end.handle(&mut self.state, input, &mut fx);
        let mut burst = Vec::new();
        for (to, message) in fx.sends {
            self.send(now, to, &message, &mut burst);
        }
        for timer in fx.start_timers {
            if let Timer::Retry { number } = timer {
                self.start_timer(now, number, &burst);
            }
        }
        for timer in fx.cancel_timers {
            if let Timer::Retry { number } = timer {
                self.timers.remove(&number);
                self.attempts.remove(&number);
                self.continue_transfers(now);
            }
        }
        self.events.append(&mut fx.events);
    }

    fn start_timer(&mut self, now: Duration, number: u64, sent_to: &[ReplicaId]) {
        let Some(attempts) = self.attempts.get_mut(&number) else { return };
        attempts.rounds += 1;
        let factor = 1u32.checked_shl(attempts.rounds - 1).unwrap_or(BACK_OFF_MAX);
        self.timers.insert(number, now + self.setup.retry_after * factor.min(BACK_OFF_MAX));
        if attempts.rounds == 1 {
            self.plan_hedge(now, number, sent_to);
        }
    }

    /// Returns the datagrams to send. A datagram that cannot be sent counts as lost, because timers repeat
    /// it.
    pub fn take_datagrams(&mut self) -> Vec<(SocketAddr, Vec<u8>)> {
        std::mem::take(&mut self.outgoing)
    }

    pub(crate) fn is_query(&self, number: u64) -> bool {
        let in_flight = self.state.in_flight.get(&number);
        in_flight.is_some_and(|in_flight| matches!(in_flight.request, Request::Query(_)))
    }

    pub(crate) fn me(&self) -> crate::protocol::Sender {
        crate::protocol::Sender::FrontEnd(self.front_end.id)
    }

    fn serial(&self, number: u64) -> Serial {
        Serial { incarnation: self.front_end.incarnation, number }
    }

    pub(crate) fn id(&self, number: u64) -> RequestId {
        RequestId { front_end: self.front_end.id, serial: self.serial(number) }
    }
}

fn due(all: impl Iterator<Item = (u64, Duration)>, now: Duration) -> Vec<u64> {
    all.filter(|(_, at)| *at <= now).map(|(number, _)| number).collect()
}

/// Returns the fence of the service. A causal operation cannot serve as one.
pub(crate) fn ordered_fence<S: Service>() -> Option<S::Op> {
    S::fence().filter(|fence| S::order(fence) != Order::Causal)
}
