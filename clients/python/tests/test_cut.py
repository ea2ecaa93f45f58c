"""Sessions and the cache while the network between two nodes is cut."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from conftest import wait_until
from test_flask import Site, key_of, log_out, setting

from quorate import Client, Unavailable
from quorate.django import Cache

SCRIPT = """
    import { createInterface } from "node:readline";
    import { startCluster } from "./cluster.js";
    const cluster = await startCluster(process.env.QUORATE);
    console.log(cluster.west, cluster.east);
    for await (const line of createInterface(process.stdin)) console.log(cluster.cut(line === "cut"));
    process.exit();
"""


class Network:
    """The two nodes of the example, each with a copy of every key."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        assert process.stdin
        assert process.stdout
        self._commands, self._answers = process.stdin, process.stdout
        self.urls = self._answers.readline().split()

    def _tell(self, command: str) -> None:
        print(command, file=self._commands, flush=True)
        self._answers.readline()

    @contextmanager
    def cut(self) -> Iterator[None]:
        self._tell("cut")
        yield
        self._tell("join")


@pytest.fixture
def network() -> Iterator[Network]:
    line, example = ["node", "--input-type=module", "--eval", SCRIPT], Path(__file__).parents[2] / "example"
    env = {**os.environ, "QUORATE": str(Path(os.environ["QUORATE"]).resolve())}
    with subprocess.Popen(line, cwd=example, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as node:
        yield Network(node)


def test_what_both_sides_did_is_merged(network: Network) -> None:
    with Client(network.urls[0]) as one, Client(network.urls[1]) as other:
        wait_until(lambda: one.add("ready", ttl=100) and other.add("ready", ttl=100))
        west, east = Site(one), Site(other)
        west_cache, east_cache = (Cache(url, {}) for url in network.urls)
        both = one.with_options(strict=True, quorum=2)
        ended, changed = west.login(), west.login()
        west_cache.set_many({"counter": 10, "number": 10, "page": "text"})
        west_cache.incr("counter")
        keys = [key_of(ended), key_of(changed), *map(west_cache.make_key, ["counter", "number", "page"])]
        wait_until(lambda: all(both.read(key).values for key in keys))  # a strict read leaves a copy on both

        with network.cut():
            # Until a node has noticed the cut, a change that it passes to the other one has an unknown outcome.
            wait_until(lambda: all(client.add(f"probe/{n}") for client in (one, other) for n in range(20)))
            one.put("mixed", "plain")
            other.insert("mixed", "a")
            west.request(ended, log_out)
            east.request(ended, setting(user="bob"))
            west.request(changed, setting(a=1))
            east.request(changed, setting(b=2))
            assert west_cache.delete("page")
            assert east_cache.touch("page")
            for cache in (west_cache, east_cache):
                assert cache.incr("counter") == 12
            with pytest.raises(Unavailable):  # the first increment replaces a plain value, which needs a majority
                Cache(network.urls[0], {"OPTIONS": {"deadline": 1}}).incr("number")

        wait_until(lambda: [both.read(key) for key in keys])
        assert both.get(key_of(ended))[".user"] == '"bob"'
        for site, cache in ((west, west_cache), (east, east_cache)):
            assert (site.fields(ended), site.fields(changed)) == ({}, {"user": "ada", "a": 1, "b": 2})
            assert cache.get_many(["counter", "number", "page"]) == {"counter": 13, "number": 10}
        assert west_cache.incr("number") == 11
        assert (both.insert("mixed", "b"), both.read("mixed").type) == ({"a", "b"}, None)
