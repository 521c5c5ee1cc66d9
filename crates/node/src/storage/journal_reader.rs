//! Reads the journal, the replica's write-ahead log, from the files `journal.1`, `journal.2` and so on, and
//! detects missing or corrupted parts. A file has a header, and then a frame (see `frames.rs`) for each batch
//! of changes. `file_storage.rs` writes the files.
//!
//! A file that has a successor ends with an empty frame, its *seal*. The successor is made durable first,
//! then the seal, and only then does the successor receive batches. So recovery can always tell whether a
//! file is missing.

use crate::storage::{
    Chain, Frames, HEADER_BYTES, Header, StorageError,
    checkpoint::JOURNAL_OFFSET_KEY,
    frames::{Frame, intact_frames, read_frames},
    remains::SurvivingRows,
};
use chinwag_proto::storage::Rows;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// A point in the journal. A checkpoint stores the point up to which it includes all batches, and recovery
/// replays from there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalOffset {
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

impl JournalOffset {
    /// Reads the journal offset that a checkpoint stores among its rows. `path` is used only in error
    /// messages.
    pub fn from_rows(rows: &dyn Rows, path: &Path) -> Result<Self, StorageError> {
        let Some(bytes) = super::catch_read_failure(|| rows.get(JOURNAL_OFFSET_KEY))? else {
            return Ok(Self { file: 1, sequence: 0, owner: None });
        };
        postcard::from_bytes(&bytes).map_err(|_| corrupt(path, 0, "its position is invalid"))
    }

    /// Reads the journal offset of a corrupted checkpoint. Returns `None` if its row lies in a lost range,
    /// because it could then be stale.
    pub fn from_surviving_rows(
        remains: &SurvivingRows,
        path: &Path,
    ) -> Result<Option<Self>, StorageError> {
        let is_lost = remains.lost.iter().any(|lost| lost.contains(&JOURNAL_OFFSET_KEY.to_vec()));
        (!is_lost).then(|| Self::from_rows(&*remains.rows, path)).transpose()
    }
}

/// The file with a second copy of the last checkpoint's [`JournalMark`], in case the checkpoint gets
/// corrupted.
pub const SUMMARY: &str = "summary";

/// The file with a [`JournalMark`] for the end of the journal. It is written at a clean shutdown or when the
/// replica is idle, and removed before the next write. Without it, losing the last batches would look like a
/// torn write.
pub const STOPPED: &str = "stopped";

/// A journal offset, together with the replica's summary (its state without the service's data) at that
/// offset.
#[derive(Debug, Serialize, Deserialize)]
pub struct JournalMark {
    pub(super) position: JournalOffset,
    /// The encoded summary.
    #[serde(with = "serde_bytes")]
    pub summary: Vec<u8>,
}

impl JournalMark {
    /// Encodes the mark, followed by its CRC-32.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = postcard::to_vec(self).expect("it has only numbers");
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        bytes
    }

    /// Decodes a mark. Returns `None` if it is corrupted or belongs to another owner.
    pub(super) fn decode(bytes: &[u8], owner: Option<Owner>) -> Option<Self> {
        Self::decode_any(bytes).filter(|mark| mark.position.owner == owner)
    }

    /// Decodes a mark of any owner. Returns `None` if it is corrupted.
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
    pub mark: Option<JournalMark>,
    /// All intact batches after the checkpoint.
    pub batches: Vec<Vec<u8>>,
    /// The content of the file [`STOPPED`].
    pub stop: Option<JournalMark>,
    /// The corruption that hides where the journal ended. `None` if there is no corruption, if intact frames
    /// follow it, or if `stop` records the end.
    pub damage: Option<StorageError>,
}

/// Returns the path and the content of a file, or no content if the file does not exist.
pub(super) type ReadFile<'a> =
    dyn FnMut(&str) -> Result<(PathBuf, Option<Vec<u8>>), StorageError> + 'a;

