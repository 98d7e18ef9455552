"""The parts of the sync and async clients that don't wait for anything."""

from collections.abc import Sequence
from typing import Any, Generic, Self, TypeVar, Unpack

from ._duration import Duration, seconds, ttl_of
from ._lock import LockSteps
from ._settings import Options
from ._transport import BaseDriver
from ._types import TypedSteps

D = TypeVar("D", bound=BaseDriver)


class Handle(Generic[D]):
    """An object whose steps a driver executes."""

    _driver: D

    def _bind(self, driver: D) -> Self:
        self._driver = driver
        return self


class TypedHandle(TypedSteps, Handle[D]):
    pass


class LockHandle(LockSteps, Handle[D]):
    pass


C = TypeVar("C", bound=TypedHandle[Any])
S = TypeVar("S", bound=TypedHandle[Any])
M = TypeVar("M", bound=TypedHandle[Any])
Z = TypeVar("Z", bound=TypedHandle[Any])
L = TypeVar("L", bound=LockHandle[Any])


class BaseClient(Generic[D, C, S, M, Z, L]):
    _driver_class: type[D]
    _counter_class: type[C]
    _set_class: type[S]
    _map_class: type[M]
    _sorted_set_class: type[Z]
    _lock_class: type[L]

    def __init__(self, endpoints: str | Sequence[str] | None = None, **options: Unpack[Options]) -> None:
        self._driver = self._driver_class(endpoints, options)

    def counter(self, bucket: str, key: str) -> C:
        return self._counter_class(self._driver.route, self._driver.writers, bucket, key)._bind(self._driver)

    def set(self, bucket: str, key: str) -> S:
        return self._set_class(self._driver.route, self._driver.writers, bucket, key)._bind(self._driver)

    def map(self, bucket: str, key: str) -> M:
        return self._map_class(self._driver.route, self._driver.writers, bucket, key)._bind(self._driver)

    def sorted_set(self, bucket: str, key: str) -> Z:
        return self._sorted_set_class(self._driver.route, self._driver.writers, bucket, key)._bind(self._driver)

    def lock(self, bucket: str, key: str, *, ttl: Duration = 30, wait: Duration = 0) -> L:
        """A lock that outlives a dead holder by up to `ttl` seconds. Acquiring it waits up to `wait` seconds."""
        return self._lock_class(self._driver.route, bucket, key, ttl_of(ttl), seconds(wait))._bind(self._driver)
