//! The store operations that the models use, and the seeded bugs that distort them. They cover keys that
//! expire, leases, conditions and batches. `node/clock.rs` lets time pass, and `properties/store.rs` checks
//! the results.
//!
//! `reference.rs` is a simple second implementation of the store, and `sequences.rs` compares the two.
//! `members.rs` does so for the updates that members admit. `words.rs` describes operations and values. A
//! *tag* is the number of an update within a model.

pub mod members;
pub(crate) mod reference;
pub mod sequences;
pub(crate) mod words;

use crate::application::{Tag, name};
pub use chinwag_models::seeded_bugs::StoreBug;
use chinwag_proto::{
    causal::RequestId,
    service::{Order, Service},
};
use chinwag_service::store::{Blob, Condition, Store, StoreAnswer, StoreOp, StoreQuery, Version};
use serde::{Deserialize, Serialize};

/// The duration of every lease and of every key that expires, in milliseconds.
pub const TTL_MS: u16 = 2_000;

/// The tag of the first *tick*, an update with which the leader ends a lease. It prints as `t`. The lower
/// tags belong to the updates of clients.
pub const FIRST_TICK: Tag = 19;

/// The tag of the first *expiry*, an update with which a replica removes overdue values. From here on, the
/// tags alternate between the two replicas of a model.
pub const FIRST_EXPIRY: Tag = 24;

/// A key that causal updates write, with or without a duration.
pub const PRESENCE: &str = "presence";

/// The key of the lock.
pub const LOCK: &str = "lock";

/// A key to which conditional batches always write the same text, so that only its version shows a write.
pub const SETTING: &str = "setting";

/// Two keys that every update changes together.
pub const PAIR: [&str; 2] = ["pair/left", "pair/right"];

/// An update that a client sends in a model of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreAction {
    /// Writes [`PRESENCE`] with a time to live.
    WriteExpiring,
    /// Writes [`PRESENCE`] without a time to live.
    WritePermanent,
    /// Puts a text at [`PRESENCE`].
    Put,
    /// Puts a text at [`SETTING`].
    PutOtherKey,
    /// Deletes [`PRESENCE`].
    Delete,
    /// Ann joins the queue of the lock, or keeps her place in it.
    AnnLocks,
    /// Bob joins the queue of the lock, or keeps his place in it.
    BobLocks,
    /// Ann renews her lease, as the holder with the fencing token 1.
    AnnRenews,
    /// Bob renews his lease, as the holder with the fencing token 2.
    BobRenews,
    /// Ann releases the lock.
    AnnUnlocks,
    /// Writes [`SETTING`] if Bob holds the lock.
    BobWritesAsHolder,
    /// Writes [`SETTING`] if it is absent.
    Create,
    /// Writes [`SETTING`] if it has the version of the model's first update.
    ReplaceFirstVersion,
    /// Makes [`SETTING`] a set with one element, if it is absent.
    CreateSet,
    /// Removes that element, if [`SETTING`] is present.
    EmptySet,
    /// Writes more keys that expire than one expiry can remove.
    WriteManyExpiring,
    /// Writes both keys of [`PAIR`].
    WritePair,
    /// Writes both keys of [`PAIR`] if the first is absent.
    WritePairIfAbsent,
    /// Writes both keys of [`PAIR`] if the first is present.
    WritePairIfPresent,
    /// Deletes both keys of [`PAIR`] by their prefix.
    DeletePair,
}

/// An operation of the store in a model.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StoreUpdate {
    /// The operation.
    pub op: StoreOp,
    /// The seeded bug with which replicas handle it.
    pub bug: Option<StoreBug>,
}

impl StoreUpdate {
    /// Returns the operation that performs `action` as the update with this tag.
    pub(crate) fn new(action: StoreAction, tag: Tag, bug: Option<StoreBug>) -> Self {
        let ttl_ms = Some(TTL_MS.into());
        let lock = |holder: &str, fence| StoreOp::Lock {
            key: LOCK.into(),
            holder: holder.into(),
            ttl_ms: TTL_MS.into(),
            fence,
        };
        let batch = |conditions, changes| StoreOp::Batch { conditions, changes };
        let both = || PAIR.map(|key| write(key, &name(tag), None)).to_vec();

        let op = match action {
            StoreAction::WriteExpiring => write(PRESENCE, &name(tag), ttl_ms),
            StoreAction::WritePermanent => write(PRESENCE, &name(tag), None),
            StoreAction::Put => StoreOp::Put { key: PRESENCE.into(), value: name(tag) },
            StoreAction::PutOtherKey => StoreOp::Put { key: SETTING.into(), value: name(tag) },
            StoreAction::Delete => StoreOp::Delete(PRESENCE.into()),
            StoreAction::AnnLocks => lock("ann", None),
            StoreAction::BobLocks => lock("bob", None),
            StoreAction::AnnRenews => lock("ann", Some(1)),
            StoreAction::BobRenews => lock("bob", Some(2)),
            StoreAction::AnnUnlocks => StoreOp::Unlock { key: LOCK.into(), holder: "ann".into() },
            StoreAction::BobWritesAsHolder => {
                let is_holder = Condition::Holder { key: LOCK.into(), holder: "bob".into() };
                write(SETTING, "on", None).only_if(is_holder)
            }
            StoreAction::Create => {
                batch(vec![Condition::Absent(SETTING.into())], vec![write(SETTING, "on", None)])
            }
            StoreAction::ReplaceFirstVersion => {
                let any_of = vec![Version::from_write(RequestId::in_model(0, 0))];
                let is_first = Condition::Version { key: SETTING.into(), any_of };
                batch(vec![is_first], vec![write(SETTING, "on", None)])
            }
            StoreAction::CreateSet => {
                StoreOp::Insert { key: SETTING.into(), element: "e".into(), ttl_ms: None }
                    .only_if(Condition::Absent(SETTING.into()))
            }
            StoreAction::EmptySet => StoreOp::Remove { key: SETTING.into(), element: "e".into() }
                .only_if(Condition::Present(SETTING.into())),
            StoreAction::WriteManyExpiring => sequences::large_expiring_batch(),
            StoreAction::WritePair => batch(Vec::new(), both()),
            StoreAction::WritePairIfAbsent => {
                batch(vec![Condition::Absent(PAIR[0].into())], both())
            }
            StoreAction::WritePairIfPresent => {
                batch(vec![Condition::Present(PAIR[0].into())], both())
            }
            StoreAction::DeletePair => StoreOp::DeletePrefix("pair/".into()),
        };

        Self { op, bug }
    }

