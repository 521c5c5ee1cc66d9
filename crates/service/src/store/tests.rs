//! Tests of the store's rows, pages and limits. `crates/service/tests/laws.rs` checks that its updates
//! commute.

use super::*;
use chinwag_proto::{
    causal::{ClientId, ReplicaId, Serial},
    service::Admittance,
    storage::{EncodedRows, Rows},
};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use std::{
    assert_matches,
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

#[test]
fn long_list_of_keys_comes_in_pages() {
    let mut store = Store::default();
    let nothing = Timestamp::zero(1);
    let key = |number| format!("{}{number:05}", if number < 9_000 { "a" } else { "b" });
    for number in 0..10_000 {
        let serial = Serial { incarnation: 0, number };
        let id = RequestId { client: ClientId(0), serial };
        let op = StoreOp::Put { key: key(number), value: String::new() };
        let ts = Timestamp::from_iter([number + 1]);
        store.apply(AppliedUpdate { op: &op, id, prev: &nothing, ts: &ts, time_ms: 0 });
    }

    let pages = |query: fn(Page) -> StoreQuery, limit| {
        let mut next = Some(query(Page { prefix: "a".into(), after: None, limit }));
        std::iter::from_fn(|| {
            let query = next.take()?;
            let answer = store.answer(&query);
            next = query.next_page(&answer);
            Some(match answer {
                StoreAnswer::Keys(keys) => keys,
                StoreAnswer::Entries(entries) => entries.into_iter().map(|(key, _)| key).collect(),
                _ => panic!("{answer:?}"),
            })
        })
        .collect::<Vec<_>>()
    };

    for query in [StoreQuery::Keys, StoreQuery::Entries] {
        for (limit, pages_needed, count) in
            [(None, 2, 9_000), (Some(7_000), 2, 7_000), (Some(3), 1, 3)]
        {
            let found = pages(query, limit);
            assert_eq!(found.len(), pages_needed);
            assert_eq!(found.concat(), (0..count).map(key).collect::<Vec<_>>());
        }
    }
}

#[test]
fn operations_read_few_rows_of_a_large_collection() {
    let place = Box::new(with_update(5, 4, &push(0), Place::end));
    let between = StoreOp::PushBetween {
        key: key(),
        value: key(),
        after: Some(place.clone()),
        before: None,
        ttl_ms: None,
    };
    let cases: [(Fill, _); 5] = [
        (add, add(0)),
        (insert, StoreOp::Remove { key: key(), element: name(5) }),
        (set_field, StoreOp::DeleteField { key: key(), field: name(5) }),
        (push, StoreOp::Pull { key: key(), place }),
        (push, between),
    ];

    for (fill, other) in cases {
        let mut in_memory = filled(200, fill);
        let (mut on_disk, disk) = on_disk(&in_memory);
        let swap = StoreOp::CompareAndSet { key: key(), expected: None, value: None };
        let page = ElementPage { key: key(), after: None, limit: Some(1) };

        for store in [&mut in_memory, &mut on_disk] {
            with_update(201, 200, &fill(201), |update| store.apply(update));
            with_update(202, 201, &other, |update| store.apply(update));
            with_update(9, 8, &fill(9), |update| {
                store
                    .merge_duplicate(AppliedUpdate { ts: &Timestamp::from_iter([8, 1]), ..update });
            });
            assert_eq!(store.decide(&[], &swap), StoreOp::Unexpected(key()));
            store.answer(&StoreQuery::Elements(page.clone()));
        }

        let reads = disk.reads.load(Relaxed);
        assert!((1..=12).contains(&reads), "{reads} reads with {other:?}");
        assert_eq!(on_disk, in_memory);
    }
}

/// Replicas of different releases must agree on each place, whether they search for it or not.
#[test]
fn places_of_a_batch_depend_only_on_its_pushes_to_that_list() {
    let front = StoreOp::PushBetween {
        key: key(),
        value: name(0),
        after: None,
        before: None,
        ttl_ms: None,
    };
    let changes = [push(1), push(2), push(3), front, push(4), push(5)];
    let lists = |changes: Vec<StoreOp>| {
        let mut store = filled(3, push);
        let batch = StoreOp::Batch { conditions: Vec::new(), changes };
        with_update(4, 3, &batch, |update| store.apply(update));
        [key(), "other".into()].map(|key| store.value(&key))
    };
    let to_other = |change: &StoreOp| {
        matches!(change, StoreOp::Push { .. }).then(|| moved(change.clone(), "other"))
    };

    let in_a_row =
        lists(changes.iter().cloned().chain(changes.iter().filter_map(to_other)).collect());
    let alternating = lists(
        changes.iter().flat_map(|one| [Some(one.clone()), to_other(one)]).flatten().collect(),
    );

    assert_eq!(in_a_row, alternating);
    assert_eq!(in_a_row.map(|list| list.unwrap().element_count()), [Some(9), Some(5)]);
}

#[test]
fn only_plain_pushes_continue_at_the_last_place() {
    let between = |after| StoreOp::PushBetween {
        key: key(),
        value: name(0),
        after,
        before: None,
        ttl_ms: None,
    };
    let second = Box::new(with_update(2, 1, &push(2), Place::end));
    let pull =
        StoreOp::Pull { key: key(), place: Box::new(with_update(4, 3, &push(0), Place::end)) };
    let changes = [push(1), pull, push(2), push(3), between(None), between(Some(second)), push(4)];
    let list = |changes: Vec<StoreOp>| {
        let mut store = filled(3, push);
        let batch = StoreOp::Batch { conditions: Vec::new(), changes };
        with_update(4, 3, &batch, |update| store.apply(update));
        store.value(&key())
    };

    let apart = changes.iter().flat_map(|one| [one.clone(), moved(push(0), "other")]).collect();

    assert_eq!(list(changes.into()), list(apart));
}

#[test]
fn batch_reads_an_unseen_collection_once() {
    for changes in [[StoreOp::Delete(key()), add(1)], [add(1), push(1)], [add(1), add(2)]] {
        let (mut store, disk) = on_disk(&filled(200, insert));
        let changes = changes.iter().cycle().take(100).cloned().collect();

        with_update(201, 0, &StoreOp::Batch { conditions: Vec::new(), changes }, |update| {
            store.apply(update)
        });

        while store.collect_garbage() {}

        assert!((200..400).contains(&disk.reads.load(Relaxed)));
    }
}

#[test]
fn large_deletion_reads_few_rows_and_frees_the_rest_in_steps() {
    let put = |number| StoreOp::Put { key: format!("{}{}", key(), name(number)), value: key() };
    let cases: [(Fill, _); 3] = [
        (put, StoreOp::DeletePrefix(key())),
        (insert, StoreOp::DeletePrefix(key())),
        (insert, StoreOp::Delete(key())),
    ];

    for ((fill, deletion), direction) in
        cases.iter().flat_map(|case| DIRECTIONS.map(|way| (case.clone(), way)))
    {
        let mut store = filled(10_000, fill);
        let mut expected = Store::default();
        for store in [&mut store, &mut expected] {
            with_update(10_001, 0, &fill(7_000), |update| store.apply(update));
        }
        let (mut store, disk) = on_disk(&store);
        let list =
            |store: &Store| store.answer(&PagedQuery::Scan(Page::default()).going(direction));

        with_update(10_002, 10_000, &deletion, |update| store.apply(update));

        let mut reads = vec![disk.reads.swap(0, Relaxed)];
        while {
            assert_eq!(list(&store), list(&expected));
            reads.push(disk.reads.swap(0, Relaxed));
            store.collect_garbage()
        } {
            reads.push(disk.reads.swap(0, Relaxed));
        }
        assert!(reads.iter().all(|reads| *reads < 4_200), "{reads:?}");
        assert_eq!((store, reads.last() < Some(&30)), (expected, true), "{reads:?}");
    }
}

#[test]
fn prefix_tombstone_hides_only_its_own_keys() {
    let keys = ["a", "aa", "ab", "aba", "ac", "aé", "aê", "b"];
    for first in keys {
        for second in keys {
            let mut store = Store::with_smallest_steps();
            let put = |key: &str| StoreOp::Put { key: key.into(), value: key.into() };
            let deletions = [first, second].map(|prefix| StoreOp::DeletePrefix(prefix.into()));

            // A search must not jump from a deleted key to the zone of the later write.
            let ops = keys.map(put).into_iter().chain(deletions).chain([put("c")]);
            for (number, op) in (1..).zip(ops) {
                with_update(number, number - 1, &op, |update| store.apply(update));
            }

            let kept =
                keys.iter().filter(|key| !key.starts_with(first) && !key.starts_with(second));
            let expected =
                StoreAnswer::Keys(kept.chain(&["c"]).map(|key| key.to_string()).collect());
            assert_eq!(store.answer(&StoreQuery::Keys(Page::default())), expected);
        }
    }
}

#[test]
fn deletion_beyond_the_tombstone_limit_frees_rows_at_once() {
    let count = deletions::TOMBSTONES_MAX as u64 + 1;
    let mut store = filled(count, |number| StoreOp::Put { key: name(number), value: key() });
    store.limits.step_rows = 0;

    for number in 1..=count {
        let deletion = StoreOp::DeletePrefix(name(number));
        with_update(count + number, count, &deletion, |update| store.apply(update));
    }

    assert_eq!(store.keys.rows.len(), deletions::TOMBSTONES_MAX);
}

#[test]
fn reading_the_first_key_skips_removed_rows() {
    let put = |number| StoreOp::Put { key: name(number), value: key() };
    let (mut store, disk) = on_disk(&filled(500, put));

    for number in 1..400 {
        with_update(500 + number, 500, &StoreOp::Delete(name(number)), |update| {
            store.apply(update)
        });
        disk.reads.store(0, Relaxed);
        let head = store.answer(&StoreQuery::Keys(Page { limit: Some(1), ..Page::default() }));

        assert_eq!(head, StoreAnswer::Keys(vec![name(number + 1)]));
        assert!(disk.reads.load(Relaxed) < 20);
    }
}

#[test]
fn reading_the_last_element_skips_removed_rows() {
    let (mut store, disk) = on_disk(&filled(500, insert));
    let last = PagedQuery::Elements(ElementPage { key: key(), after: None, limit: Some(1) });

    for number in 1..400 {
        let removal = StoreOp::Remove { key: key(), element: name(501 - number) };
        with_update(500 + number, 500, &removal, |update| store.apply(update));
        disk.reads.store(0, Relaxed);

        assert_eq!(read_in_pages(&store, StoreQuery::Backward(last.clone())), [name(500 - number)]);
        assert!(disk.reads.load(Relaxed) < 20);
    }
}

#[test]
fn both_ends_skip_their_own_of_many_removed_ranges() {
    let (mut store, disk) = on_disk(&filled(2_001, insert));
    for number in (1..=2_001).filter(|number| number % 50 != 1) {
        let removal = StoreOp::Remove { key: key(), element: name(number) };
        with_update(2_001 + number, 2_001, &removal, |update| store.apply(update));
    }
    let page = |limit| PagedQuery::Elements(ElementPage { key: key(), after: None, limit });
    let mut all: Vec<_> = (1..=2_001).step_by(50).map(name).collect();
    assert_eq!(read_in_pages(&store, page(None).going(Direction::Forward)), all);

    for direction in [Direction::Forward, Direction::Backward] {
        assert_eq!(read_in_pages(&store, page(None).going(direction)), all);
        disk.reads.store(0, Relaxed);

        assert_eq!(read_in_pages(&store, page(Some(5)).going(direction)), all[..5]);
        assert!(disk.reads.load(Relaxed) < 30, "{direction:?}: {:?}", disk.reads);
        all.reverse();
    }
}

/// With these sizes, the removed ranges that a scan skips from its two ends meet, or leave a gap.
#[test]
fn scan_finds_rows_that_return_to_removed_ranges() {
    for count in [1_001, 2_001] {
        let (mut store, _) = on_disk(&filled(count, insert));
        for number in (1..=count).filter(|number| number % 50 != 1) {
            let removal = StoreOp::Remove { key: key(), element: name(number) };
            with_update(count + number, count, &removal, |update| store.apply(update));
        }
        let page = PagedQuery::Elements(ElementPage { key: key(), after: None, limit: None });
        let mut all = read_in_pages(&store, page.clone().going(Direction::Forward));

        for number in [25, count - 25] {
            with_update(2 * count + number, 0, &insert(number), |update| store.apply(update));
            all.push(name(number));
        }

        all.sort();
        for direction in DIRECTIONS {
            assert_eq!(read_in_pages(&store, page.clone().going(direction)), all, "{direction:?}");
            all.reverse();
        }
    }
}

/// Returns the keys or elements of a query and of the pages that follow it, each as a text.
fn read_in_pages(store: &Store, query: StoreQuery) -> Vec<String> {
    let mut texts = Vec::new();
    let mut next = Some(query);
    while let Some(query) = next {
        let answer = store.answer(&query);
        texts.extend(answer_texts(&answer));
        next = query.next_page(&answer);
    }
    texts
}

fn answer_texts(answer: &StoreAnswer) -> Vec<String> {
    match answer {
        StoreAnswer::Keys(keys) => keys.clone(),
        StoreAnswer::Entries(all) => all.iter().map(|entry| format!("{entry:?}")).collect(),
        StoreAnswer::Items(all) => all.iter().map(|item| format!("{item:?}")).collect(),
        StoreAnswer::Elements(page) => element_texts(&page.values),
        _ => panic!("{answer:?}"),
    }
}

/// Reads pages of this size, each after the cursor of the one before.
fn read_with_cursors(
    store: &Store,
    mut query: PagedQuery,
    direction: Direction,
    size: u32,
) -> Vec<String> {
    let mut texts = Vec::new();
    loop {
        match &mut query {
            PagedQuery::Keys(page) | PagedQuery::Entries(page) | PagedQuery::Scan(page) => {
                page.limit = Some(size)
            }
            PagedQuery::Elements(page) => page.limit = Some(size),
        }
        let asked = query.clone().going(direction);
        let mut answer = store.answer(&asked.with_lookahead().unwrap_or(asked.clone()));
        let last_key = asked.end_page(&mut answer);
        texts.extend(answer_texts(&answer));

        match (&mut query, answer) {
            (
                PagedQuery::Elements(page),
                StoreAnswer::Elements(Elements { next: Some(next), .. }),
            ) => page.after = Some(next),
            (PagedQuery::Keys(page) | PagedQuery::Entries(page) | PagedQuery::Scan(page), _)
                if last_key.is_some() =>
            {
                page.after = last_key
            }
            _ => return texts,
        }
    }
}

#[test]
fn backward_pages_are_the_forward_ones_in_reverse() {
    compare_both_directions(15);
}

#[test]
#[ignore = "slow"]
fn backward_pages_are_right_in_more_runs() {
    compare_both_directions(60);
}

/// The updates have seen random parts of the earlier ones, so kinds stand side by side, and deletions leave
/// survivors behind their tombstones.
fn compare_both_directions(runs: u64) {
    for seed in 0..runs {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut store = Store::with_smallest_steps();
        for number in 1..=80 {
            let key = ["a", "a/1", "a/2", "a/3", "a/4", "b", "b/1", "c"][random.random_range(0..8)]
                .to_owned();
            let element = name(random.random_range(0..6));
            let op = match random.random_range(0..14) {
                0 => StoreOp::DeletePrefix(key),
                1 => StoreOp::Delete(key),
                2 => StoreOp::Put { key, value: element },
                3 => StoreOp::Remove { key, element },
                4..8 => StoreOp::Insert { key, element, ttl_ms: None },
                8..11 => {
                    StoreOp::SetField { key, field: element, value: name(number), ttl_ms: None }
                }
                _ => StoreOp::Push { key, value: element, ttl_ms: None },
            };
            let seen = if random.random_bool(0.5) { random.random_range(0..number) } else { 0 };
            with_update(number, seen, &op, |update| store.apply(update));

            match random.random_range(0..20) {
                0 => _ = store.collect_garbage(),
                1 if number > 40 && seed % 2 == 0 => store = on_disk(&copy_in_memory(&store)).0,
                _ => {}
            }
            if number % 8 != 0 {
                continue;
            }

            for start in ["", "a", "a/", "b"] {
                let page = Page { prefix: start.into(), ..Page::default() };
                let elements = PagedQuery::Elements(ElementPage {
                    key: start.into(),
                    ..ElementPage::default()
                });
                for query in [
                    PagedQuery::Keys(page.clone()),
                    PagedQuery::Entries(page.clone()),
                    PagedQuery::Scan(page),
                    elements,
                ] {
                    let mut expected =
                        read_in_pages(&store, query.clone().going(Direction::Forward));
                    expected.reverse();
                    let size = random.random_range(1..5);

                    let found = read_with_cursors(&store, query.clone(), Direction::Backward, size);

                    assert_eq!(found, expected, "seed {seed}, update {number}, {query:?}");
                }
            }
        }
    }
}

fn copy_in_memory(store: &Store) -> Store {
    let copy = serde_json::from_str(&serde_json::to_string(store).unwrap()).unwrap();
    Store { limits: store.limits, ..copy }
}

#[test]
fn backward_page_stays_within_its_prefix() {
    let store = filled(3, |number| StoreOp::Put {
        key: ["a", "b", "c"][number as usize - 1].into(),
        value: key(),
    });

    let found = ["a", "b", "b0", "z"].map(|after| {
        let page = Page { prefix: "b".into(), after: Some(after.into()), limit: None };
        read_in_pages(&store, StoreQuery::Backward(PagedQuery::Keys(page))).len()
    });

    assert_eq!(found, [0, 0, 1, 1]);
}

#[test]
fn page_ends_at_its_limit_and_tells_whether_keys_follow() {
    let store = filled(3, |number| StoreOp::Put { key: name(number), value: key() });

    for query in [StoreQuery::Keys, StoreQuery::Entries, StoreQuery::Scan] {
        for (limit, expected) in [(2, Some(name(2))), (3, None)] {
            let query = query(Page { limit: Some(limit), ..Page::default() });
            let mut answer = store.answer(&query.with_lookahead().unwrap());

            let after = query.end_page(&mut answer);

            assert_eq!((answer, after), (store.answer(&query), expected), "{query:?}");
        }
    }
}

/// A further page with a limit of 0 would have no cursor, so nothing would tell that more keys follow.
#[test]
fn full_page_that_reaches_the_limit_is_the_last() {
    let store =
        filled(2, |number| StoreOp::Put { key: name(number), value: "x".repeat(PAGE_BYTES) });
    let query = StoreQuery::Entries(Page { limit: Some(1), ..Page::default() });

    let mut answer = store.answer(&query.with_lookahead().unwrap());
    let after = query.end_page(&mut answer);

    assert_eq!((query.next_page(&answer), after), (None, Some(name(1))));
}

#[test]
fn page_joins_its_elements_except_backward_fields() {
    let page = PagedQuery::Elements(ElementPage { key: key(), ..ElementPage::default() });

    let values = [insert, set_field, push].map(|fill| {
        DIRECTIONS.map(|direction| match filled(3, fill).answer(&page.clone().going(direction)) {
            StoreAnswer::Elements(elements) => elements.values.len(),
            other => panic!("{other:?}"),
        })
    });

    assert_eq!(values, [[1, 1], [1, 3], [1, 1]]);
}

#[test]
fn forward_page_stays_within_its_prefix() {
    let store = filled(3, |number| StoreOp::Put {
        key: ["a", "b", "c"][number as usize - 1].into(),
        value: key(),
    });

    let page = Page { prefix: "c".into(), after: Some("a".into()), limit: None };

    assert_eq!(read_in_pages(&store, StoreQuery::Keys(page)), ["c"]);
}

#[test]
fn elements_come_in_bounded_pages_with_their_times_to_live() {
    let store = filled(2_000, |number| StoreOp::Insert {
        key: key(),
        element: name(number),
        ttl_ms: Some(number),
    });
    let query = StoreQuery::Elements(ElementPage { key: key(), after: None, limit: Some(1_500) });

    let StoreAnswer::Elements(first) = store.answer(&query) else { panic!() };

    assert!((500..1_000).contains(&first.count()), "{}", first.count());
    assert_eq!(first.ttls_ms, (1..=first.count() as u64).map(Some).collect::<Vec<_>>());
    assert_eq!(read_in_pages(&store, query), (1..=1_500).map(name).collect::<Vec<_>>());
}

/// Returns the pages of all parts.
fn all_parts(store: &Store) -> Vec<Vec<Part>> {
    let mut pages = Vec::new();
    let mut next = Some(StoreQuery::Parts(PartPage::default()));
    while let Some(query) = next {
        let answer = store.answer(&query);
        next = query.next_page(&answer);
        let StoreAnswer::Parts(page) = answer else { panic!("{answer:?}") };
        pages.push(page.parts);
    }
    pages
}

#[test]
fn parts_divide_only_a_key_that_fills_a_page() {
    let store = filled(6_000, |number| {
        let key = if number <= 3_000 { format!("a{:04}", number / 10) } else { "large".into() };
        StoreOp::Insert { key, element: name(number), ttl_ms: None }
    });

    let pages = all_parts(&store);

    let values: Vec<_> = pages.concat().into_iter().map(|part| part.value).collect();
    assert_eq!(element_texts(&values), (1..=6_000).map(name).collect::<Vec<_>>());
    assert_eq!(pages.concat().iter().filter(|part| part.key != "large").count(), 301);
    assert!(
        pages.iter().all(
            |page| page.iter().map(|part| part.value.bytes()).sum::<usize>() < PAGE_BYTES + 100
        )
    );
}

#[test]
fn parts_of_many_keys_are_those_of_each_key() {
    // The keys have different kinds, and every 25th is larger than a page.
    let mut store = Store::default();
    let mut number = 0;
    for key in (0..60).map(name) {
        let count = if key.ends_with("25") || key.ends_with("50") { 1_000 } else { 3 };
        let kind = number / 3 % 4;
        for _ in 0..count {
            number += 1;
            let (key, text) = (key.clone(), name(number));
            let op = match kind {
                0 => StoreOp::Insert { key, element: text, ttl_ms: None },
                1 => StoreOp::SetField { key, field: text, value: name(0), ttl_ms: None },
                2 => StoreOp::Push { key, value: text, ttl_ms: None },
                _ => StoreOp::Put { key, value: text },
            };
            with_update(number, number - 1, &op, |update| store.apply(update));
        }
    }
    let (store, _) = on_disk(&store);

    let parts = all_parts(&store).concat();

    for key in (0..60).map(name) {
        let own = parts.iter().filter(|part| part.key == key);
        let values: Vec<_> = own.map(|part| part.value.clone()).collect();
        let page = ElementPage { key: key.clone(), ..ElementPage::default() };
        assert!(!values.is_empty(), "{key}");
        assert_eq!(element_texts(&values), read_in_pages(&store, StoreQuery::Elements(page)));
    }
}

#[test]
fn field_has_a_part_for_each_write_that_will_show() {
    let mut store = Store::default();
    for (number, ttl_ms) in [(1, Some(900)), (2, None), (3, Some(50)), (4, Some(300)), (5, Some(5))]
    {
        let op = StoreOp::SetField { key: key(), field: key(), value: name(number), ttl_ms };
        with_update(number, 0, &op, |update| {
            store.apply(AppliedUpdate { time_ms: 100 * number, ..update })
        });
    }

    let parts = all_parts(&store).concat();

    let found: Vec<_> = parts.into_iter().map(|part| (part.value, part.expires_ms)).collect();
    let field = |number| StoreValue::Map([(key(), name(number))].into());
    assert_eq!(found, [(field(2), None), (field(4), Some(700)), (field(5), Some(505))]);
}

/// The keys have the same elements, so the cursor within one must not apply to the next.
#[test]
fn parts_after_a_divided_key_are_complete() {
    let store = filled(1_010, |number| {
        let key = if number <= 1_000 { "a" } else { "b" };
        StoreOp::Insert { key: key.into(), element: name(number % 1_000), ttl_ms: None }
    });

    let pages = all_parts(&store);

    let values: Vec<_> = pages.concat().into_iter().map(|part| part.value).collect();
    assert_eq!(element_texts(&values), (0..1_000).chain(1..=10).map(name).collect::<Vec<_>>());
    assert_eq!(pages.len(), 2);
}

#[test]
fn parts_omit_deleted_rows_that_are_not_freed() {
    let mut store = filled(3_000, insert);
    with_update(3_001, 2_998, &StoreOp::Delete(key()), |update| store.apply(update));
    assert!(!store.tombstones.is_empty());

    let parts = all_parts(&store).concat();

    let values: Vec<_> = parts.into_iter().map(|part| part.value).collect();
    assert_eq!(element_texts(&values), [name(2_999), name(3_000)]);
}

#[test]
fn parts_of_small_keys_fill_their_pages() {
    let store = filled(1_000, |number| StoreOp::Put { key: name(number), value: key() });

    let sizes: Vec<_> = all_parts(&store).iter().map(Vec::len).collect();

    assert_eq!(sizes.iter().sum::<usize>(), 1_000);
    assert!((4..=6).contains(&sizes.len()), "{sizes:?}");
}

#[test]
fn parts_have_each_large_concurrent_text_once() {
    let text = |number: u64| number.to_string().repeat(PAGE_BYTES);
    let mut store = Store::default();
    for number in 1..=3 {
        let op = StoreOp::Put { key: key(), value: text(number) };
        with_update(number, 0, &op, |update| store.apply(update));
    }

    let pages = all_parts(&store);

    let values: Vec<_> = pages.concat().into_iter().map(|part| part.value).collect();
    assert!(values == [1, 2, 3].map(|number| StoreValue::Text(text(number))));
    assert_eq!(pages.len(), 3);
}

#[test]
fn parts_end_although_a_writer_replaces_large_texts() {
    let put = |store: &mut Store, number, seen| {
        let op = StoreOp::Put { key: key(), value: "x".repeat(PAGE_BYTES) };
        with_update(number, seen, &op, |update| store.apply(update));
    };
    let mut store = Store::default();
    (1..=3).for_each(|number| put(&mut store, number, 0));
    let mut next = Some(StoreQuery::Parts(PartPage::default()));

    for number in 4..10 {
        next = next.and_then(|query| query.next_page(&store.answer(&query)));
        put(&mut store, number, number - 3);
    }

    assert_eq!(next, None);
}

/// The additions that expire fill several pages.
#[test]
fn parts_of_a_counter_begin_with_its_lasting_sum() {
    for mut store in [filled(200, add), folded_counter(200)] {
        for number in 201..=1_200 {
            let op = StoreOp::Add { key: key(), amount: 1, ttl_ms: Some(number) };
            with_update(number, number - 1, &op, |update| store.apply(update));
        }

        let parts = all_parts(&store).concat();

        let found: Vec<_> = parts.into_iter().map(|part| (part.value, part.expires_ms)).collect();
        let mut expected = vec![(StoreValue::Counter(200), None)];
        expected.extend((201..=1_200).map(|ms| (StoreValue::Counter(1), Some(ms))));
        assert_eq!(found, expected);
    }
}

#[test]
fn part_expires_with_its_longest_write_and_a_lock_has_none() {
    let mut store = Store::default();
    let expiring =
        |element: &str, ttl_ms| StoreOp::Insert { key: key(), element: element.into(), ttl_ms };
    let lock = StoreOp::Lock { key: "lock".into(), holder: "ann".into(), ttl_ms: 9, fence: None };
    let ops = [
        expiring("a", Some(500)),
        expiring("a", Some(5)),
        expiring("b", None),
        expiring("b", Some(5)),
        lock,
    ];
    for (number, op) in (1..).zip(&ops) {
        with_update(number, 0, op, |update| {
            store.apply(AppliedUpdate { time_ms: 100 * number, ..update })
        });
    }

    let parts = all_parts(&store).concat();

    let expiries: Vec<_> = parts
        .into_iter()
        .map(|part| (element_texts(&[part.value]).concat(), part.expires_ms))
        .collect();
    assert_eq!(expiries, [("a".into(), Some(600)), ("b".into(), None)]);
    assert_eq!(store.answer(&StoreQuery::Length(key())), StoreAnswer::Length(2));
}

/// Raises the floor to the first `additions` updates, and reports that as settled. Returns the first fold
/// without applying it.
fn first_fold(store: &mut Store, additions: u64) -> StoreOp {
    let ts = &Timestamp::from_iter([additions, additions]);
    for _ in 0..2 {
        let tick = store.tick(&store.timeouts()).unwrap();
        with_update(0, 0, &tick, |update| store.apply(AppliedUpdate { ts, ..update }));
        assert_eq!(next_fold(store), None, "a member may still admit a late deletion");
    }
    store.settled(ts);
    next_fold(store).unwrap()
}

fn next_fold(store: &Store) -> Option<StoreOp> {
    store.tick(&[Timeout { position: 0, after_ms: 0 }])
}

/// Returns a store whose counter has no rows left, because one fold has replaced all its additions.
fn folded_counter(additions: u64) -> Store {
    let mut store = filled(additions, add);
    let fold = first_fold(&mut store, additions);
    with_update(0, 0, &fold, |update| store.apply(update));

    let rows = store.keys.rows.get(&key()).unwrap().stats.as_ref().unwrap().counter.rows;
    assert_eq!(rows, 0, "one fold takes all additions");
    store
}

#[test]
fn counter_keeps_only_its_recent_additions() {
    let mut store = filled(3_000, add);
    let read = |store: &Store| store.answer(&StoreQuery::Read(vec![key()]));
    let before = read(&store);

    let mut next = Some(first_fold(&mut store, 2_990));
    while let Some(fold) = next {
        with_update(0, 0, &fold, |update| store.apply(update));
        next = next_fold(&store);
    }

    let rows = store.keys.rows.get(&key()).unwrap().stats.as_ref().unwrap().counter.rows;
    assert_eq!((read(&store), rows), (before, 10));
}

#[test]
fn deletion_commutes_with_a_fold_and_removes_nothing_unseen() {
    let mut start = filled(200, add);
    let other = Timestamp::from_iter([0, 1]);
    with_update(201, 0, &add(0), |update| start.apply(AppliedUpdate { ts: &other, ..update }));
    let fold = first_fold(&mut start, 200);

    let sums = [[200, 1], [200, 0], [199, 1]].map(|seen| {
        let prev = &Timestamp::from_iter(seen);
        let [one, other] = [[&fold, &StoreOp::Delete(key())], [&StoreOp::Delete(key()), &fold]]
            .map(|ops| {
                let mut store = start.clone();
                for op in ops {
                    with_update(202, 0, op, |update| store.apply(AppliedUpdate { prev, ..update }));
                }
                store
            });
        assert_eq!(one, other);
        one.answer(&StoreQuery::Lookup(key()))
    });

    let whole = StoreAnswer::Values(vec![StoreValue::Counter(201)]);
    assert_eq!(sums, [StoreAnswer::Values(Vec::new()), whole.clone(), whole]);
}

/// Addition 201 has the timestamps `[201,0]` and `[0,1]`. Addition 200 gets a duplicate with `[0,2]` after
/// the fold.
#[test]
fn folded_addition_with_two_records_needs_one_of_them_seen() {
    let mut store = filled(200, add);
    let add_duplicate = |store: &mut Store, number, count| {
        let ts = &Timestamp::from_iter([0, count]);
        with_update(number, 0, &add(0), |update| {
            store.merge_duplicate(AppliedUpdate { ts, ..update })
        });
    };

    with_update(201, 0, &add(0), |update| store.apply(update));
    add_duplicate(&mut store, 201, 1);
    let fold = first_fold(&mut store, 201);
    with_update(300, 0, &fold, |update| store.apply(update));
    add_duplicate(&mut store, 200, 2);

    let are_deleted = [[200, 0], [200, 1], [0, 2]].map(|seen| {
        let mut store = store.clone();
        let prev = &Timestamp::from_iter(seen);
        with_update(301, 0, &StoreOp::Delete(key()), |update| {
            store.apply(AppliedUpdate { prev, ..update })
        });
        store.keys.rows.is_empty()
    });

    assert_eq!(are_deleted, [false, true, true]);
}

#[test]
fn fold_takes_bounded_steps_and_revives_no_deleted_addition() {
    for (is_fold_first, deleted, sum) in [(true, 4_000, 1), (false, 4_000, 1), (false, 500, 3_501)]
    {
        let mut store = filled(4_000, add);
        let early = first_fold(&mut store, 4_000);
        let rows = |store: &Store| {
            store.keys.rows.get(&key()).unwrap().stats.as_ref().unwrap().counter.rows
        };

        with_update(4_001, 0, &add(0), |update| store.apply(update));
        let deletion = StoreOp::Delete(key());
        store.limits.step_rows = 0;
        with_update(4_002, deleted, &deletion, |update| store.apply(update));
        store.limits = Limits::default();
        let fold = if is_fold_first { early } else { next_fold(&store).unwrap() };

        with_update(4_003, 0, &fold, |update| store.apply(update));

        assert_eq!(
            store.answer(&StoreQuery::Lookup(key())),
            StoreAnswer::Values(vec![StoreValue::Counter(sum)])
        );
        assert!(rows(&store) > 2_900);
    }
}

/// The counter has a folded sum, and then gets 300 additions that both replicas have accepted. A deletion can
/// have seen any of them through either record, so each would have to be a witness.
#[test]
fn fold_with_too_many_witnesses_only_advances_the_pass() {
    let mut store = folded_counter(200);
    for number in 201..=500 {
        let duplicate = Timestamp::from_iter([0, number - 200]);
        with_update(number, 0, &add(0), |update| {
            store.apply(update);
            store.merge_duplicate(AppliedUpdate { ts: &duplicate, ..update });
        });
    }
    let fold = first_fold(&mut store, 500);
    let before = store.clone();

    with_update(0, 0, &fold, |update| store.apply(update));

    let sum = store.answer(&StoreQuery::Lookup(key()));
    assert_eq!(sum, StoreAnswer::Values(vec![StoreValue::Counter(500)]));
    assert_eq!(store, before);
    assert_eq!(next_fold(&store), None);
}

#[test]
fn late_deletion_looks_at_a_limited_number_of_keys() {
    let admits = |keys, seen| {
        let store = filled(keys, |number| StoreOp::Put { key: name(number), value: key() });
        let applied = Timestamp::from_iter([keys]).with(ReplicaId::SEQUENCER, 1);
        store.admittance(&StoreOp::DeleteAll, &applied.with(ReplicaId::SEQUENCER, seen), &applied)
    };

    let found = [admits(1_024, 0), admits(1_025, 0), admits(1_025, 1)];

    assert_matches!(found, [Admittance::Yes, Admittance::No(_), Admittance::Yes]);
}

#[test]
fn pass_of_folds_delays_no_eviction() {
    let mut store = filled(200, add);
    first_fold(&mut store, 200);
    let lease = StoreOp::Lock { key: name(0), holder: key(), ttl_ms: 25, fence: None };
    with_update(201, 0, &lease, |update| store.apply(update));

    assert_matches!(store.tick(&store.timeouts()), Some(StoreOp::Evict(_)));
}

#[test]
fn expiring_additions_need_no_consensus() {
    let store = filled(200, |_| StoreOp::Add { key: key(), amount: 1, ttl_ms: Some(1) });

    assert_eq!(store.timeouts(), []);
}

#[test]
fn store_is_consistent_after_a_loss_of_rows() {
    let mut store = filled(300, add);
    let lease = StoreOp::Write { key: name(0), value: Blob::Text(key()), ttl_ms: Some(1) };
    with_update(301, 0, &lease, |update| store.apply(update));
    with_update(302, 0, &insert(0), |update| store.apply(update));
    let whole = store.clone();

    store.keys.rows.remove(&key());
    store.deadlines.clear();
    store.long_counters.clear();
    store.reindex();

    assert_eq!(store, whole);
}

/// A folded sum cannot be recomputed like the other statistics, because the rows of its additions are gone.
#[test]
fn reindex_keeps_a_folded_sum() {
    let mut store = folded_counter(200);
    with_update(201, 200, &add(0), |update| store.apply(update));
    let before = store.clone();

    store.reindex();

    let sum = store.answer(&StoreQuery::Lookup(key()));
    assert_eq!(sum, StoreAnswer::Values(vec![StoreValue::Counter(201)]));
    assert_eq!(store, before);
}

/// Returns each kind of query that reads a key, with the key as its prefix.
fn queries_of(key: &str) -> Vec<StoreQuery> {
    let page = || Page { prefix: key.into(), ..Page::default() };
    let elements = ElementPage { key: key.into(), ..ElementPage::default() };
    let paged = [
        PagedQuery::Keys(page()),
        PagedQuery::Entries(page()),
        PagedQuery::Scan(page()),
        PagedQuery::Elements(elements),
    ];

    let mut queries = vec![
        StoreQuery::Get(key.into()),
        StoreQuery::Lookup(key.into()),
        StoreQuery::Length(key.into()),
        StoreQuery::Element { key: key.into(), name: name(1) },
        StoreQuery::Read(vec!["absent".into(), key.into()]),
        StoreQuery::Changes(key.into()),
    ];
    for query in paged {
        queries.push(query.clone().going(Direction::Forward));
        queries.push(query.going(Direction::Backward));
    }
    queries
}

#[test]
fn only_queries_of_an_overdue_key_read_overdue() {
    for fill in [write_text, add, insert, set_field, push] {
        let mut store = filled(1, |_| StoreOp::Put { key: "other".into(), value: key() });
        let op = expiring(fill(1), 1_000);
        with_update(2, 1, &op, |update| store.apply(update));

        for (query, of_other) in queries_of(&key()).iter().zip(queries_of("other")) {
            let found = [(query, 999), (query, 1_000), (&of_other, 1_000)];
            let found = found.map(|(query, now_ms)| store.reads_overdue(query, now_ms));

            assert_eq!(found, [false, true, false], "{query:?} after {op:?}");
        }
    }
}

/// Returns an operation with another time to live.
fn expiring(mut op: StoreOp, ttl_ms: u64) -> StoreOp {
    *op.ttl_ms_mut().unwrap() = Some(ttl_ms);
    op
}

/// Returns an operation for another key.
fn moved(mut op: StoreOp, to: &str) -> StoreOp {
    let (StoreOp::Write { key, .. }
    | StoreOp::Add { key, .. }
    | StoreOp::Insert { key, .. }
    | StoreOp::SetField { key, .. }
    | StoreOp::Push { key, .. }) = &mut op
    else {
        panic!("{op:?}")
    };
    *key = to.into();
    op
}

fn write_text(_: u64) -> StoreOp {
    StoreOp::Write { key: key(), value: Blob::Text(key()), ttl_ms: None }
}

/// Returns a store on disk with 1,000 rows of a key that expire at 2,001 to 3,000 ms, the last row first.
/// They follow `others` rows of other keys, which expire at 1 ms.
fn behind_a_backlog(fill: Fill, others: u64) -> (Store, Arc<CountingDisk>) {
    on_disk(&filled(1_000 + others, |number| match number {
        ..=1_000 => expiring(fill(number), 3_001 - number),
        _ => expiring(moved(fill(number), &format!("other/{}", number % 300)), 1),
    }))
}

/// Returns whether a query reads an overdue value, and checks that this reads no more rows than its answer.
fn reads_overdue_cheaply(
    store: &Store,
    disk: &CountingDisk,
    query: &StoreQuery,
    now_ms: u64,
) -> bool {
    disk.reads.store(0, Relaxed);
    let is_overdue = store.reads_overdue(query, now_ms);
    let check_reads = disk.reads.swap(0, Relaxed);

    // A listing of keys reads one more row to confirm a refusal.
    let _ = store.check_answer(query, &store.answer(query));
    let answer_reads = disk.reads.load(Relaxed);
    let reads_max = answer_reads + usize::from(is_overdue);
    assert!(check_reads <= reads_max, "{check_reads} and {answer_reads} reads for {query:?}");
    is_overdue
}

#[test]
fn check_for_overdue_values_reads_no_more_than_the_answer() {
    for fill in KINDS {
        let (store, disk) = behind_a_backlog(fill, 300);

        for (now_ms, is_overdue) in [(2_000, false), (2_001, true), (1_999, false)] {
            // The first query at a new time counts the rows that have become overdue.
            store.reads_overdue(&StoreQuery::Changes(String::new()), now_ms);

            for query in queries_of(&key()) {
                let found = reads_overdue_cheaply(&store, &disk, &query, now_ms);
                assert_eq!(found, is_overdue, "{query:?} at {now_ms} ms");
            }
        }
    }
}

#[test]
fn queries_share_the_counting_of_a_large_backlog() {
    let (store, disk) = behind_a_backlog(push, 2_500);

    let reads = [(); 5].map(|()| {
        assert!(!store.reads_overdue(&StoreQuery::Length(key()), 1_000));
        disk.reads.swap(0, Relaxed)
    });

    // Until the third query has counted the rest, each one also scans its key.
    assert_eq!(reads, [2_066, 2_066, 373, 1, 1]);
}

/// As in a rate limit, one row of the key is written and one expires between any two queries.
#[test]
fn steady_writes_and_expiries_cause_no_scan() {
    for fill in KINDS {
        let (mut store, disk) = behind_a_backlog(fill, 300);
        let query = StoreQuery::Length(key());
        store.reads_overdue(&query, 2_000);

        for step in 1..=20 {
            let (now_ms, number) = (2_000 + step, 2_000 + 2 * step);
            let own = Recent { deadlines_from_ms: 2_000, ..Recent::all(now_ms) };
            for (number, op, is_overdue) in [
                (number, expiring(fill(number), 3_000 + step), true),
                (number + 1, store.recent_expiry(own).unwrap(), false),
            ] {
                with_update(number, number - 1, &op, |update| store.apply(update));

                disk.reads.store(0, Relaxed);
                assert_eq!(store.reads_overdue(&query, now_ms), is_overdue, "{op:?}");
                assert!(disk.reads.load(Relaxed) <= 1, "{:?} after {op:?}", disk.reads);
            }
        }
    }
}

#[test]
fn check_of_a_page_ends_with_the_page() {
    // Two values fill a page, and only the key in the middle is overdue.
    let (store, disk) = on_disk(&filled(21, |number| StoreOp::Write {
        key: name(number),
        value: Blob::Text("x".repeat(PAGE_BYTES / 2)),
        ttl_ms: Some(if number == 11 { 1 } else { 1_000 }),
    }));
    store.reads_overdue(&StoreQuery::Changes(String::new()), 1);

    for query in [PagedQuery::Entries, PagedQuery::Scan] {
        let found = [(8, 0), (9, 0), (13, 1), (14, 1)].map(|(after, way)| {
            let page = Page { after: Some(name(after)), ..Page::default() };
            reads_overdue_cheaply(&store, &disk, &query(page).going(DIRECTIONS[way]), 1)
        });

        assert_eq!(found, [false, true, true, false]);
    }
    let first_keys = |limit| StoreQuery::Keys(Page { limit: Some(limit), ..Page::default() });
    assert!(!reads_overdue_cheaply(&store, &disk, &first_keys(10), 1));
    assert!(store.reads_overdue(&first_keys(11), 1));
}

#[test]
fn deleted_overdue_rows_do_not_refuse_their_key() {
    let mut store = filled(300, |number| expiring(insert(number), 1));
    store.limits.step_rows = 0;

    for (number, op) in [(301, StoreOp::Delete(key())), (302, expiring(insert(0), 2))] {
        with_update(number, number - 1, &op, |update| store.apply(update));
    }

    let found =
        [1, 2].map(|now_ms| [(); 9].map(|()| store.reads_overdue(&StoreQuery::Get(key()), now_ms)));
    assert_eq!(found, [[false; 9], [true; 9]]);
}

#[test]
fn counts_of_overdue_rows_follow_any_updates_and_times() {
    for (seed, fill) in (0..20).zip(KINDS.into_iter().chain([write_text as Fill]).cycle()) {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut store = Store::default();

        // With so few rows, an expiry lists all overdue keys.
        for number in 1..=200 {
            let key = format!("{:b}", random.random_range(1..40));
            let op = match (random.random_range(0..20), store.expiry(random.random_range(0..5))) {
                (0, _) => StoreOp::Delete(key),
                (1, Some(expiry)) => expiry,
                _ => expiring(moved(fill(number % 7), &key), random.random_range(1..20)),
            };
            with_update(number, number - 1, &op, |update| store.apply(update));

            let now_ms = [0, 3, 10, 19, 20][random.random_range(0..5)];
            let key = format!("{:b}", random.random_range(1..40));
            let queries = queries_of(&key);
            let query = &queries[random.random_range(0..queries.len())];
            let expiry = store.expiry(now_ms);
            let mut overdue = expiry.iter().flat_map(Store::keys_of_update);
            let expected = overdue.any(|keys| !query.keys_read_among(keys).is_empty());
            assert_eq!(store.reads_overdue(query, now_ms), expected, "seed {seed}, step {number}");
        }
    }
}

#[test]
fn overdue_keys_beyond_the_memory_limit_share_their_counts() {
    let long_key = |number: u64| format!("other/{number:016000}");
    let (store, disk) = on_disk(&filled(1_400, |number| match number {
        ..=1_000 => expiring(push(number), 1_000),
        _ => expiring(moved(push(number), &long_key(number)), 1 + number % 2),
    }));
    store.reads_overdue(&StoreQuery::Changes(String::new()), 2);

    let queries = [StoreQuery::Length, StoreQuery::Changes];
    let of_other_key = queries.map(|query| reads_overdue_cheaply(&store, &disk, &query(key()), 2));
    let of_neighbours = [1_001, 1_002]
        .map(|number| queries.map(|query| store.reads_overdue(&query(long_key(number)), 1)));

    assert_eq!((of_other_key, of_neighbours), ([false; 2], [[false; 2], [true; 2]]));
    assert_eq!(
        store.collections.lists.deadlines().has_overdue(Keys::One(&long_key(1_002)), 1),
        None
    );
}

/// Each step counts so few rows that the counts mostly end among those with the same deadline.
#[test]
fn unfinished_counts_follow_any_writes() {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(0);
    let mut index = CountedDeadlines::<String>::default();
    let mut rows = BTreeMap::<String, BTreeSet<u64>>::new();

    for step in 0..2_000 {
        let key = name(random.random_range(0..8));
        let after = (1..4).filter(|_| random.random_ratio(1, 3)).collect();
        index.replace(&key, rows.entry(key.clone()).or_default(), &after);
        rows.insert(key, after);
        if step % 100 == 0 {
            index.clear();
            rows.clear();
        }

        let now_ms = random.random_range(0..4);
        index.count(now_ms, random.random_range(0..4));
        for key in (0..8).map(name) {
            let is_overdue = rows.get(&key).is_some_and(|all| all.range(..=now_ms).count() > 0);
            assert_ne!(index.has_overdue(Keys::One(&key), now_ms), Some(!is_overdue), "{step}");
        }
    }
}

#[test]
fn counts_are_shared_only_while_the_memory_is_full() {
    let long_key = |number: u64| format!("{number:016000}");
    let (none, overdue) = (BTreeSet::new(), BTreeSet::from([1]));
    let mut index = CountedDeadlines::<String>::default();
    index.count(1, 0);
    let first = long_key(1);

    for key in (1..400).map(long_key) {
        index.replace(&key, &none, &overdue);
    }
    let mut beginnings = (0..first.len()).map(|len| Keys::One(&first[..len]));
    assert!(beginnings.all(|key| index.has_overdue(key, 1) != Some(true)));
    assert_eq!(index.has_overdue(Keys::Prefix(&long_key(0)), 1), None);

    for key in (1..400).map(long_key) {
        index.replace(&key, &overdue, &none);
    }
    index.replace(&first, &none, &overdue);
    for key in (2..400).map(long_key) {
        index.replace(&key, &none, &overdue);
        index.replace(&key, &overdue, &none);
    }
    assert_eq!(index.has_overdue(Keys::One(&first), 1), Some(true));
}

#[test]
fn pages_read_overdue_values_that_are_not_counted_yet() {
    let store = filled(5_002, |number| match number {
        ..=5_001 => expiring(push(number), 1),
        _ => expiring(moved(push(number), "last"), 2),
    });

    for query in queries_of("last") {
        assert!(store.clone().reads_overdue(&query, 2), "{query:?}");
    }
}

#[test]
fn subscriber_reads_overdue_values_beyond_its_first_page() {
    let store = filled(1_500, |number| StoreOp::Write {
        key: name(number),
        value: Blob::Text(key()),
        ttl_ms: (number == 1_500).then_some(1),
    });

    assert!(store.reads_overdue(&StoreQuery::Changes("0".into()), 1));
}

#[test]
fn subscriber_reads_overdue_values_behind_a_backlog() {
    let store = filled(300, |number| StoreOp::Write {
        key: name(number),
        value: Blob::Text(key()),
        ttl_ms: Some(number),
    });

    assert!(store.reads_overdue(&StoreQuery::Changes(name(300)), 300));
}

#[test]
fn subscriber_of_many_pages_reads_overdue_values_behind_a_backlog() {
    let store = filled(10_002, |number| {
        let (prefix, ttl_ms) = match number {
            ..=5_001 => ("other", Some(1)),
            6_000 => ("watched", Some(1_000)),
            _ => ("watched", None),
        };
        let key = format!("{prefix}/{number:05}");
        StoreOp::Write { key, value: Blob::Text(String::new()), ttl_ms }
    });

    // The first step cannot count the whole backlog, so the query searches its prefix. Only `watched/` has
    // too many keys for that.
    let cases = [
        ("watched/0", 999, 0),
        ("watched/0", 1_000, 0),
        ("watched/", 999, 1),
        ("watched/", 999, 0),
    ];
    let found = cases.map(|(prefix, now_ms, overdue_rows)| {
        let store = Store { limits: Limits { overdue_rows, ..store.limits }, ..store.clone() };
        store.reads_overdue(&StoreQuery::Changes(prefix.into()), now_ms)
    });

    assert_eq!(found, [false, true, false, true]);
}

#[test]
fn recent_expiry_spares_older_values_of_each_kind() {
    for fill in [write_text, add, insert, set_field, push] {
        let op = expiring(fill(1), 100);

        let expires = [(499, 99), (499, 100), (500, 99)].map(|(time_ms, ttl_ms_max)| {
            let mut store = Store::default();
            with_update(1, 0, &op, |update| store.apply(AppliedUpdate { time_ms, ..update }));
            let recent = Recent { written_from_ms: 500, ttl_ms_max, ..Recent::all(1_000) };
            store.recent_expiry(recent).is_some()
        });

        assert_eq!(expires, [false, true, true], "{op:?}");
    }
}

#[test]
fn recent_expiry_reads_only_the_newest_of_many_older_rows() {
    let store = filled(20_000, |number| StoreOp::Write {
        key: name(number),
        value: Blob::Text(key()),
        ttl_ms: Some(1_000 + number),
    });
    let (mut store, disk) = on_disk(&store);
    let op = StoreOp::Write { key: key(), value: Blob::Text(key()), ttl_ms: Some(100) };
    with_update(20_001, 20_000, &op, |update| {
        store.apply(AppliedUpdate { time_ms: 20_000, ..update })
    });
    disk.reads.store(0, Relaxed);

    let expiry = store.recent_expiry(Recent {
        written_from_ms: 29_900,
        ttl_ms_max: 100,
        ..Recent::all(30_000)
    });

    assert_eq!(Store::keys_of_update(&expiry.unwrap()), [Keys::One(&key())]);
    assert!(disk.reads.load(Relaxed) < 20_000, "{:?}", disk.reads);
}

#[test]
fn recent_expiry_spares_an_older_concurrent_value() {
    let mut store = Store::default();
    for (number, time_ms, ttl_ms) in [(1, 100, 5_000), (2, 600, 100)] {
        let op =
            StoreOp::Write { key: key(), value: Blob::Text(name(number)), ttl_ms: Some(ttl_ms) };
        with_update(number, 0, &op, |update| store.apply(AppliedUpdate { time_ms, ..update }));
    }
    let recent = |now_ms| Recent { written_from_ms: 500, ..Recent::all(now_ms) };

    let with_both_overdue = store.recent_expiry(recent(6_000));
    let expiry = store.recent_expiry(recent(1_000)).unwrap();
    with_update(3, 2, &expiry, |update| store.apply(update));

    let left = StoreAnswer::Values(vec![StoreValue::Text(name(1))]);
    assert_eq!((with_both_overdue, store.answer(&StoreQuery::Lookup(key()))), (None, left));
}

#[test]
fn expiry_does_not_rescan_removed_rows() {
    let write = |number| StoreOp::Write {
        key: name(number),
        value: Blob::Text(key()),
        ttl_ms: Some(number),
    };
    let (mut store, disk) = on_disk(&filled(2_600, write));
    for number in 2_601..=2_610 {
        let expiry = store.expiry(3_000).unwrap();
        with_update(number, number - 1, &expiry, |update| store.apply(update));
    }
    disk.reads.store(0, Relaxed);

    let expiry = store.expiry(3_000).unwrap();

    assert_eq!(Store::keys_of_update(&expiry)[0], Keys::One(&name(2_001)));
    assert!((199..500).contains(&disk.reads.load(Relaxed)), "{:?}", disk.reads);
}

#[test]
fn removal_sees_an_element_through_its_duplicate() {
    for fill in KINDS {
        let mut store = filled(1, fill);
        let duplicate = Timestamp::from_iter([0, 1]);

        with_update(1, 0, &fill(1), |update| {
            store.merge_duplicate(AppliedUpdate { ts: &duplicate, ..update })
        });
        with_update(2, 0, &StoreOp::Delete(key()), |update| {
            store.apply(AppliedUpdate { prev: &duplicate, ..update })
        });

        assert_eq!(store, Store::default());
    }
}

#[test]
fn pages_have_each_element_of_concurrent_kinds_once() {
    let mut store = Store::default();
    for number in 1..=4_000 {
        let op = KINDS[number as usize % 4](number);
        with_update(number, 0, &op, |update| store.apply(update));
    }
    let StoreAnswer::Values(whole) = store.answer(&StoreQuery::Lookup(key())) else { panic!() };
    let all = element_texts(&whole);

    for (limit, count) in [(None, 3_000), (Some(2_500), 2_500), (Some(0), 0)] {
        let mut found = Vec::new();
        let mut next = Some(StoreQuery::Elements(ElementPage { key: key(), after: None, limit }));
        while let Some(query) = next {
            let answer = store.answer(&query);
            let StoreAnswer::Elements(page) = &answer else { panic!("{answer:?}") };
            assert!(page.total == 3_000 && page.count() < 1_000);
            found.extend(element_texts(&page.values));
            next = serde_json::from_value(serde_json::json!(query.next_page(&answer))).unwrap();
        }

        assert_eq!(found, all[..count]);
    }
}

#[test]
fn large_collection_is_not_read_whole() {
    let (store, disk) = on_disk(&filled(WHOLE_ELEMENTS_MAX + 1, insert));

    let get = store.answer(&StoreQuery::Lookup(key()));
    let [present, absent] =
        [name(7), key()].map(|name| store.answer(&StoreQuery::Element { key: key(), name }));

    assert_eq!(get, StoreAnswer::Values(vec![StoreValue::TooLarge(65_537 * 40)]));
    assert_eq!(present, StoreAnswer::Values(vec![StoreValue::Set(vec![name(7)])]));
    assert_eq!(absent, StoreAnswer::Values(Vec::new()));
    assert_eq!(disk.reads.load(Relaxed), 3);
}

#[test]
fn long_names_and_deep_places_are_refused() {
    let ops = |excess: usize| {
        let long = || "n".repeat(NAME_BYTES_MAX + excess);
        let place = format!("0{}", "/4294967295.1.0.1".repeat(PLACE_DEPTH_MAX - 1 + excess));
        let after = Some(Box::new(place.parse().unwrap()));
        [
            StoreOp::Put { key: long(), value: key() },
            StoreOp::Insert { key: key(), element: long(), ttl_ms: None },
            StoreOp::SetField { key: key(), field: long(), value: key(), ttl_ms: None },
            StoreOp::PushBetween {
                key: "n".repeat(NAME_BYTES_MAX),
                value: key(),
                after,
                before: None,
                ttl_ms: None,
            },
        ]
    };

    for op in ops(0) {
        assert_eq!(Store::validate(&op), Ok(()));
        with_update(1, 0, &op, |update| Store::default().apply(update));
    }
    assert!(ops(1).iter().all(|op| Store::validate(op).is_err()));
}

#[test]
fn removal_of_an_overlong_name_changes_nothing() {
    let before = filled(1, insert);
    let (mut store, _) = on_disk(&before);
    let long = || "n".repeat(2 * KEY_BYTES_MAX);

    for op in [
        StoreOp::Delete(long()),
        StoreOp::Remove { key: key(), element: long() },
        StoreOp::DeleteField { key: long(), field: long() },
    ] {
        assert_eq!(Store::validate(&op), Ok(()));
        with_update(2, 1, &op, |update| store.apply(update));
    }

    assert_eq!(store, before);
}

#[test]
fn store_with_collections_can_be_json() {
    for store in KINDS.map(|fill| filled(2, fill)) {
        let json = serde_json::to_string(&store).unwrap();

        assert_eq!(serde_json::from_str::<Store>(&json).unwrap(), store);
    }
}

/// Returns the operation with this number, for filling a store.
type Fill = fn(u64) -> StoreOp;

const DIRECTIONS: [Direction; 2] = [Direction::Forward, Direction::Backward];

const KINDS: [Fill; 4] = [add, insert, set_field, push];

fn key() -> String {
    "key".into()
}

fn name(number: u64) -> String {
    format!("{number:040}")
}

fn add(_: u64) -> StoreOp {
    StoreOp::Add { key: key(), amount: 1, ttl_ms: None }
}

fn insert(number: u64) -> StoreOp {
    StoreOp::Insert { key: key(), element: name(number), ttl_ms: None }
}

fn set_field(number: u64) -> StoreOp {
    StoreOp::SetField { key: key(), field: name(number), value: key(), ttl_ms: None }
}

fn push(number: u64) -> StoreOp {
    StoreOp::Push { key: key(), value: name(number), ttl_ms: None }
}

/// Calls `run` with an update of rm0 whose client had seen the first `seen` updates.
fn with_update<T>(
    number: u64,
    seen: u64,
    op: &StoreOp,
    run: impl FnOnce(AppliedUpdate<'_, StoreOp>) -> T,
) -> T {
    let [prev, ts] = [[seen, 0], [number, 0]].map(Timestamp::from_iter);
    run(AppliedUpdate { op, id: RequestId::in_model(0, number), prev: &prev, ts: &ts, time_ms: 0 })
}

/// Returns a store after `count` updates, each of which has seen all earlier ones.
fn filled(count: u64, fill: impl Fn(u64) -> StoreOp) -> Store {
    let mut store = Store::default();
    for number in 1..=count {
        with_update(number, number - 1, &fill(number), |update| store.apply(update));
    }
    store
}

/// Returns each element of these values as a text.
fn element_texts(values: &[StoreValue]) -> Vec<String> {
    let texts_in = |value: &StoreValue| match value {
        StoreValue::Set(elements) => elements.clone(),
        StoreValue::Map(fields) => fields.iter().map(|field| format!("{field:?}")).collect(),
        StoreValue::List(items) => items.iter().map(|item| format!("{item:?}")).collect(),
        StoreValue::Text(_)
        | StoreValue::Bytes(_)
        | StoreValue::Counter(_)
        | StoreValue::TooLarge(_) => Vec::new(),
    };
    values.iter().flat_map(texts_in).collect()
}

/// A fake disk that counts one read for each lookup and for each row of a scan.
#[derive(Default)]
struct CountingDisk {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    reads: AtomicUsize,
}

impl Rows for CountingDisk {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.reads.fetch_add(1, Relaxed);
        self.rows.get(key).cloned()
    }

    fn bytes(&self) -> u64 {
        0
    }

    fn range(&self, keys: Range<Vec<u8>>) -> EncodedRows<'_> {
        Box::new(self.rows.range(keys).map(|(key, row)| {
            self.reads.fetch_add(1, Relaxed);
            (key.clone(), row.clone())
        }))
    }
}

