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
    /// The time of the replica's last reply, or of the catch-up if there was none since.
    replied_at: Duration,
}

impl RecentReplica {
    /// Remembers the replica that a catch-up has just selected.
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
        let has_just_replied = cx.now < self.replied_at + CHECKED_WITHIN;
        let is_catch_up_due = cx.now >= self.caught_up_at + CATCH_UP_INTERVAL;
        if !has_just_replied || is_catch_up_due {
            return None;
        }

        // Since the catch-up, the route or the members may have changed, or the replica may have failed a
        // request. A new catch-up then selects the replica again.
        let is_usable = cx.replicas.is_on_route(self.replica)
            && cx.replicas.directory().takes_updates(self.replica)
            && !cx.replicas.is_penalised(self.replica);
        if !is_usable {
            return None;
        }

        // The check of one replica says nothing about the copies that go to others.
        if !cx.replicas.sends_one_copy(cx.setup) {
            return None;
        }
        Some(self.replica)
    }
}
