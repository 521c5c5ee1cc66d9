"""The boundary between the logic of a client and its I/O, which lets threads and asyncio share the logic.

The logic consists of coroutines that await only a `Transport`. The transport in `_aiohttp` suspends them in
the caller's event loop. The one in `_sockets` blocks instead, so `finish` can run them without a loop.
"""

import math
import ssl
import weakref
from abc import ABC, abstractmethod
from collections import OrderedDict
from collections.abc import Callable, Coroutine, Hashable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, Protocol, TypeVar

from ._clock import monotonic
from ._process import process

if TYPE_CHECKING:
    from ._shared_queries import SharedQueries
    from ._write_groups import WriteGroups

T = TypeVar("T")

#: Seconds for which an idle connection can be used again. A server closes it after 30.
IDLE_TIME = 15.0


class Tls:
    """Trusts the certificate authorities in a file, or without one those of the system."""

    def __init__(self, path: str | None) -> None:
        self._path = path
        self._context = self._load()

    def context(self) -> ssl.SSLContext:
        # gevent's patch breaks all earlier contexts, and `gunicorn --preload` makes clients before it.
        if not isinstance(self._context, ssl.SSLContext):
            self._context = self._load()
        return self._context

    def _load(self) -> ssl.SSLContext:
        if self._path is None:
            return ssl.create_default_context()

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self._path)
        return context


class Origin(NamedTuple):
    """The other end of a connection. Clients with the same origin share their connections."""

    host: str
    port: int
    tls: Tls | None


@dataclass(slots=True)
class Request:
    method: str
    origin: Origin
    #: The path and the parameters, encoded.
    target: str
    headers: dict[str, str]
    body: bytes | None = None
    #: Whether a successful response has a `stream` in the place of a `body`.
    is_watch: bool = False
    is_checked: bool = False
    #: Whether the server can have received the request.
    is_sent: bool = False
    #: Whether its connection was idle before, and so may have ended unnoticed.
    may_be_stale: bool = False

    def on_connection(self, local: Any, remote: Any) -> dict[str, str]:
        """Marks the request as sent, just before it is written, and returns additional headers.

        A checked update (see `_update`) names the addresses of its socket, so that the server can detect a
        proxy, which might duplicate the request.
        """
        self.is_sent = True
        return {"Chinwag-Checked": f"{_address(*local)} {_address(*remote)}"} if self.is_checked else {}


class Expired(Exception):
    """A `Limit` has ended a wait."""


class Limit:
    """Decides how long a transport waits."""

    def __init__(self, timeout: float) -> None:
        self.end = monotonic() + timeout

    def next_wait(self) -> float:
        """Returns the seconds until the transport must ask again, or raises the reason to give up."""
        rest = self.end - monotonic()
        if rest <= 0:
            raise Expired
        return rest


class Stream(Protocol):
    async def read(self, limit: Limit) -> bytes:
        """Returns the next bytes of the body, or empty bytes at its end."""

    def close(self) -> None:
        """Closes the connection. Any thread can call this, but not during `read`."""


class Timer(Protocol):
    def cancel(self) -> None:
        """Prevents the call that was scheduled, unless it was made."""


class Response:
    __slots__ = ("arrived_at", "body", "headers", "status", "stream", "token")

    def __init__(
        self, status: int, headers: Mapping[str, str], body: bytes = b"", stream: Stream | None = None
    ) -> None:
        self.status = status
        #: Look up the names in lower case.
        self.headers = headers
        self.body = body
        self.stream = stream
        self.token = headers.get("chinwag-session")
        self.arrived_at = monotonic()


class Transport(ABC):
    """The I/O of all threads in a process, or of all tasks in an event loop."""

    #: Only an event loop can tell which calls begin together.
    write_groups: "WriteGroups | None" = None
    shared_queries: "SharedQueries | None" = None

    def __init__(self) -> None:
        self.process = process()
        # Not a `WeakValueDictionary`, because Python drops a Ctrl-C that arrives during its callback.
        self._slots: dict[Hashable, weakref.ref[Slots]] = {}

    @abstractmethod
    async def send(self, request: Request, limit: Limit) -> Response:
        """Sends a request, and raises `OSError` if the connection fails. Never sends a body twice."""

    @abstractmethod
    async def wait(self, flag: "Flag", timeout: float = math.inf) -> None:
        """Returns when the flag is set, or after the timeout."""

    async def sleep(self, seconds: float) -> None:
        await self.wait(Flag(), seconds)

    def slots(self, purpose: Hashable, size: int) -> "Slots":
        """Returns the semaphore for a purpose. It exists only while it is in use."""
        with self.process.mutex:
            if purpose not in self._slots:
                self._slots = {other: alive for other, alive in self._slots.items() if alive()}
            elif slots := self._slots[purpose]():
                return slots

            slots = Slots(self, size)
            self._slots[purpose] = weakref.ref(slots)
        return slots


class Flag:
    """An event that any thread can set, and for which each transport can wait."""

    def __init__(self) -> None:
        self.is_set = False
        #: A waiter adds its function before it reads `is_set`, so that it cannot miss the event.
        self.wakers: list[Callable[[], object]] = []

    def set(self) -> None:
        self.is_set = True
        for wake in self.wakers.copy():
            wake()


