//! Tests the built-in key-value store: expiry, versions, conditions, batches and subscriptions. The tests
//! either apply updates directly to a `Store`, or use an in-memory cluster with virtual time.

use chinwag::{
    AppliedUpdate, ClientError, Keys, Recent, ReplicaId, RequestId, Route, Service, Timestamp,
    blocking::Client,
    crdt::{Expiring, Expiry},
    services::{
        BATCH_LEN_MAX, Blob, Condition, Item, Page, Store, StoreAnswer, StoreOp, StoreQuery,
        StoreValue, TTL_MS_MAX, Version,
    },
    subscription::{Since, SubscribeError, WatchCursor},
    testing::{Check, Cluster, Samples},
};
use chinwag_proto::service::validate;
use chinwag_service::store::Eviction;
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use serde::{Deserialize, Serialize};
use std::{assert_matches, collections::BTreeMap, time::Duration};

const SECOND: Duration = Duration::from_secs(1);

fn put(key: &str, value: &str) -> StoreOp {
    StoreOp::Put { key: key.into(), value: value.into() }
}

fn put_with_ttl(key: &str, value: &str, ttl_ms: u64) -> StoreOp {
    StoreOp::Write { key: key.into(), value: Blob::Text(value.into()), ttl_ms: Some(ttl_ms) }
}

fn insert(key: &str, element: &str) -> StoreOp {
    StoreOp::Insert { key: key.into(), element: element.into(), ttl_ms: None }
}

fn batch<const N: usize>(changes: [StoreOp; N]) -> StoreOp {
    StoreOp::Batch { conditions: Vec::new(), changes: changes.into() }
}

fn only_if(condition: Condition, change: StoreOp) -> StoreOp {
    StoreOp::Batch { conditions: vec![condition], changes: vec![change] }
}

fn texts(store: &Store, key: &str) -> Vec<String> {
    store.answer(&StoreQuery::Lookup(key.into())).texts().into_iter().map(Into::into).collect()
}

fn keys(store: &Store) -> Vec<String> {
    let StoreAnswer::Keys(keys) = store.answer(&StoreQuery::Keys(Page::default())) else {
        panic!()
    };
    keys
}

fn item(client: &Client<Store>, key: &str) -> Item {
    let StoreAnswer::Items(mut items) = client.query(StoreQuery::Read(vec![key.into()])).unwrap()
    else {
        panic!()
    };
    items.pop().unwrap()
}

/// Returns the store that results when one client applies these operations in sequence.
fn after(ops: &[StoreOp]) -> Store {
    let mut store = Store::default();
    for (number, op) in (0..).zip(ops) {
        apply(&mut store, op, [number, 0], [number + 1, 0]);
    }
    store
}

/// Applies an update with the dependencies `prev` and the timestamp `ts`.
fn apply(store: &mut Store, op: &StoreOp, prev: [u64; 2], ts: [u64; 2]) {
    let id = RequestId::in_model(ts[1], ts[0]);
    let [prev, ts] = [prev, ts].map(Timestamp::from_iter);
    store.apply(AppliedUpdate { op, id, prev: &prev, ts: &ts, time_ms: 0 });
}

/// Returns the time until no replica has any key.
fn time_until_empty(cluster: &Cluster<Store>, replicas: u16) -> Duration {
    let start = cluster.now();
    while (0..replicas).any(|replica| !keys(&cluster.value(replica)).is_empty()) {
        assert!(cluster.now() < start + SECOND * 60, "the keys do not expire");
        cluster.advance(SECOND / 20);
    }
    cluster.now() - start
}

#[test]
fn key_expires_after_its_time_and_soon() {
    for (replicas, delay_ms, late_max) in [(1, 1, 0.3), (3, 1, 0.3), (3, 150, 0.5)] {
        let cluster = Cluster::<Store>::new(replicas);
        cluster.set_delay(Duration::from_millis(delay_ms));

        cluster.client_at(0).update(put_with_ttl("ann", "here", 20_000)).unwrap();

        cluster.advance(SECOND * 19);
        let lifetime = 19.0 + time_until_empty(&cluster, replicas).as_secs_f64();
        assert!((20.0..20.0 + late_max).contains(&lifetime), "{lifetime} s at {delay_ms} ms");
    }
}

#[test]
fn last_member_expires_every_kind_of_value() {
    let cluster = Cluster::<Store>::new(3);
    cluster.crash(0);
    cluster.crash(1);

    let ttl_ms = Some(5_000);
    let writes = batch([
        put_with_ttl("text", "", 5_000),
        StoreOp::Add { key: "counter".into(), amount: 1, ttl_ms },
        StoreOp::Insert { key: "set".into(), element: "x".into(), ttl_ms },
        StoreOp::SetField { key: "map".into(), field: "x".into(), value: "y".into(), ttl_ms },
        StoreOp::Push { key: "list".into(), value: "x".into(), ttl_ms },
    ]);
    cluster.client_at(2).update(writes).unwrap();

    let counts = [4, 2].map(|seconds| {
        cluster.advance(SECOND * seconds);
        keys(&cluster.value(2)).len()
    });

    assert_eq!(counts, [5, 0]);
}

