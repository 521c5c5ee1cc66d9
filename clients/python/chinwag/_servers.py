"""The servers of a client: which of them answer, and which timeline they serve.

All sessions of a client share this knowledge. `_session` sends their requests.
"""

import asyncio
import math
import os
import re
import ssl
from collections.abc import Iterable
from contextlib import suppress
from time import monotonic
from typing import Any
from urllib.parse import urlsplit

import aiohttp

from ._errors import BUSY, LOCAL, Error, NotSent
from ._loop import Loop, loop
from ._types import checked, list_of

#: Seconds after which a request fails if no server accepts a connection. A restart takes less.
RESTART_TIME = 5.0

#: Seconds without any response after which a server gets a ping. It has the same time to answer that.
_PATIENCE = 0.4

#: Seconds after which a ping is given up.
_PING_TIMEOUT = 4.0

#: Seconds for which a server must be unreachable before a session gives up the updates that only it has.
_GONE_AFTER = 3.0


class Server:
    """One URL of the API, with its signs of life."""

    def __init__(self, url: str, headers: dict[str, str], tls: ssl.SSLContext | bool) -> None:
        self.url, self._headers, self._tls = url, headers, tls
        self.heard_at = self._failed_at = -math.inf
        #: The first failure and the first ping since the last response.
        self._failing_since = self._pinged_since = math.inf
        self.pending_ping: asyncio.Task[None] | None = None

    @property
    def is_silent(self) -> bool:
        """Whether a request would probably wait in vain. A refused connection costs no time."""
        return monotonic() >= self._pinged_since + _PATIENCE

    @property
    def is_gone(self) -> bool:
        """Whether the server has been unreachable for longer than a short pause or restart."""
        until = monotonic() if self.pending_ping else self._failed_at
        return until >= min(self._failing_since, self._pinged_since) + _GONE_AFTER

    def on_response(self) -> None:
        self.heard_at = monotonic()
        self._failing_since = self._pinged_since = math.inf

    def on_failure(self) -> None:
        self._failed_at = monotonic()
        self._failing_since = min(self._failing_since, self._pinged_since, self._failed_at)

    async def request(
        self, method: str, path: str, body: Any = None, headers: dict[str, str] = {}
    ) -> aiohttp.ClientResponse:
        url, headers = f"{self.url}/v1/{path}", self._headers | headers
        response = await loop().http.request(
            method, url, data=body, headers=headers, ssl=self._tls, allow_redirects=False
        )
        # The error page of a proxy is no sign of the server behind it.
        if response.status < 500 or "Chinwag-Service-Version" in response.headers:
            self.on_response()
        return response

    def ping(self) -> asyncio.Task[None]:
        """Sends a request that waits for no replica, to tell a silent server from a slow request."""
        self.pending_ping = self.pending_ping or asyncio.create_task(self._ping())
        return self.pending_ping

    async def timeline(self, timeout: float) -> int | None:
        """Asks for the timeline that the server has now."""
        with suppress(aiohttp.ClientError, OSError):
            async with asyncio.timeout(timeout), await self.request("GET", "session") as response:
                if response.status == 200 and "Chinwag-Session" in response.headers:
                    return timeline_of(response.headers["Chinwag-Session"])
        return None

    async def _ping(self) -> None:
        began = monotonic()
        self._pinged_since = min(self._pinged_since, began)
        with suppress(aiohttp.ClientError, OSError):
            async with asyncio.timeout(_PING_TIMEOUT):
                (await self.request("HEAD", "openapi.json")).release()

        self.pending_ping = None
        if self.heard_at < began:
            self.on_failure()
        if monotonic() < began + _PATIENCE:
            self._pinged_since = math.inf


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
        # The version never comes from a server, because an upgraded one would give requests a new meaning.
        version = "kv" if service_version is None else checked("service_version", service_version, int)
        headers["Chinwag-Service-Version"] = str(version)
        tls = True if ca is None else _trusting(os.fspath(ca))
        self.all = [Server(url, headers, tls) for url in dict.fromkeys(urls)]

        #: The name and the last number of each series of idempotency keys that no update uses now.
        self.idle_series: list[tuple[str, int]] = []
        #: The timeline in which new sessions begin.
        self._timeline: int | None = None
        #: A later timeline that has run beside that one, and so is not its replacement.
        self._rival: int | None = None
        #: Since when only servers of other timelines answer.
        self._missed_since = math.inf
        self._loop: Loop | None = None

    def enter(self, own: Loop) -> None:
        """Keeps the child of a fork from using the keys and the tasks of its parent."""
        if self._loop is not own:
            self.idle_series = []
            for server in self.all:
                server.pending_ping = None
            self._loop = own

    def first(self) -> Server:
        """Returns the server at which a new session begins."""
        return next((server for server in self.all if not server.is_silent), self.all[0])

    def before(self, server: Server) -> list[Server]:
        return self.all[: self.all.index(server)]

    def after(self, server: Server) -> Server:
        return self.all[(self.all.index(server) + 1) % len(self.all)]

    async def silence(self, server: Server, patience: float) -> None:
        """Returns when a server answers nothing although another one does. Otherwise, the cause can be the
        client's own machine or network, and leaving would gain nothing."""
        others = [other for other in self.all if other is not server]
        began = monotonic()
        while True:
            wait = _PATIENCE if server.is_silent else patience
            while not server.is_silent and (rest := max(began, server.heard_at) + wait - monotonic()) > 0:
                await asyncio.sleep(rest)

            began = monotonic()
            server.ping()
            await asyncio.sleep(wait)

            pings = None
            while server.heard_at < began:
                if any(other.heard_at > monotonic() - 2 * _PATIENCE for other in others):
                    return
                if pings is None:
                    pings = {other.ping() for other in others}
                if not pings:
                    break
                _, pings = await asyncio.wait(pings, return_when=asyncio.FIRST_COMPLETED)

    async def may_use(self, server: Server, found: int | None, seen: Iterable[str], timeout: float) -> bool:
        """Decides whether a session with the tokens `seen` may use a server with the timeline `found`.

        It follows a restore of the cluster, but not a machine that was restored beside the cluster.
        """
        if found is not None and found == self._timeline:
            self._missed_since = math.inf
        own: set[int | None] = set(map(timeline_of, seen))
        if self._timeline is None and (not own or found in own):
            self._timeline = found
        own = own or {self._timeline}
        if found in own:
            return True

        others = await asyncio.gather(*(other.timeline(timeout) for other in self.all if other is not server))
        if served := [timeline for timeline in others if timeline is not None and timeline in own]:
            if found is not None and found > max(served):
                self._rival = found
            return False

        if None in others and (found is None or found != self._timeline):
            # The servers of the session's timeline may only be restarting.
            self._missed_since = min(self._missed_since, monotonic())
            is_rival = found == self._rival and found not in others
            if found is None or is_rival or monotonic() < self._missed_since + RESTART_TIME:
                return False
        if found is not None and self._timeline in (None, *own):
            self._timeline = found
        return True


