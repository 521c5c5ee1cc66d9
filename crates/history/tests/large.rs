//! The history checker on histories of stores whose verdict is known, from ten operations to 250,000.

use super::{
    spec::{Access, Store},
    stores,
};
use chinwag_catalogue::consistency::{CausalConsistencyTester, Consistency as ExactVerdict, Level};
use chinwag_history::{ConsistencyModel, Verdict, check};
use stateright::semantics::ConsistencyTester;
use stores::*;

const PLAN: Plan = Plan {
    kind: Kind::Convergent,
    sessions: 20,
    keys: 100,
    operations: 10_000,
    grouped: 1,
    seed: 1,
    bug: &[],
    apart: 0,
};

/// The verdicts on CC, CM and CCv: `-` if it holds, the pattern if not.
fn levels(plan: &Plan) -> [String; 3] {
    let judgement = check(&plan.history(), &ConsistencyModel::ALL[..3]);
    std::array::from_fn(|k| match &judgement.answers[k].1 {
        Verdict::Holds => "-".to_owned(),
        Verdict::Violated(violation) => format!("{:?}", violation.pattern),
        Verdict::Undecided(reason) => panic!("{reason}"),
    })
}

fn exact(plan: &Plan, level: Level) -> bool {
    let mut tester = CausalConsistencyTester::at(level, Store::<String, String>::default());
    for transaction in plan.transactions() {
        let mut op = Vec::new();
        let mut ret = Vec::new();
        for (_, kind, key, value) in &transaction {
            match (kind, value) {
                ('w', Some(value)) => op.push(Access::Write(key.clone(), value.clone())),
                _ => {
                    op.push(Access::Read(key.clone()));
                    ret.push(value.clone());
                }
            }
        }
        tester.on_invret(transaction[0].0, op, ret).expect("one after the other");
    }
    assert_ne!(tester.verdict(), ExactVerdict::Undecided);
    tester.verdict() == ExactVerdict::Consistent
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn fast_and_exact_checkers_agree_on_simple_stores() {
    let mut all = 0;
    let mut found = [0; 3];
    for seed in 1..=400 {
        for kind in [Kind::Convergent, Kind::LastArrivalWins, Kind::AnyConcurrent, Kind::Unordered]
        {
            for (operations, grouped, keys) in [(11, 1, 1), (14, 1, 2), (16, 2, 2)] {
                let plan = Plan { kind, sessions: 3, keys, operations, grouped, seed, ..PLAN };
                let [causal, memory, convergence] = levels(&plan);
                assert_eq!(causal == "-", exact(&plan, Level::Causal), "{plan:?}: {causal}");
                assert_eq!(memory == "-", exact(&plan, Level::CausalMemory), "{plan:?}: {memory}");
                let wavers = kind == Kind::AnyConcurrent && grouped > 1;
                assert!(causal == "-" || kind == Kind::Unordered || wavers, "{plan:?}: {causal}");
                assert!(kind != Kind::LastArrivalWins || memory == "-", "{plan:?}: {memory}");
                assert!(kind != Kind::Convergent || convergence == "-", "{plan:?}: {convergence}");
                all += 1;
                for (holds, count) in [causal, memory, convergence].iter().zip(&mut found) {
                    *count += usize::from(holds == "-");
                }
            }
        }
    }
    assert_eq!((all, found), (4800, [4777, 4741, 4646]));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn stores_keep_their_guarantees_in_long_histories() {
    let initial = ["WriteCOInitRead"; 3];
    let fine = ["-"; 3];
    let diverges = ["-", "-", "CyclicCF"];
    for (grouped, convergent, sloppy) in [(1, fine, initial), (5, ["-", "CyclicHB", "-"], initial)]
    {
        for (kind, expected) in [
            (Kind::Convergent, convergent),
            (Kind::LastArrivalWins, diverges),
            (Kind::Unordered, sloppy),
        ] {
            let found = levels(&Plan { kind, grouped, ..PLAN });
            assert_eq!(found, expected, "{kind:?}, {grouped} per transaction");
        }
    }
}

/// Bugs, how far their steps are apart, the verdicts, and of the first violation how many operations its
/// cycle has and how many it takes to show.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn single_bug_in_a_long_history_is_located() {
    for (bug, apart, expected, size) in [
        (STALE_INITIAL, 900, ["WriteCOInitRead"; 3], (2, 5)),
        (STALE, 900, ["WriteCORead"; 3], (2, 4)),
        (FUTURE, 900, ["CyclicCO"; 3], (4, 4)),
        (DIVERGED, 0, ["-", "-", "CyclicCF"], (2, 4)),
        (CHANGING_ORDER, 0, ["-", "CyclicHB", "CyclicCF"], (2, 4)),
    ] {
        let plan = Plan { bug, apart, keys: 1000, ..PLAN };
        assert_eq!(levels(&plan), expected);
        let judgement = check(&plan.history(), &ConsistencyModel::ALL);
        let shown = judgement.answers.iter().find_map(|(_, verdict)| match verdict {
            Verdict::Violated(violation) => Some(violation),
            _ => None,
        });
        let shown = shown.expect("it is violated");
        assert_eq!((shown.cycle.len(), shown.operations.len()), size, "{shown}");
        assert!(shown.is_shortest);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn very_long_history_is_decided() {
    let plan = Plan { operations: 250_000, keys: 1000, ..PLAN };
    let stale = Plan { bug: STALE, apart: 25_000, ..plan };
    // The check of causal memory refuses a history of this length.
    let mut models = ConsistencyModel::ALL.to_vec();
    models.retain(|model| !matches!(model, ConsistencyModel::CausalMemory));

    let report = check(&plan.history(), &models);
    let stale_report = check(&stale.history(), &[ConsistencyModel::Causal]);

    assert!(report.is_decided() && !report.is_violated());
    assert!(stale_report.is_violated());
}
