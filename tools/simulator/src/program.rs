//! The command line of `simulate`, which runs simulated clusters and prints the results.
//!
//! This module only parses options and reports. `simulate --help` lists the exit codes.

use crate::{
    End, Feature, PLAN_BEGINS, Plan, RunResult,
    campaign::{self, Search, Summary},
    plan::{generate, shrink},
    run,
    seeded_bugs::{self, SimulatedBug},
};
use chinwag_model_catalogue::shard::Shard;
use clap::Parser;
use std::{
    path::PathBuf,
    process::ExitCode,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant, SystemTime},
};

const EXIT_VIOLATION: u8 = 1;
const EXIT_USAGE: u8 = 2;
const EXIT_CUT_OFF: u8 = 3;
const EXIT_INTERNAL: u8 = 4;

const LAST_EVENTS_SHOWN: usize = 24;
const FAILURES_SHOWN: usize = 200;

const AFTER_HELP: &str = "Examples:
  simulate --seed 7                      one run, with a summary
  simulate --seed 7 --story              the same, event by event
  simulate --seeds 10000 --threads 2     many runs, with a first seed from the clock
  simulate --seeds 20 --large            runs of thousands of requests
  simulate --seeds 20 --end-to-end       only runs with users, an operator and a mix of features
  simulate --plan FILE                   repeat the plan that a failing run printed
  simulate --seeded-bugs                 how soon the seeded bugs are found
  simulate --seeded-bug \"scans blocked\" --seeds 100
                                         the smallest plan that finds one

Exit codes:
  0  no violation; with --seeded-bugs, all harmful bugs were found
  1  a violation; with --seeded-bugs, a bug was missed or a harmless one was reported
  2  error in the command line or in a file that it names
  3  cut off: the timeout expired before all seeds were run
  4  internal error, or the output could not be written";

/// Runs the production code of replicas and clients on simulated networks, disks and clocks that fail.
#[derive(Parser)]
#[command(version, after_help = AFTER_HELP, max_term_width = 110, allow_negative_numbers = true)]
struct Cli {
    /// The first seed. If it is missing, the clock chooses one. The program always prints it.
    #[arg(long)]
    seed: Option<u64>,
    /// How many consecutive seeds to run.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Run only a share of the seeds, to split the work over machines.
    #[arg(long, value_name = "I/N", requires = "seed", conflicts_with_all = ["plan", "seeded_bugs"])]
    shard: Option<Shard>,
    /// Make every run end-to-end, with thousands of requests.
    #[arg(long, conflicts_with = "kill_leaders")]
    large: bool,
    /// Use ordered updates in every run, and cut the power of their leaders again and again.
    #[arg(long, conflicts_with = "plan")]
    kill_leaders: bool,
    /// Make every run end-to-end, instead of every third one.
    #[arg(long, conflicts_with_all = ["plan", "large", "kill_leaders"])]
    end_to_end: bool,
    /// The number of threads.
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Start no further run after this many seconds.
    #[arg(long, value_name = "SECONDS")]
    timeout: Option<u64>,
    /// Run the plan in this file instead.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seed", "seeds", "large"])]
    plan: Option<PathBuf>,
    /// Print the plan and each event. For a failing run, also print the final state of each replica.
    #[arg(long)]
    story: bool,
    /// Simulate this seeded bug: its name, or a unique part of the name. Many need the feature `seeded-bugs`.
    #[arg(long, value_name = "NAME")]
    seeded_bug: Option<String>,
    /// Search for each seeded bug, with at most --seeds runs each. Needs the feature `seeded-bugs`.
    #[arg(long, conflicts_with_all = ["seeded_bug", "plan"])]
    seeded_bugs: bool,
    /// Do not search for a smaller plan with the same failure.
    #[arg(long)]
    no_shrink: bool,
}

impl Cli {
    fn generate(&self, seed: u64) -> Plan {
        if self.large {
            generate::large(seed)
        } else if self.end_to_end {
            generate::end_to_end(seed)
        } else if self.kill_leaders {
            generate::with_crashing_leaders(seed)
        } else {
            Plan::from_seed(seed)
        }
    }
}

/// Runs the program `simulate`, and returns the exit code of the process.
pub fn main() -> ExitCode {
    let cli = Cli::parse();
    campaign::quiet_panics();

    let ended = std::panic::catch_unwind(|| perform(&cli));
    let ended = ended.unwrap_or_else(|cause| match output_error(&*cause) {
        Some(reason) => Err((EXIT_INTERNAL, reason)),
        None => Err((EXIT_INTERNAL, "internal error".into())),
    });
    ExitCode::from(ended.unwrap_or_else(|(code, reason)| {
        eprintln!("error: {reason}");
        code
    }))
}

/// Returns an error message if the panic came from `println!`. That macro panics if the disk is full, or if
/// the reader of a pipe has closed it (`| head`). The output is then incomplete, so the program must not
/// report success.
fn output_error(cause: &(dyn std::any::Any + Send)) -> Option<String> {
    let what = cause.downcast_ref::<String>()?;
    let reason = what.strip_prefix("failed printing to stdout: ")?;
    Some(format!("the output is incomplete: {reason}"))
}

