"""The scenarios. Each runs with the sync and async Python clients, and with those for TypeScript and Go.

None depends on the machine's speed: timeouts are too long to expire, unless the scenario sets the client's clock.
"""

import contextlib
import itertools
import json
import re
import shutil
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest

import stator
from nodes import BINARY, TIMEOUT, cluster, eventually, free_address

FAST = TIMEOUT / 20
"""A step of the clock with which a client gives up after a few attempts, each of which has ample time."""


def function(python, script):
    python.script = script
    return python


union = function(lambda carts: sorted({item for cart in carts for item in cart}), "c => [...new Set(c.flat())].sort()")
increment = function(lambda number: (number or 0) + 1, "(number = 0) => number + 1")
unchanged = function(lambda value: value, "(value) => value")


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


def test_a_value_of_another_codec_names_its_key(db, name):
    db.bucket(name, codec=stator.BYTES).put("mia", b"apple")
    with pytest.raises(stator.DecodeError, match=r"'mia'.*another codec"):
        _ = db.bucket(name).get("mia").value


@pytest.mark.parametrize("items", ["a", "ab"])
def test_a_deleted_sibling_is_no_value(db, name, items):
    carts, copy = db.bucket(name, merge=union), {}
    carts.put("bob", ["old"])
    context = carts.get("bob").context
    for item in items:
        carts.put("bob", [item], context=context)
    carts.delete("bob", context=context)
    assert sorted(carts.get("bob").values) == [[item] for item in items]
    read_feed(carts.changes(follow=False), copy)
    assert copy == {"bob": [*items]}
    carts.update("bob", adding("tea"))
    assert carts.get("bob").values == [[*items, "tea"]]


def test_a_context_replaces_only_the_values_that_it_saw(db, name):
    bucket = db.bucket(name)
    bucket.put("key", "seen")
    context = bucket.get("key").context
    bucket.put("key", "unseen", context="")
    bucket.put("key", "new", context=context)
    assert sorted(bucket.get("key").values) == ["new", "unseen"]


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


def store(node, bucket, body, content_type=b"application/json", **meta):
    """Writes to the key `key` without a context, as another program would."""
    headers = {"content-type": content_type} | {f"stator-meta-{name}": text for name, text in meta.items()}
    httpx.put(f"{node.url}/v1/kv/{bucket}/key", content=body, headers=headers, timeout=TIMEOUT).raise_for_status()


def metadata(node, bucket):
    response = httpx.get(f"{node.url}/v1/kv/{bucket}/key", timeout=TIMEOUT).raise_for_status()
    headers = {name.decode().lower(): text for name, text in response.headers.raw}
    meta = {name.removeprefix("stator-meta-"): headers[name] for name in headers if name.startswith("stator-meta-")}
    return headers["content-type"], meta


@pytest.mark.parametrize("prefix", ["", "strong."])
def test_update_keeps_the_metadata(node, db, name, prefix):
    meta = {"cart": b"AQID", "type": b"set", "empty": b"", "utf8": "gr\u00fcn".encode(), "latin1": b"gr\xfcn\tgelb"}
    store(node, prefix + name, b"1", b"application/order+json", **meta)
    for options in ({}, {"ttl": 3600}):
        db.bucket(prefix + name).update("key", increment, **options)
        assert metadata(node, prefix + name) == (b"application/order+json", meta)
    assert db.bucket(prefix + name).get("key").value == 3


def test_update_merges_the_metadata_of_siblings(node, db, name):
    store(node, name, b'["a"]', b"application/old+json", first="gr\u00fcn".encode(), both=b"old")
    store(node, name, b'["b"]', b"application/new+json", second=b"2", both=b"new")
    newest = db.bucket(name).get("key").values[-1]
    both = b"new" if newest == ["b"] else b"old"
    assert db.bucket(name).update("key", unchanged, union) == ["a", "b"]
    meta = {"first": "gr\u00fcn".encode(), "second": b"2", "both": both}
    assert metadata(node, name) == (b"application/%s+json" % both, meta)
    store(node, name, b'["c"]', latin1=b"gr\xfcn")
    with pytest.raises(stator.RefusedError, match="isn't UTF-8"):
        db.bucket(name).update("key", unchanged, union)
    assert len(db.bucket(name).get("key").values) == 2


