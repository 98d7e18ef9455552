"""The use of httpx that the sync and async clients share."""

from collections.abc import Sequence
from typing import Any

import httpx

from . import _settings
from ._route import DEFAULT_TIMEOUT, NoResponse, Response, Route, Send
from ._types import Writers

ENDED = NoResponse("the feed has ended")
MAX_IN_FLIGHT = 16
"""With more connections, the bookkeeping of httpx's pool costs more than concurrency gains."""


class ClientState:
    def __init__(self, endpoints: str | Sequence[str] | None, options: _settings.Options) -> None:
        if unknown := options.keys() - _settings.Options.__annotations__.keys():
            raise TypeError(f"unknown options: {', '.join(sorted(unknown))}")
        seeds = _settings.endpoints(endpoints)
        self.route = Route(seeds, options.get("timeout", DEFAULT_TIMEOUT), discover=options.get("discover", True))
        self.writers = Writers()
        self.httpx_options: dict[str, Any] = {
            "headers": _settings.headers(options),
            "verify": _settings.tls(options, self.route.scheme),
            # Feeds and renewals of locks must never wait for a connection.
            "limits": httpx.Limits(max_connections=None, max_keepalive_connections=MAX_IN_FLIGHT),
            "trust_env": False,
        }


def arguments(send: Send) -> dict[str, Any]:
    request = send.request
    return {
        "method": request.method,
        "url": send.node + request.target,
        "headers": request.headers,
        "content": request.body,
        "timeout": send.timeout,
    }


def response(received: httpx.Response) -> Response:
    return Response(received.status_code, received.headers, received.content)


def no_response(error: httpx.TransportError) -> NoResponse:
    return NoResponse(
        str(error) or type(error).__name__,
        maybe_sent=not isinstance(error, httpx.ConnectError | httpx.ConnectTimeout),
        timed_out=isinstance(error, httpx.TimeoutException),
    )
