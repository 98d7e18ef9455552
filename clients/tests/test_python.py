"""Behaviour that only the Python client has."""

import asyncio
import copy
import gc
import itertools
import json
import math
import os
import queue
import signal
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta
from types import SimpleNamespace

import httpx
import pytest

import stator
from nodes import TIMEOUT, MockNode, eventually
from stator import _resolver, _route
from stator._async_lock import CrossLoopLock


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_process_counts_by_itself(node, name):
    counter = stator.Client(node.url, timeout=TIMEOUT).counter(name, "counter")
    counter.add(1)
    if not (child := os.fork()):
        try:
            counter.add(10)
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    counter.add(100)
    assert counter.get() == 111


def test_leaving_a_lost_lock_raises_unless_the_body_did(node, name):
    db = stator.Client(node.url, timeout=TIMEOUT)
    bucket = db.bucket(f"strong.{name}")
    with pytest.raises(stator.LockLostError), db.lock(bucket.name, "lock", ttl=TIMEOUT):
        bucket.delete("lock")
    with pytest.raises(KeyError), db.lock(bucket.name, "lock", ttl=TIMEOUT):
        bucket.delete("lock")
        raise KeyError


def test_mistakes_are_named(node):
    url = node.url
    with pytest.raises(ValueError, match="strong bucket"):
        stator.Client(url).lock("jobs", "report")
    with pytest.raises(TypeError, match="unknown options: tokn"):
        stator.Client(url, tokn="a")


def test_a_deletion_reports_its_progress(node, name):
    bucket, counts = stator.Client(node.url, timeout=TIMEOUT).bucket(name), []
    for number in range(40):
        bucket.put(f"a{number}", 1, context="")
    assert bucket.delete_prefix("a", progress=counts.append) == 40
    assert counts == sorted(counts) and counts[0] < counts[-1] == 40


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_process_does_not_wait_for_its_parents_threads(name):
    parent_may_finish = threading.Event()

    def respond(request):
        if json.loads(request.body)["tally"]["total"] == 1:
            parent_may_finish.wait()
        return 200, 1

    with MockNode(respond) as mock, ThreadPoolExecutor(8) as pool:
        counter = stator.Client(mock.url, discover=False, timeout=TIMEOUT).counter(name, "counter")
        try:
            for _ in range(8):
                pool.submit(counter.add, 1)
            eventually(lambda: len(mock.requests) == 8)
            if not (child := os.fork()):
                signal.alarm(120)
                try:
                    os._exit(counter.add(1000))
                finally:
                    os._exit(2)
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 1
        finally:
            parent_may_finish.set()


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
def test_a_cancelled_task_leaves_no_lock(node, name, method):
    async def main():
        async def job():
            async with db.lock(f"strong.{name}", "lock", ttl=timedelta(hours=1)):
                pass

        async def cancel(message):
            # A put is cancelled once it has taken the lock, and a delete before it has freed it.
            if isinstance(message, httpx.Response) == (method == "PUT"):
                request = message.request if method == "PUT" else message
                if request.method == method and not task.cancelling():
                    task.cancel()
                    await asyncio.sleep(0)

        async with stator.AsyncClient(node.url, timeout=TIMEOUT) as db:
            db._driver.httpx_options["event_hooks"] = {"request": [cancel], "response": [cancel]}
            task = asyncio.create_task(job())
            with pytest.raises(asyncio.CancelledError):
                await task

    asyncio.run(main())
    assert stator.Client(node.url, timeout=TIMEOUT).bucket(f"strong.{name}").get("lock").raw == []


def test_a_node_is_probed_after_a_cancelled_request(name):
    async def main():
        loop, silent = asyncio.get_running_loop(), []

        def respond(request):
            if not silent:
                silent.append(request.server)
                loop.call_soon_threadsafe(task.cancel)
                request.connection.recv(1)
            return None if request.server in silent else (200, 1)

        with MockNode(respond) as first, MockNode(respond) as second:
            async with stator.AsyncClient([first.url, second.url], discover=False, timeout=TIMEOUT) as db:
                await asyncio.wait([task := asyncio.create_task(db.bucket(name).get("key"))])
                for _ in range(20):
                    await db.bucket(name).get("key")
        assert silent[0].requests.count(f"/v1/kv/{name}") == 1

    asyncio.run(main())


