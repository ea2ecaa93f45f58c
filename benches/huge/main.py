"""The large runs of huge keys, for `make bench-huge`. The arguments name some of them. Fails if one misses a target."""

import shutil
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from faults import faults
from moves import moves
from nodes import DIVISOR, GIB, WORK, missed, processes, say
from rebuilds import rebuild
from rules import rules, upgrade
from shards import shard, uuids
from sizes import churn, largest, speed

RUNS = {it.__name__: it for it in (speed, churn, largest, faults, moves, shard, uuids, rebuild, rules, upgrade)}
# The runs of one step keep one core busy each, and take each of their ratios from alternating rounds.
STEPS = [("faults",), ("speed", "churn"), ("largest", "moves"), ("shard",), ("uuids",), ("rebuild",)]
STEPS += [("rules",), ("upgrade",)]
DISK = 25 * GIB // DIVISOR


def run(name: str) -> None:
    """Runs one of them on this thread."""
    threading.current_thread().name, began = name, time.monotonic()
    say(str(RUNS[name].__doc__))
    RUNS[name]()
    say(f"this run took {time.monotonic() - began:.0f} s")


def main() -> None:
    """Leaves the logs of the nodes in the directory of the work."""
    if not set(sys.argv[1:]) <= set(RUNS):
        sys.exit(f"the runs are: {' '.join(RUNS)}")
    WORK.mkdir(parents=True, exist_ok=True)
    if any(it.is_dir() for it in WORK.iterdir()):
        sys.exit(f"{WORK} has the nodes of an earlier run: delete it")
    if shutil.disk_usage(WORK).free < DISK:
        sys.exit(f"the runs need {DISK // GIB} GiB of free disk in {WORK}: free them, or set WORK to another directory")
    source = Path(__file__).parent.parent / "slow_disk.c"
    subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", WORK / "slow_disk.so", source], check=True)
    try:
        for names in STEPS:
            with ThreadPoolExecutor() as pool:
                list(pool.map(run, [it for it in names if it in (sys.argv[1:] or RUNS)]))
    finally:
        for process in processes:
            process.kill()
    sys.exit(f"missed: {'; '.join(missed)}" if missed else 0)


main()
