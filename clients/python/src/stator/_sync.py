"""The blocking client. It only does I/O; the decisions are in the `Steps` classes."""

import os
import threading
import time
from collections.abc import Callable, Generator
from contextlib import nullcontext
from functools import wraps
from typing import Any, Concatenate, ParamSpec, Self, TypeVar, Unpack, overload

import httpx

from ._client import BaseClient, Handle, LockHandle, TypedHandle
from ._feed import Event, Feed
from ._lock import prefer_body_error
from ._objects import BucketSteps, Quorums
from ._route import Sleep, Steps
from ._transport import BaseDriver, Operation, arguments, on_failure
from ._types import MAX_INCREMENTS_IN_FLIGHT, CounterSteps, MapSteps, SetSteps, TypedSteps
from ._values import JSON, Codec, Merge

P = ParamSpec("P")
S = TypeVar("S")
T = TypeVar("T")


class _Driver(BaseDriver):
    def _open(self) -> None:
        self.increments = threading.Semaphore(MAX_INCREMENTS_IN_FLIGHT)
        self._http = httpx.Client(**self.httpx_options)
        self._pid = os.getpid()

    @property
    def http(self) -> httpx.Client:
        # A forked process must not share its parent's connections.
        if self._pid != os.getpid():
            self._http, self._pid = httpx.Client(**self.httpx_options), os.getpid()
        return self._http

    def run(self, steps: Steps[T]) -> T:
        operation = Operation(steps)
        for step in operation:
            if isinstance(step, Sleep):
                time.sleep(step.seconds)
            else:
                with on_failure(operation.fail):
                    operation.receive(self.http.request(**arguments(step)))
        return operation.value


def _blocking(steps: Callable[Concatenate[S, P], Steps[T]], *, counts: bool = False) -> Callable[Concatenate[S, P], T]:
    @wraps(steps)
    def method(self: S, /, *args: P.args, **kwargs: P.kwargs) -> T:
        assert isinstance(self, Handle)
        driver: _Driver = self._driver
        with driver.increments if counts else nullcontext():
            return driver.run(steps(self, *args, **kwargs))

    return method


class Bucket(BucketSteps[T], Handle[_Driver]):
    """The keys of a bucket, with values of one type."""

    get = _blocking(BucketSteps._get)
    put = _blocking(BucketSteps._put)
    delete = _blocking(BucketSteps._delete)
    update = _blocking(BucketSteps._update)

    def changes(self, *, prefix: str = "", since: str = "", follow: bool = True) -> Generator[Event[T], None, None]:
        """Yields all objects, or the changes `since` a position or "now", and continues if a node fails."""
        feed = Feed(self._route, self.name, self._codec, self._merge, prefix, since, follow)
        while not feed.has_ended:
            request = arguments(self._driver.run(feed.connect()))
            with on_failure(feed.fail), self._driver.http.stream(**request) as stream:
                feed.begin(stream.status_code)
                for chunk in stream.iter_bytes():
                    yield from feed.receive(chunk)
                    self._driver.run(feed.discover())
            self._driver.run(feed.recover())


class _Typed(TypedHandle[_Driver]):
    delete = _blocking(TypedSteps._delete)
    expire = _blocking(TypedSteps._expire)


class Counter(CounterSteps, _Typed):
    """A number whose concurrent increments all count."""

    get = _blocking(CounterSteps._get)
    add = _blocking(CounterSteps._add, counts=True)


class Set(SetSteps, _Typed):
    """A set of strings that merges itself."""

    get = _blocking(SetSteps._get)
    has = _blocking(SetSteps._has)
    add = _blocking(SetSteps._add)
    remove = _blocking(SetSteps._remove)


class Map(MapSteps, _Typed):
    """Named fields, each of which merges by its own type."""

    get = _blocking(MapSteps._get)
    field = _blocking(MapSteps._field)
    set = _blocking(MapSteps._set)
    remove = _blocking(MapSteps._remove)
    add = _blocking(MapSteps._add)


class Lock(LockHandle[_Driver]):
    """A lock for one holder, renewed by a thread. Use it in a `with` statement."""

    _renewal: tuple[threading.Thread, threading.Event] | None = None

    def acquire(self) -> Self:
        """Takes the lock, or raises `LockHeldError`."""
        self._driver.run(self._acquire())
        stop = threading.Event()

        def renew() -> None:
            while not stop.wait(self._ttl / 3) and not self._driver.http.is_closed and self._driver.run(self._renew()):
                pass

        self._renewal = threading.Thread(target=renew, name="stator-lock", daemon=True), stop
        self._renewal[0].start()
        return self

    def release(self) -> None:
        """Frees the lock, or raises `LockLostError`."""
        if self._renewal:
            thread, stop = self._renewal
            stop.set()
            thread.join()
        self._driver.run(self._release())

    def __enter__(self) -> Self:
        return self.acquire()

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        with prefer_body_error(kind):
            self.release()


class Client(BaseClient[_Driver, Counter, Set, Map, Lock]):
    """A cluster. Threads can share one client. Without arguments, it uses the variables of the command line."""

    _driver_class, _lock_class = _Driver, Lock
    _counter_class, _set_class, _map_class = Counter, Set, Map

    @overload
    def bucket(self, name: str, *, merge: Merge[Any] | None = None, **quorums: Unpack[Quorums]) -> Bucket[Any]: ...
    @overload
    def bucket(
        self, name: str, *, codec: Codec[T], merge: Merge[T] | None = None, **quorums: Unpack[Quorums]
    ) -> Bucket[T]: ...
    def bucket(
        self, name: str, *, codec: Codec[Any] = JSON, merge: Merge[Any] | None = None, **quorums: Unpack[Quorums]
    ) -> Bucket[Any]:
        """A bucket of JSON values, or of those of `codec`. `merge` turns siblings into one value."""
        return Bucket(self._driver.route, name, codec, merge, quorums)._bind(self._driver)

    def close(self) -> None:
        self._driver.http.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
