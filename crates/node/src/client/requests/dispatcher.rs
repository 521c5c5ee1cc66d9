//! Connects the protocol's client, [`FrontEnd`], to real replicas: sends its requests, retries them, and
//! passes it the replies. `mod.rs` enforces the deadlines of operations.
//!
//! The operation that waits for a request is its *owner*. If the owner gives up while an update may still
//! take effect, the update is *abandoned*: the dispatcher keeps retrying it, because later requests must
//! depend on it. `attempts.rs` computes the retry timeouts and their backoff, and explains how an update is
//! *renewed* with a later *period*. `checked_updates.rs` explains checked updates.
//!
//! The first copy of a request is *deferred* if the session needs a replica's status before it can send it:
//! see [`send_or_defer`]. Such a request counts as in flight, unlike one that `mod.rs` *holds* because the
//! dispatcher cannot take it yet.

use super::{
    attempts::Attempts,
    attempts_table::AttemptsTable,
    waiters::{Waiter, Waiters},
};
use crate::{
    client::{
        Acknowledged, ClientError, ClientSetup, Completion, Contact, Decline, OperationId, Output,
        Route, SessionParts, Transmit,
    },
    config::COPIES_MAX,
    protocol::{
        Effects, ErasedOp, ErasedService, Event, FrontEndState, Input, Message, Request,
        reason_to_decline,
    },
    wire::{Cause, Explanation},
};
use chinwag_proto::{
    Destination, Refusal, Sender, Timer,
    causal::{
        Cancel, ClientId, FrontEnd, ReplicaId, RequestId, Routing, Serial, Timestamp, UpdateLabel,
    },
    membership::Period,
    node::CheckState,
    service::{Keys, Order, Service, ServicePanic},
    storage::encoding::DataError,
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::SocketAddr,
    time::Duration,
};
use tracing::{debug, trace};

/// How many round trips between replicas an ordered update can need without any failure: one to forward it to
/// the leader, one for the consensus round in progress, one for its own round, and two more if it is
/// immediate.
const CONSENSUS_ROUND_TRIPS: u32 = 5;

/// How many times longer than a causal update an ordered one can take at busy replicas. It waits at its own
/// replica and the leader, then for the consensus round in progress, and then for its own round.
const CONSENSUS_QUEUES: u32 = 3;

/// After this long without a reply, a session asks for the current period before it sends an update. With an
/// expired period and a first receiver that is down, the update could be neither accepted nor renewed, and
/// its outcome would stay unknown.
const PERIOD_TRUSTED_FOR: Duration = Duration::from_secs(30);

/// The protocol's client, together with the owner and the retry state of each request.
pub(in crate::client) struct Dispatcher {
    front_end: FrontEnd,
    state: FrontEndState,
    /// One entry for each request in `state.outbox`, in the same order.
    unsent: VecDeque<Unsent>,
    /// Who waits for each request in flight, by the request's number.
    waiters: Waiters,
    /// The retry state of each request in `state.in_flight`.
    attempts: AttemptsTable,
    /// The number of requests so far.
    submitted: u64,
    /// The first bad end of an update whose caller was not told that it had no effect. It is kept until a
    /// flush reports it.
    failure: Option<ClientError>,
    completions: VecDeque<Completion>,
    /// Empty lists for the effects of the next step, so that steps do not allocate them.
    spare_effects: Option<Box<Effects>>,
}

/// What the dispatcher remembers about a request that waits in the protocol's outbox, and has no number yet.
struct Unsent {
    owner: OperationId,
    /// Whether the request is a checked update.
    check: CheckState,
}

impl Dispatcher {
    pub fn new(setup: &ClientSetup, seen: Timestamp) -> Self {
        let membership = setup.codec.membership;
        let mut front_end =
            FrontEnd::new(setup.client, setup.incarnation.into(), membership, Routing::Any);
        front_end.copies = setup.update_copies.clamp(1, COPIES_MAX);
        front_end.is_shared = setup.is_shared;

        Self {
            state: front_end.start(seen),
            front_end,
            unsent: VecDeque::new(),
            waiters: Waiters::default(),
            attempts: AttemptsTable::default(),
            submitted: 0,
            failure: None,
            completions: VecDeque::new(),
            spare_effects: None,
        }
    }

    /// Returns the variables of the protocol's client, such as the timestamp of all that it has seen.
    pub fn state(&self) -> &FrontEndState {
        &self.state
    }

    /// Returns the client identifier that requests currently carry. [`Dispatcher::restart`] can change it.
    pub fn client_id(&self) -> ClientId {
        self.front_end.id
    }

    /// Returns the identifier of the request with this number.
    pub fn id(&self, number: u64) -> RequestId {
        let serial = Serial { incarnation: self.front_end.incarnation, number };
        RequestId { client: self.front_end.id, serial }
    }

    /// Returns whether no request is queued or in flight.
    pub fn is_empty(&self) -> bool {
        self.state.in_flight.is_empty() && self.state.outbox.is_empty()
    }

    /// Returns whether an update is queued or in flight.
    pub(super) fn has_update(&self) -> bool {
        let in_flight = self.state.in_flight.values().map(|sent| &sent.request);
        in_flight.chain(&self.state.outbox).any(|request| !matches!(request, Request::Query(_)))
    }

    /// Returns whether a caller waits for a request. If no caller waits, nobody reads the socket, so it is
    /// unknown how long a message has waited there.
    pub fn is_awaited(&self) -> bool {
        self.owners().next().is_some() || !self.unsent.is_empty()
    }

