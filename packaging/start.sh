#!/bin/sh
# Starts the replica of this container. It writes nothing, so a container can restart on a full volume.
#
#   start.sh                  serves. A member with an empty volume joins the cluster, and never creates one
#   start.sh init             creates the cluster, if this member is the first in `replicas`
#   start.sh restore BACKUP   creates it from a backup, or from a data directory that was moved away
#
#   CHINWAG_ADDRESS  the address at which others reach this member, as HOST:PORT. A read replica has none
#   CHINWAG_CLUSTER  the config file (default: $CHINWAG_CONFIG)
#   CHINWAG_DATA     a directory that outlives the container (default: /var/lib/chinwag)
#   CHINWAG_RING     overrides `key_file`. `-` is standard input, for the operator's ring in a restore
#   CHINWAG_LISTEN, CHINWAG_HTTP   override `listen` and `http_listen`
set -e
volume=${CHINWAG_DATA:-/var/lib/chinwag}

if [ $# -eq 0 ]; then
  # A restore creates this file, because Kubernetes cannot stop a pod and keep it.
  [ ! -e "$volume/paused" ] || echo "start.sh: paused for a restore, until $volume/paused is removed" >&2
  while [ -e "$volume/paused" ]; do
    sleep 1
  done

  set -- serve
  # Nobody else answers at the member's own address, so it goes on to those in `replicas`.
  [ -z "$CHINWAG_ADDRESS" ] || set -- "$@" --join "$CHINWAG_ADDRESS"
  [ -z "$CHINWAG_LISTEN" ] || set -- "$@" --listen "$CHINWAG_LISTEN"
  [ -z "$CHINWAG_HTTP" ] || set -- "$@" --http "$CHINWAG_HTTP"
fi
set -- "$@" --config "${CHINWAG_CLUSTER:-$CHINWAG_CONFIG}" --data-dir "$volume/data"
[ -z "$CHINWAG_ADDRESS" ] || set -- "$@" --advertise "$CHINWAG_ADDRESS"

if [ "$CHINWAG_RING" = - ]; then
  # A file in memory without a name, so that the ring disappears however the command ends.
  file=$(mktemp -p /dev/shm)
  exec 3<>"$file"
  rm "$file"
  cat >&3
  CHINWAG_RING=/dev/fd/3
fi
[ -z "$CHINWAG_RING" ] || set -- "$@" --keys "$CHINWAG_RING"
exec chinwag "$@"
