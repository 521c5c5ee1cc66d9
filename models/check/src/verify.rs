//! Prints the verdict of `check`, with the counterexample. `plan.rs` does the searches, and `obstacles.rs`
//! says why one has given no verdict.

use crate::{
    Exit, Result, notation, obstacles, own_cluster,
    plan::{self, Absence, Plan, Searched, Worst, describe, is_model},
};
use chinwag_models::{
    Checked, Transcript,
    clusters::{CLUSTERS, Cluster, Feature},
    counterexample::Counterexample,
    judge::{self, Finding},
    model::ClusterModel,
    own_properties,
    properties::{
        COLLECTION, CONSISTENCY, CONVERGENCE, FORGETTING, GUARANTEES, Guarantee, READ_ONLY,
    },
    script,
    search::Outcome,
    workloads::{self, Scope},
};
use stateright::{Expectation, Model};
use std::{
    io::{self, Write},
    sync::atomic::Ordering::Relaxed,
};

/// The limit of each verdict that something holds.
const NO_MORE: &str = "This says nothing about larger clusters.";

/// The results of all searches of a plan.
struct Verdict<'a, S: Checked> {
    plan: &'a Plan<S>,
    /// The result of the last search.
    last: Worst<S>,
    /// The hard situations that the last search has not found.
    absent: Vec<Absence>,
    /// Whether an update has reached a read-only replica in the last search.
    has_tried_read_only: bool,
    /// The violations that any of the searches has found.
    findings: Vec<Finding>,
    /// The place of the last counterexample.
    failed_in: Option<String>,
}

/// Searches all that a plan has, and prints the verdict on the protocol.
pub fn verify_protocol(plan: &Plan) -> Result<Exit> {
    let verdict = Verdict::search(plan)?;
    verdict.print_guarantees()?;
    verdict.print_own_properties()?;

    let model = &verdict.last.model;
    let lacks_property = GUARANTEES.iter().any(|one| missing_property(model, one).is_some());
    let exit = verdict.print_result(lacks_property)?;
    verdict.print_absences()?;

    let mut out = io::stdout();
    if let (Exit::Passed, Some(first)) = (exit, plan.scopes.first())
        && first.requests <= workloads::SIZE
    {
        let cost = if first.requests == workloads::SIZE { " That can take hours." } else { "" };
        writeln!(out, "For longer workloads, add --size {}.{cost}", first.requests + 1)?;
    }
    writeln!(
        out,
        "For the rest of the protocol and the store, run check-all: cargo run -p chinwag-check-all"
    )?;
    Ok(exit)
}

/// Searches the cluster of a plan, and prints the verdict on the properties of its service.
pub fn verify_service<S: Checked>(plan: &Plan<S>) -> Result<Exit> {
    let model = &plan.models[0];
    let names = names_of_own_properties(model);
    if names.is_empty() {
        return Err(format!(
            "`{}` has no property to check. Add `invariants` or `properties` to its `impl Checked`",
            S::name()
        )
        .into());
    }

    let mut out = io::stdout();
    let verdict = Verdict::search(plan)?;
    if let Outcome::Holds = verdict.last.outcome {
        writeln!(out, "\nThe hard situations:")?;
        for name in &model.witnesses {
            let is_absent = verdict.absent.iter().any(|absence| absence.situation == *name);
            writeln!(out, "  {:<7} {name}", if is_absent { "unseen" } else { "seen" })?;
        }
    }

    let words = model.cluster.clients.iter().flat_map(|script| script.split_whitespace());
    let mut lines = words.filter_map(|word| script::parse::<S>(word, model.cluster.replicas));
    if !lines.any(|line| script::is_read(&line)) {
        writeln!(
            out,
            "\nNo client reads, so the search has sent and encoded no query and no answer."
        )?;
    }

    writeln!(out, "\nThe properties of `{}`:", S::name())?;
    verdict.print_properties(&names)?;

    let exit = verdict.print_result(/* lacks_property */ false)?;
    if matches!(exit, Exit::Passed) && !verdict.absent.is_empty() {
        let remark = if verdict.last.model.progress.has_given_up_on_witnesses.load(Relaxed) {
            "An unseen situation may still occur in it, because only its shortest runs are searched for them."
        } else {
            "It says nothing about an unseen situation either. To reach all of them, let one client make two \
             updates and\nanother one a third, at any of two replicas, with --retries 1."
        };
        writeln!(out, "{remark}")?;
    }
    Ok(exit)
}

