//! Decides whether a session may have seen a lost update, which is the only reason to refuse its tokens.
//! `members.rs` checks that updates are lost only by a decision of the operator.
//!
//! The decision rests on timestamps instead of tags, because a session also depends on updates that no answer
//! has listed, such as those of a catch-up. It deliberately avoids the functions with which replicas and
//! clients detect a loss, because it would otherwise share their mistakes.

use crate::end_to_end::Replicas;
use chinwag_node::{protocol::DurableState, wire::Claim};
use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    membership::{Gap, Timeline},
};
use std::collections::BTreeSet;

/// The restores of a run, and the sequence numbers that its members have given up.
#[derive(Default)]
pub(super) struct LossOracle {
    restores: Vec<Restore>,
    gaps: BTreeSet<Gap>,
    /// The earliest timeline of a member that has run after a restore had ended that timeline.
    revived: Option<Timeline>,
}

struct Restore {
    /// The timeline that the restore has begun.
    timeline: Timeline,
    backup_timeline: Timeline,
    /// The records in the backup.
    backup_ts: Timestamp,
}

impl LossOracle {
    /// Notes that `backup` was restored as the beginning of `timeline`.
    pub fn on_restore(&mut self, backup: &DurableState, timeline: Timeline) {
        self.restores.push(Restore {
            timeline,
            backup_timeline: backup.timeline(),
            backup_ts: backup.replica_ts().clone(),
        });
    }

    /// Notes the gaps and the timeline of a machine after a step of its host.
    pub fn on_step(&mut self, cluster: &Replicas, id: ReplicaId) {
        let node = &cluster.nodes[id.index()];
        let Some(replica) = node.replica() else { return };
        self.gaps.extend(replica.gaps());

        let timeline = replica.timeline();
        if node.name.is_some() && timeline < cluster.configuration.timeline() {
            self.revived = Some(timeline.min(self.revived.unwrap_or(timeline)));
        }
    }

    /// Returns whether this part of a session token may count a lost update.
    pub fn may_be_lost(&self, claim: &Claim) -> bool {
        let (timeline, ts) = (claim.timeline(), claim.ts());
        let is_in_gap = |gap: &Gap| (gap.last + 1..gap.end).contains(&ts.get(gap.origin));
        let is_undone = |restore: &Restore| {
            let is_in_backup = timeline <= restore.backup_timeline && restore.backup_ts.covers(ts);
            timeline < restore.timeline && !is_in_backup
        };
        // A session that reaches only members of an earlier timeline must assume that the operator has
        // returned to that timeline, and has given up all later ones.
        let seems_abandoned = self.revived.is_some_and(|revived| revived < timeline);

        ts.weight() > 0
            && (self.gaps.iter().any(is_in_gap)
                || self.restores.iter().any(is_undone)
                || seems_abandoned)
    }
}
