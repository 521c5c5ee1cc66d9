"""Django's session backend, and the middleware that keeps chinwag's session token in the cookie.

The token covers the user's last save, so that no site reads an older state of the session.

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
from .._types import Change, ttl_ms
from ._cache import Cache

T = TypeVar("T")

_DATA, _ENDED = "django/sessions/data/", "django/sessions/ended/"
_SALT = "chinwag.django.token"

#: The longest life of a session after a save, and the life of a tombstone, in seconds. A site that has not
#: heard of a logout can keep saving the session. The tombstone outlives these saves, unless that site is cut
#: off for more than 35 days.
_SESSION_TTL_MAX, _TOMBSTONE_TTL = 365 * 86400, 400 * 86400

#: The errors for a token that the servers refuse, or cannot serve in time.
_TOKEN_ERRORS = {"dependency_unavailable", "dependency_unreachable", "invalid_request", "session_lost"}
_TOKEN_ERRORS |= {"timeout"}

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

        if session_key and ":" in session_key:
            try:
                session_key, self._token = Signer(salt=_SALT).unsign(session_key).split(":")
            except BadSignature:
                session_key = None
        super().__init__(session_key)

    def load(self) -> dict[str, Any]:
        record = self._read(self.session_key)
        if record is None:
            self._session_key = None
            return {}
        return self.decode(record.data)

    def exists(self, session_key: str | None) -> bool:
        return self._read(session_key) is not None

    def create(self) -> None:
        # A random key is unique without a condition, which would need a quorum.
        self._session_key, self._token = get_random_string(self._key_length, VALID_KEY_CHARS), ""
        self._write(self._get_session(no_load=True), revision=0)
        self.modified = True

    def save(self, must_create: bool = False) -> None:
        data = self._get_session(no_load=must_create)
        if self.session_key is None:
            return self.create()

        record = self._read(self.session_key)
        if must_create and record:
            raise CreateError
        if not must_create and not record:
            raise UpdateError
        self._write(data, revision=record.revision + 1 if record else 0)

    def delete(self, session_key: str | None = None) -> None:
        key = session_key or self.session_key
        if key is None:
            return

        lifetime = ttl_ms(_TOMBSTONE_TTL)
        tombstone: Change = {"write": {"key": _ENDED + key, "value": {"text": ""}, "ttl_ms": lifetime}}

        def mark(client: Client) -> str:
            client.batch([tombstone, {"delete": _DATA + key}])
            return client.session

        # The tombstone hides the data whether or not it has seen them, so a logout needs no token.
        self._token = ",".join(filter(None, [self._token, self._call("", mark)]))

    def cycle_key(self) -> None:
        # A slow request must not carry a login that has ended meanwhile over to a new key.
        if self.keys() and self.session_key and not self.exists(self.session_key):
            self.clear()
        super().cycle_key()

    async def acycle_key(self) -> None:
        await sync_to_async(self.cycle_key)()

    @classmethod
    def clear_expired(cls) -> None:
        """Does nothing, because the store deletes expired sessions."""

    def _read(self, key: str | None) -> _Record | None:
        if not key:
            return None

        with suppress(UpdateError):
            items = self._with_token(lambda client: client.read([_DATA + key, _ENDED + key]))
            if _DATA + key in items and _ENDED + key not in items:
                values = items[_DATA + key].values
                record = max(_Record(*json.loads(value)) for value in values if isinstance(value, str))
                if record.deadline > time.time():
                    return record
        return None

    def _write(self, data: dict[str, Any], revision: int) -> None:
        age = min(self.get_expiry_age(), _SESSION_TTL_MAX)
        record = _Record(revision, time.time() + age, self.encode(data))

        def put(client: Client) -> str:
            client.put(f"{_DATA}{self.session_key}", json.dumps(record), ttl=max(age, 1))
            return client.session

        self._token = self._with_token(put)

    def _with_token(self, call: Callable[[Client], T]) -> T:
        """Makes a call with the user's token.

        If no server can serve the token, this logs the user out and raises `UpdateError`.
        """
        try:
            return self._call(self._token, call)
        except Error as error:
            if not self._token or error.code not in _TOKEN_ERRORS:
                raise

            # If no server works at all, this fails too, and the login stays.
            self.delete()
            self._token = ""
            _log.warning("A login has ended, because no server could serve its token: %s", error)
            raise UpdateError from error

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
        response = super().process_response(request, response)
        session, name = getattr(request, "session", None), settings.SESSION_COOKIE_NAME
        if isinstance(session, SessionStore) and name in response.cookies and response.cookies[name].value:
            response.cookies[name] = Signer(salt=_SALT).sign(f"{session.session_key}:{session._token}")
        return response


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
