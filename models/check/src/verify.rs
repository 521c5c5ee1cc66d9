//! The two commands that run the model checker: `verify` prints a verdict, and `explore` serves stateright's
//! explorer.

use crate::{Exit, Result, notation, own_cluster, watch};
use chinwag_models::{
    clusters::{CLUSTERS, Cluster},
    explorer,
    folded::Doubt,
    model::{ClusterModel, Form},
    properties::{self, CONSISTENCY, GUARANTEES, Guarantee},
    search::{Counterexample, Obstacle, Outcome, Report},
};
use stateright::{Model, actor::LossyNetwork};
use std::{
    io::{self, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener},
    ops::ControlFlow,
    sync::atomic::Ordering::Relaxed,
    thread,
};

const SHRINK: &str = "\
Or search a smaller cluster of your own. Each of these saves a large factor:
  - name the replica of a request, as in `read@rm1`, because the search otherwise tries all of them
  - take away a replica, a request, or a feature
  - lower --retries, if you have any";

/// Searches the models, and prints the verdict. After a violation, it suggests an `explore` command that ends
/// with `arguments`.
pub fn verify(models: &[ClusterModel], arguments: &str) -> Result<Exit> {
    let mut out = io::stdout();

    let (model, outcome) = match models {
        [model] if is_own(&model.cluster) => (model, search_own(model)?),
        _ => search_all(models)?,
    };
    let cluster = &model.cluster;
    if !is_own(cluster) && !matches!(outcome, Outcome::Holds) {
        writeln!(out, "\n{}", describe(cluster))?;
    }
    match &outcome {
        Outcome::Holds => {}
        Outcome::Violated(run) => print_counterexample(cluster, run, arguments)?,
        Outcome::Vacuous(name) if *name == cluster.witness.name => writeln!(
            out,
            "\nThis model never reaches its situation, as witnesses.rs defines it, so it shows nothing."
        )?,
        Outcome::Vacuous(name) => {
            writeln!(out, "\nNo state within the bounds of this model satisfies \"{name}\".")?
        }
        Outcome::Unfinished(obstacle) => writeln!(out, "\n{}", explain(*obstacle, model))?,
    }

    print_guarantees(models, &outcome)?;
    print_own_properties(model, &outcome)?;
    print_verdict(model, &outcome, models.len())
}

fn print_guarantees(models: &[ClusterModel], outcome: &Outcome) -> Result<()> {
    let mut out = io::stdout();
    let has_read = models.iter().any(|model| model.cluster.has_read());

    writeln!(out, "\nThe guarantees of the gossip architecture:")?;
    for guarantee in &GUARANTEES {
        let text = guarantee.text;
        let is_broken = |run: &Counterexample| {
            run.findings.iter().any(|finding| finding.violation.breaks == Some(text))
        };

        if let Some(name) = missing_property(&models[0], guarantee) {
            writeln!(
                out,
                "  SKIPPED {text} (not judged, because the property \"{name}\" is missing)"
            )?;
        } else if text == CONSISTENCY && !has_read {
            writeln!(out, "  SKIPPED {text} (not judged, because no client reads)")?;
        } else {
            let fails = matches!(outcome, Outcome::Violated(run) if is_broken(run));
            writeln!(out, "  {:<7} {text}", verdict_word(outcome, fails))?;
        }
    }
    Ok(())
}

fn print_own_properties(model: &ClusterModel, outcome: &Outcome) -> Result<()> {
    let mut out = io::stdout();

    let added = properties::added(model);
    if !added.is_empty() {
        writeln!(out, "Your own properties:")?;
    }
    for name in added.iter().map(|property| property.name) {
        let fails = match outcome {
            Outcome::Violated(run) => run.findings.iter().any(|finding| finding.property == name),
            Outcome::Vacuous(missed) => *missed == name,
            Outcome::Holds | Outcome::Unfinished(_) => false,
        };
        writeln!(out, "  {:<7} {name}", verdict_word(outcome, fails))?;
    }
    Ok(())
}

/// Returns the verdict on one statement. A search stops at its first failure, and then knows no more of the
/// other statements.
fn verdict_word(outcome: &Outcome, fails: bool) -> &'static str {
    if fails {
        "FAILS"
    } else if let Outcome::Holds = outcome {
        "HOLDS"
    } else {
        "UNKNOWN"
    }
}

/// Returns a property that a guarantee needs, but that a reader has removed from the model.
fn missing_property(model: &ClusterModel, guarantee: &Guarantee) -> Option<&'static str> {
    let present = model.properties();
    let is_missing = |name: &&str| present.iter().all(|property| property.name != *name);
    guarantee.properties.iter().copied().find(is_missing)
}

