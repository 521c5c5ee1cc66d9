//! Turns a trace of the model checker into a [`Run`] that the renderer can draw: the nodes, the steps, their
//! changes, and the reason for a violation.
//!
//! A trace is either a counterexample or a *witness*, which shows that a situation is reachable. A liveness
//! counterexample ends with a *fair continuation*, in which no more faults occur and every message arrives.
//!
//! `steps.rs` describes the steps, and `violation/` explains the verdict. `describe.rs` and `field_names.rs`
//! format states and messages for diagrams, and `state_view.rs` for the explorer's web page.

mod describe;
mod field_names;
mod state_view;
mod steps;
mod violation;

pub use describe::{describe, describe_envelope, label};
pub use state_view::state_view;
pub use steps::{describe_action, describe_event};

use chinwag_diagrams::{Lane, LaneKind, Run, RunOutcome, RunStep};
use chinwag_model_catalogue::{
    application::name,
    model::{Links, Model, NetworkModel, ReplicaChoice, Restart},
    model_checker::{self, Expectation, PropertyInfo, Stage, Trace},
    node::{ClientAction, NodeState, UNLIMITED},
    system::{NodeEvent, System},
};
use chinwag_models::seeded_bugs::SeededBug;
use chinwag_proto::{Message, node::Limits};
use field_names::with_readable_names;
use std::iter;
use steps::RunBuilder;

/// An action of a model.
pub type Action =
    model_checker::Action<Message<chinwag_model_catalogue::application::Application>, NodeEvent>;

/// A state of a model.
pub type ModelState = model_checker::SystemState<System>;

/// The circumstances of a trace, which determine the title and the verdict of its run.
#[derive(Clone, Copy, Debug)]
pub struct RunContext<'a> {
    /// The seeded bug, if one is enabled.
    pub seeded_bug: Option<&'a SeededBug>,
    /// The property that the trace violates or witnesses, or `None` for a trace without a verdict.
    pub property: Option<&'a PropertyInfo>,
    /// The command that replays the trace.
    pub replay: &'a str,
}

/// Converts a trace to a run that the renderers can draw.
pub fn build_run(system: &System, trace: &Trace<System>, context: &RunContext<'_>) -> Run {
    let (steps, first_run_step) = describe_steps(system, trace);
    let repeats_from =
        if trace.is_endless { loop_start(trace).map(|index| first_run_step[index]) } else { None };
    let mut run = Run {
        title: title(system, context),
        model: describe_model(&system.model, context.seeded_bug),
        claim: context.property.map_or_else(String::new, claim),
        repeats_from,
        notation: notation(&system.model),
        replay: context.replay.to_owned(),
        ..steps
    };
    add_verdict(system, trace, context, &first_run_step, &mut run);
    run
}

/// Returns the number that a diagram has reached at the start of a trace, and after each of its steps.
/// A diagram leaves out ignored messages, and draws each lost one as a step of its own.
pub fn step_numbers(system: &System, trace: &Trace<System>) -> Vec<usize> {
    let (run, first_run_step) = describe_steps(system, trace);
    first_run_step
        .iter()
        .map(|next| next.checked_sub(1).map_or(0, |last| run.step_number(last)))
        .collect()
}

/// Returns a run without its texts. The list has the index at which each step of the trace begins in that
/// run, and finally the run's length.
fn describe_steps(system: &System, trace: &Trace<System>) -> (Run, Vec<usize>) {
    let mut builder = RunBuilder::start(system, &trace.start);
    let mut first_run_step = Vec::new();
    for step in &trace.steps {
        first_run_step.push(builder.run.steps.len());
        builder.add_step(system, step);
    }
    first_run_step.push(builder.run.steps.len());
    (builder.finish(trace.end()), first_run_step)
}

/// Adds the verdict and its explanation to `run`. `first_run_step` maps the steps of the trace to its steps.
fn add_verdict(
    system: &System,
    trace: &Trace<System>,
    context: &RunContext<'_>,
    first_run_step: &[usize],
    run: &mut Run,
) {
    let Some(property) = context.property else {
        run.verdict =
            format!("{} steps", run.steps.len().checked_sub(1).map_or(0, |i| run.step_number(i)));
        return;
    };

    let found_after = steps_until_found(trace, property);
    let last = first_run_step[found_after].checked_sub(1);
    let at = last.map_or(0, |index| run.step_number(index));
    let fair = trace.steps.last().is_some_and(|step| step.stage == Stage::Fair);
    if property.expectation == Expectation::Sometimes {
        run.outcome = RunOutcome::Witnessed;
        run.verdict = format!("seen at step {at}");
        return;
    }

    run.outcome = RunOutcome::Violated;
    run.verdict = match (trace.is_endless, fair) {
        (true, _) => "violated: the messages never end".to_owned(),
        (_, true) => format!("violated at step {at}, after all faults have ended"),
        _ => format!("violated at step {at}"),
    };

    let reasons = violation::explain(system, trace, found_after, property, run);
    // No step is to blame for a state that is wrong from the start.
    if let Some(index) = last.filter(|_| at > 0) {
        run.steps[index].violates = reasons.first().cloned();
    }
    run.explain = reasons;
    if let Some(seeded_bug) = context.seeded_bug {
        let SeededBug { name, assumption, .. } = seeded_bug;
        run.explain
            .push(format!("The seeded bug \"{name}\" rests on a wrong assumption: {assumption}."));
    }
}

