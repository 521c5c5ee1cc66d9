#!/bin/bash
# Measures the CPU time of a release build of the workspace, and of one edit of a user's service.
#
#   scripts/build-times.sh [workspace] [edit] [embedded]     the default is all three
#
# `workspace` builds everything in an empty directory, with all dependencies. `edit` changes the to-do list of
# crates/chinwag/examples/todo.rs in a package of its own, with Cargo's default profiles. `embedded` does the same for a
# program that runs `Server::<Todo>` with the HTTP API. Times are user time plus system time.
set -eu
root=$(cd "$(dirname "$0")/.." && pwd)
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
export CARGO_TARGET_DIR=$scratch/target
unset CARGO_INCREMENTAL

# measure LABEL COMMAND...
measure() {
  local TIMEFORMAT='%U %S' times
  times=$({ time "${@:2}" 2>&3; } 3>&2 2>&1)
  awk -v label="$1" '{ printf "%-28s %7.1f CPU seconds\n", label, $1 + $2 }' <<<"$times"
}

# edit LABEL DEPENDENCIES BODY_OF_MAIN
edit() {
  local package=$scratch/$1 profile
  mkdir -p "$package/src"
  cp "$root/Cargo.lock" "$package"
  sed '/^#.allow(dead_code/,$d' "$root/examples/todo_v1.rs" >"$package/src/todo_v1.rs"
  sed '/^fn main/,$d' "$root/examples/todo.rs" >"$package/src/main.rs"
  echo "fn main() -> ExitCode { $3 }" >>"$package/src/main.rs"
  cat >"$package/Cargo.toml" <<MANIFEST
[package]
name = "todo"
edition = "2024"

[dependencies]
serde = { version = "1", features = ["derive"] }
$2

[lints.rust]
unused = "allow"
MANIFEST
  for profile in dev release; do
    local build=(cargo build --quiet --profile "$profile" --manifest-path "$package/Cargo.toml")
    "${build[@]}"
    sed -i.old 's/\.done = \(!*\)true/.done = \1!!true/' "$package/src/main.rs"
    measure "$1, profile $profile" "${build[@]}"
  done
}

[[ $# -gt 0 ]] || set -- workspace edit embedded
for part; do
  case $part in
    workspace)
      cargo fetch --quiet --manifest-path "$root/Cargo.toml"
      measure workspace cargo build --quiet --release --manifest-path "$root/Cargo.toml"
      ;;
    edit)
      edit edit "chinwag = { path = '$root' }
chinwag-cli = { path = '$root/crates/cli' }" 'chinwag_cli::run::<Todo>()'
      ;;
    embedded)
      edit embedded "chinwag = { path = '$root', features = ['http'] }" \
        'chinwag::Server::<Todo>::open("replica.toml").unwrap().run().unwrap(); ExitCode::SUCCESS'
      ;;
    *)
      echo "unknown part $part: use workspace, edit or embedded" >&2
      exit 2
      ;;
  esac
done
