//! The simulator with the service of a user. This test is apart from the other tests of the simulator,
//! because it selects the service for the whole process.

use chinwag::{
    AppliedUpdate, Service,
    encoding::erased::ServiceTable,
    protocol::Request,
    testing::{Samples, model},
};
use chinwag_simulator::{Plan, user_services};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Largest(u8);

impl Service for Largest {
    const NAME: &'static str = "largest";
    type Op = u8;
    type Query = ();
    type Answer = u8;

    fn apply(&mut self, update: AppliedUpdate<'_, u8>) {
        self.0 = self.0.max(*update.op);
    }

    fn answer(&self, (): &()) -> u8 {
        self.0
    }

    fn samples() -> Samples<Self> {
        let with = |name, op| model(name).client([Request::Update(op), Request::Query(())]);
        Samples::new()
            .operations(|_| vec![3, 4])
            .queries([()])
            .model(with("one", 1))
            .model(with("two", 2))
    }
}

/// The reduced plan of a failure can have a different seed than the original run.
#[test]
fn plan_keeps_its_model_when_its_seed_changes() {
    user_services::install(&[ServiceTable::of::<Largest>()]).unwrap();
    for seed in 0..6 {
        let plan = Plan { seed: seed + 1, ..Plan::of_seed(seed, false) };
        let again = Plan::parse(&plan.to_string()).unwrap();
        assert_eq!(again.serves, plan.serves);
    }
}
