#!/usr/bin/env bash
# Runs the tests that `cargo test` leaves out because they need an optimised build. `cargo test --release` runs them
# too, but it also builds the unit tests again and repeats all short tests.
set -euo pipefail
cd "$(dirname "$0")/.."

ignored() { cargo test --quiet --test '*' "$@" -- --list --ignored | sed -n 's/: test$//p' | sort -u; }
in_debug=$(ignored)
in_release=$(ignored --release)
mapfile -t long < <(comm -23 <(echo "$in_debug") <(echo "$in_release"))
((${#long[@]} > 50)) || { echo "only ${#long[@]} long tests were found" >&2; exit 1; }
# The last test kills 100 leaders instead of 4 in an optimised build.
cargo test --release --test '*' --no-fail-fast -- "${long[@]}" causal_history_is_consistent_while_leaders_are_killed