#[test]
fn value_that_expired_during_a_stop_is_not_served() {
    for replicas in [1, 2] {
        let cluster = Cluster::<Store>::new(replicas);
        let client = cluster.client_at(0);
        client.update(put_with_ttl("token", "ann", 5_000)).unwrap();
        (0..replicas).for_each(|replica| cluster.crash(replica));
        cluster.advance(SECOND * 6);

        (0..replicas).for_each(|replica| cluster.restart(replica));

        assert_eq!(
            client.query(StoreQuery::Keys(Page::default())).unwrap(),
            StoreAnswer::Keys(Vec::new())
        );
    }
}

#[test]
fn write_without_a_time_to_live_ends_the_expiry() {
    let cluster = Cluster::<Store>::new(3);
    let client = cluster.client();
    client.update(put_with_ttl("ann", "here", 5_000)).unwrap();
    cluster.advance(SECOND * 3);

    client.update(put("ann", "always")).unwrap();
    cluster.advance(SECOND * 10);

    assert_eq!(texts(&cluster.value(1), "ann"), ["always"]);
    assert_eq!(cluster.value(1).expiry(u64::MAX), None);
}

#[test]
fn concurrent_write_survives_the_expiry() {
    let cluster = Cluster::<Store>::new(3);
    cluster.isolate(2);
    cluster.client_at(0).update(put_with_ttl("door", "open", 1_000)).unwrap();
    cluster.client_at(2).update(put_with_ttl("door", "shut", 90_000)).unwrap();

    cluster.advance(SECOND * 40);
    cluster.heal();
    cluster.advance(SECOND * 20);

    assert_eq!([0, 1, 2].map(|replica| texts(&cluster.value(replica), "door")), [["shut"]; 3]);
}

#[test]
fn key_with_concurrent_texts_equals_neither() {
    let mut store = after(&[put("door", "open")]);
    apply(&mut store, &put("door", "shut"), [0, 0], [0, 1]);

    for text in ["open", "shut"] {
        let equals = Condition::Equals { key: "door".into(), value: text.into() };
        let decided = store.decide(&[], &only_if(equals, put("door", "ajar")));

        assert_eq!(decided, StoreOp::Unexpected("door".into()));
    }
}

#[test]
fn many_keys_expire_in_small_updates_without_a_pause() {
    let cluster = Cluster::<Store>::new(1);
    let client = cluster.client();
    for part in 0..2 {
        let changes =
            (0..BATCH_LEN_MAX).map(|key| put_with_ttl(&format!("{part}/{key}"), "", 3_000));
        client
            .update(StoreOp::Batch { conditions: Vec::new(), changes: changes.collect() })
            .unwrap();
    }

    cluster.advance(SECOND * 7 / 2);

    assert_eq!(keys(&cluster.value(0)).len(), 0);
}

#[test]
fn long_keys_make_small_expiries() {
    let writes: Vec<_> = (0..20).map(|key| put_with_ttl(&format!("{key:016000}"), "", 5)).collect();

    let expiry = after(&writes).expiry(5).unwrap();

    assert_eq!(Store::keys_of_update(&expiry).len(), 3);
}

#[test]
fn subscriber_gets_only_the_evictions_of_its_keys() {
    let eviction = |key: &str| Eviction { key: key.into(), position: 1 };

    let part = (Store::STORE_HOOKS.narrow)(
        &StoreOp::Evict(vec![eviction("own"), eviction("secret")]),
        &StoreQuery::Get("own".into()),
    );

    assert_eq!(part, Some(StoreOp::Evict(vec![eviction("own")])));
}

#[test]
fn batch_has_the_effect_of_its_changes_in_their_order() {
    let key = || String::from("k");
    let all = [
        put_with_ttl("k", "x", 5),
        StoreOp::Delete(key()),
        StoreOp::DeletePrefix(key()),
        insert("k", "x"),
        StoreOp::Remove { key: key(), element: "x".into() },
        StoreOp::Add { key: key(), amount: 1, ttl_ms: None },
        StoreOp::Push { key: key(), value: key(), ttl_ms: None },
    ];

    // The key has three concurrent values of different kinds, which the batch has seen, and one more set
    // element, which it has not seen.
    let mut start = Store::default();
    for (number, op) in (1..).zip([&all[3], &all[5], &all[0]]) {
        apply(&mut start, op, [0, 0], [number, 0]);
    }
    apply(&mut start, &insert("k", "unseen"), [0, 0], [0, 1]);

    for choice in 0..all.len().pow(4) {
        let changes =
            [0, 1, 2, 3].map(|place| all[choice / all.len().pow(place) % all.len()].clone());
        let [mut together, mut singly] = [start.clone(), start.clone()];

        apply(&mut together, &batch(changes.clone()), [3, 0], [4, 0]);
        for change in &changes {
            apply(&mut singly, change, [3, 0], [4, 0]);
        }

        assert_eq!(together, singly, "{changes:?}");
    }
}

