//! Replica managers and front ends as actors of [stateright](https://www.stateright.rs).
//!
//! [`GossipActor`] is the only actor, and runs the handlers that servers run. Give a list of them to
//! stateright's checker or explorer, or run one over UDP with `stateright::actor::spawn`. The program `check`
//! in `models/` does all three.
//!
//! `models/check/examples/add_wins.rs` does the same for a service of your own, and is the file to copy. A
//! program that depends on the crate `chinwag` finds this module as `chinwag::testing::actor`.
//!
//! A spawned actor is for experiments, because it sends each message as one unencrypted datagram. Use
//! `chinwag serve` or `Server` for real data.

use crate::{
    Destination, Effects, Event, Message, Sender, Timer,
    causal::{ClientId, FrontEnd, FrontEndState, ReplicaId, Routing, Timestamp, Update},
    membership::Membership,
    node::{DurableState, Handlers, Input, ReplicaNode, ReplicaState, Steps},
    service::{Hashable, Request, Service},
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use stateright::actor::{Actor, Id, Out};
use std::{borrow::Cow, cmp::Ordering, fmt, ops::Range, sync::Arc, time::Duration};

/// The durations of the timers of spawned actors. They vary, so that replicas do not all try to lead at the
/// same time. The checker ignores them, and fires a timer at any moment.
const TIMEOUT: Range<Duration> = Duration::from_millis(500)..Duration::from_millis(1000);

/// The default of [`GossipActor::fragment_records`]. This many small records fit into a datagram.
const FRAGMENT_RECORDS: usize = 256;

/// A replica manager, or a client with its front end.
#[derive(Clone)]
pub struct GossipActor<S: Service> {
    /// Whether the actor is a replica or a client, with its fixed settings.
    pub role: Role<S>,
    /// The addresses of all replicas, and then of all clients. In a model, these are 0, 1, 2 and so on.
    pub addresses: Vec<Id>,
    /// The protocol's handlers. Wrap them to print each step, or to seed a bug.
    pub steps: Arc<dyn Steps<S> + Send + Sync>,
    /// Gossip with more than this number of records travels in several fragments.
    pub fragment_records: usize,
    /// Whether a replica saves its data in stateright's storage, from which it recovers after a crash.
    pub uses_storage: bool,
    /// The [read-only](ReplicaNode::is_read_only) replicas, which [`Routing::Any`] never tries for an update.
    pub read_only: Vec<ReplicaId>,
}

/// The constants of a [`GossipActor`].
#[derive(Clone, Debug)]
pub enum Role<S: Service> {
    /// A replica manager.
    Replica {
        /// The settings of the replica manager.
        node: ReplicaNode,
        /// The initial state, which is used unless stateright's storage holds a saved one.
        initial: Arc<DurableState<S>>,
    },
    /// A client with its front end.
    Client {
        /// The settings of the front end. With [`Routing::Any`], the checker tries every replica. A spawned
        /// actor would pick one after up to 10 seconds, so give it [`Routing::Home`].
        front_end: FrontEnd,
        /// The timestamp of everything that the client has seen before it starts.
        seen: Timestamp,
        /// The program of the client.
        script: Vec<Line<S>>,
    },
}

/// A line of a client's script.
#[derive(Clone, Debug)]
pub enum Line<S: Service> {
    /// Passes a request to the front end, which sends it when the earlier ones are answered.
    Send {
        /// An update, a query, or a message to another client.
        request: Request<S>,
        /// The replica to try first. Without one, and for retries, the front end's [`Routing`] decides.
        to: Option<ReplicaId>,
    },
    /// Waits for a message from another client.
    Listen,
    /// Waits for all responses, and then starts the front end again, with the next incarnation. As in a new
    /// process, only the timestamp remains, and the requests are numbered from zero. A message of another
    /// client that arrives before the restart is lost for a later [`Line::Listen`].
    Restart,
}

/// The variables of a [`GossipActor`].
#[derive(Clone, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
#[expect(clippy::large_enum_variant, reason = "stateright keeps each one in an `Arc`")]
pub enum ActorState<S: Service> {
    /// The state of a replica manager.
    Replica(ReplicaState<S>),
    /// The state of a client.
    Client(ClientState<S>),
}

/// The variables of a client.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub struct ClientState<S: Service> {
    /// The state of its front end.
    pub front_end: FrontEndState<S>,
    /// The answers to its queries, in order.
    pub answers: Vec<S::Answer>,
    /// The index of the first line of its script that it has not begun.
    pub next_line: usize,
    /// How often it has [restarted](Line::Restart), which adds to the incarnation of its front end.
    pub restarts: u32,
}

