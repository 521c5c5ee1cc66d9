//! Replies that wait until several replicas have their updates, for the setting `ack_replicas`.
//!
//! The protocol's handlers cannot tell a held reply from one that the network delays. The runtime decides how
//! long a reply may wait.

use crate::{
    Destination, Message,
    causal::{ReplicaId, RequestId, Timestamp},
    node::ReplicaState,
    service::Service,
};
use std::collections::BTreeMap;

/// Maximum number of held replies. Further ones are dropped, and their clients retry the requests.
const HELD_REPLIES_MAX: usize = 10_000;

/// The replies that wait until enough replicas have confirmed their updates. A crash loses these replies.
///
/// The runtime attaches a `Note` to each reply, such as the time at which it began to wait.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HeldReplies<Note> {
    me: ReplicaId,
    ack_replicas: u16,
    replies: BTreeMap<RequestId, (Timestamp, Note)>,
}

impl<Note> HeldReplies<Note> {
    /// Creates an empty set. A reply waits until `ack_replicas` replicas, including `me`, have its update.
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

    /// Returns the number of replies that wait.
    pub fn count(&self) -> usize {
        self.replies.len()
    }

    /// Returns whether the reply to this update waits.
    pub fn contains(&self, id: RequestId) -> bool {
        self.replies.contains_key(&id)
    }

    /// Holds the reply to an update if too few replicas have the update. Returns whether the reply must wait.
    pub fn hold<S: Service>(
        &mut self,
        id: RequestId,
        ts: &Timestamp,
        note: Note,
        state: &ReplicaState<S>,
    ) -> bool {
        if self.ack_replicas <= 1 || is_stored_by(self.ack_replicas, self.me, state, ts) {
            return false;
        }

        if self.replies.len() < HELD_REPLIES_MAX || self.replies.contains_key(&id) {
            self.replies.insert(id, (ts.clone(), note));
        }
        true
    }

    /// Removes and returns the replies whose updates have now reached enough replicas. Any other reply stays
    /// only if `keeps_waiting` returns true for its note.
    pub fn release<S: Service>(
        &mut self,
        state: &ReplicaState<S>,
        keeps_waiting: impl Fn(&Note) -> bool,
    ) -> Vec<(Destination, Message<S>)> {
        let mut released = Vec::new();
        self.replies.retain(|id, (ts, note)| {
            let is_replicated = is_stored_by(self.ack_replicas, self.me, state, ts);
            // If the replica has forgotten the update, it cannot build the reply, but then the client has
            // finished the request and needs none.
            if is_replicated && state.durable.timestamp_of(*id).is_some() {
                let reply = Message::reply_to_update(&state.durable, *id, ts.clone());
                released.push((Destination::FrontEnd(id.client), reply));
            }

            !is_replicated && keeps_waiting(note)
        });
        released
    }
}

/// Returns whether this replica has all updates in `ts`, and at least `count` members have them. Members that
/// have asked to leave do not count.
fn is_stored_by<S: Service>(
    count: u16,
    me: ReplicaId,
    state: &ReplicaState<S>,
    ts: &Timestamp,
) -> bool {
    let leaving = state.leaving(me);
    let rows = (0..).map(ReplicaId).zip(&state.causal.timestamp_table);
    let holders = rows.filter(|(id, row)| !leaving.contains(*id) && (*id == me || row.covers(ts)));
    state.durable.replica_ts().covers(ts) && holders.count() >= usize::from(count)
}
