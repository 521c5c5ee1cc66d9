//! The operator of a cluster: upgrades replicas, takes and restores backups, starts old copies of directories
//! by mistake, and repairs the damage as `docs/recovery.md` advises.

use super::{
    Replicas,
    oracle::{Oracle, updates_of},
};
use crate::{
    cluster::node_address,
    disk::SimDisk,
    fault::{Fault, Kind},
    ledger::{Second, Tags},
    outcome::Feature,
    plan::Plan,
    random::Random,
};
use chinwag_node::{
    protocol::{Message, ServiceTable, Update},
    storage::{Backup, BackupWriter},
    wire::{Conflict, IncomingSnapshot, Packet},
};
use chinwag_proto::{ClientId, ReplicaId, RequestId, Sender, Serial};
use std::{net::SocketAddr, path::Path, time::Duration};

/// How long the operator waits for a backup, in microseconds.
const BACKUP_TIMEOUT: u64 = 8_000_000;

/// The time of the run's start in microseconds since 1970, from which a restored cluster counts its updates.
const EPOCH: u64 = 1_800_000_000_000_000;

pub(super) struct Operator {
    random: Random,
    /// The latest backup, and the updates in it.
    backup: Option<(Backup, Tags)>,
    download: Option<Download>,
    /// The replica that has started from an old copy since the last restore.
    old_copy: Option<OldCopy>,
    /// Whether only a restore can make the replicas equal again.
    must_restore: bool,
}

struct OldCopy {
    replica: ReplicaId,
    /// The newest directory of the replica, until the operator puts it back.
    newest: Option<SimDisk>,
}

/// A backup in transfer.
struct Download {
    source: ReplicaId,
    client: ClientId,
    address: SocketAddr,
    transfer: IncomingSnapshot,
    writer: BackupWriter<Vec<u8>>,
    deadline: u64,
    /// Whether the cluster is restored from this backup.
    is_for_restore: bool,
}

impl Operator {
    pub fn new(plan: &Plan) -> Self {
        let random = Random::of(&[plan.seed, 0x09e2]);
        Self { random, backup: None, download: None, old_copy: None, must_restore: false }
    }

    /// Returns whether the fault could begin.
    pub fn begin_fault(
        &mut self,
        cluster: &mut Replicas,
        oracle: &mut Oracle,
        fault: Fault,
    ) -> bool {
        let id = ReplicaId(fault.target);
        match fault.kind {
            Kind::Upgrade => upgrade(cluster, id, fault.duration_ms),
            Kind::Backup if self.download.is_none() => {
                self.begin_backup(cluster, id);
                true
            }
            Kind::Restore => self.restore(cluster, oracle, fault.duration_ms),
            Kind::OldCopy => self.start_old_copy(cluster, oracle, id),
            Kind::BlockedUpdate => send_blocked_update(cluster, oracle, id),
            _ => false,
        }
    }

    /// Upgrades the remaining replicas, if an upgrade has begun.
    pub fn finish_upgrade(&mut self, cluster: &mut Replicas) {
        if newest_version(cluster).version > 1 {
            for id in cluster.config.membership.members() {
                upgrade(cluster, id, self.random.between(1, 1_000));
            }
        }
    }

    pub fn poll(&mut self, cluster: &mut Replicas, oracle: &mut Oracle) {
        for id in cluster.config.membership.members() {
            let node = &cluster.nodes[id.index()];
            if node.host.is_none() && node.disk.is_none() && !self.must_restore {
                self.on_refused(cluster, oracle, id);
            }
        }
        if self.must_restore && self.download.is_none() {
            let running =
                cluster.nodes.iter().filter(|node| node.host.is_some() || node.disk.is_some());
            let running: Vec<_> = running.map(|node| node.id).collect();
            if running.is_empty() {
                return cluster.fail("only a replica that has lost state stops");
            }
            let source = self.random.pick(&running);
            self.begin_backup(cluster, source);
        }
        self.continue_backup(cluster, oracle);
    }

