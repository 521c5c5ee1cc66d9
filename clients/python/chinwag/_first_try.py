"""The request `POST /v1/queries`, in which each query gets its answer at once, or nothing.

After nothing, `_requests` asks again in the ordinary way. Such a *first try* never waits at the server, so
those of different sessions can share a request, which `_shared_queries` does for asyncio.
"""

from typing import Any, NamedTuple

from ._clock import monotonic
from ._errors import Error, from_json
from ._servers import Server
from ._session import TOKENS_MAX, Session, Tokens
from ._tokens import parse_timeline
from ._transport import Limit, Request, Response, Transport
from ._types import text_to_json

#: The most bytes in one query, and in the tokens of one session.
PART_BYTES_MAX = 8 << 10

#: The queries of the store whose response has a `next`, for which a first try has no place.
_PAGED = (b'{"backward"', b'{"entries"', b'{"keys"', b'{"scan"')

#: Seconds without first tries after one has failed, and after a server or its proxy has lacked the path.
_PAUSE, _LONG_PAUSE = 1.0, 600.0

#: The number of requests in a row without any answer that counts as a failure.
_MISSES_MAX = 8


class Part(NamedTuple):
    """The queries of one session in a request."""

    session: Session
    tokens: Tokens
    #: The tokens in JSON.
    text: bytes
    queries: list[bytes]

    def to_json(self) -> bytes:
        return b"[%b,[%b]]" % (self.text, b",".join(self.queries))


def suits_first_try(session: Session, server: Server, query: bytes) -> bool:
    """Tells whether the query needs no more than one request, and the server has no known fault."""
    # A query without tokens must wait until the server has caught up with its site.
    if not session.seen or session.loss or len(query) > PART_BYTES_MAX:
        return False
    if session.servers.is_store and query.startswith(_PAGED):
        return False

    return server.takes_first_tries and not server.is_slow


def begin_part(session: Session, queries: list[bytes]) -> Part | None:
    """Returns `None` if the session's tokens do not fit into a first try."""
    tokens = session.seen
    text = text_to_json("session", ",".join(tokens))
    fits = len(tokens) <= TOKENS_MAX and len(text) <= PART_BYTES_MAX
    return Part(session, tokens, text, queries) if fits else None


def request_for(server: Server, parts: list[Part]) -> Request:
    return server.request("queries", b"[%b]" % b",".join(map(Part.to_json, parts)))


async def send_first_tries(
    server: Server, transport: Transport, request: Request, parts: list[Part], limit: Limit
) -> list[Any]:
    """Returns a reply as from `/v1/query`, or `None`, for each query. The sessions adopt their tokens.

    Raises only the errors that concern the server, and that an ordinary request would have had too.
    """
    sent_at = monotonic()
    response = await server.exchange(transport, request, limit)
    results = _results(server, response, parts, sent_at)

    # A server whose replica hangs can still say `null`, so only an answer is a sign of life.
    if any(results):
        server.misses = 0
        server.on_response(response, sent_at, is_call=True)
    else:
        server.misses += 1
        if server.misses >= _MISSES_MAX:
            _pause(server, _PAUSE)

    replies: list[Any] = []
    for part, result in zip(parts, results):
        if not (result and _adopt(part, server, result[0], sent_at, response.arrived_at)):
            replies += [None] * len(part.queries)
            continue

        _, context, answers = result
        for answer in answers:
            replies.append(None if answer is None else {"answer": answer, "context": context})
    return replies


def _results(server: Server, response: Response, parts: list[Part], sent_at: float) -> list[Any]:
    """Returns the token, the context and the answers for each part, or `None`."""
    if response.status == 200:
        try:
            results = from_json(server.url, response.body)
        except Error:
            results = None
        if isinstance(results, list) and len(results) == len(parts) and all(map(_fits, results, parts)):
            return results
        _pause(server, _LONG_PAUSE)
        return [None] * len(parts)

    error = server.error_in(response)
    lacks_path = error.code == "unexpected_response" or response.status in (404, 405, 501)
    _pause(server, _LONG_PAUSE if lacks_path else _PAUSE)

    # Any other refusal may concern only this path, or only one of the queries.
    if error.code == "no_answer" and not lacks_path:
        server.on_response(response, sent_at, is_call=True)
        raise error
    return [None] * len(parts)


def _fits(result: Any, part: Part) -> bool:
    if not isinstance(result, list) or len(result) != 3:
        return result is None
    return isinstance(result[0], str) and isinstance(result[2], list) and len(result[2]) == len(part.queries)


def _adopt(part: Part, server: Server, token: str, sent_at: float, arrived_at: float) -> bool:
    """Adds a token to the session of a part, and returns whether that session may see its answers."""
    session, servers = part.session, part.session.servers
    if len(servers.all) > 1 and not servers.is_own_timeline(parse_timeline(token), part.tokens):
        return False
    if session.loss or not session.adopt_at(server, token, part.tokens):
        return False

    session.last_success, server.last_token = (server, arrived_at), token
    if servers.clock:
        servers.clock.on_token(token, sent_at, arrived_at, had_tokens=True)
    return True


def _pause(server: Server, seconds: float) -> None:
    server.misses = 0
    server.first_tries_at = max(server.first_tries_at, monotonic() + seconds)
