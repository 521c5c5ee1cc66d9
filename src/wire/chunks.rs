//! Fetches a snapshot in chunks, each of which is one message. So a snapshot can be longer than any message,
//! and its receiver continues at the same place after a broken connection.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::time::Duration;

/// Bytes of the digest that names a snapshot.
pub const SNAPSHOT_ID_BYTES: usize = 16;

/// Maximum size of a snapshot, in bytes. The receiver must have this memory.
pub const SNAPSHOT_BYTES_MAX: u64 = 1 << 32;

/// Maximum size of a chunk, in bytes.
pub const CHUNK_BYTES_MAX: u32 = 16 << 20;

/// How long a sender keeps a snapshot that nobody asks for.
pub const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The size of the first chunk, in bytes. Further ones are as large as the link carries in
/// [`CHUNK_DURATION`], so that the pause between them matters little.
const CHUNK_BYTES_MIN: u32 = 4 << 10;
const CHUNK_DURATION: Duration = Duration::from_secs(2);

/// On a long link, a chunk can take this many times as long as the fastest one, up to the limit below.
const ROUND_TRIPS: u32 = 4;
const CHUNK_DURATION_MAX: Duration = Duration::from_secs(5);

/// A chunk is at most this multiple of the one before.
const GROWTH_MAX: u32 = 8;

/// The wait for a chunk before the request is repeated, at least and at most. It doubles with each attempt.
const WAIT_MIN: Duration = Duration::from_millis(100);
const WAIT_MAX: Duration = Duration::from_secs(6);

/// How long a sender may leave a request unanswered before it counts as gone.
const SENDER_TIMEOUT: Duration = Duration::from_secs(20);

type SnapshotId = [u8; SNAPSHOT_ID_BYTES];

/// A part of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Chunk {
    /// The digest of the snapshot.
    pub digest: [u8; SNAPSHOT_ID_BYTES],
    /// The size of the snapshot, in bytes.
    pub total: u64,
    /// Where the part begins.
    pub offset: u64,
    /// The part.
    pub bytes: Vec<u8>,
}

/// A request for a part of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ChunkRequest {
    /// The digest of the snapshot; zeros if the receiver does not know it yet.
    pub digest: [u8; SNAPSHOT_ID_BYTES],
    /// Where the part begins.
    pub offset: u64,
    /// The size of the part at most, in bytes. Zero says that the receiver has the whole snapshot.
    pub length: u32,
}

/// The received part of a snapshot. Its memory grows only with the chunks that arrive.
#[derive(Debug)]
pub struct IncomingSnapshot {
    digest: SnapshotId,
    bytes: Vec<u8>,
    length: u32,
    /// When the next chunk was requested first, and when to request it again.
    asked: Option<(Duration, Duration)>,
    wait: Duration,
    /// The time of the fastest chunk so far, which is at least one round trip.
    fastest: Duration,
}

impl Default for IncomingSnapshot {
    fn default() -> Self {
        let digest = SnapshotId::default();
        Self {
            digest,
            bytes: Vec::new(),
            length: CHUNK_BYTES_MIN,
            asked: None,
            wait: WAIT_MIN,
            fastest: CHUNK_DURATION_MAX,
        }
    }
}

impl IncomingSnapshot {
    /// Returns when to call [`IncomingSnapshot::ask`]; zero: at once.
    pub fn ask_at(&self) -> Duration {
        self.asked.map_or(Duration::ZERO, |(_, again_at)| again_at)
    }

    /// Returns the request that is due, if any.
    pub fn ask(&mut self, now: Duration) -> Option<ChunkRequest> {
        if now < self.ask_at() {
            return None;
        }
        self.asked = Some((self.asked.map_or(now, |(since, _)| since), now + self.wait));
        self.wait = (self.wait * 2).min(WAIT_MAX);
        Some(ChunkRequest { digest: self.digest, offset: self.progress(), length: self.length })
    }

    /// Returns whether the sender has left a request unanswered for too long.
    pub fn has_timed_out(&self, now: Duration) -> bool {
        self.asked.is_some_and(|(since, _)| now >= since + SENDER_TIMEOUT)
    }

