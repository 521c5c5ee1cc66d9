//! Changes of seeded bugs outside the protocol: in hosts, the wire format, storage, disks and clients.

use super::Variant;

/// A seeded bug of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskMutation {
    /// Every second sync does nothing.
    SyncsEverySecondTime,
    /// A sync of the directory does nothing.
    SkipsDirectorySync,
}

/// A seeded bug between a host and its storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageMutation {
    /// A sync of the storage does nothing.
    NeverSyncs,
    /// A batch is written only when the next one arrives.
    WritesLater,
    /// Records from gossip are not written to the journal.
    SkipsGossipRecords,
    /// Recovery treats the last batch as incomplete.
    DropsTheLastBatch,
    /// Recovery ignores the image.
    IgnoresCheckpoint,
    /// Recovery ignores the journal if there is an image.
    IgnoresJournal,
    /// The storage does not check for free space before it writes a batch.
    ReservesNothing,
    /// A checkpoint does nothing, but the host drops the changed rows that it should contain.
    SkipsCheckpoints,
    /// Recovery empties the journal before it writes the same data again.
    RecoversByRewriting,
}

/// A seeded bug of a client's session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientMutation {
    /// A client that returns numbers its requests from the beginning again.
    ReusesRequestNumbers,
    /// A process that continues a session keeps the incarnation of the previous process.
    ReusesIncarnation,
}

/// A seeded bug of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostMutation {
    /// The host does not ask its peers whether it has lost state.
    NoGracePeriod,
    /// The host ignores the reports of its peers about its own updates.
    IgnoresPeerReports,
    /// The host never checks its timers.
    NoTimers,
    /// The host sends only the first of several messages.
    FirstMessageOnly,
    /// The host stops at an unreadable message.
    StopsAtGarbage,
}

/// A seeded bug of the wire format, which changes each packet that a node sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WireMutation {
    /// Every fragment of gossip is marked as the last one.
    AllComplete,
    /// No fragment of gossip is marked as the last one.
    NoneComplete,
    /// Gossip never asks for an acknowledgement.
    NoAckRequests,
    /// The first record of each gossip message is missing.
    SkipsARecord,
    /// The dependencies of updates and queries are missing.
    NoDependencies,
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

/// A repaired bug that has a switch in `chinwag_node::seeded`, under the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuntimeMutation {
    /// A pooled session advances its request number by one for each loan.
    CountsLoans,
    /// The identifier of a keyed update omits the dependencies.
    KeyOmitsDependencies,
    /// A session believes every token.
    TrustsTokens,
    /// Replicas compare no digests.
    ComparesOnlyCounts,
}

/// A seeded bug.
#[derive(Clone, Copy, Debug)]
pub enum Mutation {
    /// A bug of the catalogue, in the protocol or in a client's session.
    Protocol(Variant),
    /// A bug of a host.
    Host(HostMutation),
    /// A bug of the wire format.
    Wire(WireMutation),
    /// A bug of the storage.
    Storage(StorageMutation),
    /// A bug of a disk.
    Disk(DiskMutation),
    /// A bug of a client.
    Client(ClientMutation),
    /// A repaired bug of the runtime, which has a switch in its code.
    Runtime(RuntimeMutation),
}
