//! The client as a state machine without I/O. The real client and the simulated one only pass it bytes and
//! the time, so both have the same retries, timeouts and errors.
//!
//! A *session* remembers the updates that its client has seen, as a vector timestamp. These are the
//! *dependencies* of its next request, so it never reads older data, whichever replica answers.
//!
//! [`Session`] owns the parts below, and passes each input to the part that it concerns. After every input,
//! `Session::advance` lets all parts make the progress that has become possible.
//!
//! | Part | Responsibility |
//! |---|---|
//! | `setup.rs` | defines the settings of a session, and their defaults |
//! | `requests/` | takes each operation from its submission to its result, with retries and a deadline |
//! | `directory.rs` | knows the cluster configuration, and which replica is behind each address |
//! | `replicas.rs` | measures response times, collects statuses, and selects the replica for a request |
//! | `dependencies.rs` | finds out whether any reachable replica can get the session's dependencies |
//! | `subscription.rs` | long-polls a replica for notifications |
//! | `delegation.rs` | tracks the updates that another session of the process sends for this one |
//! | `timeline_guard.rs` | keeps the session from following a replica that was restored by mistake |
//! | `token_verifier.rs` | checks that tokens come from this cluster, and that their updates are not lost |
//! | `clock.rs` | provides the wall-clock time that updates carry |
//! | `operation.rs`, `error.rs` | define what a caller submits, and the results and errors that it gets |
//! | `lease.rs` | acquires and renews a distributed lock |
//! | `pool/` | lends sessions to the requests of the HTTP server |
//!
//! These terms occur throughout the module:
//!
//! - A *member* is a replica that accepts updates and takes part in consensus, unlike a *read replica*.
//! - A *contact* is the session's own number for one address of a replica.
//! - A *status* is a replica's report of its timestamps, its clock and its links to peers.
//! - To *catch up*, a session asks for statuses and adds a replica's applied updates to its dependencies.
//! - A *timeline* is one history of the cluster. Each restore from a backup begins a new one, and loses the
//!   updates after that backup.
//! - A (session) *token* is a signed timestamp, with which another session can continue this one. A reply
//!   names the *issuer* of such tokens: the cluster's secret and timeline. A session is *verified* once it
//!   has checked its tokens against an issuer. Until then, its requests are *deferred*, so none is sent.
//! - A *period* is a counter in each update, which lets replicas forget the identifiers of old updates.
//! - An *ordered* update goes through consensus. A *fence* is an ordered update without effect.
//! - A session is *lost* if no reachable replica can get its dependencies. Its [`SessionKind`] says what
//!   happens then. A program's *own* session reports the loss and starts over, and so does one that a server
//!   has *lent* to a request. A *named* session keeps waiting, because its caller insists on these updates.

// Forbid lossy casts, because a truncated length would make a message unreadable.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

mod clock;
mod delegation;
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

pub use dependencies::SessionKind;
pub use directory::{HostName, KnownConfiguration, KnownReplica};
pub use error::{ClientError, Decline, MissingUpdates, UnavailableDependencies};
pub use operation::{
    Acknowledged, CausalContext, Completion, IdempotencyKey, Operation, OperationId, Output,
    TokenReuse,
};
pub use replicas::{PROBE_INTERVAL, Route};
pub use requests::Scope;
pub use setup::{ClientSetup, REQUEST_TIMEOUT, TIMEOUT_ROUND_TRIPS};
pub(crate) use token_verifier::may_have_gap_between;

use self::{
    clock::SessionClock,
    delegation::SenderReport,
    dependencies::{Availability, DependencyCheck},
    directory::{Contact, ReplicaDirectory, SenderInfo},
    lease::HeldLease,
    replicas::Replicas,
    requests::{Requests, latency_allowance, may_be_checked},
    subscription::{OutgoingPoll, Subscription},
    timeline_guard::TimelineGuard,
    token_verifier::{Issuer, TokenVerifier, Verdict},
};
use crate::{
    protocol::{ErasedOp, ErasedQuery, ErasedService, FrontEndState, Message, Request},
    transport::{Address, KeyRole, Link},
    wire::{
        Claim, Codec, Explanation, Header, Notification, POLL_QUERY_BYTES_MAX, Packet, Poll, Relay,
        SessionError, SessionToken, Since, Status, SubscribeError, TokenTime, Unreadable,
        WatchCursor, description, payload::Kind,
    },
};
use chinwag_proto::{
    Refusal, Sender,
    causal::{ClientId, ReplicaId, RequestId, Timestamp},
    membership::MemberName,
    service::{Service, ServiceTypes},
};
use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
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
    /// The settings. The client identifier and the addresses are the initial ones, because `requests` and
    /// `replicas` have the current ones.
    setup: ClientSetup,
    requests: Requests,
    replicas: Replicas,
    subscription: Subscription,
    /// `Some` if this session sends the updates of another one, and so reports to it.
    report: Option<SenderReport>,
    verifier: TokenVerifier,
    guard: TimelineGuard,
    clock: SessionClock,
    /// The search for a replica with the session's dependencies, while an operation may be blocked on them.
    dependency_check: Option<DependencyCheck>,
    /// How many times the session was lost and started over.
    loss_count: u64,
    /// The leases that end with the session.
    leases: Vec<Weak<HeldLease>>,
    /// The explanation that each replica has sent for its next reply.
    explanations: BTreeMap<Contact, (RequestId, Explanation)>,
    /// The messages for [`Session::poll_transmit`].
    outbox: VecDeque<Transmit>,
    /// The number of the next operation. It only grows, so identifiers give the order of submission.
    next_operation: u64,
    /// The version of the replica directory at the last `advance`. When it changes, the requests and the poll
    /// in flight may need other receivers.
    directory_version: u64,
}

