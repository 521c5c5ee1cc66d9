//! Runs deployed hosts beside the model, with the steps of a scenario and any transport.

use crate::typed::{erased, typed};
use chinwag_catalogue::{application::Application, node::Outgoing};
use chinwag_node::{
    host::{Host, HostError, Input as HostInput, Output},
    wire::{Codec, Packet},
};
use chinwag_proto::{
    ClientId, Destination, Gossip, Input, ManagerState, Message, ReplicaId, Sender, Timer,
};
use std::{fmt::Display, net::SocketAddr, time::Duration};

/// How long a host with an old copy waits for its peers. This is longer than any scenario.
pub const GRACE: Duration = Duration::from_secs(1_000_000);

/// Time between two steps.
pub const STEP: Duration = Duration::from_secs(1);

/// The gossip interval of the hosts. This is longer than any scenario, because a host sends no gossip to a
/// peer that has been silent for several intervals, and a scenario says itself when gossip is sent.
pub const GOSSIP_INTERVAL: Duration = GRACE;

/// One host for each replica, and the network between them. Nodes have positions: replicas by their
/// numbers, then clients.
pub trait HostCluster {
    /// Returns the encoding of messages.
    fn codec(&self) -> Codec;

    /// Advances the clock by [`STEP`]. Returns the time since the start.
    fn advance_clock(&mut self) -> Duration;

    /// Returns the host of this replica.
    fn host(&mut self, id: ReplicaId) -> &mut Host;

    /// Carries a message from a node to a host. Returns the received bytes and their source address.
    fn deliver_to_host(
        &mut self,
        to: ReplicaId,
        from: usize,
        bytes: Vec<u8>,
    ) -> Result<(Vec<u8>, SocketAddr), String>;

    /// Delivers the output of a host. Returns the position of the receiver and the received message.
    fn deliver_from_host(
        &mut self,
        from: ReplicaId,
        to: SocketAddr,
        bytes: &[u8],
    ) -> Result<(usize, Vec<u8>), String>;
}

/// Gives the host the same input as the model. The error describes a difference.
pub fn step<B: HostCluster>(
    hosts: &mut B,
    id: ReplicaId,
    input: &Input<Application>,
    sends: &[Outgoing],
    state: &ManagerState<Application>,
) -> Result<(), String> {
    let now = hosts.advance_clock();
    let output = match input {
        Input::Message(from, message) => arrive(hosts, now, id, *from, message)?,
        Input::Timer(timer @ (Timer::Gossip { .. } | Timer::Order)) => {
            let host = hosts.host(id);
            host.fire_timer(now, *timer).map_err(context("a timer"))?;
            host.commit(now).map_err(context("the journal"))?
        }
        Input::Timer(Timer::Retry { .. })
        | Input::Request(_)
        | Input::Cancel(_)
        | Input::Trim(_)
        | Input::Clock(_) => Output::default(),
    };
    let sent = sent(hosts, id, output)?;
    if !is_allowed(id, &sent, sends, state) {
        return Err(format!("the host of {id:?} sent {sent:?}, and the model {sends:?}"));
    }
    compare(hosts, id, state)
}

/// Does the model allow the messages of a host, where its own are `expected`?
///
/// A host leaves out records that are already on their way to the receiver. In the model, the network can
/// lose these records. A host also chooses itself when to request missing records, because the network can
/// lose or repeat each request. All other messages are equal.
fn is_allowed(
    id: ReplicaId,
    sent: &[Outgoing],
    expected: &[Outgoing],
    state: &ManagerState<Application>,
) -> bool {
    let is_pull = |sent: &&Outgoing| matches!(sent.1, Message::Pull { .. });
    let is_sound = |(to, pull): &Outgoing| {
        let replica_ts = state.replica.replica_ts().clone();
        *to != Destination::Replica(id) && *pull == Message::Pull { replica_ts }
    };
    let others = |all| <[Outgoing]>::iter(all).filter(|sent| !is_pull(sent));
    let mut left = others(sent).peekable();
    let is_there = |expected: &Outgoing| {
        // Without its records, a fragment before the last one says nothing.
        let may_miss = matches!(&expected.1, Message::Gossip(gossip) if !gossip.complete);
        left.next_if(|sent| is_part(sent, expected)).is_some() || may_miss
    };
    others(expected).all(is_there)
        && left.next().is_none()
        && sent.iter().filter(is_pull).all(is_sound)
}

