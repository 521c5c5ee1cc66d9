//! Tests that a request to the store has the effect that its caller has asked for, or fails and has none.

use chinwag::{
    ClientError, ReplicaId, Route,
    blocking::Client,
    services::{
        Condition, Cursor, Direction, ElementPage, ReadContext, Store, StoreAnswer, StoreOp,
        StoreQuery, StoreValue,
    },
    subscription::Since,
    testing::Cluster,
};
use std::{assert_matches, time::Duration};

const KEY: &str = "k";
const SECOND: Duration = Duration::from_secs(1);

fn put(value: &str) -> StoreOp {
    StoreOp::Put { key: KEY.into(), value: value.into() }
}

fn add(amount: i64) -> StoreOp {
    StoreOp::Add { key: KEY.into(), amount, ttl_ms: None }
}

fn insert() -> StoreOp {
    StoreOp::Insert { key: KEY.into(), element: "e".into(), ttl_ms: None }
}

fn delete() -> StoreOp {
    StoreOp::Delete(KEY.into())
}

fn batch(changes: impl Into<Vec<StoreOp>>) -> StoreOp {
    StoreOp::Batch { conditions: Vec::new(), changes: changes.into() }
}

fn read(client: &Client<Store>) -> (Vec<StoreValue>, ReadContext) {
    match client.query_with_context(StoreQuery::Lookup(KEY.into())).unwrap() {
        (StoreAnswer::Values(values), context) => (values, context),
        other => panic!("{other:?}"),
    }
}

/// Returns the values on which all replicas agree in the end.
fn final_values(cluster: &Cluster<Store>) -> Vec<StoreValue> {
    cluster.heal();
    cluster.advance(10 * SECOND);
    cluster.assert_converged();
    read(&cluster.client()).0
}

#[track_caller]
fn assert_invalid<T: std::fmt::Debug>(result: Result<T, ClientError>, cause: &str) {
    assert_matches!(&result, Err(ClientError::Invalid(reason)) if reason.contains(cause));
}

#[test]
fn collection_write_destroys_no_other_kind() {
    let cluster = Cluster::<Store>::new(1);
    let client = cluster.client();
    let collections = [
        add(1),
        insert(),
        StoreOp::SetField { key: KEY.into(), field: "f".into(), value: "v".into(), ttl_ms: None },
        StoreOp::Push { key: KEY.into(), value: "v".into(), ttl_ms: None },
    ];
    let lock =
        StoreOp::Lock { key: KEY.into(), holder: "ann".into(), ttl_ms: 600_000, fence: None };

    for first in collections.iter().chain([&put("100"), &lock]) {
        for second in collections.iter().filter(|second| *second != first) {
            client.update(delete()).unwrap();
            client.update(first.clone()).unwrap();
            let before = read(&client).0;

            assert_invalid(client.update(second.clone()), "key \"k\" has another kind of value");
            assert_invalid(
                client.update(batch([second.clone(), StoreOp::Delete("other".into())])),
                "kind",
            );
            let conditional = client.update(second.clone().only_if(Condition::Present(KEY.into())));

            assert_matches!(conditional, Err(ClientError::Declined(reason)) if reason.contains("kind"));
            assert_eq!(read(&client).0, before);
        }
    }
}

