//! The reaction to damage that the storage cannot repair: the replica takes a copy of a peer.
//!
//! If only a query or work in the background has met the damage, the replica keeps serving until then. If a
//! change has, the state in memory is useless. The replica then waits with its
//! [summary](chinwag_proto::Replica::summary), as if it were absent.

use super::{Context, Host, HostError, Role, journal::Journal};
use crate::{
    protocol::{Replica, ServiceTable},
    storage::{StorageError, catch_read_failure, recovery::replay_summary},
};
use chinwag_proto::ReplicaManager;
use tracing::error;

/// Runs an entry point of a host in the scope of its service. A row that cannot be read becomes an error.
pub(super) fn guard<T>(
    service: &'static ServiceTable,
    run: impl FnOnce() -> Result<T, HostError>,
) -> Result<T, HostError> {
    service.scope(|| catch_read_failure(run))?
}

/// Returns the summary of a replica that has failed with this error, and a description of the damage.
/// Errors: it is no damage, the votes may be lost too, or no peer could give a copy.
pub(super) fn summary_after(
    error: HostError,
    service: &'static ServiceTable,
    manager: &ReplicaManager,
    journal: &mut Journal,
) -> Result<(Replica, String), HostError> {
    let is_damage = match &error {
        HostError::Storage(StorageError::Corrupt { .. }) => true,
        // A row is also unreadable if the service cannot decode it.
        HostError::Storage(StorageError::Unreadable(failure)) => {
            !failure.is_transient && journal.damage()?.is_some()
        }
        _ => false,
    };
    if is_damage && let Some(saved) = journal.load_remains()? {
        let summary = replay_summary(service, manager, &saved)?;
        if manager.members(&summary).members().any(|peer| peer != manager.id) {
            return Ok((summary, error.to_string()));
        }
    }
    Err(error)
}

impl Host {
    /// Does [`guard`], but continues with the summary after damage. To the protocol, this is a crash.
    pub(super) fn surviving_damage<T: Default>(
        &mut self,
        run: impl FnOnce(&mut Self) -> Result<T, HostError>,
    ) -> Result<T, HostError> {
        let service = self.service();
        match guard(service, || run(self)) {
            Err(error @ HostError::Storage(StorageError::Unreadable(_))) => {
                guard(service, || self.continue_with_summary(error)).map(|()| T::default())
            }
            result => result,
        }
    }

    fn continue_with_summary(&mut self, error: HostError) -> Result<(), HostError> {
        let service = self.service();
        let Context { now, machine, journal, outbox, observer } = &mut self.cx;
        journal.damage()?;
        // The queued changes are those of complete steps, which the other parts have seen.
        journal.write(*now, observer)?;
        let (summary, damage) = summary_after(error, service, machine.manager(), journal)?;
        machine.restart(summary);
        outbox.messages_mut().clear();
        self.installer.give_up(*now);
        self.timers.cancel_all();
        self.lifecycle.on_data_lost();
        self.follow_group(false);
        self.on_damage(damage);
        Ok(())
    }

    /// Looks for problems that other threads have met, and begins the copy of a damaged member.
    pub(super) fn check_storage(&mut self) -> Result<(), HostError> {
        if let Some(damage) = self.cx.journal.damage()?
            && self.damage.is_none()
        {
            self.on_damage(damage.to_string());
        }
        if self.damage.is_none() {
            self.snapshots.on_intact();
        } else if self.role.is_member() {
            let now = self.cx.now;
            let manager = self.cx.machine.manager();
            let mut peers: Vec<_> = manager.membership.members().collect();
            peers.retain(|peer| *peer != manager.id && self.peers.answers(*peer, now));
            self.installer.on_damage(now, &peers);
        }
        Ok(())
    }

    pub(super) fn on_damage(&mut self, damage: String) {
        error!("{:?}: {damage}", self.cx.machine.name());
        self.damage = Some(damage);
        if let Role::Reader(reader) = &mut self.role {
            reader.following.on_damage(&mut self.cx, &mut self.installer);
        }
    }
}
