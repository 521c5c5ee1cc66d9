//! The two commands that run the model checker: `verify` prints a verdict, and `explore` serves stateright's
//! explorer.

use crate::{Exit, Result};
use chinwag_models::{
    clusters::CLUSTERS,
    model::ClusterModel,
    properties::PROMISES,
    search::{self, Outcome, Report},
};
use std::{
    io::{self, Write},
    net::{Ipv4Addr, TcpListener},
    sync::{
        Arc, Mutex,
        atomic::Ordering::Relaxed,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::Duration,
};

/// A step normally takes microseconds, so one that runs for this many seconds is assumed to hang.
const STEP_SECONDS_MAX: u32 = 10;

/// Searches the models, and prints the verdict. After a violation, it suggests an `explore` command that ends
/// with `arguments`.
pub fn verify(models: &[ClusterModel], arguments: &str) -> Result<Exit> {
    let mut out = io::stdout();

    let (model, outcome) = search_all(models)?;
    let cluster = &model.cluster;
    match &outcome {
        Outcome::Holds => {}
        Outcome::Violated(run) => {
            writeln!(out, "\nViolated: {}.\n\n{cluster}", run.property.name)?;
            writeln!(out, "\nThe shortest run:\n{run}")?;
            writeln!(
                out,
                "To see it in a browser: cargo run --bin check -- explore --model {}{arguments}",
                cluster.name
            )?;
        }
        Outcome::Vacuous => {
            writeln!(
                out,
                "\nThis model never reaches its situation, so it shows nothing:\n{cluster}"
            )?;
        }
        Outcome::Unfinished(reason) => {
            writeln!(out, "\nThe search has given up, because {reason}\n{cluster}")?;
        }
    }

    writeln!(out, "\nThe guarantees of the gossip architecture:")?;
    for promise in PROMISES {
        let verdict = match &outcome {
            Outcome::Holds => "HOLDS",
            Outcome::Violated(run) if run.violation.breaks.contains(&promise) => "FAILS",
            Outcome::Violated(_) | Outcome::Vacuous | Outcome::Unfinished(_) => "UNKNOWN",
        };
        writeln!(out, "  {verdict:<7} {promise}")?;
    }

    let exit = match outcome {
        Outcome::Holds => Exit::Passed,
        Outcome::Violated(_) | Outcome::Vacuous => Exit::Failed,
        Outcome::Unfinished(_) => Exit::Unknown,
    };
    if let Exit::Passed = exit {
        let searched = models.len();
        writeln!(
            out,
            "\nPASSED in {searched} of {} models. This says nothing about larger clusters.",
            CLUSTERS.len()
        )?;
    } else {
        writeln!(out, "\nFAILED in the model `{}`.", cluster.name)?;
    }
    writeln!(
        out,
        "For the rest of the protocol and the store, run check-all: cargo run -p chinwag-check-all"
    )?;
    Ok(exit)
}

/// Serves stateright's explorer for the model that fails, or else for the first one.
pub fn explore(models: &[ClusterModel], port: u16) -> Result<Exit> {
    let mut out = io::stdout();

    // Bind the port now to fail early. Stateright would notice only after the search, and then panic.
    let reserved = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .map_err(|error| format!("cannot listen on port {port}: {error}; try --port"))?;
    let address = reserved.local_addr()?;

    let (model, outcome) = search_all(models)?;
    if let Outcome::Unfinished(reason) = outcome {
        return Err(format!(
            "the search of `{}` has given up, because {reason}",
            model.cluster.name
        )
        .into());
    }
    drop(reserved);

    writeln!(out, "\n{}\n", model.cluster)?;
    if let Outcome::Violated(run) = outcome {
        writeln!(out, "Violated: {}.", run.property.name)?;
        writeln!(out, "The counterexample:    http://{address}/{}", run.url_fragment())?;
    }
    writeln!(out, "Stateright's explorer: http://{address}/#/steps/0  (Ctrl-C to stop)")?;

    search::explore(model.clone(), address);
    Ok(Exit::Passed)
}

/// Prints a line for each model, up to the first violation. Returns the model with the worst outcome.
fn search_all(models: &[ClusterModel]) -> Result<(&ClusterModel, Outcome)> {
    let mut out = io::stdout();
    writeln!(
        out,
        "Stateright searches all states of small clusters, in which messages are lost and reordered.\n"
    )?;
    writeln!(
        out,
        "  {:<15} {:>8} {:>7}  {:<6} hard situation",
        "model", "replicas", "states", "result"
    )?;

    let mut worst = (&models[0], Outcome::Holds);
    for (model, report) in models.iter().zip(start_searches(models)) {
        let cluster = &model.cluster;
        let Report { states, outcome } = match wait_for(model, &report) {
            Ok(report) => report,
            Err(reason) => return Ok((model, Outcome::Unfinished(reason))),
        };

        let result = if let Outcome::Holds = outcome { "ok" } else { "failed" };
        writeln!(
            out,
            "  {:<15} {:>8} {states:>7}  {result:<6} {}",
            cluster.name, cluster.replicas, cluster.witness.name
        )?;

        match outcome {
            Outcome::Holds => {}
            Outcome::Violated(_) => return Ok((model, outcome)),
            // Keep going, because a later model may have a counterexample, which is more informative.
            Outcome::Vacuous | Outcome::Unfinished(_) => worst = (model, outcome),
        }
    }
    Ok(worst)
}

/// Waits for the report of a running search. If the search panics or hangs, the error is a clause that can
/// follow "because".
fn wait_for(
    model: &ClusterModel,
    report: &mpsc::Receiver<Report>,
) -> std::result::Result<Report, &'static str> {
    let mut idle_seconds = 0;
    while idle_seconds < STEP_SECONDS_MAX {
        let before = model.progress.load(Relaxed);
        match report.recv_timeout(Duration::from_secs(1)) {
            Ok(report) => return Ok(report),
            Err(RecvTimeoutError::Disconnected) => return Err("of the panic above."),
            Err(RecvTimeoutError::Timeout) if model.progress.load(Relaxed) == before => {
                idle_seconds += 1
            }
            Err(RecvTimeoutError::Timeout) => idle_seconds = 0,
        }
    }
    Err("a handler does not return. Does it have an endless loop?")
}

/// Searches the models in parallel, and returns a receiver for each report. Once the receivers are dropped,
/// each thread stops after its current search.
///
/// Each search has one thread, so that it finds the same counterexample every time.
fn start_searches(models: &[ClusterModel]) -> Vec<mpsc::Receiver<Report>> {
    let mut jobs = Vec::new();
    let mut reports = Vec::new();
    for model in models {
        let (sender, receiver) = mpsc::channel();
        jobs.push((model.clone(), sender));
        reports.push(receiver);
    }

    let jobs = Arc::new(Mutex::new(jobs.into_iter()));
    for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
        let jobs = Arc::clone(&jobs);
        thread::spawn(move || {
            let next_job = || jobs.lock().expect("taking a job cannot panic").next();
            while let Some((model, sender)) = next_job() {
                if sender.send(search::search(&model)).is_err() {
                    return;
                }
            }
        });
    }
    reports
}
