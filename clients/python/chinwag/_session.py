"""A session with any service: its tokens, the choice of a server, and the repetition of requests.

The methods from `query` on run in the thread of `_loop`, so they need no locks.
"""

import asyncio
import io
import json
import math
import ssl
import uuid
import weakref
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import asynccontextmanager, contextmanager, suppress
from time import monotonic
from typing import Any, Self, TypeVar
from urllib.parse import urlencode

import aiohttp

from ._errors import LOCAL, PASSING, Error, NotSent, SessionLost, classified
from ._loop import Loop, loop, result
from ._servers import RESTART_TIME, Failures, Server, Servers, timeline_of
from ._types import Receipt, checked, seconds

T = TypeVar("T")
Tokens = frozenset[str]

#: Seconds between two attempts.
PAUSE = 0.1

#: A server gets this many tries in a row after broken connections, because each can be a stale one.
_STALE_MAX = 16

#: Seconds without any sign of a server that follows changes. It gives one every 15 seconds.
_SILENCE = 25.0

#: Seconds without any response after which a watch with several servers pings its own.
_WATCH_PATIENCE = 2.0

#: Seconds for which a watcher stays at an isolated server after it has found no better one.
_ISOLATED_STAY = 10.0

#: Seconds between two probes of the preferred servers, and the limit if they hang again after each return.
_PROBE_PAUSE, _PROBE_PAUSE_MAX = 1.0, 60.0

#: Seconds in which a server must show that it can serve the session, or its timeline.
_CHECK_TIME = 2.0

#: A query of the store that reads nothing, but needs everything that the session has seen.
EMPTY_QUERY = b'{"read":[]}'

#: The greatest number of tokens in one request.
_TOKENS_MAX = 32

#: The greatest number in an idempotency key.
_KEY_NUMBER_MAX = 2**30 - 1


