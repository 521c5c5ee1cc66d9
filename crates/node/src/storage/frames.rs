//! Lays out the journal's batches in a file, one *frame* each, so that recovery can tell a torn write from
//! corruption. A torn write was never synced and can be dropped. Corruption may have destroyed acknowledged
//! updates.
//!
//! A frame is `length u32 | sequence number u64 | unsynced u32 | CRC of these 16 bytes | payload | CRC of the
//! payload`. Numbers are little-endian, and the checksums are CRC-32 (IEEE). Zeros follow the last frame.
//!
//! The header has its own checksum, because otherwise one flipped bit in the length could make all later
//! frames look like a torn write. That checksum starts from a seed that is specific to the file, and the
//! payload's checksum continues from that of the previous payload. So a misplaced frame fails the check.
//!
//! `unsynced` says how many of the immediately preceding frames had not been synced yet when this one was
//! written. If a later frame thus shows that an invalid frame had been synced, the file is corrupted.
//! Otherwise the invalid frame counts as a torn write. The highest bit of the field is [`IS_SUMMARY`].

use crate::storage::StorageError;

/// Maximum size of a batch, in bytes.
pub const FRAME_BYTES_MAX: usize = u32::MAX as usize;

/// Flags a frame that holds a summary of the replica (its state without the service's data) instead of a
/// batch.
pub(crate) const IS_SUMMARY: u32 = 1 << 31;

/// Bytes before a frame's payload.
const FRAME_HEADER: usize = 20;

/// Bytes of a frame that are not payload.
pub(crate) const FRAME_OVERHEAD: usize = FRAME_HEADER + 4;

/// The checksums and the sequence number from which the next frame continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chain {
    /// The checksum seed of the file.
    pub seed: u32,
    /// The last payload's checksum.
    pub crc: u32,
    /// The sequence number of the last frame.
    pub sequence: u64,
}

impl Chain {
    pub fn new(seed: u32, base: u64) -> Self {
        Self { seed, crc: seed, sequence: base }
    }

    /// Encodes the next frame, and advances the chain. `unsynced` is the header field that the module's
    /// documentation describes.
    pub fn encode_frame(&mut self, unsynced: u32, payload: &[u8]) -> Result<Vec<u8>, StorageError> {
        let length = frame_length(payload)?;
        self.sequence += 1;
        self.crc = crc(self.crc, payload);

        let mut bytes = Vec::with_capacity(payload.len() + FRAME_OVERHEAD);
        bytes.extend_from_slice(&length.to_le_bytes());
        bytes.extend_from_slice(&self.sequence.to_le_bytes());
        bytes.extend_from_slice(&unsynced.to_le_bytes());
        bytes.extend_from_slice(&crc(self.seed, &bytes).to_le_bytes());
        bytes.extend_from_slice(payload);
        bytes.extend_from_slice(&self.crc.to_le_bytes());
        Ok(bytes)
    }

    /// Decodes the frame at `offset`, and advances the chain. Returns `None` unless the frame is intact and
    /// the next in sequence.
    fn next<'a>(&mut self, bytes: &'a [u8], offset: usize) -> Option<Frame<'a>> {
        let bytes = &bytes[offset..];
        let header = FrameHeader::read(self.seed, bytes)?;
        let (payload, rest) = bytes.get(FRAME_HEADER..)?.split_at_checked(header.length)?;
        let found = rest.first_chunk::<4>()?;

        let crc = crc(self.crc, payload);
        if crc.to_le_bytes() != *found || header.sequence != self.sequence + 1 {
            return None;
        }

        let before = std::mem::replace(self, Self { crc, sequence: header.sequence, ..*self });
        Some(Frame { offset, before, payload, is_summary: header.is_summary })
    }
}

/// Returns the length field for a payload, if a frame can hold it.
pub(crate) fn frame_length(payload: &[u8]) -> Result<u32, StorageError> {
    u32::try_from(payload.len()).map_err(|_| StorageError::TooLarge { bytes: payload.len() })
}

/// An intact frame.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Frame<'a> {
    pub offset: usize,
    /// The state of the chain before this frame.
    pub before: Chain,
    pub payload: &'a [u8],
    pub is_summary: bool,
}

impl Frame<'_> {
    pub fn sequence(&self) -> u64 {
        self.before.sequence + 1
    }

    pub fn is_batch(&self) -> bool {
        !self.is_summary && !self.payload.is_empty()
    }
}

