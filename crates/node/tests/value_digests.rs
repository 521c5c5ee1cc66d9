//! The digests of values, and their cost for a replica. `comparison.rs` tests `doctor` with running replicas.

use crate::common::hosts;
use chinwag_node::{
    host::{CAPTURE_IDLE_TIMEOUT, Host, Input, VALUE_DIGEST_REST_FACTOR},
    protocol::ErasedOp,
    storage::MemoryStorage,
    wire::{NoDigest, Packet},
};
use chinwag_proto::{
    AppliedUpdate, ClientId, Datum, Membership, ReplicaId, Sender, Service, Timestamp,
    encoding::DEPTH_MAX,
};
use chinwag_reflect::{DigestComparison, ValueDigest};
use proptest::{collection::vec, prelude::*};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::json;
use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap, HashSet, LinkedList, VecDeque},
    hash::{BuildHasherDefault, DefaultHasher},
    sync::Arc,
    time::Duration,
};

/// A service with any value.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(bound = "")]
struct With<T: Datum + Default>(T);

impl<T: Datum + Default> Service for With<T> {
    type Op = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: AppliedUpdate<'_, ()>) {}

    fn answer(&self, (): &()) {}
}

fn digest<T: Datum + Default>(value: T) -> ValueDigest {
    ValueDigest::of(&With(value), &Timestamp::zero(1)).unwrap().unwrap()
}

