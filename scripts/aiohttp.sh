# shellcheck shell=bash
# Lets `python3` import aiohttp, which the Python client needs. Debian's package can be too old, so this
# installs it from PyPI into a virtual environment below target/, if it is absent.
#
#   source scripts/aiohttp.sh      in the root of the repository
if ! python3 -c 'from aiohttp import ClientWSTimeout' 2>/dev/null; then # The name is new in version 3.11.
  python3 -c 'import ensurepip' 2>/dev/null || scripts/install.sh ensurepip=python3-venv
  [[ -x target/aiohttp/bin/pip ]] || python3 -m venv target/aiohttp
  target/aiohttp/bin/pip install --quiet --disable-pip-version-check 'aiohttp>=3.11,<4'
  export PATH=$PWD/target/aiohttp/bin:$PATH
fi
