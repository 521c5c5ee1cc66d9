//! `chinwag lock`, `export` and `import`: the commands that only the store has.

use crate::{CliError, call::to_cli_error, config_with, progress::Bar, stop_flag};
use chinwag_node::{config::Config, session::ClientError};
use chinwag_proto::Service;
use chinwag_runtime::client::{Client, ExportError, ImportProblem, Lease, LeaseError};
use chinwag_services::Store;
use clap::Args;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::{
    ffi::OsString,
    fs::File,
    io::{self, BufReader, BufWriter, IsTerminal, Read},
    num::NonZeroU64,
    os::unix::process::{CommandExt, ExitStatusExt},
    path::{Path, PathBuf},
    process::{Child, Command, ExitCode, ExitStatus, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

/// The end of the help of `chinwag lock`.
pub const ABOUT_LOCK: &str = "\
The command gets the fencing number in CHINWAG_FENCE. It is greater than that of every earlier holder. A \
command that outlives this process is not stopped, so the resource must check this number.

If the lease is lost, the command's process group gets SIGTERM, and SIGKILL two seconds later. The exit \
code is then 7. Otherwise it is that of the command, or 1 if the lock was not taken in time.";

/// How long a command can take to end after its lease is lost.
const KILL_AFTER: Duration = Duration::from_secs(2);

/// How often `lock` looks at its command and at its lease.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Args)]
struct ClusterArgs {
    /// The configuration of the cluster or of any of its replicas.
    #[arg(long, env = "CHINWAG_CONFIG", default_value = "chinwag-cluster/cluster.toml")]
    config: PathBuf,
    /// The key ring, instead of the configuration's.
    #[arg(long, env = "CHINWAG_KEYS")]
    keys: Option<PathBuf>,
}

/// Options of `chinwag lock`.
#[derive(Args)]
pub struct LockArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// How long the lock outlasts a holder that has crashed, such as 10s or 2m.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = humantime::parse_duration)]
    ttl: Duration,
    /// Give up if the lock is not free within this time. With 0s, try once [default: wait without end].
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    wait: Option<Duration>,
    /// Let the command read from the terminal. Signals then reach only the command, and not its children.
    #[arg(long)]
    foreground: bool,
    /// The key of the lock.
    key: String,
    /// The command, with its arguments.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Options of `chinwag export`.
#[derive(Args)]
pub struct ExportArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Export only keys that begin with this.
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    prefix: String,
}

/// Options of `chinwag import`.
#[derive(Args)]
pub struct ImportArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Skip the lines before this one, to continue after an error.
    #[arg(long, value_name = "NUMBER", default_value = "1")]
    from_line: NonZeroU64,
    /// The output of `export`, or `-` for standard input.
    file: PathBuf,
}

/// Runs a command while this process holds a lease.
pub fn lock(args: &LockArgs) -> Result<ExitCode, CliError> {
    let (config, mut client) = args.cluster.connect()?;
    let lease = Lease::acquire(&config, &mut client, &args.key, args.ttl, args.wait)
        .map_err(lease_error)?;
    let stop = stop_flag()?;
    signal_hook::flag::register(signal_hook::consts::SIGHUP, Arc::clone(&stop))
        .map_err(|error| CliError::new(1, error))?;
    let program = &args.command[0];
    let failed = |error| CliError::usage(format!("cannot run {program:?}: {error}"));
    let mut command = Command::new(program);
    command.args(&args.command[1..]).env("CHINWAG_FENCE", lease.fence().to_string());
    if !args.foreground {
        command.process_group(0);
        // Outside the foreground, reading from the terminal would suspend the command.
        if io::stdin().is_terminal() {
            command.stdin(Stdio::null());
        }
    }
    let mut child = command.spawn().map_err(failed)?;
    let pid = Pid::from_child(&child);
    let kill = if args.foreground { kill_process } else { kill_process_group };
    let status =
        supervise(&mut child, &lease, &stop, |signal| kill(pid, signal).is_ok()).map_err(failed)?;
    // The next holder then sees the updates of the command. After an error, the release fails too.
    if lease.is_held() {
        let _ = client.catch_up();
    }
    match lease.release(&mut client) {
        Ok(()) => {}
        Err(lost @ LeaseError::Lost(_)) => return Err(lease_error(lost)),
        Err(error) => eprintln!("the lock stays until its lease ends: {error}"),
    }
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    Ok(code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from))
}

