//! Tests the digests by which replicas compare their values, and the limits on the work that they cause.
//! `crates/node/src/wire/audit.rs` tests `doctor` with running replicas.
//!
//! A comparison takes two requests. The first makes the replica *capture* its value, and the second asks for
//! the digest at a timestamp.

use chinwag_harness::hosts;
use chinwag_node::{
    protocol::ErasedOp,
    replica::{CAPTURE_IDLE_TIMEOUT, Host, Input, VALUE_DIGEST_BACKOFF_FACTOR},
    storage::MemoryStorage,
    wire::{NoDigest, Packet},
};
use chinwag_proto::{
    Sender,
    causal::{ClientId, ReplicaId, Timestamp},
    membership::Membership,
    service::{AppliedUpdate, Datum, Service},
    storage::encoding::DEPTH_MAX,
};
use chinwag_service::dynamic::{DigestComparison, ValueDigest};
use proptest::{collection::vec, prelude::*};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::json;
use std::{
    assert_matches,
    cell::Cell,
    collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap, HashSet, LinkedList, VecDeque},
    hash::{BuildHasherDefault, DefaultHasher},
    sync::Arc,
    time::Duration,
};

/// Wraps any value as a service, so that it has a digest.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(bound = "")]
struct Wrapper<T: Datum + Default>(T);

impl<T: Datum + Default> Service for Wrapper<T> {
    type Op = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: AppliedUpdate<'_, ()>) {}

    fn answer(&self, (): &()) {}
}

fn digest<T: Datum + Default>(value: T) -> ValueDigest {
    ValueDigest::compute(&Wrapper(value), &Timestamp::zero(1)).unwrap().unwrap()
}

fn compare_digests<T: Datum + Default>(a: T, b: T) -> DigestComparison {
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

/// A type that is generated with few, short items, so that equal and nearly equal values are likely.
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
        prop_assert_eq!(compare_digests(unordered(&numbers), unordered(&shuffled)), DigestComparison::Equal);
    }

    #[test]
    fn only_equal_values_have_equal_digests(values in vec(small(), 30)) {
        let digests: Vec<_> = values.iter().cloned().map(digest).collect();
        for (a, digest_a) in values.iter().zip(&digests) {
            for (b, digest_b) in values.iter().zip(&digests) {
                let expected = if a == b { DigestComparison::Equal } else { DigestComparison::Different };
                prop_assert_eq!(digest_a.compare(digest_b), expected, "{:?} {:?}", a, b);
            }
        }
    }
}

/// A set this large is hashed differently: as the sum of its elements' digests.
#[test]
fn one_element_of_a_large_set_counts() {
    let with = |first: u32| (2..70_000).chain([first]).collect::<BTreeSet<_>>();

    assert_eq!(compare_digests(with(0), with(1)), DigestComparison::Different);
}

#[test]
fn order_in_lists_counts() {
    let in_map = |list: [u8; 2]| HashMap::from([(0, Arc::new(Vec::from(list)))]);
    let found = [
        compare_digests(vec![1, 2], vec![2, 1]),
        compare_digests([1, 2], [2, 1]),
        compare_digests(VecDeque::from([1, 2]), VecDeque::from([2, 1])),
        compare_digests(LinkedList::from([1, 2]), LinkedList::from([2, 1])),
        compare_digests::<Box<[u8]>>([1, 2].into(), [2, 1].into()),
        compare_digests(in_map([1, 2]), in_map([2, 1])),
        compare_digests(json!({ "a": [1, 2] }), json!({ "a": [2, 1] })),
        compare_digests(Some(Timestamp::from_iter([1, 2])), Some(Timestamp::from_iter([2, 1]))),
        compare_digests(HashMap::from([(1, 1), (2, 2)]), HashMap::from([(1, 2), (2, 1)])),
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

    assert_eq!(compare_digests(State::Paid, State::Cancelled), DigestComparison::Different);
}

#[test]
fn equal_numbers_and_maps_have_equal_digests() {
    assert_eq!(compare_digests(0.0, -0.0), DigestComparison::Equal);
    assert_eq!(compare_digests(f64::NAN, -f64::NAN), DigestComparison::Equal);
    assert_eq!(compare_digests(0.3, 0.1 + 0.2), DigestComparison::Different);
    assert_eq!(digest(HashMap::from([(1, 2), (3, 4)])), digest(BTreeMap::from([(1, 2), (3, 4)])));
}

/// A user's own set type, which serde sees only as a temporary `Vec`.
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
    let found =
        [[1, 2], [2, 1], [1, 3]].map(|other| compare_digests(Bag(vec![1, 2]), Bag(other.into())));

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
    let value = std::mem::ManuallyDrop::new(Wrapper(chain));

    let error = ValueDigest::compute(&*value, &Timestamp::zero(1)).unwrap_err();

    assert!(error.to_string().contains("nested deeper"), "{error}");
}

