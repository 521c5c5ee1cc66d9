//! Import of JSON lines into the store, for the clients and the HTTP API. `export.rs` defines the lines.

use super::{
    Client,
    export::{Line, Number, Value},
};
use chinwag_node::{session::ClientError, wire::Codec};
use chinwag_proto::{encoding, validate};
use chinwag_services::{BATCH_LEN_MAX, Blob, Context, PAGE_BYTES, Store, StoreOp, checked_ttl_ms};
use serde::Deserialize;
use std::{
    collections::VecDeque,
    io::{self, BufRead},
    iter::{self, Peekable},
    mem,
};

/// The size of the longest escape in JSON for one byte.
const ESCAPE_BYTES: usize = 6;

/// Maximum number of additions for one counter, so that a short line cannot cause updates without end.
const ADDITIONS_MAX: usize = 1 << 20;

/// The reason why an import has ended early. All lines before [`ImportError::line`] have taken effect.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct ImportError {
    /// The line from which the import can continue, counted from 1.
    pub line: u64,
    /// The problem with this line, or with the update that begins there.
    pub problem: ImportProblem,
}

/// The cause of an [`ImportError`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ImportProblem {
    /// The line cannot be read, or the store does not allow its content.
    #[error("{0}")]
    BadLine(String),
    /// A request has failed. If it may take effect, continue with the same client, or when all replicas
    /// answer. Otherwise a counter or a list can get its content twice.
    #[error(transparent)]
    Request(ClientError),
}

impl Client<Store> {
    /// Reads the lines of [`Client::export`] from the number `first_line` on, and returns the number of keys.
    ///
    /// Each key gets the values of its lines in the place of its present ones. Concurrent values stay side by
    /// side. Lines count from 1, and empty ones are skipped.
    pub fn import(&mut self, mut input: impl BufRead, first_line: u64) -> Result<u64, ImportError> {
        self.catch_up().map_err(|error| ImportError::of_request(first_line, error))?;
        let mut import = Import::new(self.connection.session.setup().codec, first_line);
        loop {
            match import.step(|_| Ok(())) {
                Step::Read => {
                    let taken = import.on_input(input.fill_buf());
                    input.consume(taken);
                }
                Step::Send { line, op } => {
                    self.update(op).map_err(|error| ImportError::of_request(line, error))?;
                }
                Step::Done { keys } => return Ok(keys),
                Step::Failed { line, problem } => return Err(ImportError { line, problem }),
            }
        }
    }
}

#[cfg(feature = "tokio")]
impl super::AsyncClient<Store> {
    /// Reads lines as [`Client::import`] does, and returns the number of keys. If the future is dropped, the
    /// lines so far stay imported, and the last collection can be incomplete.
    pub async fn import(
        &self,
        input: impl tokio::io::AsyncBufRead,
        first_line: u64,
    ) -> Result<u64, ImportError> {
        use std::{future::poll_fn, pin::pin};

        self.catch_up().await.map_err(|error| ImportError::of_request(first_line, error))?;
        let mut input = pin!(input);
        let mut import = Import::new(self.codec(), first_line);
        loop {
            match import.step(|_| Ok(())) {
                Step::Read => {
                    let read = poll_fn(|context| {
                        input.as_mut().poll_fill_buf(context).map(|bytes| import.on_input(bytes))
                    });
                    let taken = read.await;
                    input.as_mut().consume(taken);
                }
                Step::Send { line, op } => {
                    self.update(op).await.map_err(|error| ImportError::of_request(line, error))?;
                }
                Step::Done { keys } => return Ok(keys),
                Step::Failed { line, problem } => return Err(ImportError { line, problem }),
            }
        }
    }
}

impl ImportError {
    fn of_request(line: u64, error: ClientError) -> Self {
        Self { line, problem: ImportProblem::Request(error) }
    }
}

/// The decisions of an import, without I/O. It holds one line and one update. `P` is the type of a problem.
pub struct Import<P> {
    codec: Codec,
    first_line: u64,
    /// The line that is being read, and its number.
    text: Vec<u8>,
    number: u64,
    is_input_over: bool,
    /// The first line of the present key. An import from there replaces the key, so it repeats no element.
    key_line: u64,
    keys: u64,
    /// The remaining values of the last line.
    parts: VecDeque<Part>,
    batch: Batch,
    /// The problem with the line `number`, which is reported after the changes of the earlier lines are sent.
    problem: Option<P>,
}

