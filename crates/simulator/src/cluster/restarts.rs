//! Hosts that stop, lose power, restart, or refuse to serve because they have lost state.

use super::*;
use crate::disk::{SharedCell, SimStorage};
use chinwag_node::storage::FaultyDisk;

impl<C: Checker> Cluster<C> {
    /// Handles a host that has stopped with an error.
    pub(super) fn stopped(&mut self, id: ReplicaId, error: HostError) {
        self.log(|| format!("machine {} stops: {error}", id.0));
        let node = &self.nodes[id.index()];
        let is_loss = is_loss(&error);
        match (&error, node.suspect) {
            (HostError::Storage(_), _) if node.may_stop => self.lose_power(id),
            (HostError::Joined(name), _) => self.promote(id, *name),
            // The owner of the cluster judges the error.
            _ if self.plan.is_end_to_end() || is_loss && self.has_foreign_disk => {
                self.stop(id, self.now);
                self.nodes[id.index()].is_on = false;
                self.nodes[id.index()].error = Some(error);
                self.changed = Some(id);
            }
            (_, Some(suspect)) if is_loss => self.refused(id, suspect),
            (_, None) if is_loss => {
                self.fail("a replica without data loss is never refused");
            }
            (error, _) => self.fail(format!("a replica runs as long as its disk works: {error}")),
        }
    }

    /// Restarts a reader as the member that it has become. The power often fails in between.
    fn promote(&mut self, id: ReplicaId, name: MemberName) {
        let fails_at = self.nodes[id.index()].disk().and_then(|disk| disk.disk.fails_at);
        self.stop(id, self.now + 1_000);
        let node = &mut self.nodes[id.index()];
        let mut disk = node.disk.take().expect("the replica has run");
        let left = SharedCell::default();
        disk.left = Some(left.clone());
        disk.disk.fails_at = fails_at;
        if fails_at.is_none() && !self.network.is_healed && self.random.chance(300) {
            disk.disk.fails_at = Some(disk.disk.steps() + self.random.between(1, 40));
        }
        match (node.promote(&self.config, disk.clone(), name), left.take()) {
            (_, Some(left)) => {
                self.counts.add(Feature::CutPromotion);
                self.lose_power_in_recovery(id, SimDisk { disk: left, ..disk });
            }
            (Ok(disk), None) => node.disk = Some(disk),
            (Err(error), None) => self.fail(format!("a reader can become a member: {error}")),
        }
    }

    /// Cuts the power of a machine until [`Cluster::switch_on`].
    pub fn switch_off(&mut self, id: ReplicaId) {
        self.lose_power(id);
        self.nodes[id.index()].is_on = false;
    }

    /// Starts the process of a machine after this time, unless it has no disk or runs already.
    pub fn switch_on(&mut self, id: ReplicaId, after_ms: u64) {
        let node = &mut self.nodes[id.index()];
        if node.disk.is_some() {
            node.is_on = true;
            node.error = None;
            self.at(self.now + after_ms * 1_000, Scheduled::Start(id));
        }
    }

    /// Handles a replica that has detected the loss of its state.
    fn refused(&mut self, id: ReplicaId, suspect: Suspect) {
        self.counts.refused += 1;
        self.network.fault_free.clear();
        let node = &mut self.nodes[id.index()];
        node.host = None;
        match (suspect, node.own_disk.take()) {
            (Suspect::Swapped, Some(own)) => {
                node.disk = Some(own);
                node.suspect = None;
                node.down_ms = 100;
                self.at(self.now + 100_000, Scheduled::Start(id));
            }
            _ => self.end = Some(End::DetectedLoss),
        }
    }

    /// Cuts the power of a replica, and schedules its restart.
    pub(super) fn lose_power(&mut self, id: ReplicaId) {
        let Some(host) = self.nodes[id.index()].host.take() else { return };
        let left = self.after_power_loss(host.into_storage::<SimStorage>().file.disk());
        let node = &mut self.nodes[id.index()];
        node.disk = Some(left);
        let down = node.down_ms.max(1) * 1_000;
        self.at(self.now + down, Scheduled::Start(id));
    }

    /// Returns the disk after power loss. Chance decides which unsynced data remains.
    fn after_power_loss(&mut self, disk: &SimDisk) -> SimDisk {
        let survival = self.random.pick(&[0, 500, 900, 1_000]);
        let piece = self.random.pick(&[1, 7, 64, 512]) as usize;
        disk.lose_power(piece, || self.random.chance(survival))
    }

    pub(super) fn restart(&mut self, id: ReplicaId) {
        let node = &mut self.nodes[id.index()];
        if node.is_on
            && let Some(disk) = node.disk.take()
        {
            self.start(id, disk);
        }
    }

    /// Restarts a replica on this disk. From now on, a replica that detects lost data
    /// stops, and the run continues.
    pub fn restart_on(&mut self, id: ReplicaId, disk: SimDisk) {
        self.has_foreign_disk = true;
        self.nodes[id.index()].was_up = false;
        self.start(id, disk);
    }

