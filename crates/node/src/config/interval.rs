//! The allowed range of the intervals in a configuration file. `mod.rs` reads the file.

/// Maximum of all configured intervals, in milliseconds: one hour.
pub const INTERVAL_MS_MAX: u64 = 3_600_000;

pub(crate) fn interval_problem(ms: u64) -> Option<String> {
    let sound = (1..=INTERVAL_MS_MAX).contains(&ms);
    (!sound).then(|| format!("use 1 to {INTERVAL_MS_MAX}, not {ms}"))
}
