"""The programs that `make test-full` leaves out: go-redis, Spring Session with Lettuce, and PHP's sessions."""

import contextlib
import urllib.request
from collections.abc import Callable
from pathlib import Path

import pytest
import redis

from failover import sentinels
from servers import HERE, HOST, free_port, run, running


def test_go_redis(ports: list[int]) -> None:
    run(["go", "test", "-count=1"], "go", ports)


@pytest.mark.parametrize("secure", [False, True])
def test_go_redis_in_sentinel_mode(tmp_path: Path, *, secure: bool) -> None:
    program = str(tmp_path / "client")
    run(["go", "build", "-buildvcs=false", "-o", program, "./failover"], "go", [])
    with sentinels(tmp_path, secure=secure) as nodes:
        nodes.survive(["kill", "pause" if secure else "cut"], {"go-redis": [program]})


@pytest.mark.parametrize("secure", [False, True])
def test_lettuce_in_sentinel_mode(tmp_path: Path, *, secure: bool) -> None:
    jars = tmp_path / "classpath"
    run(["mvn", "--quiet", "--batch-mode", "dependency:build-classpath", f"-Dmdep.outputFile={jars}"], "spring", [])
    command = ["java", "-XX:TieredStopAtLevel=1", "-cp", jars.read_text(), "spring/Failover.java"]
    with sentinels(tmp_path, secure=secure) as nodes:
        nodes.survive(["kill"] if secure else ["kill", "cut"], {"Lettuce": command})


def test_spring_session(ports: list[int]) -> None:
    def command(web: int, store: int) -> list[str]:
        listen = [f"--server.address={HOST}", f"--server.port={web}"]
        jar = str(HERE / "spring/target/shop-1.jar")
        return [
            "java",
            "-XX:TieredStopAtLevel=1",
            "-jar",
            jar,
            *listen,
            f"--spring.data.redis.url=redis://{HOST}:{store}",
        ]

    run(["mvn", "--quiet", "--batch-mode", "package"], "spring", ports)
    shares_sessions(command, ports)


def test_php_sessions(ports: list[int]) -> None:
    def command(web: int, store: int) -> list[str]:
        settings = ["-d", "session.save_handler=redis", "-d", f"session.save_path=tcp://{HOST}:{store}"]
        return ["php", *settings, "-S", f"{HOST}:{web}", str(HERE / "shop.php")]

    shares_sessions(command, ports)


def shares_sessions(command: Callable[[int, int], list[str]], ports: list[int]) -> None:
    """Run a web application at each of two nodes, and visit them in turn."""
    browser = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor())
    web = [free_port(), free_port()]

    def visit(application: int, path: str) -> bytes:
        return bytes(browser.open(f"http://{HOST}:{web[application]}{path}", timeout=60).read())

    with contextlib.ExitStack() as stack, redis.Redis(HOST, ports[2]) as store:
        for port, node in zip(web, ports, strict=False):
            stack.enter_context(running(command(port, node), [port]))
        assert [visit(0, "/visit"), visit(1, "/visit"), visit(0, "/show")] == [b"1", b"2", b"2"]
        [anonymous] = store.scan_iter()
        assert [visit(1, "/login"), visit(0, "/visit")] == [b"2", b"3"]
        [user] = store.scan_iter()
        assert user != anonymous
        assert store.ttl(user) > 1000
        visit(1, "/logout")
        assert store.keys() == []
        assert visit(0, "/show") == b"0"
