//! The sources of information for operators: logs, metrics, pages and recorded runs.

#[cfg(feature = "http")]
pub mod http;
pub mod live;
pub(in crate::runtime) mod metrics;
mod observer;
pub mod pages;
mod recorder;
mod trace;
mod warnings;
mod watcher;

pub use metrics::*;
pub use observer::*;
pub use recorder::*;
pub use trace::*;
pub use warnings::*;
pub use watcher::*;
