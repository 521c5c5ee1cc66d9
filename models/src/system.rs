//! A model as a system for the engine: nodes with messages and internal steps, and their judgement.

use crate::{
    application::Application,
    engine::{self, Evaluation, Expectation, PropertyInfo, Receivers, Transition},
    model::{Model, Net},
    party::{ClientLocal, Disk, Life, Local, Manager, ManagerLocal, Party, Sent, Turn},
    properties::{Kind, PROPERTIES, Scope},
    spent::{is_settled, is_spent, is_stale},
    view::{Setting, View},
};
use chinwag::{
    ReplicaId,
    protocol::{ClientId, Input, Message, Phase, Rules, Sender, Timer},
};

/// A model's system.
#[derive(Debug)]
pub struct System {
    /// The model.
    pub model: Model,
    /// Replicas first, then clients.
    pub parties: Vec<Party>,
    setting: Setting,
    infos: Vec<PropertyInfo>,
}

/// An internal step of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Happens {
    /// A timer fires.
    Timer(Timer),
    /// A replica crashes and starts again; or a client does, without its state.
    Crash,
    /// A replica is lost, replaced, or learns of it.
    Turn(Turn),
}

/// The bit of each property in a verdict. Properties and reachability checks are numbered apart, because a
/// verdict has a word for each.
fn bits() -> impl Iterator<Item = u32> {
    PROPERTIES.iter().scan((0, 0), |(promises, witnesses), property| {
        let next = match property.kind {
            Kind::Always => promises,
            Kind::Sometimes => witnesses,
        };
        *next += 1;
        Some(*next - 1)
    })
}

impl System {
    /// The system of a model, under these rules and with such disks.
    pub fn new(model: &Model, rules: &'static Rules, disk: Disk) -> Self {
        let parties = model.parties(rules, disk);
        let infos = PROPERTIES.iter().zip(bits()).map(|(p, bit)| PropertyInfo {
            name: p.sentence,
            expectation: match (p.kind, p.scope) {
                (Kind::Sometimes, _) => Expectation::Sometimes,
                (Kind::Always, Scope::End) => Expectation::Finally,
                (Kind::Always, _) => Expectation::Always,
            },
            bit,
        });
        let infos = infos.collect();
        Self { model: model.clone(), parties, setting: model.setting(), infos }
    }

    /// How the network and the reductions are set for this model.
    pub fn rules(&self) -> engine::ModelOptions {
        engine::ModelOptions {
            network: match self.model.net {
                Net::Copies => engine::Network::Bag,
                _ => engine::Network::Once,
            },
            lossy: self.model.net == Net::Lossy,
            drop_dead: true,
            eager: self.model.eager,
        }
    }

    fn managers(&self) -> usize {
        self.model.membership().replicas.into()
    }

    /// Returns the node as its receivers see it.
    pub fn sender(&self, node: usize) -> Sender {
        match node.checked_sub(self.managers()) {
            None => Sender::Replica(ReplicaId(node as u16)),
            Some(client) => Sender::FrontEnd(ClientId(client as u64)),
        }
    }

    fn outcome(&self, node: usize, (local, mut sends): (Local, Vec<Sent>)) -> Transition<Self> {
        for (_, to) in self.model.broken_links.iter().filter(|(from, _)| usize::from(*from) == node)
        {
            sends.retain(|sent| sent.0 != chinwag::protocol::Destination::Replica(ReplicaId(*to)));
        }
        let to = |destination| match destination {
            chinwag::protocol::Destination::Replica(id) => Receivers::Node(id.index()),
            chinwag::protocol::Destination::FrontEnd(id) => {
                Receivers::Node(self.managers() + id.0 as usize)
            }
            chinwag::protocol::Destination::AnyReplica => {
                Receivers::Any { first: 0, end: self.managers() }
            }
            chinwag::protocol::Destination::AnyWritable => {
                Receivers::Any { first: 0, end: self.model.writable.into() }
            }
        };
        Transition { local, sends: sends.into_iter().map(|(d, m)| (to(d), m)).collect() }
    }

    fn judge(&self, scope: &[Scope], nodes: &[(usize, &Local)]) -> Evaluation {
        let view = View::of(&self.setting, nodes.iter().copied());
        let mut verdict = Evaluation::NOTHING;
        if !self.setting.whole && scope.iter().any(|s| matches!(s, Scope::Idle | Scope::End)) {
            return verdict;
        }
        for (property, bit) in
            PROPERTIES.iter().zip(bits()).filter(|(p, _)| scope.contains(&p.scope))
        {
            let holds = (property.holds)(&view);
            verdict = match property.kind {
                Kind::Always => verdict.always(bit, holds),
                Kind::Sometimes => verdict.sometimes(bit, holds),
            };
        }
        verdict
    }

