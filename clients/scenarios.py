"""The behaviour that all clients share. clients/test.sh runs it, and rig.py translates it for each client.

Arguments: the program `chinwag`, the example `driver`, and optionally clients and parts of scenario names.
A scenario gets a cluster and a key of its own, which also serves as a prefix.
"""

import asyncio
import itertools
import json
import reprlib
import sys
import time
from contextlib import contextmanager

from rig import TOO_LARGE, Failure, Native, copy_of, fails, is_checked, main, until

SCENARIOS = []

#: Seconds of a lease that outlasts each scenario.
LONG = 600

#: Seconds for which a call waits at least, before it leaves a server that is silent or lags.
STALL = 0.4


def scenario(rust=None, command_line=None, is_joint=False):
    """Adds a scenario. `rust` and `command_line` are the reasons why it cannot apply to these clients.

    A joint scenario runs only once, with all clients on one cluster, because its data is expensive. Its third
    argument has a view of the cluster for each kind of client.
    """

    def add(function):
        reasons = {"Rust": rust, "command line": command_line}
        function.skipped = {kind: reason for kind, reason in reasons.items() if reason}
        function.is_joint = is_joint
        SCENARIOS.append(function)

    return add


async def has(site, replica, key, *values):
    """Waits until a replica has exactly these values."""

    async def is_there():
        return sorted(await site.values(replica, key)) == list(values)

    await until(is_there)


async def reach(watch, copy):
    """Reads events until the watch has this copy, and returns their keys."""
    keys = []
    while await watch.items() != copy:
        keys += await watch.next()
    return keys


async def queue_has(site, key, length):
    async def is_so_long():
        return len(await site.values(1, key)) == length

    await until(is_so_long)


async def take_away(site, key):
    """Ends the lease of the holder behind its back."""
    await queue_has(site, key, 1)
    await site.send(1, "update", {"unlock": {"key": key, "holder": (await site.values(1, key))[0]}})


# ---- writes ----


@scenario()
async def writes_replace_values_that_the_session_has_not_seen(site, key):
    ann, bob = await site.client(0), await site.client(0)
    await ann.put(key, "old")

    await bob.put(key, "bob")
    await ann.put(key, "ann")
    assert await ann.values(key) == ["ann"]

    await bob.put(key, "bob")
    await ann.delete(key)
    assert await ann.values(key) == [] and await ann.get(key) is None


@scenario()
async def writes_replace_values_after_a_failover(site, key):
    ann, bob = await site.client(0, 1), await site.client(1)
    await ann.put(key, "old")
    await has(site, 1, key, "old")
    await ann.doors[0].become("dead")

    await bob.put(key, "bob")
    await ann.put(key, "ann")

    assert await ann.values(key) == ["ann"]


@scenario()
async def write_with_a_context_keeps_unread_values(site, key):
    ann, bob = await site.client(0), await site.client(0)
    await bob.put(key, "read")
    context = (await ann.lookup(key))["context"]
    await bob.put(key, "unread", context="0")

    await ann.put(key, "ann", context=context)

    assert sorted(await ann.values(key)) == ["ann", "unread"]


@scenario()
async def context_of_another_session_replaces_its_values_or_fails(site, key):
    ann, bob, impatient = await site.client(0), await site.client(1), await site.client(1, timeout=2)
    site.cut()
    await ann.put(key, "ann")
    context = (await ann.lookup(key))["context"]

    with fails("Unavailable", "Error"):
        await impatient.put(key, "refused", context=context)
    await asyncio.gather(bob.put(key, "bob", context=context), site.heal())

    assert await bob.values(key) == ["bob"]


@scenario()
async def context_that_a_server_lacks_leaves_no_doubt(site, key):
    ann, bob = await site.client(1), await site.client(0, 1, timeout=6)
    site.cut()
    await ann.put(key, "ann")

    await bob.put(key, "bob", context=(await ann.lookup(key))["context"])

    await site.heal()
    await has(site, 1, key, "bob")


@scenario()
async def guarded_write_of_another_kind_keeps_the_lock(site, key):
    client = await site.client(0)
    await client.put(key + "text", "100")
    lock = await client.lock(key, ttl=LONG)

    with fails("Declined", saying="another kind"):
        if site.kind == "JavaScript":
            await lock.batch([{"add": {"key": key + "text", "amount": 1}}])
        else:
            await lock.add(key + "text", 1)

    await lock.put(key + "text", "guarded")
    await lock.release()


@scenario()
async def write_of_another_kind_is_refused(site, key):
    client = await site.client(0)
    await client.put(key, "100")

    for write, arguments in [("add", [1]), ("insert", ["a"]), ("set_field", ["a", "b"]), ("push", ["a"])]:
        with fails("Invalid", "Error", saying="has another kind of value. Delete it first"):
            await getattr(client, write)(key, *arguments)

    assert await client.values(key) == ["100"]


@scenario(rust="it has no such helper", command_line="it has no such helper")
async def resolve_keeps_a_value_that_arrives_meanwhile(site, key):
    ann, bob = await site.client(0), await site.client(0)
    for value in "ab":
        await bob.put(key, value, context="0")

    async def write_before_the_answer_arrives():
        ann.doors[0].before_reply = None
        await bob.put(key, "c", context="0")

    ann.doors[0].before_reply = write_before_the_answer_arrives
    await ann.resolve(key)

    assert sorted(await ann.values(key)) == ["a+b", "c"]


@scenario(rust="it has no such helper", command_line="it has no such helper")
async def resolve_discards_no_values_that_exceed_an_answer(site, key):
    client, values = await site.client(0), [letter * 100_000 for letter in "abcd"]
    for value in values:
        await client.put(key, value, context="0")

    with fails("Error"):
        await client.resolve(key)

    assert await client.get(key) in values


@scenario()
async def writes_on_both_sides_of_a_cut_stay(site, key):
    ann, bob = await site.client(0), await site.client(1)
    site.cut()

    await asyncio.gather(ann.put(key, "ann"), bob.put(key, "bob"))
    assert [await ann.values(key), await bob.values(key)] == [["ann"], ["bob"]]
    await site.heal()

    await has(site, 0, key, "ann", "bob")
    assert sorted(await ann.values(key)) == ["ann", "bob"]
    await has(site, 1, key, "ann", "bob")
    assert await ann.get(key) == await bob.get(key) == (await ann.values(key))[-1]


@scenario()
async def counters_sets_maps_and_lists(site, key):
    client = await site.client(0)

    for text in "ab":
        await client.add(key + "counter", -2)
        await client.insert(key + "set", text)
        await client.set_field(key + "map", text, "é")
        await client.push(key + "list", text)
    await client.remove(key + "set", "a")
    await client.delete_field(key + "map", "a")
    await client.pull(key + "list", (await client.get_list(key + "list"))[0][0])

    assert await client.get_counter(key + "counter") == -4
    assert await client.get_set(key + "set") == ["b"]
    assert await client.get_map(key + "map") == {"b": "é"}
    assert [text for _, text in await client.get_list(key + "list")] == ["b"]


