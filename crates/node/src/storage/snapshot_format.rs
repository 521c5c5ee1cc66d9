//! The format of a snapshot: the whole state of a replica as a stream of bytes. Snapshots are stored in
//! backups, and sent to replicas that join or have fallen behind. Neither the writer nor the reader holds
//! more than a few blocks in memory. `wire/chunks.rs` transfers the stream over the network.
//!
//! A block is `length u32 | inverted length u32 | content | CRC-32`. The inverted length exposes a corrupted
//! length immediately, before the reader buffers gigabytes. Each checksum continues from the previous one.
//! The first block is the [`Preamble`], the last is empty, and those between hold the rows of a checkpoint in
//! ascending key order.

use crate::{
    protocol::DurableState,
    storage::{Checkpoint, StorageError, checkpoint::JOURNAL_OFFSET_KEY, engine::Overlay},
    wire::{Schema, StateError},
};
use chinwag_proto::{
    causal::Timestamp,
    storage::{EncodedRows, ReadFailure, Rows},
};
use serde::{Deserialize, Serialize};
use std::{fs::File, io, mem, ops::Range, os::unix::fs::FileExt, path::PathBuf, sync::Arc};

/// The target size of a block, in bytes. Rows are never split, so the last row of a block can exceed it.
const BLOCK_BYTES: usize = 128 << 10;

const LENGTH_BYTES: usize = 8;
const CHECKSUM_BYTES: usize = 4;

/// The first block of a snapshot, which describes its content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Preamble {
    version: u32,
    schema: String,
    /// The replica's timestamp, which covers the records that it has received.
    pub holds: Timestamp,
}

impl Preamble {
    /// Returns the types of the data.
    pub fn types(&self) -> Schema {
        Schema::new(self.version, &self.schema)
    }
}

/// Encodes the snapshot of a replica incrementally. It does not borrow the replica, so a background thread
/// can use it.
pub struct SnapshotWriter {
    /// The preamble, and the changes that are not in `rows` yet. The first call of `read` consumes both.
    first: Option<(Preamble, Checkpoint)>,
    rows: Arc<dyn Rows>,
    /// The key at which the next block starts, or `None` after the last block.
    next: Option<Vec<u8>>,
    checksum: u32,
}

impl SnapshotWriter {
    /// Takes a snapshot of a replica. `rows` must be its last checkpoint. Only the changes since then are
    /// copied.
    pub fn new(replica: &mut DurableState, rows: &Arc<dyn Rows>) -> Result<Self, StateError> {
        let service = replica.value().service();
        let schema = Schema::from_vtable(service).to_string();
        let preamble =
            Preamble { version: service.version, schema, holds: replica.replica_ts().clone() };
        let first = Some((preamble, Checkpoint::new(replica)?));
        Ok(Self { first, rows: Arc::clone(rows), next: Some(vec![0]), checksum: 0 })
    }

    /// Returns the estimated size of the snapshot, in bytes.
    pub fn bytes(&self) -> u64 {
        self.rows.bytes()
    }

    /// Returns whether the last block has been produced.
    pub fn has_ended(&self) -> bool {
        self.next.is_none()
    }

    /// Returns the next whole blocks, which total at least `bytes_min` bytes unless the snapshot ends first.
    pub fn read(&mut self, bytes_min: usize) -> Result<Vec<u8>, StorageError> {
        let mut out = Vec::new();
        if let Some((preamble, checkpoint)) = self.first.take() {
            self.rows = Arc::new(Overlay::new(&self.rows, checkpoint.into_ingestion())?);
            self.put_block(&mut encode(&preamble, Vec::new()), &mut out)?;
        }

        let Some(next) = self.next.take() else { return Ok(out) };
        let rows = Arc::clone(&self.rows);
        let mut block = Vec::new();
        for (key, row) in rows.range(next..JOURNAL_OFFSET_KEY.to_vec()) {
            for part in [&key, &row] {
                block = encode(&part.len(), block);
                block.extend_from_slice(part);
            }
            if block.len() >= BLOCK_BYTES {
                self.put_block(&mut block, &mut out)?;
                if out.len() >= bytes_min {
                    self.next = Some([key, vec![0]].concat());
                    return Ok(out);
                }
            }
        }

        if !block.is_empty() {
            self.put_block(&mut block, &mut out)?;
        }
        // An empty block marks the end of the snapshot.
        self.put_block(&mut block, &mut out)?;
        Ok(out)
    }

    /// Appends a block with this content to `out`, and leaves `content` empty.
    fn put_block(&mut self, content: &mut Vec<u8>, out: &mut Vec<u8>) -> Result<(), StorageError> {
        let start = out.len();
        let length = super::frames::frame_length(content)?;
        out.extend([length, !length].map(u32::to_le_bytes).as_flattened());
        out.append(content);
        self.checksum = super::frames::crc(self.checksum, &out[start..]);
        out.extend(self.checksum.to_le_bytes());
        Ok(())
    }
}

/// Verifies a snapshot while it arrives, and builds an index of its blocks. The caller stores the bytes.
#[derive(Debug, Default)]
pub struct SnapshotReader {
    /// The bytes of an incomplete block.
    buffer: Vec<u8>,
    /// The offset of the next block in the snapshot, in bytes.
    offset: u64,
    checksum: u32,
    preamble: Option<Preamble>,
    blocks: Vec<Block>,
    last_key: Vec<u8>,
    is_complete: bool,
}

/// The index entry for one block of rows.
#[derive(Debug)]
struct Block {
    first_key: Vec<u8>,
    offset: u64,
    bytes: usize,
    /// The checksum of the block before.
    seed: u32,
}

