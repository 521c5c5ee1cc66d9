"""A session with any service: its tokens, the choice of a server, and the repetition of requests.

Except for `fork`, `start`, `run` and `wait`, the methods run in the thread of `_loop`, so they need no locks.
"""

import asyncio
import copy
import io
import json
import math
import os
import re
import ssl
import uuid
import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from time import monotonic
from typing import Any, Self, TypeVar
from urllib.parse import urlencode, urlsplit

import aiohttp

from ._errors import PASSING, Error, classified
from ._loop import Loop, loop, result
from ._types import Receipt, checked, list_of, seconds

T = TypeVar("T")
Tokens = frozenset[str]

#: Seconds between two attempts.
PAUSE = 0.1

#: Seconds after which a request fails if no server accepts a connection. A restart takes less.
_REFUSED = 5.0

#: A server gets this many tries in a row after broken connections, because each can be a stale one.
_STALE_MAX = 16

#: Seconds without any sign of a server that follows changes. It gives one every 15 seconds.
_SILENCE = 25.0

#: Seconds for which a watcher stays at an isolated server after it has found no better one.
_ISOLATED_STAY = 10.0

#: Seconds between two probes of the preferred servers, and the limit if they fail again after each return.
_PROBE_PAUSE, _PROBE_PAUSE_MAX = 1.0, 60.0

#: Seconds in which a server must show that it still serves the timeline of the session.
_TIMELINE_WAIT = 2.0

#: A query of the store that reads nothing, but needs everything that the session has seen.
EMPTY_QUERY = b'{"read":[]}'

#: The greatest number of tokens in one request.
_TOKENS_MAX = 32

#: The greatest number in an idempotency key.
_KEY_NUMBER_MAX = 2**30 - 1


class _NotSent(Error):
    """The server has accepted no connection."""


