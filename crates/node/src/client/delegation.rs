//! Tells a session what became of the updates that it has *delegated*: another session of the same process
//! sends them, as the runtime does for `post`. `subscription.rs` counts them as calls of the session itself.

use crate::client::{Contact, Replicas, Requests};
use chinwag_proto::causal::Timestamp;
use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// A session's view of its delegated updates.
#[derive(Clone, Debug, Default)]
pub(super) struct Delegation {
    /// The context of each update has a clone, which it keeps until the update has ended.
    pending: Arc<()>,
    report: SenderReport,
}

/// The latest state of the session that sends the delegated updates, which both sessions share.
#[derive(Clone, Debug, Default)]
pub(super) struct SenderReport(Arc<Mutex<SenderState>>);

#[derive(Debug, Default)]
struct SenderState {
    seen: Option<Timestamp>,
    /// The receivers of the update in flight, or else the replica that the sender has used last.
    replicas: Vec<SocketAddr>,
}

impl Delegation {
    /// Returns the report that the sender has to keep up to date.
    pub fn report(&self) -> SenderReport {
        self.report.clone()
    }

    /// Returns whether a delegated update is queued or in flight.
    pub fn is_pending(&self) -> bool {
        Arc::strong_count(&self.pending) > 1
    }

    /// Adds the updates that the sender has seen, on which the session's next call will depend.
    pub fn add_seen_to(&self, seen: &mut Timestamp) {
        if let Some(acknowledged) = &self.report.lock().seen {
            seen.merge(acknowledged);
        }
    }

    /// Returns the replicas to which the sender ties the session. There are none if all delegated updates
    /// have ended, and `cursor` covers them.
    pub fn tied_replicas(&self, replicas: &Replicas, cursor: &Timestamp) -> Vec<Contact> {
        let is_pending = self.is_pending();
        let sender = self.report.lock();
        if !is_pending && sender.seen.as_ref().is_none_or(|seen| cursor.covers(seen)) {
            return Vec::new();
        }
        sender.replicas.iter().filter_map(|at| replicas.directory().contact_at(*at)).collect()
    }
}

impl SenderReport {
    /// Replaces the report by the present state of the sender.
    pub fn update(&self, replicas: &Replicas, requests: &Requests) {
        let mut state = self.lock();
        state.seen = Some(requests.seen().clone());

        let all = replicas.directory().in_use();
        let awaited = all.filter(|replica| requests.dispatcher().awaits_reply_from(*replica));
        state.replicas.clear();
        state.replicas.extend(awaited.filter_map(|replica| replicas.address(replica)));
        if state.replicas.is_empty() {
            state.replicas.extend(replicas.last_used().and_then(|last| replicas.address(last)));
        }
    }

    fn lock(&self) -> MutexGuard<'_, SenderState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
