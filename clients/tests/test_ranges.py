"""Listings, deletions of many keys, and collections in parts. Each scenario runs with all clients."""

import json
from math import inf

import pytest

import stator
from nodes import TIMEOUT, cluster
from test_scenarios import denied, read_feed, union


def keys(bucket, **options):
    return [listed.key for listed in bucket.keys(**options)]


def values(bucket, **options):
    return {listed.key: listed.entry.value for listed in bucket.entries(**options)}


def pages(read, **options):
    found = [read(**options)]
    while found[-1].next is not None:
        found.append(read(**options, after=found[-1].next))
    return [page.members for page in found]


def problem(status, code):
    document = {"type": f"/problems/{code}", "status": status, "detail": "it went wrong", "outcome": "refused"}
    return json.dumps(document).encode() + b"\n"


@pytest.mark.parametrize("prefix", ["", "strong."])
def test_keys_are_listed_in_order(db, name, prefix):
    bucket = db.bucket(prefix + name)
    ordered = ["%", ".", "..", "a b+&", "a/../b", "a/1", "a/10", "a/2", "b", "\u00e4"]
    for key in ["a/0", *reversed(ordered)]:
        bucket.put(key, key)
    bucket.delete("a/0")
    assert keys(bucket) == ordered
    for start in ("a/", "a b+", ".", "%", "missing"):
        expected = [key for key in ordered if key.startswith(start)]
        assert keys(bucket, prefix=start) == expected
        assert list(values(bucket, prefix=start).items()) == [(key, key) for key in expected]
    first = list(bucket.keys(prefix="a/", limit=2))
    assert [listed.key for listed in first] == ["a/../b", "a/1"]
    assert keys(bucket, prefix="a/", after=first[-1].cursor) == ["a/10", "a/2"]
    assert values(bucket, after=first[-1].cursor, limit=1) == {"a/10": "a/10"}
    assert keys(bucket, limit=0) == []
    with pytest.raises(stator.RefusedError) as refusal:
        keys(bucket, after="nonsense")
    assert refusal.value.code == "cursor-invalid"


@pytest.mark.parametrize("prefix", ["", "strong."])
def test_a_range_of_keys_is_listed_in_either_direction(db, name, prefix):
    bucket = db.bucket(prefix + name)
    for key in ("a/1", "b/1", "b/2 &", "b/3", "b/4", "c"):
        bucket.put(key, key)
    assert keys(bucket, start="b/2 &", end="b/4") == ["b/2 &", "b/3"]
    assert keys(bucket, start="b/2 &", end="b/4", descending=True) == ["b/3", "b/2 &"]
    newest = list(bucket.keys(prefix="b/", descending=True, limit=2))
    assert [listed.key for listed in newest] == ["b/4", "b/3"]
    assert list(values(bucket, prefix="b/", descending=True, after=newest[-1].cursor)) == ["b/2 &", "b/1"]


@pytest.mark.parametrize("prefix", ["", "strong."])
def test_scores_are_incremented_ranked_and_counted(db, name, prefix):
    sales = db.sorted_set(prefix + name, "sales")
    assert (sales.count(), sales.rank("ann"), sales.score("ann")) == (0, None, None)
    sales.set({"ann": 7, "$max": 5})
    assert (sales.add("base64:cy", 2.5), sales.add("base64:cy", 6.5), sales.add("ann", -1)) == (2.5, 9, 6)
    assert [sales.rank(member) for member in ("$max", "ann", "base64:cy", "dee")] == [0, 1, 2, None]
    assert (sales.rank("base64:cy", descending=True), sales.score("base64:cy"), sales.score("dee")) == (0, 9, None)
    assert (sales.count(), sales.count(min=6), sales.count(min=5, exclude_min=True, max=8)) == (3, 2, 1)
    assert sales.by_score(descending=True, offset=1, limit=1).members == [("ann", 6)]


def test_a_listed_entry_is_as_good_as_a_read(db, name):
    carts, strong = db.bucket(name, merge=union, r=1, w=1), db.bucket(f"strong.{name}")
    for item in ("milk", "eggs"):
        carts.put("alice", [item], context="", ttl=3600)
    (listed,) = carts.entries()
    assert listed.entry.value == ["eggs", "milk"]
    assert listed.entry.expires == carts.get("alice").expires is not None
    carts.put("alice", ["tea"], context=listed.entry.context)
    assert carts.get("alice").values == [["tea"]]
    version = strong.put("key", 1)
    assert [listed.entry.version for listed in strong.entries()] == [version]


