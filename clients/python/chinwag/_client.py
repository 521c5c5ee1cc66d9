"""The public methods of a client. `_blocking` wraps them for threads, and `_requests` does the sending."""

import os
import random
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Self, TypeVar

from ._clock import monotonic
from ._errors import Declined, Error
from ._lock import AsyncLock
from ._pages import (
    AsyncPages,
    Page,
    PagedQuery,
    page_of_elements,
    page_of_entries,
    page_of_items,
    page_of_keys,
    page_of_parts,
)
from ._raw_values import LARGE, raw_write
from ._requests import PAUSE, Requests
from ._servers import CALLS, ORDERED, Pool, Servers
from ._session import Session
from ._transport import Transport
from ._types import (
    Entry,
    Item,
    Part,
    Receipt,
    Replica,
    TooLarge,
    checked,
    decode_item,
    decode_value,
    decode_values,
    list_of,
    shallow_copy,
    text_to_json,
    texts,
    to_json,
)
from ._update import Update
from ._watch import ElementsWatch, Subscription, Watch
from ._writes import UNSET, AsyncWrites, has_ttl, operation, removals_of

T = TypeVar("T")
V = TypeVar("V", bound=str | bytes)

#: The most changes that the store takes in one batch.
_BATCH_CHANGES_MAX = 1_000

#: The characters of all keys in a batch of removals, each of which repeats the key. They fit any request.
_BATCH_KEYS_LENGTH_MAX = 128 << 10

#: The changes that can share a batch. Each replaces a whole key, so none can make another one invalid.
_GROUPED = ("put", "write", "delete")


