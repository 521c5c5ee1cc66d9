//! Tests that the CRDTs of `chinwag::crdt` behave like the standard collections and converge, even
//! if a single update makes many changes. A `Place` identifies an element of a list and defines its order.

use chinwag::{
    AppliedUpdate, RequestId, Service, Timestamp,
    crdt::{Data, List, Map, Place, Register, Set, Sum},
    services::{OrSet, OrSetOp, Store, StoreAnswer, StoreOp, StoreQuery, StoreValue},
    testing::{Check, Samples},
};
use chinwag_harness::hosts::request;
use chinwag_model_catalogue::history_generator::{HistoryGenerator, Move};
use chinwag_proto::causal::ClientId;
use proptest::{collection::vec, prelude::*, sample::select};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

/// A service that nests all the CRDTs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Tree(Map<u8, Map<u8, Leaf>>);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Leaf {
    register: Register<u8>,
    sum: Sum,
    set: Set<u8>,
    list: List<u8>,
}

chinwag::impl_data!(Leaf { register, sum, set, list });

/// The reference model of a [`Tree`], built from standard collections.
type PlainTree = BTreeMap<u8, BTreeMap<u8, PlainLeaf>>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct PlainLeaf {
    register: Vec<u8>,
    sum: i128,
    set: BTreeSet<u8>,
    list: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Step {
    Clear,
    Remove(u8),
    ClearInner(u8),
    RemoveInner(u8, u8),
    Edit(u8, u8, Edit),
}

/// A change of a leaf. Indexes wrap around.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Edit {
    Set(u8),
    Add(i64),
    Include(u8),
    Exclude(u8),
    Push(u8),
    /// Inserts two elements with the same neighbours.
    InsertTwo(usize, u8),
    /// Inserts with `Place::between`.
    InsertAtPlace(usize, u8),
    Replace(usize, u8),
    Pull(usize),
    Move(usize, usize),
    ClearList,
    Clear,
}

type Update<'a> = AppliedUpdate<'a, Batch>;

impl Tree {
    /// Takes one step. Indexes refer to the lists in `view`.
    fn step(&mut self, update: Update<'_>, step: Step, view: &Self) {
        match step {
            Step::Clear => self.0.clear(update),
            Step::Remove(outer) => self.0.remove(update, &outer),
            Step::ClearInner(outer) => self.0.entry(update, outer).clear(update),
            Step::RemoveInner(outer, inner) => self.0.entry(update, outer).remove(update, &inner),
            Step::Edit(outer, inner, edit) => {
                let seen = view.0.get(&outer).and_then(|leaves| leaves.get(&inner));
                let seen = seen.into_iter().flat_map(|leaf| elements(&leaf.list)).collect();
                self.0.entry(update, outer).entry(update, inner).edit(update, edit, seen);
            }
        }
    }
}

impl Leaf {
    fn edit(&mut self, update: Update<'_>, edit: Edit, mut seen: Vec<(&Place, u8)>) {
        let list = &mut self.list;
        match edit {
            Edit::Set(value) => self.register.set(update, value),
            Edit::Add(amount) => self.sum.add(update, amount),
            Edit::Include(element) => *self.set.entry(update, element) = (),
            Edit::Exclude(element) => self.set.remove(update, &element),
            Edit::Push(value) => list.push(update, value),
            Edit::InsertTwo(at, value) => {
                let (before, after) = neighbours(&seen, at);
                list.insert(update, before, after, value);
                list.insert(update, before, after, !value);
            }
            Edit::InsertAtPlace(at, value) => {
                let (before, after) = neighbours(&seen, at);
                list.entry(update, Place::between(before, after, update.id)).set(update, value);
            }
            Edit::Replace(..) | Edit::Pull(_) | Edit::Move(..) if seen.is_empty() => {}
            Edit::Replace(at, value) => {
                list.entry(update, seen[at % seen.len()].0.clone()).set(update, value);
            }
            Edit::Pull(at) => list.remove(update, seen[at % seen.len()].0),
            Edit::Move(from, to) => {
                let (place, value) = seen.remove(from % seen.len());
                list.remove(update, place);
                let (before, after) = neighbours(&seen, to);
                list.insert(update, before, after, value);
            }
            Edit::ClearList => list.clear(update),
            Edit::Clear => self.clear(update),
        }
    }
}

