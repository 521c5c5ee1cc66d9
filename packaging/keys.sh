#!/bin/sh
# The service `keys` of compose.yaml. Its first run creates the operator's ring and an access token. Every run
# issues a key into each volume at /keys/ROLE/NAME.
set -eu
umask 077

if [ ! -e ring ]; then
  if ls /keys/*/*/keys.pem >/dev/null 2>&1; then
    echo "keys.sh: the replicas have keys, but the volume 'operator' has no ring. Put your copy back" \
      "as docs/operate/containers.md shows, or stop all replicas and replace the volumes of their keys with empty ones" >&2
    exit 2
  fi
  chinwag keygen ring
fi

for directory in /keys/*/*; do
  role=$(basename "${directory%/*}")
  chinwag keys issue ring "$(basename "$directory")" "$directory/keys.pem" --role "$role"
done

if [ ! -e /etc/chinwag-tokens/tokens.toml ]; then
  od -An -N32 -tx1 /dev/urandom | tr -d ' \n' >token
  cat >/etc/chinwag-tokens/tokens.toml <<EOF
[[tokens]]
name = "application"
token = "$(cat token)"
read = [""]
write = [""]
EOF
fi

chown -R chinwag: . /keys /etc/chinwag-tokens
