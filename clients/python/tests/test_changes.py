"""Counters, sets and maps, which the nodes change and merge."""

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import pytest
from conftest import Cluster

from quorate import AsyncClient, Client, Conflict, ExactNumber, QuorateError
from quorate.merges import counter, union


def test_a_counter(client: Client) -> None:
    assert [client.add("hits"), client.add("hits", 4), client.add("hits", -5)] == [1, 5, 0]
    assert client.put("hits", 100).siblings == 1
    assert client.read("hits").type is None
    assert (client.add("hits", -1), client.add("hits", 2**60)) == (99, 2**60 + 99)
    assert (client.get("hits"), client.read("hits").type) == (2**60 + 99, "counter")


def test_an_addition_to_numbers_in_conflict_returns_the_largest_sum(client: Client) -> None:
    for key, bases in (("bases/up", (99, 200)), ("bases/down", (200, 99))):
        for base in bases:
            client.put(key, base, clock="none")
        assert client.add(key, 6) == 206
        with pytest.raises(Conflict) as error:
            client.get(key)
        assert sorted(error.value.record.values) == [105, 206]
        client.put(key, 206)
        assert (client.add(key), client.get(key)) == (207, 207)


def test_a_set(client: Client) -> None:
    assert client.insert("set/ä b", "tea", "milk") == {"milk", "tea"}
    assert (client.get("set/ä b"), client.read("set/ä b").type) == (["milk", "tea"], "set")
    assert client.remove("set/ä b", "tea", "jam") == {"milk"}
    assert client.remove("set/ä b", "milk") == client.remove("set/ä b", "milk") == set()
    assert client.get("set/ä b") is None


def test_a_map(client: Client) -> None:
    note = {"long": ExactNumber("0.1234567890123456789012"), "none": None}
    assert client.change_fields("map", set={"note": note}, add={"milk": 2}) == {"note": note, "milk": 2}
    assert client.get("map")["note"]["long"].text == "0.1234567890123456789012"
    assert client.change_fields("map", add={"milk": 1}, remove=["note"]) == {"milk": 3}
    assert client.change_fields("map", remove=["milk"]) == {}
    assert client.get("map") is None


def test_a_map_is_never_taken_for_bytes(client: Client) -> None:
    fields = {"type": "text/plain", "base64": "aGk="}
    assert client.change_fields("lookalike", set=fields) == client.get("lookalike") == fields
    assert [(record.values, record.type) for record in client.records("lookalike")] == [([fields], "map")]


def test_threads_lose_no_change(client: Client) -> None:
    def work(number: int) -> int:
        client.insert("busy/cart", f"removed {number}", f"kept {number}")
        client.remove("busy/cart", f"removed {number}")
        return client.add("busy/count")

    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(work, range(80))) == list(range(1, 81))
    assert set(client.get("busy/cart")) == {f"kept {number}" for number in range(80)}


def test_the_async_client_has_each_change(cluster: Cluster) -> None:
    async def work() -> list[object]:
        async with AsyncClient(cluster.endpoints) as client:
            return [
                sorted(await asyncio.gather(*(client.add("async/count") for _ in range(3)))),
                await client.insert("async/set", "a", "b"),
                await client.remove("async/set", "a"),
                await client.change_fields("async/map", set={"a": 1}),
                await client.renew("async/map", 100),
            ]

    assert asyncio.run(work()) == [[1, 2, 3], {"a", "b"}, {"b"}, {"a": 1}, True]


def test_expiry_stays_until_it_is_renewed(client: Client) -> None:
    def seconds_left(key: str) -> float | None:
        (end,) = client.read(key).expires
        return end.timestamp() - time.time() if end else None

    client.add("ending/counter", ttl=100.0)
    client.add("ending/counter")
    client.put("ending/plain", b"bytes", ttl=100)
    for key in ("ending/counter", "ending/plain"):
        etag = client.read(key).etag
        assert seconds_left(key) == pytest.approx(95, abs=6)
        assert client.renew(key, 3600.0) is True
        assert seconds_left(key) == pytest.approx(3595, abs=6)
        assert client.renew(key, None) is True
        assert (seconds_left(key), client.read(key).etag) == (None, etag)
        client.delete(key)
        assert (client.renew(key, 100), client.get(key)) == (False, None)


def test_a_duration_may_be_a_timedelta(cluster: Cluster) -> None:
    day = timedelta(days=1, milliseconds=1)
    with Client(cluster.endpoints, deadline=day) as client:
        client.put("day/put", 1, ttl=day)
        client.update("day/update", lambda _: 1, ttl=day)
        client.change_fields("day/map", set={"a": 1}, ttl=day)
        client.add("day/renew")
        client.with_options(deadline=day).renew("day/renew", day)
        ends = [end.timestamp() - time.time() for record in client.records("day/") for end in record.expires if end]
    assert ends == pytest.approx([86_400] * 4, abs=20)


def test_a_change_takes_a_condition(client: Client) -> None:
    with pytest.raises(Conflict):
        client.add("guarded", if_match="*")
    client.add("guarded", if_match=client.read("guarded").etag)
    etag = client.read("guarded").etag
    assert client.add("guarded", if_match=etag) == 2
    with pytest.raises(Conflict) as error:
        client.add("guarded", if_match=etag)
    assert (error.value.record.values, error.value.record.type) == ([2], "counter")


def test_a_call_for_another_type_names_the_cause(client: Client) -> None:
    client.put("kind/text", "milk")
    client.insert("kind/set", "milk")
    client.add("kind/counter", 2**63 - 1)
    client.update("kind/merged", lambda count: count + 1, counter)
    calls: list[tuple[Callable[[], object], str]] = [
        (lambda: client.insert("kind/text", "tea"), "wrong_type"),
        (lambda: client.add("kind/set"), "wrong_type"),
        (lambda: client.add("kind/merged"), "wrong_type"),
        (lambda: client.add("kind/counter"), "overflow"),
        (lambda: client.update("kind/set", lambda cart: cart | {"tea"}, union), "holds a set.*`insert`"),
        (lambda: client.update("kind/counter", lambda count: count - 1), "holds a counter.*`add`"),
    ]
    for call, cause in calls:
        with pytest.raises(QuorateError, match=cause) as error:
            call()
        assert (type(error.value), error.value.outcome) == (QuorateError, "not_applied")
    assert [record.values for record in client.records("kind/") if record.type] == [[2**63 - 1], [["milk"]]]


def test_a_change_that_cannot_be_sent_is_refused(client: Client) -> None:
    wrong: Any
    for wrong in (1.5, True, "1"):
        with pytest.raises(TypeError, match="must be an int"):
            client.add("unsent", wrong)
    for wrong in (["milk"], 7):
        with pytest.raises(TypeError, match="must be a string"):
            client.insert("unsent", wrong)
    with pytest.raises(TypeError, match="list of names"):
        client.change_fields("unsent", remove="milk")
    with pytest.raises(ValueError, match="'milk' must be in only one"):
        client.change_fields("unsent", add={"milk": 1}, remove=["milk"])
    for wrong in (b"xx", bytearray(b"xx"), [b"xx"], {"photo": b"xx"}):
        with pytest.raises(TypeError, match=r"'photo'.*JSON cannot hold bytes.*base64"):
            client.change_fields("unsent", set={"photo": wrong})
    with pytest.raises(TypeError, match=r"'tags'.*set is not a JSON type"):
        client.change_fields("unsent", set={"tags": {"new"}})
    with pytest.raises(TypeError, match=r"'photo'.*JSON cannot hold bytes"):
        client.put("unsent", {"photo": b"xx"})
    assert client.get("unsent") is None