class Session:
    """A session never forgets a token. If it is lost, it fails for good, and a successor takes its place."""

    def __init__(self, servers: Servers, token: str | None, timeout: float) -> None:
        self._servers = servers
        self.timeout = seconds("timeout", timeout)
        self._is_named = token is not None
        #: Whether a request waits until its timeout for updates that no reachable server can get.
        self.waits = self._is_named
        #: Responses that arrive at the same time bring different tokens.
        self.seen = Tokens() if token is None else Tokens(checked("session", token, str).split(",")) - {""}
        self.is_blocking = False
        #: The reason for which the session has ended.
        self.loss: Error | None = None
        self._successor: Session | None = None
        #: The server at which requests begin.
        self._current = servers.first()
        self._probe_pause = _PROBE_PAUSE
        self._returned_at = -math.inf
        self._enter(None)

    def sibling(self, token: str | None, timeout: float | None = None) -> "Session":
        """Returns another session with the same servers. With a token, it is a named one."""
        other = Session(self._servers, token, self.timeout if timeout is None else timeout)
        other.is_blocking, other._loop = self.is_blocking, self._loop
        return other

    def fork(self) -> "Session":
        """Returns a named session that continues from here on its own."""
        other = self.sibling(",".join(self.seen))
        other._current = self._current
        return other

    def latest(self) -> "Session":
        """Returns this session, or the one that has replaced it."""
        session = self
        while session._successor:
            session = session._successor
        return session

    def check(self) -> None:
        """Raises `SessionLost` if the session has ended."""
        if self.loss:
            raise classified(self.loss, False)

    def start(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        """Begins work in the thread of the loop."""
        if self._loop is not (own := loop()):
            self._servers.enter(own)
            self._enter(own)
        return own.start(work)

    def _enter(self, own: Loop | None) -> None:
        """Makes the state that belongs to one loop. The child of a fork has another loop than its parent."""
        #: Functions that the thread of the loop calls when the session ends.
        self.on_loss: set[Callable[[], object]] = set()
        self._merging: dict[Server, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._is_probing = False
        self._loop = own

    async def wait(self, future: Future[T]) -> T:
        return await result(future, self.is_blocking)

    async def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Does work in the thread of the loop, and cancels it if the caller is interrupted."""
        future = self.start(work)
        try:
            return await self.wait(future)
        finally:
            future.cancel()

    async def query(self, body: bytes, fresh: bool = False, timeout: float = math.inf) -> Any:
        headers = {"Chinwag-Fresh": "true"} if fresh else {}
        return await self._repeat(lambda server: self._ask(server, "query", body, headers), timeout)

    async def replicas(self) -> Any:
        return await self._repeat(lambda server: self._ask(server, "replicas"))

    async def update(
        self,
        body: bytes,
        timeout: float = math.inf,
        is_idempotent: bool = False,
        near: Self | None = None,
        may_end: bool = True,
        on_send: Callable[[], object] = lambda: None,
    ) -> Receipt:
        """Applies an update once, unless it `is_idempotent`. It begins at the server of `near`.

        A caller that would not pass on `SessionLost` clears `may_end`, so that the next request reports it.
        """
        # A key acknowledges the lower numbers of its series, so each update in progress needs its own series.
        idle_series = self._servers.idle_series
        name, number = idle_series.pop() if idle_series else (uuid.uuid4().hex, 0)
        headers = {}
        sent = covered = Tokens()
        is_in_doubt = False

        async def attempt(server: Server) -> Any:
            nonlocal sent, covered, is_in_doubt, number
            # With another token, the request is another update. So no earlier one may be in effect.
            was_in_doubt = is_in_doubt
            # An idempotent one begins again, because only a server that is cut off may satisfy its token.
            if not was_in_doubt or is_idempotent:
                covered = await self._tokens(server)
                sent = Tokens([await self._token(server, covered)])
                number += 1
                headers["Idempotency-Key"] = f"{name};n={number}"
            else:
                await self._token(server, covered)  # The update must not reach a server of another timeline.
            is_in_doubt = True
            on_send()
            try:
                response = await self._open(server, "update", sent, body, headers, covered, not is_idempotent)
                if is_idempotent:
                    self._replace(covered, response.headers.get("Chinwag-Session"))
                return await _json(server.url, response)
            except Error as error:
                # All attempts of an ordered update have one outcome, so a refusal decides the earlier ones.
                is_in_doubt = error.may_take_effect or (was_in_doubt and error.code != "declined")
                if error.code == "token_expired" and not is_in_doubt:
                    raise Error("timeout", str(error), error.status) from None
                raise

        try:
            reply = await self._repeat(attempt, timeout, lambda: is_in_doubt, near, may_end)
            is_in_doubt = False
        finally:
            if not is_in_doubt and number < _KEY_NUMBER_MAX // 2:
                idle_series.append((name, number))
        position = reply.get("position")
        return Receipt(reply["id"], None if position is None else int(position), reply.get("outcome"))

    async def follow(self, selection: dict[str, str], since: str | None) -> AsyncGenerator[Any, None]:
        """Yields the notifications of a watch, and the events `disconnected` and `connected`.

        It continues at the next server if the connection ends, or if the server reports that it is isolated.
        """
        server, moves, is_connected = self._current, 0, True
        failures = Failures(self._servers)
        left_at: dict[Server, float] = {}
        while True:
            is_isolated = False
            try:
                async for name, data in self._events(server, selection, since, failures.patience(server)):
                    if name == "message":
                        if data["position"]:
                            await self._keep_timeline(server, data["position"])
                        moves, failures = 0, Failures(self._servers)
                        earlier, since = since or "", data["position"]
                        if since:
                            self._replace(Tokens([earlier.partition("-")[0]]), since.partition("-")[0])
                        yield data
                    elif name in ("isolated", "connected"):
                        failures.last.pop(server, None)
                        is_isolated = name == "isolated"
                        if is_isolated == is_connected:
                            is_connected = not is_isolated
                            reason = f"{server.url} has no contact with a majority"
                            lost = {"kind": "disconnected", "reason": reason}
                            yield lost if is_isolated else {"kind": "connected"}
                    has_choice = len(self._servers.all) > 1
                    if is_isolated and has_choice and monotonic() > left_at.get(server, -math.inf):
                        left_at[server] = monotonic() + _ISOLATED_STAY
                        break
            except Error as error:
                failures.add(server, error)
                if witness := server if error.code == "session_lost" else failures.witness_of_loss():
                    await self._end_if_refused(witness, _CHECK_TIME)
                self.check()
                if final := failures.final_refusal() if error.code in PASSING | LOCAL else error:
                    raise classified(final, False) from None
                if is_connected:
                    is_connected = False
                    yield {"kind": "disconnected", "reason": str(error)}

            moves += 1
            await asyncio.sleep(PAUSE * min(1 + moves // len(self._servers.all), 10))
            while failures.retry_at(server := self._servers.after(server)) > monotonic() and not self.loss:
                await asyncio.sleep(PAUSE)

    async def _events(
        self, server: Server, selection: dict[str, str], since: str | None, patience: float
    ) -> AsyncIterator[tuple[str, Any]]:
        """Yields `connected`, and then the name and data of each event. A comment has the empty name."""
        path = "watch?" + urlencode({**selection, "since": since} if since else selection)
        share = min(self.timeout / len(self._servers.all), _SILENCE)
        async with self._limit(server, share, patience):
            # A position takes the place of the session.
            response = await self._open(server, path, Tokens() if since else await self._tokens(server))
        with _translated(server.url):
            async with response:
                yield "connected", None
                # A replica that lacks updates of the session sends only comments, and never the first event.
                first_event_by = math.inf if since else monotonic() + share
                name = "message"
                async for lines in self._lines(server, response):
                    for field, colon, value in (line.partition(b":") for line in lines):
                        if field == b"event":
                            name = value.decode().strip()
                        elif field == b"data" and name == "failed":
                            error = failure(server.url, 500, value)
                            if error.code == "session_lost":
                                await self._keep_timeline(server)
                            raise error
                        elif field == b"data":
                            if name == "message":
                                first_event_by = math.inf
                            yield name, json.loads(value)
                            name = "message"
                        elif not field:
                            if colon and monotonic() > first_event_by:
                                raise TimeoutError
                            yield "", None
        raise Error("no_answer", f"{server.url} has ended the watch")

    async def _lines(self, server: Server, response: aiohttp.ClientResponse) -> AsyncIterator[list[bytes]]:
        rest = bytearray()
        while True:
            async with self._limit(server, _SILENCE, _WATCH_PATIENCE):
                part = await response.content.readany()
            if not part:
                return
            rest += part
            if b"\n" in part:
                *lines, last = bytes(rest).split(b"\n")
                rest = bytearray(last)
                yield lines

    async def _repeat(
        self,
        attempt: Callable[[Server], Awaitable[T]],
        timeout: float = math.inf,
        is_in_doubt: Callable[[], bool] = lambda: False,
        near: Self | None = None,
        may_end: bool = True,
    ) -> T:
        """Tries the servers in turn, until one completes the request or waiting is of no use."""
        timeout = min(timeout, self.timeout)
        reached_at = monotonic()
        end = reached_at + timeout
        first = server = (near or self)._current
        failures = Failures(self._servers)
        rounds = 0

        self._probe_later()
        for preferred in self._servers.before(first):
            if preferred.is_silent:
                preferred.ping()

        while True:
            try:
                if monotonic() >= failures.retry_at(server) or self.loss:
                    # A server that hangs must leave time for the others.
                    share = min(end - monotonic(), timeout / len(self._servers.all))
                    async with self._limit(server, share, failures.patience(server)):
                        reply = await _reconnecting(attempt, server)
                    self._move(first, server, failures)
                    return reply
            except Error as error:
                if error.code == "session_lost" and may_end:
                    self._end(server, error)
                if self.loss or error.code not in PASSING | LOCAL:
                    self._move(first, server, failures)
                    raise classified(self.loss or error, is_in_doubt()) from None
                if not isinstance(error, NotSent):
                    reached_at = monotonic()
                failures.add(server, error)

            if not self.waits and (witness := failures.witness_of_loss()):
                self._move(first, witness, failures)
                if may_end and is_in_doubt():
                    await self._end_if_refused(witness, min(end - monotonic(), _CHECK_TIME))
                elif may_end:
                    self._end(witness, failures.last[witness])
                raise classified(self.loss or failures.last[witness], is_in_doubt())
            if refusal := failures.final_refusal(is_in_doubt()):
                raise classified(refusal, is_in_doubt())

            server = self._servers.after(server)
            rounds += server is first
            pause = PAUSE * min(rounds, 3) if server is first else 0
            retry_times = [failures.retry_at(one) for one in self._servers.all]
            is_too_late = max(monotonic() + pause, min(retry_times)) >= end
            do_all_refuse = server is first and all(isinstance(e, NotSent) for e in failures.last.values())
            are_all_gone = do_all_refuse and monotonic() > reached_at + RESTART_TIME
            if failures.reported and (is_too_late or (are_all_gone and not is_in_doubt())):
                raise classified(failures.reported, is_in_doubt())
            await asyncio.sleep(pause)

    @asynccontextmanager
    async def _limit(self, server: Server, timeout: float, patience: float) -> AsyncIterator[None]:
        """Ends the wait for a server after a time, if the server is silent, or if the session ends."""

        def interrupt() -> None:
            if not limit.expired():
                limit.reschedule(0)

        async def interrupt_at_silence() -> None:
            await self._servers.silence(server, patience)
            interrupt()

        self.check()
        with _translated(server.url):
            async with asyncio.timeout(timeout) as limit:
                watchdog = asyncio.create_task(interrupt_at_silence()) if len(self._servers.all) > 1 else None
                self.on_loss.add(interrupt)
                try:
                    yield
                finally:
                    self.on_loss.discard(interrupt)
                    if watchdog:
                        watchdog.cancel()

    def _end(self, witness: Server, cause: Error) -> None:
        """Ends a session that is not named, and tells all its users. The next one begins at `witness`."""
        if self._is_named or self.loss:
            return
        successor = self.sibling(None)
        successor._current = witness
        message = f"the session has ended, and the next request begins a new one. {witness.url} says: {cause}"
        self.loss, self._successor = SessionLost("session_lost", message, cause.status), successor
        for tell in list(self.on_loss):
            tell()

    async def _end_if_refused(self, witness: Server, timeout: float) -> None:
        """Ends the session if a server also refuses its tokens. The position of a watch and the token of an
        update can depend on more than the session does."""
        if self._is_named:
            return
        try:
            async with self._limit(witness, timeout, timeout):
                await self._token(witness, await self._tokens(witness))
        except Error as error:
            if error.code in ("dependency_unreachable", "session_lost"):
                self._end(witness, error)

    def _move(self, old: Server, new: Server, failures: Failures) -> None:
        """Lets later requests begin at a server that has done better. A failure alone is no reason to move,
        because a server without a majority can be the only one that has the updates of the session."""
        if old is not new and old is self._current:
            # An early return is costly only if the server answers probes, but lets requests wait.
            has_hung = failures.last[old].code in ("timeout", "outcome_unknown") and not old.is_silent
            has_relapsed = has_hung and monotonic() < self._returned_at + _PROBE_PAUSE_MAX
            self._probe_pause = min(2 * self._probe_pause, _PROBE_PAUSE_MAX) if has_relapsed else _PROBE_PAUSE
            self._current = new
            self._probe_later()

    def _probe_later(self) -> None:
        """Probes the preferred servers beside the requests, for as long as the session is in use."""
        if self._servers.before(self._current) and not self._is_probing and not self.loss:
            self._is_probing = True
            alive = weakref.ref(self)

            def probe() -> None:
                if session := alive():
                    session.start(session._probe())

            asyncio.get_running_loop().call_later(self._probe_pause, probe)

    async def _probe(self) -> None:
        for server in self._servers.before(self._current):
            with suppress(TimeoutError):
                try:
                    async with asyncio.timeout(_CHECK_TIME):
                        await self.fork()._ask(server, "query", EMPTY_QUERY)
                except Error as error:
                    # Another service than the store refuses the query, which shows that its server answers.
                    if error.code != "invalid_request":
                        continue
                self._current, self._returned_at = server, monotonic()
                break
        self._is_probing = False
        if not self._is_named:  # There can be many named sessions, so only their requests cause probes.
            self._probe_later()

    async def _tokens(self, server: Server) -> Tokens:
        """Returns few tokens that cover the session. The server merges them if there are too many."""
        if len(self.seen) <= _TOKENS_MAX:
            return self.seen

        async def merge(part: Tokens) -> str:
            token = await self._token(server, part)
            self._replace(part, token)
            return token

        async with self._merging[server]:
            tokens = list(self.seen)
            while len(tokens) > _TOKENS_MAX:
                parts = (Tokens(tokens[at : at + _TOKENS_MAX]) for at in range(0, len(tokens), _TOKENS_MAX))
                merges = [asyncio.create_task(merge(part)) for part in parts]
                try:
                    tokens = await asyncio.gather(*merges)
                finally:
                    for task in merges:
                        task.cancel()
            return Tokens(tokens)

    async def _token(self, server: Server, sent: Tokens) -> str:
        """Returns a token for `sent` and for all values that this server has.

        The session does not adopt it, because it would then depend on this server even if the update fails.
        """
        response = await self._open(server, "session", sent, adopts=False)
        with _translated(server.url):
            await response.read()
        if "Chinwag-Session" not in response.headers:
            raise failure(server.url, response.status, b"")
        return response.headers["Chinwag-Session"]

    async def _ask(self, server: Server, path: str, body: Any = None, headers: dict[str, str] = {}) -> Any:
        response = await self._open(server, path, await self._tokens(server), body, headers)
        return await _json(server.url, response)

    async def _open(
        self,
        server: Server,
        path: str,
        sent: Tokens,
        body: Any = None,
        headers: dict[str, str] = {},
        covered: Tokens = Tokens(),
        adopts: bool = True,
    ) -> aiohttp.ClientResponse:
        """Returns a successful response with its body unread. `sent` stands for the tokens `covered`."""
        headers = {**headers, "Chinwag-Session": ",".join(sent)}
        method = "GET" if body is None else "POST"
        body = io.BytesIO(body) if isinstance(body, bytes) else body  # aiohttp warns of long `bytes`.
        with _translated(server.url):
            response = await server.request(method, path, body, headers)
            token = response.headers.get("Chinwag-Session")
            try:
                if token or response.status == 410:
                    await self._keep_timeline(server, token, may_take_effect=method == "POST")
            except BaseException:
                response.close()
                raise
            if adopts:
                self._replace(sent | covered, token)
            if response.status == 200:
                return response
            error = failure(server.url, response.status, await response.read())
        if (delay := response.headers.get("Retry-After", "")).isdecimal():
            error.retry_after = float(delay)
        raise error

    async def _keep_timeline(
        self, server: Server, token: str | None = None, may_take_effect: bool = False
    ) -> None:
        """Refuses a server that runs beside the cluster of the session. `token` comes from that server."""
        if len(self._servers.all) == 1:
            return
        found = timeline_of(token) if token else await server.timeline(_CHECK_TIME)
        timeout = min(_CHECK_TIME, self.timeout / len(self._servers.all) / 3)
        if not await self._servers.may_use(server, found, self.seen, timeout):
            remedy = "run `chinwag doctor`, and make a new client if the restore was intended"
            message = f"{server.url} serves another timeline than this session: {remedy}"
            raise Error("other_timeline", message, 503, may_take_effect)

    def _replace(self, earlier: Tokens, token: str | None) -> None:
        if token:
            self.seen = (self.seen - earlier) | {token}


async def _reconnecting(attempt: Callable[[Server], Awaitable[T]], server: Server) -> T:
    """Makes an attempt, and repeats it at the same server if its connection breaks."""
    for _ in range(_STALE_MAX - 1):
        try:
            return await attempt(server)
        except Error as error:
            if error.code != "no_answer" or error.status or isinstance(error, NotSent):
                raise
    return await attempt(server)


def failure(url: str, status: int, content: bytes) -> Error:
    """Returns the error in a response of the API, or of a proxy before it."""
    with suppress(ValueError, AttributeError, KeyError):
        problem = json.loads(content)
        status = problem.get("status", status)
        return Error(problem["code"], problem["message"], status, problem["may_take_effect"])
    message = f"{url} answers with status {status}, but not as chinwag does: check the URL and the proxy"
    if status >= 500 or status in (408, 429):
        return Error("no_answer", message, status, True)
    return Error("request_too_large" if status == 413 else "unexpected_response", message, status)


@contextmanager
def _translated(url: str) -> Iterator[None]:
    """Turns the failures of a connection into errors of this package."""
    try:
        yield
    except aiohttp.ClientConnectorError as problem:
        remedy = "check `ca`" if isinstance(problem, ssl.CertificateError) else "check the URL and the server"
        raise NotSent("no_answer", f"cannot connect to {url}: {problem.os_error}: {remedy}") from None
    except TimeoutError:
        causes = "it may hang, or lack a majority or the updates of this session"
        raise Error("timeout", f"{url} has not completed the request in time: {causes}", 0, True) from None
    except (aiohttp.ClientError, OSError, json.JSONDecodeError, UnicodeDecodeError) as problem:
        raise Error("no_answer", f"{url} has sent no complete answer: {problem}", 0, True) from None


async def _json(url: str, response: aiohttp.ClientResponse) -> Any:
    with _translated(url):
        return json.loads(await response.read())