impl<S: Service> ClientState<S> {
    /// Returns whether the client has reached a [`Line::Restart`], but still waits for earlier responses.
    fn awaits_restart(&self, script: &[Line<S>]) -> bool {
        let reached = script[..self.next_line].iter().filter(|line| matches!(line, Line::Restart));
        reached.count() > self.restarts as usize
    }

    /// Returns the constants of the front end, with its present incarnation.
    fn incarnation_of(&self, first: &FrontEnd) -> FrontEnd {
        FrontEnd { incarnation: first.incarnation + u128::from(self.restarts), ..first.clone() }
    }
}

impl<S: Hashable> GossipActor<S> {
    /// Returns empty replicas with the settings of a server, and then a new client for each script.
    pub fn cluster(replicas: u16, scripts: Vec<Vec<Line<S>>>) -> Vec<Self> {
        let members = Membership::new(replicas);
        let addresses: Vec<_> = (0..usize::from(replicas) + scripts.len()).map(Id::from).collect();

        let replica_roles = members.members().map(|id| Role::Replica {
            node: ReplicaNode::new(id, members),
            initial: Arc::new(DurableState::empty(replicas.into())),
        });
        let clients = (0..).zip(scripts).map(|(number, script)| Role::Client {
            front_end: FrontEnd::new(ClientId(number), 0, members, Routing::Any),
            seen: members.zero(),
            script,
        });

        let actors = replica_roles.chain(clients).map(|role| Self {
            role,
            addresses: addresses.clone(),
            steps: Arc::new(Handlers),
            fragment_records: FRAGMENT_RECORDS,
            uses_storage: true,
            read_only: Vec::new(),
        });
        actors.collect()
    }

    /// Returns the replica or client with this address, or `None` if the address is unknown.
    pub fn sender(&self, address: Id) -> Option<Sender> {
        let index = self.addresses.iter().position(|known| *known == address)?;
        Some(match index.checked_sub(self.replica_count()) {
            None => Sender::Replica(ReplicaId(index as u16)),
            Some(client) => Sender::FrontEnd(ClientId(client as u64)),
        })
    }

    fn replica_count(&self) -> usize {
        match &self.role {
            Role::Replica { node, .. } => node.membership.replicas.into(),
            Role::Client { front_end, .. } => front_end.membership.replicas.into(),
        }
    }

    // ANCHOR: step
    /// Runs one handler, and passes its effects to stateright.
    fn step(&self, state: &mut Cow<'_, ActorState<S>>, input: Input<S>, o: &mut Out<Self>) {
        let mut next = ActorState::clone(state);
        match &mut next {
            ActorState::Replica(replica) => self.step_replica(replica, input, o),
            ActorState::Client(client) => self.step_client(client, input, o),
        }

        // Leave the `Cow` borrowed if the state is the same, so that stateright knows nothing has changed.
        if next != **state {
            *state = Cow::Owned(next);
        }
    }
    // ANCHOR_END: step

