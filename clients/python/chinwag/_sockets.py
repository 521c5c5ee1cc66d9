"""The blocking transport: HTTP/1.1 in the caller's thread, with the standard library alone.

The sockets themselves never block. All waiting is in `select`, where gevent can switch to another greenlet.
"""

import atexit
import errno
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
from typing import Any, TypeVar

from ._clock import monotonic
from ._process import active_gevent, process
from ._responses import Reader
from ._transport import IDLE_TIME, Flag, Limit, Origin, Request, Response, SharedJob, Transport

T = TypeVar("T")

#: Seconds after which the next address of a host is tried beside the earlier ones, as in RFC 8305.
_NEXT_ADDRESS_DELAY = 0.25

#: The longest body that is copied behind its head, so that both leave in one packet.
_JOINED_BYTES_MAX = 1 << 16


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
                if request.body is not None:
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
        expired = monotonic() - IDLE_TIME
        while True:
            with self.process.mutex:
                idle = self._idle[origin]
                if idle and idle[0].idle_since < expired:
                    self._close_idle(origin, expired)
                if not idle:
                    return None
                connection = idle.pop()

            # Skip a connection that the server has closed. An update that failed on it would have an unknown
            # outcome.
            if connection.is_quiet():
                return connection
            connection.close()

    def _exchange(self, connection: "_Connection", request: Request, limit: Limit) -> Response:
        connection.limit = limit
        try:
            is_written = connection.write_request(request)
            reader = Reader(connection.receive, request.method)
            if request.is_watch and reader.status == 200:
                return Response(reader.status, reader.headers, stream=_Stream(connection, reader))
            response = Response(reader.status, reader.headers, reader.read_body())
        except BaseException:
            # Close it even after Ctrl-C, or the next request would read the response to this one.
            connection.close()
            raise

        if is_written and reader.allows_reuse:
            # The limit refers to its session, which an idle connection must not keep alive.
            connection.limit, connection.idle_since = _NO_TIME, response.arrived_at
            with self.process.mutex:
                self._idle[request.origin].append(connection)
        else:
            connection.close()
        return response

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


class _Connection:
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
        headers, body = request.headers, request.body
        if further := request.on_connection(*self._addresses):
            headers = headers | further

        fields = "\r\n".join(map(": ".join, headers.items()))
        length = "" if body is None else f"Content-Length: {len(body)}\r\n"
        head = f"{request.method} {request.target} HTTP/1.1\r\n{fields}\r\n{length}\r\n".encode()

        try:
            if body and len(body) > _JOINED_BYTES_MAX:
                self._write(head)
                self._write(body)
            else:
                self._write(head + (body or b""))
        except (ConnectionError, ssl.SSLError):
            return False  # The server may have refused a large body early, so read its response.

        self._wait(is_write=False)
        return True

    def receive(self, bytes_max: int) -> bytes:
        return self._retry(self._socket.recv, bytes_max)

    def is_quiet(self) -> bool:
        """Returns whether there is nothing to read. A connection that the server closed is readable."""
        return not self._is_ready(is_write=False, timeout=0)

    def close(self) -> None:
        self._socket.close()

    def _write(self, data: bytes | memoryview) -> None:
        while (sent := self._retry(self._socket.send, data, is_write=True)) < len(data):
            data = memoryview(data)[sent:]
            self._wait(is_write=True)

    def _retry(self, call: Callable[..., T], *arguments: Any, is_write: bool = False) -> T:
        while True:
            try:
                return call(*arguments)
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

        # A connection cannot keep this object, because gevent binds it to the thread that has made it.
        poll = select.poll()
        poll.register(self._socket, select.POLLOUT if is_write else select.POLLIN)
        return bool(poll.poll(1000 * timeout))


class _Stream:
    def __init__(self, connection: _Connection, reader: Reader) -> None:
        self._connection = connection
        self._reader = reader

    async def read(self, limit: Limit) -> bytes:
        self._connection.limit = limit
        return self._reader.read_part()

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
