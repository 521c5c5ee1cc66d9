//! Transfers the image of a replica in pieces that fit into datagrams.
//!
//! The receiver requests ranges of pieces, several at a time, and requests lost pieces again. So the speed
//! does not depend on the distance, and both sides need only the memory for the image.

use crate::runtime::{CopyPart, DATAGRAM_BYTES_MAX};
use crate::{Replica, Service};
use sha2::{Digest, Sha256};
use std::{collections::BTreeMap, time::Duration};

/// Bytes of the digest that names an image.
pub const COPY_DIGEST_BYTES: usize = 16;

/// Maximum size of an image, in bytes. The receiver must have this memory.
pub const COPY_BYTES_MAX: u64 = 1 << 32;

/// Size of a piece, in bytes. It fits into a datagram with all headers.
pub const COPY_PART_BYTES: usize = DATAGRAM_BYTES_MAX - 200;

/// Pieces of a range, which one request asks for.
pub const COPY_PARTS: usize = 16;

/// Ranges that may be under way at once: as much as the buffers of most sockets hold.
pub const COPY_RANGES_MAX: usize = 16;

/// How long to wait for a range at least before asking for it again.
pub const COPY_ASK_EVERY: Duration = Duration::from_millis(100);

/// The same at most. Each range that does not come in time doubles the wait.
pub const COPY_ASK_EVERY_MAX: Duration = Duration::from_secs(1);

/// Requests without an answer after which a giver counts as gone.
pub const COPY_TRIES_MAX: u32 = 20;

/// How long a giver keeps an image that nobody asks for.
pub const COPY_KEEP: Duration = Duration::from_secs(10);

pub(in crate::runtime) type Name = [u8; COPY_DIGEST_BYTES];

/// The name in a request for any image.
pub(in crate::runtime) const ANY: Name = [0; COPY_DIGEST_BYTES];

const PART: u64 = COPY_PART_BYTES as u64;
const RANGE: u64 = PART * COPY_PARTS as u64;

fn name(image: &[u8]) -> Name {
    let mut name = ANY;
    name.copy_from_slice(&Sha256::digest(image)[..COPY_DIGEST_BYTES]);
    name
}

/// The received part of an image.
#[derive(Debug)]
pub(in crate::runtime) struct Pieces {
    name: Name,
    total: u64,
    /// All from the first byte on, without a gap.
    bytes: Vec<u8>,
    /// Pieces after a gap, by where they begin: of the ranges under way only.
    ahead: BTreeMap<u64, Vec<u8>>,
    /// Ranges that were asked for and are not complete, by where they begin, and when they were asked for.
    asked: BTreeMap<u64, Duration>,
    /// The first range that was never asked for.
    next: u64,
    /// How many ranges may be under way: one more with each that comes whole, half as many after a loss.
    window: usize,
    wait: Duration,
    tries: u32,
}

impl Default for Pieces {
    fn default() -> Self {
        Self {
            name: ANY,
            total: 1,
            bytes: Vec::new(),
            ahead: BTreeMap::new(),
            asked: BTreeMap::new(),
            next: 0,
            window: 1,
            wait: COPY_ASK_EVERY,
            tries: 0,
        }
    }
}

impl Pieces {
    /// When to ask for more; zero: at once.
    pub fn ask_at(&self) -> Duration {
        let may_ask = self.next < self.total && self.asked.len() < self.window;
        let oldest = self.asked.values().min().map(|at| *at + self.wait);
        if may_ask { Duration::ZERO } else { oldest.unwrap_or_default() }
    }

    /// The next request that is due: of which image, and from which byte on.
    pub fn ask(&mut self, now: Duration) -> Option<(Name, u64)> {
        let late =
            self.asked.iter().find(|(_, at)| **at + self.wait <= now).map(|(range, _)| *range);
        if let Some(range) = late {
            self.tries += 1;
            self.window = (self.window / 2).max(1);
            self.wait = (self.wait * 2).min(COPY_ASK_EVERY_MAX);
            self.asked.insert(range, now);
            return Some((self.name, self.missing(range).unwrap_or(range)));
        }
        if self.next >= self.total || self.asked.len() >= self.window {
            return None;
        }
        let range = self.next;
        self.asked.insert(range, now);
        self.next += RANGE;
        Some((self.name, range))
    }

    /// Has the giver not answered for long?
    pub fn is_hopeless(&self) -> bool {
        self.tries > COPY_TRIES_MAX
    }

    /// How many bytes have arrived without a gap.
    pub fn progress(&self) -> u64 {
        self.bytes.len() as u64
    }

    fn missing(&self, range: u64) -> Option<u64> {
        let end = (range + RANGE).min(self.total);
        let mut all = (range..end).step_by(COPY_PART_BYTES);
        all.find(|at| *at >= self.bytes.len() as u64 && !self.ahead.contains_key(at))
    }

