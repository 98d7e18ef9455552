"""The scenarios. Each runs with the sync and async Python clients and with the TypeScript client."""

import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import adapters
import stator
from nodes import cluster, eventually, free_address


def function(python, script):
    python.script = script
    return python


union = function(lambda carts: sorted({item for cart in carts for item in cart}), "c => [...new Set(c.flat())].sort()")
increment = function(lambda number: (number or 0) + 1, "(number = 0) => number + 1")


def adding(item):
    return function(lambda cart: [*(cart or []), item], f"(cart = []) => [...cart, '{item}']")


def read_feed(events, copy):
    """Applies the events, and returns the last position."""
    position = None
    for event in events:
        match event:
            case stator.Put(key, entry):
                copy[key] = entry.value
            case stator.Delete(key):
                copy.pop(key, None)
            case stator.Position():
                position = event.position
    return position


def test_update_merges_siblings(db, name):
    carts = db.bucket(name)
    carts.put("alice", ["milk"], context="")
    carts.put("alice", ["eggs"], context="")
    entry = carts.get("alice")
    assert sorted(entry.values) == [["eggs"], ["milk"]]
    with pytest.raises(stator.SiblingsError):
        _ = entry.value
    assert db.bucket(name, merge=stator.latest).get("alice").value == entry.values[-1]
    assert carts.update("alice", adding("tea"), union) == ["eggs", "milk", "tea"]
    assert carts.get("alice").values == [["eggs", "milk", "tea"]]


def test_a_deleted_sibling_is_no_value(db, name):
    carts = db.bucket(name, merge=union)
    carts.put("bob", ["old"])
    context = carts.get("bob").context
    carts.delete("bob", context=context)
    carts.put("bob", ["a"], context=context)
    carts.put("bob", ["b"], context=context)
    assert carts.get("bob").value == ["a", "b"]


def test_overwrites_leave_one_value(db, name):
    bucket = db.bucket(name)
    for number in range(3):
        bucket.put("key", number)
    assert bucket.get("key").values == [2]
    bucket.delete("key")
    assert bucket.get("key").value is None


@pytest.mark.parametrize("prefix", ["", "strong."])
def test_update_keeps_the_expiry(db, name, prefix):
    bucket = db.bucket(prefix + name)
    bucket.put("key", 1, ttl=3600)
    expires = bucket.get("key").expires
    bucket.update("key", increment)
    assert expires and bucket.get("key").expires == expires
    bucket.update("key", increment, ttl=7200)
    assert bucket.get("key").expires > expires


def test_any_key_and_any_bytes(db, name):
    bucket = db.bucket(f"{name} /?", codec=stator.BYTES)
    bucket.put("key", bytes(range(256)))
    assert bucket.get("key").value == bytes(range(256))
    keys = {key: key for key in [".", "..", "../other/x", "a+b &c=%2F#", "?key=x", "\u00e4\u2028\n"]}
    bucket = db.bucket(name)
    for key in keys:
        bucket.put(key, key)
    assert {key: bucket.get(key).value for key in keys} == keys
    copy = {}
    read_feed(bucket.changes(follow=False), copy)
    assert copy == keys
    with pytest.raises(ValueError, match="must not be empty"):
        bucket.get("")


@pytest.mark.parametrize("prefix", ["", "strong."])
def test_counters_sets_and_maps(db, name, prefix):
    counter, members, fields = db.counter(prefix + name, "c"), db.set(prefix + name, "s"), db.map(prefix + name, "m")
    assert (counter.get(), members.get(), fields.get()) == (0, set(), {})
    counter.add(5)
    counter.add(-7)
    assert counter.get() == -2
    counter.delete()
    counter.add(1)
    counter.expire(3600)
    assert counter.get() == 1
    members.add("a", "b", "base64:x", "$max")
    members.remove("b")
    assert members.get() == {"a", "base64:x", "$max"}
    assert [members.has(member) for member in ("base64:x", "$max", "b")] == [True, True, False]
    fields.set({"city": "base64:Oslo", "$max": 1, "tags": ["x"], "address": {"zip": "0150"}, "old": True})
    fields.remove("old")
    fields.add("visits", 2)
    fields.add("visits", 3)
    assert fields.get() == {"city": "base64:Oslo", "$max": 1, "tags": ["x"], "address": {"zip": "0150"}, "visits": 5}
    assert (fields.field("city"), fields.field("old")) == ("base64:Oslo", None)
    for mistake in (lambda: db.set(prefix + name, "m").add("a"), db.set(prefix + name, "m").get):
        with pytest.raises(stator.RefusedError) as refusal:
            mistake()
        assert refusal.value.code == "wrong-type"


