"""The runs on one node. It has no replicas to wait for, so the cost of a key's size shows most there."""

import contextlib
import itertools
import random
import statistics
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from nodes import DIVISOR, GIB, MIB, WORK, Redis, cluster, element, require, say, until

ENTRIES, SHORT, SIZE = 10_000_000 // DIVISOR, 1000, 20
# The churn rests while single commands are timed, since its syncs would delay theirs.
may_churn = threading.Event()
may_churn.set()


def median_ms(call: Callable[[int], object], numbers: list[int]) -> float:
    """The median time of a call for each number."""
    times = []
    for number in numbers:
        began = time.perf_counter()
        call(number)
        times.append(time.perf_counter() - began)
    return 1000 * statistics.median(times)


def compare(name: str, verb: str, call: Callable[[str, int], object], seed: int) -> None:
    """Times a command on the long key and on the short one in turns, and then with a slow disk."""

    def both(count: int, seed: int) -> list[float]:
        return [
            median_ms(partial(call, f"big-{verb}-{length}"), random.Random(seed).choices(range(length), k=count))
            for length in (SHORT, ENTRIES)
        ]

    # The first round brings the rows into the cache.
    rounds = [both(100, 0) for _ in range(8)][1:]
    ratio, usual = statistics.median(long / short for short, long in rounds), statistics.median(it[0] for it in rounds)
    require(ratio <= 2, f"{name}: {ratio:.2f} times the {usual:.2f} ms with {SHORT} entries, at most 2")
    (WORK / "speed.slow").touch()
    short, long = both(100, seed)
    (WORK / "speed.slow").unlink()
    say(f"  on other rows, with 1 ms for each read of the disk: {long:.2f} ms against {short:.2f} ms")


def speed() -> None:
    """Commands on ten million entries against those on a thousand, and the delete."""
    (node,) = cluster("speed")
    verbs, began = ("RPUSH", "HSET", "ZADD"), time.monotonic()
    for length in (SHORT, ENTRIES):
        with ThreadPoolExecutor() as pool:
            fills = [pool.submit(Redis(node.redis).fill, f"big-{it}-{length}", range(length), SIZE, it) for it in verbs]
        for fill in fills:
            fill.result()
    say(f"three keys of {ENTRIES} entries: {time.monotonic() - began:.0f} s, and {node.disk() // MIB} MiB on disk")
    may_churn.clear()
    # The engine's compactions after the filling would slow the first figures down.
    time.sleep(20)
    # A push and a pop meet other rows each time, so those can be cached only by the system.
    for file in node.dir.rglob("*"):
        with contextlib.suppress(OSError):
            file.read_bytes()
    redis, scores = Redis(node.redis), itertools.count(ENTRIES)
    compare("push", "RPUSH", lambda key, it: redis("RPUSH", key, element(it, SIZE)), 1)
    compare("pop", "RPUSH", lambda key, _: redis("LPOP", key), 2)
    compare("HSET", "HSET", lambda key, it: redis("HSET", key, element(it, SIZE), next(scores)), 3)
    compare("HGET", "HSET", lambda key, it: redis("HGET", key, element(it, SIZE)), 4)
    compare("ZADD", "ZADD", lambda key, it: redis("ZADD", key, next(scores), element(it, SIZE)), 5)
    compare("ZRANK", "ZADD", lambda key, it: redis("ZRANK", key, element(it, SIZE)), 6)
    full = node.disk()
    took = max(median_ms(lambda at: redis("DEL", f"big-{verbs[at]}-{ENTRIES}"), [at]) for at in range(len(verbs)))
    may_churn.set()
    require(took <= 50, f"the slowest DEL: {took:.1f} ms, at most 50")
    waited = until("the space returns", lambda: node.disk() < max(full // 5, 200 * MIB))
    say(f"{waited:.0f} s later the disk has {node.disk() // MIB} of those {full // MIB} MiB")
    node.remove()


def churn() -> None:
    """Twenty million elements pass through a queue that has 120 000."""
    (node,) = cluster("churn")
    redis, backlog, batch = Redis(node.redis), 120_000, 5000
    passed = {"big-old": 0, "big-new": 0}

    def pass_batch(key: str, _: int = 0) -> None:
        redis.fill(key, range(passed[key] + backlog, passed[key] + backlog + batch), SIZE)
        passed[key] += batch
        if redis("LPOP", key, batch)[-1] != element(passed[key] - 1, SIZE):
            sys.exit(f"the element {passed[key] - 1} is not at its place")

    def pass_one(key: str, number: int) -> None:
        redis("LPUSH", key, number)
        redis("LPOP", key)

    redis.fill("big-old", range(backlog), SIZE)
    disks = []
    while passed["big-old"] < 2 * ENTRIES:
        may_churn.wait(300)
        pass_batch("big-old")
        disks.append(node.disk() // MIB)
    peaks = [max(disks[len(disks) * quarter // 4 : len(disks) * (quarter + 1) // 4]) for quarter in range(4)]
    require(peaks[3] <= 1.25 * max(peaks[:2]), f"the most MiB on disk in each quarter of the run: {peaks}")
    redis.fill("big-new", range(backlog), SIZE)
    for name, call, count in (("in batches", pass_batch, 3), ("one by one", pass_one, 100)):
        rounds = [[median_ms(partial(call, key), list(range(count))) for key in passed] for _ in range(7)]
        ratio = statistics.median(new / old for old, new in rounds)
        require(ratio >= 0.8, f"{name}: {ratio:.2f} of the rate of a new queue, at least 0.8")
    node.remove()


def largest() -> None:
    """A list of 8 GiB outlasts a kill."""
    (node,) = cluster("largest")
    size, began = 64 << 10, time.monotonic()
    count = 8 * GIB // size // DIVISOR
    Redis(node.redis).fill("big", range(count), size)
    say(f"{count} elements of 64 KiB: {time.monotonic() - began:.0f} s, and {node.disk() // MIB} MiB on disk")
    node.note_peak()
    node.process.kill()
    node.process.wait()
    node.start()
    say(f"ready {node.until_ready():.1f} s after a kill")
    redis, places = Redis(node.redis), random.sample(range(count), 1000)
    is_right = redis("LLEN", "big") == count and all(redis("LINDEX", "big", it) == element(it, size) for it in places)
    is_right &= redis("RPUSH", "big", "last") == count + 1 and redis("LPOP", "big") == element(0, size)
    require(is_right, "its length, 1000 elements at random places, a push and a pop are right")
    node.remove()
