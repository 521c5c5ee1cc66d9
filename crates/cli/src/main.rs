//! The program `chinwag`: the commands of [`chinwag_cli::run`] for the ready-made services.

use std::process::ExitCode;

/// We use mimalloc because a busy replica handles about 10 % fewer updates with the allocator of glibc.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    chinwag_cli::run_ready_made()
}
