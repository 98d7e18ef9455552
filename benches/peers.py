#!/usr/bin/env python3
"""Measures the server CPU of a request on three nodes, beside other stores on three servers each.

    cargo build --release
    pip install -r benches/requirements.txt
    benches/peers.py [GROUP ...]

Requires `etcd`, `garage` and `mongod` in the PATH for the group `quorum`, and `valkey-server` and `kvrocks` for the
others; conda-forge has them all. The stores of a group have the same load generator, and take turns, in the opposite
order in every other round. A turn lasts until its servers are idle again, so it pays for its own flushes.
"""

import argparse
import asyncio
import itertools
import os
import random
import shutil
import statistics
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, ExitStack, suppress
from dataclasses import dataclass
from datetime import date
from functools import partial

import psutil
import quorum_stores as stores
from servers import ROOT, Cluster, Row, Servers, figures, free_ports, run_bench, say, table
from strong import Etcd

CONNECTIONS = 64
VALUE_BYTES = 1024
# Garage needs a minute for 10,000 puts.
QUORUM_KEYS = 2000
# Three servers that use less than this share of a core count as idle.
IDLE_SHARE = 0.08
MAX_SECONDS_UNTIL_IDLE = 60

PIPELINES = ("--conns", "16", "--pipeline", "16")
LOW_RATE = ("--rate", "1000")
# The requests of each group that `stator bench` drives: their name, mix and further flags.
RESP_GROUPS: dict[str, list[tuple[str, str, tuple[str, ...]]]] = {
    "one-server": [
        ("put", "put", ()),
        ("get", "get", ()),
        ("put, pipelined", "put", PIPELINES),
        ("get, pipelined", "get", PIPELINES),
    ],
    "low-rate": [("put, 1,000 a second", "put", LOW_RATE), ("get, 1,000 a second", "get", LOW_RATE)],
    "large": [("put of 1 MiB, 8 connections", "put", ("--value-size", "1048576", "--keys", "200", "--conns", "8"))],
}
GROUPS = ["quorum", *RESP_GROUPS]


@dataclass(frozen=True)
class Work:
    """The requests of one turn."""

    count: int
    rate: float
    p99_ms: float
    errors: int = 0


@dataclass(frozen=True)
class Contender:
    """One store with one kind of request. The first store of each request is the base of the ratios."""

    request: str
    store: str
    servers: Servers
    # Sends requests for so many seconds.
    run: Callable[[int], Work]


class Replicated(Servers):
    """A Redis-like primary and two replicas that sync each write."""

    def __init__(self, stator: str, command: Callable[[int | None], list[str]], *wait: str) -> None:
        super().__init__()
        self.stator = stator
        self.ports = free_ports(3)
        self.wait = wait
        for place, port in enumerate(self.ports):
            folder = os.path.join(self.dir, f"d{place}")
            os.mkdir(folder)
            primary = self.ports[0] if place else None
            self.start(f"p{place}", [*command(primary), "--bind", "127.0.0.1", "--port", str(port), "--dir", folder])
        time.sleep(4)

    def bench(self, *flags: str) -> Row:
        target = ["--target", "redis", "--resp", f"127.0.0.1:{self.ports[0]}"]
        pids = ",".join(map(str, self.pids()))
        return run_bench(self.stator, [*target, "--pid", pids, *self.wait, *flags], self.env(), 3600)


def valkey(primary: int | None) -> list[str]:
    log = ["--save", "", "--appendonly", "yes", "--appendfsync", "always"]
    follow = ["--replicaof", "127.0.0.1", str(primary)] if primary else []
    return ["valkey-server", *log, "--repl-diskless-sync-delay", "0", *follow]


def kvrocks(primary: int | None) -> list[str]:
    follow = ["--slaveof", f"127.0.0.1 {primary}"] if primary else []
    return ["kvrocks", "--workers", "2", "--rocksdb.write_options.sync", "yes", *follow]


