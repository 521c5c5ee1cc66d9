"""The blocking transport: HTTP/1.1 in the caller's thread, with the standard library alone.

The sockets themselves never block. All waiting is in `select`, where gevent can switch to another greenlet.
"""

import atexit
import errno
import http.client
import io
import math
import os
import queue
import select
import selectors
import socket
import ssl
import threading
from collections import defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from ._clock import monotonic
from ._process import active_gevent, process
from ._transport import IDLE_TIME, Flag, Limit, Origin, Request, Response, SharedJob, Transport

#: Seconds after which the next address of a host is tried beside the earlier ones, as in RFC 8305.
_NEXT_ADDRESS_DELAY = 0.25

#: The limits for the head of a response.
_HEADERS_MAX, _LINE_BYTES_MAX = 128, 1 << 16


class Sockets(Transport):
    """The connection pool of a process.

    It opens a connection only if none is idle, so the `Slots` of its callers limit the number of connections.
    """

    def __init__(self) -> None:
        super().__init__()
        #: The idle connections to each origin, with the most recently used one last.
        self._idle: dict[Origin, deque[_Connection]] = defaultdict(deque)
        self._lookups: dict[Origin, SharedJob[list[Any]]] = defaultdict(SharedJob)

    async def send(self, request: Request, limit: Limit) -> Response:
        if connection := self._take_idle(request.origin):
            request.may_be_stale = True
            try:
                return self._exchange(connection, request, limit)
            except ConnectionError:
                # A NAT that has forgotten this connection has also forgotten the older ones.
                self._close_idle(request.origin, math.inf)
                if request.method == "POST":
                    raise

        request.may_be_stale = False
        self.close_idle(monotonic() - IDLE_TIME)
        connected = _connect(await self._resolve(request.origin, limit), limit)
        return self._exchange(_Connection(connected, request.origin, limit), request, limit)

    async def wait(self, flag: Flag, timeout: float = math.inf) -> None:
        wake: Callable[[], object]
        block: Callable[..., object]
        if gevent := active_gevent():
            event = gevent.event.Event()
            wake, block = partial(gevent.get_hub().loop.run_callback_threadsafe, event.set), event.wait
        else:
            # Unlike `threading.Event`, this queue stays intact wherever Ctrl-C arrives.
            signals: queue.SimpleQueue[None] = queue.SimpleQueue()
            wake, block = partial(signals.put, None), signals.get

        flag.wakers.append(wake)
        try:
            if not flag.is_set and timeout > 0:
                # Always pass a timeout, or gevent would mistake a wait for another thread for a deadlock.
                block(timeout=min(timeout, threading.TIMEOUT_MAX / 2))
        except queue.Empty:
            pass
        finally:
            flag.wakers.remove(wake)

    def close_idle(self, before: float = math.inf) -> None:
        for origin in list(self._idle):
            self._close_idle(origin, before)

    def _close_idle(self, origin: Origin, before: float) -> None:
        with process().mutex:
            idle = self._idle[origin]
            while idle and idle[0].idle_since < before:
                idle.popleft().close()

    def _take_idle(self, origin: Origin) -> "_Connection | None":
        while True:
            with self.process.mutex:
                self._close_idle(origin, monotonic() - IDLE_TIME)
                if not self._idle[origin]:
                    return None
                connection = self._idle[origin].pop()

            # Skip a connection that the server has closed. An update that failed on it would have an unknown
            # outcome.
            if connection.is_quiet():
                return connection
            connection.close()

    def _exchange(self, connection: "_Connection", request: Request, limit: Limit) -> Response:
        connection.limit = limit
        try:
            is_written = connection.write_request(request)
            reply = _Reply(connection, request.method)
            if request.is_watch and reply.status == 200:
                return Response(reply.status, reply.fields, stream=_Stream(connection, reply))

            body = reply.read()
            reply.close()  # Not in its finalizer, where Python would drop a Ctrl-C.
        except BaseException as problem:
            # Close it even after Ctrl-C, or the next request would read the response to this one.
            connection.close()
            if isinstance(problem, http.client.HTTPException):
                raise ConnectionError(repr(problem)) from None
            raise

        if reply.will_close or not is_written:
            connection.close()
        else:
            # The limit refers to its session, which an idle connection must not keep alive.
            connection.limit, connection.idle_since = _NO_TIME, monotonic()
            with self.process.mutex:
                self._idle[request.origin].append(connection)
        return Response(reply.status, reply.fields, body)

    async def _resolve(self, origin: Origin, limit: Limit) -> list[Any]:
        async def look_up(flags: int = 0) -> list[Any]:
            return socket.getaddrinfo(origin.host, origin.port, type=socket.SOCK_STREAM, flags=flags)

        with suppress(socket.gaierror):
            return await look_up(0 if origin.host == "localhost" else socket.AI_NUMERICHOST)

        # The system's resolver takes no timeout, and a silent name server must not prevent a failover.
        lookup = self._lookups[origin].start(look_up)
        while not lookup.done.is_set:
            await self.wait(lookup.done, limit.next_wait())
        return await lookup.result(self)


