#!/usr/bin/env bash
# Mutates the protocol, one place at a time, and runs its tests (docs/internals/mutation.md). If cargo-mutants is
# missing, the script compiles it into target/tools.
#
#   scripts/mutation.sh [options of `cargo mutants`]
#
# Each mutant needs a build of the test program `protocol`, so select a few with `--re` or `--shard`.
set -euo pipefail
cd "$(dirname "$0")/.."

tools=$PWD/target/tools/cargo-mutants
PATH=$PATH:$tools/bin
command -v cargo-mutants >/dev/null ||
  cargo install cargo-mutants --version 27.1.0 --locked --quiet --debug --root "$tools"

export CARGO_INCREMENTAL=1
# The excluded files make no decision of the protocol.
exec cargo mutants --package chinwag-proto --exclude 'src/encoding/**' --exclude src/digests.rs \
  --exclude src/actor.rs --baseline skip --timeout 600 --cargo-arg=--test=protocol "$@"
