"""The cache of Django."""

import asyncio
import hashlib
import socket
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from functools import partial
from typing import Any

import pytest
from conftest import Cluster, Wire, at_once
from django.conf import settings
from django.core.cache import caches
from django.core.exceptions import ImproperlyConfigured
from django.test import override_settings

from quorate import Client, Unavailable
from quorate.django import Cache

settings.configure()


def backend(cluster: Cluster, **more: Any) -> dict[str, Any]:
    """The settings of a cache, by default with keys of its own."""
    return {"BACKEND": "quorate.django.Cache", "LOCATION": cluster.endpoints, "KEY_PREFIX": uuid.uuid4().hex, **more}


def cache_in(cluster: Cluster, **more: Any) -> Any:
    return Cache(cluster.endpoints, backend(cluster, **more))


@pytest.fixture
def cache(cluster: Cluster) -> Iterator[Any]:
    with override_settings(CACHES={"default": backend(cluster)}):
        yield caches["default"]


def seconds_left(cache: Any, key: str) -> float | None:
    (end,) = cache._client.read(cache.make_key(key)).expires
    return float(end.timestamp() - time.time()) if end else None


def test_calls(cache: Any) -> None:
    assert cache.get("a") is None
    assert cache.get("a", "default") == "default"
    cache.set("a", {"any": (1, b"object")})
    assert cache.get("a") == {"any": (1, b"object")}
    assert cache.add("a", 2) is False
    assert cache.add("b", None) is True
    assert "b" in cache
    assert cache.get_or_set("c", lambda: 3) == 3
    assert cache.get_many(["a", "b", "c", "d"]) == {"a": {"any": (1, b"object")}, "b": None, "c": 3}
    assert cache.delete("a") is True
    assert cache.delete("a") is False
    assert cache.set_many({"c": 4, "d": 5}, version=2) == []
    assert (cache.get("c"), cache.get("c", version=2)) == (3, 4)
    cache.delete_many(["b", "d"], version=2)
    assert cache.get_many(["c", "d"], version=2) == {"c": 4}
    cache.clear()
    assert cache.get_many(["b", "c"]) == {}
    assert cache.get("c", version=2) is None


def test_timeouts(cache: Any) -> None:
    cache.set("over", 1, timeout=0)
    assert cache.get("over") is None
    cache.set("stays", 1, timeout=None)
    cache.set_many(dict.fromkeys(["counted", "touched", "kept", "ended"], 1), timeout=50)
    assert [cache.incr("counted"), cache.incr("counted"), cache.incr("stays")] == [2, 3, 2]
    assert [cache.touch("touched", 100), cache.touch("kept", None), cache.touch("ended", 0)] == [True] * 3
    assert cache.touch("absent", 100) is False
    left = [seconds_left(cache, key) for key in ("stays", "kept", "counted", "touched")]
    assert left == [None, None, pytest.approx(46, abs=6), pytest.approx(95, abs=6)]
    assert cache.get("ended") is None