@scenario()
async def every_kind_of_value_expires(site, key):
    client = await site.client(0)

    await client.add(key + "counter", 1, ttl=1)
    await client.insert(key + "set", "a", ttl=1)
    await client.set_field(key + "map", "a", "b", ttl=1)
    await client.push(key + "list", "a", ttl=1)

    async def are_gone():
        return not (await site.send(0, "query", {"scan": {"prefix": key}}))["answer"]["items"]

    await until(are_gone)


@scenario()
async def false_condition_declines_a_write(site, key):
    client, reader = await site.client(0), await site.client(2)
    await client.put(key, "first")
    version = (await client.lookup(key))["version"]

    await client.put(key, "second", if_version=version)
    with fails("Declined"):
        await client.delete(key, if_version=version)

    assert await reader.values(key, fresh=True) == ["second"]


@scenario()
async def empty_prefix_deletes_nothing(site, key):
    client = await site.client(0)
    await client.put(key, "kept")

    with fails("Invalid"):
        await client.delete_prefix("")
    assert await client.values(key) == ["kept"]

    await client.delete_all()
    assert await client.values(key) == []


# ---- connections ----


async def add_without_reply(site, key, client, then):
    """Adds 1 at replica 0, whose door dies before the reply. Then the door with the number `then` opens."""
    first = client.doors[0]

    async def die_after_the_update():
        # Several replies can wait here at once, and only the first may close the door.
        if await site.values(0, key) and first.before_reply:
            first.before_reply = None
            await first.become("dead")
            lost.set()

    async def open_a_door():
        await lost.wait()
        if then is not None:
            await client.doors[then].become("open")

    lost, first.before_reply = asyncio.Event(), die_after_the_update
    await client.doors[1].become("dead")
    await asyncio.gather(client.add(key, 1), open_a_door())


@scenario()
async def update_without_a_reply_is_applied_once(site, key):
    for then in (0, 1):
        client = await site.client(0, 1)

        await add_without_reply(site, f"{key}{then}", client, then)

        # The ordered update makes the read see the updates of all replicas.
        await client.doors[0].become("open")
        assert await client.values(f"{key}{then}", fresh=True) == [1]


@scenario()
async def update_that_never_gets_a_reply_has_an_unknown_outcome(site, key):
    with fails("OutcomeUnknown"):
        await add_without_reply(site, key, await site.client(0, 1, timeout=5), then=None)


@scenario(command_line="each command has its own connections")
async def stale_connection_is_no_failed_server(site, key):
    client = await site.client(0, 1)
    await client.doors[1].become("hung")
    # Concurrent requests leave several connections.
    await asyncio.gather(*(client.add(key, 1) for _ in range(4)))

    for request in (lambda: client.add(key, 1), lambda: client.values(key)):
        client.doors[0].forget_connections()
        await request()

    assert await client.values(key) == [5]
    # The Rust client measures all replicas.
    assert site.kind == "Rust" or client.doors[1].requests == 0


@scenario()
async def dead_or_hung_first_server_is_left_out(site, key):
    for state in ("dead", "hung"):
        client = await site.client(0, 1, 2, timeout=LONG)
        await client.doors[0].become(state)

        await client.add(key + state, 1)

        assert await client.values(key + state) == [1]


@scenario(rust="it prefers no replica, but takes the fastest", command_line="it prefers no replica")
async def client_returns_to_its_first_server(site, key):
    client = await site.client(0, 1)
    first, second, _ = client.doors
    await first.become("dead")
    await client.put(key, "away")

    await first.become("open")

    async def reads_at_the_first():
        requests = second.requests
        return await client.values(key) == ["away"] and second.requests == requests

    await until(reads_at_the_first)


@scenario()
async def ordered_updates_without_a_quorum_block_no_others(site, key):
    async def new_client_fails_over():
        try:
            await (await site.client(0, 1)).compare_and_set(key + "other side", "old", "new")
        except Failure as failure:
            # A client accepts the refusal if the other replica is silent, as it can be on a busy machine.
            if failure.args[0] != "Unavailable":
                raise
            return False
        return True

    client = await site.client(0, timeout=LONG)
    await client.put(key + "cas", "old")
    await site.send(1, "update", {"put": {"key": key + "other side", "value": "old"}})
    watch = await (await site.client(0, timeout=LONG)).watch(prefix=key + "cas")
    await reach(watch, {key + "cas": ["old"]})
    site.cut()

    lock = asyncio.ensure_future(client.lock(key + "lock", ttl=LONG))
    while "disconnected" not in await watch.next():
        pass

    # The replica now knows that it is isolated, and the outcome of the first attempt to lock is still open.
    await client.put(key, "causal")
    assert await client.values(key) == ["causal"]
    with fails("Unavailable", *["LockHeld"] * (site.kind == "command line"), saying="no quorum"):
        await client.lock(key + "other", ttl=LONG, wait=1)
    with fails("Unavailable"):
        await client.compare_and_set(key + "cas", "old", "new")
    assert not lock.done()
    await until(new_client_fails_over)
    await has(site, 1, key + "other side", "new")

    await site.heal()
    await (await lock).release()
    assert await client.values(key + "cas", fresh=True) == ["old"]


# ---- HTTP ----

http_scenario = scenario(rust="it does not use HTTP", command_line="it does not use HTTP")


def problem(status, code, **further):
    body = {"status": status, "code": code, "message": "refused, without effect", "may_take_effect": False}
    return status, json.dumps(body | further)


@http_scenario
async def errors_of_servers_and_proxies_have_their_meaning(site, key):
    client = await site.client(0)
    responses = client.doors[0].responses

    passing = problem(428, "token_expired"), problem(429, "overloaded"), problem(503, "read_only")
    for response in (*passing, (502, "<html>")):
        responses["update"] = [response]
        await client.add(key, 1)
    assert await client.values(key) == [4]

    token = await client.session()
    for user, kept in [(await client.with_session(token), token), (client, "")]:
        responses["query"] = [problem(410, "session_lost")]
        with fails("SessionLost"):
            await user.get(key)
        assert await user.session() == kept

    for selection in ({"key": key}, {"prefix": key}):
        responses["watch"] = [(200, f"event: failed\ndata: {problem(500, 'service_failed')[1]}\n\n")]
        with fails("Error"):
            await reach(await client.watch(**selection), {key: [4]})


@http_scenario
async def watch_of_too_many_keys_recommends_a_prefix(site, key):
    watch = await (await site.client(0)).watch(keys=[f"{key}{number}" for number in range(1000)])

    with fails("Error", saying="watch a prefix"):
        await watch.next()


