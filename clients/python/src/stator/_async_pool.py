"""Connections and background tasks of the asyncio client, which must survive any cancellation."""

import asyncio
import threading
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import httpx

from ._transport import MAX_IDLE_CONNECTIONS, MAX_IN_FLIGHT
from ._types import MAX_INCREMENTS_IN_FLIGHT


class Pool:
    """Lends httpx clients of one connection each, within one event loop.

    A cancellation can leave a connection in httpx's own pool that is never used or closed again. Here, the whole
    client of a cancelled request is closed.
    """

    def __init__(self, new_http: Callable[[], httpx.AsyncClient], *, is_closed: bool) -> None:
        self.is_closed = is_closed
        self.increments = asyncio.Semaphore(MAX_INCREMENTS_IN_FLIGHT)
        # Excess operations wait here, before their timeout starts.
        self.operations = asyncio.Semaphore(MAX_IN_FLIGHT)
        self._new_http = new_http
        self._idle: list[tuple[str, httpx.AsyncClient]] = []
        self._busy: set[httpx.AsyncClient] = set()
        self._closing: set[httpx.AsyncClient] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        # asyncio has no hook for the end of a loop, but `asyncio.run` closes the generators that were started in it.
        self._lifetime = self._disconnect_at_end()
        with suppress(StopIteration):
            self._lifetime.asend(None).send(None)

    async def _disconnect_at_end(self) -> AsyncGenerator[None, None]:
        try:
            yield
        finally:
            await self._finish_tasks()
            await self._disconnect()

    @contextmanager
    def lend(self, node: str) -> Iterator[httpx.AsyncClient]:
        if self.is_closed:
            raise RuntimeError("the client is closed")
        index = next((index for index in reversed(range(len(self._idle))) if self._idle[index][0] == node), None)
        http = self._new_http() if index is None else self._idle.pop(index)[1]
        self._busy.add(http)
        try:
            yield http
        except asyncio.CancelledError:
            self._busy.discard(http)
            self._discard(http)
            raise
        finally:
            if http in self._busy:
                self._busy.remove(http)
                self._idle.append((node, http))
            if len(self._idle) > MAX_IDLE_CONNECTIONS:
                self._discard(self._idle.pop(0)[1])

    def _discard(self, http: httpx.AsyncClient) -> None:
        async def close() -> None:
            await http.aclose()
            self._closing.discard(http)

        # The end of the loop may cancel the task before it starts.
        self._closing.add(http)
        self.spawn(close())

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs work that must survive its caller's cancellation. Closing waits for it."""

        def finish(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            if not task.cancelled():
                task.exception()  # Otherwise asyncio logs it if the caller has gone.

        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(finish)
        return task

    async def close(self) -> None:
        try:
            await self._finish_tasks()
        finally:
            self.is_closed = True
            await self._disconnect()

    def start_closing(self) -> None:
        # Not with `spawn`: it would wait for itself.
        self._closer = asyncio.create_task(self.close())

    async def _finish_tasks(self) -> None:
        while self._tasks:
            await asyncio.wait(self._tasks)

    async def _disconnect(self) -> None:
        clients = [*self._busy, *self._closing, *(http for _, http in self._idle)]
        self._busy, self._closing, self._idle = set(), set(), []
        await asyncio.shield(asyncio.gather(*(http.aclose() for http in clients)))


class Pools:
    """One pool for each event loop, since connections, tasks and semaphores can't move to another."""

    def __init__(self, new_http: Callable[[], httpx.AsyncClient]) -> None:
        self._new_http = new_http
        self._by_loop: dict[asyncio.AbstractEventLoop, Pool] = {}
        self._is_closed = False
        self._mutex = threading.Lock()

    def current(self) -> Pool:
        loop = asyncio.get_running_loop()
        if pool := self._by_loop.get(loop):
            return pool
        with self._mutex:
            pool = Pool(self._new_http, is_closed=self._is_closed)
            self._by_loop = {other: kept for other, kept in self._by_loop.items() if not other.is_closed()} | {
                loop: pool
            }
        return pool

    async def close(self) -> None:
        """Waits only for the pool of this loop, since another loop may not be running."""
        own = self.current()
        with self._mutex:
            self._is_closed = True
        for loop, pool in self._by_loop.items():
            if pool is not own:
                with suppress(RuntimeError):  # Its loop is closed.
                    loop.call_soon_threadsafe(pool.start_closing)
        await own.close()
