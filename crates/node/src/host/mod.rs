//! The host: runs one replica on messages and storage. It reads no clock and opens no socket.
//!
//! **All journal entries are durable before any message leaves.** [`Host::handle_input`] queues the effects
//! of inputs. [`Host::commit`] writes all changes in one batch and then releases the messages.
//!
//! This file connects the parts, each of which owns its state. They share one `Context`, and `Role` holds
//! those that only a member or only a reader has. A message takes this way:
//!
//! | Stage | Method here | Part |
//! |---|---|---|
//! | decode | `on_bytes` | [`Codec`](crate::wire::Codec) |
//! | check the key | `on_bytes` | `rights` |
//! | verify the peer | `on_packet`, `verify_peer` | `peers` |
//! | admit or refuse | `on_message`, `refuse` | `admission` |
//! | step | `step` | `state_machine` |
//! | commit | [`Host::commit`] | `journal` |
//! | send | `send` | `outbox` |

// A truncated length makes stored or sent data unreadable.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

mod admission;
mod audit;
mod changes;
mod clients;
mod config;
mod context;
pub mod conversion;
mod damage;
mod deferred;
mod error;
mod expiry;
#[cfg(test)]
pub(crate) mod fixtures;
mod handover;
mod installer;
mod journal;
mod lifecycle;
mod linger;
mod observer;
mod outbox;
mod peers;
mod readers;
mod retention;
mod rights;
mod role;
mod snapshots;
mod state_machine;
mod status;
mod subscriptions;
mod timers;

use crate::protocol::ServiceTable;
pub use admission::WAITING_UPDATES_MAX;
pub use audit::{
    CAPTURE_BYTES_MAX, CAPTURE_IDLE_TIMEOUT, Comparison, FIRST_AUDIT_AFTER,
    VALUE_DIGEST_REST_FACTOR, Verdict,
};
pub use changes::COMMAND_KEPT_FOR;
pub use clients::QUERY_TIMEOUT;
pub use config::{HostConfig, START_GRACE, replica_manager};
pub use error::HostError;
pub use handover::HANDOVER_TIMEOUT;
pub use journal::{
    CHECKPOINT_BYTES_MIN, CHECKPOINT_RETRY_INTERVAL, CHECKPOINT_WHEN_IDLE_FOR, SPACE_RETRY_INTERVAL,
};
use observer::Observers;
pub use observer::{Counters, DropReason, Observer, Step, StepInput};
pub use peers::{
    HEARTBEAT_INTERVAL, LOST_AFTER, PULL_INTERVAL, PULLS_MAX, QUIET_GOSSIP_INTERVAL, SILENT_AFTER,
    WINDOW_BYTES_MIN,
};
pub use readers::{
    Applicant, PROBE_MEMBERS_INTERVAL, PROBE_TIMEOUT, READER_POLL_HELD_FOR, READERS_MAX,
    RECENT_BYTES_MAX, SOURCE_TIMEOUT,
};
pub use retention::BACKLOG_BYTES_MAX;
pub use status::{lags, recorded_by};
use std::any::Any;
pub use subscriptions::{MAILBOX_MAX, POLLS_MAX, Subscription, Subscriptions};
pub use timers::{LEADER_STAGGER, LEADER_TIMEOUT, VOTE_RETRY_INTERVAL};

use crate::{
    protocol::{
        Change, Effects, ErasedOp, ErasedService, Feed, Gossip, Input as NodeInput, ManagerState,
        Message, Sequencing, Update,
    },
    storage::{REMEDY, Storage, recovery::replay},
    transport::{Address, Link},
    wire::{
        AuditMessage, Chunk, DATA_PROBLEM_BYTES_MAX, DecodeError, Description, GroupReply,
        GroupRequest, Header, LAGS_MAX, LinkError, Losses, NameProbe, Names, Packet, Readiness,
        Relay, Requester, Schema, Status, description, group_bytes_max, payload,
    },
};
use admission::{Admission, Decision, Denial};
use audit::Audits;
use chinwag_proto::{
    ChangeRefusal, Destination, Event, GossipWindow, Group, KeyId, Phase, Refusal, Relation,
    ReplicaId, ReplicaManager, RequestId, STEP_RECORDS_MAX, Sender, Timer, Timestamp, encoding,
};
use clients::Clients;
use context::Context;
use damage::guard;
use deferred::Deferred;
use expiry::Expiry;
use handover::Handover;
use installer::{SnapshotInstaller, SnapshotProgress};
use journal::{Journal, OwnedStorage};
use lifecycle::Lifecycle;
use linger::Linger;
use outbox::Outbox;
use peers::Peers;
use retention::LogRetention;
use role::{ReaderOutcome, Role};
use snapshots::{Receiver, Snapshots};
use state_machine::{InterruptedStep, StateMachine};
use status::Statistics;
use std::{mem, net::SocketAddr, task::Waker, time::Duration};
use subscriptions::Subscribers;
use timers::Timers;
use tracing::{info, warn};

/// Maximum number of inputs that share one write to the journal.
pub const BATCH_INPUTS_MAX: usize = 64;

/// A batch without changes ends with this number of replies. They share no sync, and their clients would be
/// idle while the replica answers further ones.
const READ_BATCH_REPLIES_MAX: usize = 8;

/// A batch of deferred messages ends at this size, in bytes, because queries wait for its end.
const DEFERRED_BATCH_BYTES: usize = 32 << 10;

/// How often the host looks for the end of work in the background.
const BACKGROUND_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// How often the observer gets the measurements of the links.
const LINK_REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// The size of the record of an expiry without its operation, at most, in bytes.
const EXPIRY_BYTES_EXTRA: usize = 512;

const OTHER_TYPE: &str = "the caller names the type that it has passed to `Host::open`";

/// A replica with its storage and timers.
pub struct Host {
    cx: Context,
    role: Role,
    /// The key of this replica, if it has one of its own.
    key: Option<KeyId>,
    lifecycle: Lifecycle,
    /// `Some` from the request for a clean stop on.
    handover: Option<Handover>,
    /// The description of a damage in the stored data, until a copy has replaced them.
    damage: Option<String>,
    /// Whether the service has found garbage at the last tick of the host, and so can have more.
    has_garbage: bool,
    peers: Peers,
    installer: SnapshotInstaller,
    retention: LogRetention,
    /// When to drop the command to change the members that the protocol keeps.
    drop_command_at: Duration,
    /// The newest group that this replica knows. A reader can know it before its data do.
    group: Group,
    clients: Clients,
    admission: Admission,
    deferred: Deferred,
    timers: Timers,
    expiry: Expiry,
    linger: Option<Linger>,
    snapshots: Snapshots,
    subscribers: Subscribers,
    audits: Audits,
    report_links_at: Duration,
    /// The settings that all processes of the cluster share, as the text of a configuration file.
    settings: String,
    /// Empty lists for the effects of the next step, so that steps do not allocate them.
    spare_effects: Effects,
}

/// An event for a host to handle.
#[derive(Clone, Copy, Debug)]
pub enum Input<'a> {
    /// A message arrived.
    Message {
        /// The address of the sender.
        from: Address,
        /// The content.
        bytes: &'a [u8],
    },
    /// Time has passed.
    Tick,
}

/// The outputs of a host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Output {
    /// The encoded messages to send, each with its receiver.
    pub messages: Vec<(Address, Vec<u8>)>,
    /// When to call again at the latest.
    pub wake_at: Duration,
}

/// The arrival of a packet: when, from whom, and in which bytes.
#[derive(Clone, Copy)]
struct Envelope<'a> {
    now: Duration,
    header: &'a Header,
    from: Address,
    bytes: &'a [u8],
}

/// The result of handling a packet: the reason if the packet was dropped, or an error that stops the host.
type Handled = Result<Option<DropReason>, HostError>;

impl Host {
    /// Recovers the replica from the storage, or starts with an empty one.
    pub fn open(
        config: HostConfig,
        storage: impl Storage + Send + 'static,
        observer: impl Observer,
        now: Duration,
    ) -> Result<Self, HostError> {
        let service = config.codec.service;
        guard(service, || Self::recover(config, Box::new(storage), Box::new(observer), now))
    }

    fn recover(
        mut config: HostConfig,
        storage: Box<dyn OwnedStorage>,
        observer: Box<dyn Observer>,
        now: Duration,
    ) -> Result<Self, HostError> {
        if let Some(place) = Schema::unprotected(config.codec.service) {
            return Err(HostError::OpaqueType(place));
        }
        let mut observer =
            Observers { statistics: Statistics::new(config.manager.id), outside: observer };
        let service = config.codec.service;
        let mut journal = Journal::new(storage, &config, now);
        let recovered = guard(service, || {
            let saved = journal.load()?;
            observer.recovered(&saved);
            let (replica, feed) = replay(service, &config.manager, &saved, &[], Vec::new())?;
            Ok((StateMachine::start(config.manager.clone(), replica, &mut observer), feed))
        });
        let mut damage = None;
        let ((machine, start_timers), feed) = match recovered {
            Ok(recovered) => recovered,
            Err(error) => {
                let (summary, found) =
                    damage::summary_after(error, service, &config.manager, &mut journal)?;
                damage = Some(found);
                let feed = Feed::starting_at(config.manager.rules(), summary.value_ts());
                (StateMachine::start(config.manager.clone(), summary, &mut observer), feed)
            }
        };
        // The configuration can list other replicas than the members.
        config.manager.membership = machine.manager().membership;
        config.codec.membership = config.manager.membership;
        let lifecycle = Lifecycle::start(&config, now, &machine);
        let group = match &config.first_group {
            Some(group) if config.manager.is_reader() => group.clone(),
            _ => machine.manager().group(machine.replica()).into_owned(),
        };
        let directory = group.entries.get(config.manager.id.index()).map_or(0, |own| own.directory);
        let outbox = Outbox::new(&config, directory);
        let mut host = Self {
            peers: Peers::new(&config, directory, now),
            role: Role::new(&config, &group, now, !lifecycle.awaits_data()),
            installer: SnapshotInstaller::new(config.process_id),
            retention: LogRetention::new(config.has_retention, machine.replica().period(), now),
            key: config.key,
            drop_command_at: now,
            group,
            settings: config.description.clone(),
            clients: Clients::new(config.manager.id, machine.settings().ack_replicas(), now),
            admission: Admission::default(),
            deferred: Deferred::default(),
            timers: Timers::new(config.manager.id, config.gossip_interval),
            expiry: Expiry::default(),
            linger: None,
            snapshots: Snapshots::new(config.background),
            subscribers: Subscribers::new(feed, machine.replica(), config.codec),
            audits: Audits::new(&config, now, &machine.replica().history.outvoted_by),
            report_links_at: now,
            spare_effects: Effects::default(),
            lifecycle,
            handover: None,
            damage: None,
            has_garbage: false,
            cx: Context { now, machine, journal, outbox, observer },
        };
        if let Some(damage) = damage {
            host.lifecycle.on_data_lost();
            host.on_damage(damage);
        }
        host.follow_group(false);
        host.warn_of_too_few_members();
        host.update_issuer();
        host.pull_from_all();
        host.cx.machine.trace(StepInput::Started, &Effects::default(), &mut host.cx.observer);
        // Send to each peer at once, because it may be waiting for this replica.
        host.timers.start_due(now, start_timers);
        host.ask_peers();
        Ok(host)
    }