thread_local! {
    static DIGESTS: Cell<u32> = const { Cell::new(0) };
}

/// A counter that records how often its digest is computed. The digest panics if the value is 13, and the
/// service opts out of the comparison if it is 14.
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

const MEMBERSHIP: Membership = Membership::new(1);

struct Fixture {
    host: Host,
    now: Duration,
    updates: u64,
}

impl Fixture {
    fn new() -> Self {
        DIGESTS.set(0);
        let host = hosts::open(
            hosts::config_for::<Watched>(0, MEMBERSHIP),
            MemoryStorage::default(),
            Duration::ZERO,
        );
        Self { host, now: Duration::ZERO, updates: 0 }
    }

    fn send(&mut self, packet: &Packet) -> Packet {
        let codec = hosts::codec_for::<Watched>(MEMBERSHIP);
        let bytes = codec.encode(Sender::FrontEnd(ClientId(self.updates)), packet).unwrap();
        let input = Input::Message { from: hosts::address(9).into(), bytes: &bytes };
        let output = self.host.handle(self.now, input).unwrap();
        codec.decode(&output.messages[0].1).unwrap().1
    }

    fn add(&mut self, op: i64) {
        self.updates += 1;
        let id = hosts::request(self.updates);
        let update = chinwag_proto::causal::Update {
            id,
            period: 0,
            acknowledged: id.serial,
            prev: MEMBERSHIP.zero(),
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
    let mut fixture = Fixture::new();
    fixture.add(1);

    assert_eq!(fixture.digest_at(Some(1)), Err(NoDigest::NoCapture));
    assert_eq!(fixture.digest_at(None), Err(NoDigest::Captured));
    assert_eq!(fixture.digest_at(Some(2)), Err(NoDigest::Behind));
    fixture.add(2);
    fixture.add(4);
    let digests = [2, 2, 3].map(|count| fixture.digest_at(Some(count)));

    assert_eq!(DIGESTS.get(), 1);
    let expected = ValueDigest::compute(&Watched(3), &Timestamp::zero(1)).unwrap().unwrap();
    assert_eq!(digests, [Ok(expected), Ok(expected), Err(NoDigest::NoCapture)]);
}

#[test]
fn backoff_is_proportional_to_the_last_digest() {
    let mut fixture = Fixture::new();
    let took = Duration::from_secs(2);
    fixture.digest_now().unwrap();
    fixture.now += took;
    fixture.add(1);

    fixture.now += took * VALUE_DIGEST_BACKOFF_FACTOR - hosts::MS;
    assert_eq!(fixture.digest_at(None), Err(NoDigest::RateLimited));
    fixture.now += hosts::MS;
    assert!(fixture.digest_now().is_ok());
}

#[test]
fn capture_is_dropped_without_requests() {
    let results = [CAPTURE_IDLE_TIMEOUT - hosts::MS, CAPTURE_IDLE_TIMEOUT].map(|pause| {
        let mut fixture = Fixture::new();
        fixture.digest_at(None).unwrap_err();
        fixture.now += pause;
        fixture.digest_at(Some(0)).err()
    });

    assert_eq!(results, [None, Some(NoDigest::NoCapture)]);
}

#[test]
fn replica_survives_a_panic_in_the_digest() {
    let mut fixture = Fixture::new();

    fixture.add(13);
    assert_matches!(fixture.digest_now(), Err(NoDigest::Failed(_)));
    fixture.add(1);
    assert_eq!(fixture.digest_now(), Err(NoDigest::OptedOut));
    fixture.add(1);
    assert!(fixture.digest_now().is_ok());
}
