"""What a large key costs beside a small one, and what it costs other keys. benches/commands.sh starts the nodes."""

import itertools
import json
import multiprocessing
import os
import secrets
import socket
import statistics
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

PART, PROGRAM, DIRECTORY = sys.argv[1:4]
LARGE, PORT = map(int, sys.argv[4:6])
SIZES = (100, LARGE)
# A large key may take so many times as long as a small one.
BOUND = 3
ADD = {"hash": "HSET", "set": "SADD", "board": "ZADD", "delayed": "ZADD", "list": "RPUSH", "stream": "XADD"}
COUNT = {"hash": "HLEN", "set": "SCARD", "board": "ZCARD", "delayed": "ZCARD", "list": "LLEN", "stream": "XLEN"}
FILL_STREAM = "for n = ARGV[1] + 1, ARGV[2] do redis.call('XADD', KEYS[1], n, 'n', n) end"
# Errors that a line of commands.txt is meant to get.
EXPECTED = ("WRONGTYPE", "ERR AUTH", "ERR unknown command 'SENTINEL'")


class RedisError(Exception):
    """An error reply."""


class Redis:
    """A connection to one node."""

    def __init__(self, database: int = 0, node: int = 0) -> None:
        connection = socket.create_connection(("127.0.0.1", PORT + 10 * node + 3), 60)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.stream = connection.makefile("rwb")
        self.ask("SELECT", database)

    def ask(self, *words: object) -> object:
        """Raises an error that is not expected."""
        texts = [str(word) for word in words]
        request = "".join(f"${len(text)}\r\n{text}\r\n" for text in texts)
        self.stream.write(f"*{len(texts)}\r\n{request}".encode())
        self.stream.flush()
        reply = self.reply()
        if isinstance(reply, RedisError) and not str(reply).startswith(EXPECTED):
            raise reply
        return reply

    def reply(self) -> object:
        """Reads one reply."""
        line = self.stream.readline()
        kind, rest = line[:1], line[1:-2]
        if kind == b"*":
            return [self.reply() for _ in range(int(rest))]
        if kind == b"$":
            return None if rest == b"-1" else self.stream.read(int(rest) + 2)[:-2]
        if kind == b":":
            return int(rest)
        return rest if kind == b"+" else RedisError(rest.decode() or "closed")

    def fill(self, key: str, size: int) -> None:
        """Makes the key a value of this size, unless it is nearly that. Its name begins with its type."""
        kind = next(kind for kind in ADD if key.startswith(kind))
        count = self.ask(COUNT[kind], key)
        if isinstance(count, int) and count > size * 0.8:
            return
        self.ask("DEL", key)
        if kind == "stream":
            # Its group and its pending entries need room too.
            for first in range(0, size * 9 // 10, 90):
                self.ask("EVAL", FILL_STREAM, 1, key, first, first + 90)
            self.ask("XGROUP", "CREATE", key, "g", 0)
            return
        # Some room is left for new entries.
        for first in range(0, size - 10, 5000):
            words: list[object] = []
            for n in range(first, min(first + 5000, size - 10)):
                words += {"HSET": [n, 1], "ZADD": [n * 7919 % 1000, n]}.get(ADD[kind], [n])
            self.ask(ADD[kind], key, *words)


def took(job: Callable[[], object]) -> float:
    """The time of a job in milliseconds."""
    began = time.monotonic()
    job()
    return 1000 * (time.monotonic() - began)


@contextmanager
def repeating(*jobs: Callable[[], object]) -> Iterator[list[float]]:
    """Repeats each job on a thread of its own, and gives the times of all runs. A refusal counts as a wait."""
    times: list[float] = []
    done = threading.Event()

    def repeat(job: Callable[[], object]) -> None:
        began = time.monotonic()
        while not done.is_set():
            try:
                job()
            except RedisError as error:
                print(f"    {error}")
                continue
            times.append(1000 * (time.monotonic() - began))
            began = time.monotonic()

    threads = [threading.Thread(target=repeat, args=[job]) for job in jobs]
    for thread in threads:
        thread.start()
    try:
        yield times
    finally:
        done.set()
        for thread in threads:
            thread.join()


def status() -> dict[str, dict[str, int]]:
    """The first node's status."""
    with urllib.request.urlopen(f"http://127.0.0.1:{PORT + 1}/status") as answer:
        return dict(json.load(answer))


def quorate(*words: str) -> None:
    """Runs the program."""
    subprocess.run([PROGRAM, *words], check=True, capture_output=True)  # noqa: S603 - the program under test


def compare(what: str, run: Callable[[int], float], rounds: int) -> bool:
    """Runs with both sizes in turn, and compares the medians."""
    pairs = [[run(size) for size in SIZES] for _ in range(rounds)]
    small, large = (statistics.median(times) for times in zip(*pairs, strict=True))
    verdict = "" if large <= BOUND * small else "  missed"
    print(f"{what:60} {small:7.2f} {large:7.2f} ms {large / small:6.1f}{verdict}", flush=True)
    return not verdict


def prepare_line(group: str, line: str, in_script: bool, nodes: dict[int, Redis], size: int) -> Callable[[], object]:
    """Fills the keys of a line, and gives the job that runs its commands."""
    node = Redis() if group == "none" else nodes[size]
    keys = [key for key in ADD if key in line.replace(";", "").split()]
    for key in keys or ([] if group == "none" else ["hash"]):
        node.fill(key, size)
    if group == "all":
        node.ask("SADD", "few", *range(10))
        node.ask("ZADD", "top", *(n // 2 for n in range(20)))
    commands = [part.split() for part in line.replace("@", str(secrets.randbelow(size - 10))).split(";")]
    if in_script:
        commands = [["EVAL", "return redis.pcall(unpack(ARGV))", "1", keys[0], *words] for words in commands]
    return lambda: [node.ask(*words) for words in commands]


def time_line(prepare: Callable[[int], Callable[[], object]], size: int) -> float:
    """The time of a line without that of filling its keys."""
    return took(prepare(size))


def commands() -> bool:
    """Each line of commands.txt, alone and, if it stays on one key, in a script."""
    nodes, other, group, met = {size: Redis(1 + SIZES.index(size)) for size in SIZES}, Redis(), "", True
    for line in Path(__file__).with_suffix(".txt").read_text().splitlines():
        if line.startswith("["):
            group = line[1 : line.index("]")]
        if not line[:1].isupper() or os.environ.get("ONLY", "") not in f"[{group}] {line}":
            continue
        words = set(line.replace(";", "").split())
        stays = len(words & {*ADD, "other", "few", "top"}) == 1
        is_allowed = not any(word.startswith(("EVAL", "WATCH", "MULTI", "WAIT", "SCAN")) for word in words)
        for in_script in [False, True] if stays and is_allowed else [False]:
            what = line[:46] + (", in a script" if in_script else "")
            prepare = partial(prepare_line, group, line, in_script, nodes)
            try:
                if group in {"remove", "all"}:
                    job = prepare(LARGE)
                    with repeating(partial(other.ask, "INCR", "small")) as waits:
                        whole = took(job)
                    print(
                        f"{what:60} {whole:15.0f} ms, and another key waited {max(waits, default=0):.0f} ms", flush=True
                    )
                else:
                    met &= compare(what, partial(time_line, prepare), 25)
            except RedisError as error:
                print(f"{what:60} {error}")
                met = False
    return met


def leaderboards() -> bool:
    """The orders of all four must stay in memory."""
    node = Redis(3)
    for size, board in itertools.product(SIZES, range(4)):
        node.fill(f"board-{size}-{board}", max(100, size * 6 // 10))
    turns = {size: itertools.cycle(range(4)) for size in SIZES}
    met = compare(
        "ZRANK on four leaderboards in turn",
        lambda size: took(partial(node.ask, "ZRANK", f"board-{size}-{next(turns[size])}", 5)),
        200,
    )
    print(f"    orders: {status()['orders']}")
    return met


def listing() -> bool:
    """Listing and deleting must not read the entries."""
    node = Redis(4)
    node.ask("FLUSHALL")
    for number in range(8):
        node.fill(f"hash-{number}", LARGE // 2)
    times = {
        "DBSIZE": took(partial(node.ask, "DBSIZE")),
        "KEYS": took(partial(node.ask, "KEYS", "*")),
        "quorate keys": took(partial(quorate, "keys")),
        "FLUSHALL": took(partial(node.ask, "FLUSHALL")),
    }
    print("with eight large hashes:", ", ".join(f"{what} {ms:.0f} ms" for what, ms in times.items()))
    return node.ask("DBSIZE") == 0


@contextmanager
def in_processes(jobs: Iterable[Callable[[], None]]) -> Iterator[None]:
    """Runs endless jobs meanwhile. As threads, they would hold the interpreter's lock while a reply is timed."""
    processes = [multiprocessing.get_context("fork").Process(target=job, daemon=True) for job in jobs]
    for process in processes:
        process.start()
    try:
        yield
        if not all(process.is_alive() for process in processes):
            sys.exit("a load has failed")
    finally:
        for process in processes:
            process.kill()
            process.join()


def neighbours() -> bool:
    """INCR beside three clients on small keys and on large ones, since those share the cores too."""
    client, rates = Redis(5), []
    for size in SIZES:
        client.fill(f"set-{size}", size * 9 // 10 + 10)
        client.fill(f"hash-{size}", size)

    def load(node: int, size: int) -> None:
        own = Redis(5, node)
        while True:
            member = own.ask("SPOP", f"set-{size}")
            own.ask("SADD", f"set-{size}", member.decode() if isinstance(member, bytes) else 0)
            own.ask("HSCAN", f"hash-{size}", 0)

    for what, busy, size in (("quiet", 0, 0), ("beside small keys", 3, SIZES[0]), ("beside large keys", 3, LARGE)):
        with (
            in_processes(partial(load, node, size) for node in range(busy)),
            repeating(lambda: client.ask("INCR", secrets.randbelow(100))) as times,
        ):
            time.sleep(5)
        rates.append(len(times) / 5)
        print(f"INCR, {what}: {rates[-1]:.0f}/s, {rates[-1] / rates[0]:.2f} of quiet, longest {max(times):.0f} ms")
    return rates[-1] >= rates[0] / 2


def set_node(action: str, node: int) -> None:
    """Kills a node, or starts it and waits for it."""
    quorate("dev", action, "--dir", DIRECTORY, f"n{node + 1}")
    while action == "start" and not is_ready(node):
        time.sleep(0.05)


def is_ready(node: int) -> bool:
    """Whether a node serves."""
    try:
        urllib.request.urlopen(f"http://127.0.0.1:{PORT + 10 * node}/readyz").close()
    except OSError:
        return False
    return True


def restart() -> bool:
    """Each other node in turn, so that the deciding owner is among them unless it is the client's node."""
    clients = [Redis(6) for _ in range(3)]
    for number, client in enumerate(clients):
        client.fill(f"board-{number}", LARGE // 2)
    jobs = [partial(client.ask, "ZINCRBY", f"board-{n}", 1, 5) for n, client in enumerate(clients)]
    with repeating(*jobs) as times:
        for node in (1, 2):
            set_node("kill", node)
            time.sleep(3)
            set_node("start", node)
            time.sleep(5)
    print(f"ZINCRBY while owners are killed and started: longest {max(times):.0f} ms, target 1500")
    return max(times) < 1500


def absence() -> bool:
    """A write that an owner misses, and the read that first finds that owner behind."""
    node = Redis(7)
    for size, number in itertools.product(SIZES, range(5)):
        node.fill(f"hash-{size}-{number}", size)

    def run(client: Redis, command: str, turns: Iterator[int], size: int) -> float:
        words = [command, f"hash-{size}-{next(turns) // 2 % 5}", 5, time.time()]
        return took(partial(client.ask, *words[: 4 if command == "HSET" else 3]))

    set_node("kill", 2)
    met = compare("HSET while an owner is down (hints)", partial(run, node, "HSET", itertools.count()), 50)
    # The node that knows what the owner has missed forgets it.
    set_node("kill", 0)
    set_node("start", 2)
    met &= compare("HGET at that owner on its return (repair)", partial(run, Redis(7, 2), "HGET", itertools.count()), 5)
    set_node("start", 0)
    return met


def sites() -> bool:
    """Only the changed field must travel."""
    node = Redis()
    for size in SIZES:
        node.fill(f"hash-{size}", size)
    while node.ask("WAIT", 1, 5000) != 1:
        pass

    def run(size: int) -> float:
        return took(lambda: (node.ask("HSET", f"hash-{size}", 5, time.time()), node.ask("WAIT", 1, 5000)))

    return compare("HSET until the other site has it", run, 25)


PARTS = [commands, leaderboards, listing, neighbours, restart, absence, sites]
sys.exit(not next(part for part in PARTS if part.__name__ == PART)())