/// Prints the cluster in which a search has not passed, and the counterexample or the reason.
fn print_outcome<S: Checked>(plan: &Plan<S>, Worst { model, outcome }: &Worst<S>) -> Result<()> {
    let mut out = io::stdout();
    let cluster = &model.cluster;
    let (command, arguments) = (&plan.command, plan.arguments_for(model));

    // The search of a cluster from the command line has printed it already.
    if cluster.name != own_cluster::NAME && !matches!(outcome, Outcome::Holds) {
        writeln!(out, "\n{}", describe(cluster, model.repeats))?;
    }
    match outcome {
        Outcome::Holds => return Ok(()),
        Outcome::Violated(run) => print_counterexample(run)?,
        Outcome::Vacuous(name) => {
            writeln!(out, "\nNo state within the bounds of this model satisfies \"{name}\".")?
        }
        Outcome::Unfinished(obstacle) => {
            writeln!(out, "\n{}", obstacles::explain(*obstacle, model))?
        }
    }

    if cluster.name == workloads::NAME {
        writeln!(out, "To search only this workload: {command}{arguments}")?;
    }
    if let Outcome::Violated(_) = outcome {
        writeln!(out, "To see it in a browser: {command} explore{arguments}")?;
    }
    Ok(())
}

impl Verdict<'_, Transcript> {
    fn print_guarantees(&self) -> Result<()> {
        let mut out = io::stdout();

        writeln!(out, "\nThe guarantees of the gossip architecture:")?;
        for guarantee in &GUARANTEES {
            let text = guarantee.text;
            if text == READ_ONLY && !self.has_any(|cluster| cluster.has(Feature::ReadOnly)) {
                continue;
            }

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
        let is_complete = matches!(self.last.outcome, Outcome::Holds);

        if let Some(name) = missing_property(&self.last.model, guarantee) {
            Some(format!("the property \"{name}\" is missing"))
        } else if guarantee.text == CONSISTENCY && !self.has_any(Cluster::has_read) {
            Some("no client reads".into())
        } else if [CONVERGENCE, COLLECTION, READ_ONLY].contains(&guarantee.text)
            && !self.has_any(Cluster::has_write)
        {
            Some("no client writes".into())
        } else if guarantee.text == FORGETTING && !self.has_any(Cluster::has_acknowledgement) {
            Some("no client writes after its own write".into())
        } else if guarantee.text == READ_ONLY && is_complete && !self.has_tried_read_only {
            Some("no update goes to one".into())
        } else {
            None
        }
    }

    /// Returns whether the plan has a model or a workload of this kind.
    fn has_any(&self, is_wanted: fn(&Cluster) -> bool) -> bool {
        self.plan.models.iter().chain(&self.plan.workloads).any(|model| is_wanted(&model.cluster))
    }

    /// Names each model that has passed without reaching its hard situation.
    fn print_absences(&self) -> Result<()> {
        if !matches!(self.last.outcome, Outcome::Holds) || !is_model(&self.plan.models[0].cluster) {
            return Ok(());
        }

        for Absence { model, situation } in &self.absent {
            writeln!(
                io::stdout(),
                "The model `{model}` never reaches its hard situation, so it shows less than it should: \
                 {situation}."
            )?;
        }
        Ok(())
    }

    fn print_own_properties(&self) -> Result<()> {
        let mut out = io::stdout();
        let model = &self.plan.models[0];

        let names = names_of_own_properties(model);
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
        self.print_properties(&names)?;

        if !self.plan.workloads.is_empty() && matches!(self.last.outcome, Outcome::Holds) {
            let situations = judge::added_with(model, Expectation::Sometimes);
            for name in [judge::on_whole_state(model), situations].concat() {
                writeln!(
                    out,
                    "\"{name}\" is judged only in the models, because it may look at the whole state.\n\
                     An `Invariant` or an `eventually` is judged in the workloads too."
                )?;
            }
        }
        Ok(())
    }
}

impl<'a, S: Checked> Verdict<'a, S> {
    /// Searches all that a plan has, and prints each counterexample.
    fn search(plan: &'a Plan<S>) -> Result<Self> {
        let mut waived = Vec::new();
        let mut findings = Vec::new();
        let mut failed_in = None;

        loop {
            let Searched { worst, absent, has_tried_read_only } = plan.search(&waived)?;
            print_outcome(plan, &worst)?;
            if let Outcome::Violated(run) = &worst.outcome {
                findings.extend_from_slice(&run.findings);
                failed_in = Some(place(&worst.model.cluster));
            }

            let Some(waste) = worst.waste() else {
                return Ok(Self {
                    plan,
                    last: worst,
                    absent,
                    has_tried_read_only,
                    findings,
                    failed_in,
                });
            };
            waived.push(waste);
            writeln!(
                io::stdout(),
                "\nThe other guarantees may still hold, so the search begins again for them.\n"
            )?;
        }
    }

