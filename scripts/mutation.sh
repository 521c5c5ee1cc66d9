#!/bin/sh
# Mutates src, one place at a time, and runs the fast tests of it (docs/internals/mutation.md).
#
#   scripts/mutation.sh [options of `cargo mutants`]     needs: cargo install cargo-mutants
#
# Each mutant needs a build of the test program `library`, so select a few with `--re` or `--shard`.
set -eu
cd "$(dirname "$0")/.."
export CARGO_INCREMENTAL=1
exec cargo mutants --package chinwag --file 'src/**' --file 'src/types/**' --test-package chinwag \
  --baseline skip --timeout 600 --cargo-arg=--test=library "$@"
