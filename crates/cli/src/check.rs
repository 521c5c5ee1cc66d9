//! The command `check` of a service's program. `chinwag::testing` runs the search, and this module reports
//! the result.
//!
//! The *samples* are the operations, queries and properties that the service's author provides. A *history*
//! is the updates of one execution, with their timestamps. A *script* is a short history that is enumerated
//! exhaustively, and a *model* fixes the requests of each client. See `crates/service/src/check/mod.rs`.

use crate::{CliError, error::exit, output, services};
use chinwag_proto::service::{Samples, Service};
use chinwag_service::{
    check::{self as search, Counterexample, Coverage, Failure, Mistake, Options, Searched},
    dynamic::erased::ErasedService,
};
use clap::Args;
use indicatif::HumanCount;
use serde_json::{Value, json};
use std::{
    fs::File,
    io::{self, IsTerminal},
    num::NonZeroUsize,
    panic::{self, AssertUnwindSafe},
    path::{Path, PathBuf},
    process::{self, ExitCode},
    sync::{Mutex, OnceLock, PoisonError},
    time::{Duration, Instant},
};

/// The exit codes, for `check --help`.
pub const EXIT_CODES: &str = "Exit codes:
  0  no mistake in these runs
  1  a mistake
  2  error in the command line, or the samples leave out a variant or have nothing to compare
  3  cut off: the timeout has expired, or a model is too large
  4  internal error, or the output could not be written";

const EXIT_MISTAKE: u8 = 1;
const EXIT_CUT_OFF: u8 = 3;

/// The name and the version of the format of `--json`.
const JSON_FORMAT: &str = "chinwag-check/1";

/// The parameters of the ANSI sequences for colours.
const GREEN: &str = "32";
const BOLD_RED: &str = "1;31";
const YELLOW: &str = "33";
const DIM: &str = "2";

/// The location and the message of the first panic.
static PANIC: OnceLock<String> = OnceLock::new();

/// Options of `check`.
#[derive(Args)]
pub struct CheckArgs {
    /// Search only this model, out of those that the service's samples define. Can be repeated.
    #[arg(long = "model", value_name = "MODEL")]
    models: Vec<String>,
    /// The maximum number of updates in a generated script [default: 3, or more if that is quick].
    #[arg(long, value_name = "N", conflicts_with = "models")]
    updates: Option<NonZeroUsize>,
    /// Try this number of random histories [default: 1000].
    #[arg(long, value_name = "N", conflicts_with = "models")]
    histories: Option<u64>,
    /// The seed of the random histories [default: 0].
    #[arg(long, value_name = "N", conflicts_with = "models")]
    seed: Option<u64>,
    /// Show the whole value after each step of a counterexample.
    #[arg(long)]
    verbose: bool,
    /// Stop after this time.
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    timeout: Option<Duration>,
    /// Write the result as JSON to this file, or with `-` to standard output.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Print no colours.
    #[arg(long)]
    no_color: bool,
}

/// Returns whether the help leaves out the command. Only the program `chinwag` has several services, and
/// these have no samples.
pub fn is_hidden() -> bool {
    services::all().len() > 1
}

/// Searches for mistakes in the service, and prints the first one.
pub fn check(args: &CheckArgs) -> Result<ExitCode, CliError> {
    let [service] = services::all() else {
        return Err(CliError::usage(
            "the ready-made services have no samples. Run `check` with the program of your own service",
        ));
    };
    let printer = Printer::new(args)?;

    // Keep panics quiet, because the search catches those of the service, and provokes them many times while
    // it shrinks the counterexample.
    panic::set_hook(Box::new(|info| {
        PANIC.get_or_init(|| info.to_string().replace('\n', " "));
    }));
    let searched = panic::catch_unwind(AssertUnwindSafe(|| {
        service.table.scope(|| search_and_print(args, &printer))
    }));
    let code = searched
        .map_err(|_| CliError::new(exit::INTERNAL, format!("internal: {}", first_panic())))??;
    Ok(ExitCode::from(code))
}

