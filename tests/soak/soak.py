"""Runs seven nodes in two regions under load and faults, and checks their data and their use of resources.

Each round has one fault. Once the cluster has converged, both regions must agree with the model. At the end, the last
incremental backup is restored into a new cluster, which must agree too. The data stays the same size, so memory,
files, tombstones and disk use must level off.
"""

import argparse
import itertools
import random
import re
import shutil
import signal
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

import workloads
from cluster import Cluster, Node, SoakError, become_router, wait_until
from redis import Redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from workloads import Workload

import stator

REGION_SIZES = {"eu": 4, "us": 3}
REQUESTS_PER_SECOND = 3
"""For each workload in each region."""
FAULT_SECONDS = 30
CALM_SECONDS = 10
BACKUP_INTERVAL_ROUNDS = 3
MIN_TREND_MINUTES = 45
"""In a shorter run, caches and logs are still filling."""
MAX_GROWTH = 1.25
"""From the peak in the run's second third to that in its last. A steady leak from zero would give 1.5."""

Usage = dict[str, int]
Fault = AbstractContextManager[None]


def faults(cluster: Cluster, victims: list[Node], rng: random.Random) -> Iterator[tuple[str, Fault]]:
    for weight in itertools.cycle([50, 100]):
        killed, stopped, wiped = rng.choices(victims, k=3)
        frozen, isolated = rng.choices(cluster.nodes[1:], k=2)
        cycle: dict[str, Fault] = {
            "no fault": nullcontext(),
            f"kill {killed.name}": killed.stopped(signal.SIGKILL),
            f"stop {stopped.name}": stopped.stopped(signal.SIGTERM),
            f"wipe {wiped.name}": wiped.wiped(),
            f"freeze {frozen.name}": frozen.frozen(),
            f"isolate {isolated.name}": cluster.split([isolated]),
            "cut the regions": cluster.split(cluster.region("us")),
            "move partitions": cluster.reweighed(victims[0], weight),
        }
        yield from rng.sample(list(cycle.items()), len(cycle))


def measure(nodes: list[Node], token: str) -> Usage:
    metrics = "".join(node.get("/metrics", token) for node in nodes)

    def total(name: str) -> int:
        values = re.findall(rf"^{name} (\S+)$", metrics, re.MULTILINE)
        if len(values) != len(nodes):
            raise SoakError(f"a node lacks the metric {name}")
        return int(sum(map(float, values)))

    return {
        "MiB of memory": total("process_resident_memory_bytes") >> 20,
        "open files": total("process_open_fds"),
        "store files": sum(1 for node in nodes for _ in node.data.rglob("*")),
        "tombstones": total("stator_tombstones"),
        "MiB on disk": total("stator_store_disk_bytes") >> 20,
    }


