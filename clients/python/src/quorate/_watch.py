"""Watching a prefix: one sequence of events from one connection after the other.

`Watcher` decides, without input or output. `Watch` and `watch_async` run it.
"""

import asyncio
import contextlib
import random
import socket
import threading
import time
from collections.abc import AsyncGenerator, Generator, Iterator
from dataclasses import dataclass
from typing import Any, Literal, Self
from urllib.parse import quote

import httpx

from . import _answers
from ._answers import Key, QuorateError, Record, Unavailable
from ._nodes import Exchange, Nodes, Options, no_answer
from ._values import from_json

PATIENCE = 5.0
"""Seconds for which a node may take to begin a stream."""

SILENCE = 30.0
"""Seconds without a byte after which a connection counts as dead. A node sends one at least every ten."""

SHORTEST_PAUSE, LONGEST_PAUSE = 0.05, 2.0
"""Seconds before the next connection. They double with each failure."""


@dataclass(frozen=True)
class Event:
    """What a watch reports. States in between may be skipped, and one may come twice.

    - `put`: `key` has the values of `record`. A watch begins with one for each key.
    - `delete`: `key` was deleted, or has expired.
    - `ready`: the events so far give the current state of the prefix.
    - `reset`: changes may have been missed. A `put` for each key follows, a `delete` for each that is gone, and
      `ready`. `error` says why the connection was lost, if it was.
    """

    type: Literal["put", "delete", "ready", "reset"]
    key: Key = ""
    record: Record | None = None
    error: QuorateError | None = None


class Watcher:
    """The state of a watch."""

    def __init__(self, nodes: Nodes, options: Options, prefix: Key) -> None:
        path = "/v1/" + options.query(f"prefix={quote(prefix, safe='')}", "watch=true")
        self._exchange = Exchange("GET", path, options.headers)
        self._nodes, self._deadline = nodes, options.deadline
        self._known: set[Key] = set()
        """The keys whose last event was a `put`."""
        self._unconfirmed: set[Key] = set()
        """Those of them that have not come again since the last reset."""
        self._is_current = self._was_current = False
        self._failures = 0
        self._began: float | None = None

    def request(self) -> httpx.Request:
        """The request for the next connection."""
        self._began = self._began or time.monotonic()
        self._node, self._rest = self._nodes.next(), b""
        request = self._exchange.request(self._node, httpx.Timeout(PATIENCE))
        self._timeouts = request.extensions["timeout"]
        return request

    def accepts(self, answer: httpx.Response) -> bool:
        """Whether an answer is a stream of events. If so, its reads get more time."""
        if answer.status_code != 200 or not answer.headers.get("content-type", "").startswith("text/event-stream"):
            return False
        self._timeouts["read"] = SILENCE
        return True

    def events(self, chunk: bytes) -> Iterator[Event]:
        """The events that end in this part of the stream. An `error` event is raised."""
        *blocks, self._rest = (self._rest + chunk).split(b"\n\n")
        for block in blocks:
            fields = dict(line.partition(b": ")[::2] for line in block.split(b"\n"))
            if b"data" in fields:
                yield from self._events(fields.get(b"event"), from_json(fields[b"data"]))

    def _events(self, name: bytes | None, data: dict[str, Any]) -> Iterator[Event]:
        if name == b"put":
            key = _answers.listed_key(data["key"])
            self._known.add(key)
            self._unconfirmed.discard(key)
            yield Event("put", key, _answers.listed(key, data))
        elif name == b"delete":
            yield from self._deletes({_answers.listed_key(data["key"])})
        elif name == b"ready":
            self._node.works()
            self._is_current = self._was_current = True
            self._failures = 0
            yield from self._deletes(self._unconfirmed)
            yield Event("ready")
        elif name == b"reset":
            yield from self._reset(None)
        elif name == b"error":  # for a revoked token too: the next node's status decides
            raise _answers.reported(data, None)

    def _deletes(self, keys: set[Key]) -> list[Event]:
        gone = keys & self._known
        self._known -= gone
        return [Event("delete", key) for key in gone]

    def _reset(self, error: QuorateError | None) -> list[Event]:
        was_current, self._is_current = self._is_current, False
        self._unconfirmed = set(self._known)
        return [Event("reset", error=error)] if was_current else []

    def lost(self, cause: Exception) -> list[Event]:
        """The events for the end of a connection. Raise its error if the watch cannot go on."""
        error = cause if isinstance(cause, QuorateError) else no_answer(self._node, cause, "GET")
        status = error.status or 503
        if status == 501 or (status < 500 and status not in (408, 429)):
            raise error
        self._node.rest(PATIENCE if isinstance(cause, httpx.TimeoutException) else 0)
        self._failures += 1
        # A wrong address must not look like a prefix in which nothing happens.
        is_late = time.monotonic() > (self._began or 0) + self._deadline
        if not self._was_current and is_late and self._failures >= len(self._nodes):
            raise Unavailable(error.message, error.code, "not_applied", error.status)
        return self._reset(error)

    def pause(self) -> float:
        """Seconds until the next connection; random, so that the watchers of a node do not all come at once."""
        longest: float = min(SHORTEST_PAUSE * 2 ** min(self._failures, 10), LONGEST_PAUSE)
        return random.uniform(longest / 2, longest)  # noqa: S311


