"""Distributed locks with leases.

A lock is a key whose values form a queue, and the first value names the holder. Each place in the queue
expires unless it is renewed, so a crashed client cannot block the others forever. Joining, renewing and
leaving are ordered updates, which need a quorum.
"""

import math
import os
import socket
import uuid
from collections.abc import Callable, Generator, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any, Self

from ._clock import monotonic
from ._errors import TRANSIENT, Declined, Error, LockHeld, LockLost, ReleaseUnconfirmed, Unavailable
from ._follower import Follower
from ._process import process
from ._requests import PAUSE, Cancelled, Requests
from ._servers import LOCK_QUEUES, ORDERED, RENEWALS, Server
from ._session import Session
from ._sockets import sockets
from ._transport import Flag, Job, Transport, finish
from ._types import Receipt, checked, decode_values, seconds, to_json, ttl_ms
from ._update import Update
from ._writes import UNSET, AsyncWrites, operation

#: Seconds that a release gets even if the time to live is shorter.
_RELEASE_TIMEOUT_MIN = 2.0

#: A waiter's pause doubles with each failure in a row, up to this number of seconds.
_BACKOFF_MAX = 1.0

#: The longest time to live of a place in the queue, in seconds, because a dead waiter blocks all behind it.
_WAITER_TTL_MAX = 10.0

#: How many waiters of one transport may watch their queue, which takes a connection each. The others poll.
_WATCHERS_MAX = 32

#: A waiter further back in the queue than this polls too, because most changes do not concern it.
_WATCHED_PLACES = 8


