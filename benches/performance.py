#!/usr/bin/env python3
"""Measures what docs/internals/measurements.md says, on real processes on this machine.

    cargo build --release
    benches/performance.py late                    # latency at half of the most that is done
    benches/performance.py nodes                   # CPU per operation with 1, 3 and 5 nodes
    benches/performance.py steady                  # 1, 3 and 5 nodes of which the same is asked: each node, or all together
    benches/performance.py everywhere              # gets where each node, two to five of them, has everything
    benches/performance.py objects --most 10000000 # and with ever more objects
    benches/performance.py beyond                  # with four times the objects that the caches hold
    benches/performance.py memory                  # of an idle node, per object, per connection
    benches/performance.py skew                    # one hot key, one hot partition, large values
    benches/performance.py security                # with TLS, and with TLS and users; a Redis with the same
    benches/performance.py limits                  # what this machine takes for a sync and for a loopback request

The nodes have one shard each (`--shards 1`): several share two processors here. Everything else is as a
node is when nobody sets anything. A Redis takes part if `redis-server` is installed; with `--stator` another
binary is measured. Data is in a temporary directory and goes with it.
"""

import argparse
import os
import resource
import shutil
import socket
import statistics
import subprocess
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from typing import Any

from servers import ROOT, Cluster, Redis, Row, figures, free_ports, median, on_disk, resident, say, spread, table


def late(options: Namespace) -> None:
    rows = []
    with Cluster(options.stator, 3) as cluster:
        for mix in ("put", "get", "a"):
            time_each = ["--duration", f"{2 * options.seconds}s", "--warm-up", "2s", "--mix", mix]
            most = cluster.bench(*time_each)["operations_per_second"]
            for part in (0.25, 0.5):
                found = cluster.bench(*time_each, "--rate", str(int(most * part)), "--conns", "256")
                for kind in ("put", "get"):
                    if not found[kind]["operations"]:
                        continue
                    at = found[kind]
                    row = {"mix": mix, "most per second": most, "rate": found["operations_per_second"], "of it": kind,
                           **{name: at[key] / 1e3 for name, key in
                              (("p50 ms", "p50_us"), ("p99 ms", "p99_us"), ("p99.9 ms", "p999_us"), ("max ms", "max_us"))},
                           "p99.9 / p50": at["p999_us"] / at["p50_us"], "CPU": found["server_cpu_us_per_operation"]}
                    rows.append(row)
                    say(f"  {row}")
    table(rows)
    print()
    table(list(beside_others(options, next(int(row["most per second"] / 2) for row in rows))))


def beside_others(options: Namespace, rate: int) -> Iterator[Row]:
    """Puts at one rate: Stator, another build of it, and Redis with two replicas."""
    load = ["--mix", "put", "--rate", str(rate), "--conns", "256", "--duration", f"{2 * options.seconds}s",
            "--warm-up", "2s"]
    others: list[tuple[str, Callable[[], Cluster | Redis], list[str]]]
    others = [("Stator", lambda: Cluster(options.stator, 3), [])]
    if options.beside:
        others.append(("the other build", lambda: Cluster(options.beside, 3), []))
    if shutil.which("redis-server"):
        others.append(("Redis and 2 replicas, always, WAIT 1", lambda: Redis(options.stator, 3), ["--wait", "1"]))
    for name, servers, wait in others * options.rounds:
        with servers() as each:
            row = {"puts": name, **figures(each.bench(*load, *wait))}
            say(f"  {row}")
            yield row


def nodes(options: Namespace) -> None:
    """With 64 connections in all, and with as many for each node as three nodes have of 64. Each round goes through
    all sizes, so that what the machine does meanwhile meets all of them."""
    work: dict[Any, Any] = {}
    for number in range(options.rounds):
        say(f"round {number + 1} of {options.rounds}")
        for count in (1, 3, 5):
            with Cluster(options.stator, count) as cluster:
                cluster.bench("--mix", "load", "--key-prefix", "k")
                for conns in dict.fromkeys((64, round(64 * count / 3))):
                    for mix in ("put", "get"):
                        found = figures(cluster.bench("--mix", mix, "--key-prefix", "k", "--conns", str(conns),
                                                      "--duration", f"{options.seconds}s", "--warm-up", "2s"))
                        work.setdefault((count, conns), {}).setdefault(mix, []).append(found)
                        say(f"  {count} nodes, {conns} connections, {mix}: {found}")
    rows = []
    for (count, conns), mixes in work.items():
        row = {"nodes": count, "connections": conns}
        for mix, runs in mixes.items():
            found = median(runs)
            row |= {f"{mix} µs": found["cpu"], f"{mix} runs": spread(runs),
                    f"{mix} per second": found["rate"], f"{mix} syncs": found["syncs"]}
        rows.append(row)
    table(rows)
    print()
    beside = {mix: [five["cpu"] / three["cpu"] for three, five in zip(work[3, 64][mix], work[5, 107][mix])]
              for mix in ("put", "get")}
    table([{"mix": mix, "5 nodes beside 3": f"{statistics.median(ratios):.2f}",
            "rounds": ", ".join(f"{ratio:.2f}" for ratio in ratios)} for mix, ratios in beside.items()])
    print()
    table([by_replica(mix, replicas, work) for mix, replicas in (("put", 3), ("get", 2))])