    /// Returns the number of operations that wait for a request.
    pub(super) fn awaited_count(&self) -> usize {
        self.waiters.owned_count() + self.unsent.len()
    }

    /// Returns whether a caller waits for the reply to this request.
    pub(super) fn awaits(&self, id: RequestId) -> bool {
        self.number(id).is_some_and(|number| self.owner(number).is_some())
    }

    /// Returns whether a request in flight was sent to this replica.
    pub fn awaits_reply_from(&self, replica: Contact) -> bool {
        self.attempts.values().any(|attempts| attempts.receivers().any(|to| to == replica))
    }

    /// Returns whether the session has several callers, whose requests do not wait for each other.
    pub(super) fn is_shared(&self) -> bool {
        self.front_end.is_shared
    }

    /// Returns whether a request may be submitted now. A shared session keeps its excess requests out of the
    /// protocol's queue, which would send them even if their time were almost over.
    pub(super) fn can_take(&self, request: &Request) -> bool {
        let is_full =
            self.is_shared() && self.state.in_flight.len() >= self.front_end.limits.in_flight;
        !is_full && !self.must_hold_back(request)
    }

    /// Returns whether a request of a shared session must wait for an update whose caller has given up. In
    /// other sessions, the protocol holds it back.
    ///
    /// Only ordered updates wait for an ordered one. Otherwise a site without a quorum would serve nothing.
    pub(super) fn must_hold_back(&self, request: &Request) -> bool {
        if !self.is_shared() {
            return false;
        }

        self.waiters.abandoned().any(|number| is_ordered(request) || !self.is_ordered(number))
    }

    /// Returns whether the session is busy enough to measure the response times of other replicas.
    pub fn needs_probes(&self) -> bool {
        self.submitted > 1 && !self.state.in_flight.is_empty()
    }

    /// Returns the last refusal of the oldest refused request in flight.
    pub fn last_refusal(&self) -> Option<Refusal> {
        self.attempts.values().find_map(|attempts| attempts.last_refusal())
    }

    /// Returns the addresses to which the request of an operation was sent.
    pub(super) fn destinations(&self, id: OperationId) -> Vec<SocketAddr> {
        let Some(number) = self.number_of(id) else { return Vec::new() };
        self.attempts[&number].addresses()
    }

    /// Makes all later requests depend on these updates.
    pub fn observe(&mut self, seen: &Timestamp) {
        // The protocol treats a session token as a message from another client, whose only effect is to merge
        // the timestamp.
        let told = Message::Tell { ts: seen.clone(), body: Vec::new() };
        let mut fx = self.handle(Input::Message(Sender::FrontEnd(self.front_end.id), told));
        fx.events.clear();
        self.keep_spare(fx);
    }

    /// Makes all later updates belong at least to this period.
    pub fn observe_period(&mut self, period: Period) {
        self.front_end.on_period(&mut self.state, period);
    }

    /// Sets the time of the updates that are not sent yet.
    pub fn set_time(&mut self, time_ms: u64) {
        self.state.label.time_ms = time_ms;
    }

    /// Forgets all requests, and continues with this identifier and these dependencies.
    pub fn restart(&mut self, next: RequestId, seen: Timestamp) {
        assert!(!self.is_awaited(), "an operation would never end");

        self.front_end.id = next.client;
        self.front_end.incarnation = next.serial.incarnation;
        let period = self.state.label.period;
        self.state = self.front_end.resume(seen, next.serial.number);
        self.front_end.on_period(&mut self.state, period);

        // Empty tables keep their memory for the next request.
        if !self.attempts.is_empty() || !self.waiters.is_empty() {
            self.attempts = AttemptsTable::default();
            self.waiters = Waiters::default();
        }
        self.failure = None;
    }

    /// Advances to the period that a replica has reported, and renews the updates that are not sent yet.
    pub fn on_period(&mut self, cx: &SessionParts<'_>, period: Period) {
        if period <= self.state.label.period {
            return;
        }
        self.front_end.on_period(&mut self.state, period);
        for number in self.attempts.unsent() {
            self.renew(cx, number);
        }
    }

    /// Checks that the dispatcher's records agree with the protocol's state, if debug assertions are on.
    pub fn assert_invariants(&self) {
        let in_flight = &self.state.in_flight;
        debug_assert_eq!(
            self.unsent.len(),
            self.state.outbox.len(),
            "a queued request would get the wrong owner"
        );
        debug_assert!(
            self.owners().all(|(number, _)| in_flight.contains_key(&number)),
            "an operation waits for a request that is not in flight"
        );
        debug_assert_eq!(
            self.owners().map(|(_, owner)| owner).collect::<BTreeSet<_>>().len(),
            self.owners().count(),
            "an operation waits for several requests"
        );
        debug_assert!(
            !in_flight.keys().any(|number| self.is_query(*number) && self.has_no_owner(*number)),
            "a query is retried although nobody waits for it"
        );
        // The converse does not hold with the seeded bugs that retry a request under another number.
        debug_assert!(
            in_flight.keys().all(|number| self.attempts.contains_key(number)),
            "a request in flight would never be retried"
        );
        self.attempts.assert_invariants();
    }

    // ---- operations ----

