//! Lets the first update of a new session build on the updates that the cluster already has.
//!
//! A replica keeps an update beside all others that its session has not seen. Without this module, a new
//! session has seen nothing, so its first `put` or `delete` would replace nothing. The session therefore asks
//! all replicas for their timestamps first. This costs one round trip, and only for the first update.

use crate::{
    protocol::{Order, Refusal, ReplicaId, Service, Timestamp},
    session::{ClientError, Route, Session, ordered_fence},
    wire::{PanicReport, Status},
};
use std::time::Duration;

/// How often a session asks again while no replica has applied all updates that the cluster has logged.
const ASK_AGAIN_INTERVAL: Duration = Duration::from_millis(10);

/// The preparation of one request, between the caller's call and the first datagram of the request.
#[derive(Debug)]
pub(crate) struct CatchUp {
    since: Duration,
    /// When the client gives up, counted from the caller's call.
    pub end: Duration,
    ask_at: Duration,
    /// All updates that a replica had logged when it was asked first. Later ones are concurrent.
    target: Option<Timestamp>,
    /// The order of the update, or `None` for a query.
    pub order: Option<Order>,
    done: bool,
}

impl CatchUp {
    /// When to call [`Session::is_caught_up`] again, if nothing arrives.
    pub fn wake_at(&self) -> Duration {
        self.ask_at.min(self.end)
    }
}

impl<S: Service> Session<S> {
    /// Begins to prepare an update. Errors: the operation is too large, and nothing was sent.
    pub(crate) fn prepare(&mut self, now: Duration, op: &S::Op) -> Result<CatchUp, ClientError> {
        self.check_op(op)?;
        let is_idle = self.state.in_flight.is_empty() && self.state.outbox.is_empty();
        let is_new = is_idle && self.state.ts.weight() == 0;
        let done = !(self.builds_on_latest && is_new);
        Ok(CatchUp { order: Some(S::order(op)), done, ..self.prepare_query(now) })
    }

    /// Begins to find out which updates the replicas hold.
    pub(crate) fn prepare_query(&mut self, now: Duration) -> CatchUp {
        self.forget_statuses();
        self.is_idle = true;
        self.events = Vec::new();
        // Count this as asking all replicas, so that a repeated question also looks their names up.
        self.asks_all = true;
        let end = now + self.setup.give_up_after;
        CatchUp { since: now, end, ask_at: now, target: None, order: None, done: false }
    }

    /// Returns true when the request may be sent. Errors: no replica answered in time, and nothing was sent.
    pub(crate) fn is_caught_up(
        &mut self,
        now: Duration,
        start: &mut CatchUp,
    ) -> Result<bool, ClientError> {
        if start.done {
            return Ok(true);
        }
        let is_late = now >= start.since + self.setup.retry_after;
        let all: Vec<_> = self.everyone();
        let missing = all.iter().any(|replica| self.is_awaited(*replica));
        if start.target.is_none() && (!missing || is_late) {
            let answers = self.statuses.iter().flatten();
            start.target = answers.map(|status| status.replica_ts.clone()).reduce(|mut all, ts| {
                all.merge(&ts);
                all
            });
        }
        if let Some(target) = &start.target
            && let Some((replica, value_ts)) = self.most_recent(target, start.order, is_late)
        {
            self.state.ts.merge(&value_ts);
            self.first_choice = Some(replica);
            start.done = true;
            return Ok(true);
        }
        if is_late && self.trust.is_refuted() && start.target.is_none() {
            return Err(ClientError::Refused(Refusal::UnknownSession));
        }
        if let Some(error) = self.no_address() {
            return Err(error);
        }
        if now >= start.end {
            return Err(ClientError::TimedOut);
        }
        self.must_look_up |= is_late;
        if now >= start.ask_at {
            let again = if start.target.is_some() {
                ASK_AGAIN_INTERVAL
            } else {
                self.setup.retry_after / 2
            };
            start.ask_at = now + again;
            for replica in all {
                if start.target.is_some() || self.is_awaited(replica) {
                    self.ask_status(replica);
                }
            }
        }
        Ok(false)
    }

    /// Returns the update that a fresh read needs after the session has caught up.
    ///
    /// A service without a fence needs none if all replicas have just reported that no ordered update exists.
    pub(crate) fn fence(&self) -> Result<Option<S::Op>, ClientError> {
        let membership = self.setup.codec.membership;
        let mut voters = membership.members().filter(|replica| membership.is_writable(*replica));
        let has_no_order = |replica: ReplicaId| {
            self.statuses[replica.index()]
                .as_ref()
                .is_some_and(|status| status.replica_ts.ordered() == 0)
        };
        match ordered_fence::<S>() {
            None if !voters.all(has_no_order) => Err(ClientError::NoFence),
            fence => Ok(fence),
        }
    }

    fn is_awaited(&self, replica: ReplicaId) -> bool {
        let is_lost = |status: &Status| status.lost.iter().any(|lost| lost.peer == replica);
        self.setup.replicas[replica.index()].is_some()
            && self.statuses[replica.index()].is_none()
            && !self.statuses.iter().flatten().any(is_lost)
    }

    /// Returns the replica to which the request goes, and the updates that it has applied.
    ///
    /// The replica must have applied all of `target`, so that it can serve the request at once. If that
    /// takes too long, the replica that has applied most is enough: an update in `target` may wait for one
    /// that is lost, and everything that builds on it would wait as well.
    fn most_recent(
        &self,
        target: &Timestamp,
        order: Option<Order>,
        is_late: bool,
    ) -> Option<(ReplicaId, Timestamp)> {
        let membership = self.setup.codec.membership;
        let is_update = order.is_some();
        let is_ordered = order.is_some_and(|o| o != Order::Causal);
        let may_serve = |replica: &ReplicaId| match self.route {
            Route::Only(only) => *replica == only,
            Route::Fastest => !is_update || membership.is_writable(*replica),
        };
        let answer = |replica: ReplicaId| {
            let status = self.statuses[replica.index()].as_ref()?;
            let value_ts = &status.value_ts;
            // Any other replica would forward an ordered update to the leader.
            let is_direct = is_ordered && status.leads;
            let weight = if is_late { value_ts.weight() } else { 0 };
            let rank = (!status.full, value_ts.covers(target), weight, is_direct);
            // A replica that is recovering drops updates.
            let is_able = !(is_update && status.recovering);
            // After a panic of its service, a replica never applies all that it has received.
            let is_blocked = matches!(status.panic.as_deref(), Some(PanicReport::Blocked { .. }));
            let reached = if is_blocked { &status.replica_ts } else { value_ts };
            let is_enough = is_able && (is_late || reached.covers(target));
            is_enough.then_some((replica, rank))
        };
        let found: Vec<_> = membership.members().filter(may_serve).filter_map(answer).collect();
        let best = found.iter().map(|(_, rank)| *rank).max()?;
        let all = found.iter().filter(|(_, rank)| *rank == best).map(|(replica, _)| *replica);
        let replica = self.nearest.among(all)?;
        Some((replica, self.statuses[replica.index()].as_ref()?.value_ts.clone()))
    }
}
