# Runs the gate for each change. Every night, runs each nightly part of `.ci/parts` as a job of its own.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  # Starts the nightly tier by hand.
  workflow_dispatch:

permissions:
  contents: read

jobs:
  select:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      # The parts of the gate share one build, so they are one job.
      names: ${{ steps.nightly.outputs.names || '["gate"]' }}
    steps:
      - uses: actions/checkout@v7
      - id: nightly
        if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        run: echo "names=$(jq -Rsc '[scan("\nnightly (\\S+)")[]]' .ci/parts)" >>"$GITHUB_OUTPUT"

  run:
    name: ${{ matrix.name }}
    needs: select
    strategy:
      fail-fast: false
      matrix:
        name: ${{ fromJSON(needs.select.outputs.names) }}
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      image: rust:1.100-bookworm
      # Some tests create network namespaces.
      options: --init --privileged
    steps:
      - uses: actions/checkout@v7
        with:
          # Some parts compare with the released commit.
          fetch-depth: 0
      # Debian's Node.js is too old for the JavaScript client.
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      # The nightly parts take the newest Python, and some tools, from conda-forge.
      - uses: mamba-org/setup-micromamba@v3
        if: matrix.name != 'gate'
        with:
          init-shell: none
      # The checkout belongs to another user than the container's root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run ${{ matrix.name }}
