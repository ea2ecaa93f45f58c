"""The locks of redis-py and Redisson protect a counter through kills, pauses and cut links (P20, P21)."""

import contextlib
import itertools
import os
import random
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from servers import HOST, cluster, fault, wait_until

NODES = range(3)
CLIENTS_PER_NODE = 3
# With several locks, a fault is likely to hit a client that holds one.
COUNTERS = [f"safe:{n}" for n in range(4)]
# Before, during and after a fault, each working node increments each counter at least this often.
INCREMENTS = 5
# No lock expires during the test, so a slow machine cannot give it to two clients.
LIFETIME_SECONDS = 900
TIMEOUT_SECONDS = 1.5
RETRY_SECONDS = 0.01
# A write whose outcome is unknown may take effect after its client has released the lock, so it must not lower the
# counter. Two clients that hold the lock together still write the same number.
RAISE_TO = (
    "if tonumber(ARGV[1]) > tonumber(redis.call('GET', KEYS[1]) or 0) then redis.call('SET', KEYS[1], ARGV[1]) end"
)


class Load:
    """Clients that take a lock at their own node, read its counter, and write the next number."""

    def __init__(self, ports: list[int]) -> None:
        self.ports = ports
        once = Retry(NoBackoff(), 0)
        self.at: list[Any] = [redis.Redis(HOST, port, socket_timeout=TIMEOUT_SECONDS, retry=once) for port in ports]
        self.written: dict[tuple[int, str], list[int]] = {it: [] for it in itertools.product(NODES, COUNTERS)}
        self.stopped = threading.Event()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        nodes = [*NODES] * CLIENTS_PER_NODE
        with ThreadPoolExecutor(len(nodes)) as pool:
            clients = [pool.submit(self.client, f"client{n}:", node) for n, node in enumerate(nodes)]
            try:
                yield
            finally:
                self.stopped.set()
                for client in clients:
                    client.result()

    def client(self, name: str, node: int) -> None:
        for attempt in itertools.count():
            if self.stopped.wait(RETRY_SECONDS):
                return
            self.try_to_increment(name, attempt, node, random.choice(COUNTERS))

    def try_to_increment(self, name: str, attempt: int, node: int, counter: str) -> None:
        key, token = f"{counter}:lock", f"{name}{attempt}"
        try:
            is_held = self.at[node].lock(key, LIFETIME_SECONDS).acquire(blocking=False, token=token)
        except redis.RedisError:
            is_held = False
        if is_held:
            number = int(self.anywhere(node, lambda client: client.get(counter)) or 0) + 1
            self.anywhere(node, lambda client: client.eval(RAISE_TO, 1, counter, number))
            self.written[node, counter].append(number)
            self.anywhere(node, lambda client: release(client, key, token))
            return
        # An attempt of this client that ended with an error may have taken the lock, even much later.
        holder = self.anywhere(node + 1, lambda client: client.get(key)) or b""
        if holder.startswith(name.encode()):
            self.anywhere(node + 1, lambda client: release(client, key, holder))

    def anywhere(self, first: int, call: Callable[[Any], Any]) -> Any:
        """Repeat a call at one node after the other, until it succeeds."""
        nodes, results = itertools.count(first), []

        def succeeds() -> bool:
            with contextlib.suppress(redis.RedisError):
                results.append(call(self.at[next(nodes) % len(NODES)]))
            return bool(results)

        wait_until(succeeds, "a node answers")
        return results[0]

    def wait_for_progress(self, *nodes: int) -> None:
        goals = {it: len(numbers) + INCREMENTS for it, numbers in self.written.items() if it[0] in nodes}
        wait_until(lambda: all(len(self.written[it]) >= goals[it] for it in goals), f"nodes {nodes} make progress")


class RedissonLoad(Load):
    """The same with Redisson's `RLock`. The counters are in the memory of the Java program."""

    def __init__(self, ports: list[int], java: list[str]) -> None:
        super().__init__(ports)
        self.command = [*java, "example.LockedCounters", *COUNTERS]
        self.environment = os.environ | {"SERVERS": ",".join(f"{HOST}:{port}" for port in ports)}
        # Only an increment whose unlock succeeded counts as progress. These are all increments.
        self.numbers: dict[str, list[int]] = {it: [] for it in COUNTERS}

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        with (
            subprocess.Popen(self.command, env=self.environment, stdout=subprocess.PIPE, text=True) as process,
            ThreadPoolExecutor(1) as pool,
        ):
            reader = pool.submit(self.read, process)
            try:
                yield
            finally:
                process.kill()
                reader.result()

    def read(self, process: subprocess.Popen[str]) -> None:
        for line in process.stdout or []:
            if line.startswith("wrote ") and line.endswith("\n"):
                _, node, counter, number, is_released = line.split()
                self.numbers[counter].append(int(number))
                if is_released == "true":
                    self.written[int(node), counter].append(int(number))


def release(client: Any, key: str, token: str | bytes) -> None:
    with contextlib.suppress(redis.exceptions.LockNotOwnedError):  # an earlier attempt has released it
        client.lock(key).do_release(token)


def suffer(faults: list[tuple[str, int]], directory: Path, load: Load) -> None:
    """Run the load through each fault. The other nodes must make progress meanwhile, and all nodes afterwards."""
    with load.running():
        load.wait_for_progress(*NODES)
        for kind, node in faults:
            with fault(kind, node, directory, load.ports):
                load.wait_for_progress(*set(NODES) - {node})
            load.wait_for_progress(*NODES)


KINDS = ["kill", "pause", "cut"]
SHORT = pytest.param([*zip(KINDS, NODES, strict=True)], id="each fault once")
LONG = pytest.param([*itertools.product(KINDS, NODES)], id="each fault at each node", marks=pytest.mark.full)


@pytest.mark.parametrize("faults", [SHORT, LONG])
def test_no_increment_is_lost(tmp_path: Path, faults: list[tuple[str, int]]) -> None:
    with cluster(tmp_path, "--relay") as ports:
        load = Load(ports)
        suffer(faults, tmp_path, load)
        for counter in COUNTERS:
            numbers = sorted(number for node in NODES for number in load.written[node, counter])
            assert numbers == list(range(1, len(numbers) + 1))
            assert [int(client.get(counter)) for client in load.at] == [len(numbers)] * len(NODES)


@pytest.mark.full
def test_redisson_loses_no_increment(tmp_path: Path, java: list[str]) -> None:
    with cluster(tmp_path, "--relay") as ports:
        load = RedissonLoad(ports, java)
        suffer([*zip(KINDS, NODES, strict=True)], tmp_path, load)
    for numbers in load.numbers.values():
        assert len(set(numbers)) == len(numbers)
