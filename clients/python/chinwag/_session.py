"""The state of a session: its tokens and its current server. `_requests` sends its requests.

A session token is a signed timestamp of the updates that the session has seen. Each request carries the
session's tokens, so that no replica answers with older data. If no reachable replica can get those updates
any more, the session is lost, and a new one replaces it. The exception is a named session, which the caller
has started from a token: it is never replaced.
"""

import math
from collections.abc import Callable

from ._clock import monotonic
from ._errors import Error, SessionLost, classified
from ._process import Process, process
from ._servers import EMPTY_QUERY, Failures, Server, Servers
from ._transport import SharedJob
from ._types import checked, seconds

Tokens = frozenset[str]

#: The greatest number of tokens in one request.
TOKENS_MAX = 32

#: Seconds between two probes of the preferred servers: at first, and after the longest backoff.
_PROBE_PAUSE, _PROBE_PAUSE_MAX = 1.0, 60.0


class Session:
    """A session never forgets a token. If it is lost, it fails for good, and a successor takes its place."""

    def __init__(self, servers: Servers, token: str | None, timeout: float) -> None:
        if token is not None and not checked("session", token, str).isprintable():
            raise ValueError("the token of a session has a control character: pass it on unchanged")

        self.servers = servers
        self.timeout = seconds("timeout", timeout)
        self.began_at = monotonic()
        self.is_named = token is not None
        #: Whether a request waits until its timeout for updates that no reachable server can get.
        self.waits = self.is_named
        #: The session's tokens. There can be several, because concurrent requests each return their own.
        self.seen = Tokens((token or "").split(",")) - {""}
        #: The server and the time of the last successful query or update. `seen` covers its token.
        self.last_success: tuple[Server | None, float] = (None, -math.inf)
        #: The start of the last merge of tokens, and its result, which covers all that was seen before.
        self.last_merge = (-math.inf, Tokens())

        #: The reason for which the session has ended.
        self.loss: Error | None = None
        #: Functions that are called when the session ends, in any thread.
        self.on_loss: set[Callable[[], object]] = set()
        self._successor: Session | None = None

        #: The server at which requests begin. The watches of the session follow it.
        self.current = servers.first()
        #: The calls in flight, each with its process, because the child of a fork inherits none of them.
        self.calls: dict[object, Process] = {}
        #: The search for a server to which the session can go from an isolated one, and its earliest restart.
        self.search: SharedJob[None] = SharedJob()
        self.search_at = -math.inf

        #: A query that shows whether a server has the session's updates. Only the store knows the default, so
        #: a subscription to another service puts its own query here.
        self.probe_query = EMPTY_QUERY
        self.probe_pause = _PROBE_PAUSE
        #: The process in which a thread probes the preferred servers.
        self.probing_in: Process | None = None
        self._returned_at = -math.inf

    def sibling(self, token: str | None, timeout: float | None = None) -> "Session":
        """Returns another session with the same servers. With a token, it is a named one."""
        return Session(self.servers, token, self.timeout if timeout is None else timeout)

    def fork(self) -> "Session":
        """Returns a named session that continues from here on its own."""
        other = self.sibling(",".join(self.seen))
        other.current, other.probe_query = self.current, self.probe_query
        return other

    def latest(self) -> "Session":
        """Returns this session, or the one that has replaced it."""
        session = self
        while session._successor:
            session = session._successor
        return session

    def check(self) -> None:
        """Raises `SessionLost` if the session has ended."""
        if self.loss:
            raise classified(self.loss, False)

    def adopt(self, token: str | None, covered: Tokens) -> None:
        """Adds a token, if there is one, in place of the tokens that it covers."""
        if token:
            with process().mutex:
                self.seen = (self.seen - covered) | {token}

    def adopt_at(self, server: Server, token: str, covered: Tokens) -> bool:
        """Adopts the token of a watch or a first try, and returns `True`, unless the session has moved on.

        A session that depends on two servers can continue at neither, if they are cut off from each other.
        """
        with process().mutex:
            if token and server is self.current:
                self.seen = (self.seen - covered) | {token}
            return server is self.current

    def end(self, witness: Server, cause: Error) -> None:
        """Marks the session as lost and notifies its listeners, unless it is a named session.

        Its successor starts at `witness`, the server that reported the loss.
        """
        message = f"the session has ended, and the next request begins a new one. {witness.url} says: {cause}"
        with process().mutex:
            if self.is_named or self.loss:
                return

            successor = self.sibling(None)
            successor.current = witness
            self._successor, self.loss = successor, SessionLost("session_lost", message, cause.status)

        for tell in self.on_loss.copy():
            tell()

    def choose_server(self) -> Server:
        """Returns the server at which the next call or watch begins, which leaves a slow one if it can.

        Calls in progress stay where they are, because a retry would add load and a second record.
        """
        self.servers.check_slowness()
        with process().mutex:
            self.current = self.servers.instead_of(self.current)
            return self.current

    def move(self, old: Server, new: Server, failures: Failures) -> None:
        """Makes later requests start at `new`, which has answered after `old` failed.

        A failure alone is no reason to move, because a server without a quorum can be the only one that has
        the session's updates.
        """
        if old is not new:
            has_hung = failures.last[old].code in ("timeout", "outcome_unknown") and not old.is_silent
            self.leave(old, new, may_relapse=has_hung)

    def leave(self, old: Server, new: Server, *, may_relapse: bool) -> None:
        """Goes to `new`, unless the session has left `old` meanwhile.

        `may_relapse` says that `old` answers probes in spite of its fault. If it fails again after a return,
        the probes back off, because each return costs a timeout or interrupts the watches.
        """
        with process().mutex:
            if old is new or old is not self.current:
                return

            has_relapsed = may_relapse and monotonic() < self._returned_at + _PROBE_PAUSE_MAX
            self.probe_pause = min(2 * self.probe_pause, _PROBE_PAUSE_MAX) if has_relapsed else _PROBE_PAUSE
            self.current = new

    def leave_if_idle(self, old: Server, new: Server, probed: Tokens, answered: Tokens) -> bool:
        """Goes to `new`, which has `answered` the tokens `probed`, and returns whether it has left `old`.

        It stays if a call has ended since the probe or is in flight, because only `old` may have its update.
        """
        with (own := process()).mutex:
            if old is self.current and self.seen == probed and own not in self.calls.values():
                self.seen = answered
                self.leave(old, new, may_relapse=True)
            return old is not self.current

    def return_to(self, server: Server) -> None:
        self.current, self._returned_at = server, monotonic()