/// Returns a copy of the store that has no rows in memory.
fn on_disk(store: &Store) -> (Store, Arc<CountingDisk>) {
    let prefix = |name: &str| [name.as_bytes(), &[0]].concat();
    let encoding = Store::ENCODING;
    let mut store = store.clone();
    let mut disk = CountingDisk::default();
    let mut lengths = BTreeMap::new();

    store.tables(&mut Tables {
        scope: None,
        encoding,
        visit: &mut |name, table| {
            let (name, table) = (name.to_string(), table.detach());
            lengths.insert(name.clone(), table.len());
            disk.rows.extend(
                table.changes(&prefix(&name)).map(|(key, row)| (key, row.unwrap().unwrap())),
            );
        },
    });
    let empty = Store { tombstones: store.tombstones.clone(), ..Store::default() };
    assert_eq!(store, empty, "`tables` names every table");

    let disk = Arc::new(disk);
    let rows: Arc<dyn Rows> = disk.clone();
    store.tables(&mut Tables {
        scope: None,
        encoding,
        visit: &mut |name, table| {
            let name = name.to_string();
            table.attach(&rows, &prefix(&name), lengths[&name]);
        },
    });
    (store, disk)
}

#[test]
fn only_removals_of_storable_names_free_space() {
    let removals = |name: String| {
        let key = || "k".to_owned();
        [
            StoreOp::Delete(name.clone()),
            StoreOp::Remove { key: key(), element: name.clone() },
            StoreOp::DeleteField { key: key(), field: name },
        ]
    };

    assert!(removals("n".repeat(NAME_BYTES_MAX)).iter().all(Store::frees_space));
    assert!(!removals("n".repeat(NAME_BYTES_MAX + 1)).iter().any(Store::frees_space));
    assert!(!Store::frees_space(&StoreOp::Put { key: "k".into(), value: "v".into() }));
}

#[test]
fn leader_declines_a_batch_that_it_finds_invalid() {
    let changes = vec![
        StoreOp::Put { key: "a".into(), value: "text".into() },
        StoreOp::Remove { key: "a".into(), element: "e".into() },
    ];
    let op = StoreOp::Batch { conditions: vec![Condition::Absent("c".into())], changes };

    assert_eq!(Store::default().decide(&[], &op), StoreOp::Unexpected("a".into()));
}
