#!/usr/bin/env python3
"""Compares Stator with its targets: Redis with two replicas and etcd run by turns in the same rounds.

    RUSTFLAGS="-C force-frame-pointers=yes" cargo build --release
    pip install redis etcd3 && export PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=python
    benches/targets.py

Requires `redis-server` and `etcd`. With `perf`, it also shows what each stage of a request costs. Values have 1 KiB, and
64 connections use the Redis protocol, unless a row says otherwise.
"""

import argparse
import os
import runpy
import shutil
import statistics
import subprocess
import tempfile
from argparse import Namespace
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor

import strong
from performance import limits, small_objects
from servers import ROOT, Cluster, Redis, Row, figures, say, table

LARGE = ["--mix", "put", "--value-size", "1048576", "--keys", "200", "--conns", "8", "--dbnum", "2"]
WORKS = {
    "put": ["--mix", "put"],
    "get": ["--mix", "get"],
    "put, 16 connections": ["--mix", "put", "--conns", "16"],
    "strong write": ["--mix", "put", "--dbnum", "16"],
    "strong read": ["--mix", "get", "--dbnum", "16"],
}
# A row: the work, what it is compared with, and the highest ratio that meets the target.
TARGETS = [
    ("put", "Redis: put", 1.0),
    ("get", "Redis: get", 1.6),
    ("put, 16 connections", "Redis: put, 16 connections", 1.0),
    ("strong write", "put", 1.2),
    ("strong read", "get", 1.3),
    ("p99.9 of puts at half the rate", "Redis: p99.9 at that rate", 1.0),
    ("put of 1 MiB", "3 ms", 1.0),
    ("put, 5 nodes", "put", 1.25),
    ("put, default shards", "put", 1.1),
    ("strong write, 6 clients", "etcd: write, 6 clients", None),
    ("strong read, 6 clients", "etcd: read, 6 clients", None),
    ("put of 1 MiB", "Redis: put of 1 MiB", None),
]

Runs = dict[str, list[float]]


def lasting(options: Namespace) -> list[str]:
    return ["--no-fill", "--duration", f"{options.seconds}s", "--warm-up", "1s"]


def fill(servers: Cluster | Redis, *more: str) -> None:
    servers.bench("--mix", "load", "--pipeline", "16", *more)


def beside_redis(cluster: Cluster, redis: Redis, runs: Runs, options: Namespace) -> None:
    """One round. Every figure is in microseconds."""
    for name, work in WORKS.items():
        found = figures(cluster.bench(*work, *lasting(options)))
        runs[name].append(found["cpu"])
        runs[f"{name}: per second"].append(found["rate"])
        if "strong" not in name:
            wait = ["--wait", "1"] if "put" in name else []
            runs[f"Redis: {name}"].append(figures(redis.bench(*work, *wait, *lasting(options)))["cpu"])
    steady = ["--mix", "put", "--conns", "256", "--rate", str(int(runs["put: per second"][-1] / 2)), *lasting(options)]
    runs["p99.9 of puts at half the rate"].append(1e3 * figures(cluster.bench(*steady))["p99.9"])
    runs["Redis: p99.9 at that rate"].append(1e3 * figures(redis.bench(*steady, "--wait", "1"))["p99.9"])


def small_values(runs: Runs, options: Namespace) -> None:
    # Redis doesn't rewrite its log here, which would double its cost in some rounds.
    with Cluster(options.stator, 3) as cluster, Cluster(options.stator, 5) as five, \
         Cluster(options.stator, 3, one_shard=False) as shipped, strong.Etcd() as etcd, \
         Redis(options.stator, 3, "--auto-aof-rewrite-percentage", "0") as redis:
        for servers in (cluster, five, shipped, redis):
            fill(servers)
        fill(cluster, "--dbnum", "16")
        few = Namespace(seconds=options.seconds, clients=6)
        for number in range(options.rounds):
            say(f"round {number + 1} of {options.rounds}")
            runs["put, default shards"].append(figures(shipped.bench(*WORKS["put"], *lasting(options)))["cpu"])
            beside_redis(cluster, redis, runs, options)
            runs["put, 5 nodes"].append(figures(five.bench(*WORKS["put"], "--conns", "107", *lasting(options)))["cpu"])
            for work in ("write", "read"):
                ours = strong.measure(cluster, strong.of_stator, cluster.resps, work, few)
                runs[f"strong {work}, 6 clients"].append(ours.cpu_us)
                runs[f"etcd: {work}, 6 clients"].append(strong.measure(etcd, strong.of_etcd, etcd.ports, work, few).cpu_us)
        if shutil.which("perf"):
            options.shares |= {name: shares(cluster, work, options) for name, work in WORKS.items()}
            options.shares["put, 5 nodes"] = shares(five, [*WORKS["put"], "--conns", "107"], options)


