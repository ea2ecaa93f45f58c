"""Redis, or three nodes behind HAProxy with the rules that the manual gives."""

import contextlib
import json
import os
import re
import subprocess
from collections import Counter
from collections.abc import Iterator

import httpx
import redis

from programs import PATIENCE_SECONDS, Programs, manual
from servers import HOST, admin_address, cluster, fault, haproxy, make_strong, redis_server, wait_until

# Redis 7.0 gives errors for these too: for an unknown script, and for the CLIENT commands of later versions.
# The status would name a script that Quorate has refused, and a CLIENT command that only Quorate lacks.
MAY_FAIL = {"evalsha", "client"}


class Store:
    def __init__(self, server: str, programs: Programs, application: str, queue: str) -> None:
        """Start the store. `queue` is the key in database 0 through which the application's jobs pass."""
        self.directory = programs.directory
        self.queue = queue
        self.nodes: list[int] = []
        if server == "redis":
            self.port = programs.stack.enter_context(redis_server(self.directory))[0]
            return
        self.nodes = programs.stack.enter_context(cluster(self.directory))
        for rule in manual(application, "sh").splitlines():
            make_strong(self.nodes, rule.removeprefix("quorate strong set "))
        programs.wait_until(self.holder_name, "the queue has a holder")
        self.preferred = (self.holder() + 1) % 3
        order = self.nodes[self.preferred :] + self.nodes[: self.preferred]
        self.port = programs.stack.enter_context(haproxy(order, self.directory))

    def client(self, database: int = 0) -> redis.Redis:
        return redis.Redis(HOST, self.port, database, protocol=2)

    def holder_name(self) -> str | None:
        ring = [os.environ["QUORATE"], "ring", f"redis/0/{self.queue}", "--admin", admin_address(self.nodes)]
        name: str | None = json.loads(subprocess.check_output(ring, timeout=60))["holder"]
        return name

    def holder(self) -> int:
        return int(str(self.holder_name()).removeprefix("n")) - 1

    def kills(self) -> Iterator[contextlib.AbstractContextManager[None]]:
        """Yield a kill of the queue's holder, and then one of the application's node. Redis is not killed."""
        if self.nodes:
            yield self.killed(self.holder())
            assert self.ask(self.preferred, "status").json()["redis"]["connections"], "the application has left"
            yield self.killed(self.preferred)

    @contextlib.contextmanager
    def killed(self, node: int) -> Iterator[None]:
        # The node's counters end with its process.
        self.assert_nothing_was_refused(node)
        with self.client() as client:
            wait_until(lambda: client.exists(self.queue), "a job waits in the queue", PATIENCE_SECONDS)
        with fault("kill", node, self.directory, self.nodes):
            yield

    def commands(self, node: int, outcome: str) -> Counter[str]:
        pattern = rf'quorate_redis_commands_total{{command="(.*)",outcome="{outcome}"}} ([1-9]\d*)'
        return Counter({name: int(count) for name, count in re.findall(pattern, self.ask(node, "metrics").text)})

    def ask(self, node: int, path: str) -> httpx.Response:
        url = f"http://{admin_address([self.nodes[node]])}/{path}"
        return httpx.get(url, trust_env=False, timeout=60).raise_for_status()

    def assert_nothing_was_refused(self, node: int) -> None:
        assert not self.ask(node, "status").json()["redis"]["unsupported"]
        assert self.commands(node, "error").keys() <= MAY_FAIL
