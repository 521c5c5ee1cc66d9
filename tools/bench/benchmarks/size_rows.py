"""Turns the figures of `size.py` and `kills.py` into rows with targets.

The results are nested by system, part, size and step. Only figures of the same size are compared.
"""

from .table import Row

MEMORY_RATIOS = {10**6: 1, 10**7: 0.2}
START_S_MAX = 2
# A member is ready only once it has caught up with each peer, or has waited this long for it.
ABSENT_PEER_AWAITED_S = 3


class Figures:
    """The figures of all systems for one part and size."""

    def __init__(self, results, part, size):
        self.steps = {system: parts.get(part, {}).get(size, {}) for system, parts in results.items()}
        self.size = int(size)

    def get(self, step, name, system="chinwag"):
        return self.steps.get(system, {}).get(step, {}).get(name)

    def row(self, measure, step, name, unit, peer="", peer_step=None, **target):
        return Row(measure, self.get(step, name), unit, peer, self.get(peer_step or step, name, peer), **target)


def rows_of(results, part):
    for size in sizes_of(results, "chinwag", part):
        yield from (row for row in ROWS[part](Figures(results, part, size), results) if row.ours is not None)


def keys_rows(figures, _):
    size = figures.size
    name = f"{size:,} keys"
    yield figures.row(f"memory, {name}", "fill", "anonymous_mib", "MiB", "valkey", at_most=MEMORY_RATIOS.get(size))
    yield figures.row(f"slowest start, {name}", "start", "slowest_s", "s", at_most=START_S_MAX)
    if size != 10**6:
        return
    yield figures.row(f"median start, {name}", "start", "median_s", "s", "valkey", at_most=1)
    yield figures.row(f"bytes written, {name}", "fill", "written_mib", "MiB", "etcd", at_most=3)
    yield figures.row(f"disk, {name}", "fill", "disk_mib", "MiB", "etcd", at_most=1)
    for work in ["put", "get"]:
        yield figures.row(f"CPU of a {work}, {name}", work, "cpu_us", "µs", "valkey", at_most=3)
        yield figures.row(f"CPU of a {work} over HTTP, {name}", f"http {work}", "cpu_us", "µs", "etcd", work, at_most=2.5)


def large_rows(figures, _):
    name = f"{figures.size:,} MiB"
    for step in ["fill", "backup", "snapshot"]:
        yield Row(f"stall in {step}, {name}", figures.get(step, "stall_ms"), "ms", "etcd", etcd_stall_ms(figures), 1)
    # The peaks with a target include mapped files, because etcd keeps its data in one. etcd's restore is the
    # measure for all three kinds of transfer.
    for step in ["fill", "restore", "backup", "snapshot"]:
        peer_step, ratio = ("fill", 0.25) if step == "fill" else ("restore", 0.3)
        yield figures.row(f"peak RSS in {step}, {name}", step, "peak_mib", "MiB", "etcd", peer_step, at_most=ratio)
        yield figures.row(f"peak anonymous memory in {step}, {name}", step, "peak_anonymous_mib", "MiB", "etcd")
    yield figures.row(f"median start, {name}", "start", "median_s", "s", "etcd", at_most=0.25)
    yield figures.row(f"slowest start, {name}", "start", "slowest_s", "s", at_most=START_S_MAX)
    yield figures.row(f"bytes written, {name}", "fill", "written_mib", "MiB", "etcd", at_most=2)
    yield figures.row(f"disk, {name}", "fill", "disk_mib", "MiB", "etcd", at_most=1)
    yield figures.row(f"disk returned within 60 s of deleting {name}", "delete", "returned_percent", "%", at_least=90)


def limit_rows(figures, results):
    limit_mib = figures.get("limit", "mib")
    name = f"{figures.size:,} MiB with RLIMIT_DATA of {limit_mib} MiB"
    for step in ["fill", "backup", "start", "verify", "restore", "read"]:
        yield figures.row(f"peak RSS in {step}, {name}", step, "peak_mib", "MiB", at_most=limit_mib)
    yield figures.row(f"slowest start, {name}", "start", "slowest_s", "s", at_most=START_S_MAX)
    # etcd supports only 8 GiB, so its stall comes from the part `large`.
    size = (sizes_of(results, "etcd", "large") or ["0"])[-1]
    theirs = etcd_stall_ms(Figures(results, "large", size))
    for step in ["fill", "backup"]:
        yield Row(f"stall in {step}, {name}", figures.get(step, "stall_ms"), "ms", f"etcd, {int(size):,} MiB", theirs, 1)


def churn_rows(figures, _):
    name = f"{figures.size:,} keys"
    yield figures.row(f"bytes written for each byte, new keys, {name}", "fill", "per_byte", "")
    yield figures.row(f"bytes written for each byte, random keys, {name}", "busy", "per_byte", "")
    yield figures.row(f"peak RSS, random keys, {name}", "busy", "peak_mib", "MiB", at_most=256)
    yield figures.row(f"bytes written for one put while idle, {name}", "one put", "bytes", "B", at_most=1 << 20)
    yield figures.row(f"bytes written with one lease while idle, {name}", "lease", "bytes", "B", at_most=1 << 20)
    yield figures.row(f"peak RSS in the deletion of {name}", "delete", "peak_mib", "MiB", at_most=256)
    yield figures.row(f"stall in the deletion of {name}", "delete", "stall_ms", "ms", at_most=50)


def backlog_rows(figures, _):
    name = f"backlog of {figures.size:,} updates"
    for step in ["absence", "return"]:
        yield figures.row(f"peak memory in the {step}, {name}", step, "peak_anonymous_mib", "MiB", at_most=256)
    yield figures.row(f"slowest start, {name}", "start", "slowest_s", "s", at_most=START_S_MAX + ABSENT_PEER_AWAITED_S)
    yield figures.row(f"slowest query in the return, {name}", "return", "stall_ms", "ms", at_most=250)


def kills_rows(figures, _):
    for step in ["kills", "power failures"]:
        yield figures.row(f"{step} without a lost update", step, "done", "", at_least=figures.size)
        yield figures.row(f"{step} during a checkpoint", step, "in_checkpoint", "", at_least=1)
        yield figures.row(f"updates acknowledged between the {step}", step, "acknowledged", "")


ROWS = {"keys": keys_rows, "large": large_rows, "limit": limit_rows, "churn": churn_rows, "backlog": backlog_rows,
        "kills": kills_rows}


def etcd_stall_ms(figures):
    return max(figures.get(step, "stall_ms", "etcd") or 0 for step in ["fill", "backup"])


def sizes_of(results, system, part):
    return sorted(results.get(system, {}).get(part, {}), key=int)
