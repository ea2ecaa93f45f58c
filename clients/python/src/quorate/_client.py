"""The two clients. They run the calls of `_calls.py`."""

import asyncio
import copy
import functools
import inspect
import os
import ssl
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Iterable, Iterator
from dataclasses import replace
from typing import Any, Concatenate, NamedTuple, Self

import httpx

from ._answers import Key, Record
from ._calls import Call, Duration, Page, seconds
from ._lock import AsyncLock, Claim, Lock
from ._mirror import AsyncMirror, Mirror
from ._nodes import Nodes, Options, Steps
from ._watch import Event, Watch, Watcher, watch_async

CONNECTIONS = 10
"""What a client opens at most. More make it slower: for each request `httpx` looks at all of them."""

LIMITS = httpx.Limits(max_connections=CONNECTIONS, max_keepalive_connections=CONNECTIONS, keepalive_expiry=60)
"""Nodes close connections that have been idle for 75 s."""


class _Settings:
    """What both clients are made with.

    `endpoints` are addresses of nodes, or of a load balancer: `http://` and `https://` URLs, or `host:port`. `ca_file`
    has the authorities that sign the certificates of the nodes; without it, those that this machine trusts do.
    `client_cert` is a file with a certificate and one with its key. Each call takes at most `deadline` seconds. A
    `strict` call counts only the owners of a key, and `quorum` is how many of them have to answer. A write
    returns once `sites` sites hold it, including this one.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str] = "http://127.0.0.1:8080",
        *,
        token: str | None = None,
        ca_file: str | None = None,
        client_cert: tuple[str, str] | None = None,
        deadline: Duration = 10.0,
        strict: bool = False,
        quorum: int | None = None,
        sites: int = 1,
    ) -> None:
        headers = {"authorization": f"Bearer {token.strip()}"} if token else {}
        self._nodes = Nodes([endpoints] if isinstance(endpoints, str) else list(endpoints))
        self._options = Options(seconds(deadline), strict, quorum, headers, sites)
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if self._nodes.use_tls():
            self._tls = ssl.create_default_context(cafile=ca_file)
        if client_cert:
            self._tls.load_cert_chain(*client_cert)
        self._connect()

    def _connect(self) -> None:
        raise NotImplementedError

    def _call(self) -> Call:
        return Call(self._nodes, self._options)

    def _watcher(self, prefix: Key) -> Watcher:
        return Watcher(self._nodes, self._options, prefix)

    def with_options(
        self,
        *,
        deadline: Duration | None = None,
        strict: bool | None = None,
        quorum: int | None = None,
        sites: int | None = None,
    ) -> Self:
        """Return a client with other options that shares the connections of this one."""
        old, other = self._options, copy.copy(self)
        other._options = replace(
            old,
            deadline=old.deadline if deadline is None else seconds(deadline),
            strict=old.strict if strict is None else strict,
            quorum=old.quorum if quorum is None else quorum,
            sites=old.sites if sites is None else sites,
        )
        return other


def _like[T](call: Callable[..., Any]) -> Callable[[T], T]:
    """Give a method the name, the documentation and the parameters of a call."""

    def decorate(method: T) -> T:
        vars(method)["__signature__"] = inspect.signature(call).replace(return_annotation=inspect.Signature.empty)
        return functools.wraps(call)(method)  # type: ignore[arg-type, return-value]

    return decorate


def _now[**P, T](call: Callable[Concatenate[Call, P], Steps[T]]) -> Callable[Concatenate[Client, P], T]:
    """Make a method of `Client` from a call."""

    @_like(call)
    def method(client: Client, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return client._run(call(client._call(), *args, **kwargs))

    return method


def _pages[**P, T](
    call: Callable[Concatenate[Call, P], Steps[Page[T]]],
) -> Callable[Concatenate[Client, P], Iterator[T]]:
    """Make a method of `Client` that iterates from a call that lists."""

    @_like(call)
    def method(client: Client, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        following: Steps[Page[T]] | None = call(client._call(), *args, **kwargs)
        while following:
            page = client._run(following)
            yield from page.items
            following = page.next

    return method


class Client(_Settings):
    """A client for threads. One instance serves all threads of a process."""

    get = _now(Call.get)
    read = _now(Call.read)
    put = _now(Call.put)
    create = _now(Call.create)
    delete = _now(Call.delete)
    update = _now(Call.update)
    add = _now(Call.add)
    insert = _now(Call.insert)
    remove = _now(Call.remove)
    change_fields = _now(Call.change_fields)
    change_scores = _now(Call.change_scores)
    get_members = _now(Call.get_members)
    get_fields = _now(Call.get_fields)
    get_scores = _now(Call.get_scores)
    count_entries = _now(Call.count_entries)
    ranking = _now(Call.ranking)
    renew = _now(Call.renew)
    get_many = _now(Call.get_many)
    read_many = _now(Call.read_many)
    put_many = _now(Call.put_many)
    delete_many = _now(Call.delete_many)
    keys = _pages(Call.keys)
    records = _pages(Call.records)
    _put_until = _now(Call.put_until)

    @_like(Call.wait)
    def wait(self, key: Key, etag: str = "", *, timeout: Duration | None = None) -> Record | None:
        with self._transport() as http:  # in the pool, waits would hold up the other calls
            return self._run_on(http, self._call().wait(key, etag, timeout=timeout))

    def watch(self, prefix: Key = "") -> Watch:
        """Iterate over the keys that begin with `prefix`, and then over their changes. See `Event`."""
        return Watch(self._watcher(prefix), self._transport())

    def mirror(self, prefix: Key = "") -> Mirror:
        """Load the keys that begin with `prefix` into a local copy, which a thread keeps current."""
        return Mirror(self.watch(prefix))

    def lock(self, key: Key, *, ttl: Duration, timeout: Duration | None = None, fence_key: Key | None = None) -> Lock:
        """Acquire the lock with this strong key. It expires after `ttl`, unless it is renewed.

        Raise `LockBusy` if others hold it for all of `timeout`. The counter `fence_key` gives the fencing numbers. By
        default that is the lock's key followed by `/fence`.
        """
        return Lock(Claim(self._nodes, self._options, key, ttl=ttl, timeout=timeout, fence_key=fence_key), self._run)

    def close(self) -> None:
        """Close the connections. Watches and mirrors have their own, and are closed separately."""
        self._http.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _connect(self) -> None:
        self._process = os.getpid()
        self._http = self._transport()

    def _transport(self) -> httpx.HTTPTransport:
        return httpx.HTTPTransport(verify=self._tls, limits=LIMITS, trust_env=False)

    def _run[T](self, steps: Steps[T]) -> T:
        if self._process != os.getpid():  # a fork must not use the connections of its parent
            self._connect()
        return self._run_on(self._http, steps)

    def _run_on[T](self, http: httpx.HTTPTransport, steps: Steps[T]) -> T:
        answer = None
        try:
            step = next(steps)
            while True:
                try:
                    if isinstance(step, float):
                        time.sleep(step)
                    else:
                        answer = http.handle_request(step)
                        answer.read()
                except httpx.TransportError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(answer)
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]


def _later[**P, T](
    call: Callable[Concatenate[Call, P], Steps[T]],
) -> Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, T]]:
    """Make a method of `AsyncClient` from a call."""

    @_like(call)
    async def method(client: AsyncClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await client._run(call(client._call(), *args, **kwargs))

    return method


def _later_pages[**P, T](
    call: Callable[Concatenate[Call, P], Steps[Page[T]]],
) -> Callable[Concatenate[AsyncClient, P], AsyncIterator[T]]:
    """Make a method of `AsyncClient` that iterates from a call that lists."""

    @_like(call)
    async def method(client: AsyncClient, /, *args: P.args, **kwargs: P.kwargs) -> AsyncIterator[T]:
        following: Steps[Page[T]] | None = call(client._call(), *args, **kwargs)
        while following:
            page = await client._run(following)
            for item in page.items:
                yield item
            following = page.next

    return method


class _Pool(NamedTuple):
    """The connections of one event loop."""

    http: httpx.AsyncHTTPTransport
    slots: asyncio.Semaphore
    """One for each connection."""
    life: AsyncGenerator[None]
    """Closing it closes the connections."""


async def _close_with_loop(http: httpx.AsyncHTTPTransport) -> AsyncGenerator[None]:
    """Close connections while their loop still runs: `asyncio.run` closes all started generators before it ends."""
    try:
        yield
    finally:
        await http.aclose()


class AsyncClient(_Settings):
    """A client for asyncio. It has the calls of `Client`, to be awaited."""

    get = _later(Call.get)
    read = _later(Call.read)
    put = _later(Call.put)
    create = _later(Call.create)
    delete = _later(Call.delete)
    update = _later(Call.update)
    add = _later(Call.add)
    insert = _later(Call.insert)
    remove = _later(Call.remove)
    change_fields = _later(Call.change_fields)
    change_scores = _later(Call.change_scores)
    get_members = _later(Call.get_members)
    get_fields = _later(Call.get_fields)
    get_scores = _later(Call.get_scores)
    count_entries = _later(Call.count_entries)
    ranking = _later(Call.ranking)
    renew = _later(Call.renew)
    get_many = _later(Call.get_many)
    read_many = _later(Call.read_many)
    put_many = _later(Call.put_many)
    delete_many = _later(Call.delete_many)
    keys = _later_pages(Call.keys)
    records = _later_pages(Call.records)

    @_like(Call.wait)
    async def wait(self, key: Key, etag: str = "", *, timeout: Duration | None = None) -> Record | None:
        async with self._transport() as http:  # in the pool, waits would hold up the other calls
            return await self._run_on(http, self._call().wait(key, etag, timeout=timeout))

    def watch(self, prefix: Key = "") -> AsyncGenerator[Event]:
        """Iterate over the keys that begin with `prefix`, and then over their changes. See `Event`."""
        return watch_async(self._watcher(prefix), self._transport())

    def mirror(self, prefix: Key = "") -> AsyncMirror:
        """Return a local copy of the keys that begin with `prefix`. `await` or `async with` loads it."""
        return AsyncMirror(self.watch(prefix))

    def lock(
        self, key: Key, *, ttl: Duration, timeout: Duration | None = None, fence_key: Key | None = None
    ) -> AsyncLock:
        """Return a lock, as `Client.lock` does. `await` or `async with` acquires it."""
        claim = Claim(self._nodes, self._options, key, ttl=ttl, timeout=timeout, fence_key=fence_key)
        return AsyncLock(claim, self._run)

    async def aclose(self) -> None:
        """Close the connections of the running event loop."""
        if pool := self._pools.pop(asyncio.get_running_loop(), None):
            await pool.life.aclose()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def _connect(self) -> None:
        self._pools: dict[asyncio.AbstractEventLoop, _Pool] = {}

    def _transport(self) -> httpx.AsyncHTTPTransport:
        return httpx.AsyncHTTPTransport(verify=self._tls, limits=LIMITS, trust_env=False)

    async def _pool(self) -> _Pool:
        """Return the connections of the running event loop. No other loop can use them."""
        loop = asyncio.get_running_loop()
        if loop not in self._pools:
            for other in list(self._pools):
                if other.is_closed():
                    self._pools.pop(other, None)
            http = self._transport()
            self._pools[loop] = _Pool(http, asyncio.Semaphore(CONNECTIONS), _close_with_loop(http))
            await self._pools[loop].life.asend(None)
        return self._pools[loop]

    async def _run[T](self, steps: Steps[T]) -> T:
        pool = await self._pool()
        async with pool.slots:
            return await self._run_on(pool.http, steps)

    async def _run_on[T](self, http: httpx.AsyncHTTPTransport, steps: Steps[T]) -> T:
        answer = None
        try:
            step = next(steps)
            while True:
                try:
                    if isinstance(step, float):
                        await asyncio.sleep(step)
                    else:
                        answer = await http.handle_async_request(step)
                        await answer.aread()
                except httpx.TransportError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(answer)
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]
