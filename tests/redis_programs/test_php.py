"""Laravel 13 and Symfony 7.4, whose cache tags, funnels and queues send scripts on several keys."""

import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import redis

from servers import HERE, HOST, small_cache, wait_until

pytestmark = pytest.mark.full

PHP = Path(os.environ["CACHE"]) / "redis-php"
ITEMS = 3000


class PhpError(Exception):
    """The program failed. The message is its error output."""


@pytest.fixture(scope="session", autouse=True)
def installed() -> None:
    subprocess.run([HERE / "php/install.sh", PHP], check=True, timeout=600)


def call(program: str, port: int, function: str, *arguments: object) -> Any:
    """Call a function of a program in php/, as a client of one node."""
    command = [PHP / "php", HERE / "php" / program, f"redis://{HOST}:{port}", function, *arguments]
    result = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False, timeout=120)
    if result.returncode:
        raise PhpError(result.stderr)
    return json.loads(result.stdout)


laravel = partial(call, "laravel.php")
symfony = partial(call, "symfony.php")


@pytest.mark.parametrize("items", [2, 1002])
def test_laravel_flushes_a_tag(ports: list[int], items: int) -> None:
    """One script declares up to 1000 items, and names the tag in its arguments."""
    with redis.Redis(HOST, ports[0]) as client:
        assert laravel(ports[0], "save", "authors", 2)
        other_keys = set(client.scan_iter())
        assert laravel(ports[0], "save", "books", items)
        assert laravel(ports[2], "count_hits", "books", 2) == 2
        assert laravel(ports[1], "flush_tag", "books")
        assert set(client.scan_iter()) == other_keys
        assert laravel(ports[2], "count_hits", "authors", 2) == 2


def test_laravels_funnel_admits_its_limit_and_frees_its_slots(ports: list[int]) -> None:
    assert [laravel(port, "fill_funnel", 3) for port in ports] == [3, 3, 3]


def test_laravels_funnel_limits_parallel_clients(ports: list[int]) -> None:
    with ThreadPoolExecutor(6) as pool:
        inside = pool.map(lambda port: laravel(port, "pass_funnel", 2, 20), ports * 2)
        assert max(map(max, inside)) == 2


def test_laravels_queue_delivers_a_job_once(ports: list[int]) -> None:
    assert laravel(ports[0], "push", "welcome")
    assert [laravel(port, "pop") for port in ports[1:]] == ["welcome", None]


def test_laravels_worker_loses_no_delayed_job(ports: list[int]) -> None:
    """Its script removes the due jobs with ZREMRANGEBYRANK before it sends RPUSH."""
    jobs = {"welcome", "reminder"}
    for job in jobs:
        assert laravel(ports[0], "later", job)
    assert {laravel(ports[1], "pop") for _ in jobs} == jobs


def test_symfony_invalidates_a_large_tag(ports: list[int]) -> None:
    assert symfony(ports[0], "save_together", "books", 0, ITEMS)
    assert symfony(ports[0], "save", "authors", ITEMS, 2)
    assert symfony(ports[2], "count_hits", 0, ITEMS) == ITEMS
    assert symfony(ports[1], "invalidate", "books")
    assert symfony(ports[2], "count_hits", 0, ITEMS) == 0
    assert symfony(ports[2], "count_hits", ITEMS, 2) == 2


def test_symfony_invalidates_a_tag_in_a_cache_that_is_too_small(server: str, ports: list[int]) -> None:
    """The items have a lifetime, and are evicted. The tag has none, and must stay whole."""
    items = 2 * ITEMS
    with small_cache(server, ports, only_expiring=True):
        for first in range(0, items, 200):
            assert symfony(ports[0], "save_together", "books", first, 200)
        wait_until(lambda: len(cached_items(ports[2])) < items, "items are evicted")
        assert cached_items(ports[2])
        assert symfony(ports[1], "invalidate", "books")
        assert not cached_items(ports[2])


def cached_items(port: int) -> list[Any]:
    with redis.Redis(HOST, port) as client:
        return list(client.scan_iter("shop:item*"))


def test_symfony_refuses_a_cache_that_could_evict_its_tags(server: str, ports: list[int]) -> None:
    with small_cache(server, ports, only_expiring=False), pytest.raises(PhpError, match="allkeys-lru"):
        symfony(ports[0], "save", "books", 0, 1)


def test_symfony_keeps_the_tag_of_items_saved_during_an_invalidation(ports: list[int]) -> None:
    """Symfony pipelines SETEX and SADD. In the reverse order, an invalidation between them leaves an untagged item."""
    share = ITEMS // 3
    with ThreadPoolExecutor(3) as pool:
        saves = [pool.submit(symfony, port, "save", "books", n * share, share) for n, port in enumerate(ports)]
        while not all(save.done() for save in saves):
            assert symfony(ports[0], "invalidate", "books")
        assert all(save.result() for save in saves)
    assert symfony(ports[1], "invalidate", "books")
    assert symfony(ports[2], "count_hits", 0, ITEMS) == 0
