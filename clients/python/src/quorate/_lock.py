"""A lock on a strong key, with a lifetime and a fencing number."""

import asyncio
import contextlib
import math
import random
import time
import uuid
from collections.abc import Awaitable, Callable, Generator
from typing import Any, Self

import httpx

from ._answers import Conflict, Key, QuorateError, Unavailable
from ._calls import Duration, seconds, segment, whole
from ._nodes import Exchange, Nodes, Options, Steps
from ._values import JSON, to_json

SHORTEST_PAUSE, LONGEST_PAUSE = 0.01, 0.25
"""Seconds between two attempts to acquire a lock. They double with each attempt."""


class LockBusy(QuorateError):
    """The lock could not be acquired within the timeout."""


class LockLost(QuorateError):
    """The lock has expired or was deleted, so another client may have held it since."""


class Claim:
    """The requests that acquire, renew and release a lock once. Each of them is safe to send again.

    The client creates the key, draws a number, and then renews the key on the condition that it is unchanged. A
    successful renewal proves that the number was drawn under the lock, so the numbers rise in the order of the holders.
    """

    def __init__(
        self,
        nodes: Nodes,
        options: Options,
        key: Key,
        *,
        ttl: Duration,
        timeout: Duration | None,
        fence_key: Key | None,
    ) -> None:
        self._nodes, self._options, self._key = nodes, options, key
        self._path = segment(key)
        self._fence_path = f"{self._path}%2Ffence" if fence_key is None else segment(fence_key)
        if self._fence_path == self._path:
            raise ValueError("`fence_key` must differ from the key of the lock")
        self._ttl = seconds(ttl)
        self._gives_up = time.monotonic() + (math.inf if timeout is None else seconds(timeout))
        self._pause = SHORTEST_PAUSE
        self._owner = uuid.uuid4().hex
        self._etag = ""
        self._held_until = 0.0
        self._release_id = uuid.uuid4().hex
        self._release_may_be_done = False
        self._is_released = False
        self.fence = 0

    def attempt(self) -> Steps[float | None]:
        """Try to acquire the lock. Return None on success, and otherwise the seconds until the next attempt."""
        if (yield from self._create()):
            try:
                self.fence = yield from self._draw()
                yield from self.renew()
            except LockLost:
                pass
            except Unavailable:
                raise  # a release would fail too, and take another deadline
            except QuorateError:
                with contextlib.suppress(QuorateError):
                    yield from self.release()
                raise
            else:
                return None
        left = self._gives_up - time.monotonic()
        if left <= 0:
            raise LockBusy(f"The lock {self._key!r} was not free within the timeout", "lock_busy", "not_applied")
        self._pause = min(2 * self._pause, LONGEST_PAUSE)
        return min(self._pause * random.uniform(0.5, 1), left)  # noqa: S311

    def _create(self) -> Steps[bool]:
        """Create the key, and return whether it now has the value of this claim.

        The request has no `Idempotency-Key`, so each attempt writes a value with another etag. A delayed attempt
        therefore cannot make a lock that has expired look unchanged.
        """
        path, body = f"/kv/{self._path}?mode=strong&ttl={whole(self._ttl)}", to_json(self._owner).encode()
        try:
            self._etag = (yield from self._send("PUT", path, {"if-none-match": "*"}, body)).headers["etag"]
        except Conflict as conflict:
            if conflict.record.values != [self._owner]:
                return False
            self._etag = conflict.record.etag  # of an attempt whose answer was lost
        return True

    def _draw(self) -> Steps[int]:
        """Draw a fencing number. An attempt whose answer is lost only skips a number."""
        answer = yield from self._send("PATCH", f"/v1/{self._fence_path}?mode=strong&ttl=none", {}, b'{"add":1}')
        body, counter = answer.json(), f"the fencing counter of {self._key!r}"
        if "value" not in body:
            raise QuorateError(f"The token needs the grant `read` for {counter}", "forbidden", "not_applied")
        if any(body.get("expires", [])):
            message = f"An expiry rule would reset {counter}: pass a `fence_key` for which no rule has a maximum"
            raise QuorateError(message, "fence_expires", "not_applied")
        return int(max(body["value"]))

    def renew(self) -> Steps[None]:
        """Start the lifetime again."""
        began, path = time.monotonic(), f"/v1/{self._path}?mode=strong&ttl={whole(self._ttl)}"
        try:
            yield from self._send("PATCH", path, {"if-match": self._etag}, b"{}")
        except Conflict:
            raise self._lost() from None
        self._held_until = began + self._ttl

    def release(self) -> Steps[None]:
        """Delete the key, unless it belongs to another client by now."""
        if self._is_released:
            return
        headers = {"if-match": self._etag, "idempotency-key": self._release_id}
        was_held = time.monotonic() < self._held_until
        try:
            yield from self._send("DELETE", f"/kv/{self._path}?mode=strong", headers)
        except QuorateError as error:
            self._release_may_be_done |= was_held and error.outcome == "unknown"
            if not isinstance(error, Conflict):
                raise
            if not self._release_may_be_done:
                raise self._lost() from None
        self._is_released = True

    def _lost(self) -> LockLost:
        return LockLost(f"The lock {self._key!r} is no longer held", "lock_lost", "not_applied")

    def _send(self, method: str, path: str, headers: dict[str, str], body: bytes = b"") -> Steps[httpx.Response]:
        headers = {**self._options.headers, **headers, **({"content-type": JSON} if body else {})}
        exchange = Exchange(method, path, headers, body, self._key)
        return exchange.run(self._nodes, time.monotonic() + self._options.deadline)


