//! The reachability checks that each model must fulfil.
//!
//! Without them, a model could pass although the situation that it should test never occurs. `check` fails if
//! a complete search misses one.

/// The witnesses that a model must show.
pub fn required_witnesses(model: &str) -> &'static [&'static str] {
    REQUIRED
        .iter()
        .find(|(models, _)| models.contains(&model))
        .map_or(&[], |(_, witnesses)| *witnesses)
}

const OWN_WRITES: &str = "a client reads its own write";
const READS_AGAIN: &str = "a client reads twice";
const CLIENT_MESSAGE: &str = "a client is told about an update before it has read it";
const WRITES_AFTER_READ: &str = "a client writes after a read";
const UPDATE_WAITS: &str = "an update waits for its dependencies";
const QUERY_WAITS: &str = "a query waits";
const ORDERS_DIFFER: &str = "replicas apply concurrent updates in different orders";
const RECORDED_TWICE: &str = "one update is recorded twice";
const DISCARDED: &str = "a log record is discarded";
const IDENTIFIER_DROPPED: &str = "an identifier leaves the deduplication table";
const LATE_DUPLICATE: &str = "a late duplicate arrives";
const OUT_OF_ORDER: &str = "a value timestamp covers an update that is not applied yet";
const APPLIED_EVERYWHERE: &str = "two updates are applied everywhere";

const ORDERED: &str = "an ordered update is applied at two replicas";
const IMMEDIATE: &str = "an immediate update is applied at two replicas";

const REQUIRED: &[(&[&str], &[&str])] = &[
    (&["pair", "independent", "three-clients"], &[OWN_WRITES, QUERY_WAITS, ORDERS_DIFFER, APPLIED_EVERYWHERE]),
    (&["reader"], &[READS_AGAIN, QUERY_WAITS]),
    (&["hearsay", "board"], &[CLIENT_MESSAGE, UPDATE_WAITS, QUERY_WAITS]),
    (&["loss", "batch"], &[IDENTIFIER_DROPPED, OUT_OF_ORDER, APPLIED_EVERYWHERE]),
    (&["retry", "twice"], &[RECORDED_TWICE, ORDERS_DIFFER, APPLIED_EVERYWHERE]),
    (&["late", "fragments-late"], &[LATE_DUPLICATE, RECORDED_TWICE, UPDATE_WAITS]),
    (&["repeats"], &[RECORDED_TWICE, ORDERS_DIFFER, DISCARDED]),
    (&["repeats-query"], &[RECORDED_TWICE, QUERY_WAITS, DISCARDED]),
    (&["crash"], &[UPDATE_WAITS, QUERY_WAITS, IDENTIFIER_DROPPED, APPLIED_EVERYWHERE]),
    (&["crash-loss"], &[RECORDED_TWICE, QUERY_WAITS, DISCARDED]),
    (&["fragments", "chain"], &[OUT_OF_ORDER, UPDATE_WAITS, IDENTIFIER_DROPPED]),
    (&["pull"], &[QUERY_WAITS, ORDERS_DIFFER]),
    (&["read-only", "read-only-crash"], &[OWN_WRITES, QUERY_WAITS, DISCARDED]),
    (&["read-only-loss"], &[DISCARDED]),
    (&["refused"], &[OWN_WRITES, DISCARDED]),
    (&["liar"], &[APPLIED_EVERYWHERE]),
    (&["phantom"], &[UPDATE_WAITS, APPLIED_EVERYWHERE]),
    (&["ring"], &[DISCARDED, IDENTIFIER_DROPPED, APPLIED_EVERYWHERE]),
    (&["crossing"], &[RECORDED_TWICE, UPDATE_WAITS, IDENTIFIER_DROPPED]),
    (&["histories", "histories-crash"], &[OWN_WRITES, WRITES_AFTER_READ, ORDERS_DIFFER]),
    (&["full"], &[UPDATE_WAITS, APPLIED_EVERYWHERE]),
    (&["full-queries"], &[QUERY_WAITS]),
    (&["twins"], &[RECORDED_TWICE, UPDATE_WAITS]),
    (&["busy", "patience"], &[APPLIED_EVERYWHERE]),
    (&["wide"], &[RECORDED_TWICE, IDENTIFIER_DROPPED, APPLIED_EVERYWHERE]),
    (&["fan", "overtaken"], &[UPDATE_WAITS]),
    (&["alone", "relays", "restarted-client"], &[IDENTIFIER_DROPPED, APPLIED_EVERYWHERE]),
    (&["refused-twice", "two-readers", "replace-fragments", "replace-again"], &[DISCARDED]),
    (&["early-query"], &[QUERY_WAITS]),
    (&["interrupted"], &[CLIENT_MESSAGE]),
    (&["replace"], &[OWN_WRITES, QUERY_WAITS, DISCARDED]),
    (&["replace-loss", "replace-two"], &[DISCARDED]),
    (&["replace-late"], &[IDENTIFIER_DROPPED, LATE_DUPLICATE]),
    (&["counter", "set"], &[ORDERS_DIFFER, UPDATE_WAITS, IDENTIFIER_DROPPED]),
    (&["registers"], &[RECORDED_TWICE, IDENTIFIER_DROPPED]),
    (&["bank", "bank-crash", "bank-three"], &[ORDERED]),
    (&["bank-leaders", "bank-restart"], &[ORDERED]),
    (&["bank-session", "bank-loss"], &[ORDERED, DISCARDED, IDENTIFIER_DROPPED]),
    (&["interest-crash", "interest-three", "interest-twice"], &[IMMEDIATE, UPDATE_WAITS]),
    (&["interest-lost", "interest-again"], &[IMMEDIATE]),
    (&["bank-interest"], &[IMMEDIATE, UPDATE_WAITS, APPLIED_EVERYWHERE]),
    (&["bank-naive"], &[CLIENT_MESSAGE, ORDERS_DIFFER]),
    (&["mesh"], &[ORDERS_DIFFER, DISCARDED, APPLIED_EVERYWHERE]),
    (&["stuck"], &[UPDATE_WAITS, DISCARDED, IDENTIFIER_DROPPED]),
    (&["detour"], &[UPDATE_WAITS]),
    (&["all-at-once"], &[OWN_WRITES]),
    (&["mesh-late"], &[LATE_DUPLICATE]),
    (&["mesh-twice", "mesh-twice-crash"], &[RECORDED_TWICE]),
];

#[cfg(test)]
mod tests {
    use super::REQUIRED;
    use crate::{
        catalogue::CATALOGUE,
        properties::{Kind, PROPERTIES},
    };

    #[test]
    fn every_model_has_one_row_of_reachability_checks() {
        for model in CATALOGUE {
            let rows = REQUIRED.iter().filter(|(models, _)| models.contains(&model.name)).count();
            assert_eq!(rows, 1, "rows of {}", model.name);
        }
        let is_witness =
            |name: &str| PROPERTIES.iter().any(|p| p.kind == Kind::Sometimes && p.name == name);
        for (models, witnesses) in REQUIRED {
            assert!(
                models.iter().all(|name| CATALOGUE.iter().any(|m| m.name == *name)),
                "{models:?}"
            );
            assert!(witnesses.iter().all(|name| is_witness(name)), "{models:?}: {witnesses:?}");
        }
    }
}
