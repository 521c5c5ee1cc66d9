//! Takes each operation of a session from its submission to its result.
//!
//! An operation waits in a queue until the earlier ones have begun. It may then *catch up*, which adds a
//! replica's applied updates to the session's dependencies (`catch_up.rs`). Finally, it hands its request to
//! `dispatcher.rs`, which sends and retries it. `attempts.rs` has the retry timer and the backoff of one
//! request, and `attempts_table.rs` indexes these timers. This file enforces the order and the deadlines.
//!
//! A *keyed* update has an idempotency key. A *checked* update skips the catch-up (`checked_updates.rs`). An
//! *ordered* update goes through consensus, and a *fence* is an ordered update without effect, which a fresh
//! read sends first. An update is *abandoned* if its caller has given up while it may still take effect.

mod attempts;
mod attempts_table;
mod catch_up;
mod checked_updates;
mod dispatcher;

use crate::protocol::{
    ErasedOp, ErasedQuery, ErasedService, ServiceVTable, check_request, validate,
};
pub use catch_up::Scope;

use self::{
    catch_up::{CatchUp, StatusRound},
    checked_updates::RecentReplica,
    dispatcher::{Dispatcher, is_ordered},
};
use crate::{
    client::{
        CausalContext, ClientError, ClientSetup, Completion, Contact, IdempotencyKey, OperationId,
        Output, Replicas, Route, SessionKind, SessionParts, TIMEOUT_ROUND_TRIPS, TokenReuse,
        TokenVerifier,
    },
    protocol::{Message, Request},
    wire::{Claim, Codec, SessionError, SessionToken, Status, TokenTime},
};
use chinwag_proto::{
    Refusal,
    causal::{ClientId, ReplicaId, RequestId, Timestamp, UpdateLabel},
    membership::Period,
    node::CheckState,
    service::{Order, Service},
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};
use tracing::{debug, trace};

/// The open operations of a session, apart from those that wait for a notification.
pub(super) struct Requests {
    dispatcher: Dispatcher,
    /// All operations without a result.
    open: BTreeMap<OperationId, OpenOperation>,
    /// The deadlines in `open`, in the order of time.
    deadlines: BTreeSet<(Duration, OperationId)>,
    /// The operations that have not handed a request to the dispatcher. Only the first one runs.
    queue: VecDeque<(OperationId, Task)>,
    /// The requests that have left the queue, and wait for an update with an unknown outcome, or because too
    /// many are in flight.
    held: BTreeMap<OperationId, Request>,
    /// The ordered updates that wait for the same reasons. Other requests may overtake them.
    held_ordered: BTreeMap<OperationId, Request>,
    /// `Some` while ordered updates wait for one with an unknown outcome.
    quorum_search: Option<QuorumSearch>,
    /// The catch-up of the first operation in the queue.
    catch_up: Option<CatchUp>,
    /// The last operation that was submitted before the latest catch-up began. All operations up to this one
    /// can share that catch-up.
    catch_up_serves: Option<OperationId>,
    /// Whether the latest catch-up has succeeded, and is usable for updates.
    has_caught_up: bool,
    /// Whether the session has finished any catch-up since its last restart.
    has_ever_caught_up: bool,
    /// The replica to which checked updates can go.
    recent: Option<RecentReplica>,
    /// The identifier of the session's next request, saved while a keyed update uses the identifier of its
    /// key.
    own_id: Option<RequestId>,
    /// The latest deduplication period in the session tokens that were merged since the last restart.
    token_period: Period,
    /// The latest time in these tokens.
    token_time: TokenTime,
    completions: VecDeque<Completion>,
    /// The number of restarts, which only a seeded bug needs.
    #[cfg(feature = "seeded-bugs")]
    restart_count: u64,
}

/// An operation that was submitted and has no result yet.
#[derive(Clone, Copy)]
struct OpenOperation {
    kind: Kind,
    deadline: Option<Duration>,
    /// Whether the deadline is still to be extended for network latency. That happens when it first expires,
    /// because the round trip may be unknown at submission.
    awaits_allowance: bool,
    /// Whether an update asks for a check, because it has skipped its catch-up.
    check: CheckState,
}

/// A round of status requests that finds out whether any member could accept the held ordered updates.
struct QuorumSearch {
    ends_at: Duration,
    /// Whether one of the members that have answered has a quorum. `None` before the first answer.
    is_found: Option<bool>,
}