/// The next task for the owner of an [`Import`].
#[derive(Debug)]
pub enum Step<P> {
    /// Call [`Import::on_input`].
    Read,
    /// Send an update. If it fails, a new import can continue at `line`.
    Send {
        /// The number of the first line that the update covers.
        line: u64,
        /// The update.
        op: StoreOp,
    },
    /// All lines have taken effect.
    Done {
        /// The number of imported keys.
        keys: u64,
    },
    /// The lines before `line` have taken effect.
    Failed {
        /// The number of the line at which a new import can continue.
        line: u64,
        /// The reason for the failure.
        problem: P,
    },
}

/// Changes are made one by one, because each has a copy of the key.
type Changes = Box<dyn Iterator<Item = StoreOp> + Send>;

/// The remaining changes for one value of a line.
struct Part {
    changes: Peekable<Changes>,
    /// Whether the value comes beside earlier ones of its key. It then needs updates of its own, because the
    /// changes of one update replace each other.
    is_further: bool,
}

/// The changes for the next update.
#[derive(Default)]
struct Batch {
    changes: Vec<StoreOp>,
    bytes: usize,
    /// Whether the changes must replace nothing.
    is_further: bool,
    /// The first line of the first key.
    line: u64,
}

/// The part of a line before `first_line` that tells where its key begins.
#[derive(Deserialize)]
struct Skipped {
    continued: bool,
}

impl<P: From<ImportProblem>> Import<P> {
    /// Begins an import that skips the lines before `first_line`, for a cluster with the limits of `codec`.
    pub fn new(codec: Codec, first_line: u64) -> Self {
        Self {
            codec,
            first_line,
            text: Vec::new(),
            number: 1,
            is_input_over: false,
            key_line: 1,
            keys: 0,
            parts: VecDeque::new(),
            batch: Batch::default(),
            problem: None,
        }
    }

    /// Returns the next task. `admit` can refuse the key of a line.
    pub fn step(&mut self, admit: impl Fn(&str) -> Result<(), P>) -> Step<P> {
        if self.has_line() {
            match self.take_line(admit) {
                Ok(()) => self.number += 1,
                Err(problem) => self.stop(problem),
            }
        }
        let is_full = self.fill_batch();
        if !is_full && !self.is_input_over {
            return Step::Read;
        }
        let Batch { changes, line, is_further, .. } = mem::take(&mut self.batch);
        if is_further {
            return Step::Send {
                line,
                op: StoreOp::WithContext { context: Context::default(), changes },
            };
        }
        // The largest value does not fit into a batch.
        match <[_; 1]>::try_from(changes) {
            Ok([op]) => Step::Send { line, op },
            Err(changes) if !changes.is_empty() => {
                Step::Send { line, op: StoreOp::Batch { conditions: Vec::new(), changes } }
            }
            Err(_) => match self.problem.take() {
                Some(problem) => Step::Failed { line: self.number.max(self.first_line), problem },
                None if self.is_skipping() => {
                    let reason = format!("the input ends with line {}", self.number - 1);
                    Step::Failed {
                        line: self.first_line,
                        problem: ImportProblem::BadLine(reason).into(),
                    }
                }
                None => Step::Done { keys: self.keys },
            },
        }
    }

    /// Takes bytes up to the end of a line, and returns their number. An empty slice ends the input.
    pub fn on_input(&mut self, input: io::Result<&[u8]>) -> usize {
        // A line of an export has the values of one answer, and a key that is shorter than a page.
        let bytes_max = ESCAPE_BYTES * (self.codec.answer_bytes_max() + PAGE_BYTES);
        let reason = match input.map(|bytes| bytes.split_inclusive(|byte| *byte == b'\n').next()) {
            Ok(None) => {
                self.is_input_over = true;
                return 0;
            }
            Ok(Some(part)) if self.text.len() + part.len() <= bytes_max => {
                self.text.extend_from_slice(part);
                return part.len();
            }
            // The last byte is enough to find the end of the line.
            Ok(Some(part)) if self.is_skipping() => {
                self.text = Vec::from_iter(part.last().copied());
                return part.len();
            }
            Ok(Some(_)) => format!("the line has more than {bytes_max} bytes: divide it"),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return 0,
            Err(error) => format!("cannot read: {error}"),
        };
        self.stop(ImportProblem::BadLine(reason).into());
        0
    }

