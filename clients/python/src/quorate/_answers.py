"""What a call returns and raises, and how it is read from an HTTP answer."""

from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal, NamedTuple
from urllib.parse import unquote_to_bytes

import httpx

from ._values import decode, from_json, from_stored

type Key = str | bytes
"""Text, or bytes that are not UTF-8."""

Outcome = Literal["not_applied", "unknown"]

ValueType = Literal["counter", "set", "map", "sorted_set", "list", "stream"]

_UNFIT_CHANGE = ("wrong_type", "overflow", "too_many_entries")
"""Refusals with the status of a conflict that another attempt does not resolve."""


class UnknownTag(str):
    """The empty `etag` of values that came without one. Unlike that of an absent key, it is no condition."""


@dataclass(frozen=True)
class Record:
    """What a key holds."""

    key: Key
    values: list[Any]
    """Usually one. None if the key is absent, several if clients wrote at the same moment."""
    clock: str = field(repr=False)
    """Says which writes this record shows. A `put` with it replaces exactly these."""
    etag: str
    """Names the values, for `if_match`. Empty if the key is absent. A record of a list has none: `read` it."""
    expires: list[datetime | None]
    """When each value expires; None for one that stays."""
    type: ValueType | None = None
    """What the key holds if the nodes merge it. None for a plain value, and for a conflict of different types."""
    huge: bool = False
    """Whether a list or a watch has left `values` empty, since the key has over 100 000 entries or 8 MiB."""


class Written(NamedTuple):
    """What a write returns."""

    clock: str
    """For the next `put` of the key."""
    siblings: int
    """How many values the key has now. More than one is a conflict."""
    etag: str
    """Names the value, for `if_match`. Empty in a conflict."""


class QuorateError(Exception):
    """A call that failed."""

    message: str
    """For people; it may change."""
    code: str
    """For programs, such as `forbidden`; the server's documentation lists them."""
    outcome: Outcome
    """`not_applied`: the write never becomes visible. `unknown`: it may be done, or may become visible later."""
    status: int | None
    """The status of the HTTP answer; None if there was no answer."""

    def __init__(self, message: str, code: str, outcome: Outcome, status: int | None = None) -> None:
        super().__init__(message, code, outcome, status)
        self.message, self.code, self.outcome, self.status = message, code, outcome, status

    def __str__(self) -> str:
        return f"{self.message} ({self.code}, {self.outcome})"


class Unavailable(QuorateError):
    """No node could carry out the call before its deadline."""


class Contested(Unavailable):
    """The write has raced another one, and both values may be kept. A retry would get the same answer."""


class Conflict(QuorateError):
    """The key does not have the values that the call is for. `record` has what it has."""

    def __init__(self, message: str, code: str, outcome: Outcome, status: int | None, record: Record) -> None:
        super().__init__(message, code, outcome, status)
        self.args = (*self.args, record)
        self.record = record


class BatchError(QuorateError):
    """A call for many keys has failed for some or all of them. `code` and `status` are those of the first."""

    def __init__(self, errors: dict[Key, QuorateError], results: dict[Key, Any], outcome: Outcome) -> None:
        key, first = next(iter(errors.items()))
        message = f"{len(errors)} of {len(errors) + len(results)} keys failed, first {key!r}: {first.message}"
        super().__init__(message, first.code, outcome, first.status)
        self.args = (errors, results, outcome)
        self.errors = errors
        """The error of each key that failed, with its own `outcome`."""
        self.results = results
        """What the call returns for the other keys."""

    def __str__(self) -> str:
        first = next(iter(self.errors.values()))
        return f"{self.message} ({first.code}, {first.outcome}); the outcome of the whole call is {self.outcome}"


def record(key: Key, answer: httpx.Response) -> Record:
    """What the answer to a read, or to a write that was refused, says about the key."""
    headers = answer.headers
    if answer.status_code == 200:
        value = decode(headers.get("content-type", ""), answer.content)
        expires = [_time(headers.get("x-quorate-expires"))]
        return Record(key, [value], headers["x-quorate-clock"], headers["etag"], expires, headers.get("x-quorate-type"))
    return listed(key, from_json(answer.content), headers.get("etag", ""))


def listed(key: Key, fields: dict[str, Any], etag: str = "") -> Record:
    """The record that is written as JSON with these fields."""
    shown = fields.get("value", [])
    types = fields.get("types", [fields.get("type")] * len(shown))
    values = [
        value if kind else from_stored(value) for value, kind in zip(shown, types, strict=False)
    ]  # a map is never bytes
    expires = [_time(text) for text in fields.get("expires", [None] * len(values))]
    is_huge = fields.get("huge", False)
    etag = etag or (UnknownTag() if values or is_huge else "")
    return Record(key, values, fields.get("clock", ""), etag, expires, fields.get("type"), is_huge)


def listed_key(name: str | dict[str, str]) -> Key:
    """A key as lists write it."""
    return name if isinstance(name, str) else unquote_to_bytes(name["encoded"])


def canonical(key: Key) -> Key:
    """A key as `listed_key` returns it: bytes only if they are not UTF-8."""
    try:
        return key.decode() if isinstance(key, bytes) else key
    except UnicodeDecodeError:
        return key


def reported(body: dict[str, Any], status: int | None) -> QuorateError:
    """The exception for an error inside an answer: the result for one of many keys, or the end of a watch."""
    kind = Unavailable if status in (None, 502, 503, 504) else QuorateError
    return kind(body["message"], body["code"], body["outcome"], status)


def error(key: Key, answer: httpx.Response) -> QuorateError | None:
    """The exception for an answer that is an error, or that no node gave. An absent key is none."""
    status = answer.status_code
    # A proxy or another server may answer anything. Only a node counts acknowledgements, or lists keys.
    is_result = "x-quorate-acks" in answer.headers or answer.content.startswith(b'{"keys":[')
    if is_result and status in (200, 201, 300, 404):
        return None
    body = _error_body(answer)
    if is_result and status in (409, 412) and body["code"] not in _UNFIT_CHANGE:
        return Conflict(body["message"], body["code"], body["outcome"], status, record(key, answer))
    return refusal(answer)


def refusal(answer: httpx.Response) -> QuorateError:
    """The exception for an answer that is not the expected result."""
    status, body = answer.status_code, _error_body(answer)
    message = body.get("message", f"The response is not from a Quorate node: HTTP {status} {answer.reason_phrase}")
    if "location" in answer.headers:
        message += f". It redirects to {answer.headers['location']}: use the address of a node as the endpoint"
    code = body.get("code", f"http_{status}")
    outcome: Outcome = body.get("outcome", "not_applied" if status // 100 == 4 or status in (307, 308) else "unknown")
    if body.get("reason") == "contested":
        return Contested(message, code, outcome, status)
    kind = Unavailable if status in (502, 503, 504) else QuorateError
    return kind(message, code, outcome, status)


def _error_body(answer: httpx.Response) -> dict[str, Any]:
    """The fields of an error; none if something other than a node wrote it."""
    try:
        body = answer.json()
    except ValueError:
        return {}
    return body if isinstance(body, dict) and "outcome" in body else {}


def _time(text: str | None) -> datetime | None:
    return datetime.fromisoformat(text) if text else None
