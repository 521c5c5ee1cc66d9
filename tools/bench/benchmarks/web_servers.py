"""Starts the shops, and the stores that only they use. `web.py` chooses their load.

The stores accept anyone on any address, so start them only inside a network namespace of the benchmark.
"""

import contextlib
import json
import pathlib
import re
import socket
import subprocess

from . import tools
from .servers import Chinwag, Server, Valkey, free_port, process_cpu_s, start_all


class Shop(Server):
    def __init__(self, bench, framework, store, addresses, workers):
        self.bench = bench
        self.system = framework
        self.port = free_port()
        self.words = with_store(store, addresses)
        if framework == "Django":
            self.words += [tools.PYTHON, "-B", "-m", "gunicorn", "--preload", "--workers", workers,
                           "--log-level=error", "--no-control-socket", "--bind", f"127.0.0.1:{self.port}",
                           "--pythonpath", tools.SCRIPTS, "shop"]
        else:
            self.words += ["NODE_ENV=production", "node", tools.NODE_PROJECT / "shop.mjs", self.port]

    @classmethod
    def started(cls, bench, framework, store, addresses, workers):
        """Starts a shop. Only Django has several workers."""
        return start_all([cls(bench, framework, store, addresses, workers)])[0]

    def is_ready(self):
        with socket.create_connection(("127.0.0.1", self.port)):
            return True


class DefaultValkey(Valkey):
    """Valkey with its default persistence, which does not sync each write."""

    @classmethod
    def started(cls, bench, *more):
        server = cls(bench)
        server.words = ["valkey-server", "--port", server.port, "--dir", server.data,
                        "--protected-mode", "no", "--repl-diskless-sync-delay", 0, *more]
        return start_all([server])[0]

    def is_ready(self):
        with socket.create_connection(("127.0.0.1", self.port)) as connection:
            connection.sendall(b"INFO replication\r\n")
            return re.search(rb"role:master|master_link_status:up", connection.recv(1 << 16))


class Postgres(Server):
    system = "postgres"
    # PostgreSQL refuses to run as root. A killed server would leave its shared memory behind, unless that
    # belongs to a namespace that ends with it.
    UNSHARE = ["unshare", "--map-user=nobody", "--ipc"]

    def __init__(self, bench):
        self.bench = bench
        self.port = free_port()
        self.data = bench.directory / f"postgres{self.port}"
        self.words = [*self.UNSHARE, "postgres", "-D", self.data, "-h", "0.0.0.0", "-p", self.port, "-k", "",
                      "-c", "dynamic_shared_memory_type=sysv"]

    @classmethod
    def started(cls, bench):
        """Starts a server that has Django's tables."""
        server = cls(bench)
        bench.run(*cls.UNSHARE, "initdb", "-D", server.data, "-U", "shop", "--encoding=UTF8", "--no-sync")
        (server.data / "pg_hba.conf").write_text("host all all all trust\n")
        start_all([server])

        environment = with_store(cls.system, [f"127.0.0.1:{server.port}"])
        bench.run(*environment, tools.PYTHON, tools.SCRIPTS / "shop.py")
        return server

    def is_ready(self):
        words = ["pg_isready", "--quiet", "-h", "127.0.0.1", "-p", str(self.port), "-U", "shop"]
        return subprocess.run(words).returncode == 0


def cpu_s_by_process(server):
    """Returns the CPU time of a server and of each child, because gunicorn and PostgreSQL work in those."""
    server.require_running()

    times = {}
    for stat in pathlib.Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            pid, parent = int(stat.parent.name), int(stat.read_bytes().rpartition(b")")[2].split()[1])
            if server.process.pid in (pid, parent):
                times[pid] = process_cpu_s(pid)
    return times


def requests_to(store):
    """Returns a count of a store's requests. Commands that a client sends together count once."""
    if isinstance(store, Chinwag):
        return store.metric("api_requests_total")

    connections = tools.run("ss", "--tcp", "--info", f"sport = :{store.port}")
    return sum(map(int, re.findall(r"data_segs_in:(\d+)", connections)))


def with_store(name, addresses):
    """Returns the start of a command that tells a shop its store."""
    return ["env", "STORE=" + json.dumps({"name": name, "addresses": addresses})]
