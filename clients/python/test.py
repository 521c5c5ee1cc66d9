"""Tests the Python client with a running cluster of the store, whose URLs are the arguments."""

import asyncio
import json
import os
import pickle
import signal
import socket
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from unittest import mock

from chinwag import AsyncClient, Client, Declined, Error, ImportFailed, LockHeld, LockLost

first, second, third = sys.argv[1:]
# A wait that never ends fails the test.
signal.alarm(600)

with Client(first) as writer:
    identifier = writer.put("python/door", "open").id
    assert identifier.count(".") == 2, identifier
    # Another replica waits for the writes of the session.
    reader = Client(third, session=writer.session)
    assert reader.get("python/door") == ["open"]
    assert all(replica.answers for replica in reader.replicas())

# A server that does not answer is left out, and the update is applied once.
client = Client(["http://127.0.0.1:1", second])
for _ in range(3):
    client.update({"add": {"key": "python/visits", "amount": 2**40}})
assert client.get("python/visits") == [3 * 2**40]
assert client.query({"get": "python/visits"}) == {"values": [{"counter": str(3 * 2**40)}]}

with socket.create_server(("127.0.0.1", 0)) as hanging:
    urls = [f"http://127.0.0.1:{hanging.getsockname()[1]}", *[first, second, third] * 5]
    assert Client(urls, session=client.session).get("python/visits") == [3 * 2**40]

key = "python/long/" + "k" * 16_000
client.update({"put": {"key": key, "value": "é" * 400_000}})
assert list(client.entries("python/long/")) == [(key, ["é" * 400_000])]

for number in range(5):
    client.update({"set_field": {"key": "python/fields", "field": str(number), "value": "v" * 20_000}})
assert ["".join(page) for page in client.elements("python/fields")] == ["01", "23", "4"]

threads = [threading.Thread(target=client.put, args=(f"python/many/{n:03}", "x" * 500)) for n in range(100)]
[thread.start() for thread in threads]
[thread.join() for thread in threads]
assert [key for key, _ in client.entries("python/many/")] == [f"python/many/{n:03}" for n in range(100)]

client.put("python/ü /?#%", "")
assert client.get("python/ü /?#%") == [""]
client.delete("python/ü /?#%")
assert client.get("python/ü /?#%") == []

# A watcher gets each change, and continues at another server.
changes = reader.subscribe({"get": "python/door"})
assert next(changes)["answer"] == {"values": [{"text": "open"}]}
writer.put("python/door", "shut")
change = next(changes)
assert [update["op"]["put"]["value"] for update in change["updates"]] == ["shut"], change
writer.put("python/door", "ajar")
change = next(client.subscribe({"get": "python/door"}, since=change["position"]))
assert change["answer"] == {"values": [{"text": "ajar"}]}, change
assert client.get("python/door") == ["ajar"]


def failure(request, *arguments, **options):
    try:
        request(*arguments, **options)
    except Error as error:
        return error.status, error.code, error.may_take_effect


assert failure(client.update, {"fly": 1}) == (400, "invalid_request", False)
assert failure(client.put, "python/large", "x" * 30_000_000) == (413, "request_too_large", False)

# Parent and children have their own keys and connections, and each gets all changes.
changes = client.watch(key="python/forks")
next(changes)


def count_with_others():
    signal.alarm(60)
    for _ in range(5):
        client.update({"add": {"key": "python/forks", "amount": 1}})
    while next(changes).get("values") != [15]:
        pass
    assert client.get("python/forks") == [15]


for _ in range(2):
    if os.fork() == 0:
        count_with_others()
        os._exit(0)
count_with_others()
assert [os.wait()[1] for _ in range(2)] == [0, 0]
signal.alarm(600)

DECLINED = (409, "declined", False)


def until(condition):
    while not condition():
        time.sleep(0.02)


def raised(kind, request, *arguments, **options):
    try:
        request(*arguments, **options)
    except kind as error:
        return error
    raise AssertionError(f"no {kind}")


