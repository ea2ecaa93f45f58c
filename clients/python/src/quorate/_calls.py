"""What each call does, without doing any input or output.

The methods of `Call` are generators. They yield a request to send, or a number of seconds to wait, and end with their
result. `_client.py` runs them, with and without asyncio.
"""

import contextlib
import math
import time
import uuid
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, cast
from urllib.parse import quote

import httpx

from . import _answers, _changes, _entries
from ._answers import Conflict, Key, QuorateError, Record, Unavailable, UnknownTag, ValueType, Written
from ._many import Batch, complete, mapping, several
from ._nodes import Exchange, Node, Nodes, Options, Steps
from ._values import JSON, Blob, encode, from_json, to_json, to_stored
from .merges import Merge, MergeLike, ShapeError, merge_of

type Duration = float | timedelta
"""A number stands for seconds."""

LONGEST_WAIT = 20
"""Seconds for which one request waits. A longer wait takes several, so that it leaves a node that has gone silent."""

_CALLS = {
    "counter": "`add`",
    "set": "`insert` and `remove`",
    "map": "`change_fields`",
    "sorted_set": "`change_scores`",
    "list": "a Redis client",
    "stream": "a Redis client",
}


@dataclass
class Page[T]:
    """Part of a list, and the call that gets the next part."""

    items: list[T]
    next: Steps[Page[T]] | None


@dataclass
class _Poll(Exchange):
    """A read that the node holds back until the key changes."""

    until: float = 0.0

    def seconds(self) -> int:
        return math.ceil(min(max(self.until - time.monotonic(), 0), LONGEST_WAIT))

    def request(self, node: Node, timeout: httpx.Timeout) -> httpx.Request:
        wait = self.seconds()
        request = super().request(node, httpx.Timeout(timeout.connect, read=wait + (timeout.read or 0)))
        request.url = request.url.copy_add_param("wait", wait)
        return request

    def error(self, answer: httpx.Response) -> QuorateError | None:
        return None if answer.status_code == 304 else super().error(answer)