/// An exit code and an error message.
type Failure = (u8, String);

/// Does what the options ask for, and returns the exit code.
fn perform(cli: &Cli) -> Result<u8, Failure> {
    let bug = cli.seeded_bug.as_deref().map(find_seeded_bug).transpose()?;
    let first = cli.seed.unwrap_or_else(seed_from_clock);
    let last = cli.seeds.checked_sub(1).and_then(|others| first.checked_add(others));
    let last = last.ok_or_else(|| {
        (EXIT_USAGE, format!("--seeds {}: too many, if the first seed is {first}", cli.seeds))
    })?;
    let seeds = first..=last;

    let lacks_some_bugs = cli.seeded_bugs && !cfg!(feature = "seeded-bugs");
    if lacks_some_bugs || bug.is_some_and(|bug| !seeded_bugs::is_available(bug)) {
        return Err((EXIT_USAGE, seeded_bugs::NEEDS_FEATURE.into()));
    }

    if let Some(path) = &cli.plan {
        let text = std::fs::read_to_string(path).map_err(|error| {
            let remedy = match error.kind() {
                std::io::ErrorKind::NotFound => "; a failing run prints one",
                _ => "",
            };
            (EXIT_USAGE, format!("--plan {}: {error}{remedy}", path.display()))
        })?;
        let plan = Plan::parse(text.strip_prefix('\u{feff}').unwrap_or(&text));
        let plan =
            plan.map_err(|reason| (EXIT_USAGE, format!("--plan {}: {reason}", path.display())))?;
        return run_one(&plan, bug, cli);
    }
    if cli.seeded_bugs {
        return Ok(seeded_bugs(cli, seeds));
    }

    println!("seed {first}, {} in all", cli.seeds);
    if cli.seeds == 1 {
        return run_one(&cli.generate(first), bug, cli);
    }

    let shard = cli.shard.unwrap_or(Shard::ALL);
    let begun = Instant::now();
    let limit = cli.timeout.map(Duration::from_secs);
    let summary = campaign::run_seeds(
        seeds,
        shard,
        |seed| cli.generate(seed),
        bug,
        cli.threads,
        limit,
        bug.is_some(),
    );
    report(&summary, begun.elapsed());

    if let Some((seed, _)) = summary.failures.first() {
        println!("\nthe first failing seed, {seed}:");
        if run_one(&cli.generate(*seed), bug, cli)? == 0 {
            println!(
                "This seed has failed before, so the run is not deterministic. No code in it may use a \
                 clock, random numbers or the order in a `HashMap`."
            );
        }
        return Ok(EXIT_VIOLATION);
    }
    Ok(if summary.not_run > 0 { EXIT_CUT_OFF } else { 0 })
}

/// Finds a seeded bug by its name, or by a part that only one name contains.
fn find_seeded_bug(part: &str) -> Result<SimulatedBug, Failure> {
    let all = seeded_bugs::all();
    let exact = all.iter().find(|(name, ..)| *name == part);
    let found: Vec<_> = all.iter().filter(|(name, ..)| name.contains(part)).collect();
    match (exact, found.as_slice()) {
        (Some((_, bug, _)), _) | (None, [(_, bug, _)]) => Ok(*bug),
        (None, []) => Err((EXIT_USAGE, format!("no seeded bug is called `{part}`"))),
        (None, several) => {
            let names = several.iter().map(|(name, ..)| *name).collect::<Vec<_>>().join("; ");
            Err((EXIT_USAGE, format!("`{part}` is part of several names: {names}")))
        }
    }
}

fn seed_from_clock() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.map_or(0, |since| u64::from(since.subsec_nanos()) << 20)
}

/// Runs one plan. If it fails, also searches for the smallest plan with the same failure.
fn run_one(plan: &Plan, bug: Option<SimulatedBug>, cli: &Cli) -> Result<u8, Failure> {
    let outcome = run(plan, bug, cli.story);
    if cli.story {
        print!("{plan}");
        for line in &outcome.event_log {
            println!("{line}");
        }
    }
    print_result(&outcome);
    if !matches!(outcome.end, End::Violated(_)) {
        return Ok(0);
    }

    if !cli.no_shrink {
        let (small, runs) = shrink::shrink(plan, bug);
        let with = cli.seeded_bug.as_ref().map(|name| format!(" --seeded-bug \"{name}\""));
        println!("\n# the smallest plan found in {runs} runs; again by");
        println!("{PLAN_BEGINS}: simulate --plan FILE{}", with.unwrap_or_default());
        print!("{small}");
        if !cli.story {
            println!("# its end:");
            let event_log = run(&small, bug, /* logs_events */ true).event_log;
            for line in event_log.iter().rev().take(LAST_EVENTS_SHOWN).rev() {
                println!("# {line}");
            }
        }
    }
    Ok(EXIT_VIOLATION)
}

