//! Reads the processes of this machine from Linux's `/proc`. `job.rs` selects those of a job.

use rustix::process::{RawPid, getpid};
use std::{
    fs,
    io::{self, ErrorKind},
};

/// One process. A number is 0 if it refers to a process outside of our PID namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    pub pid: RawPid,
    pub parent: RawPid,
    pub group: RawPid,
    pub session: RawPid,
    /// Whether the process has exited, and waits for its parent to reap it.
    pub is_zombie: bool,
}

impl Process {
    /// Returns the process with this number, or `None` if it has ended or is hidden from this account.
    pub fn read(pid: RawPid) -> Option<Self> {
        Self::parse(pid, &fs::read(format!("/proc/{pid}/stat")).ok()?)
    }

    fn parse(pid: RawPid, stat: &[u8]) -> Option<Self> {
        // The fields follow the name of the program, which is in brackets and can contain any bytes.
        let after_name = stat.rsplit(|byte| *byte == b')').next()?;
        let mut fields = str::from_utf8(after_name).ok()?.split_whitespace();

        let is_zombie = matches!(fields.next()?, "Z" | "X");
        let parent = fields.next()?.parse().ok()?;
        let group = fields.next()?.parse().ok()?;
        let session = fields.next()?.parse().ok()?;
        Some(Self { pid, parent, group, session, is_zombie })
    }
}

/// Returns whether this system lists its processes in `/proc`. The `/proc` of another PID namespace does not
/// count, because its numbers would direct our signals at the wrong processes.
fn can_scan() -> bool {
    let own = getpid().as_raw_pid().to_string();
    cfg!(target_os = "linux")
        && fs::read_link("/proc/self").is_ok_and(|link| link.as_os_str() == &*own)
}

/// Returns whether this process ignores a signal, as it does SIGHUP under `nohup`. A handler would undo that,
/// also for its children. Without `/proc`, no signal counts as ignored.
pub fn is_ignored(signal: i32) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal - 1)) != 0)
}

/// Returns all processes. A scan is not atomic, so it can miss a process that begins meanwhile.
pub fn scan() -> io::Result<Vec<Process>> {
    if !can_scan() {
        return Err(ErrorKind::Unsupported.into());
    }

    let mut all = Vec::new();
    for entry in fs::read_dir("/proc")? {
        if let Ok(pid) = entry?.file_name().to_string_lossy().parse() {
            all.extend(Process::read(pid));
        }
    }
    Ok(all)
}
