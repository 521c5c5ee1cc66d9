//! Explains a cycle: names its operations, and gives the reason for each derived step.

use super::{
    names::{key_name, session_name, value_name},
    order::Order,
    paths::{Edge, EdgeKind, Graph, OrderConstraint, PathSearch},
    reads::{BadRead, Read},
    record::{History, NONE, Op},
    violation::{Link, LinkKind, Operation, Pattern, Reason, Violation},
};

/// Maximum number of operations to name in one transaction. The others are only counted.
const OPERATIONS_SHOWN: usize = 8;

/// Puts one violation together.
pub struct Explainer<'a> {
    history: &'a History,
    reads: &'a [Read],
    /// Transactions in the order of mention, with those of their operations that matter.
    nodes: Vec<(u32, Vec<u32>)>,
    cycle: Vec<Link>,
    reasons: Vec<Reason>,
}

/// From which constraints a constraint may follow: all that were derived before it, for readers of one
/// session.
#[derive(Clone, Copy)]
pub struct Derived<'a> {
    /// In the order of derivation.
    pub constraints: &'a [OrderConstraint],
    /// A transaction of the session; [`NONE`] if constraints follow from causality alone, for readers
    /// anywhere.
    pub session: u32,
}

/// A read of an outdated value.
pub struct Stale {
    /// From the write that was read to the newer one; nothing if the initial value was read.
    pub source: Vec<Edge>,
    /// From the newer one to the read.
    pub past: Vec<Edge>,
    pub read: Read,
}

impl Stale {
    pub fn steps(&self) -> u32 {
        (self.source.len() + self.past.len()) as u32
    }
}

impl Derived<'_> {
    /// Constraints follow from causality alone.
    pub const NOTHING: Self = Self { constraints: &[], session: NONE };
}

impl<'a> Explainer<'a> {
    pub fn new(history: &'a History, reads: &'a [Read]) -> Self {
        Self { history, reads, nodes: Vec::new(), cycle: Vec::new(), reasons: Vec::new() }
    }

    /// A read that is wrong by itself.
    pub fn fault(mut self, fault: BadRead) -> Violation {
        if let Some(writer) = fault.writer.filter(|writer| *writer != fault.txn) {
            let key = self.history.ops[fault.op as usize].key;
            self.mention_writes(writer, key);
        }
        self.mention(fault.txn, fault.op);
        if fault.writer == Some(fault.txn) {
            self.mention_writes(fault.txn, self.history.ops[fault.op as usize].key);
        }
        self.finish(fault.pattern, None, true)
    }

    /// A cycle of sessions and reads alone.
    pub fn plain_cycle(mut self, steps: &[Edge], is_shortest: bool) -> Violation {
        self.cycle = steps.iter().map(|step| self.plain(step)).collect();
        self.finish(Pattern::CyclicCO, None, is_shortest)
    }

    /// A cycle with constraints.
    pub fn cycle(
        mut self,
        pattern: Pattern,
        order: &Order<'_>,
        steps: &[Edge],
        derived: Derived<'_>,
        is_shortest: bool,
    ) -> Violation {
        let cycle = steps.iter().map(|step| self.link(order, step, derived)).collect();
        self.cycle = cycle;
        self.finish(pattern, Some(&order.rank), is_shortest)
    }

    /// Explains a read of an outdated value.
    pub fn stale(
        mut self,
        pattern: Pattern,
        order: &Order<'_>,
        stale: &Stale,
        derived: Derived<'_>,
        is_shortest: bool,
    ) -> Violation {
        let Stale { source, past, read } = stale;
        let newer = past.first().map_or(NONE, |step| step.from);
        let mut cycle: Vec<_> = source.iter().map(|step| self.link(order, step, derived)).collect();
        self.mention_writes(newer, read.key);
        self.mention_writes(read.source, read.key);
        let first = self.node(newer);
        let second = self.node(read.source);
        if source.is_empty() {
            cycle.push(Link { from: second, to: first, reason: LinkKind::Initial });
        }
        let past = past.iter().map(|step| self.link(order, step, derived)).collect();
        self.mention(read.txn, read.op);
        let key = self.key(read.key);
        let reader = self.node(read.txn);
        self.reasons.push(Reason { first, second, key, reader, past });
        cycle.push(Link {
            from: first,
            to: second,
            reason: LinkKind::Constraint(self.reasons.len() - 1),
        });
        self.cycle = cycle;
        self.finish(pattern, Some(&order.rank), is_shortest)
    }

