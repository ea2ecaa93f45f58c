"""Scripts on several keys: the sliding window of `limits`, and reduced forms of the scripts in test_php.py."""

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import limits
import pytest
import redis

from limiters import LIMIT, WINDOW_SECONDS, flask_app, is_admitted
from servers import HOST

QUOTA = limits.RateLimitItemPerSecond(LIMIT, WINDOW_SECONDS)


@pytest.fixture
def at(ports: list[int]) -> list[Any]:
    """A client of each node, which never repeats a command."""
    return [redis.Redis.from_url(f"redis://{HOST}:{port}", decode_responses=True, socket_timeout=60) for port in ports]


def test_flask_limiters_sliding_window_admits_100_of_300_parallel_requests(ports: list[int]) -> None:
    apps = [flask_app(f"redis://{HOST}:{port}", "sliding-window-counter") for port in ports]
    with ThreadPoolExecutor(12) as pool:
        statuses = pool.map(lambda app: app.test_client().get("/flask-limiter/ada").status_code, apps * LIMIT)
        assert sum(map(is_admitted, statuses)) == LIMIT


def test_the_sliding_window_of_limits_weighs_the_previous_window(ports: list[int], at: list[Any]) -> None:
    storages = [limits.storage.RedisStorage(f"redis://{HOST}:{port}") for port in ports]
    limiters = [limits.strategies.SlidingWindowCounterRateLimiter(storage) for storage in storages]

    def admitted() -> int:
        with ThreadPoolExecutor(12) as pool:
            return sum(pool.map(lambda limiter: limiter.hit(QUOTA, "ada"), limiters * 40))

    assert admitted() == LIMIT
    # The script takes the window's age from its lifetime. It now renames the key, and counts 30 of its attempts.
    [window] = at[0].keys()
    at[0].expire(window, WINDOW_SECONDS * 31 // LIMIT - 1)
    assert admitted() == LIMIT - 30
    assert limiters[1].get_window_stats(QUOTA, "ada").remaining == 0
    assert [at[2].ttl(key) > 0 for key in at[2].scan_iter()] == [True, True]
    limiters[2].clear(QUOTA, "ada")
    assert at[0].keys() == []


@pytest.mark.full
def test_one_of_three_parallel_scripts_deletes_all_1000_declared_keys(at: list[Any]) -> None:
    script = """
        local deleted = 0
        for n = 1, #KEYS do
            deleted = deleted + redis.call('del', KEYS[n])
            redis.call('zrem', ARGV[1], KEYS[n])
        end
        return deleted
    """
    items = {f"item{n}": n for n in range(1000)}
    at[0].mset(items)
    at[0].zadd("tag", items)
    with ThreadPoolExecutor(3) as pool:
        assert sorted(pool.map(lambda client: client.eval(script, len(items), *items, "tag"), at)) == [0, 0, 1000]
    assert at[1].keys() == []


@pytest.mark.parametrize(
    ("enqueue", "refusal"),
    [
        ("'rpush', KEYS[2]", None),
        ("'xadd', KEYS[2], '*', 'job'", None),
        ("'geoadd', KEYS[2], 1, 2", "geoadd"),
    ],
    ids=["list", "stream", "unknown"],
)
def test_a_script_that_enqueues_a_delayed_job_does_not_lose_it(
    server: str, at: list[Any], enqueue: str, refusal: str | None
) -> None:
    script = f"""
        local job = redis.call('zrange', KEYS[1], 0, 0)[1]
        redis.call('zremrangebyrank', KEYS[1], 0, 0)
        return redis.call({enqueue}, job)
    """
    at[0].zadd("delayed", {"welcome": 1})
    if server == "redis" or refusal is None:
        assert at[1].eval(script, 2, "delayed", "ready")
        assert at[2].keys() == ["ready"]
    else:
        with pytest.raises(redis.ResponseError, match=f"^UNSUPPORTED .*{refusal}"):
            at[1].eval(script, 2, "delayed", "ready")
        assert at[2].zrange("delayed", 0, -1) == ["welcome"]
