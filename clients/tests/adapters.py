"""Gives the async client the interface of the sync one, so that each scenario is written once."""

import asyncio
import inspect
import itertools
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import stator
from nodes import TIMEOUT
from stator import _lock, _route

WORK = Path(os.environ["CLIENTS_DIR"])


class Python:
    def connect(self, endpoints=None, env=None, **options):
        with mock.patch.dict(os.environ, env or {}):
            return self.client(endpoints, **{"timeout": TIMEOUT} | options)

    def set_clock(self, step):
        """Lets the clock for deadlines advance by `step` seconds per reading, or by real time if that is None."""
        clock = SimpleNamespace(monotonic=itertools.count(time.monotonic(), step or 0).__next__, time=time.time)
        _route.time = _lock.time = time if step is None else clock

    def simulate(self, endpoints, script):
        """Executes a write with the default timeout in virtual time, and returns its attempts and its outcome.

        `script` has a list of [seconds, status] for each node, in the order of first contact. The last item repeats.
        """
        now, order, attempts, result = 0, [], [], None
        route = stator.Client(endpoints, discover=False)._driver.route
        steps = route.send(_route.Request("PUT", "/"))
        with mock.patch.object(_route, "time", SimpleNamespace(monotonic=lambda: now, time=time.time)):
            try:
                while True:
                    step, result = steps.send(result), None
                    if isinstance(step, _route.Send):
                        order += {step.node} - {*order}
                        attempts.append(node := order.index(step.node))
                        seconds, status = script[node][: attempts.count(node)][-1]
                        now += min(seconds, step.timeout)
                        result = _route.Response(status, {"stator-request-id": "1"}, b"")
                        if seconds > step.timeout:
                            result = _route.NoResponse("timed out", timed_out=True)
            except StopIteration:
                return [attempts, "written"]
            except stator.StatorError as error:
                return [attempts, type(error).__name__]

    def close(self):
        pass


class Sync(Python):
    client = stator.Client

    def add_concurrently(self, counter, times):
        with ThreadPoolExecutor(100) as pool:
            list(pool.map(counter.add, [1] * times))


class Async(Python):
    def __init__(self):
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def client(self, *args, **options):
        return Blocking(self, stator.AsyncClient(*args, **options))

    def add_concurrently(self, counter, times):
        async def add():
            await asyncio.gather(*(counter.inner.add(1) for _ in range(times)))

        self.resolve(add())

    def resolve(self, value):
        if inspect.iscoroutine(value):
            value = asyncio.run_coroutine_threadsafe(value, self.loop).result()
        if inspect.isasyncgen(value):
            return self.iterate(value)
        return Blocking(self, value) if type(value).__name__.startswith("Async") else value

    def iterate(self, events):
        async def advance():
            return await anext(events, None)

        try:
            yield from iter(lambda: self.resolve(advance()), None)
        finally:
            asyncio.run_coroutine_threadsafe(events.aclose(), self.loop)


class Blocking:
    def __init__(self, adapter, inner):
        self.adapter, self.inner = adapter, inner

    def __getattr__(self, name):
        value = getattr(self.inner, name)
        return (lambda *args, **options: self.adapter.resolve(value(*args, **options))) if callable(value) else value
