//! Translates the steps of hosts from before a replacement into the longer timestamps after it. So the
//! checker sees one cluster, in which the new replica's entry always existed and was zero.

use crate::{checker::HostStep, node::Messages};
use chinwag::{
    Service,
    protocol::{Change, Gossip, ManagerState, Membership, Message, Sequencing},
};
use std::sync::Arc;

/// The step of a host, in the timestamps of the new group.
pub struct Wide<S: Service> {
    /// The state after the step.
    pub state: ManagerState<S>,
    messages: Messages<S>,
    written: Vec<Vec<Change<S>>>,
}

impl<S: Service> Wide<S> {
    /// Translates this step.
    pub fn of(step: &HostStep<'_, S>, membership: Membership) -> Self {
        let entries = usize::from(membership.writable);
        let received =
            step.messages.received.iter().map(|(from, m)| (*from, message(m, entries))).collect();
        let sent = step.messages.sent.iter().map(|(to, m)| (*to, message(m, entries))).collect();
        let change = |c: &Change<S>| change(c, entries);
        Self {
            state: state(step.state, membership),
            messages: Messages { received, sent, ..Messages::default() },
            written: step.written.iter().map(|batch| batch.iter().map(change).collect()).collect(),
        }
    }

    /// Returns the translated step.
    pub fn step(&self, step: &HostStep<'_, S>) -> HostStep<'_, S> {
        let HostStep { me, synced, truly_synced, stopped, .. } = *step;
        let state = &self.state;
        let messages = &self.messages;
        let written = &self.written[..];
        HostStep { me, state, messages, written, synced, truly_synced, stopped }
    }
}

/// Translates the state of a replica into the timestamps of this group.
pub fn state<S: Service>(state: &ManagerState<S>, membership: Membership) -> ManagerState<S> {
    let entries = usize::from(membership.writable);
    let rows = usize::from(membership.replicas);
    let mut wide = state.clone();
    wide.replica = state.replica.widened(entries);
    for row in &mut wide.known_by_peer {
        *row = row.widened(entries);
    }
    wide.known_by_peer.resize(rows, membership.zero());
    wide.pending_acks.resize(rows, false);
    for query in wide.waiting.values_mut() {
        query.prev = query.prev.widened(entries);
    }
    wide
}

fn change<S: Service>(change: &Change<S>, entries: usize) -> Change<S> {
    match change {
        Change::Log { replica_ts, records } => Change::Log {
            replica_ts: replica_ts.widened(entries),
            records: records.iter().map(|r| Arc::new(r.widened(entries))).collect(),
        },
        Change::Discard { upto } => Change::Discard { upto: upto.widened(entries) },
        Change::Join { view } => Change::Join { view: *view },
        Change::RaiseBarrier { position } => Change::RaiseBarrier { position: *position },
        Change::Accept { proposal } => Change::Accept { proposal: proposal.widened(entries) },
    }
}

fn message<S: Service>(message: &Message<S>, entries: usize) -> Message<S> {
    let mut wide = message.clone();
    match &mut wide {
        Message::Update(update) => update.prev = update.prev.widened(entries),
        Message::UpdateReply { ts, .. }
        | Message::QueryReply { ts, .. }
        | Message::Tell { ts, .. }
        | Message::Pull { replica_ts: ts }
        | Message::Query { prev: ts, .. } => *ts = ts.widened(entries),
        Message::Gossip(Gossip { log, ts, table, .. }) => {
            for r in log.iter_mut() {
                *r = Arc::new(r.widened(entries));
            }
            *ts = ts.widened(entries);
            for row in table.iter_mut() {
                *row = row.widened(entries);
            }
        }
        Message::Refused { .. } => {}
        Message::Sequencing(vote) => match vote {
            Sequencing::Forward(update) => update.prev = update.prev.widened(entries),
            Sequencing::Joined { accepted: Some(proposal), .. } | Sequencing::Propose(proposal) => {
                *proposal = proposal.widened(entries);
            }
            Sequencing::BarrierRaised { replica_ts, .. } => {
                *replica_ts = replica_ts.widened(entries);
            }
            _ => {}
        },
    }
    wide
}