/// The kinds of operations that differ in how they time out or report their result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Plain,
    Persistent,
    Fence,
    Flush,
    /// A round of status requests, which extends its deadline for network latency by itself.
    Status,
}

/// The next step of an operation in the queue.
enum Task {
    Send(Request),
    CatchUp(Option<Order>, Scope),
    Synchronize,
    Flush,
    Status(StatusRound),
}

impl Requests {
    pub fn new(setup: &ClientSetup, seen: Timestamp) -> Self {
        Self {
            #[cfg(feature = "seeded-bugs")]
            restart_count: 0,
            dispatcher: Dispatcher::new(setup, seen),
            open: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            queue: VecDeque::new(),
            held: BTreeMap::new(),
            held_ordered: BTreeMap::new(),
            quorum_search: None,
            catch_up: None,
            catch_up_serves: None,
            has_caught_up: false,
            has_ever_caught_up: false,
            own_id: None,
            token_period: 0,
            token_time: TokenTime::default(),
            recent: None,
            completions: VecDeque::new(),
        }
    }

    pub fn dispatcher(&self) -> &Dispatcher {
        &self.dispatcher
    }

    /// Returns the dispatcher, to pass it a reply or a timeout. Call [`Requests::advance`] afterwards.
    pub fn dispatcher_mut(&mut self) -> &mut Dispatcher {
        &mut self.dispatcher
    }

    /// Returns the number of operations without a result.
    pub fn count(&self) -> usize {
        self.open.len()
    }

    pub fn held_count(&self) -> usize {
        self.held.len() + self.held_ordered.len()
    }

    /// Returns whether an operation is open that can report the loss of the session.
    pub fn can_report_loss(&self) -> bool {
        self.open.values().any(|open| open.kind != Kind::Status)
    }

    /// Returns whether an update is in progress, which no read replica can serve.
    pub fn needs_member(&self) -> bool {
        self.dispatcher.has_update() || self.catch_up.as_ref().is_some_and(CatchUp::is_for_update)
    }

    /// Lets the next update catch up, and so select its replica again.
    pub fn forget_replica(&mut self) {
        self.recent = None;
    }

    /// Returns whether an update would have to catch up first.
    pub fn needs_catch_up(&self, setup: &ClientSetup) -> bool {
        setup.builds_on_latest && self.seen().weight() == 0 && !self.dispatcher.has_update()
    }

    /// Returns whether a query would have to catch up first. It does not if the caller has passed a token or
    /// chosen a replica, because that already determines what the answer must reflect.
    fn query_needs_catch_up(&self, cx: &SessionParts<'_>) -> bool {
        let is_unconstrained =
            cx.setup.kind == SessionKind::Own && cx.replicas.route() == Route::Fastest;
        is_unconstrained && !self.has_ever_caught_up && self.needs_catch_up(cx.setup)
    }

    /// Returns what another session of this process needs to continue from this one.
    pub fn context(&self, replicas: &Replicas, verifier: &TokenVerifier) -> CausalContext {
        CausalContext {
            seen: self.seen().clone(),
            replica: replicas.first_choice().and_then(|replica| replicas.address(replica)),
            configuration: replicas.directory().known_configuration().cloned(),
            issuer: verifier.issuer(),
            period: self.dispatcher.state().label.period,
            time_ms: self.dispatcher.state().label.time_ms,
        }
    }

    /// Makes all later requests depend on the updates in a token. After an error, nothing has changed.
    pub fn merge_token(
        &mut self,
        setup: &ClientSetup,
        verifier: &mut TokenVerifier,
        token: &SessionToken,
    ) -> Result<(), SessionError> {
        let claims = token.claims(setup.codec)?;
        verifier.admit(&claims, self.seen())?;

        self.dispatcher.observe(&Claim::merged(&claims, self.seen().len()));
        self.token_period = claims.iter().map(Claim::period).fold(self.token_period, Period::max);
        self.token_time = claims.iter().map(Claim::time).fold(self.token_time, TokenTime::max);
        Ok(())
    }

    pub fn token_time(&self) -> TokenTime {
        self.token_time
    }

    // ---- submission ----

    /// Checks that the replicas can process an operation.
    pub fn check_op(codec: Codec, op: &ErasedOp) -> Result<(), ClientError> {
        validate(op).map_err(ClientError::Invalid)?;
        // An immediate update waits for all members. Without a fence to replace it, one absent member would
        // block all later updates.
        if ErasedService::order(op) == Order::Immediate && ordered_fence(codec.service).is_none() {
            return Err(ClientError::NoFence);
        }
        check_request(codec.service, op).map_err(ClientError::UnencodableRequest)?;
        codec.admit(op).map_err(ClientError::TooLarge)
    }

