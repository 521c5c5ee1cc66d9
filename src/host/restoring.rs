//! How the replicas of a restored cluster begin: they agree on the number after which updates are
//! counted.
//!
//! Each replica is restored separately, and proposes the time of its restore as this number. The highest
//! proposal wins, so that no number of an earlier restore from the same backup is used again. A replica
//! accepts no requests and sends no gossip until all have stored the number.

use super::Host;
use crate::{
    host::{ASK_INTERVAL, DropReason, HostError, Observer},
    protocol::{ReplicaId, Restore, Service},
    storage::{Storage, StorageError, digests::Digests},
    wire::{Packet, RestoreOffer},
};
use std::time::Duration;

/// The peers that have not agreed on the start yet.
#[derive(Debug)]
pub(super) struct Restoring {
    silent: Vec<ReplicaId>,
    ask_at: Duration,
}

impl<S: Service, D: Storage, O: Observer<S>> Host<S, D, O> {
    /// After a restore, begins to agree with the others.
    pub(super) fn start_restored(&mut self, now: Duration) -> Result<(), HostError> {
        if self.proposal().is_some_and(|proposal| !proposal.agreed) {
            self.restoring = Some(Restoring { silent: self.members(), ask_at: now });
            self.conclude()?;
        }
        Ok(())
    }

    fn proposal(&self) -> Option<RestoreOffer> {
        let restore = self.state.replica.restore();
        restore.map(|Restore { backup, start, agreed, .. }| RestoreOffer {
            backup: *backup,
            start: *start,
            agreed: *agreed,
            asks: false,
        })
    }

    pub(super) fn ask_restored(&mut self, now: Duration) {
        let Some(own) = self.proposal() else { return };
        let Some(restoring) = self.restoring.as_mut().filter(|restoring| now >= restoring.ask_at)
        else {
            return;
        };
        restoring.ask_at = now + ASK_INTERVAL;
        let question =
            |peer: &ReplicaId| (*peer, Packet::Restored(RestoreOffer { asks: true, ..own }));
        self.packets.extend(restoring.silent.iter().map(question));
    }

    pub(super) fn ask_restored_at(&self) -> Option<Duration> {
        self.restoring.as_ref().map(|restoring| restoring.ask_at)
    }

    pub(super) fn on_restored(
        &mut self,
        peer: ReplicaId,
        theirs: RestoreOffer,
    ) -> Result<(), HostError> {
        // A replica that was never restored: its cluster is in service, or was just made.
        let none = RestoreOffer { backup: 0, start: 0, agreed: true, asks: false };
        let own = self.proposal().unwrap_or(none);
        if self.restoring.is_some() {
            if theirs.backup != own.backup || theirs.agreed && theirs.start != own.start {
                let same_backup = theirs.backup == own.backup;
                return Err(HostError::RestoredApart { peer, same_backup });
            }
            if theirs.start > own.start && !self.adopt(theirs.start, false)? {
                return Ok(());
            }
            if theirs.start >= own.start {
                let everybody = self.members();
                let restoring = self.restoring.as_mut().expect("it was just looked at");
                if theirs.start > own.start {
                    restoring.silent = everybody;
                }
                restoring.silent.retain(|silent| *silent != peer);
                self.conclude()?;
            }
        }
        if theirs.asks {
            self.packets.push((peer, Packet::Restored(self.proposal().unwrap_or(none))));
        }
        Ok(())
    }

    /// Ends the restore if all peers have agreed.
    fn conclude(&mut self) -> Result<(), HostError> {
        let all = self.restoring.as_ref().is_some_and(|restoring| restoring.silent.is_empty());
        let start = self.proposal().map_or(0, |proposal| proposal.start);
        if all && self.adopt(start, true)? {
            self.restoring = None;
        }
        Ok(())
    }

    /// Makes a start durable before anyone is told of it. False: there is no space for it yet.
    fn adopt(&mut self, start: u64, agreed: bool) -> Result<bool, HostError> {
        let before = self.state.replica.clone();
        self.state.replica.agree(start, agreed);
        match self.checkpoint() {
            Err(HostError::Storage(StorageError::NoSpace { .. })) => {
                self.state.replica = before;
                self.record_drop(DropReason::DiskFull);
                return Ok(false);
            }
            done => done?,
        }
        let mut fx = Default::default();
        self.state = self.config.node.start(self.state.replica.clone(), &mut fx);
        self.subscribers.restart(self.config.node.rules(), self.state.replica.value_ts());
        self.subscribers.set_issuer(&self.state.replica);
        self.digests = Digests::of(&self.state.replica);
        Ok(true)
    }
}