#[test]
fn refused_batch_names_only_the_key_at_fault() {
    let cluster = Cluster::<Store>::new(1);
    let client = cluster.client();
    let long = "\u{1b}".repeat(16 << 10);
    let add_to = |key: &str| StoreOp::Add { key: key.into(), amount: 1, ttl_ms: None };

    for (key, named) in [(KEY, r#""k""#.into()), (&long, format!("{:?}...", &long[..200]))] {
        client.update(StoreOp::Put { key: key.into(), value: "100".into() }).unwrap();
        let others = (1..=6).map(|number| add_to(&number.to_string()));
        let changes: Vec<_> = others.chain([StoreOp::Delete("old".into()), add_to(key)]).collect();

        let error = client.update(batch(changes)).unwrap_err();

        let cause = "has another kind of value. Delete it first, or use another key";
        assert_eq!(
            error.to_string(),
            format!("invalid operation, without effect: key {named} {cause}")
        );
    }
}

/// Returns one write of each kind of value, with the name of the kind.
fn writes() -> [(&'static str, StoreOp); 5] {
    let field =
        StoreOp::SetField { key: KEY.into(), field: "e".into(), value: "v".into(), ttl_ms: None };
    let push = StoreOp::Push { key: KEY.into(), value: "e".into(), ttl_ms: None };
    [("text", put("e")), ("counter", add(1)), ("set", insert()), ("map", field), ("list", push)]
}

fn remove() -> StoreOp {
    StoreOp::Remove { key: KEY.into(), element: "e".into() }
}

#[test]
fn removal_from_another_kind_fails() {
    let cluster = Cluster::<Store>::new(1);
    let client = cluster.client();
    client.update(writes()[4].1.clone()).unwrap();
    let [StoreValue::List(items)] = &read(&client).0[..] else { panic!("no list") };
    let removals = [
        ("set", remove()),
        ("map", StoreOp::DeleteField { key: KEY.into(), field: "e".into() }),
        ("list", StoreOp::Pull { key: KEY.into(), place: items[0].0.clone().into() }),
    ];

    for (wanted, removal) in removals {
        client.update(delete()).unwrap();
        client.update(removal.clone()).unwrap();

        for (kind, write) in writes() {
            client.update(batch([delete(), write.clone()])).unwrap();
            let results = [
                removal.clone(),
                removal.clone().only_if(Condition::Absent("other".into())),
                batch([delete(), write, removal.clone()]),
            ]
            .map(|op| client.update(op).err().map(|error| error.to_string()));

            let cause = format!("key \"k\" has another kind of value than a {wanted}");
            let causes = [&cause, &cause, "change 3 of the batch does not fit key \"k\""];
            let fails =
                [0, 1, 2].map(|at| results[at].as_ref().map(|text| text.contains(causes[at])));
            assert_eq!(
                fails,
                [(kind != wanted).then_some(true); 3],
                "{wanted}, {kind}: {results:?}"
            );
        }
    }
}

#[test]
fn key_with_two_kinds_has_the_elements_of_each() {
    let cluster = Cluster::<Store>::new(1);
    let client = cluster.client();
    client.update(put("100")).unwrap();
    client.update(insert().with_context(ReadContext::default())).unwrap();

    assert!(!client.contains(KEY, "other").unwrap());
    client.update(remove()).unwrap();

    assert_eq!(read(&client).0, ["100".into()]);
}

#[test]
fn removal_does_not_wait_for_its_dependencies() {
    let cluster = Cluster::<Store>::new(3);
    cluster.client().update(put("100")).unwrap();
    cluster.advance(5 * SECOND);
    cluster.isolate(0);
    let client = cluster.client_at(0);
    client.update(batch([delete(), insert()])).unwrap();
    let moved =
        Client::<Store>::builder(&cluster.config()).token(client.token()).connect().unwrap();
    moved.set_route(Route::Only(ReplicaId(1)));

    moved.update(remove()).unwrap();

    assert_eq!(final_values(&cluster), []);
}

#[test]
fn query_for_elements_of_another_kind_fails() {
    let cluster = Cluster::<Store>::new(1);
    let client = cluster.client();
    let page = || ElementPage { key: KEY.into(), ..ElementPage::default() };
    let ask = || {
        let results = [
            client.length(KEY).map(drop),
            client.elements(page(), Direction::Forward).map(drop),
            client.elements(page(), Direction::Backward).map(drop),
            client.contains(KEY, "e").map(drop),
            client.get_field(KEY, "e").map(drop),
        ];
        results.map(|result| match result {
            Ok(()) => '+',
            Err(ClientError::Invalid(reason)) if reason.contains("another kind") => '-',
            Err(error) => panic!("{error}"),
        })
    };
    assert_eq!(String::from_iter(ask()), "+++++");

    let served = writes().map(|(kind, write)| {
        client.update(batch([delete(), write])).unwrap();
        format!("{kind} {}", String::from_iter(ask()))
    });

    assert_eq!(served, ["text -----", "counter -----", "set ++++-", "map +++-+", "list +++--"]);
}

#[test]
fn page_of_additions_or_concurrent_values_suits_any_kind() {
    let cluster = Cluster::<Store>::new(1);
    let client = cluster.client();

    for (write, after) in
        [(put("100"), Cursor::before_counter()), (add(1), Cursor::before_values())]
    {
        client.update(batch([delete(), write])).unwrap();
        let page = ElementPage { key: KEY.into(), after: Some(after), limit: None };

        let answer = client.query(StoreQuery::Elements(page));

        assert_matches!(answer, Ok(StoreAnswer::Elements(found)) if found.total == 0);
    }
}

#[test]
fn next_member_judges_a_query_after_its_dependencies() {
    let cluster = Cluster::<Store>::new(3);
    cluster.set_delay(SECOND / 20);
    let client = cluster.client_at(0);

    client.update(put("100")).unwrap();
    client.set_route(Route::Only(ReplicaId(1)));
    assert_invalid(client.length(KEY), "another kind");

    client.update(batch([delete(), insert()])).unwrap();
    client.set_route(Route::Only(ReplicaId(2)));
    assert_eq!(client.length(KEY).unwrap(), 1);
}

#[test]
fn watch_of_a_length_fails_when_the_kind_changes() {
    let cluster = Cluster::<Store>::new(1);
    let [writer, watcher] = [(); 2].map(|()| cluster.client());
    writer.update(insert()).unwrap();
    watcher.subscribe(&StoreQuery::Length(KEY.into()), Since::Now).unwrap();
    watcher.next_notification(SECOND).unwrap().unwrap();

    writer.update(put("100")).unwrap();

    assert_invalid(watcher.next_notification(SECOND), "key \"k\" has another kind of value");
}

#[test]
fn batch_changes_a_kind_only_after_a_deletion() {
    let cluster = Cluster::<Store>::new(1);
    let client = cluster.client();

    assert_invalid(client.update(batch([put("100"), add(1)])), "change 2 of the batch");
    for deletion in [delete(), StoreOp::DeletePrefix(KEY.into()), StoreOp::DeleteAll] {
        client.update(put("100")).unwrap();
        client.update(batch([deletion.clone(), add(1), add(2)])).unwrap();
        client.update(batch([add(1), put("100"), deletion, add(4)])).unwrap();

        assert_eq!(read(&client).0, [StoreValue::Counter(4)]);
    }
}

#[test]
fn deletion_of_another_prefix_excuses_no_kind() {
    let cluster = Cluster::<Store>::new(1);
    let client = cluster.client();
    let other = || StoreOp::DeletePrefix("other".into());
    client.update(put("100")).unwrap();

    assert_invalid(client.update(batch([other(), add(1)])), "another kind");
    assert_invalid(client.update(batch([put("5"), other(), add(1)])), "change 3 of the batch");
    assert_eq!(read(&client).0, ["100".into()]);
}

#[test]
fn false_condition_on_the_empty_key_blames_no_member() {
    let cluster = Cluster::<Store>::new(1);
    let client = cluster.client();
    let put = || StoreOp::Put { key: String::new(), value: "text".into() };
    client.update(put()).unwrap();

    let result = client.update(put().only_if(Condition::Absent(String::new())));

    let error = result.unwrap_err().to_string();
    assert!(error.contains("key \"\" does not match the condition"), "{error}");
}

#[test]
fn declined_batch_names_its_one_cause() {
    let cluster = Cluster::<Store>::new(3);
    let client = cluster.client_at(1);
    client.update(put("100")).unwrap();

    for (condition, key, cause) in [
        (Condition::Present("other".into()), "other", "does not match the condition"),
        (Condition::Absent("other".into()), KEY, "has another kind"),
        (Condition::Absent(KEY.into()), KEY, "does not match the condition"),
        (Condition::Present(KEY.into()), KEY, "has another kind"),
    ] {
        let result = client.update(add(1).only_if(condition));

        let Err(ClientError::Declined(decline)) = result else { panic!("{result:?}") };
        assert!(decline.starts_with(&format!("key {key:?} {cause}")), "{decline}");
        assert_eq!(decline.key(), Some(key));
    }
}

#[test]
fn write_with_an_empty_context_stands_beside_another_kind() {
    let cluster = Cluster::<Store>::new(1);
    let client = cluster.client();
    client.update(put("100")).unwrap();

    client.update(add(1).with_context(ReadContext::default())).unwrap();

    assert_eq!(read(&client).0, [StoreValue::Counter(1), "100".into()]);
}

#[test]
fn next_member_judges_a_write_after_its_dependencies() {
    let cluster = Cluster::<Store>::new(3);
    cluster.set_delay(SECOND / 20);
    let client = cluster.client_at(0);

    client.update(put("100")).unwrap();
    client.set_route(Route::Only(ReplicaId(1)));
    assert_invalid(client.update(add(1)), "another kind");

    client.update(delete()).unwrap();
    client.set_route(Route::Only(ReplicaId(2)));
    let began = cluster.now();
    client.update(add(1)).unwrap();

    assert!(cluster.now() - began < SECOND / 5, "it takes one pull, and no retry");
    assert_eq!(final_values(&cluster), [StoreValue::Counter(1)]);
}

#[test]
fn write_that_waits_in_vain_has_no_effect() {
    let cluster = Cluster::<Store>::new(3);
    cluster.isolate(0);
    let client = cluster.client_at(0);
    client.update(put("100")).unwrap();
    let moved =
        Client::<Store>::builder(&cluster.config()).token(client.token()).connect().unwrap();
    moved.set_route(Route::Only(ReplicaId(1)));

    let result = moved.update(add(1));

    assert_matches!(result, Err(ClientError::DependencyUnavailable(_)));
    assert_eq!(final_values(&cluster), ["100".into()]);
}

#[test]
fn refusal_speaks_for_one_copy() {
    let cluster = Cluster::<Store>::new(2);
    let mut config = cluster.config();
    config.client.update_copies = 2;
    let client = Client::<Store>::connect(&config).unwrap();
    client.update(put("100")).unwrap();

    assert_invalid(client.update(add(1)), "another kind");
    cluster.crash(1);
    let result = client.update(add(1));

    assert_matches!(result, Err(ClientError::OutcomeUnknown { .. }));
    assert_matches!(client.flush(), Err(ClientError::OutcomeUnknown { .. }));
    client.flush().unwrap();
}

#[test]
fn context_of_another_session_replaces_what_it_has_read() {
    let cluster = Cluster::<Store>::new(3);
    cluster.set_delay(SECOND / 20);
    let [writer, other] = [0, 1].map(|at| cluster.client_at(at));
    other.update(put("first")).unwrap();

    for number in 0..5 {
        writer.catch_up().unwrap();
        writer.update(put(&number.to_string())).unwrap();
        other.update(delete().with_context(read(&writer).1)).unwrap();

        assert_eq!(read(&other).0, []);
    }
}

#[test]
fn context_that_no_reachable_member_has_fails_without_effect() {
    let cluster = Cluster::<Store>::new(3);
    cluster.isolate(0);
    let [writer, other] = [0, 1].map(|at| cluster.client_at(at));
    writer.update(put("lonely")).unwrap();

    for context in [read(&writer).1, "0.9.9.9.9.9".parse().unwrap()] {
        let op = put("lost").with_context(context);
        for error in [other.update(op.clone()).unwrap_err(), other.post(op).unwrap_err()] {
            assert_matches!(error, ClientError::DependencyUnavailable(_));
            let text = error.to_string();
            assert!(text.contains("the context ") && text.ends_with("the key again"), "{text}");
        }
    }

    other.update(StoreOp::Delete("other".into())).unwrap();
    assert_eq!(final_values(&cluster), ["lonely".into()]);
}

/// Adds 200 to the counter, reads it, and adds another 5.
fn context_of_a_busy_counter(client: &Client<Store>) -> ReadContext {
    for _ in 0..200 {
        client.update(add(1)).unwrap();
    }
    let context = read(client).1;
    client.update(add(5)).unwrap();
    context
}

#[test]
fn late_deletion_of_a_counter_is_refused() {
    let cluster = Cluster::<Store>::new(3);
    let client = cluster.client_at(1);
    let context = context_of_a_busy_counter(&client);

    cluster.advance(155 * SECOND);
    for op in [delete(), put("0"), StoreOp::DeleteAll] {
        assert_invalid(client.update(op.with_context(context.clone())), "add the negative amount");
    }
    client
        .update(batch([add(1), StoreOp::Delete("other".into())]).with_context(context.clone()))
        .unwrap();
    cluster.isolate(1);
    cluster.restart(1);
    cluster.advance(10 * SECOND);
    assert_invalid(client.update(delete().with_context(context)), "Read it again");
    client.update(delete()).unwrap();

    assert_eq!(final_values(&cluster), []);
}

#[test]
fn absent_member_deletes_exactly_what_it_has_seen() {
    let cluster = Cluster::<Store>::new(3);
    let client = cluster.client_at(0);
    let context = context_of_a_busy_counter(&client);
    cluster.advance(SECOND);

    cluster.isolate(2);
    cluster.advance(230 * SECOND);
    cluster.client_at(2).update(delete().with_context(context)).unwrap();

    assert_eq!(final_values(&cluster), [StoreValue::Counter(5)]);
}

#[test]
fn flush_reports_an_update_that_was_declined_later() {
    for is_declined_before_the_flush in [false, true] {
        let cluster = Cluster::<Store>::new(3);
        let client = cluster.client_at(0);
        client.update(put("taken")).unwrap();
        cluster.isolate(0);
        let unknown = client.update(put("mine").only_if(Condition::Absent(KEY.into())));
        assert_matches!(unknown, Err(ClientError::OutcomeUnknown { .. }));

        cluster.heal();
        cluster.advance(5 * SECOND);
        if is_declined_before_the_flush {
            client.post(StoreOp::Delete("other".into())).unwrap();
        }

        assert_matches!(client.flush(), Err(ClientError::Declined(_)));
        client.flush().unwrap();
    }
}

#[test]
fn true_condition_holds_behind_a_removal_in_its_round() {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.unwrap().block_on(async {
        let cluster = Cluster::<Store>::new(3);
        cluster.set_delay(SECOND / 20);
        let client = cluster.async_client().await;
        client.update(insert()).await.unwrap();

        let remove = StoreOp::Remove { key: KEY.into(), element: "absent".into() };
        let update = || client.update(remove.clone().only_if(Condition::Present(KEY.into())));
        let results = tokio::join!(update(), update(), update(), update());

        assert_matches!(results, (Ok(_), Ok(_), Ok(_), Ok(_)));
    });
}

#[test]
fn emptied_set_suits_another_kind_in_the_same_round() {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.unwrap().block_on(async {
        for next in [add(1), StoreOp::DeleteField { key: KEY.into(), field: "e".into() }] {
            let cluster = Cluster::<Store>::new(3);
            cluster.set_delay(SECOND / 20);
            let client = cluster.async_client().await;
            client.update(insert()).await.unwrap();
            let ordered =
                |op: StoreOp| client.update(op.only_if(Condition::Absent("other".into())));
            ordered(insert()).await.unwrap();

            // The first update occupies the leader, so that the other two wait for the same round.
            let first = StoreOp::Delete("unrelated".into());
            let results = tokio::join!(ordered(first), ordered(remove()), ordered(next));

            assert_matches!(results, (Ok(_), Ok(_), Ok(_)));
        }
    });
}
