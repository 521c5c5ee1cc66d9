//! Translates states, inputs and effects from Rust to Coq. Every comparison relies on this translation, and
//! `proofs/conformance/README.md` lists the differences between the two sides.

use crate::{
    coq::{self, Id, Output, Padded, Ts, Unordered},
    error::Mismatch,
    numbering::{Entries, Identifiers, Numbering},
};
use chinwag_proto::{
    Destination, Effects, Event, Gossip, Message, Refusal, Sender, Timer,
    causal::{ClientId, LogRecord, ReplicaId, RequestId, Serial, Timestamp, Update},
    membership::{
        ChangeRefusal, Configuration, ConfigurationAction, ConfigurationCommand, Gap, MemberState,
        Period, Timeline,
    },
    node::{Change, DurableState, Input, ReplicaNode, ReplicaState},
    ordered::{Ballot, ConsensusMessage, Phase, Proposal, View},
    service::{Hashable, Order, Timeout},
};
use std::{collections::BTreeSet, iter, rc::Rc, sync::Arc};

/// The result of a translation, which fails for a feature that the proved handlers do not have.
pub(crate) type Translated<T> = Result<T, Mismatch>;

const IMMEDIATE_UPDATES: Mismatch = Mismatch::Unproved("immediate updates");
const RESTORES: Mismatch = Mismatch::Unproved("restores");
const PANICS: Mismatch = Mismatch::Unproved("panics of the service");

/// The numbers of everything that occurs in one step.
pub(crate) struct Translator<S: Hashable> {
    pub ids: Identifiers,
    pub entries: Entries,
    /// The operations, each with the time of its update, which only the service reads.
    pub ops: Numbering<(S::Op, u64)>,
    pub values: Numbering<S>,
    pub answers: Numbering<S::Answer>,
    pub timeouts: Numbering<Vec<Timeout>>,
    /// The contents of messages between clients.
    pub bodies: Numbering<Vec<u8>>,
}

impl<S: Hashable> Translator<S> {
    /// Runs `translate` twice, because the numbers are final only after the first run has seen everything.
    pub fn run<T>(translate: impl Fn(&Self) -> Translated<T>) -> Translated<(Rc<Self>, T)> {
        let translator = Rc::new(Self {
            ids: Identifiers::default(),
            entries: Entries::default(),
            ops: Numbering::default(),
            values: Numbering::default(),
            answers: Numbering::default(),
            timeouts: Numbering::default(),
            bodies: Numbering::default(),
        });
        translate(&translator)?;
        let translated = translate(&translator)?;
        Ok((translator, translated))
    }

    // ---- inputs ----

    /// Translates an input. Returns `None` if the replica must treat it like a lost message.
    pub fn input(
        &self,
        node: &ReplicaNode,
        state: &ReplicaState<S>,
        input: &Input<S>,
    ) -> Translated<Option<coq::Input>> {
        let replica = &state.durable;
        Ok(Some(match input {
            Input::Message(Sender::FrontEnd(_), Message::Update(update)) => {
                coq::Input::Update(self.arriving_update(replica, update)?)
            }
            Input::Message(Sender::FrontEnd(_), Message::Query { id, prev, .. }) => {
                coq::Input::Query(self.id(*id, 0), self.ts(prev))
            }
            Input::Message(Sender::Replica(from), Message::Gossip(gossip)) => {
                coq::Input::Gossip(self.gossip(*from, gossip)?)
            }
            Input::Message(Sender::Replica(from), Message::Pull { replica_ts }) => {
                coq::Input::Pull(self.entries.entry(*from), self.ts(replica_ts))
            }
            Input::Message(Sender::Replica(from), Message::Consensus(message)) => match message {
                ConsensusMessage::Command(command)
                    if is_rejected(node, replica, *from, command) =>
                {
                    return Ok(None);
                }
                ConsensusMessage::Command(command) if *from == node.id => {
                    coq::Input::Submit(self.command(command))
                }
                ConsensusMessage::Forward(update) => {
                    let update = self.arriving_update(replica, update)?;
                    coq::Input::Consensus(
                        self.entries.entry(*from),
                        coq::Consensus::Forward(update),
                    )
                }
                _ => coq::Input::Consensus(self.entries.entry(*from), self.consensus(message)?),
            },
            Input::Timer(Timer::Gossip { to }) => coq::Input::GossipTimer(self.entries.entry(*to)),
            Input::Timer(Timer::Order) => coq::Input::ConsensusTimer,
            Input::Trim(wanted) => coq::Input::Trim(self.ts(wanted)),
            Input::Clock(elapsed_ms) => {
                // Coq does not measure time. A candidate measures as a leader does, but proposes no tick.
                let mut copy = state.clone();
                if let Phase::Leader { .. } = copy.consensus.phase {
                    copy.consensus.phase = Phase::Candidate { joined: [].into() };
                }
                node.on_clock(&mut copy, *elapsed_ms, &mut Effects::default());
                coq::Input::Clock(self.due(&copy).map(|(_, timeouts)| timeouts))
            }
            Input::Expiry(op) => match expiry(node, replica, op) {
                Some(update) => coq::Input::Update(self.update(&update)?),
                None => return Ok(None),
            },
            Input::Message(..)
            | Input::Timer(Timer::Retry { .. })
            | Input::Request(_)
            | Input::Cancel(_) => return Ok(None),
        }))
    }