    /// Returns how many bytes have arrived.
    pub fn progress(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// Handles a chunk of the sender's present snapshot. Returns the snapshot when it is complete and has its
    /// digest.
    pub fn take(&mut self, now: Duration, chunk: &Chunk) -> Option<Vec<u8>> {
        if chunk.digest != self.digest && chunk.offset == 0 {
            // This is the first chunk, or the sender has restarted and made another snapshot.
            self.digest = chunk.digest;
            self.bytes.clear();
        }
        if chunk.digest != self.digest || chunk.offset != self.progress() {
            return None;
        }
        self.bytes.extend_from_slice(&chunk.bytes);
        if let Some((since, _)) = self.asked.take() {
            self.adapt(now.saturating_sub(since));
        }
        if self.progress() < chunk.total {
            return None;
        }
        let Self { digest, bytes, .. } = std::mem::take(self);
        (digest_of(&bytes) == digest).then_some(bytes)
    }

    /// Chooses the size of the next chunk and the wait for it, by the duration of the last one.
    fn adapt(&mut self, took: Duration) {
        self.fastest = self.fastest.min(took);
        let duration = (self.fastest * ROUND_TRIPS).clamp(CHUNK_DURATION, CHUNK_DURATION_MAX);
        let fitting = u128::from(self.length) * duration.as_micros() / took.as_micros().max(1);
        let largest = (self.length * GROWTH_MAX).min(CHUNK_BYTES_MAX);
        let length = u32::try_from(fitting).unwrap_or(largest).clamp(CHUNK_BYTES_MIN, largest);
        let expected = took * length.div_ceil(self.length);
        self.wait = (expected * 2).clamp(WAIT_MIN, WAIT_MAX);
        self.length = length;
    }
}

/// A snapshot that is being sent.
#[derive(Debug)]
pub(crate) struct OutgoingSnapshot {
    digest: SnapshotId,
    bytes: Vec<u8>,
    asked_at: Duration,
}

impl OutgoingSnapshot {
    pub fn new(mut bytes: Vec<u8>, now: Duration) -> Self {
        bytes.shrink_to_fit();
        Self { digest: digest_of(&bytes), bytes, asked_at: now }
    }

    pub fn is_kept(&self, now: Duration) -> bool {
        now < self.asked_at + SNAPSHOT_IDLE_TIMEOUT
    }

    /// Returns the requested chunk, or the first one if the request names another snapshot. Returns `None`
    /// if the receiver needs no further chunk.
    pub fn answer(&mut self, now: Duration, request: ChunkRequest) -> Option<Chunk> {
        self.asked_at = now;
        let offset = if request.digest == self.digest { request.offset } else { 0 };
        let rest = self.bytes.get(usize::try_from(offset).ok()?..)?;
        let bytes = rest[..rest.len().min(request.length.min(CHUNK_BYTES_MAX) as usize)].to_vec();
        let total = self.bytes.len() as u64;
        (!bytes.is_empty()).then_some(Chunk { digest: self.digest, total, offset, bytes })
    }
}

fn digest_of(snapshot: &[u8]) -> SnapshotId {
    *Sha256::digest(snapshot).first_chunk().expect("a digest has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fetches a snapshot of this size over a link with this number of bytes per second. Returns the size of
    /// each chunk.
    fn fetch(size: usize, rate: u32) -> Vec<usize> {
        let snapshot: Vec<_> = (0..size).map(|at| at.to_le_bytes()[1]).collect();
        let mut sender = OutgoingSnapshot::new(snapshot.clone(), Duration::ZERO);
        let mut receiver = IncomingSnapshot::default();
        let mut now = Duration::ZERO;
        let mut sizes = Vec::new();
        loop {
            let chunk = sender.answer(now, receiver.ask(now).unwrap()).unwrap();
            now += Duration::from_secs(chunk.bytes.len() as u64) / rate;
            sizes.push(chunk.bytes.len());
            assert!(sender.is_kept(now) && !receiver.has_timed_out(now));
            if let Some(received) = receiver.take(now, &chunk) {
                assert!(received == snapshot);
                return sizes;
            }
            assert_eq!(receiver.take(now, &chunk), None, "a repeated chunk changes nothing");
        }
    }

    #[test]
    fn chunks_grow_until_one_takes_two_seconds() {
        assert_eq!(fetch(100_000, 10_000), [4_096, 20_000, 20_000, 20_000, 20_000, 15_904]);
        assert_eq!(fetch(400_000, 1 << 30), [4 << 10, 32 << 10, 256 << 10, 100_992]);
    }

    #[test]
    fn chunks_grow_although_each_needs_two_long_round_trips() {
        let mut receiver = IncomingSnapshot::default();
        for _ in 0..6 {
            receiver.adapt(Duration::from_millis(2_200));
        }
        assert!(receiver.length > 500_000, "{}", receiver.length);
    }

    #[test]
    fn unanswered_requests_back_off_and_time_out() {
        let mut receiver = IncomingSnapshot::default();

        let times = (0..200).filter(|n| receiver.ask(*n * WAIT_MIN).is_some());

        assert_eq!(times.collect::<Vec<_>>(), [0, 1, 3, 7, 15, 31, 63, 123, 183]);
        assert!(receiver.has_timed_out(SENDER_TIMEOUT));
    }
}
