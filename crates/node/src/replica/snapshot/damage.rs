//! Recovers from corruption that the storage cannot repair, by fetching a snapshot from a peer.
//!
//! If a query or a background task found the corruption, the replica keeps serving until the snapshot
//! arrives. If it was found in the middle of a change, the state in memory is unusable. The replica then
//! stops serving, and keeps only its [summary](chinwag_proto::node::DurableState::summary): its timestamps,
//! configuration and acceptor state, which ensure that it never reuses a record number or forgets a vote.

use crate::{
    protocol::{DurableState, ServiceVTable},
    replica::{Host, HostError, HostParts, Role, durability::journal::Journal},
    storage::{StorageError, catch_read_failure, recovery::replay_summary},
};
use chinwag_proto::node::ReplicaNode;
use tracing::error;

/// Calls `run` with `service` set as the thread's current service, which type-erased values need. If `run`
/// meets an unreadable row, this returns an error.
pub(crate) fn guard<T>(
    service: &'static ServiceVTable,
    run: impl FnOnce() -> Result<T, HostError>,
) -> Result<T, HostError> {
    service.scope(|| catch_read_failure(run))?
}

/// Recovers the summary of a replica that has failed with `error`, and returns it with a description of the
/// damage.
///
/// Returns `error` itself if it is not caused by corruption, if the acceptor state may be lost too, or if
/// there is no peer that could send a snapshot.
pub(crate) fn summary_after(
    error: HostError,
    service: &'static ServiceVTable,
    node: &ReplicaNode,
    journal: &mut Journal,
) -> Result<(DurableState, String), HostError> {
    let is_damage = match &error {
        HostError::Storage(StorageError::Corrupt { .. }) => true,
        // Ask the storage too, because an intact row is also unreadable if the service cannot decode it.
        HostError::Storage(StorageError::Unreadable(failure)) => {
            !failure.is_transient && journal.damage()?.is_some()
        }
        _ => false,
    };

    if is_damage && let Some(saved) = journal.load_remains()? {
        let summary = replay_summary(service, node, &saved)?;
        if node.members(&summary).members().any(|peer| peer != node.id) {
            return Ok((summary, error.to_string()));
        }
    }
    Err(error)
}

impl Host {
    /// Calls `run` under [`guard`]. If it meets corruption, the replica falls back to its summary instead of
    /// stopping. To the protocol, this is a crash.
    pub(crate) fn surviving_damage<T: Default>(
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
        let HostParts { now, machine, journal, outbox, observer } = &mut self.cx;
        journal.damage()?;
        // Keep the queued changes: they come from completed steps, and other parts have already acted on
        // them.
        journal.write(*now, observer)?;
        let (summary, damage) = summary_after(error, service, machine.node(), journal)?;

        machine.restart(summary);
        outbox.messages_mut().clear();
        self.installer.give_up(&self.cx);
        self.timers.cancel_all();
        self.lifecycle.on_data_lost();
        self.adopt_configuration(/* is_from_snapshot */ false);
        self.on_damage(damage);
        Ok(())
    }

    /// Checks for storage errors that other threads have met. A damaged member starts to fetch a snapshot.
    pub(crate) fn check_storage(&mut self) -> Result<(), HostError> {
        if let Some(damage) = self.cx.journal.damage()?
            && self.damage.is_none()
        {
            self.on_damage(damage.to_string());
        }

        if self.damage.is_none() {
            self.snapshots.on_intact();
            if self.installer.problem().is_some() && self.role.is_member() && !self.needs_snapshot()
            {
                self.installer.on_up_to_date();
            }
        } else if self.role.is_member() {
            let now = self.cx.now;
            let node = self.cx.machine.node();
            let mut peers: Vec<_> = node.membership.members().collect();
            peers.retain(|peer| *peer != node.id && self.peers.is_responsive(*peer, now));
            self.installer.on_damage(now, &peers);
        }
        Ok(())
    }

    pub(crate) fn on_damage(&mut self, damage: String) {
        error!("{:?}: {damage}", self.cx.machine.name());
        self.damage = Some(damage);
        if let Role::ReadReplica(read_replica) = &mut self.role {
            read_replica.following.on_damage(&mut self.cx, &mut self.installer);
        }
    }
}
