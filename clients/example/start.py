#!/usr/bin/env python3
"""Runs shop.py at three sites on this machine, each with its own replica, until Ctrl-C.

The packages and the data are in a temporary directory. `CHINWAG` names the program if it is not on the PATH.
"""

import json
import os
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import venv
from contextlib import ExitStack, suppress
from pathlib import Path

HERE = Path(__file__).resolve().parent
SECRET_KEY = secrets.token_hex()


def spawn(stack, command, **options):
    process = stack.enter_context(subprocess.Popen(command, **options))
    stack.callback(process.terminate)
    return process


def start_shop(stack, python, site, urls):
    """Starts the shop of one site under gunicorn, and returns its URL."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [python, "-B", "-m", "gunicorn", "--chdir", HERE, "--bind", f"fd://{listener.fileno()}"]
        command += ["--preload", "--workers=2", "--threads=4", "--graceful-timeout=5", "--log-level=warning"]
        command += ["--no-control-socket", "shop"]
        env = os.environ | {"SITE": str(site), "CHINWAG_URLS": ",".join(urls), "SECRET_KEY": SECRET_KEY}
        spawn(stack, command, env=env, pass_fds=[listener.fileno()])
        return f"http://127.0.0.1:{listener.getsockname()[1]}/"


def main(stack):
    program = shutil.which(os.environ.get("CHINWAG", "chinwag"))
    if not program:
        sys.exit("cannot find the program `chinwag`: put it on the PATH, or set CHINWAG to its file")
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))

    print("Installing Django, gunicorn and the client.", flush=True)
    venv.create(directory / "python", with_pip=True)
    python = directory / "python/bin/python"
    install = [python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"]
    subprocess.run([*install, f"{HERE.parent / 'python'}[django]", "gunicorn>=25.1"], check=True)

    command = [program, "cluster", "--dir", directory / "cluster", "--watch", "--json"]
    cluster = spawn(stack, command, stdout=subprocess.PIPE)
    started = json.loads(cluster.stdout.readline())
    for site, replica in enumerate(started["replicas"]):
        # Only the site's own server, because `chinwag cluster` cuts no link between a client and a replica.
        url = start_shop(stack, python, site, [replica["api"]])
        print(f"Site {site}: {url}")
    print(f"Live view, which can cut links: {started['watch']}")
    print("Ctrl-C stops everything.", flush=True)
    cluster.wait()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # In this order, because `Popen` does not wait for its process during a `KeyboardInterrupt`.
    with ExitStack() as stack, suppress(KeyboardInterrupt):
        main(stack)
