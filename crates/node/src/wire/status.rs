//! The status of a replica, for operators and clients.
//!
//! A replica's *value* is the state of its service, and an *audit* compares the values of the members (see
//! `audit.rs`). Records are *trimmed* if they are dropped from the log while an absent member still lacks
//! them.

use crate::{
    transport::Link,
    wire::{Conflict, LostPeer, Names, Versions},
};
use chinwag_proto::{
    causal::{RecordKey, ReplicaId, Timestamp},
    service::ServicePanic,
};
use serde::{Deserialize, Serialize, Serializer};
use std::{fmt, time::Duration};

/// Maximum length of [`Status::data_problem`], in bytes.
pub const DATA_PROBLEM_BYTES_MAX: usize = 240;

/// The beginning of a [`Status::data_problem`] that says why the replica has dropped its last snapshot.
pub const USELESS_SNAPSHOT: &str = "it cannot use the snapshot of";

/// The status of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Status {
    /// The updates that the replica has received.
    pub replica_ts: Timestamp,
    /// The updates that the replica has applied.
    pub value_ts: Timestamp,
    /// The timestamp of the records that have left the log because every member has them.
    pub discarded: Timestamp,
    /// The number of records in the log.
    pub log: u64,
    /// The number of log records that are blocked on missing dependencies.
    pub pending: u64,
    /// The number of queries that are blocked on missing dependencies.
    pub waiting: u64,
    /// The number of identifiers in the executed operation table.
    pub executed_operations: u64,
    /// Number of dropped messages, datagrams and connections, for any reason.
    pub dropped: u64,
    /// The number of dropped messages with another version of the protocol or the service.
    pub other_versions: u64,
    /// How many replicas hold an update when it is acknowledged.
    pub ack_replicas: u16,
    /// Whether the replica refuses updates because its disk is full.
    pub full: bool,
    /// Whether the replica has refused an update within the last minute because its disk was full.
    pub was_full: bool,
    /// The space on the replica's disk, if the file system tells it.
    pub free_space: Option<FreeSpace>,
    /// Whether the replica refuses updates until its peers have answered after a start.
    pub recovering: bool,
    /// Whether the member lacks updates that its peers have trimmed, and so needs a snapshot.
    pub needs_snapshot: bool,
    /// Whether the replica has started, and may still lack updates that its reachable peers had then.
    pub catching_up: bool,
    /// Whether the member cannot acknowledge updates: it leaves or stops, or fewer than `ack_replicas`
    /// members answer.
    pub cannot_acknowledge: bool,
    /// Whether the replica believes that it is the consensus leader.
    pub leads: bool,
    /// The number of client updates that the replica has recorded since its start.
    pub updates: u64,
    /// The number of queries that the replica has answered since its start.
    pub queries: u64,
    /// For each of the first [`LAGS_MAX`](crate::wire::LAGS_MAX) replicas, how many of this replica's updates
    /// it has not confirmed yet.
    pub lag: Vec<u32>,
    /// The version of the service's types.
    pub service_version: u32,
    /// The release and the formats of the replica's program.
    pub versions: Versions,
    /// The first [`LOST_PEERS_MAX`](crate::wire::LOST_PEERS_MAX) peers without contact.
    pub lost: Vec<LostPeer>,
    /// The members whose further updates this replica cannot get, either directly or through a peer.
    /// [`ReplicaId::SEQUENCER`] stands for the ordered updates.
    pub unreachable: Vec<ReplicaId>,
    /// The peers that this replica has refused, or that have refused it, within the last minute; at most
    /// [`LAGS_MAX`](crate::wire::LAGS_MAX).
    pub conflicts: Vec<(ReplicaId, Conflict)>,
    /// The measurements for the first [`LAGS_MAX`](crate::wire::LAGS_MAX) peers that were ever connected.
    pub links: Vec<PeerLink>,
    /// How many changes of the consensus leader the replica has seen since its start.
    pub leader_changes: u64,
    /// The time of day that the replica gives to new updates, in milliseconds since 1970. A read replica has
    /// none.
    pub time_ms: Option<u64>,
    /// Whether the member's clock differs from those of most peers that it hears.
    pub has_wrong_clock: bool,
    /// How long recent syncs have taken, in milliseconds, if the replica's disk is slow.
    pub slow_sync_ms: Option<u32>,
    /// Whether the member asks clients to avoid it: see [`Readiness::Slow`].
    pub is_slow: bool,
    // The optional fields must be the last ones: see `Status::serialize_all_fields`.
    /// Why the replica cannot make a checkpoint or cannot read the data of a peer, and why its server is not
    /// ready, in at most [`DATA_PROBLEM_BYTES_MAX`] bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_problem: Option<String>,
    /// The most severe panic of the service since the replica started. Of equally severe ones, this is the
    /// latest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub panic: Option<Box<PanicReport>>,
    /// The members whose values were different at the last audit that compared them with this replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub divergence: Option<Divergence>,
}

