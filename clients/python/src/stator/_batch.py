"""Many operations in one request, without I/O."""

import json
from collections.abc import Iterator, Mapping
from typing import Any, TypeAlias

from ._route import Attempts, NoResponse, Request, Response, Route, Steps, encode_query, failure, is_answer
from .errors import IndeterminateError, StatorError, UnavailableError

Operation: TypeAlias = Mapping[str, Any]
Result: TypeAlias = Mapping[str, Any] | StatorError

MAX_BATCH_OPERATIONS = 500
MAX_BATCH_BYTES = 1 << 20


def is_transient(result: Result) -> bool:
    return isinstance(result, UnavailableError | IndeterminateError)


def not_sent() -> UnavailableError:
    return UnavailableError("not sent, since an earlier part of the batch has failed: try again")


def execute(route: Route, query: Mapping[str, object], operations: Mapping[str, Operation]) -> Steps[dict[str, Result]]:
    """The result for each key. The operations must be all reads or all writes."""
    results: dict[str, Result] = {}
    has_failed = False
    for chunk in _chunks(operations):
        # Each further chunk would take another whole timeout.
        done = dict.fromkeys(chunk, not_sent()) if has_failed else (yield from _execute_chunk(route, query, chunk))
        has_failed = any(map(is_transient, done.values()))
        results.update(done)
    return results


def _chunks(operations: Mapping[str, Operation]) -> Iterator[dict[str, Operation]]:
    chunk: dict[str, Operation] = {}
    size = 0
    for key, operation in operations.items():
        length = sum(len(str(member)) for member in operation.values())
        if chunk and (len(chunk) == MAX_BATCH_OPERATIONS or size + length > MAX_BATCH_BYTES):
            yield chunk
            chunk, size = {}, 0
        chunk[key] = operation
        size += length
    if chunk:
        yield chunk


def _execute_chunk(
    route: Route, query: Mapping[str, object], pending: dict[str, Operation]
) -> Steps[dict[str, Result]]:
    """Sends again only the operations that have failed, by the rules for a single request."""
    is_write = any(operation["op"] != "get" for operation in pending.values())
    path = "/v1/batch?" + encode_query({**query, "region_confirms": route.region_confirms if is_write else None})
    headers = {"content-type": "application/json"}
    attempts = Attempts(route)
    results: dict[str, Result] = {}
    while True:
        body, repeatable = json.dumps([*pending.values()]).encode(), any(map(_is_repeatable, pending.values()))
        request = Request("POST", path, headers, body, repeatable, harmless_if_late=not is_write)
        response = yield from attempts.send(request)
        found = _results(attempts.node, request, response, len(pending), is_write=is_write)
        if any(isinstance(result, IndeterminateError) for result in found):
            attempts.note_doubt()
        for (key, operation), result in zip([*pending.items()], found, strict=True):
            # A later refusal says nothing about an attempt in doubt.
            if not (isinstance(result, StatorError) and isinstance(results.get(key), IndeterminateError)):
                results[key] = result
            is_unsafe = isinstance(result, IndeterminateError) and not _is_repeatable(operation)
            if not is_transient(result) or is_unsafe:
                del pending[key]
        attempts.report(has_failed=any(map(is_transient, found)))
        if not pending or not (yield from attempts.back_off()):
            break
    if not all(isinstance(result, StatorError) for result in results.values()):
        yield from attempts.settle()
    return results


def _is_repeatable(operation: Operation) -> bool:
    # Without a context, a second delete would remove values written since the first.
    return operation["op"] != "delete" or "context" in operation


def _results(
    node: str, request: Request, response: Response | NoResponse, count: int, *, is_write: bool
) -> list[Result]:
    def result_of(item: Mapping[str, Any]) -> Result:
        if item["status"] // 100 == 2 or (item["status"] in (300, 404) and not is_write):
            return item
        return failure(node, Response(item["status"], {}, json.dumps(item.get("problem")).encode()), is_write=is_write)

    if isinstance(response, Response) and is_answer(request, response):
        try:
            if len(items := json.loads(response.body)["results"]) == count:
                return [result_of(item) for item in items]
        except (ValueError, KeyError, TypeError):
            pass
        response = NoResponse("the response has ended early")
    return [failure(node, response, is_write=is_write)] * count
