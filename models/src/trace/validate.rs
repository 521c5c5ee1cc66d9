//! Checks the messages of a trace as the decoder does, because handlers assert these conditions.

use chinwag::{
    ReplicaId, Service, Timestamp,
    protocol::{Membership, Message, Sender, Sequencing, Update},
    wire::{Codec, Packet},
};

/// Returns the encoded message, or the reason why a replica cannot send it.
pub fn bytes_of<S: Service>(
    codec: &Codec,
    from: Sender,
    message: &Message<S>,
) -> Result<Vec<u8>, String> {
    if !is_well_formed(codec.membership, message) {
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

/// Checks the conditions that the codec requires of a message.
fn is_well_formed<S: Service>(membership: Membership, message: &Message<S>) -> bool {
    let fits = |ts: &Timestamp| ts.len() == usize::from(membership.writable);
    let update_fits = |update: &Update<S>| fits(&update.prev);
    match message {
        Message::Update(update) => update_fits(update),
        Message::Query { prev, .. } => fits(prev),
        Message::Gossip(gossip) => {
            fits(&gossip.ts)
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
            Sequencing::Forward(update) => update_fits(update),
            Sequencing::Joined { accepted: Some(proposal), .. } | Sequencing::Propose(proposal) => {
                proposal.records.iter().all(|r| fits(&r.ts) && update_fits(&r.update))
            }
            _ => true,
        },
    }
}
