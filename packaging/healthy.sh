#!/bin/bash
# Is the replica of this container ready? The container has no HTTP client.
set -euo pipefail
exec 3<>"/dev/tcp/127.0.0.1/${1:-9464}"
printf 'GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n' >&3
read -r _ code _ <&3
[[ $code == 200 ]]
