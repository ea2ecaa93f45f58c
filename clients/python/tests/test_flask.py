"""Sessions of Flask."""

import hashlib
import time
import uuid
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import partial
from typing import Any

import flask
import pytest
from conftest import Cluster, Wire, at_once

from quorate import Client, Unavailable
from quorate.flask import Sessions

View = Callable[[Any], object]


class Site:
    """An application server. Each request runs the function that the test gives it on the session."""

    def __init__(self, client: Any, sessions: Any = Sessions) -> None:
        self.client = client
        self.app = flask.Flask(__name__)
        self.app.testing = True
        self.app.session_interface = sessions(client)
        self.app.add_url_rule("/", "view", lambda: repr(flask.request.environ["view"](flask.session)))

    def request(self, cookie: str | None, view: View) -> Any:
        headers = {"cookie": f"session={cookie}"} if cookie else {}
        return self.app.test_client(use_cookies=False).get("/", headers=headers, environ_base={"view": view})

    def cookie_after(self, cookie: str | None, view: View) -> str | None:
        """The cookie that the answer sets: empty if it is deleted, None if it is left alone."""
        header = self.request(cookie, view).headers.get("set-cookie")
        return header and str(header).split(";")[0].removeprefix("session=")

    def login(self, **more: object) -> str:
        cookie = self.cookie_after(None, lambda session: session.update(user="ada", **more))
        assert cookie
        return cookie

    def flash(self) -> str:
        """Begin a session that holds only a message."""
        cookie = self.cookie_after(None, lambda _: flask.flash("hello"))
        assert cookie
        return cookie

    def fields(self, cookie: str | None) -> dict[str, Any]:
        found: dict[str, Any] = {}
        self.request(cookie, found.update)
        return found

    def seconds_left(self, cookie: str) -> float:
        (end,) = self.client.read(key_of(cookie)).expires
        return float(end.timestamp() - time.time())


def key_of(cookie: str) -> str:
    return "session/" + hashlib.sha256(cookie.encode()).hexdigest()


def setting(**fields: object) -> View:
    return lambda session: session.update(fields)


def log_out(session: Any) -> None:
    session.clear()


def regenerating(**fields: object) -> View:
    return lambda session: (session.regenerate(), session.update(fields))


def clearing(**fields: object) -> View:
    return lambda session: (session.clear(), session.update(fields))


def show_messages(_: Any) -> None:
    flask.get_flashed_messages()


def around(other: Callable[[], object], view: View) -> View:
    """A slow request: it reads its session, waits for another request, and goes on."""
    return lambda session: (session.get("user"), other(), view(session))


@pytest.fixture
def site(cluster: Cluster) -> Iterator[Site]:
    with Client(cluster.endpoints) as client:
        yield Site(client)


@pytest.fixture
def old_site(cluster: Cluster, old_package: Callable[[str], Any]) -> Iterator[Site]:
    """An application server with the client of version 0.7.0."""
    with old_package("_client").Client(cluster.endpoints) as client:
        yield Site(client, old_package("flask").Sessions)


def test_a_browser_keeps_its_session_until_it_logs_out(site: Site) -> None:
    def visit(session: Any) -> Any:
        session["visits"] = session.get("visits", 0) + 1
        return session["visits"]

    browser = site.app.test_client()
    assert [browser.get("/", environ_base={"view": visit}).text for _ in range(3)] == ["1", "2", "3"]
    assert site.request(None, visit).text == "1"
    cookie = browser.get_cookie("session")
    assert cookie
    assert cookie.http_only
    browser.get("/", environ_base={"view": log_out})
    assert browser.get_cookie("session") is None
    assert site.fields(cookie.value) == {}
    assert site.cookie_after(cookie.value, visit) not in (None, "", cookie.value)


def test_fields_come_back_as_they_were_set(site: Site) -> None:
    moment = datetime(2030, 1, 2, tzinfo=UTC)
    fields = {"at": moment, "value": (1, b"\xff"), "created": None, "": uuid.uuid4(), ".ä": {" t": float("inf")}}
    cookie = site.login(**fields)
    assert site.fields(cookie) == {"user": "ada", **fields}
    site.request(cookie, lambda session: session.pop("value"))
    assert site.fields(cookie).keys() == {"user", "at", "created", "", ".ä"}


