"""Fails the node that some clients use, and waits until they write through another one.

A client is a process with the variable SERVERS, and on a secure cluster TOKEN and CA_FILE. For each line of input it
repeats a write until that succeeds, and then prints the port of its node.
"""

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import redis

from servers import HERE, HOST, cluster, dev, wait_until

TIMEOUT_SECONDS = 120
# More rounds serve measurements. pytest shows the times with -s.
ROUNDS = int(os.environ.get("ROUNDS", "1"))


class Sentinels:
    """Three nodes that answer as Sentinels."""

    def __init__(self, directory: Path, ports: list[int], *, secure: bool) -> None:
        self.directory, self.ports = directory, ports
        self.variables = {"SERVERS": ",".join(f"{HOST}:{port}" for port in ports)}
        self.options: dict[str, Any] = {}
        if secure:
            token, authority = (directory / "secure/client-token").read_text().strip(), str(directory / "secure/ca.pem")
            self.variables |= {"TOKEN": token, "CA_FILE": authority}
            self.options = {"password": token, "ssl": True, "ssl_ca_certs": authority}

    def ask(self, port: int, *words: str) -> Any:
        client: Any = redis.Redis(HOST, port, **self.options)
        with client:
            return client.execute_command(*words)

    def are_settled(self) -> bool:
        try:
            masters = [self.ask(port, "SENTINEL MASTER", "mymaster") for port in self.ports]
        except redis.RedisError:
            return False
        return all(it == masters[0] and it["num-other-sentinels"] == len(self.ports) - 1 for it in masters)

    @contextlib.contextmanager
    def failed(self, fault: str, port: int) -> Iterator[float]:
        """Yield the time of the fault, and repair it afterwards."""
        name = f"n{self.ports.index(port) + 1}"
        if fault == "pause":
            pid = self.ask(port, "INFO", "server")["process_id"]
            os.kill(pid, signal.SIGSTOP)
            try:
                yield time.monotonic()
            finally:
                os.kill(pid, signal.SIGCONT)
        else:
            began = time.monotonic()
            dev(self.directory, fault, name)
            yield began
            dev(self.directory, *(["start", name] if fault == "kill" else ["heal"]))

    def survive(self, faults: list[str], commands: dict[str, list[str]]) -> None:
        """Apply each fault to the node of the first client."""
        wait_until(self.are_settled, "the nodes name one master")
        with ThreadPoolExecutor(len(commands)) as pool, contextlib.ExitStack() as stack:
            clients = []
            for command in commands.values():
                pipe, variables = subprocess.PIPE, os.environ | self.variables
                client = subprocess.Popen(command, cwd=HERE, env=variables, stdin=pipe, stdout=pipe, text=True)
                clients.append(stack.enter_context(client))
                stack.callback(client.kill)
            for fault in faults * ROUNDS:
                wait_until(self.are_settled, "the nodes name one master")
                lost, *_ = pool.map(write, clients, timeout=TIMEOUT_SECONDS)
                # The clients start first, since `quorate dev` returns only when the nodes have noticed a fault.
                moves = [pool.submit(move, client, lost) for client in clients]
                with self.failed(fault, lost) as began:
                    for name, moved in zip(commands, moves, strict=True):
                        print(f"{name} after a {fault}: {moved.result(TIMEOUT_SECONDS) - began:.2f} s")


def write(client: subprocess.Popen[str]) -> int:
    """Return the port through which the client has written."""
    assert client.stdout
    print(file=client.stdin, flush=True)
    return int(client.stdout.readline())


def move(client: subprocess.Popen[str], lost: int) -> float:
    """Return the time at which the client has written through another node."""
    wait_until(lambda: write(client) != lost, "the client moves")
    # The port may have come from the new node, and the write before it from the old one.
    write(client)
    return time.monotonic()


@contextlib.contextmanager
def sentinels(directory: Path, *, secure: bool) -> Iterator[Sentinels]:
    """Run a cluster with tokens and TLS, or else one that can be cut."""
    with cluster(directory, "--secure" if secure else "--relay", "--", "--sentinel-name", "mymaster") as ports:
        yield Sentinels(directory, ports, secure=secure)
