//! The host: runs one replica on datagrams and storage. It reads no clock and opens no socket.
//!
//! **All journal entries are durable before any message leaves.** [`Host::handle_input`] queues the effects of
//! inputs. [`Host::commit`] writes all changes in one batch and then releases the messages. The weaker
//! levels of `Durability` relax this for replies to clients, but never for messages to replicas.

mod issuer;
mod local_subscribers;
mod observer;
mod penalties;
mod shares;

pub use contacts::ASK_INTERVAL;
pub(crate) use contacts::Contacts;
pub(crate) use copy::Copying;
pub(crate) use front_ends::FrontEnds;
pub(crate) use held_replies::HeldReplies;
pub(crate) use issuer::Issuer;
pub(crate) use joining::Joining;
pub(crate) use local_subscribers::{Desk, Mailbox, Newcomer};
pub use local_subscribers::{MAILBOX_MAX, Subscription, Subscriptions};
pub use observer::{Counters, DropReason, Observer, Step, StepInput};
pub(crate) use peer_identity::{Heard, PeerCheck, PeerIdentities};
pub use penalties::Penalties;
pub use shares::Shares;

use crate::{
    protocol::{
        ClientId, Destination, Effects, Event, Input as NodeInput, ManagerState, Message, Refusal,
        ReplicaId, RequestId, Sender, Service, ServiceTypes, Timer,
    },
    storage::Storage,
    wire::{
        Codec, DATAGRAM_BYTES_MAX, DecodeError, Direction, LinkError, LostPeer, OutgoingTransfer,
        Packet, Transfers, Unreadable, VERSION_AT, versions::service_version,
    },
};
use crate::{
    storage::{digests::Digests, recovery::catch_interruption},
    wire::payload,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

mod admission;
mod backup;
mod clerk;
mod commit;
mod comparisons;
mod config;
pub(crate) mod contacts;
pub(crate) mod copy;
mod data_problems;
mod divergence;
mod error;
mod founding;
pub(crate) mod front_ends;
pub(crate) mod held_replies;
mod identity;
pub(crate) mod joining;
pub(crate) mod lag;
mod pacing;
mod panics;
mod peer_identity;
mod plausibility;
mod polls;
mod pulls;
mod replacement;
mod restoring;
mod start;
mod status;
mod subscribers;
mod timers;
mod transfers;
mod waiting_requests;
pub use admission::SPACE_RETRY_INTERVAL;
pub(crate) use commit::recorded_by;
pub use comparisons::VALUE_DIGEST_REST_FACTOR;

pub use config::{
    HostConfig, Input, LEADER_STAGGER, LEADER_TIMEOUT, Output, START_GRACE, VOTE_RETRY_INTERVAL,
    replica_manager,
};

pub use contacts::LOST_AFTER;
pub use error::HostError;
pub use front_ends::FRONT_ENDS_MAX;
pub use held_replies::HELD_REPLIES_MAX;
pub use identity::CONFLICT_SHOWN_FOR;

pub use lag::kept_for;

pub use pacing::{SILENT_AFTER, SILENT_RECORDS_MAX, TELL_SILENT_INTERVAL};
pub use peer_identity::CHECK_FOR;
pub use plausibility::WAITING_UPDATES_MAX;
pub use polls::POLLS_MAX;
use pulls::News;
pub use pulls::{PULL_INTERVAL, PULLS_MAX};

/// A journal shorter than this never causes a checkpoint. With its frames, it nearly fills two extents.
pub const CHECKPOINT_BYTES_MIN: usize = 3 << 19;

/// How long a query or an ordered update is blocked at least before it is dropped as if it had been lost. A
/// client that still wants the reply repeats it.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of inputs that share one write to the journal.
pub const BATCH_INPUTS_MAX: usize = 64;

/// After a checkpoint found no space, how long to wait before another one is tried.
pub const CHECKPOINT_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A replica with its storage and timers.
#[derive(Debug)]
pub struct Host<S: Service, D, O = ()> {
    config: HostConfig,
    state: ManagerState<S>,
    storage: D,
    observer: O,
    peers: Vec<Option<SocketAddr>>,
    front_ends: FrontEnds,
    timers: BTreeMap<Timer, Duration>,
    leader_back_off: timers::LeaderBackOff,
    missing: pulls::Missing,
    pacing: pacing::Pacing,
    /// The effects of all inputs since the last commit.
    queued: Effects<S>,
    /// Empty lists for the effects of the next step, so that steps do not allocate them.
    spare: Effects<S>,
    /// The requests for a status since the last commit.
    status_to: Vec<(SocketAddr, u32)>,
    comparisons: comparisons::Comparisons,
    /// Runtime packets to send with the next commit.
    packets: Vec<(ReplicaId, Packet<S>)>,
    contacts: Contacts,
    /// The peers without contact, as of the last report.
    lost: Vec<LostPeer>,
    identities: identity::Identities,
    data_problems: data_problems::DataProblems,
    panics: panics::Panics,
    joining: Joining,
    is_joining: bool,
    digests: Digests,
    divergence: divergence::Divergence,
    /// `Some` while the replica waits for the secret of its cluster.
    founding: Option<founding::Founding>,
    /// The unfinished copy of a replacement replica.
    copying: Option<Copying<S>>,
    /// The snapshot that a new replica gets.
    given: Option<OutgoingTransfer>,
    /// The snapshot that a client gets as a backup, and which client.
    backup: Option<(ClientId, OutgoingTransfer)>,
    /// After a restore, the peers that have not agreed on the start yet.
    restoring: Option<restoring::Restoring>,
    /// The encodings before each replacement, to inform replicas that still use them.
    earlier: Vec<Codec>,
    notices: Vec<(SocketAddr, Vec<u8>)>,
    peer_transfers: Transfers,
    client_transfers: Transfers,
    held_replies: HeldReplies,
    waiting_requests: waiting_requests::WaitingRequests,
    subscribers: subscribers::Subscribers<S>,
    /// When unsynced data must be synced. `None` if everything is synced.
    sync_at: Option<Option<Duration>>,
    room: admission::Room,
    /// The requests that were blocked at the last check, and the time of the next check.
    held_back: BTreeSet<RequestId>,
    look_at: Duration,
    dropped: u64,
    updates: u64,
    queries: u64,
    other_versions: u64,
    /// Datagrams that the transport dropped before they came here.
    refused: u64,
    journal_bytes: usize,
    image_bytes: usize,
}

impl<S: Service, D: Storage, O: Observer<S>> Host<S, D, O> {
    /// Sets the address of a peer. Until then nothing is sent to it.
    pub fn set_peer(&mut self, peer: ReplicaId, address: SocketAddr) {
        self.peers[peer.index()] = Some(address);
    }

    /// Handles a single input, and makes its changes durable before it returns the output.
    pub fn handle(&mut self, now: Duration, input: Input<'_>) -> Result<Output, HostError> {
        self.handle_input(now, input)?;
        self.commit(now)
    }

    /// Handles an input. [`Host::commit`] releases its outputs.
    pub fn handle_input(&mut self, now: Duration, input: Input<'_>) -> Result<(), HostError> {
        self.panics.on_time(now);
        match input {
            Input::Datagram { from, bytes } => {
                self.on_decoded(now, from, bytes, self.config.codec.decode(bytes))
            }
            Input::Tick => self.fire(now),
        }
    }

    /// Fires a timer before it expires. [`Host::commit`] releases the messages.
    pub fn fire_timer(&mut self, now: Duration, timer: Timer) -> Result<(), HostError> {
        self.step(now, None, NodeInput::Timer(timer))
    }

    /// Handles a datagram, or a long message whose transfer is complete.
    fn on_decoded(
        &mut self,
        now: Duration,
        from: SocketAddr,
        bytes: &[u8],
        decoded: Result<(Sender, Packet<S>), DecodeError>,
    ) -> Result<(), HostError> {
        let (sender, packet) = match decoded {
            Ok(decoded) => decoded,
            Err(error) => {
                if error == DecodeError::Cluster {
                    self.tell_replaced(from, bytes);
                }
                if error == DecodeError::Data
                    && let Some(packet) = self.config.codec.unreadable::<S>(bytes)
                {
                    self.on_unreadable(now, from, &packet);
                }
                if let Some(link_error) = LinkError::of_decoding(error) {
                    self.record_link_error(now, from, link_error);
                }
                return self.drop(DropReason::Undecodable(error));
            }
        };
        if sender == Sender::Replica(self.config.node.id) {
            return self.drop(DropReason::Mine);
        }
        if bytes.len() <= DATAGRAM_BYTES_MAX {
            self.observer.arrived(payload::name(&packet), bytes.len());
        }
        if let Sender::Replica(peer) = sender {
            if let Some(why) = self.doubt(now, peer, (from, bytes), &packet)? {
                match why {
                    DropReason::Conflict(_) => self.contacts.met(peer, LinkError::Refused, now),
                    _ => self.contacts.heard(peer, from, now),
                }
                return self.drop(why);
            }
            self.contacts.heard(peer, from, now);
            if let Some(why) = self.compare_histories(now, peer, (from, bytes), &packet)? {
                return self.drop(why);
            }
            self.pacing.heard(peer);
        }
        match packet {
            Packet::Message(message @ (Message::Update(_) | Message::Sequencing(_)))
                if !self.may_take_updates(now) =>
            {
                self.before_start(sender, message)
            }
            Packet::Message(Message::Sequencing(_)) if !self.may_vote(sender) => {
                self.drop(DropReason::Starting)
            }
            Packet::Message(_) if self.ignores(sender) => self.drop(DropReason::Starting),
            Packet::Message(message) => {
                self.note_client(sender, from, bytes);
                if let Some(why) = self.impossible(sender, &message) {
                    return self.drop(why);
                }
                if self.is_foreign(sender, bytes) {
                    return self.refuse_foreign(&message);
                }
                self.observer.received(sender, &message);
                if let Some(id) = self.builds_on_lost(&message) {
                    let refused = Message::Refused { id, reason: Refusal::Restored };
                    self.queued.sends.push((Destination::FrontEnd(id.front_end), refused));
                    return self.drop(DropReason::MissingDependency);
                }
                if let Some(reason) = self.refusal(now, from, &message) {
                    return self.refuse(&message, reason);
                }
                if let Err(id) =
                    self.waiting_requests.admit(now, &self.state, from, &message, bytes.len())
                {
                    let refused = Message::Refused { id, reason: Refusal::Overloaded };
                    self.queued.sends.push((Destination::FrontEnd(id.front_end), refused));
                    return self.drop(DropReason::Busy);
                }
                if self.is_full_after_failure(&message) {
                    return self.drop(DropReason::LogFull);
                }
                if !self.has_room(now, &message, bytes.len())? {
                    return self.turn_away(sender, &message);
                }
                self.note_pull(sender, &message);
                let news = News::of(sender, &message, self.state.replica.replica_ts());
                self.step(now, Some(sender), NodeInput::Message(sender, message))?;
                self.note_missing(now, sender, news);
                Ok(())
            }
            Packet::Transfer(Direction::ToReplica | Direction::BetweenReplicas, transfer) => {
                self.note_client(sender, from, bytes);
                self.on_transfer(now, (sender, from), transfer)
            }
            // The state of this replica is not confirmed yet.
            Packet::Heartbeat { .. } | Packet::HeartbeatReply { .. }
                if self.restoring.is_some() =>
            {
                self.drop(DropReason::Starting)
            }
            Packet::Heartbeat { replica_ts } => {
                if let Sender::Replica(peer) = sender {
                    self.tell_votes(peer, &replica_ts);
                    self.report_to(peer, &replica_ts);
                }
                Ok(())
            }
            Packet::HeartbeatReply(report) => match sender {
                Sender::Replica(peer) => {
                    self.contacts.answered(peer, now);
                    self.on_known(peer, &report);
                    Ok(())
                }
                Sender::FrontEnd(_) => self.drop(DropReason::Useless),
            },
            Packet::SnapshotRequest(wanted) => match sender {
                Sender::Replica(peer) => self.on_copy_request(now, peer, wanted),
                Sender::FrontEnd(_) => self.drop(DropReason::Useless),
            },
            Packet::SnapshotChunk(part) => match sender {
                Sender::Replica(peer) => self.on_copy_part(now, peer, &part),
                Sender::FrontEnd(_) => self.drop(DropReason::Useless),
            },
            Packet::BackupRequest(wanted) => match sender {
                Sender::FrontEnd(client) => self.on_backup_request(now, (client, from), wanted),
                Sender::Replica(_) => self.drop(DropReason::Useless),
            },
            Packet::Restored(proposal) => match sender {
                Sender::Replica(peer) => self.on_restored(peer, proposal),
                Sender::FrontEnd(_) => self.drop(DropReason::Useless),
            },
            Packet::Replaced => match sender {
                Sender::Replica(_) => Err(HostError::Replaced),
                Sender::FrontEnd(_) => self.drop(DropReason::Useless),
            },
            Packet::OtherVersion { id, types: client } => {
                let replica = ServiceTypes::of::<S>();
                self.front_ends.heard(id.front_end, (from, S::version()));
                let refused =
                    Message::Refused { id, reason: Refusal::OtherVersion { client, replica } };
                self.queued.sends.push((Destination::FrontEnd(id.front_end), refused));
                self.drop(DropReason::Undecodable(DecodeError::ServiceVersion))
            }
            Packet::Poll(poll) => self.on_poll(now, (from, bytes), &poll),
            Packet::StatusRequest { round } => {
                self.status_to.push((from, round));
                Ok(())
            }
            Packet::ValueRequest { round, at } => {
                self.comparisons.on_request(from, round, at);
                Ok(())
            }
            Packet::Transfer(Direction::ToClient, _)
            | Packet::AnswerTooLarge { .. }
            | Packet::Declined { .. }
            | Packet::BackupChunk(_)
            | Packet::Status(..)
            | Packet::ValueReport(..)
            | Packet::PollReply { .. }
            | Packet::Rejected { .. } => self.drop(DropReason::Useless),
        }
    }

    /// Refuses the unreadable request of a client, or reports the unreadable data of a peer.
    fn on_unreadable(&mut self, now: Duration, from: SocketAddr, packet: &Unreadable) {
        match (packet.sender, packet.request) {
            (Sender::Replica(peer), None) => {
                self.data_problems.on_unreadable(now, peer, &packet.problem)
            }
            (Sender::FrontEnd(_), Some(id)) => {
                let refused =
                    Packet::<S>::Message(Message::Refused { id, reason: Refusal::Encoding });
                let bytes = self.config.codec.encode(self.me(), &refused);
                self.notices.extend(bytes.map(|bytes| (from, bytes)));
            }
            (Sender::Replica(_), Some(_)) | (Sender::FrontEnd(_), None) => {}
        }
    }

    fn note_client(&mut self, sender: Sender, from: SocketAddr, bytes: &[u8]) {
        if let Sender::FrontEnd(front_end) = sender {
            let version = service_version::<S>(bytes[VERSION_AT]).unwrap_or(S::version());
            self.front_ends.heard(front_end, (from, version));
        }
    }

    /// Returns whether the wait for the peers' reports after a start is over, and a replacement replica has
    /// its copy.
    fn may_take_updates(&self, now: Duration) -> bool {
        self.joining.may_take_updates(now) && !self.awaits_data()
    }

    fn drop(&mut self, why: DropReason) -> Result<(), HostError> {
        self.record_drop(why);
        let is_version = matches!(
            why,
            DropReason::Undecodable(
                DecodeError::Version | DecodeError::ServiceVersion | DecodeError::Types { .. }
            )
        );
        self.other_versions += u64::from(is_version);
        Ok(())
    }

    fn step(
        &mut self,
        now: Duration,
        from: Option<Sender>,
        input: NodeInput<S>,
    ) -> Result<(), HostError> {
        let mut fx = std::mem::take(&mut self.spare);
        let query = match &input {
            NodeInput::Message(_, Message::Query { id, .. }) => Some(*id),
            _ => None,
        };
        let update = match &input {
            NodeInput::Message(_, Message::Update(update)) => Some(update.id),
            _ => None,
        };
        let seen = self.observer.wants_steps().then(|| input.clone());
        if let Err(interruption) =
            catch_interruption(|| self.config.node.handle(&mut self.state, input, &mut fx))?
        {
            return self.on_interruption(now, interruption, update);
        }
        self.digests.add(&mut self.state.replica, &fx.journal);
        if let Some(input) = &seen {
            self.tell_of(StepInput::Handled(input), &fx);
        }
        if let Some(id) = query.filter(|id| self.state.waiting.contains_key(id)) {
            self.observer.held_back(id);
        }
        self.leader_back_off.on_step(&self.state.replica);
        for timer in fx.start_timers.drain(..) {
            self.timers.insert(timer, now + self.duration(timer));
        }
        for timer in fx.cancel_timers.drain(..) {
            self.timers.remove(&timer);
        }
        for event in &std::mem::take(&mut fx.events) {
            if let Event::Panicked(panic) = event {
                self.note_panic(panic.clone());
                continue;
            }
            self.observer.event(event);
            // Only a peer's report of lost data counts. A client can be wrong, and must not be able to stop a
            // replica.
            if let (Event::StateLost { known, remembered }, Some(Sender::Replica(_))) =
                (event, from)
            {
                let origin = self.config.node.id;
                let known = *known;
                let remembered = *remembered;
                return Err(HostError::StateLost { origin, known, remembered });
            }
        }
        self.queued.journal.append(&mut fx.journal);
        self.queued.processed.append(&mut fx.processed);
        self.queued.sends.append(&mut fx.sends);
        self.spare = fx;
        Ok(())
    }

    fn tell_of(&mut self, input: StepInput<'_, S>, fx: &Effects<S>) {
        let Effects { journal, sends, start_timers, cancel_timers, .. } = fx;
        let state = &self.state;
        self.observer.stepped(&Step { input, journal, sends, start_timers, cancel_timers, state });
    }

    fn me(&self) -> Sender {
        Sender::Replica(self.config.node.id)
    }
}