class Call:
    """One call of a user, and the time it has."""

    def __init__(self, nodes: Nodes, options: Options) -> None:
        self._nodes = nodes
        self._options = options
        self._ends = time.monotonic() + options.deadline

    def get(self, key: Key, default: Any = None, merge: MergeLike[Any] | None = None) -> Steps[Any]:
        """Return the value of a key, or `default` if it has none.

        Concurrent values are merged with `merge`; without it they raise `Conflict`.
        """
        record = yield from self.read(key)
        return value_of(record, default, merge)

    def read(self, key: Key) -> Steps[Record]:
        """Return all that a key holds: its values, and the clock for a `put` that replaces them."""
        answer = yield from self._send("GET", key)
        return _answers.record(key, answer)

    def put(
        self,
        key: Key,
        value: Any,
        *,
        clock: str | None = None,
        if_match: str | None = None,
        ttl: Duration | None = None,
        content_type: str | None = None,
    ) -> Steps[Written]:
        """Write a value: bytes as they are, with their `content_type`, and everything else as JSON.

        It replaces what is there. With the `clock` of a record it replaces only what that record shows, and keeps
        what others wrote since as a conflict. With the `if_match` of a record's `etag` it raises `Conflict` if the
        key has other values by now. `ttl` is the time until the value expires: seconds, or a `timedelta`.
        """
        return self._put(key, encode(value, content_type), _conditions(clock, if_match), ttl=ttl)

    def put_until(
        self, key: Key, value: Any, end: datetime | None, *, clock: str | None = None, if_match: str | None = None
    ) -> Steps[Written]:
        """Write a value that expires at `end`, or never. The other arguments are as for `put`."""
        content, conditions = encode(value, None), _conditions(clock, if_match)
        query = f"expires={quote(end.isoformat()) if end else 'never'}"
        try:
            return (yield from self._put(key, content, conditions, query=query))
        except QuorateError as error:
            if (error.code, error.outcome) != ("parameter_unknown", "not_applied"):
                raise
        # Nodes up to 0.7.0 take only a `ttl`.
        ttl = max(round(end.timestamp() - time.time()), 1) if end else None
        return (yield from self._put(key, content, conditions, ttl=ttl))

    def _put(
        self,
        key: Key,
        content: tuple[str, bytes],
        conditions: dict[str, str],
        *,
        ttl: Duration | None = None,
        query: str = "",
    ) -> Steps[Written]:
        content_type, body = content
        headers = {"content-type": content_type, **conditions}
        answer = yield from self._send("PUT", key, headers, body, ttl=ttl, query=query)
        written = answer.json()
        return Written(written["clock"], written.get("siblings", 1), answer.headers.get("etag", UnknownTag()))

    def create(
        self, key: Key, value: Any, *, ttl: Duration | None = None, content_type: str | None = None
    ) -> Steps[Written]:
        """Write a value if the key has none; otherwise raise `Conflict`."""
        return self.put(key, value, if_match="", ttl=ttl, content_type=content_type)

    def delete(self, key: Key, *, clock: str | None = None, if_match: str | None = None) -> Steps[bool]:
        """Delete the values of a key, and return whether there were any.

        `clock` and `if_match` are as for `put`.
        """
        answer = yield from self._send("DELETE", key, _conditions(clock, if_match))
        return bool(answer.status_code != 404)

    def update[V](
        self, key: Key, change: Callable[[V], V], merge: MergeLike[V] | None = None, *, ttl: Duration | None = None
    ) -> Steps[V]:
        """Replace the value of a key by `change(value)`, and return the new value.

        With `merge`, no update is lost whatever others do at the same moment, also if nodes fail. Without it, `change`
        is called again with the newer value if somebody else was faster. If a node fails at that moment, the call may
        end with the outcome `unknown` and leave a conflict, for which the next call raises `Conflict`.

        `change` gets None if the key is absent, or an empty value from a ready-made merge. It must return the new
        value, also if it has changed the old one in place. Without `ttl` the value keeps its expiry.
        """
        record = yield from self.read(key)
        if merge is None:
            value: V = yield from self._update_alone(record, change, ttl)
            return value
        kind = merge_of(merge)
        old = _joined(kind, _plain(record))
        new = kind.dump(old, _changed(change, kind.load(old)))
        written = yield from self._replace(record, new, ttl, clock=record.clock)
        if written.siblings > 1:
            new = yield from self._merge(key, kind, new, ttl)
        result: V = kind.load(new)
        return result

    def _replace(
        self, record: Record, value: Any, ttl: Duration | None, *, clock: str | None = None, if_match: str | None = None
    ) -> Steps[Written]:
        """Write the successor of a record's values. Without `ttl` it lasts as long as the last of them."""
        if ttl is not None or not record.values:
            return self.put(record.key, value, clock=clock, if_match=if_match, ttl=ttl)
        ends = [end for end in record.expires if end]
        end = max(ends) if len(ends) == len(record.values) else None
        return self.put_until(record.key, value, end, clock=clock, if_match=if_match)

    def _update_alone(self, record: Record, change: Callable[[Any], Any], ttl: Duration | None) -> Steps[Any]:
        """Update a key whose values cannot be merged."""
        while True:
            new = _changed(change, _only(_plain(record)))
            try:
                yield from self._replace(record, new, ttl, if_match=record.etag)
            except Conflict as conflict:
                record = conflict.record
            else:
                return new

    def _merge(self, key: Key, kind: Merge[Any], new: Any, ttl: Duration | None) -> Steps[Any]:
        """Merge what others wrote at the same moment, and return the merged value.

        The update itself has been done, so it must not fail any more. If somebody else writes first, that client
        merges.
        """
        with contextlib.suppress(QuorateError):
            try:
                record = yield from self.read(key)
                new = _joined(kind, record)
                if len(record.values) > 1:
                    yield from self._replace(record, new, ttl, if_match=record.etag)
            except Conflict as conflict:
                new = _joined(kind, conflict.record)
        return new

    def add(self, key: Key, amount: int = 1, *, ttl: Duration | None = None, if_match: str | None = None) -> Steps[int]:
        """Add to a counter, and return its new value. It begins at 0, or at the whole number that the key holds.

        Without `ttl` the key keeps its expiry. `if_match` is the `etag` of a record, or `"*"` for any value: if the key
        has no such value, `Conflict` is raised. A change is never sent again once it may have been applied; the call
        raises an error with the `outcome` `unknown` instead. With a token that may not read the key, it returns None.

        If the key holds several whole numbers in conflict, each gets the addition, and the largest sum is returned.
        """
        return self._change(key, _changes.addition(amount), ttl, if_match, "counter")

    def insert(
        self, key: Key, *members: str, ttl: Duration | None = None, if_match: str | None = None, minimal: bool = False
    ) -> Steps[set[str]]:
        """Insert strings into a set, and return all its members. `ttl`, `if_match` and failures are as for `add`.

        With `minimal`, the result has only the entries that the call names, which is faster for a large value.
        """
        return self._change(key, {"insert": _changes.strings(members)}, ttl, if_match, "set", minimal)

    def remove(
        self, key: Key, *members: str, ttl: Duration | None = None, if_match: str | None = None, minimal: bool = False
    ) -> Steps[set[str]]:
        """Remove strings from a set, and return the remaining members. A set without members is an absent key."""
        return self._change(key, {"remove": _changes.strings(members)}, ttl, if_match, "set", minimal)

    def change_fields(
        self,
        key: Key,
        *,
        set: Mapping[str, Any] | None = None,  # noqa: A002
        add: Mapping[str, int] | None = None,
        remove: Iterable[str] = (),
        ttl: Duration | None = None,
        if_match: str | None = None,
        minimal: bool = False,
    ) -> Steps[dict[str, Any]]:
        """Change fields of a map in one step, and return all its fields. A map without fields is an absent key.

        `set` gives fields any JSON value, `add` adds to fields that count, and `remove` names fields to delete. `ttl`,
        `if_match` and failures are as for `add`, and `minimal` is as for `insert`.
        """
        return self._change(key, _changes.fields(set or {}, add or {}, remove), ttl, if_match, "map", minimal)

    def change_scores(
        self,
        key: Key,
        *,
        set: Mapping[str, float] | None = None,  # noqa: A002
        add: Mapping[str, float] | None = None,
        remove: Iterable[str] = (),
        ttl: Duration | None = None,
        if_match: str | None = None,
    ) -> Steps[dict[str, float]]:
        """Change a sorted set in one step, and return the new scores of the members in `set` and `add`.

        A score is any float but NaN. `ttl`, `if_match` and failures are as for `add`.
        """
        change = _changes.scores(set or {}, add or {}, remove)
        return self._change(key, change, ttl, if_match, "sorted_set", minimal=True)

    def renew(self, key: Key, ttl: Duration | None) -> Steps[bool]:
        """Let a key expire in `ttl` seconds, or never if it is None. Return whether the key has a value.

        It writes no value, so it never brings back a deleted one.
        """
        headers = {"content-type": JSON, "prefer": "return=minimal"}
        answer = yield from self._send("PATCH", key, headers, b"{}", ttl="none" if ttl is None else ttl)
        return bool(answer.status_code != 404)

    def _change(
        self,
        key: Key,
        change: dict[str, Any],
        ttl: Duration | None,
        if_match: str | None,
        kind: ValueType,
        minimal: bool = False,
    ) -> Steps[Any]:
        """Let a node change a value, and return the new one, which is empty if nothing is left."""
        headers = {"content-type": JSON, **_conditions(None, if_match)}
        if minimal:
            headers["prefer"] = "return=minimal"
        answer = yield from self._send("PATCH", key, headers, to_json(change).encode(), ttl=ttl, once=True)
        body = from_json(answer.content)
        if "value" not in body:  # the token may not read the key
            return None
        return _entries.value(body, kind, None)

    def get_members(self, key: Key, *members: str) -> Steps[set[str]]:
        """Return those of the strings that are in a set, without reading its other members."""
        return self._get_entries(key, "set", _changes.strings(members))

    def get_fields(self, key: Key, *names: str) -> Steps[dict[str, Any]]:
        """Return those of the fields that a map has, without reading its other fields."""
        return self._get_entries(key, "map", _changes.strings(names))

    def get_scores(self, key: Key, *members: str) -> Steps[dict[str, float]]:
        """Return the scores of those members that a sorted set has, without reading its other members."""
        return self._get_entries(key, "sorted_set", _changes.strings(members))

    def count_entries(self, key: Key) -> Steps[int]:
        """Return the number of entries of a set, map or sorted set, without reading them."""
        body = yield from self._read_entries(key, [], "set", "map", "sorted_set")
        return int(body.get("entries", 0))

    def ranking(self, key: Key, *, lowest_first: bool = False) -> Steps[list[tuple[str, float]]]:
        """Read a whole sorted set, and return its members with their scores, the highest first.

        Equal scores are ordered by name in the same direction, as in Redis.
        """
        scores = yield from self._get_entries(key, "sorted_set", None)
        return sorted(scores.items(), key=lambda entry: (entry[1], entry[0]), reverse=not lowest_first)

    def _get_entries(self, key: Key, kind: ValueType, names: list[str] | None) -> Steps[Any]:
        return _entries.value((yield from self._read_entries(key, names, kind)), kind, names)

    def _read_entries(self, key: Key, names: list[str] | None, *types: ValueType) -> Steps[Any]:
        path = f"/v1/{segment(key)}{self._options.query(_entries.query(names))}"
        answer = yield from Exchange("GET", path, self._options.headers, key=key).run(self._nodes, self._ends)
        body = from_json(answer.content)
        _entries.check_type(key, body, types)
        return body

    def get_many(self, keys: Iterable[Key], merge: MergeLike[Any] | None = None) -> Steps[dict[Key, Any]]:
        """Return the values of those keys that have one. `merge` is as for `get`, and failures as for `read_many`."""
        merge = None if merge is None else merge_of(merge)
        values: dict[Key, Any] = {}
        for key, record in (yield from self._read_each(keys)).items():
            if isinstance(record, QuorateError):
                values[key] = record
            elif record.values:
                try:
                    values[key] = value_of(record, None, merge)
                except QuorateError as error:
                    values[key] = error
        return complete(values)

    def read_many(self, keys: Iterable[Key]) -> Steps[dict[Key, Record]]:
        """Return the record of each key, with one request for up to 1000 keys. Each request has its own deadline.

        If some keys fail, `BatchError` has their errors and the results of the others.
        """
        return complete((yield from self._read_each(keys)))

    def _read_each(self, keys: Iterable[Key]) -> Steps[dict[Key, Record | QuorateError]]:
        batch = Batch(self._nodes, self._options, "read", dict.fromkeys(several(keys), ""))
        return batch.results(lambda key, result: _answers.listed(key, result, result.get("etag", "")))

    def put_many(
        self, values: Mapping[Any, Any] | Iterable[tuple[Key, Any]], *, ttl: Duration | None = None
    ) -> Steps[dict[Key, Written]]:
        """Write a mapping or pairs, each as `put` does. It is not a transaction: see `read_many` for failures."""
        fields = ',"method":"PUT","clock":"latest"' + ("" if ttl is None else f',"ttl":{to_json(whole(ttl))}')
        items = {key: f'{fields},"value":{to_stored(value)}' for key, value in mapping(values).items()}
        results = yield from Batch(self._nodes, self._options, "write", items).results(
            lambda _, result: Written(result["clock"], result.get("siblings", 1), result.get("etag", UnknownTag()))
        )
        return complete(results, writes=True)

    def delete_many(self, keys: Iterable[Key]) -> Steps[dict[Key, bool]]:
        """Delete keys, and return for each whether it had a value. See `read_many` for failures."""
        items = dict.fromkeys(several(keys), ',"method":"DELETE"')
        results = yield from Batch(self._nodes, self._options, "write", items).results(
            lambda _, result: bool(result["status"] != 404)
        )
        return complete(results, writes=True)

    def wait(self, key: Key, etag: str = "", *, timeout: Duration | None = None) -> Steps[Record | None]:
        """Wait until a key no longer has the values with this `etag`, and return its record.

        Without `etag`, wait until the key has a value. Return None if nothing has changed after `timeout`, which is
        rounded up to whole seconds.
        """
        if isinstance(etag, UnknownTag):
            raise ValueError("this result has no etag to wait with: `read` the key first")
        headers = {**self._options.headers, **({"if-none-match": etag} if etag else {})}
        path = f"/kv/{segment(key)}{self._options.query()}"
        until = time.monotonic() + (math.inf if timeout is None else seconds(timeout))
        while True:
            poll = _Poll("GET", path, headers, key=key, until=until)
            answer = yield from poll.run(self._nodes, time.monotonic() + poll.seconds() + self._options.deadline)
            if answer.status_code != (304 if etag else 404):
                return _answers.record(key, answer)
            if time.monotonic() >= until:
                return None
            yield 0.05  # a node that shuts down answers at once

    def keys(self, prefix: Key = "") -> Steps[Page[Key]]:
        """Iterate over the keys that have a value and begin with `prefix`, in the order of their bytes.

        Keys are text, or bytes if they are not UTF-8.
        """
        return self._list(prefix, "", lambda item: _answers.listed_key(item["key"]))

    def records(self, prefix: Key = "") -> Steps[Page[Record]]:
        """Iterate over the records whose keys begin with `prefix`."""
        return self._list(prefix, "&values=true", lambda item: _answers.listed(_answers.listed_key(item["key"]), item))

    def _list[T](self, prefix: Key, more: str, read: Callable[[dict[str, Any]], T], after: str = "") -> Steps[Page[T]]:
        self._ends = time.monotonic() + self._options.deadline  # each page has its own
        answer = yield from self._send("GET", None, query=f"prefix={quote(prefix, safe='')}{after}{more}")
        page = from_json(answer.content)
        following = None
        if "next" in page:
            after = f"&after={quote(_answers.listed_key(page['next']), safe='')}"
            following = self._list(prefix, more, read, after)
        return Page([read(item) for item in page["keys"]], following)

    def _send(
        self,
        method: str,
        key: Key | None,
        headers: dict[str, str] | None = None,
        body: bytes = b"",
        *,
        ttl: Duration | str | None = None,
        query: str = "",
        once: bool = False,
    ) -> Steps[httpx.Response]:
        """Send a request, and return the answer unless it is an error."""
        path = "/v1/" if key is None else ("/v1/" if method == "PATCH" else "/kv/") + segment(key)
        path += self._options.query(query, "" if ttl is None else f"ttl={whole(ttl)}", writes=method != "GET")
        headers = {**self._options.headers, **(headers or {})}
        if method != "GET":  # with the same name in all attempts, the write is done once
            headers["idempotency-key"] = uuid.uuid4().hex
        exchange = Exchange(method, path, headers, body, key or "", once)
        exchange.waits_for_sites = method != "GET" and self._options.sites != 1
        try:
            return (yield from exchange.run(self._nodes, self._ends))
        except Conflict as conflict:
            if conflict.outcome == "not_applied":
                raise
            # A caller that starts again after a `Conflict` would apply its change twice.
            message = f"The retry was refused, but an earlier attempt may have been applied: {conflict.message}"
            raise Unavailable(message, "retry_refused", "unknown", conflict.status) from conflict


