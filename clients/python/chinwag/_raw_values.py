"""Sends and reads large texts and bytes as the bodies of `/v1/kv/KEY`, without JSON and Base64.

`_update` decides whether a write may take this form. A read learns the size of a value only from its answer,
so a client remembers which keys have had a large one.
"""

import re
from collections import OrderedDict
from typing import Any, NamedTuple
from urllib.parse import quote

from ._process import process
from ._transport import Response

#: The bytes or characters from which a value counts as large. This exceeds the name of a lock's holder.
LARGE = 16 << 10

#: The most keys with large values that a client remembers.
_KEYS_MAX = 1024

#: The most characters of a key in a path, each of which can take twelve bytes there.
_KEY_LENGTH_MAX = 300

#: The keys that are still the same after a proxy has normalized the path. It would resolve `..` and `//`.
_STABLE_KEY = re.compile(r"(?:[\w:@=,~-][\w:@=,~. -]*(?:/(?!\Z)|\Z))+")

_TEXT, _BYTES = "text/plain; charset=utf-8", "application/octet-stream"


class RawWrite(NamedTuple):
    """A request with `PUT`. It is the same update as its JSON, so a retry can have either form."""

    key: str
    path: str
    content_type: str
    body: bytes


class LargeKeys:
    """The keys that had a large value when a client last read or wrote them."""

    def __init__(self) -> None:
        #: The path for reading each key. The one that was used last comes last.
        self.paths: OrderedDict[str, str] = OrderedDict()

    def add(self, key: str) -> None:
        if path := _path_of(key):
            with process().mutex:
                self.paths[key] = path + "?raw=true"
                self.paths.move_to_end(key)
                if len(self.paths) > _KEYS_MAX:
                    self.paths.popitem(last=False)

    def discard(self, key: str) -> None:
        with process().mutex:
            self.paths.pop(key, None)


def raw_write(change: dict[str, Any]) -> RawWrite | None:
    """Returns the other form of a change that `put` has made, if its value is large and lasting."""
    if fields := change.get("put"):
        value = fields["value"]
    elif (fields := change.get("write")) and fields["ttl_ms"] is None:
        [value] = fields["value"].values()
    else:
        return None
    if len(value) < LARGE or not (path := _path_of(fields["key"])):
        return None

    if isinstance(value, str):
        return RawWrite(fields["key"], path, _TEXT, value.encode())
    return RawWrite(fields["key"], path, _BYTES, value)


def raw_value(response: Response) -> str | bytes | None:
    """Returns the value in the response to a raw read, or `None` if `get` might have another answer.

    The server sends the last value of a key. For a lock, that is a waiter, whereas `get` returns the holder.
    """
    if response.status != 200 or not response.token or len(response.body) < LARGE:
        return None

    content_type = response.headers.get("content-type")
    if content_type == _TEXT:
        return response.body.decode()
    return response.body if content_type == _BYTES else None


def _path_of(key: str) -> str | None:
    is_usable = len(key) <= _KEY_LENGTH_MAX and _STABLE_KEY.fullmatch(key)
    return "kv/" + quote(key) if is_usable else None
