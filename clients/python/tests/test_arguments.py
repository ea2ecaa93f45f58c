"""Calls that the type annotations refuse, from programs that do not check them."""

from collections.abc import Callable
from typing import Any

import pytest
from conftest import Wire

from quorate import Client
from quorate.merges import fields, union

WRONG: dict[str, Callable[[Any], object]] = {
    "put with a ttl by position": lambda client: client.put("untyped", 1, 60),
    "insert with a ttl by position": lambda client: client.insert("untyped", "a", 60),
    "update with a ttl by position": lambda client: client.update("untyped", lambda _: 1, 60),
    "an unknown option": lambda client: client.put("untyped", 1, expires=60),
    "a merge as the default": lambda client: client.get("untyped", union),
    "a default as the merge": lambda client: client.get_many(["untyped"], 0),
    "a name as the merge": lambda _: fields(tags="union"),  # type: ignore[arg-type]
    "a timeout as the etag": lambda client: client.wait("untyped", 30),
    "a list as a member": lambda client: client.get_members("untyped", ["a", "b"]),
    "a string as the members": lambda client: client.change_scores("untyped", remove="ab"),
    "bytes as the members": lambda client: client.change_fields("untyped", remove=b"ab"),
    "a string as the keys": lambda client: client.read_many("ab"),
    "a list as a key": lambda client: client.delete(["a", "b"]),
    "a number as a prefix": lambda client: list(client.keys(42)),
    "a pair with a ttl": lambda client: client.put_many([("untyped", 1, 60)]),
}


@pytest.mark.parametrize("name", WRONG)
def test_a_misplaced_argument_is_refused_before_any_write(client: Client, wire: Wire, name: str) -> None:
    with pytest.raises(TypeError):
        WRONG[name](client)
    assert set(wire.methods) <= {"GET", "POST"}
