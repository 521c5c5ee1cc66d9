//! The seeded bugs that the simulator injects outside the protocol: in hosts, the wire format, storage, disks
//! and clients.
//!
//! A *host* runs one replica: it connects the protocol to storage, timers and the network.

use super::Variant;

/// A seeded bug of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskBug {
    /// Every second sync does nothing.
    SyncsEverySecondTime,
    /// A sync of the directory does nothing.
    SkipsDirectorySync,
}

/// A seeded bug between a host and its storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageBug {
    /// A sync of the storage does nothing.
    NeverSyncs,
    /// A batch is written only when the next one arrives.
    WritesLater,
    /// Records from gossip are not written to the journal.
    SkipsGossipRecords,
    /// Recovery treats the last batch as incomplete.
    DropsTheLastBatch,
    /// Recovery ignores the checkpoint.
    IgnoresCheckpoint,
    /// Recovery ignores the journal if there is a checkpoint.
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
pub enum SessionBug {
    /// After a restart, a client numbers its requests from the beginning again.
    ReusesRequestNumbers,
    /// A process that continues a session keeps the incarnation of the previous process.
    ReusesIncarnation,
}

/// A seeded bug of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostBug {
    /// The host does not ask its peers whether it has lost state.
    NoGracePeriod,
    /// The host ignores the reports of its peers about its own updates.
    IgnoresPeerReports,
    /// The host never checks its timers.
    NoTimers,
    /// The host claims that its messages need no commit, so that their effects wait for its next deadline.
    NeedsNoCommit,
    /// The host sends only the first of several messages.
    FirstMessageOnly,
    /// The host stops at an unreadable message.
    StopsAtGarbage,
}

/// A seeded bug of the wire format, which changes each packet that a node sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WireBug {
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

/// A bug that the runtime once had. A switch of the same name in `chinwag_node::seeded_bugs` brings it back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuntimeBug {
    /// A pooled session advances its request number once each time it is borrowed, instead of once per
    /// request.
    CountsLoans,
    /// The identifier of an update with an idempotency key omits the dependencies.
    KeyOmitsDependencies,
    /// A session accepts every session token without verifying it.
    TrustsTokens,
    /// A shared session sends the requests that it has held back, although an earlier update still has an
    /// unknown outcome.
    ReleasesHeldEarly,
    /// Replicas compare only the counts of their records, and not the digests.
    ComparesOnlyCounts,
}

/// A seeded bug that the simulator can inject.
#[derive(Clone, Copy, Debug)]
pub enum SimulatedBug {
    /// A bug that the models also use, in the protocol or in a client's session.
    Protocol(Variant),
    /// A bug of a host.
    Host(HostBug),
    /// A bug of the wire format.
    Wire(WireBug),
    /// A bug of the storage.
    Storage(StorageBug),
    /// A bug of a disk.
    Disk(DiskBug),
    /// A bug of a client.
    Client(SessionBug),
    /// A bug that the runtime once had, and that a switch brings back.
    Runtime(RuntimeBug),
}
