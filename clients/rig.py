"""Gives all clients the methods of the Python client, and runs the scenarios of scenarios.py with each.

A driver gets lines `{"id", "on", "call", "args", "options"}`, where `on` is the `id` of the call that has
made a client, lock or watch. It answers in any order with `{"id", "result"}` or `{"id", "error", "message"}`.
"""

import asyncio
import copy
import itertools
import json
import os
import random
import re
import shutil
import signal
import socket
import sys
import tempfile
import time
import traceback
from asyncio.subprocess import PIPE
from contextlib import AsyncExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path

import aiohttp

DRIVERS = Path(__file__).parents[1] / "crates/cli/tests/end_to_end/clients"
HOST = "127.0.0.1"

#: Seconds after which a scenario counts as hanging. A busy machine can need 90 for one that does not hang.
SCENARIO_TIMEOUT = 300

#: Bytes in a line of a client.
LINE_MAX = 1 << 26

#: The largest value of the cluster. It is small, so that a scenario exceeds the limit of a body cheaply.
VALUE_BYTES_MAX = 128 << 10

#: Stands for a placeholder, which each client represents in its own way.
TOO_LARGE = "(too large)"

#: The first bytes of an HTTP request that can be part of a call.
METHODS = (b"GET /", b"POST /")

#: The first bytes of a request in which each query gets its answer at once, or nothing.
FIRST_TRY = b"POST /v1/queries"

numbers = itertools.count()


class Failure(Exception):
    """An error of a client. The arguments are the name of its class in Python, and its message."""


@contextmanager
def fails(*kinds, saying=""):
    try:
        yield
    except Failure as failure:
        kind, message = failure.args
        is_contradictory = "OutcomeUnknown" in kind and "without effect" in message
        if kind not in kinds or saying not in message or is_contradictory:
            raise
    else:
        raise AssertionError(f"success in the place of {kinds}")


async def until(is_true):
    while not await is_true():
        await asyncio.sleep(0.1)


def plain(values):
    """Returns texts and counters as the Python client does, and each placeholder as `TOO_LARGE`."""

    def untagged(value):
        if not isinstance(value, dict):
            return value
        if "too_large" in value or "size" in value:
            return TOO_LARGE
        return int(value["counter"]) if "counter" in value else value["text"]

    return list(map(untagged, values))


def copy_of(items):
    """Returns the items of an answer in the form of the `items` of a watch."""
    return {item["key"]: plain(item["values"]) for item in items}


def single(value):
    return None if value is None else plain([value])[0]


