"""Each test runs twice: with Redis, which shows that it expects what Redis does, and with three nodes."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from programs import Programs


@pytest.fixture(params=["redis", "quorate"])
def server(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def programs(tmp_path: Path) -> Iterator[Programs]:
    with contextlib.ExitStack() as stack:
        yield Programs(stack, tmp_path)
