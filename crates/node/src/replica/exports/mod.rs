//! Keeps the *captures* from which exports read their pages, and limits their cost. `routing.rs` handles the
//! requests, and `wire/export.rs` defines them.
//!
//! A capture is a clone of the value, as in an audit. It shares the rows on disk, and copies only the changes
//! since the last checkpoint. It never grows, but it keeps the files that later compactions replace.

mod routing;

use super::{
    CAPTURE_IDLE_TIMEOUT, VALUE_DIGEST_BACKOFF_FACTOR, authorization::share_max,
    state_machine::StateMachine,
};
use crate::{protocol::ErasedService, transport::SenderKey, wire::CaptureState};
use chinwag_proto::causal::{ClientId, RequestId, Timestamp};
use std::{collections::BTreeMap, time::Duration};

/// Maximum number of exports for which a replica keeps a capture. Further ones wait.
pub const EXPORTS_MAX: usize = 2;

/// The captures of the exports in progress.
#[derive(Debug, Default)]
pub(super) struct Exports {
    /// At most [`EXPORTS_MAX`] captures, by the client and the incarnation of their requests.
    captures: BTreeMap<(ClientId, u128), ExportCapture>,
    /// When the last capture began. The host reads no clock, so its duration is known only at the commit.
    began_at: Option<Duration>,
    /// The end of the backoff, before which no new capture is made. Short exports in a loop could otherwise
    /// keep the replica cloning.
    allowed_from: Duration,
}

/// The value at one timestamp.
#[derive(Debug)]
pub(super) struct ExportCapture {
    pub value: ErasedService,
    pub value_ts: Timestamp,
    /// [`StateMachine::replacements`] at the time of the capture.
    replacements: u64,
    key: SenderKey,
    asked_at: Duration,
}

impl Exports {
    /// Captures the value for an admitted request, if the limits allow it.
    pub fn capture(
        &mut self,
        now: Duration,
        id: RequestId,
        key: SenderKey,
        machine: &StateMachine,
    ) -> CaptureState {
        // A retry must not replace the capture, because the export may have read from it already.
        if self.get(now, id).is_some() {
            return CaptureState::Captured;
        }

        let of_key = self.captures.values().filter(|capture| capture.key == key).count();
        let is_full = self.captures.len() >= EXPORTS_MAX || of_key >= share_max(key, EXPORTS_MAX);
        if is_full || self.began_at.is_some() || now < self.allowed_from {
            return CaptureState::Busy;
        }

        let capture = ExportCapture {
            value: machine.durable().value().clone(),
            value_ts: machine.durable().value_ts().clone(),
            replacements: machine.replacements(),
            key,
            asked_at: now,
        };
        self.captures.insert(name(id), capture);
        self.began_at = Some(now);
        CaptureState::Captured
    }

    /// Returns the capture that a request names, and keeps it for another [`CAPTURE_IDLE_TIMEOUT`].
    pub fn get(&mut self, now: Duration, id: RequestId) -> Option<&ExportCapture> {
        let capture = self.captures.get_mut(&name(id))?;
        capture.asked_at = now;
        Some(capture)
    }

    /// Drops the capture that a request names.
    pub fn release(&mut self, id: RequestId) {
        self.captures.remove(&name(id));
    }

    /// Drops all captures if the value `is_suspect`, and otherwise those of a state that has been replaced,
    /// for example by a snapshot. That state may have been wrong.
    pub fn drop_invalid(&mut self, machine: &StateMachine, is_suspect: bool) {
        self.captures
            .retain(|_, capture| !is_suspect && capture.replacements == machine.replacements());
    }

    /// Drops the idle captures, and starts the backoff after a new one. Each commit calls this.
    pub fn advance(&mut self, now: Duration) {
        self.captures.retain(|_, capture| now < capture.asked_at + CAPTURE_IDLE_TIMEOUT);

        if let Some(began_at) = self.began_at.take() {
            // A pause of the whole process also counts as the capture's duration, so the backoff has a limit.
            let backoff = now.saturating_sub(began_at) * VALUE_DIGEST_BACKOFF_FACTOR;
            self.allowed_from = now + backoff.min(CAPTURE_IDLE_TIMEOUT);
        }
    }

    /// Returns when the next capture becomes idle.
    pub fn deadline(&self) -> Option<Duration> {
        self.captures.values().map(|capture| capture.asked_at + CAPTURE_IDLE_TIMEOUT).min()
    }
}

fn name(id: RequestId) -> (ClientId, u128) {
    (id.client, id.serial.incarnation)
}