class Door:
    """Stands between a client or a peer and one replica, for TCP and UDP. It is `open`, `hung` or `dead`."""

    def __init__(self, stack, replica):
        self.state, self.requests = "dead", 0
        #: If set, the door calls this function with each event of an HTTP watch.
        self.on_event = None
        #: If set, the door awaits this function before it passes on a reply.
        self.before_reply = None
        #: If set, the door awaits this function with each whole HTTP update before it passes that on.
        self.before_update = None
        #: If set, the door awaits this function with the first bytes of each HTTP query.
        self.before_query = None
        #: If set, the door calls this function at the start of each HTTP request that is no health check.
        self.on_request = None
        #: Whether the server can tell the door from the client. Otherwise the door stands for the network.
        self.is_proxy = False
        #: Whether the door answers pings itself, so that a replica on a busy machine does not seem silent.
        self.answers_pings = True
        #: Whether the door answers checks for lag itself, so that a busy replica does not seem to lag.
        self.answers_checks = False
        #: Whether the door adds the header `Chinwag-Slow` to each response.
        self.is_slow = False
        #: The number of updates with the header `Chinwag-Checked`.
        self.checked_updates = 0
        #: For each path, the statuses, bodies and headers with which the door answers the next requests.
        self.responses = {}
        #: Seconds by which the door delays each datagram, in both directions.
        self.delay = 0
        self._stack, self._replica = stack, replica
        self._server, self._writers, self._stale, self._routes = None, [], [], {}
        # This socket keeps the port while the door refuses connections.
        reserved = stack.enter_context(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        reserved.bind((HOST, 0))
        self.tcp_port = reserved.getsockname()[1]
        stack.push_async_callback(self.become, "dead")

    async def become(self, state):
        self.state = state
        if state != "dead" and not self._server:
            self._server = await asyncio.start_server(self._serve, HOST, self.tcp_port, reuse_port=True)
        elif state == "dead" and self._server:
            for part in [self._server, *self._writers]:
                part.close()
            self._server = None

    def forget_connections(self):
        """Acts like a NAT after a pause: TCP ends with the next request, and UDP gets another port."""
        self._stale, self._routes = list(self._writers), {}

    async def _serve(self, reader, writer):
        with suppress(OSError, asyncio.CancelledError):
            back_reader, back = await asyncio.open_connection(HOST, self._replica["api_port"])
            self._writers += [writer, back]

            async def relay(source, target):
                unfinished = b""
                with suppress(OSError):
                    while (data := await source.read(1 << 16)) and writer not in self._stale:
                        if self.on_request and data.startswith(METHODS) and not is_health_check(data):
                            self.on_request()
                        paths = [path for path in self.responses if f" /v1/{path}".encode() in data]
                        if paths and self.responses[paths[0]]:
                            status, body, *headers = self.responses[paths[0]].pop(0)
                            head = f"HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {len(body)}"
                            writer.write("\r\n".join([head, *headers, "", body]).encode())
                            await source.read()
                        elif answer := self._own_answer(data):
                            if await self._passes(is_reply=True):
                                writer.write(self._marked(answer))
                        elif await self._passes(is_reply=target is writer, is_check=is_health_check(data)):
                            if data.startswith(b"POST /v1/update"):
                                data = await self._on_update(data, source, writer, back)
                            elif data.startswith((b"POST /v1/query", FIRST_TRY)) and self.before_query:
                                await self.before_query(data)
                            elif target is writer and self.on_event:
                                unfinished = self._report_events(unfinished + data)
                            target.write(self._marked(data))
                        elif self.state == "dead":
                            break
                writer.close(), back.close()

            await asyncio.gather(relay(reader, back), relay(back_reader, writer))

    def _own_answer(self, request):
        """Returns the response to a health check or a first try that the door does not pass on, or `None`."""
        if request.startswith(FIRST_TRY) and self.responses.get("query"):
            # The client then sends the ordinary query, for which the response is meant.
            return b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\n[null]"
        if request.startswith(b"HEAD "):
            return b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n" if self.answers_pings else None
        if self.answers_checks and is_health_check(request):
            return b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}"

    def _marked(self, data):
        """Adds the header of a slow server, if these bytes begin a response."""
        if self.is_slow and data.startswith(b"HTTP/1.1 "):
            return data.replace(b"\r\n", b"\r\nChinwag-Slow: true\r\n", 1)
        return data

    def _report_events(self, stream):
        """Passes the complete events in these bytes to `on_event`, and returns the remaining bytes."""
        *events, unfinished = stream.split(b"\n\n")
        for event in events:
            if name := re.search(rb"(?m)^event: (.*)", event):
                self.on_event({"kind": name[1].decode()})
            elif data := re.search(rb"(?m)^data: (.*)", event):
                self.on_event(json.loads(data[1]))
        return unfinished

    async def _on_update(self, request, reader, front, back):
        """Takes the first bytes of an update, and returns those for the server."""
        if self.before_update:
            while not is_whole(request) and (more := await reader.read(1 << 16)):
                request += more
            await self.before_update(request)

        self.checked_updates += is_checked(request)
        if self.is_proxy:
            return request
        # Wrong addresses stay wrong, so that the server refuses them.
        seen_here = addresses_of(front, "peername", "sockname")
        return request.replace(seen_here, addresses_of(back, "sockname", "peername"), 1)

    async def on_datagram(self, data, client):
        async def reply(data, _):
            if await self._passes(is_reply=True):
                self._send(self._replica["front"], data, client)

        if await self._passes(is_reply=False):
            self._routes[client] = self._routes.get(client) or udp_socket(self._stack, reply)
            self._send(self._routes[client], data, (HOST, self._replica["udp_port"]))

    def _send(self, udp, data, address):
        def send():
            with suppress(OSError):
                udp.sendto(data, address)

        if self.delay:
            asyncio.get_running_loop().call_later(self.delay, send)
        else:
            send()

    async def _passes(self, is_reply, is_check=False):
        self.requests += not is_reply and not is_check
        if is_reply and self.before_reply and self.state == "open":
            await self.before_reply()
        return self.state == "open"


