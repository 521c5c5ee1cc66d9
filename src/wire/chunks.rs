//! Transfers an image in pieces that fit into datagrams. An image is an encoded replica or a long message.
//!
//! The receiver keeps a window of requested pieces in flight, and requests only the lost ones again. The
//! window grows while pieces arrive and is halved after a loss. The sender needs no timer.

use crate::wire::DATAGRAM_BYTES_MAX;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

/// Bytes of the digest that names an image.
pub const TRANSFER_ID_BYTES: usize = 16;

/// Maximum size of an image, in bytes. The receiver must have this memory.
pub const SNAPSHOT_BYTES_MAX: u64 = 1 << 32;

/// Size of a piece, in bytes. It fits into a datagram with all headers.
pub const CHUNK_BYTES: usize = DATAGRAM_BYTES_MAX - 200;

/// Pieces in flight at the start of a transfer, after many losses, and at most.
const WINDOW_FIRST: usize = 40;
const WINDOW_MIN: usize = 16;
const WINDOW_MAX: usize = 256;

/// After the first loss, only one piece in this number widens the window.
const GROWTH_ONE_IN: u64 = 16;

/// How long to wait for a piece before requesting it again, until the round-trip time is known.
pub const CHUNK_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The shortest wait for a piece. It allows for a sender that writes to its disk.
const CHUNK_RETRY_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// The longest wait for a piece. The wait doubles while no piece arrives in time.
pub const CHUNK_RETRY_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Requests without an answer after which a sender counts as gone.
pub const CHUNK_ATTEMPTS_MAX: u32 = 20;

/// How long a sender keeps an image that nobody asks for.
pub const TRANSFER_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) type TransferId = [u8; TRANSFER_ID_BYTES];

/// The digest with which a receiver requests an image that it does not know yet.
pub(crate) const ANY: TransferId = [0; TRANSFER_ID_BYTES];

const PART: u64 = CHUNK_BYTES as u64;

/// A piece of a copy of a replica, or of a long message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Chunk {
    /// The digest of the image.
    pub digest: [u8; TRANSFER_ID_BYTES],
    /// The size of the image, in bytes.
    pub total: u64,
    /// Where the piece begins.
    pub offset: u64,
    /// The piece.
    pub bytes: Vec<u8>,
}

fn name(image: &[u8]) -> TransferId {
    let mut name = ANY;
    name.copy_from_slice(&Sha256::digest(image)[..TRANSFER_ID_BYTES]);
    name
}

/// A request for up to 64 pieces of an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ChunkRequest {
    /// The digest of the image; zeros if the receiver does not know it yet.
    pub digest: [u8; TRANSFER_ID_BYTES],
    /// The number of a piece, from zero.
    pub first: u32,
    /// Bit `n` requests the piece `first + n`.
    pub mask: u64,
}

/// The received part of an image. Its memory grows only with the pieces that arrive.
#[derive(Debug)]
pub struct IncomingTransfer {
    name: TransferId,
    total: u64,
    /// The received bytes before the first gap.
    bytes: Vec<u8>,
    /// Pieces after a gap, by their offset.
    ahead: BTreeMap<u64, Vec<u8>>,
    /// The pieces in flight, the oldest first.
    asked: VecDeque<Asked>,
    /// The numbers of the pieces to request again.
    lost: BTreeSet<u64>,
    /// The first piece that was never requested.
    next: u64,
    /// How many pieces may be in flight.
    window: usize,
    /// When the window was halved last. Pieces that were requested earlier belong to the same loss.
    halved_at: Option<Duration>,
    round_trip: Option<Duration>,
    /// Whether the round-trip time was measured since the last loss.
    is_measured: bool,
    wait: Duration,
    tries: u32,
}

#[derive(Clone, Copy, Debug)]
struct Asked {
    piece: u64,
    at: Duration,
    /// Whether the piece answers exactly one request, so that it measures the round-trip time.
    is_timed: bool,
}

/// Requests the first piece of any image, which tells the name and the length.
impl Default for IncomingTransfer {
    fn default() -> Self {
        Self::of(ANY, 1)
    }
}

impl IncomingTransfer {
    /// Begins to receive the image with this name and length.
    pub fn of(name: TransferId, total: u64) -> Self {
        Self {
            name,
            total,
            bytes: Vec::new(),
            ahead: BTreeMap::new(),
            asked: VecDeque::new(),
            lost: BTreeSet::new(),
            next: 0,
            window: WINDOW_FIRST,
            halved_at: None,
            round_trip: None,
            is_measured: false,
            wait: CHUNK_RETRY_INTERVAL,
            tries: 0,
        }
    }

    /// Notes that the sender sends the pieces of the first request by itself.
    pub fn expect_first(&mut self, now: Duration) {
        self.ask(now);
        for asked in &mut self.asked {
            asked.is_timed = false;
        }
    }

    /// Narrows the window to this number of pieces, if it is wider.
    pub fn limit_window(&mut self, pieces: usize) {
        self.window = self.window.min(pieces);
    }

    /// When to ask for more; zero: at once.
    pub fn ask_at(&self) -> Duration {
        let oldest = self.asked.front().filter(|_| !self.may_ask());
        oldest.map_or(Duration::ZERO, |asked| asked.at + self.wait)
    }

