"""redis-py and ioredis in Sentinel mode, and a plain client behind nginx, outlive the node that they use."""

import sys
from pathlib import Path

import pytest

from failover import sentinels
from servers import HERE, HOST, free_port, running

PYTHON = [sys.executable, "failover_client.py"]
CLIENTS = {"redis-py": PYTHON, "ioredis": ["node", "node/failover.js"]}
ROOT = HERE.parent.parent
TOOLS = ROOT / "target/tools/bin"


@pytest.fixture(autouse=True)
def only_in_the_full_tier(request: pytest.FixtureRequest) -> None:
    if request.config.getoption("--without-redis"):
        pytest.skip("make test-full")


@pytest.mark.parametrize("secure", [False, True])
def test_sentinel_mode(tmp_path: Path, *, secure: bool) -> None:
    with sentinels(tmp_path, secure=secure) as nodes:
        nodes.survive(["kill", "pause" if secure else "cut"], CLIENTS)


def test_nginx(tmp_path: Path) -> None:
    assert (TOOLS / "nginx-stream").exists(), "this test needs nginx: run `make tools`"
    with sentinels(tmp_path, secure=False) as nodes:
        port, file = free_port(), tmp_path / "nginx.conf"
        text = (ROOT / "packaging/nginx-redis.conf").read_text().replace(":6380", f":{port}")
        for number, node in enumerate(nodes.ports, 1):
            text = text.replace(f"node{number}:6379", f"{HOST}:{node}")
        file.write_text(f"load_module {TOOLS}/nginx-stream; daemon off; pid nginx.pid; events {{}}\n{text}")
        with running([str(TOOLS / "nginx-1.22"), "-p", str(tmp_path), "-c", str(file), "-e", "stderr"], [port]):
            nodes.survive(["kill", "cut", "pause"], {"nginx": [*PYTHON, str(port)]})
