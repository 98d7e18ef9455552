#!/usr/bin/env python3
"""Measures counters and sets.

    cargo build --release
    benches/typed.py likes      # 64 writers, five nodes of which two die: the total; then INCR beside Redis
    benches/typed.py members    # what an SADD costs in a set of 100 members, and in one of 100,000

Requires `redis-server` and `redis-benchmark`. Run `members` on an idle machine: it counts all bytes on loopback.
"""

import argparse
import http.client
import json
import os
import random
import statistics
import subprocess
import time
import urllib.request
from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor

from servers import ROOT, Cluster, Redis, Row, Servers, cpu_seconds, median, say, table

WRITERS = 64
POST = "/v1/kv/likes/post"


def like(ports: list[int], seconds: float) -> tuple[int, int]:
    """One writer, which repeats each increment until a node acknowledges it. Returns how many it made and repeated."""
    writer, since, until = f"{random.getrandbits(64):x}", int(time.time() * 1000), time.time() + seconds
    connection = http.client.HTTPConnection("127.0.0.1", random.choice(ports), timeout=5)
    done = repeated = 0
    is_open = False
    while is_open or time.time() < until:
        tally = {"writer": writer, "sequence": done + 1, "total": done + 1, "since": since}
        try:
            connection.request("POST", POST, json.dumps({"tally": tally}).encode())
            answer = connection.getresponse()
            answer.read()
            is_open = answer.status != 200
        except (OSError, http.client.HTTPException):
            is_open = True
            connection.close()
            connection = http.client.HTTPConnection("127.0.0.1", random.choice(ports), timeout=5)
        done, repeated = done + (not is_open), repeated + is_open
    return done, repeated


def read(port: int, path: str) -> Row:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}") as answer:
        return {"found": json.load(answer)}


def loopback_bytes() -> int:
    with open("/sys/class/net/lo/statistics/tx_bytes") as count:
        return int(count.read())


def cost(servers: Servers, ports: list[int], count: int, *command: str) -> Row:
    """Sends a command so many times over 64 connections, which are spread over the ports."""
    began, cpu, sent = time.monotonic(), cpu_seconds(servers.pids()), loopback_bytes()
    clients = [subprocess.Popen(["redis-benchmark", "-p", str(port), "-c", str(len(range(i, WRITERS, len(ports)))),
                                 "-n", str(count // len(ports)), "-q", *command], stdout=subprocess.DEVNULL)
               for i, port in enumerate(ports)]
    if sum(client.wait() != 0 for client in clients):
        raise SystemExit(f"{' '.join(command)} has failed")
    return {"µs of server CPU": 1e6 * (cpu_seconds(servers.pids()) - cpu) / count,
            "bytes sent": (loopback_bytes() - sent) / count, "per second": count / (time.monotonic() - began)}


def likes(options: Namespace) -> None:
    with Cluster(options.stator, 5) as cluster, ThreadPoolExecutor(WRITERS) as pool:
        primaries = read(cluster.https[0], "/v1/locate/likes/post")["found"]["primaries"]
        victims = [int(node["name"][1:]) for node in primaries[:2]]
        writers = [pool.submit(like, cluster.https, 12) for _ in range(WRITERS)]
        for victim in victims:
            time.sleep(4)
            cluster.processes[victim].kill()
        done, repeated = map(sum, zip(*(writer.result() for writer in writers)))
        totals = [read(port, POST)["found"] for place, port in enumerate(cluster.https) if place not in victims]
    table([{"acknowledged": done, "sent again": repeated, "total at each survivor": totals}])
    print()
    with Cluster(options.stator, 5) as cluster, Redis(options.stator, 1) as alone, Redis(options.stator, 3) as three:
        systems = {"Stator, five nodes, synced on two": (cluster, cluster.resps),
                   "Redis alone, synced": (alone, alone.ports),
                   "Redis and two replicas, synced, no WAIT": (three, three.ports[:1])}
        rounds = [{name: cost(*each, 50_000, "incr", "likes") for name, each in systems.items()}
                  for _ in range(options.rounds)]
    table([{"INCR": name, **median([each[name] for each in rounds])} for name in systems])
    if set(totals) != {done}:
        raise SystemExit("the total is wrong")


def members(options: Namespace) -> None:
    sizes = (100, 100_000)
    with Cluster(options.stator, 3) as cluster:
        for size in sizes:
            names = [f"{number:012}" for number in range(size)]
            for first in range(0, size, 1000):
                insert = json.dumps({"insert": names[first:first + 1000]}).encode()
                urllib.request.urlopen(f"http://127.0.0.1:{cluster.https[0]}/v1/kv/redis.0/{size}", insert).close()
            found = read(cluster.https[1], f"/v1/kv/redis.0/{size}")["found"]
            say(f"  a set of {len(found):,} members")
        # Each SADD writes its member anew, also if the set has it, so the sets keep their sizes.
        rounds = [[cost(cluster, cluster.resps, 15_000, "-r", str(size), "sadd", str(size), "__rand_int__") for size in sizes]
                  for _ in range(options.rounds)]
    rows = [{"members": size, **median([each[place] for each in rounds])} for place, size in enumerate(sizes)]
    growth = {name: f"{statistics.median(large[name] / small[name] for small, large in rounds):.2f}" for name in rounds[0][0]}
    table([*rows, {"members": "ratio", **growth}])


def main() -> None:
    scenarios = {each.__name__: each for each in (likes, members)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenario", choices=scenarios)
    parser.add_argument("--stator", default=os.path.join(ROOT, "target/release/stator"), type=os.path.abspath)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    scenarios[options.scenario](options)


if __name__ == "__main__":
    main()
