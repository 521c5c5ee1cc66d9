//! The program `chinwag`: the commands of [`chinwag_cli::run`] for the ready-made services.

use std::process::ExitCode;

/// A checkpoint frees many small rows on another thread, which makes the allocator of glibc slow.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    chinwag_cli::run_ready_made()
}
