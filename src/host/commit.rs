//! Writes the journal, and then releases datagrams.

use super::{CHECKPOINT_BYTES_MIN, CHECKPOINT_RETRY_INTERVAL, Host, admission::Room};
use crate::{
    encoding::DataError,
    host::{DropReason, HostError, Observer, Output, held_replies::is_held_by},
    protocol::{
        Change, Destination, Effects, Message, Replica, ReplicaId, Sender, Service, Timestamp,
    },
    storage::{Storage, StorageError, encode_changes, snapshot},
    wire::{OutgoingTransfer, Packet, Readiness, StateError, Topic, payload},
};
use std::{net::SocketAddr, time::Duration};

impl<S: Service, D: Storage, O: Observer<S>> Host<S, D, O> {
    /// Makes all queued changes as durable as necessary, then releases the messages.
    pub fn commit(&mut self, now: Duration) -> Result<Output, HostError> {
        self.observer.about_to_commit();
        self.panics.on_time(now);
        let Effects { mut journal, processed, mut sends, .. } = std::mem::take(&mut self.queued);
        self.subscribers.note(processed);
        self.ask_for_missing(now, &mut sends);
        let tells_peers = sends.iter().any(|(to, _)| matches!(to, Destination::Replica(_)));
        self.journal(
            now,
            &journal,
            tells_peers || !self.packets.is_empty() || !self.notices.is_empty(),
        )?;
        // The next batch is probably as long as this one.
        journal.clear();
        self.queued.journal = journal;
        self.store_secret(now)?;
        self.queued.sends.reserve(sends.len());
        let mut datagrams = Vec::with_capacity(sends.len());
        // A peer must hear of the end of a transfer before the request for more records.
        self.release_transfers(now, &mut datagrams);
        for (to, message) in sends {
            match message {
                Message::UpdateReply { id, ts, .. } if !self.is_acknowledged(&ts) => {
                    self.held_replies.hold(id, ts, now);
                }
                // A starting replica sends no gossip (see `Host::fire`), not even to answer a pull. To the
                // protocol, the answer is lost.
                Message::Gossip(_) if !self.may_take_updates(now) => {}
                Message::Gossip(mut gossip) => {
                    // Further gossip would repeat or overtake the records of an unfinished transfer.
                    if let Destination::Replica(peer) = to
                        && (self.peer_transfers.offer_again(Sender::Replica(peer), Topic::Gossip)
                            || !self.pacing.trim(peer, &mut gossip, now))
                    {
                        continue;
                    }
                    self.release(now, to, &Message::Gossip(gossip), &mut datagrams);
                }
                message => self.release(now, to, &message, &mut datagrams),
            }
        }
        // The gossip above can be older than the last discarded records.
        self.digests.discard(self.state.replica.discarded());
        self.release_held(now, &mut datagrams);
        let has_news = self.sync_at.is_none()
            && self.restoring.is_none()
            && !self.cannot_sign()
            && self.notify_subscribers(now);
        self.release_poll_replies(now, &mut datagrams);
        self.is_joining = !self.may_take_updates(now);
        self.release_packets(now, &mut datagrams);
        self.release_transfers(now, &mut datagrams);
        self.release_value_reports(now, &mut datagrams)?;
        datagrams.append(&mut self.notices);
        let is_long = self.journal_bytes > self.image_bytes.max(CHECKPOINT_BYTES_MIN);
        let is_due = is_long || self.may_free_space() || self.data_problems.has_image_failed();
        self.data_problems.expire(now);
        if is_due
            && now >= self.room.checkpoint_from
            && let Some(snapshot) = self.snapshot(now, snapshot::encode)
        {
            self.room.checkpoint_from = now + CHECKPOINT_RETRY_INTERVAL;
            match self.store_checkpoint(&snapshot) {
                // Without space for a checkpoint, keep appending to the journal.
                Err(HostError::Storage(StorageError::NoSpace { .. })) => {}
                done => done.map(|()| self.room.checkpoint_from = now)?,
            }
        }
        let timers = self.timers.values().min().copied();
        let asks = [self.pull_at(), self.joining.ask_at(), self.copy_at()];
        let asks = asks.into_iter().chain([self.contacts.ask_at(), self.ask_restored_at()]);
        let asks = asks.chain([self.peer_transfers.wake_at(), self.client_transfers.wake_at()]);
        let asks = asks.chain([self.comparisons.wake_at()]);
        let polls = self.subscribers.polls.wake_at(now).filter(|_| self.sync_at.is_none());
        let wakes = [timers, self.sync_at.flatten(), polls].into_iter().chain(asks);
        let wake_at = wakes.flatten().chain(has_news.then_some(now)).min();
        self.look_at_log(now);
        let Room { for_updates, is_log_full, .. } = &self.room;
        let readiness = Readiness::of(self.is_joining, for_updates.is_full, *is_log_full);
        if self.contacts.must_report(now) {
            self.lost = self.contacts.lost(|peer| self.peers[peer.index()], now);
            self.observer.lost(&self.lost);
        }
        self.observer.committed(&self.state, readiness);
        Ok(Output { datagrams, wake_at: wake_at.unwrap_or(now + self.config.gossip_interval) })
    }

