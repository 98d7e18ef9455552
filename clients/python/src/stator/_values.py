"""Values, their encodings and their siblings."""

from base64 import b64decode
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Generic, TypeAlias, TypeVar

from . import _json
from .errors import DecodeError, SiblingsError

T = TypeVar("T")
Merge: TypeAlias = Callable[[list[T]], T]


@dataclass(frozen=True)
class Codec(Generic[T]):
    """Converts the values of a bucket to and from bytes."""

    content_type: str
    encode: Callable[[T], bytes]
    decode: Callable[[bytes], T]


JSON: Codec[Any] = Codec("application/json", _json.dumps, _json.loads)
TEXT: Codec[str] = Codec("text/plain; charset=utf-8", str.encode, bytes.decode)
BYTES: Codec[bytes] = Codec("application/octet-stream", lambda value: bytes(memoryview(value)), bytes)


def latest(values: list[T]) -> T:
    """A merge function that keeps the sibling written last."""
    return values[-1]


@dataclass(frozen=True)
class Entry(Generic[T]):
    """The state of a key, as one read saw it. Values are decoded on first use."""

    key: str
    raw: list[bytes]
    context: str
    """A write with this context replaces these values."""
    version: int
    """The version of a strong key; 0 if it has no value, in other buckets, and in the feed."""
    expires: str | None
    """When the last of the values expires (RFC 3339), if all do."""
    _codec: Codec[T]
    _merge: Merge[T] | None

    @cached_property
    def values(self) -> list[T]:
        """All siblings, oldest first. Empty if the key has no value."""
        try:
            return [self._codec.decode(value) for value in self.raw]
        except Exception as error:
            advice = "open its bucket with another codec, such as stator.TEXT, or use .raw"
            raise DecodeError(f"the value of {self.key!r} can't be decoded ({error}): {advice}") from error

    @cached_property
    def value(self) -> T | None:
        """The value, merged if there are siblings."""
        if len(self.values) <= 1:
            return self.values[0] if self.values else None
        if self._merge is None:
            raise SiblingsError(f"the key has {len(self.raw)} concurrent values: pass a merge function, or use .values")
        return self._merge(self.values)


def siblings(
    key: str, documents: Iterable[Mapping[str, Any]], context: str, codec: Codec[T], merge: Merge[T] | None
) -> Entry[T]:
    live = sorted((sibling for sibling in documents if not sibling.get("deleted")), key=lambda s: s["written_at"])
    expiries = [sibling.get("expires_at", "") for sibling in live]
    expires = max(expiries, default=None) if all(expiries) else None
    return Entry(key, [b64decode(sibling["value"]) for sibling in live], context, 0, expires, codec, merge)
