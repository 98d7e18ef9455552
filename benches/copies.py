#!/usr/bin/env python3
"""Measures backups and the change feed, on real processes on this machine.

    cargo build --release
    benches/copies.py faults [--target s3://BUCKET/FOLDER]  # a backup under load while nodes die, and its restore
    benches/copies.py large [--objects 1000000]             # time and CPU of backups, and what clients notice
    benches/copies.py feed                                  # what a reader of the change feed costs, and its delay

The exit status is 1 if a backup fails or a restored cluster differs. `large` needs five times its data on the disk of TMPDIR.
"""

import argparse
import http.client
import itertools
import os
import random
import signal
import socket
import statistics
import subprocess
import tempfile
import threading
import time
from argparse import Namespace
from collections import Counter

from servers import ROOT, Cluster, Row, cpu_seconds, figures, median, on_disk, say, table

# The seconds of a round beside a large backup. It would give up on its requests if it stood still for five.
ROUND = 3
STOLEN = "% stolen by the host"
KINDS = ("get", "put")


class Client:
    def __init__(self, port: int) -> None:
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)

    def ask(self, method: str, key: str, value: bytes | None = None) -> tuple[int, bytes]:
        self.connection.request(method, f"/v1/kv/carts/{key}", value)
        answer = self.connection.getresponse()
        return answer.status, answer.read()


def write(port: int, acknowledged: dict[str, bytes | None], stop: threading.Event) -> None:
    """Puts new keys, and deletes every fifth again. A key is noted once its last write is acknowledged."""
    client, draw = Client(port), random.Random(port)
    for number in itertools.takewhile(lambda _: not stop.is_set(), range(1_000_000)):
        key, value = f"{port}-{number}", draw.randbytes(draw.randrange(1, 20_000))
        if client.ask("PUT", key, value)[0] != 204:
            continue
        if number % 5:
            acknowledged[key] = value
        # A delete removes what it reads first, which during a failure may lack the put.
        elif client.ask("DELETE", key + "?r=3")[0] == 204:
            acknowledged[key] = None


def faults(options: Namespace) -> None:
    acknowledged: dict[str, bytes | None] = {}
    stop = threading.Event()
    with Cluster(options.stator, 5) as cluster:
        writers = [threading.Thread(target=write, args=(port, acknowledged, stop), daemon=True)
                   for port in cluster.https[:3]]
        for writer in writers:
            writer.start()
        time.sleep(options.seconds)
        cluster.processes[4].kill()
        time.sleep(options.seconds)
        before = dict(acknowledged)
        backup = subprocess.Popen(cluster.command("backup", options.target), env=cluster.env())
        time.sleep(0.5)
        cluster.processes[3].kill()
        time.sleep(3)
        if backup.poll() is not None:
            raise SystemExit("the backup ended before the second node was back: raise --seconds")
        cluster.kill_and_start(3)
        if backup.wait() != 0:
            raise SystemExit("the backup failed")
        stop.set()
        for writer in writers:
            writer.join()
        cluster.processes[3].kill()
        refused = cluster.cli("backup", options.target, "--wait", "3s")
        print(f"with two nodes dead, exit status {refused.returncode}: {refused.stderr}", flush=True)
    with Cluster(options.stator, 3) as cluster:
        subprocess.run(cluster.command("restore", options.target), env=cluster.env(), check=True)
        client = Client(cluster.https[1])
        found = {key: client.ask("GET", key) for key in before}
    wrong = sum(value is not None and found[key] != (200, value) for key, value in before.items())
    revived = sum(value is None and found[key][0] != 404 for key, value in before.items())
    deleted = sum(value is None for value in before.values())
    table([{"values before": len(before) - deleted, "missing or wrong": wrong, "deleted before": deleted,
            "back": revived, "written meanwhile": len(acknowledged) - len(before)}])
    if wrong or revived or refused.returncode == 0:
        raise SystemExit(1)


def fill(port: int, objects: int) -> None:
    """Stores values that can't be compressed, unlike those of `stator bench`, which overlap."""
    noise = os.urandom(256 << 20)
    with socket.create_connection(("127.0.0.1", port)) as connection, connection.makefile("rb") as replies:
        for first in range(0, objects, 500):
            keys = list(range(first, min(first + 500, objects)))
            for _ in range(10):
                places = ((key, key * 10_000 % (len(noise) - 10_000)) for key in keys)
                connection.sendall(b"".join(b"*3\r\n$3\r\nSET\r\n$9\r\n%09d\r\n$10000\r\n%b\r\n"
                                            % (key, noise[at:at + 10_000]) for key, at in places))
                keys = [key for key in keys if replies.readline() != b"+OK\r\n"]
            if keys:
                raise SystemExit("the cluster refuses writes: is the disk full?")


def stolen_seconds() -> float:
    """The time for which the host has kept this virtual machine's processors from running."""
    with open("/proc/stat") as stat:
        return int(stat.readline().split()[8]) / os.sysconf("SC_CLK_TCK")


def percentile(rounds: list[Row], kind: str, part: float) -> float:
    """The milliseconds within which this part of all requests of the rounds were answered."""
    counts: Counter[int] = Counter()
    for each in rounds:
        counts.update(each[kind])
    latencies = sorted(counts)
    needed, answered = part * counts.total(), itertools.accumulate(counts[micros] for micros in latencies)
    return next(micros for micros, count in zip(latencies, answered) if count >= needed) / 1e3