    /// Passes the request of an operation to the protocol, which sends it as soon as it need not wait for
    /// earlier ones.
    pub(super) fn submit(
        &mut self,
        cx: &mut SessionParts<'_>,
        id: OperationId,
        request: Request,
        check: CheckState,
    ) {
        self.submitted += 1;
        self.unsent.push_back(Unsent { owner: id, check });
        self.step(cx, Input::Request(request));
    }

    /// Sends an update with an idempotency key, whose identifier covers its dependencies, period and time.
    ///
    /// Call [`Dispatcher::restart`] with that identifier first.
    pub(super) fn submit_keyed(
        &mut self,
        cx: &mut SessionParts<'_>,
        id: OperationId,
        op: ErasedOp,
        label: UpdateLabel,
        check: CheckState,
    ) {
        assert!(self.is_empty(), "a keyed update would discard other requests");

        let session_period = self.state.label.period;
        self.state = self.front_end.resume(self.state.ts.clone(), self.state.next);
        self.state.label = label;

        // Statuses from before this request must not be used to explain its failure.
        cx.replicas.forget_statuses();
        self.submit(cx, id, Request::Update(op), check);

        // The period in `label` comes from tokens, and applies only to this update.
        self.state.label.period = session_period;
    }

    /// Returns the next result that a reply has produced.
    pub(super) fn poll_completion(&mut self) -> Option<Completion> {
        self.completions.pop_front()
    }

    /// Lets a flush wait for the oldest abandoned update. Returns false if there is none.
    pub(super) fn await_abandoned(&mut self, id: OperationId) -> bool {
        if self.number_of(id).is_some() {
            // The operation still waits for the update that an earlier call has given it.
            return true;
        }

        let is_free = |number: &&u64| self.waiters.get(number) == Some(&Waiter::NextFlush);
        let Some(&number) = self.state.in_flight.keys().find(is_free) else { return false };

        self.waiters.insert(number, Waiter::Flush(id));
        if let Some(attempts) = self.attempts.get_mut(number) {
            attempts.forget_refusals();
        }
        true
    }

    /// Returns the operations whose requests can no longer succeed.
    pub(super) fn hopeless_operations(
        &self,
        cx: &SessionParts<'_>,
    ) -> impl Iterator<Item = OperationId> {
        self.attempts
            .with_failures()
            .filter(|number| is_hopeless(cx, &self.attempts[number]))
            .filter_map(|number| self.owner(number))
    }

    /// Returns whether the request of this operation would stay in progress after [`Dispatcher::give_up`].
    pub(super) fn must_retry(&self, id: OperationId) -> bool {
        let Some(number) = self.number_of(id) else { return false };
        !self.is_query(number) && self.attempts[&number].must_retry()
    }

    /// Stops waiting for the request of an operation, and returns its error. `None` if it has no request.
    ///
    /// An update that may be recorded stays in progress, because later requests must depend on it. Any other
    /// request is cancelled. So is an update that has expired or was refused permanently, because no retry
    /// could succeed. Later requests can overtake such an update, even if its outcome is unknown.
    pub(super) fn give_up(
        &mut self,
        cx: &mut SessionParts<'_>,
        id: OperationId,
    ) -> Option<ClientError> {
        if let Some(index) = self.unsent.iter().rposition(|unsent| unsent.owner == id) {
            self.unsent.remove(index);
            self.step(cx, Input::Cancel(Cancel::Queued { index }));
            return Some(match cx.verifier.refutation() {
                Some(reason) => ClientError::Refused(reason),
                None => ClientError::EarlierUpdatePending,
            });
        }

        let number = self.number_of(id)?;
        let error = self.error_of(cx, number);
        let must_retry = self.must_retry(id);
        debug!(id = %self.id(number), keeps_retrying = must_retry, "stopped waiting for a request");

        let is_fence = self.op(number) == cx.setup.codec.service.fence().as_ref();
        let is_flush = self.waiters[&number] == Waiter::Flush(id);
        let needs_flush = is_flush || (!error.had_no_effect() && !is_fence);
        self.waiters.insert(number, if needs_flush { Waiter::NextFlush } else { Waiter::Nobody });

        if !must_retry {
            self.end(number, Err(error.clone()));
            self.step(cx, Input::Cancel(Cancel::InFlight { number }));
        }
        Some(error)
    }

    /// Returns the error of a request in flight, if it ended now.
    fn error_of(&self, cx: &SessionParts<'_>, number: u64) -> ClientError {
        let attempts = &self.attempts[&number];
        let missing = cx.replicas.missing_dependencies(&self.state.in_flight[&number].prev);
        if self.op(number).is_none() {
            return attempts.query_error(missing);
        }
        attempts.update_error(self.is_ordered(number), missing)
    }

    /// Passes the result of a request to whoever waits for it. The caller must see to it that the protocol
    /// ends the request too.
    fn end(&mut self, number: u64, result: Result<Output, ClientError>) {
        let Some(waiter) = self.waiters.remove(number) else { return };

        if let (Waiter::NextFlush | Waiter::Flush(_), Err(error)) = (waiter, &result) {
            self.failure.get_or_insert_with(|| error.clone());
        }
        if let Some(owner) = waiter.owner() {
            self.completions.push_back(Completion::new(owner, result));
        }
    }

    /// Returns the first bad end of an abandoned update since the last call.
    pub(super) fn take_failure(&mut self) -> Option<ClientError> {
        self.failure.take()
    }

