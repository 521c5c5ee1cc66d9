#!/bin/sh
# Starts the replica of this container. It writes nothing, so a container can restart on a full volume.
# A replica with an empty volume joins the cluster, as soon as no member has its address. It never creates one:
#   start.sh init             does that, once and in the first container
#   start.sh restore BACKUP   does so from a backup, or from a data directory that was moved away
# While the volume has a file `paused`, no replica starts. A restore needs this, because a pod cannot be stopped.
#   CHINWAG_CLUSTER  the configuration of the cluster (default /etc/chinwag/cluster.toml)
#   CHINWAG_RING     the key ring (default /etc/chinwag-ring/ring). Other users must not be able to read it
#   CHINWAG_DATA     a directory that outlives the container (default /var/lib/chinwag)
#   CHINWAG_ID       the place of this replica in `replicas` (default: the number at the end of the host name)
#   CHINWAG_ADDRESS  the address at which others reach this replica, as HOST:PORT
#   CHINWAG_JOIN     the address of a member, if none of those in `replicas` has one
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

while [ $# -eq 0 ] && [ -e "${data%/data}/paused" ]; do
  sleep 1
done

[ $# -gt 0 ] || set -- serve --advertise "${CHINWAG_ADDRESS:?give the address of this replica}" \
  --join "${CHINWAG_JOIN:-$CHINWAG_ADDRESS}" \
  --listen "${CHINWAG_LISTEN:-[::]:4001}" --http "${CHINWAG_HTTP:-[::]:9464}"
exec chinwag "$@" --config "$cluster" --keys "${CHINWAG_RING:-/etc/chinwag-ring/ring}" --id "$id" --data-dir "$data"
