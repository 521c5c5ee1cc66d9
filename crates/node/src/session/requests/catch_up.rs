//! The operations that ask replicas for their status: a catch-up, and a plain round of status requests.
//!
//! A replica keeps an update beside all others that its session has not seen. A new session has seen nothing,
//! so its first `put` or `delete` would replace nothing. The session therefore *catches up* first: it asks
//! the members of its site for their timestamps. This costs one local round trip. If the service asks for it,
//! each later update catches up with the nearest replica, unless `recent.rs` lets it ask for a check.

use crate::{
    session::{ClientError, Contact, Context, Replicas, Route},
    wire::{PanicReport, Status},
};
use chinwag_proto::{Order, ReplicaId, Timestamp};
use std::time::Duration;

/// How often a session asks again while no replica has applied all updates that the cluster has logged.
const ASK_AGAIN_INTERVAL: Duration = Duration::from_millis(10);

/// The interval between status requests grows with the time that a catch-up has taken, up to this limit.
const BACK_OFF_MAX: Duration = Duration::from_secs(1);

/// The replicas whose updates a session wants to see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All that are reachable.
    Cluster,
    /// The first one that answers, and the members that are near it.
    Site,
    /// The first one that answers and can serve the request.
    Nearest,
}

/// The search for a replica that has applied all updates of the replicas in a [`Scope`].
#[derive(Debug)]
pub(super) struct CatchUp {
    /// The order of the update that follows, or `None` for a query.
    order: Option<Order>,
    scope: Scope,
    /// After this time, the session does not wait for silent or lagging replicas, beside two round trips.
    late_at: Duration,
    ask_at: Duration,
    /// All updates that a replica had logged when it was asked first. Later ones are concurrent.
    target: Option<Timestamp>,
    /// When the catch-up began, and later when `target` was set.
    target_at: Duration,
    /// The version of the roster whose replicas were asked.
    version: u64,
    /// The replica that is asked first. The others are asked only if it does not answer at once.
    first: Option<Contact>,
    /// The replica that has answered first. Its links tell which members are at other sites.
    local: Option<Contact>,
    /// The updates that the session has seen.
    seen: Timestamp,
}

