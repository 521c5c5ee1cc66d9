//! A run that violates a property, as the terminal prints it and the explorer shows it. `search.rs` finds
//! such runs.

use crate::{
    Checked, Transcript, availability,
    fair_run::FairRun,
    judge::{self, Finding},
    model::{Action, ClusterModel, State},
    properties::ONE_REPLICA,
};
use chinwag_proto::causal::ReplicaId;
use stateright::{Checker, Expectation, Model, actor::Id};
use std::{fmt, sync::Arc};

pub use crate::fair_run::Step;

/// A run to a violation. `Display` prints its steps, and the reasons why it is wrong.
pub struct Counterexample<S: Checked = Transcript> {
    /// The properties that the run violates. There is at least one.
    pub findings: Vec<Finding>,
    /// Whether a search has shown that the model has no counterexample with fewer steps.
    pub is_shortest: bool,
    /// The steps that stateright has found. For a liveness property, the continuation follows them.
    pub steps: Vec<Step<S>>,
    /// The number of steps before the continuation.
    pub searched: usize,
    /// The only replica that the clients reach in the continuation, if they do not reach all.
    only: Option<ReplicaId>,
    model: ClusterModel<S>,
}

impl<S: Checked> Counterexample<S> {
    /// Returns the name of the first property that the run violates.
    pub fn property(&self) -> &'static str {
        self.findings[0].property
    }

    /// Returns whether the run only [wastes](Finding::is_waste) disks or the network.
    pub fn is_waste(&self) -> bool {
        self.findings[0].is_waste()
    }

    /// Returns the shortest of the counterexamples that a search has found, for any property.
    pub(crate) fn from_checker(checker: &impl Checker<ClusterModel<S>>) -> Option<Self> {
        let model = checker.model();
        let mut runs = Vec::new();
        for property in model.properties() {
            if property.expectation != Expectation::Sometimes {
                runs.extend(checker.discovery(property.name).map(|path| path.into_actions()));
            }
        }

        let shortest = runs.into_iter().min_by_key(Vec::len)?;
        Some(Self::confirm(model, &shortest).expect("a property depends only on the state"))
    }

    /// Returns a run up to its first violation, if it has one.
    pub(crate) fn confirm(model: &ClusterModel<S>, actions: &[Action<S>]) -> Option<Self> {
        let mut state = model.init_states().remove(0);
        let mut steps = Vec::new();

        loop {
            if let Some(found) = Self::after(model, &steps) {
                return Some(found);
            }

            let action = actions.get(steps.len())?.clone();
            state =
                model.next_state(&state, action.clone()).expect("the search has taken this step");
            steps.push(Step { action, state: state.clone() });
        }
    }

    /// Judges the state after these steps, and returns the counterexample if it violates a property.
    pub fn after(model: &ClusterModel<S>, steps: &[Step<S>]) -> Option<Self> {
        let state = last_state(model, steps);
        let mut findings = judge::findings(model, &state);
        let is_eventual = findings.first()?.is_eventual;

        // A counterexample has either one kind of waste, or none. It then reads the same, whichever
        // properties a search has waived. Waste comes last in the list.
        let serious = findings.iter().filter(|finding| !finding.is_waste()).count();
        findings.truncate(serious.max(1));

        let mut run = Self {
            findings,
            is_shortest: false,
            steps: steps.to_vec(),
            searched: steps.len(),
            only: None,
            model: model.clone(),
        };

        // The run ends here if the first violation needs no continuation.
        if is_eventual {
            run.add_continuation(&state);
        } else {
            run.findings.retain(|finding| !finding.is_eventual);
        }
        Some(run)
    }

    /// Returns the first violated property and its guarantee, as two lines.
    pub fn headline(&self) -> String {
        let Finding { property, violation, .. } = &self.findings[0];
        match violation.breaks {
            Some(guarantee) => format!("{property}.\nGuarantee: {guarantee}."),
            None => format!("{property}."),
        }
    }

    /// Returns the sentences that say why the run is wrong, with indented further lines.
    pub fn reasons(&self) -> String {
        let reasons: Vec<_> =
            self.findings.iter().map(|finding| &*finding.violation.reason).collect();
        format!("Why: {}.", reasons.join(".\n").replace('\n', "\n     "))
    }

    /// Returns the rule of the continuation, which completes a sentence after "From here on,". Returns `None`
    /// if the violation needs no continuation.
    pub fn continuation(&self) -> Option<String> {
        if let Some(only) = self.only {
            Some(format!(
                "the clients reach only {only:?}. Every timer fires in turn, and every other message arrives"
            ))
        } else if self.steps.len() > self.searched {
            Some("every timer fires in turn, and every message arrives".into())
        } else if self.findings[0].is_eventual {
            Some("nothing happens: no message is in flight, and no timer sends one".into())
        } else {
            None
        }
    }

    /// Appends the continuation from the last state, in which a liveness property fails.
    fn add_continuation(&mut self, last: &State<S>) {
        // Only one property judges the continuations with a cut, and a run shows only one continuation.
        let has_cut = self.property() == ONE_REPLICA;
        self.findings.retain(|finding| (finding.property == ONE_REPLICA) == has_cut);
        let continuation = if has_cut {
            availability::stuck_with_one_replica(&self.model, last).map(Arc::new)
        } else {
            FairRun::of(&self.model, last)
        };
        let continuation = continuation.expect("a property has judged it");
        self.only = continuation.only;

        // End at the first step that violates a safety property, and report that property instead. The steps
        // after it would only distract the reader.
        for step in &continuation.steps {
            self.steps.push(step.clone());
            if judge::is_unsafe(&self.model, &step.state) {
                self.findings = judge::findings(&self.model, &step.state);
                self.findings.retain(|finding| !finding.is_eventual);
                return;
            }
        }

        let (model, end) = (&self.model, &continuation.ending.state);
        for finding in &mut self.findings {
            model.built_in.explain(model, &self.steps, end, finding);
        }
    }
}

fn last_state<S: Checked>(model: &ClusterModel<S>, steps: &[Step<S>]) -> State<S> {
    match steps.last() {
        Some(step) => step.state.clone(),
        None => model.init_states().remove(0),
    }
}

impl<S: Checked> fmt::Display for Counterexample<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.searched == 0 {
            writeln!(f, "     The initial state is enough.")?;
        }
        let rule = self.continuation().map(|rule| format!("     From here on, {rule}.\n"));
        let rule = rule.unwrap_or_default();

        for (index, Step { action, state }) in self.steps.iter().enumerate() {
            if index == self.searched {
                f.write_str(&rule)?;
            }
            writeln!(f, "{:>3}. {}", index + 1, self.model.format_action(action))?;

            let before = last_state(&self.model, &self.steps[..index]);
            for (actor, actor_state) in state.actor_states.iter().enumerate() {
                if *actor_state != before.actor_states[actor] {
                    writeln!(f, "       {}: {actor_state:?}", self.model.name(Id::from(actor)))?;
                }
            }
        }
        if self.steps.len() == self.searched {
            f.write_str(&rule)?;
        }

        let length_max = self.model.cluster.run_length_max();
        if self.steps.len() - self.searched >= length_max {
            writeln!(
                f,
                "     A continuation counts as endless after {length_max} steps, so it ends here."
            )?;
        }

        write!(f, "\n{}", self.reasons())
    }
}
