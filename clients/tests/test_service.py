"""Scenarios of a client in a real service: batches, exact values, load, overload and faults."""

import contextlib
import itertools
import json
import select
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import httpx
import pytest

import stator
from nodes import TIMEOUT, MockNode, Network, cluster, eventually
from test_ranges import keys as listed_keys
from test_scenarios import FAST, adding, function, increment, union

two_items = function(lambda order: order | {"items": 2}, "(order) => ({ ...order, items: 2 })")


def values(entries):
    return {key: entry.values for key, entry in entries.items()}


@pytest.mark.parametrize("prefix", ["", "strong."])
def test_batches(db, name, prefix):
    bucket, keys = db.bucket(f"{prefix}{name} /"), ["a", "..", "100%25 &/", "\u00e4"]
    for number in range(2):
        bucket.put_many(dict.fromkeys(keys, number), ttl=3600)
    entries = bucket.get_many([*keys, "missing", "a"])
    assert values(entries) == {key: [1] for key in keys} | {"missing": []}
    for key in keys:
        single = bucket.get(key)
        assert (entries[key].version, entries[key].expires) == (single.version, single.expires)
        assert single.expires
    bucket.delete_many(keys[1:])
    assert listed_keys(bucket) == ["a"]
    assert bucket.get_many([]) == {}


def test_a_batch_takes_contexts_and_returns_siblings(db, name):
    carts = db.bucket(name, merge=union)
    carts.put_many({"ann": ["milk"], "bob": ["tea"]})
    contexts = {"bob": carts.get_many(["bob"])["bob"].context}
    carts.put_many({"ann": ["eggs"], "bob": ["jam"]}, contexts=contexts)
    entries = carts.get_many(["ann", "bob"])
    assert (entries["ann"].value, entries["bob"].values) == (["eggs", "milk"], [["jam"]])


def test_a_batch_may_exceed_the_limit_of_a_request(db, name):
    bucket, keys = db.bucket(name), [f"{number:04}" for number in range(1001)]
    bucket.put_many(dict.fromkeys(keys, 1), contexts={})
    assert listed_keys(bucket) == keys
    bucket.put_many(dict.fromkeys(keys, 2))
    assert values(bucket.get_many(keys)) == {key: [2] for key in keys}


@pytest.mark.parametrize("prefix", ["", "strong."])
def test_a_batch_names_the_writes_that_failed(db, name, prefix):
    bucket = db.bucket(prefix + name)
    bucket.configure(max_object_bytes=1024)
    with pytest.raises(stator.BatchError) as failed:
        bucket.put_many({"a": 1, "large": "x" * 2000, "z": 1})
    assert {key: (type(error), error.status) for key, error in failed.value.errors.items()} == {
        "large": (stator.RefusedError, 413)
    }
    assert values(bucket.get_many(["a", "large", "z"])) == {"a": [1], "large": [], "z": [1]}


def test_a_batch_repeats_only_safe_writes_and_keeps_its_doubt(language, name):
    sent = []

    def respond(request):
        sent.append([operation["key"] for operation in json.loads(request.body)])
        statuses = {"done": [204], "busy": [503, 204], "late": [504, 204], "doubt": [504, 413], "blind": [504]}
        results = [{"status": [*statuses[key], 400][len(sent) - 1], "problem": {"detail": key}} for key in sent[-1]]
        for result in results:
            result["problem"]["outcome"] = "indeterminate" if result["status"] == 504 else "refused"
        return 200, {"results": [result | {"index": index} for index, result in enumerate(results)]}

    keys = ["blind", "busy", "done", "doubt", "late"]
    with MockNode(respond) as mock, pytest.raises(stator.BatchError) as failed:
        language.connect(mock.url, discover=False).bucket(name).delete_many(keys, contexts=dict.fromkeys(keys[1:], "c"))
    assert [sorted(keys) for keys in sent] == [keys, ["busy", "doubt", "late"]]
    errors = {key: type(error) for key, error in failed.value.errors.items()}
    assert errors == dict.fromkeys(["blind", "doubt"], stator.IndeterminateError)


def test_an_increment_of_a_score_is_not_repeated(db, proxy, proxied, name):
    proxy.lose = 1
    with pytest.raises(stator.IndeterminateError):
        proxied.sorted_set(name, "sales").add("tea", 1)
    assert db.sorted_set(name, "sales").score("tea") == 1


