//! Compares the register map and the observed-remove set in Rust with the proved ones after each step of
//! random histories.

use chinwag_conformance::{Oracle, Registers, Sibling};
use chinwag_model_catalogue::history_generator::{HistoryGenerator, Move};
use chinwag_proto::{
    causal::{ClientId, RequestId, Serial, Timestamp},
    service::{AppliedUpdate, Service},
};
use chinwag_service::{
    demos::{OrSet, OrSetOp},
    store::{Store, StoreOp},
};
use proptest::{
    prelude::*,
    test_runner::{Config, RngAlgorithm, TestRng, TestRunner},
};
use serde_json::Value as Json;
use std::{cell::Cell, collections::BTreeSet, ops::Add, rc::Rc};

const REPLICAS: usize = 3;

/// The number of random histories.
const CASES: u32 = 500;

/// A service that corresponds to the proved map, but has other operations.
trait Mapped: Service {
    /// Returns the operations that clients send.
    fn operations() -> Vec<Self::Op>;
    /// Translates an operation into one of the map.
    fn as_mapped(op: &Self::Op) -> StoreOp;
    /// Returns the stored registers, each with its key.
    fn stored(json: &Json) -> Vec<(&str, &Json)>;
    /// Returns the stored values of a key.
    fn siblings(json: &Json) -> &Json;
    /// Returns the parts of a stored value: its update, the update's timestamps, and the content.
    fn sibling(json: &Json) -> [&Json; 3];
}

impl Mapped for Store {
    fn operations() -> Vec<StoreOp> {
        let operation = |choice: u8| {
            let key = (choice / 6).to_string();
            let value = choice.to_string();
            if choice % 3 == 1 { StoreOp::Delete(key) } else { StoreOp::Put { key, value } }
        };
        (0..8).map(operation).collect()
    }

    fn as_mapped(op: &StoreOp) -> StoreOp {
        op.clone()
    }

    fn stored(json: &Json) -> Vec<(&str, &Json)> {
        let rows = json["keys"]["rows"].as_array().expect("a list of rows");
        rows.iter().map(|row| (row[0].as_str().expect("a key"), &row[1])).collect()
    }

    fn siblings(json: &Json) -> &Json {
        &json["text"]
    }

    fn sibling(json: &Json) -> [&Json; 3] {
        [&json["id"], &json["stamps"], &json["value"]["value"]["text"]]
    }
}

impl Mapped for OrSet {
    fn operations() -> Vec<OrSetOp> {
        let both = |key: &str| [OrSetOp::Add(key.into()), OrSetOp::Remove(key.into())];
        ["0", "0", "1", "1"].into_iter().flat_map(both).collect()
    }

    fn as_mapped(op: &OrSetOp) -> StoreOp {
        match op {
            OrSetOp::Add(key) => StoreOp::Put { key: key.clone(), value: String::new() },
            OrSetOp::Remove(key) => StoreOp::Delete(key.clone()),
        }
    }

    fn stored(json: &Json) -> Vec<(&str, &Json)> {
        let additions = json["additions"].as_object().expect("a map");
        additions.iter().map(|(key, siblings)| (key.as_str(), siblings)).collect()
    }

    fn siblings(json: &Json) -> &Json {
        json
    }

    fn sibling(json: &Json) -> [&Json; 3] {
        const NOTHING: &Json = &Json::Null;
        [&json[0], &json[1], NOTHING]
    }
}

/// Lists a Rust value like the proved one: with sorted timestamps, and without the zeros at their ends.
fn listed<S: Mapped>(value: &S) -> Vec<Sibling> {
    let json = serde_json::to_value(value).expect("it is stored so");
    let siblings_at_key = |(key, siblings): (&str, &Json)| {
        let siblings = S::siblings(siblings).as_array().expect("a list").iter().map(S::sibling);
        let list = siblings.map(|[id, stamps, value]| {
            let stamps: Vec<Timestamp> = serde_json::from_value(stamps.clone()).expect("stamps");
            let id: RequestId = serde_json::from_value(id.clone()).expect("an identifier");
            let value = value.as_str().unwrap_or_default().to_owned();
            Sibling { key: key.to_owned(), id, value, stamps: sorted(&stamps) }
        });
        list.collect::<Vec<_>>()
    };

    let mut all: Vec<_> = S::stored(&json).into_iter().flat_map(siblings_at_key).collect();
    // The proved map has a different order.
    all.sort();
    all
}

