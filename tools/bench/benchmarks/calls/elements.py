"""The groups of calls on sets, maps and lists. `keys.py` has those on whole keys."""

import random

from benchmarks.calls.callers import Step, call, query, update, words
from benchmarks.calls.stage import (
    Forms,
    Stage,
    batched,
    cost_of,
    cost_of_command,
    cost_of_dump,
    cost_of_steps,
    text,
)

PAGE = 20


def elements(stage: Stage) -> None:
    """calls on a part of a set, a map and a list with this many elements"""
    names = fill(stage)

    def contains(_: int) -> Forms:
        name = random.choice(names)
        http, command = query(element={"key": "set", "name": name}), words(f"query element set {name}")
        return Forms(call("contains", "set", name), words(f"SISMEMBER set {name}"), http, command)

    def get_field(_: int) -> Forms:
        name = random.choice(names)
        http, command = query(element={"key": "map", "name": name}), words(f"query element map {name}")
        return Forms(call("get_field", "map", name), words(f"HGET map {name}"), http, command)

    def insert(n: int) -> Forms:
        http, command = update(insert={"key": "set", "element": f"e{n}"}), words(f"update insert set e{n}")
        return Forms(
            call("insert", "set", f"e{n}"), words(f"SADD set e{n}"), http, command, rust("insert", n)
        )

    def remove(n: int) -> Forms:
        http, command = update(remove={"key": "set", "element": f"e{n}"}), words(f"update remove set e{n}")
        return Forms(call("remove", "set", f"e{n}"), words(f"SREM set e{n}"), http, command)

    def set_field(n: int) -> Forms:
        library, command = call("set_field", "map", f"f{n}", "x"), words(f"update set map f{n} x")
        http = update(set_field={"key": "map", "field": f"f{n}", "value": "x"})
        return Forms(library, words(f"HSET map f{n} x"), http, command, rust("set-field", n))

    def delete_field(n: int) -> Forms:
        http, command = update(delete_field={"key": "map", "field": f"f{n}"}), words(f"update unset map f{n}")
        return Forms(call("delete_field", "map", f"f{n}"), words(f"HDEL map f{n}"), http, command)

    def push(n: int) -> Forms:
        http, command = update(push={"key": "list", "value": "x"}), words("update push list x")
        return Forms(call("push", "list", "x"), words("RPUSH list x"), http, command, rust("push", n))

    length = Forms(call("length", "set"), words("SCARD set"), query(length="set"), words("query length set"))
    pop = Forms(call("pop_from_list", "list"), words("LPOP list"))

    stage.compare("set: test one", contains, count=stage.reads)
    stage.compare("set: length", length, count=stage.reads)
    stage.compare("map: read one", get_field, count=stage.reads)
    stage.compare(
        "list: first 20", page("list", f"LRANGE list 0 {PAGE - 1}", backward=False), count=stage.reads
    )
    stage.compare("list: last 20", page("list", f"LRANGE list -{PAGE} -1", backward=True), count=stage.reads)
    # Valkey's sets and hashes have no order, so any page of them has to do.
    stage.compare("set: last 20", page("set", f"SSCAN set 0 COUNT {PAGE}", backward=True), count=stage.reads)
    stage.compare("map: last 20", page("map", f"HSCAN map 0 COUNT {PAGE}", backward=True), count=stage.reads)
    stage.compare(
        "set: page of 100", lambda n: Forms(rust=rust("page", n), peer=words("SSCAN set 0 COUNT 100"))
    )
    stage.compare("set: insert one", insert)
    stage.compare("set: remove one", remove)
    stage.compare("map: write one", set_field)
    stage.compare("map: delete one", delete_field)
    stage.compare("list: push", push)
    stage.compare("list: pop the first", pop, interfaces=["Python", "JavaScript"])

    # Valkey has no such watch. Its reader is spared the notification, and only reads the end again.
    values = [text(PAGE) for _ in range(stage.calls)]
    theirs = [
        one for value in values for one in words(f"RPUSH list {value}") + words(f"LRANGE list -{PAGE} -1")
    ]
    watch = Forms(call("push_and_watch", "list", values), theirs)
    stage.compare("list: push, and watch the last 20", watch, count=1, each=len(values))


