//! Finds an up-to-date replica for the next request of a session. `Requests` decides when that is necessary,
//! and adds the updates that this replica has applied to the session's dependencies.
//!
//! An update replaces only the values that its session has seen. A new session has seen nothing, so its first
//! `put` or `delete` would replace nothing. The session therefore *catches up* first: it asks the members of
//! its site for their timestamps, and adopts the most recent one. This costs one local round trip. If the
//! service sets `replaces_latest`, later updates also catch up, but only with the nearest replica, and only
//! if they cannot be checked instead (`checked_updates.rs`).
//!
//! # Phases
//!
//! 1. **Collect statuses.** If the status of one known replica may be enough, the session asks only that one
//!    at first. Otherwise, or if that one is silent or not enough, it asks the others too.
//! 2. **Fix the target.** Once enough replicas have answered, the updates that those in the [`Scope`] have
//!    reported become the *target*. It never grows, because any later update is concurrent with the request.
//! 3. **Wait for gossip.** The session keeps asking until a replica that may serve the request has applied
//!    the whole target, and selects it. Often one already has, and all three phases take one round trip.
//!
//! A crashed replica must not block this. So after the retry interval and two round trips, the catch-up is
//! *late*: it fixes the target with the statuses that it has, and settles for the best replica among them. If
//! none can serve the request, it keeps asking until the operation times out.
//!
//! The phases must agree on the replicas. Any that `is_awaited` must also be one that `is_worth_asking`, or
//! every catch-up would be late. And only one that has been asked can be selected.
//!
//! # Terms
//!
//! - A *status* is a replica's report about itself and its peers. Its `replica_ts` stands for the updates
//!   that the replica has logged, and its `value_ts` for those that it has also applied. A timestamp *covers*
//!   another if it includes all its updates.
//! - A *member* accepts updates, whereas a *read replica* only answers queries. A *site* is a group of
//!   members with short round trips between them.
//! - Any member can accept a *causal* update. An *ordered* one goes through the consensus leader, and needs a
//!   *quorum*, which is a majority of the members.
//! - The session's [`Route`] either lets it choose the fastest replica, or *pins* it to one. A pinned session
//!   may have no connection to the others. Its member is then the *relay* for their statuses.
//! - A replica that has timed out or is unable to serve us is *penalised*, so that others count as faster.
//!   Read replicas are *avoided* while one of them is known to have updates that no member can get.

use crate::{
    client::{ClientError, Contact, Replicas, Route, SessionParts},
    wire::{PanicReport, Status},
};
use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    service::Order,
};
use std::time::Duration;

/// The shortest interval at which a session asks again while it waits for a replica to apply the target.
const ASK_AGAIN_INTERVAL: Duration = Duration::from_millis(10);

/// The interval between status requests grows with the time that a catch-up has taken, up to this limit.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The replicas whose updates a session wants to see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All reachable replicas.
    Cluster,
    /// The first replica that answers, and the members that are near it.
    Site,
    /// The first replica that answers and can serve the request.
    Nearest,
}

/// The search for a replica that has applied all updates of the replicas in a [`Scope`].
#[derive(Debug)]
pub(super) struct CatchUp {
    next_request: NextRequest,
    scope: Scope,
    /// The updates that the session had seen at the last poll. Concurrent calls and notifications add to
    /// them, and can tie the session to a replica that it was about to leave.
    seen: Timestamp,
    /// The updates that the next one is meant to replace. The catch-up lasts until a member has applied them,
    /// however late it is, and needs no others.
    context: Option<Timestamp>,
    began_at: Duration,
    /// The catch-up is late two round trips after this time. They are not included, because their length may
    /// be unknown at the beginning.
    late_at_min: Duration,
    /// When to send the next status requests.
    ask_at: Duration,
    /// The version of the replica directory at the last poll, to notice new members.
    directory_version: u64,
    /// The replica that is asked before all others, until it has answered.
    asked_first: Option<Contact>,
    /// The first replica that has answered, apart from avoided ones. We take it to be the nearest, so its
    /// status tells which members belong to the session's site.
    first_to_answer: Option<Contact>,
    /// `None` until enough replicas have answered.
    target: Option<Target>,
}

