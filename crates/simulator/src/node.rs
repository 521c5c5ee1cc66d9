//! A machine of a run: the deployed host, its disk, its clock, and its waiting messages.

use crate::{
    cluster::{machine_of, node_address},
    disk::{SharedCell, SimDisk, SimStorage, Written},
    ledger::POISON,
    mutations::{ClientMutation, HostMutation, Mutation},
    outcome::Feature,
    random::Random,
};
use chinwag_node::{
    config::{Config, ReplicaConfig},
    host::{Applicant, DropReason, Host, HostConfig, HostError, Observer, conversion},
    protocol::{Event, Message, Replica, ServiceTable},
    storage::{FileStorage, Identity, create_on},
    transport::Address,
    wire::{ClusterId, Codec, Divergence, LostPeer, Schema},
};
use chinwag_proto::{
    ClusterSecret, Destination, Group, KeyId, Member, MemberName, Membership, ReplicaId,
    ReplicaManager, Sender,
};
use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    num::NonZeroU64,
    path::PathBuf,
    time::Duration,
};

/// The journal grows by this many bytes at a time. The number is small, so that runs often reach the end of
/// the reserved space.
pub const EXTENT: usize = 2_048;

/// A checkpoint begins after batches of this size, in bytes, so that most runs read rows from their disks.
const CHECKPOINT_BYTES: usize = 1_024;

/// Messages that can wait for a replica. The others are lost, as in the queue of the transport.
pub const INBOX_MAX: usize = 256;

/// The name of heartbeats in the metrics.
const HEARTBEAT: &str = "recovering";

/// The messages of a host since the last check.
#[derive(Clone, Debug, Default)]
pub struct Messages {
    /// Messages that its handlers received.
    pub received: Vec<(Sender, Message)>,
    /// Messages that the replica sent.
    pub sent: Vec<(Destination, Message)>,
    /// The number of messages that it dropped because they were unreadable.
    pub unreadable: u64,
    /// The features that it used.
    pub features: Vec<Feature>,
    /// The first panic of its service that no fault of the plan has caused.
    pub panic: Option<String>,
    /// The peers with which audits have compared its value.
    pub compared: Vec<ReplicaId>,
}

/// An observer that notes the messages of a host.
#[derive(Clone, Debug)]
pub struct MessageObserver(pub SharedCell<Messages>);

impl Observer for MessageObserver {
    fn received(&mut self, from: Sender, message: &Message) {
        self.0.lock().received.push((from, message.clone()));
    }

    fn packet_received(&mut self, kind: &'static str, _bytes: usize) {
        if kind == HEARTBEAT {
            self.0.lock().features.push(Feature::Heartbeat);
        }
    }

    fn peers_lost(&mut self, peers: &[LostPeer]) {
        if !peers.is_empty() {
            self.0.lock().features.push(Feature::LostPeer);
        }
    }

    fn dropped(&mut self, reason: DropReason) {
        if let DropReason::Undecodable(_) = reason {
            self.0.lock().unreadable += 1;
        }
    }

    fn event(&mut self, event: &Event) {
        let Event::Panicked(panic) = event else { return };
        let mut messages = self.0.lock();
        messages.features.push(Feature::Panic);
        if !panic.to_string().contains(POISON) {
            messages.panic.get_or_insert(panic.to_string());
        }
    }

    fn audited(&mut self, peers: &[ReplicaId], _: Option<&Divergence>) {
        self.0.lock().compared.extend(peers);
    }

    fn sent(&mut self, to: Destination, message: &Message, _messages: usize) {
        self.0.lock().sent.push((to, message.clone()));
    }
}

