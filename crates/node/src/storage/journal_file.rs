//! The files `journal.1`, `journal.2` and so on: a header, and a frame for each batch.
//!
//! A file that has a successor ends with an empty frame, its *seal*. The seal is written after the successor
//! is durable, and is durable before the successor gets a batch. So a start notices each missing file.

use crate::storage::{
    Chain, Frames, HEADER_BYTES, Header, StorageError,
    checkpoint::POSITION,
    frames::{Frame, intact_frames, read_frames},
    remains::Remains,
};
use chinwag_proto::Rows;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The place in the journal up to which a checkpoint contains all batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The number of the first file with later batches.
    pub file: u64,
    /// The number of the last frame that the checkpoint contains.
    pub sequence: u64,
    /// The identity for which the checkpoint was written. `None` before the first checkpoint.
    pub owner: Option<Owner>,
}

/// The parts of an identity that tell whether a checkpoint belongs to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The random number of the data directory.
    pub directory: u64,
    /// The identifier of the cluster.
    pub cluster: u64,
    /// The version of the service that has written the data.
    pub service_version: u32,
}

impl Position {
    /// Returns the position of the checkpoint in these rows. `path` names them in an error.
    pub fn of(rows: &dyn Rows, path: &Path) -> Result<Self, StorageError> {
        let Some(bytes) = super::catch_read_failure(|| rows.get(POSITION))? else {
            return Ok(Self { file: 1, sequence: 0, owner: None });
        };
        postcard::from_bytes(&bytes).map_err(|_| corrupt(path, 0, "its position is invalid"))
    }

    /// Returns the position in damaged rows, unless it can be an old one.
    pub fn of_remains(remains: &Remains, path: &Path) -> Result<Option<Self>, StorageError> {
        let is_lost = remains.lost.iter().any(|lost| lost.contains(&POSITION.to_vec()));
        (!is_lost).then(|| Self::of(&*remains.rows, path)).transpose()
    }
}

/// The file with the [`Mark`] of the last checkpoint, which outlasts any damage of the tables.
pub const SUMMARY: &str = "summary";

/// The file with the [`Mark`] of a clean stop or of a pause. It exists only until the next change.
/// Without it, the loss of the last batches looks like a power failure.
pub const STOPPED: &str = "stopped";

/// A place in the journal, and the encoded summary of the replica there.
#[derive(Debug, Serialize, Deserialize)]
pub struct Mark {
    pub(super) position: Position,
    /// The encoded summary.
    #[serde(with = "serde_bytes")]
    pub summary: Vec<u8>,
}

impl Mark {
    /// Returns the fields and their CRC-32.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = postcard::to_allocvec(self).expect("it has only numbers");
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        bytes
    }

    /// Returns `None` for a damaged mark, and for one of another owner.
    pub(super) fn decode(bytes: &[u8], owner: Option<Owner>) -> Option<Self> {
        Self::decode_any(bytes).filter(|mark| mark.position.owner == owner)
    }

    /// Returns `None` for a damaged mark.
    pub fn decode_any(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok().filter(|mark: &Self| bytes.starts_with(&mark.encode()))
    }
}

/// The readable part of a file of the journal.
#[derive(Debug)]
pub struct JournalFile {
    /// The number in the name of the file.
    pub number: u64,
    /// The decoded header of the file.
    pub header: Header,
    /// The content of the file.
    pub bytes: Vec<u8>,
    /// Where the last whole frame ends.
    pub end: usize,
    /// The checksums and the sequence number after the last whole frame.
    pub chain: Chain,
    /// The size of an incomplete last frame, in bytes.
    pub torn_bytes: usize,
    is_sealed: bool,
}

/// A batch of the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundBatch {
    /// The sequence number of the batch.
    pub sequence: u64,
    /// The number of its file.
    pub file: u64,
    /// Where its frame starts in the file.
    pub offset: u64,
    /// The encoded changes of the batch.
    pub bytes: Vec<u8>,
}

/// The journal after a checkpoint, as far as it can be read.
#[derive(Debug, Default)]
pub struct Journal {
    /// The files, oldest first.
    pub files: Vec<JournalFile>,
    /// The batches in these files, oldest first.
    pub batches: Vec<FoundBatch>,
}

