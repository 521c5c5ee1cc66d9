"""The processor time that a cluster of three needs for an update, beside etcd and an earlier chinwag."""

import os
import statistics
import types
from collections.abc import Iterator

from benchmarks.loopback import SAMPLES
from benchmarks.servers import Bench, Chinwag, Etcd, Server
from benchmarks.table import Row

# Short samples at low rates would have too few updates.
UPDATES_MIN = 60


def processor_time(bench: Bench, options: types.SimpleNamespace) -> Iterator[Row]:
    """the time of three members for an update, beside etcd, and beside the program in CHINWAG_EARLIER"""
    clusters: dict[str, Server] = {"chinwag": Chinwag.started(bench, 3), "etcd": Etcd.started(bench, 3)}
    if earlier := os.environ.get("CHINWAG_EARLIER"):
        bench.chinwag = os.path.abspath(earlier)
        # A replica refuses a newer client, so the `load` beside the earlier program drives all clusters.
        bench.load = os.path.join(os.path.dirname(bench.chinwag), "load")
        clusters["earlier program"] = Chinwag.started(bench, 3, name="earlier")

    loads = {f"{rate} a second": {"rate": rate, "clients": 8} for rate in options.update_rates}
    loads |= {f"{count} client" + "s" * (count > 1): {"clients": count} for count in options.clients}

    for name, load in loads.items():
        ms = max(options.sample_ms, 1000 * UPDATES_MIN // load["rate"] if "rate" in load else 0)
        times: dict[str, list[float]] = {system: [] for system in clusters}
        # The clusters take turns, because a machine's speed varies.
        for _ in range(options.rounds):
            for system, server in clusters.items():
                times[system].append(time_for_update(server, ms=ms, keys=options.few_keys, **load))

        ours = statistics.median(times.pop("chinwag"))
        for system, samples in times.items():
            yield Row(f"processor time for an update, {name}", ours, "µs", system, statistics.median(samples))


def time_for_update(server: Server, **load: int) -> float:
    """Sends puts to one member, and returns the microseconds of all members for each."""
    members = [server, *server.others]
    before = sum(member.cpu_s() for member in members)
    requests: int = server.load("put", first=next(SAMPLES), **load)["requests"]
    used_s: float = sum(member.cpu_s() for member in members) - before

    server.wait_until_idle()
    return used_s * 1e6 / max(requests, 1)
