//! The main search: a parallel breadth-first search that finishes each level before it starts the next. This
//! file coordinates the levels and builds the report. `worker.rs` expands the states.

use crate::{
    budget::Budget,
    frontier::SharedSearchState,
    options::Options,
    report::{
        Finding, Progress, Report, SearchEnd, collision_probability, peak_resident_bytes,
        resident_bytes,
    },
    stepper::Stepper,
    system::{Evaluation, Expectation, PropertyInfo, System},
    tables::Tables,
    visited::Visited,
    worker::{Counts, Worker},
};
use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    thread,
    time::Duration,
};

/// How long the coordinating thread sleeps at most while the workers expand a level.
const PARKED_MAX: Duration = Duration::from_millis(50);

/// Visits every state within the bounds, breadth first, and checks it.
///
/// Counts, depths and verdicts do not depend on the number of threads, unless a bound on states, time or
/// memory cuts the search off within a level. `progress` is called a few times a second.
pub fn search<S: System>(
    tables: &Tables<S>,
    options: &Options,
    progress: &mut dyn FnMut(&Progress),
) -> Report {
    let shared = SharedSearchState::new(options.liveness, options.states_max);
    let mut workers: Vec<_> =
        (0..options.thread_count()).map(|_| Worker::new(Stepper::new(tables))).collect();
    let mut run = Run::new(tables, options, &shared, progress);

    workers[0].begin(&shared);
    run.record_findings(&workers, 0);
    let end = run.expand_levels(&mut workers);
    run.report(&workers, end)
}

/// The state of the thread that coordinates a search.
struct Run<'a, S: System> {
    tables: &'a Tables<S>,
    options: &'a Options,
    shared: &'a SharedSearchState,
    progress: &'a mut dyn FnMut(&Progress),
    budget: Budget<'a>,
    /// The bound that has stopped the search, if any.
    bound_reached: Option<SearchEnd>,
    depth: usize,
    /// The number of states at each depth.
    levels: Vec<u64>,
    /// The peak size of the model checker's own tables, in bytes.
    own_bytes: u64,
    /// The peak resident memory, as sampled whenever the bounds are checked.
    resident_bytes: u64,
    findings: Vec<Finding>,
}

impl<'a, S: System> Run<'a, S> {
    fn new(
        tables: &'a Tables<S>,
        options: &'a Options,
        shared: &'a SharedSearchState,
        progress: &'a mut dyn FnMut(&Progress),
    ) -> Self {
        let properties = tables.system.properties().iter().chain([&Finding::TERMINATION]);
        let finding = |property: &PropertyInfo| Finding {
            property: *property,
            depth: None,
            checked: options.liveness || property.expectation != Expectation::Finally,
        };

        Run {
            tables,
            options,
            shared,
            progress,
            budget: Budget::start(options),
            bound_reached: None,
            depth: 0,
            levels: Vec::new(),
            own_bytes: 0,
            resident_bytes: 0,
            findings: properties.map(finding).collect(),
        }
    }