/// Returns the number of steps after which the property is first violated or witnessed.
fn steps_until_found(trace: &Trace<System>, property: &PropertyInfo) -> usize {
    let verdicts = trace.steps.iter().map(|step| step.verdict);
    let mut verdicts = iter::once(trace.start_verdict).chain(verdicts);
    verdicts.position(|verdict| property.is_found_by(verdict)).unwrap_or(trace.steps.len())
}

/// Returns the index of the step with which the loop of an endless trace begins.
fn loop_start(trace: &Trace<System>) -> Option<usize> {
    let last = &trace.steps.last()?.after;
    trace.steps.iter().position(|step| step.before == *last)
}

fn title(system: &System, context: &RunContext<'_>) -> String {
    let name = system.model.name;
    let purpose = system.model.purpose;
    match (context.seeded_bug, context.property) {
        (Some(seeded_bug), _) => format!("Seeded bug \"{}\" in model {name}", seeded_bug.name),
        (None, Some(p)) if p.expectation == Expectation::Sometimes => {
            format!("An example of: {} (model {name})", p.name)
        }
        (None, Some(_)) => format!("A counterexample in model {name}"),
        (None, None) => format!("A run of model {name}: {purpose}"),
    }
}

fn claim(info: &PropertyInfo) -> String {
    capitalised(info.name)
}

fn capitalised(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| first.to_uppercase().chain(letters).collect())
}

/// Returns a node's *lane*, its column in the sequence diagram. `local` is the node's initial state.
fn lane(name: String, local: &NodeState) -> Lane {
    let kind = match local {
        NodeState::Replica(_) => LaneKind::Manager,
        NodeState::Client(_) => LaneKind::FrontEnd,
    };
    Lane { name, kind, start: describe(local) }
}

/// Returns the legend for the abbreviations in a run.
fn notation(model: &Model) -> String {
    let counts: Vec<_> = (0..model.replicas).map(|rm| u16::from(rm == 0).to_string()).collect();
    let gossip = format!(
        "rm0 is a replica and fe0 a client. [{}] is a timestamp, with one entry for each replica. A \
         replica timestamp counts the records received from each replica, without gaps. Any other timestamp \
         stands for the updates whose timestamps it covers. \
         rm0:1 is the first log record of rm0, fe0#0 the first request of fe0, and <a b> the updates that a \
         replica has applied, in this order. Gossip shows the timestamp of its sender, and the number and \
         names of its records, such as +1 [rm0:1]; (asks) requests gossip in return.",
        counts.join(","),
    );
    if !model.service.has_ordered_updates() && model.changes.is_empty() {
        return gossip;
    }

    format!(
        "{gossip} ordered:1 is the record at position 1 of the total order, and a timestamp counts these \
         positions after a semicolon. A view is one attempt of a replica to lead consensus, in which it \
         numbers its proposals. A message that ends with ? asks a replica to join a view or to accept a \
         proposal. A proposal has the leader's decision, such as Refused(10) for a withdrawal of 10."
    )
}

/// Describes a model and its bounds in one line.
pub fn describe_model(model: &Model, seeded_bug: Option<&SeededBug>) -> String {
    format!("{}: {}", model.name, describe_bounds(model, seeded_bug))
}

/// Returns the number of replicas with its noun.
fn describe_replicas(model: &Model) -> String {
    if model.replicas == 1 { "1 replica".into() } else { format!("{} replicas", model.replicas) }
}

