"""Gives the TypeScript client the interface of the sync Python client."""

import itertools
import json
import re
import shutil
import subprocess
import threading
from concurrent.futures import Future
from datetime import timedelta
from pathlib import Path

import stator
from adapters import WORK
from nodes import TIMEOUT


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
        for name, value in [*options.items()]:
            if name in ("timeout", "wait") or isinstance(value, timedelta):
                options[f"{name}_ms"] = milliseconds(options.pop(name))
            elif value is None and method == "configure":
                options[name] = {"$script": "null"}  # None otherwise stands for undefined.
        if method == "expire" and isinstance(args[0], timedelta):
            args = ({"ttlMs": milliseconds(args[0])},)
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
        result = self.decode(future.result(TIMEOUT))
        if method in ("configure", "properties"):
            return {snake_case(name): value for name, value in result.items()}
        return result

    def decode(self, reply):
        match reply:
            case {"error": _}:
                raise error_of(reply)
            case {"entries": entries}:
                return {key: self.decode(entry) for key, entry in entries.items()}
            case {"float": text}:
                return float(text)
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


def snake_case(name):
    return re.sub(r"[A-Z]", lambda letter: f"_{letter[0].lower()}", name)


def milliseconds(duration):
    return 1000 * (duration.total_seconds() if isinstance(duration, timedelta) else duration)


def error_of(reply):
    if reply["error"] == "TypeError":
        return ValueError(reply["message"])
    error = getattr(stator, reply["error"], AssertionError)(reply["message"])
    vars(error).update({name: reply.get(name) for name in ("status", "code", "version")})
    if "errors" in reply:
        error.errors = {key: error_of(failure) for key, failure in reply["errors"].items()}
    return error


def encode(value):
    if isinstance(value, set | frozenset):
        return {"$set": list(value)}
    if isinstance(value, Remote):
        return {"$handle": value.handle}
    if isinstance(value, bytes):
        return {"$bytes": list(value)}
    if value is stator.BYTES or value is stator.latest:
        return {"$script": "stator.BYTES" if value is stator.BYTES else "stator.latest"}
    return {"$script": value.script}


class Remote:
    is_remote = True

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
