"""Each test runs twice: with Redis, which shows that it expects what Redis does, and with three nodes."""

from collections.abc import Iterator

import django
import pytest
import redis
from django.conf import settings

from servers import HERE, HOST, cluster, redis_server, run

settings.configure(SECRET_KEY="for tests")
django.setup()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--without-redis", action="store_true", help="skip the runs against Redis, and the slow tests")


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("full") and item.config.getoption("--without-redis"):
        pytest.skip("make test-full")


@pytest.fixture(scope="session", params=["redis", "quorate"])
def server(request: pytest.FixtureRequest) -> str:
    if request.param == "redis" and request.config.getoption("--without-redis"):
        pytest.skip("make test-full")
    return str(request.param)


@pytest.fixture(scope="session")
def started(server: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[int]]:
    start = redis_server if server == "redis" else cluster
    with start(tmp_path_factory.mktemp(server)) as ports:
        yield ports


@pytest.fixture
def ports(started: list[int]) -> list[int]:
    """The ports of three nodes that hold no keys in database 0."""
    with redis.Redis(HOST, started[0]) as client:
        client.flushdb()
    return started


@pytest.fixture(scope="session")
def java() -> list[str]:
    """The command that runs a class of the folder java/."""
    target = HERE / "java/target"
    goals = ["compile", "dependency:build-classpath", f"-Dmdep.outputFile={target / 'classpath'}"]
    run(["mvn", "--quiet", "--batch-mode", *goals], "java", [])
    classpath = f"{target / 'classes'}:{(target / 'classpath').read_text()}"
    return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", classpath]
