//! Takes each operation of a session from its submission to its result. This file enforces the order and the
//! deadlines, and leaves sending and retrying to `dispatcher.rs`.
//!
//! An open operation passes through up to three places:
//!
//! 1. **The queue,** until the earlier operations have left it. The first one may *catch up*, which adds a
//!    replica's applied updates to the session's dependencies (`catch_up.rs`), or may only ask for statuses
//!    (`status_round.rs`).
//! 2. **The held requests,** in a shared session, while too many requests are in flight or while an earlier
//!    update is abandoned. An update is *abandoned* if its caller has given up while it may still take
//!    effect.
//! 3. **The dispatcher,** until a reply arrives. `attempts.rs` has the retry timer and the backoff of one
//!    request, `attempts_table.rs` indexes these timers, and `waiters.rs` has the callers.
//!
//! A *keyed* update has an idempotency key. A *checked* update skips the catch-up (`checked_updates.rs`). A
//! *persistent* update has no deadline. An *ordered* update goes through consensus, and a *fence* is an
//! ordered update without effect, which a fresh read sends first. A *flush* waits for the abandoned updates.

mod attempts;
mod attempts_table;
mod catch_up;
mod checked_updates;
mod dispatcher;
mod status_round;
mod waiters;

pub use catch_up::Scope;

use self::{
    catch_up::{CatchUp, CaughtUp},
    checked_updates::RecentReplica,
    dispatcher::{Dispatcher, is_ordered},
    status_round::StatusRound,
};
use crate::{
    client::{
        CausalContext, ClientError, ClientSetup, Completion, Contact, IdempotencyKey, OperationId,
        Output, Replicas, Route, SessionKind, SessionParts, TIMEOUT_ROUND_TRIPS, TokenReuse,
        TokenVerifier, UnavailableDependencies,
    },
    protocol::{
        ErasedOp, ErasedQuery, ErasedService, Message, Request, ServiceVTable, check_request,
        validate,
    },
    wire::{Claim, Codec, Explanation, SessionError, SessionToken, Status, TokenTime},
};
use chinwag_proto::{
    Refusal,
    causal::{ClientId, ReplicaId, RequestId, Timestamp, UpdateLabel},
    membership::Period,
    node::CheckState,
    service::{Order, Service},
};
use chinwag_service::store::Store;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};
use tracing::{debug, trace};

/// The open operations of a session, apart from those that wait for a notification.
pub(super) struct Requests {
    dispatcher: Dispatcher,
    /// All operations without a result. Each is in exactly one of `queue`, `held`, `held_ordered` and
    /// `flushes`, or waits in the dispatcher. Only the first flush does both.
    open: BTreeMap<OperationId, OpenOperation>,
    /// The deadlines in `open`, in the order of time.
    deadlines: BTreeSet<Deadline>,
    /// The operations that have not handed on a request yet, in the order of submission. Only the first one
    /// runs, so a catch-up or a round of status requests delays all that are behind it.
    queue: VecDeque<Queued>,
    /// The queries and causal updates that have left the queue, but that the dispatcher cannot take yet.
    held: BTreeMap<OperationId, Request>,
    /// The ordered updates that the dispatcher cannot take yet. They are separate because they can wait for a
    /// quorum, and other requests must then overtake them.
    held_ordered: BTreeMap<OperationId, Request>,
    /// The flushes that have left the queue. They do not wait there, because an ordered update can stay
    /// undecided as long as a partition lasts, and other callers must be served meanwhile.
    flushes: VecDeque<OperationId>,
    /// `Some` while ordered updates wait for one with an unknown outcome.
    quorum_search: Option<QuorumSearch>,
    /// The results that the caller has not taken yet.
    completions: VecDeque<Completion>,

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
    /// Whether the time of new updates comes from a member, and not from the local clock.
    has_members_time: bool,

    /// The identifier of the session's next request, saved while a keyed update uses the identifier of its
    /// key.
    own_id: Option<RequestId>,
    /// The latest deduplication period in the session tokens that were merged since the last restart.
    token_period: Period,
    /// The latest time in these tokens.
    token_time: TokenTime,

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

/// The time at which an open operation fails.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Deadline {
    at: Duration,
    id: OperationId,
}

/// A round of status requests that finds out whether any member could accept the held ordered updates.
struct QuorumSearch {
    ends_at: Duration,
    /// Whether any member has answered.
    has_answer: bool,
    /// Whether one of the members that have answered reaches a quorum.
    has_quorum: bool,
}

/// The kinds of operations that differ in how they time out or report their result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Plain,
    /// An update that the session retries until it has a result, however long that takes.
    Persistent,
    /// The preparation of a fresh read, which reports only whether it has succeeded.
    Fence,
    /// A wait for all abandoned updates, which fails unless they have taken effect.
    Flush,
    /// A wait for all abandoned updates, which leaves their failures to the next flush.
    Drain,
    /// A round of status requests, which extends its deadline for network latency by itself.
    Status,
}

