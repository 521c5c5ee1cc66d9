//! Sets up logging to standard error, and sends notifications to systemd.

use crate::CliError;
use clap::{Args, ValueEnum};
use sd_notify::NotifyState;
use std::{
    backtrace::{Backtrace, BacktraceStatus},
    io::{self, IsTerminal},
    panic::PanicHookInfo,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};
use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::{
    Layer,
    filter::{LevelFilter, Targets},
    fmt,
    layer::SubscriberExt,
    util::SubscriberInitExt,
};

/// The thread that writes the log, so that a full disk or a reader that hangs never delays the replica.
static WRITER: Mutex<Option<WorkerGuard>> = Mutex::new(None);

/// Whether a replica or a gateway has started its log.
static IS_SERVER: AtomicBool = AtomicBool::new(false);

/// Maximum number of queued lines. Further lines are dropped.
const LINES_MAX: usize = 1_024;

/// How long a process waits for the last lines of its log.
const FINISH_TIMEOUT: Duration = Duration::from_secs(1);

/// The shortest time between two panics in the log.
const PANIC_LOGGED_INTERVAL: Duration = Duration::from_secs(1);

/// How the log looks.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// The log, which goes to standard error.
#[derive(Args, Clone)]
pub struct LogArgs {
    /// Log level: off, error, warn, info, debug (each request, refusal and change of state) or trace (also
    /// each packet). Name a module or a library to give it its own level: `info,chinwag_runtime::http=debug`.
    #[arg(long, env = "RUST_LOG", value_name = "LEVEL", default_value = "info")]
    log: String,
    /// The format of the log.
    #[arg(long, env = "CHINWAG_LOG_FORMAT", value_enum, default_value = "text")]
    log_format: LogFormat,
}

impl LogArgs {
    /// Starts logging, including that of panics. Fails if the filter in `--log` is invalid.
    pub fn start(&self) -> Result<(), CliError> {
        let filter: Targets = self.log.parse().map_err(|error| {
            let levels = "error, warn, info, debug, trace or off";
            CliError::usage(format!("--log: {:?}: {error}; use {levels}", self.log))
        })?;

        install(filter, self.log_format);
        IS_SERVER.store(true, Ordering::Relaxed);
        std::panic::set_hook(Box::new(log_panic));
        Ok(())
    }
}

/// Starts logging for a command without `--log`, if `RUST_LOG` is set. An invalid filter is ignored, because
/// it may be meant for another program.
pub fn start_from_environment() {
    if let Ok(filter) = std::env::var("RUST_LOG")
        && let Ok(filter) = filter.parse()
    {
        let is_json = std::env::var("CHINWAG_LOG_FORMAT").is_ok_and(|format| format == "json");
        install(filter, if is_json { LogFormat::Json } else { LogFormat::Text });
    }
}

fn install(filter: Targets, format: LogFormat) {
    let filter = without_library_details(filter);
    let colour = io::stderr().is_terminal() && crate::output::allows_colours();

    let (writer, guard) = NonBlockingBuilder::default()
        .lossy(true)
        .buffered_lines_limit(LINES_MAX)
        .finish(io::stderr());
    *WRITER.lock().unwrap_or_else(PoisonError::into_inner) = Some(guard);

    let layer = fmt::layer().with_writer(writer).with_ansi(colour).with_target(false);
    let registry = tracing_subscriber::registry();
    match format {
        LogFormat::Text => registry.with(layer.with_filter(filter)).init(),
        LogFormat::Json => {
            registry.with(layer.json().flatten_event(true).with_filter(filter)).init();
        }
    }
}

/// Restricts a plain `debug` or `trace` to chinwag's crates. Other crates log details only if the filter
/// names them, because their lines would drown ours, and can contain the content of requests.
fn without_library_details(filter: Targets) -> Targets {
    match filter.default_level() {
        Some(level) if level > LevelFilter::INFO => Targets::new()
            .with_default(LevelFilter::INFO)
            .with_target("chinwag", level)
            .with_targets(filter),
        _ => filter,
    }
}

/// Logs a panic without waiting for the log. A client can make the service panic with each request, so
/// further panics within [`PANIC_LOGGED_INTERVAL`] are left out.
fn log_panic(panic: &PanicHookInfo<'_>) {
    static LOGGED_AT: Mutex<Option<Instant>> = Mutex::new(None);
    let mut logged_at = LOGGED_AT.lock().unwrap_or_else(PoisonError::into_inner);
    if logged_at.is_some_and(|at| at.elapsed() < PANIC_LOGGED_INTERVAL) {
        return;
    }

    let backtrace = Backtrace::capture();
    match backtrace.status() {
        BacktraceStatus::Captured => tracing::error!("{panic}\n{backtrace}"),
        _ => tracing::error!("{panic}"),
    }
    *logged_at = Some(Instant::now());

    if cfg!(panic = "abort") {
        finish();
    }
}

/// Flushes the log, and waits for at most [`FINISH_TIMEOUT`].
fn finish() {
    let Some(guard) = WRITER.lock().unwrap_or_else(PoisonError::into_inner).take() else { return };

    // Drop the guard on another thread. If the log is blocked, the guard prints a complaint to standard
    // output, which can be the same blocked pipe.
    let (finished, is_finished) = mpsc::channel();
    let _ = thread::Builder::new().spawn(move || {
        drop(guard);
        finished.send(())
    });
    let _ = is_finished.recv_timeout(FINISH_TIMEOUT);
}

/// Calls [`finish`] when it is dropped, so that the log is also written after a fatal panic.
pub struct FinishOnDrop;

impl Drop for FinishOnDrop {
    fn drop(&mut self) {
        finish();
    }
}

/// Returns whether a fatal error belongs in the log. Other commands than servers always print it.
pub fn takes_errors() -> bool {
    IS_SERVER.load(Ordering::Relaxed)
}

/// Notifies systemd, if it expects notifications.
pub fn notify_supervisor(state: &NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(std::slice::from_ref(state)) {
        tracing::warn!("NOTIFY_SOCKET: {error}");
    }
}
