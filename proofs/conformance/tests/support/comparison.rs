//! A cluster in memory that compares every step of its replicas.

use chinwag_conformance::{Mismatch, Oracle};
use chinwag_models::{
    seeded_bugs::Variant,
    test_cluster::{Hook, Setting, TestCluster, TestReplica},
};
use chinwag_proto::{
    node::{DurableState, Input, ReplicaNode, ReplicaState},
    service::Hashable,
};

/// Maximum number of messages in flight. Above this limit, the network loses the oldest ones.
pub const NETWORK_MAX: usize = 60;

/// Starts a cluster whose steps are compared.
pub fn cluster<'a, S: Hashable>(
    oracle: &'a Oracle,
    setting: &Setting,
    variant: Variant,
) -> TestCluster<S, Comparison<'a>> {
    oracle.set_seeded_bug(variant.driver);
    let comparison = Comparison { oracle, compared: 0 };
    let mut cluster = TestCluster::with_setting(setting, variant, comparison, |_| ());
    cluster.network_max = NETWORK_MAX;
    cluster
}

pub struct Comparison<'a> {
    oracle: &'a Oracle,
    /// The number of compared steps.
    pub compared: usize,
}

impl<S: Hashable> Hook<S> for Comparison<'_> {
    type Failure = Mismatch;

    fn replica_started(&mut self, replica: &TestReplica<S>) -> Result<(), Mismatch> {
        self.compared += 1;
        self.oracle.start(&replica.node, replica.checkpoint.clone()).map(drop)
    }

    fn before_crash(
        &mut self,
        replica: &TestReplica<S>,
        _: &DurableState<S>,
    ) -> Result<(), Mismatch> {
        self.compared += 1;
        self.oracle.recover(&replica.node, &replica.checkpoint, &replica.journal).map(drop)
    }

    fn before_replica_step(
        &mut self,
        node: &ReplicaNode,
        state: &ReplicaState<S>,
        input: &Input<S>,
    ) -> Result<(), Mismatch> {
        self.compared += 1;
        self.oracle.step(node, state, input).map(drop)
    }
}