    /// Stops retrying an abandoned update, because it would block all later requests forever.
    fn stop_retrying(&mut self, cx: &mut SessionParts<'_>, id: RequestId) {
        let number = id.serial.number;
        self.end(number, Err(self.error_of(cx, number)));
        self.retract(cx, id);
    }

    /// Cancels an update whose caller has given up. If a flush waits for it, that flush needs another call of
    /// [`Dispatcher::await_abandoned`].
    pub fn retract(&mut self, cx: &mut SessionParts<'_>, id: RequestId) {
        let Some(number) = self.number(id) else { return };
        if !self.has_caller(number) {
            debug!(%id, "stopped retrying an update");
            self.waiters.remove(number);
            self.step(cx, Input::Cancel(Cancel::InFlight { number }));
        }
    }

    // ---- time ----

    /// Returns when [`Dispatcher::on_timeout`] must be called next.
    pub fn deadline(&self) -> Option<Duration> {
        self.attempts.deadline()
    }

    /// Retries the requests that have timed out, and checks whether slow ones are blocked on missing
    /// dependencies.
    pub fn on_timeout(&mut self, cx: &mut SessionParts<'_>) {
        for number in self.attempts.due(cx.now) {
            self.on_request_timeout(cx, number);
        }
        self.attempts.reindex();
    }

    /// Handles the timers of one request whose deadline has come.
    fn on_request_timeout(&mut self, cx: &mut SessionParts<'_>, number: u64) {
        let is_ordered = self.is_ordered(number);
        let Some(attempts) = self.attempts.get_mut(number) else { return };

        // A distant or busy replica has not failed, so it gets more time first.
        let round_trips = if is_ordered { CONSENSUS_ROUND_TRIPS } else { 0 };
        let queues = if is_ordered { CONSENSUS_QUEUES } else { 1 };
        attempts.allow_for_network(cx, cx.replicas.longest_round_trip() * round_trips);
        if attempts.wait_if_queued(cx, queues) {
            return;
        }

        let is_check_due = attempts.poll_dependency_check(cx.now, cx.setup.retry_after);

        if let Some(silent) = attempts.poll_retry(cx.now) {
            // A silent replica may have moved to another address, or left the cluster.
            cx.replicas.request_lookup();
            for replica in silent {
                cx.replicas.penalise(replica);
            }
            self.step(cx, Input::Timer(Timer::Retry { number }));
        }

        let sent = self.state.in_flight.get(&number);
        let has_dependencies = sent.is_some_and(|sent| sent.prev.weight() > 0);
        if is_check_due && has_dependencies {
            cx.replicas.request_dependency_check();
        }
    }

    // ---- replies ----

    /// Handles a reply or a refusal from a replica.
    pub fn on_message(
        &mut self,
        cx: &mut SessionParts<'_>,
        replica: Contact,
        message: Message,
        explanation: Option<Explanation>,
    ) {
        match message {
            // The answer may come from the wrong replica. The query is sent again once the session knows the
            // configuration.
            Message::QueryReply { .. } if cx.replicas.is_route_unsure() => {}
            Message::UpdateReply { id, ts, decided: Some(decided) }
                if let Some(reason) = reason_to_decline(&decided) =>
            {
                let decline = Decline { reason, key: only_key_of_condition(&decided) };
                self.on_declined(cx, replica, id, ts, decline, explanation);
            }
            Message::UpdateReply { id, .. } | Message::QueryReply { id, .. } => {
                debug!(%id, peer = cx.replicas.address(replica).map(display), "a replica answered a request");
                self.measure_reply(cx, replica, id);
                self.deliver(cx, replica, message);
            }
            Message::Refused { id, reason: reason @ Refusal::OutsideWindow { .. } } => {
                self.on_outside_window(cx, replica, id, reason);
            }
            Message::Refused { id, reason } => {
                self.on_refusal(cx, replica, id, reason, explanation)
            }
            _ => self.deliver(cx, replica, message),
        }
    }

    /// Handles the reply to an update that the leader has declined.
    pub fn on_declined(
        &mut self,
        cx: &mut SessionParts<'_>,
        sender: Contact,
        id: RequestId,
        ts: Timestamp,
        mut decline: Decline,
        explanation: Option<Explanation>,
    ) {
        if let Some(explanation) = explanation.filter(|one| one.cause() == Cause::Service) {
            decline.reason = explanation.text();
        }

        debug!(%id, peer = cx.replicas.address(sender).map(display), "the leader declined a request");
        self.measure_reply(cx, sender, id);
        if let Some(number) = self.number(id)
            && self.op(number).is_some()
        {
            self.end(number, Err(ClientError::Declined(decline)));
        }

        // For the protocol, the update ends like any other.
        self.deliver(cx, sender, Message::UpdateReply { id, ts, decided: None });
    }

    /// Handles a failed check: adds the replica's `value_ts` to the update's dependencies, and sends it
    /// again.
    pub(super) fn on_outdated(
        &mut self,
        cx: &mut SessionParts<'_>,
        replica: Contact,
        id: RequestId,
        value_ts: &Timestamp,
    ) {
        let Some(number) = self.number(id) else { return };
        let Some(attempts) = self.attempts.get_mut(number) else { return };

        let seen = self.state.ts.clone();
        let check = attempts.check_mut();
        let Some(renewed) = self.front_end.on_outdated(&mut self.state, number, check, value_ts)
        else {
            // The refusal is late: a retry with the old dependencies may be recorded, so they cannot change.
            return;
        };
        debug!(%id, peer = cx.replicas.address(replica).map(display), "a checked update was outdated");
        cx.verifier.before_merge(value_ts, &seen);

        if attempts.is_renewable() {
            let bytes = encode(cx, self.front_end.id, &self.state.ts, &renewed);
            attempts.replace_outdated(replica, bytes, cx.now + cx.setup.retry_after);
            transmit(cx, attempts, replica);
        } else if self.has_caller(number) {
            // The identifier of a keyed update covers its dependencies, so only its client can renew it.
            self.end(number, Err(ClientError::Refused(Refusal::Outdated)));
            self.retract(cx, id);
        }
    }