def by_replica(mix: str, replicas: int, work: dict[Any, Any]) -> Row:
    """What each replica that a request needs costs, and how far the sizes are from the middle of them. A put writes
    three and a get asks two, or as many as there are."""
    each = {count: median(work[count, conns][mix])["cpu"] / min(count, replicas)
            for count, conns in ((1, 21), (3, 64), (5, 107))}
    middle = (min(each.values()) + max(each.values())) / 2
    return {"µs for each replica": mix, **{f"nodes: {count}": cpu for count, cpu in each.items()},
            "from the middle": f"{100 * (max(each.values()) / middle - 1):.0f} %"}


def steady(options: Namespace) -> None:
    """Requests that come at a rate: 3 and 5 nodes of which as much is asked together, and as much of each."""
    work: dict[Any, Any] = {}
    for number in range(options.rounds):
        say(f"round {number + 1} of {options.rounds}")
        for count, rates in ((1, {"put": (2000,), "get": (8000,)}),
                             (3, {"put": (6000, 10000), "get": (24000, 40000)}),
                             (5, {"put": (6000, 10000), "get": (24000, 40000)})):
            with Cluster(options.stator, count) as cluster:
                cluster.bench("--mix", "load", "--key-prefix", "k")
                for mix, rate in ((mix, rate) for mix in rates for rate in rates[mix]):
                    found = figures(cluster.bench("--mix", mix, "--key-prefix", "k", "--conns", "107", "--rate", str(rate),
                                                  "--duration", f"{options.seconds}s", "--warm-up", "2s"))
                    work.setdefault((mix, rate, count), []).append(found)
                    say(f"  {count} nodes, {rate} per second, {mix}: {found}")
    rows = []
    for (mix, rate, count), runs in sorted(work.items(), key=lambda item: (item[0][0] != "put", *item[0][1:])):
        found = median(runs)
        rows.append({"mix": mix, "nodes": count, "asked per second": rate, "of each node": rate // count,
                     "µs": found["cpu"], "runs": spread(runs), "p50 ms": found["p50"], "syncs": found["syncs"]})
    table(rows)


def everywhere(options: Namespace) -> None:
    """Gets where each node is a replica of everything: the same work, whatever the number of nodes."""
    work: dict[Any, Any] = {}
    for number in range(options.rounds):
        say(f"round {number + 1} of {options.rounds}")
        for count in (2, 3, 4, 5):
            with Cluster(options.stator, count, "--replicas", str(count)) as cluster:
                cluster.bench("--mix", "load", "--key-prefix", "k")
                for r in (2, 1):
                    changed = cluster.cli("bucket", "set", "redis.0", f"r={r}")
                    if changed.returncode != 0:
                        raise SystemExit(changed.stderr)
                    time.sleep(2)
                    found = figures(cluster.bench("--mix", "get", "--key-prefix", "k", "--conns", str(round(64 * count / 3)),
                                                  "--duration", f"{options.seconds}s", "--warm-up", "2s"))
                    work.setdefault(count, {}).setdefault(r, []).append(found)
                    say(f"  {count} nodes, R={r}: {found}")
    rows = []
    for count, by_r in work.items():
        row = {"nodes": count, "N": count, "connections": round(64 * count / 3)}
        for r, runs in by_r.items():
            found = median(runs)
            row |= {f"get µs, R={r}": found["cpu"], f"runs, R={r}": spread(runs), f"per second, R={r}": found["rate"]}
        rows.append(row)
    table(rows)


