//! `chinwag lock`: runs a command while this process holds a lease. A second process in `guardian.rs` starts
//! and stops the command, and `job.rs` follows it and its children, which together are the *job*.
//!
//! The lock is a [`Lease`] on a key of the store. A *guard* is the condition that the lease is still held,
//! and `call.rs` adds it to each update that the command sends. Calls of `lock` can be nested, so the command
//! can also run under *outer* locks.

mod guardian;
mod job;
mod processes;

pub use guardian::{GuardianArgs, guard};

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
use guardian::{GUARDIAN, Guardian, Task};
use signal_hook::consts::SIGHUP;
use std::{
    env,
    ffi::OsString,
    io,
    process::ExitCode,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

/// The guarantees and exit codes, for `lock --help`.
pub const ABOUT: &str = "Waiting clients get the lock in the order of their arrival. Each `chinwag update` \
of the command is guarded: it needs a quorum, and takes effect only while the lock is held. For other \
resources, the command gets the fencing token in CHINWAG_FENCE. It exceeds the token of every earlier \
holder.

The lock is held until the job has ended: the command and, on Linux, all its children except daemons. \
After SIGTERM, SIGINT or SIGHUP, this process sends them all SIGTERM, and keeps the lock while they finish.

If the lease cannot be renewed, or this process dies, the job gets SIGTERM. SIGKILL follows after two \
seconds or a fifth of --ttl, whichever is shorter, so that the job ends before the lease does. If this \
`lock` itself runs under another one, SIGKILL follows immediately.

Exit codes: that of the command, 3 if the release is not confirmed, 7 if the lease is lost or the job's \
guardian is killed, 75 if the lock was not taken in time.";

/// The environment variable that passes the locks' conditions, as JSON, to the updates of the command.
const GUARDS: &str = "CHINWAG_GUARDS";

/// The longest grace period that a job gets between SIGTERM and SIGKILL.
const GRACE_MAX: Duration = Duration::from_secs(2);

/// The grace period is also limited to the lease's time to live divided by this number.
const GRACES_PER_TTL: u32 = 5;

/// How often `lock` and its guardian check the job and the lease.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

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
    /// Let the command read from the terminal.
    #[arg(long)]
    foreground: bool,
    /// The key of the lock.
    key: String,
    /// The command, with its arguments.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Why a job has ended.
enum JobEnd {
    /// It has ended by itself, and its command with this code.
    Finished(ExitCode),
    /// It was stopped, because the lease was lost or about to expire.
    LeaseEnding,
    /// It was stopped, because nothing would have stopped it if this process had died.
    GuardianKilled,
}

/// Runs a command while this process holds a lease.
pub fn lock(args: &LockArgs) -> Result<ExitCode, CliError> {
    let (config, client) = args.cluster.connect()?;
    let mut guards = inherited_guards()?;
    let lease =
        Lease::acquire(&config, &client, &args.key, args.ttl, args.wait).map_err(lease_error)?;
    guards.push(lease.guard());

    let stop = stop_flag()?;
    if !processes::is_ignored(SIGHUP) {
        signal_hook::flag::register(SIGHUP, Arc::clone(&stop)).map_err(CliError::failed)?;
    }
    let end = run(args, &lease, &guards, &stop)
        .map_err(|error| CliError::usage(format!("cannot run {:?}: {error}", args.command[0])))?;
    let code = match end {
        JobEnd::Finished(code) => code,
        JobEnd::LeaseEnding => return Err(lease_error(LeaseError::Lost(args.key.clone()))),
        JobEnd::GuardianKilled => {
            let reason = format!(
                "the process {GUARDIAN} was killed, so the job has been stopped. To end a job, send SIGTERM \
                 to `lock` instead"
            );
            return Err(CliError::new(exit::LEASE_LOST, reason));
        }
    };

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

    Ok(code)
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

/// Runs the job. However it ends, none of its processes remains.
fn run(
    args: &LockArgs,
    lease: &Lease,
    guards: &[Condition],
    stop: &AtomicBool,
) -> io::Result<JobEnd> {
    let grace = GRACE_MAX.min(args.ttl / GRACES_PER_TTL);
    let mut guardian = Guardian::start(Task {
        command: args.command.clone(),
        variables: vec![
            ("CHINWAG_FENCE".into(), lease.fence().to_string()),
            (GUARDS.into(), serde_json::to_string(guards)?),
        ],
        is_foreground: args.foreground,
        // An outer lock can kill this process at the very end of its lease, which leaves no grace period.
        grace: if guards.len() > 1 { Duration::ZERO } else { grace },
    })?;

    // The job's deadline is a little before the end of the lease, because finding and killing its processes
    // takes time. We give up a little before the guardian would, so that it acts alone only if we cannot.
    let margin = grace / 4;
    let remaining = || lease.remaining()?.checked_sub(margin).filter(|left| *left > grace + margin);
    let Some(mut previous) = remaining() else { return Ok(JobEnd::LeaseEnding) };
    guardian.start_job(previous);

    while let Some(remaining) = remaining() {
        if let Some(status) = guardian.status() {
            let Some(code) = status.exit_status() else {
                guardian.stop_job();
                return Ok(JobEnd::GuardianKilled);
            };
            return Ok(JobEnd::Finished(
                u8::try_from(code).map_or(ExitCode::FAILURE, ExitCode::from),
            ));
        }

        if stop.swap(false, Ordering::Relaxed) {
            guardian.terminate_job();
        }
        // The remaining time grows only when the lease is renewed.
        if remaining > previous {
            guardian.renew(remaining);
        }
        previous = remaining;
        thread::sleep(POLL_INTERVAL);
    }

    guardian.stop_job();
    Ok(JobEnd::LeaseEnding)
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
