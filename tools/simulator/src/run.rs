//! Takes a simulated run through its phases. First the plan's operations and faults happen. Then all faults
//! end, and the replicas must converge within a limit of virtual time. The final checks come last.

pub use crate::outcome::{Counts, End, RunResult};
use crate::{
    checker::{CheckPhase, Checker, full::FullChecker},
    cluster::Cluster,
    end_to_end::EndToEnd,
    plan::Plan,
    seeded_bugs::{self, SimulatedBug},
};
use std::panic;

/// How long the cluster may go without progress after the faults, in milliseconds of virtual time. The limit
/// starts again whenever a request finishes.
pub const CONVERGE_WITHIN_MS: u64 = 60_000;

/// The interval between two checks for convergence, in milliseconds.
const CHECK_INTERVAL_MS: u64 = 100;

/// The time after convergence in which late and misdirected messages can still arrive, in milliseconds.
const LATE_ARRIVAL_MS_MAX: u64 = 260_000;

/// The largest number of events in a run. A run that exceeds it is reported as a livelock.
const EVENTS_MAX: u64 = 1_000_000;

/// Each operation of a client allows this many events beyond [`EVENTS_MAX`].
const EVENTS_PER_OPERATION: u64 = 1_000;

/// A cluster and its clients. Ordinary and end-to-end runs implement this trait to share the phases of a run.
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
    fn pending_count(&self) -> usize;

    /// Returns the property that would be violated if the run ended now.
    fn unfinished(&mut self) -> Option<String> {
        self.cluster().unfinished()
    }

    /// Checks that the cluster stays quiet once all work is done.
    fn check_quiescence(&mut self) {}

    /// Crashes one more replica, and checks that its client is served again in time.
    fn check_availability(&mut self) {}
}

impl<C: Checker> Simulation for Cluster<C> {
    type Checker = C;

    fn cluster(&mut self) -> &mut Self {
        self
    }

    fn pending_count(&self) -> usize {
        Cluster::pending_count(self)
    }
}

/// Runs a plan, with or without a seeded bug. If `logs_events` is set, the result contains the events as
/// text.
///
/// # Panics
///
/// If the bug is not [available](seeded_bugs::is_available) in this build.
pub fn run(plan: &Plan, bug: Option<SimulatedBug>, logs_events: bool) -> RunResult {
    assert!(bug.is_none_or(seeded_bugs::is_available), "{}", seeded_bugs::NEEDS_FEATURE);
    #[cfg(feature = "seeded-bugs")]
    let _switch = bug.and_then(seeded_bugs::switch_on);

    if plan.is_end_to_end() {
        complete(EndToEnd::new(plan, bug, logs_events))
    } else {
        complete(Cluster::<FullChecker>::new(plan, bug, logs_events))
    }
}

/// Runs all phases and collects the result. A panic counts as a violation.
fn complete(mut simulation: impl Simulation) -> RunResult {
    let healed = panic::catch_unwind(panic::AssertUnwindSafe(|| run_phases(&mut simulation)));
    let cluster = simulation.cluster();
    let healed_ms = healed.unwrap_or_else(|cause| {
        let text = cause.downcast_ref::<String>().map(String::as_str);
        let text = text.or(cause.downcast_ref::<&str>().copied()).unwrap_or("?");
        cluster.end = Some(End::Violated(format!("nothing panics: {text}")));
        None
    });

    cluster.count_network_features();
    RunResult {
        end: cluster.end.clone().unwrap_or(End::Passed),
        digest: cluster.digest,
        virtual_ms: cluster.now / 1_000,
        healed_ms,
        stats: cluster.stats(),
        checks: cluster.checks(),
        counts: std::mem::take(&mut cluster.counts),
        event_log: cluster.event_log.take().unwrap_or_default(),
    }
}

/// Runs all phases. Returns how many milliseconds convergence took after the faults, or `None` if the run
/// ended early.
fn run_phases(simulation: &mut impl Simulation) -> Option<u64> {
    let faults_end = simulation.cluster().plan.settings.faults_end_ms * 1_000;
    run_until(simulation, faults_end)?;
    let healed = finish(simulation)?;
    simulation.check_availability();
    Some(healed)
}

/// Ends the faults, runs until convergence, and makes the final checks. Returns how many milliseconds
/// convergence took, or `None` if the run ended early.
pub(crate) fn finish(simulation: &mut impl Simulation) -> Option<u64> {
    simulation.end_faults();
    let mut healed = converge(simulation)?;
    if simulation.cluster().repair_severed_links() {
        healed = healed.max(converge(simulation)?);
    }

    // Late and misdirected messages must not change the result.
    let cluster = simulation.cluster();
    let latest = cluster.last_arrival.min(cluster.now + LATE_ARRIVAL_MS_MAX * 1_000);
    run_until(simulation, latest + 1)?;
    converge(simulation)?;

    simulation.check_quiescence();
    simulation.cluster().check(CheckPhase::Any);
    simulation.cluster().compare_values();
    Some(healed)
}

/// Processes all events before this time. Returns `None` if the run has ended.
fn run_until(simulation: &mut impl Simulation, time: u64) -> Option<()> {
    while advance(simulation, time) {}
    simulation.cluster().end.is_none().then_some(())
}

/// Calls [`Simulation::next`], but first fails a run that has had too many events.
pub(crate) fn advance(simulation: &mut impl Simulation, before: u64) -> bool {
    let cluster = simulation.cluster();
    if cluster.counts.events > EVENTS_MAX + EVENTS_PER_OPERATION * cluster.counts.operations {
        cluster.fail("no messages circulate without a pause");
    }
    simulation.next(before)
}

/// Runs until the replicas have converged and all requests are answered. Returns how many milliseconds this
/// took, or `None` if the run ended early.
fn converge(simulation: &mut impl Simulation) -> Option<u64> {
    let since = simulation.cluster().now;
    // The deadline moves whenever a request finishes, because a client sends its requests one after the other
    // and may have many left.
    let mut fewest_pending = usize::MAX;
    let mut deadline_ms = 0;
    let mut elapsed_ms = 0;

    loop {
        run_until(simulation, since + elapsed_ms * 1_000)?;
        if simulation.pending_count() < fewest_pending {
            fewest_pending = simulation.pending_count();
            deadline_ms = elapsed_ms + CONVERGE_WITHIN_MS;
        }

        let Some(property) = simulation.unfinished() else { return Some(elapsed_ms) };
        if elapsed_ms >= deadline_ms {
            simulation
                .cluster()
                .fail(format!("{property} (within {CONVERGE_WITHIN_MS} ms after the faults)"));
        }

        // The commands of an operator take time too.
        elapsed_ms = (simulation.cluster().now - since) / 1_000 + CHECK_INTERVAL_MS;
    }
}
