"""The blocking client. It only does I/O; the decisions are in the `Steps` classes."""

import os
import threading
import time
from collections.abc import Callable, Generator, Sequence
from functools import wraps
from typing import Any, Concatenate, ParamSpec, Self, TypeVar, Unpack, overload

import httpx

from ._feed import Event, Feed
from ._lock import LockSteps
from ._objects import BucketSteps, Quorums
from ._route import NoResponse, Response, Sleep, Steps
from ._settings import Options
from ._transport import ENDED, ClientState, arguments, no_response, response
from ._types import MAX_INCREMENTS_IN_FLIGHT, CounterSteps, MapSteps, SetSteps, TypedSteps
from ._values import JSON, Codec, Merge
from .errors import StatorError

P = ParamSpec("P")
S = TypeVar("S")
T = TypeVar("T")


class _Driver(ClientState):
    def __init__(self, endpoints: str | Sequence[str] | None, options: Options) -> None:
        super().__init__(endpoints, options)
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
        result: Response | NoResponse | None = None
        while True:
            try:
                step = steps.send(result)
            except StopIteration as stop:
                value: T = stop.value
                return value
            result = None
            if isinstance(step, Sleep):
                time.sleep(step.seconds)
                continue
            try:
                result = response(self.http.request(**arguments(step)))
            except httpx.TransportError as error:
                result = no_response(error)


class _Handle:
    _driver: _Driver

    def _bind(self, driver: _Driver) -> Self:
        self._driver = driver
        return self


def _blocking(steps: Callable[Concatenate[S, P], Steps[T]], *, counts: bool = False) -> Callable[Concatenate[S, P], T]:
    @wraps(steps)
    def method(self: S, /, *args: P.args, **kwargs: P.kwargs) -> T:
        assert isinstance(self, _Handle)
        if not counts:
            return self._driver.run(steps(self, *args, **kwargs))
        with self._driver.increments:
            return self._driver.run(steps(self, *args, **kwargs))

    return method


class Bucket(BucketSteps[T], _Handle):
    """The keys of a bucket, with values of one type."""

    get = _blocking(BucketSteps._get)
    put = _blocking(BucketSteps._put)
    delete = _blocking(BucketSteps._delete)
    update = _blocking(BucketSteps._update)

    def changes(self, *, prefix: str = "", since: str = "", follow: bool = True) -> Generator[Event[T], None, None]:
        """Yields all objects, or the changes `since` a position or "now", and continues if a node fails."""
        feed = Feed(self._route, self.name, self._codec, self._merge, prefix, since, follow)
        while not feed.has_ended:
            result: Response | NoResponse = ENDED
            try:
                with self._driver.http.stream(**arguments(self._driver.run(feed.connect()))) as stream:
                    if stream.status_code == 200:
                        for chunk in stream.iter_bytes():
                            yield from feed.receive(chunk)
                            self._driver.run(feed.discover())
                    else:
                        stream.read()
                        result = response(stream)
            except httpx.TransportError as error:
                result = no_response(error)
            self._driver.run(feed.recover(result))


class _Typed(TypedSteps, _Handle):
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
    add = _blocking(MapSteps._add, counts=True)


class Lock(LockSteps, _Handle):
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
        try:
            self.release()
        except StatorError:
            # The body's own exception matters more.
            if kind is None:
                raise


class Client:
    """A cluster. Threads can share one client. Without arguments, it uses the variables of the command line."""

    def __init__(self, endpoints: str | Sequence[str] | None = None, **options: Unpack[Options]) -> None:
        self._driver = _Driver(endpoints, options)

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

    def counter(self, bucket: str, key: str) -> Counter:
        return Counter(self._driver.route, self._driver.writers, bucket, key)._bind(self._driver)

    def set(self, bucket: str, key: str) -> Set:
        return Set(self._driver.route, self._driver.writers, bucket, key)._bind(self._driver)

    def map(self, bucket: str, key: str) -> Map:
        return Map(self._driver.route, self._driver.writers, bucket, key)._bind(self._driver)

    def lock(self, bucket: str, key: str, *, ttl: int = 30, wait: float = 0) -> Lock:
        """A lock that outlives a dead holder by up to `ttl` seconds. Acquiring it waits up to `wait` seconds."""
        return Lock(self._driver.route, bucket, key, ttl, wait)._bind(self._driver)

    def close(self) -> None:
        self._driver.http.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
