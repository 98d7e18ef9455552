#!/usr/bin/env python3
"""Measures the server CPU of a request on three nodes, beside Valkey and Kvrocks with two replicas each.

    cargo build --release
    benches/peers.py

Requires `valkey-server` and `kvrocks` in the PATH; conda-forge has both. The systems take turns, in the opposite
order in every other round, so that the machine's noise hits all alike. Values have 1 KiB and 64 connections use the
Redis protocol, unless a row says otherwise.
"""

import argparse
import os
import shutil
import statistics
import subprocess
import time
from collections import defaultdict
from dataclasses import dataclass
from datetime import date

from servers import ROOT, Cluster, Row, Servers, figures, free_ports, run_bench, say, table

STATOR, VALKEY, KVROCKS = "Stator", "Valkey", "Kvrocks"
PIPELINES = ("--conns", "16", "--pipeline", "16")
STRONG = ("--dbnum", "16")
LARGE = ("--value-size", "1048576", "--keys", "200", "--conns", "8")


@dataclass(frozen=True)
class Load:
    name: str
    mix: str
    flags: tuple[str, ...] = ()
    systems: tuple[str, ...] = (STATOR, VALKEY, KVROCKS)
    protocol: str = "resp"

    def fill_flags(self) -> tuple[str, ...]:
        # Puts over HTTP and the native protocol need each key's context, which is read before the timing starts.
        return () if self.mix == "put" and self.protocol != "resp" else ("--no-fill",)


SMALL_VALUES = [
    Load("put", "put"),
    Load("get", "get"),
    Load("put, 16 pipelines of 16", "put", PIPELINES),
    Load("get, 16 pipelines of 16", "get", PIPELINES),
    Load("strong put", "put", STRONG, (STATOR,)),
    Load("strong get", "get", STRONG, (STATOR,)),
    Load("put, HTTP", "put", (), (STATOR,), "http"),
    Load("get, HTTP", "get", (), (STATOR,), "http"),
    Load("put, native", "put", (), (STATOR,), "native"),
    Load("get, native", "get", (), (STATOR,), "native"),
]
# On servers of their own, or compacting their data would count against the small values.
LARGE_VALUES = [Load("put of 1 MiB, 8 connections", "put", LARGE)]


class Peer(Servers):
    """A primary and two replicas that sync each write."""

    def __init__(self, stator: str, system: str) -> None:
        super().__init__()
        self.stator = stator
        self.ports = free_ports(3)
        # Kvrocks can wait only until a replica has received a write.
        self.wait = ["--wait", "1", *(["--wait-aof"] if system == VALKEY else [])]
        for place, port in enumerate(self.ports):
            folder = os.path.join(self.dir, f"d{place}")
            os.mkdir(folder)
            primary = self.ports[0] if place else None
            command = valkey(primary) if system == VALKEY else kvrocks(primary)
            self.start(f"p{place}", [*command, "--bind", "127.0.0.1", "--port", str(port), "--dir", folder])
        time.sleep(4)

    def bench(self, *flags: str, protocol: str) -> Row:
        target = ["--target", "redis", "--protocol", protocol, "--resp", f"127.0.0.1:{self.ports[0]}"]
        pids = ",".join(map(str, self.pids()))
        return run_bench(self.stator, [*target, "--pid", pids, *self.wait, *flags], self.env(), 3600)


def valkey(primary: int | None) -> list[str]:
    # A rewrite of the log would double the cost of some rounds.
    log = ["--save", "", "--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0"]
    follow = ["--replicaof", "127.0.0.1", str(primary)] if primary else []
    return ["valkey-server", *log, "--repl-diskless-sync-delay", "0", *follow]


def kvrocks(primary: int | None) -> list[str]:
    follow = ["--slaveof", f"127.0.0.1 {primary}"] if primary else []
    return ["kvrocks", "--workers", "2", "--rocksdb.write_options.sync", "yes", *follow]


def measure(stator: str, loads: list[Load], rounds: int, seconds: int) -> list[Row]:
    runs: dict[tuple[Load, str], list[Row]] = defaultdict(list)
    with Cluster(stator, 3) as cluster, Peer(stator, VALKEY) as first, Peer(stator, KVROCKS) as second:
        servers: dict[str, Cluster | Peer] = {STATOR: cluster, VALKEY: first, KVROCKS: second}
        for load in (load for load in loads if load.mix == "get" and load.flags != PIPELINES):
            for system in load.systems:
                servers[system].bench("--mix", "load", "--key-prefix", "k", *load.flags, protocol=load.protocol)
        timing = ["--key-prefix", "k", "--duration", f"{seconds}s", "--warm-up", "500ms"]
        for number in range(rounds):
            say(f"round {number + 1} of {rounds}")
            for load in loads:
                flags = ["--mix", load.mix, *load.flags, *load.fill_flags(), *timing]
                for system in load.systems[:: -1 if number % 2 else 1]:
                    found = servers[system].bench(*flags, protocol=load.protocol)
                    runs[load, system].append({**figures(found), "errors": sum(found["errors"].values())})
    return [row(load, {system: runs[load, system] for system in load.systems}) for load in loads]


def row(load: Load, runs: dict[str, list[Row]]) -> Row:
    def median(system: str, figure: str) -> float | None:
        return statistics.median(float(run[figure]) for run in runs[system]) if system in runs else None

    own = [run["cpu"] for run in runs[STATOR]]
    return {
        "request": load.name,
        **{f"{system}, µs": median(system, "cpu") for system in (STATOR, VALKEY, KVROCKS)},
        "Stator's rounds, µs": f"{min(own):,.0f} to {max(own):,.0f}",
        "its requests a second": median(STATOR, "rate"),
        "its p99, ms": median(STATOR, "p99"),
        "errors": sum(run["errors"] for of_system in runs.values() for run in of_system),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--stator", default=os.path.join(ROOT, "target/release/stator"), type=os.path.abspath)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=int, default=2)
    options = parser.parse_args()
    for program in ("valkey-server", "kvrocks"):
        if not shutil.which(program):
            raise SystemExit(f"{program} is not in the PATH: install it, for example from conda-forge")
        print(subprocess.check_output([program, "--version"], text=True).strip())
    print(f"{date.today()}, medians of {options.rounds} rounds of {options.seconds} s\n")
    phases = (SMALL_VALUES, LARGE_VALUES)
    table([each for loads in phases for each in measure(options.stator, loads, options.rounds, options.seconds)])


if __name__ == "__main__":
    main()
