//! Decides when a replica may fetch the next snapshot after a failure. `mod.rs` decides whether it needs one.

use chinwag_proto::causal::ReplicaId;
use std::{fmt::Display, time::Duration};

/// The pause after a transfer that has broken off. It is short, because the source may just have died.
const AFTER_INTERRUPTION: Duration = Duration::from_secs(1);

/// The first pause after a useless snapshot. It doubles with each further one, because the cause usually
/// needs an operator, and each attempt sends all data over what may be the cluster's slowest link.
const AFTER_USELESS_MIN: Duration = Duration::from_secs(6);
const AFTER_USELESS_MAX: Duration = Duration::from_secs(180);

/// The pause after a useless snapshot is at least this multiple of the time that the attempt took.
const DOWNLOAD_TIMES: u32 = 3;

/// How much longer the pause lasts for the source of the last failure, so that other sources come first.
const OTHER_SOURCES_FIRST: Duration = Duration::from_secs(2);

/// Why a snapshot was not installed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The source has not delivered all of it.
    Interrupted,
    /// This replica cannot use it, for this reason.
    Useless(String),
}

/// The wait before the next snapshot, whatever the replica needs it for.
#[derive(Debug, Default)]
pub(super) struct Pause {
    until: Duration,
    /// The source of the last failure.
    source: Option<ReplicaId>,
    /// The last pause after a useless snapshot, or zero.
    after_useless: Duration,
}

impl Failure {
    pub fn useless(cause: impl Display) -> Self {
        Self::Useless(cause.to_string())
    }

    pub fn no_space() -> Self {
        Self::useless("the disk is full. It needs more than twice the size of a backup")
    }
}

impl Pause {
    /// Begins the pause after an attempt that `took` this long, and returns its length.
    pub fn begin(
        &mut self,
        now: Duration,
        source: ReplicaId,
        took: Duration,
        failure: &Failure,
    ) -> Duration {
        let length = match failure {
            Failure::Interrupted => AFTER_INTERRUPTION,
            Failure::Useless(_) => {
                self.after_useless =
                    (self.after_useless * 2).clamp(AFTER_USELESS_MIN, AFTER_USELESS_MAX);
                self.after_useless.max(took * DOWNLOAD_TIMES)
            }
        };

        self.until = now + length;
        self.source = Some(source);
        length
    }

    /// Returns whether the replica may fetch a snapshot from this source now.
    pub fn is_over(&self, now: Duration, source: ReplicaId) -> bool {
        let extra = if self.source == Some(source) { OTHER_SOURCES_FIRST } else { Duration::ZERO };
        now >= self.until + extra
    }

    /// Returns the source of the last failure.
    pub fn failed_source(&self) -> Option<ReplicaId> {
        self.source
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn only_useless_snapshots_lengthen_the_pause() {
        let mut pause = Pause::default();
        let mut begin = |took, failure| pause.begin(SECOND, ReplicaId(1), took, &failure).as_secs();

        let mut pauses = Vec::new();
        for _ in 0..7 {
            pauses.push(begin(SECOND, Failure::no_space()));
            assert_eq!(begin(SECOND * 20, Failure::Interrupted), 1);
        }

        assert_eq!(pauses, [6, 12, 24, 48, 96, 180, 180]);
        assert_eq!(begin(SECOND * 100, Failure::no_space()), 300, "a long download");
    }

    #[test]
    fn pause_ends_last_for_the_failed_source() {
        let mut pause = Pause::default();

        pause.begin(SECOND, ReplicaId(1), SECOND, &Failure::no_space());

        let end = |source| (0..).find(|at| pause.is_over(SECOND * *at, ReplicaId(source)));
        assert_eq!([end(1), end(2)], [Some(9), Some(7)]);
    }
}