def test_every_use_of_a_dictionary_finds_the_fields(client: Client) -> None:
    site, fields = Site(client), {"user": "ada"}
    cookie = site.login()
    views: list[Callable[[Any], Any]] = [dict, len, bool, list, str, lambda s: s.copy(), lambda s: s | {}]
    views += [lambda s: {**s}, lambda s: s == fields, lambda s: "user" in s, lambda s: list(s.values())]
    for view in views:
        assert str(fields if view is str else view(fields)) in site.request(cookie, view).text.replace("\\", "")
    assert site.request(cookie, lambda session: session.setdefault("user", "bob")).text == "'ada'"


def test_a_change_within_a_field_is_saved_if_it_is_announced(site: Site) -> None:
    def add_tea(session: Any) -> None:
        session["cart"].append("tea")
        session.modified = True

    cookie = site.login(cart=["milk"])
    site.request(cookie, add_tea)
    site.request(cookie, lambda session: flask.flash("saved"))
    assert site.request(cookie, lambda session: flask.get_flashed_messages()).text == "['saved']"
    assert site.fields(cookie) == {"user": "ada", "cart": ["milk", "tea"]}


def test_a_session_is_a_map_that_is_renewed_without_a_write(client: Client, wire: Wire) -> None:
    site = Site(client)
    cookie = site.login()
    site.request(cookie, setting(theme="dark"))
    before = client.read(key_of(cookie))
    wire.methods.clear()
    site.fields(cookie)
    assert wire.methods == ["GET", "PATCH"]
    assert (before.type, before.etag) == ("map", client.read(key_of(cookie)).etag)
    site.request(cookie, log_out)
    assert client.get(key_of(cookie)) is None


def test_a_logout_wins_every_race(site: Site, cluster: Cluster) -> None:
    """The other request reads or writes, and goes through another node."""
    with Client(cluster.endpoints[0]) as first, Client(cluster.endpoints[1]) as second:
        one, other = Site(first), Site(second)
        survivors = 0
        for number in range(200):
            cookie = site.login(_permanent=True)
            view = setting(seen=number) if number % 2 else dict
            at_once(partial(one.request, cookie, log_out), partial(other.request, cookie, view))
            survivors += bool(site.fields(cookie))
    assert survivors == 0


def test_a_slow_request_does_not_restore_a_session(site: Site) -> None:
    views: list[View] = [dict, setting(user="bob"), setting(_permanent=True), lambda session: session.regenerate()]
    for view in views:
        cookie = site.login()
        assert site.cookie_after(cookie, around(partial(site.request, cookie, log_out), view)) is None
        assert site.fields(cookie) == {}


def test_removing_the_last_field_is_no_logout(site: Site) -> None:
    for slow, fast in ((show_messages, setting(user="ada")), (setting(user="ada"), show_messages)):
        cookie = site.flash()
        assert site.cookie_after(cookie, around(partial(site.request, cookie, fast), slow)) is None
        assert site.fields(cookie) == {"user": "ada"}
    assert site.cookie_after(cookie, lambda session: session.pop("user")) is None
    assert site.fields(cookie) == {}
    assert site.cookie_after(None, lambda session: (session.update(a=1), session.pop("a"))) is None


def test_a_session_that_is_only_marked_as_modified_keeps_its_name(site: Site) -> None:
    cookie = site.login(_permanent=True)
    assert site.cookie_after(cookie, lambda session: setattr(session, "modified", True)) == cookie


@pytest.mark.parametrize("log_in", [regenerating, clearing])
def test_a_slow_login_succeeds_without_the_fields_of_an_ended_session(site: Site, log_in: Callable[..., View]) -> None:
    for end in (log_out, regenerating(user="bob")):
        old = site.login(cart=["milk"], _permanent=True)
        slow = around(partial(site.request, old, end), lambda s: (s["cart"].append("tea"), log_in(user="ada")(s)))
        header = site.request(old, slow).headers["set-cookie"]
        assert site.fields(header.split(";")[0].removeprefix("session=")) == {"user": "ada"}
        assert "Expires" not in header
        assert site.fields(old) == {}


