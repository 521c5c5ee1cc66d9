//! Trials of readers: polls from each earlier state, at a member with each number of recent records.

use super::{Outcome, Trial, missing_dependency, visit};
use crate::{
    application::Application,
    application::Payload,
    node::reader::{RECORD_BYTES, can_send_records},
};
use chinwag_proto::{
    Change, Input, Limits, Message, ReaderProgress, ReaderReply, RecentRecords, RecordKey,
    ReplicaId, ReplicaManager, Sender,
};
use std::sync::Arc;

impl Trial<'_> {
    /// A member takes from a reader the further records of its peers and of the vote, but none of a removed
    /// member, of itself, or from a later group.
    pub(super) fn try_collection(&self) -> Outcome {
        let own = &self.after.replica;
        let members = self.node.members(own);
        if !self.has_entered() || !self.is_member() || members.members().count() == 1 {
            return Ok(());
        }
        let mut reader = self.after.clone();
        let mut expected = own.replica_ts().clone();
        for origin in members.places().chain([ReplicaId::SEQUENCER]) {
            self.add_record(
                &mut reader.replica,
                origin,
                visit(Payload::Noop, own.period(), missing_dependency()),
            );
            if origin == ReplicaId::SEQUENCER || members.is_member(origin) && origin != self.node.id
            {
                expected.set(origin, own.count_of(origin) + 1);
            }
        }
        // Some models allow only one record in a reply.
        let mut unlimited = self.node.clone();
        unlimited.limits = Limits::STANDARD;
        let reply =
            unlimited.reply_to_reader(&reader, &RecentRecords::default(), &ReaderProgress::of(own));
        let ReaderReply::Records(reply) = reply else {
            return Err("gets no records from a reader".into());
        };

        let (peer, gossip) =
            self.node.collected(own, reply.clone()).ok_or("ignores the records of a reader")?;
        let step = self.then(Input::Message(Sender::Replica(peer), Message::Gossip(gossip)));
        let held = step.after.replica.replica_ts();
        ensure!(*held == expected, "holds {held:?} after it has asked a reader");

        let mut later = [reply.clone(), reply];
        later[0].group.sender.epoch += 1;
        later[1].group.sender.timeline.start += 1;
        let is_ignored = |reply| self.node.collected(own, reply).is_none();
        ensure!(
            later.into_iter().all(is_ignored),
            "takes records from a reader with a later group"
        );
        Ok(())
    }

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