fn likeness<T: Datum + Default>(a: T, b: T) -> DigestComparison {
    digest(a).compare(&digest(b))
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Heap(BinaryHeap<u16>);

impl PartialEq for Heap {
    fn eq(&self, other: &Self) -> bool {
        self.0.clone().into_sorted_vec() == other.0.clone().into_sorted_vec()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
struct Transparent(HashSet<u16>);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    #[default]
    Empty,
    Set {
        set: HashSet<u16>,
    },
}

/// Unordered collections in many places.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Unordered {
    shared: Option<Arc<HashSet<u16>>>,
    transparent: Transparent,
    in_list: Vec<(u8, Box<Transparent>)>,
    in_map: HashMap<u16, HashSet<u16>>,
    other_hasher: HashSet<u16, BuildHasherDefault<DefaultHasher>>,
    heap: Heap,
    tagged: Tagged,
    #[serde(serialize_with = "as_pairs")]
    pairs: HashMap<u16, u16>,
    #[serde(flatten)]
    flat: HashMap<String, HashSet<u16>>,
}

fn as_pairs<S: Serializer>(map: &HashMap<u16, u16>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(map.iter().map(|(key, value)| [key, value]))
}

fn unordered(numbers: &[u16]) -> Unordered {
    let all = || numbers.iter().copied();
    Unordered {
        shared: Some(Arc::new(all().collect())),
        transparent: Transparent(all().collect()),
        in_list: vec![(0, Box::new(Transparent(all().collect())))],
        in_map: all().map(|key| (key, all().collect())).collect(),
        other_hasher: all().collect(),
        heap: Heap(all().collect()),
        tagged: Tagged::Set { set: all().collect() },
        pairs: all().map(|key| (key, key / 2)).collect(),
        flat: all().map(|key| (key.to_string(), all().collect())).collect(),
    }
}

/// Few and short items, so that equal and nearly equal values occur.
type Small = (Vec<Vec<Vec<()>>>, Option<Option<()>>, BTreeMap<String, String>, BTreeSet<Vec<bool>>);

fn small() -> impl Strategy<Value = Small> {
    let map = proptest::collection::btree_map("a?", "a?", 0..2);
    let set = proptest::collection::btree_set(vec(Just(true), 0..2), 0..2);
    (vec(vec(vec(Just(()), 0..2), 0..2), 0..3), any::<Option<Option<()>>>(), map, set)
}

#[test]
fn digest_ignores_the_length_of_timestamps() {
    let stored = |counts: &[u64], ordered| {
        let ts = Timestamp::from_iter(counts.iter().copied());
        digest(Some((ts.with(ReplicaId::SEQUENCER, ordered), 0u64)))
    };

    assert_eq!(stored(&[1, 0], 0), stored(&[1, 0, 0], 0));
    assert_eq!(stored(&[1], 2), stored(&[1, 0, 0], 2));
    assert_ne!(stored(&[1], 2), stored(&[1, 2], 0));
    assert_ne!(stored(&[1, 0], 0), stored(&[0, 1], 0));
}

proptest! {
    #[test]
    fn order_in_sets_and_maps_does_not_count(
        (numbers, shuffled) in vec(any::<u16>(), 0..20)
            .prop_flat_map(|numbers| (Just(numbers.clone()), Just(numbers).prop_shuffle()))
    ) {
        prop_assert_eq!(likeness(unordered(&numbers), unordered(&shuffled)), DigestComparison::Equal);
    }

    #[test]
    fn only_equal_values_have_equal_digests(values in vec(small(), 30)) {
        let digests: Vec<_> = values.iter().cloned().map(digest).collect();
        for (a, of_a) in values.iter().zip(&digests) {
            for (b, of_b) in values.iter().zip(&digests) {
                let expected = if a == b { DigestComparison::Equal } else { DigestComparison::Different };
                prop_assert_eq!(of_a.compare(of_b), expected, "{:?} {:?}", a, b);
            }
        }
    }
}

/// A set of this size contributes the sum of the digests of its elements.
#[test]
fn one_element_of_a_large_set_counts() {
    let with = |first: u32| (2..70_000).chain([first]).collect::<BTreeSet<_>>();

    assert_eq!(likeness(with(0), with(1)), DigestComparison::Different);
}

#[test]
fn order_in_lists_counts() {
    let in_map = |list: [u8; 2]| HashMap::from([(0, Arc::new(Vec::from(list)))]);
    let found = [
        likeness(vec![1, 2], vec![2, 1]),
        likeness([1, 2], [2, 1]),
        likeness(VecDeque::from([1, 2]), VecDeque::from([2, 1])),
        likeness(LinkedList::from([1, 2]), LinkedList::from([2, 1])),
        likeness::<Box<[u8]>>([1, 2].into(), [2, 1].into()),
        likeness(in_map([1, 2]), in_map([2, 1])),
        likeness(json!({ "a": [1, 2] }), json!({ "a": [2, 1] })),
        likeness(Some(Timestamp::from_iter([1, 2])), Some(Timestamp::from_iter([2, 1]))),
        likeness(HashMap::from([(1, 1), (2, 2)]), HashMap::from([(1, 2), (2, 1)])),
    ];

    assert_eq!(found, [DigestComparison::Different; 9]);
}

#[test]
fn variants_with_equal_content_differ() {
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    enum State {
        #[default]
        Paid,
        Cancelled,
    }

    assert_eq!(likeness(State::Paid, State::Cancelled), DigestComparison::Different);
}

#[test]
fn equal_numbers_and_maps_have_equal_digests() {
    assert_eq!(likeness(0.0, -0.0), DigestComparison::Equal);
    assert_eq!(likeness(f64::NAN, -f64::NAN), DigestComparison::Equal);
    assert_eq!(likeness(0.3, 0.1 + 0.2), DigestComparison::Different);
    assert_eq!(digest(HashMap::from([(1, 2), (3, 4)])), digest(BTreeMap::from([(1, 2), (3, 4)])));
}

/// A set as far as its author is concerned, which serde sees as a temporary `Vec`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(into = "Vec<u8>")]
struct Bag(Vec<u8>);

impl From<Bag> for Vec<u8> {
    fn from(bag: Bag) -> Self {
        bag.0
    }
}

#[test]
fn unknown_collection_is_neither_list_nor_set() {
    let found = [[1, 2], [2, 1], [1, 3]].map(|other| likeness(Bag(vec![1, 2]), Bag(other.into())));

    assert_eq!(
        found,
        [DigestComparison::Equal, DigestComparison::Reordered, DigestComparison::Different]
    );
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Chain(Option<Box<Chain>>);

#[test]
fn deep_value_fails_without_a_stack_overflow() {
    let chain = (0..1_000 * DEPTH_MAX).fold(Chain(None), |rest, _| Chain(Some(Box::new(rest))));
    // Dropping the value would overflow the stack too.
    let value = std::mem::ManuallyDrop::new(With(chain));

    let error = ValueDigest::of(&*value, &Timestamp::zero(1)).unwrap_err();

    assert!(error.to_string().contains("nested deeper"), "{error}");
}

thread_local! {
    static DIGESTS: Cell<u32> = const { Cell::new(0) };
}

/// A counter that counts its digests. It panics at 13, and opts out at 14.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Watched(i64);

impl Service for Watched {
    type Op = i64;
    type Query = ();
    type Answer = i64;

    fn apply(&mut self, update: AppliedUpdate<'_, i64>) {
        self.0 += update.op;
    }

    fn comparable(&self, _: &Timestamp) -> Option<impl Serialize> {
        DIGESTS.set(DIGESTS.get() + 1);
        assert_ne!(self.0, 13);
        (self.0 != 14).then_some(self.0)
    }

    fn answer(&self, (): &()) -> i64 {
        self.0
    }
}

const GROUP: Membership = Membership::of(1);

struct Bench {
    host: Host,
    now: Duration,
    updates: u64,
}

impl Bench {
    fn new() -> Self {
        DIGESTS.set(0);
        let host = hosts::open(
            hosts::config_of::<Watched>(0, GROUP),
            MemoryStorage::default(),
            Duration::ZERO,
        );
        Self { host, now: Duration::ZERO, updates: 0 }
    }

    fn send(&mut self, packet: &Packet) -> Packet {
        let codec = hosts::codec_of::<Watched>(GROUP);
        let bytes = codec.encode(Sender::FrontEnd(ClientId(self.updates)), packet).unwrap();
        let input = Input::Message { from: hosts::address(9).into(), bytes: &bytes };
        let output = self.host.handle(self.now, input).unwrap();
        codec.decode(&output.messages[0].1).unwrap().1
    }

    fn add(&mut self, op: i64) {
        self.updates += 1;
        let id = hosts::request(self.updates);
        let update = chinwag_proto::Update {
            id,
            period: 0,
            acknowledged: id.serial,
            prev: GROUP.zero(),
            op: ErasedOp::new::<Watched>(op),
            time_ms: 0,
        };
        self.send(&Packet::Message(chinwag_proto::Message::Update(update)));
    }

    fn digest_now(&mut self) -> Result<ValueDigest, NoDigest> {
        assert_eq!(self.digest_at(None), Err(NoDigest::Captured));
        self.digest_at(Some(self.updates))
    }

    fn digest_at(&mut self, count: Option<u64>) -> Result<ValueDigest, NoDigest> {
        let at = count.map(|count| Timestamp::from_iter([count]));
        match self.send(&Packet::ValueRequest { round: 7, at }) {
            Packet::ValueReport(7, report) => report.digest,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn replica_computes_one_digest_for_each_capture() {
    let mut bench = Bench::new();
    bench.add(1);

    assert_eq!(bench.digest_at(Some(1)), Err(NoDigest::NoCapture));
    assert_eq!(bench.digest_at(None), Err(NoDigest::Captured));
    assert_eq!(bench.digest_at(Some(2)), Err(NoDigest::Behind));
    bench.add(2);
    bench.add(4);
    let digests = [2, 2, 3].map(|count| bench.digest_at(Some(count)));

    assert_eq!(DIGESTS.get(), 1);
    let expected = ValueDigest::of(&Watched(3), &Timestamp::zero(1)).unwrap().unwrap();
    assert_eq!(digests, [Ok(expected), Ok(expected), Err(NoDigest::NoCapture)]);
}

#[test]
fn replica_rests_in_proportion_to_the_last_digest() {
    let mut bench = Bench::new();
    let took = Duration::from_secs(2);
    bench.digest_now().unwrap();
    bench.now += took;
    bench.add(1);

    bench.now += took * VALUE_DIGEST_REST_FACTOR - hosts::MS;
    assert_eq!(bench.digest_at(None), Err(NoDigest::RateLimited));
    bench.now += hosts::MS;
    assert!(bench.digest_now().is_ok());
}

#[test]
fn capture_is_dropped_without_requests() {
    let results = [CAPTURE_IDLE_TIMEOUT - hosts::MS, CAPTURE_IDLE_TIMEOUT].map(|pause| {
        let mut bench = Bench::new();
        bench.digest_at(None).unwrap_err();
        bench.now += pause;
        bench.digest_at(Some(0)).err()
    });

    assert_eq!(results, [None, Some(NoDigest::NoCapture)]);
}

#[test]
fn replica_survives_a_panic_in_the_digest() {
    let mut bench = Bench::new();

    bench.add(13);
    assert!(matches!(bench.digest_now(), Err(NoDigest::Failed(_))));
    bench.add(1);
    assert_eq!(bench.digest_now(), Err(NoDigest::OptedOut));
    bench.add(1);
    assert!(bench.digest_now().is_ok());
}
