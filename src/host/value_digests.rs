//! Answers requests for the digest of the value, and limits their cost. `doctor` compares the digests.

use super::HostError;
use crate::{
    encoding::ValueDigest,
    net::Address,
    protocol::{Replica, Service, ServiceTypes, Timestamp},
    wire::{DATA_PROBLEM_BYTES_MAX, NoDigest, Packet, ValueReport},
};
use std::{mem, time::Duration};

/// After a digest, a replica computes no other one for this multiple of the time that the digest took. So
/// digests take at most a tenth of its time, however large the value is and however often clients ask.
pub const VALUE_DIGEST_REST_FACTOR: u32 = 9;

/// The requests for digests, and the last result.
#[derive(Debug, Default)]
pub(super) struct ValueDigests {
    /// The requests since the last commit, each with its round and its timestamp.
    requests: Vec<(Address, u32, Option<Timestamp>)>,
    /// The last result. It stays valid, because a value timestamp determines the applied updates.
    last: Option<(Timestamp, Result<ValueDigest, NoDigest>)>,
    /// When the last digest began, until the next commit shows how long it took. A host reads no clock.
    began_at: Option<Duration>,
    allowed_from: Duration,
}

impl ValueDigests {
    pub fn on_request(&mut self, from: Address, round: u32, at: Option<Timestamp>) {
        self.requests.push((from, round, at));
    }

    /// Asks for a commit directly after a digest, so that no idle time counts as its duration.
    pub fn deadline(&self) -> Option<Duration> {
        self.began_at
    }

    /// Returns the replies to all requests. `sync` must make all changes of the replica durable.
    pub fn answer<S: Service>(
        &mut self,
        now: Duration,
        replica: &Replica<S>,
        awaits_data: bool,
        mut sync: impl FnMut() -> Result<(), HostError>,
    ) -> Result<Vec<(Address, Packet<S>)>, HostError> {
        if let Some(began_at) = self.began_at.take() {
            let took = now.saturating_sub(began_at);
            self.allowed_from = now + took * VALUE_DIGEST_REST_FACTOR;
        }
        let mut replies = Vec::new();
        for (to, round, at) in mem::take(&mut self.requests) {
            let digest = if awaits_data {
                Err(NoDigest::Starting)
            } else {
                self.digest(now, replica, at, &mut sync)?
            };
            let report = ValueReport {
                types: ServiceTypes::of::<S>(),
                value_ts: replica.value_ts().clone(),
                digest,
            };
            replies.push((to, Packet::ValueReport(round, report)));
        }
        Ok(replies)
    }

    fn digest<S: Service>(
        &mut self,
        now: Duration,
        replica: &Replica<S>,
        at: Option<Timestamp>,
        sync: impl FnOnce() -> Result<(), HostError>,
    ) -> Result<Result<ValueDigest, NoDigest>, HostError> {
        let Some(at) = at else { return Ok(Err(NoDigest::OtherTimestamp)) };
        if let Some((_, digest)) = self.last.as_ref().filter(|(ts, _)| *ts == at) {
            return Ok(digest.clone());
        }
        if at != *replica.value_ts() {
            return Ok(Err(NoDigest::OtherTimestamp));
        }
        if now < self.allowed_from {
            return Ok(Err(NoDigest::RateLimited));
        }
        // With a weak durability level, a power failure could give this timestamp to other updates.
        sync()?;
        let digest = match ValueDigest::of(replica.value(), &replica.applied_ts()) {
            Ok(digest) => digest.ok_or(NoDigest::OptedOut),
            Err(error) => {
                let mut text = error.to_string();
                text.truncate(text.floor_char_boundary(DATA_PROBLEM_BYTES_MAX));
                Err(NoDigest::Failed(text))
            }
        };
        self.began_at = Some(now);
        self.last = Some((at, digest.clone()));
        Ok(digest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::fixtures::{MS, Parts, address, config, update};

    #[test]
    fn digest_is_followed_by_nine_times_its_duration() {
        let mut parts = Parts::new(&config());
        let mut digests = ValueDigests::default();
        let mut is_computed = |client, now| {
            parts.record(update(client, 0));
            let replica = parts.machine.replica();
            digests.on_request(address(9).into(), 0, Some(replica.value_ts().clone()));
            let replies = digests.answer(now, replica, false, || Ok(())).unwrap();
            matches!(&replies[..], [(_, Packet::ValueReport(0, report))] if report.digest.is_ok())
        };

        let computed =
            [(1, 0), (2, 1), (3, 9), (4, 10)].map(|(client, ms)| is_computed(client, ms * MS));

        assert_eq!(computed, [true, false, false, true]);
    }
}
