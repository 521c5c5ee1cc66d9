"""Tests the reads of parts of the store, and that the Python and Rust clients have a method for each query.

The arguments are the URL of a store and the root of the repository. test-queries.ts does the same for
JavaScript.
"""

import asyncio
import json
import re
import signal
import sys
import time
import urllib.request
from pathlib import Path
from typing import Any
from unittest import TestCase, mock

from chinwag import AsyncClient, Change, Client, Error, Part, Unavailable
from chinwag._requests import Requests

URL, ROOT = sys.argv[1:3]
client = Client(URL)
raises = TestCase().assertRaises

#: The queries that no method needs to send, because `scan` has the keys and values of `entries`, and a watch
#: of a prefix is the subscription to `changes`.
COVERED = {"entries", "backward entries", "changes"}

#: Texts of this length fill a page after a few.
LONG = 10_000
NAMES = [f"{number:02}" for number in range(12)]

#: All queries that the client has sent.
sent: list[Any] = []
send = Requests.query


async def record(requests: Requests, body: bytes, fresh: bool = False) -> Any:
    sent.append(json.loads(body))
    return await send(requests, body, fresh)


def fill() -> None:
    client.delete_prefix("py-q/")
    for name in NAMES:
        changes: list[Change] = [
            {"put": {"key": f"py-q/keys/{name}", "value": "x" * LONG}},
            {"push": {"key": "py-q/list", "value": name}},
            {"push": {"key": "py-q/long", "value": name.ljust(LONG)}},
            {"insert": {"key": "py-q/set", "element": name}},
            {"set_field": {"key": "py-q/map", "field": name, "value": name.ljust(LONG)}},
        ]
        client.batch(changes)


def texts_of(pieces: Any) -> list[str]:
    return [text.strip() for piece in pieces for _, text in piece]


def test_single_elements() -> None:
    assert [client.contains("py-q/set", name) for name in ("03", "none")] == [True, False]
    assert [client.get_field("py-q/map", name) for name in ("03", "none")] == ["03".ljust(LONG), None]
    for read, key in (client.contains, "py-q/map"), (client.get_field, "py-q/set"):
        try:
            raise AssertionError(f"{key} has the answer {read(key, '03')}")
        except Error as error:
            assert error.code == "wrong_type"
    assert [client.length(f"py-q/{key}") for key in ("set", "map", "list", "none")] == [12, 12, 12, 0]


def test_last_entries_take_one_request() -> None:
    before = len(sent)

    assert texts_of(client.elements("py-q/list", limit=2, backward=True)) == ["11", "10"]

    assert sent[before:] == [{"backward": {"elements": {"key": "py-q/list", "limit": 2}}}]


def test_set_keeps_its_order_backward() -> None:
    assert list(client.elements("py-q/set", limit=3, backward=True)) == [{"11"}, {"10"}, {"09"}]
    with client.watch_elements("py-q/set", limit=3, backward=True) as watch:
        event: Any = next(watch)
    assert event["values"] == [{"11"}, {"10"}, {"09"}]


def test_pages_continue_where_the_limit_ends() -> None:
    reads: list[tuple[Any, str, Any]] = [
        (client.keys, "py-q/keys/", lambda keys: [key[-2:] for key in keys]),
        (client.scan, "py-q/keys/", lambda items: [item.key[-2:] for item in items]),
        (client.entries, "py-q/keys/", lambda entries: [key[-2:] for key, _ in entries]),
        (client.elements, "py-q/long", texts_of),
        (client.elements, "py-q/map", lambda pieces: [field for piece in pieces for field in piece]),
    ]
    for read, target, names_of in reads:
        for backward, names in [(False, NAMES), (True, NAMES[::-1])]:
            first = read(target, limit=7, backward=backward)
            raises(RuntimeError, getattr, first, "after")
            assert names_of(first) == names[:7], target

            rest = read(target, limit=7, backward=backward, after=first.after)
            assert (names_of(rest), rest.after) == (names[7:], None), target


def test_pages_continue_after_an_error() -> None:
    reads: list[tuple[Any, str]] = [
        (client.scan, "py-q/keys/"),
        (client.entries, "py-q/keys/"),
        (client.parts, "py-q/keys/"),
        (client.elements, "py-q/long"),
    ]
    for read, target in reads:
        pages = read(target)
        values = [next(pages)]

        for error in (Unavailable("no_answer", ""), KeyboardInterrupt()):
            with mock.patch.object(Requests, "query", side_effect=error), raises(type(error)):
                for value in pages:
                    values.append(value)

        assert [*values, *pages] == list(read(target)), target


