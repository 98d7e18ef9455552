"""Counters, sets and maps, without I/O."""

import json
import math
import secrets
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Generic, Literal, Self, TypeVar

from . import _json
from ._documents import (
    MEDIA_TYPE,
    Field,
    Kind,
    NewField,
    convert,
    encode_field,
    encode_number,
    escape,
    kind_of,
    members_of,
    unescape,
)
from ._duration import Duration, ttl_of
from ._objects import is_strong
from ._route import Request, Route, Steps, target
from .errors import RefusedError

T = TypeVar("T")

MAX_INCREMENTS_IN_FLIGHT = 8
"""Each needs a writer id, of which a counter remembers 1,000."""
MAX_IDLE_COUNTERS = 10_000
MAX_WRITER_IDLE_MS = 300_000
"""Half of the time for which nodes accept an id; the rest is for retries."""
MAX_TOTAL = 2**63 - 1
DEFAULT_PAGE = 100


@dataclass(frozen=True)
class Page(Generic[T]):
    """Some members of a collection."""

    members: T
    next: str | None
    """Pass it as `after` to get the next page. None after the last one."""


@dataclass(frozen=True)
class Tally:
    """The sum of one writer's increments. Nodes count it once, however often it is sent."""

    writer: str
    sequence: int
    total: int
    since: int

    @classmethod
    def first(cls, amount: int) -> Self:
        return cls(secrets.token_hex(16), 1, amount, time.time_ns() // 1_000_000)


class Writers:
    """The last acknowledged tallies of a client, by counter. Each is used by one increment at a time."""

    def __init__(self) -> None:
        self._idle: dict[tuple[object, ...], list[Tally]] = {}
        self._mutex = threading.Lock()

    def after_fork(self) -> None:
        self._idle, self._mutex = {}, threading.Lock()

    def add(self, counter: tuple[object, ...], amount: int, send: Callable[[Any], Steps[Any]]) -> Steps[Any]:
        now = time.time_ns() // 1_000_000
        with self._mutex:
            idle = self._idle.get(counter)
            last = idle.pop() if idle else None
        if last is None or now - last.since > MAX_WRITER_IDLE_MS or abs(last.total + amount) > MAX_TOTAL:
            tally = Tally.first(amount)
        else:
            tally = Tally(last.writer, last.sequence + 1, last.total + amount, last.since)
        # After an error the total is in doubt, so the writer is dropped.
        try:
            result = yield from send({"tally": vars(tally)})
        except RefusedError as error:
            if error.code != "typed-invalid" or tally.sequence == 1:
                raise
            # A drop or a restore has ended this writer. Nothing was written, so a new one can't count twice.
            tally = Tally.first(amount)
            now = tally.since
            result = yield from send({"tally": vars(tally)})
        with self._mutex:
            self._idle[counter] = [*self._idle.pop(counter, []), Tally(tally.writer, tally.sequence, tally.total, now)]
            if len(self._idle) > MAX_IDLE_COUNTERS:
                del self._idle[next(iter(self._idle))]
        return result


class TypedSteps:
    def __init__(self, route: Route, writers: Writers, bucket: str, key: str) -> None:
        self._route = route
        self._writers = writers
        self._bucket = bucket
        self._key = key

    def _delete(self) -> Steps[None]:
        """Deletes the object. Not repeated after a lost response, since that could remove later updates."""
        yield from self._route.send(Request("DELETE", self._target(), repeatable=False))

    def _expire(self, ttl: Duration | Literal["never"]) -> Steps[None]:
        """Lets the existing object expire after `ttl`."""
        yield from self._route.send(Request("POST", self._target(renew=ttl if ttl == "never" else ttl_of(ttl))))

    def _target(self, **query: object) -> str:
        return target("kv", self._bucket, {"key": self._key, **query})

    def _read(self, kind: str, expected: type | tuple[type, ...], **query: object) -> Steps[Any]:
        response = yield from self._route.send(Request("GET", self._target(**query)))
        if response.status == 404:
            return None
        is_typed = response.headers.get("content-type") == MEDIA_TYPE
        if response.status == 200 and (is_typed or response.body.removeprefix(b"-").isdigit()):
            value = convert(_json.loads(response.body), unescape)
            if isinstance(value, expected):
                return value
        raise self._wrong_type(kind)

    def _read_page(self, kind: Kind, empty: T, limit: int, after: str | None) -> Steps[Page[T]]:
        response = yield from self._route.send(Request("GET", self._target(limit=limit, after=after or None)))
        if response.status == 404:
            return Page(empty, None)
        if kind_of(response.body) != kind:
            raise self._wrong_type(kind)
        return Page(members_of(response.body), response.headers.get("stator-next"))

    def _wrong_type(self, kind: str) -> RefusedError:
        return RefusedError(f"{self._bucket}/{self._key} is not a {kind}: use another key", code="wrong-type")

    def _post(self, update: Mapping[str, object], *, repeatable: bool = True, is_tally: bool = False) -> Steps[Any]:
        body = _json.dumps(update)
        # Strong buckets promise atomic updates, and these have no id there.
        repeatable = repeatable and not is_strong(self._bucket)
        headers = {"content-type": "application/json"}
        members = sum(len(part) for part in update.values() if isinstance(part, list | dict))
        request = Request("POST", self._target(), headers, body, repeatable, harmless_if_late=is_tally, members=members)
        return convert(_json.loads((yield from self._route.send(request)).body), unescape)


def _check_amount(amount: int) -> None:
    if not isinstance(amount, int):
        raise TypeError("an increment must be a whole number: count in a smaller unit, such as cents")


class CounterSteps(TypedSteps):
    def _get(self) -> Steps[int]:
        """The total; 0 if the counter doesn't exist."""
        return (yield from self._read("counter", (int, float))) or 0

    def _add(self, amount: int = 1) -> Steps[int]:
        """Adds exactly once. Returns the total that one replica knows, which is exact only in a strong bucket."""
        _check_amount(amount)
        if is_strong(self._bucket):
            return int((yield from self._route.send(Request("POST", self._target(add=amount), needs_id=True))).body)
        try:
            send = partial(self._post, is_tally=True)
            return (yield from self._writers.add((self._bucket, self._key), amount, send)) or 0
        except RefusedError as error:
            # Each cancelled or failed increment has used up an id.
            if error.code != "too-many-entries":
                raise
        return (yield from self._post({"add": amount}, repeatable=False)) or 0


class SetSteps(TypedSteps):
    def _get(self) -> Steps[set[str]]:
        """All members."""
        return set((yield from self._read("set", list)) or [])

    def _page(self, *, limit: int = DEFAULT_PAGE, after: str | None = None) -> Steps[Page[set[str]]]:
        """About `limit` members, in no particular order. Even a page before the last may be empty."""
        return self._read_page("set", set(), limit, after)

    def _has(self, member: str) -> Steps[bool]:
        """Whether this is a member, without reading the others."""
        return (yield from self._read("set", bool, member=escape(member))) is not None

    def _add(self, *members: str) -> Steps[None]:
        """Inserts members. An insertion wins over a concurrent removal."""
        if members:
            yield from self._post({"insert": [escape(member) for member in members]})

    def _remove(self, *members: str) -> Steps[None]:
        """Removes members."""
        if members:
            yield from self._post({"remove": [escape(member) for member in members]})


class MapSteps(TypedSteps):
    def _get(self) -> Steps[dict[str, Field]]:
        """All fields."""
        return (yield from self._read("map", dict)) or {}

    def _page(self, *, limit: int = DEFAULT_PAGE, after: str | None = None) -> Steps[Page[dict[str, Field]]]:
        """About `limit` fields, in no particular order. Even a page before the last may be empty."""
        return self._read_page("map", {}, limit, after)

    def _field(self, name: str) -> "Steps[Field | None]":
        """One field, without reading the others."""
        value: Field | None = yield from self._read("map", object, member=escape(name))
        return value

    def _set(self, fields: Mapping[str, NewField]) -> Steps[None]:
        """Replaces these fields, and keeps the others."""
        if fields:
            updates = {escape(name): {"set": encode_field(value)} for name, value in fields.items()}
            yield from self._post({"fields": updates})

    def _remove(self, *names: str) -> Steps[None]:
        """Removes fields."""
        if names:
            yield from self._post({"fields": {escape(name): None for name in names}})

    def _add(self, name: str, amount: int = 1) -> Steps[int]:
        """Adds to a field, never twice, and returns the total that one replica knows."""
        _check_amount(amount)

        def send(update: object, *, is_tally: bool) -> Steps[int]:
            fields = yield from self._post({"fields": {escape(name): update}}, repeatable=is_tally, is_tally=is_tally)
            total: int = (fields or {}).get(name, 0)
            return total

        if not is_strong(self._bucket):
            try:
                # A deleted or expired map forgets its ids, so a running tally would bring its old total back.
                return (yield from send({"tally": vars(Tally.first(amount))}, is_tally=True))
            except RefusedError as error:
                if error.code != "too-many-entries":
                    raise
        return (yield from send({"add": amount}, is_tally=False))


def _bounds(min: float | None, max: float | None, exclude_min: bool, exclude_max: bool) -> dict[str, str]:
    bounds = {"min": (min, exclude_min), "max": (max, exclude_max)}
    return {name: "(" * is_open + str(score) for name, (score, is_open) in bounds.items() if score is not None}


def _encode_score(score: float) -> float | str:
    if math.isnan(score):
        raise ValueError(f"{score} can't be a score: use a number")
    if isinstance(score, int) and float(score) != score:
        raise ValueError(
            f"a score is a float, so {score} would be rounded: use a smaller number, or convert it yourself"
        )
    # JSON has no number for an infinite score.
    return score if math.isfinite(score) else str(score)


class SortedSetSteps(TypedSteps):
    def _by_score(
        self,
        *,
        min: float | None = None,
        max: float | None = None,
        exclude_min: bool = False,
        exclude_max: bool = False,
        descending: bool = False,
        offset: int = 0,
        limit: int = DEFAULT_PAGE,
        after: str | None = None,
    ) -> Steps[Page[list[tuple[str, float]]]]:
        """Up to `limit` members with their scores from `min` to `max`, ordered by score and then by name."""
        query = {"limit": limit, "offset": offset or None, "after": after or None}
        path = self._target(
            order="desc" if descending else "asc", **query, **_bounds(min, max, exclude_min, exclude_max)
        )
        response = yield from self._route.send(Request("GET", path))
        found = [] if response.status == 404 else json.loads(response.body)
        members = [(unescape(item["member"]), float(item["score"])) for item in found]
        return Page(members, response.headers.get("stator-next"))

    def _count(
        self,
        *,
        min: float | None = None,
        max: float | None = None,
        exclude_min: bool = False,
        exclude_max: bool = False,
    ) -> Steps[int]:
        """The number of members with a score from `min` to `max`."""
        path = self._target(count="true", **_bounds(min, max, exclude_min, exclude_max))
        response = yield from self._route.send(Request("GET", path))
        return 0 if response.status == 404 else int(response.body)

    def _rank(self, member: str, *, descending: bool = False) -> Steps[int | None]:
        """The member's position, counted from 0; None if it is missing."""
        path = self._target(rank=escape(member), order="desc" if descending else "asc")
        response = yield from self._route.send(Request("GET", path))
        return None if response.status == 404 else int(json.loads(response.body)["rank"])

    def _score(self, member: str) -> Steps[float | None]:
        """The member's score; None if it is missing."""
        score = yield from self._read("sorted set", str, member=escape(member))
        try:
            return None if score is None else float(score)
        except ValueError:
            raise self._wrong_type("sorted set") from None

    def _add(self, member: str, amount: float = 1) -> Steps[float]:
        """Adds to a score, never twice, and returns the score that one replica knows."""
        # Increments of scores have no id.
        scores = yield from self._post({"scores": {escape(member): {"add": encode_number(amount)}}}, repeatable=False)
        return float(scores["$scores"][member])

    def _page(self, *, limit: int = DEFAULT_PAGE, after: str | None = None) -> Steps[Page[dict[str, float]]]:
        """About `limit` scores by name, in no particular order. Even a page before the last may be empty."""
        return self._read_page("sorted set", {}, limit, after)

    def _set(self, scores: Mapping[str, float]) -> Steps[None]:
        """Inserts these members or replaces their scores, and keeps the others."""
        if scores:
            yield from self._post({"scores": {escape(name): _encode_score(score) for name, score in scores.items()}})

    def _remove(self, *members: str) -> Steps[None]:
        """Removes members."""
        if members:
            yield from self._post({"scores": {escape(member): None for member in members}})
