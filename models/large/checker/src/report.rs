//! The progress and the final result of a search. The [crate documentation](crate) defines *witness*, *eager*
//! and *fair continuation*.

use crate::system::{Expectation, PropertyInfo, TERMINATION};

/// The state of a running search.
#[derive(Clone, Debug, PartialEq)]
pub struct Progress {
    /// Distinct states found so far.
    pub unique: u64,
    /// Steps taken so far, plus one for the initial state.
    pub generated: u64,
    /// States that wait to be expanded, in this level and the next.
    pub frontier: u64,
    /// Steps from the start to the level that is being expanded.
    pub depth: usize,
    /// The time since the start of the search, in seconds.
    pub seconds: f64,
    /// The size of the model checker's own tables, in bytes.
    pub memory: u64,
    /// The average number of distinct states found per second.
    pub states_per_second: f64,
}

/// Why a search ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum SearchEnd {
    /// Every reachable state was visited.
    Exhaustive,
    /// A property was violated, and [`crate::Options::keep_going`] was off.
    Violation,
    /// The bound on states was reached.
    States,
    /// The bound on time was reached.
    Time,
    /// The bound on memory was reached.
    Memory,
    /// The caller stopped the search: see [`crate::Options::stop`].
    Stopped,
}

/// The result for one property.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Finding {
    /// The property.
    pub property: PropertyInfo,
    /// The number of steps to the nearest state that violates the property, or that satisfies it if it is a
    /// witness. `None` if no such state was found. Eager deliveries and the steps of a fair continuation do
    /// not count.
    pub depth: Option<usize>,
    /// Whether the search has checked the property. Liveness properties need [`crate::Options::liveness`].
    pub checked: bool,
}

impl Finding {
    /// Returns whether a safety or liveness property was violated.
    pub fn is_violation(&self) -> bool {
        self.property.expectation != Expectation::Sometimes && self.depth.is_some()
    }

    /// The built-in liveness property: every fair continuation terminates.
    pub(super) const TERMINATION: PropertyInfo = PropertyInfo {
        name: "gossip terminates",
        expectation: Expectation::Finally,
        bit: TERMINATION,
    };
}

/// The result of a search.
#[derive(Clone, Debug, PartialEq)]
pub struct Report {
    /// Why the search ended.
    pub end: SearchEnd,
    /// Distinct states.
    pub unique: u64,
    /// Steps taken, plus one for the initial state.
    pub generated: u64,
    /// Steps from the start to the farthest state.
    pub depth: usize,
    /// Distinct states of each level: how many are 0, 1, 2 ... steps from the start. The last ones may be
    /// incomplete if the search was cut off.
    pub levels: Vec<u64>,
    /// Quiescent states: no delivery changes anything, and no node has a step that it must eventually take.
    pub idle: u64,
    /// The number of states in which no step is enabled.
    pub terminal: u64,
    /// How often two eager messages were waiting for the same node. The search tries only one order of such a
    /// pair. Unless the two commute, the `eager` reduction hides behaviours, and the verdicts cannot be
    /// trusted.
    pub eager_conflicts: u64,
    /// The number of distinct states on all fair continuations.
    pub fair_states: u64,
    /// Wall-clock seconds.
    pub seconds: f64,
    /// The peak resident memory of the process during this search, divided by the distinct states. It
    /// includes the program, and memory that earlier searches have not returned to the system.
    pub bytes_per_state: f64,
    /// The peak size of the model checker's own data in bytes: the visited sets, the frontier and the tables.
    pub own_bytes: u64,
    /// The peak resident memory over the lifetime of the process, in bytes; 0 where it cannot be read.
    pub peak_rss: u64,
    /// An upper bound of the probability that two states had the same fingerprint: n^2 / 2^65 for the
    /// distinct states, plus the same for those of the fair continuations.
    pub collision_probability: f64,
    /// How often each kind of action was taken, eager deliveries included.
    pub kinds: Vec<(&'static str, u64)>,
    /// One finding for each property of the system, in order, followed by one for the built-in termination
    /// property.
    pub findings: Vec<Finding>,
}

impl Report {
    /// Whether every reachable state was visited.
    pub fn is_exhaustive(&self) -> bool {
        self.end == SearchEnd::Exhaustive
    }

    /// Returns the number of states in the largest level.
    pub fn widest(&self) -> u64 {
        self.levels.iter().copied().max().unwrap_or(0)
    }

    /// The violated properties.
    pub fn violations(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|finding| finding.is_violation())
    }

    /// The finding on the property of this name.
    pub fn finding(&self, name: &str) -> Option<&Finding> {
        self.findings.iter().find(|finding| finding.property.name == name)
    }
}

/// Returns the birthday bound for a collision among `unique` 64-bit fingerprints: n^2 / 2^65.
pub(super) fn collision_probability(unique: u64) -> f64 {
    let n = unique as f64;
    n * n / 2f64.powi(65)
}

/// Returns the resident memory of this process in bytes, or 0 where it cannot be read.
pub fn resident_bytes() -> u64 {
    let pages = std::fs::read_to_string("/proc/self/statm")
        .ok()
        .and_then(|text| text.split_whitespace().nth(1)?.parse::<u64>().ok());
    pages.unwrap_or(0) * 4096 // The page size of Linux on x86-64 and on most aarch64 systems.
}

/// The peak resident memory over the lifetime of this process, in bytes; 0 where it cannot be read.
pub(super) fn peak_resident_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib = line.and_then(|line| line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}
