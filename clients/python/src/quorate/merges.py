"""Ready-made merges, for `update` and `get`.

When two clients change a key at the same moment, both values stay. A merge makes one of them. Use the same merge
for every call on a key: it also decides how the value is stored.

Any function of two values will do as well. It must give the same result whichever value comes first, and when a
value is merged again.
"""

import copy
import functools
import os
import reprlib
import secrets
import time
from collections.abc import Callable, Iterable
from typing import Any

from ._values import to_json


class Merge[V]:
    """How values of type V are stored, and how two stored values become one."""

    def join(self, left: Any, right: Any) -> Any:
        """Make one stored value of two."""
        raise NotImplementedError

    def load(self, stored: Any) -> V:
        """Return what users see of a stored value, which is None if the key is absent."""
        return stored  # type: ignore[no-any-return]

    def dump(self, stored: Any, value: V) -> Any:
        """Return what to store when `value` replaces what `load(stored)` returned."""
        return value

    def join_all(self, values: Iterable[Any]) -> Any:
        """Make one stored value of any number; None of none."""
        return functools.reduce(self.join, values) if values else None


type MergeLike[V] = Merge[V] | Callable[[V, V], V]


class ShapeError(TypeError):
    """A stored value is not of the shape in which a merge stores its values."""


class _ReadyMade[V](Merge[V]):
    """A merge that knows its stored shape, and refuses values of any other."""

    _expected: str
    _empty: tuple[Any, ...] = (None, [], {})
    """Values that count as an absent key."""

    def _fits(self, stored: Any) -> bool:
        raise NotImplementedError

    def join_all(self, values: Iterable[Any]) -> Any:
        values = [value for value in values if value not in self._empty]
        for value in values:
            if not self._fits(value):
                advice = "Use the same merge for every call on a key, or read this value without a merge"
                raise ShapeError(f"{self._expected}, but found {reprlib.repr(value)}. {advice}")
        return super().join_all(values)


class _Function[V](Merge[V]):
    def __init__(self, function: Callable[[V, V], V]) -> None:
        self.join = function  # type: ignore[method-assign, assignment]


def merge_of[V](merge: MergeLike[V]) -> Merge[V]:
    """Return a merge that was given as such, or as a function of two values."""
    if isinstance(merge, Merge):
        return merge
    if not callable(merge):
        raise TypeError(f"`merge` must be a function of two values or a merge such as `newest`, got {merge!r}")
    return _Function(merge)


def _text(value: Any) -> str:
    """Give all JSON values one order, the same for every client."""
    return to_json(value, sort=True)


class _Union(_ReadyMade[set[Any]]):
    _expected = "`union` stores a list of strings or numbers"

    def _fits(self, stored: Any) -> bool:
        return isinstance(stored, list) and not any(isinstance(element, (list, dict)) for element in stored)

    def join(self, left: list[Any], right: list[Any]) -> list[Any]:
        return [value for _, value in sorted({_text(value): value for value in [*left, *right]}.items())]

    def load(self, stored: list[Any] | None) -> set[Any]:
        return set(stored or ())

    def dump(self, stored: list[Any] | None, value: Iterable[Any]) -> list[Any]:
        if isinstance(value, (str, bytes)):
            raise TypeError(f"the value of a union must be a set, got {value!r}")
        elements = list(value)
        for element in elements:
            if isinstance(element, (tuple, list, dict)):  # `load` could not put it into a set again
                raise TypeError(f"the elements of a union must be strings or numbers, got {element!r}")
        return self.join(elements, [])


