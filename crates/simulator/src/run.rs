//! A complete run. After a phase with faults, the replicas must converge within a limit of virtual time.

pub use crate::outcome::{Counts, End, RunResult};
use crate::{
    checker::{Checker, Phase, full::FullChecker},
    cluster::Cluster,
    end_to_end::EndToEnd,
    mutations::{self, Mutation},
    plan::Plan,
};
use std::panic;

/// The time limit for convergence after the faults, and also for one more request, in milliseconds of virtual
/// time.
pub const CONVERGE_WITHIN_MS: u64 = 60_000;

/// The interval between two checks for convergence, in milliseconds.
const CHECK_INTERVAL_MS: u64 = 100;

/// The time after convergence in which late and misdirected messages can still arrive, in milliseconds.
const LATEST_MS: u64 = 260_000;

/// The limit of events in a run. More events mean a loop in which the time does not advance.
const EVENTS_MAX: u64 = 1_000_000;

/// The number of events by which each operation of a client raises that limit.
const EVENTS_PER_OPERATION: u64 = 1_000;

/// A cluster with the processes around it, as the phases of a run drive it.
pub(crate) trait Simulation {
    type Checker: Checker;

    fn cluster(&mut self) -> &mut Cluster<Self::Checker>;

    /// Processes the next event, if it is due before this time and the run has not ended. Returns whether it
    /// did.
    fn next(&mut self, before: u64) -> bool {
        self.cluster().next(before)
    }

    fn end_faults(&mut self) {
        self.cluster().end_faults();
    }

    /// Returns the number of requests and tasks that have not ended yet.
    fn left(&self) -> usize;

    /// Returns the property that would be violated if the run ended now.
    fn unfinished(&mut self) -> Option<String> {
        self.cluster().unfinished()
    }

    /// Makes further checks after everything has ended.
    fn check_rest(&mut self) {}

    /// Checks that clients get over a last crash in time.
    fn check_availability(&mut self) {}
}

impl<C: Checker> Simulation for Cluster<C> {
    type Checker = C;

    fn cluster(&mut self) -> &mut Self {
        self
    }

    fn left(&self) -> usize {
        Cluster::left(self)
    }
}

/// Runs a plan, with or without a seeded bug. If `logs_events` is set, the result contains the events as
/// text.
///
/// # Panics
///
/// If the bug is not [available](mutations::is_available) in this build.
pub fn run(plan: &Plan, mutation: Option<Mutation>, logs_events: bool) -> RunResult {
    assert!(mutation.is_none_or(mutations::is_available), "{}", mutations::NEEDS_FEATURE);
    #[cfg(feature = "mutants")]
    let _switch = mutation.and_then(mutations::switch_on);

    if plan.is_end_to_end() {
        complete(EndToEnd::new(plan, mutation, logs_events))
    } else {
        complete(Cluster::<FullChecker>::new(plan, mutation, logs_events))
    }
}

fn complete(mut simulation: impl Simulation) -> RunResult {
    let healed = panic::catch_unwind(panic::AssertUnwindSafe(|| run_phases(&mut simulation)));
    let cluster = simulation.cluster();
    let healed_ms = healed.unwrap_or_else(|cause| {
        let text = cause.downcast_ref::<String>().map(String::as_str);
        let text = text.or(cause.downcast_ref::<&str>().copied()).unwrap_or("?");
        cluster.end = Some(End::Violated(format!("nothing panics: {text}")));
        None
    });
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
fn run_phases(simulation: &mut impl Simulation) -> Option<u64> {
    let faults_end = simulation.cluster().plan.settings.faults_end_ms * 1_000;
    run_until(simulation, faults_end)?;
    let healed = finish(simulation)?;
    simulation.check_availability();
    Some(healed)
}

/// Ends the faults, and runs until convergence. Returns how long this took.
pub(crate) fn finish(simulation: &mut impl Simulation) -> Option<u64> {
    simulation.end_faults();
    let mut healed = heal(simulation)?;
    if simulation.cluster().join() {
        healed = healed.max(heal(simulation)?);
    }
    // Late and misdirected messages must not change the result.
    let cluster = simulation.cluster();
    let latest = cluster.last_arrival.min(cluster.now + LATEST_MS * 1_000);
    run_until(simulation, latest + 1)?;
    heal(simulation)?;
    simulation.check_rest();
    simulation.cluster().check(Phase::Any);
    simulation.cluster().compare_values();
    Some(healed)
}

/// Processes all events before this time. Returns `None` if the run has ended.
fn run_until(simulation: &mut impl Simulation, time: u64) -> Option<()> {
    while advance(simulation, time) {}
    simulation.cluster().end.is_none().then_some(())
}

/// Does [`Simulation::next`], and ends a run with too many events.
pub(crate) fn advance(simulation: &mut impl Simulation, before: u64) -> bool {
    let cluster = simulation.cluster();
    if cluster.counts.events > EVENTS_MAX + EVENTS_PER_OPERATION * cluster.counts.operations {
        cluster.fail("no messages circulate without a pause");
    }
    simulation.next(before)
}

/// Runs until nothing is unfinished. Returns how long this took, in milliseconds.
fn heal(simulation: &mut impl Simulation) -> Option<u64> {
    let since = simulation.cluster().now;
    // A client sends one request after the other. All remaining requests together may take longer, but no
    // single request.
    let mut left = usize::MAX;
    let mut deadline_ms = 0;
    let mut elapsed_ms = 0;
    loop {
        run_until(simulation, since + elapsed_ms * 1_000)?;
        if simulation.left() < left {
            left = simulation.left();
            deadline_ms = elapsed_ms + CONVERGE_WITHIN_MS;
        }
        let Some(what) = simulation.unfinished() else { return Some(elapsed_ms) };
        if elapsed_ms >= deadline_ms {
            simulation
                .cluster()
                .fail(format!("{what} (within {CONVERGE_WITHIN_MS} ms after the faults)"));
        }
        // The commands of an operator take time too.
        elapsed_ms = (simulation.cluster().now - since) / 1_000 + CHECK_INTERVAL_MS;
    }
}
