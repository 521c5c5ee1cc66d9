"""Rates on one machine, beside Valkey and etcd. Every server syncs each write, and values have 100 bytes."""

import itertools
import re
import signal
import statistics

from .servers import Chinwag, Etcd, Valkey, create, start_all
from .table import Row

FEW_KEYS = 1000
# Each sample has its own request numbers, so that it writes other keys and values.
SAMPLES = itertools.count(1 << 40, 1 << 32)


def compare(measure, ours, theirs, options, work, targets=(), **load):
    """Yields the median rates for each number of clients. The servers alternate, because a machine's speed varies."""
    for clients, target in itertools.zip_longest(options.clients, targets[:len(options.clients)]):
        rates = {ours: [], theirs: []}
        for server in options.rounds * [ours, theirs]:
            figures = server.load(work, first=next(SAMPLES), clients=clients, ms=options.sample_ms, **load)
            rates[server].append(figures["per_second"])
            server.wait_until_idle()
        one, other = map(statistics.median, rates.values())
        name = f"{measure}, {clients} client" + "s" * (clients > 1)
        yield Row(name, one, "per s", theirs.system, other, at_least=target)


def fill(servers, keys):
    for server in servers:
        server.load("fill", count=keys, **server.FILL)
        server.wait_until_idle()


def ycsb(replicas, ours, theirs, options):
    fill([ours, theirs], options.ycsb_keys)
    for name, reads in ("A", 50), ("B", 95):
        yield from compare(f"YCSB {name}, {replicas}", ours, theirs, options, "ycsb", [1, 1, 1], reads=reads,
                           keys=options.ycsb_keys)


def one_replica(bench, options):
    """durable updates, queries and YCSB, beside Valkey with `appendfsync always`"""
    servers = Chinwag.started(bench), Valkey.started(bench)
    fill(servers, FEW_KEYS)
    yield from compare("durable updates, one replica", *servers, options, "put", [1, 1.2, 1.2], keys=FEW_KEYS)
    yield from compare("queries", *servers, options, "get", [0.8, 1.4, 1.6], keys=FEW_KEYS)
    if options.ycsb_keys:
        yield from ycsb("one replica", *servers, options)


def three_replicas(bench, options):
    """causal updates, forced updates and YCSB, beside etcd over gRPC; its reads in YCSB may be stale"""
    servers = Chinwag.started(bench, 3), Etcd.started(bench, 3)
    yield from compare("causal updates, three replicas", *servers, options, "put", [5, 5, 5], keys=FEW_KEYS)
    yield from compare("forced updates, three replicas", *servers, options, "forced", [1.06, 1.5, 2])
    if options.ycsb_keys:
        yield from ycsb("three replicas", *servers, options)


def clones(bench, options):
    """the clones of one Rust client, beside separate clients"""
    server = Chinwag.started(bench)
    fill([server], FEW_KEYS)
    clients = max(options.clients)

    for name, work in ("durable updates", "put"), ("queries", "get"), ("YCSB A", "ycsb"):
        rates = {1: [], 0: []}
        for are_clones in options.rounds * [1, 0]:
            figures = server.load(work, first=next(SAMPLES), clients=clients, clones=are_clones, keys=FEW_KEYS,
                                  ms=options.sample_ms)
            rates[are_clones].append(figures["per_second"])
            server.wait_until_idle()
        shared, separate = map(statistics.median, rates.values())
        yield Row(f"{name}, {clients} clones", shared, "per s", "separate clients", separate, at_least=0.9)


def instructions(bench, options):
    """the instructions of one replica for a request of one client, without those of the kernel"""
    counts = bench.directory / "instructions"

    def count(work, requests):
        # Each run has a new directory, because a start would replay the journal of the run before.
        [server] = create(Chinwag.configure(bench, 1, f"{work}{requests}-"))
        server.words[:0] = ["valgrind", "--tool=cachegrind", "--cache-sim=no", f"--cachegrind-out-file={counts}"]
        start_all([server])
        server.load("fill", count=FEW_KEYS, clients=64)
        server.load(work, first=next(SAMPLES), count=requests, keys=FEW_KEYS)
        server.process.send_signal(signal.SIGTERM)
        server.process.wait()
        return int(re.search(r"^summary: (\d+)", counts.read_text(), re.M)[1])

    # The difference to a run without requests leaves out the start and the end.
    for name, work in ("query", "get"), ("durable update", "put"):
        more = count(work, options.counted_requests) - count(work, 0)
        yield Row(f"instructions for a {name}", more / options.counted_requests, "")
