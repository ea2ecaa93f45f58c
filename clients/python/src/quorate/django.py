"""A cache backend for Django.

    CACHES = {
        "default": {
            "BACKEND": "quorate.django.Cache",
            "LOCATION": ["http://10.0.0.1:8080", "http://10.0.0.2:8080"],
            "KEY_PREFIX": "shop",
            "OPTIONS": {"deadline": 1},  # arguments of `quorate.Client`, and `IGNORE_EXCEPTIONS`
        }
    }

Values are pickled: whoever may write to these keys can run code in your program, as with Django's other backends.
The first `incr` turns a whole number into a counter, to which the nodes add.
"""

import contextlib
import functools
import logging
import math
import pickle
import re
import time
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from typing import Any, NamedTuple

from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.cache import caches
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured

from ._answers import BatchError, Conflict, Key, QuorateError, Record, Unavailable
from ._client import Client
from ._key_space import KeySpace

_log = logging.getLogger(__name__)

_NOT_FOR_THE_CLIENT = ("IGNORE_EXCEPTIONS", "MAX_ENTRIES", "CULL_FREQUENCY")
"""The last two are Django's. They have no effect, as with its backends for Redis and Memcached."""

_TOLERANCE = 0.001
"""Seconds by which two times may differ from rounding."""


@functools.cache
def _client(endpoints: tuple[str, ...], options: tuple[tuple[str, Any], ...]) -> Client:
    """Return one client for all threads; Django makes a `Cache` for each."""
    return Client(endpoints, **dict(options))


class _Entry(NamedTuple):
    """A value of the cache. It is stored as the pickle of `(written, expires, value)`, or as a counter."""

    written: float
    expires: float | None
    value: Any
    has_own_end: bool
    """Whether its timeout has a fraction of a second. Any other entry ends at its expiry on the nodes."""

    @classmethod
    def of(cls, stored: Any, end: datetime | None) -> _Entry:
        """Return the entry for a stored value, which the nodes keep until `end`."""
        written, expires, value = pickle.loads(stored) if isinstance(stored, bytes) else (0, None, stored)  # noqa: S301
        if expires is not None and not _is_whole(expires - written):
            return cls(written, expires, value, has_own_end=True)
        return cls(written, end.timestamp() if end else None, value, has_own_end=False)

    def rank(self) -> tuple[float, int]:
        """Of concurrent entries the latest one counts, and of counters the highest."""
        return self.written, self.value if _can_count(self.value) else 0

    def seconds_left(self) -> float | None:
        return None if self.expires is None else self.expires - time.time()


def _current(record: Record) -> _Entry | None:
    """The entry that was written last, if it has not expired."""
    entry = max(map(_Entry.of, record.values, record.expires, strict=False), key=_Entry.rank, default=None)
    is_over = entry is not None and entry.has_own_end and (entry.seconds_left() or 0) <= 0
    return None if is_over else entry


def _pickled(value: Any, seconds: float | None) -> bytes:
    """The stored form of a value that lasts for `seconds` from now."""
    now = time.time()
    return pickle.dumps((now, None if seconds is None else now + seconds, value))


def _is_whole(seconds: float) -> bool:
    return abs(seconds - round(seconds)) < _TOLERANCE


def _ttl(seconds: float | None) -> int | None:
    """The whole seconds for which the nodes keep a value."""
    return None if seconds is None else math.ceil(seconds - _TOLERANCE)


def _can_count(number: Any) -> bool:
    """Whether a counter can hold a value. A subclass such as `bool` would lose its type."""
    return type(number) is int and -(2**63) <= number < 2**63


def _in_thread(name: str) -> Callable[..., Any]:
    """Return the async form of a method. Django's own would put it together from `aget` and `aset`."""

    async def method(cache: Cache, /, *args: Any, **kwargs: Any) -> Any:
        return await sync_to_async(getattr(cache, name), thread_sensitive=True)(*args, **kwargs)

    return method


