//! One thread of a search. It expands states and examines the new ones.

use super::{
    cursor::{Changed, Cursor, GlobalStep},
    fair::FairRunner,
    level::{Block, Shared},
    packed::PackedState,
    system::{Evaluation, System},
    visited::Visited,
};
use std::sync::atomic::Ordering::Relaxed;

/// Eager deliveries in a row; more means that a delivered message stays eager.
const EAGER_STEPS_MAX: usize = 1_000;
/// States of a block, the unit in which work is shared.
const BLOCK_STATES_MAX: usize = 512;
/// Slots of a thread's list of recent states, which saves about half of the lookups in the shared set.
const RECENT: usize = 1 << 15;

/// Checks states, with its own view of the tables.
pub(super) struct Evaluator<'t, S: System> {
    pub cursor: Cursor<'t, S>,
    fair_runner: FairRunner,
    may_lose: bool,
}

/// The result of an examination.
pub(super) struct StateEvaluation {
    pub verdict: Evaluation,
    pub is_idle: bool,
}

impl<'t, S: System> Evaluator<'t, S> {
    pub fn new(cursor: Cursor<'t, S>) -> Self {
        let may_lose = cursor.tables.may_lose();
        Evaluator { cursor, fair_runner: FairRunner::default(), may_lose }
    }

    /// Takes a step and all eager deliveries after it. Returns the verdict on the intermediate states.
    pub fn step(
        &mut self,
        state: &mut PackedState,
        global_step: GlobalStep,
        mut count: impl FnMut(GlobalStep),
    ) -> Evaluation {
        count(global_step);
        let touched = self.cursor.take(state, global_step);
        self.settle(state, touched, count)
    }

    /// Delivers eager messages one by one. Returns the verdict on the intermediate states.
    ///
    /// These are checked even if the state they lead to is known: it may have been reached another way.
    pub fn settle(
        &mut self,
        state: &mut PackedState,
        mut touched: Changed,
        mut count: impl FnMut(GlobalStep),
    ) -> Evaluation {
        let mut verdict = Evaluation::NOTHING;
        let mut suspects = touched;
        for _ in 0..EAGER_STEPS_MAX {
            let Some(eager) = self.cursor.eager(state, suspects) else { return verdict };
            verdict = verdict.and(self.cursor.check(state, touched.nodes));
            count(eager);
            touched = self.cursor.take(state, eager);
            suspects = Changed::ALL; // One step may have made several messages eager.
        }
        panic!("{EAGER_STEPS_MAX} eager deliveries in a row: a delivered message stays eager");
    }

    /// Checks a new state: the changed nodes, quiescence, and if `known` is given, its fair continuations.
    pub fn evaluate(
        &mut self,
        state: &PackedState,
        changed: u32,
        known: Option<&Visited>,
    ) -> StateEvaluation {
        let mut verdict = self.cursor.check(state, changed);
        let is_idle = self.cursor.is_idle(state);
        if is_idle {
            let locals = self.cursor.locals(state);
            verdict = verdict.and(self.cursor.tables.system.check_idle(&locals));
        }
        if let Some(known) = known {
            verdict = verdict.and(self.follow(state, known));
        }
        StateEvaluation { verdict, is_idle }
    }

    /// Follows the fair continuations of a state: with its messages, and without them if they can be lost.
    pub fn follow(&mut self, state: &PackedState, known: &Visited) -> Evaluation {
        let verdict = self.fair_runner.follow(&mut self.cursor, state, known);
        if !self.may_lose {
            return verdict;
        }
        verdict.and(self.fair_runner.follow_without_messages(&mut self.cursor, state, known))
    }
}

/// One thread of a search; it lasts for the whole search.
pub(super) struct Worker<'t, S: System> {
    evaluator: Evaluator<'t, S>,
    pub counts: Counts,
    state: PackedState,
    next: PackedState,
    global_steps: Vec<GlobalStep>,
    block: Block,
    recent: Box<[u64]>,
}

/// The counters of a thread.
#[derive(Default)]
pub(super) struct Counts {
    pub verdict: Evaluation,
    pub idle: u64,
    pub terminal: u64,
    /// By number of kind.
    pub kinds: Vec<u64>,
    pub drops: u64,
    /// States found since the shared counters were updated.
    unique: u64,
    generated: u64,
}

