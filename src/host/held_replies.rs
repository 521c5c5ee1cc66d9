//! Acknowledgements that wait until enough replicas hold the update.
//!
//! To the protocol, a held reply is a delayed message. A dropped reply is a lost one, and its client repeats
//! the request.

use crate::{
    host::QUERY_TIMEOUT,
    protocol::{ManagerState, ReplicaId, RequestId, Service, Timestamp},
};
use std::{collections::BTreeMap, time::Duration};

/// Maximum number of held replies. Further ones are dropped.
pub const HELD_REPLIES_MAX: usize = 10_000;

/// Replies to updates that too few replicas are known to hold.
#[derive(Debug, Default)]
pub(crate) struct HeldReplies {
    held: BTreeMap<RequestId, (Timestamp, Duration)>,
}

impl HeldReplies {
    pub fn hold(&mut self, id: RequestId, ts: Timestamp, now: Duration) {
        if self.held.len() < HELD_REPLIES_MAX || self.held.contains_key(&id) {
            self.held.insert(id, (ts, now));
        }
    }

    /// Returns the replies whose updates enough replicas have by now, and drops replies for clients that
    /// have given up.
    pub fn release(
        &mut self,
        now: Duration,
        is_held: impl Fn(&Timestamp) -> bool,
    ) -> Vec<(RequestId, Timestamp)> {
        let mut released = Vec::new();
        self.held.retain(|id, (ts, since)| {
            let ready = is_held(ts);
            if ready {
                released.push((*id, ts.clone()));
            }
            !ready && now < *since + QUERY_TIMEOUT
        });
        released
    }
}

/// Returns whether at least this number of replicas, including this one, is known to have all updates in
/// `ts`.
pub(crate) fn is_held_by<S: Service>(
    count: u16,
    state: &ManagerState<S>,
    me: ReplicaId,
    ts: &Timestamp,
) -> bool {
    let rows = state.known_by_peer.iter().enumerate().filter(|(i, _)| *i != me.index());
    let others = rows.filter(|(_, row)| row.covers(ts)).count();
    state.replica.replica_ts().covers(ts) && others + 1 >= usize::from(count)
}
