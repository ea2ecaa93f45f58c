"""Runs the programs of an application, with the settings that the manual gives."""

import contextlib
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import httpx

from servers import HOST, ROOT, free_port, running, wait_until

# Gitea and PostgreSQL refuse to run as root.
UNPRIVILEGED: dict[str, Any] = {"user": "nobody", "group": "nogroup", "extra_groups": []} if os.geteuid() == 0 else {}
PATIENCE_SECONDS = 300


def manual(application: str, language: str) -> str:
    """Return the block of code in this language from the application's section of the manual."""
    section = (ROOT / "docs/applications.md").read_text().split(f"\n## {application}\n")[1].split("\n## ")[0]
    (block,) = re.findall(f"```{language}\n(.*?)```", section, re.DOTALL)
    return str(block)


def settings(application: str, language: str, port: int) -> str:
    return manual(application, language).replace("6380", str(port))


def variables(application: str, port: int) -> dict[str, str]:
    lines = settings(application, "dotenv", port).splitlines()
    return {name: value.strip("'") for name, value in (line.split("=", 1) for line in lines)}


class Programs:
    """The programs of one test, which end with it. Their logs stay in `directory`."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path) -> None:
        self.stack = stack
        self.directory = directory
        self.servers: dict[str, subprocess.Popen[bytes]] = {}
        # Only its owner can enter a directory of pytest.
        self.home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        if UNPRIVILEGED:
            shutil.chown(self.home, UNPRIVILEGED["user"])
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(self.home), "LANG": "C.UTF-8"}
        print(f"The logs are in {directory}.")

    def options(self, name: str) -> dict[str, Any]:
        log = self.stack.enter_context((self.directory / f"{name}.log").open("ab"))
        return {"env": self.environment, "cwd": self.home, "stdout": log, "stderr": log}

    def run(self, command: str, **options: Any) -> None:
        subprocess.run(command.split(), check=True, timeout=PATIENCE_SECONDS, **self.options("commands") | options)

    def start(self, name: str, command: str, *ports: int, **options: Any) -> None:
        server = running(command.split(), list(ports), **self.options(name) | options)
        self.servers[name] = self.stack.enter_context(server)

    def start_postgres(self) -> int:
        """Start PostgreSQL, whose user and database are `postgres`, and return its port."""
        port = free_port()
        self.run("initdb --no-sync --auth trust --username postgres postgres", **UNPRIVILEGED)
        self.start("postgres", f"postgres -D postgres -F -h {HOST} -p {port} -k {self.home}", port, **UNPRIVILEGED)
        is_ready = ["pg_isready", "--quiet", "--host", HOST, "--port", str(port), "--username", "postgres"]
        self.wait_until(lambda: subprocess.call(is_ready) == 0, "PostgreSQL is ready")
        return port

    def client(self, port: int, **options: Any) -> httpx.Client:
        # A server could close an idle connection just when the client uses it again.
        options |= {"limits": httpx.Limits(max_keepalive_connections=0), "timeout": PATIENCE_SECONDS}
        return self.stack.enter_context(httpx.Client(base_url=f"http://{HOST}:{port}", trust_env=False, **options))

    def wait_until(self, condition: Callable[[], object], what: str) -> None:
        """Wait for a condition, and fail as soon as a server has ended."""

        def holds() -> object:
            assert [name for name, server in self.servers.items() if server.poll() is not None] == []
            return condition()

        wait_until(holds, what, PATIENCE_SECONDS, pause=0.2)
