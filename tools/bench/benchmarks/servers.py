"""Starts chinwag, Valkey and etcd, and reads their costs from /proc. The parts choose their load."""

import base64
import contextlib
import json
import os
import pathlib
import random
import re
import shutil
import signal
import socket
import statistics
import subprocess
import threading
import time
import tomllib
import urllib.request

MIB = 1 << 20
WAIT_TIMEOUT_S = 600
# Below the ports that Linux gives to clients, because a client could take a server's port during a restart.
PORTS = random.sample(range(20_000, 30_000), 10_000)

ACCESS_TOKEN = "only-for-the-benchmark"


class Failure(Exception):
    """A server or a command has failed."""


class Bench:
    """The directory and the processes of one part."""

    def __init__(self, directory, chinwag, load):
        self.directory = pathlib.Path(directory)
        self.chinwag = chinwag
        self.load = load
        self.log = self.directory / "log"
        self.backup = self.directory / "backup"
        self.key, self.certificate = self.directory / "tls.key", self.directory / "tls.pem"
        # The RLIMIT_DATA of all servers and commands, but not of the load.
        self.limit_mib = None
        self.processes = []

    def spawn(self, words, **options):
        with open(self.log, "a") as log:
            defaults = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log, "text": True, "process_group": 0}
            process = subprocess.Popen(map(str, words), **defaults | options)
        self.processes.append(process)
        return process

    def spawn_limited(self, words):
        limit = ["prlimit", f"--data={self.limit_mib * MIB}", "--core=0"] if self.limit_mib else []
        return self.spawn([*limit, *words])

    def run(self, *words):
        """Runs a command, and returns its duration and memory."""
        begun = time.monotonic()
        process = self.spawn_limited(words)
        with peak_memory(process) as figures:
            if process.wait():
                raise Failure(f"`{words[0]} {words[1]}` exited with {process.returncode}")
        return figures | {"seconds": time.monotonic() - begun}

    def make_certificate(self):
        if not self.certificate.exists():
            self.run("openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-keyout", self.key,
                     "-out", self.certificate, "-config", os.devnull, "-subj", "/CN=localhost",
                     "-addext", "subjectAltName=DNS:localhost")

    def close(self):
        for process in self.processes:
            kill(process)


