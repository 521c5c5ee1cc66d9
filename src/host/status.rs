//! The status of a host.

use super::Host;
use crate::{
    host::{DropReason, Observer, lag::lags},
    protocol::{ManagerState, Phase, Service},
    storage::Storage,
    wire::{LAGS_MAX, LOST_PEERS_MAX, Status},
};

impl<S: Service, D: Storage, O: Observer<S>> Host<S, D, O> {
    /// Returns the state of the replica.
    pub fn state(&self) -> &ManagerState<S> {
        &self.state
    }

    /// Returns the observer.
    pub fn observer(&self) -> &O {
        &self.observer
    }

    /// Returns the observer for writing, for example to add a counter.
    pub fn observer_mut(&mut self) -> &mut O {
        &mut self.observer
    }

    /// Returns the storage.
    pub fn storage(&self) -> &D {
        &self.storage
    }

    /// Returns the storage, to change its behaviour in tests.
    pub fn storage_mut(&mut self) -> &mut D {
        &mut self.storage
    }

    /// Ends the host, and returns its storage.
    pub fn into_storage(self) -> D {
        self.storage
    }

    /// Sets how many datagrams the transport has dropped by itself, for the status.
    pub fn set_transport_drops(&mut self, count: u64) {
        self.refused = count;
    }

    /// Counts a datagram that the transport lost.
    pub fn record_drop(&mut self, lost: DropReason) {
        self.dropped += 1;
        self.observer.dropped(lost);
    }

    /// Returns the state of the replica for operators and clients. Whether it takes updates is as of the
    /// last commit.
    pub fn status(&self) -> Status {
        let ManagerState { replica, waiting, .. } = &self.state;
        Status {
            replica_ts: replica.replica_ts().clone(),
            value_ts: replica.value_ts().clone(),
            discarded: replica.discarded().clone(),
            log: replica.log().len() as u64,
            pending: replica.pending_count() as u64,
            waiting: waiting.len() as u64,
            dedup_entries: replica.executed().len() as u64,
            dropped: self.dropped + self.refused,
            leads: matches!(self.state.sequencer.phase, Phase::Leader { .. }),
            other_versions: self.other_versions,
            durability: self.config.durability.level(),
            ack_replicas: self.config.ack_replicas,
            full: self.room.for_updates.is_full,
            log_full: self.room.is_log_full,
            was_full: self.room.for_updates.was_full,
            recovering: self.is_joining,
            updates: self.updates,
            queries: self.queries,
            lag: lags(self.config.node.id, self.config.node.membership, &self.state)
                .take(LAGS_MAX.into())
                .map(|lag| u32::try_from(lag).unwrap_or(u32::MAX))
                .collect(),
            data_problem: self.data_problems.text(),
            panic: self.panic_report().map(Box::new),
            service_version: S::version(),
            lost: self.lost.iter().copied().take(LOST_PEERS_MAX.into()).collect(),
            conflicts: self.identities.conflicts().into_iter().take(LAGS_MAX.into()).collect(),
        }
    }
}
