//! The commands of a chinwag program: replicas, clients, and everything that operators need.
//!
//! The crate `chinwag` re-exports the functions with its feature `program`.

/// As the standard macro, but a closed output (`chinwag status | head -1`) causes no panic, and the command
/// finishes.
macro_rules! println {
    ($($arguments:tt)*) => { $crate::output::line(&mut std::io::stdout(), format_args!($($arguments)*)) };
}
/// Prints to standard error, with the name of this program in the commands that the text recommends.
macro_rules! eprintln {
    ($($arguments:tt)*) => {{
        let text = $crate::output::named(&format!($($arguments)*));
        $crate::output::line(&mut std::io::stderr(), format_args!("{text}"))
    }};
}

mod backup;
#[cfg(feature = "bench")]
mod bench;
mod call;
mod cluster;
mod comparison;
mod contents;
mod directory;
mod gateway;
mod generate;
mod health;
mod keys;
mod live;
mod log_writer;
mod logs;
mod output;
mod paths;
mod replace;
mod serve;
mod status;
mod top;

use call::Kind;
use chinwag::{
    Config, Position, Service, Since,
    command::{AsJson, Only, ReadyMade, Services, Syntax, WithService},
};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
#[cfg(feature = "check")]
use std::ffi::OsString;
use std::{
    fmt,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::{Arc, atomic::AtomicBool},
};

const EXIT_CODES: &str = "Exit codes:
  0  success
  1  failed, without effect. A replica can succeed at the next start
  2  error in the command line, the configuration or the data directory
  3  no reply to an update: it may or may not take effect
  4  the replica stopped: error of the disk or the system, or a panic in the service
  5  the replica stopped: it has lost data, or was replaced
  6  no effect: some updates that the session has seen are not available";

/// A replicated data service that stays available when replicas cannot reach each other.
#[derive(Parser)]
#[command(name = "chinwag", version, after_help = EXIT_CODES)]
struct Cli {
    #[command(subcommand)]
    command: Do,
}

#[derive(Subcommand)]
enum Do {
    /// Run one replica.
    #[command(alias = "replica")]
    Serve {
        #[command(flatten)]
        replica: serve::ReplicaArgs,
        #[command(flatten)]
        logs: logs::LogArgs,
    },
    /// Run a cluster on this machine.
    Cluster(cluster::ClusterArgs),
    /// Send an update, and wait until it is on disk.
    Update(call::CallArgs),
    /// Read data.
    Query {
        #[command(flatten)]
        call: call::CallArgs,
        #[command(flatten)]
        query: call::QueryArgs,
    },
    /// Read data, and print each later change.
    Watch {
        #[command(flatten)]
        call: call::CallArgs,
        #[command(flatten)]
        query: call::QueryArgs,
        /// Continue after the notification with this position, which --json prints.
        #[arg(long, value_name = "POSITION")]
        since: Option<Position>,
    },
    /// Serve the HTTP API for clients that cannot reach the replicas.
    Gateway {
        #[command(flatten)]
        gateway: gateway::GatewayArgs,
        #[command(flatten)]
        logs: logs::LogArgs,
    },
    /// Create a key ring.
    Keygen(keys::KeygenArgs),
    /// List or change the keys of a key ring.
    #[command(after_help = keys::ROTATION)]
    Keys(keys::KeysArgs),
    /// Measure the speed of a cluster, the limits of this machine, or the cost of gossip.
    #[cfg(feature = "bench")]
    #[command(subcommand)]
    Bench(bench::Bench),
    /// Back up a running replica.
    #[command(after_help = backup::ABOUT)]
    Backup(backup::BackupArgs),
    /// Create the data directories of a new cluster from a backup.
    #[command(after_help = backup::STEPS)]
    Restore(backup::RestoreArgs),
    /// Check a data directory or a backup for damage.
    #[command(after_help = directory::EXIT_CODES)]
    Verify(directory::DirectoryArgs),
    /// Print the content of a data directory or a backup.
    #[command(after_help = directory::EXIT_CODES)]
    Dump(directory::DirectoryArgs),
    /// Show the state of each replica.
    Status(status::StatusArgs),
    /// Show the state of all replicas continuously.
    Top(top::TopArgs),
    /// List the members of a cluster.
    Members(status::StatusArgs),
    /// Find the problems of a cluster, and print their remedies.
    Doctor(health::DoctorArgs),
    /// Change the configurations so that a new replica takes the place of a lost one.
    #[command(after_help = replace::STEPS)]
    Replace(replace::ReplaceArgs),
    /// Verify the models of the service, and more: see `check --help`.
    #[cfg(feature = "check")]
    #[command(disable_help_flag = true)]
    Check(Words),
    /// Click through the states of a model in a browser.
    #[cfg(feature = "check")]
    #[command(disable_help_flag = true)]
    Explore(Words),
    /// Check that a recorded cluster behaved like the model.
    #[cfg(feature = "check")]
    #[command(disable_help_flag = true, visible_alias = "trace")]
    Conformance(Words),
    /// Simulate replicas of the service with faults of the network, disks and clocks.
    #[cfg(feature = "check")]
    #[command(disable_help_flag = true)]
    Simulate(Words),
    /// Print completions for a shell.
    #[command(hide = true)]
    Completions(generate::CompletionsArgs),
    /// Write the manual pages.
    #[command(hide = true)]
    Man(generate::ManArgs),
}