class Session:
    def __init__(
        self,
        urls: str | Iterable[str],
        token: str | None,
        session: str | None,
        timeout: float,
        ca: Any,
        service_version: int | None,
    ) -> None:
        self.urls = [_base(url) for url in list_of("urls", [urls] if isinstance(urls, str) else urls, str)]
        if not self.urls:
            raise ValueError('`urls` is empty: name a server, such as "http://localhost:8080"')
        if token is not None and not (checked("token", token, str) and token.isprintable()):
            raise ValueError("`token` is empty or has a line break: pass the secret alone, or None")
        self.timeout = seconds("timeout", timeout)
        #: Responses that arrive at the same time bring different tokens.
        self.seen = frozenset(filter(None, checked("session", session or "", str).split(",")))
        self.is_blocking = False
        self._headers = {"Authorization": f"Bearer {token}"} if token else {}
        # The version never comes from a server, because an upgraded one would give requests a new meaning.
        version = "kv" if service_version is None else checked("service_version", service_version, int)
        self._headers["Chinwag-Service-Version"] = str(version)
        self._tls = True if ca is None else _trusting(os.fspath(ca))
        #: The index of the server at which requests begin.
        self._current = 0
        self._probe_pause = _PROBE_PAUSE
        self._returned_at = -math.inf
        self._loop: Loop | None = None

    def fork(self) -> Self:
        """Returns a session that continues from here on its own."""
        other = copy.copy(self)
        other._loop = None
        return other

    def named(self, token: str, timeout: float | None) -> Self:
        """Returns a session that continues the one of `token`."""
        other = self.fork()
        other.seen = frozenset(filter(None, checked("token", token, str).split(",")))
        other.timeout = self.timeout if timeout is None else seconds("timeout", timeout)
        return other

    def start(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        """Begins work in the thread of the loop."""
        if self._loop is not (own := loop()):
            # The child of a fork continues the session, but must not use the keys of its parent.
            self._idle_series: list[tuple[str, int]] = []
            self._merging = asyncio.Lock()
            self._is_probing = False
            self._loop = own
        return own.start(work)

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
        return await self._repeat(lambda url: self._ask(url, "query", body, headers), timeout)

    async def replicas(self) -> Any:
        return await self._repeat(lambda url: self._ask(url, "replicas"))

    async def update(
        self, body: bytes, timeout: float = math.inf, is_idempotent: bool = False, near: Self | None = None
    ) -> Receipt:
        """Applies an update once, unless it `is_idempotent`. It begins at the server of `near`."""
        # A key acknowledges the lower numbers of its series, so each update in progress needs its own series.
        name, number = self._idle_series.pop() if self._idle_series else (uuid.uuid4().hex, 0)
        headers = {}
        sent = covered = Tokens()
        is_in_doubt = False

        async def attempt(url: str) -> Any:
            nonlocal sent, covered, is_in_doubt, number
            # With another token, the request is another update. So no earlier one may be in effect.
            was_in_doubt = is_in_doubt
            # An idempotent one begins again, because only a server that is cut off may satisfy its token.
            if not was_in_doubt or is_idempotent:
                covered = await self._tokens()
                sent = Tokens([await self._token(url, covered)])
                number += 1
                headers["Idempotency-Key"] = f"{name};n={number}"
            is_in_doubt = True
            try:
                response = await self._open(url, "update", sent, body, headers, covered, not is_idempotent)
                if is_idempotent:
                    self._replace(covered, response.headers.get("Chinwag-Session"))
                return await _json(url, response)
            except Error as error:
                is_in_doubt = was_in_doubt or error.may_take_effect
                if error.code == "token_expired" and not is_in_doubt:
                    raise Error("timeout", str(error), error.status) from None
                raise

        try:
            reply = await self._repeat(attempt, timeout, lambda: is_in_doubt, near)
            is_in_doubt = False
        finally:
            if not is_in_doubt and number < _KEY_NUMBER_MAX // 2:
                self._idle_series.append((name, number))
        position = reply.get("position")
        return Receipt(reply["id"], None if position is None else int(position), reply.get("outcome"))

    async def follow(self, selection: dict[str, str], since: str | None) -> AsyncGenerator[Any, None]:
        """Yields the notifications of a watch, and the events `disconnected` and `connected`.

        It continues at the next server if the connection ends, or if the server reports that it is isolated.
        """
        index, failures, is_connected = self._current, 0, True
        left_at: dict[str, float] = {}
        while True:
            url = self.urls[index % len(self.urls)]
            is_isolated = False
            try:
                async for name, data in self._events(url, selection, since):
                    if name == "message":
                        if data["position"]:
                            await self._keep_timeline(url, data["position"])
                        failures = 0
                        earlier, since = since or "", data["position"]
                        if since:
                            self._replace(Tokens([earlier.partition("-")[0]]), since.partition("-")[0])
                        yield data
                    elif name in ("isolated", "connected"):
                        is_isolated = name == "isolated"
                        if is_isolated == is_connected:
                            is_connected = not is_isolated
                            lost = {"kind": "disconnected", "reason": f"{url} has no contact with a majority"}
                            yield lost if is_isolated else {"kind": "connected"}
                    if is_isolated and len(self.urls) > 1 and monotonic() > left_at.get(url, -math.inf):
                        left_at[url] = monotonic() + _ISOLATED_STAY
                        break
            except Error as error:
                if error.code not in PASSING:
                    raise classified(error, False) from None
                if is_connected:
                    is_connected = False
                    yield {"kind": "disconnected", "reason": str(error)}
            index, failures = index + 1, failures + 1
            await asyncio.sleep(PAUSE * min(failures, 10))

    async def _events(
        self, url: str, selection: dict[str, str], since: str | None
    ) -> AsyncIterator[tuple[str, Any]]:
        """Yields `connected`, and then the name and data of each event. A comment has the empty name."""
        path = "watch?" + urlencode({**selection, "since": since} if since else selection)
        share = min(self.timeout / len(self.urls), _SILENCE)
        with _translated(url):
            async with asyncio.timeout(share):
                # A position takes the place of the session.
                response = await self._open(url, path, Tokens() if since else await self._tokens())
            async with response:
                yield "connected", None
                # A replica that lacks updates of the session sends only comments, and never the first event.
                first_event_by = math.inf if since else monotonic() + share
                name = "message"
                async for lines in _lines(url, response):
                    for field, colon, value in (line.partition(b":") for line in lines):
                        if field == b"event":
                            name = value.decode().strip()
                        elif field == b"data" and name == "failed":
                            error = failure(url, 500, value)
                            if error.code == "session_lost":
                                await self._keep_timeline(url)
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
        raise Error("no_answer", f"{url} has ended the watch")

    async def _repeat(
        self,
        attempt: Callable[[str], Awaitable[T]],
        timeout: float = math.inf,
        is_in_doubt: Callable[[], bool] = lambda: False,
        near: Self | None = None,
    ) -> T:
        """Tries the servers in turn, until one completes the request or refuses it for good."""
        timeout = min(timeout, self.timeout)
        reached_at = monotonic()
        end = reached_at + timeout
        first = index = (near or self)._current
        self._probe_later()
        reported: Error | None = None
        broken = 0
        while True:
            url = self.urls[index % len(self.urls)]
            try:
                with _translated(url):
                    # A server that hangs must leave time for the others.
                    async with asyncio.timeout(min(end - monotonic(), timeout / len(self.urls))):
                        reply = await attempt(url)
                self._move(first, index % len(self.urls))
                return reply
            except Error as error:
                if error.code not in PASSING:
                    self._move(first, index % len(self.urls))
                    raise classified(error, is_in_doubt()) from None
                is_refused = isinstance(error, _NotSent)
                if not is_refused:
                    reached_at = monotonic()
                # The words of a server tell more than a timeout, and both more than a refused connection.
                if not reported or error.status or not (is_refused or reported.status):
                    reported = error
                broken += 1
                if broken < _STALE_MAX and error.code == "no_answer" and not error.status and not is_refused:
                    continue
            index, broken = index + 1, 0
            rounds, rest = divmod(index - first, len(self.urls))
            pause = 0 if rest else PAUSE * min(rounds, 5)
            are_all_gone = not rest and monotonic() > reached_at + _REFUSED
            if (are_all_gone and not is_in_doubt()) or monotonic() + pause >= end:
                raise classified(reported, is_in_doubt())
            await asyncio.sleep(pause)

    def _move(self, old: int, new: int) -> None:
        """Lets later requests begin at a server that has done better. A failure alone is no reason to move,
        because a server without a majority can be the only one that has the updates of the session."""
        if old != new and old == self._current:
            has_relapsed = monotonic() < self._returned_at + _PROBE_PAUSE_MAX
            self._probe_pause = min(2 * self._probe_pause, _PROBE_PAUSE_MAX) if has_relapsed else _PROBE_PAUSE
            self._current = new
            self._probe_later()

    def _probe_later(self) -> None:
        """Probes the preferred servers beside the requests, for as long as the client exists."""
        if self._current and not self._is_probing:
            self._is_probing = True
            alive = weakref.ref(self)

            def probe() -> None:
                if session := alive():
                    session.start(session._probe())

            asyncio.get_running_loop().call_later(self._probe_pause, probe)

    async def _probe(self) -> None:
        for index, url in enumerate(self.urls[: self._current]):
            with suppress(TimeoutError):
                try:
                    async with asyncio.timeout(2 * _PROBE_PAUSE):
                        tokens = await self._tokens()
                        await _json(url, await self._open(url, "query", tokens, EMPTY_QUERY, adopts=False))
                except Error as error:
                    # Another service than the store refuses the query, which shows that its server answers.
                    if error.code != "invalid_request":
                        continue
                self._current, self._returned_at = index, monotonic()
                break
        self._is_probing = False
        self._probe_later()

    async def _tokens(self) -> Tokens:
        """Returns few tokens that cover the session. A server merges them if there are too many."""
        if len(self.seen) <= _TOKENS_MAX:
            return self.seen

        async def merge(part: Tokens) -> str:
            token = await self._repeat(lambda url: self._token(url, part), self.timeout / len(self.urls))
            self._replace(part, token)
            return token

        async with self._merging:
            tokens = list(self.seen)
            while len(tokens) > _TOKENS_MAX:
                parts = (Tokens(tokens[at : at + _TOKENS_MAX]) for at in range(0, len(tokens), _TOKENS_MAX))
                tokens = await asyncio.gather(*map(merge, parts))
            return Tokens(tokens)

    async def _token(self, url: str, sent: Tokens) -> str:
        """Returns a token for `sent` and for all values that this server has.

        The session does not adopt it, because it would then depend on this server even if the update fails.
        """
        response = await self._open(url, "session", sent, adopts=False)
        with _translated(url):
            await response.read()
        if "Chinwag-Session" not in response.headers:
            raise failure(url, response.status, b"")
        return response.headers["Chinwag-Session"]

    async def _ask(self, url: str, path: str, body: Any = None, headers: dict[str, str] = {}) -> Any:
        return await _json(url, await self._open(url, path, await self._tokens(), body, headers))

    async def _open(
        self,
        url: str,
        path: str,
        sent: Tokens,
        body: Any = None,
        headers: dict[str, str] = {},
        covered: Tokens = Tokens(),
        adopts: bool = True,
    ) -> aiohttp.ClientResponse:
        """Returns a successful response with its body unread. `sent` stands for the tokens `covered`."""
        headers = {**self._headers, **headers, "Chinwag-Session": ",".join(sent)}
        method = "GET" if body is None else "POST"
        body = io.BytesIO(body) if isinstance(body, bytes) else body  # aiohttp warns of long `bytes`.
        with _translated(url):
            response = await loop().http.request(
                method, f"{url}/v1/{path}", data=body, headers=headers, ssl=self._tls, allow_redirects=False
            )
            token = response.headers.get("Chinwag-Session")
            try:
                if response.status == 410:
                    await self._keep_timeline(url)
                elif token and sent:
                    await self._keep_timeline(url, token, may_take_effect=method == "POST")
            except BaseException:
                response.close()
                raise
            if adopts:
                self._replace(sent | covered, token)
            if response.status == 200:
                return response
            error = failure(url, response.status, await response.read())
        if error.code == "session_lost":
            self.seen -= sent | covered
        raise error

    async def _keep_timeline(self, url: str, token: str = "", may_take_effect: bool = False) -> None:
        """Refuses a server of another timeline, as long as some server has that of the session."""
        own = set(map(_timeline, self.seen))
        others = [other for other in self.urls if other != url]
        if not own or not others or (_timeline(token) if token else await self._timeline_at(url)) in own:
            return
        if own.intersection(await asyncio.gather(*map(self._timeline_at, others))):
            message = f"{url} serves another timeline than this session: run `chinwag doctor`"
            raise Error("no_cluster", message, 503, may_take_effect)

    async def _timeline_at(self, url: str) -> str | None:
        with suppress(Error), _translated(url):
            async with (
                asyncio.timeout(min(_TIMELINE_WAIT, self.timeout / len(self.urls) / 3)),
                loop().http.get(
                    f"{url}/v1/session", headers=self._headers, ssl=self._tls, allow_redirects=False
                ) as response,
            ):
                if response.status == 200 and "Chinwag-Session" in response.headers:
                    return _timeline(response.headers["Chinwag-Session"])
        return None

    def _replace(self, earlier: Tokens, token: str | None) -> None:
        if token:
            self.seen = (self.seen - earlier) | {token}


def _timeline(token: str) -> str:
    """Returns the varint that follows the signature of a token. The first timeline has none."""
    found = re.match("cw[1357].{65}((?:[89a-f].)*..)", token)
    return found[1] if found else ""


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
        raise _NotSent("no_answer", f"cannot connect to {url}: {problem.os_error}: {remedy}") from None
    except TimeoutError:
        causes = "it may hang, or lack a majority or the updates of this session"
        raise Error("timeout", f"{url} has not completed the request in time: {causes}", 0, True) from None
    except (aiohttp.ClientError, OSError, json.JSONDecodeError, UnicodeDecodeError) as problem:
        raise Error("no_answer", f"{url} has sent no complete answer: {problem}", 0, True) from None


async def _json(url: str, response: aiohttp.ClientResponse) -> Any:
    with _translated(url):
        return json.loads(await response.read())


async def _lines(url: str, response: aiohttp.ClientResponse) -> AsyncIterator[list[bytes]]:
    rest = bytearray()
    while True:
        with _translated(url):
            async with asyncio.timeout(_SILENCE):
                part = await response.content.readany()
        if not part:
            return
        rest += part
        if b"\n" in part:
            *lines, last = bytes(rest).split(b"\n")
            rest = bytearray(last)
            yield lines


def _base(url: str) -> str:
    """Returns the URL before `/v1`. A proxy can offer the API below a path of its own."""
    parts = urlsplit(url)
    is_http = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
    if not is_http or parts.query or parts.fragment or parts.username or "," in parts.netloc:
        raise ValueError(f'{url!r} is not the URL of a server: write it like "http://localhost:8080"')
    return url.rstrip("/").removesuffix("/v1")


def _trusting(path: str) -> ssl.SSLContext:
    try:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(path)
        return context
    except OSError as problem:
        raise ValueError(f"`ca` must name a file with certificates in PEM: {path!r}: {problem}") from None