    fn step_replica(&self, state: &mut ReplicaState<S>, input: Input<S>, o: &mut Out<Self>) {
        let Role::Replica { node, .. } = &self.role else { unreachable!("this is a replica") };
        let stored = self.uses_storage.then(|| state.durable.clone());

        let fx = self.steps.replica(node, state, input);
        fx.assert_no_panic();

        // As on a server, the disk gets only the changes that the step has journaled, and it gets them before
        // any message is sent.
        if let Some(mut stored) = stored
            && !fx.journal.is_empty()
        {
            for change in &fx.journal {
                stored.commit(node.rules(), change);
            }
            o.save(Stored(Arc::new(stored)));
        }
        self.emit(fx, o);
    }

    fn step_client(&self, client: &mut ClientState<S>, input: Input<S>, o: &mut Out<Self>) {
        let Role::Client { front_end, script, .. } = &self.role else {
            unreachable!("this is a client")
        };
        let front_end = &client.incarnation_of(front_end);
        let state = &mut client.front_end;
        let first_unsent = state.next;
        let is_retry = matches!(input, Input::Timer(_));

        let mut fx = self.steps.client(front_end, state, input);

        // One step can send several new requests, and the script can name a replica for each of them.
        let new_requests = if is_retry { 0..0 } else { first_unsent..state.next };
        for number in new_requests {
            if let Some(replica) = first_choice(script, client.restarts, number) {
                state.contact = replica;
                redirect(&mut fx, number, replica, front_end.membership);
            }
        }

        let events = std::mem::take(&mut fx.events);
        self.emit(fx, o);

        for event in events {
            if let Event::Answered { answer, .. } = event {
                client.answers.push(answer);
            } else if let Event::Told { .. } = event
                && !client.awaits_restart(script)
            {
                self.continue_script(script, client, o);
            }
        }
        self.restart_if_due(client, o);
    }

    /// Passes requests to the front end, until the script ends, or waits for another client or a restart.
    fn continue_script(&self, script: &[Line<S>], client: &mut ClientState<S>, o: &mut Out<Self>) {
        for line in &script[client.next_line..] {
            client.next_line += 1;
            match line {
                Line::Send { request, .. } => {
                    self.step_client(client, Input::Request(request.clone()), o);
                }
                Line::Listen => return,
                Line::Restart => return self.restart_if_due(client, o),
            }
        }
    }

    /// Restarts a client whose script asks for that, once it has all responses.
    fn restart_if_due(&self, client: &mut ClientState<S>, o: &mut Out<Self>) {
        let Role::Client { front_end, script, .. } = &self.role else {
            unreachable!("this is a client")
        };
        let state = &client.front_end;
        let is_idle = state.in_flight.is_empty() && state.outbox.is_empty();
        if !is_idle || !client.awaits_restart(script) {
            return;
        }

        client.restarts += 1;
        client.front_end = client.incarnation_of(front_end).start(state.ts.clone());
        self.continue_script(script, client, o);
    }

    /// Translates the messages and timers of a step into stateright's commands.
    fn emit(&self, fx: Effects<S>, o: &mut Out<Self>) {
        for (position, (to, message)) in fx.sends.into_iter().enumerate() {
            match to {
                Destination::Replica(id) => self.send(id.index(), message, o),
                Destination::FrontEnd(id) => {
                    self.send(self.replica_count().saturating_add(id.0 as usize), message, o);
                }
                Destination::AnyReplica | Destination::AnyMember => {
                    // Stateright keeps one pending choice per key, so each copy of each message needs its
                    // own.
                    let key = format!("{message:?}, message {position} of its step");
                    let mut indexes = Vec::from_iter(0..self.replica_count());
                    if to == Destination::AnyMember {
                        indexes.retain(|&index| !self.read_only.contains(&ReplicaId(index as u16)));
                    }

                    let choices = indexes.iter().map(|&index| (index, Sortable(message.clone())));
                    o.choose_random(key, choices.collect());
                }
            }
        }

        for timer in fx.start_timers {
            o.set_timer(timer, TIMEOUT);
        }
        for timer in fx.cancel_timers {
            o.cancel_timer(timer);
        }
    }

