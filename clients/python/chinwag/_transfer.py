"""Export and import of the store as JSON lines.

The export uses queries and not `/v1/export`, so that it can pause, change its server, and advance the session.
"""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Any, Callable, Iterable, Iterator

from ._errors import Error, ImportFailed

if TYPE_CHECKING:
    from . import Client

#: An import collects lines for one request up to this number of bytes.
_PART_BYTES = 128 << 10

#: Marks a line that adds to the earlier lines of its key. Inside a text, the quotes would have escapes.
_CONTINUED = re.compile(rb'"continued"\s*:\s*true')

_COLLECTIONS = {"set", "map", "list", "too_large"}

#: The kinds of values that can have a time to live.
_EXPIRING = {"text", "bytes"}


def export_lines(client: Client, prefix: str, progress: Callable[[int], object] | None) -> Iterator[str]:
    for count, item in enumerate(client._scan(prefix), 1):
        is_large = any("too_large" in value for value in item["values"])
        for part, values in enumerate(_parts(client, item["key"]) if is_large else [item["values"]]):
            line = {"key": item["key"], "values": [_without_places(value) for value in values]}
            if item["ttl_ms"] is not None and _EXPIRING & values[-1].keys():
                line["ttl_ms"] = item["ttl_ms"]
            if part:
                line["continued"] = True
            yield json.dumps(line, ensure_ascii=False, separators=(",", ":")) + "\n"
        if progress:
            progress(count)


def _parts(client: Client, key: str) -> Iterator[list[Any]]:
    """Yields the values of a key that exceed one answer."""
    yield from filter(None, client._pages(key))
    if others := [value for value in client.query({"get": key})["values"] if not _COLLECTIONS & value.keys()]:
        yield others


def _without_places(value: dict[str, Any]) -> dict[str, Any]:
    return {"list": [text for _, text in value["list"]]} if "list" in value else value


def import_lines(
    client: Client, lines: Iterable[str | bytes], start_line: int, progress: Callable[[int], object] | None
) -> int:
    keys = 0
    number = max(start_line, 1)
    for body, key_lines in _requests(lines, start_line):
        try:
            keys += client._import(body, max(len(body) / _PART_BYTES, 1))
        except Error as error:
            index = min(error.line or 1, len(key_lines)) - 1
            raise ImportFailed(error, number + index, key_lines[index]) from error
        number += len(key_lines)
        if progress:
            progress(number - 1)
    return keys


def _requests(lines: Iterable[str | bytes], start_line: int) -> Iterator[tuple[bytes, list[int]]]:
    """Yields the body of each request, and for each of its lines the number of the line that begins its key."""
    body = bytearray()
    key_lines: list[int] = []
    key_line = 1
    for number, line in enumerate(lines, 1):
        text = (line.encode(errors="surrogatepass") if isinstance(line, str) else line).rstrip()
        if text and not _CONTINUED.search(text):
            key_line = number
        if number < start_line:
            continue
        if body and len(body) + len(text) > _PART_BYTES:
            yield bytes(body), key_lines
            body.clear()
            key_lines = []
        # JSON treats both characters alike, and the server counts only the first as the end of a line.
        body += text.replace(b"\n", b"\r") + b"\n"
        key_lines.append(key_line)
    if body:
        yield bytes(body), key_lines
