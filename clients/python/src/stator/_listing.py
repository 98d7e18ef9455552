"""Listings and deletions by prefix, without I/O."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Generic, TypedDict, TypeVar

from ._route import NoResponse, Request, Route, Steps, failure, target
from ._stream import ENDED, Line, Stream
from ._values import Entry
from .errors import IndeterminateError, StatorError

T = TypeVar("T")

END_MARK = "stator-end-mark"
"""Asks for a last line, since a proxy may turn a cut connection into a proper end."""


class Range(TypedDict, total=False):
    """The keys of a listing. By default, all of them in the order of their bytes."""

    prefix: str
    start: str | None
    """The lowest key, in either direction."""
    end: str | None
    """The lowest key that is too high, in either direction."""
    descending: bool
    after: str | None
    """The cursor of the last key that was seen."""
    limit: int | None


@dataclass(frozen=True)
class ListedKey:
    """A key of a listing."""

    key: str
    cursor: str
    """Pass it as `after` to continue after this key."""


@dataclass(frozen=True)
class ListedEntry(ListedKey, Generic[T]):
    """A key of a listing, with its state."""

    entry: Entry[T]


class Listing(Stream[Line]):
    def __init__(self, route: Route, bucket: str, query: Mapping[str, object], limit: int | None) -> None:
        # Like any read, it leaves a frozen node early, and allows more time after each timeout.
        super().__init__(route, route.timeout / 4)
        self.has_ended = limit == 0
        self._bucket = bucket
        self._query = dict(query)
        self._left = limit
        self._expects_end_mark = False

    def _begin_attempt(self) -> Request:
        if len(self._route.nodes) == 1:
            self._max_silence = self._route.timeout
        return Request("GET", target("kv", self._bucket, self._query | {"limit": self._left}), {END_MARK: "true"})

    def begin(self, status: int, headers: Mapping[str, str]) -> None:
        self._expects_end_mark = END_MARK in headers
        super().begin(status, headers)

    def _read(self, line: Line) -> Iterator[Line]:
        if "end" in line:
            self.has_ended = True
            return
        self._failures, self._query["after"] = 0, line["cursor"]
        if self._left is not None:
            self._left -= 1
            self.has_ended = self._left == 0
        yield line

    def recover(self) -> Steps[None]:
        # An older node promises no end mark: its listing is complete if its response is.
        self.has_ended |= self._result is ENDED and not self._partial and not self._expects_end_mark
        if isinstance(self._result, NoResponse) and self._result.timed_out:
            self._max_silence = min(self._route.timeout, self._max_silence * 2)
        return super().recover()


class Deletion(Stream[int]):
    """Yields the number of keys deleted so far. Once begun, it isn't repeated, since that could remove later writes."""

    def __init__(self, route: Route, bucket: str, prefix: str, quorums: Mapping[str, object]) -> None:
        if not prefix:
            raise ValueError("the prefix must not be empty: to delete all keys, drop the bucket")
        super().__init__(route, route.timeout)
        query = {"prefix": prefix, **quorums, "region_confirms": route.region_confirms_of(bucket)}
        self._request = Request("DELETE", target("kv", bucket, query))
        self._deleted: int | None = None

    def _begin_attempt(self) -> Request:
        return self._request

    def _read(self, line: Line) -> Iterator[int]:
        self._deleted, self.has_ended = line["deleted"], line["done"]
        yield line["deleted"]

    def _error(self) -> StatorError:
        error = failure(self._node, self._result, is_write=True)
        if self._deleted is None:
            return error
        message = f"the deletion stopped after at least {self._deleted} keys: {error}"
        return IndeterminateError(message, error.status, error.code)
