//! Searches the clusters that a command has selected, and prints a line for each part of that work.
//! `watch.rs` runs the searches, and `verify.rs` prints the verdict.

use crate::{
    Result, own_cluster,
    watch::{self, ProgressLine, Search},
};
use chinwag_models::{
    Checked, Repeats, Transcript,
    clusters::{Cluster, Feature},
    judge,
    model::{ClusterModel, Form},
    search::{Obstacle, Outcome, Report},
    workloads::{self, Scope},
};
use std::{
    io::{self, Write},
    sync::{atomic::Ordering::Relaxed, mpsc::Receiver},
};

/// The search of the workloads ends once this many have got no verdict. An edit that costs one its verdict
/// usually does so for most, and each of them then takes a long search.
const UNKNOWN_WORKLOADS_MAX: usize = 10;

/// A protocol that never stops gossiping has far more states, so its models may take at least this many
/// steps.
const WASTEFUL_STEPS_MAX: usize = 6_000_000;

/// The features without which a workload is still valid. Each one makes a run harder to read.
const OPTIONAL_FEATURES: [Feature; 7] = {
    use Feature::{Batches, Copies, Crashes, Fragments, LargeCounts, Pulls, Relays};
    [LargeCounts, Crashes, Batches, Fragments, Relays, Pulls, Copies]
};

/// All that a command searches.
pub struct Plan<S: Checked = Transcript> {
    /// Some or all of the models, or one cluster from the command line.
    pub models: Vec<ClusterModel<S>>,
    /// The way to search each of these.
    pub search_model: Search<S>,
    /// The scopes of the workloads. There are none if the command names its models or a cluster.
    pub scopes: Vec<Scope>,
    /// The workloads of these scopes, the shortest first.
    pub workloads: Vec<ClusterModel<S>>,
    /// The way to search each of these.
    pub search_workload: Search<S>,
    /// Makes the model of a further workload.
    pub model_of: Box<dyn Fn(Cluster) -> ClusterModel<S>>,
    /// The whole name of the seeded bug, if there is one.
    pub seeded_bug: Option<&'static str>,
    /// Whether the command sets the limit on the steps of a search.
    pub has_own_limit: bool,
    /// The words that start this program, for the beginning of a suggested command.
    pub command: String,
    /// The options that concern every cluster, each after a space, for the end of a suggested command.
    pub arguments: String,
}

/// The worst outcome of a plan's searches, and the model that has had it.
pub struct Worst<S: Checked> {
    pub model: ClusterModel<S>,
    pub outcome: Outcome<S>,
}

/// The result of all searches of a plan.
pub struct Searched<S: Checked> {
    pub worst: Worst<S>,
    pub absent: Vec<Absence>,
    /// Whether an update has reached a read-only replica in any of the searches.
    pub has_tried_read_only: bool,
}

/// A hard situation that a search has looked for in vain.
pub struct Absence {
    /// The name of the cluster.
    pub model: &'static str,
    pub situation: &'static str,
}

