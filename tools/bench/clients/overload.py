"""Sends puts at given rates, whatever the answers are, through chinwag's asyncio client or to etcd over gRPC.

Usage: overload.py CLIENT PORT TIMEOUT_S. `Callers` in benchmarks/overload.py describes the input and the output.
"""

import asyncio
import contextlib
import gc
import json
import secrets
import sys
import time

import chinwag
import grpc

# The number of calls that chinwag's client has in progress.
POOL_SIZE = 64
TICK_S = 0.005


def connect(client, port, timeout_s):
    """Returns the client's function for a put."""
    if client == "chinwag":
        ours = chinwag.AsyncClient(f"http://127.0.0.1:{port}", timeout=timeout_s)
        # Calls of `put` would share their requests, and the sender would be overloaded before the server.
        return lambda key, value: ours.batch([{"put": {"key": key, "value": value}}])

    channel = grpc.aio.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)])
    call = channel.unary_unary("/etcdserverpb.KV/Put")

    async def put(key, value, timeout_s=timeout_s):
        # A PutRequest in protobuf. Each length fits into one byte.
        await call(b"\x0a%c%b\x12%c%b" % (len(key), key.encode(), len(value), value.encode()), timeout=timeout_s)

    return put if client == "etcd" else pooled(put, timeout_s)


def pooled(put, timeout_s):
    """Limits the calls in progress and serves the newest waiter first, as chinwag's client does."""
    waiters = []
    free = POOL_SIZE

    async def put_in_turn(key, value):
        nonlocal free
        end = time.monotonic() + timeout_s
        if free:
            free -= 1
        else:
            waiters.append(turn := asyncio.Future())
            await asyncio.wait([turn], timeout=timeout_s)
            if turn.cancel():
                raise TimeoutError

        try:
            await put(key, value, end - time.monotonic())
        finally:
            while waiters and waiters[-1].cancelled():
                waiters.pop()
            if waiters:
                waiters.pop().set_result(None)
            else:
                free += 1

    return put_in_turn


async def sample(put, timeout_s, phases, callers):
    begun = time.monotonic()
    successes = []
    lag_s = 0

    def now():
        return time.monotonic() - begun

    async def call(due):
        with contextlib.suppress(chinwag.Error, grpc.RpcError, TimeoutError):
            await put(secrets.token_hex(8), secrets.token_urlsafe(75))
            if (ended := now()) <= due + timeout_s:
                successes.append((due, ended))

    async def repeat(end):
        while now() < end:
            await call(now())

    async with asyncio.TaskGroup() as tasks:
        start = 0
        for rate, seconds in phases:
            for _ in range(callers):
                tasks.create_task(repeat(start + seconds))
            for number in range(round(rate * seconds)):
                due = start + number / rate
                while now() < due:
                    await asyncio.sleep(TICK_S)
                lag_s = max(lag_s, now() - due)
                tasks.create_task(call(due))
            start += seconds

    return {"successes": successes, "lag_s": lag_s}


async def main():
    timeout_s = float(sys.argv[3])
    put = connect(sys.argv[1], int(sys.argv[2]), timeout_s)
    # With thousands of waiting calls, a garbage collection would delay the load.
    gc.disable()

    while line := await asyncio.to_thread(sys.stdin.readline):
        print(json.dumps(await sample(put, timeout_s, **json.loads(line))), flush=True)
        gc.collect()


if __name__ == "__main__":
    asyncio.run(main())
