"""The writes of the store, which clients and locks share."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from ._types import Change, Condition, Receipt, checked, list_of, texts, ttl_ms

#: The default of `if_version` and `context`. It is not `None`, because a missing version or context must not
#: turn a conditional write into an unconditional one.
UNSET = "(not given)"


class AsyncWrites:
    """The write methods. By default, a write replaces all values that the answering replica has.

    If you call them on a lock, they are guarded: they take effect only while you hold it.
    """

    async def put(
        self,
        key: str,
        value: str | bytes,
        *,
        ttl: float | None = None,
        if_version: str = UNSET,
        if_absent: bool = False,
        context: str = UNSET,
    ) -> Receipt:
        """Writes a text or bytes. With `ttl`, the value expires after so many seconds.

        `if_version` and `if_absent` are conditions. See `batch` for conditions and for `context`.
        """
        is_text = isinstance(checked("value", value, str, bytes, bytearray), str)
        change = {"put": {**texts(key=key), "value": value}}
        if ttl is not None or not is_text:
            # The caller may change a `bytearray` before a retry.
            blob: Any = {"text": value} if isinstance(value, str) else {"bytes": bytes(value)}
            change = {"write": {"key": key, "value": blob, "ttl_ms": None if ttl is None else ttl_ms(ttl)}}

        return await self._write([change], _conditions(key, if_version, if_absent), context)

    async def delete(self, key: str, *, if_version: str = UNSET, context: str = UNSET) -> Receipt:
        """Deletes a key. The options are those of `put`."""
        change = {"delete": checked("key", key, str)}
        return await self._write([change], _conditions(key, if_version, False), context)

    async def delete_prefix(self, prefix: str) -> Receipt:
        """Deletes all keys that begin with `prefix`, which must not be empty."""
        if not checked("prefix", prefix, str):
            raise ValueError("the empty prefix would delete all keys: call `delete_all()` if you mean that")
        return await self._write([{"delete_prefix": prefix}])

    async def add(self, key: str, amount: int = 1, *, ttl: float | None = None) -> Receipt:
        """Adds to a counter. The amount can be negative. With `ttl`, it counts only for so many seconds."""
        addition = {**texts(key=key), "amount": checked("amount", amount, int)}
        return await self._write([{"add": addition | _expiry(ttl)}])

    async def insert(self, key: str, element: str, *, ttl: float | None = None) -> Receipt:
        """Adds an element to a set. With `ttl`, the element expires after so many seconds."""
        return await self._write([{"insert": texts(key=key, element=element) | _expiry(ttl)}])

    async def remove(self, key: str, element: str) -> Receipt:
        """Removes an element from a set."""
        return await self._write([{"remove": texts(key=key, element=element)}])

    async def set_field(self, key: str, field: str, value: str, *, ttl: float | None = None) -> Receipt:
        """Writes a field of a map, for `ttl` seconds if given. Of concurrent writes, one wins everywhere."""
        return await self._write([{"set_field": texts(key=key, field=field, value=value) | _expiry(ttl)}])

    async def delete_field(self, key: str, field: str) -> Receipt:
        """Deletes a field of a map."""
        return await self._write([{"delete_field": texts(key=key, field=field)}])

    async def push(self, key: str, value: str, *, ttl: float | None = None) -> Receipt:
        """Adds an element at the end of a list. With `ttl`, it expires after so many seconds."""
        return await self._write([{"push": texts(key=key, value=value) | _expiry(ttl)}])

    async def pull(self, key: str, place: Any) -> Receipt:
        """Removes the element of a list that `get_list` has shown with this place."""
        return await self._write([{"pull": {**texts(key=key), "place": place}}])

    async def batch(
        self, changes: Iterable[Change], *, conditions: Iterable[Condition] = (), context: str = UNSET
    ) -> Receipt:
        """Applies all of these changes, or none.

        With conditions, the batch is ordered and needs a quorum, and a false one raises `Declined`. With
        the `context` of a `lookup`, it replaces only the values that this read has seen.
        """
        changes = list_of("changes", changes, Mapping)
        return await self._write(changes, list_of("conditions", conditions, Mapping), context, is_batch=True)

    async def _write(
        self, changes: list[Any], conditions: Sequence[Any] = (), context: str = UNSET, is_batch: bool = False
    ) -> Receipt:
        raise NotImplementedError


def operation(changes: list[Any], conditions: Sequence[Any], context: str, is_batch: bool) -> Any:
    """Returns the update for the arguments of `_write`."""
    if context is UNSET:
        batch = {"conditions": conditions, "changes": changes}
        return {"batch": batch} if conditions or is_batch else changes[0]

    if conditions:
        raise ValueError("a write with `context` can have no condition and no lock: leave out one of them")
    return {"with_context": {**texts(context=context), "changes": changes}}


def removals_of(key: str, values: list[Any]) -> list[Change]:
    """Returns a removal for each element in the JSON values of a page, in their order."""
    removals: list[Change] = []
    for value in values:
        removals += ({"remove": {"key": key, "element": element}} for element in value.get("set", ()))
        removals += ({"delete_field": {"key": key, "field": field}} for field in value.get("map", ()))
        removals += ({"pull": {"key": key, "place": place}} for place, _ in value.get("list", ()))
    return removals


def has_ttl(changes: list[Any]) -> bool:
    for change in changes:
        for fields in change.values():
            if isinstance(fields, (dict, Mapping)) and fields.get("ttl_ms") is not None:
                return True
    return False


def _expiry(ttl: float | None) -> dict[str, Any]:
    return {} if ttl is None else {"ttl_ms": ttl_ms(ttl)}


def _conditions(key: str, version: str, is_absent: bool) -> list[Condition]:
    if version is UNSET:
        return [{"absent": key}] if checked("if_absent", is_absent, bool) else []
    if is_absent is not False:
        raise ValueError("an absent key has no version: pass either `if_version` or `if_absent`")
    return [{"version": {"key": key, "any_of": [checked("if_version", version, str)]}}]
