"""Sorted sets, and single entries of sets, maps and sorted sets."""

import asyncio
from math import inf, nan
from typing import Any

import httpx
import pytest
from conftest import Cluster

from quorate import AsyncClient, Client, QuorateError

ODD = ["", "%41", "10", "9", "a b", "a&entry=b#", "a+b", "\uff5e", "\U0001f600"]
"""In the order of their bytes."""


def test_scores_are_changed_and_ranked(client: Client) -> None:
    scores = {"top": inf, "huge": 1e300, "ten": 10, "nine": 9, "tiny": -1e-7, "bottom": -inf}
    assert client.ranking("scores") == []
    assert client.change_scores("scores", set=scores) == scores
    assert client.ranking("scores") == list(scores.items())
    assert client.change_scores("scores", add={"ten": -10.5}, remove=["bottom"]) == {"ten": -0.5}
    assert client.ranking("scores", lowest_first=True)[0] == ("ten", -0.5)
    assert client.get("scores")["top"] == "inf"
    with pytest.raises(QuorateError, match="overflow, not_applied"):
        client.change_scores("scores", add={"top": -inf})
    assert client.change_scores("scores", remove=iter(scores)) == client.get_scores("scores", "top") == {}
    assert client.count_entries("scores") == 0


@pytest.mark.parametrize("score", [nan, "1", True, None])
def test_an_invalid_score_names_its_member(client: Client, score: Any) -> None:
    with pytest.raises((TypeError, ValueError), match="the score of 'ada'"):
        client.change_scores("invalid", add={"ada": score})


def test_any_string_names_an_entry(cluster: Cluster) -> None:
    async def main() -> None:
        async with AsyncClient(cluster.endpoints) as client:
            for name in ODD:
                assert await client.insert("odd/set", name, minimal=True) == {name}
                assert await client.change_fields("odd/map", set={name: "inf"}, minimal=True) == {name: "inf"}
                assert await client.change_scores("odd/scores", set={name: inf}) == {name: inf}
                assert await client.get_members("odd/set", "absent", name) == {name}
                assert await client.get_fields("odd/map", name) == {name: "inf"}
                assert await client.get_scores("odd/scores", name) == {name: inf}
            assert [name for name, _ in await client.ranking("odd/scores")] == ODD[::-1]
            assert (await client.get_fields("odd/map"), await client.count_entries("odd/map")) == ({}, len(ODD))
            assert await client.get_members("odd/set", "9", "long" * 50_000) == {"9"}

    asyncio.run(main())


def test_other_entries_are_not_transferred(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    client.change_scores("part", set={"unrelated": 1})
    send = httpx.HTTPTransport.handle_request

    def handle(transport: httpx.HTTPTransport, request: httpx.Request) -> httpx.Response:
        answer = send(transport, request)
        assert b"unrelated" not in answer.read()
        return answer

    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", handle)
    assert client.change_scores("part", add={"a": 1}) == client.get_scores("part", "a") == {"a": 1}
    assert client.count_entries("part") == 2


def test_entries_are_read_only_from_their_type(client: Client) -> None:
    client.put("typed/plain", {"a": 1})
    for call in (client.get_members, client.get_fields, client.get_scores, client.ranking, client.count_entries):
        with pytest.raises(QuorateError, match=r"holds a plain value.*wrong_type"):
            call("typed/plain")
    client.change_scores("typed/both", set={"a": 2})
    client.put("typed/both", {"a": 1}, clock="none")
    assert client.get_scores("typed/both", "a") == {"a": 2}


def test_a_list_is_read_and_not_updated(client: Client, cluster: Cluster) -> None:
    line = {"key": "jobs", "type": "list", "value": [["b", "a", "b"]]}
    assert httpx.post(f"{cluster.endpoints[0]}/v1/?import=replace", json=line).json()["created"] == 1
    assert (client.get("jobs"), client.read("jobs").type) == (["b", "a", "b"], "list")
    with pytest.raises(QuorateError, match=r"holds a list.*use a Redis client"):
        client.update("jobs", lambda _: [])
