"""Django's cache backend. It avoids conditional writes, which need a quorum and wait for other sites.

A cache entry uses up to four keys: its value, a counter of the increments since the value was written, a map
of their runs, and a set of claims. `_entry` explains the runs. A claim is a random name by which a call of
`add` announces itself to concurrent calls. One more key has the mark of the latest `clear`.

All keys of a cache begin with its `KEY_PREFIX`, even under a `KEY_FUNCTION`, so that `clear` finds only them.
"""

import functools
import math
import pickle
import re
import time
import uuid
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from itertools import chain
from typing import Any, NamedTuple, TypeVar
from urllib.parse import quote

from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured

from .._blocking import Client
from .._errors import Error, SessionLost
from .._process import Process, process
from .._session import Session
from .._transport import finish
from .._types import Change, TooLarge, checked, decode_values, ttl_ms
from ._entry import Entry, Record
from ._time import clock_of, members_time, write_dated

T = TypeVar("T")

BACKEND = "chinwag.django.Cache"

#: The options that go to `Client`.
_CLIENT_OPTIONS = ("token", "ca", "timeout")

#: Django's options for eviction. They have no effect, as with Redis.
_IGNORED_OPTIONS = ("MAX_ENTRIES", "CULL_FREQUENCY")

#: The remedies for the options of the backends for Redis, by their names in lower case.
_REMEDIES = {
    "db": "give each cache its own KEY_PREFIX",
    "ignore_exceptions": "remove it, and catch `chinwag.Error` where a page can do without the cache",
    "password": "use 'token' in its place",
    "sentinels": "name all servers in LOCATION",
    "serializer": "remove it. Values are pickled, so let only this application write below `django/`",
    "socket_connect_timeout": "use 'timeout' in its place",
    "socket_timeout": "use 'timeout' in its place",
    "ssl_ca_certs": "use 'ca' in its place",
    "username": "use 'token' in its place",
}

#: The global settings of django-redis, without their prefix `DJANGO_REDIS_`.
_REDIS_SETTINGS = (
    "IGNORE_EXCEPTIONS",
    "LOG_IGNORED_EXCEPTIONS",
    "LOGGER",
    "CLOSE_CONNECTION",
    "CONNECTION_FACTORY",
    "SCAN_ITERSIZE",
)

#: Django's session engines that keep sessions as ordinary entries of a cache.
_CACHE_ENGINES = ("django.contrib.sessions.backends.cache", "django.contrib.sessions.backends.cached_db")

#: The most keys in one read, and the most entries, each of which takes two.
_KEYS_MAX = 1000
_READS_MAX = _KEYS_MAX // 2

#: The most entries in one batch. Each takes up to four of its 1,000 changes.
_WRITES_MAX = 250

#: The bytes of keys and values after which a request is full, with the store's default limit of 1 MiB.
_REQUEST_BYTES_MAX = 900_000

#: Seconds for which a process that dies in `add` keeps the other callers for this key waiting.
_CLAIM_TTL = 3.0

#: Seconds between two reads of a caller that waits for another one's `add`.
_CLAIM_PAUSE = 0.02

#: Seconds by which the deadline for a timeout of 0 lies in the past. Members tolerate clocks 2 s apart.
_EXPIRED_FOR = 2.0

#: The longest life of a tombstone, in seconds.
_TOMBSTONE_TTL_MAX = 86400

#: The longest time to live that the store accepts, in seconds.
_TTL_MAX = 10 * 365 * 86400


class _Write(NamedTuple):
    """The replacement of an entry. Without a record, the entry is deleted."""

    key: str
    record: Record | None
    deletes_events: bool = False


class _Writer(NamedTuple):
    """The owner of runs. One call uses it at a time, and sees the earlier calls through the session."""

    name: str
    session: Session


