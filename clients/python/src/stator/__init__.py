"""Client for Stator: `Client` blocks, and `AsyncClient` has the same methods for asyncio."""

from ._async import AsyncBucket, AsyncClient, AsyncCounter, AsyncLock, AsyncMap, AsyncSet
from ._feed import Delete, Event, Position, Put
from ._objects import Quorums
from ._sync import Bucket, Client, Counter, Lock, Map, Set
from ._types import Field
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
    "AsyncSet", "Bucket", "Client", "Codec", "ConditionFailedError", "Counter", "DecodeError", "Delete", "Entry",
    "Event", "Field", "IndeterminateError", "Lock", "LockHeldError", "LockLostError", "Map", "Position",
    "PositionExpiredError", "Put", "Quorums", "RefusedError", "Set", "SiblingsError", "StatorError", "UnavailableError",
    "latest",
]  # fmt: skip
