"""The errors of requests. A wrong argument raises `TypeError` or `ValueError` instead."""

from typing import Any

#: Errors that another server, or the same one later, may not have.
PASSING = {"no_answer", "no_cluster", "no_address", "outcome_unknown", "overloaded", "timeout"}
PASSING |= {"dependency_unavailable"}


class Error(Exception):
    """A request failed."""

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
    """No server completed the request in time, and the request has no effect."""


class OutcomeUnknown(Error):
    """The update may or may not take effect, now or later."""


class SessionLost(Error):
    """The cluster has lost updates of this session. The next request begins a new one."""


class LockHeld(Error):
    """Another client still held the lock at the end of the wait."""


class LockLost(Error):
    """The object does not hold its lock, so another client can hold it."""


class ReleaseUnconfirmed(Error):
    """No majority confirmed the release of a lock, so the next holder can miss the writes of this one."""


def classified(error: Error, may_take_effect: bool) -> Error:
    """Returns the error with the class that tells a caller how to continue."""
    kind = {"declined": Declined, "session_lost": SessionLost}.get(error.code, Error)
    kind = OutcomeUnknown if may_take_effect else Unavailable if error.code in PASSING else kind
    return kind(error.code, str(error), error.status, may_take_effect)
