//! The error of a command, and the exit codes of the program.

use std::fmt;

/// The exit codes, for the program's `--help`.
pub const EXIT_CODES: &str = "Exit codes:
  0  success
  1  failed, without effect. A replica can succeed at the next start
  2  error in the command line, the config file or the data directory
  3  the command may still take effect, or has had only a part of its effect
  4  error of the disk or the system, or a bug. If only output was lost, the command has run
  5  the replica stopped: it has lost data, or was removed as lost
  6  no effect: some updates that the session has seen are not available";

/// The further exit codes of a program with the store.
pub const LOCK_EXIT_CODES: &str = "
  7  `lock` has lost its lease
  75 `lock` did not acquire the lock in time. Otherwise it passes on the code of its command";

/// Names for the codes that [`EXIT_CODES`] and [`LOCK_EXIT_CODES`] explain.
pub mod exit {
    pub const SUCCESS: u8 = 0;
    pub const FAILED: u8 = 1;
    pub const USAGE: u8 = 2;
    pub const OUTCOME_UNKNOWN: u8 = 3;
    pub const INTERNAL: u8 = 4;
    pub const DATA_LOST: u8 = 5;
    pub const SESSION_UNAVAILABLE: u8 = 6;
    pub const LEASE_LOST: u8 = 7;
    /// This is `EX_TEMPFAIL`. `lock` passes on the exit code of its command, and few commands use this one.
    pub const LOCK_NOT_TAKEN: u8 = 75;
}

/// The reason why a command failed.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct CliError {
    /// The exit code of the process, usually one of the constants in [`exit`].
    pub code: u8,
    message: String,
}

impl CliError {
    /// Returns an error with this exit code.
    pub fn new(code: u8, message: impl fmt::Display) -> Self {
        Self { code, message: message.to_string() }
    }

    /// Returns an ordinary failure, for which there is no more specific exit code.
    pub fn failed(message: impl fmt::Display) -> Self {
        Self::new(exit::FAILED, message)
    }

    /// Returns the error for output that could not be written. The command may have had its effect.
    pub fn lost_output(error: impl fmt::Display) -> Self {
        Self::new(exit::INTERNAL, format!("the output is incomplete: {error}"))
    }

    /// Returns an error in the command line, the config file or the data directory.
    pub fn usage(message: impl fmt::Display) -> Self {
        Self::new(exit::USAGE, message)
    }
}