impl Journal {
    /// Reads the journal from `position` to its end. After an error, `self` holds all batches before the
    /// corruption.
    pub fn read(
        &mut self,
        owner: &Header,
        position: JournalOffset,
        read: &mut ReadFile<'_>,
    ) -> Result<(), StorageError> {
        for number in self.files.last().map_or(position.file, |last| last.number + 1).. {
            let (path, bytes) = read(&journal_name(number))?;
            let before = self.files.last();
            if before.is_some_and(|before| !before.is_sealed) {
                // An unsealed file is the last one. A power failure during rotation can leave a successor,
                // but that must be empty.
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
            let is_contiguous = before.map_or(header.base <= position.sequence, |before| {
                header.base == before.chain.sequence
            });
            if !is_contiguous {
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

        let stop = read(STOPPED)?.1.and_then(|bytes| JournalMark::decode(&bytes, position.owner));
        if let (Some(stop), Some(last)) = (stop, self.files.last())
            && last.chain.sequence < stop.position.sequence
        {
            let problem = "its last batches are missing, although they were synced";
            return Err(corrupt(&read(&journal_name(last.number))?.0, last.end, problem));
        }
        Ok(())
    }

    /// Reads the intact tail of a corrupted journal. Finds the earliest summary frame after the last
    /// corruption, and returns the journal from there on, together with that summary. Returns `None` if there
    /// is no such frame.
    pub(super) fn read_intact_tail(
        owner: &Header,
        position: JournalOffset,
        read: &mut ReadFile<'_>,
    ) -> Result<Option<(Self, Vec<u8>)>, StorageError> {
        // A journal has at most two files with batches.
        for number in [position.file, position.file + 1] {
            let (path, Some(bytes)) = read(&journal_name(number))? else { continue };
            let (header, frames) = salvage_file(owner, position, &bytes);

            let is_adjacent =
                |one: &Frame<'_>, next: &Frame<'_>| one.sequence() + 1 == next.sequence();
            let intact_tail = frames.chunk_by(is_adjacent).next_back().unwrap_or_default();
            let Some(summary) = intact_tail.iter().find(|frame| frame.is_summary) else { continue };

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

    /// Collects everything that is readable in a corrupted journal, for a salvage. `stored` is the journal
    /// offset from the checkpoint, if it has survived.
    pub fn salvage(
        owner: &Header,
        stored: Option<JournalOffset>,
        read: &mut ReadFile<'_>,
    ) -> Result<JournalRemains, StorageError> {
        let mut read_mark = |name| {
            let mark = read(name)?.1.and_then(|bytes| JournalMark::decode_any(&bytes));
            let is_own = |mark: &JournalMark| {
                mark.position.owner.is_some_and(|own| own.cluster == owner.cluster.0)
            };
            Ok::<_, StorageError>(mark.filter(is_own))
        };
        let mark = read_mark(SUMMARY)?;
        let stop = read_mark(STOPPED)?;
        let Some(position) = stored.or(mark.as_ref().map(|mark| mark.position)) else {
            return Ok(JournalRemains::default());
        };

        let mut damage = Self::default().read(owner, position, read).err();
        if stop.is_some() {
            damage = None;
        }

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

    /// Decodes one file, and adds its batches with sequence numbers above `after` to `self`. Decoding begins
    /// `start` bytes after the header, and `chain` is the checksum state at that point.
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
        // A torn write cannot make the file too short, because the space for a frame and a seal is durably
        // allocated before the frame is written.
        if lacks_room && !is_sealed {
            return Err(corrupt(path, end, "the file is cut off, as in an incomplete copy"));
        }

        Ok(JournalFile { number, header, bytes, end, chain, torn_bytes: torn, is_sealed })
    }
}

/// Returns the header of a damaged file, and its intact frames after the journal offset `position`.
fn salvage_file<'a>(
    owner: &Header,
    position: JournalOffset,
    bytes: &'a [u8],
) -> (Header, Vec<Frame<'a>>) {
    // If the header is corrupted, guess that the file begins at the checkpoint, as it usually does. A wrong
    // guess is safe, because then no frame passes its checksum.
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