def test_a_login_stores_every_field_that_it_has_set(site: Site) -> None:
    def log_in(session: Any) -> None:
        session["user"] = "ada"
        session.regenerate()
        session |= {"role": "admin"}
        session.setdefault("theme", "dark")

    for other in (log_out, lambda session: (session.pop("user"), session.pop("role"))):
        old = site.login(role="admin")
        new = site.cookie_after(old, around(partial(site.request, old, other), log_in))
        assert site.fields(new) == {"user": "ada", "role": "admin", "theme": "dark"}


@pytest.mark.parametrize("has_read", [True, False])
def test_only_a_logout_removes_or_replaces_the_cookie_of_a_faster_login(site: Site, has_read: bool) -> None:
    views: list[View] = [dict, show_messages, setting(seen=1), setting(_permanent=True), regenerating(), log_out]
    for log_in in (regenerating(user="ada"), clearing(user="ada")):
        for view in views:
            old = site.flash()
            faster = partial(site.request, old, log_in)
            if not has_read:
                faster()
            assert site.cookie_after(old, around(faster, view) if has_read else view) == (
                "" if view is log_out else None
            )


def test_a_cookie_is_sent_again_only_to_change_its_end(site: Site) -> None:
    """An answer may reach the browser after that of a later login."""
    cookie = site.login()
    views = [setting(seen=1), setting(_permanent=True), setting(seen=2), setting(_permanent=False), setting(seen=3)]
    assert [site.cookie_after(cookie, view) for view in views] == [None, cookie, cookie, cookie, None]


def test_parallel_removals_leave_nothing_in_the_copy(client: Client, old_site: Site) -> None:
    site = Site(client)
    cookie = site.login(card="4111", theme="dark")
    site.request(cookie, around(lambda: site.request(cookie, lambda s: s.pop("card")), lambda s: s.pop("user")))
    assert site.fields(cookie) == old_site.fields(cookie) == {"theme": "dark"}
    assert "4111" not in str(client.get(key_of(cookie)))


def test_the_copy_is_never_shown(client: Client) -> None:
    site = Site(client)
    cookie = site.login(card="4111")
    site.request(cookie, lambda session: session.pop("user"))
    client.change_fields(key_of(cookie), remove=[".card"])
    assert site.fields(cookie) == {}
    # A cut leaves this if an old client has replaced the session on the other side.
    client.change_fields(key_of(cookie), remove=["created"])
    client.put(key_of(cookie), {"at": 1, "value": '{"theme":"dark"}'}, clock="none")
    assert site.fields(cookie) == {"theme": "dark"}


def test_a_slow_request_does_not_restore_a_field(site: Site) -> None:
    cookie = site.login(theme="dark")
    site.request(cookie, around(lambda: site.request(cookie, lambda session: session.pop("user")), setting(seen=1)))
    assert site.fields(cookie) == {"theme": "dark", "seen": 1}


def test_parallel_changes_of_different_fields_all_stay(site: Site) -> None:
    cookie, fields = site.login(), {f"field{number}": number for number in range(8)}
    at_once(*(partial(site.request, cookie, setting(**{name: value})) for name, value in fields.items()))
    assert site.fields(cookie) == {"user": "ada", **fields}


def test_a_cleared_session_gets_a_new_name(site: Site) -> None:
    old = site.login(cart=1)
    new = site.cookie_after(old, lambda session: (session.clear(), session.update(user="bob")))
    assert (site.fields(old), site.fields(new)) == ({}, {"user": "bob"})


def test_regenerate_moves_the_fields_to_a_new_name(site: Site) -> None:
    old = site.login(cart=1)
    parallel = partial(site.request, old, setting(theme="dark"))
    new = site.cookie_after(old, around(parallel, lambda session: (session.regenerate(), session.update(user="bob"))))
    assert (site.fields(old), site.fields(new)) == ({}, {"user": "bob", "cart": 1, "theme": "dark"})