class Lock:
    """A lock that `Client.lock` has acquired. The end of a `with` block releases it."""

    fence: int
    """The fencing number. It is higher than that of every client that has held the lock before."""

    def __init__(self, claim: Claim, run: Callable[[Steps[Any]], Any]) -> None:
        self._claim, self._run = claim, run
        while (pause := run(claim.attempt())) is not None:
            time.sleep(pause)
        self.fence = claim.fence

    def renew(self) -> None:
        """Start the lifetime again. Raise `LockLost` if the lock has expired."""
        self._run(self._claim.renew())

    def release(self) -> None:
        """Free the lock. Raise `LockLost` if it has expired. After a successful release, another one does nothing."""
        self._run(self._claim.release())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, failure: type[BaseException] | None, *_: object) -> None:
        with contextlib.suppress(QuorateError) if failure else contextlib.nullcontext():
            self.release()


class AsyncLock:
    """A lock of `AsyncClient`. `await` or `async with` acquires it, once."""

    fence: int
    """The fencing number. It is higher than that of every client that has held the lock before."""

    def __init__(self, claim: Claim, run: Callable[[Steps[Any]], Awaitable[Any]]) -> None:
        self._claim, self._run = claim, run
        self._is_used = False

    async def renew(self) -> None:
        """Start the lifetime again. Raise `LockLost` if the lock has expired."""
        await self._run(self._claim.renew())

    async def release(self) -> None:
        """Free the lock. Raise `LockLost` if it has expired. After a successful release, another one does nothing."""
        await self._run(self._claim.release())

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        if self._is_used:  # two tasks with one claim would both hold the lock
            raise RuntimeError("this lock was acquired before: call `lock` again for each use")
        self._is_used = True
        # The pause is outside `_run`, so that waiting tasks leave the connections to the task that holds the lock.
        while (pause := await self._run(self._claim.attempt())) is not None:
            await asyncio.sleep(pause)
        self.fence = self._claim.fence
        return self

    async def __aexit__(self, failure: type[BaseException] | None, *_: object) -> None:
        with contextlib.suppress(QuorateError) if failure else contextlib.nullcontext():
            await self.release()
