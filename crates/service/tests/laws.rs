//! Tests that the shipped services obey the *law of services*: replicas that apply the same updates in any
//! causal order reach the same value. Also tests that the checker catches services which break this law.

mod verdicts;

use chinwag_proto::{
    causal::{ClientId, RequestId, Serial, Timestamp},
    service::{AppliedUpdate, Samples, Service, Timeout},
};
use chinwag_service::{
    check::{Check, Counterexample, Failure, Mistake},
    crdt::{self},
    demos::*,
    store::*,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

fn id(client: u64) -> RequestId {
    RequestId { client: ClientId(client), serial: Serial { incarnation: 0, number: 1 } }
}

fn or_set_operations() -> Vec<OrSetOp> {
    let both = |key: &str| [OrSetOp::Add(key.into()), OrSetOp::Remove(key.into())];
    ["tea", "milk"].into_iter().flat_map(both).collect()
}

fn put(key: &str, value: &str) -> StoreOp {
    StoreOp::Put { key: key.into(), value: value.into() }
}

fn texts() -> Vec<StoreOp> {
    vec![put("a", "1"), put("a", "2"), StoreOp::Delete("a".into()), put("b", "3")]
}

/// Returns operations of all kinds on one key.
fn mixed_operations(store: &Store) -> Vec<StoreOp> {
    let key = "a".to_owned();
    let x = "x".to_owned();
    let StoreAnswer::Values(values) = store.answer(&StoreQuery::Lookup("a".into())) else {
        panic!()
    };
    let items = values.into_iter().filter_map(|value| match value {
        StoreValue::List(items) => Some(items),
        _ => None,
    });
    let places: Vec<_> = items.flatten().map(|(place, _)| place).collect();

    let between =
        |after: Option<&crdt::Place>, before: Option<&crdt::Place>| StoreOp::PushBetween {
            key: "a".into(),
            value: "y".into(),
            after: after.cloned().map(Box::new),
            before: before.cloned().map(Box::new),
            ttl_ms: None,
        };
    let pull = places
        .first()
        .map(|place| StoreOp::Pull { key: key.clone(), place: Box::new(place.clone()) });

    let others = [
        put("a", "1"),
        StoreOp::Delete(key.clone()),
        StoreOp::Add { key: key.clone(), amount: 2, ttl_ms: None },
        StoreOp::Insert { key: key.clone(), element: x.clone(), ttl_ms: None },
        StoreOp::Remove { key: key.clone(), element: x.clone() },
        StoreOp::SetField { key: key.clone(), field: x.clone(), value: x.clone(), ttl_ms: None },
        StoreOp::DeleteField { key: key.clone(), field: x.clone() },
        StoreOp::Push { key, value: x, ttl_ms: None },
        between(places.first(), places.get(1)),
    ];
    others.into_iter().chain(pull).collect()
}

fn text_samples() -> Samples<Store> {
    let get = |key: &str| StoreQuery::Lookup(key.into());
    let keys = StoreQuery::Keys(Page::default());
    Samples::new().operations(|_| texts()).queries([get("a"), get("b"), keys])
}

/// Returns a post, and a reply to the last post. If there is none, the reply refers to an unknown post.
fn posts(board: &BulletinBoard) -> Vec<Post> {
    let last = board.answer(&()).last().map_or(id(1), |post| post.id);
    vec![
        Post::new("one"),
        Post::new("two"),
        Post::reply(last, "reply"),
        Post::reply(id(1), "early"),
    ]
}

/// A service that nests all data types: a map of maps with a register, a sum and a list.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Nested(crdt::Map<u8, crdt::Map<u8, Leaf>>);

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Leaf {
    text: crdt::Register<u8>,
    sum: crdt::Sum,
    list: crdt::List<u8>,
}

chinwag_service::impl_data!(Leaf { text, sum, list });

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
enum Change {
    Write(u8),
    Add(i64),
    Insert(Option<crdt::Place>),
    RemoveInner,
    RemoveOuter,
}

impl Service for Nested {
    type Op = Change;
    type Query = ();
    /// The latest text, all texts, the sum and the list of each leaf.
    type Answer = Vec<(Option<u8>, Vec<u8>, i128, Vec<u8>)>;

    fn apply(&mut self, update: AppliedUpdate<'_, Change>) {
        match update.op {
            Change::Write(value) => {
                self.0.entry(update, 0).entry(update, 0).text.set(update, *value);
            }
            Change::Add(amount) => {
                self.0.entry(update, 0).entry(update, 0).sum.add(update, *amount)
            }
            Change::Insert(after) => {
                let place = crdt::Place::between(after.as_ref(), None, update.id);
                let list = &mut self.0.entry(update, 0).entry(update, 0).list;
                list.entry(update, place).set(update, 1);
            }
            Change::RemoveInner => self.0.entry(update, 0).remove(update, &0),
            Change::RemoveOuter => self.0.remove(update, &0),
        }
    }

    chinwag_service::data_fields!(0);

    fn answer(&self, (): &()) -> Self::Answer {
        let leaves = self.0.iter().flat_map(|(_, inner)| inner.iter());
        let shown = leaves.map(|(_, leaf)| {
            let list = leaf.list.iter().filter_map(|(_, element)| element.latest().copied());
            let values = leaf.text.values().copied().collect();
            (leaf.text.latest().copied(), values, leaf.sum.get(), list.collect())
        });
        shown.collect()
    }
}

#[test]
#[ignore = "slow"]
fn data_types_keep_the_law_when_they_are_nested() {
    Samples::<Nested>::new()
        .operations(|nested| {
            let leaves = nested.0.iter().flat_map(|(_, inner)| inner.iter());
            let places =
                leaves.flat_map(|(_, leaf)| leaf.list.iter().map(|(place, _)| place.clone()));
            let insert = places.map(Some).chain([None]).map(Change::Insert);
            let others =
                [Change::Write(1), Change::Add(2), Change::RemoveInner, Change::RemoveOuter];
            insert.chain(others).collect()
        })
        .queries([()])
        .check();
}

/// Checks a service with the shortest scripts, because the tests are not optimised.
fn check_briefly<S: Service>(samples: Samples<S>) {
    assert_eq!(
        samples.excluding_others().updates(3).random_histories(5).check().notes,
        Vec::<String>::new()
    );
}

#[test]
fn simple_shipped_services_obey_the_law() {
    check_briefly(
        Samples::<Counter>::new().operations(|_| vec![1, -2, i64::MAX, i64::MIN]).queries([()]),
    );
    check_briefly(Samples::<OrSet>::new().operations(|_| or_set_operations()).queries([()]));
    check_briefly(Samples::<BulletinBoard>::new().operations(posts).queries([()]));
}

#[test]
fn bank_account_obeys_the_law() {
    let operations = |_: &_| vec![BankOp::Deposit(100), BankOp::Withdraw(80), BankOp::Interest(10)];
    let samples = Samples::<BankAccount>::new().operations(operations).queries([()]);

    check_briefly(samples.always("no overdraft", |account| account.answer(&()) >= 0));
}

#[test]
fn texts_of_the_store_obey_the_law() {
    check_briefly(text_samples());
}

#[test]
fn pairs_of_operations_of_the_store_obey_the_law() {
    let entries = StoreQuery::Entries(Page::default());
    let samples = Samples::<Store>::new().operations(mixed_operations).queries([entries]);

    samples.excluding_others().updates(2).random_histories(1).check();
}

#[test]
#[ignore = "slow: takes half a minute"]
fn all_operations_of_the_store_obey_the_law() {
    let entries = StoreQuery::Entries(Page::default());

    check_briefly(Samples::<Store>::new().operations(mixed_operations).queries([entries]));
}

/// Returns the counterexample for a service that is expected to break the law.
fn find_counterexample<S: Service>(samples: Samples<S>) -> Counterexample {
    match samples.updates(3).random_histories(0).find_mistake() {
        Err(Failure::Mistake(found)) => found,
        other => panic!("{other:?}"),
    }
}

/// A broken service that stores each update's timestamp as a plain list. It ignores duplicates, and its value
/// depends on the number of timestamp entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Arrivals(BTreeMap<RequestId, Vec<u64>>);

impl Service for Arrivals {
    type Op = ();
    type Query = bool;
    type Answer = Vec<Option<Vec<u64>>>;

    fn apply(&mut self, update: AppliedUpdate<'_, ()>) {
        self.0.insert(update.id, update.ts.entries().map(|(_, n)| n).collect());
    }

    fn answer(&self, with_time: &bool) -> Self::Answer {
        self.0.values().map(|ts| with_time.then(|| ts.clone())).collect()
    }
}

#[test]
fn mistakes_with_stored_timestamps_are_named() {
    let found = |query| {
        find_counterexample(Samples::<Arrivals>::new().operations(|_| vec![()]).queries([query]))
            .mistake
    };

    assert_eq!([found(true), found(false)], [Mistake::Duplicate, Mistake::TimestampLength]);
}

/// A shared to-do list that assigns the state of an item directly, so the update that arrives last wins.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct TodoList(BTreeMap<RequestId, (String, bool)>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
enum TodoOp {
    Add(String),
    Check { item: RequestId, done: bool },
    Remove(RequestId),
}

impl Service for TodoList {
    type Op = TodoOp;
    type Query = ();
    type Answer = Vec<(String, bool)>;

    fn apply(&mut self, update: AppliedUpdate<'_, TodoOp>) {
        match update.op {
            TodoOp::Add(text) => drop(self.0.insert(update.id, (text.clone(), false))),
            TodoOp::Check { item, done } => {
                if let Some((_, checked)) = self.0.get_mut(item) {
                    *checked = *done;
                }
            }
            TodoOp::Remove(item) => drop(self.0.remove(item)),
        }
    }

    fn answer(&self, (): &()) -> Vec<(String, bool)> {
        self.0.values().cloned().collect()
    }
}

#[test]
fn counterexample_shows_operations_and_answers() {
    let changes = |item: &RequestId| {
        let check = |done| TodoOp::Check { item: *item, done };
        [check(true), check(false), TodoOp::Remove(*item)]
    };
    let operations = move |list: &TodoList| {
        list.0.keys().flat_map(changes).chain([TodoOp::Add("milk".into())]).collect()
    };

    let found =
        find_counterexample(Samples::<TodoList>::new().operations(operations).queries([()]));

    let expected = r#"concurrent updates do not commute

  a  Add("milk")   is fe0#0
  b  Check { item: fe0#0, done: true }   after a
  c  Check { item: fe0#0, done: false }   after a

  One replica applies a, b, c.
    () answers [("milk", false)]
  Another one applies a, c, b.
    () answers [("milk", true)]
  Their values first differ after {a, b, c}:
    TodoList({fe0#0: ("milk", false)})
    TodoList({fe0#0: ("milk", true)})

Remedy: "#;
    assert!(found.to_string().starts_with(expected), "{found}");
}

#[test]
fn concurrent_values_stay_until_a_client_has_seen_them() {
    let [nothing, ts0, ts1, both, ts2] =
        [[0, 0], [1, 0], [0, 1], [1, 1], [2, 1]].map(Timestamp::from_iter);
    let a = put("k", "a");
    let b = put("k", "b");
    let delete = StoreOp::Delete("k".into());
    let get = |map: &Store| map.answer(&StoreQuery::Lookup("k".into()));

    let mut map = Store::default();
    map.apply(AppliedUpdate { op: &b, id: id(1), prev: &nothing, ts: &ts1, time_ms: 0 });
    map.apply(AppliedUpdate { op: &a, id: id(0), prev: &nothing, ts: &ts0, time_ms: 0 });
    assert_eq!(get(&map), StoreAnswer::Values(vec!["a".into(), "b".into()]));

    let mut half = map.clone();
    half.apply(AppliedUpdate { op: &delete, id: id(2), prev: &ts0, ts: &ts2, time_ms: 0 });
    assert_eq!(get(&half), StoreAnswer::Values(vec!["b".into()]));

    map.apply(AppliedUpdate { op: &delete, id: id(2), prev: &both, ts: &ts2, time_ms: 0 });
    assert_eq!(map, Store::default(), "nothing is left, not even a tombstone");
}

#[test]
fn reply_is_hidden_until_its_post_arrives() {
    let [nothing, ts0, ts1] = [[0, 0], [1, 0], [0, 1]].map(Timestamp::from_iter);
    let post = Post::new("question");
    let reply = Post::reply(id(0), "answer");

    let mut board = BulletinBoard::default();
    board.apply(AppliedUpdate { op: &reply, id: id(1), prev: &nothing, ts: &ts1, time_ms: 0 });
    assert_eq!(board.answer(&()), []);

    board.apply(AppliedUpdate { op: &post, id: id(0), prev: &nothing, ts: &ts0, time_ms: 0 });
    let shown = board.answer(&());
    let texts: Vec<_> = shown.iter().map(|post| (post.depth, &*post.text)).collect();
    assert_eq!(texts, [(0, "question"), (1, "answer")]);
}

#[test]
fn compare_and_set_requires_the_expected_text() {
    let [nothing, ts0, ts1, both] = [[0, 0], [1, 0], [0, 1], [1, 1]].map(Timestamp::from_iter);
    let set = |expected: Option<&str>, value: Option<&str>| StoreOp::CompareAndSet {
        key: "k".into(),
        expected: expected.map(Into::into),
        value: value.map(Into::into),
    };
    let refused = StoreOp::Unexpected("k".into());
    let mut store = Store::default();
    let is_set = |store: &Store, so_far: &[StoreOp], op: &StoreOp| {
        let decided = store.decide(so_far, op);
        assert!(decided == *op || decided == refused);
        decided == *op
    };

    let create = set(None, Some("a"));
    let replace = set(Some("a"), Some("b"));
    assert!(is_set(&store, &[], &create) && !is_set(&store, &[], &replace));
    assert!(!is_set(&store, std::slice::from_ref(&create), &create), "the other one comes first");
    assert!(is_set(&store, &[create.clone(), refused.clone()], &replace));

    store.apply(AppliedUpdate { op: &create, id: id(0), prev: &nothing, ts: &ts0, time_ms: 0 });
    assert!(is_set(&store, &[], &replace) && !is_set(&store, &[], &create));

    store.apply(AppliedUpdate {
        op: &put("k", "c"),
        id: id(1),
        prev: &nothing,
        ts: &ts1,
        time_ms: 0,
    });
    assert!(!is_set(&store, &[], &replace), "the key has two texts");

    store.apply(AppliedUpdate {
        op: &set(None, None),
        id: id(2),
        prev: &both,
        ts: &both,
        time_ms: 0,
    });
    assert_eq!(store, Store::default());
}

#[test]
fn misspelt_compare_and_set_is_no_deletion() {
    let read = serde_json::from_str::<StoreOp>(r#"{"compare_and_set":{"key":"k","new":"b"}}"#);

    assert!(read.unwrap_err().to_string().contains("unknown field `new`"));
}

/// Applies the first update of a client, which has seen no other update.
fn apply_concurrently(store: &mut Store, client: u64, op: &StoreOp) {
    let [prev, ts] = [[0], [client]].map(Timestamp::from_iter);
    store.apply(AppliedUpdate { op, id: id(client), prev: &prev, ts: &ts, time_ms: 0 });
}

/// Reads what follows a cursor in the key `k`, in at most ten pages of one value each.
fn values_in_pages(store: &Store, start: Cursor) -> Vec<StoreValue> {
    let read = |after| {
        let query = ElementPage { key: "k".into(), after: Some(after), limit: Some(1) };
        let StoreAnswer::Elements(page) = store.answer(&StoreQuery::Elements(query)) else {
            panic!()
        };
        page
    };

    let pages = std::iter::successors(Some(read(start)), |page| page.next.clone().map(read));
    pages.take(10).flat_map(|page| page.values).collect()
}

#[test]
fn pages_have_each_concurrent_value_once() {
    let mut store = Store::default();

    apply_concurrently(&mut store, 1, &put("k", "a"));
    apply_concurrently(&mut store, 2, &put("k", "b"));

    assert_eq!(values_in_pages(&store, Cursor::before_values()), ["a".into(), "b".into()]);
}

#[test]
fn pages_of_a_counter_have_its_lasting_sum_once() {
    let add = |amount, ttl_ms| StoreOp::Add { key: "k".into(), amount, ttl_ms };
    let parts = |store: &Store| values_in_pages(store, Cursor::before_counter());
    let mut store = Store::with_smallest_steps();

    apply_concurrently(&mut store, 1, &add(1, Some(1_000)));
    assert_eq!(parts(&store), [StoreValue::Counter(1)]);

    apply_concurrently(&mut store, 2, &add(5, None));
    assert_eq!(parts(&store), [5, 1].map(StoreValue::Counter));

    // Two ticks let the lasting addition age, and the third one folds it.
    for (client, after_ms) in (3..).zip([FOLD_AFTER_MS, FOLD_AFTER_MS, 0]) {
        let tick = store.tick(&[Timeout { position: 0, after_ms }]).unwrap();
        apply_concurrently(&mut store, client, &tick);
        store.settled(&Timestamp::from_iter([client]));
    }
    assert_eq!(parts(&store), [5, 1].map(StoreValue::Counter));
}
