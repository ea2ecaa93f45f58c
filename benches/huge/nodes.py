"""What the large runs share: nodes, a Redis client, and the report."""

import base64
import json
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

PROGRAM = os.environ.get("PROGRAM", "target/release/quorate")
WORK = Path(os.environ.get("WORK", "target/huge")).absolute()
# A trial divides the sizes by this. Its figures prove nothing.
DIVISOR = int(os.environ.get("DIVISOR", "1"))
MIB, GIB = 1 << 20, 1 << 30
# Elements are cut from this text, which the engine cannot compress.
NOISE = base64.b64encode(random.Random(1).randbytes(12 * MIB))
PORTS = iter(random.sample(range(20000, 30000), 1000))

missed: list[str] = []
processes: list[subprocess.Popen[bytes]] = []


def say(text: str) -> None:
    """Prints a line after the name of its run."""
    print(f"{threading.current_thread().name}: {text}", flush=True)


def require(is_met: bool, figure: str) -> None:
    """Prints a figure, and notes whether it misses its target."""
    say(figure if is_met else f"{figure}   MISSED")
    if not is_met:
        missed.append(figure)


def until(what: str, is_true: Callable[[], object], seconds: float = 900) -> float:
    """Waits for a condition, and returns how long that took."""
    began = time.monotonic()
    while not is_true():
        if time.monotonic() > began + seconds:
            sys.exit(f"not within {seconds} s: {what}")
        time.sleep(0.2)
    return time.monotonic() - began


def element(number: int, size: int) -> bytes:
    """A text of this size, which begins with its number."""
    start = number * 2654435761 % (len(NOISE) - size)
    return b"%012d" % number + NOISE[start : start + size - 12]


def is_taken(port: int) -> bool:
    """Whether a program listens there."""
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def free_port() -> int:
    """A port below those that the system gives to clients, so that it stays free while its node is down."""
    return next(port for port in PORTS if not is_taken(port))


class RedisError(OSError):
    """An error reply, or the end of the connection."""


class Redis:
    """A connection."""

    def __init__(self, port: int, patience: float = 30) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), patience)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb")

    def __call__(self, *words: object) -> Any:
        """Sends a command, and returns its reply."""
        texts = (it if isinstance(it, bytes) else str(it).encode() for it in words)
        self.socket.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(it), it) for it in texts))
        return self.receive()

    def receive(self) -> Any:
        """Returns the next reply."""
        line = self.replies.readline()
        kind, rest = line[:1], line[1:-2]
        if kind in (b"", b"-"):
            raise RedisError(rest.decode())
        if rest == b"-1" and kind != b":":
            return None
        if kind == b"*":
            return [self.receive() for _ in range(int(rest))]
        if kind == b"$":
            return self.replies.read(int(rest) + 2)[:-2]
        return int(rest) if kind == b":" else rest

    def fill(self, key: str, numbers: range, size: int, verb: str = "RPUSH") -> None:
        """Adds entries in batches. A hash gets empty values, and a sorted set takes the numbers as scores."""
        batch = min(5000, 2 * MIB // size)
        for start in range(0, len(numbers), batch):
            entries: dict[str, Callable[[int], Iterable[object]]] = {
                "RPUSH": lambda it: [element(it, size)],
                "HSET": lambda it: [element(it, size), b""],
                "ZADD": lambda it: [it, element(it, size)],
            }
            self(verb, key, *(word for it in numbers[start : start + batch] for word in entries[verb](it)))


class Node:
    """A node, which keeps its ports and its directory through restarts."""

    def __init__(self, name: str, memory: int) -> None:
        self.name, self.memory, self.dir = name, memory, WORK / name
        self.client, self.admin, self.peer, self.redis = (free_port() for _ in range(4))
        self.program = PROGRAM
        self.flags: list[str] = []
        self.peak = 0

    def start(self) -> None:
        """Starts it, and does not wait."""
        flags = [
            "--name",
            self.name,
            "--data-dir",
            str(self.dir),
            "--memory",
            f"{self.memory}MiB",
            "--log-actions",
            "no",
        ]
        for name in ("client", "admin", "peer", "redis"):
            flags += [f"--{name}", f"127.0.0.1:{getattr(self, name)}"]
        slow_disk = {"LD_PRELOAD": str(WORK / "slow_disk.so"), "SLOW_DISK": str(WORK / f"{self.name}.slow")}
        with (WORK / f"{self.name}.log").open("ab") as log:
            command = [self.program, "server", "--drain-delay", "0", *flags, *self.flags]
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env={**os.environ, **slow_disk})
        processes.append(self.process)

    def get(self, port: int, path: str) -> str:
        """The body of a successful answer, or nothing."""
        if self.process.poll() is not None:
            sys.exit(f"{self.name} has ended: see {WORK / self.name}.log")
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=10) as answer:
                return str(answer.read().decode())
        except OSError:
            return ""

    def until_ready(self) -> float:
        """Waits until it takes requests."""
        return until(f"{self.name} is ready", lambda: self.get(self.client, "/readyz"))

    def reads_keys(self) -> bool:
        """Whether it answers a Redis command on a key."""
        try:
            return Redis(self.redis)("EXISTS", "big") in (0, 1)
        except OSError:
            return False

    def shard(self) -> dict[str, Any]:
        """What `quorate shards` shows."""
        return dict(json.loads(self.get(self.admin, "/shards"))["shards"][0])

    def is_well(self) -> bool:
        """Whether the verdict on its cluster has no finding."""
        return bool(json.loads(self.get(self.admin, "/figures") or "{}").get("verdict", {}).get("well"))

    def command(self, *words: object) -> list[str]:
        """The command line of a command that this node answers."""
        addresses = [f"QUORATE_ENDPOINTS=127.0.0.1:{self.client}", f"QUORATE_ADMIN_ENDPOINTS=127.0.0.1:{self.admin}"]
        return ["env", *addresses, self.program, *map(str, words)]

    def run(self, *words: object) -> bool:
        """Runs such a command, and returns whether it has succeeded."""
        with (WORK / "commands.log").open("ab") as log:
            return subprocess.run(self.command(*words), stdout=log, stderr=log, check=False).returncode == 0

    def disk(self) -> int:
        """The bytes that its directory takes."""
        return int(subprocess.run(["du", "-sB1", self.dir], capture_output=True, check=False).stdout.split()[0])

    def note_peak(self) -> int:
        """The most memory that it has had in any of its runs, in MiB."""
        found = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{self.process.pid}/status").read_text())
        self.peak = max(self.peak, int(found[1]) >> 10 if found else 0)
        return self.peak

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        """Ends it, and waits for that."""
        self.note_peak()
        self.process.send_signal(how)
        self.process.wait()

    def remove(self) -> None:
        """Checks its memory, and deletes it."""
        if self.process.returncode is None:
            self.stop(signal.SIGKILL)
        require(self.peak <= self.memory, f"peak memory of {self.name}: {self.peak} of {self.memory} MiB")
        shutil.rmtree(self.dir)


def cluster(names: str, memory: int = 512, program: str = PROGRAM) -> list[Node]:
    """New nodes that serve Redis keys."""
    nodes = [Node(name, memory) for name in names.split()]
    for node in nodes:
        node.flags = ["--seeds", ",".join(f"127.0.0.1:{it.peer}" for it in nodes), "--quarantine", "1"]
        node.program = program
        node.start()
    for node in nodes:
        node.until_ready()
    until("the keys are served", nodes[0].reads_keys)
    return nodes