/// The readable part of a journal with damage.
#[derive(Debug, Default)]
pub struct JournalRemains {
    /// The content of the file [`SUMMARY`].
    pub mark: Option<Mark>,
    /// All intact batches after the checkpoint.
    pub batches: Vec<Vec<u8>>,
    /// The content of the file [`STOPPED`].
    pub stop: Option<Mark>,
    /// The first damage, unless intact frames follow it or the end is marked.
    pub damage: Option<StorageError>,
}

/// Returns the path and the content of a file, or no content if the file does not exist.
pub(super) type ReadFile<'a> =
    dyn FnMut(&str) -> Result<(PathBuf, Option<Vec<u8>>), StorageError> + 'a;

impl Journal {
    /// Reads the files from a position on. After an error, the journal has all batches before the damage.
    pub fn read(
        &mut self,
        owner: &Header,
        position: Position,
        read: &mut ReadFile<'_>,
    ) -> Result<(), StorageError> {
        for number in self.files.last().map_or(position.file, |last| last.number + 1).. {
            let (path, bytes) = read(&journal_name(number))?;
            let before = self.files.last();
            if before.is_some_and(|before| !before.is_sealed) {
                // A power failure can leave an empty successor, which the next checkpoint replaces.
                let is_used =
                    |bytes: Vec<u8>| bytes.iter().skip(HEADER_BYTES).any(|byte| *byte != 0);
                if bytes.is_some_and(is_used) {
                    return Err(corrupt(
                        &path,
                        0,
                        "the file before it ends early, as in an incomplete copy",
                    ));
                }
                break;
            }
            let bytes = bytes.ok_or_else(|| {
                corrupt(&path, 0, "the file is missing, as in an incomplete copy")
            })?;
            let header =
                Header::read(owner, &bytes).map_err(|problem| corrupt(&path, 0, problem))?;
            let continues = before.map_or(header.base <= position.sequence, |before| {
                header.base == before.chain.sequence
            });
            if !continues {
                return Err(corrupt(&path, 0, "the batches before it are missing"));
            }
            let start = (0, Chain::new(header.seed(), header.base));
            let file = self.read_file(&path, number, header, bytes, start, position.sequence)?;
            if file.chain.sequence < position.sequence {
                return Err(corrupt(
                    &path,
                    file.end,
                    "it ends before the checkpoint, as in an incomplete copy",
                ));
            }
            self.files.push(file);
        }
        let stop = read(STOPPED)?.1.and_then(|bytes| Mark::decode(&bytes, position.owner));
        if let (Some(stop), Some(last)) = (stop, self.files.last())
            && last.chain.sequence < stop.position.sequence
        {
            let problem = "its last batches are missing, although they were synced";
            return Err(corrupt(&read(&journal_name(last.number))?.0, last.end, problem));
        }
        Ok(())
    }

