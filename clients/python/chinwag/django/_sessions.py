"""Django's session backend, and the middleware that keeps chinwag's session token in the cookie.

The token covers the user's last save, so that no site reads an older state of the session.

While no server can get that save, the session is suspended: it looks empty, and what the application stores
goes into a temporary session, whose name and token join the cookie. After the heal, the saved session
gets the assignments that the application would have made anyway. A value that it has stored after finding
none, such as a new basket, replaces nothing.

A logout writes a tombstone under a separate key. Deleting the session's data would not be enough, because a
concurrent save at another site would survive the deletion.
"""

import json
import logging
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple, TypeVar

from asgiref.sync import sync_to_async
from django.conf import settings
from django.contrib.sessions import middleware
from django.contrib.sessions.backends.base import VALID_KEY_CHARS, CreateError, SessionBase, UpdateError
from django.core.cache import caches
from django.core.exceptions import ImproperlyConfigured
from django.core.signing import BadSignature, Signer
from django.http import HttpRequest, HttpResponse
from django.utils.crypto import get_random_string

from .._blocking import Client
from .._errors import Error, OutcomeUnknown
from .._types import Change, Item, ttl_ms
from ._cache import Cache

T = TypeVar("T")

_DATA, _TEMPORARY, _ENDED = (f"django/sessions/{part}/" for part in ("data", "temporary", "ended"))
_SALT = "chinwag.django.token"

#: The entry of a temporary session that names the entries which replace saved ones, even if deleted.
_ASSIGNED = "_chinwag_assigned"

#: The longest life of a session after a save, and the life of a tombstone, in seconds. A site that has not
#: heard of a logout can keep saving the session. The tombstone outlives these saves, unless that site is cut
#: off for more than 35 days.
_SESSION_TTL_MAX, _TOMBSTONE_TTL = 365 * 86400, 400 * 86400

#: The errors for a token that no server can serve. After a timeout, a server may only be slow.
_TOKEN_ERRORS = {"dependency_unreachable", "invalid_request", "session_lost"}

#: The lengths of session keys that are created during a request, and outside of one. A cookie without a token
#: is valid only for the second kind, whose creator sets the cookie without our middleware, as `force_login`
#: of Django's test client does.
_KEY_LENGTH, _BARE_KEY_LENGTH = 32, 40

_log = logging.getLogger("chinwag.django")


class _Record(NamedTuple):
    """A stored session. Concurrent records are compared as tuples, and the greatest one wins."""

    revision: int
    deadline: float
    data: str


class _Records(NamedTuple):
    """What a replica has of a session."""

    saved: _Record | None = None
    temporary: _Record | None = None
    has_ended: bool = False

    @property
    def last(self) -> _Record | None:
        return self.saved or self.temporary


class _Temporary(NamedTuple):
    """A temporary session: its random name, and the session token of its last save."""

    name: str
    token: str


class _SuspendedData(dict[str, Any]):
    """The data of a suspended session, which note whether the application has looked for a missing entry."""

    def __init__(self, data: dict[str, Any]) -> None:
        super().__init__(data)
        #: The entries that were there at the start, or that the application has looked for.
        self.known = set(data)

    def __contains__(self, name: Any) -> bool:
        self.known.add(name)
        return super().__contains__(name)

    def __missing__(self, name: str) -> Any:
        self.known.add(name)
        raise KeyError(name)

    def get(self, name: str, default: Any = None) -> Any:
        return self[name] if name in self else default


