//! The argument of [`Service::recent_expiry`](super::Service::recent_expiry).

/// Selects the overdue values that were written lately, or that have a short time to live. All points in time
/// are in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recent {
    /// The earliest [time](super::AppliedUpdate::time_ms) of an update whose values may be removed.
    pub written_from_ms: u64,
    /// The longest time to live of an earlier value that may be removed too, in milliseconds.
    pub ttl_ms_max: u64,
    /// Earlier calls have covered the deadlines before this one, so a search can begin here.
    pub deadlines_from_ms: u64,
    /// Values with a deadline up to this time are overdue.
    pub now_ms: u64,
}

impl Recent {
    /// Selects all values that are overdue at this time.
    pub fn all(now_ms: u64) -> Self {
        Self { written_from_ms: 0, ttl_ms_max: 0, deadlines_from_ms: 0, now_ms }
    }
}
