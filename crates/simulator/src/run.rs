//! A complete run. After a phase with faults, the replicas must converge within a limit of virtual time.

pub use crate::outcome::{Counts, End, RunResult};
use crate::{
    by_sums::BySums,
    cluster::Cluster,
    exact::Exact,
    judge::{Judge, Moment},
    plan::Plan,
    slips::Slip,
};
use std::{panic, path::Path};

/// The time limit for convergence after the faults, and also for one more request, in milliseconds of virtual
/// time.
pub const CONVERGE_WITHIN_MS: u64 = 60_000;

/// The interval between two checks for convergence, in milliseconds.
const LOOK_EVERY_MS: u64 = 100;

/// The time after convergence in which late and misdirected datagrams can still arrive, in milliseconds.
const LATEST_MS: u64 = 260_000;

/// The limits of events for runs of few updates and of many. More events mean a loop in which the time does
/// not advance.
const EVENTS_MAX: [u64; 2] = [1_000_000, 20_000_000];

/// Runs a plan, with or without a seeded bug. If `tells` is set, the outcome contains the events as text.
pub fn run(plan: &Plan, slip: Option<Slip>, tells: bool) -> RunResult {
    match plan.set.large {
        1 => run_with::<BySums>(plan, slip, tells, None),
        _ => run_with::<Exact>(plan, slip, tells, None),
    }
}

/// Runs a plan of few updates, and records the steps of every replica to this directory in the format of
/// real replicas. `check conformance` and `check explore` read it.
pub fn recorded(plan: &Plan, slip: Option<Slip>, tells: bool, directory: &Path) -> RunResult {
    run_with::<Exact>(plan, slip, tells, Some(directory))
}

fn run_with<J: Judge>(
    plan: &Plan,
    slip: Option<Slip>,
    tells: bool,
    record: Option<&Path>,
) -> RunResult {
    let mut cluster = Cluster::<J>::new(plan, slip, tells, record);
    let whole = panic::AssertUnwindSafe(|| go(&mut cluster, plan.set.calm_ms * 1_000));
    let healed_ms = match panic::catch_unwind(whole) {
        Ok(healed) => healed,
        Err(cause) => {
            let text = cause.downcast_ref::<String>().map(String::as_str);
            let text = text.or(cause.downcast_ref::<&str>().copied()).unwrap_or("?");
            cluster.end = Some(End::Broken(format!("nothing panics: {text}")));
            None
        }
    };
    cluster.finish();
    RunResult {
        end: cluster.end.clone().unwrap_or(End::Sound),
        digest: cluster.digest,
        virtual_ms: cluster.now / 1_000,
        healed_ms,
        weather: cluster.weather(),
        looks: cluster.looks(),
        counts: std::mem::take(&mut cluster.counts),
        story: cluster.story.take().unwrap_or_default(),
    }
}

/// Runs until convergence. Returns how long this took after the faults.
fn go<J: Judge>(cluster: &mut Cluster<J>, calm_at: u64) -> Option<u64> {
    while cluster.next(calm_at) {
        bounded(cluster);
    }
    if cluster.end.is_some() {
        return None;
    }
    cluster.calm();
    let mut healed = heal(cluster, calm_at)?;
    if cluster.join() {
        let joined = cluster.now;
        healed = healed.max(heal(cluster, joined)?);
    }
    // Late and misdirected datagrams must not change the result.
    let latest = cluster.now + LATEST_MS * 1_000;
    while cluster.under_way > 0 && cluster.now < latest && cluster.next(latest) {
        bounded(cluster);
    }
    let again = cluster.now;
    heal(cluster, again)?;
    cluster.look(Moment::Any);
    cluster.compare_values();
    Some(healed)
}

fn heal<J: Judge>(cluster: &mut Cluster<J>, since: u64) -> Option<u64> {
    // A client sends one request after the other. All remaining requests together may take longer, but no
    // single request.
    let mut left = usize::MAX;
    let mut deadline = 0;
    for look in 0.. {
        let until = since + look * LOOK_EVERY_MS * 1_000;
        while cluster.next(until) {
            bounded(cluster);
        }
        if cluster.end.is_some() {
            return None;
        }
        let still_left = cluster.left();
        if still_left < left {
            left = still_left;
            deadline = look + CONVERGE_WITHIN_MS / LOOK_EVERY_MS;
        }
        match cluster.unfinished() {
            None => return Some(look * LOOK_EVERY_MS),
            Some(what) if look >= deadline => {
                cluster.fail(format!("{what} (within {CONVERGE_WITHIN_MS} ms of calm)"));
            }
            Some(_) => {}
        }
    }
    None
}

fn bounded<J: Judge>(cluster: &mut Cluster<J>) {
    if cluster.counts.events > EVENTS_MAX[cluster.is_large()] {
        cluster.fail("no messages circulate without a pause");
    }
}
