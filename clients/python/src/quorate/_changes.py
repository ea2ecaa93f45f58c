"""The bodies of requests that change a counter, a set or a map."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from ._values import to_json


def addition(amount: int) -> dict[str, Any]:
    """The change that adds to a counter or to a field."""
    if isinstance(amount, bool) or not isinstance(amount, int):
        raise TypeError(f"the amount to add must be an int, got {amount!r}")
    return {"add": amount}


def strings(members: Iterable[str]) -> list[str]:
    """The members of a set, as a change lists them."""
    for member in members:
        if not isinstance(member, str):
            raise TypeError(f"a member must be a string, got {member!r}: pass each member as a separate argument")
    return list(members)


def fields(values: Mapping[str, Any], amounts: Mapping[str, int], removed: Iterable[str]) -> dict[str, Any]:
    """The change that sets fields of a map, adds to them and removes them."""
    if isinstance(removed, str):
        raise TypeError(f"`remove` must be a list of names, got {removed!r}: write [{removed!r}]")
    to_json(dict(values))  # in the change itself, an error would name every field "set"
    changes: dict[str, Any] = {}
    for part in (
        {name: {"set": value} for name, value in values.items()},
        {name: addition(amount) for name, amount in amounts.items()},
        {name: {"remove": True} for name in removed},
    ):
        if twice := changes.keys() & part.keys():
            raise ValueError(f"the field {min(twice)!r} must be in only one of `set`, `add` and `remove`")
        changes.update(part)
    return {"fields": changes}
