"""Which keys belong to a cache of Django. Its key function can be any function, so it is tried with samples."""

import re
import string
from collections.abc import Callable
from itertools import takewhile

_ANY_VERSION = 918_273_645
"""A version that is recognised in a key, to stand for all numbers."""


class KeySpace:
    """The keys that begin and end as all those do that `make_key(key, version)` makes."""

    def __init__(self, make_key: Callable[[str, object], str], version: object) -> None:
        shapes = [
            _fixed_ends([make_key(key, each) for key in string.ascii_letters]) for each in (version, _ANY_VERSION)
        ]
        self.prefix = common_prefix([shapes[0][0], shapes[1][0].partition(str(_ANY_VERSION))[0]])
        """All keys begin with it."""
        self.fixed = min(len("".join(shape).replace(str(_ANY_VERSION), "")) for shape in shapes)
        """How many characters all keys have in common, whatever their version."""
        pattern = "|".join(f"{re.escape(head)}.*{re.escape(tail)}" for head, tail in shapes)
        self._pattern = re.compile(pattern.replace(str(_ANY_VERSION), r"-?[0-9]+"), re.DOTALL)

    def __contains__(self, key: str) -> bool:
        return self._pattern.fullmatch(key) is not None


def _fixed_ends(keys: list[str]) -> tuple[str, str]:
    """The text with which all keys begin, and that with which all end."""
    return common_prefix(keys), common_prefix([key[::-1] for key in keys])[::-1]


def common_prefix(texts: list[str]) -> str:
    """The text with which all texts begin."""
    return "".join(same[0] for same in takewhile(lambda letters: len(set(letters)) == 1, zip(*texts, strict=False)))