def check_trends(samples: list[Usage]) -> None:
    thirds = [samples[len(samples) * part // 3 : len(samples) * (part + 1) // 3] for part in range(3)]
    growing = []
    for name in samples[0]:
        first, second, last = (max(sample[name] for sample in third) for third in thirds)
        print(f"{name}, peak in each third: {first}, {second}, {last}")
        if last > MAX_GROWTH * second and last > first:
            growing.append(name)
    if growing:
        raise SoakError(f"still growing: {', '.join(growing)}")


def drive(workload: Workload, db: stator.Client, rng: random.Random, stop: threading.Event) -> Counter[str]:
    outcomes: Counter[str] = Counter()
    while not stop.wait(rng.expovariate(REQUESTS_PER_SECOND)):
        try:
            workload.step(db, rng)
            outcomes["acknowledged"] += 1
        except stator.IndeterminateError:
            outcomes["in doubt"] += 1
        except (stator.UnavailableError, stator.ConditionFailedError):
            outcomes["refused"] += 1
    if not outcomes["acknowledged"]:
        raise SoakError(f"{workload.bucket}: a region acknowledged no write in a whole round")
    return outcomes


def describe(counts: dict[str, int]) -> str:
    return ", ".join(f"{count} {name}" for name, count in counts.items())


class Soak:
    def __init__(self, binary: str, directory: Path, seed: int) -> None:
        self.directory, self.backups, self.rng = directory, str(directory / "backups"), random.Random(seed)
        self.cluster = Cluster(binary, directory / "cluster", REGION_SIZES)
        self.token = self.cluster.command("user", "add", "shop", "--token", "--grant=all:*", "--grant=monitor")
        wait_until("all nodes know the user", lambda: all(node.requires_sign_in() for node in self.cluster.nodes))
        self.clients = [self.connect(self.cluster, region) for region in REGION_SIZES]
        redis_nodes = [list(map(self.connect_redis, self.cluster.region(region))) for region in REGION_SIZES]
        self.workloads = workloads.create(dict(zip(self.clients, redis_nodes, strict=True)))

    def connect_redis(self, node: Node) -> Redis:
        """Has the manual's timeouts, and no retries."""
        return Redis(
            node.address,
            7412,
            username="shop",
            password=self.token,
            ssl=True,
            ssl_ca_certs=self.cluster.cacert,
            socket_connect_timeout=2,
            socket_timeout=3,
            retry=Retry(NoBackoff(), 0),
        )

    def connect(self, cluster: Cluster, region: str) -> stator.Client:
        return stator.Client([node.url for node in cluster.region(region)], token=self.token, cacert=cluster.cacert)

    def run(self, minutes: float) -> None:
        # A restart would hide a leak, so the measured nodes never have one.
        measured = [self.cluster.region(region)[0] for region in REGION_SIZES]
        schedule = faults(self.cluster, [node for node in self.cluster.nodes if node not in measured], self.rng)
        began, totals = time.monotonic(), Counter[str]()
        samples: list[Usage] = []
        while time.monotonic() < began + 60 * minutes:
            name, fault = next(schedule)
            print(f"{(time.monotonic() - began) / 60:5.1f} min, {name}: ", end="")
            outcomes = self.load(fault, with_backup=len(samples) % BACKUP_INTERVAL_ROUNDS == 0)
            self.cluster.converge()
            outcomes["values checked"] = sum(self.check(db) for db in self.clients)
            samples.append(measure(measured, self.token))
            totals += outcomes
            print(f"{describe(outcomes)}; {describe(samples[-1])}")
        print(f"{len(samples)} rounds: {describe(totals)}")
        print(f"restored into a new cluster: {self.check_restore()} values checked")
        if minutes >= MIN_TREND_MINUTES:
            check_trends(samples)
        else:
            print(f"the use of resources is judged only from {MIN_TREND_MINUTES} minutes on")

    def load(self, fault: Fault, *, with_backup: bool) -> Counter[str]:
        stop, pairs = threading.Event(), list(itertools.product(self.workloads, self.clients))
        with ThreadPoolExecutor(len(pairs) + 1) as pool:
            tasks = [pool.submit(drive, *pair, random.Random(self.rng.random()), stop) for pair in pairs]
            try:
                time.sleep(CALM_SECONDS)
                if with_backup:
                    tasks.append(pool.submit(self.back_up))
                with fault:
                    time.sleep(FAULT_SECONDS)
                time.sleep(CALM_SECONDS)
            finally:
                stop.set()
        return sum((task.result() for task in tasks), Counter())

    def back_up(self) -> Counter[str]:
        self.cluster.command("backup", self.backups)
        self.cluster.command("backup", "prune", self.backups, "--keep=2")
        self.cluster.command("backup", "verify", self.backups)
        return Counter(backups=1)

    def check(self, db: stator.Client) -> int:
        return sum(workload.check(db) for workload in self.workloads)

    def check_restore(self) -> int:
        self.back_up()
        restored = Cluster(self.cluster.binary, self.directory / "restored", {"new": 3})
        restored.command("restore", self.backups)
        return self.check(self.connect(restored, "new"))


def main() -> None:
    parser = argparse.ArgumentParser(prog="tests/soak/run", description=__doc__)
    parser.add_argument("--binary", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--seed", type=int, default=0, help="chooses the order of the faults")
    args = parser.parse_args()
    become_router()
    directory = Path(tempfile.mkdtemp(prefix="stator-soak-"))
    print(f"data and logs are in {directory}, and stay there after a failure")
    try:
        Soak(str(args.binary.resolve()), directory, args.seed).run(args.minutes)
    except SoakError as error:
        raise SystemExit(f"FAILED: {error}") from None
    shutil.rmtree(directory, ignore_errors=True)
    print("passed")


if __name__ == "__main__":
    main()
