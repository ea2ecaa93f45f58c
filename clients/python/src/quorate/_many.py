"""Calls for many keys: how they are split into requests, and which keys are sent again."""

import time
import uuid
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Literal
from urllib.parse import quote

import httpx

from . import _answers
from ._answers import BatchError, Key, QuorateError, Unavailable, canonical
from ._nodes import Exchange, Node, Nodes, Options, Steps
from ._values import JSON, from_json, to_json

MOST_KEYS, MOST_BYTES = 1000, 2**20
"""The limits of one request. A larger item is sent alone."""

PATIENCE = 5.0
"""Seconds after which another node is asked. A node answers within four."""


class Batch(Exchange):
    """The requests of one call. Each attempt has the keys of the current part that have no result yet."""

    def __init__(self, nodes: Nodes, options: Options, kind: Literal["read", "write"], fields: dict[Key, str]) -> None:
        """`fields` has, for each key, the JSON text that follows the key in a write."""
        self._writes = kind == "write"
        headers = {**options.headers, "content-type": JSON}
        if self._writes:  # each key is written once, however often it is sent
            headers["idempotency-key"] = uuid.uuid4().hex
        path = "/v1/" + options.query(f"many={kind}", writes=self._writes)
        super().__init__("PATCH" if self._writes else "POST", path, headers, patience=PATIENCE)
        self.waits_for_sites = self._writes and options.sites != 1
        self._nodes, self._deadline, self._keys = nodes, options.deadline, list(fields)
        self._left = {canonical(key): self._item(key, rest) for key, rest in fields.items()}
        self._part: list[Key] = []
        self._results: dict[Key, Any] = {}
        self._unknown: set[Key] = set()
        """The keys that an attempt may have written."""

    def results[T](self, read: Callable[[Key, dict[str, Any]], T]) -> Steps[dict[Key, T | QuorateError]]:
        """Return the result of each key, as `read` makes it."""
        while self._left:
            self._part, self.may_be_done = self._next_part(), False
            try:
                yield from self.run(self._nodes, time.monotonic() + self._deadline)
            except QuorateError as error:
                if self.may_be_done:
                    self._unknown.update(self._part)
                # After an outage, the other parts would each wait for a deadline too.
                self._fail(list(self._left) if isinstance(error, Unavailable) else self._part, error)
        results = {key: self._results[canonical(key)] for key in self._keys}
        return {key: read(key, result) if isinstance(result, dict) else result for key, result in results.items()}

    def request(self, node: Node, timeout: httpx.Timeout) -> httpx.Request:
        items = b",".join(self._left[key] for key in self._part)
        self.body = b'{"%s":[%s]}' % (b"writes" if self._writes else b"keys", items)
        return super().request(node, timeout)

    def error(self, answer: httpx.Response) -> QuorateError | None:
        if answer.status_code != 200 or not answer.content.startswith(b'{"results":['):
            return _answers.refusal(answer)
        sent, self._part, outage = self._part, [], None
        for key, result in zip(sent, from_json(answer.content)["results"], strict=True):
            if self.may_be_done or result.get("outcome") == "unknown":
                self._unknown.add(key)
            if result["status"] in (200, 201, 404):
                self._results[key] = result
                del self._left[key]
            elif result["code"] != "answer_too_large":  # such a key goes into the next part
                error = _answers.reported(result, result["status"])
                if isinstance(error, Unavailable):
                    self._part.append(key)
                    outage = _like(error, unknown=False)
                else:
                    self._fail([key], error)
        return outage

    def _item(self, key: Key, rest: str) -> bytes:
        if not key:
            raise ValueError("a key must not be empty")
        name = to_json({"encoded": quote(key, safe="")} if isinstance(key, bytes) else key)
        return (f'{{"key":{name}{rest}}}' if self._writes else name).encode()

    def _next_part(self) -> list[Key]:
        part: list[Key] = []
        size = 0
        for key, item in self._left.items():
            size += len(item) + 1
            if part and (len(part) == MOST_KEYS or size > MOST_BYTES):
                break
            part.append(key)
        return part

    def _fail(self, keys: list[Key], error: QuorateError) -> None:
        for key in keys:
            self._results[key] = _like(error, unknown=self._writes and key in self._unknown)
            del self._left[key]


def _like[T](error: QuorateError, *, unknown: bool) -> QuorateError:
    """The same error with another outcome."""
    return type(error)(error.message, error.code, "unknown" if unknown else "not_applied", error.status)


def several(keys: Iterable[Key]) -> Iterable[Key]:
    """The keys, unless a single one stands in their place."""
    if isinstance(keys, (str, bytes)):
        raise TypeError(f"`keys` must be a list of keys, got {keys!r}: write [{keys!r}]")
    return keys


def mapping(values: Mapping[Any, Any] | Iterable[tuple[Key, Any]]) -> Mapping[Any, Any]:
    """The values by key. Of several pairs with one key, the last counts."""
    if isinstance(values, Mapping):
        return values
    pairs = list(values)
    # `dict` would take a string of two characters as a pair.
    if not all(isinstance(pair, (tuple, list)) and len(pair) == 2 for pair in pairs):
        raise TypeError("`values` must be a mapping, or pairs of a key and a value")
    return dict(pairs)


def complete[T](results: dict[Key, T | QuorateError], *, writes: bool = False) -> dict[Key, T]:
    """Return the results if no key has failed, and otherwise raise `BatchError`."""
    errors = {key: result for key, result in results.items() if isinstance(result, QuorateError)}
    done = {key: result for key, result in results.items() if not isinstance(result, QuorateError)}
    if errors:
        has_written = writes and (done or any(error.outcome == "unknown" for error in errors.values()))
        raise BatchError(errors, done, "unknown" if has_written else "not_applied")
    return done