    fn check_query(codec: Codec, query: &ErasedQuery) -> Result<(), ClientError> {
        check_request(codec.service, query).map_err(ClientError::UnencodableRequest)?;
        codec.admit(query).map_err(ClientError::TooLarge)
    }

    /// Queues an update or a query.
    pub fn submit_request(
        &mut self,
        cx: &mut SessionParts<'_>,
        id: OperationId,
        request: Request,
    ) -> Result<(), ClientError> {
        match &request {
            Request::Update(op) | Request::Independent(op) => Self::check_op(cx.setup.codec, op)?,
            Request::Query(query) => Self::check_query(cx.setup.codec, query)?,
            Request::Tell { .. } => unreachable!("programs exchange tokens instead"),
        }

        // The callers of a shared session are independent, so a query need not wait for another caller's
        // catch-up.
        if self.dispatcher.is_shared()
            && self.catch_up.is_some()
            && matches!(request, Request::Query(_))
            && !self.query_needs_catch_up(cx)
        {
            self.register(cx, id, Kind::Plain, Some(cx.deadline()));
            self.submit_or_hold(cx, id, request);
            return Ok(());
        }
        self.enqueue(cx, id, Task::Send(request), Kind::Plain, Some(cx.deadline()))
    }

    pub fn submit_persistent(
        &mut self,
        cx: &SessionParts<'_>,
        id: OperationId,
        op: ErasedOp,
    ) -> Result<(), ClientError> {
        Self::check_op(cx.setup.codec, &op)?;
        self.enqueue(cx, id, Task::Send(Request::Update(op)), Kind::Persistent, None)
    }

    /// Sends an update with an idempotency key, without catching up.
    ///
    /// The update's identifier is a digest that includes its dependencies, period and time. These must be
    /// equal in all retries, so they come only from the tokens and from `reuse`.
    pub fn submit_keyed(
        &mut self,
        cx: &mut SessionParts<'_>,
        id: OperationId,
        key: IdempotencyKey,
        op: ErasedOp,
        reuse: TokenReuse,
    ) -> Result<(), ClientError> {
        if !self.open.is_empty() || !self.dispatcher.is_empty() {
            return Err(ClientError::EarlierUpdatePending);
        }
        Self::check_op(cx.setup.codec, &op)?;

        let own_id = self.next_id();
        let time_ms = self.token_time.ms.saturating_add(reuse.age_ms.into());
        let version = key.version.unwrap_or(cx.setup.codec.service.version);
        let keyed_id = key.identifier(self.seen(), self.token_period, time_ms, version);

        self.dispatcher.restart(keyed_id, self.seen().clone());
        self.own_id = Some(own_id);
        self.register(cx, id, Kind::Plain, Some(cx.deadline()));

        let label = UpdateLabel { period: self.token_period, time_ms };
        let is_checked = reuse.is_checked && cx.setup.replaces_latest;
        let check = if is_checked { CheckState::Wanted } else { CheckState::Off };
        self.dispatcher.submit_keyed(cx, id, op, label, check);
        Ok(())
    }

    pub fn submit_catch_up(
        &mut self,
        cx: &SessionParts<'_>,
        id: OperationId,
        order: Option<Order>,
        scope: Scope,
    ) -> Result<(), ClientError> {
        self.enqueue(cx, id, Task::CatchUp(order, scope), Kind::Plain, Some(cx.deadline()))
    }

    pub fn submit_synchronize(
        &mut self,
        cx: &SessionParts<'_>,
        id: OperationId,
    ) -> Result<(), ClientError> {
        self.enqueue(cx, id, Task::Synchronize, Kind::Fence, Some(cx.deadline()))
    }

    pub fn submit_flush(
        &mut self,
        cx: &SessionParts<'_>,
        id: OperationId,
    ) -> Result<(), ClientError> {
        self.enqueue(cx, id, Task::Flush, Kind::Flush, Some(cx.deadline()))
    }

    pub fn submit_status(
        &mut self,
        cx: &SessionParts<'_>,
        id: OperationId,
        replicas: Option<Vec<ReplicaId>>,
        deadline: Duration,
    ) -> Result<(), ClientError> {
        let task = Task::Status(StatusRound::new(replicas, deadline));
        self.enqueue(cx, id, task, Kind::Status, Some(deadline))
    }