async def test_pages_continue_after_a_cancellation() -> None:
    shared = AsyncClient(URL, session=client.session)
    pages, abandoned = shared.keys("py-q/keys/"), shared.keys("py-q/keys/")

    with raises(TimeoutError):
        async with asyncio.timeout(0):
            await anext(pages)
    await abandoned.aclose()

    assert [key[-2:] async for key in pages] == NAMES
    with raises(RuntimeError):
        await anext(abandoned)


def test_limit_can_be_huge() -> None:
    assert len(list(client.keys("py-q/keys/", limit=sys.maxsize))) == len(NAMES)


def test_push_between_takes_adjacent_places() -> None:
    client.push("py-q/between", "b")
    for value, index in [("d", 1), ("a", 0), ("c", 2)]:
        places = [None, *(place for place, _ in client.get_list("py-q/between")), None]
        after, before = places[index : index + 2]
        client.batch(
            [{"push_between": {"key": "py-q/between", "value": value, "after": after, "before": before}}]
        )

    assert texts_of([client.get_list("py-q/between")]) == ["a", "b", "c", "d"]


def test_parts_have_deadlines() -> None:
    client.put("py-q/keys/bytes", b"\xff", ttl=3600)

    *lasting, last = client.parts("py-q/keys/")

    assert lasting == [Part(f"py-q/keys/{name}", "x" * LONG, None, None) for name in NAMES]
    assert (last.value, last.ttl) == (b"\xff", 3600)
    assert last.expires and abs(last.expires - time.time() - 3600) < 600


async def test_watch_follows_the_last_entries() -> None:
    shared = AsyncClient(URL, session=client.session)
    async with shared.watch_elements("py-q/list", limit=2, backward=True) as watch:
        first: Any = await anext(watch)
        await shared.push("py-q/list", "12")
        second: Any = await anext(watch)

    assert (texts_of(first["values"]), first["length"]) == (["11", "10"], 12)
    assert (texts_of(second["values"]), second["length"]) == (["12", "11"], 13)
    older = shared.elements("py-q/list", limit=1, backward=True, after=second["after"])
    assert texts_of([piece async for piece in older]) == ["10"]


def test_wrong_bounds_are_refused() -> None:
    options: Any
    for options in [{"limit": 0}, {"limit": True}, {"limit": "1"}, {"after": 1}, {"backward": "no"}]:
        raises((TypeError, ValueError), client.keys, "", **options)


def queries_of_the_server() -> set[str]:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{URL}/v1/openapi.json") as file:
        schemas = json.load(file)["components"]["schemas"]

    forward = {variant["title"] for variant in schemas["service.StoreQuery"]["oneOf"]}
    backward = {f"backward {variant['title']}" for variant in schemas["service.PagedQuery"]["oneOf"]}
    return forward - {"backward"} | backward


def test_python_has_every_query() -> None:
    """The other tests have called the remaining methods. None of them uses `query`."""
    client.get("py-q/set")
    client.lookup("py-q/set")
    client.get_set("py-q/set")

    kinds = {f"backward {min(query['backward'])}" if "backward" in query else min(query) for query in sent}

    assert kinds == queries_of_the_server() - COVERED, kinds ^ (queries_of_the_server() - COVERED)
    assert {name for name in dir(AsyncClient) if not name.startswith("_")} <= set(dir(Client))


def test_rust_has_every_query() -> None:
    source = Path(ROOT, "crates/runtime/src/client/store.rs").read_text()
    code = re.sub(r"//.*", "", source)

    paged = re.findall(r"PagedQuery::(\w+)\(page\)\.going\(direction\)", code)
    names = [*re.findall(r"StoreQuery::(\w+)", code), *paged, *(f"backward {name}" for name in paged)]
    kinds = {re.sub(r"\B(?=[A-Z])", "_", name).lower() for name in names}

    assert not (missing := queries_of_the_server() - kinds - {"changes"}), missing


# A wait that never ends fails the test.
signal.alarm(300)
fill()
with mock.patch.object(Requests, "query", record):
    test_single_elements()
    test_last_entries_take_one_request()
    test_set_keeps_its_order_backward()
    test_pages_continue_where_the_limit_ends()
    test_pages_continue_after_an_error()
    asyncio.run(test_pages_continue_after_a_cancellation())
    test_limit_can_be_huge()
    test_push_between_takes_adjacent_places()
    test_parts_have_deadlines()
    asyncio.run(test_watch_follows_the_last_entries())
    test_wrong_bounds_are_refused()
    test_python_has_every_query()
test_rust_has_every_query()
client.delete_prefix("py-q/")
print("the queries in Python and Rust: passed")
