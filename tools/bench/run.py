#!/usr/bin/env python3
"""Measures chinwag beside Valkey, etcd and TCP, and prints the results as Markdown.

Exits with 1 if a part fails or a figure misses its target. Use an idle machine, and compare only figures of the same
run. Needs Linux, Python 3.11 and micromamba, and installs absent peers into target/tools.

To measure another version, set CHINWAG to its program, CHINWAG_LOAD to its program `load`, and
CHINWAG_CLIENTS to its directory `clients`. If both programs are given, nothing is compiled. The parts
web and overload need only CHINWAG.
"""

import argparse
import contextlib
import os
import pathlib
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
import traceback
import types

sys.dont_write_bytecode = True
from benchmarks import costs, kills, loopback, mixed, operation, overload, sites, size, size_rows, table, tools, web
from benchmarks.calls.part import GROUPS, calls
from benchmarks.servers import Bench, Chinwag, Etcd, Valkey

# Set when the script has started itself again in a network namespace of its own.
IS_ISOLATED = "CHINWAG_BENCH_ISOLATED"

# Each size in a full run, and with --short.
SIZES = {
    "clients": ([1, 16, 64], [2]), "rounds": (3, 1), "sample_ms": (1000, 200), "ycsb_keys": (10**6, 2000),
    "update_rates": ([20, 200, 1000], [200]),
    "counted_requests": (500, 10), "keys": ([10**4, 10**5, 10**6, 10**7], [2000]),
    "large_mib": (1024, 4), "limit_data_mib": (10240, 4), "limit_mib": (512, 512), "churn_keys": (10**6, 2000),
    "idle_s": (40, 0), "backlog": (10**7, 2000), "kills": (200, 2), "power": (0, 0), "sessions": (10**7, 3000),
    "expiring_keys": (10**6, 200), "ttl_s": (300, 2), "fill_clients": (512, 8), "watches": (10**4, 200),
    "processes": (16, 2), "few_keys": (1000, 20), "etcd_keys_max": (10**6, 2000),
    "mixed_s": (3600, 6), "mixed_rate": (10, 1),
    "web_rounds": (7, 1), "web_warm_up_tours": (50, 1), "web_rtt_ms": (100, 4),
    "quota_percent": (5, 10), "overload_s": (8, 1), "overload_multiples": ([1, 2, 5, 10], [10]), "recovery_s": (20, 2),
    # For `calls`: the operations in a sample, the scale of the groups' sizes, and whether redis-py uses hiredis.
    "calls": (50, 2), "size_percent": (100, 1), "hiredis": (0, 0),
    # These find the capacity. In the short form, 64 would all wait for longer than the sample lasts.
    "overload_callers": (64, 2),
}

WITH_SERVERS = [loopback.one_replica, loopback.ycsb,
                loopback.three_replicas, costs.processor_time,
                loopback.replicated_ycsb, loopback.clones, loopback.instructions,
                operation.soak, operation.expiry, operation.subscribers, operation.members, mixed.mixed]
# The parts of `size.py`, each with the systems that it measures.
BY_SIZE = {size.keys: [Chinwag, Valkey, Etcd], size.large: [Chinwag, Etcd]} | {
    part: [Chinwag] for part in [size.limit, size.churn, size.backlog, kills.kills]}
WITH_OWN_TABLES = [calls, overload.overload, web.web]
PARTS = {part.__name__: part for part in [*WITH_SERVERS, *sites.ALL, *BY_SIZE, *WITH_OWN_TABLES]}
WITH_NETWORKS = [*sites.ALL, web.web]
WITHOUT_RUST_LOAD = {"web", "overload"}
COMPARISON = ["one_replica", "three_replicas", "ycsb", "ordered", "request_times", "instructions", "calls"]


def read_arguments():
    parts = "parts:\n" + "\n".join(f"  {name:22}{part.__doc__}" for name, part in PARTS.items())
    sizes = "sizes:\n" + "\n".join(f"  {name:22}{full}" for name, (full, _) in SIZES.items())
    groups = "groups of the part calls:\n" + "\n".join(
        f"  {name:22}{group.measure.__doc__}" for name, group in GROUPS.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"{parts}\n\n{groups}\n\n{sizes}",
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"or `all`; default: {' '.join(COMPARISON)}")
    parser.add_argument("--short", action="store_true", help="the shortest form, unoptimised: judges no speed")
    parser.add_argument("--set", action="append", default=[], metavar="SIZE=NUMBER", help="changes a size")
    parser.add_argument("--group", action="append", choices=GROUPS, metavar="GROUP", help="limits the part calls")
    parser.add_argument("--plots", type=pathlib.Path, metavar="DIR", help="also draws the results; needs matplotlib")
    arguments = parser.parse_args()
    options = {name: sizes[arguments.short] for name, sizes in SIZES.items()}
    for setting in arguments.set:
        name, _, text = setting.partition("=")
        try:
            numbers = [int(float(number)) for number in text.split(",")]
            options[name] = numbers if isinstance(options[name], list) else numbers[0]
        except (KeyError, ValueError):
            parser.error(f"--set {setting}: write a size with its number, such as backlog=1e6")
    if arguments.parts == ["all"]:
        # The other parts at distant sites have no short form.
        arguments.parts = [name for name, part in PARTS.items()
                           if not arguments.short or part not in sites.ALL or part is sites.request_times]
    for name in arguments.parts:
        if name not in PARTS:
            parser.error(f"there is no part {name}; choose among {', '.join(PARTS)}")
    # Other tables must not interrupt the main one.
    arguments.parts = sorted(arguments.parts or COMPARISON, key=lambda name: PARTS[name] in WITH_OWN_TABLES)
    return arguments, types.SimpleNamespace(samples={}, groups=arguments.group, **options)