def test_a_touched_value_outlives_its_first_timeout(cache: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    cache.set_many({"whole": 1, "shortened": 1}, timeout=20)
    cache.set_many({"fraction": 1, "extended": 1}, timeout=20.5)
    assert [cache.touch("whole", 100), cache.touch("extended", 100), cache.touch("shortened", 10.5)] == [True] * 3
    now = time.time()
    monkeypatch.setattr("time.time", lambda: now + 20.5)
    assert cache.get_many(["whole", "shortened", "fraction", "extended"]) == {"whole": 1, "extended": 1}
    assert cache.touch("fraction") is False
    assert cache.add("fraction", 2) is True


def test_many_keys_take_one_request(cluster: Cluster, wire: Wire) -> None:
    cache, data = cache_in(cluster, OPTIONS={"deadline": 60}), {str(number): [number] for number in range(20)}
    wire.methods.clear()
    assert (cache.set_many(data), cache.get_many([*data, "absent"])) == ([], data)
    cache.delete_many(data)
    assert wire.methods == ["PATCH", "POST", "PATCH"]
    assert (cache.set_many({"a": 1}), cache.set_many({"a": 2}, timeout=0), cache.get_many([*data, "a"])) == ([], [], {})


def test_touch_writes_no_value(cluster: Cluster, wire: Wire) -> None:
    cache = cache_in(cluster)
    cache.set("page", "text")
    wire.methods.clear()
    assert cache.touch("page")
    assert wire.methods == ["GET", "PATCH"]


def test_a_delete_wins_over_a_touch(cache: Any, cluster: Cluster) -> None:
    """The two go through different nodes."""
    one, other = (Cache(url, {"KEY_PREFIX": cache.key_prefix}) for url in cluster.endpoints[:2])
    survivors = 0
    for key in map(str, range(200)):
        one.set(key, "logged in")
        at_once(partial(one.touch, key), partial(other.delete, key))
        survivors += key in one
    assert survivors == 0


def test_incr_counts_exactly(cache: Any) -> None:
    with pytest.raises(ValueError, match="not found"):
        cache.incr("hits")
    assert "hits" not in cache
    cache.set("hits", 100)
    with ThreadPoolExecutor(4) as pool:
        seen = list(pool.map(lambda _: cache.incr("hits"), range(20)))
    assert sorted(seen) == list(range(101, 121))
    assert (cache.decr("hits", 120), cache.get("hits"), cache.add("hits", 7)) == (0, 0, False)
    cache.set("hits", 5)
    assert cache.incr("hits") == 6
    assert cache.delete("hits") is True
    with pytest.raises(ValueError, match="not found"):
        cache.incr("hits")


def test_incr_is_one_addition(cluster: Cluster, client: Client, wire: Wire) -> None:
    cache = cache_in(cluster)
    cache.set("hits", 0)
    cache.incr("hits")
    wire.methods.clear()
    assert [cache.incr("hits"), asyncio.run(cache.aincr("hits")), asyncio.run(cache.adecr("hits", 3))] == [2, 3, 0]
    assert wire.methods == ["PATCH"] * 3
    assert client.read(cache.make_key("hits")).type == "counter"


def test_incr_adds_what_no_counter_holds(cache: Any) -> None:
    start: Any
    for start, delta in [(1.5, 1), (Decimal(2), 1), (1, 0.5), (2**63 - 1, 1), (2**70, 1), (1, -(2**70)), (True, 1)]:
        cache.set("number", start)
        assert repr(cache.incr("number", delta)) == repr(cache.get("number")) == repr(start + delta)
    cache.set("text", "milk")
    with pytest.raises(TypeError):
        cache.incr("text")


def test_old_and_new_clients_share_a_cache(cluster: Cluster, old_package: Callable[[str], Any]) -> None:
    new = cache_in(cluster)
    old = old_package("django").Cache(cluster.endpoints, {"KEY_PREFIX": new.key_prefix})
    old.set_many({"page": ["old"], "hits": 1})
    assert (new.get("page"), new.incr("hits")) == (["old"], 2)
    new.set_many({"page": ["new"], "hits": 7})
    assert (old.get("page"), old.incr("hits"), new.get("hits")) == (["new"], 8, 8)


def digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


@pytest.mark.parametrize(
    "function",
    [
        None,
        lambda key, prefix, version: f"cache/{prefix}/v{version}/{key}",
        lambda key, prefix, version: f"{version}.{prefix}.{digest(key)}",
        lambda key, prefix, version: f"{key}@{version}@{prefix}",
    ],
)
def test_clear_deletes_only_the_keys_of_its_cache(cluster: Cluster, client: Client, function: Any) -> None:
    shop, sessions = (cache_in(cluster, KEY_PREFIX=name, KEY_FUNCTION=function) for name in ("shop", "shop:sessions"))
    for cache in (shop, sessions):
        cache.set("a", 1)
        cache.set("b:\N{EURO SIGN}", 2, version=12)
    client.put("shop:no cache", 3)
    shop.clear()
    assert (shop.get("a"), shop.get("b:\N{EURO SIGN}", version=12)) == (None, None)
    assert (sessions.get("a"), sessions.get("b:\N{EURO SIGN}", version=12), client.get("shop:no cache")) == (1, 2, 3)


def test_clear_spares_a_configured_cache_whose_keys_could_be_its_own(cluster: Cluster) -> None:
    def function(key: str, prefix: str, _: int) -> str:
        return f"{prefix}:{key}"

    names = {"default": "bare", "sessions": "bare:sessions"}
    both = {alias: backend(cluster, KEY_PREFIX=name, KEY_FUNCTION=function) for alias, name in names.items()}
    with override_settings(CACHES=both):
        caches["default"].set("a", 1)
        caches["sessions"].set("a", 2)
        caches["default"].clear()
        assert (caches["default"].get("a"), caches["sessions"].get("a")) == (None, 2)


def test_clear_refuses_if_any_key_could_be_its_own(cluster: Cluster, client: Client) -> None:
    client.put("bystander", 1)
    with pytest.raises(ImproperlyConfigured, match="KEY_FUNCTION"):
        cache_in(cluster, KEY_FUNCTION=lambda *parts: digest(str(parts))).clear()
    assert client.get("bystander") == 1


@pytest.mark.parametrize("separator", [", ", " ; "])
def test_a_location_may_have_spaces(cluster: Cluster, separator: str) -> None:
    cache = Cache(separator.join(cluster.endpoints), {})
    assert cache.get("absent") is None
    assert {node.url for node in cache._client._nodes._nodes} == set(cluster.endpoints)


def test_standard_options_are_accepted(cluster: Cluster) -> None:
    cache = cache_in(cluster, OPTIONS={"MAX_ENTRIES": 1000, "CULL_FREQUENCY": 4, "deadline": 5})
    assert cache.get_or_set("a", 1) == 1
    with pytest.raises(TypeError, match="dedline"):
        cache_in(cluster, OPTIONS={"dedline": 5})


def test_an_option_treats_an_outage_as_a_miss(caplog: pytest.LogCaptureFixture) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        location = f"127.0.0.1:{silent.getsockname()[1]}"
        with pytest.raises(Unavailable):
            Cache(location, {"OPTIONS": {"deadline": 0.05}}).get("a")
        cache = Cache(location, {"OPTIONS": {"deadline": 0.05, "IGNORE_EXCEPTIONS": True}})
        assert (cache.get_many("abc"), cache.set_many({"a": 1, "b": 2})) == ({}, ["a", "b"])
        cache.delete_many("abc")
        assert asyncio.run(cache.aget_many("abc")) == {}
        assert caplog.text.count("cache unavailable") == 4  # each call waits for one deadline
        assert (cache.get("a", "default"), cache.get_or_set("a", 1)) == ("default", 1)
        assert [cache.add("a", 1), cache.touch("a"), cache.delete("a"), "a" in cache] == [False] * 4
        cache.set("a", 1)
        cache.clear()
        with pytest.raises(ValueError, match="not found"):
            cache.incr("a")


@pytest.mark.usefixtures("forgotten_put")
def test_an_incr_that_may_be_applied_is_not_made_again(cluster: Cluster) -> None:
    cache = cache_in(cluster)
    cache.set("sum", 0.5)
    with pytest.raises(Unavailable):
        cache.incr("sum")
    assert cache.get("sum") == 1.5


@pytest.mark.parametrize("number", [1, 0.5])
def test_incr_keeps_the_expiry_whatever_the_local_clock_says(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, number: float
) -> None:
    cache, now = cache_in(cluster), time.time
    cache.set("sum", number, 100)
    before = cache._client.read(cache.make_key("sum")).expires
    monkeypatch.setattr(time, "time", lambda: now() + 3600)
    assert (cache.incr("sum"), cache.get("sum")) == (number + 1, number + 1)
    assert cache._client.read(cache.make_key("sum")).expires == before
