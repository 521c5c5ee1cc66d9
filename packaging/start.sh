#!/bin/sh
# Starts the replica of this container. It writes nothing, so a container can restart on a full volume.
#   CHINWAG_CLUSTER  the configuration of the cluster (default /etc/chinwag/cluster.toml)
#   CHINWAG_RING     the key ring (default /etc/chinwag-ring/ring). Other users must not be able to read it
#   CHINWAG_DATA     a directory that outlives the container (default /var/lib/chinwag)
#   CHINWAG_ID       the place of this replica in `replicas` (default: the number at the end of the host name)
#   CHINWAG_ADDRESS  the address at which others reach this replica, as HOST:PORT. With it, a replica joins if its number
#                    is beyond `replicas`, and replaces its predecessor at this address if its volume is empty
#   CHINWAG_LISTEN, CHINWAG_HTTP   the addresses to listen on (default [::]:4001 and [::]:9464, for IPv4 and IPv6)
set -eu
cluster=${CHINWAG_CLUSTER:-/etc/chinwag/cluster.toml}
data=${CHINWAG_DATA:-/var/lib/chinwag}/data
id=${CHINWAG_ID:-${HOSTNAME##*-}}
case $id in
  '' | *[!0-9]*)
    echo "start.sh: CHINWAG_ID: give the place in $cluster, a number, not '$id'" >&2
    exit 2
    ;;
esac

# An empty volume means a first start. If the volume was wiped, the peers notice. The replica then joins in the place of
# its predecessor, or stops with exit code 5 if it does not know its address.
set --
[ -e "$data/identity" ] || set -- --init
if [ -n "${CHINWAG_ADDRESS:-}" ]; then
  set -- "$@" --join "$CHINWAG_ADDRESS" --advertise "$CHINWAG_ADDRESS" --replacing "$CHINWAG_ADDRESS"
fi
exec chinwag serve --config "$cluster" --keys "${CHINWAG_RING:-/etc/chinwag-ring/ring}" --id "$id" \
  --data-dir "$data" --listen "${CHINWAG_LISTEN:-[::]:4001}" --http "${CHINWAG_HTTP:-[::]:9464}" "$@"