/// The result of a [`CatchUp`].
#[derive(Debug)]
pub(super) struct CaughtUp {
    /// The replica that should get the next request.
    pub replica: Contact,
    /// The updates that this replica has applied.
    pub applied: Timestamp,
}

/// The kind of request that follows a catch-up, which determines the replicas that can serve it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextRequest {
    Query,
    CausalUpdate,
    OrderedUpdate,
}

/// The updates that a session catches up with.
#[derive(Debug)]
struct Target {
    updates: Timestamp,
    fixed_at: Duration,
}

/// A replica that could get the next request.
struct Candidate {
    replica: Contact,
    rank: Rank,
}

/// How well a replica suits the next request. Greater is better.
///
/// The fields are in the order of their importance, because the derived comparison goes from top to bottom.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// A replica with a full disk refuses updates, and its answers become stale.
    has_disk_space: bool,
    /// False if the session [`CatchUp::should_not_depend_on`] this replica, and may use another one.
    is_connected: bool,
    has_applied_target: bool,
    /// Whether the replica has logged all updates that the session has seen.
    has_dependencies: bool,
    /// The number of applied updates. Zero until the catch-up is late, because the target is enough.
    applied_count: u128,
    /// See [`CatchUp::saves_forwarding`].
    saves_forwarding: bool,
}

impl CatchUp {
    /// Begins a catch-up for a session that has seen the updates in `seen`. Nothing is sent before the first
    /// [`CatchUp::poll`].
    ///
    /// `order` is that of the update which follows, or `None` if a query follows.
    pub fn begin(
        cx: &mut SessionParts<'_>,
        order: Option<Order>,
        scope: Scope,
        seen: Timestamp,
    ) -> Self {
        // An earlier status can lack updates that were acknowledged since.
        cx.replicas.forget_statuses();
        if scope == Scope::Cluster {
            // If gossip is rare, no replica would otherwise have the updates of all before we are late.
            cx.replicas.hurry_gossip();
        }

        let next_request = match order {
            None => NextRequest::Query,
            Some(Order::Causal) => NextRequest::CausalUpdate,
            Some(Order::Forced | Order::Immediate) => NextRequest::OrderedUpdate,
        };
        let mut catch_up = Self {
            next_request,
            scope,
            seen,
            context: None,
            began_at: cx.now,
            late_at_min: cx.now + cx.setup.retry_after,
            ask_at: cx.now,
            directory_version: cx.replicas.directory().version(),
            asked_first: None,
            first_to_answer: None,
            target: None,
        };

        catch_up.asked_first = match scope {
            Scope::Cluster => None,
            // The status of a relay tells which of its peers are worth a relayed request.
            Scope::Site => cx.replicas.directory().relay(),
            Scope::Nearest => catch_up.likely_receiver(cx.replicas),
        };
        debug_assert!(
            scope != Scope::Nearest
                || catch_up
                    .asked_first
                    .is_none_or(|first| catch_up.is_worth_asking(cx.replicas, first)),
            "a replica would be blamed for its silence, although it was not asked"
        );
        catch_up
    }

    /// Begins a catch-up for a causal update with this context, whose updates can be at any member.
    pub fn with_context(cx: &mut SessionParts<'_>, seen: Timestamp, context: Timestamp) -> Self {
        Self {
            context: Some(context),
            ..Self::begin(cx, Some(Order::Causal), Scope::Cluster, seen)
        }
    }

    pub fn context(&self) -> Option<&Timestamp> {
        self.context.as_ref()
    }

    /// Returns when to call [`CatchUp::poll`] again, unless a status arrives earlier.
    pub fn deadline(&self) -> Duration {
        self.ask_at
    }

