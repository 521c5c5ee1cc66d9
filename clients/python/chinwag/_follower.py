"""Keeps a watch connected, and fails over between servers without missing a change.

A notification carries a cursor, from which another server can resume the watch. A server is isolated if it
has no contact with a quorum, so its data may be stale. `_watch` turns the notifications into events.

A watch runs at the server of its session, because the session adopts each cursor. If the two were on
different sides of a cut, no server could serve the session. So a watch follows its session, and takes it
along when it fails over.
"""

import math
from collections import deque
from typing import Any
from urllib.parse import urlencode

from ._clock import monotonic
from ._errors import LOCAL, TRANSIENT, Error, NotSent, classified, failure, from_json, is_not_issued
from ._requests import PAUSE, Attempt, Requests, leave_isolated
from ._servers import CHECK_TIME, Failures, Server
from ._session import Tokens
from ._transport import Expired, Stream

#: Seconds of silence after which a watch gives up its connection. A server sends a heartbeat every 15.
_IDLE_TIMEOUT = 25.0

#: Seconds of silence after which a watch pings its server, if it has another one to fail over to. The ping
#: gets the same time. Both grow by two round trips, because a ping may need a new connection.
_STALL_TIMEOUT = 0.6

#: Seconds of silence after which a resumed watch counts as connected. If nothing has changed, a server sends
#: nothing, but an isolated one says so at once.
_SETTLE_TIME = 0.5

#: Seconds within which an idle watch notices that it was closed, or that its session has moved or ended.
_INTERVAL = 0.25


class _SessionMoved(Exception):
    """The session has left the server of a watch."""


class _Settled(Exception):
    """A resumed watch has been silent for `_SETTLE_TIME`."""


