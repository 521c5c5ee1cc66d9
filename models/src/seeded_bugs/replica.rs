//! Seeded bugs in the handlers of a replica. Each changes the input before the real step, or the state, the
//! journal and the messages after it, so the protocol needs no switch for them.
//!
//! The table `BUGS` in `mod.rs` describes each bug.

use chinwag_proto::{
    Destination, Effects, Gossip, Message, Refusal, Sender, Timer,
    causal::{self, LogRecord, ReplicaId, RequestId, Timestamp, Update, WaitingQuery},
    node::{Change, DurableState, Input, ReplicaNode, ReplicaState},
    rules::UpdateKnowledge,
    service::{Order, Service},
};
use std::sync::Arc;

/// A seeded bug in a handler of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the table `BUGS` describes each one")]
pub enum ReplicaBug {
    // An update arrives.
    RecordsDuplicates,
    RecordsExecuted,
    RecordsBlocked,
    RecordsFinished,
    DropsDuplicates,
    RepliesWithValueTimestamp,
    RepliesWithAllApplied,
    RepliesOnceApplied,
    RepliesOnceEverywhere,
    RecordsAsReadReplica,
    OmitsDependencies,
    StampsWithReplicaTimestamp,
    NumbersByClient,
    CountsDependencies,
    KeepsReplicaTimestamp,
    // A query arrives.
    AnswersEarly,
    AnswersFromLog,
    AnswersAfterLoss,
    AnswersWithOwnEntry,
    AwaitsAllReplicas,
    AwaitsBlockedUpdates,
    BlocksEqualTimestamp,
    BlocksEveryQuery,
    DropsWaitingQueries,
    /// Compares only this number of low bits of each count.
    ComparesBits(u32),
    // Gossip leaves.
    SendsOnlyNewer,
    SendsOneRecord,
    SendsOnlyOwn,
    SilentWithoutRecords,
    NeverHasNews,
    GossipsWithoutNews,
    PullsPeriodically,
    LearnsFromPull,
    AssumesArrival,
    // Gossip arrives.
    NeverAcknowledges,
    MergesTimestampFirst,
    TakesOnlyNewer,
    TakesKnownRecords,
    TakesBeyondGap,
    CountsOmittedRecords,
    DropsSecondRecord,
    LearnsAcrossGap,
    LearnsFromFragment,
    NeverLearns,
    OverwritesRow,
    // Garbage collection.
    DiscardsAtOnce,
    DiscardsWithQuorum,
    StopsAtBlocked,
    KeepsLateRecord,
    DiscardsInPairs,
    NeverDiscards,
    // Startup and consensus.
    StartsWithTrimmed,
    StartsWithOwnLog,
    KeepsVotesInNewEpoch,
    KeepsMeasuredTime,
}

/// A step of a replica in progress, with the state before it, so that a bug can undo and redo its changes.
pub(super) struct Step<'a, S: Service> {
    pub node: ReplicaNode,
    pub before: ReplicaState<S>,
    pub state: &'a mut ReplicaState<S>,
    /// The effects of this step so far.
    pub fx: &'a mut Effects<S>,
}

