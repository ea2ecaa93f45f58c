"""A list is pushed and popped through faults, beside a client of ordinary keys."""

import shutil
import signal
import statistics
import threading
import time
from collections.abc import Callable

from nodes import DIVISOR, GIB, Node, Redis, cluster, element, require, say, until

SIZE, MEMORY = 16 << 10, 256


class Story:
    """Three nodes, their clients, and what those have seen."""

    def __init__(self, length: int) -> None:
        self.nodes = cluster("n1 n2 n3", MEMORY)
        self.serving = list(self.nodes)
        until("the other keys are ordinary", lambda: self.nodes[0].run("strong", "remove", "redis/0/other-", "--yes"))
        Redis(self.nodes[0].redis).fill("big", range(length), SIZE)
        self.pushed, self.next_number = set(range(length)), length
        self.popped: list[int] = []
        # The elements beside a pop that has failed. Only these may return to the list.
        self.excused: set[int] = set()
        self.latencies: list[float] = []
        # The end of the last step, and the number of latencies by then.
        self.settled = (time.monotonic(), 0)
        self.is_over = False

    def keep_calling(self, call: Callable[[Redis], None], failed: Callable[[], None], pause: float, turn: int) -> None:
        """A client, which goes to the next node after a failure."""
        while not self.is_over:
            turn += 1
            serving = list(self.serving)
            try:
                redis = Redis(serving[turn % len(serving)].redis, patience=5)
                while not self.is_over:
                    call(redis)
                    time.sleep(pause)
            except OSError:
                failed()
                time.sleep(pause)

    def push(self, redis: Redis) -> None:
        """No number is pushed twice, not even after a failure."""
        self.next_number += 1
        redis("RPUSH", "big", element(self.next_number - 1, SIZE))
        self.pushed.add(self.next_number - 1)

    def pop(self, redis: Redis, count: int = 1) -> None:
        """Notes the numbers of the elements."""
        for text in redis("LPOP", "big", count) or []:
            self.popped.append(int(text[:12]) if text == element(int(text[:12]), SIZE) else -1)

    def excuse(self) -> None:
        """The failed pop may have taken the next element, and the one before it is not confirmed."""
        # The removal of a confirmed element may take 50 ms, in which this client pops up to three more.
        last = max(self.popped, default=-1)
        self.excused.update(self.popped[-4:])
        self.excused.add(next(it for it in range(last + 1, last + 10**6) if it not in self.excused))

    def write_other_key(self, redis: Redis) -> None:
        """Notes the time of a write, also of one that fails."""
        began = time.perf_counter()
        try:
            redis("SET", f"other-{len(self.latencies) % 1000}", "x" * 100)
        finally:
            self.latencies.append(time.perf_counter() - began)

    def voters(self) -> list[Node]:
        """The voters of the shard. The first is its leader."""
        shard = self.serving[0].shard()
        voters = [it for it in self.nodes if it.name in shard["voters"]]
        return sorted(voters, key=lambda it: it.name != shard["leader"])

    def settle(self, step: str) -> None:
        """Waits until every node has caught up."""
        time.sleep(5)
        for node in self.serving:
            node.until_ready()
        until(step, lambda: self.serving[0].is_well() and self.serving[0].shard()["settled"])
        (began, writes), self.settled = self.settled, (time.monotonic(), len(self.latencies))
        p99 = 1000 * statistics.quantiles([0, 0, *self.latencies[writes:]], n=100)[-1]
        say(f"{step}: {time.monotonic() - began:.0f} s, {p99:.1f} ms as p99")

    def take_faults(self) -> None:
        """One fault after the other."""
        for place, role in enumerate(("the leader", "a follower")):
            node = self.voters()[place]
            node.stop(signal.SIGKILL)
            time.sleep(5)
            node.start()
            self.settle(f"kill of {role}")
        node = self.voters()[0]
        node.process.send_signal(signal.SIGSTOP)
        time.sleep(10)
        node.process.send_signal(signal.SIGCONT)
        self.settle("hung leader")
        node.stop(signal.SIGKILL)
        shutil.rmtree(node.dir)
        node.start()
        self.settle("lost disk")
        self.nodes.append(new := Node("n4", MEMORY))
        new.flags = [*node.flags, "--auto-commit", "true"]
        new.start()
        new.until_ready()
        self.serving.append(new)
        self.settle("join")
        node = next(it for it in self.voters() if it is not new)
        self.serving.remove(node)
        until("the leave is staged", lambda: new.run("cluster", "leave", node.name))
        until("the leave is committed", lambda: new.run("cluster", "commit"))
        until("the node has left", lambda: node.note_peak() and node.process.poll() is not None)
        shutil.rmtree(node.dir)
        node.dir.mkdir()
        self.settle("leave")
        for node in self.serving:
            self.restart(node)

    def restart(self, node: Node) -> None:
        """Stops a node in good order, and starts it again."""
        until(
            "it is safe to stop", lambda: node.run("health", "--safe-to-stop", "--client", f"127.0.0.1:{node.client}")
        )
        node.stop()
        time.sleep(5)
        node.start()
        node.until_ready()
        self.settle(f"restart of {node.name}")

    def run(self) -> float:
        """Returns the 99th percentile of the other keys, in milliseconds."""
        clients = [
            (self.push, lambda: None, 0.02),
            (self.pop, self.excuse, 0.02),
            (self.write_other_key, lambda: None, 0.005),
        ]
        threads = [
            threading.Thread(target=self.keep_calling, args=(*it, turn), daemon=True) for turn, it in enumerate(clients)
        ]
        self.settle("filling")
        for thread in threads:
            thread.start()
        self.take_faults()
        self.is_over = True
        for thread in threads:
            thread.join()
        # An element whose pop was not confirmed returns within this time.
        time.sleep(16)
        redis, during = Redis(self.serving[0].redis), len(self.popped)
        while redis("LLEN", "big"):
            self.pop(redis, 100)
        highest, late = -1, set()
        for number in self.popped:
            late.update([number] * (number <= highest))
            highest = max(highest, number)
        lost = self.pushed - set(self.popped)
        require(
            not lost,
            f"{len(self.pushed)} elements were pushed, {during} popped during the faults, and {len(lost)} lost",
        )
        require(
            late <= self.excused,
            f"{len(late)} came twice or late, {len(late - self.excused)} of them without a failed pop",
        )
        for node in self.nodes:
            node.remove()
        return 1000 * statistics.quantiles(self.latencies, n=100)[-1]


def faults() -> None:
    """A list of 2.5 GiB on nodes with 256 MiB, and then a short list."""
    long = Story(5 * GIB // 2 // SIZE // DIVISOR).run()
    say("the same with 50 elements")
    short = Story(50).run()
    require(
        long <= 2 * short, f"p99 of other keys: {long:.1f} ms, {long / short:.2f} of that with a short list, at most 2"
    )