def test_more_increments_than_a_counter_has_ids(language, db, name):
    counter = db.counter(name, "busy")
    language.add_concurrently(counter, 1050)
    assert counter.get() == 1050


def test_compare_and_set(db, name):
    bucket = db.bucket(f"strong.{name}")
    version = bucket.put("key", 0, if_version=0)
    assert bucket.get("key").version == version > 0
    for stale in (0, version + 1):
        with pytest.raises(stator.ConditionFailedError) as failed:
            bucket.put("key", 9, if_version=stale)
        assert failed.value.version == version
    with ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(lambda _: bucket.update("key", increment), range(8))) == list(range(1, 9))
    with pytest.raises(stator.ConditionFailedError):
        bucket.delete("key", if_version=version)


def acquire(db, *args, **options):
    lock = db.lock(*args, **options)
    return lock if isinstance(lock, adapters.Remote) else lock.acquire()


def test_a_lock_excludes_renews_and_fences(db, name):
    bucket = db.bucket(f"strong.{name}")
    first = acquire(db, f"strong.{name}", "lock", ttl=6)
    expires = bucket.get("lock").expires
    with pytest.raises(stator.LockHeldError):
        acquire(db, f"strong.{name}", "lock")
    eventually(lambda: bucket.get("lock").expires > expires)
    bucket.delete("lock")
    second = acquire(db, f"strong.{name}", "lock", ttl=600)
    assert second.held and second.token > first.token
    bucket.put("report", 1, fence=second.token)
    with pytest.raises(stator.ConditionFailedError):
        bucket.update("report", increment, fence=first.token)
    with pytest.raises(stator.LockLostError):
        first.release()
    assert bucket.get("lock").version == second.token
    second.release()
    assert not second.held and bucket.get("lock").version == 0


def test_a_feed_continues_from_its_position_until_that_expires(language, tmp_path):
    with cluster(tmp_path, 1) as (node,):
        bucket, copy = language.connect(node.url, timeout=60).bucket("feed"), {}
        for key in ("eu/a", "eu/b", "us/c"):
            bucket.put(key, 1)
        position = read_feed(bucket.changes(prefix="eu/", follow=False), copy)
        assert copy == {"eu/a": 1, "eu/b": 1}
        bucket.delete("eu/a")
        bucket.put("eu/d", 2)
        read_feed(bucket.changes(prefix="eu/", since=position, follow=False), copy)
        assert copy == {"eu/b": 1, "eu/d": 2}
        node.kill()
        node.start(shards=2)
        with pytest.raises(stator.PositionExpiredError):
            read_feed(bucket.changes(prefix="eu/", since=position, follow=False), copy)


def test_lost_responses_count_once(language, db, proxy, name):
    lossy = language.connect(proxy.url, discover=False, timeout=60)
    for write in (
        lambda: lossy.counter(name, "counter").add(1),
        lambda: lossy.map(name, "map").add("field", 1),
        lambda: lossy.bucket(name).update("plain", increment),
        lambda: lossy.counter(f"strong.{name}", "counter").add(1),
        lambda: lossy.bucket(f"strong.{name}").update("plain", increment),
        lambda: acquire(lossy, f"strong.{name}", "lock").release(),
    ):
        proxy.lose = 2
        write()
        assert proxy.lose == 0
    assert db.map(name, "map").get() == {"field": 1}
    for bucket in (name, f"strong.{name}"):
        assert (db.counter(bucket, "counter").get(), db.bucket(bucket).get("plain").values) == (1, [1])


def test_an_unsafe_write_is_not_repeated(language, db, proxy, name):
    proxy.lose = 1
    with pytest.raises(stator.IndeterminateError):
        language.connect(proxy.url, discover=False, timeout=60).map(f"strong.{name}", "map").add("field", 1)
    assert db.map(f"strong.{name}", "map").get() == {"field": 1}


def test_a_write_in_doubt_is_not_reported_as_refused(language, proxy, name):
    proxy.lose, proxy.stop_after_loss = 1, True
    with pytest.raises(stator.IndeterminateError):
        language.connect(proxy.url, discover=False, timeout=1).counter(name, "counter").add(1)


def test_refusals(language, nodes, db, name):
    with pytest.raises(stator.UnavailableError):
        language.connect(free_address(), timeout=0.2).counter(name, "counter").add(1)
    with pytest.raises(stator.RefusedError) as refusal:
        db.bucket(name, w=9).put("key", 1, context="")
    assert refusal.value.status == 422
    language.connect([free_address(), nodes[1].url, free_address()], timeout=60).bucket(name).put("key", 1)