/// Prints the keys as JSON lines.
pub fn export(args: &ExportArgs) -> Result<(), CliError> {
    let (_, mut client) = args.cluster.connect()?;
    client.catch_up().map_err(|error| to_cli_error(&error))?;
    let bar = Bar::new();
    bar.begin_without_end("exporting");
    let result =
        client.export(&args.prefix, BufWriter::new(bar.counting_writes(io::stdout().lock())));
    bar.clear();
    match result {
        Ok(keys) => eprintln!("exported {}", count(keys)),
        Err(ExportError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => {}
        Err(error) => return Err(CliError::new(1, format!("the export is incomplete: {error}"))),
    }
    Ok(())
}

/// Writes the keys of an export.
pub fn import(args: &ImportArgs) -> Result<(), CliError> {
    let (_, mut client) = args.cluster.connect()?;
    let name = args.file.display();
    let bar = Bar::new();
    let input =
        open(&args.file, &bar).map_err(|error| CliError::usage(format!("{name}: {error}")))?;
    let result = client.import(BufReader::new(bar.counting_reads(input)), args.from_line.get());
    bar.clear();
    let keys = result.map_err(|error| {
        let (code, remedy) = match &error.problem {
            ImportProblem::Request(cause @ ClientError::OutcomeUnknown { .. }) => (
                to_cli_error(cause).code,
                "A key could get its content twice, so wait until all replicas answer. Then continue",
            ),
            ImportProblem::Request(cause) => (to_cli_error(cause).code, "Continue"),
            _ => (2, "Correct the line, and continue"),
        };
        let line = error.line;
        let reason = format!(
            "{name}: {error}. The earlier lines are imported. {remedy} with --from-line {line}"
        );
        CliError::new(code, reason)
    })?;
    println!("imported {}", count(keys));
    Ok(())
}

impl ClusterArgs {
    fn connect(&self) -> Result<(Config, Client<Store>), CliError> {
        let config = config_with(&self.config, self.keys.as_ref())?;
        if config.service != Store::NAME {
            return Err(CliError::usage(format!(
                "{}: this command is for the service {}, and the cluster has {}",
                self.config.display(),
                Store::NAME,
                config.service
            )));
        }
        let client = Client::connect(&config).map_err(CliError::usage)?;
        Ok((config, client))
    }
}

/// Waits for the command, and stops it after the loss of the lease or a signal to this process. `signal`
/// returns whether any process was left to get the signal.
fn supervise(
    child: &mut Child,
    lease: &Lease,
    stop: &AtomicBool,
    signal: impl Fn(Signal) -> bool,
) -> io::Result<ExitStatus> {
    while lease.is_held() {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        if stop.swap(false, Ordering::Relaxed) {
            signal(Signal::TERM);
        }
        thread::sleep(POLL_INTERVAL);
    }
    let kill_at = Instant::now() + KILL_AFTER;
    signal(Signal::TERM);
    // Children of the command can outlive it. SIGCONT also lets a suspended process handle SIGTERM.
    while signal(Signal::CONT) {
        if Instant::now() >= kill_at {
            signal(Signal::KILL);
            break;
        }
        thread::sleep(POLL_INTERVAL);
        child.try_wait()?;
    }
    child.wait()
}

fn lease_error(error: LeaseError) -> CliError {
    match error {
        LeaseError::Request(error) => to_cli_error(&error),
        LeaseError::Lost(_) => CliError::new(7, error),
        _ => CliError::new(1, error),
    }
}

fn open(path: &Path, bar: &Bar) -> io::Result<Box<dyn Read>> {
    if path == Path::new("-") {
        bar.begin_without_end("importing");
        return Ok(Box::new(io::stdin()));
    }
    let file = File::open(path)?;
    if file.metadata()?.is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    bar.begin("importing", file.metadata()?.len());
    Ok(Box::new(file))
}

fn count(keys: u64) -> String {
    if keys == 1 { "1 key".into() } else { format!("{keys} keys") }
}
