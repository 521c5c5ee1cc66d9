//! Answers requests for the digest of the value, and limits their cost. `doctor` compares the digests.

use super::Host;
use crate::{
    encoding::ValueDigest,
    host::{HostError, Observer},
    protocol::{Service, ServiceTypes, Timestamp},
    storage::Storage,
    wire::{DATA_PROBLEM_BYTES_MAX, NoDigest, Packet, ValueReport, payload},
};
use std::{mem, net::SocketAddr, time::Duration};

/// After a digest, a replica computes no other one for this multiple of the time that the digest took. So
/// digests take at most a tenth of its time, however large the value is and however often clients ask.
pub const VALUE_DIGEST_REST_FACTOR: u32 = 9;

#[derive(Debug, Default)]
pub(super) struct Comparisons {
    /// The requests since the last commit, each with its round and its timestamp.
    requests: Vec<(SocketAddr, u32, Option<Timestamp>)>,
    /// The last result. It stays valid, because a value timestamp determines the applied updates.
    last: Option<(Timestamp, Result<ValueDigest, NoDigest>)>,
    /// When the last digest began, until the next commit shows how long it took. A host reads no clock.
    began_at: Option<Duration>,
    allowed_from: Duration,
}

impl Comparisons {
    pub fn on_request(&mut self, from: SocketAddr, round: u32, at: Option<Timestamp>) {
        self.requests.push((from, round, at));
    }

    /// Asks for a commit directly after a digest, so that no idle time counts as its duration.
    pub fn wake_at(&self) -> Option<Duration> {
        self.began_at
    }
}

impl<S: Service, D: Storage, O: Observer<S>> Host<S, D, O> {
    /// Answers the requests for digests. The journal must have all changes.
    pub(super) fn release_value_reports(
        &mut self,
        now: Duration,
        datagrams: &mut Vec<(SocketAddr, Vec<u8>)>,
    ) -> Result<(), HostError> {
        if let Some(began_at) = self.comparisons.began_at.take() {
            let took = now.saturating_sub(began_at);
            self.comparisons.allowed_from = now + took * VALUE_DIGEST_REST_FACTOR;
        }
        for (to, round, at) in mem::take(&mut self.comparisons.requests) {
            let report = ValueReport {
                types: ServiceTypes::of::<S>(),
                value_ts: self.state.replica.value_ts().clone(),
                digest: self.value_digest(now, at)?,
            };
            let packet = Packet::<S>::ValueReport(round, report);
            let Ok(bytes) = self.config.codec.encode(self.me(), &packet) else { continue };
            self.observer.left(payload::name(&packet), bytes.len());
            datagrams.push((to, bytes));
        }
        Ok(())
    }

    fn value_digest(
        &mut self,
        now: Duration,
        at: Option<Timestamp>,
    ) -> Result<Result<ValueDigest, NoDigest>, HostError> {
        if self.awaits_data() {
            return Ok(Err(NoDigest::Starting));
        }
        let Some(at) = at else { return Ok(Err(NoDigest::OtherTimestamp)) };
        if let Some((_, digest)) = self.comparisons.last.as_ref().filter(|(ts, _)| *ts == at) {
            return Ok(digest.clone());
        }
        if at != *self.state.replica.value_ts() {
            return Ok(Err(NoDigest::OtherTimestamp));
        }
        if now < self.comparisons.allowed_from {
            return Ok(Err(NoDigest::RateLimited));
        }
        // With a weak durability level, a power failure could give this timestamp to other updates.
        self.sync()?;
        let digest = match ValueDigest::of(self.state.replica.value(), &at) {
            Ok(digest) => digest.ok_or(NoDigest::OptedOut),
            Err(error) => {
                let mut text = error.to_string();
                text.truncate(text.floor_char_boundary(DATA_PROBLEM_BYTES_MAX));
                Err(NoDigest::Failed(text))
            }
        };
        self.comparisons.began_at = Some(now);
        self.comparisons.last = Some((at, digest.clone()));
        Ok(digest)
    }
}
