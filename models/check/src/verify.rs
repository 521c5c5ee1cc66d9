//! Prints the verdict of `check`, with the counterexample or the reason why there is no verdict. `plan.rs`
//! does the searches.

use crate::{
    Exit, Result, notation, own_cluster,
    plan::{self, Plan, Worst, describe, is_model},
};
use chinwag_models::{
    clusters::CLUSTERS,
    counterexample::Counterexample,
    folded::Doubt,
    model::{ClusterModel, Form},
    own_properties,
    programs::{self, Scope},
    properties::{self, COLLECTION, CONSISTENCY, CONVERGENCE, Finding, GUARANTEES, Guarantee},
    search::{Obstacle, Outcome},
};
use stateright::Model;
use std::{
    collections::BTreeSet,
    io::{self, Write},
};

/// The limit of each verdict that something holds.
const NO_MORE: &str = "This says nothing about larger clusters.";

const SHRINK: &str = "\
Or search a smaller cluster of your own. Each of these saves a large factor:
  - name the replica of a request, as in `read@rm1`, because the search otherwise tries all of them
  - take away a replica, a request, or a feature
  - lower --retries, if you have any";

/// The results of all searches of a plan.
struct Verdict<'a> {
    plan: &'a Plan,
    /// The result of the last search.
    last: Worst,
    /// The violations that any of the searches has found.
    findings: Vec<Finding>,
    /// The place of the last counterexample.
    failed_in: Option<String>,
}

/// Searches all that a plan has, and prints the verdict.
pub fn verify(plan: &Plan) -> Result<Exit> {
    let mut waived = Vec::new();
    let mut findings = Vec::new();
    let mut failed_in = None;

    let last = loop {
        let worst = plan.search(&waived)?;
        print_outcome(plan, &worst)?;
        if let Outcome::Violated(run) = &worst.outcome {
            findings.extend_from_slice(&run.findings);
            failed_in = Some(place(&worst.model));
        }

        let Some(waste) = worst.waste() else { break worst };
        waived.push(waste);
        writeln!(
            io::stdout(),
            "\nThe other guarantees may still hold, so the search begins again for them.\n"
        )?;
    };

    let verdict = Verdict { plan, last, findings, failed_in };
    verdict.print_guarantees()?;
    verdict.print_own_properties()?;
    verdict.print_last_lines()
}

/// Prints the cluster in which a search has not passed, and the counterexample or the reason.
fn print_outcome(plan: &Plan, Worst { model, outcome }: &Worst) -> Result<()> {
    let mut out = io::stdout();
    let cluster = &model.cluster;
    let arguments = plan.arguments_for(model);

    // The search of a cluster from the command line has printed it already.
    if cluster.name != own_cluster::NAME && !matches!(outcome, Outcome::Holds) {
        writeln!(out, "\n{}", describe(cluster))?;
    }
    match outcome {
        Outcome::Holds => return Ok(()),
        Outcome::Violated(run) => print_counterexample(run)?,
        Outcome::Vacuous(name) if *name == cluster.witness.name => writeln!(
            out,
            "\nThis model never reaches its situation, as witnesses.rs defines it, so it shows nothing."
        )?,
        Outcome::Vacuous(name) => {
            writeln!(out, "\nNo state within the bounds of this model satisfies \"{name}\".")?
        }
        Outcome::Unfinished(obstacle) => writeln!(out, "\n{}", explain(*obstacle, model))?,
    }

    if cluster.name == programs::NAME {
        writeln!(out, "To search only this program: cargo run --bin check --{arguments}")?;
    }
    if let Outcome::Violated(_) = outcome {
        writeln!(out, "To see it in a browser: cargo run --bin check -- explore{arguments}")?;
    }
    Ok(())
}

