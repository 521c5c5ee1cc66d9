//! A snapshot of a replica for the live view. It has no keys and values, except with a [`DescribeValue`].
//!
//! A replica makes snapshots only while somebody keeps requesting them. Otherwise it just counts its gossip.

use chinwag_node::{protocol::ReplicaState, replica::lags};
use chinwag_proto::{
    causal::{ReplicaId, RequestId},
    membership::Membership,
};
use chinwag_service::dynamic::{
    erased::ErasedService,
    view::{entries, state_view},
};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    fmt::Debug,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

/// Maximum number of rows in each list (log, executed operation table, blocked queries). The totals are
/// always reported.
pub const ROWS_MAX: usize = 40;

/// How long a replica continues to make snapshots after the last request for one.
pub const WANTED_FOR: Duration = Duration::from_secs(5);

/// The minimum interval between snapshots.
pub const PUBLISH_INTERVAL: Duration = Duration::from_millis(200);

/// A function that describes a replica's value in a short text. It runs on the replica's thread, so it must
/// be fast and must not panic.
pub type DescribeValue = fn(&ErasedService) -> String;

/// The latest snapshot, shared between the thread of the replica and that of the HTTP server.
#[derive(Debug, Default)]
pub(crate) struct Live {
    /// The clock time until which the replica makes snapshots, in milliseconds.
    wanted_until: AtomicU64,
    latest: Mutex<Option<(Duration, Value)>>,
}

impl Live {
    /// Requests snapshots, and returns the latest one with its age, or `null` if there is none yet.
    pub fn request(&self, now: Duration) -> Value {
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        if !self.is_wanted(now) {
            *latest = None; // The snapshot is out of date.
        }
        self.wanted_until.store(millis(now + WANTED_FOR), Relaxed);

        match &*latest {
            Some((at, state)) => {
                json!({ "age_ms": millis(now.saturating_sub(*at)), "state": state })
            }
            None => Value::Null,
        }
    }

    /// Publishes a new snapshot if a page has asked for one and the last one is old enough. Never blocks.
    pub fn publish(&self, now: Duration, make: impl FnOnce() -> Value) {
        if !self.is_wanted(now) {
            return;
        }

        let Ok(mut latest) = self.latest.try_lock() else { return };
        if latest.as_ref().is_none_or(|(at, _)| now.saturating_sub(*at) >= PUBLISH_INTERVAL) {
            *latest = Some((now, make()));
        }
    }

    fn is_wanted(&self, now: Duration) -> bool {
        millis(now) < self.wanted_until.load(Relaxed)
    }
}

/// The numbers of gossip messages exchanged with one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct GossipCounts {
    pub sent: u64,
    pub received: u64,
    /// The arrival time of the last message.
    pub heard_at: Option<Duration>,
}

/// Describes a running replica: its [`state_view`], the age of its blocked queries, and its gossip with each
/// peer. `held` has the time at which each query was blocked.
pub(crate) fn live_view(
    me: ReplicaId,
    membership: Membership,
    state: &ReplicaState,
    gossip: &BTreeMap<ReplicaId, GossipCounts>,
    held: &BTreeMap<RequestId, Duration>,
    now: Duration,
) -> Value {
    let ago = |at: &Duration| millis(now.saturating_sub(*at));

    let peers = (0..).map(ReplicaId).zip(lags(me, membership, state));
    let peers = peers.filter(|(peer, _)| *peer != me && membership.is_member(*peer));
    let peers = peers.map(|(peer, lag)| {
        let GossipCounts { sent, received, heard_at } = gossip.get(&peer).copied().unwrap_or_default();
        let heard = heard_at.as_ref().map(ago);
        let peer = format!("{peer:?}");
        json!({ "peer": peer, "lag": lag, "sent": sent, "received": received, "heard_ago_ms": heard })
    });

    let mut view = state_view(state, ROWS_MAX, |_| Value::Null, entries);
    let rows = view["queries"].as_array_mut().into_iter().flatten();
    for (row, id) in rows.zip(state.causal.waiting.keys()) {
        row["held_ms"] = json!(held.get(id).map(ago));
    }

    let replica = &state.durable;
    let counts = [
        ("records in the log", replica.log_len()),
        ("updates in the executed operation table", replica.executed_count()),
        ("blocked queries", state.causal.waiting.len()),
    ];
    let truncated = counts.into_iter().filter(|(_, count)| *count > ROWS_MAX);
    let note = |(what, count)| format!("{count} {what}, of which {ROWS_MAX} are shown");
    view["notes"] = json!(truncated.map(note).collect::<Vec<_>>());

    view["gossip"] = json!(peers.collect::<Vec<_>>());
    view["waiting_updates"] = json!(replica.pending_count());
    view["held_queries"] = json!(state.causal.waiting.len());
    view
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
