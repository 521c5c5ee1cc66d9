//! The command line for a reader's service. `protocol.rs` has that of the program `check`.

use crate::{
    EXIT_CODES, Exit, Result, explore, options::Bounds, own_cluster, plan::Plan, spawn, verify,
};
use chinwag_models::{Checked, clusters::Feature, model::ClusterModel, search};
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use std::env;

/// The default of `--retries`. Every client retries over UDP, and only a retry lets two replicas accept the
/// same update, which a service must allow for.
const RETRIES: u8 = 1;

#[derive(Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    options: Options,
}

#[derive(Subcommand)]
enum Command {
    /// Verify the properties of the service with stateright; this is the default
    Check(Options),
    /// Open the actors in stateright's explorer, at the counterexample if there is one
    Explore {
        /// The port on 127.0.0.1, or 0 for any free one
        #[arg(long, default_value_t = 3000)]
        port: u16,
        #[command(flatten)]
        options: Options,
    },
    /// Run one of the actors as a process, over UDP
    Spawn(spawn::Options),
}

#[derive(Args)]
#[group(skip)]
struct Options {
    #[command(flatten)]
    bounds: Bounds,
    #[command(flatten)]
    cluster: own_cluster::Options,
}

/// Runs the command that the arguments of this process name.
pub fn run<S: Checked>() -> Result<Exit> {
    let help = help::<S>();
    let command = Cli::command()
        .about(format!("Checks, explores and runs replicas of the service `{}`", S::name()))
        .after_help(help.clone())
        .mut_subcommand("check", |check| check.after_help(help.clone()))
        .mut_subcommand("explore", |explore| explore.after_help(help));
    let cli = Cli::from_arg_matches(&command.get_matches())?;

    match cli.command.unwrap_or(Command::Check(cli.options)) {
        Command::Check(options) => verify::verify_service(&options.plan::<S>()?),
        Command::Explore { options, port } => explore::explore(&options.plan::<S>()?, port),
        Command::Spawn(options) => spawn::spawn::<S>(&options),
    }
}

/// Returns the end of the help: the words of the scripts, the defaults, and the features.
fn help<S: Checked>() -> String {
    let mut help =
        format!("The requests of a script are {}.\n{}\n\n", S::REQUESTS, own_cluster::WORDS);
    help += &format!("The default cluster is:{} --retries {RETRIES}\n\n", clients::<S>());

    help += "Features, for --with:\n";
    for (_, name, description) in Feature::ALL {
        help += &format!("  {name:<16} {description}\n");
    }
    format!("{help}\n{EXIT_CODES}")
}

/// Returns the default scripts as arguments, each after a space.
fn clients<S: Checked>() -> String {
    S::CLIENTS.iter().map(|script| format!(" --client {}", own_cluster::quoted(script))).collect()
}

impl Options {
    /// Returns the search of the cluster that the options describe.
    fn plan<S: Checked>(&self) -> Result<Plan<S>> {
        let command = env::args().next().unwrap_or_default();
        let cluster = self.cluster.cluster::<S>(RETRIES).map_err(|mistake| {
            let defaults = clients::<S>();
            format!("{}.\nThe default scripts, from `CLIENTS`, are:{defaults}", mistake.problem)
        })?;

        let mut arguments = self.bounds.to_arguments();
        if cluster.retries == 0 {
            arguments += " --retries 0";
        }

        let model = ClusterModel::of_service(cluster);
        Ok(Plan {
            models: vec![self.bounds.apply(model, self.cluster.form())?],
            search_model: search::search_service,
            scopes: Vec::new(),
            workloads: Vec::new(),
            search_workload: search::search_service,
            model_of: Box::new(ClusterModel::of_service),
            seeded_bug: None,
            has_own_limit: self.bounds.steps_max.is_some(),
            command,
            arguments,
        })
    }
}
