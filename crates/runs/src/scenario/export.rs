//! A path of a model of the catalogue as the text of a scenario, which takes the same steps.
//!
//! Each command is executed at once, and all nodes are compared with those of the model. Steps that the
//! language cannot express are an error, so no exported text leads to another state.

use super::{
    Block, Command, MessageSelector, PROTOCOL, Run, Script, Selector, StopReason, cluster::Packet,
    network::kind_of,
};
use crate::explain::{self, Action, Snapshot};
use chinwag_catalogue::{
    application::{Application, name},
    engine::{self, Envelope, Expectation, PropertyInfo, System as _, Trace},
    model::{Family, Links, Model, ReplicaChoice, ServiceKind},
    node::{ClientAction, ClientNodeState, MembershipEvent, NodeState, ReplicaNodeState},
    system::{NodeEvent, System},
};
use chinwag_models::mutants::Mutant;
use chinwag_proto::{Limits, Message, ReplicaId, Timer, Timestamp};

type MessageEnvelope = Envelope<Message<Application>>;

/// Returns the path as the text of a scenario. The error names the first step that the language cannot
/// express.
pub fn export(
    system: &System,
    trace: &Trace<System>,
    mutant: Option<&'static Mutant>,
    property: Option<&PropertyInfo>,
) -> Result<String, String> {
    let model = &system.model;
    if !is_exportable(model) {
        return Err("the language cannot describe this cluster or its clients".to_owned());
    }
    let claim = property.filter(|p| p.expectation != Expectation::Sometimes);
    let mut writer =
        Writer { system, run: Run::new(PROTOCOL, ()), script: Script::default(), stop: None };
    writer.add_paragraph(set_up(model, mutant, claim))?;
    writer.add_paragraph(requests(system))?;
    writer.compare(&trace.start, "the first requests")?;
    let mut taken = 0;
    for step in &trace.steps {
        if writer.stop.is_some() {
            break;
        }
        writer.take(step).map_err(|reason| format!("step {}: {reason}", taken + 1))?;
        taken += 1;
    }
    let is_broken = |claim: &&PropertyInfo| claim.is_found_by(trace.verdict);
    if let (Some(claim), None) = (claim.filter(is_broken), &writer.stop) {
        writer.end(claim)?;
    }
    let about = about(model, mutant, property, trace.steps.len() - taken);
    writer.finish(about)
}

/// Can a scenario describe the cluster and the clients of this model?
pub fn is_exportable(model: &Model) -> bool {
    let waits = |script: &&str| !script.contains('a');
    model.absent.is_empty()
        && model.changes.is_empty()
        && model.restarts == 0
        && model.restart == chinwag_catalogue::model::Restart::AtOnce
        && model.outage.is_empty()
        && !matches!(model.family(), Family::Observed | Family::Store)
        && service(model).is_some()
        && !model.has_reader
        && model.limits == Limits::STANDARD
        && model.scripts.iter().all(waits)
}

/// Returns the comment at the beginning of the text.
fn about(
    model: &Model,
    mutant: Option<&Mutant>,
    property: Option<&PropertyInfo>,
    left_out: usize,
) -> Block {
    let what = match (mutant, property.map(|p| p.expectation)) {
        (Some(mutant), _) => format!("the seeded bug \"{}\" in model {}", mutant.name, model.name),
        (None, Some(Expectation::Sometimes)) | (None, None) => {
            format!("a run of model {}", model.name)
        }
        (None, Some(_)) => format!("a counterexample in model {}", model.name),
    };
    let mut lines = vec![format!("# {}.", explain::capitalised(&what))];
    lines.push(format!("# {}.", explain::capitalised(model.purpose)));
    if let Some(witness) = property.filter(|p| p.expectation == Expectation::Sometimes) {
        lines.push(format!("# It shows: {}.", witness.name));
    }
    if left_out > 0 {
        let steps = if left_out == 1 { "step" } else { "steps" };
        lines.push("# A violated property ends a scenario.".to_owned());
        lines.push(format!("# Omitted: {left_out} more {steps} of the path."));
    }
    block(lines)
}

