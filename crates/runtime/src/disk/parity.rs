//! Parity files, which use a Reed-Solomon code to repair limited corruption in an immutable file.
//!
//! Repair from a peer is not always possible. Replicas have different files, and if each replica is damaged
//! in a different place, none can apply all updates. Such replicas never reach a common state in which they
//! could exchange rows.
//!
//! A parity file is a [`Header`], and for each *stripe* of up to 4 MiB: the CRC-32 of each data block and of
//! each parity block, and then the parity blocks. It is never synced, because it can be computed again.

use super::directory::private_file;
use serde::{Deserialize, Serialize};
use std::{fs::File, io, os::unix::fs::FileExt, path::Path};
use xxhash_rust::xxh3::Xxh3;

/// The size of a block in all but small files, in bytes. Disks lose data in such pieces.
const BLOCK_BYTES_MAX: u64 = 4 << 10;

/// The smallest block size, in bytes. Every block size is a multiple of it.
const BLOCK_BYTES_MIN: u64 = 64;

/// The number of data blocks in a whole stripe.
const STRIPE_BLOCKS: u64 = 1_024;

/// The number of data blocks per parity block. A stripe survives the loss of as many blocks as it has parity
/// blocks.
const BLOCKS_PER_PARITY_BLOCK: usize = 32;

/// The minimum number of parity blocks in a stripe, however short it is.
const PARITY_BLOCKS_MIN: usize = 8;

/// The room for the header, in bytes.
const HEADER_BYTES: usize = 64;

/// The description of the protected file. Its CRC-32 follows it.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Header {
    checksum: u128,
    length: u64,
    /// The CRC-32 of the last 4 KiB, in which the engine stores the time and the key range of a file.
    end_crc: u32,
}

/// An open parity file.
pub(super) struct Parity {
    file: File,
    header: Header,
}

/// A section of the protected file that is encoded and repaired independently of the others.
struct Stripe {
    /// Where the stripe begins in the protected file, and its size there.
    offset: u64,
    bytes: usize,
    /// Where its checksums begin in the parity file.
    parity_offset: u64,
    block_bytes: usize,
    data_blocks: usize,
    parity_blocks: usize,
}

impl Parity {
    /// Writes the parity of `data` to `path`, and returns its size in bytes. Fails unless the XXH3 hash of
    /// `data` equals `checksum`, so that the parity never preserves corruption.
    pub fn write(data: &File, checksum: u128, path: &Path) -> io::Result<u64> {
        let length = data.metadata()?.len();
        let file = private_file().truncate(true).open(path)?;

        let mut hash = Xxh3::new();
        for stripe in stripes(length) {
            let mut bytes = vec![0; stripe.data_blocks * stripe.block_bytes];
            data.read_exact_at(&mut bytes[..stripe.bytes], stripe.offset)?;
            hash.update(&bytes[..stripe.bytes]);

            let blocks = bytes.chunks(stripe.block_bytes);
            let parity =
                reed_solomon_simd::encode(stripe.data_blocks, stripe.parity_blocks, blocks.clone())
                    .map_err(io::Error::other)?;

            let crcs = blocks.chain(parity.iter().map(Vec::as_slice)).map(crc32fast::hash);
            let mut out: Vec<_> = crcs.flat_map(u32::to_le_bytes).collect();
            out.append(&mut parity.concat());
            file.write_all_at(&out, stripe.parity_offset)?;
        }

        if hash.digest128() != checksum {
            return Err(io::ErrorKind::InvalidData.into());
        }

        let header = Header { checksum, length, end_crc: end_crc(data, length)? };
        let header_crc = crc32fast::hash(&encode(&header));
        file.write_all_at(&encode(&(header, header_crc)), 0)?;
        Ok(file.metadata()?.len())
    }

    /// Opens a parity file, if it has an intact header.
    pub fn open(path: &Path) -> Option<Self> {
        let file = File::open(path).ok()?;
        let mut bytes = [0; HEADER_BYTES];
        file.read_exact_at(&mut bytes, 0).ok()?;
        let (header, crc): (Header, u32) = postcard::from_bytes(&bytes).ok()?;
        (crc32fast::hash(&encode(&header)) == crc).then_some(Self { file, header })
    }

    /// Returns the checksum of the protected file.
    pub fn checksum(&self) -> u128 {
        self.header.checksum
    }

    /// Returns whether `data` is the protected file, judging only by its length and its last 4 KiB.
    pub fn belongs_to(&self, data: &File) -> bool {
        let Header { length, end_crc: expected, .. } = self.header;
        data.metadata().is_ok_and(|found| found.len() == length)
            && end_crc(data, length).is_ok_and(|found| found == expected)
    }

    /// Returns whether all blocks of both files match their checksums.
    pub fn is_intact(&self, data: &File) -> bool {
        stripes(self.header.length)
            .all(|stripe| self.blocks(&stripe, data).iter().all(Option::is_some))
    }

