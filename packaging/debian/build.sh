#!/usr/bin/env bash
# Builds the Debian package target/debian/chinwag.deb, as crates/cli/Cargo.toml describes it. If cargo-deb is
# missing, the script compiles it into target/tools.
set -euo pipefail
cd "$(dirname "$0")/../.."
scripts/install.sh dpkg-shlibdeps=dpkg-dev jq=jq

version=3.8.0
target=${CARGO_TARGET_DIR:-target}
tools=$PWD/target/tools/cargo-deb
PATH=$PATH:$tools/bin
command -v cargo-deb >/dev/null ||
  cargo install cargo-deb --version "$version" --quiet --debug --root "$tools"

cargo build --locked --release --package chinwag-cli

# The program writes its own manual pages and completions, so cargo-deb cannot build everything in one step.
program=$target/release/chinwag
generated=$target/release/generated
rm -rf "$generated"
mkdir -p "$generated/man"
"$program" man "$generated/man"
gzip --best --no-name "$generated"/man/*
for shell in bash fish zsh; do
  "$program" completions $shell >"$generated/$shell"
done

# The licences of most dependencies ask for their notices in each copy of the program.
linked=$(cargo tree --locked --package chinwag-cli --edges normal --prefix none | cut -d ' ' -f 1,2)
cargo metadata --locked --format-version 1 --filter-platform "$(rustc --print host-tuple)" |
  jq -r --arg linked "$linked" '.packages[] | "\(.name) v\(.version)" as $crate
    | select(.source and ($crate | IN($linked | split("\n")[])))
    | [$crate, .license // "-", .manifest_path] | @tsv' |
  while IFS=$'\t' read -r crate license manifest; do
    printf '\n==== %s: %s\n\n' "$crate" "$license"
    find "${manifest%/*}" -maxdepth 2 -type f ! -name '*.rs' \
      -iregex '.*/\(licen[cs]e\|copying\|notice\)[^/]*' | sort | xargs -r -d '\n' cat
  done >"$generated/LICENSE-DEPENDENCIES"
grep -q '^==== quinn-proto ' "$generated/LICENSE-DEPENDENCIES"

cargo-deb --locked --no-build --package chinwag-cli --output "$target/debian/chinwag.deb"
