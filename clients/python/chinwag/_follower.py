"""Keeps a watch connected, and fails over between servers without missing a change.

A notification carries a cursor, from which another server can resume the watch. A server is isolated if it
has no contact with a quorum, so its data may be stale. `_watch` turns the notifications into events.
"""

import math
from collections import deque
from time import monotonic
from typing import Any
from urllib.parse import urlencode

from ._errors import LOCAL, TRANSIENT, Error, classified, failure, from_json, is_not_issued
from ._requests import PAUSE, Attempt, Requests
from ._servers import CHECK_TIME, Failures, Server
from ._session import Tokens
from ._transport import Expired, Stream

#: Seconds of silence after which a watch gives up its connection. A server sends a heartbeat every 15.
_IDLE_TIMEOUT = 25.0

#: Seconds of silence after which a watch pings its server, if it has another one to fail over to.
_STALL_TIMEOUT = 2.0

#: Seconds within which an idle watch notices that it was closed, or that its session has ended.
_INTERVAL = 0.25

#: Seconds for which a watcher stays at an isolated server after it has found no better one.
_ISOLATED_STAY = 10.0


class Follower:
    """Continues at the next server if the connection ends, or if the server reports that it is isolated.

    This is a class, because a generator would end with an interrupted call, or with its event loop.
    """

    def __init__(self, requests: Requests, selection: dict[str, str], since: str | None = None) -> None:
        self._events: _Events | None = None
        self.requests = requests
        #: The cursor at which the next connection begins.
        self.since = since
        self._selection = selection
        self._session = requests.session
        self._servers = requests.session.servers

        self._server: Server | None = None
        self._failures = Failures(self._servers)
        self._moves = 0
        self._resume_at = -math.inf
        self._stays_until: dict[Server, float] = {}
        #: The connection state that was last reported to the caller.
        self._is_connected = True

    async def next(self) -> Any:
        """Returns a notification, or the event `disconnected` or `connected`."""
        while True:
            server = await self._choose_server()
            try:
                news = await self._receive(server)
            except Error as error:
                self._leave(server)
                news = await self._on_failure(server, error)
            if news:
                return news

    def disconnect(self) -> None:
        """Closes the connection. Call this after an interruption of `next`, which then connects again."""
        events, self._events = self._events, None
        if events:
            events.stream.close()

    def __del__(self) -> None:
        self.disconnect()

    async def _choose_server(self) -> Server:
        await self.requests.sleep(self._resume_at - monotonic())

        self._server = self._server or self._session.choose_server()
        while self._failures.retry_at(self._server) > monotonic() and not self._session.loss:
            await self.requests.sleep(PAUSE)
            self._server = self._servers.after(self._server)
        return self._server

    async def _receive(self, server: Server) -> Any:
        """Handles one server-sent event. Returns what `next` should return, or `None` to keep waiting."""
        if self._events:
            name, data = await self._events.next()
        else:
            self._events = await self._connect(server)
            name, data = "connected", b""

        news = None
        if name == "message":
            news = from_json(server.url, data)
            await self._on_notification(server, news["cursor"])
        elif name == "failed":
            error = failure(server.url, 500, data)
            if error.code == "session_lost" and not is_not_issued(data):
                await self.requests.check_timeline(server)
            raise error
        elif name in ("isolated", "connected"):
            self._failures.last.pop(server, None)
            is_isolated = name == "isolated"
            news = self._report(f"{server.url} has no contact with a quorum" if is_isolated else None)

        has_choice = len(self._servers.all) > 1
        if not self._is_connected and has_choice and monotonic() > self._stays_until.get(server, -math.inf):
            self._stays_until[server] = monotonic() + _ISOLATED_STAY
            self._leave(server)
        return news

    async def _connect(self, server: Server) -> "_Events":
        parameters = {**self._selection, "since": self.since} if self.since else self._selection
        request = server.request("watch?" + urlencode(parameters))
        request.is_watch = True

        share = min(self._session.timeout / len(self._servers.all), _IDLE_TIMEOUT)
        attempt = Attempt(self.requests, server, share, self._failures.stall_timeout(server))

        # When a watch resumes, its cursor already says what it has seen, so it sends no tokens.
        sent = Tokens() if self.since else await attempt.tokens()
        response = await attempt.send(request, sent)
        attempt.accept(response, sent)

        assert response.stream, "a successful watch has a stream"
        return _Events(self.requests, server, response.stream, math.inf if self.since else share)

    async def _on_notification(self, server: Server, cursor: str | None) -> None:
        if cursor:
            await self.requests.check_timeline(server, cursor)
            earlier = (self.since or "").partition("-")[0]
            self._session.adopt(cursor.partition("-")[0], Tokens([earlier]))

        self._moves, self._failures = 0, Failures(self._servers)
        self.since = cursor

    async def _on_failure(self, server: Server, error: Error) -> Any:
        self._failures.add(server, error)
        witness = server if error.code == "session_lost" else self._failures.witness_of_loss()
        if witness:
            await self.requests.end_if_refused(witness, CHECK_TIME)
        self._session.check()

        final = self._failures.final_refusal() if error.code in TRANSIENT | LOCAL else error
        if final:
            raise classified(final, False) from None
        return self._report(str(error))

    def _leave(self, server: Server) -> None:
        self.disconnect()
        self._moves += 1
        self._resume_at = monotonic() + PAUSE * min(1 + self._moves // len(self._servers.all), 10)
        self._server = self._servers.after(server)

    def _report(self, problem: str | None) -> dict[str, str] | None:
        """Returns an event if the watch has lost or regained its contact with the cluster."""
        was_connected, self._is_connected = self._is_connected, problem is None
        if was_connected == self._is_connected:
            return None
        return {"kind": "connected"} if problem is None else {"kind": "disconnected", "reason": problem}


class _Events:
    """The server-sent events of one connection."""

    def __init__(self, requests: Requests, server: Server, stream: Stream, first_within: float) -> None:
        self.stream = stream
        self._requests = requests
        self._server = server
        #: The deadline for the first notification. A replica that lacks updates of the session sends only
        #: heartbeats, which would otherwise keep the watch waiting forever.
        self._first_by = monotonic() + first_within
        self._lines: deque[bytes] = deque()
        self._rest = bytearray()

    async def next(self) -> tuple[str, bytes]:
        """Returns the name and the data of the next event. A heartbeat (a comment) has an empty name."""
        name = "message"
        while True:
            while not self._lines:
                await self._read()

            field, colon, value = self._lines.popleft().partition(b":")
            if field == b"event":
                name = value.decode(errors="replace").strip()
            elif field == b"data":
                if name == "message":
                    self._first_by = math.inf
                return name, value
            elif colon and not field:
                if monotonic() > self._first_by:
                    raise self._server.explain(Expired(), is_sent=True)
                return "", b""

    async def _read(self) -> None:
        limit = Attempt(self._requests, self._server, _IDLE_TIMEOUT, _STALL_TIMEOUT)
        limit.interval = _INTERVAL
        try:
            part = await self.stream.read(limit)
        except (OSError, Expired) as problem:
            raise self._server.explain(problem, is_sent=True) from None
        if not part:
            raise Error("no_answer", f"{self._server.url} has ended the watch")

        self._rest += part
        if b"\n" in part:
            *lines, last = bytes(self._rest).split(b"\n")
            self._lines.extend(lines)
            self._rest = bytearray(last)
