//! Makes the changes of a replica durable: reserves space, appends, syncs, and writes checkpoints. The layer
//! `storage` has the files and their format.

use super::{HostError, Observer};
use crate::{
    encoding::DataError,
    protocol::{
        Change, ManagerState, Message, Order, Phase, Proposal, Replica, ReplicaId, Sequencing,
        Service, Update,
    },
    storage::{
        CHANGE_BYTES_EXTRA, Durability, Saved, Storage, StorageError, encode_changes, snapshot,
    },
    wire::StateError,
};
use std::{mem, time::Duration};
use tracing::error;

/// A journal shorter than this never causes a checkpoint. With its frames, it nearly fills two extents.
pub const CHECKPOINT_BYTES_MIN: usize = 3 << 19;

/// After a checkpoint found no space, how long to wait before another one is tried.
pub const CHECKPOINT_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The interval between attempts to write to a full disk.
pub const SPACE_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// While the disk is full, a checkpoint is tried when the journal reaches the size of the snapshot divided by
/// this number, because the checkpoint may then free some space.
const WORTH_A_CHECKPOINT_ONE_IN: usize = 8;

/// How long a replica reports that its disk was full. The disk may have space for a moment after each
/// checkpoint, so that updates are accepted and refused by turns.
const REPORT_FULL_FOR: Duration = Duration::from_secs(60);

/// A failed snapshot is tried again one second later for each this many stored bytes, because every attempt
/// stops the replica for a while.
const SNAPSHOT_BYTES_PER_SECOND: u64 = 4 << 20;

/// The storage of a replica, and the changes that it does not have yet.
#[derive(Debug)]
pub(super) struct Journal<S: Service, D> {
    storage: D,
    durability: Durability,
    /// The changes of all steps since the last write.
    queued: Vec<Change<S>>,
    sync: SyncState,
    /// Bytes that the queued changes take at most.
    reserved: usize,
    /// The part of these bytes that is for open proposals.
    reserved_for_votes: usize,
    /// The disk space for updates and for gossip. Only gossip may use the reserve.
    update_space: DiskSpace,
    gossip_space: DiskSpace,
    /// The size of the last checkpoint, and of the batches after it.
    snapshot_bytes: usize,
    batch_bytes: usize,
    /// The most records that the log has had since the last checkpoint.
    records_peak: usize,
    /// When the next checkpoint may be tried.
    checkpoint_from: Duration,
    /// Why the last snapshot could not be encoded, and the time for the next attempt.
    snapshot_failure: Option<(String, Duration)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SyncState {
    Clean,
    /// Without a deadline, the operating system chooses the time.
    Dirty {
        deadline: Option<Duration>,
    },
}

/// Whether there is space on the disk, as of the last attempt.
#[derive(Debug, Default)]
struct DiskSpace {
    is_full: bool,
    /// Whether the disk was full within the last [`REPORT_FULL_FOR`].
    was_full: bool,
    full_at: Duration,
    /// When a full disk may be tried again.
    retry_at: Duration,
}

impl<S: Service, D: Storage> Journal<S, D> {
    /// Opens the storage, and returns its content.
    pub fn open(
        mut storage: D,
        durability: Durability,
        now: Duration,
    ) -> Result<(Self, Saved), HostError> {
        let saved = storage.load()?;
        let journal = Self {
            storage,
            durability,
            queued: Vec::new(),
            sync: SyncState::Clean,
            reserved: 0,
            reserved_for_votes: 0,
            update_space: DiskSpace::default(),
            gossip_space: DiskSpace::default(),
            snapshot_bytes: saved.snapshot.as_ref().map_or(0, Vec::len),
            batch_bytes: saved.batches.iter().map(Vec::len).sum(),
            records_peak: 0,
            checkpoint_from: now,
            snapshot_failure: None,
        };
        Ok((journal, saved))
    }

    pub fn storage(&self) -> &D {
        &self.storage
    }

    pub fn storage_mut(&mut self) -> &mut D {
        &mut self.storage
    }

    pub fn into_storage(self) -> D {
        self.storage
    }

    pub fn durability(&self) -> Durability {
        self.durability
    }

    // ---- writing ----

    /// Moves the changes of a step into the next batch.
    pub fn queue(&mut self, changes: &mut Vec<Change<S>>) {
        self.queued.append(changes);
    }

