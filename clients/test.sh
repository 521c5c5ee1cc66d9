#!/usr/bin/env bash
# Installs the clients for Python and TypeScript as users do, and tests them with a cluster of three replicas.
# Installs curl, Python and Node.js if they are absent, on Debian.
#
#   clients/test.sh [--write]      --write generates clients/typescript/index.d.ts
set -euo pipefail
cd "$(dirname "$0")"
if ! command -v curl >/dev/null || ! command -v npm >/dev/null || ! python3 -c 'import ensurepip, venv' 2>/dev/null; then
  sudo=
  [[ $(id -u) == 0 ]] || sudo=sudo
  $sudo apt-get update -qq
  $sudo env DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends curl nodejs npm python3-venv
fi

work=$(mktemp -d)
cluster=
end() {
  [[ -z $cluster ]] || { kill "$cluster" && wait "$cluster"; } 2>/dev/null || true
  rm -rf "$work"
}
trap end EXIT

# The types of the client for TypeScript are generated from its comments.
mkdir "$work/types" "$work/js"
cat >"$work/js/package.json" <<<'{"private": true, "type": "module"}'
npm install --prefix "$work/js" --silent --no-audit --no-fund typescript@5.9 @types/node@22
tsc=$work/js/node_modules/.bin/tsc
"$tsc" typescript/index.js --allowJs --checkJs --strict --declaration --emitDeclarationOnly --target es2022 \
  --lib es2022,dom,dom.iterable --outDir "$work/types"
if [[ ${1:-} == --write ]]; then
  cp "$work/types/index.d.ts" typescript/
fi
diff -u typescript/index.d.ts "$work/types/index.d.ts" || { echo "run clients/test.sh --write" >&2; exit 1; }

cargo build --locked --quiet --bin chinwag
chinwag=$(cargo metadata --locked --format-version 1 --no-deps |
  python3 -c 'import json, sys; print(json.load(sys.stdin)["target_directory"])')/debug/chinwag
mkfifo "$work/started"
"$chinwag" cluster --service kv --dir "$work/cluster" --json >"$work/started" 2>"$work/log" &
cluster=$!
read -r started <"$work/started"
mapfile -t urls < <(python3 -c 'import json, sys
for replica in json.loads(sys.argv[1])["replicas"]: print(replica["api"].removesuffix("/v1"))' "$started")

python3 -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet --disable-pip-version-check ./python mypy
"$work/venv/bin/mypy" --strict --cache-dir "$work/mypy" python/chinwag
"$work/venv/bin/python" python/test.py "${urls[@]}"

npm install --prefix "$work/js" --silent --no-audit --no-fund ./typescript
cp typescript/test.ts "$work/js/"
(cd "$work/js" && "$tsc" --strict --target es2022 --module nodenext --types node test.ts && node test.js "${urls[@]}")

# Last, because it changes and deletes any key.
./schemathesis.sh "${urls[0]}"
