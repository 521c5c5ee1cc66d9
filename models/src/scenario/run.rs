//! Executes the commands of a scenario in order.

use super::{
    Asked, Command, Pick, ProtocolVariant, StopReason, SystemUnderTest, show,
    stage::{Packet, Stage},
};
use crate::{
    application::{Tag, name},
    explain,
    node::{ClientAction, ClientNode, NodeState, Outgoing},
    recording::{Recording, RunBuilder},
};
use chinwag::{
    ReplicaId, RequestId, Timestamp,
    protocol::{Input, Message, Sequencing, Timer},
};

/// The output of a command for a missing message.
pub(super) const NOTHING: &str = "no such message in flight";

/// A running scenario.
#[derive(Debug)]
pub struct Run<F> {
    pub(super) stage: Stage<F>,
}

impl<F: SystemUnderTest> Run<F> {
    /// Creates a run without replicas or clients.
    pub fn new(by: ProtocolVariant, follower: F) -> Self {
        Self { stage: Stage::new(by, follower) }
    }

    /// Records each further step.
    pub(super) fn recorded(mut self) -> Self {
        self.stage.builder = Some(RunBuilder::truncating());
        self
    }

    /// Sets the line to which the next recorded steps belong.
    pub(super) fn line(&mut self, line: &str) {
        self.stage.line = line.into();
    }

    /// Returns the recording.
    pub(super) fn recording(self) -> Recording {
        let model = self.stage.in_short();
        let writable = self.stage.model.writable;
        let mut recording = self.stage.builder.map(RunBuilder::finish).unwrap_or_default();
        recording.run.model = model;
        recording.run.notation = explain::notation(writable);
        recording
    }

    /// Executes a command, and adds its output.
    pub fn execute(&mut self, command: &Command, out: &mut Vec<String>) -> Result<(), StopReason> {
        let stage = &mut self.stage;
        match command {
            Command::Replicas(n) => stage.set_up(|s| s.model.writable = *n),
            Command::ReadOnly(n) => stage.set_up(|s| s.model.read_only = *n),
            Command::Fragments => stage.set_up(|s| s.fragments = true),
            Command::Pulls => stage.set_up(|s| s.model.pulls = true),
            Command::Ring => stage.set_up(Stage::set_ring),
            Command::Link(from, to) => {
                stage.set_up(|s| s.links.get_or_insert_default().push((*from, *to)))
            }
            Command::NoLinks => stage.set_up(|s| s.links = Some(Vec::new())),
            Command::Batch(n) => stage.set_up(|s| s.model.batch = *n),
            Command::Service(service) => stage.set_up(|s| s.serve(*service)),
            Command::Bug(name) => stage.break_by(name),
            Command::Claim(sentence) => stage.claim(sentence),
            Command::Client { name, home, copies, claims } => {
                stage.add_client(name, *home, *copies, claims.clone())
            }
            Command::Ask { client, asked, via, whole } => {
                self.ask(client, asked, *via, *whole, out)
            }
            Command::Retry { client, number, via } => self.retry(client, *number, *via, out),
            Command::Restart(client) => self.restart_client(client),
            Command::Gossip { from, to, whole } => self.gossip(*from, *to, *whole, out),
            Command::Vote(n) => self.vote(*n, out),
            Command::Deliver(pick) => self.deliver(pick, out),
            Command::Drop(pick) => self.lose(pick, out),
            Command::DeliverAll => stage.deliver_all(out),
            Command::DropAll => {
                out.push(format!("{} lost", stage.flight.len()));
                while !stage.flight.is_empty() {
                    let packet = stage.flight.remove(0);
                    stage.lost(&packet);
                }
                Ok(())
            }
            Command::Halt(n) => self.halt(*n),
            Command::Start(n) => self.start(*n, true),
            Command::Crash(n) => self.start(*n, false),
            Command::BackUp(n) => self.back_up(*n),
            Command::Restore(n) => self.restore(*n, out),
            Command::Replaces => stage.may_replace(),
            Command::Membership(n, turn) => {
                stage.begin()?;
                let node = stage.node(&n.to_string())?;
                stage.takes_turn(node, *turn)
            }
            Command::Show(name) => {
                stage.begin()?;
                let node = stage.node(name)?;
                show::node(stage, node, out);
                Ok(())
            }
            Command::Flight => {
                out.extend(stage.flight.iter().map(|packet| show::message_line(stage, packet)));
                Ok(())
            }
            Command::Settle { patiently } => {
                stage.settle(*patiently)?;
                out.push("all is quiet".into());
                Ok(())
            }
        }
    }

    // ---- clients ----