class Failures:
    """The failures of one request or watch, and the conclusions from them."""

    def __init__(self, servers: Servers) -> None:
        self._servers = servers.all
        self.last: dict[Server, Error] = {}
        #: The error that tells the caller most.
        self.reported: Error | None = None
        self._retry_at: dict[Server, float] = {}
        self._patience: dict[Server, float] = {}

    def add(self, server: Server, error: Error) -> None:
        self.last[server] = error
        self._retry_at[server] = monotonic() + error.retry_after
        if not self.reported or _weight(error) >= _weight(self.reported):
            self.reported = error

        if error.code == "no_answer" or server.is_silent:
            server.on_failure()
        if server.is_silent:
            # If it turns out to be only slow, a later attempt must get enough time.
            self._patience[server] = 2 * self.patience(server)

    def patience(self, server: Server) -> float:
        return self._patience.get(server, _PATIENCE)

    def retry_at(self, server: Server) -> float:
        return self._retry_at.get(server, -math.inf)

    def witness_of_loss(self) -> Server | None:
        """Returns a server that cannot get the dependencies of the request, if no other one can help."""
        return self._unanimous({"dependency_unreachable"})

    def final_refusal(self, is_in_doubt: bool = False) -> Error | None:
        """Returns an error if all servers were tried, and waiting would only hold up the caller."""
        # A busy server may have a majority. An unknown outcome is worth a longer wait than a refusal.
        present = [one for one in self.last if not (one.is_gone if is_in_doubt else one.is_silent)]
        if len(self.last) == len(self._servers) and not any(self.last[one].code in BUSY for one in present):
            for error in self.last.values():
                if error.code == "no_majority":
                    return error
        server = self._unanimous(LOCAL)
        return self.last[server] if server else None

    def _unanimous(self, codes: set[str]) -> Server | None:
        """Returns the first reachable server, if all of them have answered with one of these codes."""
        if len(self.last) < len(self._servers):
            return None
        usable = [one for one in self._servers if not one.is_gone and self.last[one].code != "other_timeline"]
        return usable[0] if usable and all(self.last[one].code in codes for one in usable) else None


def _weight(error: Error) -> tuple[bool, ...]:
    """The words of a server tell more than those of a proxy, a timeout, and at last a refused connection."""
    is_of_server = error.status > 0 and error.code != "no_answer"
    was_sent = not isinstance(error, NotSent)
    return error.code == "dependency_unreachable", is_of_server, error.status > 0, was_sent


def timeline_of(token: str) -> int:
    """Returns the varint that follows the signature of a token. The first timeline has none."""
    found = re.match("cw[1357].{65}((?:[89a-f][0-9a-f]){0,18}[0-7][0-9a-f])", token)
    return sum((byte & 0x7F) << 7 * at for at, byte in enumerate(bytes.fromhex(found[1]))) if found else 0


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