def collections(stage: Stage) -> None:
    """calls on the whole of a set, a map and a list with this many elements"""
    size, names = stage.size, fill(stage)

    def read_all(key: str, peer: str) -> None:
        forms = Forms(call(f"get_{key}", key), words(peer), command=words(f"query elements {key}"))
        stage.compare(f"{key}: read all, each element", forms, count=1, each=size)

    read_all("set", "SMEMBERS set")
    read_all("map", "HGETALL map")
    read_all("list", "LRANGE list 0 -1")

    for number in stage.rounds:
        if number:
            stage.write({"insert": {"key": "set", "element": name}} for name in names)
            stage.send([call("SADD", "set", *names)])
            stage.wait_until_idle()
        ours = cost_of_steps(stage.ours, stage.clients["HTTP"], [update(delete="set")], settles=True)
        theirs = cost_of(stage.peer, lambda: stage.send([words("DEL set")]), settles=True)
        stage.record("set: delete all, each element", "HTTP", ours, theirs, size)


def records(stage: Stage) -> None:
    """this many maps with three fields, such as the profiles of users"""
    keys = [f"user/{text(16)}" for _ in range(stage.size)]
    fields = {name: text(20) for name in ["name", "city", "mail"]}
    stage.write(
        {"set_field": {"key": key, "field": name, "value": fields[name]}} for key in keys for name in fields
    )
    flat = [word for pair in fields.items() for word in pair]
    stage.send(call("pipeline", *(["HSET", key, *flat] for key in some)) for some in batched(keys))
    stage.wait_until_idle()
    several = min(100, stage.size)

    def read_one(_: int) -> Forms:
        key = random.choice(keys)
        return Forms(call("get_map", key), call("HGETALL", key))

    def read_several(_: int) -> Forms:
        chosen = random.sample(keys, several)
        return Forms(call("read", chosen), call("pipeline", *(["HGETALL", key] for key in chosen)))

    stage.compare("small maps: read one", read_one, count=stage.reads)
    stage.compare("small maps: read 100, each", read_several, count=max(1, stage.calls // 5), each=several)
    for _ in stage.rounds:
        ours, theirs = cost_of_command(stage.ours, "export"), cost_of_dump(stage)
        stage.record("small maps: export, each", "command", ours, theirs, stage.size)


def queues(stage: Stage) -> None:
    """queues in a list, a set and a prefix, through which this many jobs have passed"""
    value = text()
    for numbers in batched(range(stage.size)):
        names, keys = [text(16) for _ in numbers], [f"jobs/{n:09}" for n in numbers]
        stage.write({"push": {"key": "list", "value": value}} for _ in numbers)
        stage.write({"insert": {"key": "set", "element": name}} for name in names)
        stage.write({"put": {"key": key, "value": value}} for key in keys)
        stage.clients["Python"].run(stage.ours, [call("pull_all", "list")])
        stage.write({"remove": {"key": "set", "element": name}} for name in names)
        stage.write({"delete": key} for key in keys)
    stage.wait_until_idle()
    in_valkey = call("RPUSH", "list", value) + words("LPOP list")

    def in_list(_: int) -> Forms:
        return Forms(call("push", "list", value) + call("pop_from_list", "list"), in_valkey)

    def in_set(_: int) -> Forms:
        name = text(16)
        ours = call("insert", "set", name) + call("pop_from_set", "set")
        return Forms(ours, call("SADD", "set", name) + words("SPOP set"))

    def in_prefix(n: int) -> Forms:
        return Forms(
            call("put", f"jobs/{stage.size + n:09}", value) + call("pop_from_prefix", "jobs/"), in_valkey
        )

    stage.compare("queue in a list: one job", in_list, interfaces=["Python"])
    stage.compare("queue in a set: one job", in_set, interfaces=["Python"])
    stage.compare("queue in a prefix: one job", in_prefix, interfaces=["Python"])


def fill(stage: Stage) -> list[str]:
    """Makes the keys `set`, `map` and `list`, which are also those of the load generator."""
    names = [f"member-{n:08}" for n in range(stage.size)]
    stage.write({"insert": {"key": "set", "element": name}} for name in names)
    stage.write({"set_field": {"key": "map", "field": name, "value": name}} for name in names)
    stage.write({"push": {"key": "list", "value": name}} for name in names)

    pairs = [word for name in names for word in (name, name)]
    stage.send([call("SADD", "set", *names), call("HSET", "map", *pairs), call("RPUSH", "list", *names)])
    stage.wait_until_idle()
    return names


def page(key: str, peer: str, *, backward: bool) -> Forms:
    return Forms(
        call("elements", key, limit=PAGE, backward=backward),
        words(peer),
        call("GET", f"/v1/elements/{key}?limit={PAGE}" + "&backward=true" * backward),
        words(f"query elements {key} --limit {PAGE}" + " --backward" * backward),
    )


def rust(work: str, n: int) -> Step:
    return call(work, first=n)
