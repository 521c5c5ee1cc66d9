#!/usr/bin/env bash
# Installs the clients for Python and TypeScript as users do, and tests them and the backends for Django and Express.
# Needs Node.js 26. Installs Python if it is absent, on Debian, and keeps its other tools below target/tools.
#
#   clients/test.sh --quick    the tests of the gate, with the machine's python3
#   clients/test.sh            also the slow tests, scenarios.py with all clients, the example under faults, and
#                              schemathesis. Uses the oldest and the newest Python, from the PATH or from micromamba
#   clients/test.sh --write    only compiles clients/typescript into its dist/
#
# With `--released DIR` as its last option, it takes the tests and the examples from the copy of an earlier commit in
# DIR, and uses the machine's python3. Those scenarios use their own clients, and the other tests the present ones.
#
# CHINWAG and DRIVER name the program and its example `driver`, if this script is not to build them. The quick tests
# need no driver.
set -euo pipefail
shopt -s inherit_errexit

oldest_packages=(django==5.2.20 aiohttp==3.11.18)
newest_packages=(django==6.1.4 aiohttp==3.14.5)
python_tools=(gunicorn==27.0.1 gevent==26.9.0 mypy==2.5.0 django-stubs==6.1.4 flit_core==4.2.0
  freezegun==1.5.5)
# These are no devDependencies, because npm would install those for users of the directory too.
node_tools=(typescript@7.1.2 @types/node@26.6.13 express@5.3.0 express-session@1.19.0 @types/express@5.0.6
  @types/express-session@1.19.0 compression@1.8.2 @types/compression@1.8.1 undici@8.14.1)

main() {
  read_options "$@"
  cd "$(dirname "$0")"
  source ./tools.sh
  tests=${released:-$root}
  export PYTHONDONTWRITEBYTECODE=1 QUICK_TESTS=$quick
  work=$(mktemp -d)
  trap end EXIT

  compile_typescript
  [[ -z $write ]] || return 0
  ../scripts/install.sh openssl=openssl python3=python3
  python3 -c 'import ensurepip' 2>/dev/null || ../scripts/install.sh ensurepip=python3-venv
  build_programs

  install_javascript_client
  if [[ -n $quick || -n $released ]]; then
    install_for_python3
  else
    interpreter=$(find_python "$newest_python")
    install_python_client "$interpreter" "${newest_packages[@]}"
  fi
  [[ -z $released ]] || "$python" released.py "$released" "$python_tests" "$js"
  [[ -n $quick ]] || run_scenarios

  start_django_tests
  [[ -n $released ]] || start_recipe_tests
  start_cluster
  test_book
  test_javascript
  test_python
  [[ -n $quick ]] || test_start_of_shop
  wait_for_tests
  # Last on this cluster, because it changes and deletes any key.
  [[ -n $quick || -n $released ]] || ./schemathesis.sh "$url"
  stop_clusters

  if [[ -z $quick && -z $released ]]; then
    interpreter=$(find_python "$oldest_python")
    install_python_client "$interpreter" "${oldest_packages[@]}"
    "$python" scenarios.py "$CHINWAG" "$DRIVER" Python asyncio
    start_django_tests
    start_cluster
    test_python
    wait_for_tests
    stop_clusters
  fi

  [[ -z $waiting ]] || wait "$waiting"
  waiting=
}

read_options() {
  quick='' write='' released=''
  while [[ $# -gt 0 ]]; do
    case $1 in
      --quick) quick=yes ;;
      --write) write=yes ;;
      --released) released=$(realpath -e "${2:?--released needs a directory}") && shift ;;
      *) echo "usage: $0 [--quick] [--released DIR] | --write" >&2 && exit 2 ;;
    esac
    shift
  done
}

# ---- processes in the background ----

concurrent='' clusters='' shop='' waiting=''

end() {
  # The scenarios stop their servers after SIGINT, but not after SIGTERM.
  [[ -z $released || -z $waiting ]] || { kill -INT "$waiting" && wait "$waiting"; } 2>/dev/null || true
  for process in $concurrent $clusters $shop $waiting; do
    stop "$process"
  done
  rm -rf "$work"
}

stop() {
  { kill "$1" && wait "$1"; } 2>/dev/null || true
}

# Starts a test that mostly waits, and so runs beside the following ones.
start_test() {
  "$@" &
  concurrent+=" $!"
}

wait_for_tests() {
  for process in $concurrent; do
    wait "$process"
  done
  concurrent=
}

stop_clusters() {
  for process in $clusters; do
    stop "$process"
  done
  clusters=
}