    /// Returns whether an update follows the catch-up, and not a query.
    pub fn is_for_update(&self) -> bool {
        self.next_request != NextRequest::Query
    }

    /// Returns whether the catch-up has the scope [`Scope::Site`].
    pub fn has_site_scope(&self) -> bool {
        self.scope == Scope::Site
    }

    /// Evaluates the statuses so far. Returns the result if the catch-up is complete, and otherwise sends the
    /// status requests that are due.
    ///
    /// Fails if the cluster rejects the session's tokens, or has lost some of its dependencies.
    pub fn poll(
        &mut self,
        cx: &mut SessionParts<'_>,
        seen: &Timestamp,
    ) -> Result<Option<CaughtUp>, ClientError> {
        self.seen.clone_from(seen);
        self.note_new_members(cx);
        self.note_first_answers(cx.now, cx.replicas);
        let is_late = cx.now >= self.late_at_min + self.round_trip(cx.replicas) * 2;

        if self.target.is_none() && (is_late || self.has_enough_statuses(cx.replicas)) {
            self.fix_target(cx.now, cx.replicas);
        }

        if let Some(caught_up) = self.select(cx.now, cx.replicas, is_late) {
            self.penalise_silent(cx.replicas, is_late);
            return Ok(Some(caught_up));
        }

        if is_late {
            // The session discards the status of a replica that rejects it. If we have no other status by
            // now, that rejection is the result.
            if self.target.is_none()
                && let Some(reason) = cx.verifier.refutation()
            {
                return Err(ClientError::Refused(reason));
            }

            // Unless a busy replica explains the delay, the replicas may have moved or left.
            let is_busy = |replica| cx.replicas.is_status_queued(cx.now, replica);
            if !cx.replicas.directory().in_use().any(is_busy) {
                cx.replicas.request_lookup();
            }
        }

        if cx.now >= self.ask_at {
            self.request_statuses(cx, is_late);
        }
        Ok(None)
    }

    // ---- phase 1: collect statuses ----

    /// Asks new members immediately, and gives them their own time to answer.
    fn note_new_members(&mut self, cx: &SessionParts<'_>) {
        let version = cx.replicas.directory().version();
        if version != self.directory_version {
            self.directory_version = version;
            self.late_at_min = self.late_at_min.max(cx.now + cx.setup.retry_after);
            self.ask_at = cx.now;
        }
    }

    /// Notes which replica has answered first, and whether the one that we asked first has answered.
    fn note_first_answers(&mut self, now: Duration, replicas: &Replicas) {
        if self.first_to_answer.is_none() {
            let mut answered = replicas.statuses().map(|(replica, _)| replica);
            self.first_to_answer = answered.find(|replica| !replicas.is_avoided(*replica));
        }

        if let Some(asked_first) = self.asked_first
            && replicas.status(asked_first).is_some()
        {
            // If this answer does not complete the catch-up, it is now the turn of the others.
            self.asked_first = None;
            self.ask_at = now;
        }
    }

    /// Asks the replicas whose status is missing or may have advanced, and schedules the next requests.
    fn request_statuses(&mut self, cx: &mut SessionParts<'_>, is_late: bool) {
        // If one replica cannot get what the session has seen, perhaps none can, and the session is lost.
        let lacks_dependencies =
            cx.replicas.statuses().any(|(_, status)| status.cannot_get(&self.seen));
        if lacks_dependencies {
            cx.replicas.request_dependency_check();
        }

        let only_replica = self.only_replica_to_ask(cx, is_late);
        // Ask often only if gossip is about to bring the target. It cannot bring unreachable dependencies.
        let awaits_gossip = self.target.is_some() && !lacks_dependencies;
        let mut interval =
            if awaits_gossip { ASK_AGAIN_INTERVAL } else { cx.setup.retry_after / 2 };
        // Frequent requests would further delay replicas that are slow because they are busy. But while we
        // wait for a single busy one, `Replicas` drops our duplicates, and a backoff would only hide its
        // death.
        if only_replica.is_none() {
            interval = interval.max(self.backoff(cx.now));
        }
        self.ask_at = cx.now + interval;

        // Our request for the cluster's configuration may be lost, and only a reply triggers its retry.
        let needs_configuration = is_late && cx.replicas.directory().is_outdated();
        // With a target, we wait for timestamps to advance, which only new statuses can show.
        let needs_new_statuses = self.target.is_some() || needs_configuration;

        for replica in cx.replicas.directory().in_use().collect::<Vec<_>>() {
            if only_replica.is_some_and(|only| only != replica) {
                continue;
            }
            let needs_status = needs_new_statuses || cx.replicas.status(replica).is_none();
            if needs_status && self.is_worth_asking(cx.replicas, replica) {
                cx.replicas.request_status(replica);
            }
        }
    }

