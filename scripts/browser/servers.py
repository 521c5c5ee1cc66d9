"""Starts a cluster, a gateway and proxies for a test, and stops them at its end."""

import glob
import json
import os
import re
import signal
import socket
import subprocess
import tempfile
import time
from contextlib import ExitStack, contextmanager, suppress

from chromium import TIMEOUT

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))

FULL_TOKEN = "token-for-all-keys"
LIMITED_TOKEN = "token-for-presence"

# The largest cluster of any test.
REPLICAS_MAX = 8

TOKENS = f"""tokens = [
    {{ name = "operator", token = "{FULL_TOKEN}", read = [""], write = [""] }},
    {{ name = "visitor", token = "{LIMITED_TOKEN}", read = ["presence/"], write = ["presence/"] }},
]"""


def until(condition):
    """Waits until a function returns a true value, and returns it."""
    end = time.monotonic() + TIMEOUT
    while not (value := condition()):
        assert time.monotonic() < end, f"never true: line {condition.__code__.co_firstlineno}"
        time.sleep(0.05)
    return value


@contextmanager
def hung(pids):
    """Suspends these processes for the duration of a block."""
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


class Servers(ExitStack):
    """The processes of one test, with a temporary directory."""

    def __init__(self, program):
        super().__init__()
        self.program = program
        self.directory = self.enter_context(tempfile.TemporaryDirectory())
        self.api_port = self.ports(REPLICAS_MAX)

    def start(self, *command, **options):
        process = subprocess.Popen(command, text=True, **options)
        self.callback(process.wait, TIMEOUT)
        self.callback(process.terminate)
        return process

    def write(self, name, text):
        path = os.path.join(self.directory, name)
        with open(path, "w") as file:
            file.write(text)
        return path

    def write_tokens(self, name: str) -> str:
        """Writes a token file, which the servers accept only if it is private."""
        path = self.write(name, TOKENS)
        os.chmod(path, 0o600)
        return path

    def run(self, *command):
        done = subprocess.run(command, text=True, capture_output=True, timeout=TIMEOUT, cwd=self.directory)
        assert done.returncode == 0, done.stderr

    def cluster(self, *options, through=()):
        """Starts three replicas of the store. Returns their descriptions, each with its `url`."""
        if "--api" not in options:
            options += ("--api", str(self.api_port))
        self.launcher = self.start(*through, self.program, "cluster", "--service", "kv", "--json",
                                   "--dir", f"{self.directory}/cluster", *options,
                                   stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        started = json.loads(self.launcher.stdout.readline())
        self.config, self.live_view = started["config"], started.get("watch")
        return [{**replica, "url": replica["api"].removesuffix("/v1")} for replica in started["replicas"]]

    def change_links(self, *words):
        """Cuts, delays or heals links of a cluster that was started with `--watch`."""
        self.run(self.program, "cluster", "--dir", os.path.dirname(self.config), *words)

    def stop_cluster(self):
        self.launcher.terminate()
        self.launcher.wait(TIMEOUT)

    def restart_on_small_disk(self, settings):
        """Restarts the cluster with further settings in `[replica]`, and with links that can be cut.

        Returns its new directory, which is a file system of 64 MiB that ends with the cluster.
        """
        self.stop_cluster()
        directory = os.path.dirname(self.config)
        for path in glob.glob(f"{directory}/rm*.toml"):
            with open(path) as file:
                self.write(path, file.read().replace("[replica]\n", f"[replica]\n{settings}"))

        # The working directory still refers to the original directory, which the mount hides.
        move = 'cd "$0" && mount -t tmpfs -o size=64m tmpfs "$0" && cp -a . "$0" && cd / && exec "$@"'
        self.cluster("--watch", through=["unshare", "-rm", "sh", "-c", move, directory])
        return f"/proc/{self.launcher.pid}/root{directory}"

    def certificate(self, certificate, key):
        """Writes a self-signed certificate for the loopback address and its key. Returns the certificate's path."""
        self.run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
                 "-subj", "/CN=test", "-addext", "subjectAltName=IP:127.0.0.1", "-out", certificate, "-keyout", key)
        return os.path.join(self.directory, certificate)

    def gateway(self, *options):
        """Starts a gateway of the cluster that wants tokens, and returns its URL."""
        log = self.enter_context(tempfile.NamedTemporaryFile("r", dir=self.directory))
        with open(log.name, "a") as output:
            self.start(self.program, "gateway", "--config", self.config, "--listen", "127.0.0.1:0",
                       "--api-tokens", self.write_tokens("tokens.toml"), *options, stderr=output)
        return "http://" + until(lambda: log.seek(0) or re.search(r"127\.0\.0\.1:\d+(?=\D)", log.read()))[0]

    def address(self, port=0):
        """Reserves a free address. A server can bind it too, because this socket does not listen."""
        reserved = self.enter_context(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", port))
        return f"127.0.0.1:{reserved.getsockname()[1]}"

    def ports(self, count):
        """Reserves consecutive ports as `address` does, and returns the first one."""
        while True:
            first = int(self.address().split(":")[1])
            with suppress(OSError, OverflowError):
                for port in range(first + 1, first + count):
                    self.address(port)
                return first

    def nginx(self, program, servers):
        """Starts nginx with these `server` blocks, and otherwise with its defaults."""
        paths = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "scgi", "uwsgi"))
        config = self.write("nginx.conf", f"""
            daemon off; master_process off; pid nginx.pid; events {{}}
            http {{ access_log off; error_log nginx.log; {paths} types {{ text/html html; text/javascript js; text/css css; }} {servers} }}""")
        process = self.start(program, "-p", self.directory, "-e", "stderr", "-c", config)
        # nginx writes this file after it has opened its sockets.
        until(lambda: process.poll() is not None or os.path.exists(os.path.join(self.directory, "nginx.pid")))
        assert process.poll() is None, "nginx has ended"

    def haproxy(self, program, config):
        """Starts HAProxy with this configuration. Returns a function that reads its log."""
        log = self.enter_context(tempfile.NamedTemporaryFile("r", dir=self.directory))
        with open(log.name, "a") as output:
            process = self.start(program, "-W", "-db", "-f", self.write(f"{log.name}.cfg", config), stderr=output)

        def read_log():
            log.seek(0)
            return log.read()

        until(lambda: process.poll() is not None or "Loading success" in read_log())
        assert process.poll() is None, read_log()
        return read_log
