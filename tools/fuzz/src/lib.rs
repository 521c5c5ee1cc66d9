//! The fuzz targets: one check for each decoder of untrusted or stored bytes.
//!
//! The programs in `tools/fuzz/targets/` call these checks with inputs from libFuzzer. This package's test
//! calls them with their seed inputs in every test run, which keeps the seeds valid. A check panics if it
//! finds a bug, and otherwise returns whether the decoder accepted the input.

mod network;
mod storage;
mod text;
mod values;

use std::{panic::resume_unwind, thread};

/// A decoder with valid inputs from which a fuzzer starts.
pub struct Target {
    /// The name of its program in `tools/fuzz/targets/`.
    pub name: &'static str,
    /// Panics if the decoder is wrong for this input.
    pub check: fn(&[u8]) -> bool,
    /// Returns the valid inputs.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

impl Target {
    /// Runs the check on a thread with the smallest stack that a server has.
    pub fn run(&self, bytes: &[u8]) -> bool {
        thread::scope(|scope| {
            let thread = thread::Builder::new().stack_size(STACK_BYTES);
            let running = thread.spawn_scoped(scope, || (self.check)(bytes));
            running.expect("a thread can start").join().unwrap_or_else(|panic| resume_unwind(panic))
        })
    }
}

/// All fuzz targets.
pub const TARGETS: &[Target] = &[
    Target { name: "message", check: network::message, seeds: network::message_seeds },
    Target { name: "replica", check: network::replica, seeds: network::replica_seeds },
    Target { name: "token", check: network::token, seeds: network::token_seeds },
    Target { name: "journal", check: storage::journal, seeds: storage::journal_seeds },
    Target { name: "journal_batch", check: storage::batch, seeds: storage::batch_seeds },
    Target { name: "snapshot", check: storage::snapshot, seeds: storage::snapshot_seeds },
    Target { name: "backup", check: storage::backup, seeds: storage::backup_seeds },
    Target { name: "identity", check: storage::identity, seeds: storage::identity_seeds },
    Target { name: "cbor", check: values::cbor, seeds: values::cbor_seeds },
    Target { name: "compact", check: values::compact, seeds: values::compact_seeds },
    Target { name: "json", check: values::json, seeds: values::json_seeds },
    Target { name: "config", check: text::config, seeds: text::config_seeds },
    Target { name: "key_ring", check: text::key_ring, seeds: text::key_ring_seeds },
    Target { name: "api_tokens", check: text::api_tokens, seeds: text::api_token_seeds },
    Target {
        name: "idempotency_key",
        check: text::idempotency_key,
        seeds: text::idempotency_key_seeds,
    },
    Target { name: "plan", check: text::plan, seeds: text::plan_seeds },
];

/// The stack of a thread from `thread::spawn`, on which a program runs an embedded server or a client.
/// `chinwag serve` runs its replica on the main thread, which usually has more.
const STACK_BYTES: usize = 2 << 20;

/// The nesting of the deepest seeds. It overflows [`STACK_BYTES`] unless the decoder has a limit.
const LEVELS: usize = 30_000;

/// Bytes that a decoder may allocate for any input. Serde reserves up to 1 MiB for an announced length.
const ALLOCATED_ALWAYS: u64 = 4 << 20;

/// Additional bytes that a decoder may allocate per input byte. The TOML parser needs the most.
const ALLOCATED_PER_BYTE: u64 = 1_000;

/// Runs a decoder, and checks that its memory is in proportion to the input.
fn bounded<T>(input: &[u8], decode: impl FnOnce() -> T) -> T {
    within(ALLOCATED_ALWAYS + ALLOCATED_PER_BYTE * input.len() as u64, decode)
}

/// Runs a decoder, and checks that it never holds more than `bytes_max`.
fn within<T>(bytes_max: u64, decode: impl FnOnce() -> T) -> T {
    let mut result = None;
    let allocated = allocation_counter::measure(|| result = Some(decode())).bytes_max;
    assert!(
        allocated <= bytes_max,
        "{allocated} bytes were allocated, and {bytes_max} are allowed"
    );
    result.expect("the decoder has run")
}
