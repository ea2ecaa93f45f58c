"""Random values go in by every way and come out by every way: routes, commands, and both clients.

The environment variable SEED chooses other values.
"""

import base64
import json
import os
import random
import subprocess
from collections.abc import Callable, Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

import httpx
import pytest
from conftest import Cluster

from quorate import Blob, Client, Conflict, ExactNumber
from quorate._key_space import common_prefix

SEED = int(os.environ.get("SEED", "1"))
TYPESCRIPT = Path(__file__).parents[2] / "typescript"
JSON = "application/json"

NUMBERS = ["0", "-7", "2.5", "1e-7", "9007199254740993", "-18446744073709551617", "0.1234567890123456789012", "1e400"]
WORDS = ["", "milk", "a/b", "1/2 lb butter", "aGk=", "ä€\U0001f431", '"\\\n\0\u2028', "9007199254740993", "__proto__"]
MEDIA_TYPES = [
    "application/octet-stream",
    "application/jsonl",
    "application/json-seq",
    "application/ld+json",
    "application/json; charset=utf-16",
    'multipart/mixed; boundary="AbC d"',
]


class Value(NamedTuple):
    """A value as `/kv/` takes it."""

    media: str
    body: bytes

    def stored(self) -> str:
        """As `/v1/` takes it."""
        if self.media == JSON and of_stored(self.body.decode()) == self:
            return self.body.decode()
        return json.dumps({"type": self.media, "base64": base64.b64encode(self.body).decode()})

    def meaning(self) -> object:
        """What a client must keep. It may spell JSON in another way."""
        if self.media != JSON:
            return self
        return json.loads(self.body, parse_int=number, parse_float=number)


def number(text: str) -> tuple[Decimal]:
    """Equal to the same number in any spelling, and not to `True`."""
    return (Decimal(text),)


def of_stored(text: str) -> Value:
    """The value that `/v1/` shows so. The generated objects with a slash in their `type` are valid."""
    value = json.loads(text)
    if isinstance(value, dict) and value.keys() == {"type", "base64"} and "/" in value["type"]:
        return Value(value["type"], base64.b64decode(value["base64"]))
    return Value(JSON, text.encode())


def json_text(rng: random.Random, depth: int) -> str:
    word = json.dumps(rng.choice(WORDS), ensure_ascii=rng.random() < 0.5)
    if depth == 0:
        return rng.choice([word, rng.choice(NUMBERS), repr(rng.random()), rng.choice(["null", "true", "false"])])
    parts = [json_text(rng, rng.randrange(depth)) for _ in range(rng.randrange(5))]
    if rng.random() < 0.5:
        return f"[{', '.join(parts)}]"
    return (
        "{"
        + ",".join(f"{json.dumps(name)} :{part}" for name, part in zip(rng.sample(WORDS, 4), parts, strict=False))
        + "}"
    )


def generated(rng: random.Random) -> list[Value]:
    texts = [
        '["1/2 lb butter","milk"]',
        '{"type":"greeting","base64":"aGk="}',
        '{"type":"text/plain","base64":"aGk="}',
        '{"type":"application/json","base64":"MQ=="}',
        f"[{','.join(NUMBERS)}]",
        *(json_text(rng, depth % 4) for depth in range(12)),
    ]
    blobs = [Value(media, rng.choice([b"[1]", rng.randbytes(rng.randrange(40))])) for media in MEDIA_TYPES]
    return [Value(JSON, text.encode()) for text in texts] + blobs


Values = dict[str, Value]


