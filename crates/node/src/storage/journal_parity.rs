//! The parity of a file of the journal, which repairs one damaged place without a peer.
//!
//! The files of the tables never change, and get a Reed-Solomon code when they are complete. The journal
//! grows with each update, so its code must be cheap to extend: the XOR of all stripes of the file.

use super::frames::crc;
use serde::{Deserialize, Serialize};

/// The longest damage that the parity repairs wherever it begins, in bytes.
const DAMAGE_BYTES_MAX: usize = 4 << 10;

const STRIPE_BYTES: usize = 2 * DAMAGE_BYTES_MAX;

/// The length, the CRC-32 and the parity of the first bytes of a file.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Parity {
    length: usize,
    crc: u32,
    #[serde(with = "serde_bytes")]
    stripe: Vec<u8>,
}

impl Parity {
    pub fn of(bytes: &[u8]) -> Self {
        let mut parity = Self::default();
        parity.extend(bytes);
        parity
    }

    /// Adds the next bytes of the file.
    pub fn extend(&mut self, bytes: &[u8]) {
        self.stripe.resize((self.length + bytes.len()).min(STRIPE_BYTES), 0);
        let to_end = STRIPE_BYTES - self.length % STRIPE_BYTES;
        let (first, rest) = bytes.split_at(bytes.len().min(to_end));
        for part in std::iter::once(first).chain(rest.chunks(STRIPE_BYTES)) {
            for (sum, byte) in self.stripe[self.length % STRIPE_BYTES..].iter_mut().zip(part) {
                *sum ^= byte;
            }
            self.length += part.len();
        }
        self.crc = crc(self.crc, bytes);
    }

    /// Repairs the content of the file. Returns whether it was damaged, and is right now.
    pub fn repair(&self, file: &mut [u8]) -> bool {
        let Some(bytes) = file.get_mut(..self.length) else { return false };
        let found = Self::of(bytes);
        if found.crc == self.crc || found.stripe.len() != self.stripe.len() {
            return false;
        }
        // The difference of the parities has the wrong bits, but only the checksum tells their stripe.
        let flip = |bytes: &mut [u8], start: usize| {
            for (at, byte) in bytes.iter_mut().enumerate().skip(start).take(STRIPE_BYTES) {
                *byte ^= found.stripe[at % STRIPE_BYTES] ^ self.stripe[at % STRIPE_BYTES];
            }
        };
        for start in (0..self.length).step_by(DAMAGE_BYTES_MAX) {
            flip(bytes, start);
            if crc(0, bytes) == self.crc {
                return true;
            }
            flip(bytes, start);
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_block_is_repaired_anywhere_and_larger_damage_stays() {
        let intact: Vec<_> = (0..30_000_u32).map(|at| crc(at, b"x").to_le_bytes()[0]).collect();
        let mut parity = Parity::default();
        intact.chunks(777).for_each(|frame| parity.extend(frame));

        for start in (0..intact.len()).step_by(1_001) {
            let mut file = intact.clone();
            file.iter_mut().skip(start).take(DAMAGE_BYTES_MAX).for_each(|byte| *byte = 0);
            assert!(parity.repair(&mut file) && file == intact, "{start}");
        }

        let mut file = intact.clone();
        assert!(!parity.repair(&mut file));
        file[1_000..11_000].fill(0);
        let damaged = file.clone();
        assert!(!parity.repair(&mut file) && file == damaged);
    }
}