/// The options of a command that reads them itself.
#[cfg(feature = "check")]
#[derive(clap::Args)]
struct Words {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "OPTIONS")]
    words: Vec<OsString>,
}

/// An error and its exit code.
struct Failure {
    code: u8,
    why: String,
}

impl Failure {
    fn new(code: u8, why: impl fmt::Display) -> Self {
        Self { code, why: why.to_string() }
    }

    fn operator(why: impl fmt::Display) -> Self {
        Self::new(2, why)
    }
}

/// Runs the program of a service: a replica, a local cluster, clients, and all commands for operators.
///
/// Operations, queries and answers are JSON on the command line. Returns the exit code for `main`.
///
/// ```text
/// fn main() -> std::process::ExitCode {
///     chinwag_cli::run::<Todo>()
/// }
/// ```
pub fn run<S: Service>() -> ExitCode {
    run_services::<Only<AsJson<S>>>()
}

/// Runs the program of a service that has its own [`Syntax`] on the command line.
pub fn run_with_syntax<S: Syntax>() -> ExitCode {
    run_services::<Only<S>>()
}

/// Runs the program `chinwag`, which has the ready-made services.
#[inline] // Otherwise, the programs of users would compile all of these services, too.
pub fn run_ready_made() -> ExitCode {
    run_services::<ReadyMade>()
}

/// Returns the command line, with the name of this program and the requests of its services in the help.
fn command<P: Services>() -> clap::Command {
    output::with_program_name(Cli::command()).mut_subcommands(|command| match command.get_name() {
        "update" => command.after_help(call::requests::<P>(&Kind::Update)),
        "query" | "watch" => command.after_help(call::requests::<P>(&Kind::Query)),
        _ => command,
    })
}

