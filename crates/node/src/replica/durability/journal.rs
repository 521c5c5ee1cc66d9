//! Makes the changes of a replica durable. The module `storage` has the files and their format.
//!
//! The journal is a write-ahead log. Each commit appends one *batch* of changes and syncs it. Disk space is
//! reserved before a handler runs, so that a full disk causes a refusal and not a crash.
//!
//! A *checkpoint* replaces the batches so far. It writes the changed *rows* of the on-disk tables, and the
//! *root*, which is all state outside the tables. Between checkpoints, the journal also gets *summaries*: the
//! few facts that a replica needs to rejoin safely after corruption (see `replica/snapshot/damage.rs`).
//!
//! `commit.rs` calls the journal before it releases any message. A *step* is one call of a protocol handler.

use super::sync_times::SyncTimes;
use crate::{
    protocol::{
        Change, ConsensusMessage, DurableState, ErasedService, Message, Proposal, ReplicaState,
        Update,
    },
    replica::{HostConfig, HostError, Observer},
    storage::{
        Background, CHANGE_BYTES_EXTRA, Checkpoint, SavedState, SnapshotWriter, Storage,
        StorageError,
        checkpoint::{ChangeStats, FrozenChanges},
        encode_changes,
        engine::MemoryRows,
        migration::check_sound,
        root::encode_summary,
    },
    wire::{FreeSpace, StateError, configuration_bytes_max},
};
use chinwag_proto::{
    causal::ClientId,
    ordered::Phase,
    service::{Order, Service, ServicePanic},
    storage::{ReadFailure, Rows, encoding::DataError},
};
use std::{any::Any, mem, sync::Arc, time::Duration};
use tracing::{debug, error, warn};

/// A checkpoint begins when the journal has grown by more than this many bytes, and by more than the size of
/// the root. This bounds the time for replaying the journal at a start.
pub const CHECKPOINT_BYTES_MIN: usize = 8 << 20;

/// A checkpoint also begins when this many rows have changed, because changed rows stay in memory until then.
const CHANGED_ROWS_MAX: usize = 50_000;
/// A checkpoint also begins when the old or the new size of the changed rows exceeds this many bytes.
const CHANGED_BYTES_MAX: usize = 32 << 20;

/// A checkpoint also begins after this time without a batch, so that removed rows free their space.
pub const CHECKPOINT_WHEN_IDLE_FOR: Duration = Duration::from_secs(20);

/// An idle replica skips its checkpoint if all new records are ticks, and their batches and rows take fewer
/// bytes than this. A *tick* is an update with which the leader ends a timeout, such as a lease.
const TICK_BYTES_MIN: usize = 16 << 10;

/// After this time without a batch, the end of the journal is marked as in a graceful shutdown. If the
/// journal is corrupted later, the mark shows that no vote is missing. It costs the next batch one more sync.
const MARK_END_AFTER: Duration = Duration::from_millis(1_500);

/// How many bytes of batches are written between two summaries, for each byte of a summary. After a crash,
/// the replica survives corruption in any batch before the last summary.
const BATCH_BYTES_PER_SUMMARY_BYTE: usize = 16;

/// When the next summary is scheduled, a summary counts as at least this many bytes.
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

/// How often the free space is measured for the status and the metrics. Other programs change it too.
const SPACE_MEASUREMENT_INTERVAL: Duration = Duration::from_secs(1);

/// How often the warning about little free space is repeated.
const SPACE_WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// After the state could not be encoded, the backoff grows by one second for this many bytes of the root and
/// the batches, because each attempt costs more if the state is large.
const SNAPSHOT_BYTES_PER_SECOND: u64 = 4 << 20;

/// A storage that can move to another thread with its host, and can be downcast to its concrete type.
pub(crate) trait OwnedStorage: Storage + Any + Send {}

impl<D: Storage + Any + Send> OwnedStorage for D {}

