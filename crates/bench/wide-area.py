#!/usr/bin/env python3
"""Measures chinwag beside etcd and TCP on emulated links between three sites, in about 13 minutes.

The sites have round trips of 40, 80 and 150 ms, and each link carries 10 Mbit/s. Prints a table, and exits with 1
if a ratio misses its aim. Use an idle machine, and compare only figures of the same run.

Needs Linux with user namespaces and /dev/net/tun. Debian: iproute2, etcd-server, and for --plot python3-matplotlib.
Exits with 77 if the machine does not allow the emulation. CHINWAG can name the program.
"""

import argparse
import math
import os
import shutil
import signal
import subprocess
import sys
import traceback

sys.dont_write_bytecode = True
import programs
from wide_area import measurements

# Set when the script has started itself again in a network namespace of its own.
IS_ISOLATED = "CHINWAG_WIDE_AREA_ISOLATED"
# The exit code that test harnesses read as "skipped".
UNSUPPORTED = 77
MEASUREMENTS = {measurement.__name__: measurement for measurement in measurements.ALL}


def read_arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="MEASUREMENT", help=f"default: {', '.join(MEASUREMENTS)}")
    parser.add_argument("--plot", metavar="FILE.svg", help="draws the results of request_times")
    parser.add_argument("--no-aims", action="store_true", help="accepts any ratio, but no failed measurement")
    arguments = parser.parse_args()
    arguments.names = arguments.names or list(MEASUREMENTS)
    for name in arguments.names:
        if name not in MEASUREMENTS:
            parser.error(f"there is no measurement {name}; choose among {', '.join(MEASUREMENTS)}")
    if arguments.plot and "request_times" not in arguments.names:
        parser.error("--plot needs the measurement request_times")
    needs_etcd = any(MEASUREMENTS[name] in measurements.NEED_ETCD for name in arguments.names)
    for program, package in [("unshare", "util-linux"), ("ip", "iproute2")] + [("etcd", "etcd-server")] * needs_etcd:
        if not shutil.which(program):
            parser.error(f"the program {program} is missing; on Debian, install {package}")
    return arguments


def restart_isolated():
    """Builds the program unless CHINWAG names one, and starts this script again without the machine's network."""
    isolate = ["unshare", "--net"] + ["--map-root-user"] * (os.getuid() != 0)
    if subprocess.run([*isolate, "ip", "tuntap", "add", "mode", "tun"]).returncode:
        print("cannot make network namespaces with TUN devices; run this script as root", file=sys.stderr)
        sys.exit(UNSUPPORTED)
    environment = os.environ | {IS_ISOLATED: "1", "CHINWAG": programs.chinwag()}
    os.execvpe("unshare", [*isolate, sys.executable, *sys.argv], environment)


def number(value):
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def main():
    arguments = read_arguments()
    if arguments.plot:
        try:
            from wide_area import plot
        except ImportError:
            sys.exit(f"--plot needs matplotlib for {sys.executable}; on Debian, install python3-matplotlib")
    if IS_ISOLATED not in os.environ:
        restart_isolated()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    print("| measure | chinwag | compared with | ratio | aim |\n|---|--:|---|--:|---|", flush=True)
    rows = []
    for name in arguments.names:
        for row in MEASUREMENTS[name]():
            rows.append(row)
            aim = f"≥ {row.at_least}" if row.at_least else f"≤ {row.at_most}" if row.at_most else ""
            print(f"| {row.measure} | {number(row.ours)} {row.unit} | {row.peer}: {number(row.theirs)} "
                  f"| {row.ratio():.2f} | {aim}{'' if row.is_met() else ', **missed**'} |", flush=True)
    if arguments.plot:
        plot.draw(rows, arguments.plot)
    if arguments.no_aims:
        return 0 if all(math.isfinite(row.ours) for row in rows) else 1
    return 0 if all(row.is_met() for row in rows) else 1


if __name__ == "__main__":
    try:
        code = main()
    except Exception:
        traceback.print_exc()
        code = 2
    # Threads that copy over TCP can still be blocked, and a normal exit would wait for them.
    os._exit(code)
