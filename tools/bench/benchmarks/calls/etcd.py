"""The requests of etcd, in Protocol Buffers. The numbers of the fields are those of its `rpc.proto`."""

from benchmarks.calls.callers import Step, call

LEASE_S = 600

Field = tuple[int, int | str | bytes]


def get(key: str) -> Step:
    """Returns a linearizable read."""
    return call("/etcdserverpb.KV/Range", message((1, key)))


def scan(prefix: str, limit: int = 0, *, backward: bool = False, count_only: bool = False) -> Step:
    order = 2 if backward else 0
    request = message(*key_range(prefix), (3, limit), (5, order), (9, count_only))
    return call("/etcdserverpb.KV/Range", request)


def delete_prefix(prefix: str) -> Step:
    return call("/etcdserverpb.KV/DeleteRange", message(*key_range(prefix)))


def put_all(values: dict[str, str], *, if_absent: bool = False, lease: int = 0) -> Step:
    # An absent key has the creation revision 0.
    conditions = [(1, message((2, 1), (3, key), (5, 0))) for key in values if if_absent]
    puts = [(2, message((2, message((1, key), (2, value), (3, lease))))) for key, value in values.items()]
    return call("/etcdserverpb.KV/Txn", message(*conditions, *puts))


def grant(lease: int) -> Step:
    return call("/etcdserverpb.Lease/LeaseGrant", message((1, LEASE_S), (2, lease)))


def take_turn(name: str, lease: int) -> Step:
    lock = call("/v3lockpb.Lock/Lock", message((1, name), (2, lease)))
    return lock + call("/v3lockpb.Lock/Unlock", message((1, f"{name}/{lease:x}")))


def key_range(prefix: str) -> list[Field]:
    return [(1, prefix), (2, prefix[:-1] + chr(ord(prefix[-1]) + 1))]


def message(*fields: Field) -> bytes:
    encoded = bytearray()
    for number, value in fields:
        if isinstance(value, int):
            encoded += varint(number << 3) + varint(value)
        else:
            data = value.encode() if isinstance(value, str) else value
            encoded += varint(number << 3 | 2) + varint(len(data)) + data
    return bytes(encoded)


def varint(number: int) -> bytes:
    encoded = bytearray()
    while number >= 0x80:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*encoded, number])