fn print_result(outcome: &RunResult) {
    let RunResult { end, digest, virtual_ms, healed_ms, counts, .. } = outcome;
    let end = match end {
        End::Passed => "passed".to_owned(),
        End::Violated(what) => format!("VIOLATED: {what}"),
        End::DetectedLoss => {
            "a disk lost synced data, and its replica was refused: ended there".to_owned()
        }
        End::UndetectableLoss => {
            "a disk lost synced data, which no peer could detect: ended there".to_owned()
        }
    };
    println!("{end}");

    let healed =
        healed_ms.map(|ms| format!(", converged {ms} ms after the last fault")).unwrap_or_default();
    println!(
        "{} events in {virtual_ms} ms of virtual time{healed}; digest {digest:016x}",
        counts.events
    );
    if counts.skipped > 0 {
        println!(
            "{} faults were skipped, because they did not fit the state at their time",
            counts.skipped
        );
    }
}

fn report(summary: &Summary, took: Duration) {
    let hours = summary.virtual_ms as f64 / 3_600_000.0;
    let minutes = took.as_secs_f64() / 60.0;
    println!(
        "{} runs, {} updates, {hours:.1} virtual hours in {:.0} s: {:.1} hours a minute",
        summary.runs,
        summary.updates,
        took.as_secs_f64(),
        hours / minutes
    );
    if summary.checks > 0 {
        println!("properties checked {} times", summary.checks);
    }
    println!(
        "at most {} ms from the end of the faults until all work was done",
        summary.healed_ms_max
    );
    let [refused, undetectable] = summary.ended_early;
    println!(
        "ended early because a disk lost synced data: {refused} refused, {undetectable} undetectable"
    );

    for (name, count) in &summary.counts {
        println!("  {count:>12}  {name}");
    }
    println!("features:");
    for (feature, name) in Feature::ALL {
        println!("  {:>12}  {name}", summary.features.get(feature).unwrap_or(&0));
    }
    if !summary.pairs.is_empty() {
        report_pairs(summary);
    }

    if summary.not_run > 0 {
        println!("CUT OFF: {} seeds were not run", summary.not_run);
    }
    for (seed, what) in summary.failures.iter().take(FAILURES_SHOWN) {
        println!("VIOLATED, seed {seed}: {what}");
    }
    println!("{} of {} runs failed", summary.failures.len(), summary.runs);
}

/// Prints how many runs used each pair of features, as a triangular table. The columns have the same order as
/// the rows, so the diagonal counts the runs that used one feature at all.
fn report_pairs(summary: &Summary) {
    println!("runs that had both of two features:");
    let numbers: String =
        (1..=Feature::PAIRED.len()).map(|number| format!("{number:>6}")).collect();
    println!("{:19}{numbers}", "");

    for (number, row) in (1..).zip(Feature::PAIRED) {
        let cell =
            |column: &Feature| format!("{:>6}", summary.pairs.get(&(row, *column)).unwrap_or(&0));
        let cells: String = Feature::PAIRED[..number].iter().map(cell).collect();
        println!("{number:>4} {:<14}{cells}", format!("{row:?}"));
    }
}

/// Searches for every seeded bug, prints a row for each, and returns the exit code.
fn seeded_bugs(cli: &Cli, seeds: std::ops::RangeInclusive<u64>) -> u8 {
    println!("seeds from {}, at most {} for each", seeds.start(), cli.seeds);
    let all = seeded_bugs::all();
    let next = AtomicUsize::new(0);
    let found = Mutex::new(Vec::new());

    std::thread::scope(|scope| {
        for _ in 0..cli.threads.max(1) {
            scope.spawn(|| {
                while let Some(seeded_bug) = all.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let search =
                        campaign::search(*seeded_bug, seeds.clone(), |seed| cli.generate(seed));
                    if let Ok(mut found) = found.lock() {
                        print_search(&search);
                        found.push(search);
                    }
                }
            });
        }
    });

    let found = found.into_inner().unwrap_or_default();
    let unexpected =
        found.iter().filter(|search| search.found.is_some() == search.equivalent.is_some()).count();
    let missed =
        found.iter().filter(|search| search.found.is_none() && search.equivalent.is_none());
    let missed: Vec<_> = missed.map(|search| search.name).collect();
    println!(
        "{} seeded bugs, {unexpected} not as expected; not found: {}",
        found.len(),
        missed.join("; ")
    );
    u8::from(unexpected > 0)
}

fn print_search(search: &Search) {
    let Search { name, equivalent, found, runs, virtual_ms } = search;
    let verdict = match (found, equivalent) {
        (Some((_, what)), None) => what.chars().take(90).collect(),
        (Some((_, what)), Some(_)) => format!("FOUND, although it should be harmless: {what}"),
        (None, None) => "NOT FOUND".to_owned(),
        (None, Some(_)) => "not found, as expected".to_owned(),
    };
    println!("| {name} | {runs} | {:.0} | {verdict} |", *virtual_ms as f64 / 1_000.0);
}
