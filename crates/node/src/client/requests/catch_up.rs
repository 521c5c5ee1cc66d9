//! The operations that ask replicas for their status: a catch-up, and a plain round of status requests.
//!
//! An update replaces only the values that its session has seen. A new session has seen nothing, so its first
//! `put` or `delete` would replace nothing. The session therefore *catches up* first: it asks the members of
//! its *site* (those with short round trips between them) for their timestamps, and adopts the most recent
//! one. This costs one local round trip.
//!
//! If the service sets `REPLACES_LATEST`, each later update also catches up, but only with the nearest
//! replica. `checked_updates.rs` decides when that can be skipped.
//!
//! In a status, `replica_ts` covers the updates that the replica has logged, and `value_ts` those that it has
//! applied.

use crate::{
    client::{ClientError, Contact, Replicas, Route, SessionParts},
    wire::{PanicReport, Status},
};
use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    service::Order,
};
use std::time::Duration;

/// How often a session asks again while no replica has applied all updates that the cluster has logged.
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
    /// The order of the update that follows, or `None` for a query.
    order: Option<Order>,
    scope: Scope,
    /// Two round trips after this time, the catch-up is *late*, and stops waiting for silent or lagging
    /// replicas.
    late_at: Duration,
    /// When to send the next status requests.
    ask_at: Duration,
    /// The updates to catch up with. They are fixed once enough replicas have answered, because any later
    /// update is concurrent with the request.
    target: Option<Timestamp>,
    /// When the catch-up began, and later when `target` was set.
    target_at: Duration,
    /// The version of the replica directory at the last poll, to notice new members.
    version: u64,
    /// The replica that is asked first. The others are asked only if it is silent, and not just busy.
    first: Option<Contact>,
    /// The replica that has answered first. Its links tell which members are at other sites.
    local: Option<Contact>,
    /// The updates that the session has seen.
    seen: Timestamp,
}

impl CatchUp {
    pub fn begin(
        cx: &mut SessionParts<'_>,
        order: Option<Order>,
        scope: Scope,
        seen: Timestamp,
    ) -> Self {
        cx.replicas.forget_statuses();
        if scope == Scope::Cluster {
            cx.replicas.hurry_gossip();
        }

        let late_at = cx.now + cx.setup.retry_after;
        let version = cx.replicas.directory().version();
        let (ask_at, target_at) = (cx.now, cx.now);
        let mut catch_up = Self {
            order,
            scope,
            late_at,
            ask_at,
            target: None,
            target_at,
            version,
            first: None,
            local: None,
            seen,
        };

        catch_up.first = match scope {
            Scope::Cluster => None,
            Scope::Site => cx.replicas.directory().relay(),
            Scope::Nearest => catch_up.nearest(cx.replicas),
        };
        catch_up
    }

    pub fn deadline(&self) -> Duration {
        self.ask_at
    }

    pub fn is_for_update(&self) -> bool {
        self.order.is_some()
    }

    pub fn has_site_scope(&self) -> bool {
        self.scope == Scope::Site
    }

