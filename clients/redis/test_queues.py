"""Job queues would run jobs twice on Quorate, so they must fail at their start. With Redis they start."""

import re
import subprocess
import sys

from servers import HERE, HOST


def test_celery(server: str, ports: list[int]) -> None:
    celery = [sys.executable, "-m", "celery", "--broker", f"redis://{HOST}:{ports[0]}"]
    command = ["timeout", "60", *celery, "worker", "--pool", "solo", "--loglevel", "info"]
    log = ""
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as worker:
        assert worker.stdout
        for line in worker.stdout:
            log += line
            if line.endswith(" ready.\n"):
                worker.terminate()
    if server == "redis":
        assert " ready.\n" in log, log
    else:
        assert " ready.\n" not in log, log
        assert worker.returncode == 1, log
        # redis-py removes the prefix ERR.
        assert re.search("ResponseError: .*(unknown command|this script declares several keys)", log), log


def test_bullmq(server: str, ports: list[int]) -> None:
    command = ["node", str(HERE / "node/queue.js"), f"redis://{HOST}:{ports[0]}"]
    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    if server == "redis":
        assert (result.returncode, result.stdout) == (0, "welcome\n"), result.stderr
    else:
        assert (result.returncode, result.stdout) == (1, ""), result.stderr
        assert re.search("ERR (unknown command|this script declares several keys)", result.stderr), result.stderr