    /// Returns the replica that is asked first, as long as the others must wait for its answer.
    fn only_replica_to_ask(&self, cx: &SessionParts<'_>, is_late: bool) -> Option<Contact> {
        let asked_first = self.asked_first?;
        if self.target.is_some() {
            // We now wait for gossip, which can reach any replica first.
            return None;
        }

        // After the first request, silence is a reason to ask the others, unless the replica is just busy.
        let is_first_request = cx.now == self.began_at && !is_late;
        if is_first_request || cx.replicas.is_status_queued(cx.now, asked_first) {
            Some(asked_first)
        } else {
            None
        }
    }

    /// Returns the minimum interval between status requests, which grows while a phase lasts.
    fn backoff(&self, now: Duration) -> Duration {
        let phase_began_at = match &self.target {
            Some(target) => target.fixed_at,
            None => self.began_at,
        };
        ((now - phase_began_at) / 2).min(BACKOFF_MAX)
    }

    /// Returns the replica that would get the next request, unless the session has yet to find it.
    fn likely_receiver(&self, replicas: &Replicas) -> Option<Contact> {
        let candidate = match replicas.first_choice() {
            Some(first_choice) if self.may_serve(replicas, first_choice) => Some(first_choice),
            _ => {
                let all = replicas.directory().in_use();
                replicas.fastest(all.filter(|replica| self.may_serve(replicas, *replica)))
            }
        };

        match candidate {
            Some(replica) if replicas.is_measured(replica) => Some(replica),
            // Without a response time, the candidate is only a guess.
            _ => replicas.preferred().filter(|replica| self.may_serve(replicas, *replica)),
        }
    }

    /// Returns whether the status of a replica can matter to the catch-up.
    fn is_worth_asking(&self, replicas: &Replicas, replica: Contact) -> bool {
        if self.skips_relayed_request(replicas, replica) {
            return false;
        }
        if replicas.directory().is_member(replica) {
            return true;
        }

        // Ask the preferred replica at least once. It may be the read replica in this process, which knows
        // the configuration even after all members in the config file have left.
        if replicas.preferred() == Some(replica) && !replicas.directory().has_answered(replica) {
            return true;
        }

        // A read replica has no updates of its own, so it matters only if it could get the request.
        if !self.may_serve(replicas, replica) {
            return false;
        }
        match replicas.route() {
            Route::Only(_) => true,
            Route::Fastest => {
                let may_be_fastest = !replicas.is_measured(replica)
                    || replicas.fastest(replicas.directory().in_use()) == Some(replica);
                // An avoided read replica is never the fastest, but we ask it as a last resort.
                may_be_fastest || replicas.is_avoided(replica)
            }
        }
    }

    /// Returns whether not to ask `peer` for now, because the request would go through a relay. That costs
    /// both members work, so we do it only when it is needed.
    fn skips_relayed_request(&self, replicas: &Replicas, peer: Contact) -> bool {
        let Some(relay) = replicas.directory().relay() else { return false };
        if peer == relay {
            return false;
        }

        match self.scope {
            Scope::Cluster => false,
            // Only the status of the relay tells whether the peer belongs to the site.
            Scope::Site => replicas.status(relay).is_none() || self.is_out_of_scope(replicas, peer),
            // The relay serves all requests itself.
            Scope::Nearest => true,
        }
    }

