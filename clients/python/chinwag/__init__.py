"""Client of a chinwag cluster, over its HTTP API.

    >>> client = Client("http://127.0.0.1:8080")
    >>> receipt = client.put("door", "open")
    >>> client.get("door")
    ['open']

The cluster can have any service: `update` and `query` send its operations as JSON. The other methods are for the
store `kv`.
"""

from __future__ import annotations

import base64
import http.client
import json
import math
import os
import ssl
import threading
import time
import uuid
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Any, Callable, Generator, Iterable, Iterator, Mapping, Sequence
from urllib.parse import urlencode, urlsplit

from . import _transfer
from ._errors import PASSING, Error, ImportFailed, LockLost
from ._lock import Lock

__all__ = ["Client", "Error", "ImportFailed", "Item", "Lock", "LockLost", "Receipt", "Replica", "TooLarge"]

#: Seconds between two attempts.
_PAUSE = 0.1

#: Seconds without any sign of a server that follows changes. It gives one every 15 seconds.
_SILENCE = 40.0

#: Seconds for which a watcher stays at an isolated server after it has found no better one.
_ISOLATED_STAY = 10.0

#: Statuses that a server sends after it has read the whole request, so that the connection stays usable.
_AFTER_WHOLE_REQUEST = {200, 404, 409, 428}

#: The only path whose requests are not safe to repeat.
_IMPORT = "/v1/import"

#: The greatest number in an idempotency key.
_KEY_NUMBER_MAX = 2**30 - 1

#: Seconds without a response after which the session token may be too old for an update.
_TOKEN_TRUSTED = 30.0

#: The number of forks between the import of this module and this process.
_forks = 0

#: The default of `if_version`. It is not `None`, because a missing version must not turn the condition off.
_ANY = "any version"


@dataclass(frozen=True)
class Receipt:
    """The acknowledgement of an update."""

    id: str
    #: The position of an ordered update among all ordered ones, or `None` for a causal update.
    position: int | None = None
    #: The operation that the service decided on, if the service reports one.
    outcome: Any = None


