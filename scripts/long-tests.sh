#!/usr/bin/env bash
# Runs the long tests, which `cargo test` leaves out. `cargo test --release` runs them too, but to optimise the tests
# of the library and of the program `chinwag` takes longer than to run them without.
set -euo pipefail
cd "$(dirname "$0")/.."

cargo test --release --test all --no-fail-fast
cargo test --test library -- --ignored
cargo build --quiet --release --bin chinwag
CHINWAG_TESTED_PROGRAM=$(realpath "${CARGO_TARGET_DIR:-target}/release/chinwag")
export CHINWAG_TESTED_PROGRAM
# The skipped tests only measure.
cargo test --test deployed -- --ignored --skip ten_thousand_subscribers
cargo test --test deployed -- while_leaders_are_killed