/// Runs the search, prints its progress and its verdict, and returns the exit code.
fn search_and_print(args: &CheckArgs, printer: &Printer) -> Result<u8, CliError> {
    let samples = chosen_samples(args)?;
    let began = Instant::now();
    let service = ErasedService::name();
    let searches = Mutex::new(Vec::new());
    let searches = || searches.lock().unwrap_or_else(PoisonError::into_inner);

    let mut print = |searched: &Searched, took: Duration| {
        if searches().is_empty() {
            printer.row(["search", "updates", "histories", "values", "stored", "time"]);
        }
        let Searched { name, updates, histories, values, stored_values } = searched;
        let counts = [*updates as u64, *histories, *values, *stored_values];
        let [a, b, c, d] = counts.map(|count| HumanCount(count).to_string());
        printer.row([name, &a, &b, &c, &d, &duration_text(took)]);
        searches().push(json!({
            "name": name, "updates": updates, "histories": histories, "values": values,
            "stored_values": stored_values,
        }));
    };

    let conclude = |result: Result<Coverage, Failure>| {
        if !searches().is_empty() {
            printer.line("");
        }
        let (code, details) = printer.verdict(service, result, began.elapsed())?;
        printer.report(&json!({
            "format": JSON_FORMAT, "command": "service", "service": service, "exit": code,
            "searches": *searches(), "result": details,
        }));
        Ok(code)
    };
    let on_hang = |found: Counterexample| {
        process::exit(conclude(Err(found.into())).unwrap_or(EXIT_MISTAKE).into())
    };

    let deadline = args.timeout.and_then(|timeout| began.checked_add(timeout));
    let options = Options { deadline, on_searched: Some(&mut print), on_hang: Some(&on_hang) };
    conclude(search::check(samples, options))
}

/// Returns the samples of the service, or the part of them that the options select.
fn chosen_samples(args: &CheckArgs) -> Result<Samples<ErasedService>, CliError> {
    let mut samples = ErasedService::samples();
    let settings = &mut samples.settings;
    settings.updates = args.updates.map(NonZeroUsize::get).or(settings.updates);
    settings.random_histories = args.histories.or(settings.random_histories);
    settings.seed = args.seed.unwrap_or(settings.seed);
    if args.models.is_empty() {
        return Ok(samples);
    }

    let names: Vec<_> = samples.models.iter().map(|model| model.name.clone()).collect();
    if let Some(unknown) = args.models.iter().find(|name| !names.contains(name)) {
        return Err(CliError::usage(format!(
            "--model {unknown}: the samples have only the models {names:?}"
        )));
    }

    samples.models.retain(|model| args.models.contains(&model.name));
    Ok(search::only_models(samples))
}

/// Prints the human-readable report, and writes the JSON report if `--json` is given.
struct Printer {
    json_file: Option<File>,
    is_verbose: bool,
    /// Whether the text goes to standard error, because standard output is for JSON.
    uses_stderr: bool,
    has_colours: bool,
}

impl Printer {
    fn new(args: &CheckArgs) -> Result<Self, CliError> {
        let is_stdout = |path: &Path| path == Path::new("-") || path == Path::new("/dev/stdout");
        let uses_stderr = args.json.as_deref().is_some_and(is_stdout);
        let is_terminal =
            if uses_stderr { io::stderr().is_terminal() } else { io::stdout().is_terminal() };

        // Create the file now, so that a wrong path is reported before a search that can take minutes.
        let json_file = match &args.json {
            Some(path) if !uses_stderr => {
                let file = File::create(path).map_err(|error| {
                    CliError::usage(format!("--json {}: {error}", path.display()))
                })?;
                Some(file)
            }
            _ => None,
        };

        Ok(Self {
            json_file,
            is_verbose: args.verbose,
            uses_stderr,
            has_colours: is_terminal && !args.no_color && crate::output::allows_colours(),
        })
    }

