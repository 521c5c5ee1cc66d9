//! Injects faults into a simulated cluster, and ends them. `plan/fault.rs` describes each kind of fault.
//!
//! `plan/generate/` chooses the faults of a run. Those that need an operator are in `end_to_end/operator.rs`,
//! and `restarts.rs` handles power losses and recovery.

use super::*;
use crate::{
    machine::{WrongClock, disk::SimStorage},
    plan::fault::Machines,
    seeded_bugs::SessionBug,
};
use chinwag_node::protocol::Update;
use chinwag_proto::{
    causal::{RequestId, Serial},
    ordered::Phase,
};

impl<C: Checker> Cluster<C> {
    /// Begins a fault now. A fault that does not fit the present state is counted as skipped.
    pub fn begin_fault(&mut self, fault: Fault) {
        if self.network.is_healed {
            return;
        }
        if let Some(client) = fault.client() {
            return self.client_fault(client, fault);
        }
        if let Fault::Sever { machine, peer } = fault {
            self.log(|| format!("{fault:?}"));
            self.count_fault(fault);
            return self.network.sever((machine, peer));
        }

        // The remaining faults that name no machine affect the leader.
        let Some(id) = fault.machine().map(ReplicaId).or_else(|| self.leader()) else {
            self.counts.skipped += 1;
            return;
        };

        // While a replica runs with lost state, no new fault may hit a machine. The replica can only detect
        // the loss if it hears from the peers that know its lost updates.
        let is_up = self.nodes[id.index()].host.is_some();
        let has_suspect = self.nodes.iter().any(|node| node.suspect.is_some());
        if has_suspect || !is_up && fault.kind() != Kind::Isolate {
            self.counts.skipped += 1;
            return;
        }

        self.log(|| format!("machine {}: {fault:?}", id.0));
        self.count_fault(fault);
        self.machine_fault(id, fault);
    }

    fn count_fault(&mut self, fault: Fault) {
        *self.counts.faults.entry(fault.kind()).or_default() += 1;
    }

    /// Begins a fault of this machine, or of its links.
    fn machine_fault(&mut self, id: ReplicaId, fault: Fault) {
        let now = self.now;
        let until = now + fault.duration_ms() * 1_000;
        let node = &mut self.nodes[id.index()];
        node.down_ms = fault.duration_ms();
        let right_clock = WrongClock { from: now, until, error_ms: 0, slew_permille: 0 };

        match fault {
            Fault::Crash { at_operation: 0, .. } | Fault::CrashLeader { at_operation: 0, .. } => {
                self.lose_power(id)
            }
            Fault::Crash { at_operation, .. } | Fault::CrashLeader { at_operation, .. } => {
                node.may_stop = true;
                let Some(disk) = node.disk() else { return };
                disk.disk.fails_at = Some(disk.disk.steps() + at_operation);
            }
            Fault::Kill { .. } => self.stop(id, until),
            Fault::Stop { .. } => {
                let time = node.time(now);
                node.host.as_mut().expect("the replica is up").begin_stop(time);
                node.wake_at = time;
                self.schedule_step(id, now);
            }
            Fault::CrashStart { at_operation, .. } => {
                self.lose_power(id);
                self.nodes[id.index()].start_fails = Some(at_operation);
            }
            Fault::FalseDependencies { excess, .. } => self.claim_false_dependencies(id, excess),
            Fault::SyncFails { .. } => {
                node.may_stop = true;
                if let Some(disk) = node.disk() {
                    disk.disk.sync_fails = true;
                }
            }
            Fault::Lie { .. } => {
                if let Some(disk) = node.disk() {
                    disk.fakes_syncs = true;
                }
                self.schedule(until, Scheduled::FaultEnds(id, Kind::Lie));
            }
            Fault::Full { free_bytes, .. } => {
                if let Some(disk) = node.disk() {
                    disk.fill(free_bytes as usize);
                }
                self.schedule(until, Scheduled::FaultEnds(id, Kind::Full));
            }
            Fault::Pause { .. } | Fault::PauseLeader { .. } => {
                node.idle_until = node.idle_until.max(until)
            }
            Fault::Sleep { .. } => node.sleep(now, until),
            Fault::ClockAhead { by_ms, .. } => {
                node.wrong_clock =
                    Some(WrongClock { error_ms: by_ms.cast_signed(), ..right_clock });
            }
            Fault::ClockBehind { by_ms, .. } => {
                node.wrong_clock =
                    Some(WrongClock { error_ms: -by_ms.cast_signed(), ..right_clock });
            }
            Fault::Slew { speed_permille, .. } => {
                let slew_permille = speed_permille.cast_signed() - 1_000;
                node.wrong_clock = Some(WrongClock { slew_permille, ..right_clock });
            }
            Fault::Slow { step_ms, .. } => node.slow = (step_ms, until),
            Fault::Jump { by_ms, .. } => {
                node.jump(now, by_ms * 1_000);
                self.schedule_step(id, now);
            }
            Fault::Drift { speed_permille, .. } => {
                node.drift(now, speed_permille);
                self.schedule_step(id, now);
            }
            Fault::Partition { side, .. } => {
                self.split(self.planned_endpoint_count() + self.external_machines(), side, until)
            }
            Fault::OneWay { machine, to, .. } => self.network.cut((machine, to), until),
            Fault::Clog { machine, to, .. } => self.network.clog((machine, to), until),
            Fault::Isolate { with, .. } | Fault::IsolateLeader { with, .. } => {
                self.split(self.nodes.len() as Endpoint, with.and(id.0), until)
            }
            Fault::Disconnect { machine } => self.network.disconnect_all(now, machine),
            Fault::Checkpoint { .. } => self.checkpoint(id),
            Fault::CopyDisk { .. } => {
                node.backup = node.disk().map(|disk| disk.lose_power(64, || true));
            }
            Fault::SwapDisk { .. } => {
                if let Some(copy) = node.backup.clone() {
                    self.swap_disk(id, copy);
                }
            }
            Fault::Wipe { .. } => self.swap_disk(id, self.config.first_disk(id, 1)),
            _ => unreachable!("{fault:?} is no fault of a machine, or needs an end-to-end run"),
        }
    }

