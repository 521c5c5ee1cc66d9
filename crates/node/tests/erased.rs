//! Tests that type erasure is transparent.
//!
//! The host is not generic over the user's service. It uses `ErasedService`, which forwards each call through
//! a `ServiceVTable`, and must give the same results as the service itself, byte for byte.

use chinwag_node::{
    protocol::empty_replica,
    storage::{SavedState, encode_changes, migration::recover_from, root},
    wire::Schema,
};
use chinwag_proto::{
    causal::{LogRecord, ReplicaId, RequestId, Timestamp, Update},
    membership::Membership,
    node::{Change, DurableState, ReplicaNode},
    rules::STANDARD,
    service::{
        AppliedUpdate, Encoding, Keys, MigrateFrom, Migrations, Order, Refresh, Service,
        ServicePanic, StaleCopy, StoreHooks, Timeout, model, validate,
    },
    storage::encoding::{self, Origin},
};
use chinwag_service::{
    demos::{BankAccount, BankOp, BulletinBoard, Counter, OrSet, OrSetOp, Post},
    dynamic::{
        ValueDigest,
        erased::{EarlierVersion, ErasedOp, ErasedQuery, ErasedService, ServiceVTable},
        json,
    },
    store::{Page, Store, StoreOp, StoreQuery},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    panic::catch_unwind,
    sync::Arc,
    thread,
};

/// The first version of a user's service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Titles(BTreeSet<String>);

impl Service for Titles {
    const ENCODING: Encoding = Encoding::Compact;
    type Op = String;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, update: AppliedUpdate<'_, String>) {
        self.0.insert(update.op.clone());
    }

    fn answer(&self, (): &()) -> u64 {
        self.0.len() as u64
    }
}

/// The second version, with another encoding. It overrides the optional methods that the built-in services
/// omit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Notes {
    notes: BTreeMap<String, Value>,
    /// Tests that erasure preserves type names, by which the digest recognises a set and ignores its order.
    titles: BTreeSet<String>,
    calls: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum NoteOp {
    Write {
        title: String,
        content: Value,
        size: u64,
    },
    Lost {
        #[serde(skip)]
        number: u8,
    },
    Panic,
}

fn write(title: &str, content: Value) -> NoteOp {
    NoteOp::Write { title: title.into(), content, size: u64::MAX }
}

impl Service for Notes {
    const VERSION: u32 = 2;
    type Op = NoteOp;
    type Query = String;
    type Answer = Option<Value>;

    fn validate(op: &NoteOp) -> Result<(), String> {
        assert!(*op != NoteOp::Panic, "a panic in `validate`");
        if Self::keys_of_update(op)[0].prefix().is_empty() {
            Err("no title".into())
        } else {
            Ok(())
        }
    }

    fn apply(&mut self, update: AppliedUpdate<'_, NoteOp>) {
        let NoteOp::Write { title, content, .. } = update.op else { panic!("{update:?}") };
        self.titles.insert(title.clone());
        self.notes.insert(title.clone(), content.clone());
    }

    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, NoteOp>) {
        self.calls.push(format!("{update:?}"));
    }

    fn settled(&mut self, everywhere: &Timestamp) {
        self.calls.push(format!("settled at {everywhere:?}"));
    }

    fn collect_garbage(&mut self) -> bool {
        self.calls.push("collected".into());
        true
    }

    fn reindex(&mut self) {
        self.calls.push("reindexed".into());
    }

    fn declined(op: &NoteOp) -> Option<NoteOp> {
        Some(op.clone())
    }

    fn answer(&self, title: &String) -> Option<Value> {
        self.notes.get(title).cloned()
    }

    const STORE_HOOKS: StoreHooks<Self> = StoreHooks {
        cause_of_decline: |_, asked, decided| Some(format!("{asked:?} became {decided:?}")),
        check_answer: |_, title, answer| Err(format!("{title}: {answer:?}")),
        validate_subscription: |title| Err(title.clone()),
        narrow: |op, _| Some(op.clone()),
        refresh: |notes, title, copy| {
            Some(Refresh { answer: notes.answer(title), last_key: copy.last_key.map(Into::into) })
        },
        has_left_unchanged: |notes, _, title| !notes.titles.contains(title),
        ..StoreHooks::NONE
    };

    fn keys_of_update(op: &NoteOp) -> Vec<Keys<'_>> {
        vec![if let NoteOp::Write { title, .. } = op { Keys::One(title) } else { Keys::ALL }]
    }

    fn keys_of_condition(_: &NoteOp) -> Vec<Keys<'_>> {
        vec![Keys::One("condition")]
    }

    fn tick(&self, _: &[Timeout]) -> Option<NoteOp> {
        Some(NoteOp::Panic)
    }

    fn expiry(&self, _: u64) -> Option<NoteOp> {
        Some(NoteOp::Panic)
    }

    fn timeouts(&self) -> Vec<Timeout> {
        vec![Timeout { position: 1, after_ms: 2 }]
    }

    fn migrations() -> Migrations<Self> {
        chinwag_service::dynamic::erased::migrations_from::<Titles, _>()
    }

    fn samples() -> chinwag_proto::service::Samples<Self> {
        let update = chinwag_proto::service::Request::Update(write("a", json!(1)));
        let model = model("one note").replicas(3).client([update]);
        let samples =
            chinwag_proto::service::Samples::new().operations(|_| vec![write("b", json!(2))]);
        samples.model(model.always("is empty", |value: &Self| value.notes.is_empty()))
    }
}