    /// Returns the replica for the next request and the updates that it has applied, or asks again.
    ///
    /// Fails if the cluster rejects the session's tokens, or has lost some of its dependencies.
    pub fn poll(
        &mut self,
        cx: &mut SessionParts<'_>,
    ) -> Result<Option<(Contact, Timestamp)>, ClientError> {
        let replicas = &mut *cx.replicas;
        let version = replicas.directory().version();
        // New members need their own time to answer.
        if std::mem::replace(&mut self.version, version) != version {
            self.late_at = self.late_at.max(cx.now + cx.setup.retry_after);
            self.ask_at = cx.now;
        }

        if self.local.is_none() {
            let mut answered = replicas.statuses().map(|(replica, _)| replica);
            self.local = answered.find(|replica| !replicas.is_avoided(*replica));
        }
        let is_late = cx.now >= self.late_at + self.round_trip(replicas) * 2;

        // Fix the target once enough replicas have answered. For `Scope::Nearest` one is enough, provided
        // that it reaches a quorum and can get the session's dependencies.
        let is_healthy =
            |status| !Status::cannot_get(status, &self.seen) && replicas.has_quorum(status);
        let has_enough = self.scope == Scope::Nearest
            && replicas.statuses().any(|(_, status)| is_healthy(status));
        if self.first.take_if(|first| replicas.status(*first).is_some()).is_some() {
            self.ask_at = cx.now;
        }
        // Without any answer there is no target yet, and the backoff must keep growing.
        if self.target.is_none()
            && (has_enough || is_late || self.all_answered(replicas))
            && let Some(target) = self.updates_in_scope(replicas)
        {
            self.target = Some(target);
            self.target_at = cx.now;
            self.ask_at = self.ask_at.min(cx.now + ASK_AGAIN_INTERVAL);
        }

        if let Some(found) = self.most_recent(replicas, is_late)
            && !replicas.is_route_unsure()
            && (is_late || !self.awaits_nearer(cx.now, replicas, found.0))
        {
            let is_silent = |replica: &Contact| {
                self.first == Some(*replica) || is_late && self.is_awaited(replicas, *replica)
            };
            for replica in replicas.directory().in_use().filter(is_silent).collect::<Vec<_>>() {
                replicas.penalise(replica);
            }
            return Ok(Some(found));
        }

        if is_late {
            if let Some(reason) = cx.verifier.refutation()
                && self.target.is_none()
            {
                return Err(ClientError::Refused(reason));
            }
            let is_busy = |replica| replicas.is_status_queued(cx.now, replica);
            if !replicas.directory().in_use().any(is_busy) {
                replicas.request_lookup();
            }
        }

        if cx.now >= self.ask_at {
            self.request_statuses(cx, is_late);
        }
        Ok(None)
    }

    /// Asks the replicas whose status is missing or may have advanced, and schedules the next requests.
    fn request_statuses(&mut self, cx: &mut SessionParts<'_>, is_late: bool) {
        let replicas = &mut *cx.replicas;
        let has_target = self.target.is_some();
        let lacks_dependencies =
            replicas.statuses().any(|(_, status)| status.cannot_get(&self.seen));
        if lacks_dependencies {
            replicas.request_dependency_check();
        }

        let awaits_gossip = has_target && !lacks_dependencies;
        let interval = if awaits_gossip { ASK_AGAIN_INTERVAL } else { cx.setup.retry_after / 2 };
        let may_first_answer = self.first.is_some_and(|first| {
            cx.now == self.target_at && !is_late || replicas.is_status_queued(cx.now, first)
        });
        let waits_for_first = may_first_answer && !has_target;

        // Frequent requests would further delay replicas that are slow because they are busy. Waiting for the
        // first one sends nothing, though, and a backoff would only hide its death for longer.
        let backoff = ((cx.now - self.target_at) / 2).min(BACKOFF_MAX);
        self.ask_at = cx.now + if waits_for_first { interval } else { interval.max(backoff) };

        for replica in replicas.directory().in_use().collect::<Vec<_>>() {
            // If our request for the configuration was lost, ask again, because the next status reply
            // triggers its retry.
            let needs_status =
                replicas.status(replica).is_none() || is_late && replicas.directory().is_outdated();
            let must_wait = waits_for_first && self.first != Some(replica);
            if self.should_ask(replicas, replica) && (has_target || needs_status) && !must_wait {
                replicas.request_status(replica);
            }
        }
    }

    /// Returns whether the request after the catch-up is an update that goes through consensus.
    fn is_ordered(&self) -> bool {
        self.order.is_some_and(|order| order != Order::Causal)
    }

    /// Returns the round trip to the most distant replica that the catch-up may need.
    fn round_trip(&self, replicas: &Replicas) -> Duration {
        match self.local {
            Some(local) if self.scope != Scope::Cluster && !self.is_ordered() => {
                replicas.link(local).round_trip
            }
            _ => replicas.longest_round_trip(),
        }
    }

