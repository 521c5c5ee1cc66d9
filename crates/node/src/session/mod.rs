//! A client's session, without sockets and clocks. The real and the simulated clients only move its bytes and
//! its time, so they all have the same timeouts and errors.
//!
//! | Part | Owns |
//! |---|---|
//! | `Requests` | for each operation: catch-up, attempts, deadline and result; the protocol's client |
//! | `ReplicaDirectory` | addresses, the group, and the replica behind each address |
//! | `Replicas` | response times, status, and the selection of a replica |
//! | `DependencyCheck` | the search for a replica that can get the updates which the session has seen |
//! | `Subscription` | the position of the subscription, and its poll |
//! | `TimelineGuard` | the search for a majority, before the session changes to another timeline |
//! | `Trust` | the secret and the timeline of the cluster, and the tokens that are not verified yet |

// A truncated length makes stored or sent data unreadable.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

mod clock;
mod dependencies;
mod directory;
mod error;
mod operation;
mod replicas;
mod requests;
mod subscription;
#[cfg(test)]
pub(crate) mod tests;
mod timeline_guard;
mod trust;

use crate::protocol::{ErasedOp, ErasedQuery, ErasedService};
pub use dependencies::SessionKind;
pub use directory::{KnownGroup, KnownReplica};
pub use error::{ClientError, MissingUpdates, UnavailableDependencies};
pub use operation::{
    Acknowledged, CausalContext, Completion, IdempotencyKey, Operation, OperationId, Output,
    TokenReuse,
};
pub use replicas::{PROBE_INTERVAL, Route};
pub use requests::{Scope, may_be_checked};

use self::{
    clock::SessionClock,
    dependencies::{DependencyCheck, Finding},
    directory::{Contact, ReplicaDirectory, SenderInfo},
    replicas::Replicas,
    requests::Requests,
    subscription::Subscription,
    timeline_guard::TimelineGuard,
    trust::{Issuer, Trust, Verdict},
};
use crate::{
    lease::Holding,
    protocol::{FrontEndState, Message, Request},
    transport::Link,
    wire::{
        Codec, Header, Notification, POLL_QUERY_BYTES_MAX, Packet, Poll, Relay, SessionError,
        SessionToken, Since, Status, SubscribeError, TokenTime, Unreadable, description,
    },
};
use chinwag_proto::{
    ClientId, MemberName, Refusal, ReplicaId, RequestId, Sender, Service, ServiceTypes, Timeline,
    Timestamp,
};
use std::{
    collections::VecDeque,
    net::SocketAddr,
    sync::{Arc, Weak},
    time::Duration,
};
use tracing::debug;

/// Maximum number of operations of one session that have no result yet. Further ones fail with
/// [`ClientError::QueueFull`].
pub const OPERATIONS_MAX: usize = 10_000;

/// How many round trips [`Session::allow_for_distance`] adds to a timeout. A value of 1 MiB needs about
/// ten of them, because a connection begins slowly.
pub const TIMEOUT_ROUND_TRIPS: u32 = 20;

/// The identity and the settings of a client.
#[derive(Clone, Debug)]
pub struct ClientSetup {
    /// The client identifier: random, or that of a stored session.
    pub client: ClientId,
    /// The incarnation. It must exceed all earlier ones of this client identifier.
    pub incarnation: u32,
    /// The encoding of the cluster's messages.
    pub codec: Codec,
    /// The addresses to start from, or `None` before their lookup: one for each place in the membership of
    /// `codec`, and then those of readers. The session learns the present members by itself.
    pub replicas: Vec<Option<SocketAddr>>,
    /// How long to wait for a reply before asking another replica.
    pub retry_after: Duration,
    /// The total time after which the client gives up a request.
    pub give_up_after: Duration,
    /// How many replicas get each update at once, unless the session is bound to one.
    pub update_copies: u16,
}

/// A message to send. A message that cannot be sent counts as lost, because timers repeat it.
#[derive(Debug)]
pub struct Transmit {
    /// The address of a replica.
    pub to: SocketAddr,
    /// The encoded message.
    pub bytes: Vec<u8>,
}

