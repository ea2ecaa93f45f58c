"""Writes that wait for another site."""

import asyncio
from collections.abc import Iterator

import pytest
from conftest import Cluster

from quorate import AsyncClient, Client, QuorateError


@pytest.fixture
def sites(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    sites = Cluster(tmp_path_factory.mktemp("sites"), "--sites", "2", "--nodes", "1", "--share", "s/")
    yield sites
    sites.stop()


def test_a_write_returns_only_when_the_other_site_has_it(sites: Cluster) -> None:
    async def write_during_the_cut() -> None:
        async with AsyncClient(sites.endpoints[0], deadline=6) as client:
            eu = client.with_options(sites=2)
            writes = [eu.add("s/n"), eu.create("s/new", 1), eu.delete("s/a"), eu.delete_many(["s/b"])]
            for error in await asyncio.gather(*writes, return_exceptions=True):
                assert isinstance(error, QuorateError)
                assert (error.status, error.code, error.outcome) == (504, "deadline_exceeded", "unknown")

    with Client(sites.endpoints[0], sites=2, deadline=60) as eu, Client(sites.endpoints[1]) as us:
        assert eu.update("s/a", lambda _: 1) == us.get("s/a") == 1
        assert eu.add("s/n") == us.get("s/n") == 1
        eu.put_many({"s/b": 2})
        assert us.get("s/b") == 2
        for client, key in ((eu, "local"), (eu.with_options(sites=3), "s/a"), (eu.with_options(sites=0), "s/a")):
            with pytest.raises(QuorateError, match="parameter_invalid, not_applied"):
                client.put(key, 3)
        eu.with_options(sites=1).put("local", 3)

        sites.control("cut", "us")
        asyncio.run(write_during_the_cut())
        assert eu.get_many(eu.keys("s/")) == {"s/n": 2, "s/new": 1}