    /// Returns whether a replica is outside the scope, because it is at another site, or so slow that its
    /// status would come too late. A replica without a measured link counts as near, unless it is silent and
    /// reported as unreachable.
    fn is_out_of_scope(&self, replicas: &Replicas, replica: Contact) -> bool {
        let Some(local) = self.local.and_then(|local| replicas.status(local)) else { return false };
        let id = replicas.directory().id_of(replica);
        let is_skipped = match local.links.iter().find(|link| Some(link.peer) == id) {
            Some(link) => link.is_distant || link.is_slow,
            None => reports_lost(local, id) && replicas.status(replica).is_none(),
        };
        is_skipped && self.scope != Scope::Cluster
    }

    fn all_answered(&self, replicas: &Replicas) -> bool {
        let directory = replicas.directory();
        !directory.is_outdated()
            && !directory.in_use().any(|replica| self.is_awaited(replicas, replica))
    }

    /// Returns whether a needed replica has not answered yet, and no other one reports that it has lost
    /// contact with it.
    fn is_awaited(&self, replicas: &Replicas, replica: Contact) -> bool {
        let directory = replicas.directory();
        let is_needed = directory.is_member(replica) && !self.is_out_of_scope(replicas, replica)
            || replicas.pinned_replica() == Some(replica);
        // An isolated member reports all its healthy peers as unreachable. So we believe a member without a
        // quorum only if the replica has also timed out or refused a request of ours, or if we have no better
        // choice.
        let is_credible = |status| {
            replicas.has_quorum(status)
                || directory.members().count() <= 2
                || replicas.route() != Route::Fastest
                || replicas.is_penalised(replica)
        };
        let id = directory.id_of(replica);

        is_needed
            && !self.skips_relayed_request(replicas, replica)
            && (directory.address(replica).is_some() || directory.awaits_address(replica))
            && replicas.status(replica).is_none()
            && !replicas
                .statuses()
                .any(|(_, status)| reports_lost(status, id) && is_credible(status))
    }

    /// Returns the updates that the session should see, or `None` if no replica has answered.
    fn updates_in_scope(&self, replicas: &Replicas) -> Option<Timestamp> {
        replicas.statuses().next()?;

        let mut updates = replicas.directory().membership().zero();
        for (replica, status) in replicas.statuses() {
            match self.scope {
                _ if self.is_cut_off(replicas, replica, status)
                    || self.is_out_of_scope(replicas, replica) => {}
                Scope::Cluster => updates.merge(&status.replica_ts),
                // Leave out updates that are logged but not applied, because they wait for another site or
                // for a crashed member.
                Scope::Site => updates.merge(&status.value_ts),
                Scope::Nearest => {}
            }
        }
        Some(updates)
    }

    /// Returns whether the session should avoid depending on this replica's updates.
    ///
    /// If a member reaches no quorum, the leader cannot get its updates, so they would block the session's
    /// ordered updates. Updates that only a read replica has would block every update.
    fn is_cut_off(&self, replicas: &Replicas, replica: Contact, status: &Status) -> bool {
        if replicas.is_avoided(replica) {
            return true;
        }

        let is_alternative = |(replica, other): (Contact, &Status)| {
            self.scope != Scope::Cluster
                && self.may_serve(replicas, replica)
                && !replicas.is_avoided(replica)
                && replicas.has_quorum(other)
                && other.replica_ts.covers(&self.seen)
        };
        !replicas.has_quorum(status)
            && (self.is_ordered() || replicas.statuses().any(is_alternative))
    }

    /// Returns the replica that would get the request, unless the session has yet to find it.
    fn nearest(&self, replicas: &Replicas) -> Option<Contact> {
        let is_able = |replica: &Contact| self.may_serve(replicas, *replica);
        let candidates = replicas.directory().in_use().filter(is_able);
        let fastest =
            replicas.first_choice().filter(is_able).or_else(|| replicas.fastest(candidates));
        let is_known = |replica: &Contact| {
            replicas.is_measured(*replica) || replicas.preferred() == Some(*replica)
        };
        fastest.filter(is_known).or(replicas.preferred())
    }

