"""Sessions of Flask that are kept in Quorate: `app.session_interface = Sessions(client)`.

The cookie holds only a random name of the session. A request saves only the fields that it has changed, and only if
the session still exists. So parallel requests keep each other's fields, and a session that has ended stays ended.
Only `clear()` and `regenerate()` end a session; one without fields still exists.

A session is stored in one of two forms:

- Plain: `{"at": microseconds, "value": the serialized session}`. A session that is too large for a map has this form.
  It is replaced whole, on the condition that it has not changed.
- A map with a field `.name` for each field of the session, and `created`. It has `at` and `value` too, because
  version 0.7.0 of this client requires them. Every change sets `copy`, which tells what a cut leaves of an ended map
  from the plain form.
"""

import contextlib
import functools
import hashlib
import secrets
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from flask import Flask, Request, Response
from flask.json.tag import TaggedJSONSerializer
from flask.sessions import SecureCookieSession, SessionInterface, SessionMixin

from ._answers import Conflict, Key, QuorateError, Record
from ._client import Client
from .merges import newest

REPLACED_SECONDS = 30
"""How long after a login a request with the previous cookie cannot begin a session, which would replace the new one."""

_Fields = dict[str, str]
"""The fields of a session, each serialized."""


class _Stored(NamedTuple):
    """A session as a request has found it."""

    name: str
    record: Record
    fields: _Fields


class Session(SecureCookieSession):
    """A session. It is read from the cluster when the request first uses it."""

    def __init__(self, initial: Any = None, name: str | None = None) -> None:
        super().__init__(initial)
        self.name = name
        """What the cookie holds. None without a cookie, and once the session has turned out not to exist."""
        self._cookie = name
        self._assigned: set[str] = set()
        self._read: Callable[[], None] | None = None
        self._stored: _Stored | None = None
        self._is_cleared = False
        self._needs_new_name = False

    def regenerate(self) -> None:
        """Keep the fields under a new name, and end the old one. Call it when a user logs in."""
        self._load()
        self._needs_new_name = self.modified = True

    def clear(self) -> None:
        """End the session. Fields that are set afterwards begin a new one, under a new name."""
        self._load()
        super().clear()
        self._is_cleared = self.modified = True

    def __setitem__(self, name: str, value: Any) -> None:
        self.update({name: value})

    def __ior__(self, values: Any) -> Session:  # type: ignore[override, misc]
        self.update(values)
        return self

    def update(self, /, *args: Any, **kwargs: Any) -> None:
        """Set fields. A login stores them even if they had these values before."""
        self._load()
        values = dict(*args, **kwargs)
        super().update(values)
        self._assigned.update(map(str, values))

    def _load(self) -> None:
        self.accessed = True
        if self._read:
            self._read()
            self._read = None


def _after_loading(name: str) -> Callable[..., Any]:
    """Return a method of a dictionary that reads the session first."""
    inherited = getattr(SecureCookieSession, name)

    def method(session: Session, /, *args: Any, **kwargs: Any) -> Any:
        session._load()
        return inherited(session, *args, **kwargs)

    return method


for _name in (
    *("__contains__", "__getitem__", "__delitem__", "__iter__", "__reversed__", "__len__", "__repr__"),
    *("__eq__", "__ne__", "__or__", "__ror__", "__reduce_ex__"),
    *("copy", "get", "items", "keys", "pop", "popitem", "setdefault", "values"),
):
    setattr(Session, _name, _after_loading(_name))


class _Change(NamedTuple):
    """What a request has done to the fields of its session."""

    written: _Fields
    removed: set[str]

    @classmethod
    def between(cls, old: _Fields, new: _Fields) -> _Change:
        return cls({name: text for name, text in new.items() if old.get(name) != text}, old.keys() - new.keys())

    def applied_to(self, fields: _Fields) -> _Fields:
        return {name: text for name, text in {**fields, **self.written}.items() if name not in self.removed}