    /// Ends the import before the line that is being read.
    pub fn stop(&mut self, problem: P) {
        self.text = Vec::new();
        self.is_input_over = true;
        self.problem = Some(problem);
    }

    /// Returns the bytes of the line that is being read.
    #[cfg(feature = "http")]
    pub fn text(&self) -> &[u8] {
        &self.text
    }

    /// Returns whether a line is complete, so that the next step parses it.
    pub fn has_line(&self) -> bool {
        self.text.last().is_some_and(|last| *last == b'\n' || self.is_input_over)
    }

    /// Returns whether the line that is being read comes before the first line to import.
    pub fn is_skipping(&self) -> bool {
        self.number < self.first_line
    }

    fn take_line(&mut self, admit: impl Fn(&str) -> Result<(), P>) -> Result<(), P> {
        let text = mem::take(&mut self.text);
        let text = text.trim_ascii_end();
        if text.is_empty() {
            return Ok(());
        }
        if self.is_skipping() {
            if !serde_json::from_slice(text).is_ok_and(|Skipped { continued }| continued) {
                self.key_line = self.number;
            }
            return Ok(());
        }
        let line: Line = serde_json::from_slice(text).map_err(|error| {
            ImportProblem::BadLine(error.to_string().replace(" at line 1 column ", " at column "))
        })?;
        admit(&line.key)?;
        if !line.continued {
            self.key_line = self.number;
            self.keys += 1;
        }
        self.parts = parts(line, self.codec).map_err(ImportProblem::BadLine)?;
        Ok(())
    }

    /// Moves changes into the batch, and returns whether it is full.
    fn fill_batch(&mut self) -> bool {
        let bytes_max = PAGE_BYTES.min(self.codec.request_bytes_max() / 2);
        let batch = &mut self.batch;
        while let Some(Part { changes, is_further }) = self.parts.front_mut() {
            while let Some(change) = changes.peek() {
                let bytes = size(change);
                if batch.changes.is_empty() {
                    batch.line = self.key_line;
                    batch.is_further = *is_further;
                } else if batch.changes.len() == BATCH_LEN_MAX
                    || batch.bytes + bytes > bytes_max
                    || batch.is_further != *is_further
                {
                    return true;
                }
                batch.changes.extend(changes.next());
                batch.bytes += bytes;
            }
            self.parts.pop_front();
            if batch.is_further {
                return true;
            }
        }
        batch.bytes >= bytes_max
    }
}

/// Returns the changes for the values of a line. It checks all values first, so that a bad line changes
/// nothing.
fn parts(line: Line, codec: Codec) -> Result<VecDeque<Part>, String> {
    let Line { key, values, ttl_ms, continued } = line;
    let last = values.last().ok_or("`values` is empty: remove the line")?;
    if ttl_ms.is_some() && !last.can_expire() {
        return Err("only texts and bytes expire: remove `ttl_ms`".into());
    }
    let ttl_ms = ttl_ms.map(|Number(ms)| checked_ttl_ms(ms)).transpose()?;
    let count = values.len();
    let part = |(index, value)| {
        let is_further = continued || index > 0;
        let changes =
            changes(key.clone(), value, ttl_ms.filter(|_| index + 1 == count), is_further, codec)?;
        Ok(Part { changes: changes.peekable(), is_further })
    };
    values.into_iter().enumerate().map(part).collect()
}