impl CatchUp {
    pub fn begin(
        cx: &mut Context<'_>,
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

    pub fn is_of_site(&self) -> bool {
        self.scope == Scope::Site
    }

    /// Returns the replica for the next request and the updates that it has applied, or asks again.
    ///
    /// Errors: the cluster does not know the session, or has lost some of its updates.
    pub fn poll(
        &mut self,
        cx: &mut Context<'_>,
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

        // The nearest replica is not enough if another one may serve the session better.
        let is_sound =
            |status| !Status::cannot_get(status, &self.seen) && replicas.has_majority(status);
        let has_enough =
            self.scope == Scope::Nearest && replicas.statuses().any(|(_, status)| is_sound(status));
        if self.first.take_if(|first| replicas.status(*first).is_some()).is_some() {
            self.ask_at = cx.now;
        }
        if self.target.is_none() && (has_enough || is_late || self.all_answered(replicas)) {
            self.target_at = cx.now;
            self.ask_at = self.ask_at.min(cx.now + ASK_AGAIN_INTERVAL);
            self.target = self.updates_in_scope(replicas);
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
            if let Some(reason) = cx.trust.refutation()
                && self.target.is_none()
            {
                return Err(ClientError::Refused(reason));
            }
            replicas.request_lookup();
        }
        if cx.now >= self.ask_at {
            let has_target = self.target.is_some();
            let lacks_dependencies =
                replicas.statuses().any(|(_, status)| status.cannot_get(&self.seen));
            if lacks_dependencies {
                replicas.request_dependency_check();
            }

            let awaits_gossip = has_target && !lacks_dependencies;
            let interval =
                if awaits_gossip { ASK_AGAIN_INTERVAL } else { cx.setup.retry_after / 2 };
            // Frequent requests would further delay replicas that are slow because they are busy.
            let back_off = ((cx.now - self.target_at) / 2).min(BACK_OFF_MAX);
            self.ask_at = cx.now + interval.max(back_off);

            for replica in replicas.directory().in_use().collect::<Vec<_>>() {
                // Each reply repeats a request for the group that got lost.
                let is_new = replicas.status(replica).is_none()
                    || is_late && replicas.directory().is_outdated();
                let is_passed_over = cx.now == self.target_at
                    && !is_late
                    && !has_target
                    && self.first.is_some_and(|first| first != replica);
                if self.is_asked(replicas, replica) && (has_target || is_new) && !is_passed_over {
                    replicas.request_status(replica);
                }
            }
        }
        Ok(None)
    }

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

    /// Returns whether a replica is at another site, and so outside the scope. One without a measured link
    /// counts as near, unless its contact is lost.
    fn is_distant(&self, replicas: &Replicas, replica: Contact) -> bool {
        let Some(local) = self.local.and_then(|local| replicas.status(local)) else { return false };
        let id = replicas.directory().id_of(replica);
        let is_distant = match local.links.iter().find(|link| Some(link.peer) == id) {
            Some(link) => link.is_distant,
            None => reports_lost(local, id) && replicas.status(replica).is_none(),
        };
        is_distant && self.scope != Scope::Cluster
    }

    fn all_answered(&self, replicas: &Replicas) -> bool {
        let directory = replicas.directory();
        !directory.is_outdated()
            && !directory.in_use().any(|replica| self.is_awaited(replicas, replica))
    }

    /// Returns whether a needed replica has not answered yet, and no other one reports that it has lost
    /// contact to it.
    fn is_awaited(&self, replicas: &Replicas, replica: Contact) -> bool {
        let directory = replicas.directory();
        let is_needed = directory.is_member(replica) && !self.is_distant(replicas, replica)
            || replicas.only() == Some(replica);
        // A member that is cut off reports a working majority as lost, so the session tries for itself once.
        let is_credible = |status| {
            replicas.has_majority(status)
                || directory.members().count() <= 2
                || replicas.route() != Route::Fastest
                || replicas.is_penalised(replica)
        };
        let id = directory.id_of(replica);

        is_needed
            && !self.is_spared(replicas, replica)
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
                    || self.is_distant(replicas, replica) => {}
                Scope::Cluster => updates.merge(&status.replica_ts),
                // A blocked update waits for another site, or for a member that has crashed.
                Scope::Site => updates.merge(&status.value_ts),
                Scope::Nearest => {}
            }
        }
        Some(updates)
    }

    /// Returns whether to avoid the updates of a member without a majority. No leader could get them, so they
    /// would block all ordered updates of the session. Those of an avoided reader would block every update.
    fn is_cut_off(&self, replicas: &Replicas, replica: Contact, status: &Status) -> bool {
        if replicas.is_avoided(replica) {
            return true;
        }

        let is_alternative = |(replica, other): (Contact, &Status)| {
            self.scope != Scope::Cluster
                && self.may_serve(replicas, replica)
                && !replicas.is_avoided(replica)
                && replicas.has_majority(other)
                && other.replica_ts.covers(&self.seen)
        };
        !replicas.has_majority(status)
            && (self.is_ordered() || replicas.statuses().any(is_alternative))
    }

    /// Returns the replica that would get the request, unless the session has yet to find it.
    fn nearest(&self, replicas: &Replicas) -> Option<Contact> {
        let is_able = |replica: &Contact| self.may_serve(replicas, *replica);
        let able = replicas.directory().in_use().filter(is_able);
        let fastest = replicas.first_choice().filter(is_able).or_else(|| replicas.fastest(able));
        let is_known = |replica: &Contact| {
            replicas.is_measured(*replica) || replicas.preferred() == Some(*replica)
        };
        fastest.filter(is_known).or(replicas.preferred())
    }

    /// Returns whether a session that is bound to a member needs no status of this peer, or none yet. A
    /// relayed request costs both members work, and must not add to the load of one that is slow.
    fn is_spared(&self, replicas: &Replicas, peer: Contact) -> bool {
        let Some(member) = replicas.directory().relay().filter(|member| *member != peer) else {
            return false;
        };
        match self.scope {
            Scope::Cluster => false,
            Scope::Site => replicas.status(member).is_none() || self.is_distant(replicas, peer),
            Scope::Nearest => true,
        }
    }

    /// Returns whether to ask a replica. A reader has no updates of its own, so it matters only if it
    /// may serve the request.
    fn is_asked(&self, replicas: &Replicas, replica: Contact) -> bool {
        if self.is_spared(replicas, replica) {
            return false;
        }

        let is_near = || {
            let all = replicas.directory().in_use();
            // An avoided reader is better than no replica.
            !replicas.is_measured(replica)
                || replicas.is_avoided(replica)
                || replicas.fastest(all) == Some(replica)
        };
        // The reader in this process knows the group, also after all listed members have left.
        let is_own =
            replicas.preferred() == Some(replica) && !replicas.directory().is_heard(replica);
        replicas.directory().is_member(replica)
            || is_own
            || self.may_serve(replicas, replica)
                && (replicas.route() != Route::Fastest || is_near())
    }

    fn may_serve(&self, replicas: &Replicas, replica: Contact) -> bool {
        match replicas.route() {
            Route::Only(_) => replicas.is_on_route(replica),
            Route::Fastest => self.order.is_none() || replicas.directory().takes_updates(replica),
        }
    }

    /// Returns whether to wait until a much nearer replica than `found` has the same updates. They are on
    /// their way, because a replica sends its gossip together with its status.
    fn awaits_nearer(&self, now: Duration, replicas: &Replicas, found: Contact) -> bool {
        let able = replicas.statuses().map(|(replica, _)| replica);
        let nearest = replicas.fastest(able.filter(|replica| self.may_serve(replicas, *replica)));
        let saved = replicas.cost(found).saturating_sub(replicas.cost(nearest.unwrap_or(found)));
        let is_leader = replicas.status(found).is_some_and(|status| status.leads);
        let is_direct = is_leader && self.is_ordered();
        !is_direct && saved > ASK_AGAIN_INTERVAL * 2 && now < self.target_at + saved / 2
    }

    /// Returns the replica to which the request goes, and the updates that it has applied.
    ///
    /// The replica must have applied all of `target`, so that it can serve the request at once. If that
    /// takes too long, the replica that has applied most is enough: an update in `target` may wait for one
    /// that is lost, and everything that builds on it would wait as well.
    fn most_recent(&self, replicas: &Replicas, is_late: bool) -> Option<(Contact, Timestamp)> {
        let target = self.target.as_ref()?;
        let is_update = self.order.is_some();
        let rank = |(replica, status): (Contact, &Status)| {
            // A replica that is recovering drops updates, and a damaged one also queries.
            let is_able = self.may_serve(replicas, replica)
                && !(status.recovering && (is_update || status.needs_copy))
                && !status.cannot_get(&self.seen);
            // After a panic of its service, a replica never applies all that it has received.
            let is_blocked = matches!(status.panic.as_deref(), Some(PanicReport::Blocked { .. }));
            let reached = if is_blocked { &status.replica_ts } else { &status.value_ts };
            // Any other replica would forward an ordered update to the leader.
            let is_direct = self.is_ordered() && status.leads;
            let weight = if is_late { status.value_ts.weight() } else { 0 };
            // A session that may use only this replica would wait in vain for a better one.
            let is_cut_off =
                replicas.only().is_none() && self.is_cut_off(replicas, replica, status);
            let has_session = status.replica_ts.covers(&self.seen);
            let has_target = status.value_ts.covers(target);
            let rank = (!status.full, !is_cut_off, has_target, has_session, weight, is_direct);
            (is_able && (is_late || reached.covers(target) && !is_cut_off))
                .then_some((replica, rank))
        };
        let ranked: Vec<_> = replicas.statuses().filter_map(rank).collect();
        let best = ranked.iter().map(|(_, rank)| *rank).max()?;
        let equals = ranked.iter().filter(|(_, rank)| *rank == best).map(|(replica, _)| *replica);
        let replica = replicas.fastest(equals)?;
        Some((replica, replicas.status(replica)?.value_ts.clone()))
    }
}

