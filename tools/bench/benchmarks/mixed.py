"""Checks that memory, disk and descriptors level off under a long mixed load.

The amount of live data is constant, but keys, locks, sessions, connections and watches come and go. So
whatever keeps growing is a leak.

Each unit of `mixed_rate` makes about six updates a second. A verdict needs a run that reaches its first
checkpoint, after about 40,000 updates, within two thirds of its time.
"""

import collections
import concurrent.futures
import contextlib
import importlib
import itertools
import os
import random
import statistics
import subprocess
import sys
import threading
import time

from . import tools
from .operation import GROWTH_MAX, Session
from .servers import Chinwag, Failure, proc_fields
from .table import Row

RESOURCES = ["memory", "disk", "descriptors"]
MEMORY_GROWTH_MAX = 1.1
REPORT_INTERVAL_S = 60

KEYS = 500
TTL_S = 2
# After this time, a key that has not expired or a step that has not ended is a failure.
TIMEOUT_S = 60


def mixed(bench, options):
    """memory, disk and descriptors during an hour of writes, expiry, locks and watches"""
    first = Chinwag.started(bench, 3)
    gateway = Chinwag(bench, "gateway")
    gateway.words = [bench.chinwag, "gateway", "--config", first.address, "--listen", f"127.0.0.1:{gateway.api}"]
    gateway.start()
    gateway.wait_until(lambda: Session(gateway.api).has("k") is False)
    servers = [first, *first.others, gateway]

    load = Load(servers, options.mixed_rate)
    with load.running():
        samples = observe(servers, load, options.mixed_s)
    load.check_counters()

    for name, count in sorted(load.steps.items()):
        yield Row(f"checked steps of `{name}`", count, "")
    for (server, resource), values in samples.items():
        if any(values):
            yield growth(server, resource, values)


def growth(server, resource, values):
    """Compares the last third of the samples with earlier ones. Steady growth from zero gives 1.5 or more."""
    third = len(values) // 3
    measure = f"{resource} of {server} in the last third"
    if resource == "disk":
        # The journal grows until the next checkpoint, so only the peaks are comparable.
        return Row(f"peak {measure}", max(values[-third:]), "MiB", "before", max(values[:-third]), at_most=GROWTH_MAX)

    middle, last = statistics.median(values[third:-third]), statistics.median(values[-third:])
    unit, limit = ("MiB", MEMORY_GROWTH_MAX) if resource == "memory" else ("", GROWTH_MAX)
    return Row(f"median {measure}", last, unit, "middle third", middle, at_most=limit)


def observe(servers, load, seconds):
    """Returns a sample for each second, by server and resource, and prints the recent peaks on the way."""
    samples = collections.defaultdict(list)
    for second in range(1, seconds + 1):
        time.sleep(1)
        for server in servers:
            server.require_running()
            name = server.data.name
            # The resident pages of the program's file are left out, because the kernel drops them at will.
            samples[name, "memory"].append(proc_fields(server.process, "status")["RssAnon"] / 1024)
            samples[name, "disk"].append(server.disk_mib())
            samples[name, "descriptors"].append(len(os.listdir(f"/proc/{server.process.pid}/fd")))
        load.require_progress()

        if second % REPORT_INTERVAL_S == 0:
            line = f"{second:5} s  {servers[0].metric('updates_held'):9,.0f} updates"
            for resource in RESOURCES:
                peaks = (max(samples[server.data.name, resource][-REPORT_INTERVAL_S:]) for server in servers)
                line += f"  {resource}" + "".join(f"{peak:4.0f}" for peak in peaks)
            print(line, file=sys.stderr, flush=True)
    return samples