    /// Returns the machine of the consensus leader or candidate with the highest ballot.
    pub fn leader(&self) -> Option<ReplicaId> {
        let view = |node: &Node| {
            let state = node.host.as_ref()?.state();
            let leads = state.consensus.phase != Phase::Follower;
            leads.then_some((state.durable.epoch(), state.durable.acceptor().view, node.id))
        };
        self.nodes.iter().filter_map(view).max().map(|(_, _, machine)| machine)
    }

    /// Partitions the first `count` endpoints into `side` and the others, until the given time.
    fn split(&mut self, count: Endpoint, side: Machines, until: u64) {
        for (a, b) in (0..count).flat_map(|a| (0..count).map(move |b| (a, b))) {
            if side.contains(a) != side.contains(b) {
                self.network.cut((a, b), until);
            }
        }
    }

    /// Begins a fault whose target is a client.
    fn client_fault(&mut self, number: u16, fault: Fault) {
        let client = usize::from(number);
        let kind = fault.kind();
        let has_not_left = kind == Kind::Return && !self.vanished[client];
        if has_not_left || kind == Kind::Renew && self.vanished[client] {
            self.counts.skipped += 1;
            return;
        }

        self.log(|| format!("{fault:?}"));
        self.count_fault(fault);

        match kind {
            Kind::Roam => self.clients[client].roam(),
            Kind::Renew => self.restart_client(number),
            Kind::Return => {
                self.vanished[client] = false;
                let bug = Some(SessionBug::ReusesRequestNumbers);
                if self.config.client_bug() == bug && self.workloads[client].is_idle() {
                    self.open_session(number);
                }
                self.schedule_wake(client, self.now);
            }
            _ => self.vanished[client] = true,
        }
    }

    /// Kills the process of a replica, and schedules its restart for the time `until`. Its files keep all
    /// written bytes, whether they were synced or not.
    pub(crate) fn stop(&mut self, id: ReplicaId, until: u64) {
        let node = &mut self.nodes[id.index()];
        let Some(host) = node.host.take() else { return };
        let mut disk = host.into_storage::<SimStorage>().file.disk().clone();
        disk.disk.space = None;
        disk.disk.fails_at = None;
        disk.disk.sync_fails = false;
        node.disk = Some(disk);
        self.schedule(until, Scheduled::Start(id));
    }

