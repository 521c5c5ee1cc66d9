//! Makes the changes of a replica durable: reserves space, appends, syncs, and writes checkpoints. The layer
//! `storage` has the files and their format.

use super::{HostConfig, HostError, Observer};
use crate::{
    protocol::{
        Change, ErasedService, ManagerState, Message, Proposal, Replica, Sequencing, Update,
    },
    storage::{
        Background, CHANGE_BYTES_EXTRA, Checkpoint, Saved, Storage, StorageError, StreamWriter,
        checkpoint::{Changes, Frozen},
        encode_changes,
        engine::MemoryRows,
        migration::check_sound,
        snapshot::encode_summary,
    },
    wire::{StateError, group_bytes_max},
};
use chinwag_proto::{
    ClientId, Order, Phase, ReadFailure, Rows, Service, ServicePanic, encoding::DataError,
};
use std::{any::Any, mem, sync::Arc, time::Duration};
use tracing::error;

/// A checkpoint begins when the batches since the last one exceed this size and that of the root, in bytes.
/// This bounds the replay at a start.
pub const CHECKPOINT_BYTES_MIN: usize = 8 << 20;

/// A checkpoint also begins after this number of changed rows, or when they had or have this size in
/// bytes. This bounds the memory.
const CHANGED_ROWS_MAX: usize = 50_000;
const CHANGED_BYTES_MAX: usize = 32 << 20;

/// A checkpoint also begins after this time without a batch, so that removed rows free their space.
pub const CHECKPOINT_WHEN_IDLE_FOR: Duration = Duration::from_secs(20);

/// Ticks alone cause that checkpoint only from this size of their batches and rows on, in bytes.
const TICK_BYTES_MIN: usize = 16 << 10;

/// After this time without a batch, the end of the journal is marked as at a clean stop. So the replica knows
/// all of its votes if the journal is damaged then. The next batch needs one more sync.
const MARK_END_AFTER: Duration = Duration::from_millis(1_500);

/// The journal gets a summary when the batches since the last one have this multiple of its size. After a
/// crash, the replica survives damage to all batches before the last summary.
const BATCH_BYTES_PER_SUMMARY_BYTE: usize = 16;

/// The size of a small summary, in bytes.
const SUMMARY_BYTES_MIN: usize = 256;

/// After a checkpoint found no space, how long to wait before another one is tried.
pub const CHECKPOINT_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The interval between attempts to write to a full disk.
pub const SPACE_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// While the disk is full, a checkpoint is tried when the journal reaches the size of the root divided by
/// this number, because the checkpoint may then free some space.
const WORTH_A_CHECKPOINT_ONE_IN: usize = 8;

/// How long a replica reports that its disk was full. The disk may have space for a moment after each
/// checkpoint, so that updates are accepted and refused by turns.
const REPORT_FULL_FOR: Duration = Duration::from_secs(60);

/// A failed snapshot is tried again one second later for each this many bytes of the root and the batches,
/// because every attempt encodes about as many.
const SNAPSHOT_BYTES_PER_SECOND: u64 = 4 << 20;

/// A storage that a host can take to another thread, and give back with its type.
pub(super) trait OwnedStorage: Storage + Any + Send {}

impl<D: Storage + Any + Send> OwnedStorage for D {}

/// The storage of a replica, and the changes that it does not have yet.
pub(super) struct Journal {
    storage: Box<dyn OwnedStorage>,
    /// The changes of all steps since the last write.
    queued: Vec<Change>,
    /// Bytes that the queued changes take at most.
    reserved: usize,
    /// The part of these bytes that is for open proposals.
    reserved_for_votes: usize,
    /// The disk space for updates and for gossip. Only gossip and removals may use the reserve.
    update_space: DiskSpace,
    gossip_space: DiskSpace,
    background: Background,
    checkpoint_bytes_min: usize,
    /// The rows of the last checkpoint.
    rows: Arc<dyn Rows>,
    /// The size of the last root, and of the batches after the last checkpoint that has begun.
    root_bytes: usize,
    batch_bytes: usize,
    /// The changes in the tables since then.
    changes: Changes,
    /// Whether a batch was written since they were counted.
    must_recount: bool,
    running: Option<Running>,
    /// The time of the last batch, or of the last step that has freed rows.
    written_at: Duration,
    /// Whether all records since the last checkpoint are ticks. `None` without any record.
    has_only_ticks: Option<bool>,
    /// Whether nothing has changed since the end was marked.
    is_end_marked: bool,
    /// The size of the further batches after which the journal gets a summary, in bytes.
    bytes_until_summary: usize,
    /// When the next checkpoint may be tried.
    checkpoint_from: Duration,
    /// Why the last snapshot could not be encoded.
    snapshot_failure: Option<String>,
}

