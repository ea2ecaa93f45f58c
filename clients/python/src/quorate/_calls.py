"""What each call does, without doing any input or output.

The methods of `Call` are generators. They yield a request to send, or a number of seconds to wait, and end with their
result. `_client.py` runs them, with and without asyncio.
"""

from __future__ import annotations

import contextlib
import math
import random
import time
import uuid
from collections.abc import Callable, Generator, Iterable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Generic, TypeVar, Union, cast
from urllib.parse import quote

import httpx

from . import _answers, _changes
from ._answers import Conflict, Key, Outcome, QuorateError, Record, Unavailable, UnknownTag, Written
from ._values import JSON, Blob, encode, from_json, to_json
from .merges import Merge, MergeLike, ShapeError, merge_of

T = TypeVar("T")
V = TypeVar("V")

Steps = Generator[Union[httpx.Request, float], Any, T]
"""A call that ends with a T. It is sent the response to each request that it yields."""

Duration = Union[float, timedelta]
"""A number stands for seconds."""

PATIENCE = 1.5
"""Seconds after which another node is asked. They double with each attempt."""

SHORTEST_REST, LONGEST_REST = 1.0, 30.0
"""Seconds for which a node that failed is not asked, if others are there."""

_TYPES: dict[object, str] = {int: "counter", set: "set", dict: "map"}
_CALLS = {"counter": "`add`", "set": "`insert` and `remove`", "map": "`change_fields`"}


class Node:
    """One endpoint."""

    def __init__(self, url: str) -> None:
        self.url = (url if "://" in url else f"http://{url}").rstrip("/")
        self.rests_until = 0.0

    def works(self) -> None:
        """Ask this node in its turn again."""
        self.rests_until = 0.0

    def rest(self, wasted: float) -> None:
        """Skip this node for ten times as long as it has just kept a call waiting."""
        self.rests_until = time.monotonic() + min(max(SHORTEST_REST, 10 * wasted), LONGEST_REST)


class Nodes:
    """All endpoints, in an order of preference that is random, so that clients spread over them."""

    def __init__(self, urls: list[str]) -> None:
        if not urls:
            raise ValueError("at least one endpoint is required, such as '127.0.0.1:8080'")
        self._nodes = [Node(url) for url in random.sample(urls, len(urls))]

    def next(self) -> Node:
        """Return the first node that does not rest; if all do, the one that has rested longest."""
        now = time.monotonic()
        node = min(self._nodes, key=lambda node: max(node.rests_until, now))
        if node.rests_until:  # one call tries it, and others still skip it
            node.rest(0)
        return node

    def use_tls(self) -> bool:
        """Whether any endpoint does."""
        return any(node.url.startswith("https:") for node in self._nodes)

    def all_rest(self) -> bool:
        """Whether every node has failed a moment ago."""
        return all(node.rests_until > time.monotonic() for node in self._nodes)


@dataclass(frozen=True)
class Options:
    """What holds for every call of a client."""

    deadline: float
    strict: bool
    quorum: int | None
    headers: dict[str, str]