def test_a_listing_continues_after_its_last_key(language, db, line_proxy, name):
    for key in "abcdef":
        db.bucket(name).put(key, 1)
    bucket = language.connect(line_proxy.url, discover=False).bucket(name)
    line_proxy.cuts = [lambda lines: [lines[0], lines[1][:9]], lambda lines: [lines[0], problem(503, "not-ready")]]
    assert keys(bucket, limit=5) == [*"abcde"]
    assert line_proxy.requests == 3
    line_proxy.cuts = [lambda lines: [lines[0], problem(403, "forbidden")]]
    assert denied(keys, bucket) == 403


def test_a_listing_notices_a_cut_that_a_proxy_hides(language, db, line_proxy, name):
    for key in "abc":
        db.bucket(name).put(key, 1)
    bucket = language.connect(line_proxy.url, discover=False).bucket(name)
    line_proxy.hides_cuts = True
    line_proxy.cuts = [lambda _: [], lambda lines: lines[:1], lambda lines: lines[:-1]]
    assert keys(bucket) == [*"abc"]


def test_a_feed_notices_a_cut_that_a_proxy_hides(language, db, line_proxy, name):
    db.bucket(name).put_many({"a": 1, "b": 1, "c": 1})
    bucket, copy = language.connect(line_proxy.url, discover=False).bucket(name), {}

    def after_the_first_put(lines):
        return lines[: 1 + next(place for place, line in enumerate(lines) if json.loads(line)["event"] == "put")]

    line_proxy.hides_cuts, line_proxy.cuts = True, [lambda _: [], after_the_first_put]
    read_feed(bucket.changes(follow=False), copy)
    assert (copy, line_proxy.requests) == ({"a": 1, "b": 1, "c": 1}, 3)


def test_a_listing_continues_after_a_line_that_a_proxy_has_garbled(language, db, line_proxy, name):
    db.bucket(name).put_many({"a": 1, "b": 1})
    line_proxy.cuts = [lambda lines: [lines[0], lines[1][:9], b"<h1>Bad gateway</h1>\n"]]
    assert keys(language.connect(line_proxy.url, discover=False).bucket(name)) == ["a", "b"]


def test_an_older_node_lists_without_an_end_mark(language, db, line_proxy, name):
    db.bucket(name).put("a", 1)
    line_proxy.passes_end_mark = False
    assert keys(language.connect(line_proxy.url, discover=False).bucket(name)) == ["a"]


@pytest.mark.parametrize("prefix", ["", "strong."])
def test_a_prefix_is_deleted(db, name, prefix):
    bucket = db.bucket(prefix + name)
    for key in ["a", "a +", "b", *(f"a +/{number}" for number in range(40))]:
        bucket.put(key, 1, context="")
    db.set(prefix + name, "a +/set").add("member")
    with pytest.raises(ValueError, match="must not be empty"):
        bucket.delete_prefix("")
    assert bucket.delete_prefix("a +/") == 41
    assert keys(bucket) == ["a", "a +", "b"]
    assert bucket.delete_prefix("a +/") == 0


@pytest.mark.parametrize("hides_cuts", [False, True])
def test_an_interrupted_deletion_is_in_doubt(language, db, line_proxy, name, hides_cuts):
    line_proxy.hides_cuts = hides_cuts
    bucket = language.connect(line_proxy.url, discover=False).bucket(name)
    begun = b'{"deleted":32,"done":false}\n'
    for lines, message, code in [
        ([], "no response", None),
        ([begun], "at least 32 keys", None),
        ([begun, problem(503, "not-ready")], "at least 32 keys.*it went wrong", "not-ready"),
    ]:
        line_proxy.cuts, line_proxy.requests = [lambda _, lines=lines: lines], 0
        with pytest.raises(stator.IndeterminateError, match=message) as doubt:
            bucket.delete_prefix("a")
        assert (doubt.value.code, line_proxy.requests) == (code, 1)


