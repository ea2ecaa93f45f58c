"""A key of 1 GiB goes through every way out of a cluster and into one."""

import os
import shutil
import signal
import subprocess
import sys
import time

from nodes import DIVISOR, GIB, WORK, Node, Redis, cluster, element, free_port, is_taken, processes, require, until

SIZE = 4 << 10
COUNT = GIB // SIZE // DIVISOR
# The most memory of a command, in MiB.
MEMORY = 384


def check(port: int) -> bool:
    """Whether a server has exactly the list."""
    redis = Redis(port)
    parts = ((start, redis("LRANGE", "big", start, start + 499)) for start in range(0, COUNT, 500))
    return redis("LLEN", "big") == COUNT and all(
        text == element(number, SIZE) for start, part in parts for number, text in enumerate(part, start)
    )


def timed(node: Node, *words: object) -> None:
    """Runs a command, which must show its progress if it takes long. It follows only until it has caught up."""
    began, said = time.monotonic(), WORK / "said"
    with said.open("wb") as out:
        processes.append(process := subprocess.Popen(node.command(*words), stdout=out, stderr=out))
    if "--follow" in words:
        until("all keys are compared", lambda: "are compared" in said.read_text() or "quorate:" in said.read_text())
        os.kill(process.pid, signal.SIGTERM)
    _, status, usage = os.wait4(process.pid, 0)
    if status:
        sys.exit(f"{words} has failed: {said.read_text()}")
    took, peak, lines = time.monotonic() - began, usage.ru_maxrss >> 10, said.read_text().count("so far")
    name = " ".join(str(it) for it in words if "/" not in str(it))
    require(peak <= MEMORY and (lines > 0 or took < 12), f"{name}: {took:.0f} s, {peak} MiB, {lines} lines of progress")


def moves() -> None:
    """Each step takes the key from the one before."""
    (node,) = cluster("moves")
    Redis(node.redis).fill("big", range(COUNT), SIZE)
    backup, lines, port = WORK / "backup", WORK / "export.jsonl", free_port()
    url = f"redis://127.0.0.1:{port}"
    timed(node, "backup", backup)
    node.stop()
    shutil.rmtree(node.dir)
    timed(node, "restore", backup, "--data-dir", node.dir)
    node.start()
    node.until_ready()
    require(check(node.redis), "the restored list is equal")
    for source in ([], ["--backup", backup]):
        timed(node, "export", "--file", lines, *source)
        Redis(node.redis)("DEL", "big")
        timed(node, "import", lines)
        require(check(node.redis), "the imported list is equal")
        lines.unlink()
    shutil.rmtree(backup)
    flags = ["--bind", "127.0.0.1", "--port", str(port), "--dir", str(WORK), "--save", ""]
    processes.append(redis := subprocess.Popen(["redis-server", *flags], stdout=subprocess.DEVNULL))
    until("Redis listens", lambda: is_taken(port))
    timed(node, "export", "--to", url, "--follow")
    require(check(port), "the list in Redis is equal")
    for follow in ([], ["--follow"]):
        Redis(node.redis)("DEL", "big")
        timed(node, "import", "--from", url, *follow)
        require(check(node.redis), "the list from Redis is equal")
    redis.kill()
    node.remove()
