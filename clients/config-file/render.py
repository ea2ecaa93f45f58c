"""Keeps a file current with the keys of a prefix, as confd does for etcd and Consul."""

import argparse
import json
import logging
import os
import shutil
import subprocess
import sys
from pathlib import Path
from string import Template

from quorate import Client, Key, QuorateError, Record

log = logging.getLogger("render")


class KeyTemplate(Template):
    """`${db/host}` stands for the value of that key below the prefix. Any other `$` stays as it is."""

    pattern = r"\$\{(?P<braced>[^}\s]+)\}|(?P<escaped>(?!))|(?P<named>(?!))|(?P<invalid>(?!))"  # type: ignore[assignment]


class Texts(dict[str, str]):
    """The values below a prefix as text. Only those that the template names have to be usable."""

    def __init__(self, prefix: str, records: dict[Key, Record]) -> None:
        self.prefix, self.records = prefix, records

    def __missing__(self, name: str) -> str:
        key = self.prefix + name
        if key not in self.records:
            raise ValueError(f"the key {key!r} has no value")
        text, *others = {as_text(value) for value in self.records[key].values}
        if others:
            raise ValueError(f"the key {key!r} has conflicting values: write the one that should stay")
        return text


def as_text(value: object) -> str:
    """Strings and bytes stand for themselves, and everything else is written as JSON."""
    if isinstance(value, bytes):
        return value.decode()
    return value if isinstance(value, str) else json.dumps(value)


def replace_file(path: Path, content: bytes) -> bool:
    """Replace a file so that a reader sees the old or the new content, never a part. Return whether it differed."""
    if path.exists() and path.read_bytes() == content:
        return False
    new = path.with_name(f".{path.name}.new")
    new.unlink(missing_ok=True)
    with os.fdopen(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:  # values may be secrets
        if path.exists():
            shutil.copymode(path, new)
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    new.replace(path)
    return True


def follow(client: Client, prefix: str, template: Template, output: Path, reload: str | None) -> None:
    """Write the file now and after each change."""
    with client.mirror(prefix) as mirror:
        for records in mirror.snapshots():
            try:
                text = template.substitute(Texts(prefix, records))
            except ValueError as error:
                log.warning("%s not updated: %s", output, error)
                continue
            if replace_file(output, text.encode()):
                log.info("%s updated", output)
                if reload and (status := subprocess.call(reload, shell=True)):  # noqa: S602
                    log.warning("the reload command exited with status %d", status)


def main() -> None:
    """Run until Ctrl-C, or until the nodes refuse the token."""
    parser = argparse.ArgumentParser(description=__doc__, epilog="A token is read from QUORATE_TOKEN.")
    parser.add_argument("prefix")
    parser.add_argument("template", type=Path)
    parser.add_argument("output", type=Path)
    parser.add_argument("--endpoints", default="127.0.0.1:8080,127.0.0.1:8090,127.0.0.1:8100")
    parser.add_argument("--ca-file", help="the authority that signs the certificates of the nodes")
    parser.add_argument("--reload", metavar="COMMAND", help="a shell command to run after each change of the file")
    given = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    try:
        template = KeyTemplate(given.template.read_text(encoding="utf-8-sig"))
        client = Client(given.endpoints.split(","), token=os.environ.get("QUORATE_TOKEN"), ca_file=given.ca_file)
        follow(client, given.prefix, template, given.output, given.reload)
    except (QuorateError, OSError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        pass


if __name__ == "__main__":
    main()
