//! A worker thread of the search. It computes the successors of states, and checks the properties in each new
//! one. The [crate documentation](crate) defines *eager* and *fair continuation*.

use crate::{
    frontier::{Block, SharedSearchState},
    liveness::FairRunner,
    packed::PackedState,
    stepper::{Changed, GlobalStep, Stepper},
    system::{Evaluation, System},
    visited::Visited,
};
use std::sync::atomic::Ordering::Relaxed;

/// The maximum number of consecutive eager deliveries. Exceeding it indicates a bug in the system: a message
/// stays eager after its delivery.
const EAGER_STEPS_MAX: usize = 1_000;
/// The maximum number of states in a block, the unit of work that threads exchange.
const BLOCK_STATES_MAX: usize = 512;
/// The size of each thread's cache of recently seen fingerprints. It avoids about half of the lookups in the
/// shared visited set.
const RECENT_SLOTS: usize = 1 << 15;

/// Takes steps and evaluates properties on behalf of one thread.
pub(super) struct Evaluator<'t, S: System> {
    pub stepper: Stepper<'t, S>,
    fair_runner: FairRunner,
    /// Whether the network can lose messages.
    may_lose: bool,
}

/// The result of checking one state.
pub(super) struct StateEvaluation {
    pub verdict: Evaluation,
    pub is_idle: bool,
}

impl<'t, S: System> Evaluator<'t, S> {
    pub fn new(stepper: Stepper<'t, S>) -> Self {
        let may_lose = stepper.tables.may_lose();
        Evaluator { stepper, fair_runner: FairRunner::default(), may_lose }
    }

    /// Takes a step and all eager deliveries after it. Returns the verdict on the intermediate states.
    pub fn step(
        &mut self,
        state: &mut PackedState,
        global_step: GlobalStep,
        mut count: impl FnMut(GlobalStep),
    ) -> Evaluation {
        count(global_step);
        let touched = self.stepper.take(state, global_step);
        self.deliver_eager(state, touched, count)
    }

    /// Delivers eager messages one by one. Returns the verdict on the intermediate states.
    ///
    /// The intermediate states are checked even if the final state was visited before, because that visit may
    /// have come by another path.
    pub fn deliver_eager(
        &mut self,
        state: &mut PackedState,
        mut touched: Changed,
        mut count: impl FnMut(GlobalStep),
    ) -> Evaluation {
        let mut verdict = Evaluation::NOTHING;
        let mut scan_scope = touched;
        for _ in 0..EAGER_STEPS_MAX {
            let Some(eager) = self.stepper.next_eager_step(state, scan_scope) else {
                return verdict;
            };
            verdict = verdict.and(self.stepper.check(state, touched.nodes));
            count(eager);
            touched = self.stepper.take(state, eager);
            scan_scope = Changed::ALL; // One step may have made several messages eager.
        }

        panic!("{EAGER_STEPS_MAX} eager deliveries in a row: a delivered message stays eager");
    }

    /// Checks the properties in a new state. `changed` is the bit set of the nodes that need to be checked
    /// again. Liveness is checked only if `known` is given, which holds the states of earlier fair
    /// continuations.
    pub fn evaluate(
        &mut self,
        state: &PackedState,
        changed: u32,
        known: Option<&Visited>,
    ) -> StateEvaluation {
        let mut verdict = self.stepper.check(state, changed);

        let is_idle = self.stepper.is_idle(state);
        if is_idle {
            let locals = self.stepper.locals(state);
            verdict = verdict.and(self.stepper.tables.system.check_idle(&locals));
        }

        if let Some(known) = known {
            verdict = verdict.and(self.follow(state, known));
        }
        StateEvaluation { verdict, is_idle }
    }

    /// Follows the fair continuations of a state: with its messages, and without them if they can be lost.
    pub fn follow(&mut self, state: &PackedState, known: &Visited) -> Evaluation {
        let verdict = self.fair_runner.follow(&mut self.stepper, state, known);
        if !self.may_lose {
            return verdict;
        }
        verdict.and(self.fair_runner.follow_without_messages(&mut self.stepper, state, known))
    }
}

/// The buffers, caches and counters of one thread, which are kept from level to level.
pub(super) struct Worker<'t, S: System> {
    evaluator: Evaluator<'t, S>,
    pub counts: Counts,
    state: PackedState,
    next: PackedState,
    global_steps: Vec<GlobalStep>,
    block: Block,
    /// A cache of fingerprints that are already in the visited set.
    recent: Box<[u64]>,
}

