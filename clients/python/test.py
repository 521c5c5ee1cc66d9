"""Tests the Python client with a running cluster of the store, whose URLs are the arguments."""

import json
import os
import signal
import socket
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from unittest import mock

from chinwag import Client, Error, ImportFailed, LockLost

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
changes = reader.watch(key="python/door")
assert next(changes)["answer"] == {"values": [{"text": "open"}]}
writer.put("python/door", "shut")
change = next(changes)
assert [update["op"]["put"]["value"] for update in change["updates"]] == ["shut"], change
writer.put("python/door", "ajar")
change = next(client.watch(key="python/door", since=change["position"]))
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
    seen = 0
    while seen < 15:
        seen += len(next(changes)["updates"])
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
    raise AssertionError(f"no {kind.__name__}")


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
raised(TypeError, client.put, "python/v/text", {"a": 1})
raised(TypeError, lambda: client.put("python/v/text", "B", if_version=None))

# Ordered updates have rising positions, and a fresh read needs a majority.
one = client.compare_and_set("python/v/text", "A", "B")
assert client.compare_and_set("python/v/text", "A", "C") is None
assert client.compare_and_set("python/v/text", "B", "C").position > one.position
with mock.patch.object(reader, "_exchange", wraps=reader._exchange) as exchange:
    assert reader.get("python/v/text", fresh=True) == ["C"]
assert exchange.call_args.args[4]["Chinwag-Fresh"] == "true"

# A batch is applied whole or not at all.
both = [{"put": {"key": "python/v/one", "value": "1"}}, {"add": {"key": "python/v/two", "amount": 2}}]
assert failure(client.batch, both, conditions=[{"present": "python/v/none"}]) == DECLINED
assert client.batch(both).position is None
assert [client.get("python/v/one"), client.get("python/v/two")] == [["1"], [2]]

# One watch follows several keys, and another gets only the updates, also the expiry of a key.
several = client.watch(keys=["python/v/one", "python/v/two"])
assert [item["key"] for item in next(several)["answer"]["items"]] == ["python/v/one", "python/v/two"]
changes = client.watch(changes="python/v/")
assert next(changes)["answer"] == {"keys": []}
client.put("python/v/brief", "here", ttl=0.001)
until(lambda: any("python/v/brief" in u["op"].get("tick", {}).get("expired", []) for u in next(changes)["updates"]))
assert client.get("python/v/brief") == []
client.delete_prefix("python/v/")
until(lambda: next(several)["answer"] == {"items": []})
assert list(client.scan("python/v/")) == []

# An update leaves the value that its session has not seen, unless it replaces all.
unaware = Client(first, session=client.session)
client.put("python/shared", "theirs")
until(lambda: all(replica.has_session for replica in client.replicas()))
Client(first, session=unaware.session).delete("python/shared")
assert Client(first).get("python/shared") == ["theirs"]
unaware.delete("python/shared", replace_all=True)
assert unaware.get("python/shared") == []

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
with client.lock("python/lock", ttl=600):
    assert failure(writer.lock, "python/lock", wait=0) == (0, "lock_held", False)

# The lock of a crashed holder expires.
client.put("python/lock", "crashed", ttl=0.2, if_absent=True)
writer.lock("python/lock", ttl=600).release()

# The holder renews its lease, and reports a declined renewal. On a slow machine, the lease can run out before.
for ttl in (1.5, 15, 150):
    is_lost = threading.Event()
    lock = client.lock(f"python/lock/{ttl}", ttl=ttl, on_lost=is_lost.set)
    acquired = client.read([lock.key])
    until(lambda: lock.lost or client.read([lock.key]) != acquired)
    if not lock.lost:
        break
assert not lock.lost and client.compare_and_set(lock.key, lock.holder, "thief")
is_lost.wait()
raised(LockLost, lock.release)
assert client.get(lock.key) == ["thief"]

# A holder that was paused for the time to live has lost its lease, without a word from the cluster.
lock = client.lock("python/lock", ttl=600)
with mock.patch("chinwag._lock.time", monotonic=lambda: time.monotonic() + 600):
    raised(LockLost, lock.check)
