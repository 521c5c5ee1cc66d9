//! A complete run. After a phase with faults, the replicas must converge within a limit of virtual time.

use crate::{
    cluster::Cluster,
    fault::Kind,
    few::Few,
    judge::{Judge, Moment},
    many::Many,
    network::Weather,
    scenario::Scenario,
    slips::Slip,
};
use std::{collections::BTreeMap, panic, path::Path};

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

/// How a run ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// No property was violated, and the replicas converged.
    Sound,
    /// This property was violated.
    Broken(String),
    /// A disk lost confirmed data, and a replica detected this. The run ends there.
    Refused,
    /// A disk lost data that was confirmed only to clients, which no replica can detect. The run ends there.
    Excused,
}

/// Numbers of events, by kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Events.
    pub events: u64,
    /// Rounds of hosts.
    pub steps: u64,
    /// Rounds with more than one datagram.
    pub batched: u64,
    /// Operations of clients.
    pub errands: u64,
    /// Checks of the timers of clients.
    pub wakes: u64,
    /// Datagrams that could not be decoded.
    pub unreadable: u64,
    /// Datagrams that were lost because a buffer was full.
    pub overflown: u64,
    /// Faults, by kind.
    pub faults: BTreeMap<Kind, u64>,
    /// Faults that were skipped, because their replica was down or had just been restored.
    pub skipped: u64,
    /// Disks that were replaced by others with less data.
    pub swapped: u64,
    /// Replicas that correctly refused to serve, because they had lost state.
    pub refused: u64,
    /// Copies that new replicas received.
    pub copies: u64,
    /// Clients that waited at the end for updates which were lost with a replica.
    pub in_vain: u64,
    /// Recoveries that were interrupted by a power loss.
    pub recoveries_cut: u64,
}

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// How it ended.
    pub end: End,
    /// A hash of all events.
    pub digest: u64,
    /// Virtual time, in milliseconds.
    pub virtual_ms: u64,
    /// The time until convergence after the faults, in milliseconds.
    pub healed_ms: Option<u64>,
    /// Numbers of events.
    pub counts: Counts,
    /// Numbers of datagrams, by their fate.
    pub weather: Weather,
    /// The number of checks of all properties.
    pub looks: u64,
    /// The events in words, if they were requested.
    pub story: Vec<String>,
}

/// Runs a scenario, with or without a seeded bug. If `tells` is set, the outcome contains the events as text.
pub fn run(scenario: &Scenario, slip: Option<Slip>, tells: bool) -> Outcome {
    match scenario.set.large {
        1 => run_with::<Many>(scenario, slip, tells, None),
        _ => run_with::<Few>(scenario, slip, tells, None),
    }
}

/// Runs a scenario of few updates, and records the steps of every replica to this directory in the format of
/// real replicas. `check conformance` and `check explore` read it.
pub fn recorded(scenario: &Scenario, slip: Option<Slip>, tells: bool, directory: &Path) -> Outcome {
    run_with::<Few>(scenario, slip, tells, Some(directory))
}

fn run_with<J: Judge>(
    scenario: &Scenario,
    slip: Option<Slip>,
    tells: bool,
    record: Option<&Path>,
) -> Outcome {
    let mut cluster = Cluster::<J>::new(scenario, slip, tells, record);
    let whole = panic::AssertUnwindSafe(|| go(&mut cluster, scenario.set.calm_ms * 1_000));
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
    Outcome {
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
    Some(healed)
}

fn heal<J: Judge>(cluster: &mut Cluster<J>, since: u64) -> Option<u64> {
    // A client sends one request after the other. All remaining requests together may take longer, but no
    // single request.
    let (mut left, mut deadline) = (usize::MAX, 0);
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
            (left, deadline) = (still_left, look + CONVERGE_WITHIN_MS / LOOK_EVERY_MS);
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
