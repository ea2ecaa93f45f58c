"""Unchanged queue programs keep their jobs through restarts, kills, pauses and cut links (P22).

The variable JOBS sets the least number of jobs of the slow tests. pytest shows the counts with -s.
"""

import contextlib
import dataclasses
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from queue_load import IDLE_SECONDS, JobLoad, Program
from servers import (
    HERE,
    HOST,
    REDIS_OFFSET,
    cluster,
    dev,
    fault,
    free_port,
    haproxy,
    leader,
    process_id,
    redis_command,
    redis_server,
    run,
    running,
)

JOBS = int(os.environ.get("JOBS", "5000"))
CACHE = Path(os.environ["CACHE"])
# A pause or a cut outlasts the 15 s after which a popped element returns.
OUTAGE_SECONDS = 17
RESTART_SECONDS = 3


def python(words: str) -> list[str]:
    return [sys.executable, "-m", *words.split()]


def both_roles(*command: object) -> tuple[list[str], list[str]]:
    return [*map(str, command), "produce"], [*map(str, command), "work"]


PROGRAMS = {
    "celery": Program(
        python("workers.with_celery"),
        python("celery --app workers.with_celery worker --concurrency 2"),
        unfinished=["celery", "unacked"],
    ),
    "bullmq": Program(
        *both_roles("node", "node/bullmq.js"),
        unfinished=[f"bull:squares:{state}" for state in ("wait", "active", "delayed")],
    ),
    "sidekiq": Program(
        ["ruby", "workers/with_sidekiq.rb"],
        ["sidekiq", "--require", "./workers/with_sidekiq.rb", "--concurrency", "4"],
        unfinished=["queue:default", "schedule", "retry"],
        has_results=False,
        pops_delayed_jobs=True,
    ),
    "rq": Program(
        python("workers.with_rq"),
        python("rq.cli worker --with-scheduler --maintenance-interval 10 --worker-ttl 30"),
        unfinished=["rq:queue:default", "rq:queue:default:intermediate", "rq:wip:default", "rq:scheduled:default"],
        reconnects=False,
    ),
    "laravel": Program(
        *both_roles(CACHE / "redis-php/php", "php/laravel_queue.php"),
        unfinished=["queues:default", "queues:default:delayed", "queues:default:reserved"],
        has_results=False,
        reconnects=False,
    ),
    "dramatiq": Program(
        python("workers.with_dramatiq"),
        python("dramatiq workers.with_dramatiq --processes 1 --threads 4"),
        unfinished=["dramatiq:default*.msgs"],
        strands_jobs=True,
    ),
    "messenger": Program(
        *both_roles(CACHE / "redis-php/php", "php/messenger.php"),
        unfinished=["messages", "messages__queue"],
        has_results=False,
        reconnects=False,
        pops_delayed_jobs=True,
    ),
    "asynq": Program(
        *both_roles(CACHE / "asynq"),
        unfinished=[f"asynq:{{default}}:{state}" for state in ("pending", "active", "scheduled", "retry")],
    ),
}


@pytest.fixture(params=PROGRAMS)
def program(request: pytest.FixtureRequest) -> Program:
    if request.param in {"laravel", "messenger"}:
        subprocess.run([HERE / "php/install.sh", CACHE / "redis-php"], check=True, timeout=600)
    if request.param == "asynq":
        run(["go", "build", "-buildvcs=false", "-o", str(CACHE / "asynq"), "./asynq"], "go", [])
    return PROGRAMS[request.param]


@contextlib.contextmanager
def under_load(program: Program, jobs: int, directory: Path) -> Iterator[tuple[JobLoad, list[int]]]:
    """Run three nodes. The two workers and the producer each have an HAProxy, which prefer n1, n2 and n3."""
    with cluster(directory, "--relay", "--", "--drain-delay", "0") as ports, contextlib.ExitStack() as stack:
        orders = [ports[first:] + ports[:first] for first in range(3)]
        balancers = [stack.enter_context(haproxy(it, directory)) for it in orders]
        load = JobLoad(program, balancers, directory / "jobs")
        with load.running(jobs):
            yield load, ports
        print(load)
    assert not program.reconnects or not any(worker.exits for worker in load.workers), load


def stop(port: int, load: JobLoad) -> None:
    health = [os.environ["QUORATE"], "health", "--client", f"{HOST}:{port - REDIS_OFFSET}"]
    subprocess.run([*health, "--safe-to-stop", "--wait"], check=True, timeout=120)
    pid = process_id(port)
    os.kill(pid, signal.SIGTERM)
    load.supervise(lambda: not Path(f"/proc/{pid}").exists(), "the node has stopped")


