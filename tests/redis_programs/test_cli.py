"""redis-cli."""

import subprocess

from servers import HOST


def cli(port: int, *words: str, stdin: bytes = b"") -> str:
    command = ["redis-cli", "-h", HOST, "-p", str(port), *words]
    return subprocess.run(command, input=stdin, stdout=subprocess.PIPE, check=True, timeout=60).stdout.decode().strip()


def test_commands_at_each_node(ports: list[int]) -> None:
    assert [cli(port, "incr", "visits") for port in ports] == ["1", "2", "3"]
    assert cli(ports[0], stdin=b'hset user name "Ada L"\nhget user name\n') == "1\nAda L"
    assert cli(ports[1], "-3", "--json", "hgetall", "user") == '{"name":"Ada L"}'


def test_pipe_and_scan(ports: list[int]) -> None:
    keys = [f"key:{n}" for n in range(1000)]
    inline = "".join(f"SET {key} value\r\n" for key in keys[:500])
    arrays = "".join(f"*2\r\n$4\r\nINCR\r\n${len(key)}\r\n{key}\r\n" for key in keys[500:])
    assert cli(ports[0], "--pipe", stdin=(inline + arrays).encode()).endswith("errors: 0, replies: 1000")
    assert sorted(cli(ports[1], "--scan").split()) == sorted(keys)
    assert sorted(cli(ports[2], "--scan", "--pattern", "key:99?").split()) == keys[990:]
    assert cli(ports[2], "dbsize") == "1000"
