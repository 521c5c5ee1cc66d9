//! Tests the law of a [`Service`]: concurrent updates commute, so replicas that execute the same updates in
//! different causal orders answer alike.
//!
//! [`CommutativityTest`] needs nothing but a list of operations and queries. It does not run the protocol,
//! which has its own properties: `pairs.rs` makes timestamps for short histories, and [`history`] has a small
//! stand-in for replicas.

pub mod history;
mod pairs;

use crate::protocol::{RequestId, Service};
use history::{Move, Operations, Record, World};
use pairs::CommonPrefix;
use quickcheck::{Arbitrary, Gen};
use std::{any::type_name, collections::BTreeSet, env, fmt, rc::Rc, time::SystemTime};

/// Random histories, unless the environment variable `QUICKCHECK_TESTS` or [`CommutativityTest::histories`]
/// says otherwise.
pub const HISTORIES: u64 = 1000;

/// Updates before a pair of concurrent ones, unless [`CommutativityTest::updates_before`] says otherwise.
pub const UPDATES_BEFORE: usize = 3;

/// Pairs of updates that are tried. Longer histories are left out if there would be more, and the test says
/// so.
pub const PAIRS_MAX: usize = 500_000;

/// Replicas in random histories.
const REPLICAS: usize = 3;

/// A test of the law for one service.
///
/// ```
/// # use chinwag::services::{OrSet, OrSetOp};
/// # use chinwag::testing::commutativity::CommutativityTest;
/// CommutativityTest::<OrSet>::new()
///     .operations(|_| vec![OrSetOp::Add("tea".into()), OrSetOp::Remove("tea".into())])
///     .queries([()])
///     .check();
/// ```
pub struct CommutativityTest<S: Service> {
    operations: Option<Operations<S>>,
    queries: Vec<S::Query>,
    shows: Option<Shows<S>>,
    updates_before: Option<usize>,
    histories: Option<u64>,
    seed: Option<u64>,
}

type Shows<S> = Box<dyn Fn(&S, &<S as Service>::Op) -> bool>;

/// How much [`CommutativityTest::check`] has tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Coverage {
    /// Pairs of concurrent updates, each in both orders.
    pub pairs: usize,
    /// Maximum number of updates before a pair. All histories up to this length were tried.
    pub updates_before: usize,
    /// Random histories.
    pub histories: u64,
    /// The seed of the random histories.
    pub seed: u64,
}

impl<S: Service> Default for CommutativityTest<S> {
    fn default() -> Self {
        Self::new()
    }
}

impl<S: Service> CommutativityTest<S> {
    /// A test without operations and queries.
    pub fn new() -> Self {
        let queries = Vec::new();
        let shows = None;
        let updates_before = None;
        Self { operations: None, queries, shows, updates_before, histories: None, seed: None }
    }

    /// Lists the operations that a client may ask for when it sees this value. All of them are tried.
    ///
    /// Few operations on few keys find most mistakes, because only operations on the same data conflict.
    pub fn operations(mut self, list: impl Fn(&S) -> Vec<S::Op> + 'static) -> Self {
        self.operations = Some(Rc::new(list));
        self
    }

    /// The queries by which values are compared. Their answers should show all data that clients can see.
    pub fn queries(mut self, queries: impl IntoIterator<Item = S::Query>) -> Self {
        self.queries = queries.into_iter().collect();
        self
    }

    /// Also tests that the next answer shows an update of a new session, when all replicas are idle.
    ///
    /// `shows` tells whether a value shows an operation. A service breaks this promise if it orders
    /// concurrent writes by their past: a new session has seen nothing, so its write loses against every
    /// older one.
    pub fn new_sessions_take_effect(
        mut self,
        shows: impl Fn(&S, &S::Op) -> bool + 'static,
    ) -> Self {
        self.shows = Some(Box::new(shows));
        self
    }

    /// Tries all pairs after all histories with this number of updates, however long that takes.
    pub fn updates_before(mut self, updates: usize) -> Self {
        self.updates_before = Some(updates);
        self
    }

    /// Sets the number of random histories.
    pub fn histories(mut self, histories: u64) -> Self {
        self.histories = Some(histories);
        self
    }