    /// Returns the next request, until none is due.
    pub fn ask(&mut self, now: Duration) -> Option<ChunkRequest> {
        self.find_losses(now);
        let first = self.needed().filter(|_| self.may_ask())?;
        let mut mask = 0;
        while self.asked.len() < self.window
            && let Some(piece) = self.needed().filter(|piece| piece - first < u64::BITS.into())
        {
            let is_new = !self.lost.remove(&piece);
            self.next += u64::from(is_new);
            self.asked.push_back(Asked { piece, at: now, is_timed: is_new });
            mask |= 1 << (piece - first);
        }
        let first = u32::try_from(first).expect("an image has at most `COPY_BYTES_MAX` bytes");
        Some(ChunkRequest { digest: self.name, first, mask })
    }

    /// Returns whether the sender has left too many requests unanswered.
    pub fn has_timed_out(&self) -> bool {
        self.tries > CHUNK_ATTEMPTS_MAX
    }

    /// How many bytes have arrived without a gap.
    pub fn progress(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// Handles a piece of the sender's present image. Returns the image when it is complete and genuine.
    pub fn take(&mut self, now: Duration, part: &Chunk) -> Option<Vec<u8>> {
        if self.name == ANY {
            self.name = part.digest;
            self.total = part.total;
        } else if part.digest != self.name && part.offset == 0 {
            // The sender has made another image: it was restarted, or has not kept the old one.
            *self = Self::default();
        }
        self.add(now, part);
        self.is_complete().then(|| std::mem::take(self).finish())?
    }

    /// Keeps a piece, if it was requested and is still missing. Returns whether it was kept.
    pub fn add(&mut self, now: Duration, part: &Chunk) -> bool {
        let piece = part.offset / PART;
        let length = PART.min(self.total.saturating_sub(part.offset));
        let fits = part.offset.is_multiple_of(PART) && part.bytes.len() as u64 == length;
        if !fits || part.digest != self.name {
            return false;
        }
        let place = self.asked.iter().position(|asked| asked.piece == piece);
        match place.and_then(|place| self.asked.remove(place)) {
            Some(asked) if asked.is_timed => self.measure(now.saturating_sub(asked.at)),
            None if !self.lost.remove(&piece) => return false,
            Some(_) | None => {}
        }
        let grows = self.halved_at.is_none() || piece.is_multiple_of(GROWTH_ONE_IN);
        self.window = WINDOW_MAX.min(self.window + usize::from(grows));
        self.tries = 0;
        self.ahead.insert(part.offset, part.bytes.clone());
        while let Some(bytes) = self.ahead.remove(&self.progress()) {
            self.bytes.extend_from_slice(&bytes);
        }
        true
    }

    pub fn is_complete(&self) -> bool {
        self.progress() >= self.total
    }

    /// Returns the image, if it has the expected digest.
    pub fn finish(self) -> Option<Vec<u8>> {
        (name(&self.bytes) == self.name).then_some(self.bytes)
    }

    /// The lowest piece that is neither here nor in flight.
    fn needed(&self) -> Option<u64> {
        self.lost.first().copied().or((self.next * PART < self.total).then_some(self.next))
    }

    /// A quarter of the window must be free, so that one request names many pieces.
    fn may_ask(&self) -> bool {
        self.needed().is_some() && self.asked.len() + self.window.div_ceil(4) <= self.window
    }

    fn find_losses(&mut self, now: Duration) {
        let mut is_new_loss = false;
        while let Some(late) = self.asked.pop_front_if(|asked| asked.at + self.wait <= now) {
            self.lost.insert(late.piece);
            is_new_loss |= self.halved_at.is_none_or(|at| late.at >= at);
        }
        if is_new_loss {
            self.limit_window((self.window / 2).max(WINDOW_MIN));
            self.halved_at = Some(now);
            self.tries += 1;
            if !std::mem::take(&mut self.is_measured) {
                self.wait = (self.wait * 2).min(CHUNK_RETRY_INTERVAL_MAX);
            }
        }
    }

    fn measure(&mut self, took: Duration) {
        let smoothed = self.round_trip.map_or(took, |before| (before * 7 + took) / 8);
        self.round_trip = Some(smoothed);
        self.is_measured = true;
        self.wait = (smoothed * 2 + CHUNK_RETRY_INTERVAL_MIN).min(CHUNK_RETRY_INTERVAL_MAX);
    }
}

/// An image that is being sent. Clones share its bytes.
#[derive(Clone, Debug)]
pub(crate) struct OutgoingTransfer {
    name: TransferId,
    image: Arc<Vec<u8>>,
    asked: Duration,
}

impl OutgoingTransfer {
    pub fn new(mut image: Vec<u8>, now: Duration) -> Self {
        image.shrink_to_fit();
        Self { name: name(&image), image: Arc::new(image), asked: now }
    }

    pub fn name(&self) -> TransferId {
        self.name
    }

    pub fn holds(&self, image: &[u8]) -> bool {
        *self.image == image
    }

    pub fn is_kept(&self, now: Duration) -> bool {
        now < self.asked + TRANSFER_IDLE_TIMEOUT
    }

    /// Returns the requested pieces, or the first piece if the request names another image.
    pub fn answer(&mut self, now: Duration, wanted: ChunkRequest) -> Vec<Chunk> {
        self.asked = now;
        let digest = self.name;
        let total = self.image.len() as u64;
        let (first, mask) =
            if wanted.digest == digest { (wanted.first, wanted.mask) } else { (0, 1) };
        let part = |piece: u64| {
            let bytes = self.image.chunks(CHUNK_BYTES).nth(piece.try_into().ok()?)?.to_vec();
            Some(Chunk { digest, total, offset: piece * PART, bytes })
        };
        let bits = (0..u64::from(u64::BITS)).filter(|bit| mask >> bit & 1 == 1);
        bits.filter_map(|bit| part(u64::from(first) + bit)).collect()
    }
}
