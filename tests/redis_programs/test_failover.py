"""redis-py and ioredis in Sentinel mode, and plain clients behind a balancer, outlive the node that they use."""

import contextlib
import os
import signal
import socket
import sys
import threading
import time
from pathlib import Path

import pytest
import redis

from failover import sentinels
from servers import HOST, cluster, fault, haproxy, nginx, process_id, wait_until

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
    with sentinels(tmp_path, secure=False) as nodes, nginx(nodes.ports, tmp_path) as port:
        nodes.survive(["kill", "cut", "pause"], {"nginx": [*PYTHON, str(port)]})


def test_haproxy_passes_tls_and_tokens(tmp_path: Path) -> None:
    with sentinels(tmp_path, secure=True) as nodes, haproxy(nodes.ports, tmp_path, secure=True) as port:
        nodes.survive(["pause"], {"haproxy": [*PYTHON, str(port)]})


def test_haproxy_prefers_the_first_node_that_runs(tmp_path: Path) -> None:
    with cluster(tmp_path) as ports, haproxy(ports, tmp_path) as port:
        assert {process_id(port) for _ in range(10)} == {process_id(ports[0])}
        with fault("kill", 0, tmp_path, ports):
            assert {process_id(port) for _ in range(10)} == {process_id(ports[1])}
        wait_until(lambda: process_id(port) == process_id(ports[0]), "HAProxy returns to the first node")


def test_haproxy_keeps_the_connections_of_a_node_that_drains(tmp_path: Path) -> None:
    with (
        cluster(tmp_path, "--", "--drain-delay", "8") as ports,
        haproxy(ports, tmp_path) as port,
        socket.create_connection((HOST, port), timeout=60) as client,
        client.makefile("rb") as replies,
    ):
        os.kill(process_id(port), signal.SIGTERM)
        client.sendall(b"BLPOP nothing 6\r\n")
        assert replies.readline() == b"*-1\r\n"


def work(port: int, is_over: threading.Event) -> None:
    """Move jobs to the list `done`. Like most workers, this one has no timeout, and reconnects after an error."""
    with redis.Redis(HOST, port, socket_timeout=None) as client:
        while not is_over.wait(0.05):
            with contextlib.suppress(redis.RedisError):
                client.blmove("jobs", "done", 1)


@pytest.mark.parametrize("kind", ["pause", "cut"])
def test_a_worker_leaves_a_frozen_or_cut_off_node_within_20_seconds(tmp_path: Path, kind: str) -> None:
    with (
        cluster(tmp_path, "--relay") as ports,
        haproxy(ports, tmp_path) as port,
        redis.Redis(HOST, ports[2]) as producer,
    ):

        def run_a_job(name: str) -> None:
            def is_done() -> bool:
                with contextlib.suppress(redis.RedisError):
                    producer.rpush("jobs", name)
                    return producer.lpos("done", name) is not None
                return False

            wait_until(is_done, f"the job {name} has run", 30, pause=0.25)

        is_over = threading.Event()
        threading.Thread(target=work, args=(port, is_over), daemon=True).start()
        try:
            run_a_job("before")
            began = time.monotonic()
            with fault(kind, 0, tmp_path, ports):
                run_a_job("after")
                took = time.monotonic() - began
                print(f"a worker after a {kind}: {took:.2f} s")
                assert took < 20
                assert process_id(port) == process_id(ports[1])
        finally:
            is_over.set()