def test_update_replaces_a_content_type_that_no_longer_applies(node, db, name):
    latin1 = b"application/json; charset=ISO-8859-1"
    store(node, name, b"1", latin1)
    db.bucket(name, codec=stator.BYTES).update("key", unchanged)
    assert metadata(node, name) == (latin1, {})
    db.bucket(name).update("key", unchanged)
    assert metadata(node, name) == (b"application/json", {})
    db.counter(f"{name}-typed", "key").add(1)
    db.bucket(f"{name}-typed").update("key", increment)
    assert metadata(node, f"{name}-typed") == (b"application/json", {})


@pytest.mark.parametrize("prefix", ["", "strong."])
def test_expire_renews_only_a_value_that_exists(db, name, prefix):
    bucket = db.bucket(prefix + name)
    assert bucket.expire("key", 7200) is False
    bucket.put("key", 1, ttl=3600)
    before = bucket.get("key")
    assert bucket.expire("key", 7200) is True
    after = bucket.get("key")
    assert (after.values, after.version) == ([1], before.version) and after.expires > before.expires
    bucket.delete("key", context=before.context)
    assert bucket.expire("key", 7200) is False


@pytest.mark.parametrize("prefix", ["", "strong."])
def test_update_refuses_a_collection(db, name, prefix):
    name = prefix + name
    db.map(name, "map").add("a", 1)
    db.set(name, "set").add("a")
    db.sorted_set(name, "sorted set").add("a", 1)
    for kind in ("map", "set", "sorted set"):
        with pytest.raises(stator.RefusedError, match=f"turn the {kind} .* operations of that type") as refusal:
            db.bucket(name).update(kind, unchanged)
        assert refusal.value.code == "wrong-type"
    assert db.map(name, "map").add("a", 1) == 2


@pytest.mark.parametrize("prefix", ["", "strong."])
def test_update_refuses_a_collection_that_was_put_whole(db, node, name, prefix):
    headers = {"content-type": "application/vnd.stator+json; charset=utf-8"}
    httpx.put(f"{node.url}/v1/kv/{prefix}{name}/key", json=["a"], headers=headers, timeout=TIMEOUT).raise_for_status()
    with pytest.raises(stator.RefusedError, match="turn the set"):
        db.bucket(prefix + name).update("key", unchanged)


def test_update_refuses_a_collection_among_siblings(db, name):
    carts = db.bucket(name, merge=union)
    db.set(name, "alice").add("milk")
    carts.put("alice", ["eggs"], context="")
    with pytest.raises(stator.RefusedError, match="turn the set"):
        carts.update("alice", adding("tea"))
    assert sorted(carts.get("alice").values) == [["eggs"], ["milk"]]


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_an_updated_counter_can_be_incremented(db, name, conflicts):
    bucket, counter = db.bucket(name), db.counter(name, "key")
    bucket.configure(conflicts=conflicts)
    counter.add(5)
    assert bucket.update("key", increment) == 6
    assert counter.add(1) == 7


@pytest.mark.parametrize("prefix", ["", "strong."])
def test_update_replaces_other_typed_values(db, node, name, prefix):
    bucket = db.bucket(prefix + name)
    for key, change in {"add": 5, "max": 5, "min": 5, "observe": ["a"], "set": True}.items():
        httpx.post(f"{node.url}/v1/kv/{prefix}{name}/{key}", json={key: change}, timeout=TIMEOUT).raise_for_status()
        bucket.update(key, function(lambda _: "six", "() => 'six'"))
        assert bucket.get(key).value == "six"


