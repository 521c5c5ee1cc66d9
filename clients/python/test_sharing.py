"""Tests the cheaper forms of requests: those that concurrent calls share, and those for large values.

The first argument is the URL of a store.
"""

import asyncio
import itertools
import json
import logging
import signal
import sys
import time
import unittest
import uuid
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any
from unittest import mock

import aiohttp
from aiohttp import web
from chinwag import AsyncClient, Client, Error, OutcomeUnknown, Receipt, Unavailable
from chinwag._servers import CALLS, Server, Watchdog
from chinwag._transport import Request

URL, *NAMES = sys.argv[1:]

#: Takes the path and the body of a request, and can return a response in place of the store's.
Hook = Callable[[str, bytes], Awaitable[web.Response | None]]

signal.alarm(600)  # A wait that never ends fails the test.
logging.getLogger("asyncio").setLevel(logging.ERROR)  # Its warnings only say that the machine is busy.


async def until(is_true: Callable[[], object]) -> None:
    while not is_true():
        await asyncio.sleep(0.01)


def refusal(status: int, code: str) -> web.Response:
    return web.json_response({"code": code, "message": code, "may_take_effect": False}, status=status)


class Proxy:
    """Passes requests on to the store, and records them."""

    def __init__(self, http: aiohttp.ClientSession) -> None:
        self.url = ""
        self.requests: list[tuple[str, bytes]] = []
        self.hook: Hook | None = None
        self._http = http

    def bodies(self, path: str) -> list[Any]:
        return [json.loads(body) for one, body in self.requests if one == path]

    async def handle(self, request: web.BaseRequest) -> web.Response:
        path, body = request.path.removeprefix("/v1/"), await request.read()
        self.requests.append((path, body))
        if self.hook and (response := await self.hook(path, body)) is not None:
            return response

        headers = {name: value for name, value in request.headers.items() if name != "Host"}
        target = URL + request.raw_path
        async with self._http.request(request.method, target, data=body or None, headers=headers) as reply:
            return web.Response(status=reply.status, headers=reply.headers, body=await reply.read())


