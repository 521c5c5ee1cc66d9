#!/usr/bin/env python3
"""Upgrades a cluster under load from one build of `chinwag` to another, as docs/operate/deployment.md describes.

    scripts/upgrade.py OLD_PROGRAM NEW_PROGRAM [OLD_SOURCES OLD_DRIVER]

The cluster has three members and a read replica. Clients write through the members' HTTP API, and through the
gateways and command lines of both builds. The script fails if a request fails, or if a replica lacks an
acknowledged write or has applied one twice.

With a copy of the old repository and its example `driver`, the old clients for Python, JavaScript and Rust take
part too. Each of them must keep a lock, a place in the queue of that lock, and a watch.
"""

import json
import os
import re
import signal
import subprocess
import sys
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
sys.dont_write_bytecode = True
sys.path += [str(ROOT / "clients/python"), str(ROOT / "scripts/browser")]

from chinwag import Client
from drivers import LOCK_TTL, Driver, User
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

    def statuses(self):
        """Returns the status of each replica, or None for one whose reply this program does not get or read."""
        return [json.loads(line)["status"] for line in self.call("status", "--json").stdout.splitlines()]

    def formats(self):
        """Returns the versions of all that this program stores."""
        return re.search(r"disk format.*", self.run("--version"))[0]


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


class Retry:
    """An addition over HTTP, which must count once although each build gets it."""

    def __init__(self, url):
        with urllib.request.urlopen(f"{url}/v1/session", timeout=TIMEOUT) as response:
            self.headers = {"Chinwag-Session": response.headers["Chinwag-Session"], "Idempotency-Key": "retry"}
        self.id = self.send(url)

    def send(self, url):
        body = json.dumps({"add": {"key": "retried", "amount": 1}}).encode()
        request = urllib.request.Request(f"{url}/v1/update", body, self.headers)
        with urllib.request.urlopen(request, timeout=TIMEOUT) as response:
            return json.load(response)["id"]


def write_each_kind(client):
    """Writes values that no later request changes, with tombstones and deadlines among them."""
    for ttl in None, 3600:
        client.put(f"kinds/{ttl}/bytes", bytes(range(256)) * 20, ttl=ttl)
        for text in "a", "ü", "removed":
            client.put(f"kinds/{ttl}/text/{text}", text, ttl=ttl)
            client.add(f"kinds/{ttl}/counter", -7, ttl=ttl)
            client.insert(f"kinds/{ttl}/set", text, ttl=ttl)
            client.set_field(f"kinds/{ttl}/map", text, text, ttl=ttl)
            client.push(f"kinds/{ttl}/list", text, ttl=ttl)
        client.delete(f"kinds/{ttl}/text/removed")
        client.remove(f"kinds/{ttl}/set", "removed")
    return dict(client.entries("kinds/"))


def old_users(servers, urls, gateway, sources, rust_driver):
    """Starts the three clients of the old build."""
    drivers = Path(sources, "crates/cli/tests/end_to_end/clients")

    def start(name, *command):
        return Driver(name, servers.start(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))

    def holder_of(key):
        return Client(urls, timeout=TIMEOUT).lookup(key, fresh=True).values[0]

    return {
        "Python": User(start("Python", sys.executable, drivers / "driver.py", "threads"), holder_of, urls),
        "JavaScript": User(start("JavaScript", "node", drivers / "driver.mjs"), holder_of, [gateway], token=FULL_TOKEN),
        "Rust": User(start("Rust", rust_driver), holder_of, servers.config),
    }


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
    section = (ROOT / "docs/operate/deployment.md").read_text().partition("\n## Upgrades")[2]
    wait = re.search(r"(?m)^\$ (until .*)", section)[1].replace("localhost:9464", replica["url"])
    subprocess.run(["sh", "-c", wait], stdout=subprocess.DEVNULL, timeout=TIMEOUT, check=True)
    return process


