"""Takes the samples of a group at one size. `part.py` turns them into the table."""

import dataclasses
import itertools
import secrets
import shutil
import time
import types
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple, TypeVar

from benchmarks import tools
from benchmarks.calls import etcd
from benchmarks.calls.callers import (
    Absent,
    AnyServer,
    Caller,
    Command,
    Http,
    Load,
    Script,
    Step,
    call,
    update,
)
from benchmarks.servers import Bench, Chinwag, Etcd, Valkey

T = TypeVar("T")

INTERFACES = ["Python", "asyncio", "JavaScript", "HTTP", "command", "Rust"]
BATCH_CHANGES_MAX = 1000

# A command starts a process for each call. The load generator starts one for all, which should not dominate.
COUNT_FACTORS = {"command": 0.05, "Rust": 4}
# The servers count as idle after this time with little work.
QUIET_S = 0.04
SINGLE_WARM_UPS_MAX = 5000


class Cost(NamedTuple):
    """Processor time in seconds."""

    servers: float
    client: float = 0

    def divided_by(self, operations: float) -> "Cost":
        return Cost(self.servers / operations, self.client / operations)


class Label(NamedTuple):
    """The identity of a row."""

    name: str
    interface: str
    size: int


@dataclasses.dataclass
class Samples:
    """The costs of one operation in each round. A call that is absent has none."""

    peer: str
    # False if the peer has no client like ours, so that only the servers can be compared.
    compares_clients: bool
    ours: list[Cost] = dataclasses.field(default_factory=list)
    theirs: list[Cost] = dataclasses.field(default_factory=list)


class Forms(NamedTuple):
    """One operation in each interface that has it, and at the peer."""

    library: Step = []
    peer: Step = []
    http: Step = []
    command: Step = []
    rust: Step = []
    # The load generator has few works for the peers. Without one, `peer` is sent from Python.
    rust_peer: Step = []

    def of(self, interface: str) -> Step:
        return {"HTTP": self.http, "command": self.command, "Rust": self.rust}.get(interface, self.library)

    def of_peer(self, interface: str) -> Step:
        return self.rust_peer if interface == "Rust" and self.rust_peer else self.peer