    /// Returns the round trip to the most distant replica that the catch-up may need.
    fn round_trip(&self, replicas: &Replicas) -> Duration {
        // The leader, which an ordered update needs, can be at any site.
        let may_need_other_sites =
            self.scope == Scope::Cluster || self.next_request == NextRequest::OrderedUpdate;
        match self.first_to_answer {
            Some(nearest) if !may_need_other_sites => replicas.link(nearest).round_trip,
            _ => replicas.longest_round_trip(),
        }
    }

    // ---- phase 2: fix the target ----

    /// Returns whether the target can be fixed without waiting for further statuses.
    fn has_enough_statuses(&self, replicas: &Replicas) -> bool {
        if self.context.is_some() {
            return true;
        }
        if self.scope == Scope::Nearest {
            // One replica is enough, unless it is in such trouble that another one may be better.
            for (_, status) in replicas.statuses() {
                if replicas.has_quorum(status) && !status.cannot_get(&self.seen) {
                    return true;
                }
            }
        }

        // An outdated directory may lack members whose updates we need.
        let directory = replicas.directory();
        if directory.is_outdated() {
            return false;
        }
        !directory.in_use().any(|replica| self.is_awaited(replicas, replica))
    }

    /// Returns whether the catch-up needs the status of a replica, lacks it, and can still expect it.
    fn is_awaited(&self, replicas: &Replicas, replica: Contact) -> bool {
        if replicas.status(replica).is_some() {
            return false;
        }

        // A pinned replica is needed even outside the scope, because no other one may get the request.
        let directory = replicas.directory();
        let is_in_scope = directory.is_member(replica) && !self.is_out_of_scope(replicas, replica);
        let is_pinned = replicas.pinned_replica() == Some(replica);
        if !is_in_scope && !is_pinned {
            return false;
        }

        // No answer can come from a replica that we do not ask, or cannot ask.
        if self.skips_relayed_request(replicas, replica) {
            return false;
        }
        if directory.address(replica).is_none() && !directory.awaits_address(replica) {
            return false;
        }

        !is_believed_unreachable(replicas, replica)
    }

    /// Makes the updates of the replicas in the scope the target, provided that any replica has answered.
    fn fix_target(&mut self, now: Duration, replicas: &Replicas) {
        assert!(self.target.is_none(), "the target of a catch-up is fixed only once");

        // Even a late catch-up has no target without a status. An empty one would also reset the backoff.
        if replicas.statuses().next().is_none() {
            return;
        }

        let mut updates = replicas.directory().membership().zero();
        for (replica, status) in replicas.statuses() {
            if self.should_not_depend_on(replicas, replica, status)
                || self.is_out_of_scope(replicas, replica)
            {
                continue;
            }
            match self.scope {
                // `rank` looks for the context.
                _ if self.context.is_some() => {}
                Scope::Cluster => updates.merge(&status.replica_ts),
                // Leave out updates that are logged but not applied, because they wait for another site or
                // for a crashed member.
                Scope::Site => updates.merge(&status.value_ts),
                // The target stays empty, because whatever the selected replica has applied is enough.
                Scope::Nearest => {}
            }
        }

        self.target = Some(Target { updates, fixed_at: now });
        self.ask_at = self.ask_at.min(now + ASK_AGAIN_INTERVAL);
    }