    pub fn queued(&self) -> &[Change<S>] {
        &self.queued
    }

    /// Appends the queued changes as one batch. Syncs if the durability level demands it, and always if a
    /// peer is about to get a message, because a replica must never lose what a peer knows of it.
    pub fn write(
        &mut self,
        now: Duration,
        tells_peers: bool,
        has_subscribers: bool,
        observer: &mut impl Observer<S>,
    ) -> Result<(), HostError> {
        self.reserved = 0;
        self.reserved_for_votes = 0;
        if !self.queued.is_empty() {
            let mut changes = mem::take(&mut self.queued);
            let batch = encode_changes(&changes)
                .map_err(|error| StateError::Unwritable(DataError::new(error)))?;
            self.storage.append(&batch)?;
            self.batch_bytes += batch.len();
            observer.journalled(&changes, batch.len());
            if self.sync == SyncState::Clean {
                self.sync = SyncState::Dirty { deadline: self.durability.sync_at(now) };
            }
            // The next batch is probably as long as this one.
            changes.clear();
            self.queued = changes;
        }
        let is_due = match self.sync {
            SyncState::Clean => false,
            SyncState::Dirty { deadline: Some(deadline) } => now >= deadline,
            // Subscribers wait for a sync, and would wait forever.
            SyncState::Dirty { deadline: None } => has_subscribers,
        };
        if is_due || tells_peers {
            self.sync()?;
        }
        Ok(())
    }

    /// Syncs all batches.
    pub fn sync(&mut self) -> Result<(), HostError> {
        if !self.is_synced() {
            self.storage.sync()?;
            self.sync = SyncState::Clean;
        }
        Ok(())
    }

    pub fn is_synced(&self) -> bool {
        self.sync == SyncState::Clean
    }

    /// Returns the time of the next sync.
    pub fn deadline(&self) -> Option<Duration> {
        match self.sync {
            SyncState::Clean => None,
            SyncState::Dirty { deadline } => deadline,
        }
    }