class Cache(BaseCache):  # type: ignore[misc]
    """A cache in Quorate.

    `incr` and `add` are exact, also if several processes call them at the same moment. While nodes fail, calls that
    race may raise `Unavailable`.
    """

    def __init__(self, location: str | list[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        endpoints = re.split("[;,]", location) if isinstance(location, str) else location
        options = params.get("OPTIONS", {})
        arguments = tuple(
            (name, tuple(value) if isinstance(value, list) else value)
            for name, value in options.items()
            if name not in _NOT_FOR_THE_CLIENT
        )
        self._client = _client(tuple(url.strip() for url in endpoints if url.strip()), arguments)
        self._ignores_outages = bool(options.get("IGNORE_EXCEPTIONS"))

    def get(self, key: str, default: Any = None, version: int | None = None) -> Any:
        """Return the value of a key, or `default`."""
        with self._outage_as_miss():
            _, entry = self._read(self.make_and_validate_key(key, version))
            return entry.value if entry else default
        return default

    def get_many(self, keys: Iterable[str], version: int | None = None) -> dict[str, Any]:
        """Return the values of those keys that have one."""
        names = {key: self.make_and_validate_key(key, version) for key in keys}
        records = self._for_many(lambda: self._client.read_many(names.values()))
        entries = {key: _current(records[name]) for key, name in names.items() if name in records}
        return {key: entry.value for key, entry in entries.items() if entry}

    def set(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        """Write a value."""
        with self._outage_as_miss():
            self._write(self.make_and_validate_key(key, version), value, self._seconds(timeout))

    def set_many(self, data: dict[str, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> list[str]:
        """Write values, and return the keys that an ignored outage has kept from being written."""
        names = {key: self.make_and_validate_key(key, version) for key in data}
        seconds = self._seconds(timeout)
        ttl = _ttl(seconds)
        if ttl is None or ttl > 0:
            values = {name: _pickled(data[key], seconds) for key, name in names.items()}
            done = self._for_many(lambda: self._client.put_many(values, ttl=ttl))
        else:
            done = self._delete_many(list(names.values()))
        return [key for key, name in names.items() if name not in done]

    def add(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Write a value if the key has none, and return whether it was written."""
        key = self.make_and_validate_key(key, version)
        with self._outage_as_miss(), contextlib.suppress(Conflict):
            record, entry = self._read(key)
            if entry is None:
                self._write(key, value, self._seconds(timeout), record.etag)
                return True
        return False

    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Give a key a new timeout, and return whether it has a value."""
        key = self.make_and_validate_key(key, version)
        with self._outage_as_miss():
            while True:
                with contextlib.suppress(Conflict):
                    return self._touch(key, self._seconds(timeout))
        return False

    def incr(self, key: str, delta: int = 1, version: int | None = None) -> int:
        """Add to a value, keep its timeout, and return the new value."""
        full_key = self.make_and_validate_key(key, version)
        with self._outage_as_miss():
            value: int | None = self._incr(full_key, delta)
            if value is not None:
                return value
        raise ValueError(f"Key {key!r} not found")

    def delete(self, key: str, version: int | None = None) -> bool:
        """Delete a value, and return whether there was one."""
        with self._outage_as_miss():
            return self._client.delete(self.make_and_validate_key(key, version))
        return False

    def delete_many(self, keys: Iterable[str], version: int | None = None) -> None:
        """Delete values."""
        self._delete_many([self.make_and_validate_key(key, version) for key in keys])

    def clear(self) -> None:
        """Delete the keys of this cache, in all versions, but not those of another cache that has a longer prefix."""
        own = self._key_space()
        if not own.fixed:
            raise ImproperlyConfigured(
                "clear() cannot tell the keys of this cache from other keys in Quorate: "
                "make KEY_FUNCTION start each key with KEY_PREFIX or another fixed string"
            )
        others = (
            [cache._key_space() for cache in caches.all() if isinstance(cache, Cache)] if settings.configured else []
        )
        narrower = [other for other in others if other.fixed > own.fixed]
        with self._outage_as_miss():
            for key in self._client.keys(own.prefix):
                if isinstance(key, str) and key in own and not any(key in other for other in narrower):
                    self._client.delete(key)

    aincr = _in_thread("incr")
    aget_many = _in_thread("get_many")
    aset_many = _in_thread("set_many")
    adelete_many = _in_thread("delete_many")

    def _key_space(self) -> KeySpace:
        return KeySpace(self.make_key, self.version)

    @contextlib.contextmanager
    def _outage_as_miss(self) -> Iterator[None]:
        """Go on after the block if the cluster is unavailable and `IGNORE_EXCEPTIONS` is set."""
        try:
            yield
        except Unavailable as error:
            if not self._ignores_outages:
                raise
            _log.warning("cache unavailable: %s", error)

    def _for_many(self, call: Callable[[], dict[Key, Any]]) -> dict[Key, Any]:
        """Return the results of a call for many keys, without those of an ignored outage."""
        try:
            return call()
        except BatchError as failed:
            with self._outage_as_miss():  # any other error goes first
                raise min(failed.errors.values(), key=lambda error: isinstance(error, Unavailable)) from failed
            return failed.results

    def _delete_many(self, keys: list[str]) -> dict[Key, Any]:
        """Delete keys, and return a result for each that is gone."""
        return self._for_many(lambda: self._client.delete_many(keys))

    def _seconds(self, timeout: Any) -> float | None:
        seconds: float | None = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return seconds

    def _read(self, key: str) -> tuple[Record, _Entry | None]:
        """Return the record, and its entry."""
        record = self._client.read(key)
        return record, _current(record)

    def _write(self, key: str, value: Any, seconds: float | None, if_match: str | None = None) -> None:
        """Write a value that lasts for `seconds`. Raise `Conflict` if the condition fails."""
        ttl = _ttl(seconds)
        if ttl is None or ttl > 0:
            self._client.put(key, _pickled(value, seconds), if_match=if_match, ttl=ttl)
        elif if_match is None:
            self._client.delete(key)
        else:
            self._client.delete(key, if_match=if_match)

    def _touch(self, key: str, seconds: float | None) -> bool:
        """Renew a key, or else write its value again. Raise `Conflict` if it has changed in the meantime."""
        record, entry = self._read(key)
        if entry is None:
            return False
        fits_a_node = seconds is None or (seconds >= 1 and _is_whole(seconds))
        if fits_a_node and not entry.has_own_end:
            return self._client.renew(key, _ttl(seconds))
        self._write(key, entry.value, seconds, record.etag)
        return True

    def _incr(self, key: str, delta: Any) -> Any:
        """Add to a value, and return the sum; None if there is no value."""
        nodes_add = _can_count(delta)
        while True:
            if nodes_add:
                try:
                    return self._client.add(key, delta, if_match="*")
                except Conflict:
                    return None
                except QuorateError as error:
                    if error.outcome != "not_applied" or error.status not in (409, 413):
                        raise
                    nodes_add = error.code == "wrong_type"
            record, entry = self._read(key)
            if entry is None:
                return None
            end = None if entry.expires is None else datetime.fromtimestamp(entry.expires, UTC)
            with contextlib.suppress(Conflict):
                if not (nodes_add and _can_count(entry.value)):
                    total, seconds = entry.value + delta, entry.seconds_left()
                    stored = _pickled(total, seconds if entry.has_own_end else _ttl(seconds))
                    self._client._put_until(key, stored, end, if_match=record.etag)
                    return total
                if record.values != [entry.value]:  # the number itself replaces its pickle, as the base of a counter
                    self._client._put_until(key, entry.value, end, if_match=record.etag)
