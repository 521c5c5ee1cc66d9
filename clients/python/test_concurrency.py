"""Tests a client that many callers share: its pools, its leases, and its interruptions.

The arguments are the URL of a store and the kind of the callers: `threads`, `gevent` or `asyncio`.
"""

import sys

URL, KIND, *NAMES = sys.argv[1:]
if KIND == "gevent":
    from gevent import monkey

    monkey.patch_all()
if KIND != "asyncio":
    sys.modules["aiohttp"] = None  # As if it were not installed.

import asyncio
import json
import os
import re
import resource
import select
import signal
import socket
import socketserver
import subprocess
import threading
import time
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from unittest import mock
from urllib.parse import urlsplit

from chinwag import AsyncClient, Client, Unavailable
from chinwag._servers import CALLS, ORDERED
from chinwag._sockets import sockets
from chinwag._transport import Slots, Span, finish

signal.alarm(300)  # A wait that never ends fails the test.
resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 1024))

if KIND == "asyncio":
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
threads = ThreadPoolExecutor(1000)
connect = AsyncClient if KIND == "asyncio" else Client
blocking_only = unittest.skipIf(KIND == "asyncio", "it concerns the blocking client")


def start(call, *arguments, **options):
    """Begins a call in its own thread, greenlet or task, and returns its future."""

    async def run():
        result = call(*arguments, **options)
        return result and await result

    if KIND == "asyncio":
        return asyncio.run_coroutine_threadsafe(run(), loop)
    return threads.submit(call, *arguments, **options)


def until(is_true):
    while not is_true():
        time.sleep(0.02)


def server_and_slots(client, pool):
    core = getattr(client, "_inner", client)

    async def find():
        server = core._session.current
        return server, server.slots(core._transport(), pool)

    return start(find).result() if KIND == "asyncio" else finish(find())


class Relay(socketserver.ThreadingTCPServer):
    """Passes requests on to the store. Those for the key `slow` wait until `resume` is set."""

    daemon_threads, request_queue_size = True, 1024

    def __init__(self):
        super().__init__(("127.0.0.1", 0), None)
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        self.resume = threading.Event()
        #: Whether all other requests wait too.
        self.is_silent = False
        self.requests, self.connections = [], set()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def count(self, part):
        return sum(part in request for request in self.requests)

    def count_calls(self, key):
        """Counts the ordinary calls of `get`. First tries have a pool of their own."""
        return sum(request.endswith(b'{"get":"%b"}' % key.encode()) for request in self.requests)

    def finish_request(self, front, _):
        self.connections.add(front)
        with suppress(OSError), socket.create_connection(urlsplit(URL).netloc.split(":")) as back:
            while data := (source := select.select([front, back], [], [])[0][0]).recv(1 << 16):
                if source is front:
                    self.requests.append(data)
                    if b'"slow"' in data or self.is_silent:
                        self.resume.wait()
                (back if source is front else front).sendall(data)
        self.connections.discard(front)

    def __exit__(self, *_):
        self.resume.set()
        for front in self.connections.copy():
            with suppress(OSError):
                front.shutdown(socket.SHUT_RDWR)


def page(cursor: str | None, cleared: list[str], *keys: str) -> bytes:
    """Returns an event of a watch of a prefix. Only the last page of a load has a cursor."""
    items = [{"key": key, "version": "1", "values": [], "ttl_ms": None} for key in keys]
    event = {"cleared": cleared, "absent": [], "items": items, "cursor": cursor}
    return f"data: {json.dumps(event)}\n\n".encode()