def test_a_dropped_bucket_is_empty_and_ends_its_feed(db, name):
    bucket, other = db.bucket(f"{name} +/&"), db.bucket(name)
    bucket.put("old", 1)
    other.put("kept", 1)
    position = read_feed(bucket.changes(follow=False), {})
    events = bucket.changes()
    next(event for event in events if isinstance(event, stator.Position) and event.caught_up)
    bucket.drop()
    for ended in (events, bucket.changes(since=position, follow=False)):
        with pytest.raises(stator.PositionExpiredError):
            read_feed(ended, {})
    assert bucket.get("old").value is None
    bucket.put("new", 2)
    assert (values(bucket), values(other)) == ({"new": 2}, {"kept": 1})


def test_a_dropped_counter_counts_from_zero(language, node, db, name):
    counter = db.counter(name, "counter")
    language.add_concurrently(counter, 40)
    language.connect(node.url).bucket(name).drop()
    assert counter.add(1) == 1
    language.add_concurrently(counter, 40)
    assert counter.get() == 41


def test_a_drop_is_not_repeated(proxy, proxied, name):
    proxied.bucket(name).put("key", 1)
    proxy.lose = 1
    with pytest.raises(stator.IndeterminateError):
        proxied.bucket(name).drop()
    assert keys(proxied.bucket(name)) == []


def test_ranges_require_their_rights(language, secure, name):
    carts = language.connect(**secure.tls, token=secure.token).bucket("carts")
    carts.put(name, 1)
    assert [denied(keys, carts), denied(carts.delete_prefix, name), denied(carts.drop)] == [403] * 3
    assert carts.get(name).value == 1


@pytest.mark.parametrize("prefix", ["", "strong."])
def test_a_sorted_set_is_read_by_score(db, name, prefix):
    board = db.sorted_set(prefix + name, "board")
    assert board.by_score() == stator.Page([], None)
    ranked = [("low", -inf), ("$scores", -1.5), ("ann", 5), ("base64:x", 5), ("cy", 7), ("far", 1e21), ("top", inf)]
    board.set({"gone": 6, "cy": 1})
    board.set(dict(ranked))
    board.remove("gone")
    assert board.by_score() == stator.Page(ranked, None)
    assert board.by_score(min=5, max=1e21).members == ranked[2:6]
    assert board.by_score(min=5, max=inf, exclude_min=True, exclude_max=True).members == ranked[4:6]
    assert board.by_score(max=0).members == ranked[:2]
    assert pages(board.by_score, limit=3) == [ranked[:3], ranked[3:6], ranked[6:]]
    assert pages(board.by_score, descending=True, min=0, limit=3) == [ranked[:3:-1], ranked[3:1:-1]]


@pytest.mark.parametrize("prefix", ["", "strong."])
def test_collections_are_read_in_pages(db, name, prefix):
    members, fields, scores = db.set(prefix + name, "s"), db.map(prefix + name, "m"), db.sorted_set(prefix + name, "z")
    assert [pages(typed.page) for typed in (members, fields, scores)] == [[set()], [{}], [{}]]
    numbers = {"$scores": 1, "base64:x": 2} | {f"m{number}": number for number in range(30)}
    members.add(*numbers)
    fields.set(numbers)
    scores.set(numbers)
    assert sorted(member for page in pages(members.page, limit=10) for member in page) == sorted(numbers)
    for typed in (fields, scores):
        found = pages(typed.page, limit=10)
        assert sorted(item for page in found for item in page.items()) == sorted(numbers.items())
        # A strong bucket stores a collection as one value.
        assert (len(found) == 1) == bool(prefix)
    db.bucket(prefix + name).put("plain", [])
    for mistake in (
        db.set(prefix + name, "m").page,
        db.set(prefix + name, "plain").page,
        db.map(prefix + name, "z").page,
        db.sorted_set(prefix + name, "m").page,
        db.sorted_set(prefix + name, "m").by_score,
    ):
        with pytest.raises(stator.RefusedError) as refusal:
            mistake()
        assert refusal.value.code == "wrong-type"


