//! A simulated machine with its disk, its clock and its inbox, and the settings that all machines share.
//!
//! A machine runs a *host*, the production code around one replica. The replica is either a member of the
//! cluster or a read replica. A new member starts as a read replica, and is *promoted* when it has joined.
//!
//! [`Node`] is the machine, and [`ClusterConfig`] has the shared settings. [`disk`] simulates the disk, and
//! [`damage`] its corruption.

pub mod damage;
pub mod disk;

use crate::{
    cluster::{first_tries::FirstTry, machine_of, node_address},
    end_to_end::ledger::POISON,
    machine::disk::{SharedCell, SimDisk, SimStorage, Written},
    outcome::Feature,
    random::Random,
    seeded_bugs::{HostBug, SessionBug, SimulatedBug},
};
use chinwag_node::{
    config::{Config, ReplicaConfig},
    protocol::{DurableState, Event, Message, ServiceVTable},
    replica::{Applicant, DropReason, Host, HostConfig, HostError, Observer, conversion},
    storage::{FileStorage, Identity, create_on},
    transport::{DelayMeter, Queued},
    wire::{ClusterId, Codec, Divergence, LostPeer, Schema},
};
use chinwag_proto::{
    Destination, Sender,
    causal::ReplicaId,
    membership::{ClusterSecret, Configuration, KeyId, Member, MemberName, Membership},
    node::ReplicaNode,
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

/// The journal size in bytes that triggers a checkpoint. It is small, so that most runs read rows back from
/// their disks.
const CHECKPOINT_BYTES: usize = 1_024;

/// How many messages can wait for a replica. Further ones are dropped, as in the real transport.
pub const INBOX_MAX: usize = 256;

/// The wall-clock time of replicas at the start of a run, in milliseconds since 1970.
const START_TIME_MS: u64 = 1_000_000_000_000;

/// The name of heartbeats in the metrics.
const HEARTBEAT: &str = "heartbeat";

/// The messages of a host since the last check.
#[derive(Clone, Debug, Default)]
pub struct Messages {
    /// Messages that its handlers received.
    pub received: Vec<(Sender, Message)>,
    /// Messages that the replica sent.
    pub sent: Vec<(Destination, Message)>,
    /// The number of packets of any kind that it handled.
    pub handled: u64,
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
        self.0.lock().handled += 1;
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

    fn claimed_lead(&mut self) {
        self.0.lock().features.push(Feature::LeaderMove);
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
    pub service: &'static ServiceVTable,
    /// The members of the cluster at the beginning.
    pub membership: Membership,
    /// The number of replicas that must hold an update before its client gets the reply.
    pub ack_replicas: u16,
    /// Gossip is also sent after this many updates.
    pub batch: u32,
    /// The largest number of records in a fragment of gossip. If zero, as many as fit.
    pub fragment: usize,
    /// See [`HostConfig::lead_score`]. If zero, that of a real server.
    pub lead_score: usize,
    /// The seeded bug, if any.
    pub bug: Option<SimulatedBug>,
    /// The background work of members. It is `None` in ordinary runs, because their checker cannot
    /// follow changes of the configuration.
    pub maintenance: Option<Maintenance>,
    /// Changes the settings of each host that starts, in ways that a plan cannot express.
    pub adjust: fn(&mut HostConfig),
}

/// The settings for the work that members do without a request.
#[derive(Clone, Copy, Debug)]
pub struct Maintenance {
    /// The interval of audits, in which members compare their values, in seconds. Zero turns them off.
    pub audit_s: u32,
    /// How many records members keep for an absent member. If this is set, the retry window, after which
    /// request identifiers can expire, also shrinks to `retry_window_s`.
    pub backlog: Option<NonZeroU64>,
    /// The short retry window, in seconds. It must outlast a renewal, or the cluster would do nothing else:
    /// with periods of two updates, the renewals themselves end the next period.
    pub retry_window_s: u64,
}

impl ClusterConfig {
    /// Returns the seeded bug of the clients' sessions, if any.
    pub fn client_bug(&self) -> Option<SessionBug> {
        if let Some(SimulatedBug::Client(bug)) = self.bug { Some(bug) } else { None }
    }

    /// Returns the codec of the cluster.
    pub fn codec(&self) -> Codec {
        let membership = self.membership;
        let codec = Codec::new(ClusterId::new("simulated", "any"), membership, self.service);
        if self.fragment == 0 { codec } else { codec.with_records_max(self.fragment) }
    }

    /// Returns the configuration with which the cluster begins.
    pub fn founding_configuration(&self) -> Configuration {
        let Config { replicas, replica, .. } = self.config(ReplicaId(0));
        let settings = replica.expect("it is the file of a replica").shared_settings();
        let mut configuration =
            Configuration { settings, ..Configuration::founding(self.membership, &replicas) };
        for (member, directory) in configuration.entries.iter_mut().zip(1..) {
            member.directory = directory;
        }
        configuration
    }

    /// Returns the disk of a member as `chinwag init` leaves it. Disks with different values of `secret`
    /// belong to different clusters.
    pub fn first_disk(&self, id: ReplicaId, secret: u8) -> SimDisk {
        let identity = self.identity_of(self.service, id);
        let configuration = self.founding_configuration();
        let number = configuration.entries[id.index()].directory.into();
        let secret = ClusterSecret::new([secret; 24]);
        let disk =
            create_on(self.service, SimDisk::default(), &identity, number, &configuration, secret);
        let bug = if let Some(SimulatedBug::Disk(bug)) = self.bug { Some(bug) } else { None };
        SimDisk { bug, ..disk.expect("the disk has no faults yet") }
    }

    /// Returns the identity in the data directory of a replica.
    pub fn identity(&self, replica: ReplicaId) -> Identity {
        let cluster = "simulated".to_owned();
        let service = "any".to_owned();
        let cluster_id = self.codec().cluster;
        Identity { cluster, service, cluster_id, replica, types: Schema::default() }
    }

    /// Returns [`ClusterConfig::identity`] with the schema of this service added.
    pub fn identity_of(&self, service: &ServiceVTable, replica: ReplicaId) -> Identity {
        Identity { types: Schema::from_vtable(service), ..self.identity(replica) }
    }

    /// Returns the config file of a replica.
    pub fn config(&self, id: ReplicaId) -> Config {
        let membership = self.membership;
        let mut replica = ReplicaConfig::new(id.0, PathBuf::new());
        replica.gossip_batch = self.batch;
        replica.audit_interval_s = self.maintenance.map_or(0, |maintenance| maintenance.audit_s);
        replica.backlog_records_max = self.maintenance.and_then(|maintenance| maintenance.backlog);
        if let Some(Maintenance { backlog: Some(_), retry_window_s, .. }) = self.maintenance {
            replica.retry_window_s = NonZeroU64::new(retry_window_s);
            replica.period_updates_min = NonZeroU64::new(2);
        }
        replica.durability.ack_replicas = Some(self.ack_replicas);

        Config {
            read_replicas: Vec::new(),
            cluster: "simulated".into(),
            service: "any".into(),
            replicas: membership.entries().map(|id| node_address(id).to_string()).collect(),
            configuration: None,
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

    /// Derives the settings of a host as the real server does, and then adds the seeded bug. The start time
    /// `now` stands in for the random number that tells the processes of a replica apart.
    fn host_config(&self, service: &'static ServiceVTable, id: ReplicaId, now: u64) -> HostConfig {
        let mut config =
            HostConfig::from_config(&self.config(id), service, (now ^ (now >> 16)) as u16);
        config.checkpoint_bytes_min = CHECKPOINT_BYTES;
        config.has_retention = self.maintenance.is_some();
        if self.lead_score > 0 {
            config.lead_score = self.lead_score;
        }
        if self.fragment > 0 {
            config.codec = config.codec.with_records_max(self.fragment);
        }

        match self.bug {
            Some(SimulatedBug::Protocol(variant)) => {
                config.node = config.node.with_rules(variant.rules)
            }
            Some(SimulatedBug::Host(HostBug::NoGracePeriod)) => config.grace = Duration::ZERO,
            _ => {}
        }
        config
    }
}

/// The way in which a running replica has lost state. Such a replica is not checked against the properties,
/// and must stop when it hears from its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suspect {
    /// The disk was replaced by another one.
    Swapped,
    /// The disk lost data that was reported as synced, and a peer knows of this data.
    FalseSync,
}

/// A machine with a fixed address. It runs a member or a read replica, or is off.
pub struct Node {
    /// The number of the machine. For a founding member, it is also the replica's identifier.
    pub id: ReplicaId,
    /// The member that its data directory belongs to. `None` for a read replica.
    pub name: Option<MemberName>,
    /// The number that identifies its data directory in the cluster configuration.
    pub directory: u32,
    /// The member's own key, which is revoked when the member is removed. With `None`, it uses the operator's
    /// key.
    pub key: Option<KeyId>,
    /// The request of a read replica that wants to become a member.
    pub applicant: Option<Applicant>,
    /// The addresses at which a member that has moved looks for its peers.
    pub hints: Vec<SocketAddr>,
    /// Whether the process runs, or restarts by itself.
    pub is_on: bool,
    /// The error with which the process has ended, until the operator starts it again.
    pub error: Option<HostError>,
    /// Whether the process has ended after a graceful leave, until the operator starts it again.
    pub has_left: bool,
    /// The member name from a promotion that a power loss may have interrupted. The next start checks on the
    /// disk whether the promotion took effect.
    promoted: Option<MemberName>,
    /// The members whose addresses were last passed to the host.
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
    /// The number of its own records that it has sent to some peer.
    pub own_records_sent: u64,
    /// How often audits have compared its value with that of each peer.
    pub comparisons: BTreeMap<ReplicaId, u32>,
    /// The journal entries that the host has written since the last check.
    pub written: Written,
    /// Messages that wait for the next step.
    pub inbox: VecDeque<Queued>,
    /// The last query that the API in its process has tried to answer at once.
    pub(crate) last_first_try: Option<FirstTry>,
    /// How busy the replica is, on the clock of the run.
    pub meter: DelayMeter,
    /// Set if the replica has lost state, and so must stop when it hears from its peers.
    pub suspect: Option<Suspect>,
    /// The time of the next step on the clock of the run. `None` if no step is scheduled.
    pub due: Option<u64>,
    /// The deadline that the host has named in its last commit, on its own clock.
    pub wake_at: Duration,
    /// The replica does nothing before this time.
    pub idle_until: u64,
    /// For a slow machine: the duration of each step in milliseconds, and the time at which the slowness
    /// ends.
    pub slow: (u64, u64),
    /// Whether the host may stop with an error, because a power loss or a failed sync was scheduled.
    pub may_stop: bool,
    /// How long the machine stays down after its next stop, in milliseconds.
    pub down_ms: u64,
    /// If set, the power fails at this disk operation, counted from the next start.
    pub start_fails: Option<u64>,
    /// Whether the replica has run before.
    pub was_up: bool,
    /// The version of the service in its program.
    pub service: &'static ServiceVTable,
    /// The offset of its wall clock from the true time, in milliseconds.
    pub clock_error_ms: i64,
    /// A further error of that clock, which a fault has caused.
    pub wrong_clock: Option<WrongClock>,
    clock: Clock,
}

/// The error of a wall clock between two virtual times, which are in microseconds.
#[derive(Clone, Copy, Debug)]
pub struct WrongClock {
    /// When the error begins.
    pub from: u64,
    /// When the clock is set right.
    pub until: u64,
    /// The error at the beginning.
    pub error_ms: i64,
    /// By how many milliseconds the error grows in each second.
    pub slew_permille: i64,
}

impl WrongClock {
    fn error_ms(self, now: u64) -> i64 {
        if now >= self.until {
            return 0;
        }
        self.error_ms + (now - self.from).cast_signed() * self.slew_permille / 1_000_000
    }
}

/// The monotonic clock of a replica: its reading at the virtual time `at`, both in microseconds, and its
/// speed.
#[derive(Clone, Copy, Debug)]
struct Clock {
    at: u64,
    reading: u64,
    speed_permille: u64,
}

impl Node {
    /// Creates a machine that is off, and has no disk.
    pub fn new(id: ReplicaId, service: &'static ServiceVTable) -> Self {
        Self {
            id,
            name: None,
            directory: 0,
            key: None,
            applicant: None,
            hints: Vec::new(),
            is_on: false,
            error: None,
            has_left: false,
            promoted: None,
            known_members: Vec::new(),
            host: None,
            disk: None,
            own_disk: None,
            backup: None,
            messages: SharedCell::default(),
            comparisons: BTreeMap::new(),
            own_records_sent: 0,
            written: SharedCell::default(),
            inbox: VecDeque::new(),
            last_first_try: None,
            suspect: None,
            due: None,
            wake_at: Duration::ZERO,
            idle_until: 0,
            slow: (0, 0),
            meter: DelayMeter::default(),
            may_stop: false,
            down_ms: 0,
            start_fails: None,
            was_up: false,
            service,
            clock_error_ms: 0,
            wrong_clock: None,
            clock: Clock { at: 0, reading: 0, speed_permille: 1_000 },
        }
    }

    /// Creates the machine of a founding member.
    pub fn founder(id: ReplicaId, service: &'static ServiceVTable) -> Self {
        Self {
            name: Some(MemberName { id, generation: 0 }),
            directory: u32::from(id.0) + 1,
            ..Self::new(id, service)
        }
    }

    /// Returns the durable state of the replica, while the host runs.
    pub fn replica(&self) -> Option<&DurableState> {
        self.host.as_ref().map(|host| &host.state().durable)
    }

    /// Returns this machine's member name, if the configuration lists its data directory as a member's.
    pub fn name_in(&self, configuration: &Configuration) -> Option<MemberName> {
        let name = configuration.owner_of(self.directory)?;
        (self.host.is_some() || self.disk.is_some()).then_some(name)
    }

    /// Returns whether a member has lost its value to damage, and keeps only a summary of its state until a
    /// snapshot arrives.
    pub fn has_only_summary(&self) -> bool {
        self.name.is_some() && self.host.as_ref().is_some_and(Host::awaits_data)
    }

    /// Returns whether the process waits to become a member.
    pub fn is_applying(&self) -> bool {
        self.is_on && self.applicant.is_some() && self.name.is_none()
    }

    /// Returns the protocol's node for this replica, which holds its constants.
    pub fn replica_node(&self, cluster: &ClusterConfig) -> ReplicaNode {
        cluster.host_config(self.service, self.entry(), 0).node
    }

    /// Opens the host on this disk, as the real program does.
    ///
    /// `new_directory` is the number of a data directory to create, and is given only for a new read replica.
    /// A read replica first contacts the members of `configuration`.
    pub fn open(
        &mut self,
        cluster: &ClusterConfig,
        disk: SimDisk,
        new_directory: Option<u64>,
        now: u64,
        configuration: &Configuration,
    ) -> Result<(), HostError> {
        self.messages = SharedCell::default();
        self.written = SharedCell::default();
        self.inbox.clear();
        self.meter = DelayMeter::default();
        self.due = None;
        self.wake_at = Duration::ZERO;
        self.slow = (0, 0);
        self.may_stop = disk.disk.fails_at.is_some();
        // Each process has its own monotonic clock, which begins at zero.
        self.clock = Clock { at: now, reading: 0, speed_permille: self.clock.speed_permille };
        self.wrong_clock.take_if(|wrong| wrong.error_ms(now) < 0 || wrong.slew_permille < 0);

        if let Some(name) = self.promoted.take() {
            let is_member = |service| belongs_to(&disk, &cluster.identity_of(service, name.id));
            self.name = (is_member(cluster.service) || is_member(self.service)).then_some(name);
        }
        let disk =
            if new_directory.is_none() { self.convert_directory(cluster, disk)? } else { disk };
        let identity = cluster.identity_of(self.service, self.entry());
        let file = FileStorage::open_on(disk, &identity, new_directory)?.with_extent(EXTENT);

        let bug = if let Some(SimulatedBug::Storage(bug)) = cluster.bug { Some(bug) } else { None };
        let storage = SimStorage {
            file,
            bug,
            me: (self.entry(), cluster.membership),
            written: self.written.clone(),
            sync_time: Duration::ZERO,
            waited: Duration::ZERO,
            delayed_batch: None,
            random: Random::from_seeds(&[now, self.id.0.into()]),
            polls_left: 0,
            service: self.service,
        };
        let observer = MessageObserver(self.messages.clone());

        let mut config = cluster.host_config(self.service, self.entry(), now);
        if self.name.is_none() {
            let members: Vec<_> = configuration.members().map(|(name, _)| name.id).collect();
            config.first_source = Random::from_seeds(&[now]).pick(&members);
            config.first_configuration = Some(configuration.clone());
            config.applicant = self.applicant.clone();
        }
        config.address = Some(node_address(self.id).to_string());
        config.key = self.key;
        (cluster.adjust)(&mut config);

        let mut host = damage::as_host(|| Host::open(config, storage, observer, self.time(now)))?;
        host.set_hints(self.hints.clone());
        self.known_members.clear();
        update_addresses(&mut host, &mut self.known_members);
        self.host = Some(host);
        Ok(())
    }

    /// Turns the data directory of a read replica into that of the member `name`.
    pub(crate) fn promote(
        &mut self,
        cluster: &ClusterConfig,
        disk: SimDisk,
        name: MemberName,
    ) -> Result<SimDisk, HostError> {
        self.promoted = Some(name);
        let identity = |id| cluster.identity_of(self.service, id);
        let storage =
            FileStorage::open_on(disk, &identity(self.entry()), None)?.with_extent(EXTENT);
        let replica_node = self.replica_node(cluster);
        conversion::promote_in(self.service, storage, &replica_node, name, &identity(name.id))
    }

    /// Returns the identifier of its replica, which is its entry in timestamps. All read replicas share one
    /// reserved identifier.
    pub fn entry(&self) -> ReplicaId {
        self.name.map_or(ReplicaId::READ_REPLICA, |name| name.id)
    }

    /// Migrates a data directory that the earlier version of the service wrote, as the real server does at
    /// each start.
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

        let replica_node = self.replica_node(cluster);
        self.messages.lock().features.push(Feature::Migration);
        let storage = FileStorage::open_on(disk, &earlier, None)?.with_extent(EXTENT);
        conversion::migrate_in(self.service, storage, &replica_node, &next)
    }

    /// Returns the machine's wall-clock time, in milliseconds since 1970. Simulated clients have no wall
    /// clock, so their time is far behind this.
    pub fn time_of_day_ms(&self, now: u64) -> u64 {
        let fault_ms = self.wrong_clock.map_or(0, |wrong| wrong.error_ms(now));
        (START_TIME_MS + now / 1_000).saturating_add_signed(self.clock_error_ms + fault_ms)
    }

    /// Returns the reading of the machine's monotonic clock at the virtual time `now`.
    pub fn time(&self, now: u64) -> Duration {
        let Clock { at, reading, speed_permille } = self.clock;
        Duration::from_micros(reading + now.saturating_sub(at) * speed_permille / 1_000)
    }

    /// Returns the time of the run at which the clock will show `time`.
    pub fn virtual_time_at(&self, now: u64, time: Duration) -> u64 {
        let wait = time.saturating_sub(self.time(now)).as_micros() as u64;
        now.max(self.clock.at) + (wait * 1_000).div_ceil(self.clock.speed_permille)
    }

    /// Moves the clock forward.
    pub fn jump(&mut self, now: u64, micros: u64) {
        let reading = self.time(now).as_micros() as u64 + micros;
        self.clock = Clock { at: now, reading, ..self.clock };
    }

    /// Pauses the machine, and stops its monotonic clock meanwhile.
    pub fn sleep(&mut self, now: u64, until: u64) {
        // No real machine falls asleep in the very microsecond of its last step.
        self.jump(now, 1);
        self.idle_until = self.idle_until.max(until);
        self.clock.at = self.idle_until;
    }

    /// Changes the speed of the clock.
    pub fn drift(&mut self, now: u64, speed_permille: u64) {
        self.jump(now, 0);
        self.clock.speed_permille = speed_permille;
    }

    /// Returns the disk of a running host.
    pub fn disk(&mut self) -> Option<&mut SimDisk> {
        self.host.as_mut().map(|host| host.storage_mut::<SimStorage>().file.disk())
    }
}

/// Passes the addresses of all members to the host after each change of its configuration, as the server
/// does.
pub(crate) fn update_addresses(host: &mut Host, known: &mut Vec<Member>) {
    if *known == host.configuration().entries {
        return;
    }
    let configuration = host.configuration().clone();
    for (name, member) in configuration.members() {
        host.set_peer(name.id, node_address(machine_of(member)));
    }
    *known = configuration.entries;
}

/// Returns whether the data directory on this disk has this identity, without changing the disk.
fn belongs_to(disk: &SimDisk, identity: &Identity) -> bool {
    let mut copy = SimDisk { remains: None, ..disk.clone() };
    copy.disk.fails_at = None;
    FileStorage::open_on(copy, identity, None).is_ok()
}
