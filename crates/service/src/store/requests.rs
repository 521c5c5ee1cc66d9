//! The operations, queries and answers of the store, as clients send and receive them. `mod.rs` executes
//! them.
//!
//! Most operations are *causal*: one replica accepts them, and gossip spreads them. Conditions and locks are
//! *ordered*: they go through consensus, whose leader can decline them.

use super::{
    Changes, Condition, ElementPage, Elements, Eviction, Expired, Fold, PAGE_BYTES, Page,
    PagedQuery, PartPage, Parts, ReadContext, Version,
};
use crate::crdt::{Expiry, Place};
use serde::{Deserialize, Deserializer, Serialize, de};
use std::collections::BTreeMap;

/// An update of a [`Store`](super::Store).
///
/// An update replaces or deletes only the values that it has *seen*, which are those that its replica had
/// when the call began. Values of concurrent updates survive.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum StoreOp {
    /// Writes a text.
    Put {
        /// The key.
        key: String,
        /// The new text.
        value: String,
    },
    /// Deletes a key.
    Delete(String),
    /// Adds to a counter.
    Add {
        /// The key of the counter.
        key: String,
        /// The number to add, which may be negative.
        amount: i64,
        /// The time after which this addition leaves the sum, as in [`StoreOp::Write`].
        #[serde(default)]
        ttl_ms: Option<u64>,
    },
    /// Adds an element to a set.
    Insert {
        /// The key of the set.
        key: String,
        /// The new element.
        element: String,
        /// The time after which this write expires, as in [`StoreOp::Write`].
        #[serde(default)]
        ttl_ms: Option<u64>,
    },
    /// Removes an element from a set.
    Remove {
        /// The key of the set.
        key: String,
        /// The element.
        element: String,
    },
    /// Writes a field of a map. After concurrent writes, all replicas show the same winner.
    SetField {
        /// The key of the map.
        key: String,
        /// The name of the field.
        field: String,
        /// The new text.
        value: String,
        /// The time after which this write expires, as in [`StoreOp::Write`].
        #[serde(default)]
        ttl_ms: Option<u64>,
    },
    /// Deletes a field of a map.
    DeleteField {
        /// The key of the map.
        key: String,
        /// The name of the field.
        field: String,
    },
    /// Adds an element at the end of a list.
    Push {
        /// The key of the list.
        key: String,
        /// The new element.
        value: String,
        /// The time after which this write expires, as in [`StoreOp::Write`].
        #[serde(default)]
        ttl_ms: Option<u64>,
    },
    /// Adds an element between two others of a list, which must be adjacent.
    PushBetween {
        /// The key of the list.
        key: String,
        /// The new element.
        value: String,
        /// The place of the new element's predecessor, or `None` if `before` is the first element.
        after: Option<Box<Place>>,
        /// The place of the new element's successor, or `None` if `after` is the last element.
        before: Option<Box<Place>>,
        /// The time after which this write expires, as in [`StoreOp::Write`].
        #[serde(default)]
        ttl_ms: Option<u64>,
    },
    /// Removes an element from a list.
    Pull {
        /// The key of the list.
        key: String,
        /// The place of the element, as the answer shows it.
        place: Box<Place>,
    },
    /// Changes a text only if the key has the expected value.
    ///
    /// If several clients race to replace the same value, one of them succeeds. The operation needs a quorum:
    /// see [`Order::Forced`](chinwag_proto::service::Order::Forced).
    CompareAndSet {
        /// The key.
        key: String,
        /// The text that must be the key's only value, or `None` if the key must have no value.
        #[serde(default)]
        expected: Option<String>,
        /// The new text, or `None` to delete the key. JSON requires this field, so that omitting it cannot
        /// delete a key by accident.
        #[serde(deserialize_with = "Option::deserialize")]
        value: Option<String>,
    },
    /// The leader's decision that a condition on this key has failed. It replaces the requested update, and
    /// changes nothing.
    Unexpected(String),
    /// Writes a text or bytes, which can expire.
    Write {
        /// The key.
        key: String,
        /// The new value.
        value: Blob,
        /// The time to live in milliseconds, from 1 to [`TTL_MS_MAX`]. `None`: the value never expires.
        #[serde(default)]
        ttl_ms: Option<u64>,
    },
    /// Deletes the keys that begin with this text, which must not be empty.
    DeletePrefix(String),
    /// Makes several changes atomically: a query shows either all of them or none.
    ///
    /// A batch with conditions needs a quorum, and is declined unless all conditions hold.
    Batch {
        /// At most [`BATCH_LEN_MAX`] conditions.
        #[serde(default)]
        conditions: Vec<Condition>,
        /// At most [`BATCH_LEN_MAX`] causal operations other than batches. They take effect in this order.
        #[serde(default)]
        changes: Vec<StoreOp>,
    },
    /// Removes values whose time to live has run out. Only members issue this causal update, never clients.
    Expire(Expiry<Expired>),
    /// Ends leases that were not renewed in time. Only the consensus leader issues this update.
    #[doc(hidden)]
    Evict(Vec<Eviction>),
    /// Starts a round of counter compaction: see [`Fold`]. Only the consensus leader issues this update.
    #[doc(hidden)]
    BeginFolds,
    /// Replaces old additions to a counter by their sum. Only the consensus leader issues this update.
    #[doc(hidden)]
    Fold(Box<Fold>),
    /// Deletes all keys.
    DeleteAll,
    /// Makes changes as a batch does, but replaces only the values that an earlier read has seen.
    WithContext {
        /// The context of that read.
        context: ReadContext,
        /// The changes, as in a [`StoreOp::Batch`].
        changes: Vec<StoreOp>,
    },
    /// Joins the queue of a lock, or renews the client's lease on its place there. Applications usually send
    /// this ordered update through `Lease`.
    ///
    /// The values of the key are the queue, and the first one is the holder. The update is declined if the
    /// queue has [`LOCK_QUEUE_MAX`](super::LOCK_QUEUE_MAX) other clients.
    Lock {
        /// The key of the lock.
        key: String,
        /// A unique name for this client.
        holder: String,
        /// The time after which the place expires, in milliseconds.
        ttl_ms: u64,
        /// The fencing token, which is the position of the ordered update with which the client joined the
        /// queue. If it is given, the update is declined unless the client holds the lock with this token. If
        /// it is omitted and the client is already in the queue, the leader fills it in for the outcome.
        #[serde(default)]
        fence: Option<u64>,
    },
    /// Releases a lock, or leaves its queue. This ordered update is declined if the client is not in the
    /// queue.
    Unlock {
        /// The key of the lock.
        key: String,
        /// The name under which the client has requested the lock.
        holder: String,
    },
}

