"""The asyncio client. It only does I/O; the decisions are in the `Steps` classes."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Hashable
from contextlib import aclosing, asynccontextmanager, nullcontext, suppress
from copy import copy
from functools import wraps
from typing import Any, Concatenate, Literal, ParamSpec, Self, TypeVar, Unpack, overload

import httpx

from ._async_lock import CrossLoopLock
from ._async_pool import Pool, Pools
from ._client import BaseClient, Handle, LockHandle, TypedHandle
from ._feed import Event, Feed, MemberEvent
from ._listing import Deletion, ListedEntry, ListedKey, Range
from ._lock import prefer_body_error
from ._objects import BucketSteps, Quorums
from ._queues import Queues, update_key
from ._route import Sleep, Steps
from ._stream import Stream, key_of
from ._transport import BaseDriver, Operation, arguments, on_failure
from ._types import CounterSteps, MapSteps, SetSteps, SortedSetSteps, TypedSteps
from ._values import JSON, Codec, Merge
from .errors import StatorError

P = ParamSpec("P")
S = TypeVar("S")
T = TypeVar("T")


UPLOAD_CHUNK = 64 << 10


def _in_chunks(request: dict[str, Any]) -> dict[str, Any]:
    """httpx times each write as a whole, so a large body in one piece would time out while it makes progress."""
    body = request["content"]

    async def chunks() -> AsyncIterator[bytes]:
        for start in range(0, len(body), UPLOAD_CHUNK):
            yield body[start : start + UPLOAD_CHUNK]

    if len(body) <= UPLOAD_CHUNK:
        return request
    return request | {"content": chunks(), "headers": {**request["headers"], "content-length": str(len(body))}}


class _Driver(BaseDriver):
    def _open(self) -> None:
        self.pools = Pools(self._new_http)
        self._updates = Queues(CrossLoopLock)

    def _new_http(self) -> httpx.AsyncClient:
        transport = self.resolver.attach(httpx.AsyncHTTPTransport(**self.transport_options))
        return httpx.AsyncClient(transport=transport, **self.httpx_options)

    @property
    def pool(self) -> Pool:
        self.check_fork()
        return self.pools.current()

    @property
    def is_closed(self) -> bool:
        return self.pools.current().is_closed

    @asynccontextmanager
    async def turn(self, key: Hashable) -> AsyncIterator[None]:
        with self._updates.join(key) as queue:
            has_turn, completed = False, None
            try:
                while not has_turn and completed != queue.completed:
                    completed = queue.completed
                    with suppress(TimeoutError):
                        async with asyncio.timeout(self.route.timeout):
                            has_turn = await queue.lock.acquire()
                yield
            finally:
                if has_turn:
                    queue.lock.release()

    async def run(self, steps: Steps[T]) -> T:
        pool = self.pool
        self.check_open()
        if not self.resolver.has_seed_address:
            await asyncio.wrap_future(self.resolver.find_seed_address())
        operation = Operation(steps)
        for step in operation:
            if isinstance(step, Sleep):
                await asyncio.sleep(step.seconds)
            else:
                with self.attempt(operation.fail), pool.lend(step.node) as http:
                    try:
                        operation.receive(await http.request(**_in_chunks(arguments(step))))
                    except asyncio.CancelledError:
                        # Callers with a shorter timeout would otherwise never notice a frozen node.
                        self.route.nodes.require_probe(step.node)
                        raise
        return operation.value

    async def stream(self, stream: Stream[T]) -> AsyncGenerator[T, None]:
        while not stream.has_ended:
            step = await self.run(stream.connect())
            with on_failure(stream.fail), self.pool.lend(step.node) as http:
                async with http.stream(**arguments(step)) as response:
                    stream.begin(response.status_code, response.headers)
                    async for chunk in response.aiter_bytes():
                        for item in stream.receive(chunk):
                            yield item
                        await self.run(stream.discover())
            await self.run(stream.recover())


def _awaitable(
    steps: Callable[Concatenate[S, P], Steps[T]], *, counts: bool = False, queues: bool = False
) -> Callable[Concatenate[S, P], Coroutine[Any, Any, T]]:
    @wraps(steps)
    async def method(self: S, /, *args: P.args, **kwargs: P.kwargs) -> T:
        assert isinstance(self, Handle)
        driver: _Driver = self._driver
        pool = driver.pool
        turn = driver.turn(update_key(self, args, kwargs)) if queues else nullcontext()
        async with turn, pool.increments if counts else pool.operations:
            return await driver.run(steps(self, *args, **kwargs))

    return method


class AsyncBucket(BucketSteps[T], Handle[_Driver]):
    """The keys of a bucket, with values of one type."""

    get = _awaitable(BucketSteps._get)
    put = _awaitable(BucketSteps._put)
    delete = _awaitable(BucketSteps._delete)
    expire = _awaitable(BucketSteps._expire)
    update = _awaitable(BucketSteps._update, queues=True)
    get_many = _awaitable(BucketSteps._get_many)
    put_many = _awaitable(BucketSteps._put_many)
    delete_many = _awaitable(BucketSteps._delete_many)
    configure = _awaitable(BucketSteps._configure)
    properties = _awaitable(BucketSteps._properties)
    drop = _awaitable(BucketSteps._drop)

    async def keys(self, **keys: Unpack[Range]) -> AsyncGenerator[ListedKey, None]:
        """Yields a range of keys in the order of their bytes, and continues if a node fails."""
        async with aclosing(self._driver.stream(self._listing(keys))) as lines:
            async for line in lines:
                yield ListedKey(key_of(line), line["cursor"])

    async def entries(self, **keys: Unpack[Range]) -> AsyncGenerator[ListedEntry[T], None]:
        """Like `keys`, with each key's entry."""
        async with aclosing(self._driver.stream(self._listing(keys, values="true"))) as lines:
            async for line in lines:
                if listed := await self._driver.run(self._listed(line)):
                    yield listed

    async def delete_prefix(self, prefix: str, *, progress: Callable[[int], object] | None = None) -> int:
        """Deletes the keys that begin with `prefix`, and returns their number. `progress` gets that number so far."""
        count = 0
        async with aclosing(self._driver.stream(Deletion(self._route, self.name, prefix, self._quorums))) as counts:
            async for count in counts:
                if progress:
                    progress(count)
        return count

    @overload
    def changes(
        self, *, prefix: str = "", since: str = "", follow: bool = True, members: Literal[False] = False
    ) -> AsyncGenerator[Event[T], None]: ...
    @overload
    def changes(
        self, *, prefix: str = "", since: str = "", follow: bool = True, members: bool
    ) -> AsyncGenerator[MemberEvent[T], None]: ...
    def changes(
        self, *, prefix: str = "", since: str = "", follow: bool = True, members: bool = False
    ) -> AsyncGenerator[MemberEvent[T], None]:
        """Yields all objects, or the changes `since` a position or "now", and continues if a node fails.

        With `members`, it yields the changed members of a set or a map in place of all of it.
        """
        feed = Feed(self._route, self.name, self._codec, self._merge, prefix, since, follow, members)
        return self._driver.stream(feed)


