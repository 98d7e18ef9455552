"""Gives the async and TypeScript clients the interface of the sync one, so that each scenario is written once."""

import asyncio
import inspect
import itertools
import json
import os
import re
import shutil
import subprocess
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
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
        clock = SimpleNamespace(monotonic=itertools.count(time.monotonic(), step or 0).__next__)
        _route.time = _lock.time = time if step is None else clock

    def simulate(self, endpoints, script):
        """Executes a write with the default timeout in virtual time, and returns its attempts and its outcome.

        `script` has a list of [seconds, status] for each node, in the order of first contact. The last item repeats.
        """
        now, order, attempts, result = 0, [], [], None
        route = stator.Client(endpoints, discover=False)._driver.route
        steps = route.send(_route.Request("PUT", "/"))
        with mock.patch.object(_route, "time", SimpleNamespace(monotonic=lambda: now)):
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


class TypeScript:
    """Calls the client in a Node.js process (bridge.mjs). Functions are passed as their `script`."""

    def __init__(self):
        script = shutil.copy(Path(__file__).with_name("bridge.mjs"), WORK / "app")
        self.process = subprocess.Popen(["node", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.ids, self.pending, self.mutex = itertools.count(), {}, threading.Lock()
        threading.Thread(target=self.receive, daemon=True).start()

    def connect(self, endpoints=None, env=None, **options):
        return self.call(0, "connect", env or {}, endpoints=endpoints, **{"timeout": TIMEOUT} | options)

    def set_clock(self, step):
        self.call(0, "setClock", step)

    def simulate(self, endpoints, script):
        return self.call(0, "simulate", endpoints, script)

    def add_concurrently(self, counter, times, *field):
        self.call(0, "addConcurrently", counter, times, *field)

    def receive(self):
        for line in self.process.stdout:
            reply = json.loads(line)
            self.pending.pop(reply["id"]).set_result(reply)
        for future in list(self.pending.values()):
            future.set_exception(AssertionError("the Node.js process has ended"))

    def call(self, handle, method, *args, **options):
        for name in {"timeout", "wait"} & options.keys():
            options[f"{name}_ms"] = options.pop(name) * 1000
        if method == "update" and len(args) == 2:
            args += (options.pop("merge", None),)
        if options:
            args += ({camel_case(name): value for name, value in options.items()},)
        future, id = Future(), next(self.ids)
        self.pending[id] = future
        message = json.dumps({"id": id, "handle": handle, "method": camel_case(method), "args": args}, default=encode)
        # JSON has no word for infinity.
        message = re.sub(r"(?<=: )(-?)Infinity(?=[,}])", r"\g<1>1e999", message)
        with self.mutex:
            self.process.stdin.write(message.encode() + b"\n")
            self.process.stdin.flush()
        return self.decode(future.result(TIMEOUT))

    def decode(self, reply):
        match reply:
            case {"error": "TypeError", "message": message}:
                raise ValueError(message)
            case {"error": name, "message": message}:
                error = getattr(stator, name, AssertionError)(message)
                vars(error).update({name: reply.get(name) for name in ("status", "code", "version")})
                raise error
            case {"handle": handle}:
                return Remote(self, handle)
            case {"set": members}:
                return set(members)
            case {"bytes": data}:
                return bytes(data)
            case {"page": members}:
                return stator.Page(self.decode(members), reply.get("next"))
            case {"scores": scores}:
                return stator.Page([(member, float(score)) for member, score in scores], reply.get("next"))
            case {"event": {"key": key, "cursor": cursor, "entry": entry}}:
                return stator.ListedEntry(key, cursor, self.decode(entry))
            case {"event": {"key": key, "cursor": cursor}}:
                return stator.ListedKey(key, cursor)
            case {"event": {"type": "collection", "key": key, "kind": kind, "entry": entry}}:
                return stator.Collection(key, kind, self.decode(entry))
            case {"event": {"type": "members", "key": key, "members": members, "removed": removed}}:
                return stator.Members(key, self.decode(members), removed)
            case {"event": {"type": "put", "key": key, "entry": entry}}:
                return stator.Put(key, self.decode(entry))
            case {"event": {"type": "delete", "key": key}}:
                return stator.Delete(key)
            case {"event": {"position": position, "caughtUp": caught_up}}:
                return stator.Position(position, caught_up)
        return reply.get("value")

    def close(self):
        self.process.kill()
        self.process.wait()


def camel_case(name):
    first, *rest = name.split("_")
    return first + "".join(word.title() for word in rest)


def encode(value):
    if isinstance(value, Remote):
        return {"$handle": value.handle}
    if isinstance(value, bytes):
        return {"$bytes": list(value)}
    if value is stator.BYTES or value is stator.latest:
        return {"$script": "stator.BYTES" if value is stator.BYTES else "stator.latest"}
    return {"$script": value.script}


class Remote:
    def __init__(self, adapter, handle):
        self.adapter, self.handle = adapter, handle

    def __getattr__(self, name):
        if name in ("value", "values", "context", "version", "expires", "token", "held"):
            return self.adapter.call(self.handle, name)
        return lambda *args, **options: self.adapter.call(self.handle, name, *args, **options)

    def __iter__(self):
        return self

    def __next__(self):
        return self.next() or next(iter(()))

    def close(self):
        self.adapter.call(self.handle, "return")