/// Maximum number of changes in a [`StoreOp::Batch`], of its conditions, and of the keys in a
/// [`StoreQuery::Read`].
pub const BATCH_LEN_MAX: usize = 1_000;

/// Maximum time to live, in milliseconds: ten years.
pub const TTL_MS_MAX: u64 = 3_653 * 86_400_000;

/// A value that is written as a whole.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Blob {
    /// A text.
    Text(String),
    /// Any bytes. In JSON, they are Base64 with padding.
    Bytes(#[serde(with = "binary")] Vec<u8>),
}

impl Blob {
    pub(super) fn is_text(&self, text: &str) -> bool {
        matches!(self, Self::Text(own) if own == text)
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Bytes(bytes) => bytes.len(),
        }
    }
}

impl From<Blob> for StoreValue {
    fn from(blob: Blob) -> Self {
        match blob {
            Blob::Text(text) => Self::Text(text),
            Blob::Bytes(bytes) => Self::Bytes(bytes),
        }
    }
}

/// Writes bytes as Base64 in JSON.
pub mod binary {
    use base64::{Engine, engine};
    use serde::{Deserialize, Deserializer, Serializer, de};

    // The library has vector instructions only for these processors.
    cfg_select! {
        any(target_arch = "x86_64", all(target_arch = "aarch64", target_feature = "neon")) => {
            static ENGINE: std::sync::LazyLock<engine::Simd> =
                std::sync::LazyLock::new(|| engine::Simd::standard(engine::general_purpose::PAD));
        }
        _ => {
            static ENGINE: engine::GeneralPurpose = engine::general_purpose::STANDARD;
        }
    }

    /// Writes bytes: as Base64 in a human-readable format, and unchanged in all others.
    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return serializer.serialize_str(&ENGINE.encode(bytes));
        }
        serializer.serialize_bytes(bytes)
    }

    /// Reads the bytes that [`serialize`] has written.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        if deserializer.is_human_readable() {
            let wrong = |error| de::Error::custom(format!("bytes must be Base64: {error}"));
            return ENGINE.decode(String::deserialize(deserializer)?).map_err(wrong);
        }
        serde_bytes::deserialize(deserializer)
    }
}

