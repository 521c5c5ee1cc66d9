"""The errors of requests. A wrong argument raises `TypeError` or `ValueError` instead."""

import json
import re
from contextlib import suppress
from typing import Any

#: Errors of a server that may only need more time.
BUSY = {"outcome_unknown", "overloaded", "timeout"}

#: Error codes after which a retry may succeed, at another server or later at the same one.
TRANSIENT = BUSY | {"no_answer", "no_cluster", "no_address"}
TRANSIENT |= {"dependency_unavailable", "dependency_unreachable", "no_quorum", "other_timeline", "read_only"}
TRANSIENT |= {"overdue"}

#: Error codes that persist at one server until an operator acts. Another server may succeed.
LOCAL = {"damaged", "dependency_failed", "disk_full", "other_version"}

_DECODER = json.JSONDecoder()


class Error(Exception):
    """A request failed."""

    #: The seconds in the header `Retry-After` of the response.
    retry_after = 0.0

    def __init__(self, code: str, message: str, status: int = 0, may_take_effect: bool = False) -> None:
        super().__init__(message)
        #: The kind of the error, such as `forbidden`.
        self.code = code
        #: The HTTP status, or 0 if the error is not the response of a server.
        self.status = status
        #: Can the update of this request be in effect, now or later?
        self.may_take_effect = may_take_effect

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.code, str(self)), self.__dict__


class Declined(Error):
    """A condition was false, so the update has no effect."""


class Unavailable(Error):
    """No server could complete the request, and the request has no effect."""


class OutcomeUnknown(Error):
    """The update may or may not take effect, now or later."""


class SessionLost(Error):
    """The session depends on updates that are lost, or that no reachable replica can get.

    The next request starts a new session, which can read older data. A session that you started from a token
    is never replaced in this way.
    """


class _SessionLostInDoubt(OutcomeUnknown, SessionLost):
    """The session has ended during an update that may still take effect."""


class LockHeld(Error):
    """Another client still held the lock at the end of the wait."""


class LockLost(Error):
    """The object does not hold its lock, so another client can hold it."""


class ReleaseUnconfirmed(Error):
    """No quorum confirmed the release of a lock, so the next holder can miss the writes of this one."""


class NotSent(Error):
    """No connection could be opened, so the request was certainly not sent."""


def failure(url: str, status: int, content: bytes) -> Error:
    """Parses an error response, which can come from the API or from a proxy in front of it."""
    with suppress(ValueError, AttributeError, KeyError):
        problem = json.loads(content)
        status = problem.get("status", status)
        # The code of an overdue read is meant for clients that do not know its cause.
        code = "overdue" if problem.get("cause") == "overdue" else problem["code"]
        return Error(code, problem["message"], status, problem["may_take_effect"])

    # A server or proxy refuses a long head before the API sees it, so the response has no JSON.
    if status in (414, 431):
        remedy = "if this is a watch, name fewer keys or watch a prefix"
        message = f"the URL or the headers are too long for {url}: {remedy}"
        return Error("unexpected_response", message, status)

    message = f"{url} answers with status {status}, but not as chinwag does: check the URL and the proxy"
    if status >= 500 or status in (408, 429):
        return Error("no_answer", message, status, True)
    return Error("request_too_large" if status == 413 else "unexpected_response", message, status)


def is_not_issued(content: bytes) -> bool:
    """Tells whether an error says that the token was edited, so that its timeline means nothing."""
    with suppress(ValueError, AttributeError):
        return json.loads(content).get("not_issued") is True
    return False


def from_json(url: str, content: bytes) -> Any:
    try:
        return _DECODER.decode(content.decode())
    except ValueError as problem:
        raise incomplete(url, problem) from None


def incomplete(url: str, problem: Exception) -> Error:
    return Error("no_answer", f"{url} has sent no complete answer: {problem}", 0, True)


def classified(error: Error, may_take_effect: bool) -> Error:
    """Returns the error with the class that tells a caller how to continue."""
    kind = {"declined": Declined, "session_lost": SessionLost}.get(error.code, Error)
    message = str(error)

    if may_take_effect:
        # The server's claim that the request had no effect covers only this attempt, so remove it.
        message = re.sub(", (without effect|and the request has no effect)", "", message)
        kind = _SessionLostInDoubt if kind is SessionLost else OutcomeUnknown
    else:
        # No other attempt is in doubt, so the claim covers the whole call.
        message = message.removeprefix("this attempt: ")
        if error.code in TRANSIENT:
            kind = Unavailable

    return kind(error.code, message, error.status, may_take_effect)
