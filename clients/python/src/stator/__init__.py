"""Client for Stator: `Client` blocks, and `AsyncClient` has the same methods for asyncio."""

from ._async import AsyncBucket, AsyncClient, AsyncCounter, AsyncLock, AsyncMap, AsyncSet, AsyncSortedSet
from ._documents import Field, Kind
from ._duration import Duration
from ._feed import Collection, Delete, Event, MemberEvent, Members, Position, Put
from ._listing import ListedEntry, ListedKey, Range
from ._objects import Properties, Quorums
from ._sync import Bucket, Client, Counter, Lock, Map, Set, SortedSet
from ._types import Page
from ._values import BYTES, JSON, TEXT, Codec, Entry, latest
from .errors import (
    AccessError,
    BatchError,
    ConditionFailedError,
    DecodeError,
    IndeterminateError,
    LockHeldError,
    LockLostError,
    PositionExpiredError,
    RefusedError,
    SiblingsError,
    StatorError,
    UnavailableError,
)

__all__ = [
    "BYTES", "JSON", "TEXT", "AccessError", "AsyncBucket", "AsyncClient", "AsyncCounter", "AsyncLock", "AsyncMap",
    "AsyncSet", "AsyncSortedSet", "BatchError", "Bucket", "Client", "Codec", "Collection", "ConditionFailedError",
    "Counter", "DecodeError", "Delete", "Duration", "Entry", "Event", "Field", "IndeterminateError", "Kind",
    "ListedEntry", "ListedKey", "Lock", "LockHeldError", "LockLostError", "Map", "MemberEvent", "Members", "Page",
    "Position", "PositionExpiredError", "Properties", "Put", "Quorums", "Range", "RefusedError", "Set", "SiblingsError",
    "SortedSet", "StatorError", "UnavailableError", "latest",
]  # fmt: skip