    /// In Coq, the period is part of the identifier. So a copy of a known update gets the period under which
    /// the replica knows it.
    fn arriving_update(
        &self,
        replica: &DurableState<S>,
        update: &Update<S>,
    ) -> Translated<coq::Update> {
        if S::validate(&update.op).is_err() {
            return Err(Mismatch::Unproved("invalid operations"));
        }

        let blocked = replica.pending().find(|record| record.update.id == update.id);
        let executed = || {
            replica
                .kept_periods()
                .find(|period| tables_of(replica, *period).has_executed(update.id))
        };
        let known = blocked.map(|record| record.update.period).or_else(executed);
        self.update(&Update { period: known.unwrap_or(update.period), ..update.clone() })
    }

    // ---- states ----

    pub fn node(&self, node: &ReplicaNode, state: &ReplicaState<S>) -> Translated<coq::Node> {
        if !state.claimed.is_empty() {
            return Err(Mismatch::Unproved("limits for long logs"));
        }
        // Its host passes a read replica only the replies to its polls, and these never ask for gossip.
        if node.is_read_replica() && state.causal.pending_acks.contains(&true) {
            return Err(Mismatch::Unproved("gossip from read replicas"));
        }
        let ReplicaState { durable, causal, consensus, .. } = state;
        let epoch = durable.epoch();

        let role = match &consensus.phase {
            Phase::Follower => coq::Phase::Follower,
            Phase::Candidate { joined } => {
                let answers = joined
                    .iter()
                    .map(|(id, last)| Ok((self.entries.entry(*id), self.vote(last, epoch)?)));
                coq::Phase::Candidate(answers.collect::<Translated<_>>()?)
            }
            Phase::Leader { barrier: Some(_), .. } => return Err(IMMEDIATE_UPDATES),
            Phase::Leader { count, proposal, accepted_by, barrier: None } => {
                let accepted_by = accepted_by.iter().map(|id| self.entries.entry(*id)).collect();
                coq::Phase::Leader(*count, self.vote(proposal, epoch)?, accepted_by)
            }
        };
        let waiting =
            causal.waiting.iter().map(|(id, query)| (self.id(*id, 0), self.ts(&query.prev)));
        let requests = consensus.requests.values();
        let requests = requests.map(|request| Ok((self.update(&request.update)?, request.replies)));

        let mut disk = self.durable(node, durable)?;
        disk.data.table = self.table(&causal.timestamp_table);
        Ok(coq::Node {
            disk,
            waiting: waiting.collect(),
            pending_acks: Padded::new(causal.pending_acks.iter().copied()),
            unsent: causal.unsent.into(),
            confirmed: Padded::new(state.epoch_by_peer.iter().copied()),
            role,
            requests: requests.collect::<Translated<_>>()?,
            deferred: self.vote(&consensus.deferred_proposal, epoch)?,
            pending_command: consensus.command.as_ref().map(|c| self.command(c)),
            due: self.due(state),
        })
    }