impl<S: Service> Step<'_, S> {
    /// Runs the real handler.
    pub fn run(&mut self, input: Input<S>) {
        self.node.handle(self.state, input, self.fx);
    }

    /// Takes back the durable changes of the step, and returns them.
    pub fn undo_journal(&mut self) -> Vec<Change<S>> {
        self.state.durable = self.before.durable.clone();
        self.fx.processed.clear();
        std::mem::take(&mut self.fx.journal)
    }

    fn commit(&mut self, change: Change<S>) {
        self.node.commit(self.state, change, self.fx);
    }

    fn replica(&self) -> &DurableState<S> {
        &self.state.durable
    }

    /// Counts the records in `ts` as received, whether they are or not.
    fn count_as_received(&mut self, ts: &Timestamp) {
        if !self.replica().replica_ts().covers(ts) {
            self.commit(Change::Log {
                replica_ts: merged(self.replica().replica_ts(), ts),
                records: Vec::new(),
            });
        }
    }

    /// Takes back the refusals of queries that were waiting when their update was declared lost.
    fn keep_refused_queries(&mut self) {
        let ReplicaState { durable: replica, causal: volatile, .. } = &mut *self.state;
        self.fx.sends.retain(|(_, message)| {
            let Message::Refused { id, reason: Refusal::Restored } = message else { return true };
            let Some(query) = self.before.causal.waiting.get(id) else { return true };
            volatile.waiting.insert(*id, query.clone());
            false
        });
        causal::ReplicaManager::answer_waiting(&replica.causal, volatile, self.fx);
    }

    /// Replaces the timestamp in the reply to the update `id`.
    fn reply_with(&mut self, id: RequestId, new: &Timestamp) {
        for (_, message) in &mut self.fx.sends {
            if let Message::UpdateReply { id: replied, ts, .. } = message
                && *replied == id
            {
                ts.clone_from(new);
            }
        }
    }
}

impl ReplicaBug {
    /// Tampers with the state of a replica that has just started.
    pub(super) fn after_start<S: Service>(self, state: &mut ReplicaState<S>) {
        let assumed = match self {
            Self::StartsWithTrimmed => state.durable.discarded(),
            Self::StartsWithOwnLog => state.durable.replica_ts(),
            _ => return,
        };
        state.causal.timestamp_table.fill(assumed.clone());
    }

    /// Runs one step with this bug.
    pub(super) fn step<S: Service>(self, step: &mut Step<'_, S>, input: Input<S>) {
        if self == Self::NeverHasNews {
            step.node.partners.clear();
        }

        let is_pull = matches!(input, Input::Message(_, Message::Pull { .. }));
        match input {
            Input::Message(Sender::FrontEnd(_), Message::Update(update)) => {
                self.on_update(step, update);
            }
            Input::Message(Sender::FrontEnd(_), Message::Query { id, prev, query }) => {
                self.on_query(step, id, WaitingQuery { prev, query });
            }
            Input::Message(Sender::Replica(from), Message::Gossip(gossip)) => {
                self.on_gossip(step, from, gossip);
            }
            Input::Timer(Timer::Gossip { .. }) if self == Self::SilentWithoutRecords => {
                if step.replica().log_len() == 0 {
                    step.node.partners.clear();
                }
                step.run(input);
            }
            Input::Timer(Timer::Gossip { to }) if self == Self::GossipsWithoutNews => {
                step.state.causal.pending_acks[to.index()] = true;
                step.run(input);
            }
            Input::Message(Sender::Replica(from), Message::Pull { ref replica_ts })
                if self == Self::LearnsFromPull =>
            {
                step.state.causal.timestamp_table[from.index()].merge(replica_ts);
                step.run(input);
            }
            Input::Timer(timer @ Timer::Gossip { to }) if self == Self::PullsPeriodically => {
                let pull = Message::Pull { replica_ts: step.replica().replica_ts().clone() };
                step.fx.sends.push((Destination::Replica(to), pull));
                step.fx.start_timers.push(timer);
            }
            input => step.run(input),
        }

        self.tamper_with_gossip(step, is_pull);
        self.tamper_with_discards(step);
        self.tamper_with_consensus(step);
        self.delay_replies(step);
        self.delay_answers(step);
        if self == Self::AnswersAfterLoss {
            step.keep_refused_queries();
        }
    }