    fn ask(
        &mut self,
        client: &str,
        asked: &Asked,
        via: Option<u16>,
        whole: bool,
        out: &mut Vec<String>,
    ) -> Result<(), StopReason> {
        let stage = &mut self.stage;
        let node = stage.node(client)?;
        let line = match asked {
            Asked::Update(tag) => ClientAction::Update(fresh(stage, *tag)?),
            Asked::Independent(tag) => ClientAction::Independent(fresh(stage, *tag)?),
            Asked::Query => ClientAction::Query,
            Asked::Wait => ClientAction::Wait,
            Asked::Tell(other) => {
                let client = stage.node(other)?.checked_sub(stage.replicas());
                let none = || StopReason::InvalidCommand(format!("{other:?} is not a client"));
                ClientAction::Tell(client.ok_or_else(none)? as u64)
            }
        };
        let via = self.contact(via, 0)?;
        let sent = self
            .stage
            .act(node, &words(asked), |client, local| ask_line(client, local, via, line))?;
        if sent.is_empty() && *asked != Asked::Wait {
            out.push("the request is queued".into());
        }
        if whole { self.exchange(sent, out) } else { Ok(()) }
    }

    fn retry(
        &mut self,
        client: &str,
        number: Option<u64>,
        via: Option<u16>,
        out: &mut Vec<String>,
    ) -> Result<(), StopReason> {
        let node = self.stage.node(client)?;
        // After a timeout, a client turns to the next replica by itself.
        let before = self.contact(via, self.stage.model.membership().replicas - 1)?;
        if let (Some(contact), NodeState::Client(local)) = (before, &mut self.stage.locals[node]) {
            local.state.contact = contact;
        }
        let numbers: Vec<_> = match &self.stage.locals[node] {
            NodeState::Client(local) => local.state.in_flight.keys().copied().collect(),
            NodeState::Replica(_) => Vec::new(),
        };
        if number.is_some_and(|number| !numbers.contains(&number)) {
            return Err(StopReason::InvalidCommand("there is no such unanswered request".into()));
        }
        for number in numbers.into_iter().filter(|one| number.is_none_or(|only| only == *one)) {
            let sent = self.stage.step(node, Input::Timer(Timer::Retry { number }))?;
            out.extend(sent.iter().map(|packet| show::message_line(&self.stage, packet)));
        }
        Ok(())
    }

    /// Returns the replica at this distance from the named one.
    fn contact(&self, via: Option<u16>, later: u16) -> Result<Option<ReplicaId>, StopReason> {
        let replicas = self.stage.model.membership().replicas;
        if via.is_some_and(|via| via >= replicas) {
            return Err(StopReason::InvalidCommand(format!("there are {replicas} replicas")));
        }
        Ok(via.map(|via| ReplicaId((via + later) % replicas)))
    }

    fn restart_client(&mut self, client: &str) -> Result<(), StopReason> {
        let node = self.stage.node(client)?;
        self.stage.act(node, "loses its state and restarts", anew).map(drop)
    }

    // ---- replicas ----

    fn gossip(
        &mut self,
        from: u16,
        to: u16,
        whole: bool,
        out: &mut Vec<String>,
    ) -> Result<(), StopReason> {
        let stage = &mut self.stage;
        if from == to {
            return Err(StopReason::InvalidCommand("a replica does not gossip to itself".into()));
        }
        stage.begin()?;
        let from = stage.node(&from.to_string())?;
        let to = stage.node(&to.to_string())?;
        stage.has_its_own(from)?;
        if stage.halted[from] {
            out.push(format!("{} is down", stage.node_name(from)));
            return Ok(());
        }
        let sent = stage.gossip(from, to)?;
        if sent.is_empty() {
            out.push(format!("{} has nothing to send", stage.node_name(from)));
        }
        for packet in sent.iter().filter(|_| whole) {
            stage.take(packet);
            stage.arrive(packet, out)?;
        }
        Ok(())
    }

    fn vote(&mut self, manager: u16, out: &mut Vec<String>) -> Result<(), StopReason> {
        let stage = &mut self.stage;
        stage.begin()?;
        let node = stage.node(&manager.to_string())?;
        stage.has_its_own(node)?;
        if stage.halted[node] {
            out.push(format!("{} is down", stage.node_name(node)));
            return Ok(());
        }
        let sent = stage.step(node, Input::Timer(Timer::Order))?;
        out.extend(sent.iter().map(|packet| show::message_line(stage, packet)));
        Ok(())
    }

    fn halt(&mut self, manager: u16) -> Result<(), StopReason> {
        self.stage.begin()?;
        let node = self.stage.node(&manager.to_string())?;
        self.stage.halted[node] = true;
        self.stage.stops(node);
        Ok(())
    }

    fn start(&mut self, manager: u16, was_down: bool) -> Result<(), StopReason> {
        self.stage.begin()?;
        let node = self.stage.node(&manager.to_string())?;
        if self.stage.halted[node] != was_down {
            return Err(StopReason::InvalidCommand(format!("rm{manager} is up or down already")));
        }
        self.stage.restart(node)
    }