/// A checkpoint that is being written.
#[derive(Debug)]
struct Running {
    frozen: Frozen,
    root_bytes: usize,
    /// The size of the batches that it replaces.
    batch_bytes: usize,
}

/// The end of a checkpoint. After a failure, the journal and the tables still have all changes.
#[derive(Debug)]
pub(super) enum CheckpointEnd {
    Durable,
    NoSpace(StorageError),
    Unencodable(StateError),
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

impl Journal {
    /// Takes over a storage, which must be loaded next.
    pub fn new(storage: Box<dyn OwnedStorage>, config: &HostConfig, now: Duration) -> Self {
        Self {
            storage,
            queued: Vec::new(),
            reserved: 0,
            reserved_for_votes: 0,
            update_space: DiskSpace::default(),
            gossip_space: DiskSpace::default(),
            background: config.background,
            checkpoint_bytes_min: config.checkpoint_bytes_min,
            rows: MemoryRows::none(),
            root_bytes: 0,
            batch_bytes: 0,
            changes: Changes::default(),
            must_recount: true,
            running: None,
            written_at: now,
            has_only_ticks: None,
            is_end_marked: false,
            bytes_until_summary: SUMMARY_BYTES_MIN * BATCH_BYTES_PER_SUMMARY_BYTE,
            checkpoint_from: now,
            snapshot_failure: None,
        }
    }

    /// Returns the content of the storage, for the first replica or for one that replaces the present one.
    pub fn load(&mut self) -> Result<Saved, HostError> {
        let saved = self.storage.load()?;
        self.on_loaded(&saved);
        Ok(saved)
    }

    /// See [`Storage::load_remains`].
    pub fn load_remains(&mut self) -> Result<Option<Saved>, HostError> {
        Ok(self.storage.load_remains()?.inspect(|saved| self.on_loaded(saved)))
    }

    /// Returns a damage that only a copy can repair. Errors: the disk has failed in any thread.
    pub fn damage(&self) -> Result<Option<ReadFailure>, HostError> {
        match self.storage.check() {
            Ok(()) => Ok(None),
            Err(StorageError::Unreadable(damage)) => Ok(Some(damage)),
            Err(error) => Err(error.into()),
        }
    }

    /// Marks the end of the journal, unless the disk is full. The journal must have all changes of this
    /// replica.
    pub fn close(&mut self, replica: &Replica) -> Result<(), HostError> {
        self.is_end_marked = true;
        had_space(self.storage.close(&encode_summary(replica)?).map_err(HostError::from)).map(drop)
    }

    /// Stores the summary of a replica that has no queued changes, if that is due.
    pub fn store_summary(&mut self, now: Duration, replica: &Replica) -> Result<(), HostError> {
        if self.bytes_until_summary == 0 {
            let summary = encode_summary(replica)?;
            self.bytes_until_summary =
                summary.len().max(SUMMARY_BYTES_MIN) * BATCH_BYTES_PER_SUMMARY_BYTE;
            had_space(self.storage.append_summary(&summary).map_err(HostError::from))?;
        }
        let is_idle = now >= self.written_at + MARK_END_AFTER && self.running.is_none();
        if is_idle && !self.is_end_marked {
            self.close(replica)?;
        }
        Ok(())
    }

    /// Returns whether changed rows that no batch causes have room in memory, and delay no update.
    pub fn has_room_for_garbage(&self) -> bool {
        self.running.is_none() && !self.has_many_changes()
    }

    /// Notes that the service has freed some rows.
    pub fn on_garbage(&mut self, now: Duration) {
        self.written_at = now;
        self.must_recount = true;
    }

    fn on_loaded(&mut self, saved: &Saved) {
        self.root_bytes = saved.snapshot.as_ref().map_or(0, Vec::len);
        self.rows = Arc::clone(&saved.rows);
        self.batch_bytes = saved.batches.iter().map(Vec::len).sum();
        self.forget_changes();
        self.is_end_marked = false;
        self.running = None;
    }

    pub fn storage(&self) -> &dyn OwnedStorage {
        &*self.storage
    }

    pub fn storage_mut(&mut self) -> &mut dyn OwnedStorage {
        &mut *self.storage
    }