    /// Translates a durable state. A read replica gets a name that no member can have.
    pub fn durable(
        &self,
        node: &ReplicaNode,
        replica: &DurableState<S>,
    ) -> Translated<coq::Durable> {
        if !replica.failures().is_empty() {
            return Err(PANICS);
        }

        // A model may start with entries that have no member, and without a configuration that says so.
        let mut configuration = node.configuration(replica).into_owned();
        let members = node.members(replica);
        for id in members.entries().filter(|id| !members.is_member(*id) && !members.is_lost(*id)) {
            configuration.entries[id.index()].state = MemberState::Free;
        }

        let acceptor = replica.acceptor();
        Ok(coq::Durable {
            own_name: (self.entries.entry(node.id), replica.member_epoch().generation.into()),
            started: !node.is_read_replica(),
            data: self.replica(replica)?,
            config: self.configuration(&configuration)?,
            leave_request: replica.leave_request().map(|c| self.command(c)),
            joined: self.view(acceptor.view, replica.epoch()),
            accepted: self.vote(&acceptor.accepted, replica.epoch())?,
            barrier: acceptor.barrier,
        })
    }

    fn replica(&self, replica: &DurableState<S>) -> Translated<coq::Replica> {
        let blocked_keys: BTreeSet<_> = replica.pending().map(|record| record.key()).collect();
        let (blocked, applied): (Vec<_>, Vec<_>) =
            replica.log().partition(|record| blocked_keys.contains(&record.key()));

        let mut executed = Vec::new();
        let mut watermarks = Vec::new();
        for period in replica.kept_periods() {
            let tables = tables_of(replica, period);
            executed.extend(tables.executed().map(|(id, ts)| (self.id(id, period), self.ts(&ts))));
            watermarks
                .extend(tables.watermarks().map(|(id, first)| self.ids.id(id, period, first)));
        }

        Ok(coq::Replica {
            replica_ts: self.ts(replica.replica_ts()),
            value_ts: self.ts(replica.value_ts()),
            value: self.values.number(replica.value()),
            blocked: Unordered::new(self.records(&blocked)?),
            applied: Unordered::new(self.records(&applied)?),
            executed: Unordered::new(executed),
            watermarks: Unordered::new(watermarks),
            everywhere: self.ts(replica.everywhere()),
            discarded: self.ts(replica.discarded()),
            table: Padded::default(),
            gaps: self.gaps(replica.gaps()),
            history: Vec::new(),
        })
    }

    fn due(&self, state: &ReplicaState<S>) -> Option<(u64, u64)> {
        let stopwatch = state.consensus.stopwatch.as_ref().filter(|own| !own.due.is_empty())?;
        Some((stopwatch.position, self.timeouts.number(&stopwatch.due)))
    }

    // ---- effects ----

    /// Translates the journal entries of a replica that was in this epoch before them.
    pub fn journal(&self, journal: &[Change<S>], mut epoch: u64) -> Translated<Vec<coq::Change>> {
        let change = |change: &Change<S>| {
            Ok(match change {
                Change::Log { replica_ts, records } => {
                    coq::Change::Logged(self.ts(replica_ts), self.records(records)?)
                }
                Change::Discard { upto } => coq::Change::Discarded(self.ts(upto)),
                Change::Trim { upto } => coq::Change::Trimmed(self.ts(upto)),
                Change::JoinView { view } => coq::Change::ViewJoined(self.view(*view, epoch)),
                Change::Accept { proposal } => {
                    coq::Change::ProposalAccepted(self.proposal(proposal, epoch)?)
                }
                Change::EnterEpoch { configuration, .. } => {
                    epoch = configuration.epoch;
                    coq::Change::EpochEntered(self.configuration(configuration)?)
                }
                Change::Leave { command } => coq::Change::LeaveRequested(self.command(command)),
                Change::PassGap { gap } => coq::Change::GapPassed(self.gap(gap)),
                Change::RaiseBarrier { .. } => return Err(IMMEDIATE_UPDATES),
            })
        };
        journal.iter().map(change).collect()
    }

