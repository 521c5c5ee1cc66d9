//! Runs a campaign: the plans of many seeds, on several threads. A campaign can also search for a seeded bug,
//! which is a deliberate defect that shows whether the simulator's checks work.

use crate::{
    outcome::{End, Feature, RunResult},
    plan::Plan,
    run::run,
    seeded_bugs::SimulatedBug,
};
use chinwag_model_catalogue::shard::Shard;
use std::{
    collections::BTreeMap,
    panic,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

/// The result of many runs.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// The number of runs.
    pub runs: u64,
    /// Virtual time, in milliseconds.
    pub virtual_ms: u64,
    /// The numbers of events, by name.
    pub counts: BTreeMap<String, u64>,
    /// The uses of each feature.
    pub features: BTreeMap<Feature, u64>,
    /// The numbers of runs that ended early because a disk lost data that it had reported as synced: first
    /// those in which a replica detected the loss, then those in which none could.
    pub ended_early: [u64; 2],
    /// The longest time in milliseconds from the end of the faults until all replicas had converged.
    pub healed_ms_max: u64,
    /// How often the properties were checked.
    pub checks: u64,
    /// Updates that clients sent.
    pub updates: u64,
    /// The failing runs: the seed and the violated property.
    pub failures: Vec<(u64, String)>,
    /// For each pair of features from [`Feature::PAIRED`], the number of runs that used both.
    pub pairs: BTreeMap<(Feature, Feature), u64>,
    /// The number of seeds that were skipped, because the campaign stopped early.
    pub not_run: u64,
}

impl Summary {
    /// Adds the outcome of a run.
    pub fn add(&mut self, seed: u64, plan: &Plan, outcome: &RunResult) {
        self.runs += 1;
        self.virtual_ms += outcome.virtual_ms;
        self.checks += outcome.checks;
        self.updates += plan.updates() as u64;
        self.healed_ms_max = self.healed_ms_max.max(outcome.healed_ms.unwrap_or(0));

        match &outcome.end {
            End::Passed => {}
            End::Violated(property) => self.failures.push((seed, property.clone())),
            End::DetectedLoss => self.ended_early[0] += 1,
            End::UndetectableLoss => self.ended_early[1] += 1,
        }

        for (feature, count) in &outcome.counts.features {
            *self.features.entry(*feature).or_default() += count;
        }

        let used = || Feature::PAIRED.into_iter().filter(|one| outcome.counts.uses(*one) > 0);
        for pair in used().flat_map(|a| used().map(move |b| (a, b))) {
            *self.pairs.entry(pair).or_default() += 1;
        }

        for (name, count) in named_counts(outcome) {
            *self.counts.entry(name).or_default() += count;
        }
    }
}

/// Returns the counters of a run, each with its label in the report.
fn named_counts(outcome: &RunResult) -> Vec<(String, u64)> {
    let stats = &outcome.stats;
    let counts = &outcome.counts;

    let mut all = vec![
        ("messages sent", stats.sent),
        ("messages lost", stats.lost),
        ("messages cut off by a partition", stats.cut),
        ("messages delayed by congestion", stats.clogged),
        ("messages duplicated", stats.duplicate),
        ("messages duplicated much later", stats.late),
        ("messages changed or cut", stats.corrupt),
        ("of these, detected by the transport", stats.checksum),
        ("messages misdelivered", stats.outlier),
        ("messages dropped by a full buffer", counts.overflowed),
        ("messages that could not be read", counts.unreadable),
        ("steps of replicas", counts.steps),
        ("steps that took several messages", counts.batched),
        ("timers of clients", counts.wakes),
        ("faults without a target", counts.skipped),
        ("older disks put in place", counts.swapped),
        ("replicas refused for lost state", counts.refused),
        ("recoveries in which power was lost", counts.recoveries_cut),
        ("events", counts.events),
    ]
    .into_iter()
    .map(|(name, count)| (name.to_owned(), count))
    .collect::<Vec<_>>();

    all.extend(
        counts.faults.iter().map(|(kind, count)| (format!("fault {}", kind.name()), *count)),
    );
    all
}

/// Runs the plans of those `seeds` that belong to `shard`.
///
/// Stops early after the time `limit` or, with `stops_at_first`, at the first failure. Apart from that, the
/// result does not depend on how the threads are scheduled.
pub fn run_seeds(
    seeds: std::ops::RangeInclusive<u64>,
    shard: Shard,
    generate: impl Fn(u64) -> Plan + Sync,
    bug: Option<SimulatedBug>,
    threads: usize,
    limit: Option<Duration>,
    stops_at_first: bool,
) -> Summary {
    let begun = Instant::now();
    // This is an offset from the first seed, because counting seeds would overflow if the last is `u64::MAX`.
    let next_offset = AtomicU64::new(0);
    let must_stop = AtomicBool::new(false);
    let last_offset = seeds.end() - seeds.start();
    let summary = Mutex::new(Summary::default());

    thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                loop {
                    let has_timed_out = limit.is_some_and(|limit| begun.elapsed() >= limit);
                    let offset = next_offset.fetch_add(1, Ordering::Relaxed);
                    if offset > last_offset {
                        return;
                    }
                    if !shard.contains(offset) {
                        continue;
                    }

                    let seed = seeds.start() + offset;
                    if has_timed_out || must_stop.load(Ordering::Relaxed) {
                        lock(&summary).not_run += 1;
                        continue;
                    }

                    let plan = generate(seed);
                    let outcome = run(&plan, bug, /* logs_events */ false);

                    let mut summary = lock(&summary);
                    summary.add(seed, &plan, &outcome);
                    if stops_at_first && !summary.failures.is_empty() {
                        must_stop.store(true, Ordering::Relaxed);
                    }
                }
            });
        }
    });

    let mut summary = summary.into_inner().unwrap_or_else(|poisoned| poisoned.into_inner());
    summary.failures.sort();
    summary
}

fn lock(summary: &Mutex<Summary>) -> std::sync::MutexGuard<'_, Summary> {
    summary.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
}

/// The result of searching for one seeded bug.
#[derive(Clone, Debug)]
pub struct Search {
    /// The name of the seeded bug.
    pub name: &'static str,
    /// If the bug is known to be harmless, the reason why no run can tell it from the correct protocol.
    pub equivalent: Option<&'static str>,
    /// The first seed whose run revealed the bug, and the violated property.
    pub found: Option<(u64, String)>,
    /// The number of runs.
    pub runs: u64,
    /// The virtual time of these runs, in milliseconds.
    pub virtual_ms: u64,
}

/// Searches for a seeded bug, seed by seed.
pub fn search(
    (name, bug, equivalent): (&'static str, SimulatedBug, Option<&'static str>),
    seeds: std::ops::RangeInclusive<u64>,
    generate: impl Fn(u64) -> Plan,
) -> Search {
    let mut search = Search { name, equivalent, found: None, runs: 0, virtual_ms: 0 };
    for seed in seeds {
        let plan = generate(seed);
        let outcome = run(&plan, Some(bug), /* logs_events */ false);
        search.runs += 1;
        search.virtual_ms += outcome.virtual_ms;

        if let End::Violated(property) = outcome.end {
            search.found = Some((seed, property));
            break;
        }
    }
    search
}

/// Stops the process from printing panics, because a run catches them and reports them as violations.
pub fn quiet_panics() {
    panic::set_hook(Box::new(|_| {}));
}
