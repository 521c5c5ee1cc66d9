//! The state of a scenario: the nodes, the messages in flight, and the checker.

use super::{ProtocolVariant, StopReason, SystemUnderTest, command::CLIENTS_MAX};
use crate::{explain, recording::RunBuilder};
use chinwag_catalogue::{
    application::{Application, Op, Operations, Payload, Tag, Tags, name, operation},
    model::{DEFAULTS, Links, Model, ServiceKind},
    node::{ClientNode, MemberState, Node, NodeState, Outgoing, ReplicaNodeState, UNLIMITED},
    properties::{Kind as PropertyKind, PROPERTIES, Scope, is_step_property},
    system::NodeEvent,
    view::{Constants, View},
};
use chinwag_models::mutants::{MUTANTS, Mutant};
use chinwag_proto::{
    ClientId, FrontEnd, Input, Message, ReplicaId, RequestId, Routing, Sender, Timer, Timestamp,
};
use chinwag_render::{MessageRef, RunStep};
use chinwag_services::StoreOp;
use std::ops::Range;

/// The violated property if messages never end. The engine checks it, so it has no predicate.
pub(super) const TERMINATION: &str = chinwag_catalogue::properties::TERMINATION.name;

/// Maximum number of messages in flight.
const IN_FLIGHT_MAX: usize = 1_000;

/// Characters of the key of an update that fills a fragment of gossip: two do not fit into one.
const LARGE_KEY_CHARACTERS: usize = 33_000;

/// A message in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Packet {
    /// The identifier of the message, which its copies share.
    pub id: u64,
    pub from: usize,
    /// The receiver, unless the scenario names another one.
    pub to: usize,
    /// The possible receivers.
    pub possible_receivers: Range<usize>,
    pub message: Message<Application>,
}

/// The nodes, replicas first, and the messages between them.
#[derive(Debug)]
pub(super) struct Cluster<F> {
    pub model: Model,
    pub fragments: bool,
    /// The gossip links, or `None` for a full mesh.
    pub links: Option<Vec<(u16, u16)>>,
    pub nodes: Vec<Node>,
    pub locals: Vec<NodeState>,
    /// The node of the last step, and its previous state.
    pub previous: Option<(usize, NodeState)>,
    pub in_flight: Vec<Packet>,
    /// Replicas that have stopped.
    pub halted: Vec<bool>,
    /// Names of clients, in order.
    pub clients: Vec<String>,
    pub asked: Tags,
    /// The seeded bug that the scenario itself asks for.
    pub bug: Option<&'static Mutant>,
    /// The property that alone is checked.
    claim: Option<&'static str>,
    /// The recorded steps, if recording is on.
    pub builder: Option<RunBuilder<u64>>,
    /// The line of the scenario that is being executed.
    pub line: String,
    /// Messages so far.
    pub(super) sent: u64,
    pub(super) by: ProtocolVariant,
    pub(super) system_under_test: F,
}

impl<F: SystemUnderTest> Cluster<F> {
    pub fn new(by: ProtocolVariant, system_under_test: F) -> Self {
        let model = Model {
            crashes: &[UNLIMITED; 16],
            tracks_late_duplicates: true,
            step_properties: false,
            pulls: false,
            relays: false,
            ..DEFAULTS
        };
        Self {
            model,
            fragments: false,
            links: None,
            nodes: Vec::new(),
            locals: Vec::new(),
            previous: None,
            in_flight: Vec::new(),
            halted: Vec::new(),
            clients: Vec::new(),
            asked: Tags::default(),
            bug: None,
            claim: None,
            builder: None,
            line: String::new(),
            sent: 0,
            by,
            system_under_test,
        }
    }

    /// Starts the replicas, after their setup is complete.
    pub fn begin(&mut self) -> Result<(), StopReason> {
        if !self.nodes.is_empty() {
            return Ok(());
        }
        if self.fragments {
            self.model.records_per_gossip_max = 1;
        }
        self.nodes = self.model.nodes(self.by.variant);
        for actor in &mut self.nodes {
            let Node::Replica(manager) = actor else { continue };
            if let Some(links) = &self.links {
                let own = links.iter().filter(|(from, _)| *from == manager.node.id.0);
                manager.node.partners = own.map(|(_, to)| ReplicaId(*to)).collect();
            }
            self.system_under_test.begin(&manager.node).map_err(StopReason::Diverged)?;
        }
        self.locals = self.nodes.iter().map(|actor| actor.start().0).collect();
        self.halted = vec![false; self.nodes.len()];
        for node in 0..self.nodes.len() {
            self.record_node(node);
        }
        Ok(())
    }

    pub fn replicas(&self) -> usize {
        self.model.membership().replicas.into()
    }