def _ended() -> EOFError:
    return EOFError("the stream has ended")


class _Switch:
    """Stops a watch from another thread, also while it waits for its node."""

    def __init__(self) -> None:
        self.off = threading.Event()
        self._socket: socket.socket | None = None

    def trace(self, name: str, details: dict[str, Any]) -> None:
        """Keep a handle of each new connection. `httpx` calls this."""
        if name == "connection.connect_tcp.complete":
            self._socket = details["return_value"].get_extra_info("socket").dup()
            if self.off.is_set():
                self.turn_off()

    def turn_off(self) -> None:
        self.off.set()
        self.disconnect()

    def disconnect(self) -> None:
        connection, self._socket = self._socket, None
        if connection:
            with connection, contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)


def _watch(watcher: Watcher, http: httpx.HTTPTransport, switch: _Switch) -> Generator[Event]:
    while not switch.off.is_set():
        request = watcher.request()
        request.extensions["trace"] = switch.trace
        try:
            with http, contextlib.closing(http.handle_request(request)) as answer:
                if not watcher.accepts(answer):
                    answer.read()
                    raise _answers.refusal(answer)
                for chunk in answer.iter_bytes():
                    yield from watcher.events(chunk)
            raise _ended()
        except (httpx.TransportError, QuorateError, EOFError) as error:
            if not switch.off.is_set():
                yield from watcher.lost(error)
        finally:
            switch.disconnect()
        switch.off.wait(watcher.pause())


class Watch:
    """An iterator over `Event`s, which ends when it is closed.

    It raises `Unavailable` if no node has sent all keys by the deadline. After that it reconnects for as long as it
    takes, and raises only if a node refuses it, for example because its token was revoked.
    """

    def __init__(self, watcher: Watcher, http: httpx.HTTPTransport) -> None:
        self._switch = _Switch()
        self._events = _watch(watcher, http, self._switch)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        event = next(self._events)
        if self._switch.off.is_set():
            self._events.close()
            raise StopIteration
        return event

    def close(self) -> None:
        """End the iteration and the connection. Any thread may call this."""
        self._switch.turn_off()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


async def watch_async(watcher: Watcher, http: httpx.AsyncHTTPTransport) -> AsyncGenerator[Event]:
    """The events of a watch, as `Watch` has them. It ends when it is closed, or its task is cancelled."""
    while True:
        try:
            async with http:
                answer = await http.handle_async_request(watcher.request())
                if not watcher.accepts(answer):
                    await answer.aread()
                    raise _answers.refusal(answer)
                async for chunk in answer.aiter_bytes():
                    for event in watcher.events(chunk):
                        yield event
            raise _ended()
        except (httpx.TransportError, QuorateError, EOFError) as error:
            for event in watcher.lost(error):
                yield event
        await asyncio.sleep(watcher.pause())