    /// Withholds the reply to a new update, and sends it in the step that applies or discards its record.
    fn delay_replies<S: Service>(self, step: &mut Step<'_, S>) {
        let (Self::RepliesOnceApplied | Self::RepliesOnceEverywhere) = self else { return };
        let me = step.node.id;

        let mut due: Vec<_> =
            step.fx.processed.iter().map(|done| Arc::clone(&done.record)).collect();
        if self == Self::RepliesOnceEverywhere {
            due.extend(step.before.durable.log());
            due.retain(|record| step.replica().record(record.key()).is_none());
            due.sort_by_key(|record| record.key());
            due.dedup();
        }

        if step.replica().count_of(me) > step.before.durable.count_of(me) {
            step.fx.sends.retain(|(_, message)| !matches!(message, Message::UpdateReply { .. }));
        }
        for record in due.iter().filter(|record| record.origin == me) {
            let (id, ts) = (record.update.id, record.ts.clone());
            let reply = Message::UpdateReply { id, ts, decided: None };
            step.fx.sends.push((Destination::FrontEnd(id.client), reply));
        }
    }

    /// Takes back the answers of a step while the replica waits for more than their clients have seen.
    fn delay_answers<S: Service>(self, step: &mut Step<'_, S>) {
        if !self.blocks_all_queries(step.replica()) {
            return;
        }

        step.fx.sends.retain(|(_, message)| {
            let Message::QueryReply { id, .. } = message else { return true };
            let Some(query) = step.before.causal.waiting.get(id) else { return true };
            step.state.causal.waiting.insert(*id, query.clone());
            false
        });
    }

    fn blocks_all_queries<S: Service>(self, replica: &DurableState<S>) -> bool {
        match self {
            Self::AwaitsAllReplicas => replica.log_len() > 0,
            Self::AwaitsBlockedUpdates => replica.pending_count() > 0,
            _ => false,
        }
    }

    fn tamper_with_consensus<S: Service>(self, step: &mut Step<'_, S>) {
        if self == Self::KeepsMeasuredTime
            && let Some(earlier) = &step.before.consensus.stopwatch
            && let Some(stopwatch) = &mut step.state.consensus.stopwatch
        {
            for (ms, earlier_ms) in
                stopwatch.elapsed_ms.values_mut().zip(earlier.elapsed_ms.values())
            {
                *ms = (*ms).max(*earlier_ms);
            }
        }

        if self == Self::KeepsVotesInNewEpoch
            && step.replica().epoch() > step.before.durable.epoch()
        {
            step.commit(Change::JoinView { view: step.before.durable.acceptor().view });
            step.state.consensus.phase = step.before.consensus.phase.clone();
        }
    }

    fn on_update<S: Service>(self, step: &mut Step<'_, S>, update: Update<S>) {
        let id = update.id;
        let UpdateKnowledge { finished, executed, waiting } = step.replica().known(id);
        let is_duplicate = finished || executed || waiting;
        let is_overlooked = match self {
            Self::RecordsDuplicates => is_duplicate,
            Self::RecordsExecuted => executed && !finished && !waiting,
            Self::RecordsBlocked => waiting && !finished && !executed,
            Self::RecordsFinished => finished && !executed && !waiting,
            _ => false,
        };

        if is_overlooked && S::order(&update.op) == Order::Causal && !step.node.is_read_replica() {
            let floor = step.node.barrier_floor(step.replica(), &update.prev);
            return step.node.causal_step(step.state, step.fx, |causal, replica, state, fx| {
                causal.accept(replica, state, update, &floor, fx);
            });
        }
        if self == Self::DropsDuplicates && is_duplicate {
            return;
        }
        if self == Self::RecordsAsReadReplica && step.node.is_read_replica() {
            step.node.id = ReplicaId(0);
        }
        if self == Self::RecordsAsReadReplica {
            step.node.is_read_only = false;
        }

        step.run(Input::Message(Sender::FrontEnd(id.client), Message::Update(update)));

        if self == Self::RepliesWithValueTimestamp && is_duplicate {
            step.reply_with(id, &step.replica().value_ts().clone());
        }
        if self == Self::RepliesWithAllApplied
            && let Some(ts) = step.replica().causal.timestamp_of(id)
        {
            step.reply_with(id, &merged(&ts, step.replica().value_ts()));
        }
        self.tamper_with_new_record(step);
    }

