"""Discovery, failover and retries, without I/O.

An operation is a generator: it yields `Send` and `Sleep`, and the sync or async driver executes them.
"""

import json
import time
import uuid
from collections import Counter
from collections.abc import Generator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, TypeAlias, TypeVar
from urllib.parse import quote, urlencode

from ._nodes import RANDOM, Nodes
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
BASE_PROBE_TIMEOUT = 0.5
PROBE_ROUND_TRIPS = 4
"""TCP, TLS and the request."""
MAX_QUERY = 64_000
MIN_UPLOAD_RATE = 16 << 10
"""Bytes a second. An attempt gets more time for its body, which may share a slow link with others."""
TIME_PER_MEMBER = 0.01
"""A large update gets a larger share of the timeout, since a retry would start over."""
MAX_UPLOAD_TIMEOUTS = 6
"""The longest wait for a body that shows no progress, in timeouts."""
MAX_SETTLING = 10.0
"""The longest wait for the deadline of an attempt in doubt."""
MAX_DEADLINE_MS = 2**53
"""For an infinite timeout."""


@dataclass(frozen=True)
class Request:
    method: str
    target: str
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""
    repeatable: bool = True
    """Whether it may be sent again after an attempt with an unknown outcome."""
    harmless_if_late: bool = False
    """Set for a tally, which has an id, and for a batch of reads."""
    needs_id: bool = False
    """Set for a write of a strong key. All its attempts get the same idempotency key."""
    members: int = 0
    """How many members of a collection it changes."""

    @property
    def is_write(self) -> bool:
        return self.method not in ("GET", "HEAD")

    @property
    def needs_deadline(self) -> bool:
        """Whether a delayed attempt could undo a write that follows the acknowledged retry."""
        return self.is_write and self.repeatable and not self.harmless_if_late and not self.needs_id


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
    connect_timeout: float


@dataclass(frozen=True)
class Sleep:
    seconds: float


T = TypeVar("T")
Steps: TypeAlias = Generator[Send | Sleep, Response | NoResponse | None, T]


MEMBERS = Request("GET", "/v1/members")


def encode_query(query: Mapping[str, object]) -> str:
    given = {name: value for name, value in query.items() if value is not None}
    return urlencode(given, quote_via=quote, errors="surrogateescape")


def target(resource: str, bucket: str, query: Mapping[str, object]) -> str:
    if bucket in ("", ".", ".."):
        raise ValueError(f"{bucket!r} can't be the name of a bucket in a URL: choose another")
    if "key" in query and query["key"] in ("", None):
        raise ValueError("a key must not be empty")
    parameters = encode_query(query)
    if len(parameters) > MAX_QUERY:
        raise ValueError(f"the key is too long for a URL: use at most {MAX_QUERY} characters after percent-encoding")
    return f"/v1/{resource}/{quote(bucket, safe='')}?{parameters}"


def pause(attempt: int) -> float:
    """Exponential backoff with jitter."""
    return min(MAX_PAUSE, MIN_PAUSE * 2.0 ** min(attempt, 10)) * RANDOM.uniform(0.5, 1)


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
    # A proxy may send 503 after it has forwarded the request. A node's 503 has one of these headers.
    is_busy = status == 503 and ("stator-request-id" in result.headers or "retry-after" in result.headers)
    implies_refusal = status // 100 == 4 or status == 501 or is_busy
    outcome = problem.get("outcome") or ("refused" if implies_refusal else None)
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


