//! Traces: a record of each atomic step of a replica, for later checks.
//!
//! `docs/trace-format.md` describes the files. They contain the input, the outputs and a summary of the
//! state after each step, so that every step can be computed again.

use super::Digest;
use crate::protocol::{
    Change, Destination, ManagerState, Membership, Message, Refusal, ReplicaId, ReplicaManager,
    RequestId, Sender, Service, Timer, Timestamp,
};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The name and version of the format. Each change of the format needs a new version.
pub const TRACE_FORMAT: &str = "chinwag-trace/2";

/// One line of a trace file.
#[allow(clippy::large_enum_variant, reason = "nearly every line is a step")]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(bound = "", rename_all = "snake_case")]
pub enum TraceLine<S: Service> {
    /// The first line.
    Header(TraceHeader),
    /// One atomic step.
    Step(TraceStep<S>),
    /// The last line of a replica that was stopped.
    Stop {
        /// Steps in this file.
        steps: u64,
    },
    /// The last line of a trace that ended early. Later steps are missing.
    Incomplete {
        /// Steps in this file.
        steps: u64,
        /// The reason why the trace ended.
        why: String,
    },
}

/// The replica and its constants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TraceHeader {
    /// The format of the file: [`TRACE_FORMAT`].
    pub format: String,
    /// The cluster's number, as in its messages.
    pub cluster: u64,
    /// The service's name.
    pub service: String,
    /// The version of the service's types.
    pub service_version: u32,
    /// How many founders take updates.
    pub writable: u16,
    /// How many founders there are.
    pub replicas: u16,
    /// [`ReplicaManager::addresses`].
    pub addresses: Vec<String>,
    /// The number of this replica. A replica that joins begins as [`ReplicaId::READER`].
    pub node: u16,
    /// The random number of the data directory of a replica that joins or has joined. Zero for a founder.
    pub directory: u32,
    /// The number of earlier starts that were recorded in this directory.
    pub boot: u32,
    /// The gossip partners.
    pub partners: Vec<ReplicaId>,
    /// [`ReplicaManager::batch`].
    pub batch: u32,
    /// [`ReplicaManager::pulls`].
    pub pulls: bool,
    /// [`ReplicaManager::relays`].
    pub relays: bool,
}

impl TraceHeader {
    /// Returns the header for a replica of this cluster, and of the service with this name and version.
    pub fn of(
        node: &ReplicaManager,
        cluster: crate::wire::ClusterId,
        service: (&str, u32),
    ) -> Self {
        Self {
            format: TRACE_FORMAT.into(),
            cluster: cluster.0,
            service: service.0.into(),
            service_version: service.1,
            writable: node.membership.replicas,
            replicas: node.membership.replicas,
            addresses: node.addresses.clone(),
            node: node.id.0,
            directory: 0,
            boot: 0,
            partners: node.partners.clone(),
            batch: node.batch,
            pulls: node.pulls,
            relays: node.relays,
        }
    }

    /// Returns the replica whose starts this file continues.
    pub fn owner(&self) -> TraceOwner {
        match self.directory {
            0 => TraceOwner::Founder(ReplicaId(self.node)),
            directory => TraceOwner::Joined { directory },
        }
    }

    /// Returns the founding members of the cluster.
    pub fn membership(&self) -> Membership {
        Membership::of(self.replicas)
    }

    /// Returns the replica that this header describes.
    pub fn manager(&self) -> ReplicaManager {
        let mut node = ReplicaManager::new(ReplicaId(self.node), self.membership());
        node.addresses.clone_from(&self.addresses);
        node.partners.clone_from(&self.partners);
        node.batch = self.batch;
        node.pulls = self.pulls;
        node.relays = self.relays;
        node
    }
}

/// Names a replica for its whole life. Its entry in timestamps cannot, because later members reuse it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TraceOwner {
    /// A founding member.
    Founder(ReplicaId),
    /// A replica that has begun as a reader, in order to join.
    Joined {
        /// The random number of its data directory, which group records contain too.
        directory: u32,
    },
}

impl TraceOwner {
    /// Returns the name of a trace file: `rm0.00003.jsonl` for the fourth start of rm0.
    pub fn file_name(self, boot: u32) -> String {
        format!("{self}.{boot:05}.jsonl")
    }

    /// Returns the replica and the number of its start, if this is the name of a trace file.
    pub fn of_file(name: &str) -> Option<(Self, u32)> {
        let (owner, boot) = name.strip_suffix(".jsonl")?.split_once('.')?;
        let owner = match owner.strip_prefix("joined-") {
            Some(digits) => Self::Joined { directory: u32::from_str_radix(digits, 16).ok()? },
            None => Self::Founder(ReplicaId(owner.strip_prefix("rm")?.parse().ok()?)),
        };
        let boot = boot.parse().ok()?;
        (owner.file_name(boot) == name).then_some((owner, boot))
    }
}

/// `rm0`, or `joined-5f3a09c1`.
impl fmt::Display for TraceOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Founder(id) => write!(f, "rm{}", id.0),
            Self::Joined { directory } => write!(f, "joined-{directory:08x}"),
        }
    }
}

