//! Transfers a snapshot in chunks of one message each, so that it can exceed the message size limit, and the
//! receiver can resume after a broken connection. The receiver requests one chunk at a time, and adapts the
//! chunk size to the link.
//!
//! The sizes and timeouts are defined here. `replica/snapshot/sender.rs` serves the chunks, and
//! `replica/snapshot/installer/download.rs` stores them.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Bytes of a [`TransferId`].
pub const TRANSFER_ID_BYTES: usize = 16;

/// Maximum size of a chunk, in bytes.
pub const CHUNK_BYTES_MAX: u32 = 8 << 20;

/// How long a sender keeps a snapshot that nobody asks for.
pub const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The size of the first chunk, in bytes. Further ones are as large as the link carries in
/// [`CHUNK_DURATION`], so that the pause between them matters little.
const CHUNK_BYTES_MIN: u32 = 4 << 10;
const CHUNK_DURATION: Duration = Duration::from_secs(2);

/// On a link with high latency, a chunk may take this many times as long as the fastest one so far, up to
/// [`CHUNK_DURATION_MAX`].
const ROUND_TRIPS: u32 = 4;
const CHUNK_DURATION_MAX: Duration = Duration::from_secs(5);

/// A chunk is at most this many times as large as the previous one.
const GROWTH_MAX: u32 = 8;

/// The bounds of the timeout after which a request for a chunk is retried. It doubles with each attempt.
const RETRY_TIMEOUT_MIN: Duration = Duration::from_millis(100);
const RETRY_TIMEOUT_MAX: Duration = Duration::from_secs(6);

/// How long a sender may leave a request unanswered before it counts as gone.
const SENDER_TIMEOUT: Duration = Duration::from_secs(20);

/// Names one attempt to fetch a snapshot. The receiver chooses it, and never uses it twice.
pub type TransferId = [u8; TRANSFER_ID_BYTES];

/// A part of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Chunk {
    /// The transfer to which the chunk belongs.
    pub transfer: TransferId,
    /// An estimate of the snapshot's size, in bytes. It is never less than the offset of this chunk's end.
    pub total: u64,
    /// Where the part begins.
    pub offset: u64,
    /// The part. It is empty if the sender does not have the snapshot any more.
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
}

impl Chunk {
    /// Returns the reply to a request for a snapshot that the sender has lost.
    pub(crate) fn gone(request: ChunkRequest) -> Self {
        let ChunkRequest { transfer, offset, .. } = request;
        Self { transfer, total: offset, offset, bytes: Vec::new() }
    }
}

/// A request for a part of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ChunkRequest {
    /// The transfer. The sender creates the snapshot when it gets the first request with this identifier.
    pub transfer: TransferId,
    /// Where the part begins. The receiver has all earlier bytes.
    pub offset: u64,
    /// The maximum size of the part, in bytes. Zero says that the receiver needs no further part.
    pub length: u32,
}

/// Decides which chunk of a snapshot to ask for, and when. The caller stores and verifies the bytes.
#[derive(Debug)]
pub struct IncomingSnapshot {
    transfer: TransferId,
    offset: u64,
    length: u32,
    /// When the next chunk was requested first, and when to request it again.
    asked: Option<(Duration, Duration)>,
    retry_timeout: Duration,
    /// The time of the fastest chunk so far, which is at least one round trip.
    fastest: Duration,
}

impl IncomingSnapshot {
    /// Begins a transfer. `receiver` identifies the receiving process, and `attempt` must differ for each of
    /// its transfers.
    pub fn new(receiver: u64, attempt: u64) -> Self {
        Self {
            transfer: (u128::from(receiver) << 64 | u128::from(attempt)).to_le_bytes(),
            offset: 0,
            length: CHUNK_BYTES_MIN,
            asked: None,
            retry_timeout: RETRY_TIMEOUT_MIN,
            fastest: CHUNK_DURATION_MAX,
        }
    }

    /// Returns when the next request is due. Zero means immediately.
    pub fn next_request_at(&self) -> Duration {
        self.asked.map_or(Duration::ZERO, |(_, again_at)| again_at)
    }

    /// Returns the request that is due, if any.
    pub fn next_request(&mut self, now: Duration) -> Option<ChunkRequest> {
        if now < self.next_request_at() {
            return None;
        }

        self.asked = Some((self.asked.map_or(now, |(since, _)| since), now + self.retry_timeout));
        self.retry_timeout = (self.retry_timeout * 2).min(RETRY_TIMEOUT_MAX);
        Some(ChunkRequest { transfer: self.transfer, offset: self.offset, length: self.length })
    }

