"""Rate limiters behind one interface. Each admits 100 attempts of a user in an hour."""

import contextlib
import http.client
import time
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import flask
import flask_limiter
import redis

from servers import HERE, HOST, free_port, running

LIMIT = 100
WINDOW_SECONDS = 3600
# The keys of a limiter contain its name.
NAMES = ["flask-limiter", "express-rate-limit", "rate-limiter-flexible", "laravel", "sliding-window"]

# Returns whether an attempt of this user is admitted.
Limiter = Callable[[str], bool]


class UndecidedError(Exception):
    """The application answered with an error."""


@contextlib.contextmanager
def limiters_at(port: int) -> Iterator[dict[str, Limiter]]:
    """Run every limiter as a client of one node, and yield them by name."""
    url = f"redis://{HOST}:{port}"
    with contextlib.ExitStack() as stack:
        node = free_port()
        stack.enter_context(running(["node", str(HERE / "node/limiters.js"), str(node), url], [node]))
        php = free_port()
        settings = ["-d", f"redis_url={url}", "-d", "display_errors=0"]
        stack.enter_context(running(["php", *settings, "-S", f"{HOST}:{php}", str(HERE / "limiter.php")], [php]))
        client = stack.enter_context(redis.Redis.from_url(url))
        app = flask_app(url, "fixed-window")
        yield {
            "flask-limiter": lambda user: is_admitted(app.test_client().get(f"/flask-limiter/{user}").status_code),
            "express-rate-limit": lambda user: visit(node, f"/express-rate-limit/{user}"),
            "rate-limiter-flexible": lambda user: visit(node, f"/rate-limiter-flexible/{user}"),
            "laravel": lambda user: visit(php, f"/laravel/{user}"),
            "sliding-window": lambda user: sliding_window(client, user, time.time()),
        }


def flask_app(url: str, strategy: str) -> flask.Flask:
    app = flask.Flask(__name__)
    limiter = flask_limiter.Limiter(lambda: flask.request.path, app=app, storage_uri=url, strategy=strategy)

    @app.get("/flask-limiter/<user>")
    @limiter.limit(f"{LIMIT} per {WINDOW_SECONDS} seconds")
    def page(user: str) -> str:
        return user

    return app


def sliding_window(client: Any, user: str, now: float) -> bool:
    """The usual recipe with a sorted set, in which refused attempts count too."""
    key = f"sliding-window/{user}"
    transaction = client.pipeline()
    transaction.zremrangebyscore(key, "-inf", now - WINDOW_SECONDS)
    transaction.zadd(key, {uuid.uuid4().hex: now})
    transaction.zcard(key)
    transaction.expire(key, WINDOW_SECONDS)
    _, _, count, _ = transaction.execute()
    return bool(count <= LIMIT)


def visit(port: int, path: str) -> bool:
    with contextlib.closing(http.client.HTTPConnection(HOST, port, timeout=30)) as connection:
        connection.request("GET", path)
        answer = connection.getresponse()
        answer.read()
        return is_admitted(answer.status)


def is_admitted(status: int) -> bool:
    if status not in (200, 429):
        raise UndecidedError(f"status {status}")
    return status == 200
