#!/usr/bin/env bash
# Installs the clients for Python and TypeScript as users do, and runs scenarios.py with all clients.
# Then tests the backends for Django and Express, and the example under faults.
# Needs Node.js 26. Installs Python if it is absent, on Debian.
#
#   clients/test.sh                runs all of this
#   clients/test.sh --write        only compiles clients/typescript into its dist/
#   clients/test.sh --released DIR takes the tests and the examples from the copy of an earlier commit in DIR.
#                                  Its scenarios use its own clients, and the others use the present ones
#
# CHINWAG and DRIVER name the program and its example `driver`, if this script is not to build them.
set -euo pipefail
cd "$(dirname "$0")"
export PYTHONDONTWRITEBYTECODE=1
../scripts/install.sh openssl=openssl python3=python3
python3 -c 'import ensurepip' 2>/dev/null || ../scripts/install.sh ensurepip=python3-venv

released=
[[ ${1:-} != --released ]] || released=$2
tests=${released:-$(dirname "$PWD")}

work=$(mktemp -d)
concurrent= cluster= shop= waiting=
end() {
  # The scenarios stop their servers after SIGINT, but not after SIGTERM.
  [[ -z $released || -z $waiting ]] || { kill -INT "$waiting" && wait "$waiting"; } 2>/dev/null || true
  for process in $concurrent $cluster $shop $waiting; do
    { kill "$process" && wait "$process"; } 2>/dev/null || true
  done
  rm -rf "$work"
}
trap end EXIT

# These tools are no devDependencies, because npm would install those for users of the directory too.
mkdir "$work/js"
cat >"$work/js/package.json" <<<'{"private": true, "type": "module"}'
npm install --prefix "$work/js" --silent --no-audit --no-fund --save-exact typescript@7.1.2 \
  @types/node@26.6.13 express@5.3.0 express-session@1.19.0 @types/express@5.0.6 \
  @types/express-session@1.19.0 compression@1.8.2 @types/compression@1.8.1 undici@8.14.1
tsc=$work/js/node_modules/.bin/tsc

# The compiled client is in the repository, so that it works from a clone without an install script.
types=$work/js/node_modules/@types,$work/js/node_modules
"$tsc" --project typescript --typeRoots "$types" --outDir "$work/dist"
if [[ ${1:-} == --write ]]; then
  rm -rf typescript/dist
  mv "$work/dist" typescript/
  exit
fi
diff -ru typescript/dist "$work/dist" || { echo "run clients/test.sh --write" >&2; exit 1; }

if [[ -z ${CHINWAG:-} || -z ${DRIVER:-} ]]; then
  cargo build --locked --quiet --workspace --profile test --bin chinwag --example driver
  programs=$(cargo metadata --locked --format-version 1 --no-deps |
    python3 -c 'import json, sys; print(json.load(sys.stdin)["target_directory"])')/debug
  : "${CHINWAG:=$programs/chinwag}" "${DRIVER:=$programs/examples/driver}"
fi
django=django==5.2.20
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet --disable-pip-version-check './python[async]' "$django" gunicorn \
  gevent==26.9.0 mypy==2.5.0 django-stubs==6.1.4
npm install --prefix "$work/js" --silent --no-audit --no-fund --install-links ./typescript

# The driver imports the client by its path, and would otherwise find no undici of that client's version.
npm install --prefix "$work/driver" --silent --no-audit --no-fund --install-links "$tests/clients/typescript"

# These tests spend much of their time waiting, so the last one runs beside the remaining ones.
scenarios=(env NODE_PATH="$work/driver/node_modules" "$work/venv/bin/python" "$tests/clients/scenarios.py" "$CHINWAG" "$DRIVER")
if [[ -z $released ]]; then
  "${scenarios[@]}"
  "$work/venv/bin/python" sites.py "$CHINWAG" &
else
  env --default-signal=INT "${scenarios[@]}" Python JavaScript Rust &
fi
waiting=$!

