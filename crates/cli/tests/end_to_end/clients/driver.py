"""Makes calls with the Python client, and prints each result as a line of JSON.

It gets the requests of script.rs, or with the argument `threads` or `asyncio` the calls of clients/rig.py.
"""

import asyncio
import inspect
import json
import os
import sys
import threading
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).parents[5] / "clients" / "python"))

from chinwag import AsyncClient, Client, Error, OutcomeUnknown, SessionLost


def connect(order, session=""):
    """Returns a client with a named session, because the checks allow no new beginning."""
    return Client(order["urls"], token=order["token"], session=session, timeout=order["seconds"])


def send(client, order):
    try:
        if "update" in order:
            result = {"id": client.update(order["update"]).id}
        else:
            # As in the HTTP API, `next` stands beside the answer.
            answer = client.query(order["query"])
            result = {"next": answer.pop("next", None), "answer": answer}
    except Error as error:
        result = {"status": error.status, "message": str(error), "may_take_effect": error.may_take_effect}
    except Exception as error:
        result = {"exception": repr(error)}
    print(json.dumps(result), flush=True)


def serve_requests():
    lasting = settings = None
    for order in map(json.loads, sys.stdin):
        # The time limit and the servers of a client are fixed, so another client continues the session.
        wanted = (order["seconds"], sorted(order["urls"]))
        if wanted != settings:
            settings = wanted
            lasting = connect(order, lasting.session if lasting else "")
        if order["mode"] == "Same":
            send(lasting, order)
        elif order["mode"] == "New":
            with connect(order) as client:
                send(client, order)
        elif os.fork() == 0:
            send(lasting, order)
            os._exit(0)
        else:
            os.wait()


def serve_calls(is_async):
    objects = {}

    async def result_of(on, name, args, options):
        if name == "connect":
            return (AsyncClient if is_async else Client)(*args, **options)
        if name == "next":
            return await anext(objects[on]) if is_async else next(objects[on])
        if name == "resolve":
            args.append(lambda values: "+".join(sorted(values)))
        result = getattr(objects[on], name)
        result = result(*args, **options) if callable(result) else result
        if name == "scan":
            return [item async for item in result] if is_async else list(result)
        return await result if inspect.isawaitable(result) else result

    def plain(data):
        return sorted(data) if isinstance(data, set) else getattr(data, "__dict__", None) or dict(data)

    async def answer(id, on, call, args, options):
        try:
            objects[id] = await result_of(on, call, args, options)
            is_object = call in ("connect", "with_session", "lock", "watch", "subscribe")
            reply = {"result": None if is_object else objects[id]}
        except Exception as error:
            kind = "Invalid" if isinstance(error, ValueError) else type(error).__name__
            if isinstance(error, SessionLost) and isinstance(error, OutcomeUnknown):
                kind = "SessionLost and OutcomeUnknown"
            reply = {"error": kind, "message": str(error)}
        with printing:
            print(json.dumps({"id": id, **reply}, default=plain), flush=True)

    printing, loop = threading.Lock(), asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    for order in map(json.loads, sys.stdin):
        if is_async:
            objects["task", order["id"]] = asyncio.run_coroutine_threadsafe(answer(**order), loop)
        else:
            threading.Thread(target=asyncio.run, args=[answer(**order)], daemon=True).start()


serve_calls(sys.argv[1] == "asyncio") if sys.argv[1:] else serve_requests()
