"""Queue programs with very many jobs, or with large ones."""

import itertools
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest
import redis
import rq
from celery import Celery
from rq.registry import clean_registries

from servers import HERE, HOST, running, wait_until

pytestmark = pytest.mark.full

COMPLETED_JOBS = 115_000
PIPELINE = 5000


@pytest.fixture
def store(ports: list[int]) -> Iterator[Any]:
    with redis.Redis.from_url(f"redis://{HOST}:{ports[0]}", socket_timeout=120) as client:
        yield client
        client.flushdb()


def bullmq(port: int, verb: str, number: int) -> Any:
    command = ["node", str(HERE / "node/backlog.js"), f"redis://{HOST}:{port}", verb, str(number)]
    counts = json.loads(subprocess.check_output(command, timeout=300))
    return {state: count for state, count in counts.items() if count}


@pytest.mark.parametrize("kept", [COMPLETED_JOBS, 100_000])
def test_bullmq_completes_a_job_and_removes_older_ones(store: Any, ports: list[int], kept: int) -> None:
    """The older jobs are copies of a real one. One script removes all that are not kept."""
    assert bullmq(ports[1], "complete", 1) == {"completed": 1}
    job = store.hgetall("bull:mail:1")
    for numbers in itertools.batched(range(2, COMPLETED_JOBS + 1), PIPELINE, strict=False):
        pipeline = store.pipeline(transaction=False)
        for number in numbers:
            pipeline.hset(f"bull:mail:{number}", mapping=job)
        pipeline.zadd("bull:mail:completed", {number: number for number in numbers}).execute()
    store.set("bull:mail:id", COMPLETED_JOBS)
    other_keys = store.dbsize() - COMPLETED_JOBS
    assert bullmq(ports[1], "complete", kept) == {"completed": kept}
    assert store.hget(f"bull:mail:{COMPLETED_JOBS + 1}", "returnvalue") == b'"sent"'
    assert not store.exists("bull:mail:2")
    assert store.dbsize() - kept == pytest.approx(other_keys, abs=2)


def test_bullmq_drains_12000_jobs(store: Any, ports: list[int]) -> None:
    assert bullmq(ports[1], "drain", 12_000) == {}
    assert store.keys("bull:mail:[0-9]*") == []


def test_rq_cleans_200000_expired_results_up(store: Any) -> None:
    queue = rq.Queue(connection=store)
    registry = queue.finished_job_registry
    for numbers in itertools.batched(range(200_000), PIPELINE, strict=False):
        store.zadd(registry.key, {f"{number:036}": 1_700_000_000 + number for number in numbers})
    recent = queue.enqueue(print)
    registry.add(recent, ttl=500)
    clean_registries(queue)
    assert store.zrange(registry.key, 0, -1) == [recent.id.encode()]


def test_celery_holds_tasks_of_4_mib_and_delivers_results_of_2_mib(store: Any, ports: list[int]) -> None:
    """A worker keeps its unfinished tasks in one hash. It stores and publishes a result in one transaction."""
    url, text = f"redis://{HOST}:{ports[1]}", "x" * (4 << 20)
    worker = [sys.executable, "-m", "celery", "--app", "large_results", "worker", "--pool", "solo"]
    variables = os.environ | {"REDIS_URL": f"redis://{HOST}:{ports[2]}"}
    with Celery(broker=url, backend=url, set_as_current=False) as app, running(worker, [], cwd=HERE, env=variables):
        for _ in range(3):
            app.send_task("halve", [text], countdown=600, ignore_result=True)
        wait_until(lambda: store.hlen("unacked") == 3, "the worker holds the delayed tasks")
        assert app.send_task("halve", [text]).get(timeout=60).count("x") == 2 << 20