def whole(ttl: Duration | str) -> float | str:
    """A `ttl` in whole seconds, as the nodes take it."""
    ttl = ttl if isinstance(ttl, str) else seconds(ttl)
    return math.ceil(ttl) if isinstance(ttl, float) and math.isfinite(ttl) else ttl


def seconds(duration: Duration) -> float:
    """The seconds of a duration."""
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def segment(key: Key) -> str:
    """The key as one segment of a path."""
    if not key:
        raise ValueError("a key must not be empty")
    quoted = quote(key, safe="")
    return quoted if quoted.strip(".") else quoted.replace(".", "%2E")


def _conditions(clock: str | None, if_match: str | None) -> dict[str, str]:
    """The headers that say what a write may replace."""
    headers = {} if clock is None else {"x-quorate-clock": clock}
    if isinstance(if_match, UnknownTag):
        raise ValueError("this result has no etag for `if_match`: `read` the key first, or pass its `clock` instead")
    if if_match is not None:
        headers.update({"if-match": if_match} if if_match else {"if-none-match": "*"})
    return headers


def value_of(record: Record, default: Any, merge: MergeLike[Any] | None) -> Any:
    """What `get` returns for a record."""
    if isinstance(default, Merge):
        raise TypeError("the second argument of `get` is the default value: write get(key, merge=...)")
    if record.huge:
        message = f"{record.key!r} has over 100000 entries or 8 MiB: read its entries by name"
        raise QuorateError(message, "huge_key", "not_applied")
    if not record.values and default is not None:
        return default
    if merge is None:
        return _only(record)
    kind = merge_of(merge)
    return kind.load(_joined(kind, record))


