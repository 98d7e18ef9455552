"""A lock for tasks of any event loop. That of asyncio belongs to one."""

import asyncio
import threading
from collections import deque
from contextlib import suppress
from typing import Literal


class CrossLoopLock:
    def __init__(self) -> None:
        self._is_held = False
        self._waiters: deque[tuple[asyncio.AbstractEventLoop, asyncio.Event]] = deque()
        self._mutex = threading.Lock()

    async def acquire(self) -> Literal[True]:
        with self._mutex:
            if not self._is_held:
                self._is_held = True
                return True
            turn = asyncio.Event()
            waiter = asyncio.get_running_loop(), turn
            self._waiters.append(waiter)
        try:
            return await turn.wait()
        except asyncio.CancelledError:
            with self._mutex:
                if waiter in self._waiters:
                    self._waiters.remove(waiter)
                    raise
            # It was handed the lock just before its cancellation.
            self.release()
            raise

    def release(self) -> None:
        with self._mutex:
            while self._waiters:
                loop, turn = self._waiters.popleft()
                with suppress(RuntimeError):  # Its loop is closed.
                    loop.call_soon_threadsafe(turn.set)
                    return
            self._is_held = False
