//! Causal consistency and causal convergence, by the bad patterns of Bouajjani, Enea, Guerraoui and
//! Hamza, "On verifying causal consistency" (POPL 2017), for transactions.

use super::{
    explain::{Derived, Explainer, Stale},
    order::Order,
    paths::{Graph, OrderConstraint, PathSearch, shortest_cycle},
    reads::Read,
    record::NONE,
    violation::{Pattern, Violation},
};
use std::ops::ControlFlow;

/// Maximum number of order constraints: pairs of writes that a read orders although causality does not. A
/// history with more is not checked for causal convergence.
pub const CONSTRAINTS_MAX: usize = 100_000_000;

/// The conflicts that follow from all reads.
#[derive(Default)]
pub struct Conflicts {
    /// Sorted.
    pub constraints: Vec<OrderConstraint>,
    /// Groups of reads, all of one value or of the initial value of a key, of which one at least is
    /// stale: ranges of
    /// `by_source`.
    pub stale: Vec<(usize, usize)>,
    /// Places among the reads, by key and source.
    pub by_source: Vec<u32>,
    /// There were more than [`CONSTRAINTS_MAX`].
    pub too_many: bool,
}

impl Conflicts {
    /// For each value read, the last write of the key in each session that one of its readers had in its
    /// past: that must come before, and if causality says that it comes after, the read is stale.
    ///
    /// Takes time proportional to the reads and to the sessions that write the key, apart from a logarithm.
    pub fn of(order: &Order<'_>) -> Self {
        let mut by_source: Vec<u32> = (0..order.reads.len() as u32).collect();
        let group = |place: &u32| {
            let read = order.reads[*place as usize];
            (read.key, read.source)
        };
        by_source.sort_unstable_by_key(group);
        let mut constraints = Vec::new();
        let mut stale = Vec::new();
        let mut start = 0;
        let mut too_many = false;
        for readers in by_source.chunk_by(|a, b| group(a) == group(b)) {
            if group_is_stale(order, readers, &mut constraints) {
                stale.push((start, start + readers.len()));
            }
            start += readers.len();
            if constraints.len() > CONSTRAINTS_MAX {
                too_many = true;
                constraints.clear();
            }
        }
        constraints.sort_unstable();
        Self { constraints, stale, by_source, too_many }
    }

    /// The reads of a group.
    pub fn group<'a>(&self, order: &Order<'a>, range: (usize, usize)) -> Vec<Read> {
        let places = self.by_source[range.0..range.1].iter();
        places.map(|place| order.reads[*place as usize]).collect()
    }
}

fn group_is_stale(
    order: &Order<'_>,
    readers: &[u32],
    constraints: &mut Vec<OrderConstraint>,
) -> bool {
    let Read { key, source, .. } = order.reads[readers[0] as usize];
    let mut stale = false;
    for number in order.writes.of_key(key) {
        let run = order.writes.run(number);
        let seen = readers.iter().map(|place| {
            let reader = order.reads[*place as usize].txn;
            order.seen(order.clock(reader), reader, run.column)
        });
        let seen = seen.max().unwrap_or(0);
        if source != NONE && order.clock(source)[run.column as usize] >= seen {
            continue; // The write is the source, or already before it.
        }
        let Some(first) = order.writes.last(run, seen).filter(|first| *first != source) else {
            continue;
        };
        if source == NONE || order.is_before(source, first) {
            stale = true;
        } else if !order.is_before(first, source) {
            let pos = order.pos(first);
            constraints.push(OrderConstraint { run: number as u32, pos, first, second: source });
        }
    }
    stale
}

/// Finds a violation of causal consistency in a history with a valid causal order.
pub fn causal(order: &Order<'_>, conflicts: &Conflicts) -> Option<Violation> {
    if !conflicts.stale.is_empty() {
        return Some(shortest_stale(order, conflicts));
    }
    fractured(order)
}

/// The stale read that takes the fewest steps to show.
fn shortest_stale(order: &Order<'_>, conflicts: &Conflicts) -> Violation {
    let graph = Graph {
        history: order.history,
        reads: order.reads,
        links: &order.links,
        constraints: None,
    };
    let mut walk = PathSearch::on(graph);
    let mut best = None;
    for range in &conflicts.stale {
        let group = conflicts.group(order, *range);
        let far = best.as_ref().map_or(NONE, |found: &Stale| found.steps() - 1);
        if far == 0 || !walk.has_budget() && best.is_some() {
            break;
        }
        if let Some(found) = shortest_of_group(order, &mut walk, &group, far) {
            best = Some(found);
        }
    }
    let stale = best.expect("each group has a stale read");
    let is_shortest = walk.has_budget() || stale.steps() == steps_min(stale.read.source);
    let initial = stale.read.source == NONE;
    let pattern = if initial { Pattern::WriteCOInitRead } else { Pattern::WriteCORead };
    let explainer = Explainer::new(order.history, order.reads);
    explainer.stale(pattern, order, &stale, Derived::NOTHING, is_shortest)
}