def test_tls_tokens_and_rate_limits(language, secure, name):
    url, cacert, token = secure
    db = language.connect(url, cacert=cacert, token=token, timeout=60)
    db.bucket("carts").put(name, 1)
    # More than the user's rate limit allows at once.
    assert [db.bucket("carts").get(name).value for _ in range(7)] == [1] * 7
    for refused, status in ((db.bucket("other"), 403), (language.connect(url, cacert=cacert).bucket("carts"), 401)):
        with pytest.raises(stator.AccessError) as refusal:
            refused.get(name)
        assert refusal.value.status == status
    with pytest.raises(stator.UnavailableError):
        language.connect(url, token=token, timeout=0.3).bucket("carts").put(name, 2, context="")


def test_failover(nodes, name):
    """All clients run a cart, a counter, a lock and a feed reader, while one node after another is killed."""
    languages = [adapters.Sync(), adapters.Async(), adapters.TypeScript()]
    stop = threading.Event()
    # One endpoint each, so that a client survives only by discovery.
    clients = [language.connect(node.url, timeout=20) for language, node in zip(languages, nodes, strict=True)]
    done = {(index, job): 0 for index in range(3) for job in ("cart", "counter", "lock")}
    copies = [{} for _ in clients]
    tokens = []

    def cart(db, item):
        db.bucket(name, merge=union).update("cart", adding(item))

    def counter(db, _):
        db.counter(f"{name}-likes", "post").add(1)

    def lock(db, _):
        held = acquire(db, f"strong.{name}", "lock", ttl=120, wait=120)
        tokens.append(held.token)
        # Not atomic, so only the lock keeps this count exact.
        bucket = db.bucket(f"strong.{name}")
        bucket.put("count", (bucket.get("count").value or 0) + 1, fence=held.token)
        held.release()
        time.sleep(0.2)

    def repeat(index, job):
        while not stop.wait(0.03):
            job(clients[index], f"{index}-{done[index, job.__name__]}")
            done[index, job.__name__] += 1

    def follow(index):
        events = clients[index].bucket(name, merge=union).changes()
        for event in events:
            read_feed([event], copies[index])
            if "end" in copies[index].get("cart", []):
                return events.close()

    def start(task, *args):
        def run():
            try:
                task(*args)
            except BaseException as error:
                errors.append(error)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def await_progress():
        before = dict(done)
        eventually(lambda: errors or all(done[job] > before[job] + 1 for job in done))
        assert not errors

    errors = []
    try:
        readers = [start(follow, index) for index in range(3)]
        writers = [start(repeat, index, job) for index in range(3) for job in (cart, counter, lock)]
        await_progress()
        for node in nodes:
            node.kill()
            try:
                await_progress()
            finally:
                node.start()
            for member in nodes:
                member.await_members(3)
        stop.set()
        eventually(lambda: not any(thread.is_alive() for thread in writers))
        total = {job: sum(done[index, job] for index in range(3)) for job in ("cart", "counter", "lock")}
        items = {f"{index}-{number}" for index in range(3) for number in range(done[index, "cart"])}
        clients[0].bucket(name, merge=union, r=3).update("cart", adding("end"))
        eventually(lambda: not any(thread.is_alive() for thread in readers))
        assert not errors
        assert [set(copy["cart"]) for copy in copies] == [items | {"end"}] * 3
        assert tokens == sorted(set(tokens))
        for db in clients:
            assert db.bucket(f"{name}-likes", r=3).get("post").value == total["counter"]
            assert db.bucket(f"strong.{name}").get("count").value == total["lock"]
        print(f"\n3 nodes killed in turn; {len(errors)} errors; acknowledged, and found exactly once: {total}")
    finally:
        stop.set()
        for language in languages:
            language.close()


def test_a_frozen_node_is_left(language, nodes, name):
    # The other nodes pass a strong write to the key's first owner until they notice that it is frozen.
    bucket = f"strong.{name}"
    key = next(key for key in map(str, range(100)) if first_owner(nodes[0], bucket, key) == "n1")
    counter = language.connect(nodes[0].url).counter(bucket, key)
    counter.add(1)
    with nodes[0].frozen():
        assert counter.add(1) == 2
    for node in nodes:
        node.await_members(3)
    assert counter.get() == 2


def first_owner(node, bucket, key):
    return re.search(r'"(n\d)"', node.cli("locate", bucket, key, "--json"))[1]
