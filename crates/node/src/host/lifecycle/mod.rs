//! The start of a replica, until it serves. `peers` keeps verifying its peers afterwards.
//!
//! ```text
//! reader without data:  NewReader ─┬─> Recovering ─> Serving
//! any other start:      ───────────┘
//! ```
//!
//! Two exchanges are independent of the phase: the handshake with each peer can outlast `Recovering`, and a
//! replica in any earlier phase can lack the secret of its cluster.

mod handshake;
mod secret;

use super::{Context, HostConfig, HostError, state_machine::StateMachine};
use crate::protocol::{Message, Replica};
use chinwag_proto::{
    ClusterSecret, Handshake, MemberName, Membership, ReplicaId, ReplicaManager, Rules, Sender,
};

use handshake::TimedHandshake;
use secret::SecretCandidates;
use std::{net::SocketAddr, time::Duration};

/// The progress of a start.
#[derive(Debug)]
pub(super) struct Lifecycle {
    phase: Phase,
    rules: &'static Rules,
    handshake: TimedHandshake,
    /// `Some` while the replica waits for the secret of its cluster.
    secret: Option<SecretCandidates>,
}

#[derive(Debug)]
enum Phase {
    /// The replica is a reader, and waits for its first snapshot.
    NewReader,
    /// Peers may still report that the replica has lost data.
    Recovering,
    /// The replica accepted updates at its last commit, and always will.
    Serving,
}

impl Lifecycle {
    /// Chooses the first phase for a recovered replica.
    pub fn start(config: &HostConfig, now: Duration, machine: &StateMachine) -> Self {
        let ReplicaManager { id: me, membership, .. } = config.manager;
        let is_reader = config.manager.is_reader();
        // No member depends on the state of a reader, so it has no questions.
        let peers: Vec<_> = membership.members().filter(|peer| *peer != me && !is_reader).collect();
        let is_empty =
            machine.replica().replica_ts().weight() == 0 && machine.replica().epoch() == 0;
        let phase = if is_reader && is_empty && machine.secret().is_none() {
            Phase::NewReader
        } else {
            Phase::Recovering
        };
        let needs_secret = machine.secret().is_none() && !is_reader;
        let proposed = if needs_secret { config.proposed_secret } else { None };
        let secret = proposed.map(SecretCandidates::new);
        let handshake = TimedHandshake::new(now, &peers, config.grace, is_empty);
        Self { phase, rules: machine.manager().rules(), handshake, secret }
    }

    // ---- what the replica may do ----

    /// Returns whether the replica accepted updates at its last commit.
    pub fn is_serving(&self) -> bool {
        matches!(self.phase, Phase::Serving)
    }

    /// Returns whether the replica has no valid state yet.
    pub fn awaits_data(&self) -> bool {
        matches!(self.phase, Phase::NewReader)
    }

    pub fn awaits_secret(&self) -> bool {
        self.secret.is_some()
    }

    /// Returns whether the replica has started without data, and still waits for all of its peers.
    pub fn is_empty_and_waiting(&self) -> bool {
        self.handshake.answers().was_empty() && !self.is_serving()
    }

    /// Returns whether the replica may accept updates and send gossip.
    pub fn accepts_updates(&self, now: Duration) -> bool {
        match self.phase {
            Phase::NewReader => false,
            Phase::Recovering => {
                !self.awaits_secret() && self.handshake.has_waited_enough(self.rules, now)
            }
            Phase::Serving => true,
        }
    }

    /// Returns whether the replica has updates, but not yet the secret with which to sign their timestamps.
    pub fn cannot_sign(&self, replica: &Replica) -> bool {
        self.awaits_secret() && replica.replica_ts().weight() > 0
    }

    /// Returns whether the replica can answer queries and polls.
    pub fn may_answer(&self, replica: &Replica) -> bool {
        !self.awaits_data() && !self.cannot_sign(replica)
    }

    /// Returns whether the start has advanced far enough for a handler to get this message.
    pub fn may_handle(
        &self,
        now: Duration,
        sender: Sender,
        message: &Message,
        machine: &StateMachine,
    ) -> bool {
        let lacks_secret = matches!(sender, Sender::Replica(_)) && self.awaits_secret();
        let accepts_updates = self.accepts_updates(now);
        let replica = machine.replica();
        !lacks_secret
            && self.may_answer(replica)
            && self.handshake.answers().may_handle(accepts_updates, sender, message)
    }

    /// Returns whether the start has advanced far enough for this message to leave.
    pub fn may_send(&self, now: Duration, message: &Message) -> bool {
        Handshake::may_send(self.accepts_updates(now), message)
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
        self.handshake.ask(now, self.awaits_secret())
    }

    /// Returns when to call [`Lifecycle::ask`].
    pub fn deadline(&self) -> Option<Duration> {
        self.handshake.deadline(self.awaits_secret())
    }

    /// Handles the report of a peer, which has shown no loss of state.
    pub fn on_report(&mut self, peer: ReplicaId, secret: Option<ClusterSecret>) {
        if let Some(candidates) = &mut self.secret {
            candidates.on_report(secret);
        }
        self.handshake.on_answer(peer);
    }

    /// Stops waiting for the answers of peers that are no members any more.
    pub fn on_group(&mut self, membership: Membership) {
        self.handshake.retain(|peer| membership.is_member(peer));
    }

    /// Returns whether every peer has confirmed since the start that this replica has lost no state.
    pub fn has_all_answers(&self) -> bool {
        self.handshake.unanswered() == 0
    }

    /// Waits longer for the answers of distant peers.
    pub fn set_round_trip(&mut self, now: Duration, longest: Duration) {
        self.handshake.set_round_trip(now, longest);
    }

    /// Waits longer, because a peer checks whether another process serves as this replica.
    pub fn on_identity_check(&mut self, now: Duration) {
        if !self.is_serving() {
            self.handshake.prolong(now);
        }
    }

    /// Handles the refusal of a peer that has recorded another data directory for this replica. Errors: the
    /// replica has not served yet, and must stop.
    pub fn on_directory_refused(
        &mut self,
        now: Duration,
        peer: MemberName,
        from: SocketAddr,
    ) -> Result<(), HostError> {
        if !self.is_serving() && self.handshake.on_refusal(peer.id, now) {
            return Err(HostError::OtherDirectory {
                peer,
                from,
                accepted: self.handshake.is_accepted(),
            });
        }
        Ok(())
    }

    /// Stores the secret of the cluster as soon as it is known. Returns whether it has just become durable.
    pub fn store_secret(&mut self, cx: &mut Context) -> Result<bool, HostError> {
        let Some(candidates) = &mut self.secret else { return Ok(false) };
        let manager = cx.machine.manager();
        let is_first = manager.membership.members().next() == Some(manager.id);
        let Some(secret) = candidates.due(cx.now, is_first && self.handshake.unanswered() == 0)
        else {
            return Ok(false);
        };
        if !cx.machine.store_in_history(
            |replica| &mut replica.history.secret,
            Some(secret),
            &mut cx.journal,
            &mut cx.observer,
        )? {
            cx.journal.set_disk_full(true);
            return Ok(false);
        }
        self.secret = None;
        Ok(true)
    }

    /// Notes that a copy has replaced the state.
    pub fn on_data(&mut self) {
        if self.awaits_data() {
            self.phase = Phase::Recovering;
        }
    }
}