/// The settings that all hosts of a run share.
#[derive(Clone, Copy, Debug)]
pub struct ClusterConfig {
    /// The service of the clients, and of the replicas before an upgrade.
    pub service: &'static ServiceTable,
    /// The members of the cluster at the beginning.
    pub membership: Membership,
    /// The number of replicas that must hold an update before its client gets the reply.
    pub ack_replicas: u16,
    /// Gossip is also sent after this many updates.
    pub batch: u32,
    /// The largest number of records in a fragment of gossip. If zero, as many as fit.
    pub fragment: usize,
    /// The seeded bug, if any.
    pub mutation: Option<Mutation>,
    /// `None` turns audits, trimming and periods off, for the checkers that know no group records.
    pub maintenance: Option<Maintenance>,
    /// Changes the settings of each host that starts, in ways that a plan cannot express.
    pub adjust: fn(&mut HostConfig),
}

/// The settings for the work that members do without a request.
#[derive(Clone, Copy, Debug)]
pub struct Maintenance {
    /// The interval of audits, in seconds. If zero, there are none.
    pub audit_s: u32,
    /// The number of records that members keep for an absent one. With a number, periods last a second.
    pub backlog: Option<NonZeroU64>,
}

impl ClusterConfig {
    /// Returns the seeded bug of the clients' sessions, if any.
    pub fn client_mutation(&self) -> Option<ClientMutation> {
        if let Some(Mutation::Client(mutation)) = self.mutation { Some(mutation) } else { None }
    }

    /// Returns the codec of the cluster.
    pub fn codec(&self) -> Codec {
        let membership = self.membership;
        let codec = Codec::new(ClusterId::of("simulated", "any"), membership, self.service);
        if self.fragment == 0 { codec } else { codec.with_records_max(self.fragment) }
    }

    /// Returns the group with which the cluster begins.
    pub fn founding_group(&self) -> Group {
        let Config { replicas, replica, .. } = self.config(ReplicaId(0));
        let settings = replica.expect("it is the file of a replica").shared_settings();
        let mut group = Group { settings, ..Group::founding(self.membership, &replicas) };
        for (member, directory) in group.entries.iter_mut().zip(1..) {
            member.directory = directory;
        }
        group
    }

    /// Returns the disk of a member as `chinwag init` leaves it. Each `secret` makes another cluster.
    pub fn first_disk(&self, id: ReplicaId, secret: u8) -> SimDisk {
        let identity = self.identity_of(self.service, id);
        let group = self.founding_group();
        let number = group.entries[id.index()].directory.into();
        let secret = ClusterSecret::new([secret; 24]);
        let disk = create_on(self.service, SimDisk::default(), &identity, number, &group, secret);
        let mutation =
            if let Some(Mutation::Disk(mutation)) = self.mutation { Some(mutation) } else { None };
        SimDisk { mutation, ..disk.expect("the disk has no faults yet") }
    }

    /// Returns the identity in the data directory of a replica.
    pub fn identity(&self, replica: ReplicaId) -> Identity {
        let cluster = "simulated".to_owned();
        let service = "any".to_owned();
        let cluster_id = self.codec().cluster;
        Identity { cluster, service, cluster_id, replica, types: Schema::default() }
    }

    /// Returns the identity with the types of a service.
    pub fn identity_of(&self, service: &ServiceTable, replica: ReplicaId) -> Identity {
        Identity { types: Schema::of_table(service), ..self.identity(replica) }
    }

    /// Returns the configuration file of a replica.
    pub fn config(&self, id: ReplicaId) -> Config {
        let membership = self.membership;
        let mut replica = ReplicaConfig::new(id.0, PathBuf::new());
        replica.gossip_batch = self.batch;
        replica.audit_interval_s = self.maintenance.map_or(0, |with| with.audit_s);
        replica.backlog_records_max = self.maintenance.and_then(|with| with.backlog);
        if replica.backlog_records_max.is_some() {
            replica.retry_window_s = NonZeroU64::new(1);
            replica.period_updates_min = NonZeroU64::new(2);
        }
        replica.durability.ack_replicas = Some(self.ack_replicas);
        Config {
            readers: Vec::new(),
            cluster: "simulated".into(),
            service: "any".into(),
            replicas: membership.places().map(|id| node_address(id).to_string()).collect(),
            group: None,
            key_file: None,
            value_bytes_max: None,
            described_by: None,
            network: None,
            members_file: None,
            congestion_control: None,
            replica: Some(replica),
            client: Default::default(),
        }
    }

