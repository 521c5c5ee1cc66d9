"""Sends the requests of a session: chooses a server, and retries or fails over after an error.

`_session` explains tokens and named sessions, and `_servers` explains timelines. `_update` adds the rules for
updates, and `_follower` those for watches.
"""

import math
import weakref
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Any, TypeVar

from ._clock import monotonic
from ._errors import LOCAL, TRANSIENT, Error, NotSent, classified, from_json, is_not_issued
from ._process import process
from ._raw_values import raw_value
from ._servers import (
    CALLS,
    CHECK_TIME,
    EMPTY_QUERY,
    PROBES,
    Failures,
    Pool,
    Probe,
    Server,
    Watchdog,
)
from ._session import TOKENS_MAX, Session, Tokens
from ._sockets import sockets
from ._tokens import parse_timeline
from ._transport import Expired, Limit, Request, Response, Slots, Span, Transport, finish

if TYPE_CHECKING:
    from ._shared_queries import SharedQuery

T = TypeVar("T")

#: Seconds between two attempts.
PAUSE = 0.1

#: Seconds for which a session stays at an isolated server after it has found no better one.
_ISOLATED_STAY = 5.0

#: The timeout, in seconds, for asking a server whether it has a quorum. That takes a round of consensus.
_QUORUM_CHECK_TIME = 5.0

#: How often a search probes a better server, in the hope of a moment in which the session has no call.
_IDLE_TRIES = 20

#: The maximum number of consecutive tries at one server after broken connections. Pooled connections can be
#: stale, so a broken one does not mean that the server is down.
_STALE_MAX = 16


class Cancelled(Exception):
    """The time `Requests.until` has passed."""


