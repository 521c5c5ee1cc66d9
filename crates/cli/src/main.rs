//! The program `chinwag`: the commands of [`chinwag_cli::run`] for the ready-made services.

use std::process::ExitCode;

/// With the allocator of glibc, a busy replica takes about a tenth fewer updates.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    chinwag_cli::run_ready_made()
}