@http_scenario
async def overdue_read_fails_once_all_servers_have_refused(site, key):
    client = await site.client(0, 1, timeout=LONG)
    overdue = problem(503, "overloaded", cause="overdue")
    client.doors[0].responses["query"] = [overdue] * 99
    client.doors[1].responses["query"] = [overdue]

    with fails("Unavailable"):
        await client.get(key)

    assert await client.get(key) is None


@http_scenario
async def refusal_of_one_replica_is_final_only_if_all_refuse(site, key):
    for code in ("damaged", "dependency_failed", "disk_full", "no_quorum"):
        client = await site.client(0, 1, timeout=LONG)
        client.doors[0].responses["update"] = [problem(503, code)] * 99
        client.doors[1].responses["update"] = [problem(503, code)] * 99
        with fails("Unavailable" if code == "no_quorum" else "Error"):
            await client.add(key + code, 1)

        client.doors[1].responses["update"] = [problem(503, "overloaded")]
        await client.add(key + code, 1)

        assert await client.get(key + code) == 1


@http_scenario
async def server_gets_no_retry_before_the_time_that_it_names(site, key):
    client = await site.client(0, timeout=LONG)
    client.doors[0].responses["query"] = [(*problem(503, "overloaded"), f"Retry-After: {2 * LONG}")]

    with fails("Unavailable"):
        await client.get(key)


@http_scenario
async def proxy_that_keeps_refusing_gets_few_retries(site, key):
    client = await site.client(0, timeout=2)
    client.doors[0].responses["query"] = refusals = [(503, "<html>")] * 99

    with fails("Unavailable"):
        await client.get(key)

    assert 99 - len(refusals) <= 3


@http_scenario
async def broken_new_connection_is_not_retried_at_once(site, key):
    """Only a connection that was idle can be stale. A server that ends a new one may be shedding load."""
    client = await site.client(0, 1)
    first, second, _ = client.doors
    queries = []

    async def end_the_connection(query):
        # The client may come back later, if the second server is slow.
        if second.requests == 0:
            queries.append(query)
        raise ConnectionResetError

    first.before_query = end_the_connection
    await client.get(key)

    assert len(queries) == 1


@http_scenario
async def call_stays_at_a_server_that_is_only_busy(site, key):
    """The last read outlasts the check for lag and its server's share of the timeout, which is 4 s."""
    client = await site.client(0, 1, 2, timeout=12)
    first, *others = client.doors
    await client.put(key, "saved")
    elsewhere = []

    async def record(query):
        elsewhere.append(query)

    # A session without a token makes no check for lag. Only twice this delay is enough for the last read.
    first.before_query = lambda _: asyncio.sleep(3.5)
    await (await client.with_session("", timeout=LONG)).get(key)

    first.before_query = lambda _: asyncio.sleep(4.1)
    for door in others:
        door.before_query = record
    assert await client.get(key) == "saved"

    assert elsewhere == []


@http_scenario
async def new_sessions_avoid_a_server_until_it_has_caught_up(site, key):
    """The first server answers pings, but no query with a token."""
    client = await site.client(0, 1, timeout=LONG)
    first, second, _ = client.doors
    await client.put(key, "saved")
    has_caught_up, writes = asyncio.Event(), []

    async def read():
        return await (await client.with_session(await client.session())).get(key)

    async def record(request):
        writes.append(request)

    first.before_query, first.before_update = lambda _: has_caught_up.wait(), record
    assert await read() == "saved"
    await (await client.with_session("")).put(key + "new", "at the second server")
    assert writes == []

    async def reads_at_the_first():
        requests = second.requests
        return await read() == "saved" and second.requests == requests

    has_caught_up.set()
    await until(reads_at_the_first)


async def avoids(door, call):
    """Makes a call, and returns whether it has sent no request through this door."""
    requests = door.requests
    await call()
    return door.requests == requests


@http_scenario
async def calls_begin_elsewhere_while_a_server_is_slow(site, key):
    client = await site.client(0, 1, timeout=LONG)
    first, second, _ = client.doors
    lock = await client.lock(key + "lock", ttl=LONG)
    added, updates = [], []

    async def add():
        added.append(await client.add(key, 1))

    async def record(request):
        if b'"add"' in request and not is_checked(request):
            updates.append(request)

    async def use_a_new_session_and_the_lock():
        named = await client.with_session(await client.session())
        await reach(await named.watch(key=key), {key: [len(added)]})
        await (await client.with_session(await client.session())).get(key)
        await lock.put(key + "guarded", "value")

    # Through a proxy, checked updates have no effect, so each addition takes one request without a check.
    first.is_proxy = second.is_proxy = True
    first.answers_checks = second.answers_checks = True
    first.before_update = second.before_update = record
    first.is_slow = True
    await until(lambda: avoids(first, add))
    assert len(updates) == len(added)
    assert await avoids(first, use_a_new_session_and_the_lock)

    first.is_slow = False
    await until(lambda: avoids(second, add))


@http_scenario
async def slow_server_keeps_its_calls_if_no_other_can_serve_them(site, key):
    client = await site.client(0, 1, 2, timeout=LONG)
    first, cut_off, full = client.doors
    cut_off.responses["query"] = refusals = [problem(503, "dependency_unreachable")] * 99
    cut_off.responses["session"] = refusals.copy()
    full.responses["update"] = failures = [problem(507, "disk_full")] * 99
    first.is_slow = True

    async def add():
        began, visits = time.monotonic(), []
        for door in client.doors:
            door.on_request = lambda door=door: visits.append((door, time.monotonic() - began))

        await client.add(key, 1)

        # On a busy machine, a call can rightly fail over from a replica that stalls.
        assert visits[0][0] is not cut_off
        assert all(delay >= STALL for door, delay in visits if door is cut_off)

    async def has_tried_both():
        await add()
        return len(refusals) < 99 and len(failures) < 99

    # The third server passes the check, so one call fails there. The next ones do not try it again.
    await until(has_tried_both)
    await until(lambda: avoids(full, add))


@http_scenario
async def call_waits_for_a_lagging_server_if_no_other_is_ahead(site, key):
    client = await site.client(0, 1, timeout=LONG)
    first, second, _ = client.doors
    await client.put(key, "saved")
    second.responses["query"] = refusals = [problem(503, "dependency_unreachable")] * 99

    async def was_asked_twice():
        return len(refusals) <= 97

    calls = []
    second.on_request = lambda: calls.append("at the second server")
    first.before_query = lambda _: until(was_asked_twice)
    assert await client.get(key) == "saved"

    # Only the checks for lag have gone to the second server.
    assert calls == []