    /// Handles the news that `member` reaches a quorum. Sends it the updates that others have refused for
    /// lack of a quorum, provided that its `replica_ts` covers their dependencies.
    pub(super) fn on_quorum(
        &mut self,
        cx: &mut SessionParts<'_>,
        member: Contact,
        replica_ts: &Timestamp,
    ) {
        let failed: Vec<_> = self.attempts.with_failures().collect();
        for number in failed {
            let may_send = self.attempts[&number].awaits_quorum_at(member)
                && replica_ts.covers(&self.state.in_flight[&number].prev);
            if !may_send {
                continue;
            }
            let Some(attempts) = self.attempts.get_mut(number) else { continue };

            // `on_refusal` gave these replicas no penalty, because they might have been the only reachable
            // ones. Now we know of a better one.
            for isolated in attempts.receivers() {
                cx.replicas.penalise(isolated);
            }
            attempts.start_round(cx.now, cx.setup.retry_after);
            transmit(cx, attempts, member);
        }
    }

    /// Notes that the reply to a request does not fit the types of this program, so that the request fails.
    pub fn on_unreadable_reply(&mut self, id: RequestId, problem: DataError) {
        if let Some(attempts) = self.attempts_mut(id) {
            attempts.on_unreadable_reply(problem);
        }
    }

    /// Notes that the reply to a request is too large to be sent, so that the request fails.
    pub fn on_oversized_reply(&mut self, id: RequestId, bytes: u64) {
        if let Some(attempts) = self.attempts_mut(id) {
            attempts.on_oversized_reply(bytes);
        }
    }

    /// Updates the response times of the replicas that got a request, now that `sender` has answered it.
    fn measure_reply(&self, cx: &mut SessionParts<'_>, sender: Contact, id: RequestId) {
        // After a caller has given up, nobody may read the socket, so the reply may have arrived long ago.
        let Some(number) = self.number(id).filter(|number| self.has_caller(*number)) else {
            return;
        };
        let Some(attempts) = self.attempts.get(&number) else { return };

        attempts.on_answer(cx.now, sender, cx.replicas);
        if self.is_query(number) {
            let prev = &self.state.in_flight[&number].prev;
            for slower in attempts.receivers().filter(|other| *other != sender) {
                cx.replicas.on_query_overtaken(slower, prev);
            }
        }
    }

    /// Handles the refusal of an update whose period is outside the replica's deduplication window. If all
    /// its copies were refused, sends it again in the replica's period.
    fn on_outside_window(
        &mut self,
        cx: &mut SessionParts<'_>,
        replica: Contact,
        id: RequestId,
        reason: Refusal,
    ) {
        let Some(attempts) = self.attempts_mut(id) else { return };
        debug!(%id, peer = cx.replicas.address(replica).map(display), ?reason, "a replica refused a request");
        attempts.on_refusal(replica, reason, None);

        let has_expired = attempts.has_expired();
        let may_try_next = may_retry_immediately(cx, attempts);
        // The protocol only adopts the replica's period, so there are no effects to carry out.
        self.front_end.on_refused(&mut self.state, id, reason, &mut Effects::default());

        let number = id.serial.number;
        let has_no_owner = self.has_no_owner(number);
        if has_no_owner && has_expired {
            self.stop_retrying(cx, id);
            return;
        }

        if !has_no_owner && let Some(attempts) = self.renew(cx, number) {
            transmit(cx, attempts, replica);
            return;
        }

        // A period that is too new only means that this replica lags behind, so another one may accept it.
        if !has_expired && may_try_next {
            cx.replicas.penalise(replica);
            self.step(cx, Input::Timer(Timer::Retry { number }));
        }
    }

