"""Lets the first tries that tasks begin together share a request, even if their sessions differ.

A caller only waits for a future here, without the timers and the watchdog of a call. If a request takes long,
one of its callers goes on as an ordinary call in `_requests`, whose first attempt waits for the same request,
with times that count from its start. If that call's watchdog finds a fault, all the others fail over with it.
So a failover is not late. A request that stays unanswered is given up, so that a stalled connection fails no
query.
"""

import asyncio
import copy
import math
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any

from ._clock import monotonic
from ._errors import Error
from ._first_try import PART_BYTES_MAX, Part, begin_part, request_for, send_first_tries, suits_first_try
from ._servers import CALLS, FIRST_TRIES, Server
from ._session import Session
from ._transport import Expired, Flag, Limit, Timer, Transport

#: The most requests to one server at a time. Each gives a session a further token, and it has room for 32.
_REQUESTS_MAX = 8

#: The most queries in a request, and the bytes after which it takes no further one. A server takes 64 KiB.
_QUERIES_MAX, _BYTES_MAX = 256, (60 << 10) - 2 * PART_BYTES_MAX

#: Seconds between two looks at the waiting callers.
_TICK = 0.05

#: Seconds after which a request needs a watchdog. That must be before the watchdog would send its ping.
_UNWATCHED_MAX = 0.25

#: Seconds after which a request is given up, unless its server is busy. Sending its queries again adds load.
_PATIENCE = 2.0

#: The same if all callers have short timeouts. By then, the watchdog has decided whether they must fail over.
_PATIENCE_MIN = 1.0

#: The seconds that a call must have for each server, because a caller here sees its deadline only at a tick.
_SHARE_MIN = 1.0

CallLater = Callable[[float, Callable[[], object]], Timer]


class SharedQuery:
    """The first try of one caller, who must call `leave` in any case."""

    __slots__ = ("began", "body", "error", "goes_on", "reply", "request", "server", "session", "since")

    def __init__(self, session: Session, server: Server, body: bytes, goes_on: asyncio.Future[None]) -> None:
        self.session, self.server, self.body = session, server, body
        #: Is done when the caller has an outcome, has waited too long, or is cancelled.
        self.goes_on = goes_on
        #: The start of the call, and the time since which it has waited for the server without any progress.
        self.began = self.since = monotonic()
        #: The request that has this query, while that is in flight.
        self.request: _SharedRequest | None = None
        self.reply: Any = None
        self.error: Exception | None = None

    @property
    def share(self) -> float:
        """The seconds that the call has for each server."""
        return self.session.timeout / len(self.session.servers.all)

    @property
    def must_leave(self) -> bool:
        """Whether the findings of other calls show that an attempt would end now."""
        has_fault = self.server.is_silent or self.server.is_lagging
        return self.session.loss is not None or (
            has_fault and self.session.servers.another_answers(self.server)
        )

    async def finish(self, transport: Transport, limit: Limit) -> Any:
        """Waits for the request, if there is one. Returns the reply or `None`, or raises its error."""
        try:
            while self.request and not self.error:
                await transport.wait(self.request.done, limit.next_wait())
        except Expired as problem:
            self.server.on_no_response(self.since)
            raise self.server.explain(problem, is_sent=True) from None
        finally:
            self.leave()

        if self.error:
            raise copy.copy(self.error)
        return self.reply

    def leave(self) -> None:
        self.goes_on.cancel()
        if request := self.request:
            self.request = None
            request.on_leave()

    def wake(self) -> None:
        if not self.goes_on.done():
            self.goes_on.set_result(None)


class SharedQueries:
    """The first tries of one event loop."""

    def __init__(self, transport: Transport, loop: asyncio.AbstractEventLoop, call_later: CallLater) -> None:
        self.transport, self.loop, self.call_later = transport, loop, call_later
        #: A server has a queue only while it has queries.
        self.queues: dict[Server, _Queue] = {}
        #: The end of each merge of tokens that is in progress.
        self._merges: dict[Session, Flag] = {}

    def begin(self, session: Session, server: Server, body: bytes) -> SharedQuery | None:
        """Returns `None` if the query needs an ordinary call."""
        if not suits_first_try(session, server, body):
            return None

        query = SharedQuery(session, server, body, self.loop.create_future())
        return query if query.share >= _SHARE_MIN else None

    async def merge_tokens(self, query: SharedQuery, merge: Callable[[], Awaitable[object]]) -> None:
        """Lets one caller merge the tokens of a burst of updates. The others then go on together."""
        if has_ended := self._merges.get(query.session):
            return await self.transport.wait(has_ended, query.share / 2)

        self._merges[query.session] = Flag()
        try:
            await merge()
        finally:
            self._merges.pop(query.session).set()

    async def ask(self, query: SharedQuery) -> bool:
        """Returns `True` when the caller goes on, or `False` if no other query shares a request with it.

        The ordinary call of a single query costs no more, and never needs a second request. But it would wait
        if other calls have all connections.
        """
        if not (queue := self.queues.get(query.server)):
            queue = self.queues[query.server] = _Queue(self, query.server)
        queue.unsent.append(query)

        # Otherwise an earlier caller or the end of a request will start the next one.
        if len(queue.unsent) == 1:
            try:
                await asyncio.sleep(0)  # The other tasks that are ready can now join.
            except asyncio.CancelledError:
                query.leave()
                queue.advance()
                raise

            is_alone = len(queue.unsent) == 1 and queue.unsent[0] is query
            is_alone = is_alone and not query.server.slots(self.transport, CALLS).are_taken
            if is_alone:
                queue.unsent.clear()
            queue.advance()
            if is_alone:
                return False

        await query.goes_on
        return True


