//! A service that panics. The record on which it has panicked stays blocked, and the replica *holds back*
//! every record that would make its value timestamp cover that one.

use crate::common::*;
use chinwag_proto::{
    Effects, Event, Message, Refusal,
    causal::{LogRecord, RequestId, Timestamp, Update, WaitingQuery},
    membership::Membership,
    node::{DurableState, ReplicaNode},
    service::{AppliedUpdate, Interruption, Service, ServicePanic, StoreHooks},
};
use serde::{Deserialize, Serialize};
use std::{
    assert_matches,
    panic::{AssertUnwindSafe, catch_unwind},
};

fn failure(record: Option<&LogRecord<Transcript>>) -> Interruption {
    let panic = ServicePanic { method: "apply".into(), input: "".into(), message: "".into() };
    Interruption { record: record.map(|record| (record.key(), record.update.id)), panic }
}

/// Returns a replica of three whose service has panicked on its only record, the first one of rm0.
fn with_failed_record() -> DurableState<Transcript> {
    let record = record_after(ts([0, 0, 0]), rm(0), 1);
    let mut replica = DurableState::empty(3);
    replica.resume(vec![failure(Some(&record))]);
    replica.add(record);
    replica
}

#[test]
fn failed_record_holds_back_only_records_that_cover_it() {
    let mut replica = with_failed_record();

    replica.add_all(ts([0, 0, 0]), rm(0), [2]);
    replica.add_all(ts([0, 0, 0]), rm(1), [1]);

    assert_eq!(keys(replica.pending()), [(0, 1), (0, 2)]);
    assert_eq!(*replica.value_ts(), ts([0, 1, 0]));
}

#[test]
fn value_timestamp_that_covers_a_failed_record_is_rejected() {
    let mut replica = with_failed_record();
    assert!(replica.is_sound());

    replica.causal.value_ts = ts([1, 0, 0]);

    assert!(!replica.is_sound());
}

#[test]
fn migration_forgets_the_panics_of_the_earlier_version() {
    let replica = with_failed_record();

    let migrated = replica.migrated(|value| value, |op| op);

    assert!(migrated.failures().is_empty());
}

/// The step that panicked never reached the journal, so another update can get the same sequence number.
#[test]
fn failure_spares_another_update_with_the_same_key() {
    let mut record = record_after(ts([0]), rm(0), 1);
    let mut replica = DurableState::empty(1);
    replica.resume(vec![failure(Some(&record))]);

    record.update.id = RequestId::in_model(7, 0);
    replica.add(record);

    assert_eq!(*replica.value_ts(), ts([1]));
}

#[test]
fn failed_record_holds_back_only_a_gap_that_is_awaited() {
    let mut replica = with_failed_record();
    replica.add_all(ts([0, 0, 11]), rm(0), [2]);

    replica.skip_to(rm(2), 10);
    replica.skip_to(rm(2), 20);
    replica.add_all(ts([0, 0, 0]), rm(1), [1]);

    assert_eq!(*replica.value_ts(), ts([0, 1, 10]));
}

/// Counts the calls of `settled` as garbage. Each of its other methods panics for the input 0.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Fragile {
    garbage: u64,
}

impl Service for Fragile {
    const STORE_HOOKS: StoreHooks<Self> = StoreHooks {
        has_seen_enough: |_, op, _| {
            assert_ne!(*op, 0);
            *op == 1
        },
        ..StoreHooks::NONE
    };
    type Op = u64;
    type Query = u64;
    type Answer = ();

    fn apply(&mut self, update: AppliedUpdate<'_, u64>) {
        assert_ne!(*update.op, 0);
    }

    fn answer(&self, query: &u64) {
        assert_ne!(*query, 0);
    }

    fn settled(&mut self, everywhere: &Timestamp) {
        assert_ne!(everywhere.weight(), 0);
        self.garbage += 1;
    }

    fn collect_garbage(&mut self) -> bool {
        std::mem::take(&mut self.garbage) > 0
    }
}

fn update(op: u64) -> Update<Fragile> {
    let id = RequestId::in_model(0, 0);
    Update::new(op, ts([0]), id, id.serial, Default::default())
}

fn interruption(call: impl FnOnce()) -> Interruption {
    *catch_unwind(AssertUnwindSafe(call)).unwrap_err().downcast().unwrap()
}

#[test]
fn panic_interrupts_the_step_and_names_its_record() {
    let mut value = DurableState::<Fragile>::empty(1).causal.value;
    let record = LogRecord::new(rm(0), ts([1]), update(0));

    let applying = interruption(|| value.apply(&record));
    let settling = interruption(|| value.settle(&ts([0])));

    assert_eq!([applying.record, settling.record], [Some((record.key(), record.update.id)), None]);
}

#[test]
fn cleanup_ends_only_after_a_panic_of_its_own() {
    let collected = |failure| {
        let mut replica = DurableState::<Fragile>::empty(1);
        replica.resume(vec![failure]);

        replica.causal.value.settle(&ts([1]));
        [replica.causal.value.collect_garbage(), replica.causal.value.collect_garbage()]
    };

    assert_eq!(collected(failure(Some(&record_after(ts([0]), rm(0), 1)))), [true, false]);
    assert_eq!(collected(failure(None)), [false, false]);
}

#[test]
fn panic_in_a_query_is_reported_and_refused() {
    let node = ReplicaNode::new(rm(0), Membership::new(1));
    let mut state = node.start(DurableState::<Fragile>::empty(1), &mut Effects::default());
    let id = RequestId::in_model(0, 0);

    let mut fx = Effects::default();
    node.on_query(&mut state, id, WaitingQuery { prev: ts([0]), query: 0 }, &mut fx);

    assert_matches!(fx.events[..], [Event::Panicked(_)]);
    assert_eq!(fx.sends[0].1, Message::Refused { id, reason: Refusal::ServiceFailed });
}

#[test]
fn panic_in_an_optimistic_check_counts_as_outdated() {
    let node = ReplicaNode::new(rm(0), Membership::new(1));
    let mut replica = DurableState::<Fragile>::empty(1);
    replica.causal.value_ts = ts([1]);

    assert_eq!([0, 1, 2].map(|op| node.is_outdated(&replica, &update(op))), [true, false, true]);
}