    /// Handles a single input, and makes its changes durable before it returns the output.
    pub fn handle(&mut self, now: Duration, input: Input<'_>) -> Result<Output, HostError> {
        self.handle_input(now, input)?;
        self.commit(now)
    }

    /// Handles an input. [`Host::commit`] releases its outputs.
    pub fn handle_input(&mut self, now: Duration, input: Input<'_>) -> Result<(), HostError> {
        self.set_time(now);
        self.surviving_damage(|host| match input {
            Input::Message { from, bytes } => host.on_bytes(from, bytes, !host.deferred.is_empty()),
            Input::Tick => host.handle_timeout(),
        })
    }

    /// Makes all queued changes durable, then releases the messages.
    pub fn commit(&mut self, now: Duration) -> Result<Output, HostError> {
        self.set_time(now);
        self.surviving_damage(Self::write_and_send)
    }

    fn set_time(&mut self, now: Duration) {
        self.cx.now = now;
        self.retention.on_time(now);
    }

    fn write_and_send(&mut self) -> Result<Output, HostError> {
        let now = self.cx.now;
        if let Some(key) = self.key
            && self.role.is_member()
        {
            changes::check_key(key, &self.cx.machine, &self.group)?;
        }
        self.check_storage()?;
        self.snapshots.advance(&mut self.cx)?;
        self.role.advance(&mut self.cx, &mut self.installer)?;
        self.audits.advance(&mut self.cx, &self.lifecycle, &self.peers)?;
        if self.role.is_member() {
            self.installer.ask_peer(now, &mut self.cx.outbox);
        }
        let replica = self.cx.machine.replica();
        self.peers.pull_missing(
            now,
            replica.replica_ts(),
            replica.votes().view,
            self.cx.outbox.messages_mut(),
        );
        // If the write fails, these messages are dropped.
        let mut messages = mem::take(self.cx.outbox.messages_mut());
        self.cx.journal.write(now, &mut self.cx.observer)?;
        if self.may_store() {
            self.audits.store_verdict(&mut self.cx)?;
        }
        if let Some(name) = self.role.joined() {
            return Err(HostError::Joined(name));
        }

        let released = self.send(&mut messages)?;
        *self.cx.outbox.messages_mut() = messages;

        if self.role.is_member() {
            self.install_snapshot()?;
        }
        if self.may_store() {
            self.cx.journal.store_summary(now, self.cx.machine.replica())?;
            self.cx.journal.advance_checkpoint(
                now,
                self.cx.machine.replica_mut(),
                &mut self.cx.observer,
            )?;
        }
        self.peers.report_lost(now, &mut self.cx.observer);
        let readiness = self.readiness();
        self.cx.observer.committed(self.cx.machine.state(), readiness);
        Ok(Output { messages: released, wake_at: self.next_deadline() })
    }

    /// Returns whether the state in memory is the one that belongs on the disk.
    fn may_store(&self) -> bool {
        !self.installer.is_installing() && !self.awaits_data()
    }

    /// Begins a clean stop. The caller continues with [`Input::Tick`] and all other inputs, until
    /// [`Host::has_stopped`] is true after a commit. That takes at most [`HANDOVER_TIMEOUT`].
    pub fn begin_stop(&mut self, now: Duration) {
        self.handover.get_or_insert(Handover::new(now));
    }

    /// Returns whether a clean stop has handed the records of this replica over, as far as it could.
    pub fn has_stopped(&self) -> bool {
        self.handover.as_ref().is_some_and(Handover::is_finished)
    }

    /// Marks the end of the journal, so that the next start can tell damage from a power failure.
    pub fn close(&mut self) -> Result<(), HostError> {
        if self.may_store() && self.cx.journal.queued().is_empty() {
            self.cx.journal.close(self.cx.machine.replica())?;
        }
        Ok(())
    }

    /// Writes a checkpoint, and waits for its end. If the checkpoint cannot be read again, this fails and
    /// keeps the journal. Does nothing while the replica waits for its data, or installs them.
    pub fn checkpoint(&mut self) -> Result<(), HostError> {
        if !self.may_store() {
            return Ok(());
        }
        self.surviving_damage(|Self { cx, .. }| {
            cx.journal.checkpoint(cx.machine.replica_mut(), &mut cx.observer)
        })
    }

    // ---- reports of the event loop ----

    /// Returns the request of a new replica with a host name. The driver looks the name up, and then calls
    /// [`Host::send_probe`].
    pub fn take_name_probe(&mut self) -> Option<NameProbe> {
        match &mut self.role {
            Role::Member(member) => member.name_probe.take(),
            Role::Reader(_) => None,
        }
    }

    /// Tells the new replica with this number of its directory that this member reaches it at this address.
    pub fn send_probe(&mut self, at: SocketAddr, directory: u32) {
        let reply = Packet::GroupReply(GroupReply::Reached { directory });
        self.cx.outbox.queue_addressed(at.into(), &reply);
    }

    /// Sets the address of a peer. Until then nothing is sent to it.
    pub fn set_peer(&mut self, peer: ReplicaId, address: SocketAddr) {
        self.peers.set_address(peer, address);
        if let Role::Reader(reader) = &mut self.role {
            reader.following.set_address(peer, address);
        }
    }

    /// Sets further addresses at which a member looks for peers that it does not hear.
    pub fn set_hints(&mut self, hints: Vec<SocketAddr>) {
        self.peers.set_hints(hints);
    }

    /// Takes over the measurements of the connection to each peer's address. All timeouts towards peers
    /// follow from them. Without this call, the peers count as near.
    pub fn measure_links(&mut self, now: Duration, link: impl Fn(SocketAddr) -> Option<Link>) {
        self.peers.measure(now, &link);
        if let Role::Reader(reader) = &mut self.role {
            reader.following.measure(now, link);
        }
        let longest = self.peers.longest_round_trip();
        self.timers.set_round_trip(longest);
        self.lifecycle.set_round_trip(now, longest);
        let state = self.cx.machine.state();
        if state.sequencer.phase == Phase::Follower
            && self.peers.link(state.replica.votes().view.leader).is_busy()
        {
            self.timers.extend_leader_timeout(now);
        }
        if now >= self.report_links_at {
            self.report_links_at = now + LINK_REPORT_INTERVAL;
            let links: Vec<_> = self.peers.links().collect();
            let leader_changes = self.cx.observer.statistics.leader_changes();
            self.cx.observer.links_measured(&links, leader_changes);
        }
    }

    /// Tells the time of day, in milliseconds since 1970. Call this before the first input, and regularly
    /// from then on. Without it, nothing expires.
    pub fn set_time_of_day(&mut self, now: Duration, time_ms: u64) {
        if self.role.is_member() {
            self.expiry.set_clock(now, time_ms);
        }
    }

    /// Sets how many datagrams the transport has dropped by itself, for the status.
    pub fn set_transport_drops(&mut self, count: u64) {
        self.cx.observer.statistics.set_transport_drops(count);
    }

    /// Counts a datagram that the transport lost.
    pub fn record_drop(&mut self, reason: DropReason) {
        self.cx.observer.dropped(reason);
    }

    /// Records why a message from or to this address did not arrive. Only addresses of peers count.
    pub fn record_link_error(&mut self, now: Duration, address: SocketAddr, error: LinkError) {
        self.peers.on_link_error(now, address, error);
        if let Role::Reader(reader) = &mut self.role {
            reader.following.on_link_error(address, error);
        }
    }

    // ---- access ----

    /// Returns the state of the replica.
    pub fn state(&self) -> &ManagerState {
        self.cx.machine.state()
    }

    /// Returns the newest group that the replica knows. The caller must look up the addresses of new members,
    /// and pass them to [`Host::set_peer`].
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// Returns the state of the replica for operators and clients. Whether it takes updates is as of the
    /// last commit.
    pub fn status(&self) -> Status {
        // A status has no room for the remedy, so `chinwag doctor` adds it again.
        let damage =
            self.damage.as_deref().map(|text| text.trim_end_matches(REMEDY).trim_end_matches(". "));
        let problem =
            damage.or(self.peers.unreadable_data()).or(self.cx.journal.snapshot_failure());
        let membership = self.cx.machine.manager().membership;
        let status = self.cx.observer.statistics.status(membership, self.cx.machine.state());
        let time = self.expiry.time(&self.cx, &self.peers);
        Status {
            time_ms: time.map(|time| time.latest_ms),
            has_wrong_clock: time.is_some_and(|time| time.is_own_clock_wrong),
            ack_replicas: self.cx.machine.settings().ack_replicas(),
            full: self.cx.journal.is_disk_full(),
            was_full: self.cx.journal.was_disk_full(),
            recovering: !self.lifecycle.is_serving() || self.role.is_joining(),
            needs_copy: self.needs_copy(),
            cannot_acknowledge: self.cannot_acknowledge(),
            data_problem: problem
                .map(|text| text[..text.floor_char_boundary(DATA_PROBLEM_BYTES_MAX)].into()),
            conflicts: self.peers.conflicts(),
            unreachable: self.unreachable_origins(),
            links: match &self.role {
                Role::Member(_) => self.peers.links().take(LAGS_MAX.into()).collect(),
                Role::Reader(reader) => reader.following.links().take(LAGS_MAX.into()).collect(),
            },
            divergence: self.audits.divergence(),
            ..status
        }
    }

