"""Values as they are sent and received. A value comes back as it was written, or cannot be written."""

import base64
import json
import re
from typing import Any, NoReturn

JSON = "application/json"
UNKNOWN = "application/octet-stream"

_JSON_TYPE = re.compile(r"application/json(; ?charset=utf-8)?", re.IGNORECASE)
_MEDIA_TYPE = re.compile(r"(?=.*/)[\t -~]{1,1024}")
_NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?")
_scalar = json.JSONEncoder(ensure_ascii=False, allow_nan=False).encode


class Blob(bytes):
    """Bytes that know their content type. It is kept when they are written again."""

    content_type: str

    def __new__(cls, data: bytes, content_type: str = UNKNOWN) -> Blob:
        blob = super().__new__(cls, data)
        blob.content_type = content_type
        return blob


class ExactNumber(float):
    """A JSON number that `float` would write differently. It counts as the nearest float, and is written as `text`."""

    text: str

    def __new__(cls, text: str) -> ExactNumber:
        if not _NUMBER.fullmatch(text):
            raise ValueError(f"{text!r} is not a JSON number")
        number = super().__new__(cls, text)
        number.text = text
        return number

    def __reduce__(self) -> tuple[type[ExactNumber], tuple[str]]:
        return ExactNumber, (self.text,)


def encode(value: Any, content_type: str | None) -> tuple[str, bytes]:
    """The content type and the body that store a value: bytes as they are, all else as JSON."""
    if isinstance(value, bytes):
        content_type = (content_type or (value.content_type if isinstance(value, Blob) else UNKNOWN)).strip()
        if not _MEDIA_TYPE.fullmatch(content_type):
            raise ValueError(f"{content_type!r} is not a content type such as 'text/plain'")
        return content_type, bytes(value)
    if content_type and not _JSON_TYPE.fullmatch(content_type):
        raise TypeError(f"only bytes can be stored as {content_type}: encode the value first")
    return JSON, to_json(value).encode()


def decode(content_type: str, body: bytes) -> Any:
    """The value that a content type and a body stand for."""
    if _JSON_TYPE.fullmatch(content_type):
        try:
            return from_json(body)
        except ValueError:
            pass  # `/v1/` takes any bytes with any type
    return Blob(body, content_type)


def from_stored(value: Any) -> Any:
    """A value of a list or a conflict, where bytes are written as an object of their `type` and their `base64`."""
    if not isinstance(value, dict) or value.keys() != {"type", "base64"}:
        return value
    media, text = value["type"], value["base64"]
    if not (isinstance(media, str) and _MEDIA_TYPE.fullmatch(media) and media == media.strip()):
        return value
    try:
        body = base64.b64decode(text)
    except TypeError, ValueError:
        return value
    return decode(media, body) if base64.b64encode(body).decode() == text else value


def to_stored(value: Any) -> str:
    """The JSON text that `from_stored` reads as this value."""
    content_type, body = encode(value, None)
    if _JSON_TYPE.fullmatch(content_type):
        parsed, content_type = from_json(body), JSON
        if from_stored(parsed) is parsed:  # otherwise it has the form of bytes by chance
            return body.decode()
    return to_json({"type": content_type, "base64": base64.b64encode(body).decode()})


def to_json(value: Any, *, sort: bool = False, field: str | None = None) -> str:
    """The JSON text of a value. With `sort`, equal values have equal texts. Errors name the `field` that holds it."""
    if isinstance(value, dict):
        for name in value:
            if not isinstance(name, str):
                raise TypeError(f"the keys of a JSON object must be strings, got {name!r}: convert it with str()")
        names = sorted(value) if sort else value
        return (
            "{" + ",".join([f"{_scalar(name)}:{to_json(value[name], sort=sort, field=name)}" for name in names]) + "}"
        )
    if isinstance(value, (list, tuple)):
        return "[" + ",".join([to_json(element, sort=sort, field=field) for element in value]) + "]"
    if value is not None and not isinstance(value, (str, int, float)):
        raise TypeError(_why_no_json(value, field))
    return value.text if isinstance(value, ExactNumber) else _scalar(value)


def _why_no_json(value: object, field: str | None) -> str:
    what = "Cannot store the value" if field is None else f"Cannot store the field {field!r}"
    if isinstance(value, (bytes, bytearray, memoryview)):
        return f"{what}: JSON cannot hold bytes. Encode them as base64, or `put` them under their own key"
    return f"{what}: {type(value).__name__} is not a JSON type. Use a dict, list, str, number, bool or None"


def from_json(body: bytes) -> Any:
    """The value of a JSON text."""
    return json.loads(body.decode(), parse_float=_float, parse_constant=_no_json)


def _float(text: str) -> float:
    number = float(text)
    return number if repr(number) == text else ExactNumber(text)


def _no_json(text: str) -> NoReturn:
    raise ValueError(f"{text} is not JSON")