def large_values(runs: Runs, options: Namespace) -> None:
    with Cluster(options.stator, 3) as cluster, Redis(options.stator, 3) as redis:
        for _ in range(options.rounds):
            runs["put of 1 MiB"].append(figures(cluster.bench(*LARGE, *lasting(options)))["cpu"])
            runs["Redis: put of 1 MiB"].append(figures(redis.bench(*LARGE, "--wait", "1", *lasting(options)))["cpu"])
        if shutil.which("perf"):
            options.shares["put of 1 MiB"] = shares(cluster, LARGE, options)


def shares(cluster: Cluster, work: list[str], options: Namespace) -> dict[str, float]:
    """The share of each stage in the processor time of the nodes."""
    stages = runpy.run_path(os.path.join(ROOT, "benches/profile/stages.py"))
    with tempfile.NamedTemporaryFile() as data, ThreadPoolExecutor() as pool:
        load = pool.submit(cluster.bench, *work, *lasting(options))
        subprocess.run(["perf", "record", "-q", "-F", "999", "-g", "-o", data.name, "-D", "1000", "-p",
                        ",".join(map(str, cluster.pids())), "--", "sleep", str(options.seconds + 1)],
                       capture_output=True, check=False)
        load.result()
        script = subprocess.run(["perf", "script", "-i", data.name, "-F", "comm,ip,sym"],
                                capture_output=True, text=True, check=False)
    counts = Counter(map(stages["stage"], stages["stacks"](script.stdout.splitlines())))
    return {name: counts[name] / max(counts.total(), 1) for name, _ in [*stages["STAGES"], ("anything else", [])]}


def many_objects(options: Namespace) -> None:
    rows, stages = [], {}
    with Cluster(options.stator, 3) as cluster:
        for count in (10_000, options.most):
            rows.append(small_objects(cluster, count, options))
            keys = ["--keys", str(count), "--value-size", "100", "--key-prefix", "k"]
            for mix in ("put", "get") if shutil.which("perf") else ():
                found = shares(cluster, ["--mix", mix, *keys], options)
                stages[f"{mix}, {count:,} objects"] = {stage: part * rows[-1][f"{mix} µs"] for stage, part in found.items()}
    table(rows)
    by_stage(stages)


def by_stage(works: dict[str, dict[str, float]]) -> None:
    if works:
        print()
        table([{"µs": stage, **{work: of[stage] for work, of in works.items()}} for stage in next(iter(works.values()))])


def compared(runs: Runs, work: str, other: str, target: float | None) -> Row:
    ours, theirs = statistics.median(runs[work]), statistics.median(runs[other])
    return {"work": work, "µs": ours, "rounds": f"{min(runs[work]):,.0f} to {max(runs[work]):,.0f}",
            "beside": other, "its µs": theirs, "ratio": f"{ours / theirs:.2f}", "target": target and f"{target:g}",
            "met": target and ("yes" if ours <= target * theirs else "no")}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--stator", default=os.path.join(ROOT, "target/release/stator"), type=os.path.abspath)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=2)
    parser.add_argument("--most", type=int, default=10_000_000, help="the number of objects to compare with 10,000")
    options = parser.parse_args(namespace=Namespace(shares={}, rest=5))
    runs: Runs = defaultdict(list, {"3 ms": [3000.0]})
    small_values(runs, options)
    large_values(runs, options)
    table([compared(runs, *row) for row in TARGETS])
    print()
    table([{"work": name, "per second": statistics.median(runs[f"{name}: per second"])} for name in WORKS])
    by_stage({work: {stage: part * statistics.median(runs[work]) for stage, part in of.items()}
              for work, of in options.shares.items()})
    print()
    limits(options)
    print()
    many_objects(options)


if __name__ == "__main__":
    main()