    fn link(&mut self, order: &Order<'_>, step: &Edge, derived: Derived<'_>) -> Link {
        let EdgeKind::Constraint(run) = step.kind else { return self.plain(step) };
        let key = order.writes.run(run as usize).key;
        self.mention_writes(step.from, key);
        self.mention_writes(step.to, key);
        let from = self.node(step.from);
        let to = self.node(step.to);
        let is_known = |reason: &Reason| (reason.first, reason.second) == (from, to);
        if let Some(known) = self.reasons.iter().position(is_known) {
            return Link { from, to, reason: LinkKind::Constraint(known) };
        }
        let earlier = earlier(derived, step, run, order);
        let (past, reader) = path_to_reader(order, step, key, earlier);
        let past = past.iter().map(|step| self.link(order, step, earlier)).collect();
        self.mention(reader.txn, reader.op);
        let key = self.key(key);
        let reader = self.node(reader.txn);
        self.reasons.push(Reason { first: from, second: to, key, reader, past });
        Link { from, to, reason: LinkKind::Constraint(self.reasons.len() - 1) }
    }

    fn plain(&mut self, step: &Edge) -> Link {
        let reason = match step.kind {
            EdgeKind::Reads(place) if self.is_session_order(place) => LinkKind::Session,
            EdgeKind::Reads(place) => {
                let read = self.reads[place as usize];
                self.mention_writes(step.from, read.key);
                self.mention(step.to, read.op);
                LinkKind::Reads(self.describe(self.history.ops[read.op as usize]))
            }
            EdgeKind::Session | EdgeKind::Constraint(_) => LinkKind::Session,
        };
        let from = self.node(step.from);
        let to = self.node(step.to);
        Link { from, to, reason }
    }

    fn is_session_order(&self, place: u32) -> bool {
        Some(self.reads[place as usize].key) == self.history.session_order()
    }

    fn node(&mut self, txn: u32) -> usize {
        if let Some(known) = self.nodes.iter().position(|(node, _)| *node == txn) {
            return known;
        }
        self.nodes.push((txn, Vec::new()));
        self.nodes.len() - 1
    }

    fn mention(&mut self, txn: u32, op: u32) {
        let node = self.node(txn);
        if !self.nodes[node].1.contains(&op) {
            self.nodes[node].1.push(op);
        }
    }

    fn mention_writes(&mut self, txn: u32, key: u32) {
        if txn == NONE {
            return;
        }
        let ops = self.history.txns[txn as usize].ops();
        for op in
            ops.filter(|op| self.history.ops[*op].is_write && self.history.ops[*op].key == key)
        {
            self.mention(txn, op as u32);
        }
    }

    fn key(&self, key: u32) -> String {
        key_name(&self.history.keys[key as usize])
    }

    fn describe(&self, op: Op) -> String {
        let key = self.key(op.key);
        match op.value {
            NONE => format!("{key} initial"),
            value => format!("{key}={}", value_name(&self.history.values[value as usize])),
        }
    }