    /// Kills a replica, and starts it with this disk after some time. Returns its previous disk.
    pub(crate) fn exchange_disk(
        &mut self,
        id: ReplicaId,
        disk: SimDisk,
        after_ms: u64,
    ) -> Option<SimDisk> {
        self.stop(id, self.now + after_ms * 1_000);
        let previous = self.nodes[id.index()].disk.replace(disk);
        self.switch_on(id, after_ms);
        previous
    }

    /// Starts a host on this disk.
    pub(super) fn start(&mut self, id: ReplicaId, mut disk: SimDisk) {
        let now = self.now;
        self.network.disconnect_all(now, id.0);
        let left = SharedCell::default();
        let fails = self.nodes[id.index()].start_fails.take();
        disk.disk.fails_at = fails.map(|step| disk.disk.steps() + step);
        disk.left = disk.disk.fails_at.is_some().then(|| left.clone());
        self.log(|| format!("machine {} starts", id.0));
        let config = self.config;
        let has_faked_sync = disk.has_faked_sync;
        let kept = disk.clone();
        let node = &mut self.nodes[id.index()];
        node.is_on = true;
        node.disk = None;
        let mut opened = node.open(&config, disk, None, now, &self.group);
        let nothing =
            matches!(&opened, Err(HostError::Storage(StorageError::Uninitialised { .. })));
        if nothing && !node.was_up {
            // The reader is new, or power was lost before its first start was complete.
            let number = Some(u64::from(node.directory).max(u64::from(id.0) + 1));
            opened = node.open(&config, kept.clone(), number, now, &self.group);
        }
        let left: Option<FaultyDisk> = left.take();
        if let (Err(HostError::Storage(_)), Some(left)) = (&opened, left) {
            return self.lose_power_in_recovery(id, SimDisk { disk: left, ..kept });
        }
        if let Err(error) = opened {
            self.log(|| format!("machine {} does not start: {error}", id.0));
            if kept.damage.lock().permille > 0 {
                self.nodes[id.index()].disk = Some(kept.clone());
                self.nodes[id.index()].may_stop = false;
                self.stopped(id, error);
            } else if has_faked_sync {
                self.end = Some(End::DetectedLoss);
            } else {
                self.fail(format!("written data can be read back: {error}"));
            }
            return;
        }
        node.was_up = true;
        if node.suspect.is_none() {
            self.check_recovery(id, has_faked_sync);
        }
        self.due(id, now);
    }

    /// Cuts the power of a replica while it recovers its state, and schedules its restart.
    fn lose_power_in_recovery(&mut self, id: ReplicaId, disk: SimDisk) {
        self.log(|| format!("machine {} loses power while it recovers", id.0));
        self.counts.recoveries_cut += 1;
        let left = self.after_power_loss(&disk);
        let node = &mut self.nodes[id.index()];
        node.disk = Some(left);
        let down = node.down_ms.max(1) * 1_000;
        self.at(self.now + down, Scheduled::Start(id));
    }

    fn check_recovery(&mut self, id: ReplicaId, has_faked_sync: bool) {
        let Some(host) = &self.nodes[id.index()].host else { return };
        match self.checker.check_recovery(id, host.state()) {
            Recovery::Complete => {}
            Recovery::Incomplete | Recovery::Unknown if has_faked_sync => self.on_false_sync(id),
            Recovery::Incomplete => self.fail("sent data survives a power failure"),
            Recovery::Unknown => self.fail("recovered data equals written data"),
        }
    }

    /// Handles the loss of confirmed data. If a peer holds more of the replica's own records than the replica
    /// itself, the replica must detect the loss. Otherwise nobody can detect it, and no guarantee remains.
    fn on_false_sync(&mut self, id: ReplicaId) {
        if self.peer_knows_lost_updates(id) {
            self.suspect(id, Suspect::FalseSync)
        } else {
            self.end = Some(End::UndetectableLoss);
        }
    }

    pub(super) fn suspect(&mut self, id: ReplicaId, reason: Suspect) {
        self.nodes[id.index()].suspect = Some(reason);
        self.nodes[id.index()].idle_until = 0;
        for node in &mut self.nodes {
            node.slow = (0, 0);
        }
        self.network.fault_free = vec![id.0];
    }

    /// Returns whether a running peer holds more of the replica's own records than the replica itself.
    pub(super) fn peer_knows_lost_updates(&self, id: ReplicaId) -> bool {
        let count =
            |node: &Node| node.host.as_ref().map_or(0, |host| host.state().replica.count_of(id));
        let own = count(&self.nodes[id.index()]);
        let mut peers =
            self.nodes.iter().filter(|node| node.id != id && node.idle_until <= self.now);
        peers.any(|peer| count(peer) > own)
    }
}

/// Returns whether a replica has stopped because its peers know that it has lost state.
pub(crate) fn is_loss(error: &HostError) -> bool {
    matches!(
        error,
        HostError::StateLost { .. }
            | HostError::OtherCluster { .. }
            | HostError::NumbersReused { .. }
            | HostError::VotesLost { .. }
    )
}
