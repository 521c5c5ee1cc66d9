#!/usr/bin/env python3
"""Measures how long requests wait while many keys expire, and before and after that in the same run.

    crates/bench/expiry.py [--keys 1000000] [--replicas 3] [--ttl 300] [--afterwards 60]

All keys get the same time to live, and so expire as fast as the store allows. One client meanwhile sends a
write and a read to the first replica, over HTTP, every 5 ms. CHINWAG can name the program.
"""

import argparse
import http.client
import json
import os
import socket
import subprocess
import sys
import tempfile
import time

sys.dont_write_bytecode = True
import programs


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return probe.getsockname()[1]


class Probe:
    """A session over one connection."""

    def __init__(self, port):
        self.connection = http.client.HTTPConnection("127.0.0.1", port)
        self.headers = {}

    def ask(self, method, path, body=None):
        self.connection.request(method, "/v1/" + path, body, self.headers)
        response = self.connection.getresponse()
        content = response.read()
        assert response.status == 200, content
        self.headers = {"Chinwag-Session": response.getheader("Chinwag-Session")}
        return json.loads(content)

    def has(self, key):
        return bool(self.ask("POST", "query", json.dumps({"read": [key]}))["answer"]["items"])

    def measure(self, phase, goes_on):
        """Prints the waits of requests while `goes_on` holds, and of at least one write and read."""
        waits, began = [], time.monotonic()
        while not waits or goes_on(time.monotonic() - began):
            for request in (("PUT", "kv/probe", "x"), ("GET", "kv/probe")):
                sent = time.monotonic()
                self.ask(*request)
                waits.append((time.monotonic() - sent) * 1000)
            time.sleep(0.005)
        waits.sort()
        print(f"{phase}: {time.monotonic() - began:.0f} s, {len(waits)} requests, median {waits[len(waits) // 2]:.1f} ms, "
              f"99.9 % {waits[len(waits) * 999 // 1000]:.1f} ms, longest {waits[-1]:.1f} ms, "
              f"{sum(wait > 50 for wait in waits)} above 50 ms", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--replicas", type=int, default=3)
    parser.add_argument("--ttl", type=int, default=300, help="in seconds; it must outlast the import")
    parser.add_argument("--afterwards", type=int, default=60, help="the seconds to measure after the last expiry")
    args = parser.parse_args()
    program = programs.chinwag()
    with tempfile.TemporaryDirectory() as directory:
        lines = os.path.join(directory, "keys.jsonl")
        keys = [f"session/{number:09}" for number in (0, args.keys - 1)]
        with open(lines, "w") as file:
            for number in range(args.keys):
                print(json.dumps({"key": f"session/{number:09}", "values": [{"text": "x" * 50}], "ttl_ms": args.ttl * 1000}), file=file)
        port = free_port()
        command = [program, "cluster", "--json", "--dir", directory + "/cluster", "--replicas", str(args.replicas), "--api", str(port)]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as cluster:
            try:
                config = json.loads(cluster.stdout.readline())["config"]
                began = time.monotonic()
                subprocess.run([program, "import", "--config", config, lines], check=True)
                print(f"import: {time.monotonic() - began:.0f} s", flush=True)
                probe = Probe(port)
                probe.measure("ticks start the deadlines, and wait for them", lambda _: probe.has(keys[0]))
                probe.measure("keys expire", lambda _: probe.has(keys[1]))
                probe.measure("without deadlines", lambda seconds: seconds < args.afterwards)
                assert probe.has("probe"), "a key without a time to live is gone"
            finally:
                cluster.terminate()


if __name__ == "__main__":
    main()
