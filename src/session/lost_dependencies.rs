//! Finds out whether any replica has the dependencies of a request.
//!
//! A replica can acknowledge an update and fail permanently before it sends the update to a peer. Requests
//! that depend on this update are then blocked at all other replicas. So a session asks all replicas for
//! their status when a request takes long, and reports the missing updates when it gives up.

use crate::{
    protocol::{Refusal, ReplicaId, Service},
    session::{MissingUpdates, Session, UnavailableDependencies},
};
use std::time::Duration;

impl<S: Service> Session<S> {
    /// Asks all replicas for their status if the request has dependencies, and again at intervals that
    /// double.
    pub(crate) fn look(&mut self, now: Duration, number: u64) {
        let Some(attempts) = self.attempts.get_mut(&number) else { return };
        let waited = now.saturating_sub(attempts.since);
        attempts.look_at = now + waited.max(self.setup.retry_after);
        let builds_on = self.state.in_flight.get(&number).is_some_and(|f| f.prev.weight() > 0);
        if builds_on {
            for replica in self.setup.codec.membership.members() {
                self.ask_status(replica);
            }
        }
    }

    /// Returns the dependencies of the request that no answering replica has.
    pub(crate) fn missing(&self, number: u64) -> Option<UnavailableDependencies> {
        // A refusal by the service is the cause, and it can arrive before the other statuses.
        let refused = self.attempts.get(&number).and_then(|attempts| attempts.reason);
        if refused
            .is_some_and(|reason| reason.is_of_service() || reason == Refusal::DependencyFailed)
        {
            return None;
        }
        let prev = &self.state.in_flight.get(&number)?.prev;
        let said = self.setup.codec.membership.members().zip(&self.statuses);
        let said = said.filter_map(|(replica, status)| Some((replica, status.as_ref()?)));
        let (answered, held): (Vec<_>, Vec<_>) =
            said.map(|(replica, status)| (replica, &status.replica_ts)).unzip();
        let of = |(origin, to): (ReplicaId, u64)| {
            let most = held.iter().map(|ts| ts.get(origin)).max()?;
            (most < to).then_some(MissingUpdates { origin, from: most + 1, to })
        };
        let missing: Vec<_> = prev.entries().filter_map(of).collect();
        (!missing.is_empty()).then_some(UnavailableDependencies { missing, answered })
    }
}
