//! Conditional updates, such as compare-and-set, and the versions of keys that they can test.
//!
//! The consensus leader evaluates each condition once, and all replicas apply its decision (see `mod.rs`).
//! The leader can put several updates into one *proposal*, so a condition must also account for the earlier
//! updates of that proposal (`so_far`), which are decided but not yet applied.

use super::{Blob, KeyRow, Store, StoreOp, admission::CollectionUse, batch::ValueKind};
use chinwag_proto::{causal::RequestId, service::Keys, storage::Key};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::{fmt, num::Wrapping, str::FromStr};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Room for an update's identifier and the name of most rows, in bytes.
const HASHED_BYTES: usize = 160;

/// Identifies the writes that make up the values of a key. As text and in JSON, it is 16 hexadecimal digits.
///
/// All replicas with the same values have the same version. Writing the same text again gives a new version.
/// Versions have no order. They are hashes, so two states have the same one with a probability of 2^-64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(u64);

/// The error for a string that cannot be parsed as a [`Version`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a version has 16 hexadecimal digits in lower case")]
pub struct NoVersion;

/// A requirement of a [`StoreOp::Batch`] for one key.
///
/// The consensus leader tests the condition against all earlier ordered updates, all updates that the client
/// had seen, and the causal updates that have reached the leader. Any other causal update does not count, and
/// its value survives beside the values of the batch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Condition {
    /// The key has no value.
    Absent(String),
    /// The key has a value.
    Present(String),
    /// The only value of the key is this text.
    Equals {
        /// The key.
        key: String,
        /// The expected text.
        value: String,
    },
    /// The key has one of these versions.
    Version {
        /// The key.
        key: String,
        /// The expected versions.
        any_of: Vec<Version>,
    },
    /// The key has none of these versions, or no value.
    NotVersion {
        /// The key.
        key: String,
        /// The versions that make the condition fail.
        any_of: Vec<Version>,
    },
    /// This client holds the lock: see [`StoreOp::Lock`]. A batch with this condition is a *guarded write*.
    Holder {
        /// The key of the lock.
        key: String,
        /// The name under which the client has requested the lock.
        holder: String,
    },
}

/// The state of a key, reduced to what conditions can test.
#[derive(Default)]
struct KeyState {
    is_present: bool,
    /// The text, if it is the only value.
    text: Option<String>,
    /// `None` if the key has no value, or if an earlier update of the same proposal has given it a version
    /// that no client can know yet.
    version: Option<Version>,
}

impl Version {
    /// Returns the version of a key after the update `id` has written a text or bytes. The actual version
    /// differs if the key also has values of concurrent updates.
    pub fn from_write(id: RequestId) -> Self {
        Self(Self::sum("", [id]).0)
    }

    /// Returns the sum of the hashes of a row's writes. A sum is used because it does not depend on the order
    /// in which concurrent updates arrive.
    pub(super) fn sum(
        name: &(impl Key + ?Sized),
        ids: impl IntoIterator<Item = RequestId>,
    ) -> Wrapping<u64> {
        let hash = |id: RequestId| {
            let mut bytes = Vec::with_capacity(HASHED_BYTES);
            id.encode(&mut bytes);
            name.encode(&mut bytes);
            Wrapping(xxh3_64(&bytes))
        };
        ids.into_iter().map(hash).sum()
    }
}

impl Condition {
    /// Returns the key that the condition reads.
    pub fn key(&self) -> &str {
        match self {
            Self::Absent(key)
            | Self::Present(key)
            | Self::Equals { key, .. }
            | Self::Holder { key, .. }
            | Self::Version { key, .. }
            | Self::NotVersion { key, .. } => key,
        }
    }
}

impl KeyRow {
    pub(super) fn version(&self) -> Version {
        let collections =
            self.stats.iter().flat_map(|all| [&all.counter, &all.set, &all.map, &all.list]);
        let rows: Wrapping<u64> = collections.map(|stats| stats.version).sum();
        let folded = self.stats.as_ref().and_then(|all| all.folded.latest());
        let folded = folded.map_or(Wrapping(0), |folded| folded.version);
        let texts = Version::sum("", self.text.ids());

        Version((rows + folded + texts).0)
    }

    /// Returns a digest of the values for detecting renewals (see `watch.rs`), if the key has only texts and
    /// bytes and one of them expires. Unlike the version, it stays the same if an expiring value is written
    /// again, and depends on the order of the values.
    pub(super) fn digest_if_expiring(&self) -> Option<u64> {
        if self.stats.is_some() || self.text.values().all(|timed| timed.ttl_ms.is_none()) {
            return None;
        }

        let mut digest = 0;
        for (id, timed) in self.text.ids().zip(self.text.values()) {
            let own = match (&timed.value, timed.ttl_ms) {
                (Blob::Text(text), Some(ttl_ms)) => xxh3_64_with_seed(text.as_bytes(), ttl_ms),
                (Blob::Bytes(bytes), Some(ttl_ms)) => xxh3_64_with_seed(bytes, !ttl_ms),
                (_, None) => Version::from_write(id).0,
            };
            digest = xxh3_64_with_seed(&own.to_le_bytes(), digest);
        }
        Some(digest)
    }
}

