"""Spring Cloud Gateway and Redisson, which send scripts on several keys."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from limiters import visit
from servers import HOST, free_port, run, running

pytestmark = pytest.mark.full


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
