//! Finds the shortest path to a violation or a *witness*, a situation that the model must reach. The main
//! search stores no parent pointers, to save memory, so this second search produces the trace.

use crate::{
    budget::Budget,
    options::Options,
    packed::PackedState,
    replay::replay_choices,
    report::SearchEnd,
    stepper::{Changed, Stepper},
    system::{Evaluation, System},
    tables::Tables,
    trace::{Target, Trace},
    visited::Visited,
    worker::Evaluator,
};

/// Returns the shortest path to a target, or `None` if no state meets it. The error is the bound that ended
/// the search early.
///
/// The search is breadth-first, single-threaded and uses fresh tables, so its result is deterministic. With
/// `options.liveness`, it also checks the fair continuation of each state (its run without further faults).
/// If the target is met there, the trace includes that run.
pub fn shortest<S: System>(
    tables: &Tables<S>,
    target: Target,
    options: &Options,
) -> Result<Option<Trace<S>>, SearchEnd> {
    let tables = tables.fresh();
    let mut finder = Finder {
        evaluator: Evaluator::new(Stepper::new(&tables)),
        visited: Visited::new(),
        known: options.liveness.then(Visited::new),
        target,
        parents: Vec::new(),
        budget: Budget::start(options),
    };
    let choices = finder.find(options)?;
    Ok(choices.map(|choices| replay_choices(&tables, &choices, target)))
}

/// A breadth-first search that remembers how it reached each state.
struct Finder<'t, S: System> {
    evaluator: Evaluator<'t, S>,
    visited: Visited,
    /// The states that fair continuations have passed, or `None` if liveness is not checked.
    known: Option<Visited>,
    target: Target,
    /// For each state in the order of discovery: the index of its parent, and the index of the step among the
    /// parent's steps.
    parents: Vec<(u32, u16)>,
    budget: Budget<'t>,
}

impl<S: System> Finder<'_, S> {
    /// Returns the path to the target, as the index of the chosen step in each state.
    fn find(&mut self, options: &Options) -> Result<Option<Vec<u16>>, SearchEnd> {
        let states_max = options.states_max.unwrap_or(u64::MAX).min(u64::from(u32::MAX)) as usize;
        let mut level = Vec::new();

        let mut state = self.evaluator.stepper.start();
        let intermediate = self.evaluator.deliver_eager(&mut state, Changed::ALL, |_| {});
        if self.is_target(&state, u32::MAX, intermediate) {
            return Ok(Some(Vec::new()));
        }
        self.discover(&state, (0, 0), &mut level);

        let nodes = state.nodes.len();
        let mut global_steps = Vec::new();
        let mut index = 0;
        let mut next = PackedState::default();
        while !level.is_empty() {
            let mut next_level = Vec::new();
            let mut bytes = &level[..];
            while !bytes.is_empty() {
                state.decode(&mut bytes, nodes);
                self.evaluator.stepper.global_steps(&state, &mut global_steps);

                for (choice, global_step) in global_steps.iter().enumerate() {
                    next.copy_from(&state);
                    let intermediate = self.evaluator.step(&mut next, *global_step, |_| {});
                    let changed = next.changed_since(&state);
                    let parent = (index, u16::try_from(choice).expect("less than 65536 steps"));
                    if self.is_target(&next, changed, intermediate) {
                        return Ok(Some(self.choices(parent)));
                    }
                    self.discover(&next, parent, &mut next_level);
                }
                index += 1;

                if self.parents.len() >= states_max {
                    return Err(SearchEnd::States);
                }
                if self.budget.is_due()
                    && let Some(bound) =
                        self.budget.bound_met(self.bytes(level.len() + next_level.len()))
                {
                    return Err(bound);
                }
            }

            level = next_level;
        }

        Ok(None)
    }

    /// Returns the size of all tables in bytes, with a frontier of this length.
    fn bytes(&self, frontier: usize) -> u64 {
        let own = self.parents.capacity() * size_of::<(u32, u16)>() + frontier;
        let known = self.known.as_ref().map_or(0, Visited::bytes);
        self.visited.bytes() + known + self.evaluator.stepper.tables.bytes() + own as u64
    }

    /// Returns whether this state meets the target, or one of the intermediate states between eager
    /// deliveries did.
    fn is_target(&mut self, state: &PackedState, changed: u32, intermediate: Evaluation) -> bool {
        if self.target.is_met_by(intermediate) {
            return true;
        }
        if self.visited.contains(state.fingerprint) {
            return false; // It was examined when it was discovered.
        }

        let examined = self.evaluator.evaluate(state, changed, self.known.as_ref());
        self.target.is_met_by(examined.verdict)
    }

    /// Adds a state to `level` and remembers its parent, unless the state was visited before.
    fn discover(&mut self, state: &PackedState, parent: (u32, u16), level: &mut Vec<u8>) {
        if self.visited.insert(state.fingerprint) {
            self.parents.push(parent);
            state.encode(level);
        }
    }

    /// Follows the parent pointers back from the step `last`, and returns the step indexes from the initial
    /// state on.
    fn choices(&self, last: (u32, u16)) -> Vec<u16> {
        let mut choices = vec![last.1];
        let mut index = last.0;
        while index != 0 {
            let (before, choice) = self.parents[index as usize];
            choices.push(choice);
            index = before;
        }
        choices.reverse();
        choices
    }
}
