//! A replica of a model: the protocol's node, its disk and its ghosts.

use super::{
    Asked, Disk, Life, Part, Sent, broken,
    manager_duties::{ManagerStep, starts_its_timers},
};
use crate::application::Application;
use chinwag::{
    Order, ReplicaId, RequestId, Service, Timestamp,
    protocol::{
        Change, Destination, Effects, Event, Gossip, Input, LogRecord, ManagerState, Message,
        RecordKey, Replica, ReplicaManager, Sequencing,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// A replica of a model.
#[derive(Clone, Debug)]
pub struct Manager {
    /// The protocol's node.
    pub node: ReplicaManager,
    /// How often the replica may crash; [`FOREVER`] for any number of times.
    pub crashes: u8,
    /// Records that fit in one message.
    pub records_per_gossip_max: usize,
    /// Whether ghost state records a repeated request for a forgotten update.
    pub watches_late: bool,
    /// The disk.
    pub disk: Disk,
    /// The role in a replacement.
    pub part: Part,
    /// Is each step judged by itself?
    pub duties: bool,
}

/// A budget that is never used up.
pub const FOREVER: u8 = u8::MAX;

/// The state of a replica in a model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ManagerLocal {
    /// The state of the protocol.
    pub state: ManagerState<Application>,
    /// The replica on the disk, recovered from the journal.
    pub disk: Replica<Application>,
    /// Changes that are not in the journal yet. Only a faulty driver has any.
    pub unwritten: Vec<Change<Application>>,
    /// Crashes left.
    pub crashes: u8,
    /// The progress in a replacement.
    pub life: Life,
    /// A copy of its disk that may come back.
    pub backup: Option<Box<Replica<Application>>>,
    /// Ghost state: the peers that have already got the current gossip. Another copy adds nothing in a
    /// model where messages stay in the network.
    pub said: u16,
    /// Ghost: every record that it ever logged.
    pub received: BTreeMap<RecordKey, Arc<LogRecord<Application>>>,
    /// Ghost: identifiers that left its deduplication table.
    pub forgotten: BTreeSet<RequestId>,
    /// Ghost: an update that it had forgotten was requested once more, and refused.
    pub late: bool,
    /// Ghost: properties broken in a step.
    pub broken: u32,
}

impl ManagerLocal {
    /// Compares a reply to an ordered update with the log. Returns the violated bits of [`broken`].
    pub fn judge_outcome(&self, sent: &Message<Application>) -> u32 {
        let Message::UpdateReply { id, ts, decided } = sent else { return 0 };
        match self
            .received
            .values()
            .find(|r| r.origin == ReplicaId::SEQUENCER && r.update.id == *id)
        {
            Some(r) if (Some(&r.update.op), &r.ts) != (decided.as_ref(), ts) => broken::OUTCOME,
            None if decided.is_some() => broken::UNCHOSEN,
            Some(_) | None => 0,
        }
    }

    /// Brings the ghosts up to date after a step from `before` that journalled these changes.
    pub fn observe<'a>(
        &mut self,
        before: &Self,
        journal: impl IntoIterator<Item = &'a Change<Application>>,
    ) {
        for change in journal {
            let Change::Log { records, .. } = change else { continue };
            for record in records {
                if before.forgotten.contains(&record.update.id) {
                    self.broken |= broken::FORGOTTEN;
                }
                if self.received.insert(record.key(), Arc::clone(record)).is_some() {
                    self.broken |= broken::TWICE;
                }
            }
        }
        let was = &before.state.replica;
        let is = &self.state.replica;
        let forgotten = was.executed().keys().filter(|id| !is.executed().contains_key(id));
        self.forgotten.extend(forgotten.copied());
        let rows = before.state.known_by_peer.iter().zip(&self.state.known_by_peer);
        let monotone = is.replica_ts().covers(was.replica_ts())
            && is.value_ts().covers(was.value_ts())
            && rows.into_iter().all(|(was, is)| is.covers(was));
        if !monotone {
            self.broken |= broken::MONOTONE;
        }
    }
}

impl Manager {
    /// The first state.
    pub fn start(&self) -> ManagerLocal {
        let empty = Replica::empty(self.node.membership.writable.into());
        let (state, broken) = self.boot(&self.node, empty.clone());
        ManagerLocal {
            state,
            disk: empty,
            unwritten: Vec::new(),
            crashes: self.crashes,
            life: match self.part {
                Part::New => Life::Waits { confirmed: 0, asked: false },
                Part::Gone => Life::Lost,
                Part::None | Part::Old | Part::Stays(_) => Life::Up,
            },
            backup: None,
            said: 0,
            received: BTreeMap::new(),
            forgotten: BTreeSet::new(),
            late: false,
            broken,
        }
    }