@pytest.mark.parametrize(("permanent", "refresh"), [(False, True), (False, False), (True, True), (True, False)])
def test_a_session_stays_alive_while_it_is_used(site: Site, permanent: bool, refresh: bool) -> None:
    site.app.config.update(PERMANENT_SESSION_LIFETIME=100, SESSION_REFRESH_EACH_REQUEST=refresh)
    cookie = site.login(_permanent=permanent)
    site.app.config["PERMANENT_SESSION_LIFETIME"] = 1000
    assert site.cookie_after(cookie, dict) == (cookie if permanent and refresh else None)
    assert site.seconds_left(cookie) == pytest.approx(100 if permanent and not refresh else 1000, abs=20)


def test_a_renewal_that_fails_does_not_fail_the_request(client: Client, wire: Wire) -> None:
    site = Site(client)
    cookie = site.login()
    wire.refused["PATCH"] = (507, "storage_full")
    assert site.fields(cookie) == {"user": "ada"}


def test_a_change_with_an_unknown_outcome_is_not_made_again(client: Client, wire: Wire) -> None:
    site = Site(client)
    cookie = site.login()
    wire.refused["PATCH"], wire.outcome = (504, "deadline_exceeded"), "unknown"
    wire.methods.clear()
    with pytest.raises(Unavailable):
        site.request(cookie, setting(theme="dark"))
    assert wire.methods == ["GET", "PATCH"]
    assert site.fields(site.login()) == {"user": "ada"}  # a new session can take another name


def test_a_request_that_does_not_use_its_session_touches_nothing(site: Site, wire: Wire) -> None:
    cookie = site.login(_permanent=True)
    wire.methods.clear()
    headers = site.request(cookie, lambda _: flask.render_template_string("static")).headers
    assert (wire.methods, headers.get("set-cookie"), headers.get("vary")) == ([], None, None)
    assert site.request(cookie, dict).headers["vary"] == "Cookie"


def test_a_session_too_large_for_a_map_is_stored_whole(client: Client) -> None:
    site, text = Site(client), "x" * 700_000
    grown = site.login()
    site.request(grown, setting(text=text))
    for cookie in (grown, site.login(text=text)):
        assert site.fields(cookie) == {"user": "ada", "text": text}


@pytest.mark.parametrize("is_plain", [False, True])
def test_a_session_of_an_old_client_stays_valid(client: Client, old_site: Site, is_plain: bool) -> None:
    site, cookie = Site(client), old_site.login(pair=(1, 2))
    if is_plain:
        stored = client.get(key_of(cookie))
        client.put(key_of(cookie), {"at": stored["at"], "value": stored["value"]}, ttl=100)
    site.app.config["PERMANENT_SESSION_LIFETIME"] = 1000
    assert site.fields(cookie) == {"user": "ada", "pair": (1, 2)}
    assert site.seconds_left(cookie) == pytest.approx(1000, abs=20)
    site.request(cookie, around(partial(site.request, cookie, setting(a=1)), setting(b=2)))
    assert site.fields(cookie) == old_site.fields(cookie) == {"user": "ada", "pair": (1, 2), "a": 1, "b": 2}
    site.request(cookie, around(partial(site.request, cookie, log_out), setting(c=3)))
    assert site.fields(cookie) == {}


def test_an_old_client_can_use_a_new_session(client: Client, old_site: Site) -> None:
    site = Site(client)
    cookie = site.login(gone=1)
    site.request(cookie, lambda session: (session.pop("gone"), session.update(a=1)))
    assert old_site.fields(cookie) == {"user": "ada", "a": 1}
    site.request(cookie, around(partial(old_site.request, cookie, setting(b=2)), setting(c=3)))
    assert site.fields(cookie) == {"user": "ada", "a": 1, "b": 2, "c": 3}
    cookie = site.login()
    old_site.request(cookie, log_out)
    assert site.fields(cookie) == {}
