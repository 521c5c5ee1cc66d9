"""The groups of calls that need consensus, with three members beside three of etcd."""

from benchmarks.calls import etcd
from benchmarks.calls.callers import call
from benchmarks.calls.stage import BATCH_CHANGES_MAX, Forms, Stage, text


def conditions(stage: Stage) -> None:
    """conditional puts and fresh reads of values with this length"""
    value = text(stage.size)
    count = max(1, stage.calls // 4 if stage.size < 1000 else stage.calls // 10)

    def create(n: int) -> Forms:
        http = call("PUT", f"/v1/kv/k{n}", value, **{"If-None-Match": "*"})
        rust = call("forced", first=n, bytes=stage.size)
        theirs = etcd.put_all({f"k{n}": value}, if_absent=True)
        return Forms(call("put", f"k{n}", value, if_absent=True), theirs, http, rust=rust, rust_peer=rust)

    http = call("GET", "/v1/kv/k0", **{"Chinwag-Fresh": "true"})
    fresh = Forms(call("get", "k0", fresh=True), etcd.get("k0"), http)

    stage.compare("conditional put", create, count=count)
    stage.compare("fresh get", fresh, count=count)


def transactions(stage: Stage) -> None:
    """an idle cluster, a free lock, and batches with a condition for each key"""

    def create_all(n: int) -> Forms:
        values = {f"k{n}/{index}": "x" for index in range(BATCH_CHANGES_MAX)}
        changes = [{"put": {"key": key, "value": value}} for key, value in values.items()]
        ours = call("batch", changes, conditions=[{"absent": key} for key in values])
        return Forms(ours, etcd.put_all(values, if_absent=True))

    stage.compare_idle("three idle members")
    stage.send([etcd.grant(1)])
    turn = Forms(call("take_turn", "lock"), etcd.take_turn("lock", 1))
    stage.compare(
        "free lock: one turn", turn, count=max(1, stage.calls // 5), interfaces=["Python", "JavaScript"]
    )
    stage.compare("batch with 1,000 conditions, each key", create_all, count=2, each=BATCH_CHANGES_MAX)


def locks(stage: Stage) -> None:
    """turns of 10 ms at a lock for which this many clients wait"""
    size = stage.size
    stage.send(etcd.grant(1 + n) for n in range(size))

    def take_turn(n: int) -> Forms:
        return Forms(call("take_turn", "lock"), etcd.take_turn("lock", 1 + n % size))

    # Each caller keeps its lease, because the number of turns is a multiple of the callers.
    turns = size * max(1, stage.calls // 2 // size)
    stage.compare("lock: one turn", take_turn, count=turns, callers=size, interfaces=["Python", "JavaScript"])


def leases(stage: Stage) -> None:
    """a cluster in which this many locks are held"""
    keys = [f"held/{n}" for n in range(stage.size)]
    ours = [
        call("update", {"lock": {"key": key, "holder": "me", "ttl_ms": 1000 * etcd.LEASE_S}}) for key in keys
    ]
    stage.clients["JavaScript"].run(stage.ours, ours, 30)
    stage.send((etcd.grant(n) + etcd.put_all({key: "me"}, lease=n) for n, key in enumerate(keys, 1)), 30)

    def create(n: int) -> Forms:
        return Forms(call("put", f"k{n}", "x", if_absent=True), etcd.put_all({f"k{n}": "x"}, if_absent=True))

    stage.compare_idle("idle with held locks")
    stage.compare("conditional put beside held locks", create, interfaces=["Python"])