class _Typed(TypedHandle[_Driver]):
    delete = _awaitable(TypedSteps._delete)
    expire = _awaitable(TypedSteps._expire)


class AsyncCounter(CounterSteps, _Typed):
    """A number whose concurrent increments all count."""

    get = _awaitable(CounterSteps._get)
    add = _awaitable(CounterSteps._add, counts=True)


class AsyncSet(SetSteps, _Typed):
    """A set of strings that merges itself."""

    get = _awaitable(SetSteps._get)
    page = _awaitable(SetSteps._page)
    has = _awaitable(SetSteps._has)
    add = _awaitable(SetSteps._add)
    remove = _awaitable(SetSteps._remove)


class AsyncMap(MapSteps, _Typed):
    """Named fields, each of which merges by its own type."""

    get = _awaitable(MapSteps._get)
    page = _awaitable(MapSteps._page)
    field = _awaitable(MapSteps._field)
    set = _awaitable(MapSteps._set)
    remove = _awaitable(MapSteps._remove)
    add = _awaitable(MapSteps._add)


class AsyncSortedSet(SortedSetSteps, _Typed):
    """Strings that are ordered by their scores."""

    by_score = _awaitable(SortedSetSteps._by_score)
    count = _awaitable(SortedSetSteps._count)
    rank = _awaitable(SortedSetSteps._rank)
    score = _awaitable(SortedSetSteps._score)
    add = _awaitable(SortedSetSteps._add)
    page = _awaitable(SortedSetSteps._page)
    set = _awaitable(SortedSetSteps._set)
    remove = _awaitable(SortedSetSteps._remove)