    /// Repeats the random histories of an earlier test, which printed this seed.
    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = Some(seed);
        self
    }

    /// Panics with a short history after which the service breaks the law. Otherwise prints, and returns, how
    /// much was tried.
    ///
    /// The order is: all pairs of concurrent updates after all short histories, the shortest first; then
    /// random histories of three replicas and three sessions, in which two replicas may record the same
    /// update. After each short history, it also tests that no update concerns a query whose
    /// [prefix](Service::prefix_of_query) excludes its key.
    pub fn check(&self) -> Coverage {
        let name = type_name::<S>().rsplit("::").next().unwrap_or_default();
        match self.find() {
            Ok(tried) => {
                let Coverage { pairs, updates_before, histories, seed } = tried;
                println!(
                    "{name}: {pairs} pairs of updates commute after all histories of up to {updates_before} \
                     updates; {histories} random histories of seed {seed} converge"
                );
                tried
            }
            Err(broken) => panic!("{name} breaks the law of a service: {broken:?}"),
        }
    }

    fn find(&self) -> Result<Coverage, Counterexample> {
        let operations = self.operations.as_ref().expect("the law needs .operations(..)");
        assert!(!self.queries.is_empty(), "the law needs .queries([..]) to compare values");
        let (pairs, updates_before) = self.all_pairs(operations)?;
        let count = || env::var("QUICKCHECK_TESTS").ok()?.parse().ok();
        let histories = self.histories.or_else(count).unwrap_or(HISTORIES);
        let seed = self.seed.unwrap_or_else(seed_of_the_clock);
        let mut random = Gen::from_size_and_seed(100, seed);
        for _ in 0..histories {
            let mut history = History::arbitrary(&mut random);
            let Err(mut broken) = self.converges(operations, &history) else { continue };
            let smaller = |history: &History| {
                let mut all = history.shrink();
                all.find_map(|smaller| Some((self.converges(operations, &smaller).err()?, smaller)))
            };
            while let Some(found) = smaller(&history) {
                (broken, history) = found;
            }
            broken.0 += &format!("\n(found by a random history: .seed({seed}) repeats it)");
            return Err(broken);
        }
        Ok(Coverage { pairs, updates_before, histories, seed })
    }

    /// Tries all pairs after all short histories. Returns their number, and the updates before them.
    fn all_pairs(&self, operations: &Operations<S>) -> Result<(usize, usize), Counterexample> {
        let mut pasts = vec![CommonPrefix::new(Rc::clone(operations))];
        let mut pairs = 0;
        let mut length = 0;
        loop {
            for past in &pasts {
                pairs += past.commutes(&self.queries)?;
                past.respects_prefixes(&self.queries)?;
                if let Some(shows) = &self.shows {
                    past.takes_effect(shows)?;
                }
            }
            let most = pasts.iter().map(CommonPrefix::pairs_after_one_more).sum::<usize>();
            let goes_on = match self.updates_before {
                Some(wanted) => length < wanted,
                None => length < UPDATES_BEFORE && pairs + most <= PAIRS_MAX,
            };
            if !goes_on {
                return Ok((pairs, length));
            }
            pasts = pasts.iter().flat_map(CommonPrefix::longer).collect();
            length += 1;
        }
    }

    /// Executes a random history in several causal orders.
    fn converges(
        &self,
        operations: &Operations<S>,
        history: &History,
    ) -> Result<(), Counterexample> {
        let mut world = World::of(REPLICAS, 3, Rc::clone(operations));
        for step in &history.moves {
            world.step(step);
        }
        let mut picks = history.picks.iter().cycle();
        let reference = world.replay(|_| 0);
        let other = world.replay(|ready| usize::from(*picks.next().expect("not empty")) % ready);
        for other in [other].into_iter().chain(world.finish()) {
            let records = |replay: &Replay<S>| {
                replay.order.iter().map(|k| world.records[*k].clone()).collect()
            };
            let values = [&reference.value, &other.value];
            compare(&self.queries, values, || [records(&reference), records(&other)])?;
        }
        let mixed = world.value_with_replacement(&reference.order);
        if mixed == reference.value {
            return Ok(());
        }
        Err(Counterexample(format!(
            "its value depends on the number of entries in timestamps, which grows when a replica is \
             replaced. Store each `Timestamp` whole, because its comparisons count a missing entry as \
             zero\n  without a replacement: {:?}\n  with a replacement: {mixed:?}",
            reference.value
        )))
    }
}