def run_stator_bench(servers: Cluster | Replicated, flags: list[str], seconds: int) -> Work:
    found = servers.bench(*flags, "--no-fill", "--key-prefix", "k", "--warm-up", "0s", "--duration", f"{seconds}s")
    count = found["put"]["operations"] + found["get"]["operations"]
    return Work(count, figures(found)["rate"], figures(found)["p99"], sum(found["errors"].values()))


def resp_contenders(stator: str, group: str, stack: ExitStack) -> list[Contender]:
    all_servers: dict[str, Cluster | Replicated] = {
        "Stator": stack.enter_context(Cluster(stator, 3, one_shard=False)),
        "Valkey": stack.enter_context(Replicated(stator, valkey, "--wait", "1", "--wait-aof")),
        # Kvrocks can wait only until a replica has received a write.
        "Kvrocks": stack.enter_context(Replicated(stator, kvrocks, "--wait", "1")),
    }
    if any(mix == "get" for _, mix, _ in RESP_GROUPS[group]):
        for servers in all_servers.values():
            servers.bench("--mix", "load", "--key-prefix", "k", *PIPELINES)
    return [
        Contender(request, store, servers, partial(run_stator_bench, servers, ["--mix", mix, *flags]))
        for request, mix, flags in RESP_GROUPS[group]
        for store, servers in all_servers.items()
    ]


class Driver:
    """Keeps requests in flight through a Python client. Puts write new keys, so they need no context."""

    def __init__(self, runner: asyncio.Runner, client: stores.Client) -> None:
        self.runner = runner
        self.client = client
        self.values = [random.randbytes(VALUE_BYTES) for _ in range(QUORUM_KEYS)]
        self.keys = itertools.count()
        runner.run(self.fill())

    async def fill(self) -> None:
        for _ in range(0, QUORUM_KEYS, CONNECTIONS):
            await asyncio.gather(*(self.put(number % 3) for number in range(CONNECTIONS)))

    async def put(self, node: int) -> None:
        key = next(self.keys)
        await self.client.put(node, f"k{key}", self.values[key % QUORUM_KEYS])

    async def get(self, node: int) -> None:
        key = random.randrange(QUORUM_KEYS)
        if self.values[key] not in await self.client.get(node, f"k{key}"):
            raise SystemExit(f"a get of k{key} has not returned its value")

    def run(self, request: str, seconds: int) -> Work:
        send = self.put if request == "put" else self.get
        start = time.perf_counter()
        latencies: list[float] = []

        async def connection(node: int) -> None:
            while (sent := time.perf_counter()) < start + seconds:
                await send(node)
                latencies.append(time.perf_counter() - sent)

        async def connections() -> None:
            await asyncio.gather(*(connection(number % 3) for number in range(CONNECTIONS)))

        self.runner.run(connections())
        rate = len(latencies) / (time.perf_counter() - start)
        return Work(len(latencies), rate, 1e3 * statistics.quantiles(latencies, n=100)[-1])


def quorum_contenders(stator: str, stack: ExitStack) -> list[Contender]:
    # Each has its own cluster, so that it doesn't pay for the others' background work.
    resp, http, strong = (stack.enter_context(Cluster(stator, 3, one_shard=False)) for _ in range(3))
    garage = stack.enter_context(stores.Garage())
    etcd = stack.enter_context(Etcd())
    mongodb = stack.enter_context(stores.MongoDb())
    clients: list[tuple[str, Servers, AbstractAsyncContextManager[stores.Client]]] = [
        ("Stator, Redis protocol", resp, stores.resp_client(resp, 0)),
        ("Stator, HTTP", http, stores.stator_http_client(http)),
        ("Stator, strong keys", strong, stores.resp_client(strong, 16)),
        ("Garage", garage, stores.garage_client(garage)),
        ("etcd", etcd, stores.etcd_client(etcd)),
        ("MongoDB", mongodb, stores.mongodb_client(mongodb)),
    ]
    runner = stack.enter_context(asyncio.Runner())
    connected = AsyncExitStack()
    stack.callback(lambda: runner.run(connected.aclose()))
    drivers = [
        (store, servers, Driver(runner, runner.run(connected.enter_async_context(client))))
        for store, servers, client in clients
    ]
    return [
        Contender(request, store, servers, partial(driver.run, request))
        for request in ("put", "get")
        for store, servers, driver in drivers
    ]