    fn journal(
        &mut self,
        now: Duration,
        changes: &[Change<S>],
        tells_peers: bool,
    ) -> Result<(), HostError> {
        self.room.reserved = 0;
        self.room.for_votes = 0;
        if !changes.is_empty() {
            let batch = encode_changes(changes)
                .map_err(|error| StateError::Unwritable(DataError::new(error)))?;
            self.storage.append(&batch)?;
            self.journal_bytes += batch.len();
            self.updates += recorded_by(self.config.node.id, changes);
            self.observer.journalled(changes, batch.len());
            self.sync_at = self.sync_at.or(Some(self.config.durability.sync_at(now)));
        }
        // Without a time for the next sync, subscribers could wait forever.
        let is_awaited = |at: Option<Duration>| at.is_none() && self.subscribers.wait_for_sync();
        let due = self
            .sync_at
            .is_some_and(|at| tells_peers || at.is_some_and(|at| now >= at) || is_awaited(at));
        if due {
            self.sync()?;
        }
        Ok(())
    }

    fn notify_subscribers(&mut self, now: Duration) -> bool {
        let rules = self.config.node.rules();
        let codec = self.config.codec;
        let has_more = self.subscribers.publish(now, rules, codec, self.state.replica.value());
        for panic in self.subscribers.take_panics() {
            self.note_panic(panic);
        }
        has_more
    }

    /// Returns a handle for subscribers inside this process. A new subscriber calls `waker`, and gets its first
    /// notification with the next commit.
    pub fn subscriptions(&self, waker: std::task::Waker) -> super::Subscriptions<S> {
        self.subscribers.handle(waker)
    }

    /// Returns whether the answer to a query waits for the next commit.
    pub(crate) fn has_queued_answer(&self) -> bool {
        self.queued.sends.iter().any(|(_, sent)| matches!(sent, Message::QueryReply { .. }))
    }

    /// Syncs the complete journal.
    pub fn sync(&mut self) -> Result<(), HostError> {
        if self.sync_at.is_some() {
            self.storage.sync()?;
            self.sync_at = None;
        }
        Ok(())
    }

    fn is_acknowledged(&self, ts: &Timestamp) -> bool {
        let count = self.config.ack_replicas;
        count <= 1 || is_held_by(count, &self.state, self.config.node.id, ts)
    }

    fn release_held(&mut self, now: Duration, datagrams: &mut Vec<(SocketAddr, Vec<u8>)>) {
        let count = self.config.ack_replicas;
        let me = self.config.node.id;
        let state = &self.state;
        let ready = self.held_replies.release(now, |ts| is_held_by(count, state, me, ts));
        for (id, ts) in ready {
            // The client has finished a forgotten update, and its decision is no longer known.
            if self.state.replica.timestamp_of(id).is_none() {
                continue;
            }
            let to = Destination::FrontEnd(id.front_end);
            let reply = Message::reply_to_update(&self.state.replica, id, ts);
            self.release(now, to, &reply, datagrams);
        }
    }