impl MigrateFrom<Titles> for Notes {
    fn migrate_value(old: Titles) -> Self {
        Self { titles: old.0, ..Self::default() }
    }

    fn migrate_op(old: String) -> NoteOp {
        if old == "lost" { NoteOp::Lost { number: 1 } } else { write(&old, Value::Null) }
    }

    fn migrate_query((): ()) -> Option<String> {
        Some("first".into())
    }

    fn migrate_answer(new: Option<Value>) -> Option<u64> {
        new?.as_u64()
    }
}

/// Returns the change that logs rm0's record `number`, counted from 1, in a cluster of two replicas.
fn record<S: Service>(number: u64, op: &S::Op) -> Change<S> {
    let id = RequestId::in_model(0, number);
    let prev = Timestamp::from_iter([number - 1, 0]);
    let ts = Timestamp::from_iter([number, 0]);
    let update =
        Update { id, period: 0, acknowledged: id.serial, prev, op: op.clone(), time_ms: 0 };
    let records = vec![Arc::new(LogRecord::new(ReplicaId(0), ts.clone(), update))];
    Change::Log { replica_ts: ts, records }
}

type Digest<S> = fn(&S, &Timestamp) -> Result<Option<ValueDigest>, encoding::DataError>;

/// Runs the requests, and returns a line for each result that the runtime could get from the service.
fn observe<S: Service>(ops: &[S::Op], queries: &[S::Query], digest: Digest<S>) -> Vec<String> {
    let mut lines = Vec::new();
    macro_rules! note {
        ($($result:expr),*) => { $(lines.push(format!("{}: {:?}", stringify!($result), $result));)* };
    }
    macro_rules! note_data {
        ($data:expr, $type:ty) => {
            let bytes = encoding::encode::<S, $type>($data).unwrap();
            let json = serde_json::to_string($data).unwrap();
            note!($data, bytes, json, encoding::size::<S, $type>($data));
            note!(encoding::check_request::<S, $type>($data));
            note!(encoding::decode::<S, $type>(&bytes[..bytes.len().saturating_sub(1)]));
            note!(serde_json::from_str::<$type>(&json).map(|read| read == *$data).ok());
            note!(serde_json::from_str::<$type>("[[null]]").map_err(|error| error.to_string()));
        };
    }

    note!(S::name(), S::encoding(), S::fence());
    let ts = Timestamp::from_iter([9, 9]);
    let mut replica = DurableState::<S>::empty(2);
    let mut applied = 0;
    let hooks = S::STORE_HOOKS;
    for op in ops {
        note_data!(op, S::Op);
        note!(*op == ops[0], validate::<S>(op), S::order(op), S::refusal(op), S::declined(op));
        note!(S::keys_of_update(op), S::keys_of_condition(op), (hooks.narrow)(op, &queries[0]));
        let stale = StaleCopy { changed: &[], last_key: Some("last"), bytes_max: 0 };
        note!((hooks.validate_subscription)(&queries[0]));
        note!((hooks.refresh)(replica.value(), &queries[0], stale));
        note!((hooks.cause_of_decline)(replica.value(), op, &ops[0]));
        note!((hooks.has_left_unchanged)(replica.value(), RequestId::in_model(1, 0), "other"));
        note!(replica.value().tick(&[]), replica.value().expiry(7), replica.value().timeouts());
        note!(replica.value().decide(&[], op), replica.value().decide(ops, op));

        let update =
            AppliedUpdate { op, id: RequestId::in_model(1, 0), prev: &ts, ts: &ts, time_ms: 0 };
        let mut copy = replica.value().clone();
        let result = ServicePanic::catch("apply", op, || copy.apply(update));
        copy.merge_duplicate(update);
        copy.settled(&ts);
        copy.reindex();
        note!(copy.collect_garbage());
        note!(result, copy, replica.value());

        if result.is_ok() && S::order(op) == Order::Causal {
            applied += 1;
            replica.commit(&STANDARD, &record(applied, op));
        }
    }

    for query in queries {
        note_data!(query, S::Query);
        let answer = replica.value().answer(query);
        note_data!(&answer, S::Answer);
        note!((hooks.check_answer)(replica.value(), query, &answer));
        note!((hooks.shortened)(&answer), S::concerns(&ops[0], query), S::keys_of_query(query));
    }

    let bytes = encoding::encode_with_value(replica.value(), &replica.with_value(())).unwrap();
    let (value, rest) = encoding::decode_with_value::<S, DurableState<S, ()>>(&bytes).unwrap();
    assert_eq!(rest.with_value(value), replica);
    // Skip the bytes of the compact encoding, where erasure adds a length prefix to nested operations.
    let bytes = if S::encoding() == Encoding::Compact { Vec::new() } else { bytes };
    note!(bytes, digest(replica.value(), replica.value_ts()));
    note!(serde_json::to_string(replica.value()).ok());

    note!(S::samples().operations.map(|list| list(replica.value(), 0)));
    for model in S::samples().models {
        note!(model, model.replicas);
        for (name, property) in &model.properties {
            let chinwag_proto::service::Property::Always(holds) = property else { continue };
            note!(name, holds(&S::default()), holds(replica.value()));
        }
    }
    lines
}

