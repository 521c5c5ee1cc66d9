//! The phases of a replica from its start until it serves.
//!
//! A replica may have been started on an old copy of its data directory, and would then reuse record numbers.
//! So before it accepts updates, it asks its peers in a *handshake* whether it has lost any state.
//! `replica/peers/` keeps checking for this afterwards.
//!
//! ```text
//! without intact data:  NeedsData ─┬─> Recovering ─> Serving
//! any other start:      ───────────┘
//! ```
//!
//! The handshake with each peer is independent of the phase, and can outlast `Recovering`. `handshake.rs` has
//! its timing.

mod handshake;

use crate::{
    protocol::Message,
    replica::{HostConfig, state_machine::StateMachine},
};
use chinwag_proto::{
    Destination, Rules, Sender, causal::ReplicaId, membership::Membership, node::ReplicaNode,
};
use handshake::TimedHandshake;
use std::time::Duration;

/// The progress of a start.
#[derive(Debug)]
pub(crate) struct Lifecycle {
    phase: Phase,
    rules: &'static Rules,
    handshake: TimedHandshake,
}

#[derive(Debug)]
enum Phase {
    /// The replica waits for a snapshot, because it is a new read replica or has damaged data.
    NeedsData,
    /// Peers may still report that the replica has lost data.
    Recovering,
    /// The replica accepts updates. [`Lifecycle::advance`] enters this phase during a commit.
    Serving,
}

impl Lifecycle {
    /// Chooses the first phase for a recovered replica.
    pub fn start(config: &HostConfig, now: Duration, machine: &StateMachine) -> Self {
        let ReplicaNode { id: me, membership, .. } = config.node;
        let is_read_replica = config.node.is_read_replica();
        // A read replica needs no handshake, because no member depends on its state.
        let peers: Vec<_> =
            membership.members().filter(|peer| *peer != me && !is_read_replica).collect();

        let phase = if is_read_replica && machine.secret().is_none() {
            Phase::NeedsData
        } else {
            Phase::Recovering
        };
        let handshake = TimedHandshake::new(now, &peers, config.grace);
        Self { phase, rules: machine.node().rules(), handshake }
    }

    // ---- what the replica may do ----

    /// Returns whether the startup had finished by the last commit.
    pub fn is_serving(&self) -> bool {
        matches!(self.phase, Phase::Serving)
    }

    /// Returns whether the replica has no valid state yet.
    pub fn awaits_data(&self) -> bool {
        matches!(self.phase, Phase::NeedsData)
    }

    /// Returns whether the replica may accept updates and send gossip.
    pub fn accepts_updates(&self, now: Duration) -> bool {
        match self.phase {
            Phase::NeedsData => false,
            Phase::Recovering => self.handshake.has_waited_enough(self.rules, now),
            Phase::Serving => true,
        }
    }

    /// Returns whether the start has advanced far enough for a handler to get this message.
    pub fn may_handle(&self, now: Duration, sender: Sender, message: &Message) -> bool {
        !self.awaits_data()
            && self.handshake.answers().may_handle(self.accepts_updates(now), sender, message)
    }

    /// Returns whether the start has advanced far enough for this message to leave.
    pub fn may_send(&self, now: Duration, to: Destination, message: &Message) -> bool {
        self.handshake.answers().may_send(self.accepts_updates(now), to, message)
    }

    /// Begins to serve if the wait is over. Each commit calls this.
    pub fn advance(&mut self, now: Duration) {
        if self.accepts_updates(now) {
            self.phase = Phase::Serving;
        }
    }

    // ---- the handshake ----

    /// Returns the peers that must get a heartbeat now.
    pub fn ask(&mut self, now: Duration) -> Vec<ReplicaId> {
        self.handshake.ask(now)
    }

    /// Returns when to call [`Lifecycle::ask`].
    pub fn deadline(&self) -> Option<Duration> {
        self.handshake.deadline()
    }

    /// Notes that a peer has answered the handshake, and that its answer shows no loss of state.
    pub fn on_report(&mut self, peer: ReplicaId) {
        self.handshake.on_answer(peer);
    }

    /// Stops waiting for the answers of peers that are no longer members.
    pub fn on_configuration(&mut self, membership: Membership) {
        self.handshake.retain(|peer| membership.is_member(peer));
    }

    /// Returns whether this peer has confirmed since the start that this replica has lost no state.
    pub fn has_answer_of(&self, peer: ReplicaId) -> bool {
        !self.handshake.answers().unanswered().contains(&peer)
    }

    /// Returns whether every peer has confirmed since the start that this replica has lost no state.
    pub fn has_all_answers(&self) -> bool {
        self.handshake.unanswered() == 0
    }

    /// Waits longer for the answers of distant peers.
    pub fn set_round_trip(&mut self, now: Duration, longest: Duration) {
        self.handshake.set_round_trip(now, longest);
    }

    /// Waits longer, because another process or a restore may have taken the place of this replica.
    pub fn on_identity_check(&mut self, now: Duration) {
        if !self.is_serving() {
            self.handshake.prolong(now);
        }
    }

    /// Notes that corruption has made the state unusable, so that the replica needs a snapshot.
    pub fn on_data_lost(&mut self) {
        self.phase = Phase::NeedsData;
    }

    /// Notes that a snapshot has replaced the state.
    pub fn on_snapshot_installed(&mut self) {
        if self.awaits_data() {
            self.phase = Phase::Recovering;
        }
    }
}
