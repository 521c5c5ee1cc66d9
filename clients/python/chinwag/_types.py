"""The types of arguments and results, with their checks and their JSON form."""

import base64
import json
import math
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Literal, NotRequired, TypedDict, TypeVar

T = TypeVar("T")

_KeyValue = TypedDict("_KeyValue", {"key": str, "value": str})
_Amount = TypedDict("_Amount", {"key": str, "amount": int, "ttl_ms": NotRequired[int]})
_Element = TypedDict("_Element", {"key": str, "element": str})
_Field = TypedDict("_Field", {"key": str, "field": str})
_FieldValue = TypedDict("_FieldValue", {"key": str, "field": str, "value": str, "ttl_ms": NotRequired[int]})
_NewElement = TypedDict("_NewElement", {"key": str, "element": str, "ttl_ms": NotRequired[int]})
_NewItem = TypedDict("_NewItem", {"key": str, "value": str, "ttl_ms": NotRequired[int]})
_Place = TypedDict("_Place", {"key": str, "place": Any})
_Between = TypedDict(
    "_Between", {"key": str, "value": str, "after": Any, "before": Any, "ttl_ms": NotRequired[int]}
)
_Text = TypedDict("_Text", {"text": str})
_Bytes = TypedDict("_Bytes", {"bytes": bytes})
_Blob = TypedDict("_Blob", {"key": str, "value": _Text | _Bytes, "ttl_ms": NotRequired[int | None]})
_Versions = TypedDict("_Versions", {"key": str, "any_of": list[str]})
_Holder = TypedDict("_Holder", {"key": str, "holder": str})


class Change(TypedDict, total=False):
    """A change in a batch. It has exactly one of these fields."""

    put: _KeyValue
    write: _Blob
    delete: str
    delete_prefix: str
    add: _Amount
    insert: _NewElement
    remove: _Element
    set_field: _FieldValue
    delete_field: _Field
    push: _NewItem
    #: Inserts between the places `after` and `before`, which must be adjacent. So `after` is `None` only if
    #: `before` is the first element, and `before` is `None` only if `after` is the last one.
    push_between: _Between
    pull: _Place


class Condition(TypedDict, total=False):
    """A condition of a batch. It has exactly one of these fields."""

    absent: str
    present: str
    equals: _KeyValue
    version: _Versions
    not_version: _Versions
    holder: _Holder


class Changed(TypedDict):
    """A key is new or has changed. The fields are those of `Item`."""

    kind: Literal["changed"]
    key: str
    values: list[Any]
    version: str
    ttl: float | None


class Absent(TypedDict):
    """A watched key no longer has a value."""

    kind: Literal["absent"]
    key: str


class Complete(TypedDict):
    """The watch's local copy is complete. This event follows the initial load and each reload."""

    kind: Literal["complete"]


class Reloading(TypedDict):
    """The watch's local copy is out of date until the next `complete`.

    The watch begins to load all keys again, or a load has taken another 5 s.
    """

    kind: Literal["reloading"]


class Disconnected(TypedDict):
    """The data can be out of date, because the server is gone or has no contact with a quorum."""

    kind: Literal["disconnected"]
    reason: str


class Connected(TypedDict):
    """The watch has a server again."""

    kind: Literal["connected"]


Event = Changed | Absent | Complete | Reloading | Disconnected | Connected


class ElementsChanged(TypedDict):
    """The present state of the elements that `watch_elements` follows."""

    kind: Literal["changed"]
    #: The values that `elements` would yield for its first page.
    values: list[Any]
    #: The number of all elements of the key.
    length: int
    #: The `after` with which `elements` reads the remaining ones, or `None` if there are none.
    after: str | None


ElementsEvent = ElementsChanged | Disconnected | Connected


@dataclass(frozen=True)
class Receipt:
    """The acknowledgement of an update."""

    id: str
    #: The position of an ordered update among all ordered ones, or `None` for a causal update.
    position: int | None
    #: The operation that the service decided on, if the service reports one.
    outcome: Any


@dataclass(frozen=True)
class Item:
    """A key of the store that has a value."""

    key: str
    #: The values: several after concurrent writes, the latest one last.
    values: list[Any]
    #: Changes whenever the values do. Pass it as `if_version` for a conditional write.
    version: str
    #: The time to live with which the key was written, in seconds. This is not the remaining time.
    ttl: float | None


@dataclass(frozen=True)
class Entry:
    """The result of `lookup`. An absent key has no values and no version."""

    values: list[Any]
    version: str | None
    ttl: float | None
    #: A write with this context replaces only the values that this read has seen.
    context: str


@dataclass(frozen=True)
class Part:
    """A text, bytes, an addition to a counter, or adjacent elements of a key that expire together."""

    key: str
    value: Any
    #: The time to live with which the part was written, in seconds.
    ttl: float | None
    #: The time at which the part expires, in seconds since 1970.
    expires: float | None


