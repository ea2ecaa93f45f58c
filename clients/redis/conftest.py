"""Each test runs twice: with Redis, which shows that it expects what Redis does, and with three nodes."""

from collections.abc import Iterator

import pytest
import redis

from servers import HOST, cluster, redis_server


@pytest.fixture(scope="session", params=["redis", "quorate"])
def started(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[int]]:
    start = redis_server if request.param == "redis" else cluster
    with start(tmp_path_factory.mktemp(request.param)) as ports:
        yield ports


@pytest.fixture
def ports(started: list[int]) -> list[int]:
    """The ports of three nodes that hold no keys in database 0."""
    with redis.Redis(HOST, started[0]) as client:
        client.flushdb()
    return started
