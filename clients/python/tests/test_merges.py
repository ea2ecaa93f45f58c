"""Whatever the order in which clients merge, and however often, they get the same value."""

import random
from collections.abc import Callable
from typing import Any

import pytest

from quorate.merges import Merge, counter, fields, newest, union

Change = Callable[[random.Random, Any], Any]


def add_or_remove(rng: random.Random, value: set[Any]) -> set[Any]:
    return value ^ {rng.choice(["milk", "tea", 1, 2.5])}


def count(rng: random.Random, value: int) -> int:
    return value + rng.randint(-3, 9)


def replace(rng: random.Random, value: Any) -> Any:
    return rng.choice([rng.randint(0, 2), "text", {"a": [1]}, [None], False])


def set_a_field(rng: random.Random, value: dict[str, Any]) -> dict[str, Any]:
    change: dict[str, Change] = {"tags": add_or_remove, "hits": count, "name": replace, "city": replace}
    name = rng.choice(list(change))
    return {**value, name: change[name](rng, value.get(name))}


profile = fields(tags=union, hits=counter)
KINDS: dict[str, tuple[Merge[Any], Change]] = {
    "union": (union, add_or_remove),
    "counter": (counter, count),
    "newest": (newest, replace),
    "fields": (profile, set_a_field),
}


def history(rng: random.Random, merge: Merge[Any], change: Change) -> list[Any]:
    """Stored values of clients that update one key, each from a value that any of them has stored."""
    stored = [None]
    for _ in range(12):
        old = rng.choice(stored)
        if rng.random() < 0.3 and None not in (other := [old, rng.choice(stored)]):
            old = merge.join_all(other)
        stored.append(merge.dump(old, change(rng, merge.load(old))))
    return stored[1:]


@pytest.mark.parametrize("kind", KINDS)
def test_laws(kind: str) -> None:
    merge, change = KINDS[kind]
    rng = random.Random(kind)
    for _ in range(300):
        a, b, c = rng.sample(history(rng, merge, change), 3)
        join = merge.join
        assert join(a, b) == join(b, a)
        assert join(a, join(b, c)) == join(join(a, b), c)
        assert join(a, join(a, b)) == join(a, b)
        assert merge.load(join(a, a)) == merge.load(a)


def test_a_counter_counts_each_addition_once() -> None:
    """Clients add to copies that are behind, and copies are merged at random."""
    rng = random.Random(1)
    for _ in range(100):
        copies: list[Any] = [None, None, None]
        total = 0
        for _ in range(30):
            at, amount = rng.randrange(3), rng.randint(-2, 5)
            copies[at] = counter.dump(copies[at], counter.load(copies[at]) + amount)
            total += amount
            if rng.random() < 0.3:
                other = rng.randrange(3)
                copies[at] = counter.join_all([copy for copy in (copies[at], copies[other]) if copy])
        assert counter.load(counter.join_all([copy for copy in copies if copy])) == total


def test_a_counter_reuses_its_entries() -> None:
    stored: Any = None
    for number in range(1, 100):
        stored = counter.dump(stored, number)
    assert len(stored) == 1


def test_the_newest_value_stays_even_if_the_clock_went_back(monkeypatch: pytest.MonkeyPatch) -> None:
    first = newest.dump(None, "first")
    monkeypatch.setattr("time.time_ns", lambda: 0)
    second = newest.dump(first, "second")
    assert newest.load(newest.join(first, second)) == "second"


def test_fields_that_two_clients_change_both_stay() -> None:
    start = profile.dump(None, {"tags": {"new"}, "hits": 1, "name": "Ada", "city": "Bath"})
    left = profile.dump(start, {**profile.load(start), "name": "Ada L.", "tags": {"new", "vip"}})
    right = profile.dump(start, {**profile.load(start), "city": "Ely", "hits": 5})
    merged = profile.load(profile.join(left, right))
    assert merged == {"tags": {"new", "vip"}, "hits": 5, "name": "Ada L.", "city": "Ely"}
