//! The settings of a [`Host`](super::Host), and how they follow from a config file. [`crate::config`] reads
//! that file and has its defaults.

use super::{Applicant, CHECKPOINT_BYTES_MIN, RECENT_BYTES_MAX};
use crate::{
    config::{Config, ReplicaConfig, advertise_problem},
    protocol::ServiceVTable,
    storage::Background,
    wire::Codec,
};
use chinwag_proto::{
    causal::ReplicaId,
    membership::{Configuration, KeyId},
    node::ReplicaNode,
};
use std::time::Duration;

/// How long a starting replica waits for its peers to report that it has lost data, before it accepts updates
/// without their answers.
pub const START_GRACE: Duration = Duration::from_millis(300);

/// Everything that [`Host::open`](super::Host::open) needs besides the storage. No setting changes later.
#[derive(Clone, Debug)]
pub struct HostConfig {
    /// The constants of the protocol. `node.membership` is used only until the storage has a cluster
    /// configuration.
    pub node: ReplicaNode,
    /// The encoding of messages.
    pub codec: Codec,
    /// How often each peer is considered for gossip.
    pub gossip_interval: Duration,
    /// The time between the audits in which members compare their values. With `None`, this member starts no
    /// regular audits.
    pub audit_interval: Option<Duration>,
    /// How long the replica accepts no updates after a start, so that peers can report that it has lost data.
    /// Zero disables this handshake, and also the digests in gossip.
    pub grace: Duration,
    /// The address at which others reach this member. If the cluster configuration lists another one, the
    /// member requests a reconfiguration.
    pub address: Option<String>,
    /// The key of this replica, if it has one of its own.
    pub key: Option<KeyId>,
    /// Whether the replica limits the growth of its log and its executed operation table. See
    /// `durability/retention.rs`.
    pub has_retention: bool,
    /// A random number, with which peers tell this process from another one with a copy of its directory.
    pub process_id: u16,
    /// How much the journal must grow before its size triggers a checkpoint, in bytes.
    pub checkpoint_bytes_min: usize,
    /// After how many ordered updates of its own clients in a row a member takes over from a distant leader.
    /// Only the simulator lowers it, because its runs are short.
    pub lead_score: usize,
    /// Whether snapshots, backups and digests read the tables inline or on background threads.
    pub background: Background,
    /// How much memory a member uses to keep recent records for its read replicas, in bytes.
    pub recent_bytes_max: usize,
    /// The member that a read replica polls first.
    pub first_source: ReplicaId,
    /// The cluster configuration that a read replica uses until its data contain a newer one. With `None`, it
    /// uses the membership in `node`.
    pub first_configuration: Option<Configuration>,
    /// The request to join, if this read replica wants to become a member.
    pub applicant: Option<Applicant>,
    /// The text of a config file with the settings that all processes of the cluster share.
    pub description: String,
}

impl HostConfig {
    /// Returns the defaults, on which [`HostConfig::from_config`] builds. Audits and retention are off.
    pub fn new(node: ReplicaNode, codec: Codec) -> Self {
        Self {
            node,
            codec,
            gossip_interval: Duration::from_millis(100),
            audit_interval: None,
            grace: START_GRACE,
            address: None,
            key: None,
            has_retention: false,
            process_id: 0,
            checkpoint_bytes_min: CHECKPOINT_BYTES_MIN,
            lead_score: super::leadership::LEAD_SCORE,
            background: Background::Inline,
            recent_bytes_max: RECENT_BYTES_MAX,
            first_source: ReplicaId(0),
            first_configuration: None,
            applicant: None,
            description: String::new(),
        }
    }

    /// Returns the settings of the replica that a config file describes. Pass a fresh random `process_id` at
    /// each start.
    ///
    /// # Panics
    ///
    /// If the config file has no section `[replica]`.
    pub fn from_config(config: &Config, service: &'static ServiceVTable, process_id: u16) -> Self {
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
            first_configuration: config.configuration.clone(),
            description: toml::to_string(&config.shared()).expect("it has only text and numbers"),
            ..Self::new(replica_node(config, replica), config.codec(service))
        }
    }
}

/// Returns the protocol's settings for the replica that a config file describes.
pub fn replica_node(config: &Config, replica: &ReplicaConfig) -> ReplicaNode {
    let mut node = ReplicaNode::new(ReplicaId(replica.id), config.membership());
    node.addresses = config.replicas.clone();
    node.batch = replica.gossip_batch;
    node.settings = replica.shared_settings();

    if let Some(first) = &config.configuration {
        node.addresses = first.entries.iter().map(|member| member.address.clone()).collect();
        node.settings = first.settings.clone();
    }
    node
}
