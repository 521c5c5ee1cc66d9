//! Reports the steps of a simulated cluster to its checker, and asks the checker for violations.
//!
//! A *host* is the production code that runs one replica. `checker/mod.rs` defines the checker's interface.

use super::*;
use crate::machine::disk::SimStorage;
use chinwag_proto::Destination;

/// The longest delay of a link that counts as healthy, in milliseconds.
const HEALTHY_DELAY_MS_MAX: u64 = 200;

impl<C: Checker> Cluster<C> {
    /// Shows the last step of a host to the checker. `stopped` tells whether the step ended with an error.
    /// Returns how many messages the host could not decode.
    pub(super) fn on_step(&mut self, id: ReplicaId, stopped: bool) -> u64 {
        let node = &mut self.nodes[id.index()];
        let messages = node.messages.take();
        let unreadable = messages.unreadable;
        for feature in &messages.features {
            self.counts.add(*feature);
        }
        for peer in &messages.compared {
            *node.comparisons.entry(*peer).or_default() += 1;
        }
        if let Some(panic) = &messages.panic {
            assert!(self.expects_panics, "{panic}");
        }
        let gossip = messages.sent.iter().filter(|(_, sent)| matches!(sent, Message::Gossip(_)));
        self.counts.gossip += gossip.count() as u64;
        self.check_replies(id, &messages.sent);
        let node = &mut self.nodes[id.index()];

        // A replica that has lost state is not checked. An end-to-end run collects the journal entries
        // itself, once they are durable.
        if node.suspect.is_some() || self.plan.is_end_to_end() {
            return unreadable;
        }

        let written = node.written.take();
        let Some(host) = node.host.as_mut() else { return unreadable };
        let disk = host.storage_mut::<SimStorage>().file.disk();
        let synced = !disk.dirty;
        let truly_synced = !disk.truly_dirty;
        self.checker.on_step(HostStep {
            me: id,
            state: host.state(),
            messages: &messages,
            written: &written,
            synced,
            truly_synced,
            stopped,
        });
        unreadable
    }

    /// Checks that a step without a commit has only put its messages aside. Otherwise their effects would
    /// wait for the next timer, which the other checks would take for a delay in the network.
    pub(super) fn check_skipped_commit(&mut self, id: ReplicaId) {
        self.counts.add(Feature::SkippedCommit);
        if self.nodes[id.index()].messages.lock().handled > 0 {
            self.fail("a host that has handled a packet needs a commit");
        }
    }

    /// Checks that the records of a step's replies have left before these, as long as nothing has failed.
    fn check_replies(&mut self, id: ReplicaId, sent: &[(Destination, Message)]) {
        let settings = &self.plan.settings;
        let is_healthy = settings.loss + settings.corrupt + settings.outlier == 0
            && settings.delay_ms <= HEALTHY_DELAY_MS_MAX
            && self.plan.faults.iter().all(|fault| self.now < fault.at_ms * 1_000);
        // The operator of an end-to-end run, and a test without planned operations, cause faults of their
        // own.
        let is_planned = !self.plan.is_end_to_end() && !self.plan.operations.is_empty();
        if !is_healthy || !is_planned || settings.batch > 0 || settings.replicas == 1 {
            return;
        }

        for (_, message) in sent {
            let count = &mut self.nodes[id.index()].own_records_sent;
            match message {
                Message::Gossip(gossip) => {
                    let own = gossip.log.iter().filter(|record| record.origin == id);
                    *count = own.map(|record| record.key().seq).fold(*count, u64::max);
                }
                Message::UpdateReply { ts, .. } if ts.get(id) > *count => {
                    self.fail("a record leaves before its reply");
                }
                _ => {}
            }
        }
    }

    /// Checks the present state.
    pub fn check(&mut self, phase: CheckPhase) {
        let checked: Vec<_> = self.nodes.iter().map(|node| node.suspect.is_none()).collect();
        let violated = self.checker.violation(&self.workloads, &self.vanished, &checked, phase);
        if let Some(property) = violated {
            self.fail(property);
        }
    }

    /// Compares the values of all replicas by their digests, as `chinwag doctor` does.
    pub fn compare_values(&mut self) {
        let replicas =
            self.nodes.iter().filter_map(|node| Some(&node.host.as_ref()?.state().durable));
        let digests: Result<Vec<_>, _> =
            replicas.map(|replica| replica.value().digest(replica.value_ts())).collect();

        self.counts.add(Feature::DataComparison);
        if !digests.is_ok_and(|digests| digests.windows(2).all(|pair| pair[0] == pair[1])) {
            self.fail("all replicas end with equal data");
        }
    }

    /// Returns the number of requests that are not sent or not answered yet.
    pub fn pending_count(&self) -> usize {
        self.workloads.iter().map(Workload::pending_count).sum()
    }

    /// Returns the property that would be violated if the run ended now.
    pub fn unfinished(&mut self) -> Option<String> {
        // A recovering replica may rightly be waiting for a peer behind a severed link. Everything is checked
        // again after the links have been repaired.
        let is_recovering =
            |node: &Node| node.host.as_ref().is_some_and(|host| host.status().recovering);
        if self.network.is_severed() && self.nodes.iter().any(is_recovering) {
            return None;
        }

        let is_up = |node: &Node| node.host.is_some() && node.suspect.is_none();
        if !self.nodes.iter().all(is_up) {
            return Some("every replica restarts".into());
        }

        let mut workloads = self.workloads.iter().zip(&self.vanished);
        if workloads.any(|(workload, gone)| !gone && !workload.is_idle()) {
            return Some("every request is eventually answered".into());
        }

        let checked = vec![true; self.nodes.len()];
        let phase = if self.network.is_severed() { CheckPhase::Converged } else { CheckPhase::End };
        self.checker.violation(&self.workloads, &self.vanished, &checked, phase)
    }
}