    /// Prints a line for each of the reader's properties with these names.
    fn print_properties(&self, names: &[&str]) -> Result<()> {
        for &name in names {
            let is_missed = matches!(self.last.outcome, Outcome::Vacuous(missed) if missed == name);
            let fails = is_missed || self.findings.iter().any(|finding| finding.property == name);
            writeln!(io::stdout(), "  {:<7} {name}", self.word(fails))?;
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

    /// Prints the line that sums up the searches. They give no pass if a guarantee `lacks_property`.
    fn print_result(&self, lacks_property: bool) -> Result<Exit> {
        let Worst { model, outcome } = &self.last;

        let (exit, verdict) = match (&self.failed_in, outcome) {
            (Some(place), Outcome::Holds) => (
                Exit::Failed,
                format!("FAILED in {place}.\nThe rest holds in {}. {NO_MORE}", self.searched()),
            ),
            (Some(failed_in), Outcome::Unfinished(_)) => (
                Exit::Failed,
                format!(
                    "FAILED in {failed_in}. For the rest, the search of {} is not complete.",
                    place(&model.cluster)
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
                (Exit::Failed, format!("FAILED in {}.", place(&model.cluster)))
            }
            (None, Outcome::Unfinished(_)) => (
                Exit::Unknown,
                format!("UNKNOWN: the search of {} is not complete.", place(&model.cluster)),
            ),
        };
        writeln!(io::stdout(), "\n{verdict}")?;
        Ok(exit)
    }

    /// Names all that the plan has searched, with the sizes of its workloads.
    fn searched(&self) -> String {
        let Plan { models, scopes, workloads, .. } = self.plan;
        if !is_model(&models[0].cluster) {
            return place(&models[0].cluster);
        }

        let models = format!("{} of {} models", models.len(), CLUSTERS.len());
        if workloads.is_empty() {
            return models;
        }
        format!("{models}, and in all {} workloads: up to {}", workloads.len(), sizes(scopes))
    }
}

/// States the sizes of the scopes. The text has a line break.
fn sizes(scopes: &[Scope]) -> String {
    let mut plain = Vec::new();
    for scope in scopes.iter().filter(|scope| scope.is_plain()) {
        plain.push(format!("{} with {} replicas", plan::requests(scope.requests), scope.replicas));
    }

    let plain = plain.join(", ");
    match workloads::size_of_pairs(scopes) {
        Some(size) => format!(
            "{plain}.\nEvery two faults and features have met, in scopes of at least {}",
            plan::requests(size)
        ),
        None => format!("{plain}.\nSome faults and features have not met each other"),
    }
}

/// Returns the names of a reader's invariants and properties.
fn names_of_own_properties<S: Checked>(model: &ClusterModel<S>) -> Vec<&'static str> {
    let invariants = model.invariants.iter().map(|invariant| invariant.name);
    invariants.chain(judge::added(model).into_iter().map(|property| property.name)).collect()
}

/// Names a cluster in a sentence.
fn place(cluster: &Cluster) -> String {
    match cluster.name {
        name if is_model(cluster) => format!("the model `{name}`"),
        workloads::NAME => format!("a workload of {}", plan::requests(cluster.requests())),
        name => name.into(),
    }
}

/// Returns a property that a guarantee needs, but that a reader has removed from the model.
fn missing_property(model: &ClusterModel, guarantee: &Guarantee) -> Option<&'static str> {
    let present = model.properties();
    let is_missing = |name: &&str| present.iter().all(|property| property.name != *name);
    guarantee.properties.iter().copied().find(is_missing)
}

fn print_counterexample<S: Checked>(run: &Counterexample<S>) -> Result<()> {
    let mut out = io::stdout();
    let steps = run.to_string();

    writeln!(out, "\nViolated: {}", run.headline())?;
    writeln!(out, "\nNotation, by example:\n{}", notation::explain(&steps))?;
    let which = if run.is_shortest { "The shortest run of this model" } else { "A run" };
    writeln!(out, "{which}, with the new state of an actor below each step:\n{steps}")?;
    Ok(())
}
