#!/usr/bin/env bash
# Builds the Debian package target/debian/chinwag.deb, as crates/cli/Cargo.toml describes it. If cargo-deb is
# missing, the script compiles it into target/tools.
set -euo pipefail
cd "$(dirname "$0")/../.."
scripts/install.sh dpkg-shlibdeps=dpkg-dev

version=3.8.0
target=${CARGO_TARGET_DIR:-target}
tools=$PWD/target/tools/cargo-deb
PATH=$PATH:$tools/bin
command -v cargo-deb >/dev/null ||
  cargo install cargo-deb --version "$version" --locked --quiet --debug --root "$tools"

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

cargo-deb --locked --no-build --package chinwag-cli --output "$target/debian/chinwag.deb"
