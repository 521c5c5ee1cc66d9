#!/usr/bin/env bash
# Installs the clients for Python and TypeScript as users do, and runs scenarios.py with all clients.
# Installs Python and Node.js if they are absent, on Debian.
#
#   clients/test.sh [--write]      --write generates clients/typescript/index.d.ts
#
# CHINWAG and DRIVER name the program and its example `driver`, if this script is not to build them.
set -euo pipefail
cd "$(dirname "$0")"
export PYTHONDONTWRITEBYTECODE=1
../scripts/install.sh npm=nodejs,npm openssl=openssl python3=python3
python3 -c 'import ensurepip' 2>/dev/null || ../scripts/install.sh ensurepip=python3-venv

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

if [[ -z ${CHINWAG:-} || -z ${DRIVER:-} ]]; then
  cargo build --locked --quiet --workspace --profile test --bin chinwag --example driver
  programs=$(cargo metadata --locked --format-version 1 --no-deps |
    python3 -c 'import json, sys; print(json.load(sys.stdin)["target_directory"])')/debug
  : "${CHINWAG:=$programs/chinwag}" "${DRIVER:=$programs/examples/driver}"
fi
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet --disable-pip-version-check ./python mypy
npm install --prefix "$work/js" --silent --no-audit --no-fund ./typescript
"$work/venv/bin/python" scenarios.py "$CHINWAG" "$DRIVER"

mkfifo "$work/started"
"$CHINWAG" cluster --service kv --dir "$work/cluster" --json >"$work/started" 2>"$work/log" &
cluster=$!
read -r started <"$work/started"
url=$(python3 -c 'import json, sys; print(json.load(sys.stdin)["replicas"][0]["api"][:-3])' <<<"$started")

# Runs the commands in the book's chapter with the address of this cluster, and compares their output.
mkdir "$work/book"
ln -s "$PWD" "$work/book/clients"
echo '{}' >"$work/book/package.json" # Otherwise npm looks for a project in the directories above.
console=$(sed -n '/^```console/,/^```$/p' ../docs/clients.md)
commands=$(sed -En "s|http://localhost:808.|$url|g; s/^[\$>] ?//p" <<<"$console")
(cd "$work/book" && bash -ec "$commands") | diff -u <(grep -Ev '^([$>]|```|\.\.\.$)' <<<"$console") -

# Prints the example in the README of a client, with the address of this cluster.
example() {
  sed -n '/^```[a-z]/,/^```$/p' "$1/README.md" | sed "/^\`\`\`/d; s|http://localhost:8080|$url|"
}

# The copies find the installed packages, and not the sources beside the originals.
cp python/test.py "$work/"
example python >"$work/example.py"
(cd python && "$work/venv/bin/mypy" --strict --cache-dir "$work/mypy" chinwag test.py "$work/example.py")
"$work/venv/bin/python" "$work/test.py" "$url"
"$work/venv/bin/python" "$work/example.py" | grep complete

cp typescript/test.ts "$work/js/"
example typescript >"$work/js/example.js"
(cd "$work/js" && "$tsc" --strict --target es2022 --module nodenext --types node test.ts)
node "$work/js/test.js" "$url"
node "$work/js/example.js" | grep doors/front

# Last, because it changes and deletes any key.
./schemathesis.sh "$url"
