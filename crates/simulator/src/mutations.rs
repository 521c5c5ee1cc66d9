//! Selects the seeded bugs of `chinwag_models::mutants` that the simulator can find, and applies those of
//! the wire format.

pub use chinwag_models::mutants::runtime::{
    ClientMutation, DiskMutation, HostMutation, Mutation, StorageMutation, WireMutation,
};

use chinwag_catalogue::properties::is_step_property;
use chinwag_models::mutants::{DriverMutation, Expected, MUTANTS, Mutant, simulated};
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

/// The error for a seeded bug that is not [available](is_available).
pub const NEEDS_FEATURE: &str = "this build has no switches for seeded bugs in replicas and clients. \
    Build the simulator with `--features chinwag-simulator/mutants`";

/// Returns whether this build can simulate a bug. Some need a switch in the deployed code, which only the
/// feature `mutants` adds.
pub fn is_available(mutation: Mutation) -> bool {
    let needs_switch = match mutation {
        Mutation::Protocol(variant) => variant.driver != DriverMutation::None,
        Mutation::Runtime(_) => true,
        Mutation::Host(_)
        | Mutation::Wire(_)
        | Mutation::Storage(_)
        | Mutation::Disk(_)
        | Mutation::Client(_) => false,
    };
    cfg!(feature = "mutants") || !needs_switch
}

/// Sets the switch of a bug, if it has one, for all hosts and sessions of this thread until the result is
/// dropped.
#[cfg(feature = "mutants")]
pub fn switch_on(mutation: Mutation) -> Option<chinwag_node::seeded::Guard> {
    use chinwag_models::mutants::runtime::RuntimeMutation;
    use chinwag_node::seeded::{self, SeededBug};

    if let Mutation::Protocol(variant) = mutation
        && variant.driver != DriverMutation::None
    {
        return Some(seeded::use_steps(variant.driver));
    }

    let Mutation::Runtime(bug) = mutation else { return None };
    let switch = match bug {
        RuntimeMutation::CountsLoans => SeededBug::CountsLoans,
        RuntimeMutation::KeyOmitsDependencies => SeededBug::KeyOmitsDependencies,
        RuntimeMutation::TrustsTokens => SeededBug::TrustsTokens,
        RuntimeMutation::ComparesOnlyCounts => SeededBug::ComparesOnlyCounts,
    };
    Some(switch.activate())
}

/// Returns the message as changed by the bug, or `None` if it can no longer be encoded.
pub fn change(mutation: WireMutation, codec: &Codec, bytes: Vec<u8>) -> Option<Vec<u8>> {
    let Ok((header, packet)) = codec.decode_with_header(&bytes) else { return Some(bytes) };
    let Packet::Message(message) = packet else { return Some(bytes) };
    let zero = codec.membership.zero();
    let changed = Packet::Message(change_message(mutation, message, &zero));
    match (header.sender, header.flow) {
        (Sender::Replica(id), Some(flow)) => {
            // This codec has no secret, so it names no receiver.
            codec.encode_for_peer(id, id, &changed, || flow, Vec::new()).ok()
        }
        _ => codec.encode(header.sender, &changed).ok(),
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
