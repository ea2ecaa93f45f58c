"""The runs that fill the shard. It has one node, as in `sizes.py`, or as many as NODES says."""

import os
import random
import signal
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from nodes import DIVISOR, MIB, Node, Redis, cluster, element, require, say, until
from sizes import ENTRIES, SIZE

NODES = int(os.environ.get("NODES", "1"))
BATCH = 5000
# Each key with random names is filled for this long.
RANDOM_SECONDS = 120 / DIVISOR


def start(name: str) -> list[Node]:
    """New nodes."""
    return cluster(" ".join(f"{name}{it}" for it in range(NODES)))


def restart(nodes: list[Node]) -> None:
    """Kills all nodes, and times their start."""
    for node in nodes:
        node.stop(signal.SIGKILL)
    began = time.monotonic()
    for node in nodes:
        node.start()
    for node in nodes:
        node.until_ready()
        until("the shard answers", node.reads_keys)
    took = time.monotonic() - began
    require(took <= 5, f"ready and answering {took:.1f} s after a kill, at most 5")


def shard() -> None:
    """A list, a hash and a sorted set of ten million entries are filled as in the run `speed`, and outlast a kill."""
    nodes, began = start("shard"), time.monotonic()

    def fill(verb: str) -> str:
        Redis(nodes[0].redis).fill(f"big-{verb}", range(ENTRIES), SIZE, verb)
        return f"{verb} ends after {time.monotonic() - began:.0f} s"

    with ThreadPoolExecutor() as pool:
        say(", ".join(pool.map(fill, ("RPUSH", "HSET", "ZADD"))))
    took = time.monotonic() - began
    require(took < 180, f"three keys of {ENTRIES} entries: {took:.0f} s, less than 180")
    say(f"{nodes[0].disk() // MIB} MiB on disk")
    restart(nodes)
    redis = Redis(nodes[0].redis)

    def has(number: int) -> bool:
        name = element(number, SIZE)
        reads = [("LINDEX", "big-RPUSH", number), ("HGET", "big-HSET", name), ("ZRANK", "big-ZADD", name)]
        return [redis(*it) for it in reads] == [name, b"", number]

    lengths = {redis("LLEN", "big-RPUSH"), redis("HLEN", "big-HSET"), redis("ZCARD", "big-ZADD")}
    is_right = lengths == {ENTRIES} and all(map(has, random.sample(range(ENTRIES), 1000)))
    require(is_right, "their lengths, and 1000 random entries of each, are right")
    for node in nodes:
        node.remove()


def uuids() -> None:
    """A hash gets random UUIDs as fields, and then a sorted set gets them with random scores."""
    nodes, numbers = start("uuids"), random.Random(1)
    redis, counts = Redis(nodes[0].redis), []
    for verb in ("HSET", "ZADD"):
        add, began, count = partial(redis, verb, f"big-{verb}"), time.monotonic(), 0
        while (took := time.monotonic() - began) < RANDOM_SECONDS and count < ENTRIES:
            names = (uuid.UUID(int=numbers.getrandbits(128), version=4) for _ in range(BATCH))
            entries = ((it, b"") if verb == "HSET" else (numbers.random(), it) for it in names)
            count += add(*(word for entry in entries for word in entry))
        say(f"{verb}: {count} entries in {took:.0f} s, which is {1e6 * took / count:.1f} µs for each")
        counts.append(count)
    restart(nodes)
    redis = Redis(nodes[0].redis)
    require([redis("HLEN", "big-HSET"), redis("ZCARD", "big-ZADD")] == counts, "their lengths are right")
    for node in nodes:
        node.remove()