impl<S: Checked> Plan<S> {
    /// Searches up to the first violation, without the liveness properties that are named in `waived`.
    pub fn search(&self, waived: &[&'static str]) -> Result<Searched<S>> {
        let mut models: Vec<_> = self.models.iter().map(|model| model.without(waived)).collect();
        models.iter_mut().for_each(|model| self.allow_for_waste(model));
        if let [model] = &models[..]
            && !is_model(&model.cluster)
        {
            let Report { outcome, absent, .. } = search_own(model, self.search_model)?;
            let absent =
                absent.iter().map(|situation| Absence { model: model.cluster.name, situation });
            let worst = Worst { model: model.clone(), outcome };
            return Ok(Searched {
                worst,
                absent: absent.collect(),
                has_tried_read_only: has_tried_read_only(&models),
            });
        }

        // One queue keeps all threads busy while the last models are searched.
        let workloads: Vec<_> = self.workloads.iter().map(|model| model.without(waived)).collect();
        let mut jobs = Vec::from_iter(models.iter().map(|model| (model, self.search_model)));
        jobs.extend(workloads.iter().map(|model| (model, self.search_workload)));
        let reports = watch::start_searches(&jobs);
        let (of_models, of_workloads) = reports.split_at(models.len());

        let mut searched = await_models(&models, of_models)?;
        if workloads.is_empty() || ends_the_plan(&searched.worst.outcome) {
            return Ok(searched);
        }

        print_scopes(&self.scopes)?;
        if let Some(workload) = await_workloads(&workloads, of_workloads)?
            && (ends_the_plan(&workload.outcome)
                || matches!(searched.worst.outcome, Outcome::Holds))
        {
            searched.worst = self.simplify(workload);
        }
        searched.has_tried_read_only |= has_tried_read_only(&workloads);
        Ok(searched)
    }

    /// Takes each feature away from a failing workload that its violation does not need.
    fn simplify(&self, mut failure: Worst<S>) -> Worst<S> {
        let Outcome::Violated(run) = &failure.outcome else { return failure };
        let property = run.property();

        for feature in OPTIONAL_FEATURES {
            let ClusterModel { cluster, steps_max, form, ref waived, .. } = failure.model;
            let is_needed = feature == Feature::Relays && cluster.has(Feature::Ring);
            if is_needed || !cluster.has(feature) {
                continue;
            }

            let others = cluster.features.iter().copied().filter(|other| *other != feature);
            let simpler =
                (self.model_of)(Cluster { features: Vec::from_iter(others).leak(), ..cluster });
            let model = ClusterModel { steps_max, form, ..simpler.without(waived) };
            match watch::search(&model, self.search_workload).outcome {
                Outcome::Violated(run) if run.property() == property => {
                    failure = Worst { model, outcome: Outcome::Violated(run) };
                }
                Outcome::Unfinished(obstacle) if must_exit(obstacle) => break,
                Outcome::Holds
                | Outcome::Violated(_)
                | Outcome::Vacuous(_)
                | Outcome::Unfinished(_) => {}
            }
        }
        failure
    }

    /// Raises a low default limit on the steps of a model in which a property is waived.
    pub fn allow_for_waste(&self, model: &mut ClusterModel<S>) {
        if !model.waived.is_empty() && !self.has_own_limit {
            model.steps_max = model.steps_max.max(WASTEFUL_STEPS_MAX);
        }
    }

    /// Returns the arguments that select the cluster of this model again, with the same options.
    pub fn arguments_for(&self, model: &ClusterModel<S>) -> String {
        let cluster = &model.cluster;
        if is_model(cluster) {
            return format!(" --model {}{}", cluster.name, self.arguments);
        }

        let mut arguments = own_cluster::to_arguments(cluster);
        if model.form == Form::Plain {
            arguments += " --plain";
        }
        if cluster.name == workloads::NAME && !self.arguments.contains("--in-flight") {
            arguments += &format!(" --in-flight {}", cluster.gossip_in_flight);
        }
        arguments + &self.arguments
    }
}

impl<S: Checked> Worst<S> {
    /// Returns the property that the counterexample violates, if it only wastes disks or the network. A
    /// further search without that property can then judge the others.
    pub fn waste(&self) -> Option<&'static str> {
        let Outcome::Violated(run) = &self.outcome else { return None };
        run.is_waste().then(|| run.property())
    }
}

/// Prints a line for each model, up to the first violation.
fn await_models<S: Checked>(
    models: &[ClusterModel<S>],
    reports: &[Receiver<Report<S>>],
) -> Result<Searched<S>> {
    let mut out = io::stdout();
    writeln!(
        out,
        "Stateright searches all states of small clusters, in which messages are lost and reordered.\n\
         Each has bounds on its requests, its retries and the gossip in flight, which --list shows.\n\
         A * marks the states of the compact form, each of which stands for several plain ones.\n"
    )?;
    writeln!(
        out,
        "  {:<15} {:>8} {:>7}  {:<6} hard situation",
        "model", "replicas", "states", "result"
    )?;

    let mut worst = Worst { model: models[0].clone(), outcome: Outcome::Holds };
    let mut absences = Vec::new();
    for (model, report) in models.iter().zip(reports) {
        let Cluster { name, replicas, witness, .. } = model.cluster;
        let Report { states, absent, outcome, .. } = watch::wait_for(model, name, report);

        // A protocol can avoid a hard situation. The search has still judged all of its states.
        let result = match outcome {
            Outcome::Holds if absent.is_empty() => "ok",
            Outcome::Holds => "absent",
            Outcome::Violated(_) | Outcome::Vacuous(_) => "failed",
            Outcome::Unfinished(_) => "?",
        };
        absences.extend(absent.iter().map(|situation| Absence { model: name, situation }));

        let mark = if is_plain(model) { ' ' } else { '*' };
        writeln!(out, "  {name:<15} {replicas:>8} {states:>7}{mark} {result:<6} {}", witness.name)?;

        // Of the models without a verdict, the first one is the simplest.
        let is_first_problem =
            matches!(worst.outcome, Outcome::Holds) && !matches!(outcome, Outcome::Holds);
        if is_first_problem || ends_the_plan(&outcome) {
            worst = Worst { model: model.clone(), outcome };
        }
        if ends_the_plan(&worst.outcome) {
            break;
        }
    }
    Ok(Searched { worst, absent: absences, has_tried_read_only: has_tried_read_only(models) })
}

