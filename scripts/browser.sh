#!/usr/bin/env bash
# Opens the explorer, the live view and the data page in a headless Chromium and clicks through them, and
# tests the HTTP API behind nginx and HAProxy. Installs these programs if they are absent, on Debian.
# With a directory as argument, leaves screenshots there; some of them are in docs/pictures.
set -euo pipefail
cd "$(dirname "$0")/.."

scripts/install.sh python3=python3 chromium=chromium,fonts-dejavu-core,fonts-noto-color-emoji nginx=nginx \
  haproxy=haproxy openssl=openssl mount=mount
cargo build --locked --quiet --workspace
programs="$(cargo metadata --locked --format-version 1 --no-deps | python3 -c '
import json, sys
print(json.load(sys.stdin)["target_directory"])')/debug"
[[ $# == 0 ]] || mkdir -p "$1"
PYTHONDONTWRITEBYTECODE=1 python3 scripts/browser/check.py "$programs" "$(command -v chromium)" "$@"
PYTHONDONTWRITEBYTECODE=1 python3 scripts/browser/live.py "$programs/chinwag" "$(command -v chromium)" "$@"
PYTHONDONTWRITEBYTECODE=1 python3 scripts/browser/data.py "$programs/chinwag" "$(command -v chromium)" "$@"

# Debian has nginx and HAProxy in a directory that only root has on its PATH.
PATH=$PATH:/usr/sbin
PYTHONDONTWRITEBYTECODE=1 python3 scripts/browser/proxies.py "$programs/chinwag" "$(command -v chromium)" \
  "$(command -v nginx)" "$(command -v haproxy)" "$@"