/// Are the messages equal, except that records may be missing in the first one?
fn is_part((to, part): &Outgoing, (expected_to, expected): &Outgoing) -> bool {
    let (Message::Gossip(part), Message::Gossip(whole)) = (part, expected) else {
        return (to, part) == (expected_to, expected);
    };
    let mut records = whole.log.iter();
    to == expected_to
        && part.log.iter().all(|record| records.any(|other| other == record))
        && *part == Gossip { log: part.log.clone(), ..whole.clone() }
}

/// Is the host in the state of the model?
pub fn compare<B: HostCluster>(
    hosts: &mut B,
    id: ReplicaId,
    state: &ManagerState<Application>,
) -> Result<(), String> {
    match typed().manager(hosts.host(id).state()) {
        same if same == *state => Ok(()),
        other => Err(format!("{id:?} is {other:?}, and in the model {state:?}")),
    }
}

/// Gives the host the input that revealed lost data in the model. The host must stop for that reason.
pub fn lost<B: HostCluster>(
    hosts: &mut B,
    id: ReplicaId,
    input: &Input<Application>,
) -> Result<(), String> {
    let now = hosts.advance_clock();
    let Input::Message(from, message) = input else { return Err("only gossip tells that".into()) };
    let (bytes, from) = encode_for_host(hosts, id, *from, message)?;
    let input = HostInput::Message { from: from.into(), bytes: &bytes };
    match hosts.host(id).handle_input(now, input) {
        Err(HostError::StateLost { .. }) => Ok(()),
        other => Err(format!("the host of {id:?} should have stopped, but returned {other:?}")),
    }
}

fn arrive<B: HostCluster>(
    hosts: &mut B,
    now: Duration,
    id: ReplicaId,
    from: Sender,
    message: &Message<Application>,
) -> Result<Output, String> {
    let (bytes, from) = encode_for_host(hosts, id, from, message)?;
    let host = hosts.host(id);
    host.handle_input(now, HostInput::Message { from: from.into(), bytes: &bytes })
        .map_err(context("a message"))?;
    host.commit(now).map_err(context("the journal"))
}

/// Returns the message as the host receives it, with its source.
fn encode_for_host<B: HostCluster>(
    hosts: &mut B,
    id: ReplicaId,
    from: Sender,
    message: &Message<Application>,
) -> Result<(Vec<u8>, SocketAddr), String> {
    let codec = hosts.codec();
    let bytes =
        codec.encode_message(from, &erased().message(message)).map_err(context("a message"))?;
    let place = match from {
        Sender::Replica(id) => id.index(),
        Sender::FrontEnd(id) => usize::from(codec.membership.replicas) + id.0 as usize,
    };
    hosts.deliver_to_host(id, place, bytes)
}

/// Returns the messages in the output of a host.
fn sent<B: HostCluster>(
    hosts: &mut B,
    id: ReplicaId,
    output: Output,
) -> Result<Vec<Outgoing>, String> {
    let codec = hosts.codec();
    let mut sent = Vec::new();
    for (to, bytes) in output.messages {
        let (place, bytes) = hosts.deliver_from_host(id, to.socket, &bytes)?;
        let decoded = codec.decode(&bytes).map_err(context("a message"))?;
        let (from, message) = match decoded {
            (from, Packet::Message(message)) => (from, typed().message(&message)),
            // The questions after a start are lost, because gossip contains the same information here.
            (_, Packet::Heartbeat { .. }) => continue,
            other => return Err(format!("{id:?} sent an unexpected message: {other:?}")),
        };
        if from != Sender::Replica(id) {
            return Err(format!("{id:?} sends under the name {from:?}"));
        }
        let to = match place.checked_sub(codec.membership.replicas.into()) {
            None => Destination::Replica(ReplicaId(place as u16)),
            Some(client) => Destination::FrontEnd(ClientId(client as u64)),
        };
        sent.push((to, message));
    }
    Ok(sent)
}

/// Adds a description to an error.
pub fn context<E: Display>(what: &str) -> impl FnOnce(E) -> String {
    move |error| format!("{what}: {error}")
}
