//! Reads the lines of an export, and writes their keys to the store in batches.
//!
//! A *change* is one write to one key, and a *batch* is an update with several changes. `line.rs` defines the
//! format of the input.

use super::line::{Line, Number, Value};
use chinwag_node::{client::ClientError, wire::Codec};
use chinwag_proto::{service::validate, storage::encoding};
use chinwag_service::store::{
    BATCH_LEN_MAX, Blob, PAGE_BYTES, ReadContext, Store, StoreOp, checked_ttl_ms,
};
use chinwag_service::text;
use std::{
    io::{BufRead, Read},
    iter, mem,
};

const EXAMPLE: &str = r#"{"key":"door","values":[{"text":"open"}]}"#;

/// The most bytes that JSON needs to escape one byte, as in `\u001f`.
const ESCAPE_BYTES: usize = 6;

/// Maximum number of additions for one counter, so that a short line cannot cause endless updates.
const ADDITIONS_MAX: usize = 1 << 20;

/// The reason why an import has ended early.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// A line cannot be read, or the store does not allow its content. The earlier lines have taken effect.
    #[error("line {number}: {reason}")]
    BadLine { number: u64, reason: String },
    /// An update has failed.
    #[error(transparent)]
    Request(#[from] ClientError),
}

/// Replaces the values of each key in `input` by those of its lines, and returns the number of keys.
///
/// `send` sends one update to the cluster, and `codec` gives that cluster's size limits. Values that were
/// concurrent in the export remain concurrent.
pub fn import(
    mut input: impl BufRead,
    codec: Codec,
    send: &mut dyn FnMut(StoreOp) -> Result<(), ClientError>,
) -> Result<u64, ImportError> {
    let bytes_max = PAGE_BYTES.min(codec.request_bytes_max() / 2);
    let mut batch = Batch { changes: Vec::new(), bytes: 0, bytes_max, replaces: true, send };

    let mut keys = 0;
    let mut number = 0;
    loop {
        match read_line(&mut input, &mut number, codec) {
            Ok(Some(line)) => {
                batch.add_line(&line)?;
                keys += u64::from(!line.continued);
            }
            Ok(None) => {
                batch.flush()?;
                return Ok(keys);
            }
            Err(reason) => {
                batch.flush()?;
                return Err(ImportError::BadLine { number, reason });
            }
        }
    }
}

/// Returns the next line that is not empty, and advances `number` to it.
fn read_line(
    input: &mut impl BufRead,
    number: &mut u64,
    codec: Codec,
) -> Result<Option<Line>, String> {
    // A line of an export has the values of at most one answer, and a key shorter than `PAGE_BYTES`.
    let bytes_max = ESCAPE_BYTES * (codec.answer_bytes_max() + PAGE_BYTES);
    let mut bytes = Vec::new();
    let text = loop {
        *number += 1;
        bytes.clear();
        match input.take(bytes_max as u64).read_until(b'\n', &mut bytes) {
            Ok(0) => return Ok(None),
            Ok(count) if count < bytes_max => {}
            Ok(_) => return Err(format!("the line has {bytes_max} bytes or more: divide it")),
            Err(error) => return Err(format!("cannot read: {error}")),
        }

        let text = text::decode(&bytes).map_err(|error| error.to_string())?.trim_end();
        if !text.is_empty() {
            break text;
        }
    };

    let line = serde_json::from_str(text).map_err(|error| {
        let reason = error.to_string().replace(" at line 1 column ", " at column ");
        format!("{reason}. An import has one JSON object in each line, such as {EXAMPLE}")
    })?;
    check(&line, codec)?;
    Ok(Some(line))
}

/// Checks all changes of a line in advance, so that a bad line changes nothing.
fn check(line: &Line, codec: Codec) -> Result<(), String> {
    if line.values.is_empty() {
        return Err("`values` is empty: remove the line".into());
    }
    if let Some(Number(ttl_ms)) = line.ttl_ms {
        checked_ttl_ms(ttl_ms)?;
    }

    // Validate the key with a dummy change, because an empty collection produces no change of its own.
    validate::<Store>(&StoreOp::Add { key: line.key.clone(), amount: 0, ttl_ms: None })?;

    let bytes_max = codec.request_bytes_max();
    for (index, value) in line.values.iter().enumerate() {
        if let Value::Counter(Number(sum)) = value
            && amounts(*sum).nth(ADDITIONS_MAX).is_some()
        {
            return Err(format!("the counter {sum} is too large: divide it among continued lines"));
        }

        for change in changes(line, index) {
            validate::<Store>(&change)?;
            let bytes = size(&change);
            if bytes > bytes_max {
                return Err(format!(
                    "a value has {bytes} bytes with its key, and an update can have {bytes_max}: shorten \
                     it, or raise `value_bytes_max`"
                ));
            }
        }
    }
    Ok(())
}

