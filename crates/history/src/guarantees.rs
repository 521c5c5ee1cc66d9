//! The session guarantees, as seen by reads of registers.
//!
//! Terry et al. (PDIS 1994) define the guarantees by the set of writes that a read must reflect. A read
//! violates a guarantee if it returns an older value than a write in this set. "Older" refers to the causal
//! order, and the initial value is the oldest. Each guarantee requires these writes of the same key:
//!
//! - read your writes: earlier writes of its session;
//! - monotonic reads: writes that its session has read;
//! - monotonic writes: writes of another session before a write that this session has read;
//! - writes follow reads: writes that another session had read before a write that this session has read.
//!
//! A transaction with an unknown outcome comes after the earlier ones of its session, but not before the
//! later ones ([`Outcome::Unknown`](super::Outcome::Unknown)).
//!
//! Causal consistency implies all four guarantees, but is stronger: it also covers information that reached
//! a session through several others.

use super::{
    causal::Conflicts,
    check::ConsistencyModel,
    explain::{Derived, Explainer, Stale},
    order::Order,
    paths::{Edge, EdgeKind, Graph, PathSearch},
    reads::Read,
    record::NONE,
    violation::{Pattern, Violation},
};
use hashbrown::HashMap;

/// Maximum number of reads to examine in one history. After that, a guarantee without a violation is
/// undecided.
pub const GUARANTEE_STEPS_MAX: u64 = 500_000_000;

/// The four guarantees.
pub const GUARANTEES: [ConsistencyModel; 4] = [
    ConsistencyModel::ReadYourWrites,
    ConsistencyModel::MonotonicReads,
    ConsistencyModel::MonotonicWrites,
    ConsistencyModel::WritesFollowReads,
];

/// Finds a violation of each guarantee, in the order of [`GUARANTEES`]. Also returns whether all reads were
/// checked.
///
/// Only stale reads can violate a guarantee. For each value and session, the last of them is sufficient,
/// because the required writes only increase. `impossible` contains reads of the initial value that no
/// order explains.
pub fn guarantees(
    order: &Order<'_>,
    conflicts: &Conflicts,
    impossible: &[Read],
) -> ([Option<Violation>; 4], bool) {
    let mut last: HashMap<(u32, u32, u32), Read> = HashMap::new();
    for range in &conflicts.stale {
        for read in conflicts.group(order, *range) {
            let session = order.history.txns[read.txn as usize].session;
            let known = last.entry((session, read.key, read.source)).or_insert(read);
            if known.op < read.op {
                *known = read;
            }
        }
    }
    let mut suspects: Vec<Read> = last.into_values().chain(impossible.iter().copied()).collect();
    suspects.sort_unstable_by_key(|read| (read.txn, read.op));
    let mut found = [None, None, None, None];
    let mut steps = 0;
    let mut observed = Observed { order, session: NONE, checked_until: 0, seen: HashMap::new() };
    for read in suspects {
        observed.up_to(read.txn);
        let asked = CheckedRead { order, read, observed: &observed };
        for (place, found) in found.iter_mut().enumerate().filter(|(_, found)| found.is_none()) {
            let past = match GUARANTEES[place] {
                ConsistencyModel::ReadYourWrites => asked.own_write(),
                ConsistencyModel::MonotonicReads => asked.own_read(&mut steps),
                ConsistencyModel::MonotonicWrites => asked.write_before_write(),
                _ => asked.read_before_write(&mut steps),
            };
            *found = past.map(|past| asked.violation(past));
        }
        if steps > GUARANTEE_STEPS_MAX {
            return (found, false);
        }
    }
    (found, true)
}

/// The transactions that a session has read from others, by their sessions.
struct Observed<'a> {
    order: &'a Order<'a>,
    session: u32,
    /// Up to which transaction.
    checked_until: u32,
    seen: HashMap<u32, Seen>,
}

/// How much of another session must be known to a session, and the read that says so.
#[derive(Clone, Copy)]
struct Seen {
    /// The last transaction, and whether its own writes count as well: they do if the read belongs to a later
    /// transaction that is kept separate.
    until: (u32, bool),
    place: usize,
}

impl Observed<'_> {
    /// The reads of a session until the end of a transaction; transactions must come in order.
    fn up_to(&mut self, txn: u32) {
        let session = self.order.links.session(self.order.history, txn);
        if self.session != session.start {
            self.session = session.start;
            self.checked_until = session.start;
            self.seen.clear();
        }
        for txn in self.checked_until..=txn {
            for place in self.order.links.reads_of(txn) {
                let source = self.order.reads[place].source;
                if source == NONE || session.contains(&source) {
                    continue;
                }
                let txns = &self.order.history.txns;
                let until = match txns[source as usize].after {
                    NONE => (source, false),
                    after => (after, true),
                };
                if session.contains(&until.0) {
                    continue;
                }
                let new = Seen { until, place };
                let seen = self.seen.entry(txns[until.0 as usize].session).or_insert(new);
                if seen.until < until {
                    *seen = new;
                }
            }
        }
        self.checked_until = txn + 1;
    }
}

