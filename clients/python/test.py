"""Tests the parts of the Python client that other clients lack. The argument is the URL of a store."""

import asyncio
import contextlib
import io
import os
import pickle
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any
from unittest import TestCase, mock

from chinwag import AsyncClient, Client, Declined, Error, LockLost, SessionLost, Unavailable
from chinwag._responses import Reader
from freezegun import freeze_time

# A wait that never ends fails the test.
signal.alarm(300)
client = Client(sys.argv[1])
raises = TestCase().assertRaises

# No argument gets a silent meaning. `mypy --strict` reports each `ignore` that is not needed.
wrong: Any
for wrong in [
    lambda: Client("localhost:8080"),
    lambda: Client(sys.argv[1], timeout=float("nan")),
    lambda: client.put(b"k", "v"),  # type: ignore[arg-type]
    lambda: client.put("k", {"a": 1}),  # type: ignore[arg-type]
    lambda: client.put("k", "v", if_version=None),  # type: ignore[arg-type]
    lambda: client.put("k", "v", context=None),  # type: ignore[arg-type]
    lambda: client.put("k", "v", ttl=True),
    lambda: client.add("k", 1.0),  # type: ignore[arg-type]
    lambda: client.read("key"),
    lambda: client.batch({"delete": "k"}),  # type: ignore[dict-item, arg-type, unused-ignore]
    lambda: client.batch([], conditions=[7]),  # type: ignore[list-item]
    lambda: client.batch([{"put": {"key": "k", "value": b"v"}}]),  # type: ignore[typeddict-item]
    lambda: client.lock("k", wait=-1),
    lambda: client.watch(prefix=None),
]:
    raises((TypeError, ValueError), wrong)

# Bytes and large integers come back unchanged.
client.put("python/bytes", bytes(range(256)), ttl=3600)
client.add("python/sum", 2**62)
items = client.read(["python/bytes", "python/none", "python/sum"])
assert [(item.values, item.ttl) for item in items.values()] == [([bytes(range(256))], 3600), ([2**62], None)]

# A request that is too large and a read of another type have their codes.
for wrong, code in [
    (lambda: client.put("python/large", "x" * 30_000_000), "request_too_large"),
    (lambda: client.get_set("python/sum"), "wrong_type"),
    (lambda: client.length("python/sum"), "invalid_operation"),
]:
    with raises(Error) as refused:
        wrong()
    assert (refused.exception.code, refused.exception.may_take_effect) == (code, False)

# If no attempt is in doubt, a refusal holds for the whole call.
with raises(Error) as refused:
    client.insert("python/sum", "element")
assert str(refused.exception).startswith("invalid operation, without effect"), refused.exception


def read_response(data: bytes, step: int, method: str = "POST") -> tuple[int, bytes, bool]:
    """Returns the status and the body of a response that arrives in pieces, and if another can follow."""
    source = io.BytesIO(data)
    reader = Reader(lambda size: source.read(min(size, step)), method)
    return reader.status, reader.read_body(), reader.allows_reuse


