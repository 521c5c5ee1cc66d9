//! Checks each step of a replica against an independent description of what it should do. A check sees only
//! one step: the states before and after it, the input and the effects. Each predicate's comment states the
//! rule that it checks.
//!
//! This module covers requests, gossip and garbage collection, and `consensus_step.rs` covers consensus. A
//! *partner* is a peer to which the replica gossips without being asked. A *pull* asks a peer for missing
//! records. A record is *blocked* until its dependencies are applied. Gossip is *complete* if it is a whole
//! message or the last fragment of one.

use super::{
    Rule,
    consensus_step::{ConsensusStep, barrier, is_known},
    violation,
};
use crate::application::{Application, Value};
use chinwag_proto::{
    Destination, Effects, Event, Gossip, Message, Refusal, Sender, Timer,
    causal::{LogRecord, RecordKey, ReplicaId, RequestId, Timestamp, Update},
    node::{Change, Input, ReplicaNode, ReplicaState},
    service::{AppliedUpdate, Order, Service},
};
use std::{collections::BTreeSet, sync::Arc};

type State = ReplicaState<Application>;

/// One step of a replica.
#[derive(Clone, Copy)]
pub struct ReplicaStep<'a> {
    /// The replica.
    pub node: &'a ReplicaNode,
    /// The state before the step.
    pub before: &'a State,
    /// The input.
    pub input: &'a Input<Application>,
    /// The state after the step.
    pub after: &'a State,
    /// The effects.
    pub fx: &'a Effects<Application>,
}

