"""The groups of calls on whole keys. `elements.py` has those on collections."""

import random

from benchmarks import tools
from benchmarks.calls import etcd
from benchmarks.calls.callers import call, query, run_program, update, words
from benchmarks.calls.stage import Cost, Forms, Stage, batched, cost_of, cost_of_command, cost_of_steps, text
from benchmarks.servers import Valkey

OCTETS = {"Content-Type": "application/octet-stream"}
EXPIRY_MS = 500


def start(stage: Stage) -> None:
    """an idle server, and the start of a program that imports the client"""
    stage.compare_idle("one idle member")

    python, node = [tools.PYTHON, "-c"], ["node", "--input-type=module", "-e"]
    for _ in stage.rounds:
        ours, theirs = (Cost(0, run_program(*python, f"import {name}")) for name in ["chinwag", "redis"])
        stage.record("start and import", "Python", ours, theirs)
        ours, theirs = (Cost(0, run_program(*node, f"import '{name}'")) for name in ["chinwag", "ioredis"])
        stage.record("start and import", "JavaScript", ours, theirs)


def values(stage: Stage) -> None:
    """texts and bytes of this length"""
    size = stage.size
    count = max(1, min(stage.calls, stage.calls * 100_000 // size))
    letters, data, file = text(size), random.randbytes(size), stage.bench.directory / "value"
    file.write_bytes(data)
    # The load generator chooses its own keys, so it has only one here.
    rust_put, rust_get = call("put", keys=1, bytes=size), call("get", keys=1)

    def put_text(n: int) -> Forms:
        key = f"text{n % count}"
        http = call("PUT", f"/v1/kv/{key}", letters)
        return Forms(
            call("put", key, letters), call("SET", key, letters), http, rust=rust_put, rust_peer=rust_put
        )

    def get_text(n: int) -> Forms:
        key = f"text{n % count}"
        http, command = call("GET", f"/v1/kv/{key}"), call("query", "get", key)
        return Forms(call("get", key), call("GET", key), http, command, rust_get, rust_get)

    def put_bytes(n: int) -> Forms:
        key = f"bytes{n % count}"
        return Forms(
            call("put", key, data), call("SET", key, data), call("PUT", f"/v1/kv/{key}", data, **OCTETS)
        )

    def get_bytes(n: int) -> Forms:
        key = f"bytes{n % count}"
        http, command = call("GET", f"/v1/kv/{key}?raw=true"), words(f"query get {key} --raw")
        return Forms(call("get", key), call("GET", key, binary=True), http, command)

    def put_file(_: int) -> Forms:
        return Forms(
            command=call("update", "put-file", "file", file), peer=call("-x", "SET", "file", stdin=file)
        )

    stage.compare("text: put", put_text, count=count, settles=True)
    stage.compare("text: get", get_text, count=4 * count)
    stage.compare("bytes: put", put_bytes, count=count, settles=True)
    stage.compare("bytes: put", put_file, count=count, settles=True)
    stage.compare("bytes: get", get_bytes, count=4 * count)


def counters(stage: Stage) -> None:
    """a counter that has had this many additions"""
    stage.clients["JavaScript"].run(stage.ours, [call("add", "n", 1)] * stage.size, 50)
    stage.ours.load("add", keys=1, count=stage.size, **stage.ours.FILL)
    stage.wait_until_idle()

    http, command = update(add={"key": "n", "amount": 1}), words("update add n 1")
    add = Forms(call("add", "n", 1), words("INCR n"), http, command, call("add", keys=1))
    read = Forms(
        call("get_counter", "n"), words("GET n"), query(get="n"), words("query get n"), call("get", keys=1)
    )
    expiring = Forms(call("add", "n", 1, ttl=600), call("pipeline", ["INCR", "n"], ["EXPIRE", "n", 600]))

    stage.compare("counter: add", add)
    stage.compare("counter: read", read, count=stage.reads)
    stage.compare(
        "counter: 64 additions at once, each", add, count=320, callers=64, interfaces=["JavaScript"]
    )
    stage.compare("counter: add with expiry", expiring)


def batches(stage: Stage) -> None:
    """batches and reads of this many keys or elements"""
    size, value, count = stage.size, text(), max(1, stage.calls // 10)

    def names(n: int) -> list[str]:
        return [f"batch/{n}/{index}" for index in range(size)]

    def put(n: int) -> Forms:
        changes = [{"put": {"key": key, "value": value}} for key in names(n)]
        return Forms(
            call("batch", changes), call("MSET", *(word for key in names(n) for word in (key, value)))
        )

    def read(n: int) -> Forms:
        return Forms(call("read", names(n)), call("MGET", *names(n)))

    def insert(n: int) -> Forms:
        changes = [{"insert": {"key": "set", "element": name}} for name in names(n)]
        return Forms(call("batch", changes), call("SADD", "set", *names(n)))

    def push(n: int) -> Forms:
        changes = [{"push": {"key": "list", "value": name}} for name in names(n)]
        return Forms(call("batch", changes), call("RPUSH", "list", *names(n)))

    stage.compare("batch of puts, each key", put, count=count, each=size, settles=True)
    stage.compare("read of several keys, each key", read, count=count, each=size)
    stage.compare("batch of inserts, each element", insert, count=count, each=size, settles=True)
    stage.compare("batch of pushes, each element", push, count=count, each=size, settles=True)


def bursts(stage: Stage, prefix: str = "") -> None:
    """this many calls at once, which ioredis sends through one connection without waiting"""
    size = stage.size

    def put(n: int) -> Forms:
        return Forms(call("put", f"k{n}", "x"), words(f"SET k{n} x"))

    def get(n: int) -> Forms:
        return Forms(call("get", f"k{n}"), words(f"GET k{n}"))

    stage.compare(
        f"{prefix}puts at once, each", put, count=size, callers=size, interfaces=["JavaScript"], settles=True
    )
    stage.compare(f"{prefix}gets at once, each", get, count=size, callers=size, interfaces=["JavaScript"])


def deployed(stage: Stage) -> None:
    """the main calls with TLS, an access token and three members, and bursts of this many"""
    for name, length, count in (
        ("100 bytes", 100, stage.calls),
        ("a megabyte", 10**6, max(1, stage.calls // 10)),
    ):
        value = text(length)
        put = Forms(call("put", "text", value), call("SET", "text", value))
        get = Forms(call("get", "text"), words("GET text"))
        stage.compare(f"deployed: put {name}", put, count=count, settles=True)
        stage.compare(f"deployed: get {name}", get, count=4 * count)

    bursts(stage, "deployed: ")


def prefixes(stage: Stage) -> None:
    """a prefix with this many keys"""
    size, keys = stage.size, [f"p/{n:08}" for n in range(stage.size)]
    stage.fill_beside_etcd(keys)

    first = Forms(call("scan", "p/", limit=20), etcd.scan("p/", 20), call("GET", "/v1/kv?prefix=p/&limit=20"))
    http = call("GET", "/v1/kv?prefix=p/&limit=20&backward=true")
    last = Forms(call("scan", "p/", limit=20, backward=True), etcd.scan("p/", 20, backward=True), http)
    # etcd visits the whole prefix for each page.
    few = max(1, stage.calls // 10)
    stage.compare("prefix: first 20", first, count=few)
    stage.compare("prefix: last 20", last, count=1)

    for name, forms, interfaces in [
        ("scan", Forms(call("scan", "p/"), etcd.scan("p/")), ["Python", "JavaScript"]),
        ("count", Forms(call("keys", "p/"), etcd.scan("p/", count_only=True)), ["Python"]),
        ("start of a watch", Forms(call("copy_prefix", "p/"), etcd.scan("p/")), ["Python", "JavaScript"]),
    ]:
        stage.compare(f"prefix: {name}, each key", forms, count=1, each=size, interfaces=interfaces)

    for _ in stage.rounds:
        ours = cost_of_command(stage.ours, "query", "entries", "p/")
        theirs = cost_of_command(stage.peer, "get", "--prefix", "p/")
        stage.record("prefix: scan, each key", "command", ours, theirs, size)

    for number in stage.rounds:
        if number:
            stage.fill_beside_etcd(keys)
        ours = cost_of_steps(stage.ours, stage.clients["HTTP"], [update(delete_prefix="p/")], settles=True)
        theirs = cost_of(stage.peer, lambda: stage.send([etcd.delete_prefix("p/")]), settles=True)
        stage.record("prefix: delete, each key", "HTTP", ours, theirs, size)


def expiry(stage: Stage) -> None:
    """this many keys that expire"""
    keys, value = [f"e/{n:08}" for n in random.sample(range(stage.size), stage.size)], text()
    valkey = stage.peer
    assert isinstance(valkey, Valkey)
    script = f"for _, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1], 'PX', {EXPIRY_MS}) end"

    def expire_ours() -> None:
        stage.write({"write": {"key": key, "value": {"text": value}, "ttl_ms": EXPIRY_MS}} for key in keys)
        stage.ours.wait_until(lambda: not stage.ours.has_key(keys[-1]), pause_s=0.2)

    def expire_theirs() -> None:
        stage.send(call("EVAL", script, len(some), *some, value) for some in batched(keys))
        stage.peer.wait_until(lambda: valkey.ask("DBSIZE") == b":0\r\n", pause_s=0.2)

    for _ in stage.rounds:
        ours = cost_of(stage.ours, expire_ours, settles=True)
        theirs = cost_of(stage.peer, expire_theirs, settles=True)
        stage.record("write and expire, each key", "HTTP", ours, theirs, stage.size)

    stage.compare_idle("idle after the expiry")
    listing = Forms(call("scan", "e/"), words("SCAN 0 MATCH e/*"))
    stage.compare("list the expired prefix", listing, interfaces=["Python"])
