"""Each call, against a cluster that works."""

import asyncio
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from typing import Any

import httpx
import pytest
from conftest import Cluster, wait_until

from quorate import AsyncClient, Client, Conflict, Key, QuorateError
from quorate.merges import Merge, counter, fields, newest, union


def test_values_come_back_as_they_were_written(client: Client) -> None:
    values: list[Any] = ["text ä", 0, -1.5, True, None, [], {"a": [1, {"b": None}]}, b"", b"\x00\xff", "", False]
    for value in values:
        client.put("value", value)
        assert client.read("value").values == [value]


@pytest.mark.parametrize("key", ["a/b", "ä €", ".", "..", "%2F", "?x=1&y", "a b+c", b"\xff/\x00", "x" * 1024])
def test_any_key_holds_a_value(client: Client, key: Key) -> None:
    client.create(key, "here")
    assert client.get(key) == "here"
    assert key in client.keys(key)
    assert client.delete(key)


def test_an_absent_key_has_no_value(client: Client) -> None:
    assert client.get("absent") is None
    assert client.get("absent", default=7) == 7
    assert client.read("absent").values == []
    assert client.delete("absent") is False


def test_create_does_not_overwrite(client: Client) -> None:
    client.create("created", 1)
    with pytest.raises(Conflict) as error:
        client.create("created", 2)
    assert error.value.record.values == [1]
    assert (error.value.status, error.value.outcome) == (412, "not_applied")


def test_a_condition_holds_for_the_values_that_were_read(client: Client) -> None:
    absent = client.read("conditional")
    written = client.put("conditional", 1, if_match=absent.etag)
    with pytest.raises(Conflict):
        client.put("conditional", 2, if_match=absent.etag)
    client.put("conditional", 3, if_match=written.etag)
    with pytest.raises(Conflict):
        client.delete("conditional", if_match=written.etag)
    assert client.get("conditional") == 3


def test_values_without_an_etag_are_not_taken_for_an_absent_key(client: Client) -> None:
    start = client.put("untagged", 1)
    [listed] = client.records("untagged")
    client.put("untagged", 2, clock=start.clock)
    in_conflict = client.put("untagged", 3, clock=start.clock)
    client.delete("untagged")
    for etag in (listed.etag, in_conflict.etag):
        with pytest.raises(ValueError, match="no etag"):
            client.put("untagged", 4, if_match=etag)
    assert client.get("untagged") is None


def test_a_conflict_stays_until_it_is_merged(client: Client) -> None:
    start = client.put("conflict", ["milk"])
    client.put("conflict", ["milk", "eggs"], clock=start.clock)
    assert client.put("conflict", ["milk", "tea"], clock=start.clock).siblings == 2
    with pytest.raises(Conflict) as error:
        client.get("conflict")
    assert sorted(error.value.record.values) == [["milk", "eggs"], ["milk", "tea"]]

    def merge(left: list[str], right: list[str]) -> list[str]:
        return sorted({*left, *right})

    assert client.get("conflict", merge=merge) == ["eggs", "milk", "tea"]
    assert client.update("conflict", lambda cart: [*cart, "jam"], merge) == ["eggs", "milk", "tea", "jam"]
    assert client.get("conflict") == ["eggs", "milk", "tea", "jam"]


def test_two_updates_at_the_same_moment_are_merged(client: Client) -> None:
    """The second update reads and writes while the first one is between its read and its write."""

    def merge(left: list[int], right: list[int]) -> list[int]:
        return sorted({*left, *right})

    def change(numbers: list[int] | None) -> list[int]:
        client.update("crossed", lambda numbers: [*(numbers or []), 2], merge)
        return [*(numbers or []), 1]

    assert client.update("crossed", change, merge) == [1, 2]
    assert client.get("crossed") == [1, 2]


def test_without_a_merge_an_update_starts_again(client: Client) -> None:
    seen = []

    def change(number: int | None) -> int:
        seen.append(number)
        if number is None:
            client.put("restarted", 10)
        return (number or 0) + 1

    assert client.update("restarted", change) == 11
    assert seen == [None, 10]