    /// Prints the result. Returns the exit code, and the result for `--json`.
    fn verdict(
        &self,
        service: &str,
        result: Result<Coverage, Failure>,
        took: Duration,
    ) -> Result<(u8, Value), CliError> {
        match result {
            Ok(Coverage { notes, untried, .. }) => {
                for note in &notes {
                    self.line(&(search::wrapped(&format!("Note: {note}")) + "\n"));
                }
                self.line(&format!("Not tried:\n- {}\n", untried.join("\n- ")));
                let passed = self.coloured(GREEN, "PASSED");
                let took = duration_text(took);
                self.line(&format!("{passed} in {took}: {service} has no mistake in these runs."));
                Ok((exit::SUCCESS, json!({ "notes": notes, "untried": untried })))
            }
            Err(Failure::Mistake(found)) => {
                let text = if self.is_verbose { format!("{found:#}") } else { found.to_string() };
                self.line(&format!("{} {text}", self.coloured(BOLD_RED, "MISTAKE:")));
                if found.mistake == Mistake::Panic {
                    // This can be another panic, because `decide` may panic for a causal operation.
                    let first = format!("(The first panic of the search: {})", first_panic());
                    self.line(&self.coloured(DIM, &first));
                }

                let Counterexample { mistake, updates, observations, steps, remedy } = found;
                let details = json!({
                    "mistake": mistake.title(), "updates": updates, "observations": observations,
                    "steps": steps, "remedy": remedy,
                });
                Ok((EXIT_MISTAKE, details))
            }
            Err(ref failure @ Failure::Untried { ref variants, .. }) => {
                let text = search::wrapped(&failure.to_string());
                self.line(&format!("{} {text}", self.coloured(YELLOW, "INCOMPLETE:")));
                Ok((exit::USAGE, json!({ "untried_variants": variants })))
            }
            Err(Failure::CutOff(reason)) => {
                self.line(&format!("{} {reason}", self.coloured(YELLOW, "CUT OFF:")));
                Ok((EXIT_CUT_OFF, json!({ "cut_off": reason })))
            }
            Err(Failure::Description(problem)) => Err(CliError::usage(problem)),
        }
    }

    /// Writes the JSON report, if `--json` was given.
    fn report(&self, report: &Value) {
        if let Some(mut file) = self.json_file.as_ref() {
            output::line(&mut file, format_args!("{report:#}"));
        } else if self.uses_stderr {
            println!("{report:#}");
        }
    }

    /// Prints a line without escaping it, because it has colours, and no text from a cluster.
    fn line(&self, text: &str) {
        if self.uses_stderr {
            output::line(&mut io::stderr(), format_args!("{}", output::rename_program(text)));
        } else {
            output::line(&mut io::stdout(), format_args!("{text}"));
        }
    }

    fn row(&self, [name, updates, histories, values, stored, time]: [&str; 6]) {
        self.line(&format!(
            "{name:<36} {updates:>7} {histories:>11} {values:>11} {stored:>7} {time:>8}"
        ));
    }

    fn coloured(&self, colour: &str, text: &str) -> String {
        if self.has_colours { format!("\x1b[{colour}m{text}\x1b[0m") } else { text.to_owned() }
    }
}

fn first_panic() -> &'static str {
    PANIC.get().map_or("a panic without a message", String::as_str)
}

/// Returns a text such as `12 ms`, `3.4 s` or `5m08s`.
fn duration_text(duration: Duration) -> String {
    match duration.as_secs() {
        0 => format!("{} ms", duration.as_millis()),
        1..100 => format!("{:.1} s", duration.as_secs_f64()),
        seconds => format!("{}m{:02}s", seconds / 60, seconds % 60),
    }
}

fn parse_seconds(text: &str) -> Result<Duration, String> {
    let duration = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    duration.ok_or_else(|| format!("`{text}` is not a number of seconds, such as 60 or 0.5"))
}
