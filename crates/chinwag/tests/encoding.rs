//! Tests that a service can use ordinary serde types, that changes to these types are detected, and that data
//! which would not survive encoding is rejected. A part of a type is *opaque* if the schema cannot describe
//! its structure, as with `serde_json::Value`.

use chinwag::{
    AppliedUpdate, ClientError, Datum, Encoding, ReplicaId, RequestId, Service, Timestamp,
    crdt::{List, Map, Register, Set, Sum},
    subscription::Since,
};
use chinwag_cli::Syntax;
use chinwag_harness::{blocking::SharedCluster, hosts};
use chinwag_node::{
    replica::{CHECKPOINT_BYTES_MIN, CHECKPOINT_RETRY_INTERVAL, Host, HostError},
    storage::{MemoryStorage, Storage},
    transport::Clock,
    wire::Schema,
};
use chinwag_proto::{
    Effects, Message, Refusal,
    causal::{Serial, Update, WaitingQuery},
    membership::Membership,
    node::{DurableState, ReplicaNode},
    storage::encoding::{self, DEPTH_MAX, REQUEST_DEPTH_MAX},
};
use chinwag_simulator::{cluster::clients::RETRY_AFTER, machine::disk::SimStorage};
use chrono::{DateTime, Utc};
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{
    assert_matches,
    collections::{BTreeMap, HashMap, HashSet},
    marker::PhantomData,
    net::IpAddr,
    time::Duration,
};
use uuid::Uuid;