/// The free space on a replica's disk, and how much of it updates must leave. All sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FreeSpace {
    /// The free space, including the part that the replica has reserved for a compaction.
    pub free_bytes: u64,
    /// The space for the next checkpoint and for a compaction. With less, the replica refuses updates.
    pub needed_bytes: u64,
    /// The size of the files with the rows.
    pub data_bytes: u64,
}

impl FreeSpace {
    /// Returns the space that is left until the replica refuses updates.
    pub fn left_bytes(self) -> u64 {
        self.free_bytes.saturating_sub(self.needed_bytes)
    }

    /// Returns whether updates are refused once the data, and with them the needed space, grow by a quarter.
    /// Less than 16 MiB are always little, because other files can fill the disk too.
    pub fn is_low(self) -> bool {
        self.left_bytes() < (self.data_bytes.saturating_add(self.needed_bytes) / 4).max(16 << 20)
    }
}

/// Names both sizes, and the remedy.
impl fmt::Display for FreeSpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} MiB are free, and it refuses updates with less than the {} MiB that its next checkpoint and \
             compaction need. Enlarge the volume, or delete files or keys; a restart is not necessary",
            self.free_bytes >> 20,
            self.needed_bytes.div_ceil(1 << 20),
        )
    }
}

/// A difference between the value of a member and those of its peers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Divergence {
    /// The members with another value, at least one.
    pub peers: Vec<ReplicaId>,
    /// Whether a majority of the members agrees on another value.
    pub is_outvoted: bool,
}

impl Divergence {
    /// Names the peers and the remedy.
    pub fn explain(&self, names: &Names) -> String {
        let remedy = if self.is_outvoted {
            "A majority agrees on that value, so this replica refuses its clients, and keeps its data. Find \
             the cause, and save its value with `chinwag backup --replica`. If the majority is right, run \
             `chinwag remove` for it, and let it --join with an empty directory"
        } else {
            "Find the cause, and replace the wrong member: see `chinwag doctor`"
        };
        let peers = names.list(&self.peers);
        format!("an audit has found another value on {peers} after the same updates. {remedy}")
    }
}

/// The measurements of a replica's connection to one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PeerLink {
    /// The peer.
    pub peer: ReplicaId,
    /// The smoothed round-trip time, in microseconds.
    pub round_trip_us: u32,
    /// The size of the gossip that was sent and has not been acknowledged, in bytes.
    pub in_flight_bytes: u64,
    /// How many of 1,000 packets to the peer were lost. Zero while only a few were sent.
    pub loss_permille: u16,
    /// Whether the peer is at another site.
    pub is_distant: bool,
    /// Whether the peer answers much later than this replica at present, because of its disk or its load.
    pub is_slow: bool,
}

impl PeerLink {
    /// Returns the measurements of a link, unless it was never connected.
    pub(crate) fn from_link(peer: ReplicaId, link: Link, in_flight_bytes: u64) -> Option<Self> {
        let Link { round_trip, loss_permille, is_distant, .. } = link;
        let round_trip_us = u32::try_from(round_trip.as_micros()).unwrap_or(u32::MAX);
        let measured = Self {
            peer,
            round_trip_us,
            in_flight_bytes,
            loss_permille,
            is_distant,
            is_slow: false,
        };
        (!round_trip.is_zero()).then_some(measured)
    }

    /// Returns the smoothed round-trip time.
    pub fn round_trip(&self) -> Duration {
        Duration::from_micros(self.round_trip_us.into())
    }
}

impl Status {
    /// Returns whether the replica lacks some of these updates, and cannot get them at present.
    pub fn cannot_get(&self, needed: &Timestamp) -> bool {
        self.unreachable.iter().any(|origin| needed.get(*origin) > self.replica_ts.get(*origin))
    }

    /// Returns whether the replica accepts updates, or the reason why it does not.
    pub fn readiness(&self) -> Readiness {
        Readiness::from_conditions(self.conditions())
    }

    /// Returns all reasons for which the replica is not ready. [`Status::readiness`] is the first of them.
    pub fn unready_reasons(&self) -> impl Iterator<Item = Readiness> + use<> {
        self.conditions().into_iter().filter(|(holds, _)| *holds).map(|(_, reason)| reason)
    }

