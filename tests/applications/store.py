"""Redis, or three nodes behind HAProxy."""

import contextlib
import re
from collections import Counter
from collections.abc import Iterator

import httpx
import redis

from programs import PATIENCE_SECONDS, Programs
from servers import HOST, admin_address, cluster, fault, haproxy, leader, redis_server, wait_until

# Redis 7.0 gives errors for these too: for an unknown script, and for the CLIENT commands of later versions.
# The status would name a script that Quorate has refused, and a CLIENT command that only Quorate lacks.
MAY_FAIL = {"evalsha", "client"}


class Store:
    def __init__(self, server: str, programs: Programs, queue: str) -> None:
        """Start the store. `queue` is the key in database 0 through which the application's jobs pass."""
        self.directory = programs.directory
        self.queue = queue
        self.nodes: list[int] = []
        if server == "redis":
            self.port = programs.stack.enter_context(redis_server(self.directory))[0]
            return
        self.nodes = programs.stack.enter_context(cluster(self.directory))
        self.preferred = (leader(self.nodes) + 1) % 3
        order = self.nodes[self.preferred :] + self.nodes[: self.preferred]
        self.port = programs.stack.enter_context(haproxy(order, self.directory))

    def client(self, database: int = 0) -> redis.Redis:
        return redis.Redis(HOST, self.port, database, protocol=2)

    def kills(self) -> Iterator[contextlib.AbstractContextManager[None]]:
        """Yield a kill of the shard's leader, and then one of the application's node. Redis is not killed."""
        if self.nodes:
            yield self.killed(leader(self.nodes))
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
