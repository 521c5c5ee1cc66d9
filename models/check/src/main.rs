//! The program `check`: verifies the actors of the protocol with stateright, shows them in its explorer, and
//! runs them over UDP. The program `check-all` has the models for the rest of chinwag.
//!
//! `verify.rs` runs the checker and the explorer, and `spawn.rs` runs an actor, whose state `state_file.rs`
//! saves. `own_cluster.rs` reads a cluster from the command line. The models themselves are in `models/src/`.

mod notation;
mod own_cluster;
mod spawn;
mod state_file;
mod verify;
mod watch;

use chinwag_models::{
    clusters::{CLUSTERS, Cluster, Feature},
    model::{ClusterModel, Form},
    properties,
    seeded_bugs::{
        self, Variant,
        causal::{self, Effect},
    },
};
use clap::{Args, Parser, Subcommand, error::ContextKind};
use std::{
    env,
    error::Error,
    io::{self, Write},
    num::NonZeroUsize,
    panic,
    process::{self, ExitCode},
    sync::Once,
};

const EXAMPLES: &str = "\
Examples:
  check --seeded-bug \"answers too early\"              see a counterexample
  check explore --seeded-bug \"answers too early\"      open it in a browser
  check --replicas 3                                  verify the textbook's bulletin board
  check --client \"write:1@rm0 read\" --with crashes    verify a cluster of your own

Exit codes: 0 passed, 1 failed, 2 wrong command or file, 3 unknown outcome";

const SCRIPTS: &str = "\
Requests, for --client. The first client is fe0, and the replicas are rm0, rm1 and so on:

  write:7          appends 7 to the value, after the responses to all earlier requests
  independent:7    appends 7, without waiting for them
  read             reads the value
  write:7@rm1      goes to rm1 first. Without `@`, the search tries every replica
  tell:1           sends a message to the later client fe1, which passes on all that this one has seen
  listen           waits for such a message";

/// Maximum number of steps in a cluster of your own, or with a property of your own. Such a search takes
/// about a gigabyte.
const OWN_STEPS_MAX: usize = 10_000_000;

/// Maximum number of steps in a search with `--plain` or `--in-flight`, which can take minutes and
/// gigabytes.
const WIDER_STEPS_MAX: usize = 50_000_000;

/// Verifies with stateright that clients get a consistent and available service, and that replicas converge.
#[derive(Parser)]
#[command(name = "check", version, after_help = EXAMPLES, args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    /// List the models, the seeded bugs, and the parts of a cluster of your own
    #[arg(long, exclusive = true)]
    list: bool,
    #[command(flatten)]
    options: ModelOptions,
}

#[derive(Subcommand)]
enum Command {
    /// Open the actors in stateright's explorer, at the counterexample if there is one
    Explore {
        /// The port on 127.0.0.1, or 0 for any free one
        #[arg(long, default_value_t = 3000)]
        port: u16,
        #[command(flatten)]
        options: ModelOptions,
    },
    /// Run one of the actors as a process, over UDP
    Spawn(spawn::Options),
}

#[derive(Args)]
struct ModelOptions {
    /// Search only this model; may be repeated
    #[arg(long)]
    model: Vec<String>,
    /// Put this seeded bug into the protocol; a part of its name is enough
    #[arg(long, value_name = "BUG")]
    seeded_bug: Option<String>,
    /// Let gossip timers fire until N gossip messages are in flight, instead of each model's own bound, or 1
    /// for a cluster of your own. The folded form needs no such bound
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
    in_flight: Option<u8>,
    /// Give up after trying N steps in one model [default: 10000000 for a cluster or a property of your own,
    /// 50000000 with --plain or for a model with --in-flight]
    #[arg(long, value_name = "N")]
    steps_max: Option<NonZeroUsize>,
    #[command(flatten)]
    own_cluster: own_cluster::Options,
}

/// The exit code of the process.
#[derive(Clone, Copy)]
enum Exit {
    Passed = 0,
    Failed = 1,
    Error = 2,
    Unknown = 3,
}

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> ExitCode {
    // A buggy handler panics in many states of a search. Print only the first panic, which shows its
    // location.
    let print_panic = panic::take_hook();
    let first_panic = Once::new();
    panic::set_hook(Box::new(move |panic| first_panic.call_once(|| print_panic(panic))));

    let exit = run(parse_arguments()).unwrap_or_else(|error| {
        let kind = error.downcast_ref().map(io::Error::kind);
        if kind != Some(io::ErrorKind::BrokenPipe) {
            eprintln!("error: {error}");
        }
        Exit::Error
    });
    ExitCode::from(exit as u8)
}

/// Parses the command line. After a mistake, it prints clap's error and an example, and ends the process.
fn parse_arguments() -> Cli {
    Cli::try_parse().unwrap_or_else(|error| {
        if !error.use_stderr() || env::args_os().nth(1).is_some_and(|command| command == "spawn") {
            error.exit();
        }

        let unknown =
            error.get(ContextKind::InvalidArg).or(error.get(ContextKind::InvalidSubcommand));
        let unknown = unknown.map(ToString::to_string);
        if let Err(referral) = own_cluster::refer_to_check_all(&unknown.unwrap_or_default()) {
            eprintln!("error: {referral}");
            process::exit(Exit::Error as i32)
        }

        eprintln!("{error}Put quotes around a script or a name that has several words.");
        eprintln!("For example: check {}", own_cluster::EXAMPLE);
        process::exit(Exit::Error as i32)
    })
}

