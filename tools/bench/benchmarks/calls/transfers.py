"""The groups that move all data of a server: to a file, from a file, or to another member."""

import json
import random
import shutil
from collections.abc import Callable

from benchmarks.calls.callers import AnyServer, run_program
from benchmarks.calls.stage import Cost, Stage, cost_of, cost_of_command, cost_of_dump, text
from benchmarks.servers import Chinwag, Valkey

HOUR_S = 3600
# Frequent questions would cost a starting server a part of the measured time.
POLL_S = 0.05


def limits(stage: Stage) -> None:
    """this many counters of rate limits. Each has three expiring additions, and in Valkey one number"""
    keys = [f"limit/{n}" for n in range(stage.size)]
    lines, commands = stage.bench.directory / "lines", stage.bench.directory / "commands"
    for _ in range(3):
        stage.write({"add": {"key": key, "amount": 1, "ttl_ms": 1000 * HOUR_S}} for key in keys)
    commands.write_text("".join(f"SET {key} 3 EX {HOUR_S}\r\n" for key in keys))

    for _ in stage.rounds:
        exported = cost_of_command(stage.ours, "export", stdout=lines)
        ours = cost_of_command(stage.ours, "import", lines)
        theirs = cost_of_command(stage.peer, "--pipe", stdin=commands)
        stage.record("expiring counters: import, each key", "command", ours, theirs, stage.size)
        stage.record(
            "expiring counters: export, each key", "command", exported, cost_of_dump(stage), stage.size
        )


def copies(stage: Stage) -> None:
    """import, export, backup, start, join and restore with this many keys"""
    values = {f"user/{n:08}": text() for n in random.sample(range(stage.size), stage.size)}
    lines, commands = stage.bench.directory / "lines", stage.bench.directory / "commands"
    with open(lines, "w") as ours, open(commands, "w", newline="\r\n") as theirs:
        for key, value in values.items():
            print(json.dumps({"key": key, "values": [{"text": value}]}), file=ours)
            print("*3", "$3", "SET", f"${len(key)}", key, f"${len(value)}", value, sep="\n", file=theirs)

    for number in stage.rounds:
        if number:
            stage.stop()
            stage.start(stage.size)
        imports = (
            cost_of_command(stage.ours, "import", lines),
            cost_of_command(stage.peer, "--pipe", stdin=commands),
        )
        stage.record("import, each key", "command", *imports, stage.size)
        copy_once(stage)


def absence(stage: Stage) -> None:
    """the return of a member that has missed this many puts of 50 keys"""

    def write() -> None:
        for server in stage.ours, stage.peer:
            server.load("put", keys=50, count=stage.size, clients=50)

    compare_return(stage, "catch-up after single puts, each", write)


def long_absence(stage: Stage) -> None:
    """the return of a member that has missed batches with this many new keys"""
    compare_return(
        stage,
        "catch-up after batches, each key",
        lambda: stage.fill_beside_etcd(text(16) for _ in range(stage.size)),
    )


def copy_once(stage: Stage) -> None:
    ours, peer, size, backup = stage.ours, stage.peer, stage.size, stage.bench.backup
    dump = cost_of_dump(stage)
    stage.record("export, each key", "command", cost_of_command(ours, "export"), dump, size)
    stage.record("backup, each key", "command", cost_of_command(ours, "backup", backup), dump, size)

    loading = cost_of_restart(peer)
    stage.record("start after a crash, each key", "", cost_of_restart(ours), loading, size)

    assert isinstance(peer, Valkey)
    joining = cost_of(ours, lambda: join(ours), settles=True)
    following = cost_of(peer, lambda: peer.add_replica(POLL_S), settles=True)
    stage.record("join of a second member, each key", "", joining, following, size)

    for member in ours, *ours.others:
        member.kill()
    shutil.rmtree(ours.data)
    restore_s = run_program(stage.bench.chinwag, "restore", backup, "--config", ours.address)
    stage.record(
        "restore and start, each key", "", Cost(restore_s + cost_of_restart(ours).servers), loading, size
    )
    backup.unlink()


def cost_of_restart(server: AnyServer) -> Cost:
    server.kill()
    return cost_of(server, lambda: start(server))


def start(server: AnyServer, *more: object) -> None:
    server.start(*more)
    server.wait_until(server.is_ready, POLL_S)


def join(first: Chinwag) -> None:
    new = Chinwag(first.bench, f"{first.data.name}-second")
    first.others = [new]
    new.join(first)
    new.wait_until(new.is_ready, POLL_S)


def compare_return(stage: Stage, name: str, write: Callable[[], None]) -> None:
    for _ in stage.rounds:
        for server in stage.ours, stage.peer:
            server.others[-1].kill()
        write()
        # A member that has this key has everything.
        last = f"last/{text(16)}"
        stage.fill_beside_etcd([last])
        stage.record(name, "", cost_of_return(stage.ours, last), cost_of_return(stage.peer, last), stage.size)


def cost_of_return(server: AnyServer, last: str) -> Cost:
    def catch_up() -> None:
        absent = server.others[-1]
        start(absent)
        absent.wait_until(lambda: absent.has_key(last), POLL_S)

    return cost_of(server, catch_up, settles=True)