    fn send(&self, index: usize, message: Message<S>, o: &mut Out<Self>) {
        let Some(&address) = self.addresses.get(index) else { return };

        if let Message::Gossip(gossip) = message {
            for fragment in gossip.fragments(self.fragment_records, |_| 1) {
                o.send(address, Sortable(Message::Gossip(fragment)));
            }
        } else {
            o.send(address, Sortable(message));
        }
    }
}

/// Returns the replica that a script names for the request with this number, after so many restarts.
fn first_choice<S: Service>(script: &[Line<S>], restarts: u32, number: u64) -> Option<ReplicaId> {
    let lines = script.split(|line| matches!(line, Line::Restart)).nth(restarts as usize)?;
    let mut numbered = lines.iter().filter_map(|line| match line {
        Line::Listen | Line::Restart | Line::Send { request: Request::Tell { .. }, .. } => None,
        Line::Send { to, .. } => Some(*to),
    });
    numbered.nth(number as usize)?
}

/// Addresses the request with this number to the replica `first`, and any further copies to the following
/// ones.
fn redirect<S: Service>(fx: &mut Effects<S>, number: u64, first: ReplicaId, members: Membership) {
    let copies = fx.sends.iter_mut().filter(|(_, message)| match message {
        Message::Update(Update { id, .. }) | Message::Query { id, .. } => {
            id.serial.number == number
        }
        _ => false,
    });
    for (copy, (to, _)) in (0..).zip(copies) {
        *to = Destination::Replica(members.after(first, copy));
    }
}

// ANCHOR: actor_types
impl<S: Hashable> Actor for GossipActor<S> {
    type Msg = Sortable<S>;
    type Timer = Timer;
    type State = ActorState<S>;
    type Storage = Stored<S>;
    /// The index of a replica, and a request for it.
    type Random = (usize, Sortable<S>);
    // ANCHOR_END: actor_types

    fn on_start(&self, _: Id, stored: &Option<Stored<S>>, o: &mut Out<Self>) -> ActorState<S> {
        match &self.role {
            Role::Replica { node, initial } => {
                let replica = stored.as_ref().map_or(initial, |stored| &stored.0);
                let mut fx = Effects::default();
                let state = self.steps.start(node, DurableState::clone(replica), &mut fx);
                self.emit(fx, o);
                ActorState::Replica(state)
            }
            Role::Client { front_end, seen, script } => {
                let front_end = front_end.start(seen.clone());
                let mut client =
                    ClientState { front_end, answers: Vec::new(), next_line: 0, restarts: 0 };
                self.continue_script(script, &mut client, o);
                ActorState::Client(client)
            }
        }
    }

    // ANCHOR: on_msg
    fn on_msg(
        &self,
        _: Id,
        state: &mut Cow<'_, ActorState<S>>,
        src: Id,
        message: Sortable<S>,
        o: &mut Out<Self>,
    ) {
        if let Some(sender) = self.sender(src) {
            self.step(state, Input::Message(sender, message.0), o);
        }
    }
    // ANCHOR_END: on_msg

    fn on_timeout(
        &self,
        _: Id,
        state: &mut Cow<'_, ActorState<S>>,
        timer: &Timer,
        o: &mut Out<Self>,
    ) {
        self.step(state, Input::Timer(*timer), o);
    }

    fn on_random(
        &self,
        _: Id,
        _: &mut Cow<'_, ActorState<S>>,
        (index, message): &Self::Random,
        o: &mut Out<Self>,
    ) {
        self.send(*index, message.0.clone(), o);
    }

    fn name(&self) -> String {
        match &self.role {
            Role::Replica { node, .. } => format!("{:?}", node.id),
            Role::Client { front_end, .. } => format!("{:?}", front_end.id),
        }
    }
}

impl<S: Service> ActorState<S> {
    /// Returns the durable state of a replica, or `None` for a client.
    pub fn replica(&self) -> Option<&DurableState<S>> {
        match self {
            Self::Replica(state) => Some(&state.durable),
            Self::Client(_) => None,
        }
    }