_NO_TIME = Limit(0)
_sockets = Sockets()


def sockets() -> Sockets:
    """Returns the transport of this process."""
    global _sockets
    if _sockets.process is not (own := process()):
        with own.mutex:
            if _sockets.process is not own:
                _sockets.close_idle()  # This closes only the child's copies, and sends nothing.
                _sockets = Sockets()
    return _sockets


atexit.register(lambda: _sockets.close_idle())


class _Connection(io.RawIOBase):
    """A socket whose waits obey the `limit` of the current request."""

    def __init__(self, connected: socket.socket, origin: Origin, limit: Limit) -> None:
        self.limit = limit
        self.idle_since = math.inf
        self._socket = connected
        try:
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._addresses = connected.getsockname(), connected.getpeername()
            if origin.tls:
                self._socket = origin.tls.context().wrap_socket(
                    connected, server_hostname=origin.host, do_handshake_on_connect=False
                )
                self._retry(self._socket.do_handshake)
        except BaseException:
            self.close()
            raise

    def write_request(self, request: Request) -> bool:
        """Writes a request, and waits for the response. Returns `False` if the server stopped reading it."""
        headers = request.headers | request.on_connection(*self._addresses)
        if request.body is not None:
            headers["Content-Length"] = str(len(request.body))

        fields = "\r\n".join(map(": ".join, headers.items()))
        head = f"{request.method} {request.target} HTTP/1.1\r\n{fields}\r\n\r\n"

        rest = memoryview(head.encode() + (request.body or b""))
        try:
            while rest := rest[self._retry(self._socket.send, rest, is_write=True) :]:
                self._wait(is_write=True)
        except (ConnectionError, ssl.SSLError):
            return False  # The server may have refused a large body early, so read its response.

        self._wait(is_write=False)
        return True

    def is_quiet(self) -> bool:
        """Returns whether there is nothing to read. A connection that the server closed is readable."""
        return not self._is_ready(is_write=False, timeout=0)

    def makefile(self, mode: str) -> io.BufferedReader:
        return _Buffer(self)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        return self._retry(self._socket.recv_into, buffer)

    def close(self) -> None:
        self._socket.close()

    def _retry(self, call: Any, *arguments: Any, is_write: bool = False) -> int:
        while True:
            try:
                return call(*arguments)  # type: ignore[no-any-return]
            except BlockingIOError:
                needs_write = is_write
            except ssl.SSLWantReadError:
                needs_write = False
            except ssl.SSLWantWriteError:
                needs_write = True
            self._wait(is_write=needs_write)

    def _wait(self, is_write: bool) -> None:
        while not self._is_ready(is_write, self.limit.next_wait()):
            pass

    def _is_ready(self, is_write: bool, timeout: float) -> bool:
        if not hasattr(select, "poll"):
            readers, writers = ([], [self._socket]) if is_write else ([self._socket], [])
            return any(select.select(readers, writers, [], timeout))

        poll = select.poll()
        poll.register(self._socket, select.POLLOUT if is_write else select.POLLIN)
        return bool(poll.poll(1000 * timeout))


