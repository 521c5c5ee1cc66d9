"""Sends the plain writes that a session begins in one turn of an event loop as one batch.

None of them has ended when another one begins, so they may take effect together. `_update` sends the batch.
"""

import asyncio
import copy
from dataclasses import dataclass
from typing import NamedTuple

from ._clock import monotonic
from ._errors import Error, SessionLost, Unavailable
from ._requests import Requests
from ._session import Session
from ._types import Receipt
from ._update import Update

#: The most bytes in the changes of a group. Each takes at least 14, so a group also stays below the store's
#: limit of 1,000 changes.
_BYTES_MAX = 12_000


class _Kind(NamedTuple):
    """The properties that all writes of a group have in common."""

    session: Session
    #: A write with a time to live would cost the others a round trip.
    may_be_checked: bool
    #: A server with a full disk takes a batch only if it consists of deletions.
    is_deletion: bool


class WriteGroups:
    """The groups of one event loop."""

    def __init__(self) -> None:
        #: The groups that further writes can join.
        self._open: dict[_Kind, _Group] = {}
        #: An event loop keeps no task alive.
        self._tasks: set[asyncio.Task[None]] = set()

    async def write(
        self, requests: Requests, change: bytes, *, may_be_checked: bool, is_deletion: bool
    ) -> Receipt:
        """Sends a `put`, `write` or `delete` in JSON, together with others if there are any."""
        began = monotonic()
        if 2 * len(change) < _BYTES_MAX:
            kind = _Kind(requests.session, may_be_checked, is_deletion)
            if receipt := await self._write_with_others(requests, kind, change):
                return receipt

        update = Update(requests, change, may_be_checked=may_be_checked)
        return await update.apply(began + requests.session.timeout - monotonic())

    async def _write_with_others(self, requests: Requests, kind: _Kind, change: bytes) -> Receipt | None:
        """Returns `None` if the write has had no effect, and must be sent alone."""
        group = self._open.get(kind)
        if group and group.size + len(change) < _BYTES_MAX:
            return await group.wait_for(group.add(change))

        group = self._open[kind] = _Group()
        write = group.add(change)
        try:
            await asyncio.sleep(0)  # The other tasks that are ready can now join.
        except asyncio.CancelledError:
            group.leave(write)
            self._close(requests, kind, group)
            raise

        return await group.wait_for(write) if self._close(requests, kind, group) else None

    def _close(self, requests: Requests, kind: _Kind, group: "_Group") -> bool:
        """Starts the batch of a group and returns `True`, unless nobody has joined its first write."""
        if self._open.get(kind) is group:
            del self._open[kind]

        if group.has_several:
            task = group.start(requests, kind)
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        return group.has_several


@dataclass(slots=True, eq=False)
class _Write:
    change: bytes
    #: Gets `None` if the write must be sent alone.
    result: asyncio.Future[Receipt | None]


class _Group:
    def __init__(self) -> None:
        #: The bytes of all changes that have joined, with their commas.
        self.size = 0
        #: Whether more than one write has joined.
        self.has_several = False
        self._began = monotonic()
        self._loop = asyncio.get_running_loop()
        #: The writes whose callers still wait, in the order of their calls.
        self._writes: dict[_Write, None] = {}
        self._task: asyncio.Task[None] | None = None

    def add(self, change: bytes) -> _Write:
        write = _Write(change, self._loop.create_future())
        self._writes[write] = None
        self.has_several = self.size > 0
        self.size += len(change) + 1
        return write

    async def wait_for(self, write: _Write) -> Receipt | None:
        try:
            return await write.result
        finally:
            self.leave(write)

    def leave(self, write: _Write) -> None:
        """Forgets a write whose call has ended. The last one ends the batch, which then serves nobody."""
        del self._writes[write]
        if self._task and not self._writes:
            self._task.cancel()

    def start(self, requests: Requests, kind: _Kind) -> asyncio.Task[None]:
        self._task = self._loop.create_task(self._send(requests, kind))
        self._task.add_done_callback(self._on_end)
        return self._task

    async def _send(self, requests: Requests, kind: _Kind) -> None:
        update = Update(requests, self._batch, may_be_checked=kind.may_be_checked)
        try:
            receipt = await update.apply(self._began + kind.session.timeout - monotonic())
        except Exception as error:
            self._fail(error)
            return

        for write in self._waiting():
            write.result.set_result(receipt)

    def _batch(self) -> bytes:
        """Returns the update for the callers that still wait."""
        if not (changes := [write.change for write in self._waiting()]):
            raise asyncio.CancelledError  # All have been cancelled, but have not left yet.
        return b'{"batch":{"conditions":[],"changes":[%b]}}' % b",".join(changes)

    def _fail(self, error: Exception) -> None:
        # A refusal may concern only one of the writes. The other errors concern the session or the servers.
        is_shared = not isinstance(error, Error) or isinstance(error, Unavailable | SessionLost)
        is_in_doubt = isinstance(error, Error) and error.may_take_effect

        for write in self._waiting():
            if is_shared or is_in_doubt:
                # Each caller adds its own traceback.
                write.result.set_exception(copy.copy(error) if isinstance(error, Error) else error)
            else:
                write.result.set_result(None)

    def _on_end(self, _: asyncio.Task[None]) -> None:
        """Leaves no caller waiting if somebody else has cancelled the task, as a program does at its end."""
        for write in self._waiting():
            write.result.cancel()

    def _waiting(self) -> list[_Write]:
        return [write for write in self._writes if not write.result.done()]