def is_answer(request: Request, response: Response) -> bool:
    # A proxy's 404 doesn't mean that the key is missing.
    from_node = "stator-request-id" in response.headers
    return from_node and (response.status // 100 == 2 or (response.status in (300, 404) and not request.is_write))


class Route:
    """Finds the nodes of a cluster, and sends requests to them."""

    def __init__(self, seeds: list[str], timeout: float, *, discover: bool, region_confirms: int | str | None) -> None:
        if not timeout > 0:
            raise ValueError("timeout must be a positive number of seconds")
        self.timeout = timeout
        self.scheme = seeds[0].partition(":")[0]
        self.region_confirms = region_confirms
        self.nodes = Nodes(seeds, are_members=not discover)
        self.is_closing = False
        self._cluster: str | None = None
        self._member_ids: set[str] = set()
        self._probe_timeout = BASE_PROBE_TIMEOUT
        self._next_discovery = 0.0 if discover else float("inf")

    def region_confirms_of(self, bucket: str) -> int | str | None:
        return None if bucket.startswith("strong.") else self.region_confirms

    def address(self, node: str, request: Request, timeout: float, connect_timeout: float | None = None) -> Send:
        """Names the cluster to a discovered node: through a tunnel, 127.0.0.1:7411 may lead to another one."""
        if self._cluster and not self.nodes.is_seed(node):
            request = replace(request, headers={**request.headers, "stator-cluster": self._cluster})
        return Send(node, request, timeout, connect_timeout or timeout)

    def exchange(
        self, node: str, request: Request, timeout: float, connect_timeout: float | None = None
    ) -> Steps[Response | NoResponse]:
        result = yield self.address(node, request, timeout, connect_timeout)
        assert result is not None
        if isinstance(result, Response) and (millis := result.headers.get("stator-time", "")).isdecimal():
            # The response's travel time makes deadlines early, which is safe.
            self.nodes.set_clock_offset(node, float(millis) / 1000 - time.monotonic())
        return result

    def with_deadline(self, node: str, request: Request, expiry: float) -> Request:
        """Tells the node to write nothing after `expiry`, a monotonic time."""
        if (offset := self.nodes.clock_offset(node)) is None:
            offset = time.time() - time.monotonic()
        millis = int(min((expiry + offset) * 1000, MAX_DEADLINE_MS))
        return replace(request, headers={**request.headers, "stator-deadline": str(millis)})

    def idempotency_key(self) -> str:
        """A UUID of version 7. Nodes reject an old one, so their time counts if all of them are ahead."""
        now = time.time()
        if (offset := self.nodes.slowest_clock_offset()) is not None:
            now = max(now, time.monotonic() + offset)
        bits = int(now * 1000) << 80 | 7 << 76 | RANDOM.getrandbits(12) << 64 | 2 << 62 | RANDOM.getrandbits(62)
        return str(uuid.UUID(int=bits))

    def discover(self, timeout: float) -> Steps[None]:
        """Refreshes the list of members if that is due."""
        if (now := time.monotonic()) < self._next_discovery:
            return
        self._next_discovery = now + DISCOVERY_INTERVAL
        node = self.nodes.order()[0]
        result = yield from self.exchange(node, MEMBERS, timeout)
        if not isinstance(result, Response) or result.status >= 500:
            self._next_discovery = 0.0
            self.nodes.failed(node, time.monotonic())
            return
        self._probe_timeout = BASE_PROBE_TIMEOUT + PROBE_ROUND_TRIPS * (time.monotonic() - now)
        try:
            document = json.loads(result.body)
            serving = [member for member in document["members"] if member["state"] not in ("joining", "removed")]
            self.nodes.set_members([f"{self.scheme}://{member['http']}" for member in serving], now)
            self._cluster = document.get("cluster")
            self._member_ids = {member["id"] for member in document["members"]}
        except (ValueError, KeyError, TypeError):
            return  # The request that follows reports the cause.

    def probe_due_node(self, timeout: float, *, is_retry: bool) -> Steps[None]:
        """Lets a new or failed node get requests again if it responds."""
        if not (node := self.nodes.claim_probe(time.monotonic(), only_new=is_retry)):
            return
        result = yield from self.exchange(node, MEMBERS, min(timeout, self._probe_timeout))
        if not isinstance(result, Response) or result.status >= 500:
            return
        try:
            document = json.loads(result.body)
            cluster, ids = document.get("cluster"), {member["id"] for member in document["members"]}
        except (ValueError, AttributeError, KeyError, TypeError):
            cluster, ids = None, set()
        is_ours = self.nodes.is_seed(node) or (cluster and cluster == self._cluster)
        # An older node ignores the header that names the cluster. It is a last resort, if it knows one of our members.
        if "stator-request-id" in result.headers and (is_ours or ids & self._member_ids):
            self.nodes.passed_probe(node, is_last_resort=not is_ours)

    def send(self, request: Request, timeout: float | None = None) -> Steps[Response]:
        """Tries the nodes in turn until one decides, a retry is unsafe, or the time is over."""
        is_ordinary = request.target.startswith("/v1/kv/") and not request.target.startswith("/v1/kv/strong.")
        if self.region_confirms is not None and request.is_write and is_ordinary:
            request = replace(request, target=f"{request.target}&region_confirms={quote(str(self.region_confirms))}")
        attempts = Attempts(self, timeout)
        doubt: StatorError | None = None
        while True:
            result = yield from attempts.send(request)
            if isinstance(result, Response) and is_answer(request, result):
                attempts.report(has_failed=False)
                yield from attempts.settle()
                return result
            error = failure(attempts.node, result, is_write=request.is_write)
            if isinstance(error, ConditionFailedError):
                # The idempotency key would have revealed an earlier success.
                raise error
            if isinstance(error, IndeterminateError):
                doubt = error
                attempts.note_doubt()
            elif not isinstance(error, UnavailableError):
                raise doubt or error
            attempts.report(has_failed=True)
            if (doubt and not request.repeatable) or not (yield from attempts.back_off()):
                # A later refusal says nothing about the attempt in doubt.
                raise doubt or error


class Attempts:
    """Shares the timeout of one operation among the nodes."""

    node: str
    """That of the last attempt."""

    def __init__(self, route: Route, timeout: float | None = None) -> None:
        self._route = route
        self._timeout = timeout or route.timeout
        self._deadline = time.monotonic() + self._timeout
        # A frozen node keeps its connections open, so one attempt gets only a share of the time.
        self._share = self._timeout / 4
        # An attempt with less time would only turn a clear refusal into doubt.
        self._shortest = self._timeout / 10
        self._turns: Counter[str] = Counter()
        self._count = 0
        self._id: str | None = None
        self._status: int | None = None
        # The deadline that the last attempt carried, if any.
        self._expiry: float | None = None
        self._settled_at = 0.0

    def send(self, request: Request) -> Steps[Response | NoResponse]:
        route = self._route
        yield from route.discover(self._timeout / 4)
        yield from route.probe_due_node(self._timeout / 4, is_retry=self._count > 0)
        if request.needs_id:
            # After discovery, which tells the nodes' time.
            self._id = self._id or route.idempotency_key()
            request = replace(request, headers={**request.headers, "idempotency-key": self._id})
        self.node = min(route.nodes.order(), key=self._turns.__getitem__)
        result = yield from self._exchange(request)
        self._count += 1
        self._turns[self.node] += 1
        self._status = result.status if isinstance(result, Response) else None
        if isinstance(result, NoResponse) and result.timed_out:
            # A silent node misses its next turn: each other node may need a failed attempt to notice it too.
            self._turns[self.node] += 1
            self._share *= 1.5
        return result

    def _exchange(self, request: Request) -> Steps[Response | NoResponse]:
        share = self._share if len(self._route.nodes) > 1 else float("inf")
        upload = len(request.body) / MIN_UPLOAD_RATE
        work = request.members * TIME_PER_MEMBER
        # A slow upload or update looks like a frozen node, and may take all the time. So rule that out first.
        if upload + work > 2 * share:
            probe = yield from self._route.exchange(self.node, MEMBERS, self._limit(share))
            if isinstance(probe, NoResponse):
                return replace(probe, maybe_sent=False)
        # A node that responds may still be cut off from its peers, so leave time for a retry.
        work = min(work, min(self._limit(self._timeout) / 2, MAX_SETTLING) - upload)
        # Bytes in the socket's buffer show no progress, so an upload may outlast the timeout.
        share, overtime = self._limit(max(share, work)), min(upload, MAX_UPLOAD_TIMEOUTS * self._timeout)
        timeout, self._expiry = share + overtime, None
        if not request.repeatable:
            # Once it is sent, there is no other attempt to save time for.
            return (yield from self._route.exchange(self.node, request, self._limit(self._timeout) + overtime, timeout))
        if request.needs_deadline:
            self._expiry = time.monotonic() + share + upload
            request = self._route.with_deadline(self.node, request, self._expiry)
        return (yield from self._route.exchange(self.node, request, timeout))

    def _limit(self, timeout: float) -> float:
        return min(timeout, max(self._deadline - time.monotonic(), self._shortest))

    def report(self, *, has_failed: bool) -> None:
        if self._status == 429:
            return  # A rate limit says nothing about the node's health.
        if has_failed:
            self._route.nodes.failed(self.node, time.monotonic())
        else:
            self._route.nodes.succeeded(self.node)

    def note_doubt(self) -> None:
        """The last attempt is in doubt. It may still be in a proxy, or on its way to a replica."""
        if self._expiry is not None:
            self._settled_at = max(self._settled_at, min(self._expiry, time.monotonic() + MAX_SETTLING))

    def settle(self) -> Steps[None]:
        """Waits out the attempts in doubt, so that none undoes the caller's next write."""
        if self._settled_at and (wait := self._settled_at - time.monotonic()) > 0:
            yield Sleep(wait)

    def back_off(self) -> Steps[bool]:
        """Waits for the next attempt, or returns False if no time is left for one."""
        nodes, now = self._route.nodes, time.monotonic()
        max_wait = self._deadline - self._shortest - now
        if (wait := pause((self._count - 1) // len(nodes))) >= max_wait or self._route.is_closing:
            return False
        # Moving on from a dead node adds no load to the cluster, so it is free.
        if self._status or self._count >= len(nodes):
            if (budget_wait := nodes.reserve_retry(now, max_wait)) is None:
                return False
            wait = max(wait, budget_wait)
        yield Sleep(wait)
        return True
