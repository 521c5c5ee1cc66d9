//! End-to-end runs in which a test takes the place of the plan.

use chinwag_node::protocol::Replica;
use chinwag_proto::Group;
use chinwag_simulator::{
    Feature, Plan,
    end_to_end::EndToEnd,
    fault::{Fault, Kind},
    node::Node,
    plan::{Action, Operation},
};

/// The limit for each wait, in milliseconds of virtual time.
pub const LIMIT_MS: u64 = 30_000;

/// A run whose machines have the numbers of [`Fault::target`].
pub struct World(pub EndToEnd);

impl World {
    /// Starts a cluster with these lines of a plan, whose users send no requests.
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

    pub fn act(&mut self, kind: Kind, target: u16) {
        self.fault(kind, target, 0, 0);
    }

    pub fn fault(&mut self, kind: Kind, target: u16, amount: u64, duration_ms: u64) {
        self.0.begin_fault(Fault { at_ms: 0, kind, target, amount, duration_ms });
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

    #[track_caller]
    pub fn wait(&mut self, holds: impl FnMut(&Self) -> bool) {
        assert!(self.pass_until(LIMIT_MS, holds), "{:?} in {}", self.0.cluster.end, self.group());
    }

    /// Ends the test with all checks of a random run.
    #[track_caller]
    pub fn finish(&mut self) {
        self.0.finish();
        assert_eq!(self.0.cluster.end, None);
    }

    pub fn node(&self, machine: u16) -> &Node {
        &self.0.cluster.nodes[usize::from(machine)]
    }

    pub fn replica(&self, machine: u16) -> &Replica {
        self.node(machine).replica().expect("the host runs")
    }

    pub fn group(&self) -> &Group {
        &self.0.cluster.group
    }

    pub fn count(&self, feature: Feature) -> u64 {
        self.0.cluster.counts.of(feature)
    }
}
