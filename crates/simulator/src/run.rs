//! A complete run. After a phase with faults, the replicas must converge within a limit of virtual time.

pub use crate::outcome::{Counts, End, RunResult};
use crate::{
    checker::full::FullChecker,
    checker::incremental::IncrementalChecker,
    checker::{Checker, Phase},
    cluster::Cluster,
    mutations::Mutation,
    plan::Plan,
};
use std::{panic, path::Path};

/// The time limit for convergence after the faults, and also for one more request, in milliseconds of virtual
/// time.
pub const CONVERGE_WITHIN_MS: u64 = 60_000;

/// The interval between two checks for convergence, in milliseconds.
const CHECK_INTERVAL_MS: u64 = 100;

/// The time after convergence in which late and misdirected datagrams can still arrive, in milliseconds.
const LATEST_MS: u64 = 260_000;

/// The limits of events for runs of few updates and of many. More events mean a loop in which the time does
/// not advance.
const EVENTS_MAX: [u64; 2] = [1_000_000, 20_000_000];

/// Runs a plan, with or without a seeded bug. If `logs_events` is set, the outcome contains the events as text.
pub fn run(plan: &Plan, slip: Option<Mutation>, logs_events: bool) -> RunResult {
    match plan.settings.large {
        1 => run_with::<IncrementalChecker>(plan, slip, logs_events, None),
        _ => run_with::<FullChecker>(plan, slip, logs_events, None),
    }
}

/// Runs a plan of few updates, and records the steps of every replica to this directory in the format of
/// real replicas. `check conformance` and `check explore` read it.
pub fn recorded(
    plan: &Plan,
    slip: Option<Mutation>,
    logs_events: bool,
    directory: &Path,
) -> RunResult {
    run_with::<FullChecker>(plan, slip, logs_events, Some(directory))
}

fn run_with<C: Checker>(
    plan: &Plan,
    slip: Option<Mutation>,
    logs_events: bool,
    record: Option<&Path>,
) -> RunResult {
    let mut cluster = Cluster::<C>::new(plan, slip, logs_events, record);
    let whole =
        panic::AssertUnwindSafe(|| run_phases(&mut cluster, plan.settings.faults_end_ms * 1_000));
    let healed_ms = match panic::catch_unwind(whole) {
        Ok(healed) => healed,
        Err(cause) => {
            let text = cause.downcast_ref::<String>().map(String::as_str);
            let text = text.or(cause.downcast_ref::<&str>().copied()).unwrap_or("?");
            cluster.end = Some(End::Violated(format!("nothing panics: {text}")));
            None
        }
    };
    cluster.finish();
    RunResult {
        end: cluster.end.clone().unwrap_or(End::Passed),
        digest: cluster.digest,
        virtual_ms: cluster.now / 1_000,
        healed_ms,
        stats: cluster.stats(),
        checks: cluster.checks(),
        counts: std::mem::take(&mut cluster.counts),
        story: cluster.story.take().unwrap_or_default(),
    }
}

/// Runs until convergence. Returns how long this took after the faults.
fn run_phases<C: Checker>(cluster: &mut Cluster<C>, faults_end: u64) -> Option<u64> {
    while cluster.next(faults_end) {
        bounded(cluster);
    }
    if cluster.end.is_some() {
        return None;
    }
    cluster.end_faults();
    let mut healed = heal(cluster, faults_end)?;
    if cluster.join() {
        let joined = cluster.now;
        healed = healed.max(heal(cluster, joined)?);
    }
    // Late and misdirected datagrams must not change the result.
    let latest = cluster.now + LATEST_MS * 1_000;
    while cluster.in_transit > 0 && cluster.now < latest && cluster.next(latest) {
        bounded(cluster);
    }
    let again = cluster.now;
    heal(cluster, again)?;
    cluster.check(Phase::Any);
    cluster.compare_values();
    Some(healed)
}

fn heal<C: Checker>(cluster: &mut Cluster<C>, since: u64) -> Option<u64> {
    // A client sends one request after the other. All remaining requests together may take longer, but no
    // single request.
    let mut left = usize::MAX;
    let mut deadline = 0;
    for look in 0.. {
        let until = since + look * CHECK_INTERVAL_MS * 1_000;
        while cluster.next(until) {
            bounded(cluster);
        }
        if cluster.end.is_some() {
            return None;
        }
        let still_left = cluster.left();
        if still_left < left {
            left = still_left;
            deadline = look + CONVERGE_WITHIN_MS / CHECK_INTERVAL_MS;
        }
        match cluster.unfinished() {
            None => return Some(look * CHECK_INTERVAL_MS),
            Some(what) if look >= deadline => {
                cluster.fail(format!("{what} (within {CONVERGE_WITHIN_MS} ms after the faults)"));
            }
            Some(_) => {}
        }
    }
    None
}

fn bounded<C: Checker>(cluster: &mut Cluster<C>) {
    if cluster.counts.events > EVENTS_MAX[cluster.is_large()] {
        cluster.fail("no messages circulate without a pause");
    }
}