fn seed_of_the_clock() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    now.as_nanos() as u64
}

/// A value and the records, by number, whose execution in this order led to it.
#[derive(Clone)]
pub struct Replay<S> {
    /// Indices into [`World::records`].
    pub order: Vec<usize>,
    /// The value after these records.
    pub value: S,
}

/// Fails if a query tells two values apart. `records` lists how each of them came about.
fn compare<S: Service>(
    queries: &[S::Query],
    values: [&S; 2],
    records: impl Fn() -> [Vec<Record<S::Op>>; 2],
) -> Result<(), Counterexample> {
    for query in queries {
        let answers = values.map(|value| value.answer(query));
        if answers[0] != answers[1] {
            let records = records();
            let ids: BTreeSet<_> = records[0].iter().map(|record| record.id).collect();
            let hint = if ids.len() < records[0].len() {
                "\nHere, two replicas recorded the same update with different timestamps. A service \
                     that stores timestamps, or uses `chinwag::data`, needs `Service::merge_duplicate`"
            } else {
                ""
            };
            let [one, other] = records.map(|records| {
                let lines: Vec<_> = records.iter().map(|record| format!("{record:?}")).collect();
                lines.join("\n  ")
            });
            return Err(Counterexample(format!(
                "two causal orders of the same updates lead to different answers to {query:?}\n  {one}\n  \
                 answers {:?}\nbut\n  {other}\n  answers {:?}{hint}",
                answers[0], answers[1]
            )));
        }
    }
    Ok(())
}

/// The reason why a service breaks the law.
struct Counterexample(String);

impl fmt::Debug for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A random history, and a random order of execution.
#[derive(Clone, Debug)]
struct History {
    moves: Vec<Move>,
    /// Which of the executable records is next; never empty.
    picks: Vec<u8>,
}

impl Arbitrary for History {
    fn arbitrary(g: &mut Gen) -> Self {
        let length = usize::arbitrary(g) % 12;
        let picks = (0..8).map(|_| u8::arbitrary(g)).collect();
        Self { moves: (0..length).map(|_| Move::arbitrary(g)).collect(), picks }
    }

    fn shrink(&self) -> Box<dyn Iterator<Item = Self>> {
        let picks = self.picks.clone();
        let fewer = self.moves.shrink();
        Box::new(fewer.map(move |moves| Self { moves, picks: picks.clone() }))
    }
}

/// Executes a record as the protocol does: the operation only once for each update.
fn execute<S: Service>(value: &mut S, executed: &mut BTreeSet<RequestId>, record: &Record<S::Op>) {
    let update = record.applied();
    if executed.insert(update.id) { value.apply(update) } else { value.merge_duplicate(update) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::AppliedUpdate;
    use serde::{Deserialize, Serialize};

    /// A set of keys. The query `size` wrongly reads all keys, and `concerns` is wrong for the query `all`.
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Keys(BTreeSet<String>);

    impl Service for Keys {
        type Op = String;
        type Query = String;
        type Answer = usize;

        fn apply(&mut self, update: AppliedUpdate<'_, String>) {
            self.0.insert(update.op.clone());
        }

        fn answer(&self, query: &String) -> usize {
            self.0.iter().filter(|key| key.starts_with(query) || query == "size").count()
        }

        fn concerns(_: &String, query: &String) -> Option<bool> {
            (query == "all").then_some(true)
        }

        fn key_of_update(op: &String) -> &str {
            op
        }

        fn prefix_of_query(query: &String) -> &str {
            query
        }
    }

    #[test]
    fn update_outside_the_prefix_is_reported() {
        let test = |query: &str| {
            let test = CommutativityTest::<Keys>::new().operations(|_| vec!["door".into()]);
            test.queries([query.into()]).histories(0)
        };

        let found = ["do", "window", "size", "all"].map(|query| test(query).find().is_err());

        assert_eq!(found, [false, false, true, true]);
    }
}