    /// Reads a damaged journal from the first summary on that only intact frames follow. Returns this
    /// summary, or `None` if there is none.
    pub(super) fn after_damage(
        owner: &Header,
        position: Position,
        read: &mut ReadFile<'_>,
    ) -> Result<Option<(Self, Vec<u8>)>, StorageError> {
        // A journal has at most two files with batches.
        for number in [position.file, position.file + 1] {
            let (path, Some(bytes)) = read(&journal_name(number))? else { continue };
            let (header, frames) = salvage_file(owner, position, &bytes);
            let is_adjacent =
                |one: &Frame<'_>, next: &Frame<'_>| one.sequence() + 1 == next.sequence();
            let last_ones = frames.chunk_by(is_adjacent).next_back().unwrap_or_default();
            let Some(summary) = last_ones.iter().find(|frame| frame.is_summary) else { continue };
            let mut journal = Self::default();
            let start = (summary.offset, summary.before);
            let rest = journal.read_file(&path, number, header, bytes.clone(), start, 0).and_then(
                |file| {
                    journal.files.push(file);
                    journal.read(owner, position, read)
                },
            );
            match rest {
                Ok(()) => return Ok(Some((journal, summary.payload.to_vec()))),
                Err(StorageError::Corrupt { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Returns all that is readable. `stored` is the position in the tables, if they still have it.
    pub fn remains(
        owner: &Header,
        stored: Option<Position>,
        read: &mut ReadFile<'_>,
    ) -> Result<JournalRemains, StorageError> {
        let mut read_mark = |name| {
            let mark = read(name)?.1.and_then(|bytes| Mark::decode_any(&bytes));
            let is_own =
                |mark: &Mark| mark.position.owner.is_some_and(|own| own.cluster == owner.cluster.0);
            Ok::<_, StorageError>(mark.filter(is_own))
        };
        let mark = read_mark(SUMMARY)?;
        let stop = read_mark(STOPPED)?;
        let Some(position) = stored.or(mark.as_ref().map(|mark| mark.position)) else {
            return Ok(JournalRemains::default());
        };
        let mut damage =
            Self::default().read(owner, position, read).err().filter(|_| stop.is_none());
        let mut batches = Vec::new();
        for number in [position.file, position.file + 1] {
            let (file, bytes) = read(&journal_name(number))?;
            let bytes = bytes.unwrap_or_default();
            let frames = salvage_file(owner, position, &bytes).1;
            let last = frames.last().map_or(0, |frame| (HEADER_BYTES + frame.offset) as u64);
            if let Some(StorageError::Corrupt { path, offset, .. }) = &damage
                && *path == file
                && *offset < last
            {
                damage = None;
            }
            batches.extend(
                frames.into_iter().filter(Frame::is_batch).map(|frame| frame.payload.to_vec()),
            );
        }
        Ok(JournalRemains { mark, batches, stop, damage })
    }

    /// `start` is the offset of the first frame to read, and the state that it continues.
    fn read_file(
        &mut self,
        path: &Path,
        number: u64,
        header: Header,
        bytes: Vec<u8>,
        (start, chain): (usize, Chain),
        after: u64,
    ) -> Result<JournalFile, StorageError> {
        let body = &bytes[HEADER_BYTES..];
        let whole = read_frames(body, start, chain);
        let damage = whole.as_ref().err().copied();
        let Frames { frames, end, chain, torn, lacks_room } = whole
            .or_else(|at| read_frames(&body[..at], start, chain))
            .expect("the first damage is at this byte");
        let is_sealed = frames.last().is_some_and(|frame| frame.payload.is_empty());
        for frame in frames.iter().filter(|frame| frame.sequence() > after && frame.is_batch()) {
            self.batches.push(FoundBatch {
                sequence: frame.sequence(),
                file: number,
                offset: (HEADER_BYTES + frame.offset) as u64,
                bytes: frame.payload.to_vec(),
            });
        }
        if let Some(at) = damage {
            return Err(corrupt(
                path,
                HEADER_BYTES + at,
                "a batch is damaged or missing, and it was synced",
            ));
        }
        let end = HEADER_BYTES + end;
        // The room for a frame and a seal is durable before the frame is written, so this is no torn write.
        if lacks_room && !is_sealed {
            return Err(corrupt(path, end, "the file is cut off, as in an incomplete copy"));
        }
        Ok(JournalFile { number, header, bytes, end, chain, torn_bytes: torn, is_sealed })
    }
}

/// Returns the header of a damaged file, and its intact frames after a position.
fn salvage_file<'a>(
    owner: &Header,
    position: Position,
    bytes: &'a [u8],
) -> (Header, Vec<Frame<'a>>) {
    // A file usually begins at its checkpoint. With a wrong guess, no frame has the right checksum.
    let header = Header::read(owner, bytes).unwrap_or(Header { base: position.sequence, ..*owner });
    let mut frames = intact_frames(bytes.get(HEADER_BYTES..).unwrap_or_default(), header.seed());
    frames.retain(|frame| frame.sequence() > position.sequence);
    (header, frames)
}

/// Returns the name of the file of the journal with this number.
pub fn journal_name(number: u64) -> String {
    format!("journal.{number}")
}

/// Returns the number of a file of the journal, or `None` for another name.
pub fn journal_number(name: &str) -> Option<u64> {
    name.strip_prefix("journal.")?.parse().ok()
}

pub(crate) fn corrupt(path: &Path, offset: usize, problem: &'static str) -> StorageError {
    StorageError::Corrupt { path: path.into(), offset: offset as u64, problem }
}
