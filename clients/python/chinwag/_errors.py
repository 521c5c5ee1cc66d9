"""The errors of the client."""

from __future__ import annotations

#: Errors that another replica, or the same one later, may not have.
PASSING = {"no_answer", "no_cluster", "no_address", "outcome_unknown", "overloaded", "timeout"}


class Error(Exception):
    """A request failed."""

    def __init__(self, status: int, code: str, message: str, may_take_effect: bool, line: int = 0) -> None:
        super().__init__(message)
        #: The HTTP status, or 0 if the error is not the response of a server.
        self.status = status
        #: The kind of the error, such as `outcome_unknown`.
        self.code = code
        #: Can the update of this request be in effect, now or later?
        self.may_take_effect = may_take_effect
        #: The line at which an import stopped, counted from 1. Other errors have 0.
        self.line = line


class LockLost(Error):
    """A lease ended before its holder released it, so another client can have held the lock."""

    def __init__(self, key: str) -> None:
        message = f"the lease of the lock {key!r} is lost, and another client can hold it: acquire it again"
        super().__init__(0, "lock_lost", message, False)


class ImportFailed(Error):
    """An import stopped at a line. All earlier lines are stored."""

    def __init__(self, cause: Error, line: int, resume_line: int) -> None:
        message = f"line {line}: {cause}. Continue with start_line={resume_line}"
        if cause.may_take_effect and cause.code in ("no_answer", "outcome_unknown"):
            message += " when all replicas answer, because otherwise a key can get its content twice"
        super().__init__(cause.status, cause.code, message, cause.may_take_effect, line)
        #: The `start_line` that continues the import. It is the first line of the key, because a repetition of
        #: a later one could add its elements twice.
        self.resume_line = resume_line
