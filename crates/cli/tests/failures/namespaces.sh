# Replicas with separate network stacks, joined by a bridge. The kernel causes the partitions.
#
#   unshare --kill-child -rnmpf bash namespaces.sh CHINWAG DIRECTORY
#
# Prints each acknowledged element on a line, then `all: ` and the answer of each replica.
# The namespaces end with this process, and have no route to other machines.
set -euo pipefail
chinwag=$1
cd "$2"

net() { printf '10.83.0.%d' "$(($1 + 10))"; }
inside() { ip netns exec "rm$1" "${@:2}"; }

mount -t tmpfs tmpfs /run
ip link set lo up
ip link add hub type bridge
ip link set hub up
for id in 0 1 2; do
  ip netns add "rm$id"
  ip link add "up$id" type veth peer name eth0 netns "rm$id"
  ip link set "up$id" master hub up
  ip -n "rm$id" link set lo up
  ip -n "rm$id" link set eth0 up
  ip -n "rm$id" addr add "$(net $id)/24" dev eth0
done

"$chinwag" keygen ring >/dev/null
cat >cluster.toml <<END
cluster = "namespaces"
service = "set"
key_file = "ring"
replicas = ["$(net 0):7400", "$(net 1):7400", "$(net 2):7400"]
END
for id in 0 1 2; do
  { cat cluster.toml; printf '[replica]\nid = %d\ndata_dir = "rm%d"\ngossip_interval_ms = 20\n' $id $id; } >"rm$id.toml"
done
"$chinwag" init --config rm?.toml >/dev/null
for id in 0 1 2; do
  ip netns exec "rm$id" "$chinwag" serve --config "rm$id.toml" 2>"rm$id.log" &
  pids[id]=$!
done
trap 'kill -9 "${pids[@]}" 2>/dev/null || true' EXIT

# A client beside replica $1, which asks $2; elements that are acknowledged are printed.
add() {
  inside "$1" "$chinwag" update --config cluster.toml --session "client$1" --replica "$2" add "$3" >/dev/null
  echo "$3"
}
answer() { inside "$1" "$chinwag" query --config cluster.toml --session "client$1" --replica "$2" | tr '\n' ' '; }

# Waits until all replicas give the same answer to a client in their own namespace.
agree() {
  for _ in $(seq 200); do
    if [[ $(answer 0 0) == "$(answer 1 1)" && $(answer 1 1) == "$(answer 2 2)" ]]; then return; fi
    sleep 0.05
  done
  echo "$1: they do not agree within ten seconds" >&2
  exit 1
}

for id in 0 1 2; do add $id $id "whole-$id"; done
agree whole

# Disconnects rm0: first its cable, then its interface. Without routes, the system refuses to send.
ip link set up0 down
for id in 0 1 2; do add $id $id "unplugged-$id"; done
if [[ $(answer 0 0) == *unplugged-1* || $(answer 1 1) == *unplugged-0* ]]; then
  echo "nothing was cut" >&2
  exit 1
fi
ip -n rm0 link set eth0 down
sleep 0.2
ip -n rm0 link set eth0 up
ip link set up0 up
agree unplugged

# One way only: rm0 may not send to rm1, which may send to it.
ip -n rm0 route add prohibit "$(net 1)/32"
for id in 0 1 2; do add $id $id "oneway-$id"; done
agree oneway
ip -n rm0 route del prohibit "$(net 1)/32"

# A slow link with a short queue, which delays and drops datagrams.
tc qdisc add dev up2 root tbf rate 128kbit burst 2kb latency 30ms
for n in 1 2 3 4 5; do for id in 0 1; do add $id $id "thin-$n-$id"; done; done
agree thin
tc qdisc del dev up2 root

printf 'all: '
answer 0 0
printf '\n'
kill -TERM "${pids[@]}"
wait "${pids[@]}"
trap - EXIT
