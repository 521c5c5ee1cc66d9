"""Rates on one machine, beside Valkey and etcd. Every server syncs each write, and values have 100 bytes."""

import itertools
import re
import secrets
import statistics

from . import tools
from .calls.callers import Script, call
from .servers import Chinwag, Etcd, Valkey, create, start_all
from .table import Row

# Each sample has its own request numbers, so that it writes other keys and values.
SAMPLES = itertools.count(1 << 40, 1 << 32)
# The percentage of reads in each workload.
YCSB = {"YCSB A": 50, "YCSB B": 95}

# The least ratios of chinwag's rate to that of its peer, by the number of clients. They guard against regressions,
# and are no goals: each is at most 0.6 of the ratio in the book, because runs differ that much.
GET_TARGETS = {1: 0.19}
PUT_TARGETS = {1: 0.48, 64: 0.37}
CAUSAL_TARGETS = {1: 1.8, 16: 2.1, 64: 1.7}
FORCED_TARGETS = {1: 0.6, 16: 0.7, 64: 0.7}


def one_replica(bench, options):
    """the Rust client as one task, many processes and many tasks, beside Valkey with and without TLS"""
    chinwag, valkey = Chinwag.started(bench), Valkey.started_with_tls(bench)
    fill([chinwag, valkey], options.few_keys)
    tasks = max(options.clients)

    for work in "get", "put":
        load = {"work": work, "keys": options.few_keys}
        targets = PUT_TARGETS if work == "put" else GET_TARGETS

        for processes, name in (1, "1 client"), (options.processes, f"{options.processes} processes"):
            peers = {
                "valkey": Native(valkey, processes),
                "Valkey, TLS": Native(valkey, processes, target=valkey.tls_target),
            }
            target = {"valkey": targets.get(1)} if processes == 1 else {}
            ours = Native(chinwag, processes)
            yield from compare(f"Rust, {work}, {name}", ours, peers, options, target, **load)

        # The tasks of chinwag share one connection, and so its packets and system calls. Only a pipeline
        # gives Valkey the same advantage.
        separate = "Valkey, a connection each"
        peers = {"Valkey, one pipeline": Native(valkey, batch=tasks)}
        if work == "put":
            peers[separate] = Native(valkey, clients=tasks)
        measure = f"Rust, {work}, {tasks} tasks on one connection"
        ours = Native(chinwag, clients=tasks)
        yield from compare(measure, ours, peers, options, {separate: targets.get(tasks)}, **load)


def ycsb(bench, options):
    """YCSB from many processes at one replica, beside Valkey"""
    yield from compare_ycsb("one replica", Chinwag.started(bench), Valkey.started(bench), options)


def three_replicas(bench, options):
    """causal and forced updates, beside etcd over gRPC; the clients of each share one connection"""
    chinwag, etcd = Chinwag.started(bench, 3), Etcd.started(bench, 3)
    kinds = [
        ("causal", CAUSAL_TARGETS, {"work": "put", "keys": options.few_keys}),
        ("forced", FORCED_TARGETS, {"work": "forced"}),
    ]

    for kind, targets, load in kinds:
        for clients in options.clients:
            measure = f"{kind} updates, three replicas, {clients} client" + "s" * (clients > 1)
            ours, peers = Native(chinwag, clients=clients), {"etcd": Native(etcd, clients=clients)}
            yield from compare(measure, ours, peers, options, {"etcd": targets.get(clients)}, **load)


def replicated_ycsb(bench, options):
    """YCSB from many processes at one of three replicas, beside etcd, whose reads may be stale"""
    yield from compare_ycsb("three replicas", Chinwag.started(bench, 3), Etcd.started(bench, 3), options)


def clones(bench, options):
    """the clones of one Rust client, beside separate clients"""
    server = Chinwag.started(bench)
    fill([server], options.few_keys)
    clients = max(options.clients)
    ours = Native(server, clients=clients, clones=1)
    peers = {"separate clients": Native(server, clients=clients)}

    for name, work in ("durable updates", "put"), ("queries", "get"), ("YCSB A", "ycsb"):
        yield from compare(f"{name}, {clients} clones", ours, peers, options, dict.fromkeys(peers, 0.9),
                           work=work, keys=options.few_keys)


