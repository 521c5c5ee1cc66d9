//! The reachability checks that each model must fulfil.
//!
//! Without them, a model could pass although the situation that it should test never occurs. `check` fails if
//! a complete search misses one.

/// The witnesses that a model must show.
pub fn shown_by(model: &str) -> &'static [&'static str] {
    SHOWS
        .iter()
        .find(|(models, _)| models.contains(&model))
        .map_or(&[], |(_, witnesses)| *witnesses)
}

const OWN_WRITES: &str = "a client reads its own write";
const READS_AGAIN: &str = "a client reads twice";
const HEARSAY: &str = "a client is told about an update before it has read it";
const WRITES_AFTER_READ: &str = "a client writes after a read";
const UPDATE_WAITS: &str = "an update waits for its dependencies";
const QUERY_WAITS: &str = "a query waits";
const ORDERS: &str = "replicas apply concurrent updates in different orders";
const TWICE: &str = "one update is recorded twice";
const DISCARDED: &str = "a log record is discarded";
const FORGOTTEN: &str = "an identifier leaves the deduplication table";
const LATE: &str = "a late duplicate arrives";
const OUT_OF_ORDER: &str = "a value timestamp covers an update that is not applied yet";
const EVERYWHERE: &str = "two updates are applied everywhere";

const ORDERED: &str = "an ordered update is applied at two replicas";
const IMMEDIATE: &str = "an immediate update is applied at two replicas";

const SHOWS: &[(&[&str], &[&str])] = &[
    (&["pair", "independent", "three-clients"], &[OWN_WRITES, QUERY_WAITS, ORDERS, EVERYWHERE]),
    (&["reader"], &[READS_AGAIN, QUERY_WAITS]),
    (&["hearsay", "board"], &[HEARSAY, UPDATE_WAITS, QUERY_WAITS]),
    (&["loss", "batch"], &[FORGOTTEN, OUT_OF_ORDER, EVERYWHERE]),
    (&["retry", "twice"], &[TWICE, ORDERS, EVERYWHERE]),
    (&["late", "fragments-late"], &[LATE, TWICE, UPDATE_WAITS]),
    (&["repeats"], &[TWICE, ORDERS, DISCARDED]),
    (&["repeats-query"], &[TWICE, QUERY_WAITS, DISCARDED]),
    (&["crash"], &[UPDATE_WAITS, QUERY_WAITS, FORGOTTEN, EVERYWHERE]),
    (&["crash-loss"], &[TWICE, QUERY_WAITS, DISCARDED]),
    (&["fragments", "chain"], &[OUT_OF_ORDER, UPDATE_WAITS, FORGOTTEN]),
    (&["pull"], &[QUERY_WAITS, ORDERS]),
    (&["read-only", "read-only-crash"], &[OWN_WRITES, QUERY_WAITS, DISCARDED]),
    (&["read-only-loss"], &[DISCARDED]),
    (&["refused"], &[OWN_WRITES, DISCARDED]),
    (&["liar"], &[EVERYWHERE]),
    (&["phantom"], &[UPDATE_WAITS, EVERYWHERE]),
    (&["ring"], &[DISCARDED, FORGOTTEN, EVERYWHERE]),
    (&["crossing"], &[TWICE, UPDATE_WAITS, FORGOTTEN]),
    (&["histories", "histories-crash"], &[OWN_WRITES, WRITES_AFTER_READ, ORDERS]),
    (&["full"], &[UPDATE_WAITS, EVERYWHERE]),
    (&["full-queries"], &[QUERY_WAITS]),
    (&["twins"], &[TWICE, UPDATE_WAITS]),
    (&["busy", "patience"], &[EVERYWHERE]),
    (&["wide"], &[TWICE, FORGOTTEN, EVERYWHERE]),
    (&["fan", "overtaken"], &[UPDATE_WAITS]),
    (&["alone", "relays", "restarted-client"], &[FORGOTTEN, EVERYWHERE]),
    (&["refused-twice", "two-readers", "replace-fragments", "replace-again"], &[DISCARDED]),
    (&["early-query"], &[QUERY_WAITS]),
    (&["interrupted"], &[HEARSAY]),
    (&["replace"], &[OWN_WRITES, QUERY_WAITS, DISCARDED]),
    (&["replace-loss", "replace-two"], &[DISCARDED]),
    (&["replace-late"], &[FORGOTTEN, LATE]),
    (&["counter", "set"], &[ORDERS, UPDATE_WAITS, FORGOTTEN]),
    (&["registers"], &[TWICE, FORGOTTEN]),
    (&["bank", "bank-crash", "bank-three"], &[ORDERED]),
    (&["bank-leaders", "bank-restart"], &[ORDERED]),
    (&["bank-session", "bank-loss"], &[ORDERED, DISCARDED, FORGOTTEN]),
    (&["interest-crash", "interest-three", "interest-twice"], &[IMMEDIATE, UPDATE_WAITS]),
    (&["interest-lost", "interest-again"], &[IMMEDIATE]),
    (&["bank-interest"], &[IMMEDIATE, UPDATE_WAITS, EVERYWHERE]),
    (&["bank-naive"], &[HEARSAY, ORDERS]),
    (&["mesh"], &[ORDERS, DISCARDED, EVERYWHERE]),
    (&["stuck"], &[UPDATE_WAITS, DISCARDED, FORGOTTEN]),
    (&["detour"], &[UPDATE_WAITS]),
    (&["all-at-once"], &[OWN_WRITES]),
    (&["mesh-late"], &[LATE]),
    (&["mesh-twice", "mesh-twice-crash"], &[TWICE]),
];

#[cfg(test)]
mod tests {
    use super::SHOWS;
    use crate::{
        catalogue::CATALOGUE,
        properties::{Kind, PROPERTIES},
    };

    #[test]
    fn every_model_has_one_row_of_reachability_checks() {
        for model in CATALOGUE {
            let rows = SHOWS.iter().filter(|(models, _)| models.contains(&model.name)).count();
            assert_eq!(rows, 1, "rows of {}", model.name);
        }
        let is_witness =
            |name: &str| PROPERTIES.iter().any(|p| p.kind == Kind::Sometimes && p.name == name);
        for (models, witnesses) in SHOWS {
            assert!(
                models.iter().all(|name| CATALOGUE.iter().any(|m| m.name == *name)),
                "{models:?}"
            );
            assert!(witnesses.iter().all(|name| is_witness(name)), "{models:?}: {witnesses:?}");
        }
    }
}
