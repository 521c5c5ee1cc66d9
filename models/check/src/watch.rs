//! Runs searches in the background and watches them: shows their progress, and gives up on one that hangs or
//! fills the memory. `plan.rs` prints their results.

use chinwag_models::{
    Checked, memory,
    model::ClusterModel,
    search::{Obstacle, Outcome, Report},
};
use std::{
    env,
    io::{self, IsTerminal, Write},
    sync::{
        Arc, Mutex,
        atomic::Ordering::Relaxed,
        mpsc::{self, Receiver, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

/// More threads could fill the reserve of memory within one [`TICK`].
const THREADS_MAX: usize = 8;

/// The time between two looks at a search.
const TICK: Duration = Duration::from_millis(50);
const TICKS_PER_SECOND: usize = 20;

/// A step normally takes microseconds, so one that runs for this many seconds is assumed to hang.
const STEP_SECONDS_MAX: usize = 10;

/// A search takes no steps while it frees its states, which it does at least at this rate.
const FREED_STATES_PER_SECOND: usize = 50_000;

/// A way to search one model.
pub type Search<S> = fn(&ClusterModel<S>) -> Report<S>;

/// Returns the number of threads that search.
fn threads() -> usize {
    thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX)
}

/// Searches one model, and waits for its report.
pub fn search<S: Checked>(model: &ClusterModel<S>, search: Search<S>) -> Report<S> {
    wait_for(model, model.cluster.name, &start_searches(&[(model, search)])[0])
}

/// Searches the models in parallel, and returns a receiver for each report. Once the receivers are dropped,
/// each thread stops after its current search.
pub fn start_searches<S: Checked>(
    models: &[(&ClusterModel<S>, Search<S>)],
) -> Vec<Receiver<Report<S>>> {
    let mut jobs = Vec::new();
    let mut reports = Vec::new();
    for &(model, search) in models {
        let (sender, receiver) = mpsc::channel();
        jobs.push((model.clone(), search, sender));
        reports.push(receiver);
    }

    let jobs = Arc::new(Mutex::new(jobs.into_iter()));
    for _ in 0..threads().min(models.len()) {
        let jobs = Arc::clone(&jobs);
        thread::spawn(move || {
            let next_job = || jobs.lock().expect("taking a job cannot panic").next();
            while let Some((model, search, sender)) = next_job() {
                if sender.send(search(&model)).is_err() {
                    return;
                }
            }
        });
    }
    reports
}

/// Waits for the report of a running search, and shows its progress behind the `label`. Stateright cannot
/// stop a search, so after [`Obstacle::Memory`] or [`Obstacle::Hang`] the caller must end the process.
pub fn wait_for<S: Checked>(
    model: &ClusterModel<S>,
    label: &str,
    report: &Receiver<Report<S>>,
) -> Report<S> {
    let states = || model.progress.states.load(Relaxed);
    let is_folded = || model.progress.is_folded.load(Relaxed);
    let mut line = ProgressLine::new(states());
    let mut idle_ticks = 0;

    let obstacle = loop {
        let calls = model.progress.calls.load(Relaxed);
        match report.recv_timeout(TICK) {
            Ok(report) => return report,
            Err(RecvTimeoutError::Disconnected) => break Obstacle::Panic,
            Err(RecvTimeoutError::Timeout) => {
                let unit = if is_folded() { "folded states" } else { "states" };
                line.show_states(label, states(), unit);
            }
        }

        idle_ticks = if model.progress.calls.load(Relaxed) == calls { idle_ticks + 1 } else { 0 };
        if idle_ticks / TICKS_PER_SECOND >= STEP_SECONDS_MAX + states() / FREED_STATES_PER_SECOND {
            break Obstacle::Hang;
        }
        if memory::is_nearly_full() {
            break Obstacle::Memory;
        }
    };
    Report { is_folded: is_folded(), ..Report::new(states(), Outcome::Unfinished(obstacle)) }
}

/// A line that shows the progress once a second, if standard error is a terminal that knows escape codes.
/// Dropping it erases the line.
pub struct ProgressLine {
    began: Instant,
    updated: Instant,
    states: usize,
    /// A model can need several searches in a row, each of which counts its own states.
    search: usize,
    is_shown: bool,
}

impl ProgressLine {
    pub fn new(states: usize) -> Self {
        let now = Instant::now();
        Self { began: now, updated: now, states, search: 1, is_shown: false }
    }

    /// Shows which of many short searches is running.
    pub fn show_label(&mut self, label: &str) {
        if self.is_due() {
            self.show(&format!("  {label}, after {} s", self.began.elapsed().as_secs()));
        }
    }

    /// Shows the states and the rate of one long search.
    fn show_states(&mut self, label: &str, states: usize, unit: &str) {
        if !self.is_due() {
            return;
        }

        if states < self.states {
            self.search += 1;
            self.states = 0;
        }

        let label =
            if self.search > 1 { format!("{label}, search {}", self.search) } else { label.into() };
        let rate = (states - self.states) as f64 / self.updated.elapsed().as_secs_f64();
        let seconds = self.began.elapsed().as_secs();
        self.show(&format!("  {label}: {states} {unit} after {seconds} s, {rate:.0} {unit}/s"));
        self.states = states;
    }

    fn is_due(&self) -> bool {
        self.updated.elapsed() >= Duration::from_secs(1) && can_replace_lines()
    }

    fn show(&mut self, text: &str) {
        replace_line(text);
        self.updated = Instant::now();
        self.is_shown = true;
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        if self.is_shown {
            replace_line("");
        }
    }
}

fn can_replace_lines() -> bool {
    io::stderr().is_terminal() && env::var_os("TERM").is_none_or(|term| term != "dumb")
}

fn replace_line(text: &str) {
    // Without wrapping, a narrow terminal cuts the text off, so that it stays on the row that we erase. A
    // single write switches wrapping off and on, so that an interrupt cannot leave it off.
    let line = format!("\r\x1b[K\x1b[?7l{text}\x1b[?7h");

    // The search goes on even if the terminal is gone.
    let _ = io::stderr().write_all(line.as_bytes());
}
