#!/usr/bin/env python3
"""Grows a cluster from one member to five, and shrinks it to three, while clients write. Takes half a minute.

Prints the commands, and compares the longest wait of a causal update with that in the same time without a change.
The clients use a gateway that knows only the first member, which leaves. Exits with 1 after a failed or lost update,
or if the longest wait is more than 100 ms longer. Use an idle machine. CHINWAG can name the program.
"""

import argparse
import http.client
import pathlib
import socket
import subprocess
import sys
import tempfile
import threading
import time

sys.dont_write_bytecode = True
import programs

CLIENTS = 8
PAUSE_S = 0.01
LONGER_MAX_MS = 100


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def until(is_done):
    end = time.monotonic() + 60
    while not is_done():
        assert time.monotonic() < end, "not within a minute"
        time.sleep(0.01)


class Cluster:
    def __init__(self, program, directory):
        self.program, self.directory, self.processes = program, directory, []
        self.addresses = [f"127.0.0.1:{free_port()}" for _ in range(5)]
        self.configure(self.addresses[0])

    def configure(self, address):
        (self.directory / "cluster.toml").write_text(f'cluster = "demo"\nservice = "kv"\nreplicas = ["{address}"]\n')

    def start(self, awaited, *words):
        """Starts a process, and waits for a text in its log."""
        print("$ chinwag", *words, "&", flush=True)
        log = self.directory / f"{len(self.processes)}.log"
        with log.open("w") as output:
            self.processes.append(
                subprocess.Popen([self.program, *words], cwd=self.directory, stdout=output, stderr=output))
        until(lambda: awaited in log.read_text())

    def run(self, *words):
        print("$ chinwag", *words, flush=True)
        subprocess.run([self.program, *words, "--config", "cluster.toml"], cwd=self.directory, check=True)


class Load:
    """Clients with a session each. `waits` has the start and the duration of each update, in seconds."""

    def __init__(self, port):
        self.port, self.waits, self.errors, self.is_over = port, [], [], False
        threading.excepthook = lambda failure: self.errors.append(repr(failure.exc_value))
        self.threads = [threading.Thread(target=self.write, args=[n], daemon=True) for n in range(CLIENTS)]
        for thread in self.threads:
            thread.start()

    def write(self, number):
        connection, headers, count = http.client.HTTPConnection("127.0.0.1", self.port, timeout=30), {}, 0

        def call(method, body=None):
            connection.request(method, f"/v1/kv/client{number}", body, headers)
            response = connection.getresponse()
            text = response.read().decode()
            if response.status == 200:
                headers["Chinwag-Session"] = response.getheader("Chinwag-Session")
            else:
                self.errors.append(text)
            return text

        while not self.is_over:
            count += 1
            began = time.monotonic()
            call("PUT", f"value {count}")
            self.waits.append((began, time.monotonic() - began))
            time.sleep(PAUSE_S)
        if f'"value {count}"' not in (last := call("GET")):
            self.errors.append(f"client {number} has written {count} values, and reads {last}")

    def end(self):
        self.is_over = True
        for thread in self.threads:
            thread.join()

    def describe(self, name, start, end):
        waits = [wait * 1e3 for began, wait in self.waits if start <= began < end]
        print(f"{name}: {len(waits):,} updates in {end - start:.1f} s, longest wait {max(waits):.0f} ms")
        return max(waits)


def measure(cluster, options):
    first, *others = cluster.addresses
    port = free_port()
    cluster.run("init", "--data-dir", "0")
    cluster.start("ready", "serve", "--config", "cluster.toml", "--id", "0", "--data-dir", "0")
    cluster.start(str(port), "gateway", "--config", "cluster.toml", "--listen", f"127.0.0.1:{port}")
    load = Load(port)
    time.sleep(1)
    began = time.monotonic()
    for number, address in enumerate(others, 1):
        cluster.start(f"rm{number}: ready", "serve", "--join", first, "--listen", address, "--data-dir", str(number))
        time.sleep(1)
    cluster.configure(others[-1])
    cluster.run("members")
    for name in ["rm0", "rm1"]:
        cluster.run("remove", name)
        time.sleep(1)
    cluster.run("members")
    ended = time.monotonic()
    time.sleep(ended - began)
    load.end()
    longest = load.describe("with changes", began, ended)
    usual = load.describe("without", ended, 2 * ended - began)
    print(f"errors: {len(load.errors)}", *load.errors[:3], sep="\n")
    return not load.errors and (options.no_aims or longest <= usual + LONGER_MAX_MS)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--no-aims", action="store_true", help="accepts any wait")
    options = parser.parse_args()
    program = programs.chinwag()
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(program, pathlib.Path(directory))
        try:
            return measure(cluster, options)
        finally:
            for process in cluster.processes:
                process.kill()
                process.wait()


if __name__ == "__main__":
    sys.exit(not main())