fn sorted(stamps: &[Timestamp]) -> Vec<Vec<u64>> {
    let entries = |ts: &Timestamp| {
        let mut entries: Vec<u64> = ts.entries().map(|(_, entry)| entry).collect();
        while entries.last() == Some(&0) {
            entries.pop();
        }
        entries
    };
    stamps.iter().map(entries).collect::<BTreeSet<_>>().into_iter().collect()
}

/// The number of executed records, and how many of them were duplicate records of an executed update.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Executed {
    records: usize,
    duplicates: usize,
}

impl Add for Executed {
    type Output = Executed;

    fn add(self, other: Executed) -> Executed {
        let records = self.records + other.records;
        let duplicates = self.duplicates + other.duplicates;
        Executed { records, duplicates }
    }
}

/// Executes a history in Rust and with the proved functions, and compares the values. `picks` chooses the
/// order.
fn compare_history<S: Mapped>(oracle: &Oracle, moves: &[Move], picks: &[u8]) -> Executed {
    let mut world = HistoryGenerator::<S>::new(REPLICAS, 3, Rc::new(|_| S::operations()));
    for step in moves.iter() {
        world.step(step);
    }
    let mut picks = picks.iter().cycle();
    let order = world.replay(|ready| usize::from(*picks.next().expect("not empty")) % ready).order;

    let mut rust = S::default();
    let mut executed = BTreeSet::new();
    let mut proved = Registers::new(oracle, REPLICAS);
    for place in &order {
        let record = &world.records[*place];
        let AppliedUpdate { id, prev, ts, op, .. } = record.applied();
        let first = executed.insert(id);
        if first {
            rust.apply(record.applied());
        } else {
            rust.merge_duplicate(record.applied());
        }

        let op = S::as_mapped(op);
        proved
            .execute(first, AppliedUpdate { op: &op, id, prev, ts, time_ms: 0 })
            .expect("the oracle can say");
        assert_eq!(listed(&rust), proved.siblings().expect("a list"), "after {record:?}");
    }

    Executed { records: order.len(), duplicates: order.len() - executed.len() }
}

fn any_move() -> impl Strategy<Value = Move> {
    let update = (0..3_u8, 0..3_u8, proptest::option::of(0..3_u8), any::<bool>(), 0..8_u8)
        .prop_map(|(session, at, also, reads, choice)| {
            let choice = choice.into();
            Move::Update { session, at, also, reads, choice }
        });
    let gossip = (0..3_u8, 0..3_u8).prop_map(|(from, to)| Move::Gossip { from, to });
    prop_oneof![2 => update, 1 => gossip]
}

#[test]
fn maps_and_sets_equal_the_proved_ones() {
    let oracle = Oracle::new().expect("the checked-in functions can be read");
    let executed = Cell::new(Executed::default());
    let moves = proptest::collection::vec(any_move(), 1..20);
    let picks = proptest::collection::vec(any::<u8>(), 1..20);
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let config = Config { cases: CASES, failure_persistence: None, ..Config::default() };

    let end = TestRunner::new_with_rng(config, rng).run(&(moves, picks), |(moves, picks)| {
        let [map, set] = [compare_history::<Store>, compare_history::<OrSet>]
            .map(|compare| compare(&oracle, &moves, &picks));
        executed.set(executed.get() + map + set);
        Ok(())
    });

    end.expect("they are equal");
    assert_eq!(executed.get(), Executed { records: 8_798, duplicates: 2_184 });
}

/// The comparison finds a set that ignores duplicate records of an update.
#[test]
fn set_that_ignores_further_records_is_found() {
    let oracle = Oracle::new().expect("the checked-in functions can be read");
    let [nothing, at_rm0, at_rm1] = [[0, 0], [1, 0], [0, 1]].map(Timestamp::from_iter);
    let id = RequestId { client: ClientId(0), serial: Serial { incarnation: 0, number: 1 } };
    let add = OrSetOp::Add("x".into());
    let op = OrSet::as_mapped(&add);
    let mut rust = OrSet::default();
    let mut proved = Registers::new(&oracle, 2);

    rust.apply(AppliedUpdate { op: &add, id, prev: &nothing, ts: &at_rm0, time_ms: 0 });
    for (first, ts) in [(true, &at_rm0), (false, &at_rm1)] {
        proved
            .execute(first, AppliedUpdate { op: &op, id, prev: &nothing, ts, time_ms: 0 })
            .expect("it can say");
    }
    assert_ne!(listed(&rust), proved.siblings().expect("a list"));

    rust.merge_duplicate(AppliedUpdate { op: &add, id, prev: &nothing, ts: &at_rm1, time_ms: 0 });
    assert_eq!(listed(&rust), proved.siblings().expect("a list"));
}