/// The cluster and its clients.
fn set_up(model: &Model, mutant: Option<&Mutant>, claim: Option<&PropertyInfo>) -> Vec<String> {
    let mut lines = vec![format!("replicas {}", model.replicas)];
    let mut also = |says: bool, line: String| lines.extend(says.then_some(line));
    let service = service(model).expect("the model is exportable");
    also(model.service != ServiceKind::Transcript, format!("service {service}"));
    also(model.links == Links::Ring, "ring".into());
    if let Links::Only(links) = model.links {
        also(links.is_empty(), "no links".into());
        for (from, to) in links.iter() {
            also(true, format!("link {from} -> {to}"));
        }
    }
    also(model.batch > 0, format!("batch {}", model.batch));
    also(model.pulls, "pulls".into());
    also(model.has_relays() && model.links != Links::Ring, "relays".into());
    also(model.records_per_gossip_max == 1, "fragments".into());
    also(mutant.is_some(), format!("bug {}", mutant.map_or("", |mutant| mutant.name)));
    also(claim.is_some(), format!("claim {}", claim.map_or("", |claim| claim.name)));
    lines.extend((0..model.scripts.len()).map(|index| client(model, index)));
    lines
}

fn client(model: &Model, index: usize) -> String {
    let home = match model.replica_choice {
        ReplicaChoice::Home(homes) => homes[index].to_string(),
        // The command that delivers a request names its replica.
        ReplicaChoice::Any | ReplicaChoice::Route(_) => "any".into(),
    };
    let copies = if model.copies > 1 { format!(" copies {}", model.copies) } else { String::new() };
    let lies = model.forges_dependencies && index + 1 == model.scripts.len();
    let claims = if lies {
        format!(" claims {:?}", Timestamp::zero(model.replicas.into()).with(ReplicaId(0), 1))
    } else {
        String::new()
    };
    format!("client fe{index} at {home}{copies}{claims}")
}

/// Returns the words for the service, if the language has any.
fn service(model: &Model) -> Option<String> {
    let name = match model.service {
        ServiceKind::Transcript => "transcript",
        ServiceKind::Counter => "counter",
        ServiceKind::Set => "set",
        ServiceKind::Registers => "registers",
        ServiceKind::Board => "board",
        ServiceKind::Bank(letters) => return Some(format!("bank {letters}")),
        ServiceKind::NaiveBank => "bank-naive",
        ServiceKind::Settling(_) | ServiceKind::Store(_) => return None,
    };
    Some(name.to_owned())
}

/// Returns all requests of the clients. Each client continues as soon as possible.
fn requests(system: &System) -> Vec<String> {
    let scripts = system.model.client_scripts().into_iter().enumerate();
    let say = |client: usize, line: ClientAction| match line {
        ClientAction::Update(tag) => format!("fe{client} sends update {}", name(tag)),
        ClientAction::Independent(tag) => format!("fe{client} sends independent {}", name(tag)),
        ClientAction::Query | ClientAction::AsyncQuery => format!("fe{client} sends query"),
        ClientAction::Tell(to) => format!("fe{client} sends tell fe{to}"),
        ClientAction::Wait => format!("fe{client} waits"),
    };
    scripts.flat_map(|(i, lines)| lines.into_iter().map(move |line| say(i, line))).collect()
}

/// A text that is played while it is written.
struct Writer<'a> {
    system: &'a System,
    run: Run<()>,
    script: Script,
    /// The reason for the end.
    stop: Option<StopReason>,
}

