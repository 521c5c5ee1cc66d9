"""Reads the timeline and the time in a session token. All its other parts are opaque."""

import re
from typing import NamedTuple

#: The flags in the first byte of a token.
_HAS_TIMELINE, _HAS_PERIOD, _HAS_TIME, _IS_FOR_UPDATE = 0x10, 0x20, 0x40, 0x80

#: The first characters of the tokens that lack the flag for a timeline.
_WITHOUT_TIMELINE = tuple(f"cw{digit:x}" for digit in range(16) if not digit << 4 & _HAS_TIMELINE)

_VARINT = "(?:[89a-f][0-9a-f]){0,18}[0-7][0-9a-f]"

#: The flags of a token, and the first four varints after its signature, as far as it has them.
_TOKEN = re.compile("cw([0-9a-f]{2}).{64}" + 4 * f"({_VARINT})?")


class TokenTime(NamedTuple):
    #: When the token was issued, in seconds since 1970, or 0 if it has no time.
    issued: float
    is_for_update: bool


def parse_timeline(token: str) -> int:
    """Returns the timeline of a token, or 0 if there is none."""
    # Each response needs this, and only a restored cluster has a timeline.
    if token.startswith(_WITHOUT_TIMELINE):
        return 0

    flags, varints = _split(token)
    return _decode(varints[0]) if flags & _HAS_TIMELINE else 0


def parse_time(token: str) -> TokenTime:
    flags, varints = _split(token)

    # The time follows the two numbers of the timeline, and the period.
    index = 2 * bool(flags & _HAS_TIMELINE) + bool(flags & _HAS_PERIOD)
    ms = _decode(varints[index]) if flags & _HAS_TIME else 0
    return TokenTime(ms / 1000, bool(flags & _IS_FOR_UPDATE))


def _split(token: str) -> tuple[int, tuple[str, ...]]:
    found = _TOKEN.match(token)
    return (int(found[1], 16), found.groups("")[1:]) if found else (0, ())


def _decode(varint: str) -> int:
    number = 0
    for byte in reversed(bytes.fromhex(varint)):
        number = number << 7 | byte & 0x7F
    return number