def test_a_bucket_is_created_with_properties(db, name):
    sessions = db.bucket(name)
    assert sessions.configure(conflicts="lww", ttl=timedelta(minutes=30))["ttl"] == 1800
    for number in range(2):
        sessions.put("mia", number, context="")
    assert sessions.get("mia").values == [1] and sessions.get("mia").expires
    assert sessions.configure(ttl=None)["ttl"] is None
    assert sessions.properties()["conflicts"] == "lww"
    with pytest.raises(stator.RefusedError, match="conflict"):
        sessions.configure(conflicts="siblings")


@pytest.mark.parametrize("ttl", [86400.0, 86399.5, timedelta(days=1)])
def test_durations(db, name, ttl):
    bucket, before = db.bucket(name), datetime.now(UTC)
    bucket.put("key", 1, ttl=ttl)
    db.counter(name, "counter").add(1)
    db.counter(name, "counter").expire(ttl)
    for key in ("key", "counter"):
        written = datetime.fromisoformat(bucket.get(key).expires) - timedelta(days=1)
        assert before - timedelta(seconds=0.1) <= written <= datetime.now(UTC) + timedelta(seconds=1)


def test_an_update_keeps_the_numbers_that_it_does_not_touch(node, db, name):
    node.cli("put", name, "order", '{"customer":1234567890123456789,"items":1}')
    db.bucket(name).update("order", two_items)
    assert json.loads(node.cli("get", name, "order")) == {"customer": 1234567890123456789, "items": 2}
    node.cli("put", name, "price", '{"rate":0.12345678901234567890123,"items":1}')
    with contextlib.suppress(ValueError, stator.DecodeError):
        db.bucket(name).update("price", two_items)
    assert "0.12345678901234567890123" in node.cli("get", name, "price")


@pytest.mark.parametrize("prefix", ["", "strong."])
def test_a_field_is_kept_or_refused(db, name, prefix):
    fields = db.map(prefix + name, "map")
    # Members are ordered by their bytes: not by UTF-16, and not as they are escaped.
    tags = ["B", "a", "base64:x", "base65", "\uffff", "\U00010000"]
    kept = {"tags": tags, "tiny": 1e-18, "inner": {"rate": 0.000333333333333333}}
    fields.set(kept | {"list": "old", "dict": "old"})
    fields.set({"list": [], "dict": {}})
    for members in (["b", "a"], ["tea", "tea"], tags[::-1][:2]):
        with pytest.raises(ValueError, match="would lose its order or its duplicates"):
            fields.set({"new": 1, "tags": members})
    for number in (1e-19, -1 / 3000, 1.2345678901234567e-10, 5e-324):
        for value in (number, {"rate": number}):
            with pytest.raises(ValueError, match=r"more than 18 decimals.*round it"):
                fields.set({"new": 1, "inner": value})
    assert fields.get() == kept


def test_an_increment_of_a_score_is_not_cut(db, name):
    scores = db.sorted_set(name, "scores")
    with pytest.raises(ValueError, match="more than 18 decimals"):
        scores.add("ann", 1e-20)
    assert scores.add("ann", 1e-18) == 1e-18


def test_updates_of_one_key_take_turns(proxy, proxied, name):
    for bucket in (proxied.bucket(name), proxied.bucket(f"strong.{name}")):
        with ThreadPoolExecutor(16) as pool:
            totals = pool.map(bucket.update, ["stock"] * 32, itertools.repeat(increment))
        assert sorted(totals) == list(range(1, 33))
    assert 412 not in proxy.statuses


def members(cluster, *nodes):
    listed = [{"id": f"{cluster}-{node.address}", "state": "up", "http": node.address} for node in nodes]
    return 200, {"cluster": cluster, "members": listed}


def reads(node):
    return sum(path.startswith("/v1/kv/") for path in node.requests)


def test_load_spreads_over_the_members_but_not_to_another_cluster(language, name):
    def respond(request):
        if request.path.startswith("/v1/members"):
            return members("other", stranger) if request.server is stranger else members("ours", *ours, stranger)
        return (503, {}) if request.server in failing else (200, 1)

    def read_until(condition):
        eventually(lambda: all([bucket.get("key").value for _ in range(10)]) and condition())

    with MockNode(respond) as first, MockNode(respond) as second, MockNode(respond) as stranger:
        ours, failing = [first, second], []
        bucket = language.connect(first.url).bucket(name)
        read_until(lambda: min(map(reads, ours)) > 10 and stranger.requests)
        failing.append(second)
        began, before = time.monotonic(), reads(second)
        for _ in range(60):
            bucket.get("key")
        # It is tried again after a second at the earliest.
        assert reads(second) - before <= 2 + (time.monotonic() - began)
        failing.clear()
        before = reads(second)
        read_until(lambda: reads(second) > before + 10)
        assert reads(stranger) == 0