    /// Handles a refusal that is not about the period. Unless the request is retried or cancelled here, it
    /// waits for its timer, or fails as one of the [`Dispatcher::hopeless_operations`].
    fn on_refusal(
        &mut self,
        cx: &mut SessionParts<'_>,
        replica: Contact,
        id: RequestId,
        reason: Refusal,
        explanation: Option<Explanation>,
    ) {
        let has_no_owner = self.has_no_owner(id.serial.number);
        let is_query = self.is_query(id.serial.number);
        // The service refuses an update, or panics on it, in the state of one replica. Another replica may
        // store its copy, and later requests must then depend on it.
        let may_differ_elsewhere =
            reason == Refusal::Invalid || (reason == Refusal::ServiceFailed && !is_query);
        let Some(attempts) = self.attempts_mut(id) else { return };
        debug!(%id, peer = cx.replicas.address(replica).map(display), ?reason, "a replica refused a request");
        attempts.on_refusal(replica, reason, explanation);

        // Even a replica without a quorum may have removed an overdue value.
        let is_overdue = attempts.cause() == Some(Cause::Overdue);
        let needs_quorum = reason == Refusal::NoQuorum && !is_overdue;

        // A refusal by the service earns no penalty, because all replicas run the same service. Neither does
        // a missing quorum, because during a partition this replica may be the only one that we can reach.
        if !reason.is_from_service() && !needs_quorum {
            cx.replicas.penalise(replica);
        }

        if attempts.lacks_dependencies() {
            // Only new statuses can show whether any replica can get the dependencies.
            cx.replicas.request_dependency_check();
        } else if has_no_owner && attempts.is_refused_permanently() {
            self.stop_retrying(cx, id);
        } else if may_differ_elsewhere || attempts.awaits_other_copies() {
            attempts.await_other_copies(cx.now + copies_awaited_for(cx));
        } else if needs_quorum && !attempts.may_be_recorded() {
            // So far the update is certain to have no effect. A copy to a silent member would spoil that.
            attempts.await_quorum(cx.search_quorum());
        } else if is_overdue {
            // Ask all the others at once, so that a dead one does not delay the answer or the error.
            let tried: Vec<_> = attempts.receivers().collect();
            let is_untried =
                |other: &Contact| cx.replicas.is_on_route(*other) && !tried.contains(other);
            let untried: Vec<_> = cx.replicas.directory().in_use().filter(is_untried).collect();
            for other in untried {
                transmit(cx, attempts, other);
            }
        } else if may_retry_immediately(cx, attempts) {
            // The protocol decides which refusals are worth an immediate retry.
            self.deliver(cx, replica, Message::Refused { id, reason });
        }
    }

    /// Moves an update to the current period of the session, and returns its attempts. Returns `None` if it
    /// cannot be moved safely, or is in that period already.
    fn renew(&mut self, cx: &SessionParts<'_>, number: u64) -> Option<&mut Attempts> {
        let period = self.state.label.period;
        let attempts = self.attempts.get_mut(number)?;
        if !attempts.may_renew(period) {
            return None;
        }

        let message = self.front_end.renew(&mut self.state, number)?;
        attempts.renew(encode(cx, self.front_end.id, &self.state.ts, &message), period);
        Some(attempts)
    }

    // ---- news about replicas ----

    /// Sends all requests in flight to the new address of a replica, in addition to their earlier receivers.
    pub fn on_new_address(&mut self, cx: &mut SessionParts<'_>, replica: Contact) {
        if !cx.replicas.is_on_route(replica) {
            return;
        }

        let is_member = cx.replicas.directory().is_member(replica);
        for number in self.attempts.numbers() {
            let can_serve = is_member || self.is_query(number);
            if can_serve && let Some(attempts) = self.attempts.get_mut(number) {
                send_or_defer(cx, attempts, replica);
            }
        }
    }

    /// Retries the requests whose receivers have left, without waiting for their timeout.
    pub fn on_members_changed(&mut self, cx: &mut SessionParts<'_>) {
        for number in self.attempts.numbers() {
            let is_query = self.is_query(number);
            let Some(attempts) = self.attempts.get_mut(number) else { continue };

            let must_retry = if !is_query {
                attempts.end_useless_round(|replica| {
                    cx.replicas.is_on_route(replica) && cx.replicas.directory().is_member(replica)
                })
            } else if cx.replicas.route() == Route::Fastest {
                attempts.end_useless_round(|replica| cx.replicas.is_on_route(replica))
            } else {
                // Send a pinned query again even to the same replica, because `on_message` drops answers
                // while the route is unsure.
                attempts.end_useless_round(|_| false)
            };
            if must_retry {
                self.step(cx, Input::Timer(Timer::Retry { number }));
            }
        }
    }

    /// Sends the requests that [`send_or_defer`] has deferred, or marks them as refused if their tokens were
    /// rejected. `fastest` is the replica whose reply has ended the wait.
    pub fn send_deferred(&mut self, cx: &mut SessionParts<'_>, fastest: Contact) {
        let may_switch = cx.replicas.may_choose();
        let is_in_use = cx.replicas.directory().is_in_use(fastest);
        let takes_updates = cx.replicas.directory().takes_updates(fastest);

        for number in self.attempts.unsent() {
            let is_query = self.is_query(number);
            let Some(attempts) = self.attempts.get_mut(number) else { continue };

            attempts.set_refutation(cx.verifier.refutation());
            if !cx.verifier.is_verified() || cx.replicas.is_route_unsure() {
                continue;
            }

            // An update waits for the nearest replica that can take it.
            let can_serve = takes_updates || (is_query && is_in_use);
            if may_switch && !can_serve {
                continue;
            }

            let mut selected = attempts.take_deferred();
            if may_switch && !selected.contains(&fastest) {
                // Replace a receiver instead of adding one, so that the number of copies stays the same.
                selected.pop();
                selected.push(fastest);
            }

            // The time spent waiting for the status must not count against the receivers.
            attempts.restart_timer(cx.now + cx.setup.retry_after);
            for replica in selected {
                transmit(cx, attempts, replica);
            }
        }
    }

    // ---- the protocol's effects ----

    /// Passes the message of a replica to the protocol.
    fn deliver(&mut self, cx: &mut SessionParts<'_>, replica: Contact, message: Message) {
        // The protocol only checks that the sender is a replica, so any id will do if we know none.
        let sender = cx.replicas.directory().id_of(replica).unwrap_or(ReplicaId::READ_REPLICA);
        self.step(cx, Input::Message(Sender::Replica(sender), message));
    }

