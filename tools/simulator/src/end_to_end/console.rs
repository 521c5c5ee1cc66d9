//! The environment in which the production code of operator commands, such as `chinwag remove`, runs inside
//! the simulator. Whenever a command waits, the rest of the simulation advances.
//!
//! A *cluster view* is the collection of the replicas' descriptions of themselves, from which a command
//! starts. `operator.rs` decides which commands to run.

use super::EndToEnd;
use crate::{cluster::node_address, end_to_end::ledger::Second};
use chinwag_node::{
    admin::{ClusterView, ClusterViewBuilder, CommandError, Environment},
    config::Config,
    protocol::ServiceVTable,
    storage::{Backup, BackupWriter},
    wire::{ConfigurationReply, ConfigurationRequest, IncomingSnapshot, Packet, description},
};
use chinwag_proto::{
    Sender,
    causal::{ClientId, ReplicaId},
    membership::MemberName,
};
use std::{collections::BTreeSet, net::SocketAddr, path::Path, time::Duration};

/// How long the operator waits for a backup.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(8);

/// The terminal of an operator.
pub(super) struct Console<'a> {
    pub world: &'a mut EndToEnd,
    /// Called when a command asks the operator to accept a loss of data. With `None`, the operator declines.
    pub on_confirm: Option<OnConfirm>,
    config: Config,
    client: ClientId,
    address: SocketAddr,
    /// An address that this terminal cannot reach when it collects a cluster view.
    unreached: Option<SocketAddr>,
}

type OnConfirm = Box<dyn FnOnce(&mut EndToEnd)>;

impl<'a> Console<'a> {
    /// Opens a terminal whose config file lists the present members.
    pub fn open(world: &'a mut EndToEnd) -> Self {
        let cluster = &mut world.cluster;
        let replicas = cluster
            .configuration
            .members()
            .map(|(_, member)| node_address(cluster.node_of(member).id).to_string())
            .collect();
        let config = Config { replicas, replica: None, ..cluster.config.config(ReplicaId(0)) };

        let (client, address) = cluster.open_socket(0);
        Self {
            unreached: world.operator.unreached.take(),
            world,
            on_confirm: None,
            config,
            client,
            address,
        }
    }

    /// Takes a backup of a machine over the network. Returns `None` if the transfer fails or times out.
    pub fn backup(&mut self, source: ReplicaId) -> Option<Backup> {
        self.reconnect();
        let cluster = &self.world.cluster;
        let identity = cluster
            .config
            .identity_of(cluster.config.service, cluster.nodes[source.index()].entry());
        let path = Path::new("backup");
        let mut writer =
            BackupWriter::new(ServiceVTable::for_service::<Second>(), identity, Vec::new(), path);

        let mut transfer = IncomingSnapshot::new(self.client.0, 0);
        let deadline = self.now() + BACKUP_TIMEOUT;
        while self.now() < deadline {
            if let Some(request) = transfer.next_request(self.now()) {
                self.send(
                    Sender::FrontEnd(self.client),
                    node_address(source),
                    &Packet::BackupRequest(request),
                );
            }

            if let Some((_, Packet::BackupChunk(chunk))) =
                self.next_packet(transfer.next_request_at().min(deadline))
                && transfer.accept_chunk(self.now(), &chunk)
            {
                match writer.push(&chunk.bytes) {
                    Ok(Some(_)) => {
                        return Some(
                            Backup::parse(path, &writer.into_inner())
                                .expect("a backup can be read"),
                        );
                    }
                    Ok(None) if !chunk.bytes.is_empty() => {}
                    // The replica has restarted.
                    Ok(None) | Err(_) => break,
                }
            }
        }
        None
    }

    /// Returns how long to wait for a reply. This stands for a `--timeout-ms` that suits the network's
    /// delays.
    fn timeout(&self) -> Duration {
        Duration::from_millis(500 + 5 * self.world.cluster.plan.settings.delay_ms)
    }

    /// Changes the socket, so that no reply to an earlier request arrives.
    fn reconnect(&mut self) {
        self.world.cluster.external_clients.remove(&self.address);
        (self.client, self.address) = self.world.cluster.open_socket(0);
    }

    fn send(&mut self, sender: Sender, to: SocketAddr, packet: &Packet) {
        let bytes = self.world.cluster.codec.with_types().encode(sender, packet);
        self.world.cluster.send(self.address, to, bytes.expect("a request is short"));
    }

    fn receive(&mut self, deadline: Duration) -> Option<(SocketAddr, Vec<u8>)> {
        let address = self.address;
        let ms = deadline.saturating_sub(self.now()).as_millis() as u64 + 1;
        self.world.pass_until(ms, |world| !world.cluster.external_clients[&address].is_empty());
        self.world.cluster.receive(address)
    }

    fn next_packet(&mut self, deadline: Duration) -> Option<(Sender, Packet)> {
        let (_, bytes) = self.receive(deadline)?;
        self.world.cluster.codec.with_types().decode(&bytes).ok()
    }
}

impl Drop for Console<'_> {
    fn drop(&mut self) {
        self.world.cluster.external_clients.remove(&self.address);
    }
}

impl Environment for Console<'_> {
    fn config(&self) -> &Config {
        &self.config
    }

    fn now(&self) -> Duration {
        Duration::from_micros(self.world.cluster.now)
    }

    fn sleep(&mut self, time: Duration) {
        self.world.pass(time.as_millis() as u64);
    }

    fn describe(&mut self, builder: &mut ClusterViewBuilder) {
        self.reconnect();
        let mut silent = BTreeSet::new();
        let mut deadline = self.now();
        let mut retry_at = self.now();

        loop {
            for address in builder.take_addresses() {
                silent.insert(parse_address(&address));
                deadline = self.now() + self.timeout();
                retry_at = self.now();
            }
            if builder.is_done() || self.now() >= deadline {
                return;
            }

            // Send the requests again from time to time, because a real connection would retransmit lost
            // packets.
            if self.now() >= retry_at {
                for to in silent.iter().filter(|to| Some(**to) != self.unreached) {
                    self.world.cluster.send(self.address, *to, description::request());
                }
                retry_at = self.now() + self.timeout() / 6;
            }

            if let Some((from, bytes)) = self.receive(retry_at)
                && let Some(answer) = description::read_reply(&bytes)
                && silent.remove(&from)
            {
                builder.on_answer(from.to_string(), Ok(answer));
            }
        }
    }

    fn ask(
        &mut self,
        view: &ClusterView,
        to: MemberName,
        request: ConfigurationRequest,
    ) -> Result<Option<ConfigurationReply>, CommandError> {
        self.reconnect();
        let to = parse_address(view.address_of(to));
        self.send(
            Sender::Replica(ReplicaId::READ_REPLICA),
            to,
            &Packet::ConfigurationRequest(request),
        );
        match self.next_packet(self.now() + self.timeout()) {
            Some((_, Packet::ConfigurationReply(reply))) => Ok(Some(reply)),
            _ => Ok(None),
        }
    }

    fn tell(&mut self, text: &str) {
        self.world.cluster.log(|| format!("the operator reads: {text}"));
    }

    fn confirm(&mut self, _: &str) -> Result<(), &'static str> {
        self.on_confirm.take().ok_or("the answer was no")?(self.world);
        Ok(())
    }
}

fn parse_address(address: &str) -> SocketAddr {
    address.parse().expect("a run has no names to look up")
}