def test_expired_objects_are_missing(db, name):
    buckets = [db.bucket(name), db.bucket(f"strong.{name}")]
    counter, members, fields = db.counter(name, "c"), db.set(name, "s"), db.map(name, "m")
    counter.add(5)
    members.add("a")
    fields.add("a", 5)
    for typed in (counter, members, fields):
        typed.expire(1)
    buckets[0].put("siblings", 1, context="")
    buckets[0].put("siblings", 2, context="", ttl=1)
    for bucket in buckets:
        bucket.put("key", 5, ttl=1)
    eventually(lambda: not any(bucket.get("key").values for bucket in buckets))
    assert buckets[0].get("siblings").values == [1]
    assert (counter.get(), members.get(), fields.get()) == (0, set(), {})
    # The client's earlier tallies must not bring the old totals back.
    assert (counter.add(1), fields.add("a", 1)) == (1, 1)
    assert buckets[1].get("key").version == 0
    for bucket in buckets:
        assert bucket.update("key", increment) == 1
        entry = bucket.get("key")
        assert (entry.values, entry.expires) == ([1], None)


def test_any_key_and_any_bytes(node, db, name):
    bucket = db.bucket(f"{name} /?", codec=stator.BYTES)
    bucket.put("key", bytes(range(256)))
    assert bucket.get("key").value == bytes(range(256))
    dots = [".", "..", "...", "../other/x", "a/../b", "./", "%2e%2e"]
    slashes = ["/", "a/b", "a//b", "a/b/", "a\\b", "a%2Fb"]
    others = [
        "%",
        "%zz",
        "100%25",
        "a+b &c=#",
        "?key=x",
        " ",
        "'\"",
        "\0",
        "\u00e4\u2028\n",
        "a\u0308",
        "\ufeff\U0001f6d2",
    ]
    keys = {key: key for key in dots + slashes + others}
    bucket = db.bucket(name)
    for key in keys:
        bucket.put(key, key)
    assert {key: bucket.get(key).value for key in keys} == keys
    for prefix in ("", "..", "%", "a/"):
        copy = {}
        read_feed(bucket.changes(prefix=prefix, follow=False), copy)
        assert copy == {key: key for key in keys if key.startswith(prefix)}
    # The command line means the same keys.
    for key in ("..", "a/../b", "100%25", "a+b &c=#", "\ufeff\U0001f6d2"):
        assert json.loads(node.cli("get", name, key)) == key
        bucket.delete(key)
        del keys[key]
        assert db.counter(f"strong.{name}", key).add(1) == 1
        db.set(f"{name}-sets", key).add(key)
        assert db.set(f"{name}-sets", key).has(key)
    copy = {}
    read_feed(bucket.changes(follow=False), copy)
    assert copy == keys
    with pytest.raises(ValueError, match="too long"):
        bucket.get("%" * 30_000)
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


def test_increments_share_a_few_ids(language, db, proxy, proxied, name):
    """A counter accepts only 1,000 ids, so their number must not grow with that of increments."""
    language.add_concurrently(proxied.counter(name, "busy"), 150)
    assert db.counter(name, "busy").get() == 150
    assert 0 < len(proxy.writers) <= 32


def test_a_deleted_map_counts_from_zero(language, node, db, name):
    fields = db.map(name, "map")
    fields.add("visits", 5)
    language.connect(node.url).map(name, "map").delete()
    assert fields.add("visits", 1) == 1


def test_more_increments_than_a_field_has_ids(languages, node, proxy, name):
    # Filling the field is slow, so the quickest client does it for all.
    fields = languages["typescript"].connect(node.url).map(name, "map")
    languages["typescript"].add_concurrently(fields, 1000, "busy")
    for language in languages.values():
        before = fields.field("busy")
        proxied = language.connect(proxy.url, discover=False).map(name, "map")
        assert proxied.add("busy", 1) == before + 1
        proxy.lose = 1
        with pytest.raises(stator.IndeterminateError):
            proxied.add("busy", 1)
        assert fields.field("busy") == before + 2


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
    # Only Python takes the lock in a second step.
    return lock if getattr(type(lock), "is_remote", False) else lock.acquire()


def test_a_lock_is_renewed(language, db, name):
    language.set_clock(0)
    bucket = db.bucket(f"strong.{name}")

    def is_renewed_twice(ttl):
        lock, expiries = acquire(db, f"strong.{name}", str(ttl), ttl=ttl), set()
        while len(expiries) < 3 and (entry := bucket.get(str(ttl))).version == lock.token:
            expiries.add(entry.expires)
            time.sleep(0.1)
        with contextlib.suppress(stator.LockLostError):
            lock.release()
        return len(expiries) == 3

    # A stall rightly ends a short lease. Without renewals, all of them end.
    assert any(is_renewed_twice(ttl) for ttl in (1, 3, 9, 27, 81))


