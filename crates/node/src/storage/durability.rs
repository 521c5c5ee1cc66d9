//! The meaning of an acknowledgement.

use crate::wire::DurabilityLevel;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How durable an update is when its client gets the reply.
///
/// At every level, a replica syncs an update before it sends the update to a peer. After a power failure,
/// it may have lost updates that only its clients knew, but none that a peer knows. So replicas never
/// diverge, and no number is used twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Durability {
    /// The update is synced, and survives power loss.
    #[default]
    Fsync,
    /// The update survives a process crash at once, and power loss after this interval.
    Interval(Duration),
    /// The update survives a process crash. The operating system chooses when to write it to disk.
    Os,
}

impl Durability {
    /// Returns the level without its interval.
    pub fn level(self) -> DurabilityLevel {
        match self {
            Self::Fsync => DurabilityLevel::Fsync,
            Self::Interval(_) => DurabilityLevel::Interval,
            Self::Os => DurabilityLevel::Os,
        }
    }

    /// Returns when unsynced data must be synced at the latest.
    pub(crate) fn sync_at(self, now: Duration) -> Option<Duration> {
        match self {
            Self::Fsync => Some(now),
            Self::Interval(interval) => Some(now + interval),
            Self::Os => None,
        }
    }
}

/// The section `[replica.durability]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct DurabilityConfig {
    /// How durable an acknowledged update is.
    pub level: DurabilityLevel,
    /// The maximum time until an update is synced, if the level is [`DurabilityLevel::Interval`]:
    /// milliseconds, 1 to [`INTERVAL_MS_MAX`](crate::config::INTERVAL_MS_MAX).
    pub interval_ms: u64,
    /// How many replicas must hold an update before it is acknowledged, in a new cluster. Default: 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ack_replicas: Option<u16>,
}

impl Default for DurabilityConfig {
    fn default() -> Self {
        Self { level: DurabilityLevel::Fsync, interval_ms: 1_000, ack_replicas: None }
    }
}

impl DurabilityConfig {
    /// Returns the level with its interval.
    pub fn of(&self) -> Durability {
        match self.level {
            DurabilityLevel::Fsync => Durability::Fsync,
            DurabilityLevel::Interval => {
                Durability::Interval(Duration::from_millis(self.interval_ms))
            }
            DurabilityLevel::Os => Durability::Os,
        }
    }
}