class Server:
    """A subclass sets `words`, `data` and `address`, and defines `is_ready`."""

    # The other members of the cluster, if `started` has returned only this one.
    others: list = []
    # The port at which clients use TLS, if there is one.
    tls_port = None

    def start(self, *more):
        self.process = self.bench.spawn_limited([*self.words, *more])

    def kill(self):
        kill(self.process)

    def require_running(self):
        if self.process.poll() is not None:
            raise Failure(f"{self.system} exited with {self.process.returncode}")

    def wait_until(self, condition, pause_s=0.005, timeout_s=WAIT_TIMEOUT_S):
        end = time.monotonic() + timeout_s
        while time.monotonic() < end:
            self.require_running()
            with contextlib.suppress(OSError):
                if condition():
                    return
            time.sleep(pause_s)
        raise Failure(f"{self.system} did not reach the expected state in {timeout_s} s")

    def wait_until_ready(self):
        self.wait_until(self.is_ready)

    def wait_until_idle(self, quiet_s=0.2):
        """Waits up to 10 s for the end of background work, so that it counts for the step that caused it."""
        self.require_running()

        def costs():
            members = self.running_members()
            return sum(map(Server.cpu_s, members)), sum(map(Server.written_mib, members))

        for _ in range(round(10 / quiet_s)):
            cpu_s, written_mib = costs()
            time.sleep(quiet_s)
            later_cpu_s, later_written_mib = costs()
            # The limits leave room for the reads of a probe.
            if later_cpu_s - cpu_s < 0.3 * quiet_s and later_written_mib - written_mib < 0.5 * quiet_s:
                return

    def running_members(self):
        """Returns the members that `kill` has not stopped."""
        return [member for member in [self, *self.others] if member.process.returncode is None]

    def has_children(self):
        pid = self.process.pid
        return bool(pathlib.Path(f"/proc/{pid}/task/{pid}/children").read_text())

    @contextlib.contextmanager
    def cpu_used(self):
        """Yields figures that get the `seconds` of all members and their ended children, also of new members."""
        def totals():
            pids = [member.process.pid for member in self.running_members()]
            return {pid: process_cpu_s(pid) + ended_children_cpu_s(pid) for pid in pids}

        figures, before = {}, totals()
        yield figures
        figures["seconds"] = sum(seconds - before.get(pid, 0) for pid, seconds in totals().items())

    def cpu_s(self):
        self.require_running()
        return process_cpu_s(self.process.pid)

    def written_mib(self):
        return proc_fields(self.process, "io")["wchar"] / MIB

    def disk_mib(self):
        blocks = 0
        for directory, _, names in os.walk(self.data):
            for name in names:
                with contextlib.suppress(FileNotFoundError):
                    blocks += os.stat(os.path.join(directory, name)).st_blocks
        return blocks * 512 / MIB

    def spawn_load(self, work, numbers, target=None, **options):
        words = [self.bench.load, *(target or [self.system, self.address]), work]
        words += [f"{name}={number}" for name, number in numbers.items()]
        return self.bench.spawn(words, **{"stdin": subprocess.PIPE, "stdout": subprocess.PIPE} | options)

    def finish_load(self, process, text=""):
        """Gives the load its input, and returns the lines of its output."""
        while True:
            try:
                output = process.communicate(text, timeout=1)[0]
                break
            except subprocess.TimeoutExpired:
                text = None
                self.require_running()
        if process.returncode:
            raise Failure(f"the load for {self.system} exited with {process.returncode}")
        return output.splitlines()

    def load(self, work, target=None, **numbers):
        """Runs the load generator, and returns its figures with the server's CPU time for each request."""
        before = self.cpu_s()
        figures = json.loads(self.finish_load(self.spawn_load(work, numbers, target))[-1])
        # On a busy machine, a short sample can end before its first request.
        requests = numbers.get("count", figures["requests"])
        return figures | {"cpu_us": (self.cpu_s() - before) * 1e6 / requests if requests else None}

    def load_together(self, work, firsts, target=None, **numbers):
        """Runs a load generator for each first request number, all at once, and returns their figures."""
        # All have the same input, so that its end starts them at the same moment.
        reading_end, writing_end = os.pipe()
        with open(reading_end) as start, open(writing_end, "w"):
            processes = [self.spawn_load(work, numbers | {"first": first, "waits": 1}, target, stdin=start)
                         for first in firsts]
            if any(process.stdout.readline() != "ready\n" for process in processes):
                raise Failure(f"the load for {self.system} did not become ready")

        return [json.loads(self.finish_load(process)[-1]) for process in processes]

    @contextlib.contextmanager
    def observed(self, **numbers):
        """Yields figures that get the costs of the block. `stall_ms` is the slowest read of a separate client."""
        probe = self.spawn_load("probe", numbers)
        probe.stdout.readline()
        begun = time.monotonic()
        with peak_memory(self.process) as figures:
            yield figures
            figures["seconds"] = time.monotonic() - begun
            self.wait_until_idle()
        figures["stall_ms"] = json.loads(self.finish_load(probe)[-1])["slowest_ms"]
        figures["anonymous_mib"] = proc_fields(self.process, "status")["RssAnon"] / 1024
        figures["disk_mib"] = self.disk_mib()

    def restarts(self):
        """Kills and starts the server three times, or less often if that takes more than 3 s."""
        times = []
        peak_mib = 0
        while len(times) < 3 and sum(times) < 3:
            self.kill()
            begun = time.monotonic()
            self.start()
            self.wait_until_ready()
            times.append(time.monotonic() - begun)
            peak_mib = max(peak_mib, proc_fields(self.process, "status")["VmHWM"] / 1024)
        return {"median_s": statistics.median(times), "slowest_s": max(times), "peak_mib": peak_mib}