class Requests:
    """Sends requests of a session for one caller, with the caller's transport."""

    def __init__(self, session: Session, transport: Transport, pool: Pool = CALLS) -> None:
        self.session = session
        self.transport = transport
        #: The deadline after which waits raise `Cancelled`. Any thread can lower it to cancel them.
        self.until = math.inf
        #: Whether each server gets only a share of a call's timeout, which leaves time for the others.
        self.divides_timeout = True
        self._pool = pool
        #: The query with which a waiting call checks whether its server lags.
        self._probe_query = EMPTY_QUERY if session.servers.is_store else None
        #: The time at which the current call gives up, unless a server has come back by then.
        self._return_by = math.inf

        # Only a query of a client sets these, and that has its own `Requests`.
        #: The start of the call, if that was before `send_with_retries`.
        self._began: float | None = None
        #: The first try with which the next attempt goes on.
        self._shared: SharedQuery | None = None

    async def query(self, body: bytes, fresh: bool = False) -> Any:
        # We know no other query of another service.
        self._probe_query = self._probe_query or body

        sharing = self.transport.shared_queries if self._pool is CALLS else None
        if not (sharing and (shared := sharing.begin(self.session, self._choose_server(), body))):
            headers = {"Chinwag-Fresh": "true"} if fresh else None
            return await self.send_with_retries(lambda attempt: attempt.ask("query", body, headers))

        self._began = shared.began
        try:
            if len(self.session.seen) > TOKENS_MAX:
                await sharing.merge_tokens(shared, lambda: self.send_with_retries(Attempt.tokens))
            if shared.server is self.session.current and await sharing.ask(shared):
                self._shared = shared
            return shared.reply or await self.send_with_retries(lambda attempt: attempt.ask("query", body))
        finally:
            shared.leave()

    async def get_large(self, path: str, query: bytes, fresh: bool) -> Any:
        """Returns the text or the bytes at the `path` of a raw value, or otherwise the reply to `query`."""
        headers = {"Chinwag-Fresh": "true"} if fresh else {}

        async def read(attempt: Attempt) -> Any:
            return await attempt.read_raw(path, headers) or await attempt.ask("query", query, headers)

        return await self.send_with_retries(read)

    async def replicas(self) -> Any:
        return await self.send_with_retries(lambda attempt: attempt.ask("replicas"))

    async def send_with_retries(
        self,
        send: Callable[["Attempt"], Awaitable[T]],
        timeout: float = math.inf,
        is_in_doubt: Callable[[], bool] = lambda: False,
        first: Server | None = None,
        may_end: bool = True,
    ) -> T:
        """Tries the servers in turn, until one completes the request or further retries are pointless.

        `is_in_doubt` tells whether an earlier attempt may have taken effect. The first attempt goes to
        `first`, or to the session's server. `may_end` allows this call to declare the session lost.
        """
        session, call, own = self.session, object(), process()
        try:
            with own.mutex:
                session.calls[call] = own
            return await self._try_servers(send, timeout, is_in_doubt, first, may_end)
        finally:
            with own.mutex:
                session.calls.pop(call, None)

    def _choose_server(self, wanted: Server | None = None) -> Server:
        """Returns the server at which a call begins, and checks those that it avoids in the background."""
        session, servers = self.session, self.session.servers
        if not wanted and (current := session.current) is servers.all[0] and servers.are_healthy():
            return current

        first = wanted or session.choose_server()
        servers.check_health(first)
        if servers.before(first):
            _probe_later(session)
        return first

    async def _try_servers(
        self,
        send: Callable[["Attempt"], Awaitable[T]],
        timeout: float,
        is_in_doubt: Callable[[], bool],
        first: Server | None,
        may_end: bool,
    ) -> T:
        session, servers = self.session, self.session.servers
        timeout = min(timeout, session.timeout)
        began = self._began or monotonic()
        end = began + timeout
        call = Span(began, end)

        first = self._choose_server(first)
        home, were_down = session.current, first.is_down and servers.are_down
        self._return_by = monotonic() + servers.return_time() if were_down else math.inf

        server = first
        failures = Failures(servers)
        rounds = 0

        while True:
            try:
                if monotonic() >= failures.retry_at(server) or session.loss:
                    # A server that hangs must leave time for the others.
                    share = min(
                        end - monotonic(), timeout / (len(servers.all) if self.divides_timeout else 1)
                    )
                    reply = await self.attempt(send, server, share, failures.stall_timeout(server), call)
                    self._move(first, server, failures)
                    if home is not first:  # The session now depends on this server, so its watches go there.
                        self.leave(home, server, may_relapse=True)
                    if server.is_slow:  # The next call should already have an alternative.
                        servers.check_slowness()
                    return reply
            except Error as error:
                if error.code == "session_lost" and may_end:
                    session.end(server, error)
                if session.loss or error.code not in TRANSIENT | LOCAL:
                    self._move(first, server, failures)
                    raise classified(session.loss or error, is_in_doubt()) from None
                failures.add(server, error)

            # Give up early if the failures of all servers together show that no retry can succeed.
            if not session.waits and (witness := failures.witness_of_loss()):
                self._move(first, witness, failures)
                if may_end and is_in_doubt():
                    await self.end_if_refused(witness, min(end - monotonic(), CHECK_TIME))
                elif may_end:
                    session.end(witness, failures.last[witness])
                raise classified(session.loss or failures.last[witness], is_in_doubt())
            if refusal := failures.final_refusal(is_in_doubt()):
                raise classified(refusal, is_in_doubt())

            server = servers.after(server)
            rounds += server is first
            pause = PAUSE * min(rounds, 3) if server is first else 0

            retry_times = [failures.retry_at(one) for one in servers.all]
            is_too_late = max(monotonic() + pause, min(retry_times)) >= end
            # A call that was waiting when the servers fell silent keeps waiting, because they may resume.
            do_all_refuse = all(isinstance(error, NotSent) for error in failures.last.values())
            are_all_gone = server is first and servers.are_down and (were_down or do_all_refuse)
            if failures.reported and (is_too_late or (are_all_gone and not is_in_doubt())):
                raise classified(failures.reported, is_in_doubt())

            await self.sleep(pause)

    async def attempt(
        self,
        send: Callable[["Attempt"], Awaitable[T]],
        server: Server,
        timeout: float,
        stall_timeout: float,
        call: Span | None = None,
    ) -> T:
        """Waits for a free connection, and sends a request. Retries on stale connections.

        The timeout can be extended up to the deadline of the `call`.
        """
        attempt = Attempt(self, server, timeout, stall_timeout, self._probe_query, self._return_by)
        if call:
            attempt.deadline = call.deadline

        if shared := self._shared:
            self._shared = None
            if reply := await attempt.continue_after(shared):
                return reply  # type: ignore[no-any-return]

        slots = server.slots(self.transport, self._pool)
        try:
            if not slots.try_acquire(attempt):
                if not await attempt.wait_for(slots, call if self._pool.allows_overtaking else None):
                    raise Error("overloaded", f"all of this client's connections to {server.url} are busy")
                self.session.check()
                # Skip a server that went silent while we were queued. Otherwise each batch of queued requests
                # would wait for its own stall timeout, one after the other.
                if server.is_silent and self.session.servers.another_answers(server):
                    raise server.explain(Expired(), is_sent=False)

            for _ in range(_STALE_MAX - 1):
                try:
                    return await send(attempt)
                except Error as error:
                    # If a new connection breaks, the server may be shedding load.
                    if error.code != "no_answer" or error.status or not attempt.may_be_stale:
                        raise
            return await send(attempt)
        finally:
            slots.release(attempt)

    async def sleep(self, seconds: float) -> None:
        """Pauses, but not beyond the end of the session."""
        end = monotonic() + seconds
        while (now := monotonic()) < end and not self.session.loss:
            if now >= self.until:
                raise Cancelled
            await self.transport.sleep(min(end - now, self.until - now, 3 * PAUSE))

    async def end_if_refused(self, witness: Server, timeout: float) -> None:
        """Ends the session if `witness` also refuses a request that carries only the session's own tokens.

        A refused watch or update does not prove that the session is lost, because the watch's cursor or the
        update's token can depend on updates that the session has never seen.
        """

        async def present_tokens(attempt: Attempt) -> None:
            await attempt.fetch_token(await attempt.tokens())

        if self.session.is_named:
            return
        try:
            await self.attempt(present_tokens, witness, timeout, timeout)
        except Error as error:
            if error.code in ("dependency_unreachable", "session_lost"):
                self.session.end(witness, error)

    async def check_timeline(
        self, server: Server, token: str | None = None, may_take_effect: bool = False
    ) -> None:
        """Raises `other_timeline` if the session must not use this server's timeline.

        `token` is one that the server has issued. Without it, the server is asked for its timeline.
        """
        session, servers = self.session, self.session.servers
        if len(servers.all) == 1:
            return

        found = parse_timeline(token) if token else await server.ask_timeline().result(self.transport)
        if servers.is_own_timeline(found, session.seen):
            return

        timeout = min(CHECK_TIME, session.timeout / len(servers.all) / 3)
        if not await servers.may_switch(server, found, session.seen, self.transport, timeout):
            remedy = "run `chinwag doctor`, and make a new client if the restore was intended"
            message = f"{server.url} serves another timeline than this session: {remedy}"
            raise Error("other_timeline", message, 503, may_take_effect)

    async def probe(self, server: Server, timeout: float, fresh: bool = False) -> None:
        """Returns when a server has all updates of the session, and adopts its token. Use it with a fork."""
        query, headers = self.session.probe_query, {"Chinwag-Fresh": "true"} if fresh else {}
        await self.attempt(lambda one: one.ask("query", query, headers), server, timeout, math.inf)

    def leave(self, old: Server, new: Server, *, may_relapse: bool) -> None:
        """Moves the session like `Session.leave`, and sees to its return."""
        self.session.leave(old, new, may_relapse=may_relapse)
        if not self.session.is_named:
            _probe_later(self.session)

    def _move(self, old: Server, new: Server, failures: Failures) -> None:
        if old is not new:
            self.session.move(old, new, failures)
            # A named session may never be used again, so it leaves the probe to its next request.
            if not self.session.is_named:
                _probe_later(self.session)


