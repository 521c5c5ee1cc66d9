"""The transport for asyncio, in the caller's event loop. No other module needs aiohttp."""

import asyncio
import atexit
import io
import math
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, TypeVar
from weakref import WeakSet

from ._clock import monotonic
from ._process import process
from ._shared_queries import SharedQueries
from ._sockets import sockets
from ._transport import IDLE_TIME, Flag, Limit, Request, Response, Timer, Transport, finish
from ._write_groups import WriteGroups

try:
    import aiohttp
    import yarl
except ModuleNotFoundError as missing:
    message = "`AsyncClient` and `async for` need aiohttp: install `chinwag[async]`, or use `Client`"
    raise ModuleNotFoundError(message, name=missing.name) from missing

T = TypeVar("T")

#: An event loop whose clock differs from the real one by more seconds than this has a faked clock.
_CLOCK_SKEW_MAX = 10.0

#: The longest body that aiohttp gets as `bytes`.
_PLAIN_BYTES_MAX = 1 << 16

#: The request that the current task sends.
_sending: ContextVar[Request] = ContextVar("sending")


class Aiohttp(Transport):
    """The connections of one event loop. The `Slots` of its callers limit their number."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__()
        self._loop = loop
        self.write_groups = WriteGroups()
        self.shared_queries = SharedQueries(self, loop, self.call_later)
        self.http = aiohttp.ClientSession(
            connector=_Connector(),
            cookie_jar=aiohttp.DummyCookieJar(),
            timeout=aiohttp.ClientTimeout(),
        )
        self._closer: AsyncIterator[None] | None = None

    async def send(self, request: Request, limit: Limit) -> Response:
        if not self._closer:
            self._closer = self._close_with_loop()
            await anext(self._closer)

        return await self.within(limit, lambda: self._exchange(request))

    async def wait(self, flag: Flag, timeout: float = math.inf) -> None:
        event = asyncio.Event()

        def wake() -> None:
            self.call_soon(event.set)

        timer = self.call_later(timeout, event.set)
        flag.wakers.append(wake)
        try:
            if not flag.is_set:
                await event.wait()
        finally:
            flag.wakers.remove(wake)
            timer.cancel()

    def call_later(self, seconds: float, call: Callable[[], object]) -> Timer:
        """Schedules a call after some real time."""
        # freezegun also stops the clock of asyncio's own loops, whose timers then never fire.
        loop = self._loop
        if isinstance(loop, asyncio.BaseEventLoop) and abs(loop.time() - monotonic()) > _CLOCK_SKEW_MAX:
            return _ThreadTimer(self, seconds, call)
        return loop.call_later(seconds, call)

    def call_soon(self, call: Callable[[], object]) -> None:
        """Schedules a call from any thread, unless the loop is closed or was inherited through a fork."""
        if self.process is process():
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(call)

    async def within(self, limit: Limit, call: Callable[[], Awaitable[T]]) -> T:
        """Awaits a call of aiohttp for as long as the limit allows."""
        reason: Exception | None = None
        timer: Timer

        def check() -> None:
            nonlocal timer, reason
            try:
                timer = self.call_later(limit.next_wait(), check)
            except Exception as error:
                reason = error
                timeout.reschedule(0)

        timer = self.call_later(limit.next_wait(), check)
        try:
            async with asyncio.timeout(None) as timeout:
                return await call()
        except aiohttp.ClientConnectorCertificateError as problem:
            raise problem.certificate_error from None
        except aiohttp.ClientConnectorError as problem:
            raise problem.os_error from None
        except (aiohttp.ClientError, TimeoutError) as problem:
            raise reason or ConnectionError(str(problem)) from None
        finally:
            timer.cancel()

    async def _exchange(self, request: Request) -> Response:
        tls = request.origin.tls
        url = f"{'https' if tls else 'http'}://{request.headers['Host']}{request.target}"
        # aiohttp sends `bytes` together with the head, but warns of long ones.
        body = (
            io.BytesIO(request.body)
            if request.body and len(request.body) > _PLAIN_BYTES_MAX
            else request.body
        )

        earlier = _sending.set(request)
        try:
            reply = await self.http.request(
                request.method,
                yarl.URL(url, encoded=True),
                data=body,
                headers=request.headers,
                ssl=tls.context() if tls else True,
                allow_redirects=False,
            )
        finally:
            with suppress(ValueError):  # The garbage collector ends an abandoned task in another context.
                _sending.reset(earlier)

        if request.is_watch and reply.status == 200:
            return Response(reply.status, reply.headers, stream=_Stream(self, reply))
        return Response(reply.status, reply.headers, await reply.read())

    async def _close_with_loop(self) -> AsyncIterator[None]:
        """Closes the connections when the event loop shuts down.

        A loop has no shutdown hook, but `asyncio.run` closes all unfinished async generators, such as this.
        """
        try:
            yield
        finally:
            if self.process is process():
                _transports.pop(self._loop, None)
                await self.http.close()


class _ThreadTimer:
    """Makes a call in an event loop after some real time, for which it waits in a thread."""

    def __init__(self, transport: Aiohttp, seconds: float, call: Callable[[], object]) -> None:
        self._is_cancelled = Flag()
        self._call = call
        transport.process.start_thread(lambda: self._wait(transport, seconds))

    def cancel(self) -> None:
        self._is_cancelled.set()

    def _wait(self, transport: Aiohttp, seconds: float) -> None:
        finish(sockets().wait(self._is_cancelled, seconds))
        transport.call_soon(self._fire)

    def _fire(self) -> None:
        if not self._is_cancelled.is_set:
            self._call()


#: The transport of each event loop. A forked child keeps the entries of its parent, because closing them
#: would affect the parent's loop.
_transports: dict[asyncio.AbstractEventLoop, Aiohttp] = {}


def loop_transport() -> Aiohttp:
    """Returns the transport of the running event loop, and creates it on first use."""
    loop = asyncio.get_running_loop()
    if loop not in _transports:
        for other in list(_transports):
            if other.is_closed() and (abandoned := _transports.pop(other, None)):
                abandoned.http.detach()
        _transports[loop] = Aiohttp(loop)
    return _transports[loop]


@atexit.register
def _abandon_all() -> None:
    """Keeps aiohttp from asking users to close sessions that they cannot reach."""
    for transport in list(_transports.values()):
        transport.http.detach()


class _Connector(aiohttp.TCPConnector):
    """Tells each request on which socket it will be written."""

    def __init__(self) -> None:
        super().__init__(limit=0, keepalive_timeout=IDLE_TIME)
        #: The connections that have had a request.
        self._used: WeakSet[Any] = WeakSet()

    async def connect(self, req: Any, *arguments: Any, **options: Any) -> aiohttp.connector.Connection:
        # aiohttp repeats a `PUT` after a broken connection, but only `_update` knows how to retry it.
        request = _sending.get()
        if request.is_sent and request.body is not None:
            raise aiohttp.ServerDisconnectedError

        connection = await super().connect(req, *arguments, **options)
        wire = connection.transport
        addresses = [wire and wire.get_extra_info(end) for end in ("sockname", "peername")]
        if not all(addresses):
            connection.close()
            raise aiohttp.ClientConnectionError("it has closed the connection")

        request.may_be_stale = connection.protocol in self._used
        self._used.add(connection.protocol)
        req.headers.update(request.on_connection(*addresses))
        return connection

    def __del__(self, *_: Any) -> None:  # type: ignore[override, unused-ignore]
        """Leaves the sockets of an abandoned loop to the garbage collector, without a complaint."""


class _Stream:
    def __init__(self, transport: Aiohttp, reply: aiohttp.ClientResponse) -> None:
        self._transport = transport
        self._reply = reply

    async def read(self, limit: Limit) -> bytes:
        return await self._transport.within(limit, self._reply.content.readany)

    def close(self) -> None:
        if self._transport.process is process():
            self._transport.call_soon(self._reply.close)
        else:
            _inherited.append(self._reply)


#: The responses that the child of a fork must not close, not even through the garbage collector.
_inherited: list[aiohttp.ClientResponse] = []
