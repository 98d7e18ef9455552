"""The change feed: its events and its position. Without I/O."""

import time
from base64 import b64decode
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Generic, TypeAlias, TypeVar

from ._documents import Assembly, Field, Kind, members_of, unescape
from ._route import Request, Route, target
from ._stream import Line, Stream, key_of
from ._values import Codec, Entry, Merge, siblings

T = TypeVar("T")

MIN_HEALTHY = 1.0
MAX_SILENCE = 15.0
"""Nodes send a feed's position at least every 10 s."""


@dataclass(frozen=True)
class Put(Generic[T]):
    """The key has this state now."""

    key: str
    entry: Entry[T]


@dataclass(frozen=True)
class Delete:
    """The key was deleted or has expired."""

    key: str


@dataclass(frozen=True)
class Position:
    """Save it after processing all earlier events, and pass it as `since` to continue."""

    position: str
    caught_up: bool


@dataclass(frozen=True)
class Collection(Generic[T]):
    """The key is now a collection, of which all members follow. Forget those that it had."""

    key: str
    kind: Kind
    entry: Entry[T]
    """Its state without members."""


@dataclass(frozen=True)
class Members:
    """Some members of a collection. Without its last member, a collection doesn't exist."""

    key: str
    members: set[str] | dict[str, Field]
    """The names in a set, the fields of a map, or the scores of a sorted set by name."""
    removed: list[str]


Event: TypeAlias = Put[T] | Delete | Position
MemberEvent: TypeAlias = Put[T] | Delete | Position | Collection[T] | Members


class Feed(Stream[MemberEvent[T]]):
    def __init__(
        self,
        route: Route,
        bucket: str,
        codec: Codec[T],
        merge: Merge[T] | None,
        prefix: str,
        since: str,
        follow: bool,
        members: bool,
    ) -> None:
        super().__init__(route, MAX_SILENCE)
        self._bucket = bucket
        self._codec = codec
        self._merge = merge
        self._query = {
            "prefix": prefix,
            "since": since,
            "follow": str(follow).lower(),
            "members": "true" if members else None,
        }
        self._follow = follow
        self._by_member = members
        self._assembly: Assembly | None = None
        self._connected = 0.0

    def _begin_attempt(self) -> Request:
        # The next node sends an unfinished collection again.
        self._assembly, self._connected = None, time.monotonic()
        return Request("GET", target("changes", self._bucket, self._query))

    def _read(self, line: Line) -> Iterator[MemberEvent[T]]:
        if self._assembly and line["event"] != "members":
            whole, self._assembly = self._assembly, None
            key = key_of(whole.line)
            yield Delete(key) if whole.is_empty else Put(key, self._entry(whole.line, whole.values()))
        if line["event"] in ("put", "members", "delete"):
            self._failures = 0
        match line["event"]:
            case "put" if "paged" not in line:
                yield Put(key_of(line), self._entry(line, line["values"]))
            case "put" if self._by_member:
                yield Collection(key_of(line), line["paged"], self._entry(line, Assembly(line).values()))
            case "put":
                self._assembly = Assembly(line)
            case "members" if self._by_member:
                yield Members(key_of(line), members_of(b64decode(line["value"])), [*map(unescape, line["removed"])])
            case "members" if self._assembly:
                self._assembly.add(b64decode(line["value"]))
            case "delete":
                yield Delete(key_of(line))
            case "position":
                self._query["since"] = line["position"]
                self.has_ended = line["caught_up"] and not self._follow
                # Even a feed that fails at once begins with a position.
                if line["caught_up"] or time.monotonic() - self._connected > MIN_HEALTHY:
                    self._failures = 0
                yield Position(line["position"], line["caught_up"])

    def _entry(self, line: Line, values: list[Line]) -> Entry[T]:
        return siblings(key_of(line), values, line.get("context", ""), self._codec, self._merge)