raised(LockLost, lock.__exit__, None)

# After an acquisition with an unknown outcome, the client does not wait for its own lease.
real_change = client._change


def lose_reply(*arguments, **options):
    del client._change
    real_change(*arguments, **options)
    raise Error(504, "outcome_unknown", "", True)


client._change = lose_reply
client.lock("python/lock", ttl=3600).release()

# A lease counts from the sending of its request, however late the reply is.
delays = []


def reply_late(*arguments, **options):
    del client._change
    delays.append(100)
    return real_change(*arguments, **options)


client._change = reply_late
with mock.patch("chinwag._lock.time", monotonic=lambda: time.monotonic() + sum(delays)):
    lock = client.lock("python/late", ttl=3600)
    delays.append(3500)
    raised(LockLost, lock.release)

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
progress = []
assert client.import_lines(map(json.dumps, small), progress=progress.append) == 6 and progress[-1] == 6
assert [json.loads(line) for line in client.export_lines("python/x/", progress=progress.append)] == small
assert progress[-6:] == [1, 2, 3, 4, 5, 6]
large = [str(n) * 900_000 for n in range(5)]
client.import_lines([json.dumps({"key": "python/y", "values": [{"list": large}]})])
lines = list(client.export_lines("python/y"))
assert [json.loads(line).get("continued") for line in lines] == [None, True, True, True, True]
assert client.import_lines(lines) == 1
assert [text for page in client.elements("python/y") for _, text in page] == large
error = raised(ImportFailed, client.import_lines, [*lines, '{"continued": true}'], start_line=5)
assert (error.line, error.resume_line) == (6, 1), error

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
    assert (error.line, error.resume_line) == (bad, bad), error
    assert "".join(key[-1] for key, _ in client.entries("python/z/")) == stored
assert client.import_lines(lines, start_line=6) == 1


class Scripted(BaseHTTPRequestHandler):
    """Responds with the next status, code and token of `script`. Before status 202, it interrupts the client."""

    protocol_version = "HTTP/1.1"

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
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
        self.close_connection = True
        if self.path.startswith("/isolated/"):
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\nevent: isolated\ndata: {}\n\n")
            self.rfile.read()
            return
        problem = json.dumps({"status": 500, "code": "service_failed", "message": ""})
        self.wfile.write(f"HTTP/1.1 200 OK\r\n\r\nevent: failed\ndata: {problem}\n\n".encode())


server = ThreadingHTTPServer(("127.0.0.1", 0), Scripted)
threading.Thread(target=server.serve_forever, daemon=True).start()
client = Client(f"http://127.0.0.1:{server.server_port}")

# All attempts have the same token, although the session advances.
tokens = []
script = [(428, "session_required", "a"), (502, None, "b"), (409, "declined", "c")]
assert failure(client.delete, "k") == (409, "declined", True)
assert tokens == ["", "a", "a"] and "c" in client.session, tokens

# An expired token is replaced, but only while no attempt can be in effect.
tokens = []
script = [(428, "token_expired", "d"), (502, None, ""), (428, "token_expired", "e")]
assert failure(client.delete, "k") == (428, "token_expired", True)
assert tokens[1:] == ["d", "d"], tokens

# An import is repeated only while it has had no effect.
script = [(200, "read", "f"), (503, "overloaded", ""), (502, None, ""), (400, "repeated", "")]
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
with mock.patch("chinwag._SILENCE", 3600):
    assert next(watcher.watch(key="k", on_isolated=reports.append))["kind"] == "started"
assert reports[:2] == [True, False], reports

# The connection of an interrupted request is not used again.
signal.signal(signal.SIGINT, signal.default_int_handler)
requests_after_interruption = []
script = [(202, None, ""), (200, "second", "d")]
try:
    client.delete("k")
except KeyboardInterrupt:
    assert client.delete("k").id == "second"
assert not script and not any(requests_after_interruption)
print("the Python client: passed")
