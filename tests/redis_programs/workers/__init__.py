"""What the queue programs in Python share. queue_load.py describes their protocol."""

import os
import sys
import time
from collections.abc import Callable
from pathlib import Path

URL = os.environ["REDIS_URL"]
JOBS = Path(os.environ["JOBS_DIRECTORY"])


def square(number: int) -> int:
    time.sleep(0.01)
    failure = JOBS / f"fail-{number}"
    if failure.exists():
        failure.unlink(missing_ok=True)
        message = "planned failure"
        raise RuntimeError(message)
    with (JOBS / "runs").open("a") as runs:
        runs.write(f"{number}\n")
    return number * number


def produce(add: Callable[[int, int], object], result: Callable[[str], object]) -> None:
    for line in sys.stdin:
        verb, *words = line.split()
        print(add(*map(int, words)) if verb == "add" else result(*words), flush=True)
