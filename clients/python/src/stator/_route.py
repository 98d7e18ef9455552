"""Discovery, failover and retries, without I/O.

An operation is a generator: it yields `Send` and `Sleep`, and the sync or async driver executes them.
"""

import json
import random
import threading
import time
from collections.abc import Generator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, TypeAlias, TypeVar
from urllib.parse import quote, urlencode

from .errors import (
    AccessError,
    ConditionFailedError,
    IndeterminateError,
    PositionExpiredError,
    RefusedError,
    StatorError,
    UnavailableError,
)

DEFAULT_TIMEOUT = 10.0
DISCOVERY_INTERVAL = 30.0
MIN_PAUSE = 0.02
MAX_PAUSE = 0.5
MAX_QUERY = 64_000


@dataclass(frozen=True)
class Request:
    method: str
    target: str
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""
    repeatable: bool = True
    """Whether it may be sent again after an attempt with an unknown outcome."""

    @property
    def is_write(self) -> bool:
        return self.method not in ("GET", "HEAD")


@dataclass(frozen=True)
class Response:
    status: int
    headers: Mapping[str, str]
    body: bytes


@dataclass(frozen=True)
class NoResponse:
    cause: str
    maybe_sent: bool = True
    timed_out: bool = False


@dataclass(frozen=True)
class Send:
    node: str
    request: Request
    timeout: float


@dataclass(frozen=True)
class Sleep:
    seconds: float


T = TypeVar("T")
Steps: TypeAlias = Generator[Send | Sleep, Response | NoResponse | None, T]


def target(resource: str, bucket: str, query: Mapping[str, object]) -> str:
    if bucket in ("", ".", ".."):
        raise ValueError(f"{bucket!r} can't be the name of a bucket in a URL: choose another")
    if "key" in query and query["key"] in ("", None):
        raise ValueError("a key must not be empty")
    given = {name: value for name, value in query.items() if value is not None}
    parameters = urlencode(given, quote_via=quote, errors="surrogateescape")
    if len(parameters) > MAX_QUERY:
        raise ValueError(f"the key is too long for a URL: use at most {MAX_QUERY} characters after percent-encoding")
    return f"/v1/{resource}/{quote(bucket, safe='')}?{parameters}"


def pause(attempt: int) -> float:
    """Exponential backoff with jitter."""
    return min(MAX_PAUSE, MIN_PAUSE * 2.0 ** min(attempt, 10)) * random.uniform(0.5, 1)


def failure(node: str, result: Response | NoResponse, *, is_write: bool = False) -> StatorError:
    if isinstance(result, NoResponse):
        unknown = is_write and result.maybe_sent
        return (IndeterminateError if unknown else UnavailableError)(f"no response from {node}: {result.cause}")
    problem: dict[str, Any]
    try:
        problem = {**json.loads(result.body)}
    except (ValueError, TypeError):
        problem = {"detail": result.body[:200].decode(errors="replace").strip()}
    status, code = result.status, str(problem.get("type", "")).rpartition("/")[2] or None
    details = (f"{node} responded with {status}: {problem.get('detail') or 'is it a Stator node?'}", status, code)
    outcome = problem.get("outcome") or ("refused" if 400 <= status < 500 or status in (501, 503) else None)
    if is_write and outcome != "refused":
        return IndeterminateError(*details)
    if status == 412:
        error = ConditionFailedError(*details)
        error.version = problem.get("version") or 0
        return error
    # Of the 429s, only a rate limit passes by itself.
    if code == "too-fast" or status in (408, 500, 502, 503, 504):
        return UnavailableError(*details)
    return {401: AccessError, 403: AccessError, 410: PositionExpiredError}.get(status, RefusedError)(*details)


def _is_answer(request: Request, response: Response) -> bool:
    # A proxy's 404 doesn't mean that the key is missing.
    from_node = "stator-request-id" in response.headers
    return from_node and (response.status // 100 == 2 or (response.status in (300, 404) and not request.is_write))


class Route:
    """The known nodes. Requests go to the same one until it fails."""

    def __init__(self, seeds: list[str], timeout: float, *, discover: bool, region_confirms: int | str | None) -> None:
        if not timeout > 0:
            raise ValueError("timeout must be a positive number of seconds")
        self.timeout = timeout
        self.scheme = seeds[0].partition(":")[0]
        self._seeds = seeds
        self._region_confirms = region_confirms
        self._nodes = random.sample(seeds, len(seeds))
        self._next_discovery = 0.0 if discover else float("inf")
        self._mutex = threading.Lock()

    @property
    def node(self) -> str:
        return self._nodes[0]

    def leave(self, node: str) -> None:
        with self._mutex:
            if self._nodes[0] == node:
                self._nodes = [*self._nodes[1:], node]

    def discover(self, timeout: float) -> Steps[None]:
        """Refreshes the list of members if that is due."""
        if time.monotonic() < self._next_discovery:
            return
        self._next_discovery = time.monotonic() + DISCOVERY_INTERVAL
        node = self.node
        result = yield Send(node, Request("GET", "/v1/members"), timeout)
        if not isinstance(result, Response) or result.status >= 500:
            self._next_discovery = 0.0
            self.leave(node)
            return
        try:
            members = json.loads(result.body)["members"]
            found = {f"{self.scheme}://{m['http']}" for m in members if m["state"] not in ("joining", "removed")}
        except (ValueError, KeyError, TypeError):
            return  # The request that follows reports the cause.
        with self._mutex:
            kept = [known for known in self._nodes if known in found or known in self._seeds]
            new = list(found.difference(kept))
            self._nodes = kept + random.sample(new, len(new))

    def send(self, request: Request, timeout: float | None = None) -> Steps[Response]:
        """Tries the nodes in turn until one decides, a retry is unsafe, or the time is over."""
        is_ordinary = request.target.startswith("/v1/kv/") and not request.target.startswith("/v1/kv/strong.")
        if self._region_confirms is not None and request.is_write and is_ordinary:
            request = replace(request, target=f"{request.target}&region_confirms={quote(str(self._region_confirms))}")
        timeout = timeout or self.timeout
        deadline = time.monotonic() + timeout
        # A frozen node keeps its connections open, so one attempt gets only a share of the time.
        share = timeout / 4
        # An attempt with less time would only turn a clear refusal into doubt.
        shortest = timeout / 10
        doubt: StatorError | None = None
        silent: set[str] = set()
        attempt = 0
        while True:
            # A silent node misses its next turn: each other node may need a failed attempt to notice it too.
            while (skipped := self.node) in silent:
                silent.remove(skipped)
                self.leave(skipped)
            yield from self.discover(timeout / 4)
            node, left = self.node, max(deadline - time.monotonic(), shortest)
            result = yield Send(node, request, min(share, left) if len(self._nodes) > 1 else left)
            assert result is not None
            if isinstance(result, Response) and _is_answer(request, result):
                return result
            error = failure(node, result, is_write=request.is_write)
            if isinstance(error, ConditionFailedError):
                # The idempotency key would have revealed an earlier success.
                raise error
            if isinstance(error, IndeterminateError):
                doubt = error
            elif not isinstance(error, UnavailableError):
                raise doubt or error
            self.leave(node)
            if isinstance(result, NoResponse) and result.timed_out:
                silent.add(node)
                share *= 1.5
            wait = pause(attempt // len(self._nodes))
            if (doubt and not request.repeatable) or time.monotonic() + wait + shortest >= deadline:
                # A later refusal says nothing about the attempt in doubt.
                raise doubt or error
            yield Sleep(wait)
            attempt += 1
