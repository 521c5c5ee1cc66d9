"""The client and the lock for threads and greenlets.

Each method runs the coroutine of the asynchronous class with the blocking transport, in the caller's thread.
"""

import os
from collections.abc import Callable, Coroutine, Iterable
from functools import wraps
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar

from ._client import AsyncClient
from ._lock import AsyncLock
from ._pages import AsyncPages
from ._sockets import sockets
from ._transport import Transport, finish
from ._types import shallow_copy
from ._writes import AsyncWrites

P = ParamSpec("P")
T = TypeVar("T")
Method = Callable[Concatenate[Any, P], T]


def _direct(method: Method[P, T]) -> Method[P, T]:
    return _forward(method, lambda same: same)


def _forward(method: Method[P, Any], complete: Callable[[Any], Any]) -> Method[P, Any]:
    """Wraps a method so that it runs on `self._inner`, and passes its result through `complete`."""

    @wraps(method)
    def forward(self: Any, /, *arguments: P.args, **options: P.kwargs) -> Any:
        return complete(method(self._inner, *arguments, **options))

    return forward


def _blocking(method: Method[P, Coroutine[Any, Any, T]]) -> Method[P, T]:
    return _forward(method, finish)


class Pages(Generic[T]):
    """An iterator that asks for one page after the other. Each page can come from a later state.

    After an error, the next call asks for the same page again.
    """

    def __init__(self, inner: AsyncPages[T]) -> None:
        self._inner = inner

    @property
    def after(self) -> str | None:
        """The `after` with which another call continues where `limit` has ended this one.

        It is `None` if nothing follows. Raises `RuntimeError` unless the iteration has ended.
        """
        return self._inner.after

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        try:
            return finish(self._inner.__anext__())
        except StopAsyncIteration:
            raise StopIteration from None


def _iterating(method: Method[P, AsyncPages[T]]) -> Method[P, Pages[T]]:
    return _forward(method, Pages)


class _Core(AsyncClient):
    """A client whose coroutines block, and never suspend."""

    @staticmethod
    def _choose_transport() -> Callable[[], Transport]:
        return sockets


class _Writes:
    put = _blocking(AsyncWrites.put)
    delete = _blocking(AsyncWrites.delete)
    delete_prefix = _blocking(AsyncWrites.delete_prefix)
    add = _blocking(AsyncWrites.add)
    insert = _blocking(AsyncWrites.insert)
    remove = _blocking(AsyncWrites.remove)
    set_field = _blocking(AsyncWrites.set_field)
    delete_field = _blocking(AsyncWrites.delete_field)
    push = _blocking(AsyncWrites.push)
    pull = _blocking(AsyncWrites.pull)
    batch = _blocking(AsyncWrites.batch)


class Lock(_Writes):
    """A lock that `Client.lock` has acquired. Its lease is renewed until `release` or the end of `with`.

    Its writes are guarded: they take effect only while it is the holder, and otherwise raise `LockLost`.
    """

    def __init__(self, inner: AsyncLock) -> None:
        self._inner = finish(inner._acquire())
        self.key, self.holder, self.fence = inner.key, inner.holder, inner.fence

    check = _direct(AsyncLock.check)
    release = _blocking(AsyncLock.release)

    @property
    def lost(self) -> bool:
        """Whether this object does not hold the lock: after a loss or a release, or in a forked child."""
        return self._inner.lost

    def __enter__(self) -> Self:
        finish(self._inner.__aenter__())
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        finish(self._inner.__aexit__(kind))


class Client(_Writes):
    """A session for threads, with the arguments and methods of `AsyncClient`."""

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
        self._inner = _Core(
            urls, token=token, session=session, timeout=timeout, ca=ca, service_version=service_version
        )

    update = _blocking(AsyncClient.update)
    query = _blocking(AsyncClient.query)
    subscribe = _direct(AsyncClient.subscribe)
    replicas = _blocking(AsyncClient.replicas)
    get = _blocking(AsyncClient.get)
    lookup = _blocking(AsyncClient.lookup)
    read = _blocking(AsyncClient.read)
    get_counter = _blocking(AsyncClient.get_counter)
    get_set = _blocking(AsyncClient.get_set)
    get_map = _blocking(AsyncClient.get_map)
    get_list = _blocking(AsyncClient.get_list)
    contains = _blocking(AsyncClient.contains)
    get_field = _blocking(AsyncClient.get_field)
    length = _blocking(AsyncClient.length)
    trim = _blocking(AsyncClient.trim)
    keys = _iterating(AsyncClient.keys)
    scan = _iterating(AsyncClient.scan)
    entries = _iterating(AsyncClient.entries)
    elements = _iterating(AsyncClient.elements)
    parts = _iterating(AsyncClient.parts)
    delete_all = _blocking(AsyncClient.delete_all)
    compare_and_set = _blocking(AsyncClient.compare_and_set)
    resolve = _blocking(AsyncClient.resolve)
    modify = _blocking(AsyncClient.modify)
    watch = _direct(AsyncClient.watch)
    watch_elements = _direct(AsyncClient.watch_elements)
    close = _blocking(AsyncClient.close)

    @property
    def session(self) -> str:
        """The session token, which covers everything that this session has seen.

        Pass it to another client to continue the session there.
        """
        return self._inner.session

    def with_session(self, token: str, *, timeout: float | None = None, fail_fast: bool = False) -> Self:
        """Returns a cheap client that continues the session `token`. See `AsyncClient.with_session`."""
        other = shallow_copy(self)
        other._inner = self._inner.with_session(token, timeout=timeout, fail_fast=fail_fast)
        return other

    def lock(
        self,
        key: str,
        *,
        ttl: float = 10.0,
        wait: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> Lock:
        """Waits for the lock `key`, and returns it for use in `with`. `AsyncClient.lock` has the options."""
        return Lock(self._inner.lock(key, ttl=ttl, wait=wait, on_lost=on_lost))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