def prepare(arguments):
    """Builds the programs, installs what the parts need, and prints the versions of the peers."""
    parts = set(arguments.parts)
    tools.build(is_optimised=not arguments.short, needs_load=not parts <= WITHOUT_RUST_LOAD)

    versions = tools.install_servers()
    if "web" in parts:
        versions |= tools.install_postgres()
    if parts & {"calls", "instructions", "web", "overload"}:
        packages = tools.DJANGO_PACKAGES if "web" in parts else {}
        versions |= tools.install_python(packages | (tools.ASYNC_PACKAGES if parts & {"calls", "overload"} else {}))
    if parts & {"calls", "web"}:
        versions |= tools.install_javascript(tools.EXPRESS_PACKAGES if "web" in parts else {})

    print(", ".join(f"{name} {version}" for name, version in versions.items()), end="\n\n", flush=True)


def restart_isolated():
    """Starts this script again with the right to make networks. Returns if the machine does not allow it."""
    isolate = ["unshare", "--net"] + ["--map-root-user"] * (os.getuid() != 0)
    if subprocess.run([*isolate, "ip", "tuntap", "add", "mode", "tun"]).returncode == 0:
        os.environ[IS_ISOLATED] = "1"
        os.execvp("unshare", [*isolate, "sh", "-c", 'ip link set lo up && exec "$@"', "sh", sys.executable, *sys.argv])


@contextlib.contextmanager
def new_bench():
    # /tmp may be in memory.
    tools.TARGET.mkdir(exist_ok=True)
    directory = tempfile.mkdtemp(prefix="bench.", dir=tools.TARGET)
    bench = Bench(directory, os.environ["CHINWAG"], os.environ["CHINWAG_LOAD"])
    try:
        yield bench
    except Exception:
        print(bench.log.read_text(errors="replace")[-2000:] if bench.log.exists() else "", file=sys.stderr)
        raise
    finally:
        bench.close()
        shutil.rmtree(bench.directory)


def measure(part, options):
    """Yields the rows of one part."""
    if part in WITH_NETWORKS and IS_ISOLATED not in os.environ:
        print(f"SKIPPED: {part.__name__}, because it needs network namespaces with TUN devices", file=sys.stderr)
    elif part in sites.ALL:
        yield from part(options)
    elif part in WITH_SERVERS or part in WITH_OWN_TABLES:
        with new_bench() as bench:
            yield from part(bench, options)
    else:
        for system in BY_SIZE[part]:
            sizes = options.samples.setdefault(system.system, {})[part.__name__] = {}
            with new_bench() as bench:
                for amount, step, figures in part(bench, system, options):
                    sizes.setdefault(str(amount), {})[step] = figures
        results = {system: options.samples.get(system, {}) for system in ["chinwag", *table.PEERS]}
        yield from size_rows.rows_of(results, part.__name__)


def main():
    arguments, options = read_arguments()
    if arguments.plots:
        try:
            from benchmarks import plots
        except ImportError:
            sys.exit(f"--plots needs matplotlib for {sys.executable}; install it with pip")
    if IS_ISOLATED not in os.environ:
        prepare(arguments)
        if any(PARTS[name] in WITH_NETWORKS for name in arguments.parts):
            restart_isolated()
    Chinwag.FILL = {"clients": options.fill_clients}
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # Each watch is a connection.
    resource.setrlimit(resource.RLIMIT_NOFILE, 2 * resource.getrlimit(resource.RLIMIT_NOFILE)[1:])
    rows, has_failed = [], False
    if any(PARTS[name] not in WITH_OWN_TABLES for name in arguments.parts):
        print(table.HEAD, flush=True)
    for name in arguments.parts:
        try:
            for row in measure(PARTS[name], options):
                rows.append(row)
                print(row, flush=True)
        except Exception as error:
            traceback.print_exc()
            print(f"| {name}: {error} | | | | | **failed** |", flush=True)
            has_failed = True
    if arguments.plots:
        plots.draw(rows, options.samples, arguments.plots)
    return has_failed or not arguments.short and any(row.verdict() == "**missed**" for row in rows)


if __name__ == "__main__":
    # Threads that copy over TCP can still be blocked, and a normal exit would wait for them.
    os._exit(main())
