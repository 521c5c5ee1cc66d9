//! Runs the model checker within the user's limits on time and memory, and turns its panics into errors.

use crate::{
    cli::CommonArgs,
    output::progress::{self, ProgressLine},
};
use chinwag_model_catalogue::{
    model::Model,
    model_checker::{Expectation, Options, PropertyInfo, Report, SearchEnd, Tables, Target, Trace},
    node::is_panic_caught,
    system::{System, search, shortest},
};
use chinwag_models::{
    memory,
    seeded_bugs::{SeededBug, Variant},
};
use std::{
    collections::BTreeMap,
    panic::{self, AssertUnwindSafe},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

/// Runs searches that share one deadline, one memory limit and one budget of threads.
#[derive(Clone, Debug)]
pub struct SearchRunner {
    threads: usize,
    quiet: bool,
    started: Instant,
    deadline: Option<Instant>,
    memory_max: u64,
}

/// The conditions under which a single search stops.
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
    CutOff(SearchEnd),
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
    /// Creates a runner with the limits of the command line. The timeout starts now.
    pub fn new(common: &CommonArgs) -> Self {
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

    /// Runs `work` on the items in parallel, each on a single thread, and passes the results to `on_result`
    /// in the order of the items. If there is only one item, its search gets all threads.
    ///
    /// The limit on memory applies to the process, so the searches share it.
    pub fn run_parallel<T: Sync, R: Send>(
        &self,
        items: &[T],
        work: impl Fn(&SearchRunner, &T) -> R + Sync,
        mut on_result: impl FnMut(R),
    ) {
        if let [item] = items {
            return on_result(work(self, item));
        }

        let single_threaded = &SearchRunner { threads: 1, quiet: true, ..self.clone() };
        let line = ProgressLine::begin("searching", self.quiet);
        let next = &AtomicUsize::new(0);
        let work = &work;
        let (sender, results) = mpsc::channel();

        thread::scope(|scope| {
            for _ in 0..self.threads.min(items.len()) {
                let sender = sender.clone();
                scope.spawn(move || {
                    loop {
                        let index = next.fetch_add(1, Relaxed);
                        let Some(item) = items.get(index) else { return };
                        if sender.send((index, work(single_threaded, item))).is_err() {
                            return;
                        }
                    }
                });
            }
            drop(sender);

            let mut out_of_order = BTreeMap::new();
            let mut delivered = 0;
            for (index, result) in results {
                out_of_order.insert(index, result);
                while let Some(result) = out_of_order.remove(&delivered) {
                    line.suspend(|| on_result(result));
                    delivered += 1;
                }
                line.count(delivered + out_of_order.len(), items.len());
            }
        });
    }

    /// Checks all properties of a model, including liveness. `name` labels the progress line.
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
        // A generated model has its own limit on states. With a single thread, the search reaches that limit
        // at the same state every time.
        let options = match tables.system().model.states_max {
            Some(max) => Options { threads: 1, states_max: Some(max), ..options },
            None => options,
        };

        let line = ProgressLine::begin(name, self.quiet);
        catch_panic(|| search(tables, &options, &mut |progress| line.update(progress)))
    }

    /// Returns the model checker's options, with the time that is left until the deadline.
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

    /// Finds the shortest path that violates a property, or that satisfies a reachability check.
    pub fn shortest(
        &self,
        tables: &Tables<System>,
        property: &PropertyInfo,
        states_max: Option<u64>,
    ) -> Result<PathResult<Trace<System>>, Panicked> {
        let model = &tables.system().model;
        let liveness = property.expectation == Expectation::Finally;
        // The search for a path counts states differently, so it needs a higher limit to reach the same
        // depth.
        let states_max = states_max.or(model.states_max.map(|max| 100 * max));
        let options = Options { liveness, ..self.options(states_max) };

        // Some models also check invariants after the fault-free continuation of each state. Only a search
        // with liveness finds such a violation, so that is the fallback.
        let applies_to_final_states =
            model.final_invariants && property.expectation == Expectation::Always;
        let find = |options: &Options| shortest(tables, Target::from_property(property), options);
        let path = || match find(&options) {
            Ok(None) | Err(SearchEnd::States) if applies_to_final_states => {
                find(&Options { liveness: true, ..options.clone() })
            }
            found => found,
        };

        let name = format!("looking for a run to: {}", property.name);
        let _line = ProgressLine::begin(&name, self.quiet);
        catch_panic(|| match path() {
            Ok(Some(trace)) => PathResult::Found(trace),
            Ok(None) => PathResult::None,
            Err(end) => PathResult::CutOff(end),
        })
    }
}

/// Returns three quarters of the memory that is available now, so that a search stops before the system kills
/// the process. Falls back to 4 GiB if the system does not tell the amount.
fn default_memory_limit() -> u64 {
    memory::free_bytes().map_or(4 << 30, |bytes| bytes / 4 * 3)
}

/// Creates the tables in which the model checker caches a model's transitions, with an optional seeded bug.
pub fn tables(model: &Model, seeded_bug: Option<&SeededBug>) -> Arc<Tables<System>> {
    let variant = seeded_bug.map_or(Variant::CORRECT, |seeded_bug| seeded_bug.variant);
    let model =
        seeded_bug.map_or_else(|| model.clone(), |seeded_bug| model.for_seeded_bug(seeded_bug));
    let system = System::new(&model, variant);
    let rules = system.model_options();
    Arc::new(Tables::new(Arc::new(system), rules))
}

static FIRST_PANIC: Mutex<Option<String>> = Mutex::new(None);

/// Installs a panic hook that stores the first panic's message instead of printing it.
pub fn capture_panics() {
    panic::set_hook(Box::new(|info| {
        // The model catches this panic, and reports it as a violated property.
        if is_panic_caught() {
            return;
        }
        let mut first = FIRST_PANIC.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        first.get_or_insert_with(|| info.to_string().replace('\n', " "));
    }));
}

/// Returns the message of the first panic since the last call.
pub fn take_panic_message() -> String {
    let mut first = FIRST_PANIC.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    first.take().unwrap_or_else(|| "a panic without a message".to_owned())
}

/// Runs `work` and catches a panic. Tables must not be used again after a panic.
pub fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, Panicked> {
    panic::catch_unwind(AssertUnwindSafe(work)).map_err(|_| Panicked(take_panic_message()))
}