    fn enqueue(
        &mut self,
        cx: &SessionParts<'_>,
        id: OperationId,
        task: Task,
        kind: Kind,
        deadline: Option<Duration>,
    ) -> Result<(), ClientError> {
        if self.own_id.is_some() {
            return Err(ClientError::EarlierUpdatePending);
        }
        self.register(cx, id, kind, deadline);
        trace!(client = ?self.dispatcher.client_id(), operation = id.0, "queued an operation");
        self.queue.push_back((id, task));
        Ok(())
    }

    /// Sets the kind and the deadline of an operation.
    fn register(
        &mut self,
        cx: &SessionParts<'_>,
        id: OperationId,
        kind: Kind,
        deadline: Option<Duration>,
    ) {
        let awaits_allowance = cx.setup.allows_for_distance && kind != Kind::Status;
        self.insert(id, OpenOperation { kind, deadline, awaits_allowance, check: CheckState::Off });
    }

    fn insert(&mut self, id: OperationId, open: OpenOperation) {
        self.unregister(id);
        self.open.insert(id, open);
        self.deadlines.extend(open.deadline.map(|deadline| (deadline, id)));
    }

    /// Extends each expired deadline by the allowance for network latency, at most once per operation.
    fn add_allowances(&mut self, cx: &SessionParts<'_>) {
        let expired = self.deadlines.iter().take_while(|(deadline, _)| *deadline <= cx.now);
        for (deadline, id) in expired.copied().collect::<Vec<_>>() {
            let open @ OpenOperation { awaits_allowance: true, .. } = self.open[&id] else {
                continue;
            };
            let deadline = Some(deadline + latency_allowance(cx.replicas));
            self.insert(id, OpenOperation { deadline, awaits_allowance: false, ..open });
        }
    }

    fn unregister(&mut self, id: OperationId) -> Option<Kind> {
        let OpenOperation { kind, deadline, .. } = self.open.remove(&id)?;
        if let Some(deadline) = deadline {
            self.deadlines.remove(&(deadline, id));
        }
        Some(kind)
    }

    // ---- progress ----

    pub fn deadline(&self) -> Option<Duration> {
        let status_round = match self.queue.front() {
            Some((_, Task::Status(round))) => round.deadline(),
            _ => None,
        };
        let deadlines = [
            self.deadlines.first().map(|(deadline, _)| *deadline),
            self.catch_up.as_ref().map(CatchUp::deadline),
            self.dispatcher.deadline(),
            self.quorum_search.as_ref().map(|search| search.ends_at),
            status_round,
        ];
        deadlines.into_iter().flatten().min()
    }

    pub fn poll_completion(&mut self) -> Option<Completion> {
        self.completions.pop_front()
    }

    /// Collects results, runs the queue, and gives up the operations that cannot succeed any more.
    pub fn advance(&mut self, cx: &mut SessionParts<'_>) {
        while let Some(Completion { id, result, .. }) = self.dispatcher.poll_completion() {
            // A flush stays in the queue, because there can be further abandoned updates.
            if self.open[&id].kind != Kind::Flush {
                self.complete(id, result);
            }
        }

        loop {
            self.release_held(cx);
            while self.run_first(cx) {}
            self.refuse_held_without_quorum(cx);

            self.add_allowances(cx);
            let failed = self.failed(cx);
            if failed.is_empty() {
                return;
            }

            // Give up the latest operation first. Giving up an earlier one first would release the request
            // behind it, which would be sent even though it is about to fail too.
            for id in failed.into_iter().rev() {
                self.give_up(cx, id);
            }
        }
    }

    /// Handles a replica's reply. `value_ts` is the timestamp of that replica's applied updates, if the
    /// header has one that the session can trust.
    pub fn on_message(
        &mut self,
        cx: &mut SessionParts<'_>,
        replica: Contact,
        message: Message,
        value_ts: Option<&Timestamp>,
    ) {
        match message {
            Message::Refused { id, reason: Refusal::Outdated } => {
                // The update cannot be corrected without the timestamp, so we then ignore the refusal and let
                // the timer retry.
                if let Some(value_ts) = value_ts {
                    self.dispatcher.on_outdated(cx, replica, id, value_ts);
                }
                return;
            }
            Message::UpdateReply { id, ref ts, decided: None }
            | Message::QueryReply { id, ref ts, .. }
                if cx.setup.replaces_latest && self.dispatcher.awaits(id) =>
            {
                if let Some(value_ts) = value_ts {
                    // If this leaves claims to verify, they must also cover the reply. The session's token
                    // would otherwise have an unsigned part, and be rejected as forged.
                    let mut learnt = value_ts.clone();
                    learnt.merge(ts);
                    cx.verifier.on_catch_up(&learnt, self.seen());
                    self.dispatcher.observe(value_ts);
                }
                if let Some(recent) = &mut self.recent {
                    recent.on_reply(cx.now, replica);
                }
            }
            _ => {}
        }

        self.dispatcher.on_message(cx, replica, message);
    }