/// A client's session, for an event loop or a simulation.
///
/// The caller passes the time since a fixed moment to each method. After each input, it first sends the
/// messages of [`Session::poll_transmit`], and then takes the results of [`Session::poll_completion`]. It
/// calls [`Session::handle_timeout`] at [`Session::next_deadline`].
///
/// ```
/// use chinwag_node::protocol::{ErasedOp, ServiceTable};
/// use chinwag_node::session::{ClientError, ClientSetup, Operation, Session};
/// use chinwag_node::wire::{ClusterId, Codec};
/// use chinwag_proto::{Service, ClientId, Membership};
/// use chinwag_services::Counter;
/// use std::time::Duration;
///
/// let membership = Membership::of(3);
/// let setup = ClientSetup {
///     client: ClientId(1),
///     incarnation: 0,
///     codec: Codec::new(ClusterId(7), membership, ServiceTable::of::<Counter>()),
///     replicas: (0..3).map(|id| Some(([127, 0, 0, 1], 7400 + id).into())).collect(),
///     retry_after: Duration::from_millis(200),
///     give_up_after: Duration::from_secs(10),
///     update_copies: 1,
/// };
/// let mut session = Session::new(setup, membership.zero());
/// session.submit(Duration::ZERO, Operation::Update(ErasedOp::new::<Counter>(5))).unwrap();
///
/// let completion = loop {
///     while session.poll_transmit().is_some() {} // This network loses every message.
///     if let Some(completion) = session.poll_completion() {
///         break completion;
///     }
///     session.handle_timeout(session.next_deadline().unwrap());
/// };
/// assert!(matches!(completion.result, Err(ClientError::OutcomeUnknown { .. })));
/// ```
pub struct Session {
    /// The settings. The present identifier and addresses are in the parts.
    setup: ClientSetup,
    requests: Requests,
    replicas: Replicas,
    subscription: Subscription,
    trust: Trust,
    guard: TimelineGuard,
    clock: SessionClock,
    dependency_check: Option<DependencyCheck>,
    /// How often the session was lost, and has begun again.
    loss_count: u64,
    /// The leases that end with the session.
    leases: Vec<Weak<Holding>>,
    outbox: VecDeque<Transmit>,
    next_operation: u64,
    /// The version of the roster for which the requests and the subscription have their receivers.
    roster_version: u64,
}

/// The time, and the parts that both requests and the subscription use.
struct Context<'a> {
    now: Duration,
    setup: &'a ClientSetup,
    replicas: &'a mut Replicas,
    trust: &'a mut Trust,
    outbox: &'a mut VecDeque<Transmit>,
}

impl Context<'_> {
    /// Asks all replicas for their status, to find one with a majority. Returns how long to wait for them.
    fn search_majority(&mut self) -> Duration {
        self.replicas.request_all_statuses();
        self.now + self.setup.retry_after + self.replicas.longest_round_trip() * 2
    }

    /// Returns the deadline of an operation that begins now.
    fn deadline(&self) -> Duration {
        self.now.saturating_add(self.setup.give_up_after)
    }
}

impl Session {
    /// Creates a session that has seen `seen`: the zero timestamp, or the timestamp of an earlier session.
    ///
    /// Nothing verifies `seen`, and the token of the session is valid only after its first reply. Prefer
    /// [`Session::merge_token`].
    pub fn new(mut setup: ClientSetup, seen: Timestamp) -> Self {
        setup.codec = setup.codec.with_types();
        Self {
            requests: Requests::new(&setup, seen),
            replicas: Replicas::new(&setup),
            subscription: Subscription::default(),
            trust: Trust::default(),
            guard: TimelineGuard::default(),
            clock: SessionClock::default(),
            outbox: VecDeque::new(),
            dependency_check: None,
            loss_count: 0,
            leases: Vec::new(),
            next_operation: 0,
            roster_version: 0,
            setup,
        }
    }

    // ---- inputs and outputs ----

    /// Tells the program's time of day, in milliseconds since 1970, which counts until a member tells its
    /// own. `posted_ms` is the time at which the program made the next update, if that has waited in a queue.
    pub fn set_time(&mut self, now: Duration, time_ms: u64, posted_ms: Option<u64>) {
        self.clock.set_own(now, time_ms, posted_ms);
    }

    /// Begins an operation, which ends with exactly one [`Completion`].
    ///
    /// After an error, nothing was sent and no completion follows. Errors: the request is invalid, too large
    /// or cannot be encoded; an immediate update has no fence ([`ClientError::NoFence`]); the session has
    /// [`OPERATIONS_MAX`] operations; a keyed update meets another operation.
    pub fn submit(
        &mut self,
        now: Duration,
        operation: Operation,
    ) -> Result<OperationId, ClientError> {
        if self.requests.count() + self.subscription.waiter_count() >= OPERATIONS_MAX {
            return Err(ClientError::QueueFull);
        }
        let id = OperationId(self.next_operation);
        self.next_operation += 1;
        let (requests, subscription, mut cx) = self.split(now);
        match operation {
            Operation::Update(op) => requests.submit_request(&mut cx, id, Request::Update(op))?,
            Operation::Independent(op) => {
                requests.submit_request(&mut cx, id, Request::Independent(op))?
            }
            Operation::Query(query) => {
                requests.submit_request(&mut cx, id, Request::Query(query))?
            }
            Operation::Persistent(op) => requests.submit_persistent(&cx, id, op)?,
            Operation::Keyed { key, op, reuse } => {
                requests.submit_keyed(&mut cx, id, key, op, reuse)?;
            }
            Operation::CatchUp(order, scope) => requests.submit_catch_up(&cx, id, order, scope)?,
            Operation::Synchronize => requests.submit_synchronize(&cx, id)?,
            Operation::Flush => requests.submit_flush(&cx, id)?,
            Operation::Status { replicas, wait } => {
                requests.submit_status(id, Some(replicas), now.saturating_add(wait))?;
            }
            Operation::StatusOfAll { wait } => {
                requests.submit_status(id, None, now.saturating_add(wait))?;
            }
            Operation::AwaitNotification => subscription.add_waiter(id),
        }
        self.advance(now);
        Ok(id)
    }