    /// Judges a whole state in one view. The memoised judgement must give the same result.
    pub fn judge_whole(&self, locals: &[&Local]) -> Evaluation {
        let nodes: Vec<_> = locals.iter().copied().enumerate().collect();
        self.judge(&[Scope::Node, Scope::Pair], &nodes)
    }
}

impl engine::System for System {
    type Local = Local;
    type Message = Message<Application>;
    type Event = Happens;

    fn nodes(&self) -> usize {
        self.parties.len()
    }

    fn start(&self, node: usize) -> Transition<Self> {
        self.outcome(node, self.parties[node].start())
    }

    fn deliver(
        &self,
        node: usize,
        local: &Local,
        src: usize,
        message: &Self::Message,
    ) -> Option<Transition<Self>> {
        let input = Input::Message(self.sender(src), message.clone());
        let (next, sends) = self.parties[node].step(local, input);
        // A request for updates and a question are consumed even without a result, unless the receiver is
        // gone.
        let is_there =
            !matches!(local, Local::Manager(m) if m.waits_for_copy() || m.life == Life::Lost);
        let acts = next != *local
            || !sends.is_empty()
            || is_there && matches!(message, Message::Pull { .. } | Message::Query { .. });
        acts.then(|| self.outcome(node, (next, sends)))
    }

    fn events(&self, node: usize, local: &Local) -> Vec<Happens> {
        match local {
            Local::Manager(manager) => {
                let repeats = self.model.net == Net::Lossy;
                let mut events = self.gossip_with_reason(node, manager);
                let said = |to: ReplicaId| !repeats && manager.said >> to.0 & 1 == 1;
                events.retain(|e| !matches!(e, Happens::Timer(Timer::Gossip { to }) if said(*to)));
                if manager.crashes > 0 && manager.speaks() {
                    events.push(Happens::Crash);
                }
                events
                    .extend(self.vote_timer(node, manager).filter(|_| self.is_impatient(manager)));
                events.extend(self.turns(node, manager, Manager::turns));
                events
            }
            Local::Client(client) => {
                let mut events = if client.retries > 0 { overdue(client) } else { Vec::new() };
                let restarts = client.restarts < self.model.restarts;
                events.extend(restarts.then_some(Happens::Crash));
                events
            }
        }
    }

    fn fire(&self, node: usize, local: &Local, event: &Happens) -> Transition<Self> {
        match (event, &self.parties[node], local) {
            (Happens::Crash, Party::Manager(party), Local::Manager(local)) => {
                Transition::quiet(Local::Manager(party.crash(local)))
            }
            (Happens::Crash, Party::Client(party), Local::Client(local)) => {
                let (next, sends) = party.restart(local);
                self.outcome(node, (Local::Client(next), sends))
            }
            (Happens::Turn(turn), Party::Manager(party), Local::Manager(local)) => {
                let (next, sends) = party.turn(local, *turn);
                self.outcome(node, (Local::Manager(next), sends))
            }
            (Happens::Timer(timer), party, local) => {
                self.outcome(node, party.step(local, Input::Timer(*timer)))
            }
            (Happens::Crash | Happens::Turn(_), ..) => unreachable!("clients are not replaced"),
        }
    }

    /// This follows from monotonicity: logged, learnt, finished and reported updates stay so. Data that a
    /// crash can take is checked when it leaves a replica. `check_dead` tests this for every step.
    fn is_dead(&self, node: usize, local: &Local, src: usize, message: &Self::Message) -> bool {
        let spent = match (&self.parties[node], local) {
            (Party::Manager(party), Local::Manager(local)) => is_spent(party, local, src, message),
            (_, Local::Client(local)) => is_stale(local, src - src.min(self.managers()), message),
            _ => unreachable!("a party's state has the party's kind"),
        };
        spent && self.deliver(node, local, src, message).is_none()
    }

    fn is_eager(&self, _: usize, local: &Local, _: usize, message: &Self::Message) -> bool {
        let Local::Client(client) = local else { return false };
        match message {
            Message::UpdateReply { id, .. } | Message::QueryReply { id, .. } => {
                client.state.in_flight.contains_key(&id.serial.number)
            }
            _ => false,
        }
    }

    fn fair(&self, node: usize, local: &Local) -> Vec<Happens> {
        match local {
            Local::Manager(manager) => {
                let mut events = self.gossip_with_reason(node, manager);
                let round = manager.state.replica.votes().view.round;
                let acts = |timer: &Happens| !self.fire(node, local, timer).sends.is_empty();
                let may_go_on = round < u64::from(self.model.views) + FAIR_VIEWS_MAX;
                events.extend(
                    self.vote_timer(node, manager).filter(|timer| may_go_on && acts(timer)),
                );
                events.extend(self.turns(node, manager, Manager::fair_turns));
                events
            }
            Local::Client(client) if client.in_vain >= TRIES_IN_VAIN => Vec::new(),
            Local::Client(client) if self.model.asks_on() => overdue(client),
            Local::Client(_) => Vec::new(),
        }
    }

