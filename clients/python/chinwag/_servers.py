"""Tracks which servers of a client answer, and which timeline they serve.

A server is silent if it answers no ping, and down if it has answered nothing for longer than a restart takes.
It lags if it answers, but keeps a session waiting that another server can serve, as during a catch-up.
It is only busy if it completes requests slowly. Then calls wait longer, because a retry adds to the load.
It is slow if it says so, because its disk is much slower than those of its peers. Calls then begin at an
alternative: a server that has shown that it gets the updates of the slow one.

A timeline is one history of a cluster, and each restore from a backup starts a new one. A client must follow
when its whole cluster is restored, but must avoid a machine that was restored while the original cluster
keeps running.

All sessions of a client share this knowledge. `_requests` sends their requests.
"""

import functools
import math
import os
import re
import ssl
import uuid
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote, urlsplit

from ._clock import monotonic
from ._errors import BUSY, LOCAL, Error, NotSent, failure, incomplete
from ._members_clock import MembersClock
from ._process import process
from ._raw_values import LargeKeys
from ._sockets import sockets
from ._tokens import parse_timeline
from ._transport import Expired, Job, Limit, Origin, Request, Response, SharedJob, Slots, Tls, Transport
from ._types import checked, list_of

#: Seconds of failures after which a server counts as down. A restart takes less.
_RESTART_TIME = 5.0

#: Seconds without any response after which a server gets a ping. It has the same time to answer that.
_STALL_TIMEOUT = 0.4

#: The timeout, in seconds, for asking a server whether it can serve a session, or for its timeline.
CHECK_TIME = 2.0

#: Seconds after which a ping is given up.
_PING_TIMEOUT = 4.0

#: Seconds for which a server must be unreachable before a session gives up the updates that only it has.
_GONE_AFTER = 3.0

#: Seconds between retries at a proxy that keeps refusing a call. A busy server asks for the same pause.
_REFUSAL_PAUSE = 1.0

#: Seconds between two questions whether a server is still slow, or has become an alternative.
_RECHECK_PAUSE = 1.0

#: The pause for an alternative doubles up to this number of seconds, if calls keep failing there.
_RECHECK_PAUSE_MAX = 60.0

#: A query of the store that reads nothing, but needs everything that the session has seen.
EMPTY_QUERY = b'{"read":[]}'

#: The first bytes with which a server of TLS refuses plain HTTP, as the errors of both transports quote them.
_TLS_ALERT = re.compile(r"\\+x15\\+x03")

#: The greatest number in an idempotency key.
_KEY_NUMBER_MAX = 2**30 - 1


class Pool(NamedTuple):
    """The number of connections to one server that a transport uses for a purpose."""

    purpose: str
    size: int
    #: Whether new calls may overtake those that have too little time left. This would be wrong for a lease,
    #: whose renewal is then most urgent.
    allows_overtaking: bool = False


# The pools are separate, so that a burst of calls neither ends a lease nor makes a server look silent.
CALLS = Pool("calls", 64, allows_overtaking=True)
ORDERED = Pool("calls that wait for a quorum, and so perhaps for other sites", 64, allows_overtaking=True)
FIRST_TRIES = Pool("requests that many queries share, and that never wait at the server", 16)
LOCK_QUEUES = Pool("joining and leaving the queues of locks", 16)
RENEWALS = Pool("renewals of leases", 32)
PROBES = Pool("probes of preferred servers", 4)
_TIMELINES = Pool("questions for the timeline", 4)
_PINGS = Pool("pings and checks for lag, of which each client has only a few", 64)


class Probe(NamedTuple):
    """A query that a server answers only when it has all updates that these session tokens cover."""

    query: bytes
    tokens: str


