"""The endpoints of a client, and how a request gets to one that answers."""

import random
import time
from collections.abc import Generator
from dataclasses import dataclass
from typing import Any

import httpx

from . import _answers
from ._answers import Key, Outcome, QuorateError, Unavailable

type Steps[T] = Generator[httpx.Request | float, Any, T]
"""A call that ends with a T. It is sent the response to each request that it yields."""

PATIENCE = 1.5
"""Seconds after which another node is asked. They double with each attempt."""

SITES_PATIENCE = 6.0
"""The minimum for a write that waits for other sites. A healthy node waits four seconds for them."""

SHORTEST_REST, LONGEST_REST = 1.0, 30.0
"""Seconds for which a node that failed is not asked, if others are there."""


class Node:
    """One endpoint."""

    def __init__(self, url: str) -> None:
        self.url = (url if "://" in url else f"http://{url}").rstrip("/")
        self.rests_until = 0.0

    def works(self) -> None:
        """Ask this node in its turn again."""
        self.rests_until = 0.0

    def rest(self, wasted: float) -> None:
        """Skip this node for ten times as long as it has just kept a call waiting."""
        self.rests_until = time.monotonic() + min(max(SHORTEST_REST, 10 * wasted), LONGEST_REST)


class Nodes:
    """All endpoints, in an order of preference that is random, so that clients spread over them."""

    def __init__(self, urls: list[str]) -> None:
        if not urls:
            raise ValueError("at least one endpoint is required, such as '127.0.0.1:8080'")
        self._nodes = [Node(url) for url in random.sample(urls, len(urls))]

    def __len__(self) -> int:
        return len(self._nodes)

    def next(self) -> Node:
        """Return the first node that does not rest; if all do, the one that has rested longest."""
        now = time.monotonic()
        node = min(self._nodes, key=lambda node: max(node.rests_until, now))
        if node.rests_until:  # one call tries it, and others still skip it
            node.rest(0)
        return node

    def use_tls(self) -> bool:
        """Whether any endpoint does."""
        return any(node.url.startswith("https:") for node in self._nodes)

    def all_rest(self) -> bool:
        """Whether every node has failed a moment ago."""
        return all(node.rests_until > time.monotonic() for node in self._nodes)


@dataclass(frozen=True)
class Options:
    """What holds for every call of a client."""

    deadline: float
    strict: bool
    quorum: int | None
    headers: dict[str, str]
    sites: int = 1

    def query(self, *parameters: str, writes: bool = False) -> str:
        """The query of a request: these parameters, and those of the client."""
        quorum, mode = f"quorum={self.quorum}" if self.quorum else "", "mode=strict" if self.strict else ""
        sites = f"sites={self.sites}" if writes and self.sites != 1 else ""
        return "?" + "&".join(filter(None, [*parameters, quorum, mode, sites]))


@dataclass
class Exchange:
    """A request, and what its attempts have done so far."""

    method: str
    path: str
    headers: dict[str, str]
    body: bytes = b""
    key: Key = ""
    once: bool = False
    """Whether to stop as soon as an attempt may have been applied."""
    patience: float | None = None
    """Replaces `PATIENCE`."""
    waits_for_sites: bool = False
    may_be_done: bool = False
    """Whether an attempt without a result may have been applied."""

    def request(self, node: Node, timeout: httpx.Timeout) -> httpx.Request:
        """The next attempt."""
        url, extensions = node.url + self.path, {"timeout": timeout.as_dict()}
        return httpx.Request(self.method, url, headers=self.headers, content=self.body, extensions=extensions)

    def error(self, answer: httpx.Response) -> QuorateError | None:
        """Why an attempt has failed. After `Unavailable` another node is asked."""
        return _answers.error(self.key, answer)

    def run(self, nodes: Nodes, ends: float) -> Steps[httpx.Response]:
        """Send the request to one node after the other, until one answers it or the time is over."""
        failure: QuorateError | None = None
        patience, pause = self.patience or PATIENCE, 0.02
        while (left := ends - time.monotonic()) > 0:
            node, began = nodes.next(), time.monotonic()
            share = min(patience, left / 2 if left > 1 else left)
            longest = min(left, max(share, SITES_PATIENCE)) if self.waits_for_sites else share
            # A request that no other node may get has all the remaining time.
            timeout = httpx.Timeout(left if self.once else longest, connect=share, pool=left)
            try:
                answer: httpx.Response = yield self.request(node, timeout)
                error = self.error(answer)
            except httpx.TransportError as broken:
                error = no_answer(node, broken, self.method)
            if error is None:
                node.works()
                return answer
            self.may_be_done |= error.outcome == "unknown"
            if not isinstance(error, Unavailable) or isinstance(error, _answers.Contested):
                node.works()
                if self.may_be_done:
                    error.outcome = "unknown"
                raise error
            if failure is None or error.status:  # what a node says tells more than a broken connection
                failure = error
            node.rest(time.monotonic() - began)
            if self.once and self.may_be_done:
                raise error
            patience *= 2
            if nodes.all_rest():
                yield min(pause, max(ends - time.monotonic(), 0.0))
                pause = min(2 * pause, 1.0)
        if failure is None:
            raise Unavailable("The deadline passed before a request was sent", "deadline_exceeded", "not_applied")
        failure.outcome = "unknown" if self.may_be_done else "not_applied"
        raise failure


def no_answer(node: Node, error: Exception, method: str) -> Unavailable:
    """The exception for a connection that failed."""
    not_sent = isinstance(error, (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout))
    reason = str(error) or type(error).__name__
    outcome: Outcome = "not_applied" if not_sent or method == "GET" else "unknown"
    return Unavailable(f"No answer from {node.url}: {reason}", "no_answer", outcome)