    /// Reconstructs the damaged blocks of the protected file in place. Stripes with too much damage are
    /// skipped without an error, so verify the file afterwards.
    pub fn repair(&self, data: &File) -> io::Result<()> {
        let mut is_fully_repaired = true;
        for stripe in stripes(self.header.length) {
            let blocks = self.blocks(&stripe, data);
            let (original, parity) = blocks.split_at(stripe.data_blocks);
            let (original, parity) = (intact_blocks(original), intact_blocks(parity));
            let Ok(restored) = reed_solomon_simd::decode(
                stripe.data_blocks,
                stripe.parity_blocks,
                original,
                parity,
            ) else {
                is_fully_repaired = false;
                continue;
            };

            for (index, block) in restored {
                let (offset, bytes) = stripe.data_block(index);
                data.write_all_at(&block[..bytes], offset)?;
            }
        }

        if is_fully_repaired { data.set_len(self.header.length) } else { Ok(()) }
    }

    /// Returns the data blocks and then the parity blocks of a stripe, with `None` for each damaged one.
    fn blocks(&self, stripe: &Stripe, data: &File) -> Vec<Option<Vec<u8>>> {
        let mut crcs = vec![0; stripe.crc_bytes()];
        // Without the checksums, all blocks count as damaged.
        let _ = self.file.read_exact_at(&mut crcs, stripe.parity_offset);

        let mut blocks = Vec::new();
        for (index, crc) in crcs.as_chunks().0.iter().enumerate() {
            let mut block = vec![0; stripe.block_bytes];
            let read = if index < stripe.data_blocks {
                let (offset, bytes) = stripe.data_block(index);
                data.read_exact_at(&mut block[..bytes], offset)
            } else {
                self.file.read_exact_at(&mut block, stripe.parity_block(index - stripe.data_blocks))
            };
            let is_intact = read.is_ok() && crc32fast::hash(&block) == u32::from_le_bytes(*crc);
            blocks.push(is_intact.then_some(block));
        }
        blocks
    }
}

impl Stripe {
    fn crc_bytes(&self) -> usize {
        size_of::<u32>() * (self.data_blocks + self.parity_blocks)
    }

    /// Returns the offset and the size of a data block. The last one of a file is shorter than the others.
    fn data_block(&self, index: usize) -> (u64, usize) {
        let start = index * self.block_bytes;
        (self.offset + start as u64, self.block_bytes.min(self.bytes - start))
    }

    /// Returns the offset of a parity block.
    fn parity_block(&self, index: usize) -> u64 {
        self.parity_offset + (self.crc_bytes() + index * self.block_bytes) as u64
    }
}

/// Divides a file of `length` bytes into stripes. A file of up to 32 KiB can be rebuilt from its parity
/// alone.
fn stripes(length: u64) -> impl Iterator<Item = Stripe> {
    let ideal_bytes = length.div_ceil(PARITY_BLOCKS_MIN as u64).next_multiple_of(BLOCK_BYTES_MIN);
    let block_bytes = ideal_bytes.clamp(BLOCK_BYTES_MIN, BLOCK_BYTES_MAX);
    let stripe_bytes = block_bytes * STRIPE_BLOCKS;

    let mut parity_offset = HEADER_BYTES as u64;
    (0..length).step_by(to_usize(stripe_bytes)).map(move |offset| {
        let bytes = stripe_bytes.min(length - offset);
        let data_blocks = to_usize(bytes.div_ceil(block_bytes));
        let stripe = Stripe {
            offset,
            bytes: to_usize(bytes),
            parity_offset,
            block_bytes: to_usize(block_bytes),
            data_blocks,
            parity_blocks: (data_blocks / BLOCKS_PER_PARITY_BLOCK).max(PARITY_BLOCKS_MIN),
        };
        parity_offset = stripe.parity_block(stripe.parity_blocks);
        stripe
    })
}

/// Returns the intact blocks with their indexes, as the decoder expects them.
fn intact_blocks(blocks: &[Option<Vec<u8>>]) -> impl Iterator<Item = (usize, &Vec<u8>)> {
    blocks.iter().enumerate().filter_map(|(index, block)| Some((index, block.as_ref()?)))
}

fn end_crc(data: &File, length: u64) -> io::Result<u32> {
    let start = length.saturating_sub(BLOCK_BYTES_MAX);
    let mut bytes = vec![0; to_usize(length - start)];
    data.read_exact_at(&mut bytes, start)?;
    Ok(crc32fast::hash(&bytes))
}

fn to_usize(number: u64) -> usize {
    number.try_into().expect("it is at most the size of a stripe")
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("it has only numbers")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_stripe_survives_as_many_losses_as_it_has_parity_blocks() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("parity");
        let content = b"seventeen letters".repeat(260_000);
        let checksum = xxhash_rust::xxh3::xxh3_128(&content);
        let data = tempfile::tempfile().unwrap();
        data.write_all_at(&content, 0).unwrap();
        assert!(
            Parity::write(&data, checksum ^ 1, &path).is_err() && Parity::open(&path).is_none()
        );
        Parity::write(&data, checksum, &path).unwrap();
        let parity = Parity::open(&path).unwrap();

        let repaired = [32, 33].map(|losses| {
            for block in 0..losses {
                data.write_all_at(&[0], 3 * block * BLOCK_BYTES_MAX).unwrap();
            }
            data.set_len(content.len() as u64 - 7 * BLOCK_BYTES_MAX).unwrap();
            parity.repair(&data).unwrap();
            parity.is_intact(&data) && parity.belongs_to(&data)
        });

        assert_eq!(repaired, [true, false]);
    }
}
