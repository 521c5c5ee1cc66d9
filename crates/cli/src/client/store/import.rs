//! Reads the lines of an export, and writes their keys to the store in batches.
//!
//! A *change* is one write to one key, and a *batch* is an update with several changes. `line.rs` defines the
//! format of the input, and `order.rs` checks the order of its lines.

use super::{
    line::{Expiry, Line, Number, Value},
    order::LineOrder,
};
use chinwag_node::{client::ClientError, wire::Codec};
use chinwag_proto::{service::validate, storage::encoding};
use chinwag_service::store::{
    BATCH_LEN_MAX, Blob, PAGE_BYTES, ReadContext, Store, StoreOp, TTL_MS_MAX, checked_ttl_ms,
};
use chinwag_service::text;
use serde::de::IgnoredAny;
use std::{
    io::{BufRead, Read},
    iter,
    mem::{self, Discriminant},
    thread,
    time::Duration,
};

const EXAMPLE: &str = r#"{"key":"door","values":[{"text":"open"}]}"#;

/// The most bytes that JSON needs to escape one byte, as in `\u001f`.
const ESCAPE_BYTES: usize = 6;

/// Maximum number of additions for one counter, so that a short line cannot cause endless updates.
const ADDITIONS_MAX: usize = 1 << 20;

/// The beginning of 2001, in milliseconds since 1970. An earlier `expires_ms` is a mistake, such as a time in
/// seconds or a zero for "never", and its value must not be skipped as expired.
const EXPIRES_MS_MIN: u64 = 978_307_200_000;

/// The reason why an import has ended early.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// A line cannot be read, or the store does not allow its content.
    #[error("line {number}: {reason}")]
    BadLine { number: u64, reason: String },
    /// An update has failed.
    #[error(transparent)]
    Request(#[from] ClientError),
}

/// What an import has done.
#[derive(Default)]
pub struct Counts {
    pub keys: u64,
    /// The values that it has skipped, because they had expired.
    pub expired: u64,
    /// The values that expire earlier than their lines say, because no time to live is that long.
    pub shortened: u64,
}

/// Checks all lines of `input` as [`import`] does, without writing any.
pub fn check_all(input: impl BufRead, codec: Codec) -> Result<(), ImportError> {
    let mut lines = Lines::new(input, codec);
    while lines.next()?.is_some() {}
    Ok(())
}

/// Replaces the values of each key in `input` by those of its lines.
///
/// `send` sends one update to the cluster, and `codec` gives that cluster's size limits. `freeze_time`
/// returns the time that the next updates carry. Values that were concurrent in the export remain concurrent.
///
/// After a bad line, either none or all of the earlier lines have taken effect.
pub fn import(
    input: impl BufRead,
    codec: Codec,
    freeze_time: &dyn Fn() -> u64,
    send: &mut dyn FnMut(StoreOp) -> Result<(), ClientError>,
) -> Result<Counts, ImportError> {
    let bytes_max = PAGE_BYTES.min(codec.request_bytes_max() / 2);
    let mut batch = Batch {
        changes: Vec::new(),
        bytes: 0,
        bytes_max,
        replaces: true,
        last: None,
        last_field: None,
        is_key_begun: false,
        has_sent: false,
        counts: Counts::default(),
        freeze_time,
        send,
    };

    let mut lines = Lines::new(input, codec);
    loop {
        match lines.next() {
            Ok(Some(line)) => batch.add_line(&line)?,
            Ok(None) => {
                batch.flush()?;
                return Ok(batch.counts);
            }
            Err(error) => {
                // The last update may have ended in the middle of a key whose lines are all good.
                if batch.has_sent {
                    batch.flush()?;
                }
                return Err(error);
            }
        }
    }
}

/// The checked lines of an input.
struct Lines<R> {
    input: R,
    codec: Codec,
    /// The number of the last line, from 1.
    number: u64,
    order: LineOrder,
}

impl<R: BufRead> Lines<R> {
    fn new(input: R, codec: Codec) -> Self {
        Self { input, codec, number: 0, order: LineOrder::default() }
    }

