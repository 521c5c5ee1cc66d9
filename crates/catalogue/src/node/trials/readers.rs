//! Trials of readers: polls from each earlier state, at a member with each number of recent records.

use super::{Outcome, Trial};
use crate::{
    application::Application,
    node::reader::{RECORD_BYTES, can_send_records},
};
use chinwag_proto::{
    Change, ReaderProgress, ReaderReply, RecentRecords, RecordKey, ReplicaId, ReplicaManager,
};
use std::sync::Arc;

impl Trial<'_> {
    pub(super) fn try_polls(&self) -> Outcome {
        if !self.is_member() {
            return Ok(());
        }
        let [before, after] = [&self.before.replica, &self.after.replica];
        let present = ReaderProgress::of(after);
        let earlier = ReaderProgress::of(before);
        let has_changed = before.replica_ts() != after.replica_ts()
            || before.everywhere() != after.everywhere()
            || self.has_entered();
        let has_news = [&earlier, &present].map(|poll| self.node.has_news_for(&self.after, poll));
        ensure!(has_news == [has_changed, false], "misjudges whether a reader needs a reply");
        if !has_changed {
            return Ok(());
        }

        let behind = |origin, seq| ReaderProgress {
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
            recent.note(&journal, kept * RECORD_BYTES);
            ensure!(recent.keys().count() <= kept, "keeps too many records for readers");
            for poll in &polls {
                self.try_poll(poll, &recent)?;
            }
        }
        Ok(())
    }

    /// The reply has all that the reader lacks, or else sends it for a copy. It claims no more than is known.
    fn try_poll(&self, poll: &ReaderProgress, recent: &RecentRecords<Application>) -> Outcome {
        let replica = &self.after.replica;
        let received = self.ghost.received.keys().copied();
        let can_send = can_send_records(replica, recent, received.clone(), poll);
        let reply = self.node.reply_to_reader(&self.after, recent, poll);
        let is_right = match &reply {
            ReaderReply::TooOld => !can_send,
            ReaderReply::Records(gossip) => {
                let is_lacking = |key: &RecordKey| key.seq > poll.replica_ts.get(key.origin);
                let count =
                    received.filter(is_lacking).count().min(self.node.limits.reader_records);
                can_send
                    && gossip.log.len() == count
                    && gossip.log.iter().all(|record| is_lacking(&record.key()))
                    && gossip.table.len() == self.after.causal.timestamp_table.len()
                    && gossip.table.iter().all(|row| row == replica.everywhere())
                    && gossip.group.record.is_some() == (poll.epoch < replica.epoch())
            }
        };
        ensure!(is_right, "replies {reply:?} to {poll:?}");
        Ok(())
    }

    /// Returns a reader of the same cluster.
    pub(super) fn reader(&self) -> ReplicaManager {
        ReplicaManager::new(ReplicaId::READER, self.node.membership).with_rules(self.node.rules())
    }
}
