//! Seeded bugs outside the protocol: in hosts, the wire format, storage, disks and clients.
//! `chinwag_models::mutants` contains those of the protocol.

use chinwag::{
    Message, RequestId, Serial, Service, Timestamp,
    runtime::{Codec, Packet},
};
use chinwag_models::{
    mutants::{Fate, MUTANTS, Mutant},
    party::Disk,
    properties::is_of_a_step,
};

/// A seeded bug of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskSlip {
    /// Every second sync does nothing.
    SyncsEverySecondTime,
    /// A sync of the directory does nothing.
    NamesAreNotSynced,
}

/// A seeded bug between a host and its storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageSlip {
    /// A sync of the storage does nothing.
    NeverSyncs,
    /// A batch is written only when the next one arrives.
    WritesLater,
    /// Records from gossip are not written to the journal.
    ForgetsGossip,
    /// Recovery treats the last batch as incomplete.
    DropsTheLastBatch,
    /// Recovery ignores the image.
    ForgetsTheImage,
    /// Recovery ignores the journal if there is an image.
    ForgetsTheJournal,
    /// The storage does not check for free space before it writes a batch.
    ReservesNothing,
    /// A checkpoint does nothing, but the host treats the data that it should contain as synced.
    SkipsCheckpoints,
    /// Recovery empties the journal before it writes the same data again.
    RecoversByWritingAnew,
}

/// A seeded bug of a client's session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientSlip {
    /// A client that returns numbers its requests from the beginning again.
    ForgetsItsNumbers,
    /// A process that continues a session keeps the incarnation of the previous process.
    KeepsItsIncarnation,
}

/// A seeded bug of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostSlip {
    /// The host does not ask its peers whether it has lost state.
    NoGrace,
    /// The host ignores the reports of its peers about its own updates.
    IgnoresKnown,
    /// The host never checks its timers.
    NoTimers,
    /// The host sends only the first of several datagrams.
    FirstDatagramOnly,
    /// The host stops at an unreadable datagram.
    StopsAtGarbage,
}

/// A seeded bug of the wire format, which changes each packet that a node sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WireSlip {
    /// Every fragment of gossip is marked as the last one.
    AllComplete,
    /// No fragment of gossip is marked as the last one.
    NoneComplete,
    /// Gossip never asks for a receipt.
    NobodyAsks,
    /// The first record of each gossip message is missing.
    SkipsARecord,
    /// The dependencies of updates and queries are missing.
    NoPast,
    /// An update acknowledges itself.
    AcknowledgesItself,
    /// The timestamp of a reply is missing.
    NoReplyTimestamp,
    /// The timestamp of an answer is missing.
    NoAnswerTimestamp,
    /// The number of each request is reduced to two bits.
    ShortNumbers,
    /// The first two entries of a reply's timestamp are exchanged.
    SwapsEntries,
}

