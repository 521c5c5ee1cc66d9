"""Reads keys, elements and parts in pages. `_client` sends the queries, and `_blocking` has `Pages`."""

from collections.abc import AsyncGenerator, Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Generic, Self, TypeVar, cast

from ._session import Session
from ._types import Item, Part, checked, decode_item, decode_part, decode_values

T = TypeVar("T")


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
        bounds = {"after": self.after, "limit": self.limit}
        page = self.selection | {name: bound for name, bound in bounds.items() if bound is not None}
        return {"backward": {self.kind: page}} if self.backward else {self.kind: page}

    def next_page(self, page: Page[Any]) -> Self | None:
        """Returns the query that follows this page, unless that has reached the end or the limit."""
        limit = None if self.limit is None else self.limit - page.count
        if page.next is None or limit == 0:
            return None
        return type(self)(self.kind, self.selection, limit, page.next, self.backward)


class AsyncPages(Generic[T]):
    """An iterator that asks for one page after the other. Each page can come from a later state."""

    def __init__(
        self,
        session: Callable[[], Session],
        ask: Callable[[Any], Awaitable[Any]],
        query: PagedQuery,
        decode: Callable[[Any], Page[T]],
    ) -> None:
        #: Gets the last page when the iteration ends. The generator has no reference to this object, because
        #: a cycle would leave an abandoned one to the garbage collector.
        self._last: list[Page[T]] = []
        self._values = _read(session, ask, query, decode, self._last.append)

    @property
    def after(self) -> str | None:
        """The `after` with which another call continues where `limit` has ended this one.

        It is `None` if nothing follows. Raises `RuntimeError` unless the iteration has ended.
        """
        if not self._last:
            raise RuntimeError("`after` is known only when the iteration has ended: end it with `limit`")
        return cast(str | None, self._last[0].next)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        return await anext(self._values)

    async def aclose(self) -> None:
        """Abandons the iteration."""
        await self._values.aclose()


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


async def _read(
    current_session: Callable[[], Session],
    ask: Callable[[Any], Awaitable[Any]],
    query: PagedQuery,
    decode: Callable[[Any], Page[T]],
    on_end: Callable[[Page[T]], None],
) -> AsyncGenerator[T, None]:
    session = current_session()
    while True:
        page = decode(await ask(query.to_query()))
        for value in page.values:
            yield value

        if not (following := query.next_page(page)):
            on_end(page)
            return
        session.check()
        query = following
