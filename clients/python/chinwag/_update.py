"""Sends an update so that it takes effect at most once. `_requests` chooses the servers.

A write replaces the values that its session token covers, so the client normally asks the server for a
current token first. A checked update saves this round trip: it carries the tokens that the session already
has, and the server refuses it if they miss a value that it should replace.

An update is in doubt if an attempt may have taken effect without a reply saying so. Its retries must then
carry the same idempotency key, tokens and token age, because these identify the update.
"""

import math
from collections.abc import Callable
from typing import Any

from ._clock import monotonic
from ._errors import Error, from_json
from ._raw_values import RawWrite
from ._requests import Attempt, Requests
from ._servers import Server
from ._session import TOKENS_MAX, Tokens
from ._transport import Request
from ._types import Receipt

#: The maximum age, in seconds, of a token that a checked update may use.
_TOKEN_AGE_MAX = 0.1

#: The seconds that a call must have left to try again after a server has lacked the update's dependencies.
#: Such an attempt waits at the server, and a timeout meanwhile would leave its outcome unknown.
_LAST_TRY_TIME = 0.5

#: The refusals of a check, each with the new `Server.is_direct`. A token that may not read gets the last one
#: for each write, and would send each large value twice.
_IS_DIRECT_AFTER = {"token_outdated": True, "indirect_connection": False, "session_required": None}


class Update:
    """The state that one update keeps between its attempts."""

    def __init__(
        self,
        requests: Requests,
        body: bytes | Callable[[], bytes],
        *,
        may_be_checked: bool = False,
        is_idempotent: bool = False,
        raw: RawWrite | None = None,
    ) -> None:
        """If `body` is a function, it is called when the update is about to be sent, and if it begins anew.

        `raw` is a cheaper form of the same update.
        """
        #: How often the update was sent.
        self.copies = 0
        self._requests = requests
        self._session = requests.session
        self._source = body
        self._body: bytes | None = None
        self._raw = raw
        self._may_be_checked = may_be_checked
        self._is_idempotent = is_idempotent
        self._is_in_doubt = False
        #: The errors of the servers that have lacked the update's dependencies.
        self._shortfalls: dict[Server, Error] = {}

        self._series, self._number = self._session.servers.take_series()
        self._headers: dict[str, str] = {}
        #: The tokens that are sent with the update, and the session's tokens that they cover.
        self._sent = self._covered = Tokens()

    async def apply(
        self, timeout: float = math.inf, first: Server | None = None, may_end: bool = True
    ) -> Receipt:
        """Sends the update until it succeeds or fails for good, starting at the server `first`.

        If you would swallow `SessionLost`, pass `may_end=False`, so that the next request reports the loss.
        """
        try:
            reply = await self._requests.send_with_retries(
                self._try, timeout, lambda: self._is_in_doubt, first, may_end
            )
            self._is_in_doubt = False
        finally:
            if not self._is_in_doubt:
                self._session.servers.return_series(self._series, self._number)

        position = reply.get("position")
        return Receipt(reply["id"], None if position is None else int(position), reply.get("outcome"))

    async def _try(self, attempt: Attempt) -> Any:
        # Retry an update that is in doubt unchanged. An idempotent one is sent as a new update instead,
        # because its old token may depend on a server that is now cut off.
        if self._is_in_doubt and not self._is_idempotent:
            await attempt.fetch_token(self._covered)  # It must not reach a server of another timeline.
            return await self._send(attempt)

        shortfall = self._shortfalls.get(attempt.server)
        if shortfall and attempt.deadline - monotonic() < _LAST_TRY_TIME + attempt.server.allowance:
            raise shortfall

        token = None
        if await self._begin_checked(attempt):
            try:
                return await self._send(attempt, is_checked=True)
            except _CheckFailed as refusal:
                token = refusal.token

        if not token:
            self._covered = await attempt.tokens()
            token = await attempt.fetch_token(self._covered)
        self._begin(Tokens([token]))
        return await self._send(attempt)

    async def _begin_checked(self, attempt: Attempt) -> bool:
        """Prepares a checked update if this is the first attempt, and its server has just answered."""
        is_allowed, self._may_be_checked = self._may_be_checked, False
        # Read `last_success` before `seen`, so that the tokens cover that response even if another thread
        # receives a later one in between.
        server, arrived_at = self._session.last_success
        tokens = self._session.seen
        age = monotonic() - arrived_at

        is_recent = server is attempt.server and 0 <= age < _TOKEN_AGE_MAX
        if not is_allowed or attempt.server.is_direct is False:
            return False

        if is_recent and len(tokens) <= TOKENS_MAX:
            self._covered = tokens
        elif self._raw and attempt.server.is_direct:
            # The check saves no round trip here, but it allows the cheaper form.
            self._covered = await attempt.tokens()
            tokens, age = Tokens([await attempt.fetch_token(self._covered)]), 0
        else:
            return False

        self._begin(tokens)
        self._headers["Chinwag-Token-Age"] = str(math.ceil(1000 * age))
        return True

    def _begin(self, tokens: Tokens) -> None:
        """Makes the next request a new update."""
        self._number += 1
        self._body = None
        self._sent = tokens
        self._headers = {"Idempotency-Key": f"{self._series};n={self._number}"}

    def _request(self, server: Server, is_checked: bool) -> Request:
        # A proxy would repeat a `PUT` by itself, but a checked update has no effect behind one.
        if (raw := self._raw) and is_checked and server.is_direct:
            request = server.request(raw.path, raw.body, self._headers | {"Content-Type": raw.content_type})
            request.method = "PUT"
            return request

        if self._body is None:
            self._body = self._source() if callable(self._source) else self._source
        return server.request("update", self._body, self._headers)

    async def _send(self, attempt: Attempt, is_checked: bool = False) -> Any:
        request = self._request(attempt.server, is_checked)
        request.is_checked = is_checked
        was_in_doubt, self._is_in_doubt = self._is_in_doubt, True
        self.copies += 1

        try:
            response = await attempt.send(request, self._sent)
            if response.status != 200:
                error = attempt.server.error_in(response)
                if is_checked and not error.may_take_effect:
                    _raise_failed_check(attempt, error, response.token)
                if self._is_idempotent:
                    raise error
            elif is_checked:
                attempt.server.is_direct = True

            attempt.accept(response, self._sent | self._covered)
            attempt.on_success(response)
            return from_json(attempt.server.url, response.body)
        except Error as error:
            # All attempts of an ordered update share one outcome. So if this one was declined, the earlier
            # ones have no effect either.
            self._is_in_doubt = error.may_take_effect or (was_in_doubt and error.code != "declined")
            if error.code == "dependency_unavailable":
                self._shortfalls[attempt.server] = error
            if error.code == "token_expired" and not self._is_in_doubt:
                raise Error("timeout", str(error), error.status) from None
            raise


class _CheckFailed(Error):
    """A server has refused the only copy of a checked update. The session does not adopt its `token`."""

    def __init__(self, cause: Error, token: str | None) -> None:
        super().__init__(cause.code, str(cause), cause.status)
        self.token = token


def _raise_failed_check(attempt: Attempt, error: Error, token: str | None) -> None:
    """Raises `_CheckFailed` if the server would take the same write without a check."""
    if error.code in _IS_DIRECT_AFTER:
        attempt.server.is_direct = _IS_DIRECT_AFTER[error.code]
        raise _CheckFailed(error, token)