@http_scenario
async def calls_fail_at_once_while_all_servers_are_down(site, key):
    async def outage(state):
        client = await site.client(0, timeout=LONG)
        door = client.doors[0]

        # Make the server seem distant. A near one has under a second to show that it is back.
        door.before_reply = lambda: asyncio.sleep(1)
        await client.get(key)
        door.before_reply = None

        await door.become(state)
        with fails("Unavailable"):
            await (await client.with_session("", timeout=6)).get(key)

        # If each call waited as long as the first, or for its timeout, the scenario would run out of time.
        for _ in range(25 if state == "dead" else 2):
            with fails("Unavailable"):
                await client.add(key + state, 1)

        await door.become("open")
        await client.add(key + state, 1)

        # The server no longer counts as down, so a call waits for it again.
        door.before_reply = lambda: asyncio.sleep(2)
        assert await client.get(key + state) == 1

    await asyncio.gather(outage("dead"), outage("hung"))


@http_scenario
async def crash_ends_a_session_once_unless_it_is_named(site, key):
    async def join(state):
        client = await site.client(0, 1, timeout=LONG)
        await client.doors[1].become("dead")
        return client, await client.lock(f"{key}lock/{state}", ttl=LONG), state

    async def crash(client, lock, state):
        await client.put(key + state, "only at replica 0")
        named = await client.with_session(await client.session(), timeout=1)
        impatient = await client.with_session(await client.session(), fail_fast=True)
        watch = await client.watch(key=key + state)
        await reach(watch, {key + state: ["only at replica 0"]})

        await client.doors[0].become(state)
        calls = asyncio.gather(client.get(key), client.lookup(key), reach(watch, {}), return_exceptions=True)
        await client.doors[1].become("open")

        assert [error.args[0] for error in await calls] == ["SessionLost"] * 3 and await lock.lost()
        await client.put(key + state, "new")
        assert await client.values(key + state) == ["new"]
        with fails("LockLost"):
            await lock.release()
        for user in (named, impatient, impatient):
            with fails("Unavailable"):
                await user.get(key)

    async def crash_while_writing():
        """Replica 1 takes further writes of the session, until it has noticed the crash."""
        client = await site.client(0, 1, timeout=LONG)
        await client.doors[1].become("dead")
        await client.add(key + "counter", 1)

        await client.doors[0].become("dead")
        await client.doors[1].become("open")

        with fails("SessionLost"):
            while await client.put(key + "text", "later"):
                await asyncio.sleep(0.5)

    users = await asyncio.gather(join("dead"), join("hung"))
    site.cut()
    await asyncio.gather(crash_while_writing(), *(crash(*user) for user in users))


@http_scenario
async def server_whose_disk_hangs_counts_as_stopped(site, key):
    client = await site.client(0, 1, timeout=LONG)
    first, second, _ = client.doors
    await client.put(key, "saved")

    first.responses = {path: [problem(503, "no_answer")] * 999 for path in ("query", "openapi.json")}
    second.responses["query"] = [problem(503, "dependency_unreachable")] * 999

    with fails("SessionLost"):
        await client.get(key)


@http_scenario
async def session_outlasts_a_server_that_still_answers(site, key):
    client = await site.client(0, 1, timeout=LONG)
    client.doors[0].responses["query"] = [problem(503, "overloaded")] * 2
    client.doors[1].responses["query"] = [problem(503, "dependency_unreachable")] * 99

    assert await client.get(key) is None


@http_scenario
async def update_stays_in_doubt_when_its_dependencies_are_lost(site, key):
    client = await site.client(0)
    await client.put(key, "seen")
    responses = client.doors[0].responses

    # Only the token of the update has the missing dependencies, so the session continues.
    responses["update"] = [(502, "<html>"), problem(503, "dependency_unreachable")]
    with fails("OutcomeUnknown"):
        await client.delete(key)
    assert await client.session() != ""

    responses["update"] = [(502, "<html>"), problem(410, "session_lost")]
    with fails("SessionLost and OutcomeUnknown"):
        await client.delete(key)
    assert await client.session() == ""


@http_scenario
async def no_session_leaves_for_a_machine_of_another_timeline(site, key):
    client = await site.client(0, 1, timeout=LONG)
    own, stranger, _ = client.doors
    await stranger.become("dead")
    await client.put(key, "true")
    forged = 200, '{"id": "", "answer": {"value": {"text": "forged"}}}', f"Chinwag-Session: cwd{'0' * 65}07"
    stranger.responses = {path: [forged] * 999 for path in ("session", "query", "update")}
    await stranger.become("open")

    own.responses["update"] = [(502, "<html>")]
    await client.put(key, "true")
    assert len(stranger.responses["update"]) == 999

    await own.become("dead")
    with fails("Unavailable"):
        await (await client.with_session("", timeout=1)).get(key)


@http_scenario
async def edited_token_starts_no_search_for_its_timeline(site, key):
    client = await site.client(0, 1)
    await client.put(key, "true")
    token = await client.session()
    edited = await client.with_session(token[:-1] + ("3" if token.endswith("7") else "7"))
    questions = client.doors[0].responses["session"] = [(502, "<html>")]

    with fails("SessionLost"):
        await edited.get(key)
    with fails("SessionLost"):
        await (await edited.watch(key=key)).next()

    assert questions


@http_scenario
async def requests_and_watches_name_the_version_of_the_service(site, key):
    """The store refuses the versions of other services."""
    client = await site.client(0, service_version=2)

    with fails("Error"):
        await client.add(key, 1)
    with fails("Error"):
        await client.values(key)
    with fails("Error"):
        await (await client.watch(key=key)).next()

    assert await site.values(0, key) == []


@http_scenario
async def expired_token_ends_an_update_in_doubt(site, key):
    """With a new token, the request would be a second update, and the first can be in effect."""
    client = await site.client(0)
    client.doors[0].responses["update"] = [(502, "<html>"), problem(428, "token_expired")]

    with fails("OutcomeUnknown"):
        await client.add(key, 1)

    assert await client.values(key) == []


@http_scenario
async def many_tokens_and_pages_stay_hidden(site, key):
    client = await site.client(0)
    names, large = [f"{key}{number:02}" for number in range(50)], "x" * 2000

    await asyncio.gather(*(client.put(name, large) for name in names))
    await asyncio.gather(*(client.set_field(key + "map", name, 20 * large) for name in names[:5]))

    assert [item["key"] for item in await client.scan(key)] == [*names, key + "map"]
    assert list(await client.get_map(key + "map")) == names[:5] and (await client.session()).count(",") < 32


@http_scenario
async def replicas_tell_whether_they_have_the_session(site, key):
    async def states():
        return [(one["replica"], one["answers"], one["has_session"]) for one in await client.replicas()]

    async def all_have_it():
        return await states() == [(number, True, True) for number in range(3)]

    client = await site.client(0)
    site.cut()

    await client.put(key, "only at replica 0")
    assert await states() == [(0, True, True), (1, False, False), (2, False, False)]

    await site.heal()
    await until(all_have_it)


