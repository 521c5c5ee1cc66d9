//! The metrics of a replica, in the text format of Prometheus. Names and meanings: docs/reference/metrics.md.

use crate::{
    quic::ReplicaTransport,
    telemetry::{ApiMetrics, DiskWatch},
};
use chinwag_node::{
    protocol::ReplicaState,
    replica::lags,
    storage::EngineStats,
    wire::{LostPeer, Names, PeerLink, Readiness},
};
use chinwag_proto::{
    causal::ReplicaId,
    membership::{MemberName, Membership},
};
use prometheus_client::{
    collector::Collector,
    encoding::text,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{
        MetricType,
        counter::{ConstCounter, Counter},
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::{Registry, Unit},
};
use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

type Label = [(&'static str, String); 1];
type FloatGauge = Gauge<f64, AtomicU64>;

/// The media type of [`Metrics::text`].
pub const METRICS_MEDIA_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A counter for each value of one label. The values are string constants, so there are few.
#[derive(Clone, Debug, Default)]
pub(crate) struct LabelledCounter {
    label: &'static str,
    family: Family<Label, Counter>,
    /// A cache of counters by the address of their text, which avoids a lock and a search in the family.
    /// Equal texts at two addresses have two entries here, and share one counter.
    known: Vec<(&'static str, Counter)>,
}

impl LabelledCounter {
    pub fn add(&mut self, value: &'static str, by: u64) {
        let known = self.known.iter().find(|(text, _)| std::ptr::eq(*text, value));
        if let Some((_, counter)) = known {
            counter.inc_by(by);
            return;
        }

        let counter = self.family.get_or_create_owned(&[(self.label, label_value(value))]);
        counter.inc_by(by);
        self.known.push((value, counter));
    }
}

/// Converts text into a label value: `update reply` becomes `update_reply`.
fn label_value(text: &str) -> String {
    let parts = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join("_").to_ascii_lowercase()
}

/// The durations of disk operations, and the free space.
#[derive(Clone, Debug)]
pub(crate) struct DiskMetrics {
    pub sync: Histogram,
    pub checkpoint: Histogram,
    pub watch: DiskWatch,
    /// NaN while the free space is unknown, so that no alert takes it for zero.
    pub space_left: FloatGauge,
    waited: FloatGauge,
}

/// The metrics of a replica. Clones share them, and any thread can read them.
#[derive(Clone, Debug)]
pub struct Metrics {
    registry: Arc<Registry>,
    /// The metrics of the replica's HTTP API.
    pub api: ApiMetrics,
    pub(crate) received: LabelledCounter,
    pub(crate) received_bytes: LabelledCounter,
    pub(crate) sent: LabelledCounter,
    pub(crate) sent_bytes: LabelledCounter,
    pub(crate) dropped: LabelledCounter,
    pub(crate) updates: Counter,
    pub(crate) queries: Counter,
    pub(crate) blocked_queries: Counter,
    pub(crate) blocked_for: Histogram,
    pub(crate) oldest_blocked: FloatGauge,
    pub(crate) batch_records: Histogram,
    pub(crate) batch_bytes: Histogram,
    pub(crate) checkpoint_bytes: Gauge,
    pub(crate) torn_bytes: Counter,
    pub(crate) panics: Counter,
    pub(crate) disk: DiskMetrics,
    gauges: Gauges,
    engine: EngineMetrics,
}

/// Reads the statistics of the storage engine when the metrics are requested.
#[derive(Clone, Debug, Default)]
struct EngineMetrics(Arc<OnceLock<Arc<EngineStats>>>);

impl Collector for EngineMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> std::fmt::Result {
        let stats = self.0.get().cloned().unwrap_or_default();
        let help = "Size of the files with the rows.";
        encoder
            .encode_descriptor("engine", help, Some(&Unit::Bytes), MetricType::Gauge)?
            .encode_gauge(&stats.bytes.load(Relaxed))?;

        for (name, help, count) in [
            (
                "engine_written_bytes",
                "Size of all files that the engine has written.",
                &stats.written_bytes,
            ),
            ("engine_errors", "Failed reads and writes of the engine.", &stats.errors),
            ("engine_repairs", "Files repaired from their parity data.", &stats.repaired_files),
            (
                "engine_replacements",
                "Snapshots that have replaced damaged rows.",
                &stats.replacements,
            ),
        ] {
            let counter = ConstCounter::new(count.load(Relaxed));
            counter.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        }
        Ok(())
    }
}

#[derive(Clone, Debug, Default)]
struct Gauges {
    members: Gauge,
    waiting: Gauge,
    log: Gauge,
    pending: Gauge,
    failed: Gauge,
    executed: Gauge,
    readiness: Family<Label, Gauge>,
    lag: Family<Label, Gauge>,
    silent: Family<Label, Gauge>,
    round_trip: Family<Label, FloatGauge>,
    in_flight: Family<Label, Gauge>,
    loss: Family<Label, FloatGauge>,
    leader_changes: Counter,
    differs: Family<Label, Gauge>,
    uncompared: Family<Label, FloatGauge>,
    held: Family<Label, Gauge>,
}

fn latency_histogram() -> Histogram {
    // 16 us to 8 s.
    Histogram::new(exponential_buckets(16e-6, 2.0, 20))
}

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::with_prefix("chinwag");
        let r = &mut registry;

        let mut counts = |name, label, help| register_counts(r, name, label, help);
        let received = counts("messages_received", "kind", "Messages received and decoded");
        let received_bytes = counts("bytes_received", "kind", "Total size of received messages");
        let sent = counts("messages_sent", "kind", "Messages handed to the transport");
        let sent_bytes = counts("bytes_sent", "kind", "Total size of sent messages");
        let dropped = counts("dropped", "reason", "Dropped messages, datagrams and connections");

        let disk = register_disk(r);
        let gauges = register_gauges(r);
        let (updates, queries, blocked_queries) = register_requests(r);
        let (batch_records, batch_bytes) = register_batches(r);

        let blocked_for = latency_histogram();
        let help = "Time for which answered queries were blocked";
        r.register_with_unit("query_held_back", help, Unit::Seconds, blocked_for.clone());
        let oldest_blocked = FloatGauge::default();
        let help = "Age of the oldest blocked query";
        r.register_with_unit("query_held_back_oldest", help, Unit::Seconds, oldest_blocked.clone());

        let checkpoint_bytes = Gauge::default();
        let help = "Size of the last checkpoint without the rows of its tables";
        r.register_with_unit("checkpoint", help, Unit::Bytes, checkpoint_bytes.clone());
        let torn_bytes = Counter::default();
        let help = "Bytes of an incomplete last batch, discarded at the start";
        r.register("torn_bytes", help, torn_bytes.clone());

        let panics = Counter::default();
        r.register("service_panics", "Panics in methods of the service", panics.clone());

        let engine = EngineMetrics::default();
        r.register_collector(Box::new(engine.clone()));
        let api = ApiMetrics::default();
        api.register(r);

        let metrics = Self {
            registry: registry.into(),
            api,
            received,
            received_bytes,
            sent,
            sent_bytes,
            dropped,
            updates,
            queries,
            blocked_queries,
            blocked_for,
            oldest_blocked,
            batch_records,
            batch_bytes,
            checkpoint_bytes,
            torn_bytes,
            panics,
            disk,
            gauges,
            engine,
        };
        // The first commit comes only after the whole journal has been replayed.
        metrics.set_readiness(Readiness::Recovering);
        metrics
    }
}

fn register_counts(
    r: &mut Registry,
    name: &str,
    label: &'static str,
    help: &str,
) -> LabelledCounter {
    let counts = LabelledCounter { label, ..LabelledCounter::default() };
    r.register(name, help, counts.family.clone());
    counts
}

fn register_requests(r: &mut Registry) -> (Counter, Counter, Counter) {
    let mut counter = |name, help| {
        let counter = Counter::default();
        r.register(name, help, counter.clone());
        counter
    };
    let updates = counter("updates", "Updates recorded here for clients");
    let queries = counter("queries", "Queries answered");
    (updates, queries, counter("queries_held_back", "Queries that had to wait"))
}

fn register_batches(r: &mut Registry) -> (Histogram, Histogram) {
    let records = Histogram::new(exponential_buckets(1.0, 2.0, 13));
    r.register("batch_records", "Records in a batch of the journal", records.clone());
    let bytes = Histogram::new(exponential_buckets(64.0, 2.0, 15));
    r.register_with_unit("batch", "Size of a batch of the journal", Unit::Bytes, bytes.clone());
    (records, bytes)
}

fn register_disk(r: &mut Registry) -> DiskMetrics {
    let disk = DiskMetrics {
        sync: latency_histogram(),
        checkpoint: latency_histogram(),
        watch: DiskWatch::default(),
        space_left: FloatGauge::default(),
        waited: FloatGauge::default(),
    };
    disk.space_left.set(f64::NAN);

    let help =
        "Free space beyond that for a checkpoint and a compaction; at 0, updates are refused";
    r.register_with_unit("disk_space_left", help, Unit::Bytes, disk.space_left.clone());
    r.register_with_unit("fsync", "How long a sync took", Unit::Seconds, disk.sync.clone());
    let help = "How long a checkpoint took";
    r.register_with_unit("checkpoint_time", help, Unit::Seconds, disk.checkpoint.clone());
    let help = "How long the replica has been blocked by its current write or sync";
    r.register_with_unit("disk_wait", help, Unit::Seconds, disk.waited.clone());
    disk
}

fn register_gauges(r: &mut Registry) -> Gauges {
    let all = Gauges::default();
    r.register(
        "members",
        "Members of the cluster, whether or not they answer",
        all.members.clone(),
    );
    r.register("queries_waiting", "Queries blocked on missing dependencies", all.waiting.clone());
    r.register("log_records", "Records in the log", all.log.clone());
    r.register("pending_records", "Records blocked on missing dependencies", all.pending.clone());
    r.register(
        "failed_records",
        "Stored updates on which the service panicked",
        all.failed.clone(),
    );
    r.register(
        "executed_operations",
        "Entries in the executed operation table",
        all.executed.clone(),
    );
    r.register("replica_state", "1 for the current state of the replica", all.readiness.clone());

    let help = "Updates held here that a peer is not known to hold";
    r.register("replication_lag_updates", help, all.lag.clone());
    let help = "How long a peer has not answered; 0 while there is contact";
    r.register_with_unit("peer_silent", help, Unit::Seconds, all.silent.clone());
    let help = "The smoothed round-trip time to a peer";
    r.register_with_unit("peer_round_trip", help, Unit::Seconds, all.round_trip.clone());
    let help = "Gossip that was sent to a peer and has not been acknowledged";
    r.register_with_unit("peer_in_flight", help, Unit::Bytes, all.in_flight.clone());
    let help = "The share of lost packets on the connection to a peer";
    r.register_with_unit("peer_loss", help, Unit::Other("ratio".into()), all.loss.clone());
    r.register("leader_changes", "Changes of the consensus leader", all.leader_changes.clone());

    let help = "1 if a peer had another value at the last audit that compared it";
    r.register("peer_value_differs", help, all.differs.clone());
    let help = "Time since the last comparison of values with a peer, or since the start";
    r.register_with_unit("peer_uncompared", help, Unit::Seconds, all.uncompared.clone());
    r.register("updates_held", "Updates ever received, by origin", all.held.clone());
    all
}

impl Metrics {
    /// Counts the drops of this transport, including the datagrams that the kernel drops at its socket.
    pub fn watch_transport(&self, transport: &mut ReplicaTransport) {
        let mut dropped = self.dropped.clone();
        transport.on_drop(move |cause| dropped.add(cause.reason(), 1));
    }

    /// Reports the statistics of the replica's storage engine.
    pub fn watch_engine(&self, stats: Arc<EngineStats>) {
        self.engine.0.get_or_init(|| stats);
    }

    /// Returns all metrics in the text format of Prometheus.
    pub fn text(&self) -> String {
        self.disk.waited.set(self.disk.watch.waited().as_secs_f64());
        encode(&self.registry)
    }

    /// Sets the measurements of the links to the peers, and the number of changes of the leader.
    pub(crate) fn set_links(&self, names: &Names, links: &[PeerLink], leader_changes: u64) {
        let gauges = &self.gauges;
        for link in links {
            let label = [("peer", names.get(link.peer).to_string())];
            gauges.round_trip.get_or_create_owned(&label).set(link.round_trip().as_secs_f64());
            gauges.in_flight.get_or_create_owned(&label).set(gauge_value(link.in_flight_bytes));
            gauges.loss.get_or_create_owned(&label).set(f64::from(link.loss_permille) / 1_000.0);
        }
        gauges.leader_changes.inc_by(leader_changes.saturating_sub(gauges.leader_changes.get()));
    }

    /// Removes the series of a peer that has left the cluster, so that they raise no alert.
    pub(crate) fn remove_peer(&self, peer: MemberName) {
        let Gauges { round_trip, in_flight, loss, silent, lag, differs, uncompared, .. } =
            &self.gauges;
        let label = [("peer", format!("{peer:?}"))];
        for family in [round_trip, loss, uncompared] {
            family.remove(&label);
        }
        for family in [in_flight, silent, lag, differs] {
            family.remove(&label);
        }
    }

    /// Sets how long each peer has been silent, in seconds. A peer that is not in `lost` gets 0.
    pub(crate) fn set_silent_peers(
        &self,
        names: &Names,
        me: ReplicaId,
        membership: Membership,
        lost: &[LostPeer],
    ) {
        for peer in membership.members().filter(|peer| *peer != me) {
            let seconds = lost.iter().find(|lost| lost.peer == peer).map_or(0, |lost| lost.seconds);
            let label = [("peer", names.get(peer).to_string())];
            self.gauges.silent.get_or_create_owned(&label).set(seconds.into());
        }
    }

    /// Sets whether a peer's value differed in the last audit, and the time since that audit.
    pub(crate) fn set_audit_result(&self, peer: MemberName, differs: bool, age: Duration) {
        let label = [("peer", format!("{peer:?}"))];
        self.gauges.differs.get_or_create_owned(&label).set(differs.into());
        self.gauges.uncompared.get_or_create_owned(&label).set(age.as_secs_f64());
    }

    /// Updates the metrics that follow from the state.
    pub(crate) fn sample(
        &self,
        names: &Names,
        me: ReplicaId,
        membership: Membership,
        state: &ReplicaState,
    ) {
        let gauges = &self.gauges;
        let replica = &state.durable;
        gauges.members.set(gauge_value(membership.members().count() as u64));
        gauges.waiting.set(gauge_value(state.causal.waiting.len() as u64));
        gauges.log.set(gauge_value(replica.log_len() as u64));
        gauges.failed.set(gauge_value(replica.failed_records().count() as u64));
        gauges.pending.set(gauge_value(replica.pending_count() as u64));
        gauges.executed.set(gauge_value(replica.executed_count() as u64));

        let peers = (0..).map(ReplicaId).zip(lags(me, membership, state));
        for (peer, lag) in peers.filter(|(peer, _)| *peer != me && membership.is_member(*peer)) {
            let label = [("peer", names.get(peer).to_string())];
            gauges.lag.get_or_create_owned(&label).set(gauge_value(lag));
        }

        for (origin, _) in replica.replica_ts().entries() {
            // The timestamp itself also counts the numbers that were skipped after a removal or a restore.
            let count = replica.count_beyond(&replica.replica_ts().with(origin, 0));
            gauges
                .held
                .get_or_create_owned(&[("origin", format!("{origin:?}"))])
                .set(gauge_value(count));
        }
    }

    pub(crate) fn set_readiness(&self, readiness: Readiness) {
        for each in Readiness::ALL {
            let label = [("state", label_value(each.label()))];
            self.gauges.readiness.get_or_create_owned(&label).set((each == readiness).into());
        }
    }
}

/// Returns the metrics of a registry in the text format of Prometheus.
///
/// The library writes OpenMetrics, which tools such as `promtool` misread: it has further comments, and
/// describes a counter under a name without `_total`.
pub(super) fn encode(registry: &Registry) -> String {
    let mut open_metrics = String::new();
    text::encode_registry(&mut open_metrics, registry).expect("a string takes everything");

    let mut text = String::new();
    for family in open_metrics.split("# HELP ").skip(1) {
        let (name, rest) = family.split_once(' ').expect("a description follows the name");
        let (help, rest) = rest.split_once('\n').expect("each line ends");
        let mut lines = rest.lines();
        let kind = lines.next().and_then(|line| line.rsplit(' ').next()).expect("the type follows");

        let suffix = if kind == "counter" { "_total" } else { "" };
        text += &format!("# HELP {name}{suffix} {help}\n# TYPE {name}{suffix} {kind}\n");
        text.extend(lines.filter(|line| !line.starts_with('#')).flat_map(|line| [line, "\n"]));
    }
    text
}

fn gauge_value(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_is_recovering_before_its_first_commit() {
        let text = Metrics::default().text();

        assert!(text.contains("chinwag_replica_state{state=\"recovering\"} 1\n"), "{text}");
    }
}