    /// Returns whether a replica is outside the scope, according to the replica that has answered first.
    fn is_out_of_scope(&self, replicas: &Replicas, replica: Contact) -> bool {
        if self.scope == Scope::Cluster {
            return false;
        }

        // Until we know the session's site, any replica may belong to it.
        let Some(nearest) = self.first_to_answer else { return false };
        let Some(nearest_status) = replicas.status(nearest) else { return false };
        let Some(id) = replicas.directory().id_of(replica) else { return false };

        match nearest_status.links.iter().find(|link| link.peer == id) {
            // The status of a slow member would delay the session like that of a distant one.
            Some(link) => link.is_distant || link.is_slow,
            // The distance is unknown, so the replica counts as near, unless neither the nearest replica nor
            // this session hears from it.
            None => reports_unreachable(nearest_status, id) && replicas.status(replica).is_none(),
        }
    }

    /// Returns whether the session should stay clear of a replica's updates, because the other members may be
    /// unable to get them.
    fn should_not_depend_on(&self, replicas: &Replicas, replica: Contact, status: &Status) -> bool {
        // Updates that only a read replica has would block every update of the session.
        if replicas.is_avoided(replica) {
            return true;
        }
        if replicas.has_quorum(status) {
            return false;
        }

        // The leader cannot get the updates of a member without a quorum, so they would block an ordered
        // update.
        if self.next_request == NextRequest::OrderedUpdate {
            return true;
        }
        // The caller has asked for the updates of all reachable replicas.
        if self.scope == Scope::Cluster {
            return false;
        }

        // The subscription may bring updates that only this replica has, so it decides when to leave.
        if replicas.is_watched(replica) {
            return false;
        }

        // This request needs no quorum, but a later one may. So we leave the replica if another one can take
        // over. A client that is in the minority itself keeps using it.
        replicas.statuses().any(|(other, other_status)| {
            self.may_serve(replicas, other)
                && !replicas.is_avoided(other)
                && replicas.has_quorum(other_status)
                && other_status.replica_ts.covers(&self.seen)
        })
    }

    // ---- phase 3: wait for gossip, and select a replica ----

    /// Returns the result of the catch-up, or `None` if it has to wait.
    fn select(&self, now: Duration, replicas: &Replicas, is_late: bool) -> Option<CaughtUp> {
        let target = self.target.as_ref()?;
        // If the config file numbers the replicas wrongly, the pinned id may mean another replica. Wait for
        // the real configuration.
        if replicas.is_route_unsure() {
            return None;
        }

        let mut candidates = Vec::new();
        for (replica, status) in replicas.statuses() {
            if let Some(rank) = self.rank(replicas, replica, status, target, is_late) {
                candidates.push(Candidate { replica, rank });
            }
        }
        let best_rank = candidates.iter().map(|candidate| candidate.rank).max()?;
        candidates.retain(|candidate| candidate.rank == best_rank);
        let replica = replicas.fastest(candidates.iter().map(|candidate| candidate.replica))?;
        let status = replicas.status(replica).expect("each candidate has answered");

        // A nearer replica is no gain if it would forward the update to this one.
        let may_wait = !is_late && !self.saves_forwarding(status);
        if may_wait && self.awaits_nearer(now, replicas, replica, target) {
            return None;
        }
        Some(CaughtUp { replica, applied: status.value_ts.clone() })
    }

    /// Returns how well a replica suits the next request, or `None` if it must not be selected now.
    fn rank(
        &self,
        replicas: &Replicas,
        replica: Contact,
        status: &Status,
        target: &Target,
        is_late: bool,
    ) -> Option<Rank> {
        if !self.may_serve(replicas, replica) || status.cannot_get(&self.seen) {
            return None;
        }
        if let Some(context) = &self.context {
            let mut seen_afterwards = self.seen.clone();
            seen_afterwards.merge(&status.value_ts);
            if !seen_afterwards.covers(context) {
                return None;
            }
        }
        // A replica that is recovering drops updates. If it needs a snapshot, it drops queries too.
        if status.recovering && (self.is_for_update() || status.needs_snapshot) {
            return None;
        }

        // A session that may use only this replica would wait in vain for a better one.
        let is_connected = replicas.pinned_replica().is_some()
            || !self.should_not_depend_on(replicas, replica, status);

        let has_applied_target = status.value_ts.covers(&target.updates);
        let is_done_waiting = match status.panic.as_deref() {
            // After this panic of its service, the replica never applies all that it has logged.
            Some(PanicReport::Blocked { .. }) => status.replica_ts.covers(&target.updates),
            _ => has_applied_target,
        };

        // We want a replica that can serve the request immediately. But a late catch-up takes what it can
        // get, because an update in the target may wait forever for one that is lost.
        let is_ready = is_connected && is_done_waiting;
        if !is_ready && !is_late {
            return None;
        }

        Some(Rank {
            has_disk_space: !status.full,
            is_connected,
            has_applied_target,
            has_dependencies: status.replica_ts.covers(&self.seen),
            applied_count: if is_late { status.value_ts.weight() } else { 0 },
            saves_forwarding: self.saves_forwarding(status),
        })
    }