fn elements<T: chinwag::Datum + Copy>(list: &List<T>) -> Vec<(&Place, T)> {
    list.iter().map(|(place, element)| (place, *element.latest().unwrap())).collect()
}

fn neighbours<'a>(list: &[(&'a Place, u8)], at: usize) -> (Option<&'a Place>, Option<&'a Place>) {
    let (front, back) = list.split_at(at % (list.len() + 1));
    (front.last().map(|element| element.0), back.first().map(|element| element.0))
}

fn plain_step(tree: &mut PlainTree, step: Step) {
    match step {
        Step::Clear => tree.clear(),
        Step::Remove(outer) => drop(tree.remove(&outer)),
        Step::ClearInner(outer) => tree.entry(outer).or_default().clear(),
        Step::RemoveInner(outer, inner) => drop(tree.entry(outer).or_default().remove(&inner)),
        Step::Edit(outer, inner, edit) => {
            plain_edit(tree.entry(outer).or_default().entry(inner).or_default(), edit);
        }
    }
}

fn plain_edit(leaf: &mut PlainLeaf, edit: Edit) {
    let length = leaf.list.len();
    match edit {
        Edit::Set(value) => leaf.register = vec![value],
        Edit::Add(amount) => leaf.sum += i128::from(amount),
        Edit::Include(element) => _ = leaf.set.insert(element),
        Edit::Exclude(element) => _ = leaf.set.remove(&element),
        Edit::Push(value) => leaf.list.push(value),
        Edit::InsertTwo(at, value) => {
            leaf.list.insert(at % (length + 1), value);
            leaf.list.insert(at % (length + 1) + 1, !value);
        }
        Edit::InsertAtPlace(at, value) => leaf.list.insert(at % (length + 1), value),
        Edit::Replace(..) | Edit::Pull(_) | Edit::Move(..) if length == 0 => {}
        Edit::Replace(at, value) => leaf.list[at % length] = value,
        Edit::Pull(at) => _ = leaf.list.remove(at % length),
        Edit::Move(from, to) => {
            let value = leaf.list.remove(from % length);
            leaf.list.insert(to % length, value);
        }
        Edit::ClearList => leaf.list.clear(),
        Edit::Clear => *leaf = PlainLeaf::default(),
    }
}

/// Several steps in one update. It carries the value that the client saw, so that an index refers to the same
/// element at every replica.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Batch {
    view: Tree,
    steps: Vec<Step>,
}

impl Service for Tree {
    type Op = Batch;
    type Query = ();
    type Answer = PlainTree;

    fn apply(&mut self, update: Update<'_>) {
        let mut view = update.op.view.clone();
        for step in &update.op.steps {
            self.step(update, *step, &view);
            view.step(update, *step, &view.clone());
        }
    }

    fn merge_duplicate(&mut self, update: Update<'_>) {
        self.0.merge_duplicate(update.id, update.ts);
    }

    fn answer(&self, (): &()) -> PlainTree {
        let plain = |leaf: &Leaf| PlainLeaf {
            register: leaf.register.values().copied().collect(),
            sum: leaf.sum.get(),
            set: leaf.set.iter().map(|(element, ())| *element).collect(),
            list: leaf.list.iter().flat_map(|(_, element)| element.values()).copied().collect(),
        };

        let inner =
            |map: &Map<u8, Leaf>| map.iter().map(|(key, leaf)| (*key, plain(leaf))).collect();
        self.0.iter().map(|(key, leaves)| (*key, inner(leaves))).collect()
    }
}

fn a_step() -> impl Strategy<Value = Step> {
    // The keys are biased, so that most steps change the same leaf.
    let key = || select(&[0_u8, 0, 0, 0, 1][..]);
    let value = any::<u8>;
    let index = || 0..60_usize;
    let edit = prop_oneof![
        2 => value().prop_map(Edit::Set),
        2 => any::<i64>().prop_map(Edit::Add),
        2 => key().prop_map(Edit::Include),
        2 => key().prop_map(Edit::Exclude),
        6 => value().prop_map(Edit::Push),
        3 => (index(), value()).prop_map(|(at, value)| Edit::InsertTwo(at, value)),
        3 => (index(), value()).prop_map(|(at, value)| Edit::InsertAtPlace(at, value)),
        2 => (index(), value()).prop_map(|(at, value)| Edit::Replace(at, value)),
        3 => index().prop_map(Edit::Pull),
        3 => (index(), index()).prop_map(|(from, to)| Edit::Move(from, to)),
        1 => select(&[Edit::ClearList, Edit::Clear][..]),
    ];

    prop_oneof![
        1 => Just(Step::Clear),
        1 => key().prop_map(Step::Remove),
        1 => key().prop_map(Step::ClearInner),
        1 => (key(), key()).prop_map(|(outer, inner)| Step::RemoveInner(outer, inner)),
        36 => (key(), key(), edit).prop_map(|(outer, inner, edit)| Step::Edit(outer, inner, edit)),
    ]
}

