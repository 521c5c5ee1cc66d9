//! Turns a backup into the initial state of all replicas in a restored cluster.
//!
//! The restored cluster skips some update numbers. A timestamp that contains a skipped number belongs to a
//! client that has seen updates which are not in the backup. Such a client is refused.

use super::Replica;
use crate::{GAP_NUMBERS, Limits, ReplicaId, Service, Timestamp, View};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Maximum number of restores that a replica remembers. When there are more, the oldest two are merged, and
/// sessions that began between these two are refused.
pub const RESTORES_MAX: usize = 6;

/// A restore from a backup. It skipped the update numbers after `kept` and before `start`.
///
/// The old cluster may have used these numbers after the backup. The restored cluster never uses them.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Restore {
    /// Identifier of the backup.
    pub backup: u64,
    /// The backup contains all updates up to these numbers.
    pub kept: Timestamp,
    /// The next update of each replica has the number after this one.
    pub start: u64,
    /// Whether all replicas have agreed on `start`. Updates are refused until then.
    pub agreed: bool,
}

impl Restore {
    /// Returns whether the restore lost updates that this timestamp contains.
    pub fn lacks(&self, prev: &Timestamp) -> bool {
        prev.entries().any(|(origin, seq)| seq > self.kept.get(origin) && seq < self.start)
    }

    /// Merges two successive restores: the result skips all numbers that either of them skips.
    fn and_later(&self, later: &Self) -> Self {
        Self { kept: self.kept.clone(), ..later.clone() }
    }
}

impl<S: Service> Replica<S> {
    /// Returns the initial state of each replica in a restored cluster, made from the replica in the backup.
    ///
    /// `restore` is the identifier of the backup, and the lowest permitted `start`. With `same_cluster`,
    /// sessions of the old cluster stay valid if the backup contains everything that they have seen.
    pub fn restored(&self, entries: usize, same_cluster: bool, restore: (u64, u64)) -> Self {
        self.clone().restored_in_steps(entries, same_cluster, restore, |_| {})
    }

    /// Does [`Replica::restored`], and calls `pause` after each part of a long log, so that the caller can
    /// move the changed rows out of memory.
    pub fn restored_in_steps(
        self,
        entries: usize,
        same_cluster: bool,
        restore: (u64, u64),
        mut pause: impl FnMut(&mut Self),
    ) -> Self {
        let (backup, start) = restore;
        let backup_ts = self.replica_ts().clone();
        let mut new = self;
        new.causal.value.failures.retain(|failure| failure.record.is_none());
        // The dependencies of blocked updates are lost. The blocked updates were acknowledged, so they are
        // applied without these dependencies, in causal order.
        let mut waiting: Vec<_> = new.pending().collect();
        waiting.sort_unstable_by_key(|record| (record.update.prev.weight(), record.key()));
        for record in waiting {
            // A false dependency can be higher than any start. If it raised the start, all restores from this
            // backup would use the same numbers.
            let mut record = Arc::unwrap_or_clone(record);
            record.update.prev.meet(&backup_ts);
            record.ts.meet(&backup_ts);
            new.causal.execute(Arc::new(record));
        }
        new.causal.log.clear_index();
        // All replicas of the new cluster start with these updates, so no replica has to send them.
        new.history.earlier_digests.clear();
        let Limits { discard_records, discard_bytes, .. } = Limits::STANDARD;
        loop {
            let upto = new.causal.log.limit_discard(&backup_ts, discard_records, discard_bytes);
            let is_last = upto == backup_ts || new.discarded().covers(&upto);
            new.causal.discard(&upto);
            if is_last {
                break;
            }
            pause(&mut new);
        }
        let kept = backup_ts.clone();
        if entries < kept.len() {
            new.causal.value.retired.retire(&new.causal.value_ts);
        }
        for ts in new.timestamps() {
            *ts = ts.widened(entries);
        }
        let all = [new.value_ts(), new.replica_ts()].into_iter().flat_map(Timestamp::entries);
        let highest = all.map(|(_, seq)| seq).max().unwrap_or(0);
        // After a gap, the numbers can be ahead of the clock, and the old cluster has continued with them.
        let is_ahead = !new.gaps().is_empty() && highest + GAP_NUMBERS > start;
        let start = if is_ahead { highest + GAP_NUMBERS + start % GAP_NUMBERS } else { start };
        let restore = Restore { backup, kept, start: start.max(highest + 1), agreed: false };
        let keeps_sessions = same_cluster && entries == backup_ts.len();
        // The restored cluster has founding members again.
        new.membership_state = new.membership_state.restored();
        new.votes.view = if new.votes.view.epoch() > 0 { View::NONE } else { new.votes.view };
        if keeps_sessions {
            new.restores.push(restore);
        } else {
            let kept = Timestamp::zero(entries);
            new.restores = vec![Restore { kept, ..restore }];
            new.causal.log.gaps.clear();
            // Users of the new cluster must not be able to sign tokens of the old one.
            new.history.secret = None;
        }
        if new.restores.len() > RESTORES_MAX {
            let oldest = new.restores.remove(0);
            new.restores[0] = oldest.and_later(&new.restores[0]);
        }
        new.skip();
        // A majority of the old cluster may have chosen the accepted proposal, but no replica of the new one
        // has recorded it.
        new.votes.accepted = None;
        new
    }

    /// Returns the value timestamp as the service sees it. It differs from [`Replica::value_ts`] only after a
    /// restore into a smaller cluster.
    pub fn applied_ts(&self) -> Timestamp {
        self.causal.value.retired.translate(self.value_ts()).into_owned()
    }

    /// Returns the restores that this cluster remembers, oldest first.
    pub fn restores(&self) -> &[Restore] {
        &self.restores
    }

    /// Returns the latest restore of this cluster.
    pub fn restore(&self) -> Option<&Restore> {
        self.restores.last()
    }

    /// Returns the timeline of this cluster: the `start` of its latest restore, or zero without one.
    pub fn timeline(&self) -> u64 {
        self.restore().map_or(0, |restore| restore.start)
    }

    /// Returns whether this timestamp contains updates that were lost in a restore, or with a member.
    pub fn has_lost(&self, prev: &Timestamp) -> bool {
        self.restores.iter().any(|restore| restore.lacks(prev)) || self.has_lost_with_member(prev)
    }

    /// Sets the common `start` of a restored cluster, which is the highest `start` of all its replicas.
    ///
    /// # Panics
    ///
    /// If the start is already agreed on, because updates may have numbers by then.
    pub fn agree(&mut self, start: u64, agreed: bool) {
        let restore = self.restores.last_mut().expect("only a restored replica agrees on a start");
        assert!(!restore.agreed && start >= restore.start, "an update may have been numbered");
        restore.start = start;
        restore.agreed = agreed;
        self.skip();
    }

    /// Marks all numbers up to `start` as received, because no further updates have such numbers.
    fn skip(&mut self) {
        let start = self.timeline();
        let ts: Timestamp = self.replica_ts().counts().map(|_| start).collect();
        let ts = ts.with(ReplicaId::SEQUENCER, start);
        for own in self.timestamps() {
            own.clone_from(&ts);
        }
    }
}
