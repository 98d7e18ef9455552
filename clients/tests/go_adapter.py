"""Gives the Go client the interface of the sync Python client."""

import fcntl
import functools
import itertools
import os
import shutil
import subprocess
import threading
from base64 import b64decode, b64encode
from concurrent.futures import Future
from datetime import timedelta
from pathlib import Path
from queue import SimpleQueue

import stator
from adapters import WORK
from nodes import TIMEOUT

CLIENTS = Path(__file__).parents[1]
COPY = WORK / "go"
NONE = -1
LATEST = -1
GO_ENV = {"CGO_ENABLED": "1", "GOTOOLCHAIN": "local", "GOPROXY": "off", "GOWORK": "off", "GOFLAGS": "-buildvcs=false"}


def go(*args, cwd):
    subprocess.run(["go", *args], cwd=cwd, env={"CC": "cc"} | os.environ | GO_ENV, check=True, timeout=TIMEOUT)


def build():
    """Builds the bridge in a copy of both modules, in which the client has its seam. Workers share the result."""
    bridge, binary = CLIENTS / "tests/bridge", COPY / "bridge"
    sources = [*(CLIENTS / "go").iterdir(), *bridge.iterdir(), Path(__file__)]
    stamp = repr(sorted((str(source), source.stat().st_mtime_ns) for source in sources))
    with (WORK / "go.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (COPY / "stamp").exists() or (COPY / "stamp").read_text() != stamp:
            shutil.rmtree(COPY, ignore_errors=True)
            shutil.copytree(CLIENTS / "go", COPY / "go")
            shutil.copy(bridge / "seam.go.in", COPY / "go/seam.go")
            module = shutil.copytree(bridge, COPY / "tests/bridge")
            go("vet", ".", cwd=module)
            # With the race detector in the JSON parser, a collection of 64 MiB takes minutes.
            go("build", "-race", "-gcflags=encoding/json=-race=false", "-o", binary, ".", cwd=module)
            (COPY / "stamp").write_text(stamp)
    return binary


def nanoseconds(duration):
    return round((duration.total_seconds() if isinstance(duration, timedelta) else duration or 0) * 10**9)


class Go:
    """Calls the client in a process of its own (bridge/), which calls the scenarios' functions back."""

    def __init__(self):
        self.ids, self.pending, self.functions = itertools.count(1), {}, {}
        # The garbage collector may close a generator at any time, so sending must not need a mutex.
        self.outbox = SimpleQueue()

    @functools.cached_property
    def process(self):
        """Started by the first call, so that the tests of other languages don't need Go."""
        env = os.environ | {"GORACE": "halt_on_error=1"}
        process = subprocess.Popen([build()], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=env)
        for task in (self.transmit, self.receive):
            threading.Thread(target=task, args=[process], daemon=True).start()
        return process

    def connect(self, endpoints=None, env=None, timeout=TIMEOUT, discover=True, region_confirms=0, **options):
        options = {name.replace("_", ""): value for name, value in options.items()} | {
            "endpoints": [endpoints] if isinstance(endpoints, str) else endpoints,
            "timeout": nanoseconds(timeout),
            "disableDiscovery": not discover,
            "regionConfirms": region_confirms,
        }
        return Client(self, self.call("connect", options=options, env=env))

    def set_clock(self, step):
        self.call("clock", step=None if step is None else nanoseconds(step))

    def simulate(self, endpoints, script):
        return self.call("simulate", handle=self.connect(endpoints, timeout=0, discover=False).handle, script=script)

    def add_concurrently(self, counter, times, field=""):
        counter.call("add", name=field, amount=1, times=times)

    def function(self, function):
        if function is None or function is stator.latest:
            return function and LATEST
        self.functions[id(function)] = function
        return id(function)

    def send(self, method, **args):
        future, id = Future(), next(self.ids)
        self.pending[id] = future
        self.outbox.put(stator.JSON.encode({"id": id, "method": method, **args}))
        return future

    def call(self, method, **args):
        assert self.process.poll() is None, "the Go process has ended"
        reply = self.send(method, **args).result(TIMEOUT)
        if "error" in reply and reply["error"]["name"] != "NotFound":
            raise error_of(reply["error"])
        return reply.get("value")

    def transmit(self, process):
        for message in iter(self.outbox.get, None):
            process.stdin.write(message + b"\n")
            process.stdin.flush()
        process.stdin.close()

    def receive(self, process):
        try:
            for line in process.stdout:
                reply = stator.JSON.decode(line)
                if "callback" in reply:
                    self.send(
                        "return", handle=reply["callback"], value=self.functions[reply["function"]](reply["argument"])
                    )
                else:
                    self.pending.pop(reply["id"]).set_result(reply)
        except BaseException:
            process.kill()
            raise
        finally:
            for future in list(self.pending.values()):
                future.set_exception(AssertionError("the Go process has ended"))

    def close(self):
        if "process" in vars(self):
            self.outbox.put(None)
            assert self.process.wait(TIMEOUT) == 0, "the Go process has failed, perhaps with a data race"


def error_of(description):
    name, message = description["name"], description["message"]
    if name == "BatchError":
        return stator.BatchError(message, {key: error_of(error) for key, error in description["errors"].items()})
    error = ValueError(message) if name == "ValueError" else getattr(stator, name, AssertionError)(message)
    vars(error).update({name: description.get(name) or None for name in ("status", "code")})
    error.version = description.get("version")
    return error


class Client:
    def __init__(self, adapter, handle):
        self.adapter, self.handle = adapter, handle

    def bucket(self, name, **options):
        return Bucket(self, name, **options)

    def counter(self, bucket, key):
        return Counter(self, "counter", bucket, key)

    def set(self, bucket, key):
        return Set(self, "set", bucket, key)

    def map(self, bucket, key):
        return Map(self, "map", bucket, key)

    def sorted_set(self, bucket, key):
        return SortedSet(self, "sorted_set", bucket, key)

    def lock(self, bucket, key, ttl=0, wait=0):
        options = {"bucket": bucket, "key": key, "ttl": nanoseconds(ttl), "wait": nanoseconds(wait)}
        return Lock(self.adapter, *self.adapter.call("lock.acquire", handle=self.handle, **options))


class Lock:
    is_remote = True

    def __init__(self, adapter, handle, token):
        self.adapter, self.handle, self.token = adapter, handle, token

    @property
    def held(self):
        return self.adapter.call("lock.held", handle=self.handle)

    def release(self):
        self.adapter.call("lock.release", handle=self.handle)


class Entry:
    def __init__(self, bucket, description):
        self.bucket = bucket
        vars(self).update(description)

    @property
    def value(self):
        return self.bucket.decode(self.bucket.adapter.call("entry.value", handle=self.handle))

    @property
    def values(self):
        return [*map(self.bucket.decode, self.bucket.adapter.call("entry.values", handle=self.handle))]


class Bucket:
    def __init__(self, client, name, codec=stator.JSON, merge=None, **quorums):
        assert codec in (stator.JSON, stator.BYTES)
        self.adapter, self.name, self.is_bytes = client.adapter, name, codec is stator.BYTES
        self.args = {"handle": client.handle, "bucket": name, "isBytes": self.is_bytes, "quorums": quorums}
        self.args["merge"] = self.adapter.function(merge)

    def call(self, method, ttl=None, if_version=None, **args):
        args |= {"ttl": ttl if ttl == NONE else nanoseconds(ttl), "ifVersion": if_version}
        return self.adapter.call(f"bucket.{method}", **self.args | args)

    def encode(self, value):
        return b64encode(value).decode() if self.is_bytes else value

    def decode(self, value):
        return b64decode(value) if self.is_bytes and value is not None else value

    def get(self, key):
        return Entry(self, self.call("get", key=key))

    def put(self, key, value, **options):
        return self.call("put", key=key, value=self.encode(value), **options)

    def delete(self, key, **options):
        self.call("delete", key=key, **options)

    def expire(self, key, ttl):
        return self.call("expire", key=key, ttl=ttl)

    def update(self, key, fn, merge=None, **options):
        merge = self.adapter.function(merge) or self.args["merge"]
        return self.call("update", key=key, function=self.adapter.function(fn), merge=merge, **options)

    def get_many(self, keys):
        return {key: Entry(self, entry) for key, entry in self.call("get_many", keys=[*keys]).items()}

    def put_many(self, values, **options):
        self.call("put_many", values={key: self.encode(value) for key, value in values.items()}, **options)

    def delete_many(self, keys, **options):
        self.call("delete_many", keys=[*keys], **options)

    def configure(self, **properties):
        properties = {name: NONE if value is None else value for name, value in properties.items()}
        return properties_of(*self.call("configure", ttl=properties.pop("ttl", None), properties=properties))

    def properties(self):
        return properties_of(*self.call("properties"))

    def drop(self):
        self.call("drop")

    def delete_prefix(self, prefix):
        return self.call("delete_prefix", range={"prefix": prefix})

    def keys(self, **keys):
        return (stator.ListedKey(*listed) for listed in self.listing("keys", **keys))

    def entries(self, **keys):
        listing = self.listing("entries", **keys)
        return (stator.ListedEntry(key, cursor, Entry(self, entry)) for key, cursor, entry in listing)

    def listing(self, method, descending=False, **keys):
        # In Go, a limit of 0 is none.
        return [] if keys.get("limit") == 0 else self.iterate(method, range=keys | {"order": int(descending)})

    def changes(self, follow=True, members=False, **options):
        feed = options | {"untilCaughtUp": not follow, "byMember": members}
        return (self.event_of(event) for event in self.iterate("changes", feed=feed))

    def iterate(self, method, **args):
        handle = self.call(method, **args)
        try:
            yield from iter(lambda: self.adapter.call("iterator.next", handle=handle), None)
        finally:
            self.adapter.send("iterator.stop", handle=handle)

    def event_of(self, event):
        key, kind = event["key"], event["kind"]
        match event["type"]:
            case "put":
                return stator.Put(key, Entry(self, event["entry"]))
            case "delete":
                return stator.Delete(key)
            case "collection":
                return stator.Collection(key, kind, Entry(self, event["entry"]))
            case "members":
                members = {"set": set, "map": dict, "sorted set": scores_of}[kind](event[kind])
                return stator.Members(key, members, event["removed"])
        return stator.Position(event["position"], event["caught_up"])


def properties_of(properties, ttl):
    return properties | {"ttl": ttl or None}


def scores_of(texts):
    return {member: float(text) for member, text in dict(texts).items()}


def page_of(page, convert):
    return stator.Page(convert(page["Members"]), page["Next"] or None)


class Typed:
    def __init__(self, client, kind, bucket, key):
        self.adapter, self.kind = client.adapter, kind
        self.args = {"handle": client.handle, "bucket": bucket, "key": key}

    def call(self, method, **args):
        return self.adapter.call(f"{self.kind}.{method}", **self.args, **args)

    def get(self):
        return self.convert(self.call("get"))

    def page(self, **options):
        return page_of(self.call("page", page=options), self.convert)

    def remove(self, *names):
        self.call("remove", names=names)

    def delete(self):
        self.call("delete")

    def expire(self, ttl):
        self.call("expire", ttl=nanoseconds(ttl))


class Counter(Typed):
    convert = int

    def add(self, amount=1):
        return self.call("add", amount=amount)


class Set(Typed):
    convert = set

    def has(self, member):
        return self.call("has", name=member)

    def add(self, *members):
        self.call("add", names=members)


class Map(Typed):
    convert = dict

    def field(self, name):
        return self.call("field", name=name)

    def set(self, fields):
        self.call("set", values=fields)

    def add(self, name, amount=1):
        return self.call("add", name=name, amount=amount)


def bounds(min=None, max=None, exclude_min=False, exclude_max=False):
    given = {"min": (min, exclude_min), "max": (max, exclude_max)}
    return {name: "(" * is_open + str(score) for name, (score, is_open) in given.items() if score is not None}


class SortedSet(Typed):
    convert = staticmethod(scores_of)

    def by_score(self, descending=False, offset=0, limit=0, after=None, **scores):
        options = {"order": int(descending), "offset": offset, "limit": limit, "after": after}
        return page_of(self.call("by_score", byScore=options, **bounds(**scores)), lambda p: [*scores_of(p).items()])

    def count(self, **scores):
        return self.call("count", **bounds(**scores))

    def rank(self, member, descending=False):
        return self.call("rank", name=member, byScore={"order": int(descending)})

    def score(self, member):
        return (score := self.call("score", name=member)) and float(score)

    def add(self, member, amount=1):
        return float(self.call("add", name=member, amount=amount))

    def set(self, scores):
        self.call("set", scores={member: str(score) for member, score in scores.items()})
