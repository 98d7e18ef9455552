"""Connections and background tasks of the asyncio client, which must survive any cancellation."""

import asyncio
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from typing import Any

import httpx

from ._transport import MAX_IDLE_CONNECTIONS


class Pool:
    """Lends httpx clients of one connection each.

    A cancellation can leave a connection in httpx's own pool that is never used or closed again. Here, the whole
    client of a cancelled request is closed.
    """

    def __init__(self, httpx_options: dict[str, Any]) -> None:
        self.is_closed = False
        self._httpx_options = httpx_options
        self._idle: list[tuple[str, httpx.AsyncClient]] = []
        self._busy: set[httpx.AsyncClient] = set()
        self._tasks: set[asyncio.Task[None]] = set()

    @contextmanager
    def lend(self, node: str) -> Iterator[httpx.AsyncClient]:
        if self.is_closed:
            raise RuntimeError("the client is closed")
        index = next((index for index in reversed(range(len(self._idle))) if self._idle[index][0] == node), None)
        http = httpx.AsyncClient(**self._httpx_options) if index is None else self._idle.pop(index)[1]
        self._busy.add(http)
        try:
            yield http
        except asyncio.CancelledError:
            self._busy.discard(http)
            self.spawn(http.aclose())
            raise
        finally:
            if http in self._busy:
                self._busy.remove(http)
                self._idle.append((node, http))
            if len(self._idle) > MAX_IDLE_CONNECTIONS:
                self.spawn(self._idle.pop(0)[1].aclose())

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
            while self._tasks:
                await asyncio.wait(self._tasks)
        finally:
            clients = [*self._busy, *(http for _, http in self._idle)]
            self.is_closed, self._busy, self._idle = True, set(), []
            await asyncio.shield(asyncio.gather(*(http.aclose() for http in clients)))
