"""The asyncio client. It only does I/O; the decisions are in the `Steps` classes."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine, Sequence
from functools import wraps
from typing import Any, Concatenate, ParamSpec, Self, TypeVar, Unpack, overload

import httpx

from ._feed import Event, Feed
from ._lock import LockSteps
from ._objects import BucketSteps, Quorums
from ._route import NoResponse, Response, Sleep, Steps
from ._settings import Options
from ._transport import ENDED, MAX_IN_FLIGHT, ClientState, arguments, no_response, response
from ._types import MAX_INCREMENTS_IN_FLIGHT, CounterSteps, MapSteps, SetSteps, TypedSteps
from ._values import JSON, Codec, Merge
from .errors import StatorError

P = ParamSpec("P")
S = TypeVar("S")
T = TypeVar("T")


class _Driver(ClientState):
    def __init__(self, endpoints: str | Sequence[str] | None, options: Options) -> None:
        super().__init__(endpoints, options)
        self.increments = asyncio.Semaphore(MAX_INCREMENTS_IN_FLIGHT)
        # Excess operations wait here, before their timeout starts.
        self.operations = asyncio.Semaphore(MAX_IN_FLIGHT)
        self.http = httpx.AsyncClient(**self.httpx_options)

    async def run(self, steps: Steps[T]) -> T:
        result: Response | NoResponse | None = None
        while True:
            try:
                step = steps.send(result)
            except StopIteration as stop:
                value: T = stop.value
                return value
            result = None
            if isinstance(step, Sleep):
                await asyncio.sleep(step.seconds)
                continue
            try:
                result = response(await self.http.request(**arguments(step)))
            except httpx.TransportError as error:
                result = no_response(error)


class _Handle:
    _driver: _Driver

    def _bind(self, driver: _Driver) -> Self:
        self._driver = driver
        return self


def _awaitable(
    steps: Callable[Concatenate[S, P], Steps[T]], *, counts: bool = False
) -> Callable[Concatenate[S, P], Coroutine[Any, Any, T]]:
    @wraps(steps)
    async def method(self: S, /, *args: P.args, **kwargs: P.kwargs) -> T:
        assert isinstance(self, _Handle)
        async with self._driver.increments if counts else self._driver.operations:
            return await self._driver.run(steps(self, *args, **kwargs))

    return method


class AsyncBucket(BucketSteps[T], _Handle):
    """The keys of a bucket, with values of one type."""

    get = _awaitable(BucketSteps._get)
    put = _awaitable(BucketSteps._put)
    delete = _awaitable(BucketSteps._delete)
    update = _awaitable(BucketSteps._update)

    async def changes(
        self, *, prefix: str = "", since: str = "", follow: bool = True
    ) -> AsyncGenerator[Event[T], None]:
        """Yields all objects, or the changes `since` a position or "now", and continues if a node fails."""
        feed = Feed(self._route, self.name, self._codec, self._merge, prefix, since, follow)
        while not feed.has_ended:
            result: Response | NoResponse = ENDED
            try:
                async with self._driver.http.stream(**arguments(await self._driver.run(feed.connect()))) as stream:
                    if stream.status_code == 200:
                        async for chunk in stream.aiter_bytes():
                            for event in feed.receive(chunk):
                                yield event
                            await self._driver.run(feed.discover())
                    else:
                        await stream.aread()
                        result = response(stream)
            except httpx.TransportError as error:
                result = no_response(error)
            await self._driver.run(feed.recover(result))


class _Typed(TypedSteps, _Handle):
    delete = _awaitable(TypedSteps._delete)
    expire = _awaitable(TypedSteps._expire)


class AsyncCounter(CounterSteps, _Typed):
    """A number whose concurrent increments all count."""

    get = _awaitable(CounterSteps._get)
    add = _awaitable(CounterSteps._add, counts=True)


class AsyncSet(SetSteps, _Typed):
    """A set of strings that merges itself."""

    get = _awaitable(SetSteps._get)
    has = _awaitable(SetSteps._has)
    add = _awaitable(SetSteps._add)
    remove = _awaitable(SetSteps._remove)


class AsyncMap(MapSteps, _Typed):
    """Named fields, each of which merges by its own type."""

    get = _awaitable(MapSteps._get)
    field = _awaitable(MapSteps._field)
    set = _awaitable(MapSteps._set)
    remove = _awaitable(MapSteps._remove)
    add = _awaitable(MapSteps._add, counts=True)


class AsyncLock(LockSteps, _Handle):
    """A lock for one holder, renewed by a task. Use it in an `async with` statement."""

    _renewal: asyncio.Task[None] | None = None

    async def acquire(self) -> Self:
        """Takes the lock, or raises `LockHeldError`."""
        await self._driver.run(self._acquire())

        async def renew() -> None:
            await asyncio.sleep(self._ttl / 3)
            while not self._driver.http.is_closed and await self._driver.run(self._renew()):  # noqa: ASYNC110
                await asyncio.sleep(self._ttl / 3)

        self._renewal = asyncio.create_task(renew())
        return self

    async def release(self) -> None:
        """Frees the lock, or raises `LockLostError`."""
        if self._renewal:
            self._renewal.cancel()
        await self._driver.run(self._release())

    async def __aenter__(self) -> Self:
        return await self.acquire()

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            await self.release()
        except StatorError:
            # The body's own exception matters more.
            if kind is None:
                raise


class AsyncClient:
    """A cluster. The tasks of an event loop can share one client. It takes the same arguments as `Client`."""

    def __init__(self, endpoints: str | Sequence[str] | None = None, **options: Unpack[Options]) -> None:
        self._driver = _Driver(endpoints, options)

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

    def counter(self, bucket: str, key: str) -> AsyncCounter:
        return AsyncCounter(self._driver.route, self._driver.writers, bucket, key)._bind(self._driver)

    def set(self, bucket: str, key: str) -> AsyncSet:
        return AsyncSet(self._driver.route, self._driver.writers, bucket, key)._bind(self._driver)

    def map(self, bucket: str, key: str) -> AsyncMap:
        return AsyncMap(self._driver.route, self._driver.writers, bucket, key)._bind(self._driver)

    def lock(self, bucket: str, key: str, *, ttl: int = 30, wait: float = 0) -> AsyncLock:
        """A lock that outlives a dead holder by up to `ttl` seconds. Acquiring it waits up to `wait` seconds."""
        return AsyncLock(self._driver.route, bucket, key, ttl, wait)._bind(self._driver)

    async def close(self) -> None:
        await self._driver.http.aclose()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
