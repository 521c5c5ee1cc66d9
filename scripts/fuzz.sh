#!/usr/bin/env bash
# Fuzzes decoders with libFuzzer, one after the other. A failing input stays in tools/fuzz/targets/artifacts. If
# cargo-fuzz is missing, the script compiles it into target/tools.
#
#   scripts/fuzz.sh [SECONDS [TARGET...]]      the default is 10 seconds for every target
#
# FUZZ_OPTIONS has further options for `cargo fuzz run`. With `--dev`, the build is faster and the runs are slower.
set -euo pipefail
cd "$(dirname "$0")/.."

version=0.13.2
tools=$PWD/target/tools/cargo-fuzz
PATH=$PATH:$tools/bin
if ! command -v cargo-fuzz >/dev/null; then
  cargo install cargo-fuzz --version "$version" --quiet --debug --root "$tools"
fi

seconds=${1:-10}
targets=("${@:2}")
# The fuzzer tests the versions of the dependencies that the workspace uses.
cp Cargo.lock tools/fuzz/targets/Cargo.lock
[[ ${#targets[@]} -gt 0 ]] || read -rd '' -a targets < <(cargo fuzz list --fuzz-dir tools/fuzz/targets) || true
read -ra options <<<"${FUZZ_OPTIONS:-}"

failed=()
for target in "${targets[@]}"; do
  printf '\n== %s\n' "$target"
  cargo fuzz run --fuzz-dir tools/fuzz/targets --sanitizer none "${options[@]}" "$target" -- \
    -max_total_time="$seconds" -timeout=20 -verbosity=0 -print_final_stats=1 || failed+=("$target")
done
[[ ${#failed[@]} == 0 ]] || { echo "failed: ${failed[*]}" >&2; exit 1; }
