#!/usr/bin/env bash
# Builds the book in docs/ with mdBook, and checks its chapters and links. If mdBook is missing, --install
# puts it into target/tools: from conda-forge if micromamba exists, otherwise by compiling it. Without mdBook,
# the script reports that it did nothing.
#
#   scripts/mdbook.sh [--install]      the book is in target/book/html
set -euo pipefail
cd "$(dirname "$0")/.."

# The tested version of mdBook. Its server and its file watcher are not needed.
version=0.5.2
tools=target/tools

skip() {
  printf '\n!!! SKIPPED: the book was NOT built: %s\n\n' "$1" >&2
  exit 0
}

command -v python3 >/dev/null || skip "there is no python3"
mdbook="$(command -v mdbook || echo "$tools/bin/mdbook")"
if [[ ! -x $mdbook ]]; then
  [[ ${1:-} == --install ]] || skip "there is no mdbook; scripts/mdbook.sh --install gets it"
  { command -v micromamba >/dev/null && micromamba create -qy -p "$PWD/$tools" -c conda-forge "mdbook=$version"; } ||
    cargo install mdbook --version "$version" --locked --quiet --debug --no-default-features --features search \
      --root "$tools" --target-dir "$tools/target" || skip "mdbook cannot be installed here"
  rm -rf "$tools/target"
fi
rm -rf target/book/html
"$mdbook" build docs
PYTHONDONTWRITEBYTECODE=1 python3 scripts/book/built.py target/book/html