/// An operation in the queue.
struct Queued {
    id: OperationId,
    task: Task,
}

/// The next step of an operation in the queue.
enum Task {
    /// Catch up if necessary, and hand the request to the dispatcher.
    Send(Request),
    /// Catch up for an update of this order, or for a query if it is `None`.
    CatchUp { order: Option<Order>, scope: Scope },
    /// Catch up until the session has seen these updates.
    CatchUpWith(Timestamp),
    /// Catch up with the whole cluster, and then send a fence.
    Synchronize,
    /// Wait for the abandoned updates.
    Flush,
    /// Collect the statuses of replicas.
    Status(StatusRound),
}

/// How far the first operation in the queue has got.
enum Progress {
    /// The operation has ended, or has handed on its request.
    LeftQueue,
    /// The operation continues with this task after the next input.
    Waits(Task),
}

impl Requests {
    /// Creates the requests of a session that has seen `seen`.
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
            flushes: VecDeque::new(),
            quorum_search: None,
            catch_up: None,
            catch_up_serves: None,
            has_caught_up: false,
            has_ever_caught_up: false,
            own_id: None,
            has_members_time: false,
            token_period: 0,
            token_time: TokenTime::default(),
            recent: None,
            completions: VecDeque::new(),
        }
    }

    /// Returns the dispatcher, which has the protocol's state of the session.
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

    /// Returns the number of requests that wait until the dispatcher can take them.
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

    /// Returns whether an update would have to catch up with the nearby members first. Only the first one of
    /// a session that has seen nothing does.
    pub fn needs_catch_up(&self, setup: &ClientSetup) -> bool {
        let has_seen_nothing = self.seen().weight() == 0;
        setup.builds_on_latest && has_seen_nothing && !self.dispatcher.has_update()
    }

    /// Returns what another session of this process needs to continue from this one.
    pub fn context(&self, replicas: &Replicas, verifier: &TokenVerifier) -> CausalContext {
        CausalContext {
            seen: self.seen().clone(),
            replica: replicas.first_choice().and_then(|replica| replicas.address(replica)),
            configuration: replicas.directory().known_configuration().cloned(),
            issuer: verifier.issuer(),
            period: self.dispatcher.state().label.period,
            time_ms: self.has_members_time.then_some(self.dispatcher.state().label.time_ms),
            watched: None,
            delegation: None,
        }
    }

    /// Sets the time that new updates carry, and says whether it comes from a member.
    pub fn set_time(&mut self, time_ms: u64, is_from_member: bool) {
        self.dispatcher.set_time(time_ms);
        self.has_members_time = is_from_member;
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
        for claim in &claims {
            self.token_period = self.token_period.max(claim.period());
            self.token_time = self.token_time.max(claim.time());
        }
        Ok(())
    }

    /// Returns the latest time in the tokens that were merged since the last restart.
    pub fn token_time(&self) -> TokenTime {
        self.token_time
    }

    /// Checks the invariants that hold after [`Requests::advance`].
    pub fn assert_invariants(&self) {
        let is_flushing = !self.flushes.is_empty();
        let places = self.queue.len()
            + self.held_count()
            + self.flushes.len()
            + self.dispatcher.awaited_count();
        assert_eq!(
            places,
            self.open.len() + usize::from(is_flushing),
            "an operation would never end, or would end twice"
        );

        assert!(self.deadlines.len() <= self.open.len(), "a deadline has outlived its operation");
        assert!(
            self.catch_up.is_none() || !self.queue.is_empty(),
            "a catch-up has outlived its operation"
        );
        assert!(
            self.own_id.is_none() || self.open.len() == 1,
            "another operation would use the identifier of an idempotency key"
        );
        assert!(
            self.dispatcher.is_shared() || self.held_count() == 0,
            "only a shared session holds requests back"
        );

        self.dispatcher.assert_invariants();
    }

    // ---- submission ----

    /// Checks that the replicas can process an update.
    pub fn check_op(codec: Codec, op: &ErasedOp) -> Result<(), ClientError> {
        validate(op).map_err(ClientError::Invalid)?;

        // An immediate update waits for all members. Without a fence to replace it, one absent member would
        // block all later updates.
        if ErasedService::order(op) == Order::Immediate && ordered_fence(codec.service).is_none() {
            return Err(ClientError::NoFence);
        }

        // Each valid operation of the store passes, and the check would copy its value three times.
        if !codec.service.is::<Store>() {
            check_request(codec.service, op).map_err(ClientError::UnencodableRequest)?;
        }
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
        let is_independent_query =
            self.dispatcher.is_shared() && matches!(request, Request::Query(_));
        if is_independent_query && self.catch_up.is_some() && !self.query_needs_catch_up(cx) {
            self.register(cx, id, Kind::Plain, Some(cx.deadline()));
            self.submit_or_hold(cx, id, request);
            return Ok(());
        }

        self.enqueue(cx, id, Task::Send(request), Kind::Plain, Some(cx.deadline()))
    }

    /// Queues an update without a deadline.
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
        // The dispatcher is about to change its identity, and would then ignore replies to other requests.
        if !self.open.is_empty() || !self.dispatcher.is_empty() {
            return Err(ClientError::EarlierUpdatePending);
        }
        Self::check_op(cx.setup.codec, &op)?;

        let time_ms = self.token_time.ms.saturating_add(reuse.age_ms.into());
        let version = key.version.unwrap_or(cx.setup.codec.service.compatible_since);
        let keyed_id = key.identifier(self.seen(), self.token_period, time_ms, version);

        // `end_keyed` returns to the session's own identifier.
        self.own_id = Some(self.next_id());
        self.dispatcher.restart(keyed_id, self.seen().clone());
        self.register(cx, id, Kind::Plain, Some(cx.deadline()));

        let label = UpdateLabel { period: self.token_period, time_ms };
        let is_checked = reuse.is_checked && cx.setup.replaces_latest;
        let check = if is_checked { CheckState::Wanted } else { CheckState::Off };
        self.dispatcher.submit_keyed(cx, id, op, label, check);
        Ok(())
    }

    /// Queues a catch-up for an update of this order, or for a query if it is `None`.
    pub fn submit_catch_up(
        &mut self,
        cx: &SessionParts<'_>,
        id: OperationId,
        order: Option<Order>,
        scope: Scope,
    ) -> Result<(), ClientError> {
        self.enqueue(cx, id, Task::CatchUp { order, scope }, Kind::Plain, Some(cx.deadline()))
    }

    /// Queues a catch-up with the updates in the context of a causal update.
    pub fn submit_catch_up_with(
        &mut self,
        cx: &SessionParts<'_>,
        id: OperationId,
        context: Timestamp,
    ) -> Result<(), ClientError> {
        self.enqueue(cx, id, Task::CatchUpWith(context), Kind::Plain, Some(cx.deadline()))
    }

    /// Returns the context of an update, if the session has not seen all of it.
    pub fn missing_context<'a>(&self, op: &'a ErasedOp) -> Option<&'a Timestamp> {
        (ErasedService::STORE_HOOKS.context)(op).filter(|context| !self.seen().covers(context))
    }

    /// Queues the preparation of a fresh read.
    pub fn submit_synchronize(
        &mut self,
        cx: &SessionParts<'_>,
        id: OperationId,
    ) -> Result<(), ClientError> {
        self.enqueue(cx, id, Task::Synchronize, Kind::Fence, Some(cx.deadline()))
    }

    /// Queues a wait for the abandoned updates.
    pub fn submit_flush(
        &mut self,
        cx: &SessionParts<'_>,
        id: OperationId,
    ) -> Result<(), ClientError> {
        self.enqueue(cx, id, Task::Flush, Kind::Flush, Some(cx.deadline()))
    }

    /// Queues a wait for the abandoned updates that does not report how they have ended.
    pub fn submit_drain(
        &mut self,
        cx: &SessionParts<'_>,
        id: OperationId,
    ) -> Result<(), ClientError> {
        self.enqueue(cx, id, Task::Flush, Kind::Drain, Some(cx.deadline()))
    }

    /// Queues a round of status requests to these replicas, or to all if it is `None`. The round ends after
    /// `wait` with the statuses that have arrived.
    pub fn submit_status(
        &mut self,
        cx: &SessionParts<'_>,
        id: OperationId,
        replicas: Option<Vec<ReplicaId>>,
        wait: Duration,
    ) -> Result<(), ClientError> {
        let deadline = cx.now.saturating_add(wait);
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
        // A keyed update has the dispatcher to itself.
        if self.own_id.is_some() {
            return Err(ClientError::EarlierUpdatePending);
        }
        assert!(self.queue.back().is_none_or(|last| last.id < id), "the queue must stay sorted");

        self.register(cx, id, kind, deadline);
        trace!(client = ?self.dispatcher.client_id(), operation = id.0, "queued an operation");
        self.queue.push_back(Queued { id, task });
        Ok(())
    }

    // ---- deadlines ----

    /// Returns when to call [`Requests::advance`] and [`Dispatcher::on_timeout`], unless a reply comes first.
    pub fn deadline(&self) -> Option<Duration> {
        let status_round = match self.queue.front() {
            Some(Queued { task: Task::Status(round), .. }) => round.deadline(),
            _ => None,
        };
        let deadlines = [
            self.deadlines.first().map(|deadline| deadline.at),
            self.catch_up.as_ref().map(CatchUp::deadline),
            self.dispatcher.deadline(),
            self.quorum_search.as_ref().map(|search| search.ends_at),
            status_round,
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Sets the kind and the deadline of an operation, which may be open already.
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

    /// Adds or replaces an open operation, and keeps `deadlines` in step.
    fn insert(&mut self, id: OperationId, open: OpenOperation) {
        self.remove(id);

        self.open.insert(id, open);
        if let Some(at) = open.deadline {
            self.deadlines.insert(Deadline { at, id });
        }
    }

    /// Removes an open operation together with its deadline.
    fn remove(&mut self, id: OperationId) -> Option<OpenOperation> {
        let open = self.open.remove(&id)?;
        if let Some(at) = open.deadline {
            let was_indexed = self.deadlines.remove(&Deadline { at, id });
            assert!(was_indexed, "an operation would never have timed out");
        }
        Some(open)
    }

    /// Returns the deadlines that have passed.
    fn expired(&self, now: Duration) -> Vec<Deadline> {
        self.deadlines.iter().take_while(|deadline| deadline.at <= now).copied().collect()
    }

    /// Extends each expired deadline by the allowance for network latency, at most once per operation.
    fn add_allowances(&mut self, cx: &SessionParts<'_>) {
        for Deadline { at, id } in self.expired(cx.now) {
            let open = self.open[&id];
            if open.awaits_allowance {
                let deadline = Some(at + latency_allowance(cx.replicas));
                self.insert(id, OpenOperation { deadline, awaits_allowance: false, ..open });
            }
        }
    }

    // ---- progress ----

    /// Collects results, runs the queue, and gives up the operations that cannot succeed any more.
    pub fn advance(&mut self, cx: &mut SessionParts<'_>) {
        while let Some(Completion { id, result, .. }) = self.dispatcher.poll_completion() {
            // A flush continues, because there can be further abandoned updates.
            if !matches!(self.open[&id].kind, Kind::Flush | Kind::Drain) {
                self.complete(id, result);
            }
        }

        // Giving up one operation can unblock others, so repeat until none fails.
        loop {
            self.release_held(cx);
            self.run_queue(cx);
            self.run_flushes();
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
        explanation: Option<Explanation>,
    ) {
        // The replica has applied updates that a checked update has missed, and `value_ts` names them.
        // Without that timestamp we cannot correct the update, so we ignore the refusal and let the timer
        // retry.
        if let Message::Refused { id, reason: Refusal::Outdated } = message {
            if let Some(value_ts) = value_ts {
                self.dispatcher.on_outdated(cx, replica, id, value_ts);
            }
            return;
        }

        // The reply to a query or a causal update serves as a catch-up, so that the next update can be a
        // checked one.
        if let Message::UpdateReply { id, ts, decided: None } | Message::QueryReply { id, ts, .. } =
            &message
            && cx.setup.replaces_latest
            && self.dispatcher.awaits(*id)
        {
            if let Some(value_ts) = value_ts {
                // `before_merge` may keep its argument as a claim to verify, so that must also cover the
                // reply's own timestamp. The session's token would otherwise have an unsigned part, and be
                // rejected as forged.
                let mut learnt = value_ts.clone();
                learnt.merge(ts);
                cx.verifier.before_merge(&learnt, self.seen());
                self.dispatcher.observe(value_ts);
            }
            if let Some(recent) = &mut self.recent {
                recent.on_reply(cx.now, replica);
            }
        }

        self.dispatcher.on_message(cx, replica, message, explanation);
    }

    /// Passes a status to the updates that wait for a member with a quorum.
    pub fn on_status(&mut self, cx: &mut SessionParts<'_>, replica: Contact, status: &Status) {
        let may_get_updates =
            cx.replicas.is_on_route(replica) && cx.replicas.directory().takes_updates(replica);
        if !may_get_updates {
            return;
        }

        let has_quorum = cx.replicas.has_quorum(status);
        if let Some(search) = &mut self.quorum_search {
            search.has_answer = true;
            search.has_quorum |= has_quorum;
        }
        if has_quorum {
            self.dispatcher.on_quorum(cx, replica, &status.replica_ts);
        }
    }

    /// Runs the operations in the queue, until one has to wait.
    fn run_queue(&mut self, cx: &mut SessionParts<'_>) {
        while let Some(Queued { id, task }) = self.queue.pop_front() {
            match self.run(cx, id, task) {
                Ok(Progress::LeftQueue) => {}
                Ok(Progress::Waits(task)) => {
                    self.queue.push_front(Queued { id, task });
                    return;
                }
                Err(error) => {
                    self.catch_up = None;
                    self.complete(id, Err(error));
                }
            }
        }
    }

    /// Runs the task of an operation as far as possible.
    fn run(
        &mut self,
        cx: &mut SessionParts<'_>,
        id: OperationId,
        task: Task,
    ) -> Result<Progress, ClientError> {
        match task {
            Task::Send(request) => self.run_send(cx, id, request),
            Task::CatchUp { order, scope } => {
                let has_caught_up = self.poll_catch_up(cx, order, scope)?;
                if !has_caught_up {
                    return Ok(Progress::Waits(task));
                }

                let context = Box::new(self.context(cx.replicas, cx.verifier));
                self.complete(id, Ok(Output::CaughtUp(context)));
                Ok(Progress::LeftQueue)
            }
            Task::CatchUpWith(ref context) => {
                if !self.poll_context(cx, context)? {
                    return Ok(Progress::Waits(task));
                }

                let context = Box::new(self.context(cx.replicas, cx.verifier));
                self.complete(id, Ok(Output::CaughtUp(context)));
                Ok(Progress::LeftQueue)
            }
            Task::Synchronize => self.run_synchronize(cx, id),
            Task::Flush => {
                self.flushes.push_back(id);
                Ok(Progress::LeftQueue)
            }
            Task::Status(mut round) => {
                let have_all_answered = round.poll(cx);
                if !have_all_answered {
                    // The end moves as the session measures the round trips.
                    self.register(cx, id, Kind::Status, Some(round.ends_at(cx.replicas)));
                    return Ok(Progress::Waits(Task::Status(round)));
                }

                self.complete(id, Ok(Output::Statuses(round.finish(cx.replicas))));
                Ok(Progress::LeftQueue)
            }
        }
    }

    /// Lets the first flush wait for an abandoned update, or ends all flushes if there is none.
    fn run_flushes(&mut self) {
        let Some(&first) = self.flushes.front() else { return };
        if self.dispatcher.await_abandoned(first) {
            return;
        }

        let has_flush = self.flushes.iter().any(|id| self.open[id].kind == Kind::Flush);
        if has_flush && let Some(error) = self.dispatcher.take_failure() {
            self.fail_flushes(&error);
        }
        for id in std::mem::take(&mut self.flushes) {
            self.complete(id, Ok(Output::Done));
        }
    }

    /// Ends all flushes with the error of an update for which they have all waited.
    fn fail_flushes(&mut self, error: &ClientError) {
        for id in std::mem::take(&mut self.flushes) {
            if self.open[&id].kind == Kind::Flush {
                self.complete(id, Err(error.clone()));
            } else {
                self.flushes.push_back(id);
            }
        }
    }

    /// Hands on an update or a query, once it has caught up as far as it needs to.
    fn run_send(
        &mut self,
        cx: &mut SessionParts<'_>,
        id: OperationId,
        request: Request,
    ) -> Result<Progress, ClientError> {
        let is_prepared = match &request {
            Request::Update(op) | Request::Independent(op) => self.prepare_update(cx, id, op)?,
            Request::Query(_) | Request::Tell { .. } => self.prepare_query(cx)?,
        };
        if !is_prepared {
            return Ok(Progress::Waits(Task::Send(request)));
        }

        self.submit_or_hold(cx, id, request);
        Ok(Progress::LeftQueue)
    }

    /// Prepares a fresh read. The catch-up finds the causal updates of all reachable replicas, and the fence
    /// follows every ordered update that was acknowledged before.
    fn run_synchronize(
        &mut self,
        cx: &mut SessionParts<'_>,
        id: OperationId,
    ) -> Result<Progress, ClientError> {
        let service = cx.setup.codec.service;
        let order = ordered_fence(service).map(|fence| ErasedService::order(&fence));
        let Some(applied) = self.find_latest(cx, order, Scope::Cluster)? else {
            return Ok(Progress::Waits(Task::Synchronize));
        };

        let fence = required_fence(service, cx.replicas)?;
        self.depend_on(cx, &applied);

        let Some(fence) = fence else {
            self.complete(id, Ok(Output::Done));
            return Ok(Progress::LeftQueue);
        };
        Self::check_op(cx.setup.codec, &fence)?;

        // The fence gets a full timeout of its own, however long the catch-up has taken.
        self.register(cx, id, Kind::Fence, Some(cx.deadline()));
        self.run_send(cx, id, Request::Update(fence))
    }

    // ---- catching up ----

    /// Begins or continues the catch-up that a query needs, if any. Returns whether it can be sent.
    fn prepare_query(&mut self, cx: &mut SessionParts<'_>) -> Result<bool, ClientError> {
        if self.catch_up.is_none() && !self.query_needs_catch_up(cx) {
            return Ok(true);
        }
        self.poll_catch_up(cx, None, Scope::Site)
    }

    /// Returns whether a query would have to catch up first. It does not if the caller has passed a token or
    /// chosen a replica, because that already determines what the answer must reflect.
    fn query_needs_catch_up(&self, cx: &SessionParts<'_>) -> bool {
        let is_unconstrained =
            cx.setup.kind == SessionKind::Own && cx.replicas.route() == Route::Fastest;
        is_unconstrained && !self.has_ever_caught_up && self.needs_catch_up(cx.setup)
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
        let kind = self.open[&id].kind;

        // An update replaces only what both its context and its dependencies cover.
        let missing_context = self.missing_context(op);
        #[cfg(feature = "seeded-bugs")]
        let missing_context = missing_context
            .filter(|_| !crate::seeded_bugs::RuntimeSwitch::IgnoresContext.is_active());
        if let Some(context) = missing_context {
            return self.poll_context(cx, context);
        }

        // The first update of a session catches up with the whole site. Once that has begun, it continues
        // even if the session sees something meanwhile.
        let needs_site = match &self.catch_up {
            Some(catch_up) => catch_up.has_site_scope(),
            None => self.needs_catch_up(cx.setup),
        };
        if needs_site {
            return self.poll_catch_up(cx, Some(order), Scope::Site);
        }

        // Later updates catch up only to replace their replica's values, and a fence replaces none.
        let replaces_latest = cx.setup.replaces_latest && kind != Kind::Fence;
        #[cfg(feature = "seeded-bugs")]
        let replaces_latest =
            replaces_latest && !crate::seeded_bugs::RuntimeSwitch::SkipsCatchUp.is_active();
        // A deadline must count from a member's time, which a status tells. A search that has begun must end.
        let needs_time = (!self.has_members_time || self.catch_up.is_some())
            && ErasedService::may_set_deadline(op);
        if !replaces_latest && !needs_time {
            return Ok(true);
        }

        // A catch-up that began after this update was submitted has found all that the update must replace.
        let is_served = self.has_caught_up && self.catch_up_serves.is_some_and(|last| id <= last);
        if replaces_latest && is_served {
            return Ok(true);
        }

        // If there is no receiver or a token was rejected, skip the catch-up and let the update fail in the
        // dispatcher. It then still consumes a request number, which the runtime's background sender expects
        // of each persistent update.
        let must_fail = cx.replicas.address_error().is_some() || cx.verifier.refutation().is_some();
        if must_fail && kind == Kind::Persistent {
            self.catch_up = None;
            return Ok(true);
        }

        if !replaces_latest {
            return Ok(self.find_latest(cx, Some(order), Scope::Nearest)?.is_some());
        }

        // A busy session saves the round trip, and lets its replica check that it has missed no value.
        if self.catch_up.is_none()
            && may_be_checked(op)
            && let Some(recent) = &self.recent
            && let Some(replica) = recent.for_checked_update(cx)
        {
            cx.replicas.set_first_choice(Some(replica));
            self.open.get_mut(&id).expect("a queued operation is open").check = CheckState::Wanted;
            return Ok(true);
        }

        self.poll_catch_up(cx, Some(order), Scope::Nearest)
    }

    /// Begins or continues the search for a member that has applied the updates in a context. Returns whether
    /// the session has now seen them.
    ///
    /// The session never adopts the context itself. Nobody has signed it, and a number that is too high would
    /// block all later requests.
    fn poll_context(
        &mut self,
        cx: &mut SessionParts<'_>,
        context: &Timestamp,
    ) -> Result<bool, ClientError> {
        let seen = &self.dispatcher.state().ts;
        self.catch_up
            .get_or_insert_with(|| CatchUp::with_context(cx, seen.clone(), context.clone()));

        let Some(applied) = self.find_latest(cx, Some(Order::Causal), Scope::Cluster)? else {
            return Ok(false);
        };
        self.depend_on(cx, &applied);
        Ok(true)
    }

    /// Begins or continues a catch-up for an update of this order, or for a query if it is `None`. Returns
    /// whether the session has caught up.
    fn poll_catch_up(
        &mut self,
        cx: &mut SessionParts<'_>,
        order: Option<Order>,
        scope: Scope,
    ) -> Result<bool, ClientError> {
        let is_beginning = self.catch_up.is_none();
        if is_beginning {
            self.catch_up_serves = self.open.keys().next_back().copied();
            self.has_caught_up = false;
        }

        let Some(applied) = self.find_latest(cx, order, scope)? else { return Ok(false) };

        // Updates cannot share the catch-up of a query, which may have used a lagging read replica.
        self.has_caught_up = order.is_some();
        self.depend_on(cx, &applied);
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
        let Some(CaughtUp { replica, applied }) = catch_up.poll(cx, seen)? else { return Ok(None) };

        let peer = cx.replicas.address(replica);
        trace!(client = ?self.dispatcher.client_id(), ?peer, ?scope, "caught up with a replica");
        self.catch_up = None;
        self.has_ever_caught_up = true;

        // Only a replica that was selected for a causal update is known to suit the checked ones after it.
        if order == Some(Order::Causal) {
            self.recent = Some(RecentReplica::new(cx.now, replica));
        }
        cx.replicas.set_first_choice(Some(replica));
        Ok(Some(applied))
    }

    /// Adds the updates that a catch-up has found to the session's dependencies.
    fn depend_on(&mut self, cx: &mut SessionParts<'_>, applied: &Timestamp) {
        cx.verifier.before_merge(applied, self.seen());
        self.dispatcher.observe(applied);
    }

    // ---- held requests ----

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
    fn release_held(&mut self, cx: &mut SessionParts<'_>) {
        while let Some(id) = self.next_to_release() {
            let request = self.take_held(id).expect("the request is held");

            // Under lasting overload, the oldest request has always almost run out of time. If we sent it
            // anyway, the replica would work only for callers that have given up. So we fail a request whose
            // reply would come too late.
            let reply_at = cx.now + cx.replicas.response_time() * 3 / 2;
            let open = self.open[&id];
            let allowance =
                if open.awaits_allowance { latency_allowance(cx.replicas) } else { Duration::ZERO };
            let is_too_late =
                open.deadline.is_some_and(|deadline| deadline.saturating_add(allowance) < reply_at);
            if is_too_late {
                self.complete(id, Err(ClientError::Refused(Refusal::Overloaded)));
            } else {
                self.submit(cx, id, request);
            }
        }
    }

    /// Returns the oldest held request that the dispatcher can take now. All requests of one list wait for
    /// the same reasons, so only the first of each matters.
    fn next_to_release(&self) -> Option<OperationId> {
        let mut ready = Vec::new();
        for held in [&self.held, &self.held_ordered] {
            let Some((&id, request)) = held.first_key_value() else { continue };

            let can_take = self.dispatcher.can_take(request);
            #[cfg(feature = "seeded-bugs")]
            let can_take = can_take
                || (crate::seeded_bugs::RuntimeSwitch::ReleasesHeldEarly.is_active()
                    && self.dispatcher.is_awaited());
            if can_take {
                ready.push(id);
            }
        }
        ready.into_iter().min()
    }

    fn take_held(&mut self, id: OperationId) -> Option<Request> {
        self.held.remove(&id).or_else(|| self.held_ordered.remove(&id))
    }

    /// Fails the held ordered updates if no answering member reaches a quorum, because they would be refused
    /// anyway.
    ///
    /// Otherwise, one update that got stuck when a partition began would make all later ones wait for their
    /// full timeouts.
    fn refuse_held_without_quorum(&mut self, cx: &mut SessionParts<'_>) {
        if let Some(search) = &self.quorum_search
            && search.ends_at <= cx.now
        {
            // Without any answer, we know nothing about the quorum.
            let lacks_quorum = search.has_answer && !search.has_quorum;
            self.quorum_search = None;

            if lacks_quorum {
                for id in std::mem::take(&mut self.held_ordered).into_keys() {
                    self.complete(id, Err(ClientError::Refused(Refusal::NoQuorum)));
                }
            }
        }

        // Search again and again, as long as an ordered update waits for an abandoned one.
        let first = self.held_ordered.values().next();
        let needs_search = first.is_some_and(|request| self.dispatcher.must_hold_back(request));
        if !needs_search {
            self.quorum_search = None;
        } else if self.quorum_search.is_none() {
            let ends_at = cx.search_quorum();
            self.quorum_search =
                Some(QuorumSearch { ends_at, has_answer: false, has_quorum: false });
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

    // ---- results ----

    /// Returns the next operation that has ended.
    pub fn poll_completion(&mut self) -> Option<Completion> {
        self.completions.pop_front()
    }

    /// Returns the results that no caller has received yet.
    pub fn completions(&mut self) -> impl Iterator<Item = &mut Completion> {
        self.completions.iter_mut()
    }

    /// Ends an operation as if it had timed out. Does nothing if the operation has ended.
    pub fn give_up(&mut self, cx: &mut SessionParts<'_>, id: OperationId) {
        let Some(&OpenOperation { kind, .. }) = self.open.get(&id) else { return };

        // Unless we find a more specific cause below, the operation has waited behind another one.
        let mut error = ClientError::EarlierUpdatePending;

        if let Some(request) = self.take_held(id) {
            if let Some(reason) = cx.verifier.refutation() {
                error = ClientError::Refused(reason);
            } else if !self.dispatcher.must_hold_back(&request) {
                // The request was held only because too many others were in flight.
                error = ClientError::Refused(Refusal::Overloaded);
            }
        }

        self.flushes.retain(|flush| *flush != id);

        if let Ok(index) = self.queue.binary_search_by_key(&id, |queued| queued.id) {
            // A round of status requests never fails. It reports the statuses that have arrived.
            if let Some(Queued { task: Task::Status(round), .. }) = self.queue.remove(index) {
                self.complete(id, Ok(Output::Statuses(round.finish(cx.replicas))));
                return;
            }

            // The catch-up belongs to the first operation, and ends with it.
            if index == 0
                && let Some(catch_up) = self.catch_up.take()
            {
                let of_context = || {
                    let mut needed = catch_up.context()?.clone();
                    needed.merge(self.seen());
                    let missing = cx.replicas.missing_dependencies(&needed)?;
                    Some(UnavailableDependencies { is_context: true, ..missing })
                };
                error = match cx.replicas.missing_dependencies(self.seen()).or_else(of_context) {
                    Some(missing) => ClientError::DependencyUnavailable(missing),
                    None => ClientError::TimedOut { tried: Vec::new() },
                };
            }
        }

        // If the operation has a request in the dispatcher, the dispatcher's error takes precedence, because
        // only that error says whether the request may still take effect.
        let sent_to = self.dispatcher.destinations(id);
        let keeps_retrying = self.dispatcher.must_retry(id);
        if let Some(request_error) = self.dispatcher.give_up(cx, id) {
            error = request_error;
            // The update has ended. This flush reports its failure or an earlier one, so the next need not.
            if kind == Kind::Flush && !keeps_retrying {
                error = self.dispatcher.take_failure().unwrap_or(error);
                self.fail_flushes(&error);
            }
        }

        if error.had_no_effect() {
            // A missing address explains the failure better than a timeout does.
            error = cx.replicas.address_error().unwrap_or(error);
        }
        self.finish(Completion { id, result: Err(error), sent_to });
    }

    /// Ends all operations, and begins the next incarnation, which has seen nothing.
    pub fn restart(&mut self, cx: &mut SessionParts<'_>, client: ClientId) {
        // The latest operation comes first, so that none is released by the end of an earlier one.
        while let Some(&id) = self.open.keys().next_back() {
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
        // During a keyed update, the dispatcher has the identity of the key.
        let own_id = self.own_id.unwrap_or(self.next_id());
        let earlier_count = self.completions.len();
        self.restart(cx, own_id.client);

        for completion in self.completions.range_mut(earlier_count..) {
            if let Err(error) = &mut completion.result {
                *error = ClientError::SessionLost { may_take_effect: !error.had_no_effect() };
            }
        }
    }

    /// Restores the session's own identifier once a keyed update has ended, and stops retrying that update.
    pub fn end_keyed(&mut self) {
        if self.open.is_empty()
            && let Some(own_id) = self.own_id.take()
        {
            self.dispatcher.restart(own_id, self.seen().clone());
        }
    }

    /// Returns the operations that have timed out, or can no longer succeed.
    fn failed(&self, cx: &SessionParts<'_>) -> BTreeSet<OperationId> {
        let mut failed = BTreeSet::new();
        failed.extend(self.dispatcher.hopeless_operations(cx));

        // No request can be sent. A round of status requests continues, because it ignores the route.
        if cx.replicas.address_error().is_some() {
            for (&id, open) in &self.open {
                if open.kind != Kind::Status {
                    failed.insert(id);
                }
            }
        }

        // A persistent update must not end while the dispatcher would keep retrying it.
        failed.retain(|&id| {
            let must_continue =
                self.open[&id].kind == Kind::Persistent && self.dispatcher.must_retry(id);
            !must_continue
        });

        failed.extend(self.expired(cx.now).iter().map(|deadline| deadline.id));
        failed
    }

    /// Ends an operation whose result needs no list of addresses.
    fn complete(&mut self, id: OperationId, result: Result<Output, ClientError>) {
        self.finish(Completion::new(id, result));
    }

    /// Ends an operation, and queues its result for the caller.
    fn finish(&mut self, mut completion: Completion) {
        let open = self.remove(completion.id).expect("an operation ends only once");

        if open.kind == Kind::Fence {
            completion.result = match completion.result {
                // The service may decline a fence, because it changes nothing anyway.
                Ok(_) | Err(ClientError::Declined(_)) => Ok(Output::Done),
                // A fence has no effect, whether it is applied later or not.
                Err(ClientError::OutcomeUnknown { missing: Some(missing), .. }) => {
                    Err(ClientError::DependencyUnavailable(missing))
                }
                Err(ClientError::OutcomeUnknown { .. }) => Err(ClientError::NoQuorum),
                Err(error) => Err(error),
            };
        }

        if let Err(error) = &completion.result {
            // The client's number is also the first part of its request identifiers.
            let client = self.dispatcher.client_id().0;
            debug!(client = %format_args!("{client:x}"), error = error.redacted(), "an operation failed");
        }
        self.completions.push_back(completion);
    }

    /// Returns the timestamp of all updates that the session has seen.
    pub fn seen(&self) -> &Timestamp {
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

/// Returns the time by which [`ClientSetup::allows_for_distance`] extends a timeout.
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
    if let Some(fence) = ordered_fence(service) {
        return Ok(Some(fence));
    }

    for member in replicas.directory().members() {
        let has_no_ordered_update =
            replicas.status(member).is_some_and(|status| status.replica_ts.ordered() == 0);
        if !has_no_ordered_update {
            return Err(ClientError::NoFence);
        }
    }
    Ok(None)
}