def cpu_seconds(servers: Servers) -> float:
    """Includes children, since Valkey forks to rewrite its log."""
    seconds = 0.0
    for parent in map(psutil.Process, servers.pids()):
        for process in [parent, *parent.children()]:
            with suppress(psutil.NoSuchProcess):
                times = process.cpu_times()
                seconds += times.user + times.system + times.children_user + times.children_system
    return seconds


def cpu_seconds_once_idle(servers: Servers) -> float:
    deadline = time.monotonic() + MAX_SECONDS_UNTIL_IDLE
    before = cpu_seconds(servers)
    while time.monotonic() < deadline:
        time.sleep(0.5)
        after = cpu_seconds(servers)
        if after - before < 0.5 * IDLE_SHARE:
            break
        before = after
    return before


def measure(contenders: list[Contender], rounds: int, seconds: int) -> list[Row]:
    for contender in contenders:
        contender.run(1)
        cpu_seconds_once_idle(contender.servers)
    works: dict[Contender, list[Work]] = defaultdict(list)
    micros: dict[Contender, list[float]] = defaultdict(list)
    for number in range(rounds):
        say(f"round {number + 1} of {rounds}")
        for contender in contenders[:: -1 if number % 2 else 1]:
            before = cpu_seconds(contender.servers)
            work = contender.run(seconds)
            works[contender].append(work)
            micros[contender].append(1e6 * (cpu_seconds_once_idle(contender.servers) - before) / work.count)
    rows = []
    for contender in contenders:
        base = next(other for other in contenders if other.request == contender.request)
        ratios = [own / theirs for own, theirs in zip(micros[contender], micros[base], strict=True)]
        rows.append(
            {
                "request": contender.request,
                "store": contender.store,
                "µs of CPU": statistics.median(micros[contender]),
                "ratio": f"{statistics.median(ratios):.2f}",
                "its range": f"{min(ratios):.2f} to {max(ratios):.2f}",
                "per second": statistics.median(work.rate for work in works[contender]),
                "p99, ms": statistics.median(work.p99_ms for work in works[contender]),
                "errors": sum(work.errors for work in works[contender]),
            }
        )
    return rows


def print_versions(programs: list[str]) -> None:
    for program in programs:
        if not shutil.which(program):
            raise SystemExit(f"{program} is not in the PATH: install it, for example from conda-forge")
        print(subprocess.check_output([program, "--version"], text=True).splitlines()[0])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("groups", nargs="*", metavar="GROUP", help=f"{', '.join(GROUPS)}; by default all")
    parser.add_argument("--stator", default=os.path.join(ROOT, "target/release/stator"), type=os.path.abspath)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=int, default=10)
    options = parser.parse_args()
    groups: list[str] = options.groups or GROUPS
    if unknown := set(groups) - set(GROUPS):
        parser.error(f"no group {unknown.pop()}; choose from {', '.join(GROUPS)}")
    print_versions([options.stator])
    if "quorum" in groups:
        print_versions(["etcd", "garage", "mongod"])
    if groups != ["quorum"]:
        print_versions(["valkey-server", "kvrocks"])
    print(f"{date.today()}, {os.cpu_count()} cores, medians of {options.rounds} rounds of {options.seconds} s")
    for group in groups:
        print(f"\n{group}\n")
        with ExitStack() as stack:
            if group == "quorum":
                contenders = quorum_contenders(options.stator, stack)
            else:
                contenders = resp_contenders(options.stator, group, stack)
            table(measure(contenders, options.rounds, options.seconds))


if __name__ == "__main__":
    main()