    /// Expands one level after another, and returns why the search ended.
    fn expand_levels(&mut self, workers: &mut [Worker<'a, S>]) -> SearchEnd {
        loop {
            let (blocks, states) = self.shared.advance_level();
            if states == 0 {
                return SearchEnd::Exhaustive;
            }

            self.levels.push(states);
            if self.findings.iter().any(Finding::is_violation) && !self.options.keep_going {
                return SearchEnd::Violation;
            }

            self.tick();
            self.expand_level(workers, blocks);
            self.own_bytes = self.own_bytes.max(self.own_bytes_now());
            self.record_findings(workers, self.depth + 1);
            let found = self.shared.found.load(Relaxed);
            self.depth += usize::from(found > 0);

            // The search is incomplete only if states of this level were left unexpanded. Reaching a bound
            // during the last block loses nothing.
            if self.shared.waiting.load(Relaxed) > 0 {
                self.levels.extend((found > 0).then_some(found));
                return self.bound_reached.unwrap_or(SearchEnd::States);
            }
        }
    }

    fn expand_level(&mut self, workers: &mut [Worker<'a, S>], blocks: usize) {
        let shared = self.shared;
        if blocks == 1 {
            return workers[0].run(shared); // A thread would cost more than it saves.
        }

        let this_thread = thread::current();
        // The loop below needs both this counter and `is_finished`. A worker that has just unparked us is not
        // finished yet, and a worker that panics never decrements the counter.
        let running = &AtomicUsize::new(workers.len().min(blocks));
        thread::scope(|scope| {
            let mut handles = Vec::new();
            for worker in workers.iter_mut().take(blocks) {
                let this_thread = &this_thread;
                handles.push(scope.spawn(move || {
                    worker.run(shared);
                    running.fetch_sub(1, Relaxed);
                    this_thread.unpark();
                }));
            }

            while running.load(Relaxed) > 0 && !handles.iter().all(|handle| handle.is_finished()) {
                thread::park_timeout(PARKED_MAX);
                self.tick();
            }
        });
    }

    /// Periodically checks the bounds on time and memory, and reports the progress.
    fn tick(&mut self) {
        if !self.budget.is_due() {
            return;
        }

        let memory = self.own_bytes_now();
        self.own_bytes = self.own_bytes.max(memory);
        self.resident_bytes = self.resident_bytes.max(resident_bytes());
        if let Some(bound) = self.budget.bound_met(memory) {
            self.bound_reached.get_or_insert(bound);
            self.shared.stop.store(true, Relaxed);
        }

        let elapsed = self.budget.elapsed();
        let unique = self.shared.unique.load(Relaxed);
        let waiting = self.shared.waiting.load(Relaxed) + self.shared.found.load(Relaxed);
        (self.progress)(&Progress {
            unique,
            generated: self.shared.generated.load(Relaxed),
            frontier: waiting,
            depth: self.depth,
            seconds: elapsed.as_secs_f64(),
            memory,
            states_per_second: unique as f64 / elapsed.as_secs_f64(),
        });
    }

    fn own_bytes_now(&self) -> u64 {
        self.shared.bytes() + self.tables.bytes()
    }

    /// Records the findings that occurred first at this depth.
    fn record_findings(&mut self, workers: &[Worker<'a, S>], depth: usize) {
        let verdict =
            workers.iter().fold(Evaluation::NOTHING, |sum, worker| sum.and(worker.counts.verdict));
        for finding in &mut self.findings {
            if finding.property.is_found_by(verdict) {
                finding.depth.get_or_insert(depth);
            }
        }
    }

    fn report(self, workers: &[Worker<'a, S>], end: SearchEnd) -> Report {
        let sum = |counter: fn(&Counts) -> u64| {
            workers.iter().map(|worker| counter(&worker.counts)).sum()
        };
        let unique = self.shared.visited.len();
        let fair_states = self.shared.fair_visited.as_ref().map_or(0, Visited::len);
        let own_bytes = self.own_bytes.max(self.own_bytes_now());
        let peak_bytes = self.resident_bytes.max(resident_bytes()).max(own_bytes);

        let mut kinds: Vec<_> = self.tables.kinds().into_iter().map(|name| (name, 0)).collect();
        for worker in workers {
            for (total, count) in kinds.iter_mut().zip(&worker.counts.kinds) {
                total.1 += count;
            }
        }
        kinds.push(("lose", sum(|counts| counts.drops)));
        kinds.retain(|(_, count)| *count > 0);
        kinds.sort_unstable();

        Report {
            end,
            unique,
            generated: self.shared.generated.load(Relaxed),
            depth: self.depth,
            levels: self.levels,
            idle: sum(|counts| counts.idle),
            terminal: sum(|counts| counts.terminal),
            eager_conflicts: workers.iter().map(Worker::eager_conflicts).sum(),
            fair_states,
            seconds: self.budget.elapsed().as_secs_f64(),
            bytes_per_state: peak_bytes as f64 / unique as f64,
            own_bytes,
            peak_rss: peak_resident_bytes(),
            collision_probability: collision_probability(unique)
                + collision_probability(fair_states),
            kinds,
            findings: self.findings,
        }
    }
}
