"""The attempts of one update, which together apply it at most once. `_requests` chooses their servers."""

import math
import re
from time import monotonic
from typing import Any

from ._errors import Error, from_json
from ._requests import TOKENS_MAX, Attempt, Requests
from ._session import Session, Tokens
from ._types import Receipt

#: Seconds after a response for which its token serves for a checked write.
_TOKEN_AGE_MAX = 0.1


class Update:
    """An update is identified by its key, its tokens and their age. While it is in doubt, they stay the same.

    Usually it asks the server for a token first. A checked write goes out at once with the tokens of the
    session, and the server refuses it if they do not cover the values that it should replace.
    """

    def __init__(
        self, requests: Requests, body: bytes, *, may_be_checked: bool = False, is_idempotent: bool = False
    ) -> None:
        #: How often the update was sent.
        self.copies = 0
        self._requests = requests
        self._session = requests.session
        self._body = body
        self._may_be_checked = may_be_checked
        self._is_idempotent = is_idempotent
        self._is_in_doubt = False

        self._series, self._number = self._session.servers.take_series()
        self._headers: dict[str, str] = {}
        #: The tokens of the update, and those of the session for which they stand.
        self._sent = self._covered = Tokens()

    async def apply(
        self, timeout: float = math.inf, near: Session | None = None, may_end: bool = True
    ) -> Receipt:
        """Sends the update, first to the server of `near`.

        A caller that would not pass on `SessionLost` clears `may_end`, so that the next request reports it.
        """
        try:
            reply = await self._requests.send_with_retries(
                self._try, timeout, lambda: self._is_in_doubt, near, may_end
            )
            self._is_in_doubt = False
        finally:
            if not self._is_in_doubt:
                self._session.servers.return_series(self._series, self._number)

        position = reply.get("position")
        return Receipt(reply["id"], None if position is None else int(position), reply.get("outcome"))

    async def _try(self, attempt: Attempt) -> Any:
        # An idempotent update begins again, because only a server that is cut off may satisfy its token.
        if self._is_in_doubt and not self._is_idempotent:
            await attempt.fetch_token(self._covered)  # It must not reach a server of another timeline.
            return await self._send(attempt)

        token = None
        if self._begin_checked(attempt):
            try:
                return await self._send(attempt, is_checked=True)
            except _CheckFailed as refusal:
                token = refusal.token

        if not token:
            self._covered = await attempt.tokens()
            token = await attempt.fetch_token(self._covered)
        self._begin(Tokens([token]))
        return await self._send(attempt)

    def _begin_checked(self, attempt: Attempt) -> bool:
        """Prepares a checked write if this is the first attempt, and its server has just answered."""
        is_allowed, self._may_be_checked = self._may_be_checked, False
        # In this order, so that the tokens cover that response even if another thread gets a later one.
        server, arrived_at = self._session.last_success
        tokens = self._session.seen
        age = monotonic() - arrived_at

        is_recent = server is attempt.server and age < _TOKEN_AGE_MAX
        if not (is_allowed and is_recent and attempt.server.takes_checked and len(tokens) <= TOKENS_MAX):
            return False

        self._covered = tokens
        self._begin(tokens)
        self._headers["Chinwag-Token-Age"] = str(math.ceil(1000 * age))
        return True

    def _begin(self, tokens: Tokens) -> None:
        """Makes the next request a new update."""
        self._number += 1
        self._sent = tokens
        self._headers = {"Idempotency-Key": f"{self._series};n={self._number}"}

    async def _send(self, attempt: Attempt, is_checked: bool = False) -> Any:
        request = attempt.server.request("update", self._body, self._headers)
        request.is_checked = is_checked
        was_in_doubt, self._is_in_doubt = self._is_in_doubt, True
        self.copies += 1

        try:
            response = await attempt.send(request, self._sent)
            if response.status != 200:
                error = attempt.error_in(response)
                if is_checked and not error.may_take_effect:
                    _raise_failed_check(attempt, error, response.token)
                if self._is_idempotent:
                    raise error

            attempt.accept(response, self._sent | self._covered)
            attempt.on_success(response)
            return from_json(attempt.server.url, response.body)
        except Error as error:
            # All attempts of an ordered update have one outcome, so a refusal decides the earlier ones.
            self._is_in_doubt = error.may_take_effect or (was_in_doubt and error.code != "declined")
            if error.code == "token_expired" and not self._is_in_doubt:
                raise Error("timeout", str(error), error.status) from None
            raise


class _CheckFailed(Error):
    """A server has refused the only copy of a checked write. The session does not adopt its `token`."""

    def __init__(self, cause: Error, token: str | None) -> None:
        super().__init__(cause.code, str(cause), cause.status)
        self.token = token


def _raise_failed_check(attempt: Attempt, error: Error, token: str | None) -> None:
    """Raises `_CheckFailed` if the server would take the same write without a check."""
    if error.code in ("token_outdated", "session_required"):
        raise _CheckFailed(error, token)
    if error.code == "indirect_connection":
        attempt.server.takes_checked = False
        raise _CheckFailed(error, token)

    # A server of an older version names the header that it does not know.
    if error.code == "invalid_request" and re.search("(?i)chinwag-(checked|token-age)", str(error)):
        attempt.server.takes_checked = False
        raise _CheckFailed(error, None)
