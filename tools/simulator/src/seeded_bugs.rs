//! Makes seeded bugs available to the simulator. A seeded bug is a deliberate defect, which shows whether the
//! checks would find a real one.
//!
//! This module selects the bugs of `chinwag_models::seeded_bugs` that a simulated run can reveal, and
//! implements those that alter messages on the wire.
//!
//! A `DriverBug` is a defect in the code that runs the protocol's handlers, and has nothing to do with this
//! crate's `driver.rs`.

pub use chinwag_models::seeded_bugs::runtime::{
    DiskBug, HostBug, SessionBug, SimulatedBug, StorageBug, WireBug,
};

use chinwag_model_catalogue::properties::is_step_property;
use chinwag_models::seeded_bugs::{DriverBug, Expected, SEEDED_BUGS, SeededBug, simulated};
use chinwag_node::{
    protocol::Message,
    wire::{Codec, Packet},
};
use chinwag_proto::{
    Sender,
    causal::{RequestId, Serial, Timestamp},
};

/// Returns all seeded bugs by name. The last field states why a bug has no observable effect, if it has none.
pub fn all() -> Vec<(&'static str, SimulatedBug, Option<&'static str>)> {
    // Leave out the bugs that only a property of a single step reveals. The models find those, whereas the
    // simulator checks the consequences of steps.
    let is_observable =
        |m: &&SeededBug| !matches!(m.expected, Expected::Killed { by, .. } if is_step_property(by));
    let from_catalogue = SEEDED_BUGS.iter().filter(is_observable).filter_map(|seeded_bug| {
        let simulated_bug = match seeded_bug.variant.driver {
            DriverBug::None
            | DriverBug::Client(_)
            | DriverBug::Replica(_)
            | DriverBug::Commit(_) => SimulatedBug::Protocol(seeded_bug.variant),
            DriverBug::SendsBeforeSync => SimulatedBug::Storage(StorageBug::WritesLater),
            DriverBug::LosesSyncedWrites => SimulatedBug::Storage(StorageBug::NeverSyncs),
            DriverBug::SkipsGossipRecords => SimulatedBug::Storage(StorageBug::SkipsGossipRecords),
            // Only the replicas of the models can have these.
            DriverBug::Drops(_)
            | DriverBug::Snapshot(_)
            | DriverBug::SkipsBarrier
            | DriverBug::SkipsViews
            | DriverBug::Store(_)
            | DriverBug::RepliesBeforeChosen => return None,
        };

        let reason = match seeded_bug.expected {
            Expected::Equivalent(reason) => Some(reason),
            _ if seeded_bug.name == "drops queries that must wait" => {
                Some("every client asks again")
            }
            Expected::Killed { .. } => None,
        };
        Some((seeded_bug.name, simulated_bug, reason))
    });

    from_catalogue.chain(simulated().map(|(name, bug)| (name, bug, None))).collect()
}

/// The error for a seeded bug that is not [available](is_available).
pub const NEEDS_FEATURE: &str = "this build has no switches for seeded bugs in replicas and clients. \
    Build the simulator with `--features chinwag-simulator/seeded-bugs`";

/// Returns whether this build can simulate a bug. Some need a switch in the production code, which only the
/// feature `seeded-bugs` adds.
pub fn is_available(bug: SimulatedBug) -> bool {
    let needs_switch = match bug {
        SimulatedBug::Protocol(variant) => variant.driver != DriverBug::None,
        SimulatedBug::Runtime(_) => true,
        SimulatedBug::Host(_)
        | SimulatedBug::Wire(_)
        | SimulatedBug::Storage(_)
        | SimulatedBug::Disk(_)
        | SimulatedBug::Client(_) => false,
    };
    cfg!(feature = "seeded-bugs") || !needs_switch
}

