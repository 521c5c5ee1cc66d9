# shellcheck shell=bash
# Functions that install the tools for testing and measuring the clients, below target/tools. Source this file.

# The range of Python that the client supports. pyproject.toml names the oldest one too.
# shellcheck disable=SC2034
oldest_python=3.11 newest_python=3.15

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)

# install_once NAME COMMAND...
# Prints a directory that COMMAND has filled. The command runs in that directory, unless an earlier run with the
# same arguments has completed. So pass all versions as arguments.
install_once() (
  set -e
  directory=$root/target/tools/$1-$(cksum <<<"${*:2}" | cut -d ' ' -f 1)
  mkdir -p "$root/target/tools"
  exec 9>"$directory.lock"
  flock 9

  if [[ ! -e $directory/is-complete ]]; then
    rm -rf "$directory"
    mkdir "$directory"
    cd "$directory"
    "${@:2}" >&2
    touch is-complete
  fi
  echo "$directory"
)

# find_python VERSION
# Prints the path of a Python such as 3.11: that on the PATH, or else one from conda-forge.
find_python() (
  set -e
  # The name alone proves nothing: pyenv's shims can fail, and Debian's Python can lack ensurepip.
  "python$1" -c 'import ensurepip, sys; print(sys.executable)' 2>/dev/null && exit

  directory=$(install_once "python-$1" install_from_conda "$1")
  echo "$directory/conda/bin/python$1"
)

install_from_conda() {
  if ! command -v micromamba >/dev/null; then
    echo "Python $1 is missing. Put python$1 with its module venv on the PATH, or install micromamba."
    return 1
  fi
  micromamba create --quiet --yes --prefix "$PWD/conda" --override-channels --channel conda-forge "python=$1"
}

# install_venv PYTHON PACKAGE...
# Makes the current directory a virtual environment with these packages.
install_venv() {
  "$1" -m venv .
  bin/pip install --quiet --disable-pip-version-check "${@:2}"
}
