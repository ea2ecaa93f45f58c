"""Job queues would run jobs twice on Quorate, so they must fail with a clear error. With Redis they work."""

import os
import re
import subprocess
import sys

import pytest
import redis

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
        assert re.search("ResponseError: .*unknown command", log), log


def test_bullmq(server: str, ports: list[int]) -> None:
    command = ["node", str(HERE / "node/queue.js"), f"redis://{HOST}:{ports[0]}"]
    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    if server == "redis":
        assert (result.returncode, result.stdout) == (0, "welcome\n"), result.stderr
    else:
        assert (result.returncode, result.stdout) == (1, ""), result.stderr
        assert re.search("UNSUPPORTED .*(xadd|lpush)", result.stderr, re.IGNORECASE), result.stderr
        # The script stores the job before it reaches that command. Only the queue's settings are written apart from it.
        with redis.Redis(HOST, ports[1]) as client:
            assert set(client.scan_iter()) <= {b"bull:mail:meta"}


@pytest.mark.parametrize(
    "call",
    [
        "$redis->rPush('queue', 'job')",
        """$redis->eval("return redis.call('rpush', KEYS[1], 'job')", ['queue'], 1)""",
        """$redis->eval("redis.call('incr', KEYS[1]) return redis.call('rpush', KEYS[2], 1)", ['n', 'queue'], 2)""",
        "$redis->multi()->incr('n')->rPush('queue', 'job')->exec()",
        "$redis->multi()->incr('n')->lLen('queue')->exec()",
        "$redis->watch('w') && $redis->multi()->incr('n')->rPush('queue', 'job')->exec()",
        "$redis->set('page', str_repeat('x', 2000000))",
    ],
)
def test_phpredis_raises_for_a_write_that_is_not_stored(server: str, ports: list[int], call: str) -> None:
    """For an error that begins with ERR it would return false, which frameworks do not check."""
    code = f"$redis = new Redis(); $redis->connect('{HOST}', {ports[0]}); try {{ echo {call} ? 'done' : 'false'; }}"
    code += " catch (RedisException $error) { echo $error->getMessage(); }"
    result = subprocess.run(["php", "-r", code], capture_output=True, text=True, check=True, timeout=60)
    assert result.stdout.split()[0] == ("done" if server == "redis" else "UNSUPPORTED"), result.stdout
    with redis.Redis(HOST, ports[1]) as client:
        assert bool(client.keys()) == (server == "redis")


def test_sidekiq(server: str, ports: list[int]) -> None:
    """A worker sends only INFO before it starts, so no reply can stop it and spare other clients."""
    jobs, env = str(HERE / "jobs.rb"), os.environ | {"REDIS_URL": f"redis://{HOST}:{ports[0]}"}
    now, later = (
        subprocess.run(["ruby", jobs, time], env=env, capture_output=True, text=True, check=False, timeout=60)
        for time in ("now", "later")
    )
    assert later.returncode == 0, later.stderr
    if server == "redis":
        assert now.returncode == 0, now.stderr
        expected = ["welcome now", "welcome later"]
    else:
        assert now.returncode == 1, now.stderr
        assert re.search("UNSUPPORTED unknown command 'lpush', Quorate has .* no lists, streams or queues", now.stderr)
        expected = [
            "Error fetching job: UNSUPPORTED unknown command 'brpop', Quorate",
            "ERROR: UNSUPPORTED unknown command 'lpush'",
        ]

    command, log = ["timeout", "60", "sidekiq", "--require", jobs, "--concurrency", "1"], ""
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as worker:
        assert worker.stdout
        for line in worker.stdout:
            log += line
            if all(text in log for text in expected):
                break
        worker.terminate()
        log += worker.stdout.read()
    assert all(text in log for text in expected), log
    assert ("welcome" in log) == (server == "redis"), log
    # On Quorate the scheduled job is lost, as the manual warns.
    with redis.Redis(HOST, ports[0]) as client:
        assert client.zcard("schedule") == 0