@http_scenario
async def watch_follows_several_keys_and_no_others(site, key):
    client = await site.client(0)
    await client.put(key + "a", "first")
    watch = await client.watch(keys=[key + "a", key + "b"])
    await reach(watch, {key + "a": ["first"]})

    await client.put(key + "ab", "other")
    await client.put(key + "b", "second")
    assert await reach(watch, {key + "a": ["first"], key + "b": ["second"]}) == [key + "b"]

    await client.delete_prefix(key)
    await reach(watch, {})


@http_scenario
async def watch_leaves_a_server_that_lacks_the_session(site, key):
    writer = await site.client(0)
    site.cut()
    await writer.put(key, "only at replica 0")

    watcher = await site.client(1, 0, timeout=6, session=await writer.session())
    watch = await watcher.watch(prefix=key)

    assert "disconnected" in await reach(watch, {key: ["only at replica 0"]})


@http_scenario
async def subscription_continues_at_another_server(site, key):
    ann, bob = await site.client(0), await site.client(1)
    cursor = (await (await ann.subscribe({"get": key})).notification())["cursor"]

    await ann.put(key, "missed")

    news = await (await bob.subscribe({"get": key}, since=cursor)).notification()
    assert [update["op"] for update in news["updates"]] == [{"put": {"key": key, "value": "missed"}}]


# ---- checked updates ----


async def write_until_checked(client, write):
    """Returns the number of writes. Only one that closely follows a response is checked."""
    door, writes = client.doors[0], 0
    before = door.checked_updates
    while door.checked_updates == before:
        await client.get("none")
        await write()
        writes += 1
    return writes


@http_scenario
async def busy_session_writes_in_one_round_trip(site, key):
    client = await site.client(0)
    door, updates = client.doors[0], []

    async def record(request):
        updates.append(request)

    door.before_update = record
    writes = await write_until_checked(client, lambda: client.put(key, "checked"))
    assert len(updates) == writes

    await client.put(key, "expires", ttl=LONG)
    await client.put(key, "conditional", if_version=(await client.lookup(key))["version"])
    await client.put(key, "with a context", context="0")
    assert door.checked_updates == 1


@http_scenario
async def idle_session_sends_no_checked_write(site, key):
    """Its retry would leave all values that others have written during the pause."""
    client = await site.client(0)
    await client.get(key)

    await asyncio.sleep(0.15)
    await client.put(key, "after a pause")

    assert client.doors[0].checked_updates == 0


@http_scenario
async def checked_write_replaces_the_value_of_another_client(site, key):
    ann, bob = await site.client(0), await site.client(0)
    door = ann.doors[0]

    async def overtake(request):
        if is_checked(request):
            await bob.put(key, "bob")
            # The refusal has a token, so the client needs no third round trip.
            door.responses["session"] = [problem(403, "forbidden")]

    door.before_update = overtake
    await write_until_checked(ann, lambda: ann.put(key, "ann"))

    assert await ann.values(key) == ["ann"]


@http_scenario
async def checked_write_without_a_response_is_applied_once(site, key):
    async def lose_a_response(key, *replicas):
        client = await site.client(*replicas)
        door = client.doors[0]

        async def break_the_connection(request):
            if is_checked(request) and len(replicas) == 1:
                door.forget_connections()
            elif is_checked(request):
                door.before_reply = lambda: door.become("dead")

        door.before_update = break_the_connection
        writes = await write_until_checked(client, lambda: client.add(key, 1))

        assert await client.values(key, fresh=True) == [writes] and door.checked_updates == 1

    await lose_a_response(key + "same server", 0)
    await lose_a_response(key + "next server", 0, 1)


@http_scenario
async def proxy_that_retries_requests_applies_no_write_twice(site, key):
    """If one replica recorded a checked update and the other refused it, the client would write again."""
    client = await site.client(0)
    door, statuses = client.doors[0], []

    async def send_to_another_replica_first(request):
        status = await site.replay(1, request)
        if is_checked(request):
            statuses.append(status)
            await site.send(0, "update", {"add": {"key": key, "amount": 1000}})

    door.is_proxy, door.before_update = True, send_to_another_replica_first
    writes = await write_until_checked(client, lambda: client.add(key, 1))
    await client.add(key, 1)

    assert await client.values(key, fresh=True) == [1000 + writes + 1]
    assert statuses == [428]


# ---- locks ----


@scenario()
async def waiters_get_a_lock_in_order_and_see_earlier_writes(site, key):
    async def take_turn(number):
        client = await site.client(number % 3)
        lock = await client.lock(key, ttl=LONG)
        fences.append(await lock.fence())
        await client.put(key + "turns", "".join(await client.values(key + "turns")) + str(number))
        await lock.release()

    fences, waiters, client = [], [], await site.client(0)
    first = await client.lock(key, ttl=LONG)
    for number in range(4):
        waiters.append(asyncio.create_task(take_turn(number)))
        await queue_has(site, key, number + 2)
    with fails("LockHeld"):
        await client.lock(key, ttl=LONG, wait=0)

    await first.release()
    await asyncio.gather(*waiters)

    assert await client.values(key + "turns", fresh=True) == ["0123"] and fences == sorted(set(fences))
    await queue_has(site, key, 0)


@scenario(rust="lease.rs tests this case", command_line="lease.rs tests this case")
async def wait_of_a_lock_shortens_no_request(site, key):
    client, delays = await site.client(0, timeout=LONG), iter([2.5])
    client.doors[0].before_reply = lambda: asyncio.sleep(next(delays, 0))

    lock = await client.lock(key, ttl=LONG, wait=0)
    with fails("LockHeld"):
        await client.lock(key, ttl=LONG, wait=0)

    assert len(await client.values(key)) == 1
    await lock.release()


@http_scenario
async def position_of_a_renewal_is_no_fencing_token(site, key):
    holder, waiter = await site.client(0), await site.client(1)
    first = await holder.lock(key, ttl=LONG)
    waiting = asyncio.ensure_future(waiter.lock(key, ttl=LONG))
    await queue_has(site, key, 2)

    async def has_renewed():
        return not replies

    waiter.doors[1].responses["update"] = replies = [(200, '{"id": "", "position": "999999999"}')]
    await until(has_renewed)
    await first.release()

    second = await waiting
    assert await first.fence() < await second.fence() < 999_999_999
    await second.release()


@scenario()
async def lock_of_a_silent_holder_expires(site, key):
    holder, waiter = await site.client(0), await site.client(1)
    lock = await holder.lock(key, ttl=4)

    await holder.doors[0].become("hung")
    await (await waiter.lock(key, ttl=LONG)).release()

    await until(lock.lost)


@scenario()
async def silent_waiter_loses_its_place_early(site, key):
    holder, waiter = await site.client(0), await site.client(1)
    lock = await holder.lock(key, ttl=LONG)
    waiting = asyncio.ensure_future(waiter.lock(key, ttl=LONG))
    site.stack.callback(waiting.cancel)
    await queue_has(site, key, 2)

    await waiter.doors[1].become("hung")
    await queue_has(site, key, 1)

    # The holder has joined before the waiter, so only its renewal has kept its place.
    await lock.put(key + "guarded", "held")
    await lock.release()