# The reader takes each form of a response, however it is divided, and reports each one that is cut short.
OK, CHUNKED = b"HTTP/1.1 200 OK\r\n", b"HTTP/1.1 200 OK\r\nTransfer-Encoding: Chunked\r\n"
SIZED = b"CONTENT-Length:\t2 \r\n\r\nAb"
for data, expected in [
    (OK + SIZED, (200, b"Ab", True)),
    (b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 503\r\n" + SIZED, (503, b"Ab", True)),
    (b"HTTP/1.1 200 OK\nContent-Length: 2\n\nAb", (200, b"Ab", True)),
    (b"HTTP/1.1 204 No Content\r\n\r\n", (204, b"", True)),
    (b"HTTP/1.0 200 OK\r\n" + SIZED, (200, b"Ab", False)),
    (OK + b"Connection: Close\r\n" + SIZED, (200, b"Ab", False)),
    (CHUNKED + b"\r\n1;a=b\r\nA\r\nA\r\n\r\n23456789\r\n0\r\nA: b\r\n\r\n", (200, b"A\r\n23456789", True)),
    (CHUNKED + b"Content-Length: 1\r\n\r\n0\r\n\r\n", (200, b"", True)),
]:
    for step in (1, 2, 7, 1000):
        assert read_response(data, step) == expected, (data, step)
        for length in range(len(data)):
            raises(ConnectionError, read_response, data[:length], step)
assert read_response(OK + b"X-Content-Length: 1\r\n\r\nAb", 1) == (200, b"Ab", False)
assert read_response(OK + SIZED + b"more", 1000) == (200, b"Ab", False)
assert read_response(OK + SIZED[:-2], 1000, "HEAD") == (200, b"", True)
for data in [b"SSH-2.0", b"HTTP/1.1 2\r\n\r\n", OK + b"x" * 10**6 + b"\r\n\r\n", CHUNKED + b"\r\n-1\r\n"]:
    TestCase().assertRaisesRegex(ConnectionError, "is not|too long", read_response, data, 1000)

# An error crosses a process pool.
with raises(Declined) as caught:
    client.put("python/bytes", "", if_absent=True)
error = pickle.loads(pickle.dumps(caught.exception))
assert (type(error), error.status, error.code) == (Declined, 409, "declined")

# Parent and children have their own keys and connections, and only the parent holds its lock.
changes = client.watch(key="python/forks")
next(changes)


def count_with_others() -> None:
    for _ in range(5):
        client.add("python/forks")
    while next(changes).get("values") != [15]:
        pass


with client.lock("python/lock", ttl=600) as lock:
    for _ in range(2):
        if os.fork() == 0:
            signal.alarm(300)
            raises(LockLost, lock.release)
            count_with_others()
            os._exit(0)
    count_with_others()
    assert [os.wait()[1] for _ in range(2)] == [0, 0]
    raises(Declined, lock.put, "python/bytes", "", if_absent=True)
raises(LockLost, lock.__enter__)

# A caller that changes the values of an event does not change the watch's copy.
client.insert("python/copied/set", "a")
client.set_field("python/copied/map", "a", "b")
client.push("python/copied/list", "a")
with client.watch(prefix="python/copied/") as copied:
    while (event := next(copied))["kind"] == "changed":
        event["values"].pop().clear()
    assert [len(item.values[0]) for item in copied.items.values()] == [1, 1, 1]

# Another thread can end a watch.
threading.Thread(target=changes.close).start()
list(changes)

# A holder learns of its loss from a renewal, or after a pause from its own clock.
is_lost = threading.Event()
lock = client.lock("python/lock", ttl=6, on_lost=is_lost.set)
client.update({"unlock": {"key": lock.key, "holder": lock.holder}})
is_lost.wait()
lock = client.lock("python/lock", ttl=600)
with mock.patch("chinwag._lock.monotonic", lambda: time.monotonic() + 600):
    raises(LockLost, lock.check)
raises(LockLost, lock.release)

# `modify` keeps the time to live, unless it gets another one.
client.put("python/expiring", "a", ttl=600)
for ttl, kept in [(None, 600), (900, 900), (None, 900)]:
    client.modify("python/expiring", lambda values: "b", ttl=ttl)
    assert client.lookup("python/expiring").ttl == kept


async def with_asyncio() -> None:
    shared = AsyncClient(sys.argv[1])
    await asyncio.gather(*(shared.modify("python/m", lambda values: "".join(values) + "x") for _ in range(5)))
    await shared.modify("python/expiring", lambda values: "c")
    assert (await shared.lookup("python/expiring")).ttl == 900
    async with shared.watch(key="python/m") as watch, shared.lock("python/async", ttl=600) as lock:
        assert [(await anext(watch)).get("values") for _ in range(2)] == [["xxxxx"], None]
        # A cancelled wait loses no event, and leaves no place in the queue.
        waits: list[Any] = [anext(watch), shared.lock(lock.key, ttl=600)]
        tasks = [asyncio.ensure_future(wait) for wait in waits]
        while len((await shared.lookup(lock.key)).values) < 2:
            pass
        for task in tasks:
            task.cancel()
        await lock.put("python/m", "guarded")
        assert (await anext(watch)).get("values") == ["guarded"]
    await (await shared.lock(lock.key)).release()


asyncio.run(with_asyncio())


async def end_watches() -> None:
    """Each way to end a loop frees the connection, even while the watch is still referenced."""
    loop = asyncio.get_running_loop()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        shared = AsyncClient(f"http://127.0.0.1:{listener.getsockname()[1]}")

        watch: Any
        for watch in [shared.watch(prefix=""), shared.watch_elements("k"), shared.subscribe({"get": "k"})]:
            task = asyncio.ensure_future(anext(watch))
            with (await loop.sock_accept(listener))[0] as connection:
                await loop.sock_recv(connection, 1 << 16)
                await loop.sock_sendall(connection, b"HTTP/1.1 200 OK\r\n\r\n")
                task.cancel()
                # A watch gives up a silent connection only after 25 s.
                with contextlib.suppress(ConnectionResetError):
                    assert await asyncio.wait_for(loop.sock_recv(connection, 1), 20) == b""

    async with contextlib.aclosing(AsyncClient(sys.argv[1]).watch(key="python/none")) as watch:
        await anext(watch)
    assert [event async for event in watch] == []


asyncio.run(end_watches())


async def resume_watch() -> None:
    """A watch resumes with the tokens of its session, which a gateway needs to find their side of a cut."""
    loop = asyncio.get_running_loop()
    event = b'data: {"kind":"started","updates":[],"answer":0,"cursor":"seen-0"}\n\n'
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        watch = AsyncClient(f"http://127.0.0.1:{listener.getsockname()[1]}").subscribe({"get": "k"})

        async def read_all() -> None:
            async for _ in watch:
                pass

        task = asyncio.ensure_future(read_all())
        request = b""
        while b"since=" not in request:
            with (await loop.sock_accept(listener))[0] as connection:
                request = await loop.sock_recv(connection, 1 << 16)
                await loop.sock_sendall(connection, b"HTTP/1.1 200 OK\r\n\r\n" + event)
        task.cancel()

    assert b"chinwag-session: seen\r\n" in request.lower(), request


asyncio.run(resume_watch())


class Forgetful(BaseHTTPRequestHandler):
    """Answers each new session with a first page, of keys and of elements, and calls each other one lost."""

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        if self.headers["Chinwag-Session"]:
            self.send_response_only(410)
            body = b'{"code":"session_lost","message":"","may_take_effect":false}'
        else:
            self.send_response_only(200)
            self.send_header("Chinwag-Session", "token")
            body = b'{"answer":{"keys":["a"],"elements":{"values":[{"set":["a"]}],"total":1}},"next":"a"}'
        self.end_headers()
        self.wfile.write(body)


async def lose_the_session(client: AsyncClient, key: str) -> int:
    await client.query({})
    with raises(SessionLost):
        await client.query({})
    return 1


# Neither pages nor a trim continue in the successor of a lost session, which could read older data.
with HTTPServer(("127.0.0.1", 0), Forgetful) as forgetful:
    threading.Thread(target=forgetful.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{forgetful.server_port}"
    pages = Client(url).keys("")
    next(pages)
    raises(SessionLost, next, pages)
    raises(SessionLost, next, pages)
    with mock.patch.multiple(AsyncClient, length=lose_the_session, batch=mock.AsyncMock()):
        raises(SessionLost, Client(url).trim, "set", 0)
    forgetful.shutdown()


async def leave_a_loading_watch() -> None:
    """A watch takes no cursor from a server that its session has left, because a cut may divide the two."""
    loop = asyncio.get_running_loop()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        shared = AsyncClient([f"http://127.0.0.1:{listener.getsockname()[1]}", sys.argv[1]])
        watch = shared.subscribe({"get": "python/left"})
        first = asyncio.ensure_future(anext(watch))

        with (await loop.sock_accept(listener))[0] as connection:
            await loop.sock_recv(connection, 1 << 16)
            await loop.sock_sendall(connection, b"HTTP/1.1 200 OK\r\n\r\n")
            listener.close()
            await shared.put("python/left", "value")
            event = b'data: {"kind":"started","updates":[],"answer":0,"cursor":"left-0"}\n\n'
            await loop.sock_sendall(connection, event)

            assert "left-0" not in str(await first)
        await watch.aclose()


asyncio.run(leave_a_loading_watch())

# A faked clock ends no lease, stops no timeout, and leaves nothing behind.
with socket.create_server(("127.0.0.1", 0)) as silent, client.lock("python/lock", ttl=600):
    silent_url = f"http://127.0.0.1:{silent.getsockname()[1]}"
    with freeze_time("2040-01-01"):
        client.put("python/frozen", "during")
        raises(Unavailable, Client(silent_url, timeout=0.1).get, "k")
        raises(Unavailable, asyncio.run, AsyncClient(silent_url, timeout=0.1).get("k"))
    client.put("python/frozen", "after")


def interrupt_a_request() -> None:
    with hanging.accept()[0] as connection:
        connection.recv(1)
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)
        while connection.recv(1 << 16):
            pass


# Ctrl-C ends a request and closes its connection, so that no later request gets its response.
signal.signal(signal.SIGINT, signal.default_int_handler)
with socket.create_server(("127.0.0.1", 0)) as hanging:
    interrupted = Client([f"http://127.0.0.1:{hanging.getsockname()[1]}", sys.argv[1]], timeout=3600)
    thread = threading.Thread(target=interrupt_a_request)
    with raises(KeyboardInterrupt), mock.patch("chinwag._servers._STALL_TIMEOUT", 3600):
        thread.start()
        interrupted.add("python/interrupted")
    thread.join()
interrupted.add("python/interrupted")
assert interrupted.get("python/interrupted") == 1


class WithoutQuorum(BaseHTTPRequestHandler):
    requests = 0

    def do_POST(self) -> None:
        WithoutQuorum.requests += 1
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        body = b'{"code": "no_quorum", "message": "", "may_take_effect": false}'
        self.wfile.write(b"HTTP/1.0 503 Unavailable\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))

    do_GET = do_POST


# A client that waits for a lock backs off while the cluster refuses it.
server = HTTPServer(("127.0.0.1", 0), WithoutQuorum)
threading.Thread(target=server.serve_forever, daemon=True).start()
raises(Unavailable, Client(f"http://127.0.0.1:{server.server_port}").lock, "k", wait=1.5)
assert WithoutQuorum.requests <= 6, WithoutQuorum.requests


class Empty(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.wfile.write(b'HTTP/1.0 200 OK\r\nContent-Length: 25\r\n\r\n{"answer":{"value":null}}')


def serve_twice(server: HTTPServer) -> None:
    for _ in range(2):
        server.handle_request()


# The client trusts a private certificate authority only with `ca`.
with tempfile.TemporaryDirectory() as directory:
    command = "openssl req -x509 -newkey ed25519 -nodes -keyout key -out ca -subj /CN=test"
    command += " -addext subjectAltName=IP:127.0.0.1"
    subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(f"{directory}/ca", f"{directory}/key")
    server = HTTPServer(("127.0.0.1", 0), Empty)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    # Later handshakes get no answer, and their timeout must not hide the cause.
    threading.Thread(target=serve_twice, args=[server], daemon=True).start()
    url = f"https://127.0.0.1:{server.server_port}"
    assert Client(url, ca=f"{directory}/ca").get("k") is None
    TestCase().assertRaisesRegex(Unavailable, "check `ca`", Client(url, timeout=5).get, "k")


def refuse_plain_http(listener: socket.socket) -> None:
    while True:
        with listener.accept()[0] as connection:
            connection.recv(1 << 16)
            connection.sendall(b"\x15\x03\x03\x00\x02\x022")


# The alert of a server with TLS reveals a wrong URL.
listener = socket.create_server(("127.0.0.1", 0))
threading.Thread(target=refuse_plain_http, args=[listener], daemon=True).start()
url = f"http://127.0.0.1:{listener.getsockname()[1]}"
with Client(url).watch(prefix="") as watch:
    assert "use https" in str(next(watch))
with AsyncClient(url).watch(prefix="") as watch:
    assert "use https" in str(asyncio.run(watch.__anext__()))
print("the Python client: passed")
