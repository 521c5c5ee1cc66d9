//! The client as a state machine without I/O. The real client and the simulated one only pass it bytes and
//! the time, so both have the same retries, timeouts and errors.
//!
//! A *session* remembers the updates that its client has seen, as a vector timestamp. These are the
//! *dependencies* of its next request, so it never reads older data, whichever replica answers.
//!
//! | Part | Responsibility |
//! |---|---|
//! | `requests/` | takes each operation from its submission to its result, with retries and a deadline |
//! | `directory.rs` | knows the cluster configuration, and which replica is behind each address |
//! | `replicas.rs` | measures response times, collects statuses, and selects the replica for a request |
//! | `dependencies.rs` | finds out whether any reachable replica can get the session's dependencies |
//! | `subscription.rs` | long-polls a replica for notifications |
//! | `timeline_guard.rs` | keeps the session from following a replica that was restored by mistake |
//! | `token_verifier.rs` | checks that tokens come from this cluster, and that their updates are not lost |
//! | `clock.rs` | provides the wall-clock time that updates carry |
//! | `operation.rs`, `error.rs` | define what a caller submits, and the results and errors that it gets |
//! | `lease.rs` | acquires and renews a distributed lock |
//! | `pool/` | lends sessions to the requests of the HTTP server |
//!
//! These terms occur throughout the module:
//!
//! - A (session) *token* is a signed timestamp, with which another session can continue this one.
//! - A *member* is a replica that accepts updates and takes part in consensus, unlike a read replica.
//! - A *status* is a replica's report of its timestamps, its clock and its links to peers.
//! - To *catch up*, a session asks for statuses and adds a replica's applied updates to its dependencies.
//! - A *timeline* is one history of the cluster. Each restore from a backup begins a new one.
//! - A *period* is a counter in each update, which lets replicas forget the identifiers of old updates.
//! - An *ordered* update goes through consensus. A *fence* is an ordered update without effect.
//! - A session is *lost* if no reachable replica can get its dependencies: see [`SessionKind`].
//!
//! The default timeout is [`REQUEST_TIMEOUT`]. The default retry interval is in `config/client.rs`, and its
//! backoff is in `requests/attempts.rs`.

// Forbid lossy casts, because a truncated length would make a message unreadable.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

mod clock;
mod dependencies;
mod directory;
mod error;
pub mod lease;
mod operation;
pub mod pool;
mod replicas;
mod requests;
mod setup;
mod subscription;
#[cfg(test)]
pub(crate) mod tests;
mod timeline_guard;
mod token_verifier;

use crate::protocol::{ErasedOp, ErasedQuery, ErasedService};
pub use dependencies::SessionKind;
pub use directory::{KnownConfiguration, KnownReplica};
pub use error::{ClientError, MissingUpdates, UnavailableDependencies};
pub use operation::{
    Acknowledged, CausalContext, Completion, IdempotencyKey, Operation, OperationId, Output,
    TokenReuse,
};
pub use replicas::{PROBE_INTERVAL, Route};
pub use requests::Scope;
pub use setup::{ClientSetup, REQUEST_TIMEOUT, TIMEOUT_ROUND_TRIPS};