/// Describes the bounds of a model, without its name.
pub fn describe_bounds(model: &Model, seeded_bug: Option<&SeededBug>) -> String {
    let mut parts = vec![describe_replicas(model)];
    if model.has_read_replica {
        parts.push("a read replica".into());
    }

    parts.push(match model.replica_choice {
        ReplicaChoice::Any => {
            let ask = if model.scripts.len() == 1 { "asks" } else { "ask" };
            format!("{} {ask} any replica", describe_clients(model, &[]))
        }
        ReplicaChoice::Home(homes) => {
            let homes: Vec<_> = homes.iter().map(|home| format!("rm{home}")).collect();
            describe_clients(model, &homes)
        }
        ReplicaChoice::Route(routes) => {
            let route =
                |route: &&[u16]| route.iter().map(|rm| format!("rm{rm}")).collect::<Vec<_>>();
            let routes: Vec<_> = routes.iter().map(|r| route(r).join(" then ")).collect();
            describe_clients(model, &routes)
        }
    });

    let crashes: u32 = model.crashes.iter().map(|n| u32::from(*n)).sum();
    let net = match model.network {
        NetworkModel::Reorders => "delay and any order",
        NetworkModel::Lossy => "delay, any order and loss",
        NetworkModel::CountsCopies => "delay, any order, loss and two copies of each update",
        NetworkModel::DuplicatesToSameReplica => {
            "delay, any order, loss and retries at the same replica"
        }
        NetworkModel::DuplicatesRequests => "delay, any order, loss and retries",
        NetworkModel::DuplicatesAll => "delay, any order, loss and duplicates",
    };
    parts.push(net.to_owned());

    let mut add_if = |condition: bool, text: String| parts.extend(condition.then_some(text));
    add_if(model.copies > 1, format!("each update to {} replicas", model.copies));
    let retries = match model.retries {
        1 => "once".to_owned(),
        times => format!("{times} times"),
    };
    add_if(model.restarts > 0, "clients lose their state and start again".to_owned());
    add_if(model.retries > 0, format!("clients retry a request at most {retries}"));
    let times = model.crashes.iter().map(|times| match *times {
        UNLIMITED => "any number".to_owned(),
        times => times.to_string(),
    });
    let times = times.collect::<Vec<_>>().join(", ");
    add_if(crashes > 0, format!("crashes: {times}"));

    let Model { clock_steps, elapsed_ms, .. } = model;
    let clocks = format!("steps of the clocks: {clock_steps:?}, each by one of {elapsed_ms:?} ms");
    add_if(!elapsed_ms.is_empty(), clocks);

    match model.links {
        Links::Mesh => {}
        Links::Ring => add_if(true, "gossip along a ring".to_owned()),
        Links::Only([]) => add_if(true, "no gossip without a request".to_owned()),
        Links::Only(links) => {
            let links: Vec<_> = links.iter().map(|(a, b)| format!("rm{a} to rm{b}")).collect();
            add_if(true, format!("gossip only from {}", links.join(", ")));
        }
    }

    add_if(!model.changes.is_empty(), model.changes.to_string());
    add_if(model.late_gossip, "timers send gossip only after the last fault".to_owned());
    add_if(model.loses_forwards, "forwarded requests are lost".to_owned());
    let down: Vec<_> = model.outage.iter().map(|id| format!("rm{id}")).collect();
    add_if(!down.is_empty(), format!("{} stops forever", down.join(", ")));

    add_if(model.ack_replicas > 1, format!("replies wait for {} replicas", model.ack_replicas));
    add_if(model.checks_updates, "updates ask for a check".to_owned());
    add_if(model.subscribers, "subscribers at every cursor".to_owned());
    add_if(model.batch > 0, format!("gossip after {} updates", model.batch));
    add_if(!model.pulls, "unlike servers, no pulls".to_owned());
    add_if(!model.has_relays(), "unlike servers, no relayed tables".to_owned());
    let fragments = model.records_per_gossip_max;
    let records = if fragments == 1 { "one record" } else { "few records" };
    add_if(fragments < usize::MAX, format!("{records} per message"));

    add_if(model.restart != Restart::AtOnce, "a restarted replica asks its peers first".to_owned());
    add_if(
        model.restart == Restart::OldCopy,
        "rm0 can start from an old copy of its disk".to_owned(),
    );
    add_if(model.eager, "expected replies arrive immediately (a reduction)".to_owned());
    let absent: Vec<_> = model.absent.iter().map(|old| format!("rm{old}")).collect();
    add_if(!absent.is_empty(), format!("{} are not members", absent.join(", ")));
    add_if(model.limits != Limits::STANDARD, "low limits".to_owned());
    add_if(
        model.forges_dependencies,
        "the last client claims to have seen an update that does not exist".to_owned(),
    );
    add_if(seeded_bug.is_some(), format!("seeded bug \"{}\"", seeded_bug.map_or("", |m| m.name)));

    parts.join("; ")
}

/// Describes the requests of each client and the replicas that it uses.
fn describe_clients(model: &Model, targets: &[String]) -> String {
    let each = model.client_scripts().into_iter().enumerate().map(|(i, script)| {
        let at = targets.get(i).map_or_else(String::new, |at| format!(" at {at}"));
        format!("fe{i} ({}){at}", describe_script(&script))
    });
    each.collect::<Vec<_>>().join(" and ")
}

/// Describes the script of a client: `updates a, queries`.
fn describe_script(lines: &[ClientAction]) -> String {
    let word = |line: &ClientAction| match line {
        ClientAction::Update(tag) => format!("updates {}", name(*tag)),
        ClientAction::Independent(tag) => format!("updates {} independently", name(*tag)),
        ClientAction::Query => "queries".to_owned(),
        ClientAction::AsyncQuery => "asks without waiting".to_owned(),
        ClientAction::Tell(to) => format!("tells fe{to}"),
        ClientAction::Wait => "waits for a message".to_owned(),
    };
    lines.iter().map(word).collect::<Vec<_>>().join(", ")
}

/// Adds to `step` the acting node's new state, and its differences from the old one.
fn with_change(mut step: RunStep, before: &NodeState, after: &NodeState) -> RunStep {
    if before != after {
        step.state = describe(after);
        step.changes = with_readable_names(chinwag_diagrams::diff(&describe(before), &step.state));
    }
    step
}
