//! The cluster of most tests: its service is [`Transcript`], and [`InvariantChecker`] checks each step.

use super::{Transcript, invariant_checker::InvariantChecker, variant};
use chinwag_models::test_cluster::{self, TestCluster};
use chinwag_proto::{
    causal::{ReplicaId, RequestId, Timestamp},
    membership::Membership,
    node::ReplicaNode,
};
use std::collections::BTreeSet;

pub type Cluster = TestCluster<Transcript, InvariantChecker>;
pub type Packet = test_cluster::Packet<Transcript>;
/// The texts of updates.
pub type Texts = BTreeSet<String>;

pub trait ClusterExt: Sized {
    /// Creates a cluster of replicas that gossip to all others, and only by timer.
    fn with_replicas(replicas: u16) -> Self {
        Self::build(Membership::new(replicas), |_| ())
    }

    fn build(membership: Membership, configure: impl Fn(&mut ReplicaNode)) -> Self;

    /// Returns the updates that a replica has applied, in order.
    fn applied(&self, id: ReplicaId) -> Vec<String>;

    /// Returns the timestamps of all records that any replica ever made for an update.
    fn records_of(&self, id: RequestId) -> Vec<Timestamp>;

    /// Checks that all replicas have applied the same updates, that no update is blocked, and that logs and
    /// executed operation tables are as small as possible.
    fn assert_converged(&self);
}

impl ClusterExt for Cluster {
    fn build(membership: Membership, configure: impl Fn(&mut ReplicaNode)) -> Self {
        Self::new(membership, variant(), InvariantChecker::new(membership), configure)
    }

    fn applied(&self, id: ReplicaId) -> Vec<String> {
        self.replica(id).value().0.clone()
    }

    fn records_of(&self, id: RequestId) -> Vec<Timestamp> {
        self.hook.records_of(id)
    }

    fn assert_converged(&self) {
        let all = self.hook.recorded();
        for id in self.membership.members() {
            let replica = self.replica(id);
            assert_eq!(Texts::from_iter(self.applied(id)), all, "{id:?} lacks an update");
            assert_eq!(replica.value_ts(), replica.replica_ts(), "{id:?}");
            assert_eq!(replica.log_len(), 0, "{id:?} keeps its log");
            assert_eq!(replica.replica_ts(), self.replica(ReplicaId(0)).replica_ts());

            for client in &self.clients {
                let kept =
                    replica.executed().map(|(id, _)| id).filter(|k| k.client == client.node.id);
                assert!(kept.count() <= 1, "{id:?} keeps {} updates", replica.executed_count());
            }
        }
    }
}