fn run(cli: Cli) -> Result<Exit> {
    match cli.command {
        None if cli.list => list(),
        None => verify::verify(&cli.options.models()?, &cli.options.to_arguments()),
        Some(Command::Explore { options, port }) => verify::explore(&options.models()?, port),
        Some(Command::Spawn(options)) => spawn::spawn(&options),
    }
}

fn list() -> Result<Exit> {
    let mut out = io::stdout();

    writeln!(out, "Models, for --model:")?;
    for cluster in CLUSTERS {
        writeln!(out, "\n{}", verify::describe(cluster))?;
    }

    writeln!(out, "\nSeeded bugs, for --seeded-bug:\n")?;
    for (name, effect) in causal::BUGS {
        match effect {
            Effect::FailsIn(model) => writeln!(out, "  {name:<46} fails in `{model}`")?,
            Effect::KeepsGuarantees(reason) => {
                writeln!(out, "  {name:<46} keeps the guarantees: {reason}")?
            }
        }
    }

    writeln!(out, "\n{SCRIPTS}\n\nFeatures, for --with:\n")?;
    for (_, name, description) in Feature::ALL {
        writeln!(out, "  {name:<16} {description}")?;
    }
    Ok(Exit::Passed)
}

impl ModelOptions {
    /// Returns the selected models.
    fn models(&self) -> Result<Vec<ClusterModel>> {
        let variant = match &self.seeded_bug {
            Some(bug) => find_bug(bug)?,
            None => Variant::CORRECT,
        };
        let own_cluster = self.own_cluster.cluster()?;
        let clusters = if let Some(cluster) = own_cluster {
            vec![cluster]
        } else if self.model.is_empty() {
            CLUSTERS.to_vec()
        } else {
            let mut named = Vec::new();
            for (index, name) in self.model.iter().enumerate() {
                if !self.model[..index].contains(name) {
                    named.push(find_cluster(name)?);
                }
            }
            named
        };

        let models = clusters.into_iter().map(|cluster| {
            // A reader can edit the built-in models too.
            own_cluster::validate_scripts(&cluster).map_err(|error| {
                format!("the model `{}` in models/src/clusters.rs: {error}", cluster.name)
            })?;

            let mut model = ClusterModel::new(cluster, variant);
            if own_cluster.is_some() {
                model.form = self.own_cluster.form();
            }
            if let Some(bound) = self.in_flight {
                model.cluster.gossip_in_flight = bound.into();
            }
            if let Some(steps_max) = self.steps_max {
                model.steps_max = steps_max.get();
            } else if model.form != Form::Plain {
                model.steps_max = OWN_STEPS_MAX;
            } else if own_cluster.is_some() || self.in_flight.is_some() {
                model.steps_max = WIDER_STEPS_MAX;
            } else if properties::first_on_whole_state(&model).is_some() {
                model.steps_max = OWN_STEPS_MAX;
            }
            properties::validate(&model)?;
            Ok(model)
        });
        models.collect()
    }

    /// Formats all options except `--model` as arguments, to append to a suggested command.
    fn to_arguments(&self) -> String {
        let mut arguments = self.own_cluster.to_arguments();
        if let Some(bug) = &self.seeded_bug {
            arguments += &format!(" --seeded-bug \"{bug}\"");
        }
        if let Some(bound) = self.in_flight {
            arguments += &format!(" --in-flight {bound}");
        }
        if let Some(steps_max) = self.steps_max {
            arguments += &format!(" --steps-max {steps_max}");
        }
        arguments
    }
}

fn find_cluster(name: &str) -> Result<Cluster> {
    Cluster::find(name).ok_or_else(|| {
        let names: Vec<_> = CLUSTERS.iter().map(|cluster| cluster.name).collect();
        format!("there is no model `{name}`: choose one of {}, or use check-all", names.join(", "))
            .into()
    })
}

/// Returns the protocol with the seeded bug named `text`. A part of the name is enough if it is unambiguous.
fn find_bug(text: &str) -> Result<Variant> {
    let mut matches: Vec<_> = causal::BUGS.iter().filter(|(name, _)| name.contains(text)).collect();
    if matches.iter().any(|(name, _)| *name == text) {
        matches.retain(|(name, _)| *name == text);
    }

    match matches[..] {
        [(name, effect)] => {
            if let Effect::KeepsGuarantees(reason) = effect {
                eprintln!("note: \"{name}\" should keep the guarantees: {reason}");
            }
            Ok(Variant::with_bug(name))
        }
        [] if seeded_bugs::variants().any(|(name, _)| name.contains(text)) => Err(format!(
            "\"{text}\" is a bug outside the causal protocol, so these models would not run it; use check-all"
        ).into()),
        [] => Err(format!("there is no seeded bug \"{text}\"; `check --list` names them").into()),
        _ => {
            let names: Vec<_> = matches.iter().map(|(name, _)| name).collect();
            Err(format!("\"{text}\" fits several seeded bugs: {names:?}").into())
        }
    }
}