    /// Derives the settings of a host as the program does, and then adds the seeded bug. The time of a start
    /// is unique, so it serves as the random number of the process.
    fn host_config(&self, service: &'static ServiceTable, id: ReplicaId, now: u64) -> HostConfig {
        let mut config = HostConfig::of(&self.config(id), service, (now ^ (now >> 16)) as u16);
        config.checkpoint_bytes_min = CHECKPOINT_BYTES;
        config.has_retention = self.maintenance.is_some();
        if self.fragment > 0 {
            config.codec = config.codec.with_records_max(self.fragment);
        }
        match self.mutation {
            Some(Mutation::Protocol(variant)) => {
                config.manager = config.manager.with_rules(variant.rules)
            }
            Some(Mutation::Host(HostMutation::NoGracePeriod)) => config.grace = Duration::ZERO,
            _ => {}
        }
        config
    }
}

/// The reason why a running replica is not checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suspect {
    /// The disk was replaced by another one.
    Swapped,
    /// The disk lost data that was reported as synced, and a peer knows of this data.
    FalseSync,
}

/// A machine with a fixed address. It runs a member or a reader, or is off.
pub struct Node {
    /// The number of the machine, which is also that of its replica if this is a founding member.
    pub id: ReplicaId,
    /// The member that its data directory belongs to. `None` for a reader.
    pub name: Option<MemberName>,
    /// The number of its data directory in group records.
    pub directory: u32,
    /// The key that ends with the removal of its member. With `None`, it has the operator's key.
    pub key: Option<KeyId>,
    /// The request of a reader that wants to become a member.
    pub applicant: Option<Applicant>,
    /// The addresses at which a member that has moved looks for its peers.
    pub hints: Vec<SocketAddr>,
    /// Whether the process runs, or restarts by itself.
    pub is_on: bool,
    /// The error with which the process has ended, until the operator starts it again.
    pub error: Option<HostError>,
    /// The member of an interrupted promotion. The disk tells whether that has taken effect.
    promoted: Option<MemberName>,
    /// The members whose addresses the host has got.
    pub(crate) known_members: Vec<Member>,
    /// The host, while it is running.
    pub host: Option<Host>,
    /// The disk, while the host is not running.
    pub disk: Option<SimDisk>,
    /// The replica's own disk, while it runs with another one.
    pub own_disk: Option<SimDisk>,
    /// A saved copy of the disk.
    pub backup: Option<SimDisk>,
    /// The messages of the host.
    pub messages: SharedCell<Messages>,
    /// How often audits have compared its value with that of each peer.
    pub comparisons: BTreeMap<ReplicaId, u32>,
    /// The changes that the host has written.
    pub written: Written,
    /// Messages that wait for the next step.
    pub inbox: VecDeque<(Address, Vec<u8>)>,
    /// The reason why it must refuse to serve when it hears from its peers, if there is one.
    pub suspect: Option<Suspect>,
    /// The time of the next step on the clock of the run. `None` if no step is scheduled.
    pub due: Option<u64>,
    /// The replica does nothing before this time.
    pub idle_until: u64,
    /// The duration of each step, and the time until which it applies.
    pub slow: (u64, u64),
    /// Whether the host may stop with an error, because a power loss or a failed sync was scheduled.
    pub may_stop: bool,
    /// The time until the next restart.
    pub down_ms: u64,
    /// After the next start, power is lost at this step of the disk.
    pub start_fails: Option<u64>,
    /// Whether the replica has run before.
    pub was_up: bool,
    /// The version of the service in its program.
    pub service: &'static ServiceTable,
    /// The error of its time of day, in milliseconds.
    pub clock_error_ms: i64,
    clock: Clock,
}

/// The clock of a replica: its reading at a moment of the run, and its speed.
#[derive(Clone, Copy, Debug)]
struct Clock {
    at: u64,
    shows: u64,
    permille: u64,
}

