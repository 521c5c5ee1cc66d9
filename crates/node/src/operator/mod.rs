//! The decisions of an operator's commands: `remove`, `set`, `keys revoke`, and the advice of `doctor`.
//!
//! A command reaches the clock, the network and the operator only through [`Environment`]. The program
//! `chinwag` implements that with sockets and a terminal, and the simulator with virtual ones.

mod configure;
mod remove;
mod restore;
mod survey;

pub use configure::Configure;
pub use remove::Remove;
pub use restore::RestoreAdvice;
pub use survey::{Survey, Surveyor};

use crate::{
    config::Config,
    wire::{GroupReply, GroupRequest},
};
use chinwag_proto::MemberName;
use std::time::Duration;

/// Members notice within this time that a peer has stopped or has returned, also over long links.
const MEMBERS_NOTICE_WITHIN: Duration = Duration::from_secs(12);

/// The pause between two checks whether a change has taken effect.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The surroundings of a command. Each method that waits for a replica has a timeout.
pub trait Environment {
    /// Returns the configuration with which the command was started.
    fn config(&self) -> &Config;

    /// Returns the reading of a monotonic clock.
    fn now(&self) -> Duration;

    /// Lets this time pass.
    fn sleep(&mut self, time: Duration);

    /// Asks the addresses of a surveyor for their descriptions, until it is done or the others stay silent.
    fn describe(&mut self, surveyor: &mut Surveyor);

    /// Sends a request to a member, and returns the reply if one arrives in time.
    fn ask(
        &mut self,
        survey: &Survey,
        to: MemberName,
        request: GroupRequest,
    ) -> Result<Option<GroupReply>, CommandError>;

    /// Shows a text to the operator.
    fn tell(&mut self, text: &str);

    /// Asks the operator to accept a loss of data. Errors: the reason for a refusal.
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

/// Returns the names as texts.
pub fn texts(names: &[MemberName]) -> Vec<String> {
    names.iter().map(MemberName::to_string).collect()
}