/// The counters of a thread.
#[derive(Default)]
pub(super) struct Counts {
    pub verdict: Evaluation,
    pub idle: u64,
    pub terminal: u64,
    /// The number of steps taken of each kind, indexed by the kind's id.
    pub kinds: Vec<u64>,
    /// The number of steps that lost a message.
    pub drops: u64,
    /// States found since the shared counters were updated.
    unique: u64,
    generated: u64,
}

impl<'t, S: System> Worker<'t, S> {
    pub fn new(stepper: Stepper<'t, S>) -> Self {
        Worker {
            evaluator: Evaluator::new(stepper),
            counts: Counts::default(),
            state: PackedState::default(),
            next: PackedState::default(),
            global_steps: Vec::new(),
            block: Block::default(),
            recent: vec![0; RECENT_SLOTS].into(),
        }
    }

    /// How often two eager messages waited for the same node.
    pub fn eager_conflicts(&self) -> u64 {
        self.evaluator.stepper.eager_conflicts
    }

    /// Puts the initial state into the next level.
    pub fn begin(&mut self, shared: &SharedSearchState) {
        self.next = self.evaluator.stepper.start();
        let counts = &mut self.counts;
        let intermediate =
            self.evaluator.deliver_eager(&mut self.next, Changed::ALL, |global_step| {
                counts.count_step(global_step)
            });
        counts.verdict = counts.verdict.and(intermediate);
        counts.generated += 1;

        self.enqueue_if_new(shared, u32::MAX);
        self.submit_block(shared);
    }

    /// Expands blocks of the current level until there are none, or the search is to stop.
    pub fn run(&mut self, shared: &SharedSearchState) {
        while let Some(block) = shared.next_block() {
            let mut bytes = &block.bytes[..];
            let nodes = self.evaluator.stepper.tables.system.nodes();
            while !bytes.is_empty() {
                self.state.decode(&mut bytes, nodes);
                self.expand(shared);
            }
            self.flush_counts(shared);
        }
        self.submit_block(shared);
    }

    /// Takes every enabled step from `self.state`, and enqueues the new successors.
    fn expand(&mut self, shared: &SharedSearchState) {
        let mut global_steps = std::mem::take(&mut self.global_steps);
        self.evaluator.stepper.global_steps(&self.state, &mut global_steps);
        self.counts.terminal += u64::from(global_steps.is_empty());
        self.counts.generated += global_steps.len() as u64;

        for global_step in &global_steps {
            self.next.copy_from(&self.state);
            let counts = &mut self.counts;
            let intermediate = self
                .evaluator
                .step(&mut self.next, *global_step, |global_step| counts.count_step(global_step));
            counts.verdict = counts.verdict.and(intermediate);

            if self.next.fingerprint != self.state.fingerprint {
                self.enqueue_if_new(shared, self.next.changed_since(&self.state));
            }
        }

        self.global_steps = global_steps;
    }

    /// Adds `self.next` to the next level, if it is new.
    fn enqueue_if_new(&mut self, shared: &SharedSearchState, changed: u32) {
        let fingerprint = self.next.fingerprint;
        let recent = &mut self.recent[fingerprint as usize % RECENT_SLOTS];
        if *recent == fingerprint {
            return;
        }
        *recent = fingerprint;
        if !shared.visited.insert(fingerprint) {
            return;
        }

        self.counts.unique += 1;
        let examined = self.evaluator.evaluate(&self.next, changed, shared.fair_visited.as_ref());
        self.counts.verdict = self.counts.verdict.and(examined.verdict);
        self.counts.idle += u64::from(examined.is_idle);

        self.next.encode(&mut self.block.bytes);
        self.block.states += 1;
        if self.block.states == BLOCK_STATES_MAX {
            self.submit_block(shared);
        }
    }

    /// Hands the block that is being filled to the next level.
    fn submit_block(&mut self, shared: &SharedSearchState) {
        let mut block = std::mem::take(&mut self.block);
        if block.states > 0 {
            block.bytes.shrink_to_fit();
            self.block.bytes.reserve(block.bytes.len());
            shared.add_block(block);
        }
        self.flush_counts(shared);
    }

    /// Moves this thread's state counts to the shared counters.
    fn flush_counts(&mut self, shared: &SharedSearchState) {
        shared.unique.fetch_add(std::mem::take(&mut self.counts.unique), Relaxed);
        shared.generated.fetch_add(std::mem::take(&mut self.counts.generated), Relaxed);
    }
}

impl Counts {
    fn count_step(&mut self, global_step: GlobalStep) {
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