macro_rules! data {
    ($($item:item)*) => { $(#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)] $item)* };
}

data! {
    struct Details {
        id: Uuid,
        prices: Vec<Decimal>,
        at: DateTime<Utc>,
        from: IpAddr,
        request: RequestId,
        ts: Timestamp,
        patches: Vec<Option<Option<()>>>,
        json: Vec<Option<Value>>,
        cells: HashMap<(u8, i64), char>,
        tags: HashSet<u32>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        note: Option<String>,
    }

    #[serde(tag = "kind")]
    enum Internal { Order { details: Details } }

    #[serde(tag = "kind", content = "content")]
    enum Adjacent { Order(Details) }

    #[serde(untagged)]
    enum Untagged { Small(u8), Large(u64), Order(Box<Details>) }

    enum Item {
        Plain(Details),
        Flat { #[serde(flatten)] details: Details },
        Internal(Internal),
        Adjacent(Adjacent),
        Untagged(Untagged),
        Numbers(u128, i128, f32, f64),
        Json(Value),
        Price(Decimal),
        /// Adds an item that decodes as a different variant of an untagged enum.
        Ambiguous,
        /// Adds an item that is nested this many levels deep.
        Deep(usize),
        Clear,
    }

    #[derive(Default)]
    struct Shelf(Vec<Item>);
}

impl Syntax for Shelf {}

impl Service for Shelf {
    type Op = Item;
    type Query = Option<Item>;
    type Answer = Vec<Item>;

    fn apply(&mut self, update: AppliedUpdate<'_, Item>) {
        match update.op {
            Item::Ambiguous => self.0.push(Item::Untagged(Untagged::Large(1))),
            Item::Deep(levels) => self.0.push(nested(*levels)),
            Item::Clear => self.0.clear(),
            item => self.0.push(item.clone()),
        }
    }

    fn answer(&self, wanted: &Option<Item>) -> Vec<Item> {
        self.0
            .iter()
            .filter(|item| wanted.as_ref().is_none_or(|wanted| wanted == *item))
            .cloned()
            .collect()
    }
}

fn nested(levels: usize) -> Item {
    Item::Json((1..levels).fold(Value::Null, |inner, _| Value::Array(vec![inner])))
}

fn details() -> Details {
    Details {
        id: Uuid::from_u128(7),
        prices: vec![Decimal::new(1990, 2), Decimal::MIN],
        at: DateTime::from_timestamp_nanos(1_700_000_000_000_000_001),
        from: [10, 0, 0, 1].into(),
        request: hosts::request(3),
        ts: Timestamp::from_iter([1, 2]),
        patches: vec![None, Some(None), Some(Some(()))],
        json: vec![None, Some(Value::Null), Some(json!({ "a": [1, -1, 1.0, "1"] }))],
        cells: (0..9).map(|row| ((row, -1), 'é')).collect(),
        tags: (0..9).collect(),
        note: None,
    }
}

fn with_note() -> Item {
    Item::Flat { details: Details { note: Some("text".into()), ..details() } }
}

const MEMBERSHIP: Membership = Membership::new(2);
const CLIENT: u16 = 2;
const TIMEOUT: Duration = Duration::from_secs(10);

/// Renames the field `note` in the messages to a replica or to clients, as if the sender had other types.
fn rename_for(pair: &SharedCluster<Shelf>, receiver: u16) {
    pair.cluster().filter = Box::new(move |(_, to), parcel| {
        if to == receiver
            && let Some(at) = parcel.bytes.windows(4).position(|name| name == b"note")
        {
            parcel.bytes[at] = b'v';
        }
        true
    });
}

/// Restarts a replica, and returns its items.
fn stored(pair: &SharedCluster<Shelf>, id: u16) -> Vec<Item> {
    pair.restart(id);
    pair.value(id).0
}

fn problem(pair: &SharedCluster<Shelf>, id: u16) -> String {
    pair.host(id).status().data_problem.unwrap_or_default()
}

#[test]
fn ordinary_types_survive_requests_gossip_and_storage() {
    let items = [
        Item::Plain(details()),
        with_note(),
        Item::Internal(Internal::Order { details: details() }),
        Item::Adjacent(Adjacent::Order(details())),
        Item::Untagged(Untagged::Order(details().into())),
        Item::Numbers(u128::MAX, i128::MIN, 0.1, f64::INFINITY),
        Item::Numbers(1, i128::from(i64::MIN) - 1, 0.0, 0.1),
        nested(REQUEST_DEPTH_MAX - 1),
    ];

    let pair = SharedCluster::<Shelf>::new(2);
    let mut client = pair.client_of(0, TIMEOUT);
    client.subscribe(&None, Since::Now).unwrap();
    client.next_notification(Duration::MAX).unwrap().unwrap();

    for item in &items {
        client.update(item.clone()).unwrap();
        assert_eq!(client.query(Some(item.clone())).unwrap(), std::slice::from_ref(item));
    }
    let notification = client.next_notification(Duration::MAX).unwrap().unwrap();
    pair.host(0).checkpoint().unwrap();
    pair.pass(2 * hosts::GOSSIP_INTERVAL);

    assert!(notification.updates.iter().map(|update| &*update.op).eq(&items));
    assert_eq!(stored(&pair, 0), items);
    assert_eq!(stored(&pair, 1), items);
}

/// `Decimal` writes this number as `-0.00`, and reads that as `0.00`.
#[test]
fn negative_zero_is_an_ordinary_decimal() {
    let refund = -Decimal::new(0, 2);
    let pair = SharedCluster::<Shelf>::new(2);

    pair.client_of(0, TIMEOUT).update(Item::Price(refund)).unwrap();

    encoding::encode_checked::<Shelf, _>(&refund).unwrap();
    assert_eq!(stored(&pair, 0), [Item::Price(refund)]);
}

#[test]
fn results_of_decimal_arithmetic_can_be_stored() {
    let ends = [Decimal::MAX, Decimal::MIN, Decimal::new(1, 28), -Decimal::ZERO];
    let numbers: Vec<_> = (-9..9).map(|cents| Decimal::new(cents, 2)).chain(ends).collect();
    let results = numbers.iter().flat_map(|a| {
        numbers.iter().flat_map(|b| [a.checked_div(*b), a.checked_mul(*b), a.checked_sub(*b)])
    });

    encoding::encode_checked::<Shelf, Vec<_>>(&results.flatten().collect()).unwrap();
}

data! {
    #[derive(Default)]
    #[serde(bound = "T: Datum")]
    struct ReadyMade<T> {
        map: Map<Uuid, Register<T>>,
        list: List<T>,
        set: Set<Decimal>,
        sum: Sum,
    }
}

fn ready_made<T: Datum>(value: T) -> ReadyMade<T> {
    let prev = Timestamp::from_iter([1, 0]);
    let ts = Timestamp::from_iter([2, 0]);
    let update = AppliedUpdate { op: &(), id: hosts::request(1), prev: &prev, ts: &ts, time_ms: 0 };
    let (map, list, set, sum) = Default::default();
    let mut all = ReadyMade { map, list, set, sum };

    all.map.entry(update, Uuid::nil()).set(update, value.clone());
    all.list.push(update, value);
    all.set.entry(update, Decimal::TEN);
    all.sum.add(update, -1);
    all
}

#[test]
fn ready_made_types_hold_and_fit_into_ordinary_types() {
    data! {
        #[serde(tag = "kind")]
        enum Tagged { All { all: ReadyMade<Details> } }

        #[serde(untagged)]
        enum Bare { All(ReadyMade<Option<Value>>) }

        struct Flat { #[serde(flatten)] all: ReadyMade<Item> }
    }

    let tagged = Tagged::All { all: ready_made(details()) };
    let bare = Bare::All(ready_made(Some(Value::Null)));
    let flat = Flat { all: ready_made(with_note()) };

    encoding::encode_checked::<Shelf, _>(&(tagged, bare, flat)).unwrap();
}

/// If the schema reveals a change of a type, the replica refuses to start. Any other change must either fail
/// when the data is read, or preserve its meaning.
#[test]
fn changes_inside_and_behind_ready_made_types_are_noticed() {
    data! {
        enum Old { Open, Paid }
        enum New { Open, Cancelled, Paid }

        #[serde(tag = "kind")]
        enum Hidden<T> { Is { value: T } }
    }

    macro_rules! shown {
        ($($wrapper:ty),*) => {$({
            type Wrapper<T> = $wrapper;
            let old = Schema::for_service::<With<Wrapper<Old>>>();
            assert_ne!(old, Schema::for_service::<With<Wrapper<New>>>());
        })*};
    }

    fn read<A: Datum, B: Datum>(old: A) -> Option<Hidden<ReadyMade<B>>> {
        let bytes = encoding::encode::<Shelf, _>(&Hidden::Is { value: ready_made(old) }).unwrap();
        encoding::decode::<Shelf, _>(&bytes).ok()
    }

    shown!(Register<T>, List<T>, Map<Decimal, Map<Uuid, Register<(Decimal, Value, T)>>>);
    shown!((Register<Decimal>, T), (List<Value>, T), (Set<Uuid>, T), (Sum, T));

    assert_eq!(read(Old::Paid), Some(Hidden::Is { value: ready_made(New::Paid) }));
    assert_eq!(read::<_, Old>(New::Cancelled), None);
    assert_eq!(read::<_, Decimal>(1990_u32), None);
    assert_eq!(read::<_, Decimal>(19.9_f64), None);
    assert_eq!(read::<_, Decimal>("-0.10 ".to_owned()), None);
    assert_eq!(read::<_, Uuid>(details().at), None);
}

#[test]
fn ordinary_types_survive_the_command_line() {
    // JSON has no tuples as keys and no `Some(None)`.
    let details =
        || Details { patches: Vec::new(), json: Vec::new(), cells: HashMap::new(), ..details() };
    let fractions =
        (1..100).map(|count| Item::Numbers(u128::MAX, i128::MIN, 0.1, 1.0 / f64::from(count)));
    let items = [
        Item::Plain(details()),
        Item::Flat { details: details() },
        Item::Internal(Internal::Order { details: details() }),
        Item::Adjacent(Adjacent::Order(details())),
        Item::Untagged(Untagged::Order(details().into())),
    ];

    for item in items.into_iter().chain(fractions) {
        let text = serde_json::to_string(&item).unwrap();

        assert_eq!(Shelf::parse_update(&[&text]), Ok(item));
    }
}

/// A protocol step limits the total size of its answers. The limit must also hold for answers with a
/// flattened field, whose size `postcard` cannot measure.
#[test]
fn flattened_answers_count_towards_the_limit_of_a_step() {
    let node = ReplicaNode::new(ReplicaId(0), MEMBERSHIP);
    let mut fx = Effects::<Shelf>::default();
    let mut state = node.start(DurableState::empty(2), &mut fx);
    for number in 1..100 {
        let query = WaitingQuery { prev: Timestamp::from_iter([1, 0]), query: None };
        node.on_query(&mut state, hosts::request(number), query, &mut fx);
    }

    let op = Item::Flat { details: Details { note: Some("a".repeat(1 << 20)), ..details() } };
    let id = hosts::request(0);
    let prev = Timestamp::zero(2);

    node.on_update(
        &mut state,
        Update { id, period: 0, acknowledged: Serial::default(), prev, op, time_ms: 0 },
        &mut fx,
    );

    let answers = fx.sends.iter().filter(|(_, sent)| matches!(sent, Message::QueryReply { .. }));
    assert_eq!(answers.count(), 32);
}

#[test]
fn checkpoint_holds_nan_and_deep_values() {
    let pair = SharedCluster::<Shelf>::new(2);
    let mut client = pair.client_of(0, TIMEOUT);
    client.update(Item::Numbers(0, 0, 0.0, f64::NAN)).unwrap();
    client.update(Item::Deep(DEPTH_MAX - 2)).unwrap();

    pair.host(0).checkpoint().unwrap();

    assert_matches!(stored(&pair, 0)[..], [Item::Numbers(.., last), _] if last.is_nan());
}

/// An answer inside a notification is encoded through `erased-serde`, which needs more stack.
#[test]
fn notification_holds_a_deep_answer() {
    let pair = SharedCluster::<Shelf>::new(2);
    let mut client = pair.client_of(0, TIMEOUT);
    client.update(Item::Deep(DEPTH_MAX - 4)).unwrap();
    client.subscribe(&None, Since::Now).unwrap();

    let notification = client.next_notification(Duration::MAX).unwrap().unwrap();

    assert_eq!(notification.answer, Some(vec![nested(DEPTH_MAX - 4)]));
}

#[test]
fn unreadable_checkpoint_keeps_the_journal() {
    let pair = SharedCluster::<Shelf>::new(2);
    let mut client = pair.client_of(0, TIMEOUT);
    let long = Item::Json("a".repeat(CHECKPOINT_BYTES_MIN / 8).into());

    for item in [vec![Item::Ambiguous], vec![long; 8]].concat() {
        client.update(item).unwrap();
    }

    assert!(problem(&pair, 0).contains("Shelf` differs after decoding"), "{}", problem(&pair, 0));
    let failed = pair.disk(0);

    client.update(Item::Clear).unwrap();
    // The backoff after a failed checkpoint grows with the size of the data.
    pair.pass(10 * CHECKPOINT_RETRY_INTERVAL);
    assert_eq!(problem(&pair, 0), "");
    assert!(pair.host(0).storage_mut::<SimStorage>().load().unwrap().root.is_some());

    pair.restart_on(0, failed);
    assert_eq!(pair.value(0).0[0], Item::Untagged(Untagged::Large(1)));
}

#[test]
fn request_that_would_change_is_not_sent() {
    let pair = SharedCluster::<Shelf>::new(2);
    let mut client = pair.client_of(0, TIMEOUT);

    for item in [Item::Untagged(Untagged::Large(1)), nested(REQUEST_DEPTH_MAX + 1)] {
        assert_matches!(client.update(item.clone()), Err(ClientError::UnencodableRequest(_)));
        assert_matches!(client.query(Some(item)), Err(ClientError::UnencodableRequest(_)));
    }
}

#[test]
fn unreadable_requests_and_answers_fail_at_once() {
    let pair = SharedCluster::<Shelf>::new(2);
    let mut client = pair.client_of(0, TIMEOUT);
    client.update(with_note()).unwrap();
    let start = pair.now();

    rename_for(&pair, 0);
    let update = client.update(with_note()).unwrap_err();
    let query = client.query(Some(with_note())).unwrap_err();

    rename_for(&pair, CLIENT);
    let answer = client.query(None).unwrap_err().to_string();
    client.update(Item::Deep(DEPTH_MAX)).unwrap();
    let deep_answer = client.query(None).unwrap_err();

    for error in [update, query, deep_answer] {
        assert_matches!(error, ClientError::Refused(Refusal::Encoding));
    }
    assert!(answer.contains("at `Flat.vote`: the type would drop"), "{answer}");
    assert!(pair.now() < start + RETRY_AFTER);
}

#[test]
fn unreadable_gossip_is_refused_and_reported() {
    let pair = SharedCluster::<Shelf>::new(2);
    rename_for(&pair, 1);

    pair.client_of(0, TIMEOUT).update(with_note()).unwrap();
    pair.pass(2 * hosts::GOSSIP_INTERVAL);

    assert!(problem(&pair, 1).contains("at `Flat.vote`"), "{}", problem(&pair, 1));
    assert_eq!(stored(&pair, 1), []);
}

#[test]
fn hostile_bytes_never_overflow_the_stack() {
    data! { struct Chain(Option<Box<Chain>>); }

    for byte in [0x9f, 0xbf, 0xcf, 0x01] {
        assert!(encoding::decode::<Shelf, Value>(&vec![byte; 1 << 20]).is_err());
        assert!(encoding::decode::<Shelf, Chain>(&vec![byte; 1 << 20]).is_err());
    }
}

/// A service with the operation `T`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct With<T, const IS_COMPACT: bool = false>(PhantomData<T>);

impl<T, const IS_COMPACT: bool> Default for With<T, IS_COMPACT> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Datum, const IS_COMPACT: bool> Service for With<T, IS_COMPACT> {
    const ENCODING: Encoding =
        if IS_COMPACT { Encoding::Compact } else { Encoding::SelfDescribing };
    type Op = T;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: AppliedUpdate<'_, T>) {}

    fn answer(&self, (): &()) {}
}

#[test]
fn schema_lists_names_order_and_number_types() {
    data! {
        enum Tree { Pair(Box<Tree>, i8), Leaf { any: Value, note: Option<u16> }, Empty }
    }

    let schema = Schema::for_service::<With<Tree>>().to_string();

    let expected = "
operation: enum Pair, Leaf, Empty
operation.Pair: tuple of 2
operation.Pair.0: same as operation
operation.Pair.1: i8
operation.Leaf: struct any, note
operation.Leaf.any: opaque
operation.Leaf.note: option
operation.Leaf.note.Some: u16
operation.Empty: unit
";
    assert!(schema.contains(expected), "{schema}");
}

#[test]
fn schema_reaches_inside_and_behind_validating_types() {
    type Inside = Map<Uuid, Map<DateTime<Utc>, List<BTreeMap<RequestId, Register<f32>>>>>;
    type Behind = (Uuid, DateTime<Utc>, IpAddr, Timestamp, Inside, Register<u8>, List<u8>, char);

    let schemas =
        [Schema::for_service::<With<Behind>>(), Schema::for_service::<With<Behind, true>>()]
            .map(|schema| schema.to_string());

    for schema in &schemas {
        assert!(schema.contains(": f32\n") && schema.contains("operation.7: char\n"), "{schema}");
    }
    assert!(!schemas[1].contains("opaque"), "{}", schemas[1]);
}

#[test]
fn change_in_an_opaque_place_is_refused() {
    data! {
        enum State { Cancelled, Paid }

        #[serde(tag = "kind")]
        enum New { Order { state: State, count: u8, price: f32, note: Option<String> } }
    }

    let read = |change: fn(&mut Value)| {
        let mut old =
            json!({ "kind": "Order", "state": "Paid", "count": 1, "price": 0.1, "note": null });
        change(&mut old);
        let bytes = encoding::encode::<Shelf, _>(&old).unwrap();
        encoding::decode::<Shelf, New>(&bytes).unwrap_err().to_string()
    };

    assert_eq!(read(|_| {}), "at `price`: the type would change this part of the data");
    assert_eq!(
        read(|old| old["memo"] = "a".into()),
        "at `memo`: the type would drop this part of the data"
    );
    assert!(read(|old| old["state"] = "Open".into()).contains("unknown variant `Open`"));
    assert!(read(|old| old["count"] = 256.into()).contains("`256`, expected u8"));
}

#[test]
fn compact_service_with_an_opaque_type_never_starts() {
    let config = hosts::config_for::<With<(u8, Value), true>>(0, MEMBERSHIP);

    let host = Host::open(config, MemoryStorage::default(), (), Duration::ZERO);

    assert_matches!(host.err(), Some(HostError::OpaqueType(place)) if place == "operation.1");
}
