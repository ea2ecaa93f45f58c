"""A client for Quorate, a leaderless, always-writable key-value store.

`Client` is for threads and `AsyncClient` for asyncio. `add`, `insert`, `remove` and `change_fields` change counters,
sets and maps; `update` changes any other value.
"""

from . import merges
from ._answers import Conflict, Key, QuorateError, Record, Unavailable, Written
from ._client import AsyncClient, Client
from ._values import Blob, ExactNumber

__all__ = [
    "AsyncClient",
    "Blob",
    "Client",
    "Conflict",
    "ExactNumber",
    "Key",
    "QuorateError",
    "Record",
    "Unavailable",
    "Written",
    "merges",
]