    /// Passes a status to the updates that wait for a member with a quorum.
    pub fn on_status(&mut self, cx: &mut SessionParts<'_>, replica: Contact, status: &Status) {
        if !cx.replicas.is_on_route(replica) || !cx.replicas.directory().takes_updates(replica) {
            return;
        }

        let has_quorum = cx.replicas.has_quorum(status);
        if let Some(search) = &mut self.quorum_search {
            *search.is_found.get_or_insert(false) |= has_quorum;
        }
        if has_quorum {
            self.dispatcher.on_quorum(cx, replica, &status.replica_ts);
        }
    }

    /// Fails the held ordered updates if no answering member reaches a quorum, because they would be refused
    /// anyway.
    ///
    /// Otherwise, one update that got stuck when a partition began would make all later ones wait for their
    /// full timeouts.
    fn refuse_held_without_quorum(&mut self, cx: &mut SessionParts<'_>) {
        let ended = self.quorum_search.take_if(|search| search.ends_at <= cx.now);
        if ended.is_some_and(|search| search.is_found == Some(false)) {
            for id in std::mem::take(&mut self.held_ordered).into_keys() {
                self.complete(id, Err(ClientError::Refused(Refusal::NoQuorum)));
            }
        }

        let first = self.held_ordered.values().next();
        if !first.is_some_and(|request| self.dispatcher.must_hold_back(request)) {
            self.quorum_search = None;
        } else if self.quorum_search.is_none() {
            self.quorum_search = Some(QuorumSearch { ends_at: cx.search_quorum(), is_found: None });
        }
    }

    /// Runs the first operation in the queue. Returns false if it has to wait, or if there is none.
    fn run_first(&mut self, cx: &mut SessionParts<'_>) -> bool {
        let Some((id, task)) = self.queue.pop_front() else { return false };
        match self.run(cx, id, task) {
            Ok(None) => true,
            Ok(Some(waiting)) => {
                self.queue.push_front((id, waiting));
                false
            }
            Err(error) => {
                self.catch_up = None;
                self.complete(id, Err(error));
                true
            }
        }
    }

    /// Runs a task as far as possible. Returns it if it has to wait.
    fn run(
        &mut self,
        cx: &mut SessionParts<'_>,
        id: OperationId,
        task: Task,
    ) -> Result<Option<Task>, ClientError> {
        match task {
            Task::Send(request) => {
                let is_prepared = match &request {
                    Request::Update(op) | Request::Independent(op) => {
                        self.prepare_update(cx, id, op)?
                    }
                    _ if self.catch_up.is_some() || self.query_needs_catch_up(cx) => {
                        self.poll_catch_up(cx, None, Scope::Site)?
                    }
                    _ => true,
                };
                if !is_prepared {
                    return Ok(Some(Task::Send(request)));
                }

                self.submit_or_hold(cx, id, request);
            }
            Task::CatchUp(order, scope) => {
                if !self.poll_catch_up(cx, order, scope)? {
                    return Ok(Some(task));
                }
                self.complete(id, Ok(Output::CaughtUp(self.context(cx.replicas, cx.verifier))));
            }
            Task::Synchronize => {
                let order =
                    ordered_fence(cx.setup.codec.service).map(|op| ErasedService::order(&op));
                let Some(applied) = self.find_latest(cx, order, Scope::Cluster)? else {
                    return Ok(Some(task));
                };

                let fence = required_fence(cx.setup.codec.service, cx.replicas)?;
                cx.verifier.on_catch_up(&applied, self.seen());
                self.dispatcher.observe(&applied);

                if let Some(fence) = fence {
                    Self::check_op(cx.setup.codec, &fence)?;
                    self.register(cx, id, Kind::Fence, Some(cx.deadline()));
                    return self.run(cx, id, Task::Send(Request::Update(fence)));
                }
                self.complete(id, Ok(Output::Done));
            }
            Task::Flush => {
                if self.dispatcher.await_abandoned(id) {
                    return Ok(Some(task));
                }
                let result = self.dispatcher.take_expired().map_or(Ok(Output::Done), Err);
                self.complete(id, result);
            }
            Task::Status(mut round) => {
                if !round.poll(cx) {
                    self.register(cx, id, Kind::Status, Some(round.ends_at(cx.replicas)));
                    return Ok(Some(Task::Status(round)));
                }
                self.complete(id, Ok(Output::Statuses(round.finish(cx.replicas))));
            }
        }
        Ok(None)
    }