    /// Returns whether the session's route and the role of a replica allow it to get the next request.
    fn may_serve(&self, replicas: &Replicas, replica: Contact) -> bool {
        match replicas.route() {
            Route::Only(_) => replicas.is_on_route(replica),
            Route::Fastest if self.is_for_update() => replicas.directory().takes_updates(replica),
            Route::Fastest => true,
        }
    }

    /// Returns whether the next request is an ordered update, and this status comes from the leader. Any
    /// other replica would have to forward the update to it.
    fn saves_forwarding(&self, status: &Status) -> bool {
        self.next_request == NextRequest::OrderedUpdate && status.leads
    }

    /// Returns whether to wait until gossip has brought the target to a much nearer replica than `best`.
    fn awaits_nearer(
        &self,
        now: Duration,
        replicas: &Replicas,
        best: Contact,
        target: &Target,
    ) -> bool {
        let answered = replicas.statuses().map(|(replica, _)| replica);
        let usable = answered.filter(|replica| self.may_serve(replicas, *replica));
        let Some(nearest) = replicas.fastest(usable) else { return false };

        // We spend at most half of the time that the nearer replica would save. That must be long enough to
        // ask it again.
        let time_saved = replicas.cost(best).saturating_sub(replicas.cost(nearest));
        let is_worth_waiting = time_saved > ASK_AGAIN_INTERVAL * 2;
        is_worth_waiting && now < target.fixed_at + time_saved / 2
    }

    /// Penalises the replicas for which the catch-up has waited in vain, so that later requests prefer
    /// others.
    fn penalise_silent(&self, replicas: &mut Replicas, is_late: bool) {
        for replica in replicas.directory().in_use().collect::<Vec<_>>() {
            // `asked_first` is still set only if that replica has not answered.
            let was_overtaken = self.asked_first == Some(replica);
            let has_timed_out = is_late && self.is_awaited(replicas, replica);
            if was_overtaken || has_timed_out {
                replicas.penalise(replica);
            }
        }
    }
}

/// Returns whether a replica is unreachable according to a status that we can believe.
fn is_believed_unreachable(replicas: &Replicas, replica: Contact) -> bool {
    let Some(id) = replicas.directory().id_of(replica) else { return false };

    // An isolated member reports all its healthy peers as unreachable, so we normally believe only a member
    // with a quorum. We believe any member in these cases:
    // - The replica has also timed out or refused a request of ours.
    // - Of two members, one that has lost the other never has a quorum.
    // - The session is pinned, so it could not move to a healthy peer anyway.
    let believes_any_member = replicas.is_penalised(replica)
        || replicas.directory().members().count() <= 2
        || replicas.route() != Route::Fastest;

    replicas.statuses().any(|(_, status)| {
        let is_credible = believes_any_member || replicas.has_quorum(status);
        is_credible && reports_unreachable(status, id)
    })
}

/// Returns whether the sender of a status has no contact with `peer`, or cannot get its updates.
fn reports_unreachable(status: &Status, peer: ReplicaId) -> bool {
    status.lost.iter().any(|lost| lost.peer == peer) || status.unreachable.contains(&peer)
}
