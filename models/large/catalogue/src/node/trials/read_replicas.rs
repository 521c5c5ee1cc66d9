//! Trials of a member's replies to read replicas. A *trial* tries further inputs on a clone of a replica: see
//! `mod.rs`.
//!
//! The member is polled by read replicas that are behind by various amounts, and with various sizes of its
//! cache of recent records.

use super::{Outcome, Trial};
use crate::{
    application::Application,
    node::read_replica::{RECORD_BYTES, can_send_records},
};
use chinwag_proto::{
    causal::{RecordKey, ReplicaId},
    membership::{ReadReplicaProgress, ReadReplicaReply, RecentRecords},
    node::{Change, ReplicaNode},
};
use std::sync::Arc;

impl Trial<'_> {
    pub(super) fn try_polls(&self) -> Outcome {
        if !self.is_member() {
            return Ok(());
        }

        let [before, after] = [&self.before.durable, &self.after.durable];
        let present = ReadReplicaProgress::new(after);
        let earlier = ReadReplicaProgress::new(before);
        let has_changed = before.replica_ts() != after.replica_ts()
            || before.everywhere() != after.everywhere()
            || self.entered_epoch();
        let has_news = [&earlier, &present].map(|poll| self.node.has_news_for(&self.after, poll));
        ensure!(has_news == [has_changed, false], "misjudges whether a read replica needs a reply");
        if !has_changed {
            return Ok(());
        }

        let behind = |origin, seq| ReadReplicaProgress {
            replica_ts: after.replica_ts().with(origin, seq),
            ..present.clone()
        };
        let mut polls = vec![earlier];
        polls.extend(self.ghost.received.keys().map(|key| behind(key.origin, key.seq - 1)));
        for gap in after.gaps() {
            polls.extend([behind(gap.origin, gap.last), behind(gap.origin, gap.last + 1)]);
        }

        let records: Vec<_> = self.ghost.received.values().map(Arc::clone).collect();
        let journal = [Change::Log { replica_ts: after.replica_ts().clone(), records }];
        for kept in 0..=2 {
            let mut recent = RecentRecords::default();
            recent.append(&journal, kept * RECORD_BYTES);
            ensure!(recent.keys().count() <= kept, "keeps too many records for read replicas");
            for poll in &polls {
                self.try_poll(poll, &recent)?;
            }
        }
        Ok(())
    }

    /// The reply carries the records that the read replica lacks, or tells it to fetch a snapshot if they are
    /// gone. Its timestamp table claims only what all members are known to have.
    fn try_poll(&self, poll: &ReadReplicaProgress, recent: &RecentRecords<Application>) -> Outcome {
        let replica = &self.after.durable;
        let received = self.ghost.received.keys().copied();
        let can_send = can_send_records(replica, recent, received.clone(), poll);
        let reply = self.node.reply_to_read_replica(&self.after, recent, poll);

        let is_right = match &reply {
            ReadReplicaReply::TooOld => !can_send,
            ReadReplicaReply::Records(gossip) => {
                let is_lacking = |key: &RecordKey| key.seq > poll.replica_ts.get(key.origin);
                let count =
                    received.filter(is_lacking).count().min(self.node.limits.read_replica_records);
                can_send
                    && gossip.log.len() == count
                    && gossip.log.iter().all(|record| is_lacking(&record.key()))
                    && gossip.table.len() == self.after.causal.timestamp_table.len()
                    && gossip.table.iter().all(|row| row == replica.everywhere())
                    && gossip.configuration.record.is_some() == (poll.epoch < replica.epoch())
            }
        };
        ensure!(is_right, "replies {reply:?} to {poll:?}");
        Ok(())
    }

    /// Returns a read replica of the same cluster.
    pub(super) fn read_replica(&self) -> ReplicaNode {
        ReplicaNode::new(ReplicaId::READ_REPLICA, self.node.membership)
            .with_rules(self.node.rules())
    }
}