impl Node {
    /// Creates a machine that is off, and has no disk.
    pub fn new(id: ReplicaId, service: &'static ServiceTable) -> Self {
        Self {
            id,
            name: None,
            directory: 0,
            key: None,
            applicant: None,
            hints: Vec::new(),
            is_on: false,
            error: None,
            promoted: None,
            known_members: Vec::new(),
            host: None,
            disk: None,
            own_disk: None,
            backup: None,
            messages: SharedCell::default(),
            comparisons: BTreeMap::new(),
            written: SharedCell::default(),
            inbox: VecDeque::new(),
            suspect: None,
            due: None,
            idle_until: 0,
            slow: (0, 0),
            may_stop: false,
            down_ms: 0,
            start_fails: None,
            was_up: false,
            service,
            clock_error_ms: 0,
            clock: Clock { at: 0, shows: 0, permille: 1_000 },
        }
    }

    /// Creates the machine of a founding member.
    pub fn founder(id: ReplicaId, service: &'static ServiceTable) -> Self {
        Self {
            name: Some(MemberName { id, generation: 0 }),
            directory: u32::from(id.0) + 1,
            ..Self::new(id, service)
        }
    }

    /// Returns the replica, while the host runs.
    pub fn replica(&self) -> Option<&Replica> {
        self.host.as_ref().map(|host| &host.state().replica)
    }

    /// Returns the name that its data directory has in a group, if it is a member there.
    pub fn name_in(&self, group: &Group) -> Option<MemberName> {
        let name = group.owner_of(self.directory)?;
        (self.host.is_some() || self.disk.is_some()).then_some(name)
    }

    /// Returns whether a member has no value, because its data are damaged.
    pub fn has_only_summary(&self) -> bool {
        self.name.is_some() && self.host.as_ref().is_some_and(Host::awaits_data)
    }

    /// Returns whether the process waits to become a member.
    pub fn is_applying(&self) -> bool {
        self.is_on && self.applicant.is_some() && self.name.is_none()
    }

    /// Returns the constants of its replica.
    pub fn manager(&self, cluster: &ClusterConfig) -> ReplicaManager {
        cluster.host_config(self.service, self.entry(), 0).manager
    }

    /// Opens the host on this disk, as the program does. `first` is given only for a new reader. A reader
    /// begins with the members in `group`.
    pub fn open(
        &mut self,
        cluster: &ClusterConfig,
        disk: SimDisk,
        first: Option<u64>,
        now: u64,
        group: &Group,
    ) -> Result<(), HostError> {
        self.messages = SharedCell::default();
        self.written = SharedCell::default();
        self.inbox.clear();
        self.due = None;
        self.slow = (0, 0);
        self.may_stop = disk.disk.fails_at.is_some();
        // Each process has its own monotonic clock, which begins at zero.
        self.clock = Clock { at: now, shows: 0, permille: self.clock.permille };
        if let Some(name) = self.promoted.take() {
            let is_member = |service| belongs_to(&disk, &cluster.identity_of(service, name.id));
            self.name = (is_member(cluster.service) || is_member(self.service)).then_some(name);
        }
        let disk = if first.is_none() { self.convert_directory(cluster, disk)? } else { disk };
        let identity = cluster.identity_of(self.service, self.entry());
        let file = FileStorage::on(disk, &identity, first)?.with_extent(EXTENT);
        let mutation = if let Some(Mutation::Storage(mutation)) = cluster.mutation {
            Some(mutation)
        } else {
            None
        };
        let storage = SimStorage {
            file,
            mutation,
            me: (self.entry(), cluster.membership),
            written: self.written.clone(),
            late: None,
            random: Random::of(&[now, self.id.0.into()]),
            polls_left: 0,
            service: self.service,
        };
        let observer = MessageObserver(self.messages.clone());
        let mut config = cluster.host_config(self.service, self.entry(), now);
        if self.name.is_none() {
            let members: Vec<_> = group.members().map(|(name, _)| name.id).collect();
            config.first_source = Random::of(&[now]).pick(&members);
            config.first_group = Some(group.clone());
            config.applicant = self.applicant.clone();
        }
        config.address = Some(node_address(self.id).to_string());
        config.key = self.key;
        (cluster.adjust)(&mut config);
        let mut host =
            crate::damage::as_host(|| Host::open(config, storage, observer, self.time(now)))?;
        host.set_hints(self.hints.clone());
        self.known_members.clear();
        update_addresses(&mut host, &mut self.known_members);
        self.host = Some(host);
        Ok(())
    }

