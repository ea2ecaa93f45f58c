"""Queue programs run with no rule, and a write that Quorate refuses is not silent."""

import os
import subprocess
import sys
from typing import Any

import pytest
import redis

from servers import HERE, HOST


def test_celery(ports: list[int]) -> None:
    celery = [sys.executable, "-m", "celery", "--broker", f"redis://{HOST}:{ports[0]}"]
    command = ["timeout", "60", *celery, "worker", "--pool", "solo", "--loglevel", "info"]
    log = ""
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as worker:
        assert worker.stdout
        for line in worker.stdout:
            log += line
            if line.endswith(" ready.\n"):
                worker.terminate()
    assert " ready.\n" in log, log


def test_bullmq(ports: list[int]) -> None:
    command = ["node", str(HERE / "node/queue.js"), f"redis://{HOST}:{ports[0]}"]
    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    assert (result.returncode, result.stdout) == (0, "welcome\n"), result.stderr


@pytest.mark.parametrize(
    "call",
    [
        "$redis->geoAdd('places', 1, 2, 'shop')",
        """$redis->eval("return redis.call('geoadd', KEYS[1], 1, 2, 'shop')", ['places'], 1)""",
        """$redis->eval("redis.call('incr', 'n') return redis.call('geoadd', 'at', 1, 2, 'shop')", ['n', 'at'], 2)""",
        "$redis->multi()->incr('n')->geoAdd('places', 1, 2, 'shop')->exec()",
        "$redis->multi()->incr('n')->geoPos('places', 'shop')->exec()",
        "$redis->watch('w') && $redis->multi()->incr('n')->geoAdd('places', 1, 2, 'shop')->exec()",
        "$redis->xAdd('events', '*', ['job' => 'welcome'])",
        "$redis->multi()->incr('n')->xAdd('events', '*', ['job' => 'welcome'])->exec()",
        "$redis->set('page', str_repeat('x', 2000000))",
    ],
)
def test_phpredis_raises_for_a_write_that_is_not_stored(server: str, ports: list[int], call: str) -> None:
    """For an error that begins with ERR it would return false, which frameworks do not check."""
    code = f"$redis = new Redis(); $redis->connect('{HOST}', {ports[0]}); try {{ echo {call} ? 'done' : 'false'; }}"
    code += " catch (RedisException $error) { echo $error->getMessage(); }"
    result = subprocess.run(["php", "-r", code], capture_output=True, text=True, check=True, timeout=60)
    is_stored = server == "redis" or "geo" not in call
    assert result.stdout.split()[0] == ("done" if is_stored else "UNSUPPORTED"), result.stdout
    with redis.Redis(HOST, ports[1]) as client:
        assert bool(client.keys()) == is_stored


def test_sidekiq(ports: list[int]) -> None:
    jobs, env = str(HERE / "jobs.rb"), os.environ | {"REDIS_URL": f"redis://{HOST}:{ports[0]}"}
    for time in ("now", "later"):
        subprocess.run(["ruby", jobs, time], env=env, check=True, timeout=60)

    def is_done(log: str) -> bool:
        return "welcome now" in log and "welcome later" in log

    command, log = ["timeout", "60", "sidekiq", "--require", jobs, "--concurrency", "1"], ""
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as worker:
        assert worker.stdout
        for line in worker.stdout:
            log += line
            if is_done(log):
                break
        worker.terminate()
        log += worker.stdout.read()
    assert is_done(log), log
    client: Any = redis.Redis(HOST, ports[0])
    with client:
        assert client.llen("queue:default") + client.zcard("schedule") == 0
