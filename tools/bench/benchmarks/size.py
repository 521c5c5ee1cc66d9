"""Costs as the data grow. Each part yields the size, the name and the figures of its steps for `size_rows.py`."""

import shutil
import time

from .servers import MIB, Chinwag, peak_memory, create, start_all

LARGE_BYTES = 64 << 10
LARGE = {"bytes": LARGE_BYTES, "clients": 16}
SPACE_RETURN_S = 60


def keys(bench, kind, options):
    """one server with more and more values of 100 bytes"""
    server = kind.started(bench)
    sizes = [size for size in options.keys if kind.system != "etcd" or size <= options.etcd_keys_max]
    written_mib = 0
    for first, size in zip([0, *sizes], sizes):
        written_mib -= server.written_mib()
        with server.observed() as figures:
            server.load("fill", first=first, count=size - first, **kind.FILL)
        written_mib += server.written_mib()
        yield size, "fill", figures | {"written_mib": written_mib}
        # Each sample has its own request numbers, so that it does not find the keys of another one in a cache.
        sample = {"keys": size, "clients": 64, "ms": options.sample_ms}
        yield size, "put", server.load("put", first=1 << 40, **sample | {"ms": 2 * options.sample_ms})
        yield size, "get", server.load("get", first=2 << 40, **sample)
        if kind is Chinwag and size <= options.etcd_keys_max:
            target = ["http", f"127.0.0.1:{server.api}"]
            yield size, "http put", server.load("put", target, first=3 << 40, **sample)
            yield size, "http get", server.load("get", target, first=4 << 40, **sample)
        yield size, "start", server.restarts()


def large(bench, kind, options):
    """values of 64 KiB: fill, backup, start, deletion, restore, and the snapshot for a new replica"""
    size = options.large_mib
    server = kind.started(bench)
    yield from fill_and_back_up(server, size)
    if kind is Chinwag:
        yield size, "delete", delete_all(server, size)
    server.kill()
    shutil.rmtree(server.data)
    if kind is not Chinwag:
        yield size, "restore", server.restore()
        return
    [source] = Chinwag.configure(bench, 1, "restored")
    yield size, "restore", source.restore()
    start_all([source])
    check_values(source, size)
    yield size, "snapshot", join(bench, source)


def limit(bench, _, options):
    """values of 64 KiB under a limit of memory: fill, backup, start, verify and restore"""
    size = options.limit_data_mib
    bench.limit_mib = options.limit_mib
    yield size, "limit", {"mib": options.limit_mib}
    server = Chinwag.started(bench)
    yield from fill_and_back_up(server, size)
    check_values(server, size)
    server.kill()
    yield size, "verify", bench.run(bench.chinwag, "verify", server.data)
    shutil.rmtree(server.data)
    yield size, "restore", server.restore()
    start_all([server])
    with peak_memory(server.process) as figures:
        check_values(server, size)
    yield size, "read", figures


def churn(bench, _, options):
    """bytes written for values of 100 bytes: busy, nearly idle, and with one lease; then one deletion of all"""
    size = options.churn_keys
    # This limit includes the addresses that the allocator has only reserved. The rows judge resident memory.
    bench.limit_mib = options.limit_mib
    server = Chinwag.started(bench)

    def written(work, seconds=0, **load):
        before_mib = server.written_mib()
        with peak_memory(server.process) as peaks:
            server.load(work, **load)
            time.sleep(seconds)
            server.wait_until_idle()
        written_bytes = (server.written_mib() - before_mib) * MIB
        return peaks | {"bytes": written_bytes, "per_byte": written_bytes / (100 * load["count"])}

    yield size, "fill", written("fill", count=size, **Chinwag.FILL)
    yield size, "busy", written("put", keys=size, count=size // 2, **Chinwag.FILL)
    time.sleep(options.idle_s)
    yield size, "one put", written("put", options.idle_s, keys=size, count=1)
    yield size, "lease", written("lease", options.idle_s, count=1)
    with server.observed() as figures:
        deletion = server.load("delete-all", count=1)
        # The listings run while the rows are freed.
        listing = server.load("list", ms=10 * options.sample_ms)
    slowest_ms = max(figures["stall_ms"], deletion["slowest_ms"], listing["slowest_ms"] or 0)
    yield size, "delete", figures | {"stall_ms": slowest_ms}


def backlog(bench, _, options):
    """one of three replicas misses updates of 1,024 keys, and returns"""
    size = options.backlog
    replicas = first, second, absent = start_all(create(Chinwag.configure(bench, 3)))
    absent.kill()
    with peak_memory(second.process) as peer, first.observed() as figures:
        first.load("fill", count=size, keys=1024, **Chinwag.FILL)
    yield size, "absence", larger_peaks(figures, peer)
    yield size, "start", first.restarts()
    with first.observed() as figures, second.observed(replica=1) as peer:
        absent.start()
        absent.wait_until_ready()
        with absent.observed(replica=2) as returning:
            for replica in replicas:
                replica.wait_until(replica.has_empty_log, pause_s=0.1, timeout_s=600 + size // 2000)
    stall_ms = max(of["stall_ms"] for of in [figures, peer, returning])
    yield size, "return", larger_peaks(figures, returning, peer) | {"stall_ms": stall_ms}


def large_count(size_mib):
    return size_mib * MIB // LARGE_BYTES


def fill_and_back_up(server, size):
    with server.observed() as figures:
        server.load("fill", count=large_count(size), **LARGE)
    yield size, "fill", figures | {"written_mib": server.written_mib()}
    with server.observed() as figures:
        command = server.back_up()
    yield size, "backup", larger_peaks(figures, command)
    yield size, "start", server.restarts()


def check_values(server, size):
    server.load("check", keys=large_count(size), count=min(1000, large_count(size)), **LARGE)


def delete_all(server, size):
    before_mib = server.disk_mib()
    server.load("delete", count=large_count(size), clients=64)
    begun = time.monotonic()
    # With little data, the other files can keep more than a tenth of the space, so the wait is shorter.
    end = begun + min(SPACE_RETURN_S, size)
    server.wait_until(lambda: server.disk_mib() <= before_mib / 10 or time.monotonic() > end, 0.2)
    return {"returned_percent": 100 - 100 * server.disk_mib() / before_mib, "seconds": time.monotonic() - begun}


def join(bench, source):
    new = Chinwag(bench, "new")
    with source.observed() as figures:
        new.join(source)
        with peak_memory(new.process) as receiver:
            new.wait_until(new.is_ready, pause_s=0.05)
    return larger_peaks(figures, receiver)


def larger_peaks(figures, *others):
    """Returns the figures with the largest peaks of all processes that took part."""
    names = ["peak_mib", "peak_anonymous_mib"]
    return figures | {name: max(each[name] for each in [figures, *others]) for name in names}