class ProxyTests(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        self.key = f"python/{uuid.uuid4().hex}/"
        self.keys = [f"{self.key}{number}" for number in range(10)]
        self.proxy = await self.start_proxy()
        self.client = AsyncClient(self.proxy.url, timeout=600)

        # The client learns that it has a proxy, and then sends each update only once.
        while len(self.proxy.bodies("update")) != 2:
            self.proxy.requests.clear()
            await self.client.delete(self.key)
        self.proxy.requests.clear()

    async def start_proxy(self) -> Proxy:
        http = aiohttp.ClientSession(cookie_jar=aiohttp.DummyCookieJar())
        proxy = Proxy(await self.enterAsyncContext(http))
        runner = web.ServerRunner(web.Server(proxy.handle, handler_cancellation=True), shutdown_timeout=0.1)
        await runner.setup()
        self.addAsyncCleanup(runner.cleanup)

        await web.TCPSite(runner, "127.0.0.1", 0).start()
        proxy.url = f"http://127.0.0.1:{runner.addresses[0][1]}"
        return proxy

    def hold(self, *held_paths: str) -> asyncio.Event:
        """Keeps the requests for these paths waiting until the event is set."""
        resume = asyncio.Event()

        async def wait(path: str, _: bytes) -> None:
            if path in held_paths:
                await resume.wait()

        self.proxy.hook = wait
        return resume

    async def stored(self) -> list[str]:
        return [key async for key in AsyncClient(URL, session=self.client.session).keys(self.key)]


class WriteGroupTests(ProxyTests):
    def start_puts(self) -> list[asyncio.Task[Receipt]]:
        return [asyncio.create_task(self.client.put(key, key)) for key in self.keys]

    async def test_concurrent_writes_share_a_batch(self) -> None:
        receipts = await asyncio.gather(*self.start_puts())

        changes = [{"put": {"key": key, "value": key}} for key in self.keys]
        self.assertEqual(self.proxy.bodies("update"), [{"batch": {"conditions": [], "changes": changes}}])
        self.assertEqual((len(set(receipts)), await self.stored()), (1, self.keys))

    async def test_other_writes_stay_alone(self) -> None:
        client, context = self.client, (await self.client.lookup(self.key)).context
        lock = await self.enterAsyncContext(client.lock(self.key + "lock", ttl=600))
        writes: list[Callable[[str], Awaitable[Receipt]]] = [
            lambda key: client.add(key),
            lambda key: client.put(key, "", if_absent=True),
            lambda key: client.put(key, "", context=context),
            lambda key: client.put(key, "x" * 7000),
            lambda key: client.batch([{"delete": key}]),
            lambda key: client.update({"delete": key}),
            lambda key: client.with_session(client.session).delete(key),
            lambda key: lock.delete(key),
        ]

        calls = [write(f"{self.key}{name}{index}") for name in "ab" for index, write in enumerate(writes)]
        receipts = await asyncio.gather(*calls, client.put(self.key, "single"))

        self.assertEqual(len({receipt.id for receipt in receipts}), len(receipts))
        self.assertIn({"put": {"key": self.key, "value": "single"}}, self.proxy.bodies("update"))

    async def test_batches_stay_below_the_limits(self) -> None:
        await asyncio.gather(*(self.client.delete("-") for _ in range(1100)))

        lengths = [len(update["batch"]["changes"]) for update in self.proxy.bodies("update")]
        self.assertEqual((len(lengths), sum(lengths), max(lengths) <= 1000), (2, 1100, True))

    async def test_refused_write_fails_no_other(self) -> None:
        calls = [self.client.put(key, "", ttl=10**9 if key == self.keys[3] else 600) for key in self.keys]

        results = await asyncio.gather(*calls, return_exceptions=True)

        codes = [result.code if isinstance(result, Error) else "" for result in results]
        self.assertEqual(codes, [""] * 3 + ["invalid_operation"] + [""] * 6)
        self.assertEqual(await self.stored(), self.keys[:3] + self.keys[4:])

    async def test_deletions_share_no_batch_with_other_writes(self) -> None:
        """A full disk admits only a batch of deletions."""
        await asyncio.gather(*self.start_puts(), self.client.delete("-"), self.client.delete("-"))

        self.assertIn(
            {"batch": {"conditions": [], "changes": [{"delete": "-"}] * 2}}, self.proxy.bodies("update")
        )

    async def test_expiring_writes_share_no_batch_with_lasting_ones(self) -> None:
        await asyncio.gather(*self.start_puts(), *(self.client.put(self.key, "", ttl=600) for _ in range(2)))

        lengths = [len(update["batch"]["changes"]) for update in self.proxy.bodies("update")]
        self.assertEqual(sorted(lengths), [2, 10])

    async def test_retry_keeps_the_write_of_a_cancelled_caller(self) -> None:
        """Another batch would be another update, and both could take effect."""
        first, *others = self.start_puts()

        async def cancel_and_fail(path: str, _: bytes) -> web.Response | None:
            return web.Response(status=502) if path == "update" and first.cancel() else None

        self.proxy.hook = cancel_and_fail
        await asyncio.gather(*others)

        sent, retry = self.proxy.bodies("update")
        self.assertEqual(retry, sent)

    async def test_group_in_doubt_is_not_divided(self) -> None:
        responses = [web.Response(status=502), refusal(403, "forbidden")]

        async def fail(path: str, _: bytes) -> web.Response | None:
            return responses.pop(0) if path == "update" and responses else None

        self.proxy.hook = fail
        results = await asyncio.gather(*self.start_puts(), return_exceptions=True)

        self.assertEqual([type(result) for result in results], [OutcomeUnknown] * 10)
        first, retry = self.proxy.bodies("update")
        self.assertEqual((retry, len(set(map(id, results)))), (first, 10))

    async def test_cancelled_write_is_left_out_until_it_is_sent(self) -> None:
        resume = self.hold("session")
        first, second, third, *others = self.start_puts()

        await asyncio.sleep(0)
        first.cancel()
        second.cancel()
        await until(lambda: self.proxy.requests)
        third.cancel()
        resume.set()
        await asyncio.gather(*others)

        self.assertEqual(await self.stored(), self.keys[3:])

    async def test_cancellation_after_sending_ends_no_other_write(self) -> None:
        resume = self.hold("update")
        *cancelled, last = self.start_puts()
        await until(lambda: self.proxy.bodies("update"))

        for task in cancelled:
            task.cancel()
        await asyncio.wait(cancelled)
        resume.set()

        self.assertIsInstance(await last, Receipt)

    async def test_group_ends_with_its_last_caller(self) -> None:
        self.hold("update")
        puts = self.start_puts()
        await until(lambda: self.proxy.bodies("update"))

        for task in puts:
            task.cancel()

        await until(lambda: not self.client._session.calls)


class FirstTryTests(ProxyTests):
    """A busy store may leave any first try unanswered, so the proxy answers those that a test counts."""

    def setUp(self) -> None:
        self.enterContext(mock.patch("chinwag._shared_queries._PATIENCE", 600))

    def answer_with_keys(self, count: int = 1000) -> None:
        """Answers the first queries of each request with their own keys, but not those for `blocked`."""

        async def answer(path: str, body: bytes) -> web.Response | None:
            if path != "queries":
                return None

            results, room = [], iter(range(count))
            for tokens, queries in json.loads(body):
                keys = [query["get"] if next(room, None) is not None else "blocked" for query in queries]
                answers = [None if key == "blocked" else {"value": {"text": key}} for key in keys]
                results.append([tokens.split(",")[0], "0", answers] if any(answers) else None)
            return web.json_response(results)

        self.proxy.hook = answer

    def paths(self) -> list[str]:
        return [path for path, _ in self.proxy.requests]

    def start_gets(self, client: AsyncClient) -> list[asyncio.Task[Any]]:
        return [asyncio.create_task(client.get(key)) for key in self.keys]

    async def test_store_answers_first_tries(self) -> None:
        await asyncio.gather(*(self.client.put(key, key) for key in self.keys))
        reader = AsyncClient(self.proxy.url, session=self.client.session, timeout=600)
        await reader.get(self.key)

        # The reader's token must cover what it has read, although that is a later update.
        self.proxy.requests.clear()
        while self.paths() != ["queries"]:
            await self.client.put(self.key, "later")
            before = reader.session
            self.proxy.requests.clear()
            *values, entry = await asyncio.gather(*self.start_gets(reader), reader.lookup(self.key))

        self.assertEqual((values, entry.values), (self.keys, ["later"]))
        self.assertNotIn(before, reader.session)
        await reader.put(self.key, "replaced", context=entry.context)
        self.assertEqual((await reader.lookup(self.key)).values, ["replaced"])

    async def test_sessions_share_a_request_but_no_token(self) -> None:
        self.answer_with_keys()
        users = [self.client.with_session(f"token{number}") for number in range(2)]

        values = await asyncio.gather(users[0].get("a"), users[1].get("b"), users[0].get("c"))

        request = [["token0", [{"get": "a"}, {"get": "c"}]], ["token1", [{"get": "b"}]]]
        self.assertEqual((values, self.proxy.bodies("queries")), (["a", "b", "c"], [request]))
        self.assertEqual([user.session for user in users], ["token0", "token1"])

    async def test_some_queries_get_no_first_try(self) -> None:
        client = self.client

        await asyncio.gather(
            client.get("a", fresh=True),
            client.with_session("").get("a"),
            client.query({"keys": {"prefix": self.key}}),
            client.read(f"{self.key}{number}" for number in range(300)),
        )
        await client.get("alone")

        self.assertEqual(set(self.paths()), {"query"})

    async def test_forged_or_invalid_query_fails_no_other(self) -> None:
        token = self.client.session
        forged = self.client.with_session(token[:10] + ("1" if token[10] == "0" else "0") + token[11:])
        calls = [forged.get("a"), self.client.query({"no such": 1}), self.client.get(self.key)]

        *errors, value = await asyncio.gather(*calls, return_exceptions=True)

        codes = [isinstance(error, Error) and error.code for error in errors]
        self.assertEqual((codes, value), (["session_lost", "invalid_request"], None))

    async def test_burst_stays_within_the_limits_of_a_request(self) -> None:
        self.answer_with_keys()
        keys = [str(number).ljust(length) for length in (4, 4000) for number in range(300)]

        values = await asyncio.gather(*map(self.client.get, keys))

        self.assertEqual((values, set(self.paths())), (keys, {"queries"}))
        self.assertLess(max(len(body) for _, body in self.proxy.requests), 64 << 10)

    async def test_many_tokens_are_merged_before_a_first_try(self) -> None:
        tokens = []
        for _ in range(40):
            await self.client.delete(self.key)
            tokens.append(self.client.session)
        self.answer_with_keys()

        values = await asyncio.gather(*self.start_gets(self.client.with_session(",".join(tokens))))

        # The caller that has merged the tokens goes on before the others, and so asks alone.
        self.assertEqual((values[1:], self.paths().count("queries")), (self.keys[1:], 1))

    async def test_session_that_has_moved_takes_no_answer(self) -> None:
        """It would otherwise depend on two servers, which a cut may divide."""
        client = AsyncClient([self.proxy.url, URL], session=self.client.session, timeout=600)
        self.answer_with_keys()
        answer = self.proxy.hook

        async def move_and_answer(path: str, body: bytes) -> web.Response | None:
            client._session.current = client._session.servers.all[1]
            return answer and await answer(path, body)

        self.proxy.hook = move_and_answer

        self.assertEqual(await asyncio.gather(*self.start_gets(client)), [None] * 10)

    async def test_answer_keeps_the_token_of_a_concurrent_write(self) -> None:
        self.answer_with_keys()
        answer, before, written = self.proxy.hook, self.client.session, []

        async def write_and_answer(path: str, body: bytes) -> web.Response | None:
            if path == "queries":
                await self.client.delete(self.key)
                written.append(self.client.session)
            return answer and await answer(path, body)

        self.proxy.hook = write_and_answer
        await asyncio.gather(*self.start_gets(self.client))

        self.assertEqual(set(self.client.session.split(",")), {before, *written})

    async def test_session_takes_no_answer_from_another_timeline(self) -> None:
        client = AsyncClient([self.proxy.url, URL], session=self.client.session, timeout=600)
        restored = [f"cw10{'00' * 32}0701", "0", [{"value": {"text": "restored"}}] * 10]

        async def answer(path: str, _: bytes) -> web.Response | None:
            return web.json_response([restored]) if path == "queries" else None

        self.proxy.hook = answer

        self.assertEqual(await asyncio.gather(*self.start_gets(client)), [None] * 10)

    async def test_cancelled_first_caller_strands_no_other(self) -> None:
        self.answer_with_keys()
        first, *others = self.start_gets(self.client)

        await asyncio.sleep(0)
        first.cancel()

        self.assertEqual(await asyncio.gather(*others), self.keys[1:])

    async def test_queries_that_a_server_has_not_reached_share_the_next_request(self) -> None:
        self.answer_with_keys(count=4)

        # A caller that has gone on to watch over a slow request would ask alone.
        with mock.patch("chinwag._shared_queries._UNWATCHED_MAX", 600):
            values = await asyncio.gather(self.client.get("blocked"), *self.start_gets(self.client))

        self.assertEqual((values, self.paths().count("query")), ([None, *self.keys], 1))

    async def test_server_without_the_path_is_asked_once(self) -> None:
        async def refuse(response: web.Response, path: str, _: bytes) -> web.Response | None:
            return response if path == "queries" else None

        for response in (refusal(404, "unknown_path"), web.Response(status=403), web.Response(text="<html>")):
            self.proxy.requests.clear()
            self.proxy.hook = partial(refuse, response)
            client = AsyncClient(self.proxy.url, session=self.client.session, timeout=600)

            for _ in range(2):
                self.assertEqual(await asyncio.gather(*self.start_gets(client)), [None] * 10)

            self.assertEqual(self.paths().count("queries"), 1)
            self.assertGreater(client._session.current.first_tries_at, time.monotonic() + 60)

    async def test_response_without_an_answer_is_no_sign_of_life(self) -> None:
        server, heard = self.client._session.current, []

        async def say_nothing(path: str, _: bytes) -> web.Response | None:
            heard.append(server.heard_at)
            return web.json_response([None]) if path == "queries" else None

        self.proxy.hook = say_nothing
        await asyncio.gather(self.client.get("a"), self.client.get("b"))

        self.assertEqual((self.paths(), heard[1]), (["queries", "query", "query"], heard[0]))

    async def test_slow_server_gets_no_query_twice(self) -> None:
        self.answer_with_keys()
        answer, resume = self.proxy.hook, asyncio.Event()

        async def answer_late(path: str, body: bytes) -> web.Response | None:
            await resume.wait()
            return answer and await answer(path, body)

        self.proxy.hook = answer_late
        first, *others = self.start_gets(self.client)

        # The first caller watches over the request, and then another one in its place.
        await until(lambda: self.client._session.calls)
        first.cancel()
        await asyncio.wait([first])
        await until(lambda: self.client._session.calls)
        self.assertEqual(len(self.client._session.calls), 1)
        resume.set()

        self.assertEqual((await asyncio.gather(*others), self.paths()), (self.keys[1:], ["queries"]))

    async def test_failover_counts_from_the_start_of_the_first_try(self) -> None:
        client = AsyncClient([self.proxy.url, URL], session=self.client.session, timeout=600)
        arrivals = []

        async def hang(path: str, _: bytes) -> None:
            arrivals.append(time.monotonic())
            await asyncio.Event().wait()

        self.proxy.hook = hang
        self.enterContext(mock.patch("chinwag._shared_queries._QUERIES_MAX", 1))
        with mock.patch("chinwag._requests.Watchdog", wraps=Watchdog) as watchdog:
            values = await asyncio.gather(*self.start_gets(client))

        # The queued calls leave together with those in flight. The silent server gets only checks for lag.
        calls = [query for query in self.proxy.bodies("query") if query != {"read": []}]
        self.assertEqual((values, self.paths().count("queries"), calls), ([None] * 10, 8, []))
        self.assertLess(watchdog.call_args_list[0].args[2], arrivals[0])
        await until(lambda: not client._transport().shared_queries.queues)  # type: ignore[union-attr]

    async def test_each_caller_keeps_its_own_timeout(self) -> None:
        self.enterContext(mock.patch("chinwag._shared_queries._PATIENCE", 60))
        resume = self.hold("queries", "query")
        patient = self.start_gets(self.client)

        with self.assertRaises(Unavailable):
            await self.client.with_session(self.client.session, timeout=1).get("a")
        self.assertEqual([body for body in self.proxy.bodies("query") if body.get("get") in self.keys], [])
        resume.set()

        self.assertEqual(await asyncio.gather(*patient), [None] * 10)

    async def test_stalled_connection_fails_no_query(self) -> None:
        self.hold("queries")

        with mock.patch("chinwag._shared_queries._PATIENCE", 0.3):
            self.assertEqual(await asyncio.gather(*self.start_gets(self.client)), [None] * 10)

    async def test_blocked_calls_delay_no_first_try(self) -> None:
        self.answer_with_keys()
        slots = self.client._session.current.slots(self.client._transport(), CALLS)
        for blocked in range(CALLS.size):
            slots.try_acquire(blocked)

        self.assertEqual(await asyncio.wait_for(self.client.get("single"), 60), "single")

    async def test_queries_share_a_request_after_a_failover(self) -> None:
        self.answer_with_keys()
        client = AsyncClient(["http://127.0.0.1:1", self.proxy.url], session=self.client.session, timeout=600)
        await client.get(self.key)

        self.assertEqual(await asyncio.gather(*self.start_gets(client)), self.keys)


class LargeValueTests(ProxyTests):
    TEXT, BYTES = '\ufeff"ä\n' * 5000, bytes(range(256)) * 80
    VALUES: list[str | bytes] = [TEXT, BYTES]

    async def direct_client(self) -> AsyncClient:
        """Returns a client that has found out that it has no proxy."""
        client = AsyncClient(URL, timeout=600)
        while not client._session.current.is_direct:
            await client.delete(self.key)
        return client

    def record_requests(self) -> Callable[[], list[str]]:
        """Returns a function that lists the method and the path of each call, and forgets them."""
        send = self.enterContext(
            mock.patch.object(Server, "exchange", autospec=True, side_effect=Server.exchange)
        )

        def take() -> list[str]:
            requests: list[Request] = [call.args[2] for call in send.call_args_list]
            send.reset_mock()
            lines = [f"{one.method} {one.target.split('/')[2]}" for one in requests]
            return [line for line in lines if line != "GET session"]

        return take

    async def test_large_values_travel_without_json(self) -> None:
        client, requests = await self.direct_client(), self.record_requests()
        key = self.key + "März 1,a=b.txt"

        for value, has_paused in itertools.product(self.VALUES, (False, True)):
            if has_paused:
                client._session.last_success = None, 0
            await client.put(key, value)
            self.assertEqual((await client.get(key), requests()), (value, ["PUT kv", "GET kv"]))

        # Only a checked update is safe as a `PUT`, and this one cannot be checked.
        await client.put(key, self.BYTES, ttl=600)
        self.assertEqual((await client.get(key), requests()), (self.BYTES, ["POST update", "GET kv"]))

    async def test_raw_read_advances_the_session_and_can_be_fresh(self) -> None:
        reader, key = await self.direct_client(), self.keys[0]
        await reader.put(key, self.TEXT)
        before = reader.session
        await self.client.put(key, self.BYTES)

        with mock.patch.object(Server, "exchange", autospec=True, side_effect=Server.exchange) as send:
            await reader.get(key, fresh=True)

        requests: list[Request] = [call.args[2] for call in send.call_args_list]
        fresh = {one.headers.get("Chinwag-Fresh") for one in requests if "/kv/" in one.target}
        self.assertEqual((fresh, before in reader.session), ({"true"}, False))

    async def test_proxy_gets_no_key_in_a_path(self) -> None:
        await self.client.put(self.key + "plain", self.TEXT)
        values = [await self.client.get(self.key + "plain") for _ in range(2)]

        paths = {path for path, _ in self.proxy.requests}
        self.assertEqual((values, paths), ([self.TEXT] * 2, {"session", "update", "query"}))

    async def test_key_that_a_path_could_change_stays_in_json(self) -> None:
        client, requests = await self.direct_client(), self.record_requests()

        for end in ("a/../b", "a//b", "a/", "a%2Fb", "a?b", "x" * 400):
            await client.put(self.key + end, self.TEXT)
            self.assertEqual(await client.get(self.key + end), self.TEXT)

        self.assertEqual(set(requests()), {"POST update", "POST query"})

    async def test_get_notices_that_a_value_is_no_longer_large(self) -> None:
        client, key = await self.direct_client(), self.keys[0]

        async def queue_up() -> None:
            for holder in ("holder", "waiter"):
                await client.update({"lock": {"key": key, "holder": holder, "ttl_ms": 600_000}})

        changes: list[tuple[Callable[[], Awaitable[object]], object]] = [
            (lambda: asyncio.sleep(0), None),
            (lambda: client.put(key, "short"), "short"),
            (lambda: client.add(key, 7), 7),
            (queue_up, "holder"),
        ]
        for change, expected in changes:
            await client.put(key, self.TEXT)
            await client.delete(key)
            await change()
            self.assertIn(key, client._session.servers.large_keys.paths)

            self.assertEqual(await client.get(key), expected)
            self.assertEqual(client._session.servers.large_keys.paths, {})

    async def test_retry_in_json_is_the_same_update(self) -> None:
        client, send = await self.direct_client(), Server.send
        responses: list[tuple[str, bytes]] = []

        async def lose_the_raw_one(server: Server, *arguments: Any, **options: Any) -> Any:
            request, response = arguments[1], await send(server, *arguments, **options)
            if request.body:
                responses.append((request.method, response.body))
            if request.method == "PUT":
                raise Error("no_answer", "the connection has broken", 0, True)
            return response

        for value in self.VALUES:
            with mock.patch.object(Server, "send", lose_the_raw_one):
                await client.put(self.keys[0], value)

            self.assertEqual(responses[-2:], [("PUT", responses[-1][1]), ("POST", responses[-1][1])])

    async def test_transports_repeat_no_write_by_themselves(self) -> None:
        """The refusal of a second copy says nothing about the first one."""
        is_first_copy = False

        async def break_once(path: str, _: bytes) -> web.Response | None:
            nonlocal is_first_copy
            if path.startswith("kv/") and is_first_copy:
                is_first_copy = False
                raise asyncio.CancelledError  # The server then closes the connection.
            return None if path == "session" else refusal(403, "forbidden")

        self.proxy.hook, blocking = break_once, Client(self.proxy.url)
        self.client._session.current.is_direct = blocking._inner._session.current.is_direct = True

        puts: list[Any] = [self.client.put, lambda *given: asyncio.to_thread(blocking.put, *given)]
        for put in puts:
            is_first_copy = True
            with self.assertRaises(OutcomeUnknown):
                await put(self.keys[0], self.TEXT)


unittest.main(argv=[sys.argv[0], *NAMES])
