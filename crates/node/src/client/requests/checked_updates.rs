//! Decides when a session may send a checked update instead of catching up first.
//!
//! An update replaces only the values that its session has seen. So a session normally *catches up*: it
//! spends a round trip on asking for the replica's timestamp. If it has just heard from the replica, it sends
//! a *checked update* immediately instead. The replica refuses that update if catching up would have made a
//! difference. [`CheckState`](chinwag_proto::node::CheckState) describes the protocol.

use crate::client::{Contact, SessionParts};
use std::time::Duration;

/// A session sends checked updates only within this time after the replica's last reply. It equals the
/// default gossip interval.
///
/// The time is short because a retry after a timeout is not checked, and so may fail to replace the values
/// written since that reply.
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
    pub fn for_checked_update(&self, cx: &SessionParts<'_>) -> Option<Contact> {
        let is_busy = cx.now < self.replied_at + CHECKED_WITHIN
            && cx.now < self.caught_up_at + CATCH_UP_INTERVAL;
        let is_usable = cx.replicas.is_on_route(self.replica)
            && cx.replicas.directory().takes_updates(self.replica)
            && !cx.replicas.is_penalised(self.replica);

        (is_busy && is_usable && cx.replicas.sends_one_copy(cx.setup)).then_some(self.replica)
    }
}
