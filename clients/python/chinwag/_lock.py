"""Locks. The values of a lock's key are its queue, and the first one names the holder."""

import asyncio
import math
import os
import socket
import threading
import uuid
from collections.abc import Callable, Generator
from concurrent.futures import Future
from contextlib import suppress
from time import monotonic
from typing import Any, Self

from ._errors import PASSING, Declined, Error, LockHeld, LockLost, ReleaseUnconfirmed, Unavailable
from ._loop import loop
from ._session import PAUSE, Session
from ._types import Receipt, checked, seconds, to_json, ttl_ms, values_of
from ._writes import UNSET, AsyncWrites, operation

#: Seconds that a request gets even if the wait or the lease ends earlier.
_ATTEMPT = 2.0

#: The longest time to live of a place in the queue, in seconds, because a dead waiter blocks all behind it.
_WAITER_TTL_MAX = 10.0


class AsyncLock(AsyncWrites):
    """A lock, which `await` or `async with` acquires once. Its lease is renewed until its release.

    Its writes are guarded: they take effect only while it is the holder, and otherwise raise `LockLost`.
    """

    def __init__(
        self, session: Session, key: str, ttl: float, wait: float | None, on_lost: Callable[[], object] | None
    ) -> None:
        self.key = checked("key", key, str)
        #: The text of this object in the queue.
        self.holder = f"{socket.gethostname()}:{os.getpid()}:{uuid.uuid4().hex}"
        #: The fencing number. It is greater than that of every earlier holder.
        self.fence = 0
        self._session = session
        #: The session of the renewals: a fork, so that they depend on no writes that only an isolated
        #: replica has. The holder's updates begin at its server, which had a majority last.
        self._renewer = session
        self._holder_ttl, self._holder_ttl_ms = ttl, ttl_ms(ttl)
        #: The time to live in the last confirmed request. The holder's first renewal raises it.
        self._ttl = min(ttl, _WAITER_TTL_MAX)
        self._wait = math.inf if wait is None else seconds("wait", wait, may_be_zero=True)
        self._on_lost = on_lost if on_lost is None else checked("on_lost", on_lost, Callable)  # type: ignore
        self._place = {"key": key, "holder": self.holder}
        self._loop = loop()
        #: When the last confirmed request was sent. The cluster starts the lease later than that.
        self._sent_at = -math.inf
        self._is_used = self._is_acquired = self._is_entered = self._is_lost = False
        #: How often a request to join or renew was sent.
        self._requests = 0
        self._renewal: Future[None] | None = None
        self._release: Future[None] | None = None

    @property
    def lost(self) -> bool:
        """Whether this object does not hold the lock: after a loss or a release, or in a forked child."""
        if self._is_acquired and (self._remaining() <= 0 or self._session.loss or self._loop is not loop()):
            self._is_lost = True
        return self._is_lost or not self._is_acquired or self._release is not None

    def check(self) -> None:
        """Raises `LockLost` unless this object holds the lock."""
        if self.lost:
            raise self._loss()

    async def release(self) -> None:
        """Frees the lock. Raises `LockLost` if the lease was lost before, or `ReleaseUnconfirmed`."""
        if not self._renewal or self._loop is not loop():
            raise self._loss()
        if not self._release:
            self._release = self._session.start(self._unlock(self.lost))
            self._renewal.cancel()
        await self._session.wait(self._release)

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
        self, changes: list[Any], conditions: list[Any] = [], context: str = UNSET, is_batch: bool = False
    ) -> Receipt:
        body = to_json(operation(changes, [{"holder": self._place}, *conditions], context, is_batch))
        self.check()
        try:
            return await self._session.run(self._session.update(body, near=self._renewer))
        except Declined:
            if conditions and (await self._session.run(self._queue()))[:1] == [self.holder]:
                raise
            self._is_lost = True
            raise self._loss() from None

    async def _acquire(self) -> Self:
        if self._is_used or self._loop is not loop():
            raise self._loss()
        self._is_used = True
        try:
            await self._session.run(self._wait_for_turn(monotonic() + self._wait))
        except BaseException as error:
            # If this fails, the place expires. Only a cluster that has just answered is worth waiting for.
            leaving = self._session.start(self._leave(_ATTEMPT))
            if isinstance(error, LockHeld):
                with suppress(Error):
                    await self._session.wait(leaving)
            raise
        # The first renewal can begin on the thread of the loop before `start` returns.
        self._is_acquired = True
        self._renewer = self._session.fork()
        self._renewal = self._renewer.start(self._hold())
        return self

    async def _wait_for_turn(self, end: float) -> None:
        while True:
            try:
                if await self._join_and_wait(end):
                    return
                reason = "the lease ended before the reply"
            except Error as error:
                is_unreachable = error.code == "no_answer" and not error.may_take_effect
                if is_unreachable or error.code not in PASSING | {"declined"}:
                    raise
                if isinstance(error, Declined) and monotonic() >= end:
                    raise LockHeld("lock_held", f"the queue of the lock {self.key!r} is full") from None
                reason = str(error)
            if monotonic() >= end:
                raise Unavailable("no_majority", f"no majority confirmed the lock {self.key!r}: {reason}")
            await asyncio.sleep(PAUSE)

    async def _join_and_wait(self, end: float) -> bool:
        """Returns `True` when this object is first in the queue, and `False` if it has lost its place."""
        has_changed = asyncio.Event()

        async def watch() -> None:
            with suppress(Error):  # The next renewal reports it.
                async for _ in self._session.follow({"key": self.key}, None):
                    has_changed.set()

        watcher = None
        renew_at = -math.inf
        has_refreshed = False
        self._session.on_loss.add(has_changed.set)
        try:
            while True:
                timeout = max(min(end - monotonic(), self._ttl), _ATTEMPT)
                if (now := monotonic()) >= renew_at:
                    joined = await self._lock(None, timeout)
                    fence: Any = joined.outcome["lock"]["fence"] if joined.outcome else joined.position
                    self.fence = int(fence)
                    self._sent_at, renew_at = now, now + self._ttl / 3
                # An event can be older than the last renewal, so only a read decides.
                has_changed.clear()
                queue = await self._queue(timeout)
                if self.holder not in queue or self._remaining() <= 0:
                    return False
                if queue[0] == self.holder:
                    if self._remaining() >= self._ttl / 2 or has_refreshed:
                        is_certain = bool(joined.outcome) or self._requests == 1
                        return is_certain or await self._confirm_fence(timeout)
                    # The confirmation was late, so the lease could end before its first renewal.
                    has_refreshed = True
                    continue
                if monotonic() >= end:
                    raise LockHeld("lock_held", f"{queue[0]} holds the lock {self.key!r}: wait longer")
                watcher = watcher or asyncio.create_task(watch())
                with suppress(TimeoutError):
                    async with asyncio.timeout(min(renew_at, end) - monotonic()):
                        await has_changed.wait()
        finally:
            self._session.on_loss.discard(has_changed.set)
            if watcher:
                watcher.cancel()

    async def _confirm_fence(self, timeout: float) -> bool:
        """Checks a fencing number that is the position of a request, and leaves the queue if it is wrong.

        Only the request that has joined has the right position. A server of an older version also omits the
        outcome of a renewal, whose position exceeds the numbers of the waiters behind this one.
        """
        sent_at = monotonic()
        try:
            await self._lock(str(self.fence), timeout)
        except Declined:
            with suppress(Declined):
                await self._leave(timeout)
            return False
        self._sent_at = sent_at
        return self._remaining() > 0

    async def _hold(self) -> None:
        """Renews the lease until it or the holder's session is lost, and then reports the loss."""
        renewals = asyncio.create_task(self._renew())
        self._session.on_loss.add(renewals.cancel)
        try:
            await asyncio.wait([renewals])
        finally:
            self._session.on_loss.discard(renewals.cancel)
            renewals.cancel()
        if self._on_lost and not self._release:
            threading.Thread(target=self._on_lost, name=f"loss of {self.key}", daemon=True).start()

    async def _renew(self) -> None:
        while not self.lost:
            if self._ttl == self._holder_ttl:
                await asyncio.sleep(self._remaining() - self._ttl * 2 / 3)
            if self.lost:
                break
            sent_at = monotonic()
            try:
                await self._lock(str(self.fence), self._remaining())
                if not self.lost:
                    self._sent_at, self._ttl = sent_at, self._holder_ttl
            except Error as error:
                self._is_lost |= error.code == "declined"
                await asyncio.sleep(min(PAUSE, self._remaining()))

    async def _unlock(self, was_lost: bool) -> None:
        was_lost |= self._session.loss is not None
        try:
            # In the holder's session, so that the next holder sees the writes of this one.
            await self._leave(max(self._remaining(), _ATTEMPT))
        except Error as error:
            if not was_lost and not isinstance(error, Declined):
                message = f"the release of the lock {self.key!r} is not confirmed, so the next holder"
                message += f" can miss the writes that were not guarded: {error}"
                raise ReleaseUnconfirmed("release_unconfirmed", message, error.status, True) from None
            was_lost = True
        if was_lost:
            raise self._loss()

    async def _lock(self, fence: str | None, timeout: float) -> Receipt:
        """Joins the queue or renews a waiter's place. With a `fence`, it renews the holder's lease."""
        lasts_ms = ttl_ms(self._ttl) if fence is None else self._holder_ttl_ms
        body = to_json({"lock": {**self._place, "ttl_ms": lasts_ms, "fence": fence}})
        return await self._renewer.update(body, timeout, is_idempotent=True, on_send=self._count_request)

    def _count_request(self) -> None:
        self._requests += 1

    async def _leave(self, timeout: float) -> Receipt:
        body = to_json({"unlock": self._place})
        return await self._session.latest().update(body, timeout, near=self._renewer, may_end=False)

    async def _queue(self, timeout: float = math.inf) -> list[Any]:
        reply = await self._session.query(to_json({"lookup": self.key}), timeout=timeout)
        return values_of(reply["answer"]["values"])

    def _remaining(self) -> float:
        return self._sent_at + self._ttl - monotonic()

    def _loss(self) -> LockLost:
        causes = "its lease or session is lost, it was released, or this process is a fork. Call `lock` again"
        return LockLost("lock_lost", f"this object does not hold the lock {self.key!r}: {causes}")