impl Writer<'_> {
    /// Adds a paragraph with commands and their output.
    fn add_paragraph(&mut self, lines: Vec<String>) -> Result<(), String> {
        let mut block = block(lines);
        for (_, line) in &block.lines {
            let command = Command::read(line).map_err(|reason| format!("`{line}`: {reason}"))?;
            let stop = self.run.execute(&command, &mut block.expected).err();
            match stop {
                None => continue,
                Some(StopReason::Violated(property_names)) => {
                    block.expected.extend(property_names.iter().map(|s| format!("VIOLATED: {s}")));
                    self.stop = Some(StopReason::Violated(property_names));
                }
                Some(StopReason::Diverged(reason) | StopReason::InvalidCommand(reason)) => {
                    return Err(format!("`{line}`: {reason}"));
                }
            }
            break;
        }
        self.script.blocks.push(block);
        Ok(())
    }

    /// A step of the path.
    fn take(&mut self, step: &engine::PathStep<System>) -> Result<(), String> {
        if let Some(line) = self.command(step)? {
            self.add_paragraph(vec![line])?;
        }
        self.compare(&step.after, "it")
    }

    /// Returns the command for this step, or nothing if its message is no longer in flight.
    fn command(&self, step: &engine::PathStep<System>) -> Result<Option<String>, String> {
        let node_name = |node: usize| self.run.cluster.node_name(node);
        Ok(Some(match &step.action {
            Action::Deliver { envelope, node } => {
                let stays = count(envelope, &step.after) >= count(envelope, &step.before);
                let packet = self.find(envelope, *node)?;
                let again = if stays { " again" } else { "" };
                format!("deliver {}{again}", self.pick(packet, *node))
            }
            Action::Fire { node, event: NodeEvent::Timer(Timer::Gossip { to }) } => {
                format!("send gossip {node} -> {}", to.index())
            }
            Action::Fire { node, event: NodeEvent::Timer(Timer::Retry { number }) } => {
                format!("retry {}#{number}", node_name(*node))
            }
            Action::Fire { node, event: NodeEvent::Timer(Timer::Order) } => format!("vote {node}"),
            Action::Fire { node, event: NodeEvent::Crash } => format!("crash {node}"),
            Action::Fire { node, event: NodeEvent::Membership(event) } => match event {
                MembershipEvent::BackedUp => format!("backup {node}"),
                MembershipEvent::Restored => format!("restore {node}"),
                MembershipEvent::AskPeers
                | MembershipEvent::GraceEnds
                | MembershipEvent::Poll(_)
                | MembershipEvent::Submit(_)
                | MembershipEvent::Heartbeat
                | MembershipEvent::Renew
                | MembershipEvent::Trim
                | MembershipEvent::TimePasses(_)
                | MembershipEvent::Repair(_)
                | MembershipEvent::Lost => {
                    unreachable!(
                        "models with handshakes, readers, changes, clocks or an outage are not exported"
                    )
                }
            },
            Action::Drop(envelope) => match self.find(envelope, envelope.to.receivers().start) {
                Ok(packet) => {
                    format!("drop {}", self.pick(packet, self.run.cluster.in_flight[packet].to))
                }
                Err(_) => return Ok(None),
            },
            Action::LoseAll => "drop all".into(),
        }))
    }

    /// The place of a message in flight that this node may take.
    fn find(&self, envelope: &MessageEnvelope, node: usize) -> Result<usize, String> {
        let flight = &self.run.cluster.in_flight;
        let is = |p: &Packet| is_same_message(p, envelope) && p.possible_receivers.contains(&node);
        let receivers = envelope.to.receivers();
        let exact = flight.iter().position(|p| is(p) && p.possible_receivers == receivers);
        let place = exact.or_else(|| flight.iter().position(is));
        place.ok_or_else(|| format!("{} is not in flight", explain::label(&envelope.message)))
    }

    /// How a scenario says which message it means.
    fn pick(&self, place: usize, to: usize) -> String {
        let cluster = &self.run.cluster;
        let packet = &cluster.in_flight[place];
        let alike: Vec<_> = cluster.matching(kind_of(&packet.message), packet.from, to).collect();
        let number = alike.iter().position(|one| *one == place).unwrap_or_default();
        let which = match number {
            0 => Selector::Oldest,
            last if last + 1 == alike.len() => Selector::Newest,
            others => Selector::After(others),
        };
        let from = cluster.node_name(packet.from);
        let to = cluster.node_name(to);
        let kind = kind_of(&packet.message);
        let again = false;
        MessageSelector { kind, from, to, which, again }.written()
    }

    /// Checks that the nodes and the messages in flight equal those of the model.
    ///
    /// Other messages here are useless or are lost in this step: second copies, which the network of the
    /// model does not have.
    fn compare(&mut self, model: &Snapshot, what: &str) -> Result<(), String> {
        let pairs = self.run.cluster.locals.iter().zip(&model.locals).enumerate();
        let differs =
            pairs.filter(|(_, (here, there))| !is_same(here, there)).map(|(node, _)| node);
        if let Some(node) = differs.min() {
            let name = self.run.cluster.node_name(node);
            return Err(format!(
                "a scenario cannot express this: {what} leaves {name} in another state"
            ));
        }
        if self.stop.is_some() {
            return Ok(()); // Nothing can be said any more.
        }
        let mut beyond: Vec<_> = self.run.cluster.in_flight.iter().collect();
        for envelope in &model.in_flight {
            let receivers = envelope.to.receivers();
            let fits = |p: &&Packet| {
                is_same_message(p, envelope)
                    && p.possible_receivers.start <= receivers.start
                    && receivers.end <= p.possible_receivers.end
            };
            let place = beyond.iter().position(fits);
            let missing = || format!("{} is not in flight", explain::label(&envelope.message));
            beyond.remove(place.ok_or_else(missing)?);
        }
        let unwanted = |p: &&Packet| !self.is_unwanted(p, model);
        let lost: Vec<_> = beyond.into_iter().filter(unwanted).map(|p| (p.id, p.to)).collect();
        for (id, to) in lost {
            let place = self.run.cluster.in_flight.iter().position(|p| p.id == id);
            let line = format!("drop {}", self.pick(place.expect("it was just there"), to));
            self.add_paragraph(vec![line])?;
        }
        Ok(())
    }

    fn is_unwanted(&self, packet: &Packet, model: &Snapshot) -> bool {
        let from = packet.from;
        let message = &packet.message;
        let local = |node: usize| &model.locals[node];
        let is_dead = |node| self.system.is_dead(node, local(node), from, message);
        let may_be_moot = self.system.may_be_obsolete(message);
        packet.possible_receivers.clone().all(is_dead)
            || may_be_moot && self.system.is_obsolete(from, local(from), message)
    }

    /// The end of a fair continuation, where the rest is checked.
    fn end(&mut self, claim: &PropertyInfo) -> Result<(), String> {
        let patiently = if self.system.model.retries_forever() { "" } else { " patiently" };
        self.add_paragraph(vec![format!("settle{patiently}")])?;
        match &self.stop {
            Some(StopReason::Violated(property_names)) if property_names.contains(&claim.name) => {
                Ok(())
            }
            _ => {
                Err(format!("a scenario cannot express this: at its end, \"{}\" holds", claim.name))
            }
        }
    }

    fn finish(self, about: Block) -> Result<String, String> {
        let mut script = self.script;
        script.blocks.insert(0, about);
        let text = script.write();
        Script::read(&text)?;
        Ok(text)
    }
}