    pub(crate) fn order(&self) -> Order {
        match self.bug {
            Some(StoreBug::CausalConditions) => Order::Causal,
            _ => Store::order(&self.op),
        }
    }

    /// Returns the operation that a leader with the value `store` decides on. `so_far` has the earlier
    /// operations of the same proposal.
    pub(crate) fn decide(&self, store: &Store, so_far: &[StoreOp]) -> Self {
        if self.bug == Some(StoreBug::IgnoresHolder)
            && let StoreOp::Lock { key, fence: Some(_), .. } = &self.op
            && !texts(store, key).is_empty()
        {
            return self.clone();
        }

        let mut tested = self.op.clone();
        if let StoreOp::Batch { conditions, changes } = &mut tested {
            if self.bug == Some(StoreBug::DecidesWithoutKinds) {
                changes.clear();
            }
            if self.bug == Some(StoreBug::TestsFirstCondition) {
                conditions.truncate(1);
            }
            for condition in conditions {
                *condition = match (self.bug, condition.clone()) {
                    (Some(StoreBug::GuardsAnyPlace), Condition::Holder { key, .. }) => {
                        Condition::Present(key)
                    }
                    (Some(StoreBug::ComparesTexts), Condition::Version { key, .. }) => {
                        Condition::Equals { key, value: "on".into() }
                    }
                    (_, condition) => condition,
                };
            }
        }

        let so_far = if self.bug == Some(StoreBug::IgnoresEarlierBatches) { &[] } else { so_far };
        let decided = store.decide(so_far, &tested);
        Self { op: if decided == tested { self.op.clone() } else { decided }, bug: self.bug }
    }

    /// Returns whether a leader leaves this update for its next proposal, behind the operation `earlier`.
    pub(crate) fn must_follow(&self, earlier: &StoreOp) -> bool {
        self.bug != Some(StoreBug::NeverPostpones)
            && (Store::STORE_HOOKS.must_follow)(&self.op, earlier)
    }

    /// Returns the operation that a replica applies.
    pub(crate) fn applied(&self) -> StoreOp {
        let mut op = self.truncated_if(StoreBug::AppliesFirstChange);
        if let StoreOp::Write { ttl_ms, .. } = &mut op
            && self.bug == Some(StoreBug::DropsDuration)
        {
            *ttl_ms = None;
        }

        match op {
            StoreOp::WithContext { changes, .. } if self.bug == Some(StoreBug::DropsContext) => {
                StoreOp::Batch { conditions: Vec::new(), changes }
            }
            op => op,
        }
    }

    /// Returns the operation that a replica merges when it gets a duplicate record of the update.
    pub(crate) fn for_duplicate(&self) -> StoreOp {
        self.truncated_if(StoreBug::MergesFirstChange)
    }

    /// Returns the operation, but only the first change of a batch if `bug` is the active seeded bug.
    fn truncated_if(&self, bug: StoreBug) -> StoreOp {
        let mut op = self.op.clone();
        if let StoreOp::Batch { changes, .. } = &mut op
            && self.bug == Some(bug)
        {
            changes.truncate(1);
        }
        op
    }
}

/// Returns the texts of a key.
pub fn texts(store: &Store, key: &str) -> Vec<String> {
    let answer = store.answer(&StoreQuery::Lookup(key.into()));
    answer.texts().iter().map(|text| text.to_string()).collect()
}

/// Returns all keys of the models with their versions and values, as text.
pub(crate) fn show(store: &Store) -> String {
    let keys = [PRESENCE, LOCK, SETTING, PAIR[0], PAIR[1]].map(String::from);
    show_answer(store, &StoreQuery::Read(keys.into()))
}

/// Returns the answer to a query as text. Properties compare such texts, so it leaves nothing out.
pub(crate) fn show_answer(store: &Store, query: &StoreQuery) -> String {
    match store.answer(query) {
        StoreAnswer::Items(items) => {
            format!("{{{}}}", Vec::from_iter(items.iter().map(words::item)).join("; "))
        }
        StoreAnswer::Values(values) => format!("[{}]", words::values(&values)),
        other => format!("{other:?}"),
    }
}

/// Returns the update that writes a text, with a time to live if one is given.
pub fn write(key: &str, text: &str, ttl_ms: Option<u64>) -> StoreOp {
    StoreOp::Write { key: key.into(), value: Blob::Text(text.into()), ttl_ms }
}
