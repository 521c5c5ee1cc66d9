"""The group with many watchers. They are plain connections, so only the time of the servers counts."""

import contextlib
import selectors
import socket

from benchmarks.calls.callers import call
from benchmarks.calls.stage import Stage, cost_of, text
from benchmarks.servers import Failure

TIMEOUT_S = 60


class Watchers:
    """Connections that each send one request, and then only read."""

    def __init__(self, port: int, requests: list[str], confirmation: str) -> None:
        self._selector = selectors.DefaultSelector()
        for request in requests:
            connection = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
            self._selector.register(connection, selectors.EVENT_READ, connection)
            connection.sendall(request.encode())
            self.wait_for(confirmation, 1)

    def wait_for(self, word: str, watchers: int) -> None:
        while watchers > 0:
            events = self._selector.select(TIMEOUT_S)
            if not events:
                raise Failure(f"{watchers} watchers did not receive `{word}`")
            watchers -= sum(word.encode() in key.data.recv(1 << 16) for key, _ in events)

    def close(self) -> None:
        for key in self._selector.get_map().values():
            key.data.close()
        self._selector.close()


def watches(stage: Stage) -> None:
    """a put beside this many watchers, and Valkey's SET and PUBLISH beside as many subscribers"""
    size = stage.size
    compare(stage, "of the key", ["key=w/0"] * size, ["w/0"] * size)
    compare(stage, "of its prefix", ["prefix=w/"] * size, ["w/0"] * size)
    keys = [f"w/{n}" for n in range(size)]
    compare(stage, "of other keys", [f"key={key}" for key in keys], keys)


def compare(stage: Stage, kind: str, selections: list[str], channels: list[str]) -> None:
    requests = [f"GET /v1/watch?{selection} HTTP/1.1\r\nHost: localhost\r\n\r\n" for selection in selections]
    ours = Watchers(stage.ours.api, requests, "data:")
    theirs = Watchers(stage.peer.port, [f"SUBSCRIBE {channel}\r\n" for channel in channels], "subscribe")
    woken = channels.count("w/0")
    count = stage.calls if woken == 1 else max(1, stage.calls // 10)

    def put() -> None:
        for _ in range(count):
            value = text(20)
            stage.clients["Python"].run(stage.ours, [call("put", "w/0", value)])
            ours.wait_for(value, woken)

    def publish() -> None:
        for _ in range(count):
            value = text(20)
            stage.send([call("pipeline", ["SET", "w/0", value], ["PUBLISH", "w/0", value])])
            theirs.wait_for(value, woken)

    with contextlib.closing(ours), contextlib.closing(theirs):
        stage.wait_until_idle()
        for _ in stage.rounds:
            costs = cost_of(stage.ours, put), cost_of(stage.peer, publish)
            stage.record(f"put with watchers {kind}", "HTTP", *costs, count)
        if woken < len(channels):
            stage.compare_idle("idle with watchers")
