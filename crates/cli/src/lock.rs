//! `chinwag lock`: runs a command while this process holds a lease.
//!
//! A process that is killed cannot stop its command. So a second process, the *guardian*, gets the end of the
//! lease through a pipe, and stops the command when the pipe closes or the end comes.

use crate::{CliError, call::to_cli_error, stop_flag, store::ClusterArgs};
use chinwag_node::{lease::is_declined_by, session::ClientError};
use chinwag_runtime::client::{LeaseError, blocking::Lease};
use chinwag_services::Condition;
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

/// The end of the help of `chinwag lock`.
pub const ABOUT: &str = "\
Waiting clients get the lock in the order of their arrival. Each `chinwag update` of the command is \
guarded: it needs a majority, and takes effect only while the lock is held. For other resources, the command \
gets the fencing number in CHINWAG_FENCE. It is greater than that of every earlier holder.

If the lease cannot be renewed, or this process dies, the command's process group gets SIGTERM. SIGKILL \
follows after two seconds or a fifth of --ttl, before the lease ends, or at once under an outer lock.

Exit codes: that of the command, 3 if the release is not confirmed, 7 if the lease is lost, 75 if the lock \
was not taken in time.";

/// The variable with the conditions that the updates of the command get, as JSON.
const GUARDS: &str = "CHINWAG_GUARDS";

/// The name of the guardian. `pkill -9 chinwag` must not find it.
const GUARDIAN: &str = "lease-guardian";

/// How long a command can take to end, at most and as a part of the time to live.
const GRACE_MAX: Duration = Duration::from_secs(2);
const GRACES_PER_TTL: u32 = 5;

/// How often `lock` looks at its command and at its lease.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// `EX_TEMPFAIL`, which few commands use.
const NOT_TAKEN: u8 = 75;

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

/// Options of the guardian.
#[derive(Args)]
pub struct GuardianArgs {
    /// The time between SIGTERM and SIGKILL, in milliseconds.
    grace_ms: u64,
}

/// A line for the guardian.
#[derive(Serialize, Deserialize)]
struct Order {
    /// The time until the command must have ended.
    remaining: Duration,
    /// The command, once it runs.
    pid: Option<i32>,
}

/// The guardian, which leads the process group of the command. Dropping this value lets it stop the command.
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
    signal_hook::flag::register(SIGHUP, Arc::clone(&stop))
        .map_err(|error| CliError::new(1, error))?;
    let status = run(args, &lease, &guards, &stop)
        .map_err(|error| CliError::usage(format!("cannot run {:?}: {error}", args.command[0])))?;
    let Some(status) = status else { return Err(lease_error(LeaseError::Lost(args.key.clone()))) };
    // The next holder then also sees the updates that the command has sent through other clients.
    let caught_up = client.catch_up();
    lease.release(&client).map_err(lease_error)?;
    caught_up
        .map_err(|cause| lease_error(LeaseError::Unconfirmed(args.key.clone(), cause.into())))?;
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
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
            7,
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

/// Runs the command. Returns `None` if it was stopped, because the lease was about to end.
fn run(
    args: &LockArgs,
    lease: &Lease,
    guards: &[Condition],
    stop: &AtomicBool,
) -> io::Result<Option<ExitStatus>> {
    let grace = GRACE_MAX.min(args.ttl / GRACES_PER_TTL);
    // Under an outer lock, this process can be killed at the very end of that lease.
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
    // This process gives up a little before the guardian, so that it never takes a stopped command for one
    // that has ended by itself.
    let remaining = || lease.remaining().filter(|remaining| *remaining > grace + grace / 2);
    let Some(mut known) = remaining() else { return Ok(None) };
    guardian.tell(known)?;
    let mut child = command.spawn()?;
    guardian.pid = Some(Pid::from_child(&child));
    let mut told = remaining().map_or(Ok(()), |remaining| guardian.tell(remaining));
    while let (Some(remaining), Ok(())) = (remaining(), &told) {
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
        // Only a renewal makes the time longer.
        if remaining > std::mem::replace(&mut known, remaining) {
            told = guardian.tell(remaining);
        }
        thread::sleep(POLL_INTERVAL);
    }
    // This closes the pipe. The further signal is for the case that somebody has killed the guardian.
    guardian.process.wait()?;
    guardian.signal(Signal::KILL);
    child.wait()?;
    Ok(None)
}

impl Guardian {
    /// Starts the guardian, and waits until no signal for the command can end it.
    fn start(grace: Duration) -> io::Result<Self> {
        let mut command = Command::new(env::current_exe()?);
        command.arg0(GUARDIAN).args([GUARDIAN, &grace.as_millis().to_string()]).process_group(0);
        let mut process =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let output = process.stdout.take().expect("it is a pipe");
        BufReader::new(output).read_line(&mut String::new())?;
        Ok(Self { process, pid: None })
    }

    fn tell(&mut self, remaining: Duration) -> io::Result<()> {
        let order = Order { remaining, pid: self.pid.map(Pid::as_raw_pid) };
        let input = self.process.stdin.as_mut().expect("it is a pipe");
        writeln!(input, "{}", serde_json::to_string(&order)?)
    }

    fn signal(&self, signal: Signal) {
        signal_command(self.pid, Pid::from_child(&self.process), signal);
    }
}

/// Sends a signal once to the command and to its children. These are in the group of the guardian, unless the
/// command has made its own one, as `timeout` does. An error means that a process has ended.
fn signal_command(command: Option<Pid>, guardian: Pid, signal: Signal) {
    if let Some(command) = command {
        if getpgid(Some(command)).is_ok_and(|group| group != command && group != guardian) {
            let _ = kill_process(command, signal);
        }
        let _ = kill_process_group(command, signal);
    }
    let _ = kill_process_group(guardian, signal);
}

/// Runs the guardian.
pub fn guard(args: &GuardianArgs) -> Result<(), CliError> {
    // Only Linux has this file.
    let _ = std::fs::write("/proc/self/comm", GUARDIAN);
    for signal in [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGTTIN, SIGTTOU] {
        signal_hook::flag::register(signal, Arc::default())
            .map_err(|error| CliError::new(1, error))?;
    }
    println!("ready");
    let (sender, orders) = mpsc::channel::<Order>();
    thread::spawn(move || {
        let lines = io::stdin().lines().map_while(|line| serde_json::from_str(&line.ok()?).ok());
        lines.for_each(|order| _ = sender.send(order));
    });
    let Ok(mut order) = orders.recv() else { return Ok(()) };
    let grace = Duration::from_millis(args.grace_ms);
    let mut end = Instant::now() + order.remaining;
    while let Ok(next) = orders.recv_timeout(end.saturating_duration_since(Instant::now() + grace))
    {
        order = next;
        end = Instant::now() + order.remaining;
    }
    let signal = |signal| signal_command(order.pid.and_then(Pid::from_raw), getpid(), signal);
    signal(Signal::TERM);
    // This lets a suspended command handle SIGTERM.
    signal(Signal::CONT);
    thread::sleep(
        end.saturating_duration_since(Instant::now()).min(grace).saturating_sub(POLL_INTERVAL),
    );
    signal(Signal::KILL);
    Ok(())
}

fn lease_error(error: LeaseError) -> CliError {
    match error {
        LeaseError::Request(error) => to_cli_error(&error),
        LeaseError::Lost(_) => CliError::new(7, error),
        LeaseError::Unconfirmed(..) => CliError::new(3, error),
        LeaseError::Taken(_) | LeaseError::NoMajority(_) => CliError::new(NOT_TAKEN, error),
        _ => CliError::new(1, error),
    }
}