def addresses_of(writer, *ends):
    return " ".join(f"{host}:{port}" for host, port in map(writer.get_extra_info, ends)).encode()


def is_health_check(request):
    """Tells whether this is a ping or a background check. Any slow call or slow server causes those."""
    return request.startswith(b"HEAD ") or request.endswith(b'{"read":[]}')


def is_checked(request):
    return b"\r\nchinwag-checked:" in request.lower()


def is_whole(request):
    head, blank_line, body = request.partition(b"\r\n\r\n")
    return blank_line and len(body) >= int(re.search(rb"(?i)content-length: *(\d+)", head)[1])


def udp_socket(stack, handle):
    """Returns a socket that passes each datagram and its sender to `handle`."""
    udp = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
    udp.setblocking(False)
    udp.bind((HOST, 0))

    async def receive():
        while True:
            with suppress(OSError):
                await handle(*await asyncio.get_running_loop().sock_recvfrom(udp, 1 << 16))

    async def end(task):
        task.cancel()
        await asyncio.wait([task])

    stack.push_async_callback(end, asyncio.create_task(receive()))
    return udp


def owner(port, processes):
    """Returns the process that has the UDP socket with this port, or `None`."""
    rows = [line.split() for file in Path("/proc/net").glob("udp*") for line in file.read_text().splitlines()]
    sockets = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(f":{port:04X}")}
    for process in processes:
        with suppress(OSError):
            if any(os.readlink(file) in sockets for file in os.scandir(f"/proc/{process.pid}/fd")):
                return process


class Driver:
    """The process of a client."""

    def __init__(self, process):
        self._process, self._replies = process, {}
        self._reader = asyncio.create_task(self._read())

    async def call(self, on, call, *args, **options):
        """Returns the number of the call, and its result."""
        id = next(numbers)
        self._replies[id] = asyncio.get_running_loop().create_future()
        order = {"id": id, "on": on, "call": call, "args": args, "options": options}
        self._process.stdin.write(json.dumps(order).encode() + b"\n")
        reply = await asyncio.shield(self._replies[id])
        if "error" in reply:
            raise Failure(reply["error"], reply["message"])
        return id, reply["result"]

    async def _read(self):
        async for line in self._process.stdout:
            reply = json.loads(line)
            self._replies.pop(reply["id"]).set_result(reply)


class Object:
    """A client, lock or watch of Python or JavaScript. Each attribute is a call of the driver."""

    #: The last answer that `next` has got from a subscription.
    answer = None

    def __init__(self, driver, id):
        self._driver, self._id = driver, id

    def __getattr__(self, name):
        return partial(self._call, name)

    async def _call(self, name, *args, **options):
        id, result = await self._driver.call(self._id, name, *args, **options)
        is_object = name in ("with_session", "lock", "watch", "subscribe")
        return type(self)(self._driver, id) if is_object else result

    async def get(self, key):
        return single(await self._call("get", key))

    async def values(self, key, **options):
        return plain((await self._call("lookup", key, **options))["values"])

    async def items(self):
        return {key: plain(item["values"]) for key, item in (await self._call("items")).items()}

    async def notification(self):
        return await self._call("next")

    async def next(self):
        """Returns the keys in the next event of a watch, or `disconnected`."""
        event = await self._call("next")
        self.answer = event.get("answer") or self.answer
        return [event["key"]] if "key" in event else ["disconnected"] * (event["kind"] == "disconnected")


class Native(Object):
    """Rust and the command line, which return answers as they are."""

    #: If set, `next` calls this function with each notification, because a door cannot read datagrams.
    on_event = None

    def _on_notification(self, event):
        """Takes a notification in the JSON of the HTTP API, and returns what `next` returns for it."""
        if self.on_event:
            self.on_event(event)
        self.answer = event.get("answer") or self.answer
        return keys_in(event) if "cleared" in event else ["disconnected"] * (event["kind"] == "isolated")

    async def get(self, key):
        return single((await self.query({"get": key}))["answer"]["value"])

    async def values(self, key, **options):
        return plain((await self.query({"lookup": key}, **options))["answer"]["values"])

    async def lookup(self, key):
        reply = await self.query({"read": [key]})
        return {"context": reply["context"], **next(iter(reply["answer"]["items"]), {})}

    async def _collection(self, kind, key):
        return (await self.query({"lookup": key}))["answer"]["values"][0][kind]

    def __getattr__(self, name):
        if name.startswith("get_"):
            return partial(self._collection, name.removeprefix("get_"))
        return partial(self._write if name in WRITES else self._call, name)