def verify(replica, expected):
    found = dict(Client(replica["url"], timeout=TIMEOUT).entries())
    wrong = [f"{key}: {found.get(key)} instead of {expected.get(key)}"
             for key in found | expected if found.get(key) != expected.get(key)]
    assert not wrong, f"replica {replica['replica']} has {len(wrong)} wrong keys, such as {wrong[:5]}"


def check_refusals(program, replica):
    """Checks that a program gets the refusals of a member, whether or not it knows the packet with their cause."""
    for code, words in (2, "add kinds/None/set 1"), (1, "batch create other 1 and add kinds/None/set 1"):
        result = program.call("update", "--replica", replica["replica"], *words.split())
        assert result.returncode == code, f"`{program.program} update {words}`: {result.stderr}"


def has_converged(program):
    statuses = program.statuses()
    return all(statuses) and all(status["value_ts"] == statuses[0]["replica_ts"] for status in statuses)


def main(servers, old_program, new_program, *old_clients):
    replicas = servers.cluster("--replicas", str(MEMBERS), "--read-replicas", "1")
    urls = [replica["url"] for replica in replicas[:MEMBERS]]
    old = CommandLine(old_program, servers.config, "old")
    new = CommandLine(new_program, servers.config, "new")
    print(f"from {old.run('--version')}\nto   {new.run('--version')}", flush=True)
    until(lambda: old.call("doctor").returncode == 0)
    assert all(new.statuses()), f"the new program cannot read the old one's status:\n{new.call('status').stdout}"

    expected = write_each_kind(Client(urls)) | {"retried": [1]}
    retry = Retry(urls[0])
    gateway = servers.gateway()
    users = old_users(servers, urls, gateway, *old_clients) if old_clients else {}
    clients = {"old-command": old, "members": Client(urls), "old-gateway": Client(gateway, token=FULL_TOKEN), **users}

    backup = Path(servers.directory, "backup")
    stop = threading.Event()
    threads = ThreadPoolExecutor(len(clients) + 2)
    writers = [Writer(name, client, threads, stop) for name, client in clients.items()]
    try:
        wait_for_progress(writers)
        old.run("backup", backup)
        # Operators upgrade the machine that takes their backups first.
        new.run("backup", f"{backup}.early")
        processes = []
        for replica in replicas:
            processes.append(upgrade(servers, replica, new, writers))
            if replica is replicas[0]:
                # A client of a later version of the store needs a member of that version.
                servers.program = new_program
                writers.append(Writer("new-command", new, threads, stop))
                writers.append(Writer("new-gateway", Client(servers.gateway(), token=FULL_TOKEN), threads, stop))

            wait_for_progress(writers)
            until(lambda: all(old.statuses()) and all(new.statuses()))
            assert retry.send(urls[0]) == retry.id, "the new program does not recognise a retry"
            for program in old, new:
                check_refusals(program, replicas[0])
                check_refusals(program, replicas[MEMBERS - 1])
            print(f"upgraded replica {replica['replica']}", flush=True)
    finally:
        stop.set()

    for writer in writers:
        writer.thread.result(TIMEOUT)
        expected |= writer.expected()

    # A client would count its lock as lost after this time, if the new program refused its own renewals.
    if users:
        time.sleep(LOCK_TTL)
    for user in users.values():
        user.hand_over()

    until(lambda: has_converged(new))
    for replica in replicas:
        verify(replica, expected)
    new.run("verify", backup)
    new.run("verify", f"{backup}.early")
    until(lambda: new.call("doctor").returncode == 0)

    # Without a new number, the old program must still read what the new one writes.
    if old.formats() == new.formats():
        new.run("backup", f"{backup}.new")
        processes[0].terminate()
        processes[0].wait(TIMEOUT)
        old.run("verify", f"{backup}.new")
        old.run("verify", Path(servers.config).with_name("rm0"))

    writes = 3 * sum(writer.rounds for writer in writers)
    print(f"ok: no request has failed, and each replica has all {writes} writes once")


if __name__ == "__main__":
    if len(sys.argv) not in (3, 5):
        sys.exit(__doc__)
    with Servers(sys.argv[1]) as servers:
        main(servers, *sys.argv[1:])