    /// Returns whether to skip this peer for now, in a session that sends everything through one member. A
    /// relayed status request costs both members work, so we send it only when it is needed.
    fn skips_relayed_request(&self, replicas: &Replicas, peer: Contact) -> bool {
        let Some(member) = replicas.directory().relay().filter(|member| *member != peer) else {
            return false;
        };
        match self.scope {
            Scope::Cluster => false,
            Scope::Site => {
                replicas.status(member).is_none() || self.is_out_of_scope(replicas, peer)
            }
            Scope::Nearest => true,
        }
    }

    /// Returns whether to ask a replica. A read replica has no updates of its own, so it matters only if it
    /// may serve the request.
    fn should_ask(&self, replicas: &Replicas, replica: Contact) -> bool {
        if self.skips_relayed_request(replicas, replica) {
            return false;
        }

        let is_near = || {
            let all = replicas.directory().in_use();
            // An avoided read replica is better than no replica.
            !replicas.is_measured(replica)
                || replicas.is_avoided(replica)
                || replicas.fastest(all) == Some(replica)
        };
        // Ask the preferred replica at least once. A read replica in this process knows the configuration
        // even after all members in the config file have left.
        let is_unheard_preferred =
            replicas.preferred() == Some(replica) && !replicas.directory().has_answered(replica);

        replicas.directory().is_member(replica)
            || is_unheard_preferred
            || self.may_serve(replicas, replica)
                && (replicas.route() != Route::Fastest || is_near())
    }

    /// Returns whether this replica could get the request that follows the catch-up.
    fn may_serve(&self, replicas: &Replicas, replica: Contact) -> bool {
        match replicas.route() {
            Route::Only(_) => replicas.is_on_route(replica),
            Route::Fastest => self.order.is_none() || replicas.directory().takes_updates(replica),
        }
    }

    /// Returns whether to wait until a much nearer replica than `found` has the same updates. They are on
    /// their way, because a replica sends its gossip together with its status.
    fn awaits_nearer(&self, now: Duration, replicas: &Replicas, found: Contact) -> bool {
        let candidates = replicas.statuses().map(|(replica, _)| replica);
        let nearest =
            replicas.fastest(candidates.filter(|replica| self.may_serve(replicas, *replica)));
        let time_saved =
            replicas.cost(found).saturating_sub(replicas.cost(nearest.unwrap_or(found)));

        let is_leader = replicas.status(found).is_some_and(|status| status.leads);
        let is_direct = is_leader && self.is_ordered();
        !is_direct && time_saved > ASK_AGAIN_INTERVAL * 2 && now < self.target_at + time_saved / 2
    }

    /// Returns the replica to which the request goes, and the updates that it has applied.
    ///
    /// The replica must have applied all of `target`, so that it can serve the request immediately. If that
    /// takes too long, the replica that has applied most is enough: an update in `target` may wait for one
    /// that is lost, and everything that builds on it would wait as well.
    fn most_recent(&self, replicas: &Replicas, is_late: bool) -> Option<(Contact, Timestamp)> {
        let target = self.target.as_ref()?;
        let is_update = self.order.is_some();

        let rank = |(replica, status): (Contact, &Status)| {
            // A replica that is recovering drops updates. If it needs a snapshot, it drops queries too.
            let is_able = self.may_serve(replicas, replica)
                && !(status.recovering && (is_update || status.needs_snapshot))
                && !status.cannot_get(&self.seen);
            // After a panic of its service, a replica never applies all that it has received.
            let is_blocked = matches!(status.panic.as_deref(), Some(PanicReport::Blocked { .. }));
            let reached = if is_blocked { &status.replica_ts } else { &status.value_ts };

            // Any other replica would forward an ordered update to the leader.
            let is_direct = self.is_ordered() && status.leads;
            let weight = if is_late { status.value_ts.weight() } else { 0 };
            // A session that may use only this replica would wait in vain for a better one.
            let is_cut_off =
                replicas.pinned_replica().is_none() && self.is_cut_off(replicas, replica, status);
            let has_dependencies = status.replica_ts.covers(&self.seen);
            let has_target = status.value_ts.covers(target);

            // The criteria in order of importance. Among equals, the fastest replica wins.
            let rank = (!status.full, !is_cut_off, has_target, has_dependencies, weight, is_direct);
            let is_eligible = is_able && (is_late || reached.covers(target) && !is_cut_off);
            is_eligible.then_some((replica, rank))
        };

        let ranked: Vec<_> = replicas.statuses().filter_map(rank).collect();
        let best = ranked.iter().map(|(_, rank)| *rank).max()?;
        let equals = ranked.iter().filter(|(_, rank)| *rank == best).map(|(replica, _)| *replica);
        let replica = replicas.fastest(equals)?;
        Some((replica, replicas.status(replica)?.value_ts.clone()))
    }
}