def small_objects(cluster: Cluster, count: int, options: Namespace) -> Row:
    """A row of what puts and gets of so many objects of 100 bytes cost."""
    began = time.time()
    load = cluster.bench("--mix", "load", "--keys", str(count), "--value-size", "100", "--key-prefix", "k",
                         "--pipeline", "16", "--conns", "32")
    row = {"objects": count, "loaded per second": load["operations_per_second"],
           "load µs": load["server_cpu_us_per_operation"]}
    say(f"  loaded {count} in {time.time() - began:.0f} s")
    time.sleep(options.rest)
    for mix in ("put", "get"):
        runs = [figures(cluster.bench("--mix", mix, "--keys", str(count), "--value-size", "100", "--key-prefix", "k",
                                      "--no-fill", "--duration", f"{options.seconds}s", "--warm-up", "3s"))
                for _ in range(options.rounds)]
        found = median(runs)
        row |= {f"{mix} µs": found["cpu"], f"{mix} runs": spread(runs), f"{mix} per second": found["rate"],
                f"{mix} p99 ms": found["p99"]}
    row["MiB resident per node"] = sum(map(resident, cluster.pids())) / 3 / 2**20
    row["MiB on disk per node"] = on_disk(cluster.dir) / 3 / 2**20
    say(f"  {row}")
    return row


def objects(options: Namespace) -> None:
    rows, count = [], 10_000
    with Cluster(options.stator, 3) as cluster:
        while count <= options.most:
            rows.append(small_objects(cluster, count, options))
            count *= 10
        began = time.time()
        cluster.kill_and_start(2)
        cluster.until_ready(3)
        say(f"  ready {time.time() - began:.1f} s after SIGKILL")
    table(rows)