    /// Turns the data directory of a reader into that of the member `name`.
    pub(crate) fn promote(
        &mut self,
        cluster: &ClusterConfig,
        disk: SimDisk,
        name: MemberName,
    ) -> Result<SimDisk, HostError> {
        self.promoted = Some(name);
        let identity = |id| cluster.identity_of(self.service, id);
        let storage = FileStorage::on(disk, &identity(self.entry()), None)?.with_extent(EXTENT);
        let manager = self.manager(cluster);
        conversion::promote_in(self.service, storage, &manager, name, &identity(name.id))
    }

    /// Returns the number of its replica in the group.
    pub fn entry(&self) -> ReplicaId {
        self.name.map_or(ReplicaId::READER, |name| name.id)
    }

    /// Migrates the data if they belong to the earlier version. The program does so at each start.
    fn convert_directory(
        &self,
        cluster: &ClusterConfig,
        disk: SimDisk,
    ) -> Result<SimDisk, HostError> {
        let earlier = cluster.identity_of(cluster.service, self.entry());
        let next = cluster.identity_of(self.service, self.entry());
        if next == earlier || !belongs_to(&disk, &earlier) {
            return Ok(disk);
        }
        let manager = self.manager(cluster);
        self.messages.lock().features.push(Feature::Migration);
        let storage = FileStorage::on(disk, &earlier, None)?.with_extent(EXTENT);
        conversion::migrate_in(self.service, storage, &manager, &next)
    }

    /// Returns its time of day, in milliseconds since 1970. Clients have none, so theirs is far behind.
    pub fn time_of_day_ms(&self, now: u64) -> u64 {
        (1_000_000_000_000 + now / 1_000).saturating_add_signed(self.clock_error_ms)
    }

    /// Returns the reading of its clock.
    pub fn time(&self, now: u64) -> Duration {
        let Clock { at, shows, permille } = self.clock;
        Duration::from_micros(shows + (now - at) * permille / 1_000)
    }

    /// Returns the time of the run at which the clock will show `time`.
    pub fn moment(&self, now: u64, time: Duration) -> u64 {
        let wait = time.saturating_sub(self.time(now)).as_micros() as u64;
        now + (wait * 1_000).div_ceil(self.clock.permille)
    }

    /// Moves the clock forward.
    pub fn jump(&mut self, now: u64, micros: u64) {
        let shows = self.time(now).as_micros() as u64 + micros;
        self.clock = Clock { at: now, shows, ..self.clock };
    }

    /// Changes the speed of the clock.
    pub fn drift(&mut self, now: u64, permille: u64) {
        self.jump(now, 0);
        self.clock.permille = permille;
    }

    /// Returns the disk of a running host.
    pub fn disk(&mut self) -> Option<&mut SimDisk> {
        self.host.as_mut().map(|host| host.storage_mut::<SimStorage>().file.disk())
    }
}

/// Passes the addresses of all members to the host after each change of its group, as the server does.
pub(crate) fn update_addresses(host: &mut Host, known: &mut Vec<Member>) {
    if *known == host.group().entries {
        return;
    }
    let group = host.group().clone();
    for (name, member) in group.members() {
        host.set_peer(name.id, node_address(machine_of(member)));
    }
    *known = group.entries;
}

fn belongs_to(disk: &SimDisk, identity: &Identity) -> bool {
    let mut copy = SimDisk { left: None, ..disk.clone() };
    copy.disk.fails_at = None;
    FileStorage::on(copy, identity, None).is_ok()
}
