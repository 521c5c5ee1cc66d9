//! End-to-end simulations in which the test injects faults step by step, instead of listing them in a plan.

use chinwag_node::protocol::DurableState;
use chinwag_proto::membership::Configuration;
use chinwag_simulator::{
    Feature, Plan,
    end_to_end::EndToEnd,
    machine::Node,
    plan::{Action, Operation, fault::Fault},
};

/// The limit for each wait, in milliseconds of virtual time.
pub const LIMIT_MS: u64 = 30_000;

/// A running simulation.
pub struct World(pub EndToEnd);

impl World {
    /// Starts a cluster whose users send no requests. `settings` holds additional lines of a plan.
    pub fn idle(settings: &str) -> Self {
        Self::start(settings, 0)
    }

    /// Starts a cluster whose users keep sending causal and ordered updates, and queries.
    pub fn busy(settings: &str) -> Self {
        Self::start(&format!("ordered 1\n{settings}"), 10_000)
    }

    fn start(settings: &str, requests: u16) -> Self {
        let mut plan = Plan::parse(&format!(
            "seed 7\nclients 3\ngateways 3\nspares 3\ndelay_ms 5\n{settings}"
        ))
        .unwrap();
        plan.operations.extend((0..requests).map(|number| Operation {
            at_ms: 500 + 150 * u64::from(number),
            client: number % 3,
            action: if number % 4 == 3 { Action::Query } else { Action::Update },
        }));

        let mut world = EndToEnd::new(&plan, None, false);
        world.pass(1_500);
        Self(world)
    }

    /// Begins a fault or an operator's action now.
    pub fn inject(&mut self, fault: Fault) {
        self.0.begin_fault(fault.at(0));
    }

    pub fn pass(&mut self, ms: u64) {
        self.0.pass(ms);
    }

    /// Lets time pass until a condition holds, for at most this long. Returns whether it holds.
    pub fn pass_until(&mut self, ms: u64, mut holds: impl FnMut(&Self) -> bool) -> bool {
        for _ in 0..ms / 10 {
            if holds(self) {
                return true;
            }
            self.pass(10);
        }
        false
    }

    /// Lets time pass until a condition holds. Panics after [`LIMIT_MS`].
    #[track_caller]
    pub fn wait(&mut self, holds: impl FnMut(&Self) -> bool) {
        assert!(
            self.pass_until(LIMIT_MS, holds),
            "{:?} in {}",
            self.0.cluster.end,
            self.configuration()
        );
    }

    /// Runs the final checks of a simulation, such as convergence, and asserts that no property was violated.
    #[track_caller]
    pub fn finish(&mut self) {
        self.0.finish();
        assert_eq!(self.0.cluster.end, None);
    }

    pub fn node(&self, machine: u16) -> &Node {
        &self.0.cluster.nodes[usize::from(machine)]
    }

    pub fn replica(&self, machine: u16) -> &DurableState {
        self.node(machine).replica().expect("the host runs")
    }

    pub fn configuration(&self) -> &Configuration {
        &self.0.cluster.configuration
    }

    /// Returns how often the run has exercised this feature.
    pub fn count(&self, feature: Feature) -> u64 {
        self.0.cluster.counts.uses(feature)
    }
}
