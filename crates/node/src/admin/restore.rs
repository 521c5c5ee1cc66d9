//! Chooses the data directory to restore after the loss of a quorum. `chinwag doctor` prints the commands.

use super::{ClusterView, Environment};
use crate::wire::Description;
use chinwag_proto::causal::ReplicaId;

/// The recommendation of which replica's data to restore, for a cluster that has lost its quorum.
#[derive(Debug)]
pub struct RestoreAdvice {
    /// The address and the description of the replica with the best data. `None` if none has intact data.
    pub best: Option<(String, Description)>,
    /// The addresses of the replicas that have updates which the best one lacks.
    pub ahead: Vec<String>,
}

impl RestoreAdvice {
    /// Returns the advice, or `None` if the cluster has a quorum.
    pub fn find(env: &mut dyn Environment, mut view: ClusterView) -> Option<Self> {
        // Slow disks need no restore. They can also come to light while the quorum is being confirmed.
        if view.has_slow_quorum() || view.confirm_quorum(env) || view.has_slow_quorum() {
            return None;
        }

        // Ask the members last. While clients write, a later answer has more updates, so a read replica would
        // otherwise seem to be ahead of them.
        let mut replicas = view.fetch_read_replicas(env);
        if !replicas.is_empty() {
            view.refresh(env);
        }
        let members = view.members().into_iter().rev();
        replicas.extend(members.filter_map(|name| view.address_and_answer(name).cloned()));

        // Prefer data whose digest agrees with the other replicas, then the latest configuration, then the
        // most updates, and finally a member.
        let intact =
            replicas.iter().filter(|(_, answer)| !answer.is_damaged && !answer.awaits_data);
        let best = intact.max_by_key(|(_, answer)| {
            let is_member = answer.replica != ReplicaId::READ_REPLICA;
            (!answer.is_outvoted, answer.configuration.epoch, answer.replica_ts.weight(), is_member)
        });
        let ahead = replicas.iter().filter(|(_, other)| {
            best.is_some_and(|(_, best)| !best.replica_ts.covers(&other.replica_ts))
        });

        Some(Self {
            best: best.cloned(),
            ahead: ahead.map(|(address, _)| address.clone()).collect(),
        })
    }
}