@pytest.mark.parametrize(
    ("stored", "merge", "cause"),
    [
        (100, counter, "`counter` stores an object .* use `add`.* found 100"),
        ({"a": "bc"}, counter, "`counter` stores"),
        ("milk", union, "`union` stores a list .* found 'milk'"),
        ({"milk": 2}, union, "`union` stores"),
        ([["milk"]], union, "`union` stores"),
        (b"milk", union, "`union` stores"),
        (0, newest, "`newest` stores"),
        ({"value": 1}, newest, "`newest` stores"),
        (["a"], fields(), "`fields` stores"),
        ({"tags": "milk"}, fields(tags=union), "field 'tags', `union` stores"),
    ],
)
def test_a_merge_refuses_a_value_of_another_shape(client: Client, stored: Any, merge: Merge[Any], cause: str) -> None:
    client.put("shape", stored)
    with pytest.raises(QuorateError, match=f"'shape'.*{cause}") as error:
        client.update("shape", lambda value: value, merge)
    assert (error.value.code, error.value.outcome) == ("wrong_type", "not_applied")
    with pytest.raises(QuorateError, match=cause):
        client.get("shape", merge=merge)
    assert client.get("shape") == stored


def test_a_merge_takes_an_empty_value_for_an_absent_one(client: Client) -> None:
    empty: Any
    for empty in (None, 0, {}):
        client.put("emptied", empty)
        assert client.update("emptied", lambda count: count - 1, counter) == -1
    client.put("emptied", [])
    assert client.update("emptied", lambda cart: cart | {"tea"}, union) == {"tea"}


def test_an_update_that_is_done_does_not_fail_at_a_concurrent_value_of_another_shape(client: Client) -> None:
    def change(cart: set[str]) -> set[str]:
        client.put("mixed", "milk")
        return cart | {"tea"}

    assert client.update("mixed", change, union) == {"tea"}
    assert sorted(client.read("mixed").values, key=str) == [["tea"], "milk"]


def test_a_change_that_forgets_to_return_writes_nothing(client: Client) -> None:
    client.put("forgetful", [1])
    with pytest.raises(TypeError, match="must return the new value"):
        client.update("forgetful", lambda numbers: numbers.append(2))
    assert client.get("forgetful") == [1]


@pytest.mark.parametrize("ttl", [100, 100.0, 99.5])
def test_a_value_expires(client: Client, ttl: float) -> None:
    client.put("expiring", 1, ttl=ttl)
    (expires,) = client.read("expiring").expires
    assert expires
    assert timedelta(seconds=90) < expires - datetime.now(UTC) < timedelta(seconds=110)


@pytest.mark.parametrize("merge", [None, max])
def test_an_update_keeps_the_expiry_unless_it_has_a_ttl(cluster: Cluster, client: Client, merge: Any) -> None:
    key = f"kept/{merge is None}"
    cluster.admin("expiry", "set", key, "--default", "7d")
    wait_until(lambda: all(Client(node).put(key, 0) and client.read(key).expires[0] for node in cluster.endpoints))
    for ttl in (100, None):
        client.renew(key, ttl)
        before = client.read(key)
        client.update(key, lambda number: number + 1, merge)
        after = client.read(key)
        assert (after.values, after.expires) == ([before.values[0] + 1], before.expires)
    client.update(key, lambda number: number + 1, merge, ttl=100)
    assert seconds_left(client, key) == pytest.approx(100, abs=10)


@pytest.mark.parametrize("other_ttl", [50, 500, None])
def test_a_merge_keeps_the_latest_expiry(client: Client, other_ttl: int | None) -> None:
    key = f"merged/{other_ttl}"
    client.put(key, 1, ttl=100)

    def race(number: int) -> int:
        client.put(key, 5, clock="none", ttl=other_ttl)
        return number + 1

    assert client.update(key, race, max) == 5
    assert seconds_left(client, key) == (other_ttl and pytest.approx(max(100, other_ttl), abs=10))


