//! The replacement of a replica: members send a copy, the new replica receives it, and the replaced one is
//! informed.

use super::Host;
use crate::{
    host::{DropReason, HostError, Observer},
    protocol::{Effects, Message, ReplicaId, Sender, Sequencing, Service, Timestamp, Votes},
    storage::{Storage, StorageError, digests::Digests},
    wire::{Chunk, ChunkRequest, Codec, Packet},
};
use std::{net::SocketAddr, time::Duration};

impl<S: Service, D: Storage, O: Observer<S>> Host<S, D, O> {
    /// Sets the encodings before each replacement, so that replaced replicas can be informed. Call
    /// [`Host::identify`] first.
    pub(super) fn set_earlier(&mut self, earlier: Vec<Codec>) {
        let instance = self.config.codec.instance;
        self.earlier = earlier.into_iter().map(|codec| Codec { instance, ..codec }).collect();
    }

    /// Returns whether the replica cannot take part yet. A new replica without its copy holds nothing that
    /// anyone may build on, and a restored replica does not know yet from which number on updates are
    /// counted.
    pub fn awaits_data(&self) -> bool {
        self.copying.is_some() || self.restoring.is_some()
    }

    /// Returns whether this is the first start of a replacement replica. If it is not, peers report its
    /// lost data.
    pub(super) fn copies(&self) -> bool {
        let node = &self.config.node;
        let nothing = self.state.replica.replica_ts().entries().all(|(_, count)| count == 0);
        node.membership.is_newcomer(node.id) && nothing && !self.config.grace.is_zero()
    }

    pub(super) fn members(&self) -> Vec<ReplicaId> {
        let node = &self.config.node;
        node.membership.members().filter(|peer| *peer != node.id).collect()
    }

    /// Tells a replacement replica which promises this replica has made in the vote on ordered updates.
    /// A replica that holds updates has its copy already, and the promises can contain a long proposal.
    pub(super) fn tell_votes(&mut self, peer: ReplicaId, held: &Timestamp) {
        if self.config.node.membership.is_newcomer(peer)
            && held.entries().all(|(_, count)| count == 0)
        {
            let Votes { view, accepted, barrier } = self.state.replica.votes().clone();
            let joined = Message::Sequencing(Sequencing::Joined { view, accepted, barrier });
            self.packets.push((peer, Packet::Message(joined)));
        }
    }

    /// Returns whether this replica holds the dependencies of its accepted proposal, and the sender of a vote
    /// has confirmed that this replica has forgotten no earlier vote.
    ///
    /// A replacement replica can take over a vote that is newer than its copy. It waits for gossip then,
    /// because recording this proposal would leave a gap in its log.
    pub(super) fn may_vote(&self, sender: Sender) -> bool {
        if matches!(sender, Sender::Replica(peer) if !self.joining.has_answered(peer)) {
            return false;
        }
        let replica = &self.state.replica;
        let rules = self.config.node.rules();
        let first = replica.votes().accepted.as_ref().and_then(|proposal| proposal.records.first());
        first.is_none_or(|record| rules.may_vote(&record.update.prev, replica.replica_ts()))
    }

    /// Handles a message that comes before this replica may take updates. Only a replacement replica uses one
    /// of them: the promises of a member.
    pub(super) fn before_start(
        &mut self,
        sender: Sender,
        message: Message<S>,
    ) -> Result<(), HostError> {
        match (&mut self.copying, sender, message) {
            (
                Some(copying),
                Sender::Replica(member),
                Message::Sequencing(Sequencing::Joined { view, accepted, barrier }),
            ) => {
                copying.votes.insert(member, Votes { view, accepted, barrier });
                Ok(())
            }
            _ => self.drop(DropReason::Starting),
        }
    }

    /// Asks for a copy once all members have recorded the replacement. An answer in this epoch proves that a
    /// member has.
    pub(super) fn ask_for_copy(&mut self, now: Duration) {
        let may = self.may_copy();
        let members = self.members();
        let Some(copying) = self.copying.as_mut().filter(|_| may) else { return };
        while let Some(asked) = copying.ask(now, &members) {
            self.packets.push(asked);
        }
    }

    fn may_copy(&self) -> bool {
        let others = self.members().len();
        self.config.node.rules().may_copy(others - self.joining.silent(), others)
    }

    /// Returns when to request more pieces of the copy.
    pub(super) fn copy_at(&self) -> Option<Duration> {
        let copying = self.copying.as_ref()?;
        self.may_copy().then(|| copying.ask_at())
    }

    pub(super) fn on_copy_request(
        &mut self,
        now: Duration,
        from: ReplicaId,
        wanted: ChunkRequest,
    ) -> Result<(), HostError> {
        let membership = self.config.node.membership;
        if !membership.is_newcomer(from) || self.awaits_data() {
            return self.drop(DropReason::Useless);
        }
        if !self.given.as_ref().is_some_and(|given| given.is_kept(now)) {
            self.given = self.image_to_send(now);
        }
        let Some(given) = &mut self.given else { return self.drop(DropReason::Unencodable) };
        let parts = given.answer(now, wanted);
        self.packets.extend(parts.into_iter().map(|part| (from, Packet::SnapshotChunk(part))));
        Ok(())
    }

    pub(super) fn on_copy_part(
        &mut self,
        now: Duration,
        from: ReplicaId,
        part: &Chunk,
    ) -> Result<(), HostError> {
        let members = self.members();
        let entries = self.config.node.membership.writable;
        let Some(copying) = &mut self.copying else { return self.drop(DropReason::Useless) };
        let mut replica = match copying.take(now, from, &members, part, entries) {
            None => return Ok(()),
            Some(Ok(replica)) => replica,
            Some(Err(why)) => {
                self.data_problems.on_unreadable(now, from, &why);
                return Ok(());
            }
        };
        replica.add_votes(copying.votes.values().chain([self.state.replica.votes()]));
        replica.lineage.secret = self.config.codec.secret;
        let mut fx = Effects::default();
        let blank = std::mem::replace(&mut self.state, self.config.node.start(replica, &mut fx));
        // The copy must be durable before the replica sends any further message.
        match self.checkpoint() {
            Err(HostError::Storage(StorageError::NoSpace { .. })) => {
                self.state = blank;
                self.room.for_updates.is_full = true;
                return Ok(());
            }
            done => done?,
        }
        self.copying = None;
        self.room.for_updates.is_full = false;
        let rules = self.config.node.rules();
        let replica = &self.state.replica;
        self.subscribers.restart(rules, replica.value_ts());
        self.subscribers.set_issuer(replica);
        self.digests = Digests::of(replica);
        self.timers = fx.start_timers.into_iter().map(|timer| (timer, now)).collect();
        Ok(())
    }

    /// Handles a datagram with another cluster identifier. If its sender is a replaced member of this
    /// cluster, notifies the sender of the replacement.
    pub(super) fn tell_replaced(&mut self, from: SocketAddr, bytes: &[u8]) {
        let me = self.config.node.id;
        let membership = self.config.node.membership;
        let told = self.earlier.iter().find_map(|codec| match codec.decode::<S>(bytes) {
            Ok((Sender::Replica(old), _)) if !membership.is_member(old) => {
                // Only a replica of that earlier group is a valid sender in its encoding.
                let known = me.0 < codec.membership.replicas;
                known.then(|| codec.encode::<S>(self.me(), &Packet::Replaced).ok()).flatten()
            }
            _ => None,
        });
        self.notices.extend(told.map(|bytes| (from, bytes)));
    }
}
