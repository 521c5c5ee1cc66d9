//! Whether a replica takes updates.

use serde::Serialize;
use std::fmt;

/// Whether a replica takes updates, and why not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Readiness {
    /// The replica has started, and its peers may still report that it has lost data.
    #[default]
    Recovering,
    /// The disk is full.
    Full,
    /// The log is full, because a member is absent.
    LogFull,
    /// The replica accepts updates, unless it is read-only, and answers queries.
    Ready,
}

impl Readiness {
    /// All conditions.
    pub const ALL: [Self; 4] = [Self::Recovering, Self::Full, Self::LogFull, Self::Ready];

    /// Combines three conditions into one state.
    pub(crate) fn of(recovering: bool, disk_full: bool, log_full: bool) -> Self {
        match (recovering, disk_full, log_full) {
            (true, _, _) => Self::Recovering,
            (_, true, _) => Self::Full,
            (_, _, true) => Self::LogFull,
            _ => Self::Ready,
        }
    }

    /// Returns the condition as a short text, for metrics and tables.
    pub fn word(self) -> &'static str {
        match self {
            Self::Recovering => "recovering",
            Self::Full => "full",
            Self::LogFull => "log full",
            Self::Ready => "ready",
        }
    }
}

impl fmt::Display for Readiness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Recovering => "recovering: waiting for its peers to confirm that it lost no data",
            Self::Full => "its disk is full: updates are refused",
            Self::LogFull => {
                "its log is full of updates that an absent replica lacks: updates are refused"
            }
            Self::Ready => "ready",
        })
    }
}
