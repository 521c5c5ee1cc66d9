"""A hundred changes of the members at three distant sites, while each site writes causal and ordered updates."""

import collections
import json
import pathlib
import random
import subprocess
import threading
import time

from .network import address, until
from .systems import UDP_PORT, Chinwag, ChinwagClient

GATEWAY_PORT = 25800

Member = collections.namedtuple("Member", "address process")


class Changing:
    """A cluster of three to five members. Two must have an update, so killing one loses nothing."""

    def __init__(self, net):
        self.net, self.directory = net, pathlib.Path(net.dir)
        self.program = Chinwag(net, settings="durability.ack_replicas = 2\n").program
        self.members = [Member(f"{address(i)}:{UDP_PORT + i}", net.processes[i]) for i in range(3)]
        self.started = 3
        for site in range(3):
            log = self.directory / f"gateway{site}.log"
            net.start(site, self.program, "gateway", "--config", "cluster.toml", "--listen",
                      f"127.0.0.1:{GATEWAY_PORT}", stdout=log.open("w"), stderr=subprocess.STDOUT)
            assert until(30, lambda: str(GATEWAY_PORT) in log.read_text()), log.read_text()

    def join(self, *options):
        site, log = self.started % 3, self.directory / f"new{self.started}.log"
        own = f"{address(site)}:{UDP_PORT + self.started}"
        process = self.net.start(site, self.program, "serve", "--join", random.choice(self.members).address, "--keys",
                                 "ring", "--listen", own, "--data-dir", log.stem, *options, stderr=log.open("w"))
        assert until(120, lambda: ": ready" in log.read_text()), log.read_text()
        self.members.append(Member(own, process))
        self.started += 1

    def run(self, *words, check=True):
        """Runs a command that knows only one present member."""
        (self.directory / "operator.toml").write_text(
            f'cluster = "wan"\nservice = "kv"\nreplicas = ["{self.members[0].address}"]\nkey_file = "ring"\n')
        command = self.net.start(random.randrange(3), self.program, *words, "--config", "operator.toml",
                                 stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        said = command.communicate()[0]
        assert command.returncode == 0 or not check, said
        return said

    def change(self):
        """Makes one change, and returns its kind."""
        size = len(self.members)
        kind = random.choice(["join"] * 5 * (size < 5) + ["leave", "leave", "leave", "leave", "lost"] * (size > 3)
                             + ["replace"])
        if kind == "join":
            self.join()
            return kind
        old = self.members.pop(random.randrange(size))
        if kind == "leave":
            self.run("remove", old.address)
            assert old.process.wait(60) == 0
            return kind
        old.process.kill()
        if kind == "lost":
            self.run("remove", old.address, "--lost", "--yes")
        else:
            self.join("--replacing", old.address)
        return kind


class Load:
    """At each site, one client writes keys of its own, and another competes for numbered keys."""

    def __init__(self, net):
        self.net, self.is_over, self.written, self.won, self.failures = net, False, [], [], []
        self.threads = [threading.Thread(target=self.repeat, args=[site, action], daemon=True)
                        for site in range(3) for action in (self.write, self.compete)]
        for thread in self.threads:
            thread.start()

    def repeat(self, site, action):
        client, number = ChinwagClient(self.net, site, GATEWAY_PORT), 0
        while not self.is_over:
            number += 1
            action(client, site, number)
            if client.response.status not in (200, 409):
                self.failures.append(json.loads(client.body)["code"])
                # A session that has read an update of a killed member can be lost with it.
                if self.failures[-1] == "session_lost":
                    client.headers = {}
            time.sleep(0.1)

    def write(self, client, site, number):
        if client.put(f"{site}-{number}", "written"):
            self.written.append((f"{site}-{number}", "written"))

    def compete(self, client, site, number):
        if client.put_in_order(f"prize{number}", f"site {site}"):
            self.won.append((f"prize{number}", f"site {site}"))

    def end(self):
        self.is_over = True
        for thread in self.threads:
            thread.join()


def run(net, count):
    """Returns the kinds of the changes, the load, and the acknowledged updates that the cluster does not show."""
    cluster = Changing(net)
    load = Load(net)
    kinds = collections.Counter(cluster.change() for _ in range(count))
    load.end()
    assert until(60, lambda: "values: equal" in cluster.run("doctor", check=False), 1)
    entries = cluster.run("query", "--fresh", "entries").splitlines()
    shown = {tuple(line.split(": ", 1)) for line in entries}
    return kinds, load, [update for update in load.written + load.won if update not in shown]
