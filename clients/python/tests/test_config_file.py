"""The example that keeps a file current."""

import os
import re
import shlex
import shutil
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from conftest import Cluster, wait_until

from quorate import Client

EXAMPLE = Path(__file__).parents[2] / "config-file"
WHOLE = re.compile(r"server \{\n +listen \d+;\n.*Host \$host;\n.*http://10\.0\.0\.7:3000;\n +\}\n\}\n", re.DOTALL)


def test_the_file_follows_its_keys_while_each_node_is_killed(tmp_path: Path) -> None:
    folder = Path(shutil.copytree(EXAMPLE, tmp_path / "example"))
    (commands,) = re.findall(r"```sh\n(.*?)```", (folder / "README.md").read_text(), re.DOTALL)
    *puts, render = map(shlex.split, commands.splitlines())
    output, log, done = folder / "site.conf", tmp_path / "render.log", threading.Event()
    cluster = Cluster(tmp_path)
    client = Client(cluster.endpoints, deadline=60)
    endpoints = ["--endpoints", ",".join(url.removeprefix("http://") for url in cluster.endpoints)]

    def quorate(*arguments: str) -> None:
        subprocess.run([os.environ["QUORATE"], *arguments], check=True, timeout=120)

    def read_all_the_time() -> None:
        while not done.wait(0.005):
            assert WHOLE.fullmatch(output.read_text())

    def follows(port: int) -> None:
        client.put("site/port", port)
        wait_until(lambda: f"listen {port};" in output.read_text())

    with log.open("w") as file, ThreadPoolExecutor(1) as pool:
        program = subprocess.Popen([sys.executable, *render[1:], *endpoints], cwd=folder, stdout=file, stderr=file)
        try:
            wait_until(lambda: "'site/port' has no value" in log.read_text())
            assert not output.exists()
            for put in puts:
                quorate(*put[1:], *endpoints)
            wait_until(lambda: "listen 80;" in log.read_text())  # from the reload command
            assert output.stat().st_mode & 0o777 == 0o600
            output.chmod(0o640)
            reader = pool.submit(read_all_the_time)
            for number in (1, 2, 3):
                quorate("dev", "kill", f"n{number}", "--dir", str(tmp_path))
                follows(1000 + number)
                quorate("dev", "start", f"n{number}", "--dir", str(tmp_path))
                follows(2000 + number)
            done.set()
            reader.result()
            assert output.stat().st_mode & 0o777 == 0o640
        finally:
            done.set()
            program.kill()
            program.wait()
            cluster.stop()
