//! Encodes the rows of tables, each by itself and in the encoding of its service. `chinwag-node`
//! decides which rows are written.
//!
//! `storage/table/mod.rs` explains the layers of a table, and documents the traits that are implemented here.

use crate::{
    service::{AppliedUpdate, Datum, Encoding, Service},
    storage::{
        AnyTable, DetachedTable, EncodedChanges, FrozenLayer, Key, ReadFailure, Rows, Stored,
        Table, Tables,
        encoding::{Scope, decode, encode_checked, size},
    },
};
use serde::{Deserialize, Serialize};
use std::{any::Any, fmt, mem, sync::Arc};

/// Maximum number of characters of a key in an error message.
const KEY_PREVIEW_CHARS: usize = 80;

impl Tables<'_> {
    /// Lets the replica keep the rows of a table on disk.
    ///
    /// Each table of a service needs its own name, of at most 200 bytes. Stored rows are found by this name,
    /// so renaming a table requires a new [`Service::VERSION`].
    pub fn add<K: Key + Datum, V: Datum>(&mut self, name: &str, table: &mut Table<K, V>) {
        self.add_fmt(format_args!("{name}"), table);
    }

    /// Does [`Tables::add`] for a name that has several parts.
    #[doc(hidden)]
    pub fn add_fmt<K: Key + Datum, V: Datum>(
        &mut self,
        name: fmt::Arguments<'_>,
        table: &mut Table<K, V>,
    ) {
        (self.visit)(name, &mut Encoded { table, encoding: self.encoding, scope: self.scope });
    }
}

/// A table with the encoding of its rows.
struct Encoded<T> {
    table: T,
    encoding: Encoding,
    scope: Option<&'static dyn Scope>,
}

impl<K: Key + Datum, V: Datum> AnyTable for Encoded<&mut Table<K, V>> {
    fn changes(&self) -> (usize, usize) {
        self.table.changes()
    }

    fn estimate_changed_bytes(&self) -> usize {
        // A row that cannot be encoded is reported by its checkpoint.
        self.table.estimate_changed_bytes(|row| match self.encoding {
            Encoding::Compact => size::<Format<true>, V>(row).unwrap_or(0),
            Encoding::SelfDescribing => size::<Format<false>, V>(row).unwrap_or(0),
        })
    }

    fn freeze(&mut self) -> FrozenLayer {
        self.table.freeze()
    }

    fn rebase(&mut self, frozen: &FrozenLayer, rows: &Arc<dyn Rows>, prefix: &[u8]) {
        self.table.rebase(frozen, stored(self.encoding, self.scope, rows, prefix));
    }

    fn thaw(&mut self) {
        self.table.thaw();
    }

    fn attach(&mut self, rows: &Arc<dyn Rows>, prefix: &[u8], len: usize) {
        *self.table = Table::stored(stored(self.encoding, self.scope, rows, prefix), len);
    }

    fn detach(&mut self) -> Box<dyn DetachedTable> {
        Box::new(Encoded {
            table: mem::take(self.table),
            encoding: self.encoding,
            scope: self.scope,
        })
    }

    fn put_back(&mut self, detached: &dyn DetachedTable) {
        let detached = (detached as &dyn Any).downcast_ref::<Encoded<Table<K, V>>>();
        self.table.clone_from(&detached.expect("a name belongs to one table").table);
    }

    fn verify(&self) -> bool {
        self.table.range(..).count() == self.table.len()
    }
}

impl<K: Key + Datum, V: Datum> DetachedTable for Encoded<Table<K, V>> {
    fn len(&self) -> usize {
        self.table.len()
    }

    fn snapshot(&self, prefix: &[u8]) -> Option<&Arc<dyn Rows>> {
        let stored = self.table.bottom()?;
        (stored.encoding == Some(self.encoding) && stored.prefix == prefix).then_some(&stored.rows)
    }

    fn changes<'a>(&'a self, prefix: &'a [u8]) -> EncodedChanges<'a> {
        let encode = move |key: &K, row: Option<&V>| {
            let mut bytes = prefix.to_vec();
            key.encode(&mut bytes);
            let mut rest = &bytes[prefix.len()..];
            if K::decode(&mut rest).as_ref() != Some(key) || !rest.is_empty() {
                let problem = format!("the key {} differs after decoding", preview(key));
                return (bytes, Some(Err(problem)));
            }

            let row = row.map(|row| {
                in_scope(self.scope, || match self.encoding {
                    Encoding::Compact => encode_checked::<Format<true>, V>(row),
                    Encoding::SelfDescribing => encode_checked::<Format<false>, V>(row),
                })
            });
            (
                bytes,
                row.map(|row| row.map_err(|reason| format!("the row {}: {reason}", preview(key)))),
            )
        };

        if self.snapshot(prefix).is_some() {
            Box::new(self.table.differences().map(move |(key, row)| encode(key, row)))
        } else {
            Box::new(self.table.iter().map(move |(key, row)| encode(&key, Some(&row))))
        }
    }
}

/// Formats a key for an error message, and truncates it.
fn preview(key: &impl Datum) -> String {
    format!("{key:?}").chars().take(KEY_PREVIEW_CHARS).collect()
}

/// Runs code that decodes a row, with the table's version of the service selected: see [`Scope`].
fn in_scope<T>(scope: Option<&'static dyn Scope>, run: impl Fn() -> T) -> T {
    let Some(scope) = scope else { return run() };
    let mut result = None;
    scope.enter(&mut || result = Some(run()));
    result.expect("a scope calls its function")
}

/// Returns the on-disk layer of a table whose rows are stored under `prefix`.
fn stored<V: Datum>(
    encoding: Encoding,
    scope: Option<&'static dyn Scope>,
    rows: &Arc<dyn Rows>,
    prefix: &[u8],
) -> Stored<V> {
    let decode = move |bytes: &[u8]| {
        let row = in_scope(scope, || match encoding {
            Encoding::Compact => decode::<Format<true>, V>(bytes),
            Encoding::SelfDescribing => decode::<Format<false>, V>(bytes),
        });
        row.unwrap_or_else(|reason| {
            ReadFailure::new(format!(
                "a stored row is intact, but this service cannot decode it: {reason}. If a type was changed, \
                 undo the change, or increase `Service::VERSION` and write a migration"
            ))
            .unwind()
        })
    };

    let rows = Arc::clone(rows);
    Stored { rows, prefix: prefix.to_vec(), decode: Arc::new(decode), encoding: Some(encoding) }
}

/// A dummy service that selects an encoding, because the encoding functions take it from a service type.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Format<const IS_COMPACT: bool>;

impl<const IS_COMPACT: bool> Service for Format<IS_COMPACT> {
    const ENCODING: Encoding =
        if IS_COMPACT { Encoding::Compact } else { Encoding::SelfDescribing };
    type Op = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: AppliedUpdate<'_, ()>) {}

    fn answer(&self, (): &()) {}

    /// An upgrade does not write the rows again, so they can come from any compatible version.
    fn fills_defaults() -> bool {
        true
    }
}
