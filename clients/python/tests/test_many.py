"""Calls for many keys."""

import asyncio
import json
import pickle
from collections.abc import Callable, Iterator
from typing import Any

import httpx
import pytest
from conftest import Cluster, Wire

from quorate import AsyncClient, BatchError, Blob, Client, Conflict, ExactNumber, Key, Unavailable

VALUES: dict[Key, Any] = {
    "many/null": None,
    "many/ä %41 ?": {"exact": ExactNumber("0.1234567890123456789012"), "large": 2**70},
    b"many/\xff": Blob(b"\x00\xff", "image/png"),
    "many/no type": Blob(b"{}"),
}


@pytest.fixture
def patient(client: Client) -> Client:
    return client.with_options(deadline=120)


def test_values_are_the_same_as_with_single_calls(cluster: Cluster) -> None:
    with Client(cluster.endpoints, deadline=60) as client:
        written = client.put_many(VALUES, ttl=599.5)
        records = client.read_many([*VALUES, "many/absent"])
        assert list(records) == [*VALUES, "many/absent"]
        for key, record in records.items():
            single = client.read(key)
            assert (record.values, record.etag, record.expires) == (single.values, single.etag, single.expires)
        assert all(records[key].expires[0] and records[key].etag == written[key].etag for key in VALUES)
        values = client.get_many(records)
        assert (values, values[b"many/\xff"].content_type) == (VALUES, "image/png")
        assert client.delete_many(records) == {**dict.fromkeys(VALUES, True), "many/absent": False}
        assert client.get_many(VALUES) == client.put_many({}) == {}


def test_pairs_are_written_like_a_mapping(client: Client) -> None:
    client.put_many(zip(["pair/a", "pair/b", "pair/a"], [1, 2, 3], strict=True))
    assert client.get_many(["pair/a", "pair/b"]) == {"pair/a": 3, "pair/b": 2}
    wrong: Any = ["ab"]
    with pytest.raises(TypeError, match="pairs of a key and a value"):
        client.put_many(wrong)


def test_json_that_looks_like_bytes_stays_json(client: Client) -> None:
    value = {"type": "text/plain", "base64": "aGk="}
    client.put_many({"like/value": value, "like/text": Blob(json.dumps(value).encode(), "application/json")})
    assert client.get_many(["like/value", "like/text"]) == {"like/value": value, "like/text": value}


def test_the_async_client_has_the_calls(cluster: Cluster) -> None:
    async def work() -> list[object]:
        async with AsyncClient(cluster.endpoints) as client:
            await client.put_many({"later/a": 1, "later/b": 2})
            return [await client.delete_many(["later/a"]), await client.get_many(["later/a", b"later/b", "later/b"])]

    assert asyncio.run(work()) == [{"later/a": True}, {b"later/b": 2, "later/b": 2}]


def test_requests_and_answers_are_split_at_the_limits(patient: Client, wire: Wire) -> None:
    assert len(patient.read_many(f"split/{number}" for number in range(1001))) == 1001
    assert 2 <= len(wire.methods) < 20
    large = dict.fromkeys(["split/a", "split/b"], b"x" * 2**20)
    patient.put_many(large)
    assert patient.get_many(large) == large
    patient.delete_many(large)


def test_a_key_fails_alone(client: Client) -> None:
    with pytest.raises(BatchError, match=r"1 of 2 keys failed.*key_too_long, not_applied.*call is unknown") as failed:
        client.put_many({"k" * 2000: 1, "alone/a": 1})
    error = pickle.loads(pickle.dumps(failed.value))
    assert (error.outcome, error.errors["k" * 2000].outcome, list(error.results)) == (
        "unknown",
        "not_applied",
        ["alone/a"],
    )
    clock = client.read("alone/b").clock
    for value in (1, 2):
        client.put("alone/b", value, clock=clock)
    with pytest.raises(BatchError) as failed:
        client.get_many(["alone/a", "alone/b"])
    assert (failed.value.results, type(failed.value.errors["alone/b"])) == ({"alone/a": 1}, Conflict)
    assert client.get_many(["alone/a", "alone/b"], merge=max) == {"alone/a": 1, "alone/b": 2}
    with pytest.raises(TypeError, match="list of keys"):
        client.delete_many("alone/a")


DONE = {"status": 200, "clock": "c"}
Script = Callable[..., list[list[str]]]


def failure(status: int, code: str, outcome: str = "not_applied") -> dict[str, Any]:
    return {"status": status, "message": code, "code": code, "outcome": outcome}


@pytest.fixture
def script(monkeypatch: pytest.MonkeyPatch) -> Iterator[Script]:
    """Answers requests in turn with results, a refusal or an exception. Returns the keys of each request."""
    names = set()

    def start(*answers: Any) -> list[list[str]]:
        sent: list[list[str]] = []

        def handle(_: object, request: httpx.Request) -> httpx.Response:
            names.add(request.headers["idempotency-key"])
            sent.append([item["key"] for item in json.loads(request.content)["writes"]])
            answer = answers[min(len(sent), len(answers)) - 1]
            if isinstance(answer, Exception):
                raise answer
            if isinstance(answer, dict):
                return httpx.Response(answer["status"], json=answer)
            return httpx.Response(200, content=json.dumps({"results": answer}, separators=(",", ":")))

        monkeypatch.setattr(httpx.HTTPTransport, "handle_request", handle)
        return sent

    yield start
    assert len(names) == 1


def outcomes(client: Client, keys: Any) -> dict[Key, str]:
    with pytest.raises(BatchError) as failed:
        client.put_many(dict.fromkeys(keys, 1))
    return {key: error.outcome for key, error in failed.value.errors.items()}


def test_only_keys_without_a_result_are_sent_again(script: Script) -> None:
    late, full = failure(504, "deadline_exceeded", "unknown"), failure(507, "storage_full")
    sent = script([DONE, late, failure(503, "overloaded"), failure(413, "answer_too_large")], [full, full], [DONE])
    assert outcomes(Client(), "abcd") == {"b": "unknown", "c": "not_applied"}
    assert sent == [["a", "b", "c", "d"], ["b", "c"], ["d"]]


def test_a_write_that_may_be_done_stays_unknown_after_a_refusal(script: Script) -> None:
    sent = script(httpx.ReadError("reset"), failure(405, "method_not_allowed"))
    assert outcomes(Client(), "ab") == {"a": "unknown", "b": "unknown"}
    assert len(sent) == 2


def test_an_outage_ends_the_call_before_the_next_part(script: Script) -> None:
    sent = script(httpx.ReadError("reset"))
    with pytest.raises(BatchError) as failed:
        Client(deadline=1).put_many(dict.fromkeys(map(str, range(1001)), 1))
    first, last = failed.value.errors["0"], failed.value.errors["1000"]
    assert (type(last), first.outcome, last.outcome) == (Unavailable, "unknown", "not_applied")
    assert {len(keys) for keys in sent} == {1000}