/// Returns the changes that write one value of a line. They are produced lazily, because each copies the key.
fn changes(line: &Line, index: usize) -> Box<dyn Iterator<Item = StoreOp> + '_> {
    let key = || line.key.clone();
    let ttl_ms = match line.ttl_ms {
        Some(Number(ms)) if index + 1 == line.values.len() => u64::try_from(ms).ok(),
        _ => None,
    };
    let write = |value| Box::new(iter::once(StoreOp::Write { key: key(), value, ttl_ms }));

    match &line.values[index] {
        // `Put` has a shorter encoding than `Write`, so even the longest stored text fits into it.
        Value::Text(text) if ttl_ms.is_none() => {
            Box::new(iter::once(StoreOp::Put { key: key(), value: text.clone() }))
        }
        Value::Text(text) => write(Blob::Text(text.clone())),
        Value::Bytes(bytes) => write(Blob::Bytes(bytes.clone())),
        Value::Counter(Number(sum)) => {
            Box::new(amounts(*sum).map(move |amount| StoreOp::Add { key: key(), amount, ttl_ms }))
        }
        Value::Set(set) => Box::new(set.iter().cloned().map(move |element| StoreOp::Insert {
            key: key(),
            element,
            ttl_ms,
        })),
        Value::Map(map) => Box::new(map.iter().map(move |(field, value)| StoreOp::SetField {
            key: key(),
            field: field.clone(),
            value: value.clone(),
            ttl_ms,
        })),
        Value::List(list) => Box::new(list.iter().cloned().map(move |value| StoreOp::Push {
            key: key(),
            value,
            ttl_ms,
        })),
    }
}

/// Splits the value of a counter into additions that each fit into an `i64`.
fn amounts(sum: i128) -> impl Iterator<Item = i64> {
    let step = if sum < 0 { -i64::MAX } else { i64::MAX };
    let steps = usize::try_from(sum / i128::from(step)).unwrap_or(usize::MAX);
    let rest =
        i64::try_from(sum % i128::from(step)).expect("a remainder is smaller than its divisor");
    iter::repeat_n(step, steps).chain([rest])
}

fn size(change: &StoreOp) -> usize {
    encoding::size::<Store, _>(change).unwrap_or(PAGE_BYTES)
}

/// The changes for the next update.
struct Batch<'a> {
    changes: Vec<StoreOp>,
    bytes: usize,
    bytes_max: usize,
    /// Whether the changes replace the present values of their keys, or are added beside them.
    replaces: bool,
    send: &'a mut dyn FnMut(StoreOp) -> Result<(), ClientError>,
}

impl Batch<'_> {
    fn add_line(&mut self, line: &Line) -> Result<(), ClientError> {
        for (index, value) in line.values.iter().enumerate() {
            // Each further value of a key needs its own updates, because the changes of one update replace
            // each other.
            let is_first = !line.continued && index == 0;
            if !is_first || !self.replaces {
                self.flush()?;
            }
            self.replaces = is_first;

            // A counter or a collection would otherwise keep its present content.
            if is_first && !value.is_whole() {
                self.add(StoreOp::Delete(line.key.clone()))?;
            }
            for change in changes(line, index) {
                self.add(change)?;
            }
        }
        Ok(())
    }

    fn add(&mut self, change: StoreOp) -> Result<(), ClientError> {
        let bytes = size(&change);
        if self.changes.len() == BATCH_LEN_MAX || self.bytes + bytes > self.bytes_max {
            self.flush()?;
        }

        self.changes.push(change);
        self.bytes += bytes;
        Ok(())
    }

    fn flush(&mut self) -> Result<(), ClientError> {
        self.bytes = 0;
        let mut changes = mem::take(&mut self.changes);

        let op = match changes.len() {
            0 => return Ok(()),
            _ if !self.replaces => {
                StoreOp::WithContext { context: ReadContext::default(), changes }
            }
            // Send a single change by itself, because the largest value leaves no room for a batch around it.
            1 => changes.remove(0),
            _ => StoreOp::Batch { conditions: Vec::new(), changes },
        };
        (self.send)(op)
    }
}