class Chinwag(Server):
    system = "chinwag"
    # Many sessions share each sync of the journal.
    FILL = {"clients": 512}

    def __init__(self, bench, name):
        self.bench = bench
        self.api = free_port()
        self.health = free_port()
        self.data = bench.directory / name
        self.address = bench.directory / f"{name}.toml"
        self.words = [bench.chinwag, "serve", "--config", self.address, "--api", self.api,
                      "--http", self.health]

    @classmethod
    def configure(cls, bench, count, name="rm", service="kv"):
        """Returns the replicas of a new cluster, without starting them."""
        addresses = json.dumps([f"127.0.0.1:{free_port()}" for _ in range(count)])
        replicas = [cls(bench, f"{name}{number}") for number in range(count)]
        for number, replica in enumerate(replicas):
            replica.address.write_text(f'cluster = "bench"\nservice = "{service}"\nreplicas = {addresses}\n'
                                       f'[replica]\nid = {number}\ndata_dir = "{replica.data.name}"\n')
        return replicas

    @classmethod
    def started(cls, bench, count=1, name="rm", has_tls=False):
        """Starts a new cluster, and returns its first replica. With TLS, its API also needs `ACCESS_TOKEN`."""
        first, *first.others = replicas = cls.configure(bench, count, name)
        if has_tls:
            first.require_tls_and_token()
        start_all(create(replicas))
        return first

    def require_tls_and_token(self):
        self.bench.make_certificate()
        tokens = self.bench.directory / "tokens.toml"
        tokens.touch(0o600)
        tokens.write_text(f'[[tokens]]\nname = "bench"\ntoken = "{ACCESS_TOKEN}"\nread = [""]\nwrite = [""]\n')

        with open(self.address, "a") as config:
            config.write(f'api_tokens = "{tokens}"\napi_certificate = "{self.bench.certificate}"\n'
                         f'api_private_key = "{self.bench.key}"\n')
        self.tls_port = self.api

    def command(self, name, *words):
        """Runs a command of the program for this cluster, and returns its output."""
        words = [self.bench.chinwag, name, "--config", self.address, *words]
        return subprocess.run(map(str, words), stdout=subprocess.PIPE, text=True, check=True).stdout

    def metric(self, name):
        """Returns the sum of all series of a metric."""
        return sum(map(float, re.findall(rf"^chinwag_{name}(?:{{.*}})? (\S+)", fetch(self.health, "/metrics"), re.M)))

    def is_ready(self):
        return fetch(self.health, "/readyz")

    def join(self, member):
        """Starts this replica as a new member of another one's cluster."""
        shutil.copy(member.address, self.address)
        address = tomllib.loads(member.address.read_text())["replicas"][0]
        self.start("--join", address, "--listen", f"127.0.0.1:{free_port()}", "--data-dir", self.data)

    def has_key(self, key):
        return json.loads(fetch(self.api, "/v1/query", json.dumps({"get": key}).encode()))["answer"]["value"]

    def has_empty_log(self):
        return self.metric("log_records") == 0

    def back_up(self):
        return self.bench.run(self.bench.chinwag, "backup", self.bench.backup, "--config", self.address)

    def restore(self):
        return self.bench.run(self.bench.chinwag, "restore", self.bench.backup, "--config", self.address)


class Valkey(Server):
    system = "valkey"
    FILL = {"clients": 4, "batch": 1000}

    def __init__(self, bench):
        self.bench = bench
        self.port = free_port()
        self.data = bench.directory / f"valkey{self.port}"
        self.data.mkdir()
        self.address = f"127.0.0.1:{self.port}"
        self.words = ["valkey-server", "--bind", "127.0.0.1", "--port", self.port, "--dir", self.data, "--save", "",
                      "--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", 0]

    @classmethod
    def started(cls, bench):
        return start_all([cls(bench)])[0]

    @classmethod
    def started_with_tls(cls, bench):
        """Starts a server that has a second port with TLS. Its `tls_target` directs a load there."""
        bench.make_certificate()

        server = cls(bench)
        server.tls_port = free_port()
        server.words += ["--tls-port", server.tls_port, "--tls-key-file", bench.key,
                         "--tls-cert-file", bench.certificate, "--tls-auth-clients", "no"]
        server.tls_target = ["valkey", f"127.0.0.1:{server.tls_port},{bench.certificate}"]
        return start_all([server])[0]

    def add_replica(self, pause_s=0.005):
        new = Valkey(self.bench)
        self.others = [*self.others, new]
        new.start("--replicaof", *self.address.split(":"))
        new.wait_until(lambda: b"master_link_status:up" in new.ask("INFO replication"), pause_s)

    def is_ready(self):
        return self.ask("GET probe").startswith(b"$")

    def ask(self, command):
        """Returns the unparsed reply to a command, which must be short."""
        with socket.create_connection(("127.0.0.1", self.port)) as connection:
            connection.sendall(f"{command}\r\n".encode())
            return connection.recv(4096)