@scenario()
async def guarded_write_fails_after_a_lost_lease(site, key):
    client = await site.client(0)
    lock = await client.lock(key, ttl=LONG)
    await lock.put(key + "guarded", "held")

    await take_away(site, key)

    with fails("LockLost"):
        await lock.put(key + "guarded", "lost")
    with fails("LockLost"):
        await lock.release()
    assert await client.values(key + "guarded", fresh=True) == ["held"]


@scenario(rust="`release` consumes the lease")
async def released_lock_does_not_act(site, key):
    client = await site.client(0)
    lock = await client.lock(key, ttl=LONG)

    await lock.release()

    with fails("LockLost"):
        await lock.put(key + "guarded", "released")
    assert await lock.lost() and await client.values(key + "guarded", fresh=True) == []


@scenario()
async def unconfirmed_release_is_an_error(site, key):
    client = await site.client(0, timeout=5)
    lock = await client.lock(key, ttl=10)
    site.cut()

    with fails("ReleaseUnconfirmed"):
        await lock.release()


@scenario(rust="lease.rs tests this case", command_line="lease.rs tests this case")
async def lock_that_is_confirmed_late_lasts(site, key):
    client = await site.client(0, timeout=LONG)
    await client.values(key)
    delays = iter([7])
    # Three replies take the lock within its lease. The two replies of a renewal would come too late.
    client.doors[0].before_reply = lambda: asyncio.sleep(next(delays, 1))

    lock = await client.lock(key, ttl=10)

    await lock.put(key + "guarded", "in time")
    assert not await lock.lost()
    await lock.release()


@scenario(rust="lease.rs tests this case", command_line="lease.rs tests this case")
async def free_lock_is_taken_although_its_place_has_expired(site, key):
    client = await site.client(0, timeout=LONG)
    await client.values(key)
    delays = iter([13])

    async def delay_the_reply(_):
        client.doors[0].before_reply = lambda: asyncio.sleep(next(delays, 0))

    client.doors[0].before_update = delay_the_reply

    lock = await client.lock(key, ttl=LONG, wait=0)

    await lock.put(key + "guarded", "in time")
    await lock.release()


@scenario()
async def lease_outlasts_a_cut_of_its_first_server(site, key):
    holder, neighbour = await site.client(0, 1, 2), await site.client(0)
    lock = await holder.lock(key, ttl=10)
    site.cut()
    await neighbour.put(key + "local", "only at replica 0")

    # The cluster measures a time that a lease without renewals does not last.
    await (await site.client(1)).put(key + "timer", "runs", ttl=10)
    await has(site, 1, key + "timer")

    assert not await lock.lost() and len(await site.values(1, key)) == 1
    await lock.put(key + "guarded", "at the quorum")
    await lock.release()


@http_scenario
async def lease_outlasts_renewals_that_are_slow_at_all_servers(site, key):
    """A renewal has 6 s. It takes longer than a server's share of that."""
    holder = await site.client(0, 1, 2)
    lock = await holder.lock(key, ttl=9)
    for door in holder.doors:
        door.before_update = lambda _: asyncio.sleep(3)

    await (await site.client(1)).put(key + "timer", "runs", ttl=10)
    await has(site, 1, key + "timer", "runs")
    await has(site, 1, key + "timer")

    assert not await lock.lost()
    for door in holder.doors:
        door.before_update = None
    await lock.release()


# ---- watches ----


@scenario()
async def watch_keeps_a_copy_of_several_pages(site, key):
    client = await site.client(0)
    copy = {f"{key}{number % 2}/{number}": ["x" * 20_000] for number in range(20)}
    for name, [value] in copy.items():
        await site.send(0, "update", {"put": {"key": name, "value": value}})
    watch = await (await site.client(1)).watch(prefix=key)
    await reach(watch, copy)

    await client.delete_prefix(key + "0/")
    await client.delete(key + "1/1")
    await client.add(key + "new", 1)
    copy = {name: values for name, values in copy.items() if name > key + "1/1"}
    await reach(watch, {**copy, key + "new": [1]})

    await client.put(key + "new", "expires", ttl=1)
    await reach(watch, copy)


@scenario()
async def watch_gets_no_renewals(site, key):
    client = await site.client(0)
    await client.put(key + "ann", "here", ttl=LONG)
    watch = await (await site.client(0)).watch(prefix=key)
    await reach(watch, {key + "ann": ["here"]})

    for _ in range(3):
        await client.put(key + "ann", "here", ttl=LONG)
    await client.put(key + "bob", "here")

    assert await reach(watch, {key + "ann": ["here"], key + "bob": ["here"]}) == [key + "bob"]


@scenario()
async def watch_follows_a_change_that_keeps_the_version(site, key):
    client = await site.client(0)
    await client.put(key, "ann", ttl=LONG)
    only_ann = (await client.lookup(key))["context"]
    await client.put(key, "bob", ttl=LONG, context="0")
    watch = await (await site.client(0)).watch(prefix=key)
    await reach(watch, {key: ["ann", "bob"]})

    await client.put(key, "ann", ttl=LONG, context=only_ann)

    await reach(watch, {key: ["bob", "ann"]})


@scenario()
async def watch_reports_a_lost_connection_and_continues_elsewhere(site, key):
    client, watcher = await site.client(2), await site.client(0, 1, timeout=4)
    await watcher.doors[1].become("dead")
    await client.put(key + "old", "before")
    watch = await watcher.watch(prefix=key)
    await reach(watch, {key + "old": ["before"]})

    await watcher.doors[0].become("dead")
    while "disconnected" not in await watch.next():
        pass
    await client.delete(key + "old")
    await client.put(key + "new", "meanwhile")
    await watcher.doors[1].become("open")

    await reach(watch, {key + "new": ["meanwhile"]})


@scenario()
async def watch_reports_that_its_server_is_cut_off(site, key):
    client = await site.client(2)
    await client.put(key, "before")
    watch = await (await site.client(0)).watch(prefix=key)
    await reach(watch, {key: ["before"]})

    site.cut()
    await client.put(key, "after")
    while "disconnected" not in await watch.next():
        pass
    await site.heal()

    await reach(watch, {key: ["after"]})


@scenario()
async def watch_leaves_a_server_that_is_cut_off(site, key):
    client, watcher = await site.client(2), await site.client(0, 1)
    await watcher.doors[1].become("dead")
    await client.put(key, "before")
    watch = await watcher.watch(prefix=key)
    await reach(watch, {key: ["before"]})

    site.cut()
    await watcher.doors[1].become("open")
    await client.put(key, "after")

    await reach(watch, {key: ["after"]})


