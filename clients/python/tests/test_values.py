"""A value comes back as it was written, or the write is refused."""

import json
import pickle
from pathlib import Path
from typing import Any

import httpx
import pytest
from conftest import Cluster

from quorate import Blob, Client, Conflict, ExactNumber
from quorate.merges import newest, union

TABLE = json.loads((Path(__file__).parents[2] / "stored-values.json").read_bytes())


def store(cluster: Cluster, key: str, text: str) -> None:
    """Write JSON text as it is."""
    url = f"{cluster.endpoints[0]}/v1/{key}?clock=latest"
    body = f'{{"value":{text}}}'
    httpx.put(url, content=body, headers={"content-type": "application/json"}, trust_env=False).raise_for_status()


def read_everywhere(client: Client, key: str) -> list[Any]:
    """The value as a read, a list and a refusal show it."""
    with pytest.raises(Conflict) as refused:
        client.create(key, 1)
    return [*client.read(key).values, *next(client.records(key)).values, *refused.value.record.values]


@pytest.mark.parametrize("row", TABLE, ids=lambda row: row["case"])
def test_a_stored_value_is_bytes_or_json_as_the_table_says(
    cluster: Cluster, client: Client, row: dict[str, str]
) -> None:
    store(cluster, "table", row["stored"])
    as_json = json.loads(row["stored"])
    for value in read_everywhere(client, "table"):
        if "type" in row:
            assert (value.content_type, value.hex()) == (row["type"], row["hex"])
        else:
            assert value == as_json
    client.put("table", as_json)
    assert read_everywhere(client, "table") == [as_json] * 3


def test_an_update_leaves_the_numbers_that_it_does_not_touch(cluster: Cluster, client: Client) -> None:
    numbers = "[9007199254740993,0.1234567890123456789012,1e400,1e-400,1.10]"
    store(cluster, "numbers", f'{{"at":1,"value":{numbers}}}')
    assert client.update("numbers", lambda old: [*old, old[4] * 2], newest)[5] == 2.2
    stored = httpx.get(f"{cluster.endpoints[0]}/kv/numbers", trust_env=False).text
    assert stored.endswith(f'"value":{numbers[:-1]},2.2]}}')


def test_bytes_keep_their_content_type(client: Client) -> None:
    client.put("page", b"<p>", content_type="text/html")
    client.update("page", lambda page: page + b"Hello")
    client.put("copy", pickle.loads(pickle.dumps(client.get("page"))))
    copy = client.get("copy")
    assert (copy, copy.content_type) == (b"<p>Hello", "text/html")


def test_a_content_type_is_kept_or_refused_at_once(client: Client) -> None:
    client.put("typed", b"a", content_type=" text/plain\n")
    with pytest.raises(ValueError, match="not a content type"):
        client.put("typed", b"b", content_type="text/\nplain")
    with pytest.raises(TypeError, match="only bytes"):
        client.put("typed", "<p>", content_type="text/html")
    value = client.get("typed")
    assert (value, value.content_type) == (b"a", "text/plain")


@pytest.mark.parametrize("pair", [(True, 1), (Blob(b"1", "a/b"), Blob(b"1", "c/d"))])
def test_values_that_only_python_calls_equal_are_a_conflict(client: Client, pair: tuple[Any, Any]) -> None:
    clock = client.put("alike", "start").clock
    for value in pair:
        client.put("alike", value, clock=clock)
    with pytest.raises(Conflict):
        client.get("alike")


def test_a_value_that_would_come_back_as_another_is_refused(client: Client) -> None:
    with pytest.raises(TypeError, match="must be strings, got 7"):
        client.put("refused", [{7: "a"}])
    with pytest.raises(TypeError, match=r"strings or numbers, got \(1, 2\)"):
        client.update("refused", lambda points: points | {(1, 2)}, union)
    with pytest.raises(ValueError, match="not a JSON number"):
        client.put("refused", ExactNumber("inf"))
    assert client.read("refused").values == []