    pub fn into_storage(self) -> Box<dyn OwnedStorage> {
        self.storage
    }

    // ---- writing ----

    /// Moves the changes of a step into the next batch.
    pub fn queue(&mut self, changes: &mut Vec<Change>) {
        self.queued.append(changes);
    }

    pub fn queued(&self) -> &[Change] {
        &self.queued
    }

    /// Appends the queued changes as one batch, and syncs it. After an error, the host must stop.
    pub fn write(&mut self, now: Duration, observer: &mut dyn Observer) -> Result<(), HostError> {
        self.reserved = 0;
        self.reserved_for_votes = 0;
        if self.queued.is_empty() {
            return Ok(());
        }

        let batch = encode_changes(&self.queued)
            .map_err(|error| StateError::Unwritable(DataError::new(error)))?;
        self.storage.append(&batch)?;
        observer.journalled(&self.queued, batch.len());
        self.storage.sync()?;

        self.batch_bytes += batch.len();
        self.must_recount = true;
        self.written_at = now;
        self.is_end_marked = false;
        self.bytes_until_summary = self.bytes_until_summary.saturating_sub(batch.len());
        for change in self.queued.drain(..) {
            if let Change::Log { records, .. } = change {
                let are_ticks =
                    records.iter().all(|record| record.update.id.client == ClientId::LEADER);
                *self.has_only_ticks.get_or_insert(true) &= are_ticks;
            }
        }
        Ok(())
    }

    // ---- space ----