# Bytes, time to lives and versions.
client.put("python/v/bytes", bytes(range(256)), ttl=3600)
assert client.put("python/v/text", "A", if_absent=True).position > 0
assert failure(client.put, "python/v/text", "B", if_absent=True) == DECLINED
items = client.read(["python/v/bytes", "python/v/none", "python/v/text"])
assert [(item.values, item.ttl) for item in items.values()] == [([bytes(range(256))], 3600), (["A"], None)]
assert list(client.scan("python/v/")) == list(items.values())
version = items["python/v/text"].version
client.put("python/v/text", "A", if_version=version)
assert failure(client.put, "python/v/text", "B", if_version=version) == DECLINED
assert failure(client.delete, "python/v/text", if_version=version) == DECLINED
error = pickle.loads(pickle.dumps(raised(Declined, client.put, "python/v/text", "B", if_absent=True)))
assert (type(error), error.status, error.code) == (Declined, 409, "declined")

# No argument gets a silent meaning.
for wrong in [
    lambda: Client("localhost:8080"),
    lambda: Client(first, timeout=float("nan")),
    lambda: client.put(b"k", "v"),
    lambda: client.put("k", {"a": 1}),
    lambda: client.put("k", "v", if_version=None),
    lambda: client.put("k", "v", context=None),
    lambda: client.put("k", "v", ttl=True),
    lambda: client.add("k", 1.0),
    lambda: client.read("key"),
    lambda: client.batch({"delete": "k"}),
    lambda: client.batch([{"put": {"key": "k", "value": b"v"}}]),
    lambda: client.delete_prefix(""),
    lambda: client.lock("k", wait=-1),
    lambda: client.watch(prefix=None),
]:
    raised((TypeError, ValueError), wrong)
assert failure(client.update, {"add": {"key": "k", "amount": True}})[0] == 400
assert failure(client.batch, [{"delete_prefix": ""}])[0] == 422

# Counters, sets, maps and lists.
client.add("python/t/counter", -2)
for text in "ab":
    client.insert("python/t/set", text)
    client.set_field("python/t/map", text, "1")
    client.push("python/t/list", text)
client.remove("python/t/set", "a")
client.delete_field("python/t/map", "a")
client.pull("python/t/list", client.get_list("python/t/list")[0][0])
assert (client.get_counter("python/t/counter"), client.get_set("python/t/set")) == (-2, {"b"})
assert (client.get_map("python/t/map"), client.get_list("python/t/list")[0][1]) == ({"b": "1"}, "b")
assert failure(client.get_counter, "python/t/set") == (0, "wrong_type", False)

# Ordered updates have rising positions, and a fresh read needs a majority.
one = client.compare_and_set("python/v/text", "A", "B")
assert client.compare_and_set("python/v/text", "A", "C") is None
assert client.compare_and_set("python/v/text", "B", "C").position > one.position
assert reader.get("python/v/text", fresh=True) == ["C"]

# A batch is applied whole or not at all.
both = [{"put": {"key": "python/v/one", "value": "1"}}, {"add": {"key": "python/v/two", "amount": 2}}]
assert failure(client.batch, both, conditions=[{"present": "python/v/none"}]) == DECLINED
assert client.batch(both).position is None
assert [client.get("python/v/one"), client.get("python/v/two")] == [["1"], [2]]

# A watch keeps a copy, and yields only its differences.
several, watch = client.watch(keys=["python/v/one", "python/v/two"]), client.watch(prefix="python/v/")
assert [next(several).get("key") for _ in range(3)] == ["python/v/one", "python/v/two", None]
until(lambda: next(watch)["kind"] == "complete")
assert list(watch.items.values()) == list(client.scan("python/v/"))
client.delete("python/v/one")
assert next(watch) == next(several) == {"kind": "absent", "key": "python/v/one"}
client.delete_prefix("python/v/")
assert next(watch)["kind"] == "absent" and not watch.items
threading.Timer(0.1, several.close).start()
assert all(event["kind"] == "absent" for event in several)

# A plain write replaces a value that its session has not seen, and a write with a context keeps it.
unaware = Client(first, session=client.session)
entry = unaware.lookup("python/shared")
writer.put("python/shared", "theirs")
unaware.put("python/shared", "ours", context=entry.context)
assert unaware.resolve("python/shared", lambda values: "+".join(sorted(values))) == "ours+theirs"
assert unaware.get("python/shared") == ["ours+theirs"]
writer.put("python/shared", "theirs")
unaware.delete("python/shared")
assert unaware.get("python/shared") == []


