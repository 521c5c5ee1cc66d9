//! The shortest way to a violation or a witness.

use super::{
    budget::Budget,
    cursor::{Changed, Cursor},
    options::Options,
    packed::PackedState,
    replay::replay_choices,
    report::End,
    system::{Evaluation, System},
    tables::Tables,
    trace::{Target, Trace},
    visited::Visited,
    worker::Evaluator,
};

/// Returns the shortest path to a target, or `None` if no state meets it. The error is the bound that ended
/// the search early.
///
/// A breadth-first search with one thread and fresh tables: the result is the same every time. With
/// `options.liveness`, fair continuations are checked too, and a trace that needs one ends with it.
pub fn shortest<S: System>(
    tables: &Tables<S>,
    target: Target,
    options: &Options,
) -> Result<Option<Trace<S>>, End> {
    let tables = tables.fresh();
    let mut finder = Finder {
        evaluator: Evaluator::new(Cursor::new(&tables)),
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
    known: Option<Visited>,
    target: Target,
    /// For each state in the order of discovery, the state before it and the number of the step.
    parents: Vec<(u32, u16)>,
    budget: Budget<'t>,
}

impl<S: System> Finder<'_, S> {
    /// The numbers of the steps to the target.
    fn find(&mut self, options: &Options) -> Result<Option<Vec<u16>>, End> {
        let states_max = options.states_max.unwrap_or(u64::MAX).min(u64::from(u32::MAX)) as usize;
        let mut level = Vec::new();
        let mut state = self.evaluator.cursor.start();
        let between = self.evaluator.settle(&mut state, Changed::ALL, |_| {});
        if self.is_target(&state, u32::MAX, between) {
            return Ok(Some(Vec::new()));
        }
        self.discover(&state, (0, 0), &mut level);
        let nodes = state.nodes.len();
        let mut global_steps = Vec::new();
        let mut index = 0;
        let mut next = PackedState::default();
        let mut depth = 0;
        while !level.is_empty() && options.depth_max.is_none_or(|max| depth < max) {
            let mut found = Vec::new();
            let mut bytes = &level[..];
            while !bytes.is_empty() {
                state.decode(&mut bytes, nodes);
                self.evaluator.cursor.global_steps(&state, &mut global_steps);
                for (choice, global_step) in global_steps.iter().enumerate() {
                    next.copy_from(&state);
                    let between = self.evaluator.step(&mut next, *global_step, |_| {});
                    let changed = next.changed_since(&state);
                    let parent = (index, u16::try_from(choice).expect("less than 65536 steps"));
                    if self.is_target(&next, changed, between) {
                        return Ok(Some(self.choices(parent)));
                    }
                    self.discover(&next, parent, &mut found);
                }
                index += 1;
                if self.parents.len() >= states_max {
                    return Err(End::States);
                }
                if self.budget.is_due()
                    && let Some(bound) =
                        self.budget.bound_met(self.bytes(level.len() + found.len()))
                {
                    return Err(bound);
                }
            }
            level = found;
            depth += 1;
        }
        if level.is_empty() { Ok(None) } else { Err(End::Depth) }
    }

    /// Returns the size of all tables in bytes, with a frontier of this length.
    fn bytes(&self, frontier: usize) -> u64 {
        let own = self.parents.capacity() * size_of::<(u32, u16)>() + frontier;
        let known = self.known.as_ref().map_or(0, Visited::bytes);
        self.visited.bytes() + known + self.evaluator.cursor.tables.bytes() + own as u64
    }

    /// Whether this state, or one on the way to it from its parent, is the target.
    fn is_target(&mut self, state: &PackedState, changed: u32, between: Evaluation) -> bool {
        if self.target.is_met_by(between) {
            return true;
        }
        if self.visited.contains(state.fingerprint) {
            return false; // It was examined when it was discovered.
        }
        let examined = self.evaluator.evaluate(state, changed, self.known.as_ref());
        self.target.is_met_by(examined.verdict)
    }

    fn discover(&mut self, state: &PackedState, parent: (u32, u16), level: &mut Vec<u8>) {
        if self.visited.insert(state.fingerprint) {
            self.parents.push(parent);
            state.encode(level);
        }
    }

    /// The steps from the start to the state that this step leads to.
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