def test_cancelled_requests_leave_no_connections(node, name):
    async def main():
        async with stator.AsyncClient(node.url, discover=False, timeout=TIMEOUT) as db:
            # The request is cancelled after each number of the event loop's turns, until it gets to its end.
            for turns in itertools.count():
                task = asyncio.create_task(db.bucket(name).get("key"))
                for _ in range(turns // 2):
                    await asyncio.sleep(0)
                    time.sleep(0.001)  # noqa: ASYNC251
                if not task.cancel():
                    break
                await asyncio.wait([task])
            for _ in range(100):
                await asyncio.sleep(0)
            return count_open()

    def count_open():
        gc.collect()
        return sum(
            type(found).__name__ == "AsyncHTTP11Connection" and not found.is_closed() for found in gc.get_objects()
        )

    before = count_open()
    assert asyncio.run(main()) <= before + 1


@pytest.fixture
def connections(monkeypatch):
    """The sockets that this test connects. The references keep the garbage collector from closing them."""
    opened, connect = [], asyncio.SelectorEventLoop.sock_connect

    def record(loop, sock, address):
        opened.append(sock)
        return connect(loop, sock, address)

    monkeypatch.setattr(asyncio.SelectorEventLoop, "sock_connect", record)
    return opened


def are_closed(sockets):
    return bool(sockets) and all(sock.fileno() == -1 for sock in sockets)


def test_each_event_loop_has_connections_that_end_with_it(node, name, connections):
    db = stator.AsyncClient(node.url, timeout=TIMEOUT)

    async def task():
        # More than may run at once, so that some wait for a semaphore.
        await asyncio.gather(*(db.counter(name, "counter").add(1) for _ in range(10)))
        await asyncio.gather(*(db.bucket(name).update("key", lambda count: (count or 0) + 1) for _ in range(3)))

    for _ in range(3):
        asyncio.run(task())
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda _: asyncio.run(task()), range(12)))
    assert asyncio.run(db.counter(name, "counter").get()) == 150
    assert asyncio.run(db.bucket(name).get("key")).values == [45]
    assert are_closed(connections) and len(db._driver.pools._by_loop) == 1


def test_a_loop_that_ends_within_a_request_leaves_no_connection(name, connections):
    async def main():
        loop, has_arrived = asyncio.get_running_loop(), asyncio.Event()

        def respond(request):
            loop.call_soon_threadsafe(has_arrived.set)
            request.connection.recv(1)

        mock.respond = respond
        abandoned.append(asyncio.create_task(db.bucket(name).get("key")))
        await has_arrived.wait()

    with MockNode(None) as mock:
        db, abandoned = stator.AsyncClient(mock.url, discover=False, timeout=TIMEOUT), []
        asyncio.run(main())
        assert are_closed(connections)


def test_closing_applies_to_all_event_loops(languages, node, name, connections):
    db = languages["async"].connect(node.url)
    db.bucket(name).get("key")
    asyncio.run(db.inner.close())
    eventually(lambda: are_closed(connections))
    for get in (db.bucket(name).get, lambda key: asyncio.run(db.inner.bucket(name).get(key))):
        with pytest.raises(RuntimeError, match="the client is closed"):
            get("key")


def test_a_cancelled_update_passes_its_turn_on():
    async def main():
        lock = CrossLoopLock()
        await lock.acquire()
        waiting, handed, last = (asyncio.create_task(lock.acquire()) for _ in range(3))
        await asyncio.sleep(0)
        waiting.cancel()
        await asyncio.wait([waiting])
        lock.release()
        handed.cancel()
        assert await last

    asyncio.run(main())


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_leaves_its_parents_listing_and_lock_alone(node, name):
    db, keys = stator.Client(node.url, timeout=TIMEOUT), [f"{number:03}" for number in range(100)]
    bucket = db.bucket(name)
    bucket.put_many(dict.fromkeys(keys, "x" * 5000), contexts={})
    lock, listing = db.lock(f"strong.{name}", "lock", ttl=TIMEOUT), bucket.entries()
    with lock:
        next(listing)
        if not (child := os.fork()):
            signal.alarm(120)
            try:
                lock.__exit__(SystemExit)
                os._exit(len(list(listing)))
            finally:
                os._exit(1)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 99
        assert [listed.key for listed in listing] == keys[1:]


@pytest.mark.parametrize("language", ["sync", "async"])
def test_a_write_in_flight_is_in_doubt_when_its_client_is_closed(languages, language, name):
    def respond(_):
        # The connection is then cut without a response.
        db.close()

    with MockNode(respond) as mock, pytest.raises(stator.IndeterminateError):
        db = languages[language].connect(mock.url, discover=False)
        db.counter(name, "counter").add(1)