use self::{
    clock::SessionClock,
    dependencies::{Availability, DependencyCheck},
    directory::{Contact, ReplicaDirectory, SenderInfo},
    replicas::Replicas,
    requests::{Requests, latency_allowance, may_be_checked},
    subscription::Subscription,
    timeline_guard::TimelineGuard,
    token_verifier::{Issuer, TokenVerifier, Verdict},
};
use crate::{
    client::lease::HeldLease,
    protocol::{FrontEndState, Message, Request},
    transport::{Address, KeyRole, Link},
    wire::{
        Codec, Header, Notification, POLL_QUERY_BYTES_MAX, Packet, Poll, Relay, SessionError,
        SessionToken, Since, Status, SubscribeError, TokenTime, Unreadable, description,
        payload::Kind,
    },
};
use chinwag_proto::{
    Refusal, Sender,
    causal::{ClientId, ReplicaId, RequestId, Timestamp},
    membership::{MemberName, Timeline},
    service::{Service, ServiceTypes},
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

/// A message for the caller to send. The caller may drop it if sending fails, because the session retries.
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
/// use chinwag_node::protocol::{ErasedOp, ServiceVTable};
/// use chinwag_node::client::{ClientError, ClientSetup, Operation, Session};
/// use chinwag_node::wire::{ClusterId, Codec};
/// use chinwag_proto::{causal::ClientId, membership::Membership};
/// use chinwag_service::demos::Counter;
/// use std::time::Duration;
///
/// let membership = Membership::new(3);
/// let codec = Codec::new(ClusterId(7), membership, ServiceVTable::for_service::<Counter>());
/// let replicas = (0..3).map(|id| Some(([127, 0, 0, 1], 7400 + id).into())).collect();
/// let setup = ClientSetup::new(ClientId(1), codec, replicas);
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
/// assert!(matches!(completion.result, Err(ClientError::TimedOut { .. })));
/// ```
pub struct Session {
    /// The initial settings. The current client identifier is in `requests`, and the current addresses are in
    /// `replicas`.
    setup: ClientSetup,
    requests: Requests,
    replicas: Replicas,
    subscription: Subscription,
    verifier: TokenVerifier,
    guard: TimelineGuard,
    clock: SessionClock,
    dependency_check: Option<DependencyCheck>,
    /// How many times the session was lost and started over.
    loss_count: u64,
    /// The leases that end with the session.
    leases: Vec<Weak<HeldLease>>,
    outbox: VecDeque<Transmit>,
    next_operation: u64,
    /// The version of the replica directory at the last `advance`. When it changes, the requests and the poll
    /// in flight may need other receivers.
    directory_version: u64,
}

/// The current time, and the parts of a [`Session`] that it lends to its requests and to its subscription.
struct SessionParts<'a> {
    now: Duration,
    setup: &'a ClientSetup,
    replicas: &'a mut Replicas,
    verifier: &'a mut TokenVerifier,
    outbox: &'a mut VecDeque<Transmit>,
}

