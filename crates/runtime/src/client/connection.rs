//! Connects a session to a transport and a clock. A client drives the connection from a task (`driver.rs`),
//! whereas operator tools and simulations block on the transport, one request at a time.
//!
//! The [`Session`] makes all decisions, including when to retry, and this file does its I/O. All tokens here
//! are session tokens, which record the updates that a session has seen.

use crate::{
    net::{LookupResult, Lookups},
    settings::MembersFile,
};
use chinwag_node::{
    client::{
        Acknowledged, ClientError, ClientSetup, Completion, KnownReplica, Operation, OperationId,
        Output, Route, Scope, Session, Transmit,
    },
    protocol::{ErasedAnswer, ErasedOp, ErasedQuery, ServiceVTable},
    transport::{Clock, Transport},
    wire::{
        LinkError, Notification, SessionError, SessionToken, Since, Status, SubscribeError,
        WIRE_VERSION, description,
    },
};
use chinwag_proto::{
    Refusal,
    causal::{ReplicaId, Timestamp},
    service::Order,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tracing::debug;

/// Maximum number of messages to handle in a row, so that a flood cannot delay a request.
const DRAINED_MAX: usize = 64;

/// The shortest wait for a notification. With a timeout of zero, a client would never read its socket.
pub(super) const WAIT_MIN: Duration = Duration::from_millis(1);

pub(super) type OperationResult = Result<Output, ClientError>;

/// A session over any transport and clock. [`Client`](super::Client) documents its requests.
pub struct Connection<T, C> {
    pub(super) session: Session,
    pub(super) transport: T,
    pub(super) clock: C,
    pub(super) lookups: Lookups,
    /// The results that their callers have not taken yet.
    pub(super) results: BTreeMap<OperationId, OperationResult>,
    /// Counts the calls of [`Connection::value_reports`] and [`Connection::backup`], and the attempts of
    /// [`Connection::export`], so that each can recognize its own replies.
    pub(super) report_rounds: u32,
    /// The file in which the client remembers the members' addresses for its next run.
    pub(super) members_file: Option<MembersFile>,
    /// The operations in progress that end early if all replicas refuse this client's TLS key.
    refusable: BTreeSet<OperationId>,
    /// Why each replica last refused a connection. The transport forgets this whenever a retry reconnects.
    refusals: BTreeMap<ReplicaId, String>,
}

impl<T: Transport, C: Clock> Connection<T, C> {
    /// Returns the service whose requests the client sends.
    pub fn service(&self) -> &'static ServiceVTable {
        self.session.setup().codec.service
    }

    /// Creates a client whose session has seen no updates.
    pub fn new(setup: ClientSetup, transport: T, clock: C) -> Self {
        let seen = setup.codec.membership.zero();
        Self::from_session(Session::new(setup, seen), transport, clock)
    }

    pub(super) fn from_session(session: Session, transport: T, clock: C) -> Self {
        Self {
            session,
            transport,
            clock,
            lookups: Lookups::empty(),
            results: BTreeMap::new(),
            report_rounds: 0,
            members_file: None,
            refusable: BTreeSet::new(),
            refusals: BTreeMap::new(),
        }
    }

    /// Takes over the DNS lookups, to repeat them when a replica does not answer. `found` holds the results
    /// so far.
    pub(super) fn continue_lookups(&mut self, lookups: Lookups, found: Vec<LookupResult>) {
        self.lookups = lookups;
        for LookupResult { number, name, address, .. } in found {
            self.session.handle_lookup(self.clock.now(), number, name, address);
        }
    }

    // ---- settings and tokens ----

    /// Selects the replicas for all further requests.
    pub fn set_route(&mut self, route: Route) {
        self.session.set_route(route);
    }

    /// Sets the timeout of a request, including all retries.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.session.set_timeout(timeout);
    }

    /// See [`Session::prefer`].
    pub fn prefer(&mut self, replica: ReplicaId) {
        self.session.prefer(replica);
    }

    /// Returns the timestamp of all updates that the session has seen.
    pub fn seen(&self) -> &Timestamp {
        self.session.seen()
    }

    /// Returns a token of all updates that the session has seen.
    pub fn token(&self) -> SessionToken {
        self.session.token()
    }

    /// See [`Session::merge_token`].
    pub fn merge_token(&mut self, token: &SessionToken) -> Result<(), SessionError> {
        self.session.merge_token(token)
    }

    /// Checks that the replies so far have confirmed all tokens of this session. Sends nothing.
    pub fn check_tokens(&self) -> Result<(), SessionError> {
        self.session.check_tokens()
    }

    /// See [`Session::has_genuine_token`].
    pub fn has_genuine_token(&self) -> bool {
        self.session.has_genuine_token()
    }

    /// Replaces the subscription of this client.
    pub fn subscribe(&mut self, query: &ErasedQuery, since: Since) -> Result<(), SubscribeError> {
        self.session.subscribe(query, since)
    }

    // ---- blocking requests, for tools and simulations ----

    /// Sends an update, and waits until a replica has stored it.
    pub fn update(&mut self, op: ErasedOp) -> Result<Acknowledged<ErasedOp>, ClientError> {
        self.call(Operation::Update(op)).map(expect_acknowledgement)
    }

    /// Sends a query, and waits for the answer.
    pub fn query(&mut self, query: ErasedQuery) -> Result<ErasedAnswer, ClientError> {
        self.query_with_ts(query).map(|(answer, _)| answer)
    }

    /// Returns an answer with its timestamp. The session's own timestamp may be ahead of the answer's,
    /// because of a late reply to another request.
    pub fn query_with_ts(
        &mut self,
        query: ErasedQuery,
    ) -> Result<(ErasedAnswer, Timestamp), ClientError> {
        self.call(Operation::Query(query)).map(expect_answer)
    }

    /// Makes the session see all updates that the reachable replicas hold now.
    pub fn catch_up(&mut self) -> Result<(), ClientError> {
        self.catch_up_with(None, Scope::Cluster)
    }

    /// Catches up with the replicas in `scope` before an update of the given order, or before a query if
    /// `order` is `None`.
    pub fn catch_up_with(&mut self, order: Option<Order>, scope: Scope) -> Result<(), ClientError> {
        self.call(Operation::CatchUp(order, scope)).map(drop)
    }

    /// Catches up, and also makes the session see every ordered update that was acknowledged before.
    pub fn synchronize(&mut self) -> Result<(), ClientError> {
        self.call(Operation::Synchronize).map(drop)
    }

    /// Waits for the next notification. Returns `None` if none arrives within `at_most`, or if there is no
    /// subscription.
    pub fn next_notification(
        &mut self,
        at_most: Duration,
    ) -> Result<Option<Notification>, ClientError> {
        let end = self.clock.now().saturating_add(at_most.max(WAIT_MIN));
        let id = self.submit(Operation::AwaitNotification, None)?;
        self.wait_until(id, end).unwrap_or_else(|| self.cancel(id))?;
        Ok(self.session.take_notification())
    }

    /// Returns the notifications as an iterator that waits for each.
    pub fn notifications(&mut self) -> impl Iterator<Item = Result<Notification, ClientError>> {
        std::iter::from_fn(|| self.next_notification(Duration::MAX).transpose())
    }

    /// Returns the status of one replica, or `None` if it does not answer in time.
    pub fn status(&mut self, replica: ReplicaId, wait: Duration) -> Option<Status> {
        let result = self.call(Operation::Status { replicas: vec![replica], wait });
        self.statuses_from(result).into_iter().nth(replica.index())?
    }

    /// Explains why a replica has refused a connection of this client, if it ever has.
    pub fn explain_refusal(&self, replica: ReplicaId) -> Option<String> {
        self.current_refusal(replica).or_else(|| self.refusals.get(&replica).cloned())
    }

    /// Returns whether a replica has said in the last seconds that it is waiting for its disk.
    pub fn has_slow_disk(&self, replica: ReplicaId) -> bool {
        let link =
            self.session.address_of(replica).and_then(|address| self.transport.link(address));
        link.is_some_and(|link| link.has_slow_disk)
    }

    /// Returns whether a replica has accepted a connection of this client, even if it has not answered.
    pub fn has_connected(&self, replica: ReplicaId) -> bool {
        self.session.address_of(replica).and_then(|address| self.transport.link(address)).is_some()
    }

    fn current_refusal(&self, replica: ReplicaId) -> Option<String> {
        let address = self.session.address_of(replica)?;
        if let Some(theirs) = self.transport.other_wire_version(address) {
            return Some(LinkError::OtherVersion { theirs, ours: WIRE_VERSION }.to_string());
        }

        let reason = "it refuses the key of this command, which is missing, revoked, of another cluster \
                      or of another step of a rotation. Check `key_file` or --keys";
        self.transport.is_refused(address).then(|| reason.into())
    }

    /// Formats `host:port` together with its resolved addresses, for an error message.
    pub fn describe_with_addresses(&self, name: &str) -> String {
        self.lookups.describe_with_addresses(name)
    }

    /// Returns the members and the read replicas, as far as the replies so far have shown them.
    pub fn known_replicas(&self) -> Vec<KnownReplica> {
        self.session.known_replicas()
    }

    /// Returns the status of each replica by its number, or `None` for those that do not answer in time.
    pub fn statuses(&mut self, wait: Duration) -> Vec<Option<Status>> {
        let result = self.call(Operation::StatusOfAll { wait });
        self.statuses_from(result)
    }

    /// Submits an operation, and blocks until it has a result.
    fn call(&mut self, operation: Operation) -> OperationResult {
        let id = self.submit(operation, None)?;
        self.wait_until(id, Duration::MAX).expect("the clock never reaches this time")
    }

    /// Drives the session until the operation completes. Returns `None` if it is still running at `end`.
    fn wait_until(&mut self, id: OperationId, end: Duration) -> Option<OperationResult> {
        loop {
            if let Some(result) = self.take_result(id) {
                return Some(result);
            }
            let now = self.clock.now();
            if self.handle_timeouts(now) {
                continue;
            }

            self.receive(self.next_deadline(now).min(end).saturating_sub(now));
            if self.clock.now() >= end {
                return self.take_result(id);
            }
        }
    }

    // ---- steps that never wait ----

    /// Submits an operation without waiting for its result.
    ///
    /// `posted_at` is when the application requested the operation, on the connection's clock.
    /// `None` means now.
    pub(super) fn submit(
        &mut self,
        operation: Operation,
        posted_at: Option<Duration>,
    ) -> Result<OperationId, ClientError> {
        // Drain old messages first, because a stale status may come from a cluster that has since been
        // deleted.
        let reads_statuses = matches!(operation, Operation::CatchUp(..) | Operation::Synchronize);
        if reads_statuses || self.session.expects_messages() {
            self.drain_inbox();
        }

        self.session.set_time(self.clock.now(), self.clock.time_ms(), posted_at);
        let is_refusable =
            reads_statuses || matches!(operation, Operation::Update(_) | Operation::Query(_));
        let id = self.session.submit(self.clock.now(), operation)?;
        if is_refusable {
            self.refusable.insert(id);
        }

        self.look_up_new_names();
        self.process_output();
        Ok(id)
    }

    /// Cancels an operation, and returns its result.
    pub(super) fn cancel(&mut self, id: OperationId) -> OperationResult {
        self.session.cancel(self.clock.now(), id);
        self.process_output();
        self.take_result(id).expect("a cancelled operation has ended")
    }

    fn take_result(&mut self, id: OperationId) -> Option<OperationResult> {
        self.results.remove(&id)
    }

    /// Handles the finished lookups and the due timers. Returns whether there were any.
    pub(super) fn handle_timeouts(&mut self, now: Duration) -> bool {
        self.look_up_new_names();
        if self.session.needs_lookup() {
            self.lookups.begin(now);
        }

        let found = self.lookups.take();
        let is_due = !found.is_empty() || self.session.next_deadline().is_some_and(|at| at <= now);
        for LookupResult { number, name, address, .. } in found {
            if address.is_none_or(|address| self.lookups.allows(address)) {
                self.session.handle_lookup(now, number, name, address);
            }
        }

        if is_due {
            self.record_refusals();
            self.end_if_refused(now);
            self.session.measure_links(|address| self.transport.link(address));
            self.session.handle_timeout(now);
            for address in self.session.awaited_busy_replicas() {
                self.transport.ping_if_busy(address);
            }
            self.process_output();
        }
        is_due
    }

    fn look_up_new_names(&mut self) {
        if let Some(names) = self.session.take_host_names() {
            self.lookups.set_learnt(names);
        }
    }

    fn record_refusals(&mut self) {
        for replica in (0..self.session.replica_id_count()).map(ReplicaId) {
            if let Some(reason) = self.current_refusal(replica) {
                self.refusals.insert(replica, reason);
            }
        }
    }

    /// Fails the pending requests early if every replica refuses this client's key or wire version.
    fn end_if_refused(&mut self, now: Duration) {
        let mut addresses = (0..self.session.replica_id_count())
            .filter_map(|id| self.session.address_of(ReplicaId(id)))
            .peekable();
        if addresses.peek().is_none() || !addresses.clone().all(|at| self.transport.is_refused(at))
        {
            return;
        }

        let reason = match addresses.find_map(|at| self.transport.other_wire_version(at)) {
            Some(replica) => ClientError::OtherWireVersion { replica },
            None => ClientError::Refused(Refusal::NotPermitted),
        };

        for id in self.refusable.clone() {
            debug!("cancelling a request, because all replicas refuse this client: {reason}");
            self.session.cancel(now, id);
            self.process_output();
            if let Some(Err(error @ ClientError::TimedOut { .. })) = self.results.get_mut(&id) {
                *error = reason.clone();
            }
        }
    }

    /// Returns when to call [`Connection::handle_timeouts`].
    pub(super) fn next_deadline(&self, now: Duration) -> Duration {
        let session_deadline = self.session.next_deadline().unwrap_or(Duration::MAX);
        self.lookups.wake_at(now, self.session.needs_lookup(), session_deadline)
    }

    /// Waits at most `wait` for a message, and handles it. Returns whether one has arrived.
    fn receive(&mut self, wait: Duration) -> bool {
        let Ok(Some((from, bytes))) = self.transport.receive(wait) else { return false };
        self.session.handle_message(self.clock.now(), Some(from), &bytes);

        if let (Some(file), Some(known)) =
            (&mut self.members_file, self.session.known_configuration())
            && description::is_reply(&bytes)
        {
            file.remember(known.configuration());
        }
        self.process_output();
        true
    }

    /// Handles the messages that have arrived. Returns whether further ones may be waiting.
    pub(super) fn drain_inbox(&mut self) -> bool {
        (0..DRAINED_MAX).all(|_| self.receive(Duration::ZERO))
    }

    /// Sends the messages of the session, and stores its results.
    pub(super) fn process_output(&mut self) {
        loop {
            while let Some(Transmit { to, bytes }) = self.session.poll_transmit() {
                // Ignore send errors, because the session retries as it would after packet loss.
                if self.lookups.allows(to) {
                    let _ = self.transport.send(to.into(), bytes);
                }
            }
            let _ = self.transport.flush();

            let Some(Completion { id, mut result, sent_to }) = self.session.poll_completion()
            else {
                return;
            };

            // The transport buffers messages until the handshake completes. If it still holds all copies of
            // the request, no replica has seen it, so the outcome is known: it had no effect.
            if let Err(ClientError::OutcomeUnknown { id: request, .. }) = result
                && self.transport.cancel_unsent(&sent_to)
            {
                self.session.retract(self.clock.now(), request);
                result = Err(ClientError::TimedOut { tried: Vec::new() });
            }
            if let Err(ClientError::TimedOut { tried }) = &mut result {
                *tried = self.lookups.describe_all();
            }

            self.refusable.remove(&id);
            self.results.insert(id, result);
        }
    }

    /// Extracts the statuses from the result of [`Operation::Status`]. An error counts as no answer from any
    /// replica.
    pub(super) fn statuses_from(&self, result: OperationResult) -> Vec<Option<Status>> {
        match result {
            Ok(Output::Statuses(statuses)) => statuses,
            _ => vec![None; self.session.replica_id_count().into()],
        }
    }
}

pub(super) fn expect_acknowledgement(output: Output) -> Acknowledged<ErasedOp> {
    let Output::Acknowledged(acknowledged) = output else {
        unreachable!("an update ends with its acknowledgement")
    };
    acknowledged
}

pub(super) fn expect_answer(output: Output) -> (ErasedAnswer, Timestamp) {
    let Output::Answer { answer, ts, .. } = output else {
        unreachable!("a query ends with its answer")
    };
    (answer, ts)
}
