//! Replies that wait until several replicas have their updates, for the setting `ack_replicas`.
//!
//! To the handlers, a held reply is a delayed message. How long it may wait is up to the runtime.

use super::{Destination, ManagerState, Message, ReplicaId, RequestId, Service, Timestamp};
use std::collections::BTreeMap;

/// Maximum number of held replies. Further ones are dropped, and their clients repeat the requests.
const HELD_REPLIES_MAX: usize = 10_000;

/// The replies to updates that too few replicas are known to have. A crash loses them.
///
/// Each reply has a note of the runtime, such as the time since which it waits.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HeldReplies<Note> {
    me: ReplicaId,
    ack_replicas: u16,
    replies: BTreeMap<RequestId, (Timestamp, Note)>,
}

impl<Note> HeldReplies<Note> {
    /// Starts without replies. `ack_replicas` replicas must have an update, including `me`.
    pub fn new(me: ReplicaId, ack_replicas: u16) -> Self {
        Self { me, ack_replicas, replies: BTreeMap::new() }
    }

    /// Returns how many replicas must have an update before its client gets the reply.
    pub fn ack_replicas(&self) -> u16 {
        self.ack_replicas
    }

    /// Changes how many replicas must have an update, also for the replies that wait already.
    pub fn set_ack_replicas(&mut self, ack_replicas: u16) {
        self.ack_replicas = ack_replicas;
    }

    /// Holds the reply to an update if too few replicas have the update. Returns whether it must wait.
    pub fn hold<S: Service>(
        &mut self,
        id: RequestId,
        ts: &Timestamp,
        note: Note,
        state: &ManagerState<S>,
    ) -> bool {
        if self.ack_replicas <= 1 || is_held_by(self.ack_replicas, self.me, state, ts) {
            return false;
        }
        if self.replies.len() < HELD_REPLIES_MAX || self.replies.contains_key(&id) {
            self.replies.insert(id, (ts.clone(), note));
        }
        true
    }

    /// Removes and returns the replies whose updates enough replicas have by now. Of the others, it keeps
    /// those whose notes fulfil `stays`.
    pub fn release<S: Service>(
        &mut self,
        state: &ManagerState<S>,
        stays: impl Fn(&Note) -> bool,
    ) -> Vec<(Destination, Message<S>)> {
        let mut released = Vec::new();
        self.replies.retain(|id, (ts, note)| {
            let is_ready = is_held_by(self.ack_replicas, self.me, state, ts);
            // The client has finished a forgotten update, and its decision is no longer known.
            if is_ready && state.replica.timestamp_of(*id).is_some() {
                let reply = Message::reply_to_update(&state.replica, *id, ts.clone());
                released.push((Destination::FrontEnd(id.client), reply));
            }
            !is_ready && stays(note)
        });
        released
    }
}

/// Returns whether this replica has all updates in `ts`, and at least `count` members that stay have them.
fn is_held_by<S: Service>(
    count: u16,
    me: ReplicaId,
    state: &ManagerState<S>,
    ts: &Timestamp,
) -> bool {
    let leaving = state.leaving(me);
    let rows = (0..).map(ReplicaId).zip(&state.causal.timestamp_table);
    let copies = rows.filter(|(id, row)| !leaving.contains(*id) && (*id == me || row.covers(ts)));
    state.replica.replica_ts().covers(ts) && copies.count() >= usize::from(count)
}
