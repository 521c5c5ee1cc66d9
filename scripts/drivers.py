"""Runs the Python, JavaScript and Rust clients of a commit in processes of their own, for `upgrade.py`.

`clients/rig.py` describes the lines that these *drivers* read and write.
"""

import itertools
import json
import subprocess
from collections.abc import Callable
from typing import Any

#: Seconds after which a client gives up a request.
TIMEOUT = 60

#: Seconds for which a lock lasts without a renewal. A client gives each of three servers under a quarter of
#: this time for a renewal, and a busy machine can need several seconds for one.
LOCK_TTL = 60


class Driver:
    """The process of one client library."""

    def __init__(self, name: str, process: "subprocess.Popen[str]") -> None:
        assert process.stdin and process.stdout, "a driver needs both pipes"
        self.name = name
        self._input, self._output = process.stdin, process.stdout
        self._numbers = itertools.count()
        self._replies: dict[int, dict[str, Any]] = {}

    def begin(self, on: int | None, call: str, *args: object, **options: object) -> int:
        """Begins a call of the object that the call `on` has made, and returns the number of the new call."""
        number = next(self._numbers)
        order = {"id": number, "on": on, "call": call, "args": args, "options": options}
        print(json.dumps(order), file=self._input, flush=True)
        return number

    def result(self, number: int) -> Any:
        """Waits for the end of a call, which must succeed."""
        while number not in self._replies:
            line = self._output.readline()
            assert line, f"the {self.name} client has ended"
            reply = json.loads(line)
            assert "error" not in reply, f"the {self.name} client has failed: {reply['message']}"
            self._replies[reply["id"]] = reply
        return self._replies.pop(number)["result"]

    def call(self, on: int, call: str, *args: object) -> Any:
        return self.result(self.begin(on, call, *args))

    def make(self, on: int | None, call: str, *args: object, **options: object) -> int:
        """Makes a client, a lock or a watch, and returns its number."""
        number = self.begin(on, call, *args, **options)
        self.result(number)
        return number


class User:
    """A program that holds a lock, and watches its own writes. Another of its clients waits for that lock.

    All its keys, except that of the lock, begin with the driver's name. `holder_of` reads the holder of
    a lock from the cluster.
    """

    def __init__(
        self, driver: Driver, holder_of: Callable[[str], str], servers: str | list[str], **options: object
    ) -> None:
        self._driver = driver
        self._client, waiter = (
            driver.make(None, "connect", servers, timeout=TIMEOUT, **options) for _ in range(2)
        )
        self._watch = driver.make(self._client, "watch", prefix=f"{driver.name}/")

        key = f"locks/{driver.name}"
        self._lock = driver.make(self._client, "lock", key, ttl=LOCK_TTL)
        self._next_lock = driver.begin(waiter, "lock", key, ttl=LOCK_TTL, wait=3600)

        fence = driver.call(self._lock, "fence")
        self._renewal = {"key": key, "holder": holder_of(key), "ttl_ms": 1000 * LOCK_TTL, "fence": fence}

    def update(self, operation: dict[str, Any]) -> None:
        """Makes an update. Fails if the lock is lost, and waits until the watch has seen a new key."""
        self._driver.call(self._client, "update", operation)
        self._check_lock()

        if "put" in operation:
            # The client's own renewals are too rare to meet each mix of versions.
            self._driver.call(self._client, "update", {"lock": self._renewal})
            while operation["put"]["key"] not in self._driver.call(self._watch, "items"):
                self._driver.call(self._watch, "next")

    def hand_over(self) -> None:
        """Releases the lock, which the waiter must then get with a higher fencing token."""
        self._check_lock()
        fence = self._driver.call(self._lock, "fence")
        self._driver.call(self._lock, "release")

        self._driver.result(self._next_lock)
        assert self._driver.call(self._next_lock, "fence") > fence, f"{self._driver.name}: a wrong token"
        self._driver.call(self._next_lock, "release")

    def _check_lock(self) -> None:
        assert not self._driver.call(self._lock, "lost"), f"the {self._driver.name} client has lost its lock"
