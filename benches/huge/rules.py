"""A million keys move from the shard to the ring and back, beside clients, and to the shard in an upgrade."""

import os
import random
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import batched
from threading import Event

from nodes import DIVISOR, PROGRAM, Node, Redis, cluster, element, require, say, until

KEYS, SIZE, MEMORY = 1_000_000 // DIVISOR, 100, 1024
# Each client pauses this long after a request.
PAUSE = 0.002
CLIENTS, BATCH = 6, 500
# `tests/tools.sh quorate-0.7.0` installs it. It is not optimised, which slows only the filling.
RELEASE = os.environ.get("RELEASE", "target/tools/bin/quorate-0.7.0")


def call(node: Node, number: int, is_over: Event, written: dict[int, int]) -> list[float]:
    """Reads, replaces and deletes random keys of its own, and counts. Returns the latencies. An error ends the run."""
    redis, numbers, count = Redis(node.redis), random.Random(), 0
    redis("DEL", f"count-{number}")
    latencies: list[float] = []
    while not is_over.wait(PAUSE):
        key, began = numbers.randrange(number, KEYS, CLIENTS), time.perf_counter()
        match len(latencies) % 4:
            case 0:
                written[key] = numbers.randrange(KEYS)
                redis("SET", f"key-{key}", element(written[key], SIZE))
            case 1:
                written[key] = -1
                redis("DEL", f"key-{key}")
            case 2:
                count += 1
                if redis("INCR", f"count-{number}") != count:
                    raise ValueError(f"count-{number} has lost or repeated an increment")
            case _:
                if redis("GET", f"key-{key}") != value_of(key, written):
                    raise ValueError(f"key-{key} has another value")
        latencies.append(time.perf_counter() - began)
    return latencies


def value_of(key: int, written: dict[int, int]) -> bytes | None:
    """What a key must have. A deleted one is noted as -1."""
    number = written.get(key, key)
    return None if number < 0 else element(number, SIZE)


def has_ended(node: Node, moves: int) -> bool:
    """Whether its log has the end of so many moves."""
    return node.dir.with_suffix(".log").read_text().count("key-move-ended") >= moves


def fill(redis: Redis) -> None:
    """Gives each key its first value."""
    for batch in batched(range(KEYS), BATCH, strict=False):
        redis("MSET", *(word for it in batch for word in (f"key-{it}", element(it, SIZE))))


def check_and_remove(nodes: list[Node], written: dict[int, int]) -> None:
    """Reads all keys, and ends the nodes."""
    redis = Redis(nodes[0].redis)
    is_whole = all(
        redis("MGET", *(f"key-{it}" for it in batch)) == [value_of(it, written) for it in batch]
        for batch in batched(range(KEYS), BATCH, strict=False)
    )
    require(is_whole, "each key has its last value")
    for node in nodes:
        node.remove()


def rules() -> None:
    """The keys of a database become ordinary and then strong again, on three nodes with six clients."""
    nodes = cluster("k1 k2 k3", MEMORY)
    redis = Redis(nodes[0].redis)
    written: dict[int, int] = {}
    fill(redis)
    for moves, (verb, target) in enumerate((("remove", "ring"), ("set", "shard")), 1):
        is_over, began = Event(), time.monotonic()
        with ThreadPoolExecutor(CLIENTS) as pool:
            clients = [pool.submit(call, nodes[it % len(nodes)], it, is_over, written) for it in range(CLIENTS)]
            try:
                has_moved = nodes[1].run("strong", verb, "redis/0/", "--yes", "--wait", 900)
                require(has_moved, f"the keys are on the {target} after {time.monotonic() - began:.0f} s")
                took = until("the source is empty", partial(has_ended, nodes[0], moves))
                say(f"their source has deleted them {took:.0f} s later")
            finally:
                is_over.set()
        latencies = [it for client in clients for it in client.result()]
        rate = len(latencies) / (time.monotonic() - began)
        longest = max(latencies)
        require(longest <= 2, f"no failure at {rate:.0f} requests a second; the longest took {longest:.2f} s")
    check_and_remove(nodes, written)


def upgrade() -> None:
    """Three nodes of release 0.7.0, whose keys are strong on the ring, are restarted with this build."""
    nodes = cluster("u1 u2 u3", MEMORY, RELEASE)
    fill(Redis(nodes[0].redis))
    require(nodes[0].run("strong", "set", "redis/0/", "--wait", 900), "the keys are strong on the ring")
    for node in nodes:
        node.stop()
        node.program = PROGRAM
        node.start()
        node.until_ready()
    took = until("the keys are served", nodes[0].reads_keys)
    say(f"they are served again {took:.0f} s after the last node is ready")
    check_and_remove(nodes, {})
