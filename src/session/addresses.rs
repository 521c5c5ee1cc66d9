//! The addresses of replicas, which may change while a session is in use.

use crate::{
    net::{Found, Lookups},
    protocol::{ReplicaId, Service},
    session::{ClientError, Route, Session},
};
use std::time::Duration;

impl<S: Service> Session<S> {
    /// Looks names up while a replica does not answer, and takes the results.
    pub(crate) fn look_up(&mut self, now: Duration, lookups: &mut Lookups) {
        if self.must_look_up {
            lookups.begin(now);
        }
        for found in lookups.take() {
            if found.address.is_none_or(|address| lookups.allows(address)) {
                self.found(now, found);
            }
        }
    }

    /// Returns when to call [`Session::look_up`] again, if the caller would otherwise wait until `end`.
    pub(crate) fn look_up_at(&self, now: Duration, lookups: &Lookups, end: Duration) -> Duration {
        lookups.wake_at(now, self.must_look_up, end)
    }

    /// Takes the result of a lookup. Requests in progress go to a new address at once.
    pub(crate) fn found(&mut self, now: Duration, found: Found) {
        let Found { replica, name, address } = found;
        let Some(address) = address else {
            // An old address may still be right.
            if self.setup.replicas[replica.index()].is_none() {
                self.nameless.insert(replica, name);
            }
            return;
        };
        self.nameless.remove(&replica);
        if self.setup.replicas[replica.index()].replace(address) != Some(address) {
            self.nearest.forget(replica);
            self.repeat_to(now, replica);
        }
    }

    /// Returns an error if no replica that may be asked has an address, and all names were looked up.
    pub(crate) fn no_address(&self) -> Option<ClientError> {
        let may_ask = |replica: &ReplicaId| match self.route {
            Route::Only(only) => *replica == only,
            Route::Fastest => true,
        };
        let asked = self.everyone().into_iter().filter(may_ask);
        let names: Option<Vec<_>> =
            asked.map(|replica| self.nameless.get(&replica).cloned()).collect();
        names.filter(|names| !names.is_empty()).map(ClientError::NoAddress)
    }
}