    /// Records durably which data directory a peer has.
    pub fn pin(&mut self, peer: ReplicaId, directory: u32) -> Result<(), HostError> {
        match self.storage.pin(peer, directory) {
            // Without space, the directory is recorded at the first contact after the next start.
            Ok(()) | Err(StorageError::NoSpace { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    // ---- space ----

    /// Reserves space for the effects of a message of this size. Returns false if the disk is full. This
    /// comes before the message is handled, because its effects cannot be undone.
    pub fn reserve(
        &mut self,
        now: Duration,
        state: &ManagerState<S>,
        message: &Message<S>,
        bytes: usize,
    ) -> Result<bool, HostError> {
        match message {
            Message::Gossip(gossip) => {
                let records = gossip.log.iter().map(|record| record_bytes_max(&record.update));
                self.reserve_for_step(now, state, records.sum())
            }
            Message::Sequencing(
                Sequencing::Propose(proposal) | Sequencing::Joined { accepted: Some(proposal), .. },
            ) => self.reserve_for_step(now, state, proposal_bytes_max(proposal)),
            Message::Sequencing(_) => self.reserve_for_step(now, state, bytes),
            Message::Update(update) => match S::order(&update.op) {
                Order::Causal => self.reserve_for_update(now, bytes),
                Order::Forced | Order::Immediate => self.reserve_for_update(now, 2 * bytes),
            },
            Message::Query { .. }
            | Message::Pull { .. }
            | Message::Tell { .. }
            | Message::UpdateReply { .. }
            | Message::QueryReply { .. }
            | Message::Refused { .. } => Ok(true),
        }
    }

    /// Reserves space for a step of gossip or of the vote that brings these bytes.
    pub fn reserve_for_step(
        &mut self,
        now: Duration,
        state: &ManagerState<S>,
        bytes: usize,
    ) -> Result<bool, HostError> {
        let votes = vote_bytes_max(state).saturating_sub(self.reserved_for_votes);
        let needed = self.reserved + bytes + votes + CHANGE_BYTES_EXTRA;
        let is_reserved = self.gossip_space.try_reserve(now, || self.storage.reserve(needed))?;
        if is_reserved {
            self.reserved = needed;
            self.reserved_for_votes += votes;
        }
        Ok(is_reserved)
    }

    fn reserve_for_update(&mut self, now: Duration, bytes: usize) -> Result<bool, HostError> {
        let needed = self.reserved + bytes + CHANGE_BYTES_EXTRA;
        let is_reserved =
            self.update_space.try_reserve(now, || self.storage.reserve_for_update(needed))?;
        if is_reserved {
            self.reserved = needed;
        }
        Ok(is_reserved)
    }

    /// Tries a full disk again, so that the replica notices free space even if no update arrives.
    pub fn retry_full_disk(&mut self, now: Duration) -> Result<(), HostError> {
        self.update_space.was_full &= now < self.update_space.full_at + REPORT_FULL_FOR;
        if self.update_space.is_full {
            self.reserve_for_update(now, 0)?;
        }
        Ok(())
    }

    /// Returns whether the disk has no space for updates.
    pub fn is_disk_full(&self) -> bool {
        self.update_space.is_full
    }

    /// Returns whether the disk had no space for an update within the last minute.
    pub fn was_disk_full(&self) -> bool {
        self.update_space.was_full
    }

    /// Records whether a checkpoint that the replica needs for its start has found the disk full.
    pub fn set_disk_full(&mut self, is_full: bool) {
        self.update_space.is_full = is_full;
    }

    // ---- checkpoints ----

    /// Replaces the stored data by this replica.
    pub fn checkpoint(
        &mut self,
        replica: &Replica<S>,
        observer: &mut impl Observer<S>,
    ) -> Result<(), HostError> {
        self.store(&snapshot::encode(replica)?, replica, observer)
    }

    /// Writes a checkpoint. Returns false if the disk is full and nothing has changed.
    pub fn try_checkpoint(
        &mut self,
        replica: &Replica<S>,
        observer: &mut impl Observer<S>,
    ) -> Result<bool, HostError> {
        had_space(self.checkpoint(replica, observer))
    }

    /// Writes a checkpoint if the journal is longer than the snapshot, or if it may free a full disk.
    pub fn checkpoint_if_due(
        &mut self,
        now: Duration,
        replica: &Replica<S>,
        observer: &mut impl Observer<S>,
    ) -> Result<(), HostError> {
        let records = replica.log().len();
        let is_long = self.batch_bytes > self.snapshot_bytes.max(CHECKPOINT_BYTES_MIN);
        let has_shrunk = records < self.records_peak / 2;
        let has_grown = self.batch_bytes > self.snapshot_bytes / WORTH_A_CHECKPOINT_ONE_IN;
        let may_free_space = self.is_disk_full() && (has_shrunk || has_grown);
        if (is_long || may_free_space || self.snapshot_failure.is_some())
            && now >= self.checkpoint_from
            && let Some(snapshot) = self.encode(now, || snapshot::encode(replica))
            && !had_space(self.store(&snapshot, replica, observer))?
        {
            // The replica keeps appending to the journal.
            self.checkpoint_from = now + CHECKPOINT_RETRY_INTERVAL;
        }
        self.records_peak = self.records_peak.max(records);
        Ok(())
    }

    /// Encodes the replica for a new peer or a backup, unless encoding has failed recently.
    pub fn encode_for_transfer(&mut self, now: Duration, replica: &Replica<S>) -> Option<Vec<u8>> {
        self.encode(now, || snapshot::encode_with_types(replica))
    }

    /// Returns why the replica cannot be encoded, for the status.
    pub fn snapshot_failure(&self) -> Option<&str> {
        self.snapshot_failure.as_ref().map(|(text, _)| text.as_str())
    }

    fn encode(
        &mut self,
        now: Duration,
        encode: impl FnOnce() -> Result<Vec<u8>, StateError>,
    ) -> Option<Vec<u8>> {
        if self.snapshot_failure.as_ref().is_some_and(|(_, retry_at)| now < *retry_at) {
            return None;
        }
        let encoded = encode();
        let has_failed_before = self.snapshot_failure.take().is_some();
        if let Err(why) = &encoded {
            let text = format!("it makes no checkpoint or backup, and keeps its journal: {why}");
            if !has_failed_before {
                error!("this replica has a problem: {text}");
            }
            let seconds =
                (self.snapshot_bytes + self.batch_bytes) as u64 / SNAPSHOT_BYTES_PER_SECOND;
            self.snapshot_failure =
                Some((text, now + CHECKPOINT_RETRY_INTERVAL + Duration::from_secs(seconds)));
        }
        encoded.ok()
    }

    fn store(
        &mut self,
        snapshot: &[u8],
        replica: &Replica<S>,
        observer: &mut impl Observer<S>,
    ) -> Result<(), HostError> {
        assert!(self.queued.is_empty(), "a snapshot would be ahead of its journal");
        self.storage.checkpoint(snapshot)?;
        self.snapshot_bytes = snapshot.len();
        self.batch_bytes = 0;
        self.sync = SyncState::Clean;
        self.records_peak = replica.log().len();
        observer.checkpointed(snapshot.len());
        Ok(())
    }
}

impl DiskSpace {
    fn try_reserve(
        &mut self,
        now: Duration,
        attempt: impl FnOnce() -> Result<(), StorageError>,
    ) -> Result<bool, HostError> {
        if !self.is_full || now >= self.retry_at {
            self.is_full = !had_space(attempt().map_err(HostError::from))?;
            self.retry_at = now + SPACE_RETRY_INTERVAL;
        }
        if self.is_full {
            self.was_full = true;
            self.full_at = now;
        }
        Ok(!self.is_full)
    }
}

/// Separates a full disk, which a replica survives, from all other errors.
fn had_space(result: Result<(), HostError>) -> Result<bool, HostError> {
    match result {
        Ok(()) => Ok(true),
        Err(HostError::Storage(StorageError::NoSpace { .. })) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns the space for the open proposals, because a short message can complete them.
fn vote_bytes_max<S: Service>(state: &ManagerState<S>) -> usize {
    let ManagerState { replica, sequencer, .. } = state;
    let own = match &sequencer.phase {
        Phase::Leader { proposal, .. } => proposal,
        Phase::Follower | Phase::Candidate { .. } => &None,
    };
    let all = [own, &sequencer.offered, &replica.votes().accepted].into_iter().flatten();
    let open = all.filter(|proposal| proposal.last() > replica.replica_ts().ordered());
    open.map(|proposal| proposal_bytes_max(proposal)).sum()
}

/// Returns the space for a proposal, which enters the journal twice: as a vote, and as log records.
fn proposal_bytes_max<S: Service>(proposal: &Proposal<S>) -> usize {
    proposal.records.iter().map(|record| 2 * record_bytes_max(&record.update)).sum()
}

/// Returns the space for a record in the journal. Messages have a shorter form, so their size is no bound.
fn record_bytes_max<S: Service>(update: &Update<S>) -> usize {
    const ORIGIN_NUMBER_AND_BARRIER: usize = 3 + 10 + 10;
    update.bytes() + ORIGIN_NUMBER_AND_BARRIER
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::{
        HostConfig,
        fixtures::{MS, Parts, SECOND, config, update},
    };

    /// Writes one update of this client. Returns the number of syncs so far.
    fn write(
        parts: &mut Parts,
        now: Duration,
        client: u64,
        (tells_peers, has_subscribers): (bool, bool),
    ) -> u32 {
        parts.record(update(client, 0));
        parts.journal.write(now, tells_peers, has_subscribers, &mut parts.observer).unwrap();
        parts.journal.storage().syncs
    }

    #[test]
    fn weak_durability_syncs_for_peers_and_subscribers() {
        let mut parts = Parts::new(&HostConfig { durability: Durability::Os, ..config() });

        assert_eq!(write(&mut parts, MS, 1, (false, false)), 0);
        assert_eq!(write(&mut parts, MS, 2, (true, false)), 1);
        assert_eq!(write(&mut parts, MS, 3, (false, true)), 2);
    }

    #[test]
    fn later_batches_do_not_postpone_the_sync() {
        let mut parts =
            Parts::new(&HostConfig { durability: Durability::Interval(SECOND), ..config() });

        assert_eq!(write(&mut parts, Duration::ZERO, 1, (false, false)), 0);
        assert_eq!(write(&mut parts, 999 * MS, 2, (false, false)), 0);

        assert_eq!(parts.journal.deadline(), Some(SECOND));
        assert_eq!(write(&mut parts, SECOND, 3, (false, false)), 1);
    }
}