class Load:
    """Runs each activity in a thread. An activity is a generator that yields after each checked step."""

    def __init__(self, servers, rate):
        sys.path.insert(0, str(tools.CLIENTS / "python"))
        package = importlib.import_module("chinwag")
        self.clients = [package.Client(f"http://127.0.0.1:{server.api}") for server in servers]
        self.servers, self.rate = servers, rate

        self.steps = collections.Counter()
        self.errors = []
        self.last_steps = {}
        self.is_over = threading.Event()

    @contextlib.contextmanager
    def running(self):
        # Each activity with its share of the rate.
        shares = {self.overwrite: 1, self.create_and_delete: 0.5, self.expire: 1, self.watch: 0.2, self.lock: 0.1,
                  self.abandon_lock: 0.02, self.connect: 0.5, self.run_command: 0.05}
        threads = [threading.Thread(target=self.repeat, args=pair, daemon=True) for pair in shares.items()]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self.is_over.set()

        for thread in threads:
            while thread.is_alive():
                self.require_progress()
                thread.join(1)
        self.require_progress()

    def repeat(self, activity, share):
        name = activity.__name__
        self.last_steps[name] = time.monotonic()
        try:
            for _ in activity():
                self.steps[name] += 1
                due = self.last_steps.pop(name) + 1 / (share * self.rate)
                if self.is_over.wait(due - time.monotonic()):
                    return
                self.last_steps[name] = time.monotonic()
        except Exception as error:
            self.errors.append((name, error))

    def require_progress(self):
        for name, error in self.errors:
            raise Failure(f"`{name}` has failed: {error!r}") from error
        for name, begun in self.last_steps.copy().items():
            if time.monotonic() - begun > TIMEOUT_S:
                raise Failure(f"a step of `{name}` has not ended in {TIMEOUT_S} s")

    def anywhere(self, session=""):
        """Returns a client of a random server, which begins a new session or continues the given one."""
        return random.choice(self.clients).with_session(session)

    def overwrite(self):
        client = self.anywhere()
        for number in itertools.count():
            key, value = f"settings/{number % KEYS}", random_value()
            client.put(key, value)
            client = self.anywhere(client.session)
            expect(key, client.lookup(key).values, [value])
            yield

    def create_and_delete(self):
        client = self.anywhere()
        for number in itertools.count():
            key = f"jobs/{number}/state"
            client.put(key, random_value())
            client.insert("jobs", key)
            expect("jobs", set(client.get_set("jobs")), {key})

            client.remove("jobs", key)
            if number % 10:
                client.delete(key)
            else:
                client.delete_prefix(f"jobs/{number}/")
            expect(key, client.get(key), None)
            yield

    def expire(self):
        written = collections.deque()
        for number in itertools.count():
            client, key = self.anywhere(), f"sessions/{number}"
            begun = time.monotonic()
            client.put(key, random_value(), ttl=TTL_S)
            written.append((key, begun, client))

            while written:
                key, begun, client = written[0]
                is_present = client.get(key) is not None
                age_s = time.monotonic() - begun
                if is_present and age_s < TIMEOUT_S:
                    break
                if is_present or age_s < TTL_S:
                    raise Failure(f"{key} is {'present' if is_present else 'gone'} after {age_s:.1f} s")
                written.popleft()
            yield

    def watch(self):
        """One watch at each server lasts for the whole run, and a further one for a single step."""
        writer = self.anywhere()
        with contextlib.ExitStack() as stack:
            lasting = [stack.enter_context(client.watch(prefix="doors/")) for client in self.clients]
            for number in itertools.count():
                key = f"doors/{number}"
                with self.anywhere().watch(key=key) as brief:
                    next(brief)
                    writer.batch([{"put": {"key": key, "value": "open"}}, {"delete": f"doors/{number - 1}"}])
                    for watch in [brief, *lasting]:
                        while list(watch.items) != [key]:
                            next(watch)
                yield

    def lock(self):
        """Two clients compete for a new lock. Without exclusion, both would draw the same ticket."""
        def draw_ticket(key, session):
            client = self.anywhere(session)
            with client.lock(key, ttl=TIMEOUT_S) as lock:
                ticket = client.get_counter("tickets")
                lock.add("tickets")
            return ticket, client.session

        session = ""
        with concurrent.futures.ThreadPoolExecutor() as pool:
            for number in itertools.count():
                draws = [pool.submit(draw_ticket, f"locks/{number}", session) for _ in range(2)]
                (earlier, _), (later, session) = sorted(draw.result() for draw in draws)
                expect("tickets", [earlier, later], [2 * number, 2 * number + 1])
                yield

    def abandon_lock(self):
        """The holder of a lock is killed, so its connection times out and its lease expires."""
        first = self.servers[0]
        for number in itertools.count():
            key = f"abandoned/{number}"
            holder = first.bench.spawn([first.bench.chinwag, "lock", "--config", first.address, "--ttl", "5s", key,
                                        "--", "sh", "-c", "echo held; exec sleep 600"], stdout=subprocess.PIPE)
            with holder.stdout:
                expect("the output of the job", holder.stdout.readline(), "held\n")
            holder.kill()
            expect("the exit status of `lock`", holder.wait(), -9)
            with self.anywhere().lock(key, ttl=TIMEOUT_S):
                pass
            yield

    def connect(self):
        for server in itertools.cycle(self.servers):
            session = Session(server.api)
            with contextlib.closing(session.connection):
                session.ask("POST", "update", '{"add": {"key": "connect", "amount": 1}}')
            yield

    def run_command(self):
        while True:
            self.servers[0].command("update", "add", "run_command", 1)
            yield

    def check_counters(self):
        """Waits until each server has counted every acknowledged addition exactly once."""
        for server, client in zip(self.servers, self.clients):
            for name in "connect", "run_command":
                server.wait_until(lambda: client.get_counter(name) >= self.steps[name], timeout_s=TIMEOUT_S)
                expect(name, client.get_counter(name), self.steps[name])


def random_value():
    return os.urandom(random.randint(10, 200)).hex()


def expect(subject, found, expected):
    if found != expected:
        raise Failure(f"{subject} is {found!r} instead of {expected!r}")
