"""Scenarios of single attempts: their deadlines, and their shares of the timeout."""

import contextlib
import http.client
import json
import select
import socket
import time

import pytest

import stator
from nodes import TIMEOUT, MockNode
from test_service import members

HOUR_MS = 3_600_000


@contextlib.contextmanager
def two_nodes(language, respond, **options):
    """A client of two mocks, since an only node gets all of the timeout."""
    with MockNode(respond) as first, MockNode(respond) as second:
        yield language.connect([first.url, second.url], **{"discover": False} | options)


def forward(request, node):
    with contextlib.closing(http.client.HTTPConnection(node.url.removeprefix("http://"), timeout=TIMEOUT)) as upstream:
        upstream.request(request.command, request.path, request.body, dict(request.headers))
        response = upstream.getresponse()
        request.response_headers = {name: text for name, text in response.getheaders() if name.startswith("stator-")}
        # A mock always sends a body.
        return 200 if response.status == 204 else response.status, json.loads(response.read() or "null")


def stay_silent(request):
    select.select([request.connection], [], [], TIMEOUT)


def hang_up(_):
    return None


def bad_gateway(request):
    request.response_headers.clear()
    return 502, {}


def lose_replica(request):
    problem = {"outcome": "indeterminate"}
    return (200, {"results": [{"status": 504, "problem": problem}]}) if "/batch" in request.path else (504, problem)


def truncate(_):
    return 200, {"results": []}


@contextlib.contextmanager
def first_attempt_delayed(language, node, fail):
    """A client whose first request fails, and reaches the node after the block."""
    requests = []

    def respond(request):
        requests.append(request)
        return fail(request) if request is requests[0] else forward(request, node)

    # Attempts time out, but no stall ends the operation.
    language.set_clock(0)
    with two_nodes(language, respond, timeout=2) as client:
        yield client
        forward(requests[0], node)


@pytest.mark.parametrize("fail", [stay_silent, hang_up, bad_gateway, lose_replica])
def test_a_delayed_insertion_does_not_undo_a_removal(language, node, db, name, fail):
    db.set(name, "cart").add("milk")
    with first_attempt_delayed(language, node, fail) as client:
        client.set(name, "cart").add("tea")
        db.set(name, "cart").remove("tea")
    assert db.set(name, "cart").get() == {"milk"}


@pytest.mark.parametrize("fail", [hang_up, truncate, lose_replica])
def test_a_delayed_batch_does_not_undo_a_put(language, node, db, name, fail):
    db.bucket(name).configure(conflicts="lww")
    with first_attempt_delayed(language, node, fail) as client:
        client.bucket(name).put_many({"key": "old"}, contexts={})
        db.bucket(name).put("key", "new")
    assert db.bucket(name).get("key").values == ["new"]


def test_delayed_properties_do_not_undo_later_ones(language, node, db, name):
    with first_attempt_delayed(language, node, hang_up) as client:
        client.bucket(name).configure(ttl=60)
        db.bucket(name).configure(ttl=120)
    assert db.bucket(name).properties()["ttl"] == 120


def test_an_increment_is_not_repeated_after_the_503_of_a_proxy(language, node, db, name):
    def reset_upstream(request):
        if (response := forward(request, node))[1] != {"$scores": {"ann": 1}}:
            return response
        request.response_headers.clear()
        return 503, {}

    with two_nodes(language, reset_upstream) as client, pytest.raises(stator.IndeterminateError):
        client.sorted_set(name, "scores").add("ann", 1)
    assert db.sorted_set(name, "scores").add("ann", 1) == 2


def test_a_rate_limit_does_not_take_a_node_out_of_service(language, name):
    servers = []

    def respond(request):
        servers.append(request.server)
        return (429, {"type": "/too-fast"}) if len(servers) == 1 else (200, 1)

    # No avoidance would ever end.
    language.set_clock(0)
    with two_nodes(language, respond) as client:
        for _ in range(40):
            client.bucket(name).get("key")
    assert servers[0] in servers[1:]