fn assert_transparent<S: Service>(ops: &[S::Op], queries: &[S::Query]) {
    let expected = observe::<S>(ops, queries, ValueDigest::compute);

    let ops: Vec<_> = ops.iter().cloned().map(ErasedOp::new::<S>).collect();
    let queries: Vec<_> = queries.iter().cloned().map(ErasedQuery::new::<S>).collect();
    let found = ServiceVTable::for_service::<S>()
        .scope(|| observe::<ErasedService>(&ops, &queries, ErasedService::digest));

    assert_eq!(found.len(), expected.len());
    for (found, expected) in found.iter().zip(&expected) {
        assert_eq!(found, expected);
    }
}

#[test]
fn erased_store_is_transparent() {
    let key = || "door".to_owned();
    let ops = [
        StoreOp::Put { key: key(), value: "open".into() },
        StoreOp::Add { key: "visits".into(), amount: i64::MIN, ttl_ms: None },
        StoreOp::Insert { key: "set".into(), element: "a".into(), ttl_ms: None },
        StoreOp::Push { key: "list".into(), value: "b".into(), ttl_ms: None },
        StoreOp::CompareAndSet { key: key(), expected: Some("open".into()), value: None },
    ];
    let queries = [StoreQuery::Get(key()), StoreQuery::Entries(Page::default())];

    assert_transparent::<Store>(&ops, &queries);
}

#[test]
fn other_ready_made_services_are_transparent() {
    assert_transparent::<Counter>(&[i64::MAX, i64::MAX, -1], &[()]);
    assert_transparent::<OrSet>(&[OrSetOp::Add("a".into()), OrSetOp::Remove("b".into())], &[()]);
    assert_transparent::<BulletinBoard>(&[Post::new("hello")], &[()]);
    let ops = [BankOp::Deposit(5), BankOp::Withdraw(4), BankOp::Refused(9), BankOp::Interest(1)];
    assert_transparent::<BankAccount>(&ops, &[()]);
}

