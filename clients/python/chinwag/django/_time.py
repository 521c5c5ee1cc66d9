"""The time of all deadlines in the cache and the sessions. It is that of the members, never the worker's."""

import math
from collections.abc import Callable
from typing import TypeVar

from .._blocking import Client
from .._errors import Error
from .._members_clock import TOLERANCE, MembersClock

T = TypeVar("T")


def clock_of(client: Client) -> MembersClock:
    """Returns the clock of a client. From the first call on, all responses of that client correct it."""
    servers = client._inner._session.servers
    servers.clock = clock = servers.clock or MembersClock()
    return clock


def members_time(client: Client) -> float:
    """Returns the seconds since 1970. It takes a request only in a new process, and after a clock's fault.

    Call it after a read, whose response shows whether this machine has slept. Otherwise use `write_dated`.
    """
    clock = clock_of(client)
    if clock.is_in_doubt:
        ask_for_time(client)

    if math.isnan(now := clock.now()):
        url, remedy = client._inner._session.current.url, "let your proxy pass the header Chinwag-Session on"
        raise Error("no_answer", f"{url} has sent no session token with a time: {remedy}")
    return now


def ask_for_time(client: Client) -> None:
    """Sends a query without tokens. Unlike `GET /v1/session`, it works at a read replica that is cut off."""
    without_tokens = client.with_session("", fail_fast=True)
    without_tokens._inner._session.current = client._inner._session.current
    without_tokens.query({"read": []})


def write_dated(client: Client, write: Callable[[float], T]) -> T:
    """Calls `write` with the members' time, and again if its own responses show that this time was wrong."""
    clock = clock_of(client)
    now = members_time(client)
    offset = clock.offset

    result = write(now)
    if abs(clock.offset - offset) < TOLERANCE:
        return result
    return write(clock.now())
