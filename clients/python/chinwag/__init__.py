"""Client of a chinwag cluster, over its HTTP API.

    >>> client = Client("http://127.0.0.1:8080")
    >>> client.put("door", "open")
    >>> client.get("door")
    ['open']

The cluster can have any service: `update` and `query` send its operations as JSON. The other methods are for the
store `kv`.
"""

from __future__ import annotations

import http.client
import json
import os
import ssl
import threading
import time
import uuid
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Callable, Iterator, Mapping, Sequence
from urllib.parse import quote, urlencode, urlsplit

__all__ = ["Client", "Error", "Replica", "TooLarge"]

#: Errors that another replica, or the same one later, may not have.
_PASSING = {"no_answer", "no_cluster", "no_address", "outcome_unknown", "overloaded", "timeout"}

#: Seconds between two attempts.
_PAUSE = 0.1

#: Seconds without any sign of a server that follows changes. It gives one every 15 seconds.
_SILENCE = 40.0

#: Statuses that a server sends after it has read the whole request, so that the connection stays usable.
_AFTER_WHOLE_REQUEST = {200, 404, 409, 428}

#: The greatest number in an idempotency key.
_KEY_NUMBER_MAX = 2**30 - 1

#: Seconds without a response after which the session token may be too old for an update.
_TOKEN_TRUSTED = 30.0

#: The number of forks between the import of this module and this process.
_forks = 0


class Error(Exception):
    """A request failed."""

    def __init__(self, status: int, code: str, message: str, may_take_effect: bool) -> None:
        super().__init__(message)
        #: The HTTP status, or 0 if no server answered.
        self.status = status
        #: The kind of the error, such as `outcome_unknown`.
        self.code = code
        #: Can the update of this request be in effect, now or later?
        self.may_take_effect = may_take_effect


@dataclass(frozen=True)
class Replica:
    """A replica, as another one sees it."""

    replica: int
    answers: bool
    #: Does it have everything that the session has seen?
    has_session: bool


