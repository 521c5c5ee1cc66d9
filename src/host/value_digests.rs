//! Answers requests for the digest of the value, and limits their cost. `doctor` compares the digests.

use super::HostError;
use crate::{
    encoding::ValueDigest,
    net::Address,
    protocol::{Replica, Service, ServiceTypes, Timestamp},
    storage::{Background, background::Task, checkpoint::has_tables},
    wire::{DATA_PROBLEM_BYTES_MAX, NoDigest, Packet, ValueReport},
};
use std::{mem, time::Duration};

/// After a digest, a replica computes no other one for this multiple of the time that the digest took. So
/// digests take at most a tenth of its time, however large the value is and however often clients ask.
pub const VALUE_DIGEST_REST_FACTOR: u32 = 9;

/// How long requests wait for a digest in the background. Afterwards their clients are told to ask again.
const HELD_FOR: Duration = Duration::from_millis(250);

type Digest = Result<ValueDigest, NoDigest>;

/// The requests for digests, and the last result.
#[derive(Debug, Default)]
pub(super) struct ValueDigests {
    background: Background,
    /// The unanswered requests, each with its round and its timestamp.
    requests: Vec<(Address, u32, Option<Timestamp>)>,
    /// The last result. It stays valid, because a value timestamp determines the applied updates.
    last: Option<(Timestamp, Digest)>,
    running: Option<(Timestamp, Task<Digest>)>,
    /// When the last digest began, until a commit after its end shows how long it took. A host reads no
    /// clock.
    began_at: Option<Duration>,
    allowed_from: Duration,
}

impl ValueDigests {
    pub fn new(background: Background) -> Self {
        Self { background, ..Self::default() }
    }

    pub fn on_request(&mut self, from: Address, round: u32, at: Option<Timestamp>) {
        self.requests.push((from, round, at));
    }

    /// Asks for a commit directly after a digest, so that no idle time counts as its duration.
    pub fn deadline(&self) -> Option<Duration> {
        self.began_at.filter(|_| !self.is_busy())
    }

    /// Returns whether a digest is being computed in the background.
    pub fn is_busy(&self) -> bool {
        self.running.is_some()
    }

    /// Returns the replies that are due. `sync` must make all changes of the replica durable.
    pub fn answer<S: Service>(
        &mut self,
        now: Duration,
        replica: &mut Replica<S>,
        awaits_data: bool,
        mut sync: impl FnMut() -> Result<(), HostError>,
    ) -> Result<Vec<(Address, Packet<S>)>, HostError> {
        self.collect()?;
        if let Some(began_at) = self.began_at.take_if(|_| self.running.is_none()) {
            let took = now.saturating_sub(began_at);
            self.allowed_from = now + took * VALUE_DIGEST_REST_FACTOR;
        }
        let mut replies = Vec::new();
        for (to, round, at) in mem::take(&mut self.requests) {
            let digest = match &at {
                _ if awaits_data => Some(Err(NoDigest::Starting)),
                None => Some(Err(NoDigest::OtherTimestamp)),
                Some(at) => self.digest(now, replica, at, &mut sync)?,
            };
            let Some(digest) = digest else {
                self.requests.push((to, round, at));
                continue;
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

    /// Returns the reply to a request, or `None` if the request waits.
    fn digest<S: Service>(
        &mut self,
        now: Duration,
        replica: &mut Replica<S>,
        at: &Timestamp,
        sync: impl FnOnce() -> Result<(), HostError>,
    ) -> Result<Option<Digest>, HostError> {
        if let Some((_, digest)) = self.last.as_ref().filter(|(ts, _)| ts == at) {
            return Ok(Some(digest.clone()));
        }
        if self.running.as_ref().is_some_and(|(ts, _)| ts == at) {
            let is_slow = self.began_at.is_some_and(|began_at| now >= began_at + HELD_FOR);
            return Ok(is_slow.then_some(Err(NoDigest::Running)));
        }
        if at != replica.value_ts() {
            return Ok(Some(Err(NoDigest::OtherTimestamp)));
        }
        if now < self.allowed_from || self.is_busy() {
            return Ok(Some(Err(NoDigest::RateLimited)));
        }
        // With a weak durability level, a power failure could give this timestamp to other updates.
        sync()?;
        self.began_at = Some(now);
        let applied = replica.applied_ts();
        // Only a value with tables is much larger than its clone.
        if has_tables(replica) {
            let value = replica.value().clone();
            let task = self.background.start("digest", move || Ok(digest_of(&value, &applied)));
            self.running = Some((at.clone(), task));
            self.collect()?;
        } else {
            self.last = Some((at.clone(), digest_of(replica.value(), &applied)));
        }
        Ok(self.last.as_ref().filter(|(ts, _)| ts == at).map(|(_, digest)| digest.clone()))
    }

    fn collect(&mut self) -> Result<(), HostError> {
        if let Some(digest) = self.running.as_mut().and_then(|(_, task)| task.poll()) {
            self.last = self.running.take().map(|(at, _)| at).zip(Some(digest?));
        }
        Ok(())
    }
}

fn digest_of<S: Service>(value: &S, applied: &Timestamp) -> Digest {
    match ValueDigest::of(value, applied) {
        Ok(digest) => digest.ok_or(NoDigest::OptedOut),
        Err(error) => {
            let mut text = error.to_string();
            text.truncate(text.floor_char_boundary(DATA_PROBLEM_BYTES_MAX));
            Err(NoDigest::Failed(text))
        }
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
            let replica = parts.machine.replica_mut();
            digests.on_request(address(9).into(), 0, Some(replica.value_ts().clone()));
            let replies = digests.answer(now, replica, false, || Ok(())).unwrap();
            matches!(&replies[..], [(_, Packet::ValueReport(0, report))] if report.digest.is_ok())
        };

        let computed =
            [(1, 0), (2, 1), (3, 9), (4, 10)].map(|(client, ms)| is_computed(client, ms * MS));

        assert_eq!(computed, [true, false, false, true]);
    }
}
