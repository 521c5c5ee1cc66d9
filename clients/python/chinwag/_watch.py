"""Streams of events, for `for` and `async for`. `Session.follow` keeps their connections."""

from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator
from concurrent.futures import CancelledError, Future
from copy import deepcopy
from types import MappingProxyType
from typing import Any, Generic, Self, TypeVar, cast

from ._loop import Loop, finish, loop, result
from ._session import Session
from ._types import Changed, Event, Item, checked, item_of

E = TypeVar("E")


class _Stream(Generic[E]):
    def __init__(
        self,
        session: Session,
        selection: dict[str, str],
        since: str | None,
        on_isolated: Callable[[bool], object] | None,
    ) -> None:
        self._session = session
        self._selection = selection
        self._since = since
        if on_isolated is not None:
            checked("on_isolated", on_isolated, Callable)  # type: ignore[arg-type]
        self._on_isolated = on_isolated
        self._ready: deque[E] = deque()
        self._is_closed = False
        self._loop: Loop | None = None
        self._source: AsyncGenerator[Any, None] | None = None
        #: Outlasts an interrupted call, so that no event is lost.
        self._next: Future[Any] | None = None

    def close(self) -> None:
        """Ends the iteration and the connection. Any thread can call this."""
        self._is_closed = True
        self._source = None  # The loop closes a generator without references.
        if (pending := self._next) and self._loop is loop():
            pending.cancel()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> E:
        if (event := finish(self._take(is_blocking=True))) is None:
            raise StopIteration
        return event

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> E:
        if (event := await self._take(is_blocking=False)) is None:
            raise StopAsyncIteration
        return event

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def _take(self, is_blocking: bool) -> E | None:
        if self._session.loss and not self._is_closed:
            self._source = None
            self._session.check()
        while not self._ready and not self._is_closed:
            if self._loop is not loop():  # At first, and after a fork.
                self._loop, self._next = loop(), None
                self._source = self._session.follow(self._selection, self._since)
            self._next = self._next or self._session.start(pull(self._source))
            if self._is_closed:
                self.close()  # Another thread has closed the stream before `_next` was set.
            try:
                data = await result(self._next, is_blocking)
            except CancelledError:
                break
            self._next = None
            if data is None:
                break
            if "position" in data:
                self._since = data["position"]
                self._ready.extend(self._events(data))
            else:
                self._ready.append(data)
                if self._on_isolated:
                    self._on_isolated(data["kind"] == "disconnected")
        return None if self._is_closed else self._ready.popleft()

    def _events(self, notification: Any) -> Iterator[E]:
        yield notification


class Subscription(_Stream[dict[str, Any]]):
    """Yields the notifications of a query as JSON, and the events `disconnected` and `connected`."""


class Watch(_Stream[Event]):
    """Keeps a copy of some keys while you iterate over it, and yields each difference."""

    def __init__(
        self, session: Session, selection: dict[str, str], on_isolated: Callable[[bool], object] | None
    ) -> None:
        super().__init__(session, selection, None, on_isolated)
        self._items: dict[str, Item] = {}
        #: The changes of the pages so far. They wait for the last page, because a cleared key can return.
        self._staged: dict[str, Item | None] = {}
        self._is_loading = True
        #: The copy. It takes in all keys of a batch or a load before the first of their events. Other threads
        #: must iterate over `items.copy()`, because it changes.
        self.items = MappingProxyType(self._items)

    def _events(self, page: Any) -> Iterator[Event]:
        if "answer" in page:  # A watch of single keys gets all of them each time.
            page = {**page, **page["answer"], "cleared": [""], "absent": []}
        elif self._selection["prefix"].startswith(tuple(page["cleared"])):
            self._is_loading = True
        if cleared := tuple(page["cleared"]):
            self._staged |= {key: None for key in [*self._items, *self._staged] if key.startswith(cleared)}
        self._staged |= dict.fromkeys(page["absent"])
        self._staged |= {item["key"]: item_of(item) for item in page["items"]}
        if page["position"] is None:
            return
        staged, self._staged = self._staged, {}
        for key, item in staged.items():
            if item is None:
                if self._items.pop(key, None):
                    yield {"kind": "absent", "key": key}
            elif item != self._items.get(key):
                self._items[key] = item
                yield cast(Changed, {"kind": "changed", **deepcopy(vars(item))})
        if self._is_loading:
            self._is_loading = False
            yield {"kind": "complete"}


async def pull(source: AsyncGenerator[E, None] | None) -> E | None:
    """Returns the next element of a generator that runs in the thread of the loop, or `None` at its end."""
    return await anext(source, None) if source else None
