//! Runs many seeds on several threads, and searches for seeded bugs with them.

use crate::{
    mutations::Mutation,
    outcome::{End, Feature, RunResult},
    plan::Plan,
    run::run,
};
use chinwag_catalogue::shard::Shard;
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
    /// Runs.
    pub runs: u64,
    /// Virtual time, in milliseconds.
    pub virtual_ms: u64,
    /// The numbers of events, by name.
    pub counts: BTreeMap<String, u64>,
    /// The uses of each feature.
    pub features: BTreeMap<Feature, u64>,
    /// Runs that ended early because a disk had lost confirmed data: with a replica that detected it, and
    /// without.
    pub ended_early: [u64; 2],
    /// The longest time in milliseconds from the end of the faults until all replicas had converged.
    pub healed_ms_max: u64,
    /// Checks of all properties.
    pub checks: u64,
    /// Updates that clients sent.
    pub updates: u64,
    /// The failing runs: the seed and the violated property.
    pub failures: Vec<(u64, String)>,
    /// The number of runs that had both of two features of [`Feature::PAIRED`].
    pub pairs: BTreeMap<(Feature, Feature), u64>,
    /// Seeds that were not run, because the time was over.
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
            End::Violated(what) => self.failures.push((seed, what.clone())),
            End::DetectedLoss => self.ended_early[0] += 1,
            End::UndetectableLoss => self.ended_early[1] += 1,
        }
        for (feature, count) in &outcome.counts.features {
            *self.features.entry(*feature).or_default() += count;
        }
        let used = || Feature::PAIRED.into_iter().filter(|one| outcome.counts.of(*one) > 0);
        for pair in used().flat_map(|a| used().map(move |b| (a, b))) {
            *self.pairs.entry(pair).or_default() += 1;
        }
        for (name, count) in named_counts(outcome) {
            *self.counts.entry(name).or_default() += count;
        }
    }
}

fn named_counts(outcome: &RunResult) -> Vec<(String, u64)> {
    let stats = &outcome.stats;
    let counts = &outcome.counts;
    let mut all = vec![
        ("messages sent", stats.sent),
        ("messages lost", stats.lost),
        ("messages cut off by a partition", stats.cut),
        ("messages delayed by congestion", stats.clogged),
        ("messages duplicated", stats.duplicate),
        ("messages repeated much later", stats.late),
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

/// Runs these seeds. Stops early at the time limit or, if requested, at the first failure. Apart from that,
/// the result does not depend on the threads and their order.
pub fn run_seeds(
    seeds: std::ops::RangeInclusive<u64>,
    shard: Shard,
    generate: impl Fn(u64) -> Plan + Sync,
    mutation: Option<Mutation>,
    threads: usize,
    limit: Option<Duration>,
    stops_at_first: bool,
) -> Summary {
    let begun = Instant::now();
    // Counts from the first seed, because there may be no number after the last one.
    let next = AtomicU64::new(0);
    let over = AtomicBool::new(false);
    let others = seeds.end() - seeds.start();
    let summary = Mutex::new(Summary::default());
    thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                loop {
                    let is_over = limit.is_some_and(|limit| begun.elapsed() >= limit);
                    let before = next.fetch_add(1, Ordering::Relaxed);
                    if before > others {
                        return;
                    }
                    if !shard.contains(before) {
                        continue;
                    }
                    let seed = seeds.start() + before;
                    if is_over || over.load(Ordering::Relaxed) {
                        lock(&summary).not_run += 1;
                        continue;
                    }
                    let plan = generate(seed);
                    let outcome = run(&plan, mutation, false);
                    let mut summary = lock(&summary);
                    summary.add(seed, &plan, &outcome);
                    if stops_at_first && !summary.failures.is_empty() {
                        over.store(true, Ordering::Relaxed);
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

/// The result for a seeded bug.
#[derive(Clone, Debug)]
pub struct Search {
    /// The name of the seeded bug.
    pub name: &'static str,
    /// The reason why it cannot be distinguished from the correct protocol, if this is the case.
    pub equivalent: Option<&'static str>,
    /// The seed that found it, and the violated property.
    pub found: Option<(u64, String)>,
    /// Runs.
    pub runs: u64,
    /// The virtual time of these runs, in milliseconds.
    pub virtual_ms: u64,
}

/// Searches for a seeded bug, seed by seed.
pub fn search(
    (name, mutation, equivalent): (&'static str, Mutation, Option<&'static str>),
    seeds: std::ops::RangeInclusive<u64>,
    generate: impl Fn(u64) -> Plan,
) -> Search {
    let mut search = Search { name, equivalent, found: None, runs: 0, virtual_ms: 0 };
    for seed in seeds {
        let plan = generate(seed);
        let outcome = run(&plan, Some(mutation), false);
        search.runs += 1;
        search.virtual_ms += outcome.virtual_ms;
        if let End::Violated(what) = outcome.end {
            search.found = Some((seed, what));
            break;
        }
    }
    search
}

/// Does not print panics, because a panic during a run is a result.
pub fn quiet_panics() {
    panic::set_hook(Box::new(|_| {}));
}
