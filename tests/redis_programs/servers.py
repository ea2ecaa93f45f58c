"""Redis, and clusters of real nodes, on this machine."""

import contextlib
import json
import os
import random
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import redis

HOST = "127.0.0.1"
HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
TOOLS = ROOT / "target/tools/bin"
# Where a node of `quorate dev` listens for Redis clients, above its base port.
REDIS_OFFSET = 3
CACHE_BYTES = 256 * 1024
# Below the ports of clusters, and below those that the system gives to other programs. Each is used once.
SINGLE_PORTS = iter(random.sample(range(20_000, 29_000), 9000))


def free_port() -> int:
    """A port that stays free until its server starts, and while that is down."""
    return next(port for port in SINGLE_PORTS if not is_open(port))


@contextlib.contextmanager
def running(command: list[str], ports: list[int], **options: Any) -> Iterator[subprocess.Popen[bytes]]:
    """Run a server, and wait until it listens on these ports. The options are those of `Popen`."""
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, **options) as process:
        try:
            deadline = time.monotonic() + 120
            for port in ports:
                while not is_open(port):
                    assert process.poll() is None, f"{command} has ended"
                    assert time.monotonic() < deadline, f"{command} does not listen on {port}"
                    time.sleep(0.05)
            yield process
        finally:
            process.terminate()


def wait_until(condition: Callable[[], object], what: str, seconds: float = 60, pause: float = 0.02) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(pause)


def is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


@contextlib.contextmanager
def redis_server(directory: Path) -> Iterator[list[int]]:
    """Run Redis. It stands in for each of three nodes."""
    port = free_port()
    with running(redis_command(directory, port), [port]):
        yield [port] * 3


def redis_command(directory: Path, port: int) -> list[str]:
    return ["redis-server", "--bind", HOST, "--port", str(port), "--dir", str(directory), "--save", ""]


@contextlib.contextmanager
def cluster(directory: Path, *flags: str) -> Iterator[list[int]]:
    """Run three nodes, and yield their ports for Redis clients."""
    with reserved_ports() as base:
        command = [os.environ["QUORATE"], "dev", "--base-port", str(base), "--dir", str(directory), *flags]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            try:
                assert process.stdout
                assert any(line.startswith("Ctrl-C") for line in process.stdout), "the cluster did not start"
                yield [base + 10 * node + REDIS_OFFSET for node in range(3)]
            finally:
                process.terminate()


@contextlib.contextmanager
def small_cache(server: str, ports: list[int], *, only_expiring: bool) -> Iterator[None]:
    """Give database 0 about 256 KiB: by a cache rule, or by `maxmemory` in Redis."""
    if server == "redis":
        with redis.Redis(HOST, ports[0]) as client:
            client.config_set("maxmemory-policy", "volatile-lru" if only_expiring else "allkeys-lru")
            client.config_set("maxmemory", memory_in_use(client) + 2 * CACHE_BYTES)
            try:
                yield
            finally:
                client.config_set("maxmemory", 0, "maxmemory-policy", "noeviction")
        return
    command = [os.environ["QUORATE"], "cache"]
    rest = ["redis/0/", "--admin", admin_address(ports)]
    only = ["--only-expiring"] if only_expiring else []
    subprocess.run([*command, "set", *rest, "--size", str(CACHE_BYTES), *only], check=True, timeout=60)
    try:
        yield
    finally:
        subprocess.run([*command, "remove", *rest], check=True, timeout=60)


def leader(ports: list[int]) -> int:
    """The number of the node that leads the shard, counted from 0."""
    command = [os.environ["QUORATE"], "shards", "--admin", admin_address(ports)]
    names: list[Any] = []

    def is_known() -> bool:
        report = subprocess.run(command, stdout=subprocess.PIPE, check=False, timeout=60).stdout
        names.append(report and json.loads(report)["shards"][0]["leader"])
        return bool(names[-1])

    wait_until(is_known, "the shard has a leader", pause=0.2)
    return int(names[-1].removeprefix("n")) - 1


def admin_address(ports: list[int]) -> str:
    return f"{HOST}:{ports[0] - REDIS_OFFSET + 1}"


def memory_in_use(client: Any) -> int:
    return int(client.info("memory")["used_memory"])


def dev(directory: Path, *words: str) -> None:
    """Run a subcommand of `quorate dev`, such as `kill n1`, on the cluster in this directory."""
    subprocess.run([os.environ["QUORATE"], "dev", *words, "--dir", str(directory)], check=True, timeout=120)


@contextlib.contextmanager
def fault(kind: str, node: int, directory: Path, ports: list[int]) -> Iterator[None]:
    """Kill, pause or cut off a node, and repair that afterwards."""
    if kind == "pause":
        pid = process_id(ports[node])
        os.kill(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(pid, signal.SIGCONT)
    else:
        name = f"n{node + 1}"
        dev(directory, kind, name)
        yield
        dev(directory, *(["start", name] if kind == "kill" else ["heal"]))


def process_id(port: int) -> int:
    client: Any = redis.Redis(HOST, port)
    with client:
        return int(client.info("server")["process_id"])


@contextlib.contextmanager
def nginx(ports: list[int], directory: Path) -> Iterator[int]:
    """Run nginx with the file of packaging/ in front of these nodes, and yield its port."""
    assert (TOOLS / "nginx-stream").exists(), "this test needs nginx: run `make tools`"
    port = free_port()
    text = (ROOT / "packaging/nginx-redis.conf").read_text().replace(":6380", f":{port}")
    for number, node in enumerate(ports, 1):
        text = text.replace(f"node{number}:6379", f"{HOST}:{node}")
    file = directory / f"nginx-{port}.conf"
    file.write_text(f"load_module {TOOLS}/nginx-stream; daemon off; pid nginx-{port}.pid; events {{}}\n{text}")
    with running([str(TOOLS / "nginx-1.22"), "-p", str(directory), "-c", str(file), "-e", f"{file}.log"], [port]):
        yield port


@contextlib.contextmanager
def haproxy(ports: list[int], directory: Path, *, secure: bool = False) -> Iterator[int]:
    """Run HAProxy with the file of packaging/ in front of these nodes, and yield its port."""
    port = free_port()
    text = (ROOT / "packaging/haproxy-redis.cfg").read_text().replace(":6380", f":{port}")
    for number, node in enumerate(ports, 1):
        text = text.replace(f"node{number}:6379", f"{HOST}:{node} port {node - REDIS_OFFSET}")
    if secure:
        _, advice = next(line for line in text.splitlines() if "certificates" in line).split("add:")
        text = text.replace("default-server", f"default-server{advice}")
    file = directory / f"haproxy-{port}.cfg"
    file.write_text(text)
    # Without a limit, HAProxy sizes its tables by the limit of open files.
    with running(["haproxy", "-n", "1000", "-f", str(file)], [port]):
        yield port


@contextlib.contextmanager
def reserved_ports() -> Iterator[int]:
    """Yield a base port for three nodes, which no other run of these tests takes meanwhile."""
    base = random.randrange(29_000, 29_900, 30)
    while any(is_open(port) for port in range(base, base + 30)):
        base = random.randrange(29_000, 29_900, 30)
    with socket.create_server((HOST, base + 9)):
        yield base


def run(command: list[str], folder: str, ports: list[int]) -> None:
    """Run a command in a folder, with the servers' addresses in the variable SERVERS."""
    servers = ",".join(f"{HOST}:{port}" for port in ports)
    subprocess.run(command, cwd=HERE / folder, env=os.environ | {"SERVERS": servers}, check=True, timeout=600)
