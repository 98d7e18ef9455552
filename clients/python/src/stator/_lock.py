"""Locks: strong keys that expire unless their holder renews them. Without I/O."""

import time
from contextlib import AbstractContextManager, nullcontext, suppress
from itertools import count

from ._objects import conditions, is_strong, version_of
from ._route import Request, Response, Route, Sleep, Steps, pause, target
from .errors import ConditionFailedError, LockHeldError, LockLostError, StatorError


def prefer_body_error(body_error: type[BaseException] | None) -> AbstractContextManager[None]:
    """Ignores a failed release if the body of the `with` statement has raised, since that matters more."""
    return suppress(StatorError) if body_error else nullcontext()


class LockSteps:
    def __init__(self, route: Route, bucket: str, key: str, ttl: int, wait: float) -> None:
        if not is_strong(bucket):
            raise ValueError(f"locks require a strong bucket, such as strong.{bucket}")
        self._route = route
        self._bucket = bucket
        self._key = key
        self._ttl = ttl
        self._wait = wait
        self._token = 0
        self._held_until = 0.0

    @property
    def token(self) -> int:
        """The fencing token, higher than that of every earlier holder."""
        return self._token

    @property
    def held(self) -> bool:
        """Whether no other holder can exist yet, unless somebody deleted the key."""
        return time.monotonic() < self._held_until

    def _acquire(self) -> Steps[None]:
        started = time.monotonic()
        for attempt in count():
            sent = time.monotonic()
            try:
                response = yield from self._write("PUT", conditions(0) | {"stator-ttl": str(self._ttl)})
            except ConditionFailedError as error:
                if time.monotonic() - started >= self._wait or self._route.is_closing:
                    message = f"somebody else holds {self._bucket}/{self._key}: try later, or wait longer"
                    raise LockHeldError(message, error.status, error.code) from None
                yield Sleep(pause(attempt))
                continue
            self._token, self._held_until = version_of(response), sent + self._ttl
            # A slow response may have used up much of the lease.
            if time.monotonic() - sent < self._ttl / 3 or (yield from self._extend()):
                return

    def _extend(self) -> Steps[bool]:
        sent, token = time.monotonic(), self._token
        try:
            yield from self._write("POST", conditions(token), min(self._ttl, self._route.timeout), renew=self._ttl)
        except ConditionFailedError:
            self._held_until = 0.0
            return False
        self._held_until = sent + self._ttl
        return True

    def _renew(self) -> Steps[bool]:
        """Returns whether to go on renewing."""
        try:
            return (yield from self._extend())
        except StatorError:
            return True  # The lease ends by itself unless a later attempt succeeds.

    def _release(self) -> Steps[None]:
        self._held_until = 0.0
        if not self._token:
            raise RuntimeError("the lock was never acquired")
        try:
            yield from self._write("DELETE", conditions(self._token))
        except ConditionFailedError as error:
            message = f"{self._bucket}/{self._key} was lost before its release: another holder may have overlapped"
            raise LockLostError(message, error.status, error.code) from None

    def _write(
        self, method: str, headers: dict[str, str], timeout: float | None = None, **query: object
    ) -> Steps[Response]:
        path = target("kv", self._bucket, {"key": self._key, **query})
        return self._route.send(Request(method, path, headers, needs_id=True), timeout)