    /// Hands a request to the dispatcher, or holds it back until the dispatcher can take it.
    fn submit_or_hold(&mut self, cx: &mut SessionParts<'_>, id: OperationId, request: Request) {
        if self.dispatcher.can_take(&request) {
            self.submit(cx, id, request);
        } else if is_ordered(&request) {
            self.held_ordered.insert(id, request);
        } else {
            self.held.insert(id, request);
        }
    }

    /// Hands the held requests to the dispatcher in their order, as far as it can take them.
    ///
    /// A request fails if its reply would come too late. Under lasting overload, the oldest request has
    /// always almost run out of time, so the replica would otherwise work only for callers that have given
    /// up.
    fn release_held(&mut self, cx: &mut SessionParts<'_>) {
        loop {
            let firsts = [self.held.first_entry(), self.held_ordered.first_entry()];
            let can_take = |request: &Request| {
                #[cfg(feature = "seeded-bugs")]
                if crate::seeded_bugs::RuntimeSwitch::ReleasesHeldEarly.is_active() {
                    return self.dispatcher.can_take(request) || self.dispatcher.is_awaited();
                }
                self.dispatcher.can_take(request)
            };
            let ready = firsts.into_iter().flatten().filter(|held| can_take(held.get()));
            let Some(next) = ready.min_by_key(|held| *held.key()) else { return };
            let (id, request) = next.remove_entry();

            let reply_at = cx.now + cx.replicas.response_time() * 3 / 2;
            if self.open[&id].deadline.is_some_and(|deadline| deadline < reply_at) {
                self.complete(id, Err(ClientError::Refused(Refusal::Overloaded)));
            } else {
                self.submit(cx, id, request);
            }
        }
    }

    fn submit(&mut self, cx: &mut SessionParts<'_>, id: OperationId, request: Request) {
        // Statuses from before this request must not be used to explain its failure. But keep them while
        // another request or a catch-up needs them.
        if !self.dispatcher.is_awaited() && self.catch_up.is_none() {
            cx.replicas.forget_statuses();
        }
        self.dispatcher.submit(cx, id, request, self.open[&id].check);
    }

    /// Begins or continues the catch-up that an update needs, if any. Returns whether it can be sent.
    ///
    /// An update replaces the values in its dependencies, so the session must fix these before it sends the
    /// first copy. If the replica chose them, a retry at another replica would replace different values.
    fn prepare_update(
        &mut self,
        cx: &mut SessionParts<'_>,
        id: OperationId,
        op: &ErasedOp,
    ) -> Result<bool, ClientError> {
        let order = ErasedService::order(op);
        let shares_catch_up = self.has_caught_up && Some(id) <= self.catch_up_serves;
        let replaces = cx.setup.replaces_latest && self.open[&id].kind != Kind::Fence;
        #[cfg(feature = "seeded-bugs")]
        let replaces = replaces && !crate::seeded_bugs::RuntimeSwitch::SkipsCatchUp.is_active();

        let needs_site =
            self.catch_up.as_ref().map_or(self.needs_catch_up(cx.setup), CatchUp::has_site_scope);
        if needs_site {
            return self.poll_catch_up(cx, Some(order), Scope::Site);
        }
        if !replaces || shares_catch_up {
            return Ok(true);
        }

        // If there is no receiver or a token was rejected, skip the catch-up and let the update fail in the
        // dispatcher. It then still consumes a request number, which the runtime's background sender expects
        // of each persistent update.
        let has_failed =
            cx.replicas.address_error().is_some() || cx.verifier.refutation().is_some();
        if has_failed && self.open[&id].kind == Kind::Persistent {
            self.catch_up = None;
            return Ok(true);
        }

        if self.catch_up.is_none()
            && may_be_checked(op)
            && let Some(replica) =
                self.recent.as_ref().and_then(|recent| recent.for_checked_update(cx))
        {
            cx.replicas.set_first_choice(Some(replica));
            self.open.entry(id).and_modify(|open| open.check = CheckState::Wanted);
            return Ok(true);
        }
        self.poll_catch_up(cx, Some(order), Scope::Nearest)
    }

