//! Which updates and gossip a host has room for: on its disk, and in its log.
//!
//! A record stays in the log until every member is known to hold it, so the log grows while one is absent.
//! Beyond a limit, updates are refused. Gossip is not, because only gossip can shorten the log.

use super::Host;
use crate::{
    host::{DropReason, HostError, Observer, StepInput},
    protocol::{
        Destination, Effects, Message, Order, Phase, Proposal, Refusal, RequestId, Sender,
        Sequencing, Service, Update,
    },
    storage::{CHANGE_BYTES_EXTRA, Storage, StorageError},
};
use std::time::Duration;

/// The interval between attempts to write to a full disk.
pub const SPACE_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// While the disk is full, a checkpoint is tried when the journal reaches the size of the snapshot divided by
/// this number, because the checkpoint may then free some space.
const WORTH_A_CHECKPOINT_ONE_IN: usize = 8;

/// The available space on the disk and in the log.
#[derive(Debug)]
pub(super) struct Room {
    /// Bytes that the queued changes take at most.
    pub reserved: usize,
    /// The part of these bytes that is for open proposals.
    pub for_votes: usize,
    /// The disk space for updates and for gossip. Only gossip may use the reserve.
    pub for_updates: Space,
    for_gossip: Space,
    /// When the next checkpoint may be tried.
    pub checkpoint_from: Duration,
    /// The most records that the log has had since the last checkpoint.
    records_in_image: usize,
    /// Limits for the number of log records: from the configuration, and from the available memory.
    pub log_records_max: Option<u64>,
    log_records_fit: u64,
    /// Are updates refused because the log is full?
    pub is_log_full: bool,
}

/// A full log accepts updates again when an eighth of its limit is free.
const LOG_FREE_ONE_IN: u128 = 8;

impl Room {
    pub fn new(now: Duration) -> Self {
        Self {
            reserved: 0,
            for_votes: 0,
            for_updates: Space::default(),
            for_gossip: Space::default(),
            checkpoint_from: now,
            records_in_image: 0,
            log_records_max: None,
            log_records_fit: u64::MAX,
            is_log_full: false,
        }
    }

    fn records_max(&self) -> u64 {
        self.log_records_max.unwrap_or(self.log_records_fit)
    }
}

/// How long a replica reports that its disk was full. The disk may have space for a moment after each
/// checkpoint, so that updates are accepted and refused by turns.
const REPORT_FULL_FOR: Duration = Duration::from_secs(60);

/// Whether there is space on the disk, as of the last attempt.
#[derive(Debug, Default)]
pub(super) struct Space {
    pub is_full: bool,
    /// Whether the disk was full within the last [`REPORT_FULL_FOR`].
    pub was_full: bool,
    full_at: Duration,
    /// When a full disk may be tried again.
    retry_at: Duration,
}

impl Space {
    fn reserve(
        &mut self,
        now: Duration,
        attempt: impl FnOnce() -> Result<(), StorageError>,
    ) -> Result<bool, HostError> {
        if !self.is_full || now >= self.retry_at {
            self.is_full = match attempt() {
                Ok(()) => false,
                Err(StorageError::NoSpace { .. }) => true,
                Err(error) => return Err(error.into()),
            };
            self.retry_at = now + SPACE_RETRY_INTERVAL;
        }
        if self.is_full {
            self.was_full = true;
            self.full_at = now;
        }
        Ok(!self.is_full)
    }
}

impl<S: Service, D: Storage, O: Observer<S>> Host<S, D, O> {
    /// Sets how many records fit into memory. A host does not measure memory itself.
    pub fn set_log_capacity(&mut self, records: u64) {
        self.room.log_records_fit = records;
    }

    /// Returns whether the log has room for an update with missing dependencies.
    ///
    /// Such an update can stay blocked forever, and then never leaves the log. All replicas together accept
    /// only half a log of them, so that other updates always have room.
    pub(super) fn has_room_for_blocked(&self) -> bool {
        let membership = self.config.node.membership;
        let writable =
            membership.members().filter(|member| membership.is_writable(*member)).count();
        let blocked_max = self.room.records_max() / (2 * writable.max(1) as u64);
        (self.state.replica.pending_count() as u64) < blocked_max.max(1)
    }

    /// Returns whether the records behind a failed one have filled the log, so that this message must not add
    /// any. They cannot leave the log, and no peer knows that it must pause. To its peers, the replica then
    /// lags as an absent one does.
    pub(super) fn is_full_after_failure(&self, message: &Message<S>) -> bool {
        let replica = &self.state.replica;
        let adds_records = match message {
            Message::Gossip(gossip) => !gossip.log.is_empty(),
            other => matches!(other, Message::Sequencing(_)),
        };
        adds_records
            && replica.failed_records().next().is_some()
            && replica.pending_count() as u64 >= self.room.records_max()
    }

    /// Compares the length of the log with its limit. The result decides about updates until the next call.
    pub(super) fn look_at_log(&mut self, now: Duration) {
        let membership = self.config.node.membership;
        let writable = membership.members().filter(|member| membership.is_writable(*member));
        let (all, heard) = writable.fold((0, 0), |(all, heard), member| {
            (all + 1, heard + u128::from(!self.pacing.is_silent(member, now)))
        });
        let share = u128::from(self.room.records_max()) * heard / all.max(1);
        let free = if self.room.is_log_full { share / LOG_FREE_ONE_IN } else { 0 };
        let records = self.state.replica.log().len();
        self.room.is_log_full = records as u128 >= (share - free).max(1);
        self.room.records_in_image = self.room.records_in_image.max(records);
    }

