"""The blocking client. It only does I/O; the decisions are in the `Steps` classes."""

import os
import threading
import time
from collections.abc import Callable, Generator, Hashable, Iterator
from contextlib import closing, contextmanager, nullcontext
from functools import wraps
from typing import Any, Concatenate, Literal, ParamSpec, Self, TypeVar, Unpack, overload

import httpx

from ._client import BaseClient, Handle, LockHandle, TypedHandle
from ._feed import Event, Feed, MemberEvent
from ._listing import Deletion, ListedEntry, ListedKey, Range
from ._lock import prefer_body_error
from ._objects import BucketSteps, Quorums
from ._queues import Queues, update_key
from ._route import NoResponse, Sleep, Steps
from ._stream import Stream, key_of
from ._transport import BaseDriver, Operation, arguments, on_failure
from ._types import MAX_INCREMENTS_IN_FLIGHT, CounterSteps, MapSteps, SetSteps, SortedSetSteps, TypedSteps
from ._values import JSON, Codec, Merge

P = ParamSpec("P")
S = TypeVar("S")
T = TypeVar("T")


class _Driver(BaseDriver):
    def _open(self) -> None:
        self.increments = threading.Semaphore(MAX_INCREMENTS_IN_FLIGHT)
        transport = self.resolver.attach(httpx.HTTPTransport(**self.transport_options))
        self.http = httpx.Client(transport=transport, **self.httpx_options)
        self._updates = Queues(threading.RLock)

    @property
    def is_closed(self) -> bool:
        return self.http.is_closed

    @contextmanager
    def turn(self, key: Hashable) -> Iterator[None]:
        with self._updates.join(key) as queue:
            has_turn, completed = False, None
            while not has_turn and completed != queue.completed:
                completed = queue.completed
                has_turn = queue.lock.acquire(timeout=min(self.route.timeout, threading.TIMEOUT_MAX))
            try:
                yield
            finally:
                if has_turn:
                    queue.lock.release()

    def run(self, steps: Steps[T]) -> T:
        self.check_fork()
        self.check_open()
        if not self.resolver.has_seed_address:
            self.resolver.find_seed_address().result()
        operation = Operation(steps)
        for step in operation:
            if isinstance(step, Sleep):
                time.sleep(step.seconds)
            else:
                with self.attempt(operation.fail):
                    operation.receive(self.http.request(**arguments(step)))
        return operation.value

    def stream(self, stream: Stream[T]) -> Generator[T, None, None]:
        while not stream.has_ended:
            request = arguments(self.run(stream.connect()))
            http = self.http
            with on_failure(stream.fail), http.stream(**request) as response:
                stream.begin(response.status_code, response.headers)
                for chunk in response.iter_bytes():
                    yield from stream.receive(chunk)
                    self.run(stream.discover())
                    if http is not self.http:
                        stream.fail(NoResponse("the process was forked, and the connection is its parent's"))
                        break
            self.run(stream.recover())


def _blocking(
    steps: Callable[Concatenate[S, P], Steps[T]], *, counts: bool = False, queues: bool = False
) -> Callable[Concatenate[S, P], T]:
    @wraps(steps)
    def method(self: S, /, *args: P.args, **kwargs: P.kwargs) -> T:
        assert isinstance(self, Handle)
        driver: _Driver = self._driver
        driver.check_fork()
        turn = driver.turn(update_key(self, args, kwargs)) if queues else nullcontext()
        with turn, driver.increments if counts else nullcontext():
            return driver.run(steps(self, *args, **kwargs))

    return method