/// One read that is checked against each guarantee.
struct CheckedRead<'a> {
    order: &'a Order<'a>,
    read: Read,
    observed: &'a Observed<'a>,
}

impl CheckedRead<'_> {
    /// Returns whether the read value is older than this write.
    fn is_older_than(&self, write: u32) -> bool {
        self.read.source == NONE || self.order.is_before(self.read.source, write)
    }

    fn session_step(&self, from: u32, to: u32) -> Option<Edge> {
        (from != to).then_some(Edge { from, to, kind: EdgeKind::Session })
    }

    fn own_write(&self) -> Option<Vec<Edge>> {
        let order = self.order;
        let reader = self.read.txn;
        let column = order.column(reader);
        let mut runs = order.writes.of_key(self.read.key).map(|number| order.writes.run(number));
        let run = runs.find(|run| run.column == column)?;
        let write = order.writes.last(run, order.pos(reader) - 1)?;
        self.is_older_than(write).then(|| self.session_step(write, reader).into_iter().collect())
    }

    /// The session's reads of the key until a transaction.
    fn reads_of_key(&self, session: u32, until: u32) -> impl Iterator<Item = usize> {
        let reads = self.order.links.reads_of(session).start..self.order.links.reads_of(until).end;
        reads.filter(|place| {
            let read = self.order.reads[*place];
            read.key == self.read.key && read.source != NONE
        })
    }

    fn own_read(&self, steps: &mut u64) -> Option<Vec<Edge>> {
        let start = self.order.links.session(self.order.history, self.read.txn).start;
        let reads = self.reads_of_key(start, self.read.txn).inspect(|_| *steps += 1);
        let mut earlier = reads.take_while(|place| self.order.reads[*place].op < self.read.op);
        let newer = earlier.find(|place| self.is_older_than(self.order.reads[*place].source))?;
        Some(self.read_edge(newer))
    }

    /// An edge from the read transaction to the reader's later read of another one.
    fn read_edge(&self, place: usize) -> Vec<Edge> {
        let read = self.order.reads[place];
        let kind = EdgeKind::Reads(place as u32);
        let first = Edge { from: read.source, to: read.txn, kind };
        [Some(first), self.session_step(read.txn, self.read.txn)].into_iter().flatten().collect()
    }

    fn write_before_write(&self) -> Option<Vec<Edge>> {
        let order = self.order;
        order.writes.of_key(self.read.key).find_map(|number| {
            let run = order.writes.run(number);
            let session = order.history.txns[order.writes.txns(run).next()? as usize].session;
            let Seen { until: (until, whole), place } = *self.observed.seen.get(&session)?;
            let write = order.writes.last(run, order.pos(until) - u32::from(!whole))?;
            let path = || {
                let first = self.session_step(write, order.reads[place].source);
                first.into_iter().chain(self.read_edge(place)).collect()
            };
            self.is_older_than(write).then(path)
        })
    }

    fn read_before_write(&self, steps: &mut u64) -> Option<Vec<Edge>> {
        let mut seen: Vec<Seen> = self.observed.seen.values().copied().collect();
        seen.sort_unstable_by_key(|seen| seen.place);
        seen.into_iter().find_map(|Seen { until: (until, _), place }| {
            let written = self.order.reads[place].source;
            let start = self.order.links.session(self.order.history, until).start;
            let mut reads = self.reads_of_key(start, until).inspect(|_| *steps += 1);
            let newer = reads.find(|place| self.is_older_than(self.order.reads[*place].source))?;
            let read = self.order.reads[newer];
            let first =
                Edge { from: read.source, to: read.txn, kind: EdgeKind::Reads(newer as u32) };
            let then = self.session_step(read.txn, written);
            Some([first].into_iter().chain(then).chain(self.read_edge(place)).collect())
        })
    }

    fn violation(&self, past: Vec<Edge>) -> Violation {
        let Order { history, reads, links, .. } = self.order;
        let newer = past[0].from;
        let (source, pattern) = match self.read.source {
            NONE => (Vec::new(), Pattern::WriteCOInitRead),
            source => {
                let graph = Graph { history, reads, links, constraints: None };
                let path = PathSearch::on(graph).shortest(source, NONE, |txn| txn == newer);
                (path.expect("it is before"), Pattern::WriteCORead)
            }
        };
        let stale = Stale { source, past, read: self.read };
        let explainer = Explainer::new(history, reads);
        explainer.stale(pattern, self.order, &stale, Derived::NOTHING, false)
    }
}
