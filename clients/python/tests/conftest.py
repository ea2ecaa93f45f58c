"""Clusters of real nodes on this machine."""

import contextlib
import importlib
import json
import os
import random
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import httpx
import pytest

from quorate import Client, QuorateError


class Cluster:
    """Up to three nodes that `quorate dev` runs."""

    def __init__(self, directory: Path, *flags: str) -> None:
        program = os.environ.get("QUORATE", "")
        if not os.access(program, os.X_OK) or not Path(program).is_file():
            pytest.exit("Set the environment variable QUORATE to the path of the program `quorate`", returncode=2)
        self.directory, self._program = directory, program
        self._log = (directory / "dev.log").open("w+")
        base, self._lock = reserve_ports()
        command = [program, "dev", "--base-port", str(base), "--dir", str(directory), *flags]
        self._process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=self._log, text=True)
        self.pids: dict[str, int] = {}
        scheme = "https" if "--secure" in flags else "http"
        assert self._process.stdout
        for line in self._process.stdout:  # ends if the cluster does not start
            if line.startswith("Ctrl-C"):
                return
            words = line.split()
            if len(words) == 4 and words[1].isdigit():
                self.pids[f"{scheme}://{words[2]}"] = int(words[1])
        self.stop()
        pytest.exit(f"The cluster did not start:\n{(directory / 'dev.log').read_text()}", returncode=2)

    @property
    def endpoints(self) -> list[str]:
        return list(self.pids)

    def fill(self, values: dict[str, object]) -> None:
        """Write many keys at once."""
        lines = "".join(json.dumps({"key": key, "value": [value]}) + "\n" for key, value in values.items())
        endpoint = self.endpoints[0].removeprefix("http://")
        subprocess.run([self._program, "import", "-", "--endpoints", endpoint], input=lines, text=True, check=True)

    def control(self, *words: str) -> None:
        """Run a command of `quorate dev`, such as `cut`."""
        subprocess.run([self._program, "dev", *words, "--dir", str(self.directory)], check=True)

    def admin(self, *words: str) -> None:
        """Run a command of an operator, such as `expiry set`."""
        host, port = self.endpoints[0].removeprefix("http://").split(":")
        subprocess.run([self._program, *words, "--admin", f"{host}:{int(port) + 1}"], check=True)

    def make_strong(self, prefix: str) -> None:
        self.admin("strong", "set", prefix)

    def stop(self) -> None:
        self._process.terminate()
        self._process.wait(timeout=20)
        self._lock.close()
        self._log.close()
        if self._process.stdout:
            self._process.stdout.close()


def reserve_ports() -> tuple[int, socket.socket]:
    """Find free ports for three nodes, which take up to six ports each, ten apart.

    Until the socket is closed, no other cluster of the clients' tests takes them.
    """
    while True:
        base = random.randrange(30_000, 32_700, 30)
        with contextlib.suppress(OSError):
            lock = socket.create_server(("127.0.0.1", base + 3))
            for port in (base + 10 * node + listener for node in range(3) for listener in (0, 1, 2, 4, 5)):
                socket.create_server(("127.0.0.1", port)).close()
            return base, lock


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """The cluster of all tests that do not break it."""
    cluster = Cluster(tmp_path_factory.mktemp("cluster"))
    yield cluster
    cluster.stop()


@pytest.fixture(scope="session")
def client(cluster: Cluster) -> Iterator[Client]:
    with Client(cluster.endpoints) as client:
        yield client


@pytest.fixture(scope="session")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster with TLS and tokens."""
    cluster = Cluster(tmp_path_factory.mktemp("secure"), "--secure")
    yield cluster
    cluster.stop()


@pytest.fixture(scope="session")
def old_package(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Any]:
    """Imports a module of the client as it was released in version 0.7.0."""
    root, folder = Path(__file__).parents[3], tmp_path_factory.mktemp("released")
    line = [
        "git",
        "-c",
        f"safe.directory={root}",
        "archive",
        "--prefix=released/",
        "a2e7259f:clients/python/src/quorate",
    ]
    archive = subprocess.run(line, cwd=root, stdout=subprocess.PIPE, check=False)
    assert archive.returncode == 0, "This clone lacks commit a2e7259f: run git fetch --unshallow"
    subprocess.run(["tar", "-x"], cwd=folder, input=archive.stdout, check=True)
    sys.path.append(str(folder))
    return lambda module: importlib.import_module(f"released.{module}")


class Wire:
    """Notes the methods of all requests that synchronous clients send, and can refuse some in the place of a node."""

    def __init__(self) -> None:
        self.methods: list[str] = []
        self.refused: dict[str, tuple[int, str]] = {}
        """The status and the code for a method."""
        self.outcome = "not_applied"


@pytest.fixture
def wire(monkeypatch: pytest.MonkeyPatch) -> Wire:
    wire, send = Wire(), httpx.HTTPTransport.handle_request

    def handle(transport: httpx.HTTPTransport, request: httpx.Request) -> httpx.Response:
        wire.methods.append(request.method)
        if request.method not in wire.refused:
            return send(transport, request)
        status, code = wire.refused[request.method]
        return httpx.Response(status, json={"message": "Refused", "code": code, "outcome": wire.outcome})

    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", handle)
    return wire


@pytest.fixture
def forgotten_put(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first conditional PUT is applied and loses its answer, and the nodes do not recognise its retry."""
    send = httpx.HTTPTransport.handle_request
    lost: list[bytes] = []

    def handle(transport: httpx.HTTPTransport, request: httpx.Request) -> httpx.Response:
        if lost or request.method != "PUT" or "if-match" not in request.headers:
            return send(transport, request)
        del request.headers["idempotency-key"]
        lost.append(send(transport, request).read())
        raise httpx.ReadError("lost")

    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", handle)


def at_once(*calls: Callable[[], object]) -> None:
    """Start calls at the same moment, and wait for them."""
    start = threading.Barrier(len(calls))
    with ThreadPoolExecutor(len(calls)) as pool:
        list(pool.map(lambda call: (start.wait(), call()), calls))


def wait_until(condition: Callable[[], object]) -> None:
    """Wait until a condition holds without an error."""
    end = time.monotonic() + 60
    while True:
        with contextlib.suppress(QuorateError):
            if condition():
                return
        assert time.monotonic() < end
        time.sleep(0.05)