    /// Letters follow causality where it is an order, so that most links lead forward.
    fn finish(self, pattern: Pattern, rank: Option<&[u32]>, is_shortest: bool) -> Violation {
        let mut sorted: Vec<usize> = (0..self.nodes.len()).collect();
        let place = |txn: u32| match (txn, rank) {
            (NONE, _) => 0,
            (txn, Some(rank)) => rank[txn as usize] + 1,
            (_, None) => 1,
        };
        sorted.sort_by_key(|node| place(self.nodes[*node].0));
        let mut renamed = vec![0; sorted.len()];
        for (new, old) in sorted.iter().enumerate() {
            renamed[*old] = new;
        }
        let operations = sorted.iter().map(|node| self.operation(&self.nodes[*node])).collect();
        let mut cycle = self.cycle;
        let mut reasons = self.reasons;
        let links = reasons.iter_mut().flat_map(|reason| &mut reason.past).chain(&mut cycle);
        for link in links {
            link.from = renamed[link.from];
            link.to = renamed[link.to];
        }
        for reason in &mut reasons {
            for node in [&mut reason.first, &mut reason.second, &mut reason.reader] {
                *node = renamed[*node];
            }
        }
        // A way along a session may have one step too many if it ends at a transaction that is kept apart.
        let is_shortest = is_shortest && self.history.session_order().is_none();
        Violation { pattern, operations, cycle, reasons, is_shortest }
    }

    fn operation(&self, (txn, mentioned): &(u32, Vec<u32>)) -> Operation {
        if *txn == NONE {
            let what = "every key has its initial value".to_owned();
            return Operation { session: None, number: 0, line: 0, what };
        }
        let told = self.history.txns[*txn as usize];
        let mut ops = mentioned.clone();
        if ops.is_empty() {
            ops.push(told.ops().start as u32);
        }
        ops.sort_unstable();
        let words = ops.iter().take(OPERATIONS_SHOWN).map(|op| {
            let op = self.history.ops[*op as usize];
            format!("{} {}", if op.is_write { "writes" } else { "reads" }, self.describe(op))
        });
        let mut what = words.collect::<Vec<_>>().join(", ");
        let unsaid = told.ops().len() - ops.len().min(OPERATIONS_SHOWN);
        if unsaid > 0 {
            what += &format!(", and {unsaid} more");
        }
        let session = Some(session_name(&self.history.sessions[told.session as usize]));
        Operation { session, number: told.number, line: told.line, what }
    }
}

/// The constraints that were known when this one was derived.
fn earlier<'a>(derived: Derived<'a>, step: &Edge, run: u32, order: &Order<'_>) -> Derived<'a> {
    let is_it = |constraint: &OrderConstraint| {
        (constraint.run, constraint.second) == (run, step.to)
            && constraint.pos >= order.pos(step.from)
    };
    let known = derived.constraints.iter().position(is_it).unwrap_or(0);
    Derived { constraints: &derived.constraints[..known], session: derived.session }
}

/// Explains how the first event of a contradiction became a dependency of the reader.
fn path_to_reader(
    order: &Order<'_>,
    constraint: &Edge,
    key: u32,
    earlier: Derived<'_>,
) -> (Vec<Edge>, Read) {
    let mut constraints = earlier.constraints.to_vec();
    constraints.sort_unstable();
    let mut walk = PathSearch::on(Graph {
        history: order.history,
        reads: order.reads,
        links: &order.links,
        constraints: Some((order, &constraints)),
    });
    let readers =
        order.links.readers_of(constraint.to).iter().map(|place| order.reads[*place as usize]);
    let counts = |read: &Read| {
        let in_session = || {
            let session = order.links.session(order.history, earlier.session);
            session.contains(&read.txn)
        };
        read.key == key && (earlier.session == NONE || in_session())
    };
    let mut readers: Vec<Read> = readers.filter(counts).collect();
    readers.sort_unstable_by_key(|read| read.txn);
    let sought = |txn: u32| readers.binary_search_by_key(&txn, |read| read.txn).is_ok();
    let path = walk.shortest(constraint.from, NONE, sought).expect("a must has a reader");
    let end = path.last().map_or(NONE, |step| step.to);
    let read = readers.iter().find(|read| read.txn == end).expect("it was sought");
    (path, *read)
}
