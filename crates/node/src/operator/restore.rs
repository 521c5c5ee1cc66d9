//! Chooses the data directory to restore after the loss of a majority. `chinwag doctor` prints the commands.

use super::{CHECK_INTERVAL, Environment, Survey};
use crate::{
    host::{HEARTBEAT_INTERVAL, LOST_AFTER},
    wire::Description,
};
use chinwag_proto::ReplicaId;

/// The way out for a cluster without a majority.
#[derive(Debug)]
pub struct RestoreAdvice {
    /// The address and the description of the replica with the best data. `None` if none has intact data.
    pub best: Option<(String, Description)>,
    /// The addresses of the replicas that have updates which the best one lacks.
    pub ahead: Vec<String>,
}

impl RestoreAdvice {
    /// Returns the advice, or `None` if the cluster has a majority.
    pub fn find(env: &mut dyn Environment, mut survey: Survey) -> Option<Self> {
        // A member can reach peers that this command does not, but it notices their loss only after a while.
        let deadline = env.now() + LOST_AFTER + HEARTBEAT_INTERVAL;
        while !survey.has_majority() && survey.hears_majority() && env.now() < deadline {
            env.sleep(CHECK_INTERVAL);
            survey.refresh(env);
        }
        if survey.has_majority() || survey.hears_majority() {
            return None;
        }

        // While clients write, a later answer has more updates. So the members must answer last.
        let mut replicas = survey.readers(env);
        if !replicas.is_empty() {
            survey.refresh(env);
        }
        let members = survey.members().into_iter().rev();
        replicas.extend(members.filter_map(|name| survey.answer_at(name).cloned()));

        let intact = replicas.iter().filter(|(_, own)| !own.is_damaged && !own.awaits_data);
        let best = intact.max_by_key(|(_, own)| {
            let is_member = own.replica != ReplicaId::READER;
            (!own.is_outvoted, own.group.epoch, own.replica_ts.weight(), is_member)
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