def _plain(record: Record) -> Record:
    """The record, unless a write of a whole value would take its type away."""
    if record.type:
        message = f"{record.key!r} holds a {record.type}, which `update` would replace: use {_CALLS[record.type]}"
        raise QuorateError(message, "wrong_type", "not_applied")
    return record


def _joined(kind: Merge[Any], record: Record) -> Any:
    """The one stored value that a merge makes of a record."""
    try:
        return kind.join_all(record.values)
    except ShapeError as error:
        raise QuorateError(f"Cannot merge {record.key!r}: {error}", "wrong_type", "not_applied") from None


def _only(record: Record) -> Any:
    """The value of a key, None if there is none. Equal values are no conflict."""
    first, *others = record.values or [None]
    if any(_sent(other) != _sent(first) for other in others):
        message = f"{record.key!r} has {len(record.values)} conflicting values: pass `merge`, or `read` them all"
        raise Conflict(message, "conflict", "not_applied", 300, record)
    return first


def _sent(value: Any) -> object:
    """What decides whether two values are equal. For Python, `True` equals 1."""
    return encode(value, None) if isinstance(value, bytes) else to_json(value, sort=True)


def _changed[V](change: Callable[[V], V], value: V) -> V:
    """The changed value. Changed bytes keep their content type."""
    new = change(value)
    if new is None:
        raise TypeError("the `change` function returned None: it must return the new value")
    if isinstance(value, Blob) and isinstance(new, bytes) and not isinstance(new, Blob):
        return cast(V, Blob(new, value.content_type))
    return new