    pub fn add_client(
        &mut self,
        name: &str,
        home: Option<u16>,
        copies: u16,
        claims: Option<Timestamp>,
    ) -> Result<(), StopReason> {
        self.begin()?;
        if self.clients.len() >= CLIENTS_MAX {
            return Err(StopReason::InvalidCommand(format!(
                "a scenario has up to {CLIENTS_MAX} clients"
            )));
        }
        if self.node(name).is_ok() {
            return Err(StopReason::InvalidCommand(format!("there is a {name:?} already")));
        }
        let membership = self.model.membership();
        let id = ClientId(self.clients.len() as u64);
        let routing = home.map_or(Routing::Any, |home| Routing::Home(ReplicaId(home)));
        let mut node = FrontEnd::new(id, 0, membership, routing);
        node.copies = copies;
        self.model.forges_dependencies |= claims.is_some();
        let seen = claims.unwrap_or(membership.zero());
        let is_there = home.is_none_or(|home| home < membership.replicas);
        if seen.len() != usize::from(membership.replicas) || !is_there {
            return Err(StopReason::InvalidCommand(
                "the cluster has another number of replicas".into(),
            ));
        }
        let fills = self.fragments && self.system_under_test.encodes_messages();
        let op =
            if fills { Operations::Of(large_update) } else { operation(self.model.service, None) };
        let script = Vec::new();
        let route = None;
        let retries = 0;
        let restarts = 0;
        let keeps_history = true;
        let gives_up = false;
        let driver = self.by.variant.driver;
        let step_properties = self.model.step_properties;
        let client = ClientNode {
            node,
            script,
            route,
            retries,
            restarts,
            seen,
            op,
            keeps_history,
            gives_up,
            driver,
            step_properties,
        };
        let actor = Node::Client(client);
        self.locals.push(actor.start().0);
        self.nodes.push(actor);
        self.clients.push(name.into());
        self.record_node(self.nodes.len() - 1);
        Ok(())
    }

    /// The node of this name: a client's, or a replica's number.
    pub fn node(&self, name: &str) -> Result<usize, StopReason> {
        let client = self.clients.iter().position(|client| client == name);
        let manager = name.trim_start_matches("rm").parse().ok();
        let manager = manager.filter(|index| *index < self.replicas());
        let found = client.map(|index| self.replicas() + index).or(manager);
        found.ok_or_else(|| StopReason::InvalidCommand(format!("there is no {name:?}")))
    }

    pub fn manager(&self, node: usize) -> Option<&ReplicaNodeState> {
        match self.locals.get(node) {
            Some(NodeState::Replica(manager)) => Some(manager),
            _ => None,
        }
    }

    pub fn sender(&self, node: usize) -> Sender {
        match node.checked_sub(self.replicas()) {
            None => Sender::Replica(ReplicaId(node as u16)),
            Some(client) => Sender::FrontEnd(ClientId(client as u64)),
        }
    }

    // ---- what happens ----

    /// Takes one atomic step of a node. Returns its messages, which are now in flight.
    pub fn step(
        &mut self,
        node: usize,
        input: Input<Application>,
    ) -> Result<Vec<Packet>, StopReason> {
        self.step_with(node, input, None)
    }

    pub fn step_with(
        &mut self,
        node: usize,
        input: Input<Application>,
        received: Option<MessageRef>,
    ) -> Result<Vec<Packet>, StopReason> {
        let action = match &input {
            Input::Message(Sender::Replica(id), message) => {
                explain::describe_receipt(message, &format!("{id:?}"))
            }
            Input::Message(Sender::FrontEnd(id), message) => {
                explain::describe_receipt(message, &format!("{id:?}"))
            }
            Input::Timer(timer) => explain::describe_event(&NodeEvent::Timer(*timer)),
            Input::Request(_) => "asks".to_owned(),
            Input::Clock(elapsed_ms) => format!("measures {elapsed_ms} ms"),
            Input::Trim(_) => "trims its log".to_owned(),
            Input::Cancel(_) => "gives up a request".to_owned(),
        };
        let (local, sends) = self.nodes[node].step(&self.locals[node], input.clone());
        if let (NodeState::Replica(manager), Sender::Replica(id)) = (&local, self.sender(node)) {
            let same = match manager.member_state {
                MemberState::Lost => self.system_under_test.lost(id, &input),
                _ => self.system_under_test.step(id, &input, &sends, &manager.state),
            };
            same.map_err(StopReason::Diverged)?;
            self.halted[node] |= manager.member_state == MemberState::Lost;
        }
        self.commit_step(
            RunStep { lane: node, action, received, ..RunStep::default() },
            local,
            sends,
        )
    }

    /// Lets a client act.
    pub fn act(
        &mut self,
        node: usize,
        action: &str,
        act: impl FnOnce(&mut ClientNode, &NodeState) -> (NodeState, Vec<Outgoing>),
    ) -> Result<Vec<Packet>, StopReason> {
        let Node::Client(client) = &mut self.nodes[node] else {
            return Err(StopReason::InvalidCommand("that is not a client".into()));
        };
        let (local, sends) = act(client, &self.locals[node]);
        self.commit_step(
            RunStep { lane: node, action: action.into(), ..RunStep::default() },
            local,
            sends,
        )
    }