    /// A piece arrived. The image, if that was the last one and all are what its name says.
    pub fn take(&mut self, now: Duration, part: &CopyPart) -> Option<Vec<u8>> {
        if self.name == ANY && part.digest != ANY {
            (self.name, self.total) = (part.digest, part.total);
        }
        if part.digest != self.name || part.total != self.total {
            // The giver has made another image: it was restarted, or has not kept the old one.
            if part.offset == 0 && part.digest != ANY {
                *self = Self::default();
            }
            return None;
        }
        let length = PART.min(self.total.saturating_sub(part.offset));
        let range = part.offset - part.offset % RANGE;
        let is_new = self.missing(range).is_some_and(|first| part.offset >= first);
        let fits = part.offset.is_multiple_of(PART) && part.bytes.len() as u64 == length;
        if !fits || !is_new || !self.asked.contains_key(&range) {
            return None;
        }
        self.ahead.insert(part.offset, part.bytes.clone());
        self.tries = 0;
        while let Some(piece) = self.ahead.remove(&(self.bytes.len() as u64)) {
            self.bytes.extend_from_slice(&piece);
        }
        if self.missing(range).is_none() {
            let took =
                self.asked.remove(&range).map_or(Duration::ZERO, |at| now.saturating_sub(at));
            self.wait = (took * 4).clamp(COPY_ASK_EVERY, COPY_ASK_EVERY_MAX);
            self.window = (self.window + 1).min(COPY_RANGES_MAX);
        } else if part.last {
            // Something before it was lost, so there is nothing to wait for.
            self.asked.insert(range, now.saturating_sub(self.wait));
        }
        if (self.bytes.len() as u64) < self.total {
            return None;
        }
        let (image, expected) = (std::mem::take(&mut self.bytes), self.name);
        *self = Self::default();
        (name(&image) == expected).then_some(image)
    }
}

/// An image that is given out.
#[derive(Debug)]
pub(in crate::runtime) struct Given {
    name: Name,
    image: Vec<u8>,
    asked: Duration,
}

impl Given {
    /// Of this replica as it is; none if it cannot be encoded or is too large.
    pub fn of<S: Service>(replica: &Replica<S>, now: Duration) -> Option<Self> {
        let image = postcard::to_allocvec(replica).ok()?;
        let fits = image.len() as u64 <= COPY_BYTES_MAX;
        fits.then(|| Self { name: name(&image), image, asked: now })
    }

    pub fn is_kept(&self, now: Duration) -> bool {
        now < self.asked + COPY_KEEP
    }

    /// The pieces that answer a request: from there to the end of the range. Of another image than this,
    /// the first range.
    pub fn answer(&mut self, now: Duration, asked: Name, offset: u64) -> Vec<CopyPart> {
        self.asked = now;
        let start = if asked == self.name { offset } else { 0 };
        let end = (start - start % RANGE + RANGE).min(self.image.len() as u64);
        let part = |at: u64| {
            let upto = (at + PART).min(end);
            CopyPart {
                digest: self.name,
                total: self.image.len() as u64,
                offset: at,
                last: upto == end,
                bytes: self.image[at as usize..upto as usize].to_vec(),
            }
        };
        (start..end).step_by(COPY_PART_BYTES).map(part).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(length: usize) -> Given {
        let image: Vec<_> = (0..length).map(|i| (i / 7) as u8).collect();
        Given { name: name(&image), image, asked: Duration::ZERO }
    }

    /// Gets an image over a network that takes `delay` each way; each piece arrives as often as `arrivals`
    /// says. How long that takes.
    fn fetch(given: &mut Given, delay: Duration, mut arrivals: impl FnMut() -> u64) -> Duration {
        let (mut pieces, mut now) = (Pieces::default(), Duration::ZERO);
        let mut flying: BTreeMap<(Duration, u64), CopyPart> = BTreeMap::new();
        for sent in 0.. {
            assert!(sent < 100_000 && !pieces.is_hopeless(), "it makes no progress");
            while let Some((name, offset)) = pieces.ask(now) {
                for part in given.answer(now, name, offset) {
                    let copies = arrivals();
                    let number = flying.len() as u64 + sent * 1_000;
                    (0..copies).for_each(|i| {
                        drop(flying.insert((now + 2 * delay, number + i), part.clone()))
                    });
                }
            }
            let due = flying
                .first_key_value()
                .map(|((at, _), _)| *at)
                .filter(|at| *at <= pieces.ask_at());
            now = now.max(due.unwrap_or(pieces.ask_at()));
            while let Some(part) = flying.first_entry().filter(|first| first.key().0 <= now) {
                if let Some(image) = pieces.take(now, &part.remove()) {
                    assert!(image == given.image);
                    return now;
                }
            }
        }
        unreachable!("the loop ends by returning")
    }

    #[test]
    fn image_arrives_whole_although_pieces_are_lost_and_repeated() {
        for length in [1, COPY_PART_BYTES, COPY_PART_BYTES * COPY_PARTS, 3_000_001] {
            let mut dice = 1u32;
            fetch(&mut given(length), Duration::from_millis(1), || {
                dice = dice.wrapping_mul(1_103_515_245).wrapping_add(12_345);
                u64::from(dice >> 16) % 3
            });
        }
    }

    #[test]
    fn many_ranges_are_under_way_at_once() {
        let trip = Duration::from_millis(20);
        let took = fetch(&mut given(4_000_000), trip / 2, || 1);
        assert!(took < trip * 40, "{took:?} for 250 ranges");
    }
}