    /// Returns the next line, or `None` at the end of the input.
    fn next(&mut self) -> Result<Option<Line>, ImportError> {
        let checked = match read_line(&mut self.input, &mut self.number, self.codec) {
            Ok(Some(line)) => self.order.check(&line).map(|()| Some(line)),
            Ok(None) => self.order.check_end().map(|()| None),
            Err(reason) => Err(reason),
        };
        checked.map_err(|reason| ImportError::BadLine { number: self.number, reason })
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

    let line = serde_json::from_str(text).map_err(|error| explain(text, &error))?;
    check(&line, codec)?;
    Ok(Some(line))
}

/// Explains why a text is no line of an export.
fn explain(text: &str, error: &serde_json::Error) -> String {
    let mut reason = error.to_string().replace(" at line 1 column ", " at column ");

    // The parser blames the syntax if a value is no object with a single field, even in valid JSON.
    let is_json = serde_json::from_str::<IgnoredAny>(text).is_ok();
    if is_json && error.is_syntax() && reason.starts_with("expected") {
        reason = format!(
            "the value near column {} must be an object with exactly one of the fields `text`, `bytes`, \
             `counter`, `set`, `map` and `list`",
            error.column()
        );
    }
    format!("{reason}. An import has one JSON object in each line, such as {EXAMPLE}")
}

/// Checks all changes of a line in advance, so that a bad line changes nothing.
fn check(line: &Line, codec: Codec) -> Result<(), String> {
    if line.values.is_empty() {
        return Err("`values` is empty: remove the line".into());
    }
    if let Some(Number(ttl_ms)) = line.ttl_ms {
        checked_ttl_ms(ttl_ms)?;
    }

    if let Some(Number(ms)) = line.expires_ms
        && !u64::try_from(ms).is_ok_and(|ms| ms >= EXPIRES_MS_MIN)
    {
        return Err(format!(
            "`expires_ms` is {ms}, and must be a time after the year 2000, in milliseconds since 1970. For a \
             value that never expires, remove it and `ttl_ms`"
        ));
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

        for change in changes(line, index, line.expiry_of(index).map(|_| TTL_MS_MAX)) {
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
fn changes(
    line: &Line,
    index: usize,
    ttl_ms: Option<u64>,
) -> Box<dyn Iterator<Item = StoreOp> + '_> {
    let key = || line.key.clone();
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

/// Gives a change the time that it has left. If it has expired since its line was read, only its replacing
/// of the present values remains.
fn with_expiry(
    mut change: StoreOp,
    expiry: Option<Expiry>,
    now_ms: u64,
    replaces: bool,
) -> Option<StoreOp> {
    if matches!(expiry, Some(Expiry::At(ms)) if ms <= now_ms) {
        let StoreOp::Write { key, .. } = change else { return None };
        return replaces.then_some(StoreOp::Delete(key));
    }

    if let Some(ttl_ms) = change.ttl_ms_mut() {
        *ttl_ms = match expiry {
            Some(Expiry::At(ms)) => Some((ms - now_ms).min(TTL_MS_MAX)),
            Some(Expiry::After(ms)) => Some(ms),
            None => None,
        };
    }
    Some(change)
}

fn size(change: &StoreOp) -> usize {
    encoding::size::<Store, _>(change).unwrap_or(PAGE_BYTES)
}

/// The changes for the next update.
struct Batch<'a> {
    /// The changes, whose times to live are set when they are sent.
    changes: Vec<(StoreOp, Option<Expiry>)>,
    bytes: usize,
    bytes_max: usize,
    /// Whether the changes replace the present values of their keys, or are added beside them.
    replaces: bool,
    /// The key and the kind of the last value.
    last: Option<(String, Discriminant<Value>)>,
    /// The last field of that value, if it is a map.
    last_field: Option<String>,
    /// Whether a value of the present key has been written. Until then, all have expired.
    is_key_begun: bool,
    /// Whether an update has been sent.
    has_sent: bool,
    counts: Counts,
    freeze_time: &'a dyn Fn() -> u64,
    send: &'a mut dyn FnMut(StoreOp) -> Result<(), ClientError>,
}

impl Batch<'_> {
    fn add_line(&mut self, line: &Line) -> Result<(), ClientError> {
        self.is_key_begun &= line.continued;

        for (index, value) in line.values.iter().enumerate() {
            let expiry = line.expiry_of(index);
            let kind = (line.key.clone(), mem::discriminant(value));
            if let Some(Expiry::At(ms)) = expiry {
                let left_ms = ms.saturating_sub((self.freeze_time)());
                if left_ms == 0 {
                    self.counts.expired += 1;
                    continue;
                }
                self.counts.shortened += u64::from(left_ms > TTL_MS_MAX);
            }

            // The changes of one update replace each other, unless they add to the same collection.
            let is_first = !mem::replace(&mut self.is_key_begun, true);
            let repeats_field = self.repeats_field(value);
            let adds_to_last = !is_first
                && !value.is_whole()
                && !repeats_field
                && self.last.as_ref() == Some(&kind);
            self.last = Some(kind);
            if !adds_to_last {
                if !is_first || !self.replaces {
                    self.flush()?;
                }
                self.replaces = is_first;
            }
            if repeats_field && !is_first {
                // Their times rank the concurrent writes of a field, so this one needs a later time.
                thread::sleep(Duration::from_millis(1));
            }
            self.counts.keys += u64::from(is_first);

            // A counter or a collection would otherwise keep its present content.
            if is_first && !value.is_whole() {
                self.add(StoreOp::Delete(line.key.clone()), None)?;
            }
            for change in changes(line, index, expiry.map(|_| TTL_MS_MAX)) {
                self.add(change, expiry)?;
            }
        }
        Ok(())
    }

    /// Returns whether a value begins with the field at which the last one has ended. An export lists the
    /// concurrent writes of a field in that way.
    fn repeats_field(&mut self, value: &Value) -> bool {
        let earlier = self.last_field.take();
        let Value::Map(map) = value else { return false };

        self.last_field = map.keys().next_back().cloned();
        earlier.is_some() && earlier.as_ref() == map.keys().next()
    }

    fn add(&mut self, change: StoreOp, expiry: Option<Expiry>) -> Result<(), ClientError> {
        let bytes = size(&change);
        if self.changes.len() == BATCH_LEN_MAX || self.bytes + bytes > self.bytes_max {
            self.flush()?;
        }

        self.changes.push((change, expiry));
        self.bytes += bytes;
        Ok(())
    }

    fn flush(&mut self) -> Result<(), ClientError> {
        self.bytes = 0;
        let now_ms = (self.freeze_time)();
        let changes = self.changes.drain(..);
        let mut changes: Vec<_> = changes
            .filter_map(|(change, expiry)| with_expiry(change, expiry, now_ms, self.replaces))
            .collect();

        let op = match changes.len() {
            0 => return Ok(()),
            _ if !self.replaces => {
                StoreOp::WithContext { context: ReadContext::default(), changes }
            }
            // Send a single change by itself, because the largest value leaves no room for a batch around it.
            1 => changes.remove(0),
            _ => StoreOp::Batch { conditions: Vec::new(), changes },
        };
        self.has_sent = true;
        (self.send)(op)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chinwag_node::{protocol::ServiceVTable, wire::ClusterId};
    use chinwag_proto::membership::Membership;
    use std::{cell::Cell, time::Instant};

    #[test]
    fn concurrent_writes_of_a_field_have_ascending_times() {
        let line = "{\"key\":\"k\",\"values\":[{\"map\":{\"f\":\"v\"}}],\"continued\":true}\n";
        let lines = line.repeat(20).replacen("true", "false", 1);
        let codec = Codec::new(
            ClusterId::new("test", "kv"),
            Membership::new(1),
            ServiceVTable::for_store(),
        );
        let (start, frozen_ms, mut times) = (Instant::now(), Cell::new(0), Vec::new());
        let freeze_time = || {
            frozen_ms.set(start.elapsed().as_millis() as u64);
            frozen_ms.get()
        };
        let mut send = |_| {
            times.push(frozen_ms.get());
            Ok(())
        };

        import(lines.as_bytes(), codec, &freeze_time, &mut send).unwrap();

        assert!(times.len() == 20 && times.is_sorted_by(|a, b| a < b), "{times:?}");
    }

    #[test]
    fn value_that_expires_in_its_batch_only_replaces() {
        let write =
            |ttl_ms| StoreOp::Write { key: "k".into(), value: Blob::Text("v".into()), ttl_ms };
        let sent =
            |now_ms, replaces| with_expiry(write(None), Some(Expiry::At(10)), now_ms, replaces);

        assert_eq!(
            [sent(9, true), sent(10, true), sent(10, false)],
            [Some(write(Some(1))), Some(StoreOp::Delete("k".into())), None]
        );
    }
}
