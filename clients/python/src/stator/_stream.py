"""Responses that arrive as lines of JSON, and when to reconnect. Without I/O."""

import json
import time
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any, Generic, TypeAlias, TypeVar
from urllib.parse import unquote

from ._route import NoResponse, Request, Response, Route, Send, Sleep, Steps, failure, pause
from .errors import IndeterminateError, StatorError, UnavailableError

T = TypeVar("T")
Line: TypeAlias = Mapping[str, Any]

ENDED = NoResponse("the response has ended early")


def key_of(line: Line) -> str:
    # The keys . and .. are sent as queries.
    return unquote(line["key"].removeprefix("?key="), errors="surrogateescape")


class Stream(Generic[T]):
    """The driver connects, reports what happens and recovers, until the stream `has_ended`."""

    def __init__(self, route: Route, max_silence: float) -> None:
        self.has_ended = False
        self._route = route
        self._max_silence = max_silence
        self._node = ""
        self._partial = bytearray()
        self._result: Response | NoResponse = ENDED
        self._failures = 0
        self._deadline = 0.0

    def _begin_attempt(self) -> Request:
        """The request that continues the stream."""
        raise NotImplementedError

    def _read(self, line: Line) -> Iterator[T]:
        raise NotImplementedError

    def _error(self) -> StatorError:
        return failure(self._node, self._result)

    def connect(self) -> Steps[Send]:
        """The request to stream next."""
        yield from self.discover()
        yield from self._route.probe_due_node(self._route.timeout / 4, is_retry=self._failures > 0)
        self._node = min(self._route.nodes.order(), key=lambda node: node == self._node)
        self._partial.clear()
        self._result = ENDED
        return self._route.address(self._node, self._begin_attempt(), self._max_silence)

    def discover(self) -> Steps[None]:
        return self._route.discover(self._route.timeout / 4)

    def begin(self, status: int, headers: Mapping[str, str]) -> None:
        if status == 200 and "stator-request-id" in headers:
            self._route.nodes.succeeded(self._node)
        else:
            self._result = Response(status, {}, b"")

    def fail(self, result: NoResponse) -> None:
        # A node cuts the connection after a problem, which says more.
        if self._result is ENDED:
            self._result = result

    def receive(self, chunk: bytes) -> Iterator[T]:
        if isinstance(self._result, Response):
            self._result = replace(self._result, body=self._result.body + chunk)
            return
        self._partial += chunk
        if b"\n" not in chunk:
            return
        *lines, self._partial = self._partial.split(b"\n")
        for text in filter(None, lines):
            try:
                line = json.loads(text)
            except ValueError:
                # A proxy may append its own error to a broken line.
                self._result = Response(502, {}, bytes(text))
                return
            if line.get("event") == "error" or "detail" in line:
                self._result = Response(line.get("status", 503), {}, bytes(text))
                if not isinstance(error := self._error(), UnavailableError):
                    raise error
                return
            yield from self._read(line)

    def recover(self) -> Steps[None]:
        """Moves on to the next node, or raises if that won't help or nothing has helped for the client's timeout."""
        if self.has_ended:
            return
        now, error = time.monotonic(), self._error()
        if not self._failures:
            self._deadline = now + self._route.timeout
        if isinstance(error, UnavailableError | IndeterminateError):
            self._route.nodes.failed(self._node, now)
        if not isinstance(error, UnavailableError) or now >= self._deadline:
            raise error
        if (wait := self._route.nodes.reserve_retry(now, self._deadline - now)) is None:
            raise error
        self._failures += 1
        yield Sleep(max(wait, pause(self._failures)))
