//! The totals of a run and its violations, in constant memory.

use super::{
    changes::Change,
    checks::{Problem, Violations},
    clients::{Kind, Reply, Request},
    faults::Fault,
    leases,
    workload::Event,
};
use chinwag_service::store::StoreOp;
use std::{
    collections::BTreeMap,
    fmt,
    io::{self, Write},
    time::Instant,
};

/// The number of examples that the report shows for each kind of violation.
const EXAMPLES_MAX: usize = 3;

/// A column of the totals: its heading, and the requests that it counts.
type Column = (&'static str, fn(&Event) -> bool);

/// The columns of the totals. If one of them stays zero, the run has not exercised enough.
const COLUMNS: [Column; 9] = [
    ("updates", |event| event.reply == Reply::Acknowledged),
    ("answers", |event| matches!(event.reply, Reply::Answer(_))),
    ("forced", |event| {
        event.reply == Reply::Acknowledged
            && matches!(event.request, Request::Update(StoreOp::CompareAndSet { .. }))
    }),
    ("leases", leases::is_granted_lease),
    ("fresh", |event| {
        matches!(
            (&event.request, &event.reply),
            (Request::Query { fresh: true, .. }, Reply::Answer(_))
        )
    }),
    ("repeated", |event| event.reply == Reply::Acknowledged && event.repeated),
    ("unknown", |event| {
        matches!((&event.request, &event.reply), (Request::Update(_), Reply::Unknown(_)))
    }),
    ("forbidden", |event| event.reply == Reply::Forbidden),
    ("requests", |_| true),
];

/// The number of leading columns that must be nonzero for every kind of client.
const COLUMNS_OF_ALL: usize = 2;

/// The results so far. They are printed when this value is dropped, so also after a panic.
pub struct Report {
    seed: u64,
    start: Instant,
    rounds: u64,
    requests: BTreeMap<Kind, [u64; COLUMNS.len()]>,
    faults: BTreeMap<Fault, u64>,
    changes: BTreeMap<Change, u64>,
    /// The number of reconfigurations that ran without a concurrent fault.
    undisturbed_changes: u64,
    /// How often `chinwag remove` has failed, and was started again.
    retried_commands: u64,
    violations: BTreeMap<Problem, (u64, Vec<String>)>,
}

impl Report {
    pub fn new(seed: u64, kinds: impl Iterator<Item = Kind>) -> Self {
        Self {
            seed,
            start: Instant::now(),
            rounds: 0,
            requests: kinds.map(|kind| (kind, Default::default())).collect(),
            faults: BTreeMap::new(),
            changes: BTreeMap::new(),
            undisturbed_changes: 0,
            retried_commands: 0,
            violations: BTreeMap::new(),
        }
    }

    pub fn count_fault(&mut self, fault: Fault) {
        *self.faults.entry(fault).or_default() += 1;
    }

    pub fn count_change(&mut self, change: Change) {
        *self.changes.entry(change).or_default() += 1;
    }

    pub fn count_undisturbed_change(&mut self) {
        self.undisturbed_changes += 1;
    }

    pub fn count_retried_command(&mut self) {
        self.retried_commands += 1;
    }

    pub fn has_counted(&self, change: Change) -> bool {
        self.changes.contains_key(&change)
    }

    /// Returns the number of completed reconfigurations.
    pub fn changes(&self) -> u64 {
        self.changes.values().sum()
    }

    pub fn count_requests(&mut self, events: &[Event]) {
        for event in events {
            let row = self.requests.entry(event.kind).or_default();
            for (count, (_, counts)) in row.iter_mut().zip(COLUMNS) {
                *count += u64::from(counts(event));
            }
        }
    }

    pub fn end_round(&mut self, violations: Violations) {
        for (problem, evidence) in violations {
            let (count, examples) = self.violations.entry(problem).or_default();
            *count += 1;
            if examples.len() < EXAMPLES_MAX {
                examples.push(format!("round {}: {evidence}", self.rounds));
            }
        }
        self.rounds += 1;
    }

    /// Returns the kinds of violation that were found.
    pub fn violated(&self) -> Vec<Problem> {
        self.violations.keys().copied().collect()
    }

    /// Returns the results that a meaningful run needs, and that have not occurred yet.
    pub fn missing(&self) -> Vec<String> {
        let mut missing = Vec::new();
        for (column, (heading, _)) in COLUMNS.iter().enumerate() {
            if column < COLUMNS_OF_ALL {
                let idle = self.requests.iter().filter(|(_, row)| row[column] == 0);
                missing.extend(idle.map(|(kind, _)| format!("{heading} of {kind:?}")));
            } else if self.total(column) == 0 {
                missing.push(heading.to_string());
            }
        }
        missing
    }

    fn total(&self, column: usize) -> u64 {
        self.requests.values().map(|row| row[column]).sum()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fn cells(row: [impl fmt::Display; COLUMNS.len()]) -> String {
            row.map(|cell| format!("{cell:>10}")).concat()
        }

        let Self { seed, rounds, faults, changes, undisturbed_changes, retried_commands, .. } =
            self;
        let seconds = self.start.elapsed().as_secs();
        writeln!(f, "\nCHINWAG_FAULTS_SEED={seed}, rounds: {rounds}, seconds: {seconds}")?;

        writeln!(f, "{:24}{}", "under faults", cells(COLUMNS.map(|(heading, _)| heading)))?;
        for (kind, row) in &self.requests {
            writeln!(f, "{:24}{}", format!("{kind:?}"), cells(*row))?;
        }
        writeln!(f, "{:24}{}", "total", cells(std::array::from_fn(|column| self.total(column))))?;

        writeln!(f, "faults: {faults:?}")?;
        writeln!(f, "changes: {changes:?}, {undisturbed_changes} of them without other faults")?;
        writeln!(f, "repeated commands: {retried_commands}")?;
        for (problem, (count, examples)) in &self.violations {
            writeln!(f, "VIOLATION {problem:?}: {count}\n  {}", examples.join("\n  "))?;
        }
        Ok(())
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        announce(&self.to_string());
    }
}

/// Prints a line also if the test succeeds. The test runner would hide the output of `eprintln`.
pub fn announce(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}
