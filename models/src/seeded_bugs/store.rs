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
    /// A member records a collection write on another kind of value, and a late deletion of a counter.
    AdmitsEverything,
    /// A member judges a collection write although it has not applied the write's dependencies.
    AdmitsBeforeDependencies,
    /// The leader grants a conditional batch that writes a collection on another kind of value.
    DecidesWithoutKinds,
    /// The leader decides a condition behind the removal of an element of its key.
    NeverPostpones,
    /// A member that has loaded its value has no floor.
    ForgetsFloor,
    /// A member admits a late deletion of a counter that a fold has made short.
    GuardsOnlyLongCounters,
    /// An update counts as settled although an absent member lacks it.
    SettlesWithoutAbsent,
    /// An update counts as settled while a record is blocked.
    SettlesBesideBlocked,
    /// The leader folds up to a floor that is settled, before the update that sets this floor is.
    FoldsBeforePromises,
    /// The leader folds so few additions that a member may see a short counter.
    FoldsShortCounters,
}