/// One atomic step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(bound = "", deny_unknown_fields)]
pub struct TraceStep<S: Service> {
    /// The index of the step since the start, from 0.
    pub seq: u64,
    /// The batch of steps that became durable together, from 0. All of a batch is written before any of it
    /// is journalled, and all of it is journalled before anything of it is sent.
    pub commit: u64,
    /// The cause of the step.
    pub input: TraceInput<S>,
    /// Changes of the durable replica, in order.
    pub journal: Vec<Change<S>>,
    /// The messages of the step, before gossip is cut into fragments. Each of them can be lost.
    pub sends: Vec<(Destination, Message<S>)>,
    /// Timers that the step starts.
    pub start_timers: Vec<Timer>,
    /// Timers that the step stops.
    pub cancel_timers: Vec<Timer>,
    /// The state after the step.
    pub after: TraceState,
}

/// An input of a replica.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(bound = "", rename_all = "snake_case")]
pub enum TraceInput<S: Service> {
    /// The start, with the recovered data.
    Start {
        /// The digest of the recovered replica.
        replica: Digest,
    },
    /// A message arrives.
    Message {
        /// The sender.
        from: Sender,
        /// The message, or one fragment of it.
        message: Message<S>,
    },
    /// A timer fires.
    Timer(Timer),
    /// The host refuses a request before a handler sees it.
    #[serde(rename = "turned_away")]
    Refused {
        /// The sender.
        from: Sender,
        /// The update or query.
        message: Message<S>,
        /// The reason in the reply. Older traces have none, because they contain only one kind of refusal.
        #[serde(default = "disk_full")]
        reason: Refusal,
    },
    /// The host drops queries and ordered updates that were blocked for too long, as if they had been lost.
    GiveUp {
        /// The identifiers of the dropped requests.
        queries: Vec<RequestId>,
    },
    /// The host shortens a long log, although a member may lack the records.
    Trim {
        /// The records that the host wants to remove. The handler can remove fewer.
        wanted: Timestamp,
    },
    /// The host reports the time, because the value has deadlines.
    Clock {
        /// The milliseconds since the last such step.
        elapsed_ms: u64,
    },
    /// The host drops the kept command to change the members, as if it had been lost.
    DropCommand,
    /// A copy has arrived, and the host begins to make it durable. The state does not change yet.
    Copy {
        /// The member that has sent the copy.
        from: ReplicaId,
        /// The digest of the copy, which is that of the member after one of its steps.
        original: Digest,
        /// The digest of the state that this replica has made of the copy.
        adopted: Digest,
    },
    /// The last copy is durable, and replaces the state. All other variables begin anew, as at a start.
    Install,
}

fn disk_full() -> Refusal {
    Refusal::DiskFull
}

/// A summary of a state. Different states have different summaries, except for collisions of the 64-bit
/// digest. It protects against accidents, not against forgery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TraceState {
    /// The digest of the whole durable replica, the value included.
    pub replica: Digest,
    /// The replica timestamp.
    pub replica_ts: Timestamp,
    /// The value timestamp.
    pub value_ts: Timestamp,
    /// The timestamp up to which log records were discarded.
    pub discarded: Timestamp,
    /// Records in the log.
    pub log: u64,
    /// The number of records that are blocked on missing dependencies.
    pub pending: u64,
    /// Identifiers in the deduplication table.
    pub dedup_entries: u64,
    /// The timestamp table.
    pub known_by_peer: Vec<Timestamp>,
    /// The epoch that each peer has confirmed.
    pub epoch_by_peer: Vec<u64>,
    /// Peers that asked for an acknowledgement.
    pub pending_acks: Vec<bool>,
    /// Updates since the last full batch.
    pub unsent: u32,
    /// Queries that are blocked.
    pub waiting: u64,
    /// The digest of the blocked queries.
    pub queries: Digest,
}

impl TraceState {
    /// Summarises a state. The cost is proportional to the size of the replica, unless `last` is the digest
    /// of the same durable data.
    ///
    /// Every change of a replica but a copy is in the journal, so other steps without journal entries keep
    /// the digest.
    pub fn of<S: Service>(state: &ManagerState<S>, unchanged: Option<&TraceState>) -> Self {
        let ManagerState {
            replica,
            known_by_peer,
            waiting,
            pending_acks,
            unsent,
            epoch_by_peer,
            claimed: _,
            sequencer: _,
        } = state;
        let queries: Vec<_> = waiting.iter().map(|(id, w)| (id, &w.prev, &w.query)).collect();
        let mut summary = Self {
            replica: unchanged.map_or(Digest(0), |last| last.replica),
            replica_ts: replica.replica_ts().clone(),
            value_ts: replica.value_ts().clone(),
            discarded: replica.discarded().clone(),
            log: replica.log_len() as u64,
            pending: replica.pending_count() as u64,
            dedup_entries: replica.executed_count() as u64,
            known_by_peer: known_by_peer.clone(),
            epoch_by_peer: epoch_by_peer.clone(),
            pending_acks: pending_acks.clone(),
            unsent: *unsent,
            waiting: waiting.len() as u64,
            queries: Digest::of(&queries),
        };
        if !unchanged.is_some_and(|last| last.has_the_replica_of(&summary)) {
            summary.replica = Digest::of_replica(replica);
        }
        summary
    }

    fn has_the_replica_of(&self, other: &Self) -> bool {
        let of = |s: &Self| (s.log, s.pending, s.dedup_entries);
        of(self) == of(other)
            && self.replica_ts == other.replica_ts
            && self.value_ts == other.value_ts
            && self.discarded == other.discarded
    }
}