impl ReplicaStep<'_> {
    /// Checks the step against each rule.
    pub(super) fn check(&self) -> impl Iterator<Item = Rule> + use<> {
        let rules = [
            (
                self.replies_correctly(),
                violation::REPLIED,
                "does not give a request the reply or refusal that is due, or gives one that is \
                 not",
            ),
            (
                self.keeps_queries(),
                violation::REPLIED,
                "drops a blocked query without answering it",
            ),
            (
                self.gives_up_requests(),
                violation::REPLIED,
                "could not drop a waiting request without affecting something else",
            ),
            (
                self.is_well_formed(),
                violation::MALFORMED,
                "has a log, tables and timestamps that contradict each other",
            ),
            (
                self.computes_its_value(),
                violation::MALFORMED,
                "has a value that does not result from the updates that it has applied",
            ),
            (
                self.journals_only_changes(),
                violation::JOURNALLED_TWICE,
                "writes to its journal although nothing has changed",
            ),
            (
                self.gossips_for_a_reason(),
                violation::GOSSIP,
                "misjudges whether it owes a peer gossip",
            ),
            (
                self.remembers_claims(),
                violation::GOSSIP,
                "remembers the wrong timestamp from the gossip of a peer",
            ),
            (
                self.gossip_is_exact(),
                violation::GOSSIP,
                "sends gossip that does not match what it has and what the receiver may lack",
            ),
            (
                self.keeps_limits(),
                violation::LIMIT,
                "lets more requests wait than its limits allow",
            ),
            (
                self.accepts_gossip(),
                violation::GOSSIP_ACCEPTED,
                "does not update its log, its timestamp table or its acknowledgements as gossip \
                 demands",
            ),
            (
                self.reports_loss(),
                violation::LOSS,
                "misjudges whether a message counts more of its own updates than it has, which \
                 means lost state",
            ),
            (
                self.expects_known_records(),
                violation::STATE_LOST,
                "would not notice that a peer has lost records which it has confirmed",
            ),
            (
                self.pulls_missing_updates(),
                violation::PULL,
                "does not pull exactly the dependency that it lacks, or does not answer a pull",
            ),
            (
                self.sends_full_batches(),
                violation::BATCH,
                "does not gossip to its partners exactly when an update fills a batch",
            ),
            (
                self.discards_all_it_can(),
                violation::COLLECTED,
                "does not discard the applied records that every replica is known to have as it \
                 should",
            ),
            (
                self.timers_run(),
                violation::TIMERS,
                "stops a timer, or does not start its gossip timer again",
            ),
            (
                self.consensus_timer_runs(),
                violation::CONSENSUS_TIMER,
                "waits for consensus without starting the timer that would end this wait",
            ),
        ];
        rules.into_iter().chain(ConsensusStep::check(self))
    }

    fn peers(&self) -> impl Iterator<Item = ReplicaId> + use<> {
        let me = self.node.id;
        self.node.membership.members().filter(move |peer| *peer != me)
    }

    /// Returns whether the replica has its own entry in timestamps, which a read replica lacks.
    fn has_entry(&self) -> bool {
        self.node.membership.has_entry(self.node.id)
    }

    /// Returns whether the timestamp counts more updates of this replica than the replica has.
    pub(super) fn reveals_loss(&self, ts: &Timestamp) -> bool {
        self.has_entry() && ts.get(self.node.id) > self.before.durable.count_of(self.node.id)
    }

    /// Returns the reason for which a new update must be refused, or `None` if it must be accepted.
    fn refusal(&self, update: &Update<Application>) -> Option<Refusal> {
        let replica = &self.before.durable;
        let waits = !replica.value_ts().covers(&update.prev);
        if !self.has_entry() {
            Some(Refusal::ReadOnly)
        } else if self.reveals_loss(&update.prev) {
            Some(Refusal::MissingDependency)
        } else if waits && replica.pending_count() >= self.node.limits.pending_updates {
            Some(Refusal::Overloaded)
        } else {
            None
        }
    }

    /// A replica replies to every update, even to a duplicate, and answers every query whose dependencies it
    /// has applied. It refuses a request only for the expected reason.
    fn replies_correctly(&self) -> bool {
        // For each response to a request: whether it goes to the right client, and the reason of a refusal.
        let replies = |id: RequestId| {
            self.fx.sends.iter().filter_map(move |(to, message)| match message {
                Message::UpdateReply { id: other, .. } | Message::QueryReply { id: other, .. }
                    if *other == id =>
                {
                    Some((*to == Destination::FrontEnd(id.client), None))
                }
                Message::Refused { id: other, reason } if *other == id => {
                    Some((*to == Destination::FrontEnd(id.client), Some(*reason)))
                }
                _ => None,
            })
        };

        match self.input {
            // `consensus_step.rs` checks the replies to ordered updates.
            Input::Message(_, Message::Update(update))
                if Application::order(&update.op) != Order::Causal =>
            {
                true
            }
            Input::Message(Sender::FrontEnd(_), Message::Update(update)) => {
                let known = self.before.durable.known(update.id);
                let expected = if (known.executed || known.waiting) && !self.node.is_read_replica()
                {
                    None
                } else {
                    self.refusal(update)
                };
                known.finished || replies(update.id).eq([(true, expected)])
            }
            Input::Message(Sender::FrontEnd(_), Message::Query { id, prev, .. }) => {
                let waiting = &self.before.causal.waiting;
                let is_full = waiting.len() >= self.node.limits.waiting_queries;
                if self.before.durable.value_ts().covers(prev) {
                    replies(*id).eq([(true, None)])
                } else if is_full && !waiting.contains_key(id) {
                    replies(*id).eq([(true, Some(Refusal::Overloaded))])
                } else {
                    replies(*id).next().is_none() && self.after.causal.waiting.contains_key(id)
                }
            }
            _ => true,
        }
    }

    /// A replica keeps a blocked query until it is answered.
    fn keeps_queries(&self) -> bool {
        let is_answered = |id: &RequestId| {
            let mut sent = self.fx.sends.iter();
            sent.any(
                |(_, message)| matches!(message, Message::QueryReply { id: other, .. } if other == id),
            )
        };

        let mut blocked = self.before.causal.waiting.keys();
        blocked.all(|id| self.after.causal.waiting.contains_key(id) || is_answered(id))
    }

    /// The state is consistent, and its counters and indexes agree with the data that they describe.
    fn is_well_formed(&self) -> bool {
        let replica = &self.after.durable;
        replica.is_sound()
            && replica.pending_count() == replica.pending().count()
            && replica.executed().all(|(id, _)| replica.executed_in(id..=id).eq([id]))
            && replica.recently_executed_count() == replica.executed().count()
            && replica.log().map(|record| record.update.id.client).all(|client| {
                let blocked = replica.pending().filter(|r| r.update.id.client == client);
                replica.pending_from(client).count() == blocked.count()
                    && replica.watermarks().any(|mark| mark == (client, replica.finished(client)))
            })
    }

    /// If a peer restarts, this replica expects it to have the records that it has acknowledged or created.
    fn expects_known_records(&self) -> bool {
        self.peers().all(|peer| {
            let expected = self.after.expected_at(peer);
            expected.covers(&self.after.causal.timestamp_table[peer.index()])
                && expected.get(peer) >= self.after.durable.count_of(peer)
        })
    }

    /// A step without a durable change writes nothing, because each entry of the journal costs a sync.
    fn journals_only_changes(&self) -> bool {
        self.fx.journal.is_empty() || self.before.durable != self.after.durable
    }

    /// The runtime can drop a waiting request without affecting anything else. Requests have no deadlines in
    /// a model, so the check tries this on a clone of the state.
    fn gives_up_requests(&self) -> bool {
        let State { causal, consensus, .. } = self.after;
        causal.waiting.keys().chain(consensus.requests.keys()).all(|id| {
            let mut expected = self.after.clone();
            expected.causal.waiting.remove(id);
            expected.consensus.requests.remove(id);

            let mut state = self.after.clone();
            state.give_up(*id)
                && !state.give_up(*id)
                && state == expected
                && self.ends_barrier(state, *id)
        })
    }

    /// A leader that has dropped an immediate update stops preparing it at its next timeout, at the latest.
    fn ends_barrier(&self, mut state: State, id: RequestId) -> bool {
        let prepares = |state: &State| barrier(state).is_some_and(|barrier| barrier.id == id);
        if prepares(&state) {
            self.node.handle(&mut state, Input::Timer(Timer::Order), &mut Effects::default());
        }
        !prepares(&state)
    }

    /// Returns whether a peer must get gossip although it has not asked for an acknowledgement.
    fn has_news(&self, state: &State, to: ReplicaId) -> bool {
        // With an empty log the replica may stay silent, because a peer that needs its timestamp asks for it.
        let is_needed = state.durable.log_len() > 0 || self.node.should_gossip(state, to);
        self.node.partners.contains(&to) && is_needed && self.is_unconfirmed(state, to)
    }

    /// Returns whether `to` may lack a record. If this replica relays between its peers, returns whether any
    /// peer may lack one.
    fn is_unconfirmed(&self, state: &State, to: ReplicaId) -> bool {
        let lacks = |peer: ReplicaId| {
            !state.causal.timestamp_table[peer.index()].covers(state.durable.replica_ts())
        };
        lacks(to) || self.node.relays && self.peers().any(lacks)
    }

    /// The gossip timer sends a message if and only if there is news or an acknowledgement is owed. A replica
    /// owes one from the moment when a peer asks for it until its next gossip to that peer.
    fn gossips_for_a_reason(&self) -> bool {
        let Self { before, after, .. } = *self;
        let has_reason = |state: &State, to: ReplicaId| {
            state.causal.pending_acks[to.index()] || self.has_news(state, to)
        };

        let sends_if_due = match self.input {
            Input::Timer(Timer::Gossip { to }) => {
                let receivers = self.gossip().map(|(to, _)| to);
                receivers.eq(has_reason(before, *to).then_some(*to))
                    && !after.causal.pending_acks[to.index()]
            }
            _ => true,
        };

        sends_if_due
            && self.peers().all(|peer| {
                let asks = self.accepted_gossip().is_some_and(|(from, g)| from == peer && g.asks);
                let is_answered = self.gossip().any(|(to, _)| to == peer);
                let is_owed = before.causal.pending_acks[peer.index()];
                self.node.should_gossip(after, peer) == has_reason(after, peer)
                    && (is_owed || asks || !after.causal.pending_acks[peer.index()])
                    && (!is_owed || is_answered || has_reason(after, peer))
            })
    }

    /// If complete gossip claims records that this replica lacks, its timestamp cannot enter the timestamp
    /// table. A replica whose own log is too long for one message remembers that timestamp in `claimed`
    /// instead, because both sides would otherwise retransmit the start of their logs forever.
    fn remembers_claims(&self) -> bool {
        let mut claimed = self.before.claimed.clone();
        let limits = self.node.limits;
        // A model that limits the size of gossip sets the limit to one byte, which no record fits into.
        let room = if limits.gossip_bytes == 1 { 0 } else { limits.gossip_records };
        let is_long = self.after.durable.log_len() > room;

        if let Some((from, gossip)) = self.accepted_gossip() {
            if self.after.durable.replica_ts().covers(&gossip.ts) {
                claimed.remove(&from);
            } else if gossip.complete && is_long {
                claimed.insert(from, gossip.ts.clone());
            }
        }

        self.after.claimed == claimed
    }

    /// Returns the records that were in the log before the step, and those that the step has added.
    fn records(&self) -> impl Iterator<Item = Arc<LogRecord<Application>>> {
        let added = self.fx.journal.iter().flat_map(|change| match change {
            Change::Log { records, .. } => records.as_slice(),
            _ => &[],
        });
        self.before.durable.log().chain(added.cloned())
    }

    /// Applying this step's operations to the old value, each with the dependencies and timestamp of its
    /// record, gives the new value. The check is skipped if an update has several records.
    fn computes_its_value(&self) -> bool {
        let old = self.before.durable.value();
        let new = self.after.durable.value();
        let was_applied = |r: &Arc<LogRecord<_>>| {
            self.before.durable.record(r.key()).is_some()
                && self.before.durable.pending().all(|waiting| waiting.key() != r.key())
        };
        let records: Vec<_> = self.records().filter(|r| !was_applied(r)).collect();

        let mut ids = BTreeSet::new();
        let was_executed = |id| self.before.durable.known(id).executed;
        if records.iter().any(|r| was_executed(r.update.id) || !ids.insert(r.update.id)) {
            return true;
        }

        let mut value = old.clone();
        for tag in new.order.iter().skip(old.order.len()) {
            let Some(record) = records.iter().find(|r| r.update.op.tag == *tag) else {
                return false;
            };
            let Update { id, prev, op, .. } = &record.update;
            value.apply(AppliedUpdate {
                op,
                id: *id,
                prev,
                ts: &record.ts,
                time_ms: record.update.time_ms,
            });
        }

        // `Service::settled` changes this value too, and has properties of its own.
        value == *new || matches!(new.value, Value::Settled(_))
    }

    /// Client requests do not exceed the limits. Updates from gossip were checked by another replica.
    fn keeps_limits(&self) -> bool {
        let old = self.before;
        let new = self.after;
        let limits = self.node.limits;
        let pending = new.durable.pending_count();
        let from_client = matches!(self.input, Input::Message(Sender::FrontEnd(_), _));
        let ordered = new.consensus.requests.len();

        ordered <= limits.pending_updates.max(old.consensus.requests.len())
            && new.causal.waiting.len() <= limits.waiting_queries.max(old.causal.waiting.len())
            && (!from_client || pending <= limits.pending_updates.max(old.durable.pending_count()))
    }

    fn gossip(&self) -> impl Iterator<Item = (ReplicaId, &Gossip<Application>)> {
        self.fx.sends.iter().filter_map(|(to, message)| match (to, message) {
            (Destination::Replica(to), Message::Gossip(gossip)) => Some((*to, gossip)),
            _ => None,
        })
    }

    /// Gossip carries exactly the records that its receiver is not known to hold, or the first of them if
    /// there are too many. It has the sender's replica timestamp, and asks for an acknowledgement until the
    /// receiver is known to have caught up.
    fn gossip_is_exact(&self) -> bool {
        let replica = &self.after.durable;
        let limits = self.node.limits;
        let held = replica.replica_ts();

        self.gossip().all(|(to, gossip)| {
            let (known, max) = match self.input {
                Input::Message(_, Message::Pull { replica_ts }) => {
                    (replica_ts, limits.answer_records)
                }
                _ => (&self.before.causal.timestamp_table[to.index()], limits.gossip_records),
            };
            let mut known = known.clone();
            if !matches!(self.input, Input::Message(_, Message::Pull { .. }))
                && let Some(claimed) = self.before.claimed.get(&to)
            {
                known.merge(claimed);
            }
            known.merge(replica.discarded());

            let lacking = replica.log().filter(|r| r.key().seq > known.get(r.origin)).count();
            let max = if limits.gossip_bytes == 1 { 1 } else { max };
            let keys: BTreeSet<_> = gossip.log.iter().map(|r| r.key()).collect();
            let leaves_no_gap = keys.iter().all(|key| {
                let previous = RecordKey { seq: key.seq - 1, ..*key };
                key.seq > known.get(key.origin)
                    && (previous.seq <= known.get(key.origin) || keys.contains(&previous))
            });
            let table =
                if self.node.relays { self.after.causal.timestamp_table.as_slice() } else { &[] };

            leaves_no_gap
                && keys.len() == gossip.log.len()
                && keys.len() == lacking.min(max)
                && gossip.complete
                && gossip.ts == *held
                && gossip.configuration.is_founding()
                && gossip.asks == self.is_unconfirmed(self.after, to)
                && gossip.table == table
        })
    }

    /// Returns the gossip that this step receives, unless it shows that this replica has lost state.
    fn accepted_gossip(&self) -> Option<(ReplicaId, &Gossip<Application>)> {
        match self.input {
            Input::Message(Sender::Replica(from), Message::Gossip(gossip))
                if !self.reveals_loss(&gossip.ts) =>
            {
                Some((*from, gossip))
            }
            _ => None,
        }
    }

    /// The replica accepts each origin's records up to the first missing one. If the message is complete and
    /// nothing is missing, it also updates its timestamp table. It remembers a request for an
    /// acknowledgement.
    fn accepts_gossip(&self) -> bool {
        let Some((from, gossip)) = self.accepted_gossip() else {
            return self.after.causal.timestamp_table == self.before.causal.timestamp_table;
        };

        let mut reached = self.before.durable.replica_ts().clone();
        for record in &gossip.log {
            if record.key().seq == reached.get(record.origin) + 1 {
                reached.set(record.origin, record.key().seq);
            }
        }

        let mut table = self.before.causal.timestamp_table.clone();
        if gossip.complete && reached.covers(&gossip.ts) {
            table[from.index()].merge(&gossip.ts);
            for (known, reported) in table.iter_mut().zip(&gossip.table) {
                known.merge(reported);
            }
        }

        let known = &self.before.causal.timestamp_table[from.index()];
        let is_old = known.covers(&gossip.ts) && *known != gossip.ts;
        let answers = !gossip.asks || is_old || self.node.should_gossip(self.after, from);
        // Each change of the journal costs a sync.
        let is_empty = |change: &Change<_>| match change {
            Change::Log { records, .. } => records.is_empty(),
            _ => false,
        };

        !self.fx.journal.iter().any(is_empty)
            && *self.after.durable.replica_ts() == reached
            && self.after.causal.timestamp_table == table
            && answers
    }

    /// If a message refers to more of this replica's updates than the replica has, the replica has lost
    /// state. It must report the loss and ignore the message.
    fn reports_loss(&self) -> bool {
        let shows_loss = match self.input {
            Input::Message(Sender::Replica(_), Message::Gossip(gossip)) => {
                self.reveals_loss(&gossip.ts)
            }
            Input::Message(Sender::FrontEnd(_), Message::Update(update)) => {
                !is_known(self.before, update.id) && self.reveals_loss(&update.prev)
            }
            _ => false,
        };

        let own = self.before.durable.count_of(self.node.id);
        let is_reported = self.fx.events.iter().any(|event| {
            matches!(event, Event::StateLost { known, remembered } if *remembered == own && *known > own)
        });
        shows_loss == is_reported && (!shows_loss || self.before == self.after)
    }

    /// A replica pulls the first missing dependency of a request from its origin, and answers its peers'
    /// pulls.
    fn pulls_missing_updates(&self) -> bool {
        // Consensus causes further pulls, which `consensus_step.rs` checks.
        let is_consensus = matches!(self.input, Input::Message(_, Message::Consensus(_)));
        if is_consensus
            || self.after.consensus.deferred_proposal.is_some()
            || self.after.durable.acceptor().view.round > 0
        {
            return true;
        }

        let held = self.before.durable.replica_ts();
        let lacks = |prev: &Timestamp| {
            let missing = prev.entries().find(|(k, count)| *count > held.get(*k)).map(|(k, _)| k);
            missing.filter(|k| {
                self.node.pulls
                    && !self.node.is_read_replica()
                    && self.peers().any(|peer| peer == *k)
            })
        };
        let expected = match self.input {
            Input::Message(_, Message::Update(update)) if self.makes_record() => {
                lacks(&update.prev)
            }
            Input::Message(_, Message::Query { id, prev, .. })
                if self.after.causal.waiting.contains_key(id) =>
            {
                lacks(prev)
            }
            _ => None,
        };

        let pulls = self.fx.sends.iter().filter_map(|(to, message)| match message {
            Message::Pull { replica_ts } => Some((*to, replica_ts)),
            _ => None,
        });

        let held = self.after.durable.replica_ts();
        let is_answered = match self.input {
            Input::Message(Sender::Replica(from), Message::Pull { replica_ts }) => {
                let answers = self.gossip().map(|(to, _)| to);
                answers.eq((!replica_ts.covers(held)).then_some(*from))
            }
            _ => true,
        };

        is_answered && pulls.eq(expected.map(|origin| (Destination::Replica(origin), held)))
    }

    /// Returns whether this step creates a record for a client's update.
    fn makes_record(&self) -> bool {
        let count = |state: &State| state.durable.count_of(self.node.id);
        matches!(self.input, Input::Message(Sender::FrontEnd(_), _))
            && count(self.after) > count(self.before)
    }

    /// When an update fills a batch, the replica gossips immediately to every partner that is not far behind.
    fn sends_full_batches(&self) -> bool {
        let Input::Message(Sender::FrontEnd(_), Message::Update(_)) = self.input else {
            return true;
        };

        let unsent =
            self.before.causal.unsent + u32::from(self.makes_record() && self.node.batch > 0);
        let is_full = self.node.batch > 0 && unsent >= self.node.batch;

        let to: Vec<_> = self.gossip().map(|(to, _)| to).collect();
        if is_full {
            let is_near = |peer: &&ReplicaId| {
                let known = &self.after.causal.timestamp_table[peer.index()];
                let replica_ts = self.after.durable.replica_ts().entries();
                let lag: u64 =
                    replica_ts.map(|(origin, n)| n.saturating_sub(known.get(origin))).sum();
                lag <= self.node.limits.batch_lag
            };
            to.iter().eq(self.node.partners.iter().filter(is_near)) && self.after.causal.unsent == 0
        } else {
            to.is_empty() && self.after.causal.unsent == unsent
        }
    }

    /// A record stays in the log only if it is blocked or a peer may lack it. If the model limits garbage
    /// collection, each journal entry discards at most one record, and the gossip timer continues the work.
    fn discards_all_it_can(&self) -> bool {
        let replica = &self.after.durable;
        if limits_discards(self.node) {
            let count = |state: &State| state.durable.discarded().counts().sum::<u64>();
            let changes = self.fx.journal.iter().filter(|c| matches!(c, Change::Discard { .. }));
            let discarded = count(self.after) - count(self.before);
            if discarded > 0 || !matches!(self.input, Input::Timer(Timer::Gossip { .. })) {
                return discarded <= changes.count() as u64;
            }
        }

        replica.log().map(|record| record.key()).all(|key| {
            let lacks = |peer: ReplicaId| {
                self.after.causal.timestamp_table[peer.index()].get(key.origin) < key.seq
                    && replica.discarded().get(key.origin) < key.seq
            };
            replica.pending().any(|r| r.key() == key) || self.peers().any(lacks)
        })
    }

    /// The timer for gossip to a peer is started again when it fires, and never stopped.
    fn timers_run(&self) -> bool {
        let restarts = match self.input {
            Input::Timer(timer @ Timer::Gossip { .. }) => self.fx.start_timers.contains(timer),
            _ => true,
        };
        restarts && self.fx.cancel_timers.is_empty()
    }

    /// A step starts the consensus timer if the replica begins to wait for consensus, or still waits after a
    /// timeout.
    fn consensus_timer_runs(&self) -> bool {
        let has_fired = *self.input == Input::Timer(Timer::Order);
        let still_runs = self.node.awaits_order(self.before) && !has_fired;
        still_runs || starts_consensus_timer(self.node, self.after, self.fx)
    }
}

/// Returns whether garbage collection is limited to one record for each journal entry.
pub(super) fn limits_discards(node: &ReplicaNode) -> bool {
    node.limits.discard_records == 1 || node.limits.discard_bytes == 1
}

/// Returns whether the effects start the consensus timer, or the state does not need it.
fn starts_consensus_timer(node: &ReplicaNode, state: &State, fx: &Effects<Application>) -> bool {
    !node.awaits_order(state) || fx.start_timers.contains(&Timer::Order)
}

/// Checks that a starting replica starts a gossip timer for every peer, and the consensus timer if a round is
/// unfinished. Returns the violation's bit, or 0.
pub fn check_start_timers(node: &ReplicaNode, state: &State, fx: &Effects<Application>) -> u64 {
    if !starts_consensus_timer(node, state, fx) {
        return violation::CONSENSUS_TIMER;
    }

    let mut peers = node.members(&state.durable).members().filter(|peer| *peer != node.id);
    if peers.all(|to| fx.start_timers.contains(&Timer::Gossip { to })) {
        0
    } else {
        violation::TIMERS
    }
}
