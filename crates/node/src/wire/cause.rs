//! The cause of a refusal, which a replica sends in a packet of its own, directly before that refusal.
//!
//! A [`Refusal`] says what the client should do, and several causes can call for the same action. A client
//! that does not know the packet or its cause drops it, and still does the right thing.

use chinwag_proto::Refusal;
use serde::{Deserialize, Serialize};

/// Maximum length of the text of an [`Explanation`], in bytes. A long message takes a stream of its own, and
/// could then arrive after its refusal.
const TEXT_BYTES_MAX: usize = 2 << 10;

/// The reason why a replica has refused a request, where the [`Refusal`] does not tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The service refuses or declines the request, for a reason of its own.
    Service,
    /// The answer has a value that has expired, and that the replica has not removed.
    Overdue,
    /// An audit has found that a majority agrees on another value than this member's.
    Outvoted,
    /// The member is replacing its data by the snapshot of a peer.
    InstallingSnapshot,
    /// The member is shutting down.
    Stopping,
    /// The member is leaving the cluster, or has been removed.
    Leaving,
    /// The replica is no member.
    ReadReplica,
}

/// A [`Cause`] with its text for the user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    cause: Cause,
    text: String,
}

impl Cause {
    /// Returns whether a replica gives this refusal for this cause.
    pub(crate) fn explains(self, refusal: Refusal) -> bool {
        match self {
            Self::Service => refusal == Refusal::Invalid,
            Self::Overdue => matches!(refusal, Refusal::Overloaded | Refusal::NoQuorum),
            Self::Outvoted => refusal == Refusal::Damaged,
            Self::InstallingSnapshot => refusal == Refusal::Overloaded,
            Self::Stopping | Self::Leaving | Self::ReadReplica => refusal == Refusal::ReadOnly,
        }
    }

    /// Describes the cause to the user, with its remedy.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Service => "the service finds the request invalid",
            Self::Overdue => {
                "the answer has a value that has expired, and that the replica has not removed yet. Try \
                 again later. `chinwag doctor` shows broken links and wrong clocks"
            }
            Self::Outvoted => {
                "an audit has outvoted the value of the replica. Use another replica, and run `chinwag \
                 doctor` for the remedy"
            }
            Self::InstallingSnapshot => {
                "the replica is installing a snapshot. Try again later, or use another replica"
            }
            Self::Stopping => "the replica is stopping. Use another replica",
            Self::Leaving => "the replica is leaving the cluster. Use another replica",
            Self::ReadReplica => "a read replica takes no updates. Use a member",
        }
    }
}

impl Explanation {
    /// Returns the explanation for a reason that the service has given.
    pub fn from_service(mut reason: String) -> Self {
        reason.truncate(reason.floor_char_boundary(TEXT_BYTES_MAX));
        Self { cause: Cause::Service, text: reason }
    }

    /// Returns the cause.
    pub fn cause(&self) -> Cause {
        self.cause
    }

    /// Returns the text, with its control characters escaped, because it comes from another machine and ends
    /// up in terminals and logs.
    pub fn text(&self) -> String {
        let mut text = String::new();
        for character in self.text[..self.text.floor_char_boundary(TEXT_BYTES_MAX)].chars() {
            if character.is_control() {
                text.extend(character.escape_debug());
            } else {
                text.push(character);
            }
        }
        text
    }
}

impl From<Cause> for Explanation {
    fn from(cause: Cause) -> Self {
        Self { cause, text: cause.text().into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_of_a_replica_cannot_control_a_terminal() {
        let explanation = Explanation::from_service("\"ü\"\u{1b}[2J\n\u{9b}".into());

        assert_eq!(explanation.text(), r#""ü"\u{1b}[2J\n\u{9b}"#);
    }

    #[test]
    fn long_reason_is_cut_before_it_is_sent() {
        let explanation = Explanation::from_service("€".repeat(TEXT_BYTES_MAX));

        assert_eq!(explanation.text, "€".repeat(TEXT_BYTES_MAX / 3));
    }
}
