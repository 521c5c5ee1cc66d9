//! The metrics of the HTTP API, at a replica or a gateway. `metrics.rs` has those of the replica itself.

use prometheus_client::{
    encoding::text,
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::{Registry, Unit},
};
use std::time::Duration;

/// The method and the route. Both are constants, so that clients cannot create series.
type Route = [(&'static str, &'static str); 2];
type Status = [(&'static str, u16); 1];

/// The metrics of the HTTP API. Clones share them.
#[derive(Clone, Debug)]
pub struct ApiMetrics {
    requests: Family<(Route, Status), Counter>,
    durations: Family<Route, Histogram>,
    watches: Gauge,
}

/// Counts as one open watch until it is dropped.
#[derive(Debug)]
pub struct OpenWatch(Gauge);

impl Default for ApiMetrics {
    fn default() -> Self {
        // 250 us to 16 s.
        let seconds: fn() -> Histogram = || Histogram::new(exponential_buckets(250e-6, 2.0, 17));
        Self {
            requests: Family::default(),
            durations: Family::new_with_constructor(seconds),
            watches: Gauge::default(),
        }
    }
}

impl ApiMetrics {
    /// Counts a request whose response was ready after this time.
    pub fn record(&self, method: &'static str, route: &'static str, status: u16, time: Duration) {
        let route = [("method", method), ("route", route)];
        self.requests.get_or_create(&(route, [("status", status)])).inc();
        self.durations.get_or_create(&route).observe(time.as_secs_f64());
    }

    /// Counts a watch as open until the returned guard is dropped.
    pub fn open_watch(&self) -> OpenWatch {
        self.watches.inc();
        OpenWatch(self.watches.clone())
    }

    /// Returns only these metrics in the OpenMetrics text format.
    pub fn text(&self) -> String {
        let mut registry = Registry::with_prefix("chinwag");
        self.register(&mut registry);
        let mut text = String::new();
        text::encode(&mut text, &registry).expect("a string takes everything");
        text
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("api_requests", "Responses of the HTTP API", self.requests.clone());
        let help = "Time from the head of a request until its response is ready";
        registry.register_with_unit("api_request", help, Unit::Seconds, self.durations.clone());
        registry.register("api_watches", "Open watches of the HTTP API", self.watches.clone());
    }
}

impl Drop for OpenWatch {
    fn drop(&mut self) {
        self.0.dec();
    }
}