fn has_tried_read_only<S: Checked>(models: &[ClusterModel<S>]) -> bool {
    models.iter().any(|model| model.progress.has_tried_read_only.load(Relaxed))
}

/// Returns whether the states that the search of a model has counted are those of the plain form.
fn is_plain<S: Checked>(model: &ClusterModel<S>) -> bool {
    model.form == Form::Plain || model.progress.plain_form_reason.get().is_some()
}

fn print_scopes(scopes: &[Scope]) -> Result<()> {
    let mut out = io::stdout();
    writeln!(
        out,
        "\nIt then searches every workload of writes and reads up to a size, divided among the clients in \
         every way.\n\
         Each request goes to any replica, and any amount of gossip is lost, reordered and duplicated.\n\
         A workload that is in two of these scopes is searched once.\n"
    )?;
    writeln!(out, "{}", describe_scopes(scopes))?;
    Ok(())
}

/// Describes scopes in a table.
pub fn describe_scopes(scopes: &[Scope]) -> String {
    let mut table = String::from("  replicas requests workloads  with\n");
    for scope in scopes {
        let Scope { replicas, requests, .. } = scope;
        let row = format!("  {replicas:>8} {requests:>8} {:>9}  {scope}", scope.workloads().len());
        table += &format!("{}\n", row.trim_end());
    }
    table
}

/// Prints a line for each number of requests. Returns the first workload that fails, or else the first one
/// without a verdict.
fn await_workloads<S: Checked>(
    workloads: &[ClusterModel<S>],
    reports: &[Receiver<Report<S>>],
) -> Result<Option<Worst<S>>> {
    let mut reports = reports.iter();
    let mut unknown = Vec::new();

    for equally_long in workloads.chunk_by(|a, b| a.cluster.requests() == b.cluster.requests()) {
        let length = requests(equally_long[0].cluster.requests());
        let title = format!("{} workloads of {length}", equally_long.len());
        let mut line = ProgressLine::new(0);
        let mut result = "ok";
        let mut last = None;

        for (index, (model, report)) in equally_long.iter().zip(&mut reports).enumerate() {
            let label = format!("{} of {title}", index + 1);
            line.show_label(&label);
            let outcome = watch::wait_for(model, &label, report).outcome;
            result = match outcome {
                Outcome::Holds => continue,
                Outcome::Violated(_) => "failed",
                Outcome::Vacuous(_) | Outcome::Unfinished(_) => "?",
            };

            let worst = Worst { model: model.clone(), outcome };
            if ends_the_plan(&worst.outcome) {
                last = Some(worst);
                break;
            }
            unknown.push(worst);
            if unknown.len() == UNKNOWN_WORKLOADS_MAX {
                result = "?, and the search ends, because too many have no verdict";
                last = Some(unknown.swap_remove(0));
                break;
            }
        }

        drop(line);
        writeln!(io::stdout(), "  {title}: {result}")?;
        if last.is_some() {
            return Ok(last);
        }
    }
    Ok(unknown.into_iter().next())
}

/// Returns whether no further search should follow. After any other failure, a later search may still find a
/// counterexample, which is more informative.
fn ends_the_plan<S: Checked>(outcome: &Outcome<S>) -> bool {
    match outcome {
        Outcome::Holds | Outcome::Vacuous(_) => false,
        Outcome::Violated(_) => true,
        Outcome::Unfinished(obstacle) => must_exit(*obstacle),
    }
}

/// Returns whether a search that has given up is still running, or has taken its thread with it.
pub fn must_exit(obstacle: Obstacle) -> bool {
    match obstacle {
        Obstacle::StepLimit
        | Obstacle::EndlessRun
        | Obstacle::IncompleteHash
        | Obstacle::Nondeterminism
        | Obstacle::Encoding
        | Obstacle::Doubt(_) => false,
        Obstacle::Memory | Obstacle::Hang | Obstacle::Panic => true,
    }
}