def test_a_feed_by_member(db, name):
    bucket, members, fields, scores = db.bucket(name), db.set(name, "s"), db.map(name, "m"), db.sorted_set(name, "z")
    members.add("a", "base64:x")
    fields.set({"$scores": "base64:y", "kept": 1})
    scores.set({"ann": 1.5, "bob": 2})
    bucket.put("plain", 1)
    copy = {}

    def follow(since):
        """Applies the events, and returns the last position, the types of new collections, and the members sent."""
        kinds, sent = {}, set()
        for event in bucket.changes(since=since, follow=False, members=True):
            match event:
                case stator.Collection(key, kind):
                    kinds[key], copy[key] = kind, set() if kind == "set" else {}
                case stator.Members(key, changed, removed):
                    sent |= {*changed, *removed}
                    copy[key] |= changed
                    for member in removed:
                        copy[key].discard(member) if key == "s" else copy[key].pop(member, None)
                case _:
                    since = read_feed([event], copy) or since
        return since, kinds, sent

    position, kinds, _ = follow("")
    assert kinds == {"s": "set", "m": "map", "z": "sorted set"}
    assert copy == {"s": members.get(), "m": fields.get(), "z": {"ann": 1.5, "bob": 2}, "plain": 1}
    members.remove("base64:x")
    position, kinds, sent = follow(position)
    assert (kinds, sent) == ({}, {"base64:x"})
    fields.set({"$scores": "new"})
    scores.set({"ann": 3})
    follow(position)
    assert copy == {"s": {"a"}, "m": {"$scores": "new", "kept": 1}, "z": {"ann": 3, "bob": 2}, "plain": 1}


def test_a_feed_by_member_sends_only_the_inserted_member(db, name):
    bucket, members = db.bucket(name), db.set(name, "s")
    members.add("a", "b")
    position = read_feed(bucket.changes(follow=False, members=True), {})
    members.add("c")
    events = bucket.changes(since=position, follow=False, members=True)
    assert [event for event in events if not isinstance(event, stator.Position)] == [stator.Members("s", {"c"}, [])]


@pytest.mark.parametrize("last", [[], [b'{"event":"error",' + problem(503, "not-ready")[1:]]], ids=["cut", "problem"])
def test_a_feed_assembles_each_collection_once(language, db, line_proxy, name, last):
    numbers = {"$scores": 1, "base64:x": 2} | {f"m{number}": number for number in range(1100)}
    db.set(name, "s").add(*numbers)
    db.map(name, "m").set(numbers)
    db.sorted_set(name, "z").set(numbers)
    db.bucket(name).put("plain", 1)

    def within_a_collection(lines):
        first = next(place for place, line in enumerate(lines) if json.loads(line)["event"] == "members")
        assert json.loads(lines[first + 1])["event"] == "members"
        return lines[: first + 1] + last

    # The node then pages all collections, as it otherwise does only for huge ones.
    line_proxy.query, line_proxy.cuts = "&members=true", [within_a_collection]
    events = language.connect(line_proxy.url, discover=False).bucket(name).changes(follow=False)
    changes = [event for event in events if not isinstance(event, stator.Position)]
    assert line_proxy.requests == 2
    assert {(type(event), event.key) for event in changes} == {(stator.Put, key) for key in ("s", "m", "z", "plain")}
    for put in changes:
        assert put.entry.value == db.bucket(name).get(put.key).value


def test_a_collection_too_large_for_a_line_arrives_whole(languages, tmp_path):
    # More than the 64 MiB that a node reads at once.
    fields = {f"f{number}": f"{number:04}" * 62_500 for number in range(272)}
    with cluster(tmp_path, 1) as (node,):
        db = stator.Client(node.url, timeout=TIMEOUT)
        for field, value in fields.items():
            db.map("large", "b").set({field: value})
        for key in "ac":
            db.bucket("large").put(key, 1)
        with pytest.raises(stator.RefusedError, match="in pages"):
            db.map("large", "b").get()
        for language in languages.values():
            bucket, copy = language.connect(node.url).bucket("large"), {}
            read_feed(bucket.changes(follow=False), copy)
            # Outside the assertion, which would print all of it.
            are_whole = [found == {"a": 1, "b": fields, "c": 1} for found in (copy, values(bucket))]
            assert are_whole == [True, True], language
