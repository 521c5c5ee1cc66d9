"""Makes calls through each interface. The groups choose the calls, and `stage.py` measures the servers."""

import base64
import http.client
import json
import os
import resource
import subprocess
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from benchmarks import tools
from benchmarks.servers import ACCESS_TOKEN, WAIT_TIMEOUT_S, Bench, Chinwag, Etcd, Failure, Valkey

AnyServer = Chinwag | Valkey | Etcd

# The exit code of chinwag for words that it does not know.
USAGE_ERROR = 2


class Call(NamedTuple):
    """A method of a library, a command of Valkey, a request over HTTP, or the words of a command line."""

    method: str
    arguments: tuple[Any, ...]
    options: dict[str, Any]


# The calls that make one operation, in their order. Join two steps with `+`.
Step = list[Call]


def call(method: str, *arguments: Any, **options: Any) -> Step:
    return [Call(method, arguments, options)]


def words(line: str) -> Step:
    return call(*line.split())


def update(**operation: Any) -> Step:
    return call("POST", "/v1/update", json.dumps(operation).encode())


def query(**question: Any) -> Step:
    return call("POST", "/v1/query", json.dumps(question).encode())


class Absent(Exception):
    """The measured version of chinwag does not have this call."""


class Caller(Protocol):
    def run(self, server: Any, steps: list[Step], callers: int = 1) -> float:
        """Divides the steps among concurrent callers, and returns the client's processor time in seconds."""


class Script:
    """A process with a library for Python or JavaScript. It serves all samples, so that it stays warm.

    Each line of its input is JSON with a `port`, the `steps`, and the number of `callers`. For a port with
    TLS, it also has an access `token`. Methods and options have the names of Python, and bytes are
    `{"base64": ...}`. It answers with its processor time in `seconds`, or with `absent` if the library lacks
    a method or an option.
    """

    def __init__(self, bench: Bench, command: list[Any], library: str) -> None:
        self.library = library
        bench.make_certificate()
        trusting = os.environ | dict.fromkeys(
            ["SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS"], str(bench.certificate)
        )
        self.process = bench.spawn(
            [*command, library], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=trusting
        )

    def run(self, server: AnyServer, steps: list[Step], callers: int = 1) -> float:
        port = server.api if isinstance(server, Chinwag) else server.port
        sample = {"port": port, "steps": steps, "callers": callers}
        if server.tls_port:
            sample |= {"port": server.tls_port, "token": ACCESS_TOKEN}
        text = json.dumps(sample, default=lambda data: {"base64": base64.b64encode(data).decode()})
        print(text, file=self.process.stdin, flush=True)

        line = self.process.stdout.readline()
        if not line:
            raise Failure(f"the script for {self.library} exited with {self.process.wait()}")
        answer = json.loads(line)
        if "absent" in answer:
            raise Absent(answer["absent"])
        return float(answer["seconds"])


class Http:
    """Sends requests in one session. Its own time does not count, because every user has another client."""

    def run(self, server: Chinwag, steps: list[Step], callers: int = 1) -> float:
        connection = http.client.HTTPConnection("127.0.0.1", server.api, WAIT_TIMEOUT_S)
        session: dict[str, str] = {}

        for method, arguments, headers in (request for step in steps for request in step):
            path, *body = arguments
            connection.request(method, path, body[0] if body else None, session | headers)
            response = connection.getresponse()
            answer = response.read()
            if response.status != 200:
                error = Absent if response.status == 400 else Failure
                raise error(f"{method} {path} got status {response.status}: {answer!r}")
            session["Chinwag-Session"] = response.headers["Chinwag-Session"]

        connection.close()
        return 0


class Command:
    """Runs the command-line tool of the server. The options `stdin` and `stdout` of a call name files."""

    def run(self, server: AnyServer, steps: list[Step], callers: int = 1) -> float:
        seconds = 0.0
        for first, rest, options in (command for step in steps for command in step):
            if isinstance(server, Chinwag):
                start = [server.bench.chinwag, first, "--config", server.address]
            elif isinstance(server, Valkey):
                start = ["valkey-cli", "-p", server.port, first]
            else:
                start = ["etcdctl", "--endpoints", server.address, "--command-timeout", "100s", first]
            seconds += run_program(*start, *rest, stdin=options.get("stdin"), stdout=options.get("stdout"))
        return seconds


class Load:
    """Runs the Rust load generator. The first call names its work, and the steps give only their number."""

    def run(self, server: AnyServer, steps: list[Step], callers: int = 1) -> float:
        [(work, _, numbers)] = steps[0]
        before = children_cpu_s()
        server.load(work, count=len(steps), clients=callers, **numbers)
        return children_cpu_s() - before


def run_program(*words: Any, stdin: Path | None = None, stdout: Path | None = None) -> float:
    """Runs a program, and returns its processor time in seconds."""
    before = children_cpu_s()
    with open(stdin or os.devnull) as source, open(stdout or os.devnull, "w") as sink:
        result = subprocess.run(
            list(map(str, words)), stdin=source, stdout=sink, stderr=subprocess.PIPE, cwd=tools.NODE_PROJECT
        )

    if result.returncode:
        error = Absent if result.returncode == USAGE_ERROR else Failure
        raise error(f"{words} exited with {result.returncode}: {result.stderr.decode()}")
    return children_cpu_s() - before


def children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
