#!/usr/bin/env python3
"""Measures how chinwag's costs grow with its data, beside Valkey and etcd. Every server syncs each write.

Prints a table, and exits with 1 if a figure misses its target or a part fails. Use an idle machine, and compare only
figures of the same machine. With the default sizes, expect half an hour for all parts, and 30 GiB of disk.

Needs Linux, Python 3.11, prlimit, valkey-server, etcd and etcdctl, and for --plot matplotlib. CHINWAG can name the
program, and SIZE_LOAD the load generator.
"""

import argparse
import importlib.util
import json
import os
import pathlib
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
import time

sys.dont_write_bytecode = True
import programs
from data_size import kills, measurements, report
from data_size.servers import Bench, Chinwag, Etcd, Failure, Valkey

SYSTEMS = {kind.system: kind for kind in [Chinwag, Valkey, Etcd]}
PARTS = {part.__name__: part for part in [measurements.keys, measurements.large, measurements.limit, measurements.churn,
                                          measurements.backlog, measurements.watches, measurements.counter,
                                          measurements.collections, measurements.rates, kills.kills]}
PEERS = {"keys": ["valkey", "etcd"], "large": ["etcd"]}
PROGRAMS = {"chinwag": ["prlimit"], "valkey": ["valkey-server"], "etcd": ["etcd", "etcdctl"]}
BEGUN = time.monotonic()


def count(text):
    return int(float(text))


def read_arguments():
    parts = "parts:\n" + "\n".join(f"  {name:12}{part.__doc__}" for name, part in PARTS.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=parts, formatter_class=argparse.RawTextHelpFormatter)

    def option(name, default, text, kind=count, metavar="N"):
        suffix = f" (default: {default})" if default else ""
        parser.add_argument(name, default=default, type=kind, metavar=metavar, help=text + suffix)

    parser.add_argument("parts", nargs="*", metavar="PART", help="default: all")
    option("--systems", ",".join(SYSTEMS), "the systems to measure; '' only reports", lambda text: text.split(","), "LIST")
    option("--baseline", None, "rates: an earlier build", os.path.abspath, "PROGRAM")
    option("--dir", ".", "the place for data; it must not be in memory", os.path.abspath, "DIR")
    option("--json", "size.json", "gets all figures after each step", pathlib.Path, "FILE")
    option("--merge", None, "earlier figures, for the parts and systems that do not run", pathlib.Path, "FILE")
    option("--plot", None, "draws the results of keys", str, "FILE.svg")
    option("--keys", "1e4,1e5,1e6,1e7", "keys: the sizes", lambda text: sorted(set(map(count, text.split(",")))), "LIST")
    option("--etcd-keys-max", "1e6", "keys: the largest size for etcd")
    option("--large-mib", "1024", "large: the size of the data")
    option("--limit-data-mib", "10240", "limit: the size of the data")
    option("--limit-mib", "512", "limit: RLIMIT_DATA of each process")
    option("--churn-keys", "1e6", "churn: the number of keys")
    option("--idle-s", "40", "churn: the duration of each idle phase")
    option("--backlog", "1e7", "backlog: the number of updates")
    option("--watches", "1e4", "watches: their number")
    option("--additions", "1e6", "counter: the number of additions")
    option("--elements", "1e6", "collections: the number of elements")
    option("--kills", None, "kills: their number (default: 200, with --power 30)")
    parser.add_argument("--power", action="store_true", help="kills: simulates power failures on ext4; needs root")
    parser.add_argument("--no-aims", action="store_true", help="accepts missed targets, but no failure of a part")
    option("--fill-clients", Chinwag.FILL["clients"], "the sessions that fill chinwag with small values")
    option("--sample-ms", "1000", "the duration of a sample of gets; puts take twice as long")
    options = parser.parse_args()

    for names, known in [(options.parts, PARTS), (filter(None, options.systems), SYSTEMS)]:
        for name in names:
            if name not in known:
                parser.error(f"{name} is unknown; choose among {', '.join(known)}")
    options.runs = [(part, system) for part in options.parts or PARTS for system in ["chinwag", *PEERS.get(part, [])]
                    if system in options.systems]
    for _, system in options.runs:
        for program in PROGRAMS[system]:
            if not shutil.which(program):
                parser.error(f"the program {program} is not on PATH; install it, or leave {system} out of --systems")
    if options.plot and not importlib.util.find_spec("matplotlib"):
        parser.error(f"--plot needs matplotlib for {sys.executable}; on Debian, install python3-matplotlib")
    return options


def progress(text):
    print(f"{time.monotonic() - BEGUN:5.0f} s  {text}", file=sys.stderr, flush=True)


def measure(part, system, options, results):
    """Replaces the figures of one part and system. A failure ends only this part."""
    name = "power" if part == "kills" and options.power else part
    sizes = results.setdefault(system, {})[name] = {}
    failures = results[system].setdefault("failures", {})
    # The entry stays in the file if the script is interrupted.
    failures[name] = "not finished"
    progress(f"{name}, {system}")
    bench = Bench(tempfile.mkdtemp(prefix="size.", dir=options.dir), options.chinwag, options.load)
    try:
        for size, step, figures in PARTS[part](bench, SYSTEMS[system], options):
            sizes.setdefault(str(size), {})[step] = figures
            options.json.write_text(json.dumps(results, indent=1))
            progress(f"  {size:,} {step}: " + ", ".join(f"{key} {report.number(value)}" for key, value in figures.items()))
        del failures[name]
    except (Failure, OSError, subprocess.CalledProcessError) as error:
        failures[name] = str(error)
        progress(f"  failed: {error}. The data and the log stay in {bench.directory}")
        print(bench.log.read_text(errors="replace")[-2000:] if bench.log.exists() else "", file=sys.stderr)
    finally:
        bench.close()
        options.json.write_text(json.dumps(results, indent=1))
        if failures.get(name, "not finished") == "not finished":
            shutil.rmtree(bench.directory)


def main():
    options = read_arguments()
    Chinwag.FILL = {"clients": options.fill_clients}
    results = json.loads(options.merge.read_text()) if options.merge else {}
    if options.runs:
        options.chinwag = programs.chinwag()
        options.load = programs.size_load()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # Each watch is a connection.
    resource.setrlimit(resource.RLIMIT_NOFILE, 2 * resource.getrlimit(resource.RLIMIT_NOFILE)[1:])
    for part, system in options.runs:
        measure(part, system, options, results)
    is_met = report.print_table(results)
    if options.plot:
        report.draw(results, options.plot)
    has_failed = any(parts.get("failures") for parts in results.values())
    return 0 if is_met or (options.no_aims and not has_failed) else 1


if __name__ == "__main__":
    sys.exit(main())