    /// Runs the protocol's handler, and returns its effects without carrying them out.
    fn handle(&mut self, input: Input) -> Box<Effects> {
        #[cfg(feature = "seeded-bugs")]
        if let Some(steps) = crate::seeded_bugs::steps() {
            return Box::new(steps.client(&self.front_end, &mut self.state, input));
        }
        let mut fx = self.spare_effects.take().unwrap_or_default();
        self.front_end.handle(&mut self.state, input, &mut fx);
        fx
    }

    /// Keeps the lists of a step whose effects have been carried out.
    fn keep_spare(&mut self, fx: Box<Effects>) {
        debug_assert!(
            *fx == Effects::default(),
            "the next step would repeat an effect of this one"
        );
        self.spare_effects = Some(fx);
    }

    /// Passes an input to the protocol, and carries out the resulting sends, timers and events.
    fn step(&mut self, cx: &mut SessionParts<'_>, input: Input) {
        let mut fx = self.handle(input);

        let mut receivers = BTreeMap::new();
        for (to, message) in fx.sends.drain(..) {
            self.send(cx, to, &message, &mut receivers);
        }

        for timer in fx.start_timers.drain(..) {
            if let Timer::Retry { number } = timer
                && let Some(attempts) = self.attempts.get_mut(number)
            {
                attempts.start_round(cx.now, cx.setup.retry_after);
            }
        }
        for timer in fx.cancel_timers.drain(..) {
            if let Timer::Retry { number } = timer {
                self.attempts.remove(number);
            }
        }

        for event in fx.events.drain(..) {
            self.complete(event);
        }
        self.keep_spare(fx);
        self.attempts.reindex();
    }

    /// Sends a message to the destination that the protocol names, or to the fastest replica. `receivers`
    /// lists, by request number, the replicas that were selected in this step, so that each copy of an update
    /// goes to a different one.
    fn send(
        &mut self,
        cx: &mut SessionParts<'_>,
        to: Destination,
        message: &Message,
        receivers: &mut BTreeMap<u64, Vec<Contact>>,
    ) {
        let (id, period) = match message {
            Message::Update(update) => (update.id, Some(update.period)),
            Message::Query { id, .. } => (*id, None),
            _ => return,
        };

        let number = id.serial.number;
        if !self.attempts.contains_key(&number) {
            self.start_request(cx, id, period, message);
        }
        let attempts = self.attempts.get_mut(number).expect("the request has been started");

        let selected = receivers.entry(number).or_default();
        let mut excluded = selected.clone();
        if attempts.lacks_dependencies()
            && let Message::Update(update) = message
        {
            // Retry only at replicas that answer and can get the dependencies. A copy to a silent one would
            // only make the outcome unknown.
            for replica in cx.replicas.directory().in_use() {
                let status = cx.replicas.status(replica);
                if status.is_none_or(|status| status.cannot_get(&update.prev)) {
                    excluded.push(replica);
                }
            }
            cx.replicas.request_dependency_check();
        }

        if let Some(replica) = cx.replicas.select(to, &excluded) {
            selected.push(replica);
            send_or_defer(cx, attempts, replica);
        }
    }

    /// Records the owner and the retry state of a request that has just left the protocol's outbox.
    fn start_request(
        &mut self,
        cx: &SessionParts<'_>,
        id: RequestId,
        period: Option<Period>,
        message: &Message,
    ) {
        let number = id.serial.number;

        // A seeded bug can retry a request under a new number, which must not take the owner of a queued one.
        let has_left_outbox = self.unsent.len() > self.state.outbox.len();
        let mut check = CheckState::Off;
        if has_left_outbox && let Some(unsent) = self.unsent.pop_front() {
            trace!(%id, operation = unsent.owner.0, "an operation started its request");
            self.waiters.insert(number, Waiter::Caller(unsent.owner));
            check = unsent.check;
        }

        // Check the dependencies well before the caller gives up, so that its error can name missing ones.
        let dependency_check_at = cx.now + cx.setup.retry_after.min(cx.setup.give_up_after / 2);
        let bytes = encode(cx, self.front_end.id, &self.state.ts, message);
        let mut attempts =
            Attempts::new(id, bytes, period, cx.now, dependency_check_at).with_check(check);
        if id.same_key().is_some() {
            attempts = attempts.with_key();
        }
        self.attempts.insert(number, attempts);
    }

    /// Turns an event of the protocol into the result of the operation that waits for it, if any.
    fn complete(&mut self, event: Event) {
        let (id, output) = match event {
            Event::Acknowledged { id, ts, decided } => {
                (id, Output::Acknowledged(Acknowledged { id, ts, outcome: decided }))
            }
            Event::Answered { id, answer, ts } => (id, Output::Answer { id, answer, ts }),
            Event::Told { .. }
            | Event::StateLost { .. }
            | Event::Panicked(_)
            | Event::QueryRefused { .. } => return,
        };

        self.end(id.serial.number, Ok(output));
    }

    // ---- looking up requests ----

    /// Returns the number of a request, or `None` if it is from another client or an earlier incarnation,
    /// which may have used the same numbers.
    fn number(&self, id: RequestId) -> Option<u64> {
        let number = id.serial.number;
        if self.id(number) == id { Some(number) } else { None }
    }

    /// Returns the number of the request in flight for which this operation waits.
    fn number_of(&self, id: OperationId) -> Option<u64> {
        self.owners().find(|(_, owner)| *owner == id).map(|(number, _)| number)
    }

