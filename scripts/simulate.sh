#!/usr/bin/env bash
# Simulates 700 runs, of which 200 are end-to-end, and three of thousands of requests. `.ci/run` derives the first
# seed from the commit. To search for new failures, give another one.
#
#   scripts/simulate.sh [SEED]      SIMULATE can name the program
set -euo pipefail
cd "$(dirname "$0")/.."
[[ -n ${SIMULATE:-} ]] || cargo build --quiet --release --package chinwag-simulator
simulate=("${SIMULATE:-${CARGO_TARGET_DIR:-target}/release/simulate}" --seed "${1:-400}" --threads 2)
"${simulate[@]}" --seeds 600
"${simulate[@]}" --seeds 100 --kill-leaders
"${simulate[@]}" --seeds 3 --large