/// Returns the changes for one value, after a check of the largest ones.
fn changes(
    key: String,
    value: Value,
    ttl_ms: Option<u64>,
    is_further: bool,
    codec: Codec,
) -> Result<Changes, String> {
    let delete = (!is_further && !value.can_expire()).then(|| StoreOp::Delete(key.clone()));
    let check = |change| checked(change, codec);
    let only = |change| check(change).map(|change| Box::new(iter::once(change)));
    let longest =
        |all: &[String]| all.iter().max_by_key(|text| text.len()).cloned().unwrap_or_default();
    check(StoreOp::Add { key: key.clone(), amount: 0 })?;
    let changes: Changes = match value {
        // `Put` is shorter than `Write`, so it has room for every text that was stored.
        Value::Text(value) if ttl_ms.is_none() => only(StoreOp::Put { key, value })?,
        Value::Text(text) => only(StoreOp::Write { key, value: Blob::Text(text), ttl_ms })?,
        Value::Bytes(bytes) => only(StoreOp::Write { key, value: Blob::Bytes(bytes), ttl_ms })?,
        Value::Counter(Number(sum)) => {
            Box::new(amounts(sum)?.map(move |amount| StoreOp::Add { key: key.clone(), amount }))
        }
        Value::Set(set) => {
            let insert = move |element| StoreOp::Insert { key: key.clone(), element };
            check(insert(longest(&set)))?;
            Box::new(set.into_iter().map(insert))
        }
        Value::Map(map) => {
            let set = move |(field, value)| StoreOp::SetField { key: key.clone(), field, value };
            let longest_name = map.iter().max_by_key(|(field, _)| field.len());
            let largest = map.iter().max_by_key(|(field, value)| field.len() + value.len());
            for (field, value) in longest_name.into_iter().chain(largest) {
                check(set((field.clone(), value.clone())))?;
            }
            Box::new(map.into_iter().map(set))
        }
        Value::List(list) => {
            let push = move |value| StoreOp::Push { key: key.clone(), value };
            check(push(longest(&list)))?;
            Box::new(list.into_iter().map(push))
        }
    };
    Ok(Box::new(delete.into_iter().chain(changes)))
}

fn checked(change: StoreOp, codec: Codec) -> Result<StoreOp, String> {
    validate::<Store>(&change)?;
    let bytes = size(&change);
    let bytes_max = codec.request_bytes_max();
    if bytes > bytes_max {
        return Err(format!(
            "a value has {bytes} bytes with its key, and an update can have {bytes_max}: shorten it, or \
             raise `value_bytes_max`"
        ));
    }
    Ok(change)
}

fn size(change: &StoreOp) -> usize {
    encoding::size::<Store, _>(change).unwrap_or(PAGE_BYTES)
}

