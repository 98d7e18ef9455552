"""Reads and writes of plain and strong keys, without I/O."""

import json
import time
from base64 import b64encode
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from itertools import count
from typing import Any, Generic, Literal, TypedDict, TypeVar, Unpack
from urllib.parse import quote

from . import _batch, _metadata
from ._documents import MEDIA_TYPE, Assembly, kind_of
from ._duration import Duration, ttl_of
from ._listing import ListedEntry, Listing, Range
from ._route import Request, Response, Route, Sleep, Steps, pause, target
from ._settings import check_names
from ._stream import Line, key_of
from ._values import Codec, Entry, Merge, siblings
from .errors import BatchError, ConditionFailedError, RefusedError, StatorError

T = TypeVar("T")

MAX_PAGE = 4096


class Quorums(TypedDict, total=False):
    """Overrides of a bucket's quorums."""

    r: int
    w: int
    quorum: Literal["strict", "sloppy"]


class Properties(Quorums, total=False):
    """The properties of a bucket. None removes a time to live or a limit."""

    conflicts: Literal["siblings", "lww"]
    n: int
    dw: int
    pr: int
    pw: int
    node_confirms: int
    region_confirms: int | Literal["quorum", "all"]
    ttl: Duration | None
    max_siblings: int
    requests_per_second: int | None
    max_object_bytes: int | None
    max_bytes: int | None


def is_strong(bucket: str) -> bool:
    return bucket.startswith("strong.")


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


def _key_list(keys: Iterable[str]) -> list[str]:
    if isinstance(keys, str):
        raise TypeError("pass a list of keys: a string would count as one key for each character")
    return list(keys)