    /// One handler, its journal and its sends: one atomic step.
    pub fn step(
        &self,
        local: &ManagerLocal,
        input: Input<Application>,
    ) -> (ManagerLocal, Vec<Sent>) {
        if let Some(done) = self.apart(local, &input) {
            return done;
        }
        let mut next = local.clone();
        let mut fx = Effects::default();
        next.late |= self.watches_late && is_late(local, &input);
        let node = self.node_of(local);
        node.handle(&mut next.state, input.clone(), &mut fx);
        fx.assert_no_panic();
        if let Disk::Drops(asked) = self.disk {
            asked.drop_from(&input, &mut fx);
        }
        if self.disk == Disk::Optimistic {
            reply_to_proposals(&mut fx.sends);
        }
        let before = &local.state;
        let after = &next.state;
        if self.duties {
            next.broken |= ManagerStep { node, before, input: &input, after, fx: &fx }.judge();
        }
        let found_out = fx.events.iter().any(|event| matches!(event, Event::StateLost { .. }));
        if local.life == Life::Restored && found_out {
            next.life = Life::Lost;
        }
        self.journal(&mut next, &fx.journal);
        if local.life == Life::Restored {
            fx.sends.retain(|(_, message)| !matches!(message, Message::Gossip(_)));
        }
        let sends = self.cut(fx.sends, &mut next.broken);
        next.observe(local, &fx.journal);
        next.broken |= self.judge_sends(local, &next, &input, &sends);
        next.said = self.said(local, &next, &input, &sends);
        (next, sends)
    }

    /// Starts the replica from its disk. Returns the violated duties, too.
    pub(super) fn boot(
        &self,
        node: &ReplicaManager,
        saved: Replica<Application>,
    ) -> (ManagerState<Application>, u32) {
        let mut fx = Effects::default();
        let state = node.start(saved, &mut fx);
        if self.disk == Disk::Drops(Asked::Timers) {
            fx.start_timers.clear();
        }
        let broken = if self.duties { starts_its_timers(node, &state, &fx) } else { 0 };
        (state, broken)
    }

    /// Stops the replica between two steps, and starts it again from its disk.
    ///
    /// How long it is down does not matter: messages wait, or never come.
    pub fn crash(&self, local: &ManagerLocal) -> ManagerLocal {
        let mut next = local.clone();
        next.unwritten.clear();
        next.said = 0;
        let (state, broken) = self.boot(self.node_of(local), local.disk.clone());
        next.state = state;
        next.broken |= broken;
        if local.crashes != FOREVER {
            next.crashes -= 1;
        }
        next
    }

    fn said(
        &self,
        before: &ManagerLocal,
        next: &ManagerLocal,
        input: &Input<Application>,
        sends: &[Sent],
    ) -> u16 {
        let was = &before.state;
        let is = &next.state;
        let timer = |to| *input == Input::Timer(chinwag::protocol::Timer::Gossip { to });
        let sent = |to| {
            sends
                .iter()
                .any(|(d, m)| *d == Destination::Replica(to) && matches!(m, Message::Gossip(_)))
        };
        let pulled = matches!(input, Input::Message(_, Message::Pull { .. }));
        let same = |to: usize| {
            was.replica.replica_ts() == is.replica.replica_ts()
                && was.known_by_peer[to] == is.known_by_peer[to]
                && (!self.node.relays || was.known_by_peer == is.known_by_peer)
                && was.pending_acks[to] >= is.pending_acks[to]
        };
        let peers = self.node.membership.places();
        peers.fold(0, |said, to| {
            let index = to.index();
            let says = timer(to) || sent(to) && !pulled;
            let keeps = before.said >> index & 1 == 1 && same(index);
            said | u16::from(says || keeps) << index
        })
    }

    /// Applies the journal to the disk, as the handler wrote it.
    fn journal(&self, next: &mut ManagerLocal, journal: &[Change<Application>]) {
        let rules = self.node.rules();
        for change in std::mem::take(&mut next.unwritten) {
            next.disk.commit(rules, &change);
        }
        for change in journal {
            let from_gossip = |r: &Arc<LogRecord<_>>| r.origin != self.node.id;
            let dropped = match (self.disk, change) {
                (Disk::Lying, Change::Log { records, .. }) => records.len() == 1,
                (Disk::Forgetful, Change::Log { records, .. }) => records.iter().any(from_gossip),
                (Disk::NoBarrier, Change::RaiseBarrier { .. }) => true,
                _ => false,
            };
            match self.disk {
                Disk::Hasty => next.unwritten.push(change.clone()),
                _ if dropped => {}
                _ => next.disk.commit(rules, change),
            }
        }
    }

