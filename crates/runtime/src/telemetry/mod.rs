//! The sources of information for operators: logs, metrics and pages.

// An `as` cast can change a number silently, which would corrupt the data that this module writes.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

mod timed_storage;

pub(crate) use observer::log_name;
pub use observer::{HEALTHY_WITHIN, Health, SAMPLE_INTERVAL, Telemetry};
pub use timed_storage::TimedStorage;

mod api_metrics;
mod disk_watch;
pub mod live;
pub(crate) mod metrics;
mod observer;
pub mod pages;
mod warnings;

pub(crate) use disk_watch::DiskWatch;
pub(crate) use metrics::DiskMetrics;
pub use metrics::{METRICS_MEDIA_TYPE, Metrics};

pub(crate) use api_metrics::ReloadedFile;
pub use api_metrics::{ApiMetrics, OpenWatch};
pub use warnings::{WARN_INTERVAL, Warnings};