def test_a_lock_excludes_and_fences(db, name):
    bucket = db.bucket(f"strong.{name}")
    first = acquire(db, f"strong.{name}", "lock", ttl=TIMEOUT)
    with pytest.raises(stator.LockHeldError):
        acquire(db, f"strong.{name}", "lock")
    bucket.delete("lock")
    second = acquire(db, f"strong.{name}", "lock", ttl=TIMEOUT)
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
        bucket, copy = language.connect(node.url).bucket("feed"), {}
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


def test_lost_responses_count_once(db, proxy, proxied, name):
    for write in (
        lambda: proxied.counter(name, "counter").add(1),
        lambda: proxied.map(name, "map").add("field", 1),
        lambda: proxied.bucket(name).update("plain", increment),
        lambda: proxied.counter(f"strong.{name}", "counter").add(1),
        lambda: proxied.bucket(f"strong.{name}").update("plain", increment),
        lambda: acquire(proxied, f"strong.{name}", "lock", ttl=TIMEOUT).release(),
    ):
        proxy.lose = 2
        write()
        assert proxy.lose == 0
    assert db.map(name, "map").get() == {"field": 1}
    for bucket in (name, f"strong.{name}"):
        assert (db.counter(bucket, "counter").get(), db.bucket(bucket).get("plain").values) == (1, [1])


def test_an_unsafe_write_is_not_repeated(db, proxy, proxied, name):
    for write in (
        lambda: proxied.map(f"strong.{name}", "map").add("field", 1),
        lambda: proxied.set(f"strong.{name}", "set").add("member"),
        lambda: proxied.bucket(name).delete("key", context=""),
        lambda: proxied.counter(name, "counter").delete(),
    ):
        proxy.lose = 1
        with pytest.raises(stator.IndeterminateError):
            write()
    assert sum(status < 300 for status in proxy.statuses) == 4
    assert db.map(f"strong.{name}", "map").get() == {"field": 1}


def test_a_write_in_doubt_is_not_reported_as_refused(language, proxy, proxied, name):
    language.set_clock(FAST)
    proxy.lose, proxy.stop_after_loss = 1, True
    with pytest.raises(stator.IndeterminateError):
        proxied.counter(name, "counter").add(1)
    assert proxy.lose == 0


def test_refusals(language, node, db, name):
    with pytest.raises(stator.RefusedError) as refusal:
        db.bucket(name, w=9).put("key", 1, context="")
    assert refusal.value.status == 422
    language.connect([free_address(), node.url, free_address()]).bucket(name).put("key", 1)
    language.set_clock(FAST)
    with pytest.raises(stator.UnavailableError):
        language.connect(free_address()).counter(name, "counter").add(1)


def test_a_rate_limit_is_waited_out(language, node, db, proxy, proxied, name):
    bucket = f"strong.{name}"
    node.cli("bucket", "set", bucket, "requests_per_second=1")
    # Later requests pay for this batch, for 1,000 seconds.
    batch = [{"op": "get", "bucket": bucket, "key": "key"}] * 1000

    def retry_after():
        response = httpx.post(f"{node.url}/v1/batch", json=batch, timeout=TIMEOUT, trust_env=False)
        return int(response.headers.get("retry-after", 0))

    eventually(lambda: retry_after() > 900)
    fields = proxied.map(bucket, "map")
    language.set_clock(FAST)
    with pytest.raises(stator.UnavailableError) as refusal:
        fields.add("field", 1)
    assert (refusal.value.status, refusal.value.code) == (429, "too-fast")
    language.set_clock(None)
    proxy.statuses.clear()
    with ThreadPoolExecutor() as pool:
        # This write is never repeated after a lost response, but a refusal leaves no doubt.
        total = pool.submit(fields.add, "field", 1)
        eventually(lambda: total.done() or proxy.statuses.count(429) >= 2)
        node.cli("bucket", "set", bucket, "requests_per_second=none")
        assert total.result() == 1
    assert db.map(bucket, "map").get() == {"field": 1}


