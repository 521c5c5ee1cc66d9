//! Checking nodes and pairs one by one gives the same result as checking the whole state.

use crate::{small, unreduced::UnreducedModel};
use chinwag_model_catalogue::{
    model_checker::{Evaluation, System as _},
    system::System,
    view::View,
};
use small::{SMALL, bug, explore};

#[test]
#[ignore = "slow"]
fn checking_nodes_and_pairs_equals_checking_the_whole() {
    let names = [
        "client-messages",
        "copies",
        "crash",
        "late-duplicates",
        "ring",
        "forged-timestamp",
        "bank-naive",
    ];

    for model in SMALL.iter().filter(|model| names.contains(&model.name)) {
        for name in [
            "no bug",
            "answers too early",
            "applies duplicates",
            "stamps with the replica timestamp",
        ] {
            let (_, variant) = bug(name);
            let system = System::new(model, variant);
            let unreduced = UnreducedModel::new(model, variant);

            explore(&unreduced, |state| {
                let locals = unreduced.locals(state);
                let mut parts = Evaluation::NOTHING;
                for (b, local) in locals.iter().enumerate() {
                    parts = parts.and(system.check_node(b, local));
                    for (a, other) in locals[..b].iter().enumerate() {
                        parts = parts.and(system.check_pair(a, other, b, local));
                    }
                }

                assert_eq!(parts, system.check_whole(&locals), "{} / {name}", model.name);
            });
        }
    }
}

#[test]
#[should_panic(expected = "needs the scope `Pair`")]
fn property_of_one_node_cannot_ask_for_pairs() {
    let model = &SMALL[0];
    let constants = model.constants();
    let start = System::new(model, bug("no bug").1).start(0).local;

    View::new(&constants, [(0, &start)]).replica_pairs().count();
}