    fn repeats(&self, message: &Self::Message) -> bool {
        match self.model.net {
            Net::Once | Net::Copies | Net::Lossy => false,
            Net::RepeatsRequests | Net::Echoes => {
                !matches!(message, Message::Gossip(_) | Message::Pull { .. })
            }
            Net::Repeats => true,
        }
    }

    fn sticks(&self, _: &Self::Message) -> bool {
        self.model.net == Net::Echoes
    }

    fn loses(&self) -> bool {
        self.model.net != Net::Once
    }

    fn may_be_moot(&self, message: &Self::Message) -> bool {
        matches!(message, Message::Query { .. })
    }

    fn is_moot(&self, _: usize, local: &Local, message: &Self::Message) -> bool {
        match (local, message) {
            (Local::Client(client), Message::Query { id, .. }) => is_settled(client, id),
            _ => false,
        }
    }

    fn judge_node(&self, node: usize, local: &Local) -> Evaluation {
        self.judge(&[Scope::Node], &[(node, local)])
    }

    fn judge_pair(&self, a: usize, la: &Local, b: usize, lb: &Local) -> Evaluation {
        self.judge(&[Scope::Pair], &[(a, la), (b, lb)])
    }

    fn judge_idle(&self, locals: &[&Local]) -> Evaluation {
        let nodes: Vec<_> = locals.iter().copied().enumerate().collect();
        self.judge(&[Scope::Idle], &nodes)
    }

    fn judge_end(&self, locals: &[&Local]) -> Evaluation {
        let nodes: Vec<_> = locals.iter().copied().enumerate().collect();
        self.judge(&[Scope::End], &nodes)
    }

    fn properties(&self) -> &[PropertyInfo] {
        &self.infos
    }

    fn message_kind(&self, message: &Self::Message) -> &'static str {
        message.kind()
    }

    fn event_kind(&self, event: &Happens) -> &'static str {
        match event {
            Happens::Timer(Timer::Gossip { .. }) => "gossip timer",
            Happens::Timer(Timer::Retry { .. }) => "retry",
            Happens::Timer(Timer::Order) => "vote timer",
            Happens::Crash => "crash",
            Happens::Turn(Turn::BackedUp) => "backup",
            Happens::Turn(Turn::Restored) => "restored",
            Happens::Turn(Turn::Lost) => "lost",
            Happens::Turn(Turn::Records) => "replacement recorded",
            Happens::Turn(Turn::Asks) => "confirmation asked for",
            Happens::Turn(Turn::Copies(_)) => "copy asked for",
        }
    }

    fn node_name(&self, node: usize) -> String {
        match self.sender(node) {
            Sender::Replica(id) => format!("{id:?}"),
            Sender::FrontEnd(id) => format!("{id:?}"),
        }
    }
}

impl System {
    fn turns(
        &self,
        node: usize,
        local: &ManagerLocal,
        which: fn(&Manager, &ManagerLocal) -> Vec<Turn>,
    ) -> Vec<Happens> {
        let Party::Manager(party) = &self.parties[node] else { return Vec::new() };
        which(party, local).into_iter().map(Happens::Turn).collect()
    }

    fn vote_timer(&self, node: usize, local: &ManagerLocal) -> Option<Happens> {
        let Party::Manager(party) = &self.parties[node] else { return None };
        party.node_of(local).awaits_order(&local.state).then_some(Happens::Timer(Timer::Order))
    }

    /// Returns whether the timer of the vote may fire before the faults end.
    fn is_impatient(&self, local: &ManagerLocal) -> bool {
        let sequencer = &local.state.sequencer;
        let view = local.state.replica.votes().view;
        let has_reason = self.model.takeovers || !sequencer.requests.is_empty();
        match sequencer.phase {
            Phase::Follower => has_reason && view.round < self.model.views.into(),
            // Without loss, a repetition adds nothing to a message that is late.
            Phase::Candidate { .. } | Phase::Leader { .. } => self.model.net != Net::Once,
        }
    }

    fn gossip_with_reason(&self, node: usize, local: &ManagerLocal) -> Vec<Happens> {
        let Party::Manager(party) = &self.parties[node] else { return Vec::new() };
        let speaker = party.node_of(local);
        let peers = speaker.membership.members().filter(|to| to.index() != node && local.speaks());
        peers
            .filter(|to| speaker.has_reason(&local.state, *to))
            .map(|to| Happens::Timer(Timer::Gossip { to }))
            .collect()
    }
}

/// Further views after the last fault. The limit ends the continuation if a bug makes leaders change forever.
const FAIR_VIEWS_MAX: u64 = 8;

/// Number of unanswered repetitions after which a client gives up, if its dependencies may be lost.
pub(crate) const TRIES_IN_VAIN: u8 = 4;

fn overdue(client: &ClientLocal) -> Vec<Happens> {
    let numbers = client.state.in_flight.keys();
    numbers.map(|number| Happens::Timer(Timer::Retry { number: *number })).collect()
}