impl Verdict<'_> {
    fn print_guarantees(&self) -> Result<()> {
        let mut out = io::stdout();

        writeln!(out, "\nThe guarantees of the gossip architecture:")?;
        for guarantee in &GUARANTEES {
            let text = guarantee.text;
            let fails = self.findings.iter().any(|finding| finding.violation.breaks == Some(text));

            match self.reason_to_skip(guarantee) {
                Some(reason) if !fails => {
                    writeln!(out, "  SKIPPED {text} (not judged, because {reason})")?
                }
                _ => writeln!(out, "  {:<7} {text}", self.word(fails))?,
            }
        }
        Ok(())
    }

    /// Returns the reason why the searches have had nothing to judge for a guarantee, if that is so.
    fn reason_to_skip(&self, guarantee: &Guarantee) -> Option<String> {
        let mut clusters = self.plan.models.iter().map(|model| &model.cluster);

        if let Some(name) = missing_property(&self.last.model, guarantee) {
            Some(format!("the property \"{name}\" is missing"))
        } else if guarantee.text == CONSISTENCY && !clusters.any(|cluster| cluster.has_read()) {
            Some("no client reads".into())
        } else if [CONVERGENCE, COLLECTION].contains(&guarantee.text)
            && !clusters.any(|cluster| cluster.has_write())
        {
            Some("no client writes".into())
        } else {
            None
        }
    }

    fn print_own_properties(&self) -> Result<()> {
        let mut out = io::stdout();
        let model = &self.plan.models[0];

        let mut names = Vec::from_iter(model.invariants.iter().map(|invariant| invariant.name));
        names.extend(properties::added(model).iter().map(|property| property.name));
        let mut skipped = own_properties::names();
        skipped.retain(|name| !names.contains(name));
        if !names.is_empty() || !skipped.is_empty() {
            writeln!(
                out,
                "Your own properties, which are judged only where no two writes are equal:"
            )?;
        }
        for name in skipped {
            writeln!(out, "  SKIPPED {name} (not judged, because a number is written twice)")?;
        }
        for name in names {
            let is_missed = matches!(self.last.outcome, Outcome::Vacuous(missed) if missed == name);
            let fails = is_missed || self.findings.iter().any(|finding| finding.property == name);
            writeln!(out, "  {:<7} {name}", self.word(fails))?;
        }

        if !self.plan.programs.is_empty() && matches!(self.last.outcome, Outcome::Holds) {
            for name in properties::on_whole_state(model) {
                writeln!(
                    out,
                    "\"{name}\" is judged only in the models, because it may look at the whole state.\n\
                     An `Invariant` or an `eventually` is judged in the programs too."
                )?;
            }
        }
        Ok(())
    }

    /// Returns the verdict on one statement. A search stops at its first failure, and then knows no more of
    /// the other statements.
    fn word(&self, fails: bool) -> &'static str {
        if fails {
            "FAILS"
        } else if let Outcome::Holds = self.last.outcome {
            "HOLDS"
        } else {
            "UNKNOWN"
        }
    }

    fn print_last_lines(&self) -> Result<Exit> {
        let mut out = io::stdout();
        let Worst { model, outcome } = &self.last;
        let lacks_property = GUARANTEES.iter().any(|one| missing_property(model, one).is_some());

        let (exit, verdict) = match (&self.failed_in, outcome) {
            (Some(place), Outcome::Holds) => (
                Exit::Failed,
                format!("FAILED in {place}.\nThe rest holds in {}. {NO_MORE}", self.searched()),
            ),
            (Some(failed_in), Outcome::Unfinished(_)) => (
                Exit::Failed,
                format!(
                    "FAILED in {failed_in}. For the rest, the search of {} is not complete.",
                    place(model)
                ),
            ),
            (Some(place), Outcome::Violated(_) | Outcome::Vacuous(_)) => {
                (Exit::Failed, format!("FAILED in {place}."))
            }
            (None, Outcome::Holds) if lacks_property => (
                Exit::Unknown,
                format!(
                    "UNKNOWN: nothing fails in {}, but a property is missing.",
                    self.searched()
                ),
            ),
            (None, Outcome::Holds) => {
                (Exit::Passed, format!("PASSED in {}. {NO_MORE}", self.searched()))
            }
            (None, Outcome::Violated(_) | Outcome::Vacuous(_)) => {
                (Exit::Failed, format!("FAILED in {}.", place(model)))
            }
            (None, Outcome::Unfinished(_)) => {
                (Exit::Unknown, format!("UNKNOWN: the search of {} is not complete.", place(model)))
            }
        };
        writeln!(out, "\n{verdict}")?;

        if let (Exit::Passed, Some(first)) = (exit, self.plan.scopes.first())
            && first.requests < programs::SIZE_MAX
        {
            writeln!(out, "For longer programs, add --size {}.", first.requests + 1)?;
        }
        writeln!(
            out,
            "For the rest of the protocol and the store, run check-all: cargo run -p chinwag-check-all"
        )?;
        Ok(exit)
    }

    /// Names all that the plan has searched, with the sizes of its programs.
    fn searched(&self) -> String {
        let Plan { models, scopes, programs, .. } = self.plan;
        if !is_model(&models[0].cluster) {
            return place(&models[0]);
        }

        let models = format!("{} of {} models", models.len(), CLUSTERS.len());
        if programs.is_empty() {
            return models;
        }
        format!("{models}, and in all {} programs: up to {}", programs.len(), sizes(scopes))
    }
}