def test_an_update_keeps_the_expiry_on_a_node_that_takes_only_a_ttl(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = httpx.HTTPTransport.handle_request

    def rename(transport: httpx.HTTPTransport, request: httpx.Request) -> httpx.Response:
        request.url = httpx.URL(str(request.url).replace("expires=", "unknown="))
        return send(transport, request)

    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", rename)
    for ttl in (100, None):
        client.put("older", 1, ttl=ttl)
        assert client.update("older", lambda number: number + 1) == 2
        assert seconds_left(client, "older") == (ttl and pytest.approx(ttl, abs=10))


def seconds_left(client: Client, key: str) -> float | None:
    (end,) = client.read(key).expires
    return (end - datetime.now(UTC)).total_seconds() if end else None


def test_lists_go_on_over_all_pages(cluster: Cluster, client: Client) -> None:
    names = [f"page/{number:04}" for number in range(1_100)]  # a page has up to 1000 keys
    cluster.fill(dict.fromkeys(names, "x" * 5_000))  # and up to 4 MiB of values
    assert list(client.keys("page/")) == names
    assert [record.key for record in client.records("page/") if record.values == ["x" * 5_000]] == names

    async def keys() -> list[Key]:
        async with AsyncClient(cluster.endpoints) as other:
            return [key async for key in other.keys("page/")]

    assert asyncio.run(keys()) == names


def test_an_async_client_serves_one_event_loop_after_the_other(cluster: Cluster) -> None:
    code = """if True:
        import asyncio, gc, sys
        from quorate import AsyncClient
        client = AsyncClient(sys.argv[1:])
        async def work(client):
            await asyncio.gather(*(client.get("absent") for _ in range(30)))  # more than it has connections
        for each in (client, client, client.with_options(strict=True)):
            asyncio.run(work(each))
        asyncio.run(client.aclose())
        gc.collect()
    """
    line = [sys.executable, "-W", "always::ResourceWarning", "-c", code, *cluster.endpoints]
    result = subprocess.run(line, capture_output=True, text=True, check=False, timeout=60)
    assert (result.returncode, result.stderr) == (0, "")


def test_an_error_says_what_is_wrong(client: Client) -> None:
    with pytest.raises(QuorateError, match="longer than 1024 bytes") as error:
        client.put("x" * 1025, 1)
    assert (error.value.code, error.value.status, error.value.outcome) == ("key_too_long", 414, "not_applied")


def test_input_that_cannot_be_sent_is_refused(client: Client) -> None:
    with pytest.raises(ValueError, match="must not be empty"):
        client.get("")
    with pytest.raises(ValueError, match="JSON"):
        client.put("nan", float("nan"))
    with pytest.raises(TypeError, match="JSON"):
        client.put("set", {1})
    with pytest.raises(ValueError, match="endpoint"):
        Client([])


def test_options_hold_for_the_client_that_was_made_with_them(client: Client) -> None:
    strict = client.with_options(strict=True, quorum=3)
    strict.put("strict", 1)
    assert strict.get("strict") == 1
    with pytest.raises(QuorateError, match="quorum"):
        client.with_options(quorum=-1).get("strict")
    assert client.get("strict") == 1


def test_parent_and_child_share_a_client_after_a_fork(cluster: Cluster, client: Client) -> None:
    code = """if True:
        import os, sys
        from quorate import Client, merges
        client = Client(sys.argv[1:])
        client.update("forked", lambda count: count + 1, merges.counter)
        child = os.fork()
        name = "child" if child == 0 else "parent"
        client.put(name, name)
        for _ in range(20):
            client.update("forked", lambda count: count + 1, merges.counter)
            assert client.get(name) == name
        if child:
            sys.exit(os.waitpid(child, 0)[1])
    """
    subprocess.run([sys.executable, "-c", code, *cluster.endpoints], check=True, timeout=30)
    assert client.get("forked", merge=counter) == 41