    /// Sends an update with false dependencies from an unknown client, without the simulated network. The
    /// replica must reject it and not change.
    fn claim_false_dependencies(&mut self, id: ReplicaId, more: u64) {
        let membership = self.config.membership;
        let Some(host) = self.nodes[id.index()].host.as_ref() else { return };
        let client = ClientId((u64::MAX << 32) - self.counts.events);
        let serial = Serial::default();
        let Some(op) = self.checker.any_op() else { return };

        // Claim more records than the updates in the inbox could create, because the claim must still be
        // false when the replica handles it.
        let ahead = INBOX_MAX as u64 + more;
        let prev = membership.zero().with(id, host.state().durable.count_of(id) + ahead);
        let request = RequestId { client, serial };
        let update = Update { id: request, period: 0, acknowledged: serial, prev, op, time_ms: 0 };

        let packet = Packet::Message(Message::Update(update));
        let Ok(bytes) = self.codec.encode(Sender::FrontEnd(client), &packet) else { return };
        let to = node_address(id);
        let from = ([10, 2, 0, 1], 6_000).into();
        self.schedule(self.now, Scheduled::Message { to, from: self.sender_at(from), bytes });
    }

    fn checkpoint(&mut self, id: ReplicaId) {
        let node = &mut self.nodes[id.index()];
        let Some(host) = node.host.as_mut() else { return };
        let result = damage::as_host(|| host.checkpoint());

        // A checkpoint is always written and synced.
        if result.is_ok() {
            let disk = host.storage_mut::<SimStorage>().file.disk();
            let has_storage_bug = matches!(self.config.bug, Some(SimulatedBug::Storage(_)));
            disk.dirty = disk.dirty && has_storage_bug;
            disk.truly_dirty = disk.truly_dirty && (has_storage_bug || disk.fakes_syncs);
        }

        self.on_step(id, result.is_err());
        match result {
            Err(HostError::Storage(StorageError::NoSpace { .. })) | Ok(()) => {}
            Err(error) => self.on_host_error(id, error),
        }
    }

    /// Restarts a replica on an older disk, to test that it detects the loss. Detection requires a peer that
    /// knows updates which the older disk lacks. Without such a peer, the replica restarts on its own disk.
    fn swap_disk(&mut self, id: ReplicaId, disk: SimDisk) {
        let node = &mut self.nodes[id.index()];
        let Some(host) = node.host.take() else { return };
        let mut file = host.into_storage::<SimStorage>().file;
        let own = file.disk().lose_power(1, || true);
        let has_faked_sync = own.has_faked_sync;

        let opened = node.open(&self.config, disk, None, self.now, &self.configuration);
        let is_detectable = opened.is_ok() && !has_faked_sync && self.peer_knows_lost_updates(id);
        let node = &mut self.nodes[id.index()];
        if !is_detectable {
            node.host = None;
            return self.start(id, own);
        }

        self.counts.swapped += 1;
        self.network.disconnect_all(self.now, id.0);
        node.own_disk = Some(own);
        self.mark_suspect(id, Suspect::Swapped);
        self.schedule_step(id, self.now);
    }

    /// Ends a fault of a disk that was full or faked its syncs.
    pub(super) fn end_disk_fault(&mut self, id: ReplicaId, kind: Kind) {
        if let Some(disk) = self.nodes[id.index()].disk() {
            match kind {
                Kind::Full => disk.disk.space = None,
                _ => disk.fakes_syncs = false,
            }
        }
    }

    /// Ends all faults: links work again except severed ones, disks have space, and the remaining clients
    /// continue.
    pub fn end_faults(&mut self) {
        self.log(|| "the faults end".into());
        self.network.heal();

        let now = self.now;
        for index in 0..self.nodes.len() {
            let node = &mut self.nodes[index];
            node.slow = (0, 0);
            node.idle_until = 0;
            node.may_stop = false;
            node.start_fails = None;
            node.drift(now, 1_000);
            if let Some(disk) = node.disk() {
                disk.disk.space = None;
                disk.disk.fails_at = None;
                disk.disk.sync_fails = false;
                disk.fakes_syncs = false;
            }
            let id = self.nodes[index].id;
            if self.nodes[index].host.is_some() {
                self.schedule_step(id, now);
            }
        }
    }

    /// Repairs the severed links. Returns whether there were any.
    pub fn repair_severed_links(&mut self) -> bool {
        let were_severed = self.network.repair_severed_links();
        if were_severed {
            self.log(|| "severed links are restored".into());
        }
        were_severed
    }

    /// Returns the number of checks of all properties.
    pub fn checks(&self) -> u64 {
        self.checker.checks()
    }

    /// The counters of the network.
    pub fn stats(&self) -> crate::network::NetworkStats {
        self.network.stats
    }
}
