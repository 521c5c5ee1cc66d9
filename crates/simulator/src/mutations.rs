//! Selects the seeded bugs of `chinwag_models::mutants` that the simulator can find, and applies those of
//! the wire format.

pub use chinwag_models::mutants::runtime::{
    ClientMutation, DiskMutation, HostMutation, Mutation, StorageMutation, WireMutation,
};
use chinwag_models::mutants::{DriverMutation, Variant};
use chinwag_node::seeded::{self, Guard};

use chinwag_catalogue::properties::is_step_property;
use chinwag_models::mutants::{Expected, MUTANTS, Mutant, simulated};
use chinwag_node::{
    protocol::Message,
    wire::{Codec, Packet},
};
use chinwag_proto::{RequestId, Sender, Serial, Timestamp};

/// Returns all seeded bugs by name. The last field states why a bug has no observable effect, if it has none.
pub fn all() -> Vec<(&'static str, Mutation, Option<&'static str>)> {
    // Models find bugs that are visible in a single step. The simulator checks only the consequences of
    // steps.
    let shows =
        |m: &&Mutant| !matches!(m.expected, Expected::Killed { by, .. } if is_step_property(by));
    let from_catalogue = MUTANTS.iter().filter(shows).filter_map(|mutant| {
        let mutation = match mutant.variant.driver {
            DriverMutation::None
            | DriverMutation::Client(_)
            | DriverMutation::Replica(_)
            | DriverMutation::Commit(_) => Mutation::Protocol(mutant.variant),
            DriverMutation::SendsBeforeSync => Mutation::Storage(StorageMutation::WritesLater),
            DriverMutation::LosesSyncedWrites => Mutation::Storage(StorageMutation::NeverSyncs),
            DriverMutation::SkipsGossipRecords => {
                Mutation::Storage(StorageMutation::SkipsGossipRecords)
            }
            // Only the replicas of the models can have these.
            DriverMutation::Drops(_)
            | DriverMutation::Copy(_)
            | DriverMutation::SkipsBarrier
            | DriverMutation::SkipsViews
            | DriverMutation::Store(_)
            | DriverMutation::RepliesBeforeVote => return None,
        };
        let reason = match mutant.expected {
            Expected::Equivalent(reason) => Some(reason),
            _ if mutant.name == "drops queries that must wait" => Some("every client asks again"),
            Expected::Killed { .. } => None,
        };
        Some((mutant.name, mutation, reason))
    });
    from_catalogue.chain(simulated().map(|(name, mutation)| (name, mutation, None))).collect()
}

/// Puts the bug of a variant around the steps of all hosts and sessions of this thread, until the result is
/// dropped.
pub fn seed_steps(variant: Variant) -> Option<Guard> {
    (variant.driver != DriverMutation::None).then(|| seeded::use_steps(variant.driver))
}

/// Returns the message as changed by the bug, or `None` if it can no longer be encoded.
pub fn change(mutation: WireMutation, codec: &Codec, bytes: Vec<u8>) -> Option<Vec<u8>> {
    let Ok((sender, packet)) = codec.decode(&bytes) else { return Some(bytes) };
    let Packet::Message(message) = packet else { return Some(bytes) };
    let zero = codec.membership.zero();
    let changed = Packet::Message(change_message(mutation, message, &zero));
    match (sender, codec.flow_in(&bytes)) {
        (Sender::Replica(id), Some(flow)) => {
            // This codec has no secret, so it names no receiver.
            codec.encode_for_peer(id, id, &changed, || flow, Vec::new()).ok()
        }
        _ => codec.encode(sender, &changed).ok(),
    }
}

fn change_message(mutation: WireMutation, message: Message, zero: &Timestamp) -> Message {
    match (mutation, message) {
        (WireMutation::AllComplete, Message::Gossip(mut gossip)) => {
            gossip.complete = true;
            Message::Gossip(gossip)
        }
        (WireMutation::NoneComplete, Message::Gossip(mut gossip)) => {
            gossip.complete &= gossip.log.is_empty();
            Message::Gossip(gossip)
        }
        (WireMutation::NoAckRequests, Message::Gossip(mut gossip)) => {
            gossip.asks = false;
            Message::Gossip(gossip)
        }
        (WireMutation::SkipsARecord, Message::Gossip(mut gossip)) => {
            if gossip.log.len() > 1 {
                gossip.log.remove(0);
            }
            Message::Gossip(gossip)
        }
        (WireMutation::NoDependencies, Message::Update(mut update)) => {
            update.prev = zero.clone();
            Message::Update(update)
        }
        (WireMutation::NoDependencies, Message::Query { id, query, .. }) => {
            Message::Query { id, prev: zero.clone(), query }
        }
        (WireMutation::AcknowledgesItself, Message::Update(mut update)) => {
            update.acknowledged =
                Serial { number: update.id.serial.number + 1, ..update.id.serial };
            Message::Update(update)
        }
        (WireMutation::NoReplyTimestamp, Message::UpdateReply { id, decided, .. }) => {
            Message::UpdateReply { id, ts: zero.clone(), decided }
        }
        (WireMutation::NoAnswerTimestamp, Message::QueryReply { id, answer, .. }) => {
            Message::QueryReply { id, ts: zero.clone(), answer }
        }
        (WireMutation::ShortNumbers, Message::Update(mut update)) => {
            update.id = short(update.id);
            Message::Update(update)
        }
        (WireMutation::SwapsEntries, Message::UpdateReply { id, ts, decided }) if ts.len() > 1 => {
            let entries: Vec<_> = ts.counts().collect();
            let swapped = [entries[1], entries[0]].into_iter().chain(entries[2..].to_vec());
            Message::UpdateReply { id, ts: swapped.collect(), decided }
        }
        (_, message) => message,
    }
}

fn short(id: RequestId) -> RequestId {
    RequestId { serial: Serial { number: id.serial.number % 4, ..id.serial }, ..id }
}
