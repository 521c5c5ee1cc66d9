//! Seeded bugs of the key-value store. The models of `chinwag-model-catalogue` apply them.
//!
//! `crates/service/src/store/` explains batches, guarded writes and read contexts, and
//! `src/node/checked_updates.rs` explains *checked* updates.

use serde::{Deserialize, Serialize};

/// A seeded bug of the store. It cannot be expressed by replacing a rule, because rules never see the
/// service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum StoreBug {
    /// A replica ignores the time to live of a write.
    DropsDuration,
    /// An expiry also removes the expired values of concurrent writes.
    ExpiresUnseen,
    /// A batch with conditions is a causal update.
    CausalConditions,
    /// The leader decides a batch without the earlier updates of its proposal.
    IgnoresEarlierBatches,
    /// The renewal of a lease tests only that the lock has a queue.
    IgnoresHolder,
    /// A guarded write tests only that the lock has a queue.
    GuardsAnyPlace,
    /// A replica applies an update without its read context.
    DropsContext,
    /// A condition on a version compares the text that this version had.
    ComparesTexts,
    /// The leader tests only the first condition of a batch.
    TestsFirstCondition,
    /// A replica applies only the first change of a batch.
    AppliesFirstChange,
    /// A duplicate record of a batch is merged only into the batch's first change.
    MergesFirstChange,
    /// A replica adds its value timestamp to the dependencies of an update, and only the update's first
    /// record replaces values.
    RaisesDependencies,
    /// A replica raises the dependencies, and each record of an update replaces the values that it covers.
    ReplacesWithEachRecord,
    /// A replica records a checked update without the check.
    SkipsCheck,
    /// A client gives an update new dependencies although it has sent a retry.
    RenewsAfterLateRefusal,
    /// A client drops the check when it retries an update that an overloaded replica has refused.
    ChecksOnlyFirstCopy,
    /// A client does not merge the value timestamp in the reply to an update.
    IgnoresValueTimestamp,
}
