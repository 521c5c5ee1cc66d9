#!/usr/bin/env bash
# Builds the crates, the files of a release, the Python package and the npm package, and checks their
# metadata. Then installs each in an empty directory, and runs the example of its README against a real
# cluster. Last, it follows the book with the Debian package. It publishes nothing.
set -euo pipefail
cd "$(dirname "$0")/.."
scripts/install.sh jq=jq python3=python3
python3 -c 'import ensurepip' 2>/dev/null || scripts/install.sh ensurepip=python3-venv

root=$PWD
metadata=$(cargo metadata --locked --format-version 1 --no-deps)
target=$(jq -r .target_directory <<<"$metadata")
version=$(jq -r '.packages[] | select(.name == "chinwag").version' <<<"$metadata")
published=$(jq '.packages[] | select(.publish != [])' <<<"$metadata")
export PIP_QUIET=1 PIP_DISABLE_PIP_VERSION_CHECK=1

work=$(mktemp -d)
cluster=
trap 'stop_cluster; rm -rf "$work"' EXIT
trap 'echo "$0: line $LINENO failed" >&2' ERR

# Starts a cluster in the current directory with the program $1, and sets `url` to the address of its API.
start_cluster() {
  mkfifo started
  "$1" cluster --api --json >started &
  cluster=$!
  read -r started <started
  url=$(jq -r '.replicas[0].api | rtrimstr("/v1")' <<<"$started")
}

stop_cluster() {
  [[ -z $cluster ]] || { kill "$cluster" && wait "$cluster"; } || true
  cluster=
}

# Checks the licences and the README of the unpacked package in directory $1. A registry shows the README
# without the repository, so relative links would lead nowhere.
check_files() {
  cmp "$root/LICENSE-APACHE" "$1/LICENSE-APACHE"
  cmp "$root/LICENSE-MIT" "$1/LICENSE-MIT"
  local readme
  readme=$(find "$1" -name README.md)
  [[ -f $readme ]] && ! grep -HP '\]\((?!https://)' "$readme"
}

# Prints the example in the README in directory $1.
example() {
  sed -n '/^```[a-z]/,/^```$/p' "$1/README.md" | sed "/^\`\`\`/d; s|http://localhost:808.|${url:-}|g"
}

grep -q "^## $version" CHANGELOG.md

echo "A tag that differs from the versions"
if scripts/release.sh v0.0.0 2>"$work/refusal"; then
  echo "scripts/release.sh has accepted the tag v0.0.0" >&2
  exit 1
fi
for file in Cargo.toml pyproject.toml package.json; do
  grep -F "$file has the version $version," "$work/refusal"
done

echo "The crates"
jq -r 'select([.description, .license, .readme, .rust_version, .keywords[0], .categories[0]] | all | not)
  | error("\(.name) has incomplete metadata")' <<<"$published"
crates=$(jq -r .name <<<"$published")
# Cargo publishes every package that does not opt out.
diff <(printf '%s\n' chinwag chinwag-{cli,node,proto,runtime,service}) <(sort <<<"$crates")
# Cargo would verify each crate in a build of its own. One build of all crates follows instead.
cargo package --locked --no-verify --allow-dirty --quiet $(printf -- '--package %s ' $crates)

mkdir -p "$work/rust/crates" "$work/rust/src"
cd "$work/rust"
cat >Cargo.toml <<EOF
package = { name = "example", edition = "2024" }
dependencies.chinwag = "$version"
workspace.members = ["crates/*"]
profile.dev = { debug = false, incremental = false }

[patch.crates-io]
EOF
for crate in $crates; do
  # The times in a crate are fixed, so without --touch, Cargo would reuse an outdated build.
  tar --extract --touch --directory crates --file "$target/package/$crate-$version.crate"
  check_files "crates/$crate-$version"
  echo "$crate.path = \"crates/$crate-$version\"" >>Cargo.toml
done
example "crates/chinwag-$version" >src/main.rs
cargo build --quiet --workspace --target-dir "$target/unpacked"

programs=$target/unpacked/debug
start_cluster "$programs/chinwag"
"$programs/example" | grep open

echo "The program, installed from the repository"
cd "$root"
cargo install --path crates/cli --quiet --root "$work/installed"
cd "$work/rust"
"$work/installed/bin/chinwag" --version | grep -F "chinwag $version"
"$work/installed/bin/chinwag" query --fresh get door | grep open
stop_cluster

echo "The files of a release"
# This reuses the release build of `cargo install`.
"$root/scripts/release.sh" "v$version"
cp -r "$target/dist" "$work/download"
cd "$work/download"
sha256sum --check ./*.tar.gz.sha256 ./*.deb.sha256
# The examples of both clients use this cluster, as their users do who have no Rust.
mkdir "$work/archive"
cd "$work/archive"
tar --extract --file "$work"/download/*.tar.gz
start_cluster "chinwag-$version-linux-$(uname -m)/chinwag"

echo "The Python package"
mkdir "$work/python"
cd "$work/python"
python3 -m venv builder
builder/bin/pip install build twine
# This builds the wheel from the source distribution, and so tests both.
builder/bin/python -m build --outdir . "$root/clients/python" >/dev/null
builder/bin/twine check --strict chinwag-*
tar --extract --file "chinwag-$version.tar.gz"
check_files "chinwag-$version"

python3 -m venv user
user/bin/pip install --no-index "chinwag-$version-py3-none-any.whl"
ls user/lib/*/site-packages/{chinwag/py.typed,chinwag-*/licenses/LICENSE-{APACHE,MIT}} >/dev/null
example "chinwag-$version" | user/bin/python | grep complete
user/bin/pip install "chinwag-$version-py3-none-any.whl[async,django]"
user/bin/python -c 'import aiohttp, chinwag.django'

echo "The npm package"
mkdir "$work/npm"
cd "$work/npm"
echo '{"type": "module"}' >package.json
npm pack --silent "$root/clients/typescript"
npm install --silent --no-audit --no-fund "./chinwag-$version.tgz" typescript@7.1.2 @types/node@26.6.13
check_files node_modules/chinwag
{ example node_modules/chinwag && echo 'export * from "chinwag/express";'; } >example.ts
node_modules/.bin/tsc --strict --target esnext --module nodenext example.ts
node example.js | grep doors/front

echo "The Debian package"
cd "$root"
if [[ $(id -u) == 0 ]]; then
  scripts/install.sh ip=iproute2 curl=curl useradd=passwd /bin/kill=procps
  python3 -B scripts/book/machines.py "$work"/download/*.deb
else
  echo "!!! SKIPPED: the Debian package was NOT installed, because that needs root" >&2
fi