class Etcd(Server):
    system = "etcd"
    FILL = {"clients": 8, "batch": 128}

    def __init__(self, bench, peers, number):
        self.bench = bench
        self.port = free_port()
        self.data = bench.directory / f"etcd{self.port}"
        self.address = f"127.0.0.1:{self.port}"
        url = f"http://{self.address}"
        self.words = ["etcd", "--data-dir", self.data, "--listen-client-urls", url, "--advertise-client-urls", url,
                      "--quota-backend-bytes", 8 << 30, "--max-txn-ops", 1000, *etcd_membership(peers, number)]
        if len(peers) == 1:
            # With the default count of 100,000, the Raft log would keep all values in memory. With the default
            # timeout, a start would wait 1 to 2 s for an election.
            self.words += ["--snapshot-count", 1000, "--heartbeat-interval", 10, "--election-timeout", 100]

    @classmethod
    def started(cls, bench, count=1):
        """Starts a new cluster, and returns its leader, which serves clients fastest."""
        peers = [f"http://127.0.0.1:{free_port()}" for _ in range(count)]
        nodes = start_all([cls(bench, peers, number) for number in range(count)])
        nodes[0].wait_until(lambda: any(map(cls.is_leader, nodes)))
        leader = next(filter(cls.is_leader, nodes))
        leader.others = [node for node in nodes if node is not leader]
        return leader

    def is_leader(self):
        status = json.loads(fetch(self.port, "/v3/maintenance/status", b"{}"))
        return status.get("leader") == status["header"]["member_id"]

    def is_ready(self):
        return fetch(self.port, "/v3/kv/range", b'{"key":"AA==","serializable":true}')

    def has_key(self, key):
        request = {"key": base64.b64encode(key.encode()).decode(), "serializable": True}
        return "kvs" in json.loads(fetch(self.port, "/v3/kv/range", json.dumps(request).encode()))

    def back_up(self):
        return self.bench.run("etcdctl", "--endpoints", self.address, "snapshot", "save", self.bench.backup)

    def restore(self):
        program = shutil.which("etcdutl") or "etcdctl"
        return self.bench.run(program, "snapshot", "restore", self.bench.backup, "--data-dir", self.data)


def etcd_membership(peers, number):
    """Returns the options for one node of a cluster whose nodes have these URLs."""
    return ["--name", number, "--listen-peer-urls", peers[number], "--initial-advertise-peer-urls", peers[number],
            "--initial-cluster", ",".join(f"{n}={url}" for n, url in enumerate(peers))]


def kill(process):
    """Kills the group of a process, because Valkey rewrites its append-only file in a child process."""
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def create(replicas, *more):
    """Makes the data directories of a new cluster."""
    files = [replica.address for replica in replicas]
    subprocess.run([replicas[0].words[0], "init", *more, "--config", *files], check=True, stdout=subprocess.DEVNULL)
    return replicas


def start_all(servers):
    for server in servers:
        server.start()
    for server in servers:
        server.wait_until_ready()
    return servers


@contextlib.contextmanager
def peak_memory(process):
    """Yields figures that get the peak of all resident memory, and that of anonymous memory in samples of 10 ms."""
    figures = {"peak_mib": 0, "peak_anonymous_mib": 0}
    has_ended = threading.Event()

    def sample():
        # A process that has ended has no such fields.
        with contextlib.suppress(OSError, KeyError):
            fields = proc_fields(process, "status")
            for name, field in [("peak_mib", "VmHWM"), ("peak_anonymous_mib", "RssAnon")]:
                figures[name] = max(figures[name], fields[field] / 1024)

    def repeat():
        while not has_ended.wait(0.01):
            sample()

    # This resets VmHWM.
    with contextlib.suppress(OSError):
        pathlib.Path(f"/proc/{process.pid}/clear_refs").write_text("5")
    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield figures
    finally:
        has_ended.set()
        thread.join()
        sample()


def process_cpu_s(pid):
    """Returns the time of all threads, from the clock that `clock_getcpuclockid` would name."""
    return time.clock_gettime(~pid << 3 | 2)


def ended_children_cpu_s(pid):
    """Returns the time of the children for which a process has waited, in steps of 10 ms."""
    fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def proc_fields(process, file):
    text = pathlib.Path(f"/proc/{process.pid}/{file}").read_text()
    return {name: int(number) for name, number in re.findall(r"^(VmHWM|RssAnon|wchar):\s*(\d+)", text, re.M)}


def free_port():
    while True:
        address = ("127.0.0.1", PORTS.pop())
        with contextlib.suppress(OSError), socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            tcp.bind(address)
            udp.bind(address)
            return address[1]


OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def fetch(port, path, body=None):
    with OPENER.open(f"http://127.0.0.1:{port}{path}", body, 120) as response:
        return response.read().decode()
