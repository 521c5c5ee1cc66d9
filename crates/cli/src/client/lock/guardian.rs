//! The *guardian*, a second process that runs the job of `lock`, because a process that is killed or paused
//! cannot stop its job. `mod.rs` holds the lease, and `job.rs` finds the processes.
//!
//! The guardian receives the lease's deadline through a pipe, and stops the job when the pipe closes or the
//! deadline approaches. It then kills itself too. So it has an exit code only if the job has ended by itself,
//! and that code is the command's.

use super::{POLL_INTERVAL, job::Job, processes::is_ignored};
use crate::{CliError, error::exit, output::program_name};
use clap::Args;
use rustix::{
    io::ioctl_fionread,
    process::{RawPid, WaitStatus, setpgid},
};
use serde::{Deserialize, Serialize};
use signal_hook::consts::{
    SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGTTIN, SIGTTOU, SIGUSR1, SIGUSR2,
};
use std::{
    env,
    ffi::OsString,
    fs::{self, File},
    io::{self, BufRead, BufReader, IsTerminal, PipeReader, PipeWriter, Read, Write},
    os::{
        fd::{AsFd, AsRawFd},
        unix::process::CommandExt,
    },
    path::PathBuf,
    process::{Command, ExitCode, Stdio},
    sync::{
        Arc,
        mpsc::{self, Receiver, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

/// The process name of the guardian, chosen so that `pkill -9 chinwag` does not match it.
pub const GUARDIAN: &str = "lease-guardian";

/// The signals that the guardian survives, because they can be meant for the command in its process group.
const SURVIVED_SIGNALS: [i32; 10] =
    [SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGTTIN, SIGTTOU, SIGUSR1, SIGUSR2];

/// How often `lock` checks whether a new guardian is ready.
const START_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// As in a shell, a command that a signal has killed reports this code plus the signal's number.
const SIGNAL_EXIT_BASE: i32 = 128;

/// Options of the guardian. The command is not among them, so that `pkill -f` for it spares the guardian.
#[derive(Args)]
pub struct GuardianArgs {
    /// The pipe with the messages of `lock`. The standard streams belong to the command.
    pipe: PathBuf,
    /// The pipe into which the guardian writes the process number of the command.
    report: PathBuf,
}

/// The command that the guardian runs, and how it runs it.
#[derive(Clone, Serialize, Deserialize)]
pub struct Task {
    pub command: Vec<OsString>,
    /// The variables that the command gets in addition to ours.
    pub variables: Vec<(String, String)>,
    /// Whether the command stays in the process group of `lock`, and so can read from the terminal.
    pub is_foreground: bool,
    /// The time between SIGTERM and SIGKILL.
    pub grace: Duration,
}

/// A message from `lock` to the guardian. It is sent as one line of JSON.
#[derive(Serialize, Deserialize)]
enum Message {
    /// Start the job. It must have ended within `remaining`. Errors begin with the name of the `program`.
    Start { task: Task, remaining: Duration, program: String },
    /// The lease was renewed, and the job now has this much time.
    Renew(Duration),
    /// Send the job SIGTERM.
    Terminate,
}

/// The guardian, as `lock` sees it.
pub struct Guardian {
    task: Task,
    /// The guardian with its descendants, which this process adopts if the guardian is killed.
    job: Job,
    pipe: PipeWriter,
    report: PipeReader,
}

impl Guardian {
    /// Starts the guardian, and waits until it reads its pipe, so that no deadline is delayed there.
    pub fn start(task: Task) -> io::Result<Self> {
        let (reader, mut pipe) = io::pipe()?;
        writeln!(pipe)?;
        let (report, reporter) = io::pipe()?;

        let mut command = Command::new(env::current_exe()?);
        command
            .arg0(GUARDIAN)
            .arg(GUARDIAN)
            .arg(path_for_child(&reader)?)
            .arg(path_for_child(&reporter)?);
        if !task.is_foreground {
            command.process_group(0);
            // Outside the foreground, reading from the terminal would suspend the command.
            if io::stdin().is_terminal() {
                command.stdin(Stdio::null());
            }
        }

        let mut job = Job::start_guardian(&mut command)?;
        while ioctl_fionread(&reader)? > 0 {
            if job.command_status().is_some() {
                return Err(io::Error::other(format!(
                    "the process {GUARDIAN} has ended at its start"
                )));
            }
            thread::sleep(START_POLL_INTERVAL);
        }
        Ok(Self { task, job, pipe, report })
    }

    /// Starts the job, which must have ended within `remaining`.
    pub fn start_job(&mut self, remaining: Duration) {
        let program = program_name().to_owned();
        self.send(&Message::Start { task: self.task.clone(), remaining, program });
    }

    /// Moves the deadline of the job.
    pub fn renew(&mut self, remaining: Duration) {
        self.send(&Message::Renew(remaining));
    }

    /// Sends SIGTERM to all processes of the job.
    pub fn terminate_job(&mut self) {
        self.send(&Message::Terminate);
    }

    /// Returns the exit status of the guardian, if it has ended.
    pub fn status(&mut self) -> Option<WaitStatus> {
        self.job.command_status()
    }

    /// Stops the job, and waits until it has ended.
    pub fn stop_job(self) {
        let Self { task, mut job, pipe, mut report } = self;
        drop(pipe);

        let kill_at = Instant::now() + task.grace;
        while job.command_status().is_none() && Instant::now() < kill_at {
            thread::sleep(POLL_INTERVAL);
        }

        // We also send SIGKILL ourselves, in case somebody has killed or paused the guardian.
        let mut command = [0; size_of::<RawPid>()];
        let has_report = ioctl_fionread(&report).is_ok_and(|bytes| bytes > 0);
        if has_report && report.read_exact(&mut command).is_ok() {
            job.set_guarded_command(RawPid::from_ne_bytes(command));
        }
        job.kill();
    }

    fn send(&mut self, message: &Message) {
        let line = serde_json::to_string(message).expect("it has only text and numbers") + "\n";
        // This fails only if the guardian has ended, which `status` reports.
        let _ = self.pipe.write_all(line.as_bytes());
    }
}

/// Returns the path at which a child can open a pipe of this process.
fn path_for_child(pipe: &impl AsFd) -> io::Result<PathBuf> {
    let number = pipe.as_fd().as_raw_fd();

    // A child cannot close an inherited descriptor without `unsafe`, and would pass it on to the command. So
    // it opens ours, unless Linux hides these because our program has capabilities or is not readable.
    #[cfg(target_os = "linux")]
    if rustix::process::dumpable_behavior()? == rustix::process::DumpableBehavior::Dumpable {
        return Ok(fs::canonicalize("/proc/self/fd")?.join(number.to_string()));
    }

    rustix::io::fcntl_setfd(pipe, rustix::io::FdFlags::empty())?;
    Ok(format!("/dev/fd/{number}").into())
}

/// Runs the guardian. Returns the exit code of the command, once the whole job has ended by itself.
pub fn guard(args: &GuardianArgs) -> Result<ExitCode, CliError> {
    // Only Linux has this file.
    let _ = fs::write("/proc/self/comm", GUARDIAN);
    for signal in SURVIVED_SIGNALS.into_iter().filter(|signal| !is_ignored(*signal)) {
        signal_hook::flag::register(signal, Arc::default()).map_err(CliError::failed)?;
    }

    // `lock` closes its end of this pipe as soon as we read the other one.
    let mut report = File::options()
        .write(true)
        .open(&args.report)
        .map_err(|error| CliError::failed(format!("{}: {error}", args.report.display())))?;
    let pipe = File::open(&args.pipe)
        .map_err(|error| CliError::failed(format!("{}: {error}", args.pipe.display())))?;
    let messages = receive(pipe);
    // `lock` can be killed, or lose its lease, before it starts the job.
    let Ok(Message::Start { task, remaining, program }) = messages.recv() else {
        return Ok(ExitCode::FAILURE);
    };
    let deadline = Instant::now() + remaining;

    let mut command = Command::new(&task.command[0]);
    command.args(&task.command[1..]).envs(task.variables);
    let job = match Job::start_command(&mut command) {
        Ok(job) => job,
        Err(error) => {
            eprintln!("{program}: cannot run {:?}: {error}", task.command[0]);
            return Ok(exit::USAGE.into());
        }
    };
    // This fails only if `lock` has gone, which the other pipe shows too.
    let _ = report.write_all(&job.command().to_ne_bytes());

    // With --foreground, we have so far shared the group of `lock`, for the command to inherit it. A signal
    // for that group must not end us together with `lock`. Only the leader of a session could fail here.
    let _ = setpgid(None, None);

    let status = supervise(job, &messages, deadline, task.grace);
    let signal_code = status.terminating_signal().map(|signal| SIGNAL_EXIT_BASE + signal);
    let code = status.exit_status().or(signal_code).and_then(|code| u8::try_from(code).ok());
    Ok(code.map_or(ExitCode::FAILURE, ExitCode::from))
}

/// Reads the messages on a thread of their own. The channel closes with the pipe.
fn receive(pipe: File) -> Receiver<Message> {
    let (sender, messages) = mpsc::channel();
    thread::spawn(move || {
        // The first line is empty. `lock` only watches it disappear from the pipe.
        for line in BufReader::new(pipe).lines().skip(1).map_while(Result::ok) {
            let Ok(message) = serde_json::from_str(&line) else { return };
            let _ = sender.send(message);
        }
    });
    messages
}

/// Waits until the job has ended, and returns the status of its command. If `lock` has gone, or the deadline
/// is near, it stops the job, and never returns.
fn supervise(
    mut job: Job,
    messages: &Receiver<Message>,
    mut deadline: Instant,
    grace: Duration,
) -> WaitStatus {
    while Instant::now() + grace < deadline {
        match messages.recv_timeout(POLL_INTERVAL) {
            Ok(Message::Renew(remaining)) => deadline = Instant::now() + remaining,
            Ok(Message::Terminate) => job.terminate(),
            Ok(Message::Start { .. }) | Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
        if let Some(status) = job.status() {
            return status;
        }
    }

    let kill_at = deadline.min(Instant::now() + grace);
    job.terminate();
    while job.status().is_none() && Instant::now() + POLL_INTERVAL < kill_at {
        thread::sleep(POLL_INTERVAL);
    }
    job.kill();
    unreachable!("the guardian is killed with its job")
}