async def with_asyncio():
    shared = AsyncClient([first, second])
    await asyncio.gather(*(shared.add("python/tasks") for _ in range(200)))
    assert await shared.get_counter("python/tasks") == 200 and shared.session.count(",") < 32
    await asyncio.gather(*(shared.modify("python/m", lambda values: "".join(values) + "x") for _ in range(5)))
    async with shared.watch(key="python/m") as watch, shared.lock("python/async", ttl=600) as lock:
        assert [(await anext(watch)).get("values") for _ in range(2)] == [["xxxxx"], None]
        # A cancelled wait loses no event, and leaves no place in the queue.
        waits = [asyncio.ensure_future(wait) for wait in (anext(watch), shared.lock(lock.key, ttl=600))]
        while len(await shared.get(lock.key)) < 2:
            pass
        [wait.cancel() for wait in waits]
        await lock.put("python/m", "guarded")
        assert (await anext(watch))["values"] == ["guarded"]
    await (await shared.lock(lock.key)).release()
    assert await shared.import_lines(shared.export_lines("python/t/")) == 4


asyncio.run(with_asyncio())

# Holders exclude each other, see the writes of their predecessors, and get rising fencing numbers.
fences = []


def count_under_lock(url):
    own = Client(url)
    with own.lock("python/lock", ttl=600) as lock:
        fences.append(lock.fence)
        own.put("python/guarded", "".join(own.get("python/guarded")) + "x")


threads = [threading.Thread(target=count_under_lock, args=(url,)) for url in (first, second, third)]
[thread.start() for thread in threads]
[thread.join() for thread in threads]
assert client.get("python/guarded", fresh=True) == ["xxx"] and fences == sorted(set(fences)), fences
with client.lock("python/lock", ttl=600) as lock:
    raised(LockHeld, writer.lock, "python/lock", wait=0)
    raised(Declined, lock.put, "python/guarded", "", if_absent=True)
for use in (lock.check, lock.__enter__, lambda: lock.delete("python/guarded")):
    raised(LockLost, use)

# The lock of a crashed holder expires.
client.put("python/lock", "crashed", ttl=0.2, if_absent=True)
writer.lock("python/lock", ttl=600).release()

# A holder learns of its loss from a guarded write, or from a renewal.
lock = client.lock("python/lock", ttl=600)
client.update({"unlock": {"key": lock.key, "holder": lock.holder}})
raised(LockLost, lock.put, "python/guarded", "", if_absent=True)
is_lost = threading.Event()
lock = client.lock("python/lock", ttl=6, on_lost=is_lost.set)
client.update({"unlock": {"key": lock.key, "holder": lock.holder}})
is_lost.wait()
raised(LockLost, lock.release)

# A holder that was paused for the time to live has lost its lease, without a word from the cluster.
lock = client.lock("python/lock", ttl=600)
with mock.patch("chinwag._lock.monotonic", lambda: time.monotonic() + 600):
    raised(LockLost, lock.check)
raised(LockLost, lock.__exit__, None)

# An import restores an export, with every kind of value and a collection that exceeds one answer.
small = [
    {"key": "python/x/bytes", "values": [{"bytes": "AP8="}], "ttl_ms": "3600000"},
    {"key": "python/x/counter", "values": [{"counter": str(-(2**65))}]},
    {"key": "python/x/list", "values": [{"list": [str(n) for n in range(120)]}]},
    {"key": "python/x/map", "values": [{"map": {"a": "1"}}]},
    {"key": "python/x/set", "values": [{"set": [f"{n:04}" for n in range(1001)]}]},
    {"key": "python/x/text", "values": [{"text": "é\n"}]},
]
client.update({"insert": {"key": "python/x/set", "element": "replaced"}})
assert client.import_lines(map(json.dumps, small)) == 6
assert [json.loads(line) for line in client.export_lines("python/x/")] == small
large = [str(n) * 900_000 for n in range(5)]
client.import_lines([json.dumps({"key": "python/y", "values": [{"list": large}]})])
lines = list(client.export_lines("python/y"))
assert [json.loads(line).get("continued") for line in lines] == [None, True, True, True, True]
assert client.import_lines(lines) == 1
assert [text for _, text in client.get_list("python/y")] == large