    fn back_up(&mut self, manager: u16) -> Result<(), StopReason> {
        self.stage.begin()?;
        let node = self.stage.node(&manager.to_string())?;
        self.stage.back_up(node)
    }

    fn restore(&mut self, manager: u16, out: &mut Vec<String>) -> Result<(), StopReason> {
        self.stage.begin()?;
        let node = self.stage.node(&manager.to_string())?;
        self.stage.restore(node)?;
        let name = self.stage.node_name(node);
        out.push(format!(
            "{name} accepts no updates until its peers report which of its updates they have"
        ));
        Ok(())
    }

    // ---- messages ----

    /// Delivers these messages and the replies to them. Other messages stay in flight.
    fn exchange(&mut self, sent: Vec<Packet>, out: &mut Vec<String>) -> Result<(), StopReason> {
        for packet in sent {
            self.stage.take(&packet);
            let id = request(&packet.message);
            let shown = out.len();
            let comes = self.stage.arrive(&packet, out)?;
            let replies: Vec<_> =
                comes.into_iter().filter(|c| request(&c.message) == id && id.is_some()).collect();
            if !replies.is_empty() {
                // The reply shows the same information.
                out.truncate(shown);
            }
            for reply in replies {
                self.stage.take(&reply);
                self.stage.arrive(&reply, out)?;
            }
        }
        Ok(())
    }

    fn deliver(&mut self, pick: &Pick, out: &mut Vec<String>) -> Result<(), StopReason> {
        let Some(place) = self.stage.find(pick)? else {
            out.push(NOTHING.into());
            return Ok(());
        };
        let mut packet = if pick.again {
            self.stage.flight[place].clone()
        } else {
            self.stage.flight.remove(place)
        };
        packet.to = self.stage.node(&pick.to)?;
        self.stage.arrive(&packet, out).map(drop)
    }

    fn lose(&mut self, pick: &Pick, out: &mut Vec<String>) -> Result<(), StopReason> {
        match self.stage.find(pick)? {
            Some(place) => {
                let packet = self.stage.flight.remove(place);
                self.stage.lost(&packet);
            }
            None => out.push(NOTHING.into()),
        }
        Ok(())
    }
}

/// Describes a request of a client.
fn words(asked: &Asked) -> String {
    match asked {
        Asked::Update(tag) => format!("requests update {}", name(*tag)),
        Asked::Independent(tag) => format!("requests update {}, without waiting", name(*tag)),
        Asked::Query => "requests a query".into(),
        Asked::Tell(other) => format!("sends its timestamp to {other}"),
        Asked::Wait => "waits for a message from another client".into(),
    }
}

fn fresh<F: SystemUnderTest>(stage: &mut Stage<F>, tag: Tag) -> Result<Tag, StopReason> {
    if stage.asked.contains(tag) {
        return Err(StopReason::InvalidCommand("an update with this name exists already".into()));
    }
    stage.asked = stage.asked.with(tag);
    Ok(tag)
}

fn ask_line(
    client: &mut ClientNode,
    local: &NodeState,
    via: Option<ReplicaId>,
    line: ClientAction,
) -> (NodeState, Vec<Outgoing>) {
    let NodeState::Client(mut local) = local.clone() else {
        unreachable!("a party's state has the party's kind")
    };
    local.state.contact = via.unwrap_or(local.state.contact);
    client.script.push(line);
    let (local, sends) = client.resume(&local);
    (NodeState::Client(local), sends)
}

/// Returns the client after a restart, without its state.
fn anew(client: &mut ClientNode, local: &NodeState) -> (NodeState, Vec<Outgoing>) {
    let NodeState::Client(before) = local else {
        unreachable!("a party's state has the party's kind")
    };
    client.node.incarnation += 1;
    client.seen = Timestamp::zero(client.seen.len());
    client.script.clear();
    let (fresh, sends) = client.start();
    let causes = before.dependencies.clone();
    let history = before.history.clone();
    (
        NodeState::Client(crate::node::ClientNodeState { dependencies: causes, history, ..fresh }),
        sends,
    )
}

/// Which request a message is about.
fn request(message: &Message<crate::application::Application>) -> Option<RequestId> {
    match message {
        Message::Update(update) => Some(update.id),
        Message::Query { id, .. }
        | Message::UpdateReply { id, .. }
        | Message::QueryReply { id, .. }
        | Message::Refused { id, .. } => Some(*id),
        Message::Sequencing(Sequencing::Forward(update)) => Some(update.id),
        Message::Gossip(_)
        | Message::Pull { .. }
        | Message::Tell { .. }
        | Message::Sequencing(_) => None,
    }
}
