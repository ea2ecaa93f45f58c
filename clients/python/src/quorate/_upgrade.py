"""What the adapters need to work with a cluster of an older release, or one that is being upgraded."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import Any

from ._answers import Conflict, QuorateError, Record
from ._client import Client

MARKER_SECONDS = 5
"""Longer than a node works on a write."""

MARKER_ATTEMPTS = 20
"""After so many conflicts a key is simply deleted, so that constant writes cannot hold up a delete."""

_with_upgraded_cluster: weakref.WeakSet[Client] = weakref.WeakSet()
"""Clients whose cluster has taken a change. The feature level of a cluster never falls."""


def needs_whole_write(error: QuorateError) -> bool:
    """Whether a change was refused that a write of the whole value can make: the cluster or the value is unfit."""
    return error.outcome == "not_applied" and error.status in (405, 409, 413, 501)


def delete_in_order(client: Client, key: str, marker: Any, has_value: Callable[[Record], bool]) -> bool:
    """Delete a key so that no conditional write that is under way survives. Return whether it had a value.

    Nodes of release 0.1.0 refuse such a write if the key has another value by then, but not if it has none. So in a
    cluster that may have such nodes, the value is replaced by a `marker` that `has_value` takes for none.
    """
    if not is_upgraded(client, key):
        record = client.read(key)
        for _ in range(MARKER_ATTEMPTS):
            if not has_value(record):
                return False
            try:
                client.put(key, marker, if_match=record.etag, ttl=MARKER_SECONDS)
            except Conflict as conflict:
                record = conflict.record
            except QuorateError as error:
                if error.code != "member_too_old":
                    raise
                break
            else:
                return True
    return client.delete(key)


def is_upgraded(client: Client, doomed_key: str) -> bool:
    """Whether the cluster takes changes. It is tried on a key that is about to be deleted."""
    if client not in _with_upgraded_cluster:
        try:
            client.renew(doomed_key, MARKER_SECONDS)
        except QuorateError as error:
            if not needs_whole_write(error):
                raise
            return False
        _with_upgraded_cluster.add(client)
    return True