class AsyncLock(LockHandle[_Driver]):
    """A lock for one holder, renewed by a task. Use it in an `async with` statement."""

    _renewal: asyncio.Task[None] | None = None

    async def acquire(self) -> Self:
        """Takes the lock, or raises `LockHeldError`."""
        # A cancelled request may still take the lock. So it runs to its end, on a copy, and is then undone.
        attempt = copy(self)
        acquisition = self._driver.pool.spawn(self._driver.run(attempt._acquire()))

        async def undo() -> None:
            with suppress(StatorError):
                await acquisition
                await self._driver.run(attempt._release())

        try:
            await asyncio.shield(acquisition)
        except asyncio.CancelledError:
            attempt._wait = 0
            self._driver.pool.spawn(undo())
            raise
        self._token, self._held_until = attempt._token, attempt._held_until

        async def renew() -> None:
            await asyncio.sleep(self._ttl / 3)
            while not self._driver.is_closed and await self._driver.run(self._renew()):  # noqa: ASYNC110
                await asyncio.sleep(self._ttl / 3)

        self._renewal = asyncio.create_task(renew())
        return self

    async def release(self) -> None:
        """Frees the lock, or raises `LockLostError`."""
        if self._renewal:
            self._renewal.cancel()
        self._held_until = 0.0
        await asyncio.shield(self._driver.pool.spawn(self._driver.run(copy(self)._release())))

    async def __aenter__(self) -> Self:
        return await self.acquire()

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        with prefer_body_error(kind):
            await self.release()


class AsyncClient(BaseClient[_Driver, AsyncCounter, AsyncSet, AsyncMap, AsyncSortedSet, AsyncLock]):
    """A cluster. Tasks can share one client, also across event loops. It takes the same arguments as `Client`."""

    _driver_class, _lock_class = _Driver, AsyncLock
    _counter_class, _set_class, _map_class, _sorted_set_class = AsyncCounter, AsyncSet, AsyncMap, AsyncSortedSet

    @overload
    def bucket(self, name: str, *, merge: Merge[Any] | None = None, **quorums: Unpack[Quorums]) -> AsyncBucket[Any]: ...
    @overload
    def bucket(
        self, name: str, *, codec: Codec[T], merge: Merge[T] | None = None, **quorums: Unpack[Quorums]
    ) -> AsyncBucket[T]: ...
    def bucket(
        self, name: str, *, codec: Codec[Any] = JSON, merge: Merge[Any] | None = None, **quorums: Unpack[Quorums]
    ) -> AsyncBucket[Any]:
        """A bucket of JSON values, or of those of `codec`. `merge` turns siblings into one value."""
        return AsyncBucket(self._driver.route, name, codec, merge, quorums)._bind(self._driver)

    async def close(self) -> None:
        self._driver.check_fork()
        self._driver.route.is_closing = True
        await self._driver.pools.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
