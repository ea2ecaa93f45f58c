"""A replica of a large shard is rebuilt beside clients."""

import random
import shutil
import signal
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import batched
from threading import Event

from nodes import DIVISOR, GIB, MIB, Node, Redis, cluster, element, require, say, until

SIZE, MEMORY = 16 << 10, 256
KEYS = 5 * GIB // 2 // SIZE // DIVISOR
# Each client pauses this long after a request, and the latency without a rebuild is measured for so long.
PAUSE, CALM_SECONDS = 0.005, 40 / DIVISOR
CLIENTS, BATCH = 4, 64


def call(node: Node, seed: int, is_over: Event) -> list[float]:
    """Reads random large keys and counts, in turn. Returns the latencies. An error ends the run."""
    redis, numbers = Redis(node.redis), random.Random(seed)
    latencies: list[float] = []
    while not is_over.wait(PAUSE):
        number, began = numbers.randrange(KEYS), time.perf_counter()
        if len(latencies) % 2:
            redis("INCR", "count")
        elif redis("GET", f"big-{number}") != element(number, SIZE):
            raise ValueError(f"big-{number} has another value")
        latencies.append(time.perf_counter() - began)
    return latencies


def under_load(serving: list[Node], lost: Node | None) -> tuple[float, int]:
    """The p99 in milliseconds and the number of increments, while the lost replica is rebuilt or for a fixed time."""
    is_over = Event()
    with ThreadPoolExecutor(CLIENTS) as pool:
        clients = [
            pool.submit(call, serving[it % len(serving)], random.getrandbits(32), is_over) for it in range(CLIENTS)
        ]
        try:
            if lost:
                lost.start()
                lost.until_ready()
                took = until("the replica is rebuilt", lambda: all(it.shard()["settled"] for it in (lost, *serving)))
                say(f"rebuilt in {took:.0f} s, which is {KEYS * SIZE / MIB / took:.0f} MiB a second")
            else:
                time.sleep(CALM_SECONDS)
        finally:
            is_over.set()
    latencies = [it.result() for it in clients]
    p99 = statistics.quantiles([it for client in latencies for it in client], n=100)[-1]
    return 1000 * p99, sum(len(it) // 2 for it in latencies)


def rebuild() -> None:
    """A follower with 256 MiB loses its replica of 2.5 GiB, while clients use the two other nodes."""
    nodes = cluster("r1 r2 r3", MEMORY)
    until("three nodes vote", lambda: nodes[0].shard()["settled"])
    redis = Redis(nodes[0].redis)
    for batch in batched(range(KEYS), BATCH, strict=False):
        redis("MSET", *(word for it in batch for word in (f"big-{it}", element(it, SIZE))))
    # The last checkpoint and the merges of its tables end within this time.
    time.sleep(30 / DIVISOR)
    lost = next(it for it in nodes if it.name != nodes[0].shard()["leader"])
    serving = [it for it in nodes if it is not lost]
    calm, before = under_load(serving, None)
    lost.stop(signal.SIGKILL)
    shutil.rmtree(lost.dir / "shard")
    busy, during = under_load(serving, lost)
    require(busy <= 2 * calm, f"p99: {busy:.1f} ms, {busy / calm:.2f} of that without a rebuild, at most 2")
    # Only a replica with the longest log can be elected, and the reads then show that replica.
    leader, third = sorted(serving, key=lambda it: it.name != lost.shard()["leader"])
    third.stop(signal.SIGKILL)
    Redis(lost.redis)("SET", "longest", "log")
    leader.stop(signal.SIGKILL)
    third.start()
    until("the rebuilt replica leads", lambda: lost.shard()["leader"] == lost.name)
    redis = Redis(lost.redis)
    is_whole = all(
        redis("MGET", *(f"big-{it}" for it in batch)) == [element(it, SIZE) for it in batch]
        for batch in batched(range(KEYS), BATCH, strict=False)
    )
    require(is_whole and int(redis("GET", "count")) == before + during, "it has every key and every increment")
    for node in nodes:
        node.remove()
