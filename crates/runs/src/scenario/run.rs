//! Executes the commands of a scenario in order.

use super::{
    ClientRequest, Command, MessageSelector, ProtocolVariant, StopReason, SystemUnderTest,
    cluster::{Cluster, Packet},
    show,
};
use crate::{
    explain,
    recording::{Recording, RunBuilder},
};
use chinwag_catalogue::{
    application::{Tag, name},
    node::{ClientAction, ClientNode, NodeState, Outgoing},
};
use chinwag_proto::{Input, Message, ReplicaId, RequestId, Sequencing, Timer, Timestamp};

/// The output of a command for a missing message.
pub(super) const NOTHING: &str = "no such message in flight";

/// A running scenario.
#[derive(Debug)]
pub struct Run<F> {
    pub(super) cluster: Cluster<F>,
}

impl<F: SystemUnderTest> Run<F> {
    /// Creates a run without replicas or clients.
    pub fn new(by: ProtocolVariant, system_under_test: F) -> Self {
        Self { cluster: Cluster::new(by, system_under_test) }
    }

    /// Records each further step.
    pub(super) fn recorded(mut self) -> Self {
        self.cluster.builder = Some(RunBuilder::truncating());
        self
    }

    /// Sets the line to which the next recorded steps belong.
    pub(super) fn line(&mut self, line: &str) {
        self.cluster.line = line.into();
    }

    /// Returns the recording.
    pub(super) fn recording(self) -> Recording {
        let model = self.cluster.summary();
        let replicas = self.cluster.model.replicas;
        let mut recording = self.cluster.builder.map(RunBuilder::finish).unwrap_or_default();
        recording.run.model = model;
        recording.run.notation = explain::notation(replicas);
        recording
    }