def beyond(options: Namespace) -> None:
    """What objects would take in a cache (some 220 bytes each) is four times what caches may take."""
    count = 4_000_000
    with Cluster(options.stator, 3, "--cache-bytes", str(count * 220 // 4)) as cluster:
        table([small_objects(cluster, count, options)])


def memory(options: Namespace) -> None:
    rows = []
    for partitions in (256, 4096):
        with Cluster(options.stator, 1, "--partitions", str(partitions)) as cluster:
            time.sleep(10)
            idle = resident(cluster.pids()[0])
            rows.append({"a node": f"idle, {partitions} partitions", "MiB": idle / 2**20})
            say(f"  {rows[-1]}")
            if partitions == 256:
                pid, port = cluster.pids()[0], cluster.resps[0]
                held = []
                for _ in range(1000):
                    each = socket.create_connection(("127.0.0.1", port))
                    each.sendall(b"*1\r\n$4\r\nPING\r\n")
                    each.recv(16)
                    held.append(each)
                rows.append({"a node": "each of 1,000 connections, KiB",
                             "MiB": (resident(pid) - idle) / 1000 / 1024})
                say(f"  {rows[-1]}")
                for each in held:
                    each.close()
    table(rows)


def skew(options: Namespace) -> None:
    rows = []
    time_each = ["--duration", f"{options.seconds}s", "--warm-up", "2s"]
    with Cluster(options.stator, 3) as cluster:
        for name, args in (
            ("uniform", []),
            ("zipfian", ["--distribution", "zipfian"]),
            ("one key", ["--keys", "1"]),
            ("100 keys", ["--keys", "100"]),
            ("16 KiB values", ["--value-size", "16384", "--keys", "10000"]),
            ("1 MiB values, 8 connections", ["--value-size", "1048576", "--keys", "200", "--conns", "8"]),
        ):
            row: Row = {"load": name}
            for mix in ("put", "get"):
                found = figures(cluster.bench("--mix", mix, *args, *time_each))
                row |= {f"{mix} µs": found["cpu"], f"{mix} per second": found["rate"], f"{mix} p50 ms": found["p50"],
                        f"{mix} p99 ms": found["p99"]}
            rows.append(row)
            say(f"  {row}")
    table(rows)


def security(options: Namespace) -> None:
    """The same requests in the clear, over TLS, and over TLS by a user with a password, by turns."""
    names = ("plain", "TLS", "TLS and users")
    user = {"STATOR_USER": "bench", "STATOR_PASSWORD": "milk-and-honey"}
    work: dict[Any, Any] = {}
    with tempfile.TemporaryDirectory(prefix="stator-performance-") as there:
        subprocess.run([options.stator, "cert", "127.0.0.1", "--dir", there], check=True, stdout=subprocess.DEVNULL)
        cert, key, ca = (os.path.join(there, name) for name in ("127.0.0.1.pem", "127.0.0.1-key.pem", "ca.pem"))
        password = os.path.join(there, "password")
        with open(password, "w", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
            file.write(user["STATOR_PASSWORD"])
        tls, each = ["--tls", "--cacert", ca], ["--duration", f"{options.seconds}s", "--warm-up", "1s"]

        def measure(system: str, bench: Callable[..., Row], name: str) -> None:
            os.environ |= user if name == names[2] else {}
            for mix in ("put", "get"):
                found = bench("--mix", mix, *each, *(tls if name != names[0] else []))
                work.setdefault((system, mix, name), []).append(figures(found)["cpu"])
                say(f"  {system}, {name}, {mix}: {work[system, mix, name][-1]:.1f}")
            for variable in user:
                os.environ.pop(variable, None)

        port = free_ports(1)[0]
        with Cluster(options.stator, 3, "--tls-cert", cert, "--tls-key", key) as cluster, \
             Redis(options.stator, 1, "--tls-port", str(port), "--tls-cert-file", cert, "--tls-key-file", key,
                   "--tls-ca-cert-file", ca, "--tls-auth-clients", "no", "--user",
                   "bench", "on", ">" + user["STATOR_PASSWORD"], "~*", "&*", "+@all") as redis:
            for number in range(options.rounds):
                say(f"round {number + 1} of {options.rounds}")
                for name in names:
                    if name == names[2]:
                        added = cluster.cli("user", "add", "bench", "--grant", "all:*", "--grant", "monitor",
                                            "--password-file", password)
                        if added.returncode != 0:
                            raise SystemExit(added.stderr)
                    measure("Stator", cluster.bench, name)
                    measure("Redis", lambda *args: redis.bench(*args, port=port if name != names[0] else None), name)
                cluster.cli("user", "remove", "--all")
    table([{"µs of server CPU": f"{mix}, {system}", **{name: statistics.median(work[system, mix, name]) for name in names}}
           for mix in ("put", "get") for system in ("Stator", "Redis")])


def over_loopback(size: int) -> Row:
    """What it costs to send and receive so many bytes, where nobody has to be woken."""
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as sender:
        sender.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        piece = bytearray(min(size, 32 * 1024))
        with server.accept()[0] as receiver:
            began, cpu = time.perf_counter(), time.process_time()
            for _ in range(1000 * size // len(piece)):
                sender.sendall(piece)
                receiver.recv_into(piece, 0, socket.MSG_WAITALL)
    return {"limit": f"{size // 1024:,} KiB sent and received over loopback", "µs of CPU": (time.process_time() - cpu) * 1e3,
            "µs of time": (time.perf_counter() - began) * 1e3}


def limits(options: Namespace) -> None:
    rows = []
    with tempfile.TemporaryDirectory(prefix="stator-performance-") as there:
        file = os.open(os.path.join(there, "journal"), os.O_WRONLY | os.O_CREAT)
        for size in (4096, 32 * 1024):
            page = os.urandom(size)
            for _ in range(200):
                os.write(file, page)
                os.fdatasync(file)
            began, cpu = time.perf_counter(), resource.getrusage(resource.RUSAGE_SELF)
            for _ in range(2000):
                os.write(file, page)
                os.fdatasync(file)
            took, used = time.perf_counter() - began, resource.getrusage(resource.RUSAGE_SELF)
            spent = used.ru_utime + used.ru_stime - cpu.ru_utime - cpu.ru_stime
            rows.append({"limit": f"append of {size // 1024} KiB and fdatasync", "µs of CPU": spent / 2000 * 1e6,
                         "µs of time": took / 2000 * 1e6})
        large, began, cpu_began = os.urandom(1 << 20), time.perf_counter(), time.process_time()
        for _ in range(300):
            os.write(file, large)
            os.fdatasync(file)
        rows.append({"limit": "append of 1 MiB and fdatasync", "µs of CPU": (time.process_time() - cpu_began) / 300 * 1e6,
                     "µs of time": (time.perf_counter() - began) / 300 * 1e6})
        os.close(file)
    rows += [over_loopback(size) for size in (16 * 1024, 1 << 20)]
    if shutil.which("redis-server"):
        with Redis(options.stator, 1) as redis:
            redis.bench("--mix", "load", "--key-prefix", "k")
            found = figures(redis.bench("--mix", "get", "--key-prefix", "k", "--duration", f"{options.seconds}s"))
            rows.append({"limit": "1 KiB over loopback, 64 connections (GET of a Redis)", "µs of CPU": found["cpu"],
                         "µs of time": 1e6 / found["rate"]})
    table(rows)


def main() -> None:
    scenarios = {each.__name__: each for each in (late, nodes, steady, everywhere, objects, beyond, memory, skew, security, limits)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenario", choices=scenarios)
    parser.add_argument("--stator", default=os.path.join(ROOT, "target/release/stator"))
    parser.add_argument("--beside", metavar="STATOR", help="another build, measured by turns: late")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=8)
    parser.add_argument("--most", type=int, default=1_000_000)
    parser.add_argument("--rest", type=int, default=5, help="seconds between a load and what follows")
    options = parser.parse_args()
    options.stator = os.path.abspath(options.stator)
    options.beside = options.beside and os.path.abspath(options.beside)
    scenarios[options.scenario](options)


if __name__ == "__main__":
    main()