impl StoreOp {
    /// Returns the individual changes of this operation: the contents of a batch, or else the operation
    /// itself. Operations that only replicas issue have none.
    pub fn changes(&self) -> &[Self] {
        match self {
            Self::Batch { changes, .. } | Self::WithContext { changes, .. } => changes,
            Self::Expire(_)
            | Self::Evict(_)
            | Self::BeginFolds
            | Self::Fold(_)
            | Self::Unexpected(_) => &[],
            _ => std::slice::from_ref(self),
        }
    }

    /// Returns the key or the prefix that the operation changes. It is empty if there can be several: see
    /// [`Service::keys_of_update`](chinwag_proto::service::Service::keys_of_update).
    pub fn key(&self) -> &str {
        match self {
            Self::Batch { .. }
            | Self::WithContext { .. }
            | Self::DeleteAll
            | Self::Expire(_)
            | Self::Evict(_)
            | Self::BeginFolds => "",
            Self::Fold(fold) => fold.key(),
            Self::DeletePrefix(key)
            | Self::Write { key, .. }
            | Self::Delete(key)
            | Self::Unexpected(key)
            | Self::CompareAndSet { key, .. }
            | Self::Put { key, .. }
            | Self::Add { key, .. }
            | Self::Insert { key, .. }
            | Self::Remove { key, .. }
            | Self::SetField { key, .. }
            | Self::DeleteField { key, .. }
            | Self::Push { key, .. }
            | Self::PushBetween { key, .. }
            | Self::Lock { key, .. }
            | Self::Unlock { key, .. }
            | Self::Pull { key, .. } => key,
        }
    }

    /// Returns the time to live of the value that this operation writes, in milliseconds.
    pub fn ttl_ms(&self) -> Option<u64> {
        match self {
            Self::Write { ttl_ms, .. }
            | Self::Add { ttl_ms, .. }
            | Self::Insert { ttl_ms, .. }
            | Self::SetField { ttl_ms, .. }
            | Self::Push { ttl_ms, .. }
            | Self::PushBetween { ttl_ms, .. } => *ttl_ms,
            Self::Lock { ttl_ms, .. } => Some(*ttl_ms),
            _ => None,
        }
    }

    /// Returns the time to live for changing it, if this operation writes a value that can have one.
    #[doc(hidden)]
    pub fn ttl_ms_mut(&mut self) -> Option<&mut Option<u64>> {
        match self {
            Self::Write { ttl_ms, .. }
            | Self::Add { ttl_ms, .. }
            | Self::Insert { ttl_ms, .. }
            | Self::SetField { ttl_ms, .. }
            | Self::Push { ttl_ms, .. }
            | Self::PushBetween { ttl_ms, .. } => Some(ttl_ms),
            _ => None,
        }
    }

    /// Returns the prefix that a `DeletePrefix` deletes, the empty prefix for `DeleteAll`, and otherwise
    /// `None`.
    #[doc(hidden)]
    pub fn deleted_prefix(&self) -> Option<&str> {
        matches!(self, Self::DeletePrefix(_) | Self::DeleteAll).then(|| self.key())
    }

    /// Returns the conditions and the changes of a batch with the same effect.
    #[doc(hidden)]
    pub fn into_parts(self) -> (Vec<Condition>, Vec<Self>) {
        match self {
            Self::Batch { conditions, changes } => (conditions, changes),
            Self::CompareAndSet { key, expected, value } => {
                let condition = match expected {
                    Some(value) => Condition::Equals { key: key.clone(), value },
                    None => Condition::Absent(key.clone()),
                };
                let change = match value {
                    Some(value) => Self::Put { key, value },
                    None => Self::Delete(key),
                };
                (vec![condition], vec![change])
            }
            other => (Vec::new(), vec![other]),
        }
    }

    /// Adds a condition, which is tested before any others. The resulting update needs consensus.
    pub fn only_if(self, condition: Condition) -> Self {
        let (mut conditions, changes) = self.into_parts();
        conditions.insert(0, condition);
        Self::Batch { conditions, changes }
    }

    /// Returns an update that replaces only the values which the read with this context has seen. The store
    /// refuses it if it has a condition.
    pub fn with_context(self, context: ReadContext) -> Self {
        let changes = match self {
            Self::Batch { conditions, changes } if conditions.is_empty() => changes,
            other => vec![other],
        };
        Self::WithContext { context, changes }
    }
}