impl SnapshotReader {
    /// Verifies the next bytes of the snapshot. An error describes the corruption, and the reader must not be
    /// used afterwards.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), String> {
        let mut buffer = mem::take(&mut self.buffer);
        buffer.extend_from_slice(bytes);

        let mut rest = buffer.as_slice();
        while !self.is_complete
            && let ([length, inverted, ..], _) = rest.as_chunks()
        {
            let offset = self.offset;
            let damage = || format!("damaged: the block at byte {offset} is invalid");
            let length = u32::from_le_bytes(*length);
            if !length != u32::from_le_bytes(*inverted) {
                return Err(damage());
            }

            let bytes = LENGTH_BYTES + length as usize + CHECKSUM_BYTES;
            let Some(block) = rest.split_off(..bytes) else { break };
            self.index_block(block).ok_or_else(damage)?;
        }

        if self.is_complete && !rest.is_empty() {
            return Err("damaged: further bytes follow its end".into());
        }
        buffer.drain(..buffer.len() - rest.len());
        self.buffer = buffer;
        Ok(())
    }

    /// Returns whether the last block has arrived.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Returns the description of the replica, as soon as it has arrived.
    pub(crate) fn preamble(&self) -> Option<&Preamble> {
        self.preamble.as_ref()
    }

    /// Returns the schema and the rows of the snapshot, which the caller has stored in `file` at the offset
    /// `start`. Panics if the snapshot is incomplete.
    pub(crate) fn into_rows(
        self,
        file: Arc<dyn ReadAt>,
        start: u64,
        path: PathBuf,
    ) -> (Schema, Arc<dyn Rows>) {
        assert!(self.is_complete, "the snapshot is complete");
        let preamble = self.preamble.expect("a complete snapshot has a preamble");
        let rows = Arc::new(SnapshotRows { file, start, path, blocks: self.blocks });
        (preamble.types(), rows)
    }

    /// Verifies one block, and adds it to the index. Returns `None` if it is invalid.
    fn index_block(&mut self, block: &[u8]) -> Option<()> {
        let (content, checksum) = verify_block(self.checksum, block)?;

        if self.preamble.is_none() {
            self.preamble = Some(postcard::from_bytes(content).ok()?);
        } else if let Some((first_key, _)) = decode_rows(content)?.first() {
            let first_key = first_key.to_vec();
            self.blocks.push(Block {
                first_key,
                offset: self.offset,
                bytes: block.len(),
                seed: self.checksum,
            });
            for (key, _) in decode_rows(content)? {
                if *key <= *self.last_key || key >= JOURNAL_OFFSET_KEY {
                    return None;
                }
                key.clone_into(&mut self.last_key);
            }
        } else {
            self.is_complete = true;
        }

        self.checksum = checksum;
        self.offset += block.len() as u64;
        Some(())
    }
}

/// A file that several threads can read.
pub trait ReadAt: Send + Sync {
    /// Fills the buffer with the bytes from this offset on.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
}

impl ReadAt for File {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }
}

impl ReadAt for Vec<u8> {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let rest = usize::try_from(offset).ok().and_then(|offset| self.get(offset..));
        io::Read::read_exact(&mut rest.unwrap_or_default(), buffer)
    }
}

/// Reads rows on demand from a snapshot in a file.
struct SnapshotRows {
    file: Arc<dyn ReadAt>,
    start: u64,
    /// The name of the file, for messages.
    path: PathBuf,
    blocks: Vec<Block>,
}

impl SnapshotRows {
    fn read(&self, block: &Block, keys: &Range<Vec<u8>>) -> Vec<(Vec<u8>, Vec<u8>)> {
        let fail = |problem: &dyn std::fmt::Display| -> ! {
            ReadFailure::new(format!(
                "{}: {problem}. Check the disk, and try again",
                self.path.display()
            ))
            .unwind()
        };

        let mut bytes = vec![0; block.bytes];
        self.file
            .read_at(self.start + block.offset, &mut bytes)
            .unwrap_or_else(|error| fail(&error));
        let rows = verify_block(block.seed, &bytes).and_then(|(content, _)| decode_rows(content));
        let rows = rows.unwrap_or_else(|| fail(&"the file has changed since it was verified"));

        let wanted = rows.into_iter().filter(|(key, _)| (&*keys.start..&*keys.end).contains(key));
        wanted.map(|(key, row)| (key.to_vec(), row.to_vec())).collect()
    }
}

impl Rows for SnapshotRows {
    fn range(&self, keys: Range<Vec<u8>>) -> EncodedRows<'_> {
        let first =
            self.blocks.partition_point(|block| block.first_key <= keys.start).saturating_sub(1);
        let end = self.blocks.partition_point(|block| block.first_key < keys.end);
        Box::new(self.blocks[first..end].iter().flat_map(move |block| self.read(block, &keys)))
    }

    fn bytes(&self) -> u64 {
        self.blocks.iter().map(|block| block.bytes as u64).sum()
    }
}

/// Returns the content and the checksum of an intact block.
fn verify_block(seed: u32, block: &[u8]) -> Option<(&[u8], u32)> {
    let (rest, found) = block.split_last_chunk()?;
    let checksum = super::frames::crc(seed, rest);
    (checksum.to_le_bytes() == *found).then(|| (&rest[LENGTH_BYTES..], checksum))
}

/// Splits the content of a block into keys and rows.
fn decode_rows(mut content: &[u8]) -> Option<Vec<(&[u8], &[u8])>> {
    let mut rows = Vec::new();
    while !content.is_empty() {
        let (row, rest) = postcard::take_from_bytes(content).ok()?;
        rows.push(row);
        content = rest;
    }
    Some(rows)
}

fn encode(value: &impl Serialize, out: Vec<u8>) -> Vec<u8> {
    postcard::serialize_with_flavor(value, out).expect("it has only texts and numbers")
}