class Span(NamedTuple):
    """The start and the deadline of a call, with all its attempts."""

    began: float
    deadline: float


class _Waiter(NamedTuple):
    turn: Flag
    call: Span


class Slots:
    """A semaphore. It tracks its owners, so `release` is safe even after an interrupted `acquire`.

    It serves its queue in order, so that nobody starves under a load that fits. But under overload, the
    oldest call is always about to time out. If it got the slot, the server would work only for callers that
    have left. So the newest call goes first while the oldest has too little time.
    """

    def __init__(self, transport: Transport, size: int) -> None:
        self.transport = transport
        self._mutex = transport.process.mutex
        self._size = size
        #: The time at which each owner got its slot.
        self._owners: dict[object, float] = {}
        self._queue: OrderedDict[object, _Waiter] = OrderedDict()

    @property
    def are_taken(self) -> bool:
        return len(self._owners) >= self._size

    def try_acquire(self, owner: object) -> bool:
        with self._mutex:
            if len(self._owners) < self._size:
                self._owners[owner] = monotonic()
            return owner in self._owners

    async def acquire(self, owner: object, end: Callable[[], float], call: Span | None = None) -> bool:
        """Returns whether the owner has got a slot before the time `end()`. Call `release` in any case.

        Owners without a `call` are served strictly in order.
        """
        with self._mutex:
            if self.try_acquire(owner):
                return True

            waiter = _Waiter(Flag(), call or Span(monotonic(), math.inf))
            is_old = self._is_old(waiter.call)
            self._queue[owner] = waiter
            if is_old:
                self._queue.move_to_end(owner, last=False)

        while (rest := end() - monotonic()) > 0:
            if waiter.turn.is_set:
                return True
            await self.transport.wait(waiter.turn, rest)
        return False

    def release(self, owner: object) -> None:
        with self._mutex:
            if not self._queue:
                self._owners.pop(owner, None)
                return

            now = monotonic()
            self._queue.pop(owner, None)
            held_for = now - self._owners.pop(owner, now)
            if not self._queue or len(self._owners) == self._size:
                return

            successor, waiter = self._queue.popitem(last=self._is_overloaded(held_for))
            self._owners[successor] = now
        waiter.turn.set()

    def _is_old(self, call: Span) -> bool:
        """Tells whether a call belongs at the front, like a retry that has used up most of its time."""
        if not self._queue:
            return False

        oldest, newest = self._ends()
        return call.began < (oldest.began + newest.began) / 2

    def _is_overloaded(self, held_for: float) -> bool:
        """Tells whether the oldest call would probably time out, while the newest has far more time."""
        oldest, newest = self._ends()
        now = monotonic()
        remaining = oldest.deadline - now

        # The last owner may have been unusually quick, so a call also needs a tenth of its age.
        needed = max(2 * held_for, (now - oldest.began) / 10)
        return remaining < needed and newest.deadline - now > 2 * remaining

    def _ends(self) -> tuple[Span, Span]:
        waiters = self._queue.values()
        return next(iter(waiters)).call, next(reversed(waiters)).call


class Job(Generic[T]):
    """A coroutine that runs in a background thread, and so continues if its caller is interrupted.

    It must use the blocking transport.
    """

    def __init__(self, work: Callable[[], Coroutine[Any, Any, T]]) -> None:
        self.done = Flag()
        self._work = work
        self._process = process()
        self._is_started = False
        self._error: BaseException | None = None

    def start(self) -> None:
        """Begins the work, unless it has begun."""
        if not self._is_started:
            try:
                self._process.start_thread(self._run)
            except RuntimeError:
                self._run()  # Python starts no threads while it exits.

    @property
    def is_pending(self) -> bool:
        return not self.done.is_set and self._process is process()

    async def result(self, transport: Transport) -> T:
        await transport.wait(self.done)
        if self._error:
            raise self._error
        return self._result

    def _run(self) -> None:
        with self._process.mutex:
            if self._is_started:
                return
            self._is_started = True

        try:
            self._result = finish(self._work())
        except BaseException as error:
            self._error = error
        self.done.set()


class SharedJob(Generic[T]):
    """Work that can be repeated. Concurrent callers share one `Job`, so that a burst starts one thread."""

    def __init__(self) -> None:
        self._job: Job[T] | None = None

    @property
    def is_pending(self) -> bool:
        return self._job is not None and self._job.is_pending

    def start(self, work: Callable[[], Coroutine[Any, Any, T]]) -> Job[T]:
        with process().mutex:
            if not self._job or not self._job.is_pending:
                self._job = Job(work)
            job = self._job
        job.start()
        return job


def finish(call: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that uses the blocking transport, and so never suspends."""
    try:
        call.send(None)
    except StopIteration as stop:
        return stop.value  # type: ignore[no-any-return]
    raise AssertionError("a blocking call was suspended")


def _address(host: str, port: int, *_: int) -> str:
    return f"[{host.partition('%')[0]}]:{port}" if ":" in host else f"{host}:{port}"