    /// Begins or continues a catch-up. Returns whether the session has caught up.
    fn poll_catch_up(
        &mut self,
        cx: &mut SessionParts<'_>,
        order: Option<Order>,
        scope: Scope,
    ) -> Result<bool, ClientError> {
        if self.catch_up.is_none() {
            self.catch_up_serves = self.open.last_key_value().map(|(id, _)| *id);
            self.has_caught_up = false;
        }

        let Some(applied) = self.find_latest(cx, order, scope)? else { return Ok(false) };
        // Updates cannot share the catch-up of a query, which may have used a lagging read replica.
        self.has_caught_up = order.is_some();
        cx.verifier.on_catch_up(&applied, self.seen());
        self.dispatcher.observe(&applied);
        Ok(true)
    }

    /// Begins or continues the search for an up-to-date replica. Once it is found, selects it for the next
    /// request and returns the timestamp of its applied updates.
    fn find_latest(
        &mut self,
        cx: &mut SessionParts<'_>,
        order: Option<Order>,
        scope: Scope,
    ) -> Result<Option<Timestamp>, ClientError> {
        let seen = &self.dispatcher.state().ts;
        let catch_up =
            self.catch_up.get_or_insert_with(|| CatchUp::begin(cx, order, scope, seen.clone()));
        let Some((replica, applied)) = catch_up.poll(cx)? else { return Ok(None) };

        let peer = cx.replicas.address(replica);
        trace!(client = ?self.dispatcher.client_id(), ?peer, ?scope, "caught up with a replica");
        self.catch_up = None;
        self.has_ever_caught_up = true;
        if order == Some(Order::Causal) {
            self.recent = Some(RecentReplica::new(cx.now, replica));
        }
        cx.replicas.set_first_choice(Some(replica));
        Ok(Some(applied))
    }

    /// Returns the operations that have timed out, or can no longer succeed.
    fn failed(&self, cx: &SessionParts<'_>) -> BTreeSet<OperationId> {
        let mut failed: BTreeSet<_> = self.dispatcher.hopeless_operations(cx).collect();
        if cx.replicas.address_error().is_some() {
            // A status request is not bound to the route.
            let is_status = |id| {
                self.queue.iter().any(|(op, task)| *op == id && matches!(task, Task::Status(_)))
            };
            failed.extend(self.open.keys().filter(|id| !is_status(**id)));
        }

        failed.retain(|id| {
            self.open[id].kind != Kind::Persistent || !self.dispatcher.must_retry(*id)
        });

        let expired = self.deadlines.iter().take_while(|(deadline, _)| *deadline <= cx.now);
        failed.extend(expired.map(|(_, id)| *id));
        failed
    }

    // ---- results ----

    /// Ends an operation as if it had timed out. Does nothing if the operation has ended.
    pub fn give_up(&mut self, cx: &mut SessionParts<'_>, id: OperationId) {
        if !self.open.contains_key(&id) {
            return;
        }

        let mut error = ClientError::EarlierUpdatePending;
        if let Some(request) = self.held.remove(&id).or_else(|| self.held_ordered.remove(&id)) {
            if !self.dispatcher.must_hold_back(&request) {
                error = ClientError::Refused(Refusal::Overloaded);
            }
            error = cx.verifier.refutation().map_or(error, ClientError::Refused);
        }
        if let Ok(index) = self.queue.binary_search_by_key(&id, |(id, _)| *id) {
            if let Some((_, Task::Status(round))) = self.queue.remove(index) {
                return self.complete(id, Ok(Output::Statuses(round.finish(cx.replicas))));
            }
            if index == 0 && self.catch_up.take().is_some() {
                error = match cx.replicas.missing_dependencies(self.seen()) {
                    Some(missing) => ClientError::DependencyUnavailable(missing),
                    None => ClientError::TimedOut { tried: Vec::new() },
                };
            }
        }

        let sent_to = self.dispatcher.destinations(id);
        let error = self.dispatcher.give_up(cx, id).unwrap_or(error);
        if self.open[&id].kind == Kind::Flush && !error.had_no_effect() {
            self.dispatcher.take_expired();
        }

        let cause = if error.had_no_effect() { cx.replicas.address_error() } else { None };
        self.finish(Completion { id, result: Err(cause.unwrap_or(error)), sent_to });
    }

