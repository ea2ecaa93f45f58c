"""The examples of the README do what their comments say."""

import contextlib
import io
import re
from pathlib import Path

import pytest
from conftest import Cluster

README = (Path(__file__).parent.parent / "README.md").read_text()


def test_examples(cluster: Cluster, secure: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(secure.directory / "secure")
    cluster.make_strong("lock/")
    code = "\n".join(re.findall(r"```python\n(.*?)```", README, re.DOTALL))
    for port, plain, with_tls in zip((8080, 8090, 8100), cluster.endpoints, secure.endpoints, strict=True):
        code = code.replace(f"https://127.0.0.1:{port}", with_tls)
        code = code.replace(f"127.0.0.1:{port}", plain.removeprefix("http://"))
    expected = re.findall(r"print\(.*\)  # (.*)", code)
    assert len(expected) == README.count("print(") > 0
    with contextlib.redirect_stdout(io.StringIO()) as output:
        exec(compile(code, "README.md", "exec"), {"__name__": "readme"})
    assert output.getvalue().splitlines() == expected
