//! A cluster in memory that compares every step of its replicas.

use chinwag_conformance::{Mismatch, Oracle, TraceEvent, TraceEventKind};
use chinwag_models::{
    seeded_bugs::Variant,
    test_cluster::{Hook, Setting, TestCluster, TestReplica},
};
use chinwag_proto::{
    Effects,
    causal::{ReplicaId, Timestamp},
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
) -> TestCluster<S, Comparison<'a, S>> {
    oracle.set_seeded_bug(variant.driver);
    let comparison = Comparison { oracle, compared: 0, tape: None };
    let mut cluster = TestCluster::with_setting(setting, variant, comparison, |_| ());
    cluster.network_max = NETWORK_MAX;
    cluster
}

pub struct Comparison<'a, S: Hashable> {
    oracle: &'a Oracle,
    /// The number of compared steps.
    pub compared: usize,
    /// The events of each replica, if the test records them.
    pub tape: Option<Vec<Vec<TraceEvent<S>>>>,
}

impl<S: Hashable> Hook<S> for Comparison<'_, S> {
    type Failure = Mismatch;

    fn replica_started(&mut self, replica: &TestReplica<S>) -> Result<(), Mismatch> {
        let after = self.oracle.start(&replica.node, replica.checkpoint.clone())?;
        self.record(replica.node.id, TraceEventKind::Start, &after, Effects::default());
        Ok(())
    }

    fn before_crash(
        &mut self,
        replica: &TestReplica<S>,
        _: &DurableState<S>,
    ) -> Result<(), Mismatch> {
        self.compared += 1;
        self.oracle.recover(&replica.node, replica.checkpoint.clone(), &replica.journal).map(drop)
    }

    fn before_replica_step(
        &mut self,
        node: &ReplicaNode,
        state: &ReplicaState<S>,
        input: &Input<S>,
    ) -> Result<(), Mismatch> {
        let (after, fx) = self.oracle.step(node, state, input)?;
        self.record(node.id, TraceEventKind::Input(input.clone()), &after, fx);
        Ok(())
    }
}

impl<S: Hashable> Comparison<'_, S> {
    fn record(
        &mut self,
        id: ReplicaId,
        happened: TraceEventKind<S>,
        state: &ReplicaState<S>,
        fx: Effects<S>,
    ) {
        self.compared += 1;
        let Some(tape) = &mut self.tape else { return };

        let Effects { journal, sends, events, .. } = fx;
        let effects = Effects { journal, sends, events, ..Effects::default() };
        let replica = &state.durable;
        let after = [replica.replica_ts(), replica.value_ts(), replica.discarded()];
        tape[id.index()].push(TraceEvent {
            kind: happened,
            effects,
            after: after.map(Timestamp::clone),
        });
    }
}