class Server:
    """One server of the HTTP API, and what the client knows about its health."""

    def __init__(self, url: str, headers: dict[str, str], tls: Tls | None) -> None:
        self.url = url
        parts = urlsplit(url)
        if parts.scheme == "https":
            self._origin = Origin(parts.hostname or "", parts.port or 443, tls or _trusting_the_system())
        else:
            self._origin = Origin(parts.hostname or "", parts.port or 80, None)

        self._prefix = quote(parts.path, safe="/%:@!$&'()*+,;=") + "/v1/"
        self._headers = {"Host": parts.netloc.encode("idna").decode(), **headers}

        #: Whether no proxy or NAT is in between. Only the response to a checked update shows that.
        self.is_direct: bool | None = None
        #: The time before which the server gets no first try, and how many in a row have had no answer.
        self.first_tries_at, self.misses = -math.inf, 0
        self.heard_at = self._failed_at = -math.inf
        #: The times of the first failure and of the first ping since the last response.
        self._failing_since = self._pinged_since = math.inf
        #: Whether all requests have failed without a response, for longer than a restart takes.
        self.is_down = False
        self._unanswered_since = math.inf
        #: The seconds of the fastest response so far.
        self.round_trip: float | None = None
        #: The time of the last successful response to a call.
        self.completed_at = -math.inf
        self._busy_until = -math.inf
        #: While the server lags: a probe that it must answer before new sessions begin here again.
        self._overdue: Probe | None = None
        #: Whether the last response had the header `Chinwag-Slow`.
        self.is_slow = False
        #: Whether calls may begin here instead of at a slow server.
        self.is_alternative = False
        self.last_token = ""
        self._recheck_at, self._recheck_pause = -math.inf, _RECHECK_PAUSE
        self._alternative_checks: SharedJob[None] = SharedJob()
        self._pings: SharedJob[None] = SharedJob()
        self._lag_checks: SharedJob[None] = SharedJob()
        self._timelines: SharedJob[int | None] = SharedJob()
        #: The semaphores of the transport that has used each pool last.
        self._slots: dict[Pool, Slots] = {}

    @property
    def is_silent(self) -> bool:
        """Whether a ping has gone unanswered, so that a request would probably hang too.

        A server that refuses connections is not silent, because trying it costs no time.
        """
        return monotonic() >= self._pinged_since + _STALL_TIMEOUT

    @property
    def takes_first_tries(self) -> bool:
        """Whether first tries have no pause, and no failure, ping or lag puts the server in doubt."""
        is_responsive = self._unanswered_since == self._pinged_since == math.inf
        return is_responsive and not self._overdue and monotonic() >= self.first_tries_at

    @property
    def is_gone(self) -> bool:
        """Whether the server has been unreachable for longer than a short pause or restart."""
        until = monotonic() if self._pings.is_pending else self._failed_at
        return until >= min(self._failing_since, self._pinged_since) + _GONE_AFTER

    @property
    def is_lagging(self) -> bool:
        return self._overdue is not None

    @property
    def allowance(self) -> float:
        """The extra seconds that a request gets, because this server has just completed others slowly.

        It is twice the time of such a request, and runs down from the moment of its response.
        """
        return max(self._busy_until - monotonic(), 0)

    def _on_sign_of_life(self, sent_at: float, is_completion: bool) -> None:
        with process().mutex:
            self.heard_at = now = monotonic()
            self.is_down = False
            self._failing_since = self._pinged_since = self._unanswered_since = math.inf

            took = now - sent_at
            if not self.round_trip or took < self.round_trip:
                self.round_trip = took
            if is_completion:
                self.completed_at = now
                if now + 2 * took > self._busy_until:
                    self._busy_until = now + 2 * took

    def on_no_response(self, sent_at: float) -> None:
        with process().mutex:
            self._unanswered_since = min(self._unanswered_since, max(sent_at, self.heard_at))
            self.is_down = monotonic() >= self._unanswered_since + _RESTART_TIME

    def on_failure(self) -> None:
        with process().mutex:
            self._failed_at = monotonic()
            self._failing_since = min(self._failing_since, self._pinged_since, self._failed_at)

    def on_failed_call(self) -> None:
        """Stops using this server as an alternative, so that avoiding a slow one does not cost each call."""
        with process().mutex:
            if self.is_alternative:
                # Back off, because a server can pass the check and still fail calls, as with a full disk.
                self.is_alternative = False
                self._recheck_pause = min(2 * self._recheck_pause, _RECHECK_PAUSE_MAX)
                self._recheck_at = monotonic() + self._recheck_pause

    def forget_alternative(self) -> None:
        self.is_alternative, self._recheck_pause = False, _RECHECK_PAUSE

    def slots(self, transport: Transport, pool: Pool) -> Slots:
        slots = self._slots.get(pool)
        if not slots or slots.transport is not transport:
            slots = self._slots[pool] = transport.slots((self._origin, pool), pool.size)
        return slots

    def request(self, path: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> Request:
        method = "GET" if body is None else "POST"
        return Request(method, self._origin, self._prefix + path, self._headers | (headers or {}), body)

    async def send(self, transport: Transport, request: Request, limit: Limit, *, is_call: bool) -> Response:
        """Sends a request, and notes what its outcome says about this server. A check is no call."""
        sent_at = monotonic()
        response = await self.exchange(transport, request, limit)
        self.on_response(response, sent_at, is_call=is_call)
        return response

    async def exchange(self, transport: Transport, request: Request, limit: Limit) -> Response:
        """Sends a request, and leaves it to the caller whether its response counts for `on_response`."""
        sent_at = monotonic()
        try:
            return await transport.send(request, limit)
        except (OSError, Expired) as problem:
            self.on_no_response(sent_at)
            raise self.explain(problem, request.is_sent) from None

    def on_response(self, response: Response, sent_at: float, *, is_call: bool) -> None:
        # A proxy's error page is no sign of life, and neither is the error of a server whose disk hangs.
        if response.status < 500 or "chinwag-service-version" in response.headers:
            self._on_sign_of_life(sent_at, is_call and response.status == 200)
            self.last_token = response.token or self.last_token
            self.is_slow = "chinwag-slow" in response.headers
        else:
            self.on_no_response(sent_at)

    def error_in(self, response: Response) -> Error:
        error = failure(self.url, response.status, response.body)
        if (delay := response.headers.get("retry-after", "")).isdecimal():
            error.retry_after = float(delay)
        return error

    def explain(self, problem: OSError | Expired, is_sent: bool) -> Exception:
        """Turns the failure of a connection into an error of this package."""
        if isinstance(problem, Expired):
            causes = "it may hang, or lack a quorum or the updates of this session"
            return Error("timeout", f"{self.url} has not completed the request in time: {causes}", 0, is_sent)
        if isinstance(problem, TimeoutError) and problem.errno is None:
            return problem  # It comes from a signal handler of the caller, and not from the system.
        if is_sent and not self._origin.tls and _TLS_ALERT.search(str(problem)):
            return Error("no_answer", f"{self.url} answers with TLS: use https in its URL", 0, True)
        if is_sent:
            return incomplete(self.url, problem)

        remedy = "check `ca`" if isinstance(problem, ssl.CertificateError) else "check the URL and the server"
        return NotSent("no_answer", f"cannot connect to {self.url}: {problem}: {remedy}")

    def ping(self) -> Job[None]:
        """Sends a request that waits for no replica, to tell a silent server from a slow request."""
        with process().mutex:
            if not self._pings.is_pending:
                self._pinged_since = min(self._pinged_since, monotonic())
        return self._pings.start(self._ping)

    def check_lag(self, probe: Probe, others: list["Server"]) -> None:
        """Finds out in the background whether this server lags behind one of the others."""
        if not self._overdue:
            self._lag_checks.start(lambda: self._check_lag(probe, others))

    def check_catch_up(self) -> None:
        """Finds out in the background whether a lagging server has caught up."""
        if probe := self._overdue:
            self._lag_checks.start(lambda: self._check_catch_up(probe))

    def recheck(self, slow: "Server") -> None:
        """Finds out in the background whether this server is still slow, or is an alternative to `slow`."""
        if monotonic() < self._recheck_at:
            return
        self._recheck_at = monotonic() + _RECHECK_PAUSE

        if self.is_slow:
            self.ping()
        elif not self.is_alternative:
            self._alternative_checks.start(lambda: self._check_alternative(slow))

    def ask_timeline(self) -> Job[int | None]:
        """Asks for the timeline that the server has now."""
        return self._timelines.start(self._timeline)

    async def _ping(self) -> None:
        began = monotonic()
        request = self.request("openapi.json")
        request.method = "HEAD"
        await self._send_in_background(request, _PINGS, _PING_TIMEOUT)

        if self.heard_at < began:
            self.on_failure()
        if monotonic() < began + _STALL_TIMEOUT:
            self._pinged_since = math.inf

    async def _check_lag(self, probe: Probe, others: list["Server"]) -> None:
        timeout = _STALL_TIMEOUT + self.allowance
        if any(other.is_slow and not other.is_gone for other in others):
            timeout += CHECK_TIME  # The gossip of a slow server is late at all the others.
        if await self._send_probe(probe, timeout) or self.is_silent:
            return

        for other in others:
            response = None if other.is_silent else await other._send_probe(probe, CHECK_TIME)
            if self.allowance > timeout:
                return  # The server has turned out to be so busy that the probe had too little time.
            if response and response.status == 200 and response.token:
                # This token covers all that the other server has. With an earlier one, sessions would return
                # in the middle of the catch-up.
                self._overdue = probe._replace(tokens=response.token)
                return

    async def _check_catch_up(self, probe: Probe) -> None:
        # A refusal counts too, because a server that knows that it cannot get the updates delays nobody.
        if await self._send_probe(probe, _PING_TIMEOUT):
            self._overdue = None

    async def _check_alternative(self, slow: "Server") -> None:
        # A ping is not enough. If a session wrote both at the slow server and at one that is cut off from it,
        # neither could serve that session.
        probe = Probe(EMPTY_QUERY, slow.last_token)
        response = await self._send_probe(probe, _PING_TIMEOUT + slow.allowance)
        # Only the store knows this query, so for another service we learn only that the server is up.
        self.is_alternative = response is not None and response.status in (200, 400)

    async def _send_probe(self, probe: Probe, timeout: float) -> Response | None:
        request = self.request("query", probe.query, {"Chinwag-Session": probe.tokens})
        return await self._send_in_background(request, _PINGS, timeout)

    async def _timeline(self) -> int | None:
        response = await self._send_in_background(self.request("session"), _TIMELINES, CHECK_TIME)
        return (
            parse_timeline(response.token) if response and response.status == 200 and response.token else None
        )

    async def _send_in_background(self, request: Request, pool: Pool, timeout: float) -> Response | None:
        limit, slots = Limit(timeout), self.slots(sockets(), pool)
        try:
            with suppress(Error):
                if await slots.acquire(limit, lambda: limit.end):
                    return await self.send(sockets(), request, limit, is_call=False)
            return None
        finally:
            slots.release(limit)


class Servers:
    """The servers in the order of preference, and all else that the sessions of one client share."""

    def __init__(
        self, urls: str | Iterable[str], token: str | None, ca: Any, service_version: int | None
    ) -> None:
        urls = [_base(url) for url in list_of("urls", [urls] if isinstance(urls, str) else urls, str)]
        if not urls:
            raise ValueError('`urls` is empty: name a server, such as "http://localhost:8080"')
        if token is not None and not (checked("token", token, str) and token.isprintable()):
            raise ValueError("`token` is empty or has a line break: pass the secret alone, or None")

        headers = {"Authorization": f"Bearer {token}"} if token else {}
        # The caller states the service version. If we took it from a server, an upgrade could silently change
        # the meaning of this program's requests.
        version = "kv" if service_version is None else checked("service_version", service_version, int)
        headers["Chinwag-Service-Version"] = str(version)

        tls = None if ca is None else _trusting(os.fspath(ca))
        self.is_store = service_version is None
        self.large_keys = LargeKeys()
        self.all = [Server(url, headers, tls) for url in dict.fromkeys(urls)]
        #: The members' time, if a backend needs it. Other clients save the time for reading it.
        self.clock: MembersClock | None = None
        #: Whether `check_slowness` has found a slow server the last time.
        self._had_slow = False

        #: The name and the last number of each series of idempotency keys that no update uses now.
        self._idle_series: list[tuple[str, int]] = []
        self._process = process()

        #: The timeline in which new sessions begin.
        self._timeline: int | None = None
        #: A newer timeline that was seen while the current one was still served, and so does not replace it.
        self._rival: int | None = None
        #: The time since which only servers of other timelines have answered.
        self._missed_since = math.inf

    def take_series(self) -> tuple[str, int]:
        """Reserves a series of idempotency keys, and returns its name and its last number.

        An idempotency key consists of the name of a series and a number. Replicas ignore numbers below the
        highest one of a series, so each update in progress needs a series of its own.
        """
        own = process()
        with own.mutex:
            if self._process is not own:  # The parent of a fork continues to use its keys.
                self._idle_series, self._process = [], own
            if self._idle_series:
                return self._idle_series.pop()
        return uuid.uuid4().hex, 0

    def return_series(self, name: str, number: int) -> None:
        if number < _KEY_NUMBER_MAX // 2:
            self._idle_series.append((name, number))

    @property
    def are_down(self) -> bool:
        return all(server.is_down for server in self.all)

    def are_healthy(self) -> bool:
        """Tells whether a call at the preferred server can skip `check_slowness` and `check_health`."""
        for server in self.all:
            if server.is_slow or server.is_lagging:
                return False
        return not (self._had_slow or self.all[0].is_down)

    def return_time(self) -> float:
        """Returns the seconds for which a call waits for a sign of life, if all servers are down."""
        # A new connection with TLS takes up to four round trips until its first response.
        return 2 * _STALL_TIMEOUT + 4 * max(server.round_trip or 0 for server in self.all)

    def first(self) -> Server:
        """Returns the server at which a new session begins."""
        preferred = self.all[0]
        if not (preferred.is_silent or preferred.is_lagging):
            return preferred
        return min(self.all, key=lambda server: (server.is_silent, server.is_lagging))

    def instead_of(self, server: Server) -> Server:
        """Returns the server itself, unless it is slow and has an alternative."""
        if server.is_slow:
            for other in self.all:
                if other.is_alternative and not (other.is_slow or other.is_silent or other.is_lagging):
                    return other
        return server

    def check_slowness(self) -> None:
        """While a server is slow, looks for alternatives and for its recovery."""
        slow = next((server for server in self.all if server.is_slow), None)
        self._had_slow = slow is not None
        for server in self.all:
            if slow and len(self.all) > 1:
                server.recheck(slow)
            else:
                server.forget_alternative()

    def check_health(self, current: Server) -> None:
        """Asks the servers that calls avoid whether they have recovered. An idle client asks nobody."""
        preferred, are_down = self.before(current), self.are_down
        for server in self.all:
            server.check_catch_up()
            # A disk that hangs can first look like lag. Only pings show since when its server is unreachable.
            may_hang = server.is_lagging and monotonic() > server.heard_at + 2 * _STALL_TIMEOUT
            if are_down or may_hang or (server.is_silent and server in preferred):
                server.ping()

    def before(self, server: Server) -> list[Server]:
        return self.all[: self.all.index(server)]

    def after(self, server: Server) -> Server:
        return self.all[(self.all.index(server) + 1) % len(self.all)]

    def others(self, server: Server) -> list[Server]:
        return [other for other in self.all if other is not server]

    def another_answers(self, server: Server) -> bool:
        """Tells whether another server has answered just now."""
        return any(other.heard_at > monotonic() - 2 * _STALL_TIMEOUT for other in self.others(server))

    def is_own_timeline(self, found: int | None, seen: Iterable[str]) -> bool:
        """Notes that a server has the timeline `found`, and tells whether the tokens `seen` belong to it."""
        if found is not None and found == self._timeline:
            self._missed_since = math.inf

        own = set(map(parse_timeline, seen))
        if self._timeline is None and (not own or found in own):
            self._timeline = found
        return found in own if own else found == self._timeline

    async def may_switch(
        self, server: Server, found: int | None, seen: Iterable[str], transport: Transport, timeout: float
    ) -> bool:
        """Decides whether a session with the tokens `seen` may use a server with another timeline, `found`.

        It may do so only if no other server still serves its own.
        """
        own: set[int | None] = {*map(parse_timeline, seen)} or {self._timeline}
        end = monotonic() + timeout
        others: list[int | None] = []
        for question in [other.ask_timeline() for other in self.others(server)]:
            await transport.wait(question.done, end - monotonic())
            others.append(await question.result(transport) if question.done.is_set else None)

        if served := [timeline for timeline in others if timeline is not None and timeline in own]:
            if found is not None and found > max(served):
                self._rival = found
            return False

        if None in others and (found is None or found != self._timeline):
            # The servers of the session's timeline may only be restarting.
            self._missed_since = min(self._missed_since, monotonic())
            is_rival = found == self._rival and found not in others
            if found is None or is_rival or monotonic() < self._missed_since + _RESTART_TIME:
                return False

        if found is not None and self._timeline in (None, *own):
            self._timeline = found
        return True


class Watchdog:
    """Decides when a waiting request should fail over from a server that has gone silent, or that lags.

    It does so only if another server answers. If none does, the cause can be the client's own machine or
    network, and a failover would gain nothing. Without a `probe`, the request tolerates lag.
    """

    def __init__(
        self, servers: Servers, server: Server, since: float, stall_timeout: float, probe: Probe | None
    ) -> None:
        self._servers = servers
        self._server = server
        self._stall_timeout = stall_timeout
        self._probe = probe
        #: The start of the wait, and later the time of the last ping.
        self._since = since
        self._stalls_at = self._check_at = self._since + stall_timeout
        self._pong_due_at: float | None = None
        self._pings_of_others: list[Job[None]] = []

    def should_leave(self) -> bool:
        """Sends the pings and probes that are due. Call this often during the wait."""
        if len(self._servers.all) == 1 or self._stall_timeout == math.inf:
            return False
        return self._is_silent() or self._is_lagging()

    def _is_lagging(self) -> bool:
        server, now = self._server, monotonic()
        if not self._probe or now < self._stalls_at:
            return False

        if now >= self._check_at:
            self._check_at = now + CHECK_TIME
            server.check_lag(self._probe, self._servers.others(server))
        return server.is_lagging and self._servers.another_answers(server)

    def _is_silent(self) -> bool:
        server, now = self._server, monotonic()
        if server.heard_at >= self._since:
            self._pong_due_at = None

        if self._pong_due_at is None:
            if server.is_silent or now >= max(self._since, server.heard_at) + self._stall_timeout:
                wait = _STALL_TIMEOUT if server.is_silent else self._stall_timeout
                self._since, self._pings_of_others = now, []
                server.ping()
                self._pong_due_at = monotonic() + wait
            return False

        if now < self._pong_due_at:
            return False
        if self._servers.another_answers(server):
            return True

        if not self._pings_of_others:
            self._pings_of_others = [other.ping() for other in self._servers.others(server)]
        elif not any(ping.is_pending for ping in self._pings_of_others):
            self._pong_due_at = None
        return False


class Failures:
    """The failures of one request or watch, and the conclusions from them."""

    def __init__(self, servers: Servers) -> None:
        self._servers = servers.all
        self.last: dict[Server, Error] = {}
        #: The error that tells the caller most.
        self.reported: Error | None = None
        self._retry_at: dict[Server, float] = {}
        self._stall_timeout: dict[Server, float] = {}

    def add(self, server: Server, error: Error) -> None:
        pause = error.retry_after
        if _is_busy_proxy(error) and _is_busy_proxy(self.last.get(server)):
            pause = max(pause, _REFUSAL_PAUSE)

        # The deadline can end an attempt while it connects, which must not hide why the previous one failed.
        if error.code == "timeout" and not error.status and isinstance(self.last.get(server), NotSent):
            error.args = (f"{error}. The previous attempt: {self.last[server]}",)

        server.on_failed_call()
        self.last[server] = error
        self._retry_at[server] = monotonic() + pause
        if not self.reported or _rank(error) >= _rank(self.reported):
            self.reported = error

        if error.code == "no_answer" or server.is_silent:
            server.on_failure()
        if server.is_silent or server.is_lagging:
            # If it turns out to be only slow, a later attempt must get enough time.
            self._stall_timeout[server] = 2 * self.stall_timeout(server)

    def stall_timeout(self, server: Server) -> float:
        return self._stall_timeout.get(server, _STALL_TIMEOUT)

    def retry_at(self, server: Server) -> float:
        return self._retry_at.get(server, -math.inf)

    def witness_of_loss(self) -> Server | None:
        """Returns a server that cannot get the dependencies of the request, if no other one can help."""
        return self._unanimous({"dependency_unreachable"})

    def final_refusal(self, is_in_doubt: bool = False) -> Error | None:
        """Returns an error if all servers were tried, and waiting would only hold up the caller."""
        # Keep trying while a server is merely busy, because it may have a quorum. If the update is in doubt,
        # also wait for a silent server until it counts as gone, to learn the outcome if we can.
        present = [one for one in self.last if not (one.is_gone if is_in_doubt else one.is_silent)]
        if len(self.last) == len(self._servers) and not any(self.last[one].code in BUSY for one in present):
            for error in self.last.values():
                if error.code in ("no_quorum", "overdue"):
                    return error

        server = self._unanimous(LOCAL)
        return self.last[server] if server else None

    def _unanimous(self, codes: set[str]) -> Server | None:
        """Returns the first reachable server, if all of them have answered with one of these codes."""
        if len(self.last) < len(self._servers):
            return None

        usable = [one for one in self._servers if not one.is_gone and self.last[one].code != "other_timeline"]
        return usable[0] if usable and all(self.last[one].code in codes for one in usable) else None


def _is_busy_proxy(error: Error | None) -> bool:
    return error is not None and error.code == "no_answer" and error.status in (429, 503)


def _rank(error: Error) -> tuple[bool, ...]:
    """Ranks an error by how much it tells the caller.

    A server's own error ranks highest, followed by a proxy's error, a timeout, and a failed connection.
    """
    is_from_server = error.status > 0 and error.code != "no_answer"
    was_sent = not isinstance(error, NotSent)
    return error.code == "dependency_unreachable", is_from_server, error.status > 0, was_sent


def _base(url: str) -> str:
    """Returns the URL before `/v1`. A proxy can offer the API below a path of its own."""
    parts = urlsplit(url)
    is_http = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
    if not is_http or parts.query or parts.fragment or parts.username or "," in parts.netloc:
        raise ValueError(f'{url!r} is not the URL of a server: write it like "http://localhost:8080"')
    return url.rstrip("/").removesuffix("/v1")


def _trusting(path: str) -> Tls:
    try:
        return _tls_for(os.path.abspath(path), Path(path).read_bytes())
    except OSError as problem:
        raise ValueError(f"`ca` must name a file with certificates in PEM: {path!r}: {problem}") from None


@functools.lru_cache(maxsize=16)
def _tls_for(path: str, _content: bytes) -> Tls:
    """Returns the same object until the file changes, so that its clients share their connections."""
    return Tls(path)


@functools.cache
def _trusting_the_system() -> Tls:
    return Tls(None)
