"""The state that the child of a fork must not inherit, and threads that also work under gevent."""

import _thread
import os
import sys
import threading
from collections.abc import Callable
from typing import Any


class Process:
    """The identity of a process. To detect a fork, an object stores it and compares it with `process()`."""

    def __init__(self) -> None:
        #: Guards all state that threads share. Nobody waits for I/O while holding it, so tasks and greenlets
        #: can take it too.
        self.mutex = _thread.RLock()
        self._background_hub: Any = None

    def start_thread(self, run: Callable[[], object]) -> None:
        """Calls a function in the background, where it continues while the caller computes."""
        gevent = active_gevent()
        if not gevent:
            threading.Thread(target=run, name="chinwag", daemon=True).start()
            return

        # A patched thread would be a greenlet, which runs only while all others of its real thread wait.
        with self.mutex:
            if self._background_hub is None:
                self._background_hub = _start_hub(gevent)
        self._background_hub.loop.run_callback_threadsafe(gevent.spawn, run)


_processes: dict[int, Process] = {}
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_processes.clear)


def process() -> Process:
    """Returns the current process. It goes by process id, because a fork from C skips Python's hooks."""
    return _processes.get(os.getpid()) or _processes.setdefault(os.getpid(), Process())


def active_gevent() -> Any:
    """Returns the module `gevent` if it has patched the standard library, and otherwise `None`."""
    monkey = sys.modules.get("gevent.monkey")
    return sys.modules["gevent"] if monkey and monkey.is_module_patched("socket") else None


def _start_hub(gevent: Any) -> Any:
    """Starts a real thread for greenlets, and returns their scheduler."""
    started = gevent.monkey.get_original("queue", "SimpleQueue")()

    def serve() -> None:
        started.put(gevent.get_hub())
        while True:
            gevent.sleep(3600)

    gevent.monkey.get_original("_thread", "start_new_thread")(serve, ())
    return started.get()
