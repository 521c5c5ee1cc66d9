//! Connects the protocol's client, [`FrontEnd`], to real replicas: sends its requests, retries them, and
//! passes it the replies. `mod.rs` enforces the deadlines of operations.
//!
//! The operation that waits for a request is its *owner*. If the owner gives up while an update may still
//! take effect, the update is *abandoned*: the dispatcher keeps retrying it, because later requests must
//! depend on it. `attempts.rs` computes the retry timeouts and their backoff, and explains how an update is
//! *renewed* with a later *period*. `checked_updates.rs` explains checked updates.

use super::{attempts::Attempts, attempts_table::AttemptsTable};
use crate::{
    client::{
        Acknowledged, ClientError, ClientSetup, Completion, Contact, OperationId, Output, Route,
        SessionParts, Transmit,
    },
    config::COPIES_MAX,
    protocol::{
        Effects, ErasedOp, ErasedService, Event, FrontEndState, Input, Message, Request,
        reason_to_decline,
    },
};
use chinwag_proto::{
    Destination, Refusal, Sender, Timer,
    causal::{
        Cancel, ClientId, FrontEnd, ReplicaId, RequestId, Routing, Serial, Timestamp, UpdateLabel,
    },
    membership::Period,
    node::CheckState,
    service::{Order, Service},
    storage::encoding::DataError,
};
use std::{
    collections::{BTreeMap, VecDeque},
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
    /// For each request in `state.outbox`, in the same order: its owner, and whether it is a checked update.
    unsent: VecDeque<(OperationId, CheckState)>,
    /// The operation that waits for a request in flight, by the request's number. An update without one was
    /// abandoned with an unknown outcome, and is still retried.
    owners: BTreeMap<u64, OperationId>,
    attempts: AttemptsTable,
    /// The number of requests so far.
    submitted: u64,
    /// The error of the last update whose period became too old while its outcome was unknown. It is kept
    /// until a flush reports it.
    expired: Option<ClientError>,
    completions: VecDeque<Completion>,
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
            owners: BTreeMap::new(),
            attempts: AttemptsTable::default(),
            submitted: 0,
            expired: None,
            completions: VecDeque::new(),
        }
    }

    pub fn state(&self) -> &FrontEndState {
        &self.state
    }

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
        !self.owners.is_empty() || !self.unsent.is_empty()
    }

    /// Returns whether a caller waits for the reply to this request.
    pub(super) fn awaits(&self, id: RequestId) -> bool {
        self.number(id).is_some_and(|number| self.owners.contains_key(&number))
    }

    /// Returns whether a request in flight was sent to this replica.
    pub fn awaits_reply_from(&self, replica: Contact) -> bool {
        self.attempts.values().any(|attempts| attempts.receivers().any(|to| to == replica))
    }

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
        let mut abandoned =
            self.state.in_flight.iter().filter(|(number, _)| !self.owners.contains_key(number));
        // Each owner has one request in flight, so with equal counts nothing is abandoned and we can skip the
        // scan.
        self.front_end.is_shared
            && self.owners.len() < self.state.in_flight.len()
            && abandoned.any(|(_, sent)| is_ordered(request) || !is_ordered(&sent.request))
    }

    /// Returns whether the session is busy enough to measure the response times of other replicas.
    pub fn needs_probes(&self) -> bool {
        self.submitted > 1 && !self.state.in_flight.is_empty()
    }

    /// Returns the last refusal of the oldest refused request in flight.
    pub fn last_refusal(&self) -> Option<Refusal> {
        self.attempts.values().find_map(Attempts::last_refusal)
    }

    /// Returns the addresses to which the request of an operation was sent.
    pub(super) fn destinations(&self, id: OperationId) -> Vec<SocketAddr> {
        self.number_of(id).map(|number| self.attempts[&number].addresses()).unwrap_or_default()
    }

    /// Makes all later requests depend on these updates.
    pub fn observe(&mut self, seen: &Timestamp) {
        // The protocol treats a session token as a message from another client, whose only effect is to merge
        // the timestamp.
        let told = Message::Tell { ts: seen.clone(), body: Vec::new() };
        self.handle(Input::Message(Sender::FrontEnd(self.front_end.id), told));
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

        self.attempts = AttemptsTable::default();
        self.expired = None;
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

    /// Moves an update to the current period of the session, if that is safe. Returns whether the update was
    /// moved.
    fn renew(&mut self, cx: &SessionParts<'_>, number: u64) -> bool {
        let period = self.state.label.period;
        let attempts = self.attempts.get_mut(number).filter(|sent| sent.may_renew(period));
        let Some(attempts) = attempts else { return false };
        let Some(message) = self.front_end.renew(&mut self.state, number) else { return false };
        attempts.renew(encode(cx, self.front_end.id, &self.state.ts, &message), period);
        true
    }

    // ---- operations ----

    pub(super) fn submit(
        &mut self,
        cx: &mut SessionParts<'_>,
        id: OperationId,
        request: Request,
        check: CheckState,
    ) {
        self.submitted += 1;
        self.unsent.push_back((id, check));
        self.step(cx, Input::Request(request));
    }

    /// Sends an update with an idempotency key, whose identifier covers its dependencies, period and time.
    pub(super) fn submit_keyed(
        &mut self,
        cx: &mut SessionParts<'_>,
        id: OperationId,
        op: ErasedOp,
        label: UpdateLabel,
        check: CheckState,
    ) {
        let session_period = self.state.label.period;
        self.state = self.front_end.resume(self.state.ts.clone(), self.state.next);
        self.state.label = label;

        cx.replicas.forget_statuses();
        self.submit(cx, id, Request::Update(op), check);
        self.state.label.period = session_period;
    }

    pub(super) fn poll_completion(&mut self) -> Option<Completion> {
        self.completions.pop_front()
    }

    /// Lets an operation wait for the oldest abandoned update. Returns false if there is none.
    pub(super) fn await_abandoned(&mut self, id: OperationId) -> bool {
        let mut numbers = self.state.in_flight.keys();
        let abandoned = || numbers.find(|number| !self.owners.contains_key(number)).copied();
        let Some(number) = self.number_of(id).or_else(abandoned) else { return false };

        if self.owners.insert(number, id).is_none()
            && let Some(attempts) = self.attempts.get_mut(number)
        {
            attempts.forget_refusals();
        }
        true
    }

    /// Returns the operations whose requests can no longer succeed.
    pub(super) fn hopeless_operations(
        &self,
        cx: &SessionParts<'_>,
    ) -> impl Iterator<Item = OperationId> {
        let has_no_alternative = cx.replicas.route() != Route::Fastest;
        let is_hopeless = move |attempts: &Attempts| {
            attempts.is_hopeless(cx.replicas.directory())
                || attempts.has_found_no_quorum(cx.now)
                || has_no_alternative && attempts.refusals() > 0 && !attempts.lacks_dependencies()
        };

        let hopeless =
            self.attempts.with_failures().filter(move |(_, attempts)| is_hopeless(attempts));
        hopeless.filter_map(|(number, _)| self.owners.get(number).copied())
    }

    /// Returns whether the request of this operation would stay in progress after [`Dispatcher::give_up`].
    pub(super) fn must_retry(&self, id: OperationId) -> bool {
        self.number_of(id)
            .is_some_and(|number| !self.is_query(number) && self.attempts[&number].must_retry())
    }

    /// Stops waiting for the request of an operation, and returns its error. `None` if it has no request.
    ///
    /// An update that may be recorded stays in progress, because later requests must depend on it. Any other
    /// request is cancelled.
    pub(super) fn give_up(
        &mut self,
        cx: &mut SessionParts<'_>,
        id: OperationId,
    ) -> Option<ClientError> {
        if let Some(index) = self.unsent.iter().rposition(|(unsent, _)| *unsent == id) {
            self.unsent.remove(index);
            self.step(cx, Input::Cancel(Cancel::Queued { index }));
            let refusal = cx.verifier.refutation().map(ClientError::Refused);
            return Some(refusal.unwrap_or(ClientError::EarlierUpdatePending));
        }

        let number = self.number_of(id)?;
        let missing = cx.replicas.missing_dependencies(&self.state.in_flight[&number].prev);
        let error = if self.is_query(number) {
            self.attempts[&number].query_error(missing)
        } else {
            self.attempts[&number].update_error(self.is_ordered(number), missing)
        };
        if self.attempts[&number].has_expired() && !error.had_no_effect() {
            self.expired = Some(error.clone());
        }

        let must_retry = self.must_retry(id);
        debug!(id = %self.id(number), keeps_retrying = must_retry, "stopped waiting for a request");
        self.owners.remove(&number);
        if must_retry && let Some(attempts) = self.attempts.get_mut(number) {
            attempts.abandon();
        } else {
            self.step(cx, Input::Cancel(Cancel::InFlight { number }));
        }
        Some(error)
    }

    /// Returns the error of an update that the session has stopped retrying, because its period is too old.
    pub(super) fn take_expired(&mut self) -> Option<ClientError> {
        self.expired.take()
    }

    /// Cancels an abandoned update.
    pub fn retract(&mut self, cx: &mut SessionParts<'_>, id: RequestId) {
        if let Some(number) = self.number(id).filter(|number| !self.owners.contains_key(number)) {
            debug!(%id, "stopped retrying an update");
            self.step(cx, Input::Cancel(Cancel::InFlight { number }));
        }
    }

    // ---- time ----

    pub fn deadline(&self) -> Option<Duration> {
        self.attempts.deadline()
    }

    /// Retries the requests that have timed out, and checks whether slow ones are blocked on missing
    /// dependencies.
    pub fn on_timeout(&mut self, cx: &mut SessionParts<'_>) {
        for number in self.attempts.due(cx.now) {
            let is_ordered = self.is_ordered(number);
            let Some(attempts) = self.attempts.get_mut(number) else { continue };

            let round_trips = if is_ordered { CONSENSUS_ROUND_TRIPS } else { 0 };
            attempts.allow_for_network(cx, cx.replicas.longest_round_trip() * round_trips);
            if attempts.wait_if_queued(cx, if is_ordered { CONSENSUS_QUEUES } else { 1 }) {
                continue;
            }

            let must_check = attempts.poll_dependency_check(cx.now, cx.setup.retry_after);

            if let Some(silent) = attempts.poll_retry(cx.now) {
                cx.replicas.request_lookup();
                for replica in silent {
                    cx.replicas.penalise(replica);
                }
                self.step(cx, Input::Timer(Timer::Retry { number }));
            }

            let in_flight = self.state.in_flight.get(&number);
            if must_check && in_flight.is_some_and(|in_flight| in_flight.prev.weight() > 0) {
                cx.replicas.request_dependency_check();
            }
        }
        self.attempts.reindex();
    }

    // ---- replies ----

    /// Handles a reply or a refusal from a replica.
    pub fn on_message(&mut self, cx: &mut SessionParts<'_>, replica: Contact, message: Message) {
        match &message {
            // The answer may come from the wrong replica. The query is sent again once the session knows the
            // configuration.
            Message::QueryReply { .. } if cx.replicas.is_route_unsure() => return,
            Message::UpdateReply { id, .. } | Message::QueryReply { id, .. } => {
                debug!(%id, peer = cx.replicas.address(replica).map(display), "a replica answered a request");
                if let Some(number) = self.number(*id)
                    && self.is_awaited()
                    && let Some(attempts) = self.attempts.get(&number)
                {
                    attempts.on_answer(cx.now, replica, cx.replicas);
                    if self.is_query(number) {
                        let prev = &self.state.in_flight[&number].prev;
                        for slower in attempts.receivers().filter(|other| *other != replica) {
                            cx.replicas.on_query_overtaken(slower, prev);
                        }
                    }
                }
            }
            &Message::Refused { id, reason: reason @ Refusal::OutsideWindow { .. } } => {
                return self.on_outside_window(cx, replica, id, reason);
            }
            &Message::Refused { id, reason } => {
                let may_try_next = self.on_refusal(cx, replica, id, reason);
                if !may_try_next {
                    return;
                }
            }
            _ => {}
        }

        let sender = cx.replicas.directory().id_of(replica).unwrap_or(ReplicaId::READ_REPLICA);
        self.step(cx, Input::Message(Sender::Replica(sender), message));
    }

    /// Handles the reply of a replica with a later version of the service, which has declined an update.
    pub fn on_declined(
        &mut self,
        cx: &mut SessionParts<'_>,
        sender: Contact,
        id: RequestId,
        ts: Timestamp,
        reason: String,
    ) {
        let earlier = self.completions.len();
        self.on_message(cx, sender, Message::UpdateReply { id, ts, decided: None });
        if let Some(completion) = self.completions.get_mut(earlier) {
            completion.result = Err(ClientError::Declined(reason));
        }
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
            return;
        };
        debug!(%id, peer = cx.replicas.address(replica).map(display), "a checked update was outdated");
        cx.verifier.on_catch_up(value_ts, &seen);

        if attempts.is_renewable() {
            let bytes = encode(cx, self.front_end.id, &self.state.ts, &renewed);
            attempts.replace_outdated(replica, bytes, cx.now + cx.setup.retry_after);
            transmit(cx, attempts, replica);
        } else if let Some(owner) = self.owners.remove(&number) {
            // The identifier of a keyed update covers its dependencies, so only its client can renew it.
            let error = ClientError::Refused(Refusal::Outdated);
            self.completions.push_back(Completion::new(owner, Err(error)));
            self.retract(cx, id);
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
        attempts.on_refusal(replica, reason);

        let has_expired = attempts.has_expired();
        let may_try_next = may_retry_immediately(cx, attempts);
        self.front_end.on_refused(&mut self.state, id, reason, &mut Effects::default());

        let number = id.serial.number;
        let is_abandoned = !self.owners.contains_key(&number);
        if is_abandoned && has_expired {
            // The update would block all later requests forever.
            let refused = Some(reason);
            let is_ordered = self.is_ordered(number);
            self.expired =
                Some(ClientError::OutcomeUnknown { id, is_ordered, refused, missing: None });
            self.retract(cx, id);
        } else if !is_abandoned
            && self.renew(cx, number)
            && let Some(attempts) = self.attempts.get_mut(number)
        {
            transmit(cx, attempts, replica);
        } else if !has_expired && may_try_next {
            cx.replicas.penalise(replica);
            self.step(cx, Input::Timer(Timer::Retry { number }));
        }
    }

    /// Records a refusal. Returns whether the protocol may send the request to the next replica immediately.
    fn on_refusal(
        &mut self,
        cx: &mut SessionParts<'_>,
        replica: Contact,
        id: RequestId,
        reason: Refusal,
    ) -> bool {
        let is_abandoned = !self.owners.contains_key(&id.serial.number);
        let Some(attempts) = self.attempts_mut(id) else { return false };
        debug!(%id, peer = cx.replicas.address(replica).map(display), ?reason, "a replica refused a request");
        attempts.on_refusal(replica, reason);

        // A missing quorum earns no penalty, because during a partition this replica may be the only one that
        // we can reach.
        if !reason.is_from_service() && reason != Refusal::NoQuorum {
            cx.replicas.penalise(replica);
        }

        if attempts.lacks_dependencies() {
            cx.replicas.request_dependency_check();
            return false;
        }
        if is_abandoned && attempts.is_refused_permanently() {
            self.retract(cx, id);
            return false;
        }
        if reason == Refusal::NoQuorum && !attempts.may_be_recorded() {
            attempts.await_quorum(cx.search_quorum());
            return false;
        }

        may_retry_immediately(cx, attempts)
    }

    /// Handles the news that `member` reaches a quorum. Sends it the updates that others have refused for
    /// lack of a quorum, provided that its `replica_ts` covers their dependencies.
    pub(super) fn on_quorum(
        &mut self,
        cx: &mut SessionParts<'_>,
        member: Contact,
        replica_ts: &Timestamp,
    ) {
        let refused =
            self.attempts.with_failures().filter(|(_, attempts)| attempts.awaits_quorum_at(member));

        for number in refused.map(|(number, _)| *number).collect::<Vec<_>>() {
            if replica_ts.covers(&self.state.in_flight[&number].prev)
                && let Some(attempts) = self.attempts.get_mut(number)
            {
                for isolated in attempts.receivers() {
                    cx.replicas.penalise(isolated);
                }
                attempts.start_round(cx.now, cx.setup.retry_after);
                transmit(cx, attempts, member);
            }
        }
    }

    pub fn on_unreadable_reply(&mut self, id: RequestId, problem: DataError) {
        if let Some(attempts) = self.attempts_mut(id) {
            attempts.on_unreadable_reply(problem);
        }
    }

    pub fn on_oversized_reply(&mut self, id: RequestId, bytes: u64) {
        if let Some(attempts) = self.attempts_mut(id) {
            attempts.on_oversized_reply(bytes);
        }
    }

    /// Sends all requests in flight to the new address of a replica, in addition to their earlier receivers.
    pub fn on_new_address(&mut self, cx: &mut SessionParts<'_>, replica: Contact) {
        if !cx.replicas.is_on_route(replica) {
            return;
        }

        let is_member = cx.replicas.directory().is_member(replica);
        for number in self.attempts.keys().copied().collect::<Vec<_>>() {
            if (is_member || self.is_query(number))
                && let Some(attempts) = self.attempts.get_mut(number)
            {
                send_or_hold(cx, attempts, replica);
            }
        }
    }

    /// Retries the requests whose receivers have left, without waiting for their timeout.
    pub fn on_members_changed(&mut self, cx: &mut SessionParts<'_>) {
        for number in self.attempts.keys().copied().collect::<Vec<_>>() {
            let is_query = self.is_query(number);
            let is_useful = |replica| {
                cx.replicas.is_on_route(replica)
                    && (is_query || cx.replicas.directory().is_member(replica))
            };
            // Always retry a query that is bound to one replica, because `on_message` may have dropped its
            // answer.
            let is_bound = is_query && cx.replicas.route() != Route::Fastest;

            let attempts = self.attempts.get_mut(number);
            if attempts.is_some_and(|sent| sent.end_useless_round(|to| !is_bound && is_useful(to)))
            {
                self.step(cx, Input::Timer(Timer::Retry { number }));
            }
        }
    }

    /// Sends the requests that [`send_or_hold`] has held back, or marks them as refused if their tokens were
    /// rejected. `fastest` is the replica whose reply has ended the wait.
    pub fn release_held(&mut self, cx: &mut SessionParts<'_>, fastest: Contact) {
        let may_switch = cx.replicas.may_choose();
        let is_in_use = cx.replicas.directory().is_in_use(fastest);
        let takes_updates = cx.replicas.directory().takes_updates(fastest);

        for number in self.attempts.unsent() {
            let Some(held) = self.attempts.get_mut(number) else { continue };
            held.set_refutation(cx.verifier.refutation());

            // An update waits for the nearest replica that can take it.
            let is_unable =
                may_switch && !(takes_updates || is_in_use && is_query(&self.state, number));
            if !cx.verifier.is_verified() || is_unable || cx.replicas.is_route_unsure() {
                continue;
            }

            let mut selected = held.release(cx.now + cx.setup.retry_after);
            if may_switch && !selected.contains(&fastest) {
                selected.pop();
                selected.push(fastest);
            }
            for replica in selected {
                transmit(cx, held, replica);
            }
        }
    }

    // ---- the protocol's effects ----

    fn handle(&mut self, input: Input) -> Effects {
        #[cfg(feature = "seeded-bugs")]
        if let Some(steps) = crate::seeded_bugs::steps() {
            return steps.client(&self.front_end, &mut self.state, input);
        }
        let mut fx = Effects::default();
        self.front_end.handle(&mut self.state, input, &mut fx);
        fx
    }

    /// Passes an input to the protocol, and carries out the resulting sends, timers and events.
    fn step(&mut self, cx: &mut SessionParts<'_>, input: Input) {
        let fx = self.handle(input);

        let mut receivers = Vec::new();
        for (to, message) in fx.sends {
            self.send(cx, to, &message, &mut receivers);
        }

        for timer in fx.start_timers {
            if let Timer::Retry { number } = timer
                && let Some(attempts) = self.attempts.get_mut(number)
            {
                attempts.start_round(cx.now, cx.setup.retry_after);
            }
        }
        for timer in fx.cancel_timers {
            if let Timer::Retry { number } = timer {
                self.attempts.remove(number);
            }
        }

        for event in fx.events {
            self.complete(event);
        }
        self.attempts.reindex();
    }

    /// Sends a message to the destination that the protocol names, or to the fastest replica. `receivers`
    /// lists the replicas that got a copy in this step, each with the number of the request.
    fn send(
        &mut self,
        cx: &mut SessionParts<'_>,
        to: Destination,
        message: &Message,
        receivers: &mut Vec<(u64, Contact)>,
    ) {
        let (id, period) = match message {
            Message::Update(update) => (update.id, Some(update.period)),
            Message::Query { id, .. } => (*id, None),
            _ => return,
        };

        let number = id.serial.number;
        let attempts = self.attempts.get_or_insert_with(number, || {
            // This is the first copy, so the request has just left the protocol's outbox. Record its owner.
            let mut check = CheckState::Off;
            if self.unsent.len() > self.state.outbox.len()
                && let Some((owner, wanted)) = self.unsent.pop_front()
            {
                trace!(%id, operation = owner.0, "an operation started its request");
                self.owners.insert(number, owner);
                check = wanted;
            }

            let bytes = encode(cx, self.front_end.id, &self.state.ts, message);
            let check_after = cx.setup.retry_after.min(cx.setup.give_up_after / 2);
            let attempts =
                Attempts::new(id, bytes, period, cx.now, cx.now + check_after).with_check(check);
            if id.same_key().is_some() { attempts.with_key() } else { attempts }
        });

        let mut excluded = receivers_of(number, receivers);
        if attempts.lacks_dependencies()
            && let Message::Update(update) = message
        {
            // Retry only at replicas that answer and can get the dependencies. A copy to a silent one would
            // only make the outcome unknown.
            let is_useless = |replica: &Contact| {
                cx.replicas.status(*replica).is_none_or(|status| status.cannot_get(&update.prev))
            };
            excluded.extend(cx.replicas.directory().in_use().filter(is_useless));
            cx.replicas.request_dependency_check();
        }

        if let Some(replica) = cx.replicas.select(to, &excluded) {
            receivers.push((number, replica));
            send_or_hold(cx, attempts, replica);
        }
    }

    /// Turns an event of the protocol into the result of the operation that waits for it, if any.
    fn complete(&mut self, event: Event) {
        let (request, result) = match event {
            Event::Acknowledged { id, ts, decided } => {
                match decided.as_ref().and_then(reason_to_decline) {
                    Some(reason) => (id, Err(ClientError::Declined(reason))),
                    None => {
                        (id, Ok(Output::Acknowledged(Acknowledged { id, ts, outcome: decided })))
                    }
                }
            }
            Event::Answered { id, answer, ts } => (id, Ok(Output::Answer { id, answer, ts })),
            Event::Told { .. } | Event::StateLost { .. } | Event::Panicked(_) => return,
        };

        if let Some(id) = self.owners.remove(&request.serial.number) {
            self.completions.push_back(Completion::new(id, result));
        }
    }

    /// Returns the number of a request, or `None` if it is from another client or an earlier incarnation,
    /// which may have used the same numbers.
    fn number(&self, id: RequestId) -> Option<u64> {
        Some(id.serial.number).filter(|number| self.id(*number) == id)
    }

    /// Returns the number of the request in flight for which this operation waits.
    fn number_of(&self, id: OperationId) -> Option<u64> {
        self.owners.iter().find(|(_, owner)| **owner == id).map(|(number, _)| *number)
    }

    fn attempts_mut(&mut self, id: RequestId) -> Option<&mut Attempts> {
        self.attempts.get_mut(self.number(id)?)
    }

    fn is_query(&self, number: u64) -> bool {
        is_query(&self.state, number)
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

/// Sends a request to a replica, unless the session needs a status first: to verify its tokens, to find the
/// right replica, or to learn the current period.
fn send_or_hold(cx: &mut SessionParts<'_>, attempts: &mut Attempts, replica: Contact) {
    let may_have_expired = attempts.is_renewable()
        && cx.verifier.heard_at().is_some_and(|at| cx.now >= at + PERIOD_TRUSTED_FOR);
    let must_wait = !cx.verifier.is_verified()
        || cx.replicas.is_searching_nearest()
        || cx.replicas.is_route_unsure()
        || may_have_expired;

    if must_wait && attempts.is_unsent() && cx.replicas.address(replica).is_some() {
        attempts.hold_for(replica);
        // Each status reply carries the secret that verifies session tokens.
        return cx.replicas.request_all_statuses();
    }
    transmit(cx, attempts, replica);
}

fn transmit(cx: &mut SessionParts<'_>, attempts: &mut Attempts, replica: Contact) {
    if let Some(to) = cx.replicas.address(replica) {
        let bytes =
            attempts.send(cx.now, replica, to, cx.replicas.directory().is_read_replica(replica));
        cx.outbox.push_back(Transmit { to, bytes });
    }
}

fn receivers_of(number: u64, receivers: &[(u64, Contact)]) -> Vec<Contact> {
    let copies = receivers.iter().filter(|(request, _)| *request == number);
    copies.map(|(_, replica)| *replica).collect()
}

fn is_query(state: &FrontEndState, number: u64) -> bool {
    state.in_flight.get(&number).is_some_and(|sent| matches!(sent.request, Request::Query(_)))
}
