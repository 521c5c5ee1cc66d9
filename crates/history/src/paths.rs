//! Shortest paths through a history. Any distance along one session counts as one step, because it needs no
//! explanation.

use super::{
    order::{Links, Order},
    reads::Read,
    record::{History, NONE},
};
use std::ops::ControlFlow;

/// Steps that the search for a shortest cycle may take in all. Beyond it the shortest found so far is shown.
pub const WALK_STEPS_MAX: u64 = 30_000_000;

/// The first transaction must come before the second, although causality does not say so: both write a
/// key, and someone read the second's value and had the first in its past.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OrderConstraint {
    /// The run of the first transaction. Earlier writes of its session to this key must come before, too.
    pub run: u32,
    pub pos: u32,
    pub first: u32,
    pub second: u32,
}

/// The kind of an edge between two transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EdgeKind {
    /// The order of one session.
    Session,
    /// A reads-from edge: the place among the reads.
    Reads(u32),
    /// A derived ordering edge: the run of the key.
    Constraint(u32),
}

/// One step of a way.
#[derive(Clone, Copy, Debug)]
pub struct Edge {
    pub from: u32,
    pub to: u32,
    pub kind: EdgeKind,
}

/// The graph for the search.
#[derive(Clone, Copy)]
pub struct Graph<'a> {
    pub history: &'a History,
    pub reads: &'a [Read],
    pub links: &'a Links,
    /// Sorted; with the order that leaves them open.
    pub constraints: Option<(&'a Order<'a>, &'a [OrderConstraint])>,
}

/// The state of a breadth-first search, reused across searches.
pub struct PathSearch<'a> {
    graph: Graph<'a>,
    /// The step by which a transaction was reached, in the round of that number.
    reached: Vec<(u32, Edge)>,
    round: u32,
    queue: Vec<(u32, u32)>,
    /// From which place on all of a session has been reached; and all constraints of a run, by index.
    sessions: Vec<u32>,
    runs: Vec<u32>,
    touched: (Vec<u32>, Vec<u32>),
    steps: u64,
}

impl<'a> PathSearch<'a> {
    pub fn on(graph: Graph<'a>) -> Self {
        let nowhere = Edge { from: NONE, to: NONE, kind: EdgeKind::Session };
        let runs = graph.constraints.map_or(0, |(order, _)| order.writes.runs());
        Self {
            graph,
            reached: vec![(0, nowhere); graph.history.txns.len()],
            round: 0,
            queue: Vec::new(),
            sessions: vec![NONE; graph.history.sessions.len()],
            runs: vec![NONE; runs],
            touched: (Vec::new(), Vec::new()),
            steps: 0,
        }
    }

    /// Returns whether the search may continue. If not, the result is perhaps not the shortest one.
    pub fn has_budget(&self) -> bool {
        self.steps < WALK_STEPS_MAX
    }

    /// Visits all that is after the start, the nearest first, with its distance. The start itself is
    /// visited if it is after itself.
    pub fn explore(
        &mut self,
        start: u32,
        far: u32,
        mut visit: impl FnMut(u32, u32) -> ControlFlow<()>,
    ) {
        self.reset();
        self.queue.push((start, 0));
        let mut done = 0;
        while let Some((from, distance)) = self.queue.get(done).copied() {
            done += 1;
            if distance >= far {
                return;
            }
            let known = self.queue.len();
            self.expand(from, distance + 1);
            self.steps += (self.queue.len() - known) as u64 + 1;
            for place in known..self.queue.len() {
                if visit(self.queue[place].0, distance + 1).is_break() {
                    return;
                }
            }
        }
    }

    /// The shortest path to a target, if there is one of at most `far` steps.
    pub fn shortest(
        &mut self,
        start: u32,
        far: u32,
        is_sought: impl Fn(u32) -> bool,
    ) -> Option<Vec<Edge>> {
        let mut found = None;
        self.explore(start, far, |txn, _| {
            if is_sought(txn) {
                found = Some(txn);
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        });
        found.map(|end| self.path(start, end))
    }

    /// Returns the path by which the last exploration reached `end`.
    pub fn path(&self, start: u32, end: u32) -> Vec<Edge> {
        let mut path = vec![self.reached[end as usize].1];
        while let Some(first) = path.last().filter(|step| step.from != start) {
            path.push(self.reached[first.from as usize].1);
        }
        path.reverse();
        path
    }

    fn reset(&mut self) {
        self.round += 1;
        self.queue.clear();
        for session in self.touched.0.drain(..) {
            self.sessions[session as usize] = NONE;
        }
        for run in self.touched.1.drain(..) {
            self.runs[run as usize] = NONE;
        }
    }

    fn reach(&mut self, step: Edge, distance: u32) {
        let reached = &mut self.reached[step.to as usize];
        if reached.0 != self.round {
            *reached = (self.round, step);
            self.queue.push((step.to, distance));
        }
    }

    fn expand(&mut self, from: u32, distance: u32) {
        let Graph { history, reads, links, constraints } = self.graph;
        let session = history.txns[from as usize].session;
        let end = links.session(history, from).end.min(self.sessions[session as usize]);
        for to in from + 1..end {
            self.reach(Edge { from, to, kind: EdgeKind::Session }, distance);
        }
        if from + 1 < end {
            self.sessions[session as usize] = from + 1;
            self.touched.0.push(session);
        }
        for place in links.readers_of(from) {
            let to = reads[*place as usize].txn;
            self.reach(Edge { from, to, kind: EdgeKind::Reads(*place) }, distance);
        }
        if let Some((order, constraints)) = constraints {
            for run in order.writes.of_txn(from) {
                self.expand_run(order, constraints, *run, from, distance);
            }
        }
    }

    fn expand_run(
        &mut self,
        order: &Order<'_>,
        constraints: &[OrderConstraint],
        run: u32,
        from: u32,
        distance: u32,
    ) {
        let first = constraints.partition_point(|constraint| {
            (constraint.run, constraint.pos) < (run, order.pos(from))
        });
        let known = self.runs[run as usize] as usize;
        let new = &constraints[first..constraints.len().min(known.max(first))];
        let mut all = true;
        for constraint in new.iter().take_while(|constraint| constraint.run == run) {
            let to = constraint.second;
            self.steps += 1;
            // Causality already orders these two, unless it is a later transaction of the same session.
            if to == from || order.is_before(from, to) {
                all = false;
            } else {
                self.reach(Edge { from, to, kind: EdgeKind::Constraint(run) }, distance);
            }
        }
        if first < known && all {
            self.runs[run as usize] = first as u32;
            self.touched.1.push(run);
        }
    }
}

/// The shortest cycle that takes a constraint, and whether it is certainly the shortest. Causality has no
/// cycles of its own here.
pub fn shortest_cycle(walk: &mut PathSearch<'_>, starts: &[u32]) -> Option<(Vec<Edge>, bool)> {
    let mut best: Option<Vec<Edge>> = None;
    for start in starts {
        if !walk.has_budget() {
            return best.map(|cycle| (cycle, false));
        }
        let far = best.as_ref().map_or(NONE, |cycle| cycle.len() as u32 - 1);
        if far < 2 {
            break; // No cycle is shorter than two.
        }
        if let Some(cycle) = walk.shortest(*start, far, |txn| txn == *start) {
            best = Some(cycle);
        }
    }
    best.map(|cycle| (cycle, true))
}