class Follower:
    """Reads the notifications of a watch at the server of its session, and fails over if that one fails.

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
        if not self._servers.is_store and "query" in selection:
            self._session.probe_query = selection["query"].encode()

        #: The server that the session had when the watch last looked, and the one that the watch tries next.
        self._home = self._server = self._session.current
        self._failures = Failures(self._servers)
        self._moves = 0
        self._resume_at = -math.inf
        #: The connection state that was last reported to the caller.
        self._is_connected = True

    async def next(self) -> list[Any]:
        """Returns the next news: notifications, and the events `disconnected` and `connected`."""
        while True:
            try:
                self._events = self._events or await self._connect(await self._choose_server())
                news = await self._receive(self._events)
            except _SessionMoved:
                self.disconnect()
                continue
            except Error as error:
                news = await self._on_failure(error)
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

        if (home := self._session.choose_server()) is not self._home:
            self._home = self._server = home
        while self._failures.retry_at(self._server) > monotonic() and not self._session.loss:
            await self.requests.sleep(PAUSE)
            self._server = self._servers.after(self._server)
        return self._server

    async def _connect(self, server: Server) -> "_Events":
        parameters = {**self._selection, "since": self.since} if self.since else self._selection
        request = server.request("watch?" + urlencode(parameters))
        request.is_watch = True

        share = min(self._session.timeout / len(self._servers.all), _IDLE_TIMEOUT)
        attempt = Attempt(self.requests, server, share, self._failures.stall_timeout(server))

        # A watch that resumes needs the tokens too, because a gateway must find their side of a cut.
        response = await attempt.send(request, await attempt.tokens())
        if not response.stream:
            raise server.error_in(response)

        try:
            if server is not self._home:
                await self._take_session_to(server)
        except BaseException:
            response.stream.close()
            raise
        return _Events(self.requests, server, response.stream, math.inf if self.since else share)

    async def _take_session_to(self, server: Server) -> None:
        """Moves the session from the server that has failed the watch, unless it needs that server."""
        home = self._home
        probed = self._session.seen

        # Without its server, the session is lost anyway if no other one has its updates.
        if probed and not home.is_gone:
            requests = Requests(self._session.fork(), self.requests.transport)
            requests.until = self.requests.until
            try:
                await requests.probe(server, CHECK_TIME + server.allowance)
            except Error as error:
                # With its own code, this refusal could end a session whose server is only restarting.
                if self._session.current is home:
                    raise Error("timeout", f"the session cannot follow its watch: {error}") from None

        is_unreachable = home.is_silent or isinstance(self._failures.last.get(home), NotSent)
        if not (is_unreachable or home.is_gone or self._session.leave_if_idle(home, server, probed, probed)):
            raise Error("timeout", "the session cannot follow its watch while its calls use another server")
        self.requests.leave(home, server, may_relapse=not is_unreachable)
        self._home = server

    async def _receive(self, events: "_Events") -> list[Any]:
        """Handles one server-sent event. Returns what `next` should return, or nothing to keep waiting."""
        server = events.server
        events.can_resume = self.since is not None
        name, data = await events.next()

        if name == "message":
            notification = from_json(server.url, data)
            await self._on_notification(server, notification["cursor"])
            return [*self._on_progress(events), notification]

        if name == "failed":
            error = failure(server.url, 500, data)
            if error.code == "session_lost" and not is_not_issued(data):
                await self.requests.check_timeline(server)
            raise error

        if name == "isolated":
            self._failures.last.pop(server, None)
            events.has_worked = events.is_isolated = True
            return self._report(f"{server.url} has no contact with a quorum")

        if name == "connected":
            events.is_isolated = False
            return self._on_progress(events)
        return []

    def _on_progress(self, events: "_Events") -> list[Any]:
        """Forgets the earlier failures, whose backoff would otherwise delay the next failover."""
        self._moves, self._failures = 0, Failures(self._servers)
        events.has_worked = True
        return [] if events.is_isolated else self._report(None)

    async def _on_notification(self, server: Server, cursor: str | None) -> None:
        if cursor:
            await self.requests.check_timeline(server, cursor)
            earlier = (self.since or "").partition("-")[0]
            if not self._session.adopt_at(server, cursor.partition("-")[0], Tokens([earlier])):
                raise _SessionMoved

        self.since = cursor

    async def _on_failure(self, error: Error) -> list[Any]:
        server = self._server
        self._leave(server, error)

        self._failures.add(server, error)
        witness = server if error.code == "session_lost" else self._failures.witness_of_loss()
        if witness:
            await self.requests.end_if_refused(witness, CHECK_TIME)
        self._session.check()

        final = self._failures.final_refusal() if error.code in TRANSIENT | LOCAL else error
        if final:
            raise classified(final, False) from None
        return self._report(str(error))

    def _leave(self, server: Server, error: Error) -> None:
        # The end of a working connection is no reason to move the session, because a proxy can cause it.
        has_worked = self._events is not None and self._events.has_worked
        may_be_healthy = has_worked and error.code == "no_answer" and not server.is_silent
        self._server = server if may_be_healthy else self._servers.after(server)

        self.disconnect()
        self._moves += 1
        self._resume_at = monotonic() + PAUSE * min(1 + self._moves // len(self._servers.all), 10)

    def _report(self, problem: str | None) -> list[Any]:
        """Returns an event if the watch has lost or regained its contact with the cluster."""
        was_connected, self._is_connected = self._is_connected, problem is None
        if was_connected == self._is_connected:
            return []
        return [{"kind": "connected"} if problem is None else {"kind": "disconnected", "reason": problem}]


class _Events:
    """The server-sent events of one connection."""

    def __init__(self, requests: Requests, server: Server, stream: Stream, first_within: float) -> None:
        self.stream = stream
        self.server = server
        #: Whether the server has said that it is isolated.
        self.is_isolated = False
        #: Whether the server has shown that it serves the watch.
        self.has_worked = False
        #: Whether the watch has a cursor. Otherwise it is loading, and would start over at another server.
        self.can_resume = False
        self._requests = requests
        self._has_read = False
        #: The deadline for the first notification. A replica that lacks updates of the session sends only
        #: heartbeats, which would otherwise keep the watch waiting forever.
        self._first_by = monotonic() + first_within
        self._lines: deque[bytes] = deque()
        self._rest = bytearray()

    async def next(self) -> tuple[str, bytes]:
        """Returns the name and the data of the next event. A heartbeat (a comment) has an empty name."""
        if self.can_resume and not self._has_read:
            try:
                await self._read(monotonic() + _SETTLE_TIME)
            except _Settled:
                return "connected", b""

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
                    raise self.server.explain(Expired(), is_sent=True)
                return "", b""

    async def _read(self, settles_at: float = math.inf) -> None:
        self._has_read = True
        limit = _Wait(self._requests, self.server, self.is_isolated, self.can_resume, settles_at)
        try:
            part = await self.stream.read(limit)
        except (OSError, Expired) as problem:
            raise self.server.explain(problem, is_sent=True) from None
        if not part:
            raise Error("no_answer", f"{self.server.url} has ended the watch")

        self._rest += part
        if b"\n" in part:
            *lines, last = bytes(self._rest).split(b"\n")
            self._lines.extend(lines)
            self._rest = bytearray(last)


class _Wait(Attempt):
    """The wait for the next bytes of a watch. It also ends when the watch should follow its session."""

    def __init__(
        self, requests: Requests, server: Server, is_isolated: bool, can_resume: bool, settles_at: float
    ) -> None:
        super().__init__(requests, server, _IDLE_TIMEOUT, _STALL_TIMEOUT + 2 * (server.round_trip or 0))
        self._is_isolated = is_isolated
        self._can_resume = can_resume
        self._settles_at = settles_at

    def next_wait(self) -> float:
        if self._session.current is self.server:
            if self._is_isolated:
                leave_isolated(self._session, self.server)
        elif self._can_resume:
            raise _SessionMoved

        if monotonic() >= self._settles_at:
            raise _Settled

        # Only a failover is worth frequent checks, because a process can have many idle watches.
        self.interval = Attempt.interval if self.server.is_silent else _INTERVAL
        return super().next_wait()
