"""Waiting for a key, watches and mirrors."""

import asyncio
import hashlib
import json
import queue
import socket
import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import islice
from typing import Any

import pytest
from conftest import Cluster, Wire, wait_until

from quorate import AsyncClient, Client, Event, Key, QuorateError, Record, Unavailable


def values(records: dict[Key, Record]) -> dict[Key, Any]:
    return {key: record.values[0] for key, record in records.items()}


def names(events: Iterable[Event], count: int) -> list[str]:
    return [f"{event.type} {event.key!s}".strip() for event in islice(events, count)]


def test_wait_ends_with_a_change_or_the_timeout(client: Client, wire: Wire, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate._calls.LONGEST_WAIT", 1)
    assert client.wait("awaited", timeout=0.1) is None
    with ThreadPoolExecutor(12) as pool:  # more than the client has connections
        wire.methods.clear()
        waits = [pool.submit(client.wait, "awaited", timeout=60) for _ in range(12)]
        wait_until(lambda: len(wire.methods) > 12)
        etag = client.put("awaited", 1).etag
        assert {(record.values[0], record.etag) for wait in waits if (record := wait.result())} == {(1, etag)}
        assert client.wait("awaited", etag, timeout=1) is None
        deleted = pool.submit(client.wait, "awaited", etag, timeout=60)
        client.delete("awaited")
        assert (record := deleted.result())
        assert record.values == []


def test_a_watch_has_the_keys_and_then_their_changes(client: Client) -> None:
    client.put("watched/a", "line\u2028end")
    with client.watch("watched/") as watch:
        first = next(watch)
        assert first.record
        assert (first.type, first.key, first.record.values) == ("put", "watched/a", ["line\u2028end"])
        assert any(event.type == "ready" for event in watch)
        client.put(b"watched/\xff", b"\x00")
        assert next(event.record.values for event in watch if event.record and event.key != first.key) == [b"\x00"]
        client.renew(b"watched/\xff", 1)
        assert next(event.key for event in watch if event.type == "delete") == b"watched/\xff"
    assert list(watch) == []


def test_the_async_client_waits_watches_and_mirrors(cluster: Cluster) -> None:
    async def work(client: AsyncClient) -> None:
        waiting = asyncio.create_task(client.wait("awaited/a"))
        await client.put("awaited/a", 1)
        assert (record := await waiting)
        assert record.values == [1]
        events = client.watch("awaited/")
        assert (await events.__anext__()).key == "awaited/a"
        await events.aclose()
        with pytest.raises(RuntimeError, match="await"):
            client.mirror("awaited/").get("awaited/a")
        async with client.mirror("awaited/") as mirror:
            assert (mirror.get("awaited/a"), mirror.is_current) == (1, True)
            await client.add("awaited/n", 2)
            await client.delete("awaited/a")
            async for records in mirror.snapshots():
                if values(records) == {"awaited/n": 2}:
                    await mirror.aclose()
        assert (mirror.is_current, len(mirror), len(asyncio.all_tasks())) == (False, 1, 1)

    asyncio.run(work(AsyncClient(cluster.endpoints, deadline=60)))


def test_a_revoked_token_ends_a_mirror(secure: Cluster) -> None:
    files, token = secure.directory / "secure", "a-token-that-will-be-revoked"
    before = (files / "client-tokens").read_text()
    digest = hashlib.sha256(token.encode()).hexdigest()
    (files / "client-tokens").write_text(f"{before}\nmirror sha256:{digest} read *\n")
    with Client(secure.endpoints[0], token=token, ca_file=str(files / "ca.pem"), deadline=60) as client:
        wait_until(lambda: client.read("revoked/a"))
        client.mirror("revoked/").close()  # interrupts a read with TLS
        with client.mirror("revoked/") as mirror:
            (files / "client-tokens").write_text(before)
            with pytest.raises(QuorateError, match="unauthorized"):
                list(mirror.snapshots())
            with pytest.raises(QuorateError, match="unauthorized"):
                mirror.get("revoked/a")
        with pytest.raises(QuorateError, match="unauthorized"):
            client.mirror("revoked/")


def test_a_mirror_refuses_reads_after_a_fork(cluster: Cluster) -> None:
    code = """if True:
        import os, sys, quorate
        mirror = quorate.Client(sys.argv[1:], deadline=60).mirror("forked/")
        if os.fork():
            os.wait()
        mirror.get("forked/a")
    """
    line = [sys.executable, "-c", code, *cluster.endpoints]
    result = subprocess.run(line, capture_output=True, text=True, check=True, timeout=90)
    assert "not updated after a fork" in result.stderr


def test_a_watch_that_reaches_no_node_fails() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with pytest.raises(Unavailable, match="No answer"):
            Client(f"127.0.0.1:{closed.getsockname()[1]}", deadline=0.2).mirror()


class Stream(BaseHTTPRequestHandler):
    """A node that sends what the test tells it to. After `None` it closes the connection."""

    parts: queue.Queue[bytes | None]
    connections: list[Stream]
    turn: threading.Lock

    def do_GET(self) -> None:
        self.connections.append(self)
        self.send_response(200)
        self.send_header("content-type", "text/event-stream")
        self.end_headers()
        with self.turn:
            for part in iter(self.parts.get, None):
                self.wfile.write(part)

    def log_message(self, *_: object) -> None:
        """Print nothing."""


def send(*events: str | None) -> None:
    """Send events such as "put a 1", each in two parts."""
    for event in events:
        if event is None:
            Stream.parts.put(None)
            continue
        name, key, value = [*event.split(), "", "0"][:3]
        data = {"key": key, "value": [value], "clock": value, "message": key, "code": key, "outcome": "not_applied"}
        text = f":\n\nevent: {name}\ndata: {json.dumps(data)}\n\n".encode()
        Stream.parts.put(text[:-1])
        Stream.parts.put(text[-1:])


@pytest.fixture
def scripted() -> Iterator[Client]:
    Stream.parts, Stream.connections, Stream.turn = queue.Queue(), [], threading.Lock()
    with ThreadingHTTPServer(("127.0.0.1", 0), Stream) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield Client(f"127.0.0.1:{server.server_port}", deadline=60)
        server.shutdown()


def test_keys_that_vanish_unseen_are_reported_as_deleted(scripted: Client) -> None:
    send("put a 1", "ready", "delete unseen", "news", "error not_ready", None)
    send("put a 1", "put b 1", None)
    send("put a 2", "ready", "reset", "ready")
    with scripted.watch() as watch:
        assert names(watch, 2) == ["put a", "ready"]
        reset = next(watch)
        assert reset.error
        assert (reset.type, reset.error.code) == ("reset", "not_ready")
        assert names(watch, 5) == ["put a", "put b", "put a", "delete b", "ready"]
        assert names(watch, 3) == ["reset", "delete a", "ready"]


def test_a_mirror_is_never_half_filled(scripted: Client) -> None:
    send("put a 1", "put b 1", "ready")
    with scripted.mirror() as mirror:
        snapshots = mirror.snapshots()
        assert values(next(snapshots)) == {"a": "1", "b": "1"}
        send("reset", "put a 2", "put c 2", None)
        wait_until(lambda: len(Stream.connections) == 2)
        assert (mirror.is_current, values(mirror.records())) == (False, {"a": "1", "b": "1"})
        send("put a 2", "put d 2", "ready")
        assert values(next(snapshots)) == {"a": "2", "d": "2"}
        assert (mirror.is_current, "b" in mirror, mirror.get(b"d"), mirror.get("b", 7)) == (True, False, "2", 7)
    assert list(snapshots) == []


def test_a_silent_connection_is_replaced(scripted: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate._watch.PATIENCE", 1000.0)
    send("ready")
    with scripted.mirror() as mirror:
        monkeypatch.setattr("quorate._watch.SILENCE", 0.2)  # for the next connection
        send(None)
        wait_until(lambda: len(Stream.connections) > 2)
        assert (mirror.is_current, type(mirror.error)) == (False, Unavailable)


def test_close_interrupts_a_node_that_never_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate._watch.PATIENCE", 1000.0)
    with socket.create_server(("127.0.0.1", 0)) as silent, ThreadPoolExecutor(1) as pool:
        watch = Client(f"127.0.0.1:{silent.getsockname()[1]}").watch()
        events = pool.submit(list, watch)
        with silent.accept()[0] as connection:
            connection.recv(1)
            watch.close()
            assert events.result(timeout=60) == []
