"""Client for Stator: `Client` blocks, and `AsyncClient` has the same methods for asyncio."""

from ._async import AsyncBucket, AsyncClient, AsyncCounter, AsyncLock, AsyncMap, AsyncSet, AsyncSortedSet
from ._documents import Field, Kind
from ._feed import Collection, Delete, Event, MemberEvent, Members, Position, Put
from ._listing import ListedEntry, ListedKey
from ._objects import Quorums
from ._sync import Bucket, Client, Counter, Lock, Map, Set, SortedSet
from ._types import Page
from ._values import BYTES, JSON, TEXT, Codec, Entry, latest
from .errors import (
    AccessError,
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
    "AsyncSet", "AsyncSortedSet", "Bucket", "Client", "Codec", "Collection", "ConditionFailedError", "Counter",
    "DecodeError", "Delete", "Entry", "Event", "Field", "IndeterminateError", "Kind", "ListedEntry", "ListedKey",
    "Lock", "LockHeldError", "LockLostError", "Map", "MemberEvent", "Members", "Page", "Position",
    "PositionExpiredError", "Put", "Quorums", "RefusedError", "Set", "SiblingsError", "SortedSet", "StatorError",
    "UnavailableError", "latest",
]  # fmt: skip