mkfifo "$work/started"
"$CHINWAG" cluster --service kv --dir "$work/cluster" --watch --json >"$work/started" 2>"$work/log" &
cluster=$!
read -r started <"$work/started"
read -r url second_url _ < <(python3 -c 'import json, sys
print(*(replica["api"][:-3] for replica in json.load(sys.stdin)["replicas"]))' <<<"$started")

# Runs the commands in the book's chapter with the address of this cluster, and compares their output.
mkdir "$work/book"
ln -s "$PWD" "$work/book/clients"
echo '{}' >"$work/book/package.json" # Otherwise npm looks for a project in the directories above.
console=$(sed -n '/^```console/,/^```$/p' "$tests/docs/use/python-and-javascript.md")
commands=$(sed -En "s|http://localhost:808.|$url|g; s/^[\$>] ?//p" <<<"$console")
(cd "$work/book" && bash -ec "$commands") | diff -u <(grep -Ev '^([$>]|```|\.\.\.$)' <<<"$console") -

# Prints the example in the README of a client, with the address of this cluster.
example() {
  sed -n '/^```[a-z]/,/^```$/p' "$tests/clients/$1/README.md" | sed "/^\`\`\`/d; s|http://localhost:8080|$url|"
}

# The copies find the installed packages, and not the sources beside the originals.
cp "$tests"/clients/python/test*.py "$work/"
example python >"$work/example.py"
# This test looks at the inside of its own client, which any release may change.
if [[ -z $released ]]; then
  for callers in threads gevent asyncio; do
    "$work/venv/bin/python" "$work/test_concurrency.py" "$url" "$callers" &
    concurrent+=" $!"
  done
fi
typed=("$work/test.py" "$work/example.py")
[[ -n $released ]] || typed+=("$work/test_queries.py")
(cd python && "$work/venv/bin/mypy" --strict --cache-dir "$work/mypy" chinwag "${typed[@]}")
"$work/venv/bin/python" "$work/test.py" "$url"
# A released test knows no later query, and would report it as missing.
[[ -n $released ]] || "$work/venv/bin/python" "$work/test_queries.py" "$url" "$tests"
"$work/venv/bin/python" "$work/example.py" | grep complete
for process in $concurrent; do
  wait "$process"
done
concurrent=

cp "$tests"/clients/typescript/test*.ts "$work/js/"
example typescript >"$work/js/example.js"
(cd "$work/js" && "$tsc" --strict --target esnext --module nodenext --types node test*.ts)
node "$work/js/test-connections.js" &
concurrent=$!
node "$work/js/test.js" "$url"
[[ -n $released ]] || node "$work/js/test-queries.js" "$url"
node "$work/js/example.js" | grep doors/front

# Only the source package of Django has its tests.
"$work/venv/bin/pip" download --quiet --disable-pip-version-check --no-deps --no-binary django \
  --dest "$work" "$django"
tar -xf "$work"/django-*.tar.gz -C "$work" --strip-components 1 \
  --wildcards '*/tests/cache' '*/tests/sessions_tests'
"$work/venv/bin/python" "$work/test_django.py" "$work/tests" "$CHINWAG" "$work/cluster" "$url" "$second_url"
node "$work/js/test-express.js" "$CHINWAG" "$work/cluster" "$url" "$second_url"
wait "$concurrent"
concurrent=

# Starts the example as the book does, and compares the output apart from the ports.
console=$(sed -n '/^```console/,/^```$/p' "$tests/docs/use/web.md")
mkfifo "$work/shop"
(cd "$tests" && CHINWAG=$CHINWAG exec $(sed -n 's/^\$ //p' <<<"$console")) >"$work/shop" &
shop=$!
printed=$(sed '/Ctrl-C/q' "$work/shop")
diff -u <(sed -E '/^(\$|```)/d; s/:[0-9]+//' <<<"$console") <(sed -E 's/:[0-9]+//' <<<"$printed")
python3 -c 'import sys, urllib.request
print(urllib.request.urlopen(sys.argv[1] + "prices").read().decode())' \
  "$(sed -n 's/^Site 2: //p' <<<"$printed")" | grep 'at site 2'
kill "$shop" && wait "$shop"
shop=

# Last, because it changes and deletes any key.
[[ -n $released ]] || ./schemathesis.sh "$url"

wait "$waiting"
waiting=