class Bucket(BucketSteps[T], Handle[_Driver]):
    """The keys of a bucket, with values of one type."""

    get = _blocking(BucketSteps._get)
    put = _blocking(BucketSteps._put)
    delete = _blocking(BucketSteps._delete)
    expire = _blocking(BucketSteps._expire)
    update = _blocking(BucketSteps._update, queues=True)
    get_many = _blocking(BucketSteps._get_many)
    put_many = _blocking(BucketSteps._put_many)
    delete_many = _blocking(BucketSteps._delete_many)
    configure = _blocking(BucketSteps._configure)
    properties = _blocking(BucketSteps._properties)
    drop = _blocking(BucketSteps._drop)

    def keys(self, **keys: Unpack[Range]) -> Generator[ListedKey, None, None]:
        """Yields a range of keys in the order of their bytes, and continues if a node fails."""
        with closing(self._driver.stream(self._listing(keys))) as lines:
            for line in lines:
                yield ListedKey(key_of(line), line["cursor"])

    def entries(self, **keys: Unpack[Range]) -> Generator[ListedEntry[T], None, None]:
        """Like `keys`, with each key's entry."""
        with closing(self._driver.stream(self._listing(keys, values="true"))) as lines:
            for line in lines:
                if listed := self._driver.run(self._listed(line)):
                    yield listed

    def delete_prefix(self, prefix: str, *, progress: Callable[[int], object] | None = None) -> int:
        """Deletes the keys that begin with `prefix`, and returns their number. `progress` gets that number so far."""
        count = 0
        with closing(self._driver.stream(Deletion(self._route, self.name, prefix, self._quorums))) as counts:
            for count in counts:
                if progress:
                    progress(count)
        return count

    @overload
    def changes(
        self, *, prefix: str = "", since: str = "", follow: bool = True, members: Literal[False] = False
    ) -> Generator[Event[T], None, None]: ...
    @overload
    def changes(
        self, *, prefix: str = "", since: str = "", follow: bool = True, members: bool
    ) -> Generator[MemberEvent[T], None, None]: ...
    def changes(
        self, *, prefix: str = "", since: str = "", follow: bool = True, members: bool = False
    ) -> Generator[MemberEvent[T], None, None]:
        """Yields all objects, or the changes `since` a position or "now", and continues if a node fails.

        With `members`, it yields the changed members of a set or a map in place of all of it.
        """
        feed = Feed(self._route, self.name, self._codec, self._merge, prefix, since, follow, members)
        return self._driver.stream(feed)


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
    page = _blocking(SetSteps._page)
    has = _blocking(SetSteps._has)
    add = _blocking(SetSteps._add)
    remove = _blocking(SetSteps._remove)


class Map(MapSteps, _Typed):
    """Named fields, each of which merges by its own type."""

    get = _blocking(MapSteps._get)
    page = _blocking(MapSteps._page)
    field = _blocking(MapSteps._field)
    set = _blocking(MapSteps._set)
    remove = _blocking(MapSteps._remove)
    add = _blocking(MapSteps._add)


class SortedSet(SortedSetSteps, _Typed):
    """Strings that are ordered by their scores."""

    by_score = _blocking(SortedSetSteps._by_score)
    count = _blocking(SortedSetSteps._count)
    rank = _blocking(SortedSetSteps._rank)
    score = _blocking(SortedSetSteps._score)
    add = _blocking(SortedSetSteps._add)
    page = _blocking(SortedSetSteps._page)
    set = _blocking(SortedSetSteps._set)
    remove = _blocking(SortedSetSteps._remove)


class Lock(LockHandle[_Driver]):
    """A lock for one holder, renewed by a thread. Use it in a `with` statement."""

    _renewal: tuple[threading.Thread, threading.Event] | None = None
    _pid = 0

    def acquire(self) -> Self:
        """Takes the lock, or raises `LockHeldError`."""
        self._driver.run(self._acquire())
        self._pid, stop = os.getpid(), threading.Event()

        def renew() -> None:
            while not stop.wait(self._ttl / 3) and not self._driver.is_closed and self._driver.run(self._renew()):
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
        # A child that was forked within the block must not free its parent's lock.
        if self._pid == os.getpid():
            with prefer_body_error(kind):
                self.release()


class Client(BaseClient[_Driver, Counter, Set, Map, SortedSet, Lock]):
    """A cluster. Threads can share one client. Without arguments, it uses the variables of the command line."""

    _driver_class, _lock_class = _Driver, Lock
    _counter_class, _set_class, _map_class, _sorted_set_class = Counter, Set, Map, SortedSet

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
        self._driver.check_fork()
        self._driver.route.is_closing = True
        self._driver.http.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
