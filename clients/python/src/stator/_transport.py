"""The use of httpx that the sync and async clients share."""

import os
import ssl
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Generic, TypeVar

import httpx

from . import _settings, _tls
from ._duration import seconds
from ._resolver import Resolver
from ._route import DEFAULT_TIMEOUT, NoResponse, Response, Route, Send, Sleep, Steps
from ._types import Writers

T = TypeVar("T")

MAX_IN_FLIGHT = 16
"""With more connections, the bookkeeping of httpx's pool costs more than concurrency gains."""
MAX_IDLE_CONNECTIONS = 64
MAX_IDLE_TIME = 20.0
"""Nodes close a connection after 60 s."""
HEADER_ENCODING = "latin-1"
"""One character for each byte, so that an update can send any metadata back."""


class BaseDriver:
    def __init__(self, endpoints: str | Sequence[str] | None, options: _settings.Options) -> None:
        _settings.check_names(options, _settings.Options)
        seeds = _settings.endpoints(endpoints, options)
        timeout, discover = seconds(options.get("timeout", DEFAULT_TIMEOUT)), options.get("discover", True)
        self.route = Route(seeds, timeout, discover=discover, region_confirms=options.get("region_confirms"))
        self.writers = Writers()
        self.httpx_options: dict[str, Any] = {"headers": _settings.headers(options), "trust_env": False}
        self.transport_options: dict[str, Any] = {
            "verify": _tls.context(options, self.route.scheme),
            # Feeds and renewals of locks must never wait for a connection.
            "limits": httpx.Limits(
                max_connections=None, max_keepalive_connections=MAX_IDLE_CONNECTIONS, keepalive_expiry=MAX_IDLE_TIME
            ),
            "trust_env": False,
        }
        self._seeds = seeds
        self.resolver = Resolver(seeds)
        self._open()
        self._pid = os.getpid()

    def check_fork(self) -> None:
        """A forked process must not use its parent's connections, tallies or mutexes."""
        if self._pid != os.getpid():
            self.route.nodes.after_fork()
            self.writers.after_fork()
            self.resolver = Resolver(self._seeds)
            self._open()
            self._pid = os.getpid()

    def check_open(self) -> None:
        if self.is_closed:
            raise RuntimeError("the client is closed")

    @contextmanager
    def attempt(self, report: Callable[[NoResponse], None]) -> Iterator[None]:
        """Like `on_failure`. An operation that outlives its client must still report its earlier attempts."""
        try:
            with on_failure(report):
                yield
        except RuntimeError:
            if not self.is_closed:
                raise
            report(NoResponse("the client was closed"))

    @property
    def is_closed(self) -> bool:
        raise NotImplementedError

    def _open(self) -> None:
        """Creates the pool of connections and its limits."""
        raise NotImplementedError


class Operation(Generic[T]):
    """Iterates over steps. The driver reports the result of each `Send`, and finds the `value` here at the end."""

    value: T

    def __init__(self, steps: Steps[T]) -> None:
        self._steps = steps
        self._result: Response | NoResponse | None = None

    def __iter__(self) -> Iterator[Send | Sleep]:
        try:
            while True:
                result, self._result = self._result, None
                yield self._steps.send(result)
        except StopIteration as stop:
            self.value = stop.value

    def receive(self, response: httpx.Response) -> None:
        response.headers.encoding = HEADER_ENCODING
        self._result = Response(response.status_code, response.headers, response.content)

    def fail(self, failure: NoResponse) -> None:
        self._result = failure


def arguments(send: Send) -> dict[str, Any]:
    request = send.request
    return {
        "method": request.method,
        "url": send.node + request.target,
        "headers": {name: text.encode(HEADER_ENCODING) for name, text in request.headers.items()},
        "content": request.body,
        "timeout": httpx.Timeout(send.timeout, connect=send.connect_timeout),
    }


@contextmanager
def on_failure(report: Callable[[NoResponse], None]) -> Iterator[None]:
    """Reports a failed connection instead of raising its error."""
    try:
        yield
    # With asyncio, httpx doesn't wrap the TLS errors that follow the handshake.
    except (httpx.TransportError, ssl.SSLError) as error:
        maybe_sent = not isinstance(error, httpx.ConnectError | httpx.ConnectTimeout)
        report(NoResponse(str(error) or type(error).__name__, maybe_sent, isinstance(error, httpx.TimeoutException)))
