"""Counters, sets, maps and sorted sets in the answers of `/v1/`, whole or with only some entries."""

from collections.abc import Collection
from typing import Any
from urllib.parse import quote

from ._answers import Key, QuorateError, ValueType

LONGEST_QUERY = 4000
"""With the longest key, this still fits into the 8 KiB that proxies allow for a request line."""


def query(names: Collection[str] | None) -> str:
    """The query for these entries. It asks for the whole value if they do not fit into a URL, or for None."""
    text = "" if names is None else "entry=" + "&entry=".join(quote(name, safe="") for name in names)
    return text if len(text) <= LONGEST_QUERY else ""


def check_type(key: Key, body: dict[str, Any], wanted: Collection[ValueType]) -> None:
    """Raise `wrong_type` if the key has values, and none of a wanted type."""
    if body.get("value") and not any(kind in wanted for kind in _types(body)):
        message = f"{key!r} holds a {_types(body)[0] or 'plain value'}, not a {' or '.join(wanted)}: use `get`"
        raise QuorateError(message, "wrong_type", "not_applied")


def value(body: dict[str, Any], wanted: ValueType, names: Collection[str] | None) -> Any:
    """The value of a type, which is empty if there is none. With `names`, it has only those entries."""
    # In a conflict the key holds values of other types too, or a counter for each concurrent base.
    values = [value for value, kind in zip(body.get("value", []), _types(body), strict=False) if kind == wanted]
    if wanted == "counter":
        return max(values, default=0)
    entries = values[0] if values else {}
    kept = set(entries) if names is None else set(entries).intersection(names)
    if wanted == "set":
        return kept
    return {name: entry if wanted == "map" else float(entry) for name, entry in entries.items() if name in kept}


def _types(body: dict[str, Any]) -> list[str | None]:
    return body.get("types") or [body.get("type")]