    /// Changes the timestamp of the record that the step has made, or the replica timestamp after it.
    fn tamper_with_new_record<S: Service>(self, step: &mut Step<'_, S>) {
        let me = step.node.id;
        let Some(Change::Log { replica_ts, records }) = step.fx.journal.first() else { return };
        let Some(record) = records.first().filter(|record| record.origin == me) else { return };

        let mut replica_ts = replica_ts.clone();
        let mut record = LogRecord::clone(record);
        let prev = &record.update.prev;
        match self {
            Self::OmitsDependencies => {
                record.ts = Timestamp::zero(prev.len()).with(me, replica_ts.get(me));
            }
            Self::StampsWithReplicaTimestamp => record.ts = replica_ts.clone(),
            Self::NumbersByClient => {
                record.ts = prev.with(me, prev.get(me) + 1);
                replica_ts.set(me, record.ts.get(me));
            }
            Self::CountsDependencies => replica_ts.merge(&record.ts),
            Self::KeepsReplicaTimestamp => replica_ts = step.before.durable.replica_ts().clone(),
            _ => return,
        }

        step.reply_with(record.update.id, &record.ts);
        let mut journal = step.undo_journal();
        journal[0] = Change::Log { replica_ts, records: vec![Arc::new(record)] };
        for change in journal {
            step.commit(change);
        }
    }

    fn on_query<S: Service>(
        self,
        step: &mut Step<'_, S>,
        id: RequestId,
        mut query: WaitingQuery<S>,
    ) {
        let replica = step.replica();
        let value_ts = replica.value_ts();
        let prev = &query.prev;

        // `None` leaves the decision to the real handler.
        let answers_now = match self {
            Self::AnswersEarly => Some(true),
            Self::AnswersFromLog if prev <= replica.replica_ts() && !replica.has_lost(prev) => {
                Some(true)
            }
            Self::AnswersAfterLoss if prev <= value_ts => Some(true),
            Self::BlocksEqualTimestamp if prev == value_ts => Some(false),
            Self::BlocksEveryQuery => Some(false),
            _ if self.blocks_all_queries(replica) => Some(false),
            Self::ComparesBits(bits) => {
                let low = |count: u64| count & ((1 << bits) - 1);
                Some(prev.counts().zip(value_ts.counts()).all(|(a, b)| low(a) <= low(b)))
            }
            _ => None,
        };
        match answers_now {
            Some(true) => query.prev = Timestamp::zero(prev.len()),
            Some(false) => return drop(step.state.causal.waiting.insert(id, query)),
            None => {}
        }

        let WaitingQuery { prev, query } = query;
        let asked = prev.clone();
        step.run(Input::Message(Sender::FrontEnd(id.client), Message::Query { id, prev, query }));
        if self == Self::DropsWaitingQueries {
            step.state.causal.waiting.clear();
        }
        if self == Self::AnswersWithOwnEntry
            && let Some((_, Message::QueryReply { ts, .. })) = step.fx.sends.last_mut()
        {
            *ts = asked.with(step.node.id, step.state.durable.count_of(step.node.id));
        }
    }

