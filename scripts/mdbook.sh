#!/usr/bin/env bash
# Builds the book in docs/ with mdBook, and checks its chapters and links. If mdBook is missing, --install
# puts it into target/tools: from conda-forge if micromamba exists, otherwise by compiling it. Without mdBook
# and that option, the script reports that it did nothing.
#
#   scripts/mdbook.sh [--install]      the book is in target/book/html
set -euo pipefail
cd "$(dirname "$0")/.."

# The tested version of mdBook. Its server and its file watcher are not needed.
version=0.5.4
tools=target/tools/mdbook-$version

scripts/install.sh python3=python3
mdbook="$(command -v mdbook || echo "$tools/bin/mdbook")"
if [[ ! -x $mdbook ]]; then
  if [[ ${1:-} != --install ]]; then
    echo '!!! SKIPPED: the book was NOT built: there is no mdbook; scripts/mdbook.sh --install gets it' >&2
    exit 0
  fi
  { command -v micromamba >/dev/null &&
    micromamba create -qy -p "$PWD/$tools" -c conda-forge "mdbook=$version"; } ||
    cargo install mdbook --version "$version" --quiet --debug --root "$tools" \
      --no-default-features --features search --target-dir "$tools/target"
  rm -rf "$tools/target"
fi
rm -rf target/book/html
"$mdbook" build docs
PYTHONDONTWRITEBYTECODE=1 python3 scripts/book/built.py target/book/html
