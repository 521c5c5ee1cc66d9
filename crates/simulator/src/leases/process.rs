//! A replica of the store with its disk. It starts and steps as `server` does.

use crate::{disk::SimDisk, network::Endpoint, random::Random};
use chinwag_node::{
    config::{Config, ReplicaConfig},
    host::{BATCH_INPUTS_MAX, Host, HostConfig, HostError, Input, Output},
    protocol::ServiceTable,
    storage::{FileStorage, StorageError},
};
use chinwag_proto::{ReplicaId, Rules};
use chinwag_services::Store;
use std::{collections::VecDeque, net::SocketAddr, time::Duration};

/// The journal grows by this many bytes at a time.
const EXTENT: usize = 2_048;

/// A checkpoint begins after batches of this size, in bytes.
const CHECKPOINT_BYTES: usize = 4_096;

/// A replica. Times are in microseconds since the start of the run.
#[derive(Default)]
pub(super) struct Process {
    /// The host, while it runs.
    pub host: Option<Host>,
    pub inbox: VecDeque<(Endpoint, Vec<u8>)>,
    /// The time of the next step.
    pub due: Option<u64>,
    /// Until this time, the process takes no step, but its clock runs.
    pub paused_until: u64,
    /// The monotonic clock of the host counts from this time.
    pub started_at: u64,
    /// The disk, while the host does not run.
    disk: SimDisk,
}

impl Process {
    pub fn open(
        &mut self,
        id: ReplicaId,
        shared: &Config,
        rules: &'static Rules,
        now: u64,
    ) -> Result<(), HostError> {
        let mut random = Random::of(&[now, id.0.into()]);
        let replica = shared.replica.clone().map(|replica| ReplicaConfig { id: id.0, ..replica });
        let secret = [(); 24].map(|()| random.below(256) as u8);
        let own = Config { replica, ..shared.clone() };
        let mut config =
            HostConfig::of(&own, ServiceTable::of::<Store>(), random.below(1 << 16) as u16, secret);
        config.checkpoint_bytes_min = CHECKPOINT_BYTES;
        config.manager = config.manager.with_rules(rules);
        let identity = shared.identity(ServiceTable::of::<Store>(), id);
        let file = match FileStorage::on(self.disk.clone(), &identity, None) {
            Err(StorageError::Uninitialised { .. }) => {
                FileStorage::on(self.disk.clone(), &identity, Some(u64::from(id.0) + 1))
            }
            opened => opened,
        };
        let mut host = Host::open(config, file?.with_extent(EXTENT), (), Duration::ZERO)?;
        for peer in shared.membership().members() {
            host.set_peer(peer, address_of(peer.0));
        }
        self.started_at = now;
        self.host = Some(host);
        Ok(())
    }

    /// Does one round of `server::serve`. Returns `None` if the host does not run.
    pub fn step(&mut self, now: u64) -> Option<Result<Output, HostError>> {
        let host = self.host.as_mut()?;
        let time = Duration::from_micros(now - self.started_at);
        let count = self.inbox.len().min(BATCH_INPUTS_MAX);
        let mut handle = || {
            for (from, bytes) in self.inbox.drain(..count) {
                let from = address_of(from).into();
                host.handle_input(time, Input::Message { from, bytes: &bytes })?;
            }
            host.handle_input(time, Input::Tick)?;
            host.commit(time)
        };
        Some(handle())
    }

    /// Ends the host. Chance decides which unsynced data remain.
    pub fn lose_power(&mut self, random: &mut Random) {
        if let Some(host) = self.host.take() {
            self.disk = host
                .into_storage::<FileStorage<SimDisk>>()
                .disk()
                .lose_power(64, || random.chance(500));
        }
        self.inbox.clear();
        self.due = None;
    }
}

pub(super) fn address_of(endpoint: Endpoint) -> SocketAddr {
    ([10, 0, 0, 1], endpoint + 1).into()
}
