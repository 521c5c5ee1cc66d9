//! Remembers data that a replica cannot encode or decode, for its log and its status.

use super::CHECKPOINT_RETRY_INTERVAL;
use crate::{
    protocol::ReplicaId,
    wire::{DATA_PROBLEM_BYTES_MAX, StateError},
};
use std::{fmt::Display, time::Duration};
use tracing::error;

/// How long the status shows that data of a peer were unreadable.
const SHOWN_FOR: Duration = Duration::from_secs(60);

/// A failed snapshot is tried again one second later for each this many stored bytes, because every attempt
/// stops the replica for a while.
const BYTES_PER_SECOND: u64 = 4 << 20;

#[derive(Debug, Default)]
pub(super) struct DataProblems {
    /// Why the last snapshot has failed, and the time for the next attempt.
    snapshot: Option<(String, Duration)>,
    /// Why data of a peer were unreadable, and the time at which to forget it.
    peer: Option<(String, Duration)>,
}

impl DataProblems {
    pub fn may_make_image(&self, now: Duration) -> bool {
        self.snapshot.as_ref().is_none_or(|(_, retry_at)| now >= *retry_at)
    }

    pub fn has_image_failed(&self) -> bool {
        self.snapshot.is_some()
    }

    pub fn on_image(&mut self) {
        self.snapshot = None;
    }

    pub fn on_failed_image(&mut self, now: Duration, why: &StateError, stored_bytes: usize) {
        let text = format!("it makes no checkpoint or backup, and keeps its journal: {why}");
        if self.snapshot.is_none() {
            error!("this replica has a problem: {text}");
        }
        let wait = Duration::from_secs(stored_bytes as u64 / BYTES_PER_SECOND);
        self.snapshot = Some((text, now + CHECKPOINT_RETRY_INTERVAL + wait));
    }

    pub fn on_unreadable(&mut self, now: Duration, peer: ReplicaId, why: &dyn Display) {
        let text =
            format!("it cannot read data from {peer:?}, so both need the same program: {why}");
        if self.peer.is_none() {
            error!("this replica has a problem: {text}");
        }
        self.peer = Some((text, now + SHOWN_FOR));
    }

    pub fn expire(&mut self, now: Duration) {
        self.peer.take_if(|(_, until)| now >= *until);
    }

    /// Returns the most urgent problem.
    pub fn text(&self) -> Option<String> {
        let (text, _) = self.peer.as_ref().or(self.snapshot.as_ref())?;
        Some(text[..text.floor_char_boundary(DATA_PROBLEM_BYTES_MAX)].into())
    }
}