/// The storage of a replica, and the changes that are waiting to be written to it.
pub(crate) struct Journal {
    storage: Box<dyn OwnedStorage>,
    sync_times: SyncTimes,
    /// The changes of all steps since the last write.
    queued: Vec<Change>,
    /// The disk space that is reserved for the queued changes, in bytes.
    reserved: usize,
    /// The part of `reserved` that is for proposals which are not yet chosen.
    reserved_for_consensus: usize,
    /// Whether there is space for updates, and for gossip. Updates run out first, because the storage keeps a
    /// reserve that only messages of peers, internal steps and removals may use.
    update_space: DiskSpace,
    gossip_space: DiskSpace,
    /// The last measurement of the free space, and the earliest times for the next one and for a warning.
    free_space: Option<FreeSpace>,
    measure_space_at: Duration,
    warn_of_space_at: Duration,
    background: Background,
    checkpoint_bytes_min: usize,
    /// The rows of the last checkpoint.
    rows: Arc<dyn Rows>,
    /// The size of the last checkpoint's root.
    root_bytes: usize,
    /// The size of the batches that were written since the last checkpoint began.
    batch_bytes: usize,
    /// The number and size of the rows that have changed since the last checkpoint began.
    changes: ChangeStats,
    /// True if `changes` is stale, because the tables may have changed after the last count.
    must_recount: bool,
    running: Option<RunningCheckpoint>,
    /// The time of the last batch, or of the last step that has freed rows.
    written_at: Duration,
    /// Whether all records since the last checkpoint are ticks. `None` without any record.
    has_only_ticks: Option<bool>,
    /// Whether nothing has been written since [`Journal::close`] marked the end of the journal.
    is_end_marked: bool,
    /// How many more bytes of batches may be written before the next summary is due.
    bytes_until_summary: usize,
    /// When the next checkpoint may be tried.
    checkpoint_from: Duration,
    /// Why the state could not be encoded for the last checkpoint or snapshot.
    snapshot_failure: Option<String>,
}

/// A checkpoint that is being written.
#[derive(Debug)]
struct RunningCheckpoint {
    frozen: FrozenChanges,
    root_bytes: usize,
    /// The size of the batches that it replaces.
    batch_bytes: usize,
}

/// The outcome of a checkpoint. After a failure, the journal and the tables still have all changes.
#[derive(Debug)]
pub(crate) enum CheckpointOutcome {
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
            sync_times: SyncTimes::default(),
            queued: Vec::new(),
            reserved: 0,
            reserved_for_consensus: 0,
            update_space: DiskSpace::default(),
            gossip_space: DiskSpace::default(),
            free_space: None,
            measure_space_at: now,
            warn_of_space_at: now,
            background: config.background,
            checkpoint_bytes_min: config.checkpoint_bytes_min,
            rows: MemoryRows::empty(),
            root_bytes: 0,
            batch_bytes: 0,
            changes: ChangeStats::default(),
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

    /// Loads the last checkpoint and the batches after it, at a start or for a rollback.
    pub fn load(&mut self) -> Result<SavedState, HostError> {
        let saved = self.storage.load()?;
        self.on_loaded(&saved);
        Ok(saved)
    }

    /// Loads whatever is still readable in a damaged storage. See [`Storage::load_after_corruption`].
    pub fn load_remains(&mut self) -> Result<Option<SavedState>, HostError> {
        Ok(self.storage.load_after_corruption()?.inspect(|saved| self.on_loaded(saved)))
    }

    /// Returns any corruption that only a peer's snapshot can repair. Fails if any thread has met a disk
    /// failure.
    pub fn damage(&self) -> Result<Option<ReadFailure>, HostError> {
        match self.storage.check() {
            Ok(()) => Ok(None),
            Err(StorageError::Unreadable(damage)) => Ok(Some(damage)),
            Err(error) => Err(error.into()),
        }
    }

    /// Marks the end of the journal, unless the disk is full. The journal must have all changes of this
    /// replica.
    pub fn close(&mut self, replica: &DurableState) -> Result<(), HostError> {
        assert!(self.queued.is_empty(), "the end of the journal would be marked too early");

        self.is_end_marked = true;
        had_space(self.storage.close(&encode_summary(replica)?).map_err(HostError::from)).map(drop)
    }