    /// Decides on a restore if `chinwag doctor` would advise one.
    pub fn resolve_conflicts(&mut self, cluster: &mut Replicas, oracle: &mut Oracle) {
        let hosts = cluster.nodes.iter().filter_map(|node| node.host.as_ref());
        let mut conflicts = hosts.flat_map(|host| host.status().conflicts);
        if !self.must_restore && conflicts.any(|(_, conflict)| conflict == Conflict::OtherHistory) {
            oracle.expect(!oracle.is_causal(), "only an old copy causes different histories");
            self.must_restore = self.old_copy.is_some();
        }
    }

    pub fn is_idle(&self) -> bool {
        !self.must_restore && self.download.is_none()
    }

    pub fn next_deadline(&self) -> Option<u64> {
        let download = self.download.as_ref()?;
        Some(download.deadline.min(download.transfer.ask_at().as_micros() as u64))
    }

    fn start_old_copy(
        &mut self,
        cluster: &mut Replicas,
        oracle: &mut Oracle,
        id: ReplicaId,
    ) -> bool {
        let node = &mut cluster.nodes[id.index()];
        if self.old_copy.is_some() || node.host.is_none() {
            return false;
        }
        let Some(copy) = node.backup.take() else { return false };
        cluster.stop(id, cluster.now + 1_000);
        oracle.on_old_copy(&held_by_running_replicas(cluster));
        cluster.counts.add(Feature::OldCopy);
        let newest = cluster.exchange_disk(id, copy, 1);
        self.old_copy = Some(OldCopy { replica: id, newest });
        true
    }

    /// Handles a replica that has stopped because it has lost state.
    fn on_refused(&mut self, cluster: &mut Replicas, oracle: &mut Oracle, id: ReplicaId) {
        let Some(old_copy) = self.old_copy.as_mut().filter(|old_copy| old_copy.replica == id)
        else {
            return cluster.fail("a replica without data loss is never refused");
        };
        cluster.counts.add(Feature::RefusedOldCopy);
        match old_copy.newest.take() {
            Some(newest) => {
                oracle.on_old_copy(&held_by_running_replicas(cluster));
                cluster.exchange_disk(id, newest, self.random.between(1, 1_000));
            }
            // Peers have taken updates or confirmations from the copy, so now both directories lack some.
            None => self.must_restore = true,
        }
    }

    fn begin_backup(&mut self, cluster: &mut Replicas, source: ReplicaId) {
        let (client, address) = cluster.open_socket(0);
        let identity = cluster.config.identity_of(cluster.config.service, source);
        self.download = Some(Download {
            source,
            client,
            address,
            transfer: IncomingSnapshot::new(client.0, 0),
            writer: BackupWriter::new(
                ServiceTable::of::<Second>(),
                identity,
                Vec::new(),
                Path::new("backup"),
            ),
            deadline: cluster.now + BACKUP_TIMEOUT,
            is_for_restore: self.must_restore,
        });
    }

    fn continue_backup(&mut self, cluster: &mut Replicas, oracle: &mut Oracle) {
        let Some(download) = &mut self.download else { return };
        let is_complete = download.poll(cluster);
        if !is_complete && cluster.now < download.deadline {
            return;
        }
        let Some(Download { source, address, is_for_restore, writer, .. }) = self.download.take()
        else {
            return;
        };
        cluster.external_clients.remove(&address);
        cluster.has_external_event = true;
        if !is_complete {
            return;
        }
        let backup =
            Backup::parse(Path::new("backup"), &writer.into_inner()).expect("a backup can be read");
        let updates =
            updates_of(&backup.replica(newest_version(cluster)).expect("a backup can be read"));
        cluster.log(|| format!("the backup of rm{} has {updates:?}", source.0));
        cluster.counts.add(Feature::Backup);
        self.backup = Some((backup, updates));
        if is_for_restore {
            self.restore(cluster, oracle, 1_000);
        }
    }

