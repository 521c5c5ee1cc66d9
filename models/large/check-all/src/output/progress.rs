//! The progress line of a search, and the handling of interrupts.

use crate::output::console::{bytes, count};
use chinwag_model_catalogue::model_checker::Progress;
use indicatif::{ProgressBar, ProgressStyle};
use signal_hook::{consts::SIGINT, iterator::Signals};
use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

/// The exit code of a process that was interrupted, by the convention of shells.
const INTERRUPTED: i32 = 130;

/// Two interrupts within this time count as one, because some programs send the same interrupt to the process
/// and to its group.
const REPEATED_INTERRUPT_MAX: Duration = Duration::from_millis(300);

/// Set on an interrupt. Searches stop soon afterwards.
pub static STOP: AtomicBool = AtomicBool::new(false);

/// Returns whether the user has interrupted the program.
pub fn is_interrupted() -> bool {
    STOP.load(Relaxed)
}

/// A progress line, shown only if standard error is a terminal.
#[derive(Debug)]
pub struct ProgressLine {
    bar: ProgressBar,
    name: String,
}

impl ProgressLine {
    /// Starts the progress line.
    pub fn begin(name: &str, quiet: bool) -> Self {
        let bar = if quiet { ProgressBar::hidden() } else { ProgressBar::new_spinner() };
        let style = ProgressStyle::with_template("{spinner} {wide_msg}");
        bar.set_style(style.expect("the template is a constant"));
        bar.enable_steady_tick(Duration::from_millis(200));
        bar.set_message(name.to_owned());
        ProgressLine { bar, name: name.to_owned() }
    }

    /// Shows the progress.
    pub fn update(&self, progress: &Progress) {
        self.bar.set_message(format!(
            "{}  {} states, {}/s, queue {}, depth {}, {}, {:.0} s",
            self.name,
            count(progress.unique),
            count(progress.states_per_second as u64),
            count(progress.frontier),
            progress.depth,
            bytes(progress.memory),
            progress.seconds
        ));
    }

    /// Shows how many of several searches have ended.
    pub fn count(&self, ended: usize, total: usize) {
        self.bar.set_message(format!("{}  {ended} of {total}", self.name));
    }

    /// Hides the line while `print` runs.
    pub fn suspend(&self, print: impl FnOnce()) {
        self.bar.suspend(print);
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// The first interrupt stops the search and prints its results. The second one exits immediately.
pub fn handle_interrupts() {
    // Without the handler, an interrupt ends the process immediately.
    let Ok(mut signals) = Signals::new([SIGINT]) else { return };
    thread::spawn(move || {
        let mut first: Option<Instant> = None;
        for _ in signals.forever() {
            if !STOP.swap(true, Relaxed) {
                first = Some(Instant::now());
                eprintln!(
                    "\ninterrupted: stopping, partial results follow (Ctrl-C again ends at once)"
                );
            } else if first.is_none_or(|first| first.elapsed() >= REPEATED_INTERRUPT_MAX) {
                std::process::exit(INTERRUPTED);
            }
        }
    });
}

/// Makes the first interrupt exit immediately, because there are no partial results to print.
pub fn exit_on_interrupt() {
    STOP.store(true, Relaxed);
}