/// Prints the last lines, for a search of this number of models that has ended with `model`.
fn print_verdict(model: &ClusterModel, outcome: &Outcome, models: usize) -> Result<Exit> {
    let mut out = io::stdout();
    let cluster = &model.cluster;
    let lacks_property = GUARANTEES.iter().any(|one| missing_property(model, one).is_some());

    let place = match outcome {
        _ if is_own(cluster) => cluster.name.to_owned(),
        Outcome::Holds => format!("{models} of {} models", CLUSTERS.len()),
        _ => format!("the model `{}`", cluster.name),
    };
    let (exit, verdict) = match outcome {
        Outcome::Holds if lacks_property => (
            Exit::Unknown,
            format!("UNKNOWN: nothing fails in {place}, but a property is missing."),
        ),
        Outcome::Holds => {
            (Exit::Passed, format!("PASSED in {place}. This says nothing about larger clusters."))
        }
        Outcome::Violated(_) | Outcome::Vacuous(_) => (Exit::Failed, format!("FAILED in {place}.")),
        Outcome::Unfinished(_) => {
            (Exit::Unknown, format!("UNKNOWN: the search of {place} is not complete."))
        }
    };
    writeln!(out, "\n{verdict}")?;
    writeln!(
        out,
        "For the rest of the protocol and the store, run check-all: cargo run -p chinwag-check-all"
    )?;
    Ok(exit)
}

fn print_counterexample(cluster: &Cluster, run: &Counterexample, arguments: &str) -> Result<()> {
    let mut out = io::stdout();
    let steps = run.to_string();
    let model = if is_own(cluster) { String::new() } else { format!(" --model {}", cluster.name) };

    writeln!(out, "\nViolated: {}.", run.property())?;
    writeln!(out, "\nNotation, by example:\n{}", notation::explain(&steps))?;
    let which = if run.is_shortest { "The shortest run of this model" } else { "A run" };
    writeln!(out, "{which}, with the new state of an actor below each step:\n{steps}")?;
    writeln!(out, "To see it in a browser: cargo run --bin check -- explore{model}{arguments}")?;
    Ok(())
}

/// Says why a search has given up, and how to go on.
fn explain(obstacle: Obstacle, model: &ClusterModel) -> String {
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
        Obstacle::Doubt(Doubt::TooLarge) => {
            format!("{}.\nA higher --steps-max may help.\n{SHRINK}", Doubt::TooLarge)
        }
        Obstacle::Doubt(doubt) => {
            format!("{doubt}.\nTo look for a counterexample, leave out --folded.")
        }
        Obstacle::Nondeterminism => "a handler has had different results for the same input.\n\
             Look for a random number, a clock, a `static` or the order of a `HashMap`."
            .into(),
        Obstacle::Hang => "a handler does not return.\nLook for an endless loop.".into(),
        Obstacle::Panic => "of the panic above.".into(),
    };
    format!("The search has given up, because {reason}")
}

/// Serves stateright's explorer for the model that fails, or else for the first one.
pub fn explore(models: &[ClusterModel], port: u16) -> Result<Exit> {
    let mut out = io::stdout();

    // Bind the port now to fail early. Stateright would notice only after the search, and then panic.
    let reserved = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .map_err(|error| format!("cannot listen on port {port}: {error}; try --port"))?;
    let address = reserved.local_addr()?;

    // The explorer needs no search, so a single model opens at once, even if its search takes long.
    let is_single = models.len() == 1;
    let (model, outcome) =
        if is_single { (&models[0], Outcome::Holds) } else { search_all(models)? };
    writeln!(out, "\n{}\n", describe(&model.cluster))?;
    if print_finding(model, &outcome, address)?.is_break() {
        return Ok(Exit::Unknown);
    }

    drop(reserved);
    let served = model.clone();
    let explorer = thread::spawn(move || explorer::explore(served, address));
    writeln!(out, "Stateright's explorer: http://{address}/#/steps/0  (Ctrl-C to stop)")?;

    if is_single && print_finding(model, &watch::search(model).outcome, address)?.is_break() {
        return Ok(Exit::Unknown);
    }
    explorer.join().map_err(|_| "the explorer has stopped, because of the panic above")?;
    Ok(Exit::Passed)
}

/// Prints the link to a counterexample in the explorer at `address`, or the reason why the search has given
/// up. Returns `Break` if the process must end.
fn print_finding(
    model: &ClusterModel,
    outcome: &Outcome,
    address: SocketAddr,
) -> Result<ControlFlow<()>> {
    let mut out = io::stdout();

    match outcome {
        Outcome::Holds | Outcome::Vacuous(_) => {}
        Outcome::Violated(run) => {
            writeln!(out, "Violated: {}.", run.property())?;
            writeln!(out, "The counterexample:    http://{address}/{}", run.url_fragment())?;
        }
        Outcome::Unfinished(obstacle) => {
            writeln!(out, "{}", explain(*obstacle, model))?;
            if *obstacle == Obstacle::Memory {
                writeln!(out, "To explore this model without a long search, add --steps-max 1.")?;
            }
            if must_exit(*obstacle) {
                return Ok(ControlFlow::Break(()));
            }
        }
    }
    Ok(ControlFlow::Continue(()))
}

