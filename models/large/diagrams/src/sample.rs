//! Sample runs for the tests: a handwritten counterexample, one with hostile strings, and random ones.

use crate::{Lane, LaneKind, MessageRef, Run, RunOutcome, RunStep, SentMessage, StepKind, diff};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use serde_json::{Value, json};

const FE0: usize = 0;
const RM0: usize = 1;
const RM1: usize = 2;
const FE1: usize = 3;

/// A violation of read-your-writes: a client writes at rm0, and does not see its update at rm1.
pub fn stale_read() -> Run {
    let replica = |name: &str| Lane {
        name: name.to_owned(),
        kind: LaneKind::Manager,
        start: json!({
            "value": [], "value_ts": [0, 0], "replica_ts": [0, 0], "log": [], "answered": 0,
        }),
    };
    let client = |name: &str| Lane {
        name: name.to_owned(),
        kind: LaneKind::FrontEnd,
        start: json!({ "ts": [0, 0], "outstanding": null }),
    };
    let lanes = vec![client("fe0"), replica("rm0"), replica("rm1"), client("fe1")];

    let model = "board with 2 managers, 2 front ends, 3 requests; lossy network; 1 crash; \
                 bug \"answers at once\"";
    let explain = [
        "Update fe0#1 (post \"hello\") was acknowledged to fe0 at step 4 with timestamp [1,0].",
        "Query fe0#2 of the same client asked for at least [1,0] and was answered from [0,0].",
    ];
    Run {
        title: "A client does not see its own update".to_owned(),
        model: model.to_owned(),
        claim: "A query's answer reflects every update that its client knows to be done."
            .to_owned(),
        verdict: "violated at step 10".to_owned(),
        outcome: RunOutcome::Violated,
        explain: explain.map(str::to_owned).to_vec(),
        steps: with_changes(&lanes, steps()),
        lanes,
        in_flight: Default::default(),
        repeats_from: None,
        notation: "[1,0] is a timestamp: so many updates that rm0, rm1 recorded.".to_owned(),
        replay: "cargo run -p chinwag-check-all -- show stale-read".to_owned(),
    }
}

fn steps() -> Vec<RunStep> {
    vec![
        act(FE0, "posts \"hello\"", json!({ "outstanding": "fe0#1" })).sends(
            1,
            RM0,
            "update fe0#1 since [0,0]",
        ),
        act(FE1, "posts \"anyone?\"", json!({ "outstanding": "fe1#1" })).sends(
            2,
            RM1,
            "update fe1#1 since [0,0]",
        ),
        act(
            RM0,
            "takes update fe0#1 from fe0",
            json!({
                "value": ["hello"], "value_ts": [1, 0], "replica_ts": [1, 0],
                "log": ["rm0:1 fe0#1"],
            }),
        )
        .receives(1, "update fe0#1 since [0,0]")
        .sends(3, FE0, "done fe0#1 at [1,0]"),
        act(
            FE0,
            "takes the acknowledgement of fe0#1",
            json!({ "ts": [1, 0], "outstanding": null }),
        )
        .receives(3, "done fe0#1 at [1,0]"),
        act(RM0, "gossips to rm1", json!({})).sends(4, RM1, "gossip [0,0]..[1,0] +1"),
        act(FE0, "queries the board, at rm1 this time", json!({ "outstanding": "fe0#2" })).sends(
            5,
            RM1,
            "query fe0#2 since [1,0]",
        ),
        RunStep {
            kind: StepKind::Loss,
            ..act(RM1, "The network loses the gossip to rm1", json!({}))
        }
        .receives(4, "gossip [0,0]..[1,0] +1"),
        RunStep {
            kind: StepKind::Fault,
            ..act(RM1, "crashes and recovers from its journal", json!({}))
        },
        act(RM1, "takes query fe0#2 from fe0", json!({ "answered": 1 }))
            .receives(5, "query fe0#2 since [1,0]")
            .sends(6, FE0, "answer fe0#2 [] at [0,0]"),
        RunStep {
            violates: Some("fe0 had posted \"hello\" and reads an empty board".to_owned()),
            ..act(FE0, "takes the answer to fe0#2", json!({ "outstanding": null }))
        }
        .receives(6, "answer fe0#2 [] at [0,0]"),
    ]
}