@dataclass(frozen=True)
class Item:
    """A key of the store with its values."""

    key: str
    #: The values, as `Client.get` returns them.
    values: list[Any]
    #: Changes with every write. `if_version` takes it.
    version: str
    #: The time to live with which the key was written, in seconds. This is not the remaining time.
    ttl: float | None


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

    def update(self, operation: Any, *, replace_all: bool = False) -> Receipt:
        """Sends an update, and returns when it is on disk. `bytes` in the operation become base64.

        An update replaces only the values that this session has seen. With `replace_all`, it replaces all values
        that the reachable replicas have now, which costs one more request.
        """
        return self._change(operation, replace_all)

    def query(self, query: Any, *, fresh: bool = False) -> Any:
        """Returns the answer to a query. Integers of 64 bits and more are text.

        A `fresh` answer reflects every ordered update that was acknowledged before, and needs a majority.
        """
        headers = {"Chinwag-Fresh": "true"} if fresh else {}
        return self._send("POST", "/v1/query", _json(query), headers)["answer"]

    def put(
        self,
        key: str,
        value: str | bytes,
        *,
        ttl: float | None = None,
        if_version: str = _ANY,
        if_absent: bool = False,
        replace_all: bool = False,
    ) -> Receipt:
        """Writes a text or bytes under this key. With `ttl`, the value expires after so many seconds.

        `if_version` and `if_absent` are conditions, as in `batch`. `update` describes `replace_all`.
        """
        if not isinstance(value, (str, bytes, bytearray)):
            raise TypeError(f"a value is `str` or `bytes`, not `{type(value).__name__}`: use json.dumps for it")
        change: Any = {"put": {"key": key, "value": value}}
        if ttl is not None or not isinstance(value, str):
            content = {"text" if isinstance(value, str) else "bytes": value}
            change = {"write": {"key": key, "value": content, "ttl_ms": None if ttl is None else _ms(ttl)}}
        return self._change(_conditional(change, key, if_version, if_absent), replace_all)

    def delete(self, key: str, *, if_version: str = _ANY, replace_all: bool = False) -> Receipt:
        """Deletes the values of this key that the session has seen. The options are those of `put`."""
        return self._change(_conditional({"delete": key}, key, if_version, False), replace_all)

    def delete_prefix(self, prefix: str, *, replace_all: bool = False) -> Receipt:
        """Deletes all keys that begin with `prefix`, in one update. `update` describes `replace_all`."""
        return self._change({"delete_prefix": prefix}, replace_all)

    def compare_and_set(self, key: str, expected: str | None, value: str | None) -> Receipt | None:
        """Writes `value` if the key has only the text `expected`, and otherwise returns `None`.

        `None` as an argument stands for an absent key. The update is ordered, so it needs a majority.
        """
        try:
            return self.update({"compare_and_set": {"key": key, "expected": expected, "value": value}})
        except Error as error:
            if error.code == "declined":
                return None
            raise

    def batch(self, changes: Iterable[Any], *, conditions: Iterable[Any] = (), replace_all: bool = False) -> Receipt:
        """Applies all of these operations of the store, or none.

        With conditions such as `{"absent": key}`, the batch is ordered and needs a majority. A false condition
        raises an `Error` with the code `declined`.
        """
        return self._change({"batch": {"conditions": list(conditions), "changes": list(changes)}}, replace_all)

    def lock(
        self, key: str, *, ttl: float = 10.0, wait: float | None = None, on_lost: Callable[[], object] | None = None
    ) -> Lock:
        """Waits for the lock `key`, and returns it for use in `with`. It expires `ttl` seconds after a crash.

        If another client still holds it after `wait` seconds, this raises an `Error` with the code `lock_held`.
        Another thread calls `on_lost` if the lease is lost before its release.
        """
        return Lock(self, key, _ms(ttl), wait, on_lost)

    def get(self, key: str, *, fresh: bool = False) -> list[Any]:
        """Returns the values of this key: none, one, or several after concurrent writes."""
        return _plain(self.query({"get": key}, fresh=fresh)["values"])

    def read(self, keys: Iterable[str], *, fresh: bool = False) -> dict[str, Item]:
        """Returns these keys with their versions, all from one state of a replica. Absent keys are left out."""
        return {item["key"]: _item(item) for item in self.query({"read": _several(keys)}, fresh=fresh)["items"]}

    def scan(self, prefix: str = "") -> Iterator[Item]:
        """Yields all keys that begin with `prefix`, with their versions. Each page can come from a later state."""
        return map(_item, self._scan(prefix))

    def entries(self, prefix: str = "") -> Iterator[tuple[str, list[Any]]]:
        """Yields all keys that begin with `prefix`, with their values."""
        selection = {"prefix": prefix}
        while page := self.query({"entries": selection})["entries"]:
            for key, values in page:
                yield key, _plain(values)
            selection["after"] = page[-1][0]

    def elements(self, key: str) -> Iterator[Any]:
        """Yields the set, map or list of this key in pages. Each page has the form of a value of `get`."""
        for page in self._pages(key):
            yield from _plain(page)

    def export_lines(self, prefix: str = "", *, progress: Callable[[int], object] | None = None) -> Iterator[str]:
        """Yields the keys that begin with `prefix` as lines of JSON. `progress` gets the number of keys so far."""
        return _transfer.export_lines(self, prefix, progress)

    def import_lines(
        self, lines: Iterable[str | bytes], *, start_line: int = 1, progress: Callable[[int], object] | None = None
    ) -> int:
        """Replaces the keys in the lines of an export, from `start_line` on, and returns the number of keys.

        `progress` gets the number of the last stored line. `ImportFailed` names a bad line and where to continue.
        """
        return _transfer.import_lines(self, _several(lines) if isinstance(lines, str) else lines, start_line, progress)

    def watch(
        self,
        query: Any = None,
        *,
        key: str | None = None,
        keys: Iterable[str] | None = None,
        prefix: str | None = None,
        changes: str | None = None,
        since: str | None = None,
        on_isolated: Callable[[bool], object] | None = None,
    ) -> Generator[dict[str, Any], None, None]:
        """Yields a notification for the answer now, and one for each later change.

        The answer is that of `query`, or of a `key`, several `keys` or a `prefix` of the store. `changes` is a
        prefix too, but its notifications have only the updates. `since` is the `position` of the last notification
        that another client got.

        If the connection ends or the server loses contact with a majority, the client continues at the next server,
        without gaps. `on_isolated` gets `True` for such a server, and `False` when it has contact again or the
        client has reached the next one.
        """
        if sum(choice is not None for choice in (query, key, keys, prefix, changes)) > 1:
            raise TypeError("watch takes one of `query`, `key`, `keys`, `prefix` and `changes`")
        if keys is not None:
            query = {"read": _several(keys)}
        if changes is not None:
            query = {"changes": changes}
        wanted = {"key": key, "prefix": prefix, "since": since}
        selection = {name: value for name, value in wanted.items() if value is not None}
        if key is None and prefix is None:
            selection["query"] = _json(query)
        token = ""
        is_isolated = False
        left_at: dict[str, float] = {}
        while True:
            url = self._urls[0]
            process = _process()
            with closing(self._events(url, selection)) as events:
                for event, data in events:
                    if event == "failed":
                        raise Error(data["status"], data["code"], data["message"], False)
                    if event == ("connected" if is_isolated else "isolated"):
                        is_isolated = not is_isolated
                        if on_isolated:
                            on_isolated(is_isolated)
                    if event == "message":
                        selection["since"] = data["position"]
                        earlier = token
                        token = data["position"].partition("-")[0]
                        self._replace({earlier}, token)
                        yield data
                        if process != _process():
                            break  # The parent process still reads from this connection.
                    may_leave = len(self._urls) > 1 and time.monotonic() > left_at.get(url, -math.inf) + _ISOLATED_STAY
                    if is_isolated and may_leave:
                        left_at[url] = time.monotonic()
                        break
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

    def _sibling(self) -> Client:
        """Returns a client that continues this session with its own connection."""
        sibling = Client(self._urls, session=self.session, timeout=self._timeout)
        sibling._headers = self._headers
        sibling._answered_at = self._answered_at
        return sibling

    def _scan(self, prefix: str) -> Iterator[Any]:
        selection = {"prefix": prefix}
        while page := self.query({"scan": selection})["items"]:
            yield from page
            selection["after"] = page[-1]["key"]

    def _pages(self, key: str) -> Iterator[list[Any]]:
        selection = {"key": key}
        while True:
            page = self.query({"elements": selection})["elements"]
            yield page["values"]
            if page["next"] is None:
                return
            selection["after"] = page["next"]

    def _events(self, url: str, selection: Mapping[str, str]) -> Generator[tuple[str, Any], None, None]:
        """Yields `connected`, and then the name and data of each event of one connection. A comment has no name."""
        try:
            with closing(_connect(url, _SILENCE)) as connection:
                # A position takes the place of the session.
                sent = set() if "since" in selection else self._seen.copy()
                headers = {**self._headers, "Chinwag-Session": ",".join(sent)}
                connection.request("GET", _below(url, f"/v1/watch?{urlencode(selection)}"), headers=headers)
                response = connection.getresponse()
                if response.status != 200:
                    raise self._failed(_failure(url, response, response.read(), False), sent)
                yield "connected", None
                event = "message"
                for line in response:
                    if line.startswith(b"event: "):
                        event = line[7:].decode().strip()
                    elif line.startswith(b"data: "):
                        yield event, json.loads(line[6:])
                        event = "message"
                    elif line.startswith(b":"):
                        yield "", None
        except (OSError, ValueError, http.client.HTTPException):
            pass
        except Error as error:
            if error.code not in PASSING:
                raise

    def _change(self, operation: Any, replace_all: bool = False, timeout: float = math.inf) -> Receipt:
        body = _json(operation).encode()
        timeout = min(timeout, self._timeout)
        local = self._local()
        with local.lock:
            if self._seen and time.time() > self._answered_at + _TOKEN_TRUSTED:
                self._repeat("GET", "/v1/session", b"", {}, self._seen.copy(), timeout)
            headers = {"Idempotency-Key": local.next_key(), "Chinwag-Time": str(time.time_ns() // 1_000_000)}
            # Without a token, the update has no effect, and the server returns a token for all current values.
            sent = set() if replace_all else self._seen.copy()
            reply = self._repeat("POST", "/v1/update", body, headers, sent, timeout)
        return Receipt(reply["id"], int(reply["position"]) if "position" in reply else None, reply.get("outcome"))

    def _import(self, body: bytes, timeouts: float) -> int:
        # The query finds a server that answers, because an import without a response cannot be repeated.
        self.read([])
        with self._local().lock:
            return int(self._repeat("POST", _IMPORT, body, {}, self._seen.copy(), self._timeout * timeouts)["keys"])

    def _local(self) -> _Local:
        process = _process()
        if process not in self._locals:
            # `setdefault` is atomic. A lock would not do, because a fork can copy it while it is held.
            self._locals.setdefault(process, _Local())
        return self._locals[process]

    def _send(self, method: str, path: str, body: str = "", headers: Mapping[str, str] | None = None) -> Any:
        with self._local().lock:
            return self._repeat(method, path, body.encode(), headers or {}, self._seen.copy(), self._timeout)

    def _repeat(
        self, method: str, path: str, body: bytes, headers: Mapping[str, str], sent: set[str], timeout: float
    ) -> Any:
        """Repeats a request with the tokens `sent`, because with other ones it would be a second update."""
        end = time.monotonic() + timeout
        headers = {**self._headers, **headers}
        may_take_effect = False
        while True:
            url = self._urls[0]
            try:
                # A server that hangs must leave time for the others.
                share = timeout if path == _IMPORT else timeout / len(self._urls)
                wait = max(min(end - time.monotonic(), share), _PAUSE)
                return self._exchange(url, method, path, body, headers, sent, wait)
            except Error as error:
                if error.code == "session_required" and not sent and (sent := self._seen.copy()):
                    continue
                # With the new token, the request is another update. So no earlier attempt may be in effect.
                if error.code == "token_expired" and not may_take_effect and time.monotonic() < end:
                    sent = self._seen.copy()
                    continue
                may_take_effect |= error.may_take_effect
                error.may_take_effect = may_take_effect
                if error.code not in PASSING:
                    raise
                self._local().disconnect()
                self._turn_from(url)
                if time.monotonic() + _PAUSE >= end or (path == _IMPORT and may_take_effect):
                    raise
            time.sleep(_PAUSE)

    def _exchange(
        self, url: str, method: str, path: str, body: bytes, headers: Mapping[str, str], sent: set[str], wait: float
    ) -> Any:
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
            may_take_effect = path == _IMPORT or ("Idempotency-Key" in headers and bool(sent))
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
        line = int(problem["line"]) if "line" in problem else 0
        return Error(status, problem["code"], problem["message"], problem["may_take_effect"], line)
    message = f"{url} answers with status {status}, which is not an error of chinwag"
    if status >= 500 or status in (408, 429):
        return Error(status, "no_answer", message, may_take_effect)
    return Error(status, "request_too_large" if status == 413 else "unexpected_response", message, False)


def _json(data: Any) -> str:
    return json.dumps(data, ensure_ascii=False, separators=(",", ":"), default=_base64)


def _base64(data: object) -> str:
    if not isinstance(data, (bytes, bytearray)):
        raise TypeError(f"`{type(data).__name__}` has no form in JSON")
    return base64.b64encode(data).decode()


def _ms(seconds: float) -> int:
    """Rounds up, because nothing may expire early. The inner rounding removes the error of a float."""
    return math.ceil(round(seconds * 1000, 6))


def _several(texts: Iterable[str]) -> list[str]:
    if isinstance(texts, str):
        raise TypeError("expected several texts, such as a list, and not one `str`")
    return list(texts)


def _conditional(change: Any, key: str, version: str, is_absent: bool) -> Any:
    if not isinstance(version, str):
        raise TypeError("if_version is a text: use if_absent for a new key")
    conditions: list[Any] = [{"absent": key}] if is_absent else []
    if version is not _ANY:
        conditions.append({"version": {"key": key, "any_of": [version]}})
    return {"batch": {"conditions": conditions, "changes": [change]}} if conditions else change


def _item(item: dict[str, Any]) -> Item:
    ttl = None if item["ttl_ms"] is None else int(item["ttl_ms"]) / 1000
    return Item(item["key"], _plain(item["values"]), item["version"], ttl)


def _plain(values: list[dict[str, Any]]) -> list[Any]:
    """Returns values as `str`, `bytes`, `int`, `set` and `dict`, and lists as pairs of place and text."""
    convert: dict[str, Callable[[Any], Any]] = {
        "bytes": base64.b64decode,
        "counter": int,
        "set": set,
        "too_large": lambda size: TooLarge(int(size)),
    }
    return [convert.get(kind, lambda same: same)(value) for one in values for kind, value in one.items()]
