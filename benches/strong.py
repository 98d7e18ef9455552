#!/usr/bin/env python3
"""Compares strong keys with etcd: three nodes of each on this machine, by turns, with the same clients.

    cargo build --release
    pip install redis etcd3 && export PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=python
    benches/strong.py --rounds 3

Needs an `etcd` in the PATH. Every client waits for each answer before it sends the next request.
"""

import argparse
import multiprocessing
import os
import random
import statistics
import time
from collections.abc import Callable
from dataclasses import dataclass

from servers import ROOT, Cluster, Servers, cpu_seconds, free_ports, say, table

KEYS = 1000
VALUE = b"v" * 100
WORKS = ("write", "read", "one counter", "taken lock")

Operation = Callable[[], object]


class Etcd(Servers):
    """Three nodes of etcd, as they are when nobody sets anything."""

    def __init__(self) -> None:
        super().__init__()
        ports = free_ports(6)
        self.ports, peers = ports[:3], ports[3:]
        members = ",".join(f"e{i}=http://127.0.0.1:{port}" for i, port in enumerate(peers))
        for i, port in enumerate(self.ports):
            client, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{peers[i]}"
            self.start(f"e{i}", ["etcd", "--name", f"e{i}", "--data-dir", f"{self.dir}/e{i}",
                                 "--listen-client-urls", client, "--advertise-client-urls", client,
                                 "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
                                 "--initial-cluster", members])
        time.sleep(5)


def of_stator(port: int) -> dict[str, Operation]:
    import redis

    client = redis.Redis(port=port, db=16)
    return {
        "write": lambda: client.set(f"k{random.randrange(KEYS)}", VALUE),
        "read": lambda: client.get(f"k{random.randrange(KEYS)}"),
        "one counter": lambda: client.incr("n"),
        "taken lock": lambda: client.set("lock", "other", nx=True),
    }


def of_etcd(port: int) -> dict[str, Operation]:
    import etcd3

    client = etcd3.client(port=port)
    changes = client.transactions

    def add() -> None:
        while True:
            value, seen = client.get("n")
            condition = changes.mod("n") == (seen.mod_revision if seen else 0)
            write = changes.put("n", str(int(value or 0) + 1))
            if client.transaction(compare=[condition], success=[write], failure=[])[0]:
                return

    def lock() -> object:
        return client.transaction(compare=[changes.version("lock") == 0],
                                  success=[changes.put("lock", "other")], failure=[])

    return {
        "write": lambda: client.put(f"k{random.randrange(KEYS)}", VALUE),
        "read": lambda: client.get(f"k{random.randrange(KEYS)}"),
        "one counter": add,
        "taken lock": lock,
    }


@dataclass
class Measured:
    cpu_us: float
    rate: float
    median_ms: float
    p99_ms: float


def client(make: Callable[[int], dict[str, Operation]], port: int, work: str, seconds: float,
           results: "multiprocessing.Queue[list[float]]") -> None:
    operation = make(port)[work]
    operation()
    times = []
    until = time.perf_counter() + seconds
    while (begun := time.perf_counter()) < until:
        operation()
        times.append(time.perf_counter() - begun)
    results.put(times)


def measure(servers: Servers, make: Callable[[int], dict[str, Operation]], ports: list[int],
            work: str, options: argparse.Namespace) -> Measured:
    results: multiprocessing.Queue[list[float]] = multiprocessing.Queue()
    clients = [multiprocessing.Process(target=client, args=(make, ports[i % 3], work, options.seconds, results))
               for i in range(options.clients)]
    before = cpu_seconds(servers.pids())
    for each in clients:
        each.start()
    times = sorted(took for _ in clients for took in results.get())
    cpu = cpu_seconds(servers.pids()) - before
    for each in clients:
        each.join()
    return Measured(1e6 * cpu / len(times), len(times) / options.seconds,
                    1e3 * statistics.median(times), 1e3 * times[len(times) * 99 // 100])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--stator", default=os.path.join(ROOT, "target/release/stator"))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=8)
    parser.add_argument("--clients", type=int, default=6)
    options = parser.parse_args()
    found: dict[tuple[str, str], list[Measured]] = {}
    for number in range(options.rounds):
        say(f"round {number + 1} of {options.rounds}")
        with Cluster(options.stator, 3) as cluster:
            of_stator(cluster.resps[0])["taken lock"]()
            for work in WORKS:
                found.setdefault((work, "Stator"), []).append(
                    measure(cluster, of_stator, cluster.resps, work, options))
        with Etcd() as etcd:
            of_etcd(etcd.ports[0])["taken lock"]()
            for work in WORKS:
                found.setdefault((work, "etcd"), []).append(measure(etcd, of_etcd, etcd.ports, work, options))
    rows = []
    for (work, name), runs in sorted(found.items(), key=lambda item: WORKS.index(item[0][0])):
        middle = {field: statistics.median(getattr(run, field) for run in runs)
                  for field in ("cpu_us", "rate", "median_ms", "p99_ms")}
        rows.append({"work": work, "": name, "µs of server CPU": middle["cpu_us"], "per second": middle["rate"],
                     "median ms": middle["median_ms"], "p99 ms": middle["p99_ms"]})
    table(rows)


if __name__ == "__main__":
    main()
