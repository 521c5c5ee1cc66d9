//! The state of a session's poll for its next notification. `subscriber.rs` sends the polls.

use crate::{
    protocol::{Refusal, ReplicaId, RequestId, Sender},
    wire::Poll,
};
use std::time::Duration;

/// The state of a subscription at its client.
pub(crate) struct Subscriber {
    /// The request for the next notification. Its identifier changes with its position, so that only one
    /// reply for each position counts.
    pub poll: Poll,
    /// The replica that got the poll last, if any has an address, and when.
    pub asked: Option<(Option<ReplicaId>, Duration)>,
    /// The encoded reply, until the caller asks for it.
    pub reply: Option<(ReplicaId, Vec<u8>)>,
    /// The number of polls without a notification since the last notification or error.
    pub failures: u32,
    pub refused: Option<Refusal>,
    /// The number of updates in the last position that the caller got.
    pub told: u128,
}

impl Subscriber {
    /// Restarts the timeout for the replica, because a long reply is arriving.
    pub fn on_piece(&mut self, now: Duration) {
        if let Some((_, at)) = &mut self.asked {
            *at = now;
        }
    }

    pub fn on_reply(&mut self, sender: Sender, id: RequestId, result: Vec<u8>) {
        if let Sender::Replica(replica) = sender
            && id == self.poll.id
        {
            self.reply = Some((replica, result));
        }
    }
}