    fn conditions(&self) -> [(bool, Readiness); 7] {
        let is_outvoted = self.divergence.as_ref().is_some_and(|found| found.is_outvoted);
        [
            (self.recovering, Readiness::Recovering),
            (is_outvoted, Readiness::Diverged),
            (self.full, Readiness::Full),
            (self.needs_snapshot, Readiness::Behind),
            (self.cannot_acknowledge, Readiness::ReadOnly),
            (self.catching_up, Readiness::CatchingUp),
            (self.is_slow, Readiness::Slow),
        ]
    }

    /// Serializes the status for a message. JSON omits the optional fields that are `None`, but `postcard`
    /// has no field names and needs all of them.
    pub(super) fn serialize_all_fields<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let required = Self { data_problem: None, panic: None, divergence: None, ..self.clone() };
        (required, &self.data_problem, &self.panic, &self.divergence).serialize(out)
    }
}

/// A panic of the service, with its consequence for the replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PanicReport {
    /// A stored update is not applied, and neither are the updates after it.
    Blocked {
        /// The record of the update.
        record: RecordKey,
        /// The panic, which names the operation.
        panic: ServicePanic,
    },
    /// The replica no longer calls [`Service::settled`](chinwag_proto::service::Service::settled).
    Settling(ServicePanic),
    /// One request has failed, and the replica has no problem.
    Request(ServicePanic),
}

/// Names the panic, its consequence and the remedy.
impl fmt::Display for PanicReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blocked { record, panic } => write!(
                f,
                "{panic}. This update, {record:?}, is stored but stays blocked here, and so do the updates \
                 after it. Correct the service, and restart the replica with the same data directory"
            ),
            Self::Settling(panic) => write!(
                f,
                "{panic}. The replica keeps all tombstones from now on. Correct the service, and restart \
                 the replica"
            ),
            Self::Request(panic) => write!(f, "{panic}. Only that request failed"),
        }
    }
}

/// Whether a replica is ready to accept updates, or the reason why it is not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Readiness {
    /// The replica has started, and its peers may still report that it has lost data.
    #[default]
    Recovering,
    /// A majority of the members agrees on another value. The replica refuses queries and new updates.
    Diverged,
    /// The disk is full.
    Full,
    /// The member needs a snapshot. It still serves from its old data.
    Behind,
    /// The member cannot acknowledge updates. It still answers queries.
    ReadOnly,
    /// The replica is fetching the updates that it has missed while it was down. It still serves clients that
    /// ask it, but their requests can wait.
    CatchingUp,
    /// The member's disk stays much slower than those of most others, which are near enough to serve its
    /// clients faster. It still serves clients that ask it.
    Slow,
    /// The replica accepts updates, unless it is a read replica, and answers queries.
    Ready,
}

impl Readiness {
    /// All states.
    pub const ALL: [Self; 8] = [
        Self::Recovering,
        Self::Diverged,
        Self::Full,
        Self::Behind,
        Self::ReadOnly,
        Self::CatchingUp,
        Self::Slow,
        Self::Ready,
    ];

    /// Returns the first state whose condition holds, or else [`Readiness::Ready`].
    pub(crate) fn from_conditions(conditions: [(bool, Self); 7]) -> Self {
        conditions.into_iter().find(|(holds, _)| *holds).map_or(Self::Ready, |(_, state)| state)
    }

    /// Returns the readiness as a short text, for metrics and tables.
    pub fn label(self) -> &'static str {
        match self {
            Self::Recovering => "recovering",
            Self::Diverged => "diverged",
            Self::Full => "full",
            Self::Behind => "behind",
            Self::ReadOnly => "read only",
            Self::CatchingUp => "catching up",
            Self::Slow => "slow",
            Self::Ready => "ready",
        }
    }
}

impl fmt::Display for Readiness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Recovering => {
                "recovering: waiting for its peers to send a snapshot, to let it join, or to confirm its data"
            }
            Self::Diverged => "its value differs from that of a majority: see `chinwag doctor`",
            Self::Full => "its disk is full: updates are refused",
            Self::Behind => {
                "it needs a snapshot, because it lacks trimmed updates or has damaged data: see its log"
            }
            Self::ReadOnly => {
                "it acknowledges no update, because it is leaving, is stopping, or reaches fewer members \
                 than `ack_replicas`. In the last case, start or add members, or use `chinwag set`"
            }
            Self::CatchingUp => {
                "it is catching up with its peers after its start. Wait before you stop another replica"
            }
            Self::Slow => {
                "slow: its disk is much slower than those of its peers, so clients and load balancers \
                 avoid it"
            }
            Self::Ready => "ready",
        })
    }
}