    pub(super) fn commit_step(
        &mut self,
        told: RunStep,
        local: NodeState,
        sends: Vec<Outgoing>,
    ) -> Result<Vec<Packet>, StopReason> {
        let node = told.lane;
        let before = std::mem::replace(&mut self.locals[node], local);
        let packets: Vec<_> = sends.into_iter().map(|sent| self.packet(node, sent)).collect();
        self.in_flight.extend(packets.iter().cloned());
        self.record_step(told, &before, &packets);
        self.previous = Some((node, before));
        if self.in_flight.len() > IN_FLIGHT_MAX {
            return Err(StopReason::InvalidCommand(format!(
                "more than {IN_FLIGHT_MAX} messages are in flight"
            )));
        }
        self.check(&[Scope::Node, Scope::Pair])?;
        Ok(packets)
    }

    /// The timer for gossip fires.
    pub fn gossip(&mut self, from: usize, to: usize) -> Result<Vec<Packet>, StopReason> {
        self.step(from, Input::Timer(Timer::Gossip { to: ReplicaId(to as u16) }))
    }

    // ---- the checker ----

    /// Checks all properties of these scopes.
    pub fn check(&self, scopes: &[Scope]) -> Result<(), StopReason> {
        let setting = self.constants();
        let whole = |scope| setting.connected || !matches!(scope, Scope::Idle | Scope::End);
        let view = View::of(&setting, self.locals.iter().enumerate());
        let claimed = |property_name| self.claim.is_none_or(|claim| claim == property_name);
        let judged =
            PROPERTIES.iter().filter(|p| p.kind == PropertyKind::Always && claimed(p.name));
        let fails =
            judged.filter(|p| whole(p.scope) && scopes.contains(&p.scope) && !(p.holds)(&view));
        let property_names: Vec<_> = fails.map(|property| property.name).collect();
        if property_names.is_empty() { Ok(()) } else { Err(StopReason::Violated(property_names)) }
    }

    pub(super) fn constants(&self) -> Constants {
        // Convergence is not required during a partition.
        let whole = self.links.is_none();
        Constants { updates: self.asked, connected: whole, ..self.model.constants() }
    }

    // ---- names ----

    pub fn node_name(&self, node: usize) -> String {
        match node.checked_sub(self.replicas()) {
            None => format!("rm{node}"),
            Some(client) => self.clients[client].clone(),
        }
    }

    /// `c1#0`.
    pub fn request_name(&self, id: RequestId) -> String {
        // No client has sent the empty updates of a leader.
        let client = self.clients.get(id.client.0 as usize).map_or("leader", String::as_str);
        format!("{client}{:?}", id.serial)
    }

    /// Changes a setting. This is possible only before any node has started.
    pub fn set_up(&mut self, set: impl FnOnce(&mut Self)) -> Result<(), StopReason> {
        if !self.nodes.is_empty() {
            return Err(StopReason::InvalidCommand(
                "this command must come before the first client".into(),
            ));
        }
        set(self);
        Ok(())
    }

    pub fn set_ring(&mut self) {
        self.model.links = Links::Ring;
    }

    /// Enables the seeded bug with this name.
    pub fn enable_bug(&mut self, name: &str) -> Result<(), StopReason> {
        let known = MUTANTS.iter().find(|mutant| mutant.name == name);
        let mutant = known.ok_or_else(|| {
            StopReason::InvalidCommand(
                "there is no such seeded bug; `check --list` shows them".into(),
            )
        })?;
        self.set_up(|s| {
            s.by = ProtocolVariant::from(mutant);
            s.bug = Some(mutant);
        })
    }

    /// Checks only this property, and always that gossip terminates. Single steps are checked only for a
    /// property about them, because a seeded bug violates such a property before its consequences show.
    pub fn claim(&mut self, property_name: &str) -> Result<(), StopReason> {
        let promised = PROPERTIES.iter().filter(|p| p.kind == PropertyKind::Always).map(|p| p.name);
        let known = promised.chain([TERMINATION]).find(|known| *known == property_name);
        let known = known.ok_or_else(|| {
            StopReason::InvalidCommand(
                "there is no such property; `check --list` shows them".into(),
            )
        })?;
        self.set_up(|s| {
            s.claim = Some(known);
            s.model.step_properties = is_step_property(known);
        })
    }

    pub fn set_service(&mut self, service: ServiceKind) {
        self.model.service = service;
    }
}

/// An update whose log record fills a fragment of gossip.
fn large_update(tag: Tag) -> Op {
    let key = "-".repeat(LARGE_KEY_CHARACTERS);
    let value = name(tag);
    Op { tag, payload: Payload::Register(StoreOp::Put { key, value }) }
}
