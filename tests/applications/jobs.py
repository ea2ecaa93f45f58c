"""Keeps an application busy with numbered jobs while nodes are killed. Each job ends with a request to the test."""

import json
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from programs import Programs
from servers import HOST
from store import Store

# Jobs are added faster than they end, up to this number, so a kill finds some in the queue.
MOST_UNFINISHED = 10
# The receiver takes this long to answer.
JOB_SECONDS = 0.2


class Jobs:
    def __init__(self, programs: Programs, number_in: Callable[[Any], int]) -> None:
        """Listen at `url`. `number_in` finds the job's number in the JSON of its request."""
        self.programs = programs
        self.added = 0
        self.runs: list[int] = []
        runs = self.runs

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                runs.append(number_in(json.loads(self.rfile.read(int(self.headers["Content-Length"])))))
                time.sleep(JOB_SECONDS)
                self.send_response(204)
                self.end_headers()

            def log_message(self, *_: object) -> None:
                pass

        receiver = programs.stack.enter_context(ThreadingHTTPServer((HOST, 0), Handler))
        threading.Thread(target=receiver.serve_forever).start()
        programs.stack.callback(receiver.shutdown)
        self.url = f"http://{HOST}:{receiver.server_port}/"

    def missing(self) -> set[int]:
        return set(range(self.added)) - set(self.runs)

    def run_through_kills(self, store: Store, add: Callable[[int], object], step: int) -> None:
        """Add jobs until `step` of them have ended before the first kill, during each kill, and after it."""
        is_enough = threading.Event()

        def feed() -> None:
            while not is_enough.is_set():
                if len(self.missing()) < MOST_UNFINISHED:
                    add(self.added)
                    self.added += 1
                else:
                    is_enough.wait(0.02)

        def advance() -> None:
            goal = len(set(self.runs)) + step
            self.programs.wait_until(lambda: feeder.done() or len(set(self.runs)) >= goal, f"{goal} jobs have ended")
            if feeder.done():
                feeder.result()

        with ThreadPoolExecutor() as pool:
            feeder = pool.submit(feed)
            try:
                advance()
                for kill in store.kills():
                    with kill:
                        advance()
                    advance()
            finally:
                is_enough.set()
        feeder.result()

    def check(self, store: Store, may_lose: int = 0, may_double: int = 0) -> None:
        """Check the outcome. The allowances hold only if a node was killed."""
        doubled = [number for number, runs in Counter(self.runs).items() if runs > 1]
        print(f"Of {self.added} jobs, {len(self.missing())} did not run, and {len(doubled)} ran twice.")
        assert len(self.missing()) <= (may_lose if store.nodes else 0)
        assert len(doubled) <= (may_double if store.nodes else 0)
        for node in range(len(store.nodes)):
            store.assert_nothing_was_refused(node)