impl SessionParts<'_> {
    /// Asks all replicas for their status, to find one that reaches a quorum. Returns the deadline for their
    /// replies.
    fn search_quorum(&mut self) -> Duration {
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
            verifier: TokenVerifier::default(),
            guard: TimelineGuard::default(),
            clock: SessionClock::default(),
            outbox: VecDeque::new(),
            dependency_check: None,
            loss_count: 0,
            leases: Vec::new(),
            next_operation: 0,
            directory_version: 0,
            setup,
        }
    }

    // ---- inputs and outputs ----

    /// Sets the local wall-clock time, in milliseconds since 1970. Updates carry this time until a member
    /// reports its own.
    ///
    /// If the next update has waited in a queue, `posted_ms` is the local time at which the program created
    /// it.
    pub fn set_time(&mut self, now: Duration, time_ms: u64, posted_ms: Option<u64>) {
        self.clock.set_local_time(now, time_ms, posted_ms);
    }

    /// Begins an operation, which ends with exactly one [`Completion`].
    ///
    /// After an error, nothing was sent and no completion follows. The call fails if:
    ///
    /// - the request is invalid, too large, or cannot be encoded;
    /// - the update is immediate, and the service has no fence ([`ClientError::NoFence`]);
    /// - the session already has [`OPERATIONS_MAX`] open operations;
    /// - an [`Operation::Keyed`] would overlap with another operation.
    pub fn submit(
        &mut self,
        now: Duration,
        operation: Operation,
    ) -> Result<OperationId, ClientError> {
        if self.requests.count() + self.subscription.waiter_count() >= OPERATIONS_MAX {
            debug!(client = ?self.requests.dispatcher().client_id(), "too many open operations");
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
                requests.submit_status(&cx, id, Some(replicas), now.saturating_add(wait))?;
            }
            Operation::StatusOfAll { wait } => {
                requests.submit_status(&cx, id, None, now.saturating_add(wait))?;
            }
            Operation::AwaitNotification => subscription.add_waiter(id),
        }

        self.advance(now);
        Ok(id)
    }

    /// Ends an operation immediately, with the result that its timeout would have. Does nothing if it has
    /// ended.
    pub fn cancel(&mut self, now: Duration, id: OperationId) {
        let (requests, subscription, mut cx) = self.split(now);
        subscription.cancel(id);
        requests.give_up(&mut cx, id);
        self.advance(now);
    }

    /// Stops retrying an update that has ended with an unknown outcome. The caller must know that no copy of
    /// the update has left this process.
    pub fn retract(&mut self, now: Duration, id: RequestId) {
        let (requests, _, mut cx) = self.split(now);
        requests.dispatcher_mut().retract(&mut cx, id);
        self.advance(now);
    }

    /// Handles a message from a member whose source address is unknown. Drops messages that are not meant for
    /// a client.
    pub fn handle_message(&mut self, now: Duration, bytes: &[u8]) {
        self.on_bytes(now, None, bytes);
    }

    /// Handles a message that a member or a read replica has sent from the address `from`.
    pub fn handle_message_from(&mut self, now: Duration, from: impl Into<Address>, bytes: &[u8]) {
        let from = from.into();
        if !self.is_too_long(from, bytes) {
            self.on_bytes(now, Some(from.socket), bytes);
        }
    }

    /// Returns whether a read replica has sent more than the longest answer, which could take many times its
    /// size in memory. Members may send more, because they get a higher `value_bytes_max` before the clients.
    fn is_too_long(&self, from: Address, bytes: &[u8]) -> bool {
        from.key.role == KeyRole::ReadReplica
            && bytes.len() > self.setup.codec.answer_bytes_max()
            && Kind::peek(bytes) != Some(Kind::BackupChunk)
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

    /// Reads the transport's measurements of the connection to each replica. Call this before
    /// [`Session::handle_timeout`], so that it does not mistake a long round trip or a large message in
    /// transit for a failure.
    pub fn measure_links(&mut self, link: impl Fn(SocketAddr) -> Option<Link>) {
        self.replicas.measure_links(link);
    }

    /// Returns the addresses of the busy replicas from which the session expects a reply. Pass them to
    /// [`Transport::ping_if_busy`](crate::transport::Transport::ping_if_busy) after each timeout.
    pub fn awaited_busy_replicas(&self) -> Vec<SocketAddr> {
        let is_awaited = |replica: &Contact| {
            !self.replicas.link(*replica).delay.is_zero()
                && (self.replicas.awaits_status(*replica)
                    || self.requests.dispatcher().awaits_reply_from(*replica))
        };
        let awaited = self.replicas.directory().in_use().filter(is_awaited);
        awaited.filter_map(|replica| self.replicas.address(replica)).collect()
    }

    /// Fails the operations that have timed out, retries unanswered requests, and probes response times.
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

    /// Returns whether replies may have arrived while the session was idle.
    ///
    /// A caller that reads its socket only during operations must then drain it before the next request.
    /// Otherwise, the session would take old replies for fresh ones.
    pub fn expects_messages(&self) -> bool {
        !self.verifier.is_verified() || self.replicas.awaits_probe()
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

    /// Returns a token that also contains the current time, for use in an HTTP response.
    pub fn token_with_time(&self, now: Duration) -> SessionToken {
        self.token_at(TokenTime { ms: self.clock.time_ms(now), is_for_update: false })
    }

    /// Returns the token for a client that is about to send an update with an idempotency key. The session
    /// must just have caught up, because the update takes its time from this token, and a time to live counts
    /// from that time.
    pub fn token_for_update(&self, now: Duration) -> SessionToken {
        self.token_at(TokenTime { ms: self.clock.time_ms(now), is_for_update: true })
    }

    /// Returns whether the merged tokens are suitable for sending `op` with an idempotency key.
    ///
    /// Such an update takes its time and its dependencies from the tokens alone, so that all retries are
    /// identical. If the result is false, the client must first fetch a [`Session::token_for_update`].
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
        self.verifier.token(self.setup.codec.cluster, self.seen(), self.state().label.period, time)
    }

    /// Continues after another session: from now on, this session sees all that the other one has seen.
    ///
    /// If the token cannot be verified immediately, requests wait for the reply of a replica. They are never
    /// sent if [`Session::check_tokens`] then returns [`SessionError::NotIssued`] or [`SessionError::Lost`].
    pub fn merge_token(&mut self, token: &SessionToken) -> Result<(), SessionError> {
        self.merge_own_token(token)?;
        self.keep_dependencies();
        Ok(())
    }

    /// Merges the token of another session of the same client. Unlike [`Session::merge_token`], this does not
    /// turn the session into a [`SessionKind::Named`] one.
    pub fn merge_own_token(&mut self, token: &SessionToken) -> Result<(), SessionError> {
        self.requests.merge_token(&self.setup, &mut self.verifier, token)
    }

    /// Checks that the replies so far have confirmed all tokens of this session.
    pub fn check_tokens(&self) -> Result<(), SessionError> {
        self.verifier.check()
    }

    /// Returns the context in which another session can send the next request of this one. `None` while a
    /// token is unverified, because the other session would accept the context without verifying it.
    pub fn delegate(&mut self) -> Option<CausalContext> {
        if !self.verifier.is_verified() {
            return None;
        }
        let context = self.requests.context(&self.replicas, &self.verifier);
        self.replicas.set_first_choice(None);
        Some(context)
    }

    /// Adds the updates that another session of this process has seen to the dependencies, without a round
    /// trip. Ignores a context from another cluster.
    pub fn adopt(&mut self, context: &CausalContext) {
        let dispatcher = self.requests.dispatcher_mut();
        let seen = &dispatcher.state().ts;
        if context.issuer.is_some_and(|issuer| !self.verifier.adopt(issuer, &context.seen, seen)) {
            return;
        }

        dispatcher.observe(&context.seen);
        dispatcher.observe_period(context.period);

        if let Some(configuration) = &context.configuration {
            self.replicas.adopt_configuration(configuration);
        }
        let contact = context.replica.and_then(|at| self.replicas.directory().contact_at(at));
        self.replicas.set_first_choice(contact.or(self.replicas.first_choice()));
    }

    /// Adopts the result of a catch-up that another session has just finished, including the members'
    /// wall-clock time.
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
        self.verifier.restart();
    }

    // ---- the loss of the session ----

    /// Returns the session's kind, which determines what happens if its dependencies are unreachable.
    pub fn kind(&self) -> SessionKind {
        self.setup.kind
    }

    /// Turns a [`SessionKind::Own`] session into a [`SessionKind::Named`] one, as merging a token does.
    pub fn keep_dependencies(&mut self) {
        if self.kind() == SessionKind::Own {
            self.setup.kind = SessionKind::Named;
            self.dependency_check = None;
        }
    }

    /// Returns how many times the session was lost and started over.
    pub fn loss_count(&self) -> u64 {
        self.loss_count
    }

    /// Returns the dependencies of a lost session, if a read replica has them but no member can get them.
    /// While there are any, the session avoids read replicas, so that it is not lost again.
    pub fn stranded_updates(&self) -> Option<Timestamp> {
        self.replicas.stranded().cloned()
    }

    /// Adopts [`Session::stranded_updates`] from another session of the same server.
    pub fn set_stranded_updates(&mut self, updates: Option<Timestamp>) {
        self.replicas.set_stranded(updates);
    }

    /// Registers a lease that must end if the session is lost.
    pub fn add_lease(&mut self, lease: &Arc<HeldLease>) {
        self.leases.retain(|lease| lease.strong_count() > 0);
        self.leases.push(Arc::downgrade(lease));
    }

    /// Ends all operations with [`ClientError::SessionLost`], and all leases, and continues as a session that
    /// has seen nothing. Does nothing if the session is [`SessionKind::Named`].
    pub fn start_over(&mut self, now: Duration) {
        if self.kind() == SessionKind::Named {
            return;
        }

        let client = self.requests.dispatcher().client_id();
        debug!(
            ?client,
            "a session is lost, because no reachable replica can get {:?}",
            self.seen()
        );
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

    /// Returns whether a caller waits for an operation that can fail with [`ClientError::SessionLost`].
    fn can_report_loss(&self) -> bool {
        self.requests.can_report_loss() || self.subscription.waiter_count() > 0
    }

    /// Looks for a replica with the session's dependencies, if an operation may be blocked on them. Returns
    /// true if they are unreachable, so that the session must start over.
    fn check_dependencies(&mut self, now: Duration) -> bool {
        let keeps_waiting = self.kind() == SessionKind::Named;
        #[cfg(feature = "seeded-bugs")]
        let keeps_waiting = keeps_waiting
            || crate::seeded_bugs::RuntimeSwitch::AwaitsUnreachableUpdates.is_active();

        if self.replicas.take_dependency_check() {
            if keeps_waiting || !self.can_report_loss() {
                // If the request times out, its error can then name the missing updates.
                self.replicas.request_all_statuses();
            } else if self.dependency_check.is_none() {
                self.dependency_check = Some(DependencyCheck::new(self.seen().clone()));
            }
        }

        let can_report = self.can_report_loss();
        let Some(check) = self.dependency_check.as_mut().filter(|_| can_report) else {
            return false;
        };
        if self.setup.kind == SessionKind::Lent
            && self.replicas.pinned_replica().is_some_and(|only| check.is_unreachable_at(only))
        {
            return true;
        }

        match check.poll(now, &mut self.replicas, self.requests.needs_member()) {
            Availability::Undecided => {}
            Availability::Available => self.dependency_check = None,
            Availability::Unreachable => return true,
        }
        false
    }

    /// Turns each [`Refusal::Restored`] into [`ClientError::SessionLost`], if the session is
    /// [`SessionKind::Own`]. That refusal means that some dependencies are permanently lost. Returns whether
    /// there was any.
    fn report_final_loss(&mut self) -> bool {
        if self.kind() != SessionKind::Own {
            return false;
        }

        let mut is_lost = false;
        for completion in self.requests.completions().chain(self.subscription.own_completions()) {
            if matches!(completion.result, Err(ClientError::Refused(Refusal::Restored))) {
                completion.result = Err(ClientError::SessionLost { may_take_effect: false });
                is_lost = true;
            }
        }
        is_lost
    }

    // ---- the subscription ----

    /// Subscribes to a query, replacing any earlier subscription. Nothing is sent until the caller submits
    /// [`Operation::AwaitNotification`].
    ///
    /// Fails if the query is invalid or too large, or if the token or cursor in `since` is invalid.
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
            proof: Default::default(),
            query,
            last_key: None,
        };

        let mut resumed = None;
        if let Since::Cursor(cursor) = since {
            let opened = cursor.open(self.setup.codec);
            let (resume_point, proof) = opened.map_err(SubscribeError::Token)?;

            // If we are not sure of the cluster's secret, we leave the verification to the replica.
            let secret = self.verifier.confirmed_secret(self.seen());
            if secret.is_some() && !resume_point.is_issued_with(secret, proof) {
                return Err(SubscribeError::Token(SessionError::NotIssued));
            }

            resumed =
                cursor.session().claims(self.setup.codec).map_err(SubscribeError::Token)?.pop();
            poll = Poll {
                ts: resume_point.ts,
                answer: Some(resume_point.answer),
                proof,
                last_key: resume_point.last_key,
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

    /// Returns the members and the configured read replicas, as far as the replies so far have shown them.
    pub fn known_replicas(&self) -> Vec<KnownReplica> {
        self.replicas.directory().list()
    }

    /// Returns the number of replica ids, including unused ones. All [`Session::known_replicas`] have lower
    /// ids.
    pub fn replica_id_count(&self) -> u16 {
        self.replicas.directory().replica_id_count()
    }

    /// Returns the cluster configuration, or `None` if the seed addresses have been sufficient so far.
    pub fn known_configuration(&self) -> Option<&KnownConfiguration> {
        self.replicas.directory().known_configuration()
    }

    /// Adopts the cluster configuration that another session knows, if it is newer. This lets an idle session
    /// find the cluster even if all members that it knew have left.
    pub fn adopt_configuration(&mut self, configuration: &KnownConfiguration) {
        self.replicas.adopt_configuration(configuration);
    }

    /// Returns the timeline of the replicas that the session uses, once one has answered.
    pub fn timeline(&self) -> Option<Timeline> {
        self.verifier.issuer().map(|issuer| issuer.timeline)
    }

    /// Tells a new session which timeline to expect. It switches to another timeline only if it finds no
    /// quorum in this one.
    pub fn expect_timeline(&mut self, timeline: Timeline) {
        self.guard.expect(timeline);
    }

    /// Records a timeline that the members refuse to follow, as learnt by another session, and returns the
    /// latest such timeline.
    ///
    /// The session switches to a refused timeline only if more than half of the members' addresses answer
    /// from other timelines.
    pub fn merge_refused_timeline(&mut self, timeline: Option<Timeline>) -> Option<Timeline> {
        self.guard.merge_refused(timeline)
    }

    // ---- settings and addresses ----

    /// Sets which replicas may get later requests and retries.
    pub fn set_route(&mut self, route: Route) {
        self.replicas.set_route(route);
    }

    /// Lets [`Route::Fastest`] choose this replica while it answers, whatever its response time.
    pub fn prefer(&mut self, replica: ReplicaId) {
        self.replicas.prefer(replica);
        self.requests.forget_replica();
    }

    /// Sets the total time after which the session gives up each later operation.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.setup.give_up_after = timeout;
        self.setup.allows_for_distance = false;
    }

    /// Returns the timeout of an operation, including any allowance for the currently measured round trips.
    pub fn timeout(&self) -> Duration {
        if !self.setup.allows_for_distance {
            return self.setup.give_up_after;
        }
        self.setup.give_up_after.saturating_add(latency_allowance(&self.replicas))
    }

    /// Returns whether the caller should resolve the replicas' host names again, because a replica does not
    /// answer.
    pub fn needs_lookup(&self) -> bool {
        self.replicas.needs_lookup()
    }

    /// Returns the host names of the members that are not among the seed addresses, if these names have
    /// changed since the last call. The caller resolves them, and passes each result with its number to
    /// [`Session::handle_lookup`].
    pub fn take_host_names(&mut self) -> Option<Vec<(u16, String)>> {
        let names = self.replicas.take_host_names()?;
        Some(names.into_iter().map(|(contact, name)| (contact.0, name)).collect())
    }

    /// Handles the result of resolving a host name: `address` is `None` after a failure. `number` is an index
    /// into [`ClientSetup::replicas`], or comes from [`Session::take_host_names`]. Requests in flight are
    /// sent to a new address immediately.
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

    /// Returns the settings, updated with the current client identifier and the latest resolved addresses.
    pub fn setup(&self) -> ClientSetup {
        let configured = self.replicas.directory().seeds();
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

    /// Returns the index of the preferred replica in [`ClientSetup::replicas`].
    pub fn preferred(&self) -> Option<ReplicaId> {
        let is_configured = |contact: &Contact| self.replicas.directory().is_seed(*contact);
        self.replicas.preferred().filter(is_configured).map(|contact| ReplicaId(contact.0))
    }

    /// Checks an update as [`Session::submit`] does. Returns whether it would catch up first.
    pub fn check_update(&self, op: &ErasedOp) -> Result<bool, ClientError> {
        Requests::check_op(self.setup.codec, op).map(|()| self.requests.needs_catch_up(&self.setup))
    }

    /// Returns the number of requests that the session holds back, because too many are in flight or because
    /// an earlier update has an unknown outcome.
    pub fn held_count(&self) -> usize {
        self.requests.held_count()
    }

    /// Returns the reason of the last refusal by a replica.
    pub fn last_refusal(&self) -> Option<Refusal> {
        self.requests.dispatcher().last_refusal()
    }

    // ---- arriving packets ----

    /// Decodes a reply to a packet that the caller has sent itself. Also returns the id under which this
    /// session knows the sender.
    pub fn decode(&self, from: Address, bytes: &[u8]) -> Option<(ReplicaId, Packet)> {
        if self.is_too_long(from, bytes) {
            return None;
        }

        let (header, packet) = self.setup.codec.decode_with_header(bytes).ok()?;
        let Header { sender: Sender::Replica(id), generation, .. } = header else { return None };

        let directory = self.replicas.directory();
        let sender = directory.sender(MemberName { id, generation }, Some(from.socket))?;
        Some((directory.id_of(sender)?, packet))
    }

    /// Checks that a packet comes from the session's cluster and timeline, learns from its header, and passes
    /// it to the part that waits for it.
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
        let is_read_replica = id == ReplicaId::READ_REPLICA;
        let issuer = secret.map(|secret| Issuer { secret, timeline });

        let status = match &packet {
            Packet::Status(_, status) if !is_read_replica => Some(&**status),
            _ => None,
        };
        let Self { setup, replicas, verifier, outbox, guard, .. } = self;
        let mut cx = SessionParts { now, setup, replicas, verifier, outbox };
        if issuer.is_some_and(|issuer| !guard.admits(&mut cx, sender, issuer, status)) {
            debug!(peer = %name, ?timeline, "ignored a reply from another timeline");
            return;
        }

        if let Packet::Losses(losses) = &packet {
            self.verifier.on_losses(losses);
        }
        let was_verified = self.verifier.is_verified();
        let verdict = self.verify(now, is_read_replica, issuer);

        // Ask which updates are lost, unless this packet is already the answer: a lagging replica would only
        // give the same answer again.
        if verdict == Verdict::NeedsLosses
            && !matches!(packet, Packet::Losses(_))
            && let Some(address) = self.replicas.address(sender)
        {
            self.send(self.setup.codec, address, &Packet::LossesRequest);
        }

        if !matches!(verdict, Verdict::Outdated | Verdict::Refuted(Refusal::UnknownSession)) {
            let entries =
                if is_read_replica { None } else { entry_count_in(&packet, self.setup.codec) };
            self.on_sender_info(now, sender, SenderInfo { name, epoch, issuer, entries });
        }
        if verdict == Verdict::Accepted {
            let (requests, _, cx) = self.split(now);
            requests.dispatcher_mut().on_period(&cx, period);
        }
        if !was_verified && issuer.is_some() && !(verdict == Verdict::Outdated && is_read_replica) {
            let (requests, _, mut cx) = self.split(now);
            requests.dispatcher_mut().release_held(&mut cx, sender);
        }

        let is_usable = match (verdict, &packet) {
            (Verdict::Accepted, _) => true,
            (Verdict::Outdated, _) => false,
            // The timestamps of another cluster mean nothing to this session, but its refusals end requests.
            (_, Packet::Message(Message::Refused { .. }) | Packet::PollReply { .. }) => true,
            // A request that was sent before the session merged a token with lost updates must still get its
            // reply.
            (Verdict::Refuted(Refusal::Restored), packet) => {
                !matches!(packet, Packet::Status(..) | Packet::Relay(_))
            }
            (Verdict::NeedsLosses | Verdict::Refuted(_), _) => false,
        };
        if !is_usable {
            debug!(peer = %name, ?verdict, "ignored a reply that does not fit the session");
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

    /// Checks the session's dependencies against the cluster and the timeline from which a reply comes.
    fn verify(&mut self, now: Duration, is_read_replica: bool, issuer: Option<Issuer>) -> Verdict {
        let Some(issuer) = issuer else { return Verdict::Accepted };
        let known = self.verifier.issuer();
        let seen = &self.requests.dispatcher().state().ts;
        let verdict = if is_read_replica {
            self.verifier.on_read_replica_reply(now, issuer, seen)
        } else {
            self.verifier.on_reply(now, issuer, seen)
        };

        if known.is_some() && known != self.verifier.issuer() {
            debug!(timeline = ?issuer.timeline, "the session switched its cluster or timeline");
            self.replicas.forget_statuses();
        }
        verdict
    }

    /// Asks the sender of a reply for the cluster configuration, if the reply shows that ours is outdated.
    fn on_sender_info(&mut self, now: Duration, sender: Contact, sender_info: SenderInfo) {
        if self.replicas.on_reply(now, sender, sender_info, self.setup.retry_after)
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

        // The caller may not read its socket while no operation is open, so the status could then be
        // arbitrarily old.
        let is_fresh = self.requests.count() + self.subscription.waiter_count() > 0;
        // A recovering member has not yet compared its clock with those of its peers, so we use its time only
        // if we have no other member's.
        if let Some(time_ms) = status.time_ms
            && is_fresh
            && self.replicas.is_current_round(round)
            && !(status.recovering && self.clock.follows_members())
        {
            self.clock.on_status(now, time_ms);
        }

        let (requests, _, mut cx) = self.split(now);
        requests.on_status(&mut cx, replica, &status);
        let dispatcher = requests.dispatcher_mut();
        cx.replicas.on_status(is_fresh.then_some(now), replica, round, status);
        if cx.verifier.is_verified() {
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

    /// Makes all progress that is possible now, and queues the resulting polls and status requests.
    fn advance(&mut self, now: Duration) {
        let version = self.replicas.directory().version();
        let have_members_changed =
            std::mem::replace(&mut self.directory_version, version) != version;
        let (requests, subscription, mut cx) = self.split(now);
        if have_members_changed {
            requests.dispatcher_mut().on_members_changed(&mut cx);
            subscription.on_members_changed(cx.replicas);
        }

        requests.advance(&mut cx);
        let poll = subscription
            .advance(&mut cx, |cx, token| requests.merge_token(cx.setup, cx.verifier, token));
        if let Some((address, poll)) = poll {
            let codec = self.verifier.request_codec(self.setup.codec, self.seen());
            self.send(self.subscription.poll_codec(codec), address, &Packet::Poll(poll));
        }

        if self.report_final_loss() || self.check_dependencies(now) {
            return self.start_over(now);
        }

        for (address, request) in self.replicas.take_status_requests(now) {
            self.verifier.on_status_request();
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

    /// Splits the session into parts that can be borrowed independently. Also refreshes the time that new
    /// updates will carry.
    fn split(&mut self, now: Duration) -> (&mut Requests, &mut Subscription, SessionParts<'_>) {
        self.requests.dispatcher_mut().set_time(self.clock.time_ms(now));
        let Self { setup, requests, replicas, subscription, verifier, outbox, .. } = self;
        (requests, subscription, SessionParts { now, setup, replicas, verifier, outbox })
    }
}

/// Returns how many timestamp entries (slots for members) the sender's configuration has, if the packet
/// reveals it.
///
/// The timestamp in a reply gives only a lower bound, which is returned only if it exceeds the expected
/// number.
fn entry_count_in(packet: &Packet, codec: Codec) -> Option<usize> {
    match packet {
        Packet::Status(_, status) => Some(status.lag.len()).filter(|count| *count > 0),
        Packet::Message(Message::UpdateReply { ts, .. } | Message::QueryReply { ts, .. }) => {
            Some(ts.len()).filter(|count| *count > codec.membership.replicas.into())
        }
        _ => None,
    }
}
