//! Collects the counters for the status of a replica, which `health.rs` completes. Metrics and logs are in
//! `crates/runtime/src/telemetry/`.

use super::{DropReason, Observer};
use crate::{
    protocol::{Change, DurableState, Event, Message, ReplicaState},
    wire::{
        DecodeError, LAGS_MAX, LOST_PEERS_MAX, LostPeer, PanicReport, Readiness, Status, Versions,
    },
};
use chinwag_proto::{
    Destination,
    causal::ReplicaId,
    membership::Membership,
    ordered::{Phase, View},
    service::ServicePanic,
};

/// The observer that every host has: it keeps the events that the status reports.
#[derive(Debug)]
pub(super) struct Statistics {
    me: ReplicaId,
    dropped: u64,
    /// Datagrams that the transport dropped before they came here.
    transport_drops: u64,
    /// The messages that were dropped because their sender has another version of the service.
    other_versions: u64,
    updates: u64,
    queries: u64,
    last_panic: Option<ServicePanic>,
    /// The peers without contact, as of the last report.
    lost: Vec<LostPeer>,
    /// The Paxos view (a leader's term) at the last commit. Each new view counts in `leader_changes`.
    view: Option<View>,
    leader_changes: u64,
}

impl Statistics {
    pub fn new(me: ReplicaId) -> Self {
        Self {
            me,
            dropped: 0,
            transport_drops: 0,
            other_versions: 0,
            updates: 0,
            queries: 0,
            last_panic: None,
            lost: Vec::new(),
            view: None,
            leader_changes: 0,
        }
    }

    pub fn leader_changes(&self) -> u64 {
        self.leader_changes
    }

    pub fn set_transport_drops(&mut self, count: u64) {
        self.transport_drops = count;
    }

    /// Returns a status with these counters and the figures of the protocol's state. All other fields have
    /// the values of a healthy replica, and `Host::status` fills them in.
    pub fn status(&self, membership: Membership, state: &ReplicaState) -> Status {
        let ReplicaState { durable: replica, causal, consensus, .. } = state;
        let waiting = &causal.waiting;
        let lags = lags(self.me, membership, state).take(LAGS_MAX.into());

        Status {
            replica_ts: replica.replica_ts().clone(),
            value_ts: replica.value_ts().clone(),
            discarded: replica.everywhere().clone(),
            log: replica.log_len() as u64,
            pending: replica.pending_count() as u64,
            waiting: waiting.len() as u64,
            executed_operations: replica.executed_count() as u64,
            leads: matches!(consensus.phase, Phase::Leader { .. }),
            lag: lags.map(|lag| u32::try_from(lag).unwrap_or(u32::MAX)).collect(),
            service_version: replica.value().service().version,
            versions: Versions::current(),
            dropped: self.dropped + self.transport_drops,
            other_versions: self.other_versions,
            updates: self.updates,
            queries: self.queries,
            panic: self.worst_panic(replica).map(Box::new),
            lost: self.lost.iter().copied().take(LOST_PEERS_MAX.into()).collect(),
            unreachable: Vec::new(),
            ack_replicas: 1,
            full: false,
            was_full: false,
            free_space: None,
            needs_snapshot: false,
            catching_up: false,
            cannot_acknowledge: false,
            recovering: false,
            data_problem: None,
            conflicts: Vec::new(),
            links: Vec::new(),
            leader_changes: self.leader_changes,
            time_ms: None,
            has_wrong_clock: false,
            slow_sync_ms: None,
            is_slow: false,
            divergence: None,
        }
    }

    /// Returns the service's most serious panic: one that blocks a record, else one that has stopped the
    /// service's garbage collection, else the latest one.
    fn worst_panic(&self, replica: &DurableState) -> Option<PanicReport> {
        if let Some((record, panic)) = replica.failed_records().next() {
            return Some(PanicReport::Blocked { record: record.key(), panic: panic.clone() });
        }
        let settling = replica.failed_settling().cloned().map(PanicReport::Settling);
        settling.or_else(|| self.last_panic.clone().map(PanicReport::Request))
    }
}

impl Observer for Statistics {
    fn dropped(&mut self, reason: DropReason) {
        self.dropped += 1;
        if let DropReason::Undecodable(DecodeError::ServiceVersion | DecodeError::Types { .. }) =
            reason
        {
            self.other_versions += 1;
        }
    }

    fn journalled(&mut self, changes: &[Change], _bytes: usize) {
        self.updates += recorded_by(self.me, changes);
    }

    fn sent(&mut self, _to: Destination, message: &Message, _fragments: usize) {
        self.queries += u64::from(matches!(message, Message::QueryReply { .. }));
    }

    fn committed(&mut self, state: &ReplicaState, _readiness: Readiness) {
        let view = state.durable.acceptor().view;
        self.leader_changes += u64::from(self.view.replace(view).is_some_and(|last| last != view));
    }

    fn peers_lost(&mut self, peers: &[LostPeer]) {
        self.lost = peers.to_vec();
    }

    fn event(&mut self, event: &Event) {
        if let Event::Panicked(panic) = event {
            self.last_panic = Some(panic.clone());
        }
    }
}

/// Counts the records among the changes that this replica made itself.
pub fn recorded_by(me: ReplicaId, changes: &[Change]) -> u64 {
    let own = changes.iter().map(|change| match change {
        Change::Log { records, .. } => records.iter().filter(|r| r.key().origin == me).count(),
        _ => 0,
    });
    own.sum::<usize>() as u64
}

/// Returns the lag of each replica, in the order of their ids: the number of updates that `me` has and that
/// replica is not known to have. The lag is zero for `me`, and for ids that no member has.
pub fn lags(
    me: ReplicaId,
    membership: Membership,
    state: &ReplicaState,
) -> impl Iterator<Item = u64> + '_ {
    let is_peer = move |id: ReplicaId| id != me && membership.is_member(id);
    let rows = (0..).map(ReplicaId).zip(&state.causal.timestamp_table);
    rows.map(move |(id, row)| if is_peer(id) { state.durable.count_beyond(row) } else { 0 })
}
