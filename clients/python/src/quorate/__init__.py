"""A client for Quorate, a leaderless, always-writable key-value store.

`Client` is for threads and `AsyncClient` for asyncio. `add`, `insert`, `remove`, `change_fields` and `change_scores`
change counters, sets, maps and sorted sets; `update` changes any other value.
"""

from . import merges
from ._answers import BatchError, Conflict, Key, QuorateError, Record, Unavailable, Written
from ._client import AsyncClient, Client
from ._lock import AsyncLock, Lock, LockBusy, LockLost
from ._mirror import AsyncMirror, Mirror
from ._values import Blob, ExactNumber
from ._watch import Event, Watch

__all__ = [
    "AsyncClient",
    "AsyncLock",
    "AsyncMirror",
    "BatchError",
    "Blob",
    "Client",
    "Conflict",
    "Event",
    "ExactNumber",
    "Key",
    "Lock",
    "LockBusy",
    "LockLost",
    "Mirror",
    "QuorateError",
    "Record",
    "Unavailable",
    "Watch",
    "Written",
    "merges",
]