def suffer(program: Program, jobs: int, faults: list[tuple[str, int]], directory: Path) -> None:
    with under_load(program, jobs, directory) as (load, ports):
        for done, (kind, node) in enumerate(faults, 1):
            load.wait_for_runs(max(jobs * done // (len(faults) + 1), len(load.runs()) + 20))
            with fault(kind, node, directory, ports):
                # A producer without a timeout adds nothing while its node is paused.
                if kind != "pause":
                    load.wait_for_runs(len(load.runs()) + 20)
                load.go_on_for(0 if kind == "kill" else OUTAGE_SECONDS)
        with redis.Redis(HOST, ports[2]) as store:
            load.finish(store, may_lose=len(faults) * program.pops_delayed_jobs)


@pytest.mark.parametrize("program", ["celery", "bullmq"], indirect=True)
def test_a_kill_loses_no_job(program: Program, tmp_path: Path) -> None:
    suffer(program, 500, [("kill", 0)], tmp_path)


@pytest.mark.full
def test_redis_runs_each_job_once(program: Program, tmp_path: Path) -> None:
    with redis_server(tmp_path) as ports, redis.Redis(HOST, ports[0]) as store:
        load = JobLoad(program, ports, tmp_path / "jobs")
        with load.running(100):
            load.finish(store)
    assert load.doubled() == []


@pytest.mark.full
@pytest.mark.parametrize(
    "program", [name for name, it in PROGRAMS.items() if it.strands_jobs or not it.reconnects], indirect=True
)
def test_restarts_of_redis_show_the_weakness_that_the_other_tests_allow(program: Program, tmp_path: Path) -> None:
    """Whether a worker exits depends on the command that meets the restart, so Redis restarts many times."""
    port = free_port()
    command = [*redis_command(tmp_path, port), "--appendonly", "yes", "--appendfsync", "always"]
    load = JobLoad(dataclasses.replace(program, most_waiting=1000), [port] * 3, tmp_path / "jobs")
    with load.running(1000):
        for _ in range(3 if program.strands_jobs else 20):
            with running(command, [port]):
                load.wait_for_runs(len(load.runs()) + 20)
                exits = sum(worker.exits for worker in load.workers)
            load.go_on_for(RESTART_SECONDS)
            if has_exited := sum(worker.exits for worker in load.workers) > exits:
                break
        assert has_exited != program.reconnects, load
        if program.strands_jobs:
            with running(command, [port]):
                load.is_enough.set()
                load.supervise(load.feeder.done, "all jobs are added")
                load.go_on_for(2 * IDLE_SECONDS)
                assert load.missing(), load
    print(load)


def restart_each_node(load: JobLoad, ports: list[int], jobs: int, directory: Path) -> None:
    for node, port in enumerate(ports):
        load.wait_for_runs(max(jobs * (node + 1) // 4, len(load.runs()) + 20))
        stop(port, load)
        dev(directory, "start", f"n{node + 1}")
    load.is_enough.set()
    # An element that a node has failed to remove would return within this time.
    load.go_on_for(OUTAGE_SECONDS)
    with redis.Redis(HOST, ports[2]) as store:
        load.finish(store)
    assert load.doubled() == [], load


@pytest.mark.full
def test_a_rolling_restart_neither_loses_nor_doubles_a_job(program: Program, tmp_path: Path) -> None:
    with under_load(program, JOBS, tmp_path) as (load, ports):
        restart_each_node(load, ports, JOBS, tmp_path)


@pytest.mark.full
def test_kills_a_pause_and_a_cut_lose_no_job(program: Program, tmp_path: Path) -> None:
    suffer(program, JOBS, [("kill", 0), ("kill", 1), ("kill", 2), ("pause", 0), ("cut", 1)], tmp_path)


@pytest.mark.full
def test_sidekiq_runs_the_jobs_that_are_added_or_retried_during_a_kill(tmp_path: Path) -> None:
    """sidekiq/sidekiq#2999. The killed node is the producer's, so P22 allows no loss."""
    suffer(dataclasses.replace(PROGRAMS["sidekiq"], pops_delayed_jobs=False), 500, [("kill", 2)], tmp_path)


@pytest.mark.full
@pytest.mark.parametrize("program", ["sidekiq", "bullmq"], indirect=True)
def test_a_rolling_restart_in_sentinel_mode_sends_no_error(
    program: Program, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """sidekiq/sidekiq#4940 and taskforcesh/bullmq#648."""
    # The nodes name another master within the drain delay.
    with cluster(tmp_path, "--", "--drain-delay", "2", "--sentinel-name", "mymaster") as ports:
        monkeypatch.setenv("SENTINEL_PORTS", " ".join(map(str, ports)))
        load = JobLoad(program, ports, tmp_path / "jobs")
        with load.running(500):
            restart_each_node(load, ports, 500, tmp_path)
    for worker in load.workers:
        assert worker.exits == 0
        assert re.findall(".*(?:ReplyError|CommandError).*", worker.log.read_text()) == []


@pytest.mark.full
def test_celery_consumes_again_after_two_kills_within_seconds(tmp_path: Path) -> None:
    """celery/celery#8030 and #10096. The first worker loses its node twice."""
    suffer(PROGRAMS["celery"], 60, [("kill", 0), ("kill", 1)], tmp_path)


@pytest.mark.full
def test_fifty_workers_of_rq_lose_none_of_few_jobs_when_the_leader_is_killed(tmp_path: Path) -> None:
    """rq/rq#580 and #2061. The clients use the two other nodes."""
    pool = dataclasses.replace(PROGRAMS["rq"], worker=python("rq.cli worker-pool --num-workers 25"), most_waiting=3)
    with cluster(tmp_path) as ports:
        leading = leader(ports)
        others = [port for port in ports if port != ports[leading]]
        load = JobLoad(pool, others * 2, tmp_path / "jobs")
        with load.running(90), redis.Redis(HOST, others[0]) as store:
            load.supervise(lambda: store.scard("rq:workers") == 50, "all workers have started")
            load.wait_for_runs(len(load.runs()) + 20)
            with fault("kill", leading, tmp_path, ports):
                load.wait_for_runs(len(load.runs()) + 20)
            load.finish(store)
            assert store.zcard("rq:failed:default") == 0
    assert load.doubled() == [], load