    /// Executes a command, and adds its output.
    pub fn execute(&mut self, command: &Command, out: &mut Vec<String>) -> Result<(), StopReason> {
        let cluster = &mut self.cluster;
        match command {
            Command::Replicas(n) => cluster.set_up(|s| s.model.replicas = *n),
            Command::Fragments => cluster.set_up(|s| s.fragments = true),
            Command::Pulls => cluster.set_up(|s| s.model.pulls = true),
            Command::Relays => cluster.set_up(|s| s.model.relays = true),
            Command::Ring => cluster.set_up(Cluster::set_ring),
            Command::Link(from, to) => {
                cluster.set_up(|s| s.links.get_or_insert_default().push((*from, *to)))
            }
            Command::NoLinks => cluster.set_up(|s| s.links = Some(Vec::new())),
            Command::Batch(n) => cluster.set_up(|s| s.model.batch = *n),
            Command::Service(service) => cluster.set_up(|s| s.set_service(*service)),
            Command::Bug(name) => cluster.enable_bug(name),
            Command::Claim(property_name) => cluster.claim(property_name),
            Command::Client { name, home, copies, claims } => {
                cluster.add_client(name, *home, *copies, claims.clone())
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
            Command::DeliverAll => cluster.deliver_all(out),
            Command::DropAll => {
                out.push(format!("{} lost", cluster.in_flight.len()));
                while !cluster.in_flight.is_empty() {
                    let packet = cluster.in_flight.remove(0);
                    cluster.record_loss(&packet);
                }
                Ok(())
            }
            Command::Halt(n) => self.halt(*n),
            Command::Start(n) => self.start(*n, true),
            Command::Crash(n) => self.start(*n, false),
            Command::BackUp(n) => self.back_up(*n),
            Command::Restore(n) => self.restore(*n, out),
            Command::Show(name) => {
                cluster.begin()?;
                let node = cluster.node(name)?;
                show::node(cluster, node, out);
                Ok(())
            }
            Command::InFlight => {
                out.extend(
                    cluster.in_flight.iter().map(|packet| show::message_line(cluster, packet)),
                );
                Ok(())
            }
            Command::Settle { patiently } => {
                cluster.settle(*patiently)?;
                out.push("all is quiet".into());
                Ok(())
            }
        }
    }

    // ---- clients ----

    fn ask(
        &mut self,
        client: &str,
        asked: &ClientRequest,
        via: Option<u16>,
        whole: bool,
        out: &mut Vec<String>,
    ) -> Result<(), StopReason> {
        let cluster = &mut self.cluster;
        let node = cluster.node(client)?;
        let line = match asked {
            ClientRequest::Update(tag) => ClientAction::Update(fresh(cluster, *tag)?),
            ClientRequest::Independent(tag) => ClientAction::Independent(fresh(cluster, *tag)?),
            ClientRequest::Query => ClientAction::Query,
            ClientRequest::Wait => ClientAction::Wait,
            ClientRequest::Tell(other) => {
                let client = cluster.node(other)?.checked_sub(cluster.replicas());
                let none = || StopReason::InvalidCommand(format!("{other:?} is not a client"));
                ClientAction::Tell(client.ok_or_else(none)? as u64)
            }
        };
        let via = self.contact(via, 0)?;
        let sent = self
            .cluster
            .act(node, &in_words(asked), |client, local| ask_line(client, local, via, line))?;
        if sent.is_empty() && *asked != ClientRequest::Wait {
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
        let node = self.cluster.node(client)?;
        // After a timeout, a client turns to the next replica by itself.
        let before = self.contact(via, self.cluster.model.membership().replicas - 1)?;
        if let (Some(contact), NodeState::Client(local)) = (before, &mut self.cluster.locals[node])
        {
            local.state.contact = contact;
        }
        let numbers: Vec<_> = match &self.cluster.locals[node] {
            NodeState::Client(local) => local.state.in_flight.keys().copied().collect(),
            NodeState::Replica(_) => Vec::new(),
        };
        if number.is_some_and(|number| !numbers.contains(&number)) {
            return Err(StopReason::InvalidCommand("there is no such unanswered request".into()));
        }
        for number in numbers.into_iter().filter(|one| number.is_none_or(|only| only == *one)) {
            let sent = self.cluster.step(node, Input::Timer(Timer::Retry { number }))?;
            out.extend(sent.iter().map(|packet| show::message_line(&self.cluster, packet)));
        }
        Ok(())
    }

    /// Returns the replica at this distance from the named one.
    fn contact(&self, via: Option<u16>, later: u16) -> Result<Option<ReplicaId>, StopReason> {
        let replicas = self.cluster.model.membership().replicas;
        if via.is_some_and(|via| via >= replicas) {
            return Err(StopReason::InvalidCommand(format!("there are {replicas} replicas")));
        }
        Ok(via.map(|via| ReplicaId((via + later) % replicas)))
    }

    fn restart_client(&mut self, client: &str) -> Result<(), StopReason> {
        let node = self.cluster.node(client)?;
        self.cluster.act(node, "loses its state and restarts", restarted_client).map(drop)
    }

    // ---- replicas ----

    fn gossip(
        &mut self,
        from: u16,
        to: u16,
        whole: bool,
        out: &mut Vec<String>,
    ) -> Result<(), StopReason> {
        let cluster = &mut self.cluster;
        if from == to {
            return Err(StopReason::InvalidCommand("a replica does not gossip to itself".into()));
        }
        cluster.begin()?;
        let from = cluster.node(&from.to_string())?;
        let to = cluster.node(&to.to_string())?;
        cluster.require_not_restored(from)?;
        if cluster.halted[from] {
            out.push(format!("{} is down", cluster.node_name(from)));
            return Ok(());
        }
        let sent = cluster.gossip(from, to)?;
        if sent.is_empty() {
            out.push(format!("{} has nothing to send", cluster.node_name(from)));
        }
        if whole {
            for packet in sent.iter() {
                cluster.take(packet);
                cluster.arrive(packet, out)?;
            }
        }
        Ok(())
    }

    fn vote(&mut self, manager: u16, out: &mut Vec<String>) -> Result<(), StopReason> {
        let cluster = &mut self.cluster;
        cluster.begin()?;
        let node = cluster.node(&manager.to_string())?;
        cluster.require_not_restored(node)?;
        if cluster.halted[node] {
            out.push(format!("{} is down", cluster.node_name(node)));
            return Ok(());
        }
        let sent = cluster.step(node, Input::Timer(Timer::Order))?;
        out.extend(sent.iter().map(|packet| show::message_line(cluster, packet)));
        Ok(())
    }

    fn halt(&mut self, manager: u16) -> Result<(), StopReason> {
        self.cluster.begin()?;
        let node = self.cluster.node(&manager.to_string())?;
        self.cluster.halted[node] = true;
        self.cluster.record_stop(node);
        Ok(())
    }

    fn start(&mut self, manager: u16, was_down: bool) -> Result<(), StopReason> {
        self.cluster.begin()?;
        let node = self.cluster.node(&manager.to_string())?;
        if self.cluster.halted[node] != was_down {
            return Err(StopReason::InvalidCommand(format!("rm{manager} is up or down already")));
        }
        self.cluster.restart(node)
    }

    fn back_up(&mut self, manager: u16) -> Result<(), StopReason> {
        self.cluster.begin()?;
        let node = self.cluster.node(&manager.to_string())?;
        self.cluster.back_up(node)
    }

    fn restore(&mut self, manager: u16, out: &mut Vec<String>) -> Result<(), StopReason> {
        self.cluster.begin()?;
        let node = self.cluster.node(&manager.to_string())?;
        self.cluster.restore(node)?;
        let name = self.cluster.node_name(node);
        out.push(format!(
            "{name} accepts no updates until its peers report which of its updates they have"
        ));
        Ok(())
    }

    // ---- messages ----

    /// Delivers these messages and the replies to them. Other messages stay in flight.
    fn exchange(&mut self, sent: Vec<Packet>, out: &mut Vec<String>) -> Result<(), StopReason> {
        for packet in sent {
            self.cluster.take(&packet);
            let id = request(&packet.message);
            let shown = out.len();
            let comes = self.cluster.arrive(&packet, out)?;
            let replies: Vec<_> =
                comes.into_iter().filter(|c| request(&c.message) == id && id.is_some()).collect();
            if !replies.is_empty() {
                // The reply shows the same information.
                out.truncate(shown);
            }
            for reply in replies {
                self.cluster.take(&reply);
                self.cluster.arrive(&reply, out)?;
            }
        }
        Ok(())
    }

    fn deliver(&mut self, pick: &MessageSelector, out: &mut Vec<String>) -> Result<(), StopReason> {
        let Some(place) = self.cluster.find(pick)? else {
            out.push(NOTHING.into());
            return Ok(());
        };
        let mut packet = if pick.again {
            self.cluster.in_flight[place].clone()
        } else {
            self.cluster.in_flight.remove(place)
        };
        packet.to = self.cluster.node(&pick.to)?;
        self.cluster.arrive(&packet, out).map(drop)
    }

    fn lose(&mut self, pick: &MessageSelector, out: &mut Vec<String>) -> Result<(), StopReason> {
        match self.cluster.find(pick)? {
            Some(place) => {
                let packet = self.cluster.in_flight.remove(place);
                self.cluster.record_loss(&packet);
            }
            None => out.push(NOTHING.into()),
        }
        Ok(())
    }
}

/// Describes a request of a client.
fn in_words(asked: &ClientRequest) -> String {
    match asked {
        ClientRequest::Update(tag) => format!("requests update {}", name(*tag)),
        ClientRequest::Independent(tag) => {
            format!("requests update {}, without waiting", name(*tag))
        }
        ClientRequest::Query => "requests a query".into(),
        ClientRequest::Tell(other) => format!("sends its timestamp to {other}"),
        ClientRequest::Wait => "waits for a message from another client".into(),
    }
}

fn fresh<F: SystemUnderTest>(cluster: &mut Cluster<F>, tag: Tag) -> Result<Tag, StopReason> {
    if cluster.asked.contains(tag) {
        return Err(StopReason::InvalidCommand("an update with this name exists already".into()));
    }
    cluster.asked = cluster.asked.with(tag);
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
fn restarted_client(client: &mut ClientNode, local: &NodeState) -> (NodeState, Vec<Outgoing>) {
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
        NodeState::Client(chinwag_catalogue::node::ClientNodeState {
            dependencies: causes,
            history,
            ..fresh
        }),
        sends,
    )
}

/// Which request a message is about.
fn request(message: &Message<chinwag_catalogue::application::Application>) -> Option<RequestId> {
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