/// Generates a history of three sessions and three replicas, in which an update may be sent to two replicas.
pub fn a_history() -> impl Strategy<Value = Vec<Move>> {
    let update =
        any::<(u8, u8, Option<u8>, bool, u16)>().prop_map(|(session, at, also, reads, choice)| {
            Move::Update { session, at, also, reads, choice }
        });
    let gossip = any::<(u8, u8)>().prop_map(|(from, to)| Move::Gossip { from, to });
    vec(prop_oneof![2 => update, 1 => gossip], 1..16)
}

/// Calls `apply` with update `number` of a sequential history, in which each update has seen all earlier
/// ones.
fn in_update<Op>(number: u64, op: &Op, apply: impl FnOnce(AppliedUpdate<'_, Op>)) {
    // Neighbouring updates come from different clients, so that identifiers do not ascend.
    let id = RequestId { client: ClientId(number * 2 % 3), ..request(number) };
    let [prev, ts] = [number, number + 1].map(|count| Timestamp::from_iter([count]));
    apply(AppliedUpdate { op, id, prev: &prev, ts: &ts, time_ms: 0 });
}

fn a_store_op() -> impl Strategy<Value = StoreOp> {
    let text = || select(&["x", "y"][..]).prop_map(String::from);
    let key = String::new;
    prop_oneof![
        text().prop_map(move |value| StoreOp::Put { key: key(), value }),
        Just(StoreOp::Delete(key())),
        Just(StoreOp::Add { key: key(), amount: 1, ttl_ms: None }),
        text().prop_map(move |element| StoreOp::Insert { key: key(), element, ttl_ms: None }),
        text().prop_map(move |element| StoreOp::Remove { key: key(), element }),
        text().prop_map(move |value| StoreOp::SetField {
            key: key(),
            field: key(),
            value,
            ttl_ms: None
        }),
        Just(StoreOp::DeleteField { key: key(), field: key() }),
        text().prop_map(move |value| StoreOp::Push { key: key(), value, ttl_ms: None }),
    ]
}

/// Returns the values of the empty key, without the places in a list.
fn without_places(store: &Store) -> Vec<Result<StoreValue, Vec<String>>> {
    let StoreAnswer::Values(values) = store.answer(&StoreQuery::Lookup(String::new())) else {
        panic!()
    };
    let strip = |value| match value {
        StoreValue::List(items) => Err(items.into_iter().map(|(_, text)| text).collect()),
        other => Ok(other),
    };
    values.into_iter().map(strip).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn changes_take_effect_in_program_order(updates in vec(vec(a_step(), 0..16), 1..6)) {
        let mut tree = Tree::default();
        let mut plain = PlainTree::new();

        for (number, steps) in (0..).zip(updates) {
            for step in steps {
                in_update(number, &Batch::default(), |update| tree.step(update, step, &tree.clone()));
                plain_step(&mut plain, step);

                prop_assert_eq!(&tree.answer(&()), &plain);
            }
        }
    }

    #[test]
    fn concurrent_updates_with_many_changes_converge(
        batches in vec(vec(a_step(), 1..8), 8),
        moves in a_history(),
    ) {
        let operations = move |view: &Tree| {
            batches.iter().map(|steps| Batch { view: view.clone(), steps: steps.clone() }).collect()
        };
        let mut world = HistoryGenerator::new(3, 3, Rc::new(operations));

        for step in &moves {
            world.step(step);
        }

        let expected = world.replay(|ready| ready - 1).value;
        for replica in world.finish() {
            prop_assert_eq!(&replica.value, &expected);
            prop_assert_eq!(replica.value, world.value_with_replacement(&replica.order));
        }
    }

    #[test]
    fn embedded_store_keeps_program_order(ops in vec(a_store_op(), 1..12)) {
        let mut together = Store::default();
        let mut apart = Store::default();

        for (number, op) in (0..).zip(&ops) {
            in_update(number / 4, op, |update| together.apply(update));
            in_update(number, op, |update| apart.apply(update));

            prop_assert_eq!(without_places(&together), without_places(&apart));
        }
    }

    #[test]
    fn embedded_set_keeps_program_order(ops in vec((any::<bool>(), "[ab]"), 1..12)) {
        let mut set = OrSet::default();
        let mut plain = BTreeSet::new();

        for (number, (adds, element)) in (0..).zip(ops) {
            let op = if adds { OrSetOp::Add } else { OrSetOp::Remove }(element.clone());
            in_update(number / 4, &op, |update| set.apply(update));
            if adds { plain.insert(element) } else { plain.remove(&element) };

            prop_assert_eq!(&set.answer(&()), &plain);
        }
    }

    /// Clients can send any places as neighbours.
    #[test]
    fn any_neighbours_are_accepted(
        places in vec("[01](/(0|1|4194304|429496729[45])\\.[01]\\.0\\.[01]){1,3}", 2),
    ) {
        let [before, after] = [0, 1].map(|index| places[index].parse::<Place>().unwrap());
        let id = "0.0.1".parse().unwrap();
        let ts = Timestamp::zero(1);
        let mut list = List::default();

        for _ in 0..3 {
            let update = AppliedUpdate { op: &(), id, prev: &ts, ts: &ts, time_ms: 0 };
            list.insert(update, Some(&before), Some(&after), ());
        }

        prop_assert!(list.iter().all(|(place, _)| *place > before));
    }
}

#[test]
fn updates_with_many_changes_obey_the_law() {
    check_batches(2);
}

#[test]
#[ignore = "slow"]
fn three_updates_with_many_changes_obey_the_law() {
    check_batches(3);
}

fn check_batches(updates: usize) {
    let edit = |edit| Step::Edit(0, 0, edit);
    let batches = [
        vec![edit(Edit::Push(1)), edit(Edit::Push(2)), edit(Edit::Set(1)), edit(Edit::Set(2))],
        vec![edit(Edit::Push(3)), Step::Remove(0), edit(Edit::Push(4)), edit(Edit::Add(1))],
        vec![edit(Edit::InsertTwo(1, 5)), edit(Edit::Move(0, 9)), edit(Edit::Push(6))],
        vec![edit(Edit::Add(2)), Step::Clear],
    ];
    let operations = move |view: &Tree| {
        batches.iter().map(|steps| Batch { view: view.clone(), steps: steps.clone() }).collect()
    };

    Samples::new()
        .operations(operations)
        .queries([()])
        .excluding_others()
        .updates(updates)
        .random_histories(5)
        .check();
}

/// A *run* is a sequence of elements that one update pushes. Concurrent runs must not interleave.
#[test]
fn concurrent_runs_stay_whole_and_have_short_places() {
    const LENGTH: u64 = 20_000;
    let nothing = Timestamp::zero(2);
    let mut list = List::default();

    for (number, ts) in [(1, [0, 1]), (0, [1, 0])] {
        let ts = Timestamp::from_iter(ts);
        let update =
            AppliedUpdate { op: &(), id: request(number), prev: &nothing, ts: &ts, time_ms: 0 };
        for index in 0..LENGTH {
            list.push(update, number * LENGTH + index);
        }
    }

    let elements = elements(&list);
    assert!(elements.iter().map(|(_, value)| *value).eq(0..2 * LENGTH));
    assert!(elements.iter().all(|(place, _)| place.to_string().matches('/').count() <= 2));
}

/// A client can insert next to a place without depending on the update that created it, so the insertion may
/// arrive first.
#[test]
fn early_element_inside_a_run_moves_no_other_place() {
    let [nothing, ts0, ts1] = [[0, 0], [1, 0], [0, 1]].map(Timestamp::from_iter);
    let pushing = AppliedUpdate { op: &(), id: request(0), prev: &nothing, ts: &ts0, time_ms: 0 };
    let inserting = AppliedUpdate { id: request(1), ts: &ts1, ..pushing };
    let push = |list: &mut List<u8>| {
        for value in 0..3 {
            list.push(pushing, value);
        }
    };

    let mut one = List::default();
    let mut other = List::default();
    push(&mut one);
    let places: Vec<_> = one.iter().map(|(place, _)| place.clone()).collect();

    one.insert(inserting, places.get(1), places.get(2), 9);
    other.insert(inserting, places.get(1), places.get(2), 9);
    push(&mut other);

    assert_eq!(one, other);
}
