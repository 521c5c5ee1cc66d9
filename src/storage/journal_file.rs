//! The file `journal`: a header, a frame with the last checkpoint, and a frame for each batch since.

use crate::storage::{Chain, Frames, HEADER_BYTES, Header, StorageError, frames::read_frames};
use std::path::Path;

/// Returns the beginning of a journal: its header and a frame with the snapshot, which is empty at first.
/// Also returns the checksum chain for the next frame.
pub(crate) fn beginning(
    header: &Header,
    snapshot: &[u8],
) -> Result<(Vec<u8>, Chain), StorageError> {
    let mut chain = Chain::new(header.seed(), header.base);
    let frame = chain.frame(0, snapshot)?;
    Ok(([&header.bytes(), frame.as_slice()].concat(), chain))
}

/// Puts the second copy of a journal's beginning in place of the first. Returns whether the copy belongs to
/// this journal.
pub(crate) fn repair(journal: &mut [u8], spare: &[u8]) -> bool {
    let same = spare.len() >= HEADER_BYTES
        && journal.len() >= spare.len()
        && journal[..HEADER_BYTES] == spare[..HEADER_BYTES];
    if same {
        journal[..spare.len()].copy_from_slice(spare);
    }
    same
}

pub(crate) fn corrupt(path: &Path, offset: usize, problem: &'static str) -> StorageError {
    StorageError::Corrupt { path: path.into(), offset: offset as u64, problem }
}

/// The number before a journal's first frame, and its frames. There is at least one: the snapshot.
pub(crate) fn read_journal<'a>(
    path: &Path,
    owner: &Header,
    bytes: &'a [u8],
) -> Result<(u64, Frames<'a>), StorageError> {
    let header = Header::read(owner, bytes).map_err(|problem| corrupt(path, 0, problem))?;
    let found = read_frames(&bytes[HEADER_BYTES..], Chain::new(header.seed(), header.base));
    let damaged = |offset| match offset {
        0 => corrupt(path, HEADER_BYTES, "the checkpoint is damaged, and it was synced"),
        _ => {
            corrupt(path, HEADER_BYTES + offset, "a batch is damaged or missing, and it was synced")
        }
    };
    let found = found.map_err(damaged)?;
    // The file got its name only after this frame was synced.
    if found.frames.is_empty() { Err(damaged(0)) } else { Ok((header.base, found)) }
}
