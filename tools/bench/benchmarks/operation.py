"""Waits and resources of a cluster in operation: many sessions, expiry, subscribers, and changes of the members."""

import contextlib
import http.client
import json
import selectors
import socket
import statistics
import threading
import time
import tomllib

from .servers import Chinwag, Failure, create, free_port, proc_fields, start_all
from .table import Row

GROWTH_MAX = 1.25
WRITERS = 8


class Session:
    """A client of the HTTP API with one connection. `waits_ms` has the duration of each request."""

    def __init__(self, port):
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
        self.headers = {"Chinwag-Service-Version": "kv"}
        self.waits_ms = []

    def ask(self, method, path, body=None):
        begun = time.monotonic()
        self.connection.request(method, "/v1/" + path, body, self.headers)
        response = self.connection.getresponse()
        content = response.read()
        self.waits_ms.append((time.monotonic() - begun) * 1e3)
        if response.status != 200:
            raise Failure(f"{method} {path}: {content}")
        self.headers["Chinwag-Session"] = response.getheader("Chinwag-Session")
        return json.loads(content or "null")

    def has(self, key):
        return bool(self.ask("POST", "query", json.dumps({"read": [key]}))["answer"]["items"])


def soak(bench, options):
    """sessions with one update each, while one of three members is absent for nine tenths of them"""
    replicas = first, _, absent = start_all(create(Chinwag.configure(bench, 3, service="counter")))
    idle = ["--session", bench.directory / "idle"]
    first.command("update", *idle, "add", 1)
    samples = options.samples["soak"] = []

    def run_until(sessions):
        load = bench.spawn([bench.chinwag, "bench", "update", "--config", first.address, "--replica", 0,
                            "--new-sessions", "--clients", 256, "--seconds", 3600])
        while (held := first.metric("updates_held")) < sessions:
            if load.poll() is not None:
                raise Failure("the load has ended early")
            usage = [(proc_fields(replica.process, "status")["RssAnon"] / 1024, replica.disk_mib())
                     if replica.process.poll() is None else (None, None) for replica in replicas]
            samples.append((held, usage))
            time.sleep(1)
        load.kill()
        return len(samples)

    run_until(0.05 * options.sessions)
    absent.kill()
    late = run_until(0.65 * options.sessions)
    end = run_until(0.95 * options.sessions)
    absent.start()
    run_until(options.sessions)
    first.command("update", *idle, "add", 1)
    for replica in replicas:
        replica.wait_until(lambda: replica.is_ready() and replica.has_empty_log(), pause_s=0.1)
    sums = [int(first.command("query", *idle, "--replica", number, "value")) for number in range(3)]
    if sums != 3 * [first.metric("updates_held")]:
        raise Failure(f"{first.metric('updates_held')} updates, but the sums are {sums}")
    for index, name in enumerate(["memory", "disk"]):
        before, after = (max((usage[member][index] for _, usage in part for member in (0, 1)), default=None)
                         for part in (samples[:late], samples[late:end]))
        yield Row(f"{name} in the last third of an absence of {options.sessions:,} sessions", after, "MiB",
                  "before", before, at_most=GROWTH_MAX)


def expiry(bench, options):
    """the waits of one client while many keys with one time to live expire"""
    server = Chinwag.started(bench)
    keys = [f"session/{number:09}" for number in range(options.expiring_keys)]
    lines = bench.directory / "keys.jsonl"
    values = {"values": [{"text": "x" * 50}], "ttl_ms": options.ttl_s * 1000}
    lines.write_text("".join(json.dumps({"key": key} | values) + "\n" for key in keys))
    server.command("import", lines)
    session = Session(server.api)
    session.ask("PUT", "kv/probe", "x")
    while session.has(keys[0]) or session.has(keys[-1]):
        session.ask("PUT", "kv/probe", "x")
        time.sleep(0.005)
    if not session.has("probe"):
        raise Failure("a key without a time to live is gone")
    yield Row(f"slowest request while {len(keys):,} keys expire", max(session.waits_ms), "ms", at_most=400)


def subscribers(bench, options):
    """the delay from before a put until HTTP subscribers have its event"""
    server = Chinwag.started(bench, 3)

    def read_event(connection):
        received = b""
        while b"}\n\n" not in received:
            if not (more := connection.recv(4096)):
                raise Failure("a subscription has ended")
            received += more

    with contextlib.ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        writer = Session(server.api)
        for count in 1, options.watches // 100, options.watches:
            while len(selector.get_map()) < count:
                connection = stack.enter_context(socket.create_connection(("127.0.0.1", server.api), 60))
                connection.sendall(b"GET /v1/watch?key=changing HTTP/1.1\r\nHost: localhost\r\n\r\n")
                read_event(connection)
                selector.register(connection, selectors.EVENT_READ)
            delays_ms = []
            for number in range(1, 10 * options.rounds + 1):
                time.sleep(0.05)
                begun = time.monotonic()
                writer.ask("PUT", "kv/changing", str(number))
                while len(delays_ms) < number * count:
                    if not (ready := selector.select(60)):
                        raise Failure("an event is missing")
                    for key, _ in ready:
                        read_event(key.fileobj)
                        delays_ms.append((time.monotonic() - begun) * 1e3)
            yield Row(f"median delay of an event, {count:,} subscribers", statistics.median(delays_ms), "ms")


def members(bench, _):
    """the waits of writers while a cluster grows from one member to five, and loses the first two"""
    first = Chinwag.started(bench)
    address = tomllib.loads(first.address.read_text())["replicas"][0]
    # The gateway knows only the first member, which leaves.
    port = free_port()
    bench.spawn([bench.chinwag, "gateway", "--config", first.address, "--listen", f"127.0.0.1:{port}"])
    first.wait_until(lambda: Session(port).has("k") is False)
    sessions, errors, is_over = [Session(port) for _ in range(WRITERS)], [], threading.Event()

    def write(number, session):
        try:
            while not is_over.wait(0.01):
                session.ask("PUT", f"kv/writer{number}", value := f"value {len(session.waits_ms)}")
            if value not in json.dumps(session.ask("GET", f"kv/writer{number}")):
                errors.append(f"writer {number} does not read its last value")
        except (Failure, OSError) as error:
            errors.append(error)

    threads = [threading.Thread(target=write, args=writer, daemon=True) for writer in enumerate(sessions)]
    for thread in threads:
        thread.start()
    for number in range(1, 5):
        new, listen = Chinwag(bench, f"new{number}"), f"127.0.0.1:{free_port()}"
        new.address.write_text(f'cluster = "bench"\nservice = "kv"\nreplicas = ["{listen}"]\n')
        new.words = [bench.chinwag, "serve", "--join", address, "--listen", listen, "--data-dir", new.data,
                     "--http", new.health]
        start_all([new])
    for name in "rm0", "rm1":
        new.command("remove", name)
    is_over.set()
    for thread in threads:
        thread.join()
    if errors:
        raise Failure(errors[0])
    yield Row("slowest update while members join and leave", max(max(each.waits_ms) for each in sessions), "ms", at_most=150)