class Cache(BaseCache):
    """A cache that all sites share, and that each site can use alone."""

    def __init__(self, location: str | list[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        _check_settings(params)
        #: The client of this process, which the application can use for its own keys too.
        self.client = _client_for(location, params.get("OPTIONS", {}))

        self._prefix = f"django/cache/{quote(str(self.key_prefix), safe='')}/"
        self._values, self._increments = self._prefix + "value/", self._prefix + "incr/"
        self._claims, self._events = self._prefix + "add/", self._prefix + "count/"
        self._runs, self._mark = self._prefix + "runs/", self._prefix + "mark"
        self._parts_of_value = [self._values, self._increments]

    def count(self, key: str, window: float, version: int | None = None) -> int:
        """Records an event, and returns the number of events in the last `window` seconds: a rate limit.

        The events are separate from the value that `set` stores under the same key. `delete` deletes both.
        """
        key = self._events + self.make_and_validate_key(key, version)
        _across_sessions(lambda: self.client.add(key, 1, ttl=window))
        return max(1, _across_sessions(lambda: self.client.get_counter(key)))

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        name = self.make_and_validate_key(key, version)
        return self._read_many([name], self._parts_of_value)[name].value(default)

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        names = {key: self.make_and_validate_key(key, version) for key in keys}
        entries: dict[str, Entry] = {}
        for part in _parts(names.values(), self._key_bytes, _READS_MAX):
            entries |= self._read_many(part, self._parts_of_value)
        return {key: entries[name].value() for key, name in names.items() if entries[name].record}

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        self.set_many({key: value}, timeout, version)

    def set_many(
        self, data: dict[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        """Stores the values, and returns the keys of those that are too large for the store."""
        names = {key: self.make_and_validate_key(key, version) for key in data}
        values = {names[key]: pickle.dumps(value) for key, value in data.items()}
        lifetime = self._lifetime(timeout)

        def write(now: float) -> list[str]:
            records = {name: Record.new(pickled, now, now + lifetime) for name, pickled in values.items()}
            return self._write_many(_Write(name, record) for name, record in records.items())

        too_large = write_dated(self.client, write) if values else []
        return [key for key, name in names.items() if name in too_large]

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Stores a value if the key has none. Of concurrent calls, one succeeds at each replica."""
        name, claim = self.make_and_validate_key(key, version), uuid.uuid4().hex
        pickled, lifetime = pickle.dumps(value), self._lifetime(timeout)
        return _with_fresh_context(lambda: self._add(name, pickled, lifetime, claim))

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> Any:
        """Adds to a number. Every concurrent call counts, but several can return the same sum."""
        name = self.make_and_validate_key(key, version)
        expected = _with_fresh_context(lambda: self._increment(key, name, delta))
        return self.get(key, expected, version)

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name, lifetime = self.make_and_validate_key(key, version), self._lifetime(timeout)

        def prolong() -> bool:
            entry = self._read(name)
            return self._rewrite(name, entry, entry.now + lifetime)

        return _with_fresh_context(prolong)

    def delete(self, key: Any, version: int | None = None) -> bool:
        """Deletes the value and the events of `count`, and tells whether the key had either."""
        return self._delete([self.make_and_validate_key(key, version)])

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        names = {self.make_and_validate_key(key, version) for key in keys}
        for part in _parts(names, self._key_bytes, _WRITES_MAX):
            self._delete(part)

    def clear(self) -> None:
        """Deletes the entries of all caches with this `KEY_PREFIX`, but no session and no other key."""
        mark: Change = {"put": {"key": self._mark, "value": uuid.uuid4().hex}}
        _across_sessions(lambda: self.client.batch([{"delete_prefix": self._prefix}, mark]))

    # Django's own forms of the next methods work key by key, and its `aincr` loses concurrent increments.

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        return await sync_to_async(self.get_many)(keys, version)

    async def aset_many(
        self, data: dict[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        return await sync_to_async(self.set_many)(data, timeout, version)

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        await sync_to_async(self.delete_many)(keys, version)

    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> Any:
        return await sync_to_async(self.incr)(key, delta, version)

    def _lifetime(self, timeout: Any) -> float:
        """Returns the seconds for a `timeout` of Django, whose own method would add the worker's clock."""
        if timeout is DEFAULT_TIMEOUT:
            timeout = self.default_timeout
        if timeout is None:
            return math.inf

        # With 0, the value must be gone even for a member whose clock is a little behind.
        return float(timeout) or -_EXPIRED_FOR

    def _key_bytes(self, key: str) -> int:
        return 2 * len((self._values + key).encode())

    def _write_bytes(self, write: _Write) -> int:
        return 2 * self._key_bytes(write.key) + (len(write.record.pickled) if write.record else 0)

    def _add(self, key: str, pickled: bytes, lifetime: float, claim: str) -> bool:
        claims = self._claims + key

        # Of two callers that insert a claim and then read, at least one sees the claim of the other.
        while True:
            entry = self._read(key)
            if claim in entry.claims and (entry.record or claim != min(entry.claims)):
                _across_sessions(lambda: self.client.remove(claims, claim))

            if entry.record:
                return False
            if entry.claims == {claim}:
                # With the context, this write replaces only what we have read. So it keeps increments that
                # follow a concurrent `add` at another site.
                record = entry.first_record(Record.new(pickled, entry.now, entry.now + lifetime))
                return not self._write([_Write(key, record)], claims, context=entry.context)
            if entry.claims:
                time.sleep(_CLAIM_PAUSE)
            else:
                _across_sessions(lambda: self.client.insert(claims, claim, ttl=_CLAIM_TTL))

    def _increment(self, key: Any, name: str, delta: int) -> Any:
        """Writes an increment with its run, and returns the sum without any concurrent increments."""
        idle = _idle_writers(self.client, process())
        try:
            writer = idle.pop()
        except IndexError:
            writer = self._new_writer()

        entry = self._read(name)
        if writer.session.latest() is not writer.session:
            writer = self._new_writer()
        if entry.record is None:
            idle.append(writer)
            raise ValueError(f"Key '{key}' not found")
        if not isinstance(before := entry.value(), int | float):
            idle.append(writer)
            raise TypeError(f"cannot add to key {key!r}, because it has `{type(before).__name__}`")

        # A concurrent `touch` has missed some increments, which would expire before their value.
        if entry.has_increments_before(entry.record.deadline):
            self._rewrite(name, entry, entry.record.deadline)

        run_id, progress, obsolete = entry.next_increment(writer.name, checked("delta", delta, int))
        runs, expiry = self._runs + name, _expiry(entry.record.deadline - members_time(self.client))
        changes: list[Any] = [
            {"add": {"key": self._increments + name, "amount": delta, **expiry}},
            {"set_field": {"key": runs, "field": run_id.encode(), "value": progress.encode(), **expiry}},
            *({"delete_field": {"key": runs, "field": old.encode()}} for old in obsolete),
        ]
        self.client.batch(changes)

        # A writer whose batch has failed is not used again, because that batch may still take effect.
        idle.append(writer)
        return before + delta

    def _new_writer(self) -> _Writer:
        return _Writer(uuid.uuid4().hex[:16], self.client._inner._session)

    def _rewrite(self, key: str, entry: Entry, deadline: float) -> bool:
        """Replaces what was read by one record with this deadline. Returns whether the entry has a value."""
        if entry.record is None:
            return False
        record = replace(entry.record, deadline=deadline, marks=entry.marks)
        return not self._write([_Write(key, record)], context=entry.context)

    def _delete(self, keys: list[str]) -> bool:
        """Replaces entries by tombstones, and tells whether any had a value or events."""
        entries = self._read_many(keys, [self._values, self._runs, self._events])
        self._write_many(_Write(key, self._tombstone(entries[key]), deletes_events=True) for key in keys)
        return any(entry.record or entry.has_events for entry in entries.values())

    def _tombstone(self, entry: Entry) -> Record | None:
        """Returns a tombstone that outlasts a `touch` with the value's timeout or with the default one."""
        timeout = entry.record.deadline - entry.record.written if entry.record else 0
        lifetime = min(2 * max(timeout, self.default_timeout or math.inf), _TOMBSTONE_TTL_MAX)
        return entry.tombstone(entry.now + lifetime)

    def _read(self, key: str) -> Entry:
        return self._read_many([key], [*self._parts_of_value, self._runs, self._claims])[key]

    def _read_many(self, keys: list[str], parts: list[str]) -> dict[str, Entry]:
        """Reads these parts of entries, in one request if they fit."""
        names = [part + key for key in keys for part in parts]
        has_room_for_mark = len(names) < _KEYS_MAX
        query = {"read": [*names, self._mark] if has_room_for_mark else names}
        try:
            reply = _across_sessions(lambda: finish(self.client._inner._query(query, False)))
            found = {item["key"]: decode_values(item["values"]) for item in reply["answer"]["items"]}

            # A placeholder can stand for all concurrent values of a key if other keys fill the answer.
            if len(keys) > 1 and any(isinstance(values[0], TooLarge) for values in found.values() if values):
                raise Error("answer_too_large", "the answer lacks some values")
        except Error as error:
            if error.code not in ("answer_too_large", "request_too_large") or len(keys) == 1:
                raise
            middle = len(keys) // 2
            return self._read_many(keys[:middle], parts) | self._read_many(keys[middle:], parts)

        now = members_time(self.client)
        records = {
            key: [Record.decode(data, now) for data in _of_type(bytes, found.get(self._values + key, []))]
            for key in keys
        }

        # Only `get_many` fills a read. It can use marks from a later state, because it writes nothing.
        if not has_room_for_mark and any(one.marks is not None for one in chain(*records.values())):
            found[self._mark] = _across_sessions(lambda: self.client.lookup(self._mark)).values

        return {key: self._entry(key, records[key], found, reply["context"], now) for key in keys}

    def _entry(
        self, key: str, records: list[Record], found: dict[str, list[Any]], context: str, now: float
    ) -> Entry:
        return Entry(
            records,
            sum(found.get(self._increments + key, [])),
            next(iter(_of_type(dict, found.get(self._runs + key, []))), {}),
            set().union(*found.get(self._claims + key, [])),
            bool(found.get(self._events + key)),
            frozenset(_of_type(str, found.get(self._mark, []))),
            context,
            now,
        )

    def _write_many(self, writes: Iterable[_Write]) -> list[str]:
        """Replaces any number of entries, and returns the keys of the records that are too large."""
        parts = _parts(writes, self._write_bytes, _WRITES_MAX)
        return [key for part in parts for key in _across_sessions(functools.partial(self._write, part))]

    def _write(self, writes: list[_Write], claims: str | None = None, **options: Any) -> list[str]:
        """Replaces entries in one batch if they fit, and deletes the key `claims`.

        Returns the keys of the records that are too large. Their old entries are deleted.
        """
        now = members_time(self.client)
        changes: list[Change] = [{"delete": claims}] if claims else []
        for key, record, deletes_events in writes:
            changes += [{"delete": self._increments + key}, {"delete": self._runs + key}]
            changes.append(_change(self._values + key, record, now))
            if deletes_events:
                changes.append({"delete": self._events + key})

        try:
            self.client.batch(changes, **options)
            return []
        except Error as error:
            if error.code != "request_too_large" or (len(writes) == 1 and not writes[0].record):
                raise

        if len(writes) > 1:
            middle = len(writes) // 2
            return self._write(writes[:middle]) + self._write(writes[middle:])
        self._write([_Write(writes[0].key, None)], claims, **options)
        return [writes[0].key]


def _check_settings(params: dict[str, Any]) -> None:
    """Refuses the settings for Redis outside `OPTIONS`, which would not have their usual effect."""
    if "REVERSE_KEY_FUNCTION" in params:
        raise ImproperlyConfigured("chinwag's cache lists no keys: remove its REVERSE_KEY_FUNCTION")
    if not settings.configured:
        return

    backends = {alias: str(cache["BACKEND"]) for alias, cache in settings.CACHES.items()}
    if settings.SESSION_ENGINE in _CACHE_ENGINES and backends.get(settings.SESSION_CACHE_ALIAS) == BACKEND:
        raise ImproperlyConfigured(
            f'with the SESSION_ENGINE "{settings.SESSION_ENGINE}", a save at another site can undo a logout: '
            'use "chinwag.django", with "chinwag.django.SessionMiddleware"'
        )

    if not any("redis" in backend.lower() for backend in backends.values()):
        for name in _REDIS_SETTINGS:
            if getattr(settings, f"DJANGO_REDIS_{name}", None):
                remedy = _REMEDIES.get(name.lower(), "remove it")
                raise ImproperlyConfigured(f"chinwag's cache does not obey DJANGO_REDIS_{name}: {remedy}")


def _client_for(location: str | list[str], options: dict[str, Any]) -> Client:
    """Returns the client for the `LOCATION` and the `OPTIONS` of a cache."""
    for name in options:
        if name not in _CLIENT_OPTIONS + _IGNORED_OPTIONS:
            remedy = _REMEDIES.get(name.lower(), "remove it")
            allowed = "OPTIONS can have 'token', 'ca' and 'timeout'"
            raise ImproperlyConfigured(f"chinwag's cache has no option {name!r}: {remedy}. {allowed}")

    urls = re.split("[;,]", location) if isinstance(location, str) else location
    try:
        return _shared_client(*urls, **{name: options[name] for name in _CLIENT_OPTIONS if name in options})
    except (TypeError, ValueError) as problem:
        raise ImproperlyConfigured(f"in the LOCATION or the OPTIONS of chinwag's cache, {problem}") from None


@functools.cache
def _shared_client(*urls: str, timeout: float = 10.0, **options: Any) -> Client:
    """Returns one client for the whole process.

    Django creates a backend for each thread or task, but they should share the knowledge of which servers
    work.
    """
    client = Client(urls, timeout=timeout, **options)
    clock_of(client)  # The first read already brings the time.
    return client


@functools.cache
def _idle_writers(client: Client, process: Process) -> list[_Writer]:
    """Returns the writers that no call is using. Threads share them, so that an entry has few runs.

    The child of a fork gets its own, because the parent continues to use the others.
    """
    return []


def _across_sessions(call: Callable[[], T]) -> T:
    """Makes a call, and retries it in a new session if the old one is lost.

    The new session can miss the latest writes, which is acceptable for a cache.
    """
    try:
        return call()
    except SessionLost as error:
        if error.may_take_effect:
            raise
        return call()


def _with_fresh_context(call: Callable[[], T]) -> T:
    """Makes a call that reads and then writes with the read's context, and repeats it if that is outdated.

    The store refuses to delete a long counter with an old context, and a new session may never get what the
    old one has read.
    """
    try:
        return call()
    except Error as error:
        is_outdated = isinstance(error, SessionLost) or error.code == "invalid_operation"
        if error.may_take_effect or not is_outdated:
            raise
        return call()


def _parts(entries: Iterable[T], bytes_of: Callable[[T], int], entries_max: int) -> Iterator[list[T]]:
    """Splits entries into parts that are likely to fit into one request each."""
    part: list[T] = []
    size = 0
    for entry in entries:
        if len(part) == entries_max or (part and size + bytes_of(entry) > _REQUEST_BYTES_MAX):
            yield part
            part, size = [], 0
        part.append(entry)
        size += bytes_of(entry)

    if part:
        yield part


def _of_type(kind: type[T], values: list[Any]) -> list[T]:
    return [value for value in values if isinstance(value, kind)]


def _change(key: str, record: Record | None, now: float) -> Change:
    if record is None:
        return {"delete": key}
    expiry = _expiry(max(record.deadline, record.deleted.kept_until) - now)
    return {"write": {"key": key, "value": {"bytes": record.encode()}, "ttl_ms": expiry.get("ttl_ms")}}


def _expiry(left: float) -> dict[str, int]:
    """Returns the field that lets a change expire after this number of seconds."""
    return {} if left > _TTL_MAX else {"ttl_ms": ttl_ms(max(left, 0.001))}