    /// Ends an operation at once, with the result that its timeout would have. Does nothing if it has ended.
    pub fn cancel(&mut self, now: Duration, id: OperationId) {
        let (requests, subscription, mut cx) = self.split(now);
        subscription.cancel(id);
        requests.give_up(&mut cx, id);
        self.advance(now);
    }

    /// Stops repeating an update with an unknown outcome, because no copy of it has left this process.
    pub fn retract(&mut self, now: Duration, id: RequestId) {
        let (requests, _, mut cx) = self.split(now);
        requests.dispatcher_mut().retract(&mut cx, id);
        self.advance(now);
    }

    /// Handles a message of a member. Messages for other receivers are dropped.
    pub fn handle_message(&mut self, now: Duration, bytes: &[u8]) {
        self.on_bytes(now, None, bytes);
    }

    /// Handles a message of a member or a reader, which has arrived from this address.
    pub fn handle_message_from(&mut self, now: Duration, from: SocketAddr, bytes: &[u8]) {
        self.on_bytes(now, Some(from), bytes);
    }

    fn on_bytes(&mut self, now: Duration, from: Option<SocketAddr>, bytes: &[u8]) {
        match self.setup.codec.decode_with_header(bytes) {
            Ok((header @ Header { sender: Sender::Replica(id), .. }, packet)) => {
                self.on_packet(now, id, from, packet, &header);
            }
            Ok((_, Packet::Message(Message::Tell { ts, .. }))) => {
                self.requests.dispatcher_mut().observe(&ts);
            }
            Ok(_) => {}
            Err(_) => match description::read_reply(bytes) {
                Some(description) => self.replicas.on_description(from, description),
                None => self.on_unreadable(bytes),
            },
        }
        self.advance(now);
    }

    /// Takes over the measurements of the connection to each replica's address. Call this before
    /// [`Session::handle_timeout`], which then allows for long round trips and for long messages in transit.
    pub fn measure_links(&mut self, link: impl Fn(SocketAddr) -> Option<Link>) {
        self.replicas.measure_links(link);
    }

    /// Gives up the operations whose time is over, repeats late requests, and measures response times.
    pub fn handle_timeout(&mut self, now: Duration) {
        let (requests, _, mut cx) = self.split(now);
        // Deadlines come first, because a further copy of an update can make its outcome unknown.
        requests.advance(&mut cx);
        requests.dispatcher_mut().on_timeout(&mut cx);
        if self.probe_deadline().is_some_and(|deadline| deadline <= now) {
            self.replicas.probe(now);
        }
        self.advance(now);
    }