# The JSON of this value exceeds the limit of other requests.
escapes = {"key": "python/y", "values": [{"text": "\x01" * 400_000}]}
client.import_lines([json.dumps(escapes, indent=1)])
assert [json.loads(line) for line in client.export_lines("python/y")] == [escapes]
client.delete("python/y")

# A bad line has its number, and the import continues from there.
lines = [json.dumps({"key": f"python/z/{n}", "values": [{"text": "ok"}]}) for n in range(1, 7)]
lines[2] = lines[2].replace('"ok"', "7")
lines[4] = "{"
for start, bad, stored in [(1, 3, "12"), (4, 5, "124")]:
    error = raised(ImportFailed, client.import_lines, lines, start_line=start)
    assert error.line == bad, error
    assert "".join(key[-1] for key, _ in client.entries("python/z/")) == stored
assert client.import_lines(lines, start_line=6) == 1


class Scripted(BaseHTTPRequestHandler):
    """Responds with the next status, code and token of `script`. Before status 202, it interrupts the client."""

    protocol_version = "HTTP/1.1"

    def do_POST(self):
        if self.path.startswith("/v1/import"):
            list(iter(self.rfile.readline, b"0\r\n")), self.rfile.readline()
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        tokens.append(self.headers["Chinwag-Session"])
        status, code, token = script.pop(0)
        if status == 202:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
            requests_after_interruption.append(self.rfile.readline())
            return
        fields = {"id": code, "code": code, "message": "", "may_take_effect": False, "answer": {"items": []}}
        body = json.dumps(fields) if code else "<html>"
        self.wfile.write(f"HTTP/1.1 {status} X\r\nChinwag-Session: {token}\r\n".encode())
        self.wfile.write(f"Content-Length: {len(body)}\r\n\r\n{body}".encode())

    def do_GET(self):
        if self.path == "/v1/session":
            return self.do_POST()
        self.close_connection = True
        if self.path.startswith("/isolated/"):
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\nevent: isolated\ndata: {}\n\n")
            self.rfile.read()
            return
        problem = json.dumps({"status": 500, "code": "service_failed", "message": "", "may_take_effect": False})
        self.wfile.write(f"HTTP/1.1 200 OK\r\n\r\nevent: failed\ndata: {problem}\n\n".encode())


server = ThreadingHTTPServer(("127.0.0.1", 0), Scripted)
threading.Thread(target=server.serve_forever, daemon=True).start()
client = Client(f"http://127.0.0.1:{server.server_port}")

# All attempts have the same token, although the session advances.
tokens = []
script = [(200, "", "a"), (502, None, "b"), (409, "declined", "c")]
assert failure(client.delete, "k") == (409, "declined", True)
assert tokens == ["", "a", "a"] and "c" in client.session, tokens

# An expired token is replaced, but only while no attempt can be in effect.
tokens = []
script = [(200, "", "x"), (428, "token_expired", "y"), (200, "", "d"), (502, None, ""), (428, "token_expired", "e")]
assert failure(client.delete, "k") == (428, "token_expired", True)
assert tokens[3:] == ["d", "d"], tokens

# An import is not repeated.
script = [(200, "read", "f"), (502, None, "")]
error = raised(ImportFailed, client.import_lines, ["{}"])
assert (error.status, error.code, error.may_take_effect) == (502, "no_answer", True)
assert "when all replicas answer" in str(error), error

# A lost session is reported once.
script = [(410, "session_lost", "")]
assert failure(client.delete, "k") == (410, "session_lost", False) and client.session == ""

# A watch does not continue after a panic of the service.
assert failure(next, client.watch(key="k")) == (500, "service_failed", False)

# A watcher leaves an isolated server, although its connection stays open.
reports = []
watcher = Client([f"http://127.0.0.1:{server.server_port}/isolated", first])
watch = watcher.watch(key="k", on_isolated=reports.append)
assert [next(watch)["kind"] for _ in range(3)] == ["disconnected", "connected", "complete"]
assert reports == [True, False], reports

# The connection of an interrupted request is not used again.
signal.signal(signal.SIGINT, signal.default_int_handler)
requests_after_interruption = []
script = [(200, "", "d"), (202, None, ""), (200, "", "d"), (200, "second", "d")]
try:
    client.delete("k")
except KeyboardInterrupt:
    assert client.delete("k").id == "second"
assert not script and not any(requests_after_interruption)
print("the Python client: passed")
