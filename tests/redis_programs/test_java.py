"""Spring Cloud Gateway and Redisson, which send scripts on several keys."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from limiters import visit
from servers import HERE, HOST, free_port, run, running

pytestmark = pytest.mark.full


@pytest.fixture(scope="session")
def java() -> list[str]:
    """The command that runs a class of the folder java/."""
    target = HERE / "java/target"
    goals = ["compile", "dependency:build-classpath", f"-Dmdep.outputFile={target / 'classpath'}"]
    run(["mvn", "--quiet", "--batch-mode", *goals], "java", [])
    classpath = f"{target / 'classes'}:{(target / 'classpath').read_text()}"
    return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", classpath]


def test_two_spring_cloud_gateways_admit_3_of_60_parallel_requests(ports: list[int], java: list[str]) -> None:
    """A gateway also admits a request whose script fails."""
    web = [free_port(), free_port()]
    command = [*java, f"-Dserver.address={HOST}", "example.Gateway"]
    for port, node in zip(web, ports, strict=False):
        command += [str(port), f"redis://{HOST}:{node}"]
    with running(command, web), ThreadPoolExecutor(12) as pool:
        for path in ("/ada", "/grace", "/edsger"):
            assert sum(pool.map(visit, web * 30, [path] * 60)) == 3, path


def test_redissons_lock(ports: list[int], java: list[str]) -> None:
    run([*java, "example.Locks"], "java", ports)


def test_the_listeners_of_redissons_map_cache_get_their_events(ports: list[int], java: list[str]) -> None:
    run([*java, "example.CacheEvents"], "java", ports)