    /// Returns the answers that a client has got, in order. A replica has none.
    pub fn answers(&self) -> &[S::Answer] {
        match self {
            Self::Replica(_) => &[],
            Self::Client(client) => &client.answers,
        }
    }
}

/// Prints the textbook's variables on one line. With `{:#?}`, each has its name and a line of its own.
impl<S: Service> fmt::Debug for ActorState<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replica(replica) if f.alternate() => write_replica_tables(f, replica),
            Self::Replica(ReplicaState { durable: replica, causal, .. }) => {
                let log: Vec<_> = replica.log().map(|record| record.key()).collect();
                let executed: Vec<_> = replica.executed().map(|(id, _)| id).collect();

                write!(f, "value {:?} at {:?}, ", replica.value(), replica.value_ts())?;
                write!(f, "log {log:?} at {:?}, executed {executed:?}, ", replica.replica_ts())?;
                write!(f, "table {:?}", causal.timestamp_table)?;
                causal.waiting.keys().try_for_each(|id| write!(f, ", {id:?} waits"))
            }
            Self::Client(ClientState { front_end, answers, restarts, .. }) => {
                let mut open = (front_end.in_flight.len() + front_end.outbox.len()).to_string();
                if *restarts > 0 {
                    open += &format!(", after restart {restarts}");
                }

                if !f.alternate() {
                    let ts = &front_end.ts;
                    return write!(f, "has seen {ts:?}, answers {answers:?}, open requests {open}");
                }

                writeln!(f, "  timestamp                 {:?}", front_end.ts)?;
                writeln!(f, "  answers                   {answers:?}")?;
                write!(f, "  open requests             {open}")
            }
        }
    }
}

/// Writes the tables of a replica manager as the textbook does, with each record as `<i, ts, op, prev, id>`.
fn write_replica_tables<S: Service>(
    f: &mut fmt::Formatter<'_>,
    ReplicaState { durable: replica, causal, .. }: &ReplicaState<S>,
) -> fmt::Result {
    writeln!(f, "  value                     {:?}", replica.value())?;
    writeln!(f, "  value timestamp           {:?}", replica.value_ts())?;
    writeln!(f, "  replica timestamp         {:?}", replica.replica_ts())?;

    if replica.log_len() == 0 {
        writeln!(f, "  update log                empty")?;
    }
    for (index, record) in replica.log().enumerate() {
        let label = if index == 0 { "update log" } else { "" };
        let (i, ts) = (record.origin, &record.ts);
        let Update { op, prev, id, .. } = &record.update;
        let is_blocked = replica.pending().any(|blocked| blocked.key() == record.key());
        let stage = if is_blocked { "waits" } else { "applied" };
        writeln!(f, "  {label:<25} <{i:?}, ts {ts:?}, op {op:?}, prev {prev:?}, {id:?}> {stage}")?;
    }
    for (id, query) in &causal.waiting {
        writeln!(f, "  waiting query             {id:?}, prev {:?}", query.prev)?;
    }

    let executed: Vec<_> = replica.executed().map(|(id, _)| id).collect();
    writeln!(f, "  executed operation table  {executed:?}")?;
    write!(f, "  timestamp table           {:?}", causal.timestamp_table)
}

/// The state of a replica that stateright keeps over a crash.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable)]
#[serde(bound = "")]
pub struct Stored<S: Service>(pub Arc<DurableState<S>>);

impl<S: Service> fmt::Debug for Stored<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the replica at {:?}", self.0.replica_ts())
    }
}

/// A message with the total order that stateright requires. The order says nothing about causality.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable)]
#[serde(bound = "")]
pub struct Sortable<S: Service>(pub Message<S>);

impl<S: Hashable> Ord for Sortable<S> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.total_cmp(&other.0)
    }
}

impl<S: Hashable> PartialOrd for Sortable<S> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<S: Service> fmt::Debug for Sortable<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Ignore the flag of `{:#?}`, so that a message always prints on one line.
        write!(f, "{:?}", self.0)
    }
}