class BucketSteps(Generic[T]):
    def __init__(self, route: Route, name: str, codec: Codec[T], merge: Merge[T] | None, quorums: Quorums) -> None:
        self.name = name
        self._route = route
        self._codec = codec
        self._merge = merge
        self._quorums = quorums

    def _get(self, key: str) -> Steps[Entry[T]]:
        """Reads a key. If it is missing, the entry's `value` is None."""
        return self._decode(key, (yield from self._read(key)))

    def _decode(self, key: str, response: Response) -> Entry[T]:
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
        ttl: Duration | None = None,
        if_version: int | None = None,
        fence: int | None = None,
    ) -> Steps[int]:
        """Replaces the values that `context` covers, or else those that a read finds now.

        Returns the new version of a strong key, and otherwise 0. `if_version=0` requires a missing key.
        """
        headers = conditions(if_version, fence) | ({} if ttl is None else {"stator-ttl": str(ttl_of(ttl))})
        return (yield from self._store(key, value, context, headers))

    def _delete(
        self, key: str, *, context: str | None = None, if_version: int | None = None, fence: int | None = None
    ) -> Steps[None]:
        """Deletes the values that `context` covers, or else those that a read finds now."""
        yield from self._write("DELETE", key, context, conditions(if_version, fence), b"")

    def _expire(self, key: str, ttl: Duration | Literal["never"]) -> Steps[bool]:
        """Lets the key's value expire after `ttl`. Returns False if it has none. A deleted value never returns."""
        path = self._target(key, renew=ttl if ttl == "never" else ttl_of(ttl))
        try:
            yield from self._route.send(Request("POST", path))
        except StatorError as error:
            if error.code == "not-found" or isinstance(error, ConditionFailedError):
                return False
            raise
        return True

    def _update(
        self,
        key: str,
        fn: Callable[[T | None], T],
        merge: Merge[T] | None = None,
        *,
        ttl: Duration | None = None,
        fence: int | None = None,
    ) -> Steps[T]:
        """Reads, merges siblings, applies `fn`, and stores and returns its result.

        It keeps the metadata, and the expiry unless given `ttl`. In a strong bucket this is atomic, and `fn` runs again
        if another write came first. A client's updates of one key take turns. A map, set or sorted set is refused.
        """
        deadline = time.monotonic() + self._route.timeout
        attempts = count()
        while True:
            response = yield from self._read(key)
            stored = _metadata.read(response)
            # A codec with this content type writes typed values itself.
            if not self._codec.content_type.lower().startswith(MEDIA_TYPE):
                _metadata.refuse_collection(key, stored)
            headers = _metadata.inherited(key, stored, self._codec.content_type) | conditions(None, fence)
            entry = self._decode(key, response)
            value = fn(replace(entry, _merge=merge or self._merge).value)
            if ttl is not None:
                headers["stator-ttl"] = str(ttl_of(ttl))
            elif entry.raw:
                headers["stator-expires"] = entry.expires or "never"
                headers["stator-keep-expiry"] = "true"
            try:
                yield from self._store(key, value, entry.context, headers)
                return value
            except ConditionFailedError as error:
                is_fenced_off = fence is not None and error.version == entry.version
                if is_fenced_off or time.monotonic() >= deadline:
                    raise
            except RefusedError as error:
                has_expired = error.code == "ttl-invalid" and "stator-expires" in headers
                if not has_expired or time.monotonic() >= deadline:
                    raise
            yield Sleep(pause(next(attempts)))

    def _get_many(self, keys: Iterable[str]) -> Steps[dict[str, Entry[T]]]:
        """Reads keys in batches. The result has an entry for each, also if it is missing."""
        operations = {key: self._operation("get", key) for key in _key_list(keys)}
        entries = {}
        for key, result in (yield from _batch.execute(self._route, self._quorums, operations)).items():
            if isinstance(result, StatorError):
                raise result
            values = [result["object"]] if "object" in result else result.get("siblings", [])
            entries[key] = self._entry(key, values, result)
        return entries

    def _put_many(
        self, values: Mapping[str, T], *, contexts: Mapping[str, str] | None = None, ttl: Duration | None = None
    ) -> Steps[None]:
        """Like `put` for each key, in batches. It isn't atomic: a `BatchError` names the keys that have failed."""
        members = {"content_type": self._codec.content_type} | ({} if ttl is None else {"ttl": ttl_of(ttl)})
        bodies = {key: self._codec.encode(value) for key, value in values.items()}
        yield from self._write_many("put", bodies, contexts, members)

    def _delete_many(self, keys: Iterable[str], *, contexts: Mapping[str, str] | None = None) -> Steps[None]:
        """Like `delete` for each key, in batches. It isn't atomic: a `BatchError` names the keys that have failed."""
        yield from self._write_many("delete", dict.fromkeys(_key_list(keys), b""), contexts, {})

    def _configure(self, **properties: Unpack[Properties]) -> Steps[dict[str, Any]]:
        """Creates the bucket or changes these properties, and returns all of them."""
        ttl = properties.get("ttl")
        body = json.dumps({**properties, **({} if ttl is None else {"ttl": ttl_of(ttl)})}).encode()
        request = Request("PUT", target("buckets", self.name, {}), {"content-type": "application/json"}, body)
        return dict(json.loads((yield from self._route.send(request)).body))

    def _properties(self) -> Steps[dict[str, Any]]:
        """The bucket's properties; the defaults if it doesn't exist yet."""
        return dict(json.loads((yield from self._route.send(Request("GET", target("buckets", self.name, {})))).body))

    def _drop(self) -> Steps[None]:
        """Deletes the bucket with all its objects and its properties, for good. Its name can be used again."""
        # A second drop would remove what was written since the first.
        path = target("buckets", self.name, {"confirm": self.name})
        yield from self._route.send(Request("DELETE", path, repeatable=False))

    def _listing(self, keys: Range, **query: object) -> Listing:
        check_names(keys, Range)
        query |= {**self._quorums, "w": None, "order": "desc" if keys.get("descending") else None}
        query |= {"prefix": keys.get("prefix", ""), "start": keys.get("start"), "end": keys.get("end")}
        return Listing(self._route, self.name, query | {"after": keys.get("after") or None}, keys.get("limit"))

    def _entry(self, key: str, values: Iterable[Line], line: Line) -> Entry[T]:
        entry = siblings(key, values, line.get("context") or "", self._codec, self._merge)
        return replace(entry, version=_version(line.get("etag", ""))) if entry.raw and is_strong(self.name) else entry

    def _listed(self, line: Line) -> Steps[ListedEntry[T] | None]:
        """None if the key has lost its value since it was listed."""
        key = key_of(line)
        values = (yield from self._get_in_pages(key, line)) if "paged" in line else line["values"]
        entry = (yield from self._get(key)) if values is None else self._entry(key, values, line)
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
        headers = {"content-type": self._codec.content_type} | headers
        response = yield from self._write("PUT", key, context, headers, self._codec.encode(value))
        return version_of(response) if is_strong(self.name) else 0

    def _operation(self, name: str, key: str) -> dict[str, object]:
        self._target(key)  # Refuses the same names as a single request.
        return {"op": name, "bucket": quote(self.name, safe=""), "key": quote(key, safe="", errors="surrogateescape")}

    def _read_contexts(self, keys: list[str]) -> Steps[dict[str, str]]:
        """Holds the values of only one batch at a time."""
        contexts: dict[str, str] = {}
        for start in range(0, len(keys), _batch.MAX_BATCH_OPERATIONS):
            batch = keys[start : start + _batch.MAX_BATCH_OPERATIONS]
            contexts |= {key: entry.context for key, entry in (yield from self._get_many(batch)).items()}
        return contexts

    def _write_many(
        self, name: str, bodies: dict[str, bytes], contexts: Mapping[str, str] | None, members: Mapping[str, object]
    ) -> Steps[None]:
        operations = {key: self._operation(name, key) | {**members} for key in bodies}
        if is_strong(self.name):
            results = yield from self._write_singly(name.upper(), bodies, contexts or {}, members)
        else:
            if contexts is None:
                contexts = yield from self._read_contexts([*bodies])
            for key, operation in operations.items():
                operation |= {"value": b64encode(bodies[key]).decode()} if name == "put" else {}
                operation |= {"context": contexts[key]} if contexts.get(key) else {}
            results = yield from _batch.execute(self._route, self._quorums, operations)
        if errors := {key: result for key, result in results.items() if isinstance(result, StatorError)}:
            key, error = next(iter(errors.items()))
            raise BatchError(f"{len(errors)} of {len(bodies)} writes have failed, such as {key!r}: {error}", errors)

    def _write_singly(
        self, method: str, bodies: dict[str, bytes], contexts: Mapping[str, str], members: Mapping[str, object]
    ) -> Steps[dict[str, _batch.Result]]:
        """For strong keys: in a batch, their writes would have no idempotency key."""
        names = {"content_type": "content-type", "ttl": "stator-ttl"}
        headers = {names[name]: str(value) for name, value in members.items()}
        results: dict[str, _batch.Result] = dict.fromkeys(bodies, _batch.not_sent())
        for key, body in bodies.items():
            try:
                yield from self._write(method, key, contexts.get(key), headers, body)
                results[key] = {}
            except StatorError as error:
                results[key] = error
                if _batch.is_transient(error):
                    break
        return results

    def _write(
        self, method: str, key: str, context: str | None, headers: dict[str, str], body: bytes
    ) -> Steps[Response]:
        if context is None and not is_strong(self.name):
            context = (yield from self._read(key)).headers.get("stator-context")
        if context:
            headers = headers | {"stator-context": context}
        # Without a context, a second delete would remove values written since the first.
        repeatable = method == "PUT" or is_strong(self.name) or bool(context)
        request = Request(method, self._target(key), headers, body, repeatable, needs_id=is_strong(self.name))
        return (yield from self._route.send(request))