class _Queue:
    """The first tries for one server."""

    def __init__(self, owner: SharedQueries, server: Server) -> None:
        self.unsent: deque[SharedQuery] = deque()
        self._owner, self._server = owner, server
        self._requests: set[_SharedRequest] = set()
        self._timer: Timer | None = None
        #: The time at which the latest request began.
        self._progress_at = -math.inf

    def advance(self) -> None:
        """Starts as many requests as there is room for."""
        while self.unsent and len(self._requests) < _REQUESTS_MAX:
            if taken := self._take():
                self._progress_at = monotonic()
                request = _SharedRequest(taken, self._progress_at)
                self._requests.add(request)
                request.start(self._owner, self._server, self._on_end)

        if self._requests:
            self._timer = self._timer or self._owner.call_later(_TICK, self._tick)
        elif self._owner.queues.get(self._server) is self:
            del self._owner.queues[self._server]

    def _take(self) -> list[tuple[Part, list[SharedQuery]]]:
        """Removes the queries for one request from the queue, and sorts them by their sessions."""
        taken: dict[Session, tuple[Part, list[SharedQuery]]] = {}
        count = size = 0
        is_usable = self._server.takes_first_tries

        while self.unsent and count < _QUERIES_MAX and size < _BYTES_MAX:
            query = self.unsent.popleft()
            if query.goes_on.done():
                continue

            if query.session not in taken:
                if not is_usable or not (part := begin_part(query.session, [])):
                    self._release(query)
                    continue
                taken[query.session] = part, []
                size += len(part.text) + len("[,[]],")

            part, queries = taken[query.session]
            part.queries.append(query.body)
            queries.append(query)
            count, size = count + 1, size + len(query.body) + 1
        return list(taken.values())

    def _on_end(self, request: "_SharedRequest") -> None:
        self._requests.remove(request)
        self.unsent.extendleft(reversed(request.end()))
        self.advance()

    def _tick(self) -> None:
        self._timer, now = None, monotonic()

        for request in self._requests:
            if now >= request.sent_at + _UNWATCHED_MAX:
                request.ensure_watchdog()
            for query in request.queries:
                if now >= query.began + query.share - 2 * _TICK or query.must_leave:
                    self._release(query)

        # Under overload, the calls go on to their pool in time, which knows whom to serve first.
        for query in self.unsent:
            if now >= query.began + query.share / 2 or query.must_leave:
                self._release(query)
        self.advance()

    def _release(self, query: SharedQuery) -> None:
        """Lets a caller without an outcome go on, with an error if it must leave this server."""
        if query.goes_on.done():
            return

        if query.must_leave:
            query.error = self._server.explain(Expired(), is_sent=query.request is not None)
        if not query.request:
            query.since = max(query.since, self._progress_at)
        query.wake()


class _SharedRequest:
    """A request in a task of its own, which lasts as long as any of its callers waits for it."""

    def __init__(self, taken: list[tuple[Part, list[SharedQuery]]], sent_at: float) -> None:
        self.sent_at = sent_at
        self.done = Flag()
        self._parts = [part for part, _ in taken]
        self.queries = [query for _, queries in taken for query in queries]
        self._callers = len(self.queries)
        self._replies: list[Any] = [None] * self._callers
        self._error: Error | None = None
        self._task: asyncio.Task[None] | None = None

        for query in self.queries:
            query.request, query.since = self, sent_at

    def start(self, owner: SharedQueries, server: Server, on_end: Callable[["_SharedRequest"], None]) -> None:
        self._task = owner.loop.create_task(self._send(owner.transport, server))
        self._task.add_done_callback(lambda _: on_end(self))

    def ensure_watchdog(self) -> None:
        """Lets one caller go on, unless one that has gone on still waits for this request."""
        callers = [query for query in self.queries if query.request is self]
        if callers and not any(query.goes_on.done() for query in callers):
            callers[0].wake()

    def on_leave(self) -> None:
        self._callers -= 1
        if self._task and not self._callers:
            self._task.cancel()

    def end(self) -> list[SharedQuery]:
        """Hands the outcome to the callers, and returns the queries that should have another first try."""
        # A server stops after so many bytes or milliseconds. It has not tried what follows its last answer.
        tried = len(self._replies)
        while tried and self._replies[tried - 1] is None:
            tried -= 1

        again = []
        for index, (query, reply) in enumerate(zip(self.queries, self._replies)):
            query.request, query.reply = None, reply
            query.error = None if reply else self._error or query.error
            if 0 < tried <= index and not query.goes_on.done():
                again.append(query)
            else:
                query.wake()

        self.done.set()
        return again

    async def _send(self, transport: Transport, server: Server) -> None:
        request, slots = request_for(server, self._parts), server.slots(transport, FIRST_TRIES)
        # The callers should have time left for their ordinary calls, but a hurried one cancels no other.
        patience = max(_PATIENCE_MIN, *(query.share / 2 for query in self.queries))
        limit = Limit(min(patience, _PATIENCE) + server.allowance)
        try:
            # If all connections are busy, the callers wait as ordinary calls.
            if slots.try_acquire(self):
                self._replies = await send_first_tries(server, transport, request, self._parts, limit)
        except Error as error:
            # One connection that has stalled, or has ended while it was idle, says nothing about the server.
            if error.status or not (request.may_be_stale or error.code == "timeout"):
                self._error = error
        finally:
            slots.release(self)
