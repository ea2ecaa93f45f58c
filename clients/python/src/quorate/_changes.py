"""The bodies of requests that change a counter, a set, a map or a sorted set."""

import math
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
    to_json(dict(values))  # in the change itself, an error would name every field "set"
    return {"fields": _by_name("field", values, {name: addition(amount) for name, amount in amounts.items()}, removed)}


def scores(values: Mapping[str, float], amounts: Mapping[str, float], removed: Iterable[str]) -> dict[str, Any]:
    """The change that sets scores of a sorted set, adds to them and removes members."""
    additions = {name: {"add": _score(name, amount)} for name, amount in amounts.items()}
    new = {name: _score(name, score) for name, score in values.items()}
    return {"scores": _by_name("member", new, additions, removed)}


def _score(member: str, score: float) -> float | str:
    if isinstance(score, bool) or not isinstance(score, (int, float)):
        raise TypeError(f"the score of {member!r} must be an int or a float, got {score!r}")
    if math.isnan(score):
        raise ValueError(f"the score of {member!r} must not be NaN")
    return str(float(score)) if math.isinf(score) else score


def _by_name(noun: str, values: Mapping[str, Any], additions: dict[str, Any], removed: Iterable[str]) -> dict[str, Any]:
    if isinstance(removed, str):
        raise TypeError(f"`remove` must be a list of names, got {removed!r}: write [{removed!r}]")
    changes = {name: {"set": value} for name, value in values.items()}
    for part in (additions, {name: {"remove": True} for name in removed}):
        if twice := changes.keys() & part.keys():
            raise ValueError(f"the {noun} {min(twice)!r} must be in only one of `set`, `add` and `remove`")
        changes.update(part)
    return changes