@dataclass(frozen=True)
class Replica:
    """A replica, as another one sees it."""

    replica: int
    answers: bool
    #: Does it have everything that the session has seen?
    has_session: bool


@dataclass(frozen=True)
class TooLarge:
    """A placeholder for `size` bytes that do not fit into one answer.

    They are either older concurrent values or a collection, which `elements` can read in pages.
    """

    size: int


_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))

_DECODERS: dict[str, Callable[[Any], Any]] = {
    "bytes": base64.b64decode,
    "counter": int,
    "set": set,
    "list": lambda pairs: list(map(tuple, pairs)),
    "too_large": lambda size: TooLarge(int(size)),
}


def decode_item(item: dict[str, Any]) -> Item:
    return Item(item["key"], decode_values(item["values"]), item["version"], _from_ms(item["ttl_ms"]))


def decode_part(part: dict[str, Any]) -> Part:
    value = decode_value(part["value"])
    return Part(part["key"], value, _from_ms(part["ttl_ms"]), _from_ms(part["expires_ms"]))


def _from_ms(ms: str | None) -> float | None:
    return None if ms is None else int(ms) / 1000


def decode_values(values: list[dict[str, Any]]) -> list[Any]:
    """Returns values as `str`, `bytes`, `int`, `set` and `dict`, and lists as pairs of place and text."""
    return list(map(decode_value, values))


def decode_value(tagged: dict[str, Any]) -> Any:
    [(kind, value)] = tagged.items()
    return _DECODERS[kind](value) if kind in _DECODERS else value


def copy_values(values: list[Any]) -> list[Any]:
    """Returns decoded values that a caller can change. The elements of collections are immutable."""
    return [value.copy() if isinstance(value, (set, dict, list)) else value for value in values]


def shallow_copy(original: T) -> T:
    """Copies an object that has only ordinary attributes, far more quickly than `copy.copy`."""
    other = object.__new__(type(original))
    vars(other).update(vars(original))
    return other


def to_json(data: object) -> bytes:
    return _ENCODER.encode(_encodable(data)).encode()


def text_to_json(name: str, text: str) -> bytes:
    """Encodes an argument that must be a text, for a tenth of the cost of a whole request in `to_json`."""
    return _ENCODER.encode(checked(name, text, str)).encode()


def _encodable(data: object, field: object = None) -> object:
    if isinstance(data, str):
        return data

    # The test for `dict` is several times faster than that for `Mapping`.
    if isinstance(data, (dict, Mapping)):
        fields = {}
        for name, value in data.items():
            if not isinstance(name, str) and type(name) is not int:
                raise TypeError(f"the names of fields must be `str`, and found {list(data)!r}")
            fields[name] = value if isinstance(value, str) else _encodable(value, name)
        return fields

    if isinstance(data, list | tuple):
        return [_encodable(value) for value in data]

    if not isinstance(data, bytes | bytearray):
        return data
    if field != "bytes":
        raise TypeError('found `bytes` in place of a text: decode them, or write the value as {"bytes": ...}')
    return base64.b64encode(data).decode()


def checked(name: str, value: T, *kinds: type) -> T:
    """Returns an argument if it has one of these types. A `bool` does not count as a number."""
    if type(value) in kinds:
        return value
    if not isinstance(value, kinds) or isinstance(value, bool):
        wanted = " or ".join(f"`{kind.__name__}`" for kind in kinds)
        raise TypeError(f"`{name}` must be {wanted}, not `{type(value).__name__}`")
    return value


def texts(**arguments: str) -> Any:
    """Returns the arguments as fields of a request, if all are texts."""
    return {name: checked(name, value, str) for name, value in arguments.items()}


def several(name: str, values: T) -> T:
    """Returns an iterable argument. Refuses a single value that happens to be iterable, such as a `str`."""
    if values is None or isinstance(values, str | bytes | bytearray | Mapping):
        raise TypeError(f"`{name}` must be a list or another iterable, not `{type(values).__name__}`")
    return values


def list_of(name: str, values: Iterable[T], kind: type) -> list[T]:
    elements = list(several(name, values))
    for index, element in enumerate(elements):
        # Only a wrong element needs its name, which costs more than the test.
        if not isinstance(element, kind):
            checked(f"{name}[{index}]", element, kind)
    return elements


def seconds(name: str, value: float, *, may_be_zero: bool = False) -> float:
    if not 0 <= checked(name, value, int, float) < math.inf or (value == 0 and not may_be_zero):
        raise ValueError(f"`{name}` must be a positive, finite number of seconds, not {value}")
    return value


def ttl_ms(ttl: float) -> int:
    """Converts seconds to milliseconds, rounding up because nothing may expire early.

    The inner `round` keeps a floating-point error from adding a millisecond.
    """
    return math.ceil(round(seconds("ttl", ttl) * 1000, 6))
