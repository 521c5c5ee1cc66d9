//! How many log records fit into the memory that this process may use.
//!
//! A replica that exceeds its memory limit is killed, and its restart needs as much memory again. So it
//! refuses updates before that. The limits are known only on Linux.

use crate::{
    protocol::{Replica, Service},
    wire::fields::record_bytes,
};
use std::{fs, path::Path, time::Duration};

/// How often the use of memory is read.
pub const MEMORY_LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// A log with fewer short records is never the reason why memory is short.
pub const LOG_RECORDS_MIN: u64 = 10_000;

/// The part of each memory limit that may be in use while the log grows, in percent. Checkpoints and
/// restarts need the rest.
pub const MEMORY_PERCENT_MAX: u64 = 60;

/// The minimum memory of a log record, in bytes. Each further record needs this much headroom.
const RECORD_BYTES: i64 = 500;

/// If the free memory has grown by this number of bytes, the allocator has returned memory to the system.
const RELEASED_BYTES: i64 = 16 << 20;

/// The limits of this process, and how near to them it has come.
#[derive(Debug)]
pub(crate) struct Memory {
    /// The field of `/proc/self/status` that counts, and how many bytes it may show.
    limits: Vec<(&'static str, i64)>,
    /// The least headroom that was seen, in bytes, and how many records the log had then.
    ///
    /// An allocator seldom gives memory back to the system. So if the log is shorter by now, it may grow to
    /// this length again without further memory.
    least: (i64, u64),
}

impl Memory {
    pub fn of_this_process() -> Self {
        let limits = [
            ("VmData:", resource("Max data size")),
            ("VmSize:", resource("Max address space")),
            ("RssAnon:", control_group()),
            ("RssAnon:", field("/proc/meminfo", "MemTotal:")),
        ];
        let known = limits.into_iter().filter_map(|(used, limit)| Some((used, limit?)));
        let allowed = |limit: u64| i64::try_from(limit / 100 * MEMORY_PERCENT_MAX);
        let limits = known.map(|(used, limit)| (used, allowed(limit).unwrap_or(i64::MAX)));
        Self { limits: limits.collect(), least: (i64::MAX, 0) }
    }

    /// Returns the maximum length of the log of this replica.
    pub fn log_records_max<S: Service>(&mut self, replica: &Replica<S>) -> u64 {
        // A longer log is compared with the memory in any case, so further sizes are not needed.
        let first = replica.log().take(usize::try_from(LOG_RECORDS_MIN).unwrap_or(usize::MAX));
        let extra = first
            .map(|record| record_bytes(record, true).unwrap_or(0) as u64 / RECORD_BYTES as u64);
        self.weighted_records_max(replica.log().len() as u64, extra.sum())
    }

    /// Counts a long record as several short ones: `extra` more in the whole log.
    fn weighted_records_max(&mut self, records: u64, extra: u64) -> u64 {
        let short = u128::from(self.short_records_max(records + extra));
        let scaled = (short * u128::from(records)).checked_div((records + extra).into());
        u64::try_from(scaled.unwrap_or(short)).expect("the factor is at most 1")
    }

    fn short_records_max(&mut self, records: u64) -> u64 {
        if records < LOG_RECORDS_MIN {
            return u64::MAX;
        }
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let headroom = |(used, limit): &(&str, i64)| {
            let used = i64::try_from(kilobytes(&status, used)?).ok()?;
            Some(limit.saturating_sub(used))
        };
        match self.limits.iter().filter_map(headroom).min() {
            Some(headroom) => self.fitting(headroom, records),
            None => u64::MAX,
        }
    }

    fn fitting(&mut self, headroom: i64, records: u64) -> u64 {
        let (least, _) = self.least;
        if headroom < least || headroom > least.saturating_add(RELEASED_BYTES) {
            self.least = (headroom, records);
        }
        let (least, records) = self.least;
        records.saturating_add_signed(least / RECORD_BYTES).max(LOG_RECORDS_MIN)
    }
}

/// A soft limit in `/proc/self/limits`, in bytes.
fn resource(name: &str) -> Option<u64> {
    let limits = fs::read_to_string("/proc/self/limits").ok()?;
    let rest = limits.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// The least limit of the control group (version 2) and of those that contain it, in bytes.
fn control_group() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
    let root = Path::new("/sys/fs/cgroup");
    let limit =
        |group: &Path| fs::read_to_string(group.join("memory.max")).ok()?.trim().parse().ok();
    let inside = |group: &&Path| group.starts_with(root);
    root.join(own).ancestors().take_while(inside).filter_map(limit).min()
}

fn field(path: &str, name: &str) -> Option<u64> {
    kilobytes(&fs::read_to_string(path).ok()?, name)
}

/// A field of `/proc`, in bytes.
fn kilobytes(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    let count: u64 = rest.split_whitespace().next()?.parse().ok()?;
    Some(count * 1_024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn few_long_records_can_fill_the_memory() {
        let mut memory = Memory { limits: vec![("VmSize:", 0)], least: (i64::MAX, 0) };

        assert_eq!(memory.weighted_records_max(100, 0), u64::MAX);
        assert!(memory.weighted_records_max(100, 200_000) < 100);
    }

    #[test]
    fn log_may_grow_as_far_as_memory_is_left() {
        let mut memory = Memory { limits: Vec::new(), least: (i64::MAX, 0) };

        let with_headroom = memory.fitting(50_000_000, 20_000);
        let with_less = memory.fitting(5_000_000, 100_000);
        let with_none = memory.fitting(-500_000, 109_000);
        // The log was discarded, and the allocator keeps the memory for later.
        let after_discarding = memory.fitting(-400_000, 20_000);
        let after_giving_back = memory.fitting(40_000_000, 20_000);

        assert_eq!(
            [with_headroom, with_less, with_none, after_discarding, after_giving_back],
            [120_000, 110_000, 108_000, 108_000, 100_000]
        );
    }
}
