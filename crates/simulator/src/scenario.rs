//! Runs a scenario of `models/scenarios` on simulated hosts, beside the model. Hosts, journal and wire format
//! are the deployed ones, and the disk is simulated. `chinwag_runs::scenario` defines the language.
//!
//! The scenario decides when each message arrives. A message is passed on in its encoded form. A
//! crash is a power loss after which no unsynced data remains.

use crate::{
    disk::{SimDisk, SimStorage, Written},
    lockstep::{self, GOSSIP_INTERVAL, GRACE, HostCluster, STEP, context},
    mutations::StorageMutation,
    node::{ClusterConfig, EXTENT},
    random::Random,
};
use chinwag_catalogue::{application::Application, node::Outgoing};
use chinwag_node::{
    host::{Host, HostConfig},
    protocol::ServiceTable,
    storage::{Durability, FileStorage},
    wire::Codec,
};
use chinwag_proto::{Input, ManagerState, ReplicaId, ReplicaManager};
use chinwag_runs::scenario::SystemUnderTest;
use std::{net::SocketAddr, time::Duration};

/// The first port of the replicas. The ports of clients follow.
const FIRST_PORT: u16 = 4_000;

/// Simulated hosts that repeat the steps of the model.
#[derive(Default)]
pub struct Followers {
    hosts: Vec<Member>,
    now: Duration,
    mutation: Option<StorageMutation>,
    /// The number of messages that the hosts have sent.
    pub messages: usize,
    /// The number of power losses.
    pub power_losses: usize,
}

struct Member {
    host: Host,
    config: HostConfig,
    backup: SimDisk,
}

impl SystemUnderTest for &mut Followers {
    fn begin(&mut self, manager: &ReplicaManager) -> Result<(), String> {
        let cluster = cluster_config(manager);
        let config = HostConfig {
            gossip_interval: GOSSIP_INTERVAL,
            grace: Duration::ZERO,
            ..HostConfig::new(manager.clone(), cluster.codec())
        };
        let first = Some(u64::from(manager.id.0) + 1);
        let host = self.open(&config, SimDisk::default(), first)?;
        self.hosts.push(Member { host, config, backup: SimDisk::default() });
        Ok(())
    }

    fn step(
        &mut self,
        id: ReplicaId,
        input: &Input<Application>,
        sends: &[Outgoing],
        state: &ManagerState<Application>,
    ) -> Result<(), String> {
        lockstep::step(*self, id, input, sends, state)
    }

    fn restart(&mut self, id: ReplicaId, state: &ManagerState<Application>) -> Result<(), String> {
        self.power_losses += 1;
        let Member { host, config, .. } = &mut self.hosts[id.index()];
        let left = host.storage_mut::<SimStorage>().file.disk().lose_power(1, || false);
        let config = config.clone();
        self.hosts[id.index()].host = self.open(&config, left, None)?;
        lockstep::compare(*self, id, state)
    }

    /// Saves a copy of the synced data.
    fn back_up(&mut self, id: ReplicaId) -> Result<(), String> {
        let copy = self.host(id).storage_mut::<SimStorage>().file.disk().lose_power(1, || false);
        self.hosts[id.index()].backup = copy;
        Ok(())
    }

    fn restore(&mut self, id: ReplicaId, state: &ManagerState<Application>) -> Result<(), String> {
        let Member { config, backup, .. } = &self.hosts[id.index()];
        let config = HostConfig { grace: GRACE, ..config.clone() };
        let copy = backup.clone();
        self.hosts[id.index()].host = self.open(&config, copy, None)?;
        lockstep::compare(*self, id, state)
    }

    fn lost(&mut self, id: ReplicaId, input: &Input<Application>) -> Result<(), String> {
        lockstep::lost(*self, id, input)
    }
}

impl Followers {
    /// Creates hosts with a seeded bug.
    pub fn with_mutation(mutation: StorageMutation) -> Self {
        Self { mutation: Some(mutation), ..Self::default() }
    }

    /// Opens a host. Its first messages, which ask for missing records, are lost, because its peers have no
    /// address for it yet.
    fn open(
        &mut self,
        config: &HostConfig,
        disk: SimDisk,
        first: Option<u64>,
    ) -> Result<Host, String> {
        let now = self.advance_clock();
        let id = config.manager.id;
        let membership = config.manager.membership;
        let cluster = cluster_config(&config.manager);
        let file =
            FileStorage::on(disk, &cluster.identity(id), first).map_err(context("a disk"))?;
        let storage = SimStorage {
            file: file.with_extent(EXTENT),
            mutation: self.mutation,
            me: (id, membership),
            written: Written::default(),
            late: None,
            random: Random::of(&[]),
            polls_left: 0,
            service: cluster.service,
        };
        let host = Host::open(config.clone(), storage, (), now);
        let mut host = host.map_err(context("the start of a host"))?;
        host.commit(now).map_err(context("the journal"))?;
        for peer in membership.members() {
            host.set_peer(peer, address(peer.0));
        }
        Ok(host)
    }
}

impl HostCluster for Followers {
    fn codec(&self) -> Codec {
        self.hosts[0].config.codec
    }

    fn advance_clock(&mut self) -> Duration {
        self.now += STEP;
        self.now
    }

    fn host(&mut self, id: ReplicaId) -> &mut Host {
        &mut self.hosts[id.index()].host
    }

    fn deliver_to_host(
        &mut self,
        _: ReplicaId,
        from: usize,
        bytes: Vec<u8>,
    ) -> Result<(Vec<u8>, SocketAddr), String> {
        Ok((bytes, address(from as u16)))
    }

    fn deliver_from_host(
        &mut self,
        _: ReplicaId,
        to: SocketAddr,
        bytes: &[u8],
    ) -> Result<(usize, Vec<u8>), String> {
        self.messages += 1;
        Ok(((to.port() - FIRST_PORT).into(), bytes.into()))
    }
}

fn address(place: u16) -> SocketAddr {
    ([10, 0, 0, 1], FIRST_PORT + place).into()
}

/// Returns the settings that all hosts share.
fn cluster_config(manager: &ReplicaManager) -> ClusterConfig {
    let membership = manager.membership;
    let batch = manager.batch;
    let durability = Durability::Fsync;
    ClusterConfig {
        service: ServiceTable::of::<Application>(),
        membership,
        durability,
        ack_replicas: 1,
        batch,
        fragment: 0,
        mutation: None,
        missing_dependencies: Default::default(),
        log_records_max: None,
        maintenance: None,
        adjust: |_| {},
    }
}
