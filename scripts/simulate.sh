#!/usr/bin/env bash
# Simulates 1,200 runs of a few updates, 200 with changes of the members, 200 with leases and three of
# thousands of updates, and then shows that random runs find four repaired bugs. The seeds are fixed, so that
# a commit always gets the same verdict. To search for new failures, give another first seed.
#
#   scripts/simulate.sh [SEED]      SIMULATE can name the program
set -euo pipefail
cd "$(dirname "$0")/.."
[[ -n ${SIMULATE:-} ]] || cargo build --quiet --release --package chinwag-simulator
simulate=("${SIMULATE:-${CARGO_TARGET_DIR:-target}/release/simulate}" --seed "${1:-0}" --threads 2)
"${simulate[@]}" --seeds 1000
"${simulate[@]}" --seeds 200 --kill-leaders
"${simulate[@]}" --seeds 200 --changes
"${simulate[@]}" --seeds 200 --leases
"${simulate[@]}" --seeds 3 --large

# Exit code 1 means that a run has found the bug.
for bug in "pool: numbers requests by loans" "pool: key omits the dependencies" "session: trusts every token" \
    "host: compares only counts of records"; do
    echo "seeded bug: $bug"
    { "${simulate[@]}" --seeds 1000 --mutant "$bug" --no-shrink || [ $? = 1 ]; } | grep '^VIOLATED, seed'
done
