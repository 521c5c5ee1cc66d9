//! Reports the condition of a replica to operators and clients: its status, its description and its
//! readiness. `statistics.rs` collects the counters that the status includes.

use super::{Host, STALL_MAX, role::Role};
use crate::{
    storage::REMEDY,
    wire::{DATA_PROBLEM_BYTES_MAX, Description, LAGS_MAX, Readiness, Status},
};
use chinwag_proto::causal::{ReplicaId, Timestamp};
use std::time::Duration;

/// How long a replica that is catching up waits for a silent peer that it knows to be ahead. A backlog can
/// congest the link so much that contact is lost again and again, and readiness must not flap with it.
pub(super) const CATCH_UP_PATIENCE: Duration = Duration::from_secs(15);

/// How long after a boot the network may still be coming up: a minute, and time to connect.
const NETWORK_START_MAX: Duration = Duration::from_secs(90);

/// How long a member stays [`Readiness::Slow`] after the reason has gone, so that a few fast syncs, or a
/// stall of a peer, do not bring its clients back.
const SLOW_HELD_FOR: Duration = Duration::from_secs(4);

/// How a replica that has just started compares with the peers that it reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// It lacks updates that a peer had when the two met, or still waits for the first answer of one.
    Behind,
    /// It serves what it has, but has yet to meet peers that may be ahead.
    Unknown,
    CaughtUp,
}

/// The state with which a member decides whether it is [`Readiness::Slow`].
#[derive(Debug, Default)]
pub(super) struct Slowness {
    /// The records that the member had after the first of the current series of slow syncs.
    first_ts: Option<Timestamp>,
    /// Until this time, the member asks clients to avoid it.
    until: Duration,
    /// Whether the disk has just hung, and no peer is known to have the same problem.
    is_suspected: bool,
}

impl Host {
    /// Returns the status of the replica, for operators and clients. Its field `recovering` reflects the last
    /// commit.
    pub fn status(&self) -> Status {
        // The size of a status is limited, so strip the advice on how to repair the damage. `chinwag doctor`
        // adds it back.
        let damage =
            self.damage.as_deref().map(|text| text.trim_end_matches(REMEDY).trim_end_matches(". "));
        let problem = damage
            .or(self.installer.problem())
            .or(self.peers.unreadable_data())
            .or(self.cx.journal.snapshot_failure());
        // The server's problem comes last, so that the limit on the size hides no damage.
        let problem = match (problem, self.server_problem) {
            (Some(first), Some(second)) => Some(format!("{first}. Also, {second}")),
            (first, second) => first.or(second).map(String::from),
        };

        let membership = self.cx.machine.node().membership;
        let status = self.cx.observer.statistics.status(membership, self.cx.machine.state());
        let time = self.clock.time(self.cx.now, self.cx.machine.node());

        Status {
            time_ms: time.map(|time| time.latest_ms),
            has_wrong_clock: self.clock.is_own_disputed(self.cx.now, self.cx.machine.node()),
            ack_replicas: self.cx.machine.settings().ack_replicas(),
            full: self.cx.journal.is_disk_full(),
            slow_sync_ms: self.cx.journal.sync_times().slow_sync_ms(self.cx.now),
            is_slow: self.is_slow(),
            was_full: self.cx.journal.was_disk_full(),
            recovering: !self.lifecycle.is_serving() || self.role.is_joining(),
            free_space: self.cx.journal.free_space(),
            needs_snapshot: self.needs_snapshot(),
            catching_up: self.is_catching_up(),
            cannot_acknowledge: self.cannot_acknowledge(),
            data_problem: problem
                .map(|text| text[..text.floor_char_boundary(DATA_PROBLEM_BYTES_MAX)].into()),
            conflicts: self.peers.conflicts(),
            unreachable: self.unreachable_origins(),
            links: match &self.role {
                Role::Member(_) => self.peers.links().take(LAGS_MAX.into()).collect(),
                Role::ReadReplica(read_replica) => {
                    read_replica.following.links().take(LAGS_MAX.into()).collect()
                }
            },
            divergence: self.audits.divergence(),
            ..status
        }
    }

    /// Returns what this replica knows about its cluster, for the operator's commands and for joining
    /// replicas.
    pub(super) fn description(&self) -> Description {
        let node = self.cx.machine.node();
        let replica = self.cx.machine.durable();
        let is_heard =
            |peer: &ReplicaId| *peer != node.id && self.peers.is_responsive(*peer, self.cx.now);

        Description {
            replica: node.id,
            cluster: self.cx.machine.secret().map(|secret| secret.identity),
            settings: self.settings.clone(),
            configuration: self.configuration.clone(),
            unconfirmed: if node.is_read_replica() {
                Default::default()
            } else {
                node.unconfirmed(self.cx.machine.state()).collect()
            },
            is_leaving: replica.leave_request().is_some(),
            replica_ts: replica.replica_ts().clone(),
            heard: node.membership.members().filter(is_heard).collect(),
            is_outvoted: self.audits.is_outvoted(),
            awaits_data: self.awaits_data(),
            is_damaged: self.damage.is_some(),
            read_replicas: match &self.role {
                Role::Member(member) => member.read_replicas.addresses(self.cx.now),
                Role::ReadReplica(_) => Vec::new(),
            },
        }
    }