impl<'t, S: System> Worker<'t, S> {
    pub fn new(cursor: Cursor<'t, S>) -> Self {
        Worker {
            evaluator: Evaluator::new(cursor),
            counts: Counts::default(),
            state: PackedState::default(),
            next: PackedState::default(),
            global_steps: Vec::new(),
            block: Block::default(),
            recent: vec![0; RECENT].into(),
        }
    }

    /// How often two eager messages waited for the same node.
    pub fn eager_conflicts(&self) -> u64 {
        self.evaluator.cursor.eager_conflicts
    }

    /// Puts the initial state into the next level.
    pub fn begin(&mut self, shared: &Shared) {
        self.next = self.evaluator.cursor.start();
        let counts = &mut self.counts;
        let between = self
            .evaluator
            .settle(&mut self.next, Changed::ALL, |global_step| counts.note(global_step));
        counts.verdict = counts.verdict.and(between);
        counts.generated += 1;
        self.offer(shared, u32::MAX);
        self.submit_block(shared);
    }

    /// Expands blocks of the current level until there are none, or the search is to stop.
    pub fn run(&mut self, shared: &Shared) {
        while let Some(block) = shared.next_block() {
            let mut bytes = &block.bytes[..];
            let nodes = self.evaluator.cursor.tables.system.nodes();
            while !bytes.is_empty() {
                self.state.decode(&mut bytes, nodes);
                self.expand(shared);
            }
            self.flush_counts(shared);
        }
        self.submit_block(shared);
    }

    fn expand(&mut self, shared: &Shared) {
        let mut global_steps = std::mem::take(&mut self.global_steps);
        self.evaluator.cursor.global_steps(&self.state, &mut global_steps);
        self.counts.terminal += u64::from(global_steps.is_empty());
        self.counts.generated += global_steps.len() as u64;
        for global_step in &global_steps {
            self.next.copy_from(&self.state);
            let counts = &mut self.counts;
            let between = self
                .evaluator
                .step(&mut self.next, *global_step, |global_step| counts.note(global_step));
            counts.verdict = counts.verdict.and(between);
            if self.next.fingerprint != self.state.fingerprint {
                self.offer(shared, self.next.changed_since(&self.state));
            }
        }
        self.global_steps = global_steps;
    }

    /// Adds `self.next` to the next level, if it is new.
    fn offer(&mut self, shared: &Shared, changed: u32) {
        let fingerprint = self.next.fingerprint;
        let recent = &mut self.recent[fingerprint as usize % RECENT];
        if *recent == fingerprint {
            return;
        }
        *recent = fingerprint;
        if !shared.visited.insert(fingerprint) {
            return;
        }
        self.counts.unique += 1;
        let examined = self.evaluator.evaluate(&self.next, changed, shared.known.as_ref());
        self.counts.verdict = self.counts.verdict.and(examined.verdict);
        self.counts.idle += u64::from(examined.is_idle);
        self.next.encode(&mut self.block.bytes);
        self.block.states += 1;
        if self.block.states == BLOCK_STATES_MAX {
            self.submit_block(shared);
        }
    }

    /// Hands the block that is being filled to the next level.
    fn submit_block(&mut self, shared: &Shared) {
        let mut block = std::mem::take(&mut self.block);
        if block.states > 0 {
            block.bytes.shrink_to_fit();
            self.block.bytes.reserve(block.bytes.len());
            shared.add_block(block);
        }
        self.flush_counts(shared);
    }

    /// Adds to the shared counters.
    fn flush_counts(&mut self, shared: &Shared) {
        shared.unique.fetch_add(std::mem::take(&mut self.counts.unique), Relaxed);
        shared.generated.fetch_add(std::mem::take(&mut self.counts.generated), Relaxed);
    }
}

impl Counts {
    fn note(&mut self, global_step: GlobalStep) {
        let (GlobalStep::Deliver { kind, .. } | GlobalStep::Fire { kind, .. }) = global_step else {
            self.drops += 1;
            return;
        };
        let kind = usize::from(kind);
        if kind >= self.kinds.len() {
            self.kinds.resize(kind + 1, 0);
        }
        self.kinds[kind] += 1;
    }
}