    /// Returns the next message to send.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        self.outbox.pop_front()
    }

    /// Returns the next operation that has ended.
    pub fn poll_completion(&mut self) -> Option<Completion> {
        self.requests.poll_completion().or_else(|| self.subscription.poll_completion())
    }

    /// Returns when to call [`Session::handle_timeout`]. `None` while the session waits for nothing.
    pub fn next_deadline(&self) -> Option<Duration> {
        let check = self.dependency_check.as_ref().filter(|_| self.can_report_loss());
        let deadlines = [
            self.requests.deadline(),
            self.subscription.deadline(),
            self.probe_deadline(),
            check.and_then(DependencyCheck::deadline),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Returns whether messages may have arrived since the last operation ended. Their age is unknown, so a
    /// caller that does not read its socket all the time has to handle them before it submits a request.
    pub fn expects_messages(&self) -> bool {
        !self.trust.is_verified() || self.replicas.awaits_probe()
    }

    // ---- tokens ----

    /// Returns the timestamp of all updates that the session has seen.
    pub fn seen(&self) -> &Timestamp {
        &self.state().ts
    }

    /// Returns the protocol's state of the session: all that it has seen, and the requests without a reply.
    pub fn state(&self) -> &FrontEndState {
        self.requests.dispatcher().state()
    }

    /// Returns a token of all that the session has seen. Another session continues from it.
    pub fn token(&self) -> SessionToken {
        self.token_at(TokenTime::default())
    }

    /// Returns the token for an HTTP response. It also has the present time.
    pub fn dated_token(&self, now: Duration) -> SessionToken {
        self.token_at(TokenTime { ms: self.clock.time_ms(now), is_for_update: false })
    }

    /// Returns the token for a client that is about to send an update with an idempotency key. The session
    /// must just have caught up, because deadlines count from this token.
    pub fn token_for_update(&self, now: Duration) -> SessionToken {
        self.token_at(TokenTime { ms: self.clock.time_ms(now), is_for_update: true })
    }

    /// Returns whether the merged tokens can give this update with an idempotency key its time and its
    /// dependencies. Otherwise, its client needs a [`Session::token_for_update`].
    pub fn has_token_for(&self, op: &ErasedOp, reuse: Option<TokenReuse>) -> bool {
        let time = self.requests.token_time();
        let is_suitable = match reuse {
            None => time.is_for_update || !ErasedService::may_set_deadline(op),
            Some(reuse) if reuse.is_checked && !self.replicas.sends_one_copy(&self.setup) => false,
            Some(_) => may_be_checked(op),
        };
        time.ms > 0 && is_suitable
    }

    fn token_at(&self, time: TokenTime) -> SessionToken {
        self.trust.token(self.setup.codec.cluster, self.seen(), self.state().label.period, time)
    }

    /// Continues after another session: from now on, this session sees all that the other one has seen.
    ///
    /// If the token cannot be verified at once, requests wait for the reply of a replica. They are never sent
    /// if [`Session::check_tokens`] then returns [`SessionError::NotIssued`] or [`SessionError::Lost`].
    pub fn merge_token(&mut self, token: &SessionToken) -> Result<(), SessionError> {
        self.merge_own_token(token)?;
        if self.kind() == SessionKind::Own {
            self.set_kind(SessionKind::Named);
        }
        Ok(())
    }

    /// Merges the token of a session that works for the same client. This does not name the session.
    pub fn merge_own_token(&mut self, token: &SessionToken) -> Result<(), SessionError> {
        self.requests.merge_token(&self.setup, &mut self.trust, token)
    }

    /// Checks that the replies so far have confirmed all tokens of this session.
    pub fn check_tokens(&self) -> Result<(), SessionError> {
        self.trust.check()
    }

    /// Returns the context in which another session can send the next request of this one. `None` while a
    /// token is not verified, because the other session believes the context.
    pub fn delegate(&mut self) -> Option<CausalContext> {
        if !self.trust.is_verified() {
            return None;
        }
        let context = self.requests.context(&self.replicas, &self.trust);
        self.replicas.set_first_choice(None);
        Some(context)
    }

    /// Catches up without a round trip. Ignores the context of a session with another cluster.
    pub fn adopt(&mut self, context: &CausalContext) {
        let dispatcher = self.requests.dispatcher_mut();
        let seen = &dispatcher.state().ts;
        if context.issuer.is_none_or(|issuer| self.trust.adopt(issuer, &context.seen, seen)) {
            dispatcher.observe(&context.seen);
            dispatcher.observe_period(context.period);
            if let Some(group) = &context.group {
                self.replicas.adopt_group(group);
            }
            let contact = context.replica.and_then(|at| self.replicas.directory().contact_at(at));
            self.replicas.set_first_choice(contact.or(self.replicas.first_choice()));
        }
    }

    /// Adopts the result of a catch-up that has just ended, and with it the time of the members.
    pub fn adopt_catch_up(&mut self, now: Duration, context: &CausalContext) {
        self.adopt(context);
        self.clock.on_status(now, context.time_ms);
    }

    /// Cancels all operations, and begins a session that has seen nothing. It keeps the knowledge of the
    /// replicas, so that one client can serve many sessions, one after the other.
    ///
    /// The session is a new incarnation, so it ignores every reply to an earlier one. An update without a
    /// reply may or may not take effect.
    pub fn restart(&mut self, now: Duration, client: ClientId) {
        let (requests, subscription, mut cx) = self.split(now);
        requests.restart(&mut cx, client);
        subscription.stop();
        self.forget_dependencies();
        self.advance(now);
    }

    fn forget_dependencies(&mut self) {
        self.replicas.set_first_choice(None);
        self.dependency_check = None;
        self.trust.restart();
    }

    // ---- the loss of the session ----

    /// Returns who decides if the updates of the session are out of reach.
    pub fn kind(&self) -> SessionKind {
        self.requests.kind()
    }

    /// Sets who decides if the updates of the session are out of reach. A new session counts as named.
    pub fn set_kind(&mut self, kind: SessionKind) {
        self.requests.set_kind(kind);
        self.dependency_check = None;
    }

    /// Returns how often the session was lost, and has begun again.
    pub fn loss_count(&self) -> u64 {
        self.loss_count
    }

    /// Returns the updates of a lost session that only a reader has. The session avoids readers meanwhile.
    pub fn stranded_updates(&self) -> Option<Timestamp> {
        self.replicas.stranded().cloned()
    }

    /// Takes over [`Session::stranded_updates`] from another session of the same server.
    pub fn set_stranded_updates(&mut self, updates: Option<Timestamp>) {
        self.replicas.set_stranded(updates);
    }

    /// Lets a lease end when the session is lost.
    pub fn add_lease(&mut self, holding: &Arc<Holding>) {
        self.leases.retain(|lease| lease.strong_count() > 0);
        self.leases.push(Arc::downgrade(holding));
    }

    /// Ends all operations with [`ClientError::SessionLost`], and all leases, and continues as a session that
    /// has seen nothing. Does nothing to a named session.
    pub fn begin_again(&mut self, now: Duration) {
        if self.kind() == SessionKind::Named {
            return;
        }
        debug!("a session is lost, because no reachable replica can get {:?}", self.seen());
        self.loss_count += 1;
        for lease in self.leases.drain(..).filter_map(|lease| lease.upgrade()) {
            lease.on_session_lost();
        }

        let (requests, subscription, mut cx) = self.split(now);
        requests.on_session_lost(&mut cx);
        subscription.on_session_lost(&requests.dispatcher().state().ts);
        self.forget_dependencies();
        self.advance(now);
    }

    fn can_report_loss(&self) -> bool {
        self.requests.can_fail() || self.subscription.waiter_count() > 0
    }

    /// Looks for the updates of the session, if an operation may be waiting for them. Returns whether they
    /// are out of reach, so that the session must begin again.
    fn check_dependencies(&mut self, now: Duration) -> bool {
        let waits = self.kind() == SessionKind::Named;
        #[cfg(feature = "mutants")]
        let waits = waits || crate::seeded::SeededBug::AwaitsUnreachableUpdates.is_active();

        if self.replicas.take_dependency_check() {
            if waits || !self.can_report_loss() {
                // The statuses explain a timeout.
                self.replicas.request_all_statuses();
            } else if self.dependency_check.is_none() {
                self.dependency_check = Some(DependencyCheck::new(self.seen().clone()));
            }
        }

        let can_report = self.can_report_loss();
        let Some(check) = self.dependency_check.as_mut().filter(|_| can_report) else {
            return false;
        };
        if self.requests.kind() == SessionKind::Lent
            && self.replicas.only().is_some_and(|only| check.is_unreachable_at(only))
        {
            return true;
        }
        match check.poll(now, &mut self.replicas, self.requests.needs_member()) {
            Finding::Undecided => {}
            Finding::Available => self.dependency_check = None,
            Finding::Unreachable => return true,
        }
        false
    }

    /// Turns the refusals that say that the cluster has given up updates of the client's own session into
    /// [`ClientError::SessionLost`]. Returns whether there were any.
    fn report_final_loss(&mut self) -> bool {
        if self.kind() != SessionKind::Own {
            return false;
        }
        let mut is_lost = false;
        for ended in self.requests.completions().chain(self.subscription.own_completions()) {
            if matches!(ended.result, Err(ClientError::Refused(Refusal::Restored))) {
                ended.result = Err(ClientError::SessionLost { may_take_effect: false });
                is_lost = true;
            }
        }
        is_lost
    }

    // ---- the subscription ----

    /// Replaces the subscription. [`Operation::AwaitNotification`] contacts the replicas.
    pub fn subscribe(&mut self, query: &ErasedQuery, since: Since) -> Result<(), SubscribeError> {
        ErasedService::validate_subscription(query).map_err(SubscribeError::Invalid)?;
        let query = query.encode_checked().map_err(SubscribeError::Encoding)?;
        if query.len() > POLL_QUERY_BYTES_MAX {
            return Err(SubscribeError::QueryTooLarge);
        }
        if let Since::Session(token) = &since
            && *token != self.token()
        {
            self.merge_token(token).map_err(SubscribeError::Token)?;
        }
        let id = self.requests.dispatcher().id(0);
        let types = ServiceTypes {
            version: self.setup.codec.service.version,
            fingerprint: self.setup.codec.types,
        };
        let mut poll = Poll {
            id,
            types,
            ts: self.seen().clone(),
            answer: None,
            proof: 0,
            query,
            last_key: None,
        };
        let mut resumed = None;
        if let Since::Position(position) = since {
            let opened = position.open(self.setup.codec);
            let (place, proof) = opened.map_err(SubscribeError::Token)?;
            // Without a certain secret, the replica decides.
            let secret = self.trust.certain_secret(self.seen());
            if secret.is_some() && !place.is_issued_with(secret, proof) {
                return Err(SubscribeError::Token(SessionError::NotIssued));
            }
            resumed =
                position.session().claims(self.setup.codec).map_err(SubscribeError::Token)?.pop();
            poll = Poll {
                ts: place.ts,
                answer: Some(place.answer),
                proof,
                last_key: place.last_key,
                ..poll
            };
        }
        if let Some(claim) = &resumed {
            self.guard.expect(claim.timeline());
        }
        self.subscription.start(poll, resumed);
        Ok(())
    }

    /// Returns whether the session has a subscription.
    pub fn is_subscribed(&self) -> bool {
        self.subscription.is_active()
    }

    /// Returns the notification that has arrived during an [`Operation::AwaitNotification`].
    pub fn take_notification(&mut self) -> Option<Notification> {
        self.subscription.take_notification()
    }

    // ---- members ----

    /// Returns the members and the configured readers, as far as the replies so far have shown them.
    pub fn known_replicas(&self) -> Vec<KnownReplica> {
        self.replicas.directory().list()
    }

    /// Returns a bound above the numbers of all [`Session::known_replicas`].
    pub fn number_count(&self) -> u16 {
        self.replicas.directory().number_count()
    }

    /// Returns the group, if the session has had to learn it.
    pub fn known_group(&self) -> Option<&KnownGroup> {
        self.replicas.directory().known_group()
    }

    /// Takes over the group of another session if it is newer. So a session that was idle finds the cluster,
    /// even if all members that it knew have left.
    pub fn adopt_group(&mut self, group: &KnownGroup) {
        self.replicas.adopt_group(group);
    }

    /// Returns the timeline of the replicas that the session uses, once one has answered.
    pub fn timeline(&self) -> Option<Timeline> {
        self.trust.issuer().map(|issuer| issuer.timeline)
    }

    /// Lets a new session begin in this timeline. It changes to another one only if it finds no majority.
    pub fn expect_timeline(&mut self, timeline: Timeline) {
        self.guard.expect(timeline);
    }

    /// Adds a timeline that the members have refused, as another session has learnt, and returns the latest
    /// such timeline. The session changes to it only if it answers at most addresses of the members.
    pub fn merge_refused_timeline(&mut self, timeline: Option<Timeline>) -> Option<Timeline> {
        self.guard.merge_refused(timeline)
    }

    /// Lets a new session reach the cluster only through this member, which serves all requests and asks
    /// its peers for their status. All of [`ClientSetup::replicas`] must be the address of this member.
    pub fn bind_to_member(&mut self, member: ReplicaId) {
        self.replicas.bind_to_member(member);
    }

    // ---- settings and addresses ----

    /// Selects the replicas for all further requests, and for repetitions.
    pub fn set_route(&mut self, route: Route) {
        self.replicas.set_route(route);
    }

    /// Lets [`Route::Fastest`] choose this replica while it answers, whatever its response time.
    pub fn prefer(&mut self, replica: ReplicaId) {
        self.replicas.prefer(replica);
        self.requests.forget_replica();
    }

    /// Sets the total time after which the session gives up each further operation.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.setup.give_up_after = timeout;
        self.requests.allow_for_distance(false);
    }

    /// Returns the total time after which the session gives up an operation, by the present round trips.
    pub fn timeout(&self) -> Duration {
        self.setup.give_up_after.saturating_add(self.requests.allowance(&self.replicas))
    }

    /// Prolongs the timeout of each further operation by [`TIMEOUT_ROUND_TRIPS`] round trips to the most
    /// distant member, until [`Session::set_timeout`] sets an exact one.
    pub fn allow_for_distance(&mut self) {
        self.requests.allow_for_distance(true);
    }

    /// Lets several callers use the session at once: a request no longer waits for the open ones of others.
    /// It still follows an update whose outcome is unknown, unless only that one needs a majority.
    pub fn share(&mut self) {
        self.requests.dispatcher_mut().share();
    }

    /// Sets whether the first update of a session that has seen nothing catches up with its site first. A new
    /// session does not. In a client's own session, this also holds for the first query.
    ///
    /// With `true`, the first update replaces all values that a reader sees, which costs one round trip.
    pub fn build_on_latest(&mut self, builds_on_latest: bool) {
        self.requests.build_on_latest(builds_on_latest);
    }

    /// Turns [`Service::REPLACES_LATEST`] off. The renewals of a
    /// lease need this, because they must not depend on updates that only an isolated replica has.
    pub fn replace_only_seen(&mut self) {
        self.requests.replace_only_seen();
    }

    /// Lets the first request wait for the first replica that tells its status, and go there. This costs one
    /// round trip to the nearest replica. Otherwise, the client's identifier decides until it has measured.
    pub fn begin_at_nearest(&mut self) {
        self.replicas.search_nearest();
    }

    /// Returns whether a replica is silent, so that the caller should look the names of replicas up again.
    pub fn needs_lookup(&self) -> bool {
        self.replicas.needs_lookup()
    }

    /// Returns the host names of the members that the configuration lacks, if they have changed since the
    /// last call. The caller looks them up, and passes each with its number to [`Session::handle_lookup`].
    pub fn take_names(&mut self) -> Option<Vec<(u16, String)>> {
        let names = self.replicas.take_names()?;
        Some(names.into_iter().map(|(contact, name)| (contact.0, name)).collect())
    }

    /// Handles the result of the lookup of a name. `number` is its place in [`ClientSetup::replicas`], or
    /// comes from [`Session::take_names`]. Requests in flight go to a new address at once.
    pub fn handle_lookup(
        &mut self,
        now: Duration,
        number: u16,
        name: String,
        address: Option<SocketAddr>,
    ) {
        let (requests, _, mut cx) = self.split(now);
        if cx.replicas.on_lookup(Contact(number), name, address) {
            requests.dispatcher_mut().on_new_address(&mut cx, Contact(number));
        }
        self.advance(now);
    }

    // ---- for `chinwag-runtime`, whose background sender and tools have their own messages ----

    /// Returns the settings, with the present client identifier and the present addresses of their names.
    pub fn setup(&self) -> ClientSetup {
        let configured = self.replicas.directory().configured();
        let replicas = configured.map(|contact| self.replicas.address(contact)).collect();
        let client = self.requests.dispatcher().client_id();
        ClientSetup { client, replicas, ..self.setup.clone() }
    }

    /// Returns the address of a replica, if the session knows it.
    pub fn address_of(&self, replica: ReplicaId) -> Option<SocketAddr> {
        self.replicas.address(self.replicas.directory().contact_of(replica)?)
    }

    /// Returns the rule by which the session selects replicas.
    pub fn route(&self) -> Route {
        self.replicas.route()
    }

    /// Returns the place of the preferred replica in [`ClientSetup::replicas`].
    pub fn preferred(&self) -> Option<ReplicaId> {
        let is_configured = |contact: &Contact| self.replicas.directory().is_configured(*contact);
        self.replicas.preferred().filter(is_configured).map(|contact| ReplicaId(contact.0))
    }

    /// Checks an update as [`Session::submit`] does. Returns whether it would catch up first.
    pub fn check_update(&self, op: &ErasedOp) -> Result<bool, ClientError> {
        Requests::check_op(self.setup.codec, op).map(|()| self.requests.needs_catch_up())
    }

    /// Returns the reason of the last refusal by a replica.
    pub fn last_refusal(&self) -> Option<Refusal> {
        self.requests.dispatcher().last_refusal()
    }

    // ---- arriving packets ----

    /// Decodes a reply for a tool. Its sender has the number that its address has in this session.
    pub fn decode(&self, from: SocketAddr, bytes: &[u8]) -> Option<(ReplicaId, Packet)> {
        let (header, packet) = self.setup.codec.decode_with_header(bytes).ok()?;
        let Header { sender: Sender::Replica(id), generation, .. } = header else { return None };
        let directory = self.replicas.directory();
        Some((
            directory.id_of(directory.sender(MemberName { id, generation }, Some(from))?)?,
            packet,
        ))
    }

    fn on_packet(
        &mut self,
        now: Duration,
        id: ReplicaId,
        from: Option<SocketAddr>,
        packet: Packet,
        header: &Header,
    ) {
        let Header { secret, timeline, epoch, generation, period, .. } = *header;
        let name = MemberName { id, generation };
        let Some(sender) = self.replicas.directory().sender(name, from) else { return };
        let is_reader = id == ReplicaId::READER;
        let issuer = secret.map(|secret| Issuer { secret, timeline });

        let status = match &packet {
            Packet::Status(_, status) if !is_reader => Some(&**status),
            _ => None,
        };
        let Self { setup, replicas, trust, outbox, guard, .. } = self;
        let mut cx = Context { now, setup, replicas, trust, outbox };
        if issuer.is_some_and(|issuer| !guard.admits(&mut cx, sender, issuer, status)) {
            return;
        }

        if let Packet::Losses(losses) = &packet {
            self.trust.on_losses(losses);
        }
        let was_verified = self.trust.is_verified();
        let verdict = self.verify(now, is_reader, issuer);
        // A replica that is behind would give the same reply again.
        if verdict == Verdict::NeedsLosses
            && !matches!(packet, Packet::Losses(_))
            && let Some(address) = self.replicas.address(sender)
        {
            self.send(self.setup.codec, address, &Packet::LossesRequest);
        }
        if !matches!(verdict, Verdict::Outdated | Verdict::Refuted(Refusal::UnknownSession)) {
            let entries = if is_reader { None } else { entries_in(&packet, self.setup.codec) };
            self.on_sighting(now, sender, SenderInfo { name, epoch, issuer, entries });
        }
        if verdict == Verdict::Accepted {
            let (requests, _, cx) = self.split(now);
            requests.dispatcher_mut().on_period(&cx, period);
        }
        if !was_verified && issuer.is_some() && !(verdict == Verdict::Outdated && is_reader) {
            let (requests, _, mut cx) = self.split(now);
            requests.dispatcher_mut().release_held(&mut cx, sender);
        }
        let is_usable = match (verdict, &packet) {
            (Verdict::Accepted, _) => true,
            (Verdict::Outdated, _) => false,
            // The timestamps of another cluster mean nothing to this session, but its refusals end requests.
            (_, Packet::Message(Message::Refused { .. }) | Packet::PollReply { .. }) => true,
            // A request that was sent before the session got its lost updates must still end.
            (Verdict::Refuted(Refusal::Restored), packet) => {
                !matches!(packet, Packet::Status(..) | Packet::Relay(_))
            }
            (Verdict::NeedsLosses | Verdict::Refuted(_), _) => false,
        };
        if !is_usable {
            return;
        }
        let (requests, subscription, mut cx) = self.split(now);
        let dispatcher = requests.dispatcher_mut();
        match packet {
            Packet::Message(message) => {
                let value_ts = header.value_ts.as_ref().filter(|_| verdict == Verdict::Accepted);
                requests.on_message(&mut cx, sender, message, value_ts);
            }
            Packet::Declined { id, ts, reason } => {
                dispatcher.on_declined(&mut cx, sender, id, ts, reason);
            }
            Packet::AnswerTooLarge { id, bytes } => dispatcher.on_oversized_reply(id, bytes),
            Packet::PollReply { id, result } => subscription.on_reply(sender, timeline, id, result),
            Packet::Status(round, status) => self.on_status(now, sender, round, status),
            Packet::Relay(Relay::ToClient { peer, round, status }) => {
                if let Some(peer) = self.replicas.directory().contact_of(peer) {
                    self.on_status(now, peer, round, status);
                }
            }
            // All other packets are for replicas or for tools.
            _ => {}
        }
    }

    /// Verifies the session with the cluster that a reply names.
    fn verify(&mut self, now: Duration, is_reader: bool, issuer: Option<Issuer>) -> Verdict {
        let Some(issuer) = issuer else { return Verdict::Accepted };
        let known = self.trust.issuer();
        let on_reply = if is_reader { Trust::on_reader_reply } else { Trust::on_reply };
        let verdict =
            on_reply(&mut self.trust, now, issuer, &self.requests.dispatcher().state().ts);
        if known.is_some() && known != self.trust.issuer() {
            self.replicas.forget_statuses();
        }
        verdict
    }

    /// Asks the sender of a reply for the group, if the reply shows that the session lacks it.
    fn on_sighting(&mut self, now: Duration, sender: Contact, sighting: SenderInfo) {
        if self.replicas.on_reply(now, sender, sighting, self.setup.retry_after)
            && let Some(to) = self.replicas.address(sender)
        {
            let bytes = description::request();
            self.outbox.push_back(Transmit { to, bytes });
        }
    }

    fn on_status(&mut self, now: Duration, replica: Contact, round: u32, status: Box<Status>) {
        if let Some(check) = &mut self.dependency_check {
            check.on_status(replica, &status);
        }

        // Without an operation nobody reads the messages, so it is unknown how long this one has waited.
        let is_prompt = self.requests.count() + self.subscription.waiter_count() > 0;
        // A member that starts has not compared its clock with those of its peers.
        if let Some(time_ms) = status.time_ms
            && is_prompt
            && self.replicas.is_current_round(round)
            && !(status.recovering && self.clock.follows_members())
        {
            self.clock.on_status(now, time_ms);
        }

        let (requests, _, mut cx) = self.split(now);
        requests.on_status(&mut cx, replica, &status);
        let dispatcher = requests.dispatcher_mut();
        cx.replicas.on_status(is_prompt.then_some(now), replica, round, status);
        if cx.trust.is_verified() {
            dispatcher.release_held(&mut cx, replica);
        }
    }

    /// Ends the wait for a request whose reply does not fit the types of this program.
    fn on_unreadable(&mut self, bytes: &[u8]) {
        if let Some(Unreadable { header, request: Some(id), problem }) =
            self.setup.codec.unreadable(bytes)
            && matches!(header.sender, Sender::Replica(_))
        {
            self.requests.dispatcher_mut().on_unreadable_reply(id, problem);
        }
    }

    // ---- after each input ----

    /// Lets every part do what it can do now, and encodes the packets that the parts ask for.
    fn advance(&mut self, now: Duration) {
        let version = self.replicas.directory().version();
        let has_other_members = std::mem::replace(&mut self.roster_version, version) != version;
        let (requests, subscription, mut cx) = self.split(now);
        if has_other_members {
            requests.dispatcher_mut().on_members_changed(&mut cx);
            subscription.on_members_changed(cx.replicas);
        }
        requests.advance(&mut cx);
        let poll = subscription
            .advance(&mut cx, |cx, token| requests.merge_token(cx.setup, cx.trust, token));
        if let Some((address, poll)) = poll {
            let codec = self.trust.request_codec(self.setup.codec, self.seen());
            self.send(self.subscription.poll_codec(codec), address, &Packet::Poll(poll));
        }
        if self.report_final_loss() || self.check_dependencies(now) {
            return self.begin_again(now);
        }
        for (address, request) in self.replicas.take_status_requests(now) {
            self.trust.on_question();
            self.send(self.setup.codec, address, &request);
        }
        self.requests.end_keyed();
    }

    fn send(&mut self, codec: Codec, to: SocketAddr, packet: &Packet) {
        let me = Sender::FrontEnd(self.requests.dispatcher().client_id());
        if let Ok(bytes) = codec.encode(me, packet) {
            self.outbox.push_back(Transmit { to, bytes });
        }
    }

    fn probe_deadline(&self) -> Option<Duration> {
        if self.requests.dispatcher().needs_probes() {
            self.replicas.probe_deadline()
        } else {
            None
        }
    }

    fn split(&mut self, now: Duration) -> (&mut Requests, &mut Subscription, Context<'_>) {
        self.requests.dispatcher_mut().set_time(self.clock.time_ms(now));
        let Self { setup, requests, replicas, subscription, trust, outbox, .. } = self;
        (requests, subscription, Context { now, setup, replicas, trust, outbox })
    }
}

/// Returns the number of entries in the group of a member, or a lower bound above the number of configured
/// members, if its reply shows one.
fn entries_in(packet: &Packet, codec: Codec) -> Option<usize> {
    match packet {
        Packet::Status(_, status) => Some(status.lag.len()).filter(|count| *count > 0),
        Packet::Message(Message::UpdateReply { ts, .. } | Message::QueryReply { ts, .. }) => {
            Some(ts.len()).filter(|count| *count > codec.membership.replicas.into())
        }
        _ => None,
    }
}

/// How long a client waits for the result of a request, beside 20 round trips, unless its builder sets
/// another time.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
