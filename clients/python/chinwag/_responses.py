"""Reads responses of HTTP/1.1 for the blocking transport. `_sockets` has the connections and their waits.

`http.client` would take more time than all the rest of a call, mostly in its parser for headers.
"""

import re
from collections.abc import Callable

#: The limit for the head of a response, and for each line between the chunks of its body.
_HEAD_BYTES_MAX = 1 << 16

#: The most bytes in one read of a head or a stream, and in one read of a long body.
_READ_BYTES, _BODY_READ_BYTES = 1 << 16, 1 << 20

_VERSION = b"HTTP/1."
_END_OF_HEAD = re.compile(rb"\n\r?\n")
_CHUNK_SIZE = re.compile(rb"([0-9a-fA-F]{1,16})[ \t]*(;.*)?")


class Reader:
    """The response to one request. All its methods raise `ConnectionError` if it is incomplete or malformed.

    `receive` waits for up to so many bytes, and returns none if the server has closed the connection.
    """

    __slots__ = ("_is_chunked", "_is_last", "_receive", "_rest", "_unread", "headers", "status")

    def __init__(self, receive: Callable[[int], bytes], method: str) -> None:
        """Reads the head."""
        self._receive = receive
        self._unread = b""

        head = self._read_head()
        while head[9] == "1":  # An interim response, such as "100 Continue".
            head = self._read_head()
        self.status = int(head[9:12])
        #: The headers in lower case. The API has none whose value depends on its case.
        self.headers: dict[str, str] = {}
        headers = self.headers
        for line in head.split("\n")[1:]:
            name, _, value = line.partition(":")
            headers[name] = value.strip()

        self._is_last = head[7] != "1" or "close" in headers.get("connection", "")
        self._is_chunked = False
        #: The bytes that remain of the body or its current chunk, or `None` if it ends with the connection.
        self._rest: int | None
        if method == "HEAD" or self.status in (204, 304):
            self._rest = 0
        elif headers.get("transfer-encoding") == "chunked":
            self._rest, self._is_chunked = 0, True
        elif (length := headers.get("content-length", "")).isdecimal() and len(length) < 20:
            self._rest = int(length)
        else:
            self._rest, self._is_last = None, True

    @property
    def allows_reuse(self) -> bool:
        """Whether the connection can take another request, once the body is read."""
        return not (self._is_last or self._unread)

    def read_body(self) -> bytes:
        # A short body has arrived with its head.
        if len(self._unread) == self._rest and not self._is_chunked:
            body, self._unread, self._rest = self._unread, b"", 0
            return body

        parts = []
        while part := self.read_part(_BODY_READ_BYTES):
            parts.append(part)
        return b"".join(parts)

    def read_part(self, bytes_max: int = _READ_BYTES) -> bytes:
        """Returns the next bytes of the body as soon as there are any, or empty bytes at its end."""
        if self._rest == 0 and self._is_chunked:
            self._begin_chunk()
        if self._rest == 0:
            return b""

        size = min(self._rest or bytes_max, bytes_max)
        if self._unread:
            part, self._unread = self._unread[:size], self._unread[size:]
        else:
            part = self._receive(size)

        if self._rest is not None:
            if not part:
                raise ConnectionError("it has closed the connection")
            self._rest -= len(part)
        return part

    def _read_head(self) -> str:
        data = self._unread or self._receive(_READ_BYTES)
        while not (end := _END_OF_HEAD.search(data)):
            # Another protocol may never send an empty line.
            if not _VERSION.startswith(data[: len(_VERSION)]):
                raise _not_http(data)
            data = self._extended(data)

        if not data.startswith(_VERSION) or end.start() < 12 or not data[9:12].isdigit():
            raise _not_http(data)
        self._unread = data[end.end() :]
        return data[: end.start()].lower().decode("latin-1")

    def _begin_chunk(self) -> None:
        # The line break that ends the previous chunk is read only now, so that a watch does not wait for it.
        line = self._read_line() or self._read_line()
        if not (size := _CHUNK_SIZE.fullmatch(line)):
            raise ConnectionError(f"{line[:40]!r} is not the size of a chunk")

        self._rest = int(size[1], 16)
        if self._rest == 0:
            while self._read_line():  # The trailers.
                pass
            self._is_chunked = False

    def _read_line(self) -> bytes:
        while b"\n" not in self._unread:
            self._unread = self._extended(self._unread)

        line, _, self._unread = self._unread.partition(b"\n")
        return line.removesuffix(b"\r")

    def _extended(self, data: bytes) -> bytes:
        """Returns an incomplete head or line with the bytes that follow it."""
        if len(data) >= _HEAD_BYTES_MAX:
            raise ConnectionError("the head of the response or of a chunk is too long")
        if not (part := self._receive(_READ_BYTES)):
            raise ConnectionError("it has closed the connection")
        return data + part


def _not_http(data: bytes) -> ConnectionError:
    return ConnectionError(f"{data[:40].decode('latin-1')!r} is not HTTP")