class Sessions(SessionInterface):
    """Stores each session under `prefix` until it has been unused for `PERMANENT_SESSION_LIFETIME`."""

    serializer = TaggedJSONSerializer()

    def __init__(self, client: Client, prefix: str = "session/") -> None:
        self._client = client
        self._prefix = prefix

    def open_session(self, app: Flask, request: Request) -> Session:
        """Return the session that the cookie names, without reading it yet."""
        session = Session(name=request.cookies.get(self.get_cookie_name(app)) or None)
        session._read = functools.partial(self._read, session)
        return session

    def save_session(self, app: Flask, session: SessionMixin, response: Response) -> None:
        """Save what has changed, or else renew the session. A session that was not used is left alone."""
        assert isinstance(session, Session)  # noqa: S101
        if session.accessed or session.modified:
            response.vary.add("Cookie")
        if session._read and not session.modified:
            return
        session._load()
        lifetime = int(app.permanent_session_lifetime.total_seconds())
        if session._is_cleared and not session:
            if session.name:
                self._end(session.name)
            if session._cookie:
                response.delete_cookie(self.get_cookie_name(app), **self._cookie_attributes(app))
        elif self.should_set_cookie(app, session):
            if name := self._save(app, session, lifetime):
                expires = self.get_expiration_time(app, session)
                response.set_cookie(self.get_cookie_name(app), name, expires=expires, **self._cookie_attributes(app))
        elif session._stored and not session.permanent:  # a permanent one ends with its cookie, which is not refreshed
            self._renew(app, session._stored, lifetime)

    def _cookie_attributes(self, app: Flask) -> dict[str, Any]:
        return {
            "domain": self.get_cookie_domain(app),
            "path": self.get_cookie_path(app),
            "secure": self.get_cookie_secure(app),
            "httponly": self.get_cookie_httponly(app),
            "samesite": self.get_cookie_samesite(app),
            **({"partitioned": True} if app.config.get("SESSION_COOKIE_PARTITIONED") else {}),
        }

    def _key(self, name: str) -> str:
        """The key has a hash, so that nobody who lists keys can take over a session."""
        return self._prefix + hashlib.sha256(name.encode()).hexdigest()

    def _replaced_key(self, name: str) -> str:
        """The key that exists for a short time after a login has replaced a name."""
        return self._key(name) + "/replaced"

    def _read(self, session: Session) -> None:
        """Fill a session with what is stored under its name."""
        if not session.name:
            return
        record = self._client.read(self._key(session.name))
        values = self._values(record)
        if values is None:
            session.name = None
        else:
            session._stored = _Stored(session.name, record, self._serialized(values))
            dict.update(session, values)

    def _values(self, record: Record) -> dict[str, Any] | None:
        """Return the session that a record holds, if any."""
        # A map without `created` is only a change that was made while the session ended across a cut.
        stored = newest.join_all([value for value in record.values if "created" in value or "copy" not in value])
        if not stored or not stored["value"]:
            return None
        if "created" in stored:
            return self._deserialized(_fields(stored))
        return dict(self.serializer.loads(stored["value"]))

    def _serialized(self, values: Mapping[str, Any]) -> _Fields:
        return {str(name): self.serializer.dumps(value) for name, value in values.items()}

    def _deserialized(self, fields: _Fields) -> dict[str, Any]:
        return {name: self.serializer.loads(text) for name, text in fields.items()}

    def _plain(self, fields: _Fields) -> dict[str, Any]:
        """Return the plain form of a session."""
        return dict(newest.dump(None, self.serializer.dumps(self._deserialized(fields))))

    def _copy(self, fields: _Fields) -> dict[str, Any]:
        """Return the entries of a map that hold a copy of the whole session."""
        return {**self._plain(fields), "copy": True}

    def _save(self, app: Flask, session: Session, lifetime: int) -> str | None:
        """Store a session, and return its name if the browser needs a cookie."""
        if session._is_cleared or session._needs_new_name:
            return self._replace(session, lifetime)
        stored, fields = session._stored, self._serialized(session)
        if not stored:
            if not fields or (session._cookie and self._client.read(self._replaced_key(session._cookie)).values):
                return None
            return self._create(fields, lifetime)
        change = _Change.between(stored.fields, fields)
        exists = self._change(stored, change, lifetime) if any(change) else self._renew(app, stored, lifetime)
        # A needless cookie could reach the browser after that of a login.
        moves_end = session.permanent or stored.fields.get("_permanent") != fields.get("_permanent")
        return stored.name if exists and moves_end else None

    def _replace(self, session: Session, lifetime: int) -> str | None:
        """End a session, and return the name of its successor, if that has fields.

        If another request has ended the session first, the successor has only the fields that this request has set.
        """
        stored, fields = session._stored, self._serialized(session)
        old = stored.fields if stored and not session._is_cleared else {}
        own = {name: text for name, text in fields.items() if name in session._assigned or name not in old}
        last = self._values(self._client.read(stored.record.key)) if stored and not session._is_cleared else None
        if session._cookie and (own or last):
            self._client.put(self._replaced_key(session._cookie), True, ttl=REPLACED_SECONDS)
        if stored and self._end(stored.name) and last is not None:
            own = {**_Change.between(old, fields).applied_to(self._serialized(last)), **own}
        if session.permanent and "_permanent" not in own:
            session.permanent = False
        return self._create(own, lifetime) if own else None

    def _end(self, name: str) -> bool:
        """Delete a session, and return whether it existed."""
        return self._client.delete(self._key(name))

    def _create(self, fields: _Fields, lifetime: int) -> str:
        """Store a new session, and return its name."""
        name, plain = secrets.token_urlsafe(32), self._plain(fields)
        try:
            entries = {**_entries(fields), **plain, "created": plain["at"]}
            self._client.change_fields(self._key(name), set=entries, ttl=lifetime)
        except QuorateError as error:
            if error.outcome == "unknown":  # nobody knows the first name, so its session just expires
                name = secrets.token_urlsafe(32)
            elif not _needs_plain_form(error):
                raise
            self._client.put(self._key(name), plain, ttl=lifetime)
        return name

    def _change(self, stored: _Stored, change: _Change, lifetime: int) -> bool:
        """Change fields of a session, and return whether it still exists."""
        if stored.record.type == "map":
            entries = {**_entries(change.written), **self._copy(change.applied_to(stored.fields))}
            key, removed = stored.record.key, [f".{name}" for name in change.removed]
            try:
                after = self._client.change_fields(key, set=entries, remove=removed, ttl=lifetime, if_match="*")
            except Conflict:
                return False
            except QuorateError as error:
                if not _needs_plain_form(error):
                    raise
            else:
                if self._has_wrong_copy(after):
                    self._correct_copy(key)
                return True
        return self._rewrite(stored.record, change, lifetime)

    def _has_wrong_copy(self, entries: dict[str, Any]) -> bool:
        """Whether the copy in a map lacks the change of a parallel request."""
        return "created" in entries and self._serialized(self.serializer.loads(entries["value"])) != _fields(entries)

    def _correct_copy(self, key: Key) -> None:
        """Write the copy again. If another request changes the map first, that request corrects it."""
        with contextlib.suppress(QuorateError):  # the change itself is saved
            record = self._client.read(key)
            if record.type == "map" and self._has_wrong_copy(record.values[0]):
                self._client.change_fields(key, set=self._copy(_fields(record.values[0])), if_match=record.etag)

    def _renew(self, app: Flask, stored: _Stored, lifetime: int) -> bool:
        """Let the lifetime of a session begin anew, and return whether it did. A failure does not fail the request."""
        try:
            return self._client.renew(stored.record.key, lifetime)
        except QuorateError as error:
            app.logger.warning("session not renewed: %s", error)
            return False

    def _rewrite(self, record: Record, change: _Change, lifetime: int) -> bool:
        """Replace a session by its changed plain form, again if another request was faster. False if it has ended."""
        while (values := self._values(record)) is not None:
            plain = self._plain(change.applied_to(self._serialized(values)))
            try:
                self._client.put(record.key, plain, if_match=record.etag, ttl=lifetime)
            except Conflict as conflict:
                record = conflict.record
            else:
                return True
        return False


def _needs_plain_form(error: QuorateError) -> bool:
    """Whether a change was refused because the session is plain, or too large for a map."""
    return error.outcome == "not_applied" and error.status in (409, 413)


def _entries(fields: _Fields) -> _Fields:
    """Name the fields as a map does, apart from `at`, `value`, `copy` and `created`."""
    return {f".{name}": text for name, text in fields.items()}


def _fields(entries: dict[str, Any]) -> _Fields:
    """Return the fields of the session in a map."""
    return {name[1:]: text for name, text in entries.items() if name.startswith(".")}
