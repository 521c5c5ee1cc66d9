//! The versions of keys, and the conditions of ordered updates. `mod.rs` applies the changes.

use super::{Blob, Content, Store, StoreOp};
use chinwag_proto::{Key, Keys, RequestId};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::{fmt, num::Wrapping, str::FromStr};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Identifies the writes that make up the values of a key. As text and in JSON, it is 16 hexadecimal digits.
///
/// All replicas with the same values have the same version. Writing the same text again gives a new version,
/// unless both writes have the same time to live.
/// Versions have no order. They are hashes, so two states have the same one with a probability of 2^-64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(u64);

/// A text is not a [`Version`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a version has 16 hexadecimal digits in lower case")]
pub struct NoVersion;

/// A requirement of a [`StoreOp::Batch`] for one key.
///
/// The leader of the ordered updates tests it against all earlier ordered updates, all updates that the
/// client had seen, and the causal updates that have reached the leader. A causal update that has not reached
/// it does not count, and its value survives beside the values of the batch.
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
        /// The text of the client.
        holder: String,
    },
}

/// The facts about a key that decide a condition.
#[derive(Default)]
struct Facts {
    is_present: bool,
    /// The text, if it is the only value.
    text: Option<String>,
    /// `None` without a value, and after a change in the same proposal whose version no client knows yet.
    version: Option<Version>,
}

impl Version {
    /// Returns the version of a key after this update has written a value without a time to live. The key has
    /// another version if it also has values of concurrent updates.
    pub fn of_write(id: RequestId) -> Self {
        Self(Self::sum("", [id]).0)
    }

    /// Returns the version of a key whose only value has this time to live. It does not depend on the update,
    /// so that a renewal keeps it.
    pub fn of_expiring(value: &Blob, ttl_ms: u64) -> Self {
        Self(match value {
            Blob::Text(text) => xxh3_64_with_seed(text.as_bytes(), ttl_ms),
            Blob::Bytes(bytes) => xxh3_64_with_seed(bytes, !ttl_ms),
        })
    }

    /// Adds the hashes of the writes of a row. A sum does not depend on the order of concurrent updates.
    pub(super) fn sum(
        name: &(impl Key + ?Sized),
        ids: impl IntoIterator<Item = RequestId>,
    ) -> Wrapping<u64> {
        let hash = |id: RequestId| {
            let mut bytes = Vec::new();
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

impl Content {
    pub(super) fn version(&self) -> Version {
        let tallies =
            self.tallies.iter().flat_map(|all| [&all.counter, &all.set, &all.map, &all.list]);
        let rows: Wrapping<u64> = tallies.map(|tally| tally.version).sum();
        let folded = self.tallies.as_ref().and_then(|all| all.folded.latest());
        let rows = rows + folded.map_or(Wrapping(0), |folded| folded.version);
        Version((rows + self.text_versions().map(Wrapping).sum::<Wrapping<u64>>()).0)
    }

    /// Returns a digest of the item, if the key has only texts and bytes, and one of them expires. Unlike the
    /// version, it depends on the order of the values.
    pub(super) fn digest_if_expiring(&self) -> Option<u64> {
        let expires = self.text.values().any(|timed| timed.ttl_ms.is_some());
        let chain = |digest, version: u64| xxh3_64_with_seed(&version.to_le_bytes(), digest);
        (expires && self.tallies.is_none()).then(|| self.text_versions().fold(0, chain))
    }

    fn text_versions(&self) -> impl Iterator<Item = u64> {
        self.text.ids().zip(self.text.values()).map(|(id, timed)| match timed.ttl_ms {
            Some(ttl_ms) => Version::of_expiring(&timed.value, ttl_ms).0,
            None => Version::of_write(id).0,
        })
    }
}

impl Store {
    /// Returns whether a condition holds after the earlier operations of the same proposal.
    pub(super) fn holds(&self, so_far: &[StoreOp], condition: &Condition) -> bool {
        let key = condition.key();
        let facts = || {
            let mut changes = so_far.iter().flat_map(StoreOp::changes).rev();
            match changes.find(|change| change.changed_keys().contains(key)) {
                Some(last) => Facts::after(last),
                None => Some(self.content(key).map_or_else(Facts::default, |row| Facts::of(&row))),
            }
        };
        match condition {
            Condition::Absent(_) => facts().is_some_and(|facts| !facts.is_present),
            Condition::Present(_) => facts().is_some_and(|facts| facts.is_present),
            Condition::Equals { value, .. } => {
                facts().is_some_and(|facts| facts.text.as_ref() == Some(value))
            }
            Condition::Version { any_of, .. } => facts().is_some_and(|facts| facts.has_any(any_of)),
            Condition::NotVersion { any_of, .. } => {
                facts().is_some_and(|facts| !facts.has_any(any_of))
            }
            Condition::Holder { holder, .. } => self.queue(so_far, key).is_held_by(holder),
        }
    }
}

impl Facts {
    fn of(content: &Content) -> Self {
        let mut values = content.text.values().map(|timed| &timed.value);
        let text = match (values.next(), values.next(), &content.tallies) {
            (Some(Blob::Text(text)), None, None) => Some(text.clone()),
            _ => None,
        };
        Self { is_present: true, text, version: Some(content.version()) }
    }

    fn has_any(&self, versions: &[Version]) -> bool {
        self.version.is_some_and(|own| versions.contains(&own))
    }

    /// Returns the facts after an ordered change, which replaces all values that the leader has. After the
    /// removal of an element and after a change of a queue they are unknown, so that every condition fails.
    fn after(change: &StoreOp) -> Option<Self> {
        let present =
            |text: Option<&String>| Self { is_present: true, text: text.cloned(), version: None };
        match change {
            StoreOp::Write { value, ttl_ms: Some(ttl_ms), .. } => {
                let text = if let Blob::Text(text) = value { Some(text) } else { None };
                Some(Self { version: Some(Version::of_expiring(value, *ttl_ms)), ..present(text) })
            }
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
    /// Returns the keys of an operation that is neither a batch nor made by a replica.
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
