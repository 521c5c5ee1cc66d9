//! Takes given steps and describes them, for replays and for found violations.

use super::{
    cursor::{Changed, Cursor, GlobalStep},
    fair::{FAIR_STEPS_MAX, FairRunner, FairStep, fair_steps, lose_all, take_fair_step},
    packed::PackedState,
    system::{Evaluation, System, TERMINATION},
    tables::Tables,
    trace::{Action, PathStep, ReplayError, Snapshot, Stage, Target, Trace, action_in, snapshot},
    visited::Visited,
    worker::Evaluator,
};
use std::{collections::HashSet, sync::Arc};

/// Takes the actions one after the other, each with the eager deliveries after it.
pub fn replay<S: System>(
    tables: &Tables<S>,
    actions: &[Action<S::Message, S::Event>],
) -> Result<Trace<S>, ReplayError> {
    let mut teller = Replayer::new(tables);
    teller.choose_all(actions)?;
    Ok(teller.finish())
}

/// Takes the actions as [`replay`] does, and if the target is met only later, a fair continuation.
///
/// The verdict of the trace says whether the target was met.
pub fn replay_to<S: System>(
    tables: &Tables<S>,
    actions: &[Action<S::Message, S::Event>],
    target: Target,
) -> Result<Trace<S>, ReplayError> {
    let mut teller = Replayer::new(tables);
    teller.choose_all(actions)?;
    if !target.is_met_by(teller.verdict) {
        teller.continue_fairly(target);
    }
    Ok(teller.finish())
}

/// Takes the steps with these numbers, and if the target is met only later, a fair continuation.
pub(super) fn replay_choices<S: System>(
    tables: &Tables<S>,
    choices: &[u16],
    target: Target,
) -> Trace<S> {
    let mut teller = Replayer::new(tables);
    for choice in choices {
        teller.evaluator.cursor.global_steps(&teller.state, &mut teller.global_steps);
        let global_step = teller.global_steps[usize::from(*choice)];
        teller.choose(global_step);
    }
    if !target.is_met_by(teller.verdict) {
        teller.continue_fairly(target);
    }
    teller.finish()
}

/// Takes steps and describes them.
struct Replayer<'t, S: System> {
    tables: &'t Tables<S>,
    evaluator: Evaluator<'t, S>,
    state: PackedState,
    global_steps: Vec<GlobalStep>,
    start: Arc<Snapshot<S>>,
    here: Arc<Snapshot<S>>,
    steps: Vec<PathStep<S>>,
    verdict: Evaluation,
    is_endless: bool,
}

impl<'t, S: System> Replayer<'t, S> {
    fn new(tables: &'t Tables<S>) -> Self {
        let mut evaluator = Evaluator::new(Cursor::with_small_caches(tables));
        let state = evaluator.cursor.start();
        let start = Arc::new(snapshot(tables, &state));
        let mut teller = Replayer {
            tables,
            evaluator,
            state,
            global_steps: Vec::new(),
            here: start.clone(),
            start,
            steps: Vec::new(),
            verdict: Evaluation::NOTHING,
            is_endless: false,
        };
        teller.settle();
        teller
    }

    fn choose_all(&mut self, actions: &[Action<S::Message, S::Event>]) -> Result<(), ReplayError> {
        for (index, action) in actions.iter().enumerate() {
            self.evaluator.cursor.global_steps(&self.state, &mut self.global_steps);
            let is_it = |global_step: &&GlobalStep| {
                action_in(self.tables, &self.state, **global_step) == *action
            };
            let global_step = *self.global_steps.iter().find(is_it).ok_or(ReplayError { index })?;
            self.choose(global_step);
        }
        Ok(())
    }

    /// Takes a step and all eager deliveries after it.
    fn choose(&mut self, global_step: GlobalStep) {
        let action = action_in(self.tables, &self.state, global_step);
        self.evaluator.cursor.take(&mut self.state, global_step);
        self.record_step(action, Stage::Chosen);
        self.settle();
    }

    fn settle(&mut self) {
        self.check();
        while let Some(eager) = self.evaluator.cursor.eager(&self.state, Changed::ALL) {
            let action = action_in(self.tables, &self.state, eager);
            self.evaluator.cursor.take(&mut self.state, eager);
            self.record_step(action, Stage::Eager);
            self.check();
        }
    }

    fn check(&mut self) {
        let examined = self.evaluator.evaluate(&self.state, u32::MAX, None);
        self.verdict = self.verdict.and(examined.verdict);
    }

    /// Adds the fair continuation that meets the target: this one, or the one with everything lost first.
    fn continue_fairly(&mut self, target: Target) {
        let mut fair_runner = FairRunner::default();
        let verdict = fair_runner.follow(&mut self.evaluator.cursor, &self.state, &Visited::new());
        if !target.is_met_by(verdict) && self.tables.may_lose() {
            lose_all(&self.evaluator.cursor, &mut self.state);
            self.record_step(Action::LoseAll, Stage::Fair);
        }
        let mut passed = HashSet::new();
        while passed.insert(self.state.fingerprint) && passed.len() <= FAIR_STEPS_MAX {
            let steps = fair_steps(&mut self.evaluator.cursor, &self.state);
            if steps.is_empty() {
                let locals = self.evaluator.cursor.locals(&self.state);
                self.verdict = self.verdict.and(self.tables.system.check_final(&locals));
                return;
            }
            for step in steps {
                self.record_fair_step(step);
            }
        }
        self.is_endless = true;
        self.verdict.violated |= 1 << TERMINATION;
    }

    fn record_fair_step(&mut self, step: FairStep) {
        let action = match step {
            FairStep::Ignored(message_id) => {
                Action::Drop(self.tables.messages.get(message_id).envelope.clone())
            }
            FairStep::GlobalStep(global_step) => action_in(self.tables, &self.state, global_step),
        };
        take_fair_step(&mut self.evaluator.cursor, &mut self.state, step);
        self.record_step(action, Stage::Fair);
    }

    fn record_step(&mut self, action: Action<S::Message, S::Event>, stage: Stage) {
        let after = Arc::new(snapshot(self.tables, &self.state));
        let before = std::mem::replace(&mut self.here, after.clone());
        self.steps.push(PathStep { action, stage, before, after });
    }

    fn finish(self) -> Trace<S> {
        let Replayer { start, steps, verdict, is_endless, .. } = self;
        Trace { start, steps, verdict, is_endless }
    }
}
