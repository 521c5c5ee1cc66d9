#!/usr/bin/env bash
# Compares chinwag with the machine's baselines and with other servers, on loopback. The speed of a shared
# machine varies, so the cases alternate and the median round is shown. Compare only figures of the same run.
#
# Needs python3. Also measures Redis (Debian: redis-server, redis-tools) and three etcd nodes (Debian:
# etcd-server, wrk), or reports that they are missing. Debian has no load generator for small etcd values, so
# wrk uses etcd's HTTP gateway, which adds overhead.
#
#   crates/bench/compare.sh [ROUNDS [SECONDS]]      3 rounds, 2 seconds for each case
#
# CHINWAG can name the program, CLIENTS the numbers of clients ("1 16 64"), and REDIS_REQUESTS the number of
# requests in the cases of Redis that do not wait for the disk (50000).
set -euo pipefail
cd "$(dirname "$0")/../.."
rounds=${1:-3} seconds=${2:-2} requests=${REDIS_REQUESTS:-50000}
[[ -n ${CHINWAG:-} ]] || cargo build --quiet --release --bin chinwag
chinwag=${CHINWAG:-${CARGO_TARGET_DIR:-target}/release/chinwag}
mkdir -p target
work=$(mktemp -d "$PWD/target/compare.XXXXXX") # Avoid /tmp, because it may be in memory.
started=()
finish() {
  for process in "${started[@]}"; do kill "$process" 2>/dev/null || true; done
  wait
  rm -rf "$work"
}
trap finish EXIT

port() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'; }

