//! The result of a simulated run: how it ended, and which events and features occurred. `run.rs` computes it.

use crate::{network::NetworkStats, plan::fault::Kind};
use std::collections::BTreeMap;

/// How a run ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// No property was violated, and the replicas converged.
    Passed,
    /// This property was violated.
    Violated(String),
    /// A disk lost data that it had reported as synced, and the replica detected this. The run ends there.
    DetectedLoss,
    /// A disk lost data that it had reported as synced, but no peer knew of the data, so no replica can
    /// detect the loss. The run ends there.
    UndetectableLoss,
}

macro_rules! features {
    ($($name:ident: $text:literal,)*) => {
        /// A feature of the product that runs exercise. A campaign counts the uses of each, which reveals
        /// when a change of the plan generator stops covering one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Feature { $(#[doc = $text] $name,)* }

        impl Feature {
            /// All features, with the description of their counts.
            pub const ALL: &[(Self, &str)] = &[$((Self::$name, $text),)*];
        }
    };
}

features! {
    Heartbeat: "heartbeats that replicas received",
    SkippedCommit: "steps that needed no commit",
    LostPeer: "reports of peers that heartbeats do not reach",
    LongDelay: "ordinary delays above half a second",
    Connection: "messages on connections",
    LongRoundTrip: "of these, at a round trip above 0.5 s",
    Detour: "of these, slower than a detour",
    BrokenConnection: "messages lost with a broken connection",
    Notification: "notifications of changes",
    ResumedSubscription: "subscriptions resumed in another process",
    CursorTooOld: "cursors that were too old",
    PooledSession: "HTTP requests on a reused session",
    MemberApi: "HTTP requests that the API of a member has served",
    FirstTry: "queries that the API of a member has answered at once",
    MissedTry: "first tries that got no answer",
    SharedCatchUp: "HTTP requests that shared a round trip",
    CancelledRequest: "HTTP requests that their user cancelled",
    ConcurrentRequest: "requests of a shared session beside open ones",
    HeldRequest: "requests that a shared session has held back",
    Fold: "runs in which a counter was folded",
    FreshRead: "fresh reads",
    SessionRequired: "idempotency keys refused without a token",
    RetriedKey: "keyed updates acknowledged in a retry",
    ForgedToken: "forged tokens that were refused",
    MixedVersions: "messages between replicas of different versions",
    Migration: "data directories migrated",
    OldCopy: "starts from an old copy during faults",
    RefusedOldCopy: "of these, stopped by their peers",
    Backup: "backups taken",
    Restore: "restores of the whole cluster",
    DirectoryRestore: "of these, from the directory of a survivor",
    LostSession: "sessions refused after a loss",
    SessionBegunAgain: "sessions that began again after a crash",
    Acknowledgement: "updates of users that were acknowledged",
    LostUpdate: "of these, lost by a decision of the operator",
    ReadReplica: "read replicas that have applied an update",
    Join: "joins",
    ReusedEntry: "of these, in a used entry",
    CutPromotion: "power losses while a read replica became a member",
    Leave: "leaves",
    LostMember: "removals as lost",
    StoppedReadReplica: "read replicas that have stopped to keep lost updates",
    EndedKey: "keys that have ended with their members",
    Move: "members that have moved to another address",
    Setting: "changes of a shared setting",
    Remedy: "commands that an error has recommended",
    Stranded: "processes that knew too few present members, and needed the operator",
    Trim: "steps that trim a log",
    Snapshot: "returns by a snapshot",
    Period: "periods that have ended",
    Summary: "damaged members that were left with their summary",
    Outvoted: "wrong values that an audit has outvoted",
    Panic: "panics of the service",
    Tick: "ticks and expiries that members have stored",
    Batch: "batches that have taken effect",
    ReplacingWrite: "writes that replaced a value unknown to their user",
    CheckedWrite: "writes of a busy session in one round trip",
    OutdatedToken: "checked updates over HTTP that needed a new token",
    ContextWrite: "writes whose context spared a value known to their user",
    GuardedWrite: "guarded writes that have taken effect",
    LateGuardedWrite: "guarded writes declined after their lease",
    LeaderMove: "attempts to move the leader to its clients",
    Lock: "locks acquired",
    Renewal: "leases renewed",
    Release: "locks released",
    DataComparison: "final comparisons of the data",
}

impl Feature {
    /// The features whose combinations a campaign reports: for each pair, the number of runs that used both.
    pub const PAIRED: [Self; 15] = {
        use Feature::*;
        [
            Join,
            Leave,
            LostMember,
            DirectoryRestore,
            Restore,
            Outvoted,
            ReadReplica,
            PooledSession,
            Migration,
            Panic,
            Notification,
            Tick,
            Batch,
            Lock,
            Snapshot,
        ]
    };
}

/// Numbers of events, by kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// All processed events.
    pub events: u64,
    /// Steps of replicas. Each handles one batch of inputs.
    pub steps: u64,
    /// Steps that handled more than one message.
    pub batched: u64,
    /// Operations of clients.
    pub operations: u64,
    /// Checks of the timers of clients.
    pub wakes: u64,
    /// Messages that could not be decoded.
    pub unreadable: u64,
    /// Messages that were lost because a buffer was full.
    pub overflowed: u64,
    /// Faults, by kind.
    pub faults: BTreeMap<Kind, u64>,
    /// Faults that were skipped because they did not fit the state, for example because their replica was
    /// down.
    pub skipped: u64,
    /// Disks that were replaced by others with less data.
    pub swapped: u64,
    /// Replicas that correctly refused to serve, because they had lost state.
    pub refused: u64,
    /// Recoveries that were interrupted by a power loss.
    pub recoveries_cut: u64,
    /// Gossip messages.
    pub gossip: u64,
    /// The uses of each feature.
    pub features: BTreeMap<Feature, u64>,
}

impl Counts {
    /// Returns the number of uses of a feature.
    pub fn uses(&self, feature: Feature) -> u64 {
        self.features.get(&feature).copied().unwrap_or_default()
    }

    /// Counts one use of a feature.
    pub fn add(&mut self, feature: Feature) {
        *self.features.entry(feature).or_default() += 1;
    }
}

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunResult {
    /// How the run ended.
    pub end: End,
    /// A hash of all events, which shows whether two runs were identical.
    pub digest: u64,
    /// Virtual time, in milliseconds.
    pub virtual_ms: u64,
    /// The time until convergence after the faults, in milliseconds.
    pub healed_ms: Option<u64>,
    /// Numbers of events.
    pub counts: Counts,
    /// The numbers of messages that were sent, lost, delayed and so on.
    pub stats: NetworkStats,
    /// The number of checks of all properties.
    pub checks: u64,
    /// The events in words, if they were requested.
    pub event_log: Vec<String>,
}