class _Local:
    """The state of a client that belongs to one process. The child of a fork gets a new one."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        #: A connection on which no response is outstanding.
        self.idle: http.client.HTTPConnection | None = None
        #: The server of this connection.
        self.url = ""
        self._name = uuid.uuid4().hex
        self._updates = 0

    def next_key(self) -> str:
        """Returns a new idempotency key. Its number lets the replicas forget the earlier ones."""
        self._updates += 1
        series, number = divmod(self._updates, _KEY_NUMBER_MAX)
        return f"{self._name}-{series};n={number}"

    def disconnect(self) -> None:
        if self.idle:
            self.idle.close()
            self.idle = None


class TooLarge:
    """Stands for `size` bytes of values that exceed one answer. `Client.elements` reads them in pages."""

    def __init__(self, size: int):
        self.size = size

    def __repr__(self) -> str:
        return f"TooLarge({self.size})"


class Client:
    """A session: at every replica, it reads its own writes and never goes back in time.

    Threads can share a client. It then sends one request after the other. After a fork, each process continues
    the session on its own.
    """

    def __init__(
        self,
        urls: str | Sequence[str],
        *,
        token: str | None = None,
        session: str = "",
        timeout: float = 30.0,
    ) -> None:
        """Connects to the first of these servers that answers.

        `token` is the secret of the client, if the server wants one. `session` continues another session: it is
        the attribute `session` of that one. After `timeout` seconds, a request fails.
        """
        # Responses that arrive at the same time bring different tokens.
        self._seen = set(filter(None, session.split(",")))
        # The wall clock, because the monotonic one stops while the machine sleeps.
        self._answered_at = 0.0
        self._urls = [urls] if isinstance(urls, str) else list(urls)
        self._headers = {"Authorization": f"Bearer {token}"} if token else {}
        self._timeout = timeout
        self._locals = {_process(): _Local()}

    @property
    def session(self) -> str:
        """Stands for everything that this session has seen. Another client can continue with it."""
        return ",".join(self._seen.copy())

    def update(self, operation: Any) -> str:
        """Sends an update, and returns its identifier when it is on disk."""
        return self._change("POST", "/v1/update", json.dumps(operation, ensure_ascii=False))

    def query(self, query: Any) -> Any:
        """Returns the answer to a query. Integers of 64 bits and more are text."""
        return self._send("POST", "/v1/query", json.dumps(query, ensure_ascii=False))["answer"]

    def put(self, key: str, text: str) -> str:
        """Writes a text under this key."""
        return self._change("PUT", f"/v1/kv/{quote(key, safe='')}", text)

    def delete(self, key: str) -> str:
        """Deletes this key."""
        return self._change("DELETE", f"/v1/kv/{quote(key, safe='')}", "")

    def get(self, key: str) -> list[Any]:
        """Returns the values of this key: none, one, or several after concurrent writes."""
        try:
            return _plain(self._send("GET", f"/v1/kv/{quote(key, safe='')}")["values"])
        except Error as error:
            if error.code == "no_value":
                return []
            raise

    def entries(self, prefix: str = "") -> Iterator[tuple[str, list[Any]]]:
        """Yields all keys that begin with `prefix`, with their values."""
        selection = {"prefix": prefix}
        while page := self.query({"entries": selection})["entries"]:
            for key, values in page:
                yield key, _plain(values)
            selection["after"] = page[-1][0]

    def elements(self, key: str) -> Iterator[Any]:
        """Yields the set, map or list of this key in pages. Each page has the form of a value of `get`."""
        selection = {"key": key}
        while True:
            page = self.query({"elements": selection})["elements"]
            yield from _plain(page["values"])
            if page["next"] is None:
                return
            selection["after"] = page["next"]

    def watch(
        self, query: Any = None, *, key: str | None = None, prefix: str | None = None, since: str | None = None
    ) -> Iterator[dict[str, Any]]:
        """Yields a notification for the answer now, and one for each later change.

        The answer is that of `query`, or of a `key` or `prefix` of the store. If the connection ends, the client
        continues at the next server, without gaps. `since` is the `position` of the last notification that another
        client got.
        """
        wanted = {"key": key, "prefix": prefix, "since": since}
        selection = {name: value for name, value in wanted.items() if value is not None}
        if key is None and prefix is None:
            selection["query"] = json.dumps(query)
        token = ""
        while True:
            url = self._urls[0]
            process = _process()
            connection = _connect(url, _SILENCE)
            try:
                # A position takes the place of the session.
                sent = set() if "since" in selection else self._seen.copy()
                headers = {**self._headers, "Chinwag-Session": ",".join(sent)}
                connection.request("GET", _below(url, f"/v1/watch?{urlencode(selection)}"), headers=headers)
                response = connection.getresponse()
                if response.status != 200:
                    raise self._failed(_failure(url, response, response.read(), False), sent)
                has_failed = False
                for line in response:
                    has_failed = has_failed or line.startswith(b"event: failed")
                    if line.startswith(b"data: "):
                        notification = json.loads(line[6:])
                        if has_failed:
                            raise Error(notification["status"], notification["code"], notification["message"], False)
                        selection["since"] = notification["position"]
                        earlier = token
                        token = notification["position"].partition("-")[0]
                        self._replace({earlier}, token)
                        yield notification
                        if process != _process():
                            break  # The parent process still reads from this connection.
            except (OSError, ValueError, http.client.HTTPException):
                pass
            except Error as error:
                if error.code not in _PASSING:
                    raise
            finally:
                connection.close()
            time.sleep(_PAUSE)
            self._turn_from(url)

    def replicas(self) -> list[Replica]:
        """Tells which replicas have everything that this session has seen."""
        return [Replica(**replica) for replica in self._send("GET", "/v1/replicas")["replicas"]]

    def close(self) -> None:
        """Ends the connection. The client can still be used, and then connects again."""
        local = self._local()
        with local.lock:
            local.disconnect()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _change(self, method: str, path: str, body: str) -> str:
        identifier: str = self._send(method, path, body, is_update=True)["id"]
        return identifier

    def _local(self) -> _Local:
        process = _process()
        if process not in self._locals:
            # `setdefault` is atomic. A lock would not do, because a fork can copy it while it is held.
            self._locals.setdefault(process, _Local())
        return self._locals[process]

    def _send(self, method: str, path: str, body: str = "", is_update: bool = False) -> Any:
        local = self._local()
        with local.lock:
            headers = dict(self._headers)
            if is_update and self._seen and time.time() > self._answered_at + _TOKEN_TRUSTED:
                self._repeat("GET", "/v1/session", b"", headers)
            if is_update:
                headers["Idempotency-Key"] = local.next_key()
                headers["Chinwag-Time"] = str(time.time_ns() // 1_000_000)
            return self._repeat(method, path, body.encode(), headers)

    def _repeat(self, method: str, path: str, body: bytes, headers: Mapping[str, str]) -> Any:
        end = time.monotonic() + self._timeout
        may_take_effect = False
        # With other tokens, a repetition would be a second update. A watcher can add tokens at any time.
        sent = self._seen.copy()
        while True:
            url = self._urls[0]
            try:
                return self._exchange(url, method, path, body, headers, sent, end)
            except Error as error:
                if error.code == "session_required" and not sent and (sent := self._seen.copy()):
                    continue
                # With the new token, the request is another update. So no earlier attempt may be in effect.
                if error.code == "token_expired" and not may_take_effect and time.monotonic() < end:
                    sent = self._seen.copy()
                    continue
                may_take_effect |= error.may_take_effect
                error.may_take_effect = may_take_effect
                if error.code not in _PASSING:
                    raise
                self._local().disconnect()
                self._turn_from(url)
                if time.monotonic() + _PAUSE >= end:
                    raise
            time.sleep(_PAUSE)

    def _exchange(
        self, url: str, method: str, path: str, body: bytes, headers: Mapping[str, str], sent: set[str], end: float
    ) -> Any:
        # A server that hangs must leave time for the others.
        wait = max(min(end - time.monotonic(), self._timeout / len(self._urls)), _PAUSE)
        local = self._local()
        connection = local.idle if local.idle and local.url == url else _connect(url, wait)
        # After any interruption, even by Ctrl-C, the next request must not read the response to this one.
        local.idle = None
        may_take_effect = False
        try:
            connection.timeout = wait
            if not connection.sock:
                connection.connect()
            connection.sock.settimeout(wait)
            may_take_effect = "Idempotency-Key" in headers and bool(sent)
            # A server can refuse a long body and close the connection. Its response still says why.
            with suppress(ConnectionError, ssl.SSLEOFError):
                connection.request(method, _below(url, path), body, {**headers, "Chinwag-Session": ",".join(sent)})
            response = connection.getresponse()
            content = response.read()
            if token := response.headers.get("Chinwag-Session"):
                self._replace(sent, token)
                self._answered_at = time.time()
            if response.status in _AFTER_WHOLE_REQUEST:
                local.url = url
                local.idle = connection
            if response.status != 200:
                raise self._failed(_failure(url, response, content, may_take_effect), sent)
            return json.loads(content)
        except (OSError, ValueError, http.client.HTTPException) as problem:
            raise Error(0, "no_answer", f"{url} does not answer: {problem}", may_take_effect) from problem
        finally:
            if not local.idle:
                connection.close()

    def _failed(self, error: Error, sent: set[str]) -> Error:
        """Returns the error. If it says that these tokens are lost, the next request begins a new session."""
        if error.code == "session_lost":
            self._seen.difference_update(sent)
        return error

    def _replace(self, earlier: set[str], token: str) -> None:
        # In this order, no other thread finds the session empty.
        self._seen.add(token)
        self._seen.difference_update(earlier - {token})

    def _turn_from(self, url: str) -> None:
        urls = self._urls
        if urls[0] == url:
            self._urls = [*urls[1:], url]


def _process() -> tuple[int, int]:
    """Identifies this process. Process numbers are used again, and a fork in C can skip the hooks."""
    return os.getpid(), _forks


def _count_fork() -> None:
    global _forks
    _forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)


def _connect(url: str, wait: float) -> http.client.HTTPConnection:
    parts = urlsplit(url)
    kind = http.client.HTTPSConnection if parts.scheme == "https" else http.client.HTTPConnection
    return kind(parts.netloc, timeout=wait)


def _below(url: str, path: str) -> str:
    """Returns the path at a server, which a proxy can offer below a path of its own."""
    return urlsplit(url).path.rstrip("/").removesuffix("/v1") + path


def _failure(url: str, response: http.client.HTTPResponse, content: bytes, may_take_effect: bool) -> Error:
    """Returns the error in a response of the API, or of a proxy before it."""
    status = response.status
    with suppress(ValueError, KeyError, TypeError):
        problem = json.loads(content)
        return Error(status, problem["code"], problem["message"], problem["may_take_effect"])
    message = f"{url} answers with status {status}, which is not an error of chinwag"
    if status >= 500 or status in (408, 429):
        return Error(status, "no_answer", message, may_take_effect)
    return Error(status, "request_too_large" if status == 413 else "unexpected_response", message, False)


def _plain(values: list[dict[str, Any]]) -> list[Any]:
    """Text as `str`, counters as `int`, sets as `set`, maps as `dict`, and lists as pairs of place and text."""
    convert: dict[str, Callable[[Any], Any]] = {
        "counter": int,
        "set": set,
        "too_large": lambda size: TooLarge(int(size)),
    }
    return [convert.get(kind, lambda same: same)(value) for one in values for kind, value in one.items()]