/// The result of reading frames.
#[derive(Debug)]
pub(crate) struct Frames<'a> {
    /// The whole frames, in order.
    pub frames: Vec<Frame<'a>>,
    /// Where the last whole frame ends.
    pub end: usize,
    /// The state from which the next frame continues.
    pub chain: Chain,
    /// The size of a torn frame: the bytes from `end` to the last byte that is not zero.
    pub torn: usize,
    /// True if the file is too short for the next frame. If no valid header gives the length of that frame,
    /// its payload is assumed to be empty.
    pub lacks_room: bool,
}

/// Scans a corrupted file for intact frames. If the payload checksum of a frame is corrupted, the following
/// frame is lost too, because its checksum continues from there.
pub(crate) fn intact_frames(bytes: &[u8], seed: u32) -> Vec<Frame<'_>> {
    let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let mut frames = Vec::new();
    let mut at = 0;

    while at < used {
        let frame = FrameHeader::read(seed, &bytes[at..]).and_then(|header| {
            let crc = bytes[..at].last_chunk().map_or(seed, |crc| u32::from_le_bytes(*crc));
            Chain { seed, crc, sequence: header.sequence - 1 }.next(bytes, at)
        });
        at += frame.map_or(1, |frame| frame.payload.len() + FRAME_OVERHEAD);
        frames.extend(frame);
    }
    frames
}

/// Reads consecutive frames from the offset `start`, up to their end or a torn write. If a frame is
/// corrupted, the error is its offset.
pub(crate) fn read_frames(
    bytes: &[u8],
    start: usize,
    mut chain: Chain,
) -> Result<Frames<'_>, usize> {
    let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let mut frames = Vec::new();
    let mut end = start;
    while let Some(frame) = chain.next(bytes, end) {
        end += frame.payload.len() + FRAME_OVERHEAD;
        frames.push(frame);
    }

    // `used` can be less than `end`, because an intact frame may itself end in zeros.
    let torn = used.saturating_sub(end);
    if torn > 0 && is_known_synced(&bytes[end..end + torn], chain) {
        return Err(end);
    }

    let next = FrameHeader::read(chain.seed, &bytes[end..]).map_or(0, |header| header.length);
    let lacks_room = bytes.len() - end < next.saturating_add(FRAME_OVERHEAD);
    Ok(Frames { frames, end, chain, torn, lacks_room })
}

/// Returns whether the invalid frame at the start of `rest` cannot be a torn write: either a later header
/// shows that it was synced, or its own header has the wrong sequence number.
///
/// The scan for later headers skips the invalid frame, or the length of an empty frame if its header is
/// unreadable. Otherwise a 16-byte payload in the first frame of a file would pass for a header, because its
/// checksum starts from the same seed.
fn is_known_synced(rest: &[u8], chain: Chain) -> bool {
    let expected = chain.sequence + 1;
    let first = FrameHeader::read(chain.seed, rest);
    let length = first.as_ref().map_or(0, |header| header.length);
    let skip = length.saturating_add(FRAME_OVERHEAD);
    let is_misplaced = first.is_some_and(|header| header.sequence != expected);

    let proves_sync = |at: usize| {
        let header = FrameHeader::read(chain.seed, &rest[at..])?;
        let synced = (header.sequence - 1).saturating_sub(header.unsynced.into());
        Some(header.sequence > expected && synced >= expected)
    };
    is_misplaced || (skip..rest.len()).any(|at| proves_sync(at).unwrap_or(false))
}

struct FrameHeader {
    length: usize,
    sequence: u64,
    unsynced: u32,
    is_summary: bool,
}

impl FrameHeader {
    fn read(seed: u32, bytes: &[u8]) -> Option<Self> {
        let (header, _) = bytes.split_first_chunk::<FRAME_HEADER>()?;
        let (fields, sum) = header.split_at(FRAME_HEADER - 4);
        if crc(seed, fields).to_le_bytes() != *sum {
            return None;
        }

        let (length, rest) = fields.split_first_chunk()?;
        let (sequence, unsynced) = rest.split_first_chunk()?;
        let sequence = u64::from_le_bytes(*sequence);
        let unsynced = u32::from_le_bytes(*unsynced.first_chunk()?);

        (sequence > 0).then_some(Self {
            length: u32::from_le_bytes(*length) as usize,
            sequence,
            unsynced: unsynced & !IS_SUMMARY,
            is_summary: unsynced & IS_SUMMARY != 0,
        })
    }
}

pub(super) fn crc(seed: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(seed);
    hasher.update(bytes);
    hasher.finalize()
}
