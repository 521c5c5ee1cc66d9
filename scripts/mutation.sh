#!/usr/bin/env bash
# Measures the blind spots of `check-all` and of the tests (docs/contributing.md). Installs a parser for Rust into
# target/tools, and passes its arguments to mutation.py.
set -euo pipefail
cd "$(dirname "$0")/.."

version=0.27.0
tools=${CARGO_TARGET_DIR:-target}/tools/tree-sitter-$version
if [[ ! -d $tools/tree_sitter_rust ]]; then
  scripts/install.sh pip3=python3-pip
  pip3 install --quiet --disable-pip-version-check --target "$tools" "tree-sitter==$version" tree-sitter-rust==0.24.2
fi
PYTHONPATH=$tools exec python3 -B scripts/mutation.py "$@"