def large(options: Namespace) -> None:
    with Cluster(options.stator, 3, "--cache-bytes", "512MiB") as cluster:
        fill(cluster.resps[0], options.objects)
        load = ["--dbnum", "1", "--keys", "1000", "--rate", "1000", "--duration", f"{ROUND}s", "--histogram"]

        def measure() -> Row:
            stolen = stolen_seconds()
            found = cluster.bench(*load)
            row = {f"{kind} p99 ms": found[kind]["p99_us"] / 1e3 for kind in KINDS}
            row[STOLEN] = 100 * (stolen_seconds() - stolen) / ROUND / (os.cpu_count() or 1)
            say(f"  {row}")
            return row | {kind: dict(found[kind]["histogram"]) for kind in KINDS} | {"errors": sum(found["errors"].values())}

        def beside(backup: subprocess.Popen[bytes]) -> float:
            """Measures until the backup ends. It stands still in every fourth round, so that the rounds with and without
            it meet the same host. Returns for how long."""
            paused = 0.0
            for number in itertools.count(1):
                if os.waitid(os.P_PID, backup.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                    break
                if number % 4:
                    during.append(measure())
                    continue
                began = time.monotonic()
                os.kill(backup.pid, signal.SIGSTOP)
                without.append(measure())
                os.kill(backup.pid, signal.SIGCONT)
                paused += time.monotonic() - began
            return paused

        def back_up(what: str, has_load: bool = False) -> None:
            began, nodes, size = time.monotonic(), cpu_seconds(cluster.pids()), on_disk(options.target)
            backup = subprocess.Popen(cluster.command("backup", options.target), env=cluster.env())
            paused = beside(backup) if has_load else 0
            _, status, used = os.wait4(backup.pid, 0)
            status = os.waitstatus_to_exitcode(status)
            backups.append({"backup": what, "exit status": status, "seconds": time.monotonic() - began - paused,
                            "CPU s, command": used.ru_utime + used.ru_stime,
                            "CPU s, nodes": cpu_seconds(cluster.pids()) - nodes,
                            "MB added": (on_disk(options.target) - size) / 1e6})

        backups: list[Row] = []
        during: list[Row] = []
        cluster.cli("verify", "--timeout", "120s")
        without = [measure() for _ in range(options.rounds)]
        back_up("first, beside the load", has_load=True)
        without += [measure() for _ in range(options.rounds)]
        back_up("1,000 objects have changed")
        back_up("nothing has changed")
    table(backups)
    print()
    groups = {"without a backup": without, "during the first": during[:-1] or during}
    groups |= {f"{what}, quiet host": [each for each in rounds if each[STOLEN] < 2] for what, rounds in groups.items()}
    table([{"1,000 requests a second": what, "rounds": len(rounds),
            **{f"{kind} p{100 * part:g} ms": percentile(rounds, kind, part) for kind in KINDS for part in (0.5, 0.99, 0.999)},
            "errors": sum(each["errors"] for each in rounds), STOLEN: statistics.mean(each[STOLEN] for each in rounds)}
           for what, rounds in groups.items() if rounds])
    if any(each["exit status"] for each in backups):
        raise SystemExit("a backup failed")


def feed(options: Namespace) -> None:
    work: dict[str, list[Row]] = {}
    with Cluster(options.stator, 3) as cluster:
        def watch(bucket: str, output: int) -> subprocess.Popen[bytes]:
            return subprocess.Popen(cluster.command("watch", bucket, "--since", "now"), stdout=output)

        def puts(what: str, database: int) -> None:
            load = ["--mix", "put", "--dbnum", str(database), "--duration", f"{options.seconds}s"]
            work.setdefault(what, []).append(figures(cluster.bench(*load)))

        reader, client, delays = watch("carts", subprocess.PIPE), Client(cluster.https[1]), []
        time.sleep(1)
        for number in range(100):
            time.sleep(random.uniform(0, 0.3))
            client.ask("PUT", str(number), b"x")
            began = time.monotonic()
            assert reader.stdout and reader.stdout.readline()
            delays.append(1e3 * (time.monotonic() - began))
        reader.kill()
        cluster.cli("watch", "redis.1", "--once")
        for _ in range(options.rounds):
            puts("not watched", 0)
            puts("its reader is away", 1)
            reader = watch("redis.2", subprocess.DEVNULL)
            puts("one reader", 2)
            reader.kill()
    table([{"bucket": what, "µs of server CPU": median(runs)["cpu"], "puts per second": median(runs)["rate"]}
           for what, runs in work.items()])
    print(f"\nfrom the acknowledgement to the reader: median {statistics.median(delays):.0f} ms, at most {max(delays):.0f}")


def main() -> None:
    scenarios = {each.__name__: each for each in (faults, large, feed)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenario", choices=scenarios)
    parser.add_argument("--stator", type=os.path.abspath, default=os.path.join(ROOT, "target/release/stator"))
    parser.add_argument("--target", help="where backups go; by default a temporary folder")
    parser.add_argument("--objects", type=int, default=1_000_000, help="of 10,000 bytes each")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=8)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="stator-backup-") as folder:
        options.target = options.target or folder
        scenarios[options.scenario](options)


if __name__ == "__main__":
    main()
