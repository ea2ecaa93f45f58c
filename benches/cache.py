"""The parts of benches/cache.sh, which starts the nodes and a Redis."""

import itertools
import json
import os
import random
import socket
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

PART = sys.argv[1]
PORT, KEYS, PROCESS = map(int, sys.argv[2:5])
DIRECTORY, PROGRAM = map(Path, sys.argv[5:7])
MIB = 1 << 20
# The size of the cache under churn.
CHURNED = 16 * MIB
# The commands of one pipeline.
DEPTH = 50


class Redis:
    """A connection to a node, or with the number 3 to the Redis."""

    def __init__(self, node: int = 0) -> None:
        connection = socket.create_connection(("127.0.0.1", PORT + 10 * node + 3), 60)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.stream = connection.makefile("rwb")

    def run(self, commands: list[str]) -> list[bytes | None]:
        """Sends inline commands as a pipeline. An error ends the benchmark."""
        self.stream.write("".join(f"{command}\r\n" for command in commands).encode())
        self.stream.flush()
        return [self.reply() for _ in commands]

    def reply(self) -> bytes | None:
        """Reads a reply that is no array."""
        line = self.stream.readline()
        if line[:1] not in (b"+", b":", b"$"):
            print(f"a command has failed: {line!r}", flush=True)
            os._exit(1)
        if line.startswith(b"$"):
            return None if line.startswith(b"$-") else self.stream.read(int(line[1:]) + 2)[:-2]
        return line[1:-2]


def admin(body: dict[str, object] | None = None) -> Any:
    """Lists the cache rules, or sets one."""
    data = json.dumps(body).encode() if body else None
    request = urllib.request.Request(f"http://127.0.0.1:{PORT + 1}/cluster/cache", data)
    request.add_header("content-type", "application/json")
    with urllib.request.urlopen(request, timeout=10) as answer:  # noqa: S310 - The URL is the one above.
        return json.load(answer)


@contextmanager
def peak_bytes() -> Iterator[list[int]]:
    """Samples the bytes under the first rule, ten times a second."""
    samples, done = [0], threading.Event()

    def sample() -> None:
        while not done.wait(0.1):
            samples.append(admin()["rules"][0]["bytes"] or 0)

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield samples
    finally:
        done.set()
        thread.join()


def write(prefix: str, count: int, value_bytes: int, rate: float, nodes: int) -> float:
    """Sets new keys to random values over six connections, at no more than this rate. Returns the rate."""
    began, numbers = time.monotonic(), itertools.count(0, DEPTH)

    def send(client: Redis) -> None:
        while (first := next(numbers)) < count:
            time.sleep(max(0, began + first / rate - time.monotonic()))
            client.run([f"SET {prefix}{first + n:09} {os.urandom(value_bytes // 2).hex()}" for n in range(DEPTH)])

    threads = [threading.Thread(target=send, args=[Redis(n % nodes)]) for n in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return count / (time.monotonic() - began)


def table_bytes() -> int:
    """The bytes of all nodes on the disk, without journals and logs, whose sizes have their own bounds."""
    total = 0
    for path in DIRECTORY.rglob("tables/*"):
        with suppress(FileNotFoundError):
            total += path.stat().st_size
    return total


def full_rate() -> None:
    """Writes ten times the size of the cache without a rule, as fast as the cluster takes it."""
    rate = write("page:", 10 * CHURNED // 1000, 1000, 1e9, 3)
    (DIRECTORY.parent / "capacity").write_text(str(rate))
    print(f"without a rule: {rate:.0f} SETs of 1 KB a second")


def churn() -> None:
    """Writes sixty times the size of a cache to a new cluster, at half of that rate."""
    size, capacity = CHURNED, float((DIRECTORY.parent / "capacity").read_text())
    admin({"prefix": "redis/0/page:", "size": size})
    with peak_bytes() as samples:
        for step in range(1, 7):
            rate = write(f"page:{step}:", 10 * size // 1000, 1000, capacity / 2, 3)
            print(
                f"{10 * step} times the size, at {rate:.0f} a second: at most {max(samples) / size:.2f} times the size,"
                f" {table_bytes() / 3 / MIB:.0f} MiB of tables on each node",
                flush=True,
            )


def hit_ratio(client: Redis, names: list[str]) -> float:
    """Reads the keys, and sets each that is missing. Returns the share of hits in the second half."""
    hits = 0
    for first in range(0, len(names), DEPTH):
        some = names[first : first + DEPTH]
        replies = client.run([f"GET {name}" for name in some])
        missing = [name for name, reply in zip(some, replies, strict=True) if reply is None]
        client.run([f"SET {name} {'x' * 500}" for name in missing])
        hits += (len(some) - len(missing)) * (2 * first >= len(names))
    return 200 * hits / len(names)


def hits() -> None:
    """Compares the hit ratios for a Zipf distribution over 100 000 keys, with room for about a tenth of them."""
    weights = [1 / rank**0.9 for rank in range(1, 100_001)]
    dice = random.Random(84)  # noqa: S311 - The workload must repeat.
    names = [f"k{rank:06}" for rank in dice.choices(range(100_000), weights, k=400_000)]
    redis, ours = Redis(3), Redis()
    redis.run(["CONFIG SET maxmemory 7mb maxmemory-policy allkeys-lru"])
    theirs, held = hit_ratio(redis, names), int(redis.run(["DBSIZE"])[0] or 0)
    admin({"prefix": "redis/", "size": held * len(f'redis/0/{names[0]}"{"x" * 500}"')})
    ratio = hit_ratio(ours, names)
    print(f"hits: Redis {theirs:.1f} % with {held} keys, Quorate {ratio:.1f} % with {admin()['rules'][0]['keys']}")


def many() -> None:
    """Fills a cache on one node with that many keys, and then writes a fiftieth more."""
    size = KEYS * (len("redis/0/a:000000000") + 22)
    admin({"prefix": "redis/", "size": size})
    seq = ["seq", "-f", f'{{"key":"redis/0/a:%09.0f","value":["{"x" * 20}"]}}', str(KEYS)]
    load = [str(PROGRAM), "import", "--endpoints", f"127.0.0.1:{PORT}", "-"]
    with peak_bytes() as samples, subprocess.Popen(seq, stdout=subprocess.PIPE) as lines:  # noqa: S603
        subprocess.run(load, stdin=lines.stdout, check=True)  # noqa: S603 - The program is the caller's own.
        evicting = write("b:", KEYS // 50, 20, 1e9, 1)
    status = Path(f"/proc/{PROCESS}/status").read_text().splitlines()
    peak = next(int(line.split()[1]) for line in status if line.startswith("VmHWM"))
    print(
        f"{admin()['rules'][0]['keys']} keys: {evicting:.0f} SETs a second while evicting;"
        f" at most {max(samples) / size:.3f} times the size, and {peak // 1024} MiB of memory"
    )


{"capacity": full_rate, "churn": churn, "hits": hits, "many": many}[PART]()