/// Sets the switch of a bug, if it has one, for all hosts and sessions of this thread until the result is
/// dropped.
#[cfg(feature = "seeded-bugs")]
pub fn switch_on(bug: SimulatedBug) -> Option<chinwag_node::seeded_bugs::Guard> {
    use chinwag_models::seeded_bugs::runtime::RuntimeBug;
    use chinwag_node::seeded_bugs::{self, RuntimeSwitch};

    if let SimulatedBug::Protocol(variant) = bug
        && variant.driver != DriverBug::None
    {
        return Some(seeded_bugs::use_steps(variant.driver));
    }

    let SimulatedBug::Runtime(bug) = bug else { return None };
    let switch = match bug {
        RuntimeBug::CountsLoans => RuntimeSwitch::CountsLoans,
        RuntimeBug::KeyOmitsDependencies => RuntimeSwitch::KeyOmitsDependencies,
        RuntimeBug::TrustsTokens => RuntimeSwitch::TrustsTokens,
        RuntimeBug::ReleasesHeldEarly => RuntimeSwitch::ReleasesHeldEarly,
        RuntimeBug::ComparesOnlyCounts => RuntimeSwitch::ComparesOnlyCounts,
    };
    Some(switch.activate())
}

/// Returns the message as changed by the bug, or `None` if it can no longer be encoded.
pub fn alter_message(bug: WireBug, codec: &Codec, bytes: Vec<u8>) -> Option<Vec<u8>> {
    let Ok((header, packet)) = codec.decode_with_header(&bytes) else { return Some(bytes) };
    let Packet::Message(message) = packet else { return Some(bytes) };

    let zero = codec.membership.zero();
    let changed = Packet::Message(change_message(bug, message, &zero));
    match (header.sender, header.flow) {
        (Sender::Replica(id), Some(flow)) => {
            // The receiver does not matter, because this codec has no secret to authenticate the message
            // with.
            codec.encode_for_peer(id, id, &changed, || flow, Vec::new()).ok()
        }
        _ => codec.encode(header.sender, &changed).ok(),
    }
}

fn change_message(bug: WireBug, message: Message, zero: &Timestamp) -> Message {
    match (bug, message) {
        (WireBug::AllComplete, Message::Gossip(mut gossip)) => {
            gossip.complete = true;
            Message::Gossip(gossip)
        }
        (WireBug::NoneComplete, Message::Gossip(mut gossip)) => {
            gossip.complete &= gossip.log.is_empty();
            Message::Gossip(gossip)
        }
        (WireBug::NoAckRequests, Message::Gossip(mut gossip)) => {
            gossip.asks = false;
            Message::Gossip(gossip)
        }
        (WireBug::SkipsARecord, Message::Gossip(mut gossip)) => {
            if gossip.log.len() > 1 {
                gossip.log.remove(0);
            }
            Message::Gossip(gossip)
        }
        (WireBug::NoDependencies, Message::Update(mut update)) => {
            update.prev = zero.clone();
            Message::Update(update)
        }
        (WireBug::NoDependencies, Message::Query { id, query, .. }) => {
            Message::Query { id, prev: zero.clone(), query }
        }
        (WireBug::AcknowledgesItself, Message::Update(mut update)) => {
            update.acknowledged =
                Serial { number: update.id.serial.number + 1, ..update.id.serial };
            Message::Update(update)
        }
        (WireBug::NoReplyTimestamp, Message::UpdateReply { id, decided, .. }) => {
            Message::UpdateReply { id, ts: zero.clone(), decided }
        }
        (WireBug::NoAnswerTimestamp, Message::QueryReply { id, answer, .. }) => {
            Message::QueryReply { id, ts: zero.clone(), answer }
        }
        (WireBug::ShortNumbers, Message::Update(mut update)) => {
            update.id = truncate_number(update.id);
            Message::Update(update)
        }
        (WireBug::SwapsEntries, Message::UpdateReply { id, ts, decided }) if ts.len() > 1 => {
            let entries: Vec<_> = ts.counts().collect();
            let swapped = [entries[1], entries[0]].into_iter().chain(entries[2..].to_vec());
            Message::UpdateReply { id, ts: swapped.collect(), decided }
        }
        (_, message) => message,
    }
}

fn truncate_number(id: RequestId) -> RequestId {
    RequestId { serial: Serial { number: id.serial.number % 4, ..id.serial }, ..id }
}
