#!/usr/bin/env bash
# Sends generated requests to the HTTP API of a store, and compares the responses with its OpenAPI description.
# The requests change and delete any key. Installs schemathesis from PyPI below target/tools.
#
#   clients/schemathesis.sh URL      URL is the address of a server without tokens, such as http://localhost:8080
set -euo pipefail
url=${1:?name the address of a server, such as http://localhost:8080}
clients=$(cd "$(dirname "$0")" && pwd)
source "$clients/tools.sh"
python=$(python3 -c 'import sys; print(sys.executable)')
venv=$(install_once schemathesis install_venv "$python" schemathesis==4.32.5)

# The tool writes its caches into the current directory.
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
"$venv/bin/schemathesis" --config-file "$clients/schemathesis.toml" run "$url/v1/openapi.json" --url "$url"