def test_only_writes_that_are_retried_without_an_id_have_a_deadline(language, name):
    requests = []

    def has_deadline(method, *args, **options):
        with pytest.raises(stator.StatorError):
            method(*args, **options)
        return "stator-deadline" in requests.pop().headers

    with two_nodes(language, lambda request: requests.append(request) or (400, {})) as db:
        bucket, fields, scores = db.bucket(name), db.map(name, "map"), db.sorted_set(name, "scores")
        assert has_deadline(bucket.put, "key", 1, context="")
        assert has_deadline(bucket.delete, "key", context="c")
        assert has_deadline(bucket.delete_many, ["key", "blind"], contexts={"key": "c"})
        assert has_deadline(fields.set, {"tally": 1})
        assert has_deadline(fields.expire, 60)
        assert has_deadline(scores.set, {"ann": 1})
        assert not has_deadline(bucket.get, "key")
        assert not has_deadline(bucket.get_many, ["key"])
        assert not has_deadline(bucket.delete_many, ["blind"], contexts={})
        assert not has_deadline(db.bucket(f"strong.{name}").put, "key", 1)
        assert not has_deadline(db.counter(name, "counter").add, 1)
        assert not has_deadline(fields.add, "visits", 1)
        assert not has_deadline(scores.add, "ann", 1)


@pytest.mark.parametrize(("discover", "expected"), [(False, [503, 200, 200]), (True, [200, 200])])
def test_a_wrong_clock_costs_at_most_one_attempt(language, name, discover, expected):
    statuses = []

    def respond(request):
        now = request.response_headers["stator-time"] = int(time.time() * 1000) + HOUR_MS
        if request.command == "GET":
            return members("ours", request.server)
        has_expired = int(request.headers["stator-deadline"]) < now and len(statuses) < 5
        statuses.append(503 if has_expired else 200)
        return statuses[-1], {}

    with two_nodes(language, respond, discover=discover) as db:
        for _ in range(2):
            db.set(name, "cart").add("tea")
    assert statuses == expected


@pytest.mark.parametrize(("kibibytes", "seconds"), [(0, 64), (160, 64 + 10), (3200, 64 + 200)])
def test_a_deadline_is_on_its_nodes_clock_and_allows_for_the_body(language, name, kibibytes, seconds):
    times, deadlines = {}, []

    def respond(request):
        now = int(time.monotonic() * 1000) + request.server.server_port * HOUR_MS
        if request.command == "PUT":
            deadlines.append((times.get(request.server), int(request.headers["stator-deadline"]), now))
        times[request.server] = request.response_headers["stator-time"] = now
        # The retry goes to the other node.
        return 503 if request.command == "PUT" and len(deadlines) % 2 else 200, {}

    with two_nodes(language, respond, timeout=256) as db:
        for size in (0, kibibytes << 10):
            db.bucket(name).put("key", "x" * size, context="")
    for last_response, deadline, arrival in deadlines[2:]:
        # Apart from rounding, the attempt began between these two.
        assert last_response - 2 <= deadline - seconds * 1000 <= arrival + 2


@pytest.mark.parametrize(("kibibytes", "expected"), [(2000, ["PUT"]), (2100, ["GET", "GET", "PUT"])])
def test_a_large_body_goes_only_to_a_node_that_responds(language, name, kibibytes, expected):
    methods = []

    def respond(request):
        methods.append(request.command)
        return None if methods == ["GET"] else (200, {})

    # Half of this timeout allows for 2,048 KiB.
    with two_nodes(language, respond, timeout=256) as db:
        db.bucket(name).put("key", "x" * (kibibytes << 10), context="")
    assert methods == expected


def despite_stalls(succeeds):
    """For a scenario with a timeout that does expire. A stall spoils one run, and a wrong client all of them."""
    return any(succeeds() for _ in range(8))


@pytest.mark.parametrize(
    "write",
    [
        pytest.param(lambda db: db.set("strong.sets", "key").add("tea"), id="never-retried"),
        pytest.param(lambda db: db.bucket("b").delete_many(["key"], contexts={}), id="never-retried-batch"),
        pytest.param(lambda db: db.bucket("b").put("key", "x" * 100_000, context=""), id="upload"),
    ],
)
def test_an_attempt_may_outlast_its_share(language, write):
    def succeeds():
        writes = []

        def respond(request):
            if request.command != "GET":
                writes.append(request)
                if select.select([request.connection], [], [], 1.3)[0]:
                    return None
            return 200, {"results": [{"status": 204}]} if request.path.startswith("/v1/batch") else None

        with two_nodes(language, respond, timeout=4) as db, contextlib.suppress(stator.StatorError):
            write(db)
            return len(writes) == 1

    assert despite_stalls(succeeds)