#[test]
fn erased_service_counts_each_decision_of_a_proposal_once() {
    let service = ServiceVTable::for_service::<BankAccount>();
    let mut replica = empty_replica(service, 2);
    let op = ErasedOp::new::<BankAccount>;
    service.scope(|| replica.commit(&STANDARD, &record(1, &op(BankOp::Deposit(3)))));
    let mut decider = replica.value().decider();
    let mut so_far = Vec::new();

    for _ in 0..4 {
        so_far.push(decider(&so_far, &op(BankOp::Withdraw(1))));
    }

    assert_eq!(so_far[2..], [BankOp::Withdraw(1), BankOp::Refused(1)].map(op));
}

#[test]
fn erased_service_of_a_user_is_transparent() {
    let ops = [
        write("b", json!({ "list": [1, -2.5, null], "large": u64::MAX })),
        write("a", Value::Null),
        NoteOp::Lost { number: 1 },
        NoteOp::Panic,
    ];

    assert_transparent::<Notes>(&ops, &["a".into(), "b".into(), "c".into()]);
}

#[test]
fn stored_and_sent_data_of_an_earlier_version_are_migrated() {
    let [old, new] =
        [ServiceVTable::for_service::<Titles>(), ServiceVTable::for_service::<Notes>()];
    let title = |text: &str| ErasedOp::new::<Titles>(text.to_owned());
    let mut stored = empty_replica(old, 2);
    old.scope(|| stored.commit(&STANDARD, &record(1, &title("stored"))));
    let snapshot = root::encode(&stored).unwrap();
    let batch = encode_changes(&[record(2, &title("logged"))]).unwrap();
    let saved = SavedState { root: Some(snapshot), batches: vec![batch], ..SavedState::default() };
    let node = ReplicaNode::new(ReplicaId(0), Membership::new(2));
    let earlier = EarlierVersion::find(new, 1).unwrap();

    let replica = recover_from(new, &Schema::for_service::<Titles>(), &node, &saved).unwrap();
    let sent = title("sent").encode().unwrap();
    let (op, _) = earlier.take_op(&sent, Origin::Client).unwrap();
    let answer = earlier.encode_answer(&json::parse_data(new, b"7").unwrap());

    let value = serde_json::to_string(replica.value()).unwrap();
    assert_eq!(value, r#"{"notes":{},"titles":["logged","stored"],"calls":[]}"#);
    assert_eq!(op.service(), new);
    let unstorable = title("lost").encode().unwrap();
    assert!(earlier.take_op(&unstorable, Origin::Client).is_err());
    assert_eq!(answer, Some(vec![7]));
}

/// If these bytes change, the wire, disk and backup formats need new version numbers.
#[test]
fn nested_compact_operation_has_a_length_prefix() {
    let ops = vec![ErasedOp::new::<Counter>(1_000)];

    let bytes = postcard::to_vec(&ops).unwrap();

    assert_eq!(bytes, [1, 2, 0xd0, 0x0f]);
    assert_eq!(
        ServiceVTable::for_service::<Counter>().scope(|| postcard::from_bytes(&bytes)),
        Ok(ops)
    );
}

#[test]
fn only_a_self_describing_service_keeps_untyped_integers_as_numbers() {
    let write = |service| json::write_data(service, &json!(1)).unwrap();

    assert_eq!(write(ServiceVTable::for_service::<Notes>()), b"1");
    assert_eq!(write(ServiceVTable::for_service::<Counter>()), br#""1""#);
}

#[test]
fn scope_ends_with_a_panic_and_excludes_other_threads() {
    ServiceVTable::for_service::<Notes>().scope(|| {
        let inner =
            || ServiceVTable::for_service::<Titles>().scope(|| panic!("{}", ErasedService::name()));

        let panic = catch_unwind(inner).unwrap_err();

        assert_eq!(panic.downcast_ref::<String>().unwrap(), "Titles");
        assert_eq!(ErasedService::name(), "Notes");
        assert!(thread::spawn(ErasedService::name).join().is_err());
    });
}