fn reports_lost(status: &Status, peer: Option<ReplicaId>) -> bool {
    let lost = status.lost.iter().map(|lost| &lost.peer);
    lost.chain(&status.unreachable).any(|lost| Some(*lost) == peer)
}

/// Status requests to some replicas, repeated until each has answered.
#[derive(Debug)]
pub(super) struct StatusRound {
    /// `None` stands for all members and readers.
    replicas: Option<Vec<ReplicaId>>,
    /// The version of the roster whose replicas were asked.
    version: u64,
    /// `None` before the first requests.
    repeat_at: Option<Duration>,
    /// The end of the wait for near replicas.
    deadline: Duration,
}

impl StatusRound {
    pub fn new(replicas: Option<Vec<ReplicaId>>, deadline: Duration) -> Self {
        Self { replicas, version: 0, repeat_at: None, deadline }
    }

    /// Returns the end of the wait, which allows the most distant replica a handshake and a round trip.
    pub fn ends_at(&self, replicas: &Replicas) -> Duration {
        self.deadline.saturating_add(replicas.longest_round_trip() * 2)
    }

    pub fn deadline(&self) -> Option<Duration> {
        self.repeat_at
    }

    /// Returns whether all replicas have answered. Otherwise asks the silent ones, when it is time for it.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        if self.repeat_at.is_none() {
            cx.replicas.forget_statuses();
        }
        let silent = self.silent(cx.replicas);
        if silent.is_empty() {
            return true;
        }
        let is_late = self.repeat_at.is_some_and(|at| at <= cx.now);
        if is_late {
            cx.replicas.request_lookup();
        }
        let version = cx.replicas.directory().version();
        if std::mem::replace(&mut self.version, version) != version
            || is_late
            || self.repeat_at.is_none()
        {
            self.repeat_at = Some(cx.now + cx.setup.retry_after);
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
        let has_begun = self.repeat_at.is_some();
        let directory = replicas.directory();
        let status =
            |id| if has_begun { replicas.status(directory.contact_of(id)?).cloned() } else { None };
        (0..directory.number_count()).map(ReplicaId).map(status).collect()
    }

    /// Returns the replicas to ask. These are all as long as the session may not know the wanted ones.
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
