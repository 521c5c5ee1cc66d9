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
import threading
import time
import uuid
from dataclasses import dataclass
from typing import Any, Iterator, Mapping, Sequence
from urllib.parse import quote, urlencode, urlsplit

__all__ = ["Client", "Error", "Replica"]

#: Errors that another replica, or the same one later, may not have.
_PASSING = {"no_cluster", "no_address", "outcome_unknown", "overloaded", "timeout"}

#: Seconds between two attempts.
_PAUSE = 0.1

#: Seconds without any sign of a server that follows changes. It gives one every 15 seconds.
_SILENCE = 40.0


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


class Client:
    """A session: at every replica, it reads its own writes and never goes back in time.

    Threads can share a client. It then sends one request after the other.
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
        self._urls = [urls] if isinstance(urls, str) else list(urls)
        self._headers = {"Authorization": f"Bearer {token}"} if token else {}
        self._timeout = timeout
        self._lock = threading.Lock()
        self._connection: http.client.HTTPConnection | None = None
        # The updates of this client are numbered, so that a repeated one has no effect.
        self._name, self._number = uuid.uuid4().hex, 0

    @property
    def session(self) -> str:
        """Stands for everything that this session has seen. Another client can continue with it."""
        return ",".join(self._seen)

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
            connection = self._connect(_SILENCE)
            try:
                headers = {**self._headers, "Chinwag-Session": self.session}
                connection.request("GET", f"/v1/watch?{urlencode(selection)}", headers=headers)
                response = connection.getresponse()
                if response.status != 200:
                    raise Error(**json.loads(response.read()))
                for line in response:
                    if line.startswith(b"data: "):
                        notification = json.loads(line[6:])
                        selection["since"] = notification["position"]
                        self._seen.discard(token)
                        token = notification["position"].partition("-")[0]
                        self._seen.add(token)
                        yield notification
            except (OSError, ValueError, http.client.HTTPException):
                pass
            except Error as error:
                if error.code not in _PASSING:
                    raise
            finally:
                connection.close()
            time.sleep(_PAUSE)
            self._urls.append(self._urls.pop(0))

    def replicas(self) -> list[Replica]:
        """Tells which replicas have everything that this session has seen."""
        return [Replica(**replica) for replica in self._send("GET", "/v1/replicas")["replicas"]]

    def close(self) -> None:
        """Ends the connection. The client can still be used, and then connects again."""
        with self._lock:
            self._disconnect()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _change(self, method: str, path: str, body: str) -> str:
        identifier: str = self._send(method, path, body, is_update=True)["id"]
        return identifier

    def _send(self, method: str, path: str, body: str = "", is_update: bool = False) -> Any:
        with self._lock:
            headers = dict(self._headers)
            if is_update:
                self._number += 1
                headers["Idempotency-Key"] = f"{self._name};n={self._number}"
            return self._repeat(method, path, body, headers, is_update)

    def _repeat(
        self, method: str, path: str, body: str, headers: Mapping[str, str], is_update: bool
    ) -> Any:
        end, may_take_effect = time.monotonic() + self._timeout, False
        while True:
            try:
                return self._exchange(method, path, body, headers, end)
            except (OSError, ValueError, http.client.HTTPException) as problem:
                may_take_effect |= is_update
                url = self._urls[0]
                error = Error(0, "no_answer", f"{url} does not answer: {problem}", may_take_effect)
            except Error as refused:
                may_take_effect |= refused.may_take_effect
                refused.may_take_effect = may_take_effect
                error = refused
                if error.code not in _PASSING:
                    raise
            self._disconnect()
            self._urls.append(self._urls.pop(0))
            if time.monotonic() + _PAUSE >= end:
                raise error
            time.sleep(_PAUSE)

    def _exchange(
        self, method: str, path: str, body: str, headers: Mapping[str, str], end: float
    ) -> Any:
        # A server that hangs must leave time for the others.
        wait = max(min(end - time.monotonic(), self._timeout / len(self._urls)), _PAUSE)
        if self._connection is None:
            self._connection = self._connect(wait)
        elif self._connection.sock:
            self._connection.sock.settimeout(wait)
        sent = set(self._seen)
        headers = {**headers, "Chinwag-Session": ",".join(sent)}
        self._connection.request(method, path, body.encode(), headers)
        response = self._connection.getresponse()
        content = json.loads(response.read())
        if token := response.headers.get("Chinwag-Session"):
            self._seen -= sent
            self._seen.add(token)
        if response.status != 200:
            raise Error(**content)
        return content

    def _connect(self, wait: float) -> http.client.HTTPConnection:
        url = urlsplit(self._urls[0])
        kind = http.client.HTTPSConnection if url.scheme == "https" else http.client.HTTPConnection
        return kind(url.netloc, timeout=wait)

    def _disconnect(self) -> None:
        if self._connection:
            self._connection.close()
            self._connection = None


def _plain(values: list[dict[str, Any]]) -> list[Any]:
    """Text as `str`, counters as `int`, sets as `set`, maps as `dict`, and lists as pairs of place and text."""
    convert = {"counter": int, "set": set}
    return [convert.get(kind, lambda same: same)(value) for one in values for kind, value in one.items()]
