"""redis-py and ioredis in Sentinel mode, and a plain client behind nginx, outlive the node that they use."""

import sys
from pathlib import Path

import pytest

from failover import sentinels
from servers import cluster, fault, nginx, process_id, wait_until

PYTHON = [sys.executable, "failover_client.py"]
CLIENTS = {"redis-py": PYTHON, "ioredis": ["node", "node/failover.js"]}


@pytest.fixture(autouse=True)
def only_in_the_full_tier(request: pytest.FixtureRequest) -> None:
    if request.config.getoption("--without-redis"):
        pytest.skip("make test-full")


@pytest.mark.parametrize("secure", [False, True])
def test_sentinel_mode(tmp_path: Path, *, secure: bool) -> None:
    with sentinels(tmp_path, secure=secure) as nodes:
        nodes.survive(["kill", "pause" if secure else "cut"], CLIENTS)


def test_nginx(tmp_path: Path) -> None:
    with sentinels(tmp_path, secure=False) as nodes, nginx("nginx-redis.conf", nodes.ports, tmp_path) as port:
        nodes.survive(["kill", "cut", "pause"], {"nginx": [*PYTHON, str(port)]})


def test_nginx_for_queues_prefers_the_first_node_that_runs(tmp_path: Path) -> None:
    with cluster(tmp_path) as ports, nginx("nginx-redis-queues.conf", ports, tmp_path) as port:
        assert {process_id(port) for _ in range(10)} == {process_id(ports[0])}
        with fault("kill", 0, tmp_path, ports):
            assert {process_id(port) for _ in range(10)} == {process_id(ports[1])}
        wait_until(lambda: process_id(port) == process_id(ports[0]), "nginx returns to the first node")