    /// Translates the messages of a step, followed by its events. An identifier in a message to a client has
    /// the period 0, and an answer has the number of its result instead of a value.
    pub fn outputs(&self, me: ReplicaId, fx: &Effects<S>) -> Translated<Vec<Output>> {
        let sent = fx.sends.iter().map(|(to, message)| self.sent(me, *to, message));
        let events = fx.events.iter().map(|event| match event {
            Event::StateLost { known, remembered } => Ok(Output::StateLost(*known, *remembered)),
            Event::Panicked(_) => Err(PANICS),
            Event::Acknowledged { .. }
            | Event::Answered { .. }
            | Event::Told { .. }
            | Event::QueryRefused { .. } => Err(unexpected(format!("{event:?}"))),
        });
        sent.chain(events).collect()
    }

    fn sent(&self, me: ReplicaId, to: Destination, message: &Message<S>) -> Translated<Output> {
        let unexpected = || unexpected(format!("{message:?} to {to:?}"));
        Ok(match (to, message) {
            (Destination::FrontEnd(to), Message::UpdateReply { id, ts, .. }) if to == id.client => {
                Output::Reply(self.id(*id, 0), self.ts(ts))
            }
            (Destination::FrontEnd(to), Message::QueryReply { id, ts, answer })
                if to == id.client =>
            {
                Output::Answer(self.id(*id, 0), self.answers.number(answer), self.ts(ts))
            }
            (Destination::FrontEnd(to), Message::Refused { id, reason }) if to == id.client => {
                Output::Refusal(self.id(*id, 0), proved_refusal(*reason).ok_or_else(unexpected)?)
            }
            (Destination::Replica(to), Message::Gossip(gossip)) => {
                Output::SendGossip(self.entries.entry(to), self.gossip(me, gossip)?)
            }
            (Destination::Replica(to), Message::Pull { replica_ts }) => {
                Output::SendPull(self.entries.entry(to), self.ts(replica_ts))
            }
            (Destination::Replica(to), Message::Consensus(message)) => {
                Output::SendConsensus(self.entries.entry(to), self.consensus(message)?)
            }
            _ => return Err(unexpected()),
        })
    }

    // ---- messages between replicas ----

    pub fn gossip(&self, from: ReplicaId, gossip: &Gossip<S>) -> Translated<coq::Gossip> {
        let report = &gossip.configuration;
        if report.sender.timeline != Timeline::FIRST {
            return Err(RESTORES);
        }

        Ok(coq::Gossip {
            sender: (self.entries.entry(from), report.sender.generation.into()),
            epoch: report.sender.epoch,
            config: report.record.as_ref().map(|next| self.configuration(next)).transpose()?,
            trimmed: report.trimmed.as_ref().map(|ts| self.ts(ts)).unwrap_or_default(),
            log: self.records(&gossip.log)?,
            ts: self.ts(&gossip.ts),
            complete: gossip.complete,
            asks: gossip.asks,
            table: self.table(&gossip.table),
        })
    }

    fn consensus(&self, message: &ConsensusMessage<S>) -> Translated<coq::Consensus> {
        let epoch = message.epoch().unwrap_or(0);
        let paxos = match message {
            ConsensusMessage::Forward(update) => {
                return self.update(update).map(coq::Consensus::Forward);
            }
            ConsensusMessage::Command(command) => {
                return Ok(coq::Consensus::Command(self.command(command)));
            }
            ConsensusMessage::RaiseBarrier { .. } | ConsensusMessage::BarrierRaised { .. } => {
                return Err(IMMEDIATE_UPDATES);
            }
            ConsensusMessage::NewView { view } => coq::Paxos::NewView(self.view(*view, epoch)),
            ConsensusMessage::Joined { view, accepted } => {
                coq::Paxos::Joined(self.view(*view, epoch), self.vote(accepted, epoch)?)
            }
            ConsensusMessage::Propose(proposal) => {
                coq::Paxos::Propose(self.proposal(proposal, epoch)?)
            }
            ConsensusMessage::Accepted { ballot } => {
                coq::Paxos::Accepted(self.ballot(*ballot, epoch))
            }
            ConsensusMessage::Chosen { ballot } => coq::Paxos::Chosen(self.ballot(*ballot, epoch)),
        };
        Ok(coq::Consensus::Paxos(epoch, paxos))
    }

