"""A fault leaves no key of a rate limiter without a lifetime. Such a key would lock its user out for ever."""

import contextlib
import itertools
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import redis

from limiters import NAMES, UndecidedError, limiters_at
from servers import HOST, cluster, dev, free_port, redis_command, running, wait_until

# Each limiter decides at least this many attempts at each working node before, during and after the fault.
ATTEMPTS = 10
RETRY_SECONDS = 0.1
NO_LIFETIME = -1


class Load:
    """One client for each limiter and node. Attempts may fail."""

    def __init__(self, ports: list[int]) -> None:
        self.ports = ports
        self.decided = dict.fromkeys(itertools.product(range(3), NAMES), 0)
        self.numbers = {name: itertools.count() for name in NAMES}
        self.stopped = threading.Event()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            self.at = [stack.enter_context(limiters_at(port)) for port in self.ports]
            pool = stack.enter_context(ThreadPoolExecutor(len(self.decided)))
            clients = [pool.submit(self.client, node, name) for node, name in self.decided]
            try:
                yield
            finally:
                self.stopped.set()
                for client in clients:
                    client.result()

    def client(self, node: int, name: str) -> None:
        while not self.stopped.is_set():
            # The nodes share new users, whose keys get a lifetime. Every fourth attempt returns to an earlier user.
            n = next(self.numbers[name])
            user = n // 4 if n % 4 else n // 8
            try:
                self.at[node][name](str(user))
                self.decided[node, name] += 1
            except UndecidedError, redis.RedisError, TimeoutError:
                self.stopped.wait(RETRY_SECONDS)

    def wait_for_progress(self, *nodes: int) -> None:
        goals = {client: count + ATTEMPTS for client, count in self.decided.items() if client[0] in nodes}
        for client, goal in goals.items():
            wait_until(lambda: self.decided[client] >= goal, f"{client} decides attempts")  # noqa: B023


def assert_every_key_expires(port: int) -> None:
    client: Any = redis.Redis(HOST, port)
    with client:
        keys = [key.decode() for key in client.scan_iter(count=1000)]
        pipeline = client.pipeline(transaction=False)
        for key in keys:
            pipeline.ttl(key)
        lifetimes = dict(zip(keys, pipeline.execute(), strict=True))
    assert [key for key in keys if lifetimes[key] == NO_LIFETIME] == []
    for name in NAMES:
        assert sum(name in key and lifetimes[key] > 0 for key in keys) >= ATTEMPTS, name


def test_redis_is_killed(tmp_path: Path) -> None:
    port = free_port()
    command = [*redis_command(tmp_path, port), "--appendonly", "yes"]
    load = Load([port] * 3)
    with contextlib.ExitStack() as servers:
        process = servers.enter_context(running(command, [port]))
        with load.running():
            load.wait_for_progress(0, 1, 2)
            process.kill()
            process.wait()
            servers.enter_context(running(command, [port]))
            load.wait_for_progress(0, 1, 2)
        assert_every_key_expires(port)


@pytest.mark.parametrize(("fault", "repair"), [("kill n3", "start n3"), ("cut n3", "heal")], ids=["kill", "cut"])
def test_a_quorate_node_fails(tmp_path: Path, fault: str, repair: str) -> None:
    with cluster(tmp_path, "--relay") as ports:
        load = Load(ports)
        with load.running():
            load.wait_for_progress(0, 1, 2)
            dev(tmp_path, *fault.split())
            load.wait_for_progress(0, 1)
            dev(tmp_path, *repair.split())
            load.wait_for_progress(0, 1, 2)
        for port in ports:
            assert_every_key_expires(port)
