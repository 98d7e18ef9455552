"""Behaviour that only the Python client has."""

import os

import pytest

import stator
from nodes import TIMEOUT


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