    /// Stops all replicas, and starts each within this time on a new directory from the latest backup.
    fn restore(&mut self, cluster: &mut Replicas, oracle: &mut Oracle, within_ms: u64) -> bool {
        let Some((backup, updates)) = &self.backup else { return false };
        cluster.log(|| "the cluster is restored".into());
        let newest = newest_version(cluster);
        for id in cluster.config.membership.members() {
            let after_ms = self.random.between(1, within_ms.max(1));
            let identity = cluster.config.identity_of(newest, id);
            let directory = self.random.below(u64::MAX);
            let start = EPOCH + cluster.now + u64::from(id.0);
            let disk = backup.restore_on(newest, SimDisk::default(), &identity, directory, start);
            cluster.nodes[id.index()].service = newest;
            cluster.nodes[id.index()].backup = None;
            cluster.exchange_disk(id, disk.expect("a backup can be restored"), after_ms);
        }
        oracle.on_restore(updates);
        cluster.counts.add(Feature::Restore);
        if let Some(download) = self.download.take() {
            cluster.external_clients.remove(&download.address);
        }
        self.old_copy = None;
        self.must_restore = false;
        true
    }
}

impl Download {
    /// Handles the chunks that have arrived, and asks for more. Returns whether the backup is complete.
    fn poll(&mut self, cluster: &mut Replicas) -> bool {
        let now = Duration::from_micros(cluster.now);
        let codec = cluster.codec.with_types();
        while let Some(bytes) = cluster.receive(self.address) {
            if let Ok((_, Packet::BackupChunk(chunk))) = codec.decode(&bytes)
                && self.transfer.take(now, &chunk)
            {
                match self.writer.push(&chunk.bytes) {
                    Ok(Some(_)) => return true,
                    Ok(None) if !chunk.bytes.is_empty() => {}
                    // The replica has restarted.
                    Ok(None) | Err(_) => {
                        self.deadline = cluster.now;
                        return false;
                    }
                }
            }
        }
        if let Some(request) = self.transfer.ask(now) {
            let bytes =
                codec.encode(Sender::FrontEnd(self.client), &Packet::BackupRequest(request));
            cluster.send(
                self.address,
                node_address(self.source),
                bytes.expect("the request is short"),
            );
        }
        false
    }
}

fn newest_version(cluster: &Replicas) -> &'static ServiceTable {
    let all = cluster.nodes.iter().map(|node| node.service);
    all.max_by_key(|service| service.version).expect("a cluster has replicas")
}

/// Restarts a replica with the next version of the service. Returns whether it had the first one.
fn upgrade(cluster: &mut Replicas, id: ReplicaId, down_ms: u64) -> bool {
    if cluster.nodes[id.index()].service.version > 1 {
        return false;
    }
    cluster.stop(id, cluster.now + down_ms * 1_000);
    cluster.nodes[id.index()].service = ServiceTable::of::<Second>();
    true
}

fn held_by_running_replicas(cluster: &Replicas) -> Tags {
    let mut held = Tags::default();
    for host in cluster.nodes.iter().filter_map(|node| node.host.as_ref()) {
        held.merge(&updates_of(&host.state().replica));
    }
    held
}

/// Sends an update that depends on updates which another replica will never make, as any holder of a client
/// key can. It stays blocked, but must stop nothing else.
fn send_blocked_update(cluster: &mut Replicas, oracle: &mut Oracle, id: ReplicaId) -> bool {
    let membership = cluster.config.membership;
    if membership.replicas < 2 {
        return false;
    }
    let (client, address) = cluster.open_socket(0);
    let other = ReplicaId((id.0 + 1) % membership.replicas);
    let serial = Serial::default();
    let update = Update {
        id: RequestId { client, serial },
        period: 0,
        acknowledged: serial,
        prev: membership.zero().with(other, 2 * EPOCH),
        op: oracle.new_blocked_update().erased(),
        time_ms: 0,
    };
    let codec = cluster.codec.with_types();
    let bytes = codec.encode(Sender::FrontEnd(client), &Packet::Message(Message::Update(update)));
    cluster.send(address, node_address(id), bytes.expect("the update is short"));
    cluster.external_clients.remove(&address);
    true
}