def test_a_retry_does_not_reach_another_cluster(language, node, db, name):
    """The endpoint is a tunnel to a cluster whose member has the address of a local node."""
    # One address is probed, and the other is left for a retry.
    statuses, hosts, port = [503] * 4, ("127.0.0.1", "localhost"), node.url.rpartition(":")[2]

    def respond(request):
        if request.path.startswith("/v1/members"):
            return members("0" * 32, *(SimpleNamespace(address=f"{host}:{port}") for host in hosts))
        return statuses.pop() if statuses else 200, {}

    with MockNode(respond) as tunnel:
        language.connect(tunnel.url).bucket(name).put("key", 1, context="")
    assert (statuses, db.bucket(name).get("key").values) == ([], [])


def test_a_member_that_never_responds_gets_only_probes(language, name):
    """As behind a load balancer, whose members' own addresses can't be reached."""
    statuses = [503] * 3

    def respond(request):
        if request.path.startswith("/v1/members"):
            return members("ours", first, second)
        return statuses.pop() if statuses else 200, 1

    with MockNode(respond) as balancer, MockNode(lambda _: None) as first, MockNode(lambda _: None) as second:
        assert language.connect(balancer.url).bucket(name).get("key").value == 1
    assert (reads(first), reads(second)) == (0, 0)


def test_a_counter_without_room_for_ids_still_counts(language, name):
    def respond(request):
        update = json.loads(request.body)
        return (429, {"type": "/problems/too-many-entries"}) if "tally" in update else (200, 40 + update["add"])

    with MockNode(respond) as mock:
        assert language.connect(mock.url, discover=False).counter(name, "counter").add(2) == 42


def test_an_update_reads_again_if_the_value_expires_meanwhile(language, name):
    responses = [(200, 5), (400, {"type": "/problems/ttl-invalid"}), (404, {}), (200, {})]
    with MockNode(lambda _: responses.pop(0)) as mock:
        assert language.connect(mock.url, discover=False).bucket(name).update("key", increment) == 1


def test_an_update_is_not_repeated_if_its_own_time_to_live_is_refused(language, name):
    responses = [(200, 5), (400, {"type": "/problems/ttl-invalid"}), (200, 5), (200, {})]
    with MockNode(lambda _: responses.pop(0)) as mock, pytest.raises(stator.RefusedError):
        language.connect(mock.url, discover=False).bucket(name).update("key", increment, ttl=60)


def test_a_new_member_gets_requests(language, name):
    def respond(request):
        return members("ours", *serving) if request.path.startswith("/v1/members") else (200, 1)

    with MockNode(respond) as old, MockNode(respond) as new:
        serving = [old]
        bucket = language.connect(old.url).bucket(name)
        bucket.get("key")
        serving.append(new)
        language.set_clock(FAST / 30)
        eventually(lambda: all([bucket.get("key").value for _ in range(10)]) and reads(new) > 2)


def test_retries_have_a_budget(language, name):
    def get(_):
        with pytest.raises(stator.UnavailableError):
            bucket.get("key")

    with MockNode(lambda _: (503, {})) as overloaded, ThreadPoolExecutor(16) as pool:
        bucket, began = language.connect(overloaded.url, discover=False, timeout=0.5).bucket(name), time.monotonic()
        list(pool.map(get, range(80)))
        assert len(overloaded.requests) - 80 <= 100 + 10 * (time.monotonic() - began) + 1


def test_a_slow_upload_is_not_taken_for_a_dead_node(language, name):
    abandoned = []

    def respond(request):
        if request.command == "PUT" and select.select([request.connection], [], [], 1.5)[0]:
            return abandoned.append(time.monotonic() - began)
        return 200, {}

    language.set_clock(0)
    with MockNode(respond) as first, MockNode(respond) as second:
        began = time.monotonic()
        photos = language.connect([first.url, second.url], discover=False, timeout=4).bucket(name)
        photos.put("photo", "x" * 500_000, context="")
    # Only a stall of the whole timeout may end an attempt.
    assert all(seconds > 3.5 for seconds in abandoned)


def test_a_large_value_arrives_whole(db, name):
    value = "".join(map(str, range(100_000)))
    db.bucket(name).put("key", value)
    assert db.bucket(name).get("key").value == value