    /// Counts the round from the start of the epoch. A view of another epoch gets a round that Coq never has.
    fn view(&self, view: View, epoch: u64) -> coq::View {
        (
            view.round.wrapping_sub(View::first_in_epoch(epoch).round),
            self.entries.entry(view.leader),
        )
    }

    fn ballot(&self, ballot: Ballot, epoch: u64) -> coq::Ballot {
        (self.view(ballot.view, epoch), ballot.count)
    }

    fn proposal(&self, proposal: &Proposal<S>, epoch: u64) -> Translated<coq::Proposal> {
        let content = match &proposal.configuration {
            None => coq::Content::Records(self.records(&proposal.records)?),
            Some(next) if proposal.records.is_empty() => {
                coq::Content::NextConfiguration(self.configuration(next)?)
            }
            Some(_) => return Err(unexpected(format!("{proposal:?}"))),
        };
        Ok((self.ballot(proposal.ballot, epoch), content))
    }

    fn vote(
        &self,
        vote: &Option<Arc<Proposal<S>>>,
        epoch: u64,
    ) -> Translated<Option<coq::Proposal>> {
        vote.as_ref().map(|proposal| self.proposal(proposal, epoch)).transpose()
    }

    // ---- configurations ----

    fn configuration(&self, configuration: &Configuration) -> Translated<coq::Configuration> {
        let Configuration { epoch, changes, cut, entries, gaps, period, .. } = configuration;
        if configuration.timeline() != Timeline::FIRST {
            return Err(RESTORES);
        }

        self.entries.reserve(entries.len());
        let entries = entries.iter().map(|member| coq::Entry {
            owners: u64::from(member.generation) + 1,
            standing: match member.state {
                MemberState::Active => coq::EntryState::Active,
                MemberState::Lost => coq::EntryState::Lost,
                MemberState::Free => coq::EntryState::Free,
            },
            own_period: member.period.into(),
            previous_period: member.previous_period.into(),
        });
        Ok(coq::Configuration {
            epoch: *epoch,
            changes: *changes,
            cut: self.ts(cut),
            entries: Padded::new(entries),
            newest_period: (*period).into(),
            last_gaps: self.gaps(gaps),
        })
    }

    fn gaps(&self, gaps: &[Gap]) -> Vec<coq::Gap> {
        gaps.iter().map(|gap| self.gap(gap)).collect()
    }

    fn gap(&self, gap: &Gap) -> coq::Gap {
        coq::Gap { origin: self.entries.entry(gap.origin), last: gap.last, end: gap.end }
    }

    fn command(&self, command: &ConfigurationCommand) -> coq::Command {
        let requested = match &command.action {
            ConfigurationAction::Join { .. } => coq::Action::Join,
            ConfigurationAction::Leave { id, replica_ts } => {
                coq::Action::Leave(self.entries.entry(*id), self.ts(replica_ts))
            }
            ConfigurationAction::Renew { epoch, ends_period } => {
                coq::Action::Renew(*epoch, *ends_period)
            }
            ConfigurationAction::Move { .. }
            | ConfigurationAction::Set { .. }
            | ConfigurationAction::Revoke { .. } => coq::Action::Configure,
            ConfigurationAction::RemoveLost { id } => {
                coq::Action::RemoveLost(self.entries.entry(*id))
            }
        };
        coq::Command { seen_changes: command.changes, requested }
    }