/// Beginning a session, and running its operations.
impl Session {
    /// Creates a session that has seen `seen`: the zero timestamp, or the timestamp of an earlier session.
    ///
    /// Nothing verifies `seen`, and the token of the session is valid only after its first reply. Prefer
    /// [`Session::merge_token`].
    pub fn new(mut setup: ClientSetup, seen: Timestamp) -> Self {
        // Each request then names the types of its service, so that a replica with other types refuses it.
        setup.codec = setup.codec.with_types();

        Self {
            requests: Requests::new(&setup, seen),
            replicas: Replicas::new(&setup),
            subscription: Subscription::default(),
            report: None,
            verifier: TokenVerifier::default(),
            guard: TimelineGuard::default(),
            clock: SessionClock::default(),
            outbox: VecDeque::new(),
            dependency_check: None,
            loss_count: 0,
            leases: Vec::new(),
            explanations: BTreeMap::new(),
            next_operation: 0,
            directory_version: 0,
            setup,
        }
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
        if self.open_count() >= OPERATIONS_MAX {
            debug!(client = ?self.client_id(), "too many open operations");
            return Err(ClientError::QueueFull);
        }

        let id = OperationId(self.next_operation);
        self.next_operation += 1;

        let Split { requests, subscription, mut cx } = self.split(now);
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
            Operation::CatchUpWith(context) => requests.submit_catch_up_with(&cx, id, context)?,
            Operation::Drain => requests.submit_drain(&cx, id)?,
            Operation::Synchronize => requests.submit_synchronize(&cx, id)?,
            Operation::Flush => requests.submit_flush(&cx, id)?,
            Operation::Status { replicas, wait } => {
                requests.submit_status(&cx, id, Some(replicas), wait)?;
            }
            Operation::StatusOfAll { wait } => requests.submit_status(&cx, id, None, wait)?,
            Operation::AwaitNotification => subscription.add_waiter(id),
        }

        self.advance(now);
        Ok(id)
    }

    /// Returns the next operation that has ended.
    pub fn poll_completion(&mut self) -> Option<Completion> {
        self.requests.poll_completion().or_else(|| self.subscription.poll_completion())
    }

    /// Ends an operation immediately, with the result that its timeout would have. Does nothing if it has
    /// ended.
    pub fn cancel(&mut self, now: Duration, id: OperationId) {
        // At most one of the two knows the operation.
        let Split { requests, subscription, mut cx } = self.split(now);
        subscription.cancel(id);
        requests.give_up(&mut cx, id);

        self.advance(now);
    }

    /// Stops retrying an update that has ended with an unknown outcome. The caller must know that no copy of
    /// the update has left this process.
    pub fn retract(&mut self, now: Duration, id: RequestId) {
        let Split { requests, mut cx, .. } = self.split(now);
        requests.dispatcher_mut().retract(&mut cx, id);
        self.advance(now);
    }

    /// Checks an update as [`Session::submit`] does, without sending it. Returns whether it would be the
    /// session's first one, for which [`ClientSetup::builds_on_latest`] requires a catch-up.
    pub fn check_update(&self, op: &ErasedOp) -> Result<bool, ClientError> {
        Requests::check_op(self.setup.codec, op)?;
        Ok(self.requests.needs_catch_up(&self.setup))
    }

    /// Returns whether an update has a context with updates that the session has not seen. It must then
    /// catch up before it fixes the update's dependencies.
    pub fn lacks_context_of(&self, op: &ErasedOp) -> bool {
        self.requests.missing_context(op).is_some()
    }

    /// Returns the last refusal of the oldest request in flight that a replica has refused.
    pub fn last_refusal(&self) -> Option<Refusal> {
        self.requests.dispatcher().last_refusal()
    }

    /// Returns the number of requests that a shared session holds back, because too many are in flight or
    /// because an earlier update has an unknown outcome.
    pub fn held_count(&self) -> usize {
        self.requests.held_count()
    }

    /// Returns the protocol's state of the session: all that it has seen, and the requests without a reply.
    pub fn state(&self) -> &FrontEndState {
        self.requests.dispatcher().state()
    }
}

/// Messages and time, for the event loop.
impl Session {
    /// Handles a message from a replica. Drops messages that are not meant for a client.
    ///
    /// If `from` is `None`, the session cannot tell read replicas apart, and understands only members.
    pub fn handle_message(&mut self, now: Duration, from: Option<Address>, bytes: &[u8]) {
        if from.is_some_and(|from| self.is_too_long(from, bytes)) {
            return;
        }

        let from = from.map(|from| from.socket);
        match self.setup.codec.decode_with_header(bytes) {
            Ok((header @ Header { sender: Sender::Replica(id), .. }, packet)) => {
                self.on_packet(now, id, from, packet, &header);
            }
            // Another client passes on its timestamp. Only simulated clients do that, whereas real programs
            // exchange tokens.
            Ok((_, Packet::Message(Message::Tell { ts, .. }))) => {
                self.requests.dispatcher_mut().observe(&ts);
            }
            Ok(_) => {}
            // The codec cannot read a description of the cluster, which has no full header.
            Err(_) => match description::read_reply(bytes) {
                Some(description) => self.replicas.on_description(from, description),
                None => self.on_unreadable(bytes),
            },
        }

        self.advance(now);
    }

    /// Fails the operations that have timed out, retries unanswered requests, and probes response times.
    pub fn handle_timeout(&mut self, now: Duration) {
        // Deadlines come before retries, because a further copy of an update can make its outcome unknown.
        let Split { requests, subscription, mut cx } = self.split(now);
        requests.advance(&mut cx);
        requests.dispatcher_mut().on_timeout(&mut cx);
        subscription.on_timeout(&cx);

        if self.probe_deadline().is_some_and(|deadline| deadline <= now) {
            self.replicas.probe(now);
        }

        self.advance(now);
    }