await() { # COMMAND: repeats it until it succeeds, for at most a minute
  local end=$((SECONDS + 60))
  until "$@" >"$work/await.out" 2>&1; do
    ((SECONDS < end)) || { tail "$work"/*.log "$work/await.out"; echo "not ready after a minute: $*"; exit 1; } >&2
    sleep 0.1
  done
}

answers() { # URL [BODY]
  python3 -c 'import sys, urllib.request as http
http.build_opener(http.ProxyHandler({})).open(sys.argv[1], sys.argv[2].encode() or None, 10)' "$1" "${2:-}"
}

replica() { # NAME LEVEL: one replica at this level of durability
  cat >"$work/$1.toml" <<TOML
cluster = "$1"
service = "kv"
replicas = ["127.0.0.1:$(port)"]
[replica]
id = 0
data_dir = "$1"
durability.level = "$2"
TOML
  "$chinwag" init --config "$work/$1.toml" >/dev/null
  "$chinwag" serve --config "$work/$1.toml" 2>"$work/$1.log" &
  started+=($!)
}

row() { # CASE CLIENTS PER_SECOND P50_US
  printf '%s\t%s\t%s\t%s\n' "$@" >>"$work/rows"
}

ours() { # CASE CLIENTS ARGUMENTS
  local case=$1 clients=$2
  shift 2
  "$chinwag" bench "$@" --clients "$clients" --seconds "$seconds" --json |
    python3 -c 'import json, sys
row = json.load(sys.stdin)
print(row["per_second"], row["p50_us"])' | { read -r rate half && row "$case" "$clients" "$rate" "$half"; }
}

redis() { # CASE CLIENTS PORT TEST REQUESTS
  redis-benchmark -p "$3" -c "$2" -n "$5" -d 32 -r 16 -t "$4" --csv |
    python3 -c 'import csv, sys
row = list(csv.DictReader(sys.stdin))[0]
print(row["rps"], float(row["p50_latency_ms"]) * 1000)' |
    { read -r rate half && row "$1" "$2" "$rate" "$half"; }
}

http() { # CASE CLIENTS URL METHOD BODY: one of three servers is asked
  local figures
  figures=$(METHOD=$4 BODY=$5 wrk -t1 --timeout 30s -c"$2" -d"${seconds}s" -s "$work/request.lua" "$3" 2>&1 >/dev/null)
  read -r rate half failed <<<"$figures"
  [[ $failed == 0 ]] || { echo "$1: $failed requests failed" >&2; exit 1; }
  row "$1" "$2" "$rate" "$half"
}

replica durable fsync
replica volatile os
api=$(port) bank=$(port)
"$chinwag" cluster --dir "$work/three" --replicas 3 --api "$api" >"$work/three.log" 2>&1 &
started+=($!)
"$chinwag" cluster --dir "$work/bank" --replicas 3 --service bank --api "$bank" >"$work/bank.log" 2>&1 &
started+=($!)
if command -v redis-server >/dev/null && command -v redis-benchmark >/dev/null; then
  always=$(port) everysec=$(port)
  for level in always everysec; do
    mkdir "$work/redis-$level"
    redis-server --port "${!level}" --bind 127.0.0.1 --save '' --appendonly yes --appendfsync "$level" \
      --dir "$work/redis-$level" >"$work/redis-$level.log" &
    started+=($!)
  done
fi
# A value of 32 bytes, and the same value as a request to etcd's gateway, in base64.
text=0123456789abcdef0123456789abcdef
etcd_text='{"key":"a2V5","value":"MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="}'
if command -v wrk >/dev/null; then
  cat >"$work/request.lua" <<'LUA'
wrk.method = os.getenv("METHOD")
wrk.body = os.getenv("BODY")
wrk.headers["Content-Type"] = "application/json"
if os.getenv("SESSION") then -- Send the last token back, as browsers and the client libraries do.
  function request() return wrk.format() end
  function response(_, headers) wrk.headers["Chinwag-Session"] = headers["chinwag-session"] end
end
function done(summary, latency)
  io.stderr:write(string.format("%f %f %d\n", summary.requests / summary.duration * 1e6, latency:percentile(50),
    summary.errors.status + summary.errors.timeout))
end
LUA
fi
if command -v etcd >/dev/null && command -v wrk >/dev/null; then
  peers=() doors=()
  for node in 0 1 2; do peers+=("http://127.0.0.1:$(port)") doors+=("http://127.0.0.1:$(port)"); done
  for node in 0 1 2; do
    etcd --name "n$node" --data-dir "$work/etcd$node" --log-level error \
      --listen-peer-urls "${peers[node]}" --initial-advertise-peer-urls "${peers[node]}" \
      --listen-client-urls "${doors[node]}" --advertise-client-urls "${doors[node]}" \
      --initial-cluster "n0=${peers[0]},n1=${peers[1]},n2=${peers[2]}" >"$work/etcd$node.log" 2>&1 &
    started+=($!)
  done
fi
for absent in redis-server redis-benchmark etcd wrk; do
  command -v "$absent" >/dev/null || echo "NOT COMPARED: $absent is not installed" >&2
done
for name in durable volatile; do await "$chinwag" query --config "$work/$name.toml" get key; done
for door in "$api" "$bank"; do await answers "http://127.0.0.1:$door/readyz"; done
for door in ${always:-} ${everysec:-}; do await redis-cli -p "$door" ping; done
[[ -z ${doors:-} ]] || await answers "${doors[0]}/v3/kv/put" "$etcd_text"

for _ in $(seq "$rounds"); do
  ours "udp echo" 16 baseline-udp
  ours "query" 16 query --config "$work/durable.toml"
  ours "update, no sync" 16 update --config "$work/volatile.toml"
  for clients in ${CLIENTS:-1 16 64}; do
    ours "durable echo" "$clients" baseline-fsync --dir "$work"
    ours "update, fsync" "$clients" update --config "$work/durable.toml"
    [[ -z ${always:-} ]] || redis "redis set, always" "$clients" "$always" set $((clients * 300))
    ours "update, three replicas" "$clients" update --config "$work/three/cluster.toml"
    if command -v wrk >/dev/null; then
      http "HTTP update, three replicas" "$clients" "http://127.0.0.1:$api/v1/kv/key" PUT "$text"
      SESSION=1 http "HTTP update in a session, three replicas" "$clients" "http://127.0.0.1:$api/v1/kv/key" PUT "$text"
      http "HTTP forced update, three replicas" "$clients" "http://127.0.0.1:$bank/v1/update" POST '{"Withdraw":0}'
    fi
    [[ -z ${doors:-} ]] || http "etcd put, three nodes" "$clients" "${doors[0]}/v3/kv/put" POST "$etcd_text"
  done
  if [[ -n ${everysec:-} ]]; then
    redis "redis set, everysec" 16 "$everysec" set "$requests"
    redis "redis get" 16 "$everysec" get "$requests"
  fi
done

python3 - "$work/rows" <<'PYTHON'
import statistics, sys

def ratio(a, b):
    return f"{a / b:.2f}" if b else "-"

found = {}
for line in open(sys.argv[1]):
    case, clients, rate, half = line.rstrip("\n").split("\t")
    found.setdefault((case, int(clients)), []).append((float(rate), float(half)))
middle = {key: tuple(map(statistics.median, zip(*rows))) for key, rows in found.items()}
print("| case | clients | median per second | minimum | maximum | median latency, us |")
print("|---|---|---|---|---|---|")
for (case, clients), rows in found.items():
    rates = [rate for rate, _ in rows]
    rate, half = middle[case, clients]
    print(f"| {case} | {clients} | {rate:,.0f} | {min(rates):,.0f} | {max(rates):,.0f} | {half:,.0f} |")
print("\n| ratio | clients | of the medians | aim |\n|---|---|---|---|")
for a, b, aim in [("update, fsync", "durable echo", 0.75), ("update, fsync", "redis set, always", 1.5),
                  ("query", "udp echo", 0.75), ("query", "redis get", None),
                  ("update, three replicas", "etcd put, three nodes", 3),
                  ("HTTP update, three replicas", "etcd put, three nodes", 3),
                  ("HTTP update in a session, three replicas", "etcd put, three nodes", 3),
                  ("HTTP forced update, three replicas", "etcd put, three nodes", 1),
                  ("update, no sync", "redis set, everysec", None)]:
    for clients in [1, 16, 64]:
        if (a, clients) in middle and (b, clients) in middle:
            print(f"| {a} / {b} | {clients} | {ratio(middle[a, clients][0], middle[b, clients][0])} | {aim or '-'} |")
forced, etcd = ("HTTP forced update, three replicas", 1), ("etcd put, three nodes", 1)
if forced in middle and etcd in middle:
    print(f"| median latency: forced update / etcd put | 1 | {ratio(middle[forced][1], middle[etcd][1])} | at most 1.5 |")
PYTHON