class AsyncClient(AsyncWrites):
    """A session: at every replica, it reads its own writes and never goes back in time.

    Tasks and threads can share a client, and their requests do not wait for each other. After a fork, each
    process continues the session on its own. All times are in seconds.

    Small calls of `put` and `delete` without a condition or context become one batch if tasks begin them
    together. They then have the same `Receipt`.
    """

    def __init__(
        self,
        urls: str | Iterable[str],
        *,
        token: str | None = None,
        session: str | None = None,
        timeout: float = 30.0,
        ca: str | os.PathLike[str] | None = None,
        service_version: int | None = None,
    ) -> None:
        """Uses the first of these servers that can serve the session.

        `token` is the access token, if the server requires one. `session` continues another session:
        see `with_session`. After `timeout`, a request fails. `ca` names a file with the
        certificates that the client trusts in place of those of the system. Every service but the store
        needs `service_version`: the `Service::VERSION` for which this program was written.
        """
        self._last_session = Session(Servers(urls, token, ca, service_version), session, timeout)
        self._transport = self._choose_transport()

    @staticmethod
    def _choose_transport() -> Callable[[], Transport]:
        from ._aiohttp import loop_transport

        return loop_transport

    def _requests(self, pool: Pool = CALLS) -> Requests:
        return Requests(self._session, self._transport(), pool)

    @property
    def _session(self) -> Session:
        """The current session, which changes after a loss.

        A method that sends several requests holds on to one session, and checks between them that it is not
        lost.
        """
        self._last_session = session = self._last_session.latest()
        return session

    @property
    def session(self) -> str:
        """The session token, which covers everything that this session has seen.

        Pass it to another client to continue the session there.
        """
        return ",".join(self._session.seen)

    def with_session(self, token: str, *, timeout: float | None = None, fail_fast: bool = False) -> Self:
        """Returns a client that continues the session `token`: the `session` of another client, or "".

        This is cheap, because the new client shares this one's connections and its knowledge of which servers
        work. It never replaces its session with a new one. If no reachable server can get the updates that
        the session has seen, a request waits until its timeout. With `fail_fast`, it fails as soon as that is
        known, with the code `dependency_unreachable`.
        """
        other = shallow_copy(self)
        other._last_session = self._session.sibling(checked("token", token, str), timeout)
        other._last_session.waits = not checked("fail_fast", fail_fast, bool)
        return other

    async def update(self, operation: Any) -> Receipt:
        """Sends an update of any service in its JSON form, and returns when it is on disk."""
        return await Update(self._requests(), to_json(operation)).apply()

    async def query(self, query: Any, *, fresh: bool = False) -> Any:
        """Returns the answer to a query of any service. Integers of 64 bits and more are text.

        A `fresh` answer reflects all updates of the reachable replicas, and every ordered update that was
        acknowledged before. It needs a quorum.

        A page of the store's keys also has `next`: the `after` of the next page, or `None` on the last one.
        """
        reply = await self._query(query, fresh)
        return {**reply["answer"], "next": reply["next"]} if "next" in reply else reply["answer"]

    def subscribe(
        self, query: Any, *, since: str | None = None, on_isolated: Callable[[bool], object] | None = None
    ) -> Subscription:
        """Follows the answer to a query of any service. `since` is the `cursor` of a notification."""
        if since is not None and not checked("since", since, str):
            raise ValueError("`since` is empty: pass the cursor of a notification, or None")
        return Subscription(self._session, {"query": to_json(query).decode()}, since, on_isolated)

    async def replicas(self) -> list[Replica]:
        """Tells which replicas have everything that this session has seen."""
        replicas = (await self._requests().replicas())["replicas"]
        return [Replica(one["replica"], one["answers"], one["has_session"]) for one in replicas]

    async def get(self, key: str, *, fresh: bool = False) -> Any:
        """Returns the value of a key, or `None`. Of concurrent values, all replicas choose the same one."""
        query = b'{"get":%b}' % text_to_json("key", key)
        requests = self._requests(ORDERED if checked("fresh", fresh, bool) else CALLS)
        large_keys = requests.session.servers.large_keys

        if path := large_keys.paths.get(key):
            reply = await requests.get_large(path, query, fresh)
            if isinstance(reply, str | bytes):
                large_keys.add(key)
                return reply
            large_keys.discard(key)
        else:
            reply = await requests.query(query, fresh)

        if (tagged := reply["answer"]["value"]) is None:
            return None
        value = decode_value(tagged)
        if isinstance(value, (str, bytes)) and len(value) >= LARGE:
            large_keys.add(key)
        return value

    async def lookup(self, key: str, *, fresh: bool = False) -> Entry:
        """Returns all concurrent values of a key, with their version and a context for a later write.

        For an absent key, the entry has a context, but no values and no version.
        """
        reply = await self._query({"read": [checked("key", key, str)]}, fresh)
        for item in map(decode_item, reply["answer"]["items"]):
            return Entry(item.values, item.version, item.ttl, reply["context"])
        return Entry([], None, None, reply["context"])

    async def read(self, keys: Iterable[str], *, fresh: bool = False) -> dict[str, Item]:
        """Returns these keys with their versions, from one state of a replica. Absent keys are left out.

        If they exceed one answer, `TooLarge` replaces large collections and concurrent values. If that is not
        enough, this fails with `answer_too_large`.
        """
        answer = await self.query({"read": list_of("keys", keys, str)}, fresh=fresh)
        return {item["key"]: decode_item(item) for item in answer["items"]}

    async def get_counter(self, key: str, *, fresh: bool = False) -> int:
        """Returns a counter, or 0 for an absent key."""
        return sum(await self._values_of_type(key, int, fresh))

    async def get_set(self, key: str, *, fresh: bool = False) -> set[str]:
        """Returns the elements of a set."""
        return {element for part in await self._values_of_type(key, set, fresh) for element in part}

    async def get_map(self, key: str, *, fresh: bool = False) -> dict[str, str]:
        """Returns the fields of a map."""
        return {
            name: text for part in await self._values_of_type(key, dict, fresh) for name, text in part.items()
        }

    async def get_list(self, key: str, *, fresh: bool = False) -> list[tuple[Any, str]]:
        """Returns the place and the text of each element of a list. `pull` takes the place."""
        return [element for part in await self._values_of_type(key, list, fresh) for element in part]

    async def contains(self, key: str, element: str, *, fresh: bool = False) -> bool:
        """Returns whether the set of a key has this element."""
        return bool(await self._element(key, checked("element", element, str), set, fresh))

    async def get_field(self, key: str, field: str, *, fresh: bool = False) -> str | None:
        """Returns one field of the map of a key, or `None`."""
        values = await self._element(key, checked("field", field, str), dict, fresh)
        return next((value[field] for value in values), None)

    async def length(self, key: str, *, fresh: bool = False) -> int:
        """Returns the number of elements of the set, map or list of a key."""
        return int((await self.query({"length": checked("key", key, str)}, fresh=fresh))["length"])

    async def trim(self, key: str, keep: int) -> int:
        """Removes all but the last `keep` elements of a set, map or list. Returns how many it has removed.

        Concurrent calls need no quorum, and leave fewer than `keep` only if later elements are deleted or
        expire meanwhile. Concurrent writes, or the end of a partition, can leave more until the next call.
        After an error, some elements may be gone.
        """
        if checked("keep", keep, int) < 0:
            raise ValueError(f"`keep` must be at least 0, not {keep}")

        session = self._session
        surplus, removed = await self.length(key) - keep, 0
        batch_max = min(_BATCH_CHANGES_MAX, _BATCH_KEYS_LENGTH_MAX // (len(key) + 1))
        while removed < surplus:
            page = {"key": key, "limit": min(surplus - removed, batch_max)}
            elements = (await self.query({"elements": page}))["elements"]

            # Another client may have trimmed since `length`. Only the page's own total tells which of its
            # elements have `keep` later ones.
            removals = removals_of(key, elements["values"])[: max(0, int(elements["total"]) - keep)]
            if not removals:
                break

            session.check()
            await self.batch(removals)
            removed += len(removals)
        return removed

    def keys(
        self,
        prefix: str = "",
        *,
        limit: int | None = None,
        after: str | None = None,
        backward: bool = False,
        fresh: bool = False,
    ) -> AsyncPages[str]:
        """Yields the keys that begin with `prefix`, without reading their values. `scan` has the options."""
        query = PagedQuery("keys", texts(prefix=prefix), limit, after, backward)
        return self._pages(query, page_of_keys, fresh)

    def scan(
        self,
        prefix: str = "",
        *,
        limit: int | None = None,
        after: str | None = None,
        backward: bool = False,
        fresh: bool = False,
    ) -> AsyncPages[Item]:
        """Yields the keys that begin with `prefix`, with their values and versions.

        It yields at most `limit` keys, which follow the key `after`. The order is ascending, or descending
        with `backward`. Each page can come from a later state.
        """
        query = PagedQuery("scan", texts(prefix=prefix), limit, after, backward)
        return self._pages(query, page_of_items, fresh)

    def entries(
        self,
        prefix: str = "",
        *,
        limit: int | None = None,
        after: str | None = None,
        backward: bool = False,
        fresh: bool = False,
    ) -> AsyncPages[tuple[str, list[Any]]]:
        """Yields the key and the values of each item of `scan`."""
        query = PagedQuery("scan", texts(prefix=prefix), limit, after, backward)
        return self._pages(query, page_of_entries, fresh)

    def elements(
        self,
        key: str,
        *,
        limit: int | None = None,
        after: str | None = None,
        backward: bool = False,
        fresh: bool = False,
    ) -> AsyncPages[Any]:
        """Yields the set, map or list of a key in pieces. Each has the form of a value of `get`.

        Together they have at most `limit` elements. `after` is the `after` of an earlier result. With
        `backward`, the last element comes first, and each one of a set or map is a piece of its own.
        """
        query = PagedQuery("elements", texts(key=key), limit, after, backward)
        return self._pages(query, lambda answer: page_of_elements(answer, backward), fresh)

    def parts(self, prefix: str = "", *, fresh: bool = False) -> AsyncPages[Part]:
        """Yields all data under `prefix` with their deadlines, as for an export. Locks are left out."""
        return self._pages(PagedQuery("parts", texts(prefix=prefix)), page_of_parts, fresh)

    async def delete_all(self) -> Receipt:
        """Deletes all keys of the store."""
        return await self.update("delete_all")

    async def compare_and_set(self, key: str, expected: str | None, value: str | None) -> Receipt | None:
        """Writes `value` if the key has only the text `expected`, and otherwise returns `None`.

        `None` as an argument stands for an absent key. The update is ordered, so it needs a quorum.
        """
        given = {name: text for name, text in [("expected", expected), ("value", value)] if text is not None}
        body = to_json({"compare_and_set": texts(key=key, **given)})

        try:
            return await Update(self._requests(ORDERED), body).apply()
        except Declined:
            return None

    async def resolve(self, key: str, merge: Callable[[list[Any]], V]) -> V | None:
        """Returns the value of a key, or `None`. Concurrent values are first replaced by `merge(values)`.

        Values that arrive in the meantime are kept, and the time to live restarts. This needs no quorum.
        """
        checked("merge", merge, Callable)  # type: ignore[arg-type]

        session = self._session
        entry = await self._lookup_whole(key)
        if len(entry.values) < 2:
            return entry.values[0] if entry.values else None

        value = merge(entry.values)
        session.check()
        await self.put(key, value, ttl=entry.ttl, context=entry.context)
        return value

    async def modify(self, key: str, change: Callable[[list[Any]], V], *, ttl: float | None = None) -> V:
        """Writes and returns `change(values)`, and retries if the key has changed since it was read.

        Without `ttl`, the key keeps its time to live, which restarts. This needs a quorum. If other clients
        keep winning the race until the timeout, it raises `Declined`.
        """
        session = self._session
        end = monotonic() + session.timeout

        while True:
            entry = await self._lookup_whole(key)
            value = change(entry.values)
            session.check()

            version, lifetime = entry.version or UNSET, entry.ttl if ttl is None else ttl
            try:
                await self.put(key, value, ttl=lifetime, if_version=version, if_absent=not entry.version)
                return value
            except Declined:
                if monotonic() >= end:
                    raise

            await self._transport().sleep(random.uniform(0, PAUSE))

    def lock(
        self,
        key: str,
        *,
        ttl: float = 10.0,
        wait: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> AsyncLock:
        """Waits in the queue of the lock `key`. The lock expires `ttl` seconds after a crash of its holder.

        `wait` limits the time in the queue, and each request has the client's timeout. So `wait=0` takes a
        free lock even from slow servers. After `wait`, this raises `LockHeld`, or `Unavailable` without a
        quorum. Another thread calls `on_lost` if the lease is lost before its release.
        """
        return AsyncLock(self._session, self._transport, key, ttl, wait, on_lost)

    def watch(
        self,
        *,
        prefix: str | None = None,
        key: str | None = None,
        keys: Iterable[str] | None = None,
        on_isolated: Callable[[bool], object] | None = None,
    ) -> Watch:
        """Follows the keys that begin with `prefix`, one `key`, or several `keys`, at any of the servers.

        `on_isolated` gets `True` before the event `disconnected`, and `False` before `connected`.
        """
        if sum(choice is not None for choice in (prefix, key, keys)) != 1:
            raise TypeError("`watch` takes exactly one of `prefix`, `key` and `keys`")

        if prefix is not None:
            return Watch(self._session, texts(prefix=prefix), on_isolated)
        query = {"read": [checked("key", key, str)] if keys is None else list_of("keys", keys, str)}
        return Watch(self._session, {"query": to_json(query).decode()}, on_isolated)

    def watch_elements(
        self,
        key: str,
        *,
        limit: int | None = None,
        backward: bool = False,
        on_isolated: Callable[[bool], object] | None = None,
    ) -> ElementsWatch:
        """Follows the first `limit` elements of a set, map or list, or the last ones with `backward`.

        An event has one page, which ends early at about 32 KiB. Its `after` lets `elements` read on.
        """
        query = PagedQuery("elements", texts(key=key), limit, None, backward).to_query()
        return ElementsWatch(self._session, to_json(query).decode(), backward, on_isolated)

    async def close(self) -> None:
        """Does nothing, because all clients of a process or event loop share their connections."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _write(
        self, changes: list[Any], conditions: Sequence[Any] = (), context: str = UNSET, is_batch: bool = False
    ) -> Receipt:
        requests = self._requests(ORDERED if conditions else CALLS)
        is_plain = not conditions and context is UNSET and not has_ttl(changes)
        if not (conditions or is_batch) and context is UNSET and requests.session.servers.is_store:
            return await _write_one(requests, changes[0], is_plain)

        body = to_json(operation(changes, conditions, context, is_batch))
        return await Update(requests, body, may_be_checked=is_plain).apply()

    async def _query(self, query: Any, fresh: bool) -> Any:
        requests = self._requests(ORDERED if checked("fresh", fresh, bool) else CALLS)
        return await requests.query(to_json(query), fresh)

    def _pages(self, query: PagedQuery, decode: Callable[[Any], Page[T]], fresh: bool) -> AsyncPages[T]:
        if query.after is not None:
            checked("after", query.after, str)
        return AsyncPages(lambda: self._session, lambda page: self.query(page, fresh=fresh), query, decode)

    async def _element(self, key: str, name: str, kind: type, fresh: bool) -> list[Any]:
        """Returns the set or the map of a key if it has this name, with nothing else in it."""
        answer = await self.query({"element": texts(key=key, name=name)}, fresh=fresh)
        return _of_kind(key, decode_values(answer["values"]), kind)

    async def _lookup_whole(self, key: str) -> Entry:
        """Looks up a key whose values the caller is about to replace.

        Fails if they do not fit into one answer, because the write would discard values that nobody has read.
        """
        entry = await self.lookup(key)
        if any(isinstance(value, TooLarge) for value in entry.values):
            remedy = "read the key with `get` or `elements`, and replace its values with `put`"
            raise Error("answer_too_large", f"the values of key {key!r} exceed one answer: {remedy}")
        return entry

    async def _values_of_type(self, key: str, kind: type, fresh: bool) -> list[Any]:
        """Returns a key's values of one type. A collection that exceeds one answer is returned in parts."""
        values = decode_values(
            (await self.query({"lookup": checked("key", key, str)}, fresh=fresh))["values"]
        )

        # A key has at most one collection of each type, so one that is in the answer is complete.
        types = set(map(type, values))
        if kind is not int and kind not in types and TooLarge in types:
            # The other values stay, because a key that has only texts is not an empty collection.
            values = [value for value in values if not isinstance(value, TooLarge)]
            try:
                values += [part async for part in self.elements(key)]
            except Error as error:
                if error.code != "invalid_operation" or not values:
                    raise

        return _of_kind(key, values, kind)


async def _write_one(requests: Requests, change: dict[str, Any], may_be_checked: bool) -> Receipt:
    """Sends a change that has no condition and no context, in its cheapest form."""
    if raw := raw_write(change):
        requests.session.servers.large_keys.add(raw.key)
        update = Update(requests, lambda: to_json(change), may_be_checked=may_be_checked, raw=raw)
        return await update.apply()

    [kind], body = change, to_json(change)
    if kind in _GROUPED and (groups := requests.transport.write_groups):
        return await groups.write(requests, body, may_be_checked=may_be_checked, is_deletion=kind == "delete")
    return await Update(requests, body, may_be_checked=may_be_checked).apply()


def _of_kind(key: str, values: list[Any], kind: type) -> list[Any]:
    """Returns the values of one type. Raises `wrong_type` if there are only others."""
    parts = [value for value in values if isinstance(value, kind)]
    if values and not parts:
        found = type(values[-1]).__name__
        raise Error("wrong_type", f"key {key!r} has `{found}`, not `{kind.__name__}`: read it with `get`")
    return parts