#: The fields of each write in JSON, and its word on the command line.
WRITES = {
    "put": ("key value", "put"),
    "delete": ("", "delete"),
    "delete_prefix": ("", "delete-prefix"),
    "delete_all": ("", "delete-all"),
    "add": ("key amount", "add"),
    "insert": ("key element", "insert"),
    "remove": ("key element", "remove"),
    "set_field": ("key field value", "set"),
    "delete_field": ("key field", "unset"),
    "push": ("key value", "push"),
    "pull": ("key place", "pull"),
    "compare_and_set": ("key expected value", "replace"),
}


def keys_in(changes):
    return [*changes["cleared"], *changes["absent"], *(item["key"] for item in changes["items"])]


class Rust(Native):
    async def _write(self, name, *args, ttl=None, context=None, if_version=None):
        fields = WRITES[name][0].split()
        op = {name: dict(zip(fields, args)) if fields else args[0]} if args else name
        if ttl and name == "put":
            op = {"write": {"key": args[0], "value": {"text": args[1]}, "ttl_ms": int(1000 * ttl)}}
        elif ttl:
            op[name]["ttl_ms"] = int(1000 * ttl)
        if context:
            op = {"with_context": {"context": context, "changes": [op]}}
        if if_version:
            condition = {"version": {"key": args[0], "any_of": [if_version]}}
            op = {"batch": {"conditions": [condition], "changes": [op]}}
        await self.update(op)

    async def next(self):
        try:
            event = await self._call("next")
        except Failure:
            return ["disconnected"]
        return self._on_notification(event | (event["answer"] or {}).get("changes", {}))


class CommandLine(Native):
    """Runs one command for each call. The commands of a lock have the environment that it has given."""

    ERRORS = {1: "Unavailable", 2: "Invalid", 3: "OutcomeUnknown", 7: "LockLost", 75: "LockHeld"}

    def __init__(self, site, doors, timeout, process=None, env=None):
        self._site, self.doors, self._timeout = site, doors, timeout
        self._session = site.directory / f"session{next(numbers)}"
        self._process, self._env, self._copy = process, env, {}

    async def _start(self, command, *args, stderr=PIPE, **options):
        flags = [f"--{name.replace('_', '-')}={value}" for name, value in options.items()]
        words = [self._site.program, command, f"--config={self._site.config}", *flags, *map(str, args)]
        return await self._site.spawn(self.doors, *words, stderr=stderr, env=self._env)

    async def _end(self, process, errors={}):
        process.stdin.close()
        output, message = (text.decode() for text in await process.communicate())
        if process.returncode:
            kind = (self.ERRORS | errors).get(process.returncode, "Error")
            raise Failure("Declined" if kind == "Unavailable" and "declined" in message else kind, message)
        return output

    async def _ask(self, *args, **options):
        """Returns the replies that a command prints: one for each page."""
        options |= {"session": self._session, "timeout_ms": 1000 * self._timeout}
        output = await self._end(await self._start(*args, "--json", **options))
        return [json.loads(line) for line in output.split("\n") if line]

    async def _write(self, name, *args, ttl=None, **options):
        await self._ask("update", WRITES[name][1], *args, **options, **({"ttl": f"{ttl}s"} if ttl else {}))

    async def query(self, query, fresh=False):
        [reply] = await self._ask("query", json.dumps(query), *["--fresh"] * fresh)
        return reply

    async def pages(self, query):
        return [reply["answer"] for reply in await self._ask("query", json.dumps(query))]

    async def lock(self, key, **times):
        script = 'echo "$CHINWAG_FENCE"; printf "%s\\n" "$CHINWAG_GUARDS"; exec cat'
        times = {name: f"{seconds}s" for name, seconds in times.items()}
        process = await self._start("lock", key, "--", "sh", "-c", script, **times)
        fence, guards = [(await process.stdout.readline()).decode().strip() for _ in range(2)]
        if not fence:
            await self._end(process)
        env = {"CHINWAG_FENCE": fence, "CHINWAG_GUARDS": guards}
        return CommandLine(self._site, self.doors, self._timeout, process, env)

    async def fence(self):
        return int(self._env["CHINWAG_FENCE"])

    async def lost(self):
        return self._process.returncode is not None

    async def release(self):
        await self._end(self._process, errors={3: "ReleaseUnconfirmed"})

    async def watch(self, prefix):
        return await self.subscribe({"changes": prefix})

    async def subscribe(self, query):
        options = {"timeout_ms": 1000 * self._timeout, "stderr": asyncio.subprocess.STDOUT}
        process = await self._start("watch", json.dumps(query), "--json", **options)
        return CommandLine(self._site, self.doors, self._timeout, process)

    async def next(self):
        line = (await self._process.stdout.readuntil()).decode()
        if not line.startswith("{"):
            if "contact with a quorum" in line:
                return self._on_notification({"kind": "isolated" if "no contact" in line else "connected"})
            return ["disconnected"] * ("interrupted" in line)

        event = json.loads(line)
        if "cleared" in event:
            for key in list(self._copy):
                if key.startswith(tuple(event["cleared"])) or key in event["absent"]:
                    del self._copy[key]
            self._copy |= copy_of(event["items"])
        return self._on_notification(event)

    async def items(self):
        return self._copy


