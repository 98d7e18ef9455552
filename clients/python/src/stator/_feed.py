"""The change feed: its events, its position and when to reconnect. Without I/O."""

import json
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Generic, TypeAlias, TypeVar
from urllib.parse import unquote

from ._route import NoResponse, Request, Response, Route, Send, Sleep, Steps, failure, pause, target
from ._values import Codec, Entry, Merge, siblings
from .errors import UnavailableError

T = TypeVar("T")

MAX_SILENCE = 15.0
"""Nodes send a position at least every 10 s."""
MIN_HEALTHY = 1.0
ENDED = NoResponse("the feed has ended")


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


Event: TypeAlias = Put[T] | Delete | Position


class Feed(Generic[T]):
    def __init__(
        self, route: Route, bucket: str, codec: Codec[T], merge: Merge[T] | None, prefix: str, since: str, follow: bool
    ) -> None:
        self.has_ended = False
        self._route = route
        self._bucket = bucket
        self._codec = codec
        self._merge = merge
        self._query = {"prefix": prefix, "since": since, "follow": str(follow).lower()}
        self._follow = follow
        self._node = route.node
        self._partial = bytearray()
        self._result: Response | NoResponse = ENDED
        self._failures = 0
        self._deadline = 0.0
        self._connected = 0.0

    def connect(self) -> Steps[Send]:
        """The request to stream next."""
        yield from self.discover()
        self._node, self._connected = self._route.node, time.monotonic()
        self._partial.clear()
        self._result = ENDED
        return Send(self._node, Request("GET", target("changes", self._bucket, self._query)), MAX_SILENCE)

    def discover(self) -> Steps[None]:
        return self._route.discover(self._route.timeout / 4)

    def begin(self, status: int) -> None:
        if status != 200:
            self._result = Response(status, {}, b"")

    def fail(self, result: NoResponse) -> None:
        self._result = result

    def receive(self, chunk: bytes) -> Iterator[Event[T]]:
        if isinstance(self._result, Response):
            self._result = replace(self._result, body=self._result.body + chunk)
            return
        self._partial += chunk
        if b"\n" not in chunk:
            return
        *lines, self._partial = self._partial.split(b"\n")
        for line in filter(None, lines):
            event = json.loads(line)
            # The keys . and .. are sent as queries.
            key = unquote(event.get("key", "").removeprefix("?key="), errors="surrogateescape")
            match event["event"]:
                case "put":
                    self._failures = 0
                    yield Put(key, siblings(key, event["values"], event.get("context", ""), self._codec, self._merge))
                case "delete":
                    self._failures = 0
                    yield Delete(key)
                case "position":
                    self._query["since"] = event["position"]
                    self.has_ended = event["caught_up"] and not self._follow
                    # Even a feed that fails at once begins with a position.
                    if event["caught_up"] or time.monotonic() - self._connected > MIN_HEALTHY:
                        self._failures = 0
                    yield Position(event["position"], event["caught_up"])
                case "error":
                    error = failure(self._node, Response(event.get("status", 503), {}, bytes(line)))
                    # Otherwise the node cuts the connection next.
                    if not isinstance(error, UnavailableError):
                        raise error

    def recover(self) -> Steps[None]:
        """Moves on to the next node, or raises if that won't help or nothing has helped for the client's timeout."""
        if self.has_ended:
            return
        if not self._failures:
            self._deadline = time.monotonic() + self._route.timeout
        error = failure(self._node, self._result)
        self._route.leave(self._node)
        if not isinstance(error, UnavailableError) or time.monotonic() >= self._deadline:
            raise error
        self._failures += 1
        yield Sleep(pause(self._failures))
