# Runs the regular and the conditional parts of `.ci/parts`. It names them, because a plain `.ci/run` trusts
# `.ci/passed`, which a pull request can edit.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  gate:
    name: ${{ matrix.part }}
    strategy:
      fail-fast: false
      matrix:
        part: [reference, product, models, lints, conformance, simulation, proofs, deep-models, clients, upgrade, book]
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
      # Some tests create network namespaces.
      options: --init --privileged
    steps:
      - uses: actions/checkout@v7
        with:
          # The part `upgrade` builds the released commit.
          fetch-depth: 0
      # Debian's Node.js is too old for the JavaScript client.
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      # The checkout belongs to another user than the container's root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run ${{ matrix.part }}
