"""The thread that does the network work of all clients in a process.

Each method of a client is one coroutine, which runs in the caller's thread and waits only for this thread.
So the same code serves threads and asyncio, and no code of a caller can delay the renewal of a lease.
"""

import asyncio
import os
import selectors
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from functools import cached_property
from typing import Any, TypeVar

import aiohttp

T = TypeVar("T")

#: Seconds for which an idle connection is kept. A server closes it after 30.
_IDLE = 15.0


class Loop:
    """An event loop in its own thread, with a pool of connections."""

    def __init__(self) -> None:
        # Not epoll, because the child of a fork would share its state with the parent.
        selector = getattr(selectors, "PollSelector", selectors.SelectSelector)()
        self._loop = asyncio.SelectorEventLoop(selector)
        self._loop.set_default_executor(_Threads())
        self._running: set[Future[Any]] = set()
        threading.Thread(target=self._run, name="chinwag", daemon=True).start()

    @cached_property
    def http(self) -> aiohttp.ClientSession:
        """The connections, for use in this thread. They ignore the proxies of the environment."""
        connector = aiohttp.TCPConnector(limit=0, keepalive_timeout=_IDLE)
        no_cookies, no_limit = aiohttp.DummyCookieJar(), aiohttp.ClientTimeout()
        return aiohttp.ClientSession(connector=connector, cookie_jar=no_cookies, timeout=no_limit)

    def start(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        future = asyncio.run_coroutine_threadsafe(work, self._loop)
        self._running.add(future)  # The event loop refers to its tasks only weakly.
        future.add_done_callback(self._running.discard)
        return future

    def _run(self) -> None:
        # This frame keeps `self` alive, also in the child of a fork, which must not close the connections.
        self._loop.run_forever()


_loops: dict[int, Loop] = {}
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_loops.clear)


def loop() -> Loop:
    """Returns the loop of this process. The number of the process reveals a fork in C, which skips hooks."""
    return _loops.get(os.getpid()) or _loops.setdefault(os.getpid(), Loop())


async def result(future: Future[T], is_blocking: bool) -> T:
    """Waits for work of the loop, which continues if the caller is interrupted."""
    if not is_blocking and not future.done():
        done = asyncio.wrap_future(future)
        done.add_done_callback(lambda _: done.cancelled() or done.exception())  # Or asyncio logs the error.
        await asyncio.wait([done])
    return future.result()


def finish(call: Coroutine[Any, Any, T]) -> T:
    """Runs a method of a blocking client, which never suspends."""
    try:
        call.send(None)
    except StopIteration as stop:
        return stop.value  # type: ignore[no-any-return]
    raise AssertionError("a blocking call was suspended")


class _Threads(ThreadPoolExecutor):
    """Resolves host names. The default pool refuses work once the main thread has ended."""

    def submit(self, call: Callable[..., T], /, *arguments: Any, **options: Any) -> Future[T]:
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()

        def run() -> None:
            try:
                future.set_result(call(*arguments, **options))
            except Exception as error:
                future.set_exception(error)

        threading.Thread(target=run, daemon=True).start()
        return future