    /// Returns whether the replica has no value until its copy arrives: it is a new reader, or damaged.
    pub fn awaits_data(&self) -> bool {
        self.lifecycle.awaits_data()
    }

    /// Returns whether further inputs should wait for the next commit: its write would take long, or it has
    /// several replies and nothing to write.
    pub fn has_full_batch(&self) -> bool {
        let Context { journal, outbox, .. } = &self.cx;
        let replies = outbox.messages().len() + self.clients.status_request_count();
        journal.has_full_batch() || journal.queued().is_empty() && replies >= READ_BATCH_REPLIES_MAX
    }

    /// Returns a handle for subscribers inside this process. A new subscriber calls `waker`, and gets its
    /// first notification with the next commit.
    pub fn subscriptions(&self, waker: Waker) -> Subscriptions {
        self.subscribers.handle(waker)
    }

    /// Returns the service that the replica runs.
    pub fn service(&self) -> &'static ServiceTable {
        self.cx.machine.service()
    }

    /// Returns the observer. Panics if the host was opened with another type.
    pub fn observer<O: Observer>(&self) -> &O {
        (&*self.cx.observer.outside as &dyn Any).downcast_ref().expect(OTHER_TYPE)
    }

    /// Returns the storage. Panics if the host was opened with another type.
    pub fn storage<D: Storage + 'static>(&self) -> &D {
        (self.cx.journal.storage() as &dyn Any).downcast_ref().expect(OTHER_TYPE)
    }

    /// Returns the storage, to change its behaviour in tests. Panics as [`Host::storage`] does.
    pub fn storage_mut<D: Storage + 'static>(&mut self) -> &mut D {
        (self.cx.journal.storage_mut() as &mut dyn Any).downcast_mut().expect(OTHER_TYPE)
    }

    /// Ends the host, and returns its storage. Panics as [`Host::storage`] does.
    pub fn into_storage<D: Storage + 'static>(self) -> D {
        *(self.cx.journal.into_storage() as Box<dyn Any>).downcast().expect(OTHER_TYPE)
    }

    // ---- decode ----

    /// `overtakes` tells whether earlier messages are still deferred.
    fn on_bytes(&mut self, from: Address, bytes: &[u8], overtakes: bool) -> Result<(), HostError> {
        let now = self.cx.now;
        let dropped = match self.cx.outbox.codec().decode_with_header(bytes) {
            decoded if self.group.settings.revoked.contains(&from.key.id) => {
                if let Ok((header, packet)) = &decoded {
                    self.notify_revoked(Envelope { now, header, from, bytes }, packet)?;
                }
                Some(DropReason::NotPermitted)
            }
            Ok((header, packet)) if !rights::permits(from.key, header.sender, &packet) => {
                self.on_forbidden(Envelope { now, header: &header, from, bytes }, &packet)
            }
            Ok((_, Packet::Message(Message::Update(_) | Message::Gossip(_))))
                if overtakes || self.cx.journal.is_behind() =>
            {
                (!self.deferred.push(from, bytes)).then_some(DropReason::Overloaded)
            }
            Ok((header, packet)) => {
                self.on_packet(Envelope { now, header: &header, from, bytes }, packet)?
            }
            Err(error) => self.on_undecodable(from, bytes, error),
        };
        if let Some(reason) = dropped {
            self.cx.observer.dropped(reason);
        }
        Ok(())
    }

    /// Tells a replica with a revoked key to end: as a member that was removed, or else because of its key.
    fn notify_revoked(&mut self, envelope: Envelope<'_>, packet: &Packet) -> Result<(), HostError> {
        let Sender::Replica(peer) = envelope.header.sender else { return Ok(()) };
        let arrival = peers::Arrival::new(envelope, peer, packet);
        let claim = envelope.header.member_epoch();

        if peer != ReplicaId::READER
            && self.cx.machine.manager().relation(self.cx.machine.replica(), peer, claim)
                == Relation::Removed
        {
            self.peers.verify_membership(&mut self.cx, &arrival, &self.group)?;
        } else if self.role.is_member() && envelope.header.kind != payload::Kind::Notice {
            let notice =
                Packet::KeyRevoked { to: envelope.header.instance, key: envelope.from.key.id };
            self.cx.outbox.queue_addressed(envelope.from, &notice);
        }
        Ok(())
    }

    /// Refuses a packet that the key of its sender does not permit.
    fn on_forbidden(&mut self, envelope: Envelope<'_>, packet: &Packet) -> Option<DropReason> {
        let reply = match packet {
            Packet::Message(Message::Update(update)) => {
                Packet::Message(Message::Refused { id: update.id, reason: Refusal::NotPermitted })
            }
            Packet::GroupRequest(_) => {
                Packet::GroupReply(GroupReply::Refused(ChangeRefusal::NotPermitted))
            }
            _ => return Some(DropReason::NotPermitted),
        };
        self.cx.outbox.queue_addressed(envelope.from, &reply);
        Some(DropReason::NotPermitted)
    }

    /// Handles one batch of the messages that have waited for a checkpoint.
    fn handle_deferred(&mut self) -> Result<(), HostError> {
        let mut handled_bytes = 0;
        for _ in 0..BATCH_INPUTS_MAX {
            let is_full = self.cx.journal.has_full_batch() || handled_bytes >= DEFERRED_BATCH_BYTES;
            if self.cx.journal.is_behind() || is_full {
                break;
            }
            let Some((from, bytes)) = self.deferred.pop() else { break };
            handled_bytes += bytes.len();
            self.on_bytes(from, &bytes, false)?;
        }
        Ok(())
    }

    fn on_undecodable(
        &mut self,
        from: Address,
        bytes: &[u8],
        error: DecodeError,
    ) -> Option<DropReason> {
        let now = self.cx.now;
        if description::is_request(bytes) {
            self.cx.outbox.queue_bytes(
                from,
                "description",
                description::reply(&self.description()),
            );
            return None;
        }
        if error == DecodeError::Data
            && let Some(packet) = self.cx.outbox.codec().unreadable(bytes)
        {
            match (packet.header.sender, packet.request) {
                (Sender::Replica(peer), None) => {
                    self.peers.on_unreadable(now, peer, &packet.problem)
                }
                (Sender::FrontEnd(_), Some(id)) => {
                    self.clients.on_message(Envelope { now, header: &packet.header, from, bytes });
                    self.refuse(id, Refusal::Encoding.into(), None);
                    return None;
                }
                (Sender::Replica(_), Some(_)) | (Sender::FrontEnd(_), None) => {}
            }
        }
        if from.channel == 0
            && let Some(error) = LinkError::of_decoding(error)
        {
            self.record_link_error(now, from.socket, error);
        }
        Some(DropReason::Undecodable(error))
    }

    /// Verifies the sender of a packet, and passes the packet to the part that handles it.
    fn on_packet(&mut self, envelope: Envelope<'_>, packet: Packet) -> Handled {
        let Envelope { header, bytes, .. } = envelope;
        let sender = header.sender;
        if let Sender::Replica(peer) = sender {
            if let Packet::KeyRevoked { to, key } = packet
                && to == self.cx.outbox.codec().instance
                && self.key == Some(key)
            {
                return Err(HostError::KeyRevoked);
            }
            // The sender can have the entry of this replica by now.
            if let Packet::Removed { to, members, kept, changes } = packet {
                let codec = self.cx.outbox.codec();
                if let Role::Member(member) = &mut self.role
                    && to == codec.instance
                    && codec.is_of_same_history(header)
                {
                    member.departure.on_notice(peer, members, kept, changes, &self.cx.machine)?;
                    return Ok(None);
                }
                return Ok(Some(DropReason::Unexpected));
            }
            let arrival = peers::Arrival::new(envelope, peer, &packet);
            if let Packet::Superseded { to, group } = &packet {
                let codec = self.cx.outbox.codec();
                let is_for_this = self.role.is_member()
                    && peer != ReplicaId::READER
                    && *to == codec.instance
                    && !codec.names_other_cluster(header);
                if is_for_this && group.timeline() > codec.timeline {
                    return self
                        .peers
                        .on_later_timeline(&mut self.cx, &arrival, group, &mut self.lifecycle)
                        .map(Some);
                }
                return Ok(Some(DropReason::Unexpected));
            }
            if let Some(reason) =
                self.peers.verify_membership(&mut self.cx, &arrival, &self.group)?
            {
                return Ok(Some(reason));
            }
            if peer == self.cx.machine.manager().id {
                return Ok(Some(DropReason::OwnMessage));
            }
        }
        self.cx.observer.packet_received(payload::name(&packet), bytes.len());
        match (&mut self.role, sender) {
            (Role::Reader(reader), Sender::Replica(member)) => {
                match reader.on_packet(
                    &mut self.cx,
                    &mut self.installer,
                    envelope,
                    member,
                    packet,
                )? {
                    ReaderOutcome::Done => Ok(None),
                    ReaderOutcome::Gossip(gossip) => self.on_followed_gossip(envelope, gossip),
                    ReaderOutcome::Snapshot(progress) => {
                        self.on_snapshot_progress(progress);
                        Ok(None)
                    }
                    ReaderOutcome::Unexpected => Ok(Some(DropReason::Unexpected)),
                }
            }
            (Role::Member(_), Sender::Replica(ReplicaId::READER)) => {
                self.on_packet_of_reader(envelope, packet)
            }
            (Role::Member(member), Sender::Replica(_)) => {
                member.readers.on_member(envelope.from.socket);
                self.on_packet_of_peer_or_client(envelope, packet)
            }
            (_, Sender::FrontEnd(_)) => self.on_packet_of_peer_or_client(envelope, packet),
        }
    }

    /// Handles the packet of a peer at a member, or of a client at any replica.
    fn on_packet_of_peer_or_client(&mut self, envelope: Envelope<'_>, packet: Packet) -> Handled {
        let Envelope { now, from, .. } = envelope;
        let sender = envelope.header.sender;
        if let Sender::Replica(peer) = sender
            && let Some(reason) = self.verify_peer(envelope, peer, &packet)?
        {
            return Ok(Some(reason));
        }
        match (sender, packet) {
            (_, Packet::Message(message)) => return self.on_message(envelope, message),
            (Sender::Replica(peer), Packet::Heartbeat { replica_ts, sent_at }) => {
                let clock = self.expiry.reading(now, sent_at);
                self.peers.on_heartbeat(&mut self.cx, peer, &replica_ts, clock);
            }
            (Sender::Replica(peer), Packet::HeartbeatReply(report)) => {
                self.peers.on_heartbeat_reply(now, peer, &report);
                self.lifecycle.on_report(peer);
                if let Some(reading) = report.clock {
                    self.expiry.on_reading(now, peer, reading);
                }
            }
            (Sender::Replica(peer), Packet::Stopped) => self.peers.on_stopped(now, peer),
            (_, Packet::Relay(relay)) => return Ok(self.on_relay(envelope, relay)),
            (_, Packet::LossesRequest) => {
                let replica = self.cx.machine.replica();
                let losses = Losses {
                    timelines: replica
                        .group()
                        .map(|group| group.timelines.clone())
                        .unwrap_or_default(),
                    gaps: replica.gaps().to_vec(),
                    known: replica.replica_ts().counts().collect(),
                };
                self.cx.outbox.queue_addressed(from, &Packet::Losses(losses));
            }
            (Sender::FrontEnd(client), Packet::BackupRequest(request)) => {
                if !self.lifecycle.accepts_updates(now) {
                    // The data may be old or incomplete.
                    return Ok(Some(DropReason::Starting));
                }
                return Ok(self.snapshots.on_request(
                    &mut self.cx,
                    Receiver::Client(client, from),
                    request,
                ));
            }
            (Sender::Replica(peer), Packet::SnapshotRequest(request)) if self.awaits_data() => {
                // The peer can be damaged too, and should ask another one at once.
                self.cx.outbox.queue_packet(peer, Packet::SnapshotChunk(Chunk::gone(request)));
            }
            (Sender::Replica(peer), Packet::SnapshotRequest(request)) => {
                if !self.lifecycle.is_serving() || self.installer.is_installing() {
                    return Ok(Some(DropReason::Starting));
                }
                if self.audits.is_outvoted() {
                    return Ok(Some(DropReason::Diverged));
                }
                let replica_ts = self.cx.machine.replica().replica_ts();
                self.retention.on_copy_request(now, peer, request.transfer, replica_ts);
                return Ok(self.snapshots.on_request(
                    &mut self.cx,
                    Receiver::Member(from),
                    request,
                ));
            }
            (Sender::Replica(peer), Packet::SnapshotChunk(chunk)) => {
                let progress =
                    self.installer.on_chunk(&mut self.cx, peer, &chunk, |packet, outbox| {
                        outbox.queue_packet(peer, packet)
                    })?;
                self.on_snapshot_progress(progress);
            }
            (_, Packet::OtherVersion { id, types: client }) => {
                // The answer to another query of this client must not be written in the replica's version.
                self.clients.set_address(id.client, from, client.version);
                let reason = Refusal::OtherVersion {
                    client,
                    replica: Schema::of_table(self.service()).types(),
                };
                self.refuse(id, reason.into(), None);
            }
            (_, Packet::Poll(poll)) => {
                let replica = self.cx.machine.replica();
                return Ok(self.subscribers.on_poll(
                    envelope,
                    &poll,
                    self.cx.outbox.codec(),
                    replica,
                    &self.lifecycle,
                ));
            }
            (_, Packet::StatusRequest { round, hurries_gossip }) => {
                self.clients.on_status_request(from, round);
                if hurries_gossip {
                    let replica_ts = self.cx.machine.replica().replica_ts();
                    let peers = self.peers.to_hurry(now, replica_ts);
                    self.timers.start_due(now, peers.into_iter().map(|to| Timer::Gossip { to }));
                }
            }
            (_, Packet::ValueRequest { round, at }) => {
                self.pull_target(at.as_ref());
                self.audits.on_client_request(from, round, at);
            }
            (Sender::Replica(peer), Packet::Audit(message)) => {
                if let AuditMessage::Request(_, at) = &message {
                    self.pull_target(at.as_ref());
                }
                self.audits.on_message(peer, message);
            }
            (
                _,
                Packet::Heartbeat { .. }
                | Packet::HeartbeatReply(_)
                | Packet::Stopped
                | Packet::ReaderPoll(_)
                | Packet::ReaderAnswer(_)
                | Packet::SnapshotRequest(_)
                | Packet::SnapshotChunk(_)
                | Packet::Superseded { .. }
                | Packet::Losses(_)
                | Packet::KeyRevoked { .. }
                | Packet::GroupRequest(_)
                | Packet::GroupReply(_)
                | Packet::Removed { .. }
                | Packet::Rejected { .. }
                | Packet::BackupRequest(_)
                | Packet::BackupChunk(_)
                | Packet::AnswerTooLarge { .. }
                | Packet::Declined { .. }
                | Packet::Status(..)
                | Packet::ValueReport(..)
                | Packet::Audit(_)
                | Packet::PollReply { .. },
            ) => return Ok(Some(DropReason::Unexpected)),
        }
        Ok(None)
    }

    /// Takes the next step of a client's request for the status of a peer.
    fn on_relay(&mut self, envelope: Envelope<'_>, relay: Relay) -> Option<DropReason> {
        let Envelope { now, from, header, .. } = envelope;
        let manager = self.cx.machine.manager();
        let is_peer =
            |id| !manager.is_reader() && id != manager.id && manager.membership.is_member(id);

        match (header.sender, relay) {
            (Sender::FrontEnd(_), Relay::FromClient { peer, round }) if is_peer(peer) => {
                let requester = Requester { socket: from.socket, channel: from.channel, round };
                self.cx.outbox.queue_packet(peer, Packet::Relay(Relay::ToPeer(requester)));
            }
            (Sender::Replica(peer), Relay::ToPeer(requester)) => {
                // The client cannot come here for the updates in this status, so they go to its member.
                if self.peers.has_unsent(peer, self.cx.machine.replica().replica_ts()) {
                    self.timers.bring_forward(Timer::Gossip { to: peer }, now);
                }
                let status = Box::new(self.status());
                self.cx
                    .outbox
                    .queue_packet(peer, Packet::Relay(Relay::FromPeer(requester, status)));
            }
            (
                Sender::Replica(peer),
                Relay::FromPeer(Requester { socket, channel, round }, status),
            ) => {
                let client = Address { channel, ..socket.into() };
                self.cx.outbox.queue_addressed(
                    client,
                    &Packet::Relay(Relay::ToClient { peer, round, status }),
                );
                // The gossip has usually arrived too, so the client need not ask for this status again.
                self.clients.on_status_request(client, round);
            }
            _ => return Some(DropReason::Unexpected),
        }
        None
    }

    /// Requests the missing updates up to the target of a comparison, because gossip can be too rare for it.
    fn pull_target(&mut self, target: Option<&Timestamp>) {
        if let Some(target) = target {
            self.peers.on_dependencies(target, self.cx.machine.replica().replica_ts());
        }
    }

    // ---- readers ----

    /// Handles the packet of a reader or an operator at a member.
    fn on_packet_of_reader(&mut self, envelope: Envelope<'_>, packet: Packet) -> Handled {
        let Envelope { now, from, .. } = envelope;
        Ok(match packet {
            // The data may be old or incomplete.
            _ if !self.lifecycle.is_serving() || self.installer.is_installing() => {
                Some(DropReason::Starting)
            }
            Packet::GroupRequest(request) => return self.on_group_request(envelope, request),
            // Its records end here, so its readers must turn to a member.
            _ if self.cx.machine.manager().is_removed(self.cx.machine.replica()) => {
                Some(DropReason::NoMember)
            }
            Packet::ReaderPoll(poll) if let Role::Member(member) = &mut self.role => {
                member.readers.on_poll(now, from.socket, poll)
            }
            Packet::SnapshotRequest(_) if self.audits.is_outvoted() => Some(DropReason::Diverged),
            Packet::SnapshotRequest(request) => {
                self.snapshots.on_request(&mut self.cx, Receiver::Reader(from), request)
            }
            _ => Some(DropReason::Unexpected),
        })
    }

    fn on_followed_gossip(&mut self, envelope: Envelope<'_>, gossip: Gossip) -> Handled {
        let before = self.cx.machine.replica().replica_ts().clone();
        let reply = Gossip { log: Vec::new(), ..gossip.clone() };
        let handled = self.on_message(envelope, Message::Gossip(gossip));
        if let Role::Reader(reader) = &mut self.role {
            let has_advanced = *self.cx.machine.replica().replica_ts() != before;
            reader.on_gossip_handled(&self.cx, &reply, has_advanced);
        }
        handled
    }

    /// Handles one of the answers that a reader has received during the transfer of its copy.
    fn handle_spooled(&mut self) -> Result<(), HostError> {
        let now = self.cx.now;
        let Role::Reader(reader) = &mut self.role else { return Ok(()) };
        if let Some((from, bytes)) = reader.following.take_spooled(&mut self.cx, &self.installer)
            && let Ok((header, Packet::ReaderAnswer(answer))) =
                self.cx.outbox.codec().decode_with_header(&bytes)
            && let Some(gossip) = reader.following.judge(&mut self.cx, &mut self.installer, *answer)
        {
            self.on_followed_gossip(
                Envelope { now, header: &header, from, bytes: &bytes },
                gossip,
            )?;
        }
        Ok(())
    }

    // ---- changes of the members ----

    /// Handles the request of an operator or of a new replica.
    fn on_group_request(&mut self, envelope: Envelope<'_>, request: GroupRequest) -> Handled {
        let Envelope { now, from, .. } = envelope;
        let Role::Member(member) = &mut self.role else { return Ok(Some(DropReason::Unexpected)) };
        let command = match request {
            GroupRequest::Probe { at, directory } => {
                self.send_probe(at, directory);
                return Ok(None);
            }
            GroupRequest::ProbeName(probe) => {
                member.name_probe = Some(probe);
                return Ok(None);
            }
            GroupRequest::Submit(timeline, command) if timeline == self.group.timeline() => command,
            GroupRequest::Submit(..) => {
                let reply = GroupReply::Refused(ChangeRefusal::Changed);
                self.cx.outbox.queue_addressed(from, &Packet::GroupReply(reply));
                return Ok(None);
            }
        };
        let answers = |peer| self.peers.answers(peer, now);
        let objection = changes::objection(&command, &self.cx.machine, answers);
        if objection.is_none() {
            if !self.cx.journal.reserve_for_step(
                now,
                self.cx.machine.state(),
                2 * group_bytes_max(self.cx.machine.replica().group()),
            )? {
                return Ok(Some(DropReason::DiskFull));
            }
            self.submit(Sequencing::Command(command))?;
        }
        let reply = objection.map_or(GroupReply::Submitted, GroupReply::Refused);
        self.cx.outbox.queue_addressed(from, &Packet::GroupReply(reply));
        Ok(None)
    }

    /// Gives the vote a message from this replica itself.
    fn submit(&mut self, message: Sequencing) -> Result<(), HostError> {
        let me = Sender::Replica(self.cx.machine.manager().id);
        self.step(NodeInput::Message(me, Message::Sequencing(message)))
    }

    /// Shortens a long log by one step, and asks for a group record if there is a reason.
    fn keep_up(&mut self) -> Result<(), HostError> {
        let now = self.cx.now;
        let is_present = |peer| self.peers.answers(peer, now) && !self.peers.is_silent(peer, now);
        let trim = self.retention.next_trim(now, &self.cx.machine, &is_present);
        let discard = self.retention.next_discard(now, &self.cx.machine);
        let command = match &mut self.role {
            Role::Member(member) => member
                .departure
                .next_request(now, &self.cx.machine)
                .or_else(|| {
                    member.relocation.next_request(now, &self.cx.machine, &self.group, is_present)
                })
                .or_else(|| self.retention.next_renewal(now, &self.cx.machine, &is_present)),
            Role::Reader(_) => None,
        };
        if trim.is_none() && discard.is_none() && command.is_none() {
            return Ok(());
        }
        if !self.cx.journal.reserve_for_step(
            now,
            self.cx.machine.state(),
            2 * group_bytes_max(self.cx.machine.replica().group()),
        )? {
            self.retention.pause();
            return Ok(());
        }
        if let Some(wanted) = trim {
            self.step(NodeInput::Trim(wanted))?;
        }
        if let Some(to) = discard {
            self.step(NodeInput::Timer(Timer::Gossip { to }))?;
        }
        if let Some(command) = command {
            self.submit(Sequencing::Command(command))?;
        }
        Ok(())
    }

    /// Lets all parts follow the group of the replica. After `is_copy`, its epoch can be an earlier one.
    fn follow_group(&mut self, is_copy: bool) {
        let manager = self.cx.machine.manager();
        let replica = self.cx.machine.replica();
        self.cx.outbox.set_group(manager.membership, replica);
        self.lifecycle.on_group(manager.membership);
        self.audits.on_group(manager.membership);
        self.clients.set_ack_replicas(manager.settings(replica).ack_replicas());
        self.cx.observer.started(manager.membership, Names::of(&manager.group(replica)));
        if let Some(group) = replica.group() {
            self.peers.set_group(group, self.cx.now);
        }
        // A reader can know the group of another timeline before it has the copy.
        let is_newer =
            replica.timeline() == self.group.timeline() && replica.epoch() > self.group.epoch;
        if is_copy || is_newer || self.role.is_member() {
            self.group = manager.group(replica).into_owned();
            if let Role::Reader(reader) = &mut self.role {
                reader.following.set_group(&mut self.cx, &mut self.installer, &self.group);
            }
        }
    }

    /// Follows the changes of a step that concern the group.
    fn on_group_changes(&mut self, changes: &[Change]) {
        let now = self.cx.now;
        for change in changes {
            match change {
                Change::Enter { group, .. } => {
                    let is_change = group.changes != self.group.changes;
                    info!("{:?}: has entered {group}", self.cx.machine.name());
                    self.follow_group(false);
                    if is_change {
                        self.subscribers.on_epoch(now);
                        self.warn_of_too_few_members();
                    }
                    let peers = self
                        .cx
                        .machine
                        .manager()
                        .membership
                        .members()
                        .filter(|to| *to != self.cx.machine.manager().id);
                    self.timers.start_due(now, peers.map(|to| Timer::Gossip { to }));
                }
                Change::PassGap { .. } => self.subscribers.on_gap(self.cx.machine.replica()),
                Change::Leave { .. } => {
                    info!("{:?}: takes no more updates, because it leaves", self.cx.machine.name())
                }
                Change::Log { .. }
                | Change::Discard { .. }
                | Change::Trim { .. }
                | Change::Join { .. }
                | Change::Accept { .. }
                | Change::RaiseBarrier { .. } => {}
            }
        }
    }

    fn warn_of_too_few_members(&self) {
        let needed = self.cx.machine.settings().ack_replicas();
        let members = self.group.members().count();
        if usize::from(needed) > members && self.role.is_member() {
            warn!(
                "{:?}: acknowledges no update, because `ack_replicas` is {needed} and the cluster has \
                 {members} members. Add members, or lower it with `chinwag set`",
                self.cx.machine.name()
            );
        }
    }

    fn description(&self) -> Description {
        let manager = self.cx.machine.manager();
        let replica = self.cx.machine.replica();
        let is_heard =
            |peer: &ReplicaId| *peer != manager.id && self.peers.answers(*peer, self.cx.now);
        Description {
            replica: manager.id,
            cluster: self.cx.machine.secret().map(|secret| secret.identity),
            settings: self.settings.clone(),
            group: self.group.clone(),
            unconfirmed: if manager.is_reader() {
                Default::default()
            } else {
                manager.unconfirmed(self.cx.machine.state()).collect()
            },
            is_leaving: replica.leave().is_some(),
            replica_ts: replica.replica_ts().clone(),
            heard: manager.membership.members().filter(is_heard).collect(),
            is_outvoted: self.audits.is_outvoted(),
            awaits_data: self.awaits_data(),
            is_damaged: self.damage.is_some(),
            readers: match &self.role {
                Role::Member(member) => member.readers.addresses(self.cx.now),
                Role::Reader(_) => Vec::new(),
            },
        }
    }

    // ---- verify the peer ----

    /// Drops the packet unless its sender is the known process of this peer, with the same history.
    fn verify_peer(&mut self, envelope: Envelope<'_>, peer: ReplicaId, packet: &Packet) -> Handled {
        if matches!(packet, Packet::Rejected { to, .. } if *to != self.cx.outbox.codec().instance) {
            return Ok(Some(DropReason::Unexpected));
        }
        // This member can have the earlier address of another one. Reports and votes for that one are wrong
        // here, but the reply to a heartbeat tells the peer of the move.
        let Header { receiver, flow, .. } = envelope.header;
        let is_for_this = receiver.is_none_or(|id| id == self.cx.machine.manager().id);
        if !is_for_this && !matches!(packet, Packet::Heartbeat { .. }) {
            return Ok(Some(DropReason::Unexpected));
        }
        let arrival = peers::Arrival::new(envelope, peer, packet);
        if let Some(reason) =
            self.peers.verify_identity(&mut self.cx, &arrival, &mut self.lifecycle)?
        {
            return Ok(Some(reason));
        }
        if let Some(reason) = self.peers.verify_history(&mut self.cx, &arrival)? {
            return Ok(Some(reason));
        }
        self.peers.on_verified(&arrival, flow.clone().filter(|_| is_for_this), &self.lifecycle);
        Ok(None)
    }

    // ---- admit ----

    /// Passes a message to the protocol if it is admitted.
    fn on_message(&mut self, envelope: Envelope<'_>, message: Message) -> Handled {
        let header = envelope.header;
        let sender = header.sender;
        if self.installer.is_repairing() && matches!(sender, Sender::Replica(_)) {
            return Ok(Some(DropReason::Repairing));
        }
        if let Message::Gossip(gossip) = &message
            && changes::may_be_for_successor(gossip, &self.cx.machine)
        {
            return Ok(Some(DropReason::NoMember));
        }
        if matches!(sender, Sender::FrontEnd(_)) && self.expiry.delays_clients(envelope.now) {
            // This can be the first input.
            self.remove_overdue()?;
            if self.expiry.delays_clients(envelope.now) {
                return Ok(Some(DropReason::Starting));
            }
        }
        self.clients.on_message(envelope);
        let is_foreign = matches!(sender, Sender::FrontEnd(_))
            && self.cx.outbox.codec().names_other_cluster(header);
        let is_installing = self.role.is_member() && self.installer.is_installing();
        let candidate = admission::Candidate {
            envelope,
            message: &message,
            is_foreign,
            is_installing,
            has_unreachable_dependency: self.has_unreachable_dependency(&message),
            is_stopping: self.handover.is_some(),
            can_order: self.peers.can_order(envelope.now),
        };
        match self.admission.check(&mut self.cx, &candidate, &self.lifecycle)? {
            Decision::Accept => self.accept(envelope, message)?,
            Decision::Refuse(id, denial) => self.refuse(id, denial, Some(&message)),
            Decision::Drop(reason) => return Ok(Some(reason)),
        }
        Ok(None)
    }

    /// Passes an admitted message to the protocol, and notes which records it shows to be missing.
    fn accept(&mut self, envelope: Envelope<'_>, message: Message) -> Result<(), HostError> {
        let now = envelope.now;
        let sender = envelope.header.sender;
        let replica_ts = self.cx.machine.replica().replica_ts();
        let mut gossip = None;
        let mut report = None;
        match (sender, &message) {
            (Sender::Replica(peer), Message::Gossip(Gossip { ts, complete, group, .. }))
                if self.role.is_member() =>
            {
                gossip = Some((peer, complete.then(|| ts.clone()), replica_ts.clone()));
                report =
                    (*complete && group.trimmed.is_some()).then(|| (ts.clone(), group.clone()));
            }
            (_, Message::Query { prev, .. } | Message::Update(Update { prev, .. })) => {
                self.peers.on_dependencies(prev, replica_ts);
            }
            _ => {}
        }
        self.step(NodeInput::Message(sender, message))?;
        if let Some((peer, claim, before)) = gossip {
            if let Some((peer_ts, report)) = report {
                self.peers.on_trimmed(peer, report.trimmed.as_ref());
                let round_trip = self.peers.longest_round_trip();
                self.installer.on_gossip(
                    now,
                    round_trip,
                    peer,
                    &peer_ts,
                    &report,
                    &self.cx.machine,
                );
            }
            let replica_ts = self.cx.machine.replica().replica_ts();
            self.peers.on_gossip(peer, envelope, claim, &before, replica_ts);
            if let Some(at) = self.peers.report_at(peer, replica_ts) {
                self.timers.bring_forward(Timer::Gossip { to: peer }, at.max(now));
            }
        }
        Ok(())
    }

    /// Handles gossip again that has named records before they arrived. To the protocol, this is a delayed
    /// duplicate.
    fn repeat_early_gossip(&mut self) -> Result<(), HostError> {
        let now = self.cx.now;
        while let Some(early) = self.peers.take_early(self.cx.machine.replica().replica_ts()) {
            let Ok((header @ Header { sender: Sender::Replica(peer), .. }, packet)) =
                self.cx.outbox.codec().decode_with_header(&early.bytes)
            else {
                continue;
            };
            let envelope =
                Envelope { now, header: &header, from: early.from.into(), bytes: &early.bytes };
            // The digests of these records could not be compared before.
            let arrival = peers::Arrival::new(envelope, peer, &packet);
            if self.peers.verify_history(&mut self.cx, &arrival)?.is_none()
                && let Packet::Message(message) = packet
            {
                self.on_message(envelope, message)?;
            }
        }
        Ok(())
    }

    /// The only exit for a request that the host refuses: writes the reply and the metric. `request` is the
    /// decoded request, if there is one.
    fn refuse(&mut self, id: RequestId, denial: Denial, request: Option<&Message>) {
        let Denial { reason, counted_as } = denial;
        let mut fx = Effects::default();
        fx.sends.push((Destination::FrontEnd(id.client), Message::Refused { id, reason }));
        // With its dependencies here, a repetition of the update can be accepted.
        if let (Some(Message::Update(update)), Refusal::Overloaded) = (request, reason) {
            self.cx.machine.manager().pull_for(self.cx.machine.state(), &update.prev, &mut fx);
        }
        self.cx.outbox.messages_mut().append(&mut fx.sends);

        // Failed checks are a part of normal operation, and no caller notices them.
        if reason != Refusal::Outdated {
            self.cx.observer.dropped(counted_as);
        }
    }

    // ---- step ----

    /// Runs a handler of the protocol, and queues its effects.
    fn step(&mut self, input: NodeInput) -> Result<(), HostError> {
        let now = self.cx.now;
        if self.awaits_data() {
            return Ok(());
        }
        let mut fx = mem::take(&mut self.spare_effects);
        if now >= self.drop_command_at {
            self.cx.machine.drop_command();
        }
        if let NodeInput::Message(_, Message::Sequencing(Sequencing::Command(command))) = &input
            && !(command.action.is_renewal()
                && ReplicaManager::keeps_change(self.cx.machine.state()))
        {
            self.drop_command_at = now + COMMAND_KEPT_FOR;
        }
        self.cx.machine.set_window(self.window_for(&input));
        let records = match input {
            // Trimming has its own rest, and must keep up with the clients.
            NodeInput::Trim(_) => usize::MAX,
            _ => self.retention.discard_limit(now, &self.cx.machine),
        };
        self.cx.machine.limit_discarding(records);
        let linger = self.linger.or_else(|| self.linger_after(&input));
        self.cx.machine.hold_proposals(linger.is_some());
        if let Some(interrupted) = self.cx.machine.step(input, &mut fx, &mut self.cx.observer)? {
            return self.roll_back(interrupted);
        }
        self.linger = linger.filter(|_| Linger::is_possible(self.cx.machine.state()));
        self.timers.on_step(now, self.cx.machine.state(), &mut fx);
        self.send_dependencies(&fx);
        if let Role::Member(member) = &mut self.role {
            member.readers.on_changes(&fx.journal);
        }
        self.on_group_changes(&fx.journal);
        self.cx.journal.queue(&mut fx.journal);
        self.audits.on_processed(&fx.processed);
        self.subscribers.on_processed(&mut fx.processed);
        self.cx.outbox.messages_mut().append(&mut fx.sends);
        self.spare_effects = fx;
        Ok(())
    }

    /// Returns the wait of the leader that follows if this input completes a vote.
    fn linger_after(&self, input: &NodeInput) -> Option<Linger> {
        let NodeInput::Message(
            Sender::Replica(voter),
            Message::Sequencing(Sequencing::Accepted { .. }),
        ) = input
        else {
            return None;
        };
        Linger::after_vote(self.cx.now, self.cx.machine.state(), self.peers.link(*voter).round_trip)
    }

    /// Returns the limits for a step that sends gossip to one peer.
    fn window_for(&self, input: &NodeInput) -> Option<GossipWindow> {
        let (NodeInput::Timer(Timer::Gossip { to })
        | NodeInput::Message(Sender::Replica(to), Message::Pull { .. })) = input
        else {
            return None;
        };
        let replica_ts = self.cx.machine.replica().replica_ts();
        Some(self.peers.window(*to, self.cx.now, replica_ts))
    }

    /// Lets gossip follow each proposal and forwarded update at once, because they depend on its records.
    fn send_dependencies(&mut self, fx: &Effects) {
        for (to, message) in &fx.sends {
            if let (
                &Destination::Replica(to),
                Message::Sequencing(Sequencing::Propose(_) | Sequencing::Forward(_)),
            ) = (to, message)
            {
                // The peer learns of the earlier ordered updates from the vote.
                let causal = self.cx.machine.replica().replica_ts().with(ReplicaId::SEQUENCER, 0);
                if self.peers.has_unsent(to, &causal) {
                    self.timers.start_due(self.cx.now, [Timer::Gossip { to }]);
                }
            }
        }
    }

    /// Returns to the state before a step in which the service has panicked.
    fn roll_back(&mut self, interrupted: InterruptedStep) -> Result<(), HostError> {
        let now = self.cx.now;
        let rollback = self.cx.machine.roll_back(interrupted, &mut self.cx.journal)?;
        if let Some(id) = rollback.failed_update {
            self.refuse(id, Refusal::ServiceFailed.into(), None);
        }
        if let Some(timers) = rollback.restart_timers {
            self.timers.start_due(now, timers);
            self.pull_from_all();
        }
        Ok(())
    }

    fn handle_timeout(&mut self) -> Result<(), HostError> {
        let now = self.cx.now;
        if !self.role.is_member() {
            self.install_snapshot()?;
        }
        self.handle_spooled()?;
        self.handle_deferred()?;
        self.repeat_early_gossip()?;
        if let Some(handover) = &mut self.handover {
            handover.advance(&mut self.cx, &mut self.peers, &mut self.timers, &self.lifecycle);
        }
        // This replica may have an old copy of its data. Its messages would claim that it still has
        // everything.
        let is_paused = !self.lifecycle.accepts_updates(now) || self.installer.suspends_timers();
        let state = self.cx.machine.state();
        if let Some(linger) = self.linger.take_if(|linger| linger.deadline(now, state) <= now) {
            if !is_paused && self.cx.journal.reserve_for_step(now, state, 0)? {
                self.submit(linger.end())?;
            } else {
                // A leader without a proposal has no timer that would continue for it.
                self.linger = Some(linger.postponed(now + self.timers.gossip_interval()));
            }
        }
        for timer in self.timers.due(now) {
            self.timers.cancel(timer);
            let is_throttled = match timer {
                Timer::Gossip { to }
                    if !self
                        .cx
                        .machine
                        .manager()
                        .has_records_to_discard(self.cx.machine.state()) =>
                {
                    self.peers.is_throttled(to, now, self.cx.machine.replica().replica_ts())
                }
                // These steps write to the journal.
                Timer::Gossip { .. } | Timer::Order | Timer::Retry { .. } => {
                    !self.cx.journal.reserve_for_step(now, self.cx.machine.state(), 0)?
                }
            };
            if is_paused || is_throttled {
                self.timers.postpone(now, timer);
            } else {
                self.step(NodeInput::Timer(timer))?;
            }
        }
        if now >= self.timers.clock_deadline() {
            self.measure_timeouts(is_paused)?;
        }
        self.remove_overdue()?;
        if is_paused || self.cx.journal.is_behind() {
            self.retention.pause();
        } else {
            self.keep_up()?;
        }
        self.collect_garbage()?;
        self.clients.expire_blocked(&mut self.cx);
        self.peers.expire_problems(now);
        self.cx.journal.retry_full_disk(now)?;
        self.snapshots.expire(now);
        self.ask_peers();
        Ok(())
    }

    /// Lets the service free some deleted rows. The journal need not know of this: after a crash, the service
    /// does it again.
    fn collect_garbage(&mut self) -> Result<(), HostError> {
        self.has_garbage = false;
        if !self.may_store() || !self.cx.journal.has_room_for_garbage() {
            return Ok(());
        }
        match self.cx.machine.collect_garbage(&mut self.cx.observer)? {
            Ok(has_found) => self.has_garbage = has_found,
            Err(interrupted) => return self.roll_back(interrupted),
        }
        if self.has_garbage {
            self.cx.journal.on_garbage(self.cx.now);
        }
        Ok(())
    }

    // ---- time ----

    /// Lets time pass for the timeouts of the service. Time that no step gets only makes a lease longer.
    fn measure_timeouts(&mut self, is_paused: bool) -> Result<(), HostError> {
        let Context { now, machine, journal, .. } = &mut self.cx;
        let elapsed_ms = self.timers.read_clock(*now);
        if is_paused
            || !machine.manager().needs_clock(machine.state())
            || !journal.reserve_for_step(*now, machine.state(), 0)?
        {
            return Ok(());
        }

        // No holder can renew its lease without a majority.
        self.step(NodeInput::Clock(if self.is_isolated() { 0 } else { elapsed_ms }))
    }

    /// Removes some overdue values, if it is time for that.
    fn remove_overdue(&mut self) -> Result<(), HostError> {
        let now = self.cx.now;
        let Some(time_ms) = self.expiry.begin_sweep(&self.cx, &self.peers) else { return Ok(()) };
        let Some(op) = self.next_expiry(time_ms) else { return Ok(()) };
        let bytes = encoding::size::<ErasedService, _>(&op).unwrap_or(0) + EXPIRY_BYTES_EXTRA;
        if !self.may_remove_overdue()
            || !self.cx.journal.reserve_for_step(now, self.cx.machine.state(), bytes)?
        {
            return Ok(());
        }

        let queued = self.cx.journal.queued().len();
        self.step(NodeInput::Expiry(op))?;
        if self.cx.journal.queued().len() == queued {
            return Ok(());
        }

        // Every session that reads here depends on the update from now on, so a crash should not lose it.
        for to in self.cx.machine.manager().membership.members() {
            self.timers.bring_forward(Timer::Gossip { to }, now);
        }
        if self.next_expiry(time_ms).is_some() {
            self.expiry.on_backlog(now);
        }
        Ok(())
    }

    /// Returns whether the member may make an update of its own now.
    fn may_remove_overdue(&self) -> bool {
        self.lifecycle.accepts_updates(self.cx.now)
            && self.handover.is_none()
            && !self.installer.is_installing()
            && !self.installer.suspends_timers()
            && !self.cx.journal.is_behind()
            && !self.expiry.awaits_comparison(&self.cx)
    }

    /// Returns the next removal of overdue values, or notes that there is none.
    fn next_expiry(&mut self, time_ms: u64) -> Option<ErasedOp> {
        match ReplicaManager::next_expiry(self.cx.machine.replica(), time_ms) {
            Ok(Some(op)) => return Some(op),
            Ok(None) => {}
            Err(panic) => self.cx.observer.event(&Event::Panicked(panic)),
        }
        self.expiry.on_swept();
        None
    }

    // ---- the start ----

    /// Queues the heartbeats that are due, and the questions of a replica that starts.
    fn ask_peers(&mut self) {
        let now = self.cx.now;
        let unconfirmed = self.lifecycle.ask(now);
        self.peers.send_heartbeats(
            now,
            &unconfirmed,
            self.cx.machine.replica().replica_ts(),
            &mut self.cx.outbox,
        );
    }

    /// Requests missing updates from all peers, so that the replica catches up sooner.
    fn pull_from_all(&mut self) {
        if !self.lifecycle.awaits_data() {
            self.peers.pull_from_all(
                self.cx.machine.replica().replica_ts(),
                self.cx.outbox.messages_mut(),
            );
        }
    }

    /// Lets further replies and positions name the secret and the timeline that are stored now.
    fn update_issuer(&mut self) {
        self.cx.outbox.set_issuer(self.cx.machine.secret(), self.cx.machine.replica().timeline());
        self.subscribers.set_issuer(self.cx.machine.replica());
    }

    // ---- snapshots ----

    fn install_snapshot(&mut self) -> Result<(), HostError> {
        let progress = self.installer.install(&mut self.cx)?;
        self.on_snapshot_progress(progress);
        Ok(())
    }

    fn on_snapshot_progress(&mut self, progress: SnapshotProgress) {
        let now = self.cx.now;
        match progress {
            SnapshotProgress::Pending => {}
            SnapshotProgress::Unreadable(peer, error) => {
                self.peers.on_unreadable(now, peer, &error)
            }
            SnapshotProgress::Installed { timers } => {
                if let Role::Reader(reader) = &mut self.role {
                    reader.following.on_installed(now);
                }
                if self.audits.divergence().is_some() {
                    self.audits.on_repair(now);
                }

                self.damage = None;
                self.lifecycle.on_data();
                self.follow_group(true);
                self.subscribers
                    .follow(self.cx.machine.manager().rules(), self.cx.machine.replica());
                self.update_issuer();
                self.timers.cancel_all();
                self.timers.start_due(now, timers);
            }
        }
    }

    // ---- send ----

    /// Releases all output. All changes are durable.
    fn send(
        &mut self,
        messages: &mut Vec<(Destination, Message)>,
    ) -> Result<Vec<(Address, Vec<u8>)>, HostError> {
        let now = self.cx.now;
        for (to, message) in messages.drain(..) {
            if self.is_due(to, &message) {
                self.release(to, message);
            }
        }
        // The gossip above can be older than the last discarded records.
        self.cx.machine.discard_digests();
        for (to, reply) in self.clients.take_acknowledged(now, self.cx.machine.state()) {
            self.release(to, reply);
        }
        self.subscribers.set_isolated(self.is_isolated());
        if self.may_publish() {
            let rules = self.cx.machine.manager().rules();
            self.subscribers.publish(
                now,
                rules,
                *self.cx.outbox.codec(),
                self.cx.machine.replica().value(),
            );
        }
        self.subscribers.release(&mut self.cx.outbox, &mut self.cx.observer);
        self.lifecycle.advance(now);
        for (peer, packet) in self.cx.outbox.take_packets() {
            self.release_to_peer(peer, &packet);
        }
        let status_requests = self.clients.take_status_requests();
        if !status_requests.is_empty() {
            let status = Box::new(self.status());
            for (to, round) in status_requests {
                let packet = Packet::Status(round, status.clone());
                self.cx.outbox.release_to_client(to, &packet, &mut self.cx.observer);
            }
        }
        Ok(self.cx.outbox.take_released(&mut self.cx.observer))
    }

    /// Subscribers get nothing from a summary.
    fn may_publish(&self) -> bool {
        !(self.awaits_data() && self.damage.is_some())
    }

    /// Returns whether to send a message of the protocol now. To the protocol, the others are delayed or
    /// lost.
    fn is_due(&mut self, to: Destination, message: &Message) -> bool {
        let now = self.cx.now;
        match (to, message) {
            (_, Message::UpdateReply { id, ts, .. }) => {
                !self.clients.hold_reply(now, *id, ts, self.cx.machine.state())
            }
            (_, message) if !self.lifecycle.may_send(now, message) => false,
            // A full batch causes gossip without the timer.
            (Destination::Replica(peer), Message::Gossip(gossip)) => {
                !(self.peers.is_silent(peer, now) && self.peers.is_throttled(peer, now, &gossip.ts))
            }
            (Destination::Replica(peer), Message::Sequencing(vote)) => {
                self.peers.admit_vote(peer, vote)
            }
            _ => true,
        }
    }

    fn release(&mut self, to: Destination, message: Message) {
        match (to, message) {
            (Destination::Replica(peer), Message::Gossip(gossip)) => {
                // This is a part of a backlog. The next one follows after the turn of the clients.
                if self.peers.release_gossip(&mut self.cx, peer, gossip) == STEP_RECORDS_MAX {
                    self.timers.bring_forward(Timer::Gossip { to: peer }, self.cx.now);
                }
            }
            (Destination::Replica(peer), message)
                if self.peers.address(self.cx.now, peer).is_some() =>
            {
                self.cx.observer.sent(to, &message, 1);
                self.release_to_peer(peer, &Packet::Message(message));
            }
            (Destination::FrontEnd(client), reply)
                if let Some((address, version)) = self.clients.route(client) =>
            {
                self.cx.observer.sent(to, &reply, 1);
                let Context { machine, outbox, observer, .. } = &mut self.cx;
                outbox.release_reply(
                    address,
                    version,
                    &reply,
                    machine.value_ts_for(&reply),
                    observer,
                );
            }
            _ => self.cx.observer.dropped(DropReason::NoAddress),
        }
    }

    fn release_to_peer(&mut self, peer: ReplicaId, packet: &Packet) {
        if let Some(address) = self.peers.address(self.cx.now, peer) {
            let flow = || self.peers.flow(peer, self.cx.machine.replica().replica_ts());
            self.cx.outbox.release_to_peer(peer, address, packet, flow, &mut self.cx.observer);
        }
    }

    /// Returns whether a member has lost contact with a majority, or a reader with all members.
    fn is_isolated(&self) -> bool {
        if let Role::Reader(reader) = &self.role {
            return reader.following.is_lost();
        }
        2 * self.answering_members() <= self.cx.machine.manager().membership.members().count()
    }

    /// Returns how many members have answered in the last seconds, including this one.
    fn answering_members(&self) -> usize {
        let manager = self.cx.machine.manager();
        let answers = |id: &ReplicaId| *id == manager.id || self.peers.answers(*id, self.cx.now);
        manager.membership.members().filter(answers).count()
    }

    /// Returns the origins of which this replica can get no further updates at present.
    fn unreachable_origins(&self) -> Vec<ReplicaId> {
        match &self.role {
            Role::Member(_) => {
                self.peers.unreachable(self.cx.now, self.cx.machine.replica().replica_ts())
            }
            Role::Reader(reader) if reader.following.is_lost() => {
                let members = self.cx.machine.manager().membership.members();
                members.chain([ReplicaId::SEQUENCER]).collect()
            }
            Role::Reader(_) => Vec::new(),
        }
    }

    /// Returns whether a message is an update with dependencies that this replica lacks and cannot get.
    fn has_unreachable_dependency(&self, message: &Message) -> bool {
        let Message::Update(Update { prev, .. }) = message else { return false };
        let replica_ts = self.cx.machine.replica().replica_ts();
        let is_missing = |origin| prev.get(origin) > replica_ts.get(origin);
        !replica_ts.covers(prev) && self.unreachable_origins().into_iter().any(is_missing)
    }

    fn needs_copy(&self) -> bool {
        self.damage.is_some()
            || self.peers.have_trimmed_beyond(self.cx.machine.replica().replica_ts())
    }

    fn cannot_acknowledge(&self) -> bool {
        let needed = usize::from(self.cx.machine.settings().ack_replicas());
        let lacks_peers = needed > 1 && self.answering_members() < needed;
        let is_ending = self.handover.is_some() || self.cx.machine.replica().leave().is_some();
        self.role.is_member() && (lacks_peers || is_ending)
    }

    fn readiness(&self) -> Readiness {
        Readiness::first_of([
            (!self.lifecycle.is_serving() || self.role.is_joining(), Readiness::Recovering),
            (self.audits.is_outvoted(), Readiness::Diverged),
            (self.cx.journal.is_disk_full(), Readiness::Full),
            (self.needs_copy(), Readiness::Behind),
            (self.cannot_acknowledge(), Readiness::ReadOnly),
        ])
    }

    /// Returns the earliest time at which any part has work to do.
    fn next_deadline(&self) -> Duration {
        let now = self.cx.now;
        let is_busy = self.cx.journal.is_checkpoint_running()
            || self.snapshots.is_busy()
            || self.audits.is_busy();
        let deadlines = [
            is_busy.then_some(now + BACKGROUND_POLL_INTERVAL),
            (!self.deferred.is_empty() && !self.cx.journal.is_behind()).then_some(now),
            self.has_garbage.then_some(now),
            self.retention.deadline().map(|at| at.max(now)),
            self.installer.deadline(),
            self.timers.deadline(),
            self.linger.map(|linger| linger.deadline(now, self.cx.machine.state())),
            self.state()
                .sequencer
                .stopwatch
                .is_some()
                .then(|| self.timers.clock_deadline().max(now)),
            self.expiry.deadline(),
            self.peers.deadline(),
            self.role.deadline(&self.cx, &self.installer),
            self.lifecycle.deadline(),
            self.handover.as_ref().and_then(Handover::deadline),
            if self.may_publish() { self.subscribers.deadline(now) } else { None },
            self.audits.deadline(),
        ];
        deadlines.into_iter().flatten().min().unwrap_or(now + self.timers.gossip_interval())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        host::fixtures::total,
        wire::{InstanceId, Pace, ReaderPoll, Rejection},
    };
    use chinwag_proto::ClientId;
    use fixtures::{MEMBERS, MS, PEER, SECOND, TestStorage, address, config, update};

    #[test]
    fn refusal_has_a_reply_and_a_metric() {
        let codec = config().codec;
        let observer = Counters::default();
        let mut host: Host =
            Host::open(config(), TestStorage::default(), observer, Duration::ZERO).unwrap();
        host.storage_mut::<TestStorage>().is_full = true;
        let id = update(1, 1).id;
        let bytes = codec
            .encode(Sender::FrontEnd(id.client), &Packet::Message(Message::Update(update(1, 1))));

        let output = host
            .handle(MS, Input::Message { from: address(9).into(), bytes: &bytes.unwrap() })
            .unwrap();

        let reply = Packet::Message(Message::Refused { id, reason: Refusal::DiskFull });
        assert_eq!(codec.decode(&output.messages[0].1).unwrap().1, reply);
        assert_eq!(host.observer::<Counters>().dropped[&DropReason::DiskFull], 1);
    }

    fn open(config: HostConfig, storage: TestStorage) -> Host {
        Host::open(config, storage, (), Duration::ZERO).unwrap()
    }

    fn deliver(host: &mut Host, sender: Sender, packet: &Packet) -> Result<Output, HostError> {
        let bytes = config().codec.encode(sender, packet).unwrap();
        host.handle(MS, Input::Message { from: address(1).into(), bytes: &bytes })
    }

    #[test]
    fn updates_wait_for_a_slow_checkpoint_but_queries_do_not() {
        let mut host =
            open(HostConfig { checkpoint_bytes_min: 1, ..config() }, TestStorage::default());
        host.storage_mut::<TestStorage>().is_slow = true;
        let mut replies = |message| {
            deliver(&mut host, Sender::FrontEnd(ClientId(1)), &Packet::Message(message))
                .unwrap()
                .messages
                .len()
        };
        let id = |number| RequestId::in_model(1, number);
        let updates =
            (0..3).map(|number| Message::Update(Update { id: id(number), ..update(1, 0) }));

        let of_updates: Vec<_> = updates.map(&mut replies).collect();
        let of_query = replies(Message::Query { id: id(3), prev: MEMBERS.zero(), query: total() });
        host.handle(Duration::ZERO, Input::Tick).unwrap();
        host.storage_mut::<TestStorage>().is_slow = false;
        let wake_at = host.commit(MS).unwrap().wake_at;
        let later = host.handle(MS, Input::Tick).unwrap().messages;

        assert_eq!((of_updates, of_query, wake_at), (vec![1, 1, 0], 1, MS));
        assert!(later.iter().any(|(to, _)| *to == address(1).into()));
        assert_eq!(host.status().value_ts.get(ReplicaId(0)), 3);
    }

    #[test]
    fn only_a_batch_with_changes_collects_many_replies() {
        let mut host = open(config(), TestStorage::default());
        host.commit(MS).unwrap();
        let mut is_full_after = |packet: &Packet| {
            let bytes = config().codec.encode(Sender::FrontEnd(ClientId(1)), packet).unwrap();
            host.handle_input(MS, Input::Message { from: address(9).into(), bytes: &bytes })
                .unwrap();
            host.has_full_batch()
        };
        let query = Message::Query { id: update(1, 0).id, prev: MEMBERS.zero(), query: total() };
        let reads =
            [Packet::Message(query), Packet::StatusRequest { round: 0, hurries_gossip: false }];

        let replies = (1..BATCH_INPUTS_MAX).find(|count| is_full_after(&reads[count % 2]));
        let is_full_with_update = is_full_after(&Packet::Message(Message::Update(update(1, 0))));

        assert_eq!((replies, is_full_with_update), (Some(READ_BATCH_REPLIES_MAX), false));
    }

    #[test]
    fn new_member_no_longer_counts_as_a_reader() {
        let mut host = open(config(), TestStorage::default());
        host.commit(MS).unwrap();
        let progress = chinwag_proto::ReaderProgress {
            replica_ts: MEMBERS.zero(),
            discarded: MEMBERS.zero(),
            epoch: 0,
            timeline: Default::default(),
        };
        let poll = Packet::ReaderPoll(ReaderPoll { progress, pace: Pace::Round });
        let heartbeat = Packet::Heartbeat { replica_ts: MEMBERS.zero(), sent_at: Duration::ZERO };

        let readers = [(ReplicaId::READER, poll), (PEER, heartbeat)].map(|(sender, packet)| {
            deliver(&mut host, Sender::Replica(sender), &packet).unwrap();
            host.description().readers
        });

        assert_eq!(readers, [vec![address(1)], vec![]]);
    }

    #[test]
    fn idle_replica_writes_its_changed_rows_once() {
        let mut host = open(config(), TestStorage::default());
        let update = Packet::Message(Message::Update(update(1, 0)));
        deliver(&mut host, Sender::FrontEnd(ClientId(1)), &update).unwrap();

        let batches = [CHECKPOINT_WHEN_IDLE_FOR, CHECKPOINT_WHEN_IDLE_FOR + MS].map(|now| {
            host.commit(now).unwrap();
            host.storage_mut::<TestStorage>().load().unwrap().batches.len()
        });

        assert_eq!(batches, [1, 0]);
    }

    /// Tells the process `to` of a timeline with this start. Returns whether the host ends.
    fn ends_for_timeline(host: &mut Host, now: Duration, to: InstanceId, start: u64) -> bool {
        let mut group = Box::new(Group::founding(MEMBERS, &[]));
        group.timelines.current.start = start;
        let bytes = config().codec.encode(Sender::Replica(PEER), &Packet::Superseded { to, group });
        host.handle(now, Input::Message { from: address(2).into(), bytes: &bytes.unwrap() })
            .is_err()
    }

    /// Lets time pass until the peer counts as lost, and returns this time.
    fn lose_peer(host: &mut Host) -> Duration {
        while !host.is_isolated() {
            host.handle(host.cx.now + SECOND, Input::Tick).unwrap();
        }
        host.cx.now
    }

    /// A late notice can be from a timeline that the operator has given up since.
    #[test]
    fn only_a_later_timeline_ends_the_process_that_it_has_heard() {
        let mut host = open(config(), TestStorage::default());
        let own = host.cx.outbox.codec().instance;
        let earlier = InstanceId { directory: 7, process: 1 };
        let now = lose_peer(&mut host);

        let stops = [(earlier, 1_000), (own, 0), (own, 1_000)]
            .map(|(to, start)| ends_for_timeline(&mut host, now, to, start));

        assert_eq!(stops, [false, false, true]);
    }

    #[test]
    fn timeline_that_a_majority_has_outlived_stays_refused() {
        let mut host = open(config(), TestStorage::default());
        let own = host.cx.outbox.codec().instance;
        assert!(!ends_for_timeline(&mut host, Duration::ZERO, own, 1_000));
        let heartbeat = Packet::Heartbeat { replica_ts: MEMBERS.zero(), sent_at: Duration::ZERO };
        let bytes = config().codec.encode(Sender::Replica(PEER), &heartbeat).unwrap();
        host.handle(6 * SECOND, Input::Message { from: address(1).into(), bytes: &bytes }).unwrap();
        let now = lose_peer(&mut host);

        let stops = [1_000, 2_000].map(|start| ends_for_timeline(&mut host, now, own, start));

        assert_eq!(stops, [false, true]);
        assert_eq!(host.status().conflicts, [(PEER, crate::wire::Conflict::OtherTimeline)]);
    }

    #[test]
    fn last_packet_of_a_stopped_peer_shows_no_majority() {
        let mut host = open(config(), TestStorage::default());
        let own = host.cx.outbox.codec().instance;
        assert!(!ends_for_timeline(&mut host, Duration::ZERO, own, 1_000));
        let heartbeat = Packet::Heartbeat { replica_ts: MEMBERS.zero(), sent_at: Duration::ZERO };
        deliver(&mut host, Sender::Replica(PEER), &heartbeat).unwrap();

        let now = lose_peer(&mut host);

        assert!(ends_for_timeline(&mut host, now, own, 1_000));
    }

    #[test]
    fn report_for_another_member_stops_nobody() {
        let secret = chinwag_proto::ClusterSecret::new([7; 24]);
        let codec = crate::wire::Codec { secret: Some(secret), ..config().codec };
        let mut host = open(config(), TestStorage::default());
        host.cx.outbox.set_issuer(Some(secret), codec.timeline);
        let report = Packet::HeartbeatReply(crate::wire::PeerReport {
            clock: None,
            has_majority: true,
            replica_ts: MEMBERS.zero().with(PEER, 1),
            digests: Vec::new(),
            promises: Default::default(),
            moved: Vec::new(),
            overdue: Vec::new(),
        });
        let flow = host.peers.flow(PEER, &MEMBERS.zero());

        let stops = [2, 0].map(|to| {
            let bytes =
                codec.encode_for_peer(PEER, ReplicaId(to), &report, || flow.clone(), Vec::new());
            host.handle(MS, Input::Message { from: address(1).into(), bytes: &bytes.unwrap() })
                .is_err()
        });

        assert_eq!(stops, [false, true]);
    }

    #[test]
    fn rejection_counts_only_for_the_process_that_it_names() {
        let mut host = open(config(), TestStorage::default());
        host.peers = Peers::new(&config(), 1, Duration::ZERO);
        let earlier = InstanceId { directory: 7, process: 1 };
        let reason = Rejection::SecondProcess;

        let stops = [earlier, host.cx.outbox.codec().instance].map(|to| {
            let rejected = Packet::Rejected { to, reason, other: None };
            deliver(&mut host, Sender::Replica(PEER), &rejected).is_err()
        });

        assert_eq!(stops, [false, true]);
    }
}