    pub(super) fn readiness(&self) -> Readiness {
        Readiness::from_conditions([
            (!self.lifecycle.is_serving() || self.role.is_joining(), Readiness::Recovering),
            (self.audits.is_outvoted(), Readiness::Diverged),
            (self.cx.journal.is_disk_full(), Readiness::Full),
            (self.needs_snapshot(), Readiness::Behind),
            (self.cannot_acknowledge(), Readiness::ReadOnly),
            (self.is_catching_up(), Readiness::CatchingUp),
            (self.is_slow(), Readiness::Slow),
        ])
    }

    /// Notes if the disk of this member stays much slower than those of its peers. Each commit calls this.
    pub(super) fn note_slow_disk(&mut self) {
        let now = self.cx.now;
        let sync_times = self.cx.journal.sync_times();
        let slow_for = sync_times.slow_for(now);
        if slow_for.is_zero() {
            self.slowness.first_ts = None;
            self.slowness.is_suspected = false;
            return;
        }

        let replica_ts = self.cx.machine.durable().replica_ts();
        let first_ts = self.slowness.first_ts.get_or_insert_with(|| replica_ts.clone());
        let sync_time = sync_times.expected();
        if slow_for >= STALL_MAX && self.peers.are_much_faster(now, sync_time, first_ts) {
            // `now` is the time before this commit's sync.
            self.slowness.until = now.max(sync_times.last_slow_at()) + SLOW_HELD_FOR;
        }

        // Our records need two more syncs to reach the peers and be confirmed. Clients that have left during
        // the hang must not come back meanwhile.
        self.slowness.is_suspected = sync_time >= STALL_MAX
            && self.peers.are_much_faster(now, sync_time, &Timestamp::zero(0));
    }

    pub(super) fn is_slow(&self) -> bool {
        self.cx.now < self.slowness.until || self.slowness.is_suspected
    }

    /// Notes if the replica has just caught up. Each commit calls this.
    pub(super) fn note_catch_up(&mut self) {
        self.has_caught_up = self.has_caught_up || self.progress() == Progress::CaughtUp;
    }

    fn is_catching_up(&self) -> bool {
        !self.has_caught_up && self.progress() == Progress::Behind
    }

    fn progress(&self) -> Progress {
        let replica = self.cx.machine.durable();
        match &self.role {
            Role::Member(_) => {
                let is_starting = self.expiry.uptime(self.cx.now) < NETWORK_START_MAX;
                self.peers.progress_since_start(self.cx.now, replica.value_ts(), is_starting)
            }
            Role::ReadReplica(read_replica) => {
                read_replica.following.progress_since_start(self.cx.now, replica.replica_ts())
            }
        }
    }

    /// Returns whether this replica is cut off: a member from a quorum, or a read replica or its source.
    pub(super) fn is_isolated(&self) -> bool {
        if let Role::ReadReplica(read_replica) = &self.role {
            return read_replica.following.is_isolated();
        }
        2 * self.answering_members() <= self.cx.machine.node().membership.members().count()
    }

    /// Returns how many members have answered in the last seconds, including this one.
    fn answering_members(&self) -> usize {
        let node = self.cx.machine.node();
        let answers = |id: &ReplicaId| *id == node.id || self.peers.is_responsive(*id, self.cx.now);
        node.membership.members().filter(answers).count()
    }

    /// Returns the origins whose new updates cannot reach this replica at present. The *origin* of an update
    /// is the member that accepted it, or the sequencer for an ordered update.
    pub(super) fn unreachable_origins(&self) -> Vec<ReplicaId> {
        match &self.role {
            Role::Member(_) => {
                self.peers.unreachable(self.cx.now, self.cx.machine.durable().replica_ts())
            }
            Role::ReadReplica(read_replica) if read_replica.following.is_lost() => {
                let members = self.cx.machine.node().membership.members();
                members.chain([ReplicaId::SEQUENCER]).collect()
            }
            Role::ReadReplica(_) => Vec::new(),
        }
    }

    /// Returns whether gossip cannot bring this replica up to date, because its data are corrupt or its peers
    /// have trimmed records that it lacks.
    pub(super) fn needs_snapshot(&self) -> bool {
        self.damage.is_some()
            || self.peers.have_trimmed_beyond(self.cx.machine.durable().replica_ts())
    }

    /// Returns whether this member cannot acknowledge updates, because it is shutting down or leaving, or
    /// reaches fewer than `ack_replicas` members.
    fn cannot_acknowledge(&self) -> bool {
        let needed = usize::from(self.cx.machine.settings().ack_replicas());
        let lacks_peers = needed > 1 && self.answering_members() < needed;
        let is_ending =
            self.handover.is_some() || self.cx.machine.durable().leave_request().is_some();
        self.role.is_member() && (lacks_peers || is_ending)
    }
}
