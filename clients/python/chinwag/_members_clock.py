"""The time of day of the cluster's members, which a client learns from the session tokens in responses.

It never reads this machine's time of day. `django/_time` asks for a token when the clock needs one.
"""

import math

from ._clock import monotonic
from ._process import process
from ._tokens import parse_time

#: Seconds by which two readings of a time of day can differ without showing that a clock is wrong.
TOLERANCE = 1.0

#: Seconds by which a token's time can be too early, because it is rounded down and the server gets it late.
_TOKEN_DELAY = 0.01


class MembersClock:
    """The monotonic clock plus an offset, which each response corrects.

    A machine that sleeps stops its monotonic clock, so the time is too early until the next response.
    """

    def __init__(self) -> None:
        #: The members' time minus the monotonic clock, in seconds. It is NaN until the first reading.
        self.offset = math.nan
        #: Whether the time is unknown, or a token has contradicted it. A query without tokens settles that.
        self.is_in_doubt = True
        #: The start of the latest request for which a server has asked a member for the time.
        self._asked_at = -math.inf

    def now(self) -> float:
        """Returns the seconds since 1970."""
        return monotonic() + self.offset

    def on_token(self, token: str, sent_at: float, arrived_at: float, had_tokens: bool) -> None:
        """Takes the time from the token of a response. `had_tokens` tells whether its request carried any."""
        issued, is_for_update = parse_time(token)
        if not issued:
            return

        # The token was issued during the request, so a slow response says little.
        least, most = issued - arrived_at, issued + _TOKEN_DELAY - sent_at

        with process().mutex:
            if sent_at < self._asked_at:
                return
            offset = least if math.isnan(self.offset) else min(max(self.offset, least), most)
            is_consistent = abs(offset - self.offset) < TOLERANCE

            if is_for_update or not had_tokens:
                # The server has just asked a member.
                self.offset = offset if is_consistent else least
                self.is_in_doubt, self._asked_at = False, sent_at
            elif is_consistent:
                self.offset = offset
            else:
                # Either side can be wrong, because a server that has not asked a member uses its own clock.
                self.is_in_doubt = True
