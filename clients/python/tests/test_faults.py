"""Nodes that die, hang or are busy, and answers that get lost."""

import asyncio
import itertools
import os
import select
import signal
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer
from unittest.mock import Mock

import pytest
from conftest import Cluster, Wire

from quorate import AsyncClient, Client, QuorateError, Unavailable
from quorate.merges import counter, union


@pytest.fixture(autouse=True)
def _first_endpoint_first(monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients ask the endpoints in the order in which they were given."""
    monkeypatch.setattr("random.sample", lambda urls, _: list(urls))


def test_no_update_is_lost_when_a_node_is_killed(tmp_path: Path) -> None:
    """Threads and tasks change the same two keys. The node that they all ask is killed in the middle."""
    cluster = Cluster(tmp_path)
    workers, updates = 6, 12
    started = itertools.count(1)

    def add_next() -> Callable[[set[str]], set[str]]:
        number = next(started)
        if number == workers * updates:  # half of all
            os.kill(cluster.pids[cluster.endpoints[0]], signal.SIGKILL)
        return lambda elements: elements | {str(number)}

    def work(client: Client) -> None:
        for _ in range(updates):
            client.update("elements", add_next(), union)
            client.update("count", lambda count: count + 1, counter)

    async def work_async(client: AsyncClient) -> None:
        for _ in range(updates):
            await client.update("elements", add_next(), union)
            await client.update("count", lambda count: count + 1, counter)

    async def work_all_async() -> None:
        async with AsyncClient(cluster.endpoints, deadline=30) as client:
            await asyncio.gather(*(work_async(client) for _ in range(workers)))

    try:
        with Client(cluster.endpoints, deadline=30) as client, ThreadPoolExecutor(workers) as pool:
            threads = [pool.submit(work, client) for _ in range(workers)]
            asyncio.run(work_all_async())
            for thread in threads:
                thread.result()
            total = 2 * workers * updates
            assert client.get("count", merge=counter) == total
            assert client.get("elements", merge=union) == {str(number) for number in range(1, total + 1)}
    finally:
        cluster.stop()


def test_a_node_that_hangs_delays_one_call(cluster: Cluster) -> None:
    pid = cluster.pids[cluster.endpoints[0]]
    os.kill(pid, signal.SIGSTOP)
    try:
        with Client(cluster.endpoints, deadline=4) as client:  # the first node has half of it
            began = time.monotonic()
            for _ in range(10):
                client.update("hanging", lambda count: count + 1, counter)
            assert client.get("hanging", merge=counter) == 10
            assert time.monotonic() - began < 10
    finally:
        os.kill(pid, signal.SIGCONT)


class Busy(BaseHTTPRequestHandler):
    """A node that takes no requests."""

    asked = 0
    refusal = b'{"message":"busy","code":"overloaded","outcome":"not_applied"}'

    def do_GET(self) -> None:
        type(self).asked += 1
        self.rfile.read(int(self.headers.get("content-length", 0)))
        self.send_response(503)
        self.end_headers()
        self.wfile.write(self.refusal)

    do_PATCH = do_GET  # noqa: N815

    def log_message(self, *_: object) -> None:
        """Print nothing."""


def test_a_busy_node_is_skipped_for_a_while(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate._nodes.SHORTEST_REST", 30.0)
    Busy.asked = 0
    with HTTPServer(("127.0.0.1", 0), Busy) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        with Client([f"127.0.0.1:{server.server_port}", *cluster.endpoints]) as client:
            assert [client.get("absent") for _ in range(10)] == [None] * 10
        assert Busy.asked == 1
        with (
            Client(f"127.0.0.1:{server.server_port}", deadline=1) as client,
            pytest.raises(Unavailable, match="busy") as error,
        ):
            client.get("absent")
        assert (error.value.code, error.value.status) == ("overloaded", 503)
        server.shutdown()


class Foreign(BaseHTTPRequestHandler):
    """A gateway that answers by itself, with the status that the endpoint's path names."""

    def answer(self) -> None:
        self.rfile.read(int(self.headers.get("content-length", 0)))
        self.send_response(int(self.path.split("/")[1]))
        self.send_header("location", "https://127.0.0.1/")
        self.send_header("x-correlation-id", "7")
        self.end_headers()
        self.wfile.write(b'{"code":"not_found"}')

    do_GET = do_PUT = do_PATCH = do_DELETE = answer  # noqa: N815

    def log_message(self, *_: object) -> None:
        """Print nothing."""


@pytest.mark.parametrize("status", [200, 300, 301, 308, 404, 412])
def test_an_answer_that_no_node_gave_is_an_error(status: int) -> None:
    with HTTPServer(("127.0.0.1", 0), Foreign) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        with Client(f"127.0.0.1:{server.server_port}/{status}") as client:
            calls: list[Callable[[str], object]] = [
                client.get,
                client.delete,
                client.add,
                lambda key: client.renew(key, 1),
                lambda key: client.put(key, 1),
                lambda key: list(client.keys(key)),
            ]
            for call in calls:
                with pytest.raises(QuorateError, match=r"not from a Quorate node.*https://127") as error:
                    call("key")
                assert (type(error.value), error.value.code) == (QuorateError, f"http_{status}")
                assert error.value.outcome == ("unknown" if status < 308 else "not_applied")
        server.shutdown()


def test_a_call_ends_at_its_deadline() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"127.0.0.1:{silent.getsockname()[1]}"
        with Client(url) as client:
            began = time.monotonic()
            with pytest.raises(Unavailable) as error:
                client.with_options(deadline=0.3).put("key", 1)
            assert 0.25 < time.monotonic() - began < 5
            assert (error.value.outcome, error.value.status) == ("unknown", None)
            with pytest.raises(Unavailable) as error:
                client.with_options(deadline=0.1).get("key")
            assert error.value.outcome == "not_applied"
    with Client(url, deadline=0.1) as client, pytest.raises(Unavailable) as error:  # nothing listens there any more
        client.put("key", 1)
    assert error.value.outcome == "not_applied"


class Lossy(ThreadingTCPServer):
    """Stands before a node. It can lose the answer to a request that the node has done."""

    daemon_threads = True

    def __init__(self, endpoint: str, to_lose: list[str]) -> None:
        super().__init__(("127.0.0.1", 0), Forward)
        host, port = endpoint.removeprefix("http://").split(":")
        self.node = (host, int(port))
        self.to_lose = to_lose
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()


class Forward(BaseRequestHandler):
    server: Lossy

    def handle(self) -> None:
        with socket.create_connection(self.server.node) as node:
            other = {self.request: node, node: self.request}
            while True:
                for source in select.select(list(other), [], [])[0]:
                    data = source.recv(65_536)
                    if not data:
                        return
                    if source is node and self.server.to_lose:
                        self.server.to_lose.pop()
                        return
                    other[source].sendall(data)


@pytest.fixture
def lossy(cluster: Cluster) -> Iterator[tuple[Client, list[str]]]:
    """A client, and a list that holds an element for each answer that is to be lost."""
    to_lose: list[str] = []
    servers = [Lossy(endpoint, to_lose) for endpoint in cluster.endpoints]
    with Client([f"127.0.0.1:{server.server_address[1]}" for server in servers]) as client:
        yield client, to_lose
    for server in servers:
        server.shutdown()
        server.server_close()


def test_a_write_whose_answer_is_lost_is_done_once(lossy: tuple[Client, list[str]]) -> None:
    client, to_lose = lossy
    to_lose.append("create")
    first = client.create("lost", 1)
    assert to_lose == []
    to_lose.append("put")
    assert client.put("lost", 2, clock=first.clock).siblings == 1
    assert to_lose == []
    assert client.read("lost").values == [2]
    to_lose.append("delete")
    assert client.delete("lost") is True
    assert to_lose == []
    to_lose.extend(["read", "write"])
    assert client.update("lost", lambda count: count + 1, counter) == 1
    assert to_lose == []
    assert client.get("lost", merge=counter) == 1


CHANGES: dict[str, tuple[Callable[[Client, str], object], object]] = {
    "add": (lambda client, key: client.add(key, 5), 5),
    "insert": (lambda client, key: client.insert(key, "milk"), ["milk"]),
    "fields": (lambda client, key: client.change_fields(key, add={"milk": 2}), {"milk": 2}),
}


@pytest.mark.parametrize("name", CHANGES)
def test_a_change_whose_answer_is_lost_is_not_repeated(lossy: tuple[Client, list[str]], wire: Wire, name: str) -> None:
    (client, to_lose), (change, value) = lossy, CHANGES[name]
    to_lose.append("change")
    with pytest.raises(Unavailable) as error:
        change(client, f"lost/{name}")
    assert (error.value.outcome, wire.methods) == ("unknown", ["PATCH"])
    assert client.get(f"lost/{name}") == value
    to_lose.append("renewal")
    assert client.renew(f"lost/{name}", 100) is True
    assert to_lose == []


def test_a_change_goes_to_another_node_only_if_it_was_not_applied(cluster: Cluster) -> None:
    with socket.socket() as closed, HTTPServer(("127.0.0.1", 0), Busy) as busy:
        closed.bind(("127.0.0.1", 0))
        threading.Thread(target=busy.serve_forever, args=[0.01], daemon=True).start()
        first = [f"127.0.0.1:{port}" for port in (closed.getsockname()[1], busy.server_port)]
        with Client([*first, *cluster.endpoints]) as client:
            assert client.add("passed on") == 1
        busy.shutdown()
    with HTTPServer(("127.0.0.1", 0), Foreign) as gateway:
        threading.Thread(target=gateway.serve_forever, args=[0.01], daemon=True).start()
        with Client([f"127.0.0.1:{gateway.server_port}/504", *cluster.endpoints]) as client:
            with pytest.raises(Unavailable) as error:
                client.add("passed on")
            assert (error.value.outcome, client.get("passed on")) == ("unknown", 1)
        gateway.shutdown()


class Raced(Busy):
    """A node at which every create has a rival."""

    asked = 0
    refusal = b'{"message":"raced","code":"quorum_not_met","outcome":"unknown","reason":"contested"}'
    do_PUT = Busy.do_GET  # noqa: N815


def test_a_contested_write_is_not_sent_again() -> None:
    with HTTPServer(("127.0.0.1", 0), Raced) as raced:
        threading.Thread(target=raced.serve_forever, args=[0.01], daemon=True).start()
        with Client(f"127.0.0.1:{raced.server_port}") as client, pytest.raises(Unavailable) as error:
            client.create("key", 1)
        raced.shutdown()
    assert (error.value.outcome, Raced.asked) == ("unknown", 1)


def test_a_change_waits_for_a_slow_node(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate._nodes.PATIENCE", 0.1)
    pid = cluster.pids[cluster.endpoints[0]]
    os.kill(pid, signal.SIGSTOP)
    threading.Timer(0.3, os.kill, [pid, signal.SIGCONT]).start()
    with Client(cluster.endpoints) as client:
        assert client.add("waited") == 1


def test_an_error_after_a_lost_answer_leaves_the_outcome_open(lossy: tuple[Client, list[str]]) -> None:
    client, to_lose = lossy
    to_lose.extend(["answer"] * 100)
    with pytest.raises(QuorateError) as error:
        client.with_options(deadline=1).put("open", 1)
    assert error.value.outcome == "unknown"
    to_lose.clear()
    assert client.read("open").values == [1]


def test_a_conflict_after_a_lost_answer_leaves_the_outcome_open(lossy: tuple[Client, list[str]]) -> None:
    client, to_lose = lossy
    client.create("taken", 1)
    to_lose.append("answer")
    with pytest.raises(Unavailable) as error:
        client.create("taken", 2)
    assert (error.value.code, error.value.outcome) == ("retry_refused", "unknown")


@pytest.mark.usefixtures("forgotten_put")
def test_an_update_that_may_be_applied_does_not_start_again(client: Client, cluster: Cluster) -> None:
    cluster.fill({"in doubt": 0})
    with pytest.raises(Unavailable) as error:
        client.update("in doubt", lambda number: number + 1)
    assert (error.value.outcome, client.get("in doubt")) == ("unknown", 1)


def test_a_race_that_stays_unknown_is_no_success(client: Client, wire: Wire) -> None:
    wire.refused["PUT"], wire.outcome = (503, "quorum_not_met"), "unknown"
    hasty, change = client.with_options(deadline=1), Mock(return_value=1)
    for call in (
        lambda: hasty.create("raced", 1),
        lambda: hasty.update("raced", change),
        lambda: hasty.lock("raced", ttl=10),
    ):
        with pytest.raises(Unavailable) as error:
            call()
        assert error.value.outcome == "unknown"
    change.assert_called_once()