/// A seeded bug.
#[derive(Clone, Copy, Debug)]
pub enum Slip {
    /// A bug of the catalogue, in the protocol or in a client's session.
    Rules(&'static Mutant),
    /// A bug of a host.
    Host(HostSlip),
    /// A bug of the wire format.
    Wire(WireSlip),
    /// A bug of the storage.
    Storage(StorageSlip),
    /// A bug of a disk.
    Disk(DiskSlip),
    /// A bug of a client.
    Client(ClientSlip),
}

/// The seeded bugs that are not in the catalogue, by name. The last field states why a bug has no observable
/// effect, if it has none.
#[rustfmt::skip]
const OWN: &[(&str, Slip, Option<&str>)] = &[
    ("host: starts without a grace", Slip::Host(HostSlip::NoGrace), None),
    ("host: ignores its peers' reports", Slip::Host(HostSlip::IgnoresKnown), None),
    ("host: never looks at its timers", Slip::Host(HostSlip::NoTimers), None),
    ("host: sends one datagram of many", Slip::Host(HostSlip::FirstDatagramOnly), None),
    ("host: stops at garbage", Slip::Host(HostSlip::StopsAtGarbage), None),
    ("wire: every fragment is complete", Slip::Wire(WireSlip::AllComplete), None),
    ("wire: no fragment is complete", Slip::Wire(WireSlip::NoneComplete), None),
    ("wire: nobody asks for receipts", Slip::Wire(WireSlip::NobodyAsks), None),
    ("wire: leaves out a record", Slip::Wire(WireSlip::SkipsARecord), None),
    ("wire: leaves out the past", Slip::Wire(WireSlip::NoPast), None),
    ("wire: an update acknowledges itself", Slip::Wire(WireSlip::AcknowledgesItself), None),
    ("wire: leaves out replies' timestamps", Slip::Wire(WireSlip::NoReplyTimestamp), None),
    ("wire: leaves out answers' timestamps", Slip::Wire(WireSlip::NoAnswerTimestamp), None),
    ("wire: cuts numbers", Slip::Wire(WireSlip::ShortNumbers), None),
    ("wire: swaps entries", Slip::Wire(WireSlip::SwapsEntries), None),
    ("storage: never syncs", Slip::Storage(StorageSlip::NeverSyncs), None),
    ("storage: writes later", Slip::Storage(StorageSlip::WritesLater), None),
    ("storage: forgets updates from gossip", Slip::Storage(StorageSlip::ForgetsGossip), None),
    ("storage: drops the last batch", Slip::Storage(StorageSlip::DropsTheLastBatch), None),
    ("storage: forgets the image", Slip::Storage(StorageSlip::ForgetsTheImage), None),
    ("storage: forgets the journal", Slip::Storage(StorageSlip::ForgetsTheJournal), None),
    ("storage: reserves nothing", Slip::Storage(StorageSlip::ReservesNothing), None),
    ("storage: skips checkpoints", Slip::Storage(StorageSlip::SkipsCheckpoints), None),
    ("storage: recovers by writing anew", Slip::Storage(StorageSlip::RecoversByWritingAnew), None),
    ("client: comes back under old numbers", Slip::Client(ClientSlip::ForgetsItsNumbers), None),
    ("client: keeps its incarnation", Slip::Client(ClientSlip::KeepsItsIncarnation), None),
    ("disk: syncs every second time", Slip::Disk(DiskSlip::SyncsEverySecondTime), None),
    ("disk: does not sync names", Slip::Disk(DiskSlip::NamesAreNotSynced), None),
];

/// Returns all seeded bugs by name. The last field states why a bug has no observable effect, if it has none.
pub fn all() -> Vec<(&'static str, Slip, Option<&'static str>)> {
    // `check` judges bugs that are visible in a single step. The simulator judges only the consequences of
    // steps.
    let shows = |m: &&Mutant| !matches!(m.fate, Fate::Dies { by, .. } if is_of_a_step(by));
    let of_the_catalogue = MUTANTS.iter().filter(shows).filter_map(|mutant| {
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
    of_the_catalogue.chain(OWN.iter().copied()).collect()
}

impl WireSlip {
    /// Returns the datagram as changed by the bug, or `None` if it can no longer be encoded.
    pub fn change<S: Service>(self, codec: &Codec, bytes: Vec<u8>) -> Option<Vec<u8>> {
        let Ok((sender, packet)) = codec.decode::<S>(&bytes) else { return Some(bytes) };
        let Packet::Message(message) = packet else { return Some(bytes) };
        let zero = codec.group.zero();
        let changed = self.message(message, &zero);
        codec.encode(sender, &Packet::Message(changed)).ok()
    }

    fn message<S: Service>(self, message: Message<S>, zero: &Timestamp) -> Message<S> {
        match (self, message) {
            (Self::AllComplete, Message::Gossip(mut gossip)) => {
                gossip.complete = true;
                Message::Gossip(gossip)
            }
            (Self::NoneComplete, Message::Gossip(mut gossip)) => {
                gossip.complete &= gossip.log.is_empty();
                Message::Gossip(gossip)
            }
            (Self::NobodyAsks, Message::Gossip(mut gossip)) => {
                gossip.asks = false;
                Message::Gossip(gossip)
            }
            (Self::SkipsARecord, Message::Gossip(mut gossip)) => {
                if gossip.log.len() > 1 {
                    gossip.log.remove(0);
                }
                Message::Gossip(gossip)
            }
            (Self::NoPast, Message::Update(mut update)) => {
                update.prev = zero.clone();
                Message::Update(update)
            }
            (Self::NoPast, Message::Query { id, query, .. }) => {
                Message::Query { id, prev: zero.clone(), query }
            }
            (Self::AcknowledgesItself, Message::Update(mut update)) => {
                update.acknowledged =
                    Serial { number: update.id.serial.number + 1, ..update.id.serial };
                Message::Update(update)
            }
            (Self::NoReplyTimestamp, Message::UpdateReply { id, decided, .. }) => {
                Message::UpdateReply { id, ts: zero.clone(), decided }
            }
            (Self::NoAnswerTimestamp, Message::QueryReply { id, answer, .. }) => {
                Message::QueryReply { id, ts: zero.clone(), answer }
            }
            (Self::ShortNumbers, Message::Update(mut update)) => {
                update.id = short(update.id);
                Message::Update(update)
            }
            (Self::SwapsEntries, Message::UpdateReply { id, ts, decided }) if ts.len() > 1 => {
                let entries: Vec<_> = ts.counts().collect();
                let swapped = [entries[1], entries[0]].into_iter().chain(entries[2..].to_vec());
                Message::UpdateReply { id, ts: swapped.collect(), decided }
            }
            (_, message) => message,
        }
    }
}

fn short(id: RequestId) -> RequestId {
    RequestId { serial: Serial { number: id.serial.number % 4, ..id.serial }, ..id }
}
