//! The metrics that a replica and a gateway have in common: the HTTP API, reloads and the version.
//! `metrics.rs` has those of the replica itself.

use chinwag_node::wire::Versions;
use prometheus_client::{
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::{Registry, Unit},
};
use std::{
    collections::BTreeMap,
    sync::{Arc, PoisonError, RwLock},
    time::Duration,
};

/// The method and the route. Both are constants, so that clients cannot create series.
type Route = [(&'static str, &'static str); 2];
type Status = [(&'static str, u16); 1];
type File = [(&'static str, &'static str); 1];

/// The series that a response updates, by its status, method and route.
type Series = BTreeMap<(u16, &'static str, &'static str), (Counter, Histogram)>;

/// The metrics of the HTTP API. Clones share them.
#[derive(Clone, Debug)]
pub struct ApiMetrics {
    requests: Family<(Route, Status), Counter>,
    durations: Family<Route, Histogram>,
    /// Handles into both families, each of which would hash its labels for every request.
    series: Arc<RwLock<Series>>,
    watches: Gauge,
    answered_at_once: Counter,
    not_answered_at_once: Counter,
    reload_failed: Family<File, Gauge>,
}

/// A file that a server reads again at SIGHUP.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReloadedFile {
    Tokens,
    KeyRing,
    Certificate,
}

/// Counts as one open watch until it is dropped.
#[derive(Debug)]
pub struct OpenWatch(Gauge);

impl Default for ApiMetrics {
    fn default() -> Self {
        // 250 us to 16 s.
        let seconds: fn() -> Histogram = || Histogram::new(exponential_buckets(250e-6, 2.0, 17));
        let metrics = Self {
            requests: Family::default(),
            durations: Family::new_with_constructor(seconds),
            series: Arc::default(),
            watches: Gauge::default(),
            answered_at_once: Counter::default(),
            not_answered_at_once: Counter::default(),
            reload_failed: Family::default(),
        };

        for file in [ReloadedFile::Tokens, ReloadedFile::KeyRing, ReloadedFile::Certificate] {
            metrics.set_reload_failed(file, false);
        }
        metrics
    }
}

impl ApiMetrics {
    /// Counts a request whose response was ready after this time.
    pub fn record(&self, method: &'static str, route: &'static str, status: u16, time: Duration) {
        let key = (status, method, route);
        let count = |(requests, durations): &(Counter, Histogram)| {
            requests.inc();
            durations.observe(time.as_secs_f64());
        };
        if let Some(known) = self.series.read().unwrap_or_else(PoisonError::into_inner).get(&key) {
            return count(known);
        }

        let labels = [("method", method), ("route", route)];
        let requests = self.requests.get_or_create_owned(&(labels, [("status", status)]));
        let new = (requests, self.durations.get_or_create_owned(&labels));
        count(&new);
        self.series.write().unwrap_or_else(PoisonError::into_inner).insert(key, new);
    }

    /// Counts the first tries of queries that have got an answer, and those that need an ordinary call.
    pub fn record_first_tries(&self, answered: usize, missed: usize) {
        self.answered_at_once.inc_by(answered as u64);
        self.not_answered_at_once.inc_by(missed as u64);
    }

    /// Counts a watch as open until the returned guard is dropped.
    pub fn open_watch(&self) -> OpenWatch {
        self.watches.inc();
        OpenWatch(self.watches.clone())
    }

    pub(crate) fn set_reload_failed(&self, file: ReloadedFile, has_failed: bool) {
        let name = match file {
            ReloadedFile::Tokens => "tokens",
            ReloadedFile::KeyRing => "key_ring",
            ReloadedFile::Certificate => "certificate",
        };
        self.reload_failed.get_or_create(&[("file", name)]).set(has_failed.into());
    }

    /// Returns only these metrics in the text format of Prometheus.
    pub fn text(&self) -> String {
        let mut registry = Registry::with_prefix("chinwag");
        self.register(&mut registry);
        super::metrics::encode(&registry)
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Queries of the HTTP API that this member answered at their first try";
        registry.register("api_first_try_answers", help, self.answered_at_once.clone());
        let help = "First tries of the HTTP API that got no answer, and so needed an ordinary call";
        registry.register("api_first_try_misses", help, self.not_answered_at_once.clone());
        registry.register("api_requests", "Responses of the HTTP API", self.requests.clone());
        let help = "Time from the head of a request until its response is ready";
        registry.register_with_unit("api_request", help, Unit::Seconds, self.durations.clone());
        registry.register("api_watches", "Open watches of the HTTP API", self.watches.clone());
        let help =
            "1 if the last SIGHUP has found a mistake in the tokens, key ring or certificate";
        registry.register("reload_failed", help, self.reload_failed.clone());
        register_versions(registry);
    }
}

/// Registers a gauge instead of a metric of the type `info`, which Prometheus's older text format lacks.
fn register_versions(registry: &mut Registry) {
    let Versions { chinwag, wire_format, disk_format, backup_format } = Versions::current();
    let labels = [
        ("version", chinwag),
        ("wire_format", wire_format.to_string()),
        ("disk_format", disk_format.to_string()),
        ("backup_format", backup_format.to_string()),
    ];

    let info = Family::<_, Gauge>::default();
    info.get_or_create(&labels).set(1);
    registry.register("build_info", "Always 1; the labels show the release and its formats", info);
}

impl Drop for OpenWatch {
    fn drop(&mut self) {
        self.0.dec();
    }
}