    /// Returns the next message to send.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        self.outbox.pop_front()
    }

    /// Returns when to call [`Session::handle_timeout`]. `None` while the session waits for nothing.
    pub fn next_deadline(&self) -> Option<Duration> {
        let dependency_check = match &self.dependency_check {
            Some(check) if self.can_report_loss() => check.deadline(),
            // The check pauses while no operation could report its result.
            Some(_) | None => None,
        };

        let deadlines = [
            self.requests.deadline(),
            self.subscription.deadline(),
            self.probe_deadline(),
            dependency_check,
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Returns the members' time in milliseconds since 1970, and lets all updates carry it until the next
    /// call. Their times to live then end at deadlines that the caller knows exactly.
    pub fn freeze_time(&mut self, now: Duration) -> u64 {
        self.clock.freeze(now)
    }

    /// Sets the local wall-clock time, in milliseconds since 1970. Updates without a deadline carry this
    /// time until a member reports its own.
    ///
    /// If the next update has waited in a queue, `posted_at` is the uptime at which the program created it.
    pub fn set_time(&mut self, now: Duration, time_ms: u64, posted_at: Option<Duration>) {
        self.clock.set_local_time(now, time_ms, posted_at);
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
        let mut addresses = Vec::new();
        for replica in self.replicas.directory().in_use() {
            let is_busy = !self.replicas.link(replica).delay.is_zero();
            if !is_busy {
                continue;
            }

            let is_awaited = self.replicas.awaits_status(replica)
                || self.requests.dispatcher().awaits_reply_from(replica);
            if is_awaited && let Some(address) = self.replicas.address(replica) {
                addresses.push(address);
            }
        }
        addresses
    }

    /// Returns whether replies may have arrived while the session was idle.
    ///
    /// A caller that reads its socket only during operations must then drain it before the next request.
    /// Otherwise, the session would take old replies for fresh ones.
    pub fn expects_messages(&self) -> bool {
        // Both send status requests that can outlast their operation.
        !self.verifier.is_verified() || self.replicas.awaits_probe()
    }

    /// Queues a packet whose reply the caller handles itself. Like a request of the session, it names the
    /// cluster and the timeline of [`Session::seen`].
    pub fn send_to(&mut self, replica: ReplicaId, packet: &Packet) {
        if let Some(to) = self.address_of(replica) {
            self.send(self.verifier.request_codec(self.setup.codec, self.seen()), to, packet);
        }
    }

    /// Decodes a reply to a packet that the caller has sent itself, as the operator's tools do. Also returns
    /// the id under which this session knows the sender.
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
}

/// Session tokens, with which a session continues in another process.
impl Session {
    /// Returns the timestamp of all updates that the session has seen.
    pub fn seen(&self) -> &Timestamp {
        &self.state().ts
    }

    /// Returns a token of all that the session has seen. Another session continues from it.
    pub fn token(&self) -> SessionToken {
        self.token_at(TokenTime::default())
    }

    /// Returns a token for an HTTP response. It also contains the time, because clients compare deadlines
    /// with it. If no member has answered, as at a read replica that is cut off, that is the local time.
    pub fn token_with_time(&self, now: Duration) -> SessionToken {
        self.token_at(TokenTime { ms: self.clock.time_ms(now), is_for_update: false })
    }

    /// Returns the token for a client that is about to send an update with an idempotency key. The session
    /// must just have caught up, because the update takes its time from this token, and a time to live counts
    /// from that time.
    pub fn token_for_update(&self, now: Duration) -> SessionToken {
        self.token_at(TokenTime { ms: self.clock.time_ms(now), is_for_update: true })
    }

    /// Returns whether the merged tokens are suitable for sending `op` with an idempotency key. `reuse` is
    /// `Some` if the client offers the token of an earlier response, to save a round trip.
    ///
    /// Such an update takes its time and its dependencies from the tokens alone, so that all retries are
    /// identical. If the result is false, the client must first fetch a [`Session::token_for_update`].
    pub fn has_token_for(&self, op: &ErasedOp, reuse: Option<TokenReuse>) -> bool {
        let time = self.requests.token_time();
        if time.ms == 0 {
            // No token contains a time.
            return false;
        }

        let Some(reuse) = reuse else {
            // A time to live that counts from the time of an old token could end too early.
            return time.is_for_update || !ErasedService::may_set_deadline(op);
        };
        if reuse.is_checked && !self.replicas.sends_one_copy(&self.setup) {
            // The client wants a replica to check that the token is not outdated. But the update goes to
            // several replicas, and one check says nothing about the other copies.
            return false;
        }

        // Reusing a token skips the catch-up, so it suits only causal updates without a time to live.
        may_be_checked(op)
    }

    /// Continues after another session: from now on, this session sees all that the other one has seen.
    ///
    /// If the token cannot be verified immediately, requests wait for the reply of a replica. They are never
    /// sent if [`Session::check_tokens`] then returns [`SessionError::NotIssued`] or [`SessionError::Lost`].
    pub fn merge_token(&mut self, token: &SessionToken) -> Result<(), SessionError> {
        self.merge_own_token(token)?;
        // The caller has asked for these updates, so the session must not drop them by itself.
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

    /// Returns whether [`Session::token`] is worth keeping: the cluster has signed all of its parts, and no
    /// reply has shown a loss. Unlike [`Session::check_tokens`], this holds while only the list of losses is
    /// missing, as it can be after any reply.
    pub fn has_genuine_token(&self) -> bool {
        self.verifier.is_genuine()
    }
}

/// Cooperation between the sessions of one process, which trust each other and so need no tokens.
impl Session {
    /// Returns the context in which another session can send the next update of this one, with
    /// [`Session::send_for`]. The update counts as pending until the context is dropped.
    ///
    /// `None` while a token is unverified, because the other session would accept the context without
    /// verifying it.
    pub fn delegate(&mut self) -> Option<CausalContext> {
        if !self.verifier.is_verified() {
            return None;
        }

        let mut context = self.requests.context(&self.replicas, &self.verifier);
        context.delegation = Some(self.subscription.delegation());
        if self.subscription.is_active() {
            // The other session prefers this replica, which unlike a first choice ends with its failure.
            context.replica = None;
            context.watched =
                self.replicas.last_used().and_then(|last| self.replicas.address(last));
        } else {
            // The first choice was meant for the next request, so it passes to the other session.
            self.replicas.set_first_choice(None);
        }
        Some(context)
    }

    /// Prepares for an update that another session has delegated with this context. If that session has a
    /// subscription, the update goes to its replica, so that a partition does not come between the two.
    pub fn send_for(&mut self, context: &CausalContext) {
        self.adopt(context);
        self.report = context.delegation.as_ref().map(|delegation| delegation.report());

        if let Some(address) = context.watched
            && let Some(watched) = self.replicas.directory().contact_at(address)
            && !self.replicas.is_watched(watched)
        {
            self.replicas.prefer_watched(watched);
            self.requests.forget_replica();
        }
    }

    /// Adds the updates that another session of this process has seen to the dependencies, without a round
    /// trip. Ignores a context from another cluster.
    pub fn adopt(&mut self, context: &CausalContext) {
        let dispatcher = self.requests.dispatcher_mut();
        if let Some(issuer) = context.issuer {
            let is_same_cluster =
                self.verifier.adopt(issuer, &context.seen, &dispatcher.state().ts);
            if !is_same_cluster {
                return;
            }
        }

        dispatcher.observe(&context.seen);
        dispatcher.observe_period(context.period);
        if let Some(configuration) = &context.configuration {
            self.replicas.adopt_configuration(configuration);
        }

        // The other session has found a replica that has applied these updates, and so can answer at once.
        if let Some(address) = context.replica
            && let Some(replica) = self.replicas.directory().contact_at(address)
        {
            self.replicas.set_first_choice(Some(replica));
        }
    }

    /// Adopts the result of a catch-up that another session has just finished, including the members'
    /// wall-clock time.
    pub fn adopt_catch_up(&mut self, now: Duration, context: &CausalContext) {
        self.adopt(context);
        if let Some(time_ms) = context.time_ms {
            self.clock.on_status(now, time_ms);
        }
    }

    /// Adopts the route and the preferred replica of another session with the same seed addresses.
    pub fn adopt_route(&mut self, other: &Self) {
        self.set_route(other.replicas.route());

        // Only a seed address has the same contact in both sessions, and that equals its replica id.
        if let Some(preferred) = other.replicas.preferred()
            && other.replicas.directory().is_seed(preferred)
        {
            self.prefer(ReplicaId(preferred.0));
        }
    }

    /// Cancels all operations, and begins a session that has seen nothing. It keeps the knowledge of the
    /// replicas, so that one client can serve many sessions, one after the other.
    ///
    /// The session is a new incarnation, so it ignores every reply to an earlier one. An update without a
    /// reply may or may not take effect.
    pub fn restart(&mut self, now: Duration, client: ClientId) {
        let Split { requests, subscription, mut cx } = self.split(now);
        requests.restart(&mut cx, client);
        subscription.stop();

        self.forget_dependencies();
        self.advance(now);
    }
}

/// The loss of the session, which means that no reachable replica can get its dependencies.
impl Session {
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

    /// Ends all operations and leases, and continues as a session that has seen nothing. Does nothing if the
    /// session is [`SessionKind::Named`].
    ///
    /// The operations fail with [`ClientError::SessionLost`], except for rounds of status requests, which
    /// report the statuses so far.
    pub fn start_over(&mut self, now: Duration) {
        if self.kind() == SessionKind::Named {
            return;
        }

        let client = self.client_id();
        debug!(
            ?client,
            "a session is lost, because no reachable replica can get {:?}",
            self.seen()
        );
        self.loss_count += 1;
        for lease in self.leases.drain(..).filter_map(|lease| lease.upgrade()) {
            lease.on_session_lost();
        }

        // The requests come first, because that resets the timestamp from which the subscription begins
        // again.
        let Split { requests, subscription, mut cx } = self.split(now);
        requests.on_session_lost(&mut cx);
        subscription.on_session_lost(&requests.dispatcher().state().ts);

        self.forget_dependencies();
        self.advance(now);
    }

    /// Returns how many times the session was lost and started over.
    pub fn loss_count(&self) -> u64 {
        self.loss_count
    }

    /// Registers a lease that must end if the session is lost.
    pub fn add_lease(&mut self, lease: &Arc<HeldLease>) {
        // Forget the dropped leases, or the list would grow with every lock.
        self.leases.retain(|lease| lease.strong_count() > 0);
        self.leases.push(Arc::downgrade(lease));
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
}

/// The subscription.
impl Session {
    /// Subscribes to a query, replacing any earlier subscription. Nothing is sent until the caller submits
    /// [`Operation::AwaitNotification`].
    ///
    /// Fails if the query is invalid or too large, or if the token or cursor in `since` is invalid.
    pub fn subscribe(&mut self, query: &ErasedQuery, since: Since) -> Result<(), SubscribeError> {
        (ErasedService::STORE_HOOKS.validate_subscription)(query)
            .map_err(SubscribeError::Invalid)?;
        let query = query.encode_checked().map_err(SubscribeError::Encoding)?;
        if query.len() > POLL_QUERY_BYTES_MAX {
            return Err(SubscribeError::QueryTooLarge);
        }

        // The session's own token adds nothing, and merging it would turn the session into a named one.
        if let Since::Session(token) = &since
            && *token != self.token()
        {
            self.merge_token(token).map_err(SubscribeError::Token)?;
        }

        let codec = &self.setup.codec;
        let mut poll = Poll {
            // The subscription replaces the number, because it counts its polls itself.
            id: self.requests.dispatcher().id(0),
            types: ServiceTypes { version: codec.service.version, fingerprint: codec.types },
            ts: self.seen().clone(),
            answer: None,
            proof: Default::default(),
            query,
            last_key: None,
        };

        let mut resumed = None;
        if let Since::Cursor(cursor) = &since {
            resumed = self.resume_at(cursor, &mut poll).map_err(SubscribeError::Token)?;
        }
        if let Some(claim) = &resumed {
            // Until the first reply, the cursor's timeline counts as the session's own.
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
}

/// The settings that can change while the session runs.
impl Session {
    /// Returns the settings, updated with the current client identifier and the latest resolved addresses.
    pub fn setup(&self) -> ClientSetup {
        let seeds = self.replicas.directory().seeds();
        let replicas = seeds.map(|seed| self.replicas.address(seed)).collect();
        ClientSetup { client: self.client_id(), replicas, ..self.setup.clone() }
    }

    /// Sets which replicas may get later requests and retries.
    pub fn set_route(&mut self, route: Route) {
        self.replicas.set_route(route);
    }

    /// Lets [`Route::Fastest`] choose this replica while it answers, whatever its response time.
    pub fn prefer(&mut self, replica: ReplicaId) {
        self.replicas.prefer(replica);
        // A busy session would otherwise keep sending its updates to the previous replica.
        self.requests.forget_replica();
    }

    /// Undoes [`Session::prefer`].
    pub fn end_preference(&mut self) {
        self.replicas.end_preference();
    }

    /// Sets the total time after which the session gives up each later operation, and turns
    /// [`ClientSetup::allows_for_distance`] off. A subscription gives up only when a poll times out, and so
    /// takes a little longer.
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
}

/// The replicas and their addresses. The caller resolves host names, because that needs I/O.
impl Session {
    /// Returns the members and the configured read replicas, as far as the replies so far have shown them.
    pub fn known_replicas(&self) -> Vec<KnownReplica> {
        self.replicas.directory().list()
    }

    /// Returns the replica from which the session has got its latest updates, or to which it has just moved.
    pub fn last_replica(&self) -> Option<ReplicaId> {
        self.replicas.directory().id_of(self.replicas.last_used()?)
    }

    /// Returns the replicas to which the session may send a query, the fastest first.
    pub fn replicas_for_query(&self) -> Vec<ReplicaId> {
        let directory = self.replicas.directory();
        let mut contacts: Vec<_> =
            directory.in_use().filter(|contact| self.replicas.is_on_route(*contact)).collect();
        contacts.sort_by_key(|contact| self.replicas.cost(*contact));
        contacts.into_iter().filter_map(|contact| directory.id_of(contact)).collect()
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

    /// Returns the address of a replica, if the session knows it.
    pub fn address_of(&self, replica: ReplicaId) -> Option<SocketAddr> {
        let contact = self.replicas.directory().contact_of(replica)?;
        self.replicas.address(contact)
    }

    /// Returns whether the caller should resolve the replicas' host names again, because a replica does not
    /// answer.
    pub fn needs_lookup(&self) -> bool {
        self.replicas.needs_lookup()
    }

    /// Returns the host names of the members that are not among the seed addresses, if these names have
    /// changed since the last call. The caller resolves them, and passes each result to
    /// [`Session::handle_lookup`].
    pub fn take_host_names(&mut self) -> Option<Vec<HostName>> {
        self.replicas.take_host_names()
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
        let replica = Contact(number);
        let Split { requests, mut cx, .. } = self.split(now);
        let has_new_address = cx.replicas.on_lookup(replica, name, address);
        if has_new_address {
            requests.dispatcher_mut().on_new_address(&mut cx, replica);
        }

        self.advance(now);
    }
}

// Arriving packets.
impl Session {
    /// Returns whether to drop a message without decoding it, because it could take many times its size in
    /// memory.
    fn is_too_long(&self, from: Address, bytes: &[u8]) -> bool {
        // We trust members, and they may get a higher `value_bytes_max` before the clients do. A read replica
        // can run on a less protected machine.
        if from.key.role != KeyRole::ReadReplica {
            return false;
        }
        // A chunk of a backup has its own limit.
        if Kind::peek(bytes) == Some(Kind::BackupChunk) {
            return false;
        }
        bytes.len() > self.setup.codec.answer_bytes_max()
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
        let name = MemberName { id, generation: header.generation };
        let Some(contact) = self.replicas.directory().sender(name, from) else {
            // Neither the address nor the name belongs to a replica that the session knows.
            return;
        };
        let issuer = header.secret.map(|secret| Issuer { secret, timeline: header.timeline });
        let source = Source { contact, name, issuer };

        if !self.admits_timeline(now, source, &packet) {
            debug!(peer = %name, timeline = ?header.timeline, "ignored a reply from another timeline");
            return;
        }

        // The list of the updates that restores have lost must be known before the verification, which may
        // have been waiting for it.
        if let Packet::Losses(losses) = &packet {
            self.verifier.on_losses(losses);
        }
        let was_verified = self.verifier.is_verified();
        let verdict = self.verify(now, source);

        // Ask for that list, unless this packet already is one. Its sender then lags, and would only give the
        // same answer again.
        if verdict == Verdict::NeedsLosses
            && !matches!(packet, Packet::Losses(_))
            && let Some(address) = self.replicas.address(contact)
        {
            self.send(self.setup.codec, address, &Packet::LossesRequest);
        }

        self.learn_from_header(now, source, verdict, header, &packet);

        // Once the verification is decided, the deferred requests are sent or fail. A replica without a
        // secret cannot decide it, and neither can a read replica with outdated data.
        let is_outdated_read_replica = source.is_read_replica() && verdict == Verdict::Outdated;
        let may_have_decided = issuer.is_some() && !is_outdated_read_replica;
        if !was_verified && may_have_decided {
            let Split { requests, mut cx, .. } = self.split(now);
            requests.dispatcher_mut().send_deferred(&mut cx, contact);
        }

        if !is_usable(&packet, verdict) {
            debug!(peer = %name, ?verdict, "ignored a reply that does not fit the session");
            return;
        }
        if !self.admit_timestamp(&packet) {
            debug!(peer = %name, "ignored a late reply whose timestamp could hide a loss");
            return;
        }
        self.deliver(now, contact, verdict, header, packet);
    }

    /// Shows the verifier the timestamp of a reply before the protocol merges it, because the merge could
    /// hide a lost update. Returns false if the reply should be dropped instead.
    fn admit_timestamp(&mut self, packet: &Packet) -> bool {
        let (Packet::Message(
            Message::UpdateReply { id, ts, .. } | Message::QueryReply { id, ts, .. },
        )
        | Packet::Declined { id, ts, .. }) = packet
        else {
            return true;
        };

        let dispatcher = self.requests.dispatcher();
        let FrontEndState { ts: seen, in_flight, .. } = dispatcher.state();
        let number = id.serial.number;
        if dispatcher.id(number) != *id || !in_flight.contains_key(&number) {
            // No caller learns of a duplicate, so it must not end the session even if its record is lost.
            return self.verifier.is_safe_merge(ts, seen);
        }

        self.verifier.before_merge(ts, seen);
        true
    }

    /// Returns whether the session may follow the timeline from which a packet comes.
    fn admits_timeline(&mut self, now: Duration, source: Source, packet: &Packet) -> bool {
        // A replica without data belongs to no timeline.
        let Some(issuer) = source.issuer else { return true };

        // The guard looks for a quorum, about which only the status of a member says anything.
        let status = match packet {
            Packet::Status(_, status) if !source.is_read_replica() => Some(&**status),
            _ => None,
        };
        let Self { setup, replicas, verifier, outbox, guard, .. } = self;
        let mut cx = SessionParts { now, setup, replicas, verifier, outbox };
        guard.admits(&mut cx, source.contact, issuer, status)
    }

    /// Checks the session's dependencies against the cluster and the timeline from which a reply comes.
    fn verify(&mut self, now: Duration, source: Source) -> Verdict {
        // A replica without data reports no updates, so it cannot mislead the session. Nor does it verify it.
        let Some(issuer) = source.issuer else { return Verdict::Accepted };

        let previous = self.verifier.issuer();
        let seen = &self.requests.dispatcher().state().ts;
        let verdict = if source.is_read_replica() {
            // It may have the data of a cluster that no longer exists, so it never overrules a member.
            self.verifier.on_read_replica_reply(now, issuer, seen)
        } else {
            self.verifier.on_reply(now, issuer, seen)
        };

        // The timestamps in the statuses so far mean nothing in another cluster or timeline.
        if previous.is_some() && previous != self.verifier.issuer() {
            debug!(timeline = ?issuer.timeline, "the session switched its cluster or timeline");
            self.replicas.forget_statuses();
        }
        verdict
    }

    /// Learns the current period from a packet, and whether the cluster has a newer configuration.
    fn learn_from_header(
        &mut self,
        now: Duration,
        source: Source,
        verdict: Verdict,
        header: &Header,
        packet: &Packet,
    ) {
        // The configuration of an earlier timeline or of another cluster is not ours.
        if matches!(verdict, Verdict::Outdated | Verdict::Refuted(Refusal::UnknownSession)) {
            return;
        }

        let Source { contact, name, issuer } = source;
        // Only a member is sure to know the current number of entries, because a read replica can lag.
        let entries =
            if source.is_read_replica() { None } else { entry_count_in(packet, self.setup.codec) };
        let info = SenderInfo { name, epoch: header.epoch, issuer, entries };
        let needs_configuration =
            self.replicas.on_reply(now, contact, info, self.setup.retry_after);
        if needs_configuration && let Some(to) = self.replicas.address(contact) {
            self.outbox.push_back(Transmit { to, bytes: description::request() });
        }

        if verdict == Verdict::Accepted {
            let Split { requests, cx, .. } = self.split(now);
            requests.dispatcher_mut().on_period(&cx, header.period);
        }
    }

    /// Passes a packet to the part of the session that waits for it.
    fn deliver(
        &mut self,
        now: Duration,
        sender: Contact,
        verdict: Verdict,
        header: &Header,
        packet: Packet,
    ) {
        let explanation = self.take_explanation(sender, &packet);

        let Split { requests, subscription, mut cx } = self.split(now);
        match packet {
            Packet::Explanation(id, explanation) => {
                self.explanations.insert(sender, (id, explanation));
            }
            Packet::Message(message) => {
                // `is_usable` lets some replies of other senders pass. But the session adds `value_ts` to its
                // dependencies, so it takes that only from an accepted one.
                let is_trusted = verdict == Verdict::Accepted;
                let value_ts = if is_trusted { header.value_ts.as_ref() } else { None };
                requests.on_message(&mut cx, sender, message, value_ts, explanation);
            }
            Packet::Declined { id, ts, reason } => {
                let decline = Decline { reason, key: None };
                requests.dispatcher_mut().on_declined(
                    &mut cx,
                    sender,
                    id,
                    ts,
                    decline,
                    explanation,
                );
            }
            Packet::AnswerTooLarge { id, bytes } => {
                requests.dispatcher_mut().on_oversized_reply(id, bytes);
            }
            Packet::PollReply { id, result } => {
                subscription.on_reply(sender, header, id, result, explanation);
            }
            Packet::Status(round, status) => self.on_status(now, sender, round, status),
            // The member to which this session is bound has asked one of its peers for us.
            Packet::Relay(Relay::ToClient { peer, round, status }) => {
                if let Some(peer) = self.replicas.directory().contact_of(peer) {
                    self.on_status(now, peer, round, status);
                }
            }
            // All other packets are for replicas or for tools.
            _ => {}
        }
    }

    /// Returns the explanation that has preceded a reply. Polls and requests can have the same identifier, so
    /// an explanation is only for the next such reply of its sender.
    fn take_explanation(&mut self, sender: Contact, packet: &Packet) -> Option<Explanation> {
        let (Packet::Message(Message::Refused { id, .. } | Message::UpdateReply { id, .. })
        | Packet::Declined { id, .. }
        | Packet::PollReply { id, .. }) = packet
        else {
            return None;
        };

        // A long reply has a stream of its own, and can arrive between the two.
        let Entry::Occupied(entry) = self.explanations.entry(sender) else { return None };
        (entry.get().0 == *id).then(|| entry.remove().1)
    }

    /// Passes the status of a replica to all parts that use it. `round` identifies the status request.
    fn on_status(&mut self, now: Duration, replica: Contact, round: u32, status: Box<Status>) {
        if let Some(check) = &mut self.dependency_check {
            check.on_status(replica, &status);
        }

        // The caller may not read its socket while no operation is open, so the status could then be
        // arbitrarily old. It tells neither the time nor the replica's response time.
        let arrived_at = if self.open_count() > 0 { Some(now) } else { None };
        let is_fresh = arrived_at.is_some() && self.replicas.is_current_round(round);
        // A member that is recovering or cut off may not have compared its clock with those of its peers, so
        // we use its time only if we have no other member's. But a cut-off member that gets our updates can
        // expire them on time only if they have its own time.
        let is_doubtful = status.recovering
            || (!self.replicas.has_quorum(&status) && !self.replicas.is_chosen(replica));
        let prefers_own_time = is_doubtful && self.clock.follows_members(now);
        if is_fresh
            && !prefers_own_time
            && let Some(time_ms) = status.time_ms
        {
            self.clock.on_status(now, time_ms);
        }

        let Split { requests, mut cx, .. } = self.split(now);
        requests.on_status(&mut cx, replica, &status);
        cx.replicas.on_status(arrived_at, replica, round, status);

        // Requests are also deferred until a status shows the nearest replica or the current period.
        if cx.verifier.is_verified() {
            requests.dispatcher_mut().send_deferred(&mut cx, replica);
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
}

// The work after each input, and the helpers of all groups above.
impl Session {
    /// Makes all progress that is possible now, and queues the resulting polls and status requests.
    fn advance(&mut self, now: Duration) {
        let directory_version = self.replicas.directory().version();
        let have_members_changed = directory_version != self.directory_version;
        self.directory_version = directory_version;

        let Split { requests, subscription, mut cx } = self.split(now);
        if have_members_changed {
            requests.dispatcher_mut().on_members_changed(&mut cx);
            subscription.on_members_changed(cx.replicas);
        }

        requests.advance(&mut cx);

        let poll = subscription.advance(&mut cx, requests);
        if let Some(OutgoingPoll { to, poll }) = poll {
            let codec = self.verifier.request_codec(self.setup.codec, self.seen());
            self.send(self.subscription.poll_codec(codec), to, &Packet::Poll(poll));
        }

        let is_lost = self.convert_restored_refusals() || self.poll_dependency_check(now);
        if is_lost {
            // This calls `advance` again, with a session that has no dependencies left to lose.
            self.start_over(now);
            return;
        }

        // All steps above can ask for statuses, so these requests leave last.
        for request in self.replicas.take_status_requests(now) {
            self.verifier.on_status_request();
            self.send(self.setup.codec, request.to, &request.packet);
        }

        if let Some(report) = &self.report {
            report.update(&self.replicas, &self.requests);
        }

        self.requests.end_keyed();
        self.requests.assert_invariants();
    }

    /// Turns each [`Refusal::Restored`] into [`ClientError::SessionLost`], if the session is
    /// [`SessionKind::Own`]. That refusal means that a restore has lost some dependencies for good. Returns
    /// whether there was any.
    fn convert_restored_refusals(&mut self) -> bool {
        // The caller of any other session decides itself whether to drop the dependencies, and so must learn
        // why they are refused.
        if self.kind() != SessionKind::Own {
            return false;
        }

        let mut is_lost = false;
        for completion in self.requests.completions().chain(self.subscription.session_completions())
        {
            if matches!(completion.result, Err(ClientError::Refused(Refusal::Restored))) {
                completion.result = Err(ClientError::SessionLost { may_take_effect: false });
                is_lost = true;
            }
        }
        is_lost
    }

    /// Begins or continues the search for a replica with the session's dependencies, if an operation may be
    /// blocked on them. Returns true if there is none, so that the session must start over.
    fn poll_dependency_check(&mut self, now: Duration) -> bool {
        if self.replicas.take_dependency_check_request() {
            self.begin_dependency_check();
        }

        // The caller must learn of a loss, so the check pauses while no operation could report it.
        if self.dependency_check.is_none() || !self.can_report_loss() {
            return false;
        }
        let check = self.dependency_check.as_mut().expect("a check is running");

        // A server's session that may use only one replica need not hear the others. Its client can send the
        // token to another server.
        if self.setup.kind == SessionKind::Lent
            && let Some(pinned) = self.replicas.pinned_replica()
            && check.is_unreachable_at(pinned)
        {
            return true;
        }

        match check.poll(now, &mut self.replicas, self.requests.needs_member()) {
            Availability::Undecided => false,
            Availability::Available => {
                self.dependency_check = None;
                false
            }
            Availability::Unreachable => true,
        }
    }

    /// Reacts to an operation that may be blocked on the session's dependencies.
    fn begin_dependency_check(&mut self) {
        let keeps_waiting = self.kind() == SessionKind::Named;
        #[cfg(feature = "seeded-bugs")]
        let keeps_waiting = keeps_waiting
            || crate::seeded_bugs::RuntimeSwitch::AwaitsUnreachableUpdates.is_active();

        if keeps_waiting || !self.can_report_loss() {
            // The session will not start over. But if the request times out, the statuses let its error name
            // the missing updates.
            self.replicas.request_all_statuses();
        } else if self.dependency_check.is_none() {
            self.dependency_check = Some(DependencyCheck::new(self.seen().clone()));
        }
    }

    /// Returns whether a caller waits for an operation that can fail with [`ClientError::SessionLost`].
    fn can_report_loss(&self) -> bool {
        self.requests.can_report_loss() || self.subscription.waiter_count() > 0
    }

    /// Drops all that concerns the dependencies of the previous session, after a restart.
    fn forget_dependencies(&mut self) {
        self.replicas.set_first_choice(None);
        self.dependency_check = None;
        self.subscription.forget_delegation();
        self.verifier.restart();
    }

    /// Moves the first poll of a subscription to a cursor. Returns the cursor's signed timestamp.
    fn resume_at(
        &self,
        cursor: &WatchCursor,
        poll: &mut Poll,
    ) -> Result<Option<Claim>, SessionError> {
        let (resume_point, proof) = cursor.open(self.setup.codec)?;

        // If we are not sure of the cluster's secret, we leave the verification to the replica.
        let secret = self.verifier.confirmed_secret(self.seen());
        if secret.is_some() && !resume_point.is_issued_with(secret, proof) {
            return Err(SessionError::NotIssued);
        }

        poll.ts = resume_point.ts;
        poll.answer = Some(resume_point.answer);
        poll.last_key = resume_point.last_key;
        poll.proof = proof;

        // A replica signs the token in a cursor as a whole, so it has a single claim.
        let mut claims = cursor.session().claims(self.setup.codec)?;
        Ok(claims.pop())
    }

    fn token_at(&self, time: TokenTime) -> SessionToken {
        self.verifier.token(self.setup.codec.cluster, self.seen(), self.state().label.period, time)
    }

    fn client_id(&self) -> ClientId {
        self.requests.dispatcher().client_id()
    }

    /// Returns the number of operations without a result.
    fn open_count(&self) -> usize {
        self.requests.count() + self.subscription.waiter_count()
    }

    /// Returns when to measure the response times of other replicas. An idle session does not measure.
    fn probe_deadline(&self) -> Option<Duration> {
        if !self.requests.dispatcher().needs_probes() {
            return None;
        }
        self.replicas.probe_deadline()
    }

    /// Queues a packet. One that cannot be encoded counts as lost, so its operation times out.
    fn send(&mut self, codec: Codec, to: SocketAddr, packet: &Packet) {
        if let Ok(bytes) = codec.encode(Sender::FrontEnd(self.client_id()), packet) {
            self.outbox.push_back(Transmit { to, bytes });
        }
    }

    /// Splits the session into parts that can be borrowed independently. Also refreshes the time that new
    /// updates will carry, because every update is created through the result.
    fn split(&mut self, now: Duration) -> Split<'_> {
        self.requests.set_time(self.clock.time_ms(now), self.clock.follows_members(now));

        let Self { setup, requests, replicas, subscription, verifier, outbox, .. } = self;
        let cx = SessionParts { now, setup, replicas, verifier, outbox };
        Split { requests, subscription, cx }
    }
}

/// The two parts of a [`Session`] that run operations, and the context that both need.
struct Split<'a> {
    requests: &'a mut Requests,
    subscription: &'a mut Subscription,
    cx: SessionParts<'a>,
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
    /// replies, which allows for a handshake and a round trip.
    fn search_quorum(&mut self) -> Duration {
        self.replicas.request_all_statuses();
        self.now + self.setup.retry_after + self.replicas.longest_round_trip() * 2
    }

    /// Returns the deadline of an operation that begins now.
    fn deadline(&self) -> Duration {
        self.now.saturating_add(self.setup.give_up_after)
    }
}

/// The replica from which a packet comes.
#[derive(Clone, Copy)]
struct Source {
    contact: Contact,
    /// The name that the replica gives itself.
    name: MemberName,
    /// `None` for a read replica that has no data yet, and so does not know the secret of its cluster.
    issuer: Option<Issuer>,
}

impl Source {
    fn is_read_replica(self) -> bool {
        self.name.id == ReplicaId::READ_REPLICA
    }
}

/// Returns whether the session may act on a packet, given the verdict on its sender.
fn is_usable(packet: &Packet, verdict: Verdict) -> bool {
    match verdict {
        Verdict::Accepted => true,
        Verdict::Outdated => false,
        // The session has merged a token with lost updates. Drop statuses, so that it does not catch up. The
        // requests that it has sent before must still get their replies.
        Verdict::Refuted(Refusal::Restored) => {
            !matches!(packet, Packet::Status(..) | Packet::Relay(_))
        }
        // The sender's timestamps may mean nothing to this session, but a refusal still ends its request.
        // Every reply to a poll passes, because only the subscription can tell whether it is a refusal. The
        // token in a notification is verified like any other.
        Verdict::NeedsLosses | Verdict::Refuted(_) => {
            matches!(packet, Packet::Message(Message::Refused { .. }) | Packet::PollReply { .. })
        }
    }
}

/// Returns how many timestamp entries (slots for members) the sender's configuration has, if the packet
/// reveals it. Another number than the session expects shows that its config file lists the wrong members.
fn entry_count_in(packet: &Packet, codec: Codec) -> Option<usize> {
    match packet {
        // A status reports the lag of each entry, unless it reports none.
        Packet::Status(_, status) if !status.lag.is_empty() => Some(status.lag.len()),
        // The timestamp in a reply gives only a lower bound, so it matters only if it is longer than
        // expected.
        Packet::Message(Message::UpdateReply { ts, .. } | Message::QueryReply { ts, .. })
            if ts.len() > usize::from(codec.membership.replicas) =>
        {
            Some(ts.len())
        }
        _ => None,
    }
}
