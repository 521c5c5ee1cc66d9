#!/usr/bin/env bash
# Installs the Debian packages of each program that is absent. Only root may do so: anybody else gets the command.
#
#   scripts/install.sh PROGRAM=PACKAGE[,PACKAGE...]...
set -euo pipefail

# Debian has some programs in a directory that only root has on its PATH.
PATH=$PATH:/usr/sbin
packages=()
for need in "$@"; do
  command -v "${need%%=*}" >/dev/null || IFS=, read -ra more <<<"${need#*=}"
  packages+=("${more[@]}")
  more=()
done
[[ ${#packages[@]} -gt 0 ]] || exit 0

command -v apt-get >/dev/null || { echo "Install these packages first: ${packages[*]}" >&2; exit 1; }
if [[ $(id -u) != 0 ]]; then
  echo "Some programs are missing. Install them as root, and try again: apt-get install ${packages[*]}" >&2
  exit 1
fi
apt-get update -qq
DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends "${packages[@]}" >/dev/null