def test_another_429_is_not_retried(language, node, proxy, proxied, name):
    node.cli("bucket", "set", name, "max_siblings=2")
    language.set_clock(FAST)
    with pytest.raises(stator.RefusedError) as refusal:
        for number in range(3):
            proxied.bucket(name).put("key", number, context="")
    assert type(refusal.value) is stator.RefusedError
    assert proxy.statuses.count(429) == 1


def denied(call, *args):
    with pytest.raises(stator.AccessError) as refusal:
        call(*args)
    return refusal.value.status


def test_a_password(language, secure, name):
    # Arguments override the variables.
    env = {"STATOR_TOKEN": secure.token, "STATOR_PASSWORD": "wrong"}
    db = language.connect(**secure.tls, env=env, user="ann", password=secure.password)
    assert db.bucket("carts").update(name, increment) == 1
    assert db.bucket("anns").get(name).value is None
    for credentials in ({}, {"token": "wrong"}, {"user": f"nobody-{name}", "password": secure.password}):
        assert denied(language.connect(**secure.tls, **credentials).bucket("carts").get, name) == 401


def test_a_token_has_only_its_permissions(language, secure, name):
    db = language.connect(**secure.tls, env={"STATOR_USER": "ann"}, token=secure.token)
    carts, inbox = db.bucket("carts"), db.bucket("inbox")
    carts.put(name, 1)
    inbox.put(name, 1, context="")
    assert denied(carts.delete, name) == 403
    assert denied(inbox.get, name) == 403
    assert denied(db.counter("other", name).add, 1) == 403
    assert denied(acquire, db, "strong.jobs", name) == 403
    assert denied(read_feed, carts.changes(follow=False), {}) == 403
    assert carts.get(name).value == 1


def test_certificates(language, secure, tmp_path, name):
    options = secure.tls | {"token": secure.token}
    both = tmp_path / "both.pem"
    both.write_text(Path(options["cert"]).read_text() + Path(options["cert_key"]).read_text())
    language.connect(**options | {"cert": str(both), "cert_key": None}).bucket("carts").put(name, 1)
    language.set_clock(FAST)
    with pytest.raises(stator.UnavailableError, match="certificate"):
        language.connect(**options | {"cacert": None}).bucket("carts").put(name, 2, context="")
    with pytest.raises(stator.UnavailableError):
        language.connect(**options | {"cert": None, "cert_key": None}).bucket("carts").get(name)
    assert secure.node.cli("get", "carts", name) == "1"


def test_endpoint_without_a_scheme_uses_the_certificates(language, secure, name):
    options = secure.tls | {"token": secure.token, "endpoints": secure.node.url.removeprefix("https://")}
    language.connect(**options).bucket("carts").put(name, 1)
    assert secure.node.cli("get", "carts", name) == "1"


def test_renewed_certificates_are_read_again(languages, tmp_path):
    old, new, live = (tmp_path / folder for folder in ("old", "new", "live"))
    for folder, host in itertools.product((old, new), ("127.0.0.1", "shop")):
        subprocess.run([BINARY, "cert", host, "--dir", folder], check=True, capture_output=True)
    shutil.copytree(old, live)
    ca, cert, key = (str(live / file) for file in ("ca.pem", "shop.pem", "shop-key.pem"))
    flags = ["--tls", "required", "--tls-client-ca", ca]
    flags += ["--tls-cert", live / "127.0.0.1.pem", "--tls-key", live / "127.0.0.1-key.pem"]
    env = {"STATOR_CACERT": ca, "STATOR_CERT": cert, "STATOR_CERT_KEY": key}
    with cluster(tmp_path, 1, *flags, scheme="https", env=env) as (node,):
        clients = [language.connect(node.url, env=env) for language in languages.values()]
        # Halfway through a renewal, the files don't match, so the old ones still count.
        shutil.copy(new / "shop.pem", cert)
        for db in clients:
            db.counter("strong.renewals", "key").add(1)
        # With another CA, the node and the clients accept only each other's new files.
        node.kill()
        shutil.copytree(new, live, dirs_exist_ok=True)
        node.start()
        node.await_members(1)
        assert [db.counter("strong.renewals", "key").get() for db in clients] == [len(clients)] * len(clients)


