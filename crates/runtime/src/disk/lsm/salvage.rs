//! Salvages the intact blocks of a damaged tree. Unlike the library, this module can read a file whose index
//! or trailer is lost.
//!
//! "The library" is `lsm_tree`. An *item* is its entry for a key: a small row, a tombstone, or the location
//! of a large row (a *blob*) in a separate file.

use super::{
    files::{ListedFile, TreeFiles, is_damage},
    view::{blob_location, read_blob},
};
use chinwag_node::storage::{
    checkpoint::table_keys,
    remains::{KeyRanges, SurvivingRows, intersection, union},
};
use chinwag_proto::storage::{EncodedRows, Merge, ReadFailure, Rows};
use lsm_tree::{
    CompressionType, InternalValue,
    file::MAGIC_BYTES,
    table::{
        Block, DataBlock,
        block::{BlockType, decoder::ParsedItem},
    },
};
use std::{fs::File, io, ops::Range, os::unix::fs::FileExt, sync::Arc};

/// Adjacent blocks are read together up to this size, in bytes.
const SPAN_BYTES: usize = 32 << 10;

/// The granularity of a disk's read errors, in bytes.
const PAGE_BYTES: usize = 4 << 10;

/// The intact blocks of a tree.
struct IntactBlocks {
    files: Arc<TreeFiles>,
    /// The blocks of each run in the order of their keys. Earlier runs are newer.
    runs: Vec<Vec<Span>>,
    /// The keys of the large rows that are damaged.
    lost_blobs: KeyRanges,
}

/// Adjacent blocks of a file.
struct Span {
    file: Arc<str>,
    bytes: Range<usize>,
    first_key: Vec<u8>,
}

type Items<'a> = Box<dyn DoubleEndedIterator<Item = (Vec<u8>, InternalValue)> + 'a>;

/// Finds the intact rows and the lost key ranges in `runs`, which are ordered newest first. A *run* is a list
/// of files in key order. Unwinds on a read error other than corruption.
pub fn salvage(files: &Arc<TreeFiles>, runs: &[Vec<ListedFile>]) -> SurvivingRows {
    let mut blocks =
        IntactBlocks { files: Arc::clone(files), runs: Vec::new(), lost_blobs: Vec::new() };
    let mut lost = Vec::new();
    for (age, run) in runs.iter().enumerate() {
        let (spans, gaps) = blocks.find_spans(run);
        blocks.runs.push(spans);
        // Every checkpoint rewrites all rows outside the service's tables, so an older run can only lose
        // table rows.
        lost.extend(if age == 0 { gaps } else { intersection(&gaps, &[table_keys()]) });
    }

    if files.has_damaged_blobs() {
        blocks.lost_blobs = blocks.find_lost_blobs();
        lost.extend_from_slice(&blocks.lost_blobs);
    }
    SurvivingRows { rows: Arc::new(blocks), lost: union(lost) }
}

impl IntactBlocks {
    /// Returns the intact blocks of a run, and the key ranges that its damaged blocks may have held.
    fn find_spans(&self, run: &[ListedFile]) -> (Vec<Span>, KeyRanges) {
        let mut spans: Vec<Span> = Vec::new();
        let mut gaps = Vec::new();
        let mut next_key = vec![0];
        let mut is_in_gap = false;

        for listed in run {
            let file: Arc<str> = listed.name.as_str().into();
            let bytes = self.read(&file, 0..usize::MAX);
            let mut at = 0;
            loop {
                // A block whose keys are out of order counts as damaged.
                let block = bytes.get(at..).and_then(first_block).filter(|(items, _)| {
                    items.first().is_none_or(|first| *first.key.user_key >= *next_key)
                });
                let Some((items, length)) = block else {
                    // Skip ahead to the next block header.
                    is_in_gap = true;
                    let rest = bytes.get(at + 1..).unwrap_or_default();
                    let next = rest.array_windows().position(|start| *start == MAGIC_BYTES);
                    let Some(skipped) = next else { break };
                    at += 1 + skipped;
                    continue;
                };

                // A block without items belongs to the index, which follows the file's last row.
                let (Some(first), Some(last)) = (items.first(), items.last()) else { break };
                let first_key = first.key.user_key.to_vec();
                if std::mem::take(&mut is_in_gap) {
                    gaps.push(next_key..first_key.clone());
                }
                next_key = [&last.key.user_key, &[0][..]].concat();

                if let Some(span) = spans.last_mut()
                    && span.file == file
                    && span.bytes.end == at
                    && span.bytes.len() < SPAN_BYTES
                {
                    span.bytes.end += length;
                } else {
                    spans.push(Span { file: Arc::clone(&file), bytes: at..at + length, first_key });
                }
                at += length;
            }
        }

        if is_in_gap {
            gaps.push(next_key..vec![u8::MAX]);
        }
        (spans, gaps)
    }

