//! Present, future and former members of the cluster, and the data that a new replica copies.

use super::{FullChecker, FullClient, Snapshot};
use crate::{checker::widen, node::ClusterConfig};
use chinwag::{
    ReplicaId, Timestamp,
    protocol::{ManagerState, Membership, RecordKey},
};
use chinwag_models::{
    application::{Application, Tags},
    node::{ClientNodeState, MemberState, ReplicaNodeState},
    view::View,
};

/// Returns the first stage of a replica. A new replica waits for its copy.
pub(super) fn initial_state(config: &ClusterConfig, id: ReplicaId) -> MemberState {
    if config.membership.is_member(id) {
        MemberState::Up
    } else {
        MemberState::Joining { confirmed: 0, asked: false }
    }
}

impl FullChecker {
    /// Returns a view of the replicas that serve or are lost. Nothing is checked about the others.
    pub(super) fn view<'a>(
        &'a self,
        clients: &[&'a ClientNodeState],
        which: impl Fn(ReplicaId) -> bool,
    ) -> View<'a> {
        let membership: Membership = self.setting.membership;
        let places = membership.places().zip(&self.locals).filter(|(id, _)| which(*id));
        let there = places.filter(|(_, local)| !local.is_joining());
        let (lost, managers) = there.partition(|(_, local)| local.is_lost());
        View {
            joining: Vec::new(),
            constants: &self.setting,
            replicas: managers,
            lost,
            clients: clients.to_vec(),
        }
    }

    /// Other replicas received the records of a new replica first, for each origin up to its timestamp. An
    /// update that it has applied but not remembered was already forgotten in the copy.
    pub(super) fn take_copy(&mut self, me: ReplicaId, state: &ManagerState<Application>) {
        let state = widen::state(state, self.setting.membership);
        let held: &Timestamp = state.replica.replica_ts();
        let is_held = |key: &RecordKey| key.seq <= held.get(key.origin);
        let all = self.locals.iter().flat_map(|local: &ReplicaNodeState| &local.received);
        let received =
            all.filter(|(key, _)| is_held(key)).map(|(key, r)| (*key, r.clone())).collect();
        let mut local = ReplicaNodeState { received, ..self.locals[me.index()].clone() };
        let ids = local.records().map(|r| r.update.id);
        local.forgotten = ids
            .filter(|id| !state.replica.executed().contains_key(id))
            .filter(|id| !state.replica.known(*id).waiting)
            .collect();
        local.member_state = MemberState::Reconfigured;
        local.disk = state.replica.clone();
        self.told[me.index()] = held.clone();
        local.state = state;
        self.snapshots[me.index()] = vec![Snapshot(local.clone())];
        self.locals[me.index()] = local;
        self.new.insert(me);
    }

    /// An update that several replicas hold when it is acknowledged is not lost with one of them.
    pub(super) fn lost_despite_copies(&self, workloads: &[FullClient]) -> Option<String> {
        let held = self.view(&[], |_| true).replicas.into_iter().flat_map(|(_, m)| m.records());
        let held: Tags = held.map(|r| r.update.op.tag).collect();
        let stamped = |workload: &FullClient| workload.local.acknowledged.is_subset(held);
        let holds = self.config.ack_replicas == 1 || workloads.iter().all(stamped);
        (!holds).then(|| "an update that several replicas acknowledged survives one loss".into())
    }
}