    /// Stores the summary of a replica that has no queued changes, if that is due.
    pub fn store_summary(
        &mut self,
        now: Duration,
        replica: &DurableState,
    ) -> Result<(), HostError> {
        assert!(self.queued.is_empty(), "a summary would be ahead of its journal");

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

    /// Returns whether the service may collect garbage now. Garbage collection changes rows, so it pauses
    /// while a checkpoint is running or many rows have changed. Otherwise it could exhaust memory or delay
    /// updates.
    pub fn has_room_for_garbage(&self) -> bool {
        self.running.is_none() && !self.has_many_changes()
    }

    /// Notes that the service has freed some rows.
    pub fn on_garbage(&mut self, now: Duration) {
        self.written_at = now;
        self.must_recount = true;
    }

    fn on_loaded(&mut self, saved: &SavedState) {
        self.root_bytes = saved.root.as_ref().map_or(0, Vec::len);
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
        self.reserved_for_consensus = 0;
        if self.queued.is_empty() {
            return Ok(());
        }

        let batch = encode_changes(&self.queued)
            .map_err(|error| StateError::Unwritable(DataError::new(error)))?;
        self.storage.append(&batch)?;
        observer.journalled(&self.queued, batch.len());
        self.storage.sync()?;
        self.sync_times.record(now, self.storage.last_sync_time());

        self.batch_bytes += batch.len();
        self.must_recount = true;
        // Count from the end of the sync, or a replica with a slow disk would seem idle after each batch.
        self.written_at = now + self.storage.last_sync_time();
        self.is_end_marked = false;
        self.bytes_until_summary = self.bytes_until_summary.saturating_sub(batch.len());
        for change in self.queued.drain(..) {
            if let Change::Log { records, .. } = change {
                let ids = records.iter().map(|record| record.update.id);
                for id in ids.filter(|id| !id.client.is_reserved()) {
                    debug!(%id, "update durable");
                }
                let are_ticks =
                    records.iter().all(|record| record.update.id.client == ClientId::LEADER);
                *self.has_only_ticks.get_or_insert(true) &= are_ticks;
            }
        }
        Ok(())
    }

    pub fn sync_times(&self) -> &SyncTimes {
        &self.sync_times
    }

    // ---- space ----

    /// Reserves space for the effects of a message of this size. Returns false if the disk is full. This
    /// comes before the message is handled, because its effects cannot be undone.
    pub fn reserve(
        &mut self,
        now: Duration,
        state: &ReplicaState,
        message: &Message,
        bytes: usize,
    ) -> Result<bool, HostError> {
        match message {
            Message::Gossip(gossip) => {
                let configuration = gossip
                    .configuration
                    .record
                    .as_ref()
                    .map_or(0, |configuration| configuration_bytes_max(Some(configuration)));
                let records = gossip.log.iter().map(|record| record_bytes_max(&record.update));
                self.reserve_for_step(now, state, configuration + records.sum::<usize>())
            }
            Message::Consensus(
                ConsensusMessage::Propose(proposal)
                | ConsensusMessage::Joined { accepted: Some(proposal), .. },
            ) => self.reserve_for_step(now, state, proposal_bytes_max(proposal)),
            Message::Consensus(_) => self.reserve_for_step(now, state, bytes),
            Message::Update(Update { op, .. }) => {
                let bytes =
                    if ErasedService::order(op) == Order::Causal { bytes } else { 2 * bytes };
                if self.reserve_for_update(now, bytes)? {
                    return Ok(true);
                }

                // An update that frees space may use the reserve, or nobody could clean up a full disk.
                let frees_space =
                    ServicePanic::catch("frees_space", op, || ErasedService::frees_space(op));
                Ok(frees_space == Ok(true) && self.reserve_for_step(now, state, bytes)?)
            }
            Message::Query { .. }
            | Message::Pull { .. }
            | Message::Tell { .. }
            | Message::UpdateReply { .. }
            | Message::QueryReply { .. }
            | Message::Refused { .. } => Ok(true),
        }
    }

    /// Reserves `bytes` for a step that may use the storage's reserve, such as gossip or consensus, plus
    /// space for the open proposals. Returns false if the disk is full.
    pub fn reserve_for_step(
        &mut self,
        now: Duration,
        state: &ReplicaState,
        bytes: usize,
    ) -> Result<bool, HostError> {
        let proposals = consensus_bytes_max(state).saturating_sub(self.reserved_for_consensus);
        let needed = self.reserved + bytes + proposals + CHANGE_BYTES_EXTRA;
        let is_reserved = self.gossip_space.try_reserve(now, || self.storage.reserve(needed))?;
        if is_reserved {
            self.reserved = needed;
            self.reserved_for_consensus += proposals;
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

    /// Measures the free space if that is due, and warns if little is left.
    pub fn measure_space(&mut self, now: Duration) {
        if now < self.measure_space_at {
            return;
        }
        self.measure_space_at = now + SPACE_MEASUREMENT_INTERVAL;
        self.free_space = self.storage.free_space();

        if let Some(space) = self.free_space
            && space.is_low()
            && now >= self.warn_of_space_at
        {
            self.warn_of_space_at = now + SPACE_WARNING_INTERVAL;
            warn!("the disk of this replica has little space left: {space}");
        }
    }

    /// Returns the last measurement of the free space.
    pub fn free_space(&self) -> Option<FreeSpace> {
        self.free_space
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

    /// Writes `replica` as a checkpoint, and waits until it is durable. If a checkpoint is already running,
    /// it must have been taken from `replica`, and not from a peer's snapshot.
    pub fn checkpoint(
        &mut self,
        replica: &mut DurableState,
        observer: &mut dyn Observer,
    ) -> Result<(), HostError> {
        self.finish_checkpoint(replica, /* wait */ true, observer)?;
        let end = match self.begin_checkpoint(replica, |checkpoint, _| checkpoint)? {
            None => self.finish_checkpoint(replica, /* wait */ true, observer)?,
            failure => failure,
        };
        match end.expect("the checkpoint was awaited") {
            CheckpointOutcome::Durable => Ok(()),
            CheckpointOutcome::NoSpace(error) => Err(error.into()),
            CheckpointOutcome::Unencodable(error) => Err(error.into()),
        }
    }

    /// Writes a checkpoint like [`Journal::checkpoint`], but returns false if the disk is full. Nothing has
    /// changed in that case.
    pub fn try_checkpoint(
        &mut self,
        replica: &mut DurableState,
        observer: &mut dyn Observer,
    ) -> Result<bool, HostError> {
        had_space(self.checkpoint(replica, observer))
    }

    /// Begins a checkpoint in the background if one is due, and completes the running one if it has been
    /// written.
    pub fn advance_checkpoint(
        &mut self,
        now: Duration,
        replica: &mut DurableState,
        observer: &mut dyn Observer,
    ) -> Result<(), HostError> {
        if mem::take(&mut self.must_recount) {
            self.changes.recount(replica);
        }

        let mut end = None;
        if self.running.is_none() && now >= self.checkpoint_from && self.is_checkpoint_due(now) {
            end = self.begin_checkpoint(replica, |checkpoint, _| checkpoint)?;
        }
        if end.is_none() {
            end = self.finish_checkpoint(replica, /* wait */ false, observer)?;
        }

        match end {
            None => {}
            Some(CheckpointOutcome::Durable) => {
                self.snapshot_failure = None;
                if self.is_disk_full() {
                    self.checkpoint_from = now + SPACE_RETRY_INTERVAL;
                }
            }
            // The replica keeps appending to the journal.
            Some(CheckpointOutcome::NoSpace(_)) => {
                self.checkpoint_from = now + CHECKPOINT_RETRY_INTERVAL
            }
            Some(CheckpointOutcome::Unencodable(error)) => self.on_unencodable(now, &error),
        }
        Ok(())
    }

    fn is_checkpoint_due(&self, now: Duration) -> bool {
        let ChangeStats { rows, loaded_bytes, .. } = self.changes;
        // Count the old size of the changed rows too, because a short batch can remove large rows.
        let is_worth_it =
            self.batch_bytes + loaded_bytes > self.root_bytes / WORTH_A_CHECKPOINT_ONE_IN;
        let is_idle = now >= self.written_at + CHECKPOINT_WHEN_IDLE_FOR;
        let is_negligible =
            self.has_only_ticks == Some(true) && self.batch_bytes + loaded_bytes < TICK_BYTES_MIN;
        let is_worth_it_when_idle = is_worth_it && rows > 0 && !is_negligible;

        self.has_many_changes()
            || (self.is_disk_full() && is_worth_it)
            || (is_idle && is_worth_it_when_idle)
            || self.snapshot_failure.is_some()
    }

    fn has_many_changes(&self) -> bool {
        let ChangeStats { rows, loaded_bytes, estimated_bytes, .. } = self.changes;
        self.batch_bytes > self.root_bytes.max(self.checkpoint_bytes_min)
            || rows > CHANGED_ROWS_MAX
            || loaded_bytes.max(estimated_bytes) > CHANGED_BYTES_MAX
    }

    fn forget_changes(&mut self) {
        self.changes = ChangeStats::default();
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

    /// Begins to store a peer's snapshot as a checkpoint. Returns an outcome only if that fails immediately.
    pub fn begin_checkpoint_from_snapshot(
        &mut self,
        replica: &mut DurableState,
    ) -> Result<Option<CheckpointOutcome>, HostError> {
        self.begin_checkpoint(replica, |checkpoint, replica| {
            let replica = replica.clone();
            checkpoint.with_snapshot_check(move || check_sound(&replica))
        })
    }

    /// Completes the running checkpoint if it has been written, and returns its outcome. If `wait` is true,
    /// this blocks until then.
    pub fn finish_checkpoint(
        &mut self,
        replica: &mut DurableState,
        wait: bool,
        observer: &mut dyn Observer,
    ) -> Result<Option<CheckpointOutcome>, HostError> {
        if self.running.is_none() {
            return Ok(None);
        }
        let rows = match self.storage.finish_checkpoint(wait) {
            Ok(None) => return Ok(None),
            Ok(Some(rows)) => rows,
            Err(error) => return self.abandon_checkpoint(replica, error).map(Some),
        };

        let RunningCheckpoint { frozen, root_bytes, .. } =
            self.running.take().expect("a checkpoint is running");
        frozen.rebase(replica, &rows);
        let garbage = (frozen, mem::replace(&mut self.rows, rows));
        // Drop these in the background, because freeing so much memory is slow, and dropping the last
        // reference to an old file deletes it.
        self.background.start("cleanup", move || {
            drop(garbage);
            Ok(())
        });

        self.root_bytes = root_bytes;
        observer.checkpointed(root_bytes);
        Ok(Some(CheckpointOutcome::Durable))
    }

    /// Freezes the tables, encodes the root, and passes both to the storage. Returns an outcome only if the
    /// checkpoint fails immediately.
    fn begin_checkpoint(
        &mut self,
        replica: &mut DurableState,
        amend: impl FnOnce(Checkpoint, &DurableState) -> Checkpoint,
    ) -> Result<Option<CheckpointOutcome>, HostError> {
        assert!(self.queued.is_empty(), "a checkpoint would be ahead of its journal");
        debug_assert!(self.running.is_none(), "two checkpoints would run at once");

        self.is_end_marked = false;
        self.has_only_ticks = None;
        let batch_bytes = mem::take(&mut self.batch_bytes);
        let frozen = FrozenChanges::freeze(replica);
        let checkpoint = Checkpoint::new(replica);
        let root_bytes = checkpoint.as_ref().map_or(0, Checkpoint::root_bytes);
        self.running = Some(RunningCheckpoint { frozen, root_bytes, batch_bytes });
        self.forget_changes();

        let begun = checkpoint.map_err(StorageError::from);
        let begun =
            begun.and_then(|checkpoint| self.storage.begin_checkpoint(amend(checkpoint, replica)));
        match begun {
            Ok(()) => Ok(None),
            Err(error) => self.abandon_checkpoint(replica, error).map(Some),
        }
    }

    /// Gives up the running checkpoint after `error`, and keeps its changes for the next one.
    fn abandon_checkpoint(
        &mut self,
        replica: &mut DurableState,
        error: StorageError,
    ) -> Result<CheckpointOutcome, HostError> {
        let RunningCheckpoint { frozen, batch_bytes, .. } =
            self.running.take().expect("a checkpoint is running");
        debug!("checkpoint abandoned; the journal keeps its changes");
        frozen.thaw(replica);
        self.batch_bytes += batch_bytes;
        self.forget_changes();

        match error {
            StorageError::NoSpace { .. } => Ok(CheckpointOutcome::NoSpace(error)),
            StorageError::State(error) => Ok(CheckpointOutcome::Unencodable(error)),
            error => Err(error.into()),
        }
    }

    /// Begins a snapshot for a peer or a backup. Returns `None` if encoding fails, or has failed recently.
    pub fn begin_snapshot(
        &mut self,
        now: Duration,
        replica: &mut DurableState,
    ) -> Option<SnapshotWriter> {
        if self.snapshot_failure.is_some() && now < self.checkpoint_from {
            return None;
        }
        SnapshotWriter::new(replica, &self.rows)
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

/// Returns the journal space for the proposals that are not yet chosen. It must be reserved for every step,
/// because even a short message can complete their consensus round.
fn consensus_bytes_max(state: &ReplicaState) -> usize {
    let ReplicaState { durable: replica, consensus, .. } = state;
    let own = match &consensus.phase {
        Phase::Leader { proposal, .. } => proposal,
        Phase::Follower | Phase::Candidate { .. } => &None,
    };
    let all =
        [own, &consensus.deferred_proposal, &replica.acceptor().accepted].into_iter().flatten();
    let open = all.filter(|proposal| proposal.last_position() > replica.replica_ts().ordered());

    // One step can write four configurations: it accepts and enters one, and then does the same with a second
    // one that closes the timestamp entries of removed members.
    let has_configuration = replica.epoch() > 0 || consensus.command.is_some();
    let configuration_bytes = if has_configuration {
        4 * configuration_bytes_max(state.durable.configuration())
    } else {
        0
    };
    configuration_bytes + open.map(|proposal| proposal_bytes_max(proposal)).sum::<usize>()
}

/// Returns the space for a proposal, which enters the journal twice: as a vote, and as log records.
fn proposal_bytes_max(proposal: &Proposal) -> usize {
    let configuration = proposal
        .configuration
        .as_ref()
        .map_or(0, |configuration| 2 * configuration_bytes_max(Some(configuration)));
    configuration
        + proposal.records.iter().map(|record| 2 * record_bytes_max(&record.update)).sum::<usize>()
}

/// Returns the space for a record in the journal. The size of the received message is not an upper bound,
/// because messages encode records more compactly.
fn record_bytes_max(update: &Update) -> usize {
    const ORIGIN_NUMBER_AND_BARRIER: usize = 3 + 10 + 10;
    update.bytes() + ORIGIN_NUMBER_AND_BARRIER
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        protocol::empty_replica,
        replica::fixtures::{COUNTER, Parts, config},
    };
    use std::assert_matches;

    #[test]
    fn unsound_snapshot_is_not_stored() {
        let mut journal = Parts::new(&config()).journal;

        let end = journal.begin_checkpoint_from_snapshot(&mut empty_replica(COUNTER, 17)).unwrap();

        assert_matches!(end, Some(CheckpointOutcome::Unencodable(_)));
        assert_eq!(journal.load().unwrap().root, None);
    }
}