/// Prints a cluster from the command line, and the number of its states.
fn search_own(model: &ClusterModel) -> Result<Outcome> {
    let mut out = io::stdout();
    writeln!(out, "{}", describe(&model.cluster))?;
    if let Some(omissions) = own_cluster::omissions(&model.cluster) {
        writeln!(out, "{omissions}")?;
    }
    if let Some(name) = properties::first_on_whole_state(model) {
        writeln!(
            out,
            "The property \"{name}\" may look at the whole state, which only the plain form has.\n\
             That is far slower. Keep the cluster as small as those that --list shows."
        )?;
    }
    writeln!(out)?;

    let Report { states, is_folded, outcome } = watch::search(model);
    if is_folded {
        if let Outcome::Holds = outcome {
            print_coverage_of_folded_form(&model.cluster, states)?;
        }
        return Ok(outcome);
    }

    if let Some(doubt) = model.progress.doubt.get() {
        writeln!(out, "The folded form gives no verdict, because {doubt}.")?;
    }
    if let Some(reason) = model.progress.plain_form_reason.get() {
        writeln!(out, "This is the plain search, because {reason}.")?;
    }

    // Random runs count no states.
    let is_plain = model.form == Form::Plain || model.progress.plain_form_reason.get().is_some();
    let form = if is_plain { "plain" } else { "compact" };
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
    Ok(outcome)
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
        writeln!(out, "Not covered: more retries than {retries}, except at rm0 once {event}.")?;
    } else if cluster.has_crashes() {
        writeln!(
            out,
            "Not covered: lost messages of clients, and retries other than that of a query after a crash."
        )?;
    } else {
        writeln!(out, "Not covered: lost messages of clients, and any retry (--retries).")?;
    }
    writeln!(
        out,
        "Not covered: other fair orders than a fixed one, once the faults have stopped."
    )?;
    Ok(())
}

/// Prints a line for each model, up to the first violation. Returns the model with the worst outcome.
fn search_all(models: &[ClusterModel]) -> Result<(&ClusterModel, Outcome)> {
    let mut out = io::stdout();
    let is_lossy = models.iter().all(|model| model.system.lossy_network == LossyNetwork::Yes);
    let faults = if is_lossy { "lost and reordered" } else { "reordered" };
    writeln!(
        out,
        "Stateright searches all states of small clusters, in which messages are {faults}.\n\
         Each has bounds on its requests, its retries and the gossip in flight, which --list shows.\n"
    )?;
    writeln!(
        out,
        "  {:<15} {:>8} {:>7}  {:<6} hard situation",
        "model", "replicas", "states", "result"
    )?;

    let mut worst = (&models[0], Outcome::Holds);
    for (model, report) in models.iter().zip(watch::start_searches(models)) {
        let cluster = &model.cluster;
        let Report { states, outcome, .. } = watch::wait_for(model, &report);

        let result = match outcome {
            Outcome::Holds => "ok",
            Outcome::Violated(_) | Outcome::Vacuous(_) => "failed",
            Outcome::Unfinished(_) => "?",
        };
        writeln!(
            out,
            "  {:<15} {:>8} {states:>7}  {result:<6} {}",
            cluster.name, cluster.replicas, cluster.witness.name
        )?;

        match outcome {
            Outcome::Holds => {}
            Outcome::Violated(_) => return Ok((model, outcome)),
            Outcome::Unfinished(obstacle) if must_exit(obstacle) => return Ok((model, outcome)),
            // Keep going, because a later model may have a counterexample, which is more informative.
            Outcome::Vacuous(_) | Outcome::Unfinished(_) => worst = (model, outcome),
        }
    }
    Ok(worst)
}

/// Returns whether a search that has given up is still running, or has taken its thread with it.
fn must_exit(obstacle: Obstacle) -> bool {
    match obstacle {
        Obstacle::StepLimit
        | Obstacle::EndlessRun
        | Obstacle::IncompleteHash
        | Obstacle::Nondeterminism
        | Obstacle::Doubt(_) => false,
        Obstacle::Memory | Obstacle::Hang | Obstacle::Panic => true,
    }
}

fn is_own(cluster: &Cluster) -> bool {
    cluster.name == own_cluster::NAME
}

/// Describes a cluster in several lines, below a heading.
pub fn describe(cluster: &Cluster) -> String {
    if is_own(cluster) {
        return format!("Your cluster:\n{cluster:#}");
    }
    format!("Model `{}`: {}\n{cluster}", cluster.name, cluster.witness.name)
}