@pytest.fixture
def name_server(monkeypatch):
    """Gives `stator.test` the addresses that `answer` returns."""
    server, look_up = SimpleNamespace(answer=None), socket.getaddrinfo

    def getaddrinfo(host, *args, **options):
        hosts = server.answer() if host in ("stator.test", b"stator.test") else [host]
        return [entry for host in hosts for entry in look_up(host, *args, **options)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    return server


@pytest.mark.parametrize("language", ["sync", "async"])
def test_the_timeout_starts_after_the_first_lookup(languages, language, name_server, monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: 0, time=time.time)
    monkeypatch.setattr(_route, "time", clock)

    def answer():
        clock.monotonic = lambda: 2 * TIMEOUT
        return ["::1", "127.0.0.1"]  # Nothing listens at the first address.

    name_server.answer, statuses = answer, iter([503, 200])
    with MockNode(lambda _: (next(statuses), 1)) as mock:
        db = languages[language].connect(f"stator.test:{mock.server_port}", discover=False)
        assert db.bucket("b").get("key").value == 1


@pytest.mark.parametrize("language", ["sync", "async"])
def test_a_slow_lookup_leaves_the_last_known_addresses_in_use(languages, language, name_server, monkeypatch):
    monkeypatch.setattr(_resolver, "MIN_REFRESH_INTERVAL", 0)
    answers = queue.SimpleQueue()
    name_server.answer = answers.get
    answers.put(["127.0.0.1"])
    with MockNode(lambda _: (200, 1)) as mock:
        db = languages[language].connect(f"stator.test:{mock.server_port}", discover=False)
        assert [db.bucket("b").get("key").value for _ in range(3)] == [1, 1, 1]
    answers.put(["::1"])
    eventually(lambda: db._driver.resolver.lookup("stator.test").known == ["::1"])
    answers.put([])


def test_a_silent_address_hides_no_other():
    async def main():
        async def silent():
            try:
                await asyncio.Event().wait()
            finally:
                was_cancelled.set()

        async def alive():
            return "connection"

        was_cancelled = asyncio.Event()
        assert await _resolver._first_to_connect([silent, alive]) == "connection"
        await was_cancelled.wait()

    asyncio.run(main())


def test_an_update_within_an_update_does_not_wait_for_itself(node, name):
    bucket = stator.Client(node.url, timeout=TIMEOUT).bucket(name)
    bucket.update("key", lambda _: bucket.update("key", lambda _: 1) + 1)
    assert sorted(bucket.get("key").values) == [1, 2]


def test_values_are_kept_or_refused(node, name):
    db = stator.Client(node.url, timeout=TIMEOUT)
    bucket, fields = db.bucket(name), db.map(name, "map")
    node.cli("put", name, "key", "[0.12345678901234567890123, 1e400]")
    bucket.update("key", copy.deepcopy)
    assert node.cli("get", name, "key") == "[0.12345678901234567890123, 1e400]"
    fields.set({"tags": {"b", "a"}, "id": 2**63 - 1})
    assert fields.get() == {"tags": ["a", "b"], "id": 2**63 - 1}
    for _ in range(2):
        assert db.counter(name, "large").add(2**62) == 2**62
        db.counter(name, "large").delete()
    fields.set({"id": 2.0**62})
    assert fields.field("id") == 2**62
    for mistake in (
        lambda: fields.set({"name": "\udcc3\udca9"}),
        lambda: db.sorted_set(name, "scores").add("ann", True),
        lambda: bucket.put("key", [{"nested": {1: "a", "1": "b"}}]),
        lambda: bucket.put("key", {None: "a", "null": "b"}),
        lambda: bucket.put("key", math.nan),
        lambda: bucket.get_many("key"),
        lambda: bucket.put("key", 1, ttl=math.inf),
        lambda: fields.set({"tags": datetime.now()}),
        lambda: fields.set({"tags": ("b", "a")}),
        lambda: fields.set({"rate": stator.JSON.decode(b"1.0000000000000000001")}),
        lambda: db.sorted_set(name, "scores").set({"id": 2**60 + 1}),
        lambda: db.set(name, "set").add(1),
        lambda: db.sorted_set(name, "scores").set({"id": math.nan}),
    ):
        with pytest.raises((TypeError, ValueError)):
            mistake()


def test_json_is_that_of_the_standard_library():
    nested = json.loads("[" * 600 + "]" * 600)
    value = {4711: 2, None: (0.1, "\u00fc"), 1.5: {True: nested}, "twice": [nested, nested]}
    assert stator.JSON.encode(value) == json.dumps(value).encode()
    precise = stator.JSON.decode(b"1e400")
    assert stator.JSON.encode({7: (precise, "1e400")}) == b'{"7": [1e400, "1e400"]}'
    cycle = [precise]
    cycle.append(cycle)
    for mistake in (cycle, [precise, math.nan]):
        with pytest.raises(ValueError, match=r"contains itself|Out of range"):
            stator.JSON.encode(mistake)


@pytest.mark.parametrize("content_type", ["application/vnd.stator+json", "Application/vnd.stator+json; charset=utf-8"])
def test_a_codec_for_typed_values_updates_a_set(node, name, content_type):
    db = stator.Client(node.url, timeout=TIMEOUT)
    codec = stator.Codec(content_type, stator.JSON.encode, stator.JSON.decode)
    db.set(name, "key").add("a")
    db.bucket(name, codec=codec).update("key", lambda members: [*members, "b"])
    assert db.set(name, "key").get() == {"a", "b"}


def test_arguments_of_the_released_client_are_accepted(node, name):
    db = stator.Client(node.url, timeout=TIMEOUT)
    fields, scores = db.map(name, "map"), db.sorted_set(name, "scores")
    fields.set({"tags": ("x", "y")})
    scores.set({"ann": 2**60})
    assert (fields.field("tags"), scores.score("ann")) == (["x", "y"], 2.0**60)
    for ttl in ("1h", "never"):
        fields.expire(ttl)
        assert (db.bucket(name).get("map").expires is None) == (ttl == "never")
