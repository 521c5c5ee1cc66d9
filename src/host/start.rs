//! The start of a host: recovery, and the questions to its peers.

use super::{
    Host, QUERY_TIMEOUT, admission::Room, divergence::Divergence, founding::Founding, pacing,
};
use crate::{
    host::{
        Contacts, Copying, FrontEnds, HeldReplies, HostConfig, HostError, Joining, Observer, Step,
        StepInput,
    },
    protocol::{ClusterSecret, Destination, Effects, Message, ReplicaId, Service, Timestamp},
    storage::{Storage, StorageError, digests::Digests, recovery::replay},
    wire::{Packet, PeerReport, Schema},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

impl<S: Service, D: Storage, O: Observer<S>> Host<S, D, O> {
    /// Recovers the replica from the storage, or starts with an empty one.
    pub fn open(
        mut config: HostConfig,
        mut storage: D,
        mut observer: O,
        now: Duration,
    ) -> Result<Self, HostError> {
        if let Some(place) = Schema::unprotected::<S>() {
            return Err(HostError::OpaqueType(place));
        }
        config.codec = config.codec.of_service::<S>();
        let saved = storage.load()?;
        observer.recovered(&saved);
        let image_bytes = saved.snapshot.as_ref().map_or(0, Vec::len);
        let journal_bytes = saved.batches.iter().map(Vec::len).sum();
        let (replica, feed) =
            replay(&config.node, saved.snapshot.as_deref(), &saved.batches, &[], Vec::new())?;
        config.codec.secret = replica.lineage.secret;
        let digests = Digests::of(&replica);
        let mut fx = Effects::default();
        let state = config.node.start(replica, &mut fx);
        let members = usize::from(config.node.membership.replicas);
        let zero = config.node.membership.zero();
        let me = config.node.id;
        let count = config.node.membership.replicas;
        let every = config.gossip_interval;
        let pacing = pacing::Pacing::new(me, count, &zero, every);
        let joining =
            Joining::new(config.node.id, config.node.membership, &state, config.grace, now);
        let missing = super::pulls::Missing::new(config.node.membership);
        let desk = super::Desk::new(config.codec, config.earlier_codecs.clone());
        let contacts = Contacts::new(me, config.node.membership, now);
        let mut host = Self {
            config,
            state,
            storage,
            observer,
            peers: vec![None; members],
            front_ends: FrontEnds::default(),
            timers: BTreeMap::new(),
            leader_back_off: Default::default(),
            missing,
            pacing,
            queued: Effects::default(),
            status_to: Vec::new(),
            comparisons: Default::default(),
            packets: Vec::new(),
            contacts,
            lost: Vec::new(),
            identities: super::identity::Identities::default(),
            data_problems: Default::default(),
            panics: Default::default(),
            joining,
            digests,
            divergence: Divergence::new(me),
            founding: None,
            is_joining: true,
            copying: None,
            given: None,
            backup: None,
            restoring: None,
            earlier: Vec::new(),
            notices: Vec::new(),
            peer_transfers: Default::default(),
            client_transfers: Default::default(),
            held_replies: HeldReplies::default(),
            waiting_requests: Default::default(),
            subscribers: super::subscribers::Subscribers::new(feed, desk),
            sync_at: None,
            room: Room::new(now),
            held_back: BTreeSet::new(),
            look_at: now + QUERY_TIMEOUT,
            spare: Effects::default(),
            dropped: 0,
            updates: 0,
            queries: 0,
            other_versions: 0,
            refused: 0,
            journal_bytes,
            image_bytes,
        };
        let membership = host.config.node.membership;
        host.observer.started(membership);
        for failure in host.state.replica.failures().to_vec() {
            host.note_panic(failure.panic);
        }
        host.copying = host.copies().then(|| Copying::new(now));
        host.start_restored(now)?;
        host.pull_from_all();
        host.observer.stepped(&Step {
            input: StepInput::Started,
            journal: &[],
            sends: &host.queued.sends,
            start_timers: &fx.start_timers,
            cancel_timers: &[],
            state: &host.state,
        });
        // Send to each peer at once, because it may be waiting for this replica.
        host.timers.extend(fx.start_timers.into_iter().map(|timer| (timer, now)));
        host.ask_what_peers_know(now);
        host.identify(host.config.process_id);
        if let Some(random) = host.config.proposed_secret {
            host.propose_secret(random);
        }
        host.room.log_records_max = host.config.log_records_max;
        host.set_earlier(host.config.earlier_codecs.clone());
        host.subscribers.set_issuer(&host.state.replica);
        Ok(host)
    }

    /// Lets the replica get the secret of its cluster, unless it has stored one. `random` may become the
    /// secret of a new cluster. Without a secret, session tokens cannot be verified.
    fn propose_secret(&mut self, random: ClusterSecret) {
        if self.config.codec.secret.is_none() {
            self.founding =
                Some(Founding::new(self.config.node.id, self.config.node.membership, random));
            self.joining.set_lacks_secret(true);
        }
    }

    /// Stores the secret of the cluster as soon as it is known.
    pub(super) fn store_secret(&mut self, now: Duration) -> Result<(), HostError> {
        let Some(founding) = &mut self.founding else { return Ok(()) };
        let Some(secret) = founding.due(now, self.joining.silent()) else { return Ok(()) };
        self.state.replica.lineage.secret = Some(secret);
        match self.checkpoint() {
            Err(HostError::Storage(StorageError::NoSpace { .. })) => {
                self.state.replica.lineage.secret = None;
                self.room.for_updates.is_full = true;
                return Ok(());
            }
            done => done?,
        }
        self.config.codec.secret = Some(secret);
        self.founding = None;
        self.joining.set_lacks_secret(false);
        self.subscribers.set_issuer(&self.state.replica);
        // Otherwise the peers would wait until their next question.
        for peer in self.members() {
            self.report_to(peer, &self.config.node.membership.zero());
        }
        Ok(())
    }

    /// Requests missing updates from all peers, so that the replica catches up sooner.
    pub(super) fn pull_from_all(&mut self) {
        if self.awaits_data() {
            return;
        }
        let me = self.config.node.id;
        let membership = self.config.node.membership;
        let pull = Message::Pull { replica_ts: self.state.replica.replica_ts().clone() };
        let peers = membership.members().filter(|peer| *peer != me);
        self.queued.sends.extend(peers.map(|peer| (Destination::Replica(peer), pull.clone())));
    }

    pub(super) fn ask_what_peers_know(&mut self, now: Duration) {
        self.ask_restored(now);
        let mut asked = if self.restoring.is_some() { Vec::new() } else { self.joining.ask(now) };
        asked.extend(self.contacts.ask(now));
        asked.sort_unstable();
        asked.dedup();
        for peer in asked {
            let replica_ts = self.state.replica.replica_ts().clone();
            self.packets.push((peer, Packet::Heartbeat { replica_ts }));
        }
        self.ask_for_copy(now);
    }

    /// Tells a peer that has the records in `held` which state it must have.
    pub(super) fn report_to(&mut self, peer: ReplicaId, held: &Timestamp) {
        self.packets.push((peer, self.divergence.report(&self.state, &self.digests, peer, held)));
    }

    /// Handles the report of a peer, which has shown no loss of state.
    pub(super) fn on_known(&mut self, peer: ReplicaId, report: &PeerReport) {
        if let Some(founding) = &mut self.founding {
            founding.on_report(report.secret);
        }
        // If the votes of the peer were lost, the peer is asked again.
        if self.copying.as_ref().is_none_or(|copying| copying.votes.contains_key(&peer)) {
            self.joining.answered(peer);
        }
    }
}