def test_variables(language, secure, name):
    token = {"STATOR_TOKEN": f"{secure.token}\n", "STATOR_TOKEN_FILE": "/missing", "STATOR_USER": ""}
    shop = language.connect(env=secure.env | token)
    shop.bucket("carts").put(name, 1)
    assert denied(shop.bucket("anns").get, name) == 403
    # As on the command line, a user goes before a token.
    ann = language.connect(env=secure.env | token | {"STATOR_USER": "ann", "STATOR_PASSWORD": secure.password})
    assert ann.bucket("anns").get(name).value is None


def test_files_as_editors_save_them(language, secure, tmp_path, name):
    texts = {variable: Path(secure.env[variable]).read_text() for variable in secure.env.keys() - {"STATOR_ENDPOINT"}}
    texts |= {"STATOR_TOKEN_FILE": f"{secure.token}\n", "STATOR_PASSWORD_FILE": f"{secure.password}\nnote\n"}
    env = secure.env | {variable: str(tmp_path / variable) for variable in texts}
    for start, end, encoding in [
        ("", "\n", "utf-8"),
        ("", "\r\n", "utf-8"),
        ("\ufeff", "\r\n", "utf-8"),
        (" \r\r", "\r", "utf-8"),
        ("\ufeff", "\r\n", "utf-16-le"),
        ("\ufeff", "\n", "utf-16-be"),
    ]:
        for variable, text in texts.items():
            (tmp_path / variable).write_bytes((start + text.replace("\n", end)).encode(encoding))
        language.connect(env=env).bucket("inbox").put(name, 1, context="")
        assert language.connect(env=env | {"STATOR_USER": "ann"}).bucket("anns").get(name).value is None


def test_unusable_credentials_are_named(language, secure, tmp_path):
    for variable, content, message in [
        ("STATOR_TOKEN_FILE", None, "file.*can't be read"),
        ("STATOR_TOKEN_FILE", b"\xef\xbb\xbf\r\n", "file.*is empty"),
        ("STATOR_TOKEN_FILE", b"gr\xfcn", "file.*save it as UTF-8"),
        ("STATOR_TOKEN_FILE", b"a" * (17 << 20), "file.*check the path"),
        ("STATOR_TOKEN_FILE", b"a\tb", "one line of ASCII"),
        ("STATOR_CACERT", b"text", "file.*PEM"),
        ("STATOR_CACERT", b"", "file.*PEM"),
        ("STATOR_CERT", b"text", "file.*PEM"),
        ("STATOR_CERT", b"", "file.*PEM"),
        ("STATOR_CERT_KEY", Path(secure.tls["cacert"]).with_name("ca-key.pem").read_bytes(), "file.*PEM"),
    ]:
        if content is not None:
            (tmp_path / "file").write_bytes(content)
        with pytest.raises(ValueError, match=message.replace("file", re.escape(str(tmp_path / "file")))):
            language.connect(env=secure.env | {variable: str(tmp_path / "file")})