/// States the sizes of the scopes. The text has a line break.
fn sizes(scopes: &[Scope]) -> String {
    let mut plain = Vec::new();
    let mut others = BTreeSet::new();
    for scope @ Scope { replicas, requests, .. } in scopes {
        if scope.is_plain() {
            plain.push(format!("{} with {replicas} replicas", plan::requests(*requests)));
        } else {
            others.insert(*requests);
        }
    }

    let plain = plain.join(", ");
    let (Some(min), Some(max)) = (others.first(), others.last()) else { return plain };
    let range = if min < max { format!("{min} to ") } else { String::new() };
    format!("{plain},\nand {range}{} with faults and other features", plan::requests(*max))
}

/// Names the cluster of a model in a sentence.
fn place(model: &ClusterModel) -> String {
    let cluster = &model.cluster;
    match cluster.name {
        name if is_model(cluster) => format!("the model `{name}`"),
        programs::NAME => format!("a program of {}", plan::requests(cluster.requests())),
        name => name.into(),
    }
}

/// Returns a property that a guarantee needs, but that a reader has removed from the model.
fn missing_property(model: &ClusterModel, guarantee: &Guarantee) -> Option<&'static str> {
    let present = model.properties();
    let is_missing = |name: &&str| present.iter().all(|property| property.name != *name);
    guarantee.properties.iter().copied().find(is_missing)
}

fn print_counterexample(run: &Counterexample) -> Result<()> {
    let mut out = io::stdout();
    let steps = run.to_string();

    writeln!(out, "\nViolated: {}", run.headline())?;
    writeln!(out, "\nNotation, by example:\n{}", notation::explain(&steps))?;
    let which = if run.is_shortest { "The shortest run of this model" } else { "A run" };
    writeln!(out, "{which}, with the new state of an actor below each step:\n{steps}")?;
    Ok(())
}

/// Says why a search has given up, and how to go on.
pub fn explain(obstacle: Obstacle, model: &ClusterModel) -> String {
    let steps_max = model.steps_max;
    let reason = match obstacle {
        Obstacle::StepLimit => format!(
            "it has reached its limit of {steps_max} steps without a violation.\n\
             If you have changed the protocol, look for a variable that grows without a limit.\n\
             To go on, raise the limit, for example with --steps-max {}.\n{SHRINK}",
            steps_max.saturating_mul(10)
        ),
        Obstacle::Memory => format!(
            "the memory is nearly full. It has reported no violation so far.\n\
             To go on, close other programs, or use a machine with more memory.\n{SHRINK}"
        ),
        Obstacle::EndlessRun => {
            "a run reaches ever new states.\nLook for a variable that grows without a limit.".into()
        }
        Obstacle::IncompleteHash => {
            "a `Hash` ignores a part of a state or of a message, so stateright skips states.\n\
             Hash all that `==` compares."
                .into()
        }
        Obstacle::Doubt(doubt) => return explain_doubt(doubt, model),
        Obstacle::Nondeterminism => "a handler has had different results for the same input.\n\
             Look for a random number, a clock, a `static` or the order of a `HashMap`."
            .into(),
        Obstacle::Hang => "a handler does not return.\nLook for an endless loop.".into(),
        Obstacle::Panic => "of the panic above.".into(),
    };
    format!("The search has given up, because {reason}")
}

/// Says why the folded form has given no verdict, what else the search has tried, and how to go on.
fn explain_doubt(doubt: Doubt, model: &ClusterModel) -> String {
    let bound = model.cluster.gossip_in_flight;
    let mut text = format!("The folded form gives no verdict, because {doubt}.\n");

    if model.form != Form::Folded {
        text += &format!(
            "A weaker search, with a bound of {bound} on the gossip in flight, has found no violation. \
             That is no pass.\n"
        );
    }
    if doubt == Doubt::TooLarge {
        text += &format!(
            "If you have changed the protocol, look for a variable that grows without a limit.\n\
             A higher --steps-max than {} may help.\n{SHRINK}",
            model.steps_max
        );
    } else if model.form == Form::Folded {
        text += "To look for a counterexample, leave out --folded.";
    } else {
        text += &format!(
            "To look further, search this cluster with --in-flight {}. For a verdict only within a bound, \
             search it with --plain.",
            bound + 1
        );
    }
    text
}
