//! The list of all commands. To add one, write a module with its options and its function, and list it here.

use crate::{
    CliError,
    admin::{doctor, keys, members, set, status},
    client::{call, lock, store},
    cluster,
    data::{backup, directory, salvage},
    error::{EXIT_CODES, LOCK_EXIT_CODES},
    generate, logs, output,
    server::{gateway, serve},
    services,
};
use chinwag_node::wire::Versions;
use clap::{FromArgMatches, Subcommand};
use std::{
    process::{ExitCode, Termination},
    sync::LazyLock,
};

/// Declares the enum of the commands, and runs the selected one. An entry has the help text, the name, the
/// type of the options, the function, and perhaps the feature that the command needs.
macro_rules! commands {
    ($($(#[$help:meta])* $name:ident($options:ty) => $run:path $(, if $feature:literal)?;)*) => {
        #[derive(Subcommand)]
        enum Command {
            $($(#[cfg(feature = $feature)])? $(#[$help])* $name($options),)*
        }

        impl Command {
            fn run(&self) -> Result<ExitCode, CliError> {
                match self {
                    $($(#[cfg(feature = $feature)])?
                    Self::$name(options) => $run(options).map(Termination::report),)*
                }
            }
        }
    };
}

commands! {
    /// Run a cluster on this machine, or cut, delay and heal its links.
    Cluster(cluster::ClusterArgs) => cluster::run;
    /// Run one replica.
    Serve(serve::ReplicaArgs) => serve::serve;
    /// Serve the HTTP API for clients that cannot reach the replicas.
    Gateway(gateway::GatewayArgs) => gateway::run;
    /// Send an update, and wait for its acknowledgement.
    #[command(after_help = call::updates_help())]
    Update(call::UpdateArgs) => call::update;
    /// Read data.
    #[command(after_help = call::queries_help())]
    Query(call::QueryArgs) => call::query;
    /// Read data, and print each later change.
    #[command(after_help = call::queries_help())]
    Watch(call::WatchArgs) => call::watch;
    /// Run a command while holding a lock in the store.
    #[command(after_help = lock::ABOUT)]
    Lock(lock::LockArgs) => lock::lock;
    /// Print the keys of the store as JSON lines.
    Export(store::ExportArgs) => store::export;
    /// Write the keys of an export to the store.
    Import(store::ImportArgs) => store::import;
    /// Show the state of each replica.
    Status(status::StatusArgs) => status::status;
    /// Find the problems of a cluster, and print their remedies.
    Doctor(doctor::DoctorArgs) => doctor::doctor;
    /// Measure throughput and latency.
    #[command(subcommand)]
    Bench(crate::bench::BenchCommand) => crate::bench::run, if "bench";
    /// Find the mistakes of the service with its samples.
    #[command(after_help = crate::check::EXIT_CODES, hide = crate::check::is_hidden())]
    Check(crate::check::CheckArgs) => crate::check::check, if "check";
    /// List the members of a cluster.
    Members(status::StatusArgs) => members::members;
    /// Remove a member from a cluster.
    #[command(after_help = members::ABOUT)]
    Remove(members::RemoveArgs) => members::remove;
    /// Show or change the settings that all members share.
    Set(set::SetArgs) => set::set;
    /// Create the key ring of a cluster.
    Keygen(keys::KeygenArgs) => keys::generate;
    /// Issue, revoke and rotate keys.
    #[command(after_help = keys::ROTATION)]
    Keys(keys::KeysArgs) => keys::run;
    /// Back up a running replica.
    #[command(after_help = backup::ABOUT)]
    Backup(backup::BackupArgs) => backup::backup;
    /// Make the data directories of a new cluster.
    #[command(after_help = backup::ABOUT_INIT)]
    Init(backup::InitArgs) => backup::init;
    /// Create a cluster of one member from a backup or a data directory.
    #[command(after_help = backup::STEPS)]
    Restore(backup::RestoreArgs) => backup::restore;
    /// Check a data directory or a backup for damage.
    #[command(after_help = directory::EXIT_CODES)]
    Verify(directory::DirectoryArgs) => directory::verify;
    /// Print the content of a data directory or a backup.
    #[command(after_help = directory::EXIT_CODES)]
    Dump(directory::DirectoryArgs) => directory::dump;
    /// Make a backup from the readable rows of damaged data directories.
    #[command(after_help = salvage::ABOUT)]
    Salvage(salvage::SalvageArgs) => salvage::salvage;
    /// Run the job of `lock`, and stop it when the lease ends.
    #[command(hide = true)]
    LeaseGuardian(lock::GuardianArgs) => lock::guard;
    /// Print completions for a shell.
    #[command(hide = true)]
    Completions(generate::CompletionsArgs) => generate::completions;
    /// Write the manual pages.
    #[command(hide = true)]
    Man(generate::ManArgs) => generate::man;
}

/// The groups of commands in the help: the name of each group's first command, and its heading.
const HEADINGS: [(&str, &str); 5] = [
    ("cluster", "Run"),
    ("update", "Read and write"),
    ("status", "Observe and test"),
    ("members", "Members and keys"),
    ("backup", "Stored data"),
];

const ABOUT: &str =
    "A replicated data service that stays available when replicas cannot reach each other";

/// The output of `--version`, after the name of the program.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let tables = services::all().iter().map(|service| service.table);
    let services: Vec<_> =
        tables.map(|table| format!("{} {}", table.name(), table.version)).collect();
    format!("{}, with {}", Versions::current(), services.join(", "))
});

/// The commands that only a program with the store has. `gossip` is a command of `bench`.
const STORE_COMMANDS: [&str; 5] = ["lock", "lease-guardian", "export", "import", "gossip"];

/// Returns the definition of the command line, with the name of this program in the help.
pub fn command_line() -> clap::Command {
    let all = Command::augment_subcommands(clap::Command::new("chinwag")).about(ABOUT);
    let lock_codes = if services::has_store() { LOCK_EXIT_CODES } else { "" };
    let command = with_offered_commands("chinwag", &all)
        .version(VERSION.as_str())
        .after_help([EXIT_CODES, lock_codes].concat());
    #[cfg(feature = "bench")]
    let command = command.mut_subcommands(|own| match own.get_name() {
        "bench" => with_offered_commands("bench", &own),
        _ => own,
    });

    let help = help_template(&command);
    output::with_program_name(command.help_template(help))
}

/// Returns a copy of `group` without the commands that this program does not offer. Hiding them is not
/// enough, because a hidden command still has a help page and completions.
fn with_offered_commands(name: &'static str, group: &clap::Command) -> clap::Command {
    let is_offered = |name| services::has_store() || !STORE_COMMANDS.contains(&name);
    clap::Command::new(name)
        .about(group.get_about().cloned().unwrap_or_default())
        .subcommands(group.get_subcommands().filter(|own| is_offered(own.get_name())).cloned())
        .subcommand_required(true)
        .arg_required_else_help(true)
}

/// Returns a help template that lists the commands under [`HEADINGS`], because clap cannot group them.
fn help_template(program: &clap::Command) -> String {
    let header = program.get_styles().get_header();
    let literal = program.get_styles().get_literal();

    let mut text = String::from("{about}\n\n{usage-heading} {usage}\n");
    for command in program.get_subcommands().filter(|command| !command.is_hide_set()) {
        let name = command.get_name();
        if let Some((_, heading)) = HEADINGS.iter().find(|(first, _)| *first == name) {
            text += &format!("\n{header}{heading}:{header:#}\n");
        }
        let about = command.get_about().unwrap_or_default();
        text += &format!("  {literal}{name:8}{literal:#} {about}\n");
    }
    text + &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}")
}

/// Runs the command that the arguments of the process select.
pub fn run() -> Result<ExitCode, CliError> {
    let matches = command_line().get_matches();
    let command = Command::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());

    // The servers start their log themselves, because they have options for it.
    if !matches!(command, Command::Serve(_) | Command::Gateway(_)) {
        logs::start_from_environment();
    }
    command.run()
}
