#!/usr/bin/env python3
"""Measures how soon 10,000 HTTP subscribers of one replica learn of an update. Needs Linux and an idle machine.

    crates/bench/subscribers.py [--subscribers 10000] [--updates 100]

The delay counts from before the PUT, so it includes the write to disk. The limit of the machine is measured
beside it: a process that only writes the same number of bytes to the same number of connections. CHINWAG can name the program.
"""

import argparse
import http.client
import json
import os
import resource
import selectors
import socket
import subprocess
import sys
import tempfile
import time
from urllib.parse import urlsplit

sys.dont_write_bytecode = True
import programs


def read_event(connection):
    """Reads up to the end of the next event, and returns the bytes."""
    received = b""
    while b"}\n\n" not in received:
        received += connection.recv(4096) or sys.exit("a subscription ended")
    return received


def delays(connections, updates, update):
    """Returns the median and the 99th percentile in milliseconds, and the size of an event."""
    found = []
    with selectors.DefaultSelector() as selector:
        for connection in connections:
            selector.register(connection, selectors.EVENT_READ)
        for number in range(1, updates + 1):
            time.sleep(0.05)
            begun = time.monotonic()
            update()
            while len(found) < number * len(connections):
                for key, _ in selector.select(10) or sys.exit("an event is missing"):
                    size = len(read_event(key.fileobj))
                    found.append(1000 * (time.monotonic() - begun))
    found.sort()
    return found[len(found) // 2], found[len(found) * 99 // 100], size


def of_replica(address, watching, options):
    """`watching` subscribers follow the key that changes. Each of the others has a key of its own."""
    connections, writer = [], http.client.HTTPConnection(*address)
    for number in range(options.subscribers):
        key = "changing" if number < watching else number
        connections.append(socket.create_connection(address, timeout=10))
        connections[-1].sendall(f"GET /v1/watch?key={key} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        read_event(connections[-1])
        connections[-1].settimeout(None)

    def update():
        writer.getresponse().read()
        writer.request("PUT", "/v1/kv/changing", "value")

    writer.request("GET", "/v1/kv/changing")
    return delays(connections[:watching], options.updates, update)


def of_machine(watching, updates, size):
    listener, (trigger, triggered) = socket.create_server(("127.0.0.1", 0), backlog=4096), socket.socketpair()
    if os.fork() == 0:
        trigger.close()
        accepted, event = [listener.accept()[0] for _ in range(watching)], b"}\n\n".rjust(size)
        while triggered.recv(1):
            for connection in accepted:
                connection.send(event)
        os._exit(0)
    connections = [socket.create_connection(listener.getsockname()) for _ in range(watching)]
    return delays(connections, updates, lambda: trigger.send(b"!"))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--subscribers", type=int, default=10_000)
    parser.add_argument("--updates", type=int, default=100)
    options = parser.parse_args()
    program = programs.chinwag()
    resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
    print("| subscribers of the changed key | p50, ms | p99, ms | p99 of writing alone, ms |\n|---|---|---|---|")
    for watching in [count for count in (1, 100, 1_000) if count < options.subscribers] + [options.subscribers]:
        with tempfile.TemporaryDirectory() as directory:
            command = [program, "cluster", "--dir", f"{directory}/cluster", "--json"]
            with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as cluster:
                try:
                    url = urlsplit(json.loads(cluster.stdout.readline())["replicas"][0]["api"])
                    time.sleep(2)
                    median, most, size = of_replica((url.hostname, url.port), watching, options)
                finally:
                    cluster.terminate()
        alone = of_machine(watching, options.updates, size)[1]
        print(f"| {watching:,} | {median:.1f} | {most:.1f} | {alone:.1f} |", flush=True)


if __name__ == "__main__":
    main()