fn run_services<P: Services>() -> ExitCode {
    let matches = command::<P>().get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    #[cfg(feature = "check")]
    if let Some(code) = check::<P>(&cli.command) {
        return code;
    }
    let _log = logs::FinishOnDrop;
    let done = match cli.command {
        Do::Serve { replica, logs } => logs.start().and_then(|()| serve::serve::<P>(&replica)),
        Do::Gateway { gateway, logs } => logs.start().and_then(|()| gateway::run::<P>(&gateway)),
        Do::Cluster(args) => cluster::run::<P>(&args),
        Do::Update(args) => call::call::<P>(&args, &call::QueryArgs::default(), Kind::Update),
        Do::Query { call, query } => call::call::<P>(&call, &query, Kind::Query),
        Do::Watch { call, query, since } => {
            call::call::<P>(&call, &query, Kind::Watch(since.map_or(Since::Now, Since::Position)))
        }
        #[cfg(feature = "bench")]
        Do::Bench(what) => bench::run::<P>(&what),
        Do::Replace(args) => replace::replace(&args),
        Do::Backup(args) => backup::backup::<P>(&args),
        Do::Restore(args) => backup::restore::<P>(&args),
        Do::Verify(args) => directory::verify::<P>(&args),
        Do::Dump(args) => directory::dump::<P>(&args),
        Do::Status(args) => status::status(&args),
        Do::Members(args) => health::members(&args),
        Do::Doctor(args) => health::doctor(&args),
        Do::Completions(args) => generate::completions(&args, command::<P>()),
        Do::Man(args) => generate::man(&args, command::<P>()),
        Do::Top(args) => top::run(&args),
        Do::Keygen(args) => keys::generate(&args),
        Do::Keys(args) => keys::run(&args),
        #[cfg(feature = "check")]
        Do::Check(_) | Do::Explore(_) | Do::Conformance(_) | Do::Simulate(_) => {
            unreachable!("`check` runs these")
        }
    };
    match done.and_then(|()| output::check()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure { code, why }) => {
            if logs::are_on() {
                tracing::error!(exit_code = code, "{}", output::named(&why));
            } else {
                eprintln!("{}: {why}", output::program_name());
            }
            ExitCode::from(code)
        }
    }
}

/// Runs a command for checking the service. Returns nothing for any other command.
#[cfg(feature = "check")]
fn check<P: Services>(command: &Do) -> Option<ExitCode> {
    let (first, words) = match command {
        Do::Check(Words { words }) => (None, words),
        Do::Explore(Words { words }) => (Some("explore"), words),
        Do::Conformance(Words { words }) => (Some("conformance"), words),
        Do::Simulate(Words { words }) => {
            return Some(chinwag_simulator::program::simulate::<P>(
                output::program_name(),
                words.iter().cloned(),
            ));
        }
        _ => return None,
    };
    let words = first.into_iter().map(OsString::from).chain(words.iter().cloned());
    Some(chinwag_check::check::<P>(output::program_name(), words))
}

/// Reads a configuration, with another key ring if one is given.
fn config_with(path: &Path, keys: Option<&PathBuf>) -> Result<Config, Failure> {
    let mut config = read_config(path)?;
    config.key_file = keys.cloned().or(config.key_file);
    Ok(config)
}

fn read_config(path: &Path) -> Result<Config, Failure> {
    Config::read(path).map_err(Failure::operator)
}

fn with<P: Services, T, W: WithService<Output = Result<T, Failure>>>(
    config: &Path,
    service: &str,
    what: W,
) -> Result<T, Failure> {
    let unknown = || {
        let config = config.display();
        let problem = unknown_service::<P>(service);
        Failure::operator(format!("{config}: service: {problem}"))
    };
    P::with(service, what).unwrap_or_else(|| Err(unknown()))
}

fn unknown_service<P: Services>(name: &str) -> String {
    format!("this program has no service {name:?}, but {}", P::names().join(", "))
}

/// Set when the process is asked to stop: by SIGTERM, or by SIGINT from a terminal. Further signals are
/// ignored, so that the process can save its data before it ends.
fn stop_flag() -> Result<Arc<AtomicBool>, Failure> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [signal_hook::consts::SIGTERM, signal_hook::consts::SIGINT] {
        signal_hook::flag::register(signal, Arc::clone(&stop))
            .map_err(|error| Failure::new(1, error))?;
    }
    Ok(stop)
}

/// Returns a new flag that SIGHUP sets, to read credentials again. Without one, SIGHUP would end the process.
fn reload_flag() -> Result<Arc<AtomicBool>, Failure> {
    let asked = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(signal_hook::consts::SIGHUP, Arc::clone(&asked))
        .map_err(|error| Failure::new(1, error))?;
    Ok(asked)
}