def test_a_write_that_is_never_retried_moves_on_from_a_silent_handshake(language):
    def tries_both():
        with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
            urls = [f"https://127.0.0.1:{listener.getsockname()[1]}" for listener in (first, second)]
            with pytest.raises(stator.UnavailableError):
                language.connect(urls, discover=False, timeout=1.5).set("strong.sets", "key").add("tea")
            return len(select.select([first, second], [], [], 0)[0]) == 2

    assert despite_stalls(tries_both)


def test_a_buffered_upload_may_outlast_the_timeout(language, name):
    def respond(_):
        time.sleep(1.5)
        return 200, {}

    # Attempts time out, but no stall ends the operation.
    language.set_clock(0)
    with MockNode(lambda request: respond(request) if len(mock.requests) < 6 else (400, {})) as mock:
        language.connect(mock.url, discover=False, timeout=1).bucket(name).put("key", "x" * 200_000, context="")


def test_a_distant_member_passes_its_probe(language, name):
    def respond(request):
        if not request.path.startswith("/v1/members"):
            return 200, request.server is member
        time.sleep(0.7)
        return members("ours", member)

    with MockNode(respond) as endpoint, MockNode(respond) as member:
        assert despite_stalls(lambda: language.connect(endpoint.url).bucket(name).get("key").value)


@pytest.mark.parametrize(("cluster", "expected"), [("ours", "old"), ("other", "tunnel")])
def test_an_old_node_is_a_last_resort_only_in_its_own_cluster(language, name, cluster, expected):
    def respond(request):
        if request.path.startswith("/v1/members"):
            without_id = {"members": members(cluster, old)[1]["members"]}
            return (200, without_id) if request.server is old else members("ours", old)
        return (200, "old") if request.server is old else (statuses.pop(), "tunnel")

    statuses = []
    with MockNode(respond) as tunnel, MockNode(respond) as old:

        def reaches_expected():
            statuses[:] = [200, 503]
            return language.connect(tunnel.url).bucket(name).get("key").value == expected

        assert despite_stalls(reaches_expected)


@pytest.mark.parametrize(("leads", "expected"), [((1, 1), 1), ((-1, -1), 0), ((0, 1), 0)])
def test_an_id_has_the_time_of_the_nodes_if_all_are_ahead(language, leads, expected):
    ids, began, day = [], int(time.time() * 1000), 24 * HOUR_MS

    def respond(request):
        request.response_headers["stator-time"] = began + leads[request.server is member] * day
        if request.command == "GET":
            return members("ours", member)
        ids.append(request.headers["idempotency-key"])
        return 504 if len(ids) == 1 else 200, 1

    with MockNode(respond) as endpoint, MockNode(respond) as member:
        language.connect(endpoint.url).counter("strong.counters", "key").add(1)
    assert ids[0] == ids[1]
    assert round((int(ids[0].replace("-", "")[:12], 16) - began) / day) == expected


@pytest.mark.parametrize(("timeout", "seconds"), [(16, 8), (28, 10)])
def test_a_large_update_gets_more_time_but_leaves_some_for_a_retry(language, name, timeout, seconds):
    requests, names = [], [str(number) for number in range(3000)]

    def respond(request):
        requests.append((request.command, round(int(request.headers.get("stator-deadline", 0)) / 1000)))
        request.response_headers["stator-time"] = 0
        return 200, {}

    def has_deadlines():
        requests.clear()
        with two_nodes(language, respond, timeout=timeout) as db:
            db.set(name, "set").add(*names)
            db.map(name, "map").remove(*names)
        return requests == [("GET", 0), ("POST", seconds)] * 2

    language.set_clock(0)
    assert despite_stalls(has_deadlines), requests
