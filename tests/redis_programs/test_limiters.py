"""Rate limiters, with clients on all three nodes."""

import contextlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import redis

from limiters import LIMIT, NAMES, WINDOW_SECONDS, Limiter, limiters_at, sliding_window
from servers import HOST


@pytest.fixture(scope="module")
def at(started: list[int]) -> Iterator[list[dict[str, Limiter]]]:
    """The limiters of each node."""
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(limiters_at(port)) for port in started]


@pytest.mark.parametrize("name", NAMES)
def test_exactly_100_of_1000_parallel_attempts_are_admitted(
    ports: list[int], at: list[dict[str, Limiter]], name: str
) -> None:
    def attempt(n: int) -> bool:
        return at[n % 3][name]("ada")

    # Laravel may reset its counter to 1 if the first attempts overlap, also with Redis.
    admitted = [attempt(0)] if name == "laravel" else []
    with ThreadPoolExecutor(12) as pool:
        admitted += pool.map(attempt, range(len(admitted), 1000))
    assert admitted.count(True) == LIMIT
    assert at[0][name]("grace")
    client: Any = redis.Redis(HOST, ports[1])
    with client:
        lifetimes = [client.ttl(key) for key in client.scan_iter()]
    assert len(lifetimes) >= 2
    assert WINDOW_SECONDS - 600 < min(lifetimes) <= max(lifetimes) <= WINDOW_SECONDS


def test_attempts_leave_the_sliding_window(ports: list[int]) -> None:
    clients = [redis.Redis(HOST, port) for port in ports]

    def admitted(attempts: int, now: float) -> int:
        return sum(sliding_window(clients[n % 3], "ada", now) for n in range(attempts))

    assert admitted(30, now=0.5) == 30
    assert admitted(70, now=1.5) == 70
    assert admitted(40, now=WINDOW_SECONDS + 0.5) == 30