class AsyncLock(AsyncWrites):
    """A lock, which `await` or `async with` acquires once. Its lease is renewed until its release.

    Its writes are guarded: they take effect only while it is the holder, and otherwise raise `LockLost`.
    """

    def __init__(
        self,
        session: Session,
        transport: Callable[[], Transport],
        key: str,
        ttl: float,
        wait: float | None,
        on_lost: Callable[[], object] | None,
    ) -> None:
        self.key = checked("key", key, str)
        #: The value that identifies this object in the queue.
        self.holder = f"{socket.gethostname()}:{os.getpid()}:{uuid.uuid4().hex}"
        #: The fencing token. It is greater than that of every earlier holder.
        self.fence = 0

        self._session = session
        self._transport = transport
        #: The session that sends the renewals. It is split off from the holder's session, so that renewals do
        #: not depend on later writes that only an isolated replica has. The holder's guarded writes try its
        #: server first, because that one most recently reached a quorum.
        self._renewer = session

        ttl_ms(ttl)  # Refuse an invalid value before anything is sent.
        self._holder_ttl = ttl
        #: The time to live of the last confirmed request. A waiter's is capped, so the first renewal as the
        #: holder raises it to the full value.
        self._ttl = min(ttl, _WAITER_TTL_MAX)
        self._wait = math.inf if wait is None else seconds("wait", wait, may_be_zero=True)
        self._on_lost = on_lost if on_lost is None else checked("on_lost", on_lost, Callable)  # type: ignore
        self._place = {"key": key, "holder": self.holder}
        self._process = process()

        #: When the last confirmed request was sent. The cluster starts the lease later than that.
        self._sent_at = -math.inf
        self._is_used = self._is_acquired = self._is_entered = self._is_lost = False
        #: How many requests to join the queue or to renew were sent, including retries.
        self._copies = 0
        #: The pause after the waiter's next failure.
        self._backoff = PAUSE

        #: Wakes the thread of the renewals after a release or a loss.
        self._has_ended = Flag()
        self._release: Job[None] | None = None

    @property
    def lost(self) -> bool:
        """Whether this object does not hold the lock: after a loss or a release, or in a forked child."""
        is_forked = self._process is not process()
        if self._is_acquired and (self._remaining() <= 0 or self._session.loss or is_forked):
            self._is_lost = True
        return self._is_lost or not self._is_acquired or self._release is not None

    def check(self) -> None:
        """Raises `LockLost` unless this object holds the lock."""
        if self.lost:
            raise self._loss()

    async def release(self) -> None:
        """Frees the lock. Raises `LockLost` if the lease was lost before, or `ReleaseUnconfirmed`."""
        if not self._is_acquired or self._process is not process():
            raise self._loss()

        # Unlock in the background, so that a cancelled or interrupted caller still frees the lock.
        with self._process.mutex:
            was_lost = self.lost
            self._release = self._release or Job(lambda: self._unlock(was_lost))

        self._end_renewals()
        self._release.start()
        await self._release.result(self._transport())

    def __await__(self) -> Generator[Any, None, Self]:
        return self._acquire().__await__()

    async def __aenter__(self) -> Self:
        if not self._is_used:
            await self._acquire()
        elif self._is_entered and not self.lost:
            raise RuntimeError(f"the lock {self.key!r} is not reentrant: enter it only once")
        else:
            self.check()

        self._is_entered = True
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        try:
            await self.release()
        except Error:
            if kind is None:
                raise

    async def _write(
        self, changes: list[Any], conditions: Sequence[Any] = (), context: str = UNSET, is_batch: bool = False
    ) -> Receipt:
        body = to_json(operation(changes, [{"holder": self._place}, *conditions], context, is_batch))
        self.check()

        requests = Requests(self._session, self._transport(), ORDERED)
        try:
            return await Update(requests, body).apply(first=self._renewer.choose_server())
        except Declined:
            # If we still hold the lock, the cause is a condition of the caller, or another kind of value.
            if (await self._queue(requests))[:1] == [self.holder]:
                raise

            self._is_lost = True
            self._end_renewals()
            raise self._loss() from None

    async def _acquire(self) -> Self:
        if self._is_used or self._process is not process():
            raise self._loss()
        self._is_used = True

        requests = Requests(self._session, self._transport(), LOCK_QUEUES)
        try:
            await self._wait_for_turn(requests, monotonic() + self._wait)

            self._renewer = self._session.fork()
            self._is_acquired = True
            # Renew in a thread even under asyncio, because a holder that computes blocks its event loop.
            self._process.start_thread(self._hold)
        except GeneratorExit:
            raise  # The garbage collector ends an abandoned task, perhaps while Python exits.
        except BaseException as error:
            self._is_acquired = False
            self._end_renewals()

            # Leave the queue in the background. If that fails, the place expires by itself. We wait for the
            # result only after `LockHeld`, which shows that the cluster is answering.
            leaving = Job(lambda: self._leave(sockets(), _WAITER_TTL_MAX))
            leaving.start()
            if isinstance(error, LockHeld):
                await requests.transport.wait(leaving.done)
            raise
        return self

    async def _wait_for_turn(self, requests: Requests, end: float) -> None:
        while True:
            try:
                if await self._join_and_wait(requests, end):
                    return
                reason = "the lease ended before the reply"
            except Error as error:
                is_unreachable = error.code == "no_answer" and not error.may_take_effect
                if is_unreachable or error.code not in TRANSIENT | {"declined"}:
                    raise
                if isinstance(error, Declined) and monotonic() >= end:
                    raise LockHeld("lock_held", f"the queue of the lock {self.key!r} is full") from None
                reason = str(error)

            if monotonic() >= end:
                raise Unavailable("no_quorum", f"no quorum confirmed the lock {self.key!r}: {reason}")

            await requests.sleep(min(self._backoff, end - monotonic()))
            self._backoff = min(2 * self._backoff, _BACKOFF_MAX)

    async def _join_and_wait(self, requests: Requests, end: float) -> bool:
        """Returns `True` when this object is first in the queue, and `False` if it has lost its place.

        `end` shortens no request, so a caller that does not wait still gets a free lock from slow servers.
        """
        renew_at = -math.inf
        has_refreshed = False

        with closing(_QueueWatch(requests, self.key)) as watch:
            while True:
                if (now := monotonic()) >= renew_at:
                    joined = await self._lock(requests, None, self._ttl)
                    fence: Any = joined.outcome["lock"]["fence"] if joined.outcome else joined.position
                    self.fence = int(fence)
                    self._sent_at, renew_at = now, now + self._ttl / 3

                # Read the queue, because an event of the watch can be older than our last renewal.
                queue = await self._queue(requests)
                if queue and queue[0] != self.holder and monotonic() >= end:
                    raise LockHeld("lock_held", f"{queue[0]} holds the lock {self.key!r}: wait longer")

                is_free = not queue or queue[0] == self.holder
                if is_free and self._remaining() < self._ttl / 2 and not has_refreshed:
                    # The confirmation was late, so the lease has ended, or could before its first renewal.
                    has_refreshed = True
                    continue
                if self.holder not in queue or self._remaining() <= 0:
                    return False
                self._backoff = PAUSE

                if queue[0] == self.holder:
                    is_certain = bool(joined.outcome) or self._copies == 1
                    return is_certain or await self._confirm_fence(requests)

                await watch.wait(queue.index(self.holder), min(renew_at, end))

    async def _confirm_fence(self, requests: Requests) -> bool:
        """Verifies a fencing token that was taken from an update's position, and leaves the queue if it is
        wrong.

        The right token is the position of the update that joined the queue. The reply to a renewal normally
        names it in its outcome, but a gateway omits the outcome while the replicas have an incompatible
        version of the store. The renewal's own position must not be used, because it exceeds the fencing
        tokens of the waiters behind this one.
        """
        sent_at = monotonic()
        try:
            await self._lock(requests, str(self.fence), self._ttl)
        except Declined:
            with suppress(Declined):
                await self._leave(requests.transport, math.inf)
            return False

        self._sent_at = sent_at
        return self._remaining() > 0

    def _hold(self) -> None:
        """Renews the lease until it or the holder's session is lost, and then reports the loss."""
        self._session.on_loss.add(self._end_renewals)
        finish(self._keep_renewing())
        self._session.on_loss.discard(self._end_renewals)

        if self._on_lost and self._is_acquired and not self._release:
            self._on_lost()

    def _end_renewals(self) -> None:
        if self._process is process():
            self._has_ended.set()

    async def _keep_renewing(self) -> None:
        while not self.lost:
            if self._ttl == self._holder_ttl:
                await sockets().wait(self._has_ended, self._remaining() - self._ttl * 2 / 3)
            if self.lost:
                break

            sent_at = monotonic()
            try:
                if await self._renew() and not self.lost:
                    self._sent_at, self._ttl = sent_at, self._holder_ttl
            except Error as error:
                if error.code == "declined":
                    self._is_lost = True
                await sockets().wait(self._has_ended, min(PAUSE, self._remaining()))

    async def _renew(self) -> Receipt | None:
        """Renews the lease once. Returns `None` if the lock has ended meanwhile.

        If a server takes more than its share of the time, the next one gets a renewal too, and the first
        result counts. A failover would start again each time, and so never finish if all servers are slow.
        A renewal that arrives late does no harm, because it needs the holder's fencing token.
        """
        servers, server = self._renewer.servers, self._renewer.choose_server()
        share = min(self._remaining(), self._renewer.timeout) / len(servers.all)
        fence, ttl = str(self.fence), self._holder_ttl
        renewals: dict[Job[Receipt], Requests] = {}
        is_over = Flag()

        self._has_ended.wakers.append(is_over.set)
        try:
            while not (is_over.is_set or self.lost):
                requests = Requests(self._renewer, sockets(), RENEWALS)
                requests.divides_timeout = False
                job = Job(partial(self._lock, requests, fence, ttl, self._remaining(), server))
                job.done.wakers.append(is_over.set)
                renewals[job] = requests
                job.start()

                is_last = len(renewals) == len(servers.all)
                patience = min(share + server.allowance, self._remaining() / 2)
                await sockets().wait(is_over, math.inf if is_last else patience)
                server = servers.after(server)
        finally:
            self._has_ended.wakers.remove(is_over.set)
            finished = [job for job in renewals if job.done.is_set]
            for requests in renewals.values():
                requests.until = -math.inf

        return await finished[0].result(sockets()) if finished else None

    async def _unlock(self, was_lost: bool) -> None:
        was_lost |= self._session.loss is not None
        try:
            # Unlock in the holder's session, so that the next holder sees this one's writes.
            await self._leave(sockets(), max(self._holder_ttl, _RELEASE_TIMEOUT_MIN))
        except Error as error:
            if not was_lost and not isinstance(error, Declined):
                message = f"the release of the lock {self.key!r} is not confirmed, so the next holder"
                message += f" can miss the writes that were not guarded: {error}"
                raise ReleaseUnconfirmed("release_unconfirmed", message, error.status, True) from None
            was_lost = True

        if was_lost:
            raise self._loss()

    async def _lock(
        self,
        requests: Requests,
        fence: str | None,
        ttl: float,
        timeout: float = math.inf,
        first: Server | None = None,
    ) -> Receipt:
        """Joins the queue or renews a waiter's place. With a `fence`, it renews the holder's lease."""
        body = to_json({"lock": {**self._place, "ttl_ms": ttl_ms(ttl), "fence": fence}})
        update = Update(requests, body, is_idempotent=True)
        try:
            return await update.apply(timeout, first)
        finally:
            self._copies += update.copies

    async def _leave(self, transport: Transport, timeout: float) -> Receipt:
        requests = Requests(self._session.latest(), transport, LOCK_QUEUES)
        update = Update(requests, to_json({"unlock": self._place}))
        return await update.apply(timeout, first=self._renewer.choose_server(), may_end=False)

    async def _queue(self, requests: Requests) -> list[Any]:
        reply = await requests.query(to_json({"lookup": self.key}))
        return decode_values(reply["answer"]["values"])

    def _remaining(self) -> float:
        return self._sent_at + self._ttl - monotonic()

    def _loss(self) -> LockLost:
        causes = "its lease or session is lost, it was released, or this process is a fork. Call `lock` again"
        return LockLost("lock_lost", f"this object does not hold the lock {self.key!r}: {causes}")


class _QueueWatch:
    """Tells a waiter when it should read its queue again."""

    def __init__(self, requests: Requests, key: str) -> None:
        self._requests = Requests(requests.session, requests.transport, LOCK_QUEUES)
        self._key = key
        self._slots = requests.transport.slots("watches of queues", _WATCHERS_MAX)
        self._follower: Follower | None = None

    async def wait(self, place: int, until: float) -> None:
        self._requests.until = until
        try:
            if place <= _WATCHED_PLACES and self._slots.try_acquire(self):
                await self._watch()
            else:
                await self._requests.sleep(PAUSE * (1 + place / _WATCHED_PLACES))
        except Cancelled:
            self.close()

    def close(self) -> None:
        if self._follower:
            self._follower.disconnect()
            self._follower = None
        self._slots.release(self)

    async def _watch(self) -> None:
        self._follower = self._follower or Follower(self._requests, {"key": self._key})
        try:
            await self._follower.next()
        except Error:
            await self._requests.sleep(math.inf)  # The next renewal reports a lasting problem.