/// A query of a [`Store`](super::Store).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreQuery {
    /// The value of this key, which is the same at all replicas with the same updates.
    ///
    /// Of concurrent texts or bytes, it is the latest. These win over a concurrent list, map, set and
    /// counter, in this order. The value of a lock is its holder. [`StoreValue::TooLarge`] replaces a set,
    /// map or list that has more than 65,536 elements or does not fit into an answer.
    Get(String),
    /// The keys of a page.
    Keys(Page),
    /// The keys of a page, with their values.
    Entries(Page),
    /// A page of the set, map or list of one key, and the number of all its elements. The query fails if the
    /// key has another kind of value.
    Elements(ElementPage),
    /// One element of a set or one field of a map. The answer is a set or map with only that element, or is
    /// empty if there is no such element. The query fails if the key has another kind of value.
    Element {
        /// The key of the set or map.
        key: String,
        /// The element, or the name of the field.
        name: String,
    },
    /// An atomic read of several keys, with their versions. The answer leaves out keys without a value. A
    /// query can have at most [`BATCH_LEN_MAX`] keys.
    ///
    /// [`StoreValue::TooLarge`] replaces only collections and concurrent values. If the other values exceed
    /// one answer, the query fails.
    Read(#[serde(deserialize_with = "deserialize_limited_keys")] Vec<String>),
    /// The keys of a page, with their values, versions and times to live.
    Scan(Page),
    /// The keys that begin with this text, for a subscriber that keeps a copy of them. The subscriber gets
    /// [`StoreAnswer::Changes`]: all keys in pages, and then the changed ones. Outside a subscription, this
    /// is a [`StoreQuery::Scan`] of the prefix.
    Changes(String),
    /// All concurrent values of this key, or the queue of a lock. If they exceed one answer,
    /// [`StoreValue::TooLarge`] stands for all but the latest, and [`super::Cursor::before_values`] reads
    /// them.
    Lookup(String),
    /// A page of keys or elements in descending order, such as the last entries of a list. It starts at the
    /// end, or else below its `after`.
    Backward(PagedQuery),
    /// The number of elements of the set, map or list of one key. The query fails if the key has another kind
    /// of value.
    Length(String),
    /// All data under a prefix, page by page, with the time at which each part expires.
    Parts(PartPage),
}

/// Deserializes the keys of a query and limits their number, because a replica compares each update with all
/// keys of its subscribers.
fn deserialize_limited_keys<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<String>, D::Error> {
    let keys = Vec::deserialize(deserializer)?;
    StoreQuery::check_keys(&keys).map_err(de::Error::custom)?;
    Ok(keys)
}

impl StoreQuery {
    /// Checks that a [`StoreQuery::Read`] can have these keys. The error is a message for the user.
    #[doc(hidden)]
    pub fn check_keys(keys: &[String]) -> Result<(), String> {
        let len = keys.len();
        if len <= BATCH_LEN_MAX {
            return Ok(());
        }
        Err(format!(
            "the query has {len} keys, and the store allows {BATCH_LEN_MAX}: divide it, or use a prefix"
        ))
    }
}

/// The result of a [`StoreQuery`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreAnswer {
    /// The values of a key, with the latest one last. There are several after concurrent writes, and none if
    /// the key is absent.
    Values(Vec<StoreValue>),
    /// The keys, in the order of the query.
    Keys(Vec<String>),
    /// The keys with their values, in the order of the query.
    Entries(Vec<(String, Vec<StoreValue>)>),
    /// A page of the elements of one key.
    Elements(Elements),
    /// Keys with their versions, in the order of the query.
    Items(Vec<Item>),
    /// The changes for a subscriber of [`StoreQuery::Changes`].
    Changes(Changes),
    /// The answer to [`StoreQuery::Get`]. `None` if the key has no value.
    Value(Option<StoreValue>),
    /// The answer to [`StoreQuery::Length`].
    Length(u64),
    /// The answer to [`StoreQuery::Parts`].
    Parts(Parts),
}

/// A key with its values and its version.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Item {
    /// The key.
    pub key: String,
    /// The version, for a [`Condition`].
    pub version: Version,
    /// At least one value, as in [`StoreAnswer::Values`].
    pub values: Vec<StoreValue>,
    /// The time to live of the last text or bytes, in milliseconds. It does not count down.
    pub ttl_ms: Option<u64>,
    /// The times to live of the texts and bytes before the last value. Empty if none of them expires.
    pub earlier_ttls_ms: Vec<Option<u64>>,
    /// Whether an addition or an element expires. [`StoreQuery::Elements`] returns their times to live.
    pub has_expiring_parts: bool,
}

