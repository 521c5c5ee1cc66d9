#!/usr/bin/env bash
# Checks GitHub's workflows with actionlint, and the files in this folder with validators from PyPI and
# Prometheus. Then it starts one replica as a container does, uses its API, and checks the metrics that the
# alerts rely on. It needs no container engine.
set -euo pipefail
cd "$(dirname "$0")"
../scripts/install.sh curl=curl promtool=prometheus
work=$(mktemp -d)
end() {
  jobs -p | xargs -r kill 2>/dev/null || true
  wait
  rm -rf "$work"
}
trap end EXIT

tools=$(dirname "$PWD")/target/tools/actionlint
PATH=$PATH:$tools/bin
if ! command -v actionlint >/dev/null; then
  command -v micromamba >/dev/null ||
    { echo "actionlint is missing. Install it, or micromamba, which gets it from conda-forge." >&2; exit 1; }
  micromamba create -qy -p "$tools" -c conda-forge actionlint=1.7.12
fi
actionlint ../.github/workflows/*
if sed 's/needs: build/needs: built/' ../.github/workflows/release.yml | actionlint - >/dev/null; then
  echo "actionlint does not notice a job that needs an unknown one" >&2
  exit 1
fi
echo "The workflows: pass actionlint"

python3 -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet --disable-pip-version-check \
  kubernetes-validate==1.37.0 compose-spec==0.2.1 pyyaml
python=$work/venv/bin/python
validate=("$work/venv/bin/kubernetes-validate" --strict --quiet)

"${validate[@]}" kubernetes.yaml admin-pod.yaml check-job.yaml
# Make sure that the validation can fail.
for bad in 's/serviceName/servicename/' 's/replicas: 3/replicas: three/' 's/clusterIP: None/clusterIP: [None]/'; do
  sed "$bad" kubernetes.yaml >"$work/bad.yaml"
  if cmp -s kubernetes.yaml "$work/bad.yaml" || "${validate[@]}" "$work/bad.yaml" >/dev/null 2>&1; then
    echo "kubernetes-validate does not notice $bad" >&2
    exit 1
  fi
done
echo "kubernetes.yaml: valid by the schemas of Kubernetes 1.37"

"$python" - <<'EOF'
import compose_spec, tomllib, yaml

def check(change=lambda _: None):
    content = yaml.safe_load(open("compose.yaml"))
    change(content)
    compose_spec.PyCompose.from_yaml(yaml.safe_dump(content)).validate()

check()
for bad in (lambda c: c["services"]["ohio"].update(restrat="no"), lambda c: c["services"]["ohio"].update(healthcheck=5)):
    try:
        check(bad)
    except Exception:
        continue
    raise SystemExit("compose_spec accepts invalid input")
print("compose.yaml: valid by the Compose specification")

# The test below uses the config file of Compose, so that of Kubernetes may differ only in its names.
config_map = next(yaml.safe_load_all(open("kubernetes.yaml")))
texts = open("cluster.toml").read(), config_map["data"]["cluster.toml"]
compose, kubernetes = (tomllib.loads(text) | {"cluster": "", "replicas": [], "read_replicas": []} for text in texts)
assert compose == kubernetes, (compose, kubernetes)

# The schemas also accept files that lose data, or whose pods a cluster refuses.
for name, volume in yaml.safe_load(open("compose.yaml"))["volumes"].items():
    assert volume and volume["external"], f"`down --volumes` must keep {name}"
assert "StateDirectory=" not in open("chinwag.service").read(), "`systemctl clean` must keep the data"
files = "kubernetes.yaml", "admin-pod.yaml", "check-job.yaml"
specs = {item["kind"]: item.get("spec") for file in files for item in yaml.safe_load_all(open(file))}
assert "persistentVolumeClaimRetentionPolicy" not in specs["StatefulSet"], "scaling must keep the volumes"
member, reader, job = (specs[kind]["template"]["spec"] for kind in ("StatefulSet", "Deployment", "Job"))
assert member["topologySpreadConstraints"][0]["whenUnsatisfiable"] == "DoNotSchedule"
assert member["containers"][0]["readinessProbe"]["initialDelaySeconds"] >= 30
assert f"+ 1))/{specs['Job']['completions']}\n" in job["containers"][0]["args"][0], "each share needs one pod"
for pod in member, reader, job, specs["Pod"]:
    for container in pod["containers"]:
        security = pod["securityContext"] | container["securityContext"]
        assert security["runAsNonRoot"] and not security["allowPrivilegeEscalation"], security
        assert security["seccompProfile"] == {"type": "RuntimeDefault"}, security
        assert security["capabilities"] == {"drop": ["ALL"]}, security
EOF

# The alerts, and the scrape config as the book prints it.
cp alerts.yml "$work"
sed -n '/^rule_files:/,/^```/p' ../docs/operate/monitoring.md | grep -v '```' >"$work/prometheus.yml"
promtool check config "$work/prometheus.yml" >/dev/null
promtool check rules --lint-fatal alerts.yml >/dev/null
promtool test rules alerts.test.yml
for alert in $(sed -n 's/.*- alert: //p' alerts.yml); do
  grep -qw "$alert" alerts.test.yml || { echo "alerts.test.yml does not test $alert" >&2; exit 1; }
done

sh -n keys.sh
if command -v systemd-analyze >/dev/null; then
  sed 's#/usr/bin/chinwag#/bin/true#' chinwag.service >"$work/chinwag.service"
  systemd-analyze verify --recursive-errors=no "$work/chinwag.service"
  echo "chinwag.service: verified"
fi

# One replica, started by the script of the container.
cargo build --locked --quiet --workspace --bin chinwag --manifest-path ../Cargo.toml
PATH=$(cd .. && realpath "${CARGO_TARGET_DIR:-target}")/debug:$PATH
read -r port api_port peer_port gateway_port gateway_api_port < <("$python" -c 'import socket
servers = [socket.create_server(("127.0.0.1", 0)) for _ in range(5)]
print(*(server.getsockname()[1] for server in servers))')
sed -E "s|^replicas = .*|replicas = [\"127.0.0.1:4001\"]|; /^read_replicas/d; s|/etc/chinwag-[a-z]+/||
  s/:(4001|9464)\"/:$port\"/; s/:8080/:$api_port/" cluster.toml >"$work/cluster.toml"
mkdir "$work/data"
chinwag keygen "$work/ring"
chinwag keys issue "$work/ring" paris "$work/keys.pem" --role member
token=$("$python" -c 'import secrets; print(secrets.token_hex())')
printf '[[tokens]]\nname = "shop"\ntoken = "%s"\nread = [""]\nwrite = [""]\n' "$token" >"$work/tokens.toml"
chmod 600 "$work/tokens.toml"
export CHINWAG_CONFIG=$work/cluster.toml

start() {
  CHINWAG_DATA="$work/data" CHINWAG_ADDRESS="127.0.0.1:$port" ./start.sh "$@" 2>>"$work/log" &
  pid=$!
}
healthy() {
  for _ in $(seq 100); do
    if ./healthy.sh "$1" 2>/dev/null; then return; fi
    sleep 0.1
  done
  cat "$work/log" >&2
  exit 1
}
start init >/dev/null && wait "$pid"
start
healthy "$port"
put() {
  curl -s -o /dev/null -w '%{http_code}' -X PUT -d open "$@" "127.0.0.1:$api_port/v1/kv/door"
}
test "$(put)" = 401
test "$(put -H "Authorization: Bearer $token")" = 200
kill "$pid" && wait "$pid"
start
healthy "$port"
test "$(chinwag query get door)" = open

# A metric with labels appears only with its first sample, so the replica needs a peer and a dropped datagram.
chinwag keys issue "$work/ring" ohio "$work/ohio.pem" --role member
sed "/^api/d; s/:$port\"/:$peer_port\"/" "$work/cluster.toml" >"$work/ohio.toml"
chinwag serve --config "$work/ohio.toml" --keys "$work/ohio.pem" --data-dir "$work/ohio" \
  --join "127.0.0.1:$port" 2>>"$work/log" &
healthy "$peer_port"
echo garbage >"/dev/udp/127.0.0.1/$port"
chinwag gateway --listen "127.0.0.1:$gateway_api_port" --http "127.0.0.1:$gateway_port" 2>>"$work/log" &
curl -fs -o /dev/null --retry 10 --retry-connrefused "127.0.0.1:$gateway_api_port/v1/kv/door"
curl -fs "127.0.0.1:$gateway_port/metrics" | promtool check metrics
curl -fs "127.0.0.1:$port/metrics" | tee "$work/metrics" | promtool check metrics
for metric in $(grep -oP '(?<!:)\bchinwag_\w+' alerts.yml | sort -u); do
  grep -q "^${metric}[ {]" "$work/metrics" || { echo "alerts.yml uses $metric, which no replica exports" >&2; exit 1; }
done
echo "/metrics: passes the lint of Prometheus, and has all that alerts.yml uses"

kill "$pid" && wait "$pid"
# On a full volume, start.sh could not write anything.
test "$(ls "$work/data")" = data
echo "start.sh: starts, stops, and starts again with the same data"
