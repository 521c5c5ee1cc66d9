"""Tests the Python client with a running cluster of the store, whose URLs are the arguments."""

import socket
import sys
import threading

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

key = "python/long/" + "k" * 70_000
client.update({"put": {"key": key, "value": "é" * 400_000}})
assert list(client.entries("python/long/")) == [(key, ["é" * 400_000])]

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

try:
    client.update({"fly": 1})
except Error as error:
    assert (error.status, error.code, error.may_take_effect) == (400, "invalid_request", False)
else:
    raise AssertionError("the server took an unknown operation")
print("the Python client: passed")
