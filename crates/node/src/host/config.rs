//! The settings of a host, and how they follow from a configuration file.

use super::{Applicant, CHECKPOINT_BYTES_MIN, RECENT_BYTES_MAX};
use crate::{
    config::{Config, ReplicaConfig, advertise_problem},
    protocol::ServiceTable,
    storage::Background,
    wire::Codec,
};
use chinwag_proto::{Group, KeyId, ReplicaId, ReplicaManager};
use std::time::Duration;

/// How long a replica takes no updates after its start: some round trips on any network.
pub const START_GRACE: Duration = Duration::from_millis(300);

/// Everything that [`Host::open`](super::Host::open) needs besides the storage. No setting changes later.
#[derive(Clone, Debug)]
pub struct HostConfig {
    /// The constants of the protocol. Its members count only while the storage has no group record.
    pub manager: ReplicaManager,
    /// The encoding of messages. Peers count as supporting its version until they say otherwise.
    pub codec: Codec,
    /// How often each peer is considered for gossip.
    pub gossip_interval: Duration,
    /// The time between two comparisons of values that a member begins. With `None`, it begins none.
    pub audit_interval: Option<Duration>,
    /// How long the replica refuses updates after a start, so that peers can report lost data.
    /// Zero disables these questions, and the digests in gossip.
    pub grace: Duration,
    /// The address at which others reach this member. It asks for a group record that has it.
    pub address: Option<String>,
    /// The key of this replica, if it has one of its own.
    pub key: Option<KeyId>,
    /// Whether the replica trims its log and ends periods.
    pub has_retention: bool,
    /// A random number, with which peers tell this process from another one with a copy of its directory.
    pub process_id: u16,
    /// The size of the batches after which a checkpoint begins, in bytes.
    pub checkpoint_bytes_min: usize,
    /// Where backups, copies and digests read the tables.
    pub background: Background,
    /// The memory for the latest records, which a member keeps for its readers, in bytes.
    pub recent_bytes_max: usize,
    /// The member that a reader polls first.
    pub first_source: ReplicaId,
    /// The members that a reader polls until its own data name later ones. `None`: those of `manager`.
    pub first_group: Option<Group>,
    /// `Some` if a reader wants to become a member.
    pub applicant: Option<Applicant>,
    /// The text of a configuration file with the settings that all processes of the cluster share.
    pub description: String,
}

impl HostConfig {
    /// Returns the defaults, on which [`HostConfig::of`] builds. They have no audits or retention.
    pub fn new(manager: ReplicaManager, codec: Codec) -> Self {
        Self {
            manager,
            codec,
            gossip_interval: Duration::from_millis(100),
            audit_interval: None,
            grace: START_GRACE,
            address: None,
            key: None,
            has_retention: false,
            process_id: 0,
            checkpoint_bytes_min: CHECKPOINT_BYTES_MIN,
            background: Background::Inline,
            recent_bytes_max: RECENT_BYTES_MAX,
            first_source: ReplicaId(0),
            first_group: None,
            applicant: None,
            description: String::new(),
        }
    }

    /// Returns the settings of the replica that a configuration file describes. Each process needs another
    /// random `process_id`.
    ///
    /// # Panics
    ///
    /// If the configuration has no section `[replica]`.
    pub fn of(config: &Config, service: &'static ServiceTable, process_id: u16) -> Self {
        let replica = config.replica.as_ref().expect("the caller read a replica's configuration");
        Self {
            gossip_interval: Duration::from_millis(replica.gossip_interval_ms),
            audit_interval: Some(Duration::from_secs(replica.audit_interval_s.into()))
                .filter(|interval| !interval.is_zero()),
            address: replica
                .address(config)
                .filter(|own| advertise_problem(own).is_none())
                .map(String::from),
            has_retention: true,
            process_id,
            first_source: config.followed_member().unwrap_or(ReplicaId(0)),
            first_group: config.group.clone(),
            description: toml::to_string(&config.shared()).expect("it has only text and numbers"),
            ..Self::new(replica_manager(config, replica), config.codec(service))
        }
    }
}

/// Returns the protocol's settings for the replica that a configuration describes.
pub fn replica_manager(config: &Config, replica: &ReplicaConfig) -> ReplicaManager {
    let mut manager = ReplicaManager::new(ReplicaId(replica.id), config.membership());
    manager.addresses = config.replicas.clone();
    manager.batch = replica.gossip_batch;
    manager.settings = replica.shared_settings();
    if let Some(first) = &config.group {
        manager.addresses = first.entries.iter().map(|member| member.address.clone()).collect();
        manager.settings = first.settings.clone();
    }
    manager
}
