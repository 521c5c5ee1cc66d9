//! The command `check` of a service's program. `chinwag::testing` has the search, and this module its report.

use crate::{CliError, output, services};
use chinwag_proto::{Samples, Service};
use chinwag_reflect::erased::ErasedService;
use chinwag_search::{self as search, Failure, Mistake, Options, Searched};
use clap::Args;
use indicatif::HumanCount;
use serde_json::{Value, json};
use std::{
    env,
    fs::File,
    io::{self, IsTerminal},
    num::NonZeroUsize,
    panic::{self, AssertUnwindSafe},
    path::{Path, PathBuf},
    process::ExitCode,
    sync::OnceLock,
    time::{Duration, Instant},
};

/// The end of the command's help.
pub const EXIT_CODES: &str = "Exit codes:
  0  no mistake in these runs
  1  a mistake
  2  error in the command line, or the samples have nothing to compare
  3  cut off: the timeout has expired, or a model is too large
  4  internal error, or the output could not be written";

/// The name and the version of the format of `--json`.
const JSON_FORMAT: &str = "chinwag-check/1";

/// The width at which notes are wrapped.
const COLUMNS: usize = 100;

/// The parameters of the ANSI sequences for colours.
const GREEN: &str = "32";
const BOLD_RED: &str = "1;31";
const YELLOW: &str = "33";
const DIM: &str = "2";

/// The place and the message of the first panic.
static PANIC: OnceLock<String> = OnceLock::new();

/// Options of `check`.
#[derive(Args)]
pub struct CheckArgs {
    /// Search only this model of the samples. Can be repeated.
    #[arg(long = "model", value_name = "MODEL")]
    models: Vec<String>,
    /// Search the generated scripts up to this number of updates [default: 3, or more if that is quick].
    #[arg(long, value_name = "N", conflicts_with = "models")]
    updates: Option<NonZeroUsize>,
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
    let printer = Printer::new(args);
    // The file is created before the search, which can take minutes.
    let file = match &args.json {
        Some(path) if !printer.uses_stderr => Some(
            File::create(path)
                .map_err(|error| CliError::usage(format!("--json {}: {error}", path.display())))?,
        ),
        _ => None,
    };
    // The search catches the panics of the service, and repeats them to shorten the counterexample.
    panic::set_hook(Box::new(|info| {
        PANIC.get_or_init(|| info.to_string().replace('\n', " "));
    }));
    let searched = panic::catch_unwind(AssertUnwindSafe(|| {
        service.table.scope(|| search_and_print(args, &printer))
    }));
    let (code, report) =
        searched.map_err(|_| CliError::new(4, format!("internal: {}", first_panic())))??;
    if let Some(mut file) = file {
        output::line(&mut file, format_args!("{report:#}"));
    } else if printer.uses_stderr {
        println!("{report:#}");
    }
    // Other commands exit with 1 if their output is lost, but here that code means a mistake.
    output::check().map_err(|error| CliError::new(if code == 0 { 4 } else { code }, error))?;
    Ok(ExitCode::from(code))
}

/// Returns the exit code, and the report for `--json`.
fn search_and_print(args: &CheckArgs, printer: &Printer) -> Result<(u8, Value), CliError> {
    let samples = chosen_samples(args)?;
    let began = Instant::now();
    let mut searches = Vec::new();
    let mut print = |searched: &Searched, took: Duration| {
        if searches.is_empty() {
            printer.row(["search", "updates", "histories", "values", "stored", "time"]);
        }
        let Searched { name, updates, histories, values, stored_values } = searched;
        let counts = [*updates as u64, *histories, *values, *stored_values];
        let [a, b, c, d] = counts.map(|count| HumanCount(count).to_string());
        printer.row([name, &a, &b, &c, &d, &duration_text(took)]);
        searches.push(json!({
            "name": name, "updates": updates, "histories": histories, "values": values,
            "stored_values": stored_values,
        }));
    };
    let deadline = args.timeout.and_then(|timeout| began.checked_add(timeout));
    let result = search::check(samples, Options { deadline, on_searched: Some(&mut print) });
    if !searches.is_empty() {
        printer.line("");
    }
    let service = ErasedService::name();
    let (code, details) = match result {
        Ok(coverage) => {
            for note in &coverage.notes {
                printer.paragraph(&format!("Note: {note}"));
            }
            let passed = printer.coloured(GREEN, "PASSED");
            let took = duration_text(began.elapsed());
            printer.line(&format!("{passed} in {took}: {service} has no mistake in these runs."));
            (0, json!({ "notes": coverage.notes }))
        }
        Err(Failure::Mistake(found)) => {
            printer.line(&format!("{} {found}", printer.coloured(BOLD_RED, "MISTAKE:")));
            if found.mistake == Mistake::Panic {
                printer.line(&printer.coloured(DIM, &format!("({})", first_panic())));
            }
            let details = json!({
                "mistake": found.mistake.title(), "updates": found.updates,
                "observations": found.observations, "remedy": found.mistake.remedy(),
            });
            (1, details)
        }
        Err(Failure::CutOff(reason)) => {
            printer.line(&format!("{} {reason}", printer.coloured(YELLOW, "CUT OFF:")));
            (3, json!({ "cut_off": reason }))
        }
        Err(Failure::Description(problem)) => return Err(CliError::usage(problem)),
    };
    let report = json!({
        "format": JSON_FORMAT, "command": "service", "service": service, "exit": code,
        "searches": searches, "result": details,
    });
    Ok((code, report))
}

/// Returns the samples of the service, or the part of them that the options select.
fn chosen_samples(args: &CheckArgs) -> Result<Samples<ErasedService>, CliError> {
    let mut samples = ErasedService::samples();
    samples.updates = args.updates.map(NonZeroUsize::get).or(samples.updates);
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

/// Prints the report for people.
struct Printer {
    /// Whether the text goes to standard error, because standard output is for JSON.
    uses_stderr: bool,
    has_colours: bool,
}

impl Printer {
    fn new(args: &CheckArgs) -> Self {
        let is_stdout = |path: &Path| path == Path::new("-") || path == Path::new("/dev/stdout");
        let uses_stderr = args.json.as_deref().is_some_and(is_stdout);
        let is_terminal =
            if uses_stderr { io::stderr().is_terminal() } else { io::stdout().is_terminal() };
        let no_color =
            args.no_color || env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self { uses_stderr, has_colours: is_terminal && !no_color }
    }

    fn line(&self, text: &str) {
        if self.uses_stderr {
            eprintln!("{text}");
        } else {
            println!("{text}");
        }
    }

    fn row(&self, [name, updates, histories, values, stored, time]: [&str; 6]) {
        self.line(&format!(
            "{name:<28} {updates:>7} {histories:>11} {values:>11} {stored:>7} {time:>8}"
        ));
    }

    /// Prints a wrapped text, and an empty line after it.
    fn paragraph(&self, text: &str) {
        let mut lines: Vec<String> = Vec::new();
        for word in text.split_whitespace() {
            match lines.last_mut() {
                Some(line) if line.len() + word.len() < COLUMNS => line.extend([" ", word]),
                _ => lines.push(word.to_owned()),
            }
        }
        self.line(&(lines.join("\n") + "\n"));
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
