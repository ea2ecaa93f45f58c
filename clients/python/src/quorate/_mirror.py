"""A local copy of a prefix, which a watch keeps current."""

import asyncio
import os
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Generator, Iterator
from typing import Any, Self

from ._answers import Key, Record, canonical
from ._calls import value_of
from ._watch import Event, Watch
from .merges import MergeLike


class _Copy:
    """What both mirrors hold, and how it is read."""

    is_current = False
    """False while the mirror reconnects, and after it has ended. It then shows the last state that it had."""

    error: Exception | None = None
    """Why it is not current. If the mirror has given up, as for a revoked token, every read raises this error."""

    def __init__(self) -> None:
        self._records: dict[Key, Record] = {}
        self._pending: dict[Key, Record | None] = {}
        """The changes since a reset. They are applied together."""
        self._version = 0
        """Counts the states of `_records`. The first is 1."""
        self._has_ended = False
        self._lock = threading.Condition()
        self._process = os.getpid()

    def get(self, key: Key, default: Any = None, merge: MergeLike[Any] | None = None) -> Any:
        """Return the value of a key as `Client.get` does, without a request. Do not change the value in place."""
        with self._checked():
            record = self._records.get(canonical(key))
        return value_of(record or Record(key, [], "", "", []), default, merge)

    def records(self) -> dict[Key, Record]:
        """Return the records of all keys. Later changes do not affect the result."""
        with self._checked():
            return dict(self._records)

    def __contains__(self, key: Key) -> bool:
        with self._checked():
            return canonical(key) in self._records

    def __len__(self) -> int:
        with self._checked():
            return len(self._records)

    def _checked(self) -> threading.Condition:
        """The lock, if the mirror can be read."""
        if self._process != os.getpid():
            raise RuntimeError("a mirror is not updated after a fork: create it in the process that reads it")
        if self._has_ended and self.error:
            raise self.error.with_traceback(None)
        if not self._version:
            raise RuntimeError("the mirror has not been loaded: use `await` or `async with`")
        return self._lock

    def _apply(self, event: Event) -> None:
        with self._lock:
            if event.type in ("put", "delete"):
                self._pending[event.key] = event.record
            else:
                self.is_current, self.error = event.type == "ready", event.error
            if not self.is_current:
                return
            if not self._version or any(self._records.get(key) != new for key, new in self._pending.items()):
                for key, record in self._pending.items():
                    if record:
                        self._records[key] = record
                    else:
                        self._records.pop(key, None)
                self._version += 1
                self._lock.notify_all()
            self._pending.clear()

    def _end(self, error: Exception | None) -> None:
        with self._lock:
            self.is_current, self.error, self._has_ended = False, error, True
            self._lock.notify_all()

    def _has_news(self, seen: int) -> bool:
        return self._has_ended or self._version > seen


class Mirror(_Copy):
    """A local copy of the keys with a prefix, for any number of threads. `Client.mirror` makes one."""

    def __init__(self, watch: Watch) -> None:
        super().__init__()
        self._watch = watch
        self._thread = threading.Thread(target=self._follow, name="quorate-mirror", daemon=True)
        self._thread.start()
        try:
            self._wait(0)
        except BaseException:
            watch.close()
            raise

    def snapshots(self) -> Iterator[dict[Key, Record]]:
        """Yield `records()` now and after each change, until the mirror is closed. A slow loop skips states."""
        seen = 0
        while seen := self._wait(seen):
            yield self.records()

    def close(self) -> None:
        """Stop following the prefix."""
        self._watch.close()
        self._thread.join()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _wait(self, seen: int) -> int:
        """Return the next version; 0 if the mirror is closed."""
        with self._lock:
            self._lock.wait_for(lambda: self._has_news(seen))
            self._checked()
            return 0 if self._has_ended else self._version

    def _follow(self) -> None:
        try:
            for event in self._watch:
                self._apply(event)
        except Exception as error:
            self._end(error)
        else:
            self._end(None)


class AsyncMirror(_Copy):
    """A local copy of the keys with a prefix, which a task keeps current. `AsyncClient.mirror` makes one."""

    def __init__(self, events: AsyncGenerator[Event]) -> None:
        super().__init__()
        self._events = events
        self._task: asyncio.Task[None] | None = None

    async def snapshots(self) -> AsyncIterator[dict[Key, Record]]:
        """Yield `records()` now and after each change, until the mirror is closed. A slow loop skips states."""
        self._checked()
        seen = 0
        while seen := await self._wait(seen):
            yield self.records()

    async def aclose(self) -> None:
        """Stop following the prefix."""
        if self._task:
            self._task.cancel()
            await asyncio.wait([self._task])

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        if not self._task:
            self._news = asyncio.Event()
            self._task = asyncio.create_task(self._follow())
        try:
            await self._wait(0)
        except BaseException:
            await self.aclose()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def _wait(self, seen: int) -> int:
        """Return the next version; 0 if the mirror is closed."""
        while not self._has_news(seen):
            self._news.clear()
            await self._news.wait()
        self._checked()
        return 0 if self._has_ended else self._version

    async def _follow(self) -> None:
        failure = None
        try:
            async for event in self._events:
                self._apply(event)
                self._news.set()
        except Exception as error:
            failure = error
        finally:
            self._end(failure)
            self._news.set()