@dataclass
class Page(Generic[T]):
    """Part of a list, and the call that gets the next part."""

    items: list[T]
    next: Steps[Page[T]] | None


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
        if not record.values and default is not None:
            return default
        if merge is None:
            return _only(record)
        kind = merge_of(merge)
        return kind.load(_joined(kind, record))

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
        content_type, body = encode(value, content_type)
        headers = {"content-type": content_type, **_conditions(clock, if_match)}
        answer = yield from self._send("PUT", key, headers, body, ttl=ttl)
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

    def update(
        self, key: Key, change: Callable[[V], V], merge: MergeLike[V] | None = None, *, ttl: Duration | None = None
    ) -> Steps[V]:
        """Replace the value of a key by `change(value)`, and return the new value.

        With `merge`, no update is lost whatever others do at the same moment, also if nodes fail. Without it, `change`
        is called again with the newer value if somebody else was faster; if a node fails at that moment, a conflict may
        remain, and the next call raises `Conflict`.

        `change` gets None if the key is absent, or an empty value from a ready-made merge. It must return the new
        value, also if it has changed the old one in place.
        """
        record = yield from self.read(key)
        if merge is None:
            value: V = yield from self._update_alone(record, change, ttl)
            return value
        kind = merge_of(merge)
        old = _joined(kind, _plain(record))
        new = kind.dump(old, _changed(change, kind.load(old)))
        written = yield from self.put(key, new, clock=record.clock, ttl=ttl)
        if written.siblings > 1:
            new = yield from self._merge(key, kind, new, ttl)
        result: V = kind.load(new)
        return result

    def _update_alone(self, record: Record, change: Callable[[Any], Any], ttl: Duration | None) -> Steps[Any]:
        """Update a key whose values cannot be merged."""
        while True:
            new = _changed(change, _only(_plain(record)))
            try:
                yield from self.put(record.key, new, if_match=record.etag, ttl=ttl)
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
                    yield from self.put(key, new, if_match=record.etag, ttl=ttl)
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
        return self._change(key, _changes.addition(amount), ttl, if_match, int)

    def insert(
        self, key: Key, *members: str, ttl: Duration | None = None, if_match: str | None = None
    ) -> Steps[set[str]]:
        """Insert strings into a set, and return all its members. `ttl`, `if_match` and failures are as for `add`."""
        return self._change(key, {"insert": _changes.strings(members)}, ttl, if_match, set)

    def remove(
        self, key: Key, *members: str, ttl: Duration | None = None, if_match: str | None = None
    ) -> Steps[set[str]]:
        """Remove strings from a set, and return the remaining members. A set without members is an absent key."""
        return self._change(key, {"remove": _changes.strings(members)}, ttl, if_match, set)

    def change_fields(
        self,
        key: Key,
        *,
        set: Mapping[str, Any] | None = None,  # noqa: A002
        add: Mapping[str, int] | None = None,
        remove: Iterable[str] = (),
        ttl: Duration | None = None,
        if_match: str | None = None,
    ) -> Steps[dict[str, Any]]:
        """Change fields of a map in one step, and return all its fields. A map without fields is an absent key.

        `set` gives fields any JSON value, `add` adds to fields that count, and `remove` names fields to delete. `ttl`,
        `if_match` and failures are as for `add`.
        """
        return self._change(key, _changes.fields(set or {}, add or {}, remove), ttl, if_match, dict)

    def renew(self, key: Key, ttl: Duration | None) -> Steps[bool]:
        """Let a key expire in `ttl` seconds, or never if it is None. Return whether the key has a value.

        It writes no value, so it never brings back a deleted one.
        """
        answer = yield from self._send("PATCH", key, {"content-type": JSON}, b"{}", ttl="none" if ttl is None else ttl)
        return bool(answer.status_code != 404)

    def _change(
        self, key: Key, change: dict[str, Any], ttl: Duration | None, if_match: str | None, result: Callable[..., T]
    ) -> Steps[T]:
        """Let a node change a value, and return the new one as a `result`, which is empty if nothing is left."""
        headers = {"content-type": JSON, **_conditions(None, if_match)}
        answer = yield from self._send("PATCH", key, headers, to_json(change).encode(), ttl=ttl, once=True)
        body = from_json(answer.content)
        if "value" not in body:  # the token may not read the key
            return cast(T, None)
        # In a conflict the key holds values of other types too, or a counter for each concurrent base.
        types = body.get("types") or [body.get("type")]
        changed = [value for value, kind in zip(body["value"], types) if kind == _TYPES[result]]
        return result(max(changed)) if changed else result()

    def keys(self, prefix: Key = "") -> Steps[Page[Key]]:
        """Iterate over the keys that have a value and begin with `prefix`, in the order of their bytes.

        Keys are text, or bytes if they are not UTF-8.
        """
        return self._list(prefix, "", lambda item: _answers.listed_key(item["key"]))

    def records(self, prefix: Key = "") -> Steps[Page[Record]]:
        """Iterate over the records whose keys begin with `prefix`."""
        return self._list(prefix, "&values=true", lambda item: _answers.listed(_answers.listed_key(item["key"]), item))

    def _list(self, prefix: Key, more: str, read: Callable[[dict[str, Any]], T], after: str = "") -> Steps[Page[T]]:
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
        options = [query] if query else []
        if ttl is not None:  # nodes take whole seconds
            ttl = ttl if isinstance(ttl, str) else seconds(ttl)
            options.append(f"ttl={math.ceil(ttl) if isinstance(ttl, float) and math.isfinite(ttl) else ttl}")
        options += [f"quorum={self._options.quorum}"] if self._options.quorum else []
        options += ["mode=strict"] if self._options.strict else []
        path = "/v1/" if key is None else ("/v1/" if method == "PATCH" else "/kv/") + _segment(key)
        path += "?" + "&".join(options)
        headers = {**self._options.headers, **(headers or {})}
        if method != "GET":  # with the same name in all attempts, the write is done once
            headers["idempotency-key"] = uuid.uuid4().hex

        def request(node: Node, timeout: httpx.Timeout) -> httpx.Request:
            extensions = {"timeout": timeout.as_dict()}
            return httpx.Request(method, node.url + path, headers=headers, content=body, extensions=extensions)

        answer = yield from self._ask_nodes(key or "", request, once)
        return answer

    def _ask_nodes(
        self, key: Key, request: Callable[[Node, httpx.Timeout], httpx.Request], once: bool
    ) -> Steps[httpx.Response]:
        """Send a request to one node after the other, until one answers it or the time is over.

        With `once`, stop as soon as an attempt may have been applied.
        """
        failure: QuorateError | None = None
        may_be_done = False  # by an attempt that was not answered
        patience, pause = PATIENCE, 0.02
        while (left := self._ends - time.monotonic()) > 0:
            node, began = self._nodes.next(), time.monotonic()
            share = min(patience, left / 2 if left > 1 else left)
            # A request that no other node may get has all the remaining time.
            timeout = httpx.Timeout(left if once else share, connect=share, pool=left)
            attempt = request(node, timeout)
            try:
                answer: httpx.Response = yield attempt
                error = _answers.error(key, answer)
            except httpx.TransportError as broken:
                error = _no_answer(node, broken, attempt.method)
            if error is None:
                node.works()
                return answer
            may_be_done |= error.outcome == "unknown"
            if not isinstance(error, Unavailable):
                node.works()
                if may_be_done:
                    error.outcome = "unknown"
                raise error
            if failure is None or error.status:  # what a node says tells more than a broken connection
                failure = error
            node.rest(time.monotonic() - began)
            if once and may_be_done:
                raise error
            patience *= 2
            if self._nodes.all_rest():
                yield min(pause, max(self._ends - time.monotonic(), 0.0))
                pause = min(2 * pause, 1.0)
        if failure is None:
            raise Unavailable("The deadline passed before a request was sent", "deadline_exceeded", "not_applied")
        failure.outcome = "unknown" if may_be_done else "not_applied"
        raise failure


