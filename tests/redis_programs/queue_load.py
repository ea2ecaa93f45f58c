"""Runs numbered jobs through a queue program, with a producer and two workers.

Each process gets the variables REDIS_URL, JOBS_DIRECTORY and WORKER_NAME, and is started again if it exits.
The producer answers the line `add NUMBER DELAY_SECONDS` with the job's id, and `result ID` with the job's result.
A job fails if it can remove the file `fail-NUMBER` from the directory. Otherwise it appends its number to the file
`runs` there, and returns its square. A job that the program itself has put back also appends it to `restored`.
"""

import contextlib
import os
import signal
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from servers import HERE, HOST

# The producer adds its jobs in bursts, within about this time if the workers keep up.
FEED_SECONDS = 15
BURST = 10
LONGEST_PAUSE_SECONDS = 0.3
# The time for which no job may finish. Asynq needs two minutes to recover a job.
PATIENCE_SECONDS = 180
# The time in which the workers finish the jobs that wait.
IDLE_SECONDS = 15


@dataclass(frozen=True)
class Program:
    producer: list[str]
    worker: list[str]
    # The patterns of the keys that hold unfinished jobs.
    unfinished: list[str]
    has_results: bool = True
    # Whether a worker outlives a restart of Redis.
    reconnects: bool = True
    # Whether it moves a delayed job with a final pop and a separate push, between which P22 allows a loss.
    pops_delayed_jobs: bool = False
    # Whether a worker forgets some jobs when its connection breaks, which then return only after that worker has ended.
    strands_jobs: bool = False
    # The producer pauses while so many jobs have not run.
    most_waiting: int = 100


def is_delayed(number: int) -> bool:
    return number % 10 == 3


def fails_once(number: int) -> bool:
    return number % 10 == 7


