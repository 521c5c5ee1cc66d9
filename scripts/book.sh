#!/usr/bin/env bash
# Runs every command of the book (docs/) and of README.md, and compares its output with the page.
# scripts/book/run.py has the rules of such pages. Needs python3. `scripts/mdbook.sh` builds the book.
#
#   scripts/book.sh [--write] [PAGE...]      --write replaces differing output and excerpts by the actual ones
#   scripts/book.sh --list [PAGE...]         lists the commands, and which of them CI runs; runs none
set -euo pipefail
cd "$(dirname "$0")/.."
export PYTHONDONTWRITEBYTECODE=1
if [[ ${1:-} == --list ]]; then
  exec python3 scripts/book/run.py "$@"
fi
python3 scripts/book/excerpts.py "$@"
# The pages have these commands too, but a page has little time.
cargo build --locked --quiet --workspace
pages=()
for argument; do
  [[ $argument == --* ]] || pages+=("$argument")
done
for selection in '--workspace --examples' '--example five_phases' '--example add_wins'; do
  if grep -rqE "cargo (build|run) $selection" "${pages[@]:-docs}"; then
    # shellcheck disable=SC2086
    cargo build --locked --quiet $selection
  fi
done
python3 scripts/book/red.py
python3 scripts/book/run.py "$@"