class SessionStore(SessionBase):
    """A user's session, in the cluster of the cache `SESSION_CACHE_ALIAS`."""

    _session_key: str | None
    _get_session: Callable[..., dict[str, Any]]

    def __init__(self, session_key: str | None = None) -> None:
        """Takes the key of a session, or the value of its cookie."""
        self._client = _configured_client()
        self._key_length = _BARE_KEY_LENGTH
        #: The session token of the last save. Reads do not advance it, so that a login depends on as few
        #: updates as possible that a crash could lose.
        self._token = ""
        self._temporary: _Temporary | None = None
        self._is_suspended = self._was_cleared = False
        #: The entry `_ASSIGNED` of the temporary session.
        self._assigned: dict[str, bool] = {}
        #: The seconds of the cookie's own lifetime, as text, if the application has set one.
        self._cookie_age = ""

        if session_key and ":" in session_key:
            try:
                value, _, self._cookie_age = Signer(salt=_SALT).unsign(session_key).partition("~")
                session_key, self._token, *temporary = value.split(":")
                self._temporary = _Temporary(*temporary) if temporary else None
            except BadSignature:
                session_key = None
        super().__init__(session_key)

    def load(self) -> dict[str, Any]:
        self._is_suspended = False
        try:
            records = self._read(self.session_key)
        except Error as error:
            if not self._token or error.code not in _TOKEN_ERRORS:
                raise
            _log.warning("A request is anonymous: no server can get the user's last save (%s)", error.code)
            records = self._suspend()

        if records.has_ended or not (records.last or self._is_suspended):
            self._session_key = None
            return {}

        saved = self.decode(records.saved.data) if records.saved else {}
        temporary = self.decode(records.temporary.data) if records.temporary else {}
        self._assigned = temporary.pop(_ASSIGNED, {})
        if self._is_suspended:
            return _SuspendedData(temporary)

        return temporary | {name: value for name, value in saved.items() if name not in self._assigned}

    def exists(self, session_key: str | None) -> bool:
        """Tells whether a session exists. A suspended one does, or applications would create a new one."""
        if self._token and session_key == self.session_key:
            self._get_session()
            if self._is_suspended:
                return True
        return self._read(session_key).last is not None

    def create(self) -> None:
        # A random key is unique without a condition, which would need a quorum.
        self._session_key = get_random_string(self._key_length, VALID_KEY_CHARS)
        self._token, self._temporary, self._is_suspended = "", None, False
        self._write(self._get_session(no_load=True), revision=0)
        self.modified = True

    def save(self, must_create: bool = False) -> None:
        data = self._get_session(no_load=must_create)
        if self.session_key is None:
            return self.create()
        if self._is_suspended and isinstance(data, _SuspendedData):
            return self._save_temporary(data)

        self._is_suspended = False
        try:
            last = self._read(self.session_key).last
        except Error as error:
            if not self._was_cleared or error.code not in _TOKEN_ERRORS:
                raise
            # Only a tombstone can remove a save that no server can get.
            return super().cycle_key()

        if must_create and last:
            raise CreateError
        if not must_create and not last:
            raise UpdateError
        self._write(data, revision=last.revision + 1 if last else 0)

    def clear(self) -> None:
        super().clear()
        self._was_cleared = True

    def delete(self, session_key: str | None = None) -> None:
        key = session_key or self.session_key
        if key is None:
            return

        lifetime = ttl_ms(_TOMBSTONE_TTL)
        tombstone: Change = {"write": {"key": _ENDED + key, "value": {"text": ""}, "ttl_ms": lifetime}}
        changes: list[Change] = [tombstone, {"delete": _DATA + key}]
        if self._temporary and key == self.session_key:
            changes.append({"delete": _TEMPORARY + self._temporary.name})

        # The tombstone hides the data whether or not it has seen them, so a logout needs no token.
        token = self._apply(changes, "")
        if key == self.session_key:
            self._token, self._temporary, self._is_suspended = token, None, False
        else:
            self._token = ",".join(filter(None, [self._token, token]))

    def cycle_key(self) -> None:
        # A slow request must not carry a login that has ended meanwhile over to a new key.
        if self.keys() and self.session_key and not self._is_blank and not self._read(self.session_key).last:
            self.clear()
        super().cycle_key()

    async def acycle_key(self) -> None:
        await sync_to_async(self.cycle_key)()

    @classmethod
    def clear_expired(cls) -> None:
        """Does nothing, because the store deletes expired sessions."""

    @property
    def _is_blank(self) -> bool:
        """Whether the session is suspended, and has stored nothing since."""
        return self._is_suspended and not self._temporary

    def _cookie_value(self) -> str:
        # A browser does not tell the lifetime of a cookie, and that of a suspended session must keep it.
        if self.get("_session_expiry") is not None:
            self._cookie_age = "0" if self.get_expire_at_browser_close() else str(self.get_expiry_age())
        elif not self._is_suspended:
            self._cookie_age = ""

        value = ":".join([str(self.session_key), self._token, *(self._temporary or ())])
        return Signer(salt=_SALT).sign(f"{value}~{self._cookie_age}" if self._cookie_age else value)

    def _suspend(self) -> _Records:
        """Suspends the session, and returns its temporary session if a server can get that."""
        self._is_suspended = True
        records = _Records()
        try:
            if self._temporary:
                records = self._read(self.session_key)
        except Error as error:
            if error.code not in _TOKEN_ERRORS:
                raise

        if not records.temporary:
            self._temporary = None
        return records

    def _read(self, key: str | None) -> _Records:
        if not key:
            return _Records()

        keys = [_DATA + key, _ENDED + key]
        if self._temporary and key == self.session_key:
            keys.append(_TEMPORARY + self._temporary.name)
        items = self._call(self._needed_tokens(), lambda client: client.read(keys))
        if _ENDED + key in items:
            return _Records(has_ended=True)

        # The data of a suspended session are older than the cookie.
        is_outdated = self._is_suspended and key == self.session_key
        saved = None if is_outdated else _latest(items.get(_DATA + key))
        return _Records(saved, _latest(items.get(keys[2])) if keys[2:] else None)

    def _write(self, data: dict[str, Any], revision: int) -> None:
        changes = [self._change(f"{_DATA}{self.session_key}", data, revision)]
        if self._temporary:
            changes.append({"delete": _TEMPORARY + self._temporary.name})
        self._token, self._temporary = self._apply(changes, self._needed_tokens()), None

    def _save_temporary(self, data: _SuspendedData) -> None:
        self._assigned |= {name: True for name in data if name not in data.known}
        if not self._temporary and not self._assigned and _is_empty(data):
            return

        name, revision = get_random_string(_KEY_LENGTH, VALID_KEY_CHARS), 0
        if self._temporary:
            last = self._read(self.session_key).last
            if not last:
                raise UpdateError
            name, revision = self._temporary.name, last.revision + 1

        change = self._change(_TEMPORARY + name, data | {_ASSIGNED: self._assigned}, revision)
        self._temporary = _Temporary(name, self._apply([change], self._needed_tokens()))

    def _change(self, key: str, data: dict[str, Any], revision: int) -> Change:
        age = min(self.get_expiry_age(), _SESSION_TTL_MAX)
        text = json.dumps(_Record(revision, time.time() + age, self.encode(data)))
        return {"write": {"key": key, "value": {"text": text}, "ttl_ms": ttl_ms(max(age, 1))}}

    def _needed_tokens(self) -> str:
        tokens = ["" if self._is_suspended else self._token, self._temporary.token if self._temporary else ""]
        return ",".join(filter(None, tokens))

    def _apply(self, changes: list[Change], token: str) -> str:
        """Writes a batch, and returns the token that covers it."""

        def write(client: Client) -> str:
            client.batch(changes)
            return client.session

        return self._call(token, write)

    def _call(self, token: str, call: Callable[[Client], T]) -> T:
        """Retries a write that a crash has interrupted. It does no harm if both attempts take effect."""
        with suppress(OutcomeUnknown):
            return call(self._client.with_session(token, fail_fast=True))
        return call(self._client.with_session(token, fail_fast=True))