class Attempt(Limit):
    """One try of a call at one server. It ends on a timeout, on silence or lag, or with the session.

    Without a `probe_query`, it tolerates lag. After the time `return_by`, it ends if all servers are down.
    """

    #: Seconds between checks of whether the session is lost or the server has gone silent.
    interval = 0.05

    def __init__(
        self,
        requests: Requests,
        server: Server,
        timeout: float,
        stall_timeout: float,
        probe_query: bytes | None = None,
        return_by: float = math.inf,
    ) -> None:
        requests.session.check()
        super().__init__(timeout)
        self.server = server
        #: The time at which the attempt ends even if its server is only busy.
        self.deadline = self.end
        #: Whether the last request has used a connection that was idle before.
        self.may_be_stale = False
        self._requests = requests
        self._session = requests.session
        self._timeout = timeout
        self._stall_timeout = stall_timeout
        self._probe_query = probe_query
        self._return_by = return_by
        #: The start of the first wait for the server. A wait for the pool says nothing about the server.
        self._waits_since: float | None = None
        #: The session's tokens at that time.
        self._tokens_of_probe = requests.session.seen
        self._watchdog: Watchdog | None = None

    def next_wait(self) -> float:
        now, until, servers = monotonic(), self._requests.until, self._session.servers
        if now >= until:
            raise Cancelled

        # The allowance matters only if this wait would otherwise be the last one.
        end = self.end if now + self.interval < self.end else self.end + self.server.allowance
        end = min(end, self.deadline)
        if now >= end or self._session.loss or (now >= self._return_by and servers.are_down):
            raise Expired

        # Most attempts end in their first wait, and need no watchdog.
        if self._waits_since is None:
            self._waits_since, self._tokens_of_probe = now, self._session.seen
        elif self._should_leave(self._waits_since):
            raise Expired
        return min(self.interval, end - now, until - now)

    async def continue_after(self, shared: "SharedQuery") -> Any:
        """Takes over the wait for a first try, with its times. Returns the reply, or `None`."""
        if shared.server is not self.server:
            shared.leave()
            return None

        self._waits_since, self.end = shared.since, min(self.end, shared.since + shared.share)
        return await shared.finish(self._requests.transport, self)

    async def wait_for(self, slots: Slots, call: Span | None = None) -> bool:
        """Returns whether this attempt has got a slot in time. Only a hanging server uses up the timeout."""

        # Stay in the queue while the server completes other calls. All replicas apply each update, so more
        # connections at the next one would only make every call slower.
        def leave_at() -> float:
            return min(max(self.end, self.server.completed_at + self._timeout), self.deadline)

        has_slot = await slots.acquire(self, leave_at, call)
        self.end = leave_at()
        return has_slot

    def _should_leave(self, since: float) -> bool:
        if not self._watchdog:
            tokens = ",".join(islice(self._tokens_of_probe, TOKENS_MAX))
            probe = Probe(self._probe_query, tokens) if self._probe_query and tokens else None
            self._watchdog = Watchdog(self._session.servers, self.server, since, self._stall_timeout, probe)
        return self._watchdog.should_leave()

    async def ask(self, path: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> Any:
        sent = await self.tokens()
        response = await self.send(self.server.request(path, body, headers), sent)
        self.accept(response, sent)
        if path == "query":
            self.on_success(response)
        return from_json(self.server.url, response.body)

    async def read_raw(self, path: str, headers: dict[str, str]) -> str | bytes | None:
        """Returns a large value, or `None` if only a query can tell the value or the error."""
        # A proxy could log the key.
        if not self.server.is_direct:
            return None

        sent = await self.tokens()
        response = await self.send(self.server.request(path, None, headers), sent)
        if response.status != 200 and (error := self.server.error_in(response)).code in TRANSIENT | LOCAL:
            raise error

        if value := raw_value(response):
            self.accept(response, sent)
            self.on_success(response)
        return value

    async def tokens(self) -> Tokens:
        """Returns at most `TOKENS_MAX` tokens that cover the session. The server merges any excess."""
        session = self._session
        if len(seen := session.seen) <= TOKENS_MAX:
            return seen

        # Only one caller merges at a time, and those that wait for it profit from its result.
        arrived_at = monotonic()
        turn = self._requests.transport.slots((id(session), self.server), 1)
        try:
            if not await self.wait_for(turn):
                raise self.server.explain(Expired(), is_sent=False)

            # Under load, the session has too many tokens again by now, but this call does not need those.
            merged_at, result = session.last_merge
            if merged_at > arrived_at:
                return result

            began = monotonic()
            tokens = list(session.seen)
            while len(tokens) > TOKENS_MAX:
                if self.server.is_silent and session.servers.another_answers(self.server):
                    self.server.ping()
                    raise self.server.explain(Expired(), is_sent=False)

                part = Tokens(tokens[:TOKENS_MAX])
                merged = await self.fetch_token(part)
                session.adopt(merged, part)
                tokens = [*tokens[TOKENS_MAX:], merged]

            session.last_merge = began, Tokens(tokens)
            return Tokens(tokens)
        finally:
            turn.release(self)

    async def fetch_token(self, sent: Tokens) -> str:
        """Returns a token for `sent` and for all values that this server has.

        The session does not adopt it, because it would then depend on this server even if the update fails.
        """
        response = await self.send(self.server.request("session"), sent)
        if response.status != 200 or not response.token:
            raise self.server.error_in(response)
        return response.token

    async def send(self, request: Request, tokens: Tokens) -> Response:
        """Returns a response with any status, if it belongs to the timeline of the session."""
        request.headers["Chinwag-Session"] = ",".join(tokens)
        sent_at = monotonic()
        try:
            response = await self.server.send(self._requests.transport, request, self, is_call=True)
        finally:
            self.may_be_stale = request.may_be_stale
        if response.status == 200:
            # An attempt can take several requests, and the server has just shown that it does not hang.
            self.end = response.arrived_at + self._timeout

        try:
            if response.token or (response.status == 410 and not is_not_issued(response.body)):
                await self._requests.check_timeline(self.server, response.token, request.body is not None)
        except BaseException:
            if response.stream:
                response.stream.close()
            raise

        if response.token and (clock := self._session.servers.clock):
            clock.on_token(response.token, sent_at, response.arrived_at, bool(tokens))
        return response

    def accept(self, response: Response, covered: Tokens) -> None:
        """Adds a response's token to the session, and then raises the response's error, if it has one.

        The token of a refusal counts too, because a false condition reveals data just as a read does.
        """
        self._session.adopt(response.token, covered)
        if response.status != 200:
            raise self.server.error_in(response)

    def on_success(self, response: Response) -> None:
        """Notes that the session has just adopted the token of a successful query or update."""
        if response.token:
            self._session.last_success = self.server, response.arrived_at


def leave_isolated(session: Session, isolated: Server) -> None:
    """Moves a session in the background to another server that has its updates. Call this repeatedly."""
    if len(session.servers.all) > 1 and monotonic() >= session.search_at:
        session.search_at = monotonic() + _ISOLATED_STAY
        session.search.start(lambda: _search(session, isolated))


async def _search(session: Session, isolated: Server) -> None:
    for server in session.servers.others(isolated):
        with suppress(Error):
            if await _move_when_idle(session, isolated, server):
                break

    session.search_at = monotonic() + _ISOLATED_STAY
    if not session.is_named:
        _probe_later(session)


async def _move_when_idle(session: Session, isolated: Server, server: Server) -> bool:
    # A fresh read shows that the server has a quorum. Its token also keeps the session from returning before
    # the cut has healed. A service other than the store may have no fresh reads.
    fresh = session.servers.is_store
    fork = session.fork()
    requests = Requests(fork, sockets(), PROBES)

    for _ in range(_IDLE_TRIES):
        probed = session.seen
        fork.seen |= probed
        await requests.probe(server, _QUORUM_CHECK_TIME, fresh)
        if session.leave_if_idle(isolated, server, probed, fork.seen):
            return True

        fresh = False
        await requests.sleep(PAUSE)
    return False


def _probe_later(session: Session) -> None:
    """After a failover, probes the preferred servers in the background, so that the session can return."""
    # Most named sessions serve one web request, and are not worth a thread.
    if session.is_named and monotonic() < session.began_at + session.probe_pause:
        return

    own = process()
    with own.mutex:
        if session.probing_in is own or session.loss or not session.servers.before(session.current):
            return
        session.probing_in = own

    alive, pause = weakref.ref(session), session.probe_pause
    with suppress(RuntimeError):  # Python starts no threads while it exits.
        own.start_thread(lambda: finish(_probe(alive, pause)))


async def _probe(alive: weakref.ref[Session], pause: float) -> None:
    await sockets().sleep(pause)
    if not (session := alive()):
        return

    for server in session.servers.before(session.current):
        if server.is_slow:
            continue

        try:
            await Requests(session.fork(), sockets(), PROBES).probe(server, CHECK_TIME)
        except Error as error:
            # Only the store knows this query, but another service's refusal also shows that the server is up.
            if error.code != "invalid_request":
                continue

        # The response to the probe can be the first one that says so.
        if not server.is_slow:
            session.return_to(server)
            break

    session.probing_in = None
    if not session.is_named:  # There can be many named sessions, so only their requests cause probes.
        _probe_later(session)
