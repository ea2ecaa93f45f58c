"""Django's own RedisCache, Flask-Session, and the programs for Node."""

from typing import Any

import flask
import flask_session
import pytest
import redis
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import caches
from django.test import override_settings

from servers import HOST, run, small_cache, wait_until


def caches_at(ports: list[int]) -> Any:
    backend = "django.core.cache.backends.redis.RedisCache"
    names = zip(["default", "second", "third"], ports, strict=True)
    return override_settings(
        CACHES={name: {"BACKEND": backend, "LOCATION": f"redis://{HOST}:{port}"} for name, port in names}
    )


def test_django_cache(ports: list[int]) -> None:
    with caches_at(ports):
        first, second, third = caches.all()
        first.set("cart", {"milk": 2}, 100)
        assert second.get("cart") == {"milk": 2}
        assert not second.add("cart", "other")
        assert second.add("visits", 1)
        assert (third.incr("visits", 5), first.decr("visits")) == (6, 5)
        with pytest.raises(ValueError, match="not found"):
            first.incr("absent")
        first.set_many({"a": 1, "b": b"\xff"}, 100)
        assert third.get_many(["a", "b", "absent"]) == {"a": 1, "b": b"\xff"}
        assert (third.touch("a", None), third.touch("b", 0), third.touch("absent")) == (True, True, False)
        assert (first.has_key("a"), first.has_key("b")) == (True, False)
        second.delete_many(["a", "visits"])
        assert third.get_many(["a", "visits", "cart"]).keys() == {"cart"}
        third.clear()
        assert first.get("cart") is None


def test_django_cache_that_is_too_small(server: str, ports: list[int]) -> None:
    """No write fails, a page is missing or right, and the page that is in use stays."""
    pages = {f"page{n}": f"{n:x>2000}" for n in range(1500)}
    with caches_at(ports), small_cache(server, ports, only_expiring=False):
        first, second, third = caches.all()
        first.set("home", "hot", None)
        for name, page in pages.items():
            assert first.get_or_set(name, page, None) == page
            # Redis measures use in seconds, and may evict any key of a burst.
            assert second.get("home") == "hot" or server == "redis"
        wait_until(lambda: sum(map(third.has_key, pages)) < len(pages) / 3, "most pages are evicted")
        left = {name: page for name in pages if (page := third.get(name))}
        assert left
        assert left.items() <= pages.items()


def test_django_sessions_in_the_cache(ports: list[int]) -> None:
    def session_at(cache: str, key: str | None) -> Any:
        with override_settings(SESSION_CACHE_ALIAS=cache):
            return SessionStore(key)

    with caches_at(ports):
        anonymous = session_at("default", None)
        anonymous["cart"] = ["milk"]
        anonymous.save()
        user = session_at("second", anonymous.session_key)
        user.cycle_key()
        assert session_at("third", user.session_key)["cart"] == ["milk"]
        assert session_at("third", anonymous.session_key).load() == {}


def flask_app(port: int) -> flask.Flask:
    app = flask.Flask(__name__)
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=redis.Redis(HOST, port))
    flask_session.Session(app)

    @app.get("/visit")
    def visit() -> str:
        flask.session["visits"] = flask.session.get("visits", 0) + 1
        return str(flask.session["visits"])

    @app.get("/logout")
    def logout() -> str:
        flask.session.clear()
        return ""

    return app


def test_flask_session(ports: list[int]) -> None:
    browsers = [flask_app(port).test_client(use_cookies=False) for port in ports]
    cookie = {"cookie": browsers[0].get("/visit").headers["set-cookie"].split(";")[0]}
    assert [browser.get("/visit", headers=cookie).text for browser in browsers] == ["2", "3", "4"]
    browsers[0].get("/logout", headers=cookie)
    assert browsers[1].get("/visit", headers=cookie).text == "1"


@pytest.mark.parametrize("program", ["clients", "connect-redis", "keyv"])
def test_node(ports: list[int], program: str) -> None:
    run(["node", f"{program}.test.js"], "node", ports)