/// Divides the value of a counter into additions.
fn amounts(sum: i128) -> Result<impl Iterator<Item = i64>, String> {
    let step = if sum < 0 { -i64::MAX } else { i64::MAX };
    let steps = usize::try_from(sum / i128::from(step)).ok().filter(|steps| *steps < ADDITIONS_MAX);
    let steps = steps.ok_or_else(|| {
        format!("the counter {sum} is too large: divide it among continued lines")
    })?;
    let rest =
        i64::try_from(sum % i128::from(step)).expect("a remainder is smaller than its divisor");
    Ok(iter::repeat_n(step, steps).chain([rest]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::export::Export;
    use chinwag_node::{protocol::ServiceTable, wire::ClusterId};
    use chinwag_proto::{AppliedUpdate, Membership, RequestId, Service, Timestamp};
    use serde_json::json;

    fn codec() -> Codec {
        Codec::new(ClusterId(7), Membership::of(1), ServiceTable::of::<Store>())
            .with_value_bytes_max(16 << 10)
    }

    /// Returns the updates with their lines, and the number of keys or the bad line.
    fn run(lines: &[String], first_line: u64) -> (Vec<(u64, StoreOp)>, Result<u64, u64>) {
        let text = lines.join("\n");
        let mut input = io::BufReader::with_capacity(7, text.as_bytes());
        let mut import = Import::<ImportProblem>::new(codec(), first_line);
        let mut updates = Vec::new();
        loop {
            match import.step(|_| Ok(())) {
                Step::Read => {
                    let taken = import.on_input(input.fill_buf());
                    input.consume(taken);
                }
                Step::Send { line, op } => updates.push((line, op)),
                Step::Done { keys } => return (updates, Ok(keys)),
                Step::Failed { line, .. } => return (updates, Err(line)),
            }
        }
    }

    fn line(value: serde_json::Value) -> String {
        json!({ "key": "k", "values": [value] }).to_string()
    }

    #[test]
    fn failed_import_continues_at_the_first_line_of_its_key() {
        let list = line(json!({ "list": ["x".repeat(16_000)] }));
        let continued = list.replacen('{', r#"{"continued":true,"#, 1);
        let lines = [String::new(), list, continued.clone(), continued];

        let last = [1, 4].map(|first_line| run(&lines, first_line).0.pop().unwrap().0);

        assert_eq!(last, [2, 2]);
    }

    #[test]
    fn import_cannot_begin_beyond_its_input() {
        let lines = [line(json!({ "text": "x" }))];

        assert_eq!([2, 3].map(|first_line| run(&lines, first_line).1), [Ok(0), Err(3)]);
    }

    #[test]
    fn updates_fit_the_smallest_limit() {
        let list = line(json!({ "list": vec!["x".repeat(1_000); 70] }));
        let counter = line(json!({ "counter": (i128::from(i64::MAX) * 2_000).to_string() }));

        let (updates, result) = run(&[list, counter], 1);

        assert_eq!(result, Ok(2));
        assert_eq!(updates.iter().flat_map(|(_, op)| op.changes()).count(), 71 + 2_002);
        assert!(updates.into_iter().all(|(_, op)| checked(op, codec()).is_ok()));
    }

    #[test]
    fn bad_line_changes_nothing() {
        let name = "x".repeat(17_000);
        let text = "x".repeat(30_000);
        let put = StoreOp::Put { key: "k".into(), value: "ok".into() };

        for bad in [
            line(json!({ "set": ["a", name] })),
            line(json!({ "list": ["a", text] })),
            line(json!({ "map": { "a": text, "bb": "" } })),
            line(json!({ "map": { "a": text[..18_000], &name: "" } })),
            line(json!({ "counter": i128::MAX.to_string() })),
            " ".repeat(700_000),
        ] {
            let result = run(&[line(json!({ "text": "ok" })), bad], 1);

            assert_eq!(result, (vec![(1, put.clone())], Err(2)));
        }
    }

    #[test]
    fn overlong_line_can_be_skipped() {
        let put = StoreOp::Put { key: "k".into(), value: "ok".into() };

        let result = run(&["x".repeat(700_000), line(json!({ "text": "ok" }))], 2);

        assert_eq!(result, (vec![(2, put)], Ok(1)));
    }

    #[test]
    fn failed_batch_continues_at_its_first_key() {
        let (updates, _) = run(&["a", "b"].map(|text| line(json!({ "text": text }))), 1);

        assert_eq!(Vec::from_iter(updates.iter().map(|(line, _)| *line)), [1]);
    }

    #[test]
    fn time_to_live_is_kept_or_refused() {
        let timed = |value| [line(value).replacen('{', r#"{"ttl_ms":5,"#, 1)];
        let write =
            StoreOp::Write { key: "k".into(), value: Blob::Bytes(vec![0]), ttl_ms: Some(5) };

        let results = [json!({ "bytes": "AA==" }), json!({ "counter": 1 })]
            .map(|value| run(&timed(value), 1));

        assert_eq!(results, [(vec![(1, write)], Ok(1)), (Vec::new(), Err(1))]);
    }

    #[test]
    fn export_of_an_import_has_the_same_concurrent_values() {
        let list = |letter: &str| json!({ "list": [letter.repeat(9_000), "z".repeat(9_000)] });
        let lines = [
            r#"{"key":"k","values":[{"counter":"2"},{"set":["e"]},{"text":"b"}],"ttl_ms":"5"}"#
                .into(),
            r#"{"key":"k","values":[{"text":"a\u2028"},{"bytes":"AA=="}],"continued":true}"#.into(),
            format!(r#"{{"key":"l","values":[{{"map":{{"f":"x"}}}},{}]}}"#, list("x")),
        ];
        let mut store = Store::default();

        for (number, (_, op)) in (1..).zip(run(&lines, 1).0) {
            let [prev, ts] = &[number - 1, number].map(|count| Timestamp::from_iter([count]));
            let id = RequestId::in_model(9 - number, 0);
            store.apply(AppliedUpdate { op: &op, id, prev, ts, time_ms: 0 });
        }

        let mut export = Export::new("");
        let exported = export.on_answer(store.answer(&export.query().unwrap()));
        assert_eq!(String::from_utf8(exported).unwrap(), lines.join("\n") + "\n");
    }

    #[test]
    fn error_has_the_negative_time_to_live() {
        let line =
            serde_json::from_str(r#"{"key":"k","values":[{"text":""}],"ttl_ms":-5}"#).unwrap();

        let reason = parts(line, codec()).err().unwrap();

        assert!(reason.starts_with("the time to live is -5 ms"), "{reason}");
    }
}