/// Returns a lower bound for the number of steps that show a stale read.
fn steps_min(source: u32) -> u32 {
    if source == NONE { 1 } else { 2 }
}

/// Returns the shortest way from a read value over a newer write to a reader, if it takes at most `far`
/// steps.
fn shortest_of_group(
    order: &Order<'_>,
    walk: &mut PathSearch<'_>,
    group: &[Read],
    mut far: u32,
) -> Option<Stale> {
    let Read { source, key, .. } = group[0];
    let mut readers: Vec<u32> = group.iter().map(|read| read.txn).collect();
    readers.sort_unstable();
    let mut best = None;
    for (overwriting, distance) in later_writes(order, walk, source, key, far) {
        if distance >= far || !walk.has_budget() && best.is_some() {
            break;
        }
        let reads_it = |txn: u32| readers.binary_search(&txn).is_ok();
        let Some(past) = walk.shortest(overwriting, far - distance, reads_it) else { continue };
        let end = past.last().map_or(NONE, |step| step.to);
        let read = *group.iter().find(|read| read.txn == end).expect("it was sought");
        far = distance + past.len() as u32 - 1;
        best = Some((overwriting, past, read));
        if far <= distance {
            break; // All others are as far away.
        }
    }
    let (overwriting, past, read) = best?;
    let path = |walk: &mut PathSearch<'_>| walk.shortest(source, NONE, |txn| txn == overwriting);
    let source = if source == NONE { Vec::new() } else { path(walk)? };
    Some(Stale { source, past, read })
}

/// Returns the writes after this value, the nearest first. All writes come after the initial value.
fn later_writes(
    order: &Order<'_>,
    walk: &mut PathSearch<'_>,
    source: u32,
    key: u32,
    far: u32,
) -> Vec<(u32, u32)> {
    let runs = || order.writes.of_key(key).map(|number| order.writes.run(number));
    if source == NONE {
        return runs().flat_map(|run| order.writes.txns(run)).map(|txn| (txn, 0)).collect();
    }
    let mut found = Vec::new();
    walk.explore(source, far, |txn, distance| {
        let writes = order.writes.of_txn(txn).iter();
        let mut keys = writes.map(|run| order.writes.run(*run as usize).key);
        if txn != source && keys.any(|written| written == key) {
            found.push((txn, distance));
        }
        ControlFlow::Continue(())
    });
    found
}

/// Finds a transaction whose reads are possible alone but not together. For each read, all other earlier
/// writes of the key must come before the write that it returned.
fn fractured(order: &Order<'_>) -> Option<Violation> {
    for txn in 0..order.history.txns.len() as u32 {
        let reads = &order.reads[order.links.reads_of(txn)];
        if reads.len() < 2 {
            continue;
        }
        let mut constraints = Vec::new();
        for read in reads.iter().filter(|read| read.source != NONE) {
            for number in order.writes.of_key(read.key) {
                let seen = order.seen(order.clock(txn), txn, order.writes.run(number).column);
                let last = order.writes.last(order.writes.run(number), seen);
                let open =
                    |first: &u32| *first != read.source && !order.is_before(*first, read.source);
                if let Some(first) = last.filter(open) {
                    let run = number as u32;
                    let pos = order.pos(first);
                    constraints.push(OrderConstraint { run, pos, first, second: read.source });
                }
            }
        }
        if constraints_are_cyclic(order, &constraints) {
            constraints.sort_unstable();
            return Some(cyclic(
                order,
                &constraints,
                Pattern::FracturedRead,
                &starts(&constraints),
            ));
        }
    }
    None
}

