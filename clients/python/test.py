"""Tests the Python client with a running cluster of the store, whose URLs are the arguments."""

import json
import os
import signal
import socket
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from chinwag import Client, Error

first, second, third = sys.argv[1:]

with Client(first) as writer:
    identifier = writer.put("python/door", "open")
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


def failure(request, *arguments):
    try:
        request(*arguments)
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


class Scripted(BaseHTTPRequestHandler):
    """Responds with the next status, code and token of `script`. Before status 202, it interrupts the client."""

    protocol_version = "HTTP/1.1"

    def do_DELETE(self):
        tokens.append(self.headers["Chinwag-Session"])
        status, code, token = script.pop(0)
        if status == 202:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
            requests_after_interruption.append(self.rfile.readline())
            return
        body = json.dumps({"id": code, "code": code, "message": "", "may_take_effect": False}) if code else "<html>"
        self.wfile.write(f"HTTP/1.1 {status} X\r\nChinwag-Session: {token}\r\n".encode())
        self.wfile.write(f"Content-Length: {len(body)}\r\n\r\n{body}".encode())

    def do_GET(self):
        self.close_connection = True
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

# A lost session is reported once.
script = [(410, "session_lost", "")]
assert failure(client.delete, "k") == (410, "session_lost", False) and client.session == ""

# A watch does not continue after a panic of the service.
assert failure(next, client.watch(key="k")) == (500, "service_failed", False)

# The connection of an interrupted request is not used again.
signal.signal(signal.SIGINT, signal.default_int_handler)
requests_after_interruption = []
script = [(202, None, ""), (200, "second", "d")]
try:
    client.delete("k")
except KeyboardInterrupt:
    assert client.delete("k") == "second"
assert not script and not any(requests_after_interruption)
print("the Python client: passed")