    /// Returns the numbers of the requests for which an operation waits, each with that operation.
    fn owners(&self) -> impl Iterator<Item = (u64, OperationId)> {
        self.waiters.iter().filter_map(|(number, waiter)| Some((*number, waiter.owner()?)))
    }

    fn owner(&self, number: u64) -> Option<OperationId> {
        self.waiters.get(&number)?.owner()
    }

    /// Returns whether the operation that has submitted a request still waits for it.
    fn has_caller(&self, number: u64) -> bool {
        self.waiters.get(&number).is_some_and(|waiter| !waiter.is_abandoned())
    }

    fn attempts_mut(&mut self, id: RequestId) -> Option<&mut Attempts> {
        self.attempts.get_mut(self.number(id)?)
    }

    /// Returns whether neither its caller nor a flush waits for the request with this number.
    fn has_no_owner(&self, number: u64) -> bool {
        self.owner(number).is_none()
    }

    /// Returns the operation of an update in flight.
    fn op(&self, number: u64) -> Option<&ErasedOp> {
        match &self.state.in_flight.get(&number)?.request {
            Request::Update(op) | Request::Independent(op) => Some(op),
            Request::Query(_) | Request::Tell { .. } => None,
        }
    }

    fn is_query(&self, number: u64) -> bool {
        let Some(sent) = self.state.in_flight.get(&number) else { return false };
        matches!(sent.request, Request::Query(_))
    }

    fn is_ordered(&self, number: u64) -> bool {
        self.state.in_flight.get(&number).is_some_and(|sent| is_ordered(&sent.request))
    }
}

/// Returns whether a request is an update that goes through consensus.
pub(super) fn is_ordered(request: &Request) -> bool {
    let (Request::Update(op) | Request::Independent(op)) = request else { return false };
    ErasedService::order(op) != Order::Causal
}

/// Returns the key on which a decided operation has its condition, if there is exactly one.
fn only_key_of_condition(decided: &ErasedOp) -> Option<String> {
    let keys = || ErasedService::keys_of_condition(decided);
    match ServicePanic::catch("keys_of_condition", decided, keys).ok()?[..] {
        [Keys::One(key)] => Some(key.into()),
        _ => None,
    }
}

/// Returns whether a request should fail now instead of at its deadline.
fn is_hopeless(cx: &SessionParts<'_>, attempts: &Attempts) -> bool {
    if attempts.is_hopeless(cx.now, cx.replicas.directory()) || attempts.has_found_no_quorum(cx.now)
    {
        return true;
    }

    // A session that is pinned to one replica has no other to try. But missing dependencies may still arrive.
    let is_bound = cx.replicas.route() != Route::Fastest;
    is_bound
        && attempts.refusals() > 0
        && !attempts.lacks_dependencies()
        && !attempts.awaits_other_copies()
}

/// Returns how long to wait for the other copies of an update that the service has refused. Their replicas
/// may first have to pull its dependencies.
fn copies_awaited_for(cx: &SessionParts<'_>) -> Duration {
    cx.setup.retry_after + cx.replicas.longest_round_trip() * 2
}

/// Returns whether a refused request may go to the next replica without waiting for its timer. This is
/// limited, because it would be a busy loop if all replicas refuse.
fn may_retry_immediately(cx: &SessionParts<'_>, attempts: &Attempts) -> bool {
    let replica_count = cx.replicas.directory().in_use().count();
    attempts.refusals() as usize <= replica_count && cx.replicas.route() == Route::Fastest
}

/// Encodes the request of a client that has seen these updates.
fn encode(cx: &SessionParts<'_>, client: ClientId, seen: &Timestamp, message: &Message) -> Vec<u8> {
    let codec = cx.verifier.request_codec(cx.setup.codec, seen);
    // The submission has checked the encoding. If it fails now, the request counts as lost.
    codec.encode_message(Sender::FrontEnd(client), message).unwrap_or_default()
}

/// Sends a request to a replica, or defers its first copy if the session needs a status first: to verify its
/// tokens, to find the right replica, or to learn the current period. [`Dispatcher::send_deferred`] sends it
/// later.
fn send_or_defer(cx: &mut SessionParts<'_>, attempts: &mut Attempts, replica: Contact) {
    let may_have_expired = attempts.is_renewable()
        && cx.verifier.heard_at().is_some_and(|at| cx.now >= at + PERIOD_TRUSTED_FOR);
    let needs_status = !cx.verifier.is_verified()
        || cx.replicas.is_searching_nearest()
        || cx.replicas.is_route_unsure()
        || may_have_expired;

    if needs_status && attempts.is_unsent() && cx.replicas.address(replica).is_some() {
        attempts.defer(replica);
        // Each status reply carries the secret that verifies session tokens.
        cx.replicas.request_all_statuses();
    } else {
        transmit(cx, attempts, replica);
    }
}

/// Queues a copy of a request for a replica. Does nothing if the replica's address is unknown.
fn transmit(cx: &mut SessionParts<'_>, attempts: &mut Attempts, replica: Contact) {
    let Some(to) = cx.replicas.address(replica) else { return };
    let is_read_replica = cx.replicas.directory().is_read_replica(replica);
    let bytes = attempts.send(cx.now, replica, to, is_read_replica);
    cx.outbox.push_back(Transmit { to, bytes });
}