    fn cut(&self, sends: Vec<Sent>, broken: &mut u32) -> Vec<Sent> {
        let mut whole = |(to, message)| match message {
            Message::Gossip(gossip) => {
                let mut cut = gossip.clone().fragments(self.records_per_gossip_max, |_| 1);
                if self.disk == Disk::Drops(Asked::Fragments) {
                    cut.truncate(1);
                }
                if self.duties {
                    *broken |= fragments_are_faithful(&gossip, &cut);
                }
                cut.into_iter().map(|g| (to, Message::Gossip(g))).collect()
            }
            other => vec![(to, other)],
        };
        sends.into_iter().flat_map(&mut whole).collect()
    }

    fn judge_sends(
        &self,
        before: &ManagerLocal,
        next: &ManagerLocal,
        input: &Input<Application>,
        sends: &[Sent],
    ) -> u32 {
        let mut found = 0;
        let durable = next.disk.replica_ts();
        for (_, message) in sends {
            found |= next.judge_outcome(message);
            match message {
                Message::UpdateReply { id, ts, .. } => {
                    let mut records = next.received.values().filter(|r| r.update.id == *id);
                    if !records.all(|r| ts.covers(&r.ts)) {
                        found |= broken::REPLY;
                    }
                    if !self.node.membership.is_writable(self.node.id)
                        && !before.state.replica.known(*id).executed
                        && !before.state.replica.known(*id).waiting
                    {
                        found |= broken::READ_ONLY;
                    }
                    if next.disk.count_of(self.node.id) < next.state.replica.count_of(self.node.id)
                    {
                        found |= broken::DURABLE;
                    }
                }
                Message::Gossip(gossip) if !durable.covers(&gossip.ts) => found |= broken::DURABLE,
                _ => {}
            }
        }
        if !self.serves(before, input, sends) {
            found |= broken::AVAILABLE;
        }
        found
    }

    /// Returns whether the replica serves all requests that it can serve alone.
    fn serves(&self, before: &ManagerLocal, input: &Input<Application>, sends: &[Sent]) -> bool {
        let replica = &before.state.replica;
        match input {
            Input::Message(_, Message::Update(update)) => {
                let finished = replica.known(update.id).finished;
                // An ordered update needs a majority.
                let is_ordered = Application::order(&update.op) != Order::Causal;
                finished
                    || is_ordered
                    || sends.iter().any(|(_, m)| {
                        matches!(m, Message::UpdateReply { .. } | Message::Refused { .. })
                    })
            }
            Input::Message(_, Message::Query { prev, .. }) if replica.value_ts().covers(prev) => {
                sends.iter().any(|(_, m)| matches!(m, Message::QueryReply { .. }))
            }
            _ => true,
        }
    }
}

fn reply_to_proposals(sends: &mut Vec<Sent>) {
    for (_, message) in sends.clone() {
        let Message::Sequencing(Sequencing::Propose(proposal)) = message else { continue };
        sends.extend(proposal.records.iter().map(|r| {
            let id = r.update.id;
            let ts = r.ts.clone();
            let decided = Some(r.update.op.clone());
            (Destination::FrontEnd(id.front_end), Message::UpdateReply { id, ts, decided })
        }));
    }
}

fn is_late(local: &ManagerLocal, input: &Input<Application>) -> bool {
    match input {
        Input::Message(_, Message::Update(update)) => local.forgotten.contains(&update.id),
        _ => false,
    }
}

/// Returns whether the fragments have the same content as their message, and none claims more than it
/// carries.
fn fragments_are_faithful(whole: &Gossip<Application>, cut: &[Gossip<Application>]) -> u32 {
    let Some((last, others)) = cut.split_last() else { return broken::FRAGMENTS };
    let carries = |g: &Gossip<Application>| {
        let mut ts = Timestamp::zero(whole.ts.len());
        for r in &g.log {
            ts.set(r.origin, r.key().seq);
        }
        ts
    };
    let is_part = |g: &Gossip<Application>| {
        (g.complete, g.asks, g.epoch) == (false, whole.asks, whole.epoch)
            && g.table.is_empty()
            && g.ts == carries(g)
            && !g.log.is_empty()
    };
    let rest = Gossip { log: last.log.clone(), ..whole.clone() };
    let all = cut.iter().flat_map(|g| &g.log);
    let holds = others.iter().all(is_part) && *last == rest && all.eq(&whole.log);
    if holds { 0 } else { broken::FRAGMENTS }
}