    fn release_packets(&mut self, now: Duration, datagrams: &mut Vec<(SocketAddr, Vec<u8>)>) {
        let packets = std::mem::take(&mut self.packets);
        let asked = std::mem::take(&mut self.status_to);
        if packets.is_empty() && asked.is_empty() {
            return;
        }
        let status = self.status();
        let known = packets
            .into_iter()
            .map(|(peer, packet)| (Some(peer), self.peers[peer.index()], packet));
        let asked = asked
            .into_iter()
            .map(|(to, round)| (None, Some(to), Packet::Status(round, status.clone())));
        let all: Vec<_> = known.chain(asked).collect();
        for (peer, to, packet) in all {
            let (Some(to), codec) = (to, self.config.codec) else { continue };
            if let (Some(peer), Packet::Message(message)) = (peer, &packet) {
                let Ok(bytes) = codec.encode_long(self.me(), &packet) else { continue };
                self.emit(now, (Sender::Replica(peer), to), message, bytes, datagrams);
            } else if let Ok(bytes) = codec.encode(self.me(), &packet) {
                self.observer.left(payload::name(&packet), bytes.len());
                datagrams.push((to, bytes));
            }
        }
    }

    fn release(
        &mut self,
        now: Duration,
        to: Destination,
        message: &Message<S>,
        datagrams: &mut Vec<(SocketAddr, Vec<u8>)>,
    ) {
        let codec = self.config.codec;
        let found = match to {
            Destination::Replica(peer) => {
                self.peers[peer.index()].map(|to| (Sender::Replica(peer), to, codec))
            }
            Destination::FrontEnd(front_end) => {
                let place = self.front_ends.place(front_end);
                place.map(|(to, version)| (Sender::FrontEnd(front_end), to, codec.towards(version)))
            }
            Destination::AnyReplica | Destination::AnyWritable => None,
        };
        let Some((receiver, address, codec)) = found else {
            return drop(self.drop(DropReason::NoAddress));
        };
        let encoded = match (receiver, message) {
            (Sender::Replica(peer), Message::Gossip(gossip)) => {
                let is_checked = !self.config.grace.is_zero();
                let digests = |fragment: &_| {
                    if is_checked { self.digests.of_gossip(fragment) } else { Vec::new() }
                };
                codec.gossip(self.me(), gossip, Some(self.pacing.held_by(peer)), digests)
            }
            _ => codec.datagrams(self.me(), message),
        };
        match encoded {
            Ok(encoded) => {
                self.queries += u64::from(matches!(message, Message::QueryReply { .. }));
                self.observer.sent(to, message, encoded.len());
                for bytes in encoded {
                    self.emit(now, (receiver, address), message, bytes, datagrams);
                }
            }
            Err(_) => drop(self.drop(DropReason::Unencodable)),
        }
    }

    /// Writes a checkpoint. The cost is proportional to the size of the replica, which is smaller than the
    /// journal that it replaces. If the checkpoint cannot be read again, this fails and keeps the journal.
    pub fn checkpoint(&mut self) -> Result<(), HostError> {
        self.store_checkpoint(&snapshot::encode(&self.state.replica)?)
    }

    /// Returns the snapshot for a copy or a backup.
    pub(super) fn image_to_send(&mut self, now: Duration) -> Option<OutgoingTransfer> {
        self.snapshot(now, snapshot::encode_with_types)
            .map(|snapshot| OutgoingTransfer::new(snapshot, now))
    }

    /// Encodes the replica, unless this has failed recently. The status reports a failure.
    fn snapshot(
        &mut self,
        now: Duration,
        encode: impl FnOnce(&Replica<S>) -> Result<Vec<u8>, StateError>,
    ) -> Option<Vec<u8>> {
        let snapshot =
            self.data_problems.may_make_image(now).then(|| encode(&self.state.replica))?;
        match &snapshot {
            Ok(_) => self.data_problems.on_image(),
            Err(why) => {
                self.data_problems.on_failed_image(now, why, self.image_bytes + self.journal_bytes)
            }
        }
        snapshot.ok()
    }

    fn store_checkpoint(&mut self, snapshot: &[u8]) -> Result<(), HostError> {
        assert!(self.queued.journal.is_empty(), "an image would be ahead of its journal");
        self.storage.checkpoint(snapshot)?;
        self.image_bytes = snapshot.len();
        self.journal_bytes = 0;
        self.sync_at = None;
        self.note_checkpoint();
        self.observer.checkpointed(snapshot.len());
        Ok(())
    }
}

/// Counts the records among the changes that this replica made itself.
pub(crate) fn recorded_by<S: Service>(me: ReplicaId, changes: &[Change<S>]) -> u64 {
    let own = changes.iter().map(|change| match change {
        Change::Log { records, .. } => records.iter().filter(|r| r.key().origin == me).count(),
        _ => 0,
    });
    own.sum::<usize>() as u64
}