#[test]
fn client_cannot_send_an_expiry_or_an_invalid_batch() {
    let expiry = after(&[put_with_ttl("a", "", 1)]).expiry(1).unwrap();
    let swap = StoreOp::CompareAndSet { key: "a".into(), expected: None, value: None };
    let many = vec![put("a", ""); BATCH_LEN_MAX + 1];
    let cases = [
        (expiry.clone(), "is a decision"),
        (batch([expiry]), "change 1 is an expiry"),
        (batch([put("a", ""), batch([])]), "change 2 of the batch is a batch"),
        (batch([swap]), "change 1 of the batch is a batch or an ordered update"),
        (batch([put_with_ttl("a", "", 0)]), "change 1 of the batch: the time to live is 0 ms"),
        (put_with_ttl("a", "", TTL_MS_MAX + 1), "allows 1 ms to ten years"),
        (StoreOp::Batch { conditions: Vec::new(), changes: many }, "has 1001 changes"),
        (batch([(); 17].map(|()| StoreOp::DeletePrefix(String::new()))), "17 deletions by prefix"),
    ];

    for (op, expected) in cases {
        let error = validate::<Store>(&op).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn version_changes_with_each_write_and_guards_an_update() {
    let cluster = Cluster::<Store>::new(3);
    let client = cluster.client();
    let versions =
        ["a", "b", "a"].map(|text| Version::from_write(client.update(put("k", text)).unwrap().id));
    let has = |version| Condition::Version { key: "k".into(), any_of: vec![version] };

    let read = item(&client, "k").version;
    let stale = client.update(only_if(has(versions[0]), put("k", "stale")));
    let current = client.update(only_if(has(versions[2]), put("k", "current")));

    assert_eq!(read, versions[2]);
    assert_matches!(stale, Err(ClientError::Declined(_)));
    assert_eq!(item(&client, "k").version, Version::from_write(current.unwrap().id));
}

#[test]
fn renewal_lets_no_second_update_use_its_version() {
    let cluster = Cluster::<Store>::new(1);
    let client = cluster.client();
    let renewal = || put_with_ttl("k", "same", 600_000);
    client.update(renewal()).unwrap();
    let has_version =
        Condition::Version { key: "k".into(), any_of: vec![item(&client, "k").version] };

    let [first, second] = [(); 2].map(|()| client.update(only_if(has_version.clone(), renewal())));

    assert_eq!(item(&client, "k").version, Version::from_write(first.unwrap().id));
    assert_matches!(second, Err(ClientError::Declined(_)));
}

#[test]
fn version_of_a_collection_names_its_elements() {
    let both = batch([insert("s", "x"), insert("s", "y")]);
    let version = |removed: &str| {
        let store =
            after(&[both.clone(), StoreOp::Remove { key: "s".into(), element: removed.into() }]);
        let StoreAnswer::Items(items) = store.answer(&StoreQuery::Read(vec!["s".into()])) else {
            panic!()
        };
        items[0].version
    };

    let [x, y, none] = ["x", "y", "z"].map(version);

    assert!(x != y && x != none && y != none);
}

#[test]
fn unconditional_write_that_the_leader_lacks_survives() {
    let cluster = Cluster::<Store>::new(3);
    cluster.isolate(2);

    cluster.client_at(2).update(put("k", "plain")).unwrap();
    cluster
        .client_at(0)
        .update(only_if(Condition::Absent("k".into()), put("k", "guarded")))
        .unwrap();
    cluster.heal();
    cluster.assert_converged();

    let guarded = Condition::Equals { key: "k".into(), value: "guarded".into() };
    assert_eq!(texts(&cluster.value(0), "k"), ["plain", "guarded"]);
    assert!(cluster.client().update(only_if(guarded, put("k", "next"))).is_err());
}

#[test]
fn conditions_see_earlier_updates_of_the_same_proposal() {
    let store = after(&[put("k", "old")]);
    let key = || String::from("k");
    let any_of = vec![Version::from_write(RequestId::in_model(0, 1))];
    let conditions = [
        Condition::Absent(key()),
        Condition::Present(key()),
        Condition::Equals { key: key(), value: "old".into() },
        Condition::Version { key: key(), any_of: any_of.clone() },
        Condition::NotVersion { key: key(), any_of },
    ];

    let cases = [
        (put("other", ""), [false, true, true, true, false]),
        (StoreOp::Unexpected(key()), [false, true, true, true, false]),
        (batch([StoreOp::Delete(key()), put("k", "old")]), [false, true, true, false, true]),
        (batch([insert("k", "old")]), [false, true, false, false, true]),
        (
            batch([put("k", "old"), StoreOp::DeletePrefix(String::new())]),
            [true, false, false, false, true],
        ),
    ];

    for (earlier, expected) in cases {
        let holds = conditions.clone().map(|condition| {
            let op = only_if(condition, put("done", ""));
            store.decide(std::slice::from_ref(&earlier), &op) == op
        });
        assert_eq!(holds, expected, "after {earlier:?}");
    }
}

#[test]
fn batch_is_ordered_only_with_conditions_and_needs_all() {
    let cluster = Cluster::<Store>::new(3);
    let changes = vec![put("a", "1"), put("b", "2")];
    let conditions = vec![Condition::Absent("a".into()), Condition::Present("b".into())];

    let guarded = cluster.client().update(StoreOp::Batch { conditions, changes: changes.clone() });
    cluster.isolate(2);
    cluster.client_at(2).update(StoreOp::Batch { conditions: Vec::new(), changes }).unwrap();

    assert!(guarded.unwrap_err().to_string().contains(r#"key "b" does not match"#));
    assert_eq!([0, 2].map(|replica| keys(&cluster.value(replica)).len()), [0, 2]);
}

#[test]
fn prefix_deletion_removes_only_the_seen_keys_with_the_prefix() {
    let mut store =
        after(&[put("a", ""), put_with_ttl("a/1", "", 9), insert("a/2", "x"), put("a0", "")]);
    apply(&mut store, &put("a/3", ""), [0, 0], [0, 1]);

    apply(&mut store, &StoreOp::DeletePrefix("a/".into()), [4, 0], [5, 0]);

    assert_eq!(keys(&store), ["a", "a/3", "a0"]);
    assert_eq!(store.expiry(u64::MAX), None);
}

#[test]
fn batches_and_prefix_deletions_commute() {
    check_batches_and_prefix_deletions(2, 5);
}

#[test]
#[ignore = "slow"]
fn batches_and_prefix_deletions_commute_in_longer_searches() {
    check_batches_and_prefix_deletions(3, 20);
}

fn check_batches_and_prefix_deletions(updates: usize, histories: u64) {
    let push = |value: &str| StoreOp::Push { key: "a/l".into(), value: value.into(), ttl_ms: None };
    let operations = vec![
        batch([put_with_ttl("a/1", "x", 5), insert("a/2", "x"), push("x"), push("y")]),
        batch([StoreOp::DeletePrefix("a/".into()), put("a/1", "y")]),
        only_if(Condition::Absent("a/1".into()), put("b", "z")),
    ];
    let scan = StoreQuery::Scan(Page::default());
    let samples = Samples::<Store>::new().operations(move |_| operations.clone());

    samples
        .queries([scan, StoreQuery::Read(vec!["a/2".into()])])
        .excluding_others()
        .updates(updates)
        .random_histories(histories)
        .check();
}

#[test]
fn pushes_of_a_batch_take_linear_work() {
    let allocations = |pushes| {
        let changes =
            vec![StoreOp::Push { key: "l".into(), value: String::new(), ttl_ms: None }; pushes];
        let op = StoreOp::Batch { conditions: Vec::new(), changes };
        let [prev, ts] = [[0, 0], [0, 1]].map(Timestamp::from_iter);
        let id = RequestId::in_model(0, 1);
        let duplicate = AppliedUpdate { op: &op, id, prev: &prev, ts: &ts, time_ms: 0 };
        let work = || after(std::slice::from_ref(&op)).merge_duplicate(duplicate);
        allocation_counter::measure(work).count_total
    };

    assert!(allocations(200) < 3 * allocations(100));
}

#[test]
fn subscriber_gets_only_its_part_of_each_update() {
    let cluster = Cluster::<Store>::new(3);
    let writer = cluster.client();
    let watcher = cluster.client();
    watcher.subscribe(&StoreQuery::Lookup("own/deep/a".into()), Since::Now).unwrap();
    watcher.next_notification(SECOND).unwrap().unwrap();
    let next = || {
        let notification = watcher.next_notification(SECOND * 9).unwrap().unwrap();
        notification.updates.iter().map(|update| StoreOp::clone(&update.op)).collect::<Vec<_>>()
    };

    writer
        .update(batch([put_with_ttl("own/deep/a", "", 1), put_with_ttl("secret", "", 1)]))
        .unwrap();
    let [written, expired] = [next(), next()];
    writer.update(StoreOp::DeletePrefix("own".into())).unwrap();

    assert_eq!(written, [batch([put_with_ttl("own/deep/a", "", 1)])]);
    let [expiry @ StoreOp::Expire(_)] = &expired[..] else { panic!("{expired:?}") };
    assert_eq!(Store::keys_of_update(expiry), [Keys::One("own/deep/a")]);
    assert_eq!(next(), [StoreOp::Delete("own/deep/a".into())]);
}

/// A subscriber that maintains a local copy of all keys with the prefix `p/`.
struct Watcher {
    client: Client<Store>,
    copy: BTreeMap<String, Item>,
    cursor: Option<WatchCursor>,
}

impl Watcher {
    fn new(cluster: &Cluster<Store>) -> Self {
        Self { client: cluster.client(), copy: BTreeMap::new(), cursor: None }
    }

    fn move_to(&mut self, replica: u16) {
        self.client.set_route(Route::Only(ReplicaId(replica)));
        let since = self.cursor.clone().map_or(Since::Now, Since::Cursor);
        self.client.subscribe(&StoreQuery::Changes("p/".into()), since).unwrap();
    }

    /// Applies at most this number of notifications, and returns how many have arrived.
    fn read(&mut self, count_max: usize) -> usize {
        let all = std::iter::from_fn(|| self.client.next_notification(SECOND / 4).unwrap());
        let apply = |notification: chinwag::subscription::Notification<Store>| {
            if let Some(StoreAnswer::Changes(changes)) = notification.answer {
                changes.apply_to(&mut self.copy);
            }
            self.cursor = Some(notification.cursor);
        };
        all.take(count_max).map(apply).count()
    }

    fn versions(&self) -> Vec<(&str, Version)> {
        versions(&self.copy)
    }
}

/// Gives the keys of a copy whose texts expire their `current` versions, because a renewal sends no event.
fn with_renewed_versions(
    copy: &BTreeMap<String, Item>,
    current: &BTreeMap<String, Item>,
) -> BTreeMap<String, Item> {
    let mut copy = copy.clone();
    for (key, item) in &mut copy {
        let expires = item.ttl_ms.is_some() || !item.earlier_ttls_ms.is_empty();
        if expires && let Some(current) = current.get(key) {
            item.version = current.version;
        }
    }
    copy
}

fn versions(items: &BTreeMap<String, Item>) -> Vec<(&str, Version)> {
    items.values().map(|item| (&item.key[..item.key.len().min(8)], item.version)).collect()
}

fn scan(store: &Store) -> BTreeMap<String, Item> {
    let mut all = BTreeMap::new();
    let mut next = Some(StoreQuery::Changes("p/".into()));
    while let Some(query) = next {
        let answer = store.answer(&query);
        next = query.next_page(&answer);
        let StoreAnswer::Items(items) = answer else { panic!("{answer:?}") };
        all.extend(items.into_iter().map(|item| (item.key.clone(), item)));
    }
    all
}

/// Returns a random write or deletion. Three of the large entries fill a page, and their keys are too long to
/// fit into the query of a poll.
fn random_change(random: &mut Xoshiro256PlusPlus) -> StoreOp {
    let large = |number: u8| format!("p/{}/{number}{}", number % 3, "k".repeat(2_000));
    let small = ["p/0/a", "p/2/z", "q"][random.random_range(0..3)];
    match random.random_range(0..16) {
        0..5 => put_with_ttl(small, "here", 600_000),
        5..8 => StoreOp::Delete(small.into()),
        8 => put_with_ttl(small, "soon gone", 1),
        9 => insert(small, "element"),
        10 => StoreOp::Delete(large(random.random_range(0..9))),
        11 | 12 => StoreOp::DeletePrefix(["p", "p/0/", "p/2"][random.random_range(0..3)].into()),
        _ => {
            let changes =
                (0..9).map(|number| put_with_ttl(&large(number), &"v".repeat(9_000), 600_000));
            StoreOp::Batch { conditions: Vec::new(), changes: changes.collect() }
        }
    }
}

#[test]
fn copy_of_a_prefix_equals_the_replica() {
    compare_copies(1);
}

#[test]
#[ignore = "slow"]
fn copy_of_a_prefix_equals_the_replica_in_more_runs() {
    compare_copies(4);
}

fn compare_copies(runs: u64) {
    let (mut compared, mut incomplete) = (0, 0);
    for seed in 0..runs {
        let random = &mut Xoshiro256PlusPlus::seed_from_u64(seed);
        let cluster = Cluster::<Store>::new(3);
        let writers = [0, 1, 2].map(|replica| cluster.client_at(replica));
        let mut watcher = Watcher::new(&cluster);
        watcher.move_to(0);

        for round in 0..40 {
            cluster.isolate(random.random_range(0..3));
            for _ in 0..3 {
                let writer = &writers[random.random_range(0..3)];
                writer.query(StoreQuery::Lookup("q".into())).unwrap();
                match writer.update(random_change(random)) {
                    Err(ClientError::Invalid(reason)) => assert!(reason.contains("another kind")),
                    result => drop(result.unwrap()),
                }
                watcher.read(random.random_range(0..2));
            }
            cluster.heal();
            cluster.advance(SECOND);

            if random.random_ratio(1, 5) {
                watcher.cursor = None;
            }
            let replica = random.random_range(0..3);
            watcher.move_to(replica);
            let before = scan(&cluster.value(replica));

            let count_max = if random.random_ratio(1, 3) { 1 } else { usize::MAX };
            let is_quiet = watcher.read(count_max) < count_max;

            let is_complete = watcher.cursor.as_ref().is_some_and(WatchCursor::is_complete);
            incomplete += u64::from(!is_complete);
            if is_quiet && before == scan(&cluster.value(replica)) {
                let copy = with_renewed_versions(&watcher.copy, &before);
                assert_eq!(versions(&copy), versions(&before), "seed {seed}, round {round}");
                assert!(is_complete && copy == before, "seed {seed}, round {round}");
                compared += 1;
            }
        }
    }

    assert!(
        compared > runs * 25 / 2 && incomplete >= runs,
        "{compared} comparisons, {incomplete} incomplete copies"
    );
}

#[test]
fn renewal_is_reported_after_a_concurrent_deletion() {
    let cluster = Cluster::<Store>::new(3);
    let [deleter, renewer] = [0, 1].map(|replica| cluster.client_at(replica));
    renewer.update(put_with_ttl("p/a", "here", 600_000)).unwrap();
    deleter.merge_token(&renewer.token()).unwrap();
    item(&deleter, "p/a");

    cluster.isolate(1);
    renewer.update(put_with_ttl("p/a", "here", 600_000)).unwrap();
    deleter.update(StoreOp::Delete("p/a".into())).unwrap();

    let mut watcher = Watcher::new(&cluster);
    watcher.move_to(0);
    watcher.read(1);

    cluster.heal();
    cluster.advance(SECOND * 5);
    watcher.move_to(1);
    watcher.read(usize::MAX);

    assert_eq!(Vec::from_iter(watcher.copy.keys()), ["p/a"]);
}

#[test]
fn renewal_changes_the_version_and_tells_no_subscriber() {
    let cluster = Cluster::<Store>::new(1);
    let writer = cluster.client();
    writer.update(put_with_ttl("p/a", "here", 60_000)).unwrap();

    let queries = [
        StoreQuery::Changes("p/".into()),
        StoreQuery::Lookup("p/a".into()),
        StoreQuery::Read(vec!["p/a".into()]),
    ];
    let mut watchers = queries.map(|query| {
        let watcher = cluster.client();
        watcher.subscribe(&query, Since::Now).unwrap();
        watcher.next_notification(SECOND).unwrap().unwrap();
        watcher
    });

    let mut after = |op| {
        let before = item(&writer, "p/a").version;
        writer.update(op).unwrap();
        let told = watchers
            .each_mut()
            .map(|watcher| watcher.next_notification(SECOND * 2).unwrap().is_some());
        (item(&writer, "p/a").version != before, told)
    };

    assert_eq!(after(put_with_ttl("p/a", "here", 60_000)), (true, [false; 3]));
    assert_eq!(
        after(batch([put_with_ttl("p/a", "here", 60_000), put("q", "")])),
        (true, [false; 3])
    );
    assert_eq!(after(put_with_ttl("p/a", "here", 70_000)), (true, [true; 3]));
    assert_eq!(after(put_with_ttl("p/a", "away", 70_000)), (true, [true; 3]));

    let lock =
        || StoreOp::Lock { key: "p/a".into(), holder: "ann".into(), ttl_ms: 60_000, fence: None };
    assert_eq!([after(lock()), after(lock())], [(true, [true; 3]), (true, [false; 3])]);
}

#[test]
fn changes_beyond_one_answer_arrive_in_pages() {
    let cluster = Cluster::<Store>::new(1);
    let writer = cluster.client();
    let mut watcher = Watcher::new(&cluster);
    watcher.move_to(0);
    watcher.read(1);

    for number in 0..5 {
        writer.update(put(&format!("p/{number}"), &"v".repeat(999_999))).unwrap();
    }

    assert_eq!(watcher.read(usize::MAX), 5);
    assert!(watcher.copy == scan(&cluster.value(0)), "{:?}", watcher.versions());
}

#[test]
fn page_grows_with_the_changes_that_it_brings() {
    let cluster = Cluster::<Store>::new(1);
    let writer = cluster.client();
    for number in 0..6 {
        writer.update(put(&format!("p/{number}"), &"v".repeat(40_000))).unwrap();
    }
    let mut watcher = Watcher::new(&cluster);
    watcher.move_to(0);
    watcher.read(1);

    writer.update(put("p/0", &"v".repeat(400_000))).unwrap();
    watcher.move_to(0);

    assert_eq!(watcher.read(usize::MAX), 1);
    assert!(watcher.copy == scan(&cluster.value(0)), "{:?}", watcher.versions());
}

#[test]
fn next_page_brings_the_changes_of_earlier_pages() {
    let cluster = Cluster::<Store>::new(1);
    let writer = cluster.client();
    let large = "v".repeat(40_000);
    writer
        .update(batch([put("p/a", ""), put("p/b", &large), put("p/c", &large), put("p/d", "")]))
        .unwrap();

    let mut watcher = Watcher::new(&cluster);
    watcher.move_to(0);
    watcher.read(1);

    writer
        .update(batch([StoreOp::Delete("p/a".into()), put("p/b", "new"), put("p/d", "new")]))
        .unwrap();
    watcher.move_to(0);

    assert_eq!(watcher.read(usize::MAX), 2);
    assert_eq!(watcher.versions(), versions(&scan(&cluster.value(0))));
}

#[test]
fn subscription_to_a_page_is_refused() {
    let client = Cluster::<Store>::new(1).client();

    for query in [StoreQuery::Keys, StoreQuery::Entries, StoreQuery::Scan] {
        let result = client.subscribe(&query(Page::default()), Since::Now);

        assert_matches!(result, Err(SubscribeError::Invalid(_)));
    }
}

#[test]
fn keys_intersect_as_sets_do() {
    let cases = [
        (Keys::One("a"), Keys::One("ab"), None),
        (Keys::One("a"), Keys::Prefix("ab"), None),
        (Keys::One("a"), Keys::Prefix("a"), Some(Keys::One("a"))),
        (Keys::Prefix("a"), Keys::Prefix("ab"), Some(Keys::Prefix("ab"))),
        (Keys::Prefix("a"), Keys::Prefix("b"), None),
    ];

    for (one, other, expected) in cases {
        assert_eq!([one.intersection(other), other.intersection(one)], [expected; 2]);
    }
}

#[test]
fn read_has_each_present_key_once_and_bytes_as_base64() {
    let bytes =
        StoreOp::Write { key: "b".into(), value: Blob::Bytes(vec![0, 255]), ttl_ms: Some(9) };
    let store = after(&[bytes, put("a", "")]);

    let answer = store.answer(&StoreQuery::Read(["b", "none", "a", "b"].map(Into::into).into()));

    let StoreAnswer::Items(items) = answer else { panic!() };
    let found: Vec<_> =
        items.iter().map(|item| (&item.key[..], &item.values[0], item.ttl_ms)).collect();
    assert_eq!(found, [("a", &"".into(), None), ("b", &StoreValue::Bytes(vec![0, 255]), Some(9))]);
    assert_eq!(serde_json::to_string(found[1].1).unwrap(), r#"{"bytes":"AP8="}"#);
}

#[test]
fn read_of_too_many_keys_is_not_sent() {
    let client = Cluster::<Store>::new(1).client();
    let read = |keys| client.query(StoreQuery::Read(vec![String::new(); keys]));

    assert!(read(BATCH_LEN_MAX).is_ok());
    assert_matches!(read(BATCH_LEN_MAX + 1), Err(ClientError::UnencodableRequest(_)));
}

/// A user-defined service with expiring entries, keyed by floor. Its `expiry` panics while floor 13 is
/// called.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Lifts(Expiring<bool, i32>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum LiftOp {
    Call(i32, Option<u64>),
    Cancel(i32),
    Expire(Expiry<i32>),
}

impl Service for Lifts {
    type Op = LiftOp;
    type Query = ();
    type Answer = Vec<i32>;

    fn apply(&mut self, update: AppliedUpdate<'_, LiftOp>) {
        match update.op {
            LiftOp::Call(floor, ttl_ms) => self.0.set(update, *floor, true, *ttl_ms),
            LiftOp::Cancel(floor) => self.0.remove(update, floor),
            LiftOp::Expire(expiry) => self.0.expire(update, expiry),
        }
    }

    chinwag::data_fields!(0);

    fn expiry(&self, now_ms: u64) -> Option<LiftOp> {
        assert!(self.0.get(&13).is_none(), "a panic in `expiry`");
        self.0.expiry(now_ms).map(LiftOp::Expire)
    }

    fn is_decision(op: &LiftOp) -> bool {
        matches!(op, LiftOp::Expire(_))
    }

    fn answer(&self, (): &()) -> Vec<i32> {
        self.0.range(..).map(|(floor, _)| floor).collect()
    }
}

#[test]
fn entries_of_another_service_expire_after_a_panic() {
    let cluster = Cluster::<Lifts>::new(3);
    let client = cluster.client();
    for (floor, ttl_ms) in [(13, None), (-2, Some(0)), (1, Some(60_000)), (2, None), (3, Some(900))]
    {
        client.update(LiftOp::Call(floor, ttl_ms)).unwrap();
    }

    cluster.advance(SECOND * 5);
    let during_panics = client.query(()).unwrap();
    client.update(LiftOp::Cancel(13)).unwrap();
    cluster.advance(SECOND * 5);

    assert_eq!(during_panics, [-2, 1, 2, 3, 13]);
    assert_eq!(client.query(()).unwrap(), [1, 2]);
}

#[test]
fn expiring_map_tells_which_entries_are_overdue_and_recent() {
    let mut lifts = Lifts::default();
    for (floor, time_ms, ttl_ms) in [(1, 499, 100), (2, 500, 100), (3, 500, 900)] {
        let op = &LiftOp::Call(floor, Some(ttl_ms));
        let [prev, ts] = &[0, floor as u64].map(|number| Timestamp::from_iter([number]));
        lifts.apply(AppliedUpdate {
            op,
            id: RequestId::in_model(0, floor as u64),
            prev,
            ts,
            time_ms,
        });
    }

    let overdue = [1, 2, 3, 4].map(|floor| lifts.0.is_overdue(&floor, 1_000));
    let expiry = lifts.0.recent_expiry(Recent {
        written_from_ms: 500,
        ttl_ms_max: 0,
        deadlines_from_ms: 500,
        now_ms: 1_000,
    });

    assert_eq!(overdue, [true, true, false, false]);
    assert_eq!(expiry, Some(Expiry { now_ms: 1_000, expired: vec![2] }));
}

#[test]
fn expiring_map_passes_the_check() {
    let operations =
        |_: &Lifts| vec![LiftOp::Call(1, Some(5)), LiftOp::Call(1, None), LiftOp::Cancel(1)];

    Samples::<Lifts>::new()
        .operations(operations)
        .queries([()])
        .updates(3)
        .random_histories(20)
        .check();
}

#[test]
fn get_returns_the_same_value_in_each_order_of_concurrent_writes() {
    for loser in [put("k", "loser"), insert("k", "loser")] {
        let writes = [(loser, [1, 0]), (put("k", "winner"), [0, 1])];
        for order in [[0, 1], [1, 0]] {
            let mut store = Store::default();
            for (op, ts) in order.map(|index| &writes[index]) {
                apply(&mut store, op, [0, 0], *ts);
            }

            let get = |key: &str| store.answer(&StoreQuery::Get(key.into()));
            assert_eq!(get("k"), StoreAnswer::Value(Some("winner".into())));
            assert_eq!(get("absent"), StoreAnswer::Value(None));
        }
    }
}

#[test]
fn get_of_a_lock_returns_its_holder() {
    let join = |holder: &str, fence| StoreOp::Lock {
        key: "k".into(),
        holder: holder.into(),
        ttl_ms: 1,
        fence: Some(fence),
    };

    let store = after(&[join("ann", 1), join("bob", 2)]);

    assert_eq!(store.answer(&StoreQuery::Get("k".into())).texts(), ["ann"]);
}

#[test]
fn shortened_answer_keeps_the_latest_of_concurrent_values() {
    let mut store = Store::default();
    apply(&mut store, &put("k", &"x".repeat(50_000)), [0, 0], [1, 0]);
    apply(&mut store, &put("k", "latest"), [0, 0], [0, 1]);

    let answer = (Store::STORE_HOOKS.shortened)(&store.answer(&StoreQuery::Read(vec!["k".into()])));

    let Some(StoreAnswer::Items(items)) = answer else { panic!("{answer:?}") };
    assert_eq!(items[0].values, [StoreValue::TooLarge(50_000), "latest".into()]);
}

#[test]
fn huge_collection_hides_no_text_of_the_same_read() {
    let field = |number: usize| StoreOp::SetField {
        key: "a".into(),
        field: number.to_string(),
        value: "x".repeat(1 << 20),
        ttl_ms: None,
    };
    let store = after(&(0..33).map(field).chain([put("b", "text")]).collect::<Vec<_>>());

    let answer = store.answer(&StoreQuery::Read(vec!["a".into(), "b".into()]));

    let StoreAnswer::Items(items) = answer else { panic!("{answer:?}") };
    assert_eq!(items[1].values, ["text".into()]);
}