    fn find_lost_blobs(&self) -> KeyRanges {
        let mut lost: KeyRanges = Vec::new();
        let mut follows_loss = false;
        for (key, item) in self.items(vec![0]..vec![u8::MAX]) {
            let is_lost = self.row(&item).is_none();
            let end = [&key, &[0][..]].concat();
            match lost.last_mut() {
                Some(last) if is_lost && follows_loss => last.end = end,
                _ if is_lost => lost.push(key..end),
                _ => {}
            }
            follows_loss = is_lost;
        }
        lost
    }

    /// Returns the newest item of each key, skipping deleted keys.
    fn items(&self, keys: Range<Vec<u8>>) -> Items<'_> {
        let mut all: Items<'_> = Box::new(std::iter::empty());
        for spans in &self.runs {
            let first =
                spans.partition_point(|span| span.first_key <= keys.start).saturating_sub(1);
            let end = spans.partition_point(|span| span.first_key < keys.end);

            let keys = keys.clone();
            let items = spans[first..end].iter().flat_map(|span| self.items_in(span));
            let items = items.map(|item| (item.key.user_key.to_vec(), item));
            all = Box::new(Merge::new(all, items.filter(move |(key, _)| keys.contains(key))));
        }

        Box::new(all.filter(|(_, item)| !item.is_tombstone()))
    }

    fn items_in(&self, span: &Span) -> Vec<InternalValue> {
        let bytes = self.read(&span.file, span.bytes.clone());
        let mut all = Vec::new();
        let mut at = 0;
        while at < span.bytes.len() {
            let Some((items, length)) = first_block(&bytes[at..]) else {
                ReadFailure::new(format!("{}: has further damage. Try again", span.file)).unwind()
            };
            all.extend(items);
            at += length;
        }
        all
    }

    /// Returns the row of an item, or `None` if it is in a damaged blob.
    fn row(&self, item: &InternalValue) -> Option<Vec<u8>> {
        let Some(location) = blob_location(item) else { return Some(item.value.to_vec()) };
        self.unless_damaged(read_blob(&self.files.directory, item, &location))
    }

    /// Reads a byte range of a file, cut off at the file's end. Unreadable pages are filled with zeros.
    fn read(&self, name: &str, part: Range<usize>) -> Vec<u8> {
        let opened = File::open(self.files.directory.join(name))
            .and_then(|file| Ok((file.metadata()?.len(), file)));
        let Some((length, file)) = self.unless_damaged(opened) else { return Vec::new() };

        let end = usize::try_from(length).map_or(part.end, |length| length.min(part.end));
        let mut bytes = vec![0; end.saturating_sub(part.start)];
        if self.unless_damaged(file.read_exact_at(&mut bytes, part.start as u64)).is_none() {
            for (page, at) in bytes.chunks_mut(PAGE_BYTES).zip(part.step_by(PAGE_BYTES)) {
                self.unless_damaged(file.read_exact_at(page, at as u64));
            }
        }
        bytes
    }

    /// Returns `None` if the read has hit corruption. Unwinds on any other error.
    fn unless_damaged<T>(&self, read: io::Result<T>) -> Option<T> {
        match read {
            Err(error) if !is_damage(&error) => ReadFailure::transient(format!(
                "{}: read it: {error}",
                self.files.directory.display()
            ))
            .unwind(),
            read => read.ok(),
        }
    }
}

impl Rows for IntactBlocks {
    fn range(&self, keys: Range<Vec<u8>>) -> EncodedRows<'_> {
        Box::new(self.items(keys).filter_map(|(key, item)| match self.row(&item) {
            // Fail if a blob was damaged after the initial scan, or its row would silently be missing.
            None if !self.lost_blobs.iter().any(|lost| lost.contains(&key)) => {
                ReadFailure::new("a blob has further damage. Try again").unwind()
            }
            row => Some((key, row?)),
        }))
    }

    fn bytes(&self) -> u64 {
        self.runs.iter().flatten().map(|span| span.bytes.len() as u64).sum()
    }
}

/// Returns the items and the length of the block at the beginning of these bytes, if it is intact. Only a
/// block with rows has items.
fn first_block(bytes: &[u8]) -> Option<(Vec<InternalValue>, usize)> {
    let mut rest = bytes;
    let block = Block::from_reader(&mut rest, CompressionType::None).ok()?;
    let mut items = Vec::new();
    if block.header.block_type == BlockType::Data {
        let block = DataBlock::new(block);
        items.extend(block.iter().map(|item| item.materialize(block.as_slice())));
    }
    Some((items, bytes.len() - rest.len()))
}