class SessionMiddleware(middleware.SessionMiddleware):
    """Replaces Django's middleware. Its cookie has the session's key and token, under one signature."""

    def process_request(self, request: HttpRequest) -> None:
        super().process_request(request)
        session = request.session
        if isinstance(session, SessionStore):
            session._key_length = _KEY_LENGTH
            key = session.session_key or ""
            if not session._token and not (len(key) == _BARE_KEY_LENGTH and session.exists(key)):
                session._session_key = None

    def process_response(self, request: HttpRequest, response: HttpResponse) -> HttpResponse:
        session, name = getattr(request, "session", None), settings.SESSION_COOKIE_NAME
        if not isinstance(session, SessionStore):
            return super().process_response(request, response)

        if session.accessed and session._temporary and not session._is_suspended:
            session.modified = True  # The save stores the merged session, and removes the temporary one.

        response = super().process_response(request, response)
        cookie = response.cookies.get(name)
        if cookie is None or not cookie.value:
            return response

        if session._is_blank:
            del response.cookies[name]
            return response

        response.cookies[name] = session._cookie_value()
        if session._is_suspended and session._cookie_age:
            # Browsers need no `expires`, and a cookie without either attribute ends with the browser.
            cookie["max-age"], cookie["expires"] = int(session._cookie_age) or "", ""
        return response


def _latest(item: Item | None) -> _Record | None:
    """Returns the winner among the concurrent values of a key, unless it has expired."""
    if not item:
        return None
    record = max(_Record(*json.loads(value)) for value in item.values if isinstance(value, str))
    return record if record.deadline > time.time() else None


def _is_empty(value: Any) -> bool:
    """Tells whether a value holds nothing that is worth a temporary session, as with an empty basket."""
    if isinstance(value, dict):
        return all(map(_is_empty, value.values()))
    if isinstance(value, list | tuple | set):
        return all(map(_is_empty, value))
    return not value


def _configured_client() -> Client:
    stock = "django.contrib.sessions.middleware.SessionMiddleware"
    if stock in settings.MIDDLEWARE:
        remedy = 'replace it with "chinwag.django.SessionMiddleware"'
        raise ImproperlyConfigured(f'"{stock}" in MIDDLEWARE puts no token into the cookie: {remedy}')

    cache = caches[settings.SESSION_CACHE_ALIAS]
    if not isinstance(cache, Cache):
        raise ImproperlyConfigured(
            f"sessions use the cluster of CACHES[{settings.SESSION_CACHE_ALIAS!r}], which has none: "
            'let SESSION_CACHE_ALIAS name a cache with the BACKEND "chinwag.django.Cache"'
        )
    return cache.client