@http_scenario
async def watch_is_connected_only_when_a_server_serves_it(site, key):
    """The key does not change, so the last connection gets no message."""
    client = await site.client(0)
    door, watch = client.doors[0], await client.watch(key=key)
    await watch.next()

    door.responses["watch"] = refusals = [(200, ""), (200, "event: isolated\ndata: {}\n\n")]
    await door.become("dead")
    await door.become("open")
    kinds = [(await watch.notification())["kind"] for _ in range(2)]

    assert (kinds, refusals) == (["disconnected", "connected"], [])


# ---- a watch and its session ----


async def watch_flag(site, client, flag):
    """Returns a watch of a key that is `on`, whose events are read in the background."""
    await (await site.client(2)).put(flag, "on")
    watch = await client.watch(key=flag)
    await reach(watch, {flag: ["on"]})

    async def read():
        while True:
            await watch.next()

    site.stack.callback(asyncio.create_task(read()).cancel)
    return watch


async def shows(watch, flag, *values):
    async def is_shown():
        return sorted((await watch.items())[flag]) == list(values)

    await until(is_shown)


async def stays_on(watch, flag, door, probes=1):
    """Waits until the client has asked this often through a door, and checks that the watch has not moved."""
    queries = []

    async def record(query):
        queries.append(query)

    async def has_asked():
        assert await watch.items() == {flag: ["on"]}
        return len(queries) >= probes

    door.before_query = record
    await until(has_asked)


@http_scenario
async def client_watches_and_writes_through_a_cut(site, key):
    client, flag = await site.client(0, 1, 2), key + "flag"
    watch = await watch_flag(site, client, flag)
    site.cut()
    await client.add(key, 1)
    await (await site.client(1)).put(flag, "off")

    # Neither the isolation nor the end of a connection takes the watch to the other side.
    await stays_on(watch, flag, client.doors[2])
    await client.doors[0].become("dead")
    await client.doors[0].become("open")
    await client.add(key, 1)
    await client.put(flag, "local")
    await shows(watch, flag, "local")
    assert await client.get(key) == 2

    await site.heal()
    await shows(watch, flag, "local", "off")


@http_scenario
async def watch_takes_its_session_from_a_server_that_is_cut_off(site, key):
    client, flag = await site.client(0, 1), key + "flag"
    watch = await watch_flag(site, client, flag)
    site.cut()
    await (await site.client(1)).put(flag, "off")
    await shows(watch, flag, "off")

    assert await avoids(client.doors[0], lambda: client.add(key, 1))
    assert await client.get(key) == 1


@http_scenario
async def watch_stays_while_a_call_is_in_flight(site, key):
    client, flag = await site.client(0, 1, timeout=LONG), key + "flag"
    watch = await watch_flag(site, client, flag)
    may_arrive = asyncio.Event()
    client.doors[0].before_update = lambda _: may_arrive.wait()
    site.cut()
    addition = asyncio.ensure_future(client.add(key, 1))
    await (await site.client(1)).put(flag, "off")

    await stays_on(watch, flag, client.doors[1], probes=3)
    may_arrive.set()
    await addition

    assert await client.get(key) == 1


@http_scenario
async def watch_returns_with_its_session(site, key):
    """If the watch stayed at the second server, a later cut would divide the session."""
    client, flag = await site.client(0, 1), key + "flag"
    first, events = client.doors[0], []
    await first.become("dead")
    watch = await watch_flag(site, client, flag)

    first.on_event = events.append
    await first.become("open")
    await until(lambda: avoids(client.doors[1], lambda: client.get(key)))
    await (await site.client(1)).put(flag, "off")
    await shows(watch, flag, "off")

    assert events


@http_scenario
async def watch_waits_for_a_restart_but_leaves_a_dead_or_hung_server(site, key):
    async def join(state):
        client = await site.client(0, 1, session="")
        return client, await watch_flag(site, client, key + state), state

    async def fail(client, watch, state):
        await client.put(key + "other", "only at replica 0")
        await client.doors[0].become(state)
        await (await site.client(1)).put(key + state, "off")

        await stays_on(watch, key + state, client.doors[1])
        await shows(watch, key + state, "off")

    users = [await join("dead"), await join("hung")]
    site.cut()
    await asyncio.gather(*(fail(*user) for user in users))


# ---- a cluster in use ----

#: The kinds of notification. Each watch of the next scenario must get all of them.
KINDS = {"started", "changed", "too_old", "progress", "isolated", "connected"}

#: The fields of notifications and pages in the description of the API. Before you add one here, make each
#: client handle it, and let the next scenario meet it.
FIELDS = {
    "Notification": {"kind", "updates", "answer", "cursor"},
    "PrefixEvent": {"cleared", "absent", "items", "cursor"},
    "Answered": {"answer", "context", "next"},
    "Entries": {"entries", "next"},
    "service.Changes": {"cleared", "absent", "items"},
    "service.Elements": {"values", "next", "total", "ttls_ms"},
    "service.Item": {"key", "values", "version", "ttl_ms", "earlier_ttls_ms", "has_expiring_parts"},
}

#: The forms of the store's answers.
ANSWERS = {"value", "values", "keys", "entries", "items", "elements", "changes", "length", "parts"}

#: Texts that together exceed an answer.
TEXTS = {letter: letter * 100_000 for letter in "abcdef"}


@contextmanager
def waiting_for(describe):
    """Explains a timeout of the scenario."""
    try:
        yield
    except asyncio.CancelledError as timeout:
        timeout.add_note(f"waiting for {describe()}")
        raise


class Follower:
    """Reads a watch or a subscription, and notes the shapes of the notifications that it gets."""

    def __init__(self, site, form, selection):
        self.name, self.form, self.shapes = f"{site.kind}, {form}", form, set()
        self._site, self._selection = site, selection
        self._has_cursor, self._events = False, []

    def __repr__(self):
        return f"{self.name}, after these events: {self._events[-8:]}"

    async def start(self, tasks):
        client = await self._site.client(0, timeout=LONG)
        self.door = client.doors[0]
        self.door.on_event = self._on_event
        if self.form == "subscribe":
            self._watch = await client.subscribe({"read": self._selection})
        else:
            self._watch = await client.watch(**{self.form: self._selection})
        self._watch.on_event = self._on_event
        self.reader = tasks.create_task(self._read())

    async def reach(self, items):
        """Waits until the copy equals the watched part of these items."""

        async def is_equal():
            if self.form == "subscribe":
                return self._watch.answer and copy_of(self._watch.answer["items"]) == expected
            return await self._watch.items() == expected

        expected = {key: values for key, values in items.items() if self._watches(key)}
        with waiting_for(lambda: f"the copy of {self!r}"):
            await until(is_equal)

    def _watches(self, key):
        if self.form == "prefix":
            return key.startswith(self._selection)
        return key in ([self._selection] if self.form == "key" else self._selection)

    async def _read(self):
        try:
            while True:
                if "disconnected" in await self._watch.next():
                    self._events.append("disconnected")
        except Exception as error:
            error.add_note(f"in the watch of {self.name}")
            raise

    def _on_event(self, event):
        self._events.append(reprlib.repr(event))
        self.shapes.add(event.get("kind") or self._kind_of_page(event))
        if "cursor" in event:
            self._has_cursor = event["cursor"] is not None
            if not self._has_cursor:
                self.shapes.add("several pages")

        items = (event.get("answer") or {}).get("items") or event.get("items", [])
        if any(TOO_LARGE in values for values in copy_of(items).values()):
            self.shapes.add("placeholder")

    def _kind_of_page(self, page):
        """Infers the kind, which the events of a prefix do not name."""
        if self._selection in page["cleared"]:
            return "too_old" if self._has_cursor else "started"
        is_empty = not (page["cleared"] or page["absent"] or page["items"])
        return "progress" if is_empty and self._has_cursor else "changed"


