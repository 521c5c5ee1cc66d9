//! The surroundings of the deployed commands of an operator. The run continues while a command waits.

use super::EndToEnd;
use crate::{cluster::node_address, ledger::Second};
use chinwag_node::{
    config::Config,
    operator::{CommandError, Environment, Survey, Surveyor},
    protocol::ServiceTable,
    storage::{Backup, BackupWriter},
    wire::{GroupReply, GroupRequest, IncomingSnapshot, Packet, description},
};
use chinwag_proto::{ClientId, MemberName, ReplicaId, Sender};
use std::{collections::BTreeSet, net::SocketAddr, path::Path, time::Duration};

/// How long the operator waits for a backup.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(8);

/// The terminal of an operator.
pub(super) struct Console<'a> {
    pub world: &'a mut EndToEnd,
    /// Is called when the operator accepts a loss. With `None`, the operator accepts none.
    pub on_confirm: Option<OnConfirm>,
    config: Config,
    client: ClientId,
    address: SocketAddr,
    /// An address that no survey reaches.
    unreached: Option<SocketAddr>,
}

type OnConfirm = Box<dyn FnOnce(&mut EndToEnd)>;

impl<'a> Console<'a> {
    /// Opens a terminal, with a configuration that names the present members.
    pub fn open(world: &'a mut EndToEnd) -> Self {
        let cluster = &mut world.cluster;
        let replicas = cluster
            .group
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

    /// Takes a backup of a machine over the network.
    pub fn backup(&mut self, source: ReplicaId) -> Option<Backup> {
        self.reconnect();
        let cluster = &self.world.cluster;
        let identity = cluster
            .config
            .identity_of(cluster.config.service, cluster.nodes[source.index()].entry());
        let path = Path::new("backup");
        let mut writer =
            BackupWriter::new(ServiceTable::of::<Second>(), identity, Vec::new(), path);
        let mut transfer = IncomingSnapshot::new(self.client.0, 0);
        let deadline = self.now() + BACKUP_TIMEOUT;
        while self.now() < deadline {
            if let Some(request) = transfer.ask(self.now()) {
                self.send(
                    Sender::FrontEnd(self.client),
                    node_address(source),
                    &Packet::BackupRequest(request),
                );
            }
            if let Some((_, Packet::BackupChunk(chunk))) =
                self.next_packet(transfer.ask_at().min(deadline))
                && transfer.take(self.now(), &chunk)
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

    /// Returns how long to wait for a reply: the option `--timeout-ms`, which fits the distances.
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

    fn describe(&mut self, surveyor: &mut Surveyor) {
        self.reconnect();
        let mut silent = BTreeSet::new();
        let mut deadline = self.now();
        let mut repeat_at = self.now();
        loop {
            for address in surveyor.take_addresses() {
                silent.insert(literal(&address));
                deadline = self.now() + self.timeout();
                repeat_at = self.now();
            }
            if surveyor.is_done() || self.now() >= deadline {
                return;
            }
            // A real connection repeats lost packets.
            if self.now() >= repeat_at {
                for to in silent.iter().filter(|to| Some(**to) != self.unreached) {
                    self.world.cluster.send(self.address, *to, description::request());
                }
                repeat_at = self.now() + self.timeout() / 6;
            }
            if let Some((from, bytes)) = self.receive(repeat_at)
                && let Some(answer) = description::read_reply(&bytes)
                && silent.remove(&from)
            {
                surveyor.on_answer(from.to_string(), Ok(answer));
            }
        }
    }

    fn ask(
        &mut self,
        survey: &Survey,
        to: MemberName,
        request: GroupRequest,
    ) -> Result<Option<GroupReply>, CommandError> {
        self.reconnect();
        let to = literal(survey.address_of(to));
        self.send(Sender::Replica(ReplicaId::READER), to, &Packet::GroupRequest(request));
        match self.next_packet(self.now() + self.timeout()) {
            Some((_, Packet::GroupReply(reply))) => Ok(Some(reply)),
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

fn literal(address: &str) -> SocketAddr {
    address.parse().expect("a run has no names to look up")
}