def test_failover(languages, nodes, name):
    """All clients run a cart, a counter, a lock and a feed reader, while one node after another is killed."""
    stop = threading.Event()
    # One endpoint each, so that a client survives only by discovery.
    clients = [language.connect(node.url) for language, node in zip(languages.values(), itertools.cycle(nodes))]
    indexes = range(len(clients))
    done = {(index, job): 0 for index in indexes for job in ("cart", "counter", "lock")}
    copies = [{} for _ in clients]
    tokens = []

    def cart(db, item):
        db.bucket(name, merge=union).update("cart", adding(item))

    def counter(db, _):
        db.counter(f"{name}-likes", "post").add(1)

    def lock(db, _):
        held = acquire(db, f"strong.{name}", "lock", ttl=TIMEOUT, wait=TIMEOUT)
        tokens.append(held.token)
        # Not atomic, so only the lock keeps this count exact.
        bucket = db.bucket(f"strong.{name}")
        bucket.put("count", (bucket.get("count").value or 0) + 1, fence=held.token)
        held.release()
        time.sleep(0.2)

    def repeat(index, job):
        while not stop.wait(0.15):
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
        readers = [start(follow, index) for index in indexes]
        writers = [start(repeat, index, job) for index in indexes for job in (cart, counter, lock)]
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
        total = {job: sum(done[index, job] for index in indexes) for job in ("cart", "counter", "lock")}
        items = {f"{index}-{number}" for index in indexes for number in range(done[index, "cart"])}
        clients[0].bucket(name, merge=union, r=3).update("cart", adding("end"))
        eventually(lambda: not any(thread.is_alive() for thread in readers))
        assert not errors
        assert [set(copy["cart"]) for copy in copies] == [items | {"end"}] * len(clients)
        assert tokens == sorted(set(tokens))
        for db in clients:
            assert db.bucket(f"{name}-likes", r=3).get("post").value == total["counter"]
            assert db.bucket(f"strong.{name}").get("count").value == total["lock"]
        print(f"\n3 nodes killed in turn; {len(errors)} errors; acknowledged, and found exactly once: {total}")
    finally:
        stop.set()


def test_a_frozen_node_is_left(language, nodes, name):
    # Attempts time out in real time, but the client never gives up: the next scenario is about its deadline.
    language.set_clock(0)
    db, bucket = language.connect([node.url for node in nodes], discover=False, timeout=4), f"strong.{name}"
    current = nodes[0]
    # The other nodes pass a strong write to the key's first owner until they notice that it is frozen.
    key = next(key for key in map(str, range(100)) if first_owner(current, bucket, key) == current.name)
    language.connect(current.url).counter(bucket, key).add(1)
    with current.frozen():
        # Nodes are chosen at random, so one of these very likely begins at the frozen one.
        assert [db.counter(bucket, key).add(1) for _ in range(20)] == list(range(2, 22))
    for node in nodes:
        node.await_members(3)
    assert db.counter(bucket, key).get() == 21


SILENT = [[TIMEOUT, None]]
NOTICES = [[2, 504], [0.1, 204]]
"""A node that waits for a frozen one until its own default timeout, and avoids it from then on."""


@pytest.mark.parametrize(
    ("script", "attempts", "outcome"),
    [
        pytest.param([SILENT, NOTICES, NOTICES], [0, 1, 2, 1], "written", id="frozen"),
        pytest.param([[[9, 204]]], [0], "written", id="slow-and-alone"),
        pytest.param([[[3, 204]], [[3, 204]]], [0, 1], "written", id="all-slow"),
        pytest.param([SILENT, SILENT], [0, 1, 0], "IndeterminateError", id="all-frozen"),
        pytest.param([[[3.1, 504], [3.1, 503]]], [0, 0, 0], "IndeterminateError", id="doubt-remains"),
        # A fourth attempt would be cut short, and turn a clear refusal into doubt.
        pytest.param([[[3.1, 503]]], [0, 0, 0], "UnavailableError", id="no-hopeless-attempt"),
    ],
)
def test_the_default_timeout_is_shared_among_attempts(language, script, attempts, outcome):
    assert language.simulate([free_address() for _ in script], script) == [attempts, outcome]


def first_owner(node, bucket, key):
    return re.search(r'"(n\d)"', node.cli("locate", bucket, key, "--json"))[1]


def test_region_confirms_applies_to_ordinary_writes(language, node, name):
    db = language.connect(node.url, region_confirms=2)
    with pytest.raises(stator.RefusedError, match="the cluster has 1 region"):
        db.bucket(name).put("cart", 1, context="")
    with pytest.raises(stator.RefusedError, match="the cluster has 1 region"):
        db.counter(name, "likes").add(1)
    assert language.connect(node.url, region_confirms="all").counter(name, "likes").add(2) == 2
    with pytest.raises(stator.StatorError, match="the cluster has 1 region"):
        db.bucket(name).delete_prefix("likes")
    assert db.counter(name, "likes").get() == 2
    db.bucket(f"strong.{name}").put("lock", 1)