class Site:
    """A cluster of three replicas with one kind of client. `stack` ends everything of the present scenario.

    All processes learn the same UDP addresses from the cluster, so the sender of a datagram selects its door.
    `chinwag cluster cut` would not do, because clients still reach all replicas.
    """

    def __init__(self, kind, program, driver):
        self.kind, self.program, self.is_cut = kind, program, False
        self._command, self._doors, self._owners = driver, {}, {}
        self._replicas = [{f"{use}_port": free_port() for use in ("udp", "api", "metrics")} for _ in range(3)]

    async def start(self, stack):
        self.stack, self.directory = stack, Path(stack.enter_context(directory_in_memory()))
        self._cluster_stack = stack
        self._http = await stack.enter_async_context(aiohttp.ClientSession())
        for number, replica in enumerate(self._replicas):
            replica["front"] = udp_socket(stack, partial(self._on_datagram, number))
        addresses = [f"{HOST}:{replica['front'].getsockname()[1]}" for replica in self._replicas]
        self.config = self.directory / "cluster.toml"
        settings = f"cluster = 'scenarios'\nservice = 'kv'\nvalue_bytes_max = {VALUE_BYTES_MAX}\n"
        self.config.write_text(f"{settings}replicas = {addresses}\n")
        self._links = [[Door(stack, replica) for replica in self._replicas] for _ in range(3)]
        for number, replica in enumerate(self._replicas):
            config = self.directory / f"rm{number}.toml"
            own = f"id = {number}\ndata_dir = 'rm{number}'\nlisten = '{HOST}:{replica['udp_port']}'"
            ports = f"api = '{replica['api_port']}'\nhttp_listen = '{replica['metrics_port']}'"
            config.write_text(f"{self.config.read_text()}[replica]\n{own}\n{ports}")
            assert await (await self._run_replica(number, "init")).wait() == 0
            replica["process"] = await self._run_replica(number, "serve")
            # The replicas get their numbers in the order in which they join.
            await self.heal(number + 1)
        await self._start_driver()

    async def with_kind(self, kind, driver):
        """Returns a view of this cluster that makes another kind of client."""
        view = copy.copy(self)
        view.kind, view._command = kind, driver
        await view._start_driver()
        return view

    async def _start_driver(self):
        if self.kind not in (None, "Rust", "command line"):
            self._driver = Driver(await self.spawn([], *self._command))

    async def _run_replica(self, number, command):
        words = [self.program, command, "--config", self.directory / f"rm{number}.toml"]
        log = self._cluster_stack.enter_context((self.directory / f"rm{number}.log").open("ab"))
        return await self.spawn(self._links[number], *words, stack=self._cluster_stack, stderr=log)

    async def spawn(self, doors, *command, stack=None, **options):
        """Starts a process that reaches the replicas through these doors.

        It ends with `stack`, or by default with the scenario.
        """
        options |= {"stdin": PIPE, "stdout": PIPE, "limit": LINE_MAX}
        process = await asyncio.create_subprocess_exec(*command, **options)
        self._doors[process] = doors

        @(stack or self.stack).push_async_callback
        async def end():
            if process.returncode is None:
                with suppress(ProcessLookupError):
                    os.kill(process.pid, signal.SIGKILL)
            process.stdin.close()
            await process.wait()
            del self._doors[process]

        return process

    async def client(self, *reachable, timeout=30, **options):
        """Returns a new client with `doors`. It reaches only these replicas, and prefers the first."""
        doors = [Door(self.stack, replica) for replica in self._replicas]
        for number in reachable:
            await doors[number].become("open")
        if self.kind == "command line":
            return CommandLine(self, doors, timeout)
        if self.kind == "Rust":
            kind, driver, target = Rust, Driver(await self.spawn(doors, *self._command)), str(self.config)
        else:
            kind, driver = Object, self._driver
            target = [f"http://{HOST}:{doors[number].tcp_port}" for number in reachable]
        client = kind(driver, (await driver.call(None, "connect", target, timeout=timeout, **options))[0])
        client.doors = doors
        return client

    async def send(self, replica, path, body):
        """Asks a replica directly, without a client and without a session."""
        url = f"http://{HOST}:{self._replicas[replica]['api_port']}/v1/{path}"
        async with self._http.post(url, json=body) as response:
            assert response.ok, await response.text()
            return await response.json()

    async def fetch(self, replica, path, port="api_port"):
        """Returns the text of a replica's response to `GET`."""
        async with self._http.get(f"http://{HOST}:{self._replicas[replica][port]}/{path}") as response:
            assert response.ok, await response.text()
            return await response.text()

    async def forget_updates(self, replica, key):
        """Makes all cursors too old for a replica, by writes to `key` and a restart.

        A restarted replica has only the updates since its last checkpoint. That takes a quarter of the bytes
        after which a running replica drops updates.
        """

        async def checkpoints():
            metrics = await self.fetch(replica, "metrics", port="metrics_port")
            return re.findall(r"checkpoint_time_seconds_count\S* (\d+)", metrics)

        before = await checkpoints()
        while await checkpoints() == before:
            await self.send(replica, "update", {"put": {"key": key, "value": "x" * 100_000}})

        process = self._replicas[replica]["process"]
        process.terminate()
        await process.wait()
        self._replicas[replica]["process"] = await self._run_replica(replica, "serve")
        await self.heal()

    async def replay(self, replica, request):
        """Sends the bytes of an HTTP request to a replica, and returns the status."""
        reader, writer = await asyncio.open_connection(HOST, self._replicas[replica]["api_port"])
        with closing(writer):
            writer.write(request)
            return int((await reader.readline()).split()[1])

    async def values(self, replica, key):
        return plain((await self.send(replica, "query", {"lookup": key}))["answer"]["values"])

    def cut(self):
        """Cuts replica 0 off from the others."""
        self.is_cut = True
        for other in (1, 2):
            self._links[0][other].state = self._links[other][0].state = "hung"

    async def heal(self, replicas=3):
        """Returns when each replica can complete an ordered update."""

        async def has_quorum(replica):
            code = self._replicas[replica]["process"].returncode
            assert code is None, f"replica {replica} has exited with code {code}"
            batch = {"conditions": [{"absent": "none"}], "changes": [{"delete": "none"}]}
            try:
                async with asyncio.timeout(30):
                    return await self.send(replica, "update", {"batch": batch})
            except (AssertionError, aiohttp.ClientError, TimeoutError) as error:
                failures.append(f"replica {replica}: {error!r}")

        failures, self.is_cut = [], False
        for door in itertools.chain(*self._links):
            door.state = "open"
        try:
            async with asyncio.timeout(SCENARIO_TIMEOUT):
                for replica in range(replicas):
                    await until(partial(has_quorum, replica))
        except (AssertionError, TimeoutError) as error:
            error.add_note(f"The last of {len(failures)} failures: {failures[-1:]}\n{self.logs()}")
            error.add_note(await self.metrics())
            raise

    async def metrics(self):
        """Returns each replica's metrics, or the reason why it gives none."""
        fetches = [
            self.fetch(replica, "metrics", port="metrics_port") for replica in range(len(self._replicas))
        ]
        texts = await asyncio.gather(*(asyncio.wait_for(one, 5) for one in fetches), return_exceptions=True)
        texts = [
            re.sub(r"(?m)^(#|\S+_bucket).*\n", "", one) if isinstance(one, str) else repr(one)
            for one in texts
        ]
        return "".join(f"The metrics of replica {replica}:\n{text}\n" for replica, text in enumerate(texts))

    def logs(self):
        """Returns the last lines of each replica's log."""
        logs = sorted(self.directory.glob("rm*.log"))
        return "".join(f"The end of {log.name}:\n{log.read_text()[-3000:]}" for log in logs)

    async def _on_datagram(self, replica, data, sender):
        process = self._owners.get(sender)
        if not process or process.returncode is not None:
            process = self._owners[sender] = owner(sender[1], self._doors)
        if process:
            await self._doors[process][replica].on_datagram(data, sender)


