//! `chinwag lock`: runs a command while this process holds a lease.
//!
//! A process that is killed cannot stop its command. So a second process, the *guardian*, receives the
//! lease's deadline through a pipe, and stops the command when the pipe closes or the deadline approaches.
//!
//! The lock is a [`Lease`] on a key of the store. A *guard* is the condition that the lease is still held,
//! and `call.rs` adds it to each update that the command sends. Calls of `lock` can be nested, so the command
//! can also run under *outer* locks.

use crate::{
    CliError,
    client::{call::to_cli_error, store::ClusterArgs},
    error::exit,
    stop_flag,
};
use chinwag_node::client::{ClientError, lease::is_declined_by};
use chinwag_runtime::client::{LeaseError, blocking::Lease};
use chinwag_service::store::Condition;
use clap::Args;
use rustix::process::{Pid, Signal, getpgid, getpid, kill_process, kill_process_group};
use serde::{Deserialize, Serialize};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGTTIN, SIGTTOU};
use std::{
    env,
    ffi::OsString,
    io::{self, BufRead, BufReader, IsTerminal, Write},
    os::unix::process::{CommandExt, ExitStatusExt},
    process::{Child, Command, ExitCode, ExitStatus, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

/// The guarantees and exit codes, for `lock --help`.
pub const ABOUT: &str = "Waiting clients get the lock in the order of their arrival. Each `chinwag update` \
of the command is guarded: it needs a quorum, and takes effect only while the lock is held. For other \
resources, the command gets the fencing token in CHINWAG_FENCE. It exceeds the token of every earlier \
holder.

If the lease cannot be renewed, or this process dies, the command's process group gets SIGTERM. SIGKILL \
follows after two seconds or a fifth of --ttl, whichever is shorter, so that the command ends before the \
lease does. If this `lock` itself runs under another one, SIGKILL follows immediately.

Exit codes: that of the command, 3 if the release is not confirmed, 7 if the lease is lost, 75 if the lock \
was not taken in time.";

/// The environment variable that passes the locks' conditions, as JSON, to the updates of the command.
const GUARDS: &str = "CHINWAG_GUARDS";

/// The process name of the guardian, chosen so that `pkill -9 chinwag` does not match it.
const GUARDIAN: &str = "lease-guardian";

/// The longest grace period that a command gets between SIGTERM and SIGKILL.
const GRACE_MAX: Duration = Duration::from_secs(2);

/// The grace period is also limited to the lease's time to live divided by this number.
const GRACES_PER_TTL: u32 = 5;

/// How often `lock` checks its command and its lease.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// As in a shell, a command that a signal has killed reports this code plus the signal's number.
const SIGNAL_EXIT_BASE: i32 = 128;

/// Options of `chinwag lock`.
#[derive(Args)]
pub struct LockArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// How long the lock outlasts a holder that has crashed, such as 10s or 2m.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = humantime::parse_duration)]
    ttl: Duration,
    /// How long to wait in the queue. With 0s, take the lock only if it is free [default: forever].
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

/// Options of the guardian.
#[derive(Args)]
pub struct GuardianArgs {
    /// The time between SIGTERM and SIGKILL, in milliseconds.
    grace_ms: u64,
}

/// The message that tells the guardian when to stop which process. It is sent as one line of JSON.
#[derive(Serialize, Deserialize)]
struct Deadline {
    /// The time until the command must have ended.
    remaining: Duration,
    /// The command, once it runs.
    pid: Option<i32>,
}

/// The guardian, which leads the process group of the command. Dropping this value closes the pipe, which
/// makes the guardian stop the command.
struct Guardian {
    process: Child,
    /// The command, once it runs.
    pid: Option<Pid>,
}

/// Runs a command while this process holds a lease.
pub fn lock(args: &LockArgs) -> Result<ExitCode, CliError> {
    let (config, client) = args.cluster.connect()?;
    let mut guards = inherited_guards()?;
    let lease =
        Lease::acquire(&config, &client, &args.key, args.ttl, args.wait).map_err(lease_error)?;
    guards.push(lease.guard());

    let stop = stop_flag()?;
    signal_hook::flag::register(SIGHUP, Arc::clone(&stop)).map_err(CliError::failed)?;
    let status = run(args, &lease, &guards, &stop)
        .map_err(|error| CliError::usage(format!("cannot run {:?}: {error}", args.command[0])))?;
    let Some(status) = status else { return Err(lease_error(LeaseError::Lost(args.key.clone()))) };

    // Catch up before the release, so that the next holder also sees the updates that the command has sent
    // through other clients.
    let caught_up = client.catch_up();
    // The command has run, so no error may claim that nothing has happened.
    lease.release(&client).map_err(|error| match error {
        LeaseError::Lost(_) => lease_error(error),
        _ => CliError::new(exit::OUTCOME_UNKNOWN, error),
    })?;
    caught_up
        .map_err(|cause| lease_error(LeaseError::Unconfirmed(args.key.clone(), cause.into())))?;

    let code = status.code().or(status.signal().map(|signal| SIGNAL_EXIT_BASE + signal));
    Ok(code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from))
}

/// Returns the conditions of the locks under which this process runs.
pub fn inherited_guards() -> Result<Vec<Condition>, CliError> {
    let Some(json) = env::var_os(GUARDS) else { return Ok(Vec::new()) };
    serde_json::from_slice(json.as_encoded_bytes()).map_err(|error| {
        CliError::usage(format!(
            "{GUARDS}: {error}. Only `chinwag lock` sets this variable: unset it"
        ))
    })
}

/// Adds the exit code to the error of an update with these inherited conditions.
pub fn explain(error: &ClientError, guards: &[Condition]) -> CliError {
    let remedy = format!("For an update that needs no lock, run `env -u {GUARDS} chinwag update`");
    match guards.iter().find(|guard| is_declined_by(error, guard)) {
        Some(guard) => CliError::new(
            exit::LEASE_LOST,
            format!(
                "declined, without effect: this command does not hold the lock {:?}. {remedy}",
                guard.key()
            ),
        ),
        None if !guards.is_empty() && matches!(error, ClientError::Invalid(_)) => {
            CliError::usage(format!("{error}. The lock adds a condition. {remedy}"))
        }
        None => to_cli_error(error),
    }
}

/// Runs the command. Returns `None` if the command could not finish, because the lease was about to expire or
/// the guardian died.
fn run(
    args: &LockArgs,
    lease: &Lease,
    guards: &[Condition],
    stop: &AtomicBool,
) -> io::Result<Option<ExitStatus>> {
    let grace = GRACE_MAX.min(args.ttl / GRACES_PER_TTL);
    // An outer lock can kill this process at the very end of its lease, which leaves no grace period.
    let mut guardian = Guardian::start(if guards.len() > 1 { Duration::ZERO } else { grace })?;

    let mut command = Command::new(&args.command[0]);
    command.args(&args.command[1..]).env("CHINWAG_FENCE", lease.fence().to_string());
    command.env(GUARDS, serde_json::to_string(guards)?);
    if !args.foreground {
        command.process_group(Pid::from_child(&guardian.process).as_raw_pid());
        // Outside the foreground, reading from the terminal would suspend the command.
        if io::stdin().is_terminal() {
            command.stdin(Stdio::null());
        }
    }

    // Give up a little before the guardian does. Otherwise, a command that the guardian has stopped could be
    // mistaken for one that has finished by itself.
    let remaining = || lease.remaining().filter(|remaining| *remaining > grace + grace / 2);
    let Some(mut previous) = remaining() else { return Ok(None) };
    guardian.send_deadline(previous)?;
    let mut child = command.spawn()?;
    guardian.pid = Some(Pid::from_child(&child));

    let mut sent = remaining().map_or(Ok(()), |remaining| guardian.send_deadline(remaining));
    while let (Some(remaining), Ok(())) = (remaining(), &sent) {
        if guardian.process.try_wait()?.is_some() {
            break;
        }
        if let Some(status) = child.try_wait()? {
            guardian.process.kill()?;
            return Ok(Some(status));
        }

        if stop.swap(false, Ordering::Relaxed) {
            guardian.signal(Signal::TERM);
        }
        // The remaining time grows only when the lease is renewed.
        if remaining > previous {
            sent = guardian.send_deadline(remaining);
        }
        previous = remaining;
        thread::sleep(POLL_INTERVAL);
    }

    // `wait` closes the pipe, which makes the guardian stop the command. We also send SIGKILL ourselves, in
    // case somebody has killed the guardian.
    guardian.process.wait()?;
    guardian.signal(Signal::KILL);
    child.wait()?;
    Ok(None)
}

impl Guardian {
    /// Starts the guardian, and waits until it ignores the signals that are meant for the command.
    fn start(grace: Duration) -> io::Result<Self> {
        let mut command = Command::new(env::current_exe()?);
        command.arg0(GUARDIAN).args([GUARDIAN, &grace.as_millis().to_string()]).process_group(0);
        let mut process =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;

        let output = process.stdout.take().expect("it is a pipe");
        BufReader::new(output).read_line(&mut String::new())?;
        Ok(Self { process, pid: None })
    }

    fn send_deadline(&mut self, remaining: Duration) -> io::Result<()> {
        let deadline = Deadline { remaining, pid: self.pid.map(Pid::as_raw_pid) };
        let input = self.process.stdin.as_mut().expect("it is a pipe");
        writeln!(input, "{}", serde_json::to_string(&deadline)?)
    }

    fn signal(&self, signal: Signal) {
        signal_command(self.pid, Pid::from_child(&self.process), signal);
    }
}

/// Sends a signal once to the command and to its children. They are in the guardian's process group, unless
/// the command has created its own, as `timeout` does. Errors are ignored, because they mean that a process
/// has already exited.
fn signal_command(command: Option<Pid>, guardian: Pid, signal: Signal) {
    if let Some(command) = command {
        if getpgid(Some(command)).is_ok_and(|group| group != command && group != guardian) {
            let _ = kill_process(command, signal);
        }
        let _ = kill_process_group(command, signal);
    }
    let _ = kill_process_group(guardian, signal);
}

/// Runs the guardian, which reads deadlines from standard input. It stops the command before the latest
/// deadline passes, or when the input is closed.
pub fn guard(args: &GuardianArgs) -> Result<(), CliError> {
    // Only Linux has this file.
    let _ = std::fs::write("/proc/self/comm", GUARDIAN);
    for signal in [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGTTIN, SIGTTOU] {
        signal_hook::flag::register(signal, Arc::default()).map_err(CliError::failed)?;
    }
    println!("ready");

    let (sender, deadlines) = mpsc::channel::<Deadline>();
    thread::spawn(move || {
        let lines = io::stdin().lines().map_while(|line| serde_json::from_str(&line.ok()?).ok());
        lines.for_each(|deadline| _ = sender.send(deadline));
    });

    let Ok(mut deadline) = deadlines.recv() else { return Ok(()) };
    let grace = Duration::from_millis(args.grace_ms);
    let mut end = Instant::now() + deadline.remaining;
    while let Ok(next) =
        deadlines.recv_timeout(end.saturating_duration_since(Instant::now() + grace))
    {
        deadline = next;
        end = Instant::now() + deadline.remaining;
    }

    let signal = |signal| signal_command(deadline.pid.and_then(Pid::from_raw), getpid(), signal);
    signal(Signal::TERM);
    // This lets a suspended command handle SIGTERM.
    signal(Signal::CONT);
    let remaining_grace = end.saturating_duration_since(Instant::now()).min(grace);
    thread::sleep(remaining_grace.saturating_sub(POLL_INTERVAL));
    signal(Signal::KILL);
    Ok(())
}

fn lease_error(error: LeaseError) -> CliError {
    match error {
        LeaseError::Request(error) => to_cli_error(&error),
        LeaseError::Lost(_) => CliError::new(exit::LEASE_LOST, error),
        LeaseError::Unconfirmed(..) => CliError::new(exit::OUTCOME_UNKNOWN, error),
        LeaseError::Taken(_) | LeaseError::NoQuorum(_) => {
            CliError::new(exit::LOCK_NOT_TAKEN, error)
        }
        _ => CliError::failed(error),
    }
}
