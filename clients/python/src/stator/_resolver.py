"""The addresses of host names, and connections to them.

While the first name server is down, each lookup takes 5 s or more, which is longer than an attempt. So lookups run in
the background, and a connection uses the last known addresses if a new lookup is slow.
"""

import asyncio
import ipaddress
import math
import socket
import threading
import time
from collections.abc import Callable, Coroutine, Sequence
from concurrent import futures
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

import httpcore
import httpx

FIRST_LOOKUP_TIMEOUT = 30.0
"""How long an operation waits for the first address of an endpoint, before its own timeout starts."""
REFRESH_WAIT = 0.2
"""How long a lookup may take before the last known addresses are used. It must fit into a probe."""
MIN_REFRESH_INTERVAL = 1.0
CONNECT_STAGGER = 0.25
"""The head start of an address over the next one, as in RFC 8305."""

H = TypeVar("H", httpx.HTTPTransport, httpx.AsyncHTTPTransport)


def _in_background(work: Callable[[], None]) -> futures.Future[None]:
    """Unlike an executor's thread, this one delays neither the end of an event loop nor that of the process."""
    done: futures.Future[None] = futures.Future()
    # A caller that gives up must not cancel it for the others.
    done.set_running_or_notify_cancel()

    def run() -> None:
        try:
            work()
        finally:
            done.set_result(None)

    try:
        threading.Thread(target=run, name="stator-lookup", daemon=True).start()
    except RuntimeError:
        run()  # Some versions of Python start no threads for `atexit` handlers.
    return done


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


class _Lookup:
    def __init__(self, host: str, known: list[str]) -> None:
        self.known = known
        """The result of the last lookup that has succeeded."""
        self.started_at = time.monotonic()
        self.ended_at = math.inf
        self._host = host
        self._error: Exception | None = None
        self.end = _in_background(self._run)

    def _run(self) -> None:
        try:
            found = socket.getaddrinfo(self._host, None, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            self._error = error
        else:
            self.known = [str(address[0]) for *_, address in found]
        finally:
            self.ended_at = time.monotonic()

    def max_wait(self, timeout: float | None) -> float | None:
        return max(0.0, self.started_at + REFRESH_WAIT - time.monotonic()) if self.known else timeout

    def addresses(self) -> list[str]:
        if self._error:
            raise httpcore.ConnectError(f"{self._host} can't be resolved: {self._error}")
        if not self.known:
            raise httpcore.ConnectTimeout(f"{self._host} can't be resolved: no name server has responded yet")
        return self.known


class Resolver:
    def __init__(self, endpoints: Sequence[str]) -> None:
        self._seeds = [httpx.URL(endpoint).raw_host.decode() for endpoint in endpoints]
        self.has_seed_address = any(map(_is_address, self._seeds))
        self._lookups: dict[str, _Lookup] = {}
        self._seed_search: futures.Future[None] | None = None
        self._mutex = threading.RLock()

    def lookup(self, host: str) -> _Lookup:
        """Starts a lookup, unless one is running or recent."""
        with self._mutex:
            last = self._lookups.get(host)
            if not last or time.monotonic() - last.ended_at >= MIN_REFRESH_INTERVAL:
                self._lookups[host] = _Lookup(host, last.known if last else [])
            return self._lookups[host]

    def find_seed_address(self) -> futures.Future[None]:
        """Ends when one endpoint has an address, or none can get one. An attempt then reports the cause."""
        with self._mutex:
            if not self._seed_search or self._seed_search.done():
                self._seed_search = _in_background(self._search_seeds)
            return self._seed_search

    def _search_seeds(self) -> None:
        lookups = [self.lookup(host) for host in self._seeds]
        with suppress(TimeoutError):
            for _ in futures.as_completed([lookup.end for lookup in lookups], FIRST_LOOKUP_TIMEOUT):
                if any(lookup.known for lookup in lookups):
                    self.has_seed_address = True
                    return

    def attach(self, transport: H) -> H:
        """Makes the transport's connections use this resolver."""
        # httpx doesn't pass on this argument of httpcore.
        pool: Any = transport._pool
        pool._network_backend = _Backend(self) if isinstance(transport, httpx.HTTPTransport) else _AsyncBackend(self)
        return transport


class _Backend(httpcore.SyncBackend):
    def __init__(self, resolver: Resolver) -> None:
        self._resolver = resolver

    def connect_tcp(
        self, host: str, port: int, timeout: float | None = None, *args: Any, **options: Any
    ) -> httpcore.NetworkStream:
        if _is_address(host):
            return super().connect_tcp(host, port, timeout, *args, **options)
        lookup = self._resolver.lookup(host)
        futures.wait([lookup.end], lookup.max_wait(timeout))
        *others, last = lookup.addresses()
        for address in others:
            with suppress(httpcore.ConnectError, httpcore.ConnectTimeout):
                return super().connect_tcp(address, port, timeout, *args, **options)
        return super().connect_tcp(last, port, timeout, *args, **options)


class _AsyncBackend(httpcore.AnyIOBackend):
    def __init__(self, resolver: Resolver) -> None:
        self._resolver = resolver

    async def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,  # noqa: ASYNC109
        *args: Any,
        **options: Any,
    ) -> httpcore.AsyncNetworkStream:
        connect = super().connect_tcp
        if _is_address(host):
            return await connect(host, port, timeout, *args, **options)
        lookup = self._resolver.lookup(host)
        with suppress(TimeoutError):
            async with asyncio.timeout(lookup.max_wait(timeout)):
                await asyncio.wrap_future(lookup.end)
        dials = [partial(connect, address, port, timeout, *args, **options) for address in lookup.addresses()]
        return await _first_to_connect(dials)


async def _first_to_connect(
    dials: Sequence[Callable[[], Coroutine[Any, Any, httpcore.AsyncNetworkStream]]],
) -> httpcore.AsyncNetworkStream:
    """Starts each dial when the previous one fails or is slow, so that a dead machine hides no other."""
    tasks: list[asyncio.Task[httpcore.AsyncNetworkStream]] = []
    winner = None
    try:
        while len(tasks) < len(dials) or not all(task.done() for task in tasks):
            if len(tasks) < len(dials):
                tasks.append(asyncio.create_task(dials[len(tasks)]()))
            running = [task for task in tasks if not task.done()]
            await asyncio.wait(running, timeout=CONNECT_STAGGER, return_when=asyncio.FIRST_COMPLETED)
            if winner := next(filter(_has_connected, tasks), None):
                return winner.result()
        return tasks[0].result()  # Raises its error.
    finally:
        for task in tasks:
            task.cancel()
        for task in tasks:
            if task is not winner and _has_connected(task):
                await task.result().aclose()


def _has_connected(task: asyncio.Task[Any]) -> bool:
    return task.done() and not task.cancelled() and not task.exception()
