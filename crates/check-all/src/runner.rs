//! Runs searches within the remaining bounds, alone or side by side, and survives a panic in one.

use crate::{
    cli::Common,
    progress::{self, ProgressLine},
};
use chinwag_catalogue::{
    engine::{End, Expectation, Options, PropertyInfo, Report, Tables, Target, Trace},
    model::Model,
    node::is_panic_judged,
    system::{System, search, shortest},
};
use chinwag_models::mutants::{Mutant, Variant};
use std::{
    collections::BTreeMap,
    fs,
    panic::{self, AssertUnwindSafe},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

/// The overall bounds.
#[derive(Clone, Debug)]
pub struct SearchRunner {
    threads: usize,
    quiet: bool,
    started: Instant,
    deadline: Option<Instant>,
    memory_max: u64,
}

/// The goal and the bounds of a search.
#[derive(Clone, Copy, Debug, Default)]
pub struct SearchLimits {
    /// Continue after a violation.
    pub keep_going: bool,
    /// Stop after this number of states.
    pub states_max: Option<u64>,
}

/// The result of a search for a path.
#[derive(Debug)]
pub enum PathResult<T> {
    /// The shortest path.
    Found(T),
    /// The complete search found no path.
    None,
    /// The search reached a bound before it found a path.
    CutOff(End),
}

impl<T> PathResult<T> {
    /// Converts a found path.
    pub fn map<U>(self, to: impl FnOnce(T) -> U) -> PathResult<U> {
        match self {
            PathResult::Found(found) => PathResult::Found(to(found)),
            PathResult::None => PathResult::None,
            PathResult::CutOff(end) => PathResult::CutOff(end),
        }
    }
}

/// The text of a panic.
#[derive(Debug)]
pub struct Panicked(pub String);

impl SearchRunner {
    /// The bounds of the command line; time runs from now on.
    pub fn new(common: &Common) -> Self {
        let started = Instant::now();
        let timeout = common.timeout.and_then(|s| Duration::try_from_secs_f64(s.max(0.0)).ok());
        SearchRunner {
            threads: match common.threads {
                0 => thread::available_parallelism().map_or(1, |n| n.get()),
                n => n,
            },
            quiet: common.quiet,
            started,
            deadline: timeout.and_then(|timeout| started.checked_add(timeout)),
            memory_max: common.memory_limit.unwrap_or_else(default_memory_limit),
        }
    }

    /// Returns whether the time is over or the user has interrupted the program.
    pub fn is_out_of_time(&self) -> bool {
        progress::is_interrupted() || self.deadline.is_some_and(|d| Instant::now() >= d)
    }

    /// Returns the time until the deadline, if there is one.
    pub fn time_left(&self) -> Option<Duration> {
        self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    /// Returns the seconds since the start.
    pub fn seconds(&self) -> f64 {
        self.started.elapsed().as_secs_f64()
    }

    /// Returns the limit on the memory of the process, in bytes.
    pub fn memory_max(&self) -> u64 {
        self.memory_max
    }

    /// Returns the number of threads that search.
    pub fn threads(&self) -> usize {
        self.threads
    }

    /// Runs `work` for each item on one thread, and passes the results to `on_result` in the order of the
    /// items. A single item gets all threads.
    ///
    /// The limit on memory applies to the process, so the searches share it.
    pub fn side_by_side<T: Sync, R: Send>(
        &self,
        items: &[T],
        work: impl Fn(&SearchRunner, &T) -> R + Sync,
        mut on_result: impl FnMut(R),
    ) {
        if let [item] = items {
            return on_result(work(self, item));
        }
        let single = &SearchRunner { threads: 1, quiet: true, ..self.clone() };
        let line = ProgressLine::begin("searching", self.quiet);
        let next = &AtomicUsize::new(0);
        let work = &work;
        let (sender, results) = mpsc::channel();
        thread::scope(|scope| {
            for _ in 0..self.threads.min(items.len()) {
                let sender = sender.clone();
                scope.spawn(move || {
                    loop {
                        let place = next.fetch_add(1, Relaxed);
                        let Some(item) = items.get(place) else { return };
                        if sender.send((place, work(single, item))).is_err() {
                            return;
                        }
                    }
                });
            }
            drop(sender);
            let mut early = BTreeMap::new();
            let mut passed = 0;
            for (place, result) in results {
                early.insert(place, result);
                while let Some(result) = early.remove(&passed) {
                    line.suspend(|| on_result(result));
                    passed += 1;
                }
                line.count(passed + early.len(), items.len());
            }
        });
    }

    /// Searches a system.
    pub fn search(
        &self,
        tables: &Tables<System>,
        name: &str,
        limits: SearchLimits,
    ) -> Result<Report, Panicked> {
        let options = Options {
            keep_going: limits.keep_going,
            liveness: true,
            ..self.options(limits.states_max)
        };
        // One thread always meets the bound of a generated model at the same state.
        let options = match tables.system().model.states_max {
            Some(max) => Options { threads: 1, states_max: Some(max), ..options },
            None => options,
        };
        let line = ProgressLine::begin(name, self.quiet);
        catch_panic(|| search(tables, &options, &mut |progress| line.update(progress)))
    }

    /// Returns the remaining bounds.
    fn options(&self, states_max: Option<u64>) -> Options {
        Options {
            threads: self.threads,
            states_max,
            time_max: self.deadline.map(|d| d.saturating_duration_since(Instant::now())),
            memory_max: Some(self.memory_max),
            stop: Some(&progress::STOP),
            ..Options::default()
        }
    }

    /// The shortest way to a violation, or to a witness.
    pub fn shortest(
        &self,
        tables: &Tables<System>,
        property: &PropertyInfo,
        states_max: Option<u64>,
    ) -> Result<PathResult<Trace<System>>, Panicked> {
        let model = &tables.system().model;
        let liveness = property.expectation == Expectation::Finally;
        // This search counts states in another way, so it needs more room to get as far.
        let states_max = states_max.or(model.states_max.map(|max| 100 * max));
        let options = Options { liveness, ..self.options(states_max) };
        let is_final_too = model.final_invariants && property.expectation == Expectation::Always;
        let find = |options: &Options| shortest(tables, Target::of(property), options);
        let path = || match find(&options) {
            Ok(None) | Err(End::States) if is_final_too => {
                find(&Options { liveness: true, ..options.clone() })
            }
            found => found,
        };
        let name = format!("looking for the shortest way to: {}", property.name);
        let _line = ProgressLine::begin(&name, self.quiet);
        catch_panic(|| match path() {
            Ok(Some(trace)) => PathResult::Found(trace),
            Ok(None) => PathResult::None,
            Err(end) => PathResult::CutOff(end),
        })
    }
}

/// Returns three quarters of the memory that is available now, so that a search ends before the system kills
/// it. Without the files of Linux, it returns 4 GiB.
fn default_memory_limit() -> u64 {
    let read = |path| fs::read_to_string(path).ok();
    let of_machine = read("/proc/meminfo").and_then(|text| {
        let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
        Some(line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? * 1024)
    });
    let of_container = read("/sys/fs/cgroup/memory.max").and_then(|text| text.trim().parse().ok());
    of_machine.into_iter().chain(of_container).min().map_or(4 << 30, |bytes| bytes / 4 * 3)
}

/// The tables of a model, with a bug in it or not.
pub fn tables(model: &Model, mutant: Option<&Mutant>) -> Arc<Tables<System>> {
    let variant = mutant.map_or(Variant::CORRECT, |mutant| mutant.variant);
    let model = mutant.map_or_else(|| model.clone(), |mutant| model.for_mutant(mutant));
    let system = System::new(&model, variant);
    let rules = system.rules();
    Arc::new(Tables::new(Arc::new(system), rules))
}

static PANIC: Mutex<Option<String>> = Mutex::new(None);

/// From now on a panic is remembered, not printed.
pub fn capture_panics() {
    panic::set_hook(Box::new(|info| {
        if is_panic_judged() {
            return;
        }
        let mut first = PANIC.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        first.get_or_insert_with(|| info.to_string().replace('\n', " "));
    }));
}

/// Returns the message of the first panic since the last call.
pub fn last_panic() -> String {
    let mut first = PANIC.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    first.take().unwrap_or_else(|| "a panic without a message".to_owned())
}

/// Runs `work` and catches a panic. Tables must not be used again after a panic.
pub fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, Panicked> {
    panic::catch_unwind(AssertUnwindSafe(work)).map_err(|_| Panicked(last_panic()))
}