class Supervised:
    """A process and its children. Its log is in the directory of the jobs."""

    def __init__(self, name: str, command: list[str], port: int, directory: Path) -> None:
        self.command, self.log, self.exits = command, directory / f"{name}.log", 0
        self.is_producer = name == "producer"
        url = f"redis://{HOST}:{port}"
        self.variables = {"REDIS_URL": url, "RQ_REDIS_URL": url, "JOBS_DIRECTORY": str(directory), "WORKER_NAME": name}
        self.process = self.start()

    def start(self) -> subprocess.Popen[str]:
        with self.log.open("a") as log:
            return subprocess.Popen(
                self.command,
                cwd=HERE,
                env=os.environ | self.variables,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE if self.is_producer else log,
                stderr=log,
                text=True,
                process_group=0,
            )

    def kill(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def revive(self) -> None:
        if self.process.poll() is not None:
            self.kill()
            self.exits += 1
            self.process = self.start()

    def ask(self, line: str) -> str:
        """Return the answer, or nothing if the process has exited."""
        self.revive()
        assert self.process.stdin
        assert self.process.stdout
        with contextlib.suppress(BrokenPipeError):
            os.write(self.process.stdin.fileno(), f"{line}\n".encode())
        answer: str = self.process.stdout.readline()
        if not answer:
            self.process.wait()
        return answer.strip()


class JobLoad:
    """The workers use the first two ports, and the producer uses the third."""

    def __init__(self, program: Program, ports: list[int], directory: Path) -> None:
        self.program, self.directory = program, directory
        directory.mkdir()
        (directory / "runs").touch()
        (directory / "restored").touch()
        self.workers = [Supervised(f"worker{n + 1}", program.worker, ports[n], directory) for n in range(2)]
        self.producer = Supervised("producer", program.producer, ports[2], directory)
        self.ids: list[str] = []
        self.feeder: Future[None] = Future()
        self.is_enough, self.is_stopped = threading.Event(), threading.Event()

    @contextlib.contextmanager
    def running(self, jobs: int) -> Iterator[None]:
        """Add this many jobs, and more until `finish` is called."""
        with ThreadPoolExecutor(1) as pool:
            self.feeder = pool.submit(self.feed, jobs)
            try:
                yield
            finally:
                self.is_stopped.set()
                for process in [self.producer, *self.workers]:
                    process.kill()
        # The feeder may have started the producer again.
        self.producer.kill()

    def feed(self, jobs: int) -> None:
        while len(self.ids) < jobs or not self.is_enough.is_set():
            if self.is_stopped.wait(min(FEED_SECONDS * BURST / jobs, LONGEST_PAUSE_SECONDS)):
                return
            for _ in range(min(BURST, self.program.most_waiting - len(self.missing()))):
                self.add(len(self.ids))

    def add(self, number: int) -> None:
        if fails_once(number):
            (self.directory / f"fail-{number}").touch()
        while not self.is_stopped.is_set():
            if job := self.producer.ask(f"add {number} {int(is_delayed(number))}"):
                self.ids.append(job)
                return
            self.is_stopped.wait(0.1)

    def noted(self, name: str) -> Counter[int]:
        return Counter(map(int, (self.directory / name).read_text().split("\n")[:-1]))

    def runs(self) -> Counter[int]:
        return self.noted("runs")

    def missing(self) -> set[int]:
        return set(range(len(self.ids))) - self.runs().keys()

    def doubled(self) -> list[int]:
        """Leave out the runs of jobs that their program has put back, since it could not acknowledge them."""
        return sorted(number for number, count in (self.runs() - self.noted("restored")).items() if count > 1)

    def supervise(self, until: Callable[[], object], what: str) -> None:
        finished, deadline = -1, 0.0
        while not until():
            if self.feeder.done():
                self.feeder.result()
            if finished < (now := len(self.runs())):
                finished, deadline = now, time.monotonic() + PATIENCE_SECONDS
            assert time.monotonic() < deadline, f"timed out waiting until {what}: {self}"
            for worker in self.workers:
                worker.revive()
            time.sleep(0.1)

    def wait_for_runs(self, count: int) -> None:
        self.supervise(lambda: len(self.runs()) >= count, f"{count} jobs have run")

    def go_on_for(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        self.supervise(lambda: time.monotonic() > end, f"{seconds} s have passed")

    def finish(self, store: Any, may_lose: int = 0) -> None:
        """Wait until all jobs have run, apart from this many that were delayed or retried, and check their results."""

        def have_run() -> bool:
            missing = self.missing()
            return len(missing) <= may_lose and all(is_delayed(it) or fails_once(it) for it in missing)

        def has_work(stream: bytes) -> bool:
            # An entry that was acknowledged stays if the worker's connection broke before it could delete it.
            [group] = store.xinfo_groups(stream)
            return bool(group["pending"] or store.xrange(stream, b"(" + group["last-delivered-id"], count=1))

        def unfinished() -> list[bytes]:
            keys = [key for pattern in self.program.unfinished for key in store.keys(pattern)]
            return [key for key in keys if store.type(key) != b"stream" or has_work(key)]

        self.is_enough.set()
        self.supervise(self.feeder.done, "all jobs are added")
        self.feeder.result()
        if self.program.strands_jobs:
            self.go_on_for(IDLE_SECONDS)
            for worker in self.workers:
                worker.kill()
                worker.process = worker.start()
        self.supervise(have_run, "all jobs have run")
        self.supervise(lambda: not unfinished(), "the queue is empty")
        if self.program.has_results:
            results = {number: self.producer.ask(f"result {job}") for number, job in enumerate(self.ids)}
            assert {number: it for number, it in results.items() if it != str(number * number)} == {}, self

    def __repr__(self) -> str:
        exits = [it.exits for it in [*self.workers, self.producer]]
        jobs = f"{len(self.ids)} jobs, missing {sorted(self.missing())}, doubled {self.doubled()}"
        return f"{jobs}, exits of the workers and the producer {exits}, logs in {self.directory}"
