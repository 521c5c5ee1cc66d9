"""Streams of events, for `for` and `async for`. `_follower` keeps their connections."""

import asyncio
import math
from collections import deque
from collections.abc import Callable, Iterator
from types import MappingProxyType
from typing import Any, Generic, Self, TypeVar, cast

from ._clock import monotonic
from ._errors import Error
from ._follower import Follower
from ._pages import page_of_elements
from ._process import process
from ._requests import Cancelled, Requests
from ._session import Session
from ._sockets import sockets
from ._transport import Timer, Transport, finish
from ._types import Changed, ElementsChanged, ElementsEvent, Event, Item, checked, copy_values, decode_item

E = TypeVar("E")

#: Seconds between the events `reloading` of one load. Constant writes can keep a load from ending, and the
#: silence would look like "no change".
_REPORT_INTERVAL = 5.0

#: Seconds after a cancelled call for which the connection stays open, in case the caller only polls.
_LINGER_TIME = 2.0


class _Stream(Generic[E]):
    """The iteration that watches and subscriptions share. Subclasses turn notifications into events."""

    def __init__(
        self,
        session: Session,
        selection: dict[str, str],
        since: str | None,
        on_isolated: Callable[[bool], object] | None,
    ) -> None:
        self._session = session
        self._selection = selection
        #: The cursor after the events that were delivered, or are in `_ready`.
        self._since = since

        if on_isolated is not None:
            checked("on_isolated", on_isolated, Callable)  # type: ignore[arg-type]
        self._on_isolated = on_isolated

        self._ready: deque[E] = deque()
        self._is_closed = False
        self._error: Error | None = None

        self._requests = Requests(session, sockets())
        self._follower = Follower(self._requests, selection, since)
        #: The transport of the call that is currently reading, if there is one.
        self._reader: Transport | None = None
        #: The task that reads for `async for`. It survives a cancelled call, so that polling with a timeout
        #: keeps the connection open.
        self._task: asyncio.Task[None] | None = None
        #: Frees the connection if no call follows a cancelled one.
        self._linger: Timer | None = None

    def close(self) -> None:
        """Ends the iteration and the connection. Any thread can call this."""
        with process().mutex:
            self._is_closed = True
            self._requests.until = -math.inf
            if not self._reader:
                self._follower.disconnect()

    async def aclose(self) -> None:
        """Ends the iteration and the connection, like `close`."""
        self.close()
        self._cancel_task()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> E:
        while self._must_read():
            finish(self._read(sockets()))
        if self._is_closed:
            raise StopIteration
        return self._deliver()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> E:
        from ._aiohttp import loop_transport

        while self._must_read():
            if not self._task or self._task.done() or self._task.get_loop() is not asyncio.get_running_loop():
                self._task = asyncio.create_task(self._read(loop_transport()))

            task = self._task
            if self._linger:
                self._linger.cancel()
                self._linger = None

            try:
                await asyncio.wait([task])
            except asyncio.CancelledError:
                self._linger = self._linger or loop_transport().call_later(_LINGER_TIME, self._suspend)
                raise

            if not task.cancelled():
                task.result()

        if self._is_closed:
            raise StopAsyncIteration
        return self._deliver()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def _cancel_task(self) -> None:
        if self._task and self._task.get_loop() is asyncio.get_running_loop():
            self._task.cancel()

    def _suspend(self) -> None:
        """Frees the connection of a reader that has gone. One that returns resumes from the cursor."""
        self._linger = None
        self._cancel_task()

        with process().mutex:
            # A load has no cursor yet, and would start over for a caller that polls rarely.
            if not self._reader and self._since:
                self._follower.disconnect()

    def _must_read(self) -> bool:
        if self._is_closed:
            return False

        if self._session.loss and not self._reader:
            self._follower.disconnect()
        self._session.check()
        if self._error:
            raise self._error
        return not self._ready

    def _deliver(self) -> E:
        event = self._ready.popleft()
        kind = cast(Any, event).get("kind")
        if self._on_isolated and kind in ("disconnected", "connected"):
            self._on_isolated(kind == "disconnected")
        return event

    async def _read(self, transport: Transport) -> None:
        """Waits for the next notification or change of connectivity, and queues its events in `_ready`."""
        with process().mutex:
            if self._reader and self._reader.process is process():
                raise RuntimeError("another thread already waits for this watch: give each one its own")
            self._reader = transport

        is_intact = False
        try:
            if self._requests.transport is not transport:  # After a fork, or in another event loop.
                self._follower.disconnect()
                self._requests.transport = transport

            for news in await self._follower.next():
                self._ready.extend(self._events(news) if "cursor" in news else [news])
            self._since, is_intact = self._follower.since, True
        except Cancelled:
            pass
        except Error as error:
            self._error = error
        finally:
            with process().mutex:
                self._reader = None
                # After Ctrl-C, a notification may be half read, so reconnect from the last cursor.
                if self._is_closed or not is_intact:
                    self._follower.disconnect()
                    self._follower.since = self._since

    def _events(self, notification: Any) -> Iterator[E]:
        yield notification