def directory_in_memory():
    """Returns a temporary directory, in memory if there is room. Syncs of a busy disk can take a second."""
    has_room = os.access("/dev/shm", os.W_OK) and shutil.disk_usage("/dev/shm").free > 1 << 30
    return tempfile.TemporaryDirectory(dir="/dev/shm" if has_room else None)


def free_port(unused=iter(random.sample(range(20_000, 30_000), 1000))):
    """Returns a port below those that the system assigns, so that it stays free until a replica starts."""
    for port in unused:
        with suppress(OSError), socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            tcp.bind((HOST, port)), udp.bind((HOST, port))
            return port


async def run(kind, driver, program, scenarios):
    """Runs the scenarios with one kind of client, and returns the result of each."""
    if not scenarios:
        return []
    async with AsyncExitStack() as stack:
        site = Site(kind, program, driver)
        await site.start(stack)
        return [await attempt(site, scenario) for scenario in scenarios]


async def run_jointly(drivers, program, scenario):
    """Runs a scenario once with all clients, on a cluster of its own, and returns the result."""
    async with AsyncExitStack() as stack:
        site = Site(None, program, None)
        await site.start(stack)
        views = [await site.with_kind(kind, driver) for kind, driver in drivers.items()]
        return await attempt(site, scenario, views)