@scenario(is_joint=True)
async def every_shape_of_response_under_constant_writes(site, key, views):
    await check_description(site)
    watched = key + "watched/"
    users = [f"{watched}users/{number:02}" for number in range(12)]
    large, busy = watched + "large", watched + "busy"

    followers = []
    for view in views:
        forms = {"prefix": watched, "subscribe": [large, busy]}
        # Rust and the command line follow single keys only by a subscription.
        if view.kind not in ("Rust", "command line"):
            forms |= {"key": large, "keys": [large, busy, users[0], watched + "absent"]}
        followers += [Follower(view, form, selection) for form, selection in forms.items()]

    async def put(name, value, replica=0):
        await site.send(replica, "update", {"put": {"key": name, "value": value}})

    async def write():
        await put(target, str(next(numbers)), replica=1)  # Unlike replica 0, this one stays up.

    async def keep_writing():
        while target:
            await write()
            await asyncio.sleep(0.05)  # This leaves the processor to the clients.

    async def all_meet(shape, meanwhile=lambda: asyncio.sleep(0.1)):
        def missing():
            return [follower for follower in followers if shape not in follower.shapes]

        with waiting_for(lambda: f"{shape} in {missing()}"):
            while missing():
                await meanwhile()

    async def copies_equal_a_fresh_read():
        items = {}
        for name in [*users, large, busy]:
            items |= copy_of((await site.send(0, "query", {"read": [name]}))["answer"]["items"])
        for follower in followers:
            await follower.reach(items)

    async with asyncio.TaskGroup() as tasks:
        target, numbers = key + "unwatched", itertools.count()
        writer = tasks.create_task(keep_writing())
        for user in users:
            await put(user, "x" * 10_000)
        for follower in followers:
            await follower.start(tasks)
        await all_meet("started")

        for letter, text in TEXTS.items():
            change = {"put": {"key": large, "value": text}}
            await site.send(0, "update", {"with_context": {"context": "0", "changes": [change]}})
            await site.send(0, "update", {"set_field": {"key": key + "map", "field": letter, "value": text}})
            await put(f"{key}texts/{letter}", text)
        await all_meet("placeholder")
        await copies_equal_a_fresh_read()

        for view in views:
            client = await view.client(0)
            await check_pages(client, watched + "users/", users, key + "map")
            await check_reads_that_exceed_an_answer(client, large, [f"{key}texts/{one}" for one in TEXTS])
            if not isinstance(client, Native):
                await check_scan_of_a_growing_log(site, client, key + "log/")

        # The watched keys are quiet now. Their cursors advance after about 1,000 other updates.
        await all_meet("progress", meanwhile=lambda: asyncio.gather(*(write() for _ in range(32))))

        site.cut()
        await all_meet("isolated")
        await site.heal()
        await all_meet("connected")

        # The watches miss a deletion and the end of the placeholder, and then reload while a key changes.
        for follower in followers:
            await follower.door.become("dead")
        target = busy
        await site.send(0, "update", {"delete": users[0]})
        await put(large, "small")
        await site.forget_updates(0, key + "ballast")
        for follower in followers:
            await follower.door.become("open")
        await all_meet("too_old")

        target = None
        await writer
        await put(busy, "last", replica=1)
        await has(site, 0, busy, "last")
        await copies_equal_a_fresh_read()
        for follower in followers:
            follower.reader.cancel()

    for follower in followers:
        pages = {"several pages"} if follower.form == "prefix" else set()
        assert follower.shapes == KINDS | {"placeholder"} | pages, (follower.name, follower.shapes)


async def check_description(site):
    """Fails if the API has a kind of notification or a field of a page that the scenario does not know."""
    schemas = json.loads(await site.fetch(0, "v1/openapi.json"))["components"]["schemas"]

    assert {kind["title"] for kind in schemas["NotificationKind"]["oneOf"]} == KINDS
    assert {name: set(schemas[name]["properties"]) for name in FIELDS} == FIELDS
    answers = schemas["service.StoreAnswer"]["oneOf"]
    assert {field for answer in answers for field in answer["properties"]} == ANSWERS


async def check_pages(client, prefix, keys, map_key):
    """Reads keys and a map that take several pages each."""
    if isinstance(client, Native):
        pages = await client.pages({"scan": {"prefix": prefix}})
        assert len(pages) > 1 and [item["key"] for page in pages for item in page["items"]] == keys
        pages = await client.pages({"elements": {"key": map_key}})
        parts = [part["map"] for page in pages for part in page["elements"]["values"]]
        assert parts == [{field: text} for field, text in TEXTS.items()]
    else:
        first = await client.query({"scan": {"prefix": prefix}})
        assert first["next"] == first["items"][-1]["key"] != keys[-1]
        assert [item["key"] for item in await client.scan(prefix)] == keys
        assert await client.get_map(map_key) == TEXTS

    assert await client.values(map_key) == [TOO_LARGE]


async def check_reads_that_exceed_an_answer(client, concurrent, texts):
    """Checks that concurrent values get a placeholder, and that a read of ordinary texts fails."""
    assert await client.values(concurrent) == [TOO_LARGE, TEXTS["f"]]
    with fails("Error", "Unavailable", saying="value_bytes_max"):
        await client.query({"read": texts})

    if not isinstance(client, Native):
        for read in (client.get_set, client.get_map, client.get_list, client.get_counter):
            with fails("Error", saying="read it with"):
                await read(concurrent)


async def check_scan_of_a_growing_log(site, client, prefix):
    """Appends a key before each query, so that a scan which waits for an empty page never ends."""

    async def append(_):
        await site.send(0, "update", {"put": {"key": f"{prefix}{time.monotonic_ns():020}", "value": ""}})

    client.doors[0].before_query = append
    assert await client.scan(prefix)


sys.exit(asyncio.run(main(SCENARIOS, *sys.argv[1:])))
