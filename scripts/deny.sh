#!/usr/bin/env bash
# Checks the licences, the duplicate versions and the sources of all dependencies, as deny.toml describes. If
# cargo-deny is missing, the script puts it into target/tools: from conda-forge if micromamba exists,
# otherwise by compiling it. Security advisories need the network, so they are not checked here.
set -euo pipefail
cd "$(dirname "$0")/.."

version=0.22.3
tools=$PWD/target/tools/cargo-deny-$version
PATH=$PATH:$tools/bin
if ! command -v cargo-deny >/dev/null; then
  { command -v micromamba >/dev/null && micromamba create -qy -p "$tools" -c conda-forge "cargo-deny=$version"; } ||
    command cargo install cargo-deny --version "$version" --quiet --debug --root "$tools"
fi
cargo-deny --locked --workspace check --hide-inclusion-graph licenses bans sources