class _Counter(_ReadyMade[int]):
    """Stores `{entry: [version, sum]}`; the number is the sum of all entries.

    An entry belongs to one process. Each version of it is written once and includes those before, so of two copies the
    one with the higher version is right.
    """

    _expected = "`counter` stores an object with an entry for each process (for a plain number, use `add`)"
    _empty = (None, [], {}, 0)

    def __init__(self) -> None:
        self._last: dict[str, int] = {}  # the last version of each entry of this process
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._last.clear)

    def _fits(self, stored: Any) -> bool:
        return isinstance(stored, dict) and all(
            isinstance(entry, list) and len(entry) == 2 and all(isinstance(part, (int, float)) for part in entry)
            for entry in stored.values()
        )

    def join(self, left: dict[str, list[int]], right: dict[str, list[int]]) -> dict[str, list[int]]:
        return {entry: max(left.get(entry, [0]), right.get(entry, [0])) for entry in {**left, **right}}

    def load(self, stored: dict[str, list[int]] | None) -> int:
        return sum(part for _, part in (stored or {}).values())

    def dump(self, stored: dict[str, list[int]] | None, value: int) -> dict[str, list[int]]:
        entries = stored or {}
        amount = value - self.load(entries)
        if amount == 0:
            return entries
        entry = self._take(entries)
        version, part = entries.get(entry, [0, 0])
        self._last[entry] = version + 1
        return {**entries, entry: [version + 1, part + amount]}

    def _take(self, entries: dict[str, list[int]]) -> str:
        """Return an entry whose last version is the one that is stored, or else a new one.

        `pop` lets only one thread have it.
        """
        for entry, (version, _) in entries.items():
            if self._last.get(entry) == version and self._last.pop(entry, None) == version:
                return entry
        if len(self._last) >= 100_000:
            self._last.clear()
        return secrets.token_urlsafe(6)


class _Newest(_ReadyMade[Any]):
    """Stores `{"at": microseconds, "value": value}`."""

    _expected = "`newest` stores an object with the fields `at` and `value`"

    def _fits(self, stored: Any) -> bool:
        return isinstance(stored, dict) and isinstance(stored.get("at"), (int, float)) and "value" in stored

    def join(self, left: dict[str, Any], right: dict[str, Any]) -> dict[str, Any]:
        return max(left, right, key=lambda stored: (stored["at"], _text(stored)))

    def load(self, stored: dict[str, Any] | None) -> Any:
        return copy.deepcopy(stored["value"]) if stored else None

    def dump(self, stored: dict[str, Any] | None, value: Any) -> dict[str, Any]:
        if stored and _text(stored["value"]) == _text(value):
            return stored
        seen = stored["at"] if stored else 0
        return {"at": max(time.time_ns() // 1000, seen + 1), "value": value}


class _Fields(_ReadyMade[dict[str, Any]]):
    _expected = "`fields` stores an object"

    def __init__(self, merges: dict[str, MergeLike[Any]]) -> None:
        self._merges = {name: merge_of(merge) for name, merge in merges.items()}

    def _of(self, name: str) -> Merge[Any]:
        return self._merges.get(name, newest)

    def _fits(self, stored: Any) -> bool:
        if not isinstance(stored, dict):
            return False
        for name, field in stored.items():
            try:
                self._of(name).join_all([field])
            except ShapeError as error:
                raise ShapeError(f"in the field {name!r}, {error}") from None
        return True

    def join(self, left: dict[str, Any], right: dict[str, Any]) -> dict[str, Any]:
        both = {name: self._of(name).join(left[name], right[name]) for name in left.keys() & right.keys()}
        return {**left, **right, **both}

    def load(self, stored: dict[str, Any] | None) -> dict[str, Any]:
        stored = stored or {}
        names = {*stored, *self._merges}
        return {name: self._of(name).load(stored.get(name)) for name in names}

    def dump(self, stored: dict[str, Any] | None, value: dict[str, Any]) -> dict[str, Any]:
        stored = stored or {}
        return {name: self._of(name).dump(stored.get(name), field) for name, field in value.items()}


union: Merge[set[Any]] = _Union()
"""A set of strings or numbers. Conflicting sets are united.

Wrong if elements are removed: one comes back if another client updates the set at that moment. Use the client's
`insert` and `remove` for that.
"""

counter: Merge[int] = _Counter()
"""A whole number to which clients add. Every addition counts exactly once.

Wrong for a number that is set, such as a price: use `newest`. Wrong if thousands of short-lived processes add to one
key: the record keeps about 25 bytes for each process and thread that ever did. The client's `add` has neither limit.
"""

newest: Merge[Any] = _Newest()
"""Any value. Of conflicting values the one that was written last stays, by the clocks of the clients.

Wrong if every write matters, because all but one are dropped, and if the clients' clocks differ by more than the
time between two writes.
"""


def fields(**merges: MergeLike[Any]) -> Merge[dict[str, Any]]:
    """Merge objects field by field: the named fields by their merges, all others by `newest`.

    Wrong if fields depend on each other, such as a street and its city: one may come from each client. Wrong if
    fields are deleted: one comes back if another client updates the object at that moment. Set it to None instead.
    """
    return _Fields(merges)