    // ---- records ----

    pub fn records(&self, records: &[Arc<LogRecord<S>>]) -> Translated<Vec<coq::Record>> {
        let record = |record: &Arc<LogRecord<S>>| {
            if record.is_void {
                return Err(PANICS);
            }
            let coq::Update { id, ack, prev, op } = self.update(&record.update)?;
            let origin = self.entries.entry(record.origin);
            Ok(coq::Record { origin, ts: self.ts(&record.ts), id, ack, prev, op })
        };
        records.iter().map(record).collect()
    }

    fn update(&self, update: &Update<S>) -> Translated<coq::Update> {
        let Update { id, period, time_ms, acknowledged, prev, op } = update;
        if S::order(op) == Order::Immediate {
            return Err(IMMEDIATE_UPDATES);
        }

        Ok(coq::Update {
            id: self.id(*id, *period),
            ack: self.ids.id(id.client, *period, *acknowledged).serial,
            prev: self.ts(prev),
            op: self.ops.number(&(op.clone(), *time_ms)),
        })
    }

    pub fn id(&self, id: RequestId, period: Period) -> Id {
        self.ids.id(id.client, period, id.serial)
    }

    pub fn ts(&self, ts: &Timestamp) -> Ts {
        self.entries.ts(ts)
    }

    fn table(&self, rows: &[Timestamp]) -> Padded<Ts> {
        self.entries.reserve(rows.len());
        Padded::new(rows.iter().map(|row| self.ts(row)))
    }
}

/// Returns a state that has nothing but the identifiers and watermarks of one period.
fn tables_of<S: Hashable>(replica: &DurableState<S>, period: Period) -> DurableState<S> {
    let mut tables = DurableState::empty(1);
    tables.causal.executed = replica.causal.executed.clone();
    for other in replica.kept_periods().filter(|other| *other != period) {
        tables.causal.executed.expire(other, iter::empty());
    }
    tables
}

/// Returns whether a command is invalid because of its address or key, which Coq does not model.
fn is_rejected<S: Hashable>(
    node: &ReplicaNode,
    replica: &DurableState<S>,
    from: ReplicaId,
    command: &ConfigurationCommand,
) -> bool {
    let refusal = node.configuration(replica).validation_error(node.rules(), command);
    let moves_another =
        matches!(command.action, ConfigurationAction::Move { id, .. } if id != from);
    moves_another || matches!(refusal, Some(ChangeRefusal::InUse(_) | ChangeRefusal::TooManyKeys))
}

/// Returns the update with which a member removes expired values, unless its last one is still blocked. For
/// Coq, the member is one more client.
fn expiry<S: Hashable>(
    node: &ReplicaNode,
    replica: &DurableState<S>,
    op: &S::Op,
) -> Option<Update<S>> {
    let client = ClientId::for_member(node.id);
    let serial =
        Serial { incarnation: replica.epoch().into(), number: replica.count_of(node.id) + 1 };
    replica.pending_from(client).next().is_none().then(|| Update {
        id: RequestId { client, serial },
        period: replica.period_of(node.id),
        time_ms: 0,
        acknowledged: serial,
        prev: replica.value_ts().clone(),
        op: op.clone(),
    })
}

/// Translates the reason for a refusal. Returns `None` if the proved handlers never give it.
pub(crate) fn proved_refusal(reason: Refusal) -> Option<coq::Refusal> {
    match reason {
        Refusal::ReadOnly => Some(coq::Refusal::ReadOnly),
        Refusal::MissingDependency => Some(coq::Refusal::MissingDependency),
        Refusal::Restored => Some(coq::Refusal::LostDependency),
        Refusal::OutsideWindow { period } => Some(coq::Refusal::OutsideWindow(period.into())),
        Refusal::Overloaded => Some(coq::Refusal::Overloaded),
        _ => None,
    }
}

pub(crate) fn unexpected(rust: String) -> Mismatch {
    Mismatch::Differs { part: "sent messages", rust, proved: "nothing of this kind".into() }
}