class Stage:
    """The clients, the servers of the current group, and the samples so far."""

    def __init__(self, bench: Bench, options: types.SimpleNamespace) -> None:
        self.bench = bench
        self.rounds = range(options.rounds)
        self.calls: int = options.calls
        # Small reads take so little time that their samples need more of them.
        self.reads = 4 * self.calls
        self.idle_s: float = options.sample_ms / 2000
        self.samples: dict[Label, Samples] = {}
        self._names = (f"cluster{number}-" for number in itertools.count())

        redis = "redis-hiredis" if options.hiredis else "redis"
        self.clients: dict[str, Caller] = {
            "Python": Script(bench, tools.PYTHON_CALLS, "chinwag"),
            "asyncio": Script(bench, tools.PYTHON_CALLS, "chinwag-asyncio"),
            "JavaScript": Script(bench, tools.JAVASCRIPT_CALLS, "chinwag"),
            "HTTP": Http(),
            "command": Command(),
            "Rust": Load(),
        }
        self._valkey_clients: dict[str, Caller] = {
            "Python": Script(bench, tools.PYTHON_CALLS, redis),
            "asyncio": Script(bench, tools.PYTHON_CALLS, f"{redis}-asyncio"),
            "JavaScript": Script(bench, tools.JAVASCRIPT_CALLS, "ioredis"),
            "command": Command(),
        }
        self._etcd_client = Script(bench, tools.PYTHON_CALLS, "grpc")

    def start(
        self, size: int, peer: type[Valkey | Etcd] = Valkey, members: int = 1, has_tls: bool = False
    ) -> None:
        """Starts new servers. Only the clients of Valkey can use TLS."""
        self.size = size
        self.ours: Chinwag = Chinwag.started(self.bench, members, next(self._names), has_tls)
        self.peer: Valkey | Etcd
        if peer is Etcd:
            self.peer = Etcd.started(self.bench, members)
            return

        self.peer = primary = Valkey.started_with_tls(self.bench) if has_tls else Valkey.started(self.bench)
        for _ in range(members - 1):
            primary.add_replica()

    def stop(self) -> None:
        for server in [self.ours, *self.ours.others, self.peer, *self.peer.others]:
            server.kill()
            shutil.rmtree(server.data)

    def warm_up(self) -> None:
        """Makes the thousands of calls that Node.js needs to compile the clients."""
        self.start(0)
        count, node = 100 * self.calls, "JavaScript"
        ours = [call("put", f"k{n}", "x") + call("get", f"k{n}") * 2 for n in range(count)]
        theirs = [call("SET", f"k{n}", "x") + call("GET", f"k{n}") * 2 for n in range(count)]

        # Single calls run other code than concurrent ones, which share their requests.
        for callers, length in (25, count), (1, min(count, SINGLE_WARM_UPS_MAX)):
            self.clients[node].run(self.ours, ours[:length], callers)
            self._valkey_clients[node].run(self.peer, theirs[:length], callers)
        self.stop()

    def send(self, steps: Iterable[Step], callers: int = 1) -> None:
        """Sends requests to the peer."""
        client = self._etcd_client if isinstance(self.peer, Etcd) else self._valkey_clients["Python"]
        client.run(self.peer, list(steps), callers)

    def write(self, changes: Iterable[Any]) -> None:
        """Applies changes to chinwag, in batches."""
        self.clients["HTTP"].run(self.ours, [update(batch={"changes": some}) for some in batched(changes)])

    def fill_beside_etcd(self, keys: Iterable[str]) -> None:
        values = {key: text() for key in keys}
        self.write({"put": {"key": key, "value": value}} for key, value in values.items())
        self.send(etcd.put_all(dict(some)) for some in batched(values.items()))
        self.wait_until_idle()

    def wait_until_idle(self) -> None:
        self.ours.wait_until_idle()
        self.peer.wait_until_idle(QUIET_S)

    def compare(
        self,
        name: str,
        forms: Forms | Callable[[int], Forms],
        *,
        count: int | None = None,
        each: int = 1,
        callers: int = 1,
        interfaces: Sequence[str] = INTERFACES,
        settles: bool = False,
    ) -> None:
        """Measures `count` operations in each round and interface. A function for `forms` gets their numbers.

        The costs are divided by `each`, the number of keys or elements in an operation.
        """
        numbers = itertools.count()
        forms_of = forms if callable(forms) else lambda _: forms
        example = forms_of(0)

        for interface in filter(example.of, interfaces):
            peer_client, compares_clients = self._peer_client(interface, example)
            samples = self._row(name, interface, compares_clients)
            length = max(1, int((count or self.calls) * COUNT_FACTORS.get(interface, 1)))

            # The systems take turns, because a machine's speed varies.
            for _ in self.rounds:
                chosen = [forms_of(next(numbers)) for _ in range(length)]
                steps = [one.of(interface) for one in chosen]
                try:
                    cost = cost_of_steps(self.ours, self.clients[interface], steps, callers, settles)
                except Absent:
                    # Only another version may lack a call.
                    if tools.CLIENTS == tools.ROOT / "clients":
                        raise
                    break
                samples.ours.append(cost.divided_by(length * each))

                steps = [one.of_peer(interface) for one in chosen]
                cost = cost_of_steps(self.peer, peer_client, steps, callers, settles)
                samples.theirs.append(cost.divided_by(length * each))

    def compare_idle(self, name: str) -> None:
        self.wait_until_idle()
        for _ in self.rounds:
            with self.ours.cpu_used() as ours, self.peer.cpu_used() as theirs:
                time.sleep(self.idle_s)
            self.record(
                f"{name}, each second", "", Cost(ours["seconds"]), Cost(theirs["seconds"]), self.idle_s
            )

    def record(self, name: str, interface: str, ours: Cost, theirs: Cost, operations: float = 1) -> None:
        """Adds one round that the group has measured itself."""
        samples = self._row(name, interface, compares_clients=bool(ours.client and theirs.client))
        samples.ours.append(ours.divided_by(operations))
        samples.theirs.append(theirs.divided_by(operations))

    def _row(self, name: str, interface: str, compares_clients: bool = False) -> Samples:
        label = Label(name, interface, self.size)
        return self.samples.setdefault(label, Samples(self.peer.system, compares_clients))

    def _peer_client(self, interface: str, forms: Forms) -> tuple[Caller, bool]:
        """Returns the peer's client, and whether it is the counterpart of this interface."""
        if interface == "Rust" and forms.rust_peer:
            return Load(), True
        if isinstance(self.peer, Etcd):
            return self._etcd_client, False
        if interface in self._valkey_clients:
            return self._valkey_clients[interface], True
        return self._valkey_clients["Python"], False


def cost_of(server: AnyServer, work: Callable[[], float | None], settles: bool = False) -> Cost:
    """Measures work that returns its client's time. With `settles`, its background work counts too."""
    with server.cpu_used() as used:
        client_s = work()
        if settles:
            server.wait_until_idle(QUIET_S)
    return Cost(used["seconds"], client_s or 0)


def cost_of_steps(
    server: AnyServer, client: Caller, steps: list[Step], callers: int = 1, settles: bool = False
) -> Cost:
    return cost_of(server, lambda: client.run(server, steps, callers), settles)


def cost_of_command(server: AnyServer, *words: Any, **files: Any) -> Cost:
    return cost_of_steps(server, Command(), [call(*words, **files)], settles=True)


def cost_of_dump(stage: Stage) -> Cost:
    """Returns the cost of copying all data of Valkey to a file."""

    def dump() -> float:
        client_s = Command().run(stage.peer, [call("--rdb", stage.bench.directory / "dump")])
        # The time of the child that has written the data counts only when Valkey has noticed its end.
        stage.peer.wait_until(lambda: not stage.peer.has_children())
        return client_s

    return cost_of(stage.peer, dump)


def text(length: int = 100) -> str:
    """Returns random text with six bits in each byte, so that compression gains little."""
    return secrets.token_urlsafe(length)[:length]


def batched(values: Iterable[T]) -> Iterator[list[T]]:
    remaining = iter(values)
    while some := list(itertools.islice(remaining, BATCH_CHANGES_MAX)):
        yield some
