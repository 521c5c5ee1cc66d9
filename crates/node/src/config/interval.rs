//! The allowed range of the intervals in a config file. `mod.rs` reads the file.

/// Maximum of all configured intervals, in milliseconds: one hour.
pub const INTERVAL_MS_MAX: u64 = 3_600_000;

/// Returns an error message if an interval, in milliseconds, is out of range.
pub(crate) fn interval_problem(ms: u64) -> Option<String> {
    let is_valid = (1..=INTERVAL_MS_MAX).contains(&ms);
    (!is_valid).then(|| format!("use 1 to {INTERVAL_MS_MAX}, not {ms}"))
}