# Starts an empty cluster. Sets `cluster_directory`, `url` and `second_url`.
start_cluster() {
  cluster_directory=$(mktemp -d -p "$work")/cluster

  mkfifo "$cluster_directory.started"
  "$CHINWAG" cluster --service kv --dir "$cluster_directory" --watch --json >"$cluster_directory.started" \
    2>"$cluster_directory.log" &
  clusters+=" $!"
  read -r started <"$cluster_directory.started" || { cat "$cluster_directory.log" >&2 && exit 1; }
  read -r url second_url _ < <("$python" -c 'import json, sys
print(*(replica["api"][:-3] for replica in json.load(sys.stdin)["replicas"]))' <<<"$started")
}

# ---- installation ----

build_programs() {
  [[ -z ${CHINWAG:-} || (-z $quick && -z ${DRIVER:-}) ]] || return 0

  cargo build --locked --quiet --workspace --exclude=chinwag-check --bins --examples
  programs=$(cargo metadata --locked --format-version 1 --no-deps |
    python3 -c 'import json, sys; print(json.load(sys.stdin)["target_directory"])')/debug
  : "${CHINWAG:=$programs/chinwag}" "${DRIVER:=$programs/examples/driver}"
}

npm_install() {
  npm install --silent --no-audit --no-fund --install-links --prefix "$@"
}

# The compiled client is in the repository, so that it works from a clone without an install script.
compile_typescript() {
  node_modules=$(install_once clients-node npm_install . --save-exact "${node_tools[@]}")/node_modules
  tsc=$node_modules/.bin/tsc

  "$tsc" --project typescript --typeRoots "$node_modules/@types,$node_modules" --outDir "$work/dist"
  if [[ -n $write ]]; then
    rm -rf typescript/dist
    mv "$work/dist" typescript/
  else
    diff -ru typescript/dist "$work/dist" || { echo "run clients/test.sh --write" >&2 && exit 1; }
  fi
}

# Makes the project `js` with the client and the tests. Node.js finds the tools in the directory above it.
install_javascript_client() {
  js=$work/node/project
  mkdir -p "$js"
  ln -s "$node_modules" "$work/node/node_modules"
  echo '{"private": true, "type": "module"}' >"$js/package.json"
  npm_install "$js" --prefer-offline ./typescript
  cp "$tests"/clients/typescript/test*.ts "$js/"
}

install_for_python3() {
  local packages=("${newest_packages[@]}")
  # The newest Django needs Python 3.12.
  python3 -c 'import sys; sys.exit(sys.version_info < (3, 12))' || packages[0]=${oldest_packages[0]}

  interpreter=$(python3 -c 'import sys; print(sys.executable)')
  install_python_client "$interpreter" "${packages[@]}"
}

# install_python_client INTERPRETER DJANGO AIOHTTP
# Sets `python` to a new virtual environment with the client, which also finds the packages in `python_packages`.
# Copies the tests to `python_tests`, where they find the installed client, and not the sources beside them.
install_python_client() {
  local version
  version=$("$1" -c 'import platform; print(platform.python_version())')
  echo "Python $version with ${*:2}"
  python_packages=$(install_once "clients-python-$version" install_python_tools "$@" "${python_tools[@]}")

  python_tests=$(mktemp -d -p "$work")
  python=$python_tests/venv/bin/python
  "$1" -m venv --without-pip "$python_tests/venv"
  local site=lib/python${version%.*}/site-packages
  echo "$python_packages/$site" >"$python_tests/venv/$site/tools.pth"
  "$python" -m pip install --quiet --disable-pip-version-check --no-index --no-build-isolation './python[async,django]'
  cp "$tests"/clients/python/test*.py "$python_tests/"
}

# install_python_tools INTERPRETER DJANGO PACKAGE...
install_python_tools() {
  install_venv "$@"

  # Only the source package of Django has its tests.
  bin/pip download --quiet --disable-pip-version-check --no-deps --no-binary django "$2"
  tar -xf django-*.tar.gz --strip-components 1 --wildcards '*/tests/cache' '*/tests/sessions_tests'
  rm django-*.tar.gz
}

# ---- tests ----

# These tests spend much of their time waiting, so the last one runs beside the remaining ones.
run_scenarios() {
  # The driver imports the client by its path, and would otherwise find no undici of that client's version.
  npm_install "$work/driver" "$tests/clients/typescript"
  local scenarios=(env NODE_PATH="$work/driver/node_modules" "$python" "$tests/clients/scenarios.py" "$CHINWAG" "$DRIVER")

  if [[ -z $released ]]; then
    "${scenarios[@]}"
    "$python" sites.py "$CHINWAG" &
  else
    env --default-signal=INT "${scenarios[@]}" Python JavaScript Rust &
  fi
  waiting=$!
}

# Prints the commands and their output in a chapter of the book.
console_of() {
  sed -n '/^```console/,/^```$/p' "$tests/docs/use/$1"
}

# Prints the example in the README of a client, with the address of this cluster.
example_of() {
  sed -n '/^```[a-z]/,/^```$/p' "$tests/clients/$1/README.md" | sed "/^\`\`\`/d; s|http://localhost:8080|$url|"
}

# Runs the commands in the book's chapter with the address of this cluster, and compares their output.
test_book() {
  mkdir "$work/book"
  ln -s "$PWD" "$work/book/clients"
  echo '{}' >"$work/book/package.json" # Otherwise npm looks for a project in the directories above.

  console=$(console_of python-and-javascript.md)
  commands=$(sed -En "s|http://localhost:808.|$url|g; s/^[\$>] ?//p" <<<"$console")
  # Installing pip into the new environment takes most of the time.
  [[ -z $quick ]] || commands=${commands/'python && python/bin/pip'/"--without-pip python; $python -m pip --python python"}
  (cd "$work/book" && bash -ec "$commands") | diff -u <(grep -Ev '^([$>]|```|\.\.\.$)' <<<"$console") -
}

test_javascript() {
  example_of typescript >"$js/example.js"
  (cd "$js" && "$tsc" --strict --target esnext --module nodenext --types node test*.ts)

  start_test node "$js/test-connections.js"
  node "$js/test.js" "$url"
  node "$js/test-queries.js" "$url"
  node "$js/example.js" | grep doors/front
  node "$js/test-express.js" "$CHINWAG" "$cluster_directory" "$url" "$second_url"
}

test_python() {
  example_of python >"$python_tests/example.py"
  # This test looks at the inside of its own client, which any release may change.
  if [[ -z $quick && -z $released ]]; then
    for callers in threads gevent asyncio; do
      start_test "$python" "$python_tests/test_concurrency.py" "$url" "$callers"
    done
  fi

  # The released commit lacks this test.
  local sharing=$python_tests/test_sharing.py
  [[ -f $sharing ]] || sharing=

  # The cache saves the time for Django's types. mypy does not protect it from a concurrent run.
  (cd python && flock "$python_packages" "$python" -m mypy --strict --cache-dir "$python_packages/mypy-cache" \
    chinwag "$python_tests"/{test,test_queries,example}.py ${sharing:+"$sharing"})
  "$python" "$python_tests/test.py" "$url"
  "$python" "$python_tests/test_queries.py" "$url" "$tests"
  [[ -z $sharing ]] || "$python" "$sharing" "$url"
  "$python" "$python_tests/example.py" | grep complete
  test_one_shop
}

# The tests cut links and wait for timeouts, so each half of them gets a cluster of its own.
start_django_tests() {
  local test=$python_tests/test_django.py classes others
  classes=$(grep -oP '^class \K\w+(?=\(.*(TestCase|Tests)\b)' "$test")
  # Django's own tests do not depend on our commit, so the gate runs them only once.
  [[ -z $quick || -z $released ]] || classes=$(grep -v ^Django <<<"$classes")
  others=$(grep -vx CacheTests <<<"$classes")

  for half in CacheTests "$others"; do
    start_cluster
    start_test "$python" "$test" "$python_packages/tests" "$CHINWAG" "$cluster_directory" "$url" "$second_url" $half
  done
}

# Takes the code from the book. These tests also cut links, so they get a cluster of their own.
start_recipe_tests() {
  sed -n '/^```python/,/^```$/{/^```/!p}' ../docs/use/recipes.md >"$python_tests/recipes.py"
  sed -n '/^```js/,/^```$/{/^```/!p}' ../docs/use/recipes.md >"$js/recipes.js"
  cp typescript/test-recipes.js "$js/"

  start_cluster
  start_test test_recipes "$CHINWAG" "$cluster_directory" "$url" "$second_url"
}

test_recipes() {
  "$python" "$python_tests/test_recipes.py" "$@"
  # A copy follows its prefix for as long as the process lives.
  node --test-force-exit "$js/test-recipes.js" "$@"
}

# Serves a page of the example, without the installation and the cluster of its start.py.
test_one_shop() {
  (cd "$tests/clients/example" && "$python" -c 'import contextlib, sys, urllib.request, start
with contextlib.ExitStack() as stack:
    shop = start.start_shop(stack, sys.executable, 2, sys.argv[1:])
    print(urllib.request.urlopen(shop + "prices", timeout=300).read().decode())' "$url") | grep 'at site 2'
}

# Starts the example as the book does, and compares the output apart from the ports.
test_start_of_shop() {
  console=$(console_of web.md)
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
}

main "$@"