class Subscription(_Stream[dict[str, Any]]):
    """Yields the notifications of a query as JSON, and the events `disconnected` and `connected`.

    A notification of the kind `progress` only advances the cursor, and its `answer` is `None`.
    """


class ElementsWatch(_Stream[ElementsEvent]):
    """Yields one page of a key's elements now, and whenever the page or the number of elements changes."""

    _previous: ElementsChanged | None = None

    def __init__(
        self, session: Session, query: str, backward: bool, on_isolated: Callable[[bool], object] | None
    ) -> None:
        super().__init__(session, {"query": query}, None, on_isolated)
        self._backward = backward

    def _events(self, notification: Any) -> Iterator[ElementsEvent]:
        if (answer := notification["answer"]) is None:  # `progress` only advances the cursor.
            return

        page, length = page_of_elements(answer, self._backward), int(answer["elements"]["total"])
        event = ElementsChanged(kind="changed", values=page.values, length=length, after=page.next)
        if event != self._previous:
            self._previous = event
            yield event | {"values": copy_values(page.values)}


class Watch(_Stream[Event]):
    """Keeps a copy of some keys while you iterate over it, and yields each difference."""

    def __init__(
        self, session: Session, selection: dict[str, str], on_isolated: Callable[[bool], object] | None
    ) -> None:
        super().__init__(session, selection, None, on_isolated)
        self._items: dict[str, Item] = {}
        #: The changes in the pages received so far. They are applied only with the last page, because a later
        #: page can bring back a key that an earlier one has cleared.
        self._staged: dict[str, Item | None] = {}
        self._is_loading = True
        #: The time from which a further page causes `reloading`. `None` before the first page.
        self._report_at: float | None = None
        #: The local copy of the watched keys. A batch or a load is applied to it as a whole, before the first
        #: of its events is yielded. Other threads must iterate over `items.copy()`, because it changes.
        self.items = MappingProxyType(self._items)

    def _events(self, page: Any) -> Iterator[Event]:
        if "answer" in page:  # A watch of single keys gets all of them each time.
            if page["answer"] is None:  # Nothing has changed, and `progress` only advances the cursor.
                return
            page = {**page, **page["answer"], "cleared": [""], "absent": []}
        elif self._selection["prefix"].startswith(tuple(page["cleared"])):
            self._is_loading = True
            self._report_at = monotonic() + _REPORT_INTERVAL if self._report_at is None else -math.inf
        self._stage(page)

        # Only the last page has a cursor. It may never come, so the caller must not rely on the old copy.
        if page["cursor"] is not None:
            yield from self._commit()
        elif self._report_at is not None and monotonic() >= self._report_at:
            self._report_at = monotonic() + _REPORT_INTERVAL
            yield {"kind": "reloading"}

    def _stage(self, page: Any) -> None:
        removed = page["absent"]
        if cleared := tuple(page["cleared"]):
            removed = [key for key in [*self._items, *self._staged] if key.startswith(cleared)] + removed

        for key in removed:
            if key in self._items:
                self._staged[key] = None
            else:  # Otherwise a load that never ends would collect all keys that have ever existed.
                self._staged.pop(key, None)
        self._staged |= {item["key"]: decode_item(item) for item in page["items"]}

    def _commit(self) -> Iterator[Event]:
        staged, self._staged = self._staged, {}
        for key, item in staged.items():
            if item is None:
                if self._items.pop(key, None):
                    yield {"kind": "absent", "key": key}
            elif item != self._items.get(key):
                self._items[key] = item
                values = copy_values(item.values)
                yield Changed(kind="changed", key=key, values=values, version=item.version, ttl=item.ttl)

        if self._is_loading:
            self._is_loading = False
            yield {"kind": "complete"}
