#!/usr/bin/env bash
# Runs each benchmark in its shortest form, in about two minutes. Fails if one does not work or loses data. Judges
# no speed, because the machine may be busy. CHINWAG and SIZE_LOAD can name the programs.
#
# Installs absent tools: from Debian, and the other servers from conda-forge into target/tools, because their
# Debian packages start a system service. Prints SKIPPED for a benchmark or a server that the machine cannot offer.
set -euo pipefail
cd "$(dirname "$0")/../.."
export PYTHONDONTWRITEBYTECODE=1
PATH=$PATH:/usr/sbin

skipped=() failed=()

# server PACKAGE PROGRAM...: succeeds if the programs exist, after an installation if necessary
server() {
  local tools=$PWD/target/tools/$1
  PATH=$PATH:$tools/bin
  has "${@:2}" || { has micromamba && micromamba create -qy -p "$tools" -c conda-forge "$1"; has "${@:2}"; }
}

has() {
  local program
  for program; do command -v "$program" >/dev/null || return; done
}

run() { # SCRIPT ARGUMENT...
  local began=$SECONDS status=0
  printf '\n-- %s\n' "$*"
  timeout --kill-after 10 600 "crates/bench/$1" "${@:2}" || status=$?
  echo "-- $1: $((SECONDS - began)) s"
  case $status in
    0) ;;
    77) skipped+=("$1, because the machine does not allow it") ;;
    *) failed+=("$1") ;;
  esac
}

CHINWAG=$(PYTHONPATH=crates/bench python3 -c 'import programs; print(programs.chinwag())')
SIZE_LOAD=$(PYTHONPATH=crates/bench python3 -c 'import programs; print(programs.size_load())')
export CHINWAG SIZE_LOAD
# Avoid /tmp, because it may be in memory.
mkdir -p target
work=$(mktemp -d "$PWD/target/smoke.XXXXXX")
trap 'rm -rf "$work"' EXIT

scripts/install.sh ip=iproute2 wrk=wrk || true
has wrk || skipped+=("HTTP in compare.sh, because wrk is missing")
systems=chinwag distant=without_token
if server etcd etcd etcdctl; then
  systems+=,etcd distant=request_times
else
  skipped+=("all comparisons with etcd, because it is missing")
fi
# This package also has Valkey under the names of Redis.
if server valkey-server valkey-server redis-server redis-benchmark; then
  systems+=,valkey
else
  skipped+=("all comparisons with Valkey and Redis, because they are missing")
fi

CLIENTS=1 REDIS_REQUESTS=1000 run compare.sh 1 1
run size.py --no-aims --systems "$systems" --baseline "$CHINWAG" --dir "$work" --json "$work/size.json" \
  --keys 2000 --large-mib 4 --limit-data-mib 4 --backlog 2000 --watches 20 --additions 1000 --elements 1000 \
  --churn-keys 2000 --idle-s 0 --kills 2 --fill-clients 8 --sample-ms 200
SOAK_DIR=$work run soak.py --no-aims 3000 1000 2000
run expiry.py --keys 200 --ttl 2 --afterwards 1
run subscribers.py --subscribers 100 --updates 5
run grow-and-shrink.py --no-aims
if has ip unshare; then
  run wide-area.py --no-aims "$distant"
else
  skipped+=("wide-area.py, because ip or unshare is missing")
fi

echo
for reason in "${skipped[@]}"; do echo "SKIPPED: $reason" >&2; done
for script in "${failed[@]}"; do echo "FAILED: $script" >&2; done
[[ ${#failed[@]} == 0 ]]