    fn on_gossip<S: Service>(self, step: &mut Step<'_, S>, from: ReplicaId, mut gossip: Gossip<S>) {
        let replica_ts = step.replica().replica_ts().clone();
        let is_known =
            |record: &Arc<LogRecord<S>>| record.key().seq <= replica_ts.get(record.origin);

        match self {
            Self::NeverAcknowledges => gossip.asks = false,
            Self::NeverLearns => gossip.complete = false,
            Self::LearnsFromFragment => gossip.complete = true,
            Self::TakesOnlyNewer => gossip.log.retain(|record| record.ts.covers(&replica_ts)),
            Self::MergesTimestampFirst => step.count_as_received(&gossip.ts),
            Self::CountsOmittedRecords => {
                causal::ReplicaManager::merge_log(&mut step.state.durable.causal, &gossip, step.fx);
                step.count_as_received(&gossip.ts);
            }
            Self::TakesKnownRecords | Self::TakesBeyondGap => {
                let takes_known = self == Self::TakesKnownRecords;
                let records: Vec<_> =
                    gossip.log.iter().filter(|r| is_known(r) == takes_known).cloned().collect();
                let mut counted = replica_ts.clone();
                for record in &records {
                    counted.set(record.origin, record.key().seq.max(counted.get(record.origin)));
                }
                if !records.is_empty() {
                    step.commit(Change::Log { replica_ts: counted, records });
                }
            }
            _ => {}
        }
        let Gossip { complete, ts, .. } = gossip.clone();

        step.run(Input::Message(Sender::Replica(from), Message::Gossip(gossip)));

        let is_covered = step.replica().replica_ts().covers(&ts);
        match (self, step.state.causal.timestamp_table.get_mut(from.index())) {
            (Self::LearnsAcrossGap, Some(row)) if complete => row.merge(&ts),
            (Self::OverwritesRow, Some(row)) if complete && is_covered => *row = ts,
            (Self::DropsSecondRecord, _) => {
                for mut change in step.undo_journal() {
                    if let Change::Log { records, .. } = &mut change {
                        records.retain(|record| !step.replica().has_executed(record.update.id));
                    }
                    step.commit(change);
                }
            }
            _ => {}
        }
    }

    /// Changes the gossip that the step has sent.
    fn tamper_with_gossip<S: Service>(self, step: &mut Step<'_, S>, is_pull: bool) {
        for (to, message) in &mut step.fx.sends {
            let (Destination::Replica(to), Message::Gossip(gossip)) = (to, message) else {
                continue;
            };
            let known = &mut step.state.causal.timestamp_table[to.index()];
            match self {
                Self::SendsOnlyNewer => gossip.log.retain(|record| record.ts > *known),
                Self::SendsOneRecord => gossip.log.dedup_by_key(|record| record.origin),
                Self::SendsOnlyOwn => gossip.log.retain(|record| record.origin == step.node.id),
                Self::AssumesArrival if !is_pull => known.merge(&gossip.ts),
                _ => {}
            }
        }
    }

    /// Discards more or fewer records than the real handler did.
    fn tamper_with_discards<S: Service>(self, step: &mut Step<'_, S>) {
        if let Self::DiscardsAtOnce | Self::DiscardsWithQuorum = self {
            let mut upto = step.replica().replica_ts().clone();
            if self == Self::DiscardsWithQuorum {
                let members = step.node.members(step.replica()).members();
                for peer in members.filter(|peer| *peer != step.node.id).skip(1) {
                    upto.meet(&step.state.causal.timestamp_table[peer.index()]);
                }
            }
            if !step.replica().everywhere().covers(&upto) {
                step.commit(Change::Discard { upto });
            }
        }

        let (Self::StopsAtBlocked
        | Self::KeepsLateRecord
        | Self::DiscardsInPairs
        | Self::NeverDiscards) = self
        else {
            return;
        };
        for mut change in step.undo_journal() {
            if let Change::Discard { upto } = &mut change {
                match (self, step.replica().pending().next()) {
                    (Self::StopsAtBlocked, Some(record)) => {
                        upto.set(record.origin, upto.get(record.origin).min(record.key().seq - 1));
                    }
                    (Self::DiscardsInPairs, _) => *upto = upto.counts().map(|n| n & !1).collect(),
                    _ => {}
                }
                if self == Self::NeverDiscards || step.replica().everywhere().covers(upto) {
                    continue;
                }
            }
            step.commit(change);
        }
    }
}

fn merged(a: &Timestamp, b: &Timestamp) -> Timestamp {
    let mut both = a.clone();
    both.merge(b);
    both
}
