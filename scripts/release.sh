#!/usr/bin/env bash
# Builds the files of a release for this machine's architecture, in target/dist: an archive with the program,
# the Debian package, and a checksum for each. It publishes nothing.
#
#   scripts/release.sh TAG      for example v0.1.0
set -euo pipefail
cd "$(dirname "$0")/.."
trap 'echo "$0: line $LINENO failed" >&2' ERR

[[ $# == 1 && $1 == v* ]] || { echo "Usage: $0 TAG, with a tag such as v0.1.0" >&2; exit 2; }
version=${1#v}

# The registries take the version from these files, and never let you replace one that is published.
wrong=
for file in Cargo.toml clients/python/pyproject.toml clients/typescript/package.json; do
  found=$(grep -m 1 -oP '^(version =|  "version":) "\K[^"]+' "$file")
  [[ $found == "$version" ]] || wrong+="$file has the version $found, but the tag is $1."$'\n'
done
if [[ -n $wrong ]]; then
  echo "${wrong}Nothing was built. Use another tag, or correct the versions and tag that commit." >&2
  exit 1
fi

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
rm -rf "$target/dist"
packaging/debian/build.sh

work=$(mktemp -d)
end() {
  jobs -p | xargs -r kill 2>/dev/null || true
  wait
  rm -rf "$work"
}
trap end EXIT

name=chinwag-$version-linux-$(uname -m)
mkdir "$work/$name"
install -m 644 LICENSE-* "$target"/release/generated/LICENSE-* packaging/chinwag.service "$work/$name"
# The program of the Debian package is stripped of its symbols, and both downloads should behave alike.
dpkg-deb --extract "$target/debian/chinwag.deb" "$work/package"
install "$work/package/usr/bin/chinwag" "$work/$name"

# The gate runs on only one architecture, so on any other, this is the only test of the program.
cd "$work"
"$name/chinwag" --version | grep -F "chinwag $version "
mkfifo started
"$name/chinwag" cluster --json >started &
read -r _ <started
# The caller's environment may name a real cluster.
export CHINWAG_CONFIG=chinwag-cluster/cluster.toml
"$name/chinwag" update --session session --replica 0 put door open
"$name/chinwag" query --session session --replica 1 get door | grep open

mkdir "$target/dist"
cd "$target/dist"
tar --create --gzip --owner 0 --group 0 --file "$name.tar.gz" --directory "$work" "$name"
cp "$target/debian/chinwag.deb" "chinwag_${version}_$(dpkg --print-architecture).deb"
for file in *; do
  sha256sum "$file" | tee "$file.sha256"
done
