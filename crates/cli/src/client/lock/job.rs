//! Finds the processes of a job, waits for them, and sends them signals. `guardian.rs` decides when.
//!
//! A *job* is a command with all its descendants, except for *daemons*: processes that have begun a process
//! session of their own, as those of `ssh` and `gpg` do. The process that starts the job becomes a
//! *subreaper*, so it adopts the orphans, and they remain its descendants. A new session for the job would
//! also keep them together, but would have no terminal.
//!
//! Only Linux has all that this needs. Elsewhere, the job ends with its command, and signals go to the
//! process groups of the guardian and of the command.

use super::{
    POLL_INTERVAL,
    processes::{self, Process},
};
use rustix::process::{
    Pid, RawPid, Signal, WaitOptions, WaitStatus, getpgid, getpid, kill_process,
    kill_process_group, test_kill_process_group, wait, waitpgid,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, ErrorKind},
    process::Command,
    sync::Arc,
    thread,
};

/// The number of scans that must agree that they find nothing. During a single one, a process can fork, and
/// then exit or become a daemon, so that the scan misses both it and its child.
const SCANS: usize = 2;

/// A running job. This value reaps all children of this process.
pub struct Job {
    command: Pid,
    /// The exit status of the command, once it is reaped.
    status: Option<WaitStatus>,
    /// The guardian, whose number is also that of its process group.
    guardian: Pid,
    /// The command that the guardian has started, as far as `lock` knows it.
    guarded_command: Option<RawPid>,
    /// The children that this process had before the job, as after `tee log & exec chinwag lock`.
    earlier_children: BTreeSet<RawPid>,
    /// A process that the last scan has found. While it stays in the job, no further scan is needed.
    last_found: Option<Process>,
}

/// The receiver of a signal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Process(RawPid),
    /// A whole process group. Its signal also reaches a child that was forked after the scan.
    Group(RawPid),
}

/// The receivers of a signal for a job. No process is among them twice.
#[derive(Default)]
struct Targets {
    /// The processes in the guardian's group.
    inside: Vec<Target>,
    outside: BTreeSet<Target>,
}

impl Job {
    /// Starts the command of `lock`. The caller is the guardian.
    pub fn start_command(command: &mut Command) -> io::Result<Self> {
        Self::start(command, |_| getpid())
    }

    /// Starts the guardian. For the caller, the job consists of the guardian and of all that it starts.
    pub fn start_guardian(command: &mut Command) -> io::Result<Self> {
        Self::start(command, |guardian| guardian)
    }

    fn start(command: &mut Command, guardian: fn(Pid) -> Pid) -> io::Result<Self> {
        #[cfg(target_os = "linux")]
        rustix::process::set_child_subreaper(Some(getpid()))?;
        // If our parent has let us ignore this signal, the system would discard the exit status.
        signal_hook::flag::register(signal_hook::consts::SIGCHLD, Arc::default())?;

        let mut earlier_children = BTreeSet::new();
        let has_children = wait(WaitOptions::NOHANG).is_ok();
        if has_children {
            let all = processes::scan().unwrap_or_default();
            let children = all.iter().filter(|process| process.parent == getpid().as_raw_pid());
            earlier_children.extend(children.map(|child| child.pid));
        }

        let command = Pid::from_child(&command.spawn()?);
        let guardian = guardian(command);
        Ok(Self {
            command,
            status: None,
            guardian,
            guarded_command: None,
            earlier_children,
            last_found: None,
        })
    }

    /// Notes the command that the guardian has started, which is no daemon even if it begins a session.
    pub fn set_guarded_command(&mut self, command: RawPid) {
        self.guarded_command = Some(command);
    }

    /// Returns the number of the process that this job has started.
    pub fn command(&self) -> RawPid {
        self.command.as_raw_pid()
    }

    /// Returns the exit status of the command, if it has ended. Its children may still run.
    pub fn command_status(&mut self) -> Option<WaitStatus> {
        self.reap();
        self.status
    }

    /// Returns the exit status of the command, if the whole job has ended.
    pub fn status(&mut self) -> Option<WaitStatus> {
        let has_children = self.reap();
        let status = self.status?;

        // A subreaper without children has no descendants, so the usual job ends without a scan.
        if has_children && self.has_processes() { None } else { Some(status) }
    }

    /// Sends SIGTERM to each process of the job, once.
    pub fn terminate(&self) {
        let Targets { outside, .. } = self.targets();

        // SIGCONT lets a suspended process handle SIGTERM.
        for signal in [Signal::TERM, Signal::CONT] {
            Target::Group(self.guardian.as_raw_pid()).send(signal);
            for target in &outside {
                target.send(signal);
            }
        }
    }