/// Returns whether a small set of constraints forms a cycle together with the causal order.
fn constraints_are_cyclic(order: &Order<'_>, constraints: &[OrderConstraint]) -> bool {
    let mut left = starts(constraints);
    let follows = |first: u32, constraint: &OrderConstraint| {
        first == constraint.first || order.is_before(first, constraint.first)
    };
    let mut edges = Vec::new();
    for first in &left {
        let next = constraints
            .iter()
            .filter(|constraint| follows(*first, constraint))
            .map(|constraint| constraint.second);
        edges.extend(next.map(|second| (*first, second)));
    }
    edges.sort_unstable();
    edges.dedup();
    // A node stays if one of its predecessors stays. In the end, only cycles and the nodes after them
    // remain.
    loop {
        let before = left.clone();
        left.retain(|txn| {
            edges.iter().any(|(first, second)| second == txn && before.contains(first))
        });
        if left.len() == before.len() {
            return !left.is_empty();
        }
    }
}

fn starts(constraints: &[OrderConstraint]) -> Vec<u32> {
    let mut starts: Vec<u32> = constraints.iter().map(|constraint| constraint.second).collect();
    starts.sort_unstable();
    starts.dedup();
    starts
}

/// Finds a violation of causal convergence in a causally consistent history: a cycle in the required order.
pub fn convergence(order: &Order<'_>, conflicts: &Conflicts) -> Option<Violation> {
    let constraints = &conflicts.constraints;
    let core = core(order, constraints);
    let starts: Vec<u32> =
        starts(constraints).into_iter().filter(|txn| core[*txn as usize]).collect();
    (!starts.is_empty()).then(|| cyclic(order, constraints, Pattern::CyclicCF, &starts))
}

fn cyclic(
    order: &Order<'_>,
    constraints: &[OrderConstraint],
    pattern: Pattern,
    starts: &[u32],
) -> Violation {
    let graph = Graph {
        history: order.history,
        reads: order.reads,
        links: &order.links,
        constraints: Some((order, constraints)),
    };
    let (cycle, is_shortest) =
        shortest_cycle(&mut PathSearch::on(graph), starts).expect("these musts are cyclic");
    let explainer = Explainer::new(order.history, order.reads);
    explainer.cycle(pattern, order, &cycle, Derived::NOTHING, is_shortest)
}

/// Which transactions are on cycles of causality and constraints, or between cycles.
fn core(order: &Order<'_>, constraints: &[OrderConstraint]) -> Vec<bool> {
    let mut after: Vec<(u32, u32)> =
        constraints.iter().map(|constraint| (constraint.first, constraint.second)).collect();
    after.sort_unstable();
    let mut before: Vec<(u32, u32)> = after.iter().map(|(a, b)| (*b, *a)).collect();
    before.sort_unstable();
    let mut is_core = vec![true; order.history.txns.len()];
    trim(order, &after, &mut is_core, Direction::Forward);
    trim(order, &before, &mut is_core, Direction::Backward);
    is_core
}

#[derive(Clone, Copy, PartialEq)]
enum Direction {
    Forward,
    Backward,
}

/// Repeatedly removes all nodes without predecessors.
fn trim(order: &Order<'_>, constraints: &[(u32, u32)], is_core: &mut [bool], direction: Direction) {
    let next = |txn: u32, visit: &mut dyn FnMut(u32)| {
        let session = order.links.session(order.history, txn);
        match direction {
            Direction::Forward => {
                if txn + 1 < session.end {
                    visit(txn + 1);
                }
                let readers = order.links.readers_of(txn).iter();
                for place in readers {
                    visit(order.reads[*place as usize].txn);
                }
            }
            Direction::Backward => {
                if txn > session.start {
                    visit(txn - 1);
                }
                let sources = order.reads[order.links.reads_of(txn)].iter().map(|read| read.source);
                for source in sources.filter(|source| *source != NONE) {
                    visit(source);
                }
            }
        }
        let first = constraints.partition_point(|(from, _)| *from < txn);
        let own = constraints[first..].iter().take_while(|(from, _)| *from == txn);
        for (_, to) in own {
            visit(*to);
        }
    };
    let mut waits = vec![0_u32; is_core.len()];
    let all = 0..is_core.len() as u32;
    for txn in all.clone().filter(|txn| is_core[*txn as usize]) {
        next(txn, &mut |to| waits[to as usize] += 1);
    }
    let is_free = |txn: &u32| is_core[*txn as usize] && waits[*txn as usize] == 0;
    let mut free: Vec<u32> = all.filter(is_free).collect();
    while let Some(txn) = free.pop() {
        is_core[txn as usize] = false;
        next(txn, &mut |to| {
            waits[to as usize] -= 1;
            if waits[to as usize] == 0 && is_core[to as usize] {
                free.push(to);
            }
        });
    }
}
