//! Runs many seeds on several threads, and searches for seeded bugs with them.

use crate::{
    outcome::{End, RunResult},
    plan::Plan,
    run::run,
    slips::Slip,
};
use chinwag_models::shard::Shard;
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
pub struct Sum {
    /// Runs.
    pub runs: u64,
    /// Virtual time, in milliseconds.
    pub virtual_ms: u64,
    /// The numbers of events, by name.
    pub counts: BTreeMap<String, u64>,
    /// Runs that ended early because a disk had lost confirmed data: with a replica that detected it, and
    /// without.
    pub ended_early: [u64; 2],
    /// The longest time in milliseconds from the end of the faults until all replicas had converged.
    pub healed_ms_max: u64,
    /// Checks of all properties.
    pub looks: u64,
    /// Updates that clients sent.
    pub updates: u64,
    /// The failing runs: the seed and the violated property.
    pub broken: Vec<(u64, String)>,
    /// Seeds that were not run, because the time was over.
    pub not_run: u64,
}

impl Sum {
    /// Adds the outcome of a run.
    pub fn add(&mut self, seed: u64, plan: &Plan, outcome: &RunResult) {
        self.runs += 1;
        self.virtual_ms += outcome.virtual_ms;
        self.looks += outcome.looks;
        self.updates += plan.updates() as u64;
        self.healed_ms_max = self.healed_ms_max.max(outcome.healed_ms.unwrap_or(0));
        match &outcome.end {
            End::Sound => {}
            End::Broken(what) => self.broken.push((seed, what.clone())),
            End::Refused => self.ended_early[0] += 1,
            End::Excused => self.ended_early[1] += 1,
        }
        for (name, count) in happened(outcome) {
            *self.counts.entry(name).or_default() += count;
        }
    }
}

fn happened(outcome: &RunResult) -> Vec<(String, u64)> {
    let weather = &outcome.weather;
    let counts = &outcome.counts;
    let mut all = vec![
        ("datagrams sent", weather.sent),
        ("datagrams lost", weather.lost),
        ("datagrams cut off by a partition", weather.cut),
        ("datagrams delayed by congestion", weather.clogged),
        ("datagrams duplicated", weather.twice),
        ("datagrams repeated minutes later", weather.late),
        ("datagrams changed or cut", weather.corrupt),
        ("of these, left to UDP's checksum", weather.checksum),
        ("datagrams misdelivered", weather.stray),
        ("datagrams dropped by a full buffer", counts.overflown),
        ("datagrams that could not be read", counts.unreadable),
        ("steps of replicas", counts.steps),
        ("steps that took several datagrams", counts.batched),
        ("timers of clients", counts.wakes),
        ("faults without a target", counts.skipped),
        ("older or empty disks put in place", counts.swapped),
        ("replicas refused for lost state", counts.refused),
        ("copies taken by new replicas", counts.copies),
        ("clients blocked on lost updates", counts.in_vain),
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
pub fn seeds(
    (seeds, shard): (std::ops::RangeInclusive<u64>, Shard),
    draw: impl Fn(u64) -> Plan + Sync,
    (slip, threads): (Option<Slip>, usize),
    limit: Option<Duration>,
    stops_at_first: bool,
) -> Sum {
    let begun = Instant::now();
    // Counts from the first seed, because there may be no number after the last one.
    let next = AtomicU64::new(0);
    let over = AtomicBool::new(false);
    let others = seeds.end() - seeds.start();
    let sum = Mutex::new(Sum::default());
    thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                loop {
                    let is_over = limit.is_some_and(|limit| begun.elapsed() >= limit);
                    let before = next.fetch_add(1, Ordering::Relaxed);
                    if before > others {
                        return;
                    }
                    if !shard.has(before) {
                        continue;
                    }
                    let seed = seeds.start() + before;
                    if is_over || over.load(Ordering::Relaxed) {
                        lock(&sum).not_run += 1;
                        continue;
                    }
                    let plan = draw(seed);
                    let outcome = run(&plan, slip, false);
                    if stops_at_first && matches!(outcome.end, End::Broken(_)) {
                        over.store(true, Ordering::Relaxed);
                    }
                    lock(&sum).add(seed, &plan, &outcome);
                }
            });
        }
    });
    let mut sum = sum.into_inner().unwrap_or_else(|poisoned| poisoned.into_inner());
    sum.broken.sort();
    sum
}

fn lock(sum: &Mutex<Sum>) -> std::sync::MutexGuard<'_, Sum> {
    sum.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
}

/// The result for a seeded bug.
#[derive(Clone, Debug)]
pub struct Hunted {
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
pub fn hunt(
    (name, slip, equivalent): (&'static str, Slip, Option<&'static str>),
    seeds: std::ops::RangeInclusive<u64>,
    draw: impl Fn(u64) -> Plan,
) -> Hunted {
    let mut hunted = Hunted { name, equivalent, found: None, runs: 0, virtual_ms: 0 };
    for seed in seeds {
        let outcome = run(&draw(seed), Some(slip), false);
        hunted.runs += 1;
        hunted.virtual_ms += outcome.virtual_ms;
        if let End::Broken(what) = outcome.end {
            hunted.found = Some((seed, what));
            break;
        }
    }
    hunted
}

/// Does not print panics, because a panic during a run is a result.
pub fn quiet_panics() {
    panic::set_hook(Box::new(|_| {}));
}
