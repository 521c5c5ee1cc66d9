"""Reads keys, elements and parts in pages. `_client` sends the queries, and `_blocking` has `Pages`."""

from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Generic, Self, TypeVar

from ._process import process
from ._session import Session
from ._types import Item, Part, checked, decode_item, decode_part, decode_values

T = TypeVar("T")

#: The greatest `limit` that a server takes. No page is that long, so a greater one means the same.
_PAGE_LIMIT_MAX = 2**32 - 1


@dataclass(frozen=True)
class Page(Generic[T]):
    """The decoded answer to one query."""

    values: list[T]
    #: How much of the limit this page has used.
    count: int
    #: The `after` of the next page, or `None` if this is the last one.
    next: Any


@dataclass(frozen=True)
class PagedQuery:
    """A query of the store whose answer can continue on further pages."""

    kind: str
    selection: dict[str, str]
    limit: int | None = None
    after: Any = None
    backward: bool = False

    def __post_init__(self) -> None:
        checked("backward", self.backward, bool)
        # An empty page could not tell where to continue.
        if self.limit is not None and checked("limit", self.limit, int) < 1:
            raise ValueError(f"`limit` must be at least 1, not {self.limit}")

    def to_query(self) -> Any:
        limit = None if self.limit is None else min(self.limit, _PAGE_LIMIT_MAX)
        bounds = {"after": self.after, "limit": limit}
        page = self.selection | {name: bound for name, bound in bounds.items() if bound is not None}
        return {"backward": {self.kind: page}} if self.backward else {self.kind: page}

    def next_page(self, page: Page[Any]) -> Self | None:
        """Returns the query that follows this page, unless that has reached the end or the limit."""
        limit = None if self.limit is None else self.limit - page.count
        if page.next is None or limit == 0:
            return None
        return type(self)(self.kind, self.selection, limit, page.next, self.backward)


class AsyncPages(Generic[T]):
    """An iterator that asks for one page after the other. Each page can come from a later state.

    After an error or a cancellation, the next call asks for the same page again.
    """

    # This is no generator, because an exception would finish one, and the rest would look like the end.

    def __init__(
        self,
        session: Callable[[], Session],
        ask: Callable[[Any], Awaitable[Any]],
        query: PagedQuery,
        decode: Callable[[Any], Page[T]],
    ) -> None:
        self._current_session = session
        self._ask = ask
        self._decode = decode
        #: The session of the first request. Its successor could continue in older data.
        self._session: Session | None = None

        #: The query for the next page, or `None` after the last one.
        self._query: PagedQuery | None = query
        self._values: deque[T] = deque()
        self._after: str | None = None
        self._has_ended = self._is_abandoned = False

    @property
    def after(self) -> str | None:
        """The `after` with which another call continues where `limit` has ended this one.

        It is `None` if nothing follows. Raises `RuntimeError` unless the iteration has ended.
        """
        if not self._has_ended:
            raise RuntimeError("`after` is known only when the iteration has ended: end it with `limit`")
        return self._after

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        if self._is_abandoned:
            raise RuntimeError("`aclose` has abandoned this read before its end: begin another one")

        while not self._values:
            if not (query := self._query):
                self._has_ended = True
                raise StopAsyncIteration
            await self._read(query)
        return self._values.popleft()

    async def aclose(self) -> None:
        """Abandons the iteration. If it has not ended, a further loop raises `RuntimeError`."""
        self._is_abandoned = not self._has_ended

    async def _read(self, query: PagedQuery) -> None:
        self._session = self._session or self._current_session()
        self._session.check()
        page = self._decode(await self._ask(query.to_query()))

        following = query.next_page(page)
        with process().mutex:
            # A concurrent caller may have got the same page first.
            if self._query is query:
                self._values, self._query, self._after = deque(page.values), following, page.next


def page_of_keys(answer: Any) -> Page[str]:
    return Page(answer["keys"], len(answer["keys"]), answer["next"])


def page_of_items(answer: Any) -> Page[Item]:
    return Page(list(map(decode_item, answer["items"])), len(answer["items"]), answer["next"])


def page_of_entries(answer: Any) -> Page[tuple[str, list[Any]]]:
    page = page_of_items(answer)
    return Page([(item.key, item.values) for item in page.values], page.count, page.next)


def page_of_elements(answer: Any, backward: bool) -> Page[Any]:
    values = answer["elements"]["values"]
    if backward:
        values = [piece for value in values for piece in _in_order(value)]

    values = decode_values(values)
    count = sum(len(value) if isinstance(value, set | dict | list) else 1 for value in values)
    return Page(values, count, answer["elements"]["next"])


def _in_order(value: Any) -> list[Any]:
    """Gives each element of a set a piece of its own, because a `set` would lose their order."""
    return [{"set": [element]} for element in value["set"]] if "set" in value else [value]


def page_of_parts(answer: Any) -> Page[Part]:
    parts = list(map(decode_part, answer["parts"]["parts"]))
    return Page(parts, len(parts), answer["parts"]["next"])
