//! The logic of the operator's commands `remove`, `set` and `keys revoke`, and of the advice that `doctor`
//! gives.
//!
//! A command reaches the clock, the network and the operator only through [`Environment`]. The program
//! `chinwag` implements that with sockets and a terminal, and the simulator with virtual ones.
//!
//! Each command starts by discovering the members, in `cluster_view.rs`. `remove.rs` removes a member,
//! `configure.rs` changes settings and revokes keys, and `restore.rs` chooses the data to restore after the
//! loss of a quorum. `backup.rs` chooses the member that provides a backup. The checks of `doctor` are in
//! `crates/cli/src/admin/doctor.rs`.

mod backup;
mod cluster_view;
mod configure;
mod remove;
mod restore;

pub use backup::{BackupSource, BackupTarget};
pub use cluster_view::{ClusterView, ClusterViewBuilder, Obstacle};
pub use configure::Configure;
pub use remove::Remove;
pub use restore::RestoreAdvice;

use crate::{
    config::Config,
    wire::{ConfigurationReply, ConfigurationRequest},
};
use chinwag_proto::membership::MemberName;
use std::time::Duration;

/// How long a replica may stay silent before a command acts on that, for example by removing it as lost or by
/// advising a restore. An overloaded replica can take seconds to answer.
pub const BUSY_TIMEOUT: Duration = Duration::from_secs(10);

/// Members notice within this time that a peer has stopped or has returned, also over long links.
const MEMBERS_NOTICE_WITHIN: Duration = Duration::from_secs(12);

/// The shortest and the longest pause between two checks whether a change has taken effect.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(50);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);

// The values of `CommandError::code`.
const EXIT_FAILED: u8 = 1;
const EXIT_USAGE: u8 = 2;
const EXIT_OUTCOME_UNKNOWN: u8 = 3;

/// The I/O that an operator's command needs. Each method that waits for a replica has a timeout.
pub trait Environment {
    /// Returns the config file with which the command was started.
    fn config(&self) -> &Config;

    /// Returns the reading of a monotonic clock.
    fn now(&self) -> Duration;

    /// Blocks for the given time.
    fn sleep(&mut self, time: Duration);

    /// Asks each address that `builder` names for its description, and passes the results back to it. Returns
    /// when the builder is done, or the remaining addresses have timed out.
    fn describe(&mut self, builder: &mut ClusterViewBuilder);

    /// Sends a request to a member, and returns the reply if one arrives in time.
    fn ask(
        &mut self,
        view: &ClusterView,
        to: MemberName,
        request: ConfigurationRequest,
    ) -> Result<Option<ConfigurationReply>, CommandError>;

    /// Shows a text to the operator.
    fn tell(&mut self, text: &str);

    /// Asks the operator to accept a loss of data. Fails with the reason if there is no confirmation.
    fn confirm(&mut self, question: &str) -> Result<(), &'static str>;
}

/// The reason why a command has not succeeded.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct CommandError {
    /// The exit code: 1 for a refusal, 2 for a mistake in the command, and 3 if it may still take effect.
    pub code: u8,
    /// The problem and its remedy, in words.
    pub message: String,
    /// Whether the message recommends a restore, in case the silent members are gone for good.
    pub advises_restore: bool,
}

impl CommandError {
    /// Returns an error with this exit code.
    pub fn new(code: u8, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), advises_restore: false }
    }
}

/// Formats each member's name, for use in a message.
pub fn to_strings(names: &[MemberName]) -> Vec<String> {
    names.iter().map(MemberName::to_string).collect()
}

/// Pauses before the next check of a wait that started at `began`. The pause grows with the wait, because
/// each check costs every member a handshake, and the members may be late only because they are busy.
fn back_off(env: &mut dyn Environment, began: Duration) {
    let waited = env.now() - began;
    env.sleep((waited / 4).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX));
}