def seconds(duration: Duration) -> float:
    """The seconds of a duration."""
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def _no_answer(node: Node, error: httpx.TransportError, method: str) -> Unavailable:
    """The exception for a connection that failed."""
    not_sent = isinstance(error, (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout))
    reason = str(error) or type(error).__name__
    outcome: Outcome = "not_applied" if not_sent or method == "GET" else "unknown"
    return Unavailable(f"No answer from {node.url}: {reason}", "no_answer", outcome)


def _segment(key: Key) -> str:
    """The key as one segment of a path."""
    if not key:
        raise ValueError("a key must not be empty")
    segment = quote(key, safe="")
    return segment if segment.strip(".") else segment.replace(".", "%2E")


def _conditions(clock: str | None, if_match: str | None) -> dict[str, str]:
    """The headers that say what a write may replace."""
    headers = {} if clock is None else {"x-quorate-clock": clock}
    if isinstance(if_match, UnknownTag):
        raise ValueError("this result has no etag for `if_match`: `read` the key first, or pass its `clock` instead")
    if if_match is not None:
        headers.update({"if-match": if_match} if if_match else {"if-none-match": "*"})
    return headers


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


def _changed(change: Callable[[V], V], value: V) -> V:
    """The changed value. Changed bytes keep their content type."""
    new = change(value)
    if new is None:
        raise TypeError("the `change` function returned None: it must return the new value")
    if isinstance(value, Blob) and type(new) is bytes:
        return cast(V, Blob(new, value.content_type))
    return new
