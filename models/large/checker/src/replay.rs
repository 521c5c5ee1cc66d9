//! Replays a sequence of steps from the initial state, and records it as a [`Trace`]. The [crate
//! documentation](crate) defines *eager* and *fair continuation*.

use crate::{
    liveness::{FAIR_STEPS_MAX, FairRunner, FairStep, fair_steps, lose_all, take_fair_step},
    packed::PackedState,
    stepper::{Changed, GlobalStep, Stepper},
    system::{Evaluation, System, TERMINATION},
    tables::Tables,
    trace::{
        Action, PathStep, ReplayError, Stage, SystemState, Target, Trace, action_in, snapshot,
    },
    visited::Visited,
    worker::Evaluator,
};
use std::{collections::HashSet, sync::Arc};

/// Replays the actions in order, each followed by the eager deliveries that it enables. Fails at the first
/// action that is not enabled.
pub fn replay<S: System>(
    tables: &Tables<S>,
    actions: &[Action<S::Message, S::Event>],
) -> Result<Trace<S>, ReplayError> {
    let mut replayer = Replayer::new(tables);
    replayer.choose_all(actions)?;
    Ok(replayer.finish())
}

/// Replays the actions like [`replay`]. If they do not meet the target, appends the fair continuation of the
/// last state.
///
/// The verdict of the trace says whether the target was met.
pub fn replay_to<S: System>(
    tables: &Tables<S>,
    actions: &[Action<S::Message, S::Event>],
    target: Target,
) -> Result<Trace<S>, ReplayError> {
    let mut replayer = Replayer::new(tables);
    replayer.choose_all(actions)?;
    if !target.is_met_by(replayer.verdict) {
        replayer.continue_fairly(target);
    }
    Ok(replayer.finish())
}

/// Works like [`replay_to`], but each step is given by its index among the enabled steps.
pub(super) fn replay_choices<S: System>(
    tables: &Tables<S>,
    choices: &[u16],
    target: Target,
) -> Trace<S> {
    let mut replayer = Replayer::new(tables);

    for choice in choices {
        replayer.evaluator.stepper.global_steps(&replayer.state, &mut replayer.global_steps);
        let global_step = replayer.global_steps[usize::from(*choice)];
        replayer.choose(global_step);
    }

    if !target.is_met_by(replayer.verdict) {
        replayer.continue_fairly(target);
    }
    replayer.finish()
}

/// Takes steps, and records the state before and after each.
struct Replayer<'t, S: System> {
    tables: &'t Tables<S>,
    evaluator: Evaluator<'t, S>,
    state: PackedState,
    global_steps: Vec<GlobalStep>,
    start: Arc<SystemState<S>>,
    start_verdict: Evaluation,
    current: Arc<SystemState<S>>,
    steps: Vec<PathStep<S>>,
    verdict: Evaluation,
    is_endless: bool,
}

impl<'t, S: System> Replayer<'t, S> {
    fn new(tables: &'t Tables<S>) -> Self {
        let mut evaluator = Evaluator::new(Stepper::with_small_caches(tables));
        let state = evaluator.stepper.start();
        let start = Arc::new(snapshot(tables, &state));

        let mut replayer = Replayer {
            tables,
            evaluator,
            state,
            global_steps: Vec::new(),
            current: start.clone(),
            start,
            start_verdict: Evaluation::NOTHING,
            steps: Vec::new(),
            verdict: Evaluation::NOTHING,
            is_endless: false,
        };

        replayer.deliver_eager();
        replayer
    }

    fn choose_all(&mut self, actions: &[Action<S::Message, S::Event>]) -> Result<(), ReplayError> {
        for (index, action) in actions.iter().enumerate() {
            self.evaluator.stepper.global_steps(&self.state, &mut self.global_steps);
            let matches_action = |global_step: &&GlobalStep| {
                action_in(self.tables, &self.state, **global_step) == *action
            };
            let global_step =
                *self.global_steps.iter().find(matches_action).ok_or(ReplayError { index })?;
            self.choose(global_step);
        }
        Ok(())
    }

    /// Takes a step and all eager deliveries after it.
    fn choose(&mut self, global_step: GlobalStep) {
        let action = action_in(self.tables, &self.state, global_step);
        self.evaluator.stepper.take(&mut self.state, global_step);
        self.record_step(action, Stage::Chosen);
        self.deliver_eager();
    }

    fn deliver_eager(&mut self) {
        self.check();
        while let Some(eager) = self.evaluator.stepper.next_eager_step(&self.state, Changed::ALL) {
            let action = action_in(self.tables, &self.state, eager);
            self.evaluator.stepper.take(&mut self.state, eager);
            self.record_step(action, Stage::Eager);
            self.check();
        }
    }

    /// Adds the violations and witnesses of the current state to the verdict.
    fn check(&mut self) {
        let examined = self.evaluator.evaluate(&self.state, u32::MAX, None);
        self.verdict = self.verdict.and(examined.verdict);
        match self.steps.last_mut() {
            Some(step) => step.verdict = self.verdict,
            None => self.start_verdict = self.verdict,
        }
    }

    /// Appends the fair continuation. If it would miss the target and the network can lose messages, all
    /// messages in flight are lost first.
    fn continue_fairly(&mut self, target: Target) {
        let mut fair_runner = FairRunner::default();
        let verdict = fair_runner.follow(&mut self.evaluator.stepper, &self.state, &Visited::new());
        if !target.is_met_by(verdict) && self.tables.may_lose() {
            lose_all(&self.evaluator.stepper, &mut self.state);
            self.record_step(Action::LoseAll, Stage::Fair);
        }

        let mut passed = HashSet::new();
        while passed.insert(self.state.fingerprint) && passed.len() <= FAIR_STEPS_MAX {
            let steps = fair_steps(&mut self.evaluator.stepper, &self.state);
            if steps.is_empty() {
                let locals = self.evaluator.stepper.locals(&self.state);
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

        take_fair_step(&mut self.evaluator.stepper, &mut self.state, step);
        self.record_step(action, Stage::Fair);
    }

    fn record_step(&mut self, action: Action<S::Message, S::Event>, stage: Stage) {
        let after = Arc::new(snapshot(self.tables, &self.state));
        let before = std::mem::replace(&mut self.current, after.clone());
        self.steps.push(PathStep { action, stage, before, after, verdict: self.verdict });
    }

    fn finish(self) -> Trace<S> {
        let Replayer { start, start_verdict, steps, verdict, is_endless, .. } = self;
        Trace { start, start_verdict, steps, verdict, is_endless }
    }
}
