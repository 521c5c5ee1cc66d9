"""Three members that get more puts than they can complete. Each has a CPU quota, so that Python can overload them.

A quota limits every program alike. A disk that is slowed down with LD_PRELOAD would not, because Go makes its
system calls without the C library.
"""

import contextlib
import json
import os
import pathlib
import signal
import subprocess
import sys
import time

from . import tools
from .servers import Chinwag, Etcd, Failure
from .table import HEAD, Row, print_head, print_row

TIMEOUT_S = 2
# A cluster has recovered when all puts of a calm period succeed promptly.
CALM_S, PROMPT_S = 2, 1
# The number of connections of chinwag's client.
CONNECTIONS = 64
# Multiples of the capacity.
NORMAL_LOAD, SPIKE_LOAD = 0.5, 10

# The directory of the CPU controller, and the name of its quota, in version 1 or 2 of cgroups.
IS_VERSION_1 = os.path.exists("/sys/fs/cgroup/cpu/cpu.cfs_quota_us")
CGROUPS, QUOTA = ("/sys/fs/cgroup/cpu", "cpu.cfs_quota_us") if IS_VERSION_1 else ("/sys/fs/cgroup", "cpu.max")
QUOTA_PERIOD_US = 100_000


class TunedEtcd(Etcd):
    """Spends no part of its quota on idle threads, on warnings about slow requests, or on needless elections."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.words = ["env", "GOMAXPROCS=1", *self.words, "--log-level", "error",
                      "--heartbeat-interval", 500, "--election-timeout", 5000]


# gRPC sends every call at once, so `clients/overload.py` can also put a pool like chinwag's in front of it.
CLIENTS = {"chinwag": Chinwag, "etcd": TunedEtcd, "etcd with a pool": TunedEtcd}


def overload(bench, options):
    """puts at up to ten times the capacity, and the recovery from a stall and a spike, beside etcd; needs root"""
    if not os.access(CGROUPS, os.W_OK):
        print(f"SKIPPED: overload, because it needs root, to set CPU quotas in {CGROUPS}", file=sys.stderr)
        return

    results = {}
    for client, system in CLIENTS.items():
        with cluster_in_cgroups(bench, system) as (server, quotas):
            results[client] = measure(Callers(server, client, quotas, options.quota_percent), options)
    options.samples["overload"] = results

    print_head("Overload", *results)
    for name in results["chinwag"]["cells"]:
        print_row(name, *(result["cells"][name] for result in results.values()))

    # A collapse completes almost nothing, while rates under so small a quota can vary by a half.
    print(f"\n{HEAD}")
    capacity = results["chinwag"]["capacity"]
    for multiple, rate in results["chinwag"]["goodput"]:
        yield Row(f"completed at {multiple} ×", rate, "puts per s", "capacity", capacity, at_least=0.4)


def measure(callers, options):
    """Returns the `cells` for the table, the `capacity`, and the points of each plot."""
    seconds = options.overload_s
    # The first run can be slower, because the servers are still filling their pools and caches.
    runs = [callers.run([(0, seconds)], closed_loop=options.overload_callers) for _ in range(2)]
    capacity = max(rate_of(successes, seconds / 4, seconds) for successes in runs)
    if not capacity:
        raise Failure(f"{callers.client} has completed no put in time; raise the size quota_percent")
    cells = {"capacity, puts a second": f"{capacity:,.0f}"}

    goodput = []
    for multiple in options.overload_multiples:
        # In the first half, the queues are still filling.
        rate = rate_of(callers.run([(multiple * capacity, seconds)]), seconds / 2, seconds)
        goodput.append((multiple, rate))
        cells[f"completed at {multiple} × the capacity"] = f"{rate:,.0f}"
    results = {"cells": cells, "capacity": capacity, "goodput": goodput}

    normal = NORMAL_LOAD * capacity
    before_s, after_s = seconds / 2, options.recovery_s
    for event, load, event_s in ("stall", normal, seconds / 4), ("spike", SPIKE_LOAD * capacity, seconds / 2):
        phases = [(normal, before_s), (load, event_s), (normal, after_s)]
        successes = callers.run(phases, stalls=event == "stall")

        end = before_s + event_s
        prompt = [due - end for due, ended in successes if ended - due <= PROMPT_S]
        cells[f"recovery after the {event}, s"] = recovery(prompt, normal, after_s)
        rates = [(second + 0.5 - end, rate_of(successes, second, second + 1)) for second in range(int(end + after_s))]
        results[event] = event_s, rates

    # These show whether the quota was the limit.
    cells["busiest member, % of a processor"] = f"{callers.cpu_percent_max:.1f}"
    cells["longest delay of the load, ms"] = f"{1000 * callers.lag_s_max:,.0f}"
    return results


def rate_of(successes, start, end):
    return sum(start <= ended < end for _, ended in successes) / (end - start)


def recovery(prompt, rate, seconds):
    """Returns the start of the first calm period, as text. `prompt` has the times at which prompt puts were due."""
    numbers = {round(due * rate) for due in prompt}
    count = round(CALM_S * rate)
    for first in range(round(rate * seconds)):
        if numbers.issuperset(range(first, first + count)):
            return f"{first / rate:.1f}"
    return f"over {seconds - CALM_S}"


class Callers:
    """The load generator, which sends all puts to one member.

    For each line of JSON in its input, it goes through the `phases`, which are pairs of a rate and a duration. In
    addition, a number of `callers` send one put after another. Then it prints a line of JSON. `successes` has the
    times at which a put was due and ended, if that was within its timeout. `lag_s` is the longest delay of a start.
    """

    def __init__(self, server, client, quotas, quota_percent):
        self.server, self.client, self.quotas, self.quota_percent = server, client, quotas, quota_percent
        self.members = [server, *server.others]
        self.cpu_percent_max = self.lag_s_max = 0

        port = server.api if client == "chinwag" else server.port
        words = [tools.PYTHON, tools.SCRIPTS / "overload.py", client, port, TIMEOUT_S]
        self.process = server.bench.spawn(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def run(self, phases, closed_loop=0, stalls=False):
        """Returns the successes. If it `stalls`, the cluster stands still during the second phase."""
        # No sample may inherit the backlog of the one before. The first puts also open the connections.
        self._set_quotas(100)
        self.server.wait_until(self._takes_puts, timeout_s=60)
        self.server.wait_until_idle()
        self._set_quotas(self.quota_percent)

        begun, cpu_s = time.monotonic(), [member.cpu_s() for member in self.members]
        self._send(phases, closed_loop)
        if stalls:
            # All members stop, because etcd would otherwise elect another leader.
            for (_, seconds), number in zip(phases, [signal.SIGSTOP, signal.SIGCONT]):
                time.sleep(seconds)
                for member in self.members:
                    member.process.send_signal(number)
        sample = self._receive()

        busiest_s = max(member.cpu_s() - before for member, before in zip(self.members, cpu_s))
        self.cpu_percent_max = max(self.cpu_percent_max, 100 * busiest_s / (time.monotonic() - begun))
        self.lag_s_max = max(self.lag_s_max, sample["lag_s"])
        return sample["successes"]

    def _takes_puts(self):
        self._send([(0, 0.1)], CONNECTIONS)
        return len(self._receive()["successes"]) >= CONNECTIONS

    def _set_quotas(self, percent):
        for quota in self.quotas:
            quota.write_text(str(QUOTA_PERIOD_US * percent // 100))

    def _send(self, phases, callers):
        print(json.dumps({"phases": phases, "callers": callers}), file=self.process.stdin, flush=True)

    def _receive(self):
        if not (line := self.process.stdout.readline()):
            raise Failure(f"the load for {self.client} exited with {self.process.wait()}")
        return json.loads(line)


@contextlib.contextmanager
def cluster_in_cgroups(bench, system):
    """Starts three members, each in a cgroup of its own. Yields the first one, and the files of all quotas."""
    cgroups = [pathlib.Path(CGROUPS, f"chinwag-{bench.directory.name}-{number}") for number in range(3)]
    with contextlib.ExitStack() as stack:
        for cgroup in cgroups:
            cgroup.mkdir()
            stack.callback(cgroup.rmdir)
            if not (cgroup / QUOTA).exists():
                raise Failure(f"{cgroup} has no {QUOTA}; write +cpu into {CGROUPS}/cgroup.subtree_control")
        # Only an empty cgroup can be removed.
        stack.callback(bench.close)

        server = system.started(bench, 3)
        for cgroup, member in zip(cgroups, [server, *server.others]):
            (cgroup / "cgroup.procs").write_text(str(member.process.pid))
        yield server, [cgroup / QUOTA for cgroup in cgroups]
