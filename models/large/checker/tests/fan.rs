//! A small test system that makes several messages eager at once.

use chinwag_model_checker::{
    Evaluation, Expectation, ModelOptions, Network, Options, PropertyInfo, Receivers, Stage,
    System, Tables, Target, Transition, search, shortest,
};
use std::sync::Arc;

/// Node 0 sends the numbers 1 and 2 in a single step. Both messages are eager, and a receiver keeps the first
/// number that it gets.
#[derive(Clone, Copy, Debug)]
struct Fan {
    /// The receivers of the numbers 1 and 2.
    receivers: [usize; 2],
}

const HEARD_ALONE: u32 = 0;

impl System for Fan {
    type NodeState = u8;
    type Message = u8;
    type Event = ();

    fn nodes(&self) -> usize {
        3
    }

    fn start(&self, _: usize) -> Transition<Self> {
        Transition::quiet(0)
    }

    fn deliver(&self, _: usize, heard: &u8, _: usize, number: &u8) -> Option<Transition<Self>> {
        (*heard == 0).then_some(Transition::quiet(*number))
    }

    fn events(&self, node: usize, heard: &u8) -> Vec<()> {
        if node == 0 && *heard == 0 { vec![()] } else { Vec::new() }
    }

    fn fire(&self, _: usize, _: &u8, _: &()) -> Transition<Self> {
        let [first, second] = self.receivers.map(Receivers::Node);
        let sends = vec![(first, 1), (second, 2)];
        Transition { local: 1, sends }
    }

    fn is_dead(&self, _: usize, heard: &u8, _: usize, _: &u8) -> bool {
        *heard != 0
    }

    fn is_eager(&self, _: usize, _: &u8, _: usize, _: &u8) -> bool {
        true
    }

    fn fair(&self, node: usize, heard: &u8) -> Vec<()> {
        self.events(node, heard)
    }

    fn check_node(&self, _: usize, _: &u8) -> Evaluation {
        Evaluation::NOTHING
    }

    fn check_pair(&self, a: usize, state_a: &u8, _: usize, state_b: &u8) -> Evaluation {
        Evaluation::NOTHING.sometimes(HEARD_ALONE, a == 1 && (*state_a == 0) != (*state_b == 0))
    }

    fn check_idle(&self, _: &[&u8]) -> Evaluation {
        Evaluation::NOTHING
    }

    fn check_final(&self, _: &[&u8]) -> Evaluation {
        Evaluation::NOTHING
    }

    fn properties(&self) -> &[PropertyInfo] {
        const {
            &[PropertyInfo {
                name: "one heard a number and the other did not",
                expectation: Expectation::Sometimes,
                bit: HEARD_ALONE,
            }]
        }
    }
}

#[test]
fn eager_messages_are_delivered_and_intermediate_states_checked() {
    for network in [Network::Set, Network::Once, Network::Bag] {
        for drop_dead in [false, true] {
            let rules = ModelOptions { drop_dead, eager: true, ..ModelOptions::plain(network) };
            let tables = Tables::new(Arc::new(Fan { receivers: [1, 2] }), rules);

            let report = search(&tables, &Options::default(), &mut |_| {});

            assert_eq!((report.unique, report.depth), (2, 1));
            assert!(report.findings[0].depth.is_some(), "the intermediate state was not checked");
            assert_eq!(report.eager_conflicts, 0);
            assert_eq!(report.kinds, [("deliver", 2), ("fire", 1)]);

            let witness = Target::Witness(HEARD_ALONE);
            let trace = shortest(&tables, witness, &Options::default())
                .expect("unbounded")
                .expect("it was seen");
            let stages: Vec<_> = trace.steps.iter().map(|step| step.stage).collect();
            assert_eq!(stages, [Stage::Chosen, Stage::Eager, Stage::Eager]);
        }
    }
}

#[test]
fn two_eager_messages_for_one_node_are_reported() {
    let tables =
        Tables::new(Arc::new(Fan { receivers: [1, 1] }), ModelOptions::reduced(Network::Once));
    let report = search(&tables, &Options::default(), &mut |_| {});
    assert_eq!(report.eager_conflicts, 1);
}