    /// Ends all operations, and begins the next incarnation, which has seen nothing.
    pub fn restart(&mut self, cx: &mut SessionParts<'_>, client: ClientId) {
        while let Some((&id, _)) = self.open.last_key_value() {
            self.give_up(cx, id);
        }
        self.end_keyed();

        self.has_ever_caught_up = false;
        self.token_period = 0;
        self.token_time = TokenTime::default();
        self.recent = None;

        let mut next = self.next_id();
        next.client = client;
        next.serial.incarnation += 1;
        #[cfg(feature = "seeded-bugs")]
        if crate::seeded_bugs::RuntimeSwitch::CountsLoans.is_active() {
            self.restart_count += 1;
            next.serial =
                chinwag_proto::causal::Serial { incarnation: 0, number: self.restart_count };
        }
        self.dispatcher.restart(next, cx.replicas.directory().membership().zero());
    }

    /// Restarts the session, and fails the open operations with [`ClientError::SessionLost`].
    pub fn on_session_lost(&mut self, cx: &mut SessionParts<'_>) {
        let earlier = self.completions.len();
        self.restart(cx, self.own_id.unwrap_or(self.next_id()).client);

        for completion in self.completions.range_mut(earlier..) {
            if let Err(error) = &mut completion.result {
                *error = ClientError::SessionLost { may_take_effect: !error.had_no_effect() };
            }
        }
    }

    /// Returns the results that no caller has received yet.
    pub fn completions(&mut self) -> impl Iterator<Item = &mut Completion> {
        self.completions.iter_mut()
    }

    fn complete(&mut self, id: OperationId, result: Result<Output, ClientError>) {
        self.finish(Completion::new(id, result));
    }

    fn finish(&mut self, Completion { id, result, sent_to }: Completion) {
        let result = match (self.unregister(id), result) {
            // The service may decline a fence, because it changes nothing anyway.
            (Some(Kind::Fence), Ok(_) | Err(ClientError::Declined(_))) => Ok(Output::Done),
            // A fence has no effect, whether it is applied later or not.
            (Some(Kind::Fence), Err(ClientError::OutcomeUnknown { .. })) => {
                Err(ClientError::NoQuorum)
            }
            (_, result) => result,
        };

        if let Err(error) = &result {
            // The client's number is also the first part of its request identifiers.
            let client = self.dispatcher.client_id().0;
            debug!(client = %format_args!("{client:x}"), error = error.redacted(), "an operation failed");
        }
        self.completions.push_back(Completion { id, result, sent_to });
    }

    /// Restores the session's own identifier once a keyed update has ended, and stops retrying that update.
    pub fn end_keyed(&mut self) {
        if self.open.is_empty()
            && let Some(own_id) = self.own_id.take()
        {
            self.dispatcher.restart(own_id, self.seen().clone());
        }
    }

    fn seen(&self) -> &Timestamp {
        &self.dispatcher.state().ts
    }

    fn next_id(&self) -> RequestId {
        self.dispatcher.id(self.dispatcher.state().next)
    }
}

/// Returns whether this operation may be sent as a checked update, instead of catching up first.
///
/// An ordered update may not, because the leader decides it later. Neither may an update with a time to live:
/// it needs a member's time from after the start of the call, or its value could expire early.
pub(super) fn may_be_checked(op: &ErasedOp) -> bool {
    ErasedService::order(op) == Order::Causal && !ErasedService::may_set_deadline(op)
}

pub(super) fn latency_allowance(replicas: &Replicas) -> Duration {
    replicas.longest_round_trip() * TIMEOUT_ROUND_TRIPS
}

/// Returns the fence of the service. A causal operation cannot serve as one.
fn ordered_fence(service: &ServiceVTable) -> Option<ErasedOp> {
    service.fence().filter(|fence| ErasedService::order(fence) != Order::Causal)
}

/// Returns the update that a fresh read needs after the session has caught up.
///
/// A service without a fence needs none if all members have just reported that no ordered update
/// exists. Otherwise the error is [`ClientError::NoFence`].
fn required_fence(
    service: &ServiceVTable,
    replicas: &Replicas,
) -> Result<Option<ErasedOp>, ClientError> {
    let mut members = replicas.directory().members();
    let has_no_ordered_update =
        |replica| replicas.status(replica).is_some_and(|status| status.replica_ts.ordered() == 0);
    match ordered_fence(service) {
        None if !members.all(has_no_ordered_update) => Err(ClientError::NoFence),
        fence => Ok(fence),
    }
}
