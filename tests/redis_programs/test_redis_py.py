"""redis-py, which asks for RESP3 unless it is told otherwise."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import redis
import redis.asyncio

from servers import HOST, cluster


@pytest.fixture(params=[{}, {"protocol": 2}], ids=["default", "RESP2"])
def at(request: pytest.FixtureRequest, ports: list[int]) -> list[Any]:
    """A client of each node."""
    return [redis.Redis(HOST, port, client_name="shop", **request.param) for port in ports]


def test_the_default_is_resp3(ports: list[int]) -> None:
    client: Any = redis.Redis(HOST, ports[0])
    hello = client.connection_pool.get_connection().handshake_metadata
    assert hello[b"proto"] == 3
    assert client.info()["role"] == "master"


def test_values_are_read_at_other_nodes(at: list[Any]) -> None:
    every_byte = bytes(range(256))
    assert at[0].set(every_byte, every_byte, ex=100)
    assert at[0].hset("hash", mapping={"name": "Ada", every_byte: 7}) == 2
    assert at[0].sadd("set", "a", every_byte) == 2
    assert at[1].mget(every_byte, "absent", "hash") == [every_byte, None, None]
    assert 90 < at[1].ttl(every_byte) <= 100
    assert at[1].hincrby("hash", every_byte, 3) == 10
    assert at[2].hgetall("hash") == {b"name": b"Ada", every_byte: b"10"}
    assert at[2].smembers("set") == {b"a", every_byte}
    assert sorted(at[2].scan_iter()) == [every_byte, b"hash", b"set"]
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        at[2].incr("set")
    assert at[2].delete(every_byte, "hash", "absent") == 2
    assert at[0].keys() == [b"set"]


def test_concurrent_transactions_all_count(at: list[Any]) -> None:
    def visit(n: int) -> int:
        count, _ = at[n % 3].pipeline().incr("visits").expire("visits", 100, nx=True).execute()
        return int(count)

    with ThreadPoolExecutor(6) as pool:
        assert sorted(pool.map(visit, range(90))) == list(range(1, 91))
    assert [client.get("visits") for client in at] == [b"90"] * 3
    assert 0 < at[0].ttl("visits") <= 100


def test_a_pipeline_is_answered_in_order(at: list[Any]) -> None:
    pipeline = at[0].pipeline(transaction=False)
    for n in range(100):
        pipeline.set(f"key{n % 7}", n).incr(f"key{n % 7}")
    assert pipeline.execute()[1::2] == list(range(1, 101))


def test_asyncio(ports: list[int]) -> None:
    async def count() -> list[int]:
        client: Any = redis.asyncio.from_url(f"redis://{HOST}:{ports[0]}/5")
        async with client:
            return list(await asyncio.gather(*(client.incr("visits") for _ in range(20))))

    assert sorted(asyncio.run(count())) == list(range(1, 21))


def test_a_token_and_tls(tmp_path: Path) -> None:
    with cluster(tmp_path, "--secure") as ports:
        url, authority = f"rediss://localhost:{ports[0]}", str(tmp_path / "secure/ca.pem")
        token = (tmp_path / "secure/client-token").read_text().strip()
        assert redis.from_url(url, password=token, ssl_ca_certs=authority).incr("visits") == 1
        for password in (None, "wrong"):
            with pytest.raises(redis.AuthenticationError):
                redis.from_url(url, password=password, ssl_ca_certs=authority).get("visits")


def test_invalidations_are_redirected_to_a_subscriber_at_another_node(ports: list[int]) -> None:
    """Frappe sets its client-side cache up in this way."""
    monitor: Any = redis.Redis(HOST, ports[0], protocol=2)
    target = monitor.client_id()
    messages = monitor.pubsub()
    messages.subscribe("__redis__:invalidate")
    caching: Any = redis.Redis(HOST, ports[1], protocol=2, single_connection_client=True)
    assert caching.client_tracking_on(clientid=target, noloop=True)
    assert caching.set("own", 1)
    assert caching.mget("own", "price") == [b"1", None]
    assert caching.set("own", 2)
    redis.Redis(HOST, ports[2]).set("price", 7)
    assert [messages.get_message(timeout=10)["data"] for _ in range(2)] == [1, [b"price"]]


def test_a_hyperloglog_counts_the_elements_of_all_nodes(at: list[Any]) -> None:
    for node, client in enumerate(at):
        client.pfadd("visitors", *range(node * 20_000, node * 20_000 + 60_000))
    assert at[0].pfcount("visitors") == 99_565