    /// Returns whether a checkpoint may free disk space, because records were discarded or the journal has
    /// grown.
    pub(super) fn may_free_space(&self) -> bool {
        let is_shorter = self.state.replica.log().len() < self.room.records_in_image / 2;
        let has_grown = self.journal_bytes > self.image_bytes / WORTH_A_CHECKPOINT_ONE_IN;
        self.room.for_updates.is_full && (is_shorter || has_grown)
    }

    /// A checkpoint was taken.
    pub(super) fn note_checkpoint(&mut self) {
        self.room.records_in_image = self.state.replica.log().len();
    }

    /// Tries a full disk again, so that the replica notices free space even if no update arrives.
    pub(super) fn try_full_disk(&mut self, now: Duration) -> Result<(), HostError> {
        let space = &mut self.room.for_updates;
        space.was_full &= now < space.full_at + REPORT_FULL_FOR;
        if self.room.for_updates.is_full {
            self.reserve_for_update(now, 0)?;
        }
        Ok(())
    }

    /// Returns whether the journal has space for the effects of this message. This is checked before the
    /// message is handled, because its effects cannot be undone.
    pub(super) fn has_room(
        &mut self,
        now: Duration,
        message: &Message<S>,
        bytes: usize,
    ) -> Result<bool, HostError> {
        match message {
            Message::Gossip(gossip) => {
                let records = gossip.log.iter().map(|record| record_bytes_max(&record.update));
                self.reserve_for_step(now, records.sum())
            }
            Message::Sequencing(
                Sequencing::Propose(proposal) | Sequencing::Joined { accepted: Some(proposal), .. },
            ) => self.reserve_for_step(now, proposal_bytes_max(proposal)),
            Message::Sequencing(_) => self.reserve_for_step(now, bytes),
            Message::Update(update) => {
                let bytes = match S::order(&update.op) {
                    Order::Causal => bytes,
                    Order::Forced | Order::Immediate => 2 * bytes,
                };
                Ok(self.reserve_for_update(now, bytes)? || self.is_duplicate(update.id))
            }
            Message::Query { .. }
            | Message::Pull { .. }
            | Message::Tell { .. }
            | Message::UpdateReply { .. }
            | Message::QueryReply { .. }
            | Message::Refused { .. } => Ok(true),
        }
    }

    /// Returns whether the journal has space for a step of gossip or of the vote that brings these bytes.
    pub(super) fn reserve_for_step(
        &mut self,
        now: Duration,
        bytes: usize,
    ) -> Result<bool, HostError> {
        let votes = self.vote_bytes_max().saturating_sub(self.room.for_votes);
        let needed = self.room.reserved + bytes + votes + CHANGE_BYTES_EXTRA;
        let storage = &mut self.storage;
        let has_room = self.room.for_gossip.reserve(now, || storage.reserve(needed))?;
        if has_room {
            self.room.reserved = needed;
            self.room.for_votes += votes;
        }
        Ok(has_room)
    }

    /// Returns the space for the open proposals, because a short message can complete them.
    fn vote_bytes_max(&self) -> usize {
        let replica = &self.state.replica;
        let sequencer = &self.state.sequencer;
        let own = match &sequencer.phase {
            Phase::Leader { proposal, .. } => proposal,
            Phase::Follower | Phase::Candidate { .. } => &None,
        };
        let all = [own, &sequencer.offered, &replica.votes().accepted].into_iter().flatten();
        let open = all.filter(|proposal| proposal.last() > replica.replica_ts().ordered());
        open.map(|proposal| proposal_bytes_max(proposal)).sum()
    }

    /// Does the replica know the update already? Then it adds nothing to the journal.
    pub(super) fn is_duplicate(&self, id: RequestId) -> bool {
        self.config.node.rules().is_duplicate(self.state.replica.known(id))
    }

    fn reserve_for_update(&mut self, now: Duration, bytes: usize) -> Result<bool, HostError> {
        let needed = self.room.reserved + bytes + CHANGE_BYTES_EXTRA;
        let storage = &mut self.storage;
        let has_room = self.room.for_updates.reserve(now, || storage.reserve_for_update(needed))?;
        self.room.reserved = if has_room { needed } else { self.room.reserved };
        Ok(has_room)
    }

    /// No space is left: updates are refused, and other messages count as lost.
    pub(super) fn turn_away(
        &mut self,
        from: Sender,
        message: &Message<S>,
    ) -> Result<(), HostError> {
        if let Message::Update(update) = message {
            let id = update.id;
            let reason = Refusal::DiskFull;
            let refused = Message::Refused { id, reason };
            let mut fx = Effects::default();
            fx.sends.push((Destination::FrontEnd(id.front_end), refused));
            self.tell_of(StepInput::Refused(from, message, reason), &fx);
            self.queued.sends.append(&mut fx.sends);
        }
        self.drop(DropReason::DiskFull)
    }
}

/// Returns the space for a record in the journal. Datagrams have a shorter form, so their size is no bound.
fn record_bytes_max<S: Service>(update: &Update<S>) -> usize {
    const ORIGIN_NUMBER_AND_BARRIER: usize = 3 + 10 + 10;
    update.bytes() + ORIGIN_NUMBER_AND_BARRIER
}

/// Returns the space for a proposal, which enters the journal twice: as a vote, and as log records.
fn proposal_bytes_max<S: Service>(proposal: &Proposal<S>) -> usize {
    proposal.records.iter().map(|record| 2 * record_bytes_max(&record.update)).sum()
}
