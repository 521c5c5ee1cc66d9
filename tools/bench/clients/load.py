"""Sends one request after another through chinwag's blocking client or through redis-py.

Usage: load.py LIBRARY PORT. `Script` in benchmarks/loopback.py describes the input and the output.
"""

import json
import sys
import time


def connect(library, port):
    """Returns the library's functions for a get and a put."""
    if library == "chinwag":
        import chinwag

        client = chinwag.Client([f"http://127.0.0.1:{port}"])
        return client.get, client.put

    is_tuned = library == "redis-py, tuned"
    if not is_tuned:
        # redis-py uses this parser whenever it can import it, but `pip install redis` does not install it.
        sys.modules["hiredis"] = None
    import redis

    assert redis.utils.HIREDIS_AVAILABLE == is_tuned, "redis-py has chosen the wrong parser"
    client = redis.Redis("127.0.0.1", port, single_connection_client=is_tuned)
    return client.get, client.set


def sample(get, put, work, entries, count, ms):
    requests = 0
    begun = time.monotonic()
    end = begun + ms / 1000

    while requests < count and time.monotonic() < end:
        key, value = entries[requests % len(entries)]
        if work != "get":
            put(key, value)
        elif get(key) is None:
            sys.exit(f"key {key} has no value")
        requests += 1

    return {"per_second": requests / (time.monotonic() - begun)}


def main():
    get, put = connect(sys.argv[1], int(sys.argv[2]))
    for line in sys.stdin:
        print(json.dumps(sample(get, put, **json.loads(line))), flush=True)


if __name__ == "__main__":
    main()
