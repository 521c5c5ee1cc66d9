//! The settings that all members share. They are part of the cluster configuration (`configuration.rs`), so
//! they change by consensus. The runtime enforces them.
//!
//! `causal/executed.rs` explains deduplication periods. The defaults are in [`Settings::get`].

use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    num::NonZeroU64,
};

/// Maximum number of revoked keys in the life of a cluster.
pub const REVOKED_KEYS_MAX: usize = 4_096;

/// The identifier of a key with which a process authenticates itself.
pub type KeyId = u32;

/// The name of a shared setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Setting {
    /// How many members must hold an update before its client gets the reply.
    AckReplicas,
    /// The log length, in records, at which a replica starts to trim records that only absent members lack.
    BacklogRecordsMax,
    /// The minimum length of a deduplication period, in seconds. A client can retry an update for at least
    /// this long.
    RetryWindowS,
    /// A deduplication period ends only once the replica remembers at least this many request identifiers.
    PeriodUpdatesMin,
}

/// The shared settings of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Settings {
    /// The values that an operator has chosen. All other settings have their defaults.
    pub values: BTreeMap<Setting, NonZeroU64>,
    /// The keys that give no access any more.
    pub revoked: BTreeSet<KeyId>,
}

impl Setting {
    /// All settings.
    pub const ALL: [Self; 4] =
        [Self::AckReplicas, Self::BacklogRecordsMax, Self::RetryWindowS, Self::PeriodUpdatesMin];
}

impl Settings {
    /// Returns the chosen value of a setting, or else its default.
    pub fn get(&self, setting: Setting) -> u64 {
        let default = match setting {
            Setting::AckReplicas => 1,
            Setting::BacklogRecordsMax => 500_000,
            Setting::RetryWindowS => 60,
            Setting::PeriodUpdatesMin => 100_000,
        };
        self.values.get(&setting).map_or(default, |value| value.get())
    }

    /// Returns whether no further key can be revoked.
    pub(crate) fn is_full(&self) -> bool {
        self.revoked.len() >= REVOKED_KEYS_MAX
    }

    /// Returns the value of [`Setting::AckReplicas`].
    pub fn ack_replicas(&self) -> u16 {
        self.get(Setting::AckReplicas).try_into().unwrap_or(u16::MAX)
    }
}

/// The name in config files and commands.
impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::AckReplicas => "ack_replicas",
            Self::BacklogRecordsMax => "backlog_records_max",
            Self::RetryWindowS => "retry_window_s",
            Self::PeriodUpdatesMin => "period_updates_min",
        })
    }
}
