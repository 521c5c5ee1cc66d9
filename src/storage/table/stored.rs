//! Reads the rows of a table that are on disk. The storage engine supplies their bytes through [`Rows`], and
//! [`Stored`] decodes them.
//!
//! A *snapshot* here is the storage engine's read-only state at one moment, not the snapshot that one replica
//! sends to another.

use crate::{
    service::Encoding,
    storage::table::key::{KEY_BYTES_MAX, Key},
};
use std::{
    any::Any,
    fmt,
    ops::{Bound, Range},
    panic::resume_unwind,
    sync::Arc,
};

/// The initial capacity for an encoded key, which is enough for a request identifier.
const KEY_CAPACITY_BYTES: usize = 40;

/// Encoded keys with their rows, in ascending order.
pub type EncodedRows<'a> = Box<dyn DoubleEndedIterator<Item = (Vec<u8>, Vec<u8>)> + 'a>;

/// Encoded keys in ascending order.
pub type EncodedKeys<'a> = Box<dyn DoubleEndedIterator<Item = Vec<u8>> + 'a>;

/// An immutable snapshot of the encoded rows of all tables.
///
/// A read that fails unwinds with a [`ReadFailure`], so that it cannot look like a missing row.
pub trait Rows: Send + Sync {
    /// Returns the row with this key.
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.range(key.to_vec()..[key, &[0]].concat()).next().map(|(_, row)| row)
    }

    /// Returns the rows with these keys. The caller must pass a range with `start < end`.
    fn range(&self, keys: Range<Vec<u8>>) -> EncodedRows<'_>;

    /// Returns the keys of [`Rows::range`]. A storage engine can override this to avoid reading rows.
    fn keys(&self, keys: Range<Vec<u8>>) -> EncodedKeys<'_> {
        Box::new(self.range(keys).map(|(key, _)| key))
    }

    /// Returns an estimate of the size of all keys and rows, in bytes.
    fn bytes(&self) -> u64;
}

impl fmt::Debug for dyn Rows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "about {} bytes of rows", self.bytes())
    }
}

/// The panic payload of a failed read from disk. A table's methods return no errors, so they unwind instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct ReadFailure {
    /// Names the file, the problem and the remedy.
    text: String,
    /// Whether the rows are intact, so that a later read can succeed.
    pub is_transient: bool,
}

impl ReadFailure {
    /// Returns the failure for a row that is damaged, or that cannot be decoded.
    pub fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_transient: false }
    }

    /// Returns the failure for an error of the system, such as running out of file descriptors.
    pub fn transient(text: String) -> Self {
        Self { text, is_transient: true }
    }

    /// Unwinds to the code that runs the replica, past all code of the service.
    pub fn unwind(self) -> ! {
        resume_unwind(Box::new(self))
    }

    /// Continues to unwind if a caught panic is a failed read. Otherwise returns the payload.
    pub fn pass_on(cause: Box<dyn Any + Send>) -> Box<dyn Any + Send> {
        if cause.is::<Self>() { resume_unwind(cause) } else { cause }
    }
}

/// Decodes a row, or unwinds with a [`ReadFailure`].
pub(crate) type Decode<V> = Arc<dyn Fn(&[u8]) -> V + Send + Sync>;

/// The part of a snapshot that belongs to one table.
pub struct Stored<V> {
    /// The rows of the whole snapshot.
    pub rows: Arc<dyn Rows>,
    /// The beginning of all keys of the table. Its last byte is zero.
    pub prefix: Vec<u8>,
    /// Decodes the value of a row.
    pub decode: Decode<V>,
    /// The encoding of the rows. `None` during a migration, when `decode` converts them from an earlier type
    /// and the next checkpoint must rewrite all of them.
    pub encoding: Option<Encoding>,
}

impl<V> Stored<V> {
    /// Returns a row with its encoded size in bytes.
    pub(super) fn get(&self, key: &(impl Key + ?Sized)) -> Option<(V, usize)> {
        let bytes = self.rows.get(&self.encode(key))?;
        Some(((self.decode)(&bytes), bytes.len()))
    }

    pub(super) fn range<K: Key>(
        &self,
        keys: (Bound<&K>, Bound<&K>),
    ) -> impl DoubleEndedIterator<Item = (K, V)> + use<'_, K, V> {
        let rows = self.encode_range(keys).map(|keys| self.rows.range(keys));
        rows.into_iter().flatten().map(|(key, row)| (self.decode_key(&key), (self.decode)(&row)))
    }

    pub(super) fn keys<K: Key>(
        &self,
        keys: (Bound<&K>, Bound<&K>),
    ) -> impl DoubleEndedIterator<Item = K> + use<'_, K, V> {
        let keys = self.encode_range(keys).map(|keys| self.rows.keys(keys));
        keys.into_iter().flatten().map(|key| self.decode_key(&key))
    }

    /// Returns `None` for an empty range.
    fn encode_range<K: Key>(&self, (start, end): (Bound<&K>, Bound<&K>)) -> Option<Range<Vec<u8>>> {
        let after = |key| [self.encode(key), vec![0]].concat();
        let all = keys_with_prefix(&self.prefix);

        let start = match start {
            Bound::Included(key) => self.encode(key),
            Bound::Excluded(key) => after(key),
            Bound::Unbounded => all.start,
        };
        let end = match end {
            Bound::Included(key) => after(key),
            Bound::Excluded(key) => self.encode(key),
            Bound::Unbounded => all.end,
        };

        (start < end).then_some(start..end)
    }

    /// Encodes a key for a lookup. An oversized key is truncated to one byte more than any stored key, so it
    /// still compares in the same way with all of them.
    fn encode(&self, key: &(impl Key + ?Sized)) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.prefix.len() + KEY_CAPACITY_BYTES);
        bytes.extend_from_slice(&self.prefix);
        key.encode(&mut bytes);
        bytes.truncate(self.prefix.len() + KEY_BYTES_MAX + 1);
        bytes
    }

    fn decode_key<K: Key>(&self, bytes: &[u8]) -> K {
        let mut rest = &bytes[self.prefix.len()..];
        if let Some(key) = K::decode(&mut rest)
            && rest.is_empty()
        {
            return key;
        }

        let name = std::any::type_name::<K>();
        ReadFailure::new(format!(
            "a stored key is not a valid `{name}`. Undo the change of its encoding"
        ))
        .unwind()
    }
}

/// Returns the range of all keys with a prefix whose last byte is zero.
pub fn keys_with_prefix(prefix: &[u8]) -> Range<Vec<u8>> {
    prefix.to_vec()..[&prefix[..prefix.len() - 1], &[1]].concat()
}
