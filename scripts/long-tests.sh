#!/usr/bin/env bash
# Runs most long tests, which `cargo test` leaves out. `cargo test --release` runs them too, but to optimise the tests
# of the library and of the program `chinwag` takes longer than to run them without.
set -euo pipefail
cd "$(dirname "$0")/.."

cargo test --release --test all --no-fail-fast
cargo test --test library -- --ignored
# The other long tests of the program need an optimised build: `cargo test --release --test deployed`.
cargo test --test deployed -- --ignored garbage_flood one_way_link partitioned_replicas paused_replica