class Tests(unittest.TestCase):
    def setUp(self):
        self.key = f"python/{uuid.uuid4().hex}"
        self.relay = self.enterContext(Relay())

    def test_burst_waits_for_the_pool_and_starves_no_lease(self):
        relay = self.relay
        client = connect([relay.url, "http://127.0.0.1:1"], timeout=600)
        # Greenlets share one thread, so the lease must outlast the seconds that it takes to start the burst.
        lock = start(client.lock, self.key, ttl=15).result()

        # Half of the reads have a client of their own, like the connections of a web server.
        readers = [client] * 300 + [connect(relay.url, timeout=600) for _ in range(300)]
        reads = [start(reader.get, "slow") for reader in readers]
        until(lambda: relay.count_calls("slow") >= CALLS.size)
        renewals, pings = relay.count(b'"fence"'), relay.count(b"HEAD ")
        late = start(connect(relay.url, timeout=0.2).put, self.key + "late", "never sent")
        until(lambda: lock.lost or relay.count(b'"fence"') > renewals and relay.count(b"HEAD ") > pings)

        self.assertRaisesRegex(Unavailable, "connections", late.result)
        self.assertEqual((relay.count_calls("slow"), relay.count(b"never sent")), (CALLS.size, 0))
        start(lock.release).result()
        relay.resume.set()
        self.assertEqual([read.result() for read in reads], [None] * 600)

    def order_of_reads(self, timeouts):
        """Queues a read for each timeout, behind one that seems to have had the only connection for 100 s."""
        client = connect(self.relay.url)
        pool = CALLS._replace(purpose=self.key, size=1)
        self.enterContext(mock.patch("chinwag._client.CALLS", pool))

        _, slots = server_and_slots(client, pool)
        slots.try_acquire(self)
        slots._owners[self] -= 100

        reads = []
        for number, timeout in enumerate(timeouts):
            reads.append(start(client.with_session("", timeout=timeout).get, f"read {number}"))
            until(lambda: len(slots._queue) == len(reads))
        slots.release(self)

        for read in reads:
            read.result()
        return [int(number) for number in re.findall(rb'"read (\d)"', b"".join(self.relay.requests))]

    def test_calls_with_enough_time_are_served_in_order(self):
        self.assertEqual(self.order_of_reads([300, 900, 900]), [0, 1, 2])

    def test_newest_call_overtakes_one_with_too_little_time(self):
        self.assertEqual(self.order_of_reads([150, 900, 900]), [2, 0, 1])

    def test_burst_keeps_its_order_until_its_deadline(self):
        self.assertEqual(self.order_of_reads([150, 150, 150]), [0, 1, 2])

    @blocking_only
    def test_retry_of_an_old_call_does_not_count_as_the_newest(self):
        slots, now = Slots(sockets(), 1), time.monotonic()
        slots.try_acquire(self)

        turns = []
        for age in (2, 1, 100):
            turns.append(
                start(finish, slots.acquire(age, lambda: now + 600, Span(now - age, now - age + 600)))
            )
            until(lambda: len(slots._queue) == len(turns))

        self.assertEqual(list(slots._queue), [100, 2, 1])
        for owner in (self, 100, 2):
            slots.release(owner)

    def test_queued_call_stays_with_a_server_that_completes_others(self):
        second = self.enterContext(Relay())
        second.is_silent = True  # Otherwise a late ping on a busy machine would cause a failover.
        client = connect([self.relay.url, second.url], timeout=600)
        reads = [start(client.with_session("").get, "slow") for _ in range(CALLS.size)]
        until(lambda: self.relay.count(b'"slow"') == CALLS.size)

        # Fresh reads have a pool of their own.
        start(client.with_session("").get, "other", fresh=True).result()
        server, slots = server_and_slots(client, CALLS)

        queued = start(client.with_session("", timeout=6).get, self.key)
        until(lambda: slots._queue or queued.done())
        # This stands for further completions, because a real store can pause for longer than the call waits.
        server.completed_at += 600

        self.assertRaisesRegex(Unavailable, "connections", queued.result)
        self.assertEqual((second.count(b'"slow"'), second.count(self.key.encode())), (0, 0))
        self.relay.resume.set()
        self.assertEqual({read.result() for read in reads}, {None})

    def test_queued_calls_leave_a_silent_server_together(self):
        self.relay.is_silent = True
        clients = [connect([self.relay.url, URL], timeout=600)]
        clients += [clients[0].with_session("") for _ in range(3 * CALLS.size)]

        for read in [start(client.get, "slow") for client in clients]:
            read.result()

        self.assertLess(self.relay.count(b'"slow"'), len(clients))

    def test_calls_that_wait_for_a_quorum_block_no_others(self):
        client = connect(self.relay.url, timeout=600)
        reads = [start(client.get, "slow", fresh=True) for _ in range(ORDERED.size)]
        until(lambda: self.relay.count(b'"slow"') == ORDERED.size)

        start(client.with_session("", timeout=20).put, self.key, "local").result()

        self.relay.resume.set()
        self.assertEqual({read.result() for read in reads}, {None})

    def test_waiters_beyond_the_limit_of_watches_get_their_locks(self):
        client, keys = connect(self.relay.url), [f"{self.key}/{number}" for number in range(4)]
        holders = [start(client.lock, key, ttl=600).result() for key in keys]

        with mock.patch("chinwag._lock._WATCHERS_MAX", 0):
            waiters = [start(client.lock, key, ttl=600) for key in keys]
            until(lambda: self.relay.count(b'"lookup"') >= 3 * len(keys))
            for holder, waiter in zip(holders, waiters):
                start(holder.release).result()
                start(waiter.result().release).result()

        self.assertEqual(self.relay.count(b"/v1/watch"), 0)

    def test_concurrent_updates_count_once(self):
        client = connect(URL)

        for addition in [start(client.add, self.key) for _ in range(150)]:
            addition.result()

        self.assertEqual(start(client.get, self.key).result(), 150)

    def test_lease_is_renewed_while_the_holder_computes(self):
        lock = start(connect(URL).lock, self.key, ttl=3).result()

        # Like a computation, this sleep lets no other greenlet or task run.
        start(monkey.get_original("time", "sleep") if KIND == "gevent" else time.sleep, 3.5).result()

        start(lock.release).result()

    def test_silent_name_server_prevents_no_failover(self):
        def resolve(host, port, family=0, type=0, proto=0, flags=0):
            if host == "silent.invalid" and not flags & socket.AI_NUMERICHOST:
                until(self.relay.resume.is_set)
                raise socket.gaierror
            return original(host, port, family, type, proto, flags)

        original = socket.getaddrinfo
        with mock.patch("socket.getaddrinfo", resolve):
            client = connect(["http://silent.invalid", URL], timeout=3600)
            self.assertIsNone(start(client.get, self.key).result())

    @blocking_only
    def test_calls_need_no_thread_and_no_event_loop(self):
        client = Client(self.relay.url)

        with mock.patch("chinwag._process.Process.start_thread") as start_thread:
            with mock.patch("chinwag._requests._probe_later"), client.watch(key=self.key) as watch:
                client.put(self.key, "here")
                self.assertEqual([client.get(self.key)], next(watch)["values"])

        start_thread.assert_not_called()
        # Django refuses to use its database if it finds a loop.
        self.assertRaises(RuntimeError, asyncio.get_running_loop)
        self.assertRaisesRegex(ImportError, r"chinwag\[async\]", AsyncClient, URL)

    @blocking_only
    def test_child_of_a_fork_has_its_own_pool(self):
        client = Client(URL, timeout=10)
        lock = client.lock(self.key, ttl=600)
        requests = client._inner._requests()
        slots = requests.session.current.slots(requests.transport, CALLS)
        for owner in range(CALLS.size):
            slots.try_acquire(owner)
            self.addCleanup(slots.release, owner)

        if (child := os.fork()) == 0:
            signal.alarm(60)
            with suppress(Exception):
                with client.lock(self.key + "child"):
                    client.put(self.key + "written", "by the child")
                os._exit(0)
            os._exit(1)

        self.assertEqual(os.waitpid(child, 0)[1], 0)
        lock.release()

    @unittest.skipUnless(KIND == "gevent", "it concerns gevent")
    def test_tls_survives_a_late_patch(self):
        lines = [
            f"import chinwag; client = chinwag.Client({URL.replace('http:', 'https:')!r}, timeout=1)",
            "import gevent.monkey; gevent.monkey.patch_all()",
            "client.get('key')",
        ]

        program = subprocess.run([sys.executable, "-c", "\n".join(lines)], capture_output=True, text=True)

        # The store has no certificate, so a failed handshake is the best result.
        self.assertIn("Unavailable", program.stderr.splitlines()[-1])

    @blocking_only
    def test_interrupted_watch_loses_no_event(self):
        client = Client(URL)
        watch = self.enterContext(client.watch(prefix=self.key))
        next(watch)

        with mock.patch.object(watch._follower._events.stream._connection, "_is_ready") as wait:
            wait.side_effect = KeyboardInterrupt
            self.assertRaises(KeyboardInterrupt, next, watch)
        client.put(self.key, "meanwhile")

        self.assertEqual(next(watch).get("values"), ["meanwhile"])

    def events_of(self, *pages: bytes) -> str:
        """Returns the events of a watch whose server sends these pages, and then closes the connection."""
        server = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        watch = self.enterContext(connect(f"http://127.0.0.1:{server.getsockname()[1]}").watch(prefix=""))

        def serve() -> None:
            with server.accept()[0] as connection:
                connection.recv(1 << 16)
                connection.sendall(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n" + b"".join(pages))

        threads.submit(serve)
        events = []
        while (event := start(anext if KIND == "asyncio" else next, watch).result())[
            "kind"
        ] != "disconnected":
            events.append(f"{event['kind']} {event.get('key', '')}".strip())
        return ", ".join(events)

    def test_copy_reports_each_reload_before_its_end(self) -> None:
        loaded, restart = page("t-1", [""], "a", "b"), page(None, [""], "a", "gone")

        events = self.events_of(loaded, restart, page(None, [""], "a"), page("t-2", []))

        self.assertEqual(events, "changed a, changed b, complete, reloading, reloading, absent b, complete")

    def test_first_load_reports_only_a_restart_or_a_delay(self) -> None:
        first, further = page(None, [""], "a"), page(None, [], "a")

        with mock.patch("chinwag._watch.monotonic", return_value=0):
            quick, restarted = self.events_of(first, further), self.events_of(first, first)
        with mock.patch("chinwag._watch.monotonic", side_effect=range(0, 600, 3)):
            slow = self.events_of(first, further, further, further)

        self.assertEqual([quick, restarted, slow], ["", "reloading", "reloading, reloading"])


unittest.main(argv=[sys.argv[0], *NAMES])