    /// Kills the job and the guardian, and waits until they have ended. So in the guardian, this never
    /// returns.
    pub fn kill(&mut self) {
        loop {
            // The guardian's group comes last, because a dead guardian could not kill the other processes.
            if (0..SCANS).all(|_| !self.kill_all_found()) {
                Target::Group(self.guardian.as_raw_pid()).send(Signal::KILL);
            }
            thread::sleep(POLL_INTERVAL);

            if self.guardian != getpid() && self.status().is_some() {
                return;
            }
        }
    }

    /// Sends SIGKILL to all that one scan finds. Returns whether any of it is outside the guardian's group.
    fn kill_all_found(&mut self) -> bool {
        self.reap();
        let Targets { inside, outside } = self.targets();

        for target in inside.iter().chain(&outside) {
            target.send(Signal::KILL);
        }
        !outside.is_empty()
    }

    /// Reaps the children that have ended. Returns whether any others remain.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                // A later child can get the number of the command again.
                Ok(Some((pid, status))) if pid == self.command => {
                    _ = self.status.get_or_insert(status)
                }
                Ok(Some(_)) => {}
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    }

    /// Returns whether the command has left any processes behind.
    fn has_processes(&mut self) -> bool {
        // This also knows the children that `/proc` hides, because they run under another account.
        if waitpgid(self.guardian, WaitOptions::NOHANG).is_ok() {
            return true;
        }
        if let Some(found) = self.last_found
            && Process::read(found.pid).is_some_and(|now| now == found && !now.is_zombie)
        {
            return true;
        }

        for _ in 0..SCANS {
            match processes::scan() {
                Ok(all) => self.last_found = self.select(&all).into_values().next(),
                Err(error) if error.kind() == ErrorKind::Unsupported => return false,
                // A doubt must not admit the next holder.
                Err(_) => return true,
            }
            if self.last_found.is_some() {
                return true;
            }
        }
        false
    }

    /// Returns the processes of the job, by their numbers.
    fn select(&self, all: &[Process]) -> BTreeMap<RawPid, Process> {
        let own = getpid().as_raw_pid();
        let own_session = all.iter().find(|process| process.pid == own).map(|own| own.session);
        let mut children: BTreeMap<RawPid, Vec<Process>> = BTreeMap::new();
        for process in all.iter().filter(|process| !self.earlier_children.contains(&process.pid)) {
            children.entry(process.parent).or_default().push(*process);
        }

        let mut selected = BTreeMap::new();
        let mut descendants = children.remove(&own).unwrap_or_default();
        while let Some(process) = descendants.pop() {
            descendants.extend(children.remove(&process.pid).unwrap_or_default());

            // The command itself is never a daemon, so its session counts too if it begins one.
            let is_daemon = Some(process.session) != own_session
                && process.session != self.command()
                && Some(process.session) != self.guarded_command;
            // A daemon may never reap its zombies. One of ours counts until we have reaped it, because it may
            // have left a child that this scan has missed.
            let has_ended = process.is_zombie && process.parent != own;
            if !is_daemon && !has_ended {
                selected.insert(process.pid, process);
            }
        }
        selected
    }

    fn targets(&self) -> Targets {
        let Ok(all) = processes::scan() else {
            return Targets {
                inside: Vec::new(),
                outside: self.command_target().into_iter().collect(),
            };
        };
        let selected = self.select(&all);

        // With --foreground, the command shares its group with `lock`, and perhaps with a whole pipeline.
        let others = all.iter().filter(|process| !selected.contains_key(&process.pid));
        let shared_groups: BTreeSet<_> = others.map(|process| process.group).collect();

        let mut targets = Targets::default();
        for process in selected.values() {
            if process.group == self.guardian.as_raw_pid() {
                targets.inside.push(Target::Process(process.pid));
            } else if process.group == 0 || shared_groups.contains(&process.group) {
                targets.outside.insert(Target::Process(process.pid));
            } else {
                targets.outside.insert(Target::Group(process.group));
            }
        }
        targets
    }

    /// Returns what a system without scans can find outside the guardian's group: the group that the command
    /// has created, as `timeout` does, or else the command alone.
    fn command_target(&self) -> Option<Target> {
        if self.command == self.guardian {
            return None;
        }
        if test_kill_process_group(self.command).is_ok() {
            return Some(Target::Group(self.command.as_raw_pid()));
        }

        let is_outside = self.status.is_none() && getpgid(Some(self.command)) != Ok(self.guardian);
        is_outside.then_some(Target::Process(self.command.as_raw_pid()))
    }
}

impl Target {
    /// Errors are ignored, because a process that has exited needs no signal, and we wait for one that runs
    /// under another account.
    fn send(self, signal: Signal) {
        let pid = |raw| Pid::from_raw(raw).expect("no target has the number 0");
        let _ = match self {
            Self::Process(process) => kill_process(pid(process), signal),
            Self::Group(group) => kill_process_group(pid(group), signal),
        };
    }
}
