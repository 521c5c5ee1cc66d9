//! The services of the operating system below the transport. Connections are in `quic/`, and keys in `tls/`.
//!
//! - `socket.rs` opens UDP and TCP sockets, and `ports.rs` finds free ports.
//! - `resolve.rs` runs DNS lookups, and `addresses.rs` chooses among their results.
//! - `clock.rs` reads the time, and `process.rs` detects a `fork`.

// An `as` cast can change a number silently, which would corrupt the data that this module writes.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

mod addresses;
mod clock;
mod ports;
mod process;
mod resolve;
pub(crate) mod socket;

pub use addresses::{describe_with_addresses, is_port_closed, locate, lookup, lookup_all};
pub(crate) use addresses::{find_listening, is_local};
pub use clock::{STOP_POLL, SystemClock};
pub use ports::free_addresses;
pub(crate) use process::Process;
pub(crate) use resolve::{AddressBook, LOOKUP_POLL, LookupResult, Lookups, ProbeLookups};
#[cfg(feature = "http")]
pub(crate) use socket::listen;

use std::sync::LazyLock;
use tokio::runtime::{Builder, Runtime};

/// Returns a tokio runtime for callers that have none. Its only thread starts on the first call and runs
/// until the process exits.
///
/// Panics in the child of a `fork`, which lacks this thread and would wait forever.
pub(crate) fn background_runtime() -> &'static Runtime {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(1).thread_name("chinwag").enable_all();
        builder.build().expect("the system refuses a thread or a file descriptor")
    });
    static OWNER: LazyLock<Process> = LazyLock::new(Process::current);

    assert!(
        OWNER.is_current(),
        "blocking clients do not work after a fork: fork before the first one"
    );
    &RUNTIME
}