    /// Reserves space for the effects of a message of this size. Returns false if the disk is full. This
    /// comes before the message is handled, because its effects cannot be undone.
    pub fn reserve(
        &mut self,
        now: Duration,
        state: &ManagerState,
        message: &Message,
        bytes: usize,
    ) -> Result<bool, HostError> {
        match message {
            Message::Gossip(gossip) => {
                let group =
                    gossip.group.record.as_ref().map_or(0, |group| group_bytes_max(Some(group)));
                let records = gossip.log.iter().map(|record| record_bytes_max(&record.update));
                self.reserve_for_step(now, state, group + records.sum::<usize>())
            }
            Message::Sequencing(
                Sequencing::Propose(proposal) | Sequencing::Joined { accepted: Some(proposal), .. },
            ) => self.reserve_for_step(now, state, proposal_bytes_max(proposal)),
            Message::Sequencing(_) => self.reserve_for_step(now, state, bytes),
            Message::Update(Update { op, .. }) => {
                let bytes =
                    if ErasedService::order(op) == Order::Causal { bytes } else { 2 * bytes };
                let frees_space =
                    || ServicePanic::catch("frees_space", op, || ErasedService::frees_space(op));
                Ok(self.reserve_for_update(now, bytes)?
                    || frees_space() == Ok(true) && self.reserve_for_step(now, state, bytes)?)
            }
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
        state: &ManagerState,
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

    /// Replaces the stored data by this replica, and waits until that is durable. A running checkpoint must
    /// be one of the same replica.
    pub fn checkpoint(
        &mut self,
        replica: &mut Replica,
        observer: &mut dyn Observer,
    ) -> Result<(), HostError> {
        self.finish_checkpoint(replica, true, observer)?;
        let end = match self.begin_checkpoint(replica, |checkpoint, _| checkpoint)? {
            None => self.finish_checkpoint(replica, true, observer)?,
            failure => failure,
        };
        match end.expect("the checkpoint was awaited") {
            CheckpointEnd::Durable => Ok(()),
            CheckpointEnd::NoSpace(error) => Err(error.into()),
            CheckpointEnd::Unencodable(error) => Err(error.into()),
        }
    }

    /// Does [`Journal::checkpoint`]. Returns false if the disk is full and nothing has changed.
    pub fn try_checkpoint(
        &mut self,
        replica: &mut Replica,
        observer: &mut dyn Observer,
    ) -> Result<bool, HostError> {
        had_space(self.checkpoint(replica, observer))
    }

    /// Begins a checkpoint in the background if one is due, and ends the running one if it is written.
    pub fn advance_checkpoint(
        &mut self,
        now: Duration,
        replica: &mut Replica,
        observer: &mut dyn Observer,
    ) -> Result<(), HostError> {
        if mem::take(&mut self.must_recount) {
            self.changes.recount(replica);
        }
        let mut end = None;
        if self.running.is_none() && now >= self.checkpoint_from && self.is_checkpoint_due(now) {
            end = self.begin_checkpoint(replica, |checkpoint, _| checkpoint)?;
        }
        match end
            .map_or_else(|| self.finish_checkpoint(replica, false, observer), |end| Ok(Some(end)))?
        {
            None => {}
            Some(CheckpointEnd::Durable) => {
                self.snapshot_failure = None;
                if self.is_disk_full() {
                    self.checkpoint_from = now + SPACE_RETRY_INTERVAL;
                }
            }
            // The replica keeps appending to the journal.
            Some(CheckpointEnd::NoSpace(_)) => {
                self.checkpoint_from = now + CHECKPOINT_RETRY_INTERVAL
            }
            Some(CheckpointEnd::Unencodable(error)) => self.on_unencodable(now, &error),
        }
        Ok(())
    }

    fn is_checkpoint_due(&self, now: Duration) -> bool {
        let Changes { rows, loaded_bytes, .. } = self.changes;
        // A short batch can remove large rows.
        let is_worth_it =
            self.batch_bytes + loaded_bytes > self.root_bytes / WORTH_A_CHECKPOINT_ONE_IN;
        let is_idle = now >= self.written_at + CHECKPOINT_WHEN_IDLE_FOR;
        let is_trifle =
            self.has_only_ticks == Some(true) && self.batch_bytes + loaded_bytes < TICK_BYTES_MIN;
        self.has_many_changes()
            || self.is_disk_full() && is_worth_it
            || is_idle && is_worth_it && rows > 0 && !is_trifle
            || self.snapshot_failure.is_some()
    }

    fn has_many_changes(&self) -> bool {
        let Changes { rows, loaded_bytes, estimated_bytes, .. } = self.changes;
        self.batch_bytes > self.root_bytes.max(self.checkpoint_bytes_min)
            || rows > CHANGED_ROWS_MAX
            || loaded_bytes.max(estimated_bytes) > CHANGED_BYTES_MAX
    }

    fn forget_changes(&mut self) {
        self.changes = Changes::default();
        self.must_recount = true;
    }

    /// Returns whether further changes must wait, because the next checkpoint is due and the last one is
    /// still running.
    pub fn is_behind(&self) -> bool {
        self.is_checkpoint_running() && self.has_many_changes()
    }

    /// Returns whether the queued changes make a batch of the largest useful size.
    pub fn has_full_batch(&self) -> bool {
        self.reserved > self.checkpoint_bytes_min / 4
    }

    pub fn is_checkpoint_running(&self) -> bool {
        self.running.is_some()
    }

    /// Begins the checkpoint of a replica that a peer has sent. Returns its end if it fails at once.
    pub fn begin_checkpoint_of_copy(
        &mut self,
        replica: &mut Replica,
    ) -> Result<Option<CheckpointEnd>, HostError> {
        self.begin_checkpoint(replica, |checkpoint, replica| {
            let replica = replica.clone();
            checkpoint.of_copy(move || check_sound(&replica))
        })
    }

    /// Returns the end of the running checkpoint of this replica, if it has come.
    pub fn finish_checkpoint(
        &mut self,
        replica: &mut Replica,
        wait: bool,
        observer: &mut dyn Observer,
    ) -> Result<Option<CheckpointEnd>, HostError> {
        if self.running.is_none() {
            return Ok(None);
        }
        let rows = match self.storage.finish_checkpoint(wait) {
            Ok(None) => return Ok(None),
            Ok(Some(rows)) => rows,
            Err(error) => return self.abandon_checkpoint(replica, error).map(Some),
        };
        let Running { frozen, root_bytes, .. } = self.running.take().expect("it is running");
        frozen.rebase(replica, &rows);
        let garbage = (frozen, mem::replace(&mut self.rows, rows));
        // Freeing so much memory is slow, and dropping the last snapshot of a file deletes the file.
        self.background.start("cleanup", move || {
            drop(garbage);
            Ok(())
        });
        self.root_bytes = root_bytes;
        observer.checkpointed(root_bytes);
        Ok(Some(CheckpointEnd::Durable))
    }

    /// Freezes the tables, encodes the root, and passes both to the storage. Returns the end of a checkpoint
    /// that fails at once.
    fn begin_checkpoint(
        &mut self,
        replica: &mut Replica,
        amend: impl FnOnce(Checkpoint, &Replica) -> Checkpoint,
    ) -> Result<Option<CheckpointEnd>, HostError> {
        assert!(self.queued.is_empty(), "a checkpoint would be ahead of its journal");
        self.is_end_marked = false;
        self.has_only_ticks = None;
        let batch_bytes = mem::take(&mut self.batch_bytes);
        let frozen = Frozen::of(replica);
        let checkpoint = Checkpoint::of(replica);
        let root_bytes = checkpoint.as_ref().map_or(0, Checkpoint::root_bytes);
        self.running = Some(Running { frozen, root_bytes, batch_bytes });
        self.forget_changes();
        let begun = checkpoint.map_err(StorageError::from);
        let begun =
            begun.and_then(|checkpoint| self.storage.begin_checkpoint(amend(checkpoint, replica)));
        begun.err().map(|error| self.abandon_checkpoint(replica, error)).transpose()
    }

    fn abandon_checkpoint(
        &mut self,
        replica: &mut Replica,
        error: StorageError,
    ) -> Result<CheckpointEnd, HostError> {
        let Running { frozen, batch_bytes, .. } = self.running.take().expect("it is running");
        frozen.thaw(replica);
        self.batch_bytes += batch_bytes;
        self.forget_changes();
        match error {
            StorageError::NoSpace { .. } => Ok(CheckpointEnd::NoSpace(error)),
            StorageError::State(error) => Ok(CheckpointEnd::Unencodable(error)),
            error => Err(error.into()),
        }
    }

    /// Begins the stream of the replica for a new peer or a backup, unless encoding has failed recently.
    pub fn stream(&mut self, now: Duration, replica: &mut Replica) -> Option<StreamWriter> {
        if self.snapshot_failure.is_some() && now < self.checkpoint_from {
            return None;
        }
        StreamWriter::new(replica, &self.rows)
            .inspect_err(|error| self.on_unencodable(now, error))
            .ok()
    }

    /// Reports that the replica cannot be encoded, and postpones the next attempt.
    pub fn on_unencodable(&mut self, now: Duration, error: &StateError) {
        let text = format!("it makes no checkpoint or backup, and keeps its journal: {error}");
        if self.snapshot_failure.is_none() {
            error!("this replica has a problem: {text}");
        }
        self.snapshot_failure = Some(text);
        let seconds = (self.root_bytes + self.batch_bytes) as u64 / SNAPSHOT_BYTES_PER_SECOND;
        self.checkpoint_from = now + CHECKPOINT_RETRY_INTERVAL + Duration::from_secs(seconds);
    }

    /// Returns why the replica cannot be encoded, for the status.
    pub fn snapshot_failure(&self) -> Option<&str> {
        self.snapshot_failure.as_deref()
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
fn vote_bytes_max(state: &ManagerState) -> usize {
    let ManagerState { replica, sequencer, .. } = state;
    let own = match &sequencer.phase {
        Phase::Leader { proposal, .. } => proposal,
        Phase::Follower | Phase::Candidate { .. } => &None,
    };
    let all = [own, &sequencer.offered, &replica.votes().accepted].into_iter().flatten();
    let open = all.filter(|proposal| proposal.last() > replica.replica_ts().ordered());
    // A step can accept a group record, enter it, and do the same with one that closes entries.
    let has_group = replica.epoch() > 0 || sequencer.command.is_some();
    let groups = if has_group { 4 * group_bytes_max(state.replica.group()) } else { 0 };
    groups + open.map(|proposal| proposal_bytes_max(proposal)).sum::<usize>()
}

/// Returns the space for a proposal, which enters the journal twice: as a vote, and as log records.
fn proposal_bytes_max(proposal: &Proposal) -> usize {
    let group = proposal.group.as_ref().map_or(0, |group| 2 * group_bytes_max(Some(group)));
    group
        + proposal.records.iter().map(|record| 2 * record_bytes_max(&record.update)).sum::<usize>()
}

/// Returns the space for a record in the journal. Messages have a shorter form, so their size is no bound.
fn record_bytes_max(update: &Update) -> usize {
    const ORIGIN_NUMBER_AND_BARRIER: usize = 3 + 10 + 10;
    update.bytes() + ORIGIN_NUMBER_AND_BARRIER
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        host::fixtures::{COUNTER, Parts, config},
        protocol::empty_replica,
    };

    #[test]
    fn unsound_copy_is_not_stored() {
        let mut journal = Parts::new(&config()).journal;

        let end = journal.begin_checkpoint_of_copy(&mut empty_replica(COUNTER, 17)).unwrap();

        assert!(matches!(end, Some(CheckpointEnd::Unencodable(_))), "{end:?}");
        assert_eq!(journal.load().unwrap().snapshot, None);
    }
}