impl Item {
    pub(super) fn bytes(&self) -> usize {
        self.key.len() + self.values.iter().map(StoreValue::bytes).sum::<usize>()
    }

    /// Returns whether the key has only one text, bytes or counter. A placeholder for such a value would be a
    /// dead end, because the key has no elements to read in pages.
    pub(super) fn is_plain(&self) -> bool {
        matches!(
            self.values[..],
            [StoreValue::Text(_) | StoreValue::Bytes(_) | StoreValue::Counter(_)]
        )
    }

    /// Returns the item with a [`StoreValue::TooLarge`] placeholder instead of its values.
    pub(super) fn with_placeholder(&self) -> Self {
        let values = vec![StoreValue::TooLarge((self.bytes() - self.key.len()) as u64)];
        let earlier_ttls_ms = self.earlier_ttls_ms.clone();
        Self { key: self.key.clone(), values, earlier_ttls_ms, ..*self }
    }
}

impl StoreAnswer {
    /// Returns the texts among the values of a key.
    pub fn texts(&self) -> Vec<&str> {
        let values = match self {
            Self::Value(value) => value.as_slice(),
            Self::Values(values) => values,
            _ => &[],
        };

        let texts = values.iter().filter_map(|value| match value {
            StoreValue::Text(text) => Some(text.as_str()),
            _ => None,
        });
        texts.collect()
    }
}

/// A value of a [`Store`](super::Store).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreValue {
    /// One text.
    Text(String),
    /// The sum of all additions.
    Counter(i128),
    /// The elements, ascending.
    Set(Vec<String>),
    /// The fields by name.
    Map(BTreeMap<String, String>),
    /// The elements in their order, each with its place.
    List(Vec<(Place, String)>),
    /// A placeholder for values that are too large for one answer, with their size in bytes.
    /// [`StoreQuery::Elements`] reads them in pages.
    TooLarge(u64),
    /// Any bytes. In JSON, they are Base64 with padding.
    Bytes(#[serde(with = "binary")] Vec<u8>),
}

impl<T: Into<String>> From<T> for StoreValue {
    fn from(text: T) -> Self {
        Self::Text(text.into())
    }
}

impl StoreValue {
    /// Returns the number of elements of a set, map or list.
    pub(super) fn element_count(&self) -> Option<usize> {
        match self {
            Self::Text(_) | Self::Bytes(_) | Self::Counter(_) | Self::TooLarge(_) => None,
            Self::Set(elements) => Some(elements.len()),
            Self::Map(fields) => Some(fields.len()),
            Self::List(items) => Some(items.len()),
        }
    }

    /// Returns the approximate size of the complete value in an answer, in bytes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Bytes(bytes) => bytes.len(),
            Self::Counter(_) => 8,
            Self::TooLarge(bytes) => usize::try_from(*bytes).unwrap_or(PAGE_BYTES),
            Self::Set(elements) => elements.iter().map(String::len).sum(),
            Self::Map(fields) => {
                fields.iter().map(|(field, value)| field.len() + value.len()).sum()
            }
            Self::List(items) => items.iter().map(|(_, text)| PLACE_BYTES + text.len()).sum(),
        }
    }
}

/// Replaces values that exceed an answer by a placeholder. If the latest of several values is a text or
/// bytes, it is kept after the placeholder, so that concurrent writes cannot make a key unreadable.
pub(super) fn abridged(values: &[StoreValue]) -> Vec<StoreValue> {
    let placeholder = |omitted: &[StoreValue]| {
        StoreValue::TooLarge(omitted.iter().map(|value| value.bytes() as u64).sum())
    };

    match values {
        [earlier @ .., latest @ (StoreValue::Text(_) | StoreValue::Bytes(_))]
            if !earlier.is_empty() =>
        {
            vec![placeholder(earlier), latest.clone()]
        }
        _ => vec![placeholder(values)],
    }
}

pub(super) fn entry_bytes((key, values): &(String, Vec<StoreValue>)) -> usize {
    key.len() + values.iter().map(StoreValue::bytes).sum::<usize>()
}

/// The approximate size of a list element's [`Place`] in an answer, in bytes.
pub(super) const PLACE_BYTES: usize = 20;
