//! A replica is replaced as `docs/replace.md` says: each replica restarts, at its own moment, with the
//! changed configuration, and records the replacement. Then the new replica copies the data.

use super::*;
use crate::random::Random;

/// The process that restarts with the changed configuration.
#[derive(Clone, Copy, Debug)]
pub enum Process {
    /// A replica; power is lost at this step of its disk, if that is generated.
    Replica(ReplicaId, Option<u64>),
    /// A client.
    Client(u16),
}

impl<C: Checker> Cluster<C> {
    pub(super) fn replace(&mut self, fault: Fault) {
        if fault.amount.is_multiple_of(2) {
            self.leave(ReplicaId(fault.target));
        }
        let mut random = Random::of(&[self.plan.seed, fault.at_ms, 0x4e7]);
        let power_lost = Some(fault.amount / 2).filter(|step| *step > 0);
        let members =
            self.config.membership(true).members().map(|id| Process::Replica(id, power_lost));
        let clients = (0..self.clients.len() as u16).map(Process::Client);
        for target in members.chain(clients) {
            let at = self.now + random.between(1, fault.duration_ms.max(1)) * 1_000;
            self.at(at, Scheduled::Reconfigure(target));
        }
        if let Some(newcomer) = self.nodes.last_mut() {
            newcomer.absent = false;
        }
    }

    /// The replica and its disk are lost permanently.
    pub(super) fn leave(&mut self, old: ReplicaId) {
        self.log(|| format!("rm{} is lost permanently", old.0));
        let node = &mut self.nodes[old.index()];
        node.host = None;
        node.disk = None;
        node.absent = true;
        if node.suspect.take().is_some() {
            // The replica is gone, so nobody needs to detect that its disk was replaced.
            node.own_disk = None;
            self.network.fault_free.clear();
        }
        self.checker.lost(old);
    }

    pub(super) fn changed(&mut self, target: Process) {
        if self.nodes.iter().any(|node| node.suspect.is_some()) {
            // The operator stops watching restored disks now.
            return self.at(self.now + 200_000, Scheduled::Reconfigure(target));
        }
        match target {
            Process::Client(client) => self.renew(client, true),
            Process::Replica(id, _) if self.config.membership(true).is_newcomer(id) => {
                self.nodes[id.index()].is_reconfigured = true;
                let mutation = self.disk_mutation();
                self.start(
                    id,
                    SimDisk { mutation, ..SimDisk::default() },
                    Some(u64::from(id.0) + 1),
                );
            }
            Process::Replica(id, power_lost) => {
                self.log(|| format!("rm{} gets the changed configuration", id.0));
                let is_calm = self.network.is_healed;
                let node = &mut self.nodes[id.index()];
                node.is_reconfigured = true;
                node.start_fails = power_lost.filter(|_| !is_calm).or(node.start_fails);
                self.stop(id, self.now + 10_000);
            }
        }
    }

    /// Handles a new replica that has received its copy.
    pub(super) fn has_copy(&mut self, id: ReplicaId) {
        self.log(|| format!("rm{} has its copy", id.0));
        let node = &mut self.nodes[id.index()];
        node.awaits_copy = false;
        let unreadable = node.messages.take().unreadable;
        node.messages.borrow_mut().unreadable = unreadable;
        node.written.take();
        let Some(host) = &node.host else { return };
        self.counts.copies += 1;
        self.checker.copied(id, host.state());
    }
}
