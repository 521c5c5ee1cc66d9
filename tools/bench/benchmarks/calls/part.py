"""The table of every call in every interface, beside Valkey or etcd. The groups measure its rows."""

import math
import statistics
import sys
import time
import types
from collections.abc import Callable, Iterator
from typing import NamedTuple

from benchmarks import table
from benchmarks.calls import elements, keys, ordered, transfers, watches
from benchmarks.calls.stage import Cost, Label, Samples, Stage
from benchmarks.servers import Bench, Etcd, Valkey
from benchmarks.table import Row


class Group(NamedTuple):
    """Rows that share their data. Each size gets new servers, and 0 stands for rows without a size."""

    measure: Callable[[Stage], None]
    sizes: list[int]
    peer: type[Valkey | Etcd] = Valkey
    members: int = 1
    has_tls: bool = False


GROUPS = {
    group.measure.__name__: group
    for group in [
        Group(keys.start, [0]),
        Group(keys.values, [100, 100_000, 1_000_000]),
        Group(keys.counters, [1000, 10_000]),
        Group(keys.batches, [100, 1000]),
        Group(keys.bursts, [500, 5000]),
        Group(keys.deployed, [5000], Valkey, 3, has_tls=True),
        Group(keys.prefixes, [5000, 50_000], Etcd),
        Group(keys.expiry, [5000, 50_000]),
        Group(elements.elements, [10_000, 100_000]),
        Group(elements.collections, [10_000, 100_000]),
        Group(elements.records, [10_000, 100_000]),
        Group(elements.queues, [10_000, 100_000]),
        Group(watches.watches, [100, 1000]),
        Group(ordered.conditions, [100, 100_000], Etcd, 3),
        Group(ordered.transactions, [0], Etcd, 3),
        Group(ordered.locks, [10, 100], Etcd, 3),
        Group(ordered.leases, [300, 3000], Etcd, 3),
        Group(transfers.limits, [100, 1000]),
        Group(transfers.copies, [5000, 50_000]),
        Group(transfers.absence, [500, 5000], Etcd, 3),
        Group(transfers.long_absence, [2000, 20_000], Etcd, 3),
    ]
}

# The greatest ratios to the peer.
TARGETS = {
    Label("list: last 20", "Python", 100_000): 5,
    Label("set: test one", "Python", 100_000): 5,
    Label("expiring counters: import, each key", "command", 1000): 5,
    Label("expiring counters: export, each key", "command", 1000): 10,
    Label("bytes: get", "JavaScript", 1_000_000): 10,
}
FAR_BEHIND = 5
# A call on a part of a collection should not depend on the size of the whole.
GROWTH_MAX = 1.5

LEGEND = """
Times are the processor time in µs of all servers + the client, for one operation, in the median round.
A ratio with * compares only the servers, because the peer has no such client. The growth divides the time
by that at a tenth of the size. It should be about 1, but up to 10 for sizes in bytes or woken watchers.
"""


class Result(NamedTuple):
    """The median costs of a row."""

    label: Label
    group: str
    samples: Samples
    ratio: float | None
    growth: float | None


def calls(bench: Bench, options: types.SimpleNamespace) -> Iterator[Row]:
    """the processor time of every call in every interface, beside Valkey or etcd, at two sizes"""
    stage = Stage(bench, options)
    stage.warm_up()
    results: list[Result] = []

    try:
        for name in options.groups or GROUPS:
            results += measure(stage, name, options.size_percent)
    finally:
        # A failure or Ctrl-C should not lose the groups that have ended.
        print_table(results)
    yield from judge(results)


def measure(stage: Stage, name: str, size_percent: int) -> list[Result]:
    group, begun = GROUPS[name], time.monotonic()
    stage.samples = {}
    for size in sorted({math.ceil(size * size_percent / 100) for size in group.sizes}):
        stage.start(size, group.peer, group.members, group.has_tls)
        group.measure(stage)
        stage.stop()

    print(f"{name}: {time.monotonic() - begun:.0f} s", file=sys.stderr, flush=True)
    return list(results_of(name, stage.samples))


def results_of(group: str, rows: dict[Label, Samples]) -> Iterator[Result]:
    """Yields the rows, except those that only give the growth of a larger one."""
    for label, samples in rows.items():
        if label.size and label._replace(size=10 * label.size) in rows:
            continue
        if not samples.ours:
            yield Result(label, group, samples, None, None)
            continue

        ours, theirs = median(samples.ours), median(samples.theirs)
        ratio = sum(ours) / sum(theirs) if samples.compares_clients else ours.servers / theirs.servers
        smaller = rows.get(label._replace(size=label.size // 10)) if label.size else None
        growth = sum(ours) / sum(median(smaller.ours)) if smaller else None
        yield Result(label, group, samples, ratio, growth)


def print_table(results: list[Result]) -> None:
    table.print_head("call", "interface", "size", "chinwag", "peer", "ratio", "growth")
    for label, _, samples, ratio, growth in sorted(results, key=lambda result: -(result.ratio or 0)):
        cells = [label.name, label.interface, f"{label.size:,}" if label.size else ""]
        if ratio is None:
            table.print_row(*cells, "absent", "", "", "")
            continue

        theirs = median(samples.theirs)
        peer = microseconds(theirs if samples.compares_clients else Cost(theirs.servers))
        cells += [microseconds(median(samples.ours)), f"{table.PEERS[samples.peer]}: {peer}"]
        cells.append(f"{ratio:.2g}" if ratio < 10 else f"{ratio:,.0f}")
        cells[-1] += "" if samples.compares_clients else " *"
        table.print_row(*cells, f"{growth:.1f}" if growth else "")
    print(LEGEND, flush=True)


def judge(results: list[Result]) -> Iterator[Row]:
    print(table.HEAD, flush=True)
    for label, _, _, ratio, _ in results:
        if label in TARGETS:
            yield Row(f"{label.name}, {label.interface}", ratio, "×", at_most=TARGETS[label])

    growths = [result.growth for result in results if result.group == "elements" and result.growth]
    if growths:
        yield Row(
            "greatest growth of a call on a part of a collection", max(growths), "×", at_most=GROWTH_MAX
        )

    for name, compares_clients in ("with clients", True), ("of servers alone", False):
        ratios = [
            one.ratio for one in results if one.ratio and one.samples.compares_clients == compares_clients
        ]
        if ratios:
            yield Row(f"median of {len(ratios)} ratios {name}", statistics.median(ratios), "×")
            yield Row(f"ratios {name} above {FAR_BEHIND}", sum(ratio > FAR_BEHIND for ratio in ratios), "")


def median(costs: list[Cost]) -> Cost:
    return sorted(costs, key=sum)[len(costs) // 2]


def microseconds(cost: Cost) -> str:
    return " + ".join(table.number(1e6 * seconds) for seconds in (cost if cost.client else cost[:1]))