/// Prints a cluster from the command line, and the number of its states.
fn search_own<S: Checked>(model: &ClusterModel<S>, search: Search<S>) -> Result<Report<S>> {
    let mut out = io::stdout();
    writeln!(out, "{}", describe(&model.cluster, model.repeats))?;
    if let Some(omissions) = own_cluster::omissions(&model.cluster) {
        writeln!(out, "{omissions}")?;
    }
    if let Some(name) = judge::on_whole_state(model).first() {
        writeln!(
            out,
            "The property \"{name}\" may look at the whole state, which only the plain form has.\n\
             That is far slower. If it takes too long, try --retries 0, or state the property as an \
             `Invariant`."
        )?;
    }
    writeln!(out)?;

    let report = watch::search(model, search);
    let Report { states, is_folded, ref outcome, .. } = report;
    if is_folded {
        if let Outcome::Holds = outcome {
            print_coverage_of_folded_form(&model.cluster, states)?;
        }
        return Ok(report);
    }

    // The verdict explains a doubt that has remained.
    if let Some(doubt) = model.progress.doubt.get()
        && !matches!(outcome, Outcome::Unfinished(Obstacle::Doubt(_)))
    {
        writeln!(out, "The folded form gives no verdict, because {doubt}.")?;
    }
    if let Some(reason) = model.progress.plain_form_reason.get() {
        writeln!(out, "This is the plain search, because {reason}.")?;
    }

    // Random runs count no states.
    let form = if is_plain(model) { "plain" } else { "compact" };
    if states > 0 {
        writeln!(out, "Stateright has reached {states} states of the {form} form.")?;
    }
    if let Outcome::Holds = outcome {
        let bound = model.cluster.gossip_in_flight;
        writeln!(out, "Covered:     every order of steps, with lost and reordered gossip.")?;
        writeln!(
            out,
            "Not covered: duplicated gossip, and more in flight than its bound of {bound} (--in-flight)."
        )?;
        print_other_bounds(&model.cluster, "the faults have stopped")?;
    }

    let random_steps = model.progress.random_steps.load(Relaxed);
    if random_steps > 0 && matches!(outcome, Outcome::Unfinished(_)) {
        writeln!(
            out,
            "It has also made random runs of {random_steps} steps in all, without a violation."
        )?;
    }
    Ok(report)
}

fn print_coverage_of_folded_form(cluster: &Cluster, states: usize) -> Result<()> {
    writeln!(
        io::stdout(),
        "Stateright has searched the folded form. Each of its {states} folded states stands for many plain \
         ones.\n\
         Covered:     every order of steps, with any amount of gossip in flight, lost, reordered and \
         duplicated."
    )?;
    print_other_bounds(cluster, "gossip has settled")
}

/// Prints what a pass leaves out in every form. A client retries beyond its bound only after `event`.
fn print_other_bounds(cluster: &Cluster, event: &str) -> Result<()> {
    let mut out = io::stdout();

    let retries = cluster.retries;
    if retries > 0 {
        writeln!(
            out,
            "Not covered: more retries than {retries}, except at a single replica once {event}."
        )?;
    } else {
        let exception =
            if cluster.has_crashes() { ", except after a crash has lost a query" } else { "" };
        writeln!(
            out,
            "Not covered: lost messages of clients, an unreachable replica, and any retry \
             (--retries){exception}."
        )?;
    }
    writeln!(
        out,
        "Not covered: other fair orders than a fixed one, once the faults have stopped."
    )?;
    Ok(())
}

/// Returns whether a cluster is one of the models, and neither a workload nor from the command line.
pub fn is_model(cluster: &Cluster) -> bool {
    ![own_cluster::NAME, workloads::NAME].contains(&cluster.name)
}

/// Describes a cluster in several lines, below a heading.
pub fn describe(cluster: &Cluster, repeats: Repeats) -> String {
    match cluster.name {
        own_cluster::NAME => format!("Your cluster:\n{cluster:#}{repeats}"),
        workloads::NAME => format!("The workload:\n{cluster:#}{repeats}"),
        name => format!("Model `{name}`: {}\n{cluster}{repeats}", cluster.witness.name),
    }
}

/// Puts a number of requests into words.
pub fn requests(count: usize) -> String {
    if count == 1 { "1 request".into() } else { format!("{count} requests") }
}
