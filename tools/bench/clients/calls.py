"""Makes calls through a library for Python, and prints the processor time that they took.

Usage: calls.py LIBRARY. `Script` in benchmarks/calls/callers.py describes the input and the output.
"""

import asyncio
import base64
import gc
import json
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import chinwag

TIMEOUT_S = 120
TURN_S = 0.01

Step = list[tuple[str, list[Any], dict[str, Any]]]


class Tasks(chinwag.Client):
    """The blocking client, with methods for the tasks in which a call needs the result of an earlier one."""

    def pop_from_list(self, key: str) -> None:
        [[(place, _)]] = self.elements(key, limit=1)
        self.pull(key, place)

    def pull_all(self, key: str) -> None:
        self.batch({"pull": {"key": key, "place": place}} for place, _ in self.get_list(key))

    def pop_from_set(self, key: str) -> None:
        [[element]] = self.elements(key, limit=1)
        self.remove(key, element)

    def pop_from_prefix(self, prefix: str) -> None:
        [item] = self.scan(prefix, limit=1)
        self.delete(item.key)

    def take_turn(self, key: str) -> None:
        with self.lock(key):
            time.sleep(TURN_S)

    def copy_prefix(self, prefix: str) -> None:
        with self.watch(prefix=prefix) as watch:
            while next(watch)["kind"] != "complete":
                pass

    def push_and_watch(self, key: str, values: list[str]) -> None:
        with self.watch_elements(key, limit=20, backward=True) as watch:
            next(watch)
            for value in values:
                self.push(key, value)
                next(watch)


class AsyncTasks(chinwag.AsyncClient):
    """The client for asyncio, with those of the `Tasks` that the table measures there."""

    async def push_and_watch(self, key: str, values: list[str]) -> None:
        async with self.watch_elements(key, limit=20, backward=True) as watch:
            await anext(watch)
            for value in values:
                await self.push(key, value)
                await anext(watch)


def connect(library: str, port: int, token: str | None) -> Callable[..., Any]:
    """Returns a function that makes a call, given the name of its method and its arguments."""
    if library.startswith("redis"):
        return connect_to_valkey(library, port, has_tls=bool(token))
    if library == "grpc":
        return connect_to_etcd(port)

    kind = AsyncTasks if library.endswith("asyncio") else Tasks
    origin = "https://localhost" if token else "http://127.0.0.1"
    client = kind(f"{origin}:{port}", token=token, timeout=TIMEOUT_S)
    return lambda method, *arguments, **options: getattr(client, method)(*arguments, **options)


def connect_to_valkey(library: str, port: int, has_tls: bool) -> Callable[..., Any]:
    # redis-py uses this parser whenever it can import it, but `pip install redis` does not install it.
    if "hiredis" not in library:
        sys.modules["hiredis"] = None  # type: ignore[assignment]
    import redis.asyncio  # type: ignore[import-not-found]

    kind = redis.asyncio.Redis if library.endswith("asyncio") else redis.Redis
    host = "localhost" if has_tls else "127.0.0.1"
    client = kind(host=host, port=port, ssl=has_tls, protocol=2, socket_timeout=TIMEOUT_S)

    def call(method: str, *arguments: Any, **_: Any) -> Any:
        if method != "pipeline":
            return client.execute_command(method, *arguments)
        pipeline = client.pipeline(transaction=False)
        for command in arguments:
            pipeline.execute_command(*command)
        return pipeline.execute()

    return call


def connect_to_etcd(port: int) -> Callable[..., Any]:
    import grpc  # type: ignore[import-not-found, import-untyped, unused-ignore]

    settings = [("grpc.enable_http_proxy", 0), ("grpc.max_receive_message_length", -1)]
    channel = grpc.insecure_channel(f"127.0.0.1:{port}", settings)

    def call(method: str, message: bytes) -> None:
        channel.unary_unary(method)(message, timeout=TIMEOUT_S)
        if method.endswith("/Lock"):
            time.sleep(TURN_S)

    return call


def run_blocking(call: Callable[..., Any], steps: list[Step], callers: int) -> None:
    def run_share(first: int) -> None:
        for step in steps[first::callers]:
            for method, arguments, options in step:
                result = call(method, *arguments, **options)
                if isinstance(result, Iterator):
                    for _ in result:
                        pass

    if callers == 1:
        run_share(0)
        return
    with ThreadPoolExecutor(callers) as pool:
        list(pool.map(run_share, range(callers)))


async def run_async(call: Callable[..., Any], steps: list[Step], callers: int) -> None:
    async def run_share(first: int) -> None:
        for step in steps[first::callers]:
            for method, arguments, options in step:
                result = call(method, *arguments, **options)
                if isinstance(result, AsyncIterator):
                    async for _ in result:
                        pass
                else:
                    await result

    await asyncio.gather(*map(run_share, range(callers)))


def decode_bytes(fields: dict[str, Any]) -> Any:
    return base64.b64decode(fields["base64"]) if "base64" in fields else fields


def main(library: str) -> None:
    port = None
    with asyncio.Runner() as runner:
        for line in sys.stdin:
            sample = json.loads(line, object_hook=decode_bytes)
            if sample["port"] != port:
                port = sample["port"]
                call = connect(library, port, sample.get("token"))
            # Otherwise a collection during the calls would also traverse their whole input.
            gc.freeze()

            begun = time.process_time()
            try:
                if library.endswith("asyncio"):
                    runner.run(run_async(call, sample["steps"], sample["callers"]))
                else:
                    run_blocking(call, sample["steps"], sample["callers"])
            except (AttributeError, TypeError) as error:
                print(json.dumps({"absent": str(error)}), flush=True)
            else:
                print(json.dumps({"seconds": time.process_time() - begun}), flush=True)
            gc.unfreeze()


if __name__ == "__main__":
    main(sys.argv[1])