/// Returns whether the sender of a status has no contact with `peer`, or cannot get its updates.
fn reports_lost(status: &Status, peer: Option<ReplicaId>) -> bool {
    let lost = status.lost.iter().map(|lost| &lost.peer);
    lost.chain(&status.unreachable).any(|lost| Some(*lost) == peer)
}

/// Status requests to some replicas, retried until each has answered.
#[derive(Debug)]
pub(super) struct StatusRound {
    /// `None` stands for all members and read replicas.
    replicas: Option<Vec<ReplicaId>>,
    /// The version of the replica directory at the last poll, to notice new members.
    version: u64,
    /// `None` before the first requests.
    retry_at: Option<Duration>,
    /// The end of the wait for near replicas.
    deadline: Duration,
}

impl StatusRound {
    pub fn new(replicas: Option<Vec<ReplicaId>>, deadline: Duration) -> Self {
        Self { replicas, version: 0, retry_at: None, deadline }
    }

    /// Returns the end of the wait, which allows the most distant replica a handshake and a round trip.
    pub fn ends_at(&self, replicas: &Replicas) -> Duration {
        self.deadline.saturating_add(replicas.longest_round_trip() * 2)
    }

    pub fn deadline(&self) -> Option<Duration> {
        self.retry_at
    }

    /// Returns whether all replicas have answered. Otherwise asks the silent ones, when it is time for it.
    pub fn poll(&mut self, cx: &mut SessionParts<'_>) -> bool {
        if self.retry_at.is_none() {
            cx.replicas.forget_statuses();
        }

        let silent = self.silent(cx.replicas);
        if silent.is_empty() {
            return true;
        }

        let is_late = self.retry_at.is_some_and(|at| at <= cx.now);
        if is_late && !silent.iter().all(|replica| cx.replicas.is_status_queued(cx.now, *replica)) {
            cx.replicas.request_lookup();
        }

        let version = cx.replicas.directory().version();
        let have_members_changed = std::mem::replace(&mut self.version, version) != version;
        if have_members_changed || is_late || self.retry_at.is_none() {
            self.retry_at = Some(cx.now + cx.setup.retry_after);
            for replica in silent {
                cx.replicas.request_status(replica);
            }
        }
        false
    }

    /// Returns the status of each replica that has answered in this round.
    pub fn finish(&self, replicas: &mut Replicas) -> Vec<Option<Status>> {
        if !self.silent(replicas).is_empty() {
            replicas.request_lookup();
        }

        let has_begun = self.retry_at.is_some();
        let directory = replicas.directory();
        let status =
            |id| if has_begun { replicas.status(directory.contact_of(id)?).cloned() } else { None };
        (0..directory.replica_id_count()).map(ReplicaId).map(status).collect()
    }

    /// Returns the wanted replicas that have not answered yet. Returns all replicas while the directory is
    /// outdated or lacks a wanted one.
    fn silent(&self, replicas: &Replicas) -> Vec<Contact> {
        let directory = replicas.directory();
        let is_missing =
            |id: &ReplicaId| directory.contact_of(*id).is_none() && !replicas.is_unknown(*id);
        if directory.is_outdated() || self.replicas.iter().flatten().any(is_missing) {
            return directory.in_use().collect();
        }

        let is_wanted = |id| self.replicas.as_ref().is_none_or(|ids| ids.contains(&id));
        let wanted =
            directory.in_use().filter(|replica| directory.id_of(*replica).is_some_and(is_wanted));
        wanted.filter(|replica| replicas.status(*replica).is_none()).collect()
    }
}
