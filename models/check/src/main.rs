//! The program `check`: verifies the actors of the protocol with stateright, shows them in its explorer, and
//! runs them over UDP. The program `check-all` has the models for the rest of chinwag.
//!
//! `verify.rs` runs the checker and the explorer, and `spawn.rs` runs an actor, whose state `state_file.rs`
//! saves. The models themselves are in `models/src/`.

mod spawn;
mod state_file;
mod verify;

use chinwag_models::{
    clusters::{CLUSTERS, Cluster},
    model::ClusterModel,
    seeded_bugs::{
        self, Variant,
        causal::{self, Effect},
    },
};
use clap::{Args, Parser, Subcommand};
use std::{
    error::Error,
    io::{self, Write},
    panic,
    process::ExitCode,
    sync::Once,
};

const EXAMPLES: &str = "\
Examples:
  check --seeded-bug \"answers too early\"            see a counterexample
  check explore --seeded-bug \"answers too early\"    open it in a browser

Exit codes: 0 passed, 1 failed, 2 wrong command or file, 3 unknown outcome";

/// Maximum number of steps in a search with `--in-flight`, which can take minutes and gigabytes.
const WIDER_STEPS_MAX: usize = 50_000_000;

/// Verifies with stateright that clients get a consistent service, and that replicas converge.
#[derive(Parser)]
#[command(name = "check", version, after_help = EXAMPLES, args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    /// List the models and the seeded bugs
    #[arg(long, exclusive = true)]
    list: bool,
    #[command(flatten)]
    options: ModelOptions,
}

#[derive(Subcommand)]
enum Command {
    /// Open the actors in stateright's explorer, at the counterexample if there is one
    Explore {
        #[command(flatten)]
        options: ModelOptions,
        /// The port on 127.0.0.1, or 0 for any free one
        #[arg(long, default_value_t = 3000)]
        port: u16,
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
    /// Let gossip timers fire until N gossip messages are in flight, instead of each model's own bound
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
    in_flight: Option<u8>,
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

    let exit = run(Cli::parse()).unwrap_or_else(|error| {
        let kind = error.downcast_ref().map(io::Error::kind);
        if kind != Some(io::ErrorKind::BrokenPipe) {
            eprintln!("error: {error}");
        }
        Exit::Error
    });
    ExitCode::from(exit as u8)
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
        writeln!(out, "\n{cluster}")?;
    }

    writeln!(out, "\nSeeded bugs, for --seeded-bug:\n")?;
    for (name, effect) in causal::BUGS {
        match effect {
            Effect::FailsIn(model) => writeln!(out, "  {name:<46} fails in `{model}`")?,
            Effect::KeepsGuarantees(reason) => {
                writeln!(out, "  {name:<46} keeps both guarantees: {reason}")?
            }
        }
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
        let clusters = if self.model.is_empty() {
            CLUSTERS.to_vec()
        } else {
            self.model.iter().map(|name| find_cluster(name)).collect::<Result<_>>()?
        };

        let models = clusters.into_iter().map(|cluster| {
            let mut model = ClusterModel::new(cluster, variant);
            if let Some(bound) = self.in_flight {
                model.cluster.gossip_in_flight = bound.into();
                model.steps_max = WIDER_STEPS_MAX;
            }
            model
        });
        Ok(models.collect())
    }

    /// Formats the selected seeded bug and gossip bound as arguments, to append to a suggested command.
    fn to_arguments(&self) -> String {
        let mut arguments = String::new();
        if let Some(bug) = &self.seeded_bug {
            arguments += &format!(" --seeded-bug \"{bug}\"");
        }
        if let Some(bound) = self.in_flight {
            arguments += &format!(" --in-flight {bound}");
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
                eprintln!("note: \"{name}\" should keep both guarantees: {reason}");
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
