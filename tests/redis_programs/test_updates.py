"""Programs that protect concurrent updates with a script, a lock or WATCH."""

import contextlib
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import redis
from django.core.cache import caches
from django.test import override_settings
from redis.exceptions import LockNotOwnedError

from servers import HERE, HOST, free_port, running, wait_until


@pytest.fixture
def at(ports: list[int]) -> list[Any]:
    """A client of each node."""
    return [redis.Redis(HOST, port) for port in ports]


def test_django_redis_loses_no_increment(ports: list[int]) -> None:
    backend = "django_redis.cache.RedisCache"
    names = zip(["default", "second", "third"], ports, strict=True)
    config = {name: {"BACKEND": backend, "LOCATION": f"redis://{HOST}:{port}"} for name, port in names}
    with override_settings(CACHES=config), ThreadPoolExecutor(6) as pool:
        at = caches.all()
        at[0].set("visits", 0, 1000)
        # If its script fails, django-redis silently uses GET and SET, and the counts repeat.
        assert sorted(pool.map(lambda n: at[n % 3].incr("visits"), range(150))) == list(range(1, 151))
        assert at[1].decr("visits", 50) == 100
        assert 0 < at[2].ttl("visits") <= 1000
        with pytest.raises(ValueError, match="not found"):
            at[0].incr("absent")
        assert at[1].incr("absent", ignore_key_check=True) == 1


def test_only_its_owner_extends_and_releases_a_lock(at: list[Any]) -> None:
    first, second = (client.lock("lock", timeout=100, blocking=False) for client in at[:2])
    assert (first.acquire(), second.acquire()) == (True, False)
    assert first.extend(1000)
    assert 1000 < at[2].ttl("lock") <= 1100
    assert first.reacquire()
    assert 0 < at[2].ttl("lock") <= 100
    first.extend(0.05, replace_ttl=True)
    assert second.acquire(blocking=True, blocking_timeout=30)
    with pytest.raises(LockNotOwnedError):
        first.extend(1000)
    with pytest.raises(LockNotOwnedError):
        first.release()
    assert second.owned()
    second.release()
    assert not at[2].exists("lock")


def test_a_lock_loses_no_update(at: list[Any]) -> None:
    def visit(n: int) -> int:
        client = at[n % 3]
        with client.lock("lock", timeout=100, sleep=0.01, blocking_timeout=30):
            visits = int(client.get("visits") or 0) + 1
            client.set("visits", visits)
        return visits

    with ThreadPoolExecutor(6) as pool:
        assert sorted(pool.map(visit, range(60))) == list(range(1, 61))


def test_an_optimistic_transaction_is_repeated_after_a_write_at_another_node(at: list[Any]) -> None:
    seen = []

    def double(pipeline: Any) -> None:
        seen.append(int(pipeline.get("number")))
        assert len(seen) <= 2
        if len(seen) == 1:
            at[1].set("number", 5)
        pipeline.multi()
        pipeline.set("number", 2 * seen[-1])

    at[2].set("number", 1)
    assert at[0].transaction(double, "number") == [True]
    assert (seen, at[2].get("number")) == ([1, 5], b"10")


def test_optimistic_transactions_lose_no_update(at: list[Any]) -> None:
    deadline = time.monotonic() + 60

    def visit(pipeline: Any) -> int:
        assert time.monotonic() < deadline, "the transaction is repeated without end"
        visits = int(pipeline.get("visits") or 0) + 1
        pipeline.multi()
        pipeline.set("visits", visits)
        return visits

    with ThreadPoolExecutor(6) as pool:
        counts = pool.map(lambda n: at[n % 3].transaction(visit, "visits", value_from_callable=True), range(60))
        assert sorted(counts) == list(range(1, 61))
    assert [client.get("visits") for client in at] == [b"60"] * 3


def test_php_locks_its_sessions(ports: list[int], at: list[Any]) -> None:
    browser = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor())
    web: list[int] = []

    def visit(n: int) -> int:
        return int(browser.open(f"http://{HOST}:{web[n % 3]}/visit", timeout=60).read())

    def is_unlocked() -> bool:
        return not at[0].keys("*_LOCK")

    with contextlib.ExitStack() as stack:
        for port in ports:
            web.append(free_port())
            settings = [
                "session.save_handler=redis",
                f"session.save_path=tcp://{HOST}:{port}",
                "redis.session.locking_enabled=1",
                "redis.session.lock_expire=1000",
                # By default a request waits only briefly, and then runs without the lock.
                "redis.session.lock_wait_time=10000",
                "redis.session.lock_retries=3000",
            ]
            command = ["php", *(f"-d{it}" for it in settings), "-S", f"{HOST}:{web[-1]}", str(HERE / "shop.php")]
            stack.enter_context(running(command, web[-1:]))
        assert visit(0) == 1
        wait_until(is_unlocked, "the lock is released")
        with ThreadPoolExecutor(6) as pool:
            assert sorted(pool.map(visit, range(60))) == list(range(2, 62))
        wait_until(is_unlocked, "the lock is released")
