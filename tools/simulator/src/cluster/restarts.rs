//! Stops and restarts the hosts of a simulated cluster, and checks the state that they recover. A *host* is
//! the production code that runs one replica.
//!
//! A replica is a *suspect* while the simulator knows that it has lost state, but the replica has not noticed
//! yet. It must find out from its peers, and then refuse to serve.

use super::*;
use crate::machine::disk::{SharedCell, SimStorage};
use chinwag_node::storage::FaultyDisk;

impl<C: Checker> Cluster<C> {
    /// Handles a host that has ended as planned.
    pub(super) fn on_host_exit(&mut self, id: ReplicaId, exit: Exit) {
        self.log(|| format!("machine {} exits: {exit:?}", id.0));
        match exit {
            Exit::Joined(name) => self.promote(id, name),
            Exit::Left if self.plan.is_end_to_end() => {
                self.end_process(id);
                self.nodes[id.index()].has_left = true;
            }
            Exit::Left => self.fail("a replica leaves only if an operator asks it to"),
        }
    }

    /// Ends the process of a replica, which then stays off until the operator starts it.
    fn end_process(&mut self, id: ReplicaId) {
        self.stop(id, self.now);
        self.nodes[id.index()].is_on = false;
        self.changed = Some(id);
    }

    /// Handles a host that has stopped with an error.
    pub(super) fn on_host_error(&mut self, id: ReplicaId, error: HostError) {
        self.log(|| format!("machine {} stops: {error}", id.0));
        let node = &self.nodes[id.index()];
        let is_loss = is_state_loss(&error);
        match (&error, node.suspect) {
            (HostError::Storage(_), _) if node.may_stop => self.lose_power(id),
            // The end-to-end run or the test decides whether this error is justified.
            _ if self.plan.is_end_to_end() || is_loss && self.has_foreign_disk => {
                self.end_process(id);
                self.nodes[id.index()].error = Some(error);
            }
            (_, Some(suspect)) if is_loss => self.on_detected_loss(id, suspect),
            (_, None) if is_loss => {
                self.fail("a replica without data loss is never refused");
            }
            (error, _) => self.fail(format!("a replica runs as long as its disk works: {error}")),
        }
    }

    /// Converts the data directory of a read replica that has joined, and restarts it as a member. The power
    /// is often cut during the conversion, to test that it is atomic.
    fn promote(&mut self, id: ReplicaId, name: MemberName) {
        let fails_at = self.nodes[id.index()].disk().and_then(|disk| disk.disk.fails_at);
        self.stop(id, self.now + 1_000);
        let node = &mut self.nodes[id.index()];
        let mut disk = node.disk.take().expect("the replica has run");

        let remains = SharedCell::default();
        disk.remains = Some(remains.clone());
        disk.disk.fails_at = fails_at;
        if fails_at.is_none() && !self.network.is_healed && self.random.chance(300) {
            disk.disk.fails_at = Some(disk.disk.steps() + self.random.between(1, 40));
        }

        match (node.promote(&self.config, disk.clone(), name), remains.take()) {
            (_, Some(remains)) => {
                self.counts.add(Feature::CutPromotion);
                self.lose_power_in_recovery(id, SimDisk { disk: remains, ..disk });
            }
            (Ok(disk), None) => node.disk = Some(disk),
            (Err(error), None) => self.fail(format!("a read replica can become a member: {error}")),
        }
    }

    /// Cuts the power of a machine until [`Cluster::switch_on`].
    pub fn switch_off(&mut self, id: ReplicaId) {
        self.lose_power(id);
        self.nodes[id.index()].is_on = false;
    }

    /// Starts the process of a machine after `after_ms`, unless the machine has no disk or is already
    /// running.
    pub fn switch_on(&mut self, id: ReplicaId, after_ms: u64) {
        let node = &mut self.nodes[id.index()];
        if node.disk.is_some() {
            node.is_on = true;
            node.error = None;
            node.has_left = false;
            self.schedule(self.now + after_ms * 1_000, Scheduled::Start(id));
        }
    }

    /// Handles a replica that has detected the loss of its state.
    fn on_detected_loss(&mut self, id: ReplicaId, suspect: Suspect) {
        self.counts.refused += 1;
        self.network.fault_free.clear();
        let node = &mut self.nodes[id.index()];
        node.host = None;

        match (suspect, node.own_disk.take()) {
            (Suspect::Swapped, Some(own)) => {
                node.disk = Some(own);
                node.suspect = None;
                node.down_ms = 100;
                self.schedule(self.now + 100_000, Scheduled::Start(id));
            }
            _ => self.end = Some(End::DetectedLoss),
        }
    }

    /// Cuts the power of a replica, and schedules its restart.
    pub(super) fn lose_power(&mut self, id: ReplicaId) {
        let Some(host) = self.nodes[id.index()].host.take() else { return };
        let remains = self.after_power_loss(host.into_storage::<SimStorage>().file.disk());
        let node = &mut self.nodes[id.index()];
        node.disk = Some(remains);
        let down_micros = node.down_ms.max(1) * 1_000;
        self.schedule(self.now + down_micros, Scheduled::Start(id));
    }