impl Store {
    /// Returns whether a condition holds after the earlier operations of the same proposal.
    pub(super) fn holds(&self, so_far: &[StoreOp], condition: &Condition) -> bool {
        let key = condition.key();
        let state = || self.key_state(so_far, key);

        match condition {
            Condition::Absent(_) => state().is_some_and(|state| !state.is_present),
            Condition::Present(_) => state().is_some_and(|state| state.is_present),
            Condition::Equals { value, .. } => {
                state().is_some_and(|state| state.text.as_ref() == Some(value))
            }
            Condition::Version { any_of, .. } => {
                state().is_some_and(|state| state.has_version_in(any_of))
            }
            Condition::NotVersion { any_of, .. } => {
                state().is_some_and(|state| !state.has_version_in(any_of))
            }
            Condition::Holder { holder, .. } => self.queue(so_far, key).is_held_by(holder),
        }
    }

    /// Returns the state of a key after the earlier operations of the proposal, or `None` if it is unknown.
    fn key_state(&self, so_far: &[StoreOp], key: &str) -> Option<KeyState> {
        let mut changes = so_far.iter().flat_map(StoreOp::changes).rev();
        match changes.find(|change| change.changed_keys().contains(key)) {
            Some(last) => KeyState::after(last),
            None => Some(
                self.visible_row(key).map_or_else(KeyState::default, |row| KeyState::new(&row)),
            ),
        }
    }
}

impl KeyState {
    fn new(key_row: &KeyRow) -> Self {
        let mut values = key_row.text.values().map(|timed| &timed.value);
        let text = match (values.next(), values.next(), &key_row.stats) {
            (Some(Blob::Text(text)), None, None) => Some(text.clone()),
            _ => None,
        };
        Self { is_present: true, text, version: Some(key_row.version()) }
    }

    fn has_version_in(&self, versions: &[Version]) -> bool {
        self.version.is_some_and(|own| versions.contains(&own))
    }

    /// Returns the state after an ordered change, which replaces all values that the leader has. Returns
    /// `None` if the change alone does not determine the state, as when it removes an element or changes a
    /// lock's queue. The leader avoids that case: see [`StoreOp::is_undecidable_after`].
    fn after(change: &StoreOp) -> Option<Self> {
        let present =
            |text: Option<&String>| Self { is_present: true, text: text.cloned(), version: None };

        match change {
            StoreOp::Put { value, .. }
            | StoreOp::Write { value: Blob::Text(value), .. }
            | StoreOp::CompareAndSet { value: Some(value), .. } => Some(present(Some(value))),
            StoreOp::Write { value: Blob::Bytes(_), .. }
            | StoreOp::Add { .. }
            | StoreOp::Insert { .. }
            | StoreOp::SetField { .. }
            | StoreOp::Push { .. }
            | StoreOp::PushBetween { .. } => Some(present(None)),
            StoreOp::Delete(_)
            | StoreOp::DeletePrefix(_)
            | StoreOp::DeleteAll
            | StoreOp::CompareAndSet { value: None, .. } => Some(Self::default()),
            StoreOp::Remove { .. }
            | StoreOp::DeleteField { .. }
            | StoreOp::Pull { .. }
            | StoreOp::Lock { .. }
            | StoreOp::Unlock { .. }
            | StoreOp::Batch { .. }
            | StoreOp::WithContext { .. }
            | StoreOp::Expire(_)
            | StoreOp::Evict(_)
            | StoreOp::BeginFolds
            | StoreOp::Fold(_)
            | StoreOp::Unexpected(_) => None,
        }
    }
}

impl StoreOp {
    /// Returns whether the leader would have to apply an earlier change of its proposal to decide this
    /// update, because the change leaves some of the values of a key that the update tests.
    pub(super) fn is_undecidable_after(&self, change: &StoreOp) -> bool {
        let changes_queue = matches!(change, Self::Lock { .. } | Self::Unlock { .. });
        let removes_element = ValueKind::from_removal(change).is_some();
        if !changes_queue && !removes_element {
            return false;
        }

        // `Store::queue` follows the changes of a queue exactly, so busy locks need no further proposals.
        let key = change.key();
        let tests = |condition: &Condition| {
            condition.key() == key
                && (removes_element || !matches!(condition, Condition::Holder { .. }))
        };
        // If the key has suited one removal, it also suits the next one from the same collection.
        let depends_on_kind = |own: &StoreOp| {
            let is_same_removal =
                removes_element && ValueKind::from_removal(own) == ValueKind::from_removal(change);
            own.key() == key && CollectionUse::from_change(own).is_some() && !is_same_removal
        };
        match self {
            Self::Batch { conditions, changes } => {
                conditions.iter().any(tests) || changes.iter().any(depends_on_kind)
            }
            Self::CompareAndSet { key: own, .. } => own == key,
            Self::Lock { key: own, .. } => own == key && removes_element,
            _ => false,
        }
    }

    /// Returns the key or prefix that a single change affects. Not meaningful for batches, or for operations
    /// that replicas issue themselves.
    pub(super) fn changed_keys(&self) -> Keys<'_> {
        self.deleted_prefix().map_or(Keys::One(self.key()), Keys::Prefix)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for Version {
    type Err = NoVersion;

    fn from_str(text: &str) -> Result<Self, NoVersion> {
        let version = u64::from_str_radix(text, 16).map(Self).ok();
        version.filter(|version| version.to_string() == text).ok_or(NoVersion)
    }
}

impl Serialize for Version {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return serializer.collect_str(self);
        }
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Version {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return String::deserialize(deserializer)?.parse().map_err(de::Error::custom);
        }
        u64::deserialize(deserializer).map(Self)
    }
}