def instructions(bench, options):
    """the instructions of one replica for a call of one client, without those of the kernel"""
    [server] = create(Chinwag.configure(bench, 1))
    server.words[:0] = ["valgrind", "--tool=callgrind", f"--callgrind-out-file={bench.directory}/callgrind"]
    start_all([server])
    clients = {"Rust": Native(server).rate, "Python": Blocking(server).run}
    calls = options.counted_requests
    keys = max(1, calls // 5)

    for language, send in clients.items():
        send("fill", keys=keys, count=keys)
        # A load without calls has the cost of connecting.
        base = count_instructions(server, send, "get", keys=keys, count=0)

        for work in "get", "put":
            requests_before = server.metric("api_requests_total")
            total = count_instructions(server, send, work, keys=keys, count=calls)
            yield Row(f"instructions for a {work} from {language}", (total - base) / calls, "")

            # Only a busy session writes in one round trip. This shows whether it was busy despite valgrind.
            if (language, work) == ("Python", "put"):
                requests = server.metric("api_requests_total") - requests_before
                yield Row("HTTP requests for such a put", requests / calls, "", at_most=1.02)


class Native:
    """The Rust load generator, which starts anew for each sample."""

    def __init__(self, server, processes=1, **settings):
        self.server = server
        self.processes = processes
        self.settings = settings

    def rate(self, work, **numbers):
        firsts = itertools.islice(SAMPLES, self.processes)
        all_figures = self.server.load_together(work, firsts, **self.settings, **numbers)
        # The load generator counts a pipeline as one request.
        return sum(figures["per_second"] for figures in all_figures) * self.settings.get("batch", 1)


class Blocking:
    """The blocking client for Python, with the works and the numbers of `Native`."""

    def __init__(self, server):
        self.server = server
        self.script = Script(server.bench, tools.PYTHON_CALLS, "chinwag")

    def run(self, work, keys, count):
        # As in the Rust load generator, keys have 16 bytes, and values 100 with six random bits each.
        names = [f"{number % keys:016}" for number in range(count)]
        steps = [call("get", key) if work == "get" else call("put", key, secrets.token_urlsafe(75)) for key in names]
        self.script.run(self.server, steps)


def compare(measure, ours, peers, options, targets, **load):
    """Yields the median rates beside each peer. The clients take turns, because a machine's speed varies."""
    rates = {client: [] for client in [ours, *peers.values()]}
    for _ in range(options.rounds):
        for client, samples in rates.items():
            samples.append(client.rate(ms=options.sample_ms, **load))
            client.server.wait_until_idle()

    medians = {client: statistics.median(samples) for client, samples in rates.items()}
    for name, peer in peers.items():
        yield Row(measure, medians[ours], "per s", name, medians[peer], at_least=targets.get(name))


def compare_ycsb(replicas, chinwag, peer, options):
    fill([chinwag, peer], options.ycsb_keys)
    ours, peers = Native(chinwag, options.processes), {peer.system: Native(peer, options.processes)}

    for name, reads in YCSB.items():
        yield from compare(f"{name}, {replicas}, {options.processes} processes", ours, peers, options, {},
                           work="ycsb", reads=reads, keys=options.ycsb_keys)


def fill(servers, keys):
    for server in servers:
        server.load("fill", count=keys, **server.FILL)
        server.wait_until_idle()


def count_instructions(server, send, work, **load):
    """Returns the instructions that a server under callgrind runs during a load."""
    control = ["vgdb", f"--pid={server.process.pid}", "--max-invoke-ms=0"]
    server.bench.run(*control, "zero")
    send(work, **load)
    server.bench.run(*control, "dump")

    [dump] = server.bench.directory.glob("callgrind.*")
    total = int(re.search(r"^totals: (\d+)", dump.read_text(), re.M)[1])
    dump.unlink()
    return total