    /// Returns the request that lets the sender free the snapshot. If the request is lost, the sender frees
    /// it after [`SNAPSHOT_IDLE_TIMEOUT`].
    pub fn release_request(&self) -> ChunkRequest {
        ChunkRequest { transfer: self.transfer, offset: self.offset, length: 0 }
    }

    /// Returns whether the sender has left a request unanswered for too long.
    pub fn has_timed_out(&self, now: Duration) -> bool {
        self.asked.is_some_and(|(since, _)| now >= since + SENDER_TIMEOUT)
    }

    /// Returns how many bytes have arrived.
    pub fn progress(&self) -> u64 {
        self.offset
    }

    /// Advances past a chunk if it is the expected one. Returns false for any other chunk, such as a
    /// duplicate.
    pub fn accept_chunk(&mut self, now: Duration, chunk: &Chunk) -> bool {
        if chunk.transfer != self.transfer || chunk.offset != self.offset {
            return false;
        }

        self.offset += chunk.bytes.len() as u64;
        if let Some((since, _)) = self.asked.take() {
            self.adapt(now.saturating_sub(since));
        }
        true
    }

    /// Chooses the size and the retry timeout of the next chunk from the time that the last one took.
    fn adapt(&mut self, took: Duration) {
        self.fastest = self.fastest.min(took);
        let duration = (self.fastest * ROUND_TRIPS).clamp(CHUNK_DURATION, CHUNK_DURATION_MAX);

        let fitting = u128::from(self.length) * duration.as_micros() / took.as_micros().max(1);
        let largest = (self.length * GROWTH_MAX).min(CHUNK_BYTES_MAX);
        let length = u32::try_from(fitting).unwrap_or(largest).clamp(CHUNK_BYTES_MIN, largest);

        let expected = took * length.div_ceil(self.length);
        self.retry_timeout = (expected * 2).clamp(RETRY_TIMEOUT_MIN, RETRY_TIMEOUT_MAX);
        self.length = length;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fetches a snapshot of this size over a link with this number of bytes per second. Returns the size of
    /// each chunk.
    fn fetch(total: u64, rate: u32) -> Vec<u64> {
        let mut receiver = IncomingSnapshot::new(1, 1);
        let mut now = Duration::ZERO;
        let mut sizes = Vec::new();

        while receiver.progress() < total {
            let ChunkRequest { transfer, offset, length, .. } = receiver.next_request(now).unwrap();
            let size = (total - offset).min(length.into());
            let chunk = Chunk { transfer, total, offset, bytes: vec![0; size.try_into().unwrap()] };
            now += Duration::from_secs(size) / rate;
            sizes.push(size);

            assert!(!receiver.has_timed_out(now));
            assert!(!receiver.accept_chunk(now, &Chunk { transfer: [0; 16], ..chunk.clone() }));
            assert!(receiver.accept_chunk(now, &chunk));
            assert!(!receiver.accept_chunk(now, &chunk), "a duplicate chunk changes nothing");
        }
        sizes
    }

    #[test]
    fn chunks_grow_until_one_takes_two_seconds() {
        assert_eq!(fetch(100_000, 10_000), [4_096, 20_000, 20_000, 20_000, 20_000, 15_904]);
        assert_eq!(fetch(400_000, 1 << 30), [4 << 10, 32 << 10, 256 << 10, 100_992]);
    }

    #[test]
    fn chunks_grow_although_each_needs_two_long_round_trips() {
        let mut receiver = IncomingSnapshot::new(1, 1);
        for _ in 0..6 {
            receiver.adapt(Duration::from_millis(2_200));
        }
        assert!(receiver.length > 500_000, "{}", receiver.length);
    }

    #[test]
    fn unanswered_requests_back_off_and_time_out() {
        let mut receiver = IncomingSnapshot::new(1, 1);

        let times = (0..200).filter(|n| receiver.next_request(*n * RETRY_TIMEOUT_MIN).is_some());

        assert_eq!(times.collect::<Vec<_>>(), [0, 1, 3, 7, 15, 31, 63, 123, 183]);
        assert!(receiver.has_timed_out(SENDER_TIMEOUT));
    }
}