/// Creates a step whose `state` holds only the changed fields. [`with_changes`] fills in the others.
fn act(lane: usize, action: &str, state: Value) -> RunStep {
    RunStep { lane, action: action.to_owned(), state, ..RunStep::default() }
}

impl RunStep {
    fn sends(mut self, id: u64, to: usize, label: &str) -> RunStep {
        self.sent.push(SentMessage { id, to: Some(to), label: label.to_owned() });
        self
    }

    fn receives(mut self, id: u64, label: &str) -> RunStep {
        self.received = Some(MessageRef { id, label: label.to_owned(), from: None });
        self
    }
}

/// Completes the states from the previous ones, and lists the changes.
fn with_changes(lanes: &[Lane], mut steps: Vec<RunStep>) -> Vec<RunStep> {
    let mut states: Vec<Value> = lanes.iter().map(|lane| lane.start.clone()).collect();
    for step in &mut steps {
        let before = states[step.lane].clone();
        for (field, value) in
            step.state.as_object().expect("every step of the sample has an object")
        {
            states[step.lane][field] = value.clone();
        }
        step.state = states[step.lane].clone();
        step.changes = diff(&before, &step.state);
    }
    steps
}

/// A run whose every string tries to break out of the format it is put into.
pub fn hostile() -> Run {
    let bad = "<script>alert(\"1\")</script> & 'q' \n]]>--> \u{1b}[31m \u{0} \u{202e} { } \\";
    let mut run = stale_read();
    run.title = bad.to_owned();
    run.model = bad.to_owned();
    run.claim = bad.to_owned();
    run.verdict = bad.to_owned();
    run.explain = vec![bad.to_owned()];
    run.replay = bad.to_owned();

    for lane in &mut run.lanes {
        lane.name = bad.to_owned();
    }
    for step in &mut run.steps {
        step.action = bad.to_owned();
        step.violates = step.violates.as_ref().map(|_| bad.to_owned());
        for sent in &mut step.sent {
            sent.label = bad.to_owned();
        }
        for change in &mut step.changes {
            change.path = bad.to_owned();
            change.before = Some(bad.to_owned());
        }
    }
    run
}

/// Returns a run of random messages, determined by `seed`. Its last third is marked as an infinite loop.
pub fn busy(lanes: usize, steps: usize, seed: u64) -> Run {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut random_below = |bound: usize| random.random_range(0..bound);
    let mut run = Run {
        title: "A manager never learns what the others know".to_owned(),
        claim: "In the end every manager has executed every update.".to_owned(),
        verdict: "violated by a run that goes on for ever".to_owned(),
        outcome: RunOutcome::Violated,
        repeats_from: Some(steps * 2 / 3),
        ..Run::default()
    };
    for lane in 0..lanes {
        let kind = if lane % 2 == 0 { LaneKind::Manager } else { LaneKind::FrontEnd };
        run.lanes.push(Lane {
            name: format!("rm{lane}"),
            kind,
            start: json!({ "value_ts": [0, 0] }),
        });
    }

    let mut in_flight: Vec<(u64, usize, String)> = Vec::new();
    for index in 0..steps {
        let mut step =
            RunStep { fair: index >= steps / 2, ..act(random_below(lanes), "gossips", json!({})) };
        if !in_flight.is_empty() && random_below(3) > 0 {
            let (id, to, label) = in_flight.remove(random_below(in_flight.len()));
            let (kind, verb) = match random_below(6) {
                0 => (StepKind::Loss, "The network loses"),
                _ => (StepKind::Action, "takes"),
            };
            step = RunStep { lane: to, kind, action: format!("{verb} {label}"), ..step }
                .receives(id, &label);
            if random_below(5) == 0 {
                in_flight.push((id, to, label)); // Duplicated by the network.
            }
        }

        for _ in 0..random_below(3) {
            let id = index as u64 * 10 + random_below(9) as u64;
            let to = random_below(lanes);
            let label = format!("gossip [0,{index}]..[1,{id}] +{}", random_below(4));
            in_flight.push((id, to, label.clone()));
            step = step.sends(id, to, &label);
        }

        step.changes = diff(&json!({ "value_ts": [0, index] }), &json!({ "value_ts": [1, index] }));
        run.steps.push(step);
    }
    run
}