fn block(lines: Vec<String>) -> Block {
    Block { lines: lines.into_iter().map(|line| (0, line)).collect(), expected: Vec::new() }
}

fn is_same_message(packet: &Packet, envelope: &MessageEnvelope) -> bool {
    packet.from == envelope.src && packet.message == envelope.message
}

/// How many copies of a message are in flight. A repeating message can have fewer receivers after its first
/// delivery.
fn count(envelope: &MessageEnvelope, model: &Snapshot) -> usize {
    let all = envelope.to.receivers();
    let within = |other: &MessageEnvelope| {
        let receivers = other.to.receivers();
        all.start <= receivers.start && receivers.end <= all.end
    };
    let is = |other: &&MessageEnvelope| {
        other.src == envelope.src && other.message == envelope.message && within(other)
    };
    model.in_flight.iter().filter(is).count()
}

/// Budgets and ghost state belong to models. All other parts must be equal.
fn is_same(here: &NodeState, there: &NodeState) -> bool {
    match (here, there) {
        (NodeState::Replica(here), NodeState::Replica(there)) => {
            let crashes = there.crashes;
            let late = there.late;
            ReplicaNodeState { crashes, late, ..here.clone() } == *there
        }
        (NodeState::Client(here), NodeState::Client(there)) => {
            let retries = there.retries;
            let history = there.history.clone();
            ClientNodeState { retries, history, ..here.clone() } == *there
        }
        _ => false,
    }
}
