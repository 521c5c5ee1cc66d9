#!/usr/bin/env python3
"""Upgrades a cluster under load from one build of `chinwag` to another, as docs/operate/deployment.md describes.

    scripts/upgrade.py OLD_PROGRAM NEW_PROGRAM

The cluster has three members and a read replica. Clients write through the members' HTTP API, and through the
gateways and command lines of both builds. The script fails if a request fails, or if a replica lacks an
acknowledged write or has applied one twice.
"""

import json
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
sys.dont_write_bytecode = True
sys.path += [str(ROOT / "clients/python"), str(ROOT / "scripts/browser")]

from chinwag import Client
from servers import FULL_TOKEN, TIMEOUT, Servers, until

MEMBERS = 3

# The rounds that each writer completes between two steps of the upgrade.
ROUNDS_PER_STEP = 3


class CommandLine:
    """A session of one program's command line, with the methods of the Python client that `Writer` needs."""

    def __init__(self, program, config, name):
        self.program = program
        self.config = config
        self.session = Path(config).with_name(f"{name}.session")

    def call(self, *words):
        environment = os.environ | {"CHINWAG_CONFIG": self.config}
        return subprocess.run([self.program, *map(str, words)], env=environment, capture_output=True, text=True)

    def run(self, *words):
        result = self.call(*words)
        if result.returncode:
            sys.exit(f"`{self.program} {words[0]}` has failed:\n{result.stdout}{result.stderr}")
        return result.stdout.strip()

    def update(self, operation):
        self.run("update", "--session", self.session, "--timeout-ms", 30_000, json.dumps(operation))


class Writer:
    """Repeats a round of three writes: a new key, an addition, and an ordered update that needs the last one."""

    def __init__(self, name, client, threads, stop):
        self.name = name
        self.rounds = 0
        self.thread = threads.submit(self.write, client, stop)

    def write(self, client, stop):
        while not stop.is_set():
            last = str(self.rounds) if self.rounds else None
            value = str(self.rounds + 1)
            client.update({"put": {"key": f"{self.name}/{value}", "value": value}})
            client.update({"add": {"key": f"{self.name}/sum", "amount": 1}})
            client.update({"compare_and_set": {"key": f"{self.name}/last", "expected": last, "value": value}})
            self.rounds += 1

    def expected(self):
        """Returns the values of all keys that this writer has written."""
        values = {number: str(number) for number in range(1, self.rounds + 1)}
        values |= {"sum": self.rounds, "last": str(self.rounds)}
        return {f"{self.name}/{key}": [value] for key, value in values.items()}


def wait_for_progress(writers):
    """Waits until each writer has completed further rounds. Raises the error of one that has failed."""
    targets = {writer: writer.rounds + ROUNDS_PER_STEP for writer in writers}

    def has_progressed():
        for writer in writers:
            if writer.thread.done():
                writer.thread.result()
        return all(writer.rounds >= target for writer, target in targets.items())

    until(has_progressed)


def upgrade(servers, replica, new, writers):
    os.kill(replica["pid"], signal.SIGTERM)
    until(lambda: not Path(f"/proc/{replica['pid']}").exists())
    wait_for_progress(writers)

    config = Path(servers.config).with_name(f"rm{replica['replica']}.toml")
    process = servers.start(new.program, "serve", "--config", config, "--log=warn")
    until(lambda: process.poll() is not None or new.call("status").returncode == 0)
    assert process.poll() is None, "the new program has ended"
    wait_for_progress(writers)


def verify(replica, expected):
    found = dict(Client(replica["url"], timeout=TIMEOUT).entries())
    wrong = [f"{key}: {found.get(key)} instead of {expected.get(key)}"
             for key in found | expected if found.get(key) != expected.get(key)]
    assert not wrong, f"replica {replica['replica']} has {len(wrong)} wrong keys, such as {wrong[:5]}"


def has_converged(program):
    statuses = [json.loads(line)["status"] for line in program.call("status", "--json").stdout.splitlines()]
    return all(statuses) and all(status["value_ts"] == statuses[0]["replica_ts"] for status in statuses)


def main(servers, old_program, new_program):
    replicas = servers.cluster("--replicas", str(MEMBERS), "--read-replicas", "1")
    old = CommandLine(old_program, servers.config, "old")
    new = CommandLine(new_program, servers.config, "new")
    print(f"from {old.run('--version')}\nto   {new.run('--version')}", flush=True)
    # If the programs have no wire format in common, this fails with the reason.
    new.run("query", "keys")

    clients = {"old-command": old, "new-command": new}
    clients["members"] = Client([replica["url"] for replica in replicas[:MEMBERS]])
    clients["old-gateway"] = Client(servers.gateway(), token=FULL_TOKEN)
    servers.program = new_program
    clients["new-gateway"] = Client(servers.gateway(), token=FULL_TOKEN)

    backup = Path(servers.directory, "backup")
    stop = threading.Event()
    with ThreadPoolExecutor(len(clients)) as threads:
        writers = [Writer(name, client, threads, stop) for name, client in clients.items()]
        try:
            wait_for_progress(writers)
            old.run("backup", backup)
            for replica in replicas:
                upgrade(servers, replica, new, writers)
                print(f"upgraded replica {replica['replica']}", flush=True)
        finally:
            stop.set()

    expected = {}
    for writer in writers:
        writer.thread.result()
        expected |= writer.expected()

    until(lambda: has_converged(new))
    for replica in replicas:
        verify(replica, expected)
    new.run("verify", backup)

    writes = 3 * sum(writer.rounds for writer in writers)
    print(f"ok: no request has failed, and each replica has all {writes} writes once")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    with Servers(sys.argv[1]) as servers:
        main(servers, *sys.argv[1:])
