//! Checks the messages of a trace as the decoder does, because handlers assert these conditions.

use chinwag::{
    ReplicaId, Service, Timestamp,
    protocol::{Ballot, Membership, Message, Sender, Sequencing, Update},
    wire::{Codec, Packet},
};

/// Returns the encoded message, or the reason why a replica cannot send it.
pub fn bytes_of<S: Service>(
    codec: &Codec,
    from: Sender,
    message: &Message<S>,
) -> Result<Vec<u8>, String> {
    if is_about_a_change(message) {
        return Err("it belongs to a change of the members, and traces need fixed members".into());
    }
    let is_stranger = matches!(from, Sender::Replica(id) if !codec.membership.is_member(id));
    if is_stranger || !is_well_formed(codec.membership, message) {
        return Err("it refers to replicas that the cluster does not have".into());
    }
    let packet = Packet::Message(message.clone());
    let bytes =
        codec.encode(from, &packet).map_err(|error| format!("not a valid message: {error}"))?;
    match codec.decode::<S>(&bytes) {
        Ok((sender, same)) if sender == from && same == packet => Ok(bytes),
        Ok(_) => Err("encoding and decoding change the message".into()),
        Err(error) => Err(format!("not a valid message: {error}")),
    }
}

fn is_about_a_change<S: Service>(message: &Message<S>) -> bool {
    match message {
        Message::Gossip(gossip) => !gossip.group.is_founding(),
        Message::Sequencing(Sequencing::Command(_)) => true,
        Message::Sequencing(Sequencing::Propose(proposal)) if proposal.group.is_some() => true,
        Message::Sequencing(vote) => vote.epoch().is_some_and(|epoch| epoch > 0),
        _ => false,
    }
}

/// Checks that a message names only these members. The codec also accepts later ones.
fn is_well_formed<S: Service>(membership: Membership, message: &Message<S>) -> bool {
    let fits = |ts: &Timestamp| ts.len() == usize::from(membership.writable);
    let update_fits = |update: &Update<S>| fits(&update.prev);
    match message {
        Message::Update(update) => update_fits(update),
        Message::Query { prev, .. } => fits(prev),
        Message::Gossip(gossip) => {
            fits(&gossip.ts)
                && [0, membership.replicas.into()].contains(&gossip.table.len())
                && gossip.table.iter().all(fits)
                && gossip.log.iter().all(|r| {
                    (membership.is_writable(r.origin) || r.origin == ReplicaId::SEQUENCER)
                        && fits(&r.ts)
                        && update_fits(&r.update)
                })
        }
        Message::Pull { replica_ts } => fits(replica_ts),
        Message::UpdateReply { ts, .. }
        | Message::QueryReply { ts, .. }
        | Message::Tell { ts, .. } => fits(ts),
        Message::Refused { .. } => true,
        Message::Sequencing(vote) => match vote {
            Sequencing::NewView { view }
            | Sequencing::Joined { view, .. }
            | Sequencing::Accepted { ballot: Ballot { view, .. } }
            | Sequencing::Chosen { ballot: Ballot { view, .. } }
                if !membership.is_writable(view.leader) =>
            {
                false
            }
            Sequencing::Propose(proposal)
                if !membership.is_writable(proposal.ballot.view.leader) =>
            {
                false
            }
            Sequencing::Forward(update) => update_fits(update),
            Sequencing::Joined { accepted: Some(proposal), .. } | Sequencing::Propose(proposal) => {
                proposal.records.iter().all(|r| fits(&r.ts) && update_fits(&r.update))
            }
            _ => true,
        },
    }
}
