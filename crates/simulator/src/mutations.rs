//! Selects the seeded bugs of `chinwag_models::mutants` that the simulator can find, and applies those of
//! the wire format.

pub use chinwag_models::mutants::deployed::{
    ClientSlip, DiskSlip, HostSlip, Slip, StorageSlip, WireSlip,
};

use chinwag::{
    RequestId, Service, Timestamp,
    protocol::{Message, Serial},
    wire::{Codec, Packet},
};
use chinwag_models::{
    mutants::{Fate, MUTANTS, Mutant, simulated},
    party::Disk,
    properties::is_of_a_step,
};

/// Returns all seeded bugs by name. The last field states why a bug has no observable effect, if it has none.
pub fn all() -> Vec<(&'static str, Slip, Option<&'static str>)> {
    // `check` checks bugs that are visible in a single step. The simulator checks only the consequences of
    // steps.
    let shows = |m: &&Mutant| !matches!(m.fate, Fate::Dies { by, .. } if is_of_a_step(by));
    let from_catalogue = MUTANTS.iter().filter(shows).filter_map(|mutant| {
        let slip = match mutant.disk {
            Disk::Honest => Slip::Rules(mutant),
            Disk::Hasty => Slip::Storage(StorageSlip::WritesLater),
            Disk::Lying => Slip::Storage(StorageSlip::NeverSyncs),
            Disk::Forgetful => Slip::Storage(StorageSlip::ForgetsGossip),
            // Only the replicas of the models can have these.
            Disk::Drops(_) | Disk::NoBarrier | Disk::Optimistic => return None,
        };
        let why = match mutant.fate {
            Fate::Equivalent(why) => Some(why),
            _ if mutant.name == "drops queries that must wait" => Some("every client asks again"),
            Fate::Dies { .. } => None,
        };
        Some((mutant.name, slip, why))
    });
    from_catalogue.chain(simulated().map(|(name, slip)| (name, slip, None))).collect()
}

/// Returns the datagram as changed by the bug, or `None` if it can no longer be encoded.
pub fn change<S: Service>(slip: WireSlip, codec: &Codec, bytes: Vec<u8>) -> Option<Vec<u8>> {
    let Ok((sender, packet)) = codec.decode::<S>(&bytes) else { return Some(bytes) };
    let Packet::Message(message) = packet else { return Some(bytes) };
    let zero = codec.membership.zero();
    let changed = change_message(slip, message, &zero);
    codec.encode(sender, &Packet::Message(changed)).ok()
}

fn change_message<S: Service>(slip: WireSlip, message: Message<S>, zero: &Timestamp) -> Message<S> {
    match (slip, message) {
        (WireSlip::AllComplete, Message::Gossip(mut gossip)) => {
            gossip.complete = true;
            Message::Gossip(gossip)
        }
        (WireSlip::NoneComplete, Message::Gossip(mut gossip)) => {
            gossip.complete &= gossip.log.is_empty();
            Message::Gossip(gossip)
        }
        (WireSlip::NeverAsks, Message::Gossip(mut gossip)) => {
            gossip.asks = false;
            Message::Gossip(gossip)
        }
        (WireSlip::SkipsARecord, Message::Gossip(mut gossip)) => {
            if gossip.log.len() > 1 {
                gossip.log.remove(0);
            }
            Message::Gossip(gossip)
        }
        (WireSlip::NoDependencies, Message::Update(mut update)) => {
            update.prev = zero.clone();
            Message::Update(update)
        }
        (WireSlip::NoDependencies, Message::Query { id, query, .. }) => {
            Message::Query { id, prev: zero.clone(), query }
        }
        (WireSlip::AcknowledgesItself, Message::Update(mut update)) => {
            update.acknowledged =
                Serial { number: update.id.serial.number + 1, ..update.id.serial };
            Message::Update(update)
        }
        (WireSlip::NoReplyTimestamp, Message::UpdateReply { id, decided, .. }) => {
            Message::UpdateReply { id, ts: zero.clone(), decided }
        }
        (WireSlip::NoAnswerTimestamp, Message::QueryReply { id, answer, .. }) => {
            Message::QueryReply { id, ts: zero.clone(), answer }
        }
        (WireSlip::ShortNumbers, Message::Update(mut update)) => {
            update.id = short(update.id);
            Message::Update(update)
        }
        (WireSlip::SwapsEntries, Message::UpdateReply { id, ts, decided }) if ts.len() > 1 => {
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