    /// Returns the disk after power loss. Chance decides which unsynced data remains.
    fn after_power_loss(&mut self, disk: &SimDisk) -> SimDisk {
        let survival_permille = self.random.pick(&[0, 500, 900, 1_000]);
        let piece_bytes = self.random.pick(&[1, 7, 64, 512]) as usize;
        disk.lose_power(piece_bytes, || self.random.chance(survival_permille))
    }

    /// Starts a stopped host again on its own disk, unless the machine has been switched off.
    pub(super) fn restart(&mut self, id: ReplicaId) {
        let node = &mut self.nodes[id.index()];
        if node.is_on
            && let Some(disk) = node.disk.take()
        {
            self.start(id, disk);
        }
    }

    /// Restarts a replica on this disk, for a test. From now on, a replica that detects lost data merely
    /// stops, and does not fail the run.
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

        let remains = SharedCell::default();
        let fails = self.nodes[id.index()].start_fails.take();
        disk.disk.fails_at = fails.map(|step| disk.disk.steps() + step);
        disk.remains = disk.disk.fails_at.is_some().then(|| remains.clone());

        self.log(|| format!("machine {} starts", id.0));
        let config = self.config;
        let has_faked_sync = disk.has_faked_sync;
        let original_disk = disk.clone();
        let node = &mut self.nodes[id.index()];
        node.is_on = true;
        node.disk = None;
        let mut opened = node.open(&config, disk, None, now, &self.configuration);

        let is_uninitialised =
            matches!(&opened, Err(HostError::Storage(StorageError::Uninitialised { .. })));
        if is_uninitialised && !node.was_up {
            // The read replica is new, or power was lost before its first start was complete.
            let number = Some(u64::from(node.directory).max(u64::from(id.0) + 1));
            opened = node.open(&config, original_disk.clone(), number, now, &self.configuration);
        }

        let remains: Option<FaultyDisk> = remains.take();
        if let (Err(HostError::Storage(_)), Some(remains)) = (&opened, remains) {
            return self.lose_power_in_recovery(id, SimDisk { disk: remains, ..original_disk });
        }

        if let Err(error) = opened {
            self.log(|| format!("machine {} does not start: {error}", id.0));
            if original_disk.damage.lock().permille > 0 {
                self.nodes[id.index()].disk = Some(original_disk.clone());
                self.nodes[id.index()].may_stop = false;
                self.on_host_error(id, error);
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
        self.schedule_step(id, now);
    }

    /// Cuts the power of a replica while it recovers its state, and schedules its restart.
    fn lose_power_in_recovery(&mut self, id: ReplicaId, disk: SimDisk) {
        self.log(|| format!("machine {} loses power while it recovers", id.0));
        self.counts.recoveries_cut += 1;
        let remains = self.after_power_loss(&disk);
        let node = &mut self.nodes[id.index()];
        node.disk = Some(remains);
        let down_micros = node.down_ms.max(1) * 1_000;
        self.schedule(self.now + down_micros, Scheduled::Start(id));
    }

    /// Fails the run if a host has recovered a wrong or incomplete state, unless a faked sync explains that.
    fn check_recovery(&mut self, id: ReplicaId, has_faked_sync: bool) {
        let Some(host) = &self.nodes[id.index()].host else { return };
        match self.checker.check_recovery(id, host.state()) {
            Recovery::Complete => {}
            Recovery::Incomplete | Recovery::Unknown if has_faked_sync => self.on_false_sync(id),
            Recovery::Incomplete => self.fail("sent data survives a power failure"),
            Recovery::Unknown => self.fail("recovered data equals written data"),
        }
    }

    /// Handles the loss of data that the disk had reported as synced. If a peer holds more of the replica's
    /// own records than the replica itself, the replica must detect the loss. Otherwise nobody can, and the
    /// run ends because no guarantee remains.
    fn on_false_sync(&mut self, id: ReplicaId) {
        if self.peer_knows_lost_updates(id) {
            self.mark_suspect(id, Suspect::FalseSync)
        } else {
            self.end = Some(End::UndetectableLoss);
        }
    }

    /// Marks a replica that has lost state, and lifts the faults that could keep it from hearing its peers.
    pub(super) fn mark_suspect(&mut self, id: ReplicaId, reason: Suspect) {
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
            |node: &Node| node.host.as_ref().map_or(0, |host| host.state().durable.count_of(id));
        let own = count(&self.nodes[id.index()]);
        let mut peers =
            self.nodes.iter().filter(|node| node.id != id && node.idle_until <= self.now);
        peers.any(|peer| count(peer) > own)
    }
}

/// Returns whether a replica has stopped because its peers know that it has lost state.
pub(crate) fn is_state_loss(error: &HostError) -> bool {
    matches!(
        error,
        HostError::StateLost { .. }
            | HostError::OtherCluster { .. }
            | HostError::NumbersReused { .. }
            | HostError::VotesLost { .. }
    )
}