class _Buffer(io.BufferedReader):
    def close(self) -> None:
        """Leaves the connection open at the end of a response."""
        self.detach()


class _Reply(http.client.HTTPResponse):
    """Reads the head of a response, and leaves the body to `http.client`.

    The inherited `begin` passes the headers to the parser for emails, which is slow.
    """

    def __init__(self, connection: Any, method: str) -> None:
        super().__init__(connection, method=method)
        version = self._read_head()
        while self.status < 200:
            version = self._read_head()

        self.chunked = self.fields.get("transfer-encoding", "").lower() == "chunked"
        self.chunk_left = None
        length = self.fields.get("content-length", "")
        self.length = int(length) if length.isdecimal() and not self.chunked else None
        if method == "HEAD" or self.status in (204, 304):
            self.chunked, self.length = False, 0

        is_last = version != "HTTP/1.1" or "close" in self.fields.get("connection", "").lower()
        self.will_close = is_last or (self.length is None and not self.chunked)

    def _read_head(self) -> str:
        """Sets `status` and `fields`, and returns the version of HTTP."""
        first = self.fp.readline(_LINE_BYTES_MAX).decode("latin-1")
        version, status = first[:8], first[9:12]
        if not version.startswith("HTTP/1.") or not status.isdecimal():
            raise ConnectionError(f"{first[:40]!r} is not HTTP" if first else "it has closed the connection")
        self.status = int(status)

        self.fields: dict[str, str] = {}
        for _ in range(_HEADERS_MAX):
            line = self.fp.readline(_LINE_BYTES_MAX).decode("latin-1")
            if line in ("\r\n", "\n"):
                return version
            if line[-1:] != "\n":
                break

            name, _colon, value = line.partition(":")
            self.fields[name.lower()] = value.strip()
        raise ConnectionError("the head of the response is incomplete or too long")


class _Stream:
    def __init__(self, connection: _Connection, reply: _Reply) -> None:
        self._connection = connection
        self._reply = reply

    async def read(self, limit: Limit) -> bytes:
        self._connection.limit = limit
        try:
            return self._reply.read1(1 << 16)
        except http.client.HTTPException as problem:
            raise ConnectionError(repr(problem)) from None

    def close(self) -> None:
        self._connection.close()


def _connect(addresses: list[Any], limit: Limit) -> socket.socket:
    """Returns a connection to the first of these results of `getaddrinfo` that accepts one."""
    untried, next_at = deque(addresses), -math.inf
    pending: list[socket.socket] = []
    failure = OSError("the host has no address")

    try:
        while untried or pending:
            try:
                if untried and (not pending or monotonic() >= next_at):
                    pending.append(_begin_connecting(*untried.popleft()))
                    next_at = monotonic() + _NEXT_ADDRESS_DELAY
            except OSError as problem:
                failure = problem
                continue

            for candidate in _writable(pending, min(limit.next_wait(), _NEXT_ADDRESS_DELAY)):
                pending.remove(candidate)
                code = candidate.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                if not code:
                    return candidate
                candidate.close()
                failure = OSError(code, os.strerror(code))
        raise failure
    finally:
        for candidate in pending:
            candidate.close()


def _begin_connecting(family: int, kind: int, protocol: int, _name: str, address: Any) -> socket.socket:
    candidate = socket.socket(family, kind, protocol)
    candidate.setblocking(False)
    code = candidate.connect_ex(address)
    if code not in (0, errno.EINPROGRESS, errno.EWOULDBLOCK):
        candidate.close()
        raise OSError(code, os.strerror(code))
    return candidate


def _writable(candidates: list[socket.socket], timeout: float) -> list[socket.socket]:
    with selectors.DefaultSelector() as selector:
        for candidate in candidates:
            selector.register(candidate, selectors.EVENT_WRITE, candidate)
        return [key.data for key, _ in selector.select(timeout)]
