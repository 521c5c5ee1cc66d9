"""Django's cache backend. It avoids conditional writes, which need a quorum and wait for other sites.

A cache entry uses up to three keys: its value, a counter of the increments since the value was written, and a
set of claims. A claim is a random name by which a call of `add` announces itself to concurrent calls.
"""

import functools
import math
import pickle
import time
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeVar

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache

from .._blocking import Client
from .._errors import Error, SessionLost
from .._transport import finish
from .._types import Change, decode_values, ttl_ms

T = TypeVar("T")

_PREFIX = "django/cache/"
_VALUE, _INCREMENTS, _CLAIMS, _EVENTS = (f"{_PREFIX}{part}/" for part in ("value", "incr", "add", "count"))

#: Seconds for which a process that dies in `add` keeps the other callers for this key waiting.
_CLAIM_TTL = 3.0

#: Seconds between two reads of a caller that waits for another one's `add`.
_CLAIM_PAUSE = 0.02

#: The longest time to live that the store accepts, in seconds.
_TTL_MAX = 10 * 365 * 86400


class _Record(NamedTuple):
    """A stored value. Concurrent records are compared as tuples, and the greatest one wins."""

    #: The time of `set` or `add`. `touch` keeps it, so that it never hides a concurrent `set`.
    written: float
    #: The increments that `touch` has moved here from the counter.
    increments: int
    #: When the value expires. Reads check this themselves, because the store deletes a little later. `incr`
    #: gives its increments the same deadline.
    deadline: float
    pickled: bytes


@dataclass(frozen=True)
class _Entry:
    """The keys of an entry, from one state of a replica."""

    record: _Record | None
    increments: int
    claims: set[str]
    context: str

    def value(self, default: Any = None) -> Any:
        if self.record is None:
            return default
        value = pickle.loads(self.record.pickled)
        increments = self.record.increments + self.increments
        return value + increments if increments and isinstance(value, int | float) else value


class Cache(BaseCache):
    """A cache that all sites share, and that each site can use alone."""

    def __init__(self, location: str | list[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        urls = location.split(",") if isinstance(location, str) else location
        #: The client of this process, which the application can use for its own keys too.
        self.client = _shared_client(*urls, **params.get("OPTIONS", {}))

    def count(self, key: str, window: float, version: int | None = None) -> int:
        """Records an event, and returns the number of events in the last `window` seconds: a rate limit.

        The events are separate from the value that `set` stores under the same key.
        """
        key = _EVENTS + self.make_and_validate_key(key, version)
        _across_sessions(lambda: self.client.add(key, 1, ttl=window))
        return max(1, _across_sessions(lambda: self.client.get_counter(key)))

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        return self._read(self.make_and_validate_key(key, version)).value(default)

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        self.set_many({key: value}, timeout, version)

    def set_many(
        self, data: dict[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        """Stores the values, and returns the keys of those that are too large for the store."""
        failed = []
        for key, value in data.items():
            if not self._write(self.make_and_validate_key(key, version), self._record(value, timeout)):
                failed.append(key)
        return failed

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Stores a value if the key has none. Of concurrent calls, one succeeds at each replica."""
        key, record = self.make_and_validate_key(key, version), self._record(value, timeout)
        claim = uuid.uuid4().hex

        # Of two callers that insert a claim and then read, at least one sees the claim of the other.
        while True:
            entry = self._read(key)
            if claim in entry.claims and (entry.record or claim != min(entry.claims)):
                _across_sessions(lambda: self.client.remove(_CLAIMS + key, claim))

            if entry.record:
                return False
            if entry.claims == {claim}:
                # With the context, this write replaces only what we have read. So it keeps increments that
                # follow a concurrent `add` at another site.
                return self._write(key, record, context=entry.context)
            if entry.claims:
                time.sleep(_CLAIM_PAUSE)
            else:
                _across_sessions(lambda: self.client.insert(_CLAIMS + key, claim, ttl=_CLAIM_TTL))

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> Any:
        """Adds to a number. Every concurrent call counts, but several can return the same sum."""
        name = self.make_and_validate_key(key, version)
        entry = self._read(name)
        if entry.record is None:
            raise ValueError(f"Key '{key}' not found")
        if not isinstance(before := entry.value(), int | float):
            raise TypeError(f"cannot add to key {key!r}, because it has `{type(before).__name__}`")

        ttl = _ttl(entry.record)
        _across_sessions(lambda: self.client.add(_INCREMENTS + name, delta, ttl=ttl))
        return self._read(name).value(before + delta)

    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> Any:
        # The inherited method reads and then writes, so it loses concurrent increments.
        return await sync_to_async(self.incr)(key, delta, version)

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        key = self.make_and_validate_key(key, version)
        entry = self._read(key)
        if entry.record is None:
            return False

        increments = entry.record.increments + entry.increments
        record = entry.record._replace(increments=increments, deadline=self._deadline(timeout))
        return self._write(key, record, context=entry.context)

    def delete(self, key: Any, version: int | None = None) -> bool:
        key = self.make_and_validate_key(key, version)
        existed = self._read(key).record is not None
        self._write(key, None)
        return existed

    def clear(self) -> None:
        """Deletes the entries of all caches in this cluster, but no session and no other key."""
        _across_sessions(lambda: self.client.delete_prefix(_PREFIX))

    def _deadline(self, timeout: Any) -> float:
        return self.get_backend_timeout(timeout) or math.inf

    def _record(self, value: Any, timeout: Any) -> _Record:
        return _Record(time.time(), 0, self._deadline(timeout), pickle.dumps(value))

    def _read(self, key: str) -> _Entry:
        keys = [_VALUE + key, _INCREMENTS + key, _CLAIMS + key]
        reply = _across_sessions(lambda: finish(self.client._inner._query({"read": keys}, False)))
        found = {item["key"]: decode_values(item["values"]) for item in reply["answer"]["items"]}
        values, increments, claims = (found.get(key, []) for key in keys)

        records = [_Record(*pickle.loads(value)) for value in values if isinstance(value, bytes)]
        record = max((record for record in records if record.deadline > time.time()), default=None)
        return _Entry(record, sum(increments), set().union(*claims), reply["context"])

    def _write(self, key: str, record: _Record | None, **options: Any) -> bool:
        """Replaces an entry. If the record is too large, this deletes the old one and returns `False`."""
        changes: list[Change] = [{"delete": _INCREMENTS + key}, {"delete": _CLAIMS + key}]
        if record is None:
            changes.append({"delete": _VALUE + key})
        else:
            ttl, content = _ttl(record), pickle.dumps(tuple(record))
            lifetime = None if ttl is None else ttl_ms(ttl)
            changes.append({"write": {"key": _VALUE + key, "value": {"bytes": content}, "ttl_ms": lifetime}})

        try:
            _across_sessions(lambda: self.client.batch(changes, **options))
        except Error as error:
            if error.code != "request_too_large" or record is None:
                raise
            self._write(key, None, **options)
            return False
        return True


@functools.cache
def _shared_client(*urls: str, timeout: float = 10.0, **options: Any) -> Client:
    """Returns one client for the whole process.

    Django creates a backend for each thread or task, but they should share the knowledge of which servers
    work.
    """
    return Client(urls, timeout=timeout, **options)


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


def _ttl(record: _Record) -> float | None:
    left = record.deadline - time.time()
    return None if left > _TTL_MAX else max(left, 0.001)