async def attempt(site, scenario, *views):
    if site.kind in scenario.skipped:
        return "skipped"
    began = time.monotonic()
    try:
        async with AsyncExitStack() as site.stack, asyncio.timeout(SCENARIO_TIMEOUT):
            await scenario(site, f"{scenario.__name__}/", *views)
        return f"ok {time.monotonic() - began:.0f} s"
    except Exception:
        clients = site.kind or "one of the clients"
        print(f"{scenario.__name__} has failed with {clients}:\n{traceback.format_exc()}")
        print(site.logs(), flush=True)
        return "FAILED"
    finally:
        if site.is_cut:
            await site.heal()


async def main(scenarios, program, rust_driver, *words):
    drivers = {
        "Rust": [rust_driver],
        "command line": None,
        "Python": [sys.executable, DRIVERS / "driver.py", "threads"],
        "asyncio": [sys.executable, DRIVERS / "driver.py", "asyncio"],
        "JavaScript": ["node", DRIVERS / "driver.mjs"],
    }
    kinds = [kind for kind in drivers if kind in words] or list(drivers)
    parts = [word for word in words if word not in drivers] or [""]
    scenarios = [scenario for scenario in scenarios if any(part in scenario.__name__ for part in parts)]
    assert scenarios, f"no scenario has one of {parts} in its name"
    separate = [scenario for scenario in scenarios if not scenario.is_joint]
    joint = [scenario for scenario in scenarios if scenario.is_joint]

    columns = await asyncio.gather(*(run(kind, drivers[kind], program, separate) for kind in kinds))
    for scenario in joint:
        result = await run_jointly({kind: drivers[kind] for kind in kinds}, program, scenario)
        for column in columns:
            column.append(result)

    rows = [("", *kinds), *zip((scenario.__name__ for scenario in separate + joint), *columns)]
    for name, *cells in rows:
        print(f"{name:56}", *(f"{cell:12}" for cell in cells))
    for scenario in scenarios:
        for kind, reason in scenario.skipped.items():
            print(f"skipped: {scenario.__name__} with {kind}, because {reason}")
    return any("FAILED" in column for column in columns)