def test_a_listing_leaves_a_silent_node_within_the_timeout(language, name):
    waits = []

    def respond(request):
        # A feed would wait for 15 s.
        waits.append(select.select([request.connection], [], [], 14)[0])

    with MockNode(respond) as frozen, pytest.raises(stator.UnavailableError):
        list(language.connect(frozen.url, discover=False, timeout=0.2).bucket(name).keys())
    assert any(waits) or not waits


@pytest.mark.skipif(sys.platform != "linux", reason="finds the ends of connections in /proc")
def test_acknowledged_writes_survive_frozen_and_isolated_nodes(languages, tmp_path):
    """With a timeout that does expire: a write is there once if it was acknowledged, and never if it was refused."""
    stop, outcomes = threading.Event(), {}

    def cart(db, item):
        db.bucket("carts", merge=union).update("cart", adding(item))

    def batch(db, item):
        try:
            db.bucket("batches").put_many({item: 1}, contexts={})
        except stator.BatchError as failed:
            raise failed.errors[item] from None

    def counter(db, _):
        db.counter("likes", "post").add(1)

    def strong(db, _):
        db.bucket("strong.stock").update("sold", increment)

    def repeat(language, db, job):
        for number in itertools.count():
            if stop.wait(0.2):
                return
            item = f"{language}-{number}"
            try:
                job(db, item)
                outcomes[job, language, item] = "acknowledged"
            except (stator.IndeterminateError, stator.UnavailableError, stator.ConditionFailedError) as error:
                outcomes[job, language, item] = "unknown" if isinstance(error, stator.IndeterminateError) else "refused"

    def acknowledged():
        return Counter(key[:2] for key, outcome in outcomes.copy().items() if outcome == "acknowledged")

    def await_progress():
        before = acknowledged()
        eventually(lambda: any(w.done() for w in writers) or all(acknowledged()[k] > before[k] + 8 for k in pairs))

    def items(job, *wanted):
        return {item for (other, _, item), outcome in outcomes.items() if other is job and outcome in wanted}

    jobs = (cart, batch, counter, strong)
    pairs = list(itertools.product(jobs, languages))
    with contextlib.closing(Network()) as network, cluster(tmp_path, 3, network=network) as nodes:
        clients = {name: language.connect(nodes[0].url, timeout=8) for name, language in languages.items()}
        # These can't avoid the node that is cut off, so some of their writes fail.
        stranded = {name: each.connect(nodes[1].url, discover=False, timeout=3) for name, each in languages.items()}
        with ThreadPoolExecutor(2 * len(pairs)) as pool:
            try:
                writers = [pool.submit(repeat, language, clients[language], job) for job, language in pairs]
                for job, language in itertools.product((batch, counter), languages):
                    writers.append(pool.submit(repeat, f"stranded-{language}", stranded[language], job))
                await_progress()
                for fault in (nodes[0].frozen(), network.cut_off(nodes[1])):
                    with fault:
                        await_progress()
                        eventually(lambda: any(node["state"] == "down" for node in known_members(nodes[2])))
                    for node in nodes:
                        node.await_members(3)
            finally:
                stop.set()
        for writer in writers:
            writer.result()
        db = stator.Client(nodes[2].url, timeout=TIMEOUT)
        for job, found in [
            (cart, set(db.bucket("carts", merge=union, r=3).get("cart").value)),
            (batch, set(listed_keys(db.bucket("batches", r=3)))),
        ]:
            assert items(job, "acknowledged") <= found <= items(job, "acknowledged", "unknown")
        for job, total in [
            (counter, db.bucket("likes", r=3).get("post")),
            (strong, db.bucket("strong.stock").get("sold")),
        ]:
            assert len(items(job, "acknowledged")) <= total.value <= len(items(job, "acknowledged", "unknown"))
    print(f"\na node frozen, and another cut off from its peers: {dict(Counter(outcomes.values()))}")


def known_members(node):
    return httpx.get(f"{node.url}/v1/members", timeout=TIMEOUT, trust_env=False).json()["members"]


def test_an_increment_in_doubt_gets_no_new_id(language, name):
    responses = [(200, 1), (504, {}), (400, {"type": "/problems/typed-invalid"}), (200, 2)]
    with MockNode(lambda _: responses.pop(0)) as mock:
        counter = language.connect(mock.url, discover=False).counter(name, "counter")
        counter.add(1)
        with pytest.raises(stator.IndeterminateError):
            counter.add(1)
