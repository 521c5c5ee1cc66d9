//! Each invariant of a replica is inductive: from any state that satisfies all invariants, even an
//! unreachable one, any single step leads to a state that satisfies the invariant. The tests check random
//! samples, which is not a proof.
//!
//! Each invariant can also fail: the same check finds a violation with a seeded bug.

mod invariants;
mod sample;

use super::{SEED, fresh_seed};
use chinwag_models::seeded_bugs::Variant;
use chinwag_proto::{
    causal::{ClientId, LogRecord},
    node::Input,
};
use invariants::{INVARIANTS, Invariant, Step};
use quickcheck::{Arbitrary, Gen, QuickCheck, TestResult, Testable};
use sample::{Action, Case};
use std::collections::BTreeMap;

const CASES: u64 = 2_000;
const SIZE: usize = 8;
/// Environment variable with the seed of a failed run.
const SEED_VARIABLE: &str = "CHINWAG_INDUCTIVE_SEED";

/// The check of one invariant with this variant of the protocol.
struct Run {
    invariant: &'static Invariant,
    variant: Variant,
}

impl Testable for Run {
    fn result(&self, g: &mut Gen) -> TestResult {
        let case = Case::arbitrary(g);
        if holds_after(self.invariant, self.variant, &case) {
            TestResult::passed()
        } else {
            TestResult::error(format!("not \"{}\": {case:?}", self.invariant.name))
        }
    }
}

fn holds_after(invariant: &Invariant, variant: Variant, case: &Case) -> bool {
    let Case { node, before, action } = case;
    let after = case.after(variant);
    (invariant.holds)(Step { node, before, after: &after, action: Some(action) })
}

/// Runs the same cases each time.
fn run(invariant: &'static Invariant, variant: Variant) -> Result<u64, TestResult> {
    run_from(SEED, invariant, variant)
}

fn run_from(seed: u64, invariant: &'static Invariant, variant: Variant) -> Result<u64, TestResult> {
    QuickCheck::new()
        .rng(Gen::from_size_and_seed(SIZE, seed))
        .tests(CASES)
        .quicktest(Run { invariant, variant })
}

#[test]
fn every_invariant_is_inductive() {
    for invariant in INVARIANTS {
        match run(invariant, Variant::CORRECT) {
            Ok(cases) => assert_eq!(cases, CASES),
            Err(found) => panic!("{found:?}"),
        }
    }
}

/// Uses a fresh seed on each run, unless the environment variable names one.
#[test]
#[ignore = "takes a new seed in each run"]
fn every_invariant_is_inductive_from_states_never_tried_before() {
    let named = std::env::var(SEED_VARIABLE).map(|seed| seed.parse().expect("a number"));
    let seed = named.unwrap_or_else(|_| fresh_seed());

    for invariant in INVARIANTS {
        let found = run_from(seed, invariant, Variant::CORRECT);
        assert!(found.is_ok(), "{SEED_VARIABLE}={seed}: {found:?}");
    }
}

#[test]
fn every_invariant_is_broken_by_its_seeded_bug() {
    for invariant in INVARIANTS {
        let found = run(invariant, Variant::with_bug(invariant.seeded_bug));
        assert!(found.is_err(), "\"{}\" misses \"{}\"", invariant.name, invariant.seeded_bug);
    }
}

/// The induction is valid only if its initial states satisfy the invariants.
#[test]
fn every_sampled_state_satisfies_every_invariant() {
    let mut g = Gen::from_size_and_seed(SIZE, SEED);
    for _ in 0..CASES {
        let Case { node, before, .. } = Case::arbitrary(&mut g);
        for invariant in INVARIANTS {
            let no_step = Step { node: &node, before: &before, after: &before, action: None };
            assert!((invariant.holds)(no_step), "not \"{}\": {before:?}", invariant.name);
        }
    }
}

/// Without these inputs and states, an invariant could hold only because nothing relevant was tested.
#[test]
fn sample_contains_every_kind_of_input_and_state() {
    let mut g = Gen::from_size_and_seed(SIZE, SEED);
    let mut seen = BTreeMap::<_, u64>::new();
    for _ in 0..CASES {
        let Case { node, before, action } = Case::arbitrary(&mut g);
        let mut count = |what, is: bool| *seen.entry(what).or_default() += u64::from(is);

        let replica = &before.durable;
        count("pending", replica.pending_count() > 0);
        count("discarded", replica.discarded().entries().any(|(_, n)| n > 0));
        count("forgotten", replica.value().0.len() > replica.executed_count());
        count("waiting", !before.causal.waiting.is_empty());
        count("owed", before.causal.pending_acks.contains(&true));
        count("an entry has no member", node.membership.absent > 0);

        let kind = match &action {
            Action::Restart => "start",
            Action::Handle(Input::Message(_, message)) => message.kind(),
            Action::Handle(_) => "timer",
        };
        count(kind, true);
    }

    let rare = seen.iter().filter(|(_, count)| **count < CASES / 40);
    assert_eq!(rare.count(), 0, "{seen:?}");
    assert_eq!(seen.len(), 12, "{seen:?}");
}

#[test]
fn indexes_of_blocked_requests_agree_with_the_log() {
    let mut g = Gen::from_size_and_seed(SIZE, SEED);
    for _ in 0..CASES {
        let replica = Case::arbitrary(&mut g).before.durable;
        let is_blocked = |r: &std::sync::Arc<LogRecord<sample::AppliedIds>>| {
            !replica.value_ts().covers(&r.update.prev)
        };
        let waiting: Vec<_> = replica.log().filter(is_blocked).collect();
        assert_eq!(replica.pending_count(), waiting.len());

        for front_end in (0..3).map(ClientId) {
            let mut ids: Vec<_> = waiting.iter().map(|r| r.update.id).collect();
            ids.retain(|id| id.client == front_end);
            ids.sort();
            assert!(replica.pending_from(front_end).eq(ids));

            let watermark = replica
                .watermarks()
                .find(|(client, _)| *client == front_end)
                .map(|(_, watermark)| watermark);
            assert_eq!(watermark.unwrap_or_default(), replica.finished(front_end));
        }
    }
}
