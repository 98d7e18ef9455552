"""Reads and writes of plain and strong keys, without I/O."""

import json
import secrets
import time
import uuid
from collections.abc import Callable
from dataclasses import replace
from itertools import count
from typing import Generic, Literal, TypedDict, TypeVar

from ._documents import Assembly, kind_of
from ._listing import ListedEntry, Listing
from ._route import Request, Response, Route, Sleep, Steps, pause, target
from ._stream import Line, key_of
from ._values import Codec, Entry, Merge, siblings
from .errors import ConditionFailedError, RefusedError

T = TypeVar("T")

MAX_PAGE = 4096


class Quorums(TypedDict, total=False):
    """Overrides of a bucket's quorums."""

    r: int
    w: int
    quorum: Literal["strict", "sloppy"]


def is_strong(bucket: str) -> bool:
    return bucket.startswith("strong.")


def idempotency_key() -> dict[str, str]:
    millis = time.time_ns() // 1_000_000
    uuid7 = millis << 80 | 7 << 76 | secrets.randbits(12) << 64 | 2 << 62 | secrets.randbits(62)
    return {"idempotency-key": str(uuid.UUID(int=uuid7))}


def conditions(version: int | None, fence: int | None = None) -> dict[str, str]:
    headers = {} if fence is None else {"stator-fence": str(fence)}
    if version is not None:
        headers |= {"if-match": f'"{version}"'} if version else {"if-none-match": "*"}
    return headers


def version_of(response: Response) -> int:
    return _version(response.headers.get("etag", ""))


def _version(etag: str) -> int:
    tag = etag.removeprefix("W/").strip('"')
    return int(tag) if tag.isdigit() else 0


class BucketSteps(Generic[T]):
    def __init__(self, route: Route, name: str, codec: Codec[T], merge: Merge[T] | None, quorums: Quorums) -> None:
        self.name = name
        self._route = route
        self._codec = codec
        self._merge = merge
        self._quorums = quorums

    def _get(self, key: str) -> Steps[Entry[T]]:
        """Reads a key. If it is missing, the entry's `value` is None."""
        response = yield from self._read(key)
        context = response.headers.get("stator-context", "")
        if response.status == 300:
            return siblings(key, json.loads(response.body)["siblings"], context, self._codec, self._merge)
        raw = [] if response.status == 404 else [response.body]
        version = version_of(response) if raw and is_strong(self.name) else 0
        return Entry(key, raw, context, version, response.headers.get("stator-expires"), self._codec, self._merge)

    def _put(
        self,
        key: str,
        value: T,
        *,
        context: str | None = None,
        ttl: int | None = None,
        if_version: int | None = None,
        fence: int | None = None,
    ) -> Steps[int]:
        """Replaces the values that `context` covers, or else those that a read finds now.

        Returns the new version of a strong key, and otherwise 0. `if_version=0` requires a missing key.
        """
        headers = conditions(if_version, fence) | ({} if ttl is None else {"stator-ttl": str(ttl)})
        return (yield from self._store(key, value, context, headers))

    def _delete(
        self, key: str, *, context: str | None = None, if_version: int | None = None, fence: int | None = None
    ) -> Steps[None]:
        """Deletes the values that `context` covers, or else those that a read finds now."""
        yield from self._write("DELETE", key, context, conditions(if_version, fence), b"")

    def _update(
        self,
        key: str,
        fn: Callable[[T | None], T],
        merge: Merge[T] | None = None,
        *,
        ttl: int | None = None,
        fence: int | None = None,
    ) -> Steps[T]:
        """Reads, merges siblings, applies `fn`, and stores and returns its result. Keeps the expiry unless given `ttl`.

        In a strong bucket this is atomic, and `fn` runs again if another write came first.
        """
        deadline = time.monotonic() + self._route.timeout
        attempts = count()
        while True:
            entry = yield from self._get(key)
            value = fn(replace(entry, _merge=merge or self._merge).value)
            headers = conditions(None, fence)
            if ttl is not None:
                headers["stator-ttl"] = str(ttl)
            elif entry.raw:
                headers["stator-expires"] = entry.expires or "never"
            try:
                yield from self._store(key, value, entry.context, headers)
                return value
            except ConditionFailedError as error:
                is_fenced_off = fence is not None and error.version == entry.version
                if is_fenced_off or time.monotonic() >= deadline:
                    raise
            yield Sleep(pause(next(attempts)))

    def _drop(self) -> Steps[None]:
        """Deletes the bucket with all its objects and its properties, for good. Its name can be used again."""
        # A second drop would remove what was written since the first.
        path = target("buckets", self.name, {"confirm": self.name})
        yield from self._route.send(Request("DELETE", path, repeatable=False))

    def _listing(self, prefix: str, after: str | None, limit: int | None, **query: object) -> Listing:
        quorums = {**self._quorums, "w": None}
        return Listing(self._route, self.name, {"prefix": prefix, "after": after or None, **quorums, **query}, limit)

    def _listed(self, line: Line) -> Steps[ListedEntry[T] | None]:
        """None if the key has lost its value since it was listed."""
        key = key_of(line)
        values = (yield from self._get_in_pages(key, line)) if "paged" in line else line["values"]
        if values is None:
            entry = yield from self._get(key)
        else:
            entry = siblings(key, values, line.get("context") or "", self._codec, self._merge)
            entry = replace(entry, version=_version(line.get("etag", "")))
        return ListedEntry(key, line["cursor"], entry) if entry.raw else None

    def _get_in_pages(self, key: str, line: Line) -> Steps[list[Line] | None]:
        """The values of a line that is `paged`; None if the key holds no such collection any more."""
        assembly, after = Assembly(line), None
        while True:
            try:
                page = yield from self._route.send(Request("GET", self._target(key, limit=MAX_PAGE, after=after)))
            except RefusedError as error:
                if error.code != "wrong-type":
                    raise
                return None
            if page.status != 200 or kind_of(page.body) != line["paged"]:
                return None
            assembly.add(page.body)
            if not (after := page.headers.get("stator-next")):
                return None if assembly.is_empty else assembly.values()

    def _target(self, key: str, **query: object) -> str:
        return target("kv", self.name, {"key": key, **self._quorums, **query})

    def _read(self, key: str) -> Steps[Response]:
        return self._route.send(Request("GET", self._target(key), {"accept": "application/json"}))

    def _store(self, key: str, value: T, context: str | None, headers: dict[str, str]) -> Steps[int]:
        headers = headers | {"content-type": self._codec.content_type}
        response = yield from self._write("PUT", key, context, headers, self._codec.encode(value))
        return version_of(response) if is_strong(self.name) else 0

    def _write(
        self, method: str, key: str, context: str | None, headers: dict[str, str], body: bytes
    ) -> Steps[Response]:
        if is_strong(self.name):
            headers = headers | idempotency_key()
        elif context is None:
            context = (yield from self._read(key)).headers.get("stator-context")
        if context:
            headers = headers | {"stator-context": context}
        # Without a context, a second delete would remove values written since the first.
        repeatable = method == "PUT" or is_strong(self.name) or bool(context)
        return (yield from self._route.send(Request(method, self._target(key), headers, body, repeatable)))
