//! Decides when a session is busy enough to send a checked update, instead of catching up first.
//! [`Check`](chinwag_proto::Check) has the protocol.

use crate::session::{Contact, Context};
use std::time::Duration;

/// How long after a replica's last reply a session sends checked updates to it: the default gossip interval.
///
/// A retry after a timeout is not checked, so it can miss the values that were written in this time.
const CHECKED_WITHIN: Duration = Duration::from_millis(100);

/// A busy session still catches up at this interval, because the status tells it the time of the members, and
/// whether its replica is cut off.
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(1);

/// The replica that the last catch-up has selected for a causal update.
pub(super) struct RecentReplica {
    replica: Contact,
    caught_up_at: Duration,
    replied_at: Duration,
}

impl RecentReplica {
    pub fn new(now: Duration, replica: Contact) -> Self {
        Self { replica, caught_up_at: now, replied_at: now }
    }

    /// Notes the reply to a query or to a causal update.
    pub fn on_reply(&mut self, now: Duration, sender: Contact) {
        if sender == self.replica {
            self.replied_at = now;
        }
    }

    /// Returns the replica, if the next update can go to it without a catch-up.
    pub fn for_checked_update(&self, cx: &Context<'_>) -> Option<Contact> {
        let is_busy = cx.now < self.replied_at + CHECKED_WITHIN
            && cx.now < self.caught_up_at + CATCH_UP_INTERVAL;
        let is_usable = cx.replicas.is_on_route(self.replica)
            && cx.replicas.directory().takes_updates(self.replica)
            && !cx.replicas.is_penalised(self.replica);

        (is_busy && is_usable && cx.replicas.sends_one_copy(cx.setup)).then_some(self.replica)
    }
}
