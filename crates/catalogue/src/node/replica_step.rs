//! The step properties of a replica. Each uses only one step: the state before and
//! after it, the input and the effects.
//!
//! `ReplicaNode` keeps the ghost state for properties over time.

use super::{
    violation,
    vote_step::{VoteStep, barrier},
};
use crate::application::{Application, Value};
use chinwag_proto::{
    AppliedUpdate, Change, Destination, Effects, Event, Gossip, Input, LogRecord, ManagerState,
    Message, Order, RecordKey, Refusal, ReplicaId, ReplicaManager, RequestId, Sender, Service,
    Timer, Timestamp, Update,
};
use std::{collections::BTreeSet, sync::Arc};

type State = ManagerState<Application>;

/// One step of a replica.
#[derive(Clone, Copy)]
pub struct ReplicaStep<'a> {
    /// The replica.
    pub node: &'a ReplicaManager,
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
    /// The properties that the step breaks, as bits of [`broken`].
    pub fn check(&self) -> u64 {
        let invariants = [
            (self.replies_correctly() && self.keeps_queries(), violation::REPLIED),
            (self.is_well_formed() && self.computes_its_value(), violation::MALFORMED),
            (self.journals_only_changes(), violation::JOURNALLED_TWICE),
            (self.gives_up_requests(), violation::REPLIED),
            (self.gossips_for_a_reason() && self.remembers_claims(), violation::GOSSIP),
            (self.keeps_limits(), violation::LIMIT),
            (self.gossip_is_exact(), violation::GOSSIP),
            (self.accepts_gossip(), violation::GOSSIP_ACCEPTED),
            (self.reports_loss(), violation::LOSS),
            (self.expects_known_records(), violation::STATE_LOST),
            (self.pulls_missing_updates(), violation::PULL),
            (self.sends_full_batches(), violation::BATCH),
            (self.discards_all_it_can(), violation::COLLECTED),
            (self.timers_run(), violation::TIMERS),
            (self.vote_timer_runs(), violation::VOTE_TIMER),
        ];
        invariants
            .iter()
            .filter(|(holds, _)| !holds)
            .fold(VoteStep::check(self), |found, (_, invariant)| found | invariant)
    }

    fn peers(&self) -> impl Iterator<Item = ReplicaId> + use<> {
        let me = self.node.id;
        self.node.membership.members().filter(move |peer| *peer != me)
    }

    fn has_entry(&self) -> bool {
        self.node.membership.has_entry(self.node.id)
    }

    /// Returns whether the timestamp counts more updates of this replica than the replica has.
    pub(super) fn is_beyond(&self, ts: &Timestamp) -> bool {
        self.has_entry() && ts.get(self.node.id) > self.before.replica.count_of(self.node.id)
    }

    /// Why an update must be refused, if it must.
    fn refusal(&self, update: &Update<Application>) -> Option<Refusal> {
        let replica = &self.before.replica;
        let waits = !replica.value_ts().covers(&update.prev);
        if !self.has_entry() {
            Some(Refusal::ReadOnly)
        } else if self.is_beyond(&update.prev) {
            Some(Refusal::MissingDependency)
        } else if waits && replica.pending_count() >= self.node.limits.pending_updates {
            Some(Refusal::Overloaded)
        } else {
            None
        }
    }

    /// A replica replies to every update, also to one that it knows already, and answers every query that its
    /// value is new enough for. It refuses a request only for a reason.
    fn replies_correctly(&self) -> bool {
        let replies = |id: RequestId| {
            self.fx.sends.iter().filter_map(move |(to, message)| match message {
                Message::UpdateReply { id: of, .. } | Message::QueryReply { id: of, .. }
                    if *of == id =>
                {
                    Some((*to == Destination::FrontEnd(id.client), None))
                }
                Message::Refused { id: of, reason } if *of == id => {
                    Some((*to == Destination::FrontEnd(id.client), Some(*reason)))
                }
                _ => None,
            })
        };
        match self.input {
            // `vote_step.rs` checks the replies to ordered updates.
            Input::Message(_, Message::Update(update))
                if Application::order(&update.op) != Order::Causal =>
            {
                true
            }
            Input::Message(Sender::FrontEnd(_), Message::Update(update)) => {
                let known = self.before.replica.known(update.id);
                let expected = if (known.executed || known.waiting) && !self.node.is_reader() {
                    None
                } else {
                    self.refusal(update)
                };
                known.finished || replies(update.id).eq([(true, expected)])
            }
            Input::Message(Sender::FrontEnd(_), Message::Query { id, prev, .. }) => {
                let waiting = &self.before.causal.waiting;
                let is_full = waiting.len() >= self.node.limits.waiting_queries;
                if self.before.replica.value_ts().covers(prev) {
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
                |(_, message)| matches!(message, Message::QueryReply { id: of, .. } if of == id),
            )
        };
        self.before
            .causal
            .waiting
            .keys()
            .all(|id| self.after.causal.waiting.contains_key(id) || is_answered(id))
    }

    /// Is the state one that a replica can have, with its index of waiting updates?
    fn is_well_formed(&self) -> bool {
        let replica = &self.after.replica;
        replica.is_sound()
            && replica.pending_count() == replica.pending().count()
            && replica.executed().all(|(id, _)| replica.executed_in(id..=id).eq([id]))
            && replica.recently_executed_count() == replica.executed().count()
            && replica.log().map(|record| record.update.id.client).all(|client| {
                let blocked = replica.pending().filter(|r| r.update.id.client == client);
                replica.waiting_of(client).count() == blocked.count()
                    && replica.watermarks().any(|mark| mark == (client, replica.finished(client)))
            })
    }

    /// A starting peer must have the records that it has confirmed, and those that it has made itself.
    fn expects_known_records(&self) -> bool {
        self.peers().all(|peer| {
            let expected = self.after.expected_at(peer);
            expected.covers(&self.after.causal.timestamp_table[peer.index()])
                && expected.get(peer) >= self.after.replica.count_of(peer)
        })
    }

    /// A step without a durable change writes nothing, because each entry of the journal costs a sync.
    fn journals_only_changes(&self) -> bool {
        self.fx.journal.is_empty() || self.before.replica != self.after.replica
    }

    /// The runtime can drop each waiting request alone. No model has deadlines, so this is tried on a copy.
    fn gives_up_requests(&self) -> bool {
        let State { causal, sequencer, .. } = self.after;
        causal.waiting.keys().chain(sequencer.requests.keys()).all(|id| {
            let mut expected = self.after.clone();
            expected.causal.waiting.remove(id);
            expected.sequencer.requests.remove(id);
            let mut state = self.after.clone();
            state.give_up(*id)
                && !state.give_up(*id)
                && state == expected
                && self.ends_barrier(state, *id)
        })
    }

    /// A leader that has given up an immediate update prepares it no longer than until its next timeout.
    fn ends_barrier(&self, mut state: State, id: RequestId) -> bool {
        let prepares = |state: &State| barrier(state).is_some_and(|barrier| barrier.id == id);
        if prepares(&state) {
            self.node.handle(&mut state, Input::Timer(Timer::Order), &mut Effects::default());
        }
        !prepares(&state)
    }

    /// Returns whether a peer must get gossip although it has not asked for an acknowledgement.
    fn has_news(&self, state: &State, to: ReplicaId) -> bool {
        // Without records, silence is harmless too, because a peer that needs the timestamp asks for it.
        let is_needed = state.replica.log_len() > 0 || self.node.has_reason(state, to);
        self.node.partners.contains(&to) && is_needed && self.is_unconfirmed(state, to)
    }

    /// Returns whether this peer may lack a record. For a relaying replica, every peer counts.
    fn is_unconfirmed(&self, state: &State, to: ReplicaId) -> bool {
        let lacks = |peer: ReplicaId| {
            !state.causal.timestamp_table[peer.index()].covers(state.replica.replica_ts())
        };
        lacks(to) || self.node.relays && self.peers().any(lacks)
    }

    /// A timer sends gossip exactly if there is news or a requested acknowledgement. A replica owes an
    /// acknowledgement only after a request, and until its next gossip.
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
                self.node.has_reason(after, peer) == has_reason(after, peer)
                    && (is_owed || asks || !after.causal.pending_acks[peer.index()])
                    && (!is_owed || is_answered || has_reason(after, peer))
            })
    }

    /// While its log is too long for one message, a replica keeps the timestamp of complete gossip that it
    /// cannot learn from. Otherwise both sides would send the same first part forever.
    fn remembers_claims(&self) -> bool {
        let mut claimed = self.before.claimed.clone();
        let limits = self.node.limits;
        // A model that limits the bytes leaves room for no record.
        let room = if limits.gossip_bytes == 1 { 0 } else { limits.gossip_records };
        let is_long = self.after.replica.log_len() > room;
        if let Some((from, gossip)) = self.accepted_gossip() {
            if self.after.replica.replica_ts().covers(&gossip.ts) {
                claimed.remove(&from);
            } else if gossip.complete && is_long {
                claimed.insert(from, gossip.ts.clone());
            }
        }
        self.after.claimed == claimed
    }

    /// The records that were in the log before, or came in this step.
    fn records(&self) -> impl Iterator<Item = Arc<LogRecord<Application>>> {
        let came = self.fx.journal.iter().flat_map(|change| match change {
            Change::Log { records, .. } => records.as_slice(),
            _ => &[],
        });
        self.before.replica.log().chain(came.cloned())
    }

    /// The value comes from the one before by the operations that ran, each with the dependencies and the
    /// timestamp of its record. Not checked where an update has several records.
    fn computes_its_value(&self) -> bool {
        let was = self.before.replica.value();
        let is = self.after.replica.value();
        let has_run = |r: &Arc<LogRecord<_>>| {
            self.before.replica.record(r.key()).is_some()
                && self.before.replica.pending().all(|waiting| waiting.key() != r.key())
        };
        let records: Vec<_> = self.records().filter(|r| !has_run(r)).collect();
        let mut ids = BTreeSet::new();
        let is_known = |id| self.before.replica.known(id).executed;
        if records.iter().any(|r| is_known(r.update.id) || !ids.insert(r.update.id)) {
            return true;
        }
        let mut value = was.clone();
        for tag in is.order.iter().skip(was.order.len()) {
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
        value == *is || matches!(is.value, Value::Settled(_))
    }

    /// Client requests do not exceed the limits. Updates from gossip were checked by another replica.
    fn keeps_limits(&self) -> bool {
        let was = self.before;
        let is = self.after;
        let limits = self.node.limits;
        let pending = is.replica.pending_count();
        let from_client = matches!(self.input, Input::Message(Sender::FrontEnd(_), _));
        let ordered = is.sequencer.requests.len();
        ordered <= limits.pending_updates.max(was.sequencer.requests.len())
            && is.causal.waiting.len() <= limits.waiting_queries.max(was.causal.waiting.len())
            && (!from_client || pending <= limits.pending_updates.max(was.replica.pending_count()))
    }

    fn gossip(&self) -> impl Iterator<Item = (ReplicaId, &Gossip<Application>)> {
        self.fx.sends.iter().filter_map(|(to, message)| match (to, message) {
            (Destination::Replica(to), Message::Gossip(gossip)) => Some((*to, gossip)),
            _ => None,
        })
    }

    /// A message of gossip carries each record that its receiver is not known to hold, the first ones of them
    /// if there are too many, and no others. It claims all that the sender holds, and asks for an
    /// acknowledgement as long as the sender cannot know that the receiver holds as much.
    fn gossip_is_exact(&self) -> bool {
        let replica = &self.after.replica;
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
                && gossip.group.is_founding()
                && gossip.asks == self.is_unconfirmed(self.after, to)
                && gossip.table == table
        })
    }

    /// Gossip from a peer, unless it shows that state was lost.
    fn accepted_gossip(&self) -> Option<(ReplicaId, &Gossip<Application>)> {
        match self.input {
            Input::Message(Sender::Replica(from), Message::Gossip(gossip))
                if !self.is_beyond(&gossip.ts) =>
            {
                Some((*from, gossip))
            }
            _ => None,
        }
    }

    /// The replica accepts all records of gossip up to the first gap. A complete message without a gap also
    /// shows the updates that its sender and others have. Requested acknowledgements are sent.
    fn accepts_gossip(&self) -> bool {
        let Some((from, gossip)) = self.accepted_gossip() else {
            return self.after.causal.timestamp_table == self.before.causal.timestamp_table;
        };
        let mut reached = self.before.replica.replica_ts().clone();
        for record in &gossip.log {
            if record.key().seq == reached.get(record.origin) + 1 {
                reached.set(record.origin, record.key().seq);
            }
        }
        let mut table = self.before.causal.timestamp_table.clone();
        if gossip.complete && reached.covers(&gossip.ts) {
            table[from.index()].merge(&gossip.ts);
            for (known, said) in table.iter_mut().zip(&gossip.table) {
                known.merge(said);
            }
        }
        let known = &self.before.causal.timestamp_table[from.index()];
        let is_old = known.covers(&gossip.ts) && *known != gossip.ts;
        let answers = !gossip.asks || is_old || self.node.has_reason(self.after, from);
        // Each change of the journal costs a sync.
        let is_empty = |change: &Change<_>| match change {
            Change::Log { records, .. } => records.is_empty(),
            _ => false,
        };
        !self.fx.journal.iter().any(is_empty)
            && *self.after.replica.replica_ts() == reached
            && self.after.causal.timestamp_table == table
            && answers
    }

    /// A peer that knows more updates of this replica than the replica itself shows that the replica has
    /// lost data. The replica reports it and ignores the message.
    fn reports_loss(&self) -> bool {
        let known = |id| {
            let known = self.before.replica.known(id);
            known.finished || known.executed || known.waiting
        };
        let shows_loss = match self.input {
            Input::Message(Sender::Replica(_), Message::Gossip(gossip)) => {
                self.is_beyond(&gossip.ts)
            }
            Input::Message(Sender::FrontEnd(_), Message::Update(update)) => {
                !known(update.id) && self.is_beyond(&update.prev)
            }
            _ => false,
        };
        let own = self.before.replica.count_of(self.node.id);
        let is_reported = self.fx.events.iter().any(|event| {
            matches!(event, Event::StateLost { known, remembered } if *remembered == own && *known > own)
        });
        shows_loss == is_reported && (!shows_loss || self.before == self.after)
    }

    /// A replica requests the first missing dependency of a request from the replica that accepted it, and
    /// answers such requests.
    fn pulls_missing_updates(&self) -> bool {
        // The vote on ordered updates requests more: see `vote_step.rs`.
        let is_vote = matches!(self.input, Input::Message(_, Message::Sequencing(_)));
        if is_vote
            || self.after.sequencer.offered.is_some()
            || self.after.replica.votes().view.round > 0
        {
            return true;
        }
        let held = self.before.replica.replica_ts();
        let lacks = |prev: &Timestamp| {
            let missing = prev.entries().find(|(k, count)| *count > held.get(*k)).map(|(k, _)| k);
            missing.filter(|k| {
                self.node.pulls && !self.node.is_reader() && self.peers().any(|peer| peer == *k)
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
        let held = self.after.replica.replica_ts();
        let is_answered = match self.input {
            Input::Message(Sender::Replica(from), Message::Pull { replica_ts }) => {
                let answers = self.gossip().map(|(to, _)| to);
                answers.eq((!replica_ts.covers(held)).then_some(*from))
            }
            _ => true,
        };
        is_answered && pulls.eq(expected.map(|origin| (Destination::Replica(origin), held)))
    }

    /// Does this step record an update of a client?
    fn makes_record(&self) -> bool {
        let count = |state: &State| state.replica.count_of(self.node.id);
        matches!(self.input, Input::Message(Sender::FrontEnd(_), _))
            && count(self.after) > count(self.before)
    }

    /// The update that fills a batch sends it to every partner that is not far behind.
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
                let replica_ts = self.after.replica.replica_ts().entries();
                let lag: u64 =
                    replica_ts.map(|(origin, n)| n.saturating_sub(known.get(origin))).sum();
                lag <= self.node.limits.batch_lag
            };
            to.iter().eq(self.node.partners.iter().filter(is_near)) && self.after.causal.unsent == 0
        } else {
            to.is_empty() && self.after.causal.unsent == unsent
        }
    }

    /// Each record that is left in the log still waits here, or some peer is not known to hold it. If a
    /// model limits the discards, each change discards one record, and the timer for gossip continues.
    fn discards_all_it_can(&self) -> bool {
        let replica = &self.after.replica;
        if limits_discards(self.node) {
            let count = |state: &State| state.replica.discarded().counts().sum::<u64>();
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

    /// A step starts the timer of the vote if a wait for the vote begins, or goes on after a timeout.
    fn vote_timer_runs(&self) -> bool {
        let has_fired = *self.input == Input::Timer(Timer::Order);
        let still_runs = self.node.awaits_order(self.before) && !has_fired;
        still_runs || starts_vote_timer(self.node, self.after, self.fx)
    }
}

/// Returns whether the replica discards only one record with each change.
pub(super) fn limits_discards(node: &ReplicaManager) -> bool {
    node.limits.discard_records == 1 || node.limits.discard_bytes == 1
}

/// Returns whether the effects start the timer of the vote, if the state needs it.
fn starts_vote_timer(node: &ReplicaManager, state: &State, fx: &Effects<Application>) -> bool {
    !node.awaits_order(state) || fx.start_timers.contains(&Timer::Order)
}

/// Does a replica that starts begin to gossip to every peer, and to wait for an unfinished vote?
pub fn check_start_timers(node: &ReplicaManager, state: &State, fx: &Effects<Application>) -> u64 {
    if !starts_vote_timer(node, state, fx) {
        return violation::VOTE_TIMER;
    }
    let mut peers = node.members(&state.replica).members().filter(|peer| *peer != node.id);
    if peers.all(|to| fx.start_timers.contains(&Timer::Gossip { to })) {
        0
    } else {
        violation::TIMERS
    }
}