class Ways:
    """The ways into a cluster and out of it. Each takes or returns the values of many keys."""

    def __init__(self, cluster: Cluster, client: Client, http: httpx.Client) -> None:
        self.endpoint, self.client, self.http = cluster.endpoints[0], client, http

    def command(self, *words: str, given: str = "") -> str:
        line = [os.environ["QUORATE"], *words, "--endpoints", self.endpoint]
        return subprocess.run(line, input=given.encode(), stdout=subprocess.PIPE, check=True).stdout.decode()

    def typescript(self, call: str, given: object) -> Values:
        assert (TYPESCRIPT / "dist").is_dir(), f"Run `npm ci && npm run build` in {TYPESCRIPT}"
        line = ["node", str(TYPESCRIPT / "test/round-trip.mjs"), self.endpoint, call]
        found = subprocess.run(line, input=json.dumps(given).encode(), stdout=subprocess.PIPE, check=True).stdout
        return {key: Value(media, bytes.fromhex(body)) for key, (media, body) in json.loads(found).items()}

    def in_v1(self, values: Values) -> None:
        for key, value in values.items():
            body = f'{{"value":{value.stored()}}}'
            self.http.post(f"/v1/{quote(key, safe='')}", content=body, headers={"content-type": JSON})

    def in_kv(self, values: Values) -> None:
        for key, value in values.items():
            self.http.put(f"/kv/{key}", content=value.body, headers={"content-type": value.media})

    def in_import_route(self, values: Values) -> None:
        headers = {"content-type": "application/x-ndjson; charset=utf-8"}
        assert self.http.post("/v1/?import=merge", content=lines(values), headers=headers).json()["failed"] == []

    def in_import_command(self, values: Values) -> None:
        self.command("import", "-", given=lines(values))

    def in_put_command(self, values: Values) -> None:
        for key, value in values.items():
            self.command("put", key, "-", given=value.stored())

    def in_python(self, values: Values) -> None:
        for key, (media, body) in values.items():
            self.client.put(key, json.loads(body, parse_float=ExactNumber) if media == JSON else Blob(body, media))

    def in_typescript(self, values: Values) -> None:
        def tagged(value: Value) -> object:
            if value.media != JSON:
                return {"$type": value.media, "$hex": value.body.hex()}
            return json.loads(value.body, parse_int=lambda n: {"$number": n}, parse_float=lambda n: {"$number": n})

        self.typescript("put", {key: tagged(value) for key, value in values.items()})

    def out_v1(self, keys: list[str]) -> Values:
        return {key: value_in(self.http.get(f"/v1/{quote(key, safe='')}").text) for key in keys}

    def out_kv(self, keys: list[str]) -> Values:
        answers = {key: self.http.get(f"/kv/{key}") for key in keys}
        return {key: Value(answer.headers["content-type"], answer.content) for key, answer in answers.items()}

    def out_list(self, keys: list[str]) -> Values:
        page = self.http.get("/v1/", params={"prefix": common_prefix(keys), "values": "true"}).text
        return {key: value_in(page[page.index(f'{{"key":"{key}",') :]) for key in keys}

    def out_export(self, keys: list[str]) -> Values:
        exported = self.command("export", common_prefix(keys)).split("\n")[:-1]
        return {json.loads(line)["key"]: value_in(line) for line in exported}

    def out_export_and_import(self, keys: list[str]) -> Values:
        exported = self.command("export", common_prefix(keys))
        self.command("import", "-", given=exported.replace('{"key":"', '{"key":"copy/'))
        return dict(zip(keys, self.out_kv([f"copy/{key}" for key in keys]).values(), strict=True))

    def out_get_command(self, keys: list[str]) -> Values:
        return {key: of_stored(self.command("get", key).removesuffix("\n")) for key in keys}

    def out_python_get(self, keys: list[str]) -> Values:
        return {key: of_python(self.client.get(key)) for key in keys}

    def out_python_records(self, keys: list[str]) -> Values:
        return {str(one.key): of_python(*one.values) for one in self.client.records(common_prefix(keys))}

    def out_python_conflict(self, keys: list[str]) -> Values:
        found = {}
        for key in keys:
            with pytest.raises(Conflict) as refused:
                self.client.create(key, 1)
            found[key] = of_python(*refused.value.record.values)
        return found

    def out_python_copy(self, keys: list[str]) -> Values:
        for key in keys:
            self.client.put(f"python/{key}", self.client.get(key))
        return dict(zip(keys, self.out_kv([f"python/{key}" for key in keys]).values(), strict=True))

    def out_typescript_get(self, keys: list[str]) -> Values:
        return self.typescript("get", keys)

    def out_typescript_records(self, keys: list[str]) -> Values:
        return self.typescript("records", common_prefix(keys))

    def out_typescript_copy(self, keys: list[str]) -> Values:
        self.typescript("copy", keys)
        return dict(zip(keys, self.out_kv([f"typescript/{key}" for key in keys]).values(), strict=True))


def lines(values: Values) -> str:
    return "".join(f'{{"key":"{key}","value":[{value.stored()}]}}\n' for key, value in values.items())


def value_in(record: str) -> Value:
    """The only value of the record with which the text begins, in its own spelling."""
    start = record.index('"value":[') + len('"value":[')
    _, end = json.JSONDecoder().raw_decode(record, start)
    assert record[end] == "]"
    return of_stored(record[start:end])


def of_python(value: Any) -> Value:
    def text(part: Any) -> str:
        if isinstance(part, dict):
            return "{" + ",".join(f"{json.dumps(name)}:{text(field)}" for name, field in part.items()) + "}"
        if isinstance(part, list):
            return f"[{','.join(map(text, part))}]"
        return part.text if isinstance(part, ExactNumber) else json.dumps(part)

    return Value(value.content_type, bytes(value)) if isinstance(value, Blob) else Value(JSON, text(value).encode())


WAYS_IN = [name for name in vars(Ways) if name.startswith("in_")]
WAYS_OUT = [name for name in vars(Ways) if name.startswith("out_")]


@pytest.fixture(scope="module")
def ways(cluster: Cluster, client: Client) -> Iterator[Ways]:
    hooks: dict[str, list[Callable[..., Any]]] = {"response": [httpx.Response.raise_for_status]}
    with httpx.Client(base_url=cluster.endpoints[0], event_hooks=hooks, trust_env=False, timeout=30) as http:
        yield Ways(cluster, client, http)


@pytest.fixture(scope="module")
def written(ways: Ways) -> Values:
    """Each way in gets values of its own."""
    everything = {}
    for way in WAYS_IN:
        values = {f"trip/{way}/{n}": value for n, value in enumerate(generated(random.Random(f"{SEED} {way}")))}
        getattr(ways, way)(values)
        everything.update(values)
    return everything


@pytest.mark.parametrize("way_out", WAYS_OUT)
def test_a_value_comes_back_as_it_was_written(ways: Ways, written: Values, way_out: str) -> None:
    found = getattr(ways, way_out)(list(written))
    assert found.keys() == written.keys()
    for key, value in written.items():
        if any(client in key + way_out for client in ("python", "typescript")):
            assert found[key].meaning() == value.meaning(), f"{key}, SEED={SEED}"
        else:
            assert found[key] == value, f"{key}, SEED={SEED}"
